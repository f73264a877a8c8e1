//! Reports the outcome of a message to the store that holds its claimed keys.

use mq_wire::MsgId;
use mqe::area::{EnqueueError, Release};
use mqe::slots::SLOTS;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Claim, Stage, Trail};
use qmgr::RouteOutcome;
use store::Commit;

use super::Placement;
use super::peer_claims::is_order;
use super::redirect::check_redirect;
use super::transit::report_repeat;
use crate::core::exit_state::{ANY_GROUP, ClaimChange, Ending, Risks, StateUse, first_written};
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::settings::QueueAddress;

/// Returns whether a release is a wave that may reach nobody. A current message also counts for later members.
pub(super) fn may_miss_everyone(release: &Release) -> bool {
    release.wave.is_some() && !release.is_early_end() && !release.is_retained
}

/// Where a message has been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Stay {
    Destination,
    /// An outbox.
    Transit,
    /// A member's queue at the hub, for this device.
    Routed(DeviceName),
    /// A member's queue at the hub, for a group's devices in this number of slots.
    GroupTransit {
        slots: usize,
    },
    /// The queue to which the embedded queue manager resolves this address.
    Put(QueueAddress),
    /// The queue of a device that is between two gateways, or has moved to a peer.
    Moving(DeviceName),
    /// The park area, for a device that is unknown.
    Parked(DeviceName),
    /// The schedule or the rollouts.
    Held {
        unknown_device: Option<DeviceName>,
    },
    /// The queue of a group, from which it is copied for the devices in this number of slots.
    Group {
        slots: usize,
    },
}

impl Placement {
    /// Frees the keys of a message that will not reach its destination's queue.
    pub(in crate::core) fn free_claims(&self, trail: Option<&Trail>, unit: &mut Unit<'_>) {
        if let Some(trail) = trail {
            self.change_claims(trail, ClaimChange::Undelivered, unit);
        }
    }

    /// Does that for an outbox entry that a remote queue manager has refused.
    pub(crate) fn free_claims_of_entry(&mut self, trail: &Trail, stores: &mut Stores, turn: &mut Turn) {
        let mut unit = Unit::begin(stores, turn);
        unit.stores.watched.end_transit(trail, &mut unit.record);
        self.free_claims(Some(trail), &mut unit);
        unit.commit(self);
    }

    pub(in crate::core) fn change_claims(&self, trail: &Trail, change: ClaimChange, unit: &mut Unit<'_>) {
        if trail.claims.is_empty() {
            return;
        }
        let retry_missed = |slots| ClaimChange::RetryMissed { retry_id: trail.retry_id, slots };
        // The keys of a member's copy are those of the whole message, which other members may have.
        let change = match change {
            ClaimChange::Undelivered if trail.is_retried_copy => retry_missed(SLOTS),
            ClaimChange::Missed { slots } if trail.is_retried_copy => retry_missed(slots),
            ClaimChange::Missed { .. } | ClaimChange::RetryMissed { .. } => change,
            _ if trail.stage == Stage::Copy => return,
            change => change,
        };
        self.share_claim_change(trail, change, unit);
        unit.change_claims(&trail.claims, change);
    }

    /// Gives a retried message that has been accepted its keys again.
    pub(in crate::core) fn reclaim(&self, trail: &Trail, msg_id: MsgId, unit: &mut Unit<'_>) {
        unit.stores.exit_state.reclaim(trail, msg_id, unit.id, unit.turn.now.wall_ms);
    }

    /// Names a message's recipient in the keys that it has claimed in this unit, so that they can follow a device to a peer,
    /// and a resend to a group can be told from others.
    pub(in crate::core) fn set_recipient(
        &self,
        device: DeviceName,
        reclaimed: Option<&Trail>,
        used: Option<&StateUse>,
        unit: &mut Unit<'_>,
    ) {
        if let Some(used) = used {
            let keys = unit.stores.exit_state.set_aside_peers_keys(used, &unit.stores.watched, unit.id);
            self.share_recipients_keys(&keys, unit);
        }
        let state = &mut unit.stores.exit_state;
        let mut keys = Vec::from_iter(used.into_iter().flat_map(StateUse::written_keys).cloned());
        if let Some(trail) = reclaimed.filter(|trail| !trail.is_retried_copy) {
            keys.extend(state.keys_of(trail, unit.id, unit.turn.now.wall_ms));
        }
        let recipient = if device.is_class() { ANY_GROUP } else { device.as_str() };
        state.set_recipient(&keys, recipient, unit.id);
    }

    /// Watches the copying of a group's message for some slots, which may have no member at all.
    pub(in crate::core::placement) fn watch_copying(
        &self,
        message: &DeviceMessage,
        first_op: usize,
        slots: usize,
        unit: &mut Unit<'_>,
    ) {
        // The copies of an expired message are made only for their reports.
        let is_live = message.expiry_ms.is_none_or(|at| at > unit.turn.now.wall_ms);
        if is_live && first_written(&unit.turn.batch.ops()[first_op..]).is_some() {
            self.watch_claims(message, first_op, Stay::Group { slots }, unit);
        } else if slots > 0 {
            self.change_claims(&trail_of(message, None), ClaimChange::Missed { slots }, unit);
        }
    }

    /// Moves the keys of a parked message to the device that `store` gives it to, unless it is a duplicate there.
    pub(in crate::core::placement) fn redirect_claims(
        &mut self,
        message: DeviceMessage,
        from: DeviceName,
        to: DeviceName,
        unit: &mut Unit<'_>,
        store: impl FnOnce(&mut Self, &DeviceMessage, &mut Unit<'_>) -> Result<(), EnqueueError>,
    ) -> Result<(), EnqueueError> {
        let mut message = self.without_needless_route(message, unit.stores);
        let msg_id = message.descriptor.msg_id;
        let mut old = trail_of(&message, None);
        let mut new = old.clone();
        new.redirect_claims(from.as_str(), to.as_str());
        if new != old {
            set_trail(&mut message, Some(&new));
        }
        old.claims.retain(|claim| !new.claims.contains(claim));
        if let Some(duplicate) = unit.find_duplicate(&new) {
            unit.discard_and_trace(&duplicate, msg_id);
        } else {
            match self.time_behind_due(to, &message, unit.turn.now.wall_ms, unit) {
                // One that its device refuses stays parked, unless this is a hub, which cannot tell.
                Some(due_ms)
                    if !self.has_whole_fleet() || check_redirect(to, &message, unit.stores).is_ok() =>
                {
                    self.follow_as_retry(to, &message, None, due_ms, unit)?;
                }
                _ => store(self, &message, unit)?,
            }
            self.reclaim(&new, msg_id, unit);
            self.set_recipient(to, Some(&new), None, unit);
        }
        self.free_claims(Some(&old), unit);
        Ok(())
    }

    /// Watches a message that was written since the batch had `first_op` operations, if it may yet be lost.
    pub(in crate::core) fn watch_claims(
        &self,
        message: &DeviceMessage,
        first_op: usize,
        stay: Stay,
        unit: &mut Unit<'_>,
    ) {
        if message.annotation().is_none() {
            return;
        }
        let Some((record, is_persistent)) = first_written(&unit.turn.batch.ops()[first_op..]) else { return };
        let mut risks = Risks { is_non_persistent: !is_persistent, ..Risks::default() };
        match stay {
            Stay::Parked(device) => {
                risks.parked_for = Some(device.to_string());
                risks.expiry_ms = message.expiry_ms;
            }
            Stay::Held { unknown_device } => {
                risks.is_held = true;
                risks.parked_for = unknown_device.map(|device| device.to_string());
            }
            Stay::Moving(device) => {
                risks.moving_device = Some(device.to_string());
                risks.expiry_ms = message.expiry_ms;
            }
            Stay::Group { slots } => risks.group_slots = Some(slots),
            Stay::Transit | Stay::Routed(_) | Stay::GroupTransit { .. } => {
                risks.expiry_ms = message.expiry_ms;
            }
            Stay::Put(QueueAddress { queue, q_mgr }) => {
                if let RouteOutcome::Remote { transmission_queue, .. } =
                    unit.stores.queue_manager.explain_route(queue, q_mgr).outcome
                {
                    risks.transmission_queue = Some(transmission_queue.to_string());
                    risks.expiry_ms = message.expiry_ms;
                }
            }
            Stay::Destination => {}
        }
        let may_be_resend =
            matches!(stay, Stay::Transit | Stay::Routed(_)) && unit.stores.watched.has_any_in_transit();
        if risks == Risks::default() && !may_be_resend {
            return;
        }

        let trail = trail_of(message, None);
        // A resend must be withdrawn if the message that it repeats turns out to have arrived.
        if risks == Risks::default() && unit.stores.watched.claim_in_transit(&trail).is_none() {
            return;
        }
        match stay {
            Stay::Routed(device) => risks.routed_to = Some(device.to_string()),
            Stay::GroupTransit { slots } => risks.group_slots = Some(slots),
            _ => {}
        }
        if matches!(stay, Stay::Transit | Stay::Routed(_) | Stay::GroupTransit { .. })
            || risks.transmission_queue.is_some()
        {
            risks.in_transit = Some(message.descriptor.msg_id.to_string());
        }
        // A retried copy leaves its keys here, so only its expiry frees them.
        if trail.is_retried_copy {
            risks.moving_device = None;
        }
        if trail.claims.is_empty()
            || trail.stage == Stage::Copy && !trail.is_retried_copy
            || risks.moving_device.is_some() && !is_order(&trail)
        {
            return;
        }
        if risks.parked_for.is_some() {
            self.change_claims(&trail, ClaimChange::Parked, unit);
        }
        unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
        unit.stores.watched.make_get_durable(record, &mut unit.stores.queue_manager);
    }

    /// Applies the outcomes of the watched messages. Call it before each batch is submitted, and regularly with `is_regular_check`.
    pub(in crate::core) fn settle_claims(
        &mut self,
        is_regular_check: bool,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let taken = std::mem::take(&mut stores.exit_state.taken_claims);
        if !taken.is_empty() {
            let mut unit = Unit::begin(stores, turn);
            unit.stores.watched.supersede(&taken, &mut unit.record);
            self.share_taken_claims(taken, &mut unit);
            unit.commit(self);
        }
        stores.watched.return_superseded(&mut stores.area, &mut turn.batch);

        let mut commit = Commit::default();
        let mut changes = stores.watched.take_ended(&turn.batch, &stores.area, turn.now.wall_ms, &mut commit);
        changes.extend(stores.watched.take_unparked(&stores.area, is_regular_check));
        if is_regular_check {
            let open_slots = |claim: &Claim| stores.exit_state.open_slots(claim, turn.now.wall_ms);
            changes.extend(stores.watched.take_unconfirmed_for_groups(open_slots));
        }
        if changes.is_empty() {
            return turn.batch.commit(commit);
        }

        let mut unit = Unit::begin(stores, turn);
        unit.record.changes = commit.changes;
        for (trail, ending) in changes {
            match ending {
                Ending::Known(change) => self.change_claims(&trail, change, &mut unit),
                Ending::Unconfirmed => self.give_up_transit(&trail, &mut unit),
                Ending::UnconfirmedForGroup { msg_id, expiry_ms } => {
                    self.leave_keys_to_members(trail, msg_id, expiry_ms, &mut unit);
                }
                Ending::Confirmed(confirmation) => self.confirm_transit(trail, confirmation, &mut unit),
                Ending::Repeated(msg_id) => report_repeat(&trail, msg_id, &mut unit),
                Ending::Queued(entry) => {
                    self.change_claims(&trail, ClaimChange::Unparked, &mut unit);
                    self.acknowledge_as_queued(entry, &mut unit.record);
                }
            }
        }
        unit.commit(self);
    }
}
