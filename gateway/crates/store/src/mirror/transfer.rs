//! Fits the size of a transfer to the speed of the link, so that each one ends before its deadline.

use std::time::{Duration, Instant};

/// The smallest limit. It determines the minimum bandwidth.
pub(super) const BYTES_MIN: u64 = if cfg!(test) { 2 << 10 } else { 16 << 10 };
/// The limit for a link whose speed is unknown.
const BYTES_INITIAL: u64 = 256 << 10;
/// The largest limit. A large body therefore delays the journal by at most one step of this size.
const BYTES_MAX: u64 = 4 << 20;
/// The number of timeouts for which a slow link is reported after its last slow transfer.
const REPORTED_TIMEOUTS: u32 = 24;

/// The number of bytes that the next step or read may carry.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct TransferLimit {
    timeout: Duration,
    bytes: u64,
    /// The end of the last transfer that was large enough to show the link's speed.
    measured_at: Instant,
    /// The speed of that transfer in bytes per second, if it kept the limit from growing.
    slow_rate: Option<u64>,
}

impl TransferLimit {
    /// Returns the limit for transfers that must finish within `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, bytes: BYTES_INITIAL, measured_at: Instant::now(), slow_rate: None }
    }

    /// Returns the current limit. An old measurement is not trusted, because the link may have become slower.
    pub fn bytes(&mut self, now: Instant) -> u64 {
        if now - self.measured_at > self.timeout {
            self.bytes = self.bytes.min(BYTES_INITIAL);
        }
        self.bytes
    }

    /// Records that a transfer of `bytes`, which began at `started`, has succeeded.
    pub fn on_success(&mut self, bytes: u64, started: Instant, now: Instant) {
        if bytes < self.bytes / 2 {
            return;
        }
        let elapsed = now - started;
        let is_slow = elapsed > self.timeout / 4;
        self.measured_at = now;
        self.slow_rate =
            (is_slow && self.bytes < BYTES_MAX).then(|| (bytes as f64 / elapsed.as_secs_f64()) as u64);
        if !is_slow && bytes >= self.bytes {
            self.bytes = (self.bytes * 2).min(BYTES_MAX);
        } else if elapsed > self.timeout / 2 {
            self.bytes = (self.bytes / 2).max(BYTES_MIN);
        }
    }

    /// Records that a transfer of `bytes` has failed.
    pub fn on_failure(&mut self, bytes: u64) {
        if bytes > BYTES_MIN {
            self.bytes = (bytes / 4).max(BYTES_MIN);
        }
    }

    /// Returns the link's speed in bytes per second, if it has recently held transfers below their full size.
    pub fn slow_rate(&self, now: Instant) -> Option<u64> {
        self.slow_rate.filter(|_| now - self.measured_at < self.timeout.saturating_mul(REPORTED_TIMEOUTS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(2_500);

    /// Runs 20 transfers over a link with `rate` bytes per second. Returns the number that timed out.
    fn transfer(limit: &mut TransferLimit, now: &mut Instant, rate: u64) -> usize {
        let times_out = |_: &u32| {
            let (bytes, started) = (limit.bytes(*now), *now);
            let needed = Duration::from_secs_f64(bytes as f64 / rate as f64);
            *now += needed.min(TIMEOUT);
            if needed > TIMEOUT {
                limit.on_failure(bytes);
            } else {
                limit.on_success(bytes, started, *now);
            }
            needed > TIMEOUT
        };
        (0..20).filter(times_out).count()
    }

    #[test]
    fn limit_follows_link_speed() {
        let (mut limit, mut now) = (TransferLimit::new(TIMEOUT), Instant::now());
        assert_eq!(transfer(&mut limit, &mut now, 100_000_000), 0);
        assert_eq!((limit.bytes(now), limit.slow_rate(now)), (BYTES_MAX, None));
        assert_eq!(transfer(&mut limit, &mut now, 32_000), 3);
        assert!(limit.slow_rate(now).is_some_and(|rate| rate.abs_diff(32_000) < 10));
        assert_eq!(transfer(&mut limit, &mut now, 100_000_000), 0);
        assert_eq!((limit.bytes(now), limit.slow_rate(now)), (BYTES_MAX, None));
        // A link that became slow during a pause causes no timeout.
        now += 2 * TIMEOUT;
        assert_eq!(transfer(&mut limit, &mut now, 1_250_000), 0);
        assert!(limit.slow_rate(now).is_some() && limit.slow_rate(now + 100 * TIMEOUT).is_none());
    }
}
