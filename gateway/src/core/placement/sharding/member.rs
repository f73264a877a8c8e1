//! A member's side: applies the hub's topology and entries, and returns what it has for MQ.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mq_wire::{Chars, Mqmd, MsgId, QMgrName, QName, Reason};
use mqe::area::{CopyState, Intake};
use mqe::outbox::{Capacity, OutboxEntry, OutboxError, device_lane};
use mqe::slots::SlotSet;
use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};
use store::{Commit, Id, UnitId};

use super::Sharding;
use super::claims::{ends_term, keep_for_recipients, store_recipients_keys};
use super::note::{Part, Routed, Stub, Upstream};
use super::original::{Original, to_trailer};
use super::queues::{AppliedEntries, HUB_QUEUE, NOT_QUEUED, Refused};
use super::repeats::uncount_earlier_copies;
use super::resize::ShardingError;
use super::route::to_entry;
use super::topology::{Phase, Topology};
use crate::core::exit_state::{ClaimChange, MovingKeys};
use crate::core::messages::{Delivery, DevicePutBody, Disposition, Refusal, Transfer, TransferResult};
use crate::core::placement::Placement;
use crate::core::undelivered::policy::{Custody, RefusalSource, Verdict};
use crate::refusal::RefusedBy;

use crate::core::placement::claims::{Stay, may_miss_everyone};
use crate::core::presence::Presence;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::{DeadLetter, dead_letter, share_data};
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::reports::RequestedReport;
use crate::core::unit::stores::Stores;

/// The lane of the receipts and parts, and that of the messages that are routed again. Others are those of devices.
pub(super) const ANSWERS_LANE: u64 = 1;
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
    /// The message, if a refusal needs a record because the gateway has accepted it before.
    pub(crate) accepted: Option<Box<DeviceMessage>>,
}

/// Whether a member has a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Whereabouts {
    Known,
    Unknown,
    /// The member does not have it, and does not own its slot.
    Elsewhere,
}

impl Sharding {
    pub(in crate::core) fn on_unit_ended(&mut self, unit: UnitId, is_committed: bool) {
        self.merges.on_unit_ended(unit, is_committed);
    }
}

impl Placement {
    pub(super) fn accepted_sharding(&self) -> Result<&Sharding, ShardingError> {
        let sharding = self.sharding.as_ref().ok_or(ShardingError::NotSharded)?;
        match sharding.topology.member(sharding.name) {
            None => Err(ShardingError::NotAdded(sharding.name)),
            Some(_) if !sharding.is_accepted() => Err(ShardingError::OtherStore(sharding.name)),
            Some(_) => Ok(sharding),
        }
    }

    pub(in crate::core) fn may_hub_have_letters(&self) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| !sharding.is_hub && sharding.expects_letters)
    }

    /// Records what the hub has said about its dead letters.
    pub(crate) fn expect_letters(&mut self, may_exist: bool) {
        self.sharding.iter_mut().for_each(|sharding| sharding.expects_letters = may_exist);
    }

    /// Applies the hub's topology, if it is newer and is meant for this store.
    pub(crate) fn offer_topology(
        &mut self,
        new: Topology,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let Some(sharding) = self.sharding.as_mut().filter(|sharding| !sharding.is_hub) else { return };
        let is_for_this_store =
            new.member(sharding.name).is_some_and(|member| member.store == sharding.store);
        if new.version <= sharding.topology.version || !is_for_this_store {
            return;
        }
        if ends_term(sharding.name, &sharding.topology, &new) {
            stores.exit_state.end_term(turn.now.wall_ms, &mut turn.batch);
        }
        let hub_store = |topology: &Topology| topology.hub().map(|hub| hub.store);
        if hub_store(&new) != hub_store(&sharding.topology) {
            let mut commit = Commit::default();
            sharding.applied.clear(|key| key == AppliedEntries::key(None), &mut commit);
            turn.batch.commit(commit);
            sharding.sent_marks.clear();
        }
        sharding.unblock_restored(&mut stores.outbox, &mut turn.batch);
        self.set_topology(new, presence, stores, turn);
    }

    /// Applies entries from the hub in order, up to the first that is refused.
    pub(crate) fn apply_routed(
        &mut self,
        batch: RoutedBatch,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> TransferResult {
        let RoutedBatch { mut transfers, notes, deleted } = batch;
        let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
        let mut unit = Unit::begin(stores, turn);

        let mut applied = Vec::new();
        while let Some((transfer, note)) =
            transfers.front().and_then(|transfer| Some((transfer, notes.get(&transfer.key.id)?)))
        {
            let first_op = unit.turn.batch.ops().len();
            let disposition = match self.apply_entry(transfer, note, &mut unit) {
                Ok(disposition) => disposition,
                Err(refusal) => {
                    result.refused.push(refusal.for_message(transfer.key));
                    break;
                }
            };
            result.count(disposition);
            unit.stores.trace_undelivered(transfer, disposition);

            let id = transfer.key.id;
            if disposition == Disposition::Parked {
                unit.stores.watched.set_routed_entry(id, first_op, unit.id, &mut unit.turn.batch);
            }
            let is_queued = disposition == Disposition::Moved && !has_missed(transfer, first_op, &unit);
            applied.push((id, (!is_queued).then_some(NOT_QUEUED)));
            transfers.pop_front();
        }
        if let Some(sharding) = &mut self.sharding {
            sharding.applied.record(None, &deleted, applied, &mut unit.record);
        }
        unit.commit(self);
        turn.urgent = true;
        TransferResult { remaining: transfers, ..result }
    }

    fn apply_entry(
        &self,
        transfer: &Transfer,
        RoutedNote { note, device, origin, before_exits, accepted }: &RoutedNote,
        unit: &mut Unit<'_>,
    ) -> Result<Disposition, Refusal> {
        let refusal = |error| Refusal::from_undelivered(&error, RefusalSource::Destination);
        let record_refused = |state, unit: &mut Unit<'_>| {
            device.zip(accepted.as_deref()).is_some_and(|(to, message)| {
                unit.stores.area.record_refused(to, message, state, &mut unit.record, &mut unit.turn.batch)
            })
        };
        if let Delivery::Device { message, .. } = &transfer.delivery {
            unit.stores.note_end_mark(message, unit.turn);
        }
        let first_op = unit.turn.batch.ops().len();
        let (disposition, is_stored) = match (&transfer.delivery, note) {
            (Delivery::Queue { message }, &Routed::Cancel { subject, is_operators, stub }) => {
                apply_cancellation(subject.0, is_operators, message, stub, unit);
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, &Routed::Group { scope, stub, is_retry }) => {
                // Copies that move here later can share the body.
                unit.turn.batch.deduplicate(message.payload.clone());
                let stored = unit.stores.area.accept_scoped_as(
                    unit.turn.mqe_now(),
                    (*device, scope),
                    message,
                    is_retry,
                    unit.id,
                    &mut unit.turn.batch,
                );
                let empty =
                    (!stored.map_err(refusal)?).then(|| unknown_group(transfer, *device, *origin, unit.turn));
                self.watch_copying(message, first_op, scope.len(), unit);
                send_receipt(stub, empty.is_none(), empty, unit);
                return Ok(Disposition::Moved);
            }
            (Delivery::Queue { message }, &Routed::Request { request, stub }) => {
                let outcome = unit.stores.area.accept_rollout_request(
                    (stub.subject.0, request),
                    Some(message),
                    unit.id,
                );
                let refused = outcome.err().map(|error| (error.reason(), to_entry(None, message)));
                send_receipt(stub, refused.is_none(), refused, unit);
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, Routed::Hold { due_ms, .. }) => {
                let trailer = to_trailer(message, before_exits.as_deref());
                unit.stores
                    .area
                    .hold_until(
                        unit.turn.mqe_now(),
                        (*device, message),
                        &trailer,
                        *due_ms,
                        unit.id,
                        &mut unit.turn.batch,
                    )
                    .map_err(refusal)?;
                self.watch_claims(message, first_op, Stay::Held { unknown_device: None }, unit);
                self.ask_about_device(*device, *due_ms, message, unit);
                self.announce_scheduled_part(*device, message, unit);
                (Disposition::Moved, true)
            }
            (Delivery::Device { device, message }, Routed::Release { scope, stub, release }) => {
                unit.turn.batch.deduplicate(message.payload.clone());
                // Only a new message can be refused, and only if no member has its group.
                let is_unknown =
                    release.is_summarized && release.wave.is_none() && !unit.stores.area.may_keep_for(device);
                let mut applied = **release;
                applied.is_summarized &= !is_unknown;
                let stored = Self::store_release(*device, *scope, message, &applied, unit);
                let is_stored = stored.map_err(refusal)?;
                if may_miss_everyone(release) {
                    self.watch_copying(message, first_op, scope.len(), unit);
                }
                let refused = is_unknown.then(|| unknown_group(transfer, *device, *origin, unit.turn));
                send_receipt(*stub, is_stored && !is_unknown, refused, unit);
                return Ok(Disposition::Moved);
            }
            (_, Routed::FreeClaims { claims }) => {
                unit.change_claims(claims, ClaimChange::Undelivered);
                return Ok(Disposition::Moved);
            }
            (_, Routed::KeepForRecipients { claims, subject, expiry_ms }) => {
                keep_for_recipients(claims, subject.0, *expiry_ms, unit);
                return Ok(Disposition::Moved);
            }
            (Delivery::Queue { message }, Routed::RecipientsKeys) => {
                store_recipients_keys(MovingKeys::decode(&message.payload).unwrap_or_default(), unit);
                return Ok(Disposition::Moved);
            }
            (_, Routed::Duplicate { device, subject, why }) => {
                unit.stores.area.note_discarded_by_exit(
                    DeviceName::new(device).ok().as_ref(),
                    &subject.0,
                    why,
                );
                return Ok(Disposition::Moved);
            }
            (_, Routed::Scheduled { device, due_ms, trail }) => {
                self.watch_if_unknown(device, *due_ms, trail, unit);
                return Ok(Disposition::Moved);
            }
            (Delivery::Queue { message }, Routed::Versions) => {
                unit.stores.area.accept_versions(message.payload.clone(), unit.id);
                return Ok(Disposition::Moved);
            }
            (_, Routed::Repeated(repeats)) => {
                uncount_earlier_copies(repeats, unit);
                return Ok(Disposition::Moved);
            }
            (_, Routed::ScheduledPart(part)) => {
                unit.note_scheduled_part(part, None);
                return Ok(Disposition::Moved);
            }
            (_, Routed::TakenClaims { claims }) => {
                unit.stores.watched.supersede(claims, &mut unit.record);
                return Ok(Disposition::Moved);
            }
            (Delivery::Queue { message }, Routed::LetterRecords) => {
                if !unit.stores.area.import_letters(&message.payload, &mut unit.record, &mut unit.turn.batch)
                {
                    tracing::error!("cannot read the delivery records of dead letters from another member");
                }
                return Ok(Disposition::Moved);
            }
            (Delivery::Device { device, message }, Routed::Parked) => {
                unit.stores
                    .area
                    .accept_parked(unit.turn.mqe_now(), *device, message, unit.id, &mut unit.turn.batch)
                    .map_err(refusal)?;
                self.watch_claims(message, first_op, Stay::Parked(*device), unit);
                (Disposition::Parked, true)
            }
            (Delivery::Device { device, message } | Delivery::Overflow { device, message }, _)
                if !unit.stores.area.owns(device) =>
            {
                send_reroute(*device, message, before_exits.as_deref(), false, unit);
                (Disposition::Moved, false)
            }
            (Delivery::Park { device, message, reason, detail }, _) if self.is_gateway_name(device) => {
                let message = DeviceMessage { origin_qmgr: *origin, ..DeviceMessage::clone(message) };
                self.free_claims(Some(&trail_of(&message, None)), unit);
                let note = Upstream::Park { reason: reason.0, detail: detail.clone() };
                send_to_hub(lane_of(None), &to_entry(None, &message), &note, unit);
                (Disposition::Parked, record_refused(CopyState::DeadLettered, unit))
            }
            (
                Delivery::Device { device, message }
                | Delivery::Overflow { device, message }
                | Delivery::Park { device, message, .. },
                _,
            ) => {
                let is_retry = matches!(note, Routed::Direct { is_retry: true, .. });
                let intake = match transfer.delivery {
                    Delivery::Park { .. } => Intake::Park,
                    Delivery::Overflow { .. } if is_retry => Intake::OverflowRetry,
                    Delivery::Overflow { .. } => Intake::Overflow,
                    _ if is_retry => Intake::Retry,
                    _ => Intake::Deliver,
                };
                let is_live = message.to_mq(unit.turn.now.wall_ms).is_some();
                match self.store_here(*device, message, intake, unit) {
                    Ok(report) => {
                        if let Some(report) = report {
                            // As at a source, a report that has no place is dropped.
                            _ = self.put_report(Some(device), *origin, &report, unit);
                        }
                        (
                            if intake == Intake::Park { Disposition::Parked } else { Disposition::Moved },
                            is_live || record_refused(CopyState::Expired, unit),
                        )
                    }
                    Err(error)
                        if matches!(note, Routed::Direct { is_from_device: true, .. })
                            && Custody::Sender.decide(RefusedBy::DeviceStore(&error))
                                == Verdict::DeadLetter =>
                    {
                        let letter =
                            DeadLetter::for_device(message, device, error.reason(), unit.turn.now.wall_ms);
                        let disposition = Disposition::for_dead_letter(&letter);
                        self.free_claims(letter.trail(), unit);
                        send_letter(Some(*device), QMgrName::BLANK, letter, unit);
                        (disposition, false)
                    }
                    Err(error) => return Err(unit.stores.refusal_by_store(&error, *device, intake)),
                }
            }
            (Delivery::Discard(reason), _) => {
                let letter = dead_letter(&transfer.original, None, *reason);
                self.free_claims(letter.trail(), unit);
                unit.stores.note_refused_part(letter.recipient(transfer.reporter), &letter.md, *reason);
                send_report(*device, *origin, &RequestedReport::exception(&letter), unit);
                (Disposition::Discarded, record_refused(CopyState::Discarded, unit))
            }
            (Delivery::DeadLetter(reason), _) => {
                let mut letter = dead_letter(&transfer.original, None, *reason);
                letter.explanation.clone_from(&transfer.explanation);
                let disposition = Disposition::for_dead_letter(&letter);
                let state = letter.copy_state();
                self.free_claims(letter.trail(), unit);
                unit.stores.note_refused_part(letter.recipient(transfer.reporter), &letter.md, *reason);
                // The hub has the queue, and its refusal must not hold up this member's other devices.
                send_letter(*device, *origin, letter, unit);
                (disposition, record_refused(state, unit))
            }
            _ => {
                return Err(Refusal::undeliverable(
                    Reason::UNEXPECTED_ERROR,
                    "the entry does not match its note",
                ));
            }
        };
        note.stub().into_iter().for_each(|stub| send_receipt(stub, is_stored, None, unit));
        Ok(disposition)
    }

    /// Sends a device's put. Returns the entry's id if the response must wait for the hub.
    pub(in crate::core::placement) fn send_put(
        &self,
        device: DeviceName,
        rights: qmgr::Rights,
        body: &DevicePutBody,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Id>, Reason> {
        // Check now what the queue manager will check later, while the device can still learn of a refusal.
        body.message.check_properties_for_mq()?;
        qmgr::check_message(&body.message.descriptor, &body.message.payload)?;
        let mut entry = OutboxEntry { q_mgr: body.q_mgr, ..to_entry(Some(device), &body.message) };
        self.mark_claims_as_checked(&mut entry.message);
        let note = match body.token.map(|(_, queue)| queue.to_string()) {
            reply_queue if matches!(rights, qmgr::Rights::Device) => Upstream::Authorised { reply_queue },
            Some(reply_queue) => Upstream::Request { reply_queue },
            None => Upstream::Put,
        };
        let lane = (device_lane(&device), Capacity::Whole);
        match unit.stores.outbox.add(
            HUB_QUEUE,
            lane,
            (&entry, &note.to_bytes()),
            unit.id,
            &mut unit.turn.batch,
        ) {
            Ok(id) => {
                Ok(self.sharding.as_ref().is_some_and(|sharding| sharding.settings.put_wait).then_some(id))
            }
            Err(OutboxError::Full { .. })
                if !unit.stores.outbox.can_never_hold(HUB_QUEUE, &entry, Some(unit.id)) =>
            {
                Err(Reason::Q_FULL)
            }
            Err(_) => Err(Reason::MSG_TOO_BIG_FOR_Q),
        }
    }

    /// Inhibits puts to a member's transmission queue after the startup scripts, because only the hub routes messages.
    pub(super) fn refuse_applications(&mut self, stores: &mut Stores, turn: &mut Turn) {
        let Some(sharding) = self.sharding.as_mut().filter(|it| !it.is_hub && !it.refuses_applications)
        else {
            return;
        };
        sharding.refuses_applications = turn.is_serving;
        if sharding.refuses_applications
            && let Ok(alter) =
                mqsc::read_command(&format!("ALTER QLOCAL('{}') PUT(DISABLED)", self.primary_name()))
        {
            stores.queue_manager.run(turn.qmgr_now(), &alter, &mut turn.batch, &mut turn.mq_effects);
        }
    }

    /// Reports the progress of a step that takes slots from this member. Each mark follows the entries that it is about.
    pub(super) fn send_marks(&mut self, presence: &Presence, stores: &mut Stores, turn: &mut Turn) {
        let Some(sharding) = &self.sharding else { return };
        let Topology { epoch, step: Some(ref step), .. } = *sharding.topology else { return };
        let is_due = |mark| {
            step.from == sharding.name && step.phase != Phase::Closing && !sharding.sent_marks.contains(&mark)
        };
        let (mark, lane, note) = if is_due(Mark::Vacated) {
            if !stores.area.has_vacated() || stores.area.has_untried_letters(&step.slots) {
                return;
            }
            (Mark::Vacated, REROUTE_LANE, Upstream::Vacated { epoch })
        } else if is_due(Mark::Announced)
            && let Some(sequence) = presence.sequence_after_events_of(&step.slots)
        {
            (Mark::Announced, self.events_lane(), Upstream::Announced { epoch, sequence })
        } else {
            return;
        };

        let mut unit = Unit::begin(stores, turn);
        if mark == Mark::Vacated && step.moves_letter_records && !step.is_vacated {
            send_letter_records(&step.slots, &mut unit);
        }
        send_to_hub(lane, &to_entry(None, &empty_message()), &note, &mut unit);
        unit.commit(self);
        self.sharding.iter_mut().for_each(|sharding| _ = sharding.sent_marks.insert(mark));
        self.send_marks(presence, stores, turn);
    }

    pub(in crate::core::placement) fn events_lane(&self) -> u64 {
        lane_of(DeviceName::try_from(self.primary_name()).ok())
    }
}

/// Returns whether this member has a device or group.
pub(crate) fn whereabouts_of(device: &DeviceName, stores: &Stores) -> Whereabouts {
    match stores.area.device(device) {
        None if stores.area.group(device).is_some() => Whereabouts::Known,
        Some(_) => Whereabouts::Known,
        None if stores.area.owns(device) => Whereabouts::Unknown,
        None => Whereabouts::Elsewhere,
    }
}

/// Returns whether a message that was applied since the batch had `first_op` operations has come too late, or has no recipient here.
fn has_missed(transfer: &Transfer, first_op: usize, unit: &Unit<'_>) -> bool {
    let (Delivery::Device { device, message } | Delivery::Overflow { device, message }) = &transfer.delivery
    else {
        return false;
    };
    if device.is_class() {
        return !unit.stores.watched.has_first_written(&unit.turn.batch.ops()[first_op..]);
    }
    message.expiry_ms.is_some_and(|at| at <= unit.turn.now.wall_ms) || !unit.stores.area.owns(device)
}

fn apply_cancellation(
    msg_id: MsgId,
    is_operators: bool,
    request: &DeviceMessage,
    stub: Option<Stub>,
    unit: &mut Unit<'_>,
) {
    if is_operators {
        return unit.stores.area.accept_operators_cancellation(msg_id, request, unit.id);
    }
    let outcome = match stub {
        Some(_) => unit.stores.area.accept_cancellation(msg_id, request, unit.id),
        None => {
            let descriptor =
                Mqmd { msg_id: MsgId::NONE, reply_to_q: QName::BLANK, ..request.descriptor.clone() };
            unit.stores.area.accept_cancellation(
                msg_id,
                &DeviceMessage { descriptor, ..request.clone() },
                unit.id,
            )
        }
    };
    let refused = outcome.err().map(|error| (error.reason(), to_entry(None, request)));
    stub.into_iter().for_each(|stub| send_receipt(stub, refused.is_none(), refused.clone(), unit));
}

fn send_receipt(stub: Stub, is_stored: bool, refused: Option<(Reason, OutboxEntry)>, unit: &mut Unit<'_>) {
    let (refusal, entry) = refused.unzip();
    let note = Upstream::Receipt { stub, is_stored, refusal: refusal.map(|reason| reason.0) };
    send_to_hub(ANSWERS_LANE, &entry.unwrap_or_else(|| to_entry(None, &empty_message())), &note, unit);
}

/// Sends this member's share of a summary. `request` is the message that asked for it.
pub(super) fn send_part(part: Part, request: &DeviceMessage, unit: &mut Unit<'_>) {
    send_to_hub(ANSWERS_LANE, &to_entry(None, request), &Upstream::Part(part.into()), unit);
}

pub(in crate::core::placement) fn send_reroute(
    device: DeviceName,
    message: &DeviceMessage,
    before_exits: Option<&DeviceMessage>,
    is_parked: bool,
    unit: &mut Unit<'_>,
) {
    let mut entry = to_entry(Some(device), message);
    let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
    send_to_hub(REROUTE_LANE, &entry, &Upstream::Reroute { is_parked, original }, unit);
}

fn send_letter_records(slots: &SlotSet, unit: &mut Unit<'_>) {
    for payload in unit.stores.area.export_letters(slots, &mut unit.record) {
        let entry = to_entry(None, &DeviceMessage { payload, ..empty_message() });
        send_to_hub(REROUTE_LANE, &entry, &Upstream::LetterRecords, unit);
    }
}

/// Sends a parked message for another device. It precedes this member's part of the summary, so that the hub waits for
/// the new copy too.
pub(in crate::core::placement) fn send_redirect(
    from: DeviceName,
    to: DeviceName,
    message: &DeviceMessage,
    unit: &mut Unit<'_>,
) {
    let entry = OutboxEntry { q_mgr: from.queue_manager(), ..to_entry(Some(to), message) };
    send_to_hub(ANSWERS_LANE, &entry, &Upstream::Redirect, unit);
}

/// Sends a dead letter for the queue manager `origin`, or for the hub's own if that is blank.
pub(in crate::core::placement) fn send_letter(
    device: Option<DeviceName>,
    origin: QMgrName,
    letter: DeadLetter,
    unit: &mut Unit<'_>,
) {
    share_data(&letter.md, &letter.body, &mut unit.turn.batch);
    let entry = letter_entry(device, origin, &letter, unit.turn);
    let note = Upstream::Letter { reason: letter.reason.0, explanation: letter.explanation };
    send_to_hub(lane_of(device), &entry, &note, unit);
}

/// Asks the hub for a report, which it builds as if it had the message.
pub(in crate::core::placement) fn send_report(
    device: Option<DeviceName>,
    origin: QMgrName,
    RequestedReport { kind, md, data }: &RequestedReport,
    unit: &mut Unit<'_>,
) {
    if kind.is_wanted(md) {
        // The report on a segment has the segment's length.
        let data = if md.msg_flags.is_partial() || kind.has_data(md) { data.clone() } else { Bytes::new() };
        let message = DeviceMessage::from_mq(empty_message().queue, origin, md, data, unit.turn.now.wall_ms);
        let note = Upstream::Report { feedback: kind.feedback().0 };
        send_to_hub(lane_of(device), &to_entry(device, &message), &note, unit);
    }
}

/// Sends an entry, whatever the limits. Presence events use the lane of the gateway's name.
pub(in crate::core::placement) fn send_to_hub(
    lane: u64,
    entry: &OutboxEntry,
    note: &Upstream,
    unit: &mut Unit<'_>,
) -> Option<Id> {
    unit.stores
        .outbox
        .add(HUB_QUEUE, (lane, Capacity::None), (entry, &note.to_bytes()), unit.id, &mut unit.turn.batch)
        .ok()
}

/// Returns the message of an entry that has only a note.
pub(in crate::core) fn empty_message() -> DeviceMessage {
    DeviceMessage::new(QName(Chars::truncated("SYSTEM.MQE.SHARDING")), Bytes::new())
}

/// Returns the refusal of a message whose group has no members here.
fn unknown_group(
    transfer: &Transfer,
    group: DeviceName,
    origin: QMgrName,
    turn: &Turn,
) -> (Reason, OutboxEntry) {
    let letter = dead_letter(&transfer.original, None, Reason::UNKNOWN_OBJECT_Q_MGR);
    (letter.reason, letter_entry(Some(group), origin, &letter, turn))
}

/// Returns the entry from which the hub makes a dead letter.
fn letter_entry(
    device: Option<DeviceName>,
    origin: QMgrName,
    letter: &DeadLetter,
    turn: &Turn,
) -> OutboxEntry {
    to_entry(device, &letter.to_message(empty_message().queue, origin, turn.now.wall_ms))
}

pub(super) fn lane_of(device: Option<DeviceName>) -> u64 {
    device.as_ref().map_or(0, device_lane)
}
