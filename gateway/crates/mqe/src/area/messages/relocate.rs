//! Updates the index when compaction relocates a message, so that later reads and deletions use the new
//! location (store.md#checkpoints-and-compaction).

use store::MovedMessage;

use super::Messages;
use crate::area::common::DeviceNumber;

impl Messages {
    /// Records the new location of a live message. Returns whether no reference to the old location remains.
    pub(crate) fn relocate(&mut self, &MovedMessage { owner, id, to, .. }: &MovedMessage) -> bool {
        let Some(number) = DeviceNumber::of_owner(owner) else { return true };
        if self.reports.locate(id, to) {
            return true;
        }
        let mailbox = &mut self.mailboxes[number];
        if mailbox.queue.set_location(id, to) {
            return true;
        }
        let purge = mailbox.active.as_mut().and_then(|active| active.purge.as_mut());
        if purge.is_some_and(|purge| purge.remaining.iter_mut().any(|queue| queue.set_location(id, to))) {
            return true;
        }
        if let Some(doubt) = mailbox.doubt_mut(id) {
            doubt.entry.location = to;
            return true;
        }
        // Searching every open unit is fine, because few are open at once.
        for unit in self.open_units.values_mut() {
            if let Ok(at) = unit.stored.binary_search_by_key(&id, |stored| stored.entry.id) {
                unit.stored[at].entry.location = to;
                return true;
            }
        }
        // Offloaded entries still refer to the old location.
        !self.offloaded.contains(number)
    }
}
