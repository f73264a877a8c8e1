//! The limits for the messages that are held or current (limits.md#rollouts).

use std::collections::{BTreeMap, BTreeSet};

use super::Tracking;
use super::kept::{BYTES_MAX, ROLLOUTS_MAX, SCHEDULED_MAX};
use super::record::Record;
use crate::area::common::{NOT_BEFORE, RETAIN, Rollout, TrackingError, WAVES};

const CURRENT_MAX: usize = 1_000;

/// The numbers and total size of the kept messages, for comparison with the limits.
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

    /// Subtracts the bodies that are counted twice. For a correction, each key then counts only with its largest version, and
    /// its own key not at all.
    fn make_room(&self, usage: &mut KeptUsage, new: &Record) {
        let kept =
            || self.kept.current.iter().chain(&self.kept.rollouts).filter_map(|id| self.records.get(*id));
        let is_correction = kept().any(|old| old.has_subject_of(new));
        let mut versions = BTreeSet::new();
        let mut unstarted = BTreeSet::new();
        let mut by_key = BTreeMap::<_, KeptUsage>::new();
        for old in kept() {
            let Some(extras) = old.extras.as_deref().filter(|extras| !extras.is_follower()) else { continue };
            let bytes = extras.limited_usage().bytes;
            // A completed rollout shares its body with the current message, or with a previous one that makes way. A replaced one
            // makes way too.
            let makes_way = self.head_of(old).is_some_and(|head| head.is_previous)
                || extras.rollout.as_ref().is_some_and(Rollout::is_watched);
            if !versions.insert(old.version()) || makes_way {
                usage.bytes -= bytes;
                continue;
            }
            let Some(subject) = old.subject().filter(|_| is_correction) else { continue };
            // Any number of rollouts can wait for their times, and none ends another, so the further ones count in full.
            if extras.rollout.as_ref().is_some_and(|rollout| rollout.released() == 0)
                && !unstarted.insert(subject)
            {
                continue;
            }

            let rollouts = usize::from(!extras.rollout.as_ref().is_none_or(Rollout::has_ended));
            usage.bytes -= bytes;
            usage.rollouts -= rollouts;
            let largest = by_key.entry(subject).or_default();
            largest.bytes = largest.bytes.max(bytes);
            largest.rollouts = largest.rollouts.max(rollouts);
        }
        for (_, largest) in by_key.into_iter().filter(|(subject, _)| Some(*subject) != new.subject()) {
            usage.bytes += largest.bytes;
            usage.rollouts += largest.rollouts;
        }
    }
}
