//! Transfers a batch from a transmission queue to devices in one transaction with one commit record
//! (exactly-once.md#sources).

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Coding, DataDescription, Encoding, Feedback, FormatName, Mqdlh, Mqmd, QMgrName, Reason, ReportOptions,
    UserId, Writer,
};
use mqe::DeviceName;
use mqe::area::{Counter, EnqueueError, Intake, TotalLimits, TraceEventKind, Usage};
use qmgr::{LockOwner, PutContext, PutIdentity, ReportKind, Rights, TransactionalPut};
use store::{Commit, Id, UnitId};

use super::admit::Puts;
use super::dead_letter::keep_shared;
use super::explanation::explanation_header;
use super::tokens::is_reply_token;
use crate::core::command::{
    DeadLetter, Delivery, MessageKey, RefusalSource, RefusedMessage, Transfer, TransferResult,
};
use crate::core::event_loop::{Core, Turn};
use crate::refusal::RefusedBy;

/// The outcome for a transferred message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Disposition {
    Moved,
    Parked,
    DeadLettered,
    Discarded,
}

impl Disposition {
    /// Returns `DeadLettered`, or `Discarded` if the message's report options ask for that.
    pub(in crate::core) fn for_dead_letter(letter: &DeadLetter) -> Self {
        if letter.md.report.contains(ReportOptions::DISCARD_MSG) {
            Self::Discarded
        } else {
            Self::DeadLettered
        }
    }
}

/// The reason why a message was refused.
#[derive(Debug)]
pub(in crate::core) struct Refusal {
    pub(in crate::core) reason: Reason,
    pub(in crate::core) detail: String,
    pub(super) temporary: bool,
    refused_by: RefusalSource,
}

impl Refusal {
    pub(in crate::core) fn from_undelivered(undelivered: &EnqueueError, refused_by: RefusalSource) -> Self {
        let temporary = RefusedBy::DeviceStore(undelivered).is_temporary();
        Self { reason: undelivered.reason(), detail: undelivered.to_string(), temporary, refused_by }
    }

    pub(in crate::core) fn from_reason(reason: Reason, context: &str, refused_by: RefusalSource) -> Self {
        let detail = format!("{context}: {reason}: {}", reason.meaning().unwrap_or("see the reason code"));
        Self { reason, detail, temporary: RefusedBy::Gateway(reason).is_temporary(), refused_by }
    }

    /// Returns the permanent refusal for a message that has no valid destination.
    pub(in crate::core) fn undeliverable(reason: Reason, detail: &str) -> Self {
        Self { reason, detail: detail.to_owned(), temporary: false, refused_by: RefusalSource::Destination }
    }

    pub(in crate::core) fn for_message(self, key: MessageKey) -> RefusedMessage {
        let Self { reason, detail, temporary, refused_by } = self;
        RefusedMessage { key, reason, detail, temporary, refused_by }
    }
}

impl TransferResult {
    pub(in crate::core) fn count(&mut self, disposition: Disposition) {
        match disposition {
            Disposition::Moved => self.moved += 1,
            Disposition::Parked => self.parked += 1,
            Disposition::DeadLettered => self.dead_lettered += 1,
            Disposition::Discarded => self.discarded += 1,
        }
    }
}

/// Returns what these transfers need in the device store.
pub(crate) fn needed_capacity<'a>(transfers: impl IntoIterator<Item = &'a Transfer>) -> Usage {
    transfers.into_iter().fold(Usage::default(), |needed, transfer| match &transfer.delivery {
        Delivery::Device { message, .. } | Delivery::Park { message, .. } => needed.with_message(message),
        Delivery::Queue { message } if is_reply_token(&message.queue) => needed.with_message(message),
        _ => needed,
    })
}

impl Core {
    pub(crate) fn total_limits(&self) -> TotalLimits {
        self.area.total_limits()
    }

    pub(crate) fn has_room(&self, needed: Usage) -> bool {
        self.area.has_room(needed)
    }

    /// Transfers locked messages in order, up to the first that is refused. That message and all later ones
    /// stay locked, because nothing may overtake a message whose outcome is undecided.
    ///
    /// A message for which exits emitted others is transferred by a call of its own, which keeps the turn short.
    pub(in crate::core) fn transfer(
        &mut self,
        lock_owner: LockOwner,
        mut deliveries: VecDeque<Transfer>,
        turn: &mut Turn,
    ) -> TransferResult {
        let has_emitted =
            |deliveries: &VecDeque<Transfer>| deliveries.get(1).is_some_and(|next| next.key.part > 0);
        if has_emitted(&deliveries) {
            return self.transfer_with_emitted(lock_owner, deliveries, turn);
        }
        let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        while !has_emitted(&deliveries)
            && let Some(transfer) = deliveries.front()
        {
            let id = Id::from_u64(transfer.key.id);
            // Skip a message that has lost its lock: an application may have retrieved it, so it would be
            // duplicated.
            let is_locked = self.queue_manager.is_locked(lock_owner, id);
            if is_locked && self.has_outdated_state(transfer, Some(unit), turn) {
                result.outdated = Some(transfer.key);
                break;
            }
            if is_locked {
                match self.deliver(transfer, Intake::Deliver, unit, Puts::Local(&mut commit), turn) {
                    Ok(disposition) => {
                        result.count(disposition);
                        self.trace_undelivered(transfer, disposition);
                        self.queue_manager.take_locked(lock_owner, &[id], &mut commit);
                    }
                    Err(refusal) => {
                        result.refused.push(refusal.for_message(transfer.key));
                        break;
                    }
                }
            }
            deliveries.pop_front();
        }
        self.commit_unit(commit, turn);
        TransferResult { remaining: deliveries, ..result }
    }

    /// Transfers the first message with those that exits emitted for it. If any is refused, none is transferred.
    fn transfer_with_emitted(
        &mut self,
        lock_owner: LockOwner,
        mut deliveries: VecDeque<Transfer>,
        turn: &mut Turn,
    ) -> TransferResult {
        let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
        let first = deliveries[0].key.id;
        let id = Id::from_u64(first);
        let count = deliveries.iter().take_while(|it| it.key.id == first).count();
        if self.queue_manager.is_locked(lock_owner, id) {
            if self.has_outdated_state(&deliveries[0], None, turn) {
                return TransferResult { outdated: Some(deliveries[0].key), remaining: deliveries, ..result };
            }
            let unit = turn.batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            let mut dispositions = Vec::new();
            for transfer in deliveries.range(..count) {
                match self.deliver(transfer, Intake::Deliver, unit, Puts::Local(&mut commit), turn) {
                    Ok(disposition) => dispositions.push(disposition),
                    Err(refusal) => result.refused.push(refusal.for_message(transfer.key)),
                }
            }
            if !result.refused.is_empty() {
                self.back_out_unit(unit, turn);
                return TransferResult { remaining: deliveries, ..result };
            }
            for (transfer, disposition) in deliveries.iter().zip(dispositions) {
                result.count(disposition);
                self.trace_undelivered(transfer, disposition);
            }
            self.queue_manager.take_locked(lock_owner, &[id], &mut commit);
            self.commit_unit(commit, turn);
        }
        deliveries.drain(..count);
        TransferResult { remaining: deliveries, ..result }
    }

    /// Returns whether the exits must run again before a message can be the next in `unit`.
    pub(in crate::core) fn has_outdated_state(
        &self,
        transfer: &Transfer,
        unit: Option<UnitId>,
        turn: &Turn,
    ) -> bool {
        !self.exit_state.is_current(transfer.state.as_deref(), unit, turn.now.wall_ms)
    }

    /// Records a dead-lettered or discarded message in the message history.
    pub(in crate::core) fn trace_undelivered(&mut self, transfer: &Transfer, disposition: Disposition) {
        let reason = match transfer.delivery {
            Delivery::DeadLetter(reason) | Delivery::Discard(reason) => reason,
            Delivery::DiscardedByExit => Reason::NONE,
            _ => return,
        };
        let event = match disposition {
            Disposition::DeadLettered => {
                TraceEventKind::Ended(Counter::DeadLettered, TraceEventKind::reason(reason))
            }
            _ if matches!(transfer.delivery, Delivery::DiscardedByExit) => TraceEventKind::Discarded(None),
            // An exit's own reason code may not fit an event.
            _ => TraceEventKind::Discarded(
                TraceEventKind::reason(reason).or(TraceEventKind::reason(mqe_exits::STOPPED_BY_MSG_EXIT)),
            ),
        };
        let msg_id = crate::core::dead_letter(&transfer.original, None, reason).md.msg_id;
        match transfer.reporter.and_then(|device| DeviceName::try_from(device).ok()) {
            Some(device) => self.area.note_undelivered_to(&device, &msg_id, event),
            None => self.area.note_undelivered(&msg_id, event),
        }
    }

    /// Commits a unit, and notifies the queue manager, the device store and the outbox.
    pub(in crate::core) fn commit_unit(&mut self, mut commit: Commit, turn: &mut Turn) {
        let Some(unit) = commit.unit else { return };
        self.seal_unit(unit, &mut commit, turn);
        if commit.kills.is_empty() && commit.changes.is_empty() {
            // The unit has no message records either, because each message adds a deletion or a change.
            return;
        }
        self.commit_sealed_unit(unit, commit, turn);
    }

    /// Adds the changes that a unit has collected to its commit, which must follow at once.
    pub(in crate::core) fn seal_unit(&mut self, unit: UnitId, commit: &mut Commit, turn: &Turn) {
        self.area.seal_unit(turn.mqe_now(), unit, commit);
        self.exit_state.commit_unit(unit, commit, turn.now.wall_ms);
    }

    /// Like [`Self::commit_unit`], for a unit that is sealed and known not to be empty.
    pub(in crate::core) fn commit_sealed_unit(&mut self, unit: UnitId, commit: Commit, turn: &mut Turn) {
        turn.batch.commit(commit);
        self.queue_manager.on_commit(turn.qmgr_now(), unit, &mut turn.batch, &mut turn.mq_effects);
        self.area.on_commit(turn.mqe_now(), unit, &mut turn.batch, &mut turn.area_effects);
        self.sharding.iter_mut().for_each(|sharding| sharding.on_unit_ended(unit, true));
        let touched = self.outbox.on_commit(unit);
        self.wake_outboxes(touched);
    }

    /// Puts a dead letter in a unit, with the exception report if one is requested (MQRO_EXCEPTION). With
    /// MQRO_DISCARD_MSG, only the report is put.
    pub(in crate::core) fn put_dead_letter(
        &mut self,
        letter: DeadLetter,
        reporter: Option<QMgrName>,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        if let Some(unit) = commit.unit.filter(|_| self.is_remote_member()) {
            let device = reporter.and_then(|device| DeviceName::try_from(device).ok());
            self.send_letter(device, QMgrName::BLANK, letter, unit, turn);
            return Ok(());
        }
        if letter.md.report.contains(ReportOptions::DISCARD_MSG) {
            return self.report_before_discard(&letter, reporter, commit, turn);
        }
        let md = letter.md.clone();
        let body = letter.body.clone();
        let feedback = Feedback(letter.reason.0);
        self.put_dead_letter_only(letter, commit, turn)?;
        // Put the report second: if the dead letter is refused, the message stays and there is nothing to
        // report.
        let now = turn.qmgr_now();
        let kind = ReportKind::Exception(feedback);
        self.queue_manager.report_on_behalf(now, reporter, kind, (&md, &body), commit, &mut turn.batch);
        Ok(())
    }

    /// Puts the exception report that a message requests, so that this transaction may discard the message.
    pub(super) fn report_before_discard(
        &mut self,
        letter: &DeadLetter,
        reporter: Option<QMgrName>,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let now = turn.qmgr_now();
        let feedback = Feedback(letter.reason.0);
        self.queue_manager.report_before_discarding(
            now,
            reporter,
            feedback,
            (&letter.md, &letter.body),
            commit,
            &mut turn.batch,
        )
    }

    /// Puts a dead letter without a report, and records for `status` whether the dead-letter queue accepted
    /// it.
    pub(in crate::core) fn put_dead_letter_only(
        &mut self,
        letter: DeadLetter,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let outcome = self.try_dead_letter(letter, commit, turn);
        self.dead_letter_refusal = outcome.err();
        outcome
    }

    /// Builds and puts the dead letter. It keeps the originator's descriptor and context, except for the
    /// format and coding.
    fn try_dead_letter(
        &mut self,
        letter: DeadLetter,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let Some(queue) = self.queue_manager.dead_letter_queue() else {
            return Err(Reason::UNKNOWN_OBJECT_NAME);
        };
        keep_shared(&letter.md, &letter.body, &mut turn.batch);
        let (md, body) = dead_letter_message(&letter, turn.now.wall_ms);
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
        let file = letter.file;
        let now = turn.qmgr_now();
        let putter = gateway_put_identity(Rights::Admin);
        let put = self.queue_manager.put_in_unit_with_file(now, &putter, put, file, commit, &mut turn.batch);
        put.map(|_| ())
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

/// Returns the descriptor and data of a dead letter: the original message with an MQDLH prepended, and the
/// format and coding set to match.
pub(crate) fn dead_letter_message(letter: &DeadLetter, wall_ms: u64) -> (Mqmd, Bytes) {
    dead_letter_message_with_appl_name(APPL_NAME, letter, wall_ms)
}

/// Like [`dead_letter_message`], with `appl_name` as the putting application.
pub(crate) fn dead_letter_message_with_appl_name(
    appl_name: &str,
    letter: &DeadLetter,
    wall_ms: u64,
) -> (Mqmd, Bytes) {
    let DeadLetter { reason, queue, q_mgr, md, body, .. } = letter;
    let (put_date, put_time) = qmgr::put_date_time(wall_ms);
    let (DataDescription { format, encoding, ccsid }, explanation) =
        explanation_header(letter.explanation.as_deref(), DataDescription::from_md(md));
    let header = Mqdlh {
        reason: *reason,
        dest_q_name: *queue,
        dest_q_mgr_name: *q_mgr,
        encoding,
        ccsid,
        format,
        put_appl_type: mq_wire::ApplType::UNIX,
        put_appl_name: mq_wire::ApplName::truncated(appl_name),
        put_date,
        put_time,
        ..Mqdlh::default()
    };
    let format = FormatName::DEAD_LETTER_HEADER;
    let mut bytes = BytesMut::with_capacity(Mqdlh::length(1) + explanation.len() + body.len());
    header.encode(&mut Writer::new(&mut bytes, Coding::NATIVE));
    bytes.extend_from_slice(&explanation);
    bytes.extend_from_slice(body);
    (Mqmd { format, encoding: Encoding::NATIVE, ccsid: Coding::NATIVE.ccsid, ..md.clone() }, bytes.freeze())
}

/// The putting application's name in dead letters and reports.
pub(crate) const APPL_NAME: &str = "mqe-gateway";
