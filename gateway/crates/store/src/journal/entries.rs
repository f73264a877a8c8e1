//! Reads one owner's index entries from the segments, for a caller that has offloaded them and cannot use the
//! queue index (store.md#the-queue-index). The core captures the set of live records, and the reading happens
//! outside the core.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::compaction::visit_records;
use super::reader::Slot;
use crate::batch::Batch;
use crate::format::checkpoint::SegmentEntry;
use crate::format::record::{self, ParsedRecord};
use crate::{Id, Location, Op, OwnerId, RecoveredMessage, StoreError, UnitId};

/// A pending read of one owner's messages, as of the time the ticket was created. See
/// [`crate::Store::entries`].
#[derive(Debug, Default)]
pub struct EntriesTicket {
    /// The owner whose messages are read, or `None` for every owner.
    pub(crate) owner: Option<OwnerId>,
    /// The segments to scan, each with its bitmap of dead records.
    pub(crate) segments: Vec<(SegmentEntry, Arc<Slot>)>,
    /// The open and prepared units, whose messages are not committed yet.
    pub(crate) undecided: BTreeSet<UnitId>,
    /// The batches that may not be on disk yet.
    pub(crate) batches: Vec<Arc<Batch>>,
    /// Messages that are already known and need no I/O.
    pub(crate) known: Vec<RecoveredMessage>,
}

impl EntriesTicket {
    /// Extends a journal's ticket to the messages of every owner, which takes the same single scan.
    #[doc(hidden)]
    pub fn for_all_owners(self) -> Self {
        Self { owner: None, ..self }
    }

    /// Reads the entries, sorted by id. This blocks, so the core must not call it.
    pub fn read(self) -> Result<Vec<RecoveredMessage>, StoreError> {
        let mut found: BTreeMap<Id, RecoveredMessage> = self.known.iter().map(|m| (m.id, *m)).collect();
        for (entry, slot) in &self.segments {
            // A segment that has not been created yet has no records on disk.
            let Some(segment) = slot.get() else { continue };
            visit_records(segment, None, |location, head| {
                if !head.owner().is_some_and(|owner| self.includes(owner)) || entry.is_dead(location.record) {
                    return Ok(());
                }
                let entry = if head.has_file() {
                    match record::parse(&segment.record(location.offset)?, location) {
                        Some(ParsedRecord::Message(entry, ..)) => Some(entry),
                        _ => None,
                    }
                } else {
                    head.index_entry(location)
                };
                self.collect(entry, head.unit, &mut found);
                Ok(())
            })?;
        }
        for batch in &self.batches {
            for (op, planned) in batch.planned_ops() {
                self.collect_op(op, planned.location, &mut found);
            }
        }
        Ok(found.into_values().collect())
    }

    fn collect_op(&self, op: &Op, location: Location, found: &mut BTreeMap<Id, RecoveredMessage>) {
        match op {
            Op::Message(stored, message) if self.includes(message.owner) && self.is_live(location) => {
                self.collect(Some(message.recovered(stored)), message.unit, found);
            }
            Op::Moved(copies) => {
                for (copy, to) in copies.iter().zip(record::moved_locations(copies, location)) {
                    if let Some(ParsedRecord::Message(entry, unit, _)) = record::parse(&copy.bytes, to)
                        && self.includes(entry.owner)
                        && self.is_live(to)
                    {
                        self.collect(Some(entry), unit, found);
                    }
                }
            }
            _ => {}
        }
    }

    fn includes(&self, owner: OwnerId) -> bool {
        self.owner.is_none_or(|only| only == owner)
    }

    fn is_live(&self, location: Location) -> bool {
        let entry = self.segments.iter().find(|(entry, _)| entry.number == location.segment);
        entry.is_some_and(|(entry, _)| !entry.is_dead(location.record))
    }

    fn collect(
        &self,
        entry: Option<RecoveredMessage>,
        unit: Option<UnitId>,
        found: &mut BTreeMap<Id, RecoveredMessage>,
    ) {
        if let Some(entry) = entry.filter(|_| unit.is_none_or(|unit| !self.undecided.contains(&unit))) {
            found.insert(entry.id, entry);
        }
    }
}
