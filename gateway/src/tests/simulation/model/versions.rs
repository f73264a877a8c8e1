//! Checks that each till ends on the version that it should have, from what was put and what the tills have read.

use super::{Guarantee, Model};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::scenario::TILLS;
use crate::tests::simulation::workload::{ExitAction, Message};

impl<'a> Model<'a> {
    pub(super) fn check_versions(&mut self) {
        for device in TILLS {
            if let Some(version) = self.wanted_version(device)
                && !self.may_be_stopped(version, device)
            {
                let has_read = self.count(version, &Event::Read { device }) > 0;
                self.require(version, has_read, format!("it is current, but device {device} never got it"));
            }
        }
    }

    /// Returns whether a rollout's waiting copies may have been withdrawn because it was paused.
    pub(super) fn may_be_halted(&self, version: &Message) -> bool {
        let is_cause = |event: &Event| {
            matches!(event, Event::PauseRequested | Event::PauseReport | Event::DeadLetter { .. })
        };
        version.has_waves
            && (version.result_seconds.is_some()
                || self.has_event(version, is_cause)
                || self.may_be_refused(version))
    }

    /// Returns whether a copy of a version may have been dropped, and made again behind later messages.
    pub(super) fn may_be_copied_again(&self, version: &Message) -> bool {
        let may_be_uncovered = |other: &Message| {
            other.number != version.number
                && !self.is_certainly_before(other, version)
                && other.has_waves
                && (self.may_be_cancelled(other) || self.may_be_halted(other) || self.may_expire(other))
        };
        let may_be_dropped = self.may_expire(version)
            || self.may_be_displaced(version)
            || self.scenario.versions().any(may_be_uncovered);
        version.is_retained && may_be_dropped || self.may_be_halted(version)
    }

    /// Returns the version that is certainly current at the end, unless the device may have a later one.
    fn wanted_version(&self, device: usize) -> Option<&'a Message> {
        let rivals = || self.scenario.versions().filter(|it| !self.never_reaches(it, device));
        let is_last = |version: &&Message| {
            rivals().all(|other| other.number == version.number || self.is_certainly_before(other, version))
        };
        rivals().find(is_last).filter(|version| {
            let has_expiry = version.expiry.is_some() || version.exit == ExitAction::SetExpiry;
            let is_accepted = self.has_event(version, |event| matches!(event, Event::Read { .. }));
            // Even a rollout that is cancelled later ends an unfinished one.
            let completes = !version.has_waves || self.is_last_version(version);
            version.is_retained && is_accepted && completes && !self.may_be_cancelled(version) && !has_expiry
        })
    }

    /// Returns whether a rollout was cancelled before it could replace the current version, and the device never had it.
    fn never_reaches(&self, version: &Message, device: usize) -> bool {
        let has_succeeded = |event: &Event| {
            matches!(event, Event::ResultSent { is_applied: true, .. } | Event::ResumeRequested)
        };
        version.has_waves
            && version.result_seconds.is_some()
            && self.count(version, &Event::CancelRequested) > 0
            && !self.has_event(version, has_succeeded)
            && self.count(version, &Event::Read { device }) == 0
            && !self.may_be_stopped(version, device)
    }

    /// Returns whether someone may have decided against a device's copy, or it can be lost after it was sent.
    fn may_be_stopped(&self, version: &Message, device: usize) -> bool {
        let is_purge = |event: &Event| match event {
            Event::Purge { device: purged } => purged.is_none_or(|purged| purged == device),
            _ => false,
        };
        let is_refusal = |event: &Event| match event {
            Event::DeadLetter { device: to, .. } => to.is_none_or(|to| to == device),
            _ => false,
        };
        // A restart deletes a non-persistent dead letter before anyone reads it.
        let may_be_refused_unseen =
            self.may_be_lost_in_restart(version) && self.may_fill_device(version, device);
        self.scenario.may_roam(device)
            || may_be_refused_unseen
            || self.guarantee(device) == Guarantee::AtMostOnce
            || self.may_be_given_up(version, device)
            || self.has_event(version, is_refusal)
            || version.report.contains(mq_wire::ReportOptions::DISCARD_MSG)
            || self.global.iter().any(|entry| is_purge(&entry.event) && entry.at > version.due)
    }
}
