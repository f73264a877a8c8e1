//! A member's side: applies the hub's topology and entries, and returns what it has for MQ.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mq_wire::{Chars, Feedback, Mqmd, MsgId, QMgrName, QName, Reason};
use mqe::area::Intake;
use mqe::outbox::{Capacity, OutboxEntry, OutboxError, device_lane};
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;
use serde::{Deserialize, Serialize};
use store::{Commit, Id, UnitId};

use super::note::{Part, Routed, Stub, Subject, Upstream};
use super::original::Original;
use super::queues::AppliedEntries;
use super::route::to_entry;
use super::{HUB_QUEUE, Phase, Refused, Sharding, ShardingError, Topology};
use crate::core::delivery::admit::RequestedReport;
use crate::core::delivery::dead_letter::keep_shared;
use crate::core::delivery::transfer::{Disposition, Refusal};
use crate::core::devices::is_recipients_fault;
use crate::core::event_loop::{Core, Turn};
use crate::core::{DeadLetter, Delivery, DevicePutBody, RefusalSource, Transfer, TransferResult};
use crate::schema::{CopyReport, DeliveryReport};

/// The lane of the receipts and parts, and that of the messages that are routed again. Others are those of devices.
const ANSWERS_LANE: u64 = 1;
const REROUTE_LANE: u64 = 2;

/// A report of the old owner about a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Vacated,
    Announced,
}

/// Entries from the hub, as a source's transfers.
#[derive(Debug)]
pub(crate) struct RoutedBatch {
    pub(crate) transfers: VecDeque<Transfer>,
    pub(crate) notes: RoutedNotes,
    /// The applied entries that the hub has deleted since the last batch.
    pub(crate) deleted: Vec<Refused>,
}

/// The routing details of each entry from the hub, by id.
pub(crate) type RoutedNotes = Arc<BTreeMap<u64, RoutedNote>>;

/// The details of an entry that its transfer does not have.
#[derive(Debug)]
pub(crate) struct RoutedNote {
    pub(crate) note: Routed,
    pub(crate) device: Option<DeviceName>,
    pub(crate) origin: QMgrName,
    /// The message as it was, if the exits have changed it.
    pub(crate) before_exits: Option<Box<DeviceMessage>>,
}

/// Whether a member has a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Presence {
    Known,
    Unknown,
    /// The member does not have it, and does not own its slot.
    Elsewhere,
}

/// Returns the message of an entry that has only a note.
pub(in crate::core) fn empty_message() -> DeviceMessage {
    DeviceMessage::new(QName(Chars::truncated("SYSTEM.MQE.SHARDING")), Bytes::new())
}

impl Core {
    pub(super) fn accepted_sharding(&self) -> Result<&Sharding, ShardingError> {
        let sharding = self.sharding.as_ref().ok_or(ShardingError::NotSharded)?;
        match sharding.topology.member(sharding.name) {
            None => Err(ShardingError::NotAdded(sharding.name)),
            Some(_) if !sharding.is_accepted() => Err(ShardingError::OtherStore(sharding.name)),
            Some(_) => Ok(sharding),
        }
    }

    /// Applies the hub's topology, if it is newer and is meant for this store.
    pub(crate) fn offer_topology(&mut self, new: Topology, turn: &mut Turn) {
        let Some(sharding) = self.sharding.as_mut().filter(|sharding| !sharding.is_hub) else { return };
        let is_for_this_store =
            new.member(sharding.name).is_some_and(|member| member.store == sharding.store);
        if new.version <= sharding.topology.version || !is_for_this_store {
            return;
        }
        let hub_store = |topology: &Topology| topology.hub().map(|hub| hub.store);
        if hub_store(&new) != hub_store(&sharding.topology) {
            let mut commit = Commit::default();
            sharding.applied.clear(|key| key == AppliedEntries::key(None), &mut commit);
            turn.batch.commit(commit);
            sharding.sent_marks.clear();
        }
        sharding.release_queues(&mut self.outbox, &mut turn.batch);
        self.set_topology(new, turn);
    }

    /// Returns whether this member has a device or group.
    pub(crate) fn presence_of(&self, device: &DeviceName) -> Presence {
        match self.area.device(device) {
            None if self.area.group(device).is_some() => Presence::Known,
            Some(_) => Presence::Known,
            None if self.area.owns(device) => Presence::Unknown,
            None => Presence::Elsewhere,
        }
    }

    /// Applies entries from the hub in order, up to the first that is refused.
    pub(crate) fn apply_routed(&mut self, batch: RoutedBatch, turn: &mut Turn) -> TransferResult {
        let RoutedBatch { mut transfers, notes, deleted } = batch;
        let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut applied = Vec::new();
        while let Some((transfer, note)) =
            transfers.front().and_then(|transfer| Some((transfer, notes.get(&transfer.key.id)?)))
        {
            match self.apply_entry(transfer, note, unit, &mut commit, turn) {
                Ok(disposition) => {
                    result.count(disposition);
                    self.trace_undelivered(transfer, disposition);
                }
                Err(refusal) => {
                    result.refused.push(refusal.for_message(transfer.key));
                    break;
                }
            }
            applied.push((transfer.key.id, None));
            transfers.pop_front();
        }
        if let Some(sharding) = &mut self.sharding {
            sharding.applied.record(None, &deleted, applied, &mut commit);
        }
        self.commit_unit(commit, turn);
        turn.urgent = true;
        TransferResult { remaining: transfers, ..result }
    }

    fn apply_entry(
        &mut self,
        transfer: &Transfer,
        RoutedNote { note, device, origin, before_exits }: &RoutedNote,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        let refusal = |error| Refusal::from_undelivered(&error, RefusalSource::Destination);
        let (disposition, is_stored) = match (&transfer.delivery, note) {
            (Delivery::Queue { message }, &Routed::Cancel { subject, is_operators, stub }) => {
                self.apply_cancellation((subject.0, is_operators), (message, stub), unit, turn);
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, &Routed::Group { scope, stub }) => {
                // Copies that move here later can share the body.
                turn.batch.deduplicate(message.payload.clone());
                let stored =
                    self.area.accept_scoped(turn.mqe_now(), (*device, scope), message, unit, &mut turn.batch);
                let empty =
                    (!stored.map_err(refusal)?).then(|| unknown_group(transfer, *device, *origin, turn));
                self.send_receipt(stub, empty.is_none(), empty, unit, turn);
                return Ok(Disposition::Moved);
            }
            (Delivery::Queue { message }, &Routed::Request { request, stub }) => {
                let outcome =
                    self.area.accept_rollout_request((stub.subject.0, request), Some(message), unit);
                let refused = outcome.err().map(|error| (error.reason(), to_entry(None, message)));
                self.send_receipt(stub, refused.is_none(), refused, unit, turn);
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, Routed::Hold { .. }) => {
                let trailer = super::to_trailer(message, before_exits.as_deref());
                self.area
                    .hold(turn.mqe_now(), (*device, message), &trailer, unit, &mut turn.batch)
                    .map_err(refusal)?;
                (Disposition::Moved, true)
            }
            (Delivery::Device { device, message }, Routed::Release { scope, stub, release }) => {
                turn.batch.deduplicate(message.payload.clone());
                let stored = self.area.accept_release(
                    turn.mqe_now(),
                    (*device, *scope),
                    (message, release),
                    unit,
                    &mut turn.batch,
                );
                let is_stored = stored.map_err(refusal)?;
                // Only a new message can be refused, and only if no member has its group.
                let is_unknown =
                    release.is_summarized && release.wave.is_none() && !self.area.may_keep_for(device);
                let refused = is_unknown.then(|| unknown_group(transfer, *device, *origin, turn));
                self.send_receipt(*stub, is_stored && !is_unknown, refused, unit, turn);
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, Routed::Parked) => {
                self.area
                    .accept_parked(turn.mqe_now(), *device, message, unit, &mut turn.batch)
                    .map_err(refusal)?;
                (Disposition::Parked, true)
            }
            (Delivery::Device { device, message }, _) if !self.area.owns(device) => {
                self.send_reroute((*device, message), before_exits.as_deref(), false, unit, turn);
                (Disposition::Moved, false)
            }
            (Delivery::Park { device, message, reason, detail }, _) if self.is_gateway_name(device) => {
                let message = DeviceMessage { origin_qmgr: *origin, ..DeviceMessage::clone(message) };
                let note = Upstream::Park { reason: reason.0, detail: detail.clone() };
                self.send_to_hub(lane_of(None), &to_entry(None, &message), &note, unit, turn);
                (Disposition::Parked, false)
            }
            (Delivery::Device { device, message } | Delivery::Park { device, message, .. }, _) => {
                let intake = match (&transfer.delivery, note) {
                    (Delivery::Park { .. }, _) => Intake::Park,
                    (_, Routed::Direct { is_retry: true, .. }) => Intake::Retry,
                    _ => Intake::Deliver,
                };
                let is_live = message.to_mq(turn.now.wall_ms).is_some();
                match self.store_here(*device, message, intake, unit, turn) {
                    Ok(report) => {
                        if let Some((kind, md, data)) = report {
                            // As at a source, a report that has no place is dropped.
                            _ = self.put_report(Some(device), *origin, kind, (&md, &data), commit, turn);
                        }
                        (
                            if intake == Intake::Park { Disposition::Parked } else { Disposition::Moved },
                            is_live,
                        )
                    }
                    Err(error)
                        if matches!(note, Routed::Direct { is_from_device: true, .. })
                            && is_recipients_fault(&error) =>
                    {
                        let letter = DeadLetter::of_message(
                            message,
                            message.address(device),
                            error.reason(),
                            turn.now.wall_ms,
                        );
                        self.send_letter(Some(*device), QMgrName::BLANK, letter, unit, turn);
                        (Disposition::DeadLettered, false)
                    }
                    Err(error) => return Err(self.refusal_by_store(&error, *device, intake)),
                }
            }
            (Delivery::Discard(reason), _) => {
                let DeadLetter { md, body, .. } = crate::core::dead_letter(&transfer.original, None, *reason);
                self.send_report(
                    *device,
                    *origin,
                    (ReportKind::Exception(Feedback(reason.0)), md, body),
                    unit,
                    turn,
                );
                (Disposition::Discarded, false)
            }
            (Delivery::DeadLetter(reason), _) => {
                let mut letter = crate::core::dead_letter(&transfer.original, None, *reason);
                letter.explanation.clone_from(&transfer.explanation);
                let disposition = Disposition::for_dead_letter(&letter);
                // The hub has the queue, and its refusal must not hold up this member's other devices.
                self.send_letter(*device, *origin, letter, unit, turn);
                (disposition, false)
            }
            _ => {
                return Err(Refusal::undeliverable(
                    Reason::UNEXPECTED_ERROR,
                    "the entry does not match its note",
                ));
            }
        };
        note.stub().into_iter().for_each(|stub| self.send_receipt(stub, is_stored, None, unit, turn));
        Ok(disposition)
    }

    fn apply_cancellation(
        &mut self,
        (msg_id, is_operators): (MsgId, bool),
        (request, stub): (&DeviceMessage, Option<Stub>),
        unit: UnitId,
        turn: &mut Turn,
    ) {
        if is_operators {
            return self.area.accept_operators_cancellation(msg_id, request, unit);
        }
        let outcome = match stub {
            Some(_) => self.area.accept_cancellation(msg_id, request, unit),
            None => {
                let descriptor =
                    Mqmd { msg_id: MsgId::NONE, reply_to_q: QName::BLANK, ..request.descriptor.clone() };
                self.area.accept_cancellation(msg_id, &DeviceMessage { descriptor, ..request.clone() }, unit)
            }
        };
        let refused = outcome.err().map(|error| (error.reason(), to_entry(None, request)));
        stub.into_iter()
            .for_each(|stub| self.send_receipt(stub, refused.is_none(), refused.clone(), unit, turn));
    }

    fn send_receipt(
        &mut self,
        stub: Stub,
        is_stored: bool,
        refused: Option<(Reason, OutboxEntry)>,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        let (refusal, entry) = refused.unzip();
        let note = Upstream::Receipt { stub, is_stored, refusal: refusal.map(|reason| reason.0) };
        self.send_to_hub(
            ANSWERS_LANE,
            &entry.unwrap_or_else(|| to_entry(None, &empty_message())),
            &note,
            unit,
            turn,
        );
    }

    /// Sends this member's share of a summary. `request` is the message that asked for it.
    pub(in crate::core) fn send_part(
        &mut self,
        (msg_id, is_cancellation): (MsgId, bool),
        (report, imported, listed): (Option<DeliveryReport>, u64, Vec<CopyReport>),
        request: &DeviceMessage,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        let part = Part { subject: Subject(msg_id), is_cancellation, report, imported, listed };
        self.send_to_hub(ANSWERS_LANE, &to_entry(None, request), &Upstream::Part(part.into()), unit, turn);
    }

    pub(in crate::core) fn send_reroute(
        &mut self,
        (device, message): (DeviceName, &DeviceMessage),
        before_exits: Option<&DeviceMessage>,
        is_parked: bool,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        let mut entry = to_entry(Some(device), message);
        let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
        self.send_to_hub(REROUTE_LANE, &entry, &Upstream::Reroute { is_parked, original }, unit, turn);
    }

    /// Sends a parked message for another device. It precedes this member's part of the summary, so that the hub waits for
    /// the new copy too.
    pub(in crate::core) fn send_redirect(
        &mut self,
        (to, message): (DeviceName, &DeviceMessage),
        unit: UnitId,
        turn: &mut Turn,
    ) {
        self.send_to_hub(ANSWERS_LANE, &to_entry(Some(to), message), &Upstream::Redirect, unit, turn);
    }

    /// Sends a dead letter for the queue manager `origin`, or for the hub's own if that is blank.
    pub(in crate::core) fn send_letter(
        &mut self,
        device: Option<DeviceName>,
        origin: QMgrName,
        letter: DeadLetter,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        keep_shared(&letter.md, &letter.body, &mut turn.batch);
        let entry = letter_entry(device, origin, &letter, turn);
        let note = Upstream::Letter { reason: letter.reason.0, explanation: letter.explanation };
        self.send_to_hub(lane_of(device), &entry, &note, unit, turn);
    }

    /// Asks the hub for a report, which it builds as if it had the message.
    pub(in crate::core) fn send_report(
        &mut self,
        device: Option<DeviceName>,
        origin: QMgrName,
        (kind, md, data): RequestedReport,
        unit: UnitId,
        turn: &mut Turn,
    ) {
        if kind.is_wanted(&md) {
            // The report on a segment has the segment's length.
            let data = if md.msg_flags.is_partial() || kind.has_data(&md) { data } else { Bytes::new() };
            let message = DeviceMessage::from_mq(empty_message().queue, origin, &md, data, turn.now.wall_ms);
            let note = Upstream::Report { feedback: kind.feedback().0 };
            self.send_to_hub(lane_of(device), &to_entry(device, &message), &note, unit, turn);
        }
    }

    /// Sends a device's put. Returns the entry's id if the response must wait for the hub.
    pub(in crate::core) fn send_put(
        &mut self,
        (device, rights): (DeviceName, qmgr::Rights),
        body: &DevicePutBody,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        // Check now what the queue manager will check later, while the device can still learn of a refusal.
        body.message.check_properties_for_mq()?;
        qmgr::check_message(&body.message.descriptor, &body.message.payload)?;
        let entry = OutboxEntry { q_mgr: body.q_mgr, ..to_entry(Some(device), &body.message) };
        let note = match body.token.map(|(_, queue)| queue.to_string()) {
            reply_queue if matches!(rights, qmgr::Rights::Device) => Upstream::Authorised { reply_queue },
            Some(reply_queue) => Upstream::Request { reply_queue },
            None => Upstream::Put,
        };
        let lane = (device_lane(&device), Capacity::Whole);
        match self.outbox.add(HUB_QUEUE, lane, (&entry, &note.to_bytes()), unit, &mut turn.batch) {
            Ok(id) => {
                Ok(self.sharding.as_ref().is_some_and(|sharding| sharding.settings.put_wait).then_some(id))
            }
            Err(OutboxError::Full { .. }) if !self.outbox.can_never_hold(HUB_QUEUE, &entry, Some(unit)) => {
                Err(Reason::Q_FULL)
            }
            Err(_) => Err(Reason::MSG_TOO_BIG_FOR_Q),
        }
    }

    /// Sends an entry, whatever the limits. Presence events use the lane of the gateway's name.
    pub(in crate::core) fn send_to_hub(
        &mut self,
        lane: u64,
        entry: &OutboxEntry,
        note: &Upstream,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Option<Id> {
        self.outbox
            .add(HUB_QUEUE, (lane, Capacity::None), (entry, &note.to_bytes()), unit, &mut turn.batch)
            .ok()
    }

    /// Inhibits puts to a member's transmission queue after the startup scripts, because only the hub routes messages.
    pub(super) fn refuse_applications(&mut self, turn: &mut Turn) {
        let Some(sharding) = self.sharding.as_mut().filter(|it| !it.is_hub && !it.refuses_applications)
        else {
            return;
        };
        sharding.refuses_applications = self.context.serving.load(std::sync::atomic::Ordering::Acquire);
        if sharding.refuses_applications
            && let Ok(alter) =
                mqsc::read_command(&format!("ALTER QLOCAL('{}') PUT(DISABLED)", self.context.primary_name()))
        {
            self.queue_manager.run(turn.qmgr_now(), &alter, &mut turn.batch, &mut turn.mq_effects);
        }
    }

    /// Reports the progress of a step that takes slots from this member. Each mark follows the entries that it is about.
    pub(super) fn send_marks(&mut self, turn: &mut Turn) {
        let Some(sharding) = &self.sharding else { return };
        let Topology { epoch, step: Some(ref step), .. } = *sharding.topology else { return };
        let is_due = |mark| {
            step.from == sharding.name && step.phase != Phase::Closing && !sharding.sent_marks.contains(&mark)
        };
        let (mark, lane, note) = if is_due(Mark::Vacated) {
            if !self.area.has_vacated() {
                return;
            }
            (Mark::Vacated, REROUTE_LANE, Upstream::Vacated { epoch })
        } else if is_due(Mark::Announced)
            && let Some(sequence) = self.sequence_after_events_of(&step.slots)
        {
            (Mark::Announced, self.events_lane(), Upstream::Announced { epoch, sequence })
        } else {
            return;
        };
        let unit = turn.batch.new_unit();
        self.send_to_hub(lane, &to_entry(None, &empty_message()), &note, unit, turn);
        self.commit_sealed_unit(unit, Commit { unit: Some(unit), ..Commit::default() }, turn);
        self.sharding.iter_mut().for_each(|sharding| _ = sharding.sent_marks.insert(mark));
        self.send_marks(turn);
    }

    pub(in crate::core) fn events_lane(&self) -> u64 {
        lane_of(DeviceName::try_from(self.context.primary_name()).ok())
    }
}

impl Sharding {
    /// Keeps a device for later if its slot is arriving, because the old owner's last events must come first.
    pub(in crate::core) fn holds_events_of(&mut self, number: u32, device: &DeviceName) -> bool {
        let step = self.topology.step.as_ref();
        let is_held = step.is_some_and(|step| step.to == self.name && step.slots.covers(device));
        self.unannounced.extend(is_held.then_some(number));
        is_held
    }

    /// Returns the devices whose events were held, if the topology has changed since `version`.
    pub(in crate::core) fn take_held_events(
        &mut self,
        version: &mut u64,
    ) -> impl Iterator<Item = u32> + use<> {
        let has_changed = std::mem::replace(version, self.topology.version) != self.topology.version;
        has_changed.then(|| std::mem::take(&mut self.unannounced)).into_iter().flatten()
    }

    pub(in crate::core) fn presence_sequence(&self) -> u64 {
        self.topology.presence_sequence
    }

    pub(in crate::core) fn on_unit_ended(&mut self, unit: UnitId, is_committed: bool) {
        self.merges.on_unit_ended(unit, is_committed);
    }

    pub(in crate::core) fn wake_pull(&mut self, queue: &str) {
        self.waiting_pulls.remove(queue);
    }
}

/// Returns the refusal of a message whose group has no members here.
fn unknown_group(
    transfer: &Transfer,
    group: DeviceName,
    origin: QMgrName,
    turn: &Turn,
) -> (Reason, OutboxEntry) {
    let letter = crate::core::dead_letter(&transfer.original, None, Reason::UNKNOWN_OBJECT_Q_MGR);
    (letter.reason, letter_entry(Some(group), origin, &letter, turn))
}

/// Returns the entry from which the hub makes a dead letter.
fn letter_entry(
    device: Option<DeviceName>,
    origin: QMgrName,
    letter: &DeadLetter,
    turn: &Turn,
) -> OutboxEntry {
    let DeadLetter { queue, q_mgr, md, body, file, .. } = letter;
    let message = DeviceMessage::from_mq(empty_message().queue, origin, md, body.clone(), turn.now.wall_ms);
    to_entry(device, &message.with_via(*queue, *q_mgr).with_file(file.clone()))
}

pub(super) fn lane_of(device: Option<DeviceName>) -> u64 {
    device.as_ref().map_or(0, device_lane)
}
