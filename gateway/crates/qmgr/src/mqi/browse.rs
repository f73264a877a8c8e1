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
use crate::mqi::get::{GetAction, GetPlan, Outcome};
use crate::mqi::marks::HandleId;
use crate::mqi::verb::{ConnId, Effect, Now};
use crate::queue::held::HeldMessage;
use crate::queue::index::{Entry, Key};
use crate::queue::{LocalQueue, delete_message};

impl QueueManager {
    /// Locks messages for a handle that has browsed them.
    pub(crate) fn lock_browsed(&mut self, (conn, handle): HandleId, queue: u64, messages: Vec<(Key, Entry)>) {
        let Some(local) = self.directory.local_mut(queue) else { return };
        let mut locked = Vec::with_capacity(messages.len());
        for (key, _) in messages {
            // The message keeps its browse marks, because it is still on the queue.
            let Some(entry) = local.index.remove(key) else { continue };
            local.locked.increment(entry.priority);
            locked.push(self.held.add(HeldMessage { queue, key, entry }));
        }
        if let Some(handle) = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&handle)) {
            handle.locked = locked;
        }
    }

    /// Puts the handle's locked messages back in the index for the duration of its call, and returns them.
    pub(crate) fn reindex_locked_messages(
        &mut self,
        now: Now,
        conn: ConnId,
        plan: &GetPlan,
    ) -> Vec<(Key, Id)> {
        let handle = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&plan.handle));
        let ids = handle.map(|handle| std::mem::take(&mut handle.locked)).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.reindex_message(now, id)).collect()
    }

    fn reindex_message(&mut self, now: Now, id: Id) -> Option<(Key, Id)> {
        let held = self.held.take(id)?;
        let object = self.directory.get_mut(held.queue)?;
        // The queue's delivery order may have been altered in the meantime.
        let key = object.key(held.entry.priority, held.key.order);
        let local = object.local.as_deref_mut()?;
        local.locked.decrement(held.entry.priority);
        local.insert(key, held.entry, &self.extra_attributes);
        if held.entry.is_expired(now.wall_ms) {
            self.expired.expire(held.queue, local, &[key]);
            return None;
        }
        // The message may stay in the index after the call, so track its expiry.
        self.schedule_expiry(now, held.queue, held.entry.expiry_ms);
        Some((key, id))
    }

    /// Locks the messages from [`Self::reindex_locked_messages`] again after the call, or releases them to other gets.
    #[expect(clippy::too_many_arguments, reason = "takes the call, its outcome and both output buffers")]
    pub(crate) fn relock_or_release(
        &mut self,
        now: Now,
        conn: ConnId,
        plan: &GetPlan,
        revealed: Vec<(Key, Id)>,
        outcome: &Outcome,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let keeps_lock = match outcome {
            Outcome::Failed(_) => true,
            Outcome::Got { got, .. } if got.reason == Reason::TRUNCATED_MSG_FAILED => true,
            Outcome::Nothing | Outcome::NeedsScan => {
                !matches!(plan.action, GetAction::BrowseFirst | GetAction::BrowseNext)
            }
            Outcome::Got { .. } | Outcome::Read { .. } => !plan.is_browse(),
        };
        let present = |(key, id): &(Key, Id)| {
            let local = self.directory.local(plan.queue);
            local.is_some_and(|local| local.index.get(*key).is_some_and(|entry| entry.id == *id))
        };
        let remaining: Vec<(Key, Id)> = revealed.into_iter().filter(present).collect();
        if keeps_lock {
            let entries = remaining
                .into_iter()
                .filter_map(|(key, _)| Some((key, *self.directory.local(plan.queue)?.index.get(key)?)));
            let entries = entries.collect();
            self.lock_browsed((conn, plan.handle), plan.queue, entries);
        } else {
            let available = remaining.into_iter().map(|(key, _)| (plan.queue, key)).collect();
            self.dispatch_to_waiters(now, available, batch, out);
        }
    }

    /// Releases the handle's browse locks. Returns whether it had any.
    pub(crate) fn unlock_browsed(
        &mut self,
        now: Now,
        (conn, handle): HandleId,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let handle = self.connections.get_mut(&conn).and_then(|c| c.handles.get_mut(&handle));
        let ids = handle.map(|handle| std::mem::take(&mut handle.locked)).unwrap_or_default();
        let locked = !ids.is_empty();
        self.release_browse_locks(now, ids, batch, out);
        locked
    }

    /// Makes messages that were locked by a browse available again.
    pub(crate) fn release_browse_locks(
        &mut self,
        now: Now,
        ids: Vec<Id>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.requeue_held_messages(now, ids, |local, priority| local.locked.decrement(priority), batch, out);
    }

    /// Makes held messages available again, without counting a back-out. Deletes those whose queue has been
    /// deleted. `decrement` decrements the queue's counter for one held message of the given priority.
    pub(crate) fn requeue_held_messages(
        &mut self,
        now: Now,
        ids: Vec<Id>,
        decrement: impl Fn(&mut LocalQueue, u8),
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if ids.is_empty() {
            return;
        }
        let (mut available, mut deletions) = (Vec::new(), Commit::default());
        for held in self.held.take_all(ids) {
            let Some(local) = self.directory.local_mut(held.queue) else {
                delete_message(&held.entry, &mut deletions);
                self.extra_attributes.remove(&held.entry);
                continue;
            };
            decrement(local, held.entry.priority);
            available.extend(self.enqueue(now, held));
        }
        batch.commit(deletions);
        self.dispatch_to_waiters(now, available, batch, out);
    }

    /// Returns when a co-operative browse mark that is set now expires, according to MARKINT.
    pub(crate) fn mark_deadline(&self, now: Now) -> Option<Instant> {
        let ms = u64::try_from(self.int_attribute(Attribute::MARKINT)).ok()?;
        now.instant.checked_add(Duration::from_millis(ms))
    }

    /// Updates the timer for the first browse mark that expires on a queue.
    pub(crate) fn update_mark_timer(&mut self, queue: u64) {
        let Some(local) = self.directory.local_mut(queue) else { return };
        let first = local.marks.next_expiry();
        if first == local.marks_expiry {
            return;
        }
        let before = std::mem::replace(&mut local.marks_expiry, first);
        if let Some(before) = before {
            self.mark_deadlines.remove(&(before, queue));
        }
        if let Some(first) = first {
            self.mark_deadlines.insert((first, queue));
        }
    }

    /// Removes the expired browse marks of all queues.
    pub(crate) fn expire_marks(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        while let Some((_, queue)) = self.mark_deadlines.first().copied().filter(|(at, _)| *at <= now.instant)
        {
            self.mark_deadlines.pop_first();
            if let Some(local) = self.directory.local_mut(queue) {
                local.marks_expiry = None;
            }
            self.expire_queue_marks(now, queue, batch, out);
            self.update_mark_timer(queue);
        }
    }

    /// Removes the expired browse marks of one queue.
    pub(crate) fn expire_queue_marks(
        &mut self,
        now: Now,
        queue: u64,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(local) = self.directory.local_mut(queue).filter(|local| !local.marks.is_empty()) else {
            return;
        };
        let expired = local.marks.expire(now.instant);
        self.dispatch_unmarked_messages(now, queue, expired, batch, out);
    }

    /// Dispatches messages whose browse marks were removed to waiting gets.
    pub(crate) fn dispatch_unmarked_messages(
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
        let present = keys.into_iter().filter(|key| local.index.get(*key).is_some());
        let available = present.map(|key| (queue, key)).collect();
        self.dispatch_to_waiters(now, available, batch, out);
    }

    /// Releases the browse locks and browse marks of a handle that is closed or has lost its connection.
    pub(crate) fn release_browse_state(
        &mut self,
        now: Now,
        (conn, number): HandleId,
        handle: &crate::mqi::connection::Handle,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.release_browse_locks(now, handle.locked.clone(), batch, out);
        let crate::mqi::connection::Target::Queue(route) = &handle.target else { return };
        let queue = route.local_queue;
        let Some(local) = self.directory.local_mut(queue).filter(|local| !local.marks.is_empty()) else {
            return;
        };
        let unmarked = local.marks.close((conn, number));
        self.update_mark_timer(queue);
        self.dispatch_unmarked_messages(now, queue, unmarked, batch, out);
    }
}
