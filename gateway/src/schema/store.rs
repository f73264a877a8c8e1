//! The store statistics and backup types of the admin API.

use std::collections::BTreeMap;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use store::{DiskSpace, Histogram, Stat};

/// Store statistics. Counters cover the time since the store was last opened, unless noted otherwise.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoreReport {
    /// The data directory.
    pub(crate) directory: String,
    /// Start number, incremented each time the store is opened.
    pub(crate) start: u32,
    /// Live messages.
    pub(crate) messages: u64,
    /// Entries in the key-value state.
    pub(crate) keys: u64,
    /// Bytes of live records, in which a shared body counts once.
    pub(crate) live_bytes: u64,
    /// Journal segments.
    pub(crate) segments: u64,
    /// Bytes on disk, including spare segments, reserved space and body files.
    pub(crate) disk_bytes: u64,
    /// Files holding large message bodies.
    pub(crate) body_files: u64,
    /// Bytes in body files.
    pub(crate) body_bytes: u64,
    /// Group commits.
    pub(crate) groups: u64,
    /// Disk syncs.
    pub(crate) syncs: u64,
    /// Records written.
    pub(crate) records: u64,
    /// Bytes of records written, by kind.
    pub(crate) bytes_by_kind: BTreeMap<String, u64>,
    /// Bytes written to segments, padding included.
    pub(crate) written_bytes: u64,
    /// Bytes of records rewritten by compaction.
    pub(crate) moved_bytes: u64,
    /// Fraction of written bytes that compaction wrote, 0 to 1.
    pub(crate) moved_share: f64,
    /// Segments emptied by compaction.
    pub(crate) compacted: u64,
    /// Segments reused.
    pub(crate) recycled: u64,
    /// Checkpoints written.
    pub(crate) checkpoints: u64,
    /// Size of each journal write, in bytes.
    pub(crate) group_bytes: HistogramReport,
    /// Duration of each sync, in microseconds.
    pub(crate) sync_us: HistogramReport,
    /// Time from submitting a batch until it is durable, in microseconds.
    pub(crate) wait_us: HistogramReport,
    /// Rebuilds of the sled index.
    pub(crate) index_rebuilds: u64,
    /// Approximate memory used by the store's internal maps, in bytes.
    pub(crate) memory_bytes: u64,
    /// Whether the disk is too full to accept new messages.
    pub(crate) short_of_room: bool,
    /// Recoveries from journal write failures in this process.
    pub(crate) recoveries: u64,
    /// Time and cause of the last recovery.
    pub(crate) recovered: Option<String>,
    /// Damaged records found by compaction.
    pub(crate) damaged: Vec<String>,
    /// Lowest fraction of live bytes in any segment, 0 to 1.
    pub(crate) live_share_lowest: f64,
    /// Fraction of live bytes across all segments, 0 to 1.
    pub(crate) live_share_average: f64,
    /// Statistics for each segment.
    pub(crate) by_segment: Vec<SegmentReport>,
}

/// Statistics for one journal segment.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SegmentReport {
    /// Segment number.
    pub number: u32,
    /// Bytes in use.
    pub bytes: u64,
    /// Records in the segment.
    pub records: u32,
    /// Live records in the segment.
    pub live: u32,
}

/// A histogram with power-of-two buckets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct HistogramReport {
    /// Number of values.
    pub count: u64,
    /// Sum of the values.
    pub sum: u64,
    /// Largest value.
    pub max: u64,
    /// Upper bound of the median, accurate to a factor of two.
    pub p50: u64,
    /// Upper bound of the 99th percentile, accurate to a factor of two.
    pub p99: u64,
    /// Non-cumulative counts: bucket `n` counts the values below 2^n that are in no earlier bucket.
    pub buckets: Vec<u64>,
}

impl HistogramReport {
    /// Adds the values of another histogram.
    pub(crate) fn add(&mut self, other: &Self) {
        self.count += other.count;
        self.sum += other.sum;
        self.max = self.max.max(other.max);
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
        let bound = |percent: u64| {
            let mut seen = 0;
            let bucket = self.buckets.iter().position(|count| {
                seen += count;
                seen * 100 >= self.count * percent
            });
            bucket
                .and_then(|bucket| 1u64.checked_shl(bucket as u32))
                .map_or(self.max, |bound| self.max.min(bound - 1))
        };
        [self.p50, self.p99] = [50, 99].map(bound);
    }
}

/// The request body of `POST /store/backup`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BackupRequest {
    /// Absolute path of the backup directory, which must be new, empty or hold an earlier backup.
    pub(crate) to: PathBuf,
    /// Whether to update an earlier backup.
    #[serde(default)]
    pub(crate) incremental: bool,
    /// A directory on the way to `to`, as a caller on the same machine sees it. The backup is refused if the service
    /// sees another directory there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) caller_sees: Option<DirectoryIdentity>,
}

/// Identifies a directory on one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DirectoryIdentity {
    /// Its absolute path.
    pub(crate) path: PathBuf,
    /// The device number of its file system.
    pub(crate) device: u64,
    /// Its inode number.
    pub(crate) inode: u64,
}

/// The result of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupReport {
    /// The backup directory.
    pub to: String,
    /// Time of the backup, in Unix milliseconds.
    pub time_ms: u64,
    /// The store's start number.
    pub start: u32,
    /// The journal position that the backup covers.
    pub position: String,
    /// Files that were copied.
    pub files_copied: u64,
    /// Bytes copied.
    pub bytes_copied: u64,
    /// Files reused from the earlier backup.
    pub files_kept: u64,
    /// Bytes reused from the earlier backup.
    pub bytes_kept: u64,
    /// Obsolete files removed from the earlier backup.
    pub removed: u64,
}

impl From<store::tools::BackupReport> for BackupReport {
    fn from(report: store::tools::BackupReport) -> Self {
        let store::tools::BackupReport { to, time_ms, start, position, removed, .. } = report;
        Self {
            to,
            time_ms,
            start,
            position,
            files_copied: report.files_copied,
            bytes_copied: report.bytes_copied,
            files_kept: report.files_kept,
            bytes_kept: report.bytes_kept,
            removed,
        }
    }
}

/// The names of the record kinds, in the order of [`Stat::bytes_by_kind`].
pub(crate) const RECORD_KINDS: [&str; 6] = ["message", "keyed", "commit", "back-out", "prepare", "moved"];

impl StoreReport {
    pub(crate) fn of(store: &dyn store::Store) -> Self {
        let stat = store.stat();
        let live_share_lowest = lowest_live_share(&stat, &store.live_bytes_by_segment());
        Self { live_share_lowest, ..stat.into() }
    }
}

fn share(part: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

fn lowest_live_share(stat: &Stat, live_bytes: &[u64]) -> f64 {
    // Skip empty segments, whose live fraction is undefined.
    let with_records = stat.by_segment.iter().zip(live_bytes).filter(|(segment, _)| segment.records > 0);
    with_records.map(|(segment, live)| share(*live, segment.bytes)).reduce(f64::min).unwrap_or_default()
}

/// A [`Stat`] has only the number of live records in each segment, so `live_share_lowest` is based on that.
impl From<Stat> for StoreReport {
    fn from(stat: Stat) -> Self {
        let segment_bytes: u64 = stat.by_segment.iter().map(|segment| segment.bytes).sum();
        let with_records = stat.by_segment.iter().filter(|segment| segment.records > 0);
        let lowest =
            with_records.map(|segment| share(segment.live.into(), segment.records.into())).reduce(f64::min);
        Self {
            directory: String::new(),
            start: stat.start,
            messages: stat.messages,
            keys: stat.keys,
            live_bytes: stat.live_bytes,
            segments: stat.segments,
            disk_bytes: stat.disk_bytes,
            body_files: stat.body_files,
            body_bytes: stat.body_bytes,
            groups: stat.groups,
            syncs: stat.syncs,
            records: stat.records,
            bytes_by_kind: RECORD_KINDS.iter().map(ToString::to_string).zip(stat.bytes_by_kind).collect(),
            written_bytes: stat.written_bytes,
            moved_bytes: stat.moved_bytes,
            moved_share: share(stat.moved_bytes, stat.written_bytes),
            compacted: stat.compacted,
            recycled: stat.recycled,
            checkpoints: stat.checkpoints,
            group_bytes: (&stat.group_bytes).into(),
            sync_us: (&stat.sync_us).into(),
            wait_us: (&stat.wait_us).into(),
            index_rebuilds: stat.index_rebuilds,
            memory_bytes: stat.memory_bytes,
            short_of_room: stat.room == DiskSpace::Short,
            recoveries: stat.recoveries,
            recovered: None,
            damaged: stat.damaged,
            live_share_lowest: lowest.unwrap_or_default(),
            live_share_average: share(stat.live_bytes, segment_bytes),
            by_segment: stat.by_segment.iter().map(SegmentReport::from).collect(),
        }
    }
}

impl From<&store::SegmentStat> for SegmentReport {
    fn from(segment: &store::SegmentStat) -> Self {
        let store::SegmentStat { number, bytes, records, live } = *segment;
        Self { number, bytes, records, live }
    }
}

impl From<&Histogram> for HistogramReport {
    fn from(histogram: &Histogram) -> Self {
        Self {
            count: histogram.count(),
            sum: histogram.sum(),
            max: histogram.max(),
            p50: histogram.percentile(50),
            p99: histogram.percentile(99),
            buckets: histogram.buckets().to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use store::SegmentStat;

    use super::*;

    #[test]
    fn live_ratios_ignore_empty_segments() {
        let segment = |number, records, live| SegmentStat { number, bytes: 4096, records, live };
        let mut stat = Stat { live_bytes: 6144, written_bytes: 1000, moved_bytes: 250, ..Stat::default() };
        stat.by_segment = vec![segment(1, 10, 1), segment(2, 30, 19), segment(3, 0, 0)];
        stat.bytes_by_kind = [1, 2, 3, 4, 5, 250];
        assert_eq!(lowest_live_share(&stat, &[4096, 2048, 0]), 0.5);
        let report = StoreReport::from(stat);
        let shares = (report.live_share_lowest, report.live_share_average, report.moved_share);
        assert_eq!(shares, (0.1, 0.5, 0.25));
        assert_eq!(report.bytes_by_kind["back-out"], 4);
        assert_eq!(report.bytes_by_kind["moved"], 250);
        let empty = StoreReport::from(Stat::default());
        assert_eq!((empty.live_share_lowest, empty.live_share_average, empty.moved_share), (0.0, 0.0, 0.0));
    }
}
