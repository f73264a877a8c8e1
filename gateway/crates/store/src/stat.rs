//! Store statistics for status reports, metrics and benchmarks.

use crate::DiskSpace;

/// Statistics of a store. Cumulative counters begin when the store is opened or recovered, unless noted
/// otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stat {
    /// The number of live messages, including those of open and prepared units.
    pub messages: u64,
    /// The number of keys in the keyed state.
    pub keys: u64,
    /// The size of the live records in bytes, without body files. A shared body counts once for each place that holds
    /// it. In a large store a deletion is subtracted only when its segment is next measured (store.md#live-bytes).
    pub live_bytes: u64,
    /// The number of segments on disk.
    pub segments: u64,
    /// The total size in bytes of the segments, spare segments, disk reserve and body files.
    pub disk_bytes: u64,
    /// The number of body files in use.
    pub body_files: u64,
    /// The total size of the body files in bytes.
    pub body_bytes: u64,
    /// The number of groups written.
    pub groups: u64,
    /// The number of syncs.
    pub syncs: u64,
    /// The number of records written.
    pub records: u64,
    /// The bytes of records written, by kind: message, keyed, commit, back-out, prepare, moved.
    pub bytes_by_kind: [u64; 6],
    /// The bytes written to segments, including padding.
    pub written_bytes: u64,
    /// The bytes of records that compaction has rewritten.
    pub moved_bytes: u64,
    /// The number of segments that compaction has emptied.
    pub compacted: u64,
    /// The number of segment files that were reused.
    pub recycled: u64,
    /// The distribution of write sizes, in bytes.
    pub group_bytes: Histogram,
    /// The distribution of sync durations, in microseconds.
    pub sync_us: Histogram,
    /// The distribution of the time from a batch's submission until it is durable, in microseconds.
    pub wait_us: Histogram,
    /// The number of checkpoints written, including those before a recovery in this process.
    pub checkpoints: u64,
    /// The number of recoveries in this process.
    pub recoveries: u64,
    /// The number of times that the queue index was rebuilt, including those before a recovery in this
    /// process.
    pub index_rebuilds: u64,
    /// The estimated memory usage of the ledger and the batch cache, in bytes.
    pub memory_bytes: u64,
    /// Whether there is disk space for new messages.
    pub room: DiskSpace,
    /// The error messages for the damaged records that compaction has found.
    pub damaged: Vec<String>,
    /// The current start number.
    pub start: u32,
    /// The statistics of each segment.
    pub by_segment: Vec<SegmentStat>,
}

/// Statistics of one segment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SegmentStat {
    /// The segment number.
    pub number: u32,
    /// The offset at which the segment's groups end.
    pub bytes: u64,
    /// The number of records, including dead ones.
    pub records: u32,
    /// The number of live records.
    pub live: u32,
}

const BUCKETS: usize = 40;

/// A histogram with power-of-two buckets. Bucket `n` counts the values below 2^n that no lower bucket counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Histogram {
    buckets: [u64; BUCKETS],
    sum: u64,
    max: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { buckets: [0; BUCKETS], sum: 0, max: 0 }
    }
}

impl Histogram {
    /// Records a value.
    pub fn add(&mut self, value: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        self.buckets[bucket.min(BUCKETS - 1)] += 1;
        self.sum = self.sum.saturating_add(value);
        self.max = self.max.max(value);
    }

    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the sum of the recorded values.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    /// Returns the largest recorded value.
    pub fn max(&self) -> u64 {
        self.max
    }

    /// Returns an upper bound for the given percentile. It is accurate to a factor of two, and never exceeds
    /// the maximum.
    pub fn percentile(&self, percent: u8) -> u64 {
        let rank = (self.count() * u64::from(percent)).div_ceil(100);
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return (1u64 << bucket).min(self.max);
            }
        }
        self.max
    }

    /// Returns the bucket counts. Bucket `n` counts the values below 2^n that no lower bucket counts.
    pub fn buckets(&self) -> &[u64] {
        &self.buckets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_factor_of_two() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.percentile(99), 0);
        (1..=100).for_each(|value| histogram.add(value));
        histogram.add(u64::MAX);
        assert_eq!(histogram.count(), 101);
        assert_eq!(histogram.percentile(50), 64);
        assert_eq!(histogram.percentile(99), 128);
        assert_eq!(histogram.max(), u64::MAX);
    }
}
