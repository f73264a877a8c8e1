//! Applies a peer's notices: an origin's decisions to the copies that have come from it, and results to a rollout here.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_wire::{MsgId, QMgrName};
use store::Id;

use super::{Content, Decision, Notice, PeerNotices, Put, State};
use crate::Now;
use crate::area::messages::Messages;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::record::{CopyRef, FIRST_ID, Record};
use crate::area::messages::tracking::requests::BY_ORIGIN;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Registry;

impl Decision {
    /// Returns whether every device of its group should have the message.
    fn is_for_all(&self) -> bool {
        self.state == State::Running && (self.was_current || self.has_completed)
    }

    /// Returns whether it takes the place of a stored one. The origin's own halt or resume always does, because its clock can
    /// go back.
    fn replaces(&self, stored: &Self, sender: &str) -> bool {
        if self.state.is_final() || stored.state.is_final() {
            return self.state > stored.state;
        }
        self.time_ms > stored.time_ms || *self.origin == *sender
    }
}

impl Tracking {
    /// Iterates over the records of a message that its origin has halted.
    pub(super) fn halted_at_origin(&self, msg_id: MsgId) -> impl Iterator<Item = (Id, &Record)> {
        let records = self.records.with_msg_id(msg_id, FIRST_ID);
        records.filter(|(_, record)| record.decision().is_some_and(|it| it.state == State::Halted))
    }

    /// Keeps an accepted dead letter that has been retried from hiding a new failure.
    fn limit_accepted_failures(&mut self) {
        for msg_id in self.outbox.halted.clone() {
            let failures = Some(self.brought_failures(msg_id));
            let above = self.halted_at_origin(msg_id).filter(|(_, it)| it.accepted_failures() > failures);
            for id in Vec::from_iter(above.map(|(id, _)| id)) {
                self.records.change_extras(id, |extras| extras.accepted_failures = failures);
            }
        }
    }

    /// Stores a decision in the records that have come from peers. Returns whether it has cancelled any.
    fn store_decision(&mut self, put: Put, sender: &str, decision: &Decision, now_ms: u64) -> bool {
        let records = self.records.with_msg_id(MsgId(put.msg_id), FIRST_ID);
        let brought = records.filter(|(_, record)| self.is_brought(record) && record.put() == put);
        let mut has_cancelled = false;
        for id in Vec::from_iter(brought.map(|(id, _)| id)) {
            let Some(record) = self.records.get(id) else { continue };
            let is_new = record.decision().is_none_or(|old| decision.replaces(old, sender));
            // The operator who has cancelled its copies here could not know that.
            let has_become_due = is_new
                && record.is_cancelled
                && decision.is_for_all()
                && record.decision().is_some_and(|old| !old.is_for_all());
            if is_new && decision.state.is_final() && !self.is_released_to_all_here(record) {
                self.records.mark_cancelled(id);
                has_cancelled = true;
            }
            self.records.change_extras(id, |extras| {
                extras.upstream.insert(sender.into());
                if !is_new {
                    return;
                }
                let old = extras.decision.replace(Box::new(decision.clone()));
                if old.is_none_or(|old| (old.state, old.sequence) != (decision.state, decision.sequence)) {
                    extras.accepted_failures = None;
                }
            });
            if decision.state.is_final() {
                self.adopt_ended(id, decision.state == State::RolledBack, now_ms);
            } else if has_become_due {
                self.owe_cancelled_copies(id, now_ms);
            }
        }
        has_cancelled
    }
}

impl Messages {
    pub(crate) fn apply_notices(
        &mut self,
        now: Now,
        registry: &Registry,
        peer: QMgrName,
        notices: PeerNotices,
        tx: &mut Transaction,
    ) {
        if notices.is_first {
            self.tracking.outbox.repeat_for(peer);
        }
        let sender = peer.to_string();
        for Notice { put, content } in notices.notices {
            let msg_id = MsgId(put.msg_id);
            match content {
                Content::Results { gateway, results } => {
                    self.tracking.store_results(put, &sender, gateway, results);
                }
                Content::Decision { decision, .. } => {
                    if self.tracking.store_decision(put, &sender, &decision, now.wall_ms) {
                        self.begin_cancellation(now, registry, (msg_id, BY_ORIGIN), Bytes::new(), tx);
                    }
                }
            }
            self.tracking.outbox.outdated.insert(msg_id);
        }
        self.update_notices();
    }

    /// Lets the suspended copies of a message be sent here, until a further device fails or its origin halts it again.
    pub(crate) fn overrule_halt(&mut self, msg_id: MsgId) {
        let tracking = &mut self.tracking;
        let failures = tracking.brought_failures(msg_id);
        for id in Vec::from_iter(tracking.halted_at_origin(msg_id).map(|(id, _)| id)) {
            tracking.records.change_extras(id, |extras| extras.accepted_failures = Some(failures));
        }
        tracking.outbox.outdated.insert(msg_id);
        self.update_notices();
    }

    /// Suspends exactly the copies that their origins have halted. One that a version here has stopped is withdrawn instead.
    pub(super) fn update_suspended(&mut self) {
        let tracking = &mut self.tracking;
        tracking.limit_accepted_failures();
        let is_decided_here = |record: &Record| {
            record.is_cancelled
                || tracking.is_stopped_here(record)
                || tracking.is_released_to_all_here(record)
                || record.accepted_failures().is_some_and(|it| tracking.brought_failures(record.msg_id) <= it)
        };
        let halted = tracking.outbox.halted.iter().flat_map(|msg_id| tracking.halted_at_origin(*msg_id));
        let suspended = halted.filter(|(_, record)| !is_decided_here(record));
        let suspended = BTreeMap::from_iter(suspended.map(|(id, record)| (id, record.totals.next_position)));
        if suspended == tracking.outbox.suspended {
            return;
        }

        let copies = suspended.keys().flat_map(|id| tracking.records.copies(CopyRef::all_in(*id)));
        let pending = copies.filter(|(.., copy)| copy.state.is_pending());
        let messages = pending.filter_map(|(_, id, copy)| Some((copy.number, id?)));
        self.delays.set_suspended(messages.collect(), self.now.instant);
        tracking.outbox.suspended = suspended;
    }
}
