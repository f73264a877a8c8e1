//! The on-disk store: the part of the journal that runs in the core task.
//!
//! The core lays out batches, tracks live records in the ledger and takes checkpoints. The committer thread
//! makes them durable. store.md explains the rules, and `disk-format.md` specifies the bytes. `upkeep`
//! decides which segment to compact, and when.

mod chain;
mod checkpoints;
mod committer;
mod compaction;
#[cfg(test)]
mod crash;
mod entries;
mod footer;
#[cfg(test)]
mod inline;
mod measure;
mod reader;
mod recover;
mod replay;
mod shared;
mod shorten;
mod simulated;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
mod thread;
mod uncommitted;
mod upkeep;
mod version;
mod writer;

use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use committer::Committer;
use compaction::Compactor;
use reader::{MessageSource, MissingSource, Slot};
use shared::{Job, PendingCheckpoint, Shared, SubmittedBatch};
use simulated::InlineCommitter;
use upkeep::MaintenanceState;

pub(crate) use compaction::visit_records;
pub use entries::EntriesTicket;
pub(crate) use reader::{SegmentFile, Segments, parse_segment_number};
pub(crate) use recover::RESTORED;
pub use simulated::SimulatedDisk;
pub use snapshot::SnapshotTicket;

use crate::batch::{Batch, PlannedRecord};
use crate::files::real::RealFiles;
use crate::files::{Files, Lock, check_not_replaced, map_io_error};
use crate::format::record::{self, change_locations};
use crate::head::JournalHead;
use crate::index::{self, Index, IndexConfig, IndexStat, QueueIndex, ScratchIndex};
use crate::layout::{JournalOffset, Layout};
use crate::ledger::Ledger;
use crate::planted::{Bug, is_injected};
use crate::table::SledFolder;
use crate::{
    BodyFiles, BodyRef, DiskSpace, Id, Location, MovedMessage, Op, OwnerId, Position, Recovered, Stat, Store,
    StoreError, Watch,
};

const LOCK: &str = "lock";
/// The default segment size (store.md#files).
const SEGMENT_BYTES: u64 = 64 << 20;
/// The minimum segment size. Smaller settings are raised to this.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;
const CACHE_BYTES: usize = 8 << 20;
/// The idle time after which the committer appends a sync marker (store.md#records-units-and-groups).
const SYNC_MARKER_DELAY: Duration = Duration::from_millis(100);
/// Options for opening a [`Journal`].
#[derive(Debug, Clone)]
pub struct OpenOptions {
    /// The data directory, which is created if it does not exist.
    pub directory: PathBuf,
    /// The receiver of durability and failure notifications.
    pub watch: Arc<dyn Watch>,
    /// The segment size in bytes.
    pub segment_bytes: u64,
    /// The size in bytes of the read cache of recent batches. Batches that are not yet durable stay in memory
    /// regardless.
    pub cache_bytes: usize,
    /// Whether the store provides [`Store::cold_index`].
    pub index: bool,
}

impl OpenOptions {
    /// Returns the default options for `directory`.
    pub fn new(directory: impl Into<PathBuf>, watch: Arc<dyn Watch>) -> Self {
        Self {
            directory: directory.into(),
            watch,
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: CACHE_BYTES,
            index: true,
        }
    }
}

/// The on-disk implementation of [`Store`].
#[derive(Debug)]
pub struct Journal {
    shared: Arc<Shared>,
    segments: Arc<Segments>,
    worker: Option<Worker>,
    maintenance: MaintenanceState,
    scratch: Option<ScratchIndex>,
    index: Option<Index>,
    index_config: Option<IndexConfig>,
    ledger: Ledger,
    start: u32,
    nonce: u64,
    /// The number of the last submitted batch.
    batch: u64,
    next_id: u64,
    next_unit: u64,
    /// The most recent batches, oldest first, which serve as a read cache.
    recent_batches: VecDeque<Arc<Batch>>,
    recent_bytes: usize,
    /// The old locations of the messages moved by each batch. They are read from there until the batch is
    /// durable.
    pending_moves: VecDeque<(Position, HashMap<Id, Location>)>,
    checkpoints: u64,
    recoveries: u64,
    index_rebuilds: u64,
    /// Whether the committer has a checkpoint that it has not finished yet.
    checkpoint_in_progress: bool,
    /// The journal offset of the latest durable checkpoint. `dirty_since_ms` is the time at which records
    /// after the last checkpoint were first noticed.
    last_checkpoint: JournalOffset,
    dirty_since_ms: Option<u64>,
    /// Snapshot requests that wait for a checkpoint.
    snapshots: VecDeque<snapshot::Request>,
    /// Whether the marker file of a restore still exists.
    restored: bool,
    body_files: BodyFiles,
    options: OpenOptions,
    files: Arc<dyn Files>,
    lock: Arc<dyn Lock>,
}

#[derive(Debug)]
enum Worker {
    Thread(JoinHandle<()>),
    Inline(InlineCommitter),
}

/// Whether the committer and the compactor run on their own threads.
#[derive(Debug, Clone)]
enum Threads {
    Dedicated,
    Inline(InlineCommitter),
}

impl Journal {
    /// Opens or creates a data directory. The new start number is durable when this returns.
    pub fn open(options: OpenOptions) -> Result<(Self, Recovered), StoreError> {
        Self::open_on(standalone_files(&options)?, options, None, Threads::Dedicated)
    }

    /// Like [`Journal::open`], with a [`QueueIndex`] for the messages of these owners.
    pub fn open_indexed(
        options: OpenOptions,
        owners: RangeInclusive<u64>,
    ) -> Result<(Self, Recovered), StoreError> {
        Self::open_indexed_within(options, owners, index::BYTES_MAX)
    }

    /// Like [`Journal::open_indexed`], with a memory budget for rebuilding the index.
    #[doc(hidden)]
    pub fn open_indexed_within(
        options: OpenOptions,
        owners: RangeInclusive<u64>,
        bytes_max: u64,
    ) -> Result<(Self, Recovered), StoreError> {
        Self::open_indexed_on(standalone_files(&options)?, options, owners, bytes_max)
    }

    pub(crate) fn open_indexed_on(
        files: Arc<dyn Files>,
        options: OpenOptions,
        owners: RangeInclusive<u64>,
        bytes_max: u64,
    ) -> Result<(Self, Recovered), StoreError> {
        let folder = Arc::new(SledFolder(options.directory.join(index::DIRECTORY)));
        Self::open_on(files, options, Some(IndexConfig { folder, owners, bytes_max }), Threads::Dedicated)
    }

    /// Opens a data directory without modifying it. All writes by recovery and by the caller stay in memory,
    /// and are discarded when the journal is dropped. No service can use the directory in the meantime.
    pub fn open_unchanged(options: OpenOptions) -> Result<(Self, Recovered), StoreError> {
        let files = Arc::new(crate::files::overlay::Overlay::new(&options.directory));
        Self::open_on(files, OpenOptions { index: false, ..options }, None, Threads::Dedicated)
    }

    fn open_on(
        files: Arc<dyn Files>,
        mut options: OpenOptions,
        index_config: Option<IndexConfig>,
        threads: Threads,
    ) -> Result<(Self, Recovered), StoreError> {
        options.segment_bytes = options.segment_bytes.clamp(SEGMENT_BYTES_MIN, u64::from(u32::MAX / 2));
        let lock = lock_directory(files.as_ref())?;
        Self::initialize(files, lock, options, index_config, threads, None)
    }

    /// Recovers the journal in a locked directory, and opens it under a new start number. For a recovery in a
    /// running process, `truncate_at` is the last synced offset.
    fn initialize(
        files: Arc<dyn Files>,
        lock: Arc<dyn Lock>,
        options: OpenOptions,
        index_config: Option<IndexConfig>,
        threads: Threads,
        truncate_at: Option<JournalOffset>,
    ) -> Result<(Self, Recovered), StoreError> {
        let segment_bytes = options.segment_bytes;
        let (opened, nonce) =
            recover::open(&files, lock.as_ref(), segment_bytes, index_config.as_ref(), truncate_at)?;
        let recover::OpenedJournal { writer, segments, mut ledger, recovered, index, version } = opened;
        let (start, written) = (writer.start, writer.written);
        measure::measure_at_start(&mut ledger, &segments, written.segment)?;
        let layout = Layout::new(segment_bytes, written, writer.records(), writer.footer_length());
        let shared = Shared::new(Arc::new(JournalHead::new(layout)), Arc::clone(&options.watch), start);
        let shared = Arc::new(shared);
        shared.head.set_format(version);
        shared.publish_stats(&writer, std::iter::empty());
        let scratch = options.index.then(|| ScratchIndex::new(&options.directory));
        let index = index_config.as_ref().zip(index);
        let index = index
            .map(|(config, recovered_index)| {
                Index::start(config, recovered_index, matches!(threads, Threads::Dedicated))
            })
            .transpose()?;
        let committer = Committer::new(
            Arc::clone(&files),
            Arc::clone(&lock),
            Arc::clone(&segments),
            Arc::clone(&shared),
            writer,
        );
        let (worker, compactor) = match threads {
            Threads::Dedicated => {
                (thread::start_thread(&shared, committer)?, Compactor::start(Arc::clone(&shared))?)
            }
            Threads::Inline(inline) => {
                inline.replace(committer, Arc::clone(&shared));
                (Worker::Inline(inline), Compactor::Inline(None))
            }
        };
        let mut journal = Self {
            shared,
            segments,
            worker: Some(worker),
            maintenance: MaintenanceState::new(compactor),
            scratch,
            index,
            index_config,
            ledger,
            start,
            nonce,
            batch: 0,
            next_id: 1,
            next_unit: 1,
            recent_batches: VecDeque::new(),
            recent_bytes: 0,
            pending_moves: VecDeque::new(),
            checkpoints: 1,
            recoveries: 0,
            index_rebuilds: 0,
            checkpoint_in_progress: false,
            last_checkpoint: written,
            dirty_since_ms: None,
            snapshots: VecDeque::new(),
            restored: recovered.restored,
            body_files: BodyFiles::new(Arc::clone(&files), start),
            options,
            files,
            lock,
        };
        if let Some(index) = &mut journal.index {
            // Reconstruct the checkpoint that recovery has already written.
            let checkpoint = recover::build_checkpoint(&journal.ledger, start, nonce, written, 1, 1);
            index.stage(&journal.ledger, written);
            index.flush(checkpoint, &journal.segments, journal.shared.disk_space());
        }
        Ok((journal, recovered))
    }

    /// Applies a batch's records to the ledger and the index.
    fn apply_batch(&mut self, batch: &Batch) {
        // Only replay uses the list of committed changes.
        let mut committed = Vec::new();
        let ledger = &mut self.ledger;
        ledger.release_recent_bodies();
        measure::add_sizes(ledger, batch);
        for (op, planned) in batch.planned_ops() {
            let location = planned.location;
            match op {
                Op::Message(_, message) => {
                    ledger.add_message(message.unit, location, message.owner, message.file.as_ref());
                    if planned.form.is_some() && is_injected(Bug::SegmentPinned) {
                        ledger.add_message(None, location, message.owner, None);
                    }
                }
                Op::Keyed(unit, change) => ledger.add_keyed(*unit, change.clone(), location, &mut committed),
                Op::Commit(commit) => {
                    let deletions = commit.kills.iter().copied();
                    let changes = commit.changes.iter().cloned().zip(change_locations(commit, location));
                    ledger.commit(commit.unit, location, deletions, changes, &mut committed);
                }
                Op::BackOut(unit, written) => ledger.back_out(*unit, Some(location), written),
                Op::Prepare(prepare) => ledger.prepare(prepare.unit, location),
                Op::Moved(copies) => {
                    ledger.moved(location, copies, record::moved_locations(copies, location));
                }
            }
        }
        for segment_end in &batch.segment_ends {
            self.ledger.set_end(segment_end.segment, segment_end.offset);
        }
        if let Some(index) = &mut self.index {
            index.add_batch(batch);
        }
    }

    /// Evicts the oldest batches from the cache. Batches that are not yet durable are never evicted.
    fn trim_batch_cache(&mut self) {
        self.trim_batch_cache_to(self.options.cache_bytes);
    }

    fn trim_batch_cache_to(&mut self, bytes: usize) {
        let durable = self.shared.durable_position();
        while self.recent_bytes > bytes
            && let Some(oldest) = self.recent_batches.pop_front_if(|batch| batch.position <= durable)
        {
            self.recent_bytes -= batch_memory(&oldest);
        }
        while self.pending_moves.front().is_some_and(|moving| moving.0 <= durable) {
            self.pending_moves.pop_front();
        }
    }

    /// Captures a checkpoint of the current state. The caller must queue it for the committer in the same
    /// loop iteration.
    fn take_checkpoint(&mut self) -> PendingCheckpoint {
        let position = self.shared.head.pin_for_checkpoint();
        self.ledger.set_end(position.segment, position.offset);
        self.dirty_since_ms = None;
        self.checkpoint_in_progress = true;
        let (next_id, next_unit) = (self.next_id, self.next_unit);
        let (start, nonce) = (self.start, self.nonce);
        let mut snapshot = self.snapshots.pop_front();
        if let Some(request) = &mut snapshot {
            request.bodies = self.ledger.body_files();
        }
        if let Some(index) = &mut self.index {
            index.stage(&self.ledger, position);
        }
        PendingCheckpoint {
            checkpoint: recover::build_checkpoint(&self.ledger, start, nonce, position, next_id, next_unit),
            removable_segments: self.ledger.dead_segments(position.segment),
            shortened: self.maintenance.shortened,
            dead_bodies: self.ledger.take_unreferenced_body_files(),
            snapshot,
        }
    }

    /// Processes the result of a checkpoint, if the committer has finished one.
    fn finish_checkpoint(&mut self) {
        let Some(outcome) = self.shared.take_checkpoint_result() else { return };
        self.checkpoint_in_progress = false;
        if let Some(PendingCheckpoint { checkpoint, removable_segments, .. }) = outcome {
            self.checkpoints += 1;
            self.last_checkpoint = checkpoint.position;
            self.ledger.remove_segments(&removable_segments);
            self.remove_restore_marker();
            if let Some(index) = &mut self.index {
                index.flush(checkpoint, &self.segments, self.shared.disk_space());
            }
        }
    }

    /// Removes the restore marker once the caller's first batch, which holds the new identity, is durable.
    /// This must precede any later batch, because a start that finds the marker treats the store's entire
    /// content as coming from the backup.
    fn remove_restore_marker(&mut self) {
        if self.restored && self.shared.durable_position().batch > 0 {
            self.restored = false;
            // A mirror receives the removal with its next update at the latest, and the core must not wait
            // for that.
            let sync = |()| if self.files.is_mirrored() { Ok(()) } else { self.files.sync_directory("") };
            if let Err(error) = self.files.remove(RESTORED).and_then(sync) {
                tracing::warn!(%error, "cannot remove the restore marker; the next start will again be treated as the first after a restore");
            }
        }
    }

    fn total_index_rebuilds(&self) -> u64 {
        self.index_rebuilds + self.index_stat().map_or(0, |stat| stat.rebuilds)
    }

    fn close_indexes(&mut self) {
        self.index.iter_mut().for_each(Index::stop);
        self.scratch.iter().for_each(ScratchIndex::close);
    }

    /// Stops the committer after it has finished the queued jobs.
    fn stop(&mut self) {
        self.shared.stop();
        let joined = match self.worker.take() {
            Some(Worker::Thread(thread)) => thread.join().is_ok(),
            Some(Worker::Inline(_)) | None => true,
        };
        if !joined {
            tracing::error!("the committer's thread has panicked");
        }
    }
}

impl Store for Journal {
    fn begin(&mut self) -> Batch {
        let head = Arc::clone(&self.shared.head);
        // Discard the reservation of an earlier batch that was never submitted.
        head.cancel_batch();
        let position = Position { start: self.start, batch: self.batch + 1 };
        Batch::new(position, self.next_id, self.next_unit, head)
    }

    fn submit(&mut self, mut batch: Batch) -> Position {
        self.remove_restore_marker();
        if batch.position.start != self.start {
            // The batch predates a recovery. None of its records were acknowledged, so it can be dropped.
            return Position { start: self.start, batch: self.batch };
        }
        self.next_unit = batch.next_unit;
        if batch.is_empty() {
            return Position { start: self.start, batch: self.batch };
        }
        batch.seal();
        self.batch = batch.position.batch;
        self.next_id = batch.next_id;
        if self.maintenance.batch_submitted() {
            self.shared.wake_core();
        }
        self.apply_batch(&batch);
        let position = batch.position;
        let batch = Arc::new(batch);
        self.recent_bytes += batch_memory(&batch);
        self.recent_batches.push_back(Arc::clone(&batch));
        self.shared.push(Job::Batch(SubmittedBatch { batch, submitted_at: Instant::now() }));
        self.trim_batch_cache();
        position
    }

    fn body(&self, id: Id, location: Location) -> BodyRef {
        let location = self.ledger.resolve(id, location);
        let (file, journal) = (self.ledger.body_at(location), self.shared.head.id());
        let handle = |location, segment, batch| {
            BodyRef::new(id, location, Arc::new(MessageSource { journal, batch, segment, file }))
        };
        let index = self.recent_batches.partition_point(|batch| batch.next_id <= id.counter());
        if id.start() == self.start
            && let Some(batch) = self.recent_batches.get(index)
            && let Some((planned, _)) = batch.find(id)
        {
            return match self.segments.slot(planned.location.segment) {
                Some(segment) => handle(planned.location, segment, Arc::downgrade(batch)),
                // The message was deleted or moved and its segment was removed, so only the cached batch has it.
                None => BodyRef::new(id, planned.location, Arc::<Batch>::clone(batch)),
            };
        }
        // Read a moved message from its old location until the copy is durable. The old segment is kept until
        // then.
        let durable = self.shared.durable_position();
        let moving = self.pending_moves.iter().rev().take_while(|(position, _)| *position > durable);
        let from = moving.filter_map(|(_, from)| from.get(&id).copied()).next();
        if let Some(from) = from
            && let Some(segment) = self.segments.get(from.segment)
        {
            return handle(from, Arc::new(Slot::from(segment)), Weak::new());
        }
        match self.segments.slot(location.segment) {
            Some(segment) => handle(location, segment, Weak::new()),
            None => BodyRef::new(id, location, Arc::new(MissingSource)),
        }
    }

    fn durable(&self) -> Position {
        self.shared.durable_position()
    }

    fn in_flight(&self) -> usize {
        self.shared.in_flight()
    }

    fn maintain(&mut self, monotonic_ms: u64) {
        if self.shared.failure().is_none()
            && let Err(error) = check_not_replaced(self.files.as_ref(), self.lock.as_ref())
        {
            self.shared.fail(error);
        }
        self.trim_batch_cache();
        self.finish_checkpoint();
        self.run_maintenance(monotonic_ms);
        if !self.checkpoint_in_progress && self.is_checkpoint_due(monotonic_ms) {
            let pending = self.take_checkpoint();
            self.shared.push(Job::Checkpoint(pending));
        }
    }

    fn compact(&mut self, batch: &mut Batch, moved: &mut dyn FnMut(&MovedMessage) -> bool) {
        if batch.position.start == self.start {
            self.compact_chunk(batch, moved);
        }
    }

    fn room(&self) -> DiskSpace {
        self.shared.disk_space()
    }

    fn body_files(&self) -> BodyFiles {
        self.body_files.clone()
    }

    fn entries(&mut self, owner: OwnerId) -> EntriesTicket {
        let durable = self.shared.durable_position();
        let entries = self.ledger.entries(0).into_iter();
        let (open, prepared) = self.ledger.units();
        EntriesTicket {
            owner: Some(owner),
            segments: entries.filter_map(|e| self.segments.slot(e.number).map(|slot| (e, slot))).collect(),
            undecided: open.into_iter().chain(prepared).collect(),
            batches: self
                .recent_batches
                .iter()
                .filter(|batch| batch.position > durable)
                .map(Arc::clone)
                .collect(),
            known: Vec::new(),
        }
    }

    fn cold_index(&self) -> Option<ScratchIndex> {
        self.scratch.clone()
    }

    fn queue_index(&mut self) -> Option<QueueIndex<'_>> {
        Some(QueueIndex { index: self.index.as_mut()?, ledger: &self.ledger })
    }

    fn index_stat(&self) -> Option<IndexStat> {
        self.index.as_ref().map(Index::stat)
    }

    fn snapshot(&mut self) -> SnapshotTicket {
        let (request, ticket) = snapshot::pair();
        self.snapshots.push_back(request);
        ticket
    }

    fn recover(&mut self) -> Result<Recovered, StoreError> {
        let threads = match &self.worker {
            Some(Worker::Inline(inline)) => Threads::Inline(inline.clone()),
            _ => Threads::Dedicated,
        };
        self.stop();
        if let Some(StoreError::Replaced { directory }) = self.shared.failure() {
            return Err(StoreError::Replaced { directory });
        }
        // A mirrored store is recovered by a takeover.
        if self.files.is_mirrored() {
            return Err(self.shared.failure().unwrap_or(StoreError::Stopped));
        }
        self.worker = None;
        self.close_indexes();
        let truncate_at = self.shared.synced();
        let (files, lock) = (Arc::clone(&self.files), Arc::clone(&self.lock));
        let (mut next, recovered) = Self::initialize(
            files,
            lock,
            self.options.clone(),
            self.index_config.clone(),
            threads,
            truncate_at,
        )?;
        next.recoveries = self.recoveries + 1;
        next.index_rebuilds += self.total_index_rebuilds();
        next.checkpoints += self.checkpoints;
        *self = next;
        Ok(recovered)
    }

    fn stat(&self) -> Stat {
        let stats = self.shared.stats();
        let written = stats.written;
        let (segments, segment_bytes) = self.segments.sizes();
        let (body_files, body_bytes) = self.ledger.bodies();
        let moved = written.by_kind.last().copied().unwrap_or_default();
        Stat {
            messages: self.ledger.messages(),
            keys: self.ledger.keys() as u64,
            live_bytes: self.ledger.live_bytes().records,
            segments,
            disk_bytes: segment_bytes + stats.reserved_bytes + body_bytes,
            body_files,
            body_bytes,
            groups: written.groups,
            syncs: written.syncs,
            records: written.records,
            bytes_by_kind: written.by_kind,
            written_bytes: written.bytes,
            moved_bytes: moved,
            compacted: self.maintenance.compacted,
            recycled: stats.recycled,
            group_bytes: written.group_bytes,
            sync_us: written.sync_us,
            wait_us: stats.wait_us,
            checkpoints: self.checkpoints,
            recoveries: self.recoveries,
            index_rebuilds: self.total_index_rebuilds(),
            memory_bytes: self.ledger.memory() + self.recent_bytes as u64,
            room: self.room(),
            damaged: self.maintenance.damaged.clone(),
            start: self.start,
            by_segment: self.segment_stats(),
        }
    }

    fn message_bytes_bound(&self) -> Option<u64> {
        Some(self.ledger.counted_bytes())
    }

    fn measure_live_bytes(&mut self) {
        measure::measure_unmeasured(&mut self.ledger, &self.segments, measure::REQUESTED_RECORDS_MAX);
        self.measure_remaining_segments();
    }

    fn live_bytes_by_segment(&self) -> Vec<u64> {
        self.ledger.segments().map(|(_, segment)| segment.live_bytes().records).collect()
    }

    fn close(mut self: Box<Self>) -> Result<(), StoreError> {
        let pending = self.take_checkpoint();
        self.shared.push(Job::Close(pending));
        #[cfg(test)]
        self.process_jobs_inline();
        self.stop();
        self.finish_checkpoint();
        match self.shared.failure() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.stop();
        self.close_indexes();
    }
}

/// Creates a data directory if it is missing, and locks it.
pub(crate) fn lock_directory(files: &dyn Files) -> Result<Arc<dyn Lock>, StoreError> {
    files.make_directory("").map_err(map_io_error(files, "create", ""))?;
    let lock = files.lock(LOCK).map_err(map_io_error(files, "lock", LOCK))?;
    lock.map(Arc::from).ok_or_else(|| StoreError::InUse { directory: files.display_path("") })
}

/// Returns the file layer for a standalone data directory. Fails if the directory is a replica.
fn standalone_files(options: &OpenOptions) -> Result<Arc<dyn Files>, StoreError> {
    let files = RealFiles::new(&options.directory);
    if crate::mirror::is_replica(&options.directory) {
        return Err(StoreError::Mirrored { directory: files.display_path("") });
    }
    Ok(Arc::new(files))
}

/// Returns a snapshot ticket that always fails, for a store that cannot be copied.
pub(crate) fn failed_snapshot() -> SnapshotTicket {
    snapshot::pair().1
}

/// Estimates the memory used by a cached batch.
fn batch_memory(batch: &Batch) -> usize {
    let bytes_per_op = size_of::<Op>() + size_of::<PlannedRecord>();
    batch.bytes + batch.file_bytes + batch.ops.capacity() * bytes_per_op
}
