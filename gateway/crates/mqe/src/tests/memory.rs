//! Measures the process memory and the store keys that devices and messages use.

use std::time::Instant;

use bytes::Bytes;
use mq_wire::QMgrName;
use store::{Batch, Commit, Id, Location, OwnerId, Recovered, RecoveredMessage};

use super::pair::{IDENTITY, Pair, device_name, message};
use crate::area::{Area, AreaSettings, Counter};
use crate::{DeviceName, Now};

/// A device that only has queued messages uses one key, its device record. Its counters are still exact after
/// a restart.
#[test]
fn device_with_queued_messages_uses_one_key() {
    let mut pair = Pair::new();
    for number in 0..5 {
        pair.enqueue(number, 0);
    }
    let keys = |pair: &Pair, prefix: &[u8]| pair.disk.values(prefix).len();
    assert_eq!(
        (keys(&pair, b"dD"), keys(&pair, b"dC"), keys(&pair, b"dM"), keys(&pair, b"dP")),
        (1, 0, 0, 0)
    );
    pair.crash_gateway();
    assert_eq!(pair.view().counters.get(Counter::Accepted), 5);
    // A message that has expired on arrival is counted in its unit, even if it is the unit's only message.
    let mut expired = message(9, 0);
    expired.expiry_ms = Some(1);
    pair.offer(device_name(0), &expired).unwrap();
    pair.offer(device_name(1), &expired).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    for (device, accepted) in [(0, 6), (1, 1)] {
        let counters = pair.area.device(&device_name(device)).unwrap().counters;
        assert_eq!((counters.get(Counter::Accepted), counters.get(Counter::Expired)), (accepted, 1));
    }
    pair.connect(0);
    pair.run_until_idle();
    pair.put(0, 1);
    pair.run_until_idle();
    let before = pair.view().counters;
    assert_eq!((before.get(Counter::Accepted), before.get(Counter::Delivered)), (6, 5));
    pair.close_at_device(0);
    pair.run_until_idle();
    pair.gateway_timeout();
    pair.sync_all();
    // After receiving and putting messages, an idle device has only its record, counters and put history.
    assert_eq!(
        (keys(&pair, b"dD"), keys(&pair, b"dC"), keys(&pair, b"dM"), keys(&pair, b"dP")),
        (2, 2, 0, 1)
    );
    pair.crash_gateway();
    assert_eq!(pair.view().counters, before);
}

/// The number of devices, which is smaller in unoptimized builds.
const DEVICES: u32 = if cfg!(debug_assertions) { 10_000 } else { 100_000 };
const MESSAGES_PER_DEVICE: u32 = 10;

/// Returns the resident memory of the process in bytes, if the system reports it.
fn resident_bytes() -> Option<f64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: f64 = text.split(' ').nth(1)?.parse().ok()?;
    Some(pages * 4096.0)
}

fn now() -> Now {
    Now { wall_ms: 1_000_000, instant: Instant::now() }
}

fn settings() -> AreaSettings {
    AreaSettings::new(QMgrName::new("GATE1").unwrap(), IDENTITY)
}

fn device(number: u32) -> DeviceName {
    DeviceName::new(&format!("DEV{number:06}")).unwrap()
}

/// Builds device records by hand. Creating them with an `Area` would leave freed memory to be reused, which
/// would distort the measurement.
fn devices() -> Recovered {
    let record = |number: u32| {
        let value = [&[1][..], &number.to_be_bytes(), &[0; 16], &[1]].concat();
        ([&b"dD"[..], device(number).trimmed()].concat(), Bytes::from(value))
    };
    Recovered { keyed: (1..=DEVICES).map(record).collect(), ..Recovered::default() }
}

fn recover(recovered: &Recovered, start: u32) -> Area {
    Area::new(settings(), recovered, now(), &mut Batch::detached(start)).unwrap()
}

/// Prints the memory that an `Area` uses after recovering a million messages. Run it alone, with `--release`.
/// It asserts only that all messages are recovered.
#[test]
fn recovers_million_messages() {
    let mut recovered = devices();
    let start = resident_bytes();
    let idle = recover(&recovered, 2);
    let idle_bytes = resident_bytes().zip(start).map(|(end, start)| (end - start) / f64::from(DEVICES));
    assert_eq!(idle.device_count(), DEVICES as usize);
    let message = |number: u32| RecoveredMessage {
        id: Id::new(1, u64::from(number) + 1),
        // Assign owners round-robin, so that no queue is filled all at once.
        owner: OwnerId(1 << 63 | u64::from(number % DEVICES + 1)),
        order: u64::from(number) + 1,
        priority: 0,
        persistent: true,
        expiry_ms: 0,
        tags: [0; 2],
        place: Location { segment: 1, offset: number, record: number },
        envelope_length: 100,
        body_length: 1_000,
    };
    recovered.messages = (0..DEVICES * MESSAGES_PER_DEVICE).map(message).collect();
    let start = resident_bytes();
    let full = recover(&recovered, 3);
    let bytes = resident_bytes().zip(start).map(|(end, start)| end - start);
    let waiting: usize = full.devices(None).map(|view| view.waiting).sum();
    assert_eq!(waiting, (DEVICES * MESSAGES_PER_DEVICE) as usize);
    if let (Some(idle), Some(bytes)) = (idle_bytes, bytes) {
        let message = (bytes - idle * f64::from(DEVICES)) / f64::from(DEVICES * MESSAGES_PER_DEVICE);
        println!("recovered: {idle:.0} bytes per idle device, {message:.1} per message");
    }
}

/// Prints the memory used by a million messages that are accepted in ten rounds over all devices.
#[suite::long]
#[test]
fn accepts_million_messages() {
    let mut area = recover(&devices(), 2);
    let start = resident_bytes();
    for round in 0..MESSAGES_PER_DEVICE {
        for first in (0..DEVICES).step_by(1_000) {
            let mut batch = Batch::detached(3 + round);
            let unit = batch.new_unit();
            for number in first + 1..=first + 1_000 {
                area.accept(now(), &device(number), &message(number, 0), unit, &mut batch).unwrap();
            }
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            area.seal_unit(now(), unit, &mut commit);
            assert!(
                commit.changes.iter().all(|change| change.key.starts_with(b"dS")),
                "only the arrival time is written, not the counters"
            );
            area.on_commit(now(), unit, &mut batch, &mut Vec::new());
        }
    }
    if let Some((end, start)) = resident_bytes().zip(start) {
        println!(
            "accepted: {:.1} bytes per message",
            (end - start) / f64::from(DEVICES * MESSAGES_PER_DEVICE)
        );
    }
    let waiting: usize = area.devices(None).map(|view| view.waiting).sum();
    assert_eq!(waiting, (DEVICES * MESSAGES_PER_DEVICE) as usize);
}
