//! `store replay`: reapplies to a restored store the revocations that the old audit trail recorded after the
//! backup.

use jiff::Timestamp;
use serde_json::json;
use store::tools;

use super::show::abbreviated_list;
use super::trails::{SchemaArgs, Trails};
use crate::audit::replay::{self, Plan};
use crate::cli::http::{OperationError, ServiceArgs, percent_encode};
use crate::cli::location::LocationArgs;
use crate::schema::Operation;
use crate::service::Offline;

const AT_STARTUP: &str = "at the next startup, before connections are accepted";

/// Applies the plan unless this is a dry run. Returns report lines that describe what was done and what
/// remains to be done.
pub(super) fn apply(
    plan: &mut Plan,
    location: &LocationArgs,
    tls: &mqe_tls::TlsArgs,
    is_dry_run: bool,
) -> anyhow::Result<Vec<String>> {
    let directory = location.directory_for_writing()?;
    anyhow::ensure!(
        tools::is_data_directory(&directory),
        "no store found in {}; specify the restored store with --data",
        directory.display()
    );
    let is_running = tools::is_in_use(&directory)?;
    anyhow::ensure!(
        is_running || !store::mirror::is_replica(&directory),
        "{} is mirrored; run this command on the active node",
        directory.display()
    );
    let when = if is_running { "now" } else { AT_STARTUP };
    if is_dry_run {
        return Ok([describe_plan(plan, when), vec!["dry run: nothing was changed".to_owned()]].concat());
    }
    change_accounts(plan, location)?;
    if is_running {
        send_operations(plan, &ServiceArgs::new(None, location, tls))?;
    } else if !plan.operations.is_empty() {
        replay::defer(&directory, &plan.operations)?;
    }
    Ok(describe_plan(plan, when))
}

/// The outcome of [`apply_to_mirror`].
pub(in crate::cli) struct Replayed {
    pub(in crate::cli) lines: Vec<String>,
    /// Whether no operation failed.
    pub(in crate::cli) is_complete: bool,
}

/// Repeats the changes since `since` in the shared trail and in this node's own, on a mirrored store that this
/// process has open.
pub(in crate::cli) fn apply_to_mirror(
    store: &Offline,
    location: &LocationArgs,
    since: Timestamp,
) -> anyhow::Result<Replayed> {
    let trails = Trails::read(&[location.directory()?], &SchemaArgs::default(), location)?;
    trails.schema_error.map_or(Ok(()), Err)?;
    let mut plan = trails.history.plan_since(since);
    change_accounts(&plan, location)?;
    for operation in std::mem::take(&mut plan.operations) {
        let device = replay::target_device(&operation);
        match store.operate(operation.clone()) {
            Ok(()) => plan.operations.push(operation),
            Err(_) if replay::was_unnecessary(&operation, store.device_status(device)) => {}
            Err(problem) => {
                let (action, _) = crate::audit::action_and_details(&operation);
                plan.not_applied.push(format!("{action} {device}: {}", problem.detail));
            }
        }
    }
    Ok(Replayed { lines: describe_plan(&plan, "now"), is_complete: plan.not_applied.is_empty() })
}

/// Returns the report lines that [`apply`] would return for a stopped store.
pub(super) fn predict(plan: &Plan) -> Vec<String> {
    describe_plan(plan, AT_STARTUP)
}

/// Sends the operations to a running service, and keeps in the plan only those that were applied.
fn send_operations(plan: &mut Plan, service: &ServiceArgs) -> anyhow::Result<()> {
    for operation in std::mem::take(&mut plan.operations) {
        let device = replay::target_device(&operation);
        match service.post_operation(&operation) {
            Ok(_) => plan.operations.push(operation),
            Err(error) if error.downcast_ref().is_some_and(OperationError::is_refusal) => {
                let lookup = service.get(&format!("/devices/{}", percent_encode(device)))?;
                if !replay::was_unnecessary(&operation, lookup.status) {
                    let (action, _) = crate::audit::action_and_details(&operation);
                    plan.not_applied.push(format!("{action} {device}: {error}"));
                }
            }
            Err(error) => {
                return Err(error.context(format!("stopped at device {device}; run the command again")));
            }
        }
    }
    Ok(())
}

fn change_accounts(plan: &Plan, location: &LocationArgs) -> anyhow::Result<()> {
    for name in &plan.removed_operators {
        crate::cli::operators::remove(location, name)?;
    }
    if plan.users.is_empty() {
        return Ok(());
    }
    crate::cli::users::change(location, |users| {
        for (name, groups) in &plan.users {
            match (groups, users.get_mut(name)) {
                (Some(groups), Some(user)) => user.groups.clone_from(groups),
                _ => drop(users.remove(name)),
            }
        }
        Ok(())
    })?;
    for (user, groups) in &plan.users {
        let action = if groups.is_some() { "set-groups" } else { "remove-user" };
        location.record_account_change(action, json!({ "user": user, "groups": groups }))?;
    }
    Ok(())
}

fn describe_plan(plan: &Plan, when: &str) -> Vec<String> {
    let [mut revoked, mut disabled, mut enabled, mut removed, mut regrouped] = [const { Vec::new() }; 5];
    let [mut added, mut paused, mut resumed, mut grouped] = [const { Vec::new() }; 4];
    for operation in &plan.operations {
        match operation {
            Operation::RevokeDevice { device } => revoked.push(device),
            Operation::DisableDevice { device, .. } => disabled.push(device),
            Operation::EnableDevice { device } => enabled.push(device),
            Operation::AddDevice { device } => added.push(device),
            Operation::PauseDevice { device } => paused.push(device),
            Operation::ResumeDevice { device } => resumed.push(device),
            Operation::AddToGroup { devices, .. } | Operation::RemoveFromGroup { devices, .. } => {
                grouped.extend(devices);
            }
            _ => {}
        }
    }
    let restricted: std::collections::BTreeSet<_> =
        revoked.iter().chain(&disabled).chain(&paused).copied().collect();
    grouped.dedup();
    added.retain(|device| !restricted.contains(device));
    for (user, groups) in &plan.users {
        if groups.is_some() { &mut regrouped } else { &mut removed }.push(user);
    }
    let lists: [(&str, Vec<&String>); _] = [
        (&format!("Devices revoked {when}"), revoked),
        (&format!("Devices disabled {when}"), disabled),
        (&format!("Devices enabled {when}"), enabled),
        (&format!("Devices paused {when}"), paused),
        (&format!("Devices resumed {when}"), resumed),
        (&format!("Devices added {when}"), added),
        (&format!("Devices whose groups are changed {when}"), grouped),
        ("Users removed", removed),
        ("Operators removed", plan.removed_operators.iter().collect()),
        ("Users whose groups were set", regrouped),
        (
            "Enrol these devices again with their passwords or tokens (`devices import-passwords FILE`, `devices enrol --file TOKENS`)",
            plan.to_enrol.iter().collect(),
        ),
        (
            "Then add these to their groups again (`groups import`, `groups add`)",
            plan.to_group.iter().collect(),
        ),
        (
            "Set the current tokens of these devices again (`devices rotate --at-once --file TOKENS`)",
            plan.to_rotate.iter().collect(),
        ),
        (
            "Set the passwords of these users again (`users set-password`, `users add`)",
            plan.passwords.iter().collect(),
        ),
        (
            "These devices were moved to another gateway, but the restore brought them back; remove them here (`devices remove`)",
            plan.moved.iter().collect(),
        ),
        ("Add these operators again (`operators add`)", plan.added_operators.iter().collect()),
        ("These operations on messages are undone, and not repeated", plan.not_repeated.iter().collect()),
        ("These MQSC commands are undone, and not repeated", plan.definitions.iter().collect()),
    ];
    let listed = lists.iter().filter(|(_, names)| !names.is_empty());
    let mut lines: Vec<String> =
        listed.map(|(heading, names)| format!("{heading}: {}", abbreviated_list(names))).collect();
    lines.extend(plan.rights.iter().map(|command| format!("Run this MQSC command again: {command}")));
    lines.extend(plan.not_applied.iter().map(|operation| format!("FAILED: {operation}")));
    if lines.is_empty() {
        lines.push(
            "The audit trail records no changes to this store's credentials or permissions since that time"
                .to_owned(),
        );
    }
    lines.extend(plan.warnings.iter().map(|warning| format!("WARNING: {warning}")));
    lines
}
