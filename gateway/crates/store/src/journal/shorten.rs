//! Frees the end of a segment whose live records do not all fit in the disk reserve
//! (store.md#a-full-or-failing-disk).
//!
//! Compaction moves only the last records. A checkpoint then lists the segment with an earlier end, and the file is
//! truncated there. What remains is a segment without a footer, as a crash leaves one.

use std::collections::HashMap;

use super::compaction::visit_records;
use super::reader::{SegmentFile, Segments};
use crate::StoreError;
use crate::format::checkpoint::SegmentEntry;
use crate::format::group;
use crate::layout::JournalOffset;

/// A boundary between groups at which a segment can be truncated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Boundary {
    pub(crate) end: JournalOffset,
    /// The number of records before it.
    pub(crate) records: u32,
}

/// Returns the earliest boundary after which the live records need at most `bytes_max`, and no more than the
/// truncation frees.
pub(super) fn find_boundary(
    segment: &SegmentFile,
    entry: &SegmentEntry,
    bytes_max: u64,
) -> Result<Option<Boundary>, StoreError> {
    let at = |offset, records| Boundary { end: JournalOffset { segment: entry.number, offset }, records };
    let mut boundaries = Vec::new();
    let mut live = Vec::new();
    let mut previous_end = 0;
    visit_records(segment, Some(entry.end), |location, head| {
        // Only a group's header leaves a gap between records.
        if location.offset > previous_end && location.offset < entry.end && location.record > 0 {
            boundaries.push(at(location.offset.saturating_sub(group::HEADER as u32), location.record));
        }
        previous_end = previous_end.max(location.offset.saturating_add(head.length));
        if !entry.is_dead(location.record) {
            live.push((location, *head));
        }
        Ok(())
    })?;
    boundaries.push(at(entry.end, entry.records));
    let file_bytes = segment.length()?;
    let mut found = None;
    let mut bytes = 0;
    // The counted length of each body, by its end.
    let mut bodies: HashMap<u32, u32> = HashMap::new();
    for boundary in boundaries.into_iter().rev() {
        while let Some((location, head)) = live.pop_if(|(location, _)| location.record >= boundary.records) {
            let tail = head.tail(location.offset).unwrap_or_default();
            let counted = bodies.entry(tail.end).or_default();
            bytes += u64::from(head.length - if head.shares_tail() { 0 } else { tail.length });
            bytes += u64::from(tail.length.saturating_sub(*counted));
            *counted = tail.length.max(*counted);
        }
        if bytes > bytes_max {
            break;
        }
        if bytes < file_bytes.saturating_sub(boundary.end.offset.into()) {
            found = Some(boundary);
        }
    }
    Ok(found)
}

/// Truncates a segment at the end that a durable checkpoint lists. If a reader or a backup still has the segment, it
/// is left for the next checkpoint.
pub(super) fn truncate(segments: &Segments, end: JournalOffset) {
    if let Some(segment) = segments.get_unshared(end.segment)
        && let Err(error) = segment.file.set_length(end.offset.into())
    {
        tracing::warn!(%error, path = segment.path, "cannot truncate a segment");
    }
}
