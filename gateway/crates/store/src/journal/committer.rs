//! The committer, which implements group commit: it writes all queued batches with one write and one sync,
//! and then notifies the core.
//!
//! It owns the end of the journal. The thread that calls [`Committer::process_jobs`] and [`Committer::run_idle_work`] is in
//! `journal`, and tests can call them directly.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::checkpoints::{self, WriteError};
use super::reader::Segments;
use super::shared::{Job, PendingCheckpoint, Shared, SubmittedBatch};
use super::shorten;
use super::snapshot::SnapshotFiles;
use super::version;
use super::writer::Writer;
use crate::batch::Batch;
use crate::files::{Files, Lock, check_not_replaced};
use crate::format::group::{self, GroupKind};
use crate::format::{PLAIN_VERSION, footer};
use crate::format::{message, record};
use crate::layout::GroupPlan;
use crate::planted::{Bug, is_injected};
use crate::{BodyFile, DiskSpace, Op, Position, StoreError};

/// The buffered size above which the committer flushes before taking more jobs. This bounds how much data
/// recovery may have to copy.
const WRITE_BYTES: usize = 4 << 20;
/// The interval between checks for free space while the disk is full.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Writes and syncs the batches and checkpoints that the core submits.
#[derive(Debug)]
pub(crate) struct Committer {
    files: Arc<dyn Files>,
    lock: Arc<dyn Lock>,
    segments: Arc<Segments>,
    shared: Arc<Shared>,
    pub(crate) writer: Writer,
    /// The position of the newest batch, and the number of batches, that are not yet reported as durable.
    unacknowledged: Option<(Position, usize)>,
    /// The submission time of each unacknowledged batch.
    submitted_at: Vec<Instant>,
    checkpoint: Option<PendingCheckpoint>,
    /// Unused body files from abandoned checkpoints. They can be removed after the next durable checkpoint.
    bodies_awaiting_checkpoint: Vec<BodyFile>,
    /// Body files that a durable checkpoint no longer needs, but that readers still hold.
    bodies_awaiting_readers: Vec<BodyFile>,
    /// The time of the last check for free space.
    space_checked_at: Instant,
}

impl Committer {
    pub(crate) fn new(
        files: Arc<dyn Files>,
        lock: Arc<dyn Lock>,
        segments: Arc<Segments>,
        shared: Arc<Shared>,
        writer: Writer,
    ) -> Self {
        Self {
            files,
            lock,
            segments,
            shared,
            writer,
            unacknowledged: None,
            submitted_at: Vec::new(),
            checkpoint: None,
            bodies_awaiting_checkpoint: Vec::new(),
            bodies_awaiting_readers: Vec::new(),
            space_checked_at: Instant::now(),
        }
    }

    /// Processes a list of jobs. After an error the committer must not be used again, because the state of
    /// the disk is unknown.
    pub(crate) fn process_jobs(&mut self, jobs: Vec<Job>) -> Result<(), StoreError> {
        for job in jobs {
            match job {
                Job::Batch(submitted) => self.append_batch(&submitted)?,
                Job::Checkpoint(pending) if is_injected(Bug::CheckpointBeforeJournalSync) => {
                    self.accept_checkpoint_unchecked(pending);
                    self.write_checkpoint()?;
                }
                Job::Checkpoint(pending) => {
                    self.flush()?;
                    self.accept_checkpoint(pending);
                }
                Job::Close(pending) => {
                    self.flush()?;
                    self.accept_checkpoint(pending);
                    self.writer.seal()?;
                    self.write_checkpoint()?;
                }
                Job::DropSpares => self.writer.space.drop_spares(),
                Job::Roll(number) => {
                    self.flush()?;
                    check_not_replaced(self.files.as_ref(), self.lock.as_ref())?;
                    self.writer.roll(number, 0, 0)?;
                    self.writer.append_sync_marker(self.writer.written)?;
                    self.flush()?;
                }
            }
            if self.writer.buffered_bytes() > WRITE_BYTES {
                self.flush()?;
            }
        }
        self.flush()?;
        self.check_disk_space();
        self.upgrade_format()?;
        self.write_checkpoint()
    }

    /// Raises the store's format as soon as its mirror allows that.
    fn upgrade_format(&mut self) -> Result<(), StoreError> {
        if !self.shared.head.allows_compact() && self.files.newest_format() > PLAIN_VERSION {
            check_not_replaced(self.files.as_ref(), self.lock.as_ref())?;
            self.shared.head.set_format(version::upgrade(&mut self.writer.space, PLAIN_VERSION)?);
        }
        Ok(())
    }

    /// Does the idle-time work. Appends a sync marker to record the synced offset
    /// (store.md#records-units-and-groups), unless an open batch or a pending checkpoint has reserved the end
    /// of the journal.
    pub(crate) fn run_idle_work(&mut self) -> Result<(), StoreError> {
        if self.writer.needs_sync_marker()
            && let Some(position) = self.shared.head.allocate_sync_marker(self.writer.written)
        {
            self.writer.append_sync_marker(position)?;
            self.flush()?;
        }
        self.check_disk_space();
        self.remove_bodies();
        self.write_checkpoint()
    }

    /// Returns whether [`Committer::run_idle_work`] has work to do.
    pub(crate) fn has_idle_work(&self) -> bool {
        self.writer.needs_sync_marker()
            || self.checkpoint.is_some()
            || self.is_low_on_space()
            || !self.bodies_awaiting_readers.is_empty()
    }

    /// Returns whether disk space is low, or is still reported to the core as low.
    fn is_low_on_space(&self) -> bool {
        self.writer.space.is_low_on_space() || self.shared.disk_space() == DiskSpace::Short
    }

    /// Checks for free space once a second, for as long as new messages are refused
    /// (store.md#a-full-or-failing-disk).
    fn check_disk_space(&mut self) {
        if self.is_low_on_space() && self.space_checked_at.elapsed() >= SPACE_CHECK_INTERVAL {
            self.check_disk_space_now();
        }
    }

    pub(crate) fn check_disk_space_now(&mut self) {
        self.space_checked_at = Instant::now();
        self.writer.space.refill();
        self.shared.publish_stats(&self.writer, std::iter::empty());
    }

    fn append_batch(&mut self, submitted: &SubmittedBatch) -> Result<(), StoreError> {
        let batch = &submitted.batch;
        let ends = batch.groups.iter().skip(1).map(|g| g.first_op).chain([batch.ops.len()]);
        for (plan, end) in batch.groups.iter().zip(ends) {
            self.append_group(batch, plan, end)?;
        }
        let waiting = self.unacknowledged.map_or(0, |u| u.1);
        self.unacknowledged = Some((batch.position, waiting + 1));
        self.submitted_at.push(submitted.submitted_at);
        Ok(())
    }

    fn append_group(&mut self, batch: &Batch, plan: &GroupPlan, end: usize) -> Result<(), StoreError> {
        let (ops, records) = (&batch.ops[plan.first_op..end], &batch.records[plan.first_op..end]);
        if plan.position.segment != self.writer.written.segment {
            self.flush()?;
            let payload = records.iter().map(|planned| planned.length).sum();
            let lines = records.iter().map(|planned| planned.footer_length).sum();
            check_not_replaced(self.files.as_ref(), self.lock.as_ref())?;
            self.writer.roll(plan.position.segment, payload, lines)?;
        }
        self.writer.begin_group(plan.position, plan.first_record)?;
        for (op, planned) in ops.iter().zip(records) {
            if planned.length > record::LENGTH_MAX {
                return Err(StoreError::TooLarge { bytes: planned.length });
            }
            self.writer.append_record(planned.location, |out| match op {
                Op::Message(stored, new) => message::write(out, stored, new, planned.form.as_ref()),
                Op::Keyed(unit, change) => record::write_keyed(out, *unit, change),
                Op::Commit(commit) => record::write_commit(out, commit),
                Op::BackOut(unit, _) => record::write_back_out(out, *unit),
                Op::Prepare(prepare) => record::write_prepare(out, prepare),
                Op::Moved(moved) => record::write_moved(out, moved),
            })?;
        }
        self.writer.end_group(GroupKind::Records)
    }

    /// Writes and syncs the buffered groups, and reports all of their batches as durable.
    fn flush(&mut self) -> Result<(), StoreError> {
        if self.writer.buffered_bytes() == 0 {
            return Ok(());
        }
        if is_injected(Bug::AckBeforeSync)
            && let Some((position, count)) = self.unacknowledged.take()
        {
            self.shared.durable(position, count);
        }
        self.writer.flush()?;
        self.shared.publish_stats(&self.writer, self.submitted_at.drain(..));
        if let Some((position, count)) = self.unacknowledged.take() {
            self.shared.durable(position, count);
        }
        Ok(())
    }

    /// Accepts a checkpoint for writing, and fills in the checksum of the preceding group. The journal must
    /// be synced exactly up to the checkpoint's position.
    fn accept_checkpoint(&mut self, mut pending: PendingCheckpoint) {
        self.shared.head.unpin();
        if pending.checkpoint.position == self.writer.synced {
            pending.checkpoint.previous_checksum = self.writer.last_checksum;
            self.checkpoint = Some(pending);
        } else {
            let position = pending.checkpoint.position;
            tracing::error!(%position, "internal error: a checkpoint was taken inside a group");
            self.bodies_awaiting_checkpoint.extend(pending.dead_bodies);
            self.shared.set_checkpoint_result(None);
        }
    }

    /// Like `accept_checkpoint`, without checking that the journal is synced. Used only for fault injection.
    fn accept_checkpoint_unchecked(&mut self, mut pending: PendingCheckpoint) {
        self.shared.head.unpin();
        pending.checkpoint.previous_checksum = self.writer.last_checksum;
        self.checkpoint = Some(pending);
    }

    /// Writes the pending checkpoint. Once it is durable, removes the segments and body files that it does
    /// not need.
    fn write_checkpoint(&mut self) -> Result<(), StoreError> {
        let Some(mut pending) = self.checkpoint.take() else { return Ok(()) };
        if is_injected(Bug::DropBeforeCheckpoint) {
            self.remove_unneeded_files(&mut pending);
        }
        let (files, lock) = (self.files.as_ref(), self.lock.as_ref());
        let outcome = checkpoints::write(files, lock, &mut self.writer.space, &pending.checkpoint);
        match outcome {
            Ok(()) => {
                self.remove_unneeded_files(&mut pending);
                self.shared.set_checkpoint_result(Some(pending));
                Ok(())
            }
            Err(WriteError::Abandoned(error)) => {
                tracing::warn!(%error, "a checkpoint was abandoned; the next one replaces it");
                if let Some(request) = &pending.snapshot {
                    request.complete(Err(error));
                }
                self.bodies_awaiting_checkpoint.extend(pending.dead_bodies);
                self.shared.set_checkpoint_result(None);
                Ok(())
            }
            Err(WriteError::Unknown(error)) => Err(error),
        }
    }
}

impl Committer {
    /// Removes the segments and body files that a durable checkpoint does not need.
    fn remove_unneeded_files(&mut self, pending: &mut PendingCheckpoint) {
        // Complete the snapshot first, because it needs the files as they were at the checkpoint.
        if let Some(mut request) = pending.snapshot.take() {
            let checkpoint = pending.checkpoint.clone();
            let segments = checkpoint.segments.iter().filter_map(|entry| self.segments.get(entry.number));
            let (segments, bodies) = (segments.collect(), std::mem::take(&mut request.bodies));
            request.complete(Ok(SnapshotFiles { checkpoint, segments, bodies }));
        }
        for segment in &pending.removable_segments {
            let slot = self.segments.remove(*segment);
            self.writer.retire(*segment, slot);
        }
        if let Some(end) = pending.shortened {
            shorten::truncate(&self.segments, end);
        }
        for file in self.bodies_awaiting_checkpoint.drain(..).chain(pending.dead_bodies.drain(..)) {
            // A file that was reused and released again is already in the list.
            if !self.bodies_awaiting_readers.contains(&file) {
                self.bodies_awaiting_readers.push(file);
            }
        }
        self.remove_bodies();
    }

    /// Removes the unused body files that no reader holds.
    fn remove_bodies(&mut self) {
        self.bodies_awaiting_readers.retain(|file| {
            if !file.is_shared() {
                file.remove();
            }
            file.is_shared()
        });
    }
}

// The space that the layout reserves at the end of a segment must cover what `Writer::seal` writes there.
const _: () = assert!(footer::TRAILER < crate::format::BLOCK && group::HEADER < crate::format::BLOCK);
