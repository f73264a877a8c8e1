//! The lease, which is the right to write to a mirror for one epoch. It sends steps one at a time, retries
//! them, and sends heartbeats.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::marker::Marker;
use super::pending::PendingChanges;
use super::transfer::{BYTES_MIN, TransferLimit};
use super::{Change, Head, Mirror, MirrorError, Receipt, Step, StepId, Withdrawal};
use crate::StoreError;
use crate::planted::{Bug, is_injected};

/// The delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(if cfg!(test) { 0 } else { 50 });

/// The settings of a lease.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LeaseOptions {
    /// How long a standby waits for an unresponsive holder. The holder sends a step every tenth of this time,
    /// and its lease expires after half of it without a successful step.
    pub time: Duration,
    /// The total file size above which the store refuses new messages.
    pub bytes_max: Option<u64>,
}

impl LeaseOptions {
    /// Returns the options for a lease time, without a size limit.
    pub fn new(time: Duration) -> Self {
        Self { time, bytes_max: None }
    }
}

/// The reason why a lease has ended.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseEndReason {
    /// The database refused a step.
    #[error("the database has refused a write, because this node no longer holds the lease")]
    Fenced,
    /// No step has succeeded for half the lease time.
    #[error("no write to the database has succeeded for half the lease time: {0}")]
    Expired(String),
    /// The local disk has failed or is unresponsive.
    #[error("the local store has failed: {0}")]
    LocalDisk(String),
    /// The holder released the lease.
    #[error("this node has released the lease")]
    Released,
}

/// The lease on a mirror. Safety depends only on the epoch, which the database checks in every step. The
/// clock only determines when the holder abandons the lease.
#[derive(Debug)]
pub struct Lease {
    mirror: Arc<dyn Mirror>,
    epoch: u64,
    holder: u64,
    has_older_node: AtomicBool,
    options: LeaseOptions,
    witness: Option<Witness>,
    state: Mutex<LeaseState>,
    step_finished: Condvar,
}

/// Where a lease records its steps, so that the node can notice if the database loses them.
#[derive(Debug)]
pub(super) struct Witness {
    pub(super) marker: Arc<Marker>,
    pub(super) boot_id: u64,
}

/// The result of a durable step.
struct Applied {
    handover_requested: bool,
    /// Whether the step was applied without its file content.
    is_withdrawn: bool,
}

#[derive(Debug)]
struct LeaseState {
    pending: PendingChanges,
    limit: TransferLimit,
    /// The sequence number of the last durable step.
    seq: u64,
    is_sending: bool,
    succeeded_at: Instant,
    /// The error for which the current step is being retried.
    error: Option<MirrorError>,
    handover_requested: bool,
    end: Option<LeaseEndReason>,
    /// The start times of the local disk operations in progress, oldest first.
    disk_operations: BTreeMap<u64, Instant>,
}

impl Lease {
    /// Returns the lease that `head` grants. It has no heartbeat yet.
    pub(super) fn new(mirror: Arc<dyn Mirror>, head: &Head, options: LeaseOptions) -> Self {
        let progress = LeaseState {
            pending: PendingChanges::new(head.epoch),
            limit: TransferLimit::new(options.time / 4),
            seq: head.seq,
            is_sending: false,
            succeeded_at: Instant::now(),
            error: None,
            handover_requested: false,
            end: None,
            disk_operations: BTreeMap::new(),
        };
        let (epoch, holder) = (head.epoch, head.holder.unwrap_or_default());
        Self {
            mirror,
            epoch,
            holder,
            has_older_node: false.into(),
            options,
            witness: None,
            state: progress.into(),
            step_finished: Condvar::new(),
        }
    }

    /// Starts the heartbeat, which runs until the lease ends or is dropped. A lease that never expires has
    /// none.
    pub(super) fn start(self, witness: Option<Witness>) -> Result<Arc<Self>, StoreError> {
        let lease = Arc::new(Self { witness, ..self });
        if lease.options.time == Duration::MAX {
            return Ok(lease);
        }
        let (weak, period) = (Arc::downgrade(&lease), lease.options.time / 10);
        let thread = std::thread::Builder::new().name("store-heartbeat".to_owned());
        thread.spawn(move || send_heartbeats(&weak, period)).map_err(|error| StoreError::Io {
            action: "start",
            path: "the heartbeat thread".to_owned(),
            error: error.to_string(),
        })?;
        Ok(lease)
    }

    /// Returns the epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the sequence number of the last durable step.
    pub fn seq(&self) -> u64 {
        self.lock().seq
    }

    /// Returns the error for which the current step is being retried, if any.
    pub fn error(&self) -> Option<MirrorError> {
        self.lock().error.clone()
    }

    /// Returns the speed of the link to the database in bytes per second, if it has recently been slow.
    #[doc(hidden)]
    pub fn slow_link_rate(&self) -> Option<u64> {
        self.lock().limit.slow_rate(Instant::now())
    }

    /// Returns whether an operator has requested a handover of the lease to another node.
    pub fn is_handover_requested(&self) -> bool {
        self.lock().handover_requested
    }

    /// Returns whether the files are larger than [`LeaseOptions::bytes_max`].
    pub fn is_full(&self) -> bool {
        self.options.bytes_max.is_some_and(|max| self.lock().pending.bytes() > max)
    }

    /// Returns the reason if the lease has ended. An ended lease never becomes valid again.
    pub fn end(&self) -> Option<LeaseEndReason> {
        self.check(&mut self.lock()).err()
    }

    /// Blocks until a step that began after this call is durable, which proves that the lease was still held.
    pub fn confirm(&self) -> Result<(), LeaseEndReason> {
        self.send(self.lock(), None, &mut || {})
    }

    /// Ends the lease, and releases it in the database so that another node need not wait. This blocks.
    pub fn release(&self) -> Result<(), MirrorError> {
        self.finish(LeaseEndReason::Released);
        self.mirror.release(self.holder)
    }

    /// Ends the lease because the store has failed, unless it has ended already.
    pub fn abandon(&self, failure: &StoreError) {
        self.finish(LeaseEndReason::LocalDisk(failure.to_string()));
    }

    fn finish(&self, end: LeaseEndReason) {
        self.lock().end.get_or_insert(end);
        self.step_finished.notify_all();
    }

    /// Returns whether the mirror has been upgraded, so that no program of store format 2 can take over.
    #[doc(hidden)]
    pub fn is_upgraded(&self) -> bool {
        self.store_format() > crate::format::PLAIN_VERSION
    }

    /// Records whether a node that can take over has a program that would misread some of what the holder can store.
    #[doc(hidden)]
    pub fn set_has_older_node(&self, has_one: bool) {
        self.has_older_node.store(has_one, Ordering::Relaxed);
    }

    /// Returns that.
    #[doc(hidden)]
    pub fn has_older_node(&self) -> bool {
        self.has_older_node.load(Ordering::Relaxed)
    }

    pub(super) fn store_format(&self) -> u32 {
        self.mirror.store_format()
    }

    /// Accesses the pending changes, which later steps will send. This never waits for the database.
    pub(super) fn with_pending<T>(&self, update: impl FnOnce(&mut PendingChanges) -> T) -> T {
        update(&mut self.lock().pending)
    }

    /// Runs an operation on the local disk. If it hangs, the lease ends so that a healthy node can take over.
    pub(super) fn run_disk_operation<T>(&self, operation: impl FnOnce() -> T) -> Result<T, LeaseEndReason> {
        let number = {
            let mut state = self.lock();
            self.check(&mut state)?;
            let number = state.disk_operations.last_key_value().map_or(0, |(number, _)| number + 1);
            state.disk_operations.insert(number, Instant::now());
            number
        };
        let outcome = operation();
        self.lock().disk_operations.remove(&number);
        Ok(outcome)
    }

    /// Blocks until the mirror has all creations, renames and removals, and the content of `file`.
    pub(super) fn flush(
        &self,
        file: Option<u64>,
        while_in_flight: &mut dyn FnMut(),
    ) -> Result<(), LeaseEndReason> {
        let mut state = self.lock();
        file.into_iter().for_each(|file| state.pending.request_sync(file));
        if state.is_sending
            || state.pending.has_changes()
            || file.is_some_and(|id| state.pending.is_sync_pending(id))
        {
            return self.send(state, file, while_in_flight);
        }
        self.check(&mut state)
    }

    /// Waits for the next step to begin and succeed, and for further steps while `file` has unconfirmed data.
    /// A thread that finds no step in flight sends the next one for all waiting threads.
    fn send<'a>(
        &'a self,
        mut state: MutexGuard<'a, LeaseState>,
        file: Option<u64>,
        while_in_flight: &mut dyn FnMut(),
    ) -> Result<(), LeaseEndReason> {
        let needed = state.seq + 1 + u64::from(state.is_sending);
        loop {
            self.check(&mut state)?;
            if state.seq >= needed && !file.is_some_and(|id| state.pending.is_sync_pending(id)) {
                return Ok(());
            }
            if state.is_sending {
                let waited = self.step_finished.wait_timeout(state, self.options.time / 10);
                state = waited.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            state.is_sending = true;
            let capacity = state.limit.bytes(Instant::now());
            let (seq, changes) = (state.seq + 1, state.pending.next_step(capacity as usize));
            drop(state);
            let step = Step { epoch: self.epoch, holder: self.holder, seq, changes };
            let outcome = self.send_and_record(&step, while_in_flight);
            state = self.lock();
            state.is_sending = false;
            match outcome {
                Ok(Applied { handover_requested, is_withdrawn }) => {
                    (state.seq, state.handover_requested) = (seq, handover_requested);
                    (state.succeeded_at, state.error) = (Instant::now(), None);
                    if is_withdrawn {
                        state.pending.take_back(&step.changes);
                    }
                    state.pending.confirm();
                }
                Err(end) => drop(state.end.get_or_insert(end)),
            }
            self.step_finished.notify_all();
        }
    }

    /// Sends a step, and records it in the marker file before anything in it can be acknowledged. The file is
    /// synced while the step is in flight.
    fn send_and_record(
        &self,
        step: &Step,
        while_in_flight: &mut dyn FnMut(),
    ) -> Result<Applied, LeaseEndReason> {
        let Some(Witness { marker, boot_id }) = &self.witness else {
            return self.send_with_retries(step, while_in_flight);
        };
        let write = |operation: &dyn Fn() -> io::Result<()>| {
            self.run_disk_operation(operation)?.map_err(|error| {
                LeaseEndReason::LocalDisk(format!("cannot write the file {}: {error}", super::MARKER))
            })
        };
        let record_sent = || {
            marker.update(|state| (state.sent, state.boot) = (step.seq, *boot_id))?;
            if is_injected(Bug::SentStepNotSynced) { Ok(()) } else { marker.sync() }
        };
        let mut recorded = step.changes.is_empty().then_some(Ok(()));
        let applied = self.send_with_retries(step, &mut || {
            while_in_flight();
            recorded.get_or_insert_with(|| write(&record_sent));
        })?;
        recorded.unwrap_or_else(|| write(&record_sent))?;
        write(&|| marker.confirm(StepId { seq: step.seq, epoch: step.epoch, holder: step.holder }))?;
        Ok(applied)
    }

    /// Retries a step until its outcome is known or the lease ends. A large step is sent only once, because
    /// the link may be too slow for it: after a failure its content is withdrawn, and follows in smaller steps.
    fn send_with_retries(
        &self,
        step: &Step,
        while_in_flight: &mut dyn FnMut(),
    ) -> Result<Applied, LeaseEndReason> {
        let content = |(_, change): &(u64, Change)| match change {
            Change::Append { bytes, .. } => bytes.len() as u64,
            _ => 0,
        };
        let (bytes, mut is_withdrawing) = (step.changes.iter().map(content).sum(), false);
        let assumed = Applied { handover_requested: false, is_withdrawn: false };
        loop {
            let started = Instant::now();
            let outcome = if is_withdrawing {
                self.mirror.withdraw(step)
            } else {
                let receipt = self.mirror.append(step, while_in_flight);
                receipt
                    .inspect(|_| self.lock().limit.on_success(bytes, started, Instant::now()))
                    .map(Withdrawal::TooLate)
            };
            let error = match outcome {
                Ok(outcome) => {
                    let Receipt::Applied { hand_over } = outcome.receipt() else {
                        return Err(LeaseEndReason::Fenced);
                    };
                    let is_withdrawn = matches!(outcome, Withdrawal::Withdrawn(_));
                    return Ok(Applied { handover_requested: hand_over, is_withdrawn });
                }
                Err(MirrorError::Unconfirmed(_)) if is_injected(Bug::WarningIgnored) => return Ok(assumed),
                Err(error) => error,
            };
            if is_injected(Bug::OutcomeResolvedByRead)
                && self.mirror.head().is_ok_and(|head| head.seq == step.seq)
            {
                return Ok(assumed);
            }
            let mut state = self.lock();
            if state.error.as_ref() != Some(&error) {
                tracing::warn!(%error, "a write to the database failed; retrying");
            }
            state.error = Some(error);
            state.limit.on_failure(bytes);
            is_withdrawing = bytes > BYTES_MIN;
            self.check(&mut state)?;
            drop(state);
            std::thread::sleep(RETRY_DELAY);
        }
    }

    fn check(&self, state: &mut LeaseState) -> Result<(), LeaseEndReason> {
        if state.end.is_none() {
            let limit = self.options.time / 2;
            // The sender syncs its file during a step, so a hanging disk also looks like a slow database.
            let oldest = state.disk_operations.first_key_value().map(|(_, since)| since.elapsed());
            if oldest.is_some_and(|waited| waited > self.options.time) {
                state.end = Some(LeaseEndReason::LocalDisk(
                    "a write has taken longer than the lease time".to_owned(),
                ));
            } else if state.succeeded_at.elapsed() > limit {
                let default_cause = "the database or the local disk is slow, or this process was suspended";
                let cause = state.error.as_ref().map_or(default_cause.to_owned(), ToString::to_string);
                state.end = Some(LeaseEndReason::Expired(cause));
            }
        }
        state.end.clone().map_or(Ok(()), Err)
    }

    fn lock(&self) -> MutexGuard<'_, LeaseState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn send_heartbeats(lease: &Weak<Lease>, period: Duration) {
    while let Some(lease) = lease.upgrade() {
        let pause = period.saturating_sub(lease.lock().succeeded_at.elapsed());
        if lease.end().is_some() || (pause.is_zero() && lease.confirm().is_err()) {
            return;
        }
        drop(lease);
        std::thread::sleep(pause);
    }
}
