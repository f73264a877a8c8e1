//! The one order among the versions of a message (devices.md#versions).

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use store::Id;

use super::record::{Origin, Record};

/// A record with its id, which gives the order of arrival.
pub(super) type Ranked<'a> = (Id, &'a Record);

/// When a message counts as put, in the digits of a descriptor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PutTime {
    /// The later of its put time and its scheduled time, or 0 if it has neither.
    effective: u64,
    /// The put time of a scheduled message, which orders those for the same time.
    before_schedule: Option<u64>,
}

impl PutTime {
    pub(super) const MAX: Self = Self { effective: u64::MAX, before_schedule: None };

    /// Times that are unknown count as equal.
    pub(super) fn compare(self, other: Self) -> Ordering {
        if self.effective == 0 || other.effective == 0 {
            return Ordering::Equal;
        }
        let earlier_times = self.before_schedule.zip(other.before_schedule);
        self.effective.cmp(&other.effective).then(earlier_times.map_or(Ordering::Equal, |(a, b)| a.cmp(&b)))
    }
}

impl Record {
    pub(super) fn put_time(&self) -> PutTime {
        let Some(extras) = &self.extras else {
            return PutTime { effective: self.put_at, before_schedule: None };
        };
        PutTime {
            effective: extras.counts_as_put.unwrap_or(self.put_at),
            before_schedule: extras.put_before_schedule,
        }
    }

    /// Returns whether it is a version whose arrival here should agree with its put time.
    pub(super) fn has_known_arrival(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| {
            extras.version.is_some()
                && extras.not_before_ms.is_none()
                && (extras.wave.is_none() || extras.held_as.is_some())
        })
    }

    /// Returns whether its id may be later than those of messages that were put after it.
    pub(super) fn has_late_id(&self) -> bool {
        self.origin != Origin::Local
            || self.extras.as_ref().is_some_and(|extras| extras.version.is_some() || extras.is_retried_letter)
    }
}

/// Returns whether a message is certainly newer than another. If two puts arrive in another order than their times say, as
/// with a wrong clock, neither is.
pub(super) fn is_newer((id, record): Ranked<'_>, (other_id, other): Ranked<'_>) -> bool {
    match record.put_time().compare(other.put_time()) {
        Ordering::Less => false,
        // A scheduled message that has followed its device got its id before its time.
        Ordering::Greater if record.is_early() && record.is_due_after(other.arrived_ms) => true,
        Ordering::Greater => id > other_id || other.has_late_id(),
        Ordering::Equal => {
            let has_arrived_later = if record.version().is_some() && record.version() == other.version() {
                id > other_id
            } else {
                (arrival((id, record)), id) > (arrival((other_id, other)), other_id)
            };
            match record.origin {
                Origin::Local => has_arrived_later,
                Origin::Forwarded => has_arrived_later && other.origin != Origin::Local,
                Origin::Imported => false,
            }
        }
    }
}

/// Returns whether a message was put after another, whatever their routes.
pub(super) fn was_put_after(one: Ranked<'_>, other: Ranked<'_>) -> bool {
    one.1.put_time().compare(other.1.put_time()).then(arrival(one).cmp(&arrival(other))).is_gt()
}

/// Returns the id under which a message was accepted. Each release gets a later one.
pub(super) fn arrival((id, record): Ranked<'_>) -> Id {
    record.extras.as_ref().and_then(|extras| extras.held_as).map_or(id, Id::from_u64)
}
