//! Decides which messages a newer one replaces.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use mq_wire::QName;
use store::{Commit, Id};

use super::record::{CopyRef, CopyState, Origin, Record};
use crate::area::device::Flags;
use crate::area::{Area, matches};
use crate::digest;

/// A record with its id, which gives the order of arrival.
pub(super) type Ranked<'a> = (Id, &'a Record);

/// A device, with digests of a queue and a key. The records resolve collisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot {
    number: u32,
    queue: u32,
    key: u64,
}

impl Slot {
    pub(super) fn new(number: u32, record: &Record) -> Self {
        let key = record.key.as_ref().map_or(0, |key| digest(key.as_bytes()));
        Self { number, queue: digest(record.queue.trimmed()) as u32, key }
    }

    /// Returns the index range of this slot, or of all slots of its queue.
    pub(super) fn copies(self, any_key: bool) -> RangeInclusive<(Self, CopyRef)> {
        let (first, last) = if any_key { (0, u64::MAX) } else { (self.key, self.key) };
        (Self { key: first, ..self }, CopyRef::MIN)..=(Self { key: last, ..self }, CopyRef::MAX)
    }
}

/// Returns whether a message is certainly newer than another. If the order of arrival and the put times disagree, as
/// after a re-drive or with a wrong clock, neither is.
pub(super) fn is_newer((id, record): Ranked<'_>, (other_id, other): Ranked<'_>) -> bool {
    let has_times = record.put_at > 0 && other.put_at > 0;
    match if has_times { record.put_at.cmp(&other.put_at) } else { Ordering::Equal } {
        Ordering::Less => false,
        // A message that came by way of another store may arrive after newer ones.
        Ordering::Greater => id > other_id || other.origin != Origin::Local,
        Ordering::Equal => match record.origin {
            Origin::Local => id > other_id,
            Origin::Forwarded => id > other_id && other.origin != Origin::Local,
            Origin::Imported => false,
        },
    }
}

/// Returns whether two messages for a device are versions of the same data.
pub(super) fn are_versions(record: &Record, other: &Record, is_newest_only: bool) -> bool {
    record.queue == other.queue
        && !(record.is_partial || other.is_partial)
        && (is_newest_only || (record.key.is_some() && record.key == other.key))
}

impl Area {
    pub(super) fn is_newest_only(&self, number: u32, queue: &QName) -> bool {
        let rules = self.tracking.rules.as_ref().filter(|rules| !rules.newest_only.is_empty());
        let Some(rules) = rules else { return false };
        let Some(device) = self.devices.get(number).filter(|device| !device.name.is_class()) else {
            return false;
        };
        let class = self.classes().class_for(&device.name).map(|class| &class.name);
        rules
            .newest_only
            .iter()
            .any(|(name, pattern)| name.as_ref() == class && matches(pattern.as_bytes(), queue.trimmed()))
    }

    pub(super) fn is_replaceable(&self, number: u32, record: &Record) -> bool {
        !record.is_partial && (record.key.is_some() || self.is_newest_only(number, &record.queue))
    }

    /// Returns the outcome of a message that the device should no longer get.
    pub(super) fn obsolete_state(&self, number: u32, (id, record): Ranked<'_>) -> Option<CopyState> {
        if record.is_cancelled {
            return Some(CopyState::Cancelled);
        }
        let mut versions = self.versions(number, record).rev();
        versions.any(|(at, other)| is_newer((at.record, other), (id, record))).then_some(CopyState::Replaced)
    }

    /// Makes a new copy replaceable, and withdraws the older versions that are waiting.
    pub(super) fn replace_older(&mut self, number: u32, at: CopyRef, commit: &mut Commit) {
        let Some(record) = self.tracking.records.get(at.record) else { return };
        let slot = Slot::new(number, record);
        for (slot, older) in Vec::from_iter(self.older_versions(number, (at.record, record))) {
            if !self.withdraw_copy(older, CopyState::Replaced, commit).is_pending() {
                self.tracking.records.replaceable.remove(&(slot, older));
            }
        }
        self.tracking.records.replaceable.insert((slot, at));
    }

    /// Withdraws those of a device's waiting messages that were cancelled or replaced while it could not be done.
    pub(in crate::area) fn withdraw_obsolete(&mut self, number: u32, ids: &[Id], commit: &mut Commit) {
        for id in ids {
            if let Some(at) = self.tracking.records.find(*id)
                && self.tracking.records.copy(at).is_some_and(|(_, copy)| copy.number == number)
                && let Some(record) = self.tracking.records.get(at.record)
                && let Some(state) = self.obsolete_state(number, (at.record, record))
            {
                self.withdraw_copy(at, state, commit);
            }
        }
        self.tracking.save(self.history.now_ms, commit);
    }

    pub(super) fn older_versions(
        &self,
        number: u32,
        new: Ranked<'_>,
    ) -> impl Iterator<Item = (Slot, CopyRef)> {
        let older = self.versions(number, new.1).filter(move |(at, other)| is_newer(new, (at.record, other)));
        older.map(move |(at, other)| (Slot::new(number, other), at))
    }

    /// Returns a device's other versions of a message. During a move it returns none, because none can be withdrawn.
    fn versions(&self, number: u32, record: &Record) -> impl DoubleEndedIterator<Item = (CopyRef, &Record)> {
        let (records, any_key) = (&self.tracking.records, self.is_newest_only(number, &record.queue));
        let is_served = || self.devices.get(number).is_some_and(|device| !device.flags.contains(Flags::HELD));
        let range = ((any_key || record.key.is_some()) && is_served())
            .then(|| Slot::new(number, record).copies(any_key));
        let indexed = range.into_iter().flat_map(|range| records.replaceable.range(range));
        let found = indexed.filter_map(|(_, at)| Some((*at, records.get(at.record)?)));
        found.filter(move |(_, other)| are_versions(record, other, any_key))
    }
}
