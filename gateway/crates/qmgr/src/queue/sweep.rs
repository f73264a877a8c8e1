//! Message expiry. Expired messages are removed when a get reaches them, and by a sweep in bounded steps.
//!
//! The sweep runs at a fixed interval (one second by default) while any message can expire, because expiry
//! uses the wall clock, which may jump. It visits only expired messages: each queue orders its messages by
//! expiry time, and the sweep orders the queues by their earliest expiry.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::LocalQueue;

/// The schedule of the expiry sweep.
#[derive(Debug, Default)]
pub(crate) struct ExpirySweep {
    /// The time of the next sweep step, or `None` if no message can expire.
    pub(crate) next_step: Option<Instant>,
    /// The queues with messages that can expire, ordered by [`LocalQueue::next_expiry`]. The time may be
    /// stale if that message has since been removed.
    due: BTreeSet<(u64, u64)>,
    /// The total number of queues and messages visited. Tests check this instead of elapsed time.
    pub(crate) steps: u64,
}

impl ExpirySweep {
    /// Records that a message on the queue expires at `expiry_ms`.
    pub(crate) fn schedule(&mut self, number: u64, local: &mut LocalQueue, expiry_ms: u64) {
        if local.next_expiry.is_some_and(|due| due <= expiry_ms) {
            return;
        }
        if let Some(due) = local.next_expiry.replace(expiry_ms) {
            self.due.remove(&(due, number));
        }
        self.due.insert((expiry_ms, number));
    }

    /// Recomputes the queue's earliest expiry time from its index.
    pub(crate) fn reschedule(&mut self, number: u64, local: &mut LocalQueue) {
        if let Some(due) = local.next_expiry.take() {
            self.due.remove(&(due, number));
        }
        if let Some(first) = local.index.first_expiry() {
            self.schedule(number, local, first);
        }
    }
}

impl QueueManager {
    pub(crate) fn sweep_interval(&self) -> Duration {
        Duration::from_millis(self.settings.limits.sweep_interval_ms)
    }

    /// Schedules the sweep for a message that expires at `expiry_ms`. 0 means never.
    pub(crate) fn schedule_expiry(&mut self, now: Now, number: u64, expiry_ms: u64) {
        let Some(local) = self.directory.local_mut(number).filter(|_| expiry_ms != 0) else { return };
        self.sweep.schedule(number, local, expiry_ms);
        let interval = self.sweep_interval();
        self.sweep.next_step.get_or_insert(now.instant + interval);
    }

    /// Runs one sweep step, which removes up to `sweep_messages_max` expired messages. Schedules the next
    /// step if any message can still expire, immediately if one already has.
    pub(crate) fn sweep(&mut self, now: Now) {
        let mut remaining = self.settings.limits.sweep_messages_max;
        while remaining > 0
            && let Some((at, number)) = self.sweep.due.first().copied()
        {
            let local = self.directory.local_mut(number);
            let is_current = local.as_ref().is_some_and(|local| local.index.first_expiry() == Some(at));
            if is_current && at > now.wall_ms {
                break;
            }
            self.sweep.due.remove(&(at, number));
            self.sweep.steps += 1;
            remaining -= 1;
            if let Some(local) = local {
                let keys = local.index.expired(now.wall_ms, remaining);
                remaining -= keys.len();
                self.sweep.steps += keys.len() as u64;
                self.expired.expire(number, local, &keys);
                local.next_expiry = None;
                self.sweep.reschedule(number, local);
            }
        }
        let first = self.sweep.due.first().map(|(at, _)| *at);
        self.sweep.next_step = first.map(|at| match at <= now.wall_ms {
            true => now.instant,
            false => now.instant + self.sweep_interval(),
        });
    }

    /// Removes expired messages from one queue now, for example because it is full.
    pub(crate) fn sweep_queue(&mut self, now: Now, number: u64) {
        if let Some(local) = self.directory.local_mut(number) {
            let keys = local.index.expired(now.wall_ms, self.settings.limits.sweep_messages_max);
            self.expired.expire(number, local, &keys);
        }
    }

    /// Schedules an immediate sweep step if deletions of expired messages are pending.
    pub(crate) fn schedule_immediate_sweep(&mut self, now: Now) {
        if !self.expired.is_empty() {
            self.sweep.next_step = Some(now.instant);
        }
    }
}
