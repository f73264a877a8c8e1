//! The state shared by the core and the committer: the job queue, the durable position and statistics.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::snapshot::Request;
use super::writer::{WriteStats, Writer};
use crate::batch::Batch;
use crate::format::checkpoint::Checkpoint;
use crate::head::JournalHead;
use crate::layout::JournalOffset;
use crate::{BodyFile, DiskSpace, Histogram, Position, StoreError, Watch};

/// The limits on the bytes and jobs that the committer takes from the queue at a time.
const DEQUEUE_BYTES_MAX: usize = 4 << 20;
const DEQUEUE_JOBS_MAX: usize = 256;

/// A submitted batch and its submission time.
#[derive(Debug)]
pub(crate) struct SubmittedBatch {
    pub(crate) batch: Arc<Batch>,
    pub(crate) submitted_at: Instant,
}

/// A checkpoint captured by the core, with the files that can be removed once it is durable.
#[derive(Debug)]
pub(crate) struct PendingCheckpoint {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) removable_segments: Vec<u32>,
    /// The end of a segment whose file is still longer.
    pub(crate) shortened: Option<JournalOffset>,
    /// The body files that were unused when the checkpoint was captured.
    pub(crate) dead_bodies: Vec<BodyFile>,
    /// A request for a snapshot at this checkpoint.
    pub(crate) snapshot: Option<Request>,
}

/// A job for the committer. Jobs run in the order in which the core queued them.
#[derive(Debug)]
pub(crate) enum Job {
    Batch(SubmittedBatch),
    Checkpoint(PendingCheckpoint),
    /// Seals the segment, and then writes a final checkpoint. No job follows it.
    Close(PendingCheckpoint),
    /// Removes the spare segments, because the store is idle.
    DropSpares,
    /// Switches to the segment with this number, which the core has already selected.
    Roll(u32),
}

/// The result of the committer's wait for jobs.
#[derive(Debug)]
pub(crate) enum WaitResult {
    Jobs(Vec<Job>),
    Idle,
    Stop,
}

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) head: Arc<JournalHead>,
    watch: Arc<dyn Watch>,
    start: u32,
    durable: AtomicU64,
    in_flight: AtomicUsize,
    low_on_space: AtomicBool,
    queue: Mutex<Queue>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    jobs: VecDeque<Job>,
    stop: bool,
    failed: Option<StoreError>,
    checkpoint_result: Option<Option<PendingCheckpoint>>,
    stats: CommitterStats,
    synced: Option<JournalOffset>,
}

/// The committer's statistics.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CommitterStats {
    pub(crate) written: WriteStats,
    pub(crate) wait_us: Histogram,
    pub(crate) recycled: u64,
    /// The size of the disk reserve and the spare segments.
    pub(crate) reserved_bytes: u64,
    /// The part of the disk reserve that the running service may still use, and the unused preallocation.
    pub(crate) usable_reserve_bytes: u64,
}

impl Shared {
    pub(crate) fn new(head: Arc<JournalHead>, watch: Arc<dyn Watch>, start: u32) -> Self {
        Self {
            head,
            watch,
            start,
            durable: AtomicU64::new(0),
            in_flight: AtomicUsize::new(0),
            low_on_space: AtomicBool::new(false),
            queue: Mutex::default(),
            wake: Condvar::new(),
        }
    }

    /// Queues a job. After a failure, the job is dropped.
    pub(crate) fn push(&self, job: Job) {
        if matches!(job, Job::Batch(_)) {
            self.in_flight.fetch_add(1, Ordering::AcqRel);
        }
        let mut queue = self.lock();
        if queue.failed.is_none() {
            queue.jobs.push_back(job);
            self.wake.notify_one();
        }
    }

    /// Waits for jobs or a stop request. Returns `WaitResult::Idle` if `idle_after` elapses first.
    pub(crate) fn wait(&self, idle_after: Option<Duration>) -> WaitResult {
        let until = idle_after.map(|after| Instant::now() + after);
        let mut queue = self.lock();
        loop {
            if !queue.jobs.is_empty() {
                return WaitResult::Jobs(queue.take());
            }
            if queue.stop {
                return WaitResult::Stop;
            }
            queue = match until {
                None => self.wake.wait(queue).unwrap_or_else(PoisonError::into_inner),
                Some(until) => {
                    let left = until.saturating_duration_since(Instant::now());
                    if left.is_zero() {
                        return WaitResult::Idle;
                    }
                    self.wake.wait_timeout(queue, left).unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
    }

    /// Takes the queued jobs without waiting.
    pub(crate) fn take(&self) -> Vec<Job> {
        self.lock().take()
    }

    pub(crate) fn has_jobs(&self) -> bool {
        !self.lock().jobs.is_empty()
    }

    /// Makes the committer stop once the queue is empty.
    pub(crate) fn stop(&self) {
        self.lock().stop = true;
        self.wake.notify_one();
    }

    /// Reports that `count` more batches, up to `position`, are durable. Does nothing after a failure,
    /// because the core may have found the directory missing during the write.
    pub(crate) fn durable(&self, position: Position, count: usize) {
        if self.failure().is_some() {
            return;
        }
        self.durable.store(position.batch, Ordering::Release);
        self.in_flight.fetch_sub(count, Ordering::AcqRel);
        self.watch.durable(position);
    }

    /// Marks the store as failed, and discards the queued jobs. The watch is notified only of the first
    /// failure.
    pub(crate) fn fail(&self, error: StoreError) {
        let mut queue = self.lock();
        queue.jobs.clear();
        if queue.failed.replace(error.clone()).is_none() {
            drop(queue);
            self.watch.failed(error);
        }
    }

    pub(crate) fn failure(&self) -> Option<StoreError> {
        self.lock().failed.clone()
    }

    pub(crate) fn durable_position(&self) -> Position {
        Position { start: self.start, batch: self.durable.load(Ordering::Acquire) }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Acquire)
    }

    /// Records the result of a checkpoint: `Some` if it is durable, or `None` if it was abandoned.
    pub(crate) fn set_checkpoint_result(&self, outcome: Option<PendingCheckpoint>) {
        self.lock().checkpoint_result = Some(outcome);
    }

    /// Takes the result of the last checkpoint, if the committer has finished it.
    pub(crate) fn take_checkpoint_result(&self) -> Option<Option<PendingCheckpoint>> {
        self.lock().checkpoint_result.take()
    }

    /// Publishes the writer's statistics, synced offset and disk space state. Called after each flush.
    pub(crate) fn publish_stats(&self, writer: &Writer, submission_times: impl Iterator<Item = Instant>) {
        let mut queue = self.lock();
        let before = queue.synced.replace(writer.synced);
        let is_sealed = before.is_some_and(|before| before.segment != writer.synced.segment);
        let stats = &mut queue.stats;
        stats.written = writer.stats;
        stats.recycled = writer.space.recycled;
        stats.reserved_bytes = writer.space.bytes();
        stats.usable_reserve_bytes = writer.space.usable_reserve() + writer.unused_bytes();
        for since in submission_times {
            stats.wait_us.add(u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX));
        }
        drop(queue);
        let is_low = writer.space.is_low_on_space();
        if self.low_on_space.swap(is_low, Ordering::AcqRel) != is_low || is_sealed {
            self.watch.turn_wanted();
        }
    }

    pub(crate) fn disk_space(&self) -> DiskSpace {
        if self.low_on_space.load(Ordering::Acquire) { DiskSpace::Short } else { DiskSpace::Enough }
    }

    /// Requests an iteration of the core's loop for background work.
    pub(crate) fn wake_core(&self) {
        self.watch.turn_wanted();
    }

    /// Returns the offset of the last successful sync.
    pub(crate) fn synced(&self) -> Option<JournalOffset> {
        self.lock().synced
    }

    pub(crate) fn stats(&self) -> CommitterStats {
        self.lock().stats
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    fn take(&mut self) -> Vec<Job> {
        let mut bytes = 0;
        let mut jobs = Vec::new();
        while jobs.len() < DEQUEUE_JOBS_MAX && bytes < DEQUEUE_BYTES_MAX {
            let Some(job) = self.jobs.pop_front() else { break };
            if let Job::Batch(submitted) = &job {
                bytes += submitted.batch.bytes;
            }
            jobs.push(job);
        }
        jobs
    }
}
