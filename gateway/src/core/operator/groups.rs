//! Changes and describes groups of devices. Each function does a bounded amount of work.

use std::collections::BTreeSet;

use mqe::DeviceName;
use mqe::area::{Classes, GroupError, GroupView, MemberChange, MemberPage, OnboardError, matches};
use user_input::CappedErrors;

use super::operate::{OperationError, OperationResult};
use crate::core::event_loop::Core;
use crate::core::turn::Turn;
use crate::schema::{GROUP_CHANGE_DEVICES_MAX, GroupMember, GroupReport, Problem};
use crate::settings::{group_address, suggestion};

/// The report of a group, whose members the caller may still have to count.
#[derive(Debug)]
pub(crate) struct GroupSummary {
    pub(crate) report: GroupReport,
    /// The group's address, if `report.devices` is not filled in.
    pub(crate) uncounted: Option<DeviceName>,
}

/// A request to add devices to a group or to remove them.
#[derive(Debug)]
pub(crate) struct MemberRequest {
    pub(crate) group: String,
    pub(crate) devices: Vec<String>,
    pub(crate) is_member: bool,
}

impl Core {
    /// Adds or removes all of the devices or none.
    pub(crate) fn change_members(&mut self, request: &MemberRequest, turn: &mut Turn) -> OperationResult {
        let (change, effect) = self.check_member_request(request, "")?;
        self.stores.area.change_members(&change, &mut turn.batch);
        Ok(vec![effect])
    }

    pub(crate) fn predict_member_change(&self, request: &MemberRequest) -> OperationResult {
        Ok(vec![self.check_member_request(request, "would be ")?.1])
    }

    pub(crate) fn group_summaries(&self) -> Vec<GroupSummary> {
        self.stores.area.groups().map(|group| self.summarize(&group)).collect()
    }

    pub(crate) fn group_summary(&self, address: &DeviceName) -> Result<GroupSummary, Problem> {
        Ok(self.summarize(&self.find_group(address)?))
    }

    /// Returns the members that one step finds after a name.
    pub(crate) fn member_names(&self, address: &DeviceName, after: Option<DeviceName>) -> MemberPage {
        self.stores
            .area
            .group(address)
            .map(|group| self.stores.area.members(&group, after, usize::MAX))
            .unwrap_or_default()
    }

    /// Describes up to `max` members after a name, and returns the name after which to continue.
    pub(crate) fn member_reports(
        &self,
        address: &DeviceName,
        after: Option<DeviceName>,
        max: usize,
    ) -> Result<(Vec<GroupMember>, Option<DeviceName>), Problem> {
        let group = self.find_group(address)?;
        let MemberPage { members, next, .. } = self.stores.area.members(&group, after, max);
        let members =
            members.iter().filter_map(|(name, _)| self.stores.area.device(name)).map(|view| GroupMember {
                name: view.name.to_string(),
                id: self.stores.distinct_id(&view.name),
                by_pattern: group.matches(&view.name),
                connected: view.session.is_some(),
                waiting: view.waiting as u64,
            });
        Ok((members.collect(), next))
    }

    pub(crate) fn find_group(&self, address: &DeviceName) -> Result<GroupView<'_>, Problem> {
        self.stores.area.group(address).ok_or_else(|| {
            let known = Vec::from_iter(self.stores.area.groups().map(|group| group.address));
            let hint = suggestion(address.group_name(), known.iter().map(DeviceName::group_name));
            Problem::not_found(format!("{address} does not match any class or group{hint}"))
        })
    }

    fn summarize(&self, group: &GroupView<'_>) -> GroupSummary {
        let (name, count) = (group.address.group_name(), self.stores.area.known_member_count(group));
        let kind = match group.class {
            Some(_) => "class",
            None if group.is_all_devices() => "built-in",
            None => "group",
        };
        let senders = self.stores.area.group_senders(&group.address).into_iter().flatten();
        let report = GroupReport {
            name: name.to_owned(),
            kind: kind.to_owned(),
            pattern: group.pattern.map(str::to_owned),
            devices: count.unwrap_or(0),
            added: group.added_count(),
            fanning_out: self.stores.area.pending_fan_outs(name) as u64,
            senders: senders.map(ToString::to_string).collect(),
            warnings: group
                .class
                .map(|class| class_overlaps(self.stores.area.classes(), class))
                .unwrap_or_default(),
        };
        GroupSummary { report, uncounted: count.is_none().then_some(group.address) }
    }

    /// Lists the errors. Only the first gets a suggestion, because finding one is slow.
    fn explain(&self, errors: &[GroupError]) -> CappedErrors {
        let similar = match errors.first() {
            Some(GroupError::Device(OnboardError::Unknown { device })) => {
                self.find_device_ignoring_case(device)
            }
            _ => None,
        };
        let mut hint = similar.map(|name| format!("; did you mean {name}?"));
        errors.iter().map(|error| format!("{error}{}", hint.take().unwrap_or_default())).collect()
    }

    /// Returns the change and a sentence about it, with `auxiliary` before the verb.
    fn check_member_request(
        &self,
        MemberRequest { group, devices, is_member }: &MemberRequest,
        auxiliary: &str,
    ) -> Result<(MemberChange, String), OperationError> {
        let address = group_address(group)?;
        if devices.len() > GROUP_CHANGE_DEVICES_MAX {
            return Err(OperationError::TooManyDevices);
        }
        if *is_member && !self.storage.is_store_upgraded() {
            return Err(GroupError::StoreNotUpgraded.into());
        }

        let names: Result<BTreeSet<_>, _> =
            devices.iter().map(|device| self.resolve_device(device)).collect();
        let names = Vec::from_iter(names?);
        let change = self
            .stores
            .area
            .check_member_change(address, &names, *is_member)
            .map_err(|errors| self.explain(&errors))?;
        let (changed, group) = (change.device_count(), address.group_name());
        let view = self.stores.area.group(&address);
        let action = match (is_member, view) {
            (true, None) => "added to the new group",
            (true, Some(_)) => "added to group",
            (false, None) => "removed: there is no group",
            (false, Some(_)) => "removed from group",
        };
        let unchanged = match names.len() - changed {
            0 => String::new(),
            count => format!(" ({count} {} in it)", if *is_member { "already" } else { "not" }),
        };
        let stays = |name: &&DeviceName| !is_member && view.is_some_and(|view| view.matches(name));
        let staying = match names.iter().filter(stays).count() {
            0 => String::new(),
            count => format!(" ({count} still in it by its pattern)"),
        };
        let noun = if changed == 1 { "device" } else { "devices" };
        Ok((change, format!("{changed} {noun} {auxiliary}{action} {group}{unchanged}{staying}")))
    }
}

/// Describes each earlier class that takes members from the class with this index.
pub(crate) fn class_overlaps(classes: &Classes, index: usize) -> Vec<String> {
    let wider = &classes.named[index];
    let earlier = classes.named[..index].iter();
    earlier
        .filter(|class| matches(wider.pattern.as_bytes(), class.pattern.as_bytes()))
        .map(|class| {
            format!(
                "class {} takes the devices that match {} from class {name}, so a message to /{name} does not \
                 reach them; a [[group]] with the pattern {} has them all",
                class.name,
                class.pattern,
                wider.pattern,
                name = wider.name,
            )
        })
        .collect()
}
