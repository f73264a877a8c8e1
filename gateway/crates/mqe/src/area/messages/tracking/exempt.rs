//! Accounts for the *exempt* copies, which do not count towards the limits of their devices and classes.
//!
//! A further copy of a version is exempt. It must not cost another message its place, and it cannot wait for free space, because its
//! rollout may end first, or its device may never have any. A version that supersedes such a copy is exempt too, unless it fits.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use store::Id;

use super::record::{CopyRef, Record};
use super::{NewRecord, Tracking};
use crate::area::common::DeviceNumber;
use crate::area::messages::totals::Usage;
use crate::area::registry::{Recipient, Registry};

/// The positions of a record's exempt copies, in ascending order. They are ranges, because a rollback or the end of a halt exempts most of a group.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ExemptPositions(Vec<Range<u32>>);

/// The usage of the pending exempt copies.
#[derive(Debug, Default)]
pub(super) struct ExemptUsage {
    by_device: BTreeMap<DeviceNumber, DeviceUsage>,
    by_class: BTreeMap<Option<usize>, Usage>,
}

#[derive(Debug, Clone, Copy, Default)]
struct DeviceUsage {
    class: Option<usize>,
    usage: Usage,
}

impl ExemptPositions {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, position: u32) -> bool {
        let index = self.0.partition_point(|range| range.end <= position);
        self.0.get(index).is_some_and(|range| range.contains(&position))
    }

    /// Adds a position, which must not be lower than any other.
    fn push(&mut self, position: u32) {
        match self.0.last_mut() {
            Some(last) if last.end >= position => last.end = position + 1,
            _ => self.0.push(position..position + 1),
        }
    }
}

impl ExemptUsage {
    pub(super) fn count(&mut self, number: DeviceNumber, length: u32, is_added: bool) {
        let change = if is_added { Usage::plus } else { Usage::minus };
        let device = self.by_device.entry(number).or_default();
        for sum in [&mut device.usage, self.by_class.entry(device.class).or_default()] {
            *sum = change(*sum, Usage::of_message(length));
        }
    }

    /// Counts a device's exempt copies for its class.
    pub(super) fn classify(&mut self, device: &Recipient) {
        let Some(own) = self.by_device.get_mut(&device.number) else { return };
        let old_class = std::mem::replace(&mut own.class, device.class());
        self.by_class.entry(old_class).and_modify(|sum| *sum = sum.minus(own.usage));
        let sum = self.by_class.entry(own.class).or_default();
        *sum = sum.plus(own.usage);
    }

    pub(super) fn forget_if_empty(&mut self, number: DeviceNumber) {
        if self.by_device.get(&number).is_some_and(|own| own.usage.messages == 0) {
            self.by_device.remove(&number);
        }
    }
}

impl Record {
    pub(super) fn is_exempt_at(&self, position: u32) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.exempt.contains(position))
    }

    /// Returns whether it is the record of a single message, which is exempt.
    pub(super) fn is_exempt(&self) -> bool {
        self.is_exempt_at(0)
    }

    pub(super) fn set_exempt(&mut self) {
        self.extras.get_or_insert_default().exempt.push(0);
    }
}

impl NewRecord {
    pub(crate) fn is_exempt(&self) -> bool {
        self.record.is_exempt()
    }

    pub(crate) fn set_exempt(&mut self) {
        self.record.set_exempt();
    }
}

impl Tracking {
    pub(crate) fn exempt_of(&self, number: DeviceNumber) -> Usage {
        self.records.exempt.by_device.get(&number).map(|own| own.usage).unwrap_or_default()
    }

    pub(crate) fn exempt_in_class(&self, class: Option<usize>) -> Usage {
        self.records.exempt.by_class.get(&class).copied().unwrap_or_default()
    }

    /// Returns whether a device's committed message is exempt.
    pub(crate) fn is_exempt(&self, number: DeviceNumber, id: Id) -> bool {
        let is_marked =
            |at: CopyRef| self.records.get(at.record).is_some_and(|it| it.is_exempt_at(at.position));
        self.records.exempt.by_device.contains_key(&number) && self.records.find(id).is_some_and(is_marked)
    }

    /// Makes the next copy of a record exempt.
    pub(super) fn exempt_next_copy(&mut self, record: Id) {
        if let Some(position) = self.records.get(record).map(|record| record.totals.next_position) {
            self.records.change_extras(record, |extras| extras.exempt.push(position));
        }
    }

    /// Counts all exempt copies for their devices' classes, after a start or a change of the classes.
    pub(crate) fn classify_exempt(&mut self, registry: &Registry) {
        let exempt = &mut self.records.exempt;
        let numbers = Vec::from_iter(exempt.by_device.keys().copied());
        for device in numbers.into_iter().filter_map(|number| registry.get(number)) {
            exempt.classify(device);
        }
    }
}
