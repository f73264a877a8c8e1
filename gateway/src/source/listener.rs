//! The loop shared by all sources: gets a batch, runs the exits, resolves destinations, transfers the
//! messages to devices and handles those that cannot be delivered.
//!
//! ```text
//!  STARTING ──open──> RUNNING: get ──> exits ──> address ──> transfer ──> get
//!      ^                  │  (gets overlap with the      │ refused
//!      │                  │   exits of earlier messages) v
//!      │                  │                       undelivered rule: park, dead-letter, discard, retry, stop
//!      └── RETRYING <─────┴── temporary error            │ by rule, exit or operator
//!                                                        v
//!                                                     STOPPED
//! ```
//!
//! Nothing here is final: messages stay on the transmission queue until their batch is transferred.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_wire::{QMgrName, Reason};
use mqe_exits::{ExitMessage, STOPPED_BY_MSG_EXIT};
use store::{BodyFile, DiskSpace, Position, SharedBody};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::blocked_part::BlockedPart;
use super::control::{DesiredState, SourceControl, State, stop_or_pause_requested, wait_to_resume};
use super::exits::{Exits, ResolvedChunk};
use super::segments::Joiner;
use super::undelivered::UndeliveredHandler;
use super::waiting::{BrowseStep, Waiting};
use crate::clock;
use crate::core::{
    BatchLimits, CoreHandle, Delivery, ExitAttempt, MessageKey, RefusalSource, RefusedMessage, SegmentUse,
    Stopped, Transfer, TransferResult, needed_capacity,
};

impl BatchLimits {
    /// Subtracts these messages from the limits, which leaves the allowance for the rest of the batch.
    fn subtract(&mut self, fetched: &[SourceMessage]) {
        self.messages_max = self.messages_max.saturating_sub(fetched.len());
        let bytes: usize = fetched.iter().map(|fetched| fetched.message.bytes().len()).sum();
        self.bytes_max = self.bytes_max.saturating_sub(bytes);
    }

    fn is_reached(&self) -> bool {
        self.messages_max == 0 || self.bytes_max == 0
    }
}

/// The reason why a source stops moving batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The core is restarting after a journal failure. The source restarts with it.
    Recovery,
    /// The service is shutting down.
    Shutdown,
    /// An operator has requested a stop or a pause.
    Operator,
    /// The disk is full.
    DiskFull,
    /// The next message must begin a batch, because this one has no memory left for joining it.
    BatchFull,
    /// A temporary error occurred. Retry after the delay.
    Retry { detail: String, after: Duration },
    /// An error occurred that needs an operator.
    Stop(String),
}

impl From<Stopped> for Interruption {
    /// Closed command queues mean that the core is restarting, or the service is stopping.
    fn from(_: Stopped) -> Self {
        Self::Recovery
    }
}

/// A message that a source has retrieved from its transmission queue.
#[derive(Debug, Clone)]
pub(crate) struct SourceMessage {
    pub(crate) key: MessageKey,
    /// The descriptor, and the data, which begins with the MQXQH.
    pub(crate) message: ExitMessage,
    /// The body file that holds the tail of the data, if any.
    pub(crate) file: Option<BodyFile>,
    /// The data as the store has it, which the message's next record can share.
    pub(crate) shared_body: Option<SharedBody>,
    /// The expiry time in wall-clock milliseconds, or 0 for none.
    pub(crate) expiry_ms: u64,
    /// The destination, if the exits are not to see the message.
    pub(crate) routed: Option<Delivery>,
    pub(crate) segments: Option<Box<SegmentUse>>,
}

/// Selects which chunk of a batch to fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChunkKind {
    /// The first chunk. Waits for a message, and loses nothing if the wait is cancelled.
    First,
    /// The first chunk, without waiting.
    FirstNoWait,
    /// A further chunk, without waiting.
    Next,
}

/// A transmission queue that the listener drains.
pub(crate) trait TransmissionQueue: Send {
    /// Identifies a browsed message.
    type Bookmark: Clone + Send;

    /// Connects and resolves the last batch, unless the queue is already open. Called before any message is
    /// fetched, and again after each [`Interruption`].
    fn open(&mut self, core: &Arc<CoreHandle>) -> impl Future<Output = Result<(), Interruption>> + Send;

    /// Fetches a chunk of the batch. An empty result means that no more messages are available.
    fn fetch(
        &mut self,
        chunk: ChunkKind,
        limits: BatchLimits,
    ) -> impl Future<Output = Result<Vec<SourceMessage>, Interruption>> + Send;

    /// Transfers the fetched messages in one transaction. A local queue moves those ahead of the first
    /// refusal, and a remote one moves none if any is refused. The caller replaces the refused deliveries and
    /// calls this again with the remaining messages.
    fn transfer(
        &mut self,
        deliveries: VecDeque<Transfer>,
    ) -> impl Future<Output = Result<TransferResult, Interruption>> + Send;

    /// Browses the next messages, without fetching them. No batch may be open.
    fn browse(&mut self) -> impl Future<Output = Result<BrowseStep<Self::Bookmark>, Interruption>> + Send;

    /// Returns whether a browsed message has no place in the order, and so need not wait behind a blocked one.
    fn is_unordered(&self, _: &Self::Bookmark) -> bool {
        false
    }

    /// Fetches a browsed message as a batch of its own, unless it has left the queue.
    fn fetch_browsed(
        &mut self,
        bookmark: Self::Bookmark,
    ) -> impl Future<Output = Result<Option<SourceMessage>, Interruption>> + Send;

    /// Returns the name of the queue manager.
    fn q_mgr(&self) -> QMgrName;

    /// Returns whether a batch is moved only as a whole.
    fn is_all_or_nothing(&self) -> bool;

    /// Releases the messages that were fetched but not transferred. They are fetched again later, in their
    /// original order.
    fn release(&mut self) -> impl Future<Output = ()> + Send;

    /// Closes the queue. An open unit of work is backed out, never committed.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

/// The task that drains one transmission queue.
pub(crate) struct Listener<Q> {
    pub(crate) core: CoreHandle,
    pub(crate) queue: Q,
    pub(crate) control: Arc<SourceControl>,
    pub(crate) exits: Exits,
    pub(crate) undelivered: UndeliveredHandler,
    pub(crate) waiting: Waiting,
    pub(crate) limits: BatchLimits,
    pub(crate) stop: CancellationToken,
}

/// The reason that `status` shows while the disk is full.
const DISK_FULL: &str =
    "the disk is full; messages for devices stay on the transmission queue until space is freed";

impl<Q: TransmissionQueue> Listener<Q> {
    /// Runs until the service stops.
    pub(crate) async fn run(mut self) {
        let mut desired = self.control.watch();
        let mut pending_counts = PendingCounts::default();
        loop {
            let current = *desired.borrow_and_update();
            let interruption = match current {
                DesiredState::Run => self.run_once(&mut desired, &mut pending_counts).await,
                DesiredState::Pause => {
                    self.queue.release().await;
                    self.control.set_by_operator(State::Paused);
                    Interruption::Stop(String::new())
                }
                DesiredState::Stop => {
                    self.control.set(State::Stopping, None, None);
                    self.queue.close().await;
                    self.control.set_by_operator(State::Stopped);
                    Interruption::Stop(String::new())
                }
            };
            let until = match interruption {
                Interruption::Shutdown => break,
                Interruption::Recovery => {
                    // The locks and the unsynced transfers were lost when the core restarted.
                    pending_counts = PendingCounts::default();
                    continue;
                }
                Interruption::Operator | Interruption::DiskFull | Interruption::BatchFull => continue,
                Interruption::Retry { detail, after } => {
                    let at = clock::instant() + after;
                    self.control.set(State::Retrying, Some(detail), Some(at));
                    Some(at)
                }
                Interruption::Stop(detail) => {
                    if current == DesiredState::Run {
                        self.queue.close().await;
                        self.control.set(State::Stopped, Some(detail), None);
                    }
                    None
                }
            };
            let stop = self.stop.clone();
            let control = Arc::clone(&self.control);
            let resume = async {
                tokio::select! {
                    biased;
                    _ = wait_to_resume(until, &mut desired, &stop) => {}
                    () = control.blocking.requested() => {}
                }
            };
            if until.is_some() && control.blocking.is_blocked() {
                self.wait_while_blocked(resume, &mut pending_counts).await;
            } else {
                resume.await;
            }
            if stop.is_cancelled() {
                break;
            }
        }
        self.queue.close().await;
    }

    /// Moves batches until the core restarts, an error occurs or an operator interrupts.
    async fn run_once(
        &mut self,
        desired: &mut watch::Receiver<DesiredState>,
        pending_counts: &mut PendingCounts,
    ) -> Interruption {
        let core = tokio::select! {
            biased;
            () = self.stop.cancelled() => return Interruption::Shutdown,
            latest = self.core.live_connection() => latest,
        };
        // The core has stopped, so the service is shutting down.
        let Ok(core) = core else { return Interruption::Shutdown };
        let core = Arc::new(core);
        let stop = self.stop.clone();
        let interruption = tokio::select! {
            biased;
            () = stop.cancelled() => return Interruption::Shutdown,
            () = core.wait_for_journal_failure() => Interruption::Recovery,
            interruption = self.move_batches(&core, desired, pending_counts) => interruption,
        };
        pending_counts.count_durable(&core, &self.control);
        match &interruption {
            Interruption::DiskFull => {
                self.queue.release().await;
                self.control.set(State::Retrying, Some(DISK_FULL.to_owned()), None);
                let resume = async {
                    tokio::select! {
                        biased;
                        () = stop.cancelled() => {}
                        _ = desired.changed() => {}
                        // The next batch checks why the wait ended.
                        _ = core.wait_for_disk_space() => {}
                    }
                };
                self.waiting.needed = None;
                self.wait_while_blocked(resume, pending_counts).await;
            }
            Interruption::Recovery => {}
            _ => self.queue.release().await,
        }
        interruption
    }

    async fn move_batches(
        &mut self,
        core: &Arc<CoreHandle>,
        desired: &mut watch::Receiver<DesiredState>,
        pending_counts: &mut PendingCounts,
    ) -> Interruption {
        // A lower limit for the next batch, so that it ends before a message that must be retried later.
        // After an exit has asked for a retry, only its message is tried.
        let mut next_max = self.undelivered.waits_for_exit.then_some(1);
        let mut next_attempt = None;
        // The limit after a conflict, which wastes the exits' work on the rest of a batch. It doubles with each success.
        let mut contended_max = usize::MAX;
        loop {
            pending_counts.count_durable(core, &self.control);
            if *desired.borrow() != DesiredState::Run {
                return Interruption::Operator;
            }
            // An unresponsive queue manager must not block an operator's request. Closing the socket discards
            // any partial work.
            let opened = tokio::select! {
                biased;
                () = stop_or_pause_requested(desired) => return Interruption::Operator,
                opened = self.queue.open(core) => opened,
            };
            // The queue is open even then, for the cancellations on it.
            if core.disk_space() == DiskSpace::Short {
                return Interruption::DiskFull;
            }
            if let Err(interruption) = opened {
                return interruption;
            }
            if !self.undelivered.is_waiting() {
                self.set_running(core).await;
            }
            let mut limits = self.limits;
            limits.messages_max = next_max.take().unwrap_or(limits.messages_max).min(contended_max);
            if self.control.blocking.has_request() {
                limits.messages_max = 1;
            }
            let first = match self.first_chunk(limits, core, desired, pending_counts).await {
                Ok(first) => first,
                Err(interruption) => return interruption,
            };
            match self.set_aside_if_requested(core, &first, pending_counts).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(interruption) => return interruption,
            }
            let mut attempt = next_attempt.take().unwrap_or_default();
            let mut joiner = Joiner::default();
            let ResolvedChunk { deliveries: batch, interruption, held } =
                match self.fetch_and_resolve(core, first, limits, &mut attempt, &mut joiner).await {
                    Ok(resolved) => resolved,
                    Err(interruption) => return interruption,
                };
            if interruption.is_some() && self.queue.is_all_or_nothing() && !batch.is_empty() {
                // Commit the messages ahead of the failed one as a smaller batch.
                self.queue.release().await;
                next_max = Some(count_originals(&batch));
                continue;
            }
            if !batch.is_empty() {
                let count = count_originals(&batch);
                match self.move_batch(batch.into(), pending_counts).await {
                    Ok(BatchOutcome::Complete) => {
                        drop(joiner);
                        contended_max = contended_max.saturating_mul(2);
                        self.wait_for_followers(core).await;
                    }
                    Ok(BatchOutcome::Outdated { remaining, key }) => {
                        drop(attempt);
                        self.queue.release().await;
                        let ahead = count - count_originals(remaining.iter().skip_while(|it| it.key != key));
                        contended_max = ahead.max(1);
                        next_attempt =
                            Some(ExitAttempt::after_conflict(remaining.iter().flat_map(|it| &it.state)));
                        continue;
                    }
                    Ok(BatchOutcome::Blocked { movable_count, cause, refused, reason, parts }) => {
                        if movable_count > 0 {
                            self.queue.release().await;
                            next_max = Some(movable_count);
                            continue;
                        }
                        // A message that waits for disk space or for its device's queue to load is not at fault.
                        if cause != Interruption::DiskFull
                            && refused.reason != Reason::STORAGE_NOT_AVAILABLE
                            && let Some(first) = parts.first()
                        {
                            let is_at_limit = refused.reason == Reason::Q_SPACE_NOT_AVAILABLE
                                && refused.refused_by == RefusalSource::Destination;
                            self.waiting.needed = is_at_limit.then(|| needed_capacity(&parts));
                            self.report_blocking(&first.original, reason, refused.detail);
                            self.set_blocked_part(core, BlockedPart::of(&first.original, reason)).await;
                        }
                        return cause;
                    }
                    Err(interruption) => return interruption,
                }
            }
            if interruption == Some(Interruption::BatchFull) {
                self.queue.release().await;
            } else if let Some(interruption) = interruption {
                self.undelivered.waits_for_exit = held.is_some();
                if let (Some(held), Interruption::Retry { detail, .. } | Interruption::Stop(detail)) =
                    (&held, &interruption)
                {
                    self.waiting.needed = None;
                    self.report_blocking(held, STOPPED_BY_MSG_EXIT, detail.clone());
                    self.set_blocked_part(core, BlockedPart::of(held, STOPPED_BY_MSG_EXIT)).await;
                }
                return interruption;
            }
        }
    }

    async fn set_running(&mut self, core: &CoreHandle) {
        self.set_blocked_part(core, None).await;
        self.waiting = Waiting::default();
        self.control.set(State::Running, None, None);
        self.control.blocking.clear();
    }

    /// Waits for the first chunk of a batch, and counts earlier batches as they become durable.
    async fn first_chunk(
        &mut self,
        limits: BatchLimits,
        core: &CoreHandle,
        desired: &mut watch::Receiver<DesiredState>,
        pending_counts: &mut PendingCounts,
    ) -> Result<Vec<SourceMessage>, Interruption> {
        if self.undelivered.is_waiting() {
            let chunk = self.queue.fetch(ChunkKind::FirstNoWait, limits).await?;
            if !chunk.is_empty() {
                return Ok(chunk);
            }
            // The blocked message was removed from the queue, or its batch turned out to be committed.
            self.undelivered.reset();
            self.set_running(core).await;
            if let Some(request) = self.control.blocking.take_request(|_| true) {
                request.refuse("it is no longer on the transmission queue");
            }
        }
        let mut fetch = std::pin::pin!(self.queue.fetch(ChunkKind::First, limits));
        loop {
            tokio::select! {
                biased;
                () = stop_or_pause_requested(desired) => return Err(Interruption::Operator),
                chunk = &mut fetch => return chunk,
                // An error needs no handling here, because it restarts the core.
                Ok(()) = core.wait_durable(pending_counts.last_position()), if pending_counts.last_position().is_some() => {
                    pending_counts.count_durable(core, &self.control);
                }
            }
        }
    }

    /// Fetches the rest of a batch, each chunk while the exits process the previous one.
    async fn fetch_and_resolve(
        &mut self,
        core: &CoreHandle,
        first: Vec<SourceMessage>,
        limits: BatchLimits,
        attempt: &mut ExitAttempt,
        joiner: &mut Joiner,
    ) -> Result<ResolvedChunk, Interruption> {
        let (mut chunk, mut remaining, mut batch) = (first, limits, Vec::new());
        remaining.subtract(&chunk);
        while !chunk.is_empty() {
            let q_mgr = self.queue.q_mgr();
            let (queue, exits) = (&mut self.queue, &self.exits);
            let exits_done = AtomicBool::new(false);
            let run_exits = async {
                let resolved = exits.run(core, q_mgr, chunk, attempt, joiner).await;
                exits_done.store(true, Ordering::Relaxed);
                resolved
            };
            // Keep fetching while the exits run, because waiting for them after each chunk would leave the
            // queue manager idle.
            let next = async {
                let mut next = Vec::new();
                while !remaining.is_reached() && (next.is_empty() || !exits_done.load(Ordering::Relaxed)) {
                    let more = queue.fetch(ChunkKind::Next, remaining).await?;
                    if more.is_empty() {
                        remaining.messages_max = 0;
                    }
                    remaining.subtract(&more);
                    next.extend(more);
                }
                Ok::<_, Interruption>(next)
            };
            let (mut resolved, next) = tokio::join!(run_exits, next);
            batch.append(&mut resolved.deliveries);
            if resolved.interruption.is_some() {
                return Ok(ResolvedChunk { deliveries: batch, ..resolved });
            }
            chunk = next?;
        }
        Ok(ResolvedChunk { deliveries: batch, ..ResolvedChunk::default() })
    }

    /// Transfers a batch, and applies the undelivered rule to refused messages.
    pub(super) async fn move_batch(
        &mut self,
        mut batch: VecDeque<Transfer>,
        pending_counts: &mut PendingCounts,
    ) -> Result<BatchOutcome, Interruption> {
        self.undelivered.begin_batch();
        loop {
            let TransferResult { refused, remaining, outdated, has_followers, .. } =
                pending_counts.add(self.queue.transfer(batch).await?);
            self.waiting.has_followers |= has_followers;
            if let Some(key) = outdated {
                return Ok(BatchOutcome::Outdated { remaining, key });
            }
            if refused.is_empty() && remaining.is_empty() {
                self.undelivered.reset();
                return Ok(BatchOutcome::Complete);
            }
            batch = remaining;
            let mut candidates = batch.iter_mut();
            for refused in &refused {
                let Some(transfer) = candidates.find(|transfer| transfer.key == refused.key) else {
                    break;
                };
                match self.undelivered.decide(self.queue.q_mgr(), transfer, refused).await {
                    Ok(delivery) => transfer.delivery = delivery,
                    Err(cause) => {
                        let reason = self.undelivered.original_reason(transfer, refused);
                        let ahead = batch.iter().take_while(|transfer| transfer.key.id != refused.key.id);
                        let movable_count = count_originals(ahead);
                        let parts =
                            batch.into_iter().filter(|transfer| transfer.key.id == refused.key.id).collect();
                        return Ok(BatchOutcome::Blocked {
                            movable_count,
                            cause,
                            refused: refused.clone(),
                            reason,
                            parts,
                        });
                    }
                }
            }
            self.undelivered.refuse_atomic_as_whole(self.queue.q_mgr(), &mut batch, &refused);
        }
    }
}

/// Counts the messages of the transmission queue, without those that exits emitted.
fn count_originals<'a>(transfers: impl IntoIterator<Item = &'a Transfer>) -> usize {
    transfers.into_iter().filter(|transfer| transfer.key.part == 0).count()
}

/// The outcome of transferring a batch.
pub(super) enum BatchOutcome {
    Complete,
    /// The exits of the message with this key must run again. `remaining` has all messages that were not transferred.
    Outdated {
        remaining: VecDeque<Transfer>,
        key: MessageKey,
    },
    /// A message is blocked. The `movable_count` messages ahead of it can be moved as a smaller batch.
    Blocked {
        movable_count: usize,
        cause: Interruption,
        refused: RefusedMessage,
        /// The reason code for the message's dead letter.
        reason: Reason,
        /// The blocked message, followed by those that exits emitted for it.
        parts: Vec<Transfer>,
    },
}

/// The counts of transferred batches that are not durable yet. `status` omits them, because a journal failure
/// would transfer those messages again.
#[derive(Default)]
pub(super) struct PendingCounts {
    batches: VecDeque<TransferResult>,
}

impl PendingCounts {
    /// Stores the counts of a result, and returns the result.
    pub(super) fn add(&mut self, mut result: TransferResult) -> TransferResult {
        let remaining = std::mem::take(&mut result.remaining);
        let refused = std::mem::take(&mut result.refused);
        let TransferResult { moved, parked, dead_lettered, discarded, after_durable, .. } = result;
        if moved + parked + dead_lettered + discarded > 0 {
            let counts = TransferResult {
                moved,
                parked,
                dead_lettered,
                discarded,
                after_durable,
                ..TransferResult::default()
            };
            // If the store recovered while the source was paused, the older positions never become durable.
            self.batches.retain(|batch| batch.after_durable.start == after_durable.start);
            self.batches.push_back(counts);
        }
        TransferResult { remaining, refused, ..result }
    }

    /// Adds the counts of the durable batches to the source's report.
    pub(super) fn count_durable(&mut self, core: &CoreHandle, control: &SourceControl) {
        while let Some(result) = self.batches.pop_front_if(|batch| core.is_durable(batch.after_durable)) {
            control.count(&result);
        }
    }

    pub(super) fn last_batch(&self) -> Option<&TransferResult> {
        self.batches.back()
    }

    pub(super) fn last_position(&self) -> Option<Position> {
        self.last_batch().map(|batch| batch.after_durable)
    }
}
