//! The client end of an MQI channel, without conversation sharing. The client adopts the queue manager's byte
//! order, character set and lower limits.
//!
//! ```text
//!   new: INITIAL_DATA ──> Proposing ──INITIAL_DATA CF1 0x02──> retry, up to a limit of rounds
//!                            │ INITIAL_DATA CF1 0x00: USERID, then
//!                            ├─ with a password: CONAUTH_INFO ──> Authenticating ──STATUS──┐
//!                            └─ without: MQCONN ──> Connecting <── MQCONN ─────────────────┘
//!                                                      │ MQCONN_REPLY
//!                                          call ┌── Connected <──┐ reply
//!                                               └───> Calling ───┤
//!                                                                └──> Closed, after the reply to MQDISC: STATUS CF1 0x38
//! ```
//!
//! The client never resends a call and never commits implicitly. After a connection breaks, the caller must
//! determine the outcome of any unfinished work.
//!
//! The client proposes FAP 12 and ConvPerSocket 0. Every queue manager is expected to accept these values,
//! but this has not been verified against IBM MQ. The shared mode would add heartbeats between calls and
//! several conversations per socket. Neither is needed, because TCP keep-alive detects a dead host and each
//! connection has its own socket. The shared mode would also rule out clear-text passwords, because FAP 13
//! and later protect passwords with an unpublished scheme. FAP 14 adds nothing that a client needs.

mod codec;
mod state;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{ApplName, ApplType, ChannelName, Chars, ControlFlags1, MsgId, QMgrName, Reason, SegmentType};

use crate::error::{ConnectionError, PeerError, UsageError};
use crate::event::CallId;
use crate::link::{Address, Inbound, Message, Outbound};
use crate::negotiate::NegotiatedMqiParams;
use crate::reply::Reply;
use crate::request::{Password, Request};
use codec::{PendingCall, PutReplyMode};
use state::State;

/// The identity, target and timeouts of a client connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// The server-connection channel.
    pub channel: ChannelName,
    /// The name of the queue manager to connect to. A blank name matches any queue manager.
    pub qmgr_name: QMgrName,
    /// The user id, or an empty string.
    pub user: String,
    /// The password of `user`, sent in clear text (FAP 12).
    pub password: Option<Password>,
    /// The application's name.
    pub appl_name: ApplName,
    /// The application's type.
    pub appl_type: ApplType,
    /// The product identifier: four letters followed by eight digits.
    pub product_id: Chars<12>,
    /// The maximum message length that this end accepts, in bytes.
    pub max_msg_length: u32,
    /// The heartbeat interval during a waiting MQGET, in seconds. The larger of the two ends' values applies.
    pub heartbeat_s: u32,
    /// Whether to offer asynchronous puts, which get no reply (SPIREQUEST). If the queue manager agrees,
    /// [`ClientConnection::put`] can be used, and every other put explicitly requests a reply.
    pub offers_unanswered_puts: bool,
    /// The time limit for the handshake, up to the reply to MQCONN.
    pub handshake_timeout: Duration,
    /// The time limit for the reply to a call, in addition to the wait interval of an MQGET.
    pub reply_timeout: Duration,
}

impl ClientConfig {
    /// Creates a configuration for `channel` with default settings.
    pub fn new(channel: ChannelName) -> Self {
        Self {
            channel,
            qmgr_name: QMgrName::BLANK,
            user: String::new(),
            password: None,
            appl_name: Chars::truncated("mq-channel"),
            appl_type: ApplType::UNIX,
            product_id: Chars::truncated("MQEG00010000"),
            max_msg_length: 100 * 1024 * 1024,
            heartbeat_s: 60,
            offers_unanswered_puts: false,
            handshake_timeout: Duration::from_secs(30),
            reply_timeout: Duration::from_secs(60),
        }
    }
}

/// An event that a client connection reports to its caller.
#[expect(clippy::large_enum_variant, reason = "rarely moved, and boxing would allocate on every call")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientEvent {
    /// The connection is established and accepts calls.
    Connected {
        /// The queue manager's actual name.
        qmgr_name: QMgrName,
        /// The connection id, if the queue manager provides one.
        connection_id: [u8; 24],
        /// The negotiated maximum message length, in bytes.
        max_msg_length: u32,
    },
    /// MQCONN failed, and the connection is closed.
    Refused(Reason),
    /// The reply to a call.
    Reply {
        /// The call that this reply belongs to.
        call: CallId,
        /// The reply. A failure is always [`Reply::Plain`].
        reply: Reply,
    },
    /// The successful reply to [`Request::Reserve`].
    Reserved {
        /// The call that this reply belongs to.
        call: CallId,
        /// The reserved message ids.
        ids: ReservedIds,
    },
}

/// A range of message ids that the queue manager has reserved for this client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReservedIds {
    /// The first id in the range.
    pub base: MsgId,
    /// The number of ids in the range.
    pub granted: u32,
    /// The position of the little-endian counter within the id, as the queue manager sent it. IBM's JMS
    /// client counts this position from 1.
    pub counter_offset: usize,
}

/// The parameters negotiated with the queue manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientChannelParams {
    /// The protocol level.
    pub fap_level: u8,
    /// The maximum message length, in bytes.
    pub max_msg_length: u32,
    /// The maximum segment length, in bytes.
    pub segment_bytes_max: u32,
    /// The heartbeat interval during a waiting MQGET, in seconds. 0 disables heartbeats.
    pub heartbeat_s: u32,
    /// Whether a message may be longer than a segment.
    pub splits_messages: bool,
    /// Whether puts with ASYNC_RESPONSE get no reply.
    pub unanswered_puts: bool,
}

/// The state machine for one connection to a queue manager.
#[derive(Debug)]
pub struct ClientConnection {
    shared: ConnectionCore,
    state: State,
}

/// The data common to all connection states.
#[derive(Debug)]
struct ConnectionCore {
    config: Arc<ClientConfig>,
    inbound: Inbound,
    outbound: Outbound,
    events: VecDeque<ClientEvent>,
    call_count: u64,
    /// The name in the initial data with which the queue manager accepted the channel.
    qmgr_name: QMgrName,
    /// The gets that were sent after the call in progress, in order.
    pipelined: VecDeque<(CallId, PendingCall)>,
    /// The deadline for the handshake or the pending reply.
    deadline: Option<Instant>,
    /// The heartbeat interval during a waiting MQGET, in seconds.
    heartbeat_s: u32,
    /// Whether a call may span several segments.
    splits_messages: bool,
    /// The number of bytes received since the start of an incomplete segment or reply.
    partial_bytes: usize,
    /// The time at which data was last received or a call was started.
    last_activity: Instant,
}

impl ClientConnection {
    /// Creates a connection for a newly connected socket, and queues the first handshake segment.
    pub fn new(config: Arc<ClientConfig>, now: Instant) -> Self {
        let mut outbound = Outbound::for_client();
        let proposal = State::proposal(&config);
        State::propose(&proposal, &mut outbound);
        let shared = ConnectionCore {
            inbound: Inbound::new(),
            outbound,
            events: VecDeque::new(),
            call_count: 0,
            qmgr_name: QMgrName::BLANK,
            pipelined: VecDeque::new(),
            deadline: Some(now + config.handshake_timeout),
            heartbeat_s: 0,
            splits_messages: true,
            partial_bytes: 0,
            last_activity: now,
            config,
        };
        Self { shared, state: State::Proposing { proposal: Box::new(proposal), rounds: 1 } }
    }

    /// Starts a call. Only one call can be in progress. Its reply arrives as [`ClientEvent::Reply`].
    pub fn call(&mut self, now: Instant, request: Request) -> Result<CallId, UsageError> {
        let negotiated = self.require_idle()?;
        let (pending, message) = self.encode_request(request, negotiated, PutReplyMode::Awaited)?;
        Ok(self.start_call(now, negotiated, pending, &message))
    }

    /// Starts an SPI QUERY, which IBM's clients send before any other SPI verb. The reply is [`Reply::DONE`]
    /// if the queue manager supports [`Request::Reserve`], and a failure otherwise.
    #[doc(hidden)]
    pub fn query_reserve(&mut self, now: Instant) -> Result<CallId, UsageError> {
        let negotiated = self.require_idle()?;
        let (pending, message) = codec::encode_query(self.shared.outbound.coding());
        Ok(self.start_call(now, negotiated, pending, &message))
    }

    /// Sends a non-waiting MQGET without awaiting the replies to earlier ones. Replies arrive in call order.
    /// IBM does not document this use of the protocol.
    pub fn pipeline_get(&mut self, now: Instant, request: Request) -> Result<CallId, UsageError> {
        if !matches!(&request, Request::Get { gmo, .. } if !gmo.options.contains(mq_wire::GetOptions::WAIT)) {
            return Err(UsageError::CallNotPossible("in a pipeline, which takes only gets that do not wait"));
        }
        let State::Calling { negotiated, .. } = self.state else { return self.call(now, request) };
        let (pending, message) = self.encode_request(request, negotiated, PutReplyMode::Awaited)?;
        self.shared.outbound.send_call(Address::UNSHARED, &message);
        self.shared.call_count += 1;
        let call = CallId { conversation: 0, number: self.shared.call_count };
        self.shared.pipelined.push_back((call, pending));
        Ok(call)
    }

    /// Sends an MQPUT or MQPUT1 that gets no reply. Requires [`ClientChannelParams::unanswered_puts`]. The next call
    /// can start immediately. Use MQSTAT to learn the outcome of the put.
    pub fn put(&mut self, request: Request) -> Result<(), UsageError> {
        let negotiated = self.require_idle()?;
        if !negotiated.spi {
            return Err(UsageError::CallNotPossible("without a response, which was not negotiated"));
        }
        if !matches!(request, Request::Put { .. } | Request::Put1 { .. }) {
            return Err(UsageError::CallNotPossible("without a response, which is valid only for puts"));
        }
        let (_, message) = self.encode_request(request, negotiated, PutReplyMode::None)?;
        self.shared.outbound.send_call(Address::UNSHARED, &message);
        Ok(())
    }

    /// Returns the negotiated parameters, or `None` if the connection is not established.
    pub fn terms(&self) -> Option<ClientChannelParams> {
        let (State::Connected { negotiated } | State::Calling { negotiated, .. }) = &self.state else {
            return None;
        };
        Some(ClientChannelParams {
            fap_level: negotiated.fap_level,
            max_msg_length: negotiated.max_msg_length,
            segment_bytes_max: negotiated.segment_bytes_max,
            heartbeat_s: negotiated.heartbeat_s,
            splits_messages: self.shared.splits_messages,
            unanswered_puts: negotiated.spi,
        })
    }

    /// Returns `true` if the connection is closed and all output has been polled. Close the socket once that
    /// output is written.
    pub fn is_finished(&self) -> bool {
        matches!(self.state, State::Closed) && self.shared.outbound.is_empty()
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), ConnectionError> {
        if matches!(self.state, State::Closed) {
            return Ok(());
        }
        self.shared.last_activity = now;
        self.shared.inbound.push(bytes);
        while let Some(frame) = self.shared.inbound.next(now).map_err(|error| self.fail(error.into()))? {
            let state = std::mem::replace(&mut self.state, State::Closed);
            let next = state.handle(&frame, &mut self.shared).map_err(|error| self.fail(error))?;
            if matches!(next, State::Closed) {
                self.close();
            }
            self.state = next;
        }
        let is_partial = self.shared.inbound.is_partial();
        self.shared.partial_bytes = if is_partial { self.shared.partial_bytes + bytes.len() } else { 0 };
        if let State::Calling { negotiated, pending, .. } = &self.state
            && is_partial
        {
            // Reject an endless reply. The limit is doubled to allow for segment headers.
            let max = negotiated.call_bytes_max();
            if self.shared.partial_bytes > 2 * max {
                let error = PeerError::CallLength { segment: pending.reply_type(), max };
                return Err(self.fail(error.into()));
            }
            // Extend the deadline for as long as a long reply keeps arriving.
            let extended = now + self.shared.config.reply_timeout;
            self.shared.deadline = self.shared.deadline.map(|at| at.max(extended));
        }
        Ok(())
    }

    /// Handles the queue manager closing its half of the socket. Returns an error unless the connection was
    /// already closed.
    pub fn handle_end_of_stream(&mut self) -> Result<(), ConnectionError> {
        if matches!(self.state, State::Closed) {
            return Ok(());
        }
        let name = self.state.name();
        Err(self.fail(ConnectionError::Closed(name)))
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), ConnectionError> {
        if self.poll_timeout().is_some_and(|at| at <= now) {
            let name = self.state.name();
            return Err(self.fail(ConnectionError::Silent(name)));
        }
        Ok(())
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let silence = match &self.state {
            State::Calling { pending, .. } if pending.is_waiting_get() => {
                self.heartbeat_timeout().map(|max| self.shared.last_activity + max)
            }
            _ => None,
        };
        [self.shared.deadline, silence].into_iter().flatten().min()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<ClientEvent> {
        self.shared.events.pop_front()
    }

    /// Returns the next bytes to send, in order.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.shared.outbound.poll()
    }

    /// Returns how long the queue manager may be silent during a waiting MQGET: the heartbeat interval plus a
    /// grace period. The grace period equals the interval, but is at most a minute, and at least 30 seconds
    /// to allow for a busy queue manager.
    fn heartbeat_timeout(&self) -> Option<Duration> {
        let interval = Duration::from_secs(self.shared.heartbeat_s.into());
        let grace = interval.clamp(Duration::from_secs(30), Duration::from_secs(60));
        (self.shared.heartbeat_s != 0).then(|| interval + grace)
    }

    /// Returns the negotiated parameters if a new call can start, or an error otherwise.
    fn require_idle(&self) -> Result<NegotiatedMqiParams, UsageError> {
        match &self.state {
            State::Connected { negotiated } => Ok(*negotiated),
            State::Calling { .. } => Err(UsageError::CallNotPossible("while another call is in progress")),
            State::Closed => Err(UsageError::CallNotPossible("after the connection closed")),
            _ => Err(UsageError::CallNotPossible("before the connection is established")),
        }
    }

    fn start_call(
        &mut self,
        now: Instant,
        negotiated: NegotiatedMqiParams,
        pending: PendingCall,
        message: &Message,
    ) -> CallId {
        self.shared.outbound.send_call(Address::UNSHARED, message);
        self.shared.call_count += 1;
        let call = CallId { conversation: 0, number: self.shared.call_count };
        self.shared.last_activity = now;
        self.shared.deadline = pending.timeout(self.shared.config.reply_timeout).map(|timeout| now + timeout);
        self.state = State::Calling { negotiated, call, pending };
        call
    }

    fn encode_request(
        &self,
        request: Request,
        negotiated: NegotiatedMqiParams,
        reply_mode: PutReplyMode,
    ) -> Result<(PendingCall, Message), UsageError> {
        let unsplit_bytes_max =
            if self.shared.splits_messages { u32::MAX } else { negotiated.segment_bytes_max };
        codec::encode_request(
            request,
            negotiated,
            reply_mode,
            unsplit_bytes_max,
            self.shared.outbound.coding(),
        )
    }

    fn close(&mut self) {
        self.state = State::Closed;
        self.shared.deadline = None;
        self.shared.inbound.clear();
    }

    /// Closes the connection, and notifies the queue manager if the error has a status code.
    fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        if error.status().is_some() {
            self.shared.outbound.send_control(Address::UNSHARED, SegmentType::STATUS, END_FLAGS, &[]);
        }
        self.close();
        error
    }
}

/// The flags (0x38) of the header-only STATUS with which a client ends the channel.
const END_FLAGS: ControlFlags1 =
    ControlFlags1::FIRST.union(ControlFlags1::LAST).union(ControlFlags1::CLOSE_CHANNEL);
