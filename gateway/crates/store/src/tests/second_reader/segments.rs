//! Parses segments, groups and footers (see "Segments and groups" and "Footer" in disk-format.md). The
//! `records` module parses the payloads.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Bound;

use super::raw::{Cursor, crc32};
use super::records::{self, Record};
use super::references::Line;

pub(super) const HEADER_BYTES: u32 = 80;
const BLOCK: u32 = 4096;
const TRAILER: usize = 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct JournalOffset {
    pub(super) segment: u32,
    pub(super) offset: u32,
}

impl JournalOffset {
    pub(super) fn plus(self, bytes: u32) -> Self {
        Self { offset: self.offset.saturating_add(bytes), ..self }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Header {
    start: u32,
    pub(super) location: JournalOffset,
    kind: u32,
    nonce: u64,
    /// The checksum of the previous group.
    pub(super) previous_checksum: u32,
    payload_checksum: u32,
    length: u32,
    pub(super) first_record: u32,
    pub(super) records: u32,
    pub(super) synced_to: JournalOffset,
    continues_from: JournalOffset,
    /// This header's checksum, by which the next group refers to it.
    pub(super) checksum: u32,
}

impl Header {
    pub(super) fn is_sync_marker(&self) -> bool {
        self.kind == 1
    }

    pub(super) fn is_start_group(&self) -> bool {
        self.kind == 2
    }

    pub(super) fn has_known_kind(&self) -> bool {
        self.kind <= 2
    }

    /// Parses the header at `location`, if its checksum is correct and it names that location.
    fn read(file: &[u8], location: JournalOffset) -> Option<Self> {
        let bytes = file.get(usize::try_from(location.offset).ok()?..)?;
        let covered = bytes.get(..76)?;
        let mut cursor = Cursor::new(bytes);
        if cursor.take(8)? != b"MQEGRP01" {
            return None;
        }
        let read_offset =
            |cursor: &mut Cursor<'_>| Some(JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? });
        let header = Self {
            start: cursor.u32()?,
            location: read_offset(&mut cursor)?,
            kind: cursor.u32()?,
            nonce: cursor.u64()?,
            previous_checksum: cursor.u32()?,
            payload_checksum: cursor.u32()?,
            length: cursor.u32()?,
            first_record: cursor.u32()?,
            records: cursor.u32()?,
            synced_to: read_offset(&mut cursor)?,
            continues_from: read_offset(&mut cursor)?,
            checksum: {
                cursor.take(8)?;
                cursor.u32()?
            },
        };
        (header.location == location && header.checksum == crc32(covered)).then_some(header)
    }
}

/// A group whose header and payload are verified.
#[derive(Debug, Clone, Copy)]
pub(super) struct Group<'a> {
    pub(super) header: Header,
    pub(super) payload: &'a [u8],
    /// The offset at which the next group begins.
    pub(super) next: JournalOffset,
}

#[derive(Debug)]
pub(super) struct Segments {
    files: BTreeMap<u32, Vec<u8>>,
    /// The known start numbers, each with its random nonce.
    starts: BTreeSet<(u32, u64)>,
}

impl Segments {
    pub(super) fn new(files: BTreeMap<u32, Vec<u8>>, start: u32, nonce: u64) -> Self {
        let mut starts = BTreeSet::from([(start, nonce)]);
        // A stale header, which names another segment, does not contribute a start number.
        let first = |(segment, file): (&u32, &Vec<u8>)| {
            Header::read(file, JournalOffset { segment: *segment, offset: 0 })
        };
        starts.extend(files.iter().filter_map(first).map(|header| (header.start, header.nonce)));
        Self { files, starts }
    }

    pub(super) fn file(&self, number: u32) -> Option<&[u8]> {
        self.files.get(&number).map(Vec::as_slice)
    }

    /// Returns the nonce in a segment's first header.
    pub(super) fn first_header_nonce(&self, number: u32) -> Option<u64> {
        Header::read(self.file(number)?, JournalOffset { segment: number, offset: 0 })
            .map(|header| header.nonce)
    }

    fn valid_header(&self, location: JournalOffset) -> Option<Header> {
        let header = Header::read(self.file(location.segment)?, location)?;
        self.starts.contains(&(header.start, header.nonce)).then_some(header)
    }

    pub(super) fn verified_group(&self, location: JournalOffset) -> Option<Group<'_>> {
        let header = self.valid_header(location)?;
        let mut cursor = Cursor::new(self.file(location.segment)?);
        cursor.take_bytes(location.offset)?;
        cursor.take_bytes(HEADER_BYTES)?;
        let payload = cursor.take_bytes(header.length).filter(|it| crc32(it) == header.payload_checksum)?;
        // A group whose end offset overflows is invalid.
        let end = location.offset.checked_add(HEADER_BYTES)?.checked_add(header.length)?;
        let next = JournalOffset { segment: location.segment, offset: end.checked_next_multiple_of(BLOCK)? };
        Some(Group { header, payload, next })
    }

    /// Finds the highest segment above `above`, and at most `highest`, that begins with a verified start
    /// group. Returns the group's offset and the offset from which it continues.
    pub(super) fn highest_start_group(
        &self,
        above: u32,
        highest: u32,
    ) -> Option<(JournalOffset, JournalOffset)> {
        self.segment_starts(above, highest).rev().find_map(|location| {
            let header = self.verified_group(location)?.header;
            header.is_start_group().then_some((location, header.continues_from))
        })
    }

    /// Finds the segment above `above`, and at most `highest`, in which the journal continues after the group
    /// with the checksum `before`. The payload of its first group is not verified.
    pub(super) fn next_segment(&self, above: u32, highest: u32, before: u32) -> Option<JournalOffset> {
        let follows = |header: Header| !header.is_start_group() && header.previous_checksum == before;
        self.segment_starts(above, highest).find(|location| self.valid_header(*location).is_some_and(follows))
    }

    /// Returns the first offset of each segment above `above` and at most `highest`.
    fn segment_starts(&self, above: u32, highest: u32) -> impl DoubleEndedIterator<Item = JournalOffset> {
        // `BTreeMap::range` panics if the bounds are reversed.
        let range = (Bound::Excluded(above), Bound::Included(highest.max(above)));
        self.files.range(range).map(|(segment, _)| JournalOffset { segment: *segment, offset: 0 })
    }

    /// Returns every valid header at a block boundary at or after `end`.
    pub(super) fn valid_headers_from(&self, end: JournalOffset) -> impl Iterator<Item = Header> {
        self.files.range(end.segment..).flat_map(move |(segment, file)| {
            let segment = *segment;
            let first = if segment == end.segment { end.offset.div_ceil(BLOCK) } else { 0 };
            let end_block = u32::try_from(file.len()).unwrap_or(u32::MAX).div_ceil(BLOCK);
            (first..end_block).filter_map(move |block| {
                self.valid_header(JournalOffset { segment, offset: block.checked_mul(BLOCK)? })
            })
        })
    }

    /// Returns the segment's footer if it is valid.
    pub(super) fn footer(&self, number: u32) -> Option<Footer<'_>> {
        let file = self.file(number)?;
        let (before, trailer) = file.split_at_checked(file.len().checked_sub(TRAILER)?)?;
        let mut cursor = Cursor::new(trailer);
        if cursor.take(8)? != b"MQEFOOT1" || cursor.u32()? != number {
            return None;
        }
        let (_start, begin, count) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
        let (length, checksum, _zero, trailer_checksum) =
            (cursor.u32()?, cursor.u32()?, cursor.u32()?, cursor.u32()?);
        let lines = before.get(usize::try_from(begin).ok()?..)?;
        let is_length_exact = u32::try_from(lines.len()) == Ok(length);
        if !is_length_exact || crc32(lines) != checksum || crc32(trailer.get(..36)?) != trailer_checksum {
            return None;
        }
        // A footer is invalid if its number of entries differs from the trailer's count.
        let mut cursor = Cursor::new(lines);
        let mut lines = Vec::new();
        while !cursor.rest.is_empty() {
            let (offset, length) = (cursor.u32()?, cursor.u32()?);
            let bytes = cursor.take(match *cursor.rest.first()? {
                records::MESSAGE => 64,
                records::COMPACT => 76,
                _ => 16,
            })?;
            lines.push(Line { location: JournalOffset { segment: number, offset }, length, bytes });
        }
        (u32::try_from(lines.len()) == Ok(count)).then_some(Footer { begin, lines })
    }
}

/// A valid footer.
#[derive(Debug)]
pub(super) struct Footer<'a> {
    begin: u32,
    pub(super) lines: Vec<Line<'a>>,
}

impl Footer<'_> {
    /// Parses the record that a footer entry describes. The record must match the entry, and end before the
    /// footer.
    pub(super) fn record<'b>(&self, file: &'b [u8], line: &Line<'_>) -> Result<Record<'b>, Box<dyn Error>> {
        let offset = line.location.offset;
        let end = offset.checked_add(line.length).filter(|end| *end <= self.begin);
        let range = end.and_then(|end| Some(usize::try_from(offset).ok()?..usize::try_from(end).ok()?));
        let bytes = range.and_then(|range| file.get(range)).ok_or("a record extends into the footer")?;
        let record = records::parse_one(bytes, line.location).map_err(|fault| fault.description)?;
        if bytes.get(8..).is_none_or(|rest| !rest.starts_with(line.bytes)) {
            return Err("a record does not match its footer line".into());
        }
        Ok(record)
    }
}
