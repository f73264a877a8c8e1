//! Checks the state of the exit `tally`, which counts each message under its own key and in a sum that others share.

use std::collections::BTreeMap;
use std::time::Duration;

use mqe_exits::STOPPED_BY_MSG_EXIT;

use super::super::exits::TALLY_SUMS;
use super::super::feature::Feature;
use super::super::history::{Event, Location};
use super::super::workload::{ExitAction, Route};
use super::{Guarantee, Model, Violation};

/// The times that the manual gives for a put that waits for its outbox.
const HOLD_MAX: Duration = Duration::from_secs(2);
const OVERDUE: Duration = Duration::from_secs(60);

impl Model<'_> {
    pub(super) fn check_state(&mut self) {
        if !self.scenario.has(Feature::ExitState) {
            return;
        }
        let mut tallies = vec![0; self.scenario.messages.len()];
        let mut differences = BTreeMap::<_, i64>::new();
        for entry in self.history {
            match (&entry.event, entry.message) {
                (&Event::Tallied { host, count }, Some(number)) => {
                    tallies[number] += count as usize;
                    *differences.entry((host, number % TALLY_SUMS)).or_default() += i64::from(count);
                }
                (&Event::TallySum { host, index, count }, _) => {
                    *differences.entry((host, index)).or_default() -= i64::from(count);
                }
                _ => {}
            }
        }
        for ((host, index), difference) in differences.into_iter().filter(|(_, difference)| *difference != 0)
        {
            let text = format!("{host}: the tallies exceed their sum {index} by {difference}");
            self.violations.push(Violation { messages: Vec::new(), text });
        }
        for (message, tally) in self.scenario.messages.iter().zip(tallies) {
            let events = self.events[message.number].clone();
            let has = |matches: fn(&Event) -> bool| events.iter().any(|event| matches(event));
            let has_arrived = has(|event| matches!(event, Event::Stored { .. } | Event::Retrieved));
            let returns = self.returns(message);
            let may_repeat =
                message.sender().is_some_and(|device| self.guarantee(device) == Guarantee::AtLeastOnce);
            // The tally comes before the exit that emits, and a crash may undo the transfer of a non-persistent message.
            if has_arrived && !message.is_emitted && !self.may_be_lost_in_restart(message) {
                self.require(message, tally > 0, "it has arrived, but its exit's state was not committed");
            }
            if may_repeat {
                continue;
            }
            let may_be_overdue = self.scenario.has(Feature::PutWait)
                && !self.scenario.has(Feature::AtomicExit)
                && (matches!(message.route, Route::FromDevice { to_unknown_queue: true, .. })
                    || self.scenario.has(Feature::Sharding) && self.exceeds_outbox(message))
                && self.follows_slow_put(message.number);
            // An MQTT device that has missed a refusal sends its put again.
            let attempts = if may_be_overdue {
                self.timeline(message).periods_in(Location::Outbox).count().max(1)
            } else {
                1
            };
            self.require(message, tally <= attempts, format!("its exit's state was committed {tally} times"));
            let is_direct = matches!(message.route, Route::ToDevice(_) | Route::FromDevice { .. });
            let is_refused_by_exit = is_direct
                && !matches!(message.exit, ExitAction::Split(_))
                && has(|event| matches!(event, Event::DeadLetter { reason: STOPPED_BY_MSG_EXIT, .. }));

            let is_refused = is_refused_by_exit || has(|event| *event == Event::Refused) && !may_be_overdue;
            self.require(
                message,
                !is_refused || tally <= returns,
                "it was refused, but its exit's state was committed",
            );
        }
    }

    /// Returns whether a device's put with the same sum may have kept its keys for too long, during this message's put or in the
    /// minute before. Such keys are committed without waiting for the remote queue manager's answer.
    fn follows_slow_put(&self, number: usize) -> bool {
        let period = |number| {
            let mut entries = self.history.iter().filter(|entry| entry.message == Some(number));
            let start = entries.find(|entry| entry.event == Event::TallyStarted)?.at;
            let end = entries.find(|entry| matches!(entry.event, Event::Accepted | Event::Refused));
            Some(start..end.map_or(Duration::MAX, |entry| entry.at))
        };
        let Some(own) = period(number) else { return false };
        let puts = self.scenario.messages.iter().filter(|other| other.sender().is_some());
        let competing = puts.filter(|other| other.number % TALLY_SUMS == number % TALLY_SUMS);
        competing.filter_map(|other| period(other.number)).any(|other| {
            other.start + HOLD_MAX <= other.end.min(own.end) && own.start <= other.end.saturating_add(OVERDUE)
        })
    }
}
