//! Encodes the caller's replies in the format of the client's request.

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, AttributesBody, Call, Chars, Coding, CompCode, Fopa, GetBody, GetOptions, GetReplyBody,
    InquireBody, Mqgmo, Mqmd, Mqod, Mqpmo, Mqsts, MsgId, OpenBody, Put1ReplyBody, PutReplyBody, Reason,
    SegmentType, SpiBody, SpiCall, SpiCapability, SpiHeader, SpiNotify, SpiOpen, SpiPut, SpiQuery,
    SpiReserve, SpiVerb, StatBody, Writer,
};

use super::{ReplyFormat, ReplyFormatKind};
use crate::characters;
use crate::error::UsageError;
use crate::link::Message;
use crate::reply::{AsyncPuts, OpenDefaults, Reply};

impl ReplyFormat {
    /// Encodes the caller's reply in this format.
    pub(crate) fn encode_reply(self, reply: Reply, out: Coding) -> Result<Message, UsageError> {
        let mismatch = UsageError::WrongReply(self.name);
        let (cc, reason) = reply.outcome();
        let mut handle = self.handle;
        let mut payload = Bytes::new();
        let call = match (self.body, reply) {
            (ReplyFormatKind::SpiReserve { header, requested }, Reply::Reserved { base, .. }) => {
                reserve_reply(header, requested, base)
            }
            (ReplyFormatKind::Connect(body), Reply::Connect { qmgr_name, connection_id, .. }) => {
                // IBM MQ repeats the requested name, such as `*`. A blank one is filled in, because the first
                // release of `mq-client` learns the name from this reply.
                let name = if body.q_mgr_name.is_blank() { qmgr_name } else { body.q_mgr_name };
                Call::Connect(Box::new(body.reply(name, connection_id)))
            }
            (ReplyFormatKind::Open(body), Reply::Open { handle: opened, od, defaults, .. }) => {
                handle = opened;
                open_reply(*body, *od, defaults)
            }
            (ReplyFormatKind::SpiOpen(header, open), Reply::Open { handle: opened, od, defaults, .. }) => {
                handle = opened;
                spi_open_reply(header, *open, *od, defaults, Chars::BLANK)
            }
            (ReplyFormatKind::SpiPut(header, original), Reply::Put { md, pmo, .. }) => {
                spi_put_reply(header, &put_reply(*original, md, pmo), out)
            }
            (ReplyFormatKind::Put(original), Reply::Put { md, pmo, .. }) => {
                Call::PutReply(Box::new(put_reply(*original, md, pmo)))
            }
            (ReplyFormatKind::Put1(original_od, original), Reply::Put1 { od, md, pmo, .. }) => {
                put1_reply(reply_od(*od, &original_od), put_reply(*original, md, pmo))
            }
            (ReplyFormatKind::Get(original), Reply::Get { md, gmo, total_length, data, .. }) => {
                let buffer_length = original.buffer_length;
                if data.len() > buffer_length as usize {
                    return Err(UsageError::TooMuchData { length: data.len(), buffer_length });
                }
                payload = data;
                Call::GetReply(Box::new(GetReplyBody {
                    md: Mqmd { version: original.md.version, ..md },
                    gmo: reply_gmo(gmo, original.gmo.version, out),
                    data_length: total_length,
                    data: Bytes::new(),
                }))
            }
            (ReplyFormatKind::Get(original), Reply::Plain { cc: CompCode::OK | CompCode::WARNING, .. })
                if original.gmo.options.contains(GetOptions::UNLOCK) =>
            {
                empty_get_reply(*original)
            }
            (ReplyFormatKind::Inquire(original), Reply::Inquire { ints, chars, .. }) => {
                inquire_reply(original, ints, chars, out)
            }
            (ReplyFormatKind::Stat(body), Reply::Stat { puts, .. }) => stat_reply(*body, &puts),
            (ReplyFormatKind::Close, Reply::Plain { cc, .. }) => {
                if cc != CompCode::FAILED {
                    handle = -1;
                }
                Call::Empty
            }
            (ReplyFormatKind::Plain | ReplyFormatKind::Disconnect, Reply::Plain { .. }) => Call::Empty,
            (body, Reply::Plain { cc: CompCode::FAILED, reason }) => {
                return Ok(Self { body, ..self }.encode_failure(reason, out));
            }
            _ => return Err(mismatch),
        };
        let body = encode_body(&call, out);
        Ok(reply_message(self.segment_type, cc, reason, handle, &body, payload, out))
    }

    /// Encodes a failure. Like IBM MQ, it returns the request's structures, because a client may read them
    /// regardless of the outcome: without them, IBM's Java client reports a failed MQOPEN as reason 2195.
    pub(crate) fn encode_failure(self, reason: Reason, out: Coding) -> Message {
        let call = match self.body {
            ReplyFormatKind::Connect(body) => Call::Connect(body),
            ReplyFormatKind::Open(body) => {
                let od = body.od.clone();
                open_reply(*body, od, OpenDefaults::NONE)
            }
            ReplyFormatKind::SpiOpen(header, open) => {
                let od = open.od.clone();
                spi_open_reply(header, *open, od, OpenDefaults::NONE, Chars::from_bytes([0; 48]))
            }
            ReplyFormatKind::SpiQuery(header, query) => spi_query_reply(header, &query),
            ReplyFormatKind::SpiReserve { header, .. } => {
                let none = SpiReserve::Reply { granted: 0, counter_offset: 0, base: MsgId::NONE };
                Call::Spi(Box::new(SpiBody { header, call: SpiCall::Reserve(none) }))
            }
            ReplyFormatKind::SpiPut(header, put) => spi_put_reply(header, &put, out),
            ReplyFormatKind::Put(put) => Call::PutReply(put),
            ReplyFormatKind::Put1(od, put) => put1_reply(reply_od((*od).clone(), &od), *put),
            ReplyFormatKind::Get(get) => empty_get_reply(*get),
            ReplyFormatKind::Inquire(InquireBody { selectors, .. }) => {
                Call::Attributes(AttributesBody { selectors, ..AttributesBody::default() })
            }
            ReplyFormatKind::Stat(body) => stat_reply(*body, &AsyncPuts::default()),
            ReplyFormatKind::Close | ReplyFormatKind::Disconnect | ReplyFormatKind::Plain => Call::Empty,
        };
        let mut body = BytesMut::new();
        call.encode(&mut Writer::as_read(&mut body, out));
        failure_with_body(self.segment_type, reason, self.handle, &body, out)
    }

    /// Encodes the reply to SPI QUERY.
    pub(super) fn encode_capabilities(self, out: Coding) -> Message {
        let body = match self.body {
            ReplyFormatKind::SpiQuery(header, query) => encode_body(&spi_query_reply(header, &query), out),
            _ => Bytes::new(),
        };
        reply_message(self.segment_type, CompCode::OK, Reason::NONE, self.handle, &body, Bytes::new(), out)
    }

    /// Encodes the reply to MQSTAT from the recorded outcomes of asynchronous puts.
    pub(crate) fn encode_stat(self, puts: &AsyncPuts, out: Coding) -> Message {
        let call = match self.body {
            ReplyFormatKind::Stat(body) => stat_reply(*body, puts),
            _ => Call::Empty,
        };
        let body = encode_body(&call, out);
        reply_message(self.segment_type, CompCode::OK, Reason::NONE, self.handle, &body, Bytes::new(), out)
    }
}

/// Encodes the reply to SPI NOTIFY.
pub(super) fn notify_reply(header: SpiHeader, out: Coding) -> Message {
    let body = encode_body(&spi_reply(header, out, SpiNotify::encode_reply), out);
    reply_message(SegmentType::SPI, CompCode::OK, Reason::NONE, 0, &body, Bytes::new(), out)
}

fn spi_reply(header: SpiHeader, out: Coding, write: impl FnOnce(&mut Writer<'_>)) -> Call {
    let mut bytes = BytesMut::new();
    write(&mut Writer::new(&mut bytes, out));
    Call::Spi(Box::new(SpiBody { header, call: SpiCall::Opaque(bytes.freeze()) }))
}

/// Encodes a failure that consists of an API header only, for a call whose structures were not decoded.
pub(crate) fn failure_reply(segment_type: SegmentType, handle: i32, reason: Reason, out: Coding) -> Message {
    failure_with_body(segment_type, reason, handle, &[], out)
}

/// Encodes a failure with the given body.
pub(super) fn failure_with_body(
    segment_type: SegmentType,
    reason: Reason,
    object_handle: i32,
    body: &[u8],
    out: Coding,
) -> Message {
    reply_message(segment_type, CompCode::FAILED, reason, object_handle, body, Bytes::new(), out)
}

fn reply_message(
    segment_type: SegmentType,
    comp_code: CompCode,
    reason: Reason,
    object_handle: i32,
    body: &[u8],
    data: Bytes,
    out: Coding,
) -> Message {
    // Every call that reaches this point has a reply type. The fallback avoids a panic, and a client would
    // reject it.
    let segment_type = segment_type.reply().unwrap_or(segment_type);
    let api = ApiHeader { reply_length: 0, comp_code, reason, object_handle };
    Message::new(segment_type, api, body, data, 0, out)
}

fn encode_body(call: &Call, out: Coding) -> Bytes {
    let mut body = BytesMut::new();
    call.encode(&mut Writer::new(&mut body, out));
    body.freeze()
}

/// Clears the length of a request's string for use in the reply. Replies carry no strings, and a client would
/// read past the end if the length were set.
fn without_string_data(string: mq_wire::Mqcharv) -> mq_wire::Mqcharv {
    mq_wire::Mqcharv { offset: if string.length == 0 { string.offset } else { 0 }, length: 0, ..string }
}

/// Converts the caller's object descriptor to the version that the request used.
fn reply_od(od: Mqod, original: &Mqod) -> Mqod {
    Mqod {
        version: original.version,
        recs_present: 0,
        object_string: without_string_data(original.object_string),
        selection_string: without_string_data(original.selection_string),
        res_object_string: without_string_data(original.res_object_string),
        ..od
    }
}

fn open_reply(body: OpenBody, od: Mqod, defaults: OpenDefaults) -> Call {
    // Keep the FOPA's length but do not echo its values, because they have a different meaning in a reply.
    let fopa = body.fopa.map(|original| Fopa {
        def_persistence: defaults.persistence.0,
        def_put_response: defaults.put_response,
        def_read_ahead: defaults.read_ahead,
        property_control: defaults.property_control,
        struc_length: original.length as u32,
        policy_offset: original.length as u32,
        policy_length: 0,
        protection_error_queue: Default::default(),
        tail: Bytes::new(),
        ..original
    });
    Call::Open(Box::new(OpenBody {
        od: reply_od(od, &body.od),
        records: Bytes::new(),
        options: body.options,
        fopa,
        tail: Bytes::new(),
    }))
}

fn spi_open_reply(
    header: SpiHeader,
    original: SpiOpen,
    od: Mqod,
    defaults: OpenDefaults,
    protection_error_queue: Chars<48>,
) -> Call {
    let lpoo = mq_wire::Lpoo {
        def_persistence: defaults.persistence.0,
        def_put_response: defaults.put_response,
        def_read_ahead: defaults.read_ahead,
        property_control: defaults.property_control,
        // No policy block follows.
        policy_offset: 0,
        policy_length: 0,
        protection_error_queue,
        ..original.lpoo
    };
    let open = SpiOpen { reply: true, lpoo, od: reply_od(od, &original.od), tail: Bytes::new(), ..original };
    Call::Spi(Box::new(SpiBody { header, call: SpiCall::Open(Box::new(open)) }))
}

/// Builds the capability table of a 9.1.2 queue manager, with which IBM's clients were tested. Omitting an
/// entry does not disable its verb: IBM's Java client still sends SPI OPEN, and without RESERVE it fails the
/// put with reason 2195. Positions 9 and 10 are empty.
fn spi_query_reply(header: SpiHeader, original: &SpiQuery) -> Call {
    const VERSIONS: [(u32, u32, u32, u32); 10] = [
        (1, 2, 2, 2),
        (2, 1, 3, 1),
        (3, 2, 2, 3),
        (4, 1, 1, 1),
        (5, 1, 1, 1),
        (6, 1, 1, 1),
        (7, 1, 1, 1),
        (8, 1, 1, 1),
        (11, 1, 1, 1),
        (12, 1, 2, 2),
    ];
    let mut capabilities = vec![SpiCapability::default(); 12];
    for (verb, in_out_version_max, in_version_max, out_version_max) in VERSIONS {
        capabilities[verb as usize - 1] = SpiCapability {
            verb: SpiVerb(verb),
            in_out_version_max,
            in_version_max,
            out_version_max,
            flags: 1,
        };
    }
    let query = SpiQuery {
        in_out_version: original.in_out_version,
        version: original.version,
        capabilities: Some(capabilities),
    };
    Call::Spi(Box::new(SpiBody { header, call: SpiCall::Query(query) }))
}

/// Converts the caller's structures to the versions that the request used.
fn put_reply(original: PutReplyBody, md: Mqmd, pmo: Mqpmo) -> PutReplyBody {
    PutReplyBody {
        md: Mqmd { version: original.md.version, ..md },
        pmo: Mqpmo { version: original.pmo.version, recs_present: 0, ..pmo },
        ..original
    }
}

fn put1_reply(od: Mqod, put: PutReplyBody) -> Call {
    Call::Put1Reply(Box::new(Put1ReplyBody { od, od_records: Bytes::new(), put }))
}

fn spi_put_reply(header: SpiHeader, put: &PutReplyBody, out: Coding) -> Call {
    spi_reply(header, out, |writer| SpiPut::encode_reply(&put.md, &put.pmo, writer))
}

/// Builds the reply to a get that returns no message.
fn empty_get_reply(GetBody { md, gmo, .. }: GetBody) -> Call {
    Call::GetReply(Box::new(GetReplyBody { md, gmo, data_length: 0, data: Bytes::new() }))
}

/// Converts the get options to the version that the request used. The group and segment status fields are
/// single characters, so they are converted to the output code page.
fn reply_gmo(mut gmo: Mqgmo, version: i32, out: Coding) -> Mqgmo {
    gmo.version = version;
    for state in [&mut gmo.group_status, &mut gmo.segment_status, &mut gmo.segmentation] {
        *state = characters::encode_byte(*state, out.ccsid);
    }
    gmo
}

/// Builds an MQINQ reply with as many integers as the request specifies. Like IBM MQ's, it has only the
/// characters that the selectors need, so the rest of the application's buffer stays unchanged.
fn inquire_reply(original: InquireBody, mut ints: Vec<i32>, mut chars: Vec<u8>, out: Coding) -> Call {
    ints.resize(original.int_attr_count as usize, 0);
    chars.truncate(original.char_attr_length as usize);
    let char_attrs = characters::encode(&chars, &original.selectors, out.ccsid).into();
    Call::Attributes(AttributesBody { selectors: original.selectors, int_attrs: ints, char_attrs })
}

/// The maximum number of ids that a client may derive from one base. The client uses the last two of the 24
/// bytes as a little-endian counter that starts at 0, and some clients treat it as signed.
const RESERVED_IDS_MAX: u32 = 0x7FFF;

/// The 1-based position of the counter's low byte, which is the second to last byte of the id.
const COUNTER_POSITION: u32 = 23;

fn reserve_reply(header: SpiHeader, requested: u32, base: MsgId) -> Call {
    let granted = requested.clamp(1, RESERVED_IDS_MAX);
    let reserve = SpiReserve::Reply { granted, counter_offset: COUNTER_POSITION, base };
    Call::Spi(Box::new(SpiBody { header, call: SpiCall::Reserve(reserve) }))
}

fn stat_reply(body: StatBody, puts: &AsyncPuts) -> Call {
    Call::Stat(Box::new(StatBody {
        sts: Mqsts {
            comp_code: puts.cc,
            reason: puts.reason,
            put_success_count: puts.successes,
            put_warning_count: puts.warnings,
            put_failure_count: puts.failures,
            object_type: puts.object.object_type,
            object_name: puts.object.name,
            object_q_mgr_name: puts.object.q_mgr_name,
            resolved_object_name: puts.object.resolved_name,
            resolved_q_mgr_name: puts.object.resolved_q_mgr_name,
            object_string: without_string_data(body.sts.object_string),
            sub_name: without_string_data(body.sts.sub_name),
            ..body.sts
        },
        ..body
    }))
}
