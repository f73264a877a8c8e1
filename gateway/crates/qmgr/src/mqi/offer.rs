//! Dispatches newly available messages to waiting gets, and cancels or fails waiting gets.

use mq_wire::{GroupId, Reason};
use store::{Batch, Position};

use crate::manager::{QueueManager, failure_reply};
use crate::mqi::connection::{Route, Target};
use crate::mqi::get::{GetPlan, Outcome};
use crate::mqi::verb::{CallId, ConnId, Effect, NoMessage, Now, Reply};
use crate::mqi::waiting::{Candidate, Turn, Waiter};
use crate::queue::held::HeldMessage;
use crate::queue::index::{Entry, Key};

impl QueueManager {
    pub(crate) fn add_waiter(&mut self, waiter: Waiter, needs_scan: bool) {
        self.next_waiter_seq += 1;
        let (turn, queue, conn, deadline) =
            (self.next_waiter_seq, waiter.plan.queue, waiter.conn, waiter.deadline);
        let Some(local) = self.directory.local_mut(queue) else { return };
        local.waiting.add(turn, waiter);
        if needs_scan {
            local.waiting.mark_awaiting_scan(turn);
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, queue, turn));
        }
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.waiting_gets.insert((queue, turn));
        }
    }

    /// Inserts committed messages into their queues, then offers them to waiting gets in queue order.
    /// `position` is the journal position of their commit, or `None` if replies need not wait for it.
    pub(crate) fn make_visible(
        &mut self,
        now: Now,
        puts: Vec<HeldMessage>,
        position: Option<Position>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let mut enqueued = Vec::with_capacity(puts.len());
        for HeldMessage { queue, key, mut entry } in puts {
            self.triggers.resolve(entry.id, true);
            let Some(local) = self.directory.local_mut(queue) else {
                self.extra_attributes.remove(&entry);
                continue;
            };
            local.uncommitted_puts.decrement(entry.priority);
            if let Some(position) = position {
                local.last_change_position = position;
                entry.batch = u32::try_from(position.batch).unwrap_or(Entry::BATCH_OVERFLOW);
            }
            match self.extra_attributes.pending_due_time(&entry, now) {
                Some(due_ms) => self.delay(now, HeldMessage { queue, key, entry }, due_ms),
                None => enqueued.extend(self.enqueue(now, HeldMessage { queue, key, entry })),
            }
        }
        self.dispatch_to_waiters(now, enqueued, batch, out);
    }

    /// Inserts a message into its queue's index. Returns its queue and key, or `None` if the message has
    /// expired or the queue no longer exists.
    pub(crate) fn enqueue(&mut self, now: Now, held: HeldMessage) -> Option<(u64, Key)> {
        let HeldMessage { queue, key, entry } = held;
        let object = self.directory.get_mut(queue)?;
        // The queue's delivery sequence (MSGDLVSQ) may have been altered since the key was computed.
        let key = object.key(entry.priority, key.order);
        let local = object.local.as_deref_mut()?;
        local.insert(key, entry, &self.extra_attributes);
        if entry.is_expired(now.wall_ms) {
            self.expired.expire(queue, local, &[key]);
            return None;
        }
        self.schedule_expiry(now, queue, entry.expiry_ms);
        Some((queue, key))
    }

    /// Offers newly inserted messages to waiting gets.
    pub(crate) fn dispatch_to_waiters(
        &mut self,
        now: Now,
        mut enqueued: Vec<(u64, Key)>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        enqueued.sort_unstable();
        for (queue, key) in enqueued {
            self.dispatch_message(now, queue, key, batch, out);
            if self.is_watched(queue)
                && self.directory.local(queue).is_some_and(|local| local.index.get(key).is_some())
            {
                self.queues_with_arrivals.insert(queue);
            }
        }
    }

    pub(crate) fn is_watched(&self, queue: u64) -> bool {
        let object = self.directory.get(queue);
        object.is_some_and(|object| {
            self.watched.contains(&object.definition.queue_name())
                || self.drain_set.contains(object)
                || self.channels.queue_readers.contains_key(&queue)
        })
    }

    fn dispatch_message(&mut self, now: Now, queue: u64, key: Key, batch: &mut Batch, out: &mut Vec<Effect>) {
        let Some(local) = self.directory.local(queue).filter(|local| !local.waiting.is_empty()) else {
            return;
        };
        let Some(entry) = local.index.get(key) else { return };
        let group_id = local.index.member(key).map(|(group_position, _)| group_position.group_id);
        for turn in local.waiting.browsers(key, entry, group_id) {
            self.wake(now, queue, turn, None, batch, out);
        }
        let mut after = None;
        while let Some(candidate) = self.next_consumer(queue, key, group_id, after) {
            let (turn, matched_key) = match candidate {
                Candidate::Matches(turn) => (turn, Some(key)),
                Candidate::MustSearch(turn) => (turn, None),
            };
            self.wake(now, queue, turn, matched_key, batch, out);
            after = Some(turn);
        }
    }

    fn next_consumer(
        &self,
        queue: u64,
        key: Key,
        group_id: Option<GroupId>,
        after: Option<Turn>,
    ) -> Option<Candidate> {
        let local = self.directory.local(queue)?;
        local.waiting.next_candidate(key, local.index.get(key)?, group_id, after)
    }

    /// Tries to complete a waiting get with the message at `key`, or with the first matching message if `key`
    /// is `None`.
    pub(crate) fn wake(
        &mut self,
        now: Now,
        queue: u64,
        turn: Turn,
        key: Option<Key>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(waiter) = self.directory.local(queue).and_then(|local| local.waiting.get(turn)) else {
            return;
        };
        let (conn, call, plan) = (waiter.conn, waiter.call, waiter.plan.clone());
        let outcome = match key {
            Some(key) if plan.start_after.is_some_and(|after| key <= after) => Outcome::Nothing,
            Some(key) => self.deliver_message(now, conn, call, &plan, key, batch),
            None => self.try_get(now, conn, call, &plan, batch),
        };
        let (after_durable, reply) = match outcome {
            // The get was waiting only for a selector scan.
            Outcome::Nothing if !plan.should_wait() => {
                return self.fail_waiting_get(queue, turn, Reason::NO_MSG_AVAILABLE, out);
            }
            Outcome::Nothing => return,
            Outcome::NeedsScan => {
                if let Some(local) = self.directory.local_mut(queue) {
                    local.waiting.mark_awaiting_scan(turn);
                }
                return;
            }
            Outcome::Got { got, after_durable } => (after_durable, Reply::Got(got)),
            Outcome::Read { first, after_durable } => (after_durable, Reply::ReadFirst(first)),
            Outcome::Failed(reason) => (None, failure_reply(reason)),
        };
        self.remove_waiter(queue, turn);
        if !matches!(reply, Reply::Plain { .. }) {
            self.cancel_other_listener_gets(conn, &plan, out);
        }
        out.push(Effect::Answer { conn, call, needs: after_durable, reply });
    }

    /// Cancels the other gets that a message listener issued together, after one of them has received a
    /// message.
    pub(crate) fn cancel_other_listener_gets(&mut self, conn: ConnId, plan: &GetPlan, out: &mut Vec<Effect>) {
        if let Some((connection, round)) = self.connections.get_mut(&conn).zip(plan.listener_round) {
            connection.listener_round = round.saturating_add(1);
            self.cancel_waiting_gets(conn, |waiter| waiter.plan.listener_round.is_some(), out);
        }
    }

    /// Cancels a get with reason 2107 if it is still waiting.
    pub fn cancel_get(&mut self, conn: ConnId, call: CallId, out: &mut Vec<Effect>) {
        self.cancel_waiting_gets(conn, |waiter| waiter.call == call, out);
    }

    /// Cancels the waiting gets of connection `target` with reason 2107. Connection ids are easy to guess, so
    /// this has no effect unless the requesting connection `by` acts as the same user.
    pub fn interrupt(&mut self, by: ConnId, target: ConnId, out: &mut Vec<Effect>) {
        let user = |conn| self.connections.get(&conn).map(|connection| connection.user);
        if user(by) == user(target) {
            self.cancel_waiting_gets(target, |_| true, out);
        }
    }

    fn cancel_waiting_gets(
        &mut self,
        conn: ConnId,
        predicate: impl Fn(&Waiter) -> bool,
        out: &mut Vec<Effect>,
    ) {
        let waits = self.connections.get(&conn).map(|connection| connection.waiting_gets.clone());
        for (queue, turn) in waits.into_iter().flatten() {
            if self.directory.local(queue).and_then(|local| local.waiting.get(turn)).is_some_and(&predicate)
                && let Some(Waiter { call, plan, .. }) = self.remove_waiter(queue, turn)
            {
                let reply =
                    Reply::NotGot(Box::new(NoMessage { reason: Reason::XWAIT_CANCELED, gmo: plan.gmo }));
                out.push(Effect::Answer { conn, call, needs: None, reply });
            }
        }
    }

    /// Handles the end of a wait interval. A get with a selector first finishes examining the messages that
    /// are on the queue.
    pub(crate) fn on_wait_timeout(&mut self, queue: u64, turn: Turn, out: &mut Vec<Effect>) {
        let newest = self.highest_id;
        if !self.directory.local_mut(queue).is_some_and(|local| local.waiting.expire_after_scan(turn, newest))
        {
            self.fail_waiting_get(queue, turn, Reason::NO_MSG_AVAILABLE, out);
        }
    }

    fn remove_waiter(&mut self, queue: u64, turn: Turn) -> Option<Waiter> {
        let waiter = self.directory.local_mut(queue)?.waiting.remove(turn)?;
        if let Some(deadline) = waiter.deadline {
            self.deadlines.remove(&(deadline, queue, turn));
        }
        if let Some(connection) = self.connections.get_mut(&waiter.conn) {
            connection.waiting_gets.remove(&(queue, turn));
        }
        Some(waiter)
    }

    /// Fails a waiting get with `reason`.
    pub(crate) fn fail_waiting_get(&mut self, queue: u64, turn: Turn, reason: Reason, out: &mut Vec<Effect>) {
        let Some(waiter) = self.remove_waiter(queue, turn) else { return };
        let Waiter { conn, call, plan, .. } = waiter;
        self.count(conn, Some(queue), |traffic| traffic.gets.fail());
        let response = self.no_message_response(plan, reason);
        out.push(Effect::Answer { conn, call, needs: response.after_durable, reply: response.reply });
    }

    /// Fails all waiting gets on a queue with `reason`.
    pub(crate) fn fail_waiting_gets_on_queue(&mut self, queue: u64, reason: Reason, out: &mut Vec<Effect>) {
        let Some(local) = self.directory.local(queue) else { return };
        for turn in local.waiting.iter().map(|(turn, _)| turn).collect::<Vec<_>>() {
            self.fail_waiting_get(queue, turn, reason, out);
        }
    }

    /// Fails all waiting gets whose handle's route satisfies `predicate`.
    pub(crate) fn fail_waiting_gets_by_route(
        &mut self,
        predicate: impl Fn(&Route) -> bool,
        reason: Reason,
        out: &mut Vec<Effect>,
    ) {
        self.fail_waiting_gets_if(|_, route| predicate(route), reason, out);
    }

    /// Fails all waiting gets for which `predicate` returns `true`.
    pub(crate) fn fail_waiting_gets_if(
        &mut self,
        predicate: impl Fn(&Waiter, &Route) -> bool,
        reason: Reason,
        out: &mut Vec<Effect>,
    ) {
        let mut to_fail = Vec::new();
        for object in self.directory.iter() {
            let Some(local) = object.local.as_deref() else { continue };
            for (turn, waiter) in local.waiting.iter() {
                let handle =
                    self.connections.get(&waiter.conn).and_then(|c| c.handles.get(&waiter.plan.handle));
                if let Some(Target::Queue(route)) = handle.map(|handle| &handle.target)
                    && predicate(waiter, route)
                {
                    to_fail.push((turn, object.number()));
                }
            }
        }
        to_fail.sort_unstable();
        for (turn, number) in to_fail {
            self.fail_waiting_get(number, turn, reason, out);
        }
    }

    /// Drops a connection's waiting gets without replying to them.
    pub(crate) fn drop_waiting_gets(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for (queue, turn) in connection.waiting_gets.clone() {
            self.remove_waiter(queue, turn);
        }
    }
}
