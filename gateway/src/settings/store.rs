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
        /// Memory budget for the index of waiting device messages, in bytes.
        index_bytes_max: u64 = 1 << 30, in 0..=1 << 40;
    }
}
