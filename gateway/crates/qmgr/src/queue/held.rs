//! Messages that are held outside their queue's index: retrieved in a unit of work, locked by the gateway, or
//! put and not yet committed.
//!
//! They are all in one table keyed by id, and their holders keep only the ids. A message that compaction
//! moves can therefore be found directly, regardless of its holder.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use store::{Id, Location, UnitId};

use crate::mqi::connection::Unit;
use crate::queue::index::{Entry, Key};

/// A message that is held outside its queue's index.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HeldMessage {
    pub(crate) queue: u64,
    pub(crate) key: Key,
    pub(crate) entry: Entry,
}

/// The messages of a unit of work that is being committed or backed out.
#[derive(Debug, Default)]
pub(crate) struct UnitMessages {
    pub(crate) id: Option<UnitId>,
    pub(crate) puts: Vec<HeldMessage>,
    pub(crate) gets: Vec<HeldMessage>,
}

/// All held messages, by id.
#[derive(Debug, Default)]
pub(crate) struct HeldMessageTable(BTreeMap<Id, HeldMessage>);

impl HeldMessageTable {
    /// Adds a message, and returns its id.
    pub(crate) fn add(&mut self, held: HeldMessage) -> Id {
        self.0.insert(held.entry.id, held);
        held.entry.id
    }

    pub(crate) fn get(&self, id: Id) -> Option<&HeldMessage> {
        self.0.get(&id)
    }

    pub(crate) fn entry_mut(&mut self, id: Id) -> Option<&mut Entry> {
        self.0.get_mut(&id).map(|held| &mut held.entry)
    }

    pub(crate) fn range(&self, ids: impl RangeBounds<Id>) -> impl DoubleEndedIterator<Item = &HeldMessage> {
        self.0.range(ids).map(|(_, held)| held)
    }

    /// Removes and returns a message.
    pub(crate) fn take(&mut self, id: Id) -> Option<HeldMessage> {
        self.0.remove(&id)
    }

    pub(crate) fn take_all(&mut self, ids: Vec<Id>) -> Vec<HeldMessage> {
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }

    /// Removes and returns all messages of a unit. A message that is among both its puts and its gets is
    /// returned as a put.
    pub(crate) fn take_unit(&mut self, unit: Unit) -> UnitMessages {
        let Unit { id, puts, gets, .. } = unit;
        UnitMessages { id, puts: self.take_all(puts), gets: self.take_all(gets) }
    }

    /// Updates a message's location after compaction. Returns `true` if the message was found.
    pub(crate) fn set_location(&mut self, id: Id, location: Location) -> bool {
        let Some(held) = self.0.get_mut(&id) else { return false };
        held.entry.location = location;
        true
    }
}
