//! Counts and logs the reports that neither their reply-to queue nor the dead-letter queue accepted.
//!
//! | key | value |
//! |---|---|
//! | `gR` | the number of dropped reports since the store was created, big-endian |

use qmgr::{DroppedReport, QueueManager};
use store::{Batch, Commit, Recovered};

const KEY: &[u8] = b"gR";

#[derive(Debug, Clone, Default)]
pub(crate) struct DroppedReports {
    pub(crate) total: u64,
    pub(crate) since_start: u64,
    pub(crate) last: Option<DroppedReport>,
    /// The part of the embedded queue manager's count that is already included in `total`.
    counted_from_queue_manager: u64,
}

impl DroppedReports {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let value = recovered.keyed.iter().find(|(key, _)| key == KEY);
        let total = value.and_then(|(_, value)| value[..].try_into().ok()).map_or(0, u64::from_be_bytes);
        Self { total, ..Self::default() }
    }

    /// Counts the reports that the embedded queue manager has dropped in this batch.
    pub(in crate::core) fn collect(&mut self, queue_manager: &mut QueueManager, batch: &mut Batch) {
        let count = queue_manager.reports_dropped() - self.counted_from_queue_manager;
        if count > 0 {
            self.counted_from_queue_manager += count;
            self.add(count, queue_manager.take_dropped_reports(), batch);
        }
    }

    /// Counts `count` dropped reports, and logs those in `listed`.
    pub(in crate::core) fn add(&mut self, count: u64, listed: Vec<DroppedReport>, batch: &mut Batch) {
        for report in listed {
            tracing::warn!(%report, "report dropped: its reply-to queue and the dead-letter queue refused it");
            self.last = Some(report);
        }
        self.total += count;
        self.since_start += count;
        let mut commit = Commit::default();
        commit.set(KEY, self.total.to_be_bytes().to_vec());
        batch.commit(commit);
    }
}
