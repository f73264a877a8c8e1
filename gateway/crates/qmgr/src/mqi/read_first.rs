//! Handles messages whose records must be read before a get or an expiry can complete, either to build a
//! report or to verify their ids. The caller reads the records and passes them back. Until then a retrieved
//! message is held for its call, and the deletion of an expired message is deferred.

use bytes::Bytes;
use mq_wire::{Coding, Mqmd, Reader, Reason};
use store::{Batch, Commit, Id, Position};

use crate::manager::{QueueManager, Response, failure_reply};
use crate::message::envelope::encode_envelope;
use crate::mqi::delivery::remaining_expiry;
use crate::mqi::get::{GetPlan, decode_token};
use crate::mqi::verb::{CallId, ConnId, Effect, GetResult, Now, RecordReadRequest, Reply, SegmentLocation};
use crate::queue::held::HeldMessage;
use crate::queue::{LocalQueue, delete_message};

/// A get that has taken a message and is waiting for its record to be read.
#[derive(Debug)]
pub(crate) struct PendingRead {
    /// The ids of the held message and its further segments. Empty if the get must start again.
    pub(crate) ids: Vec<Id>,
    pub(crate) in_unit: bool,
    /// Whether the message requests a COD report.
    pub(crate) cod: bool,
    pub(crate) plan: GetPlan,
    /// The reply to send once the record has been read. It must also wait until `after_durable` is durable.
    pub(crate) result: Box<GetResult>,
    pub(crate) after_durable: Option<Position>,
}

impl QueueManager {
    /// Holds the message for the call, and returns the records to read.
    pub(crate) fn begin_read(
        &mut self,
        conn: ConnId,
        call: CallId,
        pending: PendingRead,
    ) -> Box<RecordReadRequest> {
        let got = &pending.result;
        let first = RecordReadRequest { id: got.id, place: got.place, parts: got.parts.clone() };
        self.pending_reads.insert((conn, call), pending);
        Box::new(first)
    }

    /// Completes a get that received [`Reply::ReadFirst`]. `record` is `None` if the read failed, which fails
    /// the get with 2101. For a message of several records, pass the first envelope and the concatenated
    /// bodies.
    pub fn record_read(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        record: Option<(Bytes, Bytes)>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(pending) = self.pending_reads.remove(&(conn, call)) else { return };
        let descriptor = record.as_ref().and_then(|(envelope, _)| descriptor(envelope));
        let is_mismatch = match (&pending.result.check, &descriptor) {
            (Some(check), Some(md)) => !check.matches(md),
            _ => false,
        };
        let result = if pending.ids.is_empty() {
            self.run_get(now, conn, call, pending.plan, batch, out)
        } else if record.is_none() {
            // Leave the message on the queue, so that one unreadable segment does not cause the loss of the
            // others.
            self.requeue_read_messages(now, conn, pending.ids, batch, out);
            Err(Reason::OBJECT_DAMAGED)
        } else if is_mismatch {
            // The hashes match but the ids do not, so the get continues after this message.
            let mut plan = pending.plan;
            plan.start_after = Some(decode_token(pending.result.token).1);
            self.requeue_read_messages(now, conn, pending.ids, batch, out);
            self.run_get(now, conn, call, plan, batch, out)
        } else {
            let record = record.filter(|_| pending.cod);
            Ok(Some(self.deliver(now, conn, pending, record, batch, out)))
        };
        match result {
            Ok(None) => {}
            Ok(Some(Response { after_durable, reply })) => {
                out.push(Effect::Answer { conn, call, needs: after_durable, reply });
            }
            Err(reason) => out.push(Effect::Answer { conn, call, needs: None, reply: failure_reply(reason) }),
        }
        self.finish_step(now, batch, out);
    }

    /// Deletes the message or adds it to the unit of work, together with its COD report, and returns the
    /// reply.
    fn deliver(
        &mut self,
        now: Now,
        conn: ConnId,
        pending: PendingRead,
        record: Option<(Bytes, Bytes)>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Response {
        let PendingRead { ids, in_unit, mut result, after_durable, .. } = pending;
        let all: Vec<HeldMessage> = ids.iter().filter_map(|id| self.held.get(*id).copied()).collect();
        // Compaction may have moved the records during the read.
        if let Some((first, rest)) = all.split_first() {
            result.place = first.entry.location;
            result.parts = rest.iter().map(to_part).collect();
        }
        let expiry = all.first().map_or(-1, |held| remaining_expiry(now, &held.entry));
        let mut commit = Commit::default();
        let mut survives = false;
        if in_unit {
            if let Some(connection) = self.connections.get_mut(&conn) {
                connection.unit.begin(now);
                connection.unit.gets.extend(ids);
            }
        } else {
            for held in self.held.take_all(ids) {
                delete_message(&held.entry, &mut commit);
                self.extra_attributes.remove(&held.entry);
                survives |= held.entry.survives_restart();
                if let Some(local) = self.directory.local_mut(held.queue) {
                    local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
                    if held.entry.survives_restart() {
                        local.last_change_position = batch.position();
                    }
                }
            }
        }
        // A reassembled logical message gets one report, which covers the whole message (IBM MQ
        // documentation, "Reports and segmented messages").
        let record = record.map(|(mut stored, body)| {
            if let Some(mut md) = descriptor(&stored).filter(|_| result.whole) {
                result.amend(&mut md);
                stored = encode_envelope(&md);
            }
            (stored, body)
        });
        let record = record.as_ref().map(|(envelope, body)| (envelope, body));
        survives |= self.report_cod(now, conn, in_unit, record, expiry, commit, batch, out);
        Response::deferred(after_durable.max(survives.then(|| batch.position())), Reply::Got(result))
    }

    /// Returns messages that were held for a call to their queue positions, as if they had not been
    /// retrieved.
    pub(crate) fn requeue_read_messages(
        &mut self,
        now: Now,
        conn: ConnId,
        mut ids: Vec<Id>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        ids.retain(|id| !self.undo_get_of_uncommitted_put(conn, *id));
        let decrement_gets =
            |local: &mut LocalQueue, _| local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
        self.requeue_held_messages(now, ids, decrement_gets, batch, out);
    }

    /// Requeues the messages held for the calls of a closed connection, without increasing their backout
    /// counts.
    pub(crate) fn cancel_reads(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        let calls = self.pending_reads.range((conn, CallId(0))..=(conn, CallId(u64::MAX)));
        let calls: Vec<(ConnId, CallId)> = calls.map(|(call_key, _)| *call_key).collect();
        for call_key in calls {
            if let Some(pending) = self.pending_reads.remove(&call_key) {
                self.requeue_read_messages(now, conn, pending.ids, batch, out);
            }
        }
    }

    /// Completes an [`Effect::ReadExpired`] by deleting the expired message and writing its expiry report.
    /// `record` is `None` if the read failed.
    pub fn expired_read(
        &mut self,
        now: Now,
        id: Id,
        record: Option<(Bytes, Bytes)>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let record = record.as_ref().map(|(envelope, body)| (envelope, body));
        if let Some(commit) =
            self.expired.finish_read(id, &mut self.directory, &mut self.extra_attributes, batch)
        {
            self.report_expiration(now, record, commit, batch, out);
        }
        self.finish_step(now, batch, out);
    }
}

fn to_part(held: &HeldMessage) -> SegmentLocation {
    SegmentLocation { id: held.entry.id, place: held.entry.location, body_length: held.entry.body_length }
}

fn descriptor(envelope: &Bytes) -> Option<Mqmd> {
    Mqmd::decode(&mut Reader::new(envelope, Coding::NATIVE)).ok()
}
