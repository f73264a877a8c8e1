//! Records the periods in which the service ran with device retirement configured, so that frequent restarts
//! do not postpone retirement forever.
//!
//! | key | value |
//! |---|---|
//! | `gU` | pairs of big-endian `u64`: the start and end of each period, in wall-clock milliseconds |

use store::{Batch, Recovered};

use super::pairs;

const KEY: &[u8] = b"gU";
const PERIODS_MAX: usize = 128;

#[derive(Debug, Clone, Default)]
pub(crate) struct Uptime(Vec<[u64; 2]>);

impl Uptime {
    /// Reads the periods. A restored store starts without any, because devices may have connected since its
    /// backup.
    pub(in crate::core) fn recover(recovered: &Recovered, batch: &mut Batch) -> Self {
        let mut periods = pairs::recover(recovered, KEY);
        if recovered.restored && !periods.is_empty() {
            periods.clear();
            pairs::save(&periods, KEY, batch);
        }
        Self(periods)
    }

    /// Records that the service has run from `started_ms` until now.
    pub(in crate::core) fn record(&mut self, started_ms: u64, now_ms: u64, batch: &mut Batch) {
        self.add(started_ms, now_ms);
        pairs::save(&self.0, KEY, batch);
    }

    /// Returns the service's running time since `at_ms`, in milliseconds. It may be an underestimate.
    pub(crate) fn uptime_since(&self, at_ms: u64) -> u64 {
        self.0.iter().map(|[start_ms, end_ms]| end_ms.saturating_sub(at_ms.max(*start_ms))).sum()
    }

    fn add(&mut self, started_ms: u64, now_ms: u64) {
        // This also drops periods that are in the future because the clock was set back.
        self.0.retain(|[_, end_ms]| *end_ms < started_ms);
        self.0.push([started_ms, now_ms]);
        if self.0.len() > PERIODS_MAX {
            // Merge the two oldest periods. Moving a period earlier can only lower the result of `uptime_since`.
            let [start_ms, end_ms] = self.0.remove(1);
            self.0[0][1] += end_ms.saturating_sub(start_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptime_excludes_outages() {
        let mut uptime = Uptime::default();
        // Each run lasts 60 of every 100 ms.
        for start in (0..1_000).map(|run| run * 100) {
            uptime.add(start, start + 30);
            uptime.add(start, start + 60);
        }
        assert_eq!(
            (uptime.0.len(), uptime.uptime_since(0), uptime.uptime_since(99_750)),
            (PERIODS_MAX, 60_000, 130)
        );
        assert!((0..1_000).all(|run| uptime.uptime_since(run * 100) <= (1_000 - run) * 60));
    }
}
