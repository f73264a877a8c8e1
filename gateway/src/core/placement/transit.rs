//! Settles the keys of a message that expires on its way to another gateway or queue manager. Its sender frees them without
//! waiting for a response. If the message has arrived after all, it gets them back, and any resend is withdrawn.

use mq_wire::MsgId;
use mqe::outbox::OutboxEntry;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::Trail;
use qmgr::ChannelInstanceId;
use store::Id;

use super::Placement;
use crate::core::exit_state::{ClaimChange, Confirmation, Duplicate, MovingKeys};
use crate::core::incidents::IncidentKind;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

impl Placement {
    /// Discards an outbox entry that is withdrawn. A device that waits for it learns that its put was accepted.
    pub(crate) fn discard_withdrawn_entry(
        &mut self,
        outbox: &str,
        id: Id,
        entry: OutboxEntry,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let mut unit = Unit::begin(stores, turn);
        self.discard_entry(outbox, id, entry, &mut unit);
        unit.commit(self);
    }

    /// Discards a withdrawn message that a sender channel has locked.
    pub(crate) fn discard_withdrawn_transmission(
        &mut self,
        run: ChannelInstanceId,
        id: Id,
        message: DeviceMessage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let mut unit = Unit::begin(stores, turn);
        if unit.stores.queue_manager.channel_delete_message(run, id, &mut unit.record) {
            self.discard_resend(id, message, &mut unit);
        }
        unit.commit(self);
        stores.queue_manager.channel_skip_message(run, id, &mut turn.batch);
    }

    pub(super) fn discard_entry(&mut self, outbox: &str, id: Id, entry: OutboxEntry, unit: &mut Unit<'_>) {
        if unit.stores.outbox.remove(outbox, id, &mut unit.record) {
            unit.stores.complete_puts(&[id], None, &mut unit.record, unit.turn);
            self.discard_resend(id, entry.message, unit);
        }
    }

    /// Frees the keys of a message whose receiver has not answered in time.
    pub(super) fn give_up_transit(&self, trail: &Trail, unit: &mut Unit<'_>) {
        if self.is_remote_member() {
            self.share_claim_change(trail, ClaimChange::LeftToHub, unit);
            unit.change_claims(&trail.claims, ClaimChange::Undelivered);
        } else {
            self.free_claims(Some(trail), unit);
        }
    }

    /// Gives a message that has arrived its keys back, and withdraws the resends that have taken them. A resend to a group stays,
    /// and leaves out the devices that have the first.
    pub(super) fn confirm_transit(&self, mut trail: Trail, confirmation: Confirmation, unit: &mut Unit<'_>) {
        let Confirmation { msg_id, device, checks_copies } = confirmation;
        let now_ms = unit.turn.now.wall_ms;
        trail.claims.retain(|claim| claim.remaining_s(now_ms) > 0);

        let Stores { exit_state, watched, area, .. } = &mut *unit.stores;
        let mut resends = exit_state.other_owners(&trail, now_ms);
        resends.retain(|resend| {
            !resend.claim().is_some_and(|claim| watched.withdraw(&claim, area, &mut unit.record))
        });
        if checks_copies && resends.iter().any(Duplicate::is_for_group) {
            resends.iter().for_each(|resend| exit_state.share_key_with(resend, unit.id));
            let keys = MovingKeys::for_recipients(&trail.claims, msg_id, device.as_slice());
            self.share_recipients_keys(&keys, unit);
        } else if !resends.is_empty() && unit.find_duplicate(&as_checked_here(&trail)).is_some() {
            return report_repeat(&trail, msg_id, unit);
        }
        unit.stores.exit_state.reclaim(&trail, msg_id, unit.id, now_ms);
    }

    /// Counts and traces a withdrawn resend, and keeps it if its exit's section does.
    pub(in crate::core) fn discard_resend(
        &mut self,
        record: Id,
        mut message: DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        let Some(trail) = unit.stores.watched.withdrawn(record).cloned() else { return };
        let msg_id = message.descriptor.msg_id;
        let sender = trail.sender().and_then(|name| DeviceName::new(name).ok());
        let why = match unit.stores.exit_state.other_owners(&trail, unit.turn.now.wall_ms).first() {
            Some(first) => unit.discard(first),
            None => "an earlier message with its key has arrived".to_owned(),
        };
        unit.stores.area.note_discarded_by_exit(sender.as_ref(), &msg_id, &why);

        set_trail(&mut message, Some(&trail));
        let kept = match sender {
            Some(device) => self.keep_duplicate_put(device, &message, &trail, unit),
            None => self.keep_duplicate_order(message, unit),
        };
        if let Err(reason) = kept {
            let description =
                format!("{} is a duplicate, and could not be kept: {reason}", name(&trail, msg_id));
            unit.stores.incidents.push((IncidentKind::RepeatedOrder, description));
        }
    }
}

/// Returns a group's message with a mark, if it has taken the key of one whose members have not responded.
pub(super) fn mark_if_resent_to_group(
    to: DeviceName,
    message: &DeviceMessage,
    stores: &Stores,
) -> Option<DeviceMessage> {
    if !to.is_class() || !stores.watched.has_any_in_transit() {
        return None;
    }
    let mut trail = trail_of(message, None);
    trail.repeats_until_s = Some(stores.watched.claim_in_transit(&trail)?.until_s);
    let mut marked = message.clone();
    set_trail(&mut marked, Some(&trail));
    Some(marked)
}

/// Returns the trail with which to check a put whose member has freed its keys, so that another put of that member counts.
pub(super) fn as_checked_here(trail: &Trail) -> Trail {
    let mut trail = trail.clone();
    trail.claims.iter_mut().for_each(|claim| claim.checked_by = None);
    trail
}

/// Reports a resend that could not be withdrawn.
pub(super) fn report_repeat(trail: &Trail, msg_id: MsgId, unit: &mut Unit<'_>) {
    let Some(claim) = trail.claims.first() else { return };
    let description = format!(
        "{} and another message with key {} may both arrive, because the second was sent while the outcome of the first \
         transfer was unknown; check their recipients",
        name(trail, msg_id),
        claim.key.escape_debug()
    );
    unit.stores.incidents.push((IncidentKind::RepeatedOrder, description));
}

pub(super) fn name(trail: &Trail, msg_id: MsgId) -> String {
    trail.sender().map_or_else(|| format!("message {msg_id}"), |device| format!("a put of device {device}"))
}
