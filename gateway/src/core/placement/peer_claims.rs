//! Hands over the keys of the orders that peers move or forward, because their sender can use either gateway after a move
//! (exactly-once.md#claimed-keys).

use mq_wire::MsgId;
use mqe::area::{Arrival, Arrivals};
use mqe::peer::Request;
use mqe::{DeviceMessage, DeviceName, Uid};
use mqe_exits::{Stage, Trail};
use store::Id;

use super::Placement;
use crate::clock;
use crate::core::exit_state::{ClaimChange, Risks, SharedState};
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// A peer's message that owns keys.
#[derive(Debug)]
pub(in crate::core) struct KeyedArrival {
    uid: Uid,
    device: DeviceName,
    msg_id: MsgId,
    trail: Trail,
}

/// The keys of the orders that are about to be sent to a peer.
#[derive(Debug, Default)]
pub(crate) struct LeavingClaims(Vec<(Id, DeviceName, Trail)>);

impl LeavingClaims {
    /// Adds a message's claims, and removes from its trail those that no longer count. Returns whether that has changed it.
    pub(crate) fn add(
        &mut self,
        record: Id,
        device: DeviceName,
        message: &mut DeviceMessage,
        state: &SharedState,
    ) -> bool {
        let mut trail = trail_of(message, None);
        if !is_order(&trail) {
            return false;
        }
        let count = trail.claims.len();
        trail.claims.retain(|claim| state.has_claim(claim, clock::now().wall_ms));
        let is_changed = trail.claims.len() < count;
        if is_changed {
            set_trail(message, Some(&trail));
        }
        if !trail.claims.is_empty() {
            self.0.push((record, device, trail));
        }
        is_changed
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Placement {
    /// Marks the keys of leaving orders, until their outcome is known. That must be durable before they are sent, or two
    /// gateways could each discard the other's copy.
    pub(crate) fn hand_over_claims(&mut self, leaving: LeavingClaims, stores: &mut Stores, turn: &mut Turn) {
        let mut unit = Unit::begin(stores, turn);
        for (record, device, trail) in leaving.0 {
            unit.change_claims(&trail.claims, ClaimChange::Forwarded);
            // This also ends the watch of a message that was deleted while it was being read.
            let expiry_ms = trail.claims.iter().map(|claim| claim.until_s.saturating_mul(1_000)).max();
            let risks = Risks { sent_for: Some(device.to_string()), expiry_ms, ..Risks::default() };
            unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
        }
        unit.commit(self);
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
            for (delivery, message) in messages {
                let mut trail = trail_of(message, None);
                trail.claims.retain(|claim| claim.remaining_s(now_ms) > 0);
                if !is_order(&trail) {
                    continue;
                }
                if stores.exit_state.find_earlier_order(&trail, device.as_str(), now_ms).is_some() {
                    arrivals.duplicates.insert(delivery.uid);
                }
                keyed.push(KeyedArrival {
                    uid: delivery.uid,
                    device: *device,
                    msg_id: message.descriptor.msg_id,
                    trail,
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
        let unit = Unit::begin(stores, turn);
        for KeyedArrival { uid, device, msg_id, trail } in keyed {
            let state = &mut unit.stores.exit_state;
            match arrivals.outcomes.get(&uid) {
                Some(Arrival::Discarded) => {
                    if let Some(duplicate) = state.find_earlier_order(&trail, device.as_str(), now_ms) {
                        let why = state.discard(&duplicate);
                        unit.stores.area.note_discarded_by_exit(None, &msg_id, &why);
                    }
                }
                Some(outcome) => {
                    state.claim_for_arrival(&trail, msg_id, device.as_str(), unit.id, now_ms);
                    if let Arrival::Held(record) = *outcome {
                        let risks = Risks { is_held: true, ..Risks::default() };
                        unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
                    }
                }
                None => {}
            }
        }
        unit.commit(self);
    }
}

/// Returns whether a message is from MQ and has keys of its own, unlike the copy of a group's message.
fn is_order(trail: &Trail) -> bool {
    !trail.claims.is_empty() && trail.stage == Stage::FromMq && !trail.is_retried_copy
}
