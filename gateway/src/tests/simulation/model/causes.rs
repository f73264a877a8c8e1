//! Decides whether a limit, a restart or an operator's command concerned a message while it was in the system.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use mq_wire::QName;
use mqe::DeviceMessage;
use mqe_exits::Trail;

use super::Model;
use super::blocked::{BACKLOG_BYTES_MAX, BACKLOG_RECORD_BYTES_MAX, COPY_OVERHEAD_BYTES};
use super::timeline::{Period, SYNC_TIME_MAX};
use crate::core::set_trail;
use crate::tests::simulation::feature::Feature::*;
use crate::tests::simulation::history::{Entry, Event, Location};
use crate::tests::simulation::scenario::{AGE_SECONDS_MAX, MEMBERS, REMOVED_DEVICE, UNKNOWN_DEVICE};
use crate::tests::simulation::workload::{EXIT_EXPIRY, ExitAction, Message, Route};

/// The time that an expiry may lose, because each hop rounds it to tenths of a second.
const ROUNDING_MAX: Duration = Duration::from_millis(300);
/// The time that `park release` may take, once the faults have stopped.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(2);

impl Model<'_> {
    /// Returns the earliest time at which a message can expire.
    pub(super) fn expiry_time(&self, message: &Message) -> Option<Duration> {
        let timeline = self.timeline(message);
        let times = [
            message.expiry.map(|expiry| timeline.life.start + expiry),
            (message.exit == ExitAction::SetExpiry).then(|| timeline.in_store.start + EXIT_EXPIRY),
            (self.scenario.has(AgeLimit) && timeline.taken < Duration::MAX)
                .then(|| timeline.admitted + Duration::from_secs(AGE_SECONDS_MAX)),
        ];
        Some(times.into_iter().flatten().min()?.saturating_sub(ROUNDING_MAX))
    }

    pub(super) fn may_expire(&self, message: &Message) -> bool {
        self.expiry_time(message).is_some_and(|at| at <= self.timeline(message).life.end)
    }

    pub(super) fn may_reach_in_doubt_limit(&self, message: &Message) -> bool {
        let timeline = self.timeline(message);
        let limit = Duration::from_secs(self.scenario.lowest_device_limit("in_doubt_seconds_max"));
        self.scenario.has(InDoubtLimit) && timeline.in_store.end.saturating_sub(timeline.admitted) >= limit
    }

    pub(super) fn may_be_lost_in_restart(&self, message: &Message) -> bool {
        message.is_non_persistent && self.has_restart_in(self.timeline(message).life.widened(SYNC_TIME_MAX))
    }

    /// Returns whether a restart may have lost a non-persistent report, which can outlive its message.
    pub(super) fn may_lose_report_in_restart(&self, message: &Message) -> bool {
        let since_put = Period { end: Duration::MAX, ..self.timeline(message).life };
        message.is_non_persistent && self.has_restart_in(since_put.widened(SYNC_TIME_MAX))
    }

    pub(super) fn has_restart_in(&self, period: Period) -> bool {
        self.occurred_in(period, |event| matches!(event, Event::Restart { .. }))
    }

    pub(super) fn has_full_disk_in(&self, period: Period) -> bool {
        self.global.iter().any(|entry| match entry.event {
            Event::DiskFull { host } => {
                self.applied_in(period.widened(SYNC_TIME_MAX), &entry.event, &Event::DiskFreed { host })
            }
            _ => false,
        })
    }

    pub(super) fn may_be_cancelled(&self, message: &Message) -> bool {
        let requested = self.first_time(message, &Event::CancelRequested);
        requested < Duration::MAX && requested <= self.timeline(message).life.end
    }

    /// Returns whether a message arrived behind a due one for its devices, or behind another that was waiting for one.
    pub(super) fn may_follow_due_message(&self, message: &Message) -> bool {
        let mut seen = BTreeSet::from([message.number]);
        let mut followers = vec![message];
        while let Some(follower) = followers.pop() {
            let timeline = self.timeline(follower);
            let Some(stay) = timeline.periods_in(Location::DeviceStore).next() else { continue };
            let arrival = Period { start: timeline.admitted, end: stay.start };
            for other in self.scenario.messages.iter().filter(|other| self.share_an_order(follower, other)) {
                let timeline = self.timeline(other);
                // A held message is written again when it enters, unless it ends before that.
                let may_be_held = timeline.stays.iter().any(|stay| stay.period.start >= arrival.start)
                    || !self.has_event(other, |event| matches!(event, Event::Read { .. }));
                if !may_be_held || !timeline.life.overlaps(arrival) {
                    continue;
                }
                if other.not_before.is_some_and(|due| due <= arrival.end) {
                    return true;
                }
                if seen.insert(other.number) {
                    followers.push(other);
                }
            }
        }
        false
    }

    /// Returns whether one message may wait for another. Any device may join a group, and a hub knows no group's members.
    fn share_an_order(&self, one: &Message, other: &Message) -> bool {
        let is_for_group = |message: &Message| message.recipients().len() != 1;
        let has_common_device = one.recipients().any(|device| other.recipients().contains(&device));
        other.sender().is_none()
            && (has_common_device || is_for_group(one) || is_for_group(other) && self.scenario.has(Sharding))
    }

    pub(super) fn may_be_purged(&self, message: &Message) -> bool {
        // An operator can cancel a message that is parked under the gateway's name, which has no record.
        (self.may_be_cancelled(message) || self.meets_purge(message, None))
            && self.may_be_refused_at_source(message)
            || message.recipients().any(|device| self.meets_purge(message, Some(device)))
            || self.count(message, &Event::RemovalRequested) > 0
            || message.is_blocker()
                && self.occurred_in(self.timeline(message).life, |event| *event == Event::HopelessPurged)
    }

    /// Returns whether a message was in a device store while the operator purged a device, or else the park area.
    pub(super) fn meets_purge(&self, message: &Message, device: Option<usize>) -> bool {
        let timeline = self.timeline(message);
        // A hub passes a scheduled message through its own outbox.
        let in_outbox =
            timeline.periods_in(Location::Outbox).filter(|stay| Some(stay.start) < message.not_before);
        // Only the removal of a device also purges what a prepared batch has for it.
        let in_doubt = timeline.in_doubt().filter(|_| device == Some(REMOVED_DEVICE));
        let mut stays = timeline.periods_in(Location::DeviceStore).chain(in_outbox).chain(in_doubt);
        stays.any(|stay| {
            self.applied_in(stay.widened(SYNC_TIME_MAX), &Event::Purge { device }, &Event::OperationEnded)
        })
    }

    pub(super) fn may_be_displaced(&self, message: &Message) -> bool {
        let period = self.once_due(message);
        self.scenario.has(WhenFullDropOldest)
            && message.recipients().any(|device| self.may_overflow(device, period))
    }

    pub(super) fn may_fill_device(&self, message: &Message, device: usize) -> bool {
        self.scenario.has(DeviceLimit) && self.may_overflow(device, self.admission(message))
    }

    pub(super) fn may_fill_class(&self, message: &Message) -> bool {
        let copies = |other: &Message| {
            other
                .recipients()
                .filter(|device| *device < MEMBERS)
                .map(|device| self.limited_copies(other, device))
                .sum()
        };
        self.scenario.has(ClassLimit)
            && self.peak(self.admission(message), copies) > self.scenario.lowest_class_limit()
    }

    pub(super) fn may_fill_gateway(&self, message: &Message) -> bool {
        // A group's message needs space of its own until it is copied.
        let copies =
            |other: &Message| other.recipients().len() as u64 + u64::from(other.recipients().len() != 1);
        let bytes = |other: &Message| copies(other) * copy_bytes_max(other);
        let records = if self.scenario.has(ExitState) { BACKLOG_RECORD_BYTES_MAX } else { 0 };
        let backlog = if self.scenario.has(Backlog) { BACKLOG_BYTES_MAX + records } else { 0 };
        let period = Period { start: self.timeline(message).in_store.start, ..self.admission(message) };
        let (messages_max, bytes_max) = self.scenario.lowest_total_limits();
        self.scenario.has(GatewayLimit)
            && (self.peak(period, copies) > messages_max || self.peak(period, bytes) + backlog > bytes_max)
    }

    /// Returns whether the scheduled messages alone may have needed more than the gateway's size when this one was due.
    pub(super) fn may_exceed_scheduled_bytes(&self, message: &Message) -> bool {
        let bytes = |other: &Message| other.not_before.map_or(0, |_| copy_bytes_max(other));
        self.peak(self.once_due(message), bytes) > self.scenario.lowest_total_limits().1
    }

    /// Returns how many of a message's dead letters and parked copies the operator may have put again.
    pub(super) fn returns(&self, message: &Message) -> usize {
        let retries = message.recipients().map(|device| self.retries_at(message, Some(device)));
        retries.sum::<usize>().max(self.retries_at(message, None)) + self.park_releases(message)
    }

    /// Returns whether the operator may have put a device's copy again.
    pub(super) fn has_returned(&self, message: &Message, device: usize) -> bool {
        self.retries_at(message, Some(device)) + self.park_releases(message) > 0
            || message.is_emitted && self.returns(self.original(message)) > 0
    }

    /// Returns how often a message moved out of a device store, unread, after the operator had released the park area.
    pub(super) fn park_releases(&self, message: &Message) -> usize {
        let timeline = self.timeline(message);
        let is_released = |stay: &Period| {
            let Some(next) = timeline.stays.iter().find(|next| next.period.start == stay.end) else {
                return false;
            };
            let is_read =
                |entry: &&Entry| matches!(entry.event, Event::Read { .. }) && stay.contains(entry.at);
            if message.recipients().len() == 1 && self.entries[message.number].iter().any(is_read) {
                return false;
            }

            // A released message waits for space in its outbox.
            let ready = if next.location == Location::Outbox { stay.start } else { stay.end };
            let before = Period { start: ready.saturating_sub(RELEASE_TIME_MAX), end: stay.end };
            self.occurred_in(before, |event| *event == Event::ParkedReleased)
        };
        timeline.periods_in(Location::DeviceStore).filter(is_released).count()
    }

    fn retries_at(&self, message: &Message, device: Option<usize>) -> usize {
        let applies = |named: &Option<usize>| named.is_none() || *named == device;
        self.events[message.number].iter().fold(0, |count, event| match event {
            Event::RetryStarted { device } if applies(device) => count + 1,
            Event::RetryFailed { device } if applies(device) => count - 1,
            _ => count,
        })
    }

    /// Returns the number of a message's copies that can count towards a device's limits at one time. The further copies of a
    /// version must cost no other message.
    fn limited_copies(&self, message: &Message, device: usize) -> u64 {
        if message.route == Route::ToTills { 1 } else { 1 + self.repeats_at(message, device) as u64 }
    }

    fn may_overflow(&self, device: usize, period: Period) -> bool {
        let copies = |other: &Message| {
            let may_wait = other.recipients().contains(&device) && other.not_before <= Some(period.end);
            if may_wait { self.limited_copies(other, device) } else { 0 }
        };
        let bytes = |other: &Message| copies(other) * copy_bytes_max(other);
        self.peak(period, copies) > self.scenario.lowest_device_limit("messages_max")
            || self.peak(period, bytes) > self.scenario.lowest_device_limit("bytes_max")
    }

    /// Returns the part of a message's life in which it has reached the gateway and is due.
    fn once_due(&self, message: &Message) -> Period {
        let timeline = self.timeline(message);
        Period { start: timeline.in_store.start.max(self.put_time(message)), end: timeline.life.end }
    }

    /// Returns the period in which a limit can refuse a message. It ends once the message is in its device's queue.
    fn admission(&self, message: &Message) -> Period {
        let mut period = self.once_due(message);
        let recipients = message.recipients();
        let enters_once = recipients.len() == 1
            && recipients.start < UNKNOWN_DEVICE
            && !message.is_kept()
            && self.returns(message) == 0;
        if enters_once && let Some(stay) = self.timeline(message).periods_in(Location::DeviceStore).last() {
            period.end = stay.start;
        }
        period
    }

    /// Returns the most space that the messages may have needed together at one time in a period.
    fn peak(&self, period: Period, space: impl Fn(&Message) -> u64) -> u64 {
        let mut present = Vec::new();
        for (other, timeline) in self.scenario.messages.iter().zip(&self.timelines) {
            if timeline.in_store.overlaps(period) && space(other) > 0 {
                present.push((timeline.in_store, space(other)));
            }
        }
        let total_at =
            |time| present.iter().filter(|(stay, _)| stay.contains(time)).map(|(_, space)| space).sum();
        present.iter().map(|(stay, _)| total_at(stay.start.max(period.start))).max().unwrap_or(0)
    }
}

/// Returns the most space that a copy needs. Each property is stored both in its MQRFH2 and as a value.
fn copy_bytes_max(message: &Message) -> u64 {
    const PROPERTY_BYTES: u64 = 80;
    const PROPERTIES_IN_OVERHEAD: u64 = 2;
    let single = [
        message.has_property,
        message.key.is_some(),
        message.wants_summary,
        message.is_retained,
        message.not_before.is_some(),
    ];
    let with_timeout = [message.result_seconds.is_some(), message.has_waves];
    let properties: u64 = single.into_iter().chain(with_timeout).chain(with_timeout).map(u64::from).sum();
    message.data_bytes() as u64
        + COPY_OVERHEAD_BYTES
        + PROPERTY_BYTES * properties.saturating_sub(PROPERTIES_IN_OVERHEAD)
        + message.not_before.map_or(0, |_| *DUE_TIME_BYTES)
}

/// The space for the due time in the trail of a message that has been scheduled.
static DUE_TIME_BYTES: LazyLock<u64> = LazyLock::new(|| {
    let mut message = DeviceMessage::new(QName::BLANK, Bytes::new());
    let without = message.envelope().len();
    let mut trail = Trail::default();
    trail.due_ms = Some(2_000_000_000_000);
    set_trail(&mut message, Some(&trail));
    (message.envelope().len() - without) as u64
});
