//! Encodes client requests, and validates and decodes their replies.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, AttributesBody, Call, CloseBody, Coding, CompCode, ConnectBody, ConnectOptionsPart, Fcno,
    Field, Fopa, GetBody, GetOptions, InquireBody, Mqgmo, Mqmd, Mqod, Mqpmo, Mqsts, MsgId, OpenBody,
    Persistence, Put1Body, PutBody, PutOptions, Reason, SegmentKind, SegmentType, SpiBody, SpiCall,
    SpiHeader, SpiQuery, SpiReserve, SpiVerb, StatBody, Writer,
};

use super::{ClientConfig, ClientEvent, ReservedIds};
use crate::characters;
use crate::error::{PeerError, UsageError};
use crate::event::CallId;
use crate::link::{Frame, Message};
use crate::negotiate::NegotiatedMqiParams;
use crate::reply::{AsyncPuts, OpenDefaults, PutObject, Reply};
use crate::request::Request;

/// The values that IBM's client uses: it requests the maximum number of ids, with a reply of 44 bytes.
const RESERVE_IDS: u32 = 0xFF_FFFF;
const RESERVE_REPLY_BYTES: u32 = 44;

/// The values that IBM's client uses in SPI QUERY: the size of the table, and what that adds to the request.
const QUERY_REPLY_BYTES: u32 = 256;
const QUERY_EXTRA_REPLY_BYTES: u32 = 240;

/// The offset of the FCNO in the body of MQCONN.
const FCNO_OFFSET: usize = 120;

/// The details of a request that are needed to validate and decode its reply.
#[derive(Debug)]
pub(crate) struct PendingCall {
    segment_type: SegmentType,
    name: &'static str,
    /// For MQGET, the maximum length of the returned data.
    buffer_length: u32,
    /// For a waiting MQGET, the wait interval in milliseconds, or -1 for unlimited.
    wait_interval: Option<i32>,
    /// For MQINQ, the number of integers in the reply, and the maximum number of characters.
    attribute_counts: (u32, u32),
    /// Whether the call is SPI QUERY, which has the same segment type as SPI RESERVE.
    is_query: bool,
}

/// Whether a put expects a reply, if asynchronous puts were negotiated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutReplyMode {
    Awaited,
    None,
}

impl PutReplyMode {
    /// Returns `options` with the matching response option set. Without SPIREQUEST every put gets a reply, so
    /// the options are unchanged.
    fn apply(self, negotiated: NegotiatedMqiParams, options: PutOptions) -> PutOptions {
        let both = PutOptions::ASYNC_RESPONSE | PutOptions::SYNC_RESPONSE;
        match self {
            _ if !negotiated.spi => options,
            Self::Awaited => (options - both) | PutOptions::SYNC_RESPONSE,
            Self::None => (options - both) | PutOptions::ASYNC_RESPONSE,
        }
    }
}

/// Encodes a request for the negotiated FAP level. `limit` is the maximum size of the request as a single
/// segment.
pub(crate) fn encode_request(
    request: Request,
    negotiated: NegotiatedMqiParams,
    reply_mode: PutReplyMode,
    limit: u32,
    out: Coding,
) -> Result<(PendingCall, Message), UsageError> {
    let name = request.name();
    let mut handle = 0;
    let mut buffer_length = 0;
    let mut wait_interval = None;
    let mut attribute_counts = (0, 0);
    let mut payload = Bytes::new();
    let (segment_type, call) = match request {
        Request::Connect(_) => {
            return Err(UsageError::CallNotPossible("that the connection makes itself: MQCONN"));
        }
        Request::Open { od, options } => {
            // FOPA was introduced in FAP 9.
            let fopa = (negotiated.fap_level >= 9).then(|| Fopa {
                def_read_ahead: 0,
                property_control: 0,
                ..Fopa::short()
            });
            let od = without_records(*od);
            (SegmentType::MQOPEN, Call::Open(Box::new(OpenBody { od, options, fopa, ..OpenBody::default() })))
        }
        Request::Close { handle: object, options } => {
            handle = object;
            (SegmentType::MQCLOSE, Call::Close(CloseBody { options }))
        }
        Request::Put { handle: object, md, pmo, data } => {
            handle = object;
            payload = data;
            let put = put_body(md, pmo, &payload, negotiated, reply_mode)?;
            (SegmentType::MQPUT, Call::Put(Box::new(put)))
        }
        Request::Put1 { od, md, pmo, data } => {
            handle = -1;
            payload = data;
            let put = put_body(md, pmo, &payload, negotiated, reply_mode)?;
            let od = without_records(*od);
            (SegmentType::MQPUT1, Call::Put1(Box::new(Put1Body { od, od_records: Bytes::new(), put })))
        }
        Request::Get { handle: object, md, gmo, buffer_length: limit } => {
            handle = object;
            // No message can exceed the channel limit, so the queue manager need not allocate a larger
            // buffer.
            buffer_length = limit.min(negotiated.max_msg_length);
            wait_interval = gmo.options.contains(GetOptions::WAIT).then_some(gmo.wait_interval);
            let gmo = translate_status(gmo, |status| characters::encode_byte(status, out.ccsid));
            (SegmentType::MQGET, Call::Get(Box::new(GetBody { md, gmo, buffer_length })))
        }
        Request::Inquire { handle: object, selectors, int_count, char_length } => {
            handle = object;
            attribute_counts = (int_count, char_length);
            let body = InquireBody { int_attr_count: int_count, char_attr_length: char_length, selectors };
            (SegmentType::MQINQ, Call::Inquire(body))
        }
        Request::Set { handle: object, selectors, ints, chars } => {
            handle = object;
            let char_attrs = characters::encode(&chars, &selectors, out.ccsid).into();
            let body = AttributesBody { selectors, int_attrs: ints, char_attrs };
            (SegmentType::MQSET, Call::Attributes(body))
        }
        Request::Commit => (SegmentType::MQCMIT, Call::Empty),
        Request::Back => (SegmentType::MQBACK, Call::Empty),
        Request::Disconnect => (SegmentType::MQDISC, Call::Empty),
        Request::Reserve => {
            let header =
                SpiHeader { verb: SpiVerb::RESERVE, version: 1, max_reply_size: RESERVE_REPLY_BYTES };
            let reserve =
                SpiReserve::Request { id_length: <MsgId as Field>::LENGTH as u32, wanted: RESERVE_IDS };
            let body = SpiBody { header, call: SpiCall::Reserve(reserve) };
            (SegmentType::SPI, Call::Spi(Box::new(body)))
        }
        Request::Stat { kind } => {
            let body = StatBody { stat_type: kind, sts: Mqsts::default() };
            (SegmentType::MQSTAT, Call::Stat(Box::new(body)))
        }
    };
    let pending =
        PendingCall { segment_type, name, buffer_length, wait_interval, attribute_counts, is_query: false };
    let length = payload.len();
    // The reply to MQINQ is the request plus the values. IBM's client announces one extra byte.
    let extra_reply_bytes = match segment_type {
        SegmentType::MQINQ => {
            attribute_counts.0.saturating_mul(4).saturating_add(attribute_counts.1).saturating_add(1)
        }
        _ => buffer_length,
    };
    let (message, bytes) = encode_call(segment_type, handle, &call, payload, extra_reply_bytes, out);
    // The limit applies only if the queue manager cannot reassemble segments. Only message data can be long
    // enough to exceed it.
    let excess = bytes.saturating_sub(limit as usize);
    if excess > 0 {
        let max = u32::try_from(length.saturating_sub(excess)).unwrap_or_default();
        return Err(UsageError::MessageLength { length, max });
    }
    Ok((pending, message))
}

/// Encodes SPI QUERY.
pub(crate) fn encode_query(out: Coding) -> (PendingCall, Message) {
    let header = SpiHeader { verb: SpiVerb::QUERY, version: 1, max_reply_size: QUERY_REPLY_BYTES };
    let call = Call::Spi(Box::new(SpiBody { header, call: SpiCall::Query(SpiQuery::REQUEST) }));
    let pending = PendingCall {
        segment_type: SegmentType::SPI,
        name: "SPI QUERY",
        buffer_length: 0,
        wait_interval: None,
        attribute_counts: (0, 0),
        is_query: true,
    };
    (pending, encode_call(SegmentType::SPI, 0, &call, Bytes::new(), QUERY_EXTRA_REPLY_BYTES, out).0)
}

/// Encodes MQCONN for the negotiated FAP level.
pub(crate) fn encode_connect(config: &ClientConfig, negotiated: NegotiatedMqiParams, out: Coding) -> Message {
    let fcno = match negotiated.fap_level {
        ..=6 => None,
        7..=11 => Some((1, 0)),
        _ => Some((2, Fcno::REST_LENGTHS[0])),
    };
    let body = ConnectBody {
        q_mgr_name: config.qmgr_name,
        appl_name: config.appl_name,
        appl_type: config.appl_type,
        options: Some(ConnectOptionsPart {
            // The option flags that select MQCONNX. Their value is 7 in FAP 12 and later.
            options: if negotiated.fap_level >= 12 { 7 } else { 3 },
            fcno: fcno.map(|(version, rest)| Fcno {
                version,
                flags: 0,
                // The connection tag, which is not used.
                area: [0; 128],
                rest: Bytes::from(vec![0; rest]),
            }),
            ..ConnectOptionsPart::default()
        }),
        ..ConnectBody::default()
    };
    encode_call(SegmentType::MQCONN, 0, &Call::Connect(Box::new(body)), Bytes::new(), 0, out).0
}

impl PendingCall {
    /// Returns the call's name.
    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    pub(crate) fn is_disconnect(&self) -> bool {
        self.segment_type == SegmentType::MQDISC
    }

    /// Returns `true` for an MQGET that waits for a message.
    pub(crate) fn is_waiting_get(&self) -> bool {
        self.wait_interval.is_some()
    }

    /// Returns the time limit for the reply, or `None` for an MQGET with an unlimited wait.
    pub(crate) fn timeout(&self, reply_timeout: Duration) -> Option<Duration> {
        match self.wait_interval {
            None => Some(reply_timeout),
            Some(milliseconds) => {
                let milliseconds = u64::try_from(milliseconds).ok()?;
                Some(reply_timeout + Duration::from_millis(milliseconds))
            }
        }
    }

    /// Returns the segment type of the expected reply.
    pub(crate) fn reply_type(&self) -> SegmentType {
        self.segment_type.reply().unwrap_or(self.segment_type)
    }

    /// Returns `true` if `segment_type` is the type of the expected reply.
    pub(crate) fn expects_reply_type(&self, segment_type: SegmentType) -> bool {
        self.segment_type.reply() == Some(segment_type)
    }

    /// Validates and converts the successful reply to SPI QUERY or SPI RESERVE.
    pub(crate) fn decode_spi_reply(&self, call: CallId, spi: &SpiBody) -> Result<ClientEvent, PeerError> {
        match &spi.call {
            SpiCall::Query(SpiQuery { capabilities: Some(verbs), .. }) if self.is_query => {
                let can_reserve =
                    verbs.iter().any(|entry| entry.verb == SpiVerb::RESERVE && entry.flags & 1 != 0);
                let reply =
                    if can_reserve { Reply::DONE } else { Reply::failed(Reason::FUNCTION_NOT_SUPPORTED) };
                Ok(ClientEvent::Reply { call, reply })
            }
            // IBM's client also rejects an empty range and an offset of 0. It accepts an offset of 24 for a
            // small range, whereas this client does not.
            &SpiCall::Reserve(SpiReserve::Reply {
                granted: granted @ 1..,
                counter_offset: offset @ 1..24,
                base,
            }) if !self.is_query => {
                let ids = ReservedIds { base, granted, counter_offset: offset as usize };
                Ok(ClientEvent::Reserved { call, ids })
            }
            _ => Err(PeerError::Answer(SegmentType::SPI_REPLY)),
        }
    }

    /// Validates and converts a received reply. For a failure, only the completion code and reason are used,
    /// because it is unknown how much of the body queue managers omit.
    pub(crate) fn decode_reply(self, frame: &Frame, api: ApiHeader, body: Call) -> Result<Reply, PeerError> {
        let (cc, reason) = (api.comp_code, api.reason);
        if cc == CompCode::FAILED {
            return Ok(Reply::Plain { cc, reason });
        }
        Ok(match (self.segment_type, body) {
            (SegmentType::MQOPEN, Call::Open(body)) => Reply::Open {
                cc,
                reason,
                handle: api.object_handle,
                defaults: body.fopa.as_ref().map(open_defaults).unwrap_or_default(),
                od: Box::new(body.od),
            },
            (SegmentType::MQPUT, Call::PutReply(body)) => {
                Reply::Put { cc, reason, md: body.md, pmo: body.pmo }
            }
            (SegmentType::MQPUT1, Call::Put1Reply(body)) => {
                Reply::Put1 { cc, reason, od: Box::new(body.od), md: body.put.md, pmo: body.put.pmo }
            }
            (SegmentType::MQGET, Call::GetReply(body)) => {
                let limit = self.buffer_length as usize;
                let truncated =
                    matches!(reason, Reason::TRUNCATED_MSG_ACCEPTED | Reason::TRUNCATED_MSG_FAILED);
                let mut data = body.data;
                if data.len() > limit {
                    if !truncated {
                        return Err(PeerError::Answer(SegmentType::MQGET_REPLY));
                    }
                    data.truncate(limit);
                }
                let data = frame.detach(data);
                let coding = frame.header.coding();
                let gmo = translate_status(body.gmo, |status| characters::decode_byte(status, coding.ccsid));
                Reply::Get { cc, reason, md: body.md, gmo, total_length: body.data_length, data }
            }
            (SegmentType::MQINQ, Call::Attributes(body)) => {
                let (ints, chars_max) = self.attribute_counts;
                if body.int_attrs.len() != ints as usize || body.char_attrs.len() > chars_max as usize {
                    let state = "with attribute lengths that differ from those requested";
                    return Err(PeerError::Unexpected { segment: SegmentType::MQINQ_REPLY, state });
                }
                let mut chars =
                    characters::decode(&body.char_attrs, &body.selectors, frame.header.coding().ccsid);
                // IBM MQ sends only the characters that the selectors need.
                chars.resize(chars_max as usize, b' ');
                Reply::Inquire { cc, reason, ints: body.int_attrs, chars }
            }
            (SegmentType::MQSTAT, Call::Stat(body)) => Reply::Stat {
                cc,
                reason,
                puts: AsyncPuts {
                    cc: body.sts.comp_code,
                    reason: body.sts.reason,
                    successes: body.sts.put_success_count,
                    warnings: body.sts.put_warning_count,
                    failures: body.sts.put_failure_count,
                    object: PutObject {
                        object_type: body.sts.object_type,
                        name: body.sts.object_name,
                        q_mgr_name: body.sts.object_q_mgr_name,
                        resolved_name: body.sts.resolved_object_name,
                        resolved_q_mgr_name: body.sts.resolved_q_mgr_name,
                    },
                },
            },
            (
                SegmentType::MQCLOSE
                | SegmentType::MQSET
                | SegmentType::MQCMIT
                | SegmentType::MQBACK
                | SegmentType::MQDISC,
                _,
            ) => Reply::Plain { cc, reason },
            _ => return Err(PeerError::Answer(frame.header.segment_type)),
        })
    }
}

fn put_body(
    md: Mqmd,
    pmo: Mqpmo,
    data: &Bytes,
    negotiated: NegotiatedMqiParams,
    reply_mode: PutReplyMode,
) -> Result<PutBody, UsageError> {
    if data.len() > negotiated.max_msg_length as usize {
        return Err(UsageError::MessageLength { length: data.len(), max: negotiated.max_msg_length });
    }
    let pmo = Mqpmo { recs_present: 0, options: reply_mode.apply(negotiated, pmo.options), ..pmo };
    Ok(PutBody { md, pmo, records: Bytes::new(), data: data.clone() })
}

/// Applies `translate` to the MQGMO status characters, which mq-wire keeps in the wire's code page.
fn translate_status(gmo: Mqgmo, translate: impl Fn(u8) -> u8) -> Mqgmo {
    // Version 1 has no status fields.
    if gmo.version < 2 {
        return gmo;
    }
    Mqgmo {
        group_status: translate(gmo.group_status),
        segment_status: translate(gmo.segment_status),
        segmentation: translate(gmo.segmentation),
        reserved_1: translate(gmo.reserved_1),
        ..gmo
    }
}

fn without_records(od: Mqod) -> Mqod {
    Mqod { recs_present: 0, ..od }
}

fn open_defaults(fopa: &Fopa) -> OpenDefaults {
    OpenDefaults {
        persistence: Persistence(fopa.def_persistence),
        put_response: fopa.def_put_response,
        read_ahead: fopa.def_read_ahead,
        property_control: fopa.property_control,
    }
}

/// Encodes a call. Also returns its size as a single segment.
fn encode_call(
    segment_type: SegmentType,
    object_handle: i32,
    call: &Call,
    data: Bytes,
    extra_reply_bytes: u32,
    out: Coding,
) -> (Message, usize) {
    let mut body = BytesMut::new();
    let writer = &mut Writer::new(&mut body, out);
    // The data of a put follows its length field and is not copied into the body.
    match call {
        Call::Put(put) => put.encode_before_data(writer),
        Call::Put1(put1) => {
            put1.od.encode(writer);
            put1.put.encode_before_data(writer);
        }
        other => other.encode(writer),
    }
    // IBM's client writes the identifiers of the protocol's own structures in ASCII, regardless of the code
    // page.
    match call {
        Call::Connect(_) if body.len() > FCNO_OFFSET => body[FCNO_OFFSET..][..4].copy_from_slice(&Fcno::ID),
        Call::Open(open) if open.fopa.is_some() => {
            let offset = body.len() - Fopa::LEAST;
            body[offset..][..4].copy_from_slice(&Fopa::ID);
        }
        _ => {}
    }
    let api = ApiHeader { object_handle, ..ApiHeader::default() };
    let bytes = SegmentKind::Tsh.header_length() + ApiHeader::LENGTH + body.len() + data.len();
    (Message::new(segment_type, api, &body, data, extra_reply_bytes, out), bytes)
}
