//! The options that select devices for an action: names, patterns, a file, a group, a class or a state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Context;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use mqe::{DeviceId, DeviceName, InvalidDeviceId};

use super::device_list::{ColumnArgs, DeviceList, GroupLists, ListPurpose, ListedDevice};
use crate::cli::http::{ServiceArgs, percent_encode};
use crate::cli::response;
use crate::schema::{DeviceQuery, DeviceState, Page, SelectedDevice};

/// The filters that lists and actions share.
#[derive(Debug, Args)]
pub(super) struct DeviceFilter {
    /// Only members of this group
    #[arg(long = "group", value_name = "GROUP")]
    member_of: Option<String>,
    /// Only members of this class
    #[arg(long, value_name = "CLASS")]
    class: Option<String>,
    /// Only devices in this state
    #[arg(long, value_name = "STATE", value_parser = state_parser())]
    state: Option<DeviceState>,
}

impl DeviceFilter {
    pub(super) fn to_query(&self) -> DeviceQuery {
        DeviceQuery {
            group: self.member_of.clone(),
            class: self.class.clone(),
            state: self.state,
            ..DeviceQuery::default()
        }
    }

    fn is_set(&self) -> bool {
        self.member_of.is_some() || self.class.is_some() || self.state.is_some()
    }
}

/// Accepts the states without their descriptions, which would fill the help of every action.
fn state_parser() -> impl TypedValueParser<Value = DeviceState> {
    let states = DeviceState::value_variants().iter().filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(states.map(|state| state.help(None::<&str>)))
        .try_map(|name| DeviceState::from_str(&name, false))
}

#[derive(Debug, Args)]
pub(super) struct DeviceSelector {
    /// Device names, or quoted patterns in which * matches any characters
    #[arg(value_name = "DEVICE", required_unless_present_any = ["file", "member_of", "class", "state"], conflicts_with = "file", value_parser = name_or_pattern)]
    names: Vec<String>,
    /// Read devices from a file (- for standard input): NAME or NAME TOKEN lines, CSV whose header has a
    /// name and optionally a token column, or JSON such as the output of `devices list --json`
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    columns: ColumnArgs,
    #[command(flatten)]
    filter: DeviceFilter,
    /// Resume an interrupted command after this device, which its last progress line names
    #[arg(long, value_name = "DEVICE", value_parser = DeviceId::new)]
    after: Option<DeviceId>,
}

impl DeviceSelector {
    /// Returns whether the service finds the devices, so that the operator has not seen their names.
    pub(super) fn is_search(&self) -> bool {
        self.filter.is_set() || self.names.iter().any(|name| name.contains('*'))
    }

    /// Returns the device, if the selection is just one name.
    pub(super) fn only_name(&self) -> Option<&str> {
        (self.names.len() == 1 && !self.is_search() && self.after.is_none()).then(|| self.names[0].as_str())
    }

    /// Returns the devices: those of a search in name order, and otherwise as listed.
    pub(super) fn select(
        &self,
        service: &ServiceArgs,
        purpose: ListPurpose,
        group_columns: &[String],
    ) -> anyhow::Result<DeviceList> {
        let mut list = match &self.file {
            Some(file) => self.columns.read(file, purpose, group_columns)?,
            None => DeviceList {
                devices: self.names.iter().map(|name| (name.clone(), None)).collect(),
                groups: GroupLists::new(),
            },
        };
        if self.is_search() {
            list.devices = self.search(service, list.devices, purpose)?;
        } else if let Some(after) = self.after {
            let last =
                list.devices.iter().position(|(id, _)| mq_name(id).is_ok_and(|name| name == after.name()));
            list.devices.drain(..=last.with_context(|| format!("--after: the list has no device {after}"))?);
        }
        Ok(list)
    }

    fn search(
        &self,
        service: &ServiceArgs,
        listed: Vec<ListedDevice>,
        purpose: ListPurpose,
    ) -> anyhow::Result<Vec<ListedDevice>> {
        let (patterns, named): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|(name, _)| name.contains('*'));
        let mut patterns = Vec::from_iter(patterns.into_iter().map(|(pattern, _)| pattern));
        if self.names.is_empty() && self.file.is_none() {
            patterns.push("*".to_owned());
        }
        if let Some(class) = &self.filter.class {
            // This reports a misspelt class, which the filter would take for an empty one.
            service.get_json(&format!("/groups/{}", percent_encode(class)))?;
        }
        let mut selected = BTreeMap::new();
        for pattern in patterns {
            let found = find(service, DeviceQuery { name: Some(pattern.clone()), ..self.filter.to_query() })?;
            // With a filter or --after, an empty result is normal for a command that is repeated.
            anyhow::ensure!(
                !found.is_empty() || self.filter.is_set() || self.after.is_some(),
                "no device matches {pattern:?} (names are case-sensitive); nothing was changed"
            );
            let wants_moved =
                purpose == ListPurpose::SelectMoved || self.filter.state == Some(DeviceState::Moved);
            if !wants_moved && !found.is_empty() && found.iter().all(|device| device.has_moved) {
                eprintln!("note: all matches of {pattern:?} have moved away; `--state moved` selects them");
            }
            for device in found.into_iter().filter(|device| wants_moved || !device.has_moved) {
                selected.insert(mq_name(&device.id)?, (device.id, None));
            }
        }
        let passing = (self.filter.is_set() && !named.is_empty())
            .then(|| find_names(service, self.filter.to_query()))
            .transpose()?;
        let known = passing.is_some().then(|| find_names(service, DeviceQuery::default())).transpose()?;
        for device in named {
            let name = mq_name(&device.0)?;
            // A repeated command may have removed devices of its list, but a new or misspelt name must not be skipped.
            let may_be_gone = self.file.is_some() && purpose != ListPurpose::SetTokens;
            anyhow::ensure!(
                may_be_gone || known.as_ref().is_none_or(|known| known.contains(&name)),
                "device {} is not known, and --group, --class and --state only select known devices; nothing was changed. \
                 To put a new device into a group, create it and then use `groups add`",
                device.0
            );
            if passing.as_ref().is_none_or(|passing| passing.contains(&name)) {
                selected.insert(name, device);
            }
        }
        selected.retain(|name, _| self.after.is_none_or(|after| *name > after.name()));
        Ok(selected.into_values().collect())
    }
}

/// Returns the MQ names of all devices that match a query.
pub(super) fn find_names(service: &ServiceArgs, query: DeviceQuery) -> anyhow::Result<BTreeSet<DeviceName>> {
    find(service, query)?.iter().map(|device| Ok(mq_name(&device.id)?)).collect()
}

/// Returns the number of messages that wait for these devices.
pub(super) fn count_waiting(service: &ServiceArgs, devices: &[ListedDevice]) -> anyhow::Result<u64> {
    let names = BTreeSet::from_iter(devices.iter().flat_map(|(id, _)| mq_name(id)));
    let found = find(service, DeviceQuery { waiting: true, ..DeviceQuery::default() })?;
    let selected = found.iter().filter(|device| mq_name(&device.id).is_ok_and(|name| names.contains(&name)));
    Ok(selected.map(|device| device.waiting).sum())
}

pub(super) fn mq_name(id: &str) -> Result<DeviceName, InvalidDeviceId> {
    DeviceId::new(id).map(|id| id.name())
}

fn find(service: &ServiceArgs, query: DeviceQuery) -> anyhow::Result<Vec<SelectedDevice>> {
    let (mut query, mut devices) = (DeviceQuery { limit: Some(usize::MAX), ..query }, Vec::new());
    loop {
        let page: Page<_> = response::parse(
            &service.get_json(&format!("/device-ids?{}", serde_urlencoded::to_string(&query)?))?,
        )?;
        devices.extend(page.items);
        query.after = page.next;
        if query.after.is_none() {
            return Ok(devices);
        }
    }
}

fn name_or_pattern(text: &str) -> anyhow::Result<String> {
    if let Some(group) = text.strip_prefix('/') {
        anyhow::bail!("select a group with --group {group}");
    }
    let id = DeviceId::new(&text.replace('*', "_"))?;
    Ok(if text.contains('*') { text.to_owned() } else { id.to_string() })
}
