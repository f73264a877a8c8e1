//! Reads the footer of a sealed segment in pieces, because a whole one can have several megabytes.

use super::reader::SegmentFile;
use crate::format::Cursor;
use crate::format::footer::{TRAILER, Trailer};
use crate::format::record::RecordHeader;
use crate::planted::{Bug, is_injected};
use crate::{Location, StoreError};

const PIECE_BYTES: usize = if cfg!(test) { 500 } else { 256 << 10 };

/// Calls `visit` for each entry of a footer. Returns `false` without any call if the footer is missing or invalid, or
/// belongs to another segment.
pub(super) fn visit_footer(
    segment: &SegmentFile,
    visit: impl FnMut(Location, &RecordHeader) -> Result<(), StoreError>,
) -> Result<bool, StoreError> {
    let Some(at) = segment.length()?.checked_sub(TRAILER) else { return Ok(false) };
    let Some(trailer) = Trailer::read(&segment.read(at, TRAILER as usize)?) else { return Ok(false) };
    let is_valid = (trailer.segment == segment.number || is_injected(Bug::FooterSegmentUnchecked))
        && u64::from(trailer.end) + u64::from(trailer.lines_length) == at
        && scan(segment, &trailer, |_, _| Ok(()))?;
    if is_valid && !scan(segment, &trailer, visit)? {
        return Err(segment.corruption_error(trailer.end, "its footer changed while it was read"));
    }
    Ok(is_valid)
}

/// Visits the entries, and then returns whether they are those that the trailer describes.
fn scan(
    segment: &SegmentFile,
    trailer: &Trailer,
    mut visit: impl FnMut(Location, &RecordHeader) -> Result<(), StoreError>,
) -> Result<bool, StoreError> {
    let length = trailer.lines_length as usize;
    let mut checksum = crc32fast::Hasher::new();
    let mut unparsed = Vec::new();
    let mut record = 0;
    for start in (0..length).step_by(PIECE_BYTES) {
        let piece = segment.read(u64::from(trailer.end) + start as u64, PIECE_BYTES.min(length - start))?;
        checksum.update(&piece);
        unparsed.extend_from_slice(&piece);
        let mut cursor = Cursor::new(&unparsed);
        let mut parsed = 0;
        // An entry that the piece cuts off is read with the next one.
        while let Some((offset, head)) = RecordHeader::read_footer_entry(&mut cursor) {
            visit(Location { segment: segment.number, offset, record }, &head)?;
            record += 1;
            parsed = unparsed.len() - cursor.remaining();
        }
        unparsed.drain(..parsed);
    }
    Ok(unparsed.is_empty() && record == trailer.records && checksum.finalize() == trailer.lines_checksum)
}
