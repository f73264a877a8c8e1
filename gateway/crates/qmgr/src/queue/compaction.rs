//! Updates the locations of messages that compaction has moved.

use store::{Id, Location, MovedMessage};

use crate::manager::QueueManager;

impl QueueManager {
    /// Returns the current location and data length of a message whose record must be read
    /// ([`Reply::ReadFirst`](crate::Reply::ReadFirst), [`Effect::ReadExpired`](crate::Effect::ReadExpired)),
    /// or `None` if the read is no longer needed. A caller that defers the read must call this first, because
    /// compaction may have moved the record.
    pub fn current_location(&self, id: Id) -> Option<(Location, u32)> {
        let held = self.held.get(id).map(|held| &held.entry);
        held.or_else(|| self.expired.unread(id)).map(|entry| (entry.location, entry.body_length))
    }

    /// Records that compaction has rewritten a message at a new location. Always returns `true`, which means
    /// that the queue manager holds no reference to the old location. Earlier replies may still refer to the
    /// old location, and are read from there.
    ///
    /// The message is always looked up by key or id, never by a linear search.
    pub fn moved(&mut self, moved: &MovedMessage) -> bool {
        if let Some(object) = self.directory.get_mut(moved.owner.0) {
            let key = object.key(moved.priority, moved.order);
            let local = object.local.as_deref_mut();
            if local.is_some_and(|local| local.index.set_location(key, moved.id, moved.to)) {
                return true;
            }
        }
        // If the id is not found, the message has been deleted, so nothing refers to its old location either.
        let _ = self.held.set_location(moved.id, moved.to)
            || self.expired.set_location(moved.id, moved.to)
            || self.clearing.set_location(moved);
        true
    }
}
