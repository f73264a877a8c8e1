//! The times at which a message was in the system, so that an event excuses only the messages that it could affect.
//!
//! The disks show when a message was stored and when it left. They never decide whether it is owed.

use std::time::Duration;

use super::Model;
use crate::tests::simulation::history::{Entry, Event, Location};
use crate::tests::simulation::workload::Message;

/// The time that a change may take to reach a disk.
pub(super) const SYNC_TIME_MAX: Duration = Duration::from_millis(700);

#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    pub(super) start: Duration,
    pub(super) end: Duration,
}

impl Period {
    pub(super) fn contains(self, time: Duration) -> bool {
        (self.start..=self.end).contains(&time)
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub(super) fn widened(self, margin: Duration) -> Self {
        Self { start: self.start.saturating_sub(margin), end: self.end.saturating_add(margin) }
    }
}

/// The lifetime of one record with a message's data.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stay {
    pub(super) location: Location,
    pub(super) period: Period,
}

#[derive(Debug)]
pub(super) struct Timeline {
    pub(super) stays: Vec<Stay>,
    /// From the start of the put until the last record is deleted.
    pub(super) life: Period,
    /// From the first call of the exits until the message can no longer need space in a device store.
    pub(super) in_store: Period,
    /// The earliest time at which the message can have entered a device's queue.
    pub(super) admitted: Duration,
    /// The time by which the gateway had taken the message from its sender.
    pub(super) taken: Duration,
}

impl Timeline {
    /// Builds the timeline from a message's entries, and from those of the message for which an exit emitted it, or else its own.
    pub(super) fn new(message: &Message, own: &[&Entry], original: &[&Entry]) -> Self {
        let stays = stays_in(own);
        let last_end = |stays: &[Stay]| stays.iter().map(|stay| stay.period.end).max();
        let times = |event| original.iter().filter(move |entry| entry.event == event).map(|entry| entry.at);

        let put = times(Event::SendStarted).next_back().unwrap_or(message.due);
        let end = last_end(&stays).or_else(|| last_end(&stays_in(original))).unwrap_or(Duration::MAX);
        let taken = stays.iter().find(|stay| stay.location != Location::Queue);
        let taken = taken.map_or(Duration::MAX, |stay| stay.period.start);

        let first_call = times(Event::ExitCalled).next().unwrap_or(put);
        let last_call = times(Event::ExitCalled).rfind(|at| *at <= taken).unwrap_or(put);
        let in_store =
            Vec::from_iter(stays.iter().copied().filter(|stay| stay.location == Location::DeviceStore));
        let is_retried = own.iter().any(|entry| matches!(entry.event, Event::RetryStarted { .. }));
        let left = if is_retried || message.recipients().len() > 1 { None } else { last_end(&in_store) };
        Self {
            life: Period { start: put, end },
            in_store: Period { start: first_call, end: left.unwrap_or(end) },
            admitted: last_call.max(message.not_before.unwrap_or_default()),
            taken,
            stays,
        }
    }

    /// Returns the time in which only a prepared batch had the message, whose records appear when its outcome is known.
    pub(super) fn in_doubt(&self) -> Option<Period> {
        let committed = self.periods_in(Location::Queue).next()?.end;
        (committed < self.taken && self.taken < Duration::MAX)
            .then_some(Period { start: committed, end: self.taken })
    }

    pub(super) fn periods_in(&self, location: Location) -> impl Iterator<Item = Period> {
        self.stays.iter().filter(move |stay| stay.location == location).map(|stay| stay.period)
    }
}

impl Model<'_> {
    pub(super) fn timeline(&self, message: &Message) -> &Timeline {
        &self.timelines[message.number]
    }

    /// Returns the earliest time at which a message can count as put.
    pub(super) fn put_time(&self, message: &Message) -> Duration {
        let segment =
            self.entries[message.number].iter().rfind(|entry| entry.event == Event::FirstSegmentStarted);
        let start = segment.map_or(self.timeline(message).life.start, |entry| entry.at);
        start.max(message.not_before.unwrap_or_default())
    }

    /// Returns the time of a message's first event of a kind, or the end of time.
    pub(super) fn first_time(&self, message: &Message, event: &Event) -> Duration {
        self.entries[message.number]
            .iter()
            .find(|entry| entry.event == *event)
            .map_or(Duration::MAX, |entry| entry.at)
    }

    /// Returns whether an event that concerns no single message occurred in a period.
    pub(super) fn occurred_in(&self, period: Period, matches: impl Fn(&Event) -> bool) -> bool {
        self.global.iter().any(|entry| matches(&entry.event) && period.contains(entry.at))
    }

    /// Returns whether a state, which one event begins and another ends, applied at any time in a period.
    pub(super) fn applied_in(&self, period: Period, begin: &Event, end: &Event) -> bool {
        let mut earlier = self.global.iter().rev().filter(|entry| entry.at <= period.end);
        let last =
            earlier.find(|entry| entry.event == *begin || entry.event == *end && entry.at < period.start);
        last.is_some_and(|entry| entry.event == *begin)
    }
}

fn stays_in(entries: &[&Entry]) -> Vec<Stay> {
    let stay = |written: &&Entry| {
        let Event::Written { host, id, location } = written.event else { return None };
        let deleted = entries.iter().find(|entry| entry.event == Event::Deleted { host, id });
        let end = deleted.map_or(Duration::MAX, |entry| entry.at);
        Some(Stay { location, period: Period { start: written.at, end } })
    };
    entries.iter().filter_map(stay).collect()
}
