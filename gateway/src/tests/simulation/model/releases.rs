//! Checks scheduled and current messages, waves and results, as defined in rollouts.md.

use std::time::Duration;

use super::{Guarantee, Model};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::scenario::{FIRST_TILL, MEMBERS, REMOVED_DEVICE};
use crate::tests::simulation::workload::{Message, Route};

impl Model<'_> {
    /// Checks that no device reads a message before its time, its membership or its wave.
    pub(super) fn check_releases(&mut self) {
        for (position, entry) in self.history.iter().enumerate() {
            let (Some(number), Event::Read { device }) = (entry.message, &entry.event) else { continue };
            let message = &self.scenario.messages[number];
            let device = *device;
            let before = &self.history[..position];
            let is_due = message.not_before.is_none_or(|at| entry.at + Duration::from_millis(10) >= at);
            self.require(message, is_due, "it was delivered before its time");
            if message.route != Route::ToTills {
                continue;
            }
            let may_be_member = device == FIRST_TILL
                || before.iter().any(|entry| entry.event == Event::JoinRequested { device });
            self.require(message, may_be_member, format!("device {device} is not in its group"));
            let mut own = before.iter().filter(|entry| entry.message == Some(number));
            let has_passed = own.any(|entry| match entry.event {
                Event::ResumeRequested => true,
                Event::ResultSent { device, is_applied } => device < MEMBERS && is_applied,
                Event::Stored { device } => device < MEMBERS && message.result_seconds.is_none(),
                _ => false,
            });
            let may_pass_unseen = message.result_seconds.is_none()
                && (0..MEMBERS).any(|pilot| self.guarantee(pilot) == Guarantee::AtMostOnce);
            let is_released = !message.has_waves || device < MEMBERS || has_passed || may_pass_unseen;
            self.require(
                message,
                is_released,
                format!("device {device} got it before a pilot had succeeded"),
            );
        }
    }

    pub(super) fn check_results(&mut self) {
        for message in self.scenario.messages.iter().filter(|message| message.result_seconds.is_some()) {
            let mut devices = message.recipients().filter(|device| *device != REMOVED_DEVICE);
            devices.clone().for_each(|device| self.check_result(message, device));
            let may_be_refused = devices.any(|device| self.may_refuse_result(message, device));
            let has_cause = may_be_refused || self.count(message, &Event::ResultLetter) == 0;
            self.require(message, has_cause, "a result became a dead letter without a cause");
        }
    }

    /// Returns whether a device must have a copy. A message to the tills is only for the members at its release, unless
    /// it stays current.
    pub(super) fn is_owed(&self, message: &Message, device: usize) -> bool {
        let is_recorded =
            |event: &&Event| matches!(event, Event::Recorded { device: Some(to), .. } if *to == device);
        let is_cancelled = self.count(message, &Event::CancelRequested) > 0;
        match message.route {
            _ if self.events[message.number].iter().any(is_recorded) => true,
            Route::ToTills => {
                (message.is_retained || device == FIRST_TILL)
                    && !is_cancelled
                    && !self.scenario.may_roam(device)
                    && self.is_last_version(message)
            }
            _ => !(is_cancelled && message.not_before.is_some()),
        }
    }

    /// Returns the number of further copies that the operator may have sent to a device. A device that is sent the current
    /// version again also gets the next one again.
    pub(super) fn repeats(&self, message: &Message) -> usize {
        let others = self
            .scenario
            .versions()
            .filter(|other| other.number != message.number && other.is_retained && message.has_waves);
        others.chain([message]).map(|version| self.count(version, &Event::RepeatRequested)).sum()
    }

    /// Returns whether a message can be released after a later one was.
    pub(super) fn may_be_released_after(&self, message: &Message, later: &Message, device: usize) -> bool {
        let has_joined =
            self.history.iter().any(|entry| entry.event == Event::Joined { device } && entry.at < later.due)
                && !self.occurred(|event| *event == Event::LeaveRequested { device });
        match (message.route, later.route) {
            _ if message.not_before.is_some() || self.repeats(message) > 0 => true,
            (Route::ToTills, _) if self.scenario.may_roam(device) => true,
            (Route::ToTills, Route::ToTills) => false,
            (Route::ToTills, _) => message.has_waves || !(has_joined || device == FIRST_TILL),
            _ => false,
        }
    }

    /// Returns whether a version certainly counts as put after all others, and lasts.
    fn is_last_version(&self, version: &Message) -> bool {
        let earliest = version.due.max(version.not_before.unwrap_or_default());
        // A parked message is put again when it is released.
        let was_park_released = self.occurred(|event| *event == Event::ParkedReleased);
        let is_earlier = |other: &Message| {
            let is_accepted =
                |entry: &&super::Entry| entry.message == Some(other.number) && entry.event == Event::Accepted;
            let accepted = self.history.iter().find(is_accepted).map_or(Duration::MAX, |entry| entry.at);
            let latest =
                other.not_before.map(|at| at.max(accepted).saturating_add(Duration::from_millis(50)));
            latest.map_or(other.number < version.number, |latest| latest < earliest)
                && !(was_park_released
                    && (self.may_be_refused_at_source(other) || self.may_be_set_aside(other)))
        };
        !self.may_expire(version)
            && self.scenario.versions().filter(|other| other.number != version.number).all(is_earlier)
    }

    fn check_result(&mut self, message: &Message, device: usize) {
        let has = |event| self.count(message, &event) > 0;
        let is_recorded =
            |result: &str| has(Event::RecordedResult { device: Some(device), result: result.to_owned() });
        let was_sent = |is_applied| has(Event::ResultSent { device, is_applied });
        let may_be_lost = self.may_stay_unconfirmed(message, device)
            || self.repeats(message) > 0
            || has(Event::ResultLetter);
        let is_certain = |is_applied| has(Event::ResultAcknowledged { device, is_applied }) && !may_be_lost;
        let faults = [
            (is_recorded("applied") && !was_sent(true), "it never reported success"),
            (is_recorded("failed") && !was_sent(false), "it never reported a failure"),
            (is_certain(true) && !is_recorded("applied"), "its success is lost"),
            (is_certain(false) && !is_recorded("failed") && !is_recorded("applied"), "its failure is lost"),
            (
                has(Event::ResultRefused { device }) && !self.may_refuse_result(message, device),
                "its result was refused without a cause",
            ),
        ];
        for (is_fault, text) in faults {
            self.require(message, !is_fault, format!("device {device}: {text}"));
        }
    }

    fn may_refuse_result(&self, message: &Message, device: usize) -> bool {
        self.may_stay_unconfirmed(message, device) || self.repeats(message) > 0
    }
}
