//! Progress counters for the operator tools. They are process-wide, because a command runs only one tool at a
//! time.

use std::sync::atomic::{AtomicU64, Ordering};

static READ: AtomicU64 = AtomicU64::new(0);
static WRITTEN: AtomicU64 = AtomicU64::new(0);

/// The total I/O of all tools in this process so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// The number of bytes read from stores and backups. Some bytes are read twice.
    pub read_bytes: u64,
    /// The number of bytes written to stores and backups.
    pub written_bytes: u64,
}

/// Returns the current values of the progress counters.
pub fn progress() -> Progress {
    let [read_bytes, written_bytes] = [&READ, &WRITTEN].map(|counter| counter.load(Ordering::Relaxed));
    Progress { read_bytes, written_bytes }
}

pub(super) fn add_read(bytes: usize) {
    READ.fetch_add(bytes as u64, Ordering::Relaxed);
}

pub(super) fn add_written(bytes: usize) {
    WRITTEN.fetch_add(bytes as u64, Ordering::Relaxed);
}
