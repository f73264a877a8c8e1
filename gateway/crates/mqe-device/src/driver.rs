//! A device's background task, which connects the protocol state machine, the store, the socket and the
//! application's calls.
//!
//! Each iteration handles an event, collects the state machine's actions, and stores all resulting records in
//! one write. It then notifies the state machine and the callers, and sends the output.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::Reason;
use mqe::device_end::{Action, Device as Machine, DeviceRecord, DeviceSettings, EndWhy, PersistToken};
use mqe::frame::{ErrorCode, MessageHead, PutOutcome};
use mqe::{DeviceId, DeviceMessage, Sequence, Uid};
use mqe_tls::Connector;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::link::{Link, LinkEvent, Output, Refusals, Suspects, entries};
use super::status::count;
use super::storage::{DeviceStore, Entry};
use super::{DeviceError, DeviceOptions, Intake, NewPut, Received, Status};

/// The number of consecutive fenced connections at which fencing becomes a fatal error. Fewer are tolerated,
/// because the HELLO of a broken connection can reach the gateway after that of its replacement.
const FENCED_MAX: u32 = 10;

/// The interval, in unanswered attempts, at which the device dials the configured address instead of the one
/// from a REDIRECT. If the new gateway's address has changed, the old gateway can redirect again.
const FALL_BACK_EVERY: u32 = 4;

/// A request from the application.
#[derive(Debug)]
pub(super) enum Command {
    /// Atomically marks messages as used and puts others.
    Change { used: Vec<Uid>, puts: Vec<NewPut>, reply: oneshot::Sender<Vec<Sequence>> },
    /// With [`Intake::Ask`]: decides on a message. The reply is whether the message was still undecided.
    Decide { uid: Uid, decision: Decision, reply: oneshot::Sender<bool> },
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
struct Turn {
    entries: Vec<Entry>,
    tokens: Vec<PersistToken>,
    stored: Vec<Uid>,
    /// The number of messages in `stored` that the gateway had sent before.
    resent: usize,
    handed: Vec<Received>,
    decided: Vec<(Sequence, PutOutcome)>,
    changes: Vec<(oneshot::Sender<Vec<Sequence>>, Vec<Sequence>)>,
    decisions: Vec<oneshot::Sender<bool>>,
}

pub(super) struct Driver<S> {
    options: DeviceOptions,
    id: DeviceId,
    tls: Option<Connector>,
    machine: Machine,
    store: S,
    link: Link,
    output: Output,
    turn: Turn,
    /// The messages of this connection that await the application's decision.
    undecided: BTreeMap<Uid, (MessageHead, Bytes, Bytes)>,
    /// Whether the state machine must be recreated from the store, because undecided messages were lost with
    /// their connection. The new one has never seen them, as after a crash.
    forgets: bool,
    /// The number of stored messages delivered to the application since the device was opened.
    taken: u64,
    /// Whether the gateway has no more messages and `get_wait` is zero, so that this connection requests no
    /// more.
    emptied: bool,
    connections: u64,
    /// The number of failed connections since the device was last ready.
    failures: u32,
    fenced: u32,
    /// Whether this connection is to the configured address although a REDIRECT named another.
    fell_back: bool,
    /// The number of connection attempts since a gateway last responded.
    unanswered: u32,
    suspects: Suspects,
    /// The remote address of the last connection.
    peer: Option<SocketAddr>,
    /// The number of addresses in the list that was dialled last.
    listed: usize,
    refusals: Refusals,
    status: Status,
    commands: mpsc::Receiver<Command>,
    inbox: mpsc::UnboundedSender<Received>,
    outcomes: mpsc::UnboundedSender<(Sequence, PutOutcome)>,
    told: watch::Sender<Status>,
}

impl<S: DeviceStore> Driver<S> {
    pub(super) fn new(
        (id, options): (DeviceId, DeviceOptions),
        tls: Option<Connector>,
        store: S,
        commands: mpsc::Receiver<Command>,
        inbox: mpsc::UnboundedSender<Received>,
        outcomes: mpsc::UnboundedSender<(Sequence, PutOutcome)>,
        told: watch::Sender<Status>,
    ) -> Self {
        let machine = machine(&options, &store).with_id(id);
        let taken = store.content().unused().len() as u64;
        let mut driver = Self {
            options,
            id,
            tls,
            machine,
            store,
            link: Link::Waiting(Instant::now()),
            output: Output::default(),
            turn: Turn::default(),
            undecided: BTreeMap::new(),
            forgets: false,
            taken,
            emptied: false,
            connections: 0,
            failures: 0,
            fenced: 0,
            fell_back: false,
            unanswered: 0,
            suspects: Suspects::default(),
            peer: None,
            listed: 1,
            refusals: Refusals::default(),
            status: Status::default(),
            commands,
            inbox,
            outcomes,
            told,
        };
        driver.look();
        driver
    }

    pub(super) async fn run(mut self) {
        if let Err(error) = self.drive().await {
            tracing::debug!(device = %self.options.name, %error, "device ended");
            self.status.error = Some(error);
            self.status.ready = false;
            self.tell();
        }
    }

    async fn drive(&mut self) -> Result<(), DeviceError> {
        self.hand_out_kept();
        loop {
            self.act().await?;
            while let Some(bytes) = self.machine.poll_output() {
                self.output.push(bytes);
            }
            let timeout = self.machine.poll_timeout().map(Instant::from_std);
            tokio::select! {
                command = self.commands.recv() => match command {
                    None => return Ok(()),
                    Some(command) => self.take_commands(command),
                },
                event = self.link.event(&mut self.output) => self.handle_link(event),
                () = until(timeout) => self.machine.handle_timeout(now()),
            }
        }
    }

    /// Delivers the messages that were stored, but not used, before the device was opened.
    fn hand_out_kept(&mut self) {
        for kept in self.store.content().unused() {
            // Decoding should not fail, because each message was decoded before it was stored.
            if let Ok(message) = DeviceMessage::from_envelope(&kept.envelope, kept.payload.clone()) {
                let (uid, deliveries) = (kept.uid, kept.deliveries);
                let _ = self.inbox.send(Received { uid, deliveries, again: true, message });
            }
        }
    }

    fn handle_link(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Dial => {
                let mut redirected = self.machine.state().address.clone();
                self.unanswered = self.unanswered.wrapping_add(1);
                let is_turn = self.unanswered.is_multiple_of(FALL_BACK_EVERY);
                self.fell_back = redirected.take_if(|_| is_turn).is_some();
                let address = redirected.unwrap_or_else(|| self.options.route.address(self.connections));
                self.connections += 1;
                self.listed = entries(&address).count();
                self.link = Link::dial(
                    address,
                    self.tls.clone(),
                    self.suspects.clone(),
                    self.options.connect_timeout,
                );
            }
            LinkEvent::Connected(address) => {
                self.peer = Some(address);
                count(&self.options.counts.connections, 1);
                self.emptied = false;
                self.machine.connected(now());
            }
            LinkEvent::Broken(error) => self.broken(error.to_string(), None),
            LinkEvent::Moved => {
                let machine = &mut self.machine;
                if let Err(error) = self.link.read(|bytes| machine.handle_bytes(now(), bytes)) {
                    self.broken(error.to_string(), None);
                }
            }
        }
    }

    /// Handles a lost connection, and schedules a reconnect after a delay.
    fn broken(&mut self, trouble: String, retry_after: Option<Duration>) {
        if matches!(self.link, Link::Up(_)) {
            count(&self.options.counts.breaks, 1);
        }
        tracing::debug!(device = %self.options.name, trouble, "connection over");
        self.machine.disconnected();
        self.output.clear();
        if !self.undecided.is_empty() {
            self.undecided.clear();
            self.forgets = true;
        }
        let pause = match retry_after {
            Some(delay) => self.refusals.add(delay, self.listed).unwrap_or(self.options.pause_first),
            None => self.pause(),
        };
        self.failures = self.failures.saturating_add(1);
        self.link = Link::Waiting(Instant::now() + pause);
        self.status.ready = false;
        self.status.trouble = Some(trouble);
    }

    /// Returns the reconnect delay: exponential backoff with jitter, so that devices do not all reconnect at
    /// once after a gateway restart.
    fn pause(&self) -> Duration {
        let doubled = self.options.pause_first.saturating_mul(1 << self.failures.min(16));
        let longest = doubled.min(self.options.pause_max);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(self.options.name.trimmed());
        hasher.update(&self.connections.to_be_bytes());
        longest.mul_f64(0.5 + f64::from(hasher.finalize()) / f64::from(u32::MAX) / 2.0)
    }

    /// Handles all queued commands, so that their records are written together.
    fn take_commands(&mut self, first: Command) {
        let mut next = Some(first);
        while let Some(command) = next {
            match command {
                Command::Change { used, puts, reply } => self.change(used, puts, reply),
                Command::Decide { uid, decision, reply } => self.decide(uid, decision, reply),
            }
            next = self.commands.try_recv().ok();
        }
    }

    fn change(&mut self, used: Vec<Uid>, puts: Vec<NewPut>, reply: oneshot::Sender<Vec<Sequence>>) {
        if !used.is_empty() {
            self.turn.entries.push(Entry::Used(used));
        }
        let put = |NewPut { queue, queue_manager, message }| {
            self.machine.put(now(), queue, queue_manager, &message)
        };
        let sequences = puts.into_iter().map(put).collect();
        self.turn.changes.push((reply, sequences));
    }

    fn decide(&mut self, uid: Uid, decision: Decision, reply: oneshot::Sender<bool>) {
        let Some((head, envelope, payload)) = self.undecided.remove(&uid) else {
            // The caller may have stopped waiting.
            let _ = reply.send(false);
            return;
        };
        match decision {
            Decision::Accept => self.note(head, envelope, payload),
            Decision::Reject(reason) => self.machine.reject(now(), uid, reason),
            Decision::Release => self.machine.release(now(), uid),
            Decision::Defer(delay) => self.machine.defer(now(), uid, delay),
        }
        self.turn.decisions.push(reply);
    }

    /// Adds the message and the record of its receipt to the same write.
    fn note(&mut self, head: MessageHead, envelope: Bytes, payload: Bytes) {
        let MessageHead { uid, deliveries, resent, .. } = head;
        self.turn.resent += usize::from(resent);
        self.turn.entries.push(Entry::Record(DeviceRecord::Noted { uid, envelope, payload }));
        self.turn.entries.push(Entry::Deliveries(uid, deliveries));
        self.turn.stored.push(uid);
        self.taken += 1;
        self.fenced = 0;
    }

    /// Performs the state machine's actions until there are none left.
    async fn act(&mut self) -> Result<(), DeviceError> {
        loop {
            if self.fell_back && self.machine.is_ready() {
                self.machine.set_address(None);
            }
            while let Some(action) = self.machine.poll_action() {
                self.apply(action)?;
            }
            if self.may_ask() {
                self.machine.ask(now());
            }
            let turn = std::mem::take(&mut self.turn);
            let is_idle = turn.entries.is_empty();
            if !is_idle {
                self.store.write(turn.entries).await?;
            }
            let counts = &self.options.counts;
            count(&counts.stored, turn.stored.len());
            count(&counts.resent, turn.resent);
            count(&counts.put, turn.changes.iter().map(|(_, sequences)| sequences.len()).sum());
            let now = now();
            turn.tokens.into_iter().for_each(|token| self.machine.persisted(now, token));
            turn.stored.into_iter().for_each(|uid| self.machine.stored(now, uid));
            if std::mem::take(&mut self.forgets) {
                self.machine = machine(&self.options, &self.store).with_id(self.id);
            }
            // Send the outcomes before updating the status, so that a caller that sees no open puts finds all
            // of them.
            for outcome in turn.decided {
                let _ = self.outcomes.send(outcome);
            }
            self.look();
            // Send these after updating the status, so that their receivers see the new status. A receiver
            // may have been dropped.
            for received in turn.handed {
                let _ = self.inbox.send(received);
            }
            for (reply, sequences) in turn.changes {
                let _ = reply.send(sequences);
            }
            for reply in turn.decisions {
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
                        DeviceRecord::Forgotten(uids) => count(&self.options.counts.confirmed, uids.len()),
                        DeviceRecord::RefusalAnswered { .. } => count(&self.options.counts.refused, 1),
                        _ => {}
                    }
                }
                self.turn.entries.extend(records.into_iter().map(Entry::Record));
                self.turn.tokens.push(token);
            }
            Action::Deliver { head, envelope, payload } => self.delivered(head, envelope, payload),
            Action::PutDecided { sequence, outcome } => {
                self.fenced = 0;
                let counts = &self.options.counts;
                match outcome {
                    PutOutcome::Taken => count(&counts.taken, 1),
                    PutOutcome::Refused(_) => count(&counts.put_refused, 1),
                    PutOutcome::Busy(_) => {}
                }
                self.turn.decided.push((sequence, outcome));
            }
            Action::Empty => {
                self.fenced = 0;
                self.status.empty += 1;
                self.emptied = self.options.get_wait.is_zero();
            }
            Action::Ended { why, retry_after } => {
                match (&why, self.peer) {
                    (EndWhy::Gateway { code, text }, _) => self.judge(*code, text, retry_after)?,
                    (EndWhy::Silent, Some(peer)) => self.suspects.add(peer),
                    _ => {}
                }
                self.broken(why.to_string(), retry_after);
            }
        }
        Ok(())
    }

    fn delivered(&mut self, head: MessageHead, envelope: Bytes, payload: Bytes) {
        let MessageHead { uid, deliveries, .. } = head;
        if self.options.intake != Intake::Ask && self.options.take_max.is_some_and(|max| self.taken >= max) {
            return self.machine.release(now(), uid);
        }
        match DeviceMessage::from_envelope(&envelope, payload.clone()) {
            // Redelivery would not make the message decodable.
            Err(_) => self.machine.reject(now(), uid, Reason::FORMAT_ERROR),
            Ok(message) => {
                self.turn.handed.push(Received { uid, deliveries, again: false, message });
                if self.options.intake == Intake::Ask {
                    self.undecided.insert(uid, (head, envelope, payload));
                } else {
                    self.note(head, envelope, payload);
                }
            }
        }
    }

    /// Returns an error if the gateway's reason for closing the connection is permanent.
    fn judge(
        &mut self,
        code: ErrorCode,
        text: &str,
        retry_after: Option<Duration>,
    ) -> Result<(), DeviceError> {
        self.unanswered = 0;
        let is_final = match code {
            ErrorCode::LATER | ErrorCode::TIMED_OUT | ErrorCode::STOPPING => false,
            // The old gateway may have removed the device, or may not know its new token.
            _ if self.fell_back => false,
            ErrorCode::MOVED => self.machine.state().address.is_none(),
            ErrorCode::FENCED => {
                self.fenced += 1;
                self.fenced >= FENCED_MAX
            }
            _ => retry_after.is_none(),
        };
        if is_final { Err(DeviceError::Refused { code, text: text.to_owned() }) } else { Ok(()) }
    }

    fn may_ask(&self) -> bool {
        match self.options.intake {
            _ if self.emptied => false,
            Intake::Off => false,
            Intake::Ask => self.undecided.is_empty(),
            Intake::Store => {
                self.options.take_max.is_none_or(|max| self.taken < max)
                    && self.store.content().unused().len() < self.options.unused_max
            }
        }
    }

    fn look(&mut self) {
        let state = self.machine.state();
        let was_ready = std::mem::replace(&mut self.status.ready, self.machine.is_ready());
        self.status.settled = self.machine.is_settled();
        self.status.open_puts = state.outbox.len();
        self.status.puts = state.next_sequence.0.saturating_sub(1);
        if self.status.ready && !was_ready {
            count(&self.options.counts.sessions, 1);
            self.status.sessions += 1;
            self.status.trouble = None;
            self.failures = 0;
            if let Some(peer) = self.peer {
                self.suspects.acquit(peer);
            }
            self.refusals = Refusals::default();
            self.unanswered = 0;
        }
        self.tell();
    }

    fn tell(&self) {
        self.told.send_if_modified(|told| {
            let is_news = *told != self.status;
            if is_news {
                told.clone_from(&self.status);
            }
            is_news
        });
    }
}

fn machine(options: &DeviceOptions, store: &impl DeviceStore) -> Machine {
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
    Machine::new(now(), settings, store.content().state.clone()).with_early_get()
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Returns the time from the runtime's clock, which tests can pause.
fn now() -> std::time::Instant {
    Instant::now().into_std()
}
