//! The slots that a member of a sharded gateway owns, and the names of the devices that it no longer has.

use std::collections::BTreeMap;

use bytes::Buf;
use mq_wire::QMgrName;
use store::Commit;

use super::{Registry, Role};
use crate::DeviceName;
use crate::area::common::{DeviceNumber, keys};
use crate::slots::{Slot, SlotSet};

/// A member's share of the slots.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct SlotRules {
    /// The number of steps that have begun.
    pub epoch: u64,
    /// The slots in which this member creates devices.
    pub owned: SlotSet,
    /// The slots whose devices may move here.
    pub incoming: SlotSet,
    /// The slots whose devices must move to `destination`.
    pub leaving: SlotSet,
    /// The member that takes the leaving slots.
    pub destination: QMgrName,
    /// The slots, name and address of each member to which devices are redirected.
    pub redirects: Vec<(SlotSet, QMgrName, String)>,
}

impl SlotRules {
    /// Returns the slots that may have devices here.
    pub(crate) fn present(&self) -> SlotSet {
        self.owned.union(&self.incoming).union(&self.leaving)
    }
}

/// How a device has left a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Departure {
    Moved,
    Removed,
}

impl Departure {
    fn key(self, number: DeviceNumber) -> Vec<u8> {
        let mut key = keys::former_name(number);
        if self == Self::Removed {
            key.extend(1_u32.to_be_bytes());
        }
        key
    }
}

#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// `None` unless the gateway is sharded.
    rules: Option<Box<SlotRules>>,
    /// The devices that have left, each with the time. Delivery records still refer to their numbers.
    former: BTreeMap<(DeviceNumber, Departure), (u64, DeviceName)>,
}

impl Registry {
    pub(crate) fn slot_rules(&self) -> Option<&SlotRules> {
        self.ownership.rules.as_deref()
    }

    pub(crate) fn set_slot_rules(&mut self, rules: SlotRules) {
        self.ownership.rules = Some(Box::new(rules));
    }

    /// Returns whether a device with this name may be created here.
    pub(crate) fn owns(&self, device: &DeviceName) -> bool {
        self.slot_rules().is_none_or(|rules| rules.owned.covers(device))
    }

    /// Returns whether a device's login is for another member.
    pub(crate) fn is_elsewhere(&self, device: &DeviceName) -> bool {
        let Some(rules) = self.slot_rules() else { return false };
        let slot = Slot::of(device);
        let is_here =
            || self.find(device).is_some_and(|found| found.is_device() && found.role() != Role::Away);
        !(rules.owned.contains(slot) || (rules.present().contains(slot) && is_here()))
    }

    pub(crate) fn former_name(&self, number: DeviceNumber) -> Option<DeviceName> {
        self.ownership.former.get(&(number, Departure::Moved)).map(|(_, name)| *name)
    }

    /// Returns the name of a recipient, or of a device that has recently moved or been removed.
    pub(crate) fn last_name(&self, number: DeviceNumber) -> Option<DeviceName> {
        let removed = self.ownership.former.get(&(number, Departure::Removed)).map(|(_, name)| *name);
        self.get(number).map(|device| device.name).or(self.former_name(number)).or(removed)
    }

    pub(crate) fn add_former(
        &mut self,
        number: DeviceNumber,
        departure: Departure,
        now_ms: u64,
        commit: &mut Commit,
    ) {
        let name = self[number].name;
        self.ownership.former.insert((number, departure), (now_ms, name));
        commit.set(departure.key(number), [&now_ms.to_be_bytes(), name.trimmed()].concat());
    }

    /// Forgets up to `max` of the devices that left before this time, and returns how many.
    pub(crate) fn prune_former(&mut self, before_ms: u64, max: usize, commit: &mut Commit) -> usize {
        let old = self.ownership.former.extract_if(.., |_, (left_ms, _)| *left_ms < before_ms);
        old.take(max).map(|((number, departure), _)| commit.remove(departure.key(number))).count()
    }

    pub(crate) fn recover_former(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        let (number, suffix) = keys::parse_numbered(key)?;
        let departure = if suffix == 0 { Departure::Moved } else { Departure::Removed };
        let left_ms = value.try_get_u64().ok()?;
        self.ownership.former.insert((number, departure), (left_ms, DeviceName::from_stored(value)?));
        Some(())
    }
}
