//! Waits for conditions by polling with a deadline, instead of sleeping for a fixed time.

use std::time::{Duration, Instant};

/// The interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls `condition` until it returns `Some`. Panics if `within` elapses first, with `description` in the
/// message.
#[track_caller]
pub fn until<T>(description: &str, within: Duration, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + within;
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(Instant::now() < deadline, "timed out after {within:?} waiting for: {description}");
        pause(POLL_INTERVAL);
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
