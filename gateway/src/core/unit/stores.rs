//! The state that a unit changes.

use std::sync::Arc;

use mq_wire::{MsgId, Reason};
use mqe::DeviceName;
use mqe::area::{Area, CopyState, Counter, EnqueueError, Intake, TraceEventKind};
use mqe::outbox::{Outbox, OutboxEntry, OutboxError};
use qmgr::QueueManager;
use store::{Commit, Id, UnitId};

use super::dropped_reports::DroppedReports;
use super::parts::PartialGroups;
use super::readers::OutboxReaders;
use super::tokens::ReplyTokens;
use crate::core::exit_state::{ExitState, Holder, StateUse, WatchedMessages};
use crate::core::incidents::IncidentKind;
use crate::core::messages::{Delivery, Disposition, Refusal, Transfer};
use crate::core::segments::SegmentStore;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::{DeadLetter, dead_letter};
use crate::core::undelivered::policy::RefusalSource;
use crate::core::undelivered::seal::Seal;

/// The state machines that share the journal.
#[derive(Debug)]
pub(crate) struct Stores {
    pub(crate) queue_manager: QueueManager,
    pub(in crate::core) area: Area,
    pub(in crate::core) outbox: Outbox,
    pub(in crate::core) exit_state: ExitState,
    pub(in crate::core) watched: WatchedMessages,
    pub(in crate::core) segments: SegmentStore,
    pub(in crate::core) partial_groups: PartialGroups,
    /// The incidents of the current turn.
    pub(in crate::core) incidents: Vec<(IncidentKind, String)>,
    pub(in crate::core) tokens: ReplyTokens,
    pub(in crate::core) readers: OutboxReaders,
    pub(in crate::core) seal: Arc<Seal>,
    pub(in crate::core) dropped_reports: DroppedReports,
    /// `None` if the dead-letter queue accepted the last letter.
    pub(in crate::core) dead_letter_refusal: Option<LetterRefusal>,
    /// Why the last message was parked under the gateway's own name.
    pub(in crate::core) last_park_reason: Option<String>,
}

/// A refusal by the dead-letter queue.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct LetterRefusal {
    reason: Reason,
    /// The letter's length, if the queue's state explains the refusal. Otherwise only the next letter can show that it is over.
    length: Option<usize>,
}

impl Stores {
    #[cfg(test)]
    pub(crate) fn area(&self) -> &Area {
        &self.area
    }

    /// Records for `status` how the dead-letter queue has responded to a letter.
    pub(super) fn record_dead_letter(&mut self, length: usize, outcome: Result<(), Reason>) {
        self.dead_letter_refusal = outcome.err().map(|reason| LetterRefusal {
            reason,
            length: self.predict_dead_letter(length).is_err().then_some(length),
        });
    }

    /// Returns why the dead-letter queue would still refuse the last letter.
    pub(in crate::core) fn lasting_dead_letter_refusal(&self) -> Option<Reason> {
        let LetterRefusal { reason, length } = self.dead_letter_refusal?;
        length.map_or(Some(reason), |length| self.predict_dead_letter(length).err())
    }

    fn predict_dead_letter(&self, length: usize) -> Result<(), Reason> {
        let queue = self.queue_manager.dead_letter_queue().ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        self.queue_manager.predict_put(queue, length)
    }

    pub(in crate::core) fn refusal_by_store(
        &self,
        error: &EnqueueError,
        device: DeviceName,
        intake: Intake,
    ) -> Refusal {
        let source = if intake == Intake::Park { RefusalSource::Park } else { RefusalSource::Destination };
        let mut refusal = Refusal::from_undelivered(error, source);
        // A name that may enrol itself is unknown only until the enrolment rate limit admits it.
        refusal.temporary |= matches!(error, EnqueueError::ParkFull { .. }) && self.area.may_enrol(&device);
        refusal
    }

    /// Returns the outbox entries that a source's queue manager may have: those of the last batch, or those from a backup.
    pub(crate) fn puts_in_doubt(&self, source: &str) -> Vec<Id> {
        let restored = Vec::from_iter(self.outbox.restored(source));
        if restored.is_empty() { self.outbox.state(source).in_flight } else { restored }
    }

    pub(in crate::core) fn outbox_reason(
        &self,
        error: &OutboxError,
        source: &str,
        is_from_device: bool,
        entry: &OutboxEntry,
    ) -> Reason {
        match error {
            OutboxError::Full { .. } if is_from_device && self.outbox.can_never_hold(source, entry, None) => {
                Reason::MSG_TOO_BIG_FOR_Q
            }
            OutboxError::Full { .. } => Reason::Q_FULL,
            OutboxError::NoTarget { .. } => Reason::UNKNOWN_REMOTE_Q_MGR,
        }
    }

    /// Returns whether the exits must run again before a message can be the next in `unit`.
    pub(in crate::core) fn has_outdated_state(
        &self,
        transfer: &Transfer,
        unit: Option<UnitId>,
        turn: &Turn,
    ) -> bool {
        !self.exit_state.is_current(transfer.state.as_deref(), unit, turn.now.wall_ms)
            || transfer.segments.as_ref().is_some_and(|used| !self.segments.is_current(used, unit))
    }

    /// Records in the message history that a message which never entered a queue has this outcome.
    pub(in crate::core) fn trace_refusal(&mut self, to: &DeviceName, letter: &DeadLetter, state: CopyState) {
        let event = refusal_event(letter.reason, state == CopyState::Discarded);
        self.area.note_undelivered_to(to, &letter.md.msg_id, event);
        self.note_refused_part(to, &letter.md, letter.reason);
    }

    /// Records the letter of a message whose device is not known.
    pub(in crate::core) fn trace_letter(&mut self, letter: &DeadLetter) {
        self.area.note_undelivered(&letter.md.msg_id, refusal_event(letter.reason, letter.is_discarded()));
    }

    /// Records a segment in the message history, unless its MsgId is that of the message which it completes.
    pub(in crate::core) fn trace_segment(&mut self, transfer: &Transfer) {
        let Some(used) = &transfer.segments else { return };
        if let Delivery::Segment(_) = transfer.delivery {
            self.area
                .note_segment(&used.msg_id, "kept for joining; the whole has the MsgId of the first segment");
        } else if used.is_joined && used.msg_id != transfer.msg_id() {
            self.area.note_segment(&used.msg_id, &format!("it completes message {}", transfer.msg_id()));
        }
    }

    /// Records a dead-lettered or discarded message in the message history.
    pub(in crate::core) fn trace_undelivered(&mut self, transfer: &Transfer, disposition: Disposition) {
        let reason = match transfer.delivery {
            Delivery::DeadLetter(reason) | Delivery::Discard(reason) => reason,
            Delivery::DiscardedByExit => {
                let why = transfer.state.as_deref().map_or("", StateUse::why_discarded);
                return self.area.note_discarded_by_exit(None, &transfer.msg_id(), why);
            }
            _ => return,
        };
        let event = refusal_event(reason, !matches!(disposition, Disposition::DeadLettered));

        let letter = dead_letter(&transfer.original, None, reason);
        let msg_id = letter.md.msg_id;
        self.note_refused_part(letter.recipient(transfer.reporter), &letter.md, reason);
        match transfer.reporter.and_then(|device| DeviceName::try_from(device).ok()) {
            Some(device) => self.area.note_undelivered_to(&device, &msg_id, event),
            None => self.area.note_undelivered(&msg_id, event),
        }
    }

    /// Returns whether the refusal of an outbox entry goes to its device, and not to a dead-letter queue.
    pub(in crate::core) fn is_refusable(&self, entry: Id) -> bool {
        self.area.is_awaited(entry) && !self.exit_state.has_committed(entry)
    }

    /// Completes the puts that have waited for these outbox entries, with the state that their exits wrote.
    pub(in crate::core) fn complete_puts(
        &mut self,
        entries: &[Id],
        refused: Option<Reason>,
        commit: &mut Commit,
        turn: &mut Turn,
    ) {
        if refused.is_some() {
            for device in
                Vec::from_iter(entries.iter().filter_map(|entry| self.area.device_awaiting_entry(*entry)))
            {
                self.area.note_put_to(&device, (&MsgId::NONE, ""), refused);
            }
        }
        self.area.on_outbox_entries_completed(entries, refused, commit, &turn.batch, &mut turn.area_effects);
        for entry in entries {
            self.exit_state.decide(Holder::Entry(*entry), refused.is_none(), commit, turn.now.wall_ms);
        }
    }

    /// Returns a device's id, unless that is its name.
    pub(crate) fn distinct_id(&self, name: &DeviceName) -> Option<String> {
        self.area.id_of(name).filter(|id| id.as_str() != name.as_str()).map(|id| id.to_string())
    }
}

fn refusal_event(reason: Reason, is_discarded: bool) -> TraceEventKind {
    let reason = TraceEventKind::reason(reason);
    if is_discarded {
        // An exit's own reason code may not fit an event, and one without a reason stands for an exit's discard.
        TraceEventKind::Discarded(reason.or(TraceEventKind::reason(mqe_exits::STOPPED_BY_MSG_EXIT)))
    } else {
        TraceEventKind::Ended(Counter::DeadLettered, reason)
    }
}
