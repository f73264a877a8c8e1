//! The records of a device's store, and their encoding in an append-only file.
//!
//! Each record has a u32 length and a CRC-32, both of which cover the u8 type and the body that follow.
//! Integers are big-endian. Reading stops at a torn record.

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{QMgrName, QName};

use super::state::OutboxPut;
use crate::frame::Refusal;
use crate::frame::download::PAYLOAD_BYTES_MAX;
use crate::message::ENVELOPE_BYTES_MAX;
use crate::wire::{Cursor, DecodeErrorKind};
use crate::{DecodeError, Incarnation, Sequence, SessionId, StoreIdentity, Uid};

/// The size of the length and checksum.
const HEAD_BYTES: usize = 8;

/// A change of the device's durable state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeviceRecord {
    /// Type 1: RESUME will be sent with this incarnation and session.
    Resuming {
        /// The incarnation from WELCOME.
        incarnation: Incarnation,
        /// The session from WELCOME.
        session: SessionId,
    },
    /// Type 2: a message is stored, and its confirm is not acknowledged yet. The envelope and payload are
    /// empty if stored elsewhere.
    Noted {
        /// The message's unique id.
        uid: Uid,
        /// The encoded message without its payload.
        envelope: Bytes,
        /// The payload.
        payload: Bytes,
    },
    /// Type 3: the confirms of these messages were acknowledged.
    Forgotten(Vec<Uid>),
    /// Type 4: a message is refused, and the refusal is not acknowledged yet.
    Refused {
        /// The message's unique id.
        uid: Uid,
        /// The kind of refusal.
        refusal: Refusal,
    },
    /// Type 5: a refusal was acknowledged.
    RefusalAnswered {
        /// The message's unique id.
        uid: Uid,
    },
    /// Type 6: a put is added to the outbox.
    Put {
        /// The put's sequence number.
        sequence: Sequence,
        /// The message and its destination.
        put: OutboxPut,
    },
    /// Type 7: a put has an outcome.
    PutDecided {
        /// The put's sequence number.
        sequence: Sequence,
    },
    /// Type 8: later puts have at least this sequence number.
    NextSequence(Sequence),
    /// Type 9: the identity of the gateway store that assigned the incarnation.
    Giver(StoreIdentity),
    /// Type 10: the address from a REDIRECT, or `None` if it no longer applies.
    Address(Option<String>),
}

impl DeviceRecord {
    /// Appends the encoded record.
    pub fn encode(&self, out: &mut BytesMut) {
        let start = out.len();
        out.put_bytes(0, HEAD_BYTES);
        self.encode_body(out);
        let body = start + HEAD_BYTES;
        let length = (out.len() - body) as u32;
        let checksum = crc32fast::hash(&out[body..]);
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
        out[start + 4..body].copy_from_slice(&checksum.to_be_bytes());
    }

    fn encode_body(&self, out: &mut BytesMut) {
        match self {
            Self::Resuming { incarnation, session } => {
                out.put_u8(1);
                out.put_u32(incarnation.0);
                out.put_u64(session.0);
            }
            Self::Noted { uid, envelope, payload } => {
                out.put_u8(2);
                out.put_slice(&uid.to_bytes());
                put_message(out, envelope, payload);
            }
            Self::Forgotten(uids) => {
                out.put_u8(3);
                uids.iter().for_each(|uid| out.put_slice(&uid.to_bytes()));
            }
            Self::Refused { uid, refusal } => {
                out.put_u8(4);
                out.put_slice(&uid.to_bytes());
                let (kind, detail) = refusal.to_parts();
                out.put_u8(kind);
                out.put_u32(detail);
            }
            Self::RefusalAnswered { uid } => {
                out.put_u8(5);
                out.put_slice(&uid.to_bytes());
            }
            Self::Put { sequence, put } => {
                out.put_u8(6);
                out.put_u64(sequence.0);
                out.put_slice(put.queue.0.as_bytes());
                out.put_slice(put.queue_manager.0.as_bytes());
                put_message(out, &put.envelope, &put.payload);
            }
            Self::PutDecided { sequence } => {
                out.put_u8(7);
                out.put_u64(sequence.0);
            }
            Self::Giver(issuer) => {
                out.put_u8(9);
                out.put_slice(&issuer.0);
            }
            Self::Address(address) => {
                out.put_u8(10);
                out.put_slice(address.as_deref().unwrap_or_default().as_bytes());
            }
            Self::NextSequence(sequence) => {
                out.put_u8(8);
                out.put_u64(sequence.0);
            }
        }
    }

    fn decode_body(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "device record";
        let mut cursor = Cursor::new(bytes);
        let record = match cursor.u8(WHAT)? {
            1 => Self::Resuming {
                incarnation: Incarnation(cursor.u32(WHAT)?),
                session: SessionId(cursor.u64(WHAT)?),
            },
            2 => {
                let uid = Uid::read(&mut cursor)?;
                let (envelope, payload) = read_message(&mut cursor)?;
                Self::Noted { uid, envelope, payload }
            }
            3 => {
                let mut uids = Vec::new();
                while cursor.remaining() > 0 {
                    uids.push(Uid::read(&mut cursor)?);
                }
                Self::Forgotten(uids)
            }
            4 => {
                let uid = Uid::read(&mut cursor)?;
                let kind = cursor.u8(WHAT)?;
                let refusal = Refusal::from_parts(kind, cursor.u32(WHAT)?);
                let refusal = refusal.ok_or(cursor.error(WHAT, DecodeErrorKind::Code { found: kind }))?;
                Self::Refused { uid, refusal }
            }
            5 => Self::RefusalAnswered { uid: Uid::read(&mut cursor)? },
            6 => {
                let sequence = Sequence(cursor.u64(WHAT)?);
                let queue = QName(mq_wire::Chars::from_bytes(cursor.array(WHAT)?));
                let queue_manager = QMgrName(mq_wire::Chars::from_bytes(cursor.array(WHAT)?));
                let (envelope, payload) = read_message(&mut cursor)?;
                Self::Put { sequence, put: OutboxPut { queue, queue_manager, envelope, payload } }
            }
            7 => Self::PutDecided { sequence: Sequence(cursor.u64(WHAT)?) },
            8 => Self::NextSequence(Sequence(cursor.u64(WHAT)?)),
            9 => Self::Giver(StoreIdentity(cursor.array(WHAT)?)),
            10 => {
                let address = String::from_utf8_lossy(cursor.take(WHAT, cursor.remaining())?);
                Self::Address((!address.is_empty()).then(|| address.into_owned()))
            }
            found => return Err(cursor.error(WHAT, DecodeErrorKind::Code { found })),
        };
        cursor.finish(WHAT)?;
        Ok(record)
    }
}

/// Iterates over the records of a file, stopping at the first incomplete one.
#[derive(Debug)]
pub struct Records<'a> {
    bytes: &'a [u8],
    valid: usize,
}

impl<'a> Records<'a> {
    /// Creates an iterator over the records in these bytes.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, valid: 0 }
    }

    /// Returns the length of the records read so far. Truncate the file there before appending.
    pub fn valid_bytes(&self) -> usize {
        self.valid
    }
}

impl Iterator for Records<'_> {
    type Item = DeviceRecord;

    fn next(&mut self) -> Option<DeviceRecord> {
        let mut cursor = Cursor::new(&self.bytes[self.valid..]);
        let length = cursor.u32("record").ok()? as usize;
        let checksum = cursor.u32("record").ok()?;
        // No record is ever this long, so the data is corrupt.
        if length > PAYLOAD_BYTES_MAX as usize + ENVELOPE_BYTES_MAX + 1024 {
            return None;
        }
        let body = cursor.take("record", length).ok()?;
        if crc32fast::hash(body) != checksum {
            return None;
        }
        let record = DeviceRecord::decode_body(body).ok()?;
        self.valid += cursor.position();
        Some(record)
    }
}

fn put_message(out: &mut BytesMut, envelope: &Bytes, payload: &Bytes) {
    out.put_u32(envelope.len() as u32);
    out.put_slice(envelope);
    out.put_slice(payload);
}

fn read_message(cursor: &mut Cursor<'_>) -> Result<(Bytes, Bytes), DecodeError> {
    let envelope = Bytes::copy_from_slice(cursor.length_prefixed("record.envelope", ENVELOPE_BYTES_MAX)?);
    let payload = Bytes::copy_from_slice(cursor.take("record.payload", cursor.remaining())?);
    Ok((envelope, payload))
}
