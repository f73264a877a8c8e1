//! Timer handling: long-poll timeouts, resends and message expiry (exactly-once.md#gateway-to-device).

use std::time::{Duration, Instant};

use crate::area::outcome::Outcome;
use store::{Batch, Commit};

use super::device::Flags;
use super::queue::ExpiredEntries;
use super::{Area, AreaEffect};
use crate::Now;

/// The maximum number of messages deleted, and of devices examined, in one step.
const STEP_MAX: usize = 1_000;
/// The maximum number of messages examined in one step.
const SCANNED_MESSAGES_MAX: usize = 100_000;
/// The largest jump of the wall clock, relative to the monotonic clock, that does not pause expiry.
const JUMP_MS: u64 = 60_000;
/// How long expiry is paused after a clock jump.
const JUMP_PAUSE: Duration = Duration::from_secs(600);
/// The maximum interval between comparisons of the two clocks while any message can expire, so that a jump is
/// detected promptly.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The schedule of the expiry sweep, and the state for detecting clock jumps.
#[derive(Debug)]
pub(super) struct ExpirySweep {
    /// The earliest time for the next sweep.
    next: Instant,
    /// The time at which the clocks were last compared.
    last_clock_check: Now,
    paused_until: Option<Instant>,
    /// The number of devices examined.
    #[cfg(test)]
    pub(super) examined: usize,
}

impl ExpirySweep {
    pub(super) fn new(now: Now, every: Duration) -> Self {
        Self {
            next: now.instant + every,
            last_clock_check: now,
            paused_until: None,
            #[cfg(test)]
            examined: 0,
        }
    }
}

impl Area {
    /// Returns when [`Area::handle_timeout`] should be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let sweep = self.index.first_due_ms().map(|at_ms| self.next_sweep(at_ms));
        let background = self.has_background_work().then_some(self.now);
        // While the sweep is paused, parked messages do not time out either.
        let paused_until = self.sweep.paused_until;
        let parked = (!self.placeholder_numbers.is_empty()).then(|| self.parked.next_check());
        let parked = parked.map(|at| paused_until.map_or(at, |until| at.max(until)));
        let others = [
            self.next_eviction(),
            self.pending_reports.next_due(),
            parked,
            self.pending_removals.next_check(),
            self.tracking.next_timeout(self.now),
        ];
        [timer, sweep, background, self.delays.next_deadline(), self.next_move_check()]
            .into_iter()
            .chain(others)
            .flatten()
            .min()
    }

    /// Runs the timers that are due, and one step of each background task.
    pub fn handle_timeout(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        self.now = now.instant;
        let mut forced = 0;
        while let Some((at, number)) = self.timers.first().copied()
            && at <= now.instant
            && forced < STEP_MAX
        {
            self.timers.remove(&(at, number));
            let Some(device) = self.devices.get_mut(number) else { continue };
            if let Some(active) = &mut device.active {
                active.timer = None;
            }
            forced += self.remove_overdue(number, now, batch);
            // A rejected message may have freed in-doubt capacity in `finish_reject`, which cannot add to the
            // batch.
            self.serve_waiting_get(number, now, batch, out);
            let Some(device) = self.devices.get(number) else { continue };
            let has_timed_out = device
                .link()
                .and_then(|link| link.waiting_get)
                .is_some_and(|get| get.deadline <= now.instant);
            if has_timed_out {
                self.finish_waiting_get(number, out);
            }
            self.expire_deferred_puts(number, now.instant, out);
            self.resend(number, now, out);
            self.set_timer_after(number, Some(now.instant));
        }
        self.expire_delays(now, batch, out);
        self.sweep(now, batch);
        self.continue_purges(batch);
        self.continue_dropping_oldest(batch);
        self.continue_removals(now, batch, out);
        self.continue_tracking(now, batch);
        self.begin_fan_out(now, batch);
        self.remove_obsolete_delivery_marks(batch);
        self.save_disconnect_times(batch);
        self.evict_idle_devices(now);
        if self.sweep.paused_until.is_none() {
            self.expire_parked(now, batch);
        }
        self.check_moves(now, self.sweep.paused_until.is_none(), batch);
        self.emit_due_reports(now.instant, out);
    }

    /// Returns when the sweep resumes, if a clock jump has paused it.
    pub fn sweep_paused_until(&self) -> Option<Instant> {
        self.sweep.paused_until
    }

    /// Lets the sweep run now, for entries that were loaded after they expired.
    pub(super) fn expedite_sweep(&mut self) {
        self.sweep.next = self.sweep.next.min(self.now);
    }

    /// Resumes a paused sweep, after an operator has confirmed that the clock is correct.
    pub fn resume_sweep(&mut self) {
        self.sweep.paused_until = None;
    }

    /// Completes up to `max` of a device's expired messages, and returns how many there were.
    pub(super) fn expire_messages(&mut self, number: u32, max: usize, now: Now, batch: &mut Batch) -> usize {
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        if device.flags.contains(Flags::HELD) {
            self.index.reschedule(device, None);
            return 0;
        }
        let mut commit = Commit::default();
        let before = device.queue.bytes();
        let ExpiredEntries { entries, next_expiry_ms } = device.queue.take_expired(now.wall_ms, max);
        self.index.on_resize(before, &device.queue);
        for entry in &entries {
            self.finish(number, entry, Outcome::Expired, &mut commit);
        }
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        let offloaded_ms = self.offloaded.poll_expiry(number, now.wall_ms);
        self.index.reschedule(device, [next_expiry_ms, offloaded_ms].into_iter().flatten().min());
        device.commit(commit, batch, &mut self.last_change);
        entries.len()
    }

    /// Runs one step of the expiry sweep. It visits only devices that may have an expired message, and
    /// examines only messages that can expire.
    fn sweep(&mut self, now: Now, batch: &mut Batch) {
        self.detect_clock_jump(now);
        if self.sweep.next > now.instant || self.sweep.paused_until.is_some() {
            return;
        }
        self.sweep.next = now.instant + self.settings.sweep_every;
        let (mut expired, mut devices, mut scanned) = (0, 0, 0);
        while let Some(number) = self.index.first_due(now.wall_ms) {
            if expired >= STEP_MAX || devices >= STEP_MAX || scanned >= SCANNED_MESSAGES_MAX {
                // More work remains, so continue in the next step.
                self.sweep.next = now.instant;
                return;
            }
            devices += 1;
            scanned += self.devices.get(number).map_or(0, |device| device.queue.expiring_count());
            expired += self.expire_messages(number, STEP_MAX - expired, now, batch);
            #[cfg(test)]
            {
                self.sweep.examined += 1;
            }
        }
    }

    /// Returns when the sweep should run next, given that the first message expires at wall-clock time
    /// `at_ms`.
    fn next_sweep(&self, at_ms: u64) -> Instant {
        let ExpirySweep { next, last_clock_check, paused_until, .. } = &self.sweep;
        let clock_check = last_clock_check.instant + CLOCK_CHECK_INTERVAL;
        // An expiry too distant for an `Instant` is checked again at the next clock comparison.
        let first = last_clock_check
            .instant
            .checked_add(Duration::from_millis(at_ms.saturating_sub(last_clock_check.wall_ms)));
        let first = first.map_or(clock_check, |first| first.max(*next));
        paused_until.map_or(first, |until| until.max(first)).min(clock_check.max(*next))
    }

    fn detect_clock_jump(&mut self, now: Now) {
        let last = std::mem::replace(&mut self.sweep.last_clock_check, now);
        let elapsed = u64::try_from(now.instant.saturating_duration_since(last.instant).as_millis());
        let expected = last.wall_ms.saturating_add(elapsed.unwrap_or(u64::MAX));
        if now.wall_ms.abs_diff(expected) > JUMP_MS {
            self.sweep.paused_until = Some(now.instant + JUMP_PAUSE);
        }
        if self.sweep.paused_until.is_some_and(|until| until <= now.instant) {
            self.sweep.paused_until = None;
        }
    }

    /// Sets the device's timer to its earliest deadline, or to the current time if its waiting GET can be
    /// served.
    pub(super) fn set_timer(&mut self, number: u32) {
        self.set_timer_after(number, None);
    }

    /// Like [`Self::set_timer`], after the deadlines up to `handled` were processed. Work that is still due,
    /// such as a further window of resends, is scheduled slightly later.
    fn set_timer_after(&mut self, number: u32, handled: Option<Instant>) {
        let (resend_after, has_capacity) = (self.settings.resend_after, self.in_doubt_capacity(number) > 0);
        let Some(device) = self.devices.get_mut(number) else { return };
        let waiting = self.delays.ready_count(device) > 0;
        let Some(active) = device.active.as_mut() else { return };
        let servable = waiting && has_capacity;
        let wait = active.link.as_ref().and_then(|link| link.waiting_get).map(|get| get.deadline);
        let wait = wait.map(|until| if servable { until.min(self.now) } else { until });
        let resumed = active.link.as_ref().is_some_and(|link| link.resumed);
        // A dead letter is retried whether or not the device is connected.
        let resend = active.in_doubt.values().filter(|doubt| resumed || doubt.reject_reason.is_some());
        let resend = resend.filter_map(|doubt| doubt.sent_at).min().map(|sent| sent + resend_after);
        let links = active.link.iter().chain(active.second_link.as_deref());
        let put = links.flat_map(|link| link.deferred_puts.values()).map(|(_, until)| *until).min();
        let overdue = active.in_doubt.values().filter_map(|doubt| doubt.deadline).min();
        let overdue = overdue.filter(|_| !device.flags.contains(Flags::HELD));
        let at = [wait, resend, put, overdue].into_iter().flatten().min();
        let at = at.map(|at| handled.map_or(at, |handled| at.max(handled + Duration::from_millis(1))));
        if at != active.timer {
            if let Some(old) = active.timer {
                self.timers.remove(&(old, number));
            }
            active.timer = at;
            if let Some(at) = at {
                self.timers.insert((at, number));
            }
        }
    }
}

#[cfg(test)]
mod tests;
