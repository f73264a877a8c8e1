//! Device numbers, and the store's owner ids that are derived from them.

use std::ops::RangeInclusive;

use store::{Id, OwnerId};

/// The range of owner ids that belong to devices.
pub const OWNERS: RangeInclusive<u64> = DEVICE_BIT..=DEVICE_BIT + u32::MAX as u64;

/// The bit that is set in the owner id of a device, and clear in that of a queue.
const DEVICE_BIT: u64 = 1 << 63;

/// The number of a device, or of another recipient of messages. Numbers are assigned in ascending order from 1, and never
/// reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct DeviceNumber(pub(crate) u32);

impl DeviceNumber {
    /// The number that no device has.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) const ALL: RangeInclusive<Self> = Self(0)..=Self(u32::MAX);

    pub(crate) fn of_owner(owner: OwnerId) -> Option<Self> {
        device_of_owner(owner).map(Self)
    }

    pub(crate) fn owner(self) -> OwnerId {
        owner_of(self.0)
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(crate) fn to_be_bytes(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    /// Returns the range of this device's messages in a collection that is ordered by device and id.
    pub(crate) fn messages(self) -> RangeInclusive<(Self, Id)> {
        (self, Id::from_u64(0))..=(self, Id::from_u64(u64::MAX))
    }
}

/// Returns the store's owner id for the messages of the device with this number.
pub fn owner_of(number: u32) -> OwnerId {
    OwnerId(DEVICE_BIT | u64::from(number))
}

/// Returns the device number in an owner id, or `None` if the id is not a device's.
pub fn device_of_owner(owner: OwnerId) -> Option<u32> {
    if owner.0 & DEVICE_BIT == 0 { None } else { u32::try_from(owner.0 & !DEVICE_BIT).ok() }
}
