//! `groups list|show|add|remove|import`: manages the groups of devices that one message can address.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use mqe::DeviceName;

use super::bulk::{Action, announce};
use super::device_list::{ColumnArgs, GroupLists, ListPurpose};
use super::pages::PagedList;
use super::selector::DeviceSelector;
use crate::cli::destructive::{self, ConfirmArgs, DryRunArgs};
use crate::cli::http::{ServiceArgs, percent_encode};
use crate::cli::response::ListingArgs;
use crate::cli::table::{format_pairs, table_from_items};
use crate::schema::{
    GROUP_CHANGE_DEVICES_MAX, GroupMember, GroupReport, Operation, OperationReport, PageQuery, human,
};
use crate::settings::group_address;

const CSV_COLUMNS: &str = "name kind pattern devices added fanning_out senders";

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway groups add north SHOP1 SHOP2\n  mqe-gateway groups list")]
pub(in crate::cli) struct GroupsArgs {
    #[command(subcommand)]
    command: GroupsCommand,
}

#[derive(Debug, Subcommand)]
enum GroupsCommand {
    /// List the groups and classes that a message can address as QUEUE%/NAME
    #[command(after_help = "Example:\n  mqe-gateway groups list")]
    List(ListingArgs),
    /// Show a group or class and its members; with --json or --csv, only the members
    #[command(after_help = "Example:\n  mqe-gateway groups show north --csv")]
    Show {
        /// Name of the group or class
        group: String,
        /// Maximum number of members to print [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
        #[command(flatten)]
        output: ListingArgs,
    },
    /// Add known devices to a group, and create it if it is new
    #[command(
        after_help = "Example:\n  mqe-gateway groups add north SHOP1 SHOP2\n  mqe-gateway groups add pilot --file pilot.csv"
    )]
    Add(ChangeArgs),
    /// Remove devices from a group; the messages that wait for them stay
    #[command(after_help = "Example:\n  mqe-gateway groups remove north SHOP2")]
    Remove(ChangeArgs),
    /// Add known devices to the groups that a column of a device list names
    #[command(after_help = "Example:\n  mqe-gateway groups import --file shops.csv --group-column region")]
    Import {
        /// The device list (- for standard input): CSV with a header, or JSON
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
        /// Heading of a column with group names, separated by ; , or |. Can be repeated
        #[arg(long, value_name = "HEADING", default_value = "groups")]
        group_column: Vec<String>,
        #[command(flatten)]
        columns: ColumnArgs,
        #[command(flatten)]
        output: DryRunArgs,
    },
}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// Group name
    #[arg(value_parser = group_address)]
    group: DeviceName,
    #[command(flatten)]
    selector: DeviceSelector,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: DryRunArgs,
}

pub(in crate::cli) fn run(args: &GroupsArgs) -> anyhow::Result<()> {
    match &args.command {
        GroupsCommand::List(output) => {
            output.format.print(&output.get::<Vec<_>>("/groups")?, CSV_COLUMNS, format_list)
        }
        GroupsCommand::Show { group, limit, output } => show(group, *limit, output),
        GroupsCommand::Add(args) => change(&operations(&args.read(true)?, true), &args.output),
        GroupsCommand::Remove(args) => {
            // The operation accepts an unknown group, so that it can be repeated. Here that is a typing error.
            args.output.result.service.get_json(&group_path(args.group.as_str()))?;
            change(&operations(&args.read(false)?, false), &args.output)
        }
        GroupsCommand::Import { file, group_column, columns, output } => {
            change(&operations(&columns.read(file, ListPurpose::Select, group_column)?.groups, true), output)
        }
    }
}

/// Splits the additions or removals into operations of a size that the service accepts.
pub(super) fn operations(groups: &GroupLists, is_member: bool) -> Vec<Operation> {
    let parts = groups.iter().flat_map(|(group, devices)| {
        devices.chunks(GROUP_CHANGE_DEVICES_MAX).map(|part| (group.group_name().to_owned(), part.to_vec()))
    });
    parts.map(|(group, devices)| Operation::change_members(group, devices, is_member)).collect()
}

/// Performs the operations in order, and returns their effects.
pub(super) fn perform(service: &ServiceArgs, operations: &[Operation]) -> anyhow::Result<OperationReport> {
    let mut report = OperationReport::default();
    for (applied, operation) in operations.iter().enumerate() {
        let stopped =
            || format!("stopped after {applied} of {} to groups", human::count(operations.len(), "change"));
        report.done.extend(service.post_operation(operation).with_context(stopped)?.done);
    }
    Ok(report)
}

impl ChangeArgs {
    fn read(&self, is_member: bool) -> anyhow::Result<GroupLists> {
        let service = &self.output.result.service;
        let devices = self.selector.select(service, ListPurpose::Select, &[])?.devices;
        if !self.output.dry_run {
            let verb = format!(
                "{} group {}",
                if is_member { "added to" } else { "removed from" },
                self.group.group_name()
            );
            let action = if is_member { Action::harmless(&verb) } else { Action::destructive(&verb) };
            announce(service, &self.selector, &devices, action, &self.confirm)?;
        }
        Ok(BTreeMap::from([(self.group, devices.into_iter().map(|(name, _)| name).collect())]))
    }
}

/// Checks all operations before it performs any, so that an unknown device at the end of a list changes nothing.
fn change(operations: &[Operation], output: &DryRunArgs) -> anyhow::Result<()> {
    match operations {
        [] => anyhow::bail!("the list has no device for any group"),
        [operation] => return output.operate(operation).context("cannot change the group"),
        _ => {}
    }
    let (service, mut report) = (&output.result.service, OperationReport::default());
    for operation in operations {
        report.done.extend(destructive::predict(service, operation).context("no changes were made")?.done);
    }
    if !output.dry_run {
        report = perform(service, operations).context("run the command again to continue")?;
    } else if !output.result.json {
        return destructive::print_effects(&report.done);
    }
    let text = if output.result.json { serde_json::to_string(&report)? } else { report.done.join("\n") };
    Ok(writeln!(io::stdout(), "{}", user_input::escape_lines(&text))?)
}

fn group_path(group: &str) -> String {
    format!("/groups/{}", percent_encode(group.strip_prefix('/').unwrap_or(group)))
}

fn format_list(groups: &[GroupReport]) -> String {
    let heading = ["NAME", "KIND", "PATTERN", "DEVICES", "ADDED", "BEING COPIED", "SENDERS"];
    let table = table_from_items(&heading, groups, |group| {
        let texts = [group.name.clone(), group.kind.clone(), group.pattern.clone().unwrap_or_default()];
        let counts = [group.devices, group.added, group.fanning_out].map(|count| count.to_string());
        [&texts[..], &counts, &[group.describe_senders()]].concat()
    });
    let warnings =
        groups.iter().flat_map(|group| &group.warnings).map(|warning| format!("\nnote: {warning}\n"));
    [table].into_iter().chain(warnings).collect()
}

fn show(group: &str, limit: Option<usize>, output: &ListingArgs) -> anyhow::Result<()> {
    let path = group_path(group);
    if output.format.is_table() {
        let group: GroupReport = output.get(&path)?;
        let mut lines = vec![("name", group.name.clone()), ("kind", group.kind.clone())];
        lines.extend(group.pattern.clone().map(|pattern| ("pattern", pattern)));
        lines.extend([("devices", group.devices.to_string()), ("senders", group.describe_senders())]);
        lines.push(("messages being copied", group.fanning_out.to_string()));
        lines.extend(group.warnings.into_iter().map(|warning| ("note", warning)));
        writeln!(io::stdout(), "{}", format_pairs(&lines))?;
    }
    let row = |member: &GroupMember, _| {
        let membership = if member.by_pattern { "pattern" } else { "added" };
        let connected = if member.connected { "yes" } else { "no" };
        vec![
            member.id.as_ref().unwrap_or(&member.name).clone(),
            membership.to_owned(),
            connected.to_owned(),
            member.waiting.to_string(),
        ]
    };
    let heading = &["DEVICE", "MEMBERSHIP", "CONNECTED", "WAITING"];
    let columns = "name by_pattern connected waiting";
    PagedList { service: &output.service, format: output.format, columns, limit, heading, row }
        .print(&format!("{path}/members"), |after, limit| PageQuery { after, limit: Some(limit) })
}
