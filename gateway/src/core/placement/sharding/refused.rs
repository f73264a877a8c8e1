//! Ends a message that every member has refused, such as one for a group that none of them has.

use mq_wire::MsgId;
use mqe::DeviceName;

use super::note::Stub;
use crate::core::placement::Placement;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;

impl Placement {
    /// Records the outcome of a group's message whose letter has been put. Call it before its last receipt is added.
    pub(super) fn end_refused_by_all(
        &mut self,
        stub: Stub,
        group: DeviceName,
        letter: &DeadLetter,
        unit: &mut Unit<'_>,
    ) {
        let Some(sharding) = &self.sharding else { return };
        let Some(ticket) = sharding.merges.ticket(stub) else { return };
        let msg_id = stub.subject.0;
        let was_cancelled = unit.stores.area.delivery(msg_id).is_ok_and(|view| view.is_cancelled);

        // Each member has retained it, in case another had its group. The hub withdraws it before it records the refusal, so
        // that the letter does not count as cancelled.
        if ticket.is_kept {
            unit.stores.area.cancel_in(unit.turn.mqe_now(), msg_id, &mut unit.record);
            self.route_withdrawal(msg_id, &super::member::empty_message(), Some(sharding.name), unit);
        }

        if let Some(message) = ticket.due_message() {
            self.record_refused(group, &message, letter.copy_state(), unit);
            if was_cancelled {
                unit.stores.area.cancel_in(unit.turn.mqe_now(), msg_id, &mut unit.record);
            }
        }
        self.free_claims(letter.trail(), unit);
        unit.stores.trace_refusal(&group, letter, letter.copy_state());
    }

    /// Returns whether the hub may yet have to record that a due message was refused. Its part of the summary waits for that.
    pub(in crate::core) fn may_record_refusal(&self, msg_id: MsgId) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| sharding.merges.has_undecided_due_message(msg_id))
    }
}
