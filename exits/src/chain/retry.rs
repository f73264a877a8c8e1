//! The back-off of the sources and devices whose next message an exit has asked to retry.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::{Direction, Origin};

const DELAY_MIN: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(10);
/// The time without an attempt after which a wait is forgotten, because the message or its device has gone.
const FORGET_AFTER: Duration = Duration::from_secs(30);

/// The current waits. Devices, sources and the copies of a source's group messages wait separately.
#[derive(Debug, Default)]
pub(super) struct Retries {
    waits: BTreeMap<(bool, bool, String), Wait>,
    next_sweep: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Wait {
    exit: String,
    pub(super) why: String,
    pub(super) since: Instant,
    pub(super) origin: Origin,
    last_attempt: Instant,
}

impl Retries {
    /// Ends an origin's wait, because one of its messages has an outcome.
    pub(super) fn clear(&mut self, origin: &Origin) {
        if !self.waits.is_empty() {
            self.waits.remove(&key(origin));
        }
    }

    /// Records an attempt and returns the delay before the next: half of the time waited so far, within limits.
    pub(super) fn record(&mut self, origin: Origin, exit: String, why: String, now: Instant) -> Duration {
        if self.next_sweep.is_none_or(|at| at <= now) {
            self.waits.retain(|_, wait| now < wait.last_attempt + FORGET_AFTER);
            self.next_sweep = Some(now + DELAY_MAX);
        }
        let key = key(&origin);
        let since = self.waits.get(&key).map_or(now, |wait| wait.since);
        self.waits.insert(key, Wait { exit, why, since, origin, last_attempt: now });
        ((now - since) / 2).clamp(DELAY_MIN, DELAY_MAX)
    }

    pub(super) fn for_exit(&self, exit: &str, now: Instant) -> impl Iterator<Item = &Wait> {
        self.waits.values().filter(move |wait| wait.exit == exit && now < wait.last_attempt + FORGET_AFTER)
    }
}

fn key(origin: &Origin) -> (bool, bool, String) {
    (origin.direction() == Direction::FromDevice, origin.is_copy, origin.source().to_owned())
}
