//! A test store that fails at chosen batches. Its disk is a second in-memory store, which holds the synced
//! data that recoveries and restarts begin from.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use store::mem::MemStore;
use store::{
    Batch, BodyFiles, BodyRef, DiskSpace, EntriesTicket, Id, Location, MovedMessage, Op, OwnerId, Position,
    Recovered, RecoveredMessage, ScratchIndex, SnapshotTicket, Stat, Store, StoreError, Watch,
};
use tokio::sync::Notify;

use crate::core::storage::durable::DurabilityNotifier;

/// The store as the core sees it.
#[derive(Debug)]
pub(crate) struct FaultyStore {
    inner: MemStore,
    disk: Arc<Disk>,
}

/// The test's handle to the simulated disk. It also acts as the committer: see [`Disk::run`].
#[derive(Debug)]
pub(crate) struct Disk {
    state: Mutex<State>,
    work: Notify,
}

#[derive(Debug)]
struct State {
    /// The notifier of the process that currently uses the disk.
    notifier: Arc<DurabilityNotifier>,
    pending: VecDeque<(Position, Vec<Op>)>,
    /// The total number of batches that were synced or failed.
    batches: u64,
    fail_at: BTreeSet<u64>,
    sync_paused: bool,
    failed: bool,
    recovery_fails: bool,
    hides_entries: bool,
    disk_space: DiskSpace,
    pending_relocations: Vec<MovedMessage>,
    move_results: Vec<bool>,
    /// The synced data.
    synced: MemStore,
}

impl FaultyStore {
    pub(crate) fn new(notifier: Arc<DurabilityNotifier>) -> (Self, Recovered, Arc<Disk>) {
        let disk = Arc::new(Disk::new(Arc::clone(&notifier)));
        let (faulty, recovered) = Self::start(&disk, notifier);
        (faulty, recovered, disk)
    }

    /// Starts a process on an existing disk. Batches that the previous process had not synced are lost.
    pub(crate) fn start(disk: &Arc<Disk>, notifier: Arc<DurabilityNotifier>) -> (Self, Recovered) {
        let mut state = disk.state();
        state.notifier = notifier;
        let (inner, recovered) = state.start();
        (Self { inner, disk: Arc::clone(disk) }, recovered)
    }
}

impl Disk {
    /// Creates an empty disk.
    pub(crate) fn new(notifier: Arc<DurabilityNotifier>) -> Self {
        let state = State {
            notifier,
            pending: VecDeque::new(),
            batches: 0,
            fail_at: BTreeSet::new(),
            sync_paused: false,
            failed: false,
            recovery_fails: false,
            hides_entries: false,
            disk_space: DiskSpace::default(),
            pending_relocations: Vec::new(),
            move_results: Vec::new(),
            synced: MemStore::new(None).0,
        };
        Self { state: Mutex::new(state), work: Notify::new() }
    }

    /// Syncs submitted batches one at a time, and yields between them.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.submitted().await;
            while self.sync() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Makes the batches with these numbers fail. Numbering starts at 1, with the disk's first batch.
    pub(crate) fn fail_at(&self, batches: impl IntoIterator<Item = u64>) {
        self.state().fail_at.extend(batches);
    }

    /// Makes the next batch fail.
    pub(crate) fn fail_next(&self) {
        let next = self.batches() + 1;
        self.fail_at([next]);
    }

    /// Reports an error as the committer would.
    pub(crate) fn fail_with(&self, error: StoreError) {
        self.notifier().failed(error);
    }

    /// Makes the next recovery fail.
    pub(crate) fn fail_recovery(&self) {
        self.state().recovery_fails = true;
    }

    /// Sets whether scans of the store find no messages for any queue.
    pub(crate) fn hide_entries(&self, hidden: bool) {
        self.state().hides_entries = hidden;
    }

    /// Suspends or resumes syncing.
    pub(crate) fn set_sync_paused(&self, held: bool) {
        self.state().sync_paused = held;
        self.work.notify_one();
    }

    pub(crate) fn is_sync_paused(&self) -> bool {
        self.state().sync_paused
    }

    /// Returns whether a batch is waiting to be synced.
    pub(crate) fn has_pending(&self) -> bool {
        !self.state().pending.is_empty()
    }

    pub(crate) fn batches(&self) -> u64 {
        self.state().batches
    }

    pub(crate) fn set_disk_space(&self, disk_space: DiskSpace) {
        self.state().disk_space = disk_space;
        self.notifier().turn_wanted();
    }

    /// Makes compaction report this relocation in the next event loop iteration.
    pub(crate) fn move_message(&self, moved: MovedMessage) {
        self.state().pending_relocations.push(moved);
        self.notifier().turn_wanted();
    }

    /// Returns the core's response to each relocation so far.
    pub(crate) fn move_results(&self) -> Vec<bool> {
        self.state().move_results.clone()
    }

    /// Returns the live messages on disk.
    pub(crate) fn messages(&self) -> Vec<RecoveredMessage> {
        self.recovered().messages
    }

    /// Returns the body of any message that was ever synced.
    pub(crate) fn synced_body(&self, id: Id) -> Option<Bytes> {
        self.state().synced.body(id, Location::default()).read().ok().map(|record| record.body)
    }

    /// Waits until a batch is submitted. May wake spuriously.
    pub(crate) async fn submitted(&self) {
        self.work.notified().await;
    }

    /// Returns the state that a restart would recover.
    pub(crate) fn recovered(&self) -> Recovered {
        self.state().synced.recovered()
    }

    /// Syncs or fails the next pending batch, and notifies the core. Returns whether a batch was processed.
    pub(crate) fn sync(&self) -> bool {
        let (outcome, notifier) = {
            let mut state = self.state();
            if state.sync_paused || state.failed {
                return false;
            }
            let Some((position, ops)) = state.pending.pop_front() else { return false };
            state.batches += 1;
            let number = state.batches;
            state.failed = state.fail_at.remove(&number);
            if !state.failed {
                state.synced.replay(position, ops);
            }
            ((!state.failed).then_some(position), Arc::clone(&state.notifier))
        };
        match outcome {
            Some(position) => notifier.durable(position),
            None => notifier.failed(io_error()),
        }
        true
    }

    fn notifier(&self) -> Arc<DurabilityNotifier> {
        Arc::clone(&self.state().notifier)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn io_error() -> StoreError {
    StoreError::Io {
        action: "sync",
        path: "journal/00000001.seg".to_owned(),
        error: "input/output error".to_owned(),
    }
}

impl State {
    fn start(&mut self) -> (MemStore, Recovered) {
        self.pending.clear();
        self.failed = false;
        self.synced.start_from()
    }
}

impl Store for FaultyStore {
    fn begin(&mut self) -> Batch {
        self.inner.begin()
    }

    fn submit(&mut self, batch: Batch) -> Position {
        if !batch.is_empty() {
            self.disk.state().pending.push_back((batch.position(), batch.ops().to_vec()));
            self.disk.work.notify_one();
        }
        self.inner.submit(batch)
    }

    fn body(&self, id: Id, location: Location) -> BodyRef {
        self.inner.body(id, location)
    }

    fn durable(&self) -> Position {
        self.disk.state().synced.durable()
    }

    fn in_flight(&self) -> usize {
        self.disk.state().pending.len()
    }

    fn maintain(&mut self, _monotonic_ms: u64) {}

    fn compact(&mut self, _batch: &mut Batch, moved: &mut dyn FnMut(&MovedMessage) -> bool) {
        let to_move = std::mem::take(&mut self.disk.state().pending_relocations);
        let move_results: Vec<bool> = to_move.iter().map(moved).collect();
        self.disk.state().move_results.extend(move_results);
    }

    fn room(&self) -> DiskSpace {
        self.disk.state().disk_space
    }

    fn body_files(&self) -> BodyFiles {
        self.inner.body_files()
    }

    fn recover(&mut self) -> Result<Recovered, StoreError> {
        let mut state = self.disk.state();
        if std::mem::take(&mut state.recovery_fails) {
            return Err(io_error());
        }
        let (inner, recovered) = state.start();
        drop(state);
        self.inner = inner;
        Ok(recovered)
    }

    fn entries(&mut self, owner: OwnerId) -> EntriesTicket {
        if self.disk.state().hides_entries {
            return EntriesTicket::default();
        }
        self.inner.entries(owner)
    }

    fn cold_index(&self) -> Option<ScratchIndex> {
        None
    }

    fn snapshot(&mut self) -> SnapshotTicket {
        self.inner.snapshot()
    }

    fn stat(&self) -> Stat {
        Stat { room: self.room(), ..self.inner.stat() }
    }

    fn close(self: Box<Self>) -> Result<(), StoreError> {
        // Like the journal, write the submitted batches first, or return the error.
        while self.disk.sync() {}
        if self.disk.state().failed { Err(io_error()) } else { Ok(()) }
    }
}
