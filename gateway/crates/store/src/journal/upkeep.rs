//! The journal's background maintenance in the core. It decides when a checkpoint is due, which segment is
//! compacted and how fast, and what is released when the store is idle (store.md#checkpoints-and-compaction).

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use super::compaction::{Candidate, Compactor, Progress, Selection, Task};
use super::measure::MeasureQueue;
use super::shared::Job;
use super::shorten::Boundary;
use super::{Journal, JournalOffset, Worker};
use crate::batch::{Batch, MovedKind, MovedRecord};
use crate::format::copies::Copier;
use crate::format::message::COMPACT_HEAD;
use crate::format::record::{self, ParsedRecord};
use crate::index::Index;
use crate::ledger::Segment;
use crate::{DiskSpace, MovedMessage, Op, SegmentStat, StoreError, UnitId};

/// A checkpoint is due after this many bytes, or `CHECKPOINT_AFTER_MS` after the first record since the last
/// checkpoint (store.md#checkpoints-and-compaction).
const CHECKPOINT_BYTES: u64 = 64 << 20;
const CHECKPOINT_AFTER_MS: u64 = 60_000;
/// The minimum interval between early checkpoints, which are taken as soon as they would free half a segment.
/// It does not apply in tests and simulations, so that a seed does not depend on timing.
const EARLY_CHECKPOINT_INTERVAL: Duration = Duration::from_millis(50);
/// The idle time after which a checkpoint is taken, to flush the index's buffer to sled.
const FLUSH_INDEX_AFTER_MS: u64 = 1_500;
/// The idle time after which spare disk space is released.
const IDLE_AFTER_MS: u64 = 10_000;
/// The amount of dead data at which an idle store seals the current segment.
const IDLE_DEAD_BYTES: u64 = 8 << 20;
/// The amount of dead data at which the current segment is sealed while disk space is low.
const LOW_SPACE_DEAD_BYTES: u64 = 4 << 20;
/// The disk space allowed for a checkpoint, in addition to the records that compaction moves.
const CHECKPOINT_SPACE_BYTES: u64 = 1 << 20;
/// Compaction starts when the sealed segments exceed this percentage of their live bytes, plus half a
/// segment.
const EXCESS_PERCENT: u64 = 110;
/// A segment is compacted when less than this percentage of it is live.
const LIVE_PERCENT_MAX: u64 = 50;
/// The number of newest sealed segments that are compacted only when stable, because their messages are often
/// delivered within seconds.
const YOUNG_SEGMENTS: u32 = if cfg!(test) { 0 } else { 2 };
/// The higher live percentage that applies to a stable segment, which has had no deletions for
/// `STABLE_AFTER_MS`. A segment that is not stable may soon become empty without compaction. A backlog of 1 KiB
/// messages is about 75 % live, because the heads of their first records are dead, and it should stay in place.
const STABLE_LIVE_PERCENT_MAX: u64 = 67;
const STABLE_AFTER_MS: u64 = 5_000;
/// The number of unusually small segments that are tolerated before they are compacted.
const SHORT_SEGMENTS_MAX: usize = 16;
/// The base write rate of compaction. It may also write half as much as all other writers do.
/// [`crate::Stat::moved_bytes`] reports its total.
const MOVE_BYTES_PER_SECOND: u64 = 16 << 20;
const MOVE_BUDGET_MAX: u64 = 32 << 20;

/// The state of compaction and idle-time maintenance.
#[derive(Debug)]
pub(crate) struct MaintenanceState {
    compactor: Compactor,
    to_measure: MeasureQueue,
    /// The segment that the compactor is reading.
    compacting: Option<u32>,
    /// The number of the last batch that contains moves. No segment is selected until it is submitted,
    /// because the ledger does not reflect those moves yet and the same records would be moved twice.
    last_move_batch: u64,
    /// Whether a segment was just finished, so that the next one should be selected.
    needs_selection: bool,
    /// The segments with a damaged record, which are never compacted.
    uncompactable: BTreeSet<u32>,
    /// The boundary after which a segment's records were just moved.
    moved_end: Option<Boundary>,
    /// The new end of that segment, until its file is truncated.
    pub(super) shortened: Option<JournalOffset>,
    /// The number of checkpoints at which each segment was last found to have no end worth moving.
    dense_ends: HashMap<u32, u64>,
    /// The number of bytes that compaction may currently write.
    budget: u64,
    budget_refilled_ms: u64,
    last_written_bytes: u64,
    /// The number of segments that compaction has read completely.
    pub(super) compacted: u64,
    pub(super) damaged: Vec<String>,
    /// Whether a batch was submitted since the last call to [`Journal::run_maintenance`].
    batch_submitted: bool,
    idle_since_ms: Option<u64>,
    spares_dropped: bool,
    checkpoint_at: Instant,
    /// The segment of the last sync at the previous check. A change means that another segment was sealed.
    segment: u32,
    /// The live record count of each segment, and the time at which it last changed.
    live_counts: HashMap<u32, (u32, u64)>,
    now_ms: u64,
}

/// A sealed segment with live records.
#[derive(Debug, Clone, Copy)]
struct SealedSegment {
    number: u32,
    live: u32,
    file_bytes: u64,
    /// See [`needed_bytes`].
    needed_bytes: u64,
}

impl SealedSegment {
    fn live_permille(&self) -> u64 {
        self.needed_bytes * 1000 / self.file_bytes.max(1)
    }
}

impl MaintenanceState {
    pub(super) fn new(compactor: Compactor) -> Self {
        Self {
            compactor,
            to_measure: MeasureQueue::default(),
            compacting: None,
            last_move_batch: 0,
            needs_selection: false,
            uncompactable: BTreeSet::new(),
            moved_end: None,
            shortened: None,
            dense_ends: HashMap::new(),
            budget: MOVE_BYTES_PER_SECOND,
            budget_refilled_ms: 0,
            last_written_bytes: 0,
            compacted: 0,
            damaged: Vec::new(),
            batch_submitted: true,
            idle_since_ms: None,
            spares_dropped: false,
            checkpoint_at: Instant::now(),
            segment: 0,
            live_counts: HashMap::new(),
            now_ms: 0,
        }
    }

    /// Records that a batch was submitted. Returns whether the core should soon select another segment to
    /// compact.
    pub(super) fn batch_submitted(&mut self) -> bool {
        self.batch_submitted = true;
        self.needs_selection
    }
}

impl Journal {
    /// Runs the periodic maintenance, except for checkpoints.
    pub(super) fn run_maintenance(&mut self, monotonic_ms: u64) {
        self.index.iter_mut().for_each(Index::release_buffers);
        self.refill_budget(monotonic_ms);
        self.update_live_counts(monotonic_ms);
        self.release_if_idle(monotonic_ms);
        self.roll_if_low_on_space();
        self.queue_measurements();
        self.start_next_task();
    }

    /// Begins to measure the segments that the start has left out.
    pub(super) fn measure_remaining_segments(&mut self) {
        self.queue_measurements();
        self.start_next_measurement();
    }

    fn queue_measurements(&mut self) {
        let sealed = self.first_unsealed();
        self.ledger.trim_tables(sealed);
        self.maintenance.to_measure.refill(&self.ledger, sealed);
    }

    /// Returns the segment of the last sync. All before it are sealed and durable.
    fn first_unsealed(&self) -> u32 {
        self.shared.synced().map_or(0, |synced| synced.segment)
    }

    pub(super) fn is_checkpoint_due(&mut self, monotonic_ms: u64) -> bool {
        let is_idle =
            self.maintenance.idle_since_ms.is_some_and(|since| monotonic_ms >= since + FLUSH_INDEX_AFTER_MS);
        let index = self.index.as_mut().filter(|_| self.shared.disk_space() == DiskSpace::Enough);
        if index.is_some_and(|index| index.needs_checkpoint(is_idle)) || !self.snapshots.is_empty() {
            return true;
        }
        if self.untruncated_bytes() > 0 {
            return true;
        }
        let bytes = self.bytes_since_checkpoint();
        if bytes == 0 {
            return false;
        }
        let since = *self.dirty_since_ms.get_or_insert(monotonic_ms);
        bytes >= CHECKPOINT_BYTES
            || monotonic_ms.saturating_sub(since) >= CHECKPOINT_AFTER_MS
            || self.is_early_checkpoint_due()
    }

    /// Returns whether an early checkpoint would free enough space, and the previous one is long enough ago.
    fn is_early_checkpoint_due(&mut self) -> bool {
        let is_simulated = cfg!(test) || matches!(self.worker, Some(Worker::Inline(_)));
        let due = (is_simulated || self.maintenance.checkpoint_at.elapsed() >= EARLY_CHECKPOINT_INTERVAL)
            && match self.shared.disk_space() {
                DiskSpace::Enough => self.dead_bytes() >= self.options.segment_bytes / 2,
                // When space is low, any amount is worth a checkpoint.
                DiskSpace::Short => self.dead_bytes() > 0,
            };
        if due {
            self.maintenance.checkpoint_at = Instant::now();
        }
        due
    }

    /// Checks for segments to free or compact, right after a segment was sealed or compacted. Under load, the
    /// next periodic check would be too late.
    fn on_segments_changed(&mut self) {
        self.finish_checkpoint();
        self.ledger.trim_tables(self.first_unsealed());
        self.start_next_task();
        if !self.checkpoint_in_progress && self.is_early_checkpoint_due() {
            let pending = self.take_checkpoint();
            self.shared.push(Job::Checkpoint(pending));
        }
    }

    /// Updates the live record count of each segment, to detect stable segments.
    fn update_live_counts(&mut self, monotonic_ms: u64) {
        let live_counts = &mut self.maintenance.live_counts;
        live_counts.retain(|number, _| self.ledger.has_live_records(*number));
        for (number, segment) in self.ledger.segments() {
            let (live, since) = live_counts.entry(number).or_insert((segment.live(), monotonic_ms));
            if *live != segment.live() {
                (*live, *since) = (segment.live(), monotonic_ms);
            }
        }
        self.maintenance.now_ms = monotonic_ms;
    }

    pub(super) fn segment_stats(&self) -> Vec<SegmentStat> {
        let current = self.shared.head.next_offset();
        let mut all: Vec<SegmentStat> = self.ledger.segments().map(|(n, segment)| segment.stat(n)).collect();
        // The ledger's end offset for the current segment is outdated. It is updated only at a checkpoint or
        // a segment switch.
        if let Some(last) = all.last_mut().filter(|last| last.number == current.segment) {
            last.bytes = u64::from(current.offset);
        }
        all
    }

    fn bytes_since_checkpoint(&self) -> u64 {
        let JournalOffset { segment, offset } = self.shared.head.next_offset();
        let segments = u64::from(segment.saturating_sub(self.last_checkpoint.segment));
        (segments * self.options.segment_bytes + u64::from(offset))
            .saturating_sub(u64::from(self.last_checkpoint.offset))
    }

    /// Returns the size of the dead segments and body files that the next checkpoint will free.
    fn dead_bytes(&self) -> u64 {
        let current = self.shared.head.next_offset().segment;
        let dead =
            self.ledger.segments().filter(|(number, segment)| *number < current && segment.live() == 0);
        dead.map(|(_, segment)| u64::from(segment.end)).sum::<u64>()
            + self.ledger.dead_body_bytes()
            + self.untruncated_bytes()
    }

    /// Returns the part of a shortened segment's file that is after its end.
    fn untruncated_bytes(&self) -> u64 {
        let excess = |end: JournalOffset| {
            self.segments.get(end.segment)?.length().ok()?.checked_sub(end.offset.into())
        };
        self.maintenance.shortened.and_then(excess).unwrap_or(0)
    }

    fn refill_budget(&mut self, monotonic_ms: u64) {
        let written = self.shared.stats().written;
        let moved = written.by_kind.last().copied().unwrap_or_default();
        let by_others = written.bytes.saturating_sub(moved);
        let upkeep = &mut self.maintenance;
        let elapsed_ms = monotonic_ms.saturating_sub(upkeep.budget_refilled_ms);
        let refill = MOVE_BYTES_PER_SECOND.saturating_mul(elapsed_ms) / 1000
            + by_others.saturating_sub(upkeep.last_written_bytes) / 2;
        upkeep.budget = upkeep.budget.saturating_add(refill).min(MOVE_BUDGET_MAX);
        (upkeep.budget_refilled_ms, upkeep.last_written_bytes) = (monotonic_ms, by_others);
    }

    /// Releases resources while the store is idle: cached batches, spare segments, and a current segment with
    /// much dead data.
    fn release_if_idle(&mut self, monotonic_ms: u64) {
        if std::mem::take(&mut self.maintenance.batch_submitted) {
            self.maintenance.idle_since_ms = None;
            self.maintenance.spares_dropped = false;
        }
        let since = *self.maintenance.idle_since_ms.get_or_insert(monotonic_ms);
        if monotonic_ms > since {
            // Cached batches keep deleted body files on disk, and the page cache has the same data.
            self.trim_batch_cache_to(0);
            self.ledger.release_recent_bodies();
        }
        if monotonic_ms.saturating_sub(since) < IDLE_AFTER_MS || self.shared.in_flight() > 0 {
            return;
        }
        self.release_idle_space();
    }

    /// Seals the current segment if disk space is low and enough of the segment is dead. Only sealed segments
    /// can be freed.
    fn roll_if_low_on_space(&mut self) {
        if self.shared.disk_space() == DiskSpace::Short && self.current_dead_bytes() >= LOW_SPACE_DEAD_BYTES {
            self.roll_segment();
        }
    }

    fn current_dead_bytes(&self) -> u64 {
        let current = self.shared.head.next_offset();
        u64::from(current.offset).saturating_sub(self.ledger.get(current.segment).map_or(0, needed_bytes))
    }

    fn release_idle_space(&mut self) {
        if !std::mem::replace(&mut self.maintenance.spares_dropped, true) {
            self.shared.push(Job::DropSpares);
        }
        if self.current_dead_bytes() >= IDLE_DEAD_BYTES.min(self.options.segment_bytes / 4)
            && self.roll_segment()
        {
            // The sealed segment may become a spare, which must be removed too.
            self.maintenance.spares_dropped = false;
        }
    }

    fn roll_segment(&mut self) -> bool {
        let Some(segment_end) = self.shared.head.roll_segment() else { return false };
        self.ledger.set_end(segment_end.segment, segment_end.offset);
        self.shared.push(Job::Roll(segment_end.segment + 1));
        true
    }

    /// Starts measuring or compacting the next segment, if one qualifies.
    fn start_next_task(&mut self) {
        let upkeep = &self.maintenance;
        if upkeep.compacting.is_some()
            || upkeep.last_move_batch > self.batch
            || self.shared.failure().is_some()
        {
            return;
        }
        if let Some(Boundary { end, records }) = self.maintenance.moved_end.take()
            && self.ledger.shorten(end.segment, end.offset, records)
        {
            self.maintenance.shortened = Some(end);
        }
        if self.untruncated_bytes() == 0 {
            self.maintenance.shortened = None;
        }
        self.maintenance.dense_ends.retain(|_, checkpoints| *checkpoints == self.checkpoints);
        if !self.start_next_measurement()
            && let Some((number, task)) = self.select_segment()
        {
            self.start_task(number, task);
        }
    }

    /// Returns `false` if no segment is to be measured now.
    fn start_next_measurement(&mut self) -> bool {
        while let Some(number) = self.maintenance.to_measure.pop(&self.ledger) {
            if !self.maintenance.uncompactable.contains(&number) {
                self.start_task(number, Task::Measure(self.ledger.counted_owners().clone()));
                return true;
            }
        }
        false
    }

    fn start_task(&mut self, number: u32, task: Task) {
        if let Some((segment, entry)) = self.segments.get(number).zip(self.ledger.entry(number)) {
            self.maintenance.compacting = Some(number);
            self.maintenance.compactor.begin(Selection { segment, entry, task });
        }
    }

    /// Returns the segment to compact, and how.
    fn select_segment(&self) -> Option<(u32, Task)> {
        let sealed = self.sealed_segments();
        let segment_bytes = self.options.segment_bytes;
        let file_bytes: u64 = sealed.iter().map(|segment| segment.file_bytes).sum();
        let needed_bytes: u64 = sealed.iter().map(|segment| segment.needed_bytes).sum();
        let bytes_max = self.movable_bytes();
        if file_bytes > needed_bytes * EXCESS_PERCENT / 100 + segment_bytes / 2 {
            let sparse = || sealed.iter().filter(|segment| self.is_sparse(segment));
            let fitting = sparse().filter(|segment| segment.needed_bytes < bytes_max);
            if let Some(segment) = fitting.min_by_key(|segment| segment.live_permille()) {
                return Some((segment.number, Task::Move));
            }
            // A mirror's standbys have the whole segment.
            let may_shorten = self.maintenance.shortened.is_none() && !self.files.is_mirrored();
            let untried =
                sparse().filter(|segment| !self.maintenance.dense_ends.contains_key(&segment.number));
            if may_shorten && let Some(segment) = untried.min_by_key(|segment| segment.live_permille()) {
                return Some((segment.number, Task::MoveEnd(bytes_max)));
            }
        }
        let small = || sealed.iter().filter(|segment| segment.file_bytes < segment_bytes / 4);
        if small().count() > SHORT_SEGMENTS_MAX {
            let smallest = small()
                .filter(|segment| segment.needed_bytes < bytes_max)
                .min_by_key(|segment| segment.file_bytes);
            return smallest.map(|segment| (segment.number, Task::Move));
        }
        None
    }

    /// Returns how much compaction may write before it frees something. It frees nothing until a checkpoint is
    /// durable, and when space is low, both must fit in the reserve.
    fn movable_bytes(&self) -> u64 {
        let checkpoint_bytes = CHECKPOINT_SPACE_BYTES.min(self.options.segment_bytes / 4);
        match self.shared.disk_space() {
            DiskSpace::Enough => u64::MAX,
            DiskSpace::Short => self.shared.stats().usable_reserve_bytes.saturating_sub(checkpoint_bytes) / 2,
        }
    }

    /// Returns the segments that compaction could empty.
    fn sealed_segments(&self) -> Vec<SealedSegment> {
        let first_unsealed = self.first_unsealed();
        let sealed = self.ledger.segments().take_while(|(number, _)| *number < first_unsealed);
        let movable = sealed.filter(|(number, segment)| {
            segment.live() > 0 && !self.maintenance.uncompactable.contains(number)
        });
        let describe = |(number, segment): (u32, &Segment)| {
            // The file also holds the footer, or after a crash its unused preallocation.
            let file_bytes = self.segments.get(number)?.length().ok()?;
            let needed_bytes = if segment.was_measured() { needed_bytes(segment) } else { file_bytes };
            Some(SealedSegment { number, live: segment.live(), file_bytes, needed_bytes })
        };
        movable.filter_map(describe).collect()
    }

    fn is_sparse(&self, segment: &SealedSegment) -> bool {
        let upkeep = &self.maintenance;
        let is_stable = upkeep.live_counts.get(&segment.number).is_some_and(|(live, since)| {
            *live == segment.live && upkeep.now_ms.saturating_sub(*since) >= STABLE_AFTER_MS
        });
        if is_stable {
            return segment.live_permille() < 10 * STABLE_LIVE_PERCENT_MAX;
        }
        segment.live_permille() < 10 * LIVE_PERCENT_MAX
            && (segment.number + YOUNG_SEGMENTS < self.first_unsealed()
                || self.shared.disk_space() == DiskSpace::Short)
    }

    /// Takes the next chunk that compaction has read, and adds copies of its live records to the batch.
    pub(super) fn compact_chunk(&mut self, batch: &mut Batch, moved: &mut dyn FnMut(&MovedMessage) -> bool) {
        // Ignore the budget when space is low, because freeing space has priority.
        if self.maintenance.budget == 0 && self.shared.disk_space() == DiskSpace::Enough {
            return;
        }
        let segment = self.first_unsealed();
        let is_new = std::mem::replace(&mut self.maintenance.segment, segment) != segment;
        if is_new || (self.maintenance.needs_selection && self.maintenance.last_move_batch <= self.batch) {
            self.maintenance.needs_selection = false;
            self.on_segments_changed();
        }
        match self.maintenance.compactor.progress() {
            None => {}
            Some(Progress::Records(records)) => {
                let before = batch.bytes();
                if let Err((number, error)) = self.move_records(records, batch, moved) {
                    self.mark_uncompactable(number, &error);
                }
                self.maintenance.budget =
                    self.maintenance.budget.saturating_sub((batch.bytes() - before) as u64);
            }
            Some(Progress::Done) => {
                self.maintenance.compacted += 1;
                self.finish_task();
            }
            Some(Progress::EndDone(boundary)) => {
                self.maintenance.moved_end = Some(boundary);
                self.finish_task();
            }
            Some(Progress::EndTooDense(number)) => {
                self.maintenance.dense_ends.insert(number, self.checkpoints);
                self.finish_task();
            }
            Some(Progress::Measured(entry, sizes)) => {
                self.ledger.set_sizes(&entry, *sizes);
                self.finish_task();
            }
            Some(Progress::Failed(number, error)) => {
                self.mark_uncompactable(number, &error);
                self.maintenance.compacting = None;
            }
        }
    }

    fn finish_task(&mut self) {
        self.maintenance.compacting = None;
        self.maintenance.needs_selection = true;
        self.shared.wake_core();
    }

    fn mark_uncompactable(&mut self, number: u32, error: &StoreError) {
        tracing::error!(%error, "cannot compact a segment, so it is kept; run `store check`");
        self.maintenance.damaged.push(error.to_string());
        self.maintenance.uncompactable.insert(number);
    }

    /// Adds copies of the records that are still live to the batch. Some may have been deleted since they
    /// were read. Deletions in the open batch are handled when it is applied to the ledger.
    fn move_records(
        &mut self,
        records: Vec<Candidate>,
        batch: &mut Batch,
        moved: &mut dyn FnMut(&MovedMessage) -> bool,
    ) -> Result<(), (u32, StoreError)> {
        let (mut copies, mut messages) = (Vec::new(), Vec::new());
        let (mut units, mut copier) = (BTreeSet::new(), Copier::default());
        for Candidate { from, bytes, shared_tail } in records {
            if !self.ledger.is_live(from) {
                continue;
            }
            let mut is_unit_pending = false;
            let kind = match record::parse(&bytes, from) {
                Some(ParsedRecord::Message(entry, unit, _)) => {
                    messages.push((copies.len(), entry));
                    is_unit_pending = unit.is_some_and(|unit| self.ledger.is_undecided(unit));
                    MovedKind::Message { id: entry.id, unit, old_location_in_use: true }
                }
                Some(ParsedRecord::Keyed(Some(unit), _)) if self.ledger.is_undecided(unit) => {
                    // Postpone the move if this batch has changes of the same unit, because copies after them
                    // would reorder the unit's changes.
                    if !has_unit_changes(batch, unit) {
                        units.insert(unit);
                    }
                    continue;
                }
                Some(ParsedRecord::Keyed(_, change)) => MovedKind::Keyed(change.key),
                Some(ParsedRecord::Prepare { unit, .. }) => {
                    is_unit_pending = true;
                    MovedKind::UnitRecord(unit)
                }
                _ => {
                    let kind = "a live record is of a kind that cannot be live".to_owned();
                    let path = self.files.display_path(&super::reader::segment_path(from.segment));
                    let error = StoreError::Damaged { path, offset: u64::from(from.offset), what: kind };
                    return Err((from.segment, error));
                }
            };
            let offset = JournalOffset { segment: from.segment, offset: from.offset };
            let Ok(bytes) = copier.copy(bytes, offset, |_| Ok::<_, Infallible>(shared_tail));
            copies.push(MovedRecord { from, bytes, is_unit_pending, kind });
        }
        for unit in units {
            self.copy_changes(unit, &mut copies);
        }
        if copies.is_empty() {
            return Ok(());
        }
        let locations = batch.add_moved(copies);
        let mut old_locations = HashMap::new();
        let Some(Op::Moved(copies)) = batch.ops.last_mut() else { return Ok(()) };
        for (index, entry) in messages {
            let (Some(copy), Some(to)) = (copies.get_mut(index), locations.get(index)) else { continue };
            old_locations.insert(entry.id, copy.from);
            let is_updated = moved(&MovedMessage {
                id: entry.id,
                owner: entry.owner,
                order: entry.order,
                priority: entry.priority,
                from: copy.from,
                to: *to,
            });
            if let MovedKind::Message { old_location_in_use, .. } = &mut copy.kind {
                *old_location_in_use = !is_updated;
            }
        }
        self.maintenance.last_move_batch = batch.position.batch;
        self.pending_moves.push_back((batch.position, old_locations));
        Ok(())
    }

    /// Copies all keyed changes of an undecided unit, in order, because their locations determine the order
    /// of replay.
    fn copy_changes(&self, unit: UnitId, copies: &mut Vec<MovedRecord>) {
        for (change, from) in self.ledger.unit_changes(unit) {
            let mut bytes = Vec::new();
            record::write_keyed(&mut bytes, Some(unit), change);
            let kind = MovedKind::UnitRecord(unit);
            copies.push(MovedRecord { from: *from, bytes: bytes.into(), is_unit_pending: true, kind });
        }
    }
}

/// Returns the space that a segment's live records need. Each is allowed the longest footer entry, so that a segment
/// that compaction has written is not sparse, however small its records are.
fn needed_bytes(segment: &Segment) -> u64 {
    segment.live_bytes().records + COMPACT_HEAD * u64::from(segment.live())
}

/// Returns whether the batch contains keyed changes of the unit, or moved copies of its changes or prepare
/// record.
fn has_unit_changes(batch: &Batch, unit: UnitId) -> bool {
    batch.ops.iter().any(|op| match op {
        Op::Keyed(op_unit, _) => *op_unit == Some(unit),
        Op::Moved(copies) => {
            copies.iter().any(|copy| matches!(copy.kind, MovedKind::UnitRecord(op_unit) if op_unit == unit))
        }
        _ => false,
    })
}
