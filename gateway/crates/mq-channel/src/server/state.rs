//! The states of a server connection and their transitions. The parent module has the diagram.

use std::time::Instant;

use bytes::BytesMut;
use mq_wire::{
    Body, Coding, ControlFlags1, InitialData, SegmentKind, SegmentType, Status, StatusCode, Writer,
};

use super::ConnectionCore;
use super::conversation::unexpected;
use super::open::{Flow, OpenMqiChannel};
use crate::error::{ConnectionError, PeerError};
use crate::event::{ChannelRequest, Event, ServerChannelConfig};
use crate::link::{Address, CALL_OVERHEAD_BYTES, Frame};
use crate::negotiate::{self, NegotiatedMqiParams};

/// The state of a server connection.
#[derive(Debug)]
pub(crate) enum State {
    /// No segment has been received yet.
    Start,
    /// The caller is looking up the requested channel.
    AwaitingAccept {
        /// The client's first initial data.
        proposal: Box<InitialData>,
    },
    /// Waiting for the client to resend its initial data with the offered values.
    Negotiating {
        /// The server's first response.
        offer: Box<InitialData>,
        /// The channel's limits and options.
        terms: ServerChannelConfig,
    },
    /// The channel has started.
    Open(Box<OpenMqiChannel>),
    /// Further input is ignored, and only the remaining output is sent.
    Closed,
}

impl State {
    /// Returns a phrase that describes the state, for use at the end of an error message.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Start => "before the first initial data",
            Self::AwaitingAccept { .. } => "while the channel is looked up",
            Self::Negotiating { .. } => "before the second initial data",
            Self::Open(open) => open.name(),
            Self::Closed => "after the end",
        }
    }

    /// Returns the maximum size of a call on `conversation`, or `None` if it does not exist.
    pub(crate) fn call_bytes_max(&self, conversation: u32) -> Option<usize> {
        match self {
            Self::Open(open) => open.call_bytes_max(conversation),
            _ => Some(CALL_OVERHEAD_BYTES),
        }
    }

    /// Processes a control segment or a reassembled call, and returns the next state.
    pub(crate) fn handle(
        self,
        frame: Frame,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<Self, ConnectionError> {
        match (self, frame.header.segment_type) {
            (Self::Start, SegmentType::INITIAL_DATA) => Self::handle_first_proposal(&frame, shared),
            (Self::Negotiating { offer, terms }, SegmentType::INITIAL_DATA) => {
                Self::handle_second_proposal(&offer, &terms, &frame, now, shared)
            }
            (Self::Open(mut open), _) => Ok(match open.handle(frame, now, shared)? {
                Flow::Continue => Self::Open(open),
                Flow::Ended => Self::finish(shared),
            }),
            (state, SegmentType::STATUS) if !matches!(state, Self::Start) => match decode(&frame, 0)? {
                Body::Status(Some(status)) => Err(ConnectionError::Refused(status.code)),
                _ => Err(ConnectionError::Closed(state.name())),
            },
            (state, segment_type) => Err(unexpected(segment_type, state.name())),
        }
    }

    /// Closes the connection after the client has disconnected normally.
    pub(crate) fn finish(shared: &mut ConnectionCore) -> Self {
        shared.deadline = None;
        shared.events.push_back(Event::Ended.into());
        Self::Closed
    }

    /// Sends the first negotiation response after the caller has accepted the channel.
    pub(crate) fn accept(
        proposal: &InitialData,
        terms: ServerChannelConfig,
        shared: &mut ConnectionCore,
    ) -> Self {
        if let Some(ccsid) = terms.ccsid {
            let coding = Coding { ccsid, ..shared.outbound.coding() };
            shared.outbound.set_coding(coding);
        }
        let offer = negotiate::first_response(proposal, &shared.config, &terms, shared.jms);
        // The client switches to shared segments with its second initial data.
        shared.inbound.set_shared(offer.conv_per_socket != 0);
        let body = negotiate::encode(&offer, shared.outbound.coding());
        shared.outbound.send_control(
            Address::UNSHARED,
            SegmentType::INITIAL_DATA,
            ControlFlags1::ERROR,
            &body,
        );
        Self::Negotiating { offer: Box::new(offer), terms }
    }

    fn handle_first_proposal(frame: &Frame, shared: &mut ConnectionCore) -> Result<Self, ConnectionError> {
        let proposal = initial_data(frame)?;
        negotiate::check_initiator(&proposal)?;
        shared.events.push_back(
            Event::ChannelRequested(ChannelRequest {
                channel: proposal.channel_name,
                qmgr_name: proposal.q_mgr_name,
                product_id: proposal.product_id,
                fap_level: proposal.fap_level,
            })
            .into(),
        );
        Ok(Self::AwaitingAccept { proposal })
    }

    fn handle_second_proposal(
        offer: &InitialData,
        terms: &ServerChannelConfig,
        frame: &Frame,
        now: Instant,
        shared: &mut ConnectionCore,
    ) -> Result<Self, ConnectionError> {
        let second_proposal = initial_data(frame)?;
        let response = negotiate::second_response(offer, &second_proposal, &shared.config)?;
        let negotiated = NegotiatedMqiParams::from(&response);
        let kind = if negotiated.is_shared() { SegmentKind::Tshm } else { SegmentKind::Tsh };
        if frame.header.kind != kind {
            return Err(PeerError::HeaderKind.into());
        }
        shared.inbound.set_shared(negotiated.is_shared());
        let body = negotiate::encode(&response, shared.outbound.coding());
        let to = Address::from_header(&frame.header);
        shared.outbound.send_control(to, SegmentType::INITIAL_DATA, ControlFlags1::empty(), &body);
        shared.has_exits = terms.exit_space.is_some();
        shared.segment_bytes_max = negotiated.segment_bytes_max;
        shared
            .outbound
            .set_segment_limit(negotiated.segment_bytes_max - terms.exit_space.unwrap_or_default());
        shared.inbound.set_limits(negotiated.segment_bytes_max, CALL_OVERHEAD_BYTES);
        // The first conversation takes over the handshake deadline.
        let deadline = shared.deadline.take().unwrap_or(now + shared.config.handshake_timeout);
        shared.is_shared = negotiated.is_shared();
        let first = frame.header.conversation_id;
        Ok(Self::Open(Box::new(OpenMqiChannel::new(negotiated, terms, first, deadline))))
    }
}

impl ConnectionCore {
    /// Sends a STATUS that ends the channel. Clients ignore it unless CLOSE_CHANNEL is set. On a shared
    /// socket it is addressed to the socket, because clients do not notice one addressed to a conversation.
    pub(crate) fn refuse(&mut self, code: StatusCode) {
        let mut body = BytesMut::new();
        Status::new(code).encode(&mut Writer::new(&mut body, self.outbound.coding()));
        let flags = ControlFlags1::ERROR | ControlFlags1::CLOSE_CHANNEL;
        let to = if self.is_shared { Address::SOCKET } else { Address::UNSHARED };
        self.outbound.send_control(to, SegmentType::STATUS, flags, &body);
    }
}

fn decode(frame: &Frame, fap_level: u8) -> Result<Body, ConnectionError> {
    let segment = frame.header.segment_type;
    Body::decode(&frame.header, &frame.body, fap_level)
        .map_err(|error| PeerError::Decode { segment, error }.into())
}

fn initial_data(frame: &Frame) -> Result<Box<InitialData>, ConnectionError> {
    match decode(frame, 0)? {
        Body::InitialData(id) => Ok(id),
        _ => Err(unexpected(frame.header.segment_type, "instead of initial data")),
    }
}
