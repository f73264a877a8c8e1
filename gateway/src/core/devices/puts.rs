//! Applies a device's puts, each in a unit of its own.

use mq_wire::{MsgId, MsgType, QMgrName, QName, Reason, ReportOptions};
use mqe::area::{Counter, DisconnectReason, PutConflict};
use mqe::fields::Value;
use mqe::frame::PutOutcome;
use mqe::{ConnId, DeviceMessage, DeviceName};
use mqe_exits::Stage;
use store::Id;

use super::blocked::PutId;
use super::refusals::RefusedAction;
use super::{Devices, busy_retry_ms};
use crate::core::exit_state::StateUse;
use crate::core::messages::{DevicePut, DevicePutBody, DevicePutOptions, ExitEffects};
use crate::core::placement::Placement;
use crate::core::placement::forward::Forwarded;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::policy::{Custody, Verdict};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::refusal::RefusedBy;
use crate::settings::QueueAddress;

/// The property with the authenticated id of the device that put a message.
pub(crate) const SENDER_PROPERTY: &str = "_device_id";
/// The property with the destination of a dead letter whose device was not permitted to put there.
pub(crate) const DESTINATION_PROPERTY: &str = "_mqtt_destination";

/// A put, or its dead letter, in a unit that is not committed yet.
pub(super) struct UncommittedPut {
    msg_id: MsgId,
    /// Its destination, unless it could not be decoded.
    to: Option<QueueAddress>,

    /// The reason why the put became a dead letter, if it did.
    dead_letter_reason: Option<Reason>,
    /// The explanation of the exit that discarded the put, if one did.
    discarded: Option<String>,
    /// The outbox entry that the response must wait for, if any, or the reason why nothing was written.
    pub(super) outcome: Result<Option<Id>, Reason>,
}

impl Devices {
    /// Applies puts that have run through the exits, in sequence order. After one gets BUSY, so do all later
    /// ones, to preserve their order (exactly-once.md#device-to-mq). From an outdated one on, the connection submits them again.
    pub(in crate::core) fn apply_device_puts(
        &mut self,
        conn: ConnId,
        mut puts: Vec<DevicePut>,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let mut retry_ms = None;
        for put in &mut puts {
            let request = put.request;
            let sequence = put.sequence;
            let exit_delay_ms = put.options.exits.retry_after.as_millis() as u32;
            let id = PutId { device: put.device, fingerprint: put.options.fingerprint };
            if retry_ms.is_none() {
                if is_put_outdated(put, stores, turn) {
                    return;
                }
                if self.apply_device_put(conn, id, put, placement, stores, turn) {
                    self.blocked_puts.finish(id, &mut turn.batch);
                } else {
                    retry_ms = Some(busy_retry_ms(conn) + exit_delay_ms);
                }
            }
            if let Some(retry_ms) = retry_ms {
                stores.area.put_busy(conn, request, sequence, retry_ms, &mut turn.area_effects);
            }
        }
    }

    /// Applies one put. Returns `false`, without responding, if it was refused temporarily and is still undecided.
    fn apply_device_put(
        &mut self,
        conn: ConnId,
        id: PutId,
        put: &mut DevicePut,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> bool {
        let DevicePut { request, sequence, device, ref mut body, ref mut options } = *put;
        self.blocked_puts.apply_mark(id, body, options);
        let to = body.as_ref().ok().map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
        let can_wait = !options.is_set_aside;

        let mut unit = Unit::begin(stores, turn);
        let written = write_or_dead_letter(device, body, options, can_wait, placement, &mut unit);
        // For a dead letter, the outcome is that of the dead-letter queue.
        if written.dead_letter_reason.is_none()
            && let Some(to) = to
        {
            let refusals = &mut self.refusals;
            match written.outcome {
                Err(reason) => {
                    refusals.record_put(device, options.exits.refused_emitted.unwrap_or(to), Some(reason));
                }
                Ok(_) => {
                    refusals.record_put(device, to, None);
                    for &DevicePutBody { queue, q_mgr, .. } in &options.exits.emitted {
                        refusals.record_put(device, QueueAddress { queue, q_mgr }, None);
                    }
                    self.blocked_puts.record_accepted(device, to, unit.turn.now.wall_ms);
                }
            }
        }

        let entry = match written.outcome {
            Ok(entry) => entry,
            Err(reason) => {
                unit.back_out(placement);
                if Custody::Sender.decide(RefusedBy::Gateway(reason)) == Verdict::Wait {
                    let refused = options
                        .refused_body
                        .as_ref()
                        .map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
                    if let (Some(to), None) = (to.or(refused), written.dead_letter_reason) {
                        let by_exit =
                            options.exits.explanation.take().filter(|_| !options.exits.is_behind_held);
                        self.blocked_puts.record(id, to, reason, by_exit, turn.now.wall_ms);
                    }
                    if options.is_set_aside {
                        // It now waits for the dead-letter queue, which `status` names.
                        self.blocked_puts.end_wait_for_exit(device);
                    }
                    return false;
                }

                self.record_refused_put(device, RefusedAction::Put, &written, reason, stores);
                stores.area.put_refused(
                    conn,
                    request,
                    sequence,
                    reason,
                    &mut turn.batch,
                    &mut turn.area_effects,
                );
                if options.close_on_refusal {
                    // Close the session, because the device will repeat this put forever, and would also
                    // repeat any later put that was accepted.
                    stores.area.closed_because(conn, DisconnectReason::Error);
                }
                return true;
            }
        };

        let decided = match entry {
            Some(entry) => unit.stores.area.put_in_unit_with_entry(conn, sequence, entry, &mut unit.record),
            None => unit.stores.area.put_in_unit(conn, sequence, &mut unit.record),
        };
        let outcome = match decided {
            Ok(()) => {
                unit.stores.area.remember_put(
                    conn,
                    options.packet_id_claim,
                    options.correlation.take(),
                    &mut unit.record,
                );
                let is_atomic = options.exits.state.as_deref().is_some_and(StateUse::is_atomic);
                match entry {
                    // The emitted messages cannot be taken back.
                    Some(entry) if is_atomic && !options.exits.emitted.is_empty() => {
                        unit.stores.exit_state.commit_put_early(entry, &mut unit.record);
                    }
                    // The device may still be told of a refusal, after which it must be able to send the put again.
                    Some(entry) => unit.stores.exit_state.hold_put(unit.id, entry, to, &mut unit.record),
                    None => {}
                }
                self.record_put(device, &written, &mut unit);
                unit.commit(placement);
                if entry.is_some() {
                    stores.area.put_waits(turn.mqe_now(), conn, request, sequence);
                    return true;
                }
                PutOutcome::Taken
            }
            Err(conflict) => {
                unit.back_out(placement);
                let PutConflict::Seen(outcome) = conflict else { return true };
                outcome
            }
        };
        stores.area.put_answer(conn, request, sequence, outcome, &turn.batch, &mut turn.area_effects);
        true
    }

    /// Records a put that is about to be committed.
    pub(super) fn record_put(&mut self, device: DeviceName, written: &UncommittedPut, unit: &mut Unit<'_>) {
        match written.dead_letter_reason {
            Some(reason) => {
                self.record_refused_put(device, RefusedAction::DeadLetteredPut, written, reason, unit.stores);
            }
            None => {
                note_put(&device, written, None, unit.stores);
                if let Some(why) = &written.discarded {
                    unit.stores.area.note_discarded_by_exit(Some(&device), &written.msg_id, why);
                }
            }
        }
        if written.dead_letter_reason == Some(Reason::NOT_AUTHORIZED) {
            unit.stores.area.count_puts(&device, Counter::PutNotAuthorized, 1, &mut unit.record);
        }
    }

    /// Records a refused put for the log, `trace` and `devices show`.
    pub(super) fn record_refused_put(
        &mut self,
        device: DeviceName,
        action: RefusedAction,
        put: &UncommittedPut,
        reason: Reason,
        stores: &mut Stores,
    ) {
        tracing::info!(%device, %reason, "device put refused");
        note_put(&device, put, Some(reason), stores);
        self.refusals.record(device, action, &reason.to_string());
    }
}

pub(super) fn is_put_outdated(put: &DevicePut, stores: &Stores, turn: &Turn) -> bool {
    !stores.exit_state.is_current(put.options.exits.state.as_deref(), None, turn.now.wall_ms)
}

/// Writes a put. If it is refused and may become a dead letter, writes that instead,
/// unless the refusal is temporary and the put `can_wait`.
pub(super) fn write_or_dead_letter(
    device: DeviceName,
    body: &mut Result<DevicePutBody, Reason>,
    options: &mut DevicePutOptions,
    can_wait: bool,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> UncommittedPut {
    let mut dead_letter_reason = None;
    let mut msg_id = body.as_ref().map(|body| body.message.descriptor.msg_id).unwrap_or_default();
    let addressed = body.as_ref().ok().or(options.refused_body.as_deref());
    let to = addressed.map(|body| QueueAddress { queue: body.queue, q_mgr: body.q_mgr });
    let routed = body.as_mut().map_err(|reason| *reason).and_then(|body| {
        add_sender_property(device, &mut body.message, placement, unit.stores)?;
        add_token(device, body, unit)?;
        route_with_emitted(device, body, &mut options.exits, &mut msg_id, placement, unit)
    });

    let custody =
        if options.dead_letter_on_refusal { Custody::Gateway { can_wait } } else { Custody::Sender };
    let outcome = match routed {
        // Another device has refused it. The letter of the original replaces that of the changed message.
        Ok(Forwarded::DeadLetter(reason)) if has_usable_original(device, options, placement, unit.stores) => {
            let reporter = to.map(|to| to.q_mgr);
            replace_with_letter(device, body, reason, reporter, options, placement, unit)
        }
        Ok(forwarded) => {
            unit.stage_state(options.exits.state.as_deref());
            Ok(if let Forwarded::Accepted(entry) = forwarded { entry } else { None })
        }
        Err(reason) if to.is_some() && custody.decide(RefusedBy::Gateway(reason)) == Verdict::DeadLetter => {
            dead_letter_reason = Some(reason);
            replace_with_letter(device, body, reason, None, options, placement, unit)
        }
        Err(reason) => Err(reason),
    };
    let why_discarded = || options.exits.state.as_deref().map_or("", StateUse::why_discarded).to_owned();
    UncommittedPut {
        msg_id,
        to,
        dead_letter_reason,
        discarded: options.exits.is_discarded.then(why_discarded),
        outcome,
    }
}

/// Returns whether the letter of a put that has passed the exits can be the put as it was before them. Its retry then runs them
/// again, which restores the state that the refusal has dropped.
fn has_usable_original(
    device: DeviceName,
    options: &DevicePutOptions,
    placement: &Placement,
    stores: &Stores,
) -> bool {
    options
        .refused_body
        .as_ref()
        .is_some_and(|original| placement.forbidden_action(device, original, stores).is_none())
}

/// Drops whatever a put has written, and writes its dead letter.
fn replace_with_letter(
    device: DeviceName,
    body: &Result<DevicePutBody, Reason>,
    reason: Reason,
    reporter: Option<QMgrName>,
    options: &mut DevicePutOptions,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<Option<Id>, Reason> {
    if let Ok(passed) = body {
        unit.restart(placement);
        // If this fails, that is the reason for the letter.
        _ = add_token(device, passed, unit);
        if reason == Reason::NOT_AUTHORIZED || !has_usable_original(device, options, placement, unit.stores) {
            options.refused_body = None;
        }
    }
    let content = options.refused_body.as_deref().or(body.as_ref().ok()).cloned().ok_or(reason)?;
    let mut letter = dead_letter_for(device, content, reason, options, placement, unit.stores, unit.turn)?;
    if body.is_ok() && options.refused_body.is_some() {
        letter.set_accepted_by_exits();
    }
    placement.put_dead_letter(letter, reporter, unit).map(|()| None)
}

/// Routes a put, unless an exit discarded it, and then the messages that exits emitted for it.
fn route_with_emitted(
    device: DeviceName,
    body: &DevicePutBody,
    exits: &mut ExitEffects,
    msg_id: &mut MsgId,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<Forwarded, Reason> {
    let mut forwarded = match exits.is_discarded {
        true => Forwarded::Accepted(None),
        false => placement.route_device_message(device, body, msg_id, unit)?,
    };
    let is_atomic = exits.state.as_deref().is_some_and(StateUse::is_atomic);
    for emitted in &mut exits.emitted {
        add_sender_property(device, &mut emitted.message, placement, unit.stores)?;
        let routed = placement.route_device_message(device, emitted, &mut MsgId::default(), unit);
        if let Err(reason) = routed {
            let to = QueueAddress { queue: emitted.queue, q_mgr: emitted.q_mgr };
            exits.refused_emitted = Some(to);
            exits.explanation.get_or_insert(format!("{reason} for the message that an exit emits to {to}"));
            return Err(reason);
        }
        if is_atomic && let Ok(refused @ Forwarded::DeadLetter(_)) = routed {
            forwarded = refused;
        }
    }
    Ok(forwarded)
}

/// Adds the device's id to its message if its class asks for that, replacing any value that the device
/// has set.
fn add_sender_property(
    device: DeviceName,
    message: &mut DeviceMessage,
    placement: &Placement,
    stores: &Stores,
) -> Result<(), Reason> {
    if placement.rules(&device, stores).sender_property {
        set_sender_property(device, message, stores)
    } else {
        Ok(())
    }
}

fn set_sender_property(
    device: DeviceName,
    message: &mut DeviceMessage,
    stores: &Stores,
) -> Result<(), Reason> {
    let id = stores.area.id_of(&device).unwrap_or(device.into());
    // Clear the original headers, which would be forwarded instead of the updated properties.
    message.headers = None;
    message
        .properties
        .set(SENDER_PROPERTY, Value::Unicode(id.to_string()))
        .map_err(|_| Reason::PROPERTIES_TOO_BIG)
}

/// Returns the dead letter for a put that was refused with `reason`.
fn dead_letter_for(
    device: DeviceName,
    body: DevicePutBody,
    reason: Reason,
    options: &DevicePutOptions,
    placement: &Placement,
    stores: &Stores,
    turn: &Turn,
) -> Result<DeadLetter, Reason> {
    let forbidden_action =
        if body.queue.is_blank() { None } else { placement.forbidden_action(device, &body, stores) };
    let is_forbidden = reason == Reason::NOT_AUTHORIZED || forbidden_action.is_some();
    if is_forbidden && options.no_dead_letter_if_forbidden {
        return Err(Reason::NOT_AUTHORIZED);
    }

    let DevicePutBody { mut queue, mut q_mgr, mut message, .. } = body;
    if is_forbidden && !queue.is_blank() {
        // Neither a re-drive nor a report may reach a queue that the device cannot put to.
        let destination = Value::Unicode(QueueAddress { queue, q_mgr }.to_string());
        message.properties.set(DESTINATION_PROPERTY, destination).map_err(|_| Reason::PROPERTIES_TOO_BIG)?;
        let md = &mut message.descriptor;
        queue = QName::BLANK;
        md.reply_to_q = QName::BLANK;
        md.report = ReportOptions::default();
        q_mgr = QMgrName::BLANK;
        md.reply_to_q_mgr = QMgrName::BLANK;
        md.msg_type = MsgType::DATAGRAM;
    }

    if options.is_set_aside {
        message.descriptor.report.remove(ReportOptions::DISCARD_MSG);
    }
    // Nothing else in a letter without a destination identifies the device.
    if queue.is_blank() {
        set_sender_property(device, &mut message, stores)?;
    } else {
        add_sender_property(device, &mut message, placement, stores)?;
    }

    let stage = if options.refused_body.is_some() { Stage::UncheckedPut } else { Stage::CheckedPut };
    let explanation = forbidden_action.map(|action| format!("device {device} may not {action}"));
    let q_mgr = placement.q_mgr_for_letter(q_mgr, !queue.is_blank(), stores);
    let mut letter = DeadLetter::of_message(&message, queue, q_mgr, reason, turn.now.wall_ms);
    letter.set_sender(device, stage);
    Ok(letter.explained(options.exits.explanation.clone().or(explanation)))
}

fn note_put(device: &DeviceName, put: &UncommittedPut, refusal: Option<Reason>, stores: &mut Stores) {
    let to = put.to.filter(|to| !to.queue.is_blank()).map(|to| to.to_string()).unwrap_or_default();
    stores.area.note_put_to(device, (&put.msg_id, &to), refusal);
}

fn add_token(device: DeviceName, body: &DevicePutBody, unit: &mut Unit<'_>) -> Result<(), Reason> {
    body.token.map_or(Ok(()), |(token, queue)| unit.add_reply_token(token, device, queue))
}
