//! Recounts the area's running totals from its messages, so that tests can check them.

use super::clear::PendingPurge;
use super::device::Device;
use super::queue::{Entry, SubQueue};
use super::{Area, Usage};
use crate::DeviceName;

/// A running total that differs from its recount.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{total} is {kept}, but a recount gives {recounted}")]
#[non_exhaustive]
pub struct RecountError {
    total: Total,
    kept: u64,
    recounted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum Total {
    #[error("the size of all messages")]
    Bytes,
    #[error("the size of the messages of device {0}")]
    DeviceBytes(DeviceName),
    #[error("the number of uncommitted messages of device {0}")]
    Uncommitted(DeviceName),
    #[error("the number of messages of {}", .0.as_deref().unwrap_or("all devices"))]
    UsageMessages(Option<String>),
    #[error("the size of the messages of {}", .0.as_deref().unwrap_or("all devices"))]
    UsageBytes(Option<String>),
}

impl Area {
    /// Compares the totals of each device, each class and the whole area with a recount of their messages. An
    /// offloaded queue counts with its summary. This visits every entry in memory.
    #[doc(hidden)]
    pub fn recount(&self) -> Result<(), RecountError> {
        let mut by_class = vec![Usage::default(); self.classes().named.len()];
        let mut all = Usage::default();
        let mut purging_bytes = 0;
        for device in self.devices.iter_from(0) {
            let (usage, purging) = self.recount_device(device)?;
            purging_bytes += purging;
            all = all.combine(usage, u64::saturating_add);
            if let Some(class) = self.classes().index_of(&device.name).filter(|_| device.is_known()) {
                by_class[class] = by_class[class].combine(usage, u64::saturating_add);
            }
        }
        check(Total::Bytes, self.bytes, all.bytes + purging_bytes)?;
        let classes = self.class_usage().map(|(class, kept)| (Some(class.name.clone()), kept)).zip(by_class);
        for ((name, kept), recounted) in classes.chain([((None, self.devices.usage(None)), all)]) {
            check(Total::UsageMessages(name.clone()), kept.messages, recounted.messages)?;
            check(Total::UsageBytes(name), kept.bytes, recounted.bytes)?;
        }
        Ok(())
    }

    /// Returns a device's usage, and the size of the messages that a purge has yet to delete.
    fn recount_device(&self, device: &Device) -> Result<(Usage, u64), RecountError> {
        let number = device.number;
        let active = device.active.as_deref();
        let in_units = self.open_units.values().flat_map(|unit| &unit.stored);
        let uncommitted = sum(in_units.filter(|stored| stored.number == number).map(|stored| stored.entry));
        check(Total::Uncommitted(device.name), device.uncommitted.into(), uncommitted.messages)?;
        let in_doubt =
            active.into_iter().flat_map(|active| active.in_doubt.values()).map(|doubt| doubt.entry);
        let mut usage = sum(device.queue.iter().chain(in_doubt)).combine(uncommitted, u64::saturating_add);
        let purge = active.and_then(|active| active.purge.as_deref());
        let mut purging = sum(purge.into_iter().flat_map(PendingPurge::remaining).flat_map(SubQueue::iter));
        let is_waiting = self.offloaded.waiting_count(number) > 0;
        let offloaded = if is_waiting { &mut usage } else { &mut purging };
        offloaded.messages += self.offloaded.count(number) as u64;
        offloaded.bytes += self.offloaded.bytes(number);
        check(Total::DeviceBytes(device.name), device.bytes, usage.bytes)?;
        usage.messages += purging.messages;
        Ok((usage, purging.bytes))
    }
}

fn sum(entries: impl Iterator<Item = Entry>) -> Usage {
    let mut usage = Usage::default();
    entries.for_each(|entry| usage.add_message(entry.length()));
    usage
}

fn check(total: Total, kept: u64, recounted: u64) -> Result<(), RecountError> {
    if kept == recounted { Ok(()) } else { Err(RecountError { total, kept, recounted }) }
}
