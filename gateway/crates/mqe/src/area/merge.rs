//! Takes over messages that another history of the store had accepted.

use store::{Batch, Id, UnitId};

use super::intake::Recipient;
use super::tracking::Origin;
use super::{Area, EnqueueError, QueueFullPolicy, Usage};
use crate::{DeviceMessage, DeviceName, Now};

impl Area {
    /// Returns whether a purge in progress will delete this message of the device with this number.
    #[doc(hidden)]
    pub fn is_being_purged(&self, number: u32, id: Id) -> bool {
        let purge = self.devices.get(number).and_then(|device| device.active.as_ref()?.purge.as_ref());
        purge.is_some_and(|purge| purge.covers(id))
    }

    /// Like [`Area::accept`], for a message that was acknowledged already. It may exceed the queue limits
    /// unless it would displace another message, and is parked if its device is unknown and cannot enrol.
    #[doc(hidden)]
    pub fn merge_message(
        &mut self,
        now: Now,
        device: &DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        let envelope = self.check_message(device, message)?;
        let number = if device.is_class() {
            self.group_record(*device, batch)?
        } else {
            let known = self.find_or_enrol(device, batch).ok().or_else(|| self.devices.number(device));
            known.unwrap_or_else(|| self.create_parked(*device, batch))
        };
        if self.devices.get(number).is_some_and(|found| !found.access.takes_messages()) {
            return Err(EnqueueError::Disabled { device: *device });
        }
        let (policy, bytes) = (self.classes().policy(device), envelope.len() + message.payload.len());
        if policy.when_full == QueueFullPolicy::DropOldest
            && !self.is_parked(number)
            && let Some(full) = self.device_limit_error(number, bytes as u64, Usage::default(), &policy)
        {
            return Err(full);
        }
        batch.deduplicate_next();
        let to = Recipient { number, device };
        let entry = self.write_record(now, to, message, envelope, unit, batch);
        self.count_in_unit(number, entry, entry.length().into(), unit);
        self.stage_foreign(now, to, (&entry, message), Origin::Imported, unit);
        self.parked.invalidate_totals();
        Ok(())
    }
}
