//! Lets a single non-persistent message, or the fact that it was read, survive a restart.

use store::{Commit, RecoveredMessage};

use super::index::{Entry, Flags};
use crate::manager::QueueManager;

impl QueueManager {
    /// Makes the get of a non-persistent message durable, as with NPMCLASS(HIGH), because the caller will recover it as
    /// persistent. Returns `false` if it is gone, or is a part of a group, whose other parts would be lost.
    #[doc(hidden)]
    pub fn expect_to_survive_restart(&mut self, message: &RecoveredMessage, commit: &mut Commit) -> bool {
        let Some(entry) = self.make_durable(message).filter(|entry| !entry.flags.contains(Flags::GROUPED))
        else {
            return false;
        };
        self.extra_attributes.write(&entry, commit);
        true
    }

    /// Makes the get of a non-persistent message durable, although a restart still deletes the message.
    #[doc(hidden)]
    pub fn make_get_durable(&mut self, message: &RecoveredMessage) {
        self.make_durable(message);
    }

    fn make_durable(&mut self, message: &RecoveredMessage) -> Option<Entry> {
        let queued = self.directory.get_mut(message.owner.0).and_then(|object| {
            let key = object.key(message.priority, message.order);
            object.local.as_deref_mut()?.index.entry_mut(key, message.id)
        });
        let entry = queued.or_else(|| self.held.entry_mut(message.id))?;
        entry.flags = entry.flags.with(Flags::NPM_HIGH, true);
        Some(*entry)
    }
}
