//! Extracts from an audit trail the access decisions that were made after a backup, so that they can be
//! replayed on a restored store.
//!
//! The trail holds no tokens or passwords. Lockouts can be replayed, but new credentials can only be listed
//! for the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::tools::REPLAY_FILE;
use user_input::Kind;

use super::{ACTIONS_FILE, ROTATED_FILES};
use crate::schema::{DeviceChange, Intake, LastBackup, Operation, ReplayAction};

/// The action that a restore records first in the audit trail of the new data directory.
pub(crate) const RESTORE: &str = "restore";

/// The actions in an audit trail that were not refused, oldest first.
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
    /// The text of each file, oldest first.
    texts: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Line {
    #[serde(deserialize_with = "timestamp")]
    time: Timestamp,
    act: String,
    outcome: String,
    who: Value,
    #[serde(default)]
    details: Value,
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
}

impl History {
    /// Reads the trail of a data directory, or a copy of its file, with the rotated files in the same
    /// directory.
    pub(crate) fn read(path: &Path) -> anyhow::Result<Self> {
        let current = if path.is_dir() { path.join(ACTIONS_FILE) } else { path.to_owned() };
        let rotated =
            (1..=ROTATED_FILES).rev().map(|number| PathBuf::from(format!("{}.{number}", current.display())));
        let mut files: Vec<_> = rotated.filter(|file| file.exists()).collect();
        let mut history = Self { is_rotated: files.len() == ROTATED_FILES as usize, ..Self::default() };
        files.extend(Some(current).filter(|file| !path.is_dir() || file.exists()));
        if path.is_dir() {
            // A damaged replay file must not block the restore that replaces its directory.
            match pending(path) {
                Ok(operations) => history.pending = operations.unwrap_or_default(),
                Err(_) => history.unreadable.push(path.join(REPLAY_FILE).display().to_string()),
            }
        }
        let mut lines_read = 0;
        for file in &files {
            let error_context = || format!("cannot read {}", file.display());
            let mut bytes = user_input::read_bytes(file, Kind::AUDIT).with_context(error_context)?;
            // A crash can leave zero bytes in a file. Replace them, so that only their own line is lost.
            if bytes.starts_with(b"{\"") {
                bytes.iter_mut().filter(|byte| **byte == 0).for_each(|byte| *byte = b'?');
            }
            let text = user_input::decode(&bytes, Kind::AUDIT).with_context(error_context)?;
            for (number, line) in (1..).zip(text.lines()) {
                match serde_json::from_str::<Line>(line) {
                    Ok(line) => {
                        let (first, last) =
                            if lines_read == 0 { (line.time, line.time) } else { history.span };
                        history.span = (first.min(line.time), last.max(line.time));
                        lines_read += 1;
                        history.add(line);
                    }
                    Err(_) if line.trim().is_empty() => {}
                    Err(_) => {
                        anyhow::ensure!(
                            history.unreadable.len() < 10_000,
                            "{} is not an audit trail: too many lines are not JSON",
                            file.display()
                        );
                        history.unreadable.push(format!("{}:{number}", file.display()));
                    }
                }
            }
            history.texts.push(text.to_string());
        }
        anyhow::ensure!(
            lines_read > 0 || !history.pending.is_empty(),
            "no audit trail found in {}; specify the old data directory or a copy of its {ACTIONS_FILE} \
             (JSON lines in UTF-8)",
            path.display()
        );
        Ok(history)
    }

    /// Writes the trail into a restored data directory as its rotated files, so that a later replay sees all
    /// of it.
    pub(crate) fn copy_into(&self, directory: &Path) -> anyhow::Result<()> {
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
            plan.warnings
                .push(format!("{count} lines of the audit trail cannot be read, the first at {first}"));
        }
        if let Some(first) = self.actions.first().filter(|first| self.is_rotated && first.time > since) {
            plan.warnings.push(format!(
                "the audit trail begins at {}; earlier operations were rotated out",
                first.time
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
            "remove-operator" => {
                self.added_operators.remove(&text("operator"));
                self.removed_operators.insert(text("operator"));
            }
            "mqsc" if matches!(text("command").split([' ', '(']).nth(1), Some("CHLAUTH" | "AUTHREC")) => {
                self.rights.push(text("command"));
            }
            "mqsc" => self.definitions.push(text("command")),
            "list-messages" | "read-message" => {}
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
    fn apply(&mut self, change: DeviceChange) {
        match change {
            DeviceChange::Revoked => (self.is_locked_out, self.has_new_token) = (true, false),
            DeviceChange::Rotated { at_once } => {
                self.is_locked_out |= at_once;
                self.has_new_token = true;
            }
            DeviceChange::Removed => (self.is_removed, self.access, self.is_paused) = (true, None, None),
            DeviceChange::Enrolled | DeviceChange::Added if self.is_removed => {
                (self.is_removed, self.is_locked_out, self.has_new_token) = (false, true, true);
            }
            DeviceChange::Enrolled => (self.is_enrolled, self.has_new_token) = (true, true),
            DeviceChange::Added => self.is_added = true,
            DeviceChange::Paused(is_paused) => self.is_paused = Some(is_paused),
            DeviceChange::Disabled(intake) => self.access = Some(Some(intake)),
            // Enabling a device also cancels a removal in progress.
            DeviceChange::Enabled => (self.is_removed, self.access) = (false, Some(None)),
            DeviceChange::Moved(is_moved) => self.is_moved = is_moved,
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
    let (file, temp_path) = (directory.join(REPLAY_FILE), directory.join(format!("{REPLAY_FILE}.new")));
    let write = || {
        if operations.is_empty() {
            fs::remove_file(&file)?;
        } else {
            let mut new = File::create(&temp_path)?;
            new.write_all(&serde_json::to_vec_pretty(operations)?)?;
            new.sync_all()?;
            fs::rename(&temp_path, &file)?;
        }
        File::open(directory)?.sync_all()
    };
    write().with_context(|| format!("cannot update {}", file.display()))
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
