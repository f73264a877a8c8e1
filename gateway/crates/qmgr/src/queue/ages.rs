//! Estimates message ages. Index entries have no timestamp, but ids are assigned in time order, so samples of
//! id and time give any message's arrival time to within 1/64 of its age. There are at most a few thousand
//! samples, regardless of the number of messages.
//!
//! A coarser set of samples is stored once a minute, so that ages survive a restart.

use std::time::Instant;

use bytes::Bytes;
use store::Id;

use crate::error::RecordError;
use crate::mqi::verb::Now;

/// A sample is dropped if the gap between its neighbours is at most its age divided by this value.
const PRECISION: u64 = 64;
const STORED_PRECISION: u64 = 8;
/// The number of samples at which downsampling first runs.
const DOWNSAMPLE_THRESHOLD: usize = 1_024;
/// The minimum interval between writes to the store, in microseconds.
const STORE_INTERVAL_US: u64 = 60_000_000;
/// The format version of the record.
const VERSION: u8 = 1;

/// A sample: the messages from this id onwards arrived at this time or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    id: u64,
    at: u64,
}

/// The arrival time samples. Times are microseconds since 1970, advanced by the monotonic clock.
#[derive(Debug)]
pub(crate) struct MessageAgeTracker {
    samples: Vec<Sample>,
    downsample_threshold: usize,
    /// The start time by the wall clock. `instant` is the same moment by the monotonic clock.
    start_wall_us: u64,
    instant: Instant,
    last_stored: u64,
}

impl MessageAgeTracker {
    pub(crate) fn new(now: Now) -> Self {
        let start_wall_us = now.wall_ms.saturating_mul(1_000);
        Self {
            samples: Vec::new(),
            downsample_threshold: DOWNSAMPLE_THRESHOLD,
            start_wall_us,
            instant: now.instant,
            last_stored: start_wall_us,
        }
    }

    fn time(&self, instant: Instant) -> u64 {
        let elapsed = instant.saturating_duration_since(self.instant);
        self.start_wall_us.saturating_add(u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX))
    }

    /// Records the arrival of a message.
    pub(crate) fn record_arrival(&mut self, now: Now, id: Id) {
        let at = self.time(now.instant);
        if self.samples.last().is_some_and(|last| last.at >= at) {
            return;
        }
        self.samples.push(Sample { id: id.as_u64(), at });
        if self.samples.len() >= self.downsample_threshold {
            self.samples = downsample(&self.samples, at, PRECISION);
            self.downsample_threshold = DOWNSAMPLE_THRESHOLD.max(2 * self.samples.len());
        }
    }

    /// Returns a message's age in microseconds, or `None` if it arrived before the first sample.
    pub(crate) fn age(&self, now: Now, id: Id) -> Option<u64> {
        let next_index = self.samples.partition_point(|sample| sample.id <= id.as_u64());
        let sample = self.samples.get(next_index.checked_sub(1)?)?;
        Some(self.time(now.instant).saturating_sub(sample.at))
    }

    /// Returns the record to store, if one is due. It holds the version (u8), then the id and time of each
    /// sample (u64 each, little-endian).
    pub(crate) fn encode_if_due(&mut self, now: Now) -> Option<Vec<u8>> {
        let at = self.time(now.instant);
        let newest = self.samples.last().map_or(0, |sample| sample.at);
        if at < self.last_stored.saturating_add(STORE_INTERVAL_US) || newest < self.last_stored {
            return None;
        }
        self.last_stored = at;
        let samples = downsample(&self.samples, at, STORED_PRECISION);
        let numbers = samples.iter().flat_map(|sample| [sample.id, sample.at]);
        Some(std::iter::once(VERSION).chain(numbers.flat_map(u64::to_le_bytes)).collect())
    }

    /// Loads the samples of an earlier run. Samples that are in the future, because the clock was set back,
    /// are discarded.
    pub(crate) fn recover(&mut self, key: &[u8], value: &Bytes) -> Result<(), RecordError> {
        let key = || String::from_utf8_lossy(key).into_owned();
        match value.split_first() {
            Some((&VERSION, samples)) => {
                let (numbers, rest) = samples.as_chunks::<8>();
                if !rest.is_empty() || numbers.len() % 2 != 0 {
                    return Err(RecordError::Damaged { key: key(), what: "expected pairs of numbers" });
                }
                let number = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
                let samples =
                    numbers.as_chunks().0.iter().map(|[id, at]| Sample { id: number(id), at: number(at) });
                self.samples = samples.take_while(|sample| sample.at < self.start_wall_us).collect();
                Ok(())
            }
            Some((&version, _)) => Err(RecordError::Version { key: key(), version }),
            None => Err(RecordError::Damaged { key: key(), what: "expected a version" }),
        }
    }
}

/// Drops each sample whose neighbours are close together in time, and returns the rest.
fn downsample(samples: &[Sample], now: u64, precision: u64) -> Vec<Sample> {
    let mut kept: Vec<Sample> = Vec::new();
    for (at, sample) in samples.iter().enumerate().rev() {
        let min_gap = now.saturating_sub(sample.at) / precision;
        let older = at.checked_sub(1).and_then(|older| samples.get(older));
        let is_needed = match (kept.last(), older) {
            (Some(newer), Some(older)) => newer.at - older.at > min_gap,
            _ => true,
        };
        if is_needed {
            kept.push(*sample);
        }
    }
    kept.reverse();
    kept
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn ages_are_accurate_with_few_samples() {
        let start = Now { wall_ms: 1_735_689_600_000, instant: Instant::now() };
        let later = |us: u64| Now { instant: start.instant + Duration::from_micros(us), ..start };
        let mut ages = MessageAgeTracker::new(start);
        // One message every 700 microseconds, for a minute and a half.
        let at = |number: u64| number * 700;
        for number in 1..=130_000 {
            ages.record_arrival(later(at(number)), Id::new(1, number));
        }
        assert!(ages.samples.len() < 4_096, "{}", ages.samples.len());
        let now = later(at(130_000) + 5);
        for number in [1, 2, 500, 77_777, 129_000, 129_990, 130_000] {
            let actual = at(130_000) + 5 - at(number);
            let age = ages.age(now, Id::new(1, number)).unwrap();
            assert!(age >= actual && age - actual <= actual / 32 + 700, "{number}: {age} for {actual}");
        }
        assert_eq!(ages.age(now, Id::new(0, 9)), None);

        let record = ages.encode_if_due(now).unwrap();
        assert!(record.len() < 5_000, "{}", record.len());
        assert_eq!(ages.encode_if_due(now), None, "once a minute");
        let restart = Now { wall_ms: start.wall_ms + 600_000, instant: start.instant };
        let mut recovered = MessageAgeTracker::new(restart);
        recovered.recover(b"qt", &record.into()).unwrap();
        let age = recovered.age(restart, Id::new(1, 1)).unwrap();
        assert!((600_000_000 - 700..=690_000_000).contains(&age), "{age}");
    }
}
