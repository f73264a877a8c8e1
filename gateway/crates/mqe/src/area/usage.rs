//! Tracks the number and total size of the messages in each class.
//!
//! Many code paths add and remove messages, but each borrows its device from `Devices`, so the totals are
//! maintained only there. A device is subtracted from the totals when it is borrowed mutably, and added back
//! when the next device is borrowed.

use super::Classes;
use super::device::{Device, Flags};
use crate::DeviceName;

/// The combined usage of a set of devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// The number of devices, excluding those that have moved or are being moved.
    pub devices: u64,
    /// The number of messages, in any state.
    pub messages: u64,
    /// The total size of the messages.
    pub bytes: u64,
}

impl Usage {
    pub(super) fn add_message(&mut self, length: u32) {
        self.messages += 1;
        self.bytes += u64::from(length);
    }

    fn for_device(device: &Device) -> Self {
        let messages = (device.message_count() + device.purging_count()) as u64;
        Self {
            devices: u64::from(device.is_known() && !device.flags.contains(Flags::HELD)),
            messages,
            bytes: device.bytes,
        }
    }

    pub(super) fn combine(self, other: Self, change: fn(u64, u64) -> u64) -> Self {
        Self {
            devices: change(self.devices, other.devices),
            messages: change(self.messages, other.messages),
            bytes: change(self.bytes, other.bytes),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct UsageTotals {
    classes: Classes,
    by_class: Vec<Usage>,
    total: Usage,
}

impl UsageTotals {
    pub(super) fn new(classes: &Classes) -> Self {
        Self {
            classes: classes.clone(),
            by_class: vec![Usage::default(); classes.named.len()],
            total: Usage::default(),
        }
    }

    pub(super) fn add(&mut self, device: &Device) {
        self.change(self.class_of(device), Usage::for_device(device), u64::saturating_add);
    }

    pub(super) fn subtract(&mut self, device: &Device) {
        self.change(self.class_of(device), Usage::for_device(device), u64::saturating_sub);
    }

    /// Adds a device's offloaded messages, which still count although they are not in its queue.
    pub(super) fn add_offloaded(&mut self, device: &DeviceName, messages: usize) {
        let usage = Usage { messages: messages as u64, ..Usage::default() };
        self.change(self.classes.index_of(device), usage, u64::saturating_add);
    }

    /// Subtracts offloaded messages that were loaded back into the device's queue.
    pub(super) fn subtract_offloaded(&mut self, device: &DeviceName, messages: usize) {
        let usage = Usage { messages: messages as u64, ..Usage::default() };
        self.change(self.classes.index_of(device), usage, u64::saturating_sub);
    }

    /// Returns the usage of one class, or of all devices, including the currently borrowed device.
    pub(super) fn get(&self, class: Option<usize>, borrowed: Option<&Device>) -> Usage {
        let sum = class.map_or(self.total, |class| self.by_class[class]);
        let borrowed = borrowed.filter(|device| class.is_none() || class == self.class_of(device));
        sum.combine(borrowed.map(Usage::for_device).unwrap_or_default(), u64::saturating_add)
    }

    /// Returns the index of a device's class. Parked messages do not count against a class, even if the name
    /// matches.
    fn class_of(&self, device: &Device) -> Option<usize> {
        self.classes.index_of(&device.name).filter(|_| device.is_known())
    }

    fn change(&mut self, class: Option<usize>, usage: Usage, change: fn(u64, u64) -> u64) {
        self.total = self.total.combine(usage, change);
        if let Some(class) = class {
            self.by_class[class] = self.by_class[class].combine(usage, change);
        }
    }
}
