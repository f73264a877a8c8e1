//! Updates the index when compaction relocates a message, so that later reads and deletions use the new
//! location (store.md#checkpoints-and-compaction).

use store::MovedMessage;

use super::Area;
use super::device::owner_device_number;

impl Area {
    /// Records the new location of a live message. Returns `true` if the area has no remaining reference to
    /// the old location, even in offloaded entries.
    ///
    /// Call it during a turn, and never between a method that takes a `Commit` and adding that commit to the
    /// batch.
    pub fn moved(&mut self, moved: &MovedMessage) -> bool {
        if self.pending_reports.set_location(moved.id, moved.to) {
            return true;
        }
        let number = owner_device_number(moved.owner);
        let Some(device) = number.and_then(|number| self.devices.get_mut(number)) else { return true };
        if device.queue.set_location(moved.priority, moved.id, moved.to) {
            return true;
        }
        let clearing = device.active.as_deref_mut().and_then(|active| active.purge.as_deref_mut());
        if clearing.is_some_and(|clearing| {
            clearing
                .remaining_mut()
                .iter_mut()
                .any(|queue| queue.set_location(moved.priority, moved.id, moved.to))
        }) {
            return true;
        }
        if let Some(doubt) = device.active.as_mut().and_then(|active| active.in_doubt.get_mut(&moved.id)) {
            doubt.entry.location = moved.to;
            return true;
        }
        if device.uncommitted > 0 {
            // Searching every open unit is fine, because few are open at once.
            for unit in self.open_units.values_mut() {
                if let Ok(at) = unit.stored.binary_search_by_key(&moved.id, |stored| stored.entry.id) {
                    unit.stored[at].entry.location = moved.to;
                    return true;
                }
            }
        }
        // Offloaded entries still refer to the old location.
        !number.is_some_and(|number| self.offloaded.contains(number))
    }
}
