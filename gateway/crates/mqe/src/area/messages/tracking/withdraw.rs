//! Withdraws a waiting message, without loading its device's queue.
//!
//! An offloaded message cannot be deleted, because only its entry has its location. It is subtracted from the counts
//! and marked in its record instead, and is collected when the queue is next loaded.

use std::time::{Duration, Instant};

use mq_wire::Reason;
use store::{Batch, Id};

use super::Tracking;
use super::record::{CopyRef, CopyState};
use crate::area::common::DeviceNumber;
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::queue::Entry;
use crate::area::messages::totals::Usage;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};

/// The time after which offloaded queues are loaded to delete their withdrawn messages.
const COLLECTION_DELAY: Duration = Duration::from_secs(600);

impl Tracking {
    pub(crate) fn is_withdrawn(&self, id: Id) -> bool {
        let copy = self.records.find(id).and_then(|at| self.records.copy(at));
        copy.is_some_and(|(_, copy)| matches!(copy.state, CopyState::Replaced | CopyState::Cancelled))
    }

    /// Returns the state of a device's message, if it has a record.
    pub(crate) fn state_of(&self, number: DeviceNumber, id: Id) -> Option<CopyState> {
        let (_, copy) = self.records.copy(self.records.find(id)?)?;
        (copy.number == number).then_some(copy.state)
    }
}

impl Messages {
    /// Discards a message if it was withdrawn, and returns whether it was.
    pub(crate) fn collect(&mut self, owner: &Recipient, entry: &Entry, tx: &mut Transaction) -> bool {
        let records = &mut self.tracking.records;
        let Some(at) = records.find(entry.id) else { return false };
        match records.copy_at(at).map(|copy| copy.state) {
            Some(CopyState::Replaced) => self.discard_replaced(owner, entry, tx),
            Some(CopyState::Cancelled) => tx.delete(entry.id, entry.location),
            _ => return false,
        }
        self.tracking.records.update(at, |copy| copy.is_uncollected = false);
        true
    }

    /// Cancels a message that has no record, unless its device may have all of it.
    pub(crate) fn cancel_untracked(&mut self, to: &Recipient, id: Id, tx: &mut Transaction) {
        let is_unsent = self.mailboxes[to.number].queue.find(id).is_some_and(|entry| entry.deliveries() == 0);
        if (is_unsent || self.downloads.is_incomplete(to.number, id))
            && self.can_withdraw(to, id)
            && self.tracking.records.find(id).is_none()
        {
            self.finish_id(to, id, Outcome::Cancelled, tx);
        }
    }

    /// Removes a waiting message that repeats one from its device's previous gateway, so that it outranks no version. A copy of a
    /// group's message is no longer counted, and any other message becomes a dead letter with this reason. Returns whether it was
    /// such a copy.
    pub(crate) fn withdraw_resend(
        &mut self,
        to: &Recipient,
        id: Id,
        reason: Reason,
        tx: &mut Transaction,
    ) -> bool {
        if self.may_have_message(to.number, id) {
            return false;
        }
        let Some(message) = self.take_waiting(to, id) else { return false };
        let records = &self.tracking.records;
        let found = records.find(id).and_then(|at| Some((at, records.get(at.record)?)));
        let copy = found.filter(|(_, record)| record.address.is_class()).map(|(at, _)| at);
        let tracked = found.map(|(at, _)| at);
        self.finish(
            message,
            if copy.is_some() { Outcome::Omitted } else { Outcome::Undeliverable(reason) },
            tx,
        );
        if let Some(at) = tracked {
            self.forget_resend(to, at, tx);
        }
        let Some(at) = copy else { return false };
        self.tracking.records.update(at, |copy| copy.has_returned = true);
        self.note_omitted(at.record);
        true
    }

    /// Gives a copy this outcome if it is waiting. Returns whether it is still pending.
    pub(super) fn withdraw_copy(
        &mut self,
        to: &Recipient,
        at: CopyRef,
        outcome: Outcome,
        tx: &mut Transaction,
    ) -> bool {
        let Some((id, copy)) = self.tracking.records.copy(at) else { return false };
        if copy.state != CopyState::Waiting || !self.can_withdraw(to, id) {
            return copy.state.is_pending();
        }
        let message = self
            .take_waiting(to, id)
            .or_else(|| self.take_in_doubt(to, id))
            .or_else(|| self.take_uncommitted(to, id, tx.unit?))
            .or_else(|| self.take_offloaded(to, id, copy.length));
        match message {
            Some(message) => self.finish(message, outcome, tx),
            // Only a salvaged store lacks the message.
            None => self.tracking.records.update(at, |copy| copy.state = CopyState::Discarded),
        }
        false
    }

    /// Returns whether the device certainly lacks a pending message, and neither a move nor a purge has claimed it.
    pub(crate) fn can_withdraw(&self, to: &Recipient, id: Id) -> bool {
        let mailbox = &self.mailboxes[to.number];
        let is_rejected = mailbox.doubt(id).is_some_and(|doubt| doubt.reject_reason.is_some());
        let is_incomplete = self.downloads.is_incomplete(to.number, id) && !is_rejected;
        !to.is_held()
            && (is_incomplete || !self.may_have_message(to.number, id))
            && !mailbox.is_being_purged(id)
    }

    /// Returns whether a message is in doubt, or was released while a resend may still be on its way.
    pub(crate) fn may_have_message(&self, number: DeviceNumber, id: Id) -> bool {
        let mailbox = &self.mailboxes[number];
        let has_resend = |entry: Entry| {
            let attempts = self.attempts_of(number, id);
            mailbox.is_marked(&entry) && entry.deliveries() > attempts.releases && !attempts.is_absent
        };
        mailbox.active.is_some()
            && (mailbox.doubt(id).is_some() || mailbox.queue.find(id).is_some_and(has_resend))
    }

    /// Subtracts the withdrawn messages from the summaries that a start has found.
    pub(crate) fn hide_uncollected(&mut self, registry: &Registry) {
        for (number, at) in self.tracking.records.uncollected.clone() {
            match self.tracking.records.copy(at) {
                Some((id, copy)) if self.offloaded.withdraw(number, id, copy.length) => {
                    self.subtract_usage(&registry[number], Usage::of_message(copy.length));
                }
                _ => self.tracking.records.update(at, |copy| copy.is_uncollected = false),
            }
        }
    }

    /// Deletes the withdrawn messages among a device's loaded entries. `hidden` was subtracted for them.
    pub(crate) fn collect_loaded(
        &mut self,
        device: &Recipient,
        entries: &mut Vec<Entry>,
        hidden: Usage,
        batch: &mut Batch,
    ) {
        let number = device.number;
        let mut tx = Transaction::default();
        let collected =
            Usage::of_entries(entries.extract_if(.., |entry| self.collect(device, entry, &mut tx)));
        // A salvaged store may lack some of the messages.
        let missing =
            self.tracking.records.uncollected.range((number, CopyRef::MIN)..=(number, CopyRef::MAX));
        for (_, at) in Vec::from_iter(missing.copied()) {
            self.tracking.records.update(at, |copy| copy.is_uncollected = false);
        }
        self.add_usage(device, hidden.minus(collected), 0);
        self.commit(tx, batch);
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
}
