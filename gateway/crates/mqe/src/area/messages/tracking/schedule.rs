//! The order of the messages that wait only for their time, in all and for each address.

use std::collections::{BTreeMap, BTreeSet};

use store::Id;

use super::record::{FIRST_ID, LAST_ID};
use crate::DeviceName;

/// A message's place in the schedule: its time, its rank and its id.
type Position = (u64, Id, Id);

/// A message that waits only for its time.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Scheduled {
    /// The time at which it counts as put.
    pub due_ms: u64,
    /// The id of the message and its record.
    pub id: Id,
    /// The device or group that it is for.
    pub address: DeviceName,
}

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    all: BTreeMap<Position, DeviceName>,
    for_devices: BTreeSet<(DeviceName, Position)>,
    for_groups: BTreeMap<Position, DeviceName>,
    /// The ranks that differ from their messages' ids.
    ranks: BTreeMap<Id, Id>,
}

impl Scheduled {
    /// The time of a message whose device was removed. It is due at once, to become a dead letter.
    pub const RETURNED_MS: u64 = 0;

    fn new(entry: (&Position, &DeviceName)) -> Self {
        let (&(due_ms, _, id), &address) = entry;
        Self { due_ms, id, address }
    }
}

impl Schedule {
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Scheduled> {
        self.all.iter().map(Scheduled::new)
    }

    pub(crate) fn iter_from(&self, due_ms: u64) -> impl Iterator<Item = Scheduled> {
        self.all.range((due_ms, FIRST_ID, FIRST_ID)..).map(Scheduled::new)
    }

    /// Returns whether a message comes before a new one with this time and rank.
    pub(crate) fn precedes_new(&self, scheduled: &Scheduled, due_ms: u64, rank: Option<Id>) -> bool {
        self.position(scheduled.due_ms, scheduled.id) < (due_ms, rank.unwrap_or(LAST_ID), LAST_ID)
    }

    pub(crate) fn last_due_ms(&self, now_ms: u64) -> Option<u64> {
        self.all.range(..=(now_ms, LAST_ID, LAST_ID)).next_back().map(|((due_ms, ..), _)| *due_ms)
    }

    pub(crate) fn for_groups(&self) -> impl Iterator<Item = Scheduled> {
        self.for_groups.iter().map(Scheduled::new)
    }

    /// Iterates over a device's own messages, without those of an earlier device with its name.
    pub(crate) fn for_device(&self, device: DeviceName) -> impl Iterator<Item = Scheduled> {
        let from_first = self.for_devices.range((device, (Scheduled::RETURNED_MS + 1, FIRST_ID, FIRST_ID))..);
        from_first
            .take_while(move |(other, _)| *other == device)
            .map(|(device, position)| Scheduled::new((position, device)))
    }

    pub(crate) fn position(&self, due_ms: u64, id: Id) -> Position {
        (due_ms, *self.ranks.get(&id).unwrap_or(&id), id)
    }

    pub(super) fn insert(&mut self, Scheduled { due_ms, id, address }: Scheduled, rank: Option<Id>) {
        self.ranks.extend(rank.map(|rank| (id, rank)));
        let position = self.position(due_ms, id);
        self.all.insert(position, address);
        if address.is_class() {
            self.for_groups.insert(position, address);
        } else {
            self.for_devices.insert((address, position));
        }
    }

    pub(super) fn remove(&mut self, due_ms: u64, id: Id) {
        let position = self.position(due_ms, id);
        self.ranks.remove(&id);
        if let Some(address) = self.all.remove(&position) {
            self.for_groups.remove(&position);
            self.for_devices.remove(&(address, position));
        }
    }
}
