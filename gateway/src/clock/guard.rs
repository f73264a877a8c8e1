//! Protects stored messages from wall-clock jumps.
//!
//! Expiry, age limits and park time all compare wall-clock times, and delete messages permanently. When the
//! system clock jumps relative to the monotonic clock, the service keeps counting from the time before the
//! jump. It uses the system clock again when the jump is reverted, when an operator accepts it, or after
//! [`HOLD`].

use std::time::{Duration, Instant};

/// The threshold for a jump. A smaller difference between the two clocks is accepted immediately.
const JUMP_MS_MIN: u64 = 60_000;
/// How long a jump is ignored without an operator's decision.
const HOLD_PERIOD: Duration = Duration::from_secs(600);

/// A jump of the system clock that the service has not accepted yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Jump {
    /// The size of the jump, which is positive if the system clock is ahead.
    pub(crate) delta_ms: i64,
    /// The time at which the service accepts the jump automatically.
    pub(crate) hold_until: Instant,
}

#[derive(Debug)]
pub(super) struct Guard {
    /// The last trusted reading of the system clock, and when it was taken.
    trusted_reading: (u64, Instant),
    pub(super) jump: Option<Jump>,
    /// The number of jumps that were accepted.
    pub(super) accepted_count: u64,
}

/// A state change caused by a clock reading, for logging.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ClockEvent {
    Jumped(i64),
    Reverted,
    Accepted(i64),
}

impl Guard {
    pub(super) fn new(system_ms: u64, now: Instant) -> Self {
        Self { trusted_reading: (system_ms, now), jump: None, accepted_count: 0 }
    }

    /// Returns the time to use, given a reading of the system clock.
    pub(super) fn read(&mut self, system_ms: u64, now: Instant) -> (u64, Option<ClockEvent>) {
        let (trusted_ms, trusted_at) = self.trusted_reading;
        let expected_ms = trusted_ms + now.saturating_duration_since(trusted_at).as_millis() as u64;
        let delta_ms = system_ms as i64 - expected_ms as i64;
        let change = match self.jump {
            _ if delta_ms.unsigned_abs() <= JUMP_MS_MIN => self.jump.take().map(|_| ClockEvent::Reverted),
            Some(jump) if jump.delta_ms.abs_diff(delta_ms) <= JUMP_MS_MIN => {
                if now < jump.hold_until {
                    return (expected_ms, None);
                }
                self.jump = None;
                self.accepted_count += 1;
                Some(ClockEvent::Accepted(delta_ms))
            }
            // A new jump restarts the hold period.
            _ => {
                self.jump = Some(Jump { delta_ms, hold_until: now + HOLD_PERIOD });
                return (expected_ms, Some(ClockEvent::Jumped(delta_ms)));
            }
        };
        self.trusted_reading = (system_ms, now);
        (system_ms, change)
    }

    /// Accepts the pending jump as of the next reading, and returns it.
    pub(super) fn accept(&mut self, now: Instant) -> Option<Jump> {
        let jump = self.jump.as_mut()?;
        jump.hold_until = now;
        Some(*jump)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;
    const MONTH: i64 = 30 * 86_400_000;

    /// Feeds the guard readings of (second, system clock error in ms), and returns the error of each result.
    fn offsets(readings: &[(u64, i64)]) -> Vec<i64> {
        let start = crate::clock::instant();
        let mut guard = Guard::new(START, start);
        let read = |&(second, error_ms): &(u64, i64)| {
            let true_ms = START + second * 1_000;
            let at = start + Duration::from_secs(second);
            guard.read(true_ms.saturating_add_signed(error_ms), at).0 as i64 - true_ms as i64
        };
        readings.iter().map(read).collect()
    }

    #[test]
    fn small_corrections_apply_immediately() {
        assert_eq!(offsets(&[(1, 50_000), (2, 100_000), (3, 70_000)]), [50_000, 100_000, 70_000]);
    }

    #[test]
    fn temporary_clock_jump_is_ignored() {
        for error_ms in [MONTH, -MONTH] {
            assert_eq!(offsets(&[(1, error_ms), (500, error_ms), (501, 0), (2_000, 0)]), [0; 4]);
        }
    }

    #[test]
    fn persistent_clock_jump_is_accepted() {
        assert_eq!(offsets(&[(1, MONTH), (600, MONTH), (601, MONTH), (602, MONTH)]), [0, 0, MONTH, MONTH]);
        assert_eq!(offsets(&[(1, MONTH), (600, 2 * MONTH), (700, 2 * MONTH)]), [0; 3]);
    }
}
