//! Decodes each type of call into a request for the caller and the format of its reply.

use bytes::Bytes;
use mq_wire::{
    ApiHeader, AttributesBody, Call, Ccsid, ConnectBody, GetBody, InquireBody, Mqod, Mqpmo, OpenBody,
    Put1Body, PutBody, Reader, Reason, SegmentType, SpiBody, SpiCall, SpiHeader, SpiNotify, SpiPut,
    SpiReserve, SpiVerb, StatBody, decode_text,
};

use super::{
    AsyncPut, DecodedCall, ReplyFormat, ReplyFormatKind, encode, failure_reply, options, put_structures,
};
use crate::characters;
use crate::error::PeerError;
use crate::event::CallDetails;
use crate::link::Frame;
use crate::negotiate::NegotiatedMqiParams;
use crate::request::{Connect, Request};
use crate::server::ConnectionCore;

/// An upper bound on attribute counts, well above any valid one, so that an untrusted count cannot cause a
/// large allocation.
const ATTRIBUTES_MAX: u32 = 32_768;

/// A parsed call.
struct ParsedCall {
    request: Request,
    body: ReplyFormatKind,
    async_put: Option<AsyncPut>,
    /// The reason for rejecting the call without passing it to the caller, if any.
    refusal: Option<Reason>,
    details: CallDetails,
}

impl ParsedCall {
    fn new(request: Request, body: ReplyFormatKind) -> Self {
        Self { request, body, async_put: None, refusal: None, details: CallDetails::default() }
    }

    fn with_refusal(self, refusal: Option<Reason>) -> Self {
        Self { refusal, ..self }
    }

    fn async_put(self, async_put: Option<AsyncPut>) -> Self {
        Self { async_put, ..self }
    }

    /// Adds the selection string of an open. `from_od` returns the call's bytes from an offset relative to
    /// the MQOD.
    fn with_selector(mut self, from_od: impl FnOnce(usize) -> Option<Bytes>) -> Self {
        let Request::Open { od, .. } = &self.request else { return self };
        let string = od.selection_string;
        if od.version < 4 || string.length == 0 {
            return self;
        }
        let bytes = from_od(string.offset as usize);
        let text = bytes.as_ref().and_then(|bytes| {
            let bytes = bytes.get(..string.length as usize)?;
            let ccsid = Some(Ccsid(string.ccsid.cast_signed())).filter(|ccsid| ccsid.is_known());
            decode_text(bytes, ccsid.unwrap_or(Ccsid::UTF_8))
        });
        self.details.selector = text.map(|text| text.trim_end_matches('\0').to_owned());
        let unreadable = self.details.selector.is_none().then_some(Reason::SELECTION_STRING_ERROR);
        Self { refusal: self.refusal.or(unreadable), ..self }
    }
}

/// Decodes a call.
pub(crate) fn decode_call(
    frame: &Frame,
    api: ApiHeader,
    call: Call,
    negotiated: &NegotiatedMqiParams,
    shared: &ConnectionCore,
) -> Result<DecodedCall, PeerError> {
    let out = shared.outbound.coding();
    let segment_type = frame.header.segment_type;
    let handle = api.object_handle;
    let unsupported = || failure_reply(segment_type, handle, Reason::FUNCTION_NOT_SUPPORTED, out);
    let parsed = match call {
        Call::Connect(body) => parse_connect(body),
        Call::Open(body) if shared.jms => {
            parse_open(body).with_selector(|offset| slice_from(&frame.body, ApiHeader::LENGTH + offset))
        }
        Call::Open(body) => parse_open(body),
        Call::Close(body) => {
            ParsedCall::new(Request::Close { handle, options: body.options }, ReplyFormatKind::Close)
        }
        Call::Put(body) => parse_put(frame, handle, *body, negotiated),
        Call::Put1(body) => parse_put1(frame, *body, negotiated),
        Call::Get(body) => parse_get(handle, *body, negotiated),
        Call::Inquire(body) => parse_inquire(handle, body),
        Call::Attributes(body) => parse_set(frame, handle, body),
        Call::Stat(body) => parse_stat(body),
        Call::Spi(body) => match parse_spi(frame, handle, *body, negotiated, shared.jms) {
            SpiAction::Dispatch(parsed) => *parsed,
            SpiAction::Query(body) => {
                let format = ReplyFormat {
                    segment_type,
                    handle,
                    name: "SPI QUERY",
                    body,
                    async_put: None,
                    details: CallDetails::default(),
                };
                return Ok(DecodedCall::Handled(format.encode_capabilities(out)));
            }
            SpiAction::Notify(header, notify) => {
                return Ok(DecodedCall::Interrupt(notify.connection_id, encode::notify_reply(header, out)));
            }
            SpiAction::Unsupported => return Ok(DecodedCall::Handled(unsupported())),
        },
        Call::Empty => match segment_type {
            SegmentType::MQCMIT => ParsedCall::new(Request::Commit, ReplyFormatKind::Plain),
            SegmentType::MQBACK => ParsedCall::new(Request::Back, ReplyFormatKind::Plain),
            SegmentType::MQDISC => ParsedCall::new(Request::Disconnect, ReplyFormatKind::Disconnect),
            _ => return Err(PeerError::Unknown(segment_type)),
        },
        // MQSUB and MQSUBRQ get an unsupported-function reply. An unknown type has no defined reply, so it is
        // an error.
        Call::Opaque(_) if segment_type.name().is_some() => return Ok(DecodedCall::Handled(unsupported())),
        _ => return Err(PeerError::Unknown(segment_type)),
    };
    let ParsedCall { request, body, async_put, refusal, details } = parsed;
    let format = ReplyFormat { segment_type, handle, name: request.name(), body, async_put, details };
    Ok(match refusal {
        Some(reason) => DecodedCall::Refused(format, reason),
        None => DecodedCall::Dispatch(request, format),
    })
}

fn parse_connect(body: Box<ConnectBody>) -> ParsedCall {
    let refusal = body.options.as_ref().and_then(|part| options::check_connect_options(part.connect_options));
    let connect = Connect {
        qmgr_name: body.q_mgr_name,
        appl_name: body.appl_name,
        appl_type: body.appl_type,
        accounting_token: body.accounting_token,
        ..Connect::default()
    };
    ParsedCall::new(Request::Connect(Box::new(connect)), ReplyFormatKind::Connect(body)).with_refusal(refusal)
}

fn parse_open(body: Box<OpenBody>) -> ParsedCall {
    let refusal = check_od_records(&body.od);
    let request = Request::Open { od: Box::new(body.od.clone()), options: body.options };
    ParsedCall::new(request, ReplyFormatKind::Open(body)).with_refusal(refusal)
}

fn parse_put(frame: &Frame, handle: i32, body: PutBody, negotiated: &NegotiatedMqiParams) -> ParsedCall {
    let async_put = AsyncPut::from_options(negotiated, body.pmo.options);
    let refusal = check_pmo_records(&body.pmo).or_else(|| check_message_length(body.data.len(), negotiated));
    let format = ReplyFormatKind::Put(put_structures(&body.md, &body.pmo, body.data.len()));
    let data = frame.detach(body.data);
    let request = Request::Put { handle, md: body.md, pmo: body.pmo, data };
    ParsedCall::new(request, format).async_put(async_put).with_refusal(refusal)
}

fn parse_put1(frame: &Frame, body: Put1Body, negotiated: &NegotiatedMqiParams) -> ParsedCall {
    let put = body.put;
    let async_put = AsyncPut::from_options(negotiated, put.pmo.options);
    let refusal = check_od_records(&body.od)
        .or_else(|| check_pmo_records(&put.pmo))
        .or_else(|| check_message_length(put.data.len(), negotiated));
    let structures = put_structures(&put.md, &put.pmo, put.data.len());
    let format = ReplyFormatKind::Put1(Box::new(body.od.clone()), structures);
    let data = frame.detach(put.data);
    let request = Request::Put1 { od: Box::new(body.od), md: put.md, pmo: put.pmo, data };
    ParsedCall::new(request, format).async_put(async_put).with_refusal(refusal)
}

fn parse_get(handle: i32, body: GetBody, negotiated: &NegotiatedMqiParams) -> ParsedCall {
    let format = ReplyFormatKind::Get(Box::new(body.clone()));
    let refusal = i32::try_from(body.buffer_length).is_err().then_some(Reason::BUFFER_LENGTH_ERROR);
    // No reply can exceed the channel limit, so longer messages are truncated.
    let buffer_length = body.buffer_length.min(negotiated.max_msg_length);
    ParsedCall::new(Request::Get { handle, md: body.md, gmo: body.gmo, buffer_length }, format)
        .with_refusal(refusal)
}

fn parse_inquire(handle: i32, body: InquireBody) -> ParsedCall {
    let refusal = if body.int_attr_count > ATTRIBUTES_MAX {
        Some(Reason::INT_ATTR_COUNT_ERROR)
    } else if body.char_attr_length > ATTRIBUTES_MAX {
        Some(Reason::CHAR_ATTR_LENGTH_ERROR)
    } else {
        None
    };
    let request = Request::Inquire {
        handle,
        selectors: body.selectors.clone(),
        int_count: body.int_attr_count,
        char_length: body.char_attr_length,
    };
    ParsedCall::new(request, ReplyFormatKind::Inquire(body)).with_refusal(refusal)
}

fn parse_set(frame: &Frame, handle: i32, body: AttributesBody) -> ParsedCall {
    let AttributesBody { selectors, int_attrs, char_attrs } = body;
    let chars = characters::decode(&char_attrs, &selectors, frame.header.coding().ccsid);
    ParsedCall::new(Request::Set { handle, selectors, ints: int_attrs, chars }, ReplyFormatKind::Plain)
}

fn parse_stat(body: Box<StatBody>) -> ParsedCall {
    // Only MQSTAT_TYPE_ASYNC_ERROR is served by a queue manager, and the client handles the reconnection
    // types itself. Any other type fails with MQRC_STAT_TYPE_ERROR.
    let refusal = (body.stat_type != 0).then_some(Reason(2430));
    ParsedCall::new(Request::Stat { kind: body.stat_type }, ReplyFormatKind::Stat(body)).with_refusal(refusal)
}

/// How an SPI verb is handled.
enum SpiAction {
    Dispatch(Box<ParsedCall>),
    /// SPI QUERY, which the connection handles itself.
    Query(ReplyFormatKind),
    Notify(SpiHeader, SpiNotify),
    Unsupported,
}

fn parse_spi(
    frame: &Frame,
    handle: i32,
    body: SpiBody,
    negotiated: &NegotiatedMqiParams,
    jms: bool,
) -> SpiAction {
    let coding = frame.header.coding();
    match body.call {
        SpiCall::Open(open) => {
            let refusal = check_od_records(&open.od);
            let request = Request::Open {
                od: Box::new(open.od.clone()),
                options: options::spi_open_options(&open.lpoo),
            };
            let (strings, od_length) = (open.tail.clone(), Mqod::length(open.od.version));
            let parsed =
                ParsedCall::new(request, ReplyFormatKind::SpiOpen(body.header, open)).with_refusal(refusal);
            let from_od = |offset: usize| slice_from(&strings, offset.checked_sub(od_length)?);
            SpiAction::Dispatch(Box::new(if jms { parsed.with_selector(from_od) } else { parsed }))
        }
        SpiCall::Opaque(bytes) if jms && body.header.verb == SpiVerb::NOTIFY => {
            let notify = SpiNotify::decode(&mut Reader::new(&bytes, coding));
            notify.map_or(SpiAction::Unsupported, |notify| SpiAction::Notify(body.header, notify))
        }
        SpiCall::Opaque(bytes) if jms && body.header.verb == SpiVerb::PUT => {
            // The SPI's own options, such as deferred messages, are not implemented.
            let Ok(SpiPut { md, pmo, options: 0, delay_ms, data }) = SpiPut::decode(&bytes, coding) else {
                return SpiAction::Unsupported;
            };
            let format = ReplyFormatKind::SpiPut(body.header, put_structures(&md, &pmo, 0));
            let mut parsed =
                parse_put(frame, handle, PutBody { md, pmo, records: Bytes::new(), data }, negotiated);
            // The client waits for the reply even with MQPMO_ASYNC_RESPONSE.
            (parsed.body, parsed.async_put, parsed.details.delay_ms) = (format, None, delay_ms);
            SpiAction::Dispatch(Box::new(parsed))
        }
        SpiCall::Query(query) => SpiAction::Query(ReplyFormatKind::SpiQuery(body.header, query)),
        SpiCall::Reserve(SpiReserve::Request { id_length: 24, wanted: requested }) => {
            let format = ReplyFormatKind::SpiReserve { header: body.header, requested };
            SpiAction::Dispatch(Box::new(ParsedCall::new(Request::Reserve, format)))
        }
        _ => SpiAction::Unsupported,
    }
}

fn slice_from(bytes: &Bytes, offset: usize) -> Option<Bytes> {
    (offset <= bytes.len()).then(|| bytes.slice(offset..))
}

/// Rejects an object descriptor with records, because distribution lists are not supported. Version 1 has no
/// records.
fn check_od_records(od: &Mqod) -> Option<Reason> {
    check_records(od.version, od.recs_present, Reason::OD_ERROR)
}

/// Rejects put options with records, because distribution lists are not supported.
fn check_pmo_records(pmo: &Mqpmo) -> Option<Reason> {
    check_records(pmo.version, pmo.recs_present, Reason::PMO_ERROR)
}

fn check_records(version: i32, records: i32, reason: Reason) -> Option<Reason> {
    match records {
        _ if version < 2 => None,
        0 => None,
        1.. => Some(reason),
        _ => Some(Reason::RECS_PRESENT_ERROR),
    }
}

/// Rejects a message that exceeds the channel limit, in case the client did not check it.
fn check_message_length(length: usize, negotiated: &NegotiatedMqiParams) -> Option<Reason> {
    (length > negotiated.max_msg_length as usize).then_some(Reason::MSG_TOO_BIG_FOR_CHANNEL)
}
