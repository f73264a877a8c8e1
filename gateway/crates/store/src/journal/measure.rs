//! Keeps the live bytes of each segment up to date (store.md#live-bytes). A batch supplies the sizes of its own
//! records, and those of older segments are read from their footers.

use std::collections::VecDeque;

use super::compaction::visit_records;
use super::reader::{SegmentFile, Segments};
use crate::batch::{Batch, PlannedRecord};
use crate::format::checkpoint::SegmentEntry;
use crate::format::record;
use crate::ledger::{CountedOwners, Ledger, RecordSize, Sizes};
use crate::{Op, StoreError};

/// The number of records whose footer entries a start reads. The other segments are measured afterwards.
const START_RECORDS_MAX: u32 = if cfg!(test) { 40 } else { 20_000 };
/// The number that [`crate::Store::measure_live_bytes`] reads.
pub(super) const REQUESTED_RECORDS_MAX: u32 = 200_000;
/// The number of footer entries that are read again in each maintenance interval.
const INTERVAL_RECORDS_MAX: u32 = 1_000_000;

/// The sealed segments that wait to be measured.
#[derive(Debug, Default)]
pub(super) struct MeasureQueue {
    segments: VecDeque<u32>,
    /// The number of records that may still be read in this interval.
    budget: u32,
}

impl MeasureQueue {
    /// Begins a maintenance interval. Once a round is complete, the next takes the outdated segments before `sealed`.
    pub(super) fn refill(&mut self, ledger: &Ledger, sealed: u32) {
        self.budget = INTERVAL_RECORDS_MAX;
        if self.segments.is_empty() {
            let outdated =
                ledger.segments().filter(|(number, segment)| *number < sealed && segment.is_outdated());
            self.segments.extend(outdated.map(|(number, _)| number));
        }
    }

    /// Returns the next segment to measure. The budget does not delay the first measurement after a start.
    pub(super) fn pop(&mut self, ledger: &Ledger) -> Option<u32> {
        while self.budget > 0 {
            let number = self.segments.pop_front()?;
            let Some(segment) = ledger.get(number).filter(|segment| segment.is_outdated()) else { continue };
            if segment.was_measured() {
                self.budget = self.budget.saturating_sub(segment.records());
            }
            return Some(number);
        }
        None
    }
}

/// Measures the segment that a start has begun, and the others as far as that is quick.
pub(super) fn measure_at_start(
    ledger: &mut Ledger,
    segments: &Segments,
    current: u32,
) -> Result<(), StoreError> {
    if let (Some(entry), Some(segment)) = (ledger.entry(current), segments.get(current)) {
        ledger.set_sizes(&entry, read_sizes(&segment, &entry, ledger.counted_owners())?);
    }
    measure_unmeasured(ledger, segments, START_RECORDS_MAX);
    ledger.measure_new_segments();
    Ok(())
}

/// Measures segments that were never measured, with at most `budget` records together.
pub(super) fn measure_unmeasured(ledger: &mut Ledger, segments: &Segments, mut budget: u32) {
    let mut selected = Vec::new();
    for (number, segment) in ledger.segments().filter(|(_, segment)| !segment.was_measured()) {
        if let Some(left) = budget.checked_sub(segment.records()) {
            budget = left;
            selected.extend(ledger.entry(number).zip(segments.get(number)));
        }
    }
    for (entry, segment) in selected {
        // After an error, maintenance tries again and reports it.
        if let Ok(sizes) = read_sizes(&segment, &entry, ledger.counted_owners()) {
            ledger.set_sizes(&entry, sizes);
        }
    }
}

/// Reads the sizes of the records that are live in `entry`.
pub(super) fn read_sizes(
    segment: &SegmentFile,
    entry: &SegmentEntry,
    owners: &CountedOwners,
) -> Result<Sizes, StoreError> {
    let mut sizes = Sizes::default();
    visit_records(segment, Some(entry.end), |location, head| {
        if !entry.is_dead(location.record) {
            sizes.add(location.record, RecordSize::of_head(head, location.offset, owners));
        }
        Ok(())
    })?;
    Ok(sizes)
}

/// Gives the ledger the sizes of a batch's records that can be live. It must not have applied the batch yet.
pub(super) fn add_sizes(ledger: &mut Ledger, batch: &Batch) {
    let owners = ledger.counted_owners().clone();
    for (op, planned) in batch.planned_ops() {
        let PlannedRecord { location, length, .. } = *planned;
        match op {
            Op::Message(_, new) => ledger.add_size(location, RecordSize::of_message(new, planned, &owners)),
            Op::Keyed(..) | Op::Prepare(_) => ledger.add_size(location, RecordSize::plain(length)),
            Op::Commit(commit) => {
                for (change, at) in commit.changes.iter().zip(record::change_locations(commit, location)) {
                    ledger.add_size(at, RecordSize::plain(record::keyed_length(change)));
                }
            }
            Op::Moved(copies) => {
                for (copy, at) in copies.iter().zip(record::moved_locations(copies, location)) {
                    let size =
                        record::head(&copy.bytes).map(|head| RecordSize::of_head(&head, at.offset, &owners));
                    ledger.add_size(at, size.unwrap_or_default());
                }
            }
            Op::BackOut(..) => {}
        }
    }
}
