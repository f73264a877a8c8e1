//! The life of a message between its queue and its end: it is sent and then in doubt, until the device confirms, rejects or
//! releases it, or resumes without it (exactly-once.md#gateway-to-device).
//!
//! The delivery mark determines which messages may be in doubt after a restart. It is obsolete once the device is
//! disconnected and has nothing in doubt, because the device has then settled or released every message that was sent. To
//! keep idle devices small, the mark is removed at that point, and not at the next RESUME, which may never arrive.

use std::time::{Duration, Instant};

use mq_wire::Reason;
use store::{Batch, Commit, Id, Location};

use super::Messages;
use super::attempts::DeliveryAttempts;
use super::counters::Counter;
use super::finish::Taken;
use super::history::TraceEventKind;
use super::mailbox::{ActiveState, InDoubtMessage};
use super::outcome::Outcome;
use super::queue::Entry;
use super::transaction::Transaction;
use crate::Now;
use crate::area::common::{DeviceNumber, NoticeKind, Notices, keys};
use crate::area::registry::Recipient;

/// The maximum number of delivery marks removed in one step.
const STEP_MAX: usize = 1_000;
/// The maximum number of messages that a delivery mark lists as overtaken by copies of group messages.
const UNSENT_MAX: usize = 256;

/// The properties of a device's new session that decide which in-doubt messages are requeued.
#[derive(Clone, Copy)]
pub(crate) struct Resumption<'a> {
    pub(crate) is_hosted: bool,
    /// Whether the device has lost its earlier state, which may have had the messages.
    pub(crate) has_new_store: bool,
    /// Selects the messages that stay in doubt.
    pub(crate) is_in_flight: &'a dyn Fn(Id) -> bool,
}

impl Messages {
    /// Records that a device has a connection. Its responses wait for the latest change to any device, which also covers its
    /// changes in earlier sessions or before a restart.
    pub(crate) fn on_connected(&mut self, number: DeviceNumber) {
        self.mailboxes[number].active().last_change = Some(self.last_change);
    }

    /// Records that a device's last connection has closed. The messages sent on it stay in doubt.
    pub(crate) fn on_disconnected(&mut self, number: DeviceNumber) {
        self.mailboxes[number].active().last_change = None;
        self.mailboxes[number].queue.drop_ranks();
        self.residents.mark_recent(number);
        self.shrink_if_idle(number);
    }

    /// Puts a waiting message in doubt, under the delivery mark. With `resends`, its resend timer starts.
    pub(crate) fn send(
        &mut self,
        now: Now,
        to: &Recipient,
        mut entry: Entry,
        resends: bool,
        tx: &mut Transaction,
    ) -> Entry {
        let number = to.number;
        self.change_queue(number, |queue| queue.remove(entry.id));
        if self.mailboxes[number].queue.first_id() < Some(entry.id) && self.rank(entry.id) < entry.id {
            // Beyond this limit, a restart treats the overtaken messages as in doubt, which is safe.
            self.mailboxes[number].except_passed(&entry, UNSENT_MAX);
        }
        entry.count_delivery();
        self.downloads.on_delivery(number, entry.id);
        self.history.record(number, entry.id, TraceEventKind::HandedOut);
        let time_left = self.attempts.get_mut(&(number, entry.id)).and_then(DeliveryAttempts::on_sent);
        let deadline = self.in_doubt_age_max(to).map(|limit| now.instant + time_left.unwrap_or(limit));
        let ActiveState { in_doubt, delivery_mark, .. } = self.mailboxes[number].active();
        let sent_at = resends.then_some(now.instant);
        in_doubt.insert(entry.id, InDoubtMessage { entry, sent_at, deadline, reject_reason: None });
        // Update the time even if the mark already covers the message, because after a restart the
        // in-doubt age is measured from it.
        if delivery_mark.raise(entry.priority, entry.id) || delivery_mark.last_delivery_ms != now.wall_ms {
            delivery_mark.last_delivery_ms = now.wall_ms;
            tx.changes_of(number).mark = true;
        }
        entry
    }

    /// Records that an in-doubt message is sent again, and returns it. With `sent_at`, its resend timer restarts.
    pub(crate) fn send_again(
        &mut self,
        number: DeviceNumber,
        id: Id,
        sent_at: Option<Instant>,
    ) -> Option<Entry> {
        let entry = self.count_delivery(number, id)?;
        self.restart_resend_timer(number, id, sent_at);
        self.downloads.on_delivery(number, id);
        self.history.record(number, id, TraceEventKind::HandedOut);
        Some(entry)
    }

    /// Counts a further delivery of an in-doubt message, and returns it.
    pub(crate) fn count_delivery(&mut self, number: DeviceNumber, id: Id) -> Option<Entry> {
        let doubt = self.mailboxes[number].doubt_mut(id)?;
        doubt.entry.count_delivery();
        Some(doubt.entry)
    }

    pub(crate) fn restart_resend_timer(&mut self, number: DeviceNumber, id: Id, sent_at: Option<Instant>) {
        if let Some(doubt) = self.mailboxes[number].doubt_mut(id) {
            doubt.sent_at = sent_at.or(doubt.sent_at);
        }
    }

    /// Starts the in-doubt age of a message again.
    pub(crate) fn restart_deadline(&mut self, now: Now, to: &Recipient, id: Id) {
        let deadline = self.in_doubt_age_max(to).map(|limit| now.instant + limit);
        if let Some(doubt) = self.mailboxes[to.number].doubt_mut(id) {
            doubt.deadline = deadline;
        }
    }

    /// Puts a message of the transaction's unit in doubt, because another gateway sent it at `since_ms`.
    pub(crate) fn import_in_doubt(
        &mut self,
        now: Now,
        to: &Recipient,
        (id, since_ms): (Id, u64),
        tx: &mut Transaction,
    ) {
        let Some(Taken { entry, .. }) = tx.unit.and_then(|unit| self.take_uncommitted(to, id, unit)) else {
            return;
        };
        self.restore_in_doubt(now, to, entry, since_ms);
        let mailbox = &mut self.mailboxes[to.number];
        mailbox.except_passed(&entry, usize::MAX);
        let mark = &mut mailbox.active().delivery_mark;
        mark.raise(entry.priority, id);
        mark.last_delivery_ms = mark.last_delivery_ms.max(since_ms);
        tx.changes_of(to.number).mark = true;
    }

    /// Ends a message that the device has stored durably. Returns whether there was such a message.
    pub(crate) fn confirm(&mut self, device: &Recipient, id: Id, tx: &mut Transaction) -> bool {
        self.was_sent(device.number, id, tx) && self.finish_id(device, id, Outcome::Delivered, tx)
    }

    /// Marks a message for the dead-letter queue, and returns its location. It stays in doubt until the letter is put.
    /// Returns `None` if it no longer exists or was never sent.
    pub(crate) fn reject(
        &mut self,
        device: &Recipient,
        id: Id,
        reason: Reason,
        tx: &mut Transaction,
    ) -> Option<Location> {
        if !self.was_sent(device.number, id, tx) {
            return None;
        }
        let deadline = self.mailboxes[device.number].doubt(id).and_then(|doubt| doubt.deadline);
        let Taken { entry, .. } = self.take_in_doubt(device, id).or_else(|| self.take_waiting(device, id))?;
        let doubt =
            InDoubtMessage { entry, sent_at: Some(self.now.instant), deadline, reject_reason: Some(reason) };
        self.mailboxes[device.number].active().in_doubt.insert(id, doubt);
        Some(entry.location)
    }

    /// Forgets the rejections whose dead letters have not been put.
    pub(crate) fn cancel_rejections(&mut self, number: DeviceNumber) {
        for doubt in self.mailboxes[number].active.iter_mut().flat_map(|active| active.in_doubt.values_mut())
        {
            doubt.reject_reason = None;
            doubt.sent_at = None;
        }
    }

    /// Requeues a message that a connected device has released, unless it has reached the poison limit.
    pub(crate) fn release(
        &mut self,
        device: &Recipient,
        id: Id,
        is_hosted: bool,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        if self.settle_tombstone(device.number, id, tx) {
            return;
        }
        self.count_release(device, id, true, tx, notices);
        if self.mailboxes[device.number].is_unsettled(id) {
            self.downloads.on_released(device.number, id);
            // On a native connection, a resend may still be on its way.
            self.requeue(device, id, is_hosted, tx);
        }
    }

    /// Requeues a message that an HTTP device was sent ahead, and has not begun to handle. That delivery does not count.
    pub(crate) fn take_back(&mut self, device: &Recipient, id: Id, tx: &mut Transaction) {
        if self.settle_tombstone(device.number, id, tx) || !self.mailboxes[device.number].is_unsettled(id) {
            return;
        }
        let releases = self.releases(device.number, id);
        if let Some(InDoubtMessage { entry, .. }) = self.mailboxes[device.number].doubt_mut(id) {
            *entry = entry.with_deliveries(entry.deliveries().min(releases));
        }
        self.downloads.on_released(device.number, id);
        self.requeue(device, id, true, tx);
    }

    /// Requeues the unsettled messages that a device has resumed without.
    pub(crate) fn requeue_unsettled(
        &mut self,
        device: &Recipient,
        resumption: Resumption<'_>,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        let Resumption { is_hosted, has_new_store, is_in_flight } = resumption;
        let in_doubt = self.mailboxes[device.number].in_doubt();
        let unsettled =
            in_doubt.filter(|doubt| doubt.reject_reason.is_none() && !is_in_flight(doubt.entry.id));
        let unsettled = Vec::from_iter(unsettled.copied());
        let mut possibly_stored = Vec::new();
        for doubt in &unsettled {
            self.save_time_in_doubt(device.number, doubt, is_hosted);
            if has_new_store && !self.downloads.is_incomplete(device.number, doubt.entry.id) {
                self.tracking.on_possibly_delivered(doubt.entry.id);
                possibly_stored.push(doubt.entry.id.to_string());
            }
            self.requeue(device, doubt.entry.id, is_hosted, tx);
        }
        if !possibly_stored.is_empty() {
            self.count(device.number, Counter::PossiblyBoth, possibly_stored.len() as u64, tx);
            let ids = possibly_stored.join(" ");
            let text = format!(
                "it connected with a new store; the previous store may also have these messages: {ids}"
            );
            notices.push(device.name, NoticeKind::PossiblyBoth, text);
        }
    }

    /// Lowers the delivery mark after the device has reported on every message. Rejected messages stay in doubt until they
    /// are dead-lettered, even after a crash.
    pub(crate) fn reset_mark(&mut self, number: DeviceNumber, tx: &mut Transaction) {
        let ActiveState { in_doubt, delivery_mark, .. } = self.mailboxes[number].active();
        tx.changes_of(number).mark |= !delivery_mark.highest_by_priority.is_empty();
        delivery_mark.highest_by_priority.clear();
        delivery_mark.unsent_ids.clear();
        for doubt in in_doubt.values().filter(|doubt| doubt.reject_reason.is_some()) {
            delivery_mark.raise(doubt.entry.priority, doubt.entry.id);
        }
    }

    /// Forcibly ends the in-doubt messages among `ids`, and returns their number. Each leaves a tombstone, which remains
    /// until the device reports on it.
    pub(crate) fn force(
        &mut self,
        now: Now,
        device: &Recipient,
        ids: &[Id],
        dead_letters: bool,
        tx: &mut Transaction,
    ) -> usize {
        let mut forced = 0;
        for id in ids {
            // A distinct reason code warns the operator who re-drives the message that the device may
            // already have it.
            let reason = self.mailboxes[device.number].doubt(*id).and_then(|doubt| doubt.reject_reason);
            let outcome = Outcome::Forced(dead_letters.then_some(reason.unwrap_or(Reason::OUTCOME_PENDING)));
            if let Some(message) = self.take_in_doubt(device, *id) {
                self.add_tombstone(now, device.number, *id, tx);
                self.finish(message, outcome, tx);
                forced += 1;
            }
        }
        forced
    }

    /// Removes the tombstones that match, and returns their number.
    pub(crate) fn remove_tombstones(
        &mut self,
        number: DeviceNumber,
        is_removed: impl Fn(Id) -> bool,
        commit: &mut Commit,
    ) -> u64 {
        let Some(active) = &mut self.mailboxes[number].active else { return 0 };
        let removed = Vec::from_iter(active.tombstones.extract_if(.., |id| is_removed(*id)));
        removed.iter().for_each(|id| commit.remove(keys::tombstone(number, *id)));
        removed.len() as u64
    }

    /// Removes some of the obsolete delivery marks.
    pub(crate) fn remove_obsolete_marks(&mut self, batch: &mut Batch) {
        let mut tx = Transaction::default();
        for number in
            Vec::from_iter(std::iter::from_fn(|| self.chores.obsolete_marks.pop_first()).take(STEP_MAX))
        {
            // The device may have reconnected in the meantime.
            if self.mailboxes[number].shrink_if_idle() {
                self.reset_mark(number, &mut tx);
            }
        }
        self.commit(tx, batch);
    }

    /// Frees a device's active state if it is idle, and schedules the removal of an obsolete delivery mark.
    pub(super) fn shrink_if_idle(&mut self, number: DeviceNumber) {
        if self.mailboxes[number].active.is_some() && self.mailboxes[number].shrink_if_idle() {
            self.chores.obsolete_marks.insert(number);
        }
    }

    /// Puts a message in doubt that was sent before a restart or a move, last at `since_ms` or earlier. The age limit may
    /// therefore apply late, but never early.
    pub(super) fn restore_in_doubt(&mut self, now: Now, to: &Recipient, mut entry: Entry, since_ms: u64) {
        // The exact delivery count is unknown, but one is enough to flag the next delivery as a resend.
        entry.count_delivery();
        let age = Duration::from_millis(now.wall_ms.saturating_sub(since_ms));
        let deadline = self.in_doubt_age_max(to).map(|limit| now.instant + limit.saturating_sub(age));
        let doubt = InDoubtMessage { entry, sent_at: None, deadline, reject_reason: None };
        self.mailboxes[to.number].active().in_doubt.insert(entry.id, doubt);
    }

    pub(super) fn add_tombstone(&mut self, now: Now, number: DeviceNumber, id: Id, commit: &mut Commit) {
        self.mailboxes[number].active().tombstones.insert(id);
        commit.set(keys::tombstone(number, id), now.wall_ms.to_be_bytes().to_vec());
    }

    fn in_doubt_age_max(&self, device: &Recipient) -> Option<Duration> {
        device.policy(&self.settings.classes).in_doubt_age_max
    }

    /// Returns an in-doubt message to its original position in the queue, or withdraws it if it was cancelled or replaced
    /// meanwhile. `is_absent` says that the device lacks it, although the delivery mark still covers it.
    fn requeue(&mut self, device: &Recipient, id: Id, is_absent: bool, tx: &mut Transaction) {
        let Some(Taken { entry, .. }) = self.take_in_doubt(device, id) else { return };
        self.enqueue(device.number, entry);
        self.history.record(device.number, id, TraceEventKind::WaitsAgain);
        if is_absent {
            self.attempts.entry((device.number, id)).or_default().is_absent = true;
        }
        self.withdraw_if_obsolete(device, id, tx);
    }

    /// Returns whether a device reports on a message that exists and may have been sent to it. Other reports are counted,
    /// but delete nothing (exactly-once.md#general-rules).
    fn was_sent(&mut self, number: DeviceNumber, id: Id, tx: &mut Transaction) -> bool {
        if self.settle_tombstone(number, id, tx) {
            return false;
        }
        let mailbox = &self.mailboxes[number];
        if mailbox.doubt(id).is_some() {
            return true;
        }
        let Some(entry) = mailbox.find(id) else { return false };
        let was_sent = mailbox.is_marked(&entry);
        // Otherwise the report is for another store's message with the same id.
        self.count(number, Counter::Strange, u64::from(!was_sent), tx);
        was_sent
    }

    /// Counts a report on a forcibly removed message, and returns whether it was one.
    fn settle_tombstone(&mut self, number: DeviceNumber, id: Id, tx: &mut Transaction) -> bool {
        let is_late = self.mailboxes[number].active().tombstones.remove(&id);
        if is_late {
            tx.remove(keys::tombstone(number, id));
            self.count(number, Counter::Late, 1, tx);
        }
        is_late
    }
}
