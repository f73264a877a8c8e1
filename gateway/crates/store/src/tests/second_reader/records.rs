//! Parses records (see "Records" in disk-format.md). The `state` module applies them.
//!
//! Interpretation: flags, counts and lengths that the format does not define are damage, and are never
//! skipped.

use super::lz4;
use super::raw::{Cursor, crc32};
use super::references::Line;
use super::segments::JournalOffset;

pub(super) const MESSAGE: u8 = 1;
const KEYED: u8 = 2;
const COMMIT: u8 = 3;
const BACK_OUT: u8 = 4;
const PREPARE: u8 = 5;
pub(super) const MOVED: u8 = 6;
pub(super) const COMPACT: u8 = 7;

const PERSISTENT: u8 = 1;
pub(super) const IN_FILE: u8 = 2;
const PACKED: u8 = 4;

const ANY: &[u8] = &[MESSAGE, KEYED, COMMIT, BACK_OUT, PREPARE, MOVED, COMPACT];
const WITHIN_COMMIT: &[u8] = &[KEYED];
const WITHIN_MOVED: &[u8] = &[MESSAGE, COMPACT, KEYED, PREPARE];

#[derive(Debug, Clone)]
pub(super) struct Record<'a> {
    pub(super) line: Line<'a>,
    pub(super) unit: u64,
    pub(super) content: Content<'a>,
}

#[derive(Debug, Clone)]
pub(super) enum Content<'a> {
    Message(MessageRecord),
    /// Sets a key, or removes it if `value` is `None`.
    Keyed {
        key: &'a [u8],
        value: Option<&'a [u8]>,
    },
    Commit {
        deletions: Vec<u64>,
        changes: Vec<Record<'a>>,
    },
    BackOut,
    Prepare(PrepareRecord<'a>),
    Moved {
        copies: Vec<Record<'a>>,
    },
}

#[derive(Debug, Clone)]
pub(super) struct MessageRecord {
    pub(super) location: JournalOffset,
    pub(super) id: u64,
    pub(super) owner: u64,
    pub(super) order: u64,
    pub(super) priority: u8,
    pub(super) persistent: bool,
    pub(super) expiry_ms: u64,
    pub(super) tags: [u64; 2],
    pub(super) envelope: Vec<u8>,
    /// The part of the body that is stored in the record.
    pub(super) body: Vec<u8>,
    pub(super) body_file: Option<BodyFileRef>,
    pub(super) shared_tail: Option<SharedTail>,
}

/// A reference to the tail of a body in an earlier record of the same segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct SharedTail {
    pub(super) distance: u32,
    pub(super) length: u32,
    pub(super) checksum: u32,
}

/// A reference to the body file that holds the tail of a body.
#[derive(Debug, Clone, Copy)]
pub(super) struct BodyFileRef {
    pub(super) number: u64,
    pub(super) length: u64,
    pub(super) checksum: u32,
}

#[derive(Debug, Clone)]
pub(super) struct PrepareRecord<'a> {
    pub(super) deletions: Vec<u64>,
    pub(super) note: &'a [u8],
}

/// The description and location of an invalid record.
#[derive(Debug)]
pub(super) struct Fault {
    pub(super) location: JournalOffset,
    pub(super) description: String,
}

impl<'a> Record<'a> {
    /// Returns the nested records, whose numbers follow this record's own.
    pub(super) fn nested(&self) -> &[Record<'a>] {
        match &self.content {
            Content::Commit { changes, .. } => changes,
            Content::Moved { copies } => copies,
            _ => &[],
        }
    }

    /// Returns the record followed by its nested records, in record number order.
    pub(super) fn flattened(self) -> impl Iterator<Item = Record<'a>> {
        let nested = self.nested().to_vec();
        std::iter::once(self).chain(nested)
    }
}

/// Parses all records of a payload that begins at `location`.
pub(super) fn parse_all(payload: &[u8], location: JournalOffset) -> Result<Vec<Record<'_>>, Fault> {
    parse_sequence(&mut Cursor::new(payload), location, None, ANY)
}

/// Parses exactly one record, which must fill `bytes`.
pub(super) fn parse_one(bytes: &[u8], location: JournalOffset) -> Result<Record<'_>, Fault> {
    let mut cursor = Cursor::new(bytes);
    let record = parse_next(&mut cursor, location, ANY)?;
    match cursor.rest {
        [] => Ok(record),
        _ => fault(location, "unexpected bytes follow the record"),
    }
}

/// Parses records up to the end of the cursor. If `count` is given, their number must match it.
fn parse_sequence<'a>(
    cursor: &mut Cursor<'a>,
    location: JournalOffset,
    count: Option<u32>,
    allowed: &[u8],
) -> Result<Vec<Record<'a>>, Fault> {
    let total = cursor.rest.len();
    let mut records = Vec::new();
    let mut at = location;
    while !cursor.rest.is_empty() {
        records.push(parse_next(cursor, at, allowed)?);
        let consumed = u32::try_from(total - cursor.rest.len()).unwrap_or(u32::MAX);
        at = location.plus(consumed);
    }
    match count {
        Some(count) if u32::try_from(records.len()) != Ok(count) => {
            fault(location, "the number of nested records does not match the count")
        }
        _ => Ok(records),
    }
}

fn parse_next<'a>(
    cursor: &mut Cursor<'a>,
    location: JournalOffset,
    allowed: &[u8],
) -> Result<Record<'a>, Fault> {
    let mut ahead = *cursor;
    let bytes = ahead.u32().and_then(|length| cursor.take_bytes(length));
    let Some(bytes) = bytes.filter(|bytes| bytes.len() >= 24) else {
        return fault(location, "the length of a record is impossible");
    };
    let mut head = Cursor::new(bytes);
    let checksum = head.take(4).and_then(|_| head.u32());
    if checksum != Some(crc32(head.rest)) {
        return fault(location, "the checksum of a record is wrong");
    }
    // Check the kind before parsing, so that records cannot nest recursively.
    let kind = head.byte().unwrap_or_default();
    if !allowed.contains(&kind) {
        return fault(location, "a record of a kind that does not belong here");
    }
    let line = Line { location, length: u32::try_from(bytes.len()).unwrap_or(u32::MAX), bytes: &bytes[8..] };
    match parse(kind, head, line) {
        Some(record) => record,
        None => fault(location, "the parts of a record do not fit into it"),
    }
}

/// Parses a record from its flags onwards. Returns `None` if its parts do not fit its length.
fn parse<'a>(kind: u8, mut cursor: Cursor<'a>, line: Line<'a>) -> Option<Result<Record<'a>, Fault>> {
    let location = line.location;
    let (flags, priority, _zero) = (cursor.byte()?, cursor.byte()?, cursor.byte()?);
    let (count, unit) = (cursor.u32()?, cursor.u64()?);
    let known_flags = match kind {
        MESSAGE => PERSISTENT | IN_FILE,
        COMPACT => PERSISTENT | PACKED,
        KEYED => 1,
        _ => 0,
    };
    if flags & !known_flags != 0 {
        return Some(fault(location, "a record with flags that are not known"));
    }
    let content = match kind {
        MESSAGE | COMPACT => {
            let mut message = parse_message_head(&mut cursor, location, flags, priority)?;
            let parse_rest = if kind == COMPACT { parse_compact_rest } else { parse_plain_rest };
            parse_rest(&mut message, cursor, flags, count)?;
            Content::Message(message)
        }
        KEYED => {
            let key = cursor.take_bytes(count)?;
            Content::Keyed { key, value: (flags == 1).then_some(cursor.rest) }
        }
        COMMIT => {
            let (changes, _zero) = (cursor.u32()?, cursor.u32()?);
            let deletions = cursor.ids(count)?;
            let at = location.plus(32).plus(count.saturating_mul(8));
            match parse_sequence(&mut cursor, at, Some(changes), WITHIN_COMMIT) {
                Ok(changes) if changes.iter().any(|change| change.unit != 0) => {
                    return Some(fault(location, "a change within a commit has a unit"));
                }
                Ok(changes) => Content::Commit { deletions, changes },
                Err(error) => return Some(Err(error)),
            }
        }
        BACK_OUT if count == 0 && cursor.rest.is_empty() => Content::BackOut,
        PREPARE => {
            let (length, _zero) = (cursor.u32()?, cursor.u32()?);
            let deletions = cursor.ids(count)?;
            let note = cursor.take_bytes(length).filter(|_| cursor.rest.is_empty())?;
            Content::Prepare(PrepareRecord { deletions, note })
        }
        MOVED => {
            cursor.u64()?;
            let location_bytes = usize::try_from(count).ok()?.checked_mul(16)?;
            cursor.take(location_bytes)?;
            let at = location.plus(32).plus(count.saturating_mul(16));
            match parse_sequence(&mut cursor, at, Some(count), WITHIN_MOVED) {
                Ok(copies) => Content::Moved { copies },
                Err(error) => return Some(Err(error)),
            }
        }
        _ => return None,
    };
    Some(Ok(Record { line, unit, content }))
}

/// Parses the bytes 24 to 71 of a message or a compact message.
fn parse_message_head(
    cursor: &mut Cursor<'_>,
    location: JournalOffset,
    flags: u8,
    priority: u8,
) -> Option<MessageRecord> {
    Some(MessageRecord {
        location,
        id: cursor.u64()?,
        owner: cursor.u64()?,
        order: cursor.u64()?,
        expiry_ms: cursor.u64()?,
        tags: [cursor.u64()?, cursor.u64()?],
        priority,
        persistent: flags & PERSISTENT != 0,
        envelope: Vec::new(),
        body: Vec::new(),
        body_file: None,
        shared_tail: None,
    })
}

fn parse_plain_rest(
    message: &mut MessageRecord,
    mut cursor: Cursor<'_>,
    flags: u8,
    envelope_length: u32,
) -> Option<()> {
    message.envelope = cursor.take_bytes(envelope_length)?.to_vec();
    let reference_length = if flags & IN_FILE == 0 { 0 } else { 24 };
    message.body = cursor.take(cursor.rest.len().checked_sub(reference_length)?)?.to_vec();
    if reference_length != 0 {
        let (number, length, checksum) = (cursor.u64()?, cursor.u64()?, cursor.u32()?);
        message.body_file = Some(BodyFileRef { number, length, checksum });
    }
    Some(())
}

fn parse_compact_rest(
    message: &mut MessageRecord,
    mut cursor: Cursor<'_>,
    flags: u8,
    envelope_length: u32,
) -> Option<()> {
    let (body_length, length, distance) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
    let front_length =
        usize::try_from(envelope_length.checked_add(body_length.checked_sub(length)?)?).ok()?;
    let stored_tail = if distance == 0 { usize::try_from(length).ok()? } else { 4 };
    let stored_front = cursor.take(cursor.rest.len().checked_sub(stored_tail)?)?;
    message.envelope = if flags & PACKED == 0 {
        (stored_front.len() == front_length).then(|| stored_front.to_vec())?
    } else {
        lz4::expand(stored_front, front_length)?
    };
    message.body = message.envelope.split_off(usize::try_from(envelope_length).ok()?);
    if distance == 0 {
        message.body.extend_from_slice(cursor.rest);
    } else {
        message.shared_tail = Some(SharedTail { distance, length, checksum: cursor.u32()? });
    }
    Some(())
}

fn fault<T>(location: JournalOffset, description: &str) -> Result<T, Fault> {
    Err(Fault { location, description: description.to_owned() })
}
