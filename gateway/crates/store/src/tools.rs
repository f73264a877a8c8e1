//! Operator tools for a store: check, inspect, back up, restore and salvage. All of them block and work on
//! real directories. Except for the backup of a running service, they require a store that is not in use.
//!
//! The tools have their own journal reader, which continues past damage that would abort a normal start.

mod backup;
mod bodies;
mod check;
mod contents;
mod generation;
mod inventory;
mod json;
mod lookahead;
mod manifest;
mod messages;
mod probe;
mod progress;
mod rebuild;
mod restore;
mod salvage;
mod segment;
mod snapshot;
mod source;
mod stale;
mod stat;
mod survey;
#[cfg(test)]
mod tests;
mod unfinished;
mod walk;

#[doc(hidden)]
pub use crate::released::tools::*;
pub use backup::{BackupReport, backup};
pub use check::{AffectedMessages, CheckReport, Finding, Severity, check};
pub use generation::{link_backup, remove_backup};
pub(crate) use inventory::LOST_AND_FOUND;
pub use inventory::{
    ADMIN_SOCKET, LAST_BACKUP_FILE, LAST_USE_FILE, OPERATORS_FILE, REPLAY_FILE, SHARED_TRAIL_FILE,
    USERS_FILE, excluded_files, is_backup_of_mirror,
};
pub use probe::{check_format, is_data_directory, is_in_use, read_key};
pub use progress::{Progress, progress};
pub use restore::{RestoreReport, predict_restore, restore};
pub use salvage::{DoubtfulMessage, LostData, SalvageReport, SavedMessage, predict_salvage, salvage};
pub use snapshot::Snapshot;
pub use stat::{OfflineStats, index_stat, stat};
