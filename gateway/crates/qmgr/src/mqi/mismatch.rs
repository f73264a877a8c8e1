//! Handles hash collisions: the record that was read has a different id from the one that the get requested.
//! The message is restored to its position, and the get continues after it.
//!
//! The hashes have 64 bits and a secret key, so a collision is extremely unlikely, but it must be handled
//! correctly. A message retrieved outside a unit of work has already been deleted, so it is stored again from
//! the reader's copy, with its old order key. A crash in between would lose it. This is the price of not
//! waiting for the reader on every get.

use bytes::Bytes;
use store::{Batch, Commit, Id, NewMessage};

use crate::manager::{QueueManager, Response, failure_reply};
use crate::mqi::get::{GetCall, decode_token};
use crate::mqi::verb::{CallExtras, CallId, ConnId, Effect, GetRequest, GetResult, Now};
use crate::queue::held::HeldMessage;
use crate::queue::index::Entry;
use crate::queue::owner_id;

/// A retrieved message whose ids differ from those requested.
#[derive(Debug, Clone)]
pub struct IdMismatch {
    /// The reply that named the message. It must not be sent to the client.
    pub got: GetResult,
    /// The envelope and body that were read.
    pub record: (Bytes, Bytes),
    /// The original get request.
    pub request: GetRequest,
}

impl QueueManager {
    /// Restores the message and resumes the get after it. The result is sent as the reply to the original
    /// get.
    pub fn handle_mismatch(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        mismatch: IdMismatch,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let IdMismatch { got, record: (envelope, body), request } = mismatch;
        let (_, key) = decode_token(got.token);
        let ids = std::iter::once(got.id).chain(got.parts.iter().map(|part| part.id)).collect();
        if got.taken && !self.undo_gets(now, conn, ids, batch, out) {
            self.rewrite_deleted_message(now, &got, envelope, body, batch, out);
        }
        let get = GetCall { conn, call, request: &request, extras: &CallExtras::default() };
        let response = match self.get(now, get, Some(key), batch, out) {
            Ok(None) => return self.finish_step(now, batch, out),
            Ok(Some(response)) => response,
            Err(reason) => Response::immediate(failure_reply(reason)),
        };
        out.push(Effect::Answer { conn, call, needs: response.after_durable, reply: response.reply });
        self.finish_step(now, batch, out);
    }

    /// Reports that retrieved messages cannot be read. Those in the connection's unit of work return to their
    /// queues, so that the commit does not delete messages that were never delivered. Messages retrieved
    /// outside a unit of work are already deleted, and stay deleted.
    pub fn handle_unreadable(
        &mut self,
        now: Now,
        conn: ConnId,
        ids: Vec<Id>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.undo_gets(now, conn, ids, batch, out);
        self.finish_step(now, batch, out);
    }

    /// Undoes the gets of messages in the connection's unit of work. Returns `false` if the unit holds none
    /// of them.
    fn undo_gets(
        &mut self,
        now: Now,
        conn: ConnId,
        ids: Vec<Id>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(connection) = self.connections.get_mut(&conn) else { return false };
        let before = connection.unit.gets.len();
        connection.unit.gets.retain(|id| !ids.contains(id));
        if connection.unit.gets.len() == before {
            return false;
        }
        self.requeue_read_messages(now, conn, ids, batch, out);
        true
    }

    fn rewrite_deleted_message(
        &mut self,
        now: Now,
        got: &GetResult,
        envelope: Bytes,
        body: Bytes,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let (queue, key) = decode_token(got.token);
        if self.directory.local(queue).is_none() {
            return;
        }
        let Ok(md) = mq_wire::Mqmd::decode(&mut mq_wire::Reader::new(&envelope, mq_wire::Coding::NATIVE))
        else {
            return;
        };
        let tags = [self.hash_id(&md.msg_id.0), self.hash_id(&md.correl_id.0)];
        let persistent = md.persistence == mq_wire::Persistence::PERSISTENT;
        let priority = md.priority.clamp(0, 9) as u8;
        let expiry_ms = crate::queue::expiry_ms(now, got.expiry);
        let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
        // The extra attributes are committed together with the message, as in the original put.
        let unit = got.extra_attributes.is_some().then(|| batch.new_unit());
        let stored = batch.message(NewMessage {
            unit,
            owner: owner_id(queue),
            order: Some(key.order),
            priority,
            persistent,
            expiry_ms,
            tags,
            envelope,
            body,
            file: None,
        });
        self.highest_id = stored.id;
        let backouts = u16::try_from(got.backout_count).unwrap_or(u16::MAX);
        let mut commit = Commit { unit, ..Commit::default() };
        if persistent && backouts > 0 {
            commit.set(crate::object::key::backouts(stored.id), backouts.to_le_bytes().to_vec());
        }
        let flags = self.flags_of_new_message(queue, persistent, got.extra_attributes.as_deref());
        if let Some(special) = got.extra_attributes.as_deref() {
            commit.set(crate::object::key::extra_attributes(stored.id), special.encode());
            self.extra_attributes.add(stored.id, *special);
        }
        batch.commit(commit);
        let entry = Entry {
            id: stored.id,
            expiry_ms,
            tags,
            location: stored.place,
            body_length: length,
            batch: u32::try_from(batch.position().batch).unwrap_or(Entry::BATCH_OVERFLOW),
            backouts,
            priority,
            flags,
        };
        if let Some(local) = self.directory.local_mut(queue) {
            local.last_change_position = batch.position();
        }
        let enqueued = self.enqueue(now, HeldMessage { queue, key, entry }).into_iter().collect();
        self.dispatch_to_waiters(now, enqueued, batch, out);
    }
}
