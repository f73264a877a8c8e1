//! Selective delivery, for an MQTT connection whose subscriptions may match only some of its messages
//! (exactly-once.md#subscriptions).
//!
//! The index does not know a message's topic. The caller therefore reads the [`Area::unchecked_messages`] and
//! reports which of them match. Nothing is stored for that, so an unmatched message is never in doubt.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use store::{Id, Location};

use super::Area;
use super::device::Device;
use super::queue::{Entry, SubQueue};
use crate::{ConnId, DeviceName};

/// The limits on the messages that a connection checks at a time.
const CHECK_MESSAGES_MAX: usize = 128;
const CHECK_BYTES_MAX: u64 = 256 << 10;
/// The number of unmatched messages per device whose topics are kept for the operator.
const EXAMPLES_MAX: usize = 10;

/// The messages that one connection may be sent.
#[derive(Debug, Default)]
pub(super) struct Selection {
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
    pub(super) fn add(&mut self, entry: Entry, queue: &SubQueue) {
        if self.candidates.len() > 2 * queue.len() + CHECK_MESSAGES_MAX {
            // Most candidates have expired or been replaced while the connection took nothing.
            *self = Self::of_all(queue);
        } else if self.candidates.find(entry.id).is_none() {
            self.candidates.insert(entry);
        }
    }

    /// Removes a candidate, and returns its QoS if it matched.
    pub(super) fn remove(&mut self, id: Id) -> Option<u8> {
        self.candidates.remove(id);
        self.matched.remove(&id)
    }

    pub(super) fn is_checked(&self, id: Id) -> bool {
        self.matched.contains_key(&id)
    }
}

impl Device {
    pub(super) fn selection(&self) -> Option<&Selection> {
        self.link()?.selection.as_deref()
    }

    pub(super) fn selection_mut(&mut self) -> Option<&mut Selection> {
        self.link_mut()?.selection.as_deref_mut()
    }

    /// Returns the messages among which the receiving connection's next one is.
    pub(super) fn candidates(&self) -> &SubQueue {
        self.selection().map_or(&self.queue, |selection| &selection.candidates)
    }

    /// Like [`SubQueue::next`], but skips the messages that no subscription matches.
    pub(super) fn next_candidate(
        &mut self,
        ahead: &[RangeInclusive<Id>],
        is_skipped: impl Fn(Id) -> bool,
    ) -> Option<Entry> {
        loop {
            let next = self.candidates().next(ahead, &is_skipped)?;
            if self.selection().is_none() {
                return Some(next);
            }
            // Only the queue has the current location.
            match self.queue.find(next.id) {
                Some(entry) => return Some(entry),
                None => _ = self.selection_mut()?.remove(next.id),
            }
        }
    }
}

/// A connection's report on which messages its subscriptions match.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SelectionUpdate {
    /// If set, earlier results are discarded. The value is whether messages need checking from now on.
    pub restart: Option<bool>,
    /// The matching messages, each with its QoS.
    pub matched: Vec<(Id, u8)>,
    /// The other messages, each with its topic.
    pub unmatched: Vec<(Id, String)>,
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

/// The waiting messages that no subscription matched.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct UnmatchedMessages<'a> {
    /// Their number, which is known only while the device is connected.
    pub count: Option<usize>,
    /// The latest of them, each with its topic.
    pub examples: Vec<&'a (Id, String)>,
}

impl Area {
    /// Applies a connection's report. The connection must request messages afterwards.
    #[doc(hidden)]
    pub fn update_selection(&mut self, conn: ConnId, update: SelectionUpdate) {
        let Some(&number) = self.links.get(&conn) else { return };
        let Some((session, device)) =
            self.hosted_sessions.sessions.get_mut(&number).zip(self.devices.get_mut(number))
        else {
            return;
        };
        let new = update.restart.map(|is_on| is_on.then(|| Box::new(Selection::of_all(&device.queue))));
        let Some(link) = device.link_for_mut(conn) else { return };
        if let Some(new) = new {
            (link.selection, session.unmatched) = (new, Vec::new());
        }
        let Some(Selection { candidates, matched }) = link.selection.as_deref_mut() else { return };
        matched.extend(update.matched.into_iter().filter(|(id, _)| candidates.find(*id).is_some()));
        for example in update.unmatched.into_iter().filter(|(id, _)| candidates.remove(*id).is_some()) {
            session.unmatched.retain(|(id, _)| *id != example.0);
            if session.unmatched.len() == EXAMPLES_MAX {
                session.unmatched.remove(0);
            }
            session.unmatched.push(example);
        }
    }

    /// Returns the messages that a connection must check before it can be sent more. With `is_opening`, returns
    /// the first waiting messages, for a connection that has not turned checking on yet.
    #[doc(hidden)]
    pub fn unchecked_messages(&mut self, conn: ConnId, is_opening: bool) -> Vec<UncheckedMessage> {
        let device = self.links.get(&conn).and_then(|number| self.devices.get_mut(*number));
        let Some(device) = device.filter(|device| {
            device.link().is_some_and(|link| link.conn == conn && (is_opening || link.selection.is_some()))
        }) else {
            return Vec::new();
        };
        let (number, ahead) = (device.number, self.moves.transferred_ids(device.number));
        let next = device.next_candidate(ahead, |id| self.delays.contains(number, id));
        let is_unchecked =
            |entry: &Entry| !device.selection().is_some_and(|known| known.is_checked(entry.id));
        let Some(next) = next.filter(is_unchecked) else { return Vec::new() };
        let (from_next, mut bytes) = (next.id..=Id::from_u64(u64::MAX), 0);
        (device.candidates().first_entries_within(&from_next, CHECK_MESSAGES_MAX))
            .filter(|entry| entry.priority == next.priority && is_unchecked(entry))
            .filter_map(|entry| device.queue.find(entry.id))
            .take_while(|entry| {
                bytes += u64::from(entry.length());
                entry.id == next.id || bytes <= CHECK_BYTES_MAX
            })
            .map(|entry| UncheckedMessage { id: entry.id, location: entry.location, bytes: entry.length() })
            .collect()
    }

    /// Returns the waiting messages that the device's current or last MQTT connection had no subscription for.
    #[doc(hidden)]
    pub fn unmatched_messages(&self, device: &DeviceName) -> Option<UnmatchedMessages<'_>> {
        let device = self.devices.get(self.number(device).ok()?)?;
        let count = device.selection().map(|Selection { candidates, .. }| {
            device.queue.iter().filter(|entry| candidates.find(entry.id).is_none()).count()
        });
        let may_be_waiting = |id: Id| {
            let first_offloaded = self.offloaded.first_id(device.number);
            device.queue.find(id).is_some()
                || (first_offloaded.is_some_and(|first| first <= id) && !self.tracking.is_withdrawn(id))
        };
        let examples = self.hosted_sessions.sessions.get(&device.number)?.unmatched.iter();
        let examples: Vec<_> = examples.filter(|(id, _)| may_be_waiting(*id)).collect();
        (count.unwrap_or(examples.len()) > 0).then_some(UnmatchedMessages { count, examples })
    }
}
