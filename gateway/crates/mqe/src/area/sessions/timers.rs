//! One timer for each device: long-poll timeouts, resends and the in-doubt age limit (exactly-once.md#gateway-to-device).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use store::Batch;

use super::{Exchange, Sessions};
use crate::Now;
use crate::area::common::{AreaEffect, DeviceNumber};

/// The maximum number of messages removed by force in one step.
const STEP_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Timers {
    by_device: BTreeMap<DeviceNumber, Instant>,
    by_time: BTreeSet<(Instant, DeviceNumber)>,
}

impl Timers {
    pub(super) fn set(&mut self, number: DeviceNumber, at: Option<Instant>) {
        let old = match at {
            Some(at) => self.by_device.insert(number, at),
            None => self.by_device.remove(&number),
        };
        if old != at {
            old.inspect(|old| _ = self.by_time.remove(&(*old, number)));
            self.by_time.extend(at.map(|at| (at, number)));
        }
    }
}

impl Sessions {
    pub(crate) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        if self.hosted.unsaved.is_empty() {
            self.timers.by_time.first().map(|(at, _)| *at)
        } else {
            Some(now)
        }
    }
}

impl Exchange<'_> {
    /// Runs the timers that are due.
    pub(crate) fn run_timers(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        let mut forced = 0;
        while let Some((at, number)) = self.sessions.timers.by_time.first().copied()
            && at <= now.instant
            && forced < STEP_MAX
        {
            if !self.registry[number].is_held() {
                self.spare_rest_of_batch(number, now);
                forced += self.messages.remove_overdue(now, &self.registry[number], batch, self.notices);
            }
            // A rejected message may have freed in-doubt capacity in `finish_reject`, which cannot add to the
            // batch.
            self.serve_waiting_get(number, now, batch, out);
            if self
                .sessions
                .link(number)
                .and_then(|link| link.waiting_get)
                .is_some_and(|get| get.deadline <= now.instant)
            {
                self.finish_waiting_get(number, out);
            }
            self.sessions.expire_deferred_puts(number, now.instant, out);
            self.resend(number, now, out);
            // Work that is still due, such as a further window of resends, is scheduled slightly later.
            let at = self.next_deadline(number).map(|at| at.max(now.instant + Duration::from_millis(1)));
            self.sessions.timers.set(number, at);
        }
        for number in self.messages.end_delays(now.instant) {
            self.offer(number, now, batch, out);
        }
        for number in self.messages.take_ended_downloads() {
            self.offer(number, now, batch, out);
        }
    }

    /// Sets the device's timer to its earliest deadline, or to the current time if its waiting GET can be
    /// served.
    pub(crate) fn set_timer(&mut self, number: DeviceNumber) {
        self.sessions.timers.set(number, self.next_deadline(number));
    }

    fn next_deadline(&self, number: DeviceNumber) -> Option<Instant> {
        let link = self.sessions.link(number);
        let mut wait = link.and_then(|link| link.waiting_get).map(|get| get.deadline);
        if wait.is_some()
            && !self.waits_for_copy(number)
            && !self.waits_for_download(number)
            && self.ready_count(number) > 0
            && self.in_doubt_capacity(number) > 0
        {
            wait = wait.min(Some(self.messages.now().instant));
        }
        let is_resumed = link.is_some_and(|link| link.resumed);
        let mailbox = self.messages.mailbox(number);
        // A dead letter is retried whether or not the device is connected.
        let resend = mailbox.in_doubt().filter(|doubt| is_resumed || doubt.reject_reason.is_some());
        let resend =
            resend.filter_map(|doubt| doubt.sent_at).min().map(|sent| sent + self.settings.resend_after);
        let puts = self.sessions.links(number).flat_map(|link| link.deferred_puts.values());
        let put = puts.map(|(_, until)| *until).min();
        let overdue = if self.registry[number].is_held() {
            None
        } else {
            mailbox.in_doubt().filter_map(|doubt| doubt.deadline).min()
        };
        [wait, resend, put, overdue].into_iter().flatten().min()
    }
}
