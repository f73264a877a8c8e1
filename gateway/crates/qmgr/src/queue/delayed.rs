//! Delivery delay. A delayed message belongs to its target queue and counts towards its depth, but stays out
//! of the index until it is due. Its due time is stored with it (see `special`), so it survives a restart.

use std::collections::BTreeSet;
use std::ops::RangeBounds;
use std::time::{Duration, Instant};

use mq_wire::{MsgId, QName};
use store::{Batch, Commit, Id};

use crate::local::{LockOwner, LockedMessage};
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

/// The delayed messages that an operator asks for.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum DelayedFilter {
    /// Those on this queue.
    Queue(QName),
    /// Those on any transmission queue. With a MsgId, only those that very probably carry a message which has it.
    Transmitted(Option<MsgId>),
}

impl DelayedMessages {
    fn schedule(&mut self, now: Now) {
        let wait = |(due_ms, _): &(u64, Id)| due_ms.saturating_sub(now.wall_ms).min(CHECK_MS_MAX);
        self.next_check = self.by_time.first().map(|first| now.instant + Duration::from_millis(wait(first)));
    }
}

impl QueueManager {
    /// Iterates over delayed messages in the order of their ids, each with its due time.
    #[doc(hidden)]
    pub fn delayed_messages(
        &self,
        now: Now,
        filter: DelayedFilter,
        ids: impl RangeBounds<Id>,
    ) -> impl DoubleEndedIterator<Item = (u64, LockedMessage)> {
        self.held.range(ids).filter_map(move |held| {
            let due_ms = self.due_time_of(held).filter(|_| !held.entry.is_expired(now.wall_ms))?;
            let is_selected = match filter {
                DelayedFilter::Queue(name) => self.directory.number(name) == Some(held.queue),
                // The CorrelId of a message on a transmission queue is the MsgId of the one that it carries.
                DelayedFilter::Transmitted(msg_id) => {
                    self.directory.get(held.queue)?.attrs.transmission
                        && msg_id.is_none_or(|msg_id| self.hash_id(&msg_id.0) == held.entry.tags[1])
                }
            };
            is_selected.then(|| (due_ms, LockedMessage::new(held.key, &held.entry)))
        })
    }

    /// Deletes a message in a unit that is about to commit. Returns `false` if it is no longer delayed.
    #[doc(hidden)]
    pub fn take_delayed(&mut self, id: Id, commit: &mut Commit) -> bool {
        // The lock lasts only for this call, so its owner is irrelevant.
        const OWNER: LockOwner = LockOwner(0);
        let Some((due_ms, queue)) =
            self.held.get(id).and_then(|held| Some((self.due_time_of(held)?, held.queue)))
        else {
            return false;
        };
        self.delayed.by_time.remove(&(due_ms, id));
        if let Some(local) = self.directory.local_mut(queue) {
            local.delayed -= 1;
            local.uncommitted_gets += 1;
        }
        self.locks.insert((OWNER, id));
        self.take_locked(OWNER, &[id], commit) == [true]
    }

    /// Returns the due time of a held message, if it is held because of its delay.
    fn due_time_of(&self, held: &HeldMessage) -> Option<u64> {
        let due_ms = self.extra_attributes.for_entry(&held.entry)?.due_ms;
        self.delayed.by_time.contains(&(due_ms, held.entry.id)).then_some(due_ms)
    }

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
