//! Conformance tests for the `Store` trait, run against both the in-memory store and the journal.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;

use crate::files::sim::Random;
use crate::mem::MemStore;
use crate::mirror::State;
use crate::mirror::mem::MemMirror;
use crate::mirror::tests::take_over;
use crate::{
    Batch, Commit, Deletion, Id, Journal, KeyedChange, MessagePlacement, NewMessage, OpenOptions, OwnerId,
    Position, Prepare, Recovered, Store, StoreError, UnitId, Watch,
};

#[derive(Debug, Default)]
struct DurabilityWaiter {
    durable: Mutex<Position>,
    wake: Condvar,
}

impl Watch for DurabilityWaiter {
    fn durable(&self, position: Position) {
        *self.durable.lock().unwrap() = position;
        self.wake.notify_all();
    }

    fn failed(&self, error: StoreError) {
        panic!("{error}");
    }
}

/// A store under test that can be restarted.
struct TestStore {
    kind: Kind,
    waiter: Arc<DurabilityWaiter>,
    store: Option<Box<dyn Store>>,
    memory: Option<MemStore>,
    directory: tempfile::TempDir,
    mirror: Arc<MemMirror>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Memory,
    /// A journal that is closed cleanly before each restart.
    Closed,
    /// A journal that is dropped without closing, as if the process were killed.
    Dropped,
    /// A mirrored journal that is dropped, and then taken over by a node with an empty directory.
    Mirrored,
}

impl TestStore {
    fn new(kind: Kind) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mirror = Arc::new(MemMirror::new(1, State::Live));
        let mut subject = Self { kind, waiter: Arc::default(), store: None, memory: None, directory, mirror };
        let recovered = subject.restart();
        assert_eq!(recovered, Recovered::default());
        subject
    }

    fn store(&mut self) -> &mut dyn Store {
        match &mut self.memory {
            Some(memory) => memory,
            None => self.store.as_mut().unwrap().as_mut(),
        }
    }

    /// Restarts the store and returns the recovered contents.
    fn restart(&mut self) -> Recovered {
        self.waiter = Arc::default();
        let watch = Arc::clone(&self.waiter) as Arc<dyn Watch>;
        if self.kind == Kind::Memory {
            let (store, recovered) = match self.memory.take() {
                Some(memory) => memory.restart(),
                None => MemStore::new(Some(watch)),
            };
            self.memory = Some(store);
            return recovered;
        }
        if let Some(store) = self.store.take()
            && self.kind == Kind::Closed
        {
            store.close().unwrap();
        }
        if self.kind == Kind::Mirrored {
            self.directory = tempfile::tempdir().unwrap();
        }
        let mut options = OpenOptions::new(self.directory.path(), watch);
        options.segment_bytes = 64 << 10;
        let (journal, recovered) = match self.kind {
            Kind::Mirrored => take_over(self.directory.path(), &self.mirror).open(options, 0..=0).unwrap(),
            _ => Journal::open(options).unwrap(),
        };
        self.store = Some(Box::new(journal));
        recovered
    }

    /// Submits a batch and waits until it is durable.
    fn write<T>(&mut self, work: impl FnOnce(&mut Batch) -> T) -> T {
        let mut batch = self.store().begin();
        let result = work(&mut batch);
        let position = batch.position();
        let empty = batch.is_empty();
        let submitted = self.store().submit(batch);
        if !empty {
            assert_eq!(submitted, position);
            if self.kind != Kind::Memory {
                let durable = self.waiter.durable.lock().unwrap();
                drop(self.waiter.wake.wait_while(durable, |durable| *durable < position).unwrap());
            }
            assert!(self.store().durable() >= position);
        }
        result
    }
}

fn for_each_store(test: impl Fn(&mut TestStore)) {
    for kind in [Kind::Memory, Kind::Closed, Kind::Dropped, Kind::Mirrored] {
        println!("{kind:?}");
        test(&mut TestStore::new(kind));
    }
}

fn message(unit: Option<UnitId>, body: &str) -> NewMessage {
    NewMessage {
        unit,
        owner: OwnerId(5),
        order: None,
        priority: 3,
        persistent: true,
        expiry_ms: 99,
        tags: [11, 12],
        envelope: Bytes::from_static(b"envelope"),
        body: Bytes::copy_from_slice(body.as_bytes()),
        file: None,
    }
}

fn put(batch: &mut Batch, body: &str) -> MessagePlacement {
    batch.message(message(None, body))
}

fn set(key: &str, value: &str) -> KeyedChange {
    KeyedChange { key: key.into(), value: Some(Bytes::copy_from_slice(value.as_bytes())) }
}

fn deletion_for(stored: &MessagePlacement) -> Deletion {
    Deletion { id: stored.id, place: stored.place }
}

fn ids(recovered: &Recovered) -> Vec<Id> {
    recovered.messages.iter().map(|m| m.id).collect()
}

fn keyed(recovered: &Recovered) -> Vec<(&str, &str)> {
    let text = |bytes| std::str::from_utf8(bytes).unwrap();
    recovered.keyed.iter().map(|(key, value)| (text(key), text(value))).collect()
}

#[test]
fn put_without_unit_is_committed() {
    for_each_store(|subject| {
        let stored = subject.write(|batch| put(batch, "body"));
        assert_eq!(stored.order, stored.id.as_u64());
        let recovered = subject.restart();
        let [entry] = recovered.messages[..] else { panic!("{recovered:?}") };
        assert_eq!((entry.id, entry.owner, entry.order), (stored.id, OwnerId(5), stored.order));
        assert_eq!((entry.priority, entry.persistent, entry.expiry_ms), (3, true, 99));
        assert_eq!((entry.tags, entry.envelope_length, entry.body_length), ([11, 12], 8, 4));
        let record = subject.store().body(entry.id, entry.place).read().unwrap();
        assert_eq!(
            (record.owner, &record.envelope[..], &record.body[..]),
            (OwnerId(5), &b"envelope"[..], &b"body"[..])
        );
    });
}

#[test]
fn order_key_and_persistence_flag_survive_restart() {
    for_each_store(|subject| {
        subject.write(|batch| {
            batch.message(NewMessage { order: Some(42), persistent: false, ..message(None, "") })
        });
        let entry = subject.restart().messages[0];
        assert_eq!((entry.order, entry.persistent, entry.body_length), (42, false, 0));
    });
}

#[test]
fn only_committed_units_survive_restart() {
    for_each_store(|subject| {
        let (unit, kept) = subject.write(|batch| {
            let unit = batch.new_unit();
            let open = batch.new_unit();
            batch.message(message(Some(open), "open"));
            batch.keyed(Some(open), set("open", "1"));
            batch.keyed(Some(unit), set("unit", "1"));
            (unit, batch.message(message(Some(unit), "kept")))
        });
        subject.write(|batch| batch.commit(Commit { unit: Some(unit), ..Commit::default() }));
        let recovered = subject.restart();
        assert_eq!(ids(&recovered), [kept.id]);
        assert_eq!(keyed(&recovered), [("unit", "1")]);
        assert_eq!(subject.store().stat().messages, 1);
    });
}

#[test]
fn commit_applies_deletions_and_key_changes() {
    for_each_store(|subject| {
        let old = subject.write(|batch| put(batch, "old"));
        let new = subject.write(|batch| {
            let unit = batch.new_unit();
            let new = batch.message(message(Some(unit), "new"));
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            commit.delete(old.id, old.place);
            commit.set("mark", "7");
            commit.set("gone", "x");
            commit.remove("gone");
            batch.commit(commit);
            new
        });
        let recovered = subject.restart();
        assert_eq!(ids(&recovered), [new.id]);
        assert_eq!(keyed(&recovered), [("mark", "7")]);
    });
}

#[test]
fn last_committed_value_wins() {
    for_each_store(|subject| {
        let unit = subject.write(|batch| {
            let unit = batch.new_unit();
            batch.keyed(Some(unit), set("k", "of the unit"));
            batch.keyed(None, set("k", "written later"));
            batch.keyed(None, set("b", "1"));
            batch.keyed(None, set("b", "2"));
            unit
        });
        subject.write(|batch| batch.commit(Commit { unit: Some(unit), ..Commit::default() }));
        assert_eq!(keyed(&subject.restart()), [("b", "2"), ("k", "of the unit")]);
        subject.write(|batch| batch.keyed(None, KeyedChange { key: b"k".to_vec(), value: None }));
        assert_eq!(keyed(&subject.restart()), [("b", "2")]);
    });
}

#[test]
fn backed_out_unit_leaves_nothing() {
    for_each_store(|subject| {
        subject.write(|batch| {
            let unit = batch.new_unit();
            let stored = batch.message(message(Some(unit), "x"));
            batch.keyed(Some(unit), set("k", "v"));
            batch.back_out(unit, vec![deletion_for(&stored)]);
        });
        assert_eq!(subject.store().stat().messages, 0);
        assert_eq!(subject.restart(), Recovered::default());
    });
}

/// Prepares a unit. Returns the unit, the message that it will delete, and the message that it wrote.
fn prepare_one(subject: &mut TestStore) -> (UnitId, MessagePlacement, MessagePlacement) {
    let locked = subject.write(|batch| put(batch, "held"));
    subject.write(|batch| {
        let unit = batch.new_unit();
        let written = batch.message(message(Some(unit), "written"));
        batch.keyed(Some(unit), set("k", "v"));
        let note = Bytes::from_static(b"xid");
        batch.prepare(Prepare { unit, kills: vec![deletion_for(&locked)], note });
        (unit, locked, written)
    })
}

#[test]
fn prepared_unit_survives_restart() {
    for_each_store(|subject| {
        let (unit, locked, written) = prepare_one(subject);
        for _ in 0..3 {
            let recovered = subject.restart();
            assert_eq!(ids(&recovered), [locked.id]);
            assert_eq!(keyed(&recovered), []);
            let [prepared] = &recovered.prepared[..] else { panic!("{recovered:?}") };
            assert_eq!(prepared.unit, unit);
            assert_eq!(prepared.messages.iter().map(|m| m.id).collect::<Vec<_>>(), [written.id]);
            assert_eq!(prepared.kills, [Deletion { id: locked.id, place: recovered.messages[0].place }]);
            assert_eq!(prepared.changes, [set("k", "v")]);
            assert_eq!(prepared.note, "xid");
            let location = prepared.messages[0].place;
            assert_eq!(subject.store().body(written.id, location).read().unwrap().body, "written");
        }
    });
}

#[test]
fn prepared_unit_is_resolvable_after_restart() {
    for_each_store(|subject| {
        let (unit, _, written) = prepare_one(subject);
        let deletions = subject.restart().prepared.remove(0).kills;
        subject
            .write(|batch| batch.commit(Commit { unit: Some(unit), kills: deletions, changes: Vec::new() }));
        let recovered = subject.restart();
        assert_eq!(ids(&recovered), [written.id]);
        assert_eq!((keyed(&recovered), recovered.prepared.len()), (vec![("k", "v")], 0));
    });
    for_each_store(|subject| {
        let (unit, locked, _) = prepare_one(subject);
        subject.restart();
        subject.write(|batch| batch.back_out(unit, Vec::new()));
        let recovered = subject.restart();
        assert_eq!(ids(&recovered), [locked.id]);
        assert_eq!((keyed(&recovered), recovered.prepared.len()), (vec![], 0));
    });
}

#[test]
fn ids_are_never_reused() {
    for_each_store(|subject| {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..3 {
            for _ in 0..3 {
                // An empty batch writes nothing, but the unit id that it allocated is never reused.
                let unit = subject.write(Batch::new_unit);
                assert!(seen.insert(unit.0));
            }
            let mut stored = std::collections::BTreeSet::new();
            for _ in 0..3 {
                assert!(stored.insert(subject.write(|batch| put(batch, "x")).id));
            }
            let start = subject.store().stat().start;
            assert!(stored.iter().all(|id| id.start() == start));
            subject.restart();
            assert!(subject.store().stat().start > start);
        }
    });
}

#[test]
fn body_is_readable_immediately_and_after_deletion() {
    for_each_store(|subject| {
        let mut batch = subject.store().begin();
        let stored = put(&mut batch, "body");
        subject.store().submit(batch);
        let handle = subject.store().body(stored.id, stored.place);
        assert_eq!(handle.read().unwrap().body, "body");
        subject.write(|batch| {
            batch.commit(Commit { kills: vec![deletion_for(&stored)], ..Commit::default() });
        });
        assert_eq!(handle.read().unwrap().body, "body");
        assert_eq!(subject.restart(), Recovered::default());
    });
}

#[test]
fn read_with_wrong_id_fails() {
    for_each_store(|subject| {
        let stored = subject.write(|batch| put(batch, "body"));
        let other = Id::new(stored.id.start(), stored.id.counter() + 1);
        let read = subject.store().body(other, stored.place).read();
        assert!(matches!(read, Err(StoreError::NotThere { .. })), "{read:?}");
    });
}

#[test]
fn unsubmitted_batch_leaves_nothing() {
    for_each_store(|subject| {
        let mut batch = subject.store().begin();
        put(&mut batch, "dropped");
        drop(batch);
        let stored = subject.write(|batch| put(batch, "kept"));
        assert_eq!(ids(&subject.restart()), [stored.id]);
    });
}

#[test]
fn all_submitted_batches_become_durable() {
    for_each_store(|subject| {
        let mut last = Position::default();
        for number in 0..50 {
            let mut batch = subject.store().begin();
            put(&mut batch, &"x".repeat(number * 100));
            let position = subject.store().submit(batch);
            assert!(position > last);
            last = position;
        }
        subject.write(|batch| put(batch, "last"));
        assert_eq!(subject.store().in_flight(), 0);
        assert_eq!(subject.store().stat().messages, 51);
        assert_eq!(subject.restart().messages.len(), 51);
    });
}

/// Runs the same random workload on both stores. After each restart their contents must be equal, except for
/// locations.
#[test]
fn memory_and_journal_agree() {
    for (kind, seed) in [(Kind::Closed, 1), (Kind::Closed, 2), (Kind::Dropped, 3), (Kind::Dropped, 4)] {
        let mut subjects = [TestStore::new(Kind::Memory), TestStore::new(kind)];
        let mut workload: [Workload; 2] = [Workload::default(), Workload::default()];
        let mut random = Random::new(seed);
        for _ in 0..6 {
            for _ in 0..40 {
                let script: Vec<u32> = (0..8).map(|_| random.below(1000)).collect();
                for (subject, workload) in subjects.iter_mut().zip(&mut workload) {
                    subject.write(|batch| workload.play(batch, &script));
                }
            }
            let [memory, journal] = &mut subjects;
            let (mut expected, mut found) = (memory.restart(), journal.restart());
            workload[0].after_restart(&expected);
            workload[1].after_restart(&found);
            for recovered in [&mut expected, &mut found] {
                for entry in recovered.prepared.iter_mut().flat_map(|p| &mut p.messages) {
                    entry.place = crate::Location::default();
                }
                for deletion in recovered.prepared.iter_mut().flat_map(|p| &mut p.kills) {
                    deletion.place = crate::Location::default();
                }
                recovered.messages.iter_mut().for_each(|m| m.place = crate::Location::default());
            }
            assert_eq!(expected, found, "{kind:?}, seed {seed}");
        }
    }
}

/// The messages and units that later steps of a script can use.
#[derive(Default)]
struct Workload {
    deletable: BTreeMap<Id, Deletion>,
    open: Vec<UnitWork>,
    prepared: Vec<(UnitId, Vec<Deletion>)>,
}

struct UnitWork {
    unit: UnitId,
    written: Vec<Deletion>,
    deletions: Vec<Deletion>,
}

impl Workload {
    fn play(&mut self, batch: &mut Batch, script: &[u32]) {
        for step in script {
            let pick = *step as usize / 10;
            match step % 10 {
                0..3 => {
                    let stored = put(batch, &"b".repeat(pick * 17));
                    self.deletable.insert(stored.id, deletion_for(&stored));
                }
                3 => {
                    let unit = batch.new_unit();
                    let stored = batch.message(message(Some(unit), "in a unit"));
                    batch.keyed(Some(unit), set(&format!("k{}", pick % 7), &pick.to_string()));
                    let deletions = self.deletable.pop_first().map(|f| f.1).into_iter().collect();
                    self.open.push(UnitWork { unit, written: vec![deletion_for(&stored)], deletions });
                }
                4 | 5 if !self.open.is_empty() => {
                    let work = self.open.remove(pick % self.open.len());
                    let mut commit =
                        Commit { unit: Some(work.unit), kills: work.deletions, ..Commit::default() };
                    commit.set(format!("k{}", pick % 5), pick.to_string());
                    batch.commit(commit);
                    self.deletable.extend(work.written.into_iter().map(|deletion| (deletion.id, deletion)));
                }
                6 if !self.open.is_empty() => {
                    let work = self.open.remove(pick % self.open.len());
                    batch.back_out(work.unit, work.written);
                    self.deletable.extend(work.deletions.into_iter().map(|deletion| (deletion.id, deletion)));
                }
                7 if !self.open.is_empty() && self.prepared.len() < 3 => {
                    let work = self.open.remove(pick % self.open.len());
                    self.prepared.push((work.unit, work.deletions.clone()));
                    batch.prepare(Prepare { unit: work.unit, kills: work.deletions, note: Bytes::new() });
                }
                8 if !self.prepared.is_empty() => {
                    let (unit, deletions) = self.prepared.remove(pick % self.prepared.len());
                    batch.commit(Commit { unit: Some(unit), kills: deletions, changes: Vec::new() });
                }
                _ => {
                    if let Some((_, deletion)) = self.deletable.pop_first() {
                        batch.commit(Commit { kills: vec![deletion], ..Commit::default() });
                    }
                    batch.keyed(None, KeyedChange { key: format!("k{}", pick % 7).into(), value: None });
                }
            }
        }
    }

    fn after_restart(&mut self, recovered: &Recovered) {
        self.open.clear();
        self.prepared = recovered.prepared.iter().map(|p| (p.unit, p.kills.clone())).collect();
        let locked: Vec<Id> = self.prepared.iter().flat_map(|p| &p.1).map(|k| k.id).collect();
        let free = recovered.messages.iter().filter(|m| !locked.contains(&m.id));
        self.deletable = free.map(|m| (m.id, Deletion { id: m.id, place: m.place })).collect();
    }
}
