//! Reads a target's entries for a receiver that pulls them, and that keeps its own record of those it has applied
//! (sharding.md#queues).

use store::{Id, Location};

use super::Outbox;
use crate::Now;

impl Outbox {
    /// Returns the oldest entries of the lanes that are selected and not backing off, up to a number and a total size.
    #[doc(hidden)]
    pub fn first_entries(
        &self,
        now: Now,
        target: &str,
        (messages_max, bytes_max): (usize, u64),
        is_selected: impl Fn(u64) -> bool,
    ) -> Vec<(Id, Location)> {
        let Some(found) = self.targets.get(target) else { return Vec::new() };
        let is_open = |lane: &u64| {
            is_selected(*lane) && found.backoffs.get(lane).is_none_or(|backoff| backoff.until <= now.instant)
        };
        let mut entries = Vec::new();
        if self.restored(target).next().is_some() || !found.lanes.keys().any(is_open) {
            return entries;
        }
        let mut bytes = 0;
        for (id, entry) in found.entries.iter().filter(|(_, entry)| is_open(&entry.ordering_key)) {
            bytes += u64::from(entry.bytes);
            if entries.len() >= messages_max || (!entries.is_empty() && bytes > bytes_max) {
                break;
            }
            entries.push((*id, entry.location));
        }
        entries
    }

    /// Iterates over the lanes that have entries, including uncommitted ones.
    #[doc(hidden)]
    pub fn lanes(&self, target: &str) -> impl Iterator<Item = u64> {
        self.targets.get(target).into_iter().flat_map(|found| found.lanes.keys().copied())
    }

    /// Returns whether a lane has entries, including uncommitted ones.
    #[doc(hidden)]
    pub fn has_lane(&self, target: &str, lane: u64) -> bool {
        self.targets.get(target).is_some_and(|found| found.lanes.contains_key(&lane))
    }

    /// Returns whether a target is below its limits.
    #[doc(hidden)]
    pub fn has_room(&self, target: &str) -> bool {
        self.targets.get(target).is_some_and(|found| found.has_room(1))
    }

    /// Ends the delays of all lanes of a target.
    #[doc(hidden)]
    pub fn end_delays(&mut self, now: Now, target: &str) {
        let backoffs = self.targets.get_mut(target).into_iter().flat_map(|found| found.backoffs.values_mut());
        backoffs.for_each(|backoff| backoff.until = now.instant);
    }
}
