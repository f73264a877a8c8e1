//! Checks where compact messages occur and what they refer to (see "Compact messages" and "Copies" in
//! disk-format.md).
//!
//! The checks need only the bytes that a footer line has, so they cover the dead records of a sealed segment.

use std::collections::BTreeMap;
use std::ops::Range;

use super::raw::Cursor;
use super::records::{COMPACT, IN_FILE, MESSAGE, MOVED};
use super::segments::JournalOffset;

/// The extent and the first bytes of a record, as in a footer line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Line<'a> {
    pub(super) location: JournalOffset,
    pub(super) length: u32,
    /// The record from its offset 8 on.
    pub(super) bytes: &'a [u8],
}

#[derive(Debug)]
pub(super) struct References {
    version: u32,
    /// The number of bytes that each possible holder can share, by the offset at which it ends.
    holders: BTreeMap<JournalOffset, u32>,
    /// The extent of the latest moved record.
    moved: Option<Range<JournalOffset>>,
}

impl References {
    pub(super) fn new(version: u32) -> Self {
        Self { version, holders: BTreeMap::new(), moved: None }
    }

    /// Checks the next record of a segment, and remembers it if it can be a holder.
    pub(super) fn add(&mut self, line: Line<'_>) -> Result<(), &'static str> {
        let field = |offset: usize| {
            let value = line.bytes.get(offset - 8..).and_then(|bytes| Cursor::new(bytes).u32());
            value.ok_or("a message record is too short")
        };
        let end = line.location.plus(line.length);
        match *line.bytes {
            [MOVED, ..] => self.moved = Some(line.location..end),
            [MESSAGE, flags, ..] if flags & IN_FILE == 0 => {
                let body = line.length.checked_sub(field(12)?.saturating_add(72));
                self.holders.insert(end, body.ok_or("an envelope does not fit into its record")?);
            }
            [COMPACT, ..] if self.version < 3 => return Err("a compact message before version 3"),
            [COMPACT, ..] => {
                let (body, tail, distance) = (field(72)?, field(76)?, field(80)?);
                let stored = if distance == 0 { tail } else { 4 };
                if tail > body || line.length < stored.saturating_add(84) {
                    return Err("a tail does not fit into its body or its record");
                }
                if distance != 0 {
                    return self.check_reference(line.location, tail, distance);
                }
                self.holders.insert(end, tail);
            }
            _ => {}
        }
        Ok(())
    }

    fn check_reference(&self, record: JournalOffset, tail: u32, distance: u32) -> Result<(), &'static str> {
        let offset = record.offset.checked_sub(distance).ok_or("a reference leaves its segment")?;
        let begin = JournalOffset { offset, ..record };
        if tail > distance {
            return Err("a reference points forwards");
        }
        if self.holders.get(&begin.plus(tail)).is_none_or(|available| *available < tail) {
            return Err("a shared tail is not the end of a holder");
        }
        match &self.moved {
            Some(moved) if moved.contains(&record) && begin <= moved.start => {
                Err("a reference leaves its moved record")
            }
            _ => Ok(()),
        }
    }
}
