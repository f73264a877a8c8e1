//! A device's background task, which connects the protocol state machine, the store, the socket and the
//! application's calls.
//!
//! Each iteration handles an event, collects the state machine's actions, and stores all resulting records in
//! one write. It then notifies the state machine and the callers, and sends the output.

mod crashes;
mod downloads;
mod full_disk;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::Reason;
use mqe::device_end::{
    Action, CloseReason, Device as StateMachine, DeviceRecord, DeviceSettings, PersistToken,
};
use mqe::frame::{ErrorCode, MessageHead, PutOutcome};
use mqe::{DeviceId, DeviceMessage, Sequence, Uid};
use mqe_tls::Connector;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::link::{
    Link, LinkEvent, Output, Peer, Relay, RetryDelayTracker, SocketFactory, SuspectAddresses, entries,
};
use super::refused::RefusedPuts;
use super::status::increment;
use super::storage::{DeviceStore, Entry};
use super::{
    Delivery, DeviceError, DeviceOptions, DownloadOptions, DownloadProgress, ForwardProxy, NewPut,
    ReceiveMode, Received, RefusedPut, Status, Traffic,
};
use downloads::Downloads;

/// The number of consecutive connections that may be fenced, that is, taken over by another connection of the
/// same device, before this becomes a fatal error. Some fencing is tolerated, because the HELLO of a broken
/// connection can reach the gateway after that of its replacement.
const FENCED_MAX: u32 = 10;

/// The interval, in unanswered attempts, at which the device dials the configured address instead of the one
/// from a REDIRECT. If the new gateway's address has changed, the old gateway can redirect again.
const FALL_BACK_EVERY: u32 = 4;

/// A request from the application.
#[derive(Debug)]
pub(super) enum Command {
    /// Atomically marks messages as used and puts others.
    Change { used: Vec<Uid>, puts: Vec<NewPut>, reply: oneshot::Sender<Vec<Sequence>> },
    /// With [`ReceiveMode::Ask`]: decides on a message. The reply is whether the message was still undecided.
    Decide { uid: Uid, decision: Decision, reply: oneshot::Sender<bool> },
    /// Sets the token for later connections.
    SetToken { token: Bytes, reply: oneshot::Sender<()> },
    /// Lists the refused puts in the store.
    ListRefused { reply: oneshot::Sender<Vec<RefusedPut>> },
}

/// The application's decision on a message.
#[derive(Debug, Clone, Copy)]
pub(super) enum Decision {
    Accept,
    Reject(Reason),
    Release,
    Defer(Duration),
}

/// The entries to write in one iteration, and the notifications to send once they are durable.
#[derive(Debug, Default)]
struct PendingWrite {
    entries: Vec<Entry>,
    tokens: Vec<PersistToken>,
    stored: Vec<Uid>,
    /// The number of messages in `stored` that the gateway had sent before.
    resent: usize,
    /// The number of messages in `deliveries` that were downloaded.
    downloads: usize,
    deliveries: Vec<Delivery>,
    put_outcomes: Vec<(Sequence, PutOutcome)>,
    changes: Vec<(oneshot::Sender<Vec<Sequence>>, Vec<Sequence>)>,
    decisions: Vec<oneshot::Sender<bool>>,
}

impl PendingWrite {
    /// Returns whether the application is waiting for new puts, and no received message depends on this write.
    fn has_only_new_puts(&self) -> bool {
        let has_used = self.entries.iter().any(|entry| matches!(entry, Entry::Used(_)));
        !self.changes.is_empty() && self.stored.is_empty() && !has_used
    }
}

pub(super) struct Driver<S> {
    options: DeviceOptions,
    id: DeviceId,
    transport: Transport,
    protocol: StateMachine,
    store: S,
    downloads: Downloads,
    link: Link,
    output: Output,
    pending: PendingWrite,
    /// The messages of this connection that await the application's decision, as they would be recorded.
    undecided: BTreeMap<Uid, (MessageHead, Bytes, Bytes)>,
    /// Whether the state machine must be recreated from the store, because undecided messages were lost with
    /// their connection. The new one has never seen them, as after a crash.
    needs_reset: bool,
    /// Whether this connection has left a decision to the application, or has loaded a download.
    is_at_risk: bool,
    /// Whether this run has answered a WELCOME, and so has told the gateway how the previous one ended.
    has_resumed: bool,
    /// Whether `options.token` has changed since the latest connection was made.
    has_new_token: bool,
    /// The number of stored messages delivered to the application since the device was opened.
    delivered_count: u64,
    /// Whether the gateway has no more messages and `get_wait` is zero, so that this connection requests no
    /// more.
    drained: bool,
    connections: u64,
    /// The number of failed connections since the device was last ready.
    failures: u32,
    fenced_count: u32,
    /// Whether this connection is to the configured address although a REDIRECT named another.
    using_fallback_address: bool,
    /// The number of connection attempts since a gateway last responded.
    unanswered_attempts: u32,
    suspect_addresses: SuspectAddresses,
    /// The remote address of the last connection.
    peer: Option<Peer>,
    /// The number of addresses in the list that was dialled last.
    address_count: usize,
    refusals: RetryDelayTracker,
    status: Status,
    commands: mpsc::Receiver<Box<Command>>,
    inbox: mpsc::UnboundedSender<Box<Delivery>>,
    outcomes: mpsc::UnboundedSender<(Sequence, PutOutcome)>,
    status_sender: watch::Sender<Status>,
    long_put_parts: Arc<AtomicU64>,
}

/// The means by which a device connects.
#[doc(hidden)]
#[derive(Default)]
#[non_exhaustive]
#[expect(missing_debug_implementations, reason = "a relay is a closure")]
pub struct Transport {
    pub tls: Option<Connector>,
    pub proxy: Option<ForwardProxy>,
    pub relay: Option<Relay>,
    pub sockets: Option<SocketFactory>,
    pub traffic: Arc<Traffic>,
    /// Whether a refused put stays in the store.
    pub keeps_refused: bool,
}

/// The driver's ends of the channels to the application.
pub(super) struct Channels {
    pub(super) commands: mpsc::Receiver<Box<Command>>,
    pub(super) inbox: mpsc::UnboundedSender<Box<Delivery>>,
    pub(super) outcomes: mpsc::UnboundedSender<(Sequence, PutOutcome)>,
    pub(super) status_sender: watch::Sender<Status>,
    pub(super) progress: watch::Sender<Option<DownloadProgress>>,
    pub(super) long_put_parts: Arc<AtomicU64>,
}

impl<S: DeviceStore> Driver<S> {
    pub(super) fn new(
        id: DeviceId,
        options: DeviceOptions,
        downloads: DownloadOptions,
        transport: Transport,
        store: S,
        Channels { commands, inbox, outcomes, status_sender, progress, long_put_parts }: Channels,
    ) -> Self {
        let protocol = new_protocol(&options, downloads, &store).with_id(id);
        let delivered_count = store.content().unused().len() as u64;
        let mut driver = Self {
            options,
            id,
            transport,
            protocol,
            downloads: Downloads::new(downloads, store.download_store(), progress),
            store,
            link: Link::Waiting(Instant::now()),
            output: Output::default(),
            pending: PendingWrite::default(),
            undecided: BTreeMap::new(),
            needs_reset: false,
            is_at_risk: false,
            has_resumed: false,
            has_new_token: false,
            delivered_count,
            drained: false,
            connections: 0,
            failures: 0,
            fenced_count: 0,
            using_fallback_address: false,
            unanswered_attempts: 0,
            suspect_addresses: SuspectAddresses::default(),
            peer: None,
            address_count: 1,
            refusals: RetryDelayTracker::default(),
            status: Status::default(),
            commands,
            inbox,
            outcomes,
            status_sender,
            long_put_parts,
        };
        driver.update_status();
        driver
    }

    /// Takes a box, because a future holds two copies of an argument that it takes by value.
    pub(super) async fn run(mut self: Box<Self>) {
        if let Err(error) = self.drive().await {
            tracing::debug!(device = %self.options.name, %error, "device ended");
            if matches!(error, DeviceError::State(_)) {
                // After an orderly close, the gateway would count an unstored message as a failed delivery.
                self.link.reset_on_close();
            }
            self.status.error = Some(error);
            self.status.ready = false;
            self.publish_status();
        }
    }

    async fn drive(&mut self) -> Result<(), DeviceError> {
        // Rarely used futures are boxed, to keep the task of an idle device small.
        Box::pin(self.recover()).await?;
        loop {
            self.process_actions().await?;
            if self.output.is_empty() && self.protocol.continue_put(now()) {
                increment(&self.long_put_parts, 1);
            }
            while let Some(bytes) = self.protocol.poll_output() {
                self.output.push(bytes);
            }
            let timeout = self.protocol.poll_timeout().map(Instant::from_std);
            tokio::select! {
                command = self.commands.recv() => match command {
                    None => {
                        Box::pin(self.close()).await;
                        return Ok(());
                    }
                    Some(command) => self.handle_commands(*command),
                },
                event = self.link.event(&mut self.output) => self.handle_link(event),
                () = sleep_until(timeout) => self.protocol.handle_timeout(now()),
            }
        }
    }

    fn handle_link(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Dial => {
                let mut redirected = self.protocol.state().address.clone();
                self.unanswered_attempts = self.unanswered_attempts.wrapping_add(1);
                let is_fallback_due = self.unanswered_attempts.is_multiple_of(FALL_BACK_EVERY);
                self.using_fallback_address = redirected.take_if(|_| is_fallback_due).is_some();
                let address = redirected.unwrap_or_else(|| self.options.route.address(self.connections));
                self.connections += 1;
                self.address_count = entries(&address).count();
                self.link = Link::dial(
                    address,
                    self.transport.tls.clone(),
                    self.transport.proxy.clone(),
                    self.transport.sockets,
                    self.suspect_addresses.clone(),
                    self.options.connect_timeout,
                );
            }
            LinkEvent::Connected(peer) => {
                if let Some(relay) = &self.transport.relay {
                    self.link.pass_through(relay);
                }
                self.peer = Some(peer);
                increment(&self.options.counts.connections, 1);
                increment(&self.transport.traffic.connections, 1);
                self.drained = false;
                if std::mem::take(&mut self.has_new_token) {
                    self.reset_protocol();
                }
                self.protocol.set_retracts_failure(!self.may_have_crashed_on_message());
                self.protocol.connected(now());
            }
            LinkEvent::Broken(error) => self.on_disconnect(error.to_string(), None),
            LinkEvent::Progress => {
                let protocol = &mut self.protocol;
                let read = self.link.read(|bytes| {
                    increment(&self.transport.traffic.received_bytes, bytes.len());
                    protocol.handle_bytes(now(), bytes);
                });
                if let Err(error) = read {
                    self.on_disconnect(error.to_string(), None);
                }
            }
        }
    }

    /// Handles a lost connection, and schedules a reconnect after a delay.
    fn on_disconnect(&mut self, trouble: String, retry_after: Option<Duration>) {
        if matches!(self.link, Link::Up(_) | Link::Relayed(..)) {
            increment(&self.options.counts.breaks, 1);
        }
        tracing::debug!(device = %self.options.name, trouble, "connection over");
        self.protocol.disconnected();
        self.output.clear();
        self.downloads.interrupt();
        self.is_at_risk = false;
        for uid in std::mem::take(&mut self.undecided).into_keys() {
            self.downloads.keep_for_redelivery(uid);
            self.needs_reset = true;
        }
        let pause = match retry_after {
            Some(delay) => self.refusals.add(delay, self.address_count).unwrap_or(self.options.pause_first),
            None => self.backoff(),
        };
        self.failures = self.failures.saturating_add(1);
        self.link = Link::Waiting(Instant::now() + pause);
        self.status.ready = false;
        self.status.trouble = Some(trouble);
    }

    /// Returns the reconnect delay: exponential backoff with jitter, so that devices do not all reconnect at
    /// once after a gateway restart.
    fn backoff(&self) -> Duration {
        let doubled = self.options.pause_first.saturating_mul(1 << self.failures.min(16));
        let longest = doubled.min(self.options.pause_max);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.options.name.trimmed());
        hasher.update(&self.connections.to_be_bytes());
        longest.mul_f64(0.5 + f64::from(hasher.finalize()) / f64::from(u32::MAX) / 2.0)
    }

    /// Handles all queued commands, so that their records are written together.
    fn handle_commands(&mut self, first: Command) {
        let mut next = Some(first);
        while let Some(command) = next {
            match command {
                Command::Change { used, puts, reply } => self.stage_change(used, puts, reply),
                Command::Decide { uid, decision, reply } => self.decide(uid, decision, reply),
                Command::SetToken { token, reply } => {
                    self.has_new_token |= token != self.options.token;
                    self.options.token = token;
                    let _ = reply.send(());
                }
                Command::ListRefused { reply } => _ = reply.send(self.store.content().refused.list()),
            }
            next = self.commands.try_recv().ok().map(|command| *command);
        }
    }

    fn stage_change(&mut self, used: Vec<Uid>, puts: Vec<NewPut>, reply: oneshot::Sender<Vec<Sequence>>) {
        if !used.is_empty() {
            self.pending.entries.push(Entry::Used(used));
        }
        let put = |NewPut { queue, queue_manager, message }| {
            self.protocol.put(now(), queue, queue_manager, &message)
        };
        let sequences = puts.into_iter().map(put).collect();
        self.pending.changes.push((reply, sequences));
    }

    fn decide(&mut self, uid: Uid, decision: Decision, reply: oneshot::Sender<bool>) {
        let Some((head, envelope, payload)) = self.undecided.remove(&uid) else {
            // The caller may have stopped waiting.
            let _ = reply.send(false);
            return;
        };
        if matches!(decision, Decision::Release | Decision::Defer(_)) {
            self.downloads.keep_for_redelivery(uid);
        }
        match decision {
            Decision::Accept => self.stage_message(head, envelope, payload),
            Decision::Reject(reason) => self.protocol.reject(now(), uid, reason),
            Decision::Release => self.protocol.release(now(), uid),
            Decision::Defer(delay) => self.protocol.defer(now(), uid, delay),
        }
        self.pending.decisions.push(reply);
    }

    /// Adds the message and the record of its receipt to the same write.
    fn stage_message(&mut self, head: MessageHead, envelope: Bytes, payload: Bytes) {
        let MessageHead { uid, deliveries, resent, .. } = head;
        self.pending.resent += usize::from(resent);
        self.pending.entries.push(Entry::Record(DeviceRecord::Noted { uid, envelope, payload }));
        self.pending.entries.push(Entry::Deliveries(uid, deliveries));
        self.pending.stored.push(uid);
        self.delivered_count += 1;
        self.fenced_count = 0;
    }

    /// Performs the state machine's actions until there are none left.
    async fn process_actions(&mut self) -> Result<(), DeviceError> {
        loop {
            if self.using_fallback_address && self.protocol.is_ready() {
                self.protocol.set_address(None);
            }
            while let Some(action) = self.protocol.poll_action() {
                self.apply(action)?;
            }
            if let Some(event) = self.protocol.poll_download() {
                Box::pin(self.handle_download(event)).await?;
                continue;
            }
            if self.can_request() {
                self.protocol.ask(now());
            }
            self.store_risk().await?;
            let pending = std::mem::take(&mut self.pending);
            let is_idle = pending.entries.is_empty();
            if pending.has_only_new_puts() && !is_idle {
                // The caller of `put` gets the error of a full disk, and can refuse its own work.
                self.store.write(pending.entries).await?;
            } else if !is_idle {
                self.write_with_retries(pending.entries).await?;
            }
            self.delete_obsolete_payloads().await;
            let counts = &self.options.counts;
            increment(&counts.stored, pending.stored.len());
            increment(&counts.resent, pending.resent);
            increment(&counts.put, pending.changes.iter().map(|(_, sequences)| sequences.len()).sum());
            let now = now();
            pending.tokens.into_iter().for_each(|token| self.protocol.persisted(now, token));
            pending.stored.into_iter().for_each(|uid| self.protocol.stored(now, uid));
            if std::mem::take(&mut self.needs_reset) {
                self.reset_protocol();
            }
            // Send the outcomes before updating the status, so that a caller that sees no open puts finds all
            // of them.
            for outcome in pending.put_outcomes {
                let _ = self.outcomes.send(outcome);
            }
            self.update_status();
            // Deliver the messages and replies after updating the status, so that their receivers see the new
            // status. A receiver may have been dropped.
            for delivery in pending.deliveries {
                let _ = self.inbox.send(Box::new(delivery));
            }
            for (reply, sequences) in pending.changes {
                let _ = reply.send(sequences);
            }
            for reply in pending.decisions {
                let _ = reply.send(true);
            }
            if is_idle {
                return Ok(());
            }
        }
    }

    fn apply(&mut self, action: Action) -> Result<(), DeviceError> {
        match action {
            Action::Persist { token, records } => {
                for record in &records {
                    match record {
                        DeviceRecord::Forgotten(uids) => {
                            increment(&self.options.counts.confirmed, uids.len());
                        }
                        DeviceRecord::RefusalAnswered { .. } => increment(&self.options.counts.refused, 1),
                        DeviceRecord::Resuming { .. } => self.has_resumed = true,
                        _ => {}
                    }
                }
                self.pending.entries.extend(records.into_iter().map(Entry::Record));
                self.pending.tokens.push(token);
            }
            Action::Deliver { head, envelope, payload } => self.on_delivery(head, envelope, payload),
            Action::PutDecided { sequence, outcome } => {
                self.fenced_count = 0;
                let counts = &self.options.counts;
                match outcome {
                    PutOutcome::Taken => increment(&counts.taken, 1),
                    PutOutcome::Refused(_) => increment(&counts.put_refused, 1),
                    PutOutcome::Busy(_) => {}
                }
                if let PutOutcome::Refused(reason) = outcome
                    && self.transport.keeps_refused
                {
                    // The record of the outcome is already staged.
                    self.pending.entries.insert(0, RefusedPuts::entry(sequence, reason));
                }
                self.pending.put_outcomes.push((sequence, outcome));
            }
            Action::Empty => {
                self.fenced_count = 0;
                self.status.empty += 1;
                self.downloads.abandon_idle();
                self.drained = self.options.get_wait.is_zero();
            }
            Action::Ended { why: reason, retry_after } => {
                match (&reason, self.peer.clone()) {
                    (CloseReason::Gateway { code, text }, _) => {
                        self.check_refusal(*code, text, retry_after)?;
                    }
                    (CloseReason::Silent, Some(peer)) => self.suspect_addresses.add(peer),
                    _ => {}
                }
                self.on_disconnect(reason.to_string(), retry_after);
            }
        }
        Ok(())
    }

    /// Recreates the state machine from the store. All staged entries must be durable.
    fn reset_protocol(&mut self) {
        self.protocol = new_protocol(&self.options, self.downloads.options, &self.store).with_id(self.id);
    }

    fn on_delivery(&mut self, head: MessageHead, envelope: Bytes, payload: Bytes) {
        let uid = head.uid;
        if self.has_taken_max() {
            return self.protocol.release(now(), uid);
        }
        match DeviceMessage::from_envelope(&envelope, payload.clone()) {
            // Redelivery would not make the message decodable.
            Err(_) => self.protocol.reject(now(), uid, Reason::FORMAT_ERROR),
            Ok(message) => self.deliver(head, message, None, envelope, payload),
        }
    }

    /// Delivers a new message after the next write. `envelope` and `payload` are the contents of its record.
    fn deliver(
        &mut self,
        head: MessageHead,
        message: DeviceMessage,
        file: Option<PathBuf>,
        envelope: Bytes,
        payload: Bytes,
    ) {
        let MessageHead { uid, deliveries, .. } = head;
        let received = Received { uid, deliveries, again: false, message };
        self.pending.deliveries.push(Delivery { received, file });
        if self.options.intake == ReceiveMode::Ask {
            self.is_at_risk = true;
            self.undecided.insert(uid, (head, envelope, payload));
        } else {
            self.stage_message(head, envelope, payload);
        }
    }

    /// Returns whether `take_max` is reached. A download counts from its start.
    fn has_taken_max(&self) -> bool {
        let taken = self.delivered_count + self.downloads.active_count() as u64;
        self.options.intake != ReceiveMode::Ask && self.options.take_max.is_some_and(|max| taken >= max)
    }

    /// Returns an error if the gateway's reason for closing the connection is permanent.
    fn check_refusal(
        &mut self,
        code: ErrorCode,
        text: &str,
        retry_after: Option<Duration>,
    ) -> Result<(), DeviceError> {
        self.unanswered_attempts = 0;
        let is_final = match code {
            ErrorCode::LATER | ErrorCode::TIMED_OUT | ErrorCode::STOPPING => false,
            // The old gateway may have removed the device, or may not know its new token.
            _ if self.using_fallback_address => false,
            ErrorCode::NOT_AUTHENTICATED if self.has_new_token => false,
            ErrorCode::MOVED => self.protocol.state().address.is_none(),
            ErrorCode::FENCED => {
                self.fenced_count += 1;
                self.fenced_count >= FENCED_MAX
            }
            _ => retry_after.is_none(),
        };
        if is_final { Err(DeviceError::Refused { code, text: text.to_owned() }) } else { Ok(()) }
    }

    fn can_request(&self) -> bool {
        match self.options.intake {
            _ if self.drained => false,
            ReceiveMode::Off => false,
            ReceiveMode::Ask => self.undecided.is_empty(),
            ReceiveMode::Store => {
                let downloads = self.downloads.active_count() + self.pending.downloads;
                !self.has_taken_max()
                    && self.store.content().unused().len() + downloads < self.options.unused_max
            }
        }
    }

    fn update_status(&mut self) {
        let state = self.protocol.state();
        let was_ready = std::mem::replace(&mut self.status.ready, self.protocol.is_ready());
        self.status.settled = self.protocol.is_settled();
        self.status.open_puts = state.outbox.len();
        self.status.puts = state.next_sequence.0.saturating_sub(1);
        if self.status.ready && !was_ready {
            increment(&self.options.counts.sessions, 1);
            self.status.sessions += 1;
            self.status.trouble = None;
            self.failures = 0;
            if let Some(peer) = &self.peer {
                self.suspect_addresses.remove(peer);
            }
            self.refusals = RetryDelayTracker::default();
            self.unanswered_attempts = 0;
        }
        self.publish_status();
    }

    fn publish_status(&self) {
        self.status_sender.send_if_modified(|published| {
            let changed = *published != self.status;
            if changed {
                published.clone_from(&self.status);
            }
            changed
        });
    }
}

fn new_protocol(
    options: &DeviceOptions,
    downloads: DownloadOptions,
    store: &impl DeviceStore,
) -> StateMachine {
    let settings = DeviceSettings {
        token: options.token.clone(),
        product: options.product.clone(),
        // The driver requests each window explicitly, when it has capacity.
        receive: false,
        window_messages: options.window_messages,
        window_bytes: options.window_bytes,
        wait_ms: u32::try_from(options.get_wait.as_millis()).unwrap_or(u32::MAX),
        handshake_timeout: options.connect_timeout,
        ..DeviceSettings::new(options.name)
    };
    StateMachine::new(now(), settings, store.content().state.clone())
        .with_early_get()
        .with_large_messages(downloads.threshold_bytes, downloads.overtaking)
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns the time from the runtime's clock, which tests can pause.
fn now() -> std::time::Instant {
    Instant::now().into_std()
}
