//! The journal writes a body once. These tests count the bytes of records, which unlike the padding between them do
//! not depend on timing.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{OpenOptions, PutOptions};

use crate::{DEVICE_SIM, GATEWAY};

const MEMBERS: u64 = 500;

/// Returns the bytes of message records that `work` writes, once the devices hold `messages` in all.
fn written_by<T>(gateway: &Service, messages: u64, work: impl FnOnce() -> T) -> u64 {
    let written = || gateway.status()["store"]["bytes_by_kind"]["message"].as_u64().unwrap();
    let before = written();
    work();
    let is_stored = || (gateway.status()["area"]["messages"] == messages).then_some(());
    wait::until("the transfer", Duration::from_secs(60), is_stored);
    // The counter follows the sync, which this put waits for.
    app(gateway).put_one("DEV.QUEUE.1", "", "").unwrap();
    written() - before
}

#[test]
fn bodies_are_written_and_counted_once() {
    let listed = Vec::from_iter((0..MEMBERS).map(|number| format!("SHOP{number}")));
    let config = format!(
        "[devices]\nlisted = {listed:?}\ntotal_bytes_max = 2000000\n[[class]]\nname = 'shops'\npattern = 'SHOP*'"
    );
    let mut gateway = Service::prepare(GATEWAY).with_config(&config);
    gateway.restart();
    let (mut sender, prices) = (app(&gateway), "0123456789".repeat(20_000));
    let class =
        written_by(&gateway, MEMBERS, || sender.put_one("PRICES%/shops", "GATE1", prices.clone()).unwrap());
    assert!(class < 200_000 + MEMBERS * 500, "{class}");

    let queue = sender.open("ORDERS%DEV1", "GATE1", OpenOptions::OUTPUT).unwrap();
    for (messages, bytes) in [(MEMBERS + 100, 100), (MEMBERS + 200, 1_024)] {
        let written = written_by(&gateway, messages, || {
            for number in 0..100 {
                sender.put(queue, persistent(), PutOptions::SYNCPOINT, format!("{number:>bytes$}")).unwrap();
            }
            sender.commit().unwrap();
        });
        assert!(written < 100 * (bytes as u64 + 750), "{written} bytes for 100 messages of {bytes}");
    }

    // The copies hold 100 MB by their own lengths, which must not block the gateway after a restart either.
    gateway.kill();
    gateway.restart();
    written_by(&gateway, MEMBERS + 201, || app(&gateway).put_one("ORDERS%DEV1", "GATE1", "more").unwrap());
    assert!(
        Device::new(DEVICE_SIM, gateway.devices(), "SHOP499", gateway.folder()).pull(1)[0]["payload"]
            == prices
    );
}
