//! An in-memory store with the same semantics as the journal, for tests and simulation.
//!
//! [`MemStore::recovered`] and [`MemStore::restart`] model a restart, so that the conformance suite can
//! compare this store with the journal.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::files::mem::MemFiles;
use crate::head::JournalHead;
use crate::layout::{JournalOffset, Layout};
use crate::{
    Batch, BodyFiles, BodyRef, Commit, DiskSpace, EntriesTicket, Id, KeyedChange, Location, MovedMessage,
    NewMessage, Op, OwnerId, Position, Prepare, PreparedUnit, ReadRecord, Record, Recovered,
    RecoveredMessage, ScratchIndex, SnapshotTicket, Stat, Store, StoreError, UnitId, Watch,
};

/// The nominal segment size, used only to compute record locations.
const SEGMENT_BYTES: u64 = 64 << 20;

/// An in-memory store. Every batch is reported as durable as soon as it is submitted.
#[derive(Debug)]
pub struct MemStore {
    start: u32,
    batches: u64,
    records: u64,
    next_id: u64,
    next_unit: u64,
    head: Arc<JournalHead>,
    keyed: BTreeMap<Vec<u8>, Bytes>,
    messages: BTreeMap<Id, RecoveredMessage>,
    units: BTreeMap<UnitId, Unit>,
    shared: Arc<Shared>,
    watch: Option<Arc<dyn Watch>>,
    files: BodyFiles,
    disk_space: DiskSpace,
    recoveries: u64,
}

/// An open or prepared unit.
#[derive(Debug, Clone, Default)]
struct Unit {
    messages: Vec<RecoveredMessage>,
    changes: Vec<KeyedChange>,
    prepared: Option<Prepare>,
}

#[derive(Debug, Default)]
struct Shared {
    records: Mutex<HashMap<Id, Record>>,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, HashMap<Id, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadRecord for Shared {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        self.lock().get(&id).cloned().ok_or(StoreError::NotThere { id, place: location, what: "nothing" })
    }

    fn is_cached(&self, _place: Location) -> bool {
        true
    }
}

impl MemStore {
    /// Creates an empty store.
    pub fn new(watch: Option<Arc<dyn Watch>>) -> (Self, Recovered) {
        let layout = Layout::new(SEGMENT_BYTES, JournalOffset { segment: 1, offset: 0 }, 0, 0);
        let store = Self {
            start: 1,
            batches: 0,
            records: 0,
            next_id: 1,
            next_unit: 1,
            head: Arc::new(JournalHead::new(layout)),
            keyed: BTreeMap::new(),
            messages: BTreeMap::new(),
            units: BTreeMap::new(),
            shared: Arc::default(),
            watch,
            files: BodyFiles::new(Arc::<MemFiles>::default(), 1),
            disk_space: DiskSpace::Enough,
            recoveries: 0,
        };
        (store, Recovered::default())
    }

    /// Sets the value that [`Store::room`] returns.
    pub fn set_room(&mut self, disk_space: DiskSpace) {
        self.disk_space = disk_space;
    }

    /// Returns the state that a restart would recover now.
    pub fn recovered(&self) -> Recovered {
        let prepared = self.units.iter().filter_map(|(unit, written)| {
            let prepare = written.prepared.as_ref()?;
            Some(PreparedUnit {
                unit: *unit,
                messages: written.messages.clone(),
                changes: written.changes.clone(),
                kills: prepare.kills.clone(),
                note: prepare.note.clone(),
            })
        });
        Recovered {
            keyed: self.keyed.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            messages: self.messages.values().copied().collect(),
            prepared: prepared.collect(),
            restored: false,
        }
    }

    /// Simulates a restart, which discards open units and increments the start number.
    pub fn restart(mut self) -> (Self, Recovered) {
        let recovered = self.apply_restart();
        (self, recovered)
    }

    /// Applies a batch that was submitted to another store. This store then acts as the other's disk, and
    /// holds the synced data.
    pub fn replay(&mut self, position: Position, ops: impl IntoIterator<Item = Op>) {
        self.batches = position.batch;
        for op in ops {
            self.records += 1;
            self.apply(op);
        }
    }

    /// Simulates a restart with this store as the disk, and returns an independent store with the recovered
    /// state. Open units are discarded, and the start number is incremented.
    pub fn start_from(&mut self) -> (Self, Recovered) {
        let recovered = self.apply_restart();
        let layout = Layout::new(SEGMENT_BYTES, JournalOffset { segment: self.start, offset: 0 }, 0, 0);
        let records = self.shared.lock().clone();
        let store = Self {
            head: Arc::new(JournalHead::new(layout)),
            keyed: self.keyed.clone(),
            messages: self.messages.clone(),
            units: self.units.clone(),
            shared: Arc::new(Shared { records: Mutex::new(records) }),
            watch: None,
            files: self.files.clone(),
            ..*self
        };
        (store, recovered)
    }

    fn apply_restart(&mut self) -> Recovered {
        self.units.retain(|_, unit| unit.prepared.is_some());
        self.start += 1;
        self.batches = 0;
        self.next_id = 1;
        self.next_unit = 1;
        self.recovered()
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Message(stored, message) => {
                let entry = message.recovered(&stored);
                match message.unit {
                    Some(unit) => self.units.entry(unit).or_default().messages.push(entry),
                    None => drop(self.messages.insert(stored.id, entry)),
                }
                let NewMessage { owner, envelope, body, file, .. } = message;
                if let Some(file) = &file {
                    file.guard.mark_referenced();
                }
                let record = Record { owner, envelope, body, file };
                self.shared.lock().insert(stored.id, record);
            }
            Op::Keyed(Some(unit), change) => self.units.entry(unit).or_default().changes.push(change),
            Op::Keyed(None, change) => self.set(change),
            Op::Commit(Commit { unit, kills: deletions, changes }) => {
                let written = unit.and_then(|u| self.units.remove(&u)).unwrap_or_default();
                self.messages.extend(written.messages.into_iter().map(|m| (m.id, m)));
                for deletion in deletions {
                    self.messages.remove(&deletion.id);
                }
                for change in written.changes.into_iter().chain(changes) {
                    self.set(change);
                }
            }
            Op::BackOut(unit, written) => {
                self.units.remove(&unit);
                for deletion in written {
                    self.messages.remove(&deletion.id);
                }
            }
            Op::Prepare(prepare) => {
                let unit = prepare.unit;
                self.units.entry(unit).or_default().prepared = Some(prepare);
            }
            Op::Moved(_) => {}
        }
    }

    fn set(&mut self, change: KeyedChange) {
        match change.value {
            Some(value) => self.keyed.insert(change.key, value),
            None => self.keyed.remove(&change.key),
        };
    }
}

impl Store for MemStore {
    fn begin(&mut self) -> Batch {
        self.head.cancel_batch();
        let position = Position { start: self.start, batch: self.batches + 1 };
        Batch::new(position, self.next_id, self.next_unit, Arc::clone(&self.head))
    }

    fn submit(&mut self, mut batch: Batch) -> Position {
        self.next_unit = batch.next_unit;
        if batch.is_empty() {
            return self.durable();
        }
        batch.seal();
        self.batches = batch.position.batch;
        self.next_id = batch.next_id;
        self.records += batch.ops.len() as u64;
        for op in batch.ops {
            self.apply(op);
        }
        let position = self.durable();
        if let Some(watch) = &self.watch {
            watch.durable(position);
        }
        position
    }

    fn body(&self, id: Id, location: Location) -> BodyRef {
        BodyRef::new(id, location, Arc::clone(&self.shared) as Arc<dyn ReadRecord>)
    }

    fn durable(&self) -> Position {
        Position { start: self.start, batch: self.batches }
    }

    fn in_flight(&self) -> usize {
        0
    }

    fn maintain(&mut self, _monotonic_ms: u64) {}

    fn compact(&mut self, _batch: &mut Batch, _moved: &mut dyn FnMut(&MovedMessage) -> bool) {}

    fn room(&self) -> DiskSpace {
        self.disk_space
    }

    fn body_files(&self) -> BodyFiles {
        self.files.clone()
    }

    fn entries(&mut self, owner: OwnerId) -> EntriesTicket {
        let known = self.messages.values().filter(|message| message.owner == owner).copied().collect();
        EntriesTicket { owner: Some(owner), known, ..EntriesTicket::default() }
    }

    fn cold_index(&self) -> Option<ScratchIndex> {
        None
    }

    fn snapshot(&mut self) -> SnapshotTicket {
        // There are no files to copy, so the ticket fails immediately.
        crate::journal::failed_snapshot()
    }

    fn recover(&mut self) -> Result<Recovered, StoreError> {
        self.recoveries += 1;
        Ok(self.apply_restart())
    }

    fn stat(&self) -> Stat {
        let undecided: usize = self.units.values().map(|unit| unit.messages.len()).sum();
        Stat {
            messages: (self.messages.len() + undecided) as u64,
            records: self.records,
            start: self.start,
            keys: self.keyed.len() as u64,
            room: self.disk_space,
            recoveries: self.recoveries,
            ..Stat::default()
        }
    }

    fn close(self: Box<Self>) -> Result<(), StoreError> {
        Ok(())
    }
}
