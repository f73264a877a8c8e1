//! Checks the delivery records and summaries against what the devices saw.

use mq_wire::ReportOptions;
use mqe_exits::UndeliveredAction;

use super::{Guarantee, Model};
use crate::tests::simulation::exits::final_action;
use crate::tests::simulation::feature::Feature::CustomRule;
use crate::tests::simulation::history::{Event, Location};
use crate::tests::simulation::scenario::Session;
use crate::tests::simulation::workload::Message;

impl Model<'_> {
    pub(super) fn check_records(&mut self) {
        for message in &self.scenario.messages {
            for device in message.recipients() {
                self.check_record(message, device);
            }
        }
    }

    /// Checks that no summary is unrequested or repeated, and returns how many are missing.
    pub(super) fn check_summary(&mut self, message: &Message) -> usize {
        let has_copy =
            self.has_event(message, |event| matches!(event, Event::Stored { .. } | Event::Recorded { .. }));
        // A kept message has a summary even if it is withdrawn or refused before it has a copy.
        // So does a parked one that its redirect shows to be a duplicate.
        let is_parked_duplicate = message.is_misspelt
            && self.timeline(message).periods_in(Location::DeviceStore).next().is_some()
            && self.may_be_discarded_as_duplicate(message);
        let may_have_one = message.wants_summary && (has_copy || message.is_kept() || is_parked_duplicate);
        let most = if may_have_one { 1 + self.returns(message) } else { 0 };
        let summaries = self.count(message, &Event::Summary);
        self.require(message, summaries <= most, format!("it has {summaries} summaries"));
        usize::from(
            message.wants_summary && has_copy && summaries == 0 && !self.may_lose_report_in_restart(message),
        )
    }

    /// Returns whether the gateway claims to have withdrawn a copy. `check_record` requires a cause for the claim.
    pub(super) fn is_withdrawn(&self, message: &Message, device: usize) -> bool {
        ["replaced", "cancelled"].iter().any(|state| self.is_recorded(message, device, state))
    }

    /// Returns whether a cancelled or replaced copy was discarded for a device that can lose track of what it was sent.
    pub(super) fn is_withdrawn_in_doubt(&self, message: &Message, device: usize) -> bool {
        let may_lose_track = self.scenario.devices.get(device).is_some_and(|plan| {
            plan.has_two_receivers()
                || plan.mqtt().is_some_and(|client| client.session != Session::Persistent)
        });
        may_lose_track
            && self.is_recorded(message, device, "discarded")
            && (self.may_be_cancelled(message) || self.has_successor(message, device))
    }

    fn has_successor(&self, message: &Message, device: usize) -> bool {
        let is_later = |other: &&Message| {
            let may_follow = other.number > message.number || other.not_before.is_some();
            may_follow
                && other.number != message.number
                && !self.was_left_out(other)
                && self.put_time(other) <= self.timeline(message).life.end
        };
        let mut later = self.scenario.messages.iter().filter(is_later);
        message.key.is_some()
            && later.any(|other| other.key == message.key && other.recipients().contains(&device))
    }

    /// Returns whether a halt may have withdrawn a copy that is never made again, because the rollout was replaced or expired
    /// during the halt, or its device was in transit or its record has gone with a member.
    fn may_stay_withdrawn(&self, message: &Message, device: usize) -> bool {
        let may_end_early = self.has_successor(message, device) || self.may_expire(message);
        let has_completed = self.count(message, &Event::Completed) > 0;
        let may_have_left = self.scenario.may_roam(device)
            || self.global.iter().any(|entry| entry.event == Event::MemberRemoved);
        self.may_be_halted(message) && may_end_early && (!has_completed || may_have_left)
    }

    fn check_record(&mut self, message: &Message, device: usize) {
        let is = |state| self.is_recorded(message, device, state);
        let is_stored = self.count(message, &Event::Stored { device }) > 0;
        let is_tracked = message.key.is_some() || message.wants_summary || message.result_seconds.is_some();
        let has_successor = self.has_successor(message, device);
        let is_only_copy = self.repeats_at(message, device) == 0;
        let faults = [
            (
                is_stored && is_only_copy && self.count(message, &Event::LetterCancelled { device }) > 0,
                "it stored a cancelled dead letter",
            ),
            (
                is_stored
                    && is_only_copy
                    && is("dead_lettered")
                    && !self.may_stay_unconfirmed(message, device),
                "it stored a copy that still counts as a dead letter",
            ),
            (is("dead_lettered") && self.has_no_letter(message), "it counts as a dead letter, but has none"),
            (
                is_stored && self.is_withdrawn(message, device) && is_only_copy,
                "the device stored a withdrawn copy",
            ),
            (is("replaced") && !has_successor, "it was replaced, but not by a newer version"),
            (
                is("cancelled")
                    && !self.may_be_cancelled(message)
                    && !self.may_stay_withdrawn(message, device),
                "nobody cancelled it",
            ),
            (
                is("delivered") && !is_stored && self.guarantee(device) != Guarantee::AtMostOnce,
                "its record claims a delivery",
            ),
            (
                is_tracked
                    && is_stored
                    && is_only_copy
                    && !is("delivered")
                    && !self.may_stay_unconfirmed(message, device),
                "its record lacks a delivery",
            ),
        ];
        faults.into_iter().for_each(|(is_fault, text)| {
            self.require(message, !is_fault, format!("device {device}: {text}"));
        });
    }

    /// Returns whether no copy of a message can have become a dead letter. One that a rule parks can be retried like a letter,
    /// and one that is set aside is never discarded.
    fn has_no_letter(&self, message: &Message) -> bool {
        let may_be_parked = self.scenario.has(CustomRule) && final_action(message) == UndeliveredAction::Park;
        let was_never_refused = !self.may_be_refused(message) && self.returns(message) == 0;
        (was_never_refused || message.report.contains(ReportOptions::DISCARD_MSG))
            && !self.has_event(message, |event| matches!(event, Event::DeadLetter { .. }))
            && !may_be_parked
            && !self.may_be_set_aside(message)
            && !self.may_be_lost_in_restart(message)
    }

    pub(super) fn is_recorded(&self, message: &Message, device: usize, state: &str) -> bool {
        self.count(message, &Event::Recorded { device: Some(device), state: state.to_owned() }) > 0
    }
}
