//! Tests of the outbox with a queue manager that may disconnect at any step, and a store that crashes
//! (exactly-once.md#device-to-mq).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{QMgrName, QName, Reason};
use store::mem::MemStore;
use store::{Commit, Id, Recovered, Store};

use super::*;
use crate::Now;

const HQ: &str = "hq";

fn settings() -> Vec<TargetSettings> {
    vec![TargetSettings { name: HQ.to_owned(), messages_max: 10, bytes_max: 100_000 }]
}

fn device(number: usize) -> DeviceName {
    DeviceName::new(&format!("DEV{number}")).unwrap()
}

fn entry(from_device: usize, text: &str) -> OutboxEntry {
    OutboxEntry {
        kind: EntryKind::Put,
        device: Some(device(from_device)),
        q_mgr: QMgrName::BLANK,
        message: DeviceMessage::new(QName::new("ORDERS").unwrap(), Bytes::copy_from_slice(text.as_bytes())),
    }
}

/// A mock queue manager: the payloads in commit order, and the sync message.
#[derive(Debug, Default)]
struct Mq {
    queue: Vec<String>,
    sync: Option<(u64, Vec<Id>)>,
}

/// An outbox, its store and a queue manager. A crash restarts the first two, and the queue manager keeps its
/// state.
struct World {
    store: MemStore,
    outbox: Outbox,
    mq: Mq,
    now: Now,
}

impl World {
    fn new() -> Self {
        let (mut store, recovered) = MemStore::new(None);
        let outbox = Self::outbox(&mut store, &recovered);
        let now = Now { wall_ms: 1_000, instant: Instant::now() };
        let mut world = Self { store, outbox, mq: Mq { sync: Some((0, Vec::new())), ..Mq::default() }, now };
        world.write(|outbox, commit| outbox.begin(HQ, "HQ_1", 0, commit));
        world
    }

    fn outbox(store: &mut MemStore, recovered: &Recovered) -> Outbox {
        let mut batch = store.begin();
        let outbox = Outbox::new(&settings(), recovered, &mut batch).unwrap();
        store.submit(batch);
        outbox
    }

    fn write<T>(&mut self, change: impl FnOnce(&mut Outbox, &mut Commit) -> T) -> T {
        let mut batch = self.store.begin();
        let mut commit = Commit::default();
        let value = change(&mut self.outbox, &mut commit);
        batch.commit(commit);
        self.store.submit(batch);
        value
    }

    fn add_entry(&mut self, from_device: usize, text: &str) -> Result<Id, OutboxError> {
        let mut batch = self.store.begin();
        let unit = batch.new_unit();
        let id =
            self.outbox.put(HQ, Some(&device(from_device)), &entry(from_device, text), unit, &mut batch)?;
        batch.commit(Commit { unit: Some(unit), ..Commit::default() });
        self.outbox.on_commit(unit);
        self.store.submit(batch);
        Ok(id)
    }

    fn crash(&mut self) {
        let store = std::mem::replace(&mut self.store, MemStore::new(None).0);
        let (mut store, recovered) = store.restart();
        self.outbox = Self::outbox(&mut store, &recovered);
        self.store = store;
    }

    fn payload_text(&self, id: Id, location: Location) -> String {
        let record = self.store.body(id, location).read().unwrap();
        let entry = OutboxEntry::from_record(&record.envelope, record.body).unwrap();
        String::from_utf8(entry.message.payload.to_vec()).unwrap()
    }

    fn next_batch(&mut self, max: usize) -> (u64, Vec<(Id, Location)>) {
        let now = self.now;
        self.write(|outbox, commit| outbox.next_batch(now, HQ, max, 1 << 20, commit))
    }

    /// Simulates MQCMIT of a batch.
    fn commit(&mut self, number: u64, batch: &[(Id, Location)]) {
        for (id, location) in batch {
            let text = self.payload_text(*id, *location);
            self.mq.queue.push(text);
        }
        self.mq.sync = Some((number, batch.iter().map(|(id, _)| *id).collect()));
    }

    /// Recovers after a disconnect. If the sync message is one batch ahead of the journal, the entries that
    /// it lists were committed.
    fn recover(&mut self) {
        let (number, entries) = self.mq.sync.clone().unwrap();
        let committed = self.outbox.state(HQ).committed;
        if number == committed + 1 {
            assert!(self.write(|outbox, commit| outbox.complete_batch(HQ, number, &entries, commit)));
        } else {
            assert_eq!(number, committed);
        }
    }

    fn drain(&mut self) {
        loop {
            let (number, batch) = self.next_batch(2);
            if batch.is_empty() {
                return;
            }
            self.commit(number, &batch);
            let ids: Vec<Id> = batch.iter().map(|(id, _)| *id).collect();
            assert!(self.write(|outbox, commit| outbox.complete_batch(HQ, number, &ids, commit)));
        }
    }
}

/// The sync message lists the entries that were put. Otherwise a put could reach MQ twice, or be acknowledged
/// and lost.
#[test]
fn sync_message_resolves_disconnect_at_any_step() {
    // The disconnect happens after: 0 nothing, 1 recording the batch, 2 the puts, 3 MQCMIT (whose response is
    // lost), 4 completing the batch.
    for (stage, crash) in (0..5).flat_map(|stage| [(stage, false), (stage, true)]) {
        let mut world = World::new();
        for (from_device, text) in [(1, "a1"), (2, "b1"), (1, "a2"), (2, "b2"), (1, "a3")] {
            world.add_entry(from_device, text).unwrap();
        }
        if stage >= 1 {
            let (number, batch) = world.next_batch(3);
            // The second put is refused, so it is neither in the unit of work nor listed in the sync message.
            let put = [batch[0], batch[2]];
            if stage >= 3 {
                world.commit(number, &put);
            }
            if stage >= 4 {
                let ids: Vec<Id> = put.iter().map(|(id, _)| *id).collect();
                assert!(world.write(|outbox, commit| outbox.complete_batch(HQ, number, &ids, commit)));
            }
        }
        if crash {
            world.crash();
        }
        world.recover();
        world.drain();
        let mut found = world.mq.queue.clone();
        let from_device = |device: char| {
            world.mq.queue.iter().filter(|text| text.starts_with(device)).cloned().collect::<Vec<_>>()
        };
        assert_eq!(from_device('a'), ["a1", "a2", "a3"], "stage {stage} crash {crash}");
        assert_eq!(from_device('b'), ["b1", "b2"], "stage {stage} crash {crash}");
        found.sort();
        assert_eq!(found.len(), 5);
        world.crash();
        assert_eq!(world.outbox.depth(HQ), OutboxDepth::default(), "stage {stage} crash {crash}");
    }
}

/// An entry is durable before it is put, because the in-flight record is written after the entry.
#[test]
fn entry_is_durable_before_put() {
    let mut world = World::new();
    let mut batch = world.store.begin();
    let unit = batch.new_unit();
    world.outbox.put(HQ, None, &entry(1, "a1"), unit, &mut batch).unwrap();
    let mut commit = Commit::default();
    assert_eq!(world.outbox.next_batch(world.now, HQ, 9, 1 << 20, &mut commit).1, []);
    batch.commit(Commit { unit: Some(unit), ..Commit::default() });
    world.outbox.on_commit(unit);
    let entry_position = batch.position();
    let (_, entries) = world.outbox.next_batch(world.now, HQ, 9, 1 << 20, &mut commit);
    batch.commit(commit);
    assert_eq!((entries.len(), batch.position() >= entry_position), (1, true));
    world.store.submit(batch);
    world.crash();
    assert_eq!(world.outbox.state(HQ).in_flight.len(), 1);
}

#[test]
fn batch_completes_only_once() {
    let mut world = World::new();
    let id = world.add_entry(1, "a1").unwrap();
    let (number, _) = world.next_batch(9);
    assert!(world.write(|outbox, commit| outbox.complete_batch(HQ, number, &[id], commit)));
    assert!(!world.write(|outbox, commit| outbox.complete_batch(HQ, number, &[id], commit)));
    assert!(!world.write(|outbox, commit| outbox.complete_batch(HQ, number + 2, &[id], commit)));
    assert_eq!(world.outbox.state(HQ).committed, 1);
}

#[test]
fn backoff_delays_one_device_and_keeps_order() {
    let mut world = World::new();
    let first = world.add_entry(1, "a1").unwrap();
    world.add_entry(1, "a2").unwrap();
    world.add_entry(2, "b1").unwrap();
    let mut waits = Vec::new();
    for _ in 0..8 {
        let wait = world.outbox.hold(world.now, HQ, first).unwrap();
        waits.push(wait.as_secs());
        let (_, entries) = world.next_batch(9);
        let texts: Vec<String> =
            entries.iter().map(|(id, location)| world.payload_text(*id, *location)).collect();
        assert_eq!(texts, ["b1"]);
        assert_eq!(world.outbox.next_due(HQ), Some(world.now.instant + wait));
        world.now.instant += wait;
    }
    assert_eq!(waits, [1, 2, 4, 8, 16, 32, 60, 60]);
    let (_, entries) = world.next_batch(9);
    let texts: Vec<String> =
        entries.iter().map(|(id, location)| world.payload_text(*id, *location)).collect();
    assert_eq!(texts, ["a1", "a2", "b1"]);
    world.now.instant += Duration::from_secs(1);
}

/// Removing an entry clears its in-flight state, so that an operator is never asked to decide about a batch
/// that has no entries left.
#[test]
fn removing_entry_clears_in_flight_and_backoff() {
    let mut world = World::new();
    let ids = ["a1", "a2", "b1"].map(|text| world.add_entry(1, text).unwrap());
    world.next_batch(9);
    world.outbox.hold(world.now, HQ, ids[0]).unwrap();
    assert!(world.write(|outbox, commit| outbox.remove(HQ, ids[0], commit)));
    assert!(!world.write(|outbox, commit| outbox.remove(HQ, ids[0], commit)));
    assert_eq!((world.outbox.next_due(HQ), world.outbox.state(HQ).in_flight.len()), (None, 2));
    world.crash();
    assert_eq!((world.outbox.depth(HQ).messages, world.outbox.state(HQ).in_flight.len()), (2, 2));
    world.drain();
    assert_eq!(world.mq.queue, ["a2", "b1"]);
}

#[test]
fn full_or_unknown_target_refuses_puts() {
    let mut world = World::new();
    (0..10).for_each(|number| assert!(world.add_entry(1, &number.to_string()).is_ok()));
    assert!(matches!(world.add_entry(1, "more"), Err(OutboxError::Full { messages: 10, .. })));
    let mut batch = world.store.begin();
    let unit = batch.new_unit();
    let dead_letter = OutboxEntry { kind: EntryKind::DeadLetter(Reason::Q_FULL), ..entry(1, "a letter") };
    assert!(
        world.outbox.put(HQ, None, &dead_letter, unit, &mut batch).is_ok(),
        "dead letters are exempt from the limit"
    );
    assert!(matches!(
        world.outbox.put("nobody", None, &dead_letter, unit, &mut batch),
        Err(OutboxError::NoTarget { .. })
    ));
    let deletions = world.outbox.unit_dropped(unit);
    assert_eq!((deletions.len(), world.outbox.depth(HQ).messages), (1, 10));
    batch.back_out(unit, deletions);
    world.store.submit(batch);
    world.crash();
    assert_eq!(world.outbox.depth(HQ).messages, 10);
}

#[test]
fn overflow_beside_a_blocked_device_is_bounded() {
    let mut world = World::new();
    let blocked = [(); 10].map(|()| world.add_entry(0, "stuck").unwrap());
    assert!(world.add_entry(1, "early").is_err());
    world.outbox.hold(world.now, HQ, blocked[0]).unwrap();
    assert!(world.add_entry(0, "more").is_err());
    assert_eq!((0..20).filter(|_| world.add_entry(1, "small").is_ok()).count(), OVERFLOW_MAX.messages);

    let large = "x".repeat(90_000);
    let accepted = (2..1_000).filter(|device| world.add_entry(*device, &large).is_ok()).count() as u64;
    let expected = (100_000 + OVERFLOW_TOTAL_BYTES_MAX) / 90_000;
    assert!((expected - 5..=expected).contains(&accepted), "{accepted} of about {expected}");
}

#[test]
fn message_that_is_put_again_may_exceed_the_byte_limit() {
    let mut world = World::new();
    let large = entry(1, &"x".repeat(200_000));
    let mut batch = world.store.begin();
    let unit = batch.new_unit();
    assert!(world.outbox.put(HQ, Some(&device(1)), &large, unit, &mut batch).is_err());
    assert!(world.outbox.put(HQ, None, &large, unit, &mut batch).is_ok());
    assert!(world.outbox.put(HQ, None, &large, unit, &mut batch).is_err());
}

#[test]
fn entries_and_state_round_trip() {
    let mut sent = entry(1, "data");
    sent.kind = EntryKind::DeadLetter(Reason::Q_FULL);
    sent.q_mgr = QMgrName::new("OTHER").unwrap();
    let envelope = sent.envelope(&[]);
    assert_eq!(OutboxEntry::from_record(&envelope, sent.message.payload.clone()), Ok(sent));
    for length in 0..envelope.len() {
        assert!(OutboxEntry::from_record(&envelope[..length], Bytes::new()).is_err(), "{length}");
    }
    let mut world = World::new();
    world.add_entry(1, "a1").unwrap();
    world.next_batch(9);
    let state = world.outbox.state(HQ);
    world.crash();
    assert_eq!(world.outbox.state(HQ), state);
    let seen: BTreeMap<&str, usize> =
        world.outbox.targets().map(|target| (target, world.outbox.depth(target).messages)).collect();
    assert_eq!(seen, BTreeMap::from([(HQ, 1)]));
}
