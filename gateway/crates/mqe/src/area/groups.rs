//! Groups: overlapping sets of devices that one message can address as `/name` (devices.md#groups).
//!
//! The members are the devices that match a configured pattern, and those that an operator has added. Only the
//! latter are stored.

mod members;
mod select;

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::UserId;
use store::{Batch, Commit};

use super::error::GROUPS_MAX;
use super::{Area, EnqueueError, GroupError, OnboardError, matches};
use crate::DeviceName;
use members::AddedMembers;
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
}

/// A checked change to a group's members. Apply it before any other change to the area.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct MemberChange {
    group: DeviceName,
    is_member: bool,
    numbers: Vec<u32>,
}

impl MemberChange {
    /// Returns the number of devices that are not in the requested state yet.
    pub fn device_count(&self) -> usize {
        self.numbers.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Groups {
    rules: GroupRules,
    added: BTreeMap<DeviceName, AddedMembers>,
    pub(super) refuses_imports: bool,
    /// The numbers of the hidden records in the device table, one for each address that has had a message.
    pub(super) records: BTreeSet<u32>,
}

impl Groups {
    /// Restores the members under one key. Returns `None` if it is malformed.
    pub(super) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let (index, address) = key.get(2..)?.split_first_chunk()?;
        let address = DeviceName::from_stored(address)?;
        self.added.entry(address).or_default().recover(u32::from_be_bytes(*index), value)
    }

    /// Returns the groups to which a device was added.
    pub(super) fn added_to(&self, number: u32) -> Vec<DeviceName> {
        self.added.iter().filter(|(_, added)| added.contains(number, None)).map(|(group, _)| *group).collect()
    }

    /// Forgets the former members of a group, once a message has been copied to them.
    pub(super) fn on_copied(&mut self, group: DeviceName, commit: &mut Commit) {
        self.change(group, |added| added.remove_empty_chunks(&group, commit));
    }

    fn change(&mut self, group: DeviceName, change: impl FnOnce(&mut AddedMembers)) {
        let added = self.added.entry(group).or_default();
        change(added);
        if added.is_unused() {
            self.added.remove(&group);
        }
    }
}

impl Area {
    /// Replaces the configuration of the groups. Added members stay.
    #[doc(hidden)]
    pub fn set_group_rules(&mut self, rules: GroupRules) {
        self.groups.rules = rules;
    }

    /// Sets whether a device that moves here is refused with [`GroupError::StoreNotUpgraded`] if it has groups.
    #[doc(hidden)]
    pub fn refuse_group_imports(&mut self, refuses: bool) {
        self.groups.refuses_imports = refuses;
    }

    /// Returns the patterns for the users that may send to an address, or `None` if everyone may.
    #[doc(hidden)]
    pub fn group_senders(&self, address: &DeviceName) -> Option<&[UserId]> {
        let rules = &self.groups.rules;
        rules.groups.get(address).map(|rule| &*rule.senders).or(rules.senders.as_deref())
    }

    /// Checks that devices can be added to a group or removed from it, and otherwise returns every obstacle.
    /// Repeating a change is not an error.
    #[doc(hidden)]
    pub fn check_member_change(
        &self,
        group: DeviceName,
        devices: &[DeviceName],
        is_member: bool,
    ) -> Result<MemberChange, Vec<GroupError>> {
        let (view, added) = (self.group(&group), self.groups.added.get(&group));
        let is_similar =
            |other: &GroupView<'_>| other.address.trimmed().eq_ignore_ascii_case(group.trimmed());
        match view {
            Some(view) if view.is_all_devices() => return Err(vec![GroupError::AllDevices]),
            Some(view) if is_member && view.class.is_some() => return Err(vec![GroupError::Class(group)]),
            None if is_member && let Some(similar) = self.groups().find(is_similar) => {
                return Err(vec![GroupError::OtherCase { new: group, existing: similar.address }]);
            }
            _ if is_member && added.is_none() && self.groups.added.len() >= GROUPS_MAX => {
                return Err(vec![GroupError::TooMany]);
            }
            _ => {}
        }
        let (mut numbers, mut errors) = (Vec::new(), Vec::new());
        for device in devices.iter().copied() {
            match self.served_device_number(&device) {
                Err(error) => errors.push(error.into()),
                Ok(number) if added.is_some_and(|added| added.contains(number, None)) == is_member => {
                    let matching = view.filter(|view| !is_member && view.matches(&device));
                    let pattern = matching.and_then(|view| view.pattern).map(str::to_owned);
                    errors.extend(pattern.map(|pattern| GroupError::MatchesPattern { device, pattern }));
                }
                _ if is_member && self.is_low_on_disk() => {
                    errors.push(OnboardError::NoRoom { device }.into());
                }
                Ok(number) => numbers.push(number),
            }
        }
        if errors.is_empty() { Ok(MemberChange { group, is_member, numbers }) } else { Err(errors) }
    }

    /// Applies a change to a group's members atomically.
    #[doc(hidden)]
    pub fn change_members(&mut self, change: &MemberChange, batch: &mut Batch) {
        let mut commit = Commit::default();
        self.set_members(change.group, &change.numbers, change.is_member, &mut commit);
        self.commit(commit, batch);
    }

    pub(super) fn set_members(
        &mut self,
        group: DeviceName,
        numbers: &[u32],
        is_member: bool,
        commit: &mut Commit,
    ) {
        let copying = self.devices.number(&group).and_then(|record| self.message_being_copied(record));
        self.groups.change(group, |added| added.set(&group, numbers, is_member, copying, commit));
    }

    pub(super) fn leave_all_groups(&mut self, number: u32, commit: &mut Commit) {
        for group in self.groups.added_to(number) {
            self.set_members(group, &[number], false, commit);
        }
    }

    pub(super) fn check_sender(&self, address: DeviceName, user: UserId) -> Result<(), EnqueueError> {
        let allows =
            |senders: &[UserId]| senders.iter().any(|sender| matches(sender.trimmed(), user.trimmed()));
        match self.group_senders(&address).is_none_or(allows) {
            true => Ok(()),
            false => Err(EnqueueError::SenderNotAllowed { address, user }),
        }
    }
}
