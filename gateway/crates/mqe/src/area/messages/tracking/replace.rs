//! Finds a device's other versions of a message, and reports a put that arrives after a later one.

use std::ops::RangeInclusive;

use mq_wire::{MsgId, QName};
use serde::{Deserialize, Serialize};
use store::Id;

use super::Tracking;
use super::rank::{Ranked, arrival, is_newer};
use super::record::{CopyRef, Record};
use crate::area::common::{DeviceNumber, SenderMistake, matches};
use crate::area::messages::Messages;
use crate::area::registry::Recipient;
use crate::digest;

/// A device, with digests of a queue and a key. The records resolve collisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    number: DeviceNumber,
    queue: u32,
    key: u64,
}

/// A part of the index of replaceable copies.
pub(super) type SlotRange = RangeInclusive<(Slot, CopyRef)>;

/// The digests of a queue and a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Key(u32, u64);

impl Key {
    /// Returns the range of this key, or of all keys of its queue.
    pub(super) fn range(self, any_key: bool) -> (Self, Self) {
        if any_key { (Self(self.0, 0), Self(self.0, u64::MAX)) } else { (self, self) }
    }
}

impl Slot {
    pub(super) fn new(number: DeviceNumber, record: &Record) -> Self {
        let key = record.key.as_ref().map_or(0, |key| digest(key.as_bytes()));
        Self { number, queue: digest(record.queue.trimmed()) as u32, key }
    }

    pub(super) fn with_key(number: DeviceNumber, Key(queue, key): Key) -> Self {
        Self { number, queue, key }
    }

    pub(super) fn key(self) -> Key {
        Key(self.queue, self.key)
    }

    /// Returns the index range of all of a device's slots.
    pub(super) fn all_of(number: DeviceNumber) -> SlotRange {
        let [first, last] = [Key(0, 0), Key(u32::MAX, u64::MAX)].map(|key| Self::with_key(number, key));
        (first, CopyRef::MIN)..=(last, CopyRef::MAX)
    }

    /// Returns the index range of this slot, or of all slots of its queue.
    pub(super) fn copies(self, any_key: bool) -> SlotRange {
        let (first, last) = self.key().range(any_key);
        (Self::with_key(self.number, first), CopyRef::MIN)..=(Self::with_key(self.number, last), CopyRef::MAX)
    }
}

/// Returns whether two messages for a device are versions of the same data.
pub(super) fn are_versions(record: &Record, other: &Record, is_newest_only: bool) -> bool {
    record.queue == other.queue
        && !(record.is_partial || other.is_partial)
        && (is_newest_only || (record.key.is_some() && record.key == other.key))
}

impl Tracking {
    pub(super) fn note_outranked(&mut self, msg_id: MsgId, by: MsgId) {
        if self.outranked.is_none_or(|(last, _)| last != msg_id) {
            self.outranked = Some((msg_id, by));
            self.is_outranked_reported = false;
        }
    }
}

impl Messages {
    pub(super) fn is_newest_only(&self, to: &Recipient, queue: &QName) -> bool {
        let class = to.matching_class().map(|at| &self.settings.classes.named[at].name);
        let mut rules = self.tracking.rules.iter().flat_map(|rules| &rules.newest_only);
        !to.is_group()
            && rules
                .any(|(name, pattern)| name.as_ref() == class && matches(pattern.as_bytes(), queue.trimmed()))
    }

    pub(super) fn is_replaceable(&self, to: &Recipient, record: &Record) -> bool {
        !record.is_partial && (record.key.is_some() || self.is_newest_only(to, &record.queue))
    }

    /// Reports a version that a device does not get because of one that was there when it arrived, as after a put by a slow clock.
    pub(crate) fn note_if_outranked_on_arrival(&mut self, to: &Recipient, id: Id) {
        let Some(record) = self
            .tracking
            .records
            .get(id)
            .filter(|it| (it.is_copying || !it.address.is_class()) && it.has_known_arrival())
        else {
            return;
        };
        let is_cause = |(at, other): &(CopyRef, &Record)| {
            at.record <= arrival((id, record)) && other.put_time().compare(record.put_time()).is_gt()
        };
        let cause = self.versions(to, record).find(is_cause).map(|(_, other)| other.msg_id);
        if let Some(by) = cause {
            self.tracking.note_outranked(record.msg_id, by);
        }
    }

    pub(crate) fn take_outranked(&mut self) -> Option<SenderMistake> {
        let is_new = !std::mem::replace(&mut self.tracking.is_outranked_reported, true);
        let (msg_id, by) = self.tracking.outranked.filter(|_| is_new)?;
        Some(SenderMistake::Outranked { msg_id, by })
    }

    pub(super) fn older_versions(
        &self,
        to: &Recipient,
        new: Ranked<'_>,
    ) -> impl Iterator<Item = (Slot, CopyRef)> {
        let older = self.versions(to, new.1).filter(move |(at, other)| is_newer(new, (at.record, other)));
        older.map(|(at, other)| (Slot::new(to.number, other), at))
    }

    /// Returns a device's other versions of a message. During a move it returns none, because none can be withdrawn.
    pub(super) fn versions(
        &self,
        to: &Recipient,
        record: &Record,
    ) -> impl DoubleEndedIterator<Item = (CopyRef, &Record)> {
        (!to.is_held()).then(|| self.indexed_versions(to, record)).into_iter().flatten()
    }

    /// Like [`Self::versions`], also during a move.
    pub(super) fn indexed_versions(
        &self,
        to: &Recipient,
        record: &Record,
    ) -> impl DoubleEndedIterator<Item = (CopyRef, &Record)> {
        let records = &self.tracking.records;
        let any_key = self.is_newest_only(to, &record.queue);
        let has_versions = any_key || record.key.is_some();
        let range = has_versions.then(|| Slot::new(to.number, record).copies(any_key));
        let indexed = range.into_iter().flat_map(|range| records.replaceable.range(range));
        let found = indexed.filter_map(|(_, at)| Some((*at, records.get(at.record)?)));
        found.filter(move |(_, other)| are_versions(record, other, any_key))
    }
}
