//! The requests and responses that gateways exchange when a device moves (exactly-once.md#moving-a-device),
//! and their encoding. `Area` acts on them. The caller handles the socket and authenticates the peer.
//!
//! The gateway that the device is leaving sends a list of requests, at most one per device, and receives a
//! list of responses.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};

use crate::fields::{Fields, Value, ValueRef};
use crate::frame::FRAME_BYTES_MAX;
use crate::frame::download::PAYLOAD_BYTES_MAX;
use crate::message::ENVELOPE_BYTES_MAX;
use crate::result::DeviceResult;
use crate::wire::Cursor;
use crate::{
    DecodeError, DecodeErrorKind, DeviceMessage, DeviceName, Incarnation, SessionId, StoreIdentity, Uid,
};

#[doc(hidden)]
pub use crate::released::peer::*;

/// The format version, which is the first byte of each request or response list.
const VERSION: u8 = 1;
const RECORD_FIELD: &str = "record";
const VERSION_FIELD: &str = "record_version";
const CHECKSUM_FIELD: &str = "record_checksum";
const RESULT_FIELD: &str = "record_result";
const CONTEXT: &str = "frame between gateways";
/// The maximum size of a refusal reason, an encoded put history or an encoded access state.
const SHORT_BYTES_MAX: usize = 16 * 1024;

/// Identifies a move of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MoveId {
    /// The move's number, which is one higher than that of the device's previous move.
    pub number: u32,
    /// The time at which the move was requested, later replaced by the time at which the device was frozen.
    /// It keeps ids distinct, because `number` restarts at 1 for a device that is removed and enrolled again.
    pub ordered_ms: u64,
}

/// A request about a device. `B` represents a message, either by its location in the store or by its
/// contents.
#[derive(Debug, Clone, PartialEq)]
pub enum Request<B = DeviceMessage> {
    /// Asks for the last batch that the receiver accepted.
    Ask,
    /// Starts moving the device to the receiver.
    Begin(MoveId),
    /// A batch number, one higher than the last, and the batch's messages in order. A flush is sent as an
    /// empty batch with the top bit of its number set.
    Batch(u64, Vec<(DeliveryState, B)>),
    /// Completes the move, so that the receiver serves the device. The state is `None` when the device is
    /// returned after an abandoned move, because the receiver has kept it.
    End(MoveId, Option<Box<Handover>>),
    /// Asks the receiver to return what it has received, unless the move has completed.
    Abandon(MoveId),
}

/// The delivery state that is transferred with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryState {
    /// The message's uid at the sending gateway.
    pub uid: Uid,
    /// The expiry time at the sending gateway, or 0 if the message never expires.
    pub expiry_ms: u64,
    /// The number of times the device has released the message.
    pub releases: u8,
    /// For a message in doubt, the uid under which the device may have stored it, and the time at which it
    /// became in doubt.
    pub doubt: Option<(Uid, u64)>,
}

/// The part of a message's delivery record that moves with it. It is a field of the envelope, which older gateways ignore.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MovedRecord {
    /// The device or group to which the message was sent.
    pub(crate) address: DeviceName,
    pub(crate) is_cancelled: bool,
    /// Whether the hub waits for this copy's outcome.
    pub(crate) awaits_summary: bool,
    /// Whether the message comes ahead of its time, so that the receiver must hold it.
    pub(crate) is_early: bool,
    /// Whether the copy was sent again after a failure.
    pub(crate) is_retry: bool,
    /// Whether the copy does not count towards the limits of its device and class.
    pub(crate) is_exempt: bool,
    /// The version of a retained message or rollout, with the index of the copy's wave.
    pub(crate) version: Option<(u64, Option<u8>)>,
    /// The checksum of that version's data.
    pub(crate) checksum: Option<u64>,
    /// The result that the device has reported before its confirmation.
    pub(crate) result: Option<DeviceResult>,
}

/// The records in a list of requests, by the uid of their message.
#[doc(hidden)]
pub type MovedRecords = BTreeMap<Uid, MovedRecord>;

/// The state of a device that a move transfers, apart from its messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    pub(crate) highest_incarnation: Incarnation,
    pub(crate) active_incarnation: Incarnation,
    pub(crate) last_session: SessionId,
    /// An upper bound on the session numbers that were ever assigned to the device.
    pub(crate) highest_session: SessionId,
    pub(crate) is_reset: bool,
    pub(crate) previous_stores: Vec<StoreIdentity>,
    pub(crate) tombstones: Vec<Uid>,
    pub(crate) put_histories: Vec<(Incarnation, Vec<u8>)>,
    pub(crate) access_state: Vec<u8>,
    /// The time at which the device was last seen, or 0 if it never was.
    pub(crate) last_seen_ms: u64,
    /// The encoded device id, MQTT or HTTP session and groups. If not empty, it is appended to END under a separate
    /// request type, so that other devices can still move to gateways that do not support it.
    pub(crate) encoded_session: Vec<u8>,
}

/// The response to a [`Request`]. It is sent only when the state that it reports is durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The response to `Ask` and `Batch`: the number and uids of the last accepted batch.
    Last(u64, Vec<Uid>),
    /// The move is in progress at the receiver.
    Begun,
    /// The move has completed at the receiver. In response to a flush, no messages remain to be forwarded.
    Ended,
    /// A response to `Abandon`: the receiver has no record of the move.
    NeverBegun,
    /// In response to `Abandon`, means that the receiver will return what it has received, as the next move.
    /// In response to a flush, means that messages are still being forwarded.
    Returning,
    /// The request had no effect for the given reason, and should be retried.
    Refused(String),
}

impl<B> Request<B> {
    /// Converts each message in the request with `convert`.
    pub fn try_map<C, E>(self, mut convert: impl FnMut(B) -> Result<C, E>) -> Result<Request<C>, E> {
        Ok(match self {
            Self::Ask => Request::Ask,
            Self::Begin(id) => Request::Begin(id),
            Self::End(id, handover) => Request::End(id, handover),
            Self::Abandon(id) => Request::Abandon(id),
            Self::Batch(number, messages) => {
                let messages = messages.into_iter().map(|(state, body)| Ok((state, convert(body)?)));
                Request::Batch(number, messages.collect::<Result<_, E>>()?)
            }
        })
    }
}

/// Encodes requests whose messages are given as envelope and payload.
pub fn encode_requests(requests: &[(DeviceName, Request<(Bytes, Bytes)>)]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_list(requests, &mut out, |(device, request), out| {
        out.put_u8(device.trimmed().len() as u8);
        out.put_slice(device.trimmed());
        match request {
            Request::Ask => out.put_u8(1),
            Request::Begin(id) => {
                out.put_u8(2);
                id.write(out);
            }
            Request::Batch(number, messages) => {
                out.put_u8(3);
                out.put_u64(*number);
                put_list(messages, out, |(state, (envelope, payload)), out| {
                    state.write(out);
                    put_length_prefixed(envelope, out);
                    put_length_prefixed(payload, out);
                });
            }
            Request::End(id, handover) => {
                let hosted =
                    handover.iter().map(|handover| &handover.encoded_session).find(|bytes| !bytes.is_empty());
                out.put_u8(if hosted.is_some() { 6 } else { 4 });
                id.write(out);
                put_list(handover, out, |handover, out| handover.write(out));
                hosted.inspect(|bytes| put_length_prefixed(bytes, out));
            }
            Request::Abandon(id) => {
                out.put_u8(5);
                id.write(out);
            }
        }
    });
    out
}

/// Decodes requests without copying their payloads.
pub fn decode_requests(bytes: &Bytes) -> Result<Vec<(DeviceName, Request)>, DecodeError> {
    decode_requests_with_records(bytes, &mut MovedRecords::new())
}

/// Like [`decode_requests`], and adds the records of the messages to `records`.
#[doc(hidden)]
pub fn decode_requests_with_records(
    bytes: &Bytes,
    records: &mut MovedRecords,
) -> Result<Vec<(DeviceName, Request)>, DecodeError> {
    let mut message = |cursor: &mut Cursor<'_>| {
        let state = DeliveryState::read(cursor)?;
        let envelope = cursor.length_prefixed(CONTEXT, ENVELOPE_BYTES_MAX)?;
        records.extend(MovedRecord::from_envelope(envelope).map(|record| (state.uid, record)));
        let payload = bytes.slice_ref(cursor.length_prefixed(CONTEXT, PAYLOAD_BYTES_MAX as usize)?);
        Ok((state, DeviceMessage::from_envelope(envelope, payload)?))
    };
    decode_versioned_list(bytes, |cursor| {
        let device = DeviceName::new(cursor.short_text(CONTEXT)?)
            .map_err(|_| cursor.error(CONTEXT, DecodeErrorKind::Name))?;
        let request = match cursor.u8(CONTEXT)? {
            1 => Request::Ask,
            2 => Request::Begin(MoveId::read(cursor)?),
            3 => Request::Batch(cursor.u64(CONTEXT)?, read_list(cursor, &mut message)?),
            code @ (4 | 6) => {
                let (id, mut handover) = (MoveId::read(cursor)?, read_list(cursor, Handover::read)?.pop());
                if let Some(handover) = handover.as_mut().filter(|_| code == 6) {
                    handover.encoded_session = cursor.length_prefixed(CONTEXT, FRAME_BYTES_MAX)?.to_vec();
                }
                Request::End(id, handover.map(Box::new))
            }
            5 => Request::Abandon(MoveId::read(cursor)?),
            found => return Err(cursor.error(CONTEXT, DecodeErrorKind::Code { found })),
        };
        Ok((device, request))
    })
}

/// Encodes responses, which must be in the order of their requests.
pub fn encode_responses(responses: &[Response]) -> Vec<u8> {
    let mut out = vec![VERSION];
    put_list(responses, &mut out, |response, out| match response {
        Response::Last(number, uids) => {
            out.put_u8(1);
            out.put_u64(*number);
            put_uids(uids, out);
        }
        Response::Begun => out.put_u8(2),
        Response::Ended => out.put_u8(3),
        Response::NeverBegun => out.put_u8(4),
        Response::Returning => out.put_u8(5),
        Response::Refused(reason) => {
            out.put_u8(6);
            put_length_prefixed(reason.as_bytes(), out);
        }
    });
    out
}

/// Decodes responses.
pub fn decode_responses(bytes: &[u8]) -> Result<Vec<Response>, DecodeError> {
    decode_versioned_list(bytes, |cursor| {
        Ok(match cursor.u8(CONTEXT)? {
            1 => Response::Last(cursor.u64(CONTEXT)?, read_list(cursor, Uid::read)?),
            2 => Response::Begun,
            3 => Response::Ended,
            4 => Response::NeverBegun,
            5 => Response::Returning,
            6 => Response::Refused(
                String::from_utf8_lossy(cursor.length_prefixed(CONTEXT, SHORT_BYTES_MAX)?).into_owned(),
            ),
            found => return Err(cursor.error(CONTEXT, DecodeErrorKind::Code { found })),
        })
    })
}

impl MovedRecord {
    /// Returns an envelope with the record added, unless that would be too long.
    pub fn add_to(self, envelope: Bytes) -> Bytes {
        let flags = u8::from(self.is_cancelled)
            | u8::from(self.awaits_summary) << 1
            | u8::from(self.is_early) << 2
            | u8::from(self.is_retry) << 3
            | u8::from(self.is_exempt) << 4;
        let value = Value::Bytes([&[flags], self.address.trimmed()].concat().into());
        let Ok(mut fields) = Fields::from_bytes(&envelope) else { return envelope };
        if let Some((version, wave)) = self.version {
            _ = fields
                .set(VERSION_FIELD, Value::Bytes(version.to_be_bytes().into_iter().chain(wave).collect()));
        }
        if let Some(checksum) = self.checksum {
            _ = fields.set(CHECKSUM_FIELD, Value::Bytes(checksum.to_be_bytes().into_iter().collect()));
        }
        if let Some(result) = self.result {
            _ = fields.set(RESULT_FIELD, Value::Bytes(result.to_string().into()));
        }
        let extended = fields.set(RECORD_FIELD, value).map(|()| fields.to_bytes());
        extended.ok().filter(|extended| extended.len() <= ENVELOPE_BYTES_MAX).unwrap_or(envelope)
    }

    fn from_envelope(envelope: &[u8]) -> Option<Self> {
        let mut found = None;
        let mut version = None;
        let mut checksum = None;
        let mut result = None;
        let visit = Fields::visit(envelope, |name, value| {
            match (name, value) {
                (RECORD_FIELD, ValueRef::Bytes([flags, address @ ..])) => {
                    found = DeviceName::from_stored(address).map(|address| (address, *flags));
                }
                (VERSION_FIELD, ValueRef::Bytes(bytes)) => {
                    version = bytes
                        .split_first_chunk()
                        .map(|(number, wave)| (u64::from_be_bytes(*number), wave.first().copied()));
                }
                (CHECKSUM_FIELD, ValueRef::Bytes(bytes)) => {
                    checksum = bytes.try_into().ok().map(u64::from_be_bytes);
                }
                (RESULT_FIELD, ValueRef::Bytes(bytes)) => result = DeviceResult::parse(bytes).ok(),
                _ => {}
            }
            Ok(())
        });
        let (address, flags) = visit.ok().and(found)?;
        Some(Self {
            address,
            is_cancelled: flags & 1 != 0,
            awaits_summary: flags & 2 != 0,
            is_early: flags & 4 != 0,
            is_retry: flags & 8 != 0,
            is_exempt: flags & 16 != 0,
            version,
            checksum,
            result,
        })
    }
}

impl MoveId {
    pub(crate) fn next(self) -> Self {
        Self { number: self.number.wrapping_add(1), ..self }
    }

    pub(crate) fn previous(self) -> Self {
        Self { number: self.number.wrapping_sub(1), ..self }
    }

    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.put_u32(self.number);
        out.put_u64(self.ordered_ms);
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self { number: cursor.u32(CONTEXT)?, ordered_ms: cursor.u64(CONTEXT)? })
    }
}

impl DeliveryState {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_slice(&self.uid.to_bytes());
        out.put_u64(self.expiry_ms);
        out.put_u8(self.releases);
        put_list(self.doubt, out, |(uid, since_ms), out| {
            out.put_slice(&uid.to_bytes());
            out.put_u64(since_ms);
        });
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            uid: Uid::read(cursor)?,
            expiry_ms: cursor.u64(CONTEXT)?,
            releases: cursor.u8(CONTEXT)?,
            doubt: read_list(cursor, |cursor| Ok((Uid::read(cursor)?, cursor.u64(CONTEXT)?)))?.pop(),
        })
    }
}

impl Handover {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u32(self.highest_incarnation.0);
        out.put_u32(self.active_incarnation.0);
        out.put_u64(self.last_session.0);
        out.put_u64(self.highest_session.0);
        out.put_u8(self.is_reset.into());
        put_list(&self.previous_stores, out, |identity, out| out.put_slice(&identity.0));
        put_uids(&self.tombstones, out);
        put_list(&self.put_histories, out, |(incarnation, history), out| {
            out.put_u32(incarnation.0);
            put_length_prefixed(history, out);
        });
        put_length_prefixed(&self.access_state, out);
        out.put_u64(self.last_seen_ms);
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let read_short_bytes =
            |cursor: &mut Cursor<'_>| cursor.length_prefixed(CONTEXT, SHORT_BYTES_MAX).map(<[u8]>::to_vec);
        Ok(Self {
            highest_incarnation: Incarnation(cursor.u32(CONTEXT)?),
            active_incarnation: Incarnation(cursor.u32(CONTEXT)?),
            last_session: SessionId(cursor.u64(CONTEXT)?),
            highest_session: SessionId(cursor.u64(CONTEXT)?),
            is_reset: cursor.u8(CONTEXT)? != 0,
            previous_stores: read_list(cursor, |cursor| cursor.array(CONTEXT).map(StoreIdentity))?,
            tombstones: read_list(cursor, Uid::read)?,
            put_histories: read_list(cursor, |cursor| {
                Ok((Incarnation(cursor.u32(CONTEXT)?), read_short_bytes(cursor)?))
            })?,
            access_state: read_short_bytes(cursor)?,
            last_seen_ms: cursor.u64(CONTEXT)?,
            encoded_session: Vec::new(),
        })
    }
}

/// Writes a u32 count followed by the items. An optional value is written as a list of at most one item.
pub(crate) fn put_list<T>(
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    out: &mut Vec<u8>,
    write: impl Fn(T, &mut Vec<u8>),
) {
    let items = items.into_iter();
    out.put_u32(items.len() as u32);
    items.for_each(|item| write(item, out));
}

/// Reads a list written by `put_list`. The count is untrusted, so nothing is preallocated, and a false count
/// fails at the end of the input.
pub(crate) fn read_list<'a, T>(
    cursor: &mut Cursor<'a>,
    mut read: impl FnMut(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..cursor.u32(CONTEXT)?).map(|_| read(cursor)).collect()
}

pub(crate) fn put_uids(uids: &[Uid], out: &mut Vec<u8>) {
    put_list(uids, out, |uid, out| out.put_slice(&uid.to_bytes()));
}

pub(crate) fn put_length_prefixed(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn decode_versioned_list<'a, T>(
    bytes: &'a [u8],
    read: impl FnMut(&mut Cursor<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let mut cursor = Cursor::new(bytes);
    let found = cursor.u8(CONTEXT)?;
    if found != VERSION {
        return Err(cursor.error("version of the link between gateways", DecodeErrorKind::Code { found }));
    }
    let items = read_list(&mut cursor, read)?;
    cursor.finish(CONTEXT)?;
    Ok(items)
}
