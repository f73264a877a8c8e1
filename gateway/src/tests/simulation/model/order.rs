//! Checks message order, as defined in messages.md#order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Guarantee, Model, Violation};
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::workload::{ExitAction, Message, Route};

/// PutTime has hundredths of a second, and the hosts' clocks differ by up to a tick.
pub(super) const PUT_TIME_PRECISION: Duration = Duration::from_millis(20);

/// A sequence of messages whose order must be preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stream {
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
        for entry in self.history {
            let Some(message) = entry.message.map(|number| &self.scenario.messages[number]) else { continue };
            let stream = match (&entry.event, message.route) {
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
            if !earlier.insert(message.number) || self.may_lose_its_place(message, stream) {
                continue;
            }

            let mut ahead = earlier.iter().map(|number| &self.scenario.messages[*number]);
            let is_early = |other: &&Message| match stream {
                Stream::ToDevice(device) => {
                    self.must_precede(message, other) && !self.may_overtake(other, message, device)
                }
                Stream::FromDevice { .. } => message.number < other.number,
            };
            if let Some(later) = ahead.find(is_early) {
                let text =
                    format!("{stream:?}: message {} overtook message {}", later.number, message.number);
                self.violations.push(Violation { messages: vec![message.number, later.number], text });
            }
        }
    }

    /// Returns whether any message may overtake this one.
    pub(super) fn may_lose_its_place(&self, message: &Message, stream: Stream) -> bool {
        let Stream::ToDevice(device) = stream else { return self.returns(message) > 0 };
        self.may_be_in_transit(message, device) || self.has_returned(message, device)
    }

    /// Returns whether the gateway can complete a message, and continue over another protocol, while the device is still
    /// downloading it.
    pub(super) fn may_be_in_transit(&self, message: &Message, device: usize) -> bool {
        let plan = self.scenario.devices[device];
        // An MQTT device downloads over HTTP.
        let downloads = self.scenario.has(Feature::Downloads) && plan.mqtt().is_some();
        plan.has_two_receivers() && self.guarantee(device) == Guarantee::AtMostOnce
            || (plan.has_two_receivers() || downloads) && self.may_be_given_up(message, device)
    }

    /// Returns whether a message must enter a device's queue before another.
    fn must_precede(&self, message: &Message, other: &Message) -> bool {
        // Priority counts on the transmission queue, which an operator's message bypasses.
        let is_queued_ahead = message.number < other.number
            && message.priority >= other.priority
            && !message.is_from_operator
            && !other.is_from_operator;
        let taken = self.timeline(message).taken;
        let Some(due) = message.not_before else {
            return is_queued_ahead || taken < self.timeline(other).life.start;
        };

        // The gateway can only sort the scheduled messages that it has.
        let put = self.put_time(other);
        due + PUT_TIME_PRECISION < put && (is_queued_ahead || taken < put)
            || is_queued_ahead && other.not_before == Some(due)
    }

    fn may_overtake(&self, later: &Message, message: &Message, device: usize) -> bool {
        let priority = |message: &Message| match message.exit {
            ExitAction::SetPriority(priority) => priority,
            _ => message.priority,
        };
        let may_be_unmatched = self.scenario.has(Feature::Templates)
            && message.is_setting()
            && self.scenario.devices[device].mqtt().is_some();

        // A redirected message takes its place when it is redirected.
        let is_parked = |it: &Message| it.is_misspelt && !matches!(it.exit, ExitAction::Redirect(_));
        let is_redirected = is_parked(message) && !is_parked(later);

        priority(later) > priority(message) && !self.scenario.has(Feature::Fifo)
            || is_redirected
            || self.has_left_before(later, message)
            || self.is_left_behind(message, later)
            || may_be_unmatched && !later.is_setting()
            || self.may_be_released_after(message, later, device)
    }
}
