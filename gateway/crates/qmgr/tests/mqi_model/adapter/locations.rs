//! Simulates compaction. The queue manager is given new locations and must always use the latest one, while
//! the in-memory store leaves every record where it was written.

use std::collections::BTreeMap;

use store::mem::MemStore;
use store::{Deletion, Id, Location, MovedMessage, Op, RecoveredMessage};

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The most recent move. Its source and destination are equal if the message has not moved.
    moved: MovedMessage,
    actual: Location,
}

#[derive(Debug, Default)]
pub(crate) struct Locations {
    live: BTreeMap<Id, Entry>,
    /// Messages deleted in this step, which may still have to be read.
    deleted: BTreeMap<Id, Entry>,
    compactions: u32,
}

impl Locations {
    /// Records the locations of the messages that `store` recovered.
    pub(crate) fn from_store(store: &MemStore) -> Self {
        let found = store.recovered().messages.into_iter().map(|message| {
            let RecoveredMessage { id, owner, order, priority, place: location, .. } = message;
            let moved = MovedMessage { id, owner, order, priority, from: location, to: location };
            (id, Entry { moved, actual: location })
        });
        Self { live: found.collect(), ..Self::default() }
    }

    /// Tracks written and deleted messages, and asserts that each deletion refers to the current location.
    pub(crate) fn track(&mut self, ops: &[Op]) {
        for op in ops {
            let deletions: &[Deletion] = match op {
                Op::Message(stored, message) => {
                    let (id, order, actual) = (stored.id, stored.order, stored.place);
                    let (owner, priority) = (message.owner, message.priority);
                    let moved = MovedMessage { id, owner, order, priority, from: actual, to: actual };
                    self.live.insert(id, Entry { moved, actual });
                    &[]
                }
                Op::Commit(commit) => &commit.kills,
                Op::BackOut(_, deletions) => deletions,
                _ => &[],
            };
            for deletion in deletions {
                let entry = self.live.remove(&deletion.id).expect("a message is deleted only once");
                assert_eq!(deletion.place, entry.moved.to, "{}", deletion.id);
                self.deleted.insert(deletion.id, entry);
            }
        }
    }

    pub(crate) fn clear_deleted(&mut self) {
        self.deleted.clear();
    }

    /// Asserts that `location` is the message's current simulated location, and returns its actual location
    /// in the store.
    pub(crate) fn actual_location(&self, id: Id, location: Location) -> Location {
        let entry = self.live.get(&id).or_else(|| self.deleted.get(&id)).expect("a known message");
        assert_eq!(location, entry.moved.to, "{id}: stale location");
        entry.actual
    }

    /// Moves every second message, and calls `notify` for each move.
    pub(crate) fn compact(&mut self, mut notify: impl FnMut(&MovedMessage)) {
        self.compactions += 1;
        for (id, entry) in &mut self.live {
            if id.counter() % 2 == u64::from(self.compactions) % 2 {
                let to = Location { segment: 1_000_000 + self.compactions, ..entry.actual };
                entry.moved = MovedMessage { from: entry.moved.to, to, ..entry.moved };
                notify(&entry.moved);
            }
        }
    }
}
