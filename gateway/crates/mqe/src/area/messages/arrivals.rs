//! Message arrival times, for operators. No delivery rule depends on them, so they are approximate, and cost nothing per
//! message.

use std::collections::BTreeMap;

use store::{Commit, Id};

use crate::area::common::keys;

/// The time span that one sample initially covers.
const SAMPLE_MS: u64 = 1_000;
/// The number of samples at which the old ones are thinned out, to about half as many or fewer.
const SAMPLES_MAX: usize = 2_048;
/// The precision of ages, which are overestimated by at most `1 / AGE_PRECISION`.
const AGE_PRECISION: u64 = 32;

/// Approximate arrival times. Ids increase with time, so a few samples give the arrival time of any message.
#[derive(Debug, Default)]
pub(crate) struct ArrivalTimes {
    /// The first id of each time span, and the time at which the span began.
    samples: BTreeMap<Id, u64>,
    unsaved: Vec<Id>,
}

impl ArrivalTimes {
    pub(crate) fn record(&mut self, id: Id, now_ms: u64) {
        if self.samples.last_key_value().is_none_or(|(_, last)| last.abs_diff(now_ms) >= SAMPLE_MS) {
            self.samples.insert(id, now_ms);
            self.unsaved.push(id);
            if self.samples.len() >= SAMPLES_MAX {
                self.downsample(now_ms);
            }
        }
    }

    /// Returns the approximate arrival time, or `None` for a message stored by a version that recorded none.
    pub(crate) fn get(&self, id: Id) -> Option<u64> {
        self.samples.range(..=id).next_back().map(|(_, at_ms)| *at_ms)
    }

    pub(crate) fn save(&mut self, commit: &mut Commit) {
        for id in self.unsaved.drain(..) {
            let key = [keys::ARRIVAL, &id.as_u64().to_be_bytes()].concat();
            match self.samples.get(&id) {
                Some(at_ms) => commit.set(key, at_ms.to_be_bytes().to_vec()),
                None => commit.remove(key),
            }
        }
    }

    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrival_times_stay_accurate_after_recovery() {
        let mut arrivals = ArrivalTimes::default();
        let mut keyed = BTreeMap::new();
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
