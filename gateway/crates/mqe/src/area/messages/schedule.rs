//! The schedule of the expiry sweep, which pauses when the clock jumps.
//!
//! The schedule has one entry for each device with a message that can expire, keyed by the earliest second in
//! which one may expire. Other devices have no entry.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::mailbox::{Mailbox, NEVER};
use crate::Now;
use crate::area::common::DeviceNumber;

/// The due time for expiries beyond the range of a `u32` in seconds (the year 2106). It is never reached.
const FAR_FUTURE: u32 = NEVER - 1;

/// The largest jump of the wall clock, relative to the monotonic clock, that does not pause expiry.
const JUMP_MS: u64 = 60_000;
/// How long expiry is paused after a clock jump.
const JUMP_PAUSE: Duration = Duration::from_secs(600);
/// The maximum interval between comparisons of the two clocks while any message can expire, so that a jump is
/// detected promptly.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The pause after a sweep for each device and message that it has examined, which bounds its share of the processor.
const PAUSE_PER_EXAMINED: Duration = Duration::from_millis(1);
const PAUSE_MIN: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct ExpirySchedule {
    /// Pairs of a time in seconds since the Unix epoch and a device number. An entry may be too early if its
    /// message has already been removed.
    due: BTreeSet<(u32, DeviceNumber)>,
    /// The earliest time for the next sweep.
    pub(super) next: Instant,
    /// The number of devices and messages that the steps of the current sweep have examined.
    pub(super) work: usize,
    /// The time at which the clocks were last compared.
    last_clock_check: Now,
    pub(super) paused_until: Option<Instant>,
    /// The number of devices examined.
    #[cfg(test)]
    pub(super) examined: usize,
}

impl ExpirySchedule {
    pub(super) fn new(now: Now) -> Self {
        Self {
            due: BTreeSet::new(),
            next: now.instant,
            work: 0,
            last_clock_check: now,
            paused_until: None,
            #[cfg(test)]
            examined: 0,
        }
    }

    /// Returns the first device in the schedule, if it is due.
    pub(super) fn first_due(&self, wall_ms: u64) -> Option<DeviceNumber> {
        let (second, number) = self.due.first()?;
        (*second < FAR_FUTURE && u64::from(*second) * 1_000 <= wall_ms).then_some(*number)
    }

    /// Ends a sweep. Expired messages are reported as waiting until the next one, so the pause is only as long as its work requires.
    pub(super) fn end_sweep(&mut self, now: Instant, pause_max: Duration) {
        let work = u32::try_from(std::mem::take(&mut self.work)).unwrap_or(u32::MAX);
        self.next = now + PAUSE_MIN.max(PAUSE_PER_EXAMINED * work).min(pause_max);
    }

    /// Delays the first sweep of the recovered messages, so that a clock which is wrong at boot can be corrected first.
    pub(super) fn delay_first_sweep(&mut self, until: Instant) {
        if !self.due.is_empty() {
            self.next = until;
        }
    }

    /// Returns when the sweep should run next.
    pub(super) fn next_sweep(&self) -> Option<Instant> {
        let at_ms = u64::from(self.due.first()?.0) * 1_000;
        let last = self.last_clock_check;
        let clock_check = last.instant + CLOCK_CHECK_INTERVAL;
        // An expiry too distant for an `Instant` is checked again at the next clock comparison.
        let first = last.instant.checked_add(Duration::from_millis(at_ms.saturating_sub(last.wall_ms)));
        let first = first.map_or(clock_check, |first| first.max(self.next));
        Some(self.paused_until.map_or(first, |until| until.max(first)).min(clock_check.max(self.next)))
    }

    pub(super) fn detect_clock_jump(&mut self, now: Now) {
        let last = std::mem::replace(&mut self.last_clock_check, now);
        let elapsed = u64::try_from(now.instant.saturating_duration_since(last.instant).as_millis());
        let expected = last.wall_ms.saturating_add(elapsed.unwrap_or(u64::MAX));
        if now.wall_ms.abs_diff(expected) > JUMP_MS {
            self.paused_until = Some(now.instant + JUMP_PAUSE);
        }
        if self.paused_until.is_some_and(|until| until <= now.instant) {
            self.paused_until = None;
        }
    }

    /// Updates the schedule for a newly queued message. An `expiry_ms` of 0 means that it never expires.
    pub(super) fn on_enqueue(&mut self, number: DeviceNumber, mailbox: &mut Mailbox, expiry_ms: u64) {
        if expiry_ms != 0 && due_second(expiry_ms) < mailbox.sweep_due_s {
            self.reschedule(number, mailbox, Some(expiry_ms));
        }
    }

    /// Schedules a mailbox for the earliest expiry among its messages.
    pub(super) fn reschedule(&mut self, number: DeviceNumber, mailbox: &mut Mailbox, next_ms: Option<u64>) {
        self.due.remove(&(mailbox.sweep_due_s, number));
        mailbox.sweep_due_s = next_ms.map_or(NEVER, due_second);
        if next_ms.is_some() {
            self.due.insert((mailbox.sweep_due_s, number));
        }
    }
}

/// Returns the first whole second at which a message has expired.
fn due_second(expiry_ms: u64) -> u32 {
    u32::try_from(expiry_ms.div_ceil(1_000)).unwrap_or(FAR_FUTURE).min(FAR_FUTURE)
}
