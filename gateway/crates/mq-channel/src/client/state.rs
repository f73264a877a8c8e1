//! The states of a client connection and what happens in each (the diagram is in the module above).

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, Body, ByteOrder, Call, CapFlags1, CapFlags2, Ccsid, CompCode, ConnAuth, ControlFlags1,
    InitialData, SegmentHeader, SegmentType, UserIdData, Writer,
};

use super::form::{self, Form};
use super::{ClientConfig, ClientEvent, END_FLAGS, Shared};
use crate::characters::{encode_credential, password_ccsid};
use crate::error::{ConnectionError, PeerError};
use crate::event::CallId;
use crate::link::{Address, Arrived, Outbound};
use crate::negotiate::{self, Agreed};

/// Queue managers were seen to need two.
const ROUNDS_MAX: u32 = 4;

/// Where a connection stands; each state holds what exists then.
#[derive(Debug)]
pub(crate) enum State {
    /// Initial data were sent.
    Proposing {
        /// What was sent.
        proposal: Box<InitialData>,
        /// How often.
        rounds: u32,
    },
    /// User and password were sent.
    Authenticating {
        /// What counts on this connection.
        agreed: Agreed,
    },
    /// MQCONN was sent.
    Connecting {
        /// What counts on this connection.
        agreed: Agreed,
    },
    /// No call is open.
    Connected {
        /// What counts on this connection.
        agreed: Agreed,
    },
    /// A call is open.
    Calling {
        /// What counts on this connection.
        agreed: Agreed,
        /// The call.
        call: CallId,
        /// What its answer is to look like.
        form: Form,
    },
    /// Nothing is read any more.
    Closed,
}

impl State {
    /// What the connection was doing, to follow "nothing came" or "unexpected".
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

    /// What a client proposes.
    pub(crate) fn proposal(config: &ClientConfig) -> InitialData {
        let mut proposal = negotiate::propose(config);
        proposal.cap_flags_2.set(CapFlags2::SPIREQUEST, config.offers_unanswered_puts);
        proposal
    }

    /// Sends initial data.
    pub(crate) fn propose(proposal: &InitialData, out: &mut Outbound) {
        let body = with_ascii_id(negotiate::encode(proposal, out.coding()).into(), InitialData::ID);
        let flags = ControlFlags1::FIRST | ControlFlags1::LAST | ControlFlags1::CONFIRM_REQUEST;
        out.control(Address::PLAIN, SegmentType::INITIAL_DATA, flags, &body);
    }

    /// A segment, or a reply whose segments have been joined, has come.
    pub(crate) fn handle(self, arrived: &Arrived, shared: &mut Shared) -> Result<Self, ConnectionError> {
        let header = &arrived.header;
        let segment = header.segment_type;
        match (self, segment) {
            (Self::Authenticating { agreed }, SegmentType::STATUS) if is_consent(header, &arrived.body) => {
                Self::connect(agreed, shared)
            }
            (state, SegmentType::STATUS) => match decode(arrived)? {
                Body::Status(Some(status)) => Err(ConnectionError::Refused(status.code)),
                _ => Err(ConnectionError::Closed(state.name())),
            },
            (state, SegmentType::HEARTBEAT) => {
                if header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST) {
                    let whole = ControlFlags1::FIRST | ControlFlags1::LAST;
                    shared.outbound.control(Address::PLAIN, SegmentType::HEARTBEAT, whole, &[]);
                }
                Ok(state)
            }
            (Self::Proposing { proposal, rounds }, SegmentType::INITIAL_DATA) => {
                let Body::InitialData(answer) = decode(arrived)? else {
                    return Err(unexpected(segment, "while the channel starts"));
                };
                Self::answered(&proposal, rounds, &answer, header, shared)
            }
            (Self::Connecting { agreed }, SegmentType::MQCONN_REPLY) => {
                Self::connected(agreed, arrived, shared)
            }
            (Self::Calling { agreed, call, form }, _) if form.is_answered_by(segment) => {
                let Body::Call(api, body) = decode(arrived)? else {
                    return Err(unexpected(segment, form.name()));
                };
                shared.deadline = None;
                if let (CompCode::OK | CompCode::WARNING, Call::Spi(spi)) = (api.comp_code, &body) {
                    let ids = form.reserved(spi)?;
                    shared.events.push_back(ClientEvent::Reserved { call, ids });
                    return Ok(Self::Connected { agreed });
                }
                let is_disconnect = form.is_disconnect() && api.comp_code != CompCode::FAILED;
                let reply = form.reply(arrived, api, body)?;
                shared.events.push_back(ClientEvent::Reply { call, reply });
                if is_disconnect {
                    shared.outbound.control(Address::PLAIN, SegmentType::STATUS, END_FLAGS, &[]);
                    return Ok(Self::Closed);
                }
                let Some((call, form)) = shared.pipelined.pop_front() else {
                    return Ok(Self::Connected { agreed });
                };
                shared.deadline = Some(shared.heard + shared.config.reply_timeout);
                shared.partial_bytes = 0;
                Ok(Self::Calling { agreed, call, form })
            }
            (state, _) => Err(unexpected(segment, state.name())),
        }
    }

    /// The responder's byte order and character set count from now on, and its values.
    fn answered(
        proposal: &InitialData,
        rounds: u32,
        answer: &InitialData,
        header: &SegmentHeader,
        shared: &mut Shared,
    ) -> Result<Self, ConnectionError> {
        let theirs = header.coding();
        let mut coding = shared.outbound.coding();
        coding.order = theirs.order;
        // IBM's client writes to a queue manager in EBCDIC in EBCDIC, too.
        if theirs.ccsid != Ccsid::Q_MGR {
            coding.ccsid = theirs.ccsid;
        }
        shared.outbound.set_coding(coding);
        let id = negotiate::adopt(proposal, answer)?;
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
        let agreed = Agreed::from(&id);
        shared.heartbeat_s = agreed.heartbeat_s;
        shared.splits_messages = id.cap_flags_1.contains(CapFlags1::SPLIT_MESSAGE);
        shared.outbound.agree(agreed.segment_bytes_max);
        shared.inbound.agree(agreed.segment_bytes_max, agreed.call_bytes_max());
        let user = shared.config.user.clone();
        let uid = UserIdData {
            user_id: mq_wire::Chars::cut(&user.to_uppercase()),
            long_user_id: mq_wire::Chars::cut(&user),
            length: if agreed.fap_level < 5 { UserIdData::LEAST } else { UserIdData::WHOLE },
            ..UserIdData::default()
        };
        let whole = ControlFlags1::FIRST | ControlFlags1::LAST;
        let mut body = BytesMut::new();
        uid.encode(&mut Writer::new(&mut body, coding));
        shared.outbound.control(
            Address::PLAIN,
            SegmentType::USERID,
            whole,
            &with_ascii_id(body, UserIdData::ID),
        );
        let Some(password) = &shared.config.password else {
            return Self::connect(agreed, shared);
        };
        let encode = |text: &[u8], ccsid| {
            let bytes = encode_credential(text, ccsid).map(|bytes| Bytes::copy_from_slice(&bytes));
            bytes.ok_or(ConnectionError::Credentials(ccsid))
        };
        let password = encode(password.as_bytes(), password_ccsid(coding.ccsid))?;
        let caut = ConnAuth::new(encode(user.as_bytes(), coding.ccsid)?, password, agreed.fap_level);
        let mut body = BytesMut::new();
        caut.encode(&mut Writer::new(&mut body, coding));
        shared.outbound.control(
            Address::PLAIN,
            SegmentType::CONAUTH_INFO,
            whole,
            &with_ascii_id(body, ConnAuth::ID),
        );
        Ok(Self::Authenticating { agreed })
    }

    fn connect(agreed: Agreed, shared: &mut Shared) -> Result<Self, ConnectionError> {
        let message = form::connect(&shared.config, agreed, shared.outbound.coding());
        shared.outbound.call(Address::PLAIN, &message);
        Ok(Self::Connecting { agreed })
    }

    fn connected(agreed: Agreed, arrived: &Arrived, shared: &mut Shared) -> Result<Self, ConnectionError> {
        let header = connect_header(arrived);
        let Body::Call(api, call) = decode_as(&header, arrived)? else {
            return Err(unexpected(SegmentType::MQCONN_REPLY, "in response to MQCONN"));
        };
        shared.deadline = None;
        if api.comp_code == CompCode::FAILED {
            shared.outbound.control(Address::PLAIN, SegmentType::STATUS, END_FLAGS, &[]);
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
            qmgr_name: body.q_mgr_name,
            connection_id,
            max_msg_length: agreed.max_msg_length,
        });
        Ok(Self::Connected { agreed })
    }
}

/// Restores the identifier of a handshake structure: IBM's client keeps these in ASCII in every code page.
fn with_ascii_id(mut structure: BytesMut, id: [u8; 4]) -> BytesMut {
    structure[..id.len()].copy_from_slice(&id);
    structure
}

/// Header only, without ERROR and CLOSE.
fn is_consent(header: &SegmentHeader, body: &Bytes) -> bool {
    let refusing = ControlFlags1::ERROR | ControlFlags1::CLOSE_CHANNEL;
    body.is_empty() && !header.control_flags_1.intersects(refusing)
}

/// The header of an MQCONN reply as it should be: queue managers on z/OS answer in EBCDIC and big-endian whatever their
/// header says. Names are of characters that are ASCII, or else EBCDIC above 0x80; a failure may come
/// without a name, and then only its completion code tells the order.
fn connect_header(arrived: &Arrived) -> SegmentHeader {
    const COMP_CODE: Range<usize> = 4..8;
    let mut header = arrived.header;
    let name_in_ebcdic = arrived.body.get(ApiHeader::LENGTH).is_some_and(|first| *first >= 0x80);
    let code_in_big = matches!(arrived.body.get(COMP_CODE), Some([0, 0, 0, 1 | 2]));
    if name_in_ebcdic && !header.coding().ccsid.is_ebcdic() {
        header.ebcdic = true;
        header.order = ByteOrder::Big;
    }
    if code_in_big {
        header.order = ByteOrder::Big;
    }
    header
}

fn decode(arrived: &Arrived) -> Result<Body, ConnectionError> {
    decode_as(&arrived.header, arrived)
}

fn decode_as(header: &SegmentHeader, arrived: &Arrived) -> Result<Body, ConnectionError> {
    let segment = header.segment_type;
    // The level matters for CONAUTH_INFO alone, which queue managers do not send.
    Body::decode(header, &arrived.body, 0).map_err(|error| PeerError::Decode { segment, error }.into())
}

fn unexpected(segment: SegmentType, state: &'static str) -> ConnectionError {
    match segment.name() {
        Some(_) => PeerError::Unexpected { segment, state }.into(),
        None => PeerError::Unknown(segment).into(),
    }
}
