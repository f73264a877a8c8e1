//! Browse locks, and the expiry of browse marks (IBM MQ reference, "MQGMO options": MQGMO_LOCK, MQGMO_UNLOCK;
//! MARKINT).
//!
//! A locked message is removed from the index so that other handles cannot find it, but it still counts as on
//! the queue. It is put back for the duration of each call on the handle that locked it. If it has expired in
//! the meantime, that call deletes it, because no other call would.

use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqsc::Attribute;
use store::{Batch, Commit, Id};

use crate::manager::QueueManager;
use crate::mqi::get::{Outcome, Plan, Which};
use crate::mqi::marks::Who;
use crate::mqi::verb::{ConnId, Effect, Now};
use crate::queue::held::Held;
use crate::queue::index::{Entry, Key};
use crate::queue::{Local, bury};

impl QueueManager {
    /// Locks messages for a handle that has browsed them.
    pub(crate) fn lock_browsed(&mut self, (conn, handle): Who, queue: u64, messages: Vec<(Key, Entry)>) {
        let Some(local) = self.directory.local_mut(queue) else { return };
        let mut locked = Vec::with_capacity(messages.len());
        for (key, _) in messages {
            // The message keeps its marks, because it is still on the queue.
            let Some(entry) = local.index.remove(key) else { continue };
            local.locked.add(entry.priority);
            locked.push(self.held.add(Held { queue, key, entry }));
        }
        if let Some(handle) = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&handle)) {
            handle.locked = locked;
        }
    }

    /// Puts the handle's locked messages back in the index for the duration of its call, and returns them.
    pub(crate) fn show_locked(&mut self, now: Now, conn: ConnId, plan: &Plan) -> Vec<(Key, Id)> {
        let handle = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&plan.handle));
        let ids = handle.map(|handle| std::mem::take(&mut handle.locked)).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.show(now, id)).collect()
    }

    fn show(&mut self, now: Now, id: Id) -> Option<(Key, Id)> {
        let held = self.held.take(id)?;
        let object = self.directory.get_mut(held.queue)?;
        // The queue's delivery order may have been altered in the meantime.
        let key = object.key(held.entry.priority, held.key.order);
        let local = object.local.as_deref_mut()?;
        local.locked.take(held.entry.priority);
        local.insert(key, held.entry, &self.specials);
        if held.entry.is_expired(now.wall_ms) {
            self.expired.take(held.queue, local, &[key]);
            return None;
        }
        // The message may stay in the index after the call, so track its expiry.
        self.note_expiry(now, held.queue, held.entry.expiry_ms);
        Some((key, id))
    }

    /// Locks the messages from [`Self::show_locked`] again after the call, or releases them to other gets.
    #[expect(clippy::too_many_arguments, reason = "a call and its outcome, and where its effects go")]
    pub(crate) fn settle_lock(
        &mut self,
        now: Now,
        conn: ConnId,
        plan: &Plan,
        shown: Vec<(Key, Id)>,
        outcome: &Outcome,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let keeps = match outcome {
            Outcome::Failed(_) => true,
            Outcome::Got { got, .. } if got.reason == Reason::TRUNCATED_MSG_FAILED => true,
            Outcome::Nothing | Outcome::NeedsScan => {
                !matches!(plan.which, Which::BrowseFirst | Which::BrowseNext)
            }
            Outcome::Got { .. } | Outcome::Read { .. } => !plan.browses(),
        };
        let there = |(key, id): &(Key, Id)| {
            let local = self.directory.local(plan.queue);
            local.is_some_and(|local| local.index.get(*key).is_some_and(|entry| entry.id == *id))
        };
        let left: Vec<(Key, Id)> = shown.into_iter().filter(there).collect();
        if keeps {
            let entries = left
                .into_iter()
                .filter_map(|(key, _)| Some((key, *self.directory.local(plan.queue)?.index.get(key)?)));
            let entries = entries.collect();
            self.lock_browsed((conn, plan.handle), plan.queue, entries);
        } else {
            let placed = left.into_iter().map(|(key, _)| (plan.queue, key)).collect();
            self.offer(now, placed, batch, out);
        }
    }

    /// Releases the handle's browse locks. Returns whether it had any.
    pub(crate) fn unlock_browsed(
        &mut self,
        now: Now,
        (conn, handle): Who,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let handle = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&handle));
        let ids = handle.map(|handle| std::mem::take(&mut handle.locked)).unwrap_or_default();
        let locked = !ids.is_empty();
        self.give_up_locks(now, ids, batch, out);
        locked
    }

    /// Makes messages that were locked by a browse available again.
    pub(crate) fn give_up_locks(&mut self, now: Now, ids: Vec<Id>, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.place_again(now, ids, |local, priority| local.locked.take(priority), batch, out);
    }

    /// Makes held messages available again, without counting a back-out. Deletes those whose queue has been
    /// deleted. `uncount` decrements the queue's counter for one held message of the given priority.
    pub(crate) fn place_again(
        &mut self,
        now: Now,
        ids: Vec<Id>,
        uncount: impl Fn(&mut Local, u8),
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if ids.is_empty() {
            return;
        }
        let (mut placed, mut lost) = (Vec::new(), Commit::default());
        for held in self.held.take_all(ids) {
            let Some(local) = self.directory.local_mut(held.queue) else {
                bury(&held.entry, &mut lost);
                self.specials.forget(&held.entry);
                continue;
            };
            uncount(local, held.entry.priority);
            placed.extend(self.place(now, held));
        }
        batch.commit(lost);
        self.offer(now, placed, batch, out);
    }

    /// Returns when a co-operative mark that is set now expires, according to MARKINT.
    pub(crate) fn mark_ends(&self, now: Now) -> Option<Instant> {
        let ms = u64::try_from(self.number(Attribute::MARKINT)).ok()?;
        now.instant.checked_add(Duration::from_millis(ms))
    }

    /// Updates the timer for the first mark that expires on a queue.
    pub(crate) fn note_marks(&mut self, queue: u64) {
        let Some(local) = self.directory.local_mut(queue) else { return };
        let first = local.marks.first_end();
        if first == local.marks_end {
            return;
        }
        let before = std::mem::replace(&mut local.marks_end, first);
        if let Some(before) = before {
            self.marks_end.remove(&(before, queue));
        }
        if let Some(first) = first {
            self.marks_end.insert((first, queue));
        }
    }

    /// Removes the expired marks of all queues.
    pub(crate) fn end_marks(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        while let Some((_, queue)) = self.marks_end.first().copied().filter(|(at, _)| *at <= now.instant) {
            self.marks_end.pop_first();
            if let Some(local) = self.directory.local_mut(queue) {
                local.marks_end = None;
            }
            self.end_marks_of(now, queue, batch, out);
            self.note_marks(queue);
        }
    }

    /// Removes the expired marks of one queue.
    pub(crate) fn end_marks_of(&mut self, now: Now, queue: u64, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Some(local) = self.directory.local_mut(queue).filter(|local| !local.marks.is_empty()) else {
            return;
        };
        let ended = local.marks.end(now.instant);
        self.unmarked(now, queue, ended, batch, out);
    }

    /// Offers messages that have lost their marks to waiting gets.
    pub(crate) fn unmarked(
        &mut self,
        now: Now,
        queue: u64,
        keys: Vec<Key>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if keys.is_empty() {
            return;
        }
        let Some(local) = self.directory.local(queue).filter(|local| !local.waiting.is_empty()) else {
            return;
        };
        let there = keys.into_iter().filter(|key| local.index.get(*key).is_some());
        let placed = there.map(|key| (queue, key)).collect();
        self.offer(now, placed, batch, out);
    }

    /// Releases the locks and marks of a handle that is closed or has lost its connection.
    pub(crate) fn end_browsing(
        &mut self,
        now: Now,
        (conn, number): Who,
        handle: &crate::mqi::connection::Handle,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.give_up_locks(now, handle.locked.clone(), batch, out);
        let crate::mqi::connection::Target::Queue(route) = &handle.target else { return };
        let queue = route.used;
        let Some(local) = self.directory.local_mut(queue).filter(|local| !local.marks.is_empty()) else {
            return;
        };
        let unmarked = local.marks.close((conn, number));
        self.note_marks(queue);
        self.unmarked(now, queue, unmarked, batch, out);
    }
}
