//! Checks scheduled and current messages, waves and results, as defined in rollouts.md.

use std::time::Duration;

use mq_wire::Reason;

use super::timeline::Period;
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
            let own =
                Vec::from_iter(before.iter().filter(|it| it.message == Some(number)).map(|it| &it.event));
            let has_spread = message.has_waves && device >= MEMBERS && has_standing_failure(&own);
            self.require(message, !has_spread, format!("device {device} got it although a pilot had failed"));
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
        let is_cancelled = self.may_be_cancelled(message);
        if message.route != Route::ToTills {
            // A message that is cancelled while it is held never gets a copy.
            return !(is_cancelled && (message.not_before.is_some() || self.may_follow_due_message(message)));
        }
        if is_cancelled || self.scenario.may_roam(device) {
            return false;
        }

        let is_member = self.is_till_throughout(device, self.timeline(message).life);
        is_member && !message.has_waves && !self.may_be_superseded_on_arrival(message)
            || (is_member || message.is_retained) && self.is_last_for(message, device)
    }

    fn is_till_throughout(&self, device: usize, period: Period) -> bool {
        let joined = Event::Joined { device };
        device == FIRST_TILL
            || self.global.iter().any(|entry| entry.event == joined && entry.at < period.start)
                && !self.applied_in(period, &Event::LeaveRequested { device }, &joined)
    }

    /// Returns whether a newer version may have arrived before this one was copied.
    fn may_be_superseded_on_arrival(&self, version: &Message) -> bool {
        let copied = self.timeline(version).stays.last().map_or(Duration::MAX, |stay| stay.period.start);
        let arrival = Period { start: self.put_time(version), end: copied };
        self.scenario
            .versions()
            .any(|other| other.number != version.number && arrival.contains(self.put_time(other)))
    }

    /// Returns the most further copies that the operator may have sent to any one device.
    pub(super) fn repeats(&self, message: &Message) -> usize {
        message.recipients().map(|device| self.repeats_at(message, device)).max().unwrap_or(0)
    }

    /// Returns the number of further copies that the operator may have sent to a device. A device that is sent the current
    /// version again also gets the next one again.
    pub(super) fn repeats_at(&self, message: &Message, device: usize) -> usize {
        if message.route != Route::ToTills {
            // The operator has parked the letter of a copy that was given up, and released it.
            let is_put_again =
                self.count(message, &Event::LetterSetAside) > 0 && self.may_reach_in_doubt_limit(message);
            return if is_put_again { self.park_releases(message) } else { 0 };
        }
        let resent = self
            .scenario
            .versions()
            .filter(|other| other.number == message.number || other.is_retained && message.has_waves);
        let resends: usize =
            resent.map(|version| self.count(version, &Event::RepeatRequested { device: Some(device) })).sum();

        // A rollout is retried only at the devices that have not reported success.
        let success = Event::ResultAcknowledged { device, is_applied: true };
        let before_success = self.events[message.number].iter().take_while(|event| ***event != success);
        let retries = before_success.filter(|event| ***event == Event::RepeatRequested { device: None });
        let letter = Event::DeadLetter { device: Some(device), reason: Reason::OUTCOME_PENDING };
        let was_given_up = |other: &Message| {
            self.may_reach_in_doubt_limit(other)
                && (self.count(other, &letter) > 0 || self.count(other, &Event::LetterSetAside) > 0)
        };
        let is_taken_back = |other: &&Message| {
            other.number != message.number
                && self.count(other, &Event::RollbackRequested) > 0
                && (self.count(other, &Event::Read { device }) > 0 || was_given_up(other))
        };
        resends
            + self.scenario.versions().filter(is_taken_back).count()
            + if message.result_seconds.is_some() { retries.count() } else { 0 }
    }

    /// Returns whether a message can be released after a later one was.
    pub(super) fn may_be_released_after(&self, message: &Message, later: &Message, device: usize) -> bool {
        let since_later = Period {
            start: self.timeline(later).life.start,
            end: self.first_time(message, &Event::Read { device }),
        };
        match (message.route, later.route) {
            _ if self.repeats_at(message, device) > 0 => true,
            (Route::ToTills, _) if self.scenario.may_roam(device) => true,
            // A device that has only released the later one has not had it.
            (Route::ToTills, Route::ToTills) => {
                self.count(later, &Event::Stored { device }) == 0 && self.may_be_copied_again(message)
            }
            (Route::ToTills, _) => {
                message.has_waves
                    || !self.is_till_throughout(device, since_later)
                    || self.may_be_copied_again(message)
            }
            _ => false,
        }
    }

    /// Returns whether a version certainly counts as put after all others, and lasts.
    pub(super) fn is_last_version(&self, version: &Message) -> bool {
        let mut others = self.scenario.versions().filter(|other| other.number != version.number);
        !self.may_expire(version) && others.all(|other| self.is_certainly_before(other, version))
    }

    /// Like [`Self::is_last_version`], also among the messages with its key that a device gets by another address.
    pub(super) fn is_last_for(&self, version: &Message, device: usize) -> bool {
        let mut others = self.versions_for(device).filter(|other| other.route != Route::ToTills);
        self.is_last_version(version) && others.all(|other| self.is_certainly_before(other, version))
    }

    pub(super) fn is_certainly_before(&self, version: &Message, later: &Message) -> bool {
        self.was_put_before(version, later) && self.returns(version) == 0
    }

    /// Returns whether a version certainly counts as put before another, even if it is put again as a dead letter.
    pub(super) fn was_put_before(&self, version: &Message, later: &Message) -> bool {
        let earliest = later.due.max(later.not_before.unwrap_or_default());
        let is_accepted =
            |entry: &&super::Entry| entry.message == Some(version.number) && entry.event == Event::Accepted;
        let accepted = self.history.iter().find(is_accepted).map_or(Duration::MAX, |entry| entry.at);
        let latest = version.not_before.map(|at| at.max(accepted).saturating_add(Duration::from_millis(50)));
        latest.map_or(version.number < later.number, |latest| latest < earliest)
    }

    fn check_result(&mut self, message: &Message, device: usize) {
        let has = |event| self.count(message, &event) > 0;
        let is_recorded =
            |result: &str| has(Event::RecordedResult { device: Some(device), result: result.to_owned() });
        let was_sent = |is_applied| has(Event::ResultSent { device, is_applied });
        let may_be_lost = self.may_stay_unconfirmed(message, device)
            || self.repeats_at(message, device) > 0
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
        self.may_stay_unconfirmed(message, device) || self.repeats_at(message, device) > 0
    }
}

/// Returns whether a pilot failed before its wave could pass, and has neither succeeded since nor been overruled. One failure is
/// too many among so few pilots.
fn has_standing_failure(events: &[&Event]) -> bool {
    let is_success = |event: &Event, pilot| *event == Event::ResultSent { device: pilot, is_applied: true };
    let in_first_wave = events.iter().take_while(|event| !(0..MEMBERS).any(|pilot| is_success(event, pilot)));
    let mut failed = in_first_wave.filter_map(|event| match event {
        Event::ResultAcknowledged { device, is_applied: false } if *device < MEMBERS => Some(*device),
        _ => None,
    });
    !events.contains(&&Event::ResumeRequested)
        && failed.any(|pilot| !events.iter().any(|event| is_success(event, pilot)))
}
