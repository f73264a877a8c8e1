//! Withdraws a waiting message, without loading its device's queue.
//!
//! An offloaded message cannot be deleted, because only its entry has its location. It is subtracted from the counts
//! and marked in its record instead, and is collected when the queue is next loaded.

use std::time::{Duration, Instant};

use store::{Batch, Commit, Id};

use super::Tracking;
use super::record::{CopyRef, CopyState};
use crate::DeviceName;
use crate::area::device::{Device, Flags};
use crate::area::queue::Entry;
use crate::area::{Area, Counter, TraceEventKind};

/// The time after which offloaded queues are loaded to delete their withdrawn messages.
const COLLECTION_DELAY: Duration = Duration::from_secs(600);

impl Tracking {
    pub(in crate::area) fn is_withdrawn(&self, id: Id) -> bool {
        let copy = self.records.find(id).and_then(|at| self.records.copy(at));
        copy.is_some_and(|(_, copy)| matches!(copy.state, CopyState::Replaced | CopyState::Cancelled))
    }

    /// Deletes a message if it was withdrawn, and returns whether it was. The caller must save the records.
    pub(in crate::area) fn collect(&mut self, entry: &Entry, commit: &mut Commit) -> bool {
        let Some(at) = self.records.find(entry.id).filter(|_| self.is_withdrawn(entry.id)) else {
            return false;
        };
        self.records.update(at, |copy| copy.is_uncollected = false);
        commit.delete(entry.id, entry.location);
        true
    }
}

impl Area {
    /// Cancels a waiting message that has no record, unless it was sent before. The queue must be loaded.
    #[doc(hidden)]
    pub fn cancel_untracked(&mut self, device: &DeviceName, id: Id, batch: &mut Batch) {
        let Some(device) = self.devices.number(device).and_then(|number| self.devices.get(number)) else {
            return;
        };
        let (number, mut commit) = (device.number, Commit::default());
        if device.queue.find(id).is_some_and(|entry| entry.deliveries() == 0)
            && self.can_withdraw(number, id)
            && self.tracking.records.find(id).is_none()
        {
            self.delete_resident(number, id, &mut commit);
            self.count_withdrawal(number, id, CopyState::Cancelled, &mut commit);
            self.commit(commit, batch);
        }
    }

    /// Gives a copy this outcome if it is waiting, and returns its state. The caller must save the records.
    pub(super) fn withdraw_copy(
        &mut self,
        at: CopyRef,
        outcome: CopyState,
        commit: &mut Commit,
    ) -> CopyState {
        let Some((id, copy)) = self.tracking.records.copy(at) else { return outcome };
        let number = copy.number;
        if copy.state != CopyState::Waiting || !self.can_withdraw(number, id) {
            return copy.state;
        }
        let is_deleted = self.delete_resident(number, id, commit);
        let is_uncollected = !is_deleted && self.hide_offloaded(number, id, copy.length);
        // Only a salvaged store lacks the message.
        let state = if is_deleted || is_uncollected { outcome } else { CopyState::Discarded };
        self.tracking.records.update(at, |copy| (copy.state, copy.is_uncollected) = (state, is_uncollected));
        if state == outcome {
            self.count_withdrawal(number, id, state, commit);
        }
        state
    }

    /// Returns whether the device certainly lacks a pending message, and neither a move nor a purge has claimed it.
    pub(super) fn can_withdraw(&self, number: u32, id: Id) -> bool {
        let is_claimed =
            |device: &Device| device.flags.contains(Flags::HELD) || self.may_have_message(device, id);
        !self.devices.get(number).is_some_and(is_claimed) && !self.is_being_purged(number, id)
    }

    /// Returns whether a message is in doubt, or was released while a resend may still be on its way.
    pub(super) fn may_have_message(&self, device: &Device, id: Id) -> bool {
        let Some(active) = device.active.as_deref() else { return false };
        let has_resend = |entry: Entry| {
            let releases = self.attempts.get(&(device.number, id)).map_or(0, |attempts| attempts.releases);
            active.delivery_mark.covers(entry.priority, id) && entry.deliveries() > releases
        };
        active.in_doubt.contains_key(&id) || device.queue.find(id).is_some_and(has_resend)
    }

    /// Subtracts the withdrawn messages from the summaries that a start has found.
    pub(in crate::area) fn hide_uncollected(&mut self) {
        for (number, at) in self.tracking.records.uncollected.clone() {
            if !self
                .tracking
                .records
                .copy(at)
                .is_some_and(|(id, copy)| self.hide_offloaded(number, id, copy.length))
            {
                self.tracking.records.update(at, |copy| copy.is_uncollected = false);
            }
        }
    }

    /// Deletes the withdrawn messages among a device's loaded entries. `hidden_bytes` were subtracted for them.
    pub(in crate::area) fn collect_loaded(
        &mut self,
        number: u32,
        entries: &mut Vec<Entry>,
        hidden_bytes: u64,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();
        let collected = entries.extract_if(.., |entry| self.tracking.collect(entry, &mut commit));
        let collected_bytes: u64 = collected.map(|entry| u64::from(entry.length())).sum();
        // A salvaged store may lack some of the messages.
        let missing =
            self.tracking.records.uncollected.range((number, CopyRef::MIN)..=(number, CopyRef::MAX));
        for (_, at) in Vec::from_iter(missing.copied()) {
            self.tracking.records.update(at, |copy| copy.is_uncollected = false);
        }
        if let Some(device) = self.devices.get_mut(number) {
            device.bytes = (device.bytes + hidden_bytes).saturating_sub(collected_bytes);
            self.bytes = (self.bytes + hidden_bytes).saturating_sub(collected_bytes);
        }
        self.tracking.save(self.history.now_ms, &mut commit);
        self.commit(commit, batch);
    }

    pub(super) fn schedule_collection(&mut self, now: Instant) {
        let due = self.tracking.next_collection.take().unwrap_or(now + COLLECTION_DELAY);
        if due <= now
            || self.is_low_on_disk()
            || self.is_near_total_limit()
            || self.tracking.retention.is_blocked()
        {
            self.offloaded.load_withdrawn();
        } else if !self.tracking.records.uncollected.is_empty() {
            self.tracking.next_collection = Some(due);
        }
    }

    /// Deletes a message that is queued in memory, or is in the unit of `commit`. Returns whether it was found.
    fn delete_resident(&mut self, number: u32, id: Id, commit: &mut Commit) -> bool {
        let Some(device) = self.devices.get_mut(number) else { return false };
        let before = device.queue.bytes();
        let entry = device.queue.remove(id).or_else(|| {
            let stored = &mut self.open_units.get_mut(&commit.unit?)?.stored;
            let at = stored.binary_search_by_key(&id, |stored| stored.entry.id).ok()?;
            device.uncommitted -= 1;
            Some(stored.remove(at).entry)
        });
        let Some(entry) = entry else { return false };
        if self.offloaded.contains(number) {
            // The expiry sweep must still visit the device for its offloaded messages.
            self.index.on_resize(before, &device.queue);
        } else {
            self.index.on_dequeue(device, before);
        }
        device.bytes -= u64::from(entry.length());
        self.bytes -= u64::from(entry.length());
        commit.delete(id, entry.location);
        self.remove_from_park(number, id, commit);
        true
    }

    /// Subtracts an offloaded message from the counts. Returns `false` if it cannot be among the offloaded ones.
    fn hide_offloaded(&mut self, number: u32, id: Id, length: u32) -> bool {
        let device = self.devices.get_mut(number).filter(|_| self.offloaded.withdraw(number, id, length));
        let Some(device) = device else { return false };
        device.bytes -= u64::from(length);
        self.bytes -= u64::from(length);
        let name = device.name;
        self.devices.totals.subtract_offloaded(&name, 1);
        true
    }

    fn count_withdrawal(&mut self, number: u32, id: Id, outcome: CopyState, commit: &mut Commit) {
        if let Some(device) = self.devices.get_mut(number) {
            device.count(Counter::Purged, 1);
            device.commit_counters(commit);
        }
        self.remove_attempts(number, id, commit);
        self.tracking.withdrawn[outcome] += 1;
        let event =
            if outcome == CopyState::Replaced { TraceEventKind::REPLACED } else { TraceEventKind::CANCELLED };
        self.history.record(number, id, event);
    }
}
