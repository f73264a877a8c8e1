//! Waits for conditions by polling with a deadline, instead of sleeping for a fixed time.

use std::time::{Duration, Instant};

/// The bounds of the interval between two checks of a condition. It grows with the time waited, because a check
/// that starts a program or calls the gateway takes processor time from the other tests.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Polls `condition` until it returns `Some`. Panics if `within` elapses first, with `description` in the
/// message.
#[track_caller]
pub fn until<T>(description: &str, within: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(start.elapsed() < within, "timed out after {within:?} waiting for: {description}");
        pause((start.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
    }
}

/// Sleeps, to space out polls or to inject a fault at a random moment. Never use it to wait for something to
/// happen.
pub fn pause(span: Duration) {
    let deadline = Instant::now() + span;
    while let Some(rest) = deadline.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero()) {
        std::thread::park_timeout(rest);
    }
}
