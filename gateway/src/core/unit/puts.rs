//! The writes of a unit to this process's queues, device store and outboxes.

use mq_wire::{Feedback, MsgId, QMgrName, Reason, UserId};
use mqe::DeviceName;
use mqe::outbox::OutboxEntry;
use qmgr::{PutContext, PutIdentity, Rights, TransactionalPut};
use store::{BodyFile, Id};

use super::Unit;
use super::reports::RequestedReport;
use crate::core::undelivered::letter::{APPL_NAME, DeadLetter, dead_letter_message, share_data};

impl Unit<'_> {
    /// Puts a message to the embedded queue manager, and returns its MsgId.
    pub(in crate::core) fn put(
        &mut self,
        putter: &PutIdentity,
        put: TransactionalPut,
        file: Option<BodyFile>,
    ) -> Result<MsgId, Reason> {
        let Self { stores, record, turn, .. } = self;
        let put = stores.queue_manager.put_in_unit_with_file(
            turn.qmgr_now(),
            putter,
            put,
            file,
            record,
            &mut turn.batch,
        )?;
        Ok(put.md.msg_id)
    }

    /// Puts a report to the embedded queue manager, if its message requests it. Returns the reason if it was dropped.
    pub(in crate::core) fn report(
        &mut self,
        reporter: Option<QMgrName>,
        report: &RequestedReport,
    ) -> Option<Reason> {
        let Self { stores, record, turn, .. } = self;
        let message = (&report.md, &report.data);
        stores.queue_manager.report_on_behalf(
            turn.qmgr_now(),
            reporter,
            report.kind,
            message,
            record,
            &mut turn.batch,
        )
    }

    /// Puts a report to the queue manager `origin`, whose batch this unit transfers.
    pub(in crate::core) fn report_at_source(
        &mut self,
        reporter: Option<QMgrName>,
        origin: QMgrName,
        report: &RequestedReport,
    ) {
        match &mut self.remote_reports {
            Some(reports) => reports.extend(report.build(reporter.unwrap_or(origin), self.turn)),
            None => _ = self.report(reporter, report),
        }
    }

    /// Adds an entry to an outbox, as part of a unit.
    pub(in crate::core) fn add_outbox_entry(
        &mut self,
        source: &str,
        device: Option<&DeviceName>,
        entry: &OutboxEntry,
    ) -> Result<Id, Reason> {
        let result = self.stores.outbox.put(source, device, entry, self.id, &mut self.turn.batch);
        result.map_err(|error| {
            tracing::warn!(%error, "cannot add a message to the outbox");
            self.stores.outbox_reason(&error, source, device.is_some(), entry)
        })
    }

    /// Puts the exception report that a message requests, so that this transaction may discard the message.
    pub(in crate::core) fn report_before_discard(
        &mut self,
        letter: &DeadLetter,
        reporter: Option<QMgrName>,
    ) -> Result<(), Reason> {
        let now = self.turn.qmgr_now();
        let feedback = Feedback(letter.reason.0);
        self.stores.queue_manager.report_before_discarding(
            now,
            reporter,
            feedback,
            (&letter.md, &letter.body),
            &mut self.record,
            &mut self.turn.batch,
        )
    }

    /// Puts a dead letter without a report. It keeps the originator's descriptor and context, except for the
    /// format and coding.
    pub(in crate::core) fn put_dead_letter_only(&mut self, letter: DeadLetter) -> Result<(), Reason> {
        let Some(queue) = self.stores.queue_manager.dead_letter_queue() else {
            return Err(Reason::UNKNOWN_OBJECT_NAME);
        };
        share_data(&letter.md, &letter.body, &mut self.turn.batch);
        let seal = std::sync::Arc::clone(&self.stores.seal);
        let mut put = |seal| {
            let (md, body) = dead_letter_message(&letter, seal, self.turn.now.wall_ms);
            let length = body.len();
            let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
            let outcome = self.put(&gateway_put_identity(Rights::Admin), put, letter.file.clone()).map(drop);
            self.stores.record_dead_letter(length, outcome);
            outcome
        };
        match put(Some(&*seal)) {
            Err(reason) if letter.may_fit_without_record(reason) => put(None),
            outcome => outcome,
        }
    }
}

/// Returns the identity for the gateway's own puts, which keep the originator's context.
pub(in crate::core) fn gateway_put_identity(rights: Rights) -> PutIdentity {
    PutIdentity {
        user: UserId::BLANK,
        appl_name: mq_wire::ApplName::truncated(APPL_NAME),
        appl_type: mq_wire::ApplType::UNIX,
        rights,
        context: PutContext::SetAll,
    }
}
