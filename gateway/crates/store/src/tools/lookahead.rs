//! A first pass over the journal that collects the outcomes of units and messages before the replay.
//!
//! A salvage continues past gaps. To handle a gap it must know whether a later record decides a unit, or a
//! later copy shows that the unit was decided.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::contents::journal_offset;
use super::segment::{LostRecords, Records};
use super::survey::read_step_records;
use super::walk::{Hole, JournalReader, JournalScan, Step};
use crate::format::group::{GroupHeader, GroupKind};
use crate::format::record::ParsedRecord;
use crate::layout::JournalOffset;
use crate::{Id, Location, StoreError, UnitId};

/// The outcomes and gaps that the first pass found.
#[derive(Debug, Default)]
pub(crate) struct Lookahead {
    /// The messages whose deletion was found in a stale group of a removed segment.
    pub(super) dead: HashSet<Id>,
    /// The units that are known to be committed, but whose commit record is not in the journal.
    pub(super) committed: HashSet<UnitId>,
    /// The units whose back-out was found in a stale group of a removed segment.
    pub(super) backed_out: HashSet<UnitId>,
    /// The units whose commit or back-out record is in the journal.
    decided: HashSet<UnitId>,
    /// The last offset at which each unit is known to be undecided.
    last_open_offsets: HashMap<UnitId, JournalOffset>,
    /// One entry for each step of the walk.
    pub(super) steps: Vec<StepInfo>,
    /// The inclusive ranges of segment numbers that are missing and may have been needed.
    pub(super) missing: Vec<(u32, u32)>,
}

/// The information that the first pass collected about one step of the walk.
#[derive(Debug, Default)]
pub(super) struct StepInfo {
    /// The earliest offset at which the batch of this step's records can begin.
    pub(super) batch_start: JournalOffset,
    /// The start number, if this step is the first group written at a startup.
    pub(super) start: Option<u32>,
    /// A gap to handle after this step: the offset where it ends, and whether its content is unknown (`false`
    /// if it was read elsewhere).
    pub(super) gap: Option<(JournalOffset, bool)>,
}

impl Lookahead {
    /// Scans the whole journal. `dropped` holds the numbers of removed segments whose content is fully known.
    pub(super) fn scan(
        &mut self,
        journal: &JournalReader,
        walk: &JournalScan,
        has_checkpoint: bool,
        dropped: &BTreeSet<u32>,
    ) -> Result<(), StoreError> {
        let mut batches = BatchTracker::default();
        let oldest = journal.segments.keys().next().copied().unwrap_or(0);
        if !has_checkpoint && self.record_missing(&missing_segment_ranges(journal, 0, oldest), dropped) {
            batches.after_gap = true;
        }
        for step in &walk.steps {
            let mut info = StepInfo::default();
            let records = read_step_records(journal, step)?;
            match step {
                Step::Group(group) => {
                    info.batch_start = batches.advance(&group.header);
                    info.start =
                        matches!(group.header.kind, GroupKind::Start { .. }).then_some(group.header.start);
                    info.gap = last_lost_decision_offset(&records).map(|at| (at, true));
                }
                Step::Hole(hole) if !has_checkpoint && journal.spans_missing_segment(hole) => {
                    let between = missing_segment_ranges(journal, hole.at.segment, hole.to.segment);
                    let last = between.last().map(|(_, last)| JournalOffset { segment: *last, offset: 0 });
                    let at = if hole.to.offset > 0 { Some(hole.to) } else { last };
                    let is_mid_segment =
                        hole.to.offset > 0 && journal.segments.contains_key(&hole.to.segment);
                    let unknown = self.record_missing(&between, dropped) || is_mid_segment;
                    info.gap = at.map(|at| (at, unknown));
                }
                Step::Hole(Hole { to, records: None, .. }) => info.gap = Some((*to, true)),
                Step::Hole(_) => info.gap = last_lost_decision_offset(&records).map(|at| (at, true)),
            }
            batches.after_gap |= info.gap.is_some_and(|(_, unknown)| unknown);
            for intact in &records.intact {
                self.visit_record(&intact.parsed, intact.location, info.batch_start);
            }
            self.steps.push(info);
        }
        // The replay applies the outcomes that are in the journal, in journal order.
        self.committed.retain(|unit| !self.decided.contains(unit));
        Ok(())
    }

    /// Records the ranges that contain a segment with unknown content, and returns `true` if there are any.
    fn record_missing(&mut self, missing: &[(u32, u32)], dropped: &BTreeSet<u32>) -> bool {
        let known = |(first, last): &(u32, u32)| {
            dropped.range(first..=last).count() as u64 == u64::from(last - first) + 1
        };
        let unknown = missing.iter().filter(|range| !known(range));
        let before = self.missing.len();
        self.missing.extend(unknown);
        self.missing.len() > before
    }

    /// Processes a journal record whose batch begins at or after `batch`.
    fn visit_record(&mut self, parsed: &ParsedRecord, location: Location, batch: JournalOffset) {
        match parsed {
            ParsedRecord::Message(_, Some(unit), _)
            | ParsedRecord::Keyed(Some(unit), _)
            | ParsedRecord::Prepare { unit, .. } => {
                self.mark_open(*unit, journal_offset(location));
            }
            ParsedRecord::Commit { unit: Some(unit), .. } | ParsedRecord::BackOut(unit) => {
                self.decided.insert(*unit);
            }
            ParsedRecord::Moved(copies) => {
                for copy in copies {
                    match &copy.parsed {
                        // Compaction moves the records of a decided unit only if the unit was committed.
                        ParsedRecord::Message(_, Some(unit), _) | ParsedRecord::Keyed(Some(unit), _)
                            if !copy.undecided =>
                        {
                            self.committed.insert(*unit);
                        }
                        // The unit may have been decided earlier in the batch that moved this record.
                        ParsedRecord::Message(_, Some(unit), _)
                        | ParsedRecord::Keyed(Some(unit), _)
                        | ParsedRecord::Prepare { unit, .. } => self.mark_open(*unit, batch),
                        _ => {}
                    }
                }
            }
            ParsedRecord::Message(_, None, _)
            | ParsedRecord::Keyed(None, _)
            | ParsedRecord::Commit { unit: None, .. } => {}
        }
    }

    /// Collects the outcomes from a record of a removed segment. Such a segment has no live records.
    pub(crate) fn visit_dropped_record(&mut self, parsed: &ParsedRecord) {
        match parsed {
            ParsedRecord::Commit { unit, deletions, .. } => {
                self.committed.extend(unit);
                self.dead.extend(deletions);
            }
            ParsedRecord::BackOut(unit) => drop(self.backed_out.insert(*unit)),
            ParsedRecord::Moved(_) => {
                self.visit_record(parsed, Location::default(), JournalOffset::default());
            }
            ParsedRecord::Message(..) | ParsedRecord::Keyed(..) | ParsedRecord::Prepare { .. } => {}
        }
    }

    /// Returns `true` if the journal decides the unit, or the unit is known to be committed.
    pub(super) fn is_decided(&self, unit: UnitId) -> bool {
        self.decided.contains(&unit) || self.committed.contains(&unit)
    }

    /// Returns `true` if the unit may have been decided in the gap that ends at `at`.
    pub(super) fn may_be_decided_in_gap(&self, unit: UnitId, at: JournalOffset) -> bool {
        !self.decided.contains(&unit) && self.last_open_offsets.get(&unit).is_none_or(|open| *open < at)
    }

    fn mark_open(&mut self, unit: UnitId, at: JournalOffset) {
        let open = self.last_open_offsets.entry(unit).or_default();
        *open = at.max(*open);
    }
}

/// Returns the offset of the last lost record that may have deleted a message or decided a unit.
fn last_lost_decision_offset(records: &Records) -> Option<JournalOffset> {
    let may_hold_outcome =
        |lost: &&LostRecords| lost.head.is_none_or(|head| head.index_entry(lost.location).is_none());
    records.lost.iter().filter(may_hold_outcome).map(|lost| journal_offset(lost.location)).max()
}

/// Returns the inclusive ranges of missing segment numbers that are above `from` and at most `to`.
fn missing_segment_ranges(journal: &JournalReader, from: u32, to: u32) -> Vec<(u32, u32)> {
    let mut missing = Vec::new();
    let mut next = u64::from(from) + 1;
    let present = journal.segments.range(from..=to.max(from)).map(|(number, _)| u64::from(*number));
    for number in present.filter(|number| *number > u64::from(from)).chain([u64::from(to) + 1]) {
        if next < number {
            // Both values are segment numbers, so they fit in a `u32`.
            missing.push((next as u32, (number - 1) as u32));
        }
        next = number + 1;
    }
    missing
}

/// Tracks where the current batch begins. A batch has one group in each segment that it spans.
#[derive(Debug, Default)]
struct BatchTracker {
    at: JournalOffset,
    segment: u32,
    /// Whether a gap precedes the next group.
    after_gap: bool,
}

impl BatchTracker {
    fn advance(&mut self, header: &GroupHeader) -> JournalOffset {
        if header.kind == GroupKind::SyncMarker {
            return self.at;
        }
        if header.position.offset > 0 {
            self.at = header.position;
        } else if self.after_gap {
            self.at = JournalOffset { segment: self.segment, offset: 0 };
        }
        (self.segment, self.after_gap) = (header.position.segment, false);
        self.at
    }
}
