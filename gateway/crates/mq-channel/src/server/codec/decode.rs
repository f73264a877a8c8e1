//! Decodes each type of call into a request for the caller and the format of its reply.

use bytes::Bytes;
use mq_wire::{
    ApiHeader, AttributesBody, Call, Ccsid, ConnectBody, GetBody, GetOptions, InquireBody, Mqod, Mqpmo,
    OpenBody, Put1Body, PutBody, Reader, Reason, SegmentType, SpiBody, SpiCall, SpiHeader, SpiNotify, SpiPut,
    SpiReserve, SpiVerb, StatBody, decode_text,
};

use super::{Asked, Form, FormBody, Silent, encode, options, refused};
use crate::characters;
use crate::error::PeerError;
use crate::event::CallDetails;
use crate::link::Arrived;
use crate::negotiate::Agreed;
use crate::request::{Connect, Request};
use crate::server::Shared;

/// An upper bound on attribute counts, well above any valid one, so that an untrusted count cannot cause a
/// large allocation.
const ATTRIBUTES_MAX: u32 = 32_768;

/// A parsed call.
struct Read {
    request: Request,
    body: FormBody,
    silent: Option<Silent>,
    /// The reason for rejecting the call without passing it to the caller, if any.
    refusal: Option<Reason>,
    details: CallDetails,
}

impl Read {
    fn of(request: Request, body: FormBody) -> Self {
        Self { request, body, silent: None, refusal: None, details: CallDetails::default() }
    }

    fn refused(self, refusal: Option<Reason>) -> Self {
        Self { refusal, ..self }
    }

    fn silent(self, silent: Option<Silent>) -> Self {
        Self { silent, ..self }
    }

    /// Adds the selection string of an open. `from_od` returns the call's bytes from an offset relative to
    /// the MQOD.
    fn selecting(mut self, from_od: impl FnOnce(usize) -> Option<Bytes>) -> Self {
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
pub(crate) fn ask(
    arrived: &Arrived,
    api: ApiHeader,
    call: Call,
    agreed: &Agreed,
    shared: &Shared,
) -> Result<Asked, PeerError> {
    let out = shared.outbound.coding();
    let segment_type = arrived.header.segment_type;
    let handle = api.object_handle;
    let not_served = || refused(segment_type, handle, Reason::FUNCTION_NOT_SUPPORTED, out);
    let read = match call {
        Call::Connect(body) => connect(body),
        Call::Open(body) if shared.jms => {
            open(body).selecting(|offset| rest(&arrived.body, ApiHeader::LENGTH + offset))
        }
        Call::Open(body) => open(body),
        Call::Close(body) => Read::of(Request::Close { handle, options: body.options }, FormBody::Close),
        Call::Put(body) => put(arrived, handle, *body, agreed),
        Call::Put1(body) => put1(arrived, *body, agreed),
        Call::Get(body) => get(handle, *body, agreed),
        Call::Inquire(body) => inquire(handle, body),
        Call::Attributes(body) => set(arrived, handle, body),
        Call::Stat(body) => stat(body),
        Call::Spi(body) => match spi(arrived, handle, *body, agreed, shared.jms) {
            Spi::Owner(read) => *read,
            Spi::Machine(body) => {
                let form = Form {
                    segment_type,
                    handle,
                    name: "SPI QUERY",
                    body,
                    silent: None,
                    details: CallDetails::default(),
                };
                return Ok(Asked::Answered(form.capabilities(out)));
            }
            Spi::Notify(header, notify) => {
                return Ok(Asked::Interrupt(notify.connection_id, encode::notified(header, out)));
            }
            Spi::NotServed => return Ok(Asked::Answered(not_served())),
        },
        Call::Empty => match segment_type {
            SegmentType::MQCMIT => Read::of(Request::Commit, FormBody::Plain),
            SegmentType::MQBACK => Read::of(Request::Back, FormBody::Plain),
            SegmentType::MQDISC => Read::of(Request::Disconnect, FormBody::Disconnect),
            _ => return Err(PeerError::Unknown(segment_type)),
        },
        // MQSUB and MQSUBRQ get an unsupported-function reply. An unknown type has no defined reply, so it is
        // an error.
        Call::Opaque(_) if segment_type.name().is_some() => return Ok(Asked::Answered(not_served())),
        _ => return Err(PeerError::Unknown(segment_type)),
    };
    let Read { request, body, silent, refusal, details } = read;
    let form = Form { segment_type, handle, name: request.name(), body, silent, details };
    Ok(match refusal {
        Some(reason) => Asked::Refused(form, reason),
        None => Asked::Owner(request, form),
    })
}

fn connect(body: Box<ConnectBody>) -> Read {
    let refusal = body.options.as_ref().and_then(|part| options::connect_refusal(part.connect_options));
    let connect = Connect {
        qmgr_name: body.q_mgr_name,
        appl_name: body.appl_name,
        appl_type: body.appl_type,
        accounting_token: body.accounting_token,
        ..Connect::default()
    };
    Read::of(Request::Connect(Box::new(connect)), FormBody::Connect(body)).refused(refusal)
}

fn open(body: Box<OpenBody>) -> Read {
    let refusal = no_list(&body.od);
    let request = Request::Open { od: Box::new(body.od.clone()), options: body.options };
    Read::of(request, FormBody::Open(body)).refused(refusal)
}

fn put(arrived: &Arrived, handle: i32, body: PutBody, agreed: &Agreed) -> Read {
    let silent = Silent::of(agreed, body.pmo.options);
    let refusal = no_records(&body.pmo).or_else(|| too_long(body.data.len(), agreed));
    let form =
        FormBody::Put { md: body.md.version, pmo: body.pmo.version, data_length: body.data.len() as u32 };
    let data = arrived.keep(body.data);
    let request = Request::Put { handle, md: body.md, pmo: body.pmo, data };
    Read::of(request, form).silent(silent).refused(refusal)
}

fn put1(arrived: &Arrived, body: Put1Body, agreed: &Agreed) -> Read {
    let put = body.put;
    let silent = Silent::of(agreed, put.pmo.options);
    let refusal =
        no_list(&body.od).or_else(|| no_records(&put.pmo)).or_else(|| too_long(put.data.len(), agreed));
    let form = FormBody::Put1 {
        od: Box::new(body.od.clone()),
        md: put.md.version,
        pmo: put.pmo.version,
        data_length: put.data.len() as u32,
    };
    let data = arrived.keep(put.data);
    let request = Request::Put1 { od: Box::new(body.od), md: put.md, pmo: put.pmo, data };
    Read::of(request, form).silent(silent).refused(refusal)
}

fn get(handle: i32, body: GetBody, agreed: &Agreed) -> Read {
    let unlocks = body.gmo.options.contains(GetOptions::UNLOCK);
    let form = FormBody::Get {
        md: body.md.version,
        gmo: body.gmo.version,
        buffer_length: body.buffer_length,
        unlocks: unlocks.then(|| Box::new((body.md.clone(), body.gmo.clone()))),
    };
    let refusal = i32::try_from(body.buffer_length).is_err().then_some(Reason::BUFFER_LENGTH_ERROR);
    // No reply can exceed the channel limit, so longer messages are truncated.
    let buffer_length = body.buffer_length.min(agreed.max_msg_length);
    Read::of(Request::Get { handle, md: body.md, gmo: body.gmo, buffer_length }, form).refused(refusal)
}

fn inquire(handle: i32, body: InquireBody) -> Read {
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
    Read::of(request, FormBody::Inquire(body)).refused(refusal)
}

fn set(arrived: &Arrived, handle: i32, body: AttributesBody) -> Read {
    let AttributesBody { selectors, int_attrs, char_attrs } = body;
    let chars = characters::decode(&char_attrs, &selectors, arrived.header.coding().ccsid);
    Read::of(Request::Set { handle, selectors, ints: int_attrs, chars }, FormBody::Plain)
}

fn stat(body: Box<StatBody>) -> Read {
    // Only MQSTAT_TYPE_ASYNC_ERROR is served by a queue manager, and the client handles the reconnection
    // types itself. Any other type fails with MQRC_STAT_TYPE_ERROR.
    let refusal = (body.stat_type != 0).then_some(Reason(2430));
    Read::of(Request::Stat { kind: body.stat_type }, FormBody::Stat(body)).refused(refusal)
}

/// How an SPI verb is handled.
enum Spi {
    Owner(Box<Read>),
    /// SPI QUERY, which the connection handles itself.
    Machine(FormBody),
    Notify(SpiHeader, SpiNotify),
    NotServed,
}

fn spi(arrived: &Arrived, handle: i32, body: SpiBody, agreed: &Agreed, jms: bool) -> Spi {
    let coding = arrived.header.coding();
    match body.call {
        SpiCall::Open(open) => {
            let refusal = no_list(&open.od);
            let request =
                Request::Open { od: Box::new(open.od.clone()), options: options::of_spi_open(&open.lpoo) };
            let (strings, od_length) = (open.tail.clone(), Mqod::length(open.od.version));
            let read = Read::of(request, FormBody::SpiOpen(body.header, open)).refused(refusal);
            let from_od = |offset: usize| rest(&strings, offset.checked_sub(od_length)?);
            Spi::Owner(Box::new(if jms { read.selecting(from_od) } else { read }))
        }
        SpiCall::Opaque(bytes) if jms && body.header.verb == SpiVerb::NOTIFY => {
            let notify = SpiNotify::decode(&mut Reader::new(&bytes, coding));
            notify.map_or(Spi::NotServed, |notify| Spi::Notify(body.header, notify))
        }
        SpiCall::Opaque(bytes) if jms && body.header.verb == SpiVerb::PUT => {
            // The SPI's own options, such as deferred messages, are not implemented.
            let Ok(SpiPut { md, pmo, options: 0, delay_ms, data }) = SpiPut::decode(&bytes, coding) else {
                return Spi::NotServed;
            };
            let form = FormBody::SpiPut { header: body.header, md: md.version, pmo: pmo.version };
            let mut read = put(arrived, handle, PutBody { md, pmo, records: Bytes::new(), data }, agreed);
            // The client waits for the reply even with MQPMO_ASYNC_RESPONSE.
            (read.body, read.silent, read.details.delay_ms) = (form, None, delay_ms);
            Spi::Owner(Box::new(read))
        }
        SpiCall::Query(query) => Spi::Machine(FormBody::SpiQuery(body.header, query)),
        SpiCall::Reserve(SpiReserve::Request { id_length: 24, wanted }) => {
            let form = FormBody::SpiReserve { header: body.header, wanted };
            Spi::Owner(Box::new(Read::of(Request::Reserve, form)))
        }
        _ => Spi::NotServed,
    }
}

fn rest(bytes: &Bytes, offset: usize) -> Option<Bytes> {
    (offset <= bytes.len()).then(|| bytes.slice(offset..))
}

/// Rejects an object descriptor with records, because distribution lists are not supported. Version 1 has no
/// records.
fn no_list(od: &Mqod) -> Option<Reason> {
    refusal_of_records(od.version, od.recs_present, Reason::OD_ERROR)
}

/// Rejects put options with records, because distribution lists are not supported.
fn no_records(pmo: &Mqpmo) -> Option<Reason> {
    refusal_of_records(pmo.version, pmo.recs_present, Reason::PMO_ERROR)
}

fn refusal_of_records(version: i32, records: i32, reason: Reason) -> Option<Reason> {
    match records {
        _ if version < 2 => None,
        0 => None,
        1.. => Some(reason),
        _ => Some(Reason::RECS_PRESENT_ERROR),
    }
}

/// Rejects a message that exceeds the channel limit, in case the client did not check it.
fn too_long(length: usize, agreed: &Agreed) -> Option<Reason> {
    (length > agreed.max_msg_length as usize).then_some(Reason::MSG_TOO_BIG_FOR_CHANNEL)
}
