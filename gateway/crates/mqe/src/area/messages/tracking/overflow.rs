//! Accounts for the due messages that a member has stored beyond its limits.
//!
//! A single gateway would still hold them. So, like held messages, they have a total of their own, and take no space from
//! other devices.

use std::collections::BTreeMap;

use store::Id;

use super::{NewRecord, Tracking};
use crate::area::common::DeviceNumber;
use crate::area::messages::totals::Usage;

/// The usage of the pending ones, by device. Groups' copies have none, because they stay within their devices' limits.
#[derive(Debug, Default)]
pub(super) struct Overflow(BTreeMap<DeviceNumber, Usage>);

impl Overflow {
    pub(super) fn count(&mut self, number: DeviceNumber, length: u32, is_added: bool) {
        let usage = self.0.remove(&number).unwrap_or_default();
        let message = Usage::of_message(length);
        let usage = if is_added { usage.plus(message) } else { usage.minus(message) };
        if usage.messages > 0 {
            self.0.insert(number, usage);
        }
    }
}

impl NewRecord {
    pub(crate) fn set_shared_overflow(&mut self, bytes: u32) {
        self.record.extras.get_or_insert_default().shared_overflow = Some(bytes);
    }
}

impl Tracking {
    /// Returns the usage of a device's committed overflow.
    pub(crate) fn overflow_of(&self, number: DeviceNumber) -> Usage {
        self.records.overflow.0.get(&number).copied().unwrap_or_default()
    }

    /// Returns the usage of the selected devices' overflow, including that of open units.
    pub(crate) fn overflow(&self, is_selected: impl Fn(DeviceNumber) -> bool) -> Usage {
        let staged = self.staged.values().flat_map(|unit| &unit.overflow.0);
        let selected =
            self.records.overflow.0.iter().chain(staged).filter(|(number, _)| is_selected(**number));
        selected.fold(Usage::default(), |sum, (_, usage)| sum.plus(*usage))
    }

    /// Returns whether all copies of a group's message are overflow.
    pub(crate) fn has_overflowing_copies(&self, original: Id) -> bool {
        self.records.get(original).and_then(|record| record.extras.as_ref()?.shared_overflow).is_some()
    }

    /// Makes the next copy of a record an overflow.
    pub(super) fn mark_overflow(&mut self, record: Id) {
        if let Some(position) = self.records.get(record).map(|record| record.totals.next_position) {
            self.records.change_extras(record, |extras| _ = extras.overflow.insert(position));
        }
    }
}
