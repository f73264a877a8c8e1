//! The receiving end: messages are put in one unit of work with the number of their batch.
//!
//! A message that has nowhere to go (`undelivered`) has its batch refused as a whole, and that comes again.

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

/// A message that has come.
#[derive(Debug, Clone)]
pub struct ChannelMessage {
    /// Whether it is in the batch; else it is put at once.
    pub in_batch: bool,
    /// Where it goes, and its descriptor.
    pub header: Mqxqh,
    /// Its data.
    pub body: Bytes,
    /// The file that holds the end of the data, if one does.
    pub file: Option<BodyFile>,
}

/// A batch that is there for good when it is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfirmedBatch {
    /// Messages of it that went to the dead-letter queue.
    pub dead_letters: u32,
}

impl QueueManager {
    /// Puts a message that has come. After an error nothing has become of it: the owner tries again, or gives up.
    pub fn channel_put(
        &mut self,
        now: Now,
        run: ChannelRun,
        message: &ChannelMessage,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Reason> {
        // Whoever goes on with a channel that is over hears so at the end of the batch.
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

    /// The user in a message is the partner's word: a channel with MCAUSER needs the authority to put as another (ALTUSR).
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

    /// The owner waits before it tries a message again: the channel is PAUSED until then.
    pub fn channel_pauses(&mut self, run: ChannelRun) {
        self.channels.retries += 1;
        self.count_for_channel(run, Counted::PutRetry);
        if let Some(work) =
            self.channels.runs.get_mut(&run).filter(|work| work.state == ChannelState::Running)
        {
            work.state = ChannelState::Paused;
        }
    }

    /// A message that has come is not to be put. After an error its batch will be refused; none if it is already.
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

    /// Stores a message in the unit of the batch, or in one of its own, and counts it. None if the batch is lost anyway.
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

    /// The batch is complete: it and its number become real in one record. An error says why it cannot: then nothing of it is
    /// here.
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

    /// What was put of a batch that did not come to its end.
    pub(super) fn drop_flight(&mut self, commit: Option<Commit>, batch: &mut Batch) {
        if let Some(unit) = commit.and_then(|commit| commit.unit) {
            self.unit_dropped(unit, batch);
        }
    }

    /// The partner's operator has set the number of the next message.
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

/// As whom a message is put: PUTAUT and MCAUSER. Its descriptor stays as it is.
fn putter(run: &Run, md: &Mqmd) -> Putter {
    // A message that names nobody must not have more rights than its channel.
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
