//! Applies the keys of the orders that a peer moves or forwards, because their sender can use either gateway after a move.

use mq_wire::MsgId;
use mqe::area::{Arrival, Arrivals};
use mqe::peer::Request;
use mqe::{DeviceName, Uid};
use mqe_exits::{Stage, Trail};

use super::Placement;
use crate::core::exit_state::Risks;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// A peer's message that owns keys.
#[derive(Debug)]
pub(in crate::core) struct KeyedArrival {
    uid: Uid,
    device: DeviceName,
    msg_id: MsgId,
    trail: Trail,
    /// Whether it is a part of the device's move, which brings the keys that still count.
    is_moved: bool,
}

impl Placement {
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
                trail.claims.retain(|claim| claim.until_s > now_ms / 1_000);
                if trail.claims.is_empty() || trail.stage != Stage::FromMq || trail.is_retried_copy {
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
                    is_moved: stores.area.is_held_by_move(device),
                });
            }
        }
        keyed
    }

    /// Gives the forwarded messages their keys, and records the duplicates for `trace`.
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
        for KeyedArrival { uid, device, msg_id, trail, is_moved } in keyed {
            let state = &mut unit.stores.exit_state;
            match arrivals.outcomes.get(&uid) {
                Some(Arrival::Discarded) => {
                    if let Some(duplicate) = state.find_earlier_order(&trail, device.as_str(), now_ms) {
                        let why = state.discard(&duplicate);
                        unit.stores.area.note_discarded_by_exit(None, &msg_id, &why);
                    }
                }
                Some(outcome) if !is_moved => {
                    state.claim_for_forwarded(&trail, msg_id, device.as_str(), unit.id, now_ms);
                    if let Arrival::Held(record) = *outcome {
                        let risks = Risks { is_held: true, ..Risks::default() };
                        unit.stores.watched.add(record, trail, risks, unit.id, &mut unit.turn.batch);
                    }
                }
                _ => {}
            }
        }
        unit.commit(self);
    }
}
