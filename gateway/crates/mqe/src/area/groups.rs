//! Groups: overlapping sets of devices that one message can address as `/name` (devices.md#groups).
//!
//! The members are the devices that match a configured pattern, and those that an operator has added. Only the
//! latter are stored.

mod copying;
mod early;
mod going_back;
mod joins;
mod members;
mod schedule;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mq_wire::UserId;
use store::{Commit, DiskSpace, Id};

use crate::DeviceName;
use crate::area::common::{
    AreaSettings, DeviceNumber, EnqueueError, GROUPS_MAX, GroupError, OnboardError, matches,
};
use crate::area::registry::{Recipient, Registry};
pub use copying::CopyDecision;
pub(crate) use copying::CopyStep;
use early::EarlyCopies;
use joins::Joins;
use members::AddedMembers;
use schedule::Progress;
pub use select::{GroupView, MemberPage};

/// The configuration of all groups.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GroupRules {
    /// The configured groups, by address.
    pub groups: BTreeMap<DeviceName, GroupRule>,
    /// Patterns for the users that may send to an address without a rule, or `None` for everyone.
    pub senders: Option<Vec<UserId>>,
    /// Whether a device gets its current messages again after a reset, and when it connects with a new store.
    pub resends_on_reset: bool,
}

/// The configuration of one group.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct GroupRule {
    /// The pattern for member names.
    pub pattern: Option<String>,
    /// Patterns for the users that may send to the group.
    pub senders: Vec<UserId>,
    /// Whether a device that leaves gets the current versions of its other groups, even if they are older.
    pub follows_on_leave: bool,
}

/// A checked change to a group's members. Apply it before any other change to the area.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct MemberChange {
    group: DeviceName,
    is_member: bool,
    numbers: Vec<DeviceNumber>,
}

impl MemberChange {
    /// Returns the number of devices that are not in the requested state yet.
    pub fn device_count(&self) -> usize {
        self.numbers.len()
    }
}

#[derive(Debug)]
pub(crate) struct Groups {
    settings: Arc<AreaSettings>,
    rules: GroupRules,
    added: BTreeMap<DeviceName, AddedMembers>,
    pub(crate) refuses_imports: bool,
    /// The groups that may have queued messages.
    active: BTreeSet<DeviceNumber>,
    /// The messages whose copying has begun.
    copying: BTreeMap<Id, Progress>,
    early: EarlyCopies,
    joins: Joins,
}

impl Groups {
    pub(crate) fn new(settings: Arc<AreaSettings>) -> Self {
        Self {
            settings,
            rules: GroupRules::default(),
            added: BTreeMap::new(),
            refuses_imports: false,
            active: BTreeSet::new(),
            copying: BTreeMap::new(),
            early: EarlyCopies::default(),
            joins: Joins::default(),
        }
    }

    pub(crate) fn set_settings(&mut self, settings: Arc<AreaSettings>) {
        self.settings = settings;
        self.joins.has_new_rules = true;
    }

    pub(crate) fn set_rules(&mut self, rules: GroupRules) {
        self.rules = rules;
        self.joins.has_new_rules = true;
    }

    /// Restores the members under one key. Returns `None` if it is malformed.
    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (index, address) = key.get(2..)?.split_first_chunk()?;
        let address = DeviceName::from_stored(address)?;
        self.added.entry(address).or_default().recover(u32::from_be_bytes(*index), value)
    }

    /// Returns the groups to which a device was added.
    pub(crate) fn added_to(&self, number: DeviceNumber) -> Vec<DeviceName> {
        self.added.iter().filter(|(_, added)| added.contains(number, None)).map(|(group, _)| *group).collect()
    }

    /// Returns the patterns for the users that may send to an address, or `None` if everyone may.
    pub(crate) fn senders(&self, address: &DeviceName) -> Option<&[UserId]> {
        self.rules.groups.get(address).map(|rule| &*rule.senders).or(self.rules.senders.as_deref())
    }

    pub(crate) fn check_sender(&self, address: DeviceName, user: UserId) -> Result<(), EnqueueError> {
        let allows =
            |senders: &[UserId]| senders.iter().any(|sender| matches(sender.trimmed(), user.trimmed()));
        match self.senders(&address).is_none_or(allows) {
            true => Ok(()),
            false => Err(EnqueueError::SenderNotAllowed { address, user }),
        }
    }

    /// Checks a change to a group's members. `devices` has the result of looking up each of them.
    pub(crate) fn check_change<'a>(
        &self,
        group: DeviceName,
        devices: impl Iterator<Item = Result<&'a Recipient, OnboardError>>,
        is_member: bool,
        disk_space: DiskSpace,
    ) -> Result<MemberChange, Vec<GroupError>> {
        let view = self.get(&group);
        let added = self.added.get(&group);
        let is_similar =
            |other: &GroupView<'_>| other.address.trimmed().eq_ignore_ascii_case(group.trimmed());
        match view {
            Some(view) if view.is_all_devices() => return Err(vec![GroupError::AllDevices]),
            Some(view) if is_member && view.class.is_some() => return Err(vec![GroupError::Class(group)]),
            None if is_member && let Some(similar) = self.iter().find(is_similar) => {
                return Err(vec![GroupError::OtherCase { new: group, existing: similar.address }]);
            }
            _ if is_member && added.is_none() && self.added.len() >= GROUPS_MAX => {
                return Err(vec![GroupError::TooMany]);
            }
            _ => {}
        }
        let mut numbers = Vec::new();
        let mut errors = Vec::new();
        for found in devices {
            match found {
                Err(error) => errors.push(error.into()),
                Ok(&Recipient { name: device, number, .. })
                    if added.is_some_and(|added| added.contains(number, None)) == is_member =>
                {
                    let matching = view.filter(|view| !is_member && view.matches(&device));
                    let pattern = matching.and_then(|view| view.pattern).map(str::to_owned);
                    errors.extend(pattern.map(|pattern| GroupError::MatchesPattern { device, pattern }));
                }
                Ok(found) if is_member && disk_space == DiskSpace::Short => {
                    errors.push(OnboardError::NoRoom { device: found.name }.into());
                }
                Ok(found) => numbers.push(found.number),
            }
        }
        if errors.is_empty() { Ok(MemberChange { group, is_member, numbers }) } else { Err(errors) }
    }

    pub(crate) fn apply_change(&mut self, registry: &Registry, change: &MemberChange, commit: &mut Commit) {
        self.set_members(registry, change.group, &change.numbers, change.is_member, commit);
    }

    pub(crate) fn set_members(
        &mut self,
        registry: &Registry,
        group: DeviceName,
        numbers: &[DeviceNumber],
        is_member: bool,
        commit: &mut Commit,
    ) {
        let copying = Vec::from_iter(
            registry.find(&group).into_iter().flat_map(|found| self.being_copied(found.number)),
        );
        self.change(group, |added| added.set(&group, numbers, is_member, &copying, commit));
        if is_member {
            self.check_for_joins(numbers);
        }
    }

    pub(crate) fn leave_all(&mut self, registry: &Registry, number: DeviceNumber, commit: &mut Commit) {
        for group in self.added_to(number) {
            self.set_members(registry, group, &[number], false, commit);
        }
    }

    fn change(&mut self, group: DeviceName, change: impl FnOnce(&mut AddedMembers)) {
        let added = self.added.entry(group).or_default();
        change(added);
        if added.is_unused() {
            self.added.remove(&group);
        }
    }
}
