//! Passes changes to claimed keys between the gateways. The hub has the keys of messages from MQ, and a member those of its
//! devices' puts.

use bytes::Bytes;
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Stage, Trail};

use super::member::{lane_of, send_to_hub};
use super::note::{Routed, Upstream};
use super::route::to_entry;
use crate::core::exit_state::ClaimChange;
use crate::core::placement::Placement;
use crate::core::unit::Unit;
use crate::core::unit::redrive_queue::redrive_queue;

impl Placement {
    /// Sends a change towards the gateway that has the keys, and returns the change for this one.
    pub(in crate::core::placement) fn share_claim_change(
        &self,
        trail: &Trail,
        change: ClaimChange,
        unit: &mut Unit<'_>,
    ) -> ClaimChange {
        let Some(sharding) = &self.sharding else { return change };
        // Only the note is read, but an entry needs a queue.
        let entry = to_entry(None, &DeviceMessage::new(redrive_queue(), Bytes::new()));
        if self.is_remote_member() {
            send_to_hub(
                lane_of(None),
                &entry,
                &Upstream::Claims { trail: Box::new(trail.clone()), change },
                unit,
            );
            return change;
        }

        if trail.stage == Stage::CheckedPut
            && change == ClaimChange::Undelivered
            && let Some(Ok(sender)) = trail.origin.as_deref().map(DeviceName::new)
            && let Some(member) = sharding.topology.owner(Slot::of(&sender))
            && member != sharding.name
        {
            self.add_routed(
                (member, false),
                &entry,
                &Routed::FreeClaims { claims: trail.claims.clone() },
                unit,
            );
            return ClaimChange::UndeliveredForMember;
        }
        change
    }
}
