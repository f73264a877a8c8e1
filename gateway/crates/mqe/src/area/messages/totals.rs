//! The running totals of the messages. Only the methods in this file change them.

use std::collections::BTreeMap;

use super::Messages;
use super::queue::Entry;
use crate::DeviceMessage;
use crate::area::common::DeviceNumber;
use crate::area::registry::{Kind, Recipient, Registry};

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
    pub(super) fn of_message(length: u32) -> Self {
        Self { devices: 0, messages: 1, bytes: length.into() }
    }

    pub(crate) fn of_entries(entries: impl IntoIterator<Item = Entry>) -> Self {
        entries.into_iter().fold(Self::default(), |sum, entry| sum.plus(Self::of_message(entry.length())))
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    pub(super) fn minus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Adds what a message needs in the device store.
    #[doc(hidden)]
    pub fn with_message(self, message: &DeviceMessage) -> Self {
        let bytes = (message.envelope().len() + message.payload.len()) as u64;
        Self { messages: self.messages + 1, bytes: self.bytes + bytes, ..self }
    }

    fn combine(self, other: Self, change: fn(u64, u64) -> u64) -> Self {
        Self {
            devices: change(self.devices, other.devices),
            messages: change(self.messages, other.messages),
            bytes: change(self.bytes, other.bytes),
        }
    }
}

/// The recipients whose messages are summed together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Category {
    /// The devices of the class with this index, or those without a class.
    Class(Option<usize>),
    Groups,
    Parked,
}

impl Category {
    pub(super) fn of(recipient: &Recipient) -> Self {
        match recipient.kind {
            Kind::Device(_) => Self::Class(recipient.class()),
            Kind::Group => Self::Groups,
            Kind::Parked => Self::Parked,
        }
    }
}

/// A message counts from its admission until it ends, whether or not its entry is in memory. The size of one that is being
/// purged counts only in [`Self::bytes`].
#[derive(Debug, Default)]
pub(crate) struct Totals {
    all: Usage,
    by_category: BTreeMap<Category, Usage>,
    /// The part of each category that belongs to devices which are moving or have moved.
    in_transit: BTreeMap<Category, Usage>,
    purging_bytes: u64,
    /// The store's last measurement of the devices' messages, plus what they have added to it since.
    stored_bytes: Option<u64>,
}

impl Totals {
    pub(crate) fn all(&self) -> Usage {
        self.all
    }

    pub(crate) fn of(&self, category: Category) -> Usage {
        self.by_category.get(&category).copied().unwrap_or_default()
    }

    /// Returns the total size of all messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.all.bytes + self.purging_bytes
    }

    /// Returns the usage for the gateway-wide limit.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.bytes().min(self.stored_bytes())
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.stored_bytes.unwrap_or(self.bytes())
    }

    pub(super) fn in_transit(&self, category: Category) -> Usage {
        self.in_transit.get(&category).copied().unwrap_or_default()
    }

    pub(super) fn all_in_transit(&self) -> Usage {
        self.in_transit.values().copied().fold(Usage::default(), Usage::plus)
    }

    fn change(&mut self, owner: &Recipient, usage: Usage, change: fn(Usage, Usage) -> Usage) {
        self.change_category(Category::of(owner), usage, change);
        if owner.is_held() {
            self.change_in_transit(owner, usage, change);
        }
    }

    fn change_in_transit(&mut self, owner: &Recipient, usage: Usage, change: fn(Usage, Usage) -> Usage) {
        let sum = self.in_transit.entry(Category::of(owner)).or_default();
        *sum = change(*sum, usage);
    }

    fn change_category(&mut self, category: Category, usage: Usage, change: fn(Usage, Usage) -> Usage) {
        self.all = change(self.all, usage);
        let sum = self.by_category.entry(category).or_default();
        *sum = change(*sum, usage);
    }
}

impl Messages {
    pub(crate) fn limit_stored_bytes(&mut self, bytes: u64) {
        // Held and current messages have a limit of their own, and spares count towards none.
        self.totals.stored_bytes =
            Some(bytes.saturating_sub(self.tracking.kept_bytes() + self.tracking.spare_bytes()));
    }

    /// Sums the messages by category again, after the classes have changed.
    pub(crate) fn reclassify_all(&mut self, registry: &Registry) {
        self.totals.all = Usage::default();
        self.totals.by_category.clear();
        self.totals.in_transit.clear();
        self.tracking.classify_exempt(registry);
        for recipient in registry.iter() {
            self.totals.change(recipient, self.usage(recipient.number), Usage::plus);
        }
    }

    /// Returns the usage of one recipient.
    pub(crate) fn usage(&self, number: DeviceNumber) -> Usage {
        let mailbox = &self.mailboxes[number];
        let messages = mailbox.message_count() + mailbox.purging_count() + self.offloaded.count(number);
        Usage { devices: 0, messages: messages as u64, bytes: mailbox.bytes }
    }

    /// Counts messages that enter. Only `new_bytes` of them were not stored already.
    pub(super) fn add_usage(&mut self, owner: &Recipient, usage: Usage, new_bytes: u64) {
        if new_bytes > 0 {
            self.totals.stored_bytes = Some(self.totals.stored_bytes().saturating_add(new_bytes));
        }
        self.totals.change(owner, usage, Usage::plus);
        self.mailboxes[owner.number].bytes += usage.bytes;
    }

    pub(super) fn subtract_usage(&mut self, owner: &Recipient, usage: Usage) {
        self.totals.change(owner, usage, Usage::minus);
        self.mailboxes[owner.number].bytes -= usage.bytes;
    }

    /// Stops counting the size of messages towards their owner's limits, because they are being purged.
    pub(super) fn begin_purging(&mut self, owner: &Recipient, bytes: u64) {
        self.subtract_usage(owner, Usage { bytes, ..Usage::default() });
        self.totals.purging_bytes += bytes;
    }

    /// Reverses [`Self::begin_purging`] for a message that leaves its purge.
    pub(super) fn end_purging(&mut self, owner: &Recipient, bytes: u64) {
        self.add_usage(owner, Usage { bytes, ..Usage::default() }, 0);
        self.totals.purging_bytes -= bytes;
    }

    /// Counts parked messages for the recipient that their name has become.
    pub(super) fn reclassify_parked(&mut self, recipient: &Recipient) {
        let usage = self.usage(recipient.number);
        self.totals.change_category(Category::Parked, usage, Usage::minus);
        self.totals.change(recipient, usage, Usage::plus);
    }

    /// Counts the messages of a device that a move has just begun or ceased to hold.
    pub(crate) fn reclassify_moving(&mut self, device: &Recipient) {
        let change = if device.is_held() { Usage::plus } else { Usage::minus };
        self.totals.change_in_transit(device, self.usage(device.number), change);
    }
}
