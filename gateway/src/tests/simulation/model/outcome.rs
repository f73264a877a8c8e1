//! Accounts for each copy of each message for devices, and for its reports.

use mq_wire::{Reason, ReportOptions};
use mqe_exits::{STOPPED_BY_MSG_EXIT, UndeliveredAction};

use super::{Counters, Guarantee, Model, Violation};
use crate::tests::simulation::device::REJECTED;
use crate::tests::simulation::exits::final_action;
use crate::tests::simulation::feature::Feature::*;
use crate::tests::simulation::history::{Event, Location, ReportKind};
use crate::tests::simulation::scenario::{
    MEMBERS, RELEASES_MAX, REMOVED_DEVICE, ROAMING_DEVICE, Session, UNKNOWN_DEVICE,
};
use crate::tests::simulation::workload::{ExitAction, Message, Reaction, Route};

bitflags::bitflags! {
    /// The counters that can account for an outcome that no application saw.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    struct CounterSet: u8 {
        const REPORTS_DROPPED = 1;
        const PURGED = 2;
        const DISPLACED = 4;
        const FORCED = 8;
        const EXPIRED = 16;
    }
}

/// The copies of a message, counted by outcome.
#[derive(Debug, Default)]
struct CopyCounts {
    /// Copies that a device stored, and that the gateway certainly recorded as delivered.
    confirmed: usize,
    /// Copies that a device stored, but whose confirmation may have been lost, so they may have a second
    /// outcome.
    unconfirmed: usize,
    /// Copies for a QoS 0 device that it did not store.
    maybe_sent: usize,
    dead_letters: usize,
    /// Copies that were neither stored nor dead-lettered.
    missing: usize,
}

impl Model<'_> {
    pub(super) fn check_outcomes(&mut self, counters: Counters) {
        let mut unobserved: Vec<(usize, CounterSet)> = Vec::new();
        let (mut delivered_min, mut delivered_max) = (0, 0);
        for message in self.scenario.messages.iter().filter(|message| !message.recipients().is_empty()) {
            if self.is_never_emitted(message) {
                continue;
            }
            let copies = self.check_copies(message);
            let has_effect = copies.confirmed + copies.unconfirmed + copies.dead_letters > 0;
            let is_refused = self.count(message, &Event::Refused) > 0;
            self.require(message, !(is_refused && has_effect), "it was refused, but stored");
            let dropped = self.check_reports(message, &copies) + self.check_summary(message);
            unobserved.extend(std::iter::repeat_n((message.number, CounterSet::REPORTS_DROPPED), dropped));
            let unexplained = self.count_unexplained(message, &copies);
            if let Some(counted) = self.counters_for(message).filter(|_| unexplained > 0) {
                self.require(
                    message,
                    !counted.is_empty(),
                    "it is lost: no delivery, dead letter, report or counter",
                );
                unobserved.extend(std::iter::repeat_n((message.number, counted), unexplained));
            }
            delivered_min += if message.is_non_persistent { 0 } else { copies.confirmed as u64 };
            let sent = copies.confirmed + copies.unconfirmed + copies.maybe_sent;
            delivered_max += (sent * (1 + self.repeats(message))) as u64;
        }
        if !(delivered_min..=delivered_max).contains(&counters.delivered) {
            let text = format!(
                "{} deliveries were counted, not {delivered_min} to {delivered_max}",
                counters.delivered
            );
            self.violations.push(Violation { messages: Vec::new(), text });
        }
        self.check_counters(&unobserved, counters);
    }

    /// Checks that the counters cover the unobserved outcomes. By Hall's theorem, they do if each subset of
    /// counters covers all outcomes that only that subset can account for.
    fn check_counters(&mut self, unobserved: &[(usize, CounterSet)], counters: Counters) {
        let values = [
            counters.reports_dropped,
            counters.purged,
            counters.displaced,
            counters.forced,
            counters.expired,
        ];
        for set in (1..=CounterSet::all().bits()).map(CounterSet::from_bits_retain) {
            let total: u64 = CounterSet::all()
                .iter()
                .zip(values)
                .filter(|(one, _)| set.contains(*one))
                .map(|(_, n)| n)
                .sum();
            let covered =
                unobserved.iter().filter(|(_, counted)| !counted.is_empty() && set.contains(*counted));
            let messages: Vec<usize> = covered.map(|(number, _)| *number).collect();
            if messages.len() as u64 > total {
                let text = format!(
                    "{} messages or reports are missing, but {set:?} is only {total}",
                    messages.len()
                );
                return self.violations.push(Violation { messages, text });
            }
        }
    }

    fn check_copies(&mut self, message: &Message) -> CopyCounts {
        let dead_letters = self.events[message.number].iter().filter_map(|event| match event {
            Event::DeadLetter { device, reason } => Some((*device, *reason)),
            _ => None,
        });
        let dead_letters: Vec<_> = dead_letters.collect();
        for (device, reason) in &dead_letters {
            let has_cause = self.has_cause(message, *device, *reason);
            self.require(message, has_cause, format!("it became a dead letter without a cause: {reason}"));
            self.require(
                message,
                !self.defies_rule(message, *reason),
                format!("it became a dead letter against the undelivered rule: {reason}"),
            );
            let set_aside = Event::HopelessSetAside(self.original(message).number);
            let may_be_set_aside =
                self.may_be_set_aside(message) || self.history.iter().any(|entry| entry.event == set_aside);
            self.require(
                message,
                may_be_set_aside || !message.report.contains(ReportOptions::DISCARD_MSG),
                "it became a dead letter despite MQRO_DISCARD_MSG",
            );
        }

        let mut copies = CopyCounts { dead_letters: dead_letters.len(), ..CopyCounts::default() };
        let anonymous = self.count(message, &Event::ReportedDelivered { device: None });
        self.require(message, anonymous == 0, "a delivery report names no device");
        for device in 0..=REMOVED_DEVICE {
            let repeats = self.repeats_at(message, device);
            let stored = self.count(message, &Event::Stored { device });
            let reported = self.count(message, &Event::ReportedDelivered { device: Some(device) });
            self.require(
                message,
                reported <= stored.min(1 + repeats),
                "a delivery report names the wrong device",
            );
            if !message.recipients().contains(&device) {
                self.require(
                    message,
                    self.count(message, &Event::Read { device }) == 0,
                    "it reached the wrong device",
                );
                continue;
            }
            let guarantee = self.delivery_guarantee(device);
            let reasons = dead_letters.iter().filter(|(named, _)| named.is_none_or(|named| named == device));
            let reasons: Vec<Reason> = reasons.map(|(_, reason)| *reason).collect();
            // At QoS 0 the deletion follows the transmission, so a crash can repeat it.
            let may_repeat = guarantee != Guarantee::ExactlyOnce;
            self.require(
                message,
                stored <= 1 + repeats || may_repeat,
                format!("device {device} stored it {stored} times"),
            );
            self.require(message, reasons.len() <= 1 + repeats, "it has several dead letters");
            let is_exclusive =
                stored == 0 || repeats > 0 || reasons.iter().all(|reason| *reason == Reason::OUTCOME_PENDING);
            self.require(message, is_exclusive, "it was both delivered and dead-lettered");
            match (stored, reasons.len()) {
                (0, letters) if self.is_withdrawn(message, device) => {
                    self.require(
                        message,
                        letters == 0 || repeats > 0,
                        "it was both withdrawn and dead-lettered",
                    );
                }
                (0, 0) if guarantee == Guarantee::AtMostOnce => copies.maybe_sent += 1,
                (0, 0) => {
                    // A record can add an obligation, but its absence removes none.
                    let is_recorded = |event: &Event| matches!(event, Event::Recorded { device: Some(to), .. } if *to == device);
                    // A device that no wave has reached is counted, but has no copy that could cause a report.
                    let may_be_unreleased = message.has_waves && self.is_recorded(message, device, "expired");
                    let has_copy = self.has_event(message, is_recorded) && !may_be_unreleased;
                    copies.missing += usize::from(self.is_owed(message, device) || has_copy);
                }
                (0, _) => {}
                _ if self.may_stay_unconfirmed(message, device) => copies.unconfirmed += 1,
                _ => copies.confirmed += 1,
            }
        }
        copies
    }

    /// Checks that no report is unrequested or repeated, and returns how many are missing.
    fn check_reports(&mut self, message: &Message, copies: &CopyCounts) -> usize {
        let CopyCounts { confirmed, unconfirmed, maybe_sent, dead_letters, missing } = *copies;
        // A kept message, or one to the tills, can have one outcome before it has any copy.
        let may_be_held =
            message.is_kept() || self.may_be_cancelled(message) && self.may_follow_due_message(message);
        let unknown = (missing + maybe_sent + unconfirmed)
            .max(usize::from(message.route == Route::ToTills || may_be_held));
        let unknown =
            unknown + if self.may_be_copied_again(message) { message.recipients().len() } else { 0 };
        // A record does not tell a wave's expired copy from a device that no wave has reached.
        let expired =
            message.recipients().filter(|it| message.has_waves && self.is_recorded(message, *it, "expired"));
        let unknown = unknown.max(expired.count());
        let may_expire = self.may_expire(message);
        // A dead letter that expires before it is read causes both an exception and an expiration report.
        let may_fail = self.may_be_refused(message) || self.may_be_displaced(message);
        let retries = self.returns(message);
        let expected = [
            (ReportKind::Arrival, ReportOptions::COA, (confirmed + unconfirmed).min(1), 1 + retries),
            (ReportKind::Delivery, ReportOptions::COD, confirmed, confirmed + unconfirmed),
            (ReportKind::Expiration, ReportOptions::EXPIRATION, 0, if may_expire { unknown } else { 0 }),
            (
                ReportKind::Exception,
                ReportOptions::EXCEPTION,
                dead_letters,
                dead_letters + retries + if may_fail { unknown } else { 0 },
            ),
        ];
        let mut dropped = 0;
        for (kind, option, least, most) in expected {
            let (least, most) = if message.report.contains(option) { (least, most) } else { (0, 0) };
            let most = if kind == ReportKind::Arrival { most } else { most * (1 + self.repeats(message)) };
            let count = self.count(message, &Event::Report(kind));
            self.require(
                message,
                count <= most,
                format!("it has {count} {kind:?} reports, not at most {most}"),
            );
            dropped += least.saturating_sub(count);
        }
        if self.reports_may_be_lost(message) { 0 } else { dropped }
    }

    /// Returns the number of missing copies that no report accounts for.
    fn count_unexplained(&self, message: &Message, copies: &CopyCounts) -> usize {
        let exceptions =
            self.count(message, &Event::Report(ReportKind::Exception)).saturating_sub(copies.dead_letters);
        // An exception report counts as an outcome on its own only if no dead letter is expected, or if the
        // dead letter may have expired.
        let exception_suffices =
            self.may_be_discarded(message) || self.may_be_displaced(message) || self.may_expire(message);
        let reported = self.count(message, &Event::Report(ReportKind::Expiration))
            + if exception_suffices { exceptions } else { 0 };
        // A class message that is deleted before its turn has one outcome for all members, apart from their early copies.
        let has_expired_whole =
            self.count(message, &Event::Recorded { device: None, state: "expired".to_owned() }) > 0;
        let is_uncopied =
            copies.confirmed + copies.unconfirmed + copies.dead_letters == 0 || has_expired_whole;
        (if is_uncopied { copies.missing.min(1) } else { copies.missing }).saturating_sub(reported)
    }

    /// Returns the counters that can account for a missing copy, or `None` if its sender allowed it to be
    /// deleted without a report.
    fn counters_for(&self, message: &Message) -> Option<CounterSet> {
        let requests = |option| message.report.contains(option) && !self.reports_may_be_lost(message);
        let may_expire = self.may_expire(message);
        let may_expire_silently = may_expire && !requests(ReportOptions::EXPIRATION);
        let may_be_discarded = self.may_be_discarded(message);
        if self.may_be_lost_in_restart(message)
            || self.may_be_discarded_as_duplicate(message)
            || message.is_from_operator && self.count(message, &Event::Accepted) == 0
            || may_expire_silently && !self.is_expiry_counted(message)
            || may_be_discarded && !requests(ReportOptions::EXCEPTION)
        {
            return None;
        }
        // A message is discarded only when its exception report is stored, unless it has both of these
        // options.
        let report_is_dispensable =
            message.report.contains(ReportOptions::PASS_DISCARD_AND_EXPIRY | ReportOptions::DISCARD_MSG);
        let may_be_displaced = self.may_be_displaced(message);
        let mut counted = CounterSet::empty();
        counted.set(CounterSet::EXPIRED, may_expire_silently);
        counted.set(
            CounterSet::REPORTS_DROPPED,
            may_expire && !may_expire_silently || may_be_discarded && report_is_dispensable,
        );
        counted.set(CounterSet::PURGED, self.may_be_purged(message));
        counted.set(
            CounterSet::DISPLACED,
            may_be_displaced && (!requests(ReportOptions::EXCEPTION) || report_is_dispensable),
        );
        counted.set(
            CounterSet::FORCED,
            message.recipients().any(|device| self.is_withdrawn_in_doubt(message, device)),
        );
        Some(counted)
    }

    /// Returns `true` if the message met a cause for a dead letter with this reason.
    fn has_cause(&self, message: &Message, device: Option<usize>, reason: Reason) -> bool {
        let has = |feature| self.scenario.has(feature);
        let is_stopped = self.count(message, &Event::StoppedByExit) > 0;
        let life = self.timeline(message).life;
        let is_removed = device == Some(REMOVED_DEVICE)
            && self
                .global
                .iter()
                .any(|entry| entry.event == Event::DeviceRemovalRequested && entry.at <= life.end);
        let is_early_resend = || device == Some(ROAMING_DEVICE) && self.may_be_early_resend(message);

        match reason {
            _ if self.may_be_set_aside_for(message, reason) => true,
            // A message waits at its source while one that an exit emits for it is refused.
            _ if self.may_be_set_aside(message)
                && self.scenario.parts(message).iter().any(|part| self.has_any_cause(part, &[reason])) =>
            {
                true
            }
            Reason::MSG_TOO_BIG_FOR_Q => self.may_never_fit(message),
            // The gateway's size also limits the messages that it keeps.
            Reason::Q_FULL if message.is_kept() && self.may_fill_gateway(message) => true,
            Reason::PROPERTY_TYPE_ERROR => {
                self.expiry_time(message).is_some_and(|at| Some(at) <= message.not_before)
            }
            Reason::Q_FULL => device.is_some_and(|device| {
                self.may_fill_device(message, device) || device < MEMBERS && self.may_fill_class(message)
            }),
            // The fleet and compat rules wait for space.
            Reason::Q_SPACE_NOT_AVAILABLE => {
                (has(DlqRule) || has(CustomRule)) && self.may_fill_gateway(message)
            }
            Reason::PUT_INHIBITED => device.is_some_and(|device| {
                is_removed
                    || self.applied_in(life, &Event::RefuseNewMessages { device }, &Event::Enabled { device })
            }),
            Reason::UNKNOWN_REMOTE_Q_MGR => device == Some(UNKNOWN_DEVICE) || is_removed || is_early_resend(),
            Reason::Q_DELETED => is_removed,
            Reason::UOW_IN_PROGRESS => self.may_overtake_its_first(message),
            // A parked letter is put again with the descriptor that its exit has left.
            Reason::MSG_TYPE_ERROR => {
                message.exit == ExitAction::Invalidate && self.park_releases(message) > 0
            }
            Reason::SEGMENTS_NOT_SUPPORTED => has(GroupsRefused) && message.is_grouped,
            // Resets do not count as deliveries, so a run whose devices crash has the limit as a last resort.
            Reason::OUTCOME_PENDING => {
                self.may_reach_in_doubt_limit(message)
                    || has(PoisonMessages) && matches!(message.reaction, Reaction::Crash | Reaction::Ignore)
            }
            REJECTED => message.reaction == Reaction::Reject,
            // A bad link alone never causes the delivery limit to be reached, and neither does being in
            // flight with a poison message.
            Reason::BACKOUT_THRESHOLD_REACHED => match message.reaction {
                Reaction::Release(times) => times >= RELEASES_MAX,
                reaction => matches!(reaction, Reaction::Crash | Reaction::Ignore),
            },
            STOPPED_BY_MSG_EXIT => is_stopped || is_early_resend() || self.may_exceed_retry_limit(message),
            _ => is_stopped && matches!(message.exit, ExitAction::Fail(_) | ExitAction::Stall(_)),
        }
    }

    /// Returns `true` if the undelivered rule decides a refusal, and never makes this message a dead letter.
    fn defies_rule(&self, message: &Message, reason: Reason) -> bool {
        let Route::ToDevice(device) = message.route else { return false };
        let is_ruled = matches!(reason, Reason::Q_FULL | Reason::PUT_INHIBITED)
            && !message.is_emitted
            && !self.scenario.may_roam(device)
            && !self.may_be_set_aside(message);
        let avoids_letter = self.scenario.has(CompatRule)
            || self.scenario.has(CustomRule) && final_action(message) == UndeliveredAction::Discard;
        is_ruled && avoids_letter
    }

    pub(super) fn may_be_refused_at_source(&self, message: &Message) -> bool {
        let reasons = [
            Reason::Q_FULL,
            Reason::Q_SPACE_NOT_AVAILABLE,
            Reason::PUT_INHIBITED,
            Reason::UNKNOWN_REMOTE_Q_MGR,
            Reason::SEGMENTS_NOT_SUPPORTED,
            Reason::MSG_TOO_BIG_FOR_Q,
            Reason::PROPERTY_TYPE_ERROR,
            STOPPED_BY_MSG_EXIT,
        ];
        self.has_any_cause(message, &reasons)
    }

    pub(super) fn may_be_refused(&self, message: &Message) -> bool {
        let later = [Reason::OUTCOME_PENDING, REJECTED, Reason::BACKOUT_THRESHOLD_REACHED];
        self.may_be_refused_at_source(message) || self.has_any_cause(message, &later)
    }

    fn has_any_cause(&self, message: &Message, reasons: &[Reason]) -> bool {
        message
            .recipients()
            .any(|device| reasons.iter().any(|reason| self.has_cause(message, Some(device), *reason)))
    }

    pub(super) fn may_be_discarded(&self, message: &Message) -> bool {
        let by_rule = self.scenario.has(CustomRule) && final_action(message) == UndeliveredAction::Discard;
        by_rule && self.may_be_refused_at_source(message)
            || message.report.contains(ReportOptions::DISCARD_MSG) && self.may_be_refused(message)
    }

    pub(super) fn may_be_discarded_when_refused(&self, message: &Message) -> bool {
        self.scenario.has(CustomRule) && final_action(message) == UndeliveredAction::Discard
            || message.report.contains(ReportOptions::DISCARD_MSG)
    }

    /// Returns whether a message may be deleted without leaving a trace in the history.
    pub(super) fn may_vanish(&self, message: &Message) -> bool {
        self.may_be_discarded(message) || self.may_expire(message)
    }

    /// Returns `true` if a report may be lost because it inherits its message's expiry or non-persistence.
    fn reports_may_be_lost(&self, message: &Message) -> bool {
        self.may_lose_report_in_restart(message)
            || self.expiry_time(message).is_some()
                && message.report.contains(ReportOptions::PASS_DISCARD_AND_EXPIRY)
    }

    /// Returns `true` if a message can only have expired in a device's queue, where the gateway counts it.
    fn is_expiry_counted(&self, message: &Message) -> bool {
        let timeline = self.timeline(message);
        let is_last = timeline.periods_in(Location::DeviceStore).any(|stay| stay.end == timeline.life.end);
        is_last && !message.is_kept() && (message.recipients().len() == 1 || !self.may_be_refused(message))
    }

    /// Returns `true` if a copy was given up in doubt. Its dead letter shows that, unless the letter had a cause to vanish.
    pub(super) fn may_be_given_up(&self, message: &Message, device: usize) -> bool {
        let letter = Event::DeadLetter { device: Some(device), reason: Reason::OUTCOME_PENDING };
        self.may_reach_in_doubt_limit(message)
            && (self.count(message, &letter) > 0
                || self.may_vanish(message)
                || self.count(message, &Event::LetterSetAside) > 0)
    }

    /// Returns `true` if a copy can have an outcome other than delivery although its device has stored it.
    pub(super) fn may_stay_unconfirmed(&self, message: &Message, device: usize) -> bool {
        let plan = self.scenario.devices[device];
        // Messages in flight are requeued if their session is discarded, or if they switch to another
        // protocol.
        let may_be_requeued = plan.mqtt().is_some_and(|client| client.session != Session::Persistent)
            || plan.has_two_receivers() && self.delivery_guarantee(device) != Guarantee::ExactlyOnce;
        let may_be_deleted_while_queued =
            self.may_expire(message) || self.may_be_purged(message) || self.may_be_displaced(message);
        // With `repeat_expired = false`, a QoS 1 message whose PUBACK was lost is not repeated once it has expired.
        let may_expire_in_flight = self.scenario.has(FirmwareClass)
            && plan.mqtt().is_some_and(|client| client.qos == 1)
            && self.may_expire(message);
        self.guarantee(device) == Guarantee::AtMostOnce
            || may_expire_in_flight
            || self.may_be_given_up(message, device)
            || self.may_be_lost_in_restart(message)
            || may_be_requeued && may_be_deleted_while_queued
            || self.is_withdrawn_in_doubt(message, device)
    }
}
