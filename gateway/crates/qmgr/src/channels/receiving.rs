//! The receiving end of a channel. A batch's messages are put in one unit of work, together with the batch's
//! number.
//!
//! If a message can be neither put nor disposed of (`undelivered`), the whole batch is refused and the
//! partner sends it again.

use bytes::Bytes;
use mq_wire::{ApplType, Chars, LastBatch, Mqmd, Mqxqh, OpenOptions, QName, Reason, UserId};
use mqsc::{Attribute, Keyword};
use store::{Batch, BodyFile, Commit};

use super::statistics::Counted;
use super::{AGENT, ChannelLetter, ChannelRun, ChannelState, Disposal, NowhereToGo, Run};
use crate::authority::{Asked, ObjectType};
use crate::local::{PutContext, Putter, UnitPut};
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
    /// The file that holds the rest of the data, if any.
    pub file: Option<BodyFile>,
}

/// A received batch that is committed once its record is durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmedBatch {
    /// The number of the batch's messages that were put to the dead-letter queue.
    pub dead_letters: u32,
}

impl QueueManager {
    /// Puts a received message. An error leaves the message unprocessed, and the caller either retries or
    /// abandons the put.
    pub fn channel_put(
        &mut self,
        now: Now,
        run: ChannelRun,
        message: &ChannelMessage,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        // If the instance has already ended, the caller gets the error at the end of the batch.
        let Some(work) = self.channels.runs.get(&run) else { return Ok(()) };
        let ChannelMessage { in_batch, header, body, file } = message.clone();
        let (agent, putter) = (agent(work), putter(work, &header.msg_desc));
        let put = UnitPut {
            queue: header.remote_q_name,
            q_mgr: header.remote_q_mgr_name,
            md: header.msg_desc,
            body,
        };
        let outcome =
            self.take_in(now, (run, in_batch, message.body.len()), batch, out, |manager, commit, batch| {
                manager.may_act_as(agent, putter.user, put.queue)?;
                manager.put_in_unit_with_file(now, &putter, put, file, commit, batch).map(drop)
            });
        outcome.unwrap_or(Ok(()))
    }

    /// Checks that a channel with MCAUSER may put as another user (ALTUSR), because the user in a message is
    /// only asserted by the partner.
    fn may_act_as(&mut self, agent: UserId, alternate: UserId, queue: QName) -> Result<(), Reason> {
        if agent.is_blank() || agent == alternate {
            return Ok(());
        }
        let options = OpenOptions::ALTERNATE_USER_AUTHORITY;
        self.authorise(
            Rights::User(agent),
            Asked { of: ObjectType::QUEUE, name: queue.into(), options, alternate },
        )
    }

    /// Records that the caller is waiting to retry a put. The channel is PAUSED until then.
    pub fn channel_pauses(&mut self, run: ChannelRun) {
        self.channels.retries += 1;
        self.count_for_channel(run, Counted::PutRetry);
        if let Some(work) =
            self.channels.runs.get_mut(&run).filter(|work| work.state == ChannelState::Running)
        {
            work.state = ChannelState::Paused;
        }
    }

    /// Abandons the put of a received message, and disposes of the message. After an error, the batch will be
    /// refused. Returns `None` if it is already refused.
    pub fn channel_gives_up(
        &mut self,
        now: Now,
        run: ChannelRun,
        message: ChannelMessage,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, NowhereToGo>> {
        let ChannelMessage { in_batch, header, body, .. } = message;
        let Mqxqh { remote_q_name: queue, remote_q_mgr_name: q_mgr, msg_desc: md, .. } = header;
        let letter = ChannelLetter { reason, queue, q_mgr, md, body };
        let outcome =
            self.take_in(now, (run, in_batch, letter.body.len()), batch, out, |manager, commit, batch| {
                manager.dispose(now, run, (letter, in_batch), commit, batch)
            })?;
        let flight = &mut self.channels.runs.get_mut(&run)?.flight;
        match outcome {
            Ok(disposal) => flight.dead_letters += u32::from(in_batch && disposal == Disposal::DeadLetter),
            Err(_) => flight.refused = Some(reason),
        }
        Some(outcome)
    }

    /// Stores and counts a message, in the batch's unit of work or in a separate one. Returns `None` if the
    /// batch is already refused or the instance has ended.
    fn take_in<T, E>(
        &mut self,
        now: Now,
        (run, in_batch, body_bytes): (ChannelRun, bool, usize),
        batch: &mut Batch,
        out: &mut Vec<Effect>,
        store: impl FnOnce(&mut Self, &mut Commit, &mut Batch) -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let work =
            self.channels.runs.get_mut(&run).filter(|work| !in_batch || work.flight.refused.is_none())?;
        if work.state == ChannelState::Paused {
            work.state = ChannelState::Running;
        }
        let mut commit = work.flight.commit.take_if(|_| in_batch).unwrap_or_default();
        let unit = *commit.unit.get_or_insert_with(|| batch.new_unit());
        let outcome = store(self, &mut commit, batch);
        if outcome.is_ok() {
            self.count_for_channel(
                run,
                Counted::Messages { count: 1, bytes: (Mqxqh::LENGTH + body_bytes) as u64 },
            );
        }
        let work = self.channels.runs.get_mut(&run)?;
        if outcome.is_ok() {
            work.figures.messages += 1;
            work.figures.last_message_ms = now.wall_ms;
            work.flight.messages += u32::from(in_batch);
        }
        if in_batch {
            work.flight.commit = Some(commit);
        } else {
            batch.commit(commit);
            self.unit_is_real(now, unit, batch, out);
        }
        Some(outcome)
    }

    /// Commits a completely received batch and its number in one record. On an error, none of the batch is
    /// kept.
    pub fn channel_confirms(
        &mut self,
        now: Now,
        run: ChannelRun,
        last: LastBatch,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<ConfirmedBatch, Reason> {
        let work = self.channels.runs.get_mut(&run).ok_or(Reason::HCONN_ERROR)?;
        let end = work.end();
        let flight = std::mem::take(&mut work.flight);
        if let Some(reason) = flight.refused {
            self.drop_flight(flight.commit, batch);
            return Err(reason);
        }
        work.figures.batches += 1;
        self.count_for_channel(run, Counted::Batch { messages: flight.messages });
        let mut commit = flight.commit.unwrap_or_default();
        let unit = commit.unit;
        let sync = self.channels.sync(end);
        (sync.last, sync.next) = (last, None);
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
        if let Some(unit) = unit {
            self.unit_is_real(now, unit, batch, out);
        }
        Ok(ConfirmedBatch { dead_letters: flight.dead_letters })
    }

    /// Backs out the puts of an unfinished batch.
    pub(super) fn drop_flight(&mut self, commit: Option<Commit>, batch: &mut Batch) {
        if let Some(unit) = commit.and_then(|commit| commit.unit) {
            self.unit_dropped(unit, batch);
        }
    }

    /// Records the next sequence number that the partner's operator has set.
    pub fn channel_was_reset(&mut self, run: ChannelRun, sequence: u32, batch: &mut Batch) {
        let Some(work) = self.channels.runs.get(&run) else { return };
        let end = work.end();
        let sync = self.channels.sync(end);
        sync.next = Some(sequence);
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }
}

fn agent(run: &Run) -> UserId {
    UserId::cut(run.attributes.text(Attribute::MCAUSER).unwrap_or_default())
}

/// Returns the identity to put a message as, according to PUTAUT and MCAUSER. The message's descriptor is
/// left unchanged.
fn putter(run: &Run, md: &Mqmd) -> Putter {
    // A message without a user must not have more rights than its channel.
    let of_message = run.attributes.is(Attribute::PUTAUT, Keyword::CTX) && !md.user_identifier.is_blank();
    let user = if of_message { md.user_identifier } else { agent(run) };
    // Without a user the channel has the rights of the queue manager.
    let rights = if user.is_blank() { Rights::Admin } else { Rights::User(user) };
    Putter {
        user,
        appl_name: Chars::cut(AGENT),
        appl_type: ApplType::UNIX,
        rights,
        context: PutContext::SetAll,
    }
}
