//! Statistics of the queue index and the message history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use store::IndexStat;

/// The response to `GET /v1/store/index`. Counters start when the store is opened.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct IndexReport {
    /// Entries in sled, one for each message or key. Deleted entries are counted until a merge removes them.
    pub entries: u64,
    /// Sorted runs that hold the entries. Loading a device's queue reads from every run.
    pub runs: u64,
    /// Bytes of the packed entries.
    pub content_bytes: u64,
    /// Bytes of the index's files.
    pub disk_bytes: u64,
    /// The segment and offset up to which sled covers the journal.
    pub position: String,
    /// Entries in the write buffer.
    pub buffered_entries: u64,
    /// Entries that were read from sled to load devices' queues.
    pub entries_read: u64,
    /// Times that the write buffer was flushed.
    pub flushes: u64,
    /// Times that the index was built from the journal.
    pub rebuilds: u64,
    /// Whether the existing index was reused at startup.
    pub reused: bool,
    /// Whether the last attempt to write or rebuild the index failed.
    pub failing: bool,
    /// Events in the message history.
    pub history_events: u64,
    /// Bytes of the history's files.
    pub history_disk_bytes: u64,
    /// Events that could not be written to the history.
    pub history_events_dropped: u64,
}

impl From<IndexStat> for IndexReport {
    fn from(stat: IndexStat) -> Self {
        let (segment, offset) = stat.position;
        Self {
            entries: stat.entries,
            runs: stat.runs,
            content_bytes: stat.content_bytes,
            disk_bytes: stat.disk_bytes,
            position: store::Location { segment, offset, record: 0 }.to_string(),
            buffered_entries: stat.buffered_entries,
            entries_read: stat.entries_read,
            flushes: stat.flushes,
            rebuilds: stat.rebuilds,
            reused: stat.was_reused,
            failing: stat.is_failing,
            ..Self::default()
        }
    }
}
