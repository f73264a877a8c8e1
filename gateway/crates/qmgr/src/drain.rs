//! Transmission queues that the owner drains by generic names, thousands of them perhaps: those on which something has come take
//! turns, the others cost nothing.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

use mq_wire::{QName, Reason};
use mqsc::{Name, Pattern};

use crate::local::{Holder, Locked};
use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::Object;

/// What is drained.
#[derive(Debug, Default)]
pub(crate) struct Drained {
    /// This one, whatever its usage.
    queue: QName,
    /// And all transmission queues with such names.
    names: Vec<Pattern>,
    /// Queues that may have something, each once.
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

    /// Something can be had on this queue.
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
    /// From now on the owner hears with [`crate::Effect::Arrived`] of messages on this queue and on all transmission queues with
    /// such names, also those that are defined later, and gets them with [`Self::lock_next_of_drained`].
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

    /// Locks the next messages of all that is drained, up to so many messages and bytes (always one, whatever its length): of
    /// each queue in order, the queues by turns. None if there are none. An error if the one queue cannot be got from.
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
            // It may have been altered or deleted since; a queue that can be read again tells so.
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
                    // What is next on it is too long for what is left.
                    break;
                }
            }
        }
        self.sweep_soon(now);
        Ok(all)
    }
}
