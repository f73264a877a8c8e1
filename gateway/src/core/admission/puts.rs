//! Checks the messages that go to a queue manager instead of a device. A put and its dry run have the same plan.

use mq_wire::{QMgrName, Reason};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, Rights, RouteOutcome, TransactionalPut};

use crate::core::admission::predict_put;
use crate::core::messages::{Delivery, Disposition, EmittedPut, Refusal};
use crate::core::placement::Placement;
use crate::core::placement::claims::Stay;
use crate::core::placement::resends::{Route, admit_resend};
use crate::core::turn::Turn;
use crate::core::undelivered::policy::RefusalSource;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::core::unit::reports::requested_report;
use crate::core::unit::stores::Stores;

/// An authorised put.
pub(super) struct PlannedPut {
    /// The source whose outbox takes it, or `None` for the embedded queue manager.
    source: Option<String>,
    entry: OutboxEntry,
    /// The name of the destination in a refusal.
    context: String,
}

impl PlannedPut {
    /// Plans a delivery's put, if it is one. `is_remote` is whether it would be part of a remote source's batch.
    pub(super) fn plan(
        delivery: &Delivery,
        is_remote: bool,
        placement: &Placement,
        stores: &mut Stores,
    ) -> Result<Option<Self>, Refusal> {
        let planned = match delivery {
            // A put to the embedded queue manager could not share a unit of work with the remote one.
            Delivery::Queue { .. } if is_remote => {
                let context = "the gateway has no queue for messages of this source";
                Err(Refusal::from_reason(Reason::UNKNOWN_OBJECT_NAME, context, RefusalSource::Destination))
            }
            Delivery::Emitted(put) if is_remote && placement.source_for(&put.q_mgr, stores).is_none() => {
                let detail = "the embedded queue manager cannot share a transaction with a remote source";
                Err(Refusal::undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR, detail))
            }
            Delivery::Outbox { .. } | Delivery::DevicePut { .. } if is_remote => Err(Refusal::undeliverable(
                Reason::UNKNOWN_REMOTE_Q_MGR,
                "a remote source cannot forward to an outbox",
            )),
            Delivery::Queue { message } => plan_gateway_put(message, stores),
            Delivery::Emitted(put) => plan_emitted(put, placement, stores),
            Delivery::Outbox { source, message } => Ok(plan_redrive(source, message, placement, stores)),
            Delivery::Undeliverable { reason, detail } => Err(Refusal::undeliverable(*reason, detail)),
            _ => return Ok(None),
        };
        planned.map(Some)
    }

    pub(super) fn apply(&self, placement: &Placement, unit: &mut Unit<'_>) -> Result<Disposition, Refusal> {
        let message = &self.entry.message;
        admit_resend(message, |_| self.source.clone().map_or(Route::Immediate, Route::Outbox), unit)
            .map_err(|error| Refusal::from_undelivered(&error, RefusalSource::Destination))?;
        let outcome = if let Some(source) = &self.source {
            unit.add_outbox_entry(source, self.entry.device.as_ref(), &self.entry).map(drop)
        } else if let Some((md, body)) = message.to_mq_with_properties(unit.turn.now.wall_ms) {
            let put = TransactionalPut { queue: message.queue, q_mgr: QMgrName::BLANK, md, body };
            let first_op = unit.turn.batch.ops().len();
            let put = unit.put(&gateway_put_identity(Rights::Device), put, message.file.clone());
            put.map(|_| placement.watch_claims(message, first_op, Stay::Destination, unit))
        } else {
            if let Some(report) = requested_report(ReportKind::Expiration, message, unit.turn) {
                unit.report(None, &report);
            }
            placement.free_claims(Some(&trail_of(message, None)), unit);
            return Ok(Disposition::Discarded);
        };
        outcome.map(|()| Disposition::Moved).map_err(|reason| self.refusal(reason))
    }

    /// Checks that the destination has room now.
    pub(super) fn predict(&self, stores: &Stores, turn: &Turn) -> Result<(), Refusal> {
        let OutboxEntry { device, message, .. } = &self.entry;
        match (&self.source, message.to_mq_with_properties(turn.now.wall_ms)) {
            (Some(source), _) => {
                stores.outbox.check_put(source, device.as_ref(), &self.entry).map_err(|error| {
                    self.refusal(stores.outbox_reason(&error, source, device.is_some(), &self.entry))
                })
            }
            (None, Some((_, body))) => predict_put(message.queue, QMgrName::BLANK, body.len(), stores),
            (None, None) => Ok(()),
        }
    }

    fn new(source: Option<String>, message: &DeviceMessage, context: String) -> Self {
        let entry = OutboxEntry {
            kind: EntryKind::Put,
            device: None,
            q_mgr: QMgrName::BLANK,
            message: message.clone(),
        };
        Self { source, entry, context }
    }

    fn refusal(&self, reason: Reason) -> Refusal {
        Refusal::from_reason(reason, &self.context, RefusalSource::Destination)
    }
}

/// Plans a put to a local queue of the embedded queue manager. Remote queues are refused, because the message could loop
/// back here forever.
fn plan_gateway_put(message: &DeviceMessage, stores: &mut Stores) -> Result<PlannedPut, Refusal> {
    let planned = PlannedPut::new(None, message, "a queue of the gateway".to_owned());
    let manager = &mut stores.queue_manager;
    let allowed = match manager.explain_route(message.queue, QMgrName::BLANK).outcome {
        RouteOutcome::Local { .. } => {
            manager.may_put_for(message.descriptor.user_identifier, message.queue, QMgrName::BLANK)
        }
        RouteOutcome::Refused(reason) => Err(reason),
        _ => Err(Reason::UNKNOWN_OBJECT_NAME),
    };
    allowed.map_err(|reason| planned.refusal(reason))?;
    Ok(planned)
}

fn plan_emitted(
    EmittedPut { q_mgr, message, may_emit }: &EmittedPut,
    placement: &Placement,
    stores: &mut Stores,
) -> Result<PlannedPut, Refusal> {
    let queue = message.queue;
    let context = format!("{queue} at {q_mgr}");
    let refusal = |reason| Refusal::from_reason(reason, &context, RefusalSource::Destination);
    if queue.trimmed().starts_with(b"SYSTEM.") {
        return Err(refusal(Reason::NOT_AUTHORIZED));
    }
    message.check_properties_for_mq().map_err(refusal)?;

    let is_authorised = placement.is_authorised_by_section(may_emit.as_deref(), &queue, *q_mgr, stores);
    match placement.source_for(q_mgr, stores) {
        None if !is_authorised => plan_gateway_put(message, stores),
        // The queue manager checks only the gateway's rights, and a clone has the address that its sender chose.
        Some(_) if !is_authorised => {
            let detail = format!("{context} is not in the may_emit of the exit that emitted the message");
            Err(Refusal::undeliverable(Reason::NOT_AUTHORIZED, &detail))
        }
        source => Ok(PlannedPut::new(source, message, context)),
    }
}

fn plan_redrive(source: &str, message: &DeviceMessage, placement: &Placement, stores: &Stores) -> PlannedPut {
    let mut planned = PlannedPut::new(Some(source.to_owned()), message, "the outbox".to_owned());
    // The dead letter of a device's put has the device as its user, which `context = "set-identity"` passes on.
    let user = DeviceName::new(&message.descriptor.user_identifier.text()).ok();
    planned.entry.device = user.filter(|user| stores.area.has_device(user));
    if placement.source_for(&message.via_qmgr, stores).is_none() {
        planned.entry.q_mgr = message.via_qmgr;
    }
    planned
}
