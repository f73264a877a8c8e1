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

use mq_wire::QMgrName;
use mqe_exits::ExitMessage;
use store::{BodyFile, Position, Room};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::control::{SourceControl, State, Wanted, rest, something_else};
use super::exits::{Addressed, Exits};
use super::undelivered::Undelivered;
use crate::clock;
use crate::core::{BatchLimits, CoreHandle, HandOver, HandedOver, Stopped, TakenKey};

impl BatchLimits {
    /// Subtracts these messages from the limits, which leaves the allowance for the rest of the batch.
    fn take_off(&mut self, taken: &[Taken]) {
        self.messages_max = self.messages_max.saturating_sub(taken.len());
        let bytes: usize = taken.iter().map(|taken| taken.message.bytes().len()).sum();
        self.bytes_max = self.bytes_max.saturating_sub(bytes);
    }

    fn is_reached(&self) -> bool {
        self.messages_max == 0 || self.bytes_max == 0
    }
}

/// The reason why a source stops moving batches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The core's generation has ended, so the source starts again with the next one.
    Recovery,
    /// The service is shutting down.
    End,
    /// An operator has requested a stop or a pause.
    Wanted,
    /// The disk is full.
    NoRoom,
    /// A temporary error occurred. Retry after the delay.
    Retry { why: String, after: Duration },
    /// An error occurred that needs an operator.
    Stop(String),
}

impl From<Stopped> for Pause {
    /// Closed lanes mean that the generation has ended, or the service is stopping.
    fn from(_: Stopped) -> Self {
        Self::Recovery
    }
}

/// A message that a source has retrieved from its transmission queue.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) key: TakenKey,
    /// The descriptor, and the data, which begins with the MQXQH.
    pub(crate) message: ExitMessage,
    /// The body file that holds the tail of the data, if any.
    pub(crate) file: Option<BodyFile>,
    /// The expiry time in wall-clock milliseconds, or 0 for none.
    pub(crate) expiry_ms: u64,
}

/// Selects which chunk of a batch to fetch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Piece {
    /// The first chunk. Waits for a message, and loses nothing if the wait is cancelled.
    First,
    /// The first chunk, without waiting.
    FirstNow,
    /// A further chunk, without waiting.
    Next,
}

/// A transmission queue that the listener drains.
pub(crate) trait TransmissionQueue: Send {
    /// Connects and resolves the last batch, unless the queue is already open. Called before any message is
    /// fetched, and again after each [`Pause`].
    fn open(&mut self, core: &Arc<CoreHandle>) -> impl Future<Output = Result<(), Pause>> + Send;

    /// Fetches a chunk of the batch. An empty result means that no more messages are available.
    fn take(
        &mut self,
        piece: Piece,
        limits: BatchLimits,
    ) -> impl Future<Output = Result<Vec<Taken>, Pause>> + Send;

    /// Transfers the fetched messages in one transaction. A local queue moves those ahead of the first
    /// refusal, and a remote one moves none if any is refused. The caller replaces the refused deliveries and
    /// calls this again with the remaining messages.
    fn hand_over(
        &mut self,
        deliveries: VecDeque<HandOver>,
    ) -> impl Future<Output = Result<HandedOver, Pause>> + Send;

    /// Returns the name of the queue manager.
    fn q_mgr(&self) -> QMgrName;

    /// Returns whether a batch is moved only as a whole.
    fn is_all_or_nothing(&self) -> bool;

    /// Releases the messages that were fetched but not transferred. They are fetched again later, in their
    /// original order.
    fn give_back(&mut self) -> impl Future<Output = ()> + Send;

    /// Closes the queue. An open unit of work is backed out, never committed.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

/// The task that drains one transmission queue.
pub(crate) struct Listener<Q> {
    pub(crate) core: CoreHandle,
    pub(crate) queue: Q,
    pub(crate) control: Arc<SourceControl>,
    pub(crate) exits: Exits,
    pub(crate) undelivered: Undelivered,
    pub(crate) limits: BatchLimits,
    pub(crate) stop: CancellationToken,
}

/// The reason that `status` shows while the disk is full.
const NO_ROOM: &str =
    "the disk is full; messages for devices stay on the transmission queue until space is freed";

impl<Q: TransmissionQueue> Listener<Q> {
    /// Runs until the service stops.
    pub(crate) async fn run(mut self) {
        let mut wanted = self.control.watch();
        let mut uncounted = Uncounted::default();
        loop {
            let now_wanted = *wanted.borrow_and_update();
            let pause = match now_wanted {
                Wanted::Run => self.run_once(&mut wanted, &mut uncounted).await,
                Wanted::Pause => {
                    self.queue.give_back().await;
                    self.control.set_by_operator(State::Paused);
                    Pause::Stop(String::new())
                }
                Wanted::Stop => {
                    self.control.set(State::Stopping, None, None);
                    self.queue.close().await;
                    self.control.set_by_operator(State::Stopped);
                    Pause::Stop(String::new())
                }
            };
            let until = match pause {
                Pause::End => break,
                Pause::Recovery => {
                    // The locks and the unsynced transfers were lost with the generation.
                    uncounted = Uncounted::default();
                    continue;
                }
                Pause::Wanted | Pause::NoRoom => continue,
                Pause::Retry { why, after } => {
                    let at = clock::now().instant + after;
                    self.control.set(State::Retrying, Some(why), Some(at));
                    Some(at)
                }
                Pause::Stop(why) => {
                    if now_wanted == Wanted::Run {
                        self.queue.close().await;
                        self.control.set(State::Stopped, Some(why), None);
                    }
                    None
                }
            };
            if !rest(until, &mut wanted, &self.stop).await {
                break;
            }
        }
        self.queue.close().await;
    }

    /// Moves batches within one generation of the core, until an error or an operator interrupts.
    async fn run_once(&mut self, wanted: &mut watch::Receiver<Wanted>, uncounted: &mut Uncounted) -> Pause {
        let core = tokio::select! {
            biased;
            () = self.stop.cancelled() => return Pause::End,
            newest = self.core.newest() => newest,
        };
        // The core has stopped, so the service is shutting down.
        let Ok(core) = core else { return Pause::End };
        let core = Arc::new(core);
        let stop = self.stop.clone();
        let pause = tokio::select! {
            biased;
            () = stop.cancelled() => return Pause::End,
            () = core.ended() => Pause::Recovery,
            pause = self.batches(&core, wanted, uncounted) => pause,
        };
        uncounted.settle(&core, &self.control);
        match &pause {
            Pause::NoRoom => {
                self.queue.give_back().await;
                self.control.set(State::Retrying, Some(NO_ROOM.to_owned()), None);
                tokio::select! {
                    () = self.stop.cancelled() => return Pause::End,
                    _ = wanted.changed() => {}
                    // The next batch checks why the wait ended.
                    _ = core.enough_room() => {}
                }
            }
            Pause::Recovery => {}
            _ => self.queue.give_back().await,
        }
        pause
    }

    async fn batches(
        &mut self,
        core: &Arc<CoreHandle>,
        wanted: &mut watch::Receiver<Wanted>,
        uncounted: &mut Uncounted,
    ) -> Pause {
        // A lower limit for the next batch, so that it ends before a message that must be retried later.
        let mut next_max = None;
        loop {
            uncounted.settle(core, &self.control);
            if core.room() == Room::Short {
                return Pause::NoRoom;
            }
            if *wanted.borrow() != Wanted::Run {
                return Pause::Wanted;
            }
            // An unresponsive queue manager must not block an operator's request. Closing the socket discards
            // any partial work.
            let opened = tokio::select! {
                biased;
                () = something_else(wanted) => return Pause::Wanted,
                opened = self.queue.open(core) => opened,
            };
            if let Err(pause) = opened {
                return pause;
            }
            if !self.undelivered.is_waiting() {
                self.control.set(State::Running, None, None);
            }
            let mut limits = self.limits;
            limits.messages_max = next_max.take().unwrap_or(limits.messages_max);
            let first = match self.first_piece(limits, core, wanted, uncounted).await {
                Ok(first) => first,
                Err(pause) => return pause,
            };
            let (batch, mut pause) = match self.addressed(core, first, limits).await {
                Ok(addressed) => addressed,
                Err(pause) => return pause,
            };
            if pause.is_some() && self.queue.is_all_or_nothing() && !batch.is_empty() {
                // Commit the messages ahead of the failed one as a smaller batch.
                self.queue.give_back().await;
                next_max = Some(batch.len());
                continue;
            }
            if !batch.is_empty() {
                match self.move_batch(batch.into(), uncounted).await {
                    Ok(Moved::All) => {}
                    Ok(Moved::After { first, later }) => {
                        if first > 0 {
                            self.queue.give_back().await;
                            next_max = Some(first);
                            continue;
                        }
                        pause = Some(later);
                    }
                    Err(pause) => return pause,
                }
            }
            if let Some(pause) = pause {
                return pause;
            }
        }
    }

    /// Waits for the first chunk of a batch, and counts earlier batches as they become durable.
    async fn first_piece(
        &mut self,
        limits: BatchLimits,
        core: &CoreHandle,
        wanted: &mut watch::Receiver<Wanted>,
        uncounted: &mut Uncounted,
    ) -> Result<Vec<Taken>, Pause> {
        if self.undelivered.is_waiting() {
            let piece = self.queue.take(Piece::FirstNow, limits).await?;
            if !piece.is_empty() {
                return Ok(piece);
            }
            // The blocked message was removed from the queue, or its batch turned out to be committed.
            self.undelivered.moved_on();
            self.control.set(State::Running, None, None);
        }
        let mut take = std::pin::pin!(self.queue.take(Piece::First, limits));
        loop {
            tokio::select! {
                biased;
                () = something_else(wanted) => return Err(Pause::Wanted),
                piece = &mut take => return piece,
                // An error needs no handling here, because it ends the generation.
                Ok(()) = core.durable(uncounted.last()), if uncounted.last().is_some() => {
                    uncounted.settle(core, &self.control);
                }
            }
        }
    }

    /// Fetches the rest of a batch, each chunk while the exits process the previous one. Returns the messages
    /// to transfer, and the reason why any others were left.
    async fn addressed(
        &mut self,
        core: &CoreHandle,
        first: Vec<Taken>,
        limits: BatchLimits,
    ) -> Result<(Vec<HandOver>, Option<Pause>), Pause> {
        let (mut piece, mut left, mut batch) = (first, limits, Vec::new());
        left.take_off(&piece);
        while !piece.is_empty() {
            let q_mgr = self.queue.q_mgr();
            let (queue, exits) = (&mut self.queue, &self.exits);
            let seen = AtomicBool::new(false);
            let see = async {
                let addressed = exits.run(core, q_mgr, piece).await;
                seen.store(true, Ordering::Relaxed);
                addressed
            };
            // Keep fetching while the exits run, because waiting for them after each chunk would leave the
            // queue manager idle.
            let next = async {
                let mut next = Vec::new();
                while !left.is_reached() && (next.is_empty() || !seen.load(Ordering::Relaxed)) {
                    let more = queue.take(Piece::Next, left).await?;
                    if more.is_empty() {
                        left.messages_max = 0;
                    }
                    left.take_off(&more);
                    next.extend(more);
                }
                Ok::<_, Pause>(next)
            };
            let (Addressed { deliveries, pause }, next) = tokio::join!(see, next);
            batch.extend(deliveries);
            if pause.is_some() {
                return Ok((batch, pause));
            }
            piece = next?;
        }
        Ok((batch, None))
    }

    /// Transfers a batch, and applies the undelivered rule to refused messages.
    async fn move_batch(
        &mut self,
        mut batch: VecDeque<HandOver>,
        uncounted: &mut Uncounted,
    ) -> Result<Moved, Pause> {
        self.undelivered.begin();
        loop {
            let HandedOver { refused, left, .. } = uncounted.add(self.queue.hand_over(batch).await?);
            if refused.is_empty() {
                self.undelivered.moved_on();
                return Ok(Moved::All);
            }
            batch = left;
            let mut remaining = batch.iter_mut().enumerate();
            for refused in &refused {
                let Some((at, handed)) = remaining.find(|(_, handed)| handed.key == refused.key) else {
                    break;
                };
                match self.undelivered.decide(self.queue.q_mgr(), handed, refused).await {
                    Ok(delivery) => handed.delivery = delivery,
                    Err(later) => return Ok(Moved::After { first: at, later }),
                }
            }
        }
    }
}

/// The outcome of transferring a batch.
enum Moved {
    All,
    /// The first `first` messages can be moved as a smaller batch, and then `later` applies.
    After {
        first: usize,
        later: Pause,
    },
}

/// The counts of transferred batches that are not durable yet. `status` omits them, because a journal failure
/// would transfer those messages again.
#[derive(Default)]
struct Uncounted {
    batches: VecDeque<HandedOver>,
}

impl Uncounted {
    /// Stores the counts of a result, and returns the result.
    fn add(&mut self, mut handed_over: HandedOver) -> HandedOver {
        let left = std::mem::take(&mut handed_over.left);
        let refused = std::mem::take(&mut handed_over.refused);
        let HandedOver { moved, parked, dead_lettered, discarded, needs, .. } = handed_over;
        if moved + parked + dead_lettered + discarded > 0 {
            let counts =
                HandedOver { moved, parked, dead_lettered, discarded, needs, ..HandedOver::default() };
            // If the store recovered while the source was paused, the older positions never become durable.
            self.batches.retain(|batch| batch.needs.start == needs.start);
            self.batches.push_back(counts);
        }
        HandedOver { left, refused, ..handed_over }
    }

    /// Adds the counts of the durable batches to the source's report.
    fn settle(&mut self, core: &CoreHandle, control: &SourceControl) {
        while let Some(done) = self.batches.pop_front_if(|batch| core.is_durable(batch.needs)) {
            control.count(&done);
        }
    }

    fn last(&self) -> Option<Position> {
        self.batches.back().map(|batch| batch.needs)
    }
}
