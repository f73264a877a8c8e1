//! How many messages and bytes each class holds.
//!
//! Messages come and go in many places, but each of these borrows its device from `Devices`. So the sums are kept there, and
//! nowhere else: a device is taken out of them when it is lent for a change, and added again when the next one is.

use super::Classes;
use super::device::{Device, Flags};
use crate::DeviceName;

/// What some devices hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// How many they are, without those that are moved or under way.
    pub devices: u64,
    /// Their messages, in whatever state.
    pub messages: u64,
    /// The bytes of these.
    pub bytes: u64,
}

impl Usage {
    fn of(device: &Device) -> Self {
        let messages = (device.messages() + device.clearing()) as u64;
        Self {
            devices: u64::from(device.is_known() && !device.flags.is(Flags::HELD)),
            messages,
            bytes: device.bytes,
        }
    }

    fn with(self, other: Self, change: fn(u64, u64) -> u64) -> Self {
        Self {
            devices: change(self.devices, other.devices),
            messages: change(self.messages, other.messages),
            bytes: change(self.bytes, other.bytes),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Sums {
    classes: Classes,
    by_class: Vec<Usage>,
    total: Usage,
}

impl Sums {
    pub(super) fn new(classes: &Classes) -> Self {
        Self {
            classes: classes.clone(),
            by_class: vec![Usage::default(); classes.named.len()],
            total: Usage::default(),
        }
    }

    pub(super) fn add(&mut self, device: &Device) {
        self.change(self.class_of(device), Usage::of(device), u64::saturating_add);
    }

    pub(super) fn take(&mut self, device: &Device) {
        self.change(self.class_of(device), Usage::of(device), u64::saturating_sub);
    }

    /// Entries of a device have left memory, and count although the device does not show them.
    pub(super) fn evicted(&mut self, device: &DeviceName, messages: usize) {
        let usage = Usage { messages: messages as u64, ..Usage::default() };
        self.change(self.classes.index_of(device), usage, u64::saturating_add);
    }

    /// They are with the device again.
    pub(super) fn loaded(&mut self, device: &DeviceName, messages: usize) {
        let usage = Usage { messages: messages as u64, ..Usage::default() };
        self.change(self.classes.index_of(device), usage, u64::saturating_sub);
    }

    /// Of a class, or of all, with the device that is lent.
    pub(super) fn get(&self, class: Option<usize>, lent: Option<&Device>) -> Usage {
        let sum = class.map_or(self.total, |class| self.by_class[class]);
        let lent = lent.filter(|device| class.is_none() || class == self.class_of(device));
        sum.with(lent.map(Usage::of).unwrap_or_default(), u64::saturating_add)
    }

    /// What is parked for names that only look like members takes no room from a class.
    fn class_of(&self, device: &Device) -> Option<usize> {
        self.classes.index_of(&device.name).filter(|_| device.is_known())
    }

    fn change(&mut self, class: Option<usize>, usage: Usage, change: fn(u64, u64) -> u64) {
        self.total = self.total.with(usage, change);
        if let Some(class) = class {
            self.by_class[class] = self.by_class[class].with(usage, change);
        }
    }
}
