//! The footer of a sealed segment. It has one entry per record (a *line*: a copy of the record's header, with
//! its offset), so that startup need not read the records.
//!
//! The footer ends with a trailer, which is at the end of the file and identifies the segment.

use super::record::{RecordHeader, SHORT_FOOTER_ENTRY};
use super::{Cursor, WriteLittleEndian};

/// The length of the trailer in bytes.
pub(crate) const TRAILER: u64 = 40;

const MAGIC: &[u8; 8] = b"MQEFOOT1";

/// The fixed-size end of a footer, which locates and checksums the footer's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) segment: u32,
    pub(crate) start: u32,
    /// The offset at which the last group ends and the footer's entries begin.
    pub(crate) end: u32,
    pub(crate) records: u32,
    pub(crate) lines_length: u32,
    pub(crate) lines_checksum: u32,
}

impl Trailer {
    /// Appends the encoded trailer to `out`.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let at = out.len();
        out.extend_from_slice(MAGIC);
        for number in
            [self.segment, self.start, self.end, self.records, self.lines_length, self.lines_checksum, 0]
        {
            out.put_u32(number);
        }
        let checksum = crc32fast::hash(&out[at..]);
        out.put_u32(checksum);
    }

    /// Decodes a trailer. Returns `None` if the magic number or checksum is wrong.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let checked = bytes.get(..TRAILER as usize - 4)?;
        let mut cursor = Cursor::new(bytes);
        if cursor.bytes(8)? != MAGIC {
            return None;
        }
        let trailer = Self {
            segment: cursor.u32()?,
            start: cursor.u32()?,
            end: cursor.u32()?,
            records: cursor.u32()?,
            lines_length: cursor.u32()?,
            lines_checksum: cursor.u32()?,
        };
        cursor.u32()?;
        (crc32fast::hash(checked) == cursor.u32()?).then_some(trailer)
    }

    /// Verifies that `bytes` are the footer entries that this trailer describes.
    pub(crate) fn verify_lines(&self, bytes: Vec<u8>) -> Option<FooterEntries> {
        if bytes.len() != self.lines_length as usize || crc32fast::hash(&bytes) != self.lines_checksum {
            return None;
        }
        if u64::from(self.records) * SHORT_FOOTER_ENTRY > bytes.len() as u64 {
            return None;
        }
        let mut cursor = Cursor::new(&bytes);
        let is_complete = (0..self.records).all(|_| RecordHeader::read_footer_entry(&mut cursor).is_some());
        (is_complete && cursor.remaining() == 0).then_some(FooterEntries(bytes))
    }
}

/// The verified entries of a footer. They are parsed lazily, which takes a third of the memory of a parsed
/// list.
#[derive(Debug)]
pub(crate) struct FooterEntries(Vec<u8>);

impl FooterEntries {
    /// Returns the offset and head of each record.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, RecordHeader)> {
        let mut cursor = Cursor::new(&self.0);
        std::iter::from_fn(move || RecordHeader::read_footer_entry(&mut cursor))
    }
}
