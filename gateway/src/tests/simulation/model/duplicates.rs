//! Checks the pairs of messages that have the same key for `deduplicate`.

use super::timeline::SYNC_TIME_MAX;
use super::{Model, Violation};
use crate::tests::simulation::history::{Event, Location};
use crate::tests::simulation::workload::Message;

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

    /// Returns whether the other message with its key has reached a device store, or was on its way from a hub at the time.
    pub(super) fn may_be_discarded_as_duplicate(&self, message: &Message) -> bool {
        let Some(other) = self.other_with_key(message) else { return false };
        let life = self.timeline(message).life.widened(SYNC_TIME_MAX);
        let holds_key = self.timeline(other).stays.iter().any(|stay| match stay.location {
            Location::DeviceStore => stay.period.start <= life.end,
            Location::Outbox => stay.period.overlaps(life),
            Location::Queue => false,
        });
        !self.was_read(message) && (holds_key || self.was_read(other))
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
