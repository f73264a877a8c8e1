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

use mq_client::{ClientError, GetResult};
use mq_wire::{GetOptions, MatchOptions, MsgId, OpenOptions, QMgrName, Reason};
use mqe_exits::{Direction, Origin};
use qmgr::ReportMessage;

use self::gets::GetSizer;
use super::control::{SourceControl, State};
use super::fallback::{Fallback, Optimisation};
use super::headers;
use super::listener::{ChunkKind, Interruption, SourceMessage, TransmissionQueue};
use super::waiting::{BrowseStep, CANCELLATION_BYTES_MAX, STEP_MESSAGES_MAX};
use crate::clock;
use crate::core::BatchLimits;
use crate::core::{
    Command, CoreHandle, Delivery, Lane, MessageKey, RefusalSource, RefusedMessage, RemoteBatch,
    SourceCommand, Transfer, TransferResult,
};
use crate::refusal::RefusedBy;
use crate::remote::{
    Backoff, DeadLetterWriter, Link, LinkError, Refusal, RemoteSettings, SyncQueue, UnitLimit,
};

/// The maximum number of messages fetched before the exits run. Each chunk wakes the exit threads, which
/// costs as much as getting a few messages.
const CHUNK_MESSAGES_MAX: usize = 32;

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
    sizes: GetSizer,
    pipelining: Fallback,
    /// Whether the last chunk ended at an empty queue, so that the batch is complete.
    drained: bool,
    core: Option<Arc<CoreHandle>>,
    open: Option<OpenConnection>,
    next_key: u64,
    /// The number and counts of a batch whose MQCMIT has no known outcome.
    in_doubt: Option<(u64, TransferResult)>,
}

/// The state of an open connection.
#[derive(Debug)]
struct OpenConnection {
    link: Link,
    queue: i32,
    sync: Option<SyncQueue>,
    dead_letters: DeadLetterWriter,
    /// The messages in the open unit of work.
    fetched: Vec<(MessageKey, MsgId)>,
    /// The messages whose dead letters or reports were already put in the unit of work.
    handled: HashSet<MessageKey>,
    /// Whether the handle's browse cursor is in use.
    is_browsing: bool,
}

impl RemoteQueue {
    pub(crate) fn new(settings: Arc<RemoteSettings>, store: [u8; 16], control: Arc<SourceControl>) -> Self {
        let origin = Origin::new(&settings.name, Direction::FromMq);
        let backoff = Backoff::new(&settings.name, &store);
        Self {
            sizes: GetSizer::new(),
            pipelining: Fallback::new(
                Optimisation::PipelinedGets,
                settings.pipelined_gets,
                Arc::clone(&control),
            ),
            drained: false,
            settings,
            store,
            control,
            origin,
            backoff,
            unit_limit: UnitLimit::default(),
            core: None,
            open: None,
            next_key: 0,
            in_doubt: None,
        }
    }

    /// Drops the connection after a failure, and returns a retry with back-off.
    fn disconnect_and_retry(&mut self, failure: LinkError) -> Interruption {
        if let Some(open) = self.open.take() {
            self.unit_limit.record_failure(&self.settings.name, &failure, open.fetched.len());
            self.pipelining.record_failure(failure.description());
        }
        Interruption::Retry { detail: failure.description().to_owned(), after: self.backoff.next() }
    }

    fn core(&self) -> Result<&Arc<CoreHandle>, Interruption> {
        self.core.as_ref().ok_or(Interruption::Recovery)
    }

    /// Issues one MQGET. Returns `None` if no message can be added to the batch now.
    async fn get(&mut self, wait: Option<Duration>) -> Result<Option<SourceMessage>, Interruption> {
        let Some(open) = &mut self.open else {
            return Err(Interruption::Retry { detail: CONNECTION_LOST.to_owned(), after: Duration::ZERO });
        };
        self.control.record_progress(wait.unwrap_or_default());
        if open.fetched.len() >= self.unit_limit.apply(usize::MAX) {
            return Ok(None);
        }
        let (md, gmo) = open.link.next_message_options(wait);
        let got = match open.link.connection.get_growing(open.queue, md, gmo, self.sizes.buffer_bytes()).await
        {
            Ok(got) => got,
            // Commit the earlier messages first, so that the next unit of work begins with the oversized one.
            Err(error) if is_too_long(&error) && !open.fetched.is_empty() => return Ok(None),
            Err(error) if is_too_long(&error) => {
                // The message could only be read truncated. Reconnect, to pick up any new length limit of the
                // channel.
                let (queue, address) = (self.settings.queue, &open.link.address);
                let detail = format!(
                    "cannot get the next message on {queue}, which blocks the queue: {error} \
                     ({address}), or remove the message from the queue"
                );
                return Err(self.disconnect_and_retry(LinkError::Disconnected(detail)));
            }
            Err(error) => return Err(self.disconnect_and_retry(error.into())),
        };
        let Some(got) = got else {
            // A get that finds the queue empty resets the back-off, as a commit does. Connecting is not
            // enough, because calls may still be refused repeatedly.
            self.backoff.reset();
            return Ok(None);
        };
        Ok(Some(self.accept(got)))
    }

    /// Sends `count` gets at once and appends their messages to `chunk`.
    async fn get_pipelined(
        &mut self,
        count: usize,
        chunk: &mut Vec<SourceMessage>,
    ) -> Result<PipelineResult, Interruption> {
        let Some(open) = &mut self.open else {
            return Err(Interruption::Retry { detail: CONNECTION_LOST.to_owned(), after: Duration::ZERO });
        };
        self.control.record_progress(Duration::ZERO);
        self.pipelining.record_use();
        let (md, gmo) = open.link.next_message_options(None);
        let buffer_bytes = self.sizes.buffer_bytes();
        let outcomes = open.link.connection.get_pipelined(open.queue, md, gmo, buffer_bytes, count).await;
        let (mut result, mut empty) = (PipelineResult::Full, 0);
        for outcome in outcomes.unwrap_or_else(|error| vec![Err(error)]) {
            match outcome {
                Ok(Some(got)) => chunk.push(self.accept(got)),
                Ok(None) => (result, empty) = (PipelineResult::Drained, empty + 1),
                // The message stays at the front of the queue, so later gets cannot overtake it.
                Err(ClientError::TooLongForBuffer { .. }) => result = PipelineResult::Blocked,
                Err(error) if is_too_long(&error) => result = PipelineResult::Blocked,
                Err(error) => return Err(self.disconnect_and_retry(error.into())),
            }
        }
        self.sizes.record_pipeline(count, count - empty);
        Ok(result)
    }

    /// Adds a message to the open unit of work.
    fn accept(&mut self, got: GetResult) -> SourceMessage {
        let key = MessageKey::new(self.next_key);
        self.next_key += 1;
        self.sizes.record_length(got.total_length);
        self.open.iter_mut().for_each(|open| open.fetched.push((key, got.md.msg_id)));
        // The queue manager returns the expiry that remains at the time of the get.
        let expiry_ms = u64::try_from(got.md.expiry)
            .ok()
            .map_or(0, |tenths| clock::now().wall_ms.saturating_add(tenths.saturating_mul(100)));
        let message = headers::from_queue(self.origin.clone(), got.md, got.data);
        SourceMessage { key, message, file: None, shared_body: None, expiry_ms, routed: None, segments: None }
    }
}

/// The result of a pipeline of gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PipelineResult {
    /// Every get returned a message.
    Full,
    /// The queue ran empty.
    Drained,
    /// The next message needs a single get, which can enlarge its buffer or explain why the message is too
    /// long.
    Blocked,
}

/// Returns whether the error means that a message exceeds the connection's length limit (2010 or 2218).
/// `mq-client` never requests more than that limit.
fn is_too_long(error: &ClientError) -> bool {
    let too_long = [Reason::MSG_TOO_BIG_FOR_CHANNEL, Reason::DATA_LENGTH_ERROR];
    !error.is_broken() && too_long.contains(&error.reason())
}

const CONNECTION_LOST: &str = "connection lost";

impl TransmissionQueue for RemoteQueue {
    type Bookmark = MsgId;

    async fn open(&mut self, core: &Arc<CoreHandle>) -> Result<(), Interruption> {
        let same = self.core.as_ref().is_some_and(|current| Arc::ptr_eq(current, core));
        if same && self.open.as_ref().is_some_and(|open| open.link.connection.is_usable()) {
            return Ok(());
        }
        // A restarted core has no record of an open unit of work, so close the socket to back it out.
        self.open = None;
        self.core = Some(Arc::clone(core));
        self.control.set(State::Starting, None, None);
        let mut link = match Link::connect(&self.settings, false).await {
            Ok(link) => link,
            Err(detail) => {
                return Err(Interruption::Retry { detail: detail.to_string(), after: self.backoff.next() });
            }
        };
        self.control.edit(|report| {
            report.queue_manager = link.q_mgr.to_string();
            report.address.clone_from(&link.address);
        });
        core.source_connected(&self.settings.name, link.q_mgr, &link.q_mgr_id)
            .await?
            .map_err(|clash| Interruption::Stop(clash.to_string()))?;
        let options = OpenOptions::INPUT_EXCLUSIVE | OpenOptions::BROWSE;
        let queue = match link.open(self.settings.queue, options).await {
            Ok(queue) => queue,
            // The queue is held by an old connection that the queue manager has not closed yet, or by another
            // gateway.
            Err(LinkError::Refused(Reason::OBJECT_IN_USE, detail)) => {
                let detail = format!(
                    "the transmission queue is in use, by another gateway or an older connection: {detail}; on the queue manager, \
                     DISPLAY QSTATUS({}) TYPE(HANDLE) shows the holder, and STOP CONN ends a stale connection",
                    self.settings.queue
                );
                return Err(Interruption::Retry { detail, after: self.backoff.next() });
            }
            Err(failure) => return Err(self.disconnect_and_retry(failure)),
        };
        let sync = self.recover(core, &mut link, queue).await?;
        let dead_letters = DeadLetterWriter::new(
            self.settings.dead_letter_queue.or(link.dead_letter_queue),
            core,
            self.settings.explain_dead_letters,
        );
        let (fetched, handled) = <(Vec<_>, HashSet<_>)>::default();
        self.open =
            Some(OpenConnection { link, queue, sync, dead_letters, fetched, handled, is_browsing: false });
        Ok(())
    }

    async fn fetch(
        &mut self,
        kind: ChunkKind,
        limits: BatchLimits,
    ) -> Result<Vec<SourceMessage>, Interruption> {
        let mut chunk: Vec<SourceMessage> = Vec::new();
        if std::mem::take(&mut self.drained) && kind == ChunkKind::Next {
            return Ok(chunk);
        }
        let (mut bytes, mut last) = (0, PipelineResult::Full);
        while chunk.len() < CHUNK_MESSAGES_MAX.min(limits.messages_max) && bytes < limits.bytes_max {
            let before = chunk.len();
            let wait = (kind == ChunkKind::First && chunk.is_empty()).then_some(self.settings.wait);
            let in_unit = self.open.as_ref().map_or(0, |open| open.fetched.len());
            let messages_left =
                self.unit_limit.apply(usize::MAX).saturating_sub(in_unit).min(limits.messages_max - before);
            let window = self.sizes.window(wait.is_some(), messages_left, limits.bytes_max - bytes);
            let found_nothing =
                if window > 1 && last != PipelineResult::Blocked && self.pipelining.allows_optimisation() {
                    last = self.get_pipelined(window, &mut chunk).await?;
                    last == PipelineResult::Drained
                } else {
                    last = PipelineResult::Full;
                    chunk.extend(self.get(wait).await?);
                    chunk.len() == before
                };
            bytes += chunk[before..].iter().map(|fetched| fetched.message.bytes().len()).sum::<usize>();
            if found_nothing && (kind != ChunkKind::First || !chunk.is_empty()) {
                self.drained = true;
                break;
            }
        }
        Ok(chunk)
    }

    async fn transfer(&mut self, mut deliveries: VecDeque<Transfer>) -> Result<TransferResult, Interruption> {
        // Put the remote dead letters first, because the queue manager may refuse them.
        match self.put_dead_letters(&mut deliveries).await {
            Ok(refused) if refused.is_empty() => {}
            Ok(refused) => {
                return Ok(TransferResult { refused, remaining: deliveries, ..TransferResult::default() });
            }
            Err(failure) => return Err(self.disconnect_and_retry(failure)),
        }
        let Some(open) = &self.open else {
            return Err(Interruption::Retry { detail: CONNECTION_LOST.to_owned(), after: Duration::ZERO });
        };
        let core = Arc::clone(self.core()?);
        let source = self.settings.name.clone();
        let msg_ids = open.fetched.iter().map(|(_, id)| *id).collect();
        let batch = Box::new(RemoteBatch { source, deliveries, msg_ids });
        let prepared = core
            .call(Lane::Completion, |responder| {
                Command::Source(SourceCommand::RemotePrepare { batch, responder })
            })
            .await?;
        if !prepared.result.remaining.is_empty() {
            return Ok(prepared.result);
        }
        // Write the batch and replace the sync message concurrently. MQCMIT waits for both.
        let number = prepared.number;
        let (durable, replaced) = tokio::join!(
            core.wait_durable(Some(prepared.result.after_durable)),
            self.finish_unit(number, prepared.reports)
        );
        if durable.is_err() {
            return Err(Interruption::Recovery);
        }
        match replaced {
            Ok(true) => {}
            // The sync message was removed, so only recovery can determine the state.
            Ok(false) => {
                let detail = "the sync message is missing; its queue may have been cleared".to_owned();
                return Err(self.disconnect_and_retry(LinkError::Disconnected(detail)));
            }
            Err(failure) => return Err(self.disconnect_and_retry(failure)),
        }
        let Some(open) = &mut self.open else {
            return Err(Interruption::Retry { detail: CONNECTION_LOST.to_owned(), after: Duration::ZERO });
        };
        open.dead_letters.count_dropped(&core).await?;
        match open.link.connection.commit().await.map_err(LinkError::from) {
            Ok(()) => {
                open.sync.iter_mut().for_each(SyncQueue::record_commit);
                open.fetched.clear();
                open.handled.clear();
                self.backoff.reset();
                self.unit_limit.record_commit();
                self.pipelining.record_commit();
                self.resolve_batch(&core, number, true).await?;
                self.control.edit(|report| report.batch = number);
                Ok(prepared.result)
            }
            // The queue manager reports a back-out, so the messages will be fetched again.
            Err(failure @ LinkError::UnitOfWork(Reason::BACKED_OUT, _)) => {
                self.unit_limit.record_failure(&self.settings.name, &failure, open.fetched.len());
                self.pipelining.record_failure(failure.description());
                open.sync.iter_mut().for_each(SyncQueue::record_backout);
                open.fetched.clear();
                open.handled.clear();
                self.resolve_batch(&core, number, false).await?;
                let detail = format!("the unit of work was not committed: {}", failure.description());
                Err(Interruption::Retry { detail, after: self.backoff.next() })
            }
            // No other reason proves a back-out, so recovery must check the sync message.
            Err(failure) => {
                self.in_doubt = Some((number, prepared.result));
                Err(self.disconnect_and_retry(failure))
            }
        }
    }

    async fn browse(&mut self) -> Result<BrowseStep<MsgId>, Interruption> {
        let mut step = BrowseStep { messages: Vec::new(), is_last: true };
        let Some(open) = &mut self.open else { return Ok(step) };
        for _ in 0..STEP_MESSAGES_MAX {
            let (md, mut gmo) = open.link.next_message_options(None);
            gmo.options.remove(GetOptions::SYNCPOINT);
            gmo.options |= GetOptions::ACCEPT_TRUNCATED_MSG;
            gmo.options |= if open.is_browsing { GetOptions::BROWSE_NEXT } else { GetOptions::BROWSE_FIRST };
            let got = match open.link.connection.get(open.queue, md, gmo, CANCELLATION_BYTES_MAX as u32).await
            {
                Ok(got) => got,
                Err(error) => return Err(self.disconnect_and_retry(error.into())),
            };
            open.is_browsing = got.is_some();
            let Some(got) = got else { return Ok(step) };
            if got.total_length as usize <= CANCELLATION_BYTES_MAX {
                step.messages
                    .push((got.md.msg_id, headers::from_queue(self.origin.clone(), got.md, got.data)));
            }
        }
        Ok(BrowseStep { is_last: false, ..step })
    }

    async fn fetch_browsed(&mut self, msg_id: MsgId) -> Result<Option<SourceMessage>, Interruption> {
        let Some(open) = &mut self.open else { return Ok(None) };
        let (mut md, mut gmo) = open.link.next_message_options(None);
        md.msg_id = msg_id;
        gmo.match_options = MatchOptions::MSG_ID;
        match open.link.connection.get(open.queue, md, gmo, CANCELLATION_BYTES_MAX as u32).await {
            Ok(got) => Ok(got.map(|got| self.accept(got))),
            Err(error) => Err(self.disconnect_and_retry(error.into())),
        }
    }

    fn q_mgr(&self) -> QMgrName {
        let connected = self.open.as_ref().map(|open| open.link.q_mgr);
        connected.or(self.settings.q_mgr).unwrap_or_default()
    }

    fn is_all_or_nothing(&self) -> bool {
        true
    }

    async fn release(&mut self) {
        self.pipelining.record_backout();
        let Some(open) = &mut self.open else { return };
        if !open.link.connection.is_usable() {
            // A call was cancelled. Closing the socket backs out the unit of work, and ends any waiting get.
            self.open = None;
            return;
        }
        if open.fetched.is_empty() {
            return;
        }
        open.fetched.clear();
        open.handled.clear();
        open.dead_letters.record_backout();
        open.sync.iter_mut().for_each(SyncQueue::record_backout);
        if open.link.connection.back().await.is_err() {
            self.open = None;
        }
    }

    async fn close(&mut self) {
        // Back out first, because MQDISC would commit.
        self.release().await;
        if let Some(OpenConnection { link, .. }) = self.open.take()
            && link.connection.is_usable()
            && let Err(error) = link.connection.disconnect().await
        {
            tracing::debug!(source = self.settings.name, %error, "the connection did not close cleanly");
        }
    }
}

impl RemoteQueue {
    /// Makes the last calls before MQCMIT: puts the arrival and expiry reports, and replaces the sync
    /// message. Returns `false` if the sync message was missing.
    async fn finish_unit(&mut self, number: u64, reports: Vec<ReportMessage>) -> Result<bool, LinkError> {
        let Some(open) = &mut self.open else {
            return Err(LinkError::Disconnected(CONNECTION_LOST.to_owned()));
        };
        for report in reports {
            open.dead_letters.put_report(&mut open.link, report).await?;
        }
        match &mut open.sync {
            Some(sync) => sync.replace(&mut open.link, number, &[]).await,
            None => Ok(true),
        }
    }

    async fn resolve_batch(
        &mut self,
        core: &CoreHandle,
        number: u64,
        committed: bool,
    ) -> Result<(), Interruption> {
        let source = self.settings.name.clone();
        let decide =
            |responder| Command::Source(SourceCommand::RemoteDecide { source, number, committed, responder });
        core.call(Lane::Completion, decide).await?;
        if let Some((_, counts)) = self.in_doubt.take().filter(|(batch, _)| committed && *batch == number) {
            self.control.count(&counts);
            self.control.edit(|report| report.batch = number);
        }
        Ok(())
    }

    /// Puts the batch's dead letters and exception reports in the unit of work. Returns the messages for
    /// which the queue manager refused them.
    async fn put_dead_letters(
        &mut self,
        deliveries: &mut VecDeque<Transfer>,
    ) -> Result<Vec<RefusedMessage>, LinkError> {
        let Some(open) = &mut self.open else {
            return Err(LinkError::Disconnected(CONNECTION_LOST.to_owned()));
        };
        let mut refused = Vec::new();
        for transfer in deliveries {
            let (reason, discard) = match &transfer.delivery {
                Delivery::DeadLetter(reason) => (*reason, false),
                Delivery::Discard(reason) => (*reason, true),
                _ => continue,
            };
            if open.handled.contains(&transfer.key) {
                continue;
            }
            let mut letter = crate::core::dead_letter(&transfer.original, None, reason);
            letter.explanation.clone_from(&transfer.explanation);
            letter.set_source(&self.settings.name);
            match open.dead_letters.put(&mut open.link, &letter, transfer.reporter, discard).await? {
                None => {
                    open.handled.insert(transfer.key);
                }
                // The queue manager has only ever had the segments of such a message.
                Some(Refusal { reason, refused_by: RefusalSource::DeadLetterQueue, .. })
                    if crate::refusal::is_too_long(reason)
                        && let Some(used) = &mut transfer.segments =>
                {
                    used.refused_letter_at = Some(open.link.q_mgr);
                    open.handled.insert(transfer.key);
                }
                Some(Refusal { reason, detail, refused_by }) => {
                    refused.push(RefusedMessage {
                        key: transfer.key,
                        reason,
                        detail,
                        temporary: RefusedBy::RemoteQueueManager(reason).is_temporary(),
                        refused_by,
                    });
                }
            }
        }
        Ok(refused)
    }
}
