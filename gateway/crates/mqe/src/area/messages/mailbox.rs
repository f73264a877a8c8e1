//! The messages of one recipient. The part that every recipient has is small. State that only a connected or unsettled
//! device needs is allocated separately.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Instant;

use bytes::BufMut;
use mq_wire::Reason;
use store::{Id, Position};

use super::counters::{Counters, Counts};
use super::purge::PendingPurge;
use super::queue::{Entry, SubQueue};
use super::selection::Selection;
use crate::DecodeError;
use crate::wire::Cursor;

/// The due time of a mailbox that has no expiring messages.
pub(super) const NEVER: u32 = u32::MAX;
/// The priority value that marks an exception in a stored delivery mark: a message that was never sent.
const EXCEPT: u8 = 0xFF;
/// The length of the longest queue that is searched for parts, which is done repeatedly.
const SEARCHED_MAX: usize = 1_000;

#[derive(Debug)]
pub(crate) struct Mailbox {
    pub(crate) queue: SubQueue,
    /// The total size of the messages, except those that are being purged.
    pub(crate) bytes: u64,
    pub(crate) counts: Counts,
    /// The number of messages in open units.
    pub(crate) uncommitted: u32,
    /// When the expiry sweep next visits the mailbox, in seconds since the Unix epoch.
    pub(super) sweep_due_s: u32,
    pub(super) active: Option<Box<ActiveState>>,
}

/// The state that only a connected or unsettled device needs.
#[derive(Debug, Default)]
pub(super) struct ActiveState {
    pub(super) in_doubt: BTreeMap<Id, InDoubtMessage>,
    pub(super) delivery_mark: DeliveryMark,
    pub(super) tombstones: BTreeSet<Id>,
    pub(super) purge: Option<Box<PendingPurge>>,
    /// The messages that the subscriptions of an MQTT connection may match.
    pub(super) selection: Option<Box<Selection>>,
    /// While the device is connected, the journal position of its most recent change.
    pub(super) last_change: Option<Position>,
}

/// A message that was sent to the device and is not settled yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InDoubtMessage {
    pub(crate) entry: Entry,
    /// When the message was last sent, or `None` if no resend timer is running, as after a restart.
    pub(crate) sent_at: Option<Instant>,
    /// When the message reaches the in-doubt age limit and is forcibly removed.
    pub(crate) deadline: Option<Instant>,
    /// The reason, if the device has rejected the message and it is not on the dead-letter queue yet.
    pub(crate) reject_reason: Option<Reason>,
}

/// The delivery mark: for each priority, the highest order key sent since the last RESUME, plus the time of
/// the last delivery (exactly-once.md#gateway-to-device).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct DeliveryMark {
    pub(crate) last_delivery_ms: u64,
    pub(super) highest_by_priority: Vec<(u8, u64)>,
    /// Messages below the delivery mark that were never sent, because their transaction committed after a
    /// newer message was sent.
    pub(super) unsent_ids: BTreeSet<Id>,
}

impl DeliveryMark {
    fn covers(&self, priority: u8, id: Id) -> bool {
        let below = self.highest_by_priority.iter().any(|(p, order)| *p == priority && id.as_u64() <= *order);
        below && !self.unsent_ids.contains(&id)
    }

    /// Raises the mark to cover a message. Returns whether the mark changed.
    pub(super) fn raise(&mut self, priority: u8, id: Id) -> bool {
        let order = id.as_u64();
        let excepted = self.unsent_ids.remove(&id);
        match self.highest_by_priority.iter_mut().find(|(p, _)| *p == priority) {
            Some((_, highest)) if *highest >= order => excepted,
            Some((_, highest)) => {
                *highest = order;
                true
            }
            None => {
                self.highest_by_priority.push((priority, order));
                true
            }
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + 9 * (self.highest_by_priority.len() + self.unsent_ids.len()));
        out.put_u64(self.last_delivery_ms);
        for (priority, order) in &self.highest_by_priority {
            out.put_u8(*priority);
            out.put_u64(*order);
        }
        for id in &self.unsent_ids {
            out.put_u8(EXCEPT);
            out.put_u64(id.as_u64());
        }
        out
    }

    pub(crate) fn from_bytes(value: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "in-doubt mark";
        let mut cursor = Cursor::new(value);
        let mut mark = Self { last_delivery_ms: cursor.u64(WHAT)?, ..Self::default() };
        while cursor.remaining() > 0 {
            match (cursor.u8(WHAT)?, cursor.u64(WHAT)?) {
                (EXCEPT, id) => drop(mark.unsent_ids.insert(Id::from_u64(id))),
                order => mark.highest_by_priority.push(order),
            }
        }
        Ok(mark)
    }
}

impl Default for Mailbox {
    fn default() -> Self {
        Self {
            queue: SubQueue::default(),
            bytes: 0,
            counts: Counts::default(),
            uncommitted: 0,
            sweep_due_s: NEVER,
            active: None,
        }
    }
}

impl Mailbox {
    /// Returns the in-doubt messages, by id.
    pub(crate) fn in_doubt(&self) -> impl DoubleEndedIterator<Item = &InDoubtMessage> {
        self.active.iter().flat_map(|active| active.in_doubt.values())
    }

    /// An entry does not tell a part from a message that requests a report.
    pub(crate) fn may_have_parts(&self) -> bool {
        let mut entries = self.in_doubt().map(|doubt| doubt.entry).chain(self.queue.iter());
        self.uncommitted > 0
            || self.queue.len() > SEARCHED_MAX
            || entries.any(|entry| entry.requests_report())
    }

    pub(crate) fn in_doubt_count(&self) -> usize {
        self.active.as_ref().map_or(0, |active| active.in_doubt.len())
    }

    pub(crate) fn doubt(&self, id: Id) -> Option<&InDoubtMessage> {
        self.active.as_ref()?.in_doubt.get(&id)
    }

    /// Returns whether a message was sent to the device and is neither confirmed nor rejected.
    pub(crate) fn is_unsettled(&self, id: Id) -> bool {
        self.doubt(id).is_some_and(|doubt| doubt.reject_reason.is_none())
    }

    pub(crate) fn tombstones(&self) -> impl Iterator<Item = Id> {
        self.active.iter().flat_map(|active| &active.tombstones).copied()
    }

    pub(crate) fn last_delivery_ms(&self) -> u64 {
        self.active.as_ref().map_or(0, |active| active.delivery_mark.last_delivery_ms)
    }

    /// Returns the position that must be durable before a response such as "already gone" or "none" is sent to the device
    /// (exactly-once.md#general-rules).
    pub(crate) fn last_change(&self) -> Position {
        self.active.as_ref().and_then(|active| active.last_change).unwrap_or_default()
    }

    /// Returns the number of messages that are waiting, in doubt or in open units.
    pub(crate) fn message_count(&self) -> usize {
        self.queue.len() + self.in_doubt_count() + self.uncommitted as usize
    }

    /// Returns the number of invisible messages that a purge has yet to delete.
    pub(crate) fn purging_count(&self) -> usize {
        self.purge().map_or(0, PendingPurge::len)
    }

    pub(crate) fn is_being_purged(&self, id: Id) -> bool {
        self.purge().is_some_and(|purge| purge.covers(id))
    }

    /// Finds a message that is waiting, or that a purge has yet to delete.
    pub(crate) fn find(&self, id: Id) -> Option<Entry> {
        self.queue.find(id).or_else(|| self.purge()?.remaining.iter().find_map(|queue| queue.find(id)))
    }

    /// Returns the device's counters, given that `offloaded` of its messages are offloaded.
    pub(crate) fn counters(&self, offloaded: usize) -> Counters {
        self.counts.get().with_accepted(
            (self.queue.len() + self.in_doubt_count() + self.purging_count() + offloaded) as u64,
        )
    }

    /// Returns the id of the newest waiting or in-doubt message, or 0 if there is none.
    pub(crate) fn newest_id(&self) -> Id {
        let in_doubt = self.in_doubt().next_back().map(|doubt| doubt.entry.id);
        self.queue.last_id().max(in_doubt).unwrap_or(Id::from_u64(0))
    }

    /// Returns up to `max` of the oldest waiting or in-doubt messages within `ids`, in id order.
    pub(crate) fn oldest_entries(&self, ids: &RangeInclusive<Id>, max: usize) -> Vec<Entry> {
        let in_doubt = self.active.iter().flat_map(|active| active.in_doubt.range(ids.start()..));
        let in_doubt =
            in_doubt.take_while(|(id, _)| ids.contains(id)).take(max).map(|(_, doubt)| doubt.entry);
        let mut entries: Vec<Entry> = in_doubt.chain(self.queue.first_entries_within(ids, max)).collect();
        entries.sort_unstable_by_key(|entry| entry.id);
        entries.truncate(max);
        entries
    }

    /// Returns the active state, allocating it if necessary.
    pub(super) fn active(&mut self) -> &mut ActiveState {
        self.active.get_or_insert_default()
    }

    pub(super) fn doubt_mut(&mut self, id: Id) -> Option<&mut InDoubtMessage> {
        self.active.as_mut()?.in_doubt.get_mut(&id)
    }

    pub(super) fn purge(&self) -> Option<&PendingPurge> {
        self.active.as_ref()?.purge.as_deref()
    }

    /// Returns whether the delivery mark covers a message, so that the device may have been sent it.
    pub(super) fn is_marked(&self, entry: &Entry) -> bool {
        self.active.as_ref().is_some_and(|active| active.delivery_mark.covers(entry.priority, entry.id))
    }

    /// Lists the waiting messages that the delivery mark would pass on its way to `entry` as never sent, up to `max` in all.
    pub(super) fn except_passed(&mut self, entry: &Entry, max: usize) {
        let mark = &mut self.active.get_or_insert_default().delivery_mark;
        let highest = mark.highest_by_priority.iter().find(|(priority, _)| *priority == entry.priority);
        let passed = Id::from_u64(highest.map_or(0, |(_, highest)| highest + 1))..=entry.id;
        let unsent = self.queue.first_entries_within(&passed, max.saturating_sub(mark.unsent_ids.len()));
        mark.unsent_ids
            .extend(unsent.filter(|unsent| unsent.priority == entry.priority).map(|unsent| unsent.id));
    }

    pub(crate) fn is_unused(&self) -> bool {
        self.message_count() == 0
            && self.bytes == 0
            && self.active.is_none()
            && self.sweep_due_s == NEVER
            && self.counts.get() == Counters::default()
    }

    /// Frees the active state if it is empty. Returns whether the delivery mark is obsolete, because the device is
    /// disconnected and has nothing in doubt.
    pub(super) fn shrink_if_idle(&mut self) -> bool {
        let Some(active) = self.active.as_deref() else { return false };
        let is_idle = active.in_doubt.is_empty() && active.last_change.is_none();
        let has_mark = !active.delivery_mark.highest_by_priority.is_empty();
        if is_idle && !has_mark && active.tombstones.is_empty() && active.purge.is_none() {
            self.active = None;
        }
        is_idle && has_mark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_mailbox_is_small() {
        assert_eq!(size_of::<Mailbox>(), 48);
    }
}
