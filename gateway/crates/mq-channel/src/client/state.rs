//! The states of a client connection and their transitions. The parent module has the diagram.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, Body, ByteOrder, Call, CapFlags1, CapFlags2, Ccsid, CompCode, ConnAuth, ControlFlags1,
    InitialData, SegmentHeader, SegmentType, UserIdData, Writer,
};

use super::codec::{self, PendingCall};
use super::{ClientConfig, ClientEvent, ConnectionCore, END_FLAGS};
use crate::characters::{encode_credential, password_ccsid};
use crate::error::{ConnectionError, PeerError};
use crate::event::CallId;
use crate::link::{Address, Frame, Outbound};
use crate::negotiate::{self, NegotiatedMqiParams};

/// The maximum number of negotiation rounds. Queue managers have been observed to need two.
const ROUNDS_MAX: u32 = 4;

/// The state of a client connection.
#[derive(Debug)]
pub(crate) enum State {
    /// Initial data was sent.
    Proposing {
        /// The most recent proposal.
        proposal: Box<InitialData>,
        /// The number of proposals sent.
        rounds: u32,
    },
    /// The user id and password were sent.
    Authenticating {
        /// The negotiated parameters.
        negotiated: NegotiatedMqiParams,
    },
    /// MQCONN was sent.
    Connecting {
        /// The negotiated parameters.
        negotiated: NegotiatedMqiParams,
    },
    /// No call is in progress.
    Connected {
        /// The negotiated parameters.
        negotiated: NegotiatedMqiParams,
    },
    /// A call is in progress.
    Calling {
        /// The negotiated parameters.
        negotiated: NegotiatedMqiParams,
        call: CallId,
        /// The details needed to decode the reply.
        pending: PendingCall,
    },
    /// The connection is closed, and further input is ignored.
    Closed,
}

impl State {
    /// Returns a phrase that describes the state, for use at the end of an error message.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Proposing { .. } => "while the channel starts",
            Self::Authenticating { .. } => "in response to user and password",
            Self::Connecting { .. } => "in response to MQCONN",
            Self::Connected { .. } => "between two calls",
            Self::Calling { .. } => "during the call",
            Self::Closed => "after the end",
        }
    }

    /// Builds the client's first proposal.
    pub(crate) fn proposal(config: &ClientConfig) -> InitialData {
        let mut proposal = negotiate::build_proposal(config);
        proposal.cap_flags_2.set(CapFlags2::SPIREQUEST, config.offers_unanswered_puts);
        proposal
    }

    /// Sends initial data.
    pub(crate) fn propose(proposal: &InitialData, out: &mut Outbound) {
        let body = with_ascii_id(negotiate::encode(proposal, out.coding()).into(), InitialData::ID);
        let flags = ControlFlags1::FIRST | ControlFlags1::LAST | ControlFlags1::CONFIRM_REQUEST;
        out.send_control(Address::UNSHARED, SegmentType::INITIAL_DATA, flags, &body);
    }

    /// Processes a control segment or a reassembled reply, and returns the next state.
    pub(crate) fn handle(self, frame: &Frame, shared: &mut ConnectionCore) -> Result<Self, ConnectionError> {
        let header = &frame.header;
        let segment = header.segment_type;
        match (self, segment) {
            (Self::Authenticating { negotiated }, SegmentType::STATUS)
                if is_acceptance(header, &frame.body) =>
            {
                Self::send_connect(negotiated, shared)
            }
            (state, SegmentType::STATUS) => match decode(frame)? {
                Body::Status(Some(status)) => Err(ConnectionError::Refused(status.code)),
                _ => Err(ConnectionError::Closed(state.name())),
            },
            (state, SegmentType::HEARTBEAT) => {
                if header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST) {
                    let single_segment = ControlFlags1::FIRST | ControlFlags1::LAST;
                    shared.outbound.send_control(
                        Address::UNSHARED,
                        SegmentType::HEARTBEAT,
                        single_segment,
                        &[],
                    );
                }
                Ok(state)
            }
            (Self::Proposing { proposal, rounds }, SegmentType::INITIAL_DATA) => {
                let Body::InitialData(response) = decode(frame)? else {
                    return Err(unexpected(segment, "while the channel starts"));
                };
                Self::handle_initial_data(&proposal, rounds, &response, header, shared)
            }
            (Self::Connecting { negotiated }, SegmentType::MQCONN_REPLY) => {
                Self::handle_connect_reply(negotiated, frame, shared)
            }
            (Self::Calling { negotiated, call, pending }, _) if pending.expects_reply_type(segment) => {
                let Body::Call(api, body) = decode(frame)? else {
                    return Err(unexpected(segment, pending.name()));
                };
                shared.deadline = None;
                if let (CompCode::OK | CompCode::WARNING, Call::Spi(spi)) = (api.comp_code, &body) {
                    shared.events.push_back(pending.decode_spi_reply(call, spi)?);
                    return Ok(Self::Connected { negotiated });
                }
                let is_disconnect = pending.is_disconnect() && api.comp_code != CompCode::FAILED;
                let reply = pending.decode_reply(frame, api, body)?;
                shared.events.push_back(ClientEvent::Reply { call, reply });
                if is_disconnect {
                    shared.outbound.send_control(Address::UNSHARED, SegmentType::STATUS, END_FLAGS, &[]);
                    return Ok(Self::Closed);
                }
                let Some((call, pending)) = shared.pipelined.pop_front() else {
                    return Ok(Self::Connected { negotiated });
                };
                shared.deadline = Some(shared.last_activity + shared.config.reply_timeout);
                shared.partial_bytes = 0;
                Ok(Self::Calling { negotiated, call, pending })
            }
            (state, _) => Err(unexpected(segment, state.name())),
        }
    }

    /// Handles the queue manager's initial data, and adopts its byte order, character set and values.
    fn handle_initial_data(
        proposal: &InitialData,
        rounds: u32,
        response: &InitialData,
        header: &SegmentHeader,
        shared: &mut ConnectionCore,
    ) -> Result<Self, ConnectionError> {
        let peer_coding = header.coding();
        let mut coding = shared.outbound.coding();
        coding.order = peer_coding.order;
        // Like IBM's client, write EBCDIC to a queue manager that uses EBCDIC.
        if peer_coding.ccsid != Ccsid::Q_MGR {
            coding.ccsid = peer_coding.ccsid;
        }
        shared.outbound.set_coding(coding);
        let id = negotiate::merge_response(proposal, response)?;
        if header.control_flags_1.contains(ControlFlags1::ERROR) {
            if rounds == ROUNDS_MAX {
                return Err(ConnectionError::Negotiation {
                    what: "the number of rounds",
                    ours: ROUNDS_MAX.into(),
                    theirs: i64::from(rounds) + 1,
                });
            }
            Self::propose(&id, &mut shared.outbound);
            return Ok(Self::Proposing { proposal: Box::new(id), rounds: rounds + 1 });
        }
        let negotiated = NegotiatedMqiParams::from(&id);
        shared.qmgr_name = response.q_mgr_name;
        shared.heartbeat_s = negotiated.heartbeat_s;
        shared.splits_messages = id.cap_flags_1.contains(CapFlags1::SPLIT_MESSAGE);
        shared.outbound.set_segment_limit(negotiated.segment_bytes_max);
        shared.inbound.set_limits(negotiated.segment_bytes_max, negotiated.call_bytes_max());
        let user = shared.config.user.clone();
        let uid = UserIdData {
            user_id: mq_wire::Chars::truncated(&user.to_uppercase()),
            long_user_id: mq_wire::Chars::truncated(&user),
            length: if negotiated.fap_level < 5 { UserIdData::LEAST } else { UserIdData::WHOLE },
            ..UserIdData::default()
        };
        let single_segment = ControlFlags1::FIRST | ControlFlags1::LAST;
        let mut body = BytesMut::new();
        uid.encode(&mut Writer::new(&mut body, coding));
        shared.outbound.send_control(
            Address::UNSHARED,
            SegmentType::USERID,
            single_segment,
            &with_ascii_id(body, UserIdData::ID),
        );
        let Some(password) = &shared.config.password else {
            return Self::send_connect(negotiated, shared);
        };
        let encode = |text: &[u8], ccsid| {
            let bytes = encode_credential(text, ccsid).map(|bytes| Bytes::copy_from_slice(&bytes));
            bytes.ok_or(ConnectionError::Credentials(ccsid))
        };
        let password = encode(password.as_bytes(), password_ccsid(coding.ccsid))?;
        let caut = ConnAuth::new(encode(user.as_bytes(), coding.ccsid)?, password, negotiated.fap_level);
        let mut body = BytesMut::new();
        caut.encode(&mut Writer::new(&mut body, coding));
        shared.outbound.send_control(
            Address::UNSHARED,
            SegmentType::CONAUTH_INFO,
            single_segment,
            &with_ascii_id(body, ConnAuth::ID),
        );
        Ok(Self::Authenticating { negotiated })
    }

    fn send_connect(
        negotiated: NegotiatedMqiParams,
        shared: &mut ConnectionCore,
    ) -> Result<Self, ConnectionError> {
        let message = codec::encode_connect(&shared.config, negotiated, shared.outbound.coding());
        shared.outbound.send_call(Address::UNSHARED, &message);
        Ok(Self::Connecting { negotiated })
    }

    fn handle_connect_reply(
        negotiated: NegotiatedMqiParams,
        frame: &Frame,
        shared: &mut ConnectionCore,
    ) -> Result<Self, ConnectionError> {
        let header = corrected_connect_header(frame);
        let Body::Call(api, call) = decode_as(&header, frame)? else {
            return Err(unexpected(SegmentType::MQCONN_REPLY, "in response to MQCONN"));
        };
        shared.deadline = None;
        if api.comp_code == CompCode::FAILED {
            shared.outbound.send_control(Address::UNSHARED, SegmentType::STATUS, END_FLAGS, &[]);
            shared.events.push_back(ClientEvent::Refused(api.reason));
            return Ok(Self::Closed);
        }
        let Call::Connect(body) = call else {
            return Err(PeerError::Answer(SegmentType::MQCONN_REPLY).into());
        };
        let mut connection_id = [0; 24];
        if let Some(fcno) = body.options.as_ref().and_then(|part| part.fcno.as_ref()) {
            connection_id.copy_from_slice(fcno.connection_id());
        }
        shared.events.push_back(ClientEvent::Connected {
            // IBM MQ's reply only repeats the requested name.
            qmgr_name: if shared.qmgr_name.is_blank() { body.q_mgr_name } else { shared.qmgr_name },
            connection_id,
            max_msg_length: negotiated.max_msg_length,
        });
        Ok(Self::Connected { negotiated })
    }
}

/// Rewrites the identifier of a handshake structure in ASCII, which IBM's client uses for it in every code
/// page.
fn with_ascii_id(mut structure: BytesMut, id: [u8; 4]) -> BytesMut {
    structure[..id.len()].copy_from_slice(&id);
    structure
}

/// Returns `true` for a header-only segment without the ERROR and CLOSE_CHANNEL flags.
fn is_acceptance(header: &SegmentHeader, body: &Bytes) -> bool {
    let refusing = ControlFlags1::ERROR | ControlFlags1::CLOSE_CHANNEL;
    body.is_empty() && !header.control_flags_1.intersects(refusing)
}

/// Returns the header of an MQCONN reply with its coding corrected. Queue managers on z/OS reply in
/// big-endian EBCDIC, regardless of what the header declares. A name that starts with a byte of 0x80 or above
/// is EBCDIC. A failure may have no name, in which case only the completion code reveals the byte order.
fn corrected_connect_header(frame: &Frame) -> SegmentHeader {
    const COMP_CODE: Range<usize> = 4..8;
    let mut header = frame.header;
    let name_in_ebcdic = frame.body.get(ApiHeader::LENGTH).is_some_and(|first| *first >= 0x80);
    let code_is_big_endian = matches!(frame.body.get(COMP_CODE), Some([0, 0, 0, 1 | 2]));
    if name_in_ebcdic && !header.coding().ccsid.is_ebcdic() {
        header.ebcdic = true;
        header.order = ByteOrder::Big;
    }
    if code_is_big_endian {
        header.order = ByteOrder::Big;
    }
    header
}

fn decode(frame: &Frame) -> Result<Body, ConnectionError> {
    decode_as(&frame.header, frame)
}

fn decode_as(header: &SegmentHeader, frame: &Frame) -> Result<Body, ConnectionError> {
    let segment = header.segment_type;
    // The FAP level affects only CONAUTH_INFO, which queue managers do not send.
    Body::decode(header, &frame.body, 0).map_err(|error| PeerError::Decode { segment, error }.into())
}

fn unexpected(segment: SegmentType, state: &'static str) -> ConnectionError {
    match segment.name() {
        Some(_) => PeerError::Unexpected { segment, state }.into(),
        None => PeerError::Unknown(segment).into(),
    }
}
