//! Finds the messages that were written before a point in the journal, but were not committed at that point.

use std::collections::{HashMap, HashSet};

use super::{Journal, visit_records};
use crate::format::record::{self, Kind, ParsedRecord};
use crate::{Location, StoreError, UnitId};

impl Journal {
    /// Returns the locations of the messages before `end` whose unit is not known to be decided before `end`.
    /// That includes a unit whose commit record was in a segment that has been removed. Blocks.
    #[doc(hidden)]
    pub fn uncommitted_at(&self, end: Location) -> Result<HashSet<Location>, StoreError> {
        let mut open_units: HashMap<UnitId, Vec<Location>> = HashMap::new();
        // A copy that compaction made of a committed message still names its unit.
        let mut committed_copies = HashSet::new();
        let numbers = self.ledger.segments().map(|(number, _)| number);
        for segment in numbers.filter(|number| *number <= end.segment).filter_map(|n| self.segments.get(n)) {
            visit_records(&segment, None, |location, head| {
                match (head.kind, head.unit) {
                    _ if (location.segment, location.offset) >= (end.segment, end.offset) => {}
                    (Kind::Message, Some(unit)) if !committed_copies.contains(&location) => {
                        open_units.entry(unit).or_default().push(location);
                    }
                    (Kind::Commit | Kind::BackOut, Some(unit)) => drop(open_units.remove(&unit)),
                    (Kind::Moved, _) => {
                        let parsed = record::parse(&segment.record(location.offset)?, location);
                        if let Some(ParsedRecord::Moved(copies)) = parsed {
                            let committed = copies.iter().filter(|copy| !copy.undecided);
                            committed_copies = committed.map(|copy| copy.to).collect();
                        }
                    }
                    _ => {}
                }
                Ok(())
            })?;
        }
        Ok(open_units.into_values().flatten().collect())
    }
}
