//! The hub's routing: writes a message to the queues of the members that it concerns.

use mq_wire::{MsgId, QMgrName};
use mqe::area::{Counter, EnqueueError, Intake, TraceEventKind, TrackingError};
use mqe::outbox::{Capacity, EntryKind, OutboxEntry};
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;

use super::Sharding;
use super::member::empty_message;
use super::merge::{Answer, Ticket};
use super::note::{Routed, Stub, Subject};
use super::original::Original;
use super::queues::{Lane, LaneContent, Queue};
use super::releases::ticket_for;
use super::topology::{Destination, MemberName, Phase};
use crate::core::placement::Placement;
use crate::core::placement::claims::Stay;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::reports::{RequestedReport, requested_report};
use crate::core::unit::stores::Stores;

/// Where a message comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::core) enum Sender {
    Application,
    /// The message has been held, and has its turn now.
    Schedule {
        is_retry: bool,
    },
    DeadLetterQueue,
    Device(DeviceName),
}

impl Sender {
    pub(in crate::core) fn of_held(message: &DeviceMessage) -> Self {
        Self::Schedule { is_retry: trail_of(message, None).is_held_retry }
    }

    pub(in crate::core) fn intake(self) -> Intake {
        match self {
            Self::DeadLetterQueue | Self::Schedule { is_retry: true } => Intake::Retry,
            _ => Intake::Deliver,
        }
    }
}

impl Placement {
    /// Routes a message for a device or group. Returns the report that is due at the hub, which only a group's can be.
    pub(in crate::core::placement) fn route(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        sender: Sender,
        unit: &mut Unit<'_>,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let sharding = self.sharding.as_ref().ok_or(EnqueueError::NotRouting)?;
        let answer = check_route(sharding, to, message, sender, unit.stores)?.then_some(Answer::Summary);
        let msg_id = message.descriptor.msg_id;
        let mut entry = to_entry(Some(to), message);
        let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
        let original = original.as_ref();
        if !to.is_class() {
            self.route_direct(to, &entry, original, sender, answer, unit)?;
            return Ok(None);
        }

        if message.to_mq(unit.turn.now.wall_ms).is_none() {
            unit.stores.area.note_undelivered(&msg_id, TraceEventKind::Ended(Counter::Expired, None));
            self.free_claims(Some(&trail_of(message, None)), unit);
            return Ok(requested_report(ReportKind::Expiration, message, unit.turn));
        }
        let mut ticket = ticket_for(to, message, true, false, unit.stores);
        ticket.set_sender(sender, message);
        let may_replace = ticket.key.is_some() && self.keeps_messages(unit.stores);
        let scopes = if may_replace { sharding.topology.scopes_of_all() } else { sharding.topology.scopes() };
        let is_retry = sender.intake() == Intake::Retry;
        let entries = scopes.into_iter().map(|(destination, scope)| {
            (destination, move |stub| Routed::Group { scope, stub, is_retry }.with_original(original))
        });
        self.route_with_ticket(msg_id, ticket, entries, &entry, unit);
        Ok(requested_report(ReportKind::Arrival, message, unit.turn))
    }

    /// Routes an entry for one device, whatever the limits.
    pub(super) fn route_direct(
        &mut self,
        to: DeviceName,
        entry: &OutboxEntry,
        original: Option<&Original>,
        sender: Sender,
        answer: Option<Answer>,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let msg_id = entry.message.descriptor.msg_id;
        let destination = self.topology().destination(Slot::of(&to)).ok_or(EnqueueError::NotRouting)?;
        let is_retry = sender.intake() == Intake::Retry;
        let is_from_device = matches!(sender, Sender::Device(_));
        let was_held = matches!(sender, Sender::Schedule { .. });
        let note = |stub| Routed::Direct { is_retry, is_from_device, was_held, stub };
        if answer.is_some() {
            let entries = [(destination, |stub| note(Some(stub)).with_original(original))];
            self.route_with_ticket(msg_id, Ticket::new(answer), entries, entry, unit);
        } else {
            let note = if sender == Sender::Application { Routed::Plain } else { note(None) };
            self.add_routed(destination, entry, &note.with_original(original), unit);
        }
        Ok(())
    }

    /// Routes an application's request to cancel a message. Only the members know whether it has a record.
    pub(in crate::core::placement) fn route_cancellation(
        &mut self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let sharding = self.sharding.as_ref().filter(|sharding| sharding.is_routing());
        let sharding = sharding.ok_or(EnqueueError::NotRouting)?;
        // The request could overtake the message at only some members.
        if sharding.merges.is_uncommitted_elsewhere(msg_id, unit.id) {
            return Err(EnqueueError::Tracking(TrackingError::NoRecord(msg_id)));
        }

        let topology = self.topology();
        let entry = to_entry(None, request);
        let note = |stub| Routed::Cancel { subject: Subject(msg_id), is_operators: false, stub };
        let members = self
            .concerned_members(unit.stores)
            .into_iter()
            .map(|member| (member, topology.is_in_step(member)));
        for (member, _) in members.clone().filter(|(_, is_held)| *is_held) {
            self.add_routed((member, false), &entry, &note(None), unit);
        }

        let md = &request.descriptor;
        let answer = (!md.reply_to_q.is_blank()).then_some(Answer::Cancellation(Subject(md.msg_id)));
        let entries = members.map(|destination| (destination, |stub| note(Some(stub))));
        self.route_with_ticket(msg_id, Ticket::of_cancellation(answer), entries, &entry, unit);
        Ok(())
    }

    /// Routes an operator's cancellation, for the copies that are still on their way to a member.
    pub(crate) fn route_operators_cancellation(
        &mut self,
        msg_id: MsgId,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let mut unit = Unit::begin(stores, turn);
        self.route_withdrawal(msg_id, &empty_message(), None, &mut unit);
        unit.commit(self);
    }

    /// Routes a cancellation that needs no authority, and gets no answer.
    pub(in crate::core) fn route_withdrawal(
        &self,
        msg_id: MsgId,
        request: &DeviceMessage,
        except: Option<MemberName>,
        unit: &mut Unit<'_>,
    ) {
        let topology = self.topology();
        let entry = to_entry(None, request);
        let note = Routed::Cancel { subject: Subject(msg_id), is_operators: true, stub: None };
        let held = topology.step.iter().map(|step| (step.to, true));
        let open = self.concerned_members(unit.stores).into_iter().map(|member| (member, false));
        for destination in open.chain(held).filter(|(member, _)| Some(*member) != except) {
            self.add_routed(destination, &entry, &note, unit);
        }
    }

    /// Returns whether a member has yet to apply a cancellation.
    pub(crate) fn has_routed_cancellations(&self, stores: &Stores) -> bool {
        let has_one = |queue: Queue| {
            stores
                .outbox
                .lanes(&queue.name())
                .any(|key| Lane::from_key(key).content == LaneContent::Cancellations)
        };
        self.topology().members.iter().any(|member| has_one(Queue::To(member.name)))
    }

    /// Routes a message that a member has returned, because the slot of its device is another's.
    pub(super) fn reroute(
        &self,
        entry: &OutboxEntry,
        original: Option<&Original>,
        is_parked: bool,
        unit: &mut Unit<'_>,
    ) {
        let topology = self.topology();
        let Some(device) = entry.device else { return };
        let Some((member, is_held)) = topology.destination(Slot::of(&device)) else { return };
        // A parked message is older than those in the held lane.
        let is_ahead = is_parked && topology.step.as_ref().is_some_and(|step| step.phase == Phase::Moving);
        let note = if is_parked { Routed::Parked } else { Routed::Plain.with_original(original) };
        let first_op = unit.turn.batch.ops().len();
        self.add_routed((member, is_held && !is_ahead), entry, &note, unit);
        if !is_parked {
            self.watch_claims(&entry.message, first_op, Stay::Routed(device), unit);
        }
    }

    pub(super) fn route_with_ticket(
        &mut self,
        msg_id: MsgId,
        mut ticket: Ticket,
        entries: impl IntoIterator<Item = (Destination, impl FnOnce(Stub) -> Routed)>,
        entry: &OutboxEntry,
        unit: &mut Unit<'_>,
    ) {
        let Some(sharding) = &mut self.sharding else { return };
        let number = sharding.merges.next_number(&unit.turn.batch);
        for (index, (destination, note)) in entries.into_iter().enumerate() {
            let note = note(Stub { subject: Subject(msg_id), ticket: number, index });
            let first_op = unit.turn.batch.ops().len();
            let id = self.add_routed(destination, entry, &note, unit);
            if let Some(slots) = note.slots_that_may_miss() {
                self.watch_claims(&entry.message, first_op, Stay::GroupTransit { slots }, unit);
            }
            ticket.awaited.push(id.map(|id| (destination.0, id.as_u64())));
        }
        if let Some(sharding) = &mut self.sharding {
            sharding.merges.add_ticket((Subject(msg_id), number), ticket, unit.id, &mut unit.turn.batch);
        }
    }

    /// Writes an entry, whatever the limits. Every member in the topology has a queue.
    pub(super) fn add_routed(
        &self,
        destination: Destination,
        entry: &OutboxEntry,
        note: &Routed,
        unit: &mut Unit<'_>,
    ) -> Option<store::Id> {
        let (member, is_held) = destination;
        let content = match note {
            Routed::Cancel { .. } => LaneContent::Cancellations,
            Routed::Parked | Routed::LetterRecords => LaneContent::MovingWithSlot,
            Routed::FreeClaims { .. } | Routed::RecipientsKeys => LaneContent::Keys,
            _ => LaneContent::Messages,
        };
        let lane = Lane { epoch: self.sharding.as_ref()?.topology.epoch, is_held, content };
        let queue = Queue::To(member).name();
        unit.stores
            .outbox
            .add(
                &queue,
                (lane.key(), Capacity::None),
                (entry, &note.to_bytes()),
                unit.id,
                &mut unit.turn.batch,
            )
            .ok()
    }
}

/// Checks that a message for a device or group can be routed now. Returns whether it requests a summary.
pub(in crate::core::placement) fn check_route(
    sharding: &Sharding,
    to: DeviceName,
    message: &DeviceMessage,
    sender: Sender,
    stores: &Stores,
) -> Result<bool, EnqueueError> {
    // The hub does not know who is in a group, so a due message that waited here would hold up other devices. Its
    // member refuses it instead, and it needs no space in that member's queue because it is stored already.
    let is_due = matches!(sender, Sender::Schedule { .. });
    let wants_summary = if is_due && !to.is_class() {
        stores.area.wants_summary(message)
    } else {
        stores.area.check_routing(to, message)?
    };
    let topology = &sharding.topology;
    if !sharding.is_routing() {
        return Err(EnqueueError::NotRouting);
    }

    // A held cancellation would otherwise hit this later message at only some members.
    if topology.step.is_some() && sharding.merges.is_being_cancelled(message.descriptor.msg_id) {
        return Err(EnqueueError::BehindCancellation);
    }
    // A moving device's puts must leave its member, and only the end of the move empties the held lane.
    if is_due || matches!(sender, Sender::Device(device) if topology.step_of(Slot::of(&device)).is_some()) {
        return Ok(wants_summary);
    }

    let members = topology.members.iter().map(|member| member.name).filter(|_| to.is_class());
    let owner = topology.destination(Slot::of(&to)).filter(|_| !to.is_class());
    let mut members = members.chain(owner.map(|(member, _)| member));
    match members.find(|member| !stores.outbox.has_room(&Queue::To(*member).name())) {
        Some(member) => Err(EnqueueError::MemberQueueFull(member.0)),
        None => Ok(wants_summary),
    }
}

pub(super) fn to_entry(device: Option<DeviceName>, message: &DeviceMessage) -> OutboxEntry {
    OutboxEntry { kind: EntryKind::Put, device, q_mgr: QMgrName::BLANK, message: message.clone() }
}
