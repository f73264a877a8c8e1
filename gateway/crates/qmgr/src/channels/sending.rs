//! The sending end of a channel. Messages are taken from the transmission queue in batches, and deleted when
//! the partner confirms them.
//!
//! A batch's message ids are stored before the partner is asked to confirm. After a crash, the messages stay
//! locked until the two ends have resolved the batch. Thus no other reader gets them, and they are neither
//! duplicated nor lost.

use mq_wire::{LastBatch, Luwid, Reason};
use mqsc::Attribute;
use store::{Batch, Commit, Id};

use super::record::Doubt;
use super::statistics::Counted;
use super::{ChannelLetter, ChannelRun, Disposal, Flight, NowhereToGo};
use crate::local::Locked;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// The maximum number of bytes locked in one step. Further steps add to the same batch.
const STEP_BYTES_MAX: usize = 1024 * 1024;
/// The unit of BATCHLIM.
const KILOBYTE: u64 = 1024;

/// The next messages for a channel to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelBatch {
    /// The id of the batch's unit of work.
    pub luwid: Luwid,
    /// The sequence number just before the first of these messages that belongs to the batch.
    pub before: u32,
    /// The messages. On a fast channel, non-persistent ones are outside the batch and have already been
    /// deleted.
    pub messages: Vec<Locked>,
    /// Whether nothing more can be added now, because the batch is full or the queue is empty.
    pub last: bool,
    /// Whether the batch is full.
    pub full: bool,
}

impl QueueManager {
    /// Returns the next messages of the current batch, or of a new one. They may be sent immediately, but the
    /// partner must not be asked to confirm until `batch` is durable.
    ///
    /// Returns `None` if no messages are available. [`Self::ready_channels`] lists the instance when some
    /// arrive.
    pub fn channel_next(
        &mut self,
        now: Now,
        run: ChannelRun,
        batch: &mut Batch,
    ) -> Result<Option<ChannelBatch>, Reason> {
        let work = self.channels.runs.get(&run).ok_or(Reason::HCONN_ERROR)?;
        let (end, Some(bound), Some(queue)) = (work.end(), work.bound.as_ref(), work.queue) else {
            return Err(Reason::HCONN_ERROR);
        };
        let (messages_max, fast, wrap) = (u32::from(bound.batch_messages), bound.fast, bound.wrap);
        let limit = work.attributes.int(Attribute::BATCHLIM).unwrap_or_default();
        let bytes_max =
            u64::try_from(limit).ok().filter(|limit| *limit > 0).map_or(u64::MAX, |limit| limit * KILOBYTE);
        if work.flight.luwid.is_none() && self.begin_flight(now, run).is_none() {
            return Err(Reason::HCONN_ERROR);
        }
        let Some(work) = self.channels.runs.get(&run) else { return Err(Reason::HCONN_ERROR) };
        let (room, before) = (messages_max.saturating_sub(work.flight.messages), work.flight.sequence);
        let step_bytes = bytes_max.saturating_sub(work.flight.bytes).min(STEP_BYTES_MAX as u64) as usize;
        let holder = self.channels.sync(end).holder;
        let name = self.directory.get(queue).ok_or(Reason::Q_DELETED)?.definition.queue_name();
        let locked = self.lock_next_as_opener(now, &name, holder, room.max(1) as usize, step_bytes)?;
        if locked.is_empty() {
            if let Some(work) = self.channels.runs.get_mut(&run).filter(|work| work.flight.messages == 0) {
                work.has_recovered();
            }
            return Ok(None);
        }
        let more = self.directory.local(queue).is_some_and(|local| local.index.len() > 0);
        let (inside, outside): (Vec<Locked>, Vec<Locked>) =
            locked.iter().copied().partition(|locked| locked.persistent || !fast);
        if !outside.is_empty() {
            let ids: Vec<Id> = outside.iter().map(|locked| locked.id).collect();
            let mut commit = Commit::default();
            self.take_locked(holder, &ids, &mut commit);
            batch.commit(commit);
        }
        let work = self.channels.runs.get_mut(&run).ok_or(Reason::HCONN_ERROR)?;
        let flight = &mut work.flight;
        for locked in &inside {
            flight.sequence = if flight.sequence >= wrap { 1 } else { flight.sequence + 1 };
            flight.messages += 1;
            flight.bytes += u64::from(locked.body_length);
            flight.ids.push(locked.id);
        }
        work.figures.messages += locked.len() as u64;
        work.figures.last_message_ms = now.wall_ms;
        let full = flight.messages >= messages_max || flight.bytes >= bytes_max;
        let next = ChannelBatch { luwid: flight.luwid, before, messages: locked, last: full || !more, full };
        if !inside.is_empty() {
            self.note_flight(run, batch);
        }
        let bytes = next.messages.iter().map(|locked| u64::from(locked.body_length)).sum();
        self.count_for_channel(run, Counted::Messages { count: next.messages.len() as u64, bytes });
        Ok(Some(next))
    }

    /// Stores the current batch as in doubt.
    fn note_flight(&mut self, run: ChannelRun, batch: &mut Batch) {
        let Some(work) = self.channels.runs.get(&run) else { return };
        let (end, flight) = (work.end(), &work.flight);
        let noted = LastBatch { luwid: flight.luwid, sequence: flight.sequence };
        let doubt = (!flight.ids.is_empty()).then(|| Doubt { batch: noted, ids: flight.ids.clone() });
        let sync = self.channels.sync(end);
        sync.doubt = doubt;
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }

    /// Disposes of a locked message that cannot be sent, and removes it from the transmission queue. After an
    /// error, the message stays and the channel cannot continue. Returns `None` if the instance has ended.
    pub fn channel_sets_aside(
        &mut self,
        now: Now,
        run: ChannelRun,
        id: Id,
        letter: ChannelLetter,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, NowhereToGo>> {
        let work = self.channels.runs.get(&run)?;
        let (end, in_batch) = (work.end(), work.flight.ids.contains(&id));
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let outcome = self.dispose(now, run, (letter, in_batch), &mut commit, batch);
        if outcome.is_ok() {
            let holder = self.channels.sync(end).holder;
            self.take_locked(holder, &[id], &mut commit);
            batch.commit(commit);
            self.unit_is_real(now, unit, batch, out);
            self.channel_skips(run, id, batch);
        } else {
            self.unit_dropped(unit, batch);
        }
        Some(outcome)
    }

    /// Removes a message from the current batch. If it is still on its queue because it is unreadable, it
    /// stays locked until the queue manager restarts.
    pub fn channel_skips(&mut self, run: ChannelRun, id: Id, batch: &mut Batch) {
        let Some(work) = self.channels.runs.get_mut(&run) else { return };
        let (wrap, flight) = (work.bound.as_ref().map_or(u32::MAX, |bound| bound.wrap), &mut work.flight);
        let Some(at) = flight.ids.iter().position(|other| *other == id) else { return };
        flight.ids.remove(at);
        flight.messages -= 1;
        flight.sequence = if flight.sequence <= 1 { wrap } else { flight.sequence - 1 };
        self.note_flight(run, batch);
    }

    /// Records that the partner is being asked to confirm the current batch.
    pub fn channel_asks(&mut self, run: ChannelRun) {
        if let Some(run) = self.channels.runs.get_mut(&run) {
            run.flight.asked = true;
        }
    }

    /// Deletes the messages of the current batch, which the partner has confirmed.
    pub fn channel_committed(&mut self, run: ChannelRun, batch: &mut Batch) {
        let Some(work) = self.channels.runs.get_mut(&run) else { return };
        let flight = std::mem::take(&mut work.flight);
        work.figures.batches += 1;
        work.has_recovered();
        let end = work.end();
        let Flight { luwid, sequence, ids, messages, .. } = flight;
        self.count_for_channel(run, Counted::Batch { messages });
        self.end_doubt(end, Some(LastBatch { luwid, sequence }), ids, batch);
    }

    /// Resolves the batch that was in doubt when the channel opened.
    pub fn channel_resolved(
        &mut self,
        now: Now,
        run: ChannelRun,
        committed: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if let Some(work) = self.channels.runs.get(&run) {
            self.resolve_doubt(now, work.end(), committed, batch, out);
        }
    }

    /// Resolves a batch in doubt by deleting its messages or returning them to their queue. Returns the
    /// number of messages.
    pub(super) fn resolve_doubt(
        &mut self,
        now: Now,
        end: super::End,
        committed: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<usize> {
        let Doubt { batch: doubted, ids } = self.channels.syncs.get(&end)?.doubt.clone()?;
        let count = ids.len();
        if committed {
            self.end_doubt(end, Some(doubted), ids, batch);
        } else {
            self.end_doubt(end, None, Vec::new(), batch);
            let holder = self.channels.sync(end).holder;
            self.unlock(now, holder, &ids, batch, out);
        }
        Some(count)
    }

    /// Clears the batch in doubt. One record deletes the messages `ids` and stores `last`, if given, as the
    /// last committed batch.
    fn end_doubt(&mut self, end: super::End, last: Option<LastBatch>, ids: Vec<Id>, batch: &mut Batch) {
        let mut commit = Commit::default();
        let holder = self.channels.sync(end).holder;
        self.take_locked(holder, &ids, &mut commit);
        let sync = self.channels.sync(end);
        sync.doubt = None;
        if let Some(last) = last {
            (sync.last, sync.next) = (last, None);
        }
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }

    /// Returns the messages of the current batch to their queue, because the partner did not commit it.
    pub fn channel_backed_out(
        &mut self,
        now: Now,
        run: ChannelRun,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(work) = self.channels.runs.get_mut(&run) else { return };
        work.flight = Flight::default();
        let end = work.end();
        self.resolve_doubt(now, end, false, batch, out);
    }

    /// Returns the sending instances that have messages available. Each is returned once.
    pub fn ready_channels(&mut self) -> Vec<ChannelRun> {
        std::mem::take(&mut self.channels.ready).into_iter().collect()
    }
}
