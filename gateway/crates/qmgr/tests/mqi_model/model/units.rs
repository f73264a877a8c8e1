//! Models units of work, expiry, waiting calls, and crash recovery (NPMCLASS, HARDENBO).

use super::{Handle, Kind, Message, Model, State, TEMPORARY, Waiter};
use crate::calls::value::*;
use crate::calls::{Conn, Outcome};

impl Handle {
    /// Saves the group state before the first put or get of a group member under syncpoint, so that a backout
    /// can restore it.
    pub(crate) fn save_group_state(&mut self, syncpoint: bool) {
        if syncpoint && self.saved_group_state.is_none() {
            self.saved_group_state = Some((self.put_position.clone(), self.get_position.clone()));
        }
    }
}

impl Model {
    pub(crate) fn commit(&mut self, conn: Conn) {
        for handle in self.handles.values_mut().filter(|handle| handle.conn == conn) {
            handle.saved_group_state = None;
        }
        for object in &mut self.objects {
            object.messages.retain(|m| m.state != State::GotBy(conn) && m.state != State::PutAndGotBy(conn));
            let deleted = object.deleted;
            object.messages.retain(|m| !deleted || m.state != State::PutBy(conn));
            for message in &mut object.messages {
                if message.state == State::PutBy(conn) {
                    message.state = State::Available;
                }
            }
        }
    }

    /// Backs out a unit of work. Retrieved messages return to their positions with BackoutCount incremented,
    /// and puts are discarded.
    pub(crate) fn back_out(&mut self, conn: Conn) {
        self.back_out_with_increment(conn, 1);
    }

    fn back_out_with_increment(&mut self, conn: Conn, count: i32) {
        for handle in self.handles.values_mut().filter(|handle| handle.conn == conn) {
            if let Some((putting, getting)) = handle.saved_group_state.take() {
                (handle.put_position, handle.get_position) = (putting, getting);
            }
        }
        for object in &mut self.objects {
            object.messages.retain(|m| m.state != State::PutBy(conn) && m.state != State::PutAndGotBy(conn));
            let deleted = object.deleted;
            object.messages.retain(|m| !deleted || m.state != State::GotBy(conn));
            for message in &mut object.messages {
                if message.state == State::GotBy(conn) {
                    message.state = State::Available;
                    message.md.backout += count;
                }
            }
        }
    }

    /// Removes the expired messages that are available and not locked, then generates the requested reports
    /// in order of expiry. Removing them first frees queue capacity for the reports.
    pub(crate) fn expire(&mut self) {
        let mut expired = Vec::new();
        let now = self.now;
        for object in &mut self.objects {
            let is_expired = |m: &Message| {
                m.state == State::Available
                    && m.locked_by.is_none()
                    && m.expires.is_some_and(|expires| expires <= now)
            };
            expired.extend(object.messages.iter().filter(|m| is_expired(m)).cloned());
            object.messages.retain(|m| !is_expired(m));
        }
        expired.sort_by_key(|m| (m.expires, m.serial));
        for message in expired.iter().filter(|m| m.md.report & RO_EXPIRATION != 0) {
            self.report(message, FB_EXPIRATION, message.md.report >> 22, None);
        }
    }

    /// Advances the clock in steps of 100 ms, so that the resulting events have a defined order.
    pub(crate) fn advance(&mut self, ms: u64) -> Vec<(Conn, Outcome)> {
        let mut woken = Vec::new();
        for _ in 0..ms / 100 {
            self.now += 100;
            woken.extend(self.time_out_waits());
            self.expire();
            woken.extend(self.wake());
        }
        woken
    }

    /// Completes the waiting calls that have timed out.
    fn time_out_waits(&mut self) -> Vec<(Conn, Outcome)> {
        let now = self.now;
        let timed_out = |waiter: &Waiter| waiter.deadline.is_some_and(|deadline| deadline <= now);
        let ended = self
            .waiters
            .iter()
            .filter(|waiter| timed_out(waiter))
            .map(|waiter| (waiter.conn, Outcome::failed(2033)));
        let ended = ended.collect();
        self.waiters.retain(|waiter| !timed_out(waiter));
        ended
    }

    /// Completes the waiting calls that can finish, because a message is available or their queue is
    /// inhibited or deleted. Calls are served in waiting order, but non-locking browses go first, because IBM
    /// documents that a message wakes all of them and one other call.
    pub(crate) fn wake(&mut self) -> Vec<(Conn, Outcome)> {
        let mut woken = Vec::new();
        loop {
            let mut progress = false;
            self.waiters.sort_by_key(|waiter| {
                waiter.gmo.options & GMO_BROWSES == 0 || waiter.gmo.options & GMO_LOCK != 0
            });
            let mut at = 0;
            while at < self.waiters.len() {
                let waiter = self.waiters[at].clone();
                let outcome = self.try_get(waiter.conn, waiter.hobj, &waiter.gmo, waiter.buffer);
                match outcome {
                    Some(outcome) => {
                        self.waiters.remove(at);
                        woken.push((waiter.conn, outcome));
                        progress = true;
                    }
                    None => at += 1,
                }
            }
            if !progress {
                return woken;
            }
        }
    }

    /// Simulates a crash and restart. Open units of work are backed out. Temporary dynamic queues are
    /// deleted, and non-persistent messages are lost unless NPMCLASS is HIGH. Persistent messages keep their
    /// BackoutCount, which the crash does not increment.
    pub(crate) fn crash(&mut self) {
        let conns: Vec<Conn> = self.conns.keys().copied().collect();
        self.waiters.clear();
        for conn in conns {
            self.back_out_with_increment(conn, 0);
        }
        self.conns.clear();
        self.handles.clear();
        for object in &mut self.objects {
            if object.def.dynamic == TEMPORARY && object.def.kind == Kind::Local {
                object.deleted = true;
            }
            if object.deleted {
                object.messages.clear();
            }
            let high = object.def.class_high;
            let survives = |m: &Message| m.md.persistence == 1 || high;
            object.messages.retain(survives);
            for message in &mut object.messages {
                message.locked_by = None;
                message.marked = None;
                if message.md.persistence != 1 {
                    message.md.backout = 0;
                }
            }
        }
    }
}
