//! Accounts for a refused copy that is discarded in place of becoming a dead letter.
//!
//! A queue's entry does not show MQRO_DISCARD_MSG, so this is known only once the message has been read for its letter. The copy
//! is then reported as discarded, and otherwise stays a refused one: it is a failure in its wave.

use bytes::Bytes;
use mq_wire::{MsgId, Reason, ReportOptions};
use store::Id;

use super::Tracking;
use super::record::{CopyRef, CopyState, DeviceCopy};
use crate::DeviceMessage;
use crate::area::common::{DeviceNumber, PendingReport};
use crate::area::messages::{Messages, TraceEventKind};

impl DeviceCopy {
    /// Returns the outcome of a copy that was not accepted. A discarded one stays a refused one, unlike one that is purged.
    pub(super) fn refused(state: CopyState) -> Self {
        let is_letter_discarded = state == CopyState::Discarded;
        let state = if is_letter_discarded { CopyState::DeadLettered } else { state };
        Self { state, is_letter_discarded, ..Self::default() }
    }

    pub(super) fn reported_state(self) -> CopyState {
        match self.state {
            CopyState::DeadLettered if self.is_letter_discarded => CopyState::Discarded,
            _ if self.is_needed_spare => CopyState::Replaced,
            state => state,
        }
    }
}

impl Tracking {
    /// Returns the copy of a message that has ended. That of a group's original is the last in its record.
    fn ended_copy(&self, id: Id) -> Option<CopyRef> {
        self.records.find(id).or_else(|| {
            let position = self.records.get(id)?.totals.next_position.checked_sub(1)?;
            Some(CopyRef { record: id, position })
        })
    }

    /// Has a summary checked again, which may have waited for this message's letter.
    pub(crate) fn on_letter_sent(&mut self, id: Id) {
        if let Some(record) = self.ended_copy(id).and_then(|at| self.records.get(at.record)) {
            self.requests.on_record_changed(record.msg_id);
        }
    }
}

impl Messages {
    pub(crate) fn record_discarded_letter(&mut self, number: DeviceNumber, id: Id, reason: Reason) {
        // Without a reason, the event would say that an exit has discarded the message.
        let reason = TraceEventKind::reason(reason).or(TraceEventKind::reason(Reason::UNEXPECTED_ERROR));
        // Each attempt to put its report would repeat the event.
        if !self.reports.is_delayed(id) {
            self.history.record(number, id, TraceEventKind::Discarded(reason));
        }
        if let Some(at) = self.tracking.ended_copy(id) {
            self.tracking.records.update(at, |copy| copy.is_letter_discarded = true);
        }
    }

    /// Returns whether the summary for the message with this envelope must wait, because a letter is yet to be discarded.
    pub(super) fn awaits_discard(&self, msg_id: MsgId, envelope: &Bytes) -> bool {
        let records = &self.tracking.records;
        let asks_for_discard = || {
            DeviceMessage::from_envelope(envelope, Bytes::new())
                .is_ok_and(|message| message.descriptor.report.contains(ReportOptions::DISCARD_MSG))
        };
        // The last copy's letter is usually the last to be sent.
        let mut letters =
            records.departed(msg_id, DeviceNumber::NONE..=DeviceNumber(u32::MAX)).rev().peekable();
        letters.peek().is_some()
            && asks_for_discard()
            && letters.any(|(_, at, _)| {
                let id = records.copy(at).map_or(at.record, |(id, _)| id);
                matches!(self.reports.get(id), Some(PendingReport::DeadLetter(_)))
            })
    }
}
