//! Tells whether messages that must be stored together fit the gateway-wide limits now, later or never.

use store::UnitId;

use super::{Area, EnqueueError, Usage};
use crate::{DeviceMessage, DeviceName};

/// The limits on the messages of all devices together.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TotalLimits {
    messages_max: u64,
    bytes_max: u64,
}

impl TotalLimits {
    /// Fails if even an empty store would refuse messages that need this much.
    pub fn check(self, needed: Usage) -> Result<(), EnqueueError> {
        if needed.bytes > self.bytes_max {
            return Err(EnqueueError::NeverFits { unit: "bytes", needed: needed.bytes, max: self.bytes_max });
        }
        if needed.messages > self.messages_max {
            return Err(EnqueueError::NeverFits {
                unit: "messages",
                needed: needed.messages,
                max: self.messages_max,
            });
        }
        Ok(())
    }
}

impl Usage {
    /// Adds what a message needs in the device store.
    #[doc(hidden)]
    pub fn with_message(self, message: &DeviceMessage) -> Self {
        let bytes = (message.envelope().len() + message.payload.len()) as u64;
        Self { messages: self.messages + 1, bytes: self.bytes + bytes, ..self }
    }
}

impl Area {
    /// Returns the gateway-wide limits.
    #[doc(hidden)]
    pub fn total_limits(&self) -> TotalLimits {
        TotalLimits {
            messages_max: self.settings.total_messages_max,
            bytes_max: self.settings.total_bytes_max,
        }
    }

    /// Returns whether the gateway-wide limits leave room for this much now.
    #[doc(hidden)]
    pub fn has_room(&self, needed: Usage) -> bool {
        self.total_limits().check(self.total_usage().combine(needed, u64::saturating_add)).is_ok()
    }

    /// Returns the lowest of the byte limits of a device, its class and the gateway.
    pub(super) fn lowest_byte_limit(&self, device: &DeviceName) -> u64 {
        let classes = self.classes();
        let of_class = classes.index_of(device).map_or(u64::MAX, |at| classes.named[at].total_bytes_max);
        classes.policy(device).bytes_max.min(of_class).min(self.settings.total_bytes_max)
    }

    /// Returns the number and size of the messages in an open unit.
    #[doc(hidden)]
    pub fn unit_usage(&self, unit: UnitId) -> Usage {
        let mut usage = Usage::default();
        for stored in self.open_units.get(&unit).iter().flat_map(|open| &open.stored) {
            usage.add_message(stored.entry.length());
        }
        usage
    }
}
