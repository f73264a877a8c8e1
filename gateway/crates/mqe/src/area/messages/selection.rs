//! Selective delivery, for an MQTT connection whose subscriptions may match only some of its messages
//! (exactly-once.md#subscriptions).
//!
//! The index does not know a message's topic. The caller therefore reads the `Area::unchecked_messages` and
//! reports which of them match. Nothing is stored for that, so an unmatched message is never in doubt.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use store::{Id, Location};

use super::Messages;
use super::mailbox::Mailbox;
use super::queue::{Entry, SubQueue};
use crate::area::common::DeviceNumber;
use crate::area::registry::Recipient;

/// The limits on the messages that a connection checks at a time.
const CHECK_MESSAGES_MAX: usize = 128;
const CHECK_BYTES_MAX: u64 = 256 << 10;

/// The messages that one connection may be sent.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    /// The waiting messages that match or are unchecked. It may also have messages that have left the queue.
    candidates: SubQueue,
    /// The QoS of each candidate that matches.
    matched: BTreeMap<Id, u8>,
}

impl Selection {
    fn of_all(queue: &SubQueue) -> Self {
        Self { candidates: queue.clone(), matched: BTreeMap::new() }
    }

    /// Adds a message that has been inserted into `queue`.
    pub(crate) fn add(&mut self, entry: Entry, queue: &SubQueue) {
        if self.candidates.len() > 2 * queue.len() + CHECK_MESSAGES_MAX {
            // Most candidates have expired or been replaced while the connection took nothing.
            *self = Self::of_all(queue);
        } else if self.candidates.find(entry.id).is_none() {
            self.candidates.insert(entry);
        }
    }

    /// Removes a candidate, and returns its QoS if it matched.
    pub(crate) fn remove(&mut self, id: Id) -> Option<u8> {
        self.candidates.remove(id);
        self.matched.remove(&id)
    }

    pub(crate) fn is_checked(&self, id: Id) -> bool {
        self.matched.contains_key(&id)
    }
}

/// A message that its connection has yet to check.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct UncheckedMessage {
    /// The id of the message.
    pub id: Id,
    /// The location of the message in the journal.
    pub location: Location,
    /// The combined size of the envelope and payload.
    pub bytes: u32,
}

/// The rules by which a connection picks its next message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Picker<'a> {
    /// The ids that come first within each priority.
    pub(crate) ahead: &'a [RangeInclusive<Id>],
    /// Whether the connection takes only what its subscriptions match.
    pub(crate) is_selective: bool,
}

impl Mailbox {
    pub(crate) fn selection(&self, is_selective: bool) -> Option<&Selection> {
        if is_selective { self.active.as_ref()?.selection.as_deref() } else { None }
    }

    /// Returns the number of waiting messages that no subscription matches.
    pub(crate) fn unmatched_count(&self) -> usize {
        self.queue.iter().filter(|entry| self.candidates(true).find(entry.id).is_none()).count()
    }

    /// Returns whether a connection has found that a message which it has never been sent matches no subscription.
    pub(super) fn is_unmatched(&self, id: Id) -> bool {
        self.selection(true).is_some_and(|selection| selection.candidates.find(id).is_none())
    }

    /// Returns the messages among which a connection's next one is.
    fn candidates(&self, is_selective: bool) -> &SubQueue {
        self.selection(is_selective).map_or(&self.queue, |selection| &selection.candidates)
    }

    fn selection_mut(&mut self) -> Option<&mut Selection> {
        self.active.as_mut()?.selection.as_deref_mut()
    }
}

impl Messages {
    /// Returns the number of waiting messages to announce to a device. This is 0 while it is paused, because it would
    /// otherwise request them endlessly.
    pub(crate) fn available_count(&self, device: &Recipient) -> usize {
        if device.access_state().paused { 0 } else { self.mailboxes[device.number].queue.len() }
    }

    /// Returns the number of a device's messages that a GET can retrieve now.
    pub(crate) fn ready_count(&self, device: &Recipient, is_selective: bool) -> usize {
        let candidates = self.mailboxes[device.number].candidates(is_selective);
        let delayed = self.delays.ids_for(device.number).filter(|id| candidates.find(*id).is_some()).count();
        self.available_count(device).min(candidates.len() - delayed)
    }

    /// Returns the next message to deliver, skipping those that are delayed or that no subscription matches.
    pub(crate) fn next_waiting(&mut self, number: DeviceNumber, picker: Picker<'_>) -> Option<Entry> {
        let mailbox = &mut self.mailboxes[number];
        loop {
            let Mailbox { queue, active, .. } = mailbox;
            let candidates = match active.as_mut().and_then(|active| active.selection.as_mut()) {
                Some(selection) if picker.is_selective => &mut selection.candidates,
                _ => queue,
            };
            let is_delayed = |id| self.delays.contains(number, id);
            let next =
                self.tracking.with_ranks(|rank_of| candidates.next(picker.ahead, rank_of, is_delayed))?;
            if !picker.is_selective {
                return Some(next);
            }
            // Only the queue has the current location.
            match mailbox.queue.find(next.id) {
                Some(entry) => return Some(entry),
                None => _ = mailbox.selection_mut()?.remove(next.id),
            }
        }
    }

    /// Discards the results of all checks, and sets whether messages need checking from now on.
    pub(crate) fn restart_selection(&mut self, number: DeviceNumber, is_on: bool) {
        self.tracking.forget_unmatched(number);
        let mailbox = &mut self.mailboxes[number];
        mailbox.active().selection = is_on.then(|| Box::new(Selection::of_all(&mailbox.queue)));
    }

    /// Records that a candidate matches at this QoS.
    pub(crate) fn select(&mut self, number: DeviceNumber, id: Id, qos: u8) {
        if let Some(selection) = self.mailboxes[number].selection_mut()
            && selection.candidates.find(id).is_some()
        {
            selection.matched.insert(id, qos);
        }
    }

    /// Removes a candidate. Returns `None` if it was none, and otherwise its QoS if it matched.
    pub(crate) fn deselect(&mut self, number: DeviceNumber, id: Id) -> Option<Option<u8>> {
        let selection = self.mailboxes[number].selection_mut()?;
        selection.candidates.find(id).map(|_| selection.remove(id))
    }

    /// Returns the messages that a connection must check before it can be sent more.
    pub(crate) fn unchecked(&mut self, number: DeviceNumber, picker: Picker<'_>) -> Vec<UncheckedMessage> {
        let next = self.next_waiting(number, picker);
        let mailbox = &self.mailboxes[number];
        let is_unchecked = |entry: &Entry| {
            !mailbox.selection(picker.is_selective).is_some_and(|known| known.is_checked(entry.id))
        };
        let Some(next) = next.filter(is_unchecked) else { return Vec::new() };
        let from_next = next.id..=Id::from_u64(u64::MAX);
        let mut bytes = 0;
        (mailbox.candidates(picker.is_selective).first_entries_within(&from_next, CHECK_MESSAGES_MAX))
            .filter(|entry| entry.priority == next.priority && is_unchecked(entry))
            .filter_map(|entry| mailbox.queue.find(entry.id))
            .take_while(|entry| {
                bytes += u64::from(entry.length());
                entry.id == next.id || bytes <= CHECK_BYTES_MAX
            })
            .map(|entry| UncheckedMessage { id: entry.id, location: entry.location, bytes: entry.length() })
            .collect()
    }
}
