//! The order of a device's messages (messages.md#order).
//!
//! Ids rise in the order of arrival, but the copy of a group message gets its id only when it is made. It is therefore ranked
//! at the id of its original, which its delivery record supplies.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use store::Id;

use super::Messages;
use super::queue::{Entry, RankOf, SubQueue};
use crate::area::common::DeviceNumber;

/// The priority of a group's original whose own is not known, so that nothing overtakes it.
pub(super) const UNKNOWN_PRIORITY: u8 = 9;

impl Messages {
    /// Returns the position of a message among those of its priority.
    pub(crate) fn rank(&self, id: Id) -> Id {
        self.tracking.rank(id)
    }

    /// Iterates over a recipient's waiting messages in the order of their priorities and ranks.
    pub(crate) fn in_order(&self, number: DeviceNumber) -> impl Iterator<Item = Entry> {
        let mut entries = self.mailboxes[number].queue.iter();
        let mut sorted = Vec::new();
        if self.tracking.has_group_records() {
            sorted.extend(entries.by_ref());
            sorted.sort_by_cached_key(|entry| (Reverse(entry.priority), self.rank(entry.id)));
        }
        sorted.into_iter().chain(entries)
    }

    /// Returns the `max` waiting or in-doubt messages with the lowest ranks, up to the rank `last`, in that order.
    pub(crate) fn lowest_ranked(&mut self, number: DeviceNumber, last: Id, max: usize) -> Vec<Entry> {
        let mut entries = self.change_ranked(number, |queue, rank_of| queue.lowest_ranked(max, rank_of));
        entries.extend(self.mailboxes[number].in_doubt().map(|doubt| doubt.entry));
        let ranked =
            BTreeMap::from_iter(entries.into_iter().map(|entry| ((self.rank(entry.id), entry.id), entry)));
        ranked
            .into_iter()
            .take_while(|((rank, _), _)| *rank <= last)
            .take(max)
            .map(|(_, entry)| entry)
            .collect()
    }

    /// Like [`Self::change_queue`], for a change that depends on the ranks.
    pub(super) fn change_ranked<T>(
        &mut self,
        number: DeviceNumber,
        change: impl FnOnce(&mut SubQueue, RankOf<'_>) -> T,
    ) -> T {
        let before = self.mailboxes[number].queue.bytes();
        let result = self.tracking.with_ranks(|rank_of| change(&mut self.mailboxes[number].queue, rank_of));
        self.on_queue_changed(number, before);
        result
    }
}
