//! Takes one message to its destination, within a unit. Local and remote sources, devices' puts, `send`, retries and dry runs
//! share these checks and reports.

use std::borrow::Cow;

use bytes::Bytes;
use mq_wire::{Mqmd, QMgrName, Reason};
use mqe::area::{EnqueueError, EnqueueOutcome, Intake, Treatment};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{ReportKind, ReportMessage, Rights, RouteOutcome, TransactionalPut, report_message};
use store::{Commit, UnitId};

use super::control::is_control_queue;
use super::reports::{reporter, to_mq_even_if_expired};
use super::transfer::{Disposition, Refusal, gateway_put_identity};
use crate::core::command::{Delivery, RefusalSource, Transfer};
use crate::core::event_loop::{Core, Turn};
use crate::core::sharding::Sender;

/// Where a unit's puts to MQ go.
pub(in crate::core) enum Puts<'a> {
    /// Into the embedded queue manager, with this commit.
    Local(&'a mut Commit),
    /// Into a remote source's unit of work. Its task puts the reports that are collected here, and the dead letters.
    Remote(&'a mut Vec<ReportMessage>),
}

/// A message for the device store.
struct Offer<'a> {
    device: DeviceName,
    message: Cow<'a, DeviceMessage>,
    intake: Intake,
}

impl Core {
    /// Takes a message to its destination. The state that its exits wrote joins the unit, unless it is undelivered.
    pub(in crate::core) fn deliver(
        &mut self,
        transfer: &Transfer,
        intake: Intake,
        unit: UnitId,
        puts: Puts<'_>,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        let disposition = self.deliver_message(transfer, intake, unit, puts, turn)?;
        let is_undelivered = match &transfer.delivery {
            Delivery::DeadLetter(_) | Delivery::Discard(_) => true,
            // Unlike one that is parked for its device, such a message runs through the exits again.
            Delivery::Park { device, .. } => self.is_gateway_name(device),
            _ => false,
        };
        if !is_undelivered {
            self.exit_state.stage(transfer.state.as_deref(), unit, turn.now.wall_ms);
        }
        Ok(disposition)
    }

    fn deliver_message(
        &mut self,
        transfer: &Transfer,
        intake: Intake,
        unit: UnitId,
        mut puts: Puts<'_>,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        if let Some(body) = &transfer.shared_body {
            turn.batch.share_body(body.clone());
        }
        if let Some(Offer { device, message, intake }) = self.offer_in(&transfer.delivery, intake) {
            let report = if intake == Intake::Park {
                self.store_here(device, &message, intake, unit, turn)
            } else {
                let sender =
                    if intake == Intake::Retry { Sender::DeadLetterQueue } else { Sender::Application };
                self.accept((device, &message), transfer.before_exits.as_deref(), sender, unit, turn)
            };
            let report = report.map_err(|error| self.refusal_by_store(&error, device, intake))?;
            self.send_reports(report, reporter(&device), &message, &mut puts, turn);
            let Delivery::Park { detail, .. } = &transfer.delivery else { return Ok(Disposition::Moved) };
            if self.is_gateway_name(&device) {
                self.process.last_park_reason = Some(detail.clone());
            }
            return Ok(Disposition::Parked);
        }
        match (&transfer.delivery, puts) {
            (Delivery::Queue { message }, mut puts) if is_control_queue(&message.queue) => {
                let reports = self.accept_control(message, unit, turn)?;
                self.send_reports(reports, None, message, &mut puts, turn);
                Ok(Disposition::Moved)
            }
            (Delivery::Queue { message }, Puts::Local(commit)) => {
                self.put_to_gateway_queue(message, commit, turn)
            }
            // A put to the embedded queue manager could not share a unit of work with the remote one.
            (Delivery::Queue { .. }, Puts::Remote(_)) => {
                let context = "the gateway has no queue for messages of this source";
                Err(Refusal::from_reason(Reason::UNKNOWN_OBJECT_NAME, context, RefusalSource::Destination))
            }
            (Delivery::Outbox { source, message }, Puts::Local(_)) => self
                .redrive_to_outbox(source, message, unit, turn)
                .map(|()| Disposition::Moved)
                .map_err(|reason| Refusal::from_reason(reason, "the outbox", RefusalSource::Destination)),
            (Delivery::Outbox { .. }, Puts::Remote(_)) => Err(Refusal::undeliverable(
                Reason::UNKNOWN_REMOTE_Q_MGR,
                "a remote source cannot forward to an outbox",
            )),
            (Delivery::Emitted(put), puts) => self.put_emitted(put, unit, puts, turn),
            (Delivery::Undeliverable { reason, detail }, _) => Err(Refusal::undeliverable(*reason, detail)),
            (Delivery::DeadLetter(reason) | Delivery::Discard(reason), puts) => {
                self.dispose_of(transfer, *reason, puts, turn)
            }
            _ => Ok(Disposition::Discarded),
        }
    }

    /// Runs the checks of [`Self::deliver`] for a retry, and stores nothing.
    pub(in crate::core) fn predict_delivery(
        &mut self,
        delivery: &Delivery,
        turn: &Turn,
    ) -> Result<(), Refusal> {
        if let Some(Offer { device, message, intake }) = self.offer_in(delivery, Intake::Retry) {
            let planned = match &self.sharding {
                Some(sharding) => {
                    self.check_route(sharding, (device, &message), Sender::DeadLetterQueue).map(drop)
                }
                None => self.area.plan(turn.mqe_now(), device, &message, intake, None).map(drop),
            };
            let planned = match self.area.treatment(turn.mqe_now(), device, &message) {
                Ok(Treatment::Ordinary) => planned,
                kept => kept.map(drop),
            };
            return planned.map_err(|error| self.refusal_by_store(&error, device, intake));
        }
        match delivery {
            Delivery::Queue { message } if is_control_queue(&message.queue) => {
                self.check_control(message, None).map(drop)
            }
            Delivery::Queue { message } => match self.plan_gateway_put(message, turn)? {
                Some(put) => self.predict_put(put.queue, put.q_mgr, put.body.len()),
                None => Ok(()),
            },
            Delivery::Undeliverable { reason, detail } => Err(Refusal::undeliverable(*reason, detail)),
            _ => Ok(()),
        }
    }

    /// Returns whether the device store would withdraw a delivery's message as soon as it has it.
    pub(in crate::core) fn is_withdrawn(
        &self,
        delivery: &Delivery,
        intake: Intake,
        turn: &Turn,
    ) -> Result<bool, EnqueueError> {
        // Only the member that gets a routed message can tell.
        let offer = self.offer_in(delivery, intake).filter(|_| self.sharding.is_none());
        let Some(Offer { device, message, intake }) = offer else {
            return Ok(false);
        };
        Ok(self.area.plan(turn.mqe_now(), device, &message, intake, None)?.is_withdrawn())
    }

    /// Stores a message in this process's device store. Returns the report that it requests on its arrival, or on expiring
    /// before that.
    pub(in crate::core) fn store_here(
        &mut self,
        device: DeviceName,
        message: &DeviceMessage,
        intake: Intake,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let now = turn.mqe_now();
        let admission = self.area.plan(now, device, message, intake, Some(unit));
        let admission =
            admission.inspect_err(|error| self.area.record_refusal(now, &device, error, &mut turn.batch))?;
        Ok(match self.area.apply(now, admission, unit, &mut turn.batch) {
            EnqueueOutcome::Expired => requested_report(ReportKind::Expiration, message, turn),
            // It has not arrived yet, so it gets its report when it is put again.
            EnqueueOutcome::Stored(_) if intake == Intake::Park && self.is_gateway_name(&device) => None,
            EnqueueOutcome::Stored(_) => requested_report(ReportKind::Arrival, message, turn),
        })
    }

    /// Returns what a delivery stores for a device. A message to the gateway itself is for a device if its queue is a reply
    /// token.
    fn offer_in<'a>(&self, delivery: &'a Delivery, intake: Intake) -> Option<Offer<'a>> {
        match delivery {
            Delivery::Device { device, message } => {
                Some(Offer { device: *device, message: Cow::Borrowed(message), intake })
            }
            Delivery::Park { device, message, .. } => {
                Some(Offer { device: *device, message: Cow::Borrowed(message), intake: Intake::Park })
            }
            Delivery::Queue { message } => {
                let (device, queue) = self.tokens.find(&message.queue)?;
                let message = Cow::Owned(DeviceMessage { queue, ..(**message).clone() });
                Some(Offer { device, message, intake })
            }
            _ => None,
        }
    }

    pub(in crate::core) fn refusal_by_store(
        &self,
        error: &EnqueueError,
        device: DeviceName,
        intake: Intake,
    ) -> Refusal {
        let source = if intake == Intake::Park { RefusalSource::Park } else { RefusalSource::Destination };
        let mut refusal = Refusal::from_undelivered(error, source);
        // A name that may enrol itself is unknown only until the enrolment rate limit admits it.
        refusal.temporary |= matches!(error, EnqueueError::ParkFull { .. }) && self.area.may_enrol(&device);
        refusal
    }

    fn send_reports(
        &mut self,
        reports: impl IntoIterator<Item = RequestedReport>,
        reporter: Option<QMgrName>,
        message: &DeviceMessage,
        puts: &mut Puts<'_>,
        turn: &mut Turn,
    ) {
        let now = turn.qmgr_now();
        for (kind, md, data) in reports {
            match puts {
                Puts::Local(commit) => {
                    _ = self.queue_manager.report_on_behalf(
                        now,
                        reporter,
                        kind,
                        (&md, &data),
                        commit,
                        &mut turn.batch,
                    );
                }
                Puts::Remote(collected) => {
                    collected.extend(report_message(
                        now,
                        reporter.unwrap_or(message.origin_qmgr),
                        kind,
                        &md,
                        &data,
                        md.expiry,
                    ));
                }
            }
        }
    }

    /// Makes a message a dead letter or discards it, with the exception report that it requests.
    fn dispose_of(
        &mut self,
        transfer: &Transfer,
        reason: Reason,
        puts: Puts<'_>,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        let mut letter = crate::core::dead_letter(&transfer.original, transfer.file.clone(), reason);
        letter.explanation.clone_from(&transfer.explanation);
        let is_discarded = matches!(transfer.delivery, Delivery::Discard(_));
        let disposition =
            if is_discarded { Disposition::Discarded } else { Disposition::for_dead_letter(&letter) };
        match puts {
            Puts::Remote(_) => {}
            Puts::Local(commit) if disposition == Disposition::Discarded => {
                self.report_before_discard(&letter, transfer.reporter, commit, turn).map_err(|reason| {
                    Refusal::from_reason(reason, "its exception report", RefusalSource::ReportQueues)
                })?;
            }
            Puts::Local(commit) => {
                self.put_dead_letter(letter, transfer.reporter, commit, turn).map_err(|reason| {
                    Refusal::from_reason(reason, "the dead-letter queue", RefusalSource::DeadLetterQueue)
                })?;
            }
        }
        Ok(disposition)
    }

    /// Returns the put for a message to a local queue of the embedded queue manager, or `None` if it has expired. Remote
    /// queues are refused, because the message could loop back here forever.
    fn plan_gateway_put(
        &mut self,
        message: &DeviceMessage,
        turn: &Turn,
    ) -> Result<Option<TransactionalPut>, Refusal> {
        match self.queue_manager.explain_route(message.queue, QMgrName::BLANK).outcome {
            RouteOutcome::Local { .. } => {}
            RouteOutcome::Refused(reason) => return Err(refusal_by_gateway_queue(reason)),
            _ => return Err(refusal_by_gateway_queue(Reason::UNKNOWN_OBJECT_NAME)),
        }
        let Some((md, body)) = message.to_mq_with_properties(turn.now.wall_ms) else { return Ok(None) };
        self.queue_manager
            .may_put_for(md.user_identifier, message.queue, QMgrName::BLANK)
            .map_err(refusal_by_gateway_queue)?;
        Ok(Some(TransactionalPut { queue: message.queue, q_mgr: QMgrName::BLANK, md, body }))
    }

    pub(super) fn put_to_gateway_queue(
        &mut self,
        message: &DeviceMessage,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Disposition, Refusal> {
        let Some(put) = self.plan_gateway_put(message, turn)? else {
            let report = requested_report(ReportKind::Expiration, message, turn);
            self.send_reports(report, None, message, &mut Puts::Local(commit), turn);
            return Ok(Disposition::Discarded);
        };
        let putter = gateway_put_identity(Rights::Device);
        self.queue_manager
            .put_in_unit_with_file(
                turn.qmgr_now(),
                &putter,
                put,
                message.file.clone(),
                commit,
                &mut turn.batch,
            )
            .map(|_| Disposition::Moved)
            .map_err(refusal_by_gateway_queue)
    }
}

/// The kind of a report, with the descriptor and data of its message. The descriptor has the remaining expiry.
pub(in crate::core) type RequestedReport = (ReportKind, Mqmd, Bytes);

pub(in crate::core) fn requested_report(
    kind: ReportKind,
    message: &DeviceMessage,
    turn: &Turn,
) -> Option<RequestedReport> {
    kind.is_wanted(&message.descriptor).then(|| {
        let (md, data) = to_mq_even_if_expired(message, turn.now.wall_ms);
        (kind, md, data)
    })
}

fn refusal_by_gateway_queue(reason: Reason) -> Refusal {
    Refusal::from_reason(reason, "a queue of the gateway", RefusalSource::Destination)
}
