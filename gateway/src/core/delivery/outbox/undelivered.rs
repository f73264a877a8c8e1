//! Handles outbox messages that the remote queue manager can never accept, even as dead letters: those that
//! exceed the channel's length limit, and any undeliverable message if it has no dead-letter queue. They are
//! resolved locally so that they do not block later messages (exactly-once.md#device-to-mq):
//!
//! ```text
//!  the device awaits the result ──> refused, with the reason
//!  otherwise ──> discarded, if its report options allow
//!            ──> embedded dead-letter queue ──refused──> parked under the gateway's name ──full──> waits
//! ```

use mq_wire::{Feedback, Mqmd, QMgrName, QName, Reason, ReportOptions};
use mqe::area::Intake;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, ReportMessage, report_message};
use store::{Commit, Id};

use super::super::reports::to_mq_even_if_expired;
use crate::core::command::DeadLetter;
use crate::core::event_loop::{Core, Turn};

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

impl Core {
    /// Resolves an entry that can never be put because of `reason`. An error is the reason why the entry must
    /// stay in the outbox.
    pub(super) fn resolve_undelivered_entry(
        &mut self,
        source: &str,
        id: Id,
        reason: Reason,
        entry: OutboxEntry,
        turn: &mut Turn,
    ) -> Result<LocalOutcome, Reason> {
        if !self.outbox.has(id) {
            return Ok(LocalOutcome::Gone);
        }
        if self.area.is_awaited(id) {
            self.refuse_entry(source, id, reason, turn);
            return Ok(LocalOutcome::Refused);
        }
        self.complete_locally(source, id, reason, entry, None, turn)
    }

    /// Makes a dead letter of an entry that has not been put, even if its sender allows it to be discarded. A device
    /// that waits for the entry learns that its put was accepted.
    pub(crate) fn set_aside_entry(
        &mut self,
        source: &str,
        id: Id,
        reason: Reason,
        mut entry: OutboxEntry,
        explanation: String,
        turn: &mut Turn,
    ) -> Result<LocalOutcome, Reason> {
        if !self.outbox.has(id) {
            return Ok(LocalOutcome::Gone);
        }
        entry.message.descriptor.report.remove(ReportOptions::DISCARD_MSG);
        self.complete_locally(source, id, reason, entry, Some(explanation), turn)
    }

    /// Lets the outbox task try an entry now, instead of after its delay.
    pub(crate) fn retry_outbox_entry(&mut self, source: String, id: Id, turn: &Turn) {
        self.outbox.end_delay(turn.mqe_now(), &source, id);
        self.wake_outboxes([source].into());
    }

    fn complete_locally(
        &mut self,
        source: &str,
        id: Id,
        reason: Reason,
        entry: OutboxEntry,
        explanation: Option<String>,
        turn: &mut Turn,
    ) -> Result<LocalOutcome, Reason> {
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        match self.dispose_locally(source, reason, entry, explanation, &mut commit, turn) {
            Ok(outcome) => {
                self.outbox.remove(source, id, &mut commit);
                self.drop_held_state(id, &mut commit, turn.now.wall_ms);
                self.complete_puts(&[id], None, &mut commit, turn);
                self.commit_unit(commit, turn);
                Ok(outcome)
            }
            Err(reason) => {
                self.back_out_unit(unit, turn);
                Err(reason)
            }
        }
    }

    /// Deletes an entry that was not put, and sends the refusal to its device if that is waiting.
    pub(in crate::core) fn refuse_entry(&mut self, source: &str, id: Id, reason: Reason, turn: &mut Turn) {
        let mut commit = Commit::default();
        self.outbox.remove(source, id, &mut commit);
        self.complete_puts(&[id], Some(reason), &mut commit, turn);
        turn.batch.commit(commit);
    }

    fn dispose_locally(
        &mut self,
        source: &str,
        reason: Reason,
        entry: OutboxEntry,
        explanation: Option<String>,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<LocalOutcome, Reason> {
        let (reason, (queue, q_mgr)) = self.targets.dead_letter_header(source, &entry, reason);
        let reporter = crate::core::entry_reporter(&entry);
        let OutboxEntry { message, device, .. } = entry;
        let (md, body) = to_mq_even_if_expired(&message, turn.now.wall_ms);
        let outcome = if md.report.contains(ReportOptions::DISCARD_MSG) {
            LocalOutcome::Discarded
        } else {
            let file = message.file.clone();
            let letter =
                DeadLetter { reason, queue, q_mgr, md: md.clone(), body: body.clone(), file, explanation };
            match self.put_dead_letter_only(letter, commit, turn) {
                Ok(()) => LocalOutcome::DeadLettered,
                Err(refused) => {
                    let detail = format!("{queue} at {q_mgr}: {reason}; the dead-letter queue: {refused}");
                    self.park_under_gateway_name(message.with_via(queue, q_mgr), &detail, commit, turn)?
                }
            }
        };
        // Put the report last, because there is nothing to report if the entry has to stay.
        let failed = FailedPut { device, reporter, md: &md, body: &body };
        self.report_exception(source, failed, Feedback(reason.0), commit, turn)?;
        Ok(outcome)
    }

    /// Parks a message under the gateway's own name, like a source's message that matches no device.
    pub(in crate::core) fn park_under_gateway_name(
        &mut self,
        message: DeviceMessage,
        detail: &str,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<LocalOutcome, Reason> {
        let unit = commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?;
        let gateway_name = self.context.primary_name();
        let gateway_name = DeviceName::try_from(gateway_name).map_err(|_| Reason::UNKNOWN_REMOTE_Q_MGR)?;
        let stored = self.store_here(gateway_name, &message, Intake::Park, unit, turn);
        // The only report that can be due is that of a message which has already expired.
        if let Some((kind, md, data)) = stored.map_err(|error| error.reason())? {
            self.put_report(None, message.origin_qmgr, kind, (&md, &data), commit, turn)?;
        }
        self.process.last_park_reason = Some(detail.to_owned());
        Ok(LocalOutcome::Parked)
    }

    /// Puts the exception report that the originator requests, locally or through the outbox, depending on
    /// the reply-to queue manager.
    fn report_exception(
        &mut self,
        source: &str,
        FailedPut { device, reporter, md, body }: FailedPut<'_>,
        feedback: Feedback,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let now = turn.qmgr_now();
        let local_q_mgr = self.queue_manager.name();
        let kind = ReportKind::Exception(feedback);
        let reply_to = md.reply_to_q_mgr;
        let is_embedded = reply_to == local_q_mgr && self.source_for(&local_q_mgr).is_none();
        if reply_to.is_blank() || is_embedded || self.context.names.contains(&reply_to) {
            let manager = &mut self.queue_manager;
            let batch = &mut turn.batch;
            if md.report.contains(ReportOptions::DISCARD_MSG) {
                return manager.report_before_discarding(now, reporter, feedback, (md, body), commit, batch);
            }
            manager.report_on_behalf(now, reporter, kind, (md, body), commit, batch);
            return Ok(());
        }
        let unit = commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?;
        let Some(report) = report_message(now, reporter.unwrap_or(local_q_mgr), kind, md, body, md.expiry)
        else {
            return Ok(());
        };
        let ReportMessage { queue, q_mgr, md, body } = report;
        let message = DeviceMessage::from_mq(queue, local_q_mgr, &md, body, turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Report, device, q_mgr, message };
        self.add_outbox_entry(source, device.as_ref(), &entry, unit, turn).map(drop)
    }
}

impl super::OutboxTargets {
    /// Returns the reason and destination that a dead-letter header at the remote queue manager would have
    /// had, for an entry that is refused with `reason`.
    pub(in crate::core) fn dead_letter_header(
        &self,
        source: &str,
        OutboxEntry { kind, q_mgr, message, .. }: &OutboxEntry,
        reason: Reason,
    ) -> (Reason, (QName, QMgrName)) {
        match kind {
            EntryKind::DeadLetter(reason) => (*reason, (message.via_queue, message.via_qmgr)),
            _ if q_mgr.is_blank() => {
                (reason, (message.queue, self.0.get(source).copied().unwrap_or_default()))
            }
            _ => (reason, (message.queue, *q_mgr)),
        }
    }
}
