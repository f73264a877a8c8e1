//! Settles the keys of a message that can expire or be lost on its way to another gateway or queue manager. Its sender frees them
//! without waiting for an answer, so the news of its arrival must restore them.

use mq_wire::MsgId;
use mqe::DeviceMessage;
use mqe_exits::{Stage, Trail};

use super::Placement;
use crate::core::exit_state::{ClaimChange, first_written};
use crate::core::incidents::IncidentKind;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;

impl Placement {
    /// Frees the keys of a message whose receiver has not answered in time.
    pub(super) fn give_up_transit(&self, trail: &Trail, unit: &mut Unit<'_>) {
        if self.is_remote_member() {
            self.share_claim_change(trail, ClaimChange::LeftToHub, unit);
            unit.change_claims(&trail.claims, ClaimChange::Undelivered);
        } else {
            self.free_claims(Some(trail), unit);
        }
    }

    /// Tells the hub that a routed message is in its device's queue. It was written since the batch had `first_op` operations.
    pub(super) fn report_arrival(&self, message: &DeviceMessage, first_op: usize, unit: &mut Unit<'_>) {
        if self.sharding.is_none() || message.annotation().is_none() {
            return;
        }
        let Some((_, is_persistent)) = first_written(&unit.turn.batch.ops()[first_op..]) else { return };
        let trail = trail_of(message, None);
        if trail.claims.is_empty()
            || trail.stage == Stage::Copy
            || is_persistent && message.expiry_ms.is_none()
        {
            return;
        }
        if self.is_remote_member() {
            Self::share_arrival(trail, message.descriptor.msg_id, unit);
        } else {
            self.confirm_transit(&trail, message.descriptor.msg_id, unit);
        }
    }

    /// Gives a message that has arrived its keys back. If a resend has taken one, that is too late.
    pub(super) fn confirm_transit(&self, trail: &Trail, msg_id: MsgId, unit: &mut Unit<'_>) {
        unit.stores.watched.end_transit(trail, &mut unit.record);
        let now_ms = unit.turn.now.wall_ms;
        let mut trail = trail.clone();
        trail.claims.retain(|claim| claim.remaining_s(now_ms) > 0);

        let state = &mut unit.stores.exit_state;
        if !state.has_lost_key(&trail, now_ms) {
            state.reclaim(&trail, msg_id, unit.id, now_ms);
        } else if let Some(resend) = state.find_duplicate(&trail, Some(unit.id), now_ms) {
            let first = trail
                .sender()
                .map_or_else(|| format!("message {msg_id}"), |it| format!("a put of device {it}"));
            let description = format!(
                "{first} with key {} may have arrived twice, because it was sent again while the outcome of its transfer was \
                 unknown; check its recipient",
                resend.key().escape_debug()
            );
            unit.stores.incidents.push((IncidentKind::RepeatedOrder, description));
        }
    }
}
