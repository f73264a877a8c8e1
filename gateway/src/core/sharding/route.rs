//! The hub's routing: writes a message to the queues of the members that it concerns.

use mq_wire::{MsgId, QMgrName};
use mqe::area::{Counter, EnqueueError, TraceEventKind, TrackingError};
use mqe::outbox::{Capacity, EntryKind, OutboxEntry};
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;
use store::{Commit, UnitId};

use super::merge::{Answer, Ticket};
use super::note::{Routed, Stub, Subject};
use super::original::Original;
use super::queues::Lane;
use super::topology::Destination;
use super::{Phase, Queue, Sharding};
use crate::core::delivery::admit::{RequestedReport, requested_report};
use crate::core::event_loop::{Core, Turn};

/// Where a message comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Sender {
    Application,
    DeadLetterQueue,
    Device(DeviceName),
}

impl Core {
    /// Checks that a message for a device or group can be routed now. Returns whether it requests a summary.
    pub(in crate::core) fn check_route(
        &self,
        sharding: &Sharding,
        (to, message): (DeviceName, &DeviceMessage),
        sender: Sender,
    ) -> Result<bool, EnqueueError> {
        let wants_summary = self.area.check_routing(to, message)?;
        let topology = &sharding.topology;
        if !sharding.is_routing() {
            return Err(EnqueueError::NotRouting);
        }
        // A held cancellation would otherwise hit this later message at only some members.
        if topology.step.is_some() && sharding.merges.is_being_cancelled(message.descriptor.msg_id) {
            return Err(EnqueueError::BehindCancellation);
        }
        // A moving device's puts must leave its member, and only the end of the move empties the held lane.
        if matches!(sender, Sender::Device(device) if topology.step_of(Slot::of(&device)).is_some()) {
            return Ok(wants_summary);
        }
        let members = topology.members.iter().map(|member| member.name).filter(|_| to.is_class());
        let owner = topology.destination(Slot::of(&to)).filter(|_| !to.is_class());
        let mut members = members.chain(owner.map(|(member, _)| member));
        match members.find(|member| !self.outbox.has_room(&Queue::To(*member).name())) {
            Some(member) => Err(EnqueueError::MemberQueueFull(member.0)),
            None => Ok(wants_summary),
        }
    }

    /// Routes a message for a device or group. Returns the report that is due at the hub, which only a group's can be.
    pub(in crate::core) fn route(
        &mut self,
        (to, message): (DeviceName, &DeviceMessage),
        before_exits: Option<&DeviceMessage>,
        sender: Sender,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let sharding = self.sharding.as_ref().ok_or(EnqueueError::NotRouting)?;
        let answer = self.check_route(sharding, (to, message), sender)?.then_some(Answer::Summary);
        let msg_id = message.descriptor.msg_id;
        let mut entry = to_entry(Some(to), message);
        let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
        let original = original.as_ref();
        if !to.is_class() {
            self.route_direct(to, (&entry, original), (sender, answer), unit, turn)?;
            return Ok(None);
        }
        if message.to_mq(turn.now.wall_ms).is_none() {
            self.area.note_undelivered(&msg_id, TraceEventKind::Ended(Counter::Expired, None));
            return Ok(requested_report(ReportKind::Expiration, message, turn));
        }
        let ticket = self.ticket_for((to, message), true, false);
        let may_replace = ticket.key.is_some() && self.keeps_messages();
        let scopes = if may_replace { sharding.topology.scopes_of_all() } else { sharding.topology.scopes() };
        let entries = scopes.into_iter().map(|(destination, scope)| {
            (destination, move |stub| Routed::Group { scope, stub }.with_original(original))
        });
        self.route_with_ticket((msg_id, ticket), entries, &entry, unit, turn);
        Ok(requested_report(ReportKind::Arrival, message, turn))
    }

    /// Routes an entry for one device, whatever the limits.
    pub(super) fn route_direct(
        &mut self,
        to: DeviceName,
        (entry, original): (&OutboxEntry, Option<&Original>),
        (sender, answer): (Sender, Option<Answer>),
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<(), EnqueueError> {
        let msg_id = entry.message.descriptor.msg_id;
        let destination = self.topology().destination(Slot::of(&to)).ok_or(EnqueueError::NotRouting)?;
        let is_retry = sender == Sender::DeadLetterQueue;
        let is_from_device = matches!(sender, Sender::Device(_));
        let note = |stub| Routed::Direct { is_retry, is_from_device, stub };
        if answer.is_some() {
            let entries = [(destination, |stub| note(Some(stub)).with_original(original))];
            self.route_with_ticket((msg_id, Ticket::new(answer)), entries, entry, unit, turn);
        } else {
            let note = if sender == Sender::Application { Routed::Plain } else { note(None) };
            self.add_routed(destination, (entry, &note.with_original(original)), unit, turn);
        }
        Ok(())
    }

    /// Routes an application's request to cancel a message. Only the members know whether it has a record.
    pub(in crate::core) fn route_cancellation(
        &mut self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<(), EnqueueError> {
        let sharding = self.sharding.as_ref().filter(|sharding| sharding.is_routing());
        let sharding = sharding.ok_or(EnqueueError::NotRouting)?;
        // The request could overtake the message at only some members.
        if sharding.merges.is_uncommitted_elsewhere(msg_id, unit) {
            return Err(EnqueueError::Tracking(TrackingError::NoRecord(msg_id)));
        }
        let topology = self.topology();
        let entry = to_entry(None, request);
        let note = |stub| Routed::Cancel { subject: Subject(msg_id), is_operators: false, stub };
        let members =
            self.concerned_members().into_iter().map(|member| (member, topology.is_in_step(member)));
        for (member, _) in members.clone().filter(|(_, is_held)| *is_held) {
            self.add_routed((member, false), (&entry, &note(None)), unit, turn);
        }
        let md = &request.descriptor;
        let answer = (!md.reply_to_q.is_blank()).then_some(Answer::Cancellation(Subject(md.msg_id)));
        let entries = members.map(|destination| (destination, |stub| note(Some(stub))));
        self.route_with_ticket((msg_id, Ticket::of_cancellation(answer)), entries, &entry, unit, turn);
        Ok(())
    }

    /// Routes an operator's cancellation, for the copies that are still on their way to a member.
    pub(crate) fn route_operators_cancellation(&mut self, msg_id: MsgId, turn: &mut Turn) {
        let unit = turn.batch.new_unit();
        self.route_withdrawal(msg_id, unit, turn);
        self.commit_sealed_unit(unit, Commit { unit: Some(unit), ..Commit::default() }, turn);
    }

    /// Routes a cancellation that needs no authority, and gets no answer.
    pub(super) fn route_withdrawal(&mut self, msg_id: MsgId, unit: UnitId, turn: &mut Turn) {
        let topology = self.topology();
        let entry = to_entry(None, &super::member::empty_message());
        let note = Routed::Cancel { subject: Subject(msg_id), is_operators: true, stub: None };
        let held = topology.step.iter().map(|step| (step.to, true));
        for destination in self.concerned_members().into_iter().map(|member| (member, false)).chain(held) {
            self.add_routed(destination, (&entry, &note), unit, turn);
        }
    }

    /// Returns whether a member has yet to apply a cancellation.
    pub(crate) fn has_routed_cancellations(&self) -> bool {
        let has_one =
            |queue: Queue| self.outbox.lanes(&queue.name()).any(|key| Lane::from_key(key).is_cancellation);
        self.topology().members.iter().any(|member| has_one(Queue::To(member.name)))
    }

    /// Routes a message that a member has returned, because the slot of its device is another's.
    pub(super) fn reroute(
        &mut self,
        (entry, original): (&OutboxEntry, Option<&Original>),
        is_parked: bool,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        let topology = self.topology();
        let Some((member, is_held)) = entry.device.and_then(|device| topology.destination(Slot::of(&device)))
        else {
            return;
        };
        // A parked message is older than those in the held lane.
        let is_ahead = is_parked && topology.step.as_ref().is_some_and(|step| step.phase == Phase::Moving);
        let note = if is_parked { Routed::Parked } else { Routed::Plain.with_original(original) };
        self.add_routed((member, is_held && !is_ahead), (entry, &note), unit, turn);
    }

    pub(super) fn route_with_ticket(
        &mut self,
        (msg_id, mut ticket): (MsgId, Ticket),
        entries: impl IntoIterator<Item = (Destination, impl FnOnce(Stub) -> Routed)>,
        entry: &OutboxEntry,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        let Some(sharding) = &mut self.sharding else { return };
        let number = sharding.merges.next_number(&turn.batch);
        for (index, (destination, note)) in entries.into_iter().enumerate() {
            let note = note(Stub { subject: Subject(msg_id), ticket: number, index });
            let id = self.add_routed(destination, (entry, &note), unit, turn);
            ticket.awaited.push(id.map(|id| (destination.0, id.as_u64())));
        }
        if let Some(sharding) = &mut self.sharding {
            sharding.merges.add_ticket((Subject(msg_id), number), ticket, unit, &mut turn.batch);
        }
    }

    /// Writes an entry, whatever the limits. Every member in the topology has a queue.
    pub(super) fn add_routed(
        &mut self,
        (member, is_held): Destination,
        (entry, note): (&OutboxEntry, &Routed),
        unit: UnitId,
        turn: &mut Turn,
    ) -> Option<store::Id> {
        let lane = Lane {
            epoch: self.sharding.as_ref()?.topology.epoch,
            is_held,
            is_cancellation: matches!(note, Routed::Cancel { .. }),
            is_parked: *note == Routed::Parked,
        };
        let queue = Queue::To(member).name();
        self.outbox
            .add(&queue, (lane.key(), Capacity::None), (entry, &note.to_bytes()), unit, &mut turn.batch)
            .ok()
    }
}

pub(super) fn to_entry(device: Option<DeviceName>, message: &DeviceMessage) -> OutboxEntry {
    OutboxEntry { kind: EntryKind::Put, device, q_mgr: QMgrName::BLANK, message: message.clone() }
}
