//! The hash slots by which devices are assigned to the members of a sharded gateway (sharding.md).

use std::fmt;

use crate::DeviceName;

/// The number of slots. It is part of the stored format, and of the proxy's configuration.
pub const SLOTS: usize = 1_024;

/// A share of all device names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Slot(u16);

impl Slot {
    /// Returns a device's slot.
    pub fn of(device: &DeviceName) -> Self {
        Self((crc32fast::hash(device.trimmed()) % SLOTS as u32) as u16)
    }

    /// Iterates over all slots, in ascending order.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> {
        (0..SLOTS as u16).map(Self)
    }

    /// Returns its number, which is below [`SLOTS`].
    pub fn index(self) -> usize {
        self.0.into()
    }
}

/// A set of slots.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlotSet([u8; SLOTS / 8]);

impl SlotSet {
    /// The empty set.
    pub const NONE: Self = Self([0; _]);
    /// The set of all slots.
    pub const ALL: Self = Self([u8::MAX; _]);

    /// Parses the output of [`Self::as_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns a bit for each slot.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns whether the set has a slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[slot.index() / 8] & 1 << (slot.index() % 8) != 0
    }

    /// Returns whether the set has a device's slot.
    pub fn covers(&self, device: &DeviceName) -> bool {
        self.contains(Slot::of(device))
    }

    /// Returns the number of slots.
    pub fn len(&self) -> usize {
        self.0.iter().map(|byte| byte.count_ones() as usize).sum()
    }

    /// Returns whether the set has no slot.
    pub fn is_empty(&self) -> bool {
        *self == Self::NONE
    }

    /// Iterates over the slots, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Slot> {
        Slot::all().filter(|slot| self.contains(*slot))
    }

    /// Returns the slots that are in either set.
    pub fn union(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    /// Returns the slots that are not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }
}

impl Default for SlotSet {
    fn default() -> Self {
        Self::NONE
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self::NONE;
        slots.into_iter().for_each(|slot| set.0[slot.index() / 8] |= 1 << (slot.index() % 8));
        set
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} slots", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_is_the_standard_crc_of_the_name() {
        // The check value of CRC-32 is 0xCBF43926.
        assert_eq!(Slot::of(&"123456789".parse().unwrap()).index(), 0x126);
    }

    #[test]
    fn sets_combine_and_round_trip() {
        let even = SlotSet::from_iter(Slot::all().step_by(2));
        let odd = SlotSet::ALL.without(&even);
        assert_eq!((even.len(), odd.iter().next().unwrap().index()), (512, 1));
        assert_eq!(even.union(&odd), SlotSet::ALL);
        assert_eq!(SlotSet::from_bytes(odd.as_bytes()), Some(odd));
        assert_eq!(SlotSet::from_bytes(&[0; 5]), None);
    }
}
