//! The outbox task, which forwards waiting messages to a remote queue manager. Each unit of work includes a
//! sync message that lists exactly the entries it put (exactly-once.md#device-to-mq).
//!
//! ```text
//!  record batch (durable) ──> put each │ sync message (number, entries) │ MQCMIT ──> delete entries ──> next batch
//! ```
//!
//! After a disconnect, the sync message decides the outcome. If it is one batch ahead of the journal, the
//! entries it lists were put. If it is equal, they were not. If it is not visible, an earlier unit of work is
//! still open. If it was cleared while puts may have been in flight, an operator must decide.

mod asynchronous;
mod put;
mod set_aside;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mq_wire::{Ccsid, Reason};
use mqe::outbox::{OutboxEntry, TargetState};
use store::{BodyRef, Id, StoreError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::core::{
    BatchLimits, Command, CoreHandle, Lane, LocalOutcome, NextBatch, NextEntry, OutboxCommand, OutboxShared,
    Stopped, read,
};
use crate::remote::{
    Backoff, DeadLetterWriter, Link, LinkError, RemoteSettings, SyncDirection, SyncKey, SyncLookup,
    SyncQueue, UnitLimit,
};
use crate::schema::blocking::destination;
use crate::schema::{Blocked, BlockingMessage, human};
use crate::settings::PutsWhenStopped;
use crate::source::{
    DesiredState, Fallback, Optimisation, SourceControl, State, stop_or_pause_requested, wait_to_resume,
};

use asynchronous::Attempt;
use put::{Counts, EntryOutcome, PutResult};

/// Forwards the entries of an outbox to its queue manager.
pub(crate) struct OutboxTask {
    core: CoreHandle,
    settings: Arc<RemoteSettings>,
    /// The store's identity.
    store: [u8; 16],
    control: Arc<SourceControl>,
    shared: Arc<OutboxShared>,
    /// The maximum number of messages and bytes in a unit of work.
    limits: BatchLimits,
    stop: CancellationToken,
    backoff: Backoff,
    unit_limit: UnitLimit,
    asynchronous_puts: Fallback,
    open: Option<OpenConnection>,
    /// The reason why one device's puts are held back while others continue.
    deferral_reason: Option<String>,
    /// The number and counts of a batch whose MQCMIT has no known outcome.
    in_doubt: Option<(u64, Counts)>,
}

/// The state of an open connection.
struct OpenConnection {
    link: Link,
    /// Whether asynchronous puts were requested when the channel started.
    is_asynchronous: bool,
    sync: SyncQueue,
    dead_letters: DeadLetterWriter,
    /// Cancelled when the core restarts. The outbox must then be reconciled with the sync message again.
    core_restarted: CancellationToken,
}

/// The reason why the task stops forwarding batches.
enum Interruption {
    /// The core is restarting after a journal failure.
    Recovery,
    Operator,
    Retry(String),
    Stop(String),
}

impl From<Stopped> for Interruption {
    fn from(_: Stopped) -> Self {
        Self::Recovery
    }
}

impl OutboxTask {
    pub(crate) fn new(
        core: CoreHandle,
        settings: Arc<RemoteSettings>,
        store: [u8; 16],
        control: Arc<SourceControl>,
        shared: Arc<OutboxShared>,
        limits: BatchLimits,
        stop: CancellationToken,
    ) -> Self {
        let backoff = Backoff::new(&settings.name, &store);
        let asynchronous_puts =
            Fallback::new(Optimisation::AsynchronousPuts, settings.asynchronous_puts, Arc::clone(&control));
        Self {
            core,
            settings,
            store,
            control,
            shared,
            limits,
            stop,
            backoff,
            unit_limit: UnitLimit::default(),
            asynchronous_puts,
            open: None,
            deferral_reason: None,
            in_doubt: None,
        }
    }

    /// Runs until the service stops.
    pub(crate) async fn run(mut self) {
        let mut desired = self.control.watch();
        loop {
            let current = *desired.borrow_and_update();
            let refuses = self.settings.puts_when_stopped == PutsWhenStopped::Refuse;
            self.shared.closed.store(refuses && current == DesiredState::Stop, Ordering::Release);
            let interruption = match current {
                DesiredState::Run => {
                    let stop = self.stop.clone();
                    tokio::select! {
                        biased;
                        () = stop.cancelled() => break,
                        interruption = self.run_once(&mut desired) => interruption,
                    }
                }
                DesiredState::Pause => {
                    self.control.set_by_operator(State::Paused);
                    Interruption::Stop(String::new())
                }
                DesiredState::Stop => {
                    self.close().await;
                    self.control.set_by_operator(State::Stopped);
                    Interruption::Stop(String::new())
                }
            };
            let until = match interruption {
                Interruption::Recovery => {
                    // The restarted core has no record of the open unit of work, so close the socket to back
                    // it out.
                    self.open = None;
                    continue;
                }
                Interruption::Operator => continue,
                Interruption::Retry(detail) => {
                    self.open = None;
                    let at = clock::instant() + self.backoff.next();
                    self.control.set(State::Retrying, Some(detail), Some(at));
                    Some(at)
                }
                Interruption::Stop(detail) => {
                    if current == DesiredState::Run {
                        self.close().await;
                        self.control.set(State::Stopped, Some(detail), None);
                    }
                    None
                }
            };
            if !wait_to_resume(until, &mut desired, &self.stop).await {
                break;
            }
        }
        self.close().await;
    }

    async fn run_once(&mut self, desired: &mut watch::Receiver<DesiredState>) -> Interruption {
        // The core has stopped, so the service is shutting down.
        let Ok(core) = self.core.live_connection().await else { return Interruption::Stop(String::new()) };
        tokio::select! {
            biased;
            () = core.wait_for_journal_failure() => Interruption::Recovery,
            interruption = self.forward_batches(&core, desired) => interruption.err().unwrap_or(Interruption::Operator),
        }
    }

    /// Forwards batches until an error or an operator interrupts.
    async fn forward_batches(
        &mut self,
        core: &CoreHandle,
        desired: &mut watch::Receiver<DesiredState>,
    ) -> Result<(), Interruption> {
        loop {
            if *desired.borrow() != DesiredState::Run {
                return Ok(());
            }
            // An unresponsive queue manager must not block an operator's request.
            tokio::select! {
                biased;
                () = stop_or_pause_requested(desired) => return Ok(()),
                ready = self.ensure_connected(core) => ready?,
            }
            let batch = self.next_batch(core).await?;
            if batch.retry_at.is_none() {
                self.deferral_reason = None;
                self.control.blocking.clear();
            }
            self.control.set(State::Running, self.deferral_reason.clone(), None);
            if batch.entries.is_empty() {
                if batch.retry_at.is_none()
                    && let Some(request) = self.control.blocking.take_request(|_| true)
                {
                    request.refuse("it has left the outbox");
                }
                let probe_at = clock::instant() + PROBE_EVERY;
                tokio::select! {
                    biased;
                    () = stop_or_pause_requested(desired) => return Ok(()),
                    () = self.shared.wakeup.notified() => {}
                    () = clock::sleep_until(batch.retry_at) => {}
                    () = clock::sleep_until(Some(probe_at)) => self.probe().await?,
                }
                continue;
            }
            core.wait_durable(Some(batch.after_durable)).await.map_err(|_| Interruption::Recovery)?;
            let messages = batch.entries.len();
            self.in_doubt = None;
            let outcome = self.put_batch(core, batch).await?;
            if self.in_doubt.is_none() && (outcome.is_err() || self.deferral_reason.is_some()) {
                let command = OutboxCommand::NothingInDoubt { source: self.settings.name.clone() };
                core.send(Lane::Completion, Command::Outbox { command }).await?;
            }
            if let Err(failure) = outcome {
                self.unit_limit.record_failure(&self.settings.name, &failure, messages);
                self.asynchronous_puts.record_failure(failure.description());
                return Err(Interruption::Retry(failure.description().to_owned()));
            }
        }
    }

    /// Checks that the queue manager is still reachable, which an idle outbox would not notice otherwise.
    async fn probe(&mut self) -> Result<(), Interruption> {
        let Some(OpenConnection { link, sync, .. }) = &mut self.open else { return Ok(()) };
        sync.depth(link)
            .await
            .map(drop)
            .map_err(|failure| Interruption::Retry(failure.description().to_owned()))
    }

    async fn next_batch(&self, core: &CoreHandle) -> Result<NextBatch, Interruption> {
        let source = self.settings.name.clone();
        let messages_max = self.unit_limit.apply(self.limits.messages_max);
        let bytes_max = self.limits.bytes_max as u64;
        let next = |responder| Command::Outbox {
            command: OutboxCommand::Next { source, messages_max, bytes_max, responder },
        };
        Ok(core.call(Lane::Completion, next).await?)
    }

    /// Puts a batch in one unit of work.
    async fn put_batch(
        &mut self,
        core: &CoreHandle,
        batch: NextBatch,
    ) -> Result<Result<(), LinkError>, Interruption> {
        let Some(open) = &mut self.open else {
            return Ok(Err(LinkError::Disconnected("no connection".to_owned())));
        };
        let source = &self.settings.name;
        // `held` has the ordering keys for which an entry was deferred, so that later entries with the same
        // key wait.
        let (mut completed, mut held, mut counts) = (Vec::new(), BTreeSet::new(), Counts::default());
        let mut entries = batch.entries;
        let messages = entries.len() as u64;
        let ordering_keys = BTreeSet::from_iter(entries.iter().map(|entry| entry.ordering_key));
        let fallback = &mut self.asynchronous_puts;
        let attempt = match open.put_asynchronously(&self.settings, &self.control, fallback, &entries).await {
            Ok(attempt) => attempt,
            Err(failure) => return Ok(Err(failure)),
        };
        if attempt == Attempt::Put {
            completed.extend(entries.drain(..).map(|entry| entry.id));
            completed.iter().for_each(|_| counts.add(EntryOutcome::Forwarded));
        }
        for NextEntry { id, body, ordering_key, is_device_waiting, is_withdrawn } in entries {
            self.control.record_progress(Duration::ZERO);
            if held.contains(&ordering_key) {
                continue;
            }
            let entry = match read_entry(body).await {
                Ok(entry) => entry,
                Err(detail) => {
                    let description = format!(
                        "entry {id} of the outbox for {source} is unreadable and blocks its device's \
                         puts: {detail}; restore it from a backup (`mqe-gateway store restore`), or discard \
                         it with `mqe-gateway sources discard {source} {id}`"
                    );
                    self.deferral_reason = Some(description.clone());
                    core.send(Lane::Control, Command::Damaged { id, description }).await?;
                    defer_device_entries(core, source, id).await?;
                    held.insert(ordering_key);
                    continue;
                }
            };
            // Earlier batches are settled, and this one has not put the entry, so no queue manager has it.
            if is_withdrawn {
                put::discard_withdrawn(core, source.clone(), id, entry).await?;
                continue;
            }
            if let Some(request) = self.control.blocking.take_request(|requested| requested == id.to_string())
                && set_aside::set_aside(core, &self.control, id, &entry, request).await?
            {
                continue;
            }
            let device = entry.device;
            let (queue, q_mgr) = set_aside::blocked_destination(&entry);
            let (reason, detail) = match open.put(&self.settings, &entry, is_device_waiting).await {
                Ok(PutResult::Done(completion)) => {
                    counts.add(completion);
                    if !matches!(completion, EntryOutcome::Forwarded) {
                        put::free_claims(core, &entry).await?;
                    }
                    completed.push(id);
                    continue;
                }
                Ok(PutResult::Deferred(reason)) => {
                    (reason, format!("the destination cannot accept it now: {reason}"))
                }
                Ok(PutResult::Refused(reason, detail)) => {
                    match resolve_locally(core, source, id, reason, entry).await? {
                        Ok(local_outcome) => {
                            tracing::warn!(source, %id, %queue, %reason, why = detail, ended = ?local_outcome, "outbox message permanently refused by the queue manager");
                            self.control.edit(|report| put::count_local_outcome(local_outcome, report));
                            continue;
                        }
                        Err(local_reason) => (
                            reason,
                            format!(
                                "refused remotely with {reason} ({detail}), and locally with {local_reason}"
                            ),
                        ),
                    }
                }
                Err(failure) => return Ok(Err(failure)),
            };
            tracing::info!(source, %id, %queue, why = detail, "outbox entry deferred");
            self.deferral_reason = Some(format!("puts to {queue} are blocked: {detail}"));
            let blocking = BlockingMessage {
                id: id.to_string(),
                blocks: Blocked::Outbox,
                source: Some(source.clone()),
                device: device.map(|device| device.to_string()),
                destination: destination(queue, q_mgr),
                reason: reason.0,
                why: detail,
                last_attempt_ms: clock::now().wall_ms,
            };
            self.control.blocking.insert(ordering_key, blocking);
            defer_device_entries(core, source, id).await?;
            held.insert(ordering_key);
        }
        self.control.blocking.remove(ordering_keys.difference(&held).copied());
        if completed.is_empty() {
            return Ok(open.link.connection.back().await.map_err(LinkError::from));
        }
        match open.sync.replace(&mut open.link, batch.number, &completed).await {
            Ok(true) => {}
            Ok(false) => {
                return Ok(Err(LinkError::Disconnected(
                    "the sync message is missing; its queue may have been cleared".to_owned(),
                )));
            }
            Err(failure) => return Ok(Err(failure)),
        }
        open.dead_letters.count_dropped(core).await?;
        match open.link.connection.commit().await.map_err(LinkError::from) {
            Ok(()) => open.sync.record_commit(),
            // Whatever the error, the sync message shows the outcome after reconnecting.
            Err(failure) => {
                self.in_doubt = Some((batch.number, counts));
                return Ok(Err(failure));
            }
        }
        self.backoff.reset();
        self.unit_limit.record_commit();
        self.asynchronous_puts.record_commit();
        if let Attempt::Refused(reason) = attempt
            && counts.put == messages
        {
            self.asynchronous_puts
                .suspend(&format!("only the asynchronous put was refused, with reason {reason}"));
        }
        let number = batch.number;
        self.control.add_remote_dead_letters(counts.dead_lettered);
        complete_batch(core, source, number, completed).await?;
        self.count(number, &counts);
        Ok(Ok(()))
    }

    /// Counts a committed batch.
    fn count(&self, number: u64, counts: &Counts) {
        self.control.edit(|report| {
            counts.add_to_report(report);
            report.batch = number;
        });
    }

    /// Connects and resolves the last batch, unless already connected.
    async fn ensure_connected(&mut self, core: &CoreHandle) -> Result<(), Interruption> {
        let is_asynchronous = self.asynchronous_puts.allows_optimisation();
        if is_asynchronous && self.open.as_ref().is_some_and(|open| !open.is_asynchronous) {
            // A suspension has ended, and only a new channel can negotiate asynchronous puts.
            self.close().await;
        }
        // A recovery during a pause may have lost the record of the last batch.
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.link.connection.is_usable() && !open.core_restarted.is_cancelled())
        {
            return Ok(());
        }
        self.open = None;
        self.asynchronous_puts.record_backout();
        let source = self.settings.name.clone();
        let restored =
            |responder| Command::Outbox { command: OutboxCommand::RestoreNotice { source, responder } };
        if let Some(detail) = core.call(Lane::Control, restored).await? {
            return Err(Interruption::Stop(detail));
        }
        self.control.set(State::Starting, None, None);
        let mut link = Link::connect(&self.settings, is_asynchronous)
            .await
            .map_err(|error| Interruption::Retry(error.to_string()))?;
        self.control.edit(|report| {
            report.queue_manager = link.q_mgr.to_string();
            report.address.clone_from(&link.address);
        });
        core.source_connected(&self.settings.name, link.q_mgr, &link.q_mgr_id)
            .await?
            .map_err(|clash| Interruption::Stop(clash.to_string()))?;
        let Some(queue) = self.settings.sync_queue else {
            return Err(Interruption::Stop("exactly-once puts require a sync queue".to_owned()));
        };
        let source = self.settings.name.clone();
        let key = SyncKey { store: self.store, source, direction: SyncDirection::Outbox };
        let sync = SyncQueue::open(&mut link, queue, key).await;
        let mut sync = sync.map_err(|failure| Interruption::Retry(failure.description().to_owned()))?;
        self.recover(core, &mut link, &mut sync).await?;
        let dead_letters = DeadLetterWriter::new(
            self.settings.dead_letter_queue.or(link.dead_letter_queue),
            core,
            self.settings.explain_dead_letters,
        );
        self.open = Some(OpenConnection {
            link,
            is_asynchronous,
            sync,
            dead_letters,
            core_restarted: core.journal_failure_token(),
        });
        Ok(())
    }

    async fn recover(
        &mut self,
        core: &CoreHandle,
        link: &mut Link,
        sync: &mut SyncQueue,
    ) -> Result<(), Interruption> {
        let source = self.settings.name.clone();
        let state = |responder| Command::Outbox { command: OutboxCommand::State { source, responder } };
        let TargetState { q_mgr_id, committed, in_flight } = core.call(Lane::Control, state).await?;
        let name = &self.settings.name;
        if !q_mgr_id.is_empty() && q_mgr_id != link.q_mgr_id {
            return Err(Interruption::Stop(format!(
                "the queue manager is {}, but the last batch was with {q_mgr_id}; if it was replaced, \
                 run `sources start {name} --new-queue-manager`",
                link.q_mgr_id
            )));
        }
        let retry = |failure: LinkError| Interruption::Retry(failure.description().to_owned());
        match sync.find(link).await.map_err(retry)? {
            SyncLookup::Message { number, entries } if number == committed + 1 => {
                tracing::info!(source = name, batch = number, "the queue manager had committed the batch");
                complete_batch(core, name, number, entries).await?;
                if let Some((_, counts)) = self.in_doubt.take().filter(|(batch, _)| *batch == number) {
                    self.count(number, &counts);
                }
                Ok(())
            }
            SyncLookup::Message { number, .. } if number == committed => {
                if q_mgr_id.is_empty() {
                    self.begin(core, link, number).await?;
                }
                Ok(())
            }
            SyncLookup::Message { number, .. } => Err(Interruption::Stop(format!(
                "the sync message has batch {number}, but the store has {committed}; cannot recover: the \
                 store is an older copy, or another gateway uses the same name"
            ))),
            SyncLookup::Foreign => Err(Interruption::Stop(
                "the sync message belongs to a different store; check whether the store was copied or \
                 another gateway uses the same name"
                    .to_owned(),
            )),
            SyncLookup::UncommittedChanges => {
                let detail = "recovery is waiting for an earlier unit of work to finish";
                Err(Interruption::Retry(detail.to_owned()))
            }
            SyncLookup::None => {
                if !q_mgr_id.is_empty() && !in_flight.is_empty() {
                    return Err(Interruption::Stop(format!(
                        "the sync message was cleared while {} in flight; check whether they \
                         reached {}, then run `sources start {name} --outbox drained` if they did, or \
                         `--outbox again` if not",
                        human::count_with(in_flight.len(), "put was", "puts were"),
                        link.q_mgr
                    )));
                }
                sync.replace(link, committed, &[]).await.map_err(retry)?;
                link.connection.commit().await.map_err(|error| retry(error.into()))?;
                sync.record_commit();
                self.begin(core, link, committed).await
            }
        }
    }

    async fn begin(&self, core: &CoreHandle, link: &Link, number: u64) -> Result<(), Interruption> {
        let (source, q_mgr_id) = (self.settings.name.clone(), link.q_mgr_id.clone());
        let begin = |responder| Command::Outbox {
            command: OutboxCommand::Begin { source, q_mgr_id, number, responder },
        };
        let after_durable = core.call(Lane::Completion, begin).await?;
        core.wait_durable(Some(after_durable)).await.map_err(|_| Interruption::Recovery)
    }

    /// Closes the connection. Backs out first, because MQDISC would commit an open unit of work.
    async fn close(&mut self) {
        let Some(OpenConnection { mut link, .. }) = self.open.take() else { return };
        if link.connection.is_usable() && link.connection.back().await.is_ok() {
            let _ = tokio::time::timeout(DISCONNECT_TIMEOUT, link.connection.disconnect()).await;
        }
    }
}

/// The interval at which an idle connection is probed.
const PROBE_EVERY: Duration = Duration::from_secs(10);
/// The timeout for MQDISC.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason an outbox entry is unreadable.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Decode(#[from] mqe::DecodeError),
}

/// Reads an outbox entry from its record.
async fn read_entry(body: BodyRef) -> Result<OutboxEntry, ReadError> {
    let record = read(body).await?;
    let entry = OutboxEntry::from_record(&record.envelope, record.body)?;
    let mut message = entry.message.with_file(record.file);
    // Do not default to the queue manager's character set, which may be EBCDIC, if the device names none.
    if message.descriptor.ccsid == Ccsid::Q_MGR {
        let is_utf_8 = str::from_utf8(&message.payload).is_ok();
        message.descriptor.ccsid = if is_utf_8 { Ccsid::UTF_8 } else { Ccsid::LATIN_1 };
    }
    Ok(OutboxEntry { message, ..entry })
}

async fn defer_device_entries(core: &CoreHandle, source: &str, id: Id) -> Result<(), Interruption> {
    let command = OutboxCommand::Hold { source: source.to_owned(), id };
    Ok(core.send(Lane::Completion, Command::Outbox { command }).await?)
}

/// Asks the core to resolve an entry that can never be put remotely. The inner error is the reason why it
/// must stay in the outbox.
async fn resolve_locally(
    core: &CoreHandle,
    source: &str,
    id: Id,
    reason: Reason,
    entry: OutboxEntry,
) -> Result<Result<LocalOutcome, Reason>, Interruption> {
    let (source, entry) = (source.to_owned(), Box::new(entry));
    let local_outcome = |responder| Command::Outbox {
        command: OutboxCommand::Undelivered { source, id, reason, entry, responder },
    };
    Ok(core.call(Lane::Completion, local_outcome).await?)
}

async fn complete_batch(
    core: &CoreHandle,
    source: &str,
    number: u64,
    ids: Vec<Id>,
) -> Result<(), Interruption> {
    let source = source.to_owned();
    let completion =
        |responder| Command::Outbox { command: OutboxCommand::Committed { source, number, ids, responder } };
    // No need to wait for the disk here: the next batch is recorded after this, and is awaited before any
    // further put.
    core.call(Lane::Completion, completion).await?;
    Ok(())
}
