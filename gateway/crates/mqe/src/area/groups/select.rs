//! Resolves an address to its members, in name order and in bounded steps.

use std::collections::BTreeSet;

use store::Id;

use super::members::AddedMembers;
use crate::DeviceName;
use crate::area::device::Device;
use crate::area::{ALL_DEVICES, Area, Classes, matches};

/// The maximum number of devices that one step examines in the name index.
const EXAMINED_MAX: usize = 4_096;
/// The number of added members up to which each step sorts them. More are found by scanning all devices.
const SORTED_MAX: usize = 2_048;

/// A group or class, with the rules that select its members.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct GroupView<'a> {
    /// `/` and the name.
    pub address: DeviceName,
    /// The pattern of the group or class, or `*` for all devices.
    pub pattern: Option<&'a str>,
    /// The index of the class with this name.
    pub class: Option<usize>,
    classes: &'a Classes,
    added: Option<&'a AddedMembers>,
}

/// Some members of a group, in name order.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct MemberPage {
    /// The name and number of each. This can be empty although more follow.
    pub members: Vec<(DeviceName, u32)>,
    /// The name after which to continue, unless these are the last.
    pub next: Option<DeviceName>,
}

impl GroupView<'_> {
    /// Returns whether a device is a member because of its name.
    pub fn matches(&self, device: &DeviceName) -> bool {
        match self.class {
            Some(_) => self.classes.index_of(device) == self.class,
            None => self.pattern.is_some_and(|pattern| matches(pattern.as_bytes(), device.trimmed())),
        }
    }

    /// Returns the number of devices that were added.
    pub fn added_count(&self) -> u64 {
        self.added.map_or(0, AddedMembers::count)
    }

    /// Returns whether this is the built-in address of every device.
    pub fn is_all_devices(&self) -> bool {
        self.class.is_none() && self.address.as_str() == ALL_DEVICES
    }

    fn contains(&self, device: &Device, copying: Option<Id>) -> bool {
        self.added.is_some_and(|added| added.contains(device.number, copying)) || self.matches(&device.name)
    }
}

impl Area {
    /// Returns the group or class with this address.
    #[doc(hidden)]
    pub fn group(&self, address: &DeviceName) -> Option<GroupView<'_>> {
        let (classes, rule) = (self.classes(), self.groups.rules.groups.get(address));
        let (class, added) = (classes.index_of_address(address), self.groups.added.get(address));
        let pattern = match class {
            Some(class) => Some(classes.named[class].pattern.as_str()),
            None if address.as_str() == ALL_DEVICES => Some("*"),
            None => rule.and_then(|rule| rule.pattern.as_deref()),
        };
        let exists = pattern.is_some() || rule.is_some() || added.is_some();
        exists.then_some(GroupView { address: *address, pattern, class, classes, added })
    }

    /// Returns every group and class, in name order.
    #[doc(hidden)]
    pub fn groups(&self) -> impl Iterator<Item = GroupView<'_>> {
        let classes = self.classes().named.iter().flat_map(|class| DeviceName::of_class(&class.name));
        let groups = self.groups.rules.groups.keys().chain(self.groups.added.keys()).copied();
        let addresses = classes.chain(groups).chain(DeviceName::parse_name_or_class(ALL_DEVICES));
        BTreeSet::from_iter(addresses).into_iter().filter_map(|address| self.group(&address))
    }

    /// Returns the groups and the class of a device.
    #[doc(hidden)]
    pub fn groups_of(&self, device: &DeviceName) -> impl Iterator<Item = GroupView<'_>> {
        let device = self.devices.number(device).and_then(|number| self.devices.get(number));
        let device = device.filter(|device| self.belongs_here(device));
        self.groups().filter(move |group| device.is_some_and(|device| group.contains(device, None)))
    }

    /// Returns whether a device is a member of a group.
    #[doc(hidden)]
    pub fn is_member(&self, group: &GroupView<'_>, device: &DeviceName) -> bool {
        let device = self.devices.number(device).and_then(|number| self.devices.get(number));
        device.is_some_and(|device| self.belongs_here(device) && group.contains(device, None))
    }

    /// Returns the number of a group's members, if that needs no scan.
    #[doc(hidden)]
    pub fn known_member_count(&self, group: &GroupView<'_>) -> Option<u64> {
        let is_tracked = group.added.is_none() && (group.class.is_some() || group.is_all_devices());
        match group.pattern {
            None => Some(group.added_count()),
            Some(_) => is_tracked.then(|| self.devices.usage(group.class).devices),
        }
    }

    /// Returns up to `max` of the current members whose names follow `after`.
    #[doc(hidden)]
    pub fn members(&self, group: &GroupView<'_>, after: Option<DeviceName>, max: usize) -> MemberPage {
        self.members_for(group, None, after, max)
    }

    /// Like [`Self::members`], but ignores the additions and removals since the copying of a message began.
    pub(in crate::area) fn members_for(
        &self,
        group: &GroupView<'_>,
        copying: Option<Id>,
        after: Option<DeviceName>,
        max: usize,
    ) -> MemberPage {
        let added = group.added.iter().flat_map(|added| added.numbers(copying));
        let mut added = Vec::from_iter(added.take(SORTED_MAX + 1));
        let mut prefix = group.pattern.and_then(|pattern| pattern.split('*').next());
        if added.len() > SORTED_MAX {
            (added, prefix) = (Vec::new(), Some(""));
        }
        let mut page = MemberPage::default();
        let scanned = prefix.into_iter().flat_map(|prefix| self.devices_with_prefix(prefix, after));
        for (examined, device) in (1..).zip(scanned) {
            if group.contains(device, copying) && self.belongs_here(device) {
                page.members.push((device.name, device.number));
            }
            if examined == EXAMINED_MAX || page.members.len() > max {
                page.next = Some(device.name);
                break;
            }
        }
        for device in added.into_iter().filter_map(|number| self.devices.get(number)) {
            let is_in_page = Some(device.name) > after && page.next.is_none_or(|last| device.name <= last);
            if is_in_page && self.belongs_here(device) {
                page.members.push((device.name, device.number));
            }
        }
        page.members.sort_unstable();
        page.members.dedup();
        if page.members.len() > max {
            page.members.truncate(max);
            page.next = page.members.last().map(|(name, _)| *name);
        }
        page
    }

    fn devices_with_prefix(&self, prefix: &str, after: Option<DeviceName>) -> impl Iterator<Item = &Device> {
        let first = DeviceName::new(prefix).ok().filter(|first| Some(*first) > after);
        let exact = first.and_then(|first| self.devices.get(self.devices.number(&first)?));
        let devices = exact.into_iter().chain(self.devices.iter_after(first.or(after).as_ref()));
        devices.take_while(move |device| device.name.trimmed().starts_with(prefix.as_bytes()))
    }
}
