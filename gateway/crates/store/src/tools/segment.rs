//! Reads one segment while tolerating damage: its groups, its footer, and the intact records of a damaged
//! group.
//!
//! Records have no magic number, and a body may contain bytes that look like a record. After a damaged
//! record, reading therefore resumes only at one of these offsets:
//! - an offset that a footer line gives
//! - the end of the damaged record according to its length field
//! - an offset from which the rest of the group has exactly the number of records that the header requires

use super::source::{InputFile, Source};
use crate::files::File;
use crate::format::footer::{self, Trailer};
use crate::format::group::{GroupHeader, HEADER};
use crate::format::message::COMPACT_KIND;
use crate::format::record::{self, Kind, ParsedRecord, RecordHeader};
use crate::format::{BLOCK, Cursor};
use crate::{Location, StoreError};

/// The read size when scanning for group headers.
const SCAN_BYTES: usize = 1 << 20;
/// The offset of the kind in a record.
const KIND_AT: usize = 8;

/// Returns the path of a segment file.
pub(crate) fn segment_path(number: u32) -> String {
    format!("{DIRECTORY}/{number:08}.seg")
}

/// Parses the segment number from a file name.
pub(crate) fn parse_segment_number(name: &str) -> Option<u32> {
    let digits =
        name.strip_suffix(".seg").filter(|n| n.len() >= 8 && n.bytes().all(|b| b.is_ascii_digit()))?;
    digits.parse().ok()
}

/// Returns `true` if `bytes` begins with a compact message.
pub(crate) fn is_compact(bytes: &[u8]) -> bool {
    bytes.get(KIND_AT) == Some(&COMPACT_KIND)
}

/// The directory that holds the segments.
pub(crate) const DIRECTORY: &str = "journal";

/// The entries of a footer: the offset and header of each record.
pub(crate) type FooterEntryList = Vec<(u32, RecordHeader)>;

/// A segment's open file.
#[derive(Debug)]
pub(crate) struct Segment {
    /// The segment number that each group header in the file must contain.
    pub(crate) number: u32,
    pub(crate) input: InputFile,
}

/// The result of reading a segment's footer.
#[derive(Debug)]
pub(crate) enum Footer {
    /// The file does not end with a footer of this segment.
    None,
    /// The file appears to end with a footer of this segment, but the footer is invalid.
    Broken,
    /// A valid footer.
    Valid(Trailer, FooterEntryList),
}

impl Footer {
    pub(crate) fn lines(&self) -> Option<&FooterEntryList> {
        match self {
            Self::Valid(_, lines) => Some(lines),
            Self::None | Self::Broken => None,
        }
    }
}

impl Segment {
    /// Opens a segment. Returns `None` if it does not exist.
    pub(crate) fn open(source: &Source, number: u32) -> Result<Option<Self>, StoreError> {
        Ok(source.open(&segment_path(number))?.map(|input| Self { number, input }))
    }

    /// Returns the group header at `offset` and its checksum, if there is one that names this location.
    pub(crate) fn header(&self, offset: u64) -> Result<Option<(GroupHeader, u32)>, StoreError> {
        let bytes = self.input.read(offset, HEADER as usize)?;
        Ok(GroupHeader::decode(&bytes).filter(|(header, _)| self.matches_offset(header, offset)))
    }

    fn matches_offset(&self, header: &GroupHeader, offset: u64) -> bool {
        header.position.segment == self.number && u64::from(header.position.offset) == offset
    }

    /// Visits this segment's group headers at the block boundaries in `from..to`, until `visit` returns
    /// `false`.
    pub(crate) fn for_each_header(
        &self,
        from: u64,
        to: u64,
        mut visit: impl FnMut(&GroupHeader, u32) -> bool,
    ) -> Result<(), StoreError> {
        let (mut offset, to) = (from, to.min(self.input.length));
        while offset < to {
            let bytes = self.input.read(offset, SCAN_BYTES)?;
            for (block, at) in bytes.chunks(BLOCK as usize).zip((offset..to).step_by(BLOCK as usize)) {
                let Some((header, checksum)) = GroupHeader::decode(block) else { continue };
                if self.matches_offset(&header, at) && !visit(&header, checksum) {
                    return Ok(());
                }
            }
            offset += SCAN_BYTES as u64;
        }
        Ok(())
    }

    /// Returns a group's payload and whether its checksum matches, or `None` if it extends past the end of
    /// the file.
    pub(crate) fn payload(&self, header: &GroupHeader) -> Result<Option<(Vec<u8>, bool)>, StoreError> {
        let begin = u64::from(header.position.offset) + HEADER;
        if begin + u64::from(header.payload_length) > self.input.length {
            return Ok(None);
        }
        let payload = self.input.read(begin, header.payload_length as usize)?;
        let is_intact = crc32fast::hash(&payload) == header.payload_checksum;
        Ok(Some((payload, is_intact)))
    }

    /// Returns `true` if the padding between a group's payload and the next block boundary is all zeros.
    pub(crate) fn is_padding_zero(&self, header: &GroupHeader) -> Result<bool, StoreError> {
        let begin = u64::from(header.position.offset) + HEADER + u64::from(header.payload_length);
        let padding = u64::from(header.end().offset).saturating_sub(begin).min(BLOCK);
        Ok(self.input.read(begin, padding as usize)?.iter().all(|byte| *byte == 0))
    }

    pub(crate) fn footer(&self) -> Result<Footer, StoreError> {
        read_footer(self.number, self.input.length, &|offset, length| self.input.read(offset, length))
    }
}

/// Reads the footer of a segment file that is already open.
pub(crate) fn read_file_footer(
    number: u32,
    file: &dyn File,
    failed: &dyn Fn(std::io::Error) -> StoreError,
) -> Result<Footer, StoreError> {
    let length = file.length().map_err(failed)?;
    read_footer(number, length, &|offset, length| {
        let mut bytes = vec![0; length];
        let read = file.read_at(&mut bytes, offset).map_err(failed)?;
        bytes.truncate(read);
        Ok(bytes)
    })
}

fn read_footer(
    number: u32,
    length: u64,
    read: &dyn Fn(u64, usize) -> Result<Vec<u8>, StoreError>,
) -> Result<Footer, StoreError> {
    let Some(at) = length.checked_sub(footer::TRAILER) else { return Ok(Footer::None) };
    let bytes = read(at, footer::TRAILER as usize)?;
    let Some(trailer) = Trailer::read(&bytes) else {
        // Preallocated space and unused blocks end at a block boundary, whereas a footer almost never does.
        let looks_like_footer = !length.is_multiple_of(BLOCK) && bytes.iter().any(|byte| *byte != 0);
        return Ok(if looks_like_footer { Footer::Broken } else { Footer::None });
    };
    if trailer.segment != number {
        return Ok(Footer::None);
    }
    if u64::from(trailer.end) + u64::from(trailer.lines_length) != at {
        return Ok(Footer::Broken);
    }
    let lines = read(u64::from(trailer.end), trailer.lines_length as usize)?;
    Ok(trailer
        .verify_lines(lines)
        .map_or(Footer::Broken, |lines| Footer::Valid(trailer, lines.iter().collect())))
}

/// The intact and the lost records of a group's payload.
#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) intact: Vec<IntactRecord>,
    pub(crate) lost: Vec<LostRecords>,
}

/// A record that passed verification.
#[derive(Debug)]
pub(crate) struct IntactRecord {
    pub(crate) location: Location,
    pub(crate) length: u32,
    pub(crate) parsed: ParsedRecord,
    /// Whether the record, or a copy within it, is a compact message.
    pub(crate) has_compact: bool,
}

/// One or more consecutive records that failed verification.
#[derive(Debug, Clone)]
pub(crate) struct LostRecords {
    pub(crate) location: Location,
    /// The number of lost records, including nested ones.
    pub(crate) count: u32,
    /// The record's head according to the footer, if available.
    pub(crate) head: Option<RecordHeader>,
}

impl LostRecords {
    /// Formats the record numbers for display, merging adjacent ones into ranges.
    pub(crate) fn format_ranges(lost: &[Self]) -> String {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for Self { location, count, .. } in lost {
            let end = location.record.saturating_add((*count).max(1));
            match ranges.last_mut() {
                Some((_, last)) if *last == location.record => *last = end,
                _ => ranges.push((location.record, end)),
            }
        }
        let format_range = |(first, end): &(u32, u32)| match end - first {
            1 => first.to_string(),
            _ => format!("{first} to {}", end - 1),
        };
        ranges.iter().map(format_range).collect::<Vec<_>>().join(", ")
    }
}

/// The bytes of one or more groups, with the location and number of the records expected in them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Payload<'a> {
    /// The location of the first record.
    pub(crate) first: Location,
    /// The expected number of records.
    pub(crate) count: u32,
    pub(crate) bytes: &'a [u8],
    /// Whether `bytes` ends exactly at the end of the last record.
    pub(crate) exact: bool,
}

impl Payload<'_> {
    /// Parses the records, using the footer's entries to locate them if available.
    pub(crate) fn records(&self, lines: Option<&FooterEntryList>) -> Records {
        let range = self.first.record as usize..self.first.record as usize + self.count as usize;
        match lines.and_then(|lines| lines.get(range)) {
            Some(lines) => self.parse_with_footer(lines),
            None => self.parse_sequentially(),
        }
    }

    fn location(&self, at: usize, record: u32) -> Location {
        Location { offset: self.first.offset.saturating_add(at as u32), record, ..self.first }
    }

    /// Parses the record at offset `at` of the payload.
    fn record(&self, at: usize, number: u32) -> Option<IntactRecord> {
        let record = record::first_valid_record(self.bytes.get(at..)?)?;
        let location = self.location(at, number);
        let parsed = record::parse(record, location)?;
        let has_compact = match &parsed {
            ParsedRecord::Moved(copies) => {
                copies.iter().any(|copy| is_compact(&record[(copy.to.offset - location.offset) as usize..]))
            }
            _ => is_compact(record),
        };
        Some(IntactRecord { location, length: record.len() as u32, parsed, has_compact })
    }

    fn parse_with_footer(&self, lines: &[(u32, RecordHeader)]) -> Records {
        let mut records = Records::default();
        let mut intact_until = 0;
        for ((offset, head), number) in lines.iter().zip(self.first.record..) {
            if number < intact_until {
                continue;
            }
            let at = offset.checked_sub(self.first.offset).map(|at| at as usize);
            let found = at.and_then(|at| self.record(at, number));
            let found = found.filter(|intact| intact.length == head.length);
            let location = Location { segment: self.first.segment, offset: *offset, record: number };
            match found {
                Some(intact) => {
                    intact_until = number + record::record_count(&intact.parsed);
                    records.intact.push(intact);
                }
                None => {
                    records.lost.push(LostRecords { location, count: 1, head: Some(*head) });
                }
            }
        }
        records
    }

    fn parse_sequentially(&self) -> Records {
        let mut records = Records::default();
        let (mut at, mut number) = (0, self.first.record);
        let end = self.first.record.saturating_add(self.count);
        while number < end {
            if let Some(intact) = self.record(at, number) {
                number = number.saturating_add(record::record_count(&intact.parsed));
                at += intact.length as usize;
                records.intact.push(intact);
                continue;
            }
            let location = self.location(at, number);
            let Some((next, count)) = self.skip_damaged(at, end - number) else {
                records.lost.push(LostRecords { location, count: end - number, head: None });
                break;
            };
            records.lost.push(LostRecords { location, count, head: None });
            (at, number) = (next, number + count);
        }
        records
    }

    /// Finds the next intact record after the damaged one at `at`. Returns its offset and the number of
    /// records skipped.
    ///
    /// `remaining` is the number of records still expected, including the damaged one.
    fn skip_damaged(&self, at: usize, remaining: u32) -> Option<(usize, u32)> {
        if !self.exact {
            return None;
        }
        let damaged = self.bytes.get(at..)?;
        let length = damaged.get(..4).and_then(|b| b.try_into().ok()).map(u32::from_le_bytes)? as usize;
        let try_resume_at = |next: usize| {
            self.count_remaining(next).filter(|count| *count < remaining).map(|c| (next, remaining - c))
        };
        let declared_end = at.checked_add(length).filter(|next| length > 0 && *next <= self.bytes.len());
        declared_end.and_then(try_resume_at).or_else(|| {
            // Assume that a single record without nested records is damaged, including its length field.
            let candidates = at + record::SHORT_HEAD as usize..self.bytes.len();
            candidates
                .filter(|next| looks_like_a_record(&self.bytes[*next..]))
                .find_map(|next| try_resume_at(next).filter(|(_, count)| *count == 1))
        })
    }

    /// Returns the number of records from `at` onwards, if they all verify and end exactly at the end of the
    /// payload.
    fn count_remaining(&self, mut at: usize) -> Option<u32> {
        let mut count = 0_u32;
        while at < self.bytes.len() {
            let IntactRecord { length, parsed, .. } = self.record(at, 0)?;
            at += length as usize;
            count = count.checked_add(record::record_count(&parsed))?;
        }
        Some(count)
    }
}

/// Returns `true` if the length and kind are plausible enough to be worth computing the checksum.
fn looks_like_a_record(bytes: &[u8]) -> bool {
    let length = Cursor::new(bytes).u32();
    length.is_some_and(|length| u64::from(length) >= record::SHORT_HEAD && length as usize <= bytes.len())
        && bytes.get(KIND_AT).copied().and_then(Kind::from_byte).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_records_merge_into_ranges() {
        let lost = |record, count| LostRecords {
            location: Location { record, ..Location::default() },
            count,
            head: None,
        };
        let check =
            |lost: &[LostRecords], expected: &str| assert_eq!(LostRecords::format_ranges(lost), expected);
        check(&[], "");
        check(&[lost(3, 1)], "3");
        check(&[lost(3, 1), lost(4, 2), lost(9, 1)], "3 to 5, 9");
        check(&[lost(u32::MAX - 1, 5)], &(u32::MAX - 1).to_string());
    }

    #[test]
    fn parses_segment_file_names() {
        let check = |name: &str, expected| assert_eq!(parse_segment_number(name), expected, "{name}");
        check("00000007.seg", Some(7));
        check("123456789.seg", Some(123_456_789));
        check("7.seg", None);
        check("+0000007.seg", None);
        check("99999999999.seg", None);
        check("00000007.seg-1", None);
    }
}
