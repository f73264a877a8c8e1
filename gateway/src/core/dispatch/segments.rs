//! The requests of the tasks that join segments, and that make dead letters of abandoned ones.

use std::time::Duration;

use mqe::DeviceMessage;
use mqe::message::ENVELOPE_BYTES_MAX;
use store::{Commit, Id};

use crate::core::event_loop::Core;
use crate::core::incidents::IncidentKind;
use crate::core::segments::coverage::SegmentFault;
use crate::core::segments::reuse::EarlierUse;
use crate::core::segments::{SegmentedId, StoredSegments};
use crate::core::turn::{LockReply, Turn};
use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::parts::EndWait;

impl Core {
    /// Returns whether any message or group is incomplete.
    pub(crate) fn has_parts(&self) -> bool {
        !self.stores.segments.is_empty() || self.stores.has_open_groups()
    }

    /// Returns the number of messages that wait for further segments.
    pub(crate) fn incomplete_message_count(&self) -> u64 {
        self.stores.segments.incomplete_count() as u64
    }

    pub(crate) fn stored_segments(&self, id: SegmentedId) -> Option<StoredSegments> {
        let bytes_max = u64::from(self.stores.area.longest_payload()) + ENVELOPE_BYTES_MAX as u64;
        let earlier_use = id.earlier_use(&self.stores.exit_state);
        Some(StoredSegments { coverage: self.stores.segments.coverage(id)?, earlier_use, bytes_max })
    }

    /// Returns the offsets of a message's stored segments, and sends their bodies to `bodies`.
    pub(crate) fn read_segments(&self, id: SegmentedId, bodies: LockReply, turn: &mut Turn) -> Vec<u32> {
        let (offsets, records) = self.stores.segments.records(id).unzip();
        self.storage.reply_with_locked_messages(Ok(records), bodies, turn);
        offsets
    }

    /// Checks some of the incomplete groups and messages. Returns the messages of the next segments that must become dead
    /// letters, and sends their bodies to `bodies`.
    pub(crate) fn check_parts(
        &mut self,
        wait_max: Duration,
        idle_sources: &[String],
        bodies: LockReply,
        turn: &mut Turn,
    ) -> Vec<SegmentedId> {
        self.placement.forget_withdrawn_parts(&mut self.stores, turn);
        self.stores.check_open_groups(EndWait { wait_max, have_sources_run: idle_sources.is_empty() }, turn);
        self.stores.segments.abandon_overdue(wait_max, idle_sources);
        let (ids, records) = self.stores.segments.next_abandoned().unzip();
        self.storage.reply_with_locked_messages(Ok(records), bodies, turn);
        ids
    }

    /// Replaces a segment with its dead letter. Returns `false` if it has to stay for now.
    pub(crate) fn dead_letter_segment(
        &mut self,
        id: SegmentedId,
        record: Id,
        read: anyhow::Result<DeviceMessage>,
        turn: &mut Turn,
    ) -> bool {
        let Some(fault) = self.stores.segments.fault_of_first(id, record) else { return false };
        let mut message = match read {
            Ok(message) => message,
            Err(error) => {
                // The record stays in the store, for a salvage.
                self.stores.segments.remove_first(id, &mut Commit::default());
                self.storage.record_damaged(record, format!("segment {record} of a message: {error}"));
                return true;
            }
        };

        if fault == SegmentFault::Ambiguous {
            let mut trail = trail_of(&message, None);
            trail.is_stray_segment = true;
            set_trail(&mut message, Some(&trail));
        }
        let letter = DeadLetter::of_segment(&message, fault.reason(), turn.now.wall_ms)
            .explained(Some(format!("the message cannot be joined: {fault}")));
        let mut unit = Unit::begin(&mut self.stores, turn);
        let outcome = self
            .placement
            .dead_letter_to_origin(None, message.origin_qmgr, letter.clone(), &mut unit)
            .or_else(|_| self.placement.put_dead_letter(letter.clone(), None, &mut unit))
            .or_else(|refused| {
                self.placement.fall_back(&letter, message, refused, &mut unit).map(drop).map_err(|_| refused)
            });
        unit.stores.segments.letter_refusal = outcome.err();
        if outcome.is_err() {
            unit.back_out(&mut self.placement);
            return false;
        }
        unit.stores.segments.remove_first(id, &mut unit.record);
        if fault != SegmentFault::Ambiguous {
            id.record_use(EarlierUse::Abandoned, &mut unit.stores.exit_state, unit.id, unit.turn.now.wall_ms);
        }
        unit.stores.trace_letter(&letter);
        unit.commit(&mut self.placement);

        if !self.stores.segments.has(id) {
            let DeadLetter { queue, q_mgr, .. } = letter;
            let description =
                format!("a segmented message for {queue} at {q_mgr} was not delivered, because {fault}");
            self.process.incidents.record(IncidentKind::UnjoinedMessage, description);
        }
        true
    }
}
