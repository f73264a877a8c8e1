//! The limits for the messages that are held or current (limits.md#rollouts).

use std::collections::BTreeSet;

use super::Tracking;
use super::kept::{BYTES_MAX, ROLLOUTS_MAX, SCHEDULED_MAX};
use super::record::Record;
use crate::area::common::{NOT_BEFORE, RETAIN, Rollout, TrackingError, WAVES};

const CURRENT_MAX: usize = 1_000;

/// What the kept messages use of the limits.
#[derive(Debug, Default)]
struct KeptUsage {
    current: usize,
    rollouts: usize,
    scheduled: usize,
    bytes: u64,
}

impl Tracking {
    /// Checks the limits for a message that is to be kept.
    pub(super) fn check_kept_limits(
        &self,
        record: &Record,
        total_bytes_max: u64,
    ) -> Result<(), TrackingError> {
        let Some((extras, kept)) = record.extras.as_ref().zip(record.kept()) else { return Ok(()) };
        let max = BYTES_MAX.min(total_bytes_max);
        let mut usage = self.kept_usage();
        if usage.rollouts >= ROLLOUTS_MAX || usage.bytes + kept.bytes > max {
            self.make_room(&mut usage, record);
        }
        let is_retained =
            kept.is_current || extras.rollout.as_ref().is_some_and(|rollout| rollout.is_retained);
        let full = |name, max: usize| Err(TrackingError::TooManyKept { name, max });
        if is_retained && usage.current >= CURRENT_MAX && !self.replaces_current(record) {
            return full(RETAIN, CURRENT_MAX);
        }
        let name = match extras.rollout {
            Some(_) if usage.rollouts >= ROLLOUTS_MAX => return full(WAVES, ROLLOUTS_MAX),
            Some(_) => WAVES,
            None if kept.is_current => RETAIN,
            None if usage.scheduled >= SCHEDULED_MAX => return full(NOT_BEFORE, SCHEDULED_MAX),
            None => NOT_BEFORE,
        };
        if usage.bytes + kept.bytes > max && !(kept.is_current && self.replaces_current(record)) {
            return Err(TrackingError::KeptTooLarge { name, max });
        }
        Ok(())
    }

    fn replaces_current(&self, new: &Record) -> bool {
        self.kept.current.iter().filter_map(|id| self.records.get(*id)).any(|old| old.has_subject_of(new))
    }

    fn kept_usage(&self) -> KeptUsage {
        let mut usage = KeptUsage {
            current: self.kept.current.len(),
            rollouts: self.kept_stats().rollouts as usize,
            scheduled: self.schedule().len() - self.kept.followers.messages as usize,
            bytes: self.kept.limited_bytes,
        };
        // The messages of an open unit of work count too.
        for staged in self.staged_extras().filter(|extras| extras.kept.is_some() && !extras.is_follower()) {
            usage.current += usize::from(!staged.is_held());
            usage.rollouts += usize::from(staged.rollout.is_some());
            usage.scheduled += usize::from(staged.is_held() && staged.rollout.is_none());
            usage.bytes += staged.limited_usage().bytes;
        }
        usage
    }

    /// Subtracts the versions whose place a new one takes, and the bodies that are counted twice.
    fn make_room(&self, usage: &mut KeptUsage, new: &Record) {
        let mut counted = BTreeSet::new();
        let mut has_unstarted = false;
        for old in self.kept.current.iter().chain(&self.kept.rollouts).filter_map(|id| self.records.get(*id))
        {
            let Some(extras) = old.extras.as_deref().filter(|extras| !extras.is_follower()) else { continue };
            let rollout = extras.rollout.as_ref();
            // Any number of rollouts can wait for their times, and none ends another, so only one makes room.
            let is_unstarted = rollout.is_some_and(|rollout| rollout.released() == 0);
            let is_predecessor =
                old.has_subject_of(new) && !(is_unstarted && std::mem::replace(&mut has_unstarted, true));
            // A completed rollout shares its body with the current message.
            if !counted.insert(old.version()) || is_predecessor {
                usage.bytes -= extras.limited_usage().bytes;
            }
            usage.rollouts -= usize::from(is_predecessor && !rollout.is_none_or(Rollout::has_ended));
        }
    }
}
