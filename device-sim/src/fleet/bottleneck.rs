//! Detects when the simulator itself limited a run, so that its delays are not blamed on the gateway.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{self, Instant};

use super::table::{count_text, time_text};

const TICK: Duration = Duration::from_millis(20);
/// A timer that fires later than this shows that the simulator had no processor time.
const LAG_MIN: Duration = Duration::from_millis(50);
/// The share of the run that must have lagged for a warning. Less cannot move the 99th percentile.
const LAG_SHARE_MIN: f64 = 0.01;
/// The time for which an application must have been behind for a warning.
const BEHIND_MIN: Duration = Duration::from_secs(1);

/// Times are in microseconds.
#[derive(Debug, Default)]
pub(super) struct Bottlenecks {
    /// The total lag of the worse runtime.
    total_lag: AtomicU64,
    longest_lag: AtomicU64,
    longest_put_delay: AtomicU64,
    /// The longest time for which a getting application never found its queue empty.
    longest_reading: AtomicU64,
    /// The number of times that a device was due online while all connections were in use.
    pub(super) connection_waits: AtomicU64,
}

impl Bottlenecks {
    /// Measures how late the calling runtime runs its tasks.
    pub(super) async fn watch_runtime(&self) -> Infallible {
        let mut total = 0;
        loop {
            let due = Instant::now() + TICK;
            time::sleep_until(due).await;
            let lag = due.elapsed();
            if lag > LAG_MIN {
                total += lag.as_micros() as u64;
                self.total_lag.fetch_max(total, Ordering::Relaxed);
                self.longest_lag.fetch_max(lag.as_micros() as u64, Ordering::Relaxed);
            }
        }
    }

    pub(super) fn record_put_delay(&self, delay: Duration) {
        self.longest_put_delay.fetch_max(delay.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn record_reading_time(&self, time: Duration) {
        self.longest_reading.fetch_max(time.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn warnings(&self, seconds: f64, restarts: u32) -> impl Iterator<Item = String> {
        let [total_ms, longest_ms, put_delay_ms, reading_ms] =
            [&self.total_lag, &self.longest_lag, &self.longest_put_delay, &self.longest_reading]
                .map(|time| time.load(Ordering::Relaxed) as f64 / 1e3);
        let (share, waits) = (total_ms / 1e3 / seconds, self.connection_waits.load(Ordering::Relaxed));
        let warnings = [
            (share > LAG_SHARE_MIN).then(|| format!(
                "the simulator was a bottleneck: its own tasks ran up to {} late, during {:.0} % of the run. \
                 The latencies include this. Give it more processors or more shards",
                time_text(longest_ms),
                share * 100.0
            )),
            (waits > 0).then(|| format!(
                "the simulator was a bottleneck: {} had to wait for a free connection. \
                 Raise --connections or ulimit -Hn, or use more shards", user_input::count(count_text(waits), "connect"))),
            (put_delay_ms / 1e3 > BEHIND_MIN.as_secs_f64()).then(|| format!(
                "puts fell up to {} behind their schedule, which the latencies include. \
                 If the queue manager was not busy or down, raise --mq-connections or --unit",
                time_text(put_delay_ms)
            )),
            (reading_ms / 1e3 > BEHIND_MIN.as_secs_f64()).then(|| format!(
                "for {}, the simulated application could not empty the reply queue, which the latencies to MQ \
                 include. If the queue manager was not busy or down, raise --mq-connections",
                time_text(reading_ms)
            )),
            (restarts > 0).then(|| "the simulator was restarted, and put to delivery includes its downtime".to_owned()),
        ];
        warnings.into_iter().flatten()
    }
}
