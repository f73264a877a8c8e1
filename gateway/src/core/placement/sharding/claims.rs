//! Passes changes to claimed keys between the gateways. The hub has all keys, and a member also those of its devices' puts.

use std::collections::BTreeSet;

use bytes::Bytes;
use mq_wire::{MsgId, QMgrName, Reason};
use mqe::area::{CopyRef, CopyState, CopyView};
use mqe::outbox::OutboxEntry;
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Claim, Trail};
use qmgr::Rights;
use store::Id;
use twox_hash::XxHash64;

use super::Sharding;
use super::member::{lane_of, send_to_hub};
use super::note::{Routed, Subject, Upstream};
use super::route::to_entry;
use super::topology::{Member, MemberName, StoreTag, Topology};
use crate::core::exit_state::{ClaimChange, MovingKeys, Risks};
use crate::core::messages::DevicePutBody;
use crate::core::placement::Placement;
use crate::core::placement::peer_claims::kept_on;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::redrive_queue::redrive_queue;
use crate::core::unit::stores::Stores;

/// The number of removed claims in one note.
const NOTE_CLAIMS_MAX: usize = 100;

impl Sharding {
    /// Returns whether a member has version 0.1.14, and so knows nothing of claimed keys.
    pub(in crate::core::placement) fn has_old_member(&self) -> bool {
        self.topology.serving().any(|member| self.old_members.contains(member))
    }
}

impl Placement {
    /// Removes the other gateway's copies of keys that an operator has removed here.
    pub(in crate::core) fn share_removed_claims(
        &mut self,
        mut claims: Vec<Claim>,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        claims.sort_by_key(|claim| claim.checked_by);
        let by_member = claims.chunk_by(|one, other| one.checked_by == other.checked_by);
        let mut unit = Unit::begin(stores, turn);
        for claims in by_member.flat_map(|claims| claims.chunks(NOTE_CLAIMS_MAX)) {
            let mut trail = Trail::default();
            trail.claims = claims.to_vec();
            self.share_claim_change(&trail, ClaimChange::Undelivered, &mut unit);
        }
        unit.commit(self);
    }

    /// Sends a change to the other gateway that has the keys.
    pub(in crate::core::placement) fn share_claim_change(
        &self,
        trail: &Trail,
        change: ClaimChange,
        unit: &mut Unit<'_>,
    ) {
        let Some(sharding) = &self.sharding else { return };
        if self.is_remote_member() {
            let note = Upstream::Claims { trail: Box::new(trail.clone()), change };
            send_to_hub(lane_of(None), &empty_entry(), &note, unit);
            return;
        }

        // A member may free a key that the hub keeps, because the hub checks every put again.
        if matches!(
            change,
            ClaimChange::Undelivered | ClaimChange::Missed { .. } | ClaimChange::RetryMissed { .. }
        ) && let Some(number) = trail.claims.iter().find_map(|claim| claim.checked_by)
            && let Some(member) = member_with(number, &sharding.topology)
            && sharding.topology.serving().any(|name| name == member.name)
        {
            let note = Routed::FreeClaims { claims: trail.claims.clone() };
            self.add_routed((member.name, false), &empty_entry(), &note, unit);
        }
    }

    /// Frees the keys of a group's message whose members have not responded. Ahead of any resend, they keep the keys for the
    /// devices that have the message. Version 0.1.14 cannot, so with such a member the keys stay.
    pub(in crate::core::placement) fn leave_keys_to_members(
        &self,
        trail: Trail,
        msg_id: MsgId,
        expiry_ms: u64,
        unit: &mut Unit<'_>,
    ) {
        let Some(Sharding { topology, .. }) = self.sharding.as_ref().filter(|it| !it.has_old_member()) else {
            return;
        };

        self.free_claims(Some(&trail), unit);
        let note = Routed::KeepForRecipients { claims: trail.claims, subject: Subject(msg_id), expiry_ms };
        for member in topology.serving() {
            self.add_routed((member, false), &empty_entry(), &note, unit);
        }
    }

    /// Sends keys that count for one device each to all members. They overtake the messages to which they apply.
    pub(in crate::core::placement) fn share_recipients_keys(&self, keys: &MovingKeys, unit: &mut Unit<'_>) {
        let Some(sharding) = self.sharding.as_ref().filter(|_| !keys.is_empty()) else { return };
        let entry = to_entry(None, &DeviceMessage::new(redrive_queue(), keys.encode().into()));
        for member in sharding.topology.serving() {
            self.add_routed((member, false), &entry, &Routed::RecipientsKeys, unit);
        }
    }

    /// Returns the trail of a member's put. One that a restore has brought back gets the number of the new store, because the hub
    /// may have applied it under the old one.
    pub(super) fn trail_of_put(&self, put: &DeviceMessage, sender: MemberName) -> Trail {
        let mut trail = trail_of(put, None);
        let Some(Sharding { topology, .. }) = &self.sharding else { return trail };
        for claim in &mut trail.claims {
            if claim.checked_by.is_some_and(|number| member_with(number, topology).is_none())
                && let Some(member) = topology.member(sender)
            {
                claim.checked_by = Some(number_of(member.store, claim.term));
            }
        }
        trail
    }

    /// Frees the keys of a put that the hub has found to be a duplicate, at the gateway whose exits have claimed them.
    pub(super) fn free_claims_of_duplicate(&self, trail: &Trail, unit: &mut Unit<'_>) {
        if trail.claims.iter().any(|claim| claim.checked_by.is_some()) {
            self.share_claim_change(trail, ClaimChange::Undelivered, unit);
        } else {
            self.free_claims(Some(trail), unit);
        }
    }

    /// Names this member in the claims of a put that it sends to the hub.
    pub(super) fn mark_claims_as_checked(&self, put: &mut DeviceMessage) {
        let Some(sharding) = self.sharding.as_ref().filter(|sharding| !sharding.is_hub) else { return };
        let mut trail = trail_of(put, None);
        if trail.claims.is_empty() {
            return;
        }
        for claim in &mut trail.claims {
            claim.checked_by = Some(number_of(sharding.store, claim.term));
        }
        set_trail(put, Some(&trail));
    }

    /// Sends a put that was found to be a duplicate after its exits to the queue that keeps those, if there is one.
    pub(in crate::core::placement) fn keep_duplicate_put(
        &mut self,
        device: DeviceName,
        message: &DeviceMessage,
        trail: &Trail,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let Some(queue) = kept_on(trail) else { return Ok(()) };
        let mut message = DeviceMessage { queue, ..message.clone() };
        let trail = Trail::for_kept(&mut message.descriptor);
        set_trail(&mut message, Some(&trail));
        let body = DevicePutBody { queue, q_mgr: QMgrName::BLANK, token: None, may_emit: None, message };
        if self.is_remote_member() {
            return self.send_put(device, Rights::Device, &body, unit).map(drop);
        }
        self.forward_device_message(device, Rights::Device, &body, false, &mut MsgId::default(), unit)
            .map(drop)
    }

    /// Lets the member of a held message's device free its keys for other addresses, if that device is unknown.
    pub(super) fn ask_about_device(
        &self,
        device: DeviceName,
        due_ms: Option<u64>,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        let trail = Box::new(trail_of(message, None));
        if !trail.claims.is_empty()
            && !device.is_class()
            && let Some(due_ms) = due_ms
            && let Some(destination) = self.topology().destination(Slot::of(&device))
        {
            let note = Routed::Scheduled { device: device.to_string(), due_ms, trail };
            self.add_routed(destination, &empty_entry(), &note, unit);
        }
    }

    /// Does that at the member, and makes the keys final again if the device is added before the message is due.
    pub(super) fn watch_if_unknown(&self, device: &str, due_ms: u64, trail: &Trail, unit: &mut Unit<'_>) {
        let area = &unit.stores.area;
        let is_unknown = |name| area.owns(&name) && !area.has_device(&name) && !area.may_enrol(&name);
        if !DeviceName::new(device).is_ok_and(is_unknown) {
            return;
        }
        self.change_claims(trail, ClaimChange::Parked, unit);
        let risks = Risks {
            parked_for: Some(device.to_owned()),
            expiry_ms: Some(due_ms),
            is_at_hub: true,
            ..Risks::default()
        };
        // The message has no record here, so this is an id that no record can have.
        let id = Id::from_u64(!unit.turn.batch.new_unit().0.as_u64());
        unit.stores.watched.add(id, trail.clone(), risks, unit.id, &mut unit.turn.batch);
    }

    /// Tells the members, of which one has each message, that the keys of parked messages have been taken.
    pub(in crate::core::placement) fn share_taken_claims(&self, claims: Vec<Claim>, unit: &mut Unit<'_>) {
        self.tell_other_members(&Routed::TakenClaims { claims }, unit);
    }

    /// Sends a note to all other members, if this is a hub.
    pub(in crate::core::placement) fn tell_other_members(&self, note: &Routed, unit: &mut Unit<'_>) {
        let Some(sharding) = self.sharding.as_ref().filter(|_| !self.is_remote_member()) else { return };
        for member in sharding.topology.serving().filter(|member| *member != sharding.name) {
            self.add_routed((member, false), &empty_entry(), note, unit);
        }
    }
}

/// Keeps the keys of a group's message for the devices here that have had it, or still can.
pub(super) fn keep_for_recipients(claims: &[Claim], msg_id: MsgId, expiry_ms: u64, unit: &mut Unit<'_>) {
    let now_ms = unit.turn.now.wall_ms;
    let area = &unit.stores.area;
    // An expired copy counts as waiting until it is swept.
    let is_missed = |copy: &CopyView| match copy.state {
        CopyState::Waiting => expiry_ms <= now_ms,
        state => state == CopyState::DeadLettered,
    };
    let missed = area.copies(msg_id, CopyRef::MIN).filter(is_missed);
    let missed = BTreeSet::from_iter(missed.filter_map(|copy| area.name_of(copy.number)));
    let recipients =
        unit.stores.exit_state.certain_recipients(msg_id, area, |device| !missed.contains(device));
    store_recipients_keys(MovingKeys::for_recipients(claims, msg_id, &recipients), unit);
}

pub(super) fn store_recipients_keys(keys: MovingKeys, unit: &mut Unit<'_>) {
    let Stores { exit_state, watched, .. } = &mut *unit.stores;
    exit_state.import(keys, watched, unit.turn.now.wall_ms, &mut unit.turn.batch);
}

/// Returns whether a member may miss, or have missed, that the hub frees keys. Its own must then give way to the hub's.
pub(super) fn ends_term(member: MemberName, old: &Topology, new: &Topology) -> bool {
    let stores = |topology: &Topology| [topology.hub(), topology.member(member)].map(|it| Some(it?.store));
    let has_slots = |topology: &Topology| topology.member(member).is_some_and(|own| !own.slots.is_empty());
    stores(old) != stores(new) || has_slots(old) && !has_slots(new)
}

/// Returns the member whose present store has a number, in any term.
fn member_with(number: u32, topology: &Topology) -> Option<&Member> {
    topology.members.iter().find(|member| number_of(member.store, number as u8) == number)
}

fn number_of(store: StoreTag, term: u8) -> u32 {
    (XxHash64::oneshot(0, &store.0) as u32) << u8::BITS | u32::from(term)
}

/// Returns the entry for a note. Only the note is read, but an entry needs a queue.
pub(super) fn empty_entry() -> OutboxEntry {
    to_entry(None, &DeviceMessage::new(redrive_queue(), Bytes::new()))
}
