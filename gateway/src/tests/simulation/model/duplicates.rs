//! Checks the pairs of messages that have the same key for `deduplicate`.

use std::time::Duration;

use mq_wire::Reason;

use super::timeline::{Period, SYNC_TIME_MAX};
use super::{Model, Violation};
use crate::tests::simulation::history::{Event, Location};
use crate::tests::simulation::scenario::UNKNOWN_DEVICE;
use crate::tests::simulation::workload::{ExitAction, Message, Route};

/// The reasons that only a message outside its device's queue can get.
const REFUSALS: [Reason; 3] = [Reason::Q_FULL, Reason::MSG_TOO_BIG_FOR_Q, Reason::UNKNOWN_REMOTE_Q_MGR];

impl<'a> Model<'a> {
    pub(super) fn check_duplicates(&mut self) {
        for second in &self.scenario.messages {
            let Some(first) = second.duplicates.map(|number| &self.scenario.messages[number]) else {
                continue;
            };
            // A restart frees the key of an unconfirmed message that it loses.
            let pair = [first, second];
            if pair.iter().all(|it| self.was_read(it))
                && !pair.iter().any(|it| self.may_be_lost_in_restart(it))
            {
                let text = "both messages with one key were delivered".to_owned();
                self.violations.push(Violation { messages: vec![first.number, second.number], text });
            }
        }
    }

    pub(super) fn check_duplicate_puts(&mut self) {
        for second in &self.scenario.messages {
            let Some(first) = self.other_put_with_key(second).filter(|it| it.number < second.number) else {
                continue;
            };
            if [first, second].iter().all(|put| self.count(put, &Event::Retrieved) > 0) {
                let text = "both puts with one key have arrived".to_owned();
                self.violations.push(Violation { messages: vec![first.number, second.number], text });
            }
        }
    }

    /// Returns whether the other put with its key had been accepted, or was on its way at the time.
    pub(super) fn may_be_duplicate_put(&self, put: &Message) -> bool {
        let Some(other) = self.other_put_with_key(put) else { return false };
        // The hub finds a duplicate without an exit.
        let found = self.entries[put.number].iter().rfind(|entry| entry.event == Event::FoundDuplicate);
        let discarded = found.map_or(Duration::MAX, |entry| entry.at).min(self.timeline(put).taken);
        let mut in_transit = self.timeline(other).periods_in(Location::Outbox);
        self.count(other, &Event::Retrieved) + self.count(other, &Event::SentAtQos0) > 0
            || other.exit == ExitAction::Split(0)
            || in_transit.any(|period| discarded <= period.widened(SYNC_TIME_MAX).end)
    }

    fn other_put_with_key(&self, put: &Message) -> Option<&'a Message> {
        let key = put.put_key?;
        self.scenario.messages.iter().find(|other| other.put_key == Some(key) && other.number != put.number)
    }

    /// Returns whether the other message with its key had reached a device's queue, or was on its way at the time.
    pub(super) fn may_be_discarded_as_duplicate(&self, message: &Message) -> bool {
        let Some(other) = self.other_with_key(message) else { return false };
        let life = self.timeline(message).life.widened(SYNC_TIME_MAX);
        let timeline = self.timeline(other);
        // The records of a remote source's batch appear only when its outcome is known.
        let has_begun = timeline.admitted.min(timeline.taken) <= life.end;
        let holds_key = has_begun
            && timeline.stays.iter().any(|stay| match stay.location {
                Location::Queue => false,
                _ if life.start <= stay.period.end => true,
                Location::DeviceStore => self.is_in_device_queue(other, stay.period),
                Location::Outbox => false,
            });
        !self.was_read(message) && (holds_key || self.was_read(other))
    }

    /// Returns whether the other message with its key is for another device, and has expired on its way there, where it still was
    /// after this one's put.
    pub(super) fn may_overtake_its_first(&self, message: &Message) -> bool {
        let life = self.timeline(message).life;
        let other = self.other_with_key(message).filter(|other| other.route != message.route);
        let Some((other, expired)) = other.and_then(|other| Some((other, self.expiry_time(other)?))) else {
            return false;
        };
        let mut in_transit = self.timeline(other).periods_in(Location::Outbox);
        expired <= life.end
            && in_transit.any(|stay| life.start.max(expired) <= stay.widened(SYNC_TIME_MAX).end)
    }

    /// Returns whether a resend may have waited for its device to arrive. It then becomes a dead letter after it has passed the exits.
    pub(super) fn may_be_early_resend(&self, message: &Message) -> bool {
        self.occurred_in(self.timeline(message).life, |event| *event == Event::ReturnStarted)
            && self.may_be_discarded_as_duplicate(message)
    }

    /// Returns whether a message was left out as a duplicate, so that it cannot have taken the place of a version.
    pub(super) fn was_left_out(&self, message: &Message) -> bool {
        self.other_with_key(message).is_some_and(|other| self.was_read(other))
            && !self.was_read(message)
            && !self.may_be_lost_in_restart(message)
    }

    /// Returns whether a stay in the device store can have been in a device's queue, and not only in the schedule, the park area
    /// or the queue of a group whose members have all refused it.
    fn is_in_device_queue(&self, message: &Message, stay: Period) -> bool {
        let end = Period { start: stay.end, end: stay.end }.widened(SYNC_TIME_MAX);
        let is_purged_from_park = message.route == Route::ToDevice(UNKNOWN_DEVICE)
            && self.occurred_in(end, |event| *event == Event::Purge { device: None });
        let is_refused_for = |recipient: usize| {
            self.has_event(message, |event| {
                matches!(event, Event::DeadLetter { device, reason } if *device == Some(recipient) && REFUSALS.contains(reason))
            })
        };
        let is_refused = message.recipients().all(is_refused_for)
            && !self.has_event(message, |event| matches!(event, Event::RetryStarted { .. }));
        message.not_before.is_none_or(|due| due <= end.end) && !is_purged_from_park && !is_refused
    }

    fn other_with_key(&self, message: &Message) -> Option<&'a Message> {
        self.scenario.messages.iter().find(|other| {
            other.duplicates == Some(message.number) || message.duplicates == Some(other.number)
        })
    }

    fn was_read(&self, message: &Message) -> bool {
        self.has_event(message, |event| matches!(event, Event::Read { .. }))
    }
}
