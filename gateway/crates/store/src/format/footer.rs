//! The footer of a sealed segment: a line for each record, so that a start need not read the records themselves.
//!
//! It ends with a trailer, which is the end of the file and names the segment.

use super::record::{Head, SHORT_LINE};
use super::{Append, Cursor};

/// Bytes of the trailer.
pub(crate) const TRAILER: u64 = 40;

const MAGIC: &[u8; 8] = b"MQEFOOT1";

/// What the trailer says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub(crate) segment: u32,
    pub(crate) start: u32,
    /// Where the last group ends.
    pub(crate) end: u32,
    pub(crate) records: u32,
    pub(crate) lines_length: u32,
    pub(crate) lines_checksum: u32,
}

impl Trailer {
    /// Appends the trailer to the lines.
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

    /// The trailer in these bytes, if they are one.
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

    /// The lines, if they are those that the trailer means.
    pub(crate) fn lines(&self, bytes: Vec<u8>) -> Option<Lines> {
        if bytes.len() != self.lines_length as usize || crc32fast::hash(&bytes) != self.lines_checksum {
            return None;
        }
        if u64::from(self.records) * SHORT_LINE > bytes.len() as u64 {
            return None;
        }
        let mut cursor = Cursor::new(&bytes);
        let is_whole = (0..self.records).all(|_| Head::read_line(&mut cursor).is_some());
        (is_whole && cursor.remaining() == 0).then_some(Lines(bytes))
    }
}

/// The verified lines of a footer. They are parsed as they are visited, which needs a third of the memory.
#[derive(Debug)]
pub(crate) struct Lines(Vec<u8>);

impl Lines {
    /// Returns the offset and head of each record.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, Head)> {
        let mut cursor = Cursor::new(&self.0);
        std::iter::from_fn(move || Head::read_line(&mut cursor))
    }
}
