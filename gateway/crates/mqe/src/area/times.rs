//! Message arrival times and device last-seen times, for operators. No delivery rule depends on them, so they
//! are approximate, and cost nothing per message and four bytes per device.

use std::collections::{BTreeMap, BTreeSet};

use store::{Batch, Commit, Id};

use super::{Area, keys};

/// The time span that one sample initially covers.
const SAMPLE_MS: u64 = 1_000;
/// The number of samples at which the old ones are thinned out, to about half as many or fewer.
const SAMPLES_MAX: usize = 2_048;
/// The precision of ages, which are overestimated by at most `1 / AGE_PRECISION`.
const AGE_PRECISION: u64 = 32;
/// The number of devices stored under one key.
const CHUNK: u32 = 64;
/// The maximum number of keys written in one step.
const CHUNKS_MAX: usize = 1_000;
/// The interval at which connected devices are recorded again, because a crash does not record any
/// disconnects.
const REFRESH_INTERVAL_MS: u64 = 60_000;

/// Approximate arrival times. Ids increase with time, so a few samples give the arrival time of any message.
#[derive(Debug, Default)]
pub(super) struct ArrivalTimes {
    /// The first id of each time span, and the time at which the span began.
    samples: BTreeMap<Id, u64>,
    unsaved: Vec<Id>,
}

impl ArrivalTimes {
    pub(super) fn record(&mut self, id: Id, now_ms: u64) {
        if self.samples.last_key_value().is_none_or(|(_, last)| last.abs_diff(now_ms) >= SAMPLE_MS) {
            self.samples.insert(id, now_ms);
            self.unsaved.push(id);
            if self.samples.len() >= SAMPLES_MAX {
                self.downsample(now_ms);
            }
        }
    }

    /// Returns the approximate arrival time, or `None` for a message stored by a version that recorded none.
    pub(super) fn get(&self, id: Id) -> Option<u64> {
        self.samples.range(..=id).next_back().map(|(_, at_ms)| *at_ms)
    }

    pub(super) fn save(&mut self, commit: &mut Commit) {
        for id in self.unsaved.drain(..) {
            let key = [keys::ARRIVAL, &id.as_u64().to_be_bytes()].concat();
            match self.samples.get(&id) {
                Some(at_ms) => commit.set(key, at_ms.to_be_bytes().to_vec()),
                None => commit.remove(key),
            }
        }
    }

    pub(super) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let id = Id::from_u64(u64::from_be_bytes(key.get(2..)?.try_into().ok()?));
        self.samples.insert(id, u64::from_be_bytes(value.try_into().ok()?));
        Some(())
    }

    fn downsample(&mut self, now_ms: u64) {
        let samples: Vec<(Id, u64)> = self.samples.iter().map(|(id, at_ms)| (*id, *at_ms)).collect();
        let mut kept_ms = samples[0].1;
        for (&(id, at_ms), &(_, until_ms)) in samples[1..].iter().zip(&samples[2..]) {
            if until_ms.abs_diff(kept_ms) <= now_ms.abs_diff(until_ms) / AGE_PRECISION {
                self.samples.remove(&id);
                self.unsaved.push(id);
            } else {
                kept_ms = at_ms;
            }
        }
    }
}

/// The last-seen times by device number, in seconds since the Unix epoch. 0 means never.
#[derive(Debug, Default)]
pub(super) struct LastSeen {
    chunks: BTreeMap<u32, Box<[u32; CHUNK as usize]>>,
    unsaved: BTreeSet<u32>,
    refreshed_ms: u64,
}

impl LastSeen {
    pub(super) fn record(&mut self, number: u32, now_ms: u64) {
        let chunk = self.chunks.entry(number / CHUNK).or_insert_with(|| Box::new([0; CHUNK as usize]));
        chunk[(number % CHUNK) as usize] = u32::try_from(now_ms / 1_000).unwrap_or(u32::MAX);
        self.unsaved.insert(number / CHUNK);
    }

    pub(super) fn remove(&mut self, number: u32) {
        if self.get(number).is_some() {
            self.record(number, 0);
        }
    }

    pub(super) fn get(&self, number: u32) -> Option<u64> {
        let second = self.chunks.get(&(number / CHUNK))?[(number % CHUNK) as usize];
        (second != 0).then(|| u64::from(second) * 1_000)
    }

    pub(super) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        let seconds: Vec<u32> = value.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect();
        self.chunks.insert(keys::parse_numbered(key)?.0, seconds.try_into().ok()?);
        Some(())
    }
}

impl Area {
    /// Stores the devices' last-seen times. Call it periodically and before shutdown. No response waits for
    /// this write.
    pub fn save_last_seen(&mut self, batch: &mut Batch) {
        if self.is_low_on_disk() {
            return;
        }
        let (seen, now_ms, mut commit) = (&mut self.last_seen, self.history.now_ms, Commit::default());
        if seen.refreshed_ms.abs_diff(now_ms) >= REFRESH_INTERVAL_MS {
            seen.refreshed_ms = now_ms;
            self.links.values().for_each(|number| seen.record(*number, now_ms));
        }
        for chunk in std::iter::from_fn(|| seen.unsaved.pop_first()).take(CHUNKS_MAX) {
            let key = [keys::LAST_SEEN, &chunk.to_be_bytes()].concat();
            match seen.chunks.get(&chunk).filter(|seconds| seconds.iter().any(|second| *second != 0)) {
                Some(seconds) => commit.set(key, seconds.map(u32::to_be_bytes).concat()),
                None => {
                    seen.chunks.remove(&chunk);
                    commit.remove(key);
                }
            }
        }
        batch.commit(commit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_times_stay_accurate_after_recovery() {
        let (mut arrivals, mut keyed) = (ArrivalTimes::default(), BTreeMap::new());
        // Messages arrive in bursts, an hour apart.
        let time = |number: u64| number * 700 + number / 5_000 * 3_600_000;
        for number in 1..=30_000 {
            arrivals.record(Id::new(1, number), time(number));
            let mut commit = Commit::default();
            arrivals.save(&mut commit);
            keyed.extend(commit.changes.into_iter().map(|change| (change.key, change.value)));
        }
        let mut recovered = ArrivalTimes::default();
        for (key, value) in &keyed {
            value.iter().for_each(|value| recovered.recover(key, value).unwrap());
        }
        assert!(recovered.samples == arrivals.samples && recovered.samples.len() < SAMPLES_MAX);
        for number in 1..=30_000 {
            let error = time(number) - recovered.get(Id::new(1, number)).unwrap();
            assert!(
                error <= SAMPLE_MS.max((time(30_000) - time(number)) / AGE_PRECISION),
                "{number}: {error}"
            );
        }
        assert_eq!(recovered.get(Id::new(1, 0)), None);
    }
}
