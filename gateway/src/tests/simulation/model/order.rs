//! Checks message order, as defined in messages.md#order.

use std::collections::{BTreeMap, BTreeSet};

use super::{Guarantee, Model, Violation};
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::workload::{ExitAction, Message, Route};

/// A sequence of messages whose order must be preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stream {
    ToDevice(usize),
    /// The two gateways put to different queue managers.
    FromDevice {
        device: usize,
        over_http: bool,
        is_from_east: bool,
    },
}

impl Model<'_> {
    /// Checks the order of arrivals. Only a message's first arrival counts, because a resend or a release
    /// lets later ones overtake it.
    pub(super) fn check_order(&mut self) {
        let mut arrived: BTreeMap<Stream, BTreeSet<usize>> = BTreeMap::new();
        let mut was_put_again = false;
        for entry in self.history {
            was_put_again |= entry.event == Event::ParkedReleased;
            let Some(message) = entry.message.map(|number| &self.scenario.messages[number]) else { continue };
            // These do not pass through the transmission queue, which defines the order.
            if message.is_from_operator || self.count(message, &Event::LetterRetried) > 0 {
                continue;
            }
            let stream = match (&entry.event, message.route) {
                (Event::Read { device }, _) if self.may_be_overtaken_in_transit(*device) => continue,
                (Event::Read { device }, _) => Stream::ToDevice(*device),
                (Event::Retrieved, Route::FromDevice { device, over_http, .. }) => {
                    // In MQTT, resending a put whose refusal was lost creates a new put.
                    let is_mqtt = !over_http && self.scenario.devices[device].mqtt().is_some();
                    let is_letter = |event: &&Event| matches!(event, Event::DeadLetter { .. });
                    let was_refused = self.count(message, &Event::StoppedByExit) > 0
                        || self.may_exceed_retry_limit(message)
                        || self.was_set_aside_early(message)
                        || self.events[message.number].iter().any(is_letter);
                    if is_mqtt && was_refused {
                        continue;
                    }
                    let is_from_east = self.events[message.number]
                        .iter()
                        .any(|event| matches!(event, Event::Written { host: "east", .. }));
                    Stream::FromDevice { device, over_http, is_from_east }
                }
                _ => continue,
            };
            let earlier = arrived.entry(stream).or_default();
            // A message that an operator puts again is a new message.
            let may_be_parked = self.may_be_refused_at_source(message)
                || self.may_be_set_aside(self.original(message))
                || self.scenario.has(Feature::Sharding) && self.exceeds_outbox(message);
            if !earlier.insert(message.number) || was_put_again && may_be_parked {
                continue;
            }
            let mut later =
                earlier.range(message.number + 1..).map(|number| &self.scenario.messages[*number]);
            let may_be_unmatched = self.scenario.has(Feature::Templates)
                && message.is_setting()
                && matches!(stream, Stream::ToDevice(device) if self.scenario.devices[device].mqtt().is_some());
            let is_allowed = |later: &Message| {
                may_overtake(later, message)
                    // A redirected message takes its place when it is redirected.
                    || message.is_misspelt && !later.is_misspelt
                    || may_be_unmatched && !later.is_setting()
                    || matches!(stream, Stream::ToDevice(device) if self.may_be_released_after(message, later, device))
            };
            if let Some(later) = later.find(|later| !is_allowed(later)) {
                let text =
                    format!("{stream:?}: message {} overtook message {}", later.number, message.number);
                self.violations.push(Violation { messages: vec![message.number, later.number], text });
            }
        }
    }

    /// Returns `true` if the gateway can complete a message, and continue over another protocol, while the
    /// device is still downloading it.
    fn may_be_overtaken_in_transit(&self, device: usize) -> bool {
        self.scenario.devices[device].has_two_receivers()
            && (self.guarantee(device) == Guarantee::AtMostOnce || self.scenario.has(Feature::InDoubtLimit))
    }
}

fn may_overtake(later: &Message, earlier: &Message) -> bool {
    let after_exits = |message: &Message| match message.exit {
        ExitAction::SetPriority(priority) => priority,
        _ => message.priority,
    };
    later.priority > earlier.priority || after_exits(later) > after_exits(earlier)
}
