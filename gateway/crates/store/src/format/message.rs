//! Encodes and decodes the content of message records, both plain and compact
//! (disk-format.md#compact-messages).
//!
//! A compact record divides the body into a prefix and a *tail*. The envelope and the prefix form the *front*,
//! which may be compressed. The tail is never compressed, so that a later record can refer to it.

use bytes::Bytes;

use super::record::{self, MESSAGE_HEAD, RecordHeader};
use super::{Cursor, WriteLittleEndian};
use crate::planted::{Bug, is_injected};
use crate::{Location, MessagePlacement, NewMessage};

/// The length of a compact record's head, and of its footer entry.
pub(crate) const COMPACT_HEAD: u64 = 84;
/// The kind byte of a compact record.
pub(crate) const COMPACT_KIND: u8 = 7;
/// The length of a body file reference.
pub(super) const BODY_FILE_REF: u64 = 24;

pub(super) const PERSISTENT: u8 = 1;
/// The flag for a message whose body ends in a body file. The record then ends with a reference to that file.
pub(super) const IN_FILE: u8 = 2;
/// The flag for a compact record whose front is an LZ4 block.
const PACKED: u8 = 4;
/// The length of the checksum that takes the place of a shared tail.
const TAIL_CHECKSUM: usize = 4;
/// The offset of the distance in a compact record.
const DISTANCE_AT: usize = 80;
/// The highest compression ratio of an LZ4 block.
const EXPANSION_MAX: usize = 255;

/// The fields that a compact record adds to the head of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CompactFields {
    pub(super) body_length: u32,
    tail_length: u32,
    /// The distance back to a shared tail, or 0 if the record holds its tail.
    distance: u32,
}

impl CompactFields {
    pub(super) fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let fields = Self { body_length: cursor.u32()?, tail_length: cursor.u32()?, distance: cursor.u32()? };
        (fields.tail_length <= fields.body_length).then_some(fields)
    }
}

/// The place of a message's tail in its segment. All records that share a tail have the same `end`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tail {
    /// The offset at which the tail, and the record that holds it, ends.
    pub(crate) end: u32,
    pub(crate) length: u32,
}

impl Tail {
    pub(crate) fn offset(self) -> u32 {
        self.end - self.length
    }
}

/// A reference to a tail that an earlier record holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SharedTail {
    pub(crate) place: Tail,
    pub(crate) checksum: u32,
}

impl SharedTail {
    /// Returns whether `bytes`, which were read from the tail's place, are intact.
    pub(crate) fn verifies(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.place.length as usize
            && (crc32fast::hash(bytes) == self.checksum || is_injected(Bug::SharedTailUnchecked))
    }
}

impl RecordHeader {
    /// Returns whether this is a message whose tail is in an earlier record.
    pub(crate) fn shares_tail(&self) -> bool {
        self.compact.is_some_and(|fields| fields.distance != 0)
    }

    /// Returns the place of the tail of the message at `offset`, whether it holds or shares it. Returns `None`
    /// for other records, for a message with a body file, and for inconsistent lengths.
    pub(crate) fn tail(&self, offset: u32) -> Option<Tail> {
        let location = Location { offset, ..Location::default() };
        let entry = self.index_entry(location).filter(|_| !self.has_file())?;
        let length = self.compact.map_or(entry.body_length, |fields| fields.tail_length);
        let end = match self.compact.filter(|_| self.shares_tail()) {
            Some(fields) => {
                offset.checked_sub(fields.distance)?.checked_add(length).filter(|end| *end <= offset)
            }
            None => offset.checked_add(self.length).filter(|_| length <= self.length),
        };
        Some(Tail { end: end?, length })
    }
}

/// The way in which a message is written as a compact record.
#[derive(Debug, Clone)]
pub(crate) struct CompactForm {
    tail_length: u32,
    packed_front: Option<Vec<u8>>,
    shared: Option<SharedTail>,
}

impl CompactForm {
    /// Returns the form of a message that holds its tail, with the envelope and `prefix_length` bytes of the body
    /// compressed. Returns `None` if a plain record would be no longer.
    pub(crate) fn packed(message: &NewMessage, prefix_length: usize) -> Option<Self> {
        let (prefix, tail) = message.body.split_at(prefix_length.min(message.body.len()));
        let packed_front = Some(pack(&message.envelope, prefix)?);
        Some(Self { tail_length: tail.len() as u32, packed_front, shared: None })
    }

    /// Returns the form of a message whose body ends with `tail`.
    pub(crate) fn sharing(message: &NewMessage, tail: SharedTail, should_pack: bool) -> Self {
        let prefix = &message.body[..message.body.len() - tail.place.length as usize];
        let packed_front = should_pack.then(|| pack(&message.envelope, prefix)).flatten();
        Self { tail_length: tail.place.length, packed_front, shared: Some(tail) }
    }

    pub(crate) fn shares_tail(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns the encoded length of `message` in this form.
    pub(crate) fn record_length(&self, message: &NewMessage) -> u64 {
        let tail = self.tail_length as usize;
        let front = message.envelope.len() + message.body.len() - tail;
        let front = self.packed_front.as_ref().map_or(front, Vec::len);
        COMPACT_HEAD + (front + if self.shared.is_some() { TAIL_CHECKSUM } else { tail }) as u64
    }
}

/// Compresses a front. Returns `None` unless that saves more than the longer head and footer entry cost.
fn pack(envelope: &[u8], prefix: &[u8]) -> Option<Vec<u8>> {
    let front = [envelope, prefix].concat();
    // `compress` would reallocate the result to its length, although that lives only until the batch is written.
    let mut packed = vec![0; lz4_flex::block::get_maximum_output_size(front.len())];
    let length = lz4_flex::block::compress_into(&front, &mut packed).ok()?;
    packed.truncate(length);
    let overhead = 2 * (COMPACT_HEAD - MESSAGE_HEAD) as usize;
    (packed.len() + overhead < envelope.len() + prefix.len()).then_some(packed)
}

/// Returns the place of the tail of a message that is written at `offset`, or `None` if it has a body file.
pub(crate) fn planned_tail(message: &NewMessage, form: Option<&CompactForm>, offset: u32) -> Option<Tail> {
    let (record_length, length) = match form {
        Some(CompactForm { shared: Some(tail), .. }) => return Some(tail.place),
        Some(form) => (form.record_length(message), form.tail_length),
        None if message.file.is_some() => return None,
        None => (plain_length(message), message.body.len() as u32),
    };
    Some(Tail { end: u32::try_from(u64::from(offset) + record_length).ok()?, length })
}

/// Returns the encoded length of a plain message record.
pub(crate) fn plain_length(message: &NewMessage) -> u64 {
    let file_ref = if message.file.is_some() { BODY_FILE_REF } else { 0 };
    MESSAGE_HEAD + message.envelope.len() as u64 + inline_body(message).len() as u64 + file_ref
}

/// Returns the part of the body that is stored in the record rather than in a body file.
pub(crate) fn inline_body(message: &NewMessage) -> &[u8] {
    let in_file = message.file.as_ref().map_or(0, |file| file.reference.length as usize);
    &message.body[..message.body.len().saturating_sub(in_file)]
}

/// Appends a message record to `out`. It is a plain record unless it has a `form`.
pub(crate) fn write(
    out: &mut Vec<u8>,
    stored: &MessagePlacement,
    message: &NewMessage,
    form: Option<&CompactForm>,
) {
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = flag(message.persistent, PERSISTENT)
        | flag(message.file.is_some(), IN_FILE)
        | flag(form.is_some_and(|form| form.packed_front.is_some()), PACKED);
    let kind = if form.is_some() { COMPACT_KIND } else { record::Kind::Message as u8 };
    let at = record::begin_record(out, kind, flags, message.priority, message.envelope.len(), message.unit);
    let [first_tag, second_tag] = message.tags;
    for number in
        [stored.id.as_u64(), message.owner.0, stored.order, message.expiry_ms, first_tag, second_tag]
    {
        out.put_u64(number);
    }
    match form {
        Some(form) => write_compact_content(out, stored.place.offset, message, form),
        None => write_plain_content(out, message),
    }
    record::finish_record(out, at);
}

fn write_plain_content(out: &mut Vec<u8>, message: &NewMessage) {
    out.extend_from_slice(&message.envelope);
    out.extend_from_slice(inline_body(message));
    if let Some(file) = &message.file {
        out.put_u64(file.reference.number);
        out.put_u64(file.reference.length);
        out.put_u32(file.reference.checksum);
        out.put_u32(0);
    }
}

fn write_compact_content(out: &mut Vec<u8>, offset: u32, message: &NewMessage, form: &CompactForm) {
    let (prefix, tail) = message.body.split_at(message.body.len() - form.tail_length as usize);
    out.put_u32(message.body.len() as u32);
    out.put_u32(form.tail_length);
    out.put_u32(form.shared.map_or(0, |shared| offset.wrapping_sub(shared.place.offset())));
    match &form.packed_front {
        Some(packed) => out.extend_from_slice(packed),
        None => {
            out.extend_from_slice(&message.envelope);
            out.extend_from_slice(prefix);
        }
    }
    match form.shared {
        Some(shared) => out.put_u32(shared.checksum),
        None => out.extend_from_slice(tail),
    }
}

/// Returns the reference in a verified record at `offset`, if it is a message with a valid shared tail.
pub(crate) fn shared_tail(record: &[u8], offset: u32) -> Option<SharedTail> {
    let place = record::head(record).filter(RecordHeader::shares_tail)?.tail(offset)?;
    let checksum = u32::from_le_bytes(*record.get(COMPACT_HEAD as usize..)?.last_chunk()?);
    Some(SharedTail { place, checksum })
}

/// Returns a copy of a record with a shared tail, which refers to a tail at another `distance`.
pub(super) fn with_distance(record: &[u8], distance: u32) -> Vec<u8> {
    let mut copy = record.to_vec();
    copy[DISTANCE_AT..COMPACT_HEAD as usize].copy_from_slice(&distance.to_le_bytes());
    record::finish_record(&mut copy, 0);
    copy
}

/// Returns a copy of a record with a shared tail, which holds that `tail` itself.
pub(super) fn with_own_tail(record: &[u8], tail: &[u8]) -> Vec<u8> {
    let mut copy = [&record[..record.len() - TAIL_CHECKSUM], tail].concat();
    copy[DISTANCE_AT..COMPACT_HEAD as usize].fill(0);
    record::finish_record(&mut copy, 0);
    copy
}

/// The bytes that a message record holds.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) envelope: Bytes,
    prefix: Bytes,
    /// The tail, unless it is shared. For a message with a body file, the part of the body before the file.
    own_tail: Bytes,
    /// The tail that an earlier record holds.
    pub(crate) shared: Option<SharedTail>,
}

impl Content {
    /// Decodes a verified message record at `offset`. Returns `None` if it is malformed.
    pub(crate) fn decode(record: &Bytes, head: &RecordHeader, offset: u32) -> Option<Self> {
        let entry = head.index_entry(Location::default())?;
        let envelope_length = entry.envelope_length as usize;
        let Some(fields) = head.compact else {
            let body_at = MESSAGE_HEAD as usize + envelope_length;
            let envelope = record.slice(MESSAGE_HEAD as usize..body_at);
            let own_tail = record.slice(body_at..body_at + entry.body_length as usize);
            return Some(Self { envelope, prefix: Bytes::new(), own_tail, shared: None });
        };
        let shared = if head.shares_tail() { Some(shared_tail(record, offset)?) } else { None };
        let after_front = if shared.is_some() { TAIL_CHECKSUM } else { fields.tail_length as usize };
        let front_end = record.len().checked_sub(after_front).filter(|end| *end >= COMPACT_HEAD as usize)?;
        let front_length = envelope_length.checked_add((fields.body_length - fields.tail_length) as usize)?;
        let mut front = record.slice(COMPACT_HEAD as usize..front_end);
        if head.flags & PACKED != 0 && front_length <= front.len().saturating_mul(EXPANSION_MAX) {
            front = lz4_flex::block::decompress(&front, front_length).ok()?.into();
        }
        let own_tail = if shared.is_some() { Bytes::new() } else { record.slice(front_end..) };
        (front.len() == front_length).then(|| {
            let prefix = front.split_off(envelope_length);
            Self { envelope: front, prefix, own_tail, shared }
        })
    }

    /// Returns the whole body. `rest` is the shared tail or the content of the body file, and otherwise empty.
    pub(crate) fn body(&self, rest: Bytes) -> Bytes {
        let Self { prefix, own_tail, .. } = self;
        if prefix.is_empty() && rest.is_empty() {
            own_tail.clone()
        } else if own_tail.is_empty() && (prefix.is_empty() || is_injected(Bug::PrefixDropped)) {
            rest
        } else {
            [&prefix[..], own_tail, &rest].concat().into()
        }
    }
}
