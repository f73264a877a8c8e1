//! The source for a remote queue manager's transmission queue, drained over the client protocol as specified
//! in exactly-once.md#sources.
//!
//! ```text
//!  connect ──> exclusive open ──> recovery: compare sync message with journal ──> ready
//!
//!  unit of work:  MQGET ... MQGET │ dead letters, reports │ sync message replaced │ MQCMIT
//!  journal:                       │ batch n, invisible, durable ──────────────────┘    │ visible, n is the last
//! ```
//!
//! MQCMIT waits for both the unit of work and the journal. After an earlier failure, the batch is backed out
//! remotely and dropped locally. If the outcome of MQCMIT is unknown, `recovery` determines it after
//! reconnecting. An open unit of work is never committed implicitly: it is backed out before MQDISC or when
//! the socket closes.

mod gets;
mod recovery;

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use mq_client::{ClientError, Got};
use mq_wire::{GetOptions, MatchOptions, Mqgmo, Mqmd, MsgId, OpenOptions, QMgrName, Reason};
use mqe_exits::{Direction, ExitMessage, Origin};
use qmgr::ReportMessage;

use self::gets::GetSizes;
use super::control::{SourceControl, State};
use super::listener::{Pause, Piece, Taken, TransmissionQueue};
use crate::clock;
use crate::core::BatchLimits;
use crate::core::{
    Command, CoreHandle, Delivery, HandOver, HandedOver, Lane, Refused, RemoteBatch, TakenKey,
};
use crate::remote::{
    Backoff, Failed, Letters, Link, Refusal, RemoteSettings, SyncQueue, UnitLimit, is_temporary,
    supports_properties,
};

/// The maximum number of messages fetched before the exits run. Each chunk wakes the exit threads, which
/// costs as much as getting a few messages.
const PIECE_MESSAGES_MAX: usize = 32;

/// A transmission queue of a remote queue manager.
#[derive(Debug)]
pub(crate) struct RemoteQueue {
    settings: Arc<RemoteSettings>,
    /// The store's identity.
    store: [u8; 16],
    control: Arc<SourceControl>,
    origin: Origin,
    backoff: Backoff,
    unit_limit: UnitLimit,
    sizes: GetSizes,
    /// Whether the last chunk ended at an empty queue, so that the batch is complete.
    drained: bool,
    core: Option<Arc<CoreHandle>>,
    open: Option<Open>,
    keys: u64,
    /// The number and counts of a batch whose MQCMIT has no known outcome.
    in_doubt: Option<(u64, HandedOver)>,
}

/// The state of an open connection.
#[derive(Debug)]
struct Open {
    link: Link,
    queue: i32,
    sync: Option<SyncQueue>,
    letters: Letters,
    /// The messages in the open unit of work.
    taken: Vec<(TakenKey, MsgId)>,
    /// The messages whose dead letters or reports were already put in the unit of work.
    done: HashSet<TakenKey>,
}

impl RemoteQueue {
    pub(crate) fn new(settings: Arc<RemoteSettings>, store: [u8; 16], control: Arc<SourceControl>) -> Self {
        let origin = Origin::new(&settings.name, Direction::FromMq);
        let backoff = Backoff::new(&settings.name, &store);
        Self {
            sizes: GetSizes::new(settings.pipelined_gets),
            drained: false,
            settings,
            store,
            control,
            origin,
            backoff,
            unit_limit: UnitLimit::default(),
            core: None,
            open: None,
            keys: 0,
            in_doubt: None,
        }
    }

    /// Drops the connection after a failure, and returns a retry with back-off.
    fn lost(&mut self, failed: Failed) -> Pause {
        if let Some(open) = self.open.take() {
            self.unit_limit.failed(&self.settings.name, &failed, open.taken.len());
        }
        Pause::Retry { why: failed.why().to_owned(), after: self.backoff.next() }
    }

    fn core(&self) -> Result<&Arc<CoreHandle>, Pause> {
        self.core.as_ref().ok_or(Pause::Recovery)
    }

    /// Issues one MQGET. Returns `None` if no message can be added to the batch now.
    async fn get(&mut self, wait: Option<Duration>) -> Result<Option<Taken>, Pause> {
        let Some(open) = &mut self.open else {
            return Err(Pause::Retry { why: LOST.to_owned(), after: Duration::ZERO });
        };
        self.control.stepped(wait.unwrap_or_default());
        if open.taken.len() >= self.unit_limit.apply(usize::MAX) {
            return Ok(None);
        }
        let (md, gmo) = get_options(&open.link, wait);
        let got = match open.link.connection.get_growing(open.queue, md, gmo, self.sizes.buffer_bytes()).await
        {
            Ok(got) => got,
            // Commit the earlier messages first, so that the next unit of work begins with the oversized one.
            Err(error) if is_too_long(&error) && !open.taken.is_empty() => return Ok(None),
            Err(error) if is_too_long(&error) => {
                // The message could only be read truncated. Reconnect, to pick up any new length limit of the
                // channel.
                let (queue, address) = (self.settings.queue, &open.link.address);
                let why = format!(
                    "cannot get the next message on {queue}, which blocks the queue: {error} \
                     ({address}), or remove the message from the queue"
                );
                return Err(self.lost(Failed::Gone(why)));
            }
            Err(error) => return Err(self.lost(error.into())),
        };
        let Some(got) = got else {
            // A successful get resets the back-off, as a commit does. Connecting is not enough, because calls
            // may still be refused repeatedly.
            self.backoff.reset();
            return Ok(None);
        };
        Ok(Some(self.accept(got)))
    }

    /// Sends `count` gets at once and appends their messages to `piece`.
    async fn get_pipelined(&mut self, count: usize, piece: &mut Vec<Taken>) -> Result<Pipelined, Pause> {
        let Some(open) = &mut self.open else {
            return Err(Pause::Retry { why: LOST.to_owned(), after: Duration::ZERO });
        };
        self.control.stepped(Duration::ZERO);
        let (md, gmo) = get_options(&open.link, None);
        let buffer_bytes = self.sizes.buffer_bytes();
        let outcomes = open.link.connection.get_pipelined(open.queue, md, gmo, buffer_bytes, count).await;
        let (mut end, mut empty) = (Pipelined::Full, 0);
        for outcome in outcomes.unwrap_or_else(|error| vec![Err(error)]) {
            match outcome {
                Ok(Some(got)) => piece.push(self.accept(got)),
                Ok(None) => (end, empty) = (Pipelined::Drained, empty + 1),
                // The message stays at the front of the queue, so later gets cannot overtake it.
                Err(ClientError::TooLongForBuffer { .. }) => end = Pipelined::Blocked,
                Err(error) if is_too_long(&error) => end = Pipelined::Blocked,
                Err(error) => {
                    tracing::warn!(source = self.settings.name, %error, "a pipelined get failed: using single gets");
                    self.sizes.fall_back();
                    return Err(self.lost(error.into()));
                }
            }
        }
        self.sizes.pipelined(count, count - empty);
        Ok(end)
    }

    /// Adds a message to the open unit of work.
    fn accept(&mut self, got: Got) -> Taken {
        let key = TakenKey(self.keys);
        self.keys += 1;
        self.sizes.saw(got.total_length);
        self.open.iter_mut().for_each(|open| open.taken.push((key, got.md.msg_id)));
        // The queue manager returns the expiry that remains at the time of the get.
        let expiry_ms = u64::try_from(got.md.expiry)
            .ok()
            .map_or(0, |tenths| clock::now().wall_ms.saturating_add(tenths.saturating_mul(100)));
        let message = ExitMessage::new(self.origin.clone(), got.md, got.data);
        Taken { key, message, file: None, expiry_ms }
    }
}

/// The result of a pipeline of gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pipelined {
    /// Every get returned a message.
    Full,
    /// The queue ran empty.
    Drained,
    /// The next message needs a single get, which can enlarge its buffer or explain why the message is too
    /// long.
    Blocked,
}

/// Returns the descriptor and options that get the next message under syncpoint.
fn get_options(link: &Link, wait: Option<Duration>) -> (Mqmd, Mqgmo) {
    let mut options = GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING;
    options.set(GetOptions::WAIT, wait.is_some());
    // Otherwise the queue's PROPCTL decides, and its default drops the properties of many messages.
    options.set(GetOptions::PROPERTIES_FORCE_MQRFH2, supports_properties(&link.connection));
    let gmo = Mqgmo {
        version: 2,
        options,
        wait_interval: wait.map_or(0, |wait| i32::try_from(wait.as_millis()).unwrap_or(i32::MAX)),
        match_options: MatchOptions::empty(),
        ..Mqgmo::default()
    };
    (Mqmd { version: 2, ..Mqmd::default() }, gmo)
}

/// Returns whether the error means that a message exceeds the connection's length limit (2010 or 2218).
/// `mq-client` never requests more than that limit.
fn is_too_long(error: &ClientError) -> bool {
    let too_long = [Reason::MSG_TOO_BIG_FOR_CHANNEL, Reason::DATA_LENGTH_ERROR];
    !error.is_broken() && too_long.contains(&error.reason())
}

const LOST: &str = "connection lost";

impl TransmissionQueue for RemoteQueue {
    async fn open(&mut self, core: &Arc<CoreHandle>) -> Result<(), Pause> {
        let same = self.core.as_ref().is_some_and(|own| Arc::ptr_eq(own, core));
        if same && self.open.as_ref().is_some_and(|open| open.link.connection.is_usable()) {
            return Ok(());
        }
        // A new generation has no record of an open unit of work, so close the socket to back it out.
        self.open = None;
        self.core = Some(Arc::clone(core));
        self.control.set(State::Starting, None, None);
        let mut link = match Link::connect(&self.settings, false).await {
            Ok(link) => link,
            Err(why) => return Err(Pause::Retry { why, after: self.backoff.next() }),
        };
        self.control.edit(|report| {
            report.queue_manager = link.q_mgr.to_string();
            report.address.clone_from(&link.address);
        });
        core.source_connected(&self.settings.name, link.q_mgr, &link.q_mgr_id).await?.map_err(Pause::Stop)?;
        let options = OpenOptions::INPUT_EXCLUSIVE | OpenOptions::BROWSE;
        let queue = match link.open(self.settings.queue, options).await {
            Ok(queue) => queue,
            // The queue is held by an old connection that the queue manager has not closed yet, or by another
            // gateway.
            Err(Failed::Refused(Reason::OBJECT_IN_USE, why)) => {
                let why = format!(
                    "the transmission queue is in use, by another gateway or an older connection: {why}; on the queue manager, \
                     DISPLAY QSTATUS({}) TYPE(HANDLE) shows the holder, and STOP CONN ends a stale connection",
                    self.settings.queue
                );
                return Err(Pause::Retry { why, after: self.backoff.next() });
            }
            Err(failed) => return Err(self.lost(failed)),
        };
        let sync = self.recover(core, &mut link, queue).await?;
        let letters = Letters::new(self.settings.dead_letter_queue.or(link.dead_letter_queue));
        let (taken, done) = <(Vec<_>, HashSet<_>)>::default();
        self.open = Some(Open { link, queue, sync, letters, taken, done });
        Ok(())
    }

    async fn take(&mut self, which: Piece, limits: BatchLimits) -> Result<Vec<Taken>, Pause> {
        let mut piece: Vec<Taken> = Vec::new();
        if std::mem::take(&mut self.drained) && which == Piece::Next {
            return Ok(piece);
        }
        let (mut bytes, mut last) = (0, Pipelined::Full);
        while piece.len() < PIECE_MESSAGES_MAX.min(limits.messages_max) && bytes < limits.bytes_max {
            let before = piece.len();
            let waits = (which == Piece::First && piece.is_empty()).then_some(self.settings.wait);
            let in_unit = self.open.as_ref().map_or(0, |open| open.taken.len());
            let room =
                self.unit_limit.apply(usize::MAX).saturating_sub(in_unit).min(limits.messages_max - before);
            let window = self.sizes.window(waits.is_some(), room, limits.bytes_max - bytes);
            let found_nothing = if window > 1 && last != Pipelined::Blocked {
                last = self.get_pipelined(window, &mut piece).await?;
                last == Pipelined::Drained
            } else {
                last = Pipelined::Full;
                piece.extend(self.get(waits).await?);
                piece.len() == before
            };
            bytes += piece[before..].iter().map(|taken| taken.message.bytes().len()).sum::<usize>();
            if found_nothing && (which != Piece::First || !piece.is_empty()) {
                self.drained = true;
                break;
            }
        }
        Ok(piece)
    }

    async fn hand_over(&mut self, deliveries: VecDeque<HandOver>) -> Result<HandedOver, Pause> {
        // Put the remote dead letters first, because the queue manager may refuse them.
        match self.letters(&deliveries).await {
            Ok(refused) if refused.is_empty() => {}
            Ok(refused) => return Ok(HandedOver { refused, left: deliveries, ..HandedOver::default() }),
            Err(failed) => return Err(self.lost(failed)),
        }
        let Some(open) = &self.open else {
            return Err(Pause::Retry { why: LOST.to_owned(), after: Duration::ZERO });
        };
        let core = Arc::clone(self.core()?);
        let source = self.settings.name.clone();
        let msg_ids = open.taken.iter().map(|(_, id)| *id).collect();
        let batch = Box::new(RemoteBatch { source, deliveries, msg_ids });
        let prepared = core.ask(Lane::Complete, |answer| Command::RemotePrepare { batch, answer }).await?;
        if !prepared.handed_over.refused.is_empty() {
            return Ok(prepared.handed_over);
        }
        // Write the batch and replace the sync message concurrently. MQCMIT waits for both.
        let number = prepared.number;
        let (durable, replaced) = tokio::join!(
            core.durable(Some(prepared.handed_over.needs)),
            self.finish_unit(number, prepared.reports)
        );
        if durable.is_err() {
            return Err(Pause::Recovery);
        }
        match replaced {
            Ok(true) => {}
            // The sync message was removed, so only recovery can determine the state.
            Ok(false) => {
                let why = "the sync message is missing; its queue may have been cleared".to_owned();
                return Err(self.lost(Failed::Gone(why)));
            }
            Err(failed) => return Err(self.lost(failed)),
        }
        let Some(open) = &mut self.open else {
            return Err(Pause::Retry { why: LOST.to_owned(), after: Duration::ZERO });
        };
        open.letters.count_dropped(&core).await?;
        match open.link.connection.commit().await.map_err(Failed::from) {
            Ok(()) => {
                open.sync.iter_mut().for_each(SyncQueue::committed);
                open.taken.clear();
                open.done.clear();
                self.backoff.reset();
                self.unit_limit.committed();
                self.sizes.committed();
                self.decide(&core, number, true).await?;
                self.control.edit(|report| report.batch = number);
                Ok(prepared.handed_over)
            }
            // The queue manager reports a back-out, so the messages will be fetched again.
            Err(failed @ Failed::Unit(Reason::BACKED_OUT, _)) => {
                self.unit_limit.failed(&self.settings.name, &failed, open.taken.len());
                open.sync.iter_mut().for_each(SyncQueue::backed_out);
                open.taken.clear();
                open.done.clear();
                self.decide(&core, number, false).await?;
                let why = format!("the unit of work was not committed: {}", failed.why());
                Err(Pause::Retry { why, after: self.backoff.next() })
            }
            // No other reason proves a back-out, so recovery must check the sync message.
            Err(failed) => {
                self.in_doubt = Some((number, prepared.handed_over));
                Err(self.lost(failed))
            }
        }
    }

    fn q_mgr(&self) -> QMgrName {
        let connected = self.open.as_ref().map(|open| open.link.q_mgr);
        connected.or(self.settings.q_mgr).unwrap_or_default()
    }

    fn is_all_or_nothing(&self) -> bool {
        true
    }

    async fn give_back(&mut self) {
        let Some(open) = &mut self.open else { return };
        if !open.link.connection.is_usable() {
            // A call was cancelled. Closing the socket backs out the unit of work, and ends any waiting get.
            self.open = None;
            return;
        }
        if open.taken.is_empty() {
            return;
        }
        open.taken.clear();
        open.done.clear();
        open.letters.backed_out();
        open.sync.iter_mut().for_each(SyncQueue::backed_out);
        if open.link.connection.back().await.is_err() {
            self.open = None;
        }
    }

    async fn close(&mut self) {
        // Back out first, because MQDISC would commit.
        self.give_back().await;
        if let Some(Open { link, .. }) = self.open.take()
            && link.connection.is_usable()
            && let Err(error) = link.connection.disconnect().await
        {
            tracing::debug!(source = self.settings.name, %error, "the connection did not close cleanly");
        }
    }
}

impl RemoteQueue {
    /// Makes the last calls before MQCMIT: puts the arrival reports and replaces the sync message. Returns
    /// `false` if the sync message was missing.
    async fn finish_unit(&mut self, number: u64, arrivals: Vec<ReportMessage>) -> Result<bool, Failed> {
        let Some(open) = &mut self.open else { return Err(Failed::Gone(LOST.to_owned())) };
        for report in arrivals {
            open.letters.report(&mut open.link, report).await?;
        }
        match &mut open.sync {
            Some(sync) => sync.replace(&mut open.link, number, &[]).await,
            None => Ok(true),
        }
    }

    async fn decide(&mut self, core: &CoreHandle, number: u64, committed: bool) -> Result<(), Pause> {
        let source = self.settings.name.clone();
        let decide = |answer| Command::RemoteDecide { source, number, committed, answer };
        core.ask(Lane::Complete, decide).await?;
        if let Some((_, counts)) = self.in_doubt.take().filter(|(batch, _)| committed && *batch == number) {
            self.control.count(&counts);
            self.control.edit(|report| report.batch = number);
        }
        Ok(())
    }

    /// Puts the batch's dead letters and exception reports in the unit of work. Returns the messages for
    /// which the queue manager refused them.
    async fn letters(&mut self, deliveries: &VecDeque<HandOver>) -> Result<Vec<Refused>, Failed> {
        let Some(open) = &mut self.open else { return Err(Failed::Gone(LOST.to_owned())) };
        let mut refused = Vec::new();
        for handed in deliveries {
            let (reason, discard) = match &handed.delivery {
                Delivery::DeadLetter(reason) => (*reason, false),
                Delivery::Discard(reason) => (*reason, true),
                _ => continue,
            };
            if open.done.contains(&handed.key) {
                continue;
            }
            let dead = crate::core::dead_letter(&handed.original, None, reason);
            match open.letters.put(&mut open.link, &dead, discard).await? {
                None => {
                    open.done.insert(handed.key);
                }
                Some(Refusal { reason, why, by }) => {
                    refused.push(Refused {
                        key: handed.key,
                        reason,
                        why,
                        temporary: is_temporary(reason),
                        by,
                    });
                }
            }
        }
        Ok(refused)
    }
}
