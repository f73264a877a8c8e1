//! Transmission queues that the caller drains by generic name. There may be thousands, so those with messages
//! are served round-robin, and the empty ones cost nothing.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use mq_wire::{QName, Reason};
use mqsc::{Name, Pattern};

use crate::local::LockLimits;
use crate::local::{LockOwner, LockedMessage};
use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::QueueObject;

/// The set of queues that the caller drains.
#[derive(Debug, Default)]
pub(crate) struct DrainSet {
    /// The main queue, which is drained regardless of its USAGE.
    queue: QName,
    /// The name patterns of further transmission queues to drain.
    names: Vec<Pattern>,
    /// The queues that may have messages, in round-robin order and without duplicates.
    ready_order: VecDeque<u64>,
    ready: BTreeSet<u64>,
}

impl DrainSet {
    pub(crate) fn contains(&self, object: &QueueObject) -> bool {
        if self.names.is_empty() {
            return false;
        }
        let name = object.definition.queue_name();
        let is_named = || self.names.iter().any(|pattern| pattern.matches(Name::from(name)));
        name == self.queue || object.attrs.transmission && is_named()
    }

    /// Records that a message is available on this queue.
    pub(crate) fn mark_ready(&mut self, number: u64) {
        if self.ready.insert(number) {
            self.ready_order.push_back(number);
        }
    }

    fn pop_ready(&mut self) -> Option<u64> {
        let number = self.ready_order.pop_front()?;
        self.ready.remove(&number);
        Some(number)
    }
}

impl QueueManager {
    /// Selects the queues to drain: `queue`, and all transmission queues that match `names`, including those
    /// defined later. [`crate::Effect::Arrived`] notifies the caller of their messages, and
    /// [`Self::lock_next_of_drained`] retrieves them.
    pub fn drain(&mut self, queue: QName, names: &[Pattern]) {
        self.watch(&queue);
        if self.drain_set.queue == queue && self.drain_set.names == names {
            return;
        }
        self.drain_set = DrainSet { queue, names: names.to_owned(), ..DrainSet::default() };
        let found =
            self.directory.iter_from(Bound::Unbounded).filter(|object| self.drain_set.contains(object));
        let non_empty: Vec<u64> = found
            .filter(|object| object.local.as_ref().is_some_and(|local| local.index.len() > 0))
            .map(QueueObject::number)
            .collect();
        non_empty.into_iter().for_each(|number| self.drain_set.mark_ready(number));
    }

    /// Locks the next messages of the drained queues, round-robin across queues and in order within each.
    /// Stops at `messages_max` or `bytes_max`, but the first message may exceed `bytes_max`. Returns an empty
    /// list if there are none. Fails if gets from the main queue are not possible.
    pub fn lock_next_of_drained(
        &mut self,
        now: Now,
        lock_owner: LockOwner,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<LockedMessage>, Reason> {
        let main_queue = self.directory.by_name(self.drain_set.queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        if main_queue.local.is_none() {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if !main_queue.attrs.get_enabled {
            return Err(Reason::GET_INHIBITED);
        }
        if main_queue.is_held_exclusively() {
            return Err(Reason::OBJECT_IN_USE);
        }
        let (mut all, mut bytes) = (Vec::new(), 0);
        for _ in 0..self.drain_set.ready_order.len() {
            if all.len() >= messages_max || bytes >= bytes_max && !all.is_empty() {
                break;
            }
            let Some(number) = self.drain_set.pop_ready() else { break };
            // The queue may have been altered or deleted. It is scheduled again when it becomes readable.
            let is_readable =
                |object: &QueueObject| object.attrs.get_enabled && !object.is_held_exclusively();
            if !self
                .directory
                .get(number)
                .is_some_and(|object| is_readable(object) && self.drain_set.contains(object))
            {
                continue;
            }
            let before = all.len();
            self.lock_and_append(
                now,
                number,
                lock_owner,
                LockLimits { messages_max, bytes_max },
                &mut all,
                &mut bytes,
            );
            if self.directory.local(number).is_some_and(|local| local.index.len() > 0) {
                self.drain_set.mark_ready(number);
                if all.len() == before {
                    // The queue's next message exceeds the remaining byte limit.
                    break;
                }
            }
        }
        self.schedule_immediate_sweep(now);
        Ok(all)
    }
}
