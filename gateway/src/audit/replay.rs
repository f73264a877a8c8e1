//! Extracts from an audit trail the access decisions that were made after a backup, so that they can be
//! replayed on a restored store.
//!
//! The trail holds no tokens or passwords. Lockouts can be replayed, but new credentials can only be listed
//! for the operator.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use jiff::Timestamp;
use pg_mirror::OperationLine;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::tools::{REPLAY_FILE, SHARED_TRAIL_FILE};
use user_input::Kind;

use super::{ACTIONS_FILE, ROTATED_FILES, shared};
use crate::schema::{DeviceChange, Intake, LastBackup, Operation, ReplayAction, human};

/// The action that a restore records first in the audit trail of the new data directory.
pub(crate) const RESTORE: &str = "restore";

/// The actions in one or more audit trails that were not refused, oldest first.
#[derive(Debug, Default)]
pub(crate) struct History {
    actions: Vec<Line>,
    /// The lines that could not be read, as `FILE:LINE`.
    unreadable: Vec<String>,
    /// Whether rotation may have deleted older lines.
    is_rotated: bool,
    /// The times of the first and the last line.
    pub(crate) span: (Timestamp, Timestamp),
    /// The backups that succeeded.
    pub(crate) backups: Vec<LastBackup>,
    /// The operations from an earlier replay that are still waiting to be applied at startup.
    pending: Vec<Operation>,
    /// The text of each file of the first trail, oldest first.
    texts: Vec<String>,
    /// The shared lines, if there are several trails.
    shared: Vec<OperationLine>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Line {
    #[serde(deserialize_with = "timestamp")]
    pub(super) time: Timestamp,
    pub(super) act: String,
    outcome: String,
    who: Value,
    #[serde(default)]
    pub(super) details: Value,
    #[serde(default)]
    result: Value,
}

/// The changes to apply to a restored store, and the ones that the operator must handle manually.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Plan {
    /// The operations to apply to devices.
    pub(crate) operations: Vec<Operation>,
    /// Each changed user's new groups, or `None` if the user was removed.
    pub(crate) users: BTreeMap<String, Option<BTreeSet<String>>>,
    /// Operators that were removed. This includes those that were added again, because the backup has their
    /// old token.
    pub(crate) removed_operators: BTreeSet<String>,
    /// Devices that were enrolled after the backup.
    pub(crate) to_enrol: Vec<String>,
    /// Those of them that were added to a group, which cannot be repeated while they are unknown.
    pub(crate) to_group: Vec<String>,
    /// Devices that were issued a new token after the backup.
    pub(crate) to_rotate: Vec<String>,
    /// Users that were added, or whose password changed.
    pub(crate) passwords: BTreeSet<String>,
    /// Devices that were moved to another gateway.
    pub(crate) moved: BTreeSet<String>,
    /// MQSC commands that changed authorizations (CHLAUTH and AUTHREC).
    pub(crate) rights: Vec<String>,
    /// Other MQSC commands that changed definitions.
    pub(crate) definitions: Vec<String>,
    /// Operators that were added.
    pub(crate) added_operators: BTreeSet<String>,
    /// Operations on messages. They are not repeated, because undoing one may be the reason for the restore.
    pub(crate) not_repeated: Vec<String>,
    /// The operations that a running service refused, with its reasons.
    pub(crate) not_applied: Vec<String>,
    /// Reasons why the plan may be incomplete.
    pub(crate) warnings: Vec<String>,
}

/// The net effect of the recorded actions on one device.
#[derive(Debug, Default)]
struct DeviceChanges {
    /// Whether the token in the backup must be revoked.
    is_locked_out: bool,
    is_removed: bool,
    is_enrolled: bool,
    has_new_token: bool,
    /// The last `enable` (`Some(None)`) or `disable` (`Some(Some(intake))`), if any.
    access: Option<Option<Intake>>,
    /// Whether the last `pause` or `resume` was a pause, if there was one.
    is_paused: Option<bool>,
    is_added: bool,
    is_moved: bool,
    /// Whether the device was last added to each group or removed from it.
    groups: BTreeMap<String, bool>,
    /// The groups to which it was added at any time.
    joined: BTreeSet<String>,
}

impl History {
    /// Reads and merges trails. Each path is a data directory, or a copy of an audit file with the rotated files
    /// in the same directory. `from_database` has the lines of the shared trail.
    pub(crate) fn read(paths: &[PathBuf], from_database: &[OperationLine]) -> anyhow::Result<Self> {
        let (mut history, mut lines) = (Self::default(), Vec::new());
        let mut is_merged = paths.len() > 1 || !from_database.is_empty();
        history.parse("the database", &shared::to_text(from_database), &mut lines)?;
        for (index, path) in paths.iter().enumerate() {
            let current = if path.is_dir() { path.join(ACTIONS_FILE) } else { path.clone() };
            let mut files = existing_files(&current);
            history.is_rotated |=
                files.iter().filter(|file| **file != current).count() == ROTATED_FILES as usize;
            // Reading a missing file gives the error that names it.
            files.extend((!path.exists()).then_some(current));
            let found_before = lines.len() + history.pending.len();
            for file in files {
                let text = read_text(&file)?;
                history.parse(&file.display().to_string(), &text, &mut lines)?;
                history.texts.extend((index == 0).then_some(text));
            }
            let copy = Some(path.join(SHARED_TRAIL_FILE)).filter(|copy| copy.exists());
            if let Some(copy) = &copy {
                history.parse(&copy.display().to_string(), &read_text(copy)?, &mut lines)?;
                is_merged = true;
            }
            if path.is_dir() {
                // A damaged replay file must not block the restore that replaces its directory.
                match pending(path) {
                    Ok(operations) => history.pending.extend(operations.into_iter().flatten()),
                    Err(_) => history.unreadable.push(path.join(REPLAY_FILE).display().to_string()),
                }
            }
            anyhow::ensure!(
                lines.len() + history.pending.len() > found_before || copy.is_some(),
                "no audit trail found in {}; specify the old data directory or a copy of its {ACTIONS_FILE} \
                 (JSON lines in UTF-8)",
                path.display()
            );
        }
        // A single trail keeps its order, which is right even if the clock was set back.
        if is_merged {
            let mut seen = HashSet::new();
            lines.retain(|(_, text)| seen.insert(text.clone()));
            lines.sort_by_key(|(line, _)| line.time);
            history.shared = lines.iter().filter_map(|(_, text)| shared::shared_line(text)).collect();
        }
        let times = || lines.iter().map(|(line, _)| line.time);
        history.span = times().min().zip(times().max()).unwrap_or_default();
        lines.into_iter().for_each(|(line, _)| history.add(line));
        Ok(history)
    }

    /// Appends the valid lines of `text` to `lines`, each with its own text, and notes the others.
    fn parse(&mut self, name: &str, text: &str, lines: &mut Vec<(Line, String)>) -> anyhow::Result<()> {
        for (number, text) in (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty()) {
            match serde_json::from_str(text) {
                Ok(line) => lines.push((line, text.to_owned())),
                Err(_) => self.unreadable.push(format!("{name}:{number}")),
            }
            anyhow::ensure!(
                self.unreadable.len() <= 10_000,
                "{name} is not an audit trail: too many lines are not JSON"
            );
        }
        Ok(())
    }

    /// Writes the first trail into a restored data directory as its rotated files, and the shared lines of all
    /// trails as its shared trail, so that a later replay sees them.
    pub(crate) fn copy_into(&self, directory: &Path) -> anyhow::Result<()> {
        if !self.shared.is_empty() {
            shared::write(directory, &self.shared)?;
        }
        for (number, text) in (1..=ROTATED_FILES).zip(self.texts.iter().rev()) {
            let path = directory.join(format!("{ACTIONS_FILE}.{number}"));
            let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
            file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(File::open(directory)?.sync_all()?)
    }

    /// Describes the time span that was read, and how many entries are at or after `since`.
    pub(crate) fn describe(&self, since: Timestamp) -> String {
        if self.span == <(Timestamp, Timestamp)>::default() {
            return "The audit trail has no entries".to_owned();
        }
        let ((first, last), later) =
            (self.span, self.actions.iter().filter(|line| line.time >= since).count());
        format!(
            "Read the audit trail from {first:.0} to {last:.0}; {later} of its entries are from {since:.0} on"
        )
    }

    /// Adds a line to the history. An action has a line with the outcome "asked" and all its details,
    /// followed by a line with its final outcome. An action without the second line may have been applied, so
    /// it is kept.
    fn add(&mut self, mut line: Line) {
        let result = line.result.take();
        if line.act == "backup" {
            self.backups.extend(LastBackup::deserialize(result));
        }
        // The number of concurrent actions is bounded by the number of connections to the admin listener.
        const OVERLAP_MAX: usize = 1_000;
        let is_request_line = |earlier: &Line| {
            let is_same = |(key, value): (&String, &Value)| earlier.details[key] == *value;
            earlier.outcome == "asked"
                && (&earlier.act, &earlier.who) == (&line.act, &line.who)
                && line.details.as_object().into_iter().flatten().all(is_same)
        };
        let distance = self
            .actions
            .iter()
            .rev()
            .take(OVERLAP_MAX)
            .position(is_request_line)
            .filter(|_| line.outcome != "asked");
        let request_line = distance.map(|distance| self.actions.remove(self.actions.len() - 1 - distance));
        if line.outcome != "refused" {
            self.actions.push(Line {
                details: request_line.map_or(line.details, |request_line| request_line.details),
                ..line
            });
        }
    }

    /// Builds the replay plan from the actions at or after `since`.
    pub(crate) fn plan_since(&self, since: Timestamp) -> Plan {
        let (mut plan, mut devices) = (Plan::default(), BTreeMap::<String, DeviceChanges>::new());
        let pending: Vec<_> = self.pending.iter().map(super::action_and_details).collect();
        let later =
            self.actions.iter().filter(|line| line.time >= since).map(|line| (&line.act, &line.details));
        for (action, details) in later.chain(pending.iter().map(|(action, details)| (action, details))) {
            match super::parse_operation(action, details).as_ref().map(Operation::replay) {
                Some(ReplayAction::Ignored) => {}
                Some(ReplayAction::NotRepeated(arguments)) => {
                    plan.not_repeated.push(format!("{action} {}", arguments.join(" ")));
                }
                Some(ReplayAction::Devices(names, change)) => {
                    for name in names {
                        devices.entry(mq_name(name)).or_default().apply(change);
                    }
                }
                None => plan.apply(action, details),
            }
        }
        for (name, device) in devices {
            device.add_to_plan(name, &mut plan);
        }
        if let Some(first) = self.unreadable.first() {
            let count = self.unreadable.len();
            plan.warnings.push(format!(
                "{} of the audit trail cannot be read, the first at {first}",
                human::count(count, "line")
            ));
        }
        if let Some(first) = self.actions.first().filter(|first| self.is_rotated && first.time > since) {
            plan.warnings.push(format!(
                "the audit trail begins at {}; earlier operations were rotated out",
                first.time
            ));
        }
        if let Some(dropped) =
            self.actions.iter().rfind(|line| line.act == shared::DROPPED && line.time > since)
        {
            plan.warnings.push(format!(
                "the nodes' shared audit trail has dropped the operations before {} to limit its size; they are \
                 replayed only from the audit.jsonl of the node that made them",
                dropped.time
            ));
        }
        if let Some(first) = self.actions.first().filter(|first| first.act == RESTORE && first.time > since)
            && first.details["time_ms"].as_i64() >= Some(since.as_millisecond())
        {
            plan.warnings.push(format!(
                "the audit trail begins with a restore at {:.0}; earlier operations are in the trail of the data \
                 directory which that restore replaced, so replay that one first",
                first.time
            ));
        }
        plan
    }
}

/// Returns the files that exist of an audit file and its rotated predecessors, oldest first.
pub(super) fn existing_files(current: &Path) -> Vec<PathBuf> {
    let rotated =
        (1..=ROTATED_FILES).rev().map(|number| PathBuf::from(format!("{}.{number}", current.display())));
    rotated.chain([current.to_owned()]).filter(|file| file.exists()).collect()
}

/// Reads an audit file.
pub(super) fn read_text(file: &Path) -> anyhow::Result<String> {
    let error_context = || format!("cannot read {}", file.display());
    let mut bytes = user_input::read_bytes(file, Kind::AUDIT).with_context(error_context)?;
    // A crash can leave zero bytes in a file. Replace them, so that only their own line is lost.
    if bytes.starts_with(b"{\"") {
        bytes.iter_mut().filter(|byte| **byte == 0).for_each(|byte| *byte = b'?');
    }
    Ok(user_input::decode(&bytes, Kind::AUDIT).with_context(error_context)?.to_string())
}

/// Returns whether the details of an `mqsc` action are those of a CHLAUTH or AUTHREC command.
pub(super) fn changes_rights(details: &Value) -> bool {
    let command = details["command"].as_str().unwrap_or_default();
    matches!(command.split([' ', '(']).nth(1), Some("CHLAUTH" | "AUTHREC"))
}

/// Normalizes a device name, because operators can refer to a device by its id or by its MQ name.
fn mq_name(device: &str) -> String {
    mqe::DeviceId::new(device).map_or_else(|_| device.to_owned(), |id| id.name().to_string())
}

impl Plan {
    /// Applies an action that is not an [`Operation`].
    fn apply(&mut self, action: &str, details: &Value) {
        let text = |key: &str| details[key].as_str().unwrap_or_default().to_owned();
        match action {
            "remove-user" => {
                self.passwords.remove(&text("user"));
                self.users.insert(text("user"), None);
            }
            // A user who was removed and added again stays removed, because the backup has the old password.
            "set-groups" if self.users.get(&text("user")) != Some(&None) => {
                let groups = BTreeSet::deserialize(&details["groups"]).unwrap_or_default();
                self.users.insert(text("user"), Some(groups));
            }
            "add-user" | "set-password" => drop(self.passwords.insert(text("user"))),
            "add-operator" => drop(self.added_operators.insert(text("operator"))),
            // The backup has the old token.
            "rotate-operator" => {
                self.removed_operators.insert(text("operator"));
                self.added_operators.insert(text("operator"));
            }
            "remove-operator" => {
                self.added_operators.remove(&text("operator"));
                self.removed_operators.insert(text("operator"));
            }
            "mqsc" if changes_rights(details) => self.rights.push(text("command")),
            "mqsc" => self.definitions.push(text("command")),
            "list-messages" | "read-message" => {}
            "send" => self.not_repeated.push(format!("send {} {}", text("to"), text("queue"))),
            "dead-letters" if details["after"].is_string() => {}
            "dead-letters" => self.not_repeated.push(format!("dead-letters {}", text("action"))),
            // A later release may have recorded an operation that this one cannot parse.
            _ if details.get("device").or(details.get("devices")).is_some() => {
                self.warnings.push(format!(
                    "the audit trail has an unknown form of {action}, which is not repeated: {details}"
                ));
            }
            _ => {}
        }
    }
}

impl DeviceChanges {
    fn apply(&mut self, change: DeviceChange<'_>) {
        match change {
            DeviceChange::Revoked => (self.is_locked_out, self.has_new_token) = (true, false),
            DeviceChange::Rotated { at_once } => {
                self.is_locked_out |= at_once;
                self.has_new_token = true;
            }
            DeviceChange::Removed => (self.is_removed, self.access, self.is_paused) = (true, None, None),
            DeviceChange::Enrolled | DeviceChange::Added if self.is_removed => {
                (self.is_removed, self.is_locked_out, self.has_new_token) = (false, true, true);
                self.groups.values_mut().for_each(|is_member| *is_member = false);
            }
            DeviceChange::Enrolled => (self.is_enrolled, self.has_new_token) = (true, true),
            DeviceChange::Added => self.is_added = true,
            DeviceChange::Paused(is_paused) => self.is_paused = Some(is_paused),
            DeviceChange::Disabled(intake) => self.access = Some(Some(intake)),
            // Enabling a device also cancels a removal in progress.
            DeviceChange::Enabled => (self.is_removed, self.access) = (false, Some(None)),
            DeviceChange::Moved(is_moved) => self.is_moved = is_moved,
            DeviceChange::Membership { group, is_member } => {
                self.groups.insert(group.to_owned(), is_member);
                self.joined.extend(is_member.then(|| group.to_owned()));
            }
        }
    }

    fn add_to_plan(self, name: String, plan: &mut Plan) {
        let device = || name.clone();
        plan.moved.extend(self.is_moved.then(device));
        // A removal is replayed as a revocation, which destroys no messages.
        if self.is_removed {
            return plan.operations.push(Operation::RevokeDevice { device: name });
        }
        // Add a restricted device first. If the backup does not contain it, it could otherwise regain access
        // through onboarding.
        let is_restricted =
            self.is_locked_out || matches!(self.access, Some(Some(_))) || self.is_paused == Some(true);
        if is_restricted || self.is_added && !self.is_moved {
            plan.operations.push(Operation::AddDevice { device: device() });
        }
        plan.operations.extend(self.is_locked_out.then(|| Operation::RevokeDevice { device: device() }));
        plan.operations.extend(self.access.map(|disabled| match disabled {
            Some(intake) => Operation::DisableDevice { device: device(), intake },
            None => Operation::EnableDevice { device: device() },
        }));
        plan.operations.extend(self.is_paused.map(|is_paused| match is_paused {
            true => Operation::PauseDevice { device: device() },
            false => Operation::ResumeDevice { device: device() },
        }));
        if self.is_enrolled && self.groups.values().any(|is_member| *is_member) {
            plan.to_group.push(device());
        }
        for (group, is_member) in self.groups {
            // Without the addition, the removal of a device that also matches the pattern would be refused.
            if !is_member && self.joined.contains(&group) {
                plan.operations.push(Operation::change_members(group.clone(), vec![device()], true));
            }
            plan.operations.push(Operation::change_members(group, vec![device()], is_member));
        }
        match (self.has_new_token, self.is_enrolled && !self.is_locked_out) {
            (true, true) => plan.to_enrol.push(name),
            (true, false) => plan.to_rotate.push(name),
            (false, _) => {}
        }
    }
}

/// Returns the device that an operation of a plan applies to.
pub(crate) fn target_device(operation: &Operation) -> &str {
    match operation {
        Operation::AddDevice { device }
        | Operation::RevokeDevice { device }
        | Operation::DisableDevice { device, .. }
        | Operation::PauseDevice { device }
        | Operation::ResumeDevice { device }
        | Operation::EnableDevice { device } => device,
        Operation::AddToGroup { devices, .. } | Operation::RemoveFromGroup { devices, .. } => {
            devices.first().map_or("", String::as_str)
        }
        _ => "",
    }
}

/// Returns whether a refused operation was unnecessary, given the HTTP status of a lookup of its device. A
/// plan does not know which devices the backup has, so it may add one that exists, or revoke one that does
/// not.
pub(crate) fn was_unnecessary(operation: &Operation, lookup_status: u16) -> bool {
    lookup_status == if matches!(operation, Operation::AddDevice { .. }) { 200 } else { 404 }
}

/// Returns the operations that are deferred to the next start of the service in this data directory.
pub(crate) fn pending(directory: &Path) -> anyhow::Result<Option<Vec<Operation>>> {
    let file = directory.join(REPLAY_FILE);
    let read = match fs::read(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
    };
    read.map(Some)
        .with_context(|| format!("cannot read {}: remove it and run `store replay` again", file.display()))
}

/// Durably appends operations to apply at the next start.
pub(crate) fn defer(directory: &Path, operations: &[Operation]) -> anyhow::Result<()> {
    replace(directory, &[&pending(directory)?.unwrap_or_default(), operations].concat())
}

/// Durably replaces the operations to apply at the next start. If there are none, removes the file.
pub(crate) fn replace(directory: &Path, operations: &[Operation]) -> anyhow::Result<()> {
    let file = directory.join(REPLAY_FILE);
    let write = || {
        if !operations.is_empty() {
            return replace_file(directory, REPLAY_FILE, &serde_json::to_vec_pretty(operations)?);
        }
        fs::remove_file(&file)?;
        File::open(directory)?.sync_all()
    };
    write().with_context(|| format!("cannot update {}", file.display()))
}

/// Atomically and durably replaces a private file of a data directory.
pub(super) fn replace_file(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temp_path = directory.join(format!("{name}.new"));
    let mut new = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
    new.write_all(content)?;
    new.sync_all()?;
    fs::rename(&temp_path, directory.join(name))?;
    File::open(directory)?.sync_all()
}

fn timestamp<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the plan from second 10 onwards, given lines of (second, action, outcome, device).
    fn plan(lines: &[(i64, &str, &str, &str)]) -> Plan {
        let mut history = History::default();
        for (second, action, outcome, device) in lines {
            let time = Timestamp::from_second(*second).unwrap();
            let details = match *action {
                "enrol-devices" | "rotate-tokens" => {
                    json!({ "devices": [{ "device": device, "token_sha256": "********" }] })
                }
                _ => json!({ "device": device }),
            };
            history.add(Line {
                time,
                act: (*action).to_owned(),
                outcome: (*outcome).to_owned(),
                who: json!({}),
                details,
                result: Value::Null,
            });
        }
        history.plan_since(Timestamp::from_second(10).unwrap())
    }

    fn revoked(plan: &Plan) -> Vec<&str> {
        let names = plan.operations.iter().filter_map(|operation| match operation {
            Operation::RevokeDevice { device } => Some(device.as_str()),
            _ => None,
        });
        names.collect()
    }

    #[test]
    fn skips_refused_and_pre_backup_actions() {
        let plan = plan(&[
            (1, "revoke-device", "asked", "BEFORE"),
            (2, "revoke-device", "done", "BEFORE"),
            (9, "revoke-device", "asked", "ACROSS"),
            (11, "revoke-device", "asked", "REFUSED"),
            (11, "revoke-device", "done", "ACROSS"),
            (12, "revoke-device", "refused", "REFUSED"),
            (13, "revoke-device", "asked", "CRASHED"),
            (14, "revoke-device", "asked", "UNKNOWN"),
            (14, "revoke-device", "unknown", "UNKNOWN"),
        ]);
        assert_eq!(revoked(&plan), ["ACROSS", "CRASHED", "UNKNOWN"]);
    }

    #[test]
    fn warns_about_unknown_device_operations() {
        let plan = plan(&[(11, "quarantine-device", "done", "SHOP"), (12, "read-message", "done", "SHOP")]);
        assert!(matches!(&plan.warnings[..], [warning] if warning.contains("quarantine-device")), "{plan:?}");
    }

    #[test]
    fn adopt_operation_audit_format_is_stable() {
        let adopt = Operation::MoveDevice { device: "SHOP".to_owned(), to: crate::schema::MoveTarget::Adopt };
        let (action, details) = crate::audit::action_and_details(&adopt);
        assert_eq!(details, json!({ "device": "SHOP", "to": "@here" }));
        assert_eq!(crate::audit::parse_operation(&action, &details), Some(adopt));
    }

    #[test]
    fn id_and_mq_name_identify_same_device() {
        let plan = plan(&[(11, "remove-device", "done", "SHOP_1"), (12, "enrol-devices", "done", "SHOP-1")]);
        assert_eq!(revoked(&plan), ["SHOP_1"]);
    }

    #[test]
    fn later_actions_never_reinstate_old_token() {
        let plan = plan(&[
            (11, "revoke-device", "done", "REPLACED"),
            (11, "remove-device", "done", "AGAIN"),
            (11, "remove-device", "done", "KEPT"),
            (12, "rotate-tokens", "done", "REPLACED"),
            (12, "enrol-devices", "done", "AGAIN"),
            (12, "enable-device", "done", "KEPT"),
            (12, "enrol-devices", "done", "NEW"),
        ]);
        assert_eq!(revoked(&plan), ["AGAIN", "REPLACED"]);
        assert_eq!(plan.to_rotate, ["AGAIN", "REPLACED"]);
        assert_eq!(plan.to_enrol, ["NEW"]);
    }
}
