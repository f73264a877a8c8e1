//! A simulated device that uses the native protocol, with the state machine of the device library.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::{FormatName, MsgType, Persistence, QMgrName};
use mqe::device_end::{Action, Device as Machine, DeviceRecord, DeviceSettings, DownloadEvent};
use mqe::fields::Value;
use mqe::frame::download::PayloadSummary;
use mqe::frame::{MessageHead, PutOutcome};
use mqe::result::DeviceResult;
use mqe::{DeviceMessage, DeviceName, Uid};

use super::{CONNECT_TIMEOUT, Device, IncomingMessage, Link, REJECTED, destination_queue, now};
use crate::clock;
use crate::tests::simulation::application::PROPERTY;
use crate::tests::simulation::context::{chance, pick, random_below, random_duration};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::host::NATIVE_PORT;
use crate::tests::simulation::scenario::DOWNLOAD_BYTES;
use crate::tests::simulation::workload::{Defect, Reaction};

const WRITE_MS_MAX: u64 = 3;

/// A put, by its index among the run's messages or results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Put {
    Message(usize),
    Result(usize),
}

pub(super) async fn run_forever(device: &Device) {
    let mut machine = start(device);
    loop {
        // A connection that is cancelled or crashes may leave the state machine ahead of the disk.
        let mut is_consistent = false;
        device.run_connection_then_pause(connect(device, &mut machine, &mut is_consistent)).await;
        if is_consistent {
            machine.disconnected();
        } else {
            machine = start(device);
        }
    }
}

fn start(device: &Device) -> Machine {
    let settings = DeviceSettings {
        window_messages: 1 + random_below(8) as u32,
        confirm_batch: 1 + random_below(4) as usize,
        wait_ms: 3_000,
        handshake_timeout: CONNECT_TIMEOUT,
        part_bytes: pick(&[0, 16 << 10, 64 << 10]),
        ..DeviceSettings::new(DeviceName::new(&device.name()).unwrap())
    };
    let mut machine = Machine::new(now(), settings, device.native.borrow().clone());
    if device.run.scenario.downloads(device.index) {
        machine = machine.with_large_messages(DOWNLOAD_BYTES, chance(50));
    }
    if chance(50) { machine.with_early_get() } else { machine }
}

async fn connect(device: &Device, machine: &mut Machine, is_consistent: &mut bool) -> io::Result<()> {
    let mut link = Link::connect(device, NATIVE_PORT).await?;
    let mut offers = BTreeMap::new();
    if !device.run.scenario.has_released_library(device.index) {
        machine.set_retracts_failure(device.is_behind_proxy() && !device.has_crashed.take());
    }
    machine.connected(now());
    loop {
        *is_consistent = false;
        let is_open = perform_actions(device, machine).await?;
        if is_open && let Some(event) = machine.poll_download() {
            handle_download(device, machine, &mut offers, event).await?;
            continue;
        }
        *is_consistent = true;
        if !is_open {
            return Ok(());
        }
        while let Some(bytes) = machine.poll_output() {
            link.write(&bytes).await?;
        }
        // The device may have crashed before it stored its last puts.
        device.native_puts.borrow_mut().truncate(machine.state().next_sequence.0 as usize - 1);
        let is_new = |put| !device.native_puts.borrow().contains(&put);
        let put = device.puts(false).find(|put| is_new(Put::Message(put.number)));
        tokio::select! {
            biased;
            read = link.read() => machine.handle_bytes(now(), &read.map(|()| link.input.split())?),
            () = clock::sleep_until(machine.poll_timeout()) => machine.handle_timeout(now()),
            Some(put) = async { device.run.sleep_until_due(put?).await; put } => {
                let mut message = DeviceMessage::new(destination_queue(put).parse().unwrap(), put.data());
                message.descriptor.persistence = Persistence::PERSISTENT;
                match put.defect {
                    Some(Defect::RequestWithoutReplyQueue) => message.descriptor.msg_type = MsgType::REQUEST,
                    Some(Defect::InvalidType) => message.descriptor.msg_type = MsgType(0),
                    Some(Defect::MissingHeader) => message.descriptor.format = FormatName::RF_HEADER_2,
                    None => {}
                }
                device.native_puts.borrow_mut().push(Put::Message(put.number));
                machine.put(now(), message.queue, QMgrName::BLANK, &message);
            }
            index = device.next_result(|index| is_new(Put::Result(index))) => {
                let (msg_id, data) = device.begin_result(index);
                let message = DeviceResult::parse(data.as_bytes()).unwrap().to_message(msg_id);
                device.native_puts.borrow_mut().push(Put::Result(index));
                machine.put(now(), message.queue, QMgrName::BLANK, &message);
            }
        }
    }
}

/// Performs the state machine's actions. Returns whether the connection is still open.
async fn perform_actions(device: &Device, machine: &mut Machine) -> io::Result<bool> {
    while let Some(action) = machine.poll_action() {
        match action {
            Action::Persist { token, records } => {
                write(device, &records).await;
                machine.persisted(now(), token);
            }
            Action::Deliver { head, envelope, payload } => {
                decide(device, machine, head, envelope, payload).await?;
            }
            Action::PutDecided { sequence, outcome } => {
                let is_taken = outcome == PutOutcome::Taken;
                match device.native_puts.borrow()[sequence.0 as usize - 1] {
                    Put::Message(number) => device.record_put_outcome(number, is_taken),
                    Put::Result(index) => device.end_result(index, Some(is_taken)),
                }
            }
            Action::Empty => {}
            Action::Ended { why, .. } => {
                tracing::debug!(device = device.name(), %why, "the session ended");
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// An offered message, and the offset of the next byte to arrive.
struct Offer {
    head: MessageHead,
    envelope: Bytes,
    payload: PayloadSummary,
    offset: u32,
}

async fn handle_download(
    device: &Device,
    machine: &mut Machine,
    offers: &mut BTreeMap<Uid, Offer>,
    event: DownloadEvent,
) -> io::Result<()> {
    match event {
        DownloadEvent::Offered { head, envelope, payload } => {
            let offset = device.resume_offset(payload);
            offers.insert(head.uid, Offer { head, envelope, payload, offset });
            machine.download_from(now(), head.uid, offset);
        }
        DownloadEvent::Data { uid, data } => {
            let offer = offers.get_mut(&uid).unwrap();
            let whole = device.add_range(offer.payload, offer.offset, &data)?;
            offer.offset += data.len() as u32;
            if let Some(whole) = whole {
                machine.end_download(now(), uid);
                decide(device, machine, offer.head, offer.envelope.clone(), whole).await?;
                device.discard_ranges(offer.payload);
            }
        }
        _ => device.run.record_global(Event::DownloadStopped),
    }
    Ok(())
}

/// Stores, rejects or releases a message.
async fn decide(
    device: &Device,
    machine: &mut Machine,
    head: MessageHead,
    envelope: Bytes,
    payload: Bytes,
) -> io::Result<()> {
    let message = DeviceMessage::from_envelope(&envelope, payload.clone()).unwrap();
    let (number, reaction) = device.handle_arrival(&IncomingMessage {
        data: &payload,
        property: Some(message.properties.get(PROPERTY).map(|value| match value {
            Value::Int(number) => number.to_string(),
            other => format!("{other:?}"),
        })),
        has_expiry: Some(head.remaining_ms.is_some()),
        group: Some(message.descriptor.group_id.0),
    })?;
    match reaction {
        Reaction::Reject => machine.reject(now(), head.uid, REJECTED),
        Reaction::Release(_) if chance(50) => machine.release(now(), head.uid),
        Reaction::Release(_) => machine.defer(now(), head.uid, Duration::from_secs(1)),
        _ => {
            write(device, &[DeviceRecord::Noted { uid: head.uid, envelope, payload }]).await;
            device.record_stored(number);
            machine.stored(now(), head.uid);
        }
    }
    Ok(())
}

/// Writes to the device's disk. If the device crashes before the write completes, nothing is written.
async fn write(device: &Device, records: &[DeviceRecord]) {
    tokio::time::sleep(random_duration(WRITE_MS_MAX)).await;
    records.iter().for_each(|record| device.native.borrow_mut().apply(record));
}
