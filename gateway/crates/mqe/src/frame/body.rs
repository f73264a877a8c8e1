//! Encodes and decodes frame bodies. HELLO and WELCOME use [`Fields`] so that they can be extended. The other
//! frames have fixed layouts.

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{QMgrName, QName, Reason};

use super::{
    Decoded, ErrorCode, Frame, HEAD_BYTES, Hello, HelloExtras, Limits, MessageHead, Put, PutOutcome, Refusal,
    RejectOutcome, UIDS_MAX, Welcome,
};
use crate::fields::{Fields, Value};
use crate::message::ENVELOPE_BYTES_MAX;
use crate::parts::PartSpan;
use crate::wire::{Cursor, DecodeErrorKind};
use crate::{DecodeError, DeviceId, Incarnation, RequestId, Sequence, SessionId, StoreIdentity, Uid};

/// The maximum size of the text in ERROR.
const TEXT_BYTES_MAX: usize = 1024;
/// The maximum size of the token in HELLO.
const TOKEN_BYTES_MAX: usize = 2048;
/// The maximum size of the product description in HELLO.
const PRODUCT_BYTES_MAX: usize = 64;

pub(super) fn encode(frame: &Frame, out: &mut BytesMut) {
    if let Frame::PutPart(span, ..) | Frame::MessagePart(span, ..) = frame {
        span.encode(out);
    }
    match frame {
        Frame::Hello(hello) => encode_hello(hello, hello.device.into(), HelloExtras::default(), out),
        Frame::Resume { stored, refused } => {
            put_uids(stored, out);
            out.put_u32(refused.len() as u32);
            for (uid, refusal) in refused {
                out.put_slice(&uid.to_bytes());
                let (kind, detail) = refusal.to_parts();
                out.put_u8(kind);
                out.put_u32(detail);
            }
        }
        Frame::Get { messages, bytes, wait_ms } => {
            out.put_u32(*messages);
            out.put_u32(*bytes);
            out.put_u32(*wait_ms);
        }
        Frame::Confirm(uids) => put_uids(uids, out),
        Frame::Reject { uid, reason } => {
            out.put_slice(&uid.to_bytes());
            out.put_i32(reason.0);
        }
        Frame::Release(uid) | Frame::Released(uid) => out.put_slice(&uid.to_bytes()),
        Frame::Defer { uid, delay_ms } => {
            out.put_slice(&uid.to_bytes());
            out.put_u32(*delay_ms);
        }
        Frame::Peer { gateway, nonce } => {
            put_name(gateway.trimmed(), out);
            out.put_slice(nonce);
        }
        Frame::Redirect { gateway, address } => {
            put_name(gateway.trimmed(), out);
            put_name(truncate(address, u8::MAX.into()).as_bytes(), out);
        }
        Frame::Put(put) | Frame::PutPart(_, put) => {
            out.put_u64(put.sequence.0);
            put_name(put.queue.trimmed(), out);
            put_name(put.queue_manager.trimmed(), out);
            out.put_u32(put.envelope.len() as u32);
            out.put_slice(&put.envelope);
            out.put_slice(&put.payload);
        }
        Frame::Ping | Frame::Pong => {}
        Frame::Welcome(welcome) => encode_welcome(welcome, None, out),
        Frame::Resumed { ended } | Frame::Confirmed { ended } => out.put_u32(*ended),
        Frame::Message(head, envelope, payload) | Frame::MessagePart(_, head, envelope, payload) => {
            encode_head(head, envelope, out);
            out.put_slice(payload);
        }
        Frame::End { given, waiting, in_doubt } => {
            out.put_u32(*given);
            out.put_u32(*waiting);
            out.put_u32(*in_doubt);
        }
        Frame::Rejected(uid, outcome) => {
            out.put_slice(&uid.to_bytes());
            out.put_u8(u8::from(*outcome == RejectOutcome::Gone));
        }
        Frame::PutAnswer(sequence, outcome) => {
            out.put_u64(sequence.0);
            match outcome {
                PutOutcome::Taken => {
                    out.put_u8(0);
                    out.put_u32(0);
                }
                PutOutcome::Refused(reason) => {
                    out.put_u8(1);
                    out.put_i32(reason.0);
                }
                PutOutcome::Busy(retry_after_ms) => {
                    out.put_u8(2);
                    out.put_u32(*retry_after_ms);
                }
            }
        }
        Frame::Wake { waiting } => out.put_u32(*waiting),
        Frame::Error { code, retry_after_ms, text } => {
            out.put_u16(code.0 as u16);
            out.put_u32(*retry_after_ms);
            let text = truncate(text, TEXT_BYTES_MAX);
            out.put_u32(text.len() as u32);
            out.put_slice(text.as_bytes());
        }
    }
}

pub(super) fn decode(bytes: &Bytes) -> Result<(RequestId, Decoded), DecodeError> {
    let mut cursor = Cursor::new(bytes);
    let code = cursor.u8("frame.type")?;
    let request = RequestId(cursor.u32("frame.request id")?);
    debug_assert_eq!(cursor.position(), HEAD_BYTES);
    let cursor = &mut cursor;
    let frame = match code {
        0x01 => decode_hello(cursor)?,
        0x02 => {
            let stored = read_uids(cursor)?;
            let count = read_count(cursor, "RESUME.refused", Uid::LENGTH + 5)?;
            let mut refused = Vec::with_capacity(count);
            for _ in 0..count {
                let uid = Uid::read(cursor)?;
                let at = cursor.clone();
                let kind = cursor.u8("RESUME.kind")?;
                let refusal = Refusal::from_parts(kind, cursor.u32("RESUME.detail")?);
                refused.push((
                    uid,
                    refusal.ok_or(at.error("RESUME.kind", DecodeErrorKind::Code { found: kind }))?,
                ));
            }
            Frame::Resume { stored, refused }
        }
        0x03 => Frame::Get {
            messages: cursor.u32("GET.messages")?,
            bytes: cursor.u32("GET.bytes")?,
            wait_ms: cursor.u32("GET.wait")?,
        },
        0x04 => Frame::Confirm(read_uids(cursor)?),
        0x05 => Frame::Reject {
            uid: Uid::read(cursor)?,
            reason: Reason(cursor.array("REJECT.reason").map(i32::from_be_bytes)?),
        },
        0x06 => Frame::Release(Uid::read(cursor)?),
        0x07 => Frame::Put(decode_put(bytes, cursor)?),
        0x08 => Frame::Ping,
        0x09 => Frame::PutPart(PartSpan::read(cursor)?, decode_put(bytes, cursor)?),
        0x0A => Frame::Defer { uid: Uid::read(cursor)?, delay_ms: cursor.u32("DEFER.delay")? },
        0x20 => {
            Frame::Peer { gateway: cursor.gateway_name("PEER.gateway")?, nonce: cursor.array("PEER.nonce")? }
        }
        0x81 => decode_welcome(cursor)?,
        0x82 => Frame::Resumed { ended: cursor.u32("RESUMED.ended")? },
        0x83 | 0x8B => {
            let span = (code == 0x8B).then(|| PartSpan::read(cursor)).transpose()?;
            let (head, envelope) = decode_head(bytes, cursor)?;
            let payload = bytes.slice_ref(cursor.take("MESSAGE.payload", cursor.remaining())?);
            match span {
                Some(span) => Frame::MessagePart(span, head, envelope, payload),
                None => Frame::Message(head, envelope, payload),
            }
        }
        0x84 => Frame::End {
            given: cursor.u32("END.given")?,
            waiting: cursor.u32("END.waiting")?,
            in_doubt: cursor.u32("END.in doubt")?,
        },
        0x85 => Frame::Confirmed { ended: cursor.u32("CONFIRMED.ended")? },
        0x86 => {
            let uid = Uid::read(cursor)?;
            let at = cursor.clone();
            let outcome = match cursor.u8("REJECTED.outcome")? {
                0 => RejectOutcome::DeadLettered,
                1 => RejectOutcome::Gone,
                found => return Err(at.error("REJECTED.outcome", DecodeErrorKind::Code { found })),
            };
            Frame::Rejected(uid, outcome)
        }
        0x87 => Frame::Released(Uid::read(cursor)?),
        0x88 => {
            let sequence = Sequence(cursor.u64("PUT_ANSWER.sequence")?);
            let at = cursor.clone();
            let kind = cursor.u8("PUT_ANSWER.outcome")?;
            let detail = cursor.u32("PUT_ANSWER.detail")?;
            let outcome = match kind {
                0 => PutOutcome::Taken,
                1 => PutOutcome::Refused(Reason(detail as i32)),
                2 => PutOutcome::Busy(detail),
                found => return Err(at.error("PUT_ANSWER.outcome", DecodeErrorKind::Code { found })),
            };
            Frame::PutAnswer(sequence, outcome)
        }
        0x89 => Frame::Pong,
        0x8A => Frame::Wake { waiting: cursor.u32("WAKE.waiting")? },
        0x8C => Frame::Redirect {
            gateway: cursor.gateway_name("REDIRECT.gateway")?,
            address: read_name(cursor, "REDIRECT.address")?.to_owned(),
        },
        0xFF => {
            let code = ErrorCode(i32::from(cursor.u16("ERROR.code")?));
            let retry_after_ms = cursor.u32("ERROR.retry after")?;
            let text = cursor.length_prefixed("ERROR.text", TEXT_BYTES_MAX)?;
            Frame::Error { code, retry_after_ms, text: String::from_utf8_lossy(text).into_owned() }
        }
        found => return Ok((request, Decoded::Unknown(found))),
    };
    cursor.finish("frame")?;
    Ok((request, Decoded::Frame(frame)))
}

/// Encodes the part of a MESSAGE that precedes its payload.
pub(super) fn encode_head(head: &MessageHead, envelope: &[u8], out: &mut BytesMut) {
    out.put_slice(&head.uid.to_bytes());
    out.put_u8(head.deliveries);
    out.put_u8(u8::from(head.resent));
    out.put_u64(head.remaining_ms.unwrap_or(u64::MAX));
    out.put_u32(envelope.len() as u32);
    out.put_slice(envelope);
}

pub(super) fn decode_head(
    bytes: &Bytes,
    cursor: &mut Cursor<'_>,
) -> Result<(MessageHead, Bytes), DecodeError> {
    let uid = Uid::read(cursor)?;
    let deliveries = cursor.u8("MESSAGE.deliveries")?;
    let resent = cursor.u8("MESSAGE.flags")? & 1 != 0;
    let remaining = cursor.u64("MESSAGE.remaining")?;
    let remaining_ms = (remaining != u64::MAX).then_some(remaining);
    let envelope = bytes.slice_ref(cursor.length_prefixed("MESSAGE.envelope", ENVELOPE_BYTES_MAX)?);
    Ok((MessageHead { uid, deliveries, resent, remaining_ms }, envelope))
}

/// Reads an optional number from an encoded HELLO or WELCOME, given without its length field.
pub(super) fn extra_field(frame: &[u8], name: &'static str) -> Option<u32> {
    optional_int(&Fields::from_bytes(frame.get(HEAD_BYTES..)?).ok()?, name, name).ok()?
}

pub(super) fn encode_hello(hello: &Hello, id: DeviceId, extras: HelloExtras, out: &mut BytesMut) {
    let mut fields = Fields::new();
    if let Some(bytes) = extras.download_bytes {
        fields.put("download_bytes", Value::Long(bytes.into()));
    }
    if let Some(retracts_failure) = extras.retracts_failure {
        fields.put("retract_failure", Value::Int(retracts_failure.into()));
    }
    fields.put("version", Value::Int(i32::from(hello.version)));
    fields.put("device", Value::Ascii(id.to_string()));
    fields.put("incarnation", Value::Long(i64::from(hello.incarnation.0)));
    fields.put("session", Value::Long(hello.last_session.0 as i64));
    fields.put("version_max", Value::Int(i32::from(hello.version_max)));
    put_issuer_and_part_size(hello.giver, hello.part_bytes, &mut fields);
    if let Some((uid, bytes)) = hello.partial {
        fields.put("partial_uid", Value::Bytes(Bytes::copy_from_slice(&uid.to_bytes())));
        fields.put("partial_bytes", Value::Long(bytes.into()));
    }
    if !hello.token.is_empty() {
        fields.put("token", Value::Bytes(hello.token.clone()));
    }
    let product: String = hello.product.chars().filter(char::is_ascii).take(PRODUCT_BYTES_MAX).collect();
    if !product.is_empty() {
        fields.put("product", Value::Ascii(product));
    }
    fields.encode(out);
}

fn decode_hello(cursor: &mut Cursor<'_>) -> Result<Frame, DecodeError> {
    let fields = read_fields(cursor)?;
    let device = fields.ascii("device").ok_or(missing_field("HELLO.device"))?;
    let invalid_name = DecodeError { what: "HELLO.device", offset: 0, kind: DecodeErrorKind::Name };
    let token = fields.bytes("token").cloned().unwrap_or_default();
    let product = fields.ascii("product").unwrap_or_default();
    if token.len() > TOKEN_BYTES_MAX || product.len() > PRODUCT_BYTES_MAX {
        let found = token.len().max(product.len()) as u64;
        let kind = DecodeErrorKind::TooLarge { found, max: TOKEN_BYTES_MAX as u64 };
        return Err(DecodeError { what: "HELLO.token or product", offset: 0, kind });
    }
    let version = required_int(&fields, "HELLO.version", "version")?;
    let partial = optional_array::<{ Uid::LENGTH }>(&fields, "HELLO.partial_uid", "partial_uid")?;
    let partial = partial.map(|uid| Uid::read(&mut Cursor::new(&uid))).transpose()?;
    Ok(Frame::Hello(Hello {
        version,
        version_max: optional_int(&fields, "HELLO.version_max", "version_max")?.unwrap_or(version),
        device: DeviceId::new(device).map_err(|_| invalid_name)?.name(),
        incarnation: Incarnation(required_int(&fields, "HELLO.incarnation", "incarnation")?),
        last_session: SessionId(required_int(&fields, "HELLO.session", "session")?),
        token,
        product: product.to_owned(),
        giver: optional_array(&fields, "HELLO.giver", "giver")?.map(StoreIdentity),
        part_bytes: optional_int(&fields, "HELLO.part_bytes", "part_bytes")?.unwrap_or(0),
        partial: partial.zip(optional_int(&fields, "HELLO.partial_bytes", "partial_bytes")?),
    }))
}

pub(super) fn encode_welcome(welcome: &Welcome, put_bytes_max: Option<u32>, out: &mut BytesMut) {
    let Limits {
        heartbeat_ms,
        frame_bytes_max,
        window_messages_max,
        window_bytes_max,
        wait_ms_max,
        put_credit,
    } = welcome.limits;
    let mut fields = Fields::new();
    if let Some(bytes) = put_bytes_max {
        fields.put("put_bytes_max", Value::Long(bytes.into()));
    }
    fields.put("version", Value::Int(i32::from(welcome.version)));
    fields.put("gateway", Value::Ascii(welcome.gateway.to_string()));
    fields.put("session", Value::Long(welcome.session.0 as i64));
    fields.put("incarnation", Value::Long(i64::from(welcome.incarnation.0)));
    fields.put("heartbeat_ms", Value::Long(i64::from(heartbeat_ms)));
    fields.put("frame_bytes_max", Value::Long(i64::from(frame_bytes_max)));
    fields.put("window_messages_max", Value::Long(i64::from(window_messages_max)));
    fields.put("window_bytes_max", Value::Long(i64::from(window_bytes_max)));
    fields.put("wait_ms_max", Value::Long(i64::from(wait_ms_max)));
    fields.put("put_credit", Value::Long(i64::from(put_credit)));
    fields.put("waiting", Value::Long(i64::from(welcome.waiting)));
    put_issuer_and_part_size(welcome.giver, welcome.part_bytes, &mut fields);
    if let Some((sequence, bytes)) = welcome.partial {
        fields.put("partial_sequence", Value::Long(sequence.0 as i64));
        fields.put("partial_bytes", Value::Long(bytes.into()));
    }
    fields.encode(out);
}

fn decode_welcome(cursor: &mut Cursor<'_>) -> Result<Frame, DecodeError> {
    let fields = read_fields(cursor)?;
    let gateway = fields.ascii("gateway").and_then(|name| QMgrName::new(name).ok());
    let long = |context, name| required_int::<u32>(&fields, context, name);
    let partial = optional_int(&fields, "WELCOME.partial_sequence", "partial_sequence")?.map(Sequence);
    Ok(Frame::Welcome(Welcome {
        version: required_int(&fields, "WELCOME.version", "version")?,
        gateway: gateway.ok_or(missing_field("WELCOME.gateway"))?,
        session: SessionId(required_int(&fields, "WELCOME.session", "session")?),
        incarnation: Incarnation(long("WELCOME.incarnation", "incarnation")?),
        limits: Limits {
            heartbeat_ms: long("WELCOME.heartbeat", "heartbeat_ms")?,
            frame_bytes_max: long("WELCOME.frame bytes", "frame_bytes_max")?,
            window_messages_max: long("WELCOME.window messages", "window_messages_max")?,
            window_bytes_max: long("WELCOME.window bytes", "window_bytes_max")?,
            wait_ms_max: long("WELCOME.wait", "wait_ms_max")?,
            put_credit: long("WELCOME.put credit", "put_credit")?,
        },
        waiting: long("WELCOME.waiting", "waiting")?,
        giver: optional_array(&fields, "WELCOME.giver", "giver")?.map(StoreIdentity),
        part_bytes: optional_int(&fields, "WELCOME.part_bytes", "part_bytes")?.unwrap_or(0),
        partial: partial.zip(optional_int(&fields, "WELCOME.partial_bytes", "partial_bytes")?),
    }))
}

fn put_issuer_and_part_size(issuer: Option<StoreIdentity>, part_bytes: u32, fields: &mut Fields) {
    if let Some(issuer) = issuer {
        fields.put("giver", Value::Bytes(Bytes::copy_from_slice(&issuer.0)));
    }
    if part_bytes > 0 {
        fields.put("part_bytes", Value::Long(part_bytes.into()));
    }
}

fn decode_put(bytes: &Bytes, cursor: &mut Cursor<'_>) -> Result<Put, DecodeError> {
    let sequence = Sequence(cursor.u64("PUT.sequence")?);
    let queue = read_name(cursor, "PUT.queue")?;
    let queue = QName::new(queue).map_err(|_| cursor.error("PUT.queue", DecodeErrorKind::Name))?;
    let queue_manager = match read_name(cursor, "PUT.queue manager")? {
        "" => QMgrName::BLANK,
        text => QMgrName::new(text).map_err(|_| cursor.error("PUT.queue manager", DecodeErrorKind::Name))?,
    };
    let (envelope, payload) = read_envelope_and_payload(bytes, cursor, "PUT.envelope")?;
    Ok(Put { sequence, queue, queue_manager, envelope, payload })
}

/// Reads a length-prefixed envelope, and the rest of the frame as the payload. Neither is copied.
fn read_envelope_and_payload(
    bytes: &Bytes,
    cursor: &mut Cursor<'_>,
    context: &'static str,
) -> Result<(Bytes, Bytes), DecodeError> {
    let envelope = bytes.slice_ref(cursor.length_prefixed(context, ENVELOPE_BYTES_MAX)?);
    let payload = bytes.slice_ref(cursor.take(context, cursor.remaining())?);
    Ok((envelope, payload))
}

fn put_name(name: &[u8], out: &mut BytesMut) {
    // The cast is safe because names have at most 48 bytes, and the caller truncates addresses.
    out.put_u8(name.len() as u8);
    out.put_slice(name);
}

fn read_name<'a>(cursor: &mut Cursor<'a>, context: &'static str) -> Result<&'a str, DecodeError> {
    cursor.short_text(context)
}

fn put_uids(uids: &[Uid], out: &mut BytesMut) {
    out.put_u32(uids.len() as u32);
    uids.iter().for_each(|uid| out.put_slice(&uid.to_bytes()));
}

fn read_uids(cursor: &mut Cursor<'_>) -> Result<Vec<Uid>, DecodeError> {
    let count = read_count(cursor, "uids", Uid::LENGTH)?;
    (0..count).map(|_| Uid::read(cursor)).collect()
}

/// Reads an element count, and checks it against the limit and the remaining input so that the caller can
/// safely allocate for it.
fn read_count(
    cursor: &mut Cursor<'_>,
    context: &'static str,
    element_bytes: usize,
) -> Result<usize, DecodeError> {
    let at = cursor.clone();
    let count = cursor.u32(context)? as usize;
    if count > UIDS_MAX {
        return Err(
            at.error(context, DecodeErrorKind::TooLarge { found: count as u64, max: UIDS_MAX as u64 })
        );
    }
    if count * element_bytes > cursor.remaining() {
        let kind = DecodeErrorKind::Truncated { needed: count * element_bytes, left: cursor.remaining() };
        return Err(cursor.error(context, kind));
    }
    Ok(count)
}

fn read_fields(cursor: &mut Cursor<'_>) -> Result<Fields, DecodeError> {
    let rest = cursor.take("fields", cursor.remaining())?;
    Fields::from_bytes(rest)
}

/// Returns a required integer field, which may be encoded as an int or a long. Fails if the value does not
/// fit in `T`.
fn required_int<T: TryFrom<i64>>(
    fields: &Fields,
    context: &'static str,
    name: &str,
) -> Result<T, DecodeError> {
    let value =
        fields.long(name).or_else(|| fields.int(name).map(i64::from)).ok_or(missing_field(context))?;
    T::try_from(value).map_err(|_| missing_field(context))
}

/// Like `required_int`, but returns `None` if the field is absent.
fn optional_int<T: TryFrom<i64>>(
    fields: &Fields,
    context: &'static str,
    name: &str,
) -> Result<Option<T>, DecodeError> {
    fields.get(name).map(|_| required_int(fields, context, name)).transpose()
}

/// Returns an optional bytes field, which must have exactly `N` bytes.
fn optional_array<const N: usize>(
    fields: &Fields,
    context: &'static str,
    name: &str,
) -> Result<Option<[u8; N]>, DecodeError> {
    let read =
        |_| fields.bytes(name).and_then(|bytes| bytes[..].try_into().ok()).ok_or(missing_field(context));
    fields.get(name).map(read).transpose()
}

fn missing_field(context: &'static str) -> DecodeError {
    DecodeError { what: context, offset: 0, kind: DecodeErrorKind::Missing }
}

/// Truncates the text to at most `max` bytes, at a character boundary.
fn truncate(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}
