//! The sending end of a channel. Messages are taken from the transmission queue in batches, and deleted when
//! the partner confirms them.
//!
//! A batch's message ids are stored before the partner is asked to confirm. After a crash, the messages stay
//! locked until the two ends have resolved the batch. Thus no other reader gets them, and they are neither
//! duplicated nor lost.

use mq_wire::{LastBatch, Luwid, Reason};
use mqsc::Attribute;
use store::{Batch, Commit, Id};

use super::record::InDoubtBatch;
use super::statistics::ChannelActivity;
use super::{ChannelInstanceId, Disposal, DisposalError, InFlightBatch, UndeliverableMessage};
use crate::local::LockedMessage;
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
    pub messages: Vec<LockedMessage>,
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
        run: ChannelInstanceId,
        batch: &mut Batch,
    ) -> Result<Option<ChannelBatch>, Reason> {
        let instance = self.channels.instances.get(&run).ok_or(Reason::HCONN_ERROR)?;
        let (end, Some(negotiated), Some(queue)) =
            (instance.channel_end(), instance.negotiated.as_ref(), instance.queue)
        else {
            return Err(Reason::HCONN_ERROR);
        };
        let (messages_max, fast, wrap) =
            (u32::from(negotiated.batch_messages), negotiated.fast, negotiated.wrap);
        let limit = instance.attributes.int(Attribute::BATCHLIM).unwrap_or_default();
        let bytes_max =
            u64::try_from(limit).ok().filter(|limit| *limit > 0).map_or(u64::MAX, |limit| limit * KILOBYTE);
        if instance.in_flight.luwid.is_none() && self.begin_batch(now, run).is_none() {
            return Err(Reason::HCONN_ERROR);
        }
        let Some(instance) = self.channels.instances.get(&run) else { return Err(Reason::HCONN_ERROR) };
        let (capacity, before) =
            (messages_max.saturating_sub(instance.in_flight.messages), instance.in_flight.sequence);
        let step_bytes =
            bytes_max.saturating_sub(instance.in_flight.bytes).min(STEP_BYTES_MAX as u64) as usize;
        let lock_owner = self.channels.sync_state(end).lock_owner;
        let name = self.directory.get(queue).ok_or(Reason::Q_DELETED)?.definition.queue_name();
        let locked =
            self.lock_next_exclusive(now, &name, lock_owner, capacity.max(1) as usize, step_bytes)?;
        if locked.is_empty() {
            if let Some(instance) =
                self.channels.instances.get_mut(&run).filter(|instance| instance.in_flight.messages == 0)
            {
                instance.reset_retries();
            }
            return Ok(None);
        }
        let more = self.directory.local(queue).is_some_and(|local| local.index.len() > 0);
        let (batched, unbatched): (Vec<LockedMessage>, Vec<LockedMessage>) =
            locked.iter().copied().partition(|locked| locked.persistent || !fast);
        if !unbatched.is_empty() {
            let ids: Vec<Id> = unbatched.iter().map(|locked| locked.id).collect();
            let mut commit = Commit::default();
            self.take_locked(lock_owner, &ids, &mut commit);
            batch.commit(commit);
        }
        let instance = self.channels.instances.get_mut(&run).ok_or(Reason::HCONN_ERROR)?;
        let in_flight = &mut instance.in_flight;
        for locked in &batched {
            in_flight.sequence = if in_flight.sequence >= wrap { 1 } else { in_flight.sequence + 1 };
            in_flight.messages += 1;
            in_flight.bytes += u64::from(locked.body_length);
            in_flight.ids.push(locked.id);
        }
        instance.stats.messages += locked.len() as u64;
        instance.stats.last_message_ms = now.wall_ms;
        let full = in_flight.messages >= messages_max || in_flight.bytes >= bytes_max;
        let next =
            ChannelBatch { luwid: in_flight.luwid, before, messages: locked, last: full || !more, full };
        if !batched.is_empty() {
            self.store_in_doubt(run, batch);
        }
        let bytes = next.messages.iter().map(|locked| u64::from(locked.body_length)).sum();
        self.count_for_channel(run, ChannelActivity::Messages { count: next.messages.len() as u64, bytes });
        Ok(Some(next))
    }

    /// Stores the current batch as in doubt.
    fn store_in_doubt(&mut self, run: ChannelInstanceId, batch: &mut Batch) {
        let Some(instance) = self.channels.instances.get(&run) else { return };
        let (end, in_flight) = (instance.channel_end(), &instance.in_flight);
        let current = LastBatch { luwid: in_flight.luwid, sequence: in_flight.sequence };
        let in_doubt =
            (!in_flight.ids.is_empty()).then(|| InDoubtBatch { batch: current, ids: in_flight.ids.clone() });
        let sync = self.channels.sync_state(end);
        sync.in_doubt = in_doubt;
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }

    /// Disposes of a locked message that cannot be sent, and removes it from the transmission queue. After an
    /// error, the message stays and the channel cannot continue. Returns `None` if the instance has ended.
    pub fn channel_dispose_unsendable(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        id: Id,
        undeliverable: UndeliverableMessage,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, DisposalError>> {
        self.channel_dispose_unsendable_as(
            now,
            run,
            id,
            super::LetterForms::new(undeliverable, None),
            batch,
            out,
        )
    }

    /// Like [`Self::channel_dispose_unsendable`], with a preferred form for the dead letter.
    #[doc(hidden)]
    pub fn channel_dispose_unsendable_as(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        id: Id,
        undeliverable: super::LetterForms,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<Result<Disposal, DisposalError>> {
        let instance = self.channels.instances.get(&run)?;
        let (end, in_batch) = (instance.channel_end(), instance.in_flight.ids.contains(&id));
        let unit = batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let outcome = self.dispose(now, run, undeliverable, in_batch, &mut commit, batch);
        if outcome.is_ok() {
            let lock_owner = self.channels.sync_state(end).lock_owner;
            self.take_locked(lock_owner, &[id], &mut commit);
            batch.commit(commit);
            self.on_commit(now, unit, batch, out);
            self.channel_skip_message(run, id, batch);
        } else {
            self.unit_dropped(unit, batch);
        }
        Some(outcome)
    }

    /// Returns the messages of the current batch.
    #[doc(hidden)]
    pub fn channel_batch(&self, run: ChannelInstanceId) -> &[Id] {
        self.channels.instances.get(&run).map_or(&[], |instance| &instance.in_flight.ids)
    }

    /// Returns whether a channel has a message in its open batch, or in one that is in doubt.
    #[doc(hidden)]
    pub fn is_in_channel_batch(&self, id: Id) -> bool {
        let open = self.channels.instances.values().map(|instance| &instance.in_flight.ids);
        let in_doubt =
            self.channels.sync_by_end.values().filter_map(|sync| Some(&sync.in_doubt.as_ref()?.ids));
        open.chain(in_doubt).any(|ids| ids.contains(&id))
    }

    /// Deletes a locked message that has not been sent. Call [`Self::channel_skip_message`] after the commit. Returns `false` if
    /// the instance has ended.
    #[doc(hidden)]
    pub fn channel_delete_message(&mut self, run: ChannelInstanceId, id: Id, commit: &mut Commit) -> bool {
        let Some(instance) = self.channels.instances.get(&run) else { return false };
        let end = instance.channel_end();
        let lock_owner = self.channels.sync_state(end).lock_owner;
        self.take_locked(lock_owner, &[id], commit);
        true
    }

    /// Removes a message from the current batch. If it is still on its queue because it is unreadable, it
    /// stays locked until the queue manager restarts.
    pub fn channel_skip_message(&mut self, run: ChannelInstanceId, id: Id, batch: &mut Batch) {
        let Some(instance) = self.channels.instances.get_mut(&run) else { return };
        let (wrap, in_flight) = (
            instance.negotiated.as_ref().map_or(u32::MAX, |negotiated| negotiated.wrap),
            &mut instance.in_flight,
        );
        let Some(at) = in_flight.ids.iter().position(|other| *other == id) else { return };
        in_flight.ids.remove(at);
        in_flight.messages -= 1;
        in_flight.sequence = if in_flight.sequence <= 1 { wrap } else { in_flight.sequence - 1 };
        self.store_in_doubt(run, batch);
    }

    /// Records that the partner is being asked to confirm the current batch.
    pub fn channel_confirm_requested(&mut self, run: ChannelInstanceId) {
        if let Some(run) = self.channels.instances.get_mut(&run) {
            run.in_flight.confirm_requested = true;
        }
    }

    /// Deletes the messages of the current batch, which the partner has confirmed.
    pub fn channel_committed(&mut self, run: ChannelInstanceId, batch: &mut Batch) {
        let Some(instance) = self.channels.instances.get_mut(&run) else { return };
        let in_flight = std::mem::take(&mut instance.in_flight);
        instance.stats.batches += 1;
        instance.reset_retries();
        let end = instance.channel_end();
        let InFlightBatch { luwid, sequence, ids, messages, .. } = in_flight;
        self.count_for_channel(run, ChannelActivity::Batch { messages });
        self.clear_in_doubt(end, Some(LastBatch { luwid, sequence }), ids, batch);
    }

    /// Resolves the batch that was in doubt when the channel opened.
    pub fn channel_resolved(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        committed: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if let Some(instance) = self.channels.instances.get(&run) {
            self.resolve_in_doubt(now, instance.channel_end(), committed, batch, out);
        }
    }

    /// Resolves a batch in doubt by deleting its messages or returning them to their queue. Returns the
    /// number of messages.
    pub(super) fn resolve_in_doubt(
        &mut self,
        now: Now,
        end: super::ChannelEnd,
        committed: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Option<usize> {
        let InDoubtBatch { batch: in_doubt, ids } = self.channels.sync_by_end.get(&end)?.in_doubt.clone()?;
        let count = ids.len();
        if committed {
            self.clear_in_doubt(end, Some(in_doubt), ids, batch);
        } else {
            self.clear_in_doubt(end, None, Vec::new(), batch);
            let lock_owner = self.channels.sync_state(end).lock_owner;
            self.unlock(now, lock_owner, &ids, batch, out);
        }
        Some(count)
    }

    /// Clears the batch in doubt. One record deletes the messages `ids` and stores `last`, if given, as the
    /// last committed batch.
    fn clear_in_doubt(
        &mut self,
        end: super::ChannelEnd,
        last: Option<LastBatch>,
        ids: Vec<Id>,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();
        let lock_owner = self.channels.sync_state(end).lock_owner;
        self.take_locked(lock_owner, &ids, &mut commit);
        let sync = self.channels.sync_state(end);
        sync.in_doubt = None;
        if let Some(last) = last {
            (sync.last_batch, sync.next_sequence) = (last, None);
        }
        commit.set(end.key(), sync.encode());
        batch.commit(commit);
    }

    /// Returns the messages of the current batch to their queue, because the partner did not commit it.
    pub fn channel_backed_out(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(instance) = self.channels.instances.get_mut(&run) else { return };
        instance.in_flight = InFlightBatch::default();
        let end = instance.channel_end();
        self.resolve_in_doubt(now, end, false, batch, out);
    }

    /// Returns the sending instances that have messages available. Each is returned once.
    pub fn ready_channels(&mut self) -> Vec<ChannelInstanceId> {
        std::mem::take(&mut self.channels.ready).into_iter().collect()
    }
}
