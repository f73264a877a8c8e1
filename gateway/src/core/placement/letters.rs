//! Takes reports, dead letters and retries to the queue manager that their message came from.

use bytes::Bytes;
use mq_wire::{Feedback, Mqmd, QMgrName, QName, Reason, ReportOptions};
use mqe::area::Intake;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::Stage;
use qmgr::{ReportKind, Rights, RouteOutcome, TransactionalPut, report_message};

use super::Placement;
use super::claims::Stay;
use super::resends::{Route, admit_resend};
use super::sharding::member::{send_letter, send_report, send_reroute};
use super::sources::{default_source_alias, without_alias};
use super::transit::as_checked_here;
use crate::core::undelivered::letter::{DeadLetter, share_data};
use crate::core::undelivered::policy::{Cause, Custody, Fallbacks, RefusalSource, Verdict};
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::core::unit::reports::{RequestedReport, entry_reporter, report_entry, reporter};
use crate::core::unit::stores::Stores;
use crate::refusal::{RefusedBy, is_too_long};
use crate::settings::QueueAddress;

/// The local outcome for an outbox entry that could not be put.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalOutcome {
    /// The refusal was reported to the waiting device.
    Refused,
    Discarded,
    DeadLettered,
    Parked,
    /// An operator had already dropped the entry.
    Gone,
}

/// A message that could not be put, and the device that sent it.
struct FailedPut<'a> {
    reporter: Option<QMgrName>,
    device: Option<DeviceName>,
    md: &'a Mqmd,
    body: &'a Bytes,
}

impl Placement {
    pub(in crate::core) fn dispose_locally(
        &self,
        source: &str,
        reason: Reason,
        entry: OutboxEntry,
        explanation: Option<String>,
        unit: &mut Unit<'_>,
    ) -> Result<LocalOutcome, Reason> {
        let letter =
            self.letter_of_entry(source, &entry, reason, unit.turn.now.wall_ms).explained(explanation);
        let failed = FailedPut {
            device: entry.device,
            reporter: entry_reporter(&entry),
            md: &letter.md,
            body: &letter.body,
        };
        let outcome = if letter.is_discarded() {
            LocalOutcome::Discarded
        } else if let Err(refused) = unit.put_dead_letter_only(letter.clone()) {
            self.fall_back(&letter, entry.message, refused, unit)?
        } else {
            LocalOutcome::DeadLettered
        };

        if entry.kind == EntryKind::Put {
            self.free_claims(letter.trail(), unit);
        }
        // Put the report last, because there is nothing to report if the entry has to stay.
        self.report_exception(source, failed, Feedback(letter.reason.0), unit)?;
        Ok(outcome)
    }

    /// Handles a message in the gateway's custody whose dead letter was refused.
    pub(in crate::core) fn fall_back(
        &self,
        letter: &DeadLetter,
        mut message: DeviceMessage,
        refused: Reason,
        unit: &mut Unit<'_>,
    ) -> Result<LocalOutcome, Reason> {
        let cause = Cause::new(RefusedBy::Gateway(refused), RefusalSource::DeadLetterQueue);
        if Fallbacks::default().decide(Custody::Gateway { can_wait: true }, cause) != Verdict::Park {
            return Err(refused);
        }

        let DeadLetter { queue, q_mgr, reason, .. } = *letter;
        let detail = format!("{queue} at {q_mgr}: {reason}; the dead-letter queue: {refused}");
        let mut trail = letter.trail().cloned().unwrap_or_default();
        if queue.is_blank() {
            trail.refusal = Some((reason.0, letter.explanation.clone()));
        }
        set_trail(&mut message, Some(&trail));
        self.park_under_gateway_name(message.with_via(queue, q_mgr), &detail, unit)
    }

    /// Parks a message under the gateway's own name, like a source's message that matches no device.
    pub(in crate::core) fn park_under_gateway_name(
        &self,
        message: DeviceMessage,
        detail: &str,
        unit: &mut Unit<'_>,
    ) -> Result<LocalOutcome, Reason> {
        let gateway_name = self.primary_name();
        let gateway_name = DeviceName::try_from(gateway_name).map_err(|_| Reason::UNKNOWN_REMOTE_Q_MGR)?;
        let stored = self.store_here(gateway_name, &message, Intake::Park, unit);
        // The only report that can be due is that of a message which has already expired.
        if let Some(report) = stored.map_err(|error| error.reason())? {
            self.put_report(None, message.origin_qmgr, &report, unit)?;
        }
        unit.stores.last_park_reason = Some(detail.to_owned());
        Ok(LocalOutcome::Parked)
    }

    /// Puts the exception report that the originator requests, locally or through the outbox, depending on
    /// the reply-to queue manager.
    fn report_exception(
        &self,
        source: &str,
        FailedPut { device, reporter, md, body }: FailedPut<'_>,
        feedback: Feedback,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let now = unit.turn.qmgr_now();
        let local_q_mgr = unit.stores.queue_manager.name();
        let kind = ReportKind::Exception(feedback);
        let reply_to = md.reply_to_q_mgr;
        let is_embedded = reply_to == local_q_mgr && self.source_for(&local_q_mgr, unit.stores).is_none();
        if reply_to.is_blank() || is_embedded || self.addressing.names.contains(&reply_to) {
            let manager = &mut unit.stores.queue_manager;
            let batch = &mut unit.turn.batch;
            if md.report.contains(ReportOptions::DISCARD_MSG) {
                return manager.report_before_discarding(
                    now,
                    reporter,
                    feedback,
                    (md, body),
                    &mut unit.record,
                    batch,
                );
            }
            manager.report_on_behalf(now, reporter, kind, (md, body), &mut unit.record, batch);
            return Ok(());
        }

        let Some(report) = report_message(now, reporter.unwrap_or(local_q_mgr), kind, md, body, md.expiry)
        else {
            return Ok(());
        };
        let entry = report_entry(report, device, local_q_mgr, unit.turn.now.wall_ms);
        unit.add_outbox_entry(source, device.as_ref(), &entry).map(drop)
    }

    /// Puts a requested report to the queue manager that its message came from. Fails if the outbox refuses it, and
    /// returns the reason if the embedded queue manager has no place for it.
    pub(in crate::core) fn put_report(
        &self,
        device: Option<&DeviceName>,
        origin: QMgrName,
        report: &RequestedReport,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Reason>, Reason> {
        if self.is_remote_member() {
            send_report(device.copied(), origin, report, unit);
            return Ok(None);
        }
        let reporter = device.and_then(reporter);
        let origin = self.remote_recipient(origin, report, unit).unwrap_or(origin);
        let Some(source) = self.source_for(&origin, unit.stores) else {
            return Ok(unit.report(reporter, report));
        };
        let Some(report) = report.build(reporter.unwrap_or(origin), unit.turn) else { return Ok(None) };
        let entry = report_entry(report, device.copied(), origin, unit.turn.now.wall_ms);
        unit.add_outbox_entry(&source, device, &entry).map(|_| None)
    }

    /// Returns the queue manager of a source, if the report of a local message is for it and has no other way there. Such a
    /// message is the retry of a letter that had no place at that queue manager.
    pub(in crate::core) fn remote_recipient(
        &self,
        origin: QMgrName,
        report: &RequestedReport,
        unit: &Unit<'_>,
    ) -> Option<QMgrName> {
        let Mqmd { reply_to_q, reply_to_q_mgr, .. } = report.md;
        let manager = &unit.stores.queue_manager;
        let is_remote = self.source_for(&origin, unit.stores).is_none()
            && self.source_for(&reply_to_q_mgr, unit.stores).is_some()
            && manager.explain_route(reply_to_q, reply_to_q_mgr).outcome
                == RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR);
        is_remote.then_some(reply_to_q_mgr)
    }

    /// Puts the exception report of a stored message that the undelivered rule discards. Fails if the report has no place.
    pub(in crate::core) fn report_discard(
        &self,
        device: &DeviceName,
        origin: QMgrName,
        letter: &DeadLetter,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        match self.source_for(&origin, unit.stores) {
            Some(_) => {
                self.put_report(Some(device), origin, &RequestedReport::exception(letter), unit).map(drop)
            }
            None => unit.report_before_discard(letter, reporter(device)),
        }
    }

    /// Retries a message that matched no device, by putting it to its original destination.
    ///
    /// The put goes to the queue manager that the message came from or was addressed to, so the message
    /// passes through the transmission queue and the exits again. A permanent refusal makes it a dead letter.
    pub(in crate::core) fn retry_put(
        &self,
        device: &DeviceName,
        mut message: DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        // The message was parked, and its device's slot has moved.
        if self.sharding.is_some() && !self.is_gateway_name(device) {
            send_reroute(*device, &message, None, true, unit);
            return Ok(());
        }

        let mut trail = trail_of(&message, None);
        let refusal = trail.refusal.take();
        if refusal.is_some() {
            set_trail(&mut message, Some(&trail));
        }

        let (queue, q_mgr) = message.address(device);
        let wall_ms = unit.turn.now.wall_ms;
        let mut letter = DeadLetter::of_message(&message, queue, q_mgr, Reason::NONE, wall_ms);
        if message.via_queue.is_blank() && trail.sender().is_some() {
            // The put has no destination, so an operator must give it one.
            letter.queue = QName::BLANK;
            letter.q_mgr = message.via_qmgr;
            let (reason, explanation) = refusal.unwrap_or((Reason::UNKNOWN_OBJECT_NAME.0, None));
            letter.reason = Reason(reason);
            return self.put_dead_letter(letter.explained(explanation), None, unit);
        }

        let needs_exits = is_unchecked_put(&letter);
        // Nothing checks the keys of a device's put later, unless it returns to this gateway.
        let has_last_check = !needs_exits
            && !self.addressing.names.contains(&q_mgr)
            && !self.is_device(q_mgr, unit.stores)
            && !self.may_be_members_device(&letter, unit);
        let trail = letter.trail().filter(|_| has_last_check).map(as_checked_here).unwrap_or_default();
        let msg_id = message.descriptor.msg_id;
        if let Some(duplicate) = unit.find_duplicate(&trail) {
            unit.discard_and_trace(&duplicate, msg_id);
            return Ok(());
        }

        let first_op = unit.turn.batch.ops().len();
        let is_local = q_mgr == unit.stores.queue_manager.name();
        let is_for_application = !needs_exits && (is_local || self.source_for(&q_mgr, unit.stores).is_some());
        let (md, body) = letter.with_gateway_header((!is_for_application).then_some(&unit.stores.seal));
        share_data(&md, &body, &mut unit.turn.batch);
        let source = self
            .source_for(&message.origin_qmgr, unit.stores)
            .or_else(|| self.source_for(&q_mgr, unit.stores));
        let is_undrained = self.addressing.names.contains(&q_mgr) && !self.addressing.drains_local_queue;
        // An operator's message returns through the default source as if it came from there, so that it keeps its context.
        let sender = letter.trail().and_then(|trail| trail.sender());
        let is_devices_put = sender.is_some();
        let origin =
            if source.is_some() || is_devices_put { message.origin_qmgr } else { default_source_alias() };
        let source = source.or_else(|| self.addressing.default_source.clone().filter(|_| is_undrained));

        let stay = if source.is_some() { Stay::Transit } else { Stay::Put(QueueAddress { queue, q_mgr }) };
        let route = |stores: &Stores| {
            source.clone().map_or_else(|| Route::of_put(queue, q_mgr, stores), Route::Outbox)
        };
        let outcome = if has_last_check && let Err(error) = admit_resend(&message, route, unit) {
            Err(error.reason())
        } else if !needs_exits && let Some(source) = source {
            let mut message =
                DeviceMessage::from_mq(queue, origin, &md, body, wall_ms).with_file(message.file.clone());
            set_trail(&mut message, letter.trail());
            let entry =
                OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: without_alias(q_mgr), message };
            // A blocked put must not hold up the puts of other devices.
            let sender = sender.and_then(|name| DeviceName::new(name).ok());
            unit.add_outbox_entry(&source, sender.as_ref(), &entry).map(drop)
        } else {
            self.put_again_locally(&letter, TransactionalPut { queue, q_mgr, md, body }, unit)
        };
        let Err(reason) = outcome else {
            if has_last_check {
                self.reclaim(&trail, msg_id, unit);
                self.watch_claims(&message, first_op, stay, unit);
            }
            return Ok(());
        };
        // A pending retry cannot be set aside, so a local queue that inhibits puts must not hold it.
        let custody = Custody::Gateway { can_wait: !(is_local && reason == Reason::PUT_INHIBITED) };
        if custody.decide(RefusedBy::Gateway(reason)) == Verdict::Wait {
            return Err(reason);
        }
        letter.reason = reason;
        self.put_dead_letter(letter, None, unit)
    }

    /// Returns whether only a member can resolve a message's address.
    fn may_be_members_device(&self, letter: &DeadLetter, unit: &Unit<'_>) -> bool {
        self.sharding.is_some() && self.unrouted_name(letter.queue, letter.q_mgr, unit.stores).is_some()
    }

    fn put_again_locally(
        &self,
        letter: &DeadLetter,
        with_record: TransactionalPut,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let DeadLetter { queue, q_mgr, .. } = *letter;
        if is_unchecked_put(letter)
            || self.may_be_members_device(letter, unit)
            || self.is_device(q_mgr, unit.stores) && self.should_divert(queue, q_mgr, unit.stores)
        {
            unit.stores.divert_to_redrive_queue(unit.turn);
        }
        let identity = gateway_put_identity(Rights::Admin);
        let put = |put, unit: &mut Unit<'_>| unit.put(&identity, put, letter.file.clone()).map(drop);
        let mut outcome = put(with_record.clone(), unit);
        // A joined message can be longer than the transmission queue that its segments came through.
        if outcome.is_err_and(is_too_long) && self.addressing.names.contains(&q_mgr) {
            unit.stores.divert_to_redrive_queue(unit.turn);
            outcome = put(with_record, unit);
        }
        if outcome.is_err_and(|reason| letter.may_fit_without_record(reason)) {
            outcome = put(
                TransactionalPut { queue, q_mgr, md: letter.md.clone(), body: letter.body.clone() },
                unit,
            );
        }
        unit.stores.queue_manager.divert(None);
        outcome
    }

    /// Puts a dead letter for an already stored message to the queue manager that the message came from.
    pub(in crate::core) fn dead_letter_to_origin(
        &self,
        device: Option<&DeviceName>,
        origin: QMgrName,
        mut letter: DeadLetter,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        if self.is_remote_member() {
            send_letter(device.copied(), origin, letter, unit);
            return Ok(());
        }

        let Some(source) = self.source_for(&origin, unit.stores) else {
            return self.put_dead_letter(letter, device.and_then(reporter), unit);
        };
        letter.set_source(&source);
        share_data(&letter.md, &letter.body, &mut unit.turn.batch);
        let message = letter.to_message(letter.queue, origin, unit.turn.now.wall_ms);
        let entry = OutboxEntry {
            kind: EntryKind::DeadLetter(letter.reason),
            device: device.copied(),
            q_mgr: QMgrName::BLANK,
            message,
        };
        unit.add_outbox_entry(&source, device, &entry).map(drop)
    }

    /// Takes the letter of a refused due message that must not wait, and returns whether it has. A hub does not know who is in
    /// a group, so every device would wait with the message. The letter waits in its place, as a member's would.
    pub(in crate::core) fn take_blocking_letter(
        &self,
        to: DeviceName,
        origin: QMgrName,
        letter: DeadLetter,
        unit: &mut Unit<'_>,
    ) -> bool {
        if self.sharding.is_some() {
            send_letter(Some(to), origin, letter, unit);
        }
        self.sharding.is_some()
    }

    /// Puts a dead letter in a unit, with the exception report if one is requested (MQRO_EXCEPTION). With
    /// MQRO_DISCARD_MSG, only the report is put.
    pub(in crate::core) fn put_dead_letter(
        &self,
        letter: DeadLetter,
        reporter: Option<QMgrName>,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        if self.is_remote_member() {
            let device = reporter.and_then(|device| DeviceName::try_from(device).ok());
            send_letter(device, QMgrName::BLANK, letter, unit);
            return Ok(());
        }
        if letter.is_discarded() {
            return unit.report_before_discard(&letter, reporter);
        }
        let report = RequestedReport::exception(&letter);
        unit.put_dead_letter_only(letter)?;
        // Put the report second: if the dead letter is refused, the message stays and there is nothing to
        // report.
        unit.report(reporter, &report);
        Ok(())
    }
}

fn is_unchecked_put(letter: &DeadLetter) -> bool {
    letter.trail().is_some_and(|trail| trail.stage == Stage::UncheckedPut)
}
