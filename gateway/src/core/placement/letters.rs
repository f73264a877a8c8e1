//! Takes reports, dead letters and retries to the queue manager that their message came from.

use mq_wire::{Feedback, Mqmd, QMgrName, Reason, ReportOptions};
use mqe::area::Intake;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, ReportMessage, Rights, TransactionalPut, report_message};

use super::Placement;
use super::sharding::member::{send_letter, send_report, send_reroute};
use super::sources::without_alias;
use crate::core::undelivered::letter::{DeadLetter, share_data, to_mq_even_if_expired};
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::core::unit::reports::{RequestedReport, entry_reporter, reporter};
use crate::refusal::RefusedBy;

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
    body: &'a bytes::Bytes,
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
        let (reason, (queue, q_mgr)) = self.dead_letter_header(source, &entry, reason);
        let reporter = entry_reporter(&entry);
        let OutboxEntry { message, device, .. } = entry;
        let (md, body) = to_mq_even_if_expired(&message, unit.turn.now.wall_ms);
        let outcome = if md.report.contains(ReportOptions::DISCARD_MSG) {
            LocalOutcome::Discarded
        } else {
            let file = message.file.clone();
            let letter =
                DeadLetter { reason, queue, q_mgr, md: md.clone(), body: body.clone(), file, explanation };
            match unit.put_dead_letter_only(letter) {
                Ok(()) => LocalOutcome::DeadLettered,
                Err(refused) => {
                    let detail = format!("{queue} at {q_mgr}: {reason}; the dead-letter queue: {refused}");
                    self.park_under_gateway_name(message.with_via(queue, q_mgr), &detail, unit)?
                }
            }
        };

        // Put the report last, because there is nothing to report if the entry has to stay.
        let failed = FailedPut { device, reporter, md: &md, body: &body };
        self.report_exception(source, failed, Feedback(reason.0), unit)?;
        Ok(outcome)
    }

    /// Parks a message under the gateway's own name, like a source's message that matches no device.
    pub(super) fn park_under_gateway_name(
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
        let ReportMessage { queue, q_mgr, md, body } = report;
        let message = DeviceMessage::from_mq(queue, local_q_mgr, &md, body, unit.turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Report, device, q_mgr, message };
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
        let Some(source) = self.source_for(&origin, unit.stores) else {
            return Ok(unit.report(reporter, report));
        };
        let report = report.build(reporter.unwrap_or(origin), unit.turn);
        let Some(ReportMessage { queue, q_mgr, md, body }) = report else { return Ok(None) };
        let message = DeviceMessage::from_mq(queue, origin, &md, body, unit.turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Report, device: device.copied(), q_mgr, message };
        unit.add_outbox_entry(&source, device, &entry).map(|_| None)
    }

    /// Retries a message that matched no device, by putting it to its original destination.
    ///
    /// The put goes to the queue manager that the message came from or was addressed to, so the message
    /// passes through the transmission queue and the exits again. A permanent refusal makes it a dead letter.
    pub(in crate::core) fn retry_put(
        &self,
        device: &DeviceName,
        message: DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        // The message was parked, and its device's slot has moved.
        if self.sharding.is_some() && !self.is_gateway_name(device) {
            send_reroute(*device, &message, None, true, unit);
            return Ok(());
        }

        let (md, body) = to_mq_even_if_expired(&message, unit.turn.now.wall_ms);
        let (queue, q_mgr) = message.address(device);
        share_data(&md, &body, &mut unit.turn.batch);
        let source = self
            .source_for(&message.origin_qmgr, unit.stores)
            .or_else(|| self.source_for(&q_mgr, unit.stores));
        let is_undrained = self.addressing.names.contains(&q_mgr) && !self.addressing.drains_local_queue;
        let source = source.or_else(|| self.addressing.default_source.clone().filter(|_| is_undrained));
        // A pending retry cannot be set aside, so a local queue that inhibits puts must not hold it.
        let is_local = q_mgr == unit.stores.queue_manager.name();
        let outcome = if let Some(source) = source {
            let message = DeviceMessage { queue, ..message.clone() };
            let entry =
                OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: without_alias(q_mgr), message };
            unit.add_outbox_entry(&source, None, &entry).map(drop)
        } else {
            let put = TransactionalPut { queue, q_mgr, md: md.clone(), body: body.clone() };
            unit.put(&gateway_put_identity(Rights::Admin), put, message.file.clone()).map(drop)
        };
        match outcome {
            Err(reason)
                if !RefusedBy::Gateway(reason).is_temporary()
                    || is_local && reason == Reason::PUT_INHIBITED =>
            {
                let letter =
                    DeadLetter { reason, queue, q_mgr, md, body, file: message.file, explanation: None };
                self.put_dead_letter(letter, None, unit)
            }
            outcome => outcome,
        }
    }

    /// Puts a dead letter for an already stored message to the queue manager that the message came from.
    pub(in crate::core) fn dead_letter_to_origin(
        &self,
        device: Option<&DeviceName>,
        origin: QMgrName,
        letter: DeadLetter,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        if self.is_remote_member() {
            send_letter(device.copied(), origin, letter, unit);
            return Ok(());
        }

        let Some(source) = self.source_for(&origin, unit.stores) else {
            return self.put_dead_letter(letter, device.and_then(reporter), unit);
        };
        let DeadLetter { reason, queue, q_mgr, md, body, file, .. } = letter;
        share_data(&md, &body, &mut unit.turn.batch);

        let message = DeviceMessage::from_mq(queue, origin, &md, body, unit.turn.now.wall_ms);
        let message = message.with_via(queue, q_mgr).with_file(file);
        let entry = OutboxEntry {
            kind: EntryKind::DeadLetter(reason),
            device: device.copied(),
            q_mgr: QMgrName::BLANK,
            message,
        };
        unit.add_outbox_entry(&source, device, &entry).map(drop)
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
        if letter.md.report.contains(ReportOptions::DISCARD_MSG) {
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
