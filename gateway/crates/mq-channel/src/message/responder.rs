//! The handshake of a message channel on the responding end.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    Body, CapFlags1, ChannelName, ControlFlags1, InitialData, Luwid, QMgrName, SegmentType, StatusCode,
};

use super::error::{MessageError, unexpected};
use super::terms::{Partner, build_response, is_accepted, negotiated_terms};
use super::wire::{self, FramedBuffers, PeerStatus};
use super::{MessageChannelConfig, NegotiatedChannelParams, OpenChannel};
use crate::error::PeerError;

/// The responder's state machine, from an accepted connection until negotiation completes.
///
/// ```text
///         INITIAL_DATA                   accept                 INITIAL_DATA
///   new ───────────────> AwaitingAccept ────────> Negotiating ───────────────> Negotiated
///                           │            └─ proposal accepted unchanged ───────────^
///                           └ refuse, call_back ──> Closed
/// ```
///
/// If the peer has a security exit, the `SecurityExchange` state precedes `Negotiated` and lasts until
/// [`ChannelResponder::secured`] is called.
#[derive(Debug)]
pub struct ChannelResponder {
    wire: FramedBuffers,
    deadline: Instant,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting,
    AwaitingAccept { proposal: Box<InitialData>, partner: Partner },
    Negotiating { terms: Box<MessageChannelConfig>, first: Box<InitialData> },
    SecurityExchange { terms: Box<NegotiatedChannelParams>, sends: bool, security_data: Option<Bytes> },
    Negotiated { terms: Box<NegotiatedChannelParams>, sends: bool },
    Closed,
}

/// A peer's request to start a message channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelStartRequest {
    /// The name of the requested channel.
    pub channel: ChannelName,
    /// The peer that made the request.
    pub partner: Partner,
    /// Whether the peer is a requester. If so, this end must send messages or call back.
    pub requests: bool,
    /// The peer's SEQWRAP, for use when a channel is defined automatically for it.
    pub wrap: u32,
    /// Whether the peer has a security exit, which runs after negotiation.
    pub secures: bool,
}

impl ChannelResponder {
    /// Creates the state machine for a newly accepted connection. Negotiation must complete within
    /// `timeout`.
    pub fn new(now: Instant, timeout: Duration) -> Self {
        Self { wire: FramedBuffers::new(now), deadline: now + timeout, state: State::Waiting }
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while self.is_waiting_for_peer() {
            let frame = match self.wire.next(now) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Err(self.fail(now, error.into())),
            };
            let state = std::mem::replace(&mut self.state, State::Closed);
            match self.handle_frame(now, state, &frame) {
                Ok(state) => self.state = state,
                Err(error) => return Err(self.fail(now, error)),
            }
        }
        Ok(())
    }

    fn handle_frame(
        &mut self,
        now: Instant,
        state: State,
        frame: &crate::link::Frame,
    ) -> Result<State, MessageError> {
        let segment = frame.header.segment_type;
        if segment == SegmentType::STATUS
            && let PeerStatus::Error { code, value } = wire::decode_status(frame)?
        {
            return Err(MessageError::Refused { code, value });
        }
        if segment == SegmentType::SECURITY
            && let State::SecurityExchange { terms, sends, security_data: None } = state
        {
            return Ok(State::SecurityExchange {
                terms,
                sends,
                security_data: Some(crate::security::decode(frame)?),
            });
        }
        let Body::InitialData(proposal) = wire::decode(frame)? else {
            return Err(unexpected(segment, "before the channel was open"));
        };
        let partner = Partner::from_initial_data(&proposal, frame.header.order);
        match state {
            State::Waiting => Ok(State::AwaitingAccept { proposal, partner }),
            State::Negotiating { first, .. } if first.channel_name != proposal.channel_name => {
                Err(PeerError::OtherChannel.into())
            }
            // The channel was accepted based on the first proposal, so the peer must not change its name or
            // role.
            State::Negotiating { first, .. } if peer_identity(&first) != peer_identity(&proposal) => {
                Err(unexpected(segment, "from a different caller than before"))
            }
            State::Negotiating { terms, .. } => self.respond(now, &proposal, partner, *terms),
            State::AwaitingAccept { .. }
            | State::SecurityExchange { .. }
            | State::Negotiated { .. }
            | State::Closed => Err(unexpected(segment, "after negotiation")),
        }
    }

    /// Returns the peer's request while it is waiting to be accepted or refused.
    pub fn call(&self) -> Option<ChannelStartRequest> {
        let State::AwaitingAccept { proposal, partner } = &self.state else { return None };
        Some(ChannelStartRequest {
            channel: proposal.channel_name,
            partner: partner.clone(),
            requests: proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION),
            wrap: proposal.seq_wrap_value,
            secures: proposal.cap_flags_1.contains(CapFlags1::REQUEST_SECURITY),
        })
    }

    /// Accepts the request, with `terms` from the channel's definition.
    pub fn accept(&mut self, now: Instant, terms: MessageChannelConfig) -> Result<(), MessageError> {
        let State::AwaitingAccept { proposal, partner } = std::mem::replace(&mut self.state, State::Closed)
        else {
            return Ok(());
        };
        match self.respond(now, &proposal, partner, terms) {
            Ok(state) => {
                self.state = state;
                // The peer's next proposal may already be buffered.
                self.handle_bytes(now, &[])
            }
            Err(error) => Err(self.fail(now, error)),
        }
    }

    /// Returns data from the peer's security exit. Respond with [`Self::security_reply`], [`Self::secured`]
    /// or [`Self::refuse`].
    pub fn poll_security(&mut self) -> Option<Bytes> {
        let State::SecurityExchange { security_data, .. } = &mut self.state else { return None };
        security_data.take()
    }

    /// Sends data to the peer's security exit.
    pub fn security_reply(&mut self, now: Instant, data: &[u8]) {
        self.wire.queue_security(now, ControlFlags1::empty(), data);
    }

    /// Completes the security exchange and admits the peer.
    pub fn secured(&mut self, now: Instant) {
        if let State::SecurityExchange { terms, sends, .. } =
            std::mem::replace(&mut self.state, State::Closed)
        {
            self.wire.acknowledge(now, ControlFlags1::empty(), Luwid::NONE);
            self.state = State::Negotiated { terms, sends };
        }
    }

    /// Refuses the channel, and sends `code` to the peer.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// Acknowledges a requester and closes the connection, because the local sender channel will call back.
    pub fn call_back(&mut self, now: Instant) {
        self.state = State::Closed;
        self.wire.acknowledge(now, ControlFlags1::CLOSE_CHANNEL, Luwid::NONE);
    }

    fn respond(
        &mut self,
        now: Instant,
        proposal: &InitialData,
        partner: Partner,
        terms: MessageChannelConfig,
    ) -> Result<State, MessageError> {
        let response = build_response(proposal, &terms)?;
        let sends = proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION);
        let accepted = is_accepted(&response);
        let flags = if accepted { ControlFlags1::empty() } else { ControlFlags1::ERROR };
        self.wire.queue_initial_data(now, flags, response.clone());
        if !accepted {
            return Ok(State::Negotiating { terms: Box::new(terms), first: Box::new(proposal.clone()) });
        }
        let terms = negotiated_terms(&response, partner);
        self.wire.set_segment_limit(terms.segment_bytes_max);
        if proposal.cap_flags_1.contains(CapFlags1::REQUEST_SECURITY) {
            return Ok(State::SecurityExchange { terms: Box::new(terms), sends, security_data: None });
        }
        Ok(State::Negotiated { terms: Box::new(terms), sends })
    }

    /// Handles the peer closing its half of the socket.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        match self.state {
            State::Closed | State::Negotiated { .. } => Ok(()),
            _ => Err(MessageError::Closed("before the channel was open")),
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.is_waiting_for_peer().then_some(self.deadline)
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_some_and(|deadline| deadline <= now) {
            return Err(self.fail(now, MessageError::Silent("before the channel was open")));
        }
        Ok(())
    }

    /// Returns the next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    /// Returns `true` if negotiation is complete.
    pub fn is_agreed(&self) -> bool {
        matches!(self.state, State::Negotiated { .. })
    }

    /// Returns `true` if the handshake ended without opening the channel.
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// Returns the open channel if negotiation is complete. Send all pending output first.
    pub fn opened(self) -> Option<OpenChannel> {
        let State::Negotiated { terms, sends } = self.state else { return None };
        Some(OpenChannel { wire: self.wire, terms: *terms, sends })
    }

    fn is_waiting_for_peer(&self) -> bool {
        matches!(self.state, State::Waiting | State::Negotiating { .. } | State::SecurityExchange { .. })
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Closed;
        self.wire.fail(now, error)
    }
}

fn peer_identity(proposal: &InitialData) -> (QMgrName, CapFlags1) {
    (
        proposal.q_mgr_name,
        proposal.cap_flags_1 & (CapFlags1::REQUEST_INITIATION | CapFlags1::REQUEST_SECURITY),
    )
}
