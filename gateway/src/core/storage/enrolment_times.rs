//! Tracks approximately when devices were created. Device numbers ascend, so a few timestamps date all
//! devices. An estimate is never earlier than the actual time.
//!
//! | key | value |
//! |---|---|
//! | `gE` | pairs of big-endian `u64`: every device below this number existed at this wall-clock time in milliseconds |

use store::{Batch, Recovered};

use super::pairs;

const KEY: &[u8] = b"gE";
/// An age is underestimated by at most `1 / AGE_PARTS` of its value.
const AGE_ERROR_DIVISOR: u64 = 32;

#[derive(Debug, Default)]
pub(in crate::core) struct EnrolmentTimes(Vec<[u64; 2]>);

impl EnrolmentTimes {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        Self(pairs::recover(recovered, KEY))
    }

    /// Records the creation time of the devices added since the last call, in the batch that creates them.
    pub(in crate::core) fn record(&mut self, next_number: u32, now_ms: u64, batch: &mut Batch) {
        if self.0.last().map_or(1, |[below, _]| *below) < next_number.into() {
            self.add(next_number, now_ms);
            pairs::save(&self.0, KEY, batch);
        }
    }

    /// Returns a device number such that all lower-numbered devices existed at this time.
    pub(in crate::core) fn device_number_at(&self, at_ms: u64) -> u64 {
        self.0.iter().take_while(|[_, marked_ms]| *marked_ms <= at_ms).last().map_or(0, |[below, _]| *below)
    }

    fn add(&mut self, next_number: u32, now_ms: u64) {
        // Keep one timestamp per second, so that the list stays short while a fleet is enrolled.
        let marked_ms = now_ms.next_multiple_of(1_000);
        self.0.pop_if(|[_, last_ms]| *last_ms == marked_ms);
        self.0.push([next_number.into(), marked_ms]);
        // Thin out the timestamps. When one is removed, its devices get the next timestamp.
        let mut at = 1;
        while let Some([[_, before_ms], _, [_, after_ms]]) = self.0.get(at - 1..).and_then(<[_]>::first_chunk)
        {
            if after_ms.abs_diff(*before_ms) <= now_ms.abs_diff(*after_ms) / AGE_ERROR_DIVISOR {
                self.0.remove(at);
            } else {
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_stay_bounded_and_accurate() {
        const HOUR_MS: u64 = 3_600_000;
        let mut times = EnrolmentTimes::default();
        // Device N is created at hour N.
        (1..=2_000).for_each(|number| times.add(number + 1, u64::from(number) * HOUR_MS));
        assert!(times.0.len() < 300, "{}", times.0.len());
        for hour in 1..=2_000 {
            let dated = times.device_number_at(hour * HOUR_MS) - 1;
            assert!(dated <= hour && hour - dated <= (2_000 - dated) / AGE_ERROR_DIVISOR, "{hour}: {dated}");
        }
    }
}
