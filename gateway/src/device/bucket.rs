//! A token bucket, stored as the time at which it is full again (GCRA). A caller that takes more tokens than
//! are available gets a delay, so callers that share a bucket are served in arrival order.

use std::time::{Duration, Instant};

/// The bucket's capacity, as the time needed to refill it.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
pub(super) struct TokenBucket {
    /// The refill rate, or 0 for no limit.
    per_second: u64,
    full_at: Option<Instant>,
}

impl TokenBucket {
    pub(super) fn new(per_second: u64) -> Self {
        Self { per_second, full_at: None }
    }

    pub(super) fn per_second(&self) -> u64 {
        self.per_second
    }

    /// Takes `tokens`, and returns the delay until they are available.
    pub(super) fn take(&mut self, now: Instant, tokens: u64) -> Duration {
        let Some(nanos) = tokens.saturating_mul(1_000_000_000).checked_div(self.per_second) else {
            return Duration::ZERO;
        };
        let full_at = self.full_at.map_or(now, |at| at.max(now)) + Duration::from_nanos(nanos);
        self.full_at = Some(full_at);
        (full_at - now).saturating_sub(BURST)
    }

    /// Takes one token and returns its delay, unless the delay would exceed `delay_max`.
    pub(super) fn try_take(&mut self, now: Instant, delay_max: Duration) -> Option<Duration> {
        let mut updated = *self;
        Some(updated.take(now, 1)).filter(|wait| *wait <= delay_max).inspect(|_| *self = updated)
    }
}
