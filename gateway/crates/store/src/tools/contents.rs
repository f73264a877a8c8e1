//! Reconstructs the contents of a store in simple in-memory maps by applying its records (see "Records" in
//! disk-format.md).

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use super::lookahead::Lookahead;
use crate::bodies::BodyFileRef;
use crate::format::record::{ParsedCopy, ParsedRecord};
use crate::layout::JournalOffset;
use crate::{Id, KeyedChange, Location, RecoveredMessage, UnitId};

/// A message that is committed, or belongs to an undecided unit.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Message {
    pub(crate) entry: RecoveredMessage,
    /// The length of the message's record in bytes.
    pub(crate) length: u32,
    pub(crate) file: Option<BodyFileRef>,
    pub(crate) unit: Option<UnitId>,
    /// The last journal offset at which the message is known to be live. Any deletion comes after it.
    pub(crate) last_live_offset: JournalOffset,
}

/// The records of an undecided unit.
#[derive(Debug, Default)]
pub(crate) struct Unit {
    pub(crate) messages: Vec<Id>,
    pub(crate) changes: Vec<(KeyedChange, Location)>,
    /// If the unit is prepared: the messages that its commit will delete, the caller's note, and the location
    /// of the prepare record.
    pub(crate) prepared: Option<(Vec<Id>, Bytes, Location)>,
}

/// The messages, keys and undecided units of a store.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) messages: BTreeMap<Id, Message>,
    pub(crate) keyed: BTreeMap<Vec<u8>, (Bytes, Location)>,
    pub(crate) units: BTreeMap<UnitId, Unit>,
    /// The messages that are known to be deleted.
    pub(crate) dead: HashSet<Id>,
    /// The units that are known to be committed. Copies of their records may appear after the commit.
    committed: HashSet<UnitId>,
    backed_out: HashSet<UnitId>,
    /// Whether to apply the copies in moved records. This is necessary when no checkpoint lists the live
    /// records.
    apply_copies: bool,
    /// The earliest offset at which the batch of the next records can begin.
    pub(crate) batch_start: JournalOffset,
    /// The offset at which each key was last set or removed. Maintained only with `apply_copies`.
    changed_at: HashMap<Vec<u8>, JournalOffset>,
    /// The end of the latest gap in the journal. Nothing is missing between it and the current offset.
    pub(crate) gap: Option<JournalOffset>,
    /// The messages whose unit was assumed to be committed, because its commit or back-out record may be
    /// missing.
    pub(crate) assumed_committed: BTreeSet<Id>,
    /// The prepared units that may have been committed or backed out in a gap.
    pub(crate) unknown_outcome: BTreeSet<UnitId>,
    /// The number of open units that were backed out by a restart.
    pub(crate) abandoned_units: u64,
}

impl Contents {
    pub(crate) fn new(apply_copies: bool) -> Self {
        Self { apply_copies, ..Self::default() }
    }

    /// Applies the next journal record, which is `length` bytes long.
    pub(crate) fn apply(&mut self, parsed: &ParsedRecord, location: Location, length: u32) {
        match parsed {
            ParsedRecord::Message(entry, unit, file) => {
                self.add_message(*entry, length, *file, *unit, journal_offset(location));
            }
            ParsedRecord::Keyed(unit, change) => self.add_change(*unit, change, location),
            ParsedRecord::Commit { unit, deletions, changes } => {
                if let Some(unit) = unit {
                    self.commit(*unit, journal_offset(location));
                }
                deletions.iter().for_each(|id| self.delete(*id));
                for (change, location) in changes {
                    self.set(change, *location, journal_offset(*location));
                }
            }
            ParsedRecord::BackOut(unit) => self.back_out(*unit),
            ParsedRecord::Prepare { unit, deletions, note } => self.prepare(*unit, deletions, note, location),
            ParsedRecord::Moved(copies) if self.apply_copies => self.apply_moved(copies),
            ParsedRecord::Moved(_) => {}
        }
    }

    /// Adds a record that the checkpoint lists as live. `is_undecided` returns whether a unit is undecided.
    pub(crate) fn restore(
        &mut self,
        parsed: &ParsedRecord,
        location: Location,
        length: u32,
        is_undecided: impl Fn(&UnitId) -> bool,
    ) {
        match parsed {
            ParsedRecord::Message(entry, unit, file) => {
                self.add_message(*entry, length, *file, unit.filter(is_undecided), journal_offset(location));
            }
            ParsedRecord::Keyed(unit, change) => self.add_change(unit.filter(is_undecided), change, location),
            ParsedRecord::Prepare { .. } => self.apply(parsed, location, length),
            ParsedRecord::Commit { .. } | ParsedRecord::BackOut(_) | ParsedRecord::Moved(_) => {}
        }
    }

    /// Adds the deleted messages and backed-out units that are known before the journal is replayed.
    pub(crate) fn seed(&mut self, lookahead: &Lookahead) {
        self.dead.extend(&lookahead.dead);
        self.backed_out.extend(&lookahead.backed_out);
    }

    /// Handles a gap in the journal that ends at `at`. `unknown` is `false` if the gap's content was read
    /// elsewhere.
    ///
    /// If a unit does not appear after the gap and its outcome is recorded nowhere else, then its commit or
    /// back-out record, if there was one, was in the gap. Unless it is prepared, such a unit is assumed to be
    /// committed, so that no live data is omitted.
    pub(crate) fn handle_gap(&mut self, at: JournalOffset, unknown: bool, lookahead: &Lookahead) {
        if unknown {
            self.gap = self.gap.max(Some(at));
        }
        let open: Vec<UnitId> =
            self.units.keys().filter(|unit| lookahead.may_be_decided_in_gap(**unit, at)).copied().collect();
        for unit in open {
            let Some(pending) = self.units.get(&unit) else { continue };
            if lookahead.committed.contains(&unit) {
                self.commit(unit, at);
            } else if !unknown {
                // The gap's content is known, and does not decide this unit.
            } else if pending.prepared.is_some() {
                self.unknown_outcome.insert(unit);
            } else {
                self.assumed_committed.extend(&pending.messages);
                self.commit(unit, at);
            }
        }
    }

    /// Handles the latest gap again, because a unit that is known only from later copies may have been
    /// decided in it.
    fn handle_last_gap(&mut self, lookahead: &Lookahead) {
        if let Some(gap) = self.gap {
            self.handle_gap(gap, true, lookahead);
        }
    }

    /// Applies a restart, which backs out the units that were still open before it.
    pub(crate) fn apply_restart(&mut self, start: u32, lookahead: &Lookahead) {
        self.handle_last_gap(lookahead);
        let open = self.open_units().into_iter().filter(|unit| unit.0.start() < start);
        for unit in open.filter(|unit| !lookahead.is_decided(*unit)).collect::<Vec<_>>() {
            self.back_out(unit);
            self.abandoned_units += 1;
        }
    }

    /// Finishes the replay by committing the units that are known to be committed, even if their commit
    /// record is missing.
    pub(crate) fn finish(&mut self, at: JournalOffset, lookahead: &Lookahead) {
        self.handle_last_gap(lookahead);
        let open = self.units.keys().filter(|unit| lookahead.committed.contains(unit));
        for unit in open.copied().collect::<Vec<_>>() {
            self.commit(unit, at);
        }
    }

    fn prepare(&mut self, unit: UnitId, deletions: &[Id], note: &Bytes, location: Location) {
        if !self.is_decided(unit) {
            self.units.entry(unit).or_default().prepared = Some((deletions.to_vec(), note.clone(), location));
        }
    }

    fn is_decided(&self, unit: UnitId) -> bool {
        self.committed.contains(&unit) || self.backed_out.contains(&unit)
    }

    /// Applies the copies of a moved record when there is no checkpoint. Their originals were live at the
    /// beginning of the batch.
    fn apply_moved(&mut self, copies: &[ParsedCopy]) {
        let mut changes: BTreeMap<UnitId, Vec<&ParsedCopy>> = BTreeMap::new();
        for copy in copies {
            let location = copy.to;
            match &copy.parsed {
                ParsedRecord::Message(entry, unit, file) => {
                    let unit = unit.filter(|_| copy.undecided);
                    self.add_message(*entry, copy.bytes as u32, *file, unit, self.batch_start);
                }
                ParsedRecord::Keyed(Some(unit), _) if copy.undecided => {
                    changes.entry(*unit).or_default().push(copy);
                }
                ParsedRecord::Keyed(_, change) => self.apply_moved_key(change, copy.from, location),
                ParsedRecord::Prepare { unit, deletions, note } => {
                    self.prepare(*unit, deletions, note, location);
                }
                ParsedRecord::Commit { .. } | ParsedRecord::BackOut(_) | ParsedRecord::Moved(_) => {}
            }
        }
        for (unit, copies) in changes {
            self.apply_moved_changes(unit, &copies);
        }
    }

    /// Applies the moved key changes of an undecided unit. The copies are all of its changes up to the move,
    /// in order.
    fn apply_moved_changes(&mut self, unit: UnitId, copies: &[&ParsedCopy]) {
        if self.is_decided(unit) {
            // The unit was decided earlier in the same batch, so the copies are dead. If the originals are
            // missing, however, the copies show which values were set.
            if self.committed.contains(&unit) {
                for copy in copies {
                    if let ParsedRecord::Keyed(_, change) = &copy.parsed {
                        self.apply_moved_key(change, copy.from, copy.to);
                    }
                }
            }
            return;
        }
        let from: HashSet<Location> = copies.iter().map(|copy| copy.from).collect();
        let last = copies.iter().map(|copy| journal_offset(copy.from)).max().unwrap_or_default();
        let pending = self.units.entry(unit).or_default();
        let newer = |(_, location): &(KeyedChange, Location)| {
            !from.contains(location) && journal_offset(*location) > last
        };
        let rest: Vec<_> = pending.changes.drain(..).filter(newer).collect();
        let copies = copies.iter().filter_map(|copy| match &copy.parsed {
            ParsedRecord::Keyed(_, change) => Some((change.clone(), copy.to)),
            _ => None,
        });
        pending.changes = copies.chain(rest).collect();
    }

    /// Applies a moved key value. It was live at the beginning of the batch, so any change since then takes
    /// precedence.
    fn apply_moved_key(&mut self, change: &KeyedChange, from: Location, to: Location) {
        let same = self.keyed.get(&change.key).is_some_and(|(_, location)| *location == from);
        let changed_at = self.changed_at.get(&change.key).copied();
        if same
            || changed_at.is_none_or(|changed_at| {
                journal_offset(from) > changed_at || self.gap.is_some_and(|gap| gap > changed_at)
            })
        {
            self.set(change, to, journal_offset(to));
        }
    }

    /// Adds a message, or a moved copy of one.
    fn add_message(
        &mut self,
        entry: RecoveredMessage,
        length: u32,
        file: Option<BodyFileRef>,
        unit: Option<UnitId>,
        last_live_offset: JournalOffset,
    ) {
        if self.dead.contains(&entry.id) {
            return;
        }
        if unit.is_some_and(|unit| self.backed_out.contains(&unit)) {
            return self.delete(entry.id);
        }
        let unit = unit.filter(|unit| !self.committed.contains(unit));
        let message = Message { entry, length, file, unit, last_live_offset };
        let previous = self.messages.insert(entry.id, message).and_then(|previous| previous.unit);
        if previous == unit {
            return;
        }
        if let Some(pending) = previous.and_then(|previous| self.units.get_mut(&previous)) {
            pending.messages.retain(|id| *id != entry.id);
        }
        if let Some(unit) = unit {
            self.units.entry(unit).or_default().messages.push(entry.id);
        }
    }

    fn add_change(&mut self, unit: Option<UnitId>, change: &KeyedChange, location: Location) {
        match unit {
            Some(unit) if self.backed_out.contains(&unit) => {}
            Some(unit) if !self.committed.contains(&unit) => {
                self.units.entry(unit).or_default().changes.push((change.clone(), location));
            }
            Some(_) | None => self.set(change, location, journal_offset(location)),
        }
    }

    fn set(&mut self, change: &KeyedChange, location: Location, changed_at: JournalOffset) {
        match &change.value {
            Some(value) => drop(self.keyed.insert(change.key.clone(), (value.clone(), location))),
            None => drop(self.keyed.remove(&change.key)),
        }
        if self.apply_copies {
            self.changed_at.insert(change.key.clone(), changed_at);
        }
    }

    fn delete(&mut self, id: Id) {
        self.messages.remove(&id);
        self.dead.insert(id);
    }

    /// Commits the unit's messages and key changes at the journal offset `at`.
    fn commit(&mut self, unit: UnitId, at: JournalOffset) {
        if self.apply_copies {
            self.committed.insert(unit);
        }
        let Some(pending) = self.units.remove(&unit) else { return };
        for id in pending.messages {
            if let Some(message) = self.messages.get_mut(&id) {
                message.unit = None;
            }
        }
        for (change, location) in &pending.changes {
            self.set(change, *location, at);
        }
    }

    /// Discards the unit with its messages and key changes.
    pub(crate) fn back_out(&mut self, unit: UnitId) {
        if self.apply_copies {
            self.backed_out.insert(unit);
        }
        for id in self.units.remove(&unit).map(|pending| pending.messages).unwrap_or_default() {
            self.delete(id);
        }
    }

    /// Returns the units that are neither decided nor prepared.
    pub(crate) fn open_units(&self) -> Vec<UnitId> {
        self.units.iter().filter(|(_, unit)| unit.prepared.is_none()).map(|(id, _)| *id).collect()
    }

    /// Returns the numbers of the live records in each segment: messages, keys, pending key changes and
    /// prepare records.
    pub(crate) fn live_records(&self) -> HashMap<u32, HashSet<u32>> {
        let mut records: HashMap<u32, HashSet<u32>> = HashMap::new();
        let messages = self.messages.values().map(|m| m.entry.place);
        let units = self.units.values().flat_map(|unit| {
            let prepared = unit.prepared.iter().map(|p| p.2);
            unit.changes.iter().map(|c| c.1).chain(prepared)
        });
        for location in messages.chain(self.keyed.values().map(|k| k.1)).chain(units) {
            records.entry(location.segment).or_default().insert(location.record);
        }
        records
    }
}

/// Returns the journal offset of a record.
pub(crate) fn journal_offset(location: Location) -> JournalOffset {
    JournalOffset { segment: location.segment, offset: location.offset }
}
