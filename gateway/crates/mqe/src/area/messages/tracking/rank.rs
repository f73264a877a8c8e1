//! The one order among the versions of a message (devices.md#versions).

use std::cmp::Ordering;
use std::collections::BTreeMap;

use mq_wire::QMgrName;
use serde::{Deserialize, Serialize};
use store::Id;

use super::extras::Extras;
use super::record::{Origin, Record};
use super::replace::{Key, Slot};
use crate::area::common::DeviceNumber;

/// The number of streams, and of keys, whose put times are remembered.
const STREAMS_MAX: usize = 1_000;

/// A source and a priority.
type Stream = (QMgrName, u8);

/// The stream of a message that is older than the last start, or has come from another store.
const UNKNOWN_STREAM: Stream = (QMgrName::BLANK, u8::MAX);

/// A record with its id, which gives the order of arrival.
pub(super) type Ranked<'a> = (Id, &'a Record);

/// When a message counts as put, in the digits of a descriptor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PutTime {
    /// The later of its put time and its scheduled time, or 0 if it has neither.
    effective: u64,
    /// Its own put time, if it is scheduled or that was in the future. It decides where the other does not.
    before_schedule: Option<u64>,
}

/// The latest put times of the messages with a key.
#[derive(Debug, Default)]
pub(super) struct PutTimes {
    latest: u64,
    /// Each source delivers the messages of one priority in order, whatever their senders' clocks say. Not stored.
    by_stream: BTreeMap<Stream, u64>,
    /// The same for recent keys, because an exit that changes priorities mixes the streams.
    by_key: BTreeMap<Key, Vec<(Stream, u64)>>,
}

impl PutTimes {
    pub(super) fn recover(&mut self, record: &Record) {
        let is_held = record.extras.as_ref().is_some_and(|extras| extras.is_held());
        let may_have_copies = record.totals.next_position > 0 || record.is_copying || record.kept().is_some();
        if record.key.is_some() && may_have_copies && !is_held {
            self.note_confirmed(record);
        }
    }

    /// Returns whether a message with any key has a later time.
    pub(super) fn has_later_than(&self, record: &Record) -> bool {
        record.put_time().effective < self.latest
    }

    /// Records the time of a message that a device may already have.
    pub(super) fn note_confirmed(&mut self, record: &Record) {
        let put = record.put_time().effective;
        self.latest = self.latest.max(put);
        self.advance(UNKNOWN_STREAM, Slot::new(DeviceNumber::NONE, record).key(), put);
    }

    /// Records a message's time. Marks it as overtaken if that is in order in its own stream, but earlier than another's.
    /// `arrives_again` is for a message that a hub holds, and later routes to its own store.
    pub(super) fn note(&mut self, record: &mut Record, source: Option<QMgrName>, arrives_again: bool) {
        if record.key.is_none() {
            return;
        }
        if record.origin != Origin::Local {
            return self.note_confirmed(record);
        }
        let PutTime { effective, before_schedule } = record.put_time();
        let is_earlier = effective < self.latest;
        if record.extras.as_ref().is_none_or(|extras| !extras.is_held() || extras.is_follower()) {
            self.latest = self.latest.max(effective);
        }

        let put = before_schedule.unwrap_or(effective).min(effective);
        let key = Slot::new(DeviceNumber::NONE, record).key();
        let stream = source.map(|source| (source, record.priority));
        let is_in_order = stream.is_some_and(|stream| self.is_in_order(stream, key, put));
        if let Some(stream) = stream.filter(|_| !arrives_again) {
            self.advance(stream, key, put);
        }
        // A scheduled time does not depend on the sender's clock.
        if is_earlier && (is_in_order || put < effective) {
            record.extras.get_or_insert_default().is_overtaken = true;
        }
    }

    /// Returns `false` if a put's own stream shows that its clock is slow, and no other stream has a later one with its key.
    fn is_in_order(&self, stream: Stream, key: Key, put: u64) -> bool {
        let mut with_key = self.by_key.get(&key).into_iter().flatten();
        self.by_stream.get(&stream).is_none_or(|time| *time <= put)
            || with_key.any(|(it, time)| *it != stream && *time > put)
    }

    fn advance(&mut self, stream: Stream, key: Key, put: u64) {
        if self.by_stream.len() >= STREAMS_MAX {
            self.by_stream.clear();
        }
        if self.by_key.len() >= STREAMS_MAX {
            self.by_key.clear();
        }
        self.by_stream.entry(stream).and_modify(|time| *time = put.max(*time)).or_insert(put);
        let with_key = self.by_key.entry(key).or_default();
        match with_key.iter_mut().find(|(it, _)| *it == stream) {
            Some((_, time)) => *time = put.max(*time),
            None => with_key.push((stream, put)),
        }
    }
}

impl PutTime {
    pub(super) const MAX: Self = Self { effective: u64::MAX, before_schedule: None };

    /// Returns it in wall-clock milliseconds, unless it is unknown.
    pub(super) fn wall_ms(self) -> Option<u64> {
        let time =
            jiff::civil::DateTime::strptime("%Y%m%d%H%M%S", (self.effective / 100).to_string()).ok()?;
        let ms = jiff::tz::Offset::UTC.to_timestamp(time).ok()?.as_millisecond();
        Some(u64::try_from(ms).ok()? + self.effective % 100 * 10)
    }

    /// Times that are unknown count as equal.
    pub(super) fn compare(self, other: Self) -> Ordering {
        let own_times = self.before_schedule.zip(other.before_schedule);
        let by_own_times = own_times.map_or(Ordering::Equal, |(a, b)| a.cmp(&b));
        if self.effective == 0 || other.effective == 0 {
            return by_own_times;
        }
        self.effective.cmp(&other.effective).then(by_own_times)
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

    /// Returns only the extras on which [`Self::put_time`] depends.
    pub(super) fn put_time_extras(&self) -> Extras {
        let PutTime { effective, before_schedule } = self.put_time();
        Extras { counts_as_put: Some(effective), put_before_schedule: before_schedule, ..Extras::default() }
    }

    /// Returns whether it is a new put whose arrival here should agree with its put time, and does not decide its place.
    pub(super) fn has_known_arrival(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| {
            (extras.version.is_some() || extras.is_overtaken)
                && extras.not_before_ms.is_none()
                && (extras.wave.is_none() || extras.held_as.is_some())
        })
    }

    /// Returns whether its id may be later than those of messages that were put after it.
    pub(super) fn has_late_id(&self) -> bool {
        self.origin != Origin::Local
            || self.extras.as_ref().is_some_and(|extras| {
                extras.version.is_some() || extras.is_retried_letter || extras.is_overtaken
            })
    }
}

/// Returns whether a message is certainly newer than another. If two puts of one source and priority arrive in another order
/// than their times say, as with a wrong clock, neither is.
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
