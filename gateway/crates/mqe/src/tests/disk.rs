//! A simulated store that keeps synced batches, and loses the rest in a crash.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use store::{
    Batch, Commit, Deletion, Id, KeyedChange, Location, MovedMessage, Op, OwnerId, Position, PreparedUnit,
    Recovered, RecoveredMessage, UnitId,
};

#[derive(Debug, Default, Clone)]
pub(super) struct Disk {
    batches: u32,
    pending: VecDeque<(Position, Vec<Op>, Vec<MovedMessage>)>,
    durable: Position,
    key_values: BTreeMap<Vec<u8>, Bytes>,
    messages: BTreeMap<Id, RecoveredMessage>,
    units: BTreeMap<UnitId, Vec<RecoveredMessage>>,
    unit_changes: BTreeMap<UnitId, Vec<KeyedChange>>,
    /// The prepared units, which survive a crash, with the note that was stored for each.
    prepared: BTreeMap<UnitId, Bytes>,
    /// The envelope and body of each message. They stay readable after the message is deleted.
    bodies: BTreeMap<Id, (Bytes, Bytes)>,
    /// The current location of each live message, including changes that are not synced yet.
    locations: BTreeMap<Id, Location>,
    /// Previous locations of relocated messages that the `Area` still refers to.
    old_locations: BTreeMap<Id, Vec<Location>>,
    /// The relocations in the open batch.
    relocations: Vec<MovedMessage>,
    relocation_count: u32,
}

impl Disk {
    /// Starts a batch. Each batch gets a new start number, as if the store had restarted, so that ids and
    /// positions increase across batches and crashes.
    pub(super) fn begin(&mut self) -> Batch {
        self.batches += 1;
        Batch::detached(self.batches)
    }

    pub(super) fn submit(&mut self, batch: &Batch) {
        let relocations = std::mem::take(&mut self.relocations);
        if batch.is_empty() && relocations.is_empty() {
            return;
        }
        for op in batch.ops() {
            match op {
                Op::Message(stored, message) => {
                    self.bodies.insert(stored.id, (message.envelope.clone(), message.body.clone()));
                    self.locations.insert(stored.id, stored.place);
                }
                Op::Commit(Commit { kills: deletions, .. }) | Op::BackOut(_, deletions) => {
                    for Deletion { id, place: location } in deletions {
                        let newest = self.locations.remove(id);
                        let kept = self.old_locations.remove(id).unwrap_or_default();
                        let known =
                            newest == Some(*location) || (newest.is_some() && kept.contains(location));
                        assert!(known, "{id} is deleted twice, or at the wrong location");
                    }
                }
                _ => {}
            }
        }
        self.pending.push_back((batch.position(), batch.ops().to_vec(), relocations));
    }

    /// Returns the messages that compaction may relocate: those that are durable and not deleted.
    pub(super) fn relocatable_ids(&self) -> Vec<Id> {
        let uncommitted = self.units.values().flatten().map(|message| message.id);
        let committed = self.messages.keys().copied();
        uncommitted.chain(committed).filter(|id| self.locations.contains_key(id)).collect()
    }

    /// Records whether the `Area` still refers to a relocated message's old location.
    pub(super) fn record_old_location(&mut self, moved: &MovedMessage, kept: bool) {
        if kept {
            self.old_locations.entry(moved.id).or_default().push(moved.from);
        } else {
            self.old_locations.remove(&moved.id);
        }
    }

    /// Relocates a movable message as part of the open batch. The caller must notify the `Area`.
    pub(super) fn relocate(&mut self, id: Id) -> MovedMessage {
        let uncommitted = self.units.values().flatten().find(|message| message.id == id);
        let RecoveredMessage { owner, order, priority, .. } =
            *uncommitted.or_else(|| self.messages.get(&id)).unwrap();
        self.relocation_count += 1;
        let to = Location {
            segment: 1_000_000 + self.relocation_count,
            offset: self.relocation_count,
            record: self.relocation_count,
        };
        let from = self.locations.insert(id, to).unwrap();
        let moved = MovedMessage { id, owner, order, priority, from, to };
        self.relocations.push(moved);
        moved
    }

    /// Syncs the oldest pending batch. Returns `false` if there is none.
    pub(super) fn sync(&mut self) -> bool {
        let Some((position, ops, moved)) = self.pending.pop_front() else { return false };
        ops.into_iter().for_each(|op| self.apply(op));
        for MovedMessage { id, to, .. } in moved {
            let uncommitted = self.units.values_mut().flatten().find(|message| message.id == id);
            if let Some(message) = uncommitted.or(self.messages.get_mut(&id)) {
                message.place = to;
            }
        }
        self.durable = position;
        true
    }

    pub(super) fn crash(&mut self) -> Recovered {
        self.pending.clear();
        self.units.retain(|unit, _| self.prepared.contains_key(unit));
        self.old_locations.clear();
        let all = self.messages.values().chain(self.units.values().flatten());
        self.locations = all.map(|message| (message.id, message.place)).collect();
        self.recovered()
    }

    pub(super) fn recovered(&self) -> Recovered {
        Recovered {
            keyed: self.key_values.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            messages: self.messages.values().copied().collect(),
            prepared: self
                .prepared
                .iter()
                .map(|(unit, note)| PreparedUnit {
                    unit: *unit,
                    messages: self.units.get(unit).cloned().unwrap_or_default(),
                    changes: self.unit_changes.get(unit).cloned().unwrap_or_default(),
                    kills: Vec::new(),
                    note: note.clone(),
                })
                .collect(),
            restored: false,
        }
    }

    /// Returns an owner's durable messages.
    pub(super) fn durable_messages(&self, owner: OwnerId) -> Vec<RecoveredMessage> {
        self.messages.values().filter(|message| message.owner == owner).copied().collect()
    }

    /// Like [`Self::durable_messages`], as if all submitted batches were synced.
    pub(super) fn submitted_messages(&self, owner: OwnerId) -> Vec<RecoveredMessage> {
        let mut synced = self.clone();
        while synced.sync() {}
        synced.durable_messages(owner)
    }

    pub(super) fn durable(&self) -> Position {
        self.durable
    }

    pub(super) fn newest_position(&self) -> Position {
        self.pending.back().map_or(self.durable, |(position, ..)| *position)
    }

    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(super) fn body(&self, id: Id) -> (Bytes, Bytes) {
        self.bodies[&id].clone()
    }

    /// Returns the first durable key with this prefix, and its value.
    pub(super) fn first_with_prefix(&self, prefix: &[u8]) -> Option<(Vec<u8>, Bytes)> {
        let found = self.key_values.iter().find(|(key, _)| key.starts_with(prefix));
        found.map(|(key, value)| (key.to_vec(), value.clone()))
    }

    /// Returns the values of the durable keys with this prefix.
    pub(super) fn values(&self, prefix: &[u8]) -> Vec<Bytes> {
        let keys = self.key_values.iter().filter(|(key, _)| key.starts_with(prefix));
        keys.map(|(_, value)| value.clone()).collect()
    }

    fn apply(&mut self, op: Op) {
        match op {
            Op::Message(stored, message) => {
                let entry = message.recovered(&stored);
                match message.unit {
                    Some(unit) => self.units.entry(unit).or_default().push(entry),
                    None => drop(self.messages.insert(entry.id, entry)),
                }
            }
            Op::Commit(Commit { unit, kills: deletions, changes }) => {
                let committed = unit.and_then(|unit| self.units.remove(&unit)).unwrap_or_default();
                unit.and_then(|unit| self.prepared.remove(&unit));
                self.messages.extend(committed.into_iter().map(|entry| (entry.id, entry)));
                for deletion in deletions {
                    assert!(self.messages.remove(&deletion.id).is_some(), "{} is deleted twice", deletion.id);
                }
                let written_ahead = unit.and_then(|unit| self.unit_changes.remove(&unit));
                for change in written_ahead.into_iter().flatten().chain(changes) {
                    match change.value {
                        Some(value) => drop(self.key_values.insert(change.key, value)),
                        None => drop(self.key_values.remove(&change.key)),
                    }
                }
            }
            Op::BackOut(unit, _) => {
                self.units.remove(&unit);
                self.prepared.remove(&unit);
            }
            Op::Prepare(prepare) => drop(self.prepared.insert(prepare.unit, prepare.note)),
            Op::Keyed(Some(unit), change) => self.unit_changes.entry(unit).or_default().push(change),
            Op::Keyed(..) | Op::Moved(_) => unreachable!("`Area` does not use these operations"),
        }
    }
}
