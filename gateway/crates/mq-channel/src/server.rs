//! The queue manager's end of an MQI channel, with or without conversation sharing.
//!
//! ```text
//!           INITIAL_DATA                   channel_accepted                INITIAL_DATA
//!   Start ───────────────> AwaitingAccept ──────────────────> Negotiating ──────────────> Open
//!                             │ channel_refused: STATUS                                     │ client disconnects
//!                             v                                                             v
//!                           Closed <────────────────────────────────────────────────────────┘
//! ```
//!
//! The second initial data segment determines whether the socket is shared. The `open` module handles the
//! open channel, `conversation` handles a single conversation, and `consumers` handles its REQUEST_MSGS.
//! Input that is invalid in the current state closes the connection with a STATUS. Clients never time out, so
//! the server applies a deadline before MQCONN and after MQDISC.
//!
//! A connection's memory is bounded. Each conversation holds at most one call being reassembled (the
//! negotiated MAXMSGL plus 8 KiB), and the caller holds one call in progress or [`UNANSWERED_BYTES_MAX`] of
//! puts. All conversations together hold at most [`HELD_BYTES_MAX`] of calls queued after asynchronous puts,
//! plus the input of one read and one segment.

mod async_puts;
mod codec;
mod consumers;
mod conversation;
mod heartbeat;
mod identity;
mod open;
mod state;
mod xa;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Chars, Coding, ControlFlags1, QMgrName, Reason, SegmentType, StatusCode};

use crate::error::{ConnectionError, UsageError};
use crate::event::{CallDetails, CallId, Event, ServerChannelConfig, ServerEvent};
use crate::link::{Address, Inbound, Outbound};
use crate::reply::Reply;
use crate::request::Request;
use crate::security;
pub use crate::server::async_puts::UNANSWERED_BYTES_MAX;
use crate::server::open::Flow;
use crate::server::state::State;

/// The settings common to all server connections of a queue manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerConfig {
    /// The queue manager's name.
    pub qmgr_name: QMgrName,
    /// The queue manager's identifier: its name, `_`, and its creation date and time.
    pub qmgr_id: Chars<48>,
    /// The product identifier: four letters and eight digits. `MQMM09040100` is a version 9.4.1 queue
    /// manager.
    pub product_id: Chars<12>,
    /// The byte order and character set of all output. Clients adopt them.
    pub coding: Coding,
    /// The highest FAP level to offer. A level of 12 or lower disables sharing, except for JMS clients.
    /// Levels above 14 can be parsed, but no tool displays them.
    pub fap_level_max: u8,
    /// The random bytes for MQ's password protection. This crate does not decrypt protected passwords.
    pub random: [u8; 12],
    /// The maximum segment size, in bytes.
    pub max_transmission: u32,
    /// The time limit from accepting the connection until MQCONN, and from MQDISC until the client closes.
    pub handshake_timeout: Duration,
    /// The time limit for an incomplete segment or call to make progress, regardless of other traffic on a
    /// shared socket.
    pub stall_timeout: Duration,
}

impl ServerConfig {
    /// The default product identifier. Its version is that of the queue manager's command level, 930.
    #[doc(hidden)]
    pub const PRODUCT_ID: &str = "MQMM09030000";

    /// Creates a configuration for a queue manager with default settings.
    pub fn new(qmgr_name: QMgrName, qmgr_id: Chars<48>) -> Self {
        Self {
            qmgr_name,
            qmgr_id,
            product_id: Chars::truncated(Self::PRODUCT_ID),
            coding: Coding::NATIVE,
            fap_level_max: 14,
            random: [0; 12],
            max_transmission: 32_748,
            handshake_timeout: Duration::from_secs(60),
            stall_timeout: Duration::from_secs(120),
        }
    }
}

/// The state machine for one client connection.
///
/// After an error or [`Event::Ended`], the caller sends any remaining output from [`Self::poll_output`] and
/// closes the socket. Pending calls then need no reply, and late replies are ignored. The caller backs out
/// uncommitted work, unless it has replied to [`Request::Disconnect`](crate::Request::Disconnect).
#[derive(Debug)]
pub struct ServerConnection {
    shared: ConnectionCore,
    state: State,
}

/// The total size of queued calls above which the caller should stop reading from the socket.
pub const HELD_BYTES_MAX: usize = 256 * 1024;

/// The data common to all connection states.
#[derive(Debug)]
struct ConnectionCore {
    config: Arc<ServerConfig>,
    inbound: Inbound,
    outbound: Outbound,
    events: VecDeque<ServerEvent>,
    /// See [`ServerConnection::with_jms`].
    jms: bool,
    call_count: u64,
    /// Whether the socket is shared.
    is_shared: bool,
    /// Whether the channel has exits.
    has_exits: bool,
    segment_bytes_max: u32,
    /// The handshake deadline, which applies until the second initial data segment.
    deadline: Option<Instant>,
    /// The time at which data was last received.
    last_received: Instant,
}

impl ServerConnection {
    /// Creates the state machine for a newly accepted connection.
    pub fn new(config: Arc<ServerConfig>, now: Instant) -> Self {
        let shared = ConnectionCore {
            inbound: Inbound::new(),
            outbound: Outbound::new(config.coding),
            events: VecDeque::new(),
            jms: false,
            call_count: 0,
            is_shared: false,
            has_exits: false,
            segment_bytes_max: config.max_transmission,
            deadline: Some(now + config.handshake_timeout),
            last_received: now,
            config,
        };
        Self { shared, state: State::Start }
    }

    /// Enables the features that IBM's JMS client needs: listeners, read-ahead, selectors, delivery delay,
    /// interrupted gets, and shared sockets with passwords. The caller must use [`Self::poll_server_event`]
    /// instead of [`Self::poll_event`].
    #[must_use]
    pub fn with_jms(mut self) -> Self {
        self.shared.jms = true;
        self
    }

    /// Returns `true` if the connection is closed and all output has been polled. Close the socket once that
    /// output is written.
    pub fn is_finished(&self) -> bool {
        matches!(self.state, State::Closed) && self.shared.outbound.is_empty()
    }

    /// Returns `true` if the client disconnected normally or was refused, so that the end of the stream is
    /// not an error.
    pub fn is_ended(&self) -> bool {
        match &self.state {
            State::Closed => true,
            State::Open(open) => open.all_disconnected(),
            _ => false,
        }
    }

    /// Returns `true` if the caller should read more from the socket. Returns `false` while too much data is
    /// queued after asynchronous puts. Replying to those puts drains the queue.
    pub fn wants_input(&self) -> bool {
        match &self.state {
            State::Open(open) => open.queued_bytes() <= HELD_BYTES_MAX,
            _ => true,
        }
    }

    /// Returns the number of input bytes that have not become events yet, and their expected total once their
    /// calls are complete.
    #[doc(hidden)]
    pub fn partial_input(&self) -> (usize, usize) {
        let (received, expected) = self.shared.inbound.partial_sizes();
        // Queued calls below the limit are not counted, because the client may have nothing more to send.
        let queued = match &self.state {
            State::Open(open) if !self.wants_input() => open.queued_bytes(),
            _ => 0,
        };
        (received + queued, expected + queued)
    }

    /// Returns the buffers of the partially received calls. After restoring one, call [`Self::handle_bytes`].
    #[doc(hidden)]
    pub fn partial_buffers(&mut self) -> impl Iterator<Item = &mut mq_wire::ReassemblyBuffer> {
        self.shared.inbound.partial_buffers()
    }

    /// Frees all partially received calls. If such a call is a put, it fails with `reason` once the rest of
    /// it has arrived.
    #[doc(hidden)]
    pub fn refuse_partial_input(&mut self, reason: Reason) {
        self.shared.inbound.truncate_partial_calls(reason);
    }

    /// Processes bytes read from the socket. Incomplete input stays buffered, up to one segment, and for a
    /// call up to the negotiated message length plus its structures.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), ConnectionError> {
        if matches!(self.state, State::Closed) {
            return Ok(());
        }
        self.shared.last_received = now;
        self.shared.inbound.push(bytes);
        loop {
            let state = &self.state;
            let call_bytes_max = |conversation| state.call_bytes_max(conversation);
            let next = self.shared.inbound.next_with_limits(now, call_bytes_max);
            let Some(frame) = next.map_err(|error| self.fail(error.into()))? else { break };
            let state = std::mem::replace(&mut self.state, State::Closed);
            let next = state.handle(frame, now, &mut self.shared).map_err(|e| self.fail(e))?;
            if matches!(next, State::Closed) {
                self.shared.inbound.clear();
            }
            self.state = next;
        }
        Ok(())
    }

    /// Handles the client closing its half of the socket. Returns an error if the close was unexpected.
    pub fn handle_end_of_stream(&mut self) -> Result<(), ConnectionError> {
        let state = std::mem::replace(&mut self.state, State::Closed);
        self.shared.deadline = None;
        self.shared.inbound.clear();
        match state {
            State::Closed => Ok(()),
            State::Open(open) if open.all_disconnected() => {
                self.shared.events.push_back(Event::Ended.into());
                Ok(())
            }
            other => Err(ConnectionError::Closed(other.name())),
        }
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), ConnectionError> {
        let stalled = self.stall_deadline().is_some_and(|at| at <= now);
        if self.shared.deadline.is_some_and(|at| at <= now) || stalled {
            let name = self.state.name();
            return Err(self.fail(ConnectionError::Silent(name)));
        }
        let State::Open(open) = &mut self.state else { return Ok(()) };
        match open.handle_timeout(now, &mut self.shared) {
            Ok(Flow::Continue) => Ok(()),
            Ok(Flow::Ended) => {
                self.close();
                self.shared.events.push_back(Event::Ended.into());
                Ok(())
            }
            Err(error) => Err(self.fail(error)),
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let open = match &self.state {
            State::Open(open) => open.poll_timeout(self.shared.last_received),
            _ => None,
        };
        [self.shared.deadline, self.stall_deadline(), open].into_iter().flatten().min()
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        std::iter::from_fn(|| self.poll_server_event()).find_map(|event| match event {
            ServerEvent::Basic(event) => Some(event),
            ServerEvent::Call { conversation, call, request, .. } => {
                Some(Event::Call { conversation, call, request })
            }
            _ => None,
        })
    }

    /// Returns the next event, including those that [`Self::with_jms`] enables.
    pub fn poll_server_event(&mut self) -> Option<ServerEvent> {
        self.shared.events.pop_front()
    }

    /// Returns the next bytes to send, in order.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.shared.outbound.poll()
    }

    /// Accepts the channel from [`Event::ChannelRequested`] with the given terms.
    pub fn channel_accepted(&mut self, terms: ServerChannelConfig) -> Result<(), ConnectionError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::AwaitingAccept { proposal } => {
                self.state = State::accept(&proposal, terms, &mut self.shared);
                Ok(())
            }
            State::Closed => Ok(()),
            _ => Err(self.fail(UsageError::NoChannelRequested.into())),
        }
    }

    /// Refuses the channel from [`Event::ChannelRequested`], sends `code` to the client and closes the
    /// connection.
    pub fn channel_refused(&mut self, code: StatusCode) -> Result<(), ConnectionError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::AwaitingAccept { .. } => {
                self.shared.refuse(code);
                self.close();
                Ok(())
            }
            State::Closed => Ok(()),
            _ => Err(self.fail(UsageError::NoChannelRequested.into())),
        }
    }

    /// Responds to [`Event::Security`] with data for the client's exit, or with `None` to end the exchange.
    pub fn security_reply(&mut self, data: Option<&[u8]>) {
        let outbound = &mut self.shared.outbound;
        let (segment, body) = match data {
            Some(data) => (SegmentType::SECURITY, security::encode(data, outbound.coding().order)),
            None => (SegmentType::STATUS, Bytes::new()),
        };
        outbound.send_control(Address::UNSHARED, segment, ControlFlags1::empty(), &body);
    }

    /// Sends `code` to the client and closes the connection.
    pub fn close_with(&mut self, code: StatusCode) {
        self.shared.refuse(code);
        self.close();
    }

    /// Returns the number of segments received so far.
    pub fn segments_received(&self) -> u64 {
        self.shared.inbound.segment_count
    }

    /// Returns the maximum segment size that the client accepts, in bytes.
    pub fn segment_bytes_max(&self) -> u32 {
        self.shared.segment_bytes_max
    }

    /// Replies to a call. After a failed MQCONN or any MQDISC, the conversation accepts no further calls.
    pub fn reply(&mut self, now: Instant, call: CallId, reply: Reply) -> Result<(), ConnectionError> {
        let outcome = match &mut self.state {
            State::Closed => return Ok(()),
            State::Open(open) => open.reply(call, reply, now, &mut self.shared),
            _ => Err(UsageError::NoSuchCall.into()),
        };
        outcome.map_err(|error| self.fail(error))
    }

    /// Returns `true` if the client is waiting for the reply to `call`. For an asynchronous put it is not,
    /// and the reply only records the outcome.
    pub fn is_awaited(&self, call: CallId) -> bool {
        match &self.state {
            State::Open(open) => open.is_reply_awaited(call),
            _ => true,
        }
    }

    /// Closes the connection because the queue manager is stopping. Waiting gets fail with reason 2162, and
    /// all other calls see a broken connection.
    pub fn terminate(&mut self) {
        match &mut self.state {
            State::Closed => return,
            State::Start => {}
            State::Open(open) => {
                if open.stop(&mut self.shared) {
                    self.shared.refuse(StatusCode::QM_TERMINATING);
                }
            }
            State::AwaitingAccept { .. } | State::Negotiating { .. } => {
                self.shared.refuse(StatusCode::QM_TERMINATING);
            }
        }
        self.close();
    }

    fn stall_deadline(&self) -> Option<Instant> {
        let since = self.shared.inbound.stalled_since(self.shared.last_received)?;
        Some(since + self.shared.config.stall_timeout)
    }

    fn close(&mut self) {
        self.state = State::Closed;
        self.shared.deadline = None;
        self.shared.inbound.clear();
    }

    /// Closes the connection, and notifies the client if the error has a status code.
    fn fail(&mut self, error: ConnectionError) -> ConnectionError {
        if let Some(code) = error.status() {
            self.shared.refuse(code);
        }
        self.close();
        error
    }
}

impl ConnectionCore {
    /// Assigns an id to a call and queues it as an event.
    fn emit_call(&mut self, conversation: u32, request: Request, details: CallDetails) -> CallId {
        self.call_count += 1;
        let call = CallId { conversation, number: self.call_count };
        self.events.push_back(ServerEvent::Call { conversation, call, request, details });
        call
    }
}
