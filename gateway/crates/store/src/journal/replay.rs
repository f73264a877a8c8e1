//! Rebuilds the store's state by applying records in order: first the checkpoint's live records, then the
//! groups after the checkpoint.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::bodies::{BodyFile, BodyFileRef, BodyFiles};
use crate::format::checkpoint::SegmentEntry;
use crate::format::record::ParsedRecord;
use crate::index::{Buffer, Summary};
use crate::ledger::{CommittedChange, CountedOwners, Ledger};
use crate::planted::{Bug, is_injected};
use crate::{Deletion, Id, KeyedChange, Location, PreparedUnit, Recovered, RecoveredMessage, UnitId};

/// The state accumulated during replay.
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) ledger: Ledger,
    messages: Messages,
    unit_messages: HashMap<UnitId, Vec<Id>>,
    prepared: HashMap<UnitId, (Vec<Id>, Bytes)>,
    keyed: BTreeMap<Vec<u8>, (Bytes, Location)>,
    files: BodyFiles,
    /// The buffer that collects index rows for the replayed records, if a saved index is used.
    pub(crate) buffer: Option<Buffer>,
    /// Whether a commit deleted a message that had not been restored.
    has_unmatched_deletion: bool,
}

/// Messages by id. They are kept in two large allocations that can be returned to the system whole, because
/// one allocation per message would fragment the heap for the rest of the process.
#[derive(Debug, Default)]
struct Messages {
    entries: Vec<Entry>,
    by_id: HashMap<Id, u32>,
}

#[derive(Debug)]
struct Entry {
    message: RecoveredMessage,
    is_committed: bool,
    is_live: bool,
}

impl Messages {
    fn insert(&mut self, message: RecoveredMessage, is_committed: bool) {
        let index = self.entries.len() as u32;
        self.entries.push(Entry { message, is_committed, is_live: true });
        if let Some(older) = self.by_id.insert(message.id, index)
            && let Some(entry) = self.entries.get_mut(older as usize)
        {
            entry.is_live = false;
        }
    }

    fn get_mut(&mut self, id: Id) -> Option<&mut Entry> {
        self.entries.get_mut(*self.by_id.get(&id)? as usize)
    }

    fn get(&self, id: Id) -> Option<&RecoveredMessage> {
        self.entries.get(*self.by_id.get(&id)? as usize).map(|entry| &entry.message)
    }

    fn remove(&mut self, id: Id) -> Option<RecoveredMessage> {
        let index = self.by_id.remove(&id)?;
        let entry = self.entries.get_mut(index as usize)?;
        entry.is_live = false;
        Some(entry.message)
    }

    /// Returns the live, committed messages, sorted by id.
    fn into_committed(self) -> Vec<RecoveredMessage> {
        let committed = self.entries.into_iter().filter(|entry| entry.is_live && entry.is_committed);
        let mut committed: Vec<RecoveredMessage> = committed.map(|entry| entry.message).collect();
        if !committed.is_sorted_by_key(|message| message.id) {
            committed.sort_unstable_by_key(|message| message.id);
        }
        committed
    }
}

/// Returns whether a message is covered by its queue's summary.
pub(crate) fn is_covered(summaries: &HashMap<u64, Summary>, message: &RecoveredMessage) -> bool {
    summaries.get(&message.owner.0).is_some_and(|summary| message.id <= summary.last)
}

impl Replay {
    pub(crate) fn new(files: BodyFiles, counted_owners: CountedOwners) -> Self {
        Self {
            ledger: Ledger::new(counted_owners),
            messages: Messages::default(),
            unit_messages: HashMap::new(),
            prepared: HashMap::new(),
            keyed: BTreeMap::new(),
            files,
            buffer: None,
            has_unmatched_deletion: false,
        }
    }

    /// Returns whether the summaries and the restored messages together account for exactly the live
    /// messages.
    pub(crate) fn matches_summaries(&self, summaries: &HashMap<u64, Summary>) -> bool {
        let live = self.messages.entries.iter().filter(|entry| entry.is_live);
        let restored = live.filter(|entry| !is_covered(summaries, &entry.message)).count() as u64;
        let summed: u64 = summaries.values().map(|summary| summary.messages).sum();
        // A prepared unit has not deleted anything yet, so the count cannot show whether the messages that it
        // will delete were restored. Check them individually.
        let is_restored =
            |id: &Id| self.messages.get(*id).is_some_and(|message| !is_covered(summaries, message));
        let prepared_deletions_restored =
            self.prepared.values().flat_map(|(deletions, _)| deletions).all(is_restored);
        is_injected(Bug::SummariesUnchecked)
            || (!self.has_unmatched_deletion
                && prepared_deletions_restored
                && restored + summed == self.ledger.messages())
    }

    /// Restores a segment that the checkpoint lists.
    pub(crate) fn restore(&mut self, entry: &SegmentEntry, nonce: u64) {
        self.ledger.restore(entry, nonce);
    }

    /// Restores a message that is live in the checkpoint.
    pub(crate) fn restore_message(
        &mut self,
        entry: RecoveredMessage,
        unit: Option<UnitId>,
        file_ref: Option<BodyFileRef>,
    ) {
        let file = self.body_file(file_ref);
        self.ledger.restore_message(unit, entry.place, entry.owner, file.as_ref());
        self.insert_message(entry, unit);
    }

    /// Restores a keyed record that is live in the checkpoint.
    pub(crate) fn restore_keyed(&mut self, unit: Option<UnitId>, change: KeyedChange, location: Location) {
        if unit.is_none() {
            let value = change.value.clone().map(|v| (v, location));
            self.apply_key_change(CommittedChange { key: change.key.clone(), value });
        }
        self.ledger.restore_keyed(unit, change, location);
    }

    /// Restores a prepare record that is live in the checkpoint.
    pub(crate) fn restore_prepare(
        &mut self,
        unit: UnitId,
        deletions: Vec<Id>,
        note: Bytes,
        location: Location,
    ) {
        self.prepared.insert(unit, (deletions, note));
        self.ledger.restore_prepare(unit, location);
    }

    /// Applies the next journal record, which is `bytes` long.
    pub(crate) fn apply(&mut self, parsed: ParsedRecord, location: Location, bytes: u64) {
        if let Some(buffer) = &mut self.buffer {
            buffer.add_parsed(&parsed, location, bytes as u32);
        }
        let mut committed = Vec::new();
        match parsed {
            ParsedRecord::Message(entry, unit, file_ref) => {
                let file = self.body_file(file_ref);
                self.ledger.add_message(unit, location, entry.owner, file.as_ref());
                self.insert_message(entry, unit);
            }
            ParsedRecord::Keyed(unit, change) => {
                self.ledger.add_keyed(unit, change, location, &mut committed);
            }
            ParsedRecord::Commit { unit, deletions, changes } => {
                for id in unit.and_then(|u| self.unit_messages.remove(&u)).unwrap_or_default() {
                    if let Some(entry) = self.messages.get_mut(id) {
                        entry.is_committed = true;
                    }
                }
                if let Some(unit) = unit {
                    self.prepared.remove(&unit);
                }
                let found: Vec<Deletion> =
                    deletions.iter().filter_map(|id| self.remove_message(*id)).collect();
                self.has_unmatched_deletion |= found.len() < deletions.len();
                self.ledger.commit(unit, location, found, changes, &mut committed);
            }
            ParsedRecord::BackOut(unit) => self.back_out(unit, Some(location)),
            ParsedRecord::Prepare { unit, deletions, note } => {
                self.prepared.insert(unit, (deletions, note));
                self.ledger.prepare(unit, location);
            }
            ParsedRecord::Moved(copies) => {
                for copy in &copies {
                    if let Some((id, to)) = self.ledger.replay_moved(copy)
                        && let Some(entry) = self.messages.get_mut(id)
                    {
                        entry.message.place = to;
                    }
                    if let ParsedRecord::Keyed(_, change) = &copy.parsed
                        && let Some((_, location)) = self.keyed.get_mut(&change.key)
                        && *location == copy.from
                    {
                        *location = copy.to;
                    }
                }
                self.ledger.add_dead(location);
            }
        }
        for change in committed {
            self.apply_key_change(change);
        }
    }

    fn body_file(&self, file_ref: Option<BodyFileRef>) -> Option<BodyFile> {
        file_ref.map(|file_ref| {
            self.ledger.body_file(file_ref.number).unwrap_or_else(|| self.files.handle(file_ref))
        })
    }

    fn insert_message(&mut self, entry: RecoveredMessage, unit: Option<UnitId>) {
        if let Some(unit) = unit {
            self.unit_messages.entry(unit).or_default().push(entry.id);
        }
        self.messages.insert(entry, unit.is_none());
    }

    fn remove_message(&mut self, id: Id) -> Option<Deletion> {
        self.messages.remove(id).map(|entry| Deletion { id, place: entry.place })
    }

    fn apply_key_change(&mut self, change: CommittedChange) {
        match change.value {
            Some(value) => self.keyed.insert(change.key, value),
            None => self.keyed.remove(&change.key),
        };
    }

    fn back_out(&mut self, unit: UnitId, location: Option<Location>) {
        for id in self.unit_messages.remove(&unit).unwrap_or_default() {
            self.remove_message(id);
        }
        self.prepared.remove(&unit);
        self.ledger.back_out(unit, location, &[]);
    }

    /// Backs out the units that the crash left open, and returns the ledger and the store's contents.
    pub(crate) fn finish(mut self) -> (Ledger, Recovered) {
        let (open, _) = self.ledger.units();
        for unit in open {
            if !is_injected(Bug::NoBackout) {
                self.back_out(unit, None);
            }
        }
        let mut recovered = Recovered::default();
        let mut prepared: Vec<_> = std::mem::take(&mut self.prepared).into_iter().collect();
        prepared.sort_unstable_by_key(|(unit, _)| *unit);
        for (unit, (deletions, note)) in prepared {
            let to_deletion = |id| self.messages.get(id).map(|entry| Deletion { id, place: entry.place });
            let mut written = self.unit_messages.remove(&unit).unwrap_or_default();
            // Sort by id to restore the write order, because compaction may have moved some of the messages.
            written.sort_unstable();
            recovered.prepared.push(PreparedUnit {
                unit,
                messages: written.iter().filter_map(|id| self.messages.get(*id)).copied().collect(),
                changes: self.ledger.cloned_unit_changes(unit),
                kills: deletions.into_iter().filter_map(to_deletion).collect(),
                note,
            });
        }
        recovered.messages = self.messages.into_committed();
        recovered.keyed = self.keyed.into_iter().map(|(key, (value, _))| (key, value)).collect();
        (self.ledger, recovered)
    }
}
