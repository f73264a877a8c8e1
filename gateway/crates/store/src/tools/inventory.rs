//! The inventory of a data directory: every entry at its top level, and what the tools do with it. Backup,
//! restore, salvage and check all use this list, so a new file in the data directory needs a row here.

use std::path::Path;

use super::segment;
use super::source::{LOCK, Source};
use super::survey::CHECKPOINT;
use super::{restore, salvage, unfinished};
use crate::mirror::set_aside;
use crate::{StoreError, bodies};

/// The file that holds the queue manager's users.
pub const USERS_FILE: &str = "users.toml";
/// The file that holds the operators of the admin API.
pub const OPERATORS_FILE: &str = "operators.toml";
/// The file that holds operations to apply at the next startup, before any client is served.
pub const REPLAY_FILE: &str = "replay.json";
/// The Unix socket of the admin API.
#[doc(hidden)]
pub const ADMIN_SOCKET: &str = "admin.sock";
/// The file that records the last successful backup.
#[doc(hidden)]
pub const LAST_BACKUP_FILE: &str = "last-backup.json";
/// The file that records when each operator's token was last used.
#[doc(hidden)]
pub const LAST_USE_FILE: &str = "last-use.json";
/// A node's copy of the audit lines that all nodes of a mirrored gateway share.
#[doc(hidden)]
pub const SHARED_TRAIL_FILE: &str = "audit-shared.jsonl";
/// The empty file that marks a copy of a mirrored store.
const FROM_MIRROR: &str = "from-mirror";
/// The directory that a newly created file system already contains.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// How the tools treat an entry of the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Part of the store, which the tools read record by record.
    Store,
    /// State that is kept outside the store. It is always replaced atomically, so it is copied as a whole
    /// file.
    Copied,
    /// Recreated at startup, or not needed.
    Derived,
    /// Deliberately not copied, for the given reason.
    Excluded(&'static str),
    /// The temporary file of an atomic replacement.
    Temporary,
}

const AUDIT: Role = Role::Excluded("the audit trail stays where it was written; archive it like a log");

const INVENTORY: &[(&str, Role)] = &[
    (unfinished::FORMAT, Role::Store),
    (CHECKPOINT, Role::Store),
    (segment::DIRECTORY, Role::Store),
    (bodies::DIRECTORY, Role::Store),
    (restore::RESTORED, Role::Store),
    (USERS_FILE, Role::Copied),
    (OPERATORS_FILE, Role::Copied),
    (REPLAY_FILE, Role::Copied),
    (LOCK, Role::Derived),
    (crate::mirror::MARKER, Role::Derived),
    (FROM_MIRROR, Role::Derived),
    (SHARED_TRAIL_FILE, Role::Derived),
    (set_aside::DIRECTORY, Role::Excluded("writes that the database has lost; see `ha status`")),
    ("index", Role::Derived),
    ("history", Role::Excluded("`trace` starts with an empty history")),
    ("endpoints.json", Role::Derived),
    (ADMIN_SOCKET, Role::Derived),
    (LAST_BACKUP_FILE, Role::Derived),
    (LAST_USE_FILE, Role::Derived),
    (LOST_AND_FOUND, Role::Derived),
    (salvage::REPORT_FILE, Role::Derived),
    ("admin.token", Role::Excluded("the first start creates a new token")),
    ("audit.jsonl", AUDIT),
    ("audit-access.jsonl", AUDIT),
];

/// Returns the role of an entry, or `None` if the gateway does not create it.
pub(super) fn role(name: &str) -> Option<Role> {
    let find = |name: &str| INVENTORY.iter().find(|(known, _)| *known == name).map(|(_, role)| *role);
    find(name).or_else(|| match name.rsplit_once('.')? {
        (stem, "new") => find(stem).map(|_| Role::Temporary),
        (stem, number) => find(stem).filter(|role| *role == AUDIT && number.parse::<u32>().is_ok()),
    })
}

/// Returns `true` if the directory is missing, or contains nothing except `lost+found`.
pub(super) fn is_empty(directory: &Path) -> std::io::Result<bool> {
    match std::fs::read_dir(directory) {
        Ok(mut entries) => {
            Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)))
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the names of the files that are copied as a whole.
fn state_file_names() -> impl Iterator<Item = &'static str> {
    INVENTORY.iter().filter(|(_, role)| *role == Role::Copied).map(|(name, _)| *name)
}

/// Returns `true` if a backup stores a top-level file under this name: `NAME` or `NAME-N`.
pub(super) fn is_backup_file_name(name: &str) -> bool {
    let numbered = name.rsplit_once('-').filter(|(_, number)| number.parse::<u32>().is_ok());
    let name = numbered.map_or(name, |(name, _)| name);
    name == CHECKPOINT || name == FROM_MIRROR || role(name) == Some(Role::Copied)
}

/// Reads each existing file that has the role `Copied`, and adds the mark for a mirrored store.
pub(super) fn read_state_files(
    source: &Source,
) -> impl Iterator<Item = (&'static str, Result<Vec<u8>, StoreError>)> {
    let mark =
        matches!(source.read(crate::mirror::MARKER), Ok(Some(_))).then(|| (FROM_MIRROR, Ok(Vec::new())));
    state_file_names().filter_map(|name| Some((name, source.read(name).transpose()?))).chain(mark)
}

/// Returns `true` if `backup` is a backup of a mirrored store. Older backups do not record this.
#[doc(hidden)]
pub fn is_backup_of_mirror(backup: &Path) -> bool {
    Source::new(backup)
        .is_ok_and(|source| source.manifest().is_some_and(|all| all.find(FROM_MIRROR).is_some()))
}

/// Lists the entries of `directory` that a backup or salvage does not copy, each as `NAME: reason`. If the
/// directory can be listed, this includes entries that the gateway did not create.
pub fn excluded_files(directory: &Path) -> Vec<String> {
    let mut lines: Vec<String> = INVENTORY
        .iter()
        .filter(|(name, _)| *name != set_aside::DIRECTORY || directory.join(name).exists())
        .filter_map(|(name, role)| match role {
            Role::Excluded(reason) => Some(format!("{name}: {reason}")),
            _ => None,
        })
        .collect();
    lines.push("the configuration file and the files that it names: back them up separately".to_owned());
    let entries = Source::new(directory).and_then(|source| source.list("")).unwrap_or_default();
    let foreign = entries.iter().filter(|entry| role(&entry.name).is_none());
    lines.extend(foreign.map(|entry| format!("{}: the gateway did not create it", entry.name)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_only_rotated_and_temporary_variants() {
        assert_eq!(role("audit-access.jsonl.7"), Some(AUDIT));
        assert_eq!(role("admin.token.new"), Some(Role::Temporary));
        for foreign in ["users.toml.1", "audit.jsonl.gz", "notes.new", "notes"] {
            assert_eq!(role(foreign), None, "{foreign}");
        }
        assert!(is_backup_file_name("users.toml-1") && !is_backup_file_name("users.toml-mine"));
    }
}
