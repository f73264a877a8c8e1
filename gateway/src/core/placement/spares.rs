//! Returns a version to the queue from which a resend had replaced it (exactly-once.md).
//!
//! It has passed the exits and reported its arrival, so it needs no source, and one unit decides its outcome.

use mq_wire::Reason;
use mqe::area::Intake;
use mqe::{DeviceMessage, DeviceName};
use store::Id;

use super::Placement;
use super::order::has_expired;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;

impl Placement {
    /// Stores a spare for its device, or else gives it its final outcome. Fails if it must wait.
    pub(in crate::core) fn return_spare(
        &self,
        device: DeviceName,
        id: Id,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let refusal = match trail_of(message, None).refusal {
            _ if has_expired(message, unit) => None,
            Some((reason, _)) => Some(Reason(reason)),
            None if !unit.stores.area.has_device(&device) => Some(Reason::Q_DELETED),
            None => match self.store_here(device, message, Intake::Redirect, unit) {
                Ok(_) => return Ok(()),
                Err(error) if error.is_temporary() => return Err(error.reason()),
                Err(error) => Some(error.reason()),
            },
        };
        unit.stores.area.end_spare(id, message, refusal, &mut unit.record);
        Ok(())
    }
}
