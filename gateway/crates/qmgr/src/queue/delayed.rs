//! Delivery delay. A delayed message belongs to its target queue and counts towards its depth, but stays out
//! of the index until it is due. Its due time is stored with it (see `special`), so it survives a restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use store::{Batch, Id};

use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};
use crate::queue::held::HeldMessage;

/// The maximum number of delayed messages to make available in one step.
const RELEASES_MAX: usize = 1_000;
/// The maximum interval between checks, in milliseconds. Due times use the wall clock, which may jump.
const CHECK_MS_MAX: u64 = 1_000;

/// The schedule of delayed messages. The messages themselves are in the table of held messages.
#[derive(Debug, Default)]
pub(crate) struct DelayedMessages {
    /// Pairs of due time, in wall clock milliseconds, and message id.
    by_time: BTreeSet<(u64, Id)>,
    /// The time of the next check.
    pub(crate) next_check: Option<Instant>,
}

impl DelayedMessages {
    fn schedule(&mut self, now: Now) {
        let wait = |(due_ms, _): &(u64, Id)| due_ms.saturating_sub(now.wall_ms).min(CHECK_MS_MAX);
        self.next_check = self.by_time.first().map(|first| now.instant + Duration::from_millis(wait(first)));
    }
}

impl QueueManager {
    /// Holds back a committed or recovered message until `due_ms`.
    pub(crate) fn delay(&mut self, now: Now, held: HeldMessage, due_ms: u64) {
        let Some(local) = self.directory.local_mut(held.queue) else { return };
        local.delayed += 1;
        self.delayed.by_time.insert((due_ms, self.held.add(held)));
        self.delayed.schedule(now);
    }

    /// Makes the due messages available, and evaluates triggers as if they had just been put.
    pub(crate) fn release_due(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        let mut enqueued = Vec::new();
        for _ in 0..RELEASES_MAX {
            let Some(first) = self.delayed.by_time.first().copied().filter(|(due, _)| *due <= now.wall_ms)
            else {
                break;
            };
            self.delayed.by_time.remove(&first);
            let Some(held) = self.held.take(first.1) else { continue };
            let before = self.trigger_depth_before_put(now, held.queue);
            if let Some(local) = self.directory.local_mut(held.queue) {
                local.delayed -= 1;
            }
            let inserted = self.enqueue(now, held);
            if let Some(before) = before.filter(|_| inserted.is_some()) {
                self.evaluate_put_trigger(now, &held, before, 1, batch);
                self.triggers.resolve(held.entry.id, true);
            }
            enqueued.extend(inserted);
        }
        self.delayed.schedule(now);
        self.dispatch_to_waiters(now, enqueued, batch, out);
    }

    /// Moves the delayed messages of a queue into its index, which is about to be discarded.
    pub(crate) fn move_delayed_to_index(&mut self, queue: u64) {
        let Some(object) = self.directory.get_mut(queue) else { return };
        if object.local.as_mut().is_none_or(|local| std::mem::take(&mut local.delayed) == 0) {
            return;
        }
        self.delayed.by_time.retain(|(_, id)| {
            let Some(HeldMessage { key, entry, .. }) =
                self.held.get(*id).copied().filter(|held| held.queue == queue)
            else {
                return true;
            };
            let key = object.key(entry.priority, key.order);
            if let Some(local) = &mut object.local {
                local.insert(key, entry, &self.extra_attributes);
            }
            self.held.take(*id);
            false
        });
    }
}
