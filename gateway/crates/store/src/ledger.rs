//! The ledger, which tracks the live records in the journal. It holds a bitmap of dead records per segment,
//! the location of each key's value, the undecided (open or prepared) units, and the references to body
//! files. The core maintains it, and takes checkpoints from it.

mod bodies;
mod keys;
mod segment;
mod sizes;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;

use crate::batch::{MovedKind, MovedRecord};
use crate::bodies::BodyFile;
use crate::format::checkpoint::SegmentEntry;
use crate::format::record::{ParsedCopy, ParsedRecord};
use crate::index::IndexedSegment;
use crate::planted::{Bug, is_injected};
use crate::{Deletion, Id, KeyedChange, Location, OwnerId, UnitId};

use bodies::Bodies;
use keys::Keys;
pub(crate) use segment::Segment;
pub(crate) use sizes::{CountedOwners, LiveBytes, RecordSize, Sizes};

/// The memory for the size tables of sealed segments. The others are measured again after deletions.
const SEALED_TABLES_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 2 << 20 };

/// The in-memory record of which journal records are live.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    segments: BTreeMap<u32, Segment>,
    keys: Keys,
    units: HashMap<UnitId, Unit>,
    messages: u64,
    /// The random nonce under which new segments are written.
    nonce: u64,
    /// The current locations of moved messages whose old location the caller still uses.
    moved: HashMap<Id, Location>,
    bodies: Bodies,
    counted_owners: CountedOwners,
    /// Whether the size of every new record is supplied, which is not the case during recovery.
    measures_new_segments: bool,
}

/// The records written in an undecided unit.
#[derive(Debug, Default)]
struct Unit {
    messages: BTreeSet<Location>,
    keyed: Vec<(KeyedChange, Location)>,
    prepared: Option<Location>,
}

/// A committed change of a key: the new value and its location, or `None` for a removal.
#[derive(Debug, Clone)]
pub(crate) struct CommittedChange {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<(Bytes, Location)>,
}

impl Ledger {
    pub(crate) fn new(counted_owners: CountedOwners) -> Self {
        Self { counted_owners, ..Self::default() }
    }

    fn segment(&mut self, number: u32) -> &mut Segment {
        self.segments.entry(number).or_insert_with(|| Segment::new(self.nonce, self.measures_new_segments))
    }

    /// Sets the nonce for the segments that are added from now on.
    pub(crate) fn set_nonce(&mut self, nonce: u64) {
        self.nonce = nonce;
    }

    /// Adds a live record.
    fn add(&mut self, location: Location) {
        self.segment(location.segment).add(location.record);
    }

    /// Marks a record as dead. Returns whether it was live.
    fn mark_dead(&mut self, location: Location) -> bool {
        self.segments.get_mut(&location.segment).is_some_and(|segment| segment.mark_dead(location.record))
    }

    /// Adds a record that is immediately dead. The ledger holds its effect, so it is not needed after the
    /// next checkpoint.
    pub(crate) fn add_dead(&mut self, location: Location) {
        self.add(location);
        self.mark_dead(location);
    }

    /// Adds a live message.
    pub(crate) fn add_message(
        &mut self,
        unit: Option<UnitId>,
        location: Location,
        owner: OwnerId,
        file: Option<&BodyFile>,
    ) {
        self.add(location);
        self.messages += 1;
        if let Some(file) = file {
            self.bodies.add_reference(location, file, self.counted_owners.contains(owner));
        }
        if let Some(unit) = unit {
            self.units.entry(unit).or_default().messages.insert(location);
        }
    }

    /// Deletes a message. `location` may be its location from before a move.
    pub(crate) fn delete_message(&mut self, id: Id, location: Location) {
        let location = self.moved.remove(&id).unwrap_or(location);
        self.delete_message_at(location);
    }

    fn delete_message_at(&mut self, location: Location) {
        if self.mark_dead(location) {
            self.messages -= 1;
            self.bodies.remove_reference(location);
        }
    }

    /// Applies a keyed record. Without a unit, the change is committed and appended to `committed`.
    pub(crate) fn add_keyed(
        &mut self,
        unit: Option<UnitId>,
        change: KeyedChange,
        location: Location,
        committed: &mut Vec<CommittedChange>,
    ) {
        self.add(location);
        match unit {
            Some(unit) => self.units.entry(unit).or_default().keyed.push((change, location)),
            None => self.set(change, location, committed),
        }
    }

    /// Applies a commit record: first the unit's records, then the deletions, then the record's own changes.
    pub(crate) fn commit(
        &mut self,
        unit: Option<UnitId>,
        location: Location,
        deletions: impl IntoIterator<Item = Deletion>,
        changes: impl IntoIterator<Item = (KeyedChange, Location)>,
        committed: &mut Vec<CommittedChange>,
    ) {
        self.add_dead(location);
        if let Some(unit) = unit.and_then(|u| self.units.remove(&u)) {
            for (change, location) in unit.keyed {
                self.set(change, location, committed);
            }
            if let Some(location) = unit.prepared {
                self.mark_dead(location);
            }
        }
        for deletion in deletions {
            self.delete_message(deletion.id, deletion.place);
        }
        for (change, location) in changes {
            self.add(location);
            if is_injected(Bug::CommitKeysUncounted) {
                self.mark_dead(location);
            }
            self.set(change, location, committed);
        }
    }

    /// Backs out a unit, and marks its records as dead. `location` is the location of the back-out record, if
    /// there is one.
    pub(crate) fn back_out(&mut self, unit: UnitId, location: Option<Location>, written: &[Deletion]) {
        if let Some(location) = location {
            self.add_dead(location);
        }
        if let Some(unit) = self.units.remove(&unit) {
            for location in unit.messages {
                self.delete_message_at(location);
            }
            for location in unit.keyed.iter().map(|k| k.1).chain(unit.prepared) {
                self.mark_dead(location);
            }
        }
        for deletion in written {
            self.delete_message(deletion.id, deletion.place);
        }
    }

    pub(crate) fn prepare(&mut self, unit: UnitId, location: Location) {
        self.add(location);
        // If the unit is prepared again, the newer record replaces the older one.
        if let Some(older) = self.units.entry(unit).or_default().prepared.replace(location) {
            self.mark_dead(older);
        }
    }

    /// Commits a keyed change, and marks the key's previous record as dead. A removal is dead immediately,
    /// because the previous record's dead bit is enough to represent it.
    fn set(&mut self, change: KeyedChange, location: Location, committed: &mut Vec<CommittedChange>) {
        let KeyedChange { key, value } = change;
        if is_injected(Bug::KeysInWriteOrder) && self.keys.get(&key).is_some_and(|current| current > location)
        {
            self.mark_dead(location);
            return;
        }
        let older = match value {
            Some(_) => self.keys.insert(&key, location),
            None => {
                self.mark_dead(location);
                self.keys.remove(&key)
            }
        };
        if let Some(older) = older {
            self.mark_dead(older);
        }
        committed.push(CommittedChange { key, value: value.map(|v| (v, location)) });
    }

    /// Applies a moved record, whose copies are at `locations`. A copy is live only if its original was still
    /// live, so a record that was deleted in the meantime stays deleted
    /// (store.md#checkpoints-and-compaction).
    pub(crate) fn moved(
        &mut self,
        location: Location,
        copies: &[MovedRecord],
        locations: impl Iterator<Item = Location>,
    ) {
        self.add_dead(location);
        for (copy, to) in copies.iter().zip(locations) {
            let from = copy.from;
            match &copy.kind {
                MovedKind::Message { id, unit, old_location_in_use } => {
                    if self.move_message(*unit, from, to) {
                        if *old_location_in_use {
                            self.moved.insert(*id, to);
                        } else {
                            self.moved.remove(id);
                        }
                    }
                }
                MovedKind::Keyed(key) => self.move_keyed(key, from, to),
                MovedKind::UnitRecord(unit) => self.move_unit_record(*unit, from, to),
            }
        }
    }

    /// Applies one copy of a moved record during replay. For a live message, returns its id and new location.
    pub(crate) fn replay_moved(&mut self, copy: &ParsedCopy) -> Option<(Id, Location)> {
        let (from, to) = (copy.from, copy.to);
        match &copy.parsed {
            ParsedRecord::Message(entry, unit, _) => {
                return self.move_message(*unit, from, to).then_some((entry.id, to));
            }
            ParsedRecord::Keyed(Some(unit), _) if self.is_undecided(*unit) => {
                self.move_unit_record(*unit, from, to);
            }
            ParsedRecord::Keyed(_, change) => self.move_keyed(&change.key, from, to),
            ParsedRecord::Prepare { unit, .. } => self.move_unit_record(*unit, from, to),
            _ => {}
        }
        None
    }

    /// Moves a message to `to`. Returns whether it was live at `from`.
    fn move_message(&mut self, unit: Option<UnitId>, from: Location, to: Location) -> bool {
        self.add(to);
        let was_live = self.mark_dead(from) || is_injected(Bug::MoveWithoutRecheck);
        if !was_live {
            self.mark_dead(to);
            return false;
        }
        self.bodies.move_reference(from, to);
        if let Some(unit) = unit.and_then(|unit| self.units.get_mut(&unit))
            && unit.messages.remove(&from)
        {
            unit.messages.insert(to);
        }
        true
    }

    fn move_keyed(&mut self, key: &[u8], from: Location, to: Location) {
        self.add(to);
        if self.keys.get(key) == Some(from) {
            self.keys.insert(key, to);
            self.mark_dead(from);
        } else {
            self.mark_dead(to);
        }
    }

    fn move_unit_record(&mut self, unit: UnitId, from: Location, to: Location) {
        self.add(to);
        let tracked = self.units.get_mut(&unit).and_then(|unit| {
            let prepared = unit.prepared.as_mut().filter(|location| **location == from);
            prepared.or_else(|| unit.keyed.iter_mut().map(|k| &mut k.1).find(|location| **location == from))
        });
        let dead = match tracked {
            Some(location) => std::mem::replace(location, to),
            None => to,
        };
        self.mark_dead(dead);
    }

    /// Returns whether the record at `location` is live.
    pub(crate) fn is_live(&self, location: Location) -> bool {
        self.segments.get(&location.segment).is_some_and(|segment| segment.is_live(location.record))
    }

    /// Returns the current location of a message that the caller last saw at `location`.
    pub(crate) fn resolve(&self, id: Id, location: Location) -> Location {
        if self.moved.is_empty() { location } else { self.moved.get(&id).copied().unwrap_or(location) }
    }

    /// Returns the keyed changes of an undecided unit, in order, with their locations.
    pub(crate) fn unit_changes(&self, unit: UnitId) -> &[(KeyedChange, Location)] {
        self.units.get(&unit).map(|u| u.keyed.as_slice()).unwrap_or_default()
    }

    /// Returns whether the unit is open or prepared.
    pub(crate) fn is_undecided(&self, unit: UnitId) -> bool {
        self.units.contains_key(&unit)
    }

    /// Returns the open units and the prepared units, each sorted by id.
    pub(crate) fn units(&self) -> (Vec<UnitId>, Vec<UnitId>) {
        let (mut open, mut prepared) = (Vec::new(), Vec::new());
        for (id, unit) in &self.units {
            if unit.prepared.is_some() { &mut prepared } else { &mut open }.push(*id);
        }
        open.sort_unstable();
        prepared.sort_unstable();
        (open, prepared)
    }

    /// Returns copies of the keyed changes of an undecided unit, in order.
    pub(crate) fn cloned_unit_changes(&self, unit: UnitId) -> Vec<KeyedChange> {
        self.unit_changes(unit).iter().map(|k| k.0.clone()).collect()
    }

    /// Returns the number of live messages, including those of undecided units.
    pub(crate) fn messages(&self) -> u64 {
        self.messages
    }

    /// Returns the number of keys that have a value.
    pub(crate) fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns the number of live records in a segment.
    #[cfg(test)]
    pub(crate) fn live_count(&self, segment: u32) -> u32 {
        self.segments.get(&segment).map_or(0, Segment::live)
    }

    /// Sets the offset at which a segment's groups end.
    pub(crate) fn set_end(&mut self, segment: u32, end: u32) {
        self.segment(segment).end = end;
    }

    /// Makes a sealed segment end earlier, after `records` records. Returns `false` if a later one is live.
    pub(crate) fn shorten(&mut self, segment: u32, end: u32, records: u32) -> bool {
        self.segments.get_mut(&segment).is_some_and(|segment| segment.shorten(end, records))
    }

    /// Restores a segment from a checkpoint, with all records marked dead. The caller then restores the live
    /// ones.
    pub(crate) fn restore(&mut self, entry: &SegmentEntry, nonce: u64) {
        let segment = self.segment(entry.number);
        segment.nonce = nonce;
        segment.end = entry.end;
        segment.restore(entry.records);
    }

    /// Restores the part of a segment that the index covers. Its live records are counted as messages without
    /// being read.
    pub(crate) fn restore_indexed(&mut self, entry: &SegmentEntry, indexed: &IndexedSegment) {
        self.messages += u64::from(self.segment(entry.number).restore_indexed(entry, indexed));
    }

    /// Undoes [`Self::restore_indexed`] for one record, so that it can be restored individually with its
    /// actual kind.
    pub(crate) fn undo_restore_indexed(&mut self, location: Location) {
        self.delete_message_at(location);
    }

    /// Returns the part of each segment that an index flush would cover now.
    pub(crate) fn indexed_segments(&self) -> Vec<IndexedSegment> {
        self.segments.iter().map(|(number, segment)| segment.indexed(*number)).collect()
    }

    /// Restores a message that is live in the checkpoint.
    pub(crate) fn restore_message(
        &mut self,
        unit: Option<UnitId>,
        location: Location,
        owner: OwnerId,
        file: Option<&BodyFile>,
    ) {
        self.segment(location.segment).clear_dead_bit(location.record);
        self.add_message(unit, location, owner, file);
    }

    /// Restores a keyed record that is live in the checkpoint.
    pub(crate) fn restore_keyed(&mut self, unit: Option<UnitId>, change: KeyedChange, location: Location) {
        self.segment(location.segment).clear_dead_bit(location.record);
        self.add_keyed(unit, change, location, &mut Vec::new());
    }

    /// Restores a prepare record that is live in the checkpoint.
    pub(crate) fn restore_prepare(&mut self, unit: UnitId, location: Location) {
        self.segment(location.segment).clear_dead_bit(location.record);
        self.prepare(unit, location);
    }

    /// Returns the checkpoint entries for the segments that have live records, and for all segments from
    /// `current` on.
    pub(crate) fn entries(&self, current: u32) -> Vec<SegmentEntry> {
        let needed =
            self.segments.iter().filter(|(number, segment)| segment.live() > 0 || **number >= current);
        needed.map(|(number, segment)| segment.entry(*number)).collect()
    }

    /// Returns the current checkpoint entry for one segment.
    pub(crate) fn entry(&self, number: u32) -> Option<SegmentEntry> {
        self.segments.get(&number).map(|segment| segment.entry(number))
    }

    /// Returns the segments before `current` that have no live records.
    pub(crate) fn dead_segments(&self, current: u32) -> Vec<u32> {
        let dead = self.segments.range(..current).filter(|(_, segment)| segment.live() == 0);
        dead.map(|(number, _)| *number).collect()
    }

    /// Returns whether the segment exists and has live records.
    pub(crate) fn has_live_records(&self, number: u32) -> bool {
        self.segments.get(&number).is_some_and(|segment| segment.live() > 0)
    }

    /// Returns the segments with their numbers, in ascending order.
    pub(crate) fn segments(&self) -> impl Iterator<Item = (u32, &Segment)> {
        self.segments.iter().map(|(number, segment)| (*number, segment))
    }

    /// Removes segments whose files are no longer needed.
    pub(crate) fn remove_segments(&mut self, segments: &[u32]) {
        for segment in segments {
            self.segments.remove(segment);
        }
    }

    pub(crate) fn get(&self, number: u32) -> Option<&Segment> {
        self.segments.get(&number)
    }

    pub(crate) fn counted_owners(&self) -> &CountedOwners {
        &self.counted_owners
    }

    /// Gives the segments that are added from now on a table, which [`Self::add_size`] must fill.
    pub(crate) fn measure_new_segments(&mut self) {
        self.measures_new_segments = true;
    }

    /// Records the size of a new record, before the record itself is added.
    pub(crate) fn add_size(&mut self, location: Location, size: RecordSize) {
        self.segment(location.segment).add_size(location.record, size);
    }

    /// Takes the sizes of the records that were live in `entry`.
    pub(crate) fn set_sizes(&mut self, entry: &SegmentEntry, sizes: Sizes) {
        if let Some(segment) = self.segments.get_mut(&entry.number) {
            segment.set_sizes(entry, sizes);
        }
    }

    /// Limits the memory for the tables of the segments before `sealed`. The smallest are kept, because in
    /// their segments a deletion frees the most.
    pub(crate) fn trim_tables(&mut self, sealed: u32) {
        let segments = self.segments.range_mut(..sealed).map(|(_, segment)| segment);
        let mut with_table = Vec::from_iter(segments.filter(|segment| segment.table_memory() > 0));
        with_table.sort_by_key(|segment| segment.table_memory());
        let mut bytes = 0;
        for segment in with_table {
            bytes += segment.table_memory();
            if bytes > SEALED_TABLES_BYTES_MAX {
                segment.drop_table();
            }
        }
    }

    /// Returns the live bytes of all segments. See [`Segment::live_bytes`].
    pub(crate) fn live_bytes(&self) -> LiveBytes {
        self.segments.values().fold(LiveBytes::default(), |sum, segment| sum + segment.live_bytes())
    }

    /// Returns the size of the counted owners' messages, including their body files.
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.live_bytes().counted + self.bodies.counted_bytes()
    }

    /// Releases the body files of the messages that the last batch deleted. Call this before the next batch,
    /// and when the store is idle.
    pub(crate) fn release_recent_bodies(&mut self) {
        self.bodies.clear_recently_released();
    }

    /// Returns the size of the body files that a checkpoint would remove.
    pub(crate) fn dead_body_bytes(&self) -> u64 {
        self.bodies.dead_bytes()
    }

    /// Returns the body files whose last message was deleted since the previous call.
    pub(crate) fn take_unreferenced_body_files(&mut self) -> Vec<BodyFile> {
        self.bodies.take_dead()
    }

    /// Returns the body file of the message at `location`, if it has one.
    pub(crate) fn body_at(&self, location: Location) -> Option<BodyFile> {
        self.bodies.by_location(location)
    }

    /// Returns the body file with this number, if a live message uses it.
    pub(crate) fn body_file(&self, number: u64) -> Option<BodyFile> {
        self.bodies.get(number)
    }

    /// Returns the number and total size of the body files in use.
    pub(crate) fn bodies(&self) -> (u64, u64) {
        self.bodies.stats()
    }

    /// Returns the body files in use.
    pub(crate) fn body_files(&self) -> Vec<BodyFile> {
        self.bodies.all()
    }

    /// Estimates the ledger's memory usage in bytes.
    pub(crate) fn memory(&self) -> u64 {
        let segments: usize = self.segments.values().map(Segment::memory).sum();
        (segments + self.keys.memory() + self.moved.capacity() * (size_of::<(Id, Location)>() + 1)) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Id;

    fn at(segment: u32, record: u32) -> Location {
        Location { segment, offset: 80 + record * 100, record }
    }

    fn set(key: &str, value: &str) -> KeyedChange {
        KeyedChange { key: key.into(), value: Some(Bytes::copy_from_slice(value.as_bytes())) }
    }

    #[test]
    fn last_committed_value_wins() {
        let (mut ledger, mut committed) = (Ledger::default(), Vec::new());
        let unit = UnitId(Id::new(1, 1));
        ledger.add_keyed(Some(unit), set("k", "of the unit"), at(1, 0), &mut committed);
        ledger.add_keyed(None, set("k", "written later"), at(2, 0), &mut committed);
        ledger.commit(Some(unit), at(2, 1), [], [], &mut committed);
        assert_eq!((ledger.live_count(1), ledger.live_count(2)), (1, 0));
        assert_eq!(committed.len(), 2);
    }

    #[test]
    fn key_removal_leaves_no_live_records() {
        let (mut ledger, mut committed) = (Ledger::default(), Vec::new());
        ledger.add_keyed(None, set("k", "v"), at(1, 0), &mut committed);
        ledger.add_keyed(None, KeyedChange { key: "k".into(), value: None }, at(1, 1), &mut committed);
        assert_eq!(ledger.live_count(1), 0);
        assert_eq!(ledger.dead_segments(2), [1]);
    }

    #[test]
    fn back_out_leaves_no_live_records() {
        let (mut ledger, mut committed) = (Ledger::default(), Vec::new());
        let unit = UnitId(Id::new(1, 1));
        ledger.add_message(Some(unit), at(1, 0), OwnerId(1), None);
        ledger.add_keyed(Some(unit), set("k", "v"), at(1, 1), &mut committed);
        ledger.prepare(unit, at(1, 2));
        assert_eq!(ledger.units(), (vec![], vec![unit]));
        ledger.back_out(unit, Some(at(1, 3)), &[Deletion { id: Id::new(1, 1), place: at(1, 0) }]);
        assert_eq!((ledger.live_count(1), ledger.messages()), (0, 0));
        assert!(committed.is_empty());
    }

    #[test]
    fn checkpoint_lists_live_and_current_segments() {
        let mut ledger = Ledger::default();
        for record in 0..10 {
            ledger.add_message(None, at(1, record), OwnerId(1), None);
        }
        ledger.add_message(None, at(2, 0), OwnerId(1), None);
        ledger.delete_message(Id::new(1, 20), at(2, 0));
        ledger.set_end(3, 0);
        ledger.delete_message(Id::new(1, 9), at(1, 9));
        let entries = ledger.entries(3);
        assert_eq!(entries.iter().map(|e| e.number).collect::<Vec<_>>(), [1, 3]);
        assert!(entries[0].is_dead(9) && !entries[0].is_dead(8));
        let mut restored = Ledger::default();
        restored.restore(&entries[0], 0);
        for record in 0..9 {
            restored.restore_message(None, at(1, record), OwnerId(1), None);
        }
        assert_eq!(restored.entries(1)[0], entries[0]);
    }
}
