//! Applies a peer's notices: an origin's decisions to the copies that have come from it, and results to a rollout here.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_wire::{MsgId, QMgrName};
use store::Id;

use super::{Content, Decision, Notice, PeerNotices, Put, Results, State};
use crate::Now;
use crate::area::messages::Messages;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::record::{CopyRef, FIRST_ID, Origin, Record};
use crate::area::messages::tracking::requests::BY_ORIGIN;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Registry;

impl Decision {
    /// Returns whether it takes the place of a stored one. The origin's own halt or resume always does, because a restore lowers
    /// its sequence.
    fn replaces(&self, stored: &Self, sender: QMgrName) -> bool {
        if self.state.is_final() || stored.state.is_final() {
            return self.state > stored.state;
        }
        let order = |it: &Self| (it.sequence, it.was_current, it.is_overruled);
        let repeats_overruled = stored.is_overruled && self.sequence == stored.sequence;
        order(self) > order(stored) || self.origin.as_bytes() == sender.trimmed() && !repeats_overruled
    }
}

impl Tracking {
    /// Iterates over the records of a message that its origin has halted.
    pub(super) fn halted_at_origin(&self, msg_id: MsgId) -> impl Iterator<Item = (Id, &Record)> {
        let records = self.records.with_msg_id(msg_id, FIRST_ID);
        records.filter(|(_, record)| record.decision().is_some_and(|it| it.state == State::Halted))
    }

    /// Stores a gateway's results in place of its earlier ones: in a release at the origin, and elsewhere to pass them on.
    fn store_results(&mut self, put: Put, gateway: Box<str>, results: Results) {
        let has_earlier = |record: &Record| {
            record.at_peers().any(|(name, at_peer)| *name == *gateway && at_peer.results.is_some())
        };
        let records = self.records.with_msg_id(MsgId(put.msg_id), FIRST_ID);
        let records = records.filter(|(_, record)| record.put() == put);
        let rank = |it: &Record| (has_earlier(it), it.origin == Origin::Local, it.concerns_peers());
        let Some((id, _)) = records.max_by_key(|(_, record)| rank(record)) else { return };
        self.records.change_extras(id, |extras| {
            extras.at_peers.entry(gateway).or_default().results = Some(results);
        });
    }

    /// Stores a decision in the records that have come from peers. Returns whether it has cancelled any.
    fn store_decision(&mut self, put: Put, sender: QMgrName, decision: Decision, now_ms: u64) -> bool {
        let records = self.records.with_msg_id(MsgId(put.msg_id), FIRST_ID);
        let brought = records.filter(|(_, record)| self.is_brought(record) && record.put() == put);
        let brought = Vec::from_iter(brought);
        let upstream = brought.iter().find_map(|(_, record)| record.decision()?.upstream.clone());
        let upstream = upstream.or_else(|| Some(sender.to_string().into()));
        let decision = Decision { upstream, ..decision };
        let mut has_cancelled = false;
        for id in Vec::from_iter(brought.into_iter().map(|(id, _)| id)) {
            let Some(record) = self.records.get(id) else { continue };
            let is_new = record.decision().is_none_or(|old| decision.replaces(old, sender));
            if is_new && decision.state.is_final() && !self.is_released_to_all_here(record) {
                self.records.mark_cancelled(id);
                has_cancelled = true;
            }
            if is_new {
                self.records.change_extras(id, |extras| extras.decision = Some(Box::new(decision.clone())));
            }
            if decision.state.is_final() {
                self.adopt_ended(id, decision.state == State::RolledBack, now_ms);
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
        for Notice { put, content } in notices.notices {
            let msg_id = MsgId(put.msg_id);
            match content {
                Content::Results { gateway, results } => self.tracking.store_results(put, gateway, results),
                Content::Decision { decision, .. } => {
                    if self.tracking.store_decision(put, peer, decision, now.wall_ms) {
                        self.begin_cancellation(now, registry, (msg_id, BY_ORIGIN), Bytes::new(), tx);
                    }
                }
            }
            self.tracking.outbox.outdated.insert(msg_id);
        }
        self.update_notices();
    }

    /// Lets the suspended copies of a message be sent, until its origin halts it anew.
    pub(crate) fn overrule_halt(&mut self, msg_id: MsgId) {
        let tracking = &mut self.tracking;
        for id in Vec::from_iter(tracking.halted_at_origin(msg_id).map(|(id, _)| id)) {
            tracking.records.change_extras(id, |extras| {
                if let Some(decision) = &mut extras.decision {
                    decision.state = State::Running;
                    decision.is_overruled = true;
                }
            });
        }
        self.update_notices();
    }

    /// Suspends exactly the copies that their origins have halted. One that a version here has stopped is withdrawn instead.
    pub(super) fn update_suspended(&mut self) {
        let tracking = &mut self.tracking;
        let is_decided_here = |record: &Record| {
            record.is_cancelled
                || tracking.is_stopped_here(record)
                || tracking.is_released_to_all_here(record)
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
