//! Parses the checkpoint file (see "Checkpoint" in disk-format.md).

use std::collections::BTreeSet;
use std::error::Error;

use super::raw::{Cursor, crc32};
use super::segments::JournalOffset;

const MAGIC: &[u8] = b"MQECKPT2";
/// The magic of version 1, whose segment list has no nonces.
const MAGIC_1: &[u8] = b"MQECKPT1";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) start: u32,
    pub(super) nonce: u64,
    /// The checkpoint's position, called P in disk-format.md.
    pub(super) position: JournalOffset,
    /// The checksum of the group that ends at `position`.
    pub(super) previous_checksum: u32,
    /// The listed segments, sorted by number and without duplicates.
    pub(super) segments: Vec<ListedSegment>,
    pub(super) open: BTreeSet<u64>,
    pub(super) prepared: BTreeSet<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ListedSegment {
    pub(super) number: u32,
    pub(super) end: u32,
    pub(super) records: u32,
    /// The random nonce under which the segment was written. `None` in version 1.
    pub(super) nonce: Option<u64>,
    dead: Vec<u8>,
}

impl ListedSegment {
    /// Returns `true` if the record's dead bit is set, or the record is beyond the bitmap.
    pub(super) fn is_dead(&self, number: usize) -> bool {
        self.dead.get(number / 8).is_none_or(|byte| byte >> (number % 8) & 1 == 1)
    }
}

/// Parses a checkpoint file, which holds two copies.
///
/// Interpretation: each copy must fit within its half of the file. An odd length, or a half that is not a
/// whole number of blocks, is tolerated because one valid copy is enough.
pub(super) fn read(file: &[u8]) -> Result<Checkpoint, Box<dyn Error>> {
    let (first, second) = file.split_at(file.len() / 2);
    let (has_bits, rest) = match (verify_copy(first), verify_copy(second)) {
        (Some(first), Some(second)) if first != second => return Err("its two copies differ".into()),
        (None, None) => return Err("no copy in it verifies".into()),
        (Some(rest), _) | (None, Some(rest)) => rest,
    };
    let mut cursor = Cursor::new(rest);
    let checkpoint = parse_content(&mut cursor, has_bits).ok_or("a list extends past the end of the copy")?;
    if !cursor.rest.is_empty() {
        return Err("unexpected bytes follow its lists".into());
    }
    check(checkpoint)
}

fn verify_copy(half: &[u8]) -> Option<(bool, &[u8])> {
    let mut cursor = Cursor::new(half);
    let magic = cursor.take(8)?;
    if magic != MAGIC && magic != MAGIC_1 {
        return None;
    }
    let (length, checksum) = (cursor.u32()?, cursor.u32()?);
    let rest = cursor.take_bytes(length).filter(|rest| crc32(rest) == checksum)?;
    Some((magic == MAGIC, rest))
}

fn parse_content(cursor: &mut Cursor<'_>, has_bits: bool) -> Option<Checkpoint> {
    let (start, nonce) = (cursor.u32()?, cursor.u64()?);
    let position = JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? };
    let previous_checksum = cursor.u32()?;
    // Skip the id counters, which only a writer needs.
    cursor.take(16)?;
    let mut segments = Vec::new();
    for _ in 0..cursor.u32()? {
        let (number, end, records) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
        let nonce = if has_bits { Some(cursor.u64()?) } else { None };
        let dead = cursor.take_bytes(records.div_ceil(8))?.to_vec();
        segments.push(ListedSegment { number, end, records, nonce, dead });
    }
    let [open, prepared] = [parse_units(cursor)?, parse_units(cursor)?];
    segments.sort_by_key(|listed| listed.number);
    Some(Checkpoint { start, nonce, position, previous_checksum, segments, open, prepared })
}

fn parse_units(cursor: &mut Cursor<'_>) -> Option<BTreeSet<u64>> {
    let count = cursor.u32()?;
    Some(cursor.ids(count)?.into_iter().collect())
}

/// Interpretation: a segment list that contradicts itself or the checkpoint's position is damage.
fn check(checkpoint: Checkpoint) -> Result<Checkpoint, Box<dyn Error>> {
    if checkpoint.segments.windows(2).any(|pair| matches!(pair, [a, b] if a.number == b.number)) {
        return Err("it lists a segment twice".into());
    }
    let beyond = |listed: &ListedSegment| {
        JournalOffset { segment: listed.number, offset: listed.end } > checkpoint.position
    };
    if checkpoint.segments.iter().any(beyond) {
        return Err("it lists a segment beyond its position".into());
    }
    Ok(checkpoint)
}
