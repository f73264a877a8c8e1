//! Transmission queues that the caller drains by generic name. There may be thousands, so those with messages
//! are served round-robin, and the empty ones cost nothing.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use mq_wire::{QName, Reason};
use mqsc::{Name, Pattern};

use crate::local::{Holder, Locked};
use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::Object;

/// The set of queues that the caller drains.
#[derive(Debug, Default)]
pub(crate) struct Drained {
    /// The main queue, which is drained regardless of its USAGE.
    queue: QName,
    /// The name patterns of further transmission queues to drain.
    names: Vec<Pattern>,
    /// The queues that may have messages, in round-robin order and without duplicates.
    turns: VecDeque<u64>,
    waiting: BTreeSet<u64>,
}

impl Drained {
    pub(crate) fn has(&self, object: &Object) -> bool {
        if self.names.is_empty() {
            return false;
        }
        let name = object.definition.queue_name();
        let is_named = || self.names.iter().any(|pattern| pattern.matches(Name::from(name)));
        name == self.queue || object.facts.transmission && is_named()
    }

    /// Records that a message is available on this queue.
    pub(crate) fn arrived(&mut self, number: u64) {
        if self.waiting.insert(number) {
            self.turns.push_back(number);
        }
    }

    fn next(&mut self) -> Option<u64> {
        let number = self.turns.pop_front()?;
        self.waiting.remove(&number);
        Some(number)
    }
}

impl QueueManager {
    /// Selects the queues to drain: `queue`, and all transmission queues that match `names`, including those
    /// defined later. [`crate::Effect::Arrived`] notifies the caller of their messages, and
    /// [`Self::lock_next_of_drained`] retrieves them.
    pub fn drain(&mut self, queue: QName, names: &[Pattern]) {
        self.watch(&queue);
        if self.drained.queue == queue && self.drained.names == names {
            return;
        }
        self.drained = Drained { queue, names: names.to_owned(), ..Drained::default() };
        let found = self.directory.from(Bound::Unbounded).filter(|object| self.drained.has(object));
        let filled: Vec<u64> = found
            .filter(|object| object.local.as_ref().is_some_and(|local| local.index.len() > 0))
            .map(Object::number)
            .collect();
        filled.into_iter().for_each(|number| self.drained.arrived(number));
    }

    /// Locks the next messages of the drained queues, round-robin across queues and in order within each.
    /// Stops at `messages_max` or `bytes_max`, but the first message may exceed `bytes_max`. Returns an empty
    /// list if there are none. Fails if gets from the main queue are not possible.
    pub fn lock_next_of_drained(
        &mut self,
        now: Now,
        holder: Holder,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<Locked>, Reason> {
        let one = self.directory.by_name(self.drained.queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        if one.local.is_none() {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        if !one.facts.get {
            return Err(Reason::GET_INHIBITED);
        }
        if one.is_held_exclusively() {
            return Err(Reason::OBJECT_IN_USE);
        }
        let (mut all, mut bytes) = (Vec::new(), 0);
        for _ in 0..self.drained.turns.len() {
            if all.len() >= messages_max || bytes >= bytes_max && !all.is_empty() {
                break;
            }
            let Some(number) = self.drained.next() else { break };
            // The queue may have been altered or deleted. It is scheduled again when it becomes readable.
            let is_readable = |object: &Object| object.facts.get && !object.is_held_exclusively();
            if !self
                .directory
                .get(number)
                .is_some_and(|object| is_readable(object) && self.drained.has(object))
            {
                continue;
            }
            let before = all.len();
            self.lock_more(now, number, holder, (messages_max, bytes_max), &mut all, &mut bytes);
            if self.directory.local(number).is_some_and(|local| local.index.len() > 0) {
                self.drained.arrived(number);
                if all.len() == before {
                    // The queue's next message exceeds the remaining byte limit.
                    break;
                }
            }
        }
        self.sweep_soon(now);
        Ok(all)
    }
}
