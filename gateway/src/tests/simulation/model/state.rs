//! Checks the state of the exit `tally`, which counts each message under its own key and in a sum that others share.

use std::collections::BTreeMap;

use mqe_exits::STOPPED_BY_MSG_EXIT;

use super::super::exits::TALLY_SUMS;
use super::super::feature::Feature;
use super::super::history::Event;
use super::super::scenario::ROAMING_DEVICE;
use super::super::workload::{ExitAction, Route};
use super::{Guarantee, Model, Violation};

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
            self.require(message, tally <= 1, format!("its exit's state was committed {tally} times"));
            let is_direct = matches!(message.route, Route::ToDevice(_) | Route::FromDevice { .. });
            let is_refused_by_exit = is_direct
                && !matches!(message.exit, ExitAction::Split(_))
                && !(message.route == Route::ToDevice(ROAMING_DEVICE) && self.may_be_early_resend(message))
                && has(|event| matches!(event, Event::DeadLetter { reason: STOPPED_BY_MSG_EXIT, .. }));

            let is_refused = is_refused_by_exit || has(|event| *event == Event::Refused);
            self.require(
                message,
                !is_refused || tally <= returns,
                "it was refused, but its exit's state was committed",
            );
        }
    }
}
