//! Hands over the keys of the orders that peers move or forward, because their sender can use either gateway after a move
//! (exactly-once.md#claimed-keys).

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::{MsgId, QMgrName, QName, Reason};
use mqe::area::{Area, Arrival, Arrivals, Role};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::peer::Request;
use mqe::{DeviceMessage, DeviceName, Uid};
use mqe_exits::{Claim, STOPPED_BY_MSG_EXIT, Stage, Trail};
use qmgr::{Rights, TransactionalPut};
use store::Id;

use super::Placement;
use crate::core::exit_state::{ClaimChange, Risks};
use crate::core::incidents::IncidentKind;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::core::unit::stores::Stores;

/// A peer's message that owns keys.
#[derive(Debug)]
pub(in crate::core) struct KeyedArrival {
    uid: Uid,
    device: DeviceName,
    msg_id: MsgId,
    trail: Trail,
    /// The message, if it is a duplicate and its exit's section keeps those.
    kept: Option<DeviceMessage>,
}

/// An order with keys that is about to be sent to a peer.
#[derive(Debug)]
pub(crate) struct LeavingOrder {
    record: Id,
    device: DeviceName,
    trail: Trail,
    expiry_ms: Option<u64>,
}

impl LeavingOrder {
    pub(crate) fn of(record: Id, device: DeviceName, message: &DeviceMessage) -> Option<Self> {
        let trail = trail_of(message, None);
        is_order(&trail).then_some(Self { record, device, trail, expiry_ms: message.expiry_ms })
    }
}

/// A message with keys in the queue of a device that moves here.
#[derive(Debug)]
pub(crate) struct QueuedOrder {
    record: Id,
    msg_id: MsgId,
    trail: Trail,
}

impl QueuedOrder {
    pub(crate) fn of(record: Id, message: &DeviceMessage) -> Option<Self> {
        let trail = trail_of(message, None);
        let msg_id = message.descriptor.msg_id;
        (!trail.claims.is_empty() && trail.sender().is_none()).then_some(Self { record, msg_id, trail })
    }

    /// Withdraws the message if it repeats a peer's. Its device lacks it, because a move is refused if that has connected here.
    pub(in crate::core) fn withdraw_if_resend(
        &self,
        device: &DeviceName,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if let Some(first) = stores.exit_state.find_first_at_peer(&self.trail, device, turn.now.wall_ms)
            && stores.area.withdraw_resend(device, self.record, STOPPED_BY_MSG_EXIT, &mut turn.batch)
        {
            let why = stores.exit_state.discard(&first);
            stores.area.note_discarded_by_exit(None, &self.msg_id, &why);
        }
    }
}

/// Keeps an arriving device's resends that have left its queue from replacing any version.
pub(in crate::core) fn forget_ended_resends(device: &DeviceName, stores: &mut Stores, turn: &mut Turn) {
    let is_resend = |annotation: &str| {
        let trail = serde_json::from_str(annotation).unwrap_or_default();
        stores.exit_state.find_first_at_peer(&trail, device, turn.now.wall_ms).is_some()
    };
    stores.area.forget_ended_resends(device, is_resend, &mut turn.batch);
}

impl Placement {
    /// Marks the keys of leaving orders, until their outcome is known. That must be durable before they are sent, or two
    /// gateways could each discard the other's copy. Returns the new trails of those that have lost a key.
    pub(crate) fn hand_over_claims(
        &mut self,
        orders: Vec<LeavingOrder>,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> BTreeMap<Id, Trail> {
        let now_ms = turn.now.wall_ms;
        let mut unit = Unit::begin(stores, turn);
        let mut changed = BTreeMap::new();
        for LeavingOrder { record, device, mut trail, expiry_ms } in orders {
            // A peer's message may have taken a marked key since the first attempt.
            let offered = unit.stores.watched.offered(record);
            let offered_before = offered.is_some();
            let count = trail.claims.len();
            // If the peer's own order has taken a key, the peer must find that this message repeats it.
            let is_resend = unit.stores.exit_state.find_first_at_peer(&trail, &device, now_ms).is_some();
            trail.claims.retain(|claim| {
                is_resend
                    || offered.is_some_and(|first| first.claims.contains(claim))
                    || unit.stores.exit_state.own_value(claim, unit.id, now_ms).is_some()
            });
            if trail.claims.len() < count {
                changed.insert(record, trail.clone());
            }
            unit.change_claims(&trail.claims, ClaimChange::Forwarded);
            if offered_before || trail.claims.is_empty() {
                continue;
            }

            // This also ends the watch of a message that was deleted while it was being read.
            let expiry_ms = expiry_ms.into_iter().chain(last_expiry_ms(&trail)).min();
            let moving_device = Some(device.to_string());
            let risks = Risks { moving_device, is_offered: true, expiry_ms, ..Risks::default() };
            unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
        }
        unit.commit(self);
        changed
    }

    /// Returns the messages with keys among a peer's requests, and adds the duplicates among them to `arrivals`.
    pub(in crate::core) fn check_arrivals(
        &self,
        requests: &[(DeviceName, Request)],
        arrivals: &mut Arrivals,
        stores: &Stores,
        now_ms: u64,
    ) -> Vec<KeyedArrival> {
        let mut keyed = Vec::new();
        // A hub has checked the messages of all its members.
        if !self.has_whole_fleet() {
            return keyed;
        }
        for (device, request) in requests {
            let Request::Batch(_, messages) = request else { continue };
            let is_arriving = role_of(device, &stores.area) == Some(Role::Arriving);
            let mut keys_in_batch = BTreeSet::new();
            for (delivery, message) in messages {
                let mut trail = trail_of(message, None);
                trail.claims.retain(|claim| claim.remaining_s(now_ms) > 0);
                if !is_order(&trail) {
                    // The key of a copy that moves follows it, and withdraws any resend here instead.
                    if !is_arriving
                        && stores.exit_state.is_repeated_copy(&trail, device, &stores.area, now_ms)
                    {
                        arrivals.duplicates.insert(delivery.uid);
                        keyed.push(KeyedArrival {
                            uid: delivery.uid,
                            device: *device,
                            msg_id: message.descriptor.msg_id,
                            trail,
                            kept: None,
                        });
                    }
                    continue;
                }
                let keys = Vec::from_iter(trail.claims.iter().map(Claim::state_key));
                // The device cannot have had a message that was put here, so that one is withdrawn instead.
                let is_new_here = stores.area.is_arriving_for_first_time(device);
                let earlier =
                    stores.exit_state.find_earlier_order(&trail, device, &stores.area, None, now_ms);
                let is_duplicate = keys.iter().any(|key| keys_in_batch.contains(key))
                    || earlier.is_some_and(|earlier| !is_new_here || earlier.is_from_peer());
                let is_kept = is_duplicate && kept_on(&trail).is_some();
                if is_duplicate {
                    arrivals.duplicates.insert(delivery.uid);
                } else if (1..=now_ms).contains(&delivery.expiry_ms) && delivery.doubt.is_none() {
                    // It has expired on its way, so its sender may send it again.
                    continue;
                } else {
                    keys_in_batch.extend(keys);
                }
                keyed.push(KeyedArrival {
                    uid: delivery.uid,
                    device: *device,
                    msg_id: message.descriptor.msg_id,
                    trail,
                    kept: is_kept.then(|| message.clone()),
                });
            }
        }
        keyed
    }

    /// Gives the stored messages their keys, and records the duplicates for `trace`.
    pub(in crate::core) fn claim_for_arrivals(
        &mut self,
        keyed: Vec<KeyedArrival>,
        arrivals: &Arrivals,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if keyed.is_empty() {
            return;
        }
        let now_ms = turn.now.wall_ms;
        let mut unit = Unit::begin(stores, turn);
        for KeyedArrival { uid, device, msg_id, mut trail, kept } in keyed {
            let state = &mut unit.stores.exit_state;
            match arrivals.outcomes.get(&uid) {
                Some(Arrival::Discarded) => {
                    if let Some(duplicate) =
                        state.find_earlier_order(&trail, &device, &unit.stores.area, Some(unit.id), now_ms)
                    {
                        let why = state.discard(&duplicate);
                        unit.stores.area.note_discarded_by_exit(None, &msg_id, &why);
                    }
                    if let Some(message) = kept
                        && let Err(reason) = self.keep_duplicate_order(message, &mut unit)
                    {
                        let description = format!(
                            "message {msg_id} for device {device} is a duplicate, and could not be kept: {reason}"
                        );
                        unit.stores.incidents.push((IncidentKind::RepeatedOrder, description));
                    }
                }
                Some(outcome) => {
                    state.claim_for_arrival(&mut trail, msg_id, device.as_str(), unit.id, now_ms);
                    let (record, risks) = match *outcome {
                        Arrival::Held(record) => (record, Risks { is_held: true, ..Risks::default() }),
                        // It follows its device only after END, which must not take its keys along.
                        Arrival::Queued(record)
                            if role_of(&device, &unit.stores.area) == Some(Role::Frozen) =>
                        {
                            (record, Risks { moving_device: Some(device.to_string()), ..Risks::default() })
                        }
                        _ => continue,
                    };
                    unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
                }
                None => {}
            }
        }
        unit.commit(self);
    }

    /// Returns whether an arriving device may have got a resend of a peer's message. A hub has checked the messages of all its
    /// members.
    pub(crate) fn may_have_resends(&self, device: &DeviceName, stores: &Stores) -> bool {
        self.has_whole_fleet() && stores.area.may_have_resends(device)
    }

    /// Returns whether such a resend is in a batch whose outcome is still open, so that it cannot be withdrawn yet.
    pub(crate) fn has_undecided_resend(&self, device: &DeviceName, stores: &Stores, now_ms: u64) -> bool {
        self.has_whole_fleet() && stores.exit_state.has_undecided_resend(device.as_str(), now_ms)
    }

    /// Puts a peer's duplicate to the queue that keeps those, at the queue manager that it came from.
    pub(super) fn keep_duplicate_order(
        &self,
        mut message: DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let Some(queue) = kept_on(&trail_of(&message, None)) else { return Ok(()) };
        let trail = Trail::for_kept(&mut message.descriptor);
        set_trail(&mut message, Some(&trail));
        message.queue = queue;
        if let Some(source) = self.source_for(&message.origin_qmgr, unit.stores) {
            let entry = OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: QMgrName::BLANK, message };
            return unit.add_outbox_entry(&source, None, &entry).map(drop);
        }

        let Some((md, body)) = message.to_mq_with_properties(unit.turn.now.wall_ms) else { return Ok(()) };
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
        match unit.put(&gateway_put_identity(Rights::Device), put, message.file.clone()) {
            Ok(_) => Ok(()),
            Err(reason) => self.dead_letter_kept(&message, None, reason, unit),
        }
    }
}

/// Returns the queue that keeps a message if it is a duplicate.
pub(super) fn kept_on(trail: &Trail) -> Option<QName> {
    trail.claims.iter().find_map(|claim| QName::new(claim.keep_on.as_ref()?).ok())
}

/// Returns the time at which the last key of a message expires, unless a device has put it.
pub(in crate::core) fn claimed_until_ms(message: &DeviceMessage) -> Option<u64> {
    let trail = trail_of(message, None);
    last_expiry_ms(&trail).filter(|_| trail.sender().is_none())
}

fn last_expiry_ms(trail: &Trail) -> Option<u64> {
    trail.claims.iter().map(|claim| claim.until_s.saturating_mul(1_000)).max()
}

/// Returns whether a message is from MQ and has keys of its own, unlike the copy of a group's message.
pub(in crate::core) fn is_order(trail: &Trail) -> bool {
    !trail.claims.is_empty() && trail.stage == Stage::FromMq && !trail.is_retried_copy
}

fn role_of(device: &DeviceName, area: &Area) -> Option<Role> {
    Some(area.device(device)?.moving?.role)
}
