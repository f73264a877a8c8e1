//! The stored requests about a MsgId: cancellations, which proceed in bounded steps, and summaries for applications.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Commit, Id};

use super::Tracking;
use super::record::{CopyRef, CopyState, FIRST_ID, Record, read_id, read_msg_id};
use crate::area::common::{Ending, ROLLBACK_QUEUE, Version, keys};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Registry;
use crate::{DeviceMessage, Now};

/// The maximum number of copies that one step of a cancellation examines.
const STEP_MAX: usize = 32;
/// The pause between steps, which keeps them from filling the batches that devices wait for.
const STEP_INTERVAL: Duration = Duration::from_millis(1);

/// Stands for the requester of a cancellation that a peer has reported. It covers only the records that are marked as cancelled,
/// because a message that was put here can have the same MsgId.
pub(super) const BY_ORIGIN: MsgId = MsgId(*b"MQE.CANCELLED.AT.ORIGIN.");

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RequestKey {
    msg_id: MsgId,
    /// For a cancellation, the MsgId of the control message, which is zero if an operator asked.
    cancelled_by: Option<MsgId>,
}

impl RequestKey {
    fn all_about(msg_id: MsgId) -> RangeInclusive<Self> {
        Self { msg_id, cancelled_by: None }..=Self { msg_id, cancelled_by: Some(MsgId([u8::MAX; _])) }
    }

    fn to_bytes(self) -> Vec<u8> {
        [keys::REQUEST, &self.msg_id.0, self.cancelled_by.as_ref().map_or(&[][..], |id| &id.0)].concat()
    }
}

#[derive(Debug)]
struct Request {
    /// The newest record that a cancellation covers, or the oldest that a summary does.
    bound: Id,
    /// The envelope of the message that asked for a reply, or nothing.
    reply: Bytes,
}

/// A summary to send. Follow it with `Area::summary_sent` or `Area::summary_failed`.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct DueSummary {
    /// The message to summarize.
    pub msg_id: MsgId,
    /// Whether it answers a cancellation.
    pub is_cancellation: bool,
    /// The envelope of the message that asked for it.
    pub envelope: Bytes,
    /// The first copy that it covers.
    pub first: CopyRef,
    key: RequestKey,
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    all: BTreeMap<RequestKey, Request>,
    /// The next copy of each cancellation in progress. After a restart it begins again.
    cursors: BTreeMap<RequestKey, CopyRef>,
    next_step: Option<Instant>,
    /// The requests whose summary may be due.
    unchecked: BTreeSet<RequestKey>,
    /// The requests whose summary was refused.
    delayed: BTreeSet<RequestKey>,
    last_retried: Option<RequestKey>,
}

impl Requests {
    pub(super) fn recover(&mut self, mut key: &[u8], mut value: &[u8]) -> Option<()> {
        let key = RequestKey { msg_id: read_msg_id(&mut key)?, cancelled_by: read_msg_id(&mut key) };
        self.insert(key, Request { bound: read_id(&mut value)?, reply: Bytes::copy_from_slice(value) });
        Some(())
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn has_any(&self, msg_id: MsgId) -> bool {
        self.all.range(RequestKey::all_about(msg_id)).next().is_some()
    }

    pub(super) fn is_cancelling(&self, msg_id: MsgId) -> bool {
        self.cursors.range(RequestKey::all_about(msg_id)).next().is_some()
    }

    pub(super) fn is_cancelling_any(&self) -> bool {
        !self.cursors.is_empty()
    }

    pub(super) fn next_step(&self, now: Instant) -> Option<Instant> {
        (!self.cursors.is_empty()).then(|| self.next_step.unwrap_or(now))
    }

    pub(super) fn add_summary(&mut self, msg_id: MsgId, first: Id, reply: Bytes, commit: &mut Commit) {
        let key = RequestKey { msg_id, cancelled_by: None };
        if !reply.is_empty() && !self.all.contains_key(&key) {
            self.add(key, Request { bound: first, reply }, commit);
        }
    }

    /// Returns whether a pending summary covers a record.
    pub(super) fn summary_covers(&self, msg_id: MsgId, record: Id) -> bool {
        self.summary(msg_id).is_some_and(|request| request.bound <= record)
    }

    fn summary(&self, msg_id: MsgId) -> Option<&Request> {
        self.all.get(&RequestKey { msg_id, cancelled_by: None })
    }

    pub(super) fn on_record_changed(&mut self, msg_id: MsgId) {
        self.unchecked.extend(self.all.range(RequestKey::all_about(msg_id)).map(|(key, _)| *key));
    }

    /// Retries the next refused summary. They take turns, because each attempt visits all copies of its message.
    pub(super) fn retry_delayed(&mut self) {
        let after = self.last_retried.map_or(Bound::Unbounded, Bound::Excluded);
        self.last_retried =
            self.delayed.range((after, Bound::Unbounded)).chain(&self.delayed).next().copied();
        self.unchecked.extend(self.last_retried.and_then(|key| self.delayed.take(&key)));
    }

    fn add(&mut self, key: RequestKey, request: Request, commit: &mut Commit) {
        commit.set(key.to_bytes(), [&request.bound.as_u64().to_be_bytes()[..], &request.reply].concat());
        self.insert(key, request);
    }

    fn insert(&mut self, key: RequestKey, request: Request) {
        self.cursors.extend(key.cancelled_by.map(|_| (key, CopyRef::MIN)));
        self.unchecked.insert(key);
        self.all.insert(key, request);
    }

    fn remove(&mut self, key: RequestKey, commit: &mut Commit) {
        self.all.remove(&key);
        self.delayed.remove(&key);
        commit.remove(key.to_bytes());
    }
}

impl DeviceMessage {
    /// Returns whether it is a request to cancel a message that also returns its devices to the previous version.
    #[doc(hidden)]
    pub fn is_rollback(&self) -> bool {
        self.queue.trimmed() == ROLLBACK_QUEUE.as_bytes()
    }
}

/// Encodes what a reply to a message needs, or nothing if it has no reply-to queue.
pub(super) fn reply_envelope(message: &DeviceMessage) -> Bytes {
    if message.descriptor.reply_to_q.is_blank() {
        return Bytes::new();
    }
    let origin_qmgr = message.origin_qmgr;
    let descriptor = message.descriptor.clone();
    DeviceMessage { origin_qmgr, descriptor, ..DeviceMessage::new(message.queue, Bytes::new()) }.envelope()
}

impl Tracking {
    /// Returns the envelope for a member's pending part of a summary, if that will report a copy.
    pub(super) fn part_reply(&self, at: CopyRef, record: &Record) -> Option<&Bytes> {
        let request = self.requests.summary(record.msg_id).filter(|_| self.is_sharded)?;
        let is_covered = request.bound <= at.record && !record.is_summarized();
        (is_covered || self.has_returned_since(at, request.bound)).then_some(&request.reply)
    }

    pub(super) fn has_returned_since(&self, at: CopyRef, first: Id) -> bool {
        self.records.copy(at).is_some_and(|(id, copy)| copy.is_return && id >= first)
    }

    pub(crate) fn pending_summaries(&self) -> impl Iterator<Item = MsgId> {
        self.requests.all.keys().filter(|key| key.cancelled_by.is_none()).map(|key| key.msg_id)
    }

    pub(crate) fn may_have_summary(&self) -> bool {
        !self.requests.unchecked.is_empty()
    }
}

impl Messages {
    pub(crate) fn next_summary(&mut self) -> Option<DueSummary> {
        let Tracking { requests, records, versions, .. } = &mut self.tracking;
        let key = requests.unchecked.pop_first().filter(|key| !requests.cursors.contains_key(key))?;
        let is_cancellation = key.cancelled_by.is_some();
        if records.open_with_msg_id(key.msg_id).any(|record| record.is_copying || !is_cancellation) {
            return None;
        }
        // A retry may yet change the results.
        if !is_cancellation && versions.running_with(key.msg_id).next().is_some() {
            return None;
        }
        let Request { bound, reply } = self.tracking.requests.all.get(&key)?;
        if !is_cancellation && self.awaits_discard(key.msg_id, reply) {
            return None;
        }
        let first = if is_cancellation { CopyRef::MIN } else { CopyRef { record: *bound, position: 0 } };
        Some(DueSummary { msg_id: key.msg_id, is_cancellation, envelope: reply.clone(), first, key })
    }

    pub(crate) fn summary_sent(&mut self, summary: &DueSummary, commit: &mut Commit) {
        let requests = &mut self.tracking.requests;
        requests.remove(summary.key, commit);
        if requests.last_retried == Some(summary.key) {
            requests.retry_delayed();
        }
    }

    pub(crate) fn summary_failed(&mut self, summary: &DueSummary) {
        self.tracking.requests.delayed.insert(summary.key);
    }

    /// Stores a cancellation and runs its first step.
    pub(crate) fn begin_cancellation(
        &mut self,
        now: Now,
        registry: &Registry,
        (msg_id, request_id): (MsgId, MsgId),
        reply: Bytes,
        tx: &mut Transaction,
    ) {
        let last_record =
            self.tracking.records.with_msg_id(msg_id, FIRST_ID).next_back().map_or(FIRST_ID, |(id, _)| id);
        let key = RequestKey { msg_id, cancelled_by: Some(request_id) };
        self.tracking.requests.add(key, Request { bound: last_record, reply }, tx);
        // A hub that has lost its store cannot end its rollouts.
        let versions = self.tracking.versions.with_msg_id(msg_id).take_while(|_| request_id != BY_ORIGIN);
        for (version, _) in Vec::from_iter(versions) {
            self.tracking.versions.update(version, msg_id, now.wall_ms, |head| {
                head.is_running = false;
                head.is_cancelled = true;
                head.cancelled_ms.get_or_insert(now.wall_ms);
            });
        }
        let ordinary = Version::of_arrival(msg_id);
        if self.tracking.versions.get(ordinary).is_some() {
            self.tracking.versions.update(ordinary, msg_id, now.wall_ms, |head| head.is_cancelled = true);
        }
        self.tracking.repeat_uncovered(msg_id);
        self.cancellation_step(now, registry, key, tx);
    }

    pub(super) fn continue_cancellations(&mut self, now: Now, registry: &Registry, tx: &mut Transaction) {
        let requests = &mut self.tracking.requests;
        if requests.next_step.is_none_or(|at| at <= now.instant)
            && let Some(key) = requests.cursors.keys().next().copied()
        {
            requests.next_step = Some(now.instant + STEP_INTERVAL);
            self.cancellation_step(now, registry, key, tx);
        }
    }

    fn cancellation_step(&mut self, now: Now, registry: &Registry, key: RequestKey, tx: &mut Transaction) {
        let Tracking { requests, records, .. } = &mut self.tracking;
        let Some(from) = requests.cursors.remove(&key) else { return };
        let Some(request) = requests.all.get(&key) else { return };
        let covered = records.with_msg_id(key.msg_id, from.record).take_while(|(id, _)| *id <= request.bound);
        let covered =
            covered.filter(|(_, record)| record.is_cancelled || key.cancelled_by != Some(BY_ORIGIN));
        // Visit position 0 even if there is no copy yet, so that the record is marked.
        let positions = covered.flat_map(|(record, found)| {
            let first = if record == from.record { from.position } else { 0 };
            (first..found.totals.next_position.max(1)).map(move |position| CopyRef { record, position })
        });
        let mut step = Vec::from_iter(positions.take(STEP_MAX + 1));
        if let Some(next) = step.get(STEP_MAX) {
            requests.cursors.insert(key, *next);
        } else if request.reply.is_empty() {
            requests.remove(key, tx);
        } else {
            requests.unchecked.insert(key);
        }
        step.truncate(STEP_MAX);
        for at in step {
            if at.position == 0 {
                self.cancel_record(now, registry, at.record, tx);
            }
            let Some((id, copy)) = self.tracking.records.copy(at) else { continue };
            match registry.get(copy.number) {
                Some(to) => _ = self.withdraw_copy(to, at, Outcome::Cancelled, tx),
                // Only a salvaged store lacks the device of a pending copy.
                None if copy.state.is_pending() => {
                    self.tracking.on_finished(copy.number, id, CopyState::Discarded, false, now.wall_ms);
                }
                None => {}
            }
        }
    }

    pub(super) fn cancel_record(&mut self, now: Now, registry: &Registry, id: Id, tx: &mut Transaction) {
        self.tracking.records.mark_cancelled(id);
        if self.tracking.is_kept(id) {
            self.withdraw_kept(id, Ending::Cancelled, tx);
        }
        let Some(record) = self.tracking.records.get(id).filter(|record| record.is_copying) else { return };
        let originals = registry.find(&record.address).map(|group| &self.mailboxes[group.number]);
        if self.reports.contains(id) {
            // The copying may be waiting for space, which it no longer needs.
            self.reports.expedite(id, now.instant);
        } else if originals.is_none_or(|originals| originals.uncommitted == 0 && originals.find(id).is_none())
        {
            // Only a salvaged store lacks the original.
            self.tracking.records.end_copying(id, None);
        }
    }
}
