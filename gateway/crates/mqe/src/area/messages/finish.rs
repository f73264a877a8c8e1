//! The one way out for a message: it is taken from wherever it is, and then finished with an outcome.

use store::{Id, Location, UnitId};

use super::Messages;
use super::mailbox::NEVER;
use super::outcome::Outcome;
use super::queue::{Entry, SubQueue};
use super::totals::Usage;
use super::transaction::Transaction;
use crate::area::common::DeviceNumber;
use crate::area::registry::Recipient;

/// A message that has left its queue, but still counts.
#[must_use = "pass it to `Messages::finish`"]
pub(crate) struct Taken<'a> {
    owner: &'a Recipient,
    pub(super) entry: Entry,
    /// Whether the entry is offloaded, so that only its id and length are known.
    is_offloaded: bool,
}

impl<'a> Taken<'a> {
    pub(super) fn new(owner: &'a Recipient, entry: Entry) -> Self {
        Self { owner, entry, is_offloaded: false }
    }
}

impl Messages {
    /// Ends a message. This updates the totals, counters, history and delivery record, and either deletes the message or
    /// keeps it for the action that the outcome requires.
    pub(crate) fn finish(&mut self, message: Taken<'_>, outcome: Outcome, tx: &mut Transaction) {
        let Taken { owner, entry, is_offloaded } = message;
        let number = owner.number;
        let id = entry.id;
        self.subtract_usage(owner, Usage::of_message(entry.length()));
        match outcome.follow_up(entry.requests_report()) {
            // It is deleted when its queue is next loaded.
            _ if is_offloaded => {}
            Some(report) => self.reports.add(id, entry.location, owner.name, report, self.now.instant, tx),
            None if outcome == Outcome::Replaced => self.discard_replaced(owner, &entry, tx),
            None => tx.delete(id, entry.location),
        }
        if matches!(outcome, Outcome::Undeliverable(_)) && !is_offloaded {
            self.unread_letters.add(id, number, tx);
        }
        if let Some(counter) = outcome.counter() {
            self.count(number, counter, 1, tx);
        }
        if let Some(event) = outcome.event() {
            self.history.record(number, id, event);
        }
        if let Some(state) = outcome.copy_state() {
            self.on_copy_ending(owner, &entry, outcome);
            self.tracking.on_finished(number, id, state, is_offloaded, self.now.wall_ms);
        }
        if matches!(outcome, Outcome::Delivered | Outcome::SentUnconfirmed) {
            self.note_passing(number, &entry);
        }
        self.remove_attempts(number, id, tx);
        self.downloads.on_finished(number, id, outcome);
        if owner.is_parked() {
            self.parked.remove(number, id, tx);
        }
    }

    /// Finishes the message with this id if it is in doubt or waiting in memory, and returns whether it was.
    pub(crate) fn finish_id(
        &mut self,
        owner: &Recipient,
        id: Id,
        outcome: Outcome,
        tx: &mut Transaction,
    ) -> bool {
        let message = self.take_in_doubt(owner, id).or_else(|| self.take_waiting(owner, id));
        message.map(|message| self.finish(message, outcome, tx)).is_some()
    }

    /// Finishes up to `max` waiting messages from the head of a queue, and returns their number.
    pub(crate) fn finish_first(
        &mut self,
        owner: &Recipient,
        max: usize,
        outcome: Outcome,
        tx: &mut Transaction,
    ) -> usize {
        let entries = self.change_ranked(owner.number, |queue, rank_of| {
            let pop = || queue.next(&[], rank_of, |_| false).and_then(|next| queue.remove(next.id));
            Vec::from_iter(std::iter::from_fn(pop).take(max))
        });
        entries.iter().for_each(|entry| self.finish(Taken::new(owner, *entry), outcome, tx));
        entries.len()
    }

    pub(crate) fn take_in_doubt<'a>(&mut self, owner: &'a Recipient, id: Id) -> Option<Taken<'a>> {
        let doubt = self.mailboxes[owner.number].active.as_mut()?.in_doubt.remove(&id)?;
        Some(Taken::new(owner, doubt.entry))
    }

    /// Takes a message that is waiting in memory, or that a purge has yet to delete.
    pub(crate) fn take_waiting<'a>(&mut self, owner: &'a Recipient, id: Id) -> Option<Taken<'a>> {
        let waiting = self.change_queue(owner.number, |queue| queue.remove(id));
        let waiting = waiting.map(|entry| Taken::new(owner, entry));
        waiting.or_else(|| self.take_purged(owner, |queue| queue.remove(id)))
    }

    pub(super) fn take_uncommitted<'a>(
        &mut self,
        owner: &'a Recipient,
        id: Id,
        unit: UnitId,
    ) -> Option<Taken<'a>> {
        let stored = &mut self.open_units.get_mut(&unit)?.stored;
        let at = stored.binary_search_by_key(&id, |stored| stored.entry.id).ok()?;
        self.mailboxes[owner.number].uncommitted -= 1;
        Some(Taken::new(owner, stored.remove(at).entry))
    }

    /// Takes an offloaded message without loading its queue. Returns `None` if it cannot be among the offloaded ones.
    pub(super) fn take_offloaded<'a>(
        &mut self,
        owner: &'a Recipient,
        id: Id,
        length: u32,
    ) -> Option<Taken<'a>> {
        let entry = Entry::new(id, Location { segment: 0, offset: 0, record: 0 }, 0, length, 0, true);
        self.offloaded.withdraw(owner.number, id, length).then_some(Taken {
            owner,
            entry,
            is_offloaded: true,
        })
    }

    /// Inserts a message into its queue, in priority and id order.
    pub(super) fn enqueue(&mut self, number: DeviceNumber, entry: Entry) {
        self.change_queue(number, |queue| queue.insert(entry));
        let mailbox = &mut self.mailboxes[number];
        self.expiry.on_enqueue(number, mailbox, entry.expiry_ms);
        if let Some(selection) = mailbox.active.as_mut().and_then(|active| active.selection.as_mut()) {
            selection.add(entry, &mailbox.queue);
        }
    }

    /// Changes a queue, and updates the memory use and the schedule of the expiry sweep.
    pub(super) fn change_queue<T>(
        &mut self,
        number: DeviceNumber,
        change: impl FnOnce(&mut SubQueue) -> T,
    ) -> T {
        let queue = &mut self.mailboxes[number].queue;
        let before = queue.bytes();
        let result = change(queue);
        self.on_queue_changed(number, before);
        result
    }

    pub(super) fn on_queue_changed(&mut self, number: DeviceNumber, bytes_before: u64) {
        let mailbox = &mut self.mailboxes[number];
        self.residents.index_bytes = self.residents.index_bytes - bytes_before + mailbox.queue.bytes();
        // The sweep must still visit a device for its offloaded messages.
        if mailbox.sweep_due_s != NEVER
            && mailbox.queue.expiring_count() == 0
            && !self.offloaded.contains(number)
        {
            self.expiry.reschedule(number, mailbox, None);
        }
    }
}
