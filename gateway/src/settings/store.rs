//! The `[store]` section.

use std::path::PathBuf;

use super::section::section;

section! {
    /// The message store.
    pub struct StoreSection, "store" {
        /// Data directory for the journal, checkpoint, index, users, admin token and audit trail.
        directory: PathBuf = PathBuf::from("mqe-data");
        /// Size of a journal segment, in bytes.
        segment_bytes: u64 = 64 << 20, in 1 << 20..=1 << 30;
        /// Memory budget for the entries of offline devices that have not been offloaded yet, and for
        /// rebuilding the index, in bytes.
        index_bytes_max: u64 = 64 << 20, in 0..=1 << 40;
        /// Hours that events stay in the message history.
        history_hours_max: u32 = 168, in 1..=87_600;
        /// Maximum disk space of the message history, in bytes; 0 keeps it in memory only.
        history_bytes_max: u64 = 256 << 20, in 0..=1 << 40;
    }
}
