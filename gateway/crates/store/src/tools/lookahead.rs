//! A first pass over the journal that collects the outcomes of units and messages before the replay.
//!
//! A salvage continues past gaps. To handle a gap it must know whether a later record decides a unit, or a
//! later copy shows that the unit was decided.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::contents::spot;
use super::segment::{Lost, Records};
use super::survey::records_of;
use super::walk::{Hole, Journal, Step, Walk};
use crate::format::group::{GroupHeader, GroupKind};
use crate::format::record::Parsed;
use crate::layout::Spot;
use crate::{Id, Place, StoreError, UnitId};

/// The outcomes and gaps that the first pass found.
#[derive(Debug, Default)]
pub(crate) struct Foreseen {
    /// The messages whose deletion is recorded only outside the current journal.
    pub(super) dead: HashSet<Id>,
    /// The units that are known to be committed, but whose commit record is not in the journal.
    pub(super) committed: HashSet<UnitId>,
    /// The units whose back-out is recorded only outside the current journal.
    pub(super) backed_out: HashSet<UnitId>,
    /// The units whose commit or back-out record is in the journal.
    decided: HashSet<UnitId>,
    /// The last offset at which each unit is known to be undecided.
    open_at: HashMap<UnitId, Spot>,
    /// One entry for each step of the walk.
    pub(super) steps: Vec<Ahead>,
    /// The inclusive ranges of segment numbers that are missing and may have been needed.
    pub(super) missing: Vec<(u32, u32)>,
}

/// The information that the first pass collected about one step of the walk.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// The earliest offset at which the batch of this step's records can begin.
    pub(super) batch: Spot,
    /// The start number, if this step is a start group.
    pub(super) start: Option<u32>,
    /// A gap to handle after this step: the offset where it ends, and whether its content is unknown (`false`
    /// if it was read elsewhere).
    pub(super) missing: Option<(Spot, bool)>,
}

impl Foreseen {
    /// Scans the whole journal. `dropped` holds the numbers of removed segments whose content is fully known.
    pub(super) fn look(
        &mut self,
        journal: &Journal,
        walk: &Walk,
        listed: bool,
        dropped: &BTreeSet<u32>,
    ) -> Result<(), StoreError> {
        let mut batches = Batches::default();
        let oldest = journal.segments.keys().next().copied().unwrap_or(0);
        if !listed && self.lacks(&missing_between(journal, 0, oldest), dropped) {
            batches.is_broken = true;
        }
        for step in &walk.steps {
            let mut ahead = Ahead::default();
            let records = records_of(journal, step)?;
            match step {
                Step::Group(group) => {
                    ahead.batch = batches.enter(&group.header);
                    ahead.start =
                        matches!(group.header.kind, GroupKind::Start { .. }).then_some(group.header.start);
                    ahead.missing = last_end(&records).map(|at| (at, true));
                }
                Step::Hole(hole) if !listed && journal.is_over_missing(hole) => {
                    let between = missing_between(journal, hole.at.segment, hole.to.segment);
                    let last = between.last().map(|(_, last)| Spot { segment: *last, offset: 0 });
                    let at = if hole.to.offset > 0 { Some(hole.to) } else { last };
                    let beside = hole.to.offset > 0 && journal.segments.contains_key(&hole.to.segment);
                    let unknown = self.lacks(&between, dropped) || beside;
                    ahead.missing = at.map(|at| (at, unknown));
                }
                Step::Hole(Hole { to, records: None, .. }) => ahead.missing = Some((*to, true)),
                Step::Hole(_) => ahead.missing = last_end(&records).map(|at| (at, true)),
            }
            batches.is_broken |= ahead.missing.is_some_and(|(_, unknown)| unknown);
            for good in &records.good {
                self.read(&good.parsed, good.place, ahead.batch);
            }
            self.steps.push(ahead);
        }
        // The replay applies the outcomes that are in the journal, in journal order.
        self.committed.retain(|unit| !self.decided.contains(unit));
        Ok(())
    }

    /// Records the ranges that contain a segment with unknown content, and returns `true` if there are any.
    fn lacks(&mut self, missing: &[(u32, u32)], dropped: &BTreeSet<u32>) -> bool {
        let known = |(first, last): &(u32, u32)| {
            dropped.range(first..=last).count() as u64 == u64::from(last - first) + 1
        };
        let unknown = missing.iter().filter(|range| !known(range));
        let before = self.missing.len();
        self.missing.extend(unknown);
        self.missing.len() > before
    }

    /// Processes a journal record whose batch begins at or after `batch`.
    fn read(&mut self, parsed: &Parsed, place: Place, batch: Spot) {
        match parsed {
            Parsed::Message(_, Some(unit), _)
            | Parsed::Keyed(Some(unit), _)
            | Parsed::Prepare { unit, .. } => {
                self.open(*unit, spot(place));
            }
            Parsed::Commit { unit: Some(unit), .. } | Parsed::BackOut(unit) => {
                self.decided.insert(*unit);
            }
            Parsed::Moved(copies) => {
                for copy in copies {
                    match &copy.parsed {
                        // Compaction moves the records of a decided unit only if the unit was committed.
                        Parsed::Message(_, Some(unit), _) | Parsed::Keyed(Some(unit), _)
                            if !copy.undecided =>
                        {
                            self.committed.insert(*unit);
                        }
                        // The unit may have been decided earlier in the batch that moved this record.
                        Parsed::Message(_, Some(unit), _)
                        | Parsed::Keyed(Some(unit), _)
                        | Parsed::Prepare { unit, .. } => self.open(*unit, batch),
                        _ => {}
                    }
                }
            }
            Parsed::Message(_, None, _) | Parsed::Keyed(None, _) | Parsed::Commit { unit: None, .. } => {}
        }
    }

    /// Collects the outcomes from a record of a removed segment. Such a segment has no live records.
    pub(crate) fn dropped(&mut self, parsed: &Parsed) {
        match parsed {
            Parsed::Commit { unit, kills, .. } => {
                self.committed.extend(unit);
                self.dead.extend(kills);
            }
            Parsed::BackOut(unit) => drop(self.backed_out.insert(*unit)),
            Parsed::Moved(_) => self.read(parsed, Place::default(), Spot::default()),
            Parsed::Message(..) | Parsed::Keyed(..) | Parsed::Prepare { .. } => {}
        }
    }

    /// Returns `true` if the journal decides the unit, or the unit is known to be committed.
    pub(super) fn is_decided(&self, unit: UnitId) -> bool {
        self.decided.contains(&unit) || self.committed.contains(&unit)
    }

    /// Returns `true` if the unit may have been decided in the gap that ends at `at`.
    pub(super) fn may_end(&self, unit: UnitId, at: Spot) -> bool {
        !self.decided.contains(&unit) && self.open_at.get(&unit).is_none_or(|open| *open < at)
    }

    fn open(&mut self, unit: UnitId, at: Spot) {
        let open = self.open_at.entry(unit).or_default();
        *open = at.max(*open);
    }
}

/// Returns the offset of the last lost record that may have deleted a message or decided a unit.
fn last_end(records: &Records) -> Option<Spot> {
    let ends = |lost: &&Lost| lost.head.is_none_or(|head| head.recovered(lost.place).is_none());
    records.lost.iter().filter(ends).map(|lost| spot(lost.place)).max()
}

/// Returns the inclusive ranges of missing segment numbers that are above `from` and at most `to`.
fn missing_between(journal: &Journal, from: u32, to: u32) -> Vec<(u32, u32)> {
    let mut missing = Vec::new();
    let mut next = u64::from(from) + 1;
    let there = journal.segments.range(from..=to.max(from)).map(|(number, _)| u64::from(*number));
    for number in there.filter(|number| *number > u64::from(from)).chain([u64::from(to) + 1]) {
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
struct Batches {
    at: Spot,
    segment: u32,
    /// Whether a gap precedes the next group.
    is_broken: bool,
}

impl Batches {
    fn enter(&mut self, header: &GroupHeader) -> Spot {
        if header.kind == GroupKind::Mark {
            return self.at;
        }
        if header.spot.offset > 0 {
            self.at = header.spot;
        } else if self.is_broken {
            self.at = Spot { segment: self.segment, offset: 0 };
        }
        (self.segment, self.is_broken) = (header.spot.segment, false);
        self.at
    }
}
