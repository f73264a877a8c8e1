//! Accounts for the *repeats*: the copies that a rollout makes again after a halt, or because a device has asked.
//!
//! They do not count towards the limits of their devices and classes. They cannot wait for free space, because the rollout may end
//! first, and they must not cost another message its place. Each device has at most one for each rollout.

use std::collections::BTreeMap;

use super::record::Record;
use super::{NewRecord, Tracking};
use crate::area::common::DeviceNumber;
use crate::area::messages::totals::Usage;
use crate::area::registry::{Recipient, Registry};

/// The usage of the pending repeats.
#[derive(Debug, Default)]
pub(super) struct Repeats {
    by_device: BTreeMap<DeviceNumber, DeviceRepeats>,
    by_class: BTreeMap<Option<usize>, Usage>,
}

#[derive(Debug, Clone, Copy, Default)]
struct DeviceRepeats {
    class: Option<usize>,
    usage: Usage,
}

impl Repeats {
    pub(super) fn count(&mut self, number: DeviceNumber, length: u32, is_added: bool) {
        let change = if is_added { Usage::plus } else { Usage::minus };
        let device = self.by_device.entry(number).or_default();
        for sum in [&mut device.usage, self.by_class.entry(device.class).or_default()] {
            *sum = change(*sum, Usage::of_message(length));
        }
    }

    /// Counts a device's repeats for its class.
    pub(super) fn classify(&mut self, device: &Recipient) {
        let Some(repeats) = self.by_device.get_mut(&device.number) else { return };
        let old_class = std::mem::replace(&mut repeats.class, device.class());
        self.by_class.entry(old_class).and_modify(|sum| *sum = sum.minus(repeats.usage));
        let sum = self.by_class.entry(repeats.class).or_default();
        *sum = sum.plus(repeats.usage);
    }

    /// Forgets a device that has none left.
    pub(super) fn forget_if_empty(&mut self, number: DeviceNumber) {
        if self.by_device.get(&number).is_some_and(|repeats| repeats.usage.messages == 0) {
            self.by_device.remove(&number);
        }
    }
}

impl Record {
    pub(super) fn is_repeat(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_repeat)
    }
}

impl NewRecord {
    /// Returns whether it is the record of one device's repeat, which has been held or has moved here.
    pub(crate) fn is_repeat(&self) -> bool {
        self.record.is_repeat() && !self.record.is_copying
    }
}

impl Tracking {
    pub(crate) fn repeats_of(&self, number: DeviceNumber) -> Usage {
        self.records.repeats.by_device.get(&number).map(|repeats| repeats.usage).unwrap_or_default()
    }

    pub(crate) fn repeats_in_class(&self, class: Option<usize>) -> Usage {
        self.records.repeats.by_class.get(&class).copied().unwrap_or_default()
    }

    /// Counts all repeats for their devices' classes, after a start or a change of the classes.
    pub(crate) fn classify_repeats(&mut self, registry: &Registry) {
        let repeats = &mut self.records.repeats;
        let numbers = Vec::from_iter(repeats.by_device.keys().copied());
        for device in numbers.into_iter().filter_map(|number| registry.get(number)) {
            repeats.classify(device);
        }
    }
}
