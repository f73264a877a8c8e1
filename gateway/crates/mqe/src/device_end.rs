//! The device's side of the protocol (exactly-once.md#gateway-to-device), as a state machine without I/O or a
//! clock.
//!
//! ```text
//!  Disconnected ──connected──> AwaitingDecisions ──HELLO──> AwaitingWelcome ──WELCOME──> Persisting
//!       ^                        (all settled)                                               │ persisted,
//!       │                                                                                    v RESUME
//!       └──────────── disconnected, fatal ERROR, timeout ──────────── Ready <──RESUMED── Resuming
//! ```
//!
//! The caller provides a socket and a durable store. It performs the [`Action`]s in order and reports when a
//! write is durable. It also settles each message with [`Device::stored`], [`Device::reject`] or
//! [`Device::release`], and may call `stored` only when both the message and its [`DeviceRecord::Noted`] are
//! on disk.

mod downloads;
mod puts;
mod record;
mod settings;
mod state;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{QMgrName, QName, Reason};

use crate::frame::{
    Decoded, ErrorCode, FRAME_BYTES_MAX, Frame, Hello, HelloExtras, Limits, MessageHead, PutOutcome, Refusal,
    Splitter, VERSION, VERSION_MIN, Welcome,
};
use crate::parts::{PartSplitter, Reassembler};
use crate::{DeviceId, DeviceMessage, RequestId, Sequence, Uid};

#[doc(hidden)]
pub use crate::released::device_end::*;
#[doc(hidden)]
pub use downloads::DownloadEvent;
#[doc(hidden)]
pub use puts::LONG_PUT_BYTES;
pub use record::{DeviceRecord, Records};
pub use settings::DeviceSettings;
pub use state::{DeviceState, OutboxPut};

/// Identifies an [`Action::Persist`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistToken(u64);

/// An action that the caller must perform. Actions must be performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Append these records to the device's store, make them durable, and call [`Device::persisted`].
    Persist {
        /// The token to pass to [`Device::persisted`].
        token: PersistToken,
        /// The records, in the order in which they must be appended.
        records: Vec<DeviceRecord>,
    },
    /// A new message has arrived. Store, reject or release it.
    Deliver {
        /// The message's uid, delivery count and remaining lifetime.
        head: MessageHead,
        /// The encoded message without its payload (see [`DeviceMessage::from_envelope`]).
        envelope: Bytes,
        /// The payload.
        payload: Bytes,
    },
    /// A put has a final outcome. This may be reported again after the device crashes.
    PutDecided {
        /// The put's sequence number.
        sequence: Sequence,
        /// The outcome, which is never `Busy`.
        outcome: PutOutcome,
    },
    /// A GET returned no messages.
    Empty,
    /// The connection has ended. Close the socket.
    Ended {
        /// The reason why the connection ended.
        why: CloseReason,
        /// The delay before reconnecting, if the gateway specified one.
        retry_after: Option<Duration>,
    },
}

/// Why a connection ended on the device's side.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The gateway sent a fatal error.
    #[error("error from the gateway: {code}: {text}")]
    Gateway {
        /// The error code.
        code: ErrorCode,
        /// A human-readable description.
        text: String,
    },
    /// The gateway sent a malformed or unexpected frame.
    #[error("the gateway sent invalid data: {0}")]
    Protocol(String),
    /// Nothing was received within the timeout.
    #[error("timed out waiting for the gateway")]
    Silent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Disconnected,
    /// Connected, but waiting for the caller to settle the messages from the previous connection, so that
    /// RESUME can list them.
    AwaitingDecisions,
    AwaitingWelcome,
    /// Waiting for the incarnation and session to become durable.
    Persisting(PersistToken),
    Resuming,
    Ready,
}

/// The purpose of an outstanding [`Action::Persist`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum PersistPurpose {
    Resume,
    Put(Sequence),
    PutOutcome(Sequence),
    Refusal(Uid),
    Bookkeeping,
}

/// The device's protocol state machine. See the module documentation.
#[derive(Debug)]
pub struct Device {
    settings: DeviceSettings,
    id: DeviceId,
    state: DeviceState,
    phase: Phase,
    splitter: Splitter,
    output: VecDeque<Bytes>,
    actions: VecDeque<Action>,
    limits: Limits,
    /// The protocol version from WELCOME.
    version: u16,
    part_splitter: PartSplitter<Sequence>,
    /// Reassembles messages from their parts. It outlives the connection, so that a transfer can resume.
    reassembler: Reassembler<Uid>,
    last_received: Instant,
    last_sent: Instant,
    next_request: u32,
    next_token: u64,
    pending: BTreeMap<PersistToken, PersistPurpose>,
    /// Received messages that await the caller's decision. The value is `false` until the caller has been
    /// notified.
    undecided: BTreeMap<Uid, bool>,
    pending_confirms: BTreeSet<Uid>,
    confirm_in_flight: Option<(RequestId, Vec<Uid>)>,
    /// The stored and released uids listed in the outstanding RESUME.
    resume_uids: Vec<Uid>,
    /// The refusals that were sent in this session.
    refusals_sent: BTreeSet<Uid>,
    pending_get: Option<RequestId>,
    should_get: bool,
    early_get: bool,
    retracts_failure: Option<bool>,
    /// Puts that are not yet durable in the device's store.
    unpersisted_puts: BTreeSet<Sequence>,
    /// Puts whose outcome is not yet durable in the device's store. They still count against the credit.
    unpersisted_outcomes: BTreeSet<Sequence>,
    /// The highest sequence number sent in this session.
    highest_sent: Sequence,
    busy_until: Option<Instant>,
    /// The longest payload that the gateway accepts, from WELCOME.
    put_bytes_max: Option<u32>,
    upload: Option<Box<puts::Upload>>,
    downloads: downloads::Downloads,
}

impl Device {
    /// Logs in with this id instead of the name in the settings.
    #[must_use]
    pub fn with_id(self, id: DeviceId) -> Self {
        Self { id, ..self }
    }

    /// Creates a device from the state in its store.
    pub fn new(now: Instant, settings: DeviceSettings, state: DeviceState) -> Self {
        Self {
            should_get: settings.receive,
            id: settings.name.into(),
            settings,
            state,
            phase: Phase::Disconnected,
            splitter: Splitter::new(FRAME_BYTES_MAX),
            output: VecDeque::new(),
            actions: VecDeque::new(),
            limits: Limits::default(),
            version: VERSION_MIN,
            part_splitter: PartSplitter::DISABLED,
            reassembler: Reassembler::EMPTY,
            last_received: now,
            last_sent: now,
            next_request: 0,
            next_token: 0,
            pending: BTreeMap::new(),
            undecided: BTreeMap::new(),
            pending_confirms: BTreeSet::new(),
            confirm_in_flight: None,
            resume_uids: Vec::new(),
            refusals_sent: BTreeSet::new(),
            pending_get: None,
            early_get: false,
            retracts_failure: None,
            unpersisted_puts: BTreeSet::new(),
            unpersisted_outcomes: BTreeSet::new(),
            highest_sent: Sequence(0),
            busy_until: None,
            put_bytes_max: None,
            upload: None,
            downloads: downloads::Downloads::default(),
        }
    }

    /// Sends the first GET of a connection immediately after RESUME. The two then share one round trip, and
    /// one sync of the gateway's journal.
    #[must_use]
    pub fn with_early_get(self) -> Self {
        Self { early_get: true, ..self }
    }

    /// Sets whether the next HELLO states that the device's last connection did not end in a crash.
    #[doc(hidden)]
    pub fn set_retracts_failure(&mut self, retracts_failure: bool) {
        self.retracts_failure = Some(retracts_failure);
    }

    /// Starts a new connection. Any previous connection is abandoned, and its unprocessed input is discarded
    /// (exactly-once.md#gateway-to-device).
    pub fn connected(&mut self, now: Instant) {
        self.disconnected();
        self.phase = Phase::AwaitingDecisions;
        (self.last_received, self.last_sent) = (now, now);
        self.pump(now);
    }

    /// Handles the loss of the connection.
    pub fn disconnected(&mut self) {
        self.phase = Phase::Disconnected;
        self.splitter = Splitter::new(FRAME_BYTES_MAX);
        self.output.clear();
        // Discard the messages that the caller has not seen yet, as if they had never arrived.
        self.actions.retain(|action| !matches!(action, Action::Deliver { .. }));
        self.undecided.retain(|_, is_notified| *is_notified);
        self.pending_confirms.clear();
        self.confirm_in_flight = None;
        self.resume_uids.clear();
        self.refusals_sent.clear();
        self.pending_get = None;
        self.highest_sent = Sequence(0);
        self.busy_until = None;
        self.upload = None;
        self.downloads.clear();
    }

    /// Handles bytes received from the gateway.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) {
        if self.phase == Phase::Disconnected {
            return;
        }
        self.last_received = now;
        self.splitter.extend(bytes);
        while self.phase != Phase::Disconnected {
            match self.splitter.next_frame() {
                Ok(None) => break,
                Err(error) => self.close(CloseReason::Protocol(error.to_string()), None),
                Ok(Some(bytes)) => match Frame::decode(&bytes) {
                    Err(error) => self.close(CloseReason::Protocol(error.to_string()), None),
                    Ok((request, Decoded::Frame(frame))) => {
                        if matches!(frame, Frame::Welcome(_)) {
                            self.put_bytes_max = Welcome::decode_put_bytes_max(&bytes);
                        }
                        self.handle_frame(now, request, frame);
                    }
                    Ok((_, Decoded::Unknown(_))) => self.handle_download_frame(now, &bytes),
                },
            }
        }
        self.pump(now);
    }

    /// Reports that the records of an [`Action::Persist`] are durable.
    pub fn persisted(&mut self, now: Instant, token: PersistToken) {
        match self.pending.remove(&token) {
            Some(PersistPurpose::Resume) if self.phase == Phase::Persisting(token) => self.send_resume(now),
            Some(PersistPurpose::Put(sequence)) => {
                self.unpersisted_puts.remove(&sequence);
            }
            Some(PersistPurpose::PutOutcome(sequence)) => {
                self.unpersisted_outcomes.remove(&sequence);
            }
            Some(PersistPurpose::Refusal(uid)) => self.send_refusal(now, uid),
            Some(PersistPurpose::Resume | PersistPurpose::Bookkeeping) | None => {}
        }
        self.pump(now);
    }

    /// Reports that a delivered message and its [`DeviceRecord::Noted`] are durable.
    pub fn stored(&mut self, now: Instant, uid: Uid) {
        if self.undecided.remove(&uid).is_some() {
            self.state.noted.insert(uid);
            if self.phase == Phase::Ready {
                self.pending_confirms.insert(uid);
            }
        }
        self.pump(now);
    }

    /// Rejects a delivered message permanently. The gateway moves it to the dead-letter queue.
    pub fn reject(&mut self, now: Instant, uid: Uid, reason: Reason) {
        self.refuse(now, uid, Refusal::Rejected(reason));
    }

    /// Releases a delivered message. The gateway requeues it.
    pub fn release(&mut self, now: Instant, uid: Uid) {
        self.refuse(now, uid, Refusal::Released);
    }

    /// Like [`Device::release`], but the gateway skips the message for `delay`. With protocol version 1, the
    /// delay is ignored.
    pub fn defer(&mut self, now: Instant, uid: Uid, delay: Duration) {
        let delay_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX);
        self.refuse(now, uid, Refusal::Deferred(delay_ms.max(1)));
    }

    /// Stores the address of the gateway that serves the device ([`DeviceState::address`]). `None` selects
    /// the configured address.
    pub fn set_address(&mut self, address: Option<String>) {
        if self.state.address != address {
            let record = DeviceRecord::Address(address);
            self.state.apply(&record);
            self.persist(vec![record], PersistPurpose::Bookkeeping);
        }
    }

    /// Adds a message to the device's outbox. It is sent once it is durable and the credit allows.
    pub fn put(
        &mut self,
        now: Instant,
        queue: QName,
        queue_manager: QMgrName,
        message: &DeviceMessage,
    ) -> Sequence {
        let sequence = self.state.next_sequence;
        let put = OutboxPut {
            queue,
            queue_manager,
            envelope: message.envelope(),
            payload: message.payload.clone(),
        };
        let record = DeviceRecord::Put { sequence, put };
        self.state.apply(&record);
        self.unpersisted_puts.insert(sequence);
        self.persist(vec![record], PersistPurpose::Put(sequence));
        self.pump(now);
        sequence
    }

    /// Requests messages, for a device that is not configured to request them automatically.
    pub fn ask(&mut self, now: Instant) {
        self.should_get = true;
        self.pump(now);
    }

    /// Handles the timers for the handshake, heartbeats and BUSY retries.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.busy_until.is_some_and(|until| until <= now) {
            self.busy_until = None;
        }
        let silent = match self.phase {
            Phase::Disconnected | Phase::AwaitingDecisions | Phase::Persisting(_) => false,
            Phase::AwaitingWelcome | Phase::Resuming => {
                self.last_received + self.settings.handshake_timeout <= now
            }
            Phase::Ready => self.last_received + 3 * self.heartbeat() <= now,
        };
        if silent {
            return self.close(CloseReason::Silent, None);
        }
        if self.phase == Phase::Ready && self.last_sent + self.heartbeat() <= now {
            self.send(now, &Frame::Ping);
        }
        self.pump(now);
    }

    /// Returns when [`Device::handle_timeout`] should be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.phase {
            Phase::Disconnected | Phase::AwaitingDecisions | Phase::Persisting(_) => None,
            Phase::AwaitingWelcome | Phase::Resuming => {
                Some(self.last_received + self.settings.handshake_timeout)
            }
            Phase::Ready => {
                let deadline =
                    (self.last_sent + self.heartbeat()).min(self.last_received + 3 * self.heartbeat());
                Some(self.busy_until.map_or(deadline, |busy| busy.min(deadline)))
            }
        }
    }

    /// Returns the next action for the caller to perform.
    pub fn poll_action(&mut self) -> Option<Action> {
        let action = self.actions.pop_front()?;
        if let Action::Deliver { head, .. } = &action
            && let Some(is_notified) = self.undecided.get_mut(&head.uid)
        {
            *is_notified = true;
        }
        Some(action)
    }

    /// Returns the next bytes to write to the socket.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.output.pop_front()
    }

    /// Returns whether the handshake is complete, which means that RESUMED was received.
    pub fn is_ready(&self) -> bool {
        self.phase == Phase::Ready
    }

    /// Returns whether the device is disconnected.
    pub fn is_disconnected(&self) -> bool {
        self.phase == Phase::Disconnected
    }

    /// Returns whether no work is outstanding: all messages are confirmed, all refusals are acknowledged, the
    /// outbox is empty and all records are durable.
    pub fn is_settled(&self) -> bool {
        self.undecided.is_empty()
            && self.state.noted.is_empty()
            && self.state.refusals.is_empty()
            && self.state.outbox.is_empty()
            && self.pending.is_empty()
    }

    /// Returns the state that the device's store will hold once all records so far are durable.
    pub fn state(&self) -> &DeviceState {
        &self.state
    }

    fn handle_frame(&mut self, now: Instant, request: RequestId, frame: Frame) {
        match (self.phase, frame) {
            (_, Frame::Error { code, retry_after_ms, text }) => {
                if code.closes_connection() {
                    let retry =
                        (retry_after_ms > 0).then(|| Duration::from_millis(u64::from(retry_after_ms)));
                    self.close(CloseReason::Gateway { code, text }, retry);
                }
            }
            (Phase::AwaitingWelcome, Frame::Welcome(welcome)) => self.handle_welcome(&welcome),
            (Phase::AwaitingWelcome, Frame::Redirect { address, .. }) => self.set_address(Some(address)),
            (Phase::Resuming, Frame::Resumed { .. }) => self.handle_resumed(),
            (Phase::Ready, Frame::Message(head, envelope, payload)) => {
                self.handle_message(head, envelope, payload);
            }
            (Phase::Ready, Frame::MessagePart(span, head, envelope, data)) => {
                match self.reassembler.add(head.uid, span, &data) {
                    Ok(Some(payload)) => self.handle_message(head, envelope, payload),
                    Ok(None) => {}
                    Err(error) => self.close(CloseReason::Protocol(error.to_string()), None),
                }
            }
            (Phase::Ready, Frame::End { given, waiting, .. }) => {
                if self.pending_get == Some(request) {
                    self.pending_get = None;
                    // The gateway may stop early after many expired messages, so check `waiting` too.
                    let empty = given == 0 && waiting == 0 && !self.downloads.may_hide_messages;
                    self.should_get = self.settings.receive && (!empty || self.settings.wait_ms > 0);
                    if empty {
                        self.actions.push_back(Action::Empty);
                    }
                }
            }
            (Phase::Ready, Frame::Confirmed { .. }) => {
                if let Some((_, uids)) = self.confirm_in_flight.take_if(|(pending, _)| *pending == request) {
                    self.remove_confirmed(&uids);
                }
            }
            (Phase::Ready, Frame::Rejected(uid, _) | Frame::Released(uid)) => self.handle_refusal_ack(uid),
            (Phase::Ready, Frame::PutAnswer(sequence, outcome)) => {
                self.handle_put_answer(now, sequence, outcome);
            }
            (Phase::Ready, Frame::Wake { .. }) => self.should_get |= self.settings.receive,
            (_, Frame::Pong) => {}
            _ => self.close(CloseReason::Protocol("unexpected frame".to_owned()), None),
        }
    }

    fn handle_welcome(&mut self, welcome: &Welcome) {
        if !(VERSION_MIN..=VERSION).contains(&welcome.version) {
            let text = format!("version {} is not supported", welcome.version);
            return self.close(CloseReason::Protocol(text), None);
        }
        self.limits = welcome.limits;
        self.version = welcome.version;
        let part_bytes = self.settings.part_bytes.min(welcome.part_bytes);
        self.part_splitter = PartSplitter { part_bytes, partial: welcome.partial };
        self.splitter.set_frame_bytes_max(welcome.limits.frame_bytes_max as usize);
        // The incarnation and session must be durable before the first RESUME that uses them
        // (exactly-once.md#gateway-to-device).
        let (incarnation, session) = (welcome.incarnation, welcome.session);
        let mut records = vec![DeviceRecord::Resuming { incarnation, session }];
        records.extend(
            welcome.giver.filter(|issuer| self.state.giver != Some(*issuer)).map(DeviceRecord::Giver),
        );
        records.iter().for_each(|record| self.state.apply(record));
        let token = self.persist(records, PersistPurpose::Resume);
        self.phase = Phase::Persisting(token);
    }

    fn send_resume(&mut self, now: Instant) {
        let stored: Vec<Uid> = self.state.noted.iter().copied().collect();
        let refused: Vec<_> = self.state.refusals.iter().map(|(uid, refusal)| (*uid, *refusal)).collect();
        let released = refused.iter().filter(|(_, refusal)| !matches!(refusal, Refusal::Rejected(_)));
        self.resume_uids = stored.iter().copied().chain(released.map(|(uid, _)| *uid)).collect();
        self.refusals_sent = refused.iter().map(|(uid, _)| *uid).collect();
        self.phase = Phase::Resuming;
        // Send the early GET only if there are no refusals. If a released message were sent again and RESUMED
        // were lost, the next RESUME would count its release twice.
        let gets_early = self.early_get && self.state.refusals.is_empty();
        self.send(now, &Frame::Resume { stored, refused });
        if gets_early {
            self.should_get |= self.settings.receive;
            self.send_get(now);
        }
    }

    fn handle_resumed(&mut self) {
        let listed = std::mem::take(&mut self.resume_uids);
        let (released, stored): (Vec<Uid>, Vec<Uid>) =
            listed.into_iter().partition(|uid| self.state.refusals.contains_key(uid));
        self.remove_confirmed(&stored);
        released.into_iter().for_each(|uid| self.handle_refusal_ack(uid));
        self.phase = Phase::Ready;
        self.should_get |= self.settings.receive && self.pending_get.is_none();
    }

    fn handle_message(&mut self, head: MessageHead, envelope: Bytes, payload: Bytes) {
        if self.admit(head.uid) {
            self.undecided.insert(head.uid, false);
            self.actions.push_back(Action::Deliver { head, envelope, payload });
        }
    }

    /// Returns whether a message that has arrived is new, and handles it if it is a duplicate.
    fn admit(&mut self, uid: Uid) -> bool {
        if self.state.noted.contains(&uid) {
            // This is a duplicate of a stored message. Confirm it again, unless a confirm is already in
            // flight.
            let confirming = self.confirm_in_flight.as_ref().is_some_and(|(_, uids)| uids.contains(&uid));
            if !confirming {
                self.pending_confirms.insert(uid);
            }
            return false;
        }
        // Ignore a duplicate of a message that is being downloaded, that awaits the caller's decision, or whose
        // refusal is not acknowledged yet.
        !self.downloads.contains(uid)
            && !self.undecided.contains_key(&uid)
            && !self.state.refusals.contains_key(&uid)
    }

    fn refuse(&mut self, now: Instant, uid: Uid, refusal: Refusal) {
        if self.undecided.remove(&uid).is_some() {
            let record = DeviceRecord::Refused { uid, refusal };
            self.state.apply(&record);
            self.persist(vec![record], PersistPurpose::Refusal(uid));
        }
        self.pump(now);
    }

    /// Sends a refusal whose record is durable, unless this session's RESUME already included it.
    fn send_refusal(&mut self, now: Instant, uid: Uid) {
        let Some(refusal) = self.state.refusals.get(&uid).copied() else { return };
        if self.phase != Phase::Ready || !self.refusals_sent.insert(uid) {
            return;
        }
        match refusal {
            Refusal::Rejected(reason) => self.send(now, &Frame::Reject { uid, reason }),
            Refusal::Deferred(delay_ms) if self.version >= 2 => {
                self.send(now, &Frame::Defer { uid, delay_ms })
            }
            Refusal::Released | Refusal::Deferred(_) => self.send(now, &Frame::Release(uid)),
        };
    }

    fn handle_refusal_ack(&mut self, uid: Uid) {
        self.refusals_sent.remove(&uid);
        if self.state.refusals.contains_key(&uid) {
            let record = DeviceRecord::RefusalAnswered { uid };
            self.state.apply(&record);
            self.persist(vec![record], PersistPurpose::Bookkeeping);
        }
    }

    /// Forgets messages whose confirms the gateway has acknowledged, because they cannot be sent again.
    fn remove_confirmed(&mut self, uids: &[Uid]) {
        let known: Vec<Uid> = uids.iter().copied().filter(|uid| self.state.noted.contains(uid)).collect();
        if !known.is_empty() {
            let record = DeviceRecord::Forgotten(known);
            self.state.apply(&record);
            self.persist(vec![record], PersistPurpose::Bookkeeping);
        }
    }

    fn send_get(&mut self, now: Instant) {
        if self.should_get
            && self.pending_get.is_none()
            && self.undecided.is_empty()
            && let Some(wait_ms) = self.prepare_get()
        {
            self.should_get = false;
            let frame = Frame::Get {
                messages: self.settings.window_messages,
                bytes: self.settings.window_bytes,
                wait_ms,
            };
            self.pending_get = Some(self.send(now, &frame));
        }
    }

    /// Sends every frame that the current state allows.
    fn pump(&mut self, now: Instant) {
        if self.phase == Phase::AwaitingDecisions && self.undecided.is_empty() {
            self.phase = Phase::AwaitingWelcome;
            let hello = Hello {
                incarnation: self.state.incarnation,
                last_session: self.state.session,
                token: self.settings.token.clone(),
                product: self.settings.product.clone(),
                giver: self.state.giver,
                part_bytes: self.settings.part_bytes,
                partial: self.reassembler.partial(),
                ..Hello::new(self.settings.name)
            };
            self.send(now, &Frame::Hello(hello));
        }
        if self.phase != Phase::Ready {
            return;
        }
        let enough = self.undecided.is_empty() || self.pending_confirms.len() >= self.settings.confirm_batch;
        if self.confirm_in_flight.is_none() && !self.pending_confirms.is_empty() && enough {
            let uids: Vec<Uid> = std::mem::take(&mut self.pending_confirms).into_iter().collect();
            let request = self.send(now, &Frame::Confirm(uids.clone()));
            self.confirm_in_flight = Some((request, uids));
        }
        self.send_get(now);
        self.send_fetches(now);
        self.send_puts(now);
    }

    fn persist(&mut self, records: Vec<DeviceRecord>, pending: PersistPurpose) -> PersistToken {
        self.next_token += 1;
        let token = PersistToken(self.next_token);
        self.pending.insert(token, pending);
        self.actions.push_back(Action::Persist { token, records });
        token
    }

    fn new_request(&mut self) -> RequestId {
        // Request id 0 is reserved for unsolicited frames.
        self.next_request = self.next_request.checked_add(1).unwrap_or(1);
        RequestId(self.next_request)
    }

    fn send(&mut self, now: Instant, frame: &Frame) -> RequestId {
        let request = self.new_request();
        self.last_sent = now;
        self.output.push_back(match frame {
            Frame::Hello(hello) => {
                let extras = HelloExtras {
                    download_bytes: self.downloads.threshold,
                    retracts_failure: self.retracts_failure,
                };
                hello.to_bytes_with_extras(self.id, extras, request)
            }
            _ => frame.to_bytes(request),
        });
        request
    }

    fn close(&mut self, reason: CloseReason, retry_after: Option<Duration>) {
        self.disconnected();
        self.actions.push_back(Action::Ended { why: reason, retry_after });
    }

    fn heartbeat(&self) -> Duration {
        Duration::from_millis(u64::from(self.limits.heartbeat_ms.max(1)))
    }
}
