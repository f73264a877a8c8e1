//! The stored requests about a MsgId: cancellations, which proceed in bounded steps, and summaries for applications.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Batch, Commit, Id};

use super::record::{CopyRef, CopyState, FIRST_ID, read_id, read_msg_id};
use crate::area::{Area, TrackingError, keys};
use crate::{DeviceMessage, Now};

/// The maximum number of copies that one step of a cancellation examines.
const STEP_MAX: usize = 32;
/// The pause between steps, which keeps them from filling the batches that devices wait for.
const STEP_INTERVAL: Duration = Duration::from_millis(1);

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
    /// The newest record that a cancellation covers.
    last_record: Id,
    /// The envelope of the message that asked for a reply, or nothing.
    reply: Bytes,
}

/// A summary to send. Follow it with [`Area::summary_sent`] or [`Area::summary_failed`].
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
        self.insert(key, Request { last_record: read_id(&mut value)?, reply: Bytes::copy_from_slice(value) });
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

    pub(super) fn next_step(&self, now: Instant) -> Option<Instant> {
        (!self.cursors.is_empty()).then(|| self.next_step.unwrap_or(now))
    }

    pub(super) fn add_summary(&mut self, msg_id: MsgId, reply: Bytes, commit: &mut Commit) {
        let key = RequestKey { msg_id, cancelled_by: None };
        if !reply.is_empty() && !self.all.contains_key(&key) {
            self.add(key, Request { last_record: FIRST_ID, reply }, commit);
        }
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
        commit
            .set(key.to_bytes(), [&request.last_record.as_u64().to_be_bytes()[..], &request.reply].concat());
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

/// Encodes what a reply to a message needs, or nothing if it has no reply-to queue.
pub(super) fn reply_envelope(message: &DeviceMessage) -> Bytes {
    if message.descriptor.reply_to_q.is_blank() {
        return Bytes::new();
    }
    let (origin_qmgr, descriptor) = (message.origin_qmgr, message.descriptor.clone());
    DeviceMessage { origin_qmgr, descriptor, ..DeviceMessage::new(message.queue, Bytes::new()) }.envelope()
}

impl Area {
    /// Starts to withdraw all waiting copies of a message, including those that are yet to be made.
    #[doc(hidden)]
    pub fn cancel(&mut self, now: Now, msg_id: MsgId, batch: &mut Batch) -> Result<(), TrackingError> {
        self.delivery(msg_id)?;
        let mut commit = Commit::default();
        self.begin_cancellation(now, msg_id, MsgId::NONE, Bytes::new(), &mut commit);
        self.tracking.save(now.wall_ms, &mut commit);
        self.commit(commit, batch);
        Ok(())
    }

    /// Returns whether [`Area::next_summary`] should be called.
    #[doc(hidden)]
    pub fn may_have_summary(&self) -> bool {
        !self.tracking.requests.unchecked.is_empty()
    }

    /// Checks the next request, and returns its summary if that is due.
    #[doc(hidden)]
    pub fn next_summary(&mut self) -> Option<DueSummary> {
        let requests = &mut self.tracking.requests;
        let key = requests.unchecked.pop_first().filter(|key| !requests.cursors.contains_key(key))?;
        let (msg_id, is_cancellation) = (key.msg_id, key.cancelled_by.is_some());
        let waits = self
            .tracking
            .records
            .open_with_msg_id(msg_id)
            .any(|record| record.is_copying || !is_cancellation);
        let envelope = requests.all.get(&key).filter(|_| !waits)?.reply.clone();
        Some(DueSummary { msg_id, is_cancellation, envelope, key })
    }

    /// Completes a request in the unit that puts its summary.
    #[doc(hidden)]
    pub fn summary_sent(&mut self, summary: &DueSummary, commit: &mut Commit) {
        let requests = &mut self.tracking.requests;
        requests.remove(summary.key, commit);
        if requests.last_retried == Some(summary.key) {
            requests.retry_delayed();
        }
    }

    /// Schedules another attempt at a summary.
    #[doc(hidden)]
    pub fn summary_failed(&mut self, summary: &DueSummary) {
        self.tracking.requests.delayed.insert(summary.key);
    }

    /// Stores a cancellation and runs its first step. The caller must save the records.
    pub(super) fn begin_cancellation(
        &mut self,
        now: Now,
        msg_id: MsgId,
        request_id: MsgId,
        reply: Bytes,
        commit: &mut Commit,
    ) {
        let last_record =
            self.tracking.records.with_msg_id(msg_id, FIRST_ID).next_back().map_or(FIRST_ID, |(id, _)| id);
        let key = RequestKey { msg_id, cancelled_by: Some(request_id) };
        self.tracking.requests.add(key, Request { last_record, reply }, commit);
        self.cancellation_step(now, key, commit);
    }

    pub(super) fn continue_cancellations(&mut self, now: Now, batch: &mut Batch) {
        let requests = &mut self.tracking.requests;
        let is_due = requests.next_step.is_none_or(|at| at <= now.instant);
        let Some(key) = requests.cursors.keys().next().copied().filter(|_| is_due) else { return };
        requests.next_step = Some(now.instant + STEP_INTERVAL);
        let mut commit = Commit::default();
        self.cancellation_step(now, key, &mut commit);
        self.tracking.save(now.wall_ms, &mut commit);
        self.commit(commit, batch);
    }

    fn cancellation_step(&mut self, now: Now, key: RequestKey, commit: &mut Commit) {
        let (requests, records) = (&mut self.tracking.requests, &self.tracking.records);
        let Some((from, request)) = requests.cursors.remove(&key).zip(requests.all.get(&key)) else { return };
        let covered =
            records.with_msg_id(key.msg_id, from.record).take_while(|(id, _)| *id <= request.last_record);
        // Visit position 0 even if there is no copy yet, so that the record is marked.
        let positions = covered.flat_map(|(record, found)| {
            let first = if record == from.record { from.position } else { 0 };
            (first..found.totals.next_position.max(1)).map(move |position| CopyRef { record, position })
        });
        let mut step = Vec::from_iter(positions.take(STEP_MAX + 1));
        if let Some(next) = step.get(STEP_MAX) {
            requests.cursors.insert(key, *next);
        } else if request.reply.is_empty() {
            requests.remove(key, commit);
        } else {
            requests.unchecked.insert(key);
        }
        step.truncate(STEP_MAX);
        for at in step {
            if at.position == 0 {
                self.cancel_record(now, at.record);
            }
            self.withdraw_copy(at, CopyState::Cancelled, commit);
        }
    }

    fn cancel_record(&mut self, now: Now, id: Id) {
        self.tracking.records.mark_cancelled(id);
        let Some(record) = self.tracking.records.get(id).filter(|record| record.is_copying) else { return };
        let group = self.devices.number(&record.address).and_then(|number| self.devices.get(number));
        if self.pending_reports.contains(id) {
            // The copying may be waiting for space, which it no longer needs.
            self.pending_reports.expedite(id, now.instant);
        } else if group.is_none_or(|group| group.uncommitted == 0 && group.find(id).is_none()) {
            // Only a salvaged store lacks the original.
            self.tracking.records.end_copying(id, None);
        }
    }
}
