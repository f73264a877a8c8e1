//! Simulates a device that stays offline until the end of the demo, so that its queue is read from sled after
//! the service is killed.

use std::time::Duration;

use anyhow::Context;
use device_sim::device::{Device, DeviceOptions};
use mq_client::Connection;
use mq_wire::{Mqmd, Mqod, Mqpmo, Persistence};

use super::child::Service;
use super::{GATEWAY, WAIT_TIMEOUT};
use crate::clock;
use crate::schema::{IndexReport, StatusReport};

pub(super) const NAME: &str = "DEVSLEEPER";
pub(super) const MESSAGES: u8 = 10;

/// Puts the device's messages and waits until they have been offloaded from memory. Returns the number of
/// entries in sled.
pub(super) async fn put_messages(service: &Service) -> anyhow::Result<u64> {
    let mut application = Connection::connect(&service.connect_options()?).await?;
    let (object_name, object_q_mgr_name) = (format!("ORDERS%{NAME}").parse()?, GATEWAY.parse()?);
    for number in 0..MESSAGES {
        let od = Mqod { object_name, object_q_mgr_name, ..Mqod::default() };
        let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
        application.put1(od, md, Mqpmo::default(), vec![number].into()).await?;
    }
    application.disconnect().await?;
    let flushed = async {
        loop {
            let (status, index) = (
                service.get::<StatusReport>("/status".to_owned()).await?,
                fetch_index_report(service).await?,
            );
            if status.area.evicted_devices > 0 && index.buffered_entries == 0 {
                return Ok(index.entries);
            }
            clock::sleep_until(Some(clock::instant() + Duration::from_millis(100))).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, flushed).await.context("the write buffer was not flushed")?
}

/// Receives and verifies the device's messages. Returns the number of entries that the gateway read from sled
/// to deliver them.
pub(super) async fn drain(service: &Service) -> anyhow::Result<u64> {
    let before = fetch_index_report(service).await?.entries_read;
    let mut device = Device::open(DeviceOptions::new(service.devices.clone(), NAME.parse()?)).await?;
    for number in 0..MESSAGES {
        let received =
            device.next(WAIT_TIMEOUT).await?.with_context(|| format!("{NAME} lacks message {number}"))?;
        anyhow::ensure!(received.message.payload[..] == [number], "{NAME} got its messages out of order");
        device.used(&[received.uid]).await?;
    }
    device.close(WAIT_TIMEOUT).await?;
    Ok(fetch_index_report(service).await?.entries_read - before)
}

async fn fetch_index_report(service: &Service) -> anyhow::Result<IndexReport> {
    service.get("/store/index".to_owned()).await
}
