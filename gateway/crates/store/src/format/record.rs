//! The record formats: message, keyed change, commit, back-out, prepare and moved. `message` handles the content
//! of messages, which is the only place where a record refers to the bytes of another.
//!
//! Every record begins with its length, a checksum of the rest, and a head that is repeated in the segment's
//! footer.

use bytes::Bytes;

use super::message::{BODY_FILE_REF, COMPACT_HEAD, COMPACT_KIND, CompactFields, IN_FILE, PERSISTENT};
use super::{Cursor, WriteLittleEndian};
use crate::batch::MovedRecord;
use crate::bodies::BodyFileRef;
use crate::{Commit, Id, KeyedChange, Location, OwnerId, Prepare, RecoveredMessage, UnitId};

/// The maximum length of a record, limited by the 32-bit offsets in a record location.
pub(crate) const LENGTH_MAX: u64 = 1 << 30;

/// The length of a message record's head, which precedes the envelope and body.
pub(crate) const MESSAGE_HEAD: u64 = 72;
/// The length of a keyed record's head, and of a whole back-out record.
pub(crate) const SHORT_HEAD: u64 = 24;
/// The length of the head of a commit, prepare or moved record.
pub(crate) const LONG_HEAD: u64 = 32;
/// The length of the footer entry for a record other than a message. An entry is the record's head, with the
/// offset in place of the checksum.
pub(crate) const SHORT_FOOTER_ENTRY: u64 = SHORT_HEAD;

const CHECKSUM_START: usize = 8;
const SET: u8 = 1;
/// The length of one copy's old location and flags in a moved record.
const OLD_LOCATION: u64 = 16;
/// The flag for a copy whose unit is still open or prepared.
const UNDECIDED: u32 = 1;

/// The kind of a record, with its on-disk value. A compact message has a value of its own, and is a `Message` too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Message = 1,
    Keyed = 2,
    Commit = 3,
    BackOut = 4,
    Prepare = 5,
    Moved = 6,
}

/// The number of record kinds.
pub(crate) const KINDS: usize = 6;

impl Kind {
    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 | COMPACT_KIND => Self::Message,
            2 => Self::Keyed,
            3 => Self::Commit,
            4 => Self::BackOut,
            5 => Self::Prepare,
            6 => Self::Moved,
            _ => return None,
        })
    }
}

/// The fixed-size fields of a record, which are stored at its beginning and in the footer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) length: u32,
    pub(crate) kind: Kind,
    pub(super) flags: u8,
    priority: u8,
    /// The length of the envelope or key, or the number of deletions or copies.
    count: u32,
    pub(crate) unit: Option<UnitId>,
    message: Option<MessageHeader>,
    pub(super) compact: Option<CompactFields>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct MessageHeader {
    id: Id,
    owner: OwnerId,
    order: u64,
    expiry_ms: u64,
    tags: [u64; 2],
}

impl RecordHeader {
    /// Reads the fields that follow the checksum. `length` is the length of the whole record.
    fn read(length: u32, cursor: &mut Cursor<'_>) -> Option<Self> {
        let kind_byte = cursor.u8()?;
        let kind = Kind::from_byte(kind_byte)?;
        let (flags, priority) = (cursor.u8()?, cursor.u8()?);
        cursor.u8()?;
        let count = cursor.u32()?;
        let unit = cursor.u64()?;
        let unit = (unit != 0).then_some(UnitId(Id::from_u64(unit)));
        let mut head = Self { length, kind, flags, priority, count, unit, message: None, compact: None };
        if kind == Kind::Message {
            head.message = Some(MessageHeader {
                id: Id::from_u64(cursor.u64()?),
                owner: OwnerId(cursor.u64()?),
                order: cursor.u64()?,
                expiry_ms: cursor.u64()?,
                tags: [cursor.u64()?, cursor.u64()?],
            });
        }
        if kind_byte == COMPACT_KIND {
            head.compact = Some(CompactFields::read(cursor)?);
        }
        Some(head)
    }

    /// Reads one footer entry, and returns the record's offset and header.
    pub(crate) fn read_footer_entry(cursor: &mut Cursor<'_>) -> Option<(u32, Self)> {
        let offset = cursor.u32()?;
        let length = cursor.u32()?;
        Some((offset, Self::read(length, cursor)?))
    }

    /// Returns whether this is a message with a body file. Only the full record identifies the file.
    pub(crate) fn has_file(&self) -> bool {
        self.kind == Kind::Message && self.compact.is_none() && self.flags & IN_FILE != 0
    }

    /// Returns the owner of a message, or `None` for other records.
    pub(crate) fn owner(&self) -> Option<OwnerId> {
        self.message.map(|message| message.owner)
    }

    /// Returns the index entry of a message, or `None` for other records and inconsistent lengths. The body
    /// length excludes the part in a body file, which [`body_file_ref`] provides.
    pub(crate) fn index_entry(&self, location: Location) -> Option<RecoveredMessage> {
        let message = self.message?;
        let file_ref = if self.has_file() { BODY_FILE_REF } else { 0 };
        let body_length = match self.compact {
            Some(fields) => fields.body_length,
            None => {
                u64::from(self.length).checked_sub(MESSAGE_HEAD + u64::from(self.count) + file_ref)? as u32
            }
        };
        Some(RecoveredMessage {
            id: message.id,
            owner: message.owner,
            order: message.order,
            priority: self.priority,
            persistent: self.flags & PERSISTENT != 0,
            expiry_ms: message.expiry_ms,
            tags: message.tags,
            place: location,
            envelope_length: self.count,
            body_length,
        })
    }
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ParsedRecord {
    /// A message, its unit, and the file that holds the tail of its body.
    Message(RecoveredMessage, Option<UnitId>, Option<BodyFileRef>),
    Keyed(Option<UnitId>, KeyedChange),
    /// A commit. Each change is a nested record, and is paired with its own location.
    Commit {
        unit: Option<UnitId>,
        deletions: Vec<Id>,
        changes: Vec<(KeyedChange, Location)>,
    },
    BackOut(UnitId),
    Prepare {
        unit: UnitId,
        deletions: Vec<Id>,
        note: Bytes,
    },
    /// Records that compaction has copied. Each is live at its new location if it was live at the old one.
    Moved(Vec<ParsedCopy>),
}

/// A decoded copy within a moved record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ParsedCopy {
    pub(crate) from: Location,
    pub(crate) to: Location,
    pub(crate) bytes: u64,
    /// Whether the record's unit was open or prepared at the time of the move. Otherwise the record is
    /// committed, even if it has a unit id.
    pub(crate) undecided: bool,
    /// The copied record: a message, keyed change or prepare record.
    pub(crate) parsed: ParsedRecord,
}

/// Returns the encoded length of a moved record.
pub(crate) fn moved_length(moved: &[MovedRecord]) -> u64 {
    LONG_HEAD + moved.iter().map(|m| OLD_LOCATION + m.bytes.len() as u64).sum::<u64>()
}

/// Returns the length of the footer entries for a moved record and its copies.
pub(crate) fn moved_footer_length(moved: &[MovedRecord]) -> u64 {
    SHORT_FOOTER_ENTRY + moved.iter().map(|copy| footer_entry_length(&copy.bytes)).sum::<u64>()
}

/// Returns the locations of the copies within the moved record at `location`.
pub(crate) fn moved_locations(
    moved: &[MovedRecord],
    location: Location,
) -> impl Iterator<Item = Location> + '_ {
    let mut offset = location.offset + (LONG_HEAD + OLD_LOCATION * moved.len() as u64) as u32;
    moved.iter().zip(1..).map(move |(copy, number)| {
        let at = Location { segment: location.segment, offset, record: location.record + number };
        offset += copy.bytes.len() as u32;
        at
    })
}

/// Returns the zero-based index of an encoded record's kind.
pub(crate) fn kind_index(record: &[u8]) -> Option<usize> {
    Kind::from_byte(*record.get(CHECKSUM_START)?).map(|kind| kind as usize - 1)
}

/// Returns the length of an encoded record's own footer entry.
fn footer_entry_length(record: &[u8]) -> u64 {
    match record.get(CHECKSUM_START) {
        Some(&COMPACT_KIND) => COMPACT_HEAD,
        Some(kind) if *kind == Kind::Message as u8 => MESSAGE_HEAD,
        _ => SHORT_FOOTER_ENTRY,
    }
}

/// Returns the encoded length of a keyed record.
pub(crate) fn keyed_length(change: &KeyedChange) -> u64 {
    SHORT_HEAD + change.key.len() as u64 + change.value.as_ref().map_or(0, |v| v.len() as u64)
}

/// Returns the encoded length of a commit record, including its changes.
pub(crate) fn commit_length(commit: &Commit) -> u64 {
    let changes: u64 = commit.changes.iter().map(keyed_length).sum();
    LONG_HEAD + 8 * commit.kills.len() as u64 + changes
}

/// Returns the encoded length of a prepare record.
pub(crate) fn prepare_length(prepare: &Prepare) -> u64 {
    LONG_HEAD + 8 * prepare.kills.len() as u64 + prepare.note.len() as u64
}

/// Returns the locations of the changes within the commit record at `location`, in order.
pub(crate) fn change_locations(commit: &Commit, location: Location) -> impl Iterator<Item = Location> + '_ {
    let mut offset = location.offset + (LONG_HEAD as u32) + 8 * commit.kills.len() as u32;
    commit.changes.iter().zip(1..).map(move |(change, number)| {
        let at = Location { segment: location.segment, offset, record: location.record + number };
        offset += keyed_length(change) as u32;
        at
    })
}

fn unit_number(unit: Option<UnitId>) -> u64 {
    unit.map_or(0, |u| u.0.as_u64())
}

/// Appends a record head with placeholders for the length and checksum, and returns its offset in `out`.
pub(super) fn begin_record(
    out: &mut Vec<u8>,
    kind: u8,
    flags: u8,
    priority: u8,
    count: usize,
    unit: Option<UnitId>,
) -> usize {
    let at = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, kind, flags, priority, 0]);
    out.put_u32(count as u32);
    out.put_u64(unit_number(unit));
    at
}

/// Fills in the length and checksum of the record that begins at `at`.
pub(super) fn finish_record(out: &mut [u8], at: usize) {
    let length = (out.len() - at) as u32;
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32fast::hash(&out[at + CHECKSUM_START..]);
    out[at + 4..at + 8].copy_from_slice(&checksum.to_le_bytes());
}

/// Appends a keyed record to `out`.
pub(crate) fn write_keyed(out: &mut Vec<u8>, unit: Option<UnitId>, change: &KeyedChange) {
    let flags = if change.value.is_some() { SET } else { 0 };
    let at = begin_record(out, Kind::Keyed as u8, flags, 0, change.key.len(), unit);
    out.extend_from_slice(&change.key);
    if let Some(value) = &change.value {
        out.extend_from_slice(value);
    }
    finish_record(out, at);
}

/// Appends a commit record to `out`.
pub(crate) fn write_commit(out: &mut Vec<u8>, commit: &Commit) {
    let at = begin_record(out, Kind::Commit as u8, 0, 0, commit.kills.len(), commit.unit);
    out.put_u32(commit.changes.len() as u32);
    out.put_u32(0);
    for deletion in &commit.kills {
        out.put_u64(deletion.id.as_u64());
    }
    for change in &commit.changes {
        write_keyed(out, None, change);
    }
    finish_record(out, at);
}

/// Appends a back-out record to `out`.
pub(crate) fn write_back_out(out: &mut Vec<u8>, unit: UnitId) {
    let at = begin_record(out, Kind::BackOut as u8, 0, 0, 0, Some(unit));
    finish_record(out, at);
}

/// Appends a prepare record to `out`.
pub(crate) fn write_prepare(out: &mut Vec<u8>, prepare: &Prepare) {
    let at = begin_record(out, Kind::Prepare as u8, 0, 0, prepare.kills.len(), Some(prepare.unit));
    out.put_u32(prepare.note.len() as u32);
    out.put_u32(0);
    for deletion in &prepare.kills {
        out.put_u64(deletion.id.as_u64());
    }
    out.extend_from_slice(&prepare.note);
    finish_record(out, at);
}

/// Appends a moved record, which holds the copies made by compaction.
pub(crate) fn write_moved(out: &mut Vec<u8>, moved: &[MovedRecord]) {
    let at = begin_record(out, Kind::Moved as u8, 0, 0, moved.len(), None);
    out.put_u64(0);
    for copy in moved {
        out.put_u32(copy.from.segment);
        out.put_u32(copy.from.offset);
        out.put_u32(copy.from.record);
        out.put_u32(if copy.is_unit_pending { UNDECIDED } else { 0 });
    }
    for copy in moved {
        out.extend_from_slice(&copy.bytes);
    }
    finish_record(out, at);
}

/// Appends the footer entries for `record` and for the changes or copies nested in it, and returns the number
/// of entries. `offset` is the record's offset in its segment.
pub(crate) fn write_footer_entries(out: &mut Vec<u8>, offset: u32, record: &[u8]) -> u32 {
    let mut line = |offset: u32, record: &[u8]| {
        let head = footer_entry_length(record);
        out.put_u32(offset);
        out.extend_from_slice(&record[..4]);
        out.extend_from_slice(&record[CHECKSUM_START..record.len().min(head as usize)]);
    };
    line(offset, record);
    let mut records = 1;
    for (at, change) in nested_records(record) {
        line(offset + at as u32, change);
        records += 1;
    }
    records
}

/// Returns the records nested in a verified commit or moved record, with their offsets. Other kinds have
/// none.
pub(super) fn nested_records(record: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let entry_bytes = match record.get(CHECKSUM_START).copied().and_then(Kind::from_byte) {
        Some(Kind::Commit) => Some(8),
        Some(Kind::Moved) => Some(OLD_LOCATION),
        _ => None,
    };
    let count = record.get(12..16).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes);
    let mut at = entry_bytes.map(|entry_bytes| (LONG_HEAD + entry_bytes * u64::from(count)) as usize);
    std::iter::from_fn(move || {
        let begin = at?;
        let rest = record.get(begin..)?;
        let inner = rest.get(..declared_length(rest)?)?;
        at = Some(begin + inner.len());
        Some((begin, inner))
    })
}

/// Returns the declared length of the first record in `bytes`, if the length is valid and the record is
/// complete.
fn declared_length(bytes: &[u8]) -> Option<usize> {
    let length = bytes.get(..4).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes)? as usize;
    (length >= SHORT_HEAD as usize && length <= bytes.len()).then_some(length)
}

/// Returns the first record in `bytes`, if it is complete and its checksum matches.
pub(crate) fn first_valid_record(bytes: &[u8]) -> Option<&[u8]> {
    let record = bytes.get(..declared_length(bytes)?)?;
    let checksum = record.get(4..8).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes)?;
    (crc32fast::hash(&record[CHECKSUM_START..]) == checksum).then_some(record)
}

/// Decodes the head of a record returned by [`first_valid_record`].
pub(crate) fn head(record: &[u8]) -> Option<RecordHeader> {
    RecordHeader::read(record.len() as u32, &mut Cursor::new(record.get(CHECKSUM_START..)?))
}

/// Decodes a record returned by [`first_valid_record`]. `location` is the record's location.
pub(crate) fn parse(record: &[u8], location: Location) -> Option<ParsedRecord> {
    let head = head(record)?;
    let mut cursor = Cursor::new(record);
    match head.kind {
        Kind::Message => {
            let mut entry = head.index_entry(location)?;
            let file_ref = head.has_file().then(|| body_file_ref(record));
            if let Some(file_ref) = file_ref {
                let whole = u64::from(entry.body_length).checked_add(file_ref?.length)?;
                entry.body_length = u32::try_from(whole).ok()?;
            }
            Some(ParsedRecord::Message(entry, head.unit, file_ref.flatten()))
        }
        Kind::Keyed => {
            cursor.bytes(SHORT_HEAD as usize)?;
            let key = cursor.bytes(head.count as usize)?.to_vec();
            let value = cursor.bytes(cursor.remaining())?;
            let value = (head.flags & SET != 0).then(|| Bytes::copy_from_slice(value));
            Some(ParsedRecord::Keyed(head.unit, KeyedChange { key, value }))
        }
        Kind::Commit => {
            cursor.bytes(SHORT_HEAD as usize)?;
            let count = cursor.u32()?;
            cursor.u32()?;
            let deletions = read_ids(&mut cursor, head.count)?;
            let mut changes = Vec::new();
            for ((at, change), number) in nested_records(record).zip(1..) {
                let at = Location {
                    segment: location.segment,
                    offset: location.offset.checked_add(at as u32)?,
                    record: location.record.checked_add(number)?,
                };
                let Some(ParsedRecord::Keyed(None, change)) = parse(first_valid_record(change)?, at) else {
                    return None;
                };
                changes.push((change, at));
            }
            let whole = changes.len() == count as usize;
            whole.then_some(ParsedRecord::Commit { unit: head.unit, deletions, changes })
        }
        Kind::BackOut => Some(ParsedRecord::BackOut(head.unit?)),
        Kind::Prepare => {
            cursor.bytes(SHORT_HEAD as usize)?;
            let note_length = cursor.u32()? as usize;
            cursor.u32()?;
            let deletions = read_ids(&mut cursor, head.count)?;
            let note = Bytes::copy_from_slice(cursor.bytes(note_length)?);
            Some(ParsedRecord::Prepare { unit: head.unit?, deletions, note })
        }
        Kind::Moved => {
            cursor.bytes(LONG_HEAD as usize)?;
            if (cursor.remaining() as u64) < u64::from(head.count) * OLD_LOCATION {
                return None;
            }
            let mut copies = Vec::new();
            for ((at, copy), number) in nested_records(record).zip(1..) {
                let from = Location { segment: cursor.u32()?, offset: cursor.u32()?, record: cursor.u32()? };
                let undecided = cursor.u32()? & UNDECIDED != 0;
                let to = Location {
                    segment: location.segment,
                    offset: location.offset.checked_add(at as u32)?,
                    record: location.record.checked_add(number)?,
                };
                let parsed = parse(first_valid_record(copy)?, to)?;
                let is_copyable = matches!(
                    parsed,
                    ParsedRecord::Message(..) | ParsedRecord::Keyed(..) | ParsedRecord::Prepare { .. }
                );
                let bytes = copy.len() as u64;
                copies.push(is_copyable.then_some(ParsedCopy { from, to, bytes, undecided, parsed })?);
            }
            (copies.len() == head.count as usize).then_some(ParsedRecord::Moved(copies))
        }
    }
}

/// Decodes the body file reference at the end of a message record. The message must have a body file.
pub(crate) fn body_file_ref(record: &[u8]) -> Option<BodyFileRef> {
    let at = record.len().checked_sub(BODY_FILE_REF as usize)?;
    let mut cursor = Cursor::new(record.get(at..)?);
    Some(BodyFileRef { number: cursor.u64()?, length: cursor.u64()?, checksum: cursor.u32()? })
}

/// Returns the number of records that `parsed` counts as, including nested changes and copies.
pub(crate) fn record_count(parsed: &ParsedRecord) -> u32 {
    match parsed {
        ParsedRecord::Commit { changes, .. } => 1 + changes.len() as u32,
        ParsedRecord::Moved(copies) => 1 + copies.len() as u32,
        _ => 1,
    }
}

fn read_ids(cursor: &mut Cursor<'_>, count: u32) -> Option<Vec<Id>> {
    if cursor.remaining() < count as usize * 8 {
        return None;
    }
    (0..count).map(|_| cursor.u64().map(Id::from_u64)).collect()
}

#[cfg(test)]
mod tests;
