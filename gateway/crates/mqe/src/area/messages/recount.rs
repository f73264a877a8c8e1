//! Recounts the area's running totals from its messages, so that tests can check them.

use std::collections::BTreeMap;

use super::Messages;
use super::queue::SubQueue;
use super::totals::{Category, Usage};
use crate::DeviceName;
use crate::area::registry::{Recipient, Registry};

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
    #[error("the memory use of the queues")]
    IndexBytes,
    #[error("the number of messages in transit")]
    MessagesInTransit,
    #[error("the size of the messages in transit")]
    BytesInTransit,
    #[error("the size of the messages of device {0}")]
    DeviceBytes(DeviceName),
    #[error("the number of uncommitted messages of device {0}")]
    Uncommitted(DeviceName),
    #[error("the number of messages of {0:?}")]
    UsageMessages(Option<Category>),
    #[error("the size of the messages of {0:?}")]
    UsageBytes(Option<Category>),
    #[error("the number of exempt copies of device {0}")]
    DeviceExempt(DeviceName),
    #[error("the number of exempt copies in class {0}")]
    ClassExempt(usize),
}

impl Messages {
    pub(crate) fn recount(&self, registry: &Registry) -> Result<(), RecountError> {
        let classes = (0..self.settings.classes.named.len()).map(|at| Some(Category::Class(Some(at))));
        let categories = classes.chain([Some(Category::Groups), Some(Category::Parked), None]);
        let mut sums = BTreeMap::from_iter(categories.map(|category| (category, Usage::default())));
        let mut purging_bytes = 0;
        let mut index_bytes = 0;
        let mut in_transit = Usage::default();
        for recipient in registry.iter() {
            let (usage, purging) = self.recount_recipient(recipient)?;
            purging_bytes += purging;
            if recipient.is_held() {
                in_transit = in_transit.plus(usage);
            }
            index_bytes += self.mailboxes[recipient.number].queue.bytes();
            for category in [Some(Category::of(recipient)), None] {
                let sum = sums.entry(category).or_default();
                *sum = sum.plus(usage);
            }
        }
        check(Total::Bytes, self.totals.bytes(), sums[&None].bytes + purging_bytes)?;
        check(Total::IndexBytes, self.index_bytes(), index_bytes)?;
        check(Total::MessagesInTransit, self.totals.all_in_transit().messages, in_transit.messages)?;
        check(Total::BytesInTransit, self.totals.all_in_transit().bytes, in_transit.bytes)?;
        for (category, recounted) in sums {
            let kept = category.map_or(self.totals.all(), |category| self.totals.of(category));
            check(Total::UsageMessages(category), kept.messages, recounted.messages)?;
            check(Total::UsageBytes(category), kept.bytes, recounted.bytes)?;
        }
        self.recount_exempt(registry)
    }

    /// Checks the copies that do not count towards the limits. A surplus would raise a limit permanently.
    fn recount_exempt(&self, registry: &Registry) -> Result<(), RecountError> {
        let mut by_class = vec![0; self.settings.classes.named.len()];
        for device in registry.iter() {
            let exempt = self.tracking.exempt_of(device.number).messages;
            let messages = self.usage(device.number).messages;
            check(Total::DeviceExempt(device.name), exempt, exempt.min(messages))?;
            if let Some(class) = device.class() {
                by_class[class] += exempt;
            }
        }
        for (class, recounted) in by_class.into_iter().enumerate() {
            check(Total::ClassExempt(class), self.tracking.exempt_in_class(Some(class)).messages, recounted)?;
        }
        Ok(())
    }

    /// Returns a recipient's usage, and the size of the messages that a purge has yet to delete.
    fn recount_recipient(
        &self,
        &Recipient { name, number, .. }: &Recipient,
    ) -> Result<(Usage, u64), RecountError> {
        let mailbox = &self.mailboxes[number];
        let in_units = self.open_units.values().flat_map(|unit| &unit.stored);
        let uncommitted =
            Usage::of_entries(in_units.filter(|stored| stored.number == number).map(|stored| stored.entry));
        check(Total::Uncommitted(name), mailbox.uncommitted.into(), uncommitted.messages)?;
        let in_doubt = mailbox.in_doubt().map(|doubt| doubt.entry);
        let mut usage = Usage::of_entries(mailbox.queue.iter().chain(in_doubt)).plus(uncommitted);
        let purged = mailbox.purge().into_iter().flat_map(|purge| &purge.remaining);
        let mut purging = Usage::of_entries(purged.flat_map(SubQueue::iter));
        let is_waiting = self.offloaded.waiting_count(number) > 0;
        let offloaded = if is_waiting { &mut usage } else { &mut purging };
        offloaded.messages += self.offloaded.count(number) as u64;
        offloaded.bytes += self.offloaded.bytes(number);
        check(Total::DeviceBytes(name), mailbox.bytes, usage.bytes)?;
        usage.messages += purging.messages;
        Ok((usage, purging.bytes))
    }
}

fn check(total: Total, kept: u64, recounted: u64) -> Result<(), RecountError> {
    if kept == recounted { Ok(()) } else { Err(RecountError { total, kept, recounted }) }
}
