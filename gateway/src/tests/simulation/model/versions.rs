//! Checks that each till ends on the version that it should have, from what was put and what the tills have read.

use std::collections::BTreeSet;

use super::order::PUT_TIME_PRECISION;
use super::{Guarantee, Model};
use crate::tests::simulation::feature::Feature::{AgeLimit, ByteRate, Downloads, SlowLink};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::scenario::{FIRST_TILL, TILLS, TILLS_KEY};
use crate::tests::simulation::workload::{ExitAction, Message, Route};

/// The size from which a message takes seconds on a limited link.
const SLOW_BYTES_MIN: usize = 10_000;

impl<'a> Model<'a> {
    pub(super) fn check_versions(&mut self) {
        for device in TILLS {
            if let Some(version) = self.wanted_version(device)
                && !self.may_be_stopped(version, device)
            {
                let has_read = self.count(version, &Event::Read { device }) > 0;
                self.require(version, has_read, format!("it is current, but device {device} never got it"));
            }
            self.check_standing(device);
            self.check_never_goes_back(device);
            self.check_not_forgotten(device);
        }
        for version in self.scenario.versions() {
            self.check_counted_once(version);
            self.check_stays_stopped(version);
        }
    }

    /// Iterates over the messages with the tills' key that a device may get, by any address.
    pub(super) fn versions_for(&self, device: usize) -> impl Iterator<Item = &'a Message> + use<'a> {
        let messages = self.scenario.messages.iter();
        messages.filter(move |it| it.key == Some(TILLS_KEY) && it.recipients().contains(&device))
    }

    /// Returns those that it has read, in that order.
    fn read_versions(&self, device: usize) -> Vec<&'a Message> {
        let reads = self.history.iter().filter(|entry| entry.event == Event::Read { device });
        let messages = reads.filter_map(|entry| self.scenario.messages.get(entry.message?));
        messages.filter(|message| message.key == Some(TILLS_KEY)).collect()
    }

    /// Checks that the gateway knows which version a till has, and names it if that is not the right one.
    fn check_standing(&mut self, device: usize) {
        let standing = self.global.iter().find_map(|entry| match &entry.event {
            Event::Standing { device: own, has, difference } if *own == device => {
                Some((*has, difference.clone()))
            }
            _ => None,
        });
        // Only a device that has stayed at the peer is not this gateway's.
        if standing.is_none() && self.scenario.may_roam(device) {
            return;
        }
        let (has, difference) = standing.clone().unwrap_or_default();
        let read = self.read_versions(device);
        let is_exact = self.guarantee(device) != Guarantee::AtMostOnce
            && !self.scenario.devices[device].has_two_receivers()
            && read.iter().all(|it| !self.may_stay_unconfirmed(it, device));
        let stored = read.iter().rev().find(|it| self.count(it, &Event::Stored { device }) > 0);
        if let Some(last) = stored.filter(|_| is_exact) {
            let is_known = has.is_none_or(|has| has == last.number);
            self.require(last, is_known, format!("device {device} has it, but is said to have {has:?}"));
            let is_named =
                matches!(difference.as_deref(), Some("stranded" | "stopped" | "uncovered" | "moved"));
            // A resend tells the gateway that the device has lost it.
            let is_resent =
                |it: &Message| self.count(it, &Event::RepeatRequested { device: Some(device) }) > 0;
            let is_taken_back = self.count(last, &Event::RolledBack) > 0
                && !(has.is_none() && self.scenario.versions().any(is_resent));
            self.require(
                last,
                !is_taken_back || is_named,
                format!("device {device} keeps it after its rollback: {standing:?}"),
            );
        }
        if let Some(wanted) = self.wanted_version(device).filter(|_| is_exact && !self.has_left(device)) {
            let is_settled = self.count(wanted, &Event::Read { device }) > 0 || difference.is_some();
            self.require(
                wanted,
                is_settled,
                format!("device {device} lacks it, and is not named: {standing:?}"),
            );
        }
    }

    /// Returns whether the gateway says in the end that a till is behind.
    fn is_named(&self, device: usize) -> bool {
        let is_named = |event: &Event| matches!(event, Event::Standing { device: own, difference: Some(_), .. } if *own == device);
        self.global.iter().any(|entry| is_named(&entry.event))
    }

    /// Checks that a till is named if its copy of a version was replaced or dropped, and it has got no later message either. One that
    /// was rolled back does not count.
    fn check_not_forgotten(&mut self, device: usize) {
        let may_leave = self.global.iter().any(|entry| entry.event == Event::LeaveRequested { device });
        if self.is_named(device) || may_leave {
            return;
        }
        let mut standing = Vec::from_iter(self.versions_for(device));
        standing.retain(|it| self.count(it, &Event::RolledBack) == 0);
        let mut read = self.read_versions(device);
        read.retain(|it| self.count(it, &Event::RolledBack) == 0);
        for version in self.scenario.versions().filter(|it| it.is_retained || it.has_waves) {
            let has_expiry = version.expiry.is_some() || version.exit == ExitAction::SetExpiry;
            let is_wanted = !self.may_be_cancelled(version) && !has_expiry && !self.may_be_halted(version);
            let mut successors = standing.iter().filter(|it| !self.is_certainly_before(it, version));
            let is_forgotten = is_wanted
                && ["replaced", "expired", "discarded"]
                    .iter()
                    .any(|it| self.is_recorded(version, device, it))
                && read.iter().all(|it| self.is_certainly_before(it, version))
                && !successors.any(|it| self.may_be_stopped(it, device));
            self.require(
                version,
                !is_forgotten,
                format!("device {device} has neither it nor a later one, and is not named"),
            );
        }
    }

    /// Returns whether a till may have left its group for good. The operator cannot add one again that is at the peer.
    fn has_left(&self, device: usize) -> bool {
        let mut latest_first = self.global.iter().rev().map(|entry| &entry.event);
        let last = latest_first
            .find(|event| [Event::Joined { device }, Event::LeaveRequested { device }].contains(event));
        self.scenario.may_roam(device) && last != Some(&Event::Joined { device })
    }

    /// Checks that a till gets no message after a later one with its key, unless someone asked for that.
    fn check_never_goes_back(&mut self, device: usize) {
        let mut read = self.read_versions(device);
        let mut seen = BTreeSet::new();
        read.retain(|message| seen.insert(message.number));
        for (position, older) in read.iter().enumerate() {
            let is_later = |later: &&&Message| {
                self.was_put_before(older, later)
                    && older.due + PUT_TIME_PRECISION < later.due
                    && self.count(later, &Event::Stored { device }) > 0
                    && self.count(later, &Event::RollbackRequested) == 0
            };
            if self.repeats_at(older, device) == 0
                && !self.may_be_in_transit(older, device)
                && let Some(later) = read[..position].iter().find(is_later)
            {
                self.require(older, false, format!("device {device} got it after message {}", later.number));
            }
        }
    }

    /// Checks that no further till gets a version after its cancellation, or while it has too many failures.
    fn check_stays_stopped(&mut self, version: &Message) {
        let mut holders = BTreeSet::new();
        let mut stop: Option<(bool, &[usize])> = None;
        for event in self.events[version.number].clone() {
            match event {
                Event::Stopped { is_cancelled, too_late } => {
                    stop = stop.filter(|(it, _)| it == is_cancelled).or(Some((*is_cancelled, too_late)));
                }
                Event::ResumeRequested
                | Event::RepeatRequested { .. }
                | Event::RetryStarted { .. }
                | Event::ResultSent { is_applied: true, .. } => {
                    _ = stop.take_if(|(is_cancelled, _)| !*is_cancelled);
                }
                Event::Read { device } if holders.insert(*device) => {
                    let is_allowed = stop.is_none_or(|(_, too_late)| too_late.contains(device))
                        || self.guarantee(*device) == Guarantee::AtMostOnce;
                    self.require(version, is_allowed, format!("device {device} got it after it was stopped"));
                }
                _ => {}
            }
        }
    }

    /// Checks that the record and the summary of a version count each till once, and that the summary omits none that lacks it.
    fn check_counted_once(&mut self, version: &Message) {
        let summaries = self.count(version, &Event::Summary);
        for device in TILLS.filter(|device| !self.scenario.may_roam(*device)) {
            let is_counted = |event: &&&Event| matches!(event, Event::Recorded { device: Some(own), state } if *own == device && state != "moved" && state != "dead_lettered");
            let counted = self.events[version.number].iter().filter(is_counted).count();
            let removed = self.global.iter().filter(|entry| entry.event == Event::MemberRemoved).count();
            let most = 1 + self.returns(version) + removed;
            self.require(
                version,
                counted <= most,
                format!("its record counts device {device} {counted} times"),
            );
        }

        let has_begun = self.has_event(version, |event| matches!(event, Event::Stored { .. }));
        let is_accounted = self.count(version, &Event::Read { device: FIRST_TILL }) > 0
            || self.count(version, &Event::ListedAsMissing { device: FIRST_TILL }) > 0
            || self.guarantee(FIRST_TILL) == Guarantee::AtMostOnce;
        let has_later =
            self.read_versions(FIRST_TILL).iter().any(|it| !self.is_certainly_before(it, version));
        let is_complete = summaries == 0 || !has_begun || is_accounted || has_later;
        self.require(version, is_complete, format!("its summary omits device {FIRST_TILL}"));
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
                && (other.has_waves
                    || other.route != Route::ToTills
                    || self.count(other, &Event::RollbackRequested) > 0)
                && (self.may_be_cancelled(other) || self.may_be_halted(other) || self.may_expire(other))
        };
        let may_be_dropped = self.may_expire(version)
            || self.may_be_displaced(version)
            || self.scenario.messages.iter().filter(|other| other.key == version.key).any(may_be_uncovered);
        (version.is_retained || version.has_waves) && may_be_dropped || self.may_be_halted(version)
    }

    /// Returns the version that is certainly current at the end, unless the device may have a later one.
    fn wanted_version(&self, device: usize) -> Option<&'a Message> {
        let rivals = || self.versions_for(device).filter(|it| !self.never_reaches(it, device));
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
        // A download that outlasts the age limit would never end if it began again. `check_standing` requires that it is named.
        let may_be_too_slow = self.scenario.has(AgeLimit)
            && self.scenario.has(Downloads)
            && (self.scenario.has(ByteRate) || self.scenario.has(SlowLink))
            && version.filler_bytes > SLOW_BYTES_MIN;
        self.scenario.may_roam(device)
            || may_be_too_slow
            || self.count(version, &Event::RemovalRequested) > 0
            || may_be_refused_unseen
            || self.guarantee(device) == Guarantee::AtMostOnce
            || self.may_be_given_up(version, device)
            || self.has_event(version, is_refusal)
            || version.report.contains(mq_wire::ReportOptions::DISCARD_MSG)
            || self.global.iter().any(|entry| is_purge(&entry.event) && entry.at > version.due)
    }
}
