//! Checks that a scheduled message waits only for its own destination, and is part of its device's backlog.

use std::time::Duration;

use mq_wire::{MsgId, Reason};

use super::Model;
use super::timeline::{Period, SYNC_TIME_MAX};
use crate::schema::Blocked;
use crate::tests::simulation::application::id;
use crate::tests::simulation::feature::Feature::*;
use crate::tests::simulation::history::{Entry, Event, Location};
use crate::tests::simulation::scenario::ROAMING_DEVICE;
use crate::tests::simulation::workload::Message;
use crate::tests::simulation::world::FAULT_MS_MAX;

/// The time that an undisturbed gateway may take to act on a scheduled message.
const DELAY_MAX: Duration = Duration::from_secs(3);
/// The time for which overdue messages may wait for a source's backlog (scheduling.md).
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(10);

impl Model<'_> {
    pub(super) fn check_scheduled(&mut self) {
        for message in self.scenario.messages.iter().filter(|message| message.recipients().len() == 1) {
            let device = message.recipients().start;
            let Some(due) = message.not_before else { continue };
            self.check_spares_member(message);
            let Some(held) = self.timeline(message).periods_in(Location::DeviceStore).next() else {
                continue;
            };
            // A message that was refused on arrival is in the park area instead.
            let may_be_parked = self.count(message, &Event::StoppedByExit) > 0
                || self.returns(message) > 0
                || self.meets_purge(message, None)
                || message.is_blocker()
                || self.may_be_refused_at_source(message)
                    && (self.may_expire(message) || self.may_be_cancelled(message));
            if held.start >= due || may_be_parked || message.is_misspelt {
                continue;
            }

            let is_late = self.is_overdue(held, due)
                && !self.may_wait_when_due(message)
                && !self.has_waited_for_backlog(message);
            self.require(message, !is_late, "it was due, but waited without a cause at its own device");
            if self.scenario.may_roam(device) {
                self.check_follows_device(message, held);
            } else {
                self.check_emptied(message, held, due);
                let is_refused = self.has_event(message, |event| matches!(event, Event::DeadLetter { .. }));
                let is_counted = self.is_recorded(message, device, "dead_lettered");
                self.require(
                    message,
                    is_counted || !is_refused,
                    "it was scheduled, and its record lacks its dead letter",
                );
            }
        }
    }

    /// Checks that a message which its device or member had no room for did not hold up that whole member.
    fn check_spares_member(&mut self, message: &Message) {
        let own_id = MsgId(id(b'M', message.number)).to_string();
        let reasons = [Reason::Q_FULL, Reason::PUT_INHIBITED, Reason::Q_SPACE_NOT_AVAILABLE];
        let is_routed =
            |time| self.timeline(message).periods_in(Location::Outbox).any(|stay| stay.contains(time));
        let has_blocked = self.global.iter().any(|entry| {
            matches!(&entry.event, Event::Stall { id, blocks: Blocked::Source, reason }
                if *id == own_id && reasons.contains(reason) && is_routed(entry.at))
        });
        let may_block = !self.scenario.has(Sharding) || self.may_exceed_scheduled_bytes(message);
        self.require(
            message,
            !has_blocked || may_block,
            "it was scheduled, and held up its member's other devices",
        );
    }

    /// Checks that a message left its gateway when the operator sent it after its device.
    fn check_follows_device(&mut self, message: &Message, held: Period) {
        let has_stayed = self.global.iter().any(|entry| {
            let since = |before| Period { start: entry.at.saturating_sub(before), end: entry.at + DELAY_MAX };

            entry.event == Event::ScheduleMoved
                && held.contains(entry.at)
                && !self.may_have_refused_message(entry.at)
                && self.is_overdue(held, entry.at)
                && !self.occurred_in(since(SYNC_TIME_MAX), |event| *event == Event::ReturnStarted)
                && !self.occurred_in(since(Duration::from_millis(FAULT_MS_MAX)), |event| {
                    *event == Event::PeerLinkBroken
                })
        });
        // It leaves through its device's queue, which needs space.
        let was_full = self.occurred_in(held, |event| {
            matches!(
                event,
                Event::Stall { blocks: Blocked::Schedule, reason: Reason::Q_SPACE_NOT_AVAILABLE, .. }
            )
        });
        let has_stayed = has_stayed && !(was_full && self.may_fill_gateway(message));
        self.require(message, !has_stayed, "it was scheduled, and did not move with its device");
    }

    /// Returns whether the roaming device has a due message that may have to wait, and with it those that are scheduled later.
    fn may_have_refused_message(&self, time: Duration) -> bool {
        self.scenario.messages.iter().any(|message| {
            let held = self.timeline(message).periods_in(Location::DeviceStore).next();
            message.recipients().eq([ROAMING_DEVICE])
                && message.not_before.is_some_and(|due| due <= time + SYNC_TIME_MAX)
                && held.is_some_and(|held| held.contains(time))
                && self.may_wait_when_due(message)
        })
    }

    /// Returns whether the operator sent a scheduled message after its device before another had reached the old gateway. They
    /// then take two routes, between which there is no order (regions.md#move-devices).
    pub(super) fn has_left_before(&self, scheduled: &Message, other: &Message) -> bool {
        let Some(due) = scheduled.not_before else { return false };
        let period =
            Period { start: self.timeline(scheduled).taken, end: due.min(self.timeline(other).taken) };
        // A request applies only once its device has moved, which stores the scheduled message again.
        let mut later_stays = self.timeline(scheduled).periods_in(Location::DeviceStore).skip(1);
        let has_applied = later_stays.any(|stay| period.contains(stay.start));
        let requested = Period { start: if has_applied { Duration::ZERO } else { period.start }, ..period };
        [scheduled, other].iter().all(|message| message.recipients().eq([ROAMING_DEVICE]))
            && self.occurred_in(requested, |event| *event == Event::ScheduleMoveRequested)
    }

    /// Returns whether a scheduled message was still at the peer when its device had moved back and another took the direct route.
    pub(super) fn is_left_behind(&self, scheduled: &Message, other: &Message) -> bool {
        let Some(due) = scheduled.not_before else { return false };
        let is_at_peer = |event: &Event| matches!(event, Event::Written { host: "east", .. });
        let taken = self.timeline(scheduled).taken;
        let entered = self.timeline(other).taken.max(self.put_time(other));
        // Both may reach the peer again in a later move.
        let is_back = |entry: &&Entry| {
            entry.at >= entered && matches!(entry.event, Event::Written { host: "gateway", .. })
        };
        let back = self.entries[scheduled.number]
            .iter()
            .copied()
            .find(is_back)
            .map_or(Duration::MAX, |entry| entry.at);
        // The backlog of a device that moves there again goes ahead of what waits to be forwarded.
        let recent = entered.saturating_sub(DELAY_MAX).max(due);
        let is_forwarded = |entry: &&Entry| {
            let before = Period { start: recent, end: entry.at };
            entry.at < back
                && is_at_peer(&entry.event)
                && !self.occurred_in(before, |event| *event == Event::DepartureStarted)
        };
        if self.entries[other.number].iter().any(is_forwarded) {
            return false;
        }

        let last_write = self.history.iter().rfind(|entry| {
            entry.message == Some(scheduled.number)
                && entry.at < entered
                && matches!(entry.event, Event::Written { .. })
        });
        other.recipients().contains(&ROAMING_DEVICE)
            && last_write.is_some_and(|entry| is_at_peer(&entry.event))
            && self.occurred_in(Period { start: taken, end: due }, |event| {
                *event == Event::ScheduleMoveRequested
            })
            && self.occurred_in(Period { start: taken, end: entered }, |event| *event == Event::ReturnStarted)
    }

    /// Checks that a purge or removal of its device ended a message that was still held.
    fn check_emptied(&mut self, message: &Message, held: Period, due: Duration) {
        for entry in
            self.history.iter().take_while(|entry| entry.at < due || entry.at + SYNC_TIME_MAX < held.end)
        {
            let Event::Emptied { device, started, is_purge } = entry.event else { continue };
            if !message.recipients().contains(&device) || started <= held.start || started >= held.end {
                continue;
            }

            let may_wait = !is_purge && self.scenario.has(BlockedDeadLetterQueue);
            let has_survived = self.count(message, &Event::Read { device }) > 0
                || !may_wait && self.is_overdue(held, entry.at);
            self.require(
                message,
                !has_survived,
                "it was scheduled, and survived the purge or removal of its device",
            );
        }
    }

    /// Returns whether a message was still held well after a time, although the gateway was working.
    fn is_overdue(&self, held: Period, time: Duration) -> bool {
        let recent =
            Period { start: time.saturating_sub(Duration::from_millis(FAULT_MS_MAX)), end: time + DELAY_MAX };
        held.end > recent.end && !self.has_restart_in(recent) && !self.has_full_disk_in(recent)
    }

    /// Returns whether an overdue message arrived that this one had to be sorted with, and this one entered when their backlog had.
    pub(super) fn has_waited_for_backlog(&self, message: &Message) -> bool {
        let held = self.timeline(message).periods_in(Location::DeviceStore).next();
        let Some((held, due)) = held.zip(message.not_before) else { return false };

        let messages = &self.scenario.messages;
        let before_entry = Period { start: held.end.saturating_sub(DELAY_MAX), end: held.end };
        let was_arriving = messages.iter().any(|other| {
            let taken = self.timeline(other).taken;
            self.put_time(other) < due && before_entry.contains(taken)
        });
        let is_cause = |other: &Message| {
            let taken = self.timeline(other).taken;
            other.not_before.is_some_and(|time| time < taken)
                && (held.end.saturating_sub(BACKLOG_WAIT_MAX + SYNC_TIME_MAX)..=due + DELAY_MAX)
                    .contains(&taken)
                && (taken >= due || other.recipients().contains(&message.recipients().start))
        };
        self.is_overdue(held, due) && was_arriving && messages.iter().any(is_cause)
    }

    /// Returns whether a due message, or one that is scheduled ahead of it for its device, may have to wait.
    fn may_wait_when_due(&self, message: &Message) -> bool {
        let is_ahead = |other: &&Message| {
            other.not_before.is_some()
                && other.not_before <= message.not_before
                && other.recipients().contains(&message.recipients().start)
        };
        let mut ahead = self.scenario.messages.iter().filter(is_ahead);
        // A hub first applies what it has routed to itself, which may be a cancellation or an earlier message.
        let due = self.put_time(message);
        let is_routed = |stay: Period| {
            stay.start <= due + DELAY_MAX
                && stay.end >= due + DELAY_MAX - SYNC_TIME_MAX
                && stay.end - stay.start > SYNC_TIME_MAX
        };
        self.scenario.has(Sharding)
            && self.timelines.iter().any(|other| other.periods_in(Location::Outbox).any(is_routed))
            || ahead.any(|other| self.may_be_refused_at_source(other) || self.may_fill_gateway(other))
    }
}
