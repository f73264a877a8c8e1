//! What an operator does with a store: look whether it is whole, see what is in it, back it up, restore it, save what
//! can be saved. All of it on real directories, blocking, and but for the backup of a running service on a store that
//! nobody uses.
//!
//! The reading here is a second one, beside the journal's own: it goes on behind damage, where a start must stop.

mod backup;
mod bodies;
mod check;
mod contents;
mod foreseen;
mod generation;
mod inventory;
mod json;
mod manifest;
mod old;
mod outside;
mod progress;
mod rebuild;
mod restore;
mod salvage;
mod segment;
mod snapshot;
mod source;
mod stat;
mod survey;
#[cfg(test)]
mod tests;
mod unfinished;
mod walk;

pub use backup::{BackupReport, backup};
pub use check::{Affected, CheckReport, Finding, Severity, check};
pub use generation::{link_backup, remove_backup};
pub(crate) use inventory::LOST_AND_FOUND;
pub use inventory::{ADMIN_SOCKET, LAST_BACKUP_FILE, OPERATORS_FILE, REPLAY_FILE, USERS_FILE, left_out};
pub use outside::{check_format, is_data_directory, is_in_use, value_of};
pub use progress::{Progress, progress};
pub use restore::{RestoreReport, predict_restore, restore};
pub use salvage::{Doubt, LostPart, SalvageReport, Saved, predict_salvage, salvage};
pub use snapshot::Snapshot;
pub use stat::{StoppedStat, index_stat, stat};
