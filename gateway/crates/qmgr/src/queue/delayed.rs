//! Delivery delay. A delayed message belongs to its target queue and counts towards its depth, but stays out of the index until
//! it is due. Its time is stored with it (`special`), so a restart keeps it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use store::{Batch, Id};

use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};
use crate::queue::held::Held;

/// Messages that are released in one step.
const RELEASES_MAX: usize = 1_000;
/// Due times are wall clock times, and that clock may jump, so they are checked at least this often.
const CHECK_MS_MAX: u64 = 1_000;

/// The delayed messages, which are in the table of held ones.
#[derive(Debug, Default)]
pub(crate) struct Delayed {
    /// Due time in wall clock milliseconds, and message.
    by_time: BTreeSet<(u64, Id)>,
    /// When to check next.
    pub(crate) at: Option<Instant>,
}

impl Delayed {
    fn schedule(&mut self, now: Now) {
        let wait = |(due_ms, _): &(u64, Id)| due_ms.saturating_sub(now.wall_ms).min(CHECK_MS_MAX);
        self.at = self.by_time.first().map(|first| now.instant + Duration::from_millis(wait(first)));
    }
}

impl QueueManager {
    /// Holds a committed or recovered message back until this time.
    pub(crate) fn delay(&mut self, now: Now, held: Held, due_ms: u64) {
        let Some(local) = self.directory.local_mut(held.queue) else { return };
        local.delayed += 1;
        self.delayed.by_time.insert((due_ms, self.held.add(held)));
        self.delayed.schedule(now);
    }

    /// Makes the messages that are due available, and triggers as if they had been put now.
    pub(crate) fn release_due(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        let mut placed = Vec::new();
        for _ in 0..RELEASES_MAX {
            let Some(first) = self.delayed.by_time.first().copied().filter(|(due, _)| *due <= now.wall_ms)
            else {
                break;
            };
            self.delayed.by_time.remove(&first);
            let Some(held) = self.held.take(first.1) else { continue };
            let before = self.counted_before(now, held.queue);
            if let Some(local) = self.directory.local_mut(held.queue) {
                local.delayed -= 1;
            }
            let place = self.place(now, held);
            if let Some(before) = before.filter(|_| place.is_some()) {
                self.trigger_by_put(now, &held, before, 1, batch);
                self.triggers.settled(held.entry.id, true);
            }
            placed.extend(place);
        }
        self.delayed.schedule(now);
        self.offer(now, placed, batch, out);
    }

    /// Moves the delayed messages of a queue into its index, which is about to be discarded.
    pub(crate) fn undelay_all(&mut self, queue: u64) {
        let Some(object) = self.directory.get_mut(queue) else { return };
        if object.local.as_mut().is_none_or(|local| std::mem::take(&mut local.delayed) == 0) {
            return;
        }
        self.delayed.by_time.retain(|(_, id)| {
            let Some(Held { key, entry, .. }) =
                self.held.get(*id).copied().filter(|held| held.queue == queue)
            else {
                return true;
            };
            let key = object.key(entry.priority, key.order);
            if let Some(local) = &mut object.local {
                local.insert(key, entry, &self.specials);
            }
            self.held.take(*id);
            false
        });
    }
}
