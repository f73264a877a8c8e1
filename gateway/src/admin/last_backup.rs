//! The record of the last successful backup, a file in the data directory.

use std::path::Path;

use store::tools::LAST_BACKUP_FILE;

use crate::schema::LastBackup;
use crate::users::rewrite;

/// Reads the record. A damaged record is treated as missing, which raises the backup alert until the next
/// backup replaces it.
pub(crate) fn read(directory: &Path) -> Option<LastBackup> {
    let text = user_input::read(&directory.join(LAST_BACKUP_FILE), user_input::Kind::ACCOUNTS).ok()?;
    serde_json::from_str(&text)
        .ok()
        .filter(|last: &LastBackup| crate::schema::human::time(last.time_ms).is_some())
}

/// Replaces the record durably.
pub(crate) fn write(directory: &Path, backup: &LastBackup) -> anyhow::Result<()> {
    rewrite(directory, LAST_BACKUP_FILE, || Ok((serde_json::to_string(backup)? + "\n", ())))
}
