//! The queue manager's end of an MQI channel, with or without conversation sharing.
//!
//! ```text
//!           INITIAL_DATA             channel_accepted             INITIAL_DATA
//!   Start ───────────────> Deciding ──────────────────> Agreeing ──────────────> Open
//!                             │ channel_refused: STATUS                            │ end of the client
//!                             v                                                    v
//!                           Closed <───────────────────────────────────────────────┘
//! ```
//!
//! The second initial data segment determines whether the socket is shared. `open` handles the open channel, and
//! `conversation` a single conversation, whose REQUEST_MSGS go to `consumers`. Input that is invalid in the current state closes the connection with a STATUS.
//! Clients never time out, so a deadline applies before MQCONN and after MQDISC.
//!
//! A connection's memory is bounded. Each conversation holds at most one call being reassembled (the negotiated MAXMSGL plus 8
//! KiB), and the caller holds one call in progress or [`UNANSWERED_BYTES_MAX`] of puts. All conversations together hold at
//! most [`HELD_BYTES_MAX`] of calls that wait behind asynchronous puts, the input of one push, and one segment.

mod consumers;
mod conversation;
mod form;
mod heartbeat;
mod identity;
mod open;
mod state;
mod unanswered;
mod xa;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Chars, Coding, ControlFlags1, QMgrName, Reason, SegmentType, StatusCode};

use crate::error::{ConnectionError, OwnerError};
use crate::event::{CallDetails, CallId, ChannelTerms, Event, ServerEvent};
use crate::link::{Address, Inbound, Outbound};
use crate::reply::Reply;
use crate::request::Request;
use crate::security;
use crate::server::open::Goes;
use crate::server::state::State;
pub use crate::server::unanswered::UNANSWERED_BYTES_MAX;

/// What does not differ between the connections of a queue manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// The queue manager.
    pub qmgr_name: QMgrName,
    /// Its identifier: name, `_`, date and time of its creation.
    pub qmgr_id: Chars<48>,
    /// Four letters, eight digits; `MQMM09040100` is a queue manager 9.4.1.
    pub product_id: Chars<12>,
    /// Byte order and character set of everything that is sent. Clients take them over.
    pub coding: Coding,
    /// The highest FAP level: 12 and less is without sharing; higher ones than 14 are read, but no tool shows them.
    pub fap_level_max: u8,
    /// Takes part in the protection of passwords, which nobody undoes here.
    pub random: [u8; 12],
    /// Longest segment in bytes.
    pub max_transmission: u32,
    /// The most time from the start until MQCONN has come, and from MQDISC to the end.
    pub handshake_timeout: Duration,
    /// The most time that a segment or call which has begun may pause, whatever else comes on a shared socket.
    pub stall_timeout: Duration,
}

impl ServerConfig {
    /// The configuration of a queue manager, with defaults for all else.
    pub fn new(qmgr_name: QMgrName, qmgr_id: Chars<48>) -> Self {
        Self {
            qmgr_name,
            qmgr_id,
            product_id: Chars::cut("MQMM09040100"),
            coding: Coding::NATIVE,
            fap_level_max: 14,
            random: [0; 12],
            max_transmission: 32_748,
            handshake_timeout: Duration::from_secs(60),
            stall_timeout: Duration::from_secs(120),
        }
    }
}

/// One connection of a client, from its first byte to its last.
///
/// After an error, and after [`Event::Ended`], the owner sends what [`Self::poll_output`] still has and closes the
/// socket; calls that are open need no reply then, and one that comes is ignored. The owner backs out what is left
/// over, unless [`Request::Disconnect`](crate::Request::Disconnect) was answered.
#[derive(Debug)]
pub struct ServerConnection {
    shared: Shared,
    state: State,
}

/// Bytes of calls that may wait before no more should be read.
pub const HELD_BYTES_MAX: usize = 256 * 1024;

/// What every state has.
#[derive(Debug)]
struct Shared {
    config: Arc<ServerConfig>,
    inbound: Inbound,
    outbound: Outbound,
    events: VecDeque<ServerEvent>,
    /// See [`ServerConnection::with_jms`].
    jms: bool,
    calls: u64,
    /// Whether the socket is shared.
    shared: bool,
    /// Whether the channel has exits.
    has_exits: bool,
    segment_bytes_max: u32,
    /// Runs until the second initial data.
    deadline: Option<Instant>,
    /// When something last came.
    heard: Instant,
}

impl ServerConnection {
    /// A connection that was just accepted.
    pub fn new(config: Arc<ServerConfig>, now: Instant) -> Self {
        let shared = Shared {
            inbound: Inbound::new(),
            outbound: Outbound::new(config.coding),
            events: VecDeque::new(),
            jms: false,
            calls: 0,
            shared: false,
            has_exits: false,
            segment_bytes_max: config.max_transmission,
            deadline: Some(now + config.handshake_timeout),
            heard: now,
            config,
        };
        Self { shared, state: State::Start }
    }

    /// Also serves what IBM's JMS client needs: listeners, read-ahead, selectors, delivery delay, interrupted gets, and shared
    /// sockets with passwords. The owner must use [`Self::poll_server_event`] instead of [`Self::poll_event`].
    #[must_use]
    pub fn with_jms(mut self) -> Self {
        self.shared.jms = true;
        self
    }

    /// Whether everything is said: when all output is sent, close the socket.
    pub fn is_finished(&self) -> bool {
        matches!(self.state, State::Closed) && self.shared.outbound.is_empty()
    }

    /// Whether the client has ended in order or was refused by the owner: an end of the stream is no fault now.
    pub fn is_ended(&self) -> bool {
        match &self.state {
            State::Closed => true,
            State::Open(open) => open.is_over(),
            _ => false,
        }
    }

    /// Whether more should be read from the socket now. Else calls of a conversation wait for the answers of puts that
    /// its client did not wait for: replies change that.
    pub fn wants_input(&self) -> bool {
        match &self.state {
            State::Open(open) => open.held_bytes() <= HELD_BYTES_MAX,
            _ => true,
        }
    }

    /// Returns the bytes of input that have not become events, and how many they will be when their calls are complete.
    #[doc(hidden)]
    pub fn partial_input(&self) -> (usize, usize) {
        let (received, expected) = self.shared.inbound.partial();
        // Less than the limit is not counted, because no further input need be due.
        let held = match &self.state {
            State::Open(open) if !self.wants_input() => open.held_bytes(),
            _ => 0,
        };
        (received + held, expected + held)
    }

    /// Frees the calls that are partly received. A put among them fails with this reason once the rest of it has arrived.
    #[doc(hidden)]
    pub fn refuse_partial_input(&mut self, reason: Reason) {
        self.shared.inbound.cut_all(reason);
    }

    /// Takes what was read from the socket. Complete segments are used up, the rest of one stays here: at most the
    /// agreed segment, and of a call at most the agreed message and its structures.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), ConnectionError> {
        if matches!(self.state, State::Closed) {
            return Ok(());
        }
        self.shared.heard = now;
        self.shared.inbound.push(bytes);
        loop {
            let state = &self.state;
            let call_bytes_max = |conversation| state.call_bytes_max(conversation);
            let next = self.shared.inbound.next_within(now, call_bytes_max);
            let Some(arrived) = next.map_err(|error| self.fail(error.into()))? else { break };
            let state = std::mem::replace(&mut self.state, State::Closed);
            let next = state.handle(arrived, now, &mut self.shared).map_err(|e| self.fail(e))?;
            if matches!(next, State::Closed) {
                self.shared.inbound.clear();
            }
            self.state = next;
        }
        Ok(())
    }

    /// The client has closed its half of the socket. An error unless that was to be expected.
    pub fn handle_end_of_stream(&mut self) -> Result<(), ConnectionError> {
        let state = std::mem::replace(&mut self.state, State::Closed);
        self.shared.deadline = None;
        self.shared.inbound.clear();
        match state {
            State::Closed => Ok(()),
            State::Open(open) if open.is_over() => {
                self.shared.events.push_back(Event::Ended.into());
                Ok(())
            }
            other => Err(ConnectionError::Closed(other.name())),
        }
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), ConnectionError> {
        let stalled = self.stall_deadline().is_some_and(|at| at <= now);
        if self.shared.deadline.is_some_and(|at| at <= now) || stalled {
            let name = self.state.name();
            return Err(self.fail(ConnectionError::Silent(name)));
        }
        let State::Open(open) = &mut self.state else { return Ok(()) };
        match open.handle_timeout(now, &mut self.shared) {
            Ok(Goes::On) => Ok(()),
            Ok(Goes::Ended) => {
                self.close();
                self.shared.events.push_back(Event::Ended.into());
                Ok(())
            }
            Err(error) => Err(self.fail(error)),
        }
    }

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let open = match &self.state {
            State::Open(open) => open.poll_timeout(self.shared.heard),
            _ => None,
        };
        [self.shared.deadline, self.stall_deadline(), open].into_iter().flatten().min()
    }

    /// The next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        std::iter::from_fn(|| self.poll_server_event()).find_map(|event| match event {
            ServerEvent::Basic(event) => Some(event),
            ServerEvent::Call { conversation, call, request, .. } => {
                Some(Event::Call { conversation, call, request })
            }
            _ => None,
        })
    }

    /// The next event, including those of [`Self::with_jms`].
    pub fn poll_server_event(&mut self) -> Option<ServerEvent> {
        self.shared.events.pop_front()
    }

    /// The next bytes to send, in order.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.shared.outbound.poll()
    }

    /// The channel of [`Event::ChannelRequested`] exists and has these terms.
    pub fn channel_accepted(&mut self, terms: ChannelTerms) -> Result<(), ConnectionError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Deciding { proposal } => {
                self.state = State::accepted(&proposal, terms, &mut self.shared);
                Ok(())
            }
            State::Closed => Ok(()),
            _ => Err(self.fail(OwnerError::NoChannelRequested.into())),
        }
    }

    /// The channel of [`Event::ChannelRequested`] cannot be had: the client is told and the connection is finished.
    pub fn channel_refused(&mut self, code: StatusCode) -> Result<(), ConnectionError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Deciding { .. } => {
                self.shared.refuse(code);
                self.close();
                Ok(())
            }
            State::Closed => Ok(()),
            _ => Err(self.fail(OwnerError::NoChannelRequested.into())),
        }
    }

    /// The answer to [`Event::Security`]: a message for the client's exit, or none to say that the exchange is over.
    pub fn security_reply(&mut self, data: Option<&[u8]>) {
        let outbound = &mut self.shared.outbound;
        let (segment, body) = match data {
            Some(data) => (SegmentType::SECURITY, security::encode(data, outbound.coding().order)),
            None => (SegmentType::STATUS, Bytes::new()),
        };
        outbound.control(Address::PLAIN, segment, ControlFlags1::empty(), &body);
    }

    /// Ends the connection, and tells the client why.
    pub fn close_with(&mut self, code: StatusCode) {
        self.shared.refuse(code);
        self.close();
    }

    /// The number of segments received so far.
    pub fn segments_received(&self) -> u64 {
        self.shared.inbound.segments
    }

    /// Bytes of the longest segment that the client takes.
    pub fn segment_bytes_max(&self) -> u32 {
        self.shared.segment_bytes_max
    }

    /// The answer to a call. A failed MQCONN, and every MQDISC, ends what can be asked.
    pub fn reply(&mut self, now: Instant, call: CallId, reply: Reply) -> Result<(), ConnectionError> {
        let outcome = match &mut self.state {
            State::Closed => return Ok(()),
            State::Open(open) => open.reply(call, reply, now, &mut self.shared),
            _ => Err(OwnerError::NoSuchCall.into()),
        };
        outcome.map_err(|error| self.fail(error))
    }

    /// Whether the client waits for the answer to a call. It does not where it put a message asynchronously: then the
    /// reply only tells what became of it.
    pub fn is_awaited(&self, call: CallId) -> bool {
        match &self.state {
            State::Open(open) => open.is_awaited(call),
            _ => true,
        }
    }

    /// Ends the connection because the queue manager does: waiting gets are told so (2162), whatever else comes sees a
    /// broken connection.
    pub fn terminate(&mut self) {
        match &mut self.state {
            State::Closed => return,
            State::Start => {}
            State::Open(open) => {
                if open.stop(&mut self.shared) {
                    self.shared.refuse(StatusCode::QM_TERMINATING);
                }
            }
            State::Deciding { .. } | State::Agreeing { .. } => {
                self.shared.refuse(StatusCode::QM_TERMINATING);
            }
        }
        self.close();
    }

    fn stall_deadline(&self) -> Option<Instant> {
        let since = self.shared.inbound.partial_since(self.shared.heard)?;
        Some(since + self.shared.config.stall_timeout)
    }

    fn close(&mut self) {
        self.state = State::Closed;
        self.shared.deadline = None;
        self.shared.inbound.clear();
    }

    /// Tells the client, where it makes sense, and closes.
    fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        if let Some(code) = error.status() {
            self.shared.refuse(code);
        }
        self.close();
        error
    }
}

impl Shared {
    /// Hands a call to the owner.
    fn call(&mut self, conversation: u32, request: Request, details: CallDetails) -> CallId {
        self.calls += 1;
        let call = CallId { conversation, number: self.calls };
        self.events.push_back(ServerEvent::Call { conversation, call, request, details });
        call
    }
}
