//! The receiving end of a channel. A batch's messages are put in one unit of work, together with the batch's
//! number.
//!
//! If a message can be neither put nor disposed of (`undelivered`), the whole batch is refused and the
//! partner sends it again.

use bytes::Bytes;
use mq_wire::{ApplType, Chars, LastBatch, Mqmd, Mqxqh, OpenOptions, QName, Reason, UserId};
use mqsc::{Attribute, Keyword};
use store::{Batch, BodyFile, Commit};

use super::statistics::ChannelActivity;
use super::{
    ChannelInstance, ChannelInstanceId, ChannelState, Disposal, DisposalError, MCA_APPL_NAME,
    UndeliverableMessage,
};
use crate::authority::{AccessRequest, ObjectType};
use crate::local::{PutContext, PutIdentity, TransactionalPut};
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now, Rights};

/// A message received from the partner.
#[derive(Debug, Clone)]
pub struct ChannelMessage {
    /// Whether the message belongs to the batch. Otherwise it is committed immediately.
    pub in_batch: bool,
    /// The transmission header, with the destination and the message descriptor.
    pub header: Mqxqh,
    /// The message data.
    pub body: Bytes,
    /// A file that already holds a copy of the tail of `body`, if any.
    pub file: Option<BodyFile>,
}

/// A received batch that is committed once its record is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmedBatch {
    /// The number of the batch's messages that were put to the dead-letter queue.
    pub dead_letters: u32,
}

/// Describes a message that a channel instance has received.
struct ReceivedMessageInfo {
    run: ChannelInstanceId,
    in_batch: bool,
    body_bytes: usize,
}

impl QueueManager {
    /// Puts a received message. An error leaves the message unprocessed, and the caller either retries or
    /// abandons the put.
    pub fn channel_put(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        message: &ChannelMessage,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        // If the instance has already ended, the caller gets the error at the end of the batch.
        let Some(instance) = self.channels.instances.get(&run) else { return Ok(()) };
        let ChannelMessage { in_batch, header, body, file } = message.clone();
        let (mca_user, putter) = (instance_mca_user(instance), put_identity(instance, &header.msg_desc));
        let put = TransactionalPut {
            queue: header.remote_q_name,
            q_mgr: header.remote_q_mgr_name,
            md: header.msg_desc,
            body,
        };
        let outcome = self.store_received(
            now,
            ReceivedMessageInfo { run, in_batch, body_bytes: message.body.len() },
            batch,
            out,
            |manager, commit, batch| {
                manager.check_alternate_user(mca_user, putter.user, put.queue)?;
                manager.put_in_unit_with_file(now, &putter, put, file, commit, batch).map(drop)
            },
        );
        outcome.unwrap_or(Ok(()))
    }

    /// Checks that a channel with MCAUSER may put as another user (ALTUSR), because the user in a message is
    /// only asserted by the partner.
    fn check_alternate_user(
        &mut self,
        mca_user: UserId,
        alternate: UserId,
        queue: QName,
    ) -> Result<(), Reason> {
        if mca_user.is_blank() || mca_user == alternate {
            return Ok(());
        }
        let options = OpenOptions::ALTERNATE_USER_AUTHORITY;
        self.authorise(
            Rights::User(mca_user),
            AccessRequest { object_type: ObjectType::QUEUE, name: queue.into(), options, alternate },
        )
    }

    /// Records that the caller is waiting to retry a put. The channel is PAUSED until then.
    pub fn pause_channel(&mut self, run: ChannelInstanceId) {
        self.channels.retries += 1;
        self.count_for_channel(run, ChannelActivity::PutRetry);
        if let Some(instance) =
            self.channels.instances.get_mut(&run).filter(|instance| instance.state == ChannelState::Running)
        {
            instance.state = ChannelState::Paused;
        }
    }

    /// Abandons the put of a received message, and disposes of the message. After an error, the batch will be
    /// refused. Returns `None` if it is already refused.
    pub fn channel_abandon_put(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        message: ChannelMessage,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, DisposalError>> {
        let ChannelMessage { in_batch, header, body, .. } = message;
        let Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc: md, .. } = header;
        let undeliverable = UndeliverableMessage { reason, queue, q_mgr, md, body };
        let outcome = self.store_received(
            now,
            ReceivedMessageInfo { run, in_batch, body_bytes: undeliverable.body.len() },
            batch,
            out,
            |manager, commit, batch| {
                manager.dispose(
                    now,
                    run,
                    super::LetterForms::new(undeliverable, None),
                    in_batch,
                    commit,
                    batch,
                )
            },
        )?;
        let in_flight = &mut self.channels.instances.get_mut(&run)?.in_flight;
        match outcome {
            Ok(disposal) => in_flight.dead_letters += u32::from(in_batch && disposal == Disposal::DeadLetter),
            Err(_) => in_flight.refusal_reason = Some(reason),
        }
        Some(outcome)
    }

    /// Stores and counts a message, in the batch's unit of work or in a separate one. Returns `None` if the
    /// batch is already refused or the instance has ended.
    fn store_received<T, E>(
        &mut self,
        now: Now,
        ReceivedMessageInfo { run, in_batch, body_bytes }: ReceivedMessageInfo,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
        store: impl FnOnce(&mut Self, &mut Commit, &mut Batch) -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let instance = self
            .channels
            .instances
            .get_mut(&run)
            .filter(|instance| !in_batch || instance.in_flight.refusal_reason.is_none())?;
        if instance.state == ChannelState::Paused {
            instance.state = ChannelState::Running;
        }
        let mut commit = instance.in_flight.commit.take_if(|_| in_batch).unwrap_or_default();
        let unit = *commit.unit.get_or_insert_with(|| batch.new_unit());
        let outcome = store(self, &mut commit, batch);
        if outcome.is_ok() {
            self.count_for_channel(
                run,
                ChannelActivity::Messages { count: 1, bytes: (Mqxqh::LENGTH + body_bytes) as u64 },
            );
        }
        let instance = self.channels.instances.get_mut(&run)?;
        if outcome.is_ok() {
            instance.stats.messages += 1;
            instance.stats.last_message_ms = now.wall_ms;
            instance.in_flight.messages += u32::from(in_batch);
        }
        if in_batch {
            instance.in_flight.commit = Some(commit);
        } else {
            batch.commit(commit);
            self.on_commit(now, unit, batch, out);
        }
        Some(outcome)
    }

    /// Commits a completely received batch and its number in one record. On an error, none of the batch is
    /// kept.
    pub fn channel_commit_received(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        last: LastBatch,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<ConfirmedBatch, Reason> {
        let instance = self.channels.instances.get_mut(&run).ok_or(Reason::HCONN_ERROR)?;
        let end = instance.channel_end();
        let in_flight = std::mem::take(&mut instance.in_flight);
        if let Some(reason) = in_flight.refusal_reason {
            self.back_out_received(in_flight.commit, batch);
            return Err(reason);
        }
        instance.stats.batches += 1;
        self.count_for_channel(run, ChannelActivity::Batch { messages: in_flight.messages });
        let mut commit = in_flight.commit.unwrap_or_default();
        let unit = commit.unit;
        let sync = self.channels.sync_state(end);
        (sync.last_batch, sync.next_sequence) = (last, None);
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
        if let Some(unit) = unit {
            self.on_commit(now, unit, batch, out);
        }
        Ok(ConfirmedBatch { dead_letters: in_flight.dead_letters })
    }

    /// Backs out the puts of an unfinished batch.
    pub(super) fn back_out_received(&mut self, commit: Option<Commit>, batch: &mut Batch) {
        if let Some(unit) = commit.and_then(|commit| commit.unit) {
            self.unit_dropped(unit, batch);
        }
    }

    /// Records the next sequence number that the partner's operator has set.
    pub fn channel_was_reset(&mut self, run: ChannelInstanceId, sequence: u32, batch: &mut Batch) {
        let Some(instance) = self.channels.instances.get(&run) else { return };
        let end = instance.channel_end();
        let sync = self.channels.sync_state(end);
        sync.next_sequence = Some(sequence);
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }
}

fn instance_mca_user(run: &ChannelInstance) -> UserId {
    UserId::truncated(run.attributes.text(Attribute::MCAUSER).unwrap_or_default())
}

/// Returns the identity to put a message as, according to PUTAUT and MCAUSER. The message's descriptor is
/// left unchanged.
fn put_identity(run: &ChannelInstance, md: &Mqmd) -> PutIdentity {
    // A message without a user must not have more rights than its channel.
    let uses_message_user =
        run.attributes.is(Attribute::PUTAUT, Keyword::CTX) && !md.user_identifier.is_blank();
    let user = if uses_message_user { md.user_identifier } else { instance_mca_user(run) };
    // Without a user the channel has the rights of the queue manager.
    let rights = if user.is_blank() { Rights::Admin } else { Rights::User(user) };
    PutIdentity {
        user,
        appl_name: Chars::truncated(MCA_APPL_NAME),
        appl_type: ApplType::UNIX,
        rights,
        context: PutContext::SetAll,
    }
}
