//! Takes one message to its destination, within a unit. Local and remote sources, devices' puts, `send`, retries and dry runs
//! share these checks and reports.

mod puts;
pub(super) mod redrive;
pub(super) mod remote;
pub(super) mod transfer;

use std::borrow::Cow;

use mq_wire::{MsgId, QMgrName, QName, Reason};
use mqe::area::{EnqueueError, Intake};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{Rights, RouteOutcome};
use store::DiskSpace;

use self::puts::PlannedPut;

use crate::core::messages::{Delivery, DevicePutBody, Disposition, Refusal, Transfer};
use crate::core::placement::Placement;
use crate::core::placement::control::is_control_queue;
use crate::core::placement::sharding::Sender;
use crate::core::segments::reuse::EarlierUse;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::dead_letter;
use crate::core::undelivered::policy::RefusalSource;
use crate::core::unit::Unit;
use crate::core::unit::reports::reporter;
use crate::core::unit::stores::Stores;

/// A message for the device store.
struct Offer<'a> {
    device: DeviceName,
    message: Cow<'a, DeviceMessage>,
    intake: Intake,
}

/// Takes a message to its destination. The state that its exits wrote joins the unit, unless it is undelivered.
pub(super) fn deliver(
    transfer: &Transfer,
    intake: Intake,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<Disposition, Refusal> {
    let trail = transfer.original.trail();
    let state = transfer.state.as_deref();
    let duplicate = trail.and_then(|trail| {
        unit.stores.exit_state.find_duplicate_for(
            trail,
            transfer.delivery.recipient(),
            Some(unit.id),
            unit.turn.now.wall_ms,
        )
    });

    let disposition = match duplicate {
        Some(_) => Disposition::Discarded,
        None => deliver_message(transfer, intake, placement, unit)?,
    };
    if let Some(used) = transfer.segments.as_ref().filter(|used| used.is_joined) {
        let will_be_prepared = unit.is_remote();
        unit.stores.segments.remove_joined(used.id, unit.id, will_be_prepared, &mut unit.turn.batch);
        used.id.record_use(EarlierUse::Joined, &mut unit.stores.exit_state, unit.id, unit.turn.now.wall_ms);
    }
    if let Some(duplicate) = duplicate {
        unit.discard_and_trace(&duplicate, transfer.msg_id());
        return Ok(disposition);
    }

    let is_undelivered = match &transfer.delivery {
        Delivery::DeadLetter(_) | Delivery::Discard(_) => true,
        // Unlike one that is parked for its device, such a message runs through the exits again.
        Delivery::Park { device, .. } => placement.is_gateway_name(device),
        _ => false,
    };
    if is_undelivered {
        placement.free_claims(trail.filter(|trail| !trail.is_retried_copy), unit);
        unit.stage_state(None);
        return Ok(disposition);
    }
    if let Some(trail) = trail {
        placement.reclaim(trail, transfer.msg_id(), unit);
    }
    unit.stage_state(state);
    if let Some(device) = transfer.delivery.recipient() {
        placement.set_recipient(device, trail, state, unit);
    }
    Ok(disposition)
}

fn deliver_message(
    transfer: &Transfer,
    intake: Intake,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<Disposition, Refusal> {
    if let Some(body) = &transfer.shared_body {
        unit.turn.batch.share_body(body.clone());
    }
    if let Some(Offer { device, message, intake }) = offer_in(&transfer.delivery, intake, unit.stores) {
        unit.stores.note_end_mark(&message, unit.turn);
        let report = if intake == Intake::Park {
            placement.park(device, &message, unit)
        } else {
            let sender = if intake == Intake::Retry { Sender::DeadLetterQueue } else { Sender::Application };
            placement.accept(device, &message, transfer.before_exits.as_deref(), sender, unit)
        };
        let report = report.map_err(|error| unit.stores.refusal_by_store(&error, device, intake))?;
        let origin = message.origin_qmgr;
        match report {
            // As at a source, a report that has no place is dropped.
            Some(report)
                if !unit.is_remote() && placement.remote_recipient(origin, &report, unit).is_some() =>
            {
                _ = placement.put_report(Some(&device), origin, &report, unit);
            }
            Some(report) => unit.report_at_source(reporter(&device), origin, &report),
            None => {}
        }
        let Delivery::Park { detail, .. } = &transfer.delivery else { return Ok(Disposition::Moved) };
        if placement.is_gateway_name(&device) {
            unit.stores.last_park_reason = Some(detail.clone());
        }
        return Ok(Disposition::Parked);
    }

    match &transfer.delivery {
        Delivery::Queue { message } if is_control_queue(&message.queue) => {
            for report in placement.accept_control(message, unit)? {
                unit.report_at_source(None, message.origin_qmgr, &report);
            }
            Ok(Disposition::Moved)
        }
        Delivery::DevicePut { device, body, is_authorised } if !unit.is_remote() => {
            let rights = rights_of_retry(*device, body, *is_authorised, placement, unit.stores)?;
            let routed = placement.route_with_rights(*device, rights, body, &mut MsgId::default(), unit);
            routed.map(|_| Disposition::Moved).map_err(|reason| refused_by(body.queue, reason))
        }
        Delivery::Segment(segment) => {
            let added = match unit.turn.disk_space {
                DiskSpace::Short => Err(Reason::STORAGE_MEDIUM_FULL),
                _ => unit.stores.segments.add(segment, unit.id, &mut unit.turn.batch),
            };
            added.map(|()| Disposition::Moved).map_err(|reason| {
                Refusal::from_reason(reason, "the store for incomplete messages", RefusalSource::Destination)
            })
        }
        Delivery::DeadLetter(reason) | Delivery::Discard(reason) => {
            dispose_of(transfer, *reason, placement, unit)
        }
        delivery => PlannedPut::plan(delivery, unit.is_remote(), placement, unit.stores)?
            .map_or(Ok(Disposition::Discarded), |put| put.apply(placement, unit)),
    }
}

/// Runs the checks of [`Self::deliver`] for a retry, and stores nothing.
pub(super) fn predict_delivery(
    delivery: &Delivery,
    placement: &Placement,
    stores: &mut Stores,
    turn: &Turn,
) -> Result<(), Refusal> {
    if let Some(Offer { device, message, intake }) = offer_in(delivery, Intake::Retry, stores) {
        return placement
            .check_retry(device, &message, intake, stores, turn)
            .map_err(|error| stores.refusal_by_store(&error, device, intake));
    }
    match delivery {
        Delivery::Queue { message } if is_control_queue(&message.queue) => {
            placement.check_control(message, None, stores).map(drop)
        }
        Delivery::DevicePut { device, body, is_authorised } => {
            rights_of_retry(*device, body, *is_authorised, placement, stores)?;
            if body.q_mgr == stores.queue_manager.name()
                && placement.source_for(&body.q_mgr, stores).is_none()
            {
                predict_put(body.queue, body.q_mgr, body.message.payload.len(), stores)?;
            }
            Ok(())
        }
        _ => PlannedPut::plan(delivery, false, placement, stores)?
            .map_or(Ok(()), |put| put.predict(stores, turn)),
    }
}

/// Returns whether the device store would withdraw a delivery's message as soon as it has it.
pub(super) fn is_withdrawn(
    delivery: &Delivery,
    intake: Intake,
    placement: &Placement,
    stores: &Stores,
    turn: &Turn,
) -> Result<bool, EnqueueError> {
    // Only the member that gets a routed message can tell.
    let offer = offer_in(delivery, intake, stores).filter(|_| placement.has_whole_fleet());
    let Some(Offer { device, message, intake }) = offer else {
        return Ok(false);
    };
    Ok(stores.area.plan(turn.mqe_now(), device, &message, intake, None)?.is_withdrawn())
}

/// Returns what a delivery stores for a device. A message to the gateway itself is for a device if its queue is a reply
/// token.
fn offer_in<'a>(delivery: &'a Delivery, intake: Intake, stores: &Stores) -> Option<Offer<'a>> {
    match delivery {
        Delivery::Device { device, message } => {
            Some(Offer { device: *device, message: Cow::Borrowed(message), intake })
        }
        Delivery::Park { device, message, .. } => {
            Some(Offer { device: *device, message: Cow::Borrowed(message), intake: Intake::Park })
        }
        Delivery::Queue { message } => {
            let (device, queue) = stores.tokens.find(&message.queue)?;
            let message = Cow::Owned(DeviceMessage { queue, ..(**message).clone() });
            Some(Offer { device, message, intake })
        }
        _ => None,
    }
}

/// Makes a message a dead letter or discards it, with the exception report that it requests.
fn dispose_of(
    transfer: &Transfer,
    reason: Reason,
    placement: &Placement,
    unit: &mut Unit<'_>,
) -> Result<Disposition, Refusal> {
    let mut letter = dead_letter(&transfer.original, transfer.file.clone(), reason);
    letter.explanation.clone_from(&transfer.explanation);
    let is_discarded = matches!(transfer.delivery, Delivery::Discard(_));
    let disposition =
        if is_discarded { Disposition::Discarded } else { Disposition::for_dead_letter(&letter) };
    let refused_letter =
        |reason| Refusal::from_reason(reason, "the dead-letter queue", RefusalSource::DeadLetterQueue);
    match disposition {
        _ if let Some(origin) = transfer.segments.as_ref().and_then(|used| used.refused_letter_at) => {
            placement
                .source_for(&origin, unit.stores)
                .ok_or_else(|| refused_letter(Reason::MSG_TOO_BIG_FOR_Q))?;
            placement.dead_letter_to_origin(None, origin, letter, unit).map_err(refused_letter)?;
            // The outbox counts the letter, wherever it ends.
            return Ok(Disposition::Moved);
        }
        // The source puts the letter or report at its own queue manager.
        _ if unit.is_remote() => {}
        Disposition::Discarded => {
            unit.report_before_discard(&letter, transfer.reporter).map_err(|reason| {
                Refusal::from_reason(reason, "its exception report", RefusalSource::ReportQueues)
            })?;
        }
        _ => {
            placement.put_dead_letter(letter, transfer.reporter, unit).map_err(refused_letter)?;
        }
    }
    Ok(disposition)
}

pub(super) fn predict_put(
    queue: QName,
    q_mgr: QMgrName,
    length: usize,
    stores: &Stores,
) -> Result<(), Refusal> {
    let outcome = match stores.queue_manager.explain_route(queue, q_mgr).outcome {
        RouteOutcome::Local { queue } | RouteOutcome::Remote { transmission_queue: queue, .. } => {
            stores.queue_manager.predict_put(queue, length)
        }
        RouteOutcome::Model { .. } => Err(Reason::Q_TYPE_ERROR),
        RouteOutcome::Refused(reason) => Err(reason),
    };
    outcome.map_err(|reason| refused_by(queue, reason))
}

pub(super) fn refused_by(queue: QName, reason: Reason) -> Refusal {
    Refusal::from_reason(reason, &format!("queue {queue}"), RefusalSource::Destination)
}

fn rights_of_retry(
    device: DeviceName,
    body: &DevicePutBody,
    is_authorised: bool,
    placement: &Placement,
    stores: &Stores,
) -> Result<Rights, Refusal> {
    if is_authorised {
        return Ok(Rights::Device);
    }
    placement.authorise_put(device, body, stores).map_err(|reason| refused_by(body.queue, reason))
}
