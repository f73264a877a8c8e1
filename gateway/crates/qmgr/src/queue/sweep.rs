//! Message expiry. Expired messages are removed when a get reaches them, and by a sweep in bounded steps.
//!
//! The sweep runs every second while any message can expire, because expiry uses the wall clock, which may
//! jump. It visits only expired messages: each queue orders its messages by expiry time, and the sweep orders
//! the queues by their earliest expiry.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::Local;

/// The schedule of the expiry sweep.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// The time of the next sweep step, or `None` if no message can expire.
    pub(crate) at: Option<Instant>,
    /// The queues with messages that can expire, ordered by [`Local::due`]. The time may be stale if that
    /// message has since been removed.
    due: BTreeSet<(u64, u64)>,
    /// The total number of queues and messages visited. Tests check this instead of elapsed time.
    pub(crate) steps: u64,
}

impl Sweep {
    /// Records that a message on the queue expires at `expiry_ms`.
    pub(crate) fn note(&mut self, number: u64, local: &mut Local, expiry_ms: u64) {
        if local.due.is_some_and(|due| due <= expiry_ms) {
            return;
        }
        if let Some(due) = local.due.replace(expiry_ms) {
            self.due.remove(&(due, number));
        }
        self.due.insert((expiry_ms, number));
    }

    /// Recomputes the queue's earliest expiry time from its index.
    pub(crate) fn renote(&mut self, number: u64, local: &mut Local) {
        if let Some(due) = local.due.take() {
            self.due.remove(&(due, number));
        }
        if let Some(first) = local.index.first_expiry() {
            self.note(number, local, first);
        }
    }
}

impl QueueManager {
    pub(crate) fn sweep_interval(&self) -> Duration {
        Duration::from_millis(self.settings.limits.sweep_interval_ms)
    }

    /// Schedules the sweep for a message that expires at `expiry_ms`. 0 means never.
    pub(crate) fn note_expiry(&mut self, now: Now, number: u64, expiry_ms: u64) {
        let Some(local) = self.directory.local_mut(number).filter(|_| expiry_ms != 0) else { return };
        self.sweep.note(number, local, expiry_ms);
        let interval = self.sweep_interval();
        self.sweep.at.get_or_insert(now.instant + interval);
    }

    /// Runs one sweep step, which removes up to `sweep_messages_max` expired messages. Schedules the next
    /// step if any message can still expire, immediately if one already has.
    pub(crate) fn sweep(&mut self, now: Now) {
        let mut left = self.settings.limits.sweep_messages_max;
        while left > 0
            && let Some((at, number)) = self.sweep.due.first().copied()
        {
            let local = self.directory.local_mut(number);
            let real = local.as_ref().is_some_and(|local| local.index.first_expiry() == Some(at));
            if real && at > now.wall_ms {
                break;
            }
            self.sweep.due.remove(&(at, number));
            self.sweep.steps += 1;
            left -= 1;
            if let Some(local) = local {
                let keys = local.index.expired(now.wall_ms, left);
                left -= keys.len();
                self.sweep.steps += keys.len() as u64;
                self.expired.take(number, local, &keys);
                local.due = None;
                self.sweep.renote(number, local);
            }
        }
        let first = self.sweep.due.first().map(|(at, _)| *at);
        self.sweep.at = first.map(|at| match at <= now.wall_ms {
            true => now.instant,
            false => now.instant + self.sweep_interval(),
        });
    }

    /// Removes expired messages from one queue now, for example because it is full.
    pub(crate) fn sweep_queue(&mut self, now: Now, number: u64) {
        if let Some(local) = self.directory.local_mut(number) {
            let keys = local.index.expired(now.wall_ms, self.settings.limits.sweep_messages_max);
            self.expired.take(number, local, &keys);
        }
    }

    /// Schedules an immediate sweep step if deletions of expired messages are pending.
    pub(crate) fn sweep_soon(&mut self, now: Now) {
        if !self.expired.is_empty() {
            self.sweep.at = Some(now.instant);
        }
    }
}
