//! Assigns journal locations to records.
//!
//! The length of a record is known when it is added to a batch, so its location can be computed before the
//! committer writes it. Groups begin at 4 KiB boundaries. A record is never split, and moves to the next
//! segment if it does not fit. `format` encodes the bytes, and the committer checks that they match the
//! layout.

use crate::Location;
use crate::format::{BLOCK, footer, group};

/// A segment number and a byte offset in it, normally a boundary between groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub(crate) struct JournalOffset {
    pub(crate) segment: u32,
    pub(crate) offset: u32,
}

impl std::fmt::Display for JournalOffset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:08}.seg+{}", self.segment, self.offset)
    }
}

/// The planned position of a group in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupPlan {
    pub(crate) position: JournalOffset,
    pub(crate) first_record: u32,
    /// The index of the group's first operation in the batch.
    pub(crate) first_op: usize,
}

/// Tracks the location of the next record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    /// The segment size, which is exceeded only for a single larger record.
    segment_bytes: u64,
    segment: u32,
    /// The offset of the next record if a group is open, and otherwise of the next group.
    offset: u64,
    open: bool,
    record: u32,
    footer_bytes: u64,
    /// Whether the block reserved for a sync marker after the last group is still unused.
    has_sync_marker_block: bool,
}

/// The number of blocks that must stay free after a group: one for the sync marker written when idle, and one
/// for the sync marker that seals the segment.
const SYNC_MARKER_BLOCKS: u64 = 2;

impl Layout {
    /// Creates a layout that continues at `position`, in a segment that already has `record` records and
    /// `footer_bytes` bytes of footer entries.
    pub(crate) fn new(segment_bytes: u64, position: JournalOffset, record: u32, footer_bytes: u64) -> Self {
        Self {
            segment_bytes,
            segment: position.segment,
            offset: u64::from(position.offset),
            open: false,
            record,
            footer_bytes,
            has_sync_marker_block: false,
        }
    }

    /// Allocates `bytes` for a record that counts as `records` records and needs `lines` bytes in the footer.
    /// Returns its location, and the offset of the new group if it opens one.
    pub(crate) fn allocate(
        &mut self,
        bytes: u64,
        records: u32,
        lines: u64,
    ) -> (Location, Option<JournalOffset>) {
        let begin = if self.open { self.offset } else { self.offset + group::HEADER };
        let required = required_segment_size(begin + bytes, self.footer_bytes + lines);
        let is_segment_empty = self.offset == 0 && !self.open;
        if required > self.segment_bytes && !is_segment_empty {
            *self = Self {
                open: false,
                offset: 0,
                record: 0,
                footer_bytes: 0,
                segment: self.segment + 1,
                ..*self
            };
        }
        let opened = (!self.open).then(|| {
            let position = self.next_offset();
            self.offset += group::HEADER;
            self.open = true;
            position
        });
        let location = Location { segment: self.segment, offset: self.offset as u32, record: self.record };
        self.offset += bytes;
        self.record += records;
        self.footer_bytes += lines;
        (location, opened)
    }

    /// Returns the segment that [`Self::allocate`] would choose for a single record.
    pub(crate) fn segment_for(mut self, bytes: u64, lines: u64) -> u32 {
        self.allocate(bytes, 1, lines).0.segment
    }

    /// Switches to the next segment, whose first block is for a sync marker. Returns the end of the old
    /// segment. No group may be open.
    pub(crate) fn roll_segment(&mut self) -> JournalOffset {
        let segment_end = self.end_of_group();
        *self = Self {
            segment: self.segment + 1,
            offset: BLOCK,
            open: false,
            record: 0,
            footer_bytes: 0,
            has_sync_marker_block: false,
            ..*self
        };
        segment_end
    }

    /// Closes the open group, so that the next one begins at the next block boundary.
    pub(crate) fn close(&mut self) {
        if self.open {
            self.offset = align(self.offset);
            self.open = false;
            self.has_sync_marker_block = true;
        }
    }

    /// Allocates the block for a sync marker, if it is available.
    pub(crate) fn allocate_sync_marker(&mut self) -> Option<JournalOffset> {
        if self.open || !self.has_sync_marker_block {
            return None;
        }
        let position = self.next_offset();
        self.has_sync_marker_block = false;
        self.offset += BLOCK;
        Some(position)
    }

    /// Returns the aligned end of the open group, or else of the last group.
    pub(crate) fn end_of_group(&self) -> JournalOffset {
        JournalOffset { segment: self.segment, offset: align(self.offset) as u32 }
    }

    /// Returns the offset of the next group, or of the next record if a group is open.
    pub(crate) fn next_offset(&self) -> JournalOffset {
        JournalOffset { segment: self.segment, offset: self.offset as u32 }
    }
}

/// Rounds `offset` up to a block boundary.
pub(crate) fn align(offset: u64) -> u64 {
    offset.next_multiple_of(BLOCK)
}

/// Returns the size that a segment needs if its last group ends at `end` and its footer entries take `lines`
/// bytes.
pub(crate) fn required_segment_size(end: u64, lines: u64) -> u64 {
    align(end) + SYNC_MARKER_BLOCKS * BLOCK + footer::TRAILER + lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout() -> Layout {
        Layout::new(64 * 1024, JournalOffset { segment: 3, offset: 0 }, 0, 0)
    }

    #[test]
    fn groups_begin_at_boundaries() {
        let mut layout = layout();
        let (first, opened) = layout.allocate(100, 1, 10);
        assert_eq!(opened, Some(JournalOffset { segment: 3, offset: 0 }));
        assert_eq!(first, Location { segment: 3, offset: 80, record: 0 });
        let (second, opened) = layout.allocate(100, 2, 10);
        assert_eq!((second, opened), (Location { segment: 3, offset: 180, record: 1 }, None));
        layout.close();
        let (third, opened) = layout.allocate(100, 1, 10);
        assert_eq!(opened, Some(JournalOffset { segment: 3, offset: 4096 }));
        assert_eq!(third.record, 3);
    }

    #[test]
    fn overflowing_record_starts_next_segment() {
        let mut layout = layout();
        layout.allocate(40_000, 1, 10);
        let (location, opened) = layout.allocate(20_000, 1, 10);
        assert_eq!(location, Location { segment: 4, offset: 80, record: 0 });
        assert_eq!(opened, Some(JournalOffset { segment: 4, offset: 0 }));
    }

    #[test]
    fn oversized_record_gets_own_segment() {
        let mut layout = layout();
        layout.allocate(10, 1, 10);
        assert_eq!(layout.allocate(1_000_000, 1, 10).0.segment, 4);
        assert_eq!(layout.allocate(10, 1, 10).0.segment, 5);
    }

    #[test]
    fn closed_group_allows_one_sync_marker() {
        let mut layout = layout();
        assert_eq!(layout.allocate_sync_marker(), None);
        layout.allocate(10, 1, 10);
        assert_eq!(layout.allocate_sync_marker(), None, "a group is open");
        layout.close();
        assert_eq!(layout.allocate_sync_marker(), Some(JournalOffset { segment: 3, offset: 4096 }));
        assert_eq!(layout.allocate_sync_marker(), None);
        assert_eq!(layout.allocate(10, 1, 10).1, Some(JournalOffset { segment: 3, offset: 8192 }));
    }
}
