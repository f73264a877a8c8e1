//! Resolves an address to its members, in name order and in bounded steps.

use std::collections::BTreeSet;

use store::Id;

use super::Groups;
use super::members::AddedMembers;
use crate::DeviceName;
use crate::area::common::{ALL_DEVICES, Classes, matches};
use crate::area::messages::Messages;
use crate::area::registry::{Recipient, Registry};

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

    /// Returns whether a device is a member, or with `copying`, whether it was one when the copying of that message began.
    pub(crate) fn contains(&self, device: &Recipient, copying: Option<Id>) -> bool {
        device.belongs_here() && self.lists(device, copying)
    }

    /// Like [`Self::contains`], whichever gateway serves the device.
    pub(super) fn lists(&self, device: &Recipient, copying: Option<Id>) -> bool {
        self.added.is_some_and(|added| added.contains(device.number, copying)) || self.matches(&device.name)
    }

    /// Returns the number of members, if that needs no scan.
    pub(crate) fn known_count(&self, registry: &Registry) -> Option<u64> {
        let is_counted = self.added.is_none() && (self.class.is_some() || self.is_all_devices());
        match self.pattern {
            None => Some(self.added_count()),
            Some(_) => is_counted.then(|| registry.census().served(self.class)),
        }
    }

    /// Returns up to `max` of the members whose names follow `after`. `copying` is as for [`Self::contains`].
    pub(crate) fn members(
        &self,
        registry: &Registry,
        copying: Option<Id>,
        after: Option<DeviceName>,
        max: usize,
    ) -> MemberPage {
        let added = self.added.iter().flat_map(|added| added.numbers(copying));
        let mut added = Vec::from_iter(added.take(SORTED_MAX + 1));
        let mut prefix = self.pattern.and_then(|pattern| pattern.split('*').next());
        if added.len() > SORTED_MAX {
            added.clear();
            prefix = Some("");
        }
        let scanned = prefix.into_iter().flat_map(|prefix| with_prefix(registry, prefix, after));
        let mut page = MemberPage::scan(scanned, max, |device| self.contains(device, copying));
        for device in added.into_iter().filter_map(|number| registry.get(number)) {
            let is_in_page = Some(device.name) > after && page.next.is_none_or(|last| device.name <= last);
            if is_in_page && device.belongs_here() {
                page.members.push((device.name, device.number.0));
            }
        }
        page.members.sort_unstable();
        page.members.dedup();
        page.limited_to(max)
    }
}

impl MemberPage {
    /// Collects the selected devices among the first ones, up to one more than `max`.
    fn scan<'a>(
        devices: impl Iterator<Item = &'a Recipient>,
        max: usize,
        is_selected: impl Fn(&Recipient) -> bool,
    ) -> Self {
        let mut page = Self::default();
        for (examined, device) in (1..).zip(devices) {
            if is_selected(device) {
                page.members.push((device.name, device.number.0));
            }
            if examined == EXAMINED_MAX || page.members.len() > max {
                page.next = Some(device.name);
                break;
            }
        }
        page
    }

    fn limited_to(mut self, max: usize) -> Self {
        if self.members.len() > max {
            self.members.truncate(max);
            self.next = self.members.last().map(|(name, _)| *name);
        }
        self
    }
}

impl Groups {
    /// Returns the next candidates for a copy of an original: the members, and the devices whose withheld copies it settles. `None` if the
    /// group does not exist, and there are no others.
    pub(super) fn candidates(
        &self,
        original: Id,
        address: &DeviceName,
        after: Option<DeviceName>,
        max: usize,
        registry: &Registry,
        messages: &Messages,
    ) -> Option<MemberPage> {
        let tracking = messages.tracking();
        let group = self.get(address);
        if !tracking.settles_any(original) {
            return Some(group?.members(registry, Some(original), after, max));
        }
        let is_candidate = |device: &Recipient| {
            group.is_some_and(|group| group.contains(device, Some(original)))
                || tracking.settles(original, device)
        };
        Some(MemberPage::scan(registry.iter_after(after.as_ref()), max, is_candidate).limited_to(max))
    }

    /// Returns the group or class with this address.
    pub(crate) fn get(&self, address: &DeviceName) -> Option<GroupView<'_>> {
        let classes = &self.settings.classes;
        let class = classes.index_of_address(address);
        let rule = self.rules.groups.get(address);
        let added = self.added.get(address);
        let pattern = match class {
            Some(class) => Some(classes.named[class].pattern.as_str()),
            None if address.as_str() == ALL_DEVICES => Some("*"),
            None => rule.and_then(|rule| rule.pattern.as_deref()),
        };
        let exists = pattern.is_some() || rule.is_some() || added.is_some();
        exists.then_some(GroupView { address: *address, pattern, class, classes, added })
    }

    /// Returns every group and class, in name order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = GroupView<'_>> {
        let classes = self.settings.classes.named.iter().flat_map(|class| DeviceName::of_class(&class.name));
        let groups = self.rules.groups.keys().chain(self.added.keys()).copied();
        let addresses = classes.chain(groups).chain(DeviceName::parse_name_or_class(ALL_DEVICES));
        BTreeSet::from_iter(addresses).into_iter().filter_map(|address| self.get(&address))
    }
}

fn with_prefix<'a>(
    registry: &'a Registry,
    prefix: &str,
    after: Option<DeviceName>,
) -> impl Iterator<Item = &'a Recipient> {
    let first = DeviceName::new(prefix).ok().filter(|first| Some(*first) > after);
    let exact = first.and_then(|first| registry.find(&first));
    let devices = exact.into_iter().chain(registry.iter_after(first.or(after).as_ref()));
    devices.take_while(move |device| device.name.trimmed().starts_with(prefix.as_bytes()))
}
