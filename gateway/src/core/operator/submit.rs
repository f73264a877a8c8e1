//! Stores a message for an operator who waits for the outcome: a new message, or a dead letter that is removed in
//! the same transaction. Unlike a source, it applies no undelivered rule, so a refusal changes nothing.

use mq_wire::{QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe::area::{EnqueueError, Intake, Role};
use qmgr::{LockOwner, QueuePosition, Rights, RouteOutcome, TransactionalPut};
use store::{BodyFile, Id};
use tokio::sync::oneshot;

use crate::core::admission::{deliver, is_withdrawn, predict_delivery, predict_put, refused_by};
use crate::core::event_loop::Core;
use crate::core::exit_state::ExitAttempt;
use crate::core::messages::{Delivery, Refusal, Transfer};
use crate::core::placement::Placement;
use crate::core::turn::{LockedBody, Turn};
use crate::core::undelivered::letter::share_data;
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::schema::Problem;
use crate::settings::group_or_class_address;

/// A message on a local queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueEntry {
    pub(crate) queue: QName,
    pub(crate) position: QueuePosition,
    pub(crate) id: Id,
}

/// What to store.
#[derive(Debug)]
pub(crate) enum Submission {
    /// A message that has run through the exits, and those that they emitted.
    Transfers(Vec<Transfer>),
    /// A put in the embedded queue manager.
    Put(Box<TransactionalPut>, Option<BodyFile>),
    Nothing,
}

/// The outcome of an accepted submission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Submitted {
    Finished,
    Forwarded,
    /// The dead letter's message was cancelled or replaced, and is not delivered.
    Withdrawn,
}

/// Why a submission was not stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("{detail}")]
    Refused { reason: Reason, detail: String },
    #[error("it is no longer on the queue")]
    Gone,
    /// The submission is returned, to be tried again.
    #[error("the device's messages cannot be loaded: see `status`")]
    Loading(Box<Submission>),
    /// The exits must run again, in this attempt.
    #[error("the state of an exit has changed")]
    Outdated(Box<ExitAttempt>),
}

impl From<Refusal> for SubmitError {
    fn from(Refusal { reason, detail, .. }: Refusal) -> Self {
        Self::Refused { reason, detail }
    }
}

/// The way in which an address in a dead letter is reached.
#[derive(Debug, Clone)]
pub(crate) enum RetryRoute {
    /// Through the exits.
    Gateway,
    /// Through a source's outbox.
    Outbox,
    /// By the name resolution of the embedded queue manager.
    QueueManager(RouteOutcome),
}

impl Core {
    /// Returns the positions of the next messages on a queue, and sends their bodies to `bodies`.
    pub(crate) fn browse_queue(
        &self,
        queue: QName,
        after: Option<QueuePosition>,
        messages_max: usize,
        bodies: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
        turn: &mut Turn,
    ) -> Result<Vec<QueuePosition>, Reason> {
        let messages = self.stores.queue_manager.messages_after(turn.qmgr_now(), queue, after)?;
        let (positions, messages) = messages.take(messages_max).unzip();
        self.storage.reply_with_locked_messages(Ok(messages), bodies, turn);
        Ok(positions)
    }

    /// Locks a message if it is still on its queue, and sends its body to `bodies`.
    pub(crate) fn lock_entry(
        &mut self,
        QueueEntry { queue, position, id }: QueueEntry,
        lock_owner: LockOwner,
        bodies: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
        turn: &mut Turn,
    ) {
        let now = turn.qmgr_now();
        let locked = self.stores.queue_manager.may_take(now, queue, position, id);
        let locked = locked
            .map(|()| Vec::from_iter(self.stores.queue_manager.lock_at(now, queue, position, lock_owner)));
        self.storage.reply_with_locked_messages(locked, bodies, turn);
    }

    /// Resolves the id of a device that exists, or that its first message would create.
    pub(crate) fn recipient(&self, id: &str) -> Result<DeviceName, Problem> {
        let device = self.resolve_device(id)?;
        if self.stores.area.has_device(&device)
            || self.placement.may_enrol_anywhere(&device, &self.stores)
                && !self.placement.is_gateway_name(&device)
        {
            return Ok(device);
        }

        Err(
            match group_or_class_address(id).ok().filter(|address| self.stores.area.group(address).is_some())
            {
                Some(address) => {
                    Problem::not_found(format!("{id} is a group, not a device; write {address}"))
                }
                None if let Some((queue, device)) = id.split_once('%') => Problem::not_found(format!(
                    "unknown device {id}; name the device {device} and the queue {queue} separately"
                )),
                None => self.unknown_device_error(&device),
            },
        )
    }

    pub(crate) fn retry_route(&self, queue: QName, q_mgr: QMgrName) -> RetryRoute {
        match self.stores.queue_manager.explain_route(queue, q_mgr).outcome {
            _ if self.placement.source_for(&q_mgr, &self.stores).is_some() => RetryRoute::Outbox,
            RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR) => {
                let is_group = q_mgr.trimmed().starts_with(b"/");
                if is_group || self.placement.redrive_source(q_mgr, &self.stores).is_none() {
                    RetryRoute::Gateway
                } else {
                    RetryRoute::Outbox
                }
            }
            outcome => RetryRoute::QueueManager(outcome),
        }
    }

    /// Stores all of a submission and removes `replaced`, or does neither. A dry run only predicts the result.
    pub(crate) fn store_submission(
        &mut self,
        submission: Submission,
        replaced: Option<QueueEntry>,
        is_dry_run: bool,
        turn: &mut Turn,
    ) -> Result<Submitted, SubmitError> {
        replaced.map_or(Ok(()), |entry| self.check_removal(entry, turn))?;
        let intake = if replaced.is_some() { Intake::Retry } else { Intake::Deliver };
        let mut outcome =
            if self.is_forwarded(&submission) { Submitted::Forwarded } else { Submitted::Finished };
        let transfers = if let Submission::Transfers(transfers) = &submission { &transfers[..] } else { &[] };
        for transfer in transfers {
            if let Some(trail) = transfer.original.trail()
                && let Some(duplicate) = self.stores.exit_state.find_duplicate_for(
                    trail,
                    transfer.delivery.recipient(),
                    None,
                    turn.now.wall_ms,
                )
            {
                let detail = duplicate.explain_letter();
                return Err(SubmitError::Refused { reason: mqe_exits::STOPPED_BY_MSG_EXIT, detail });
            }
            if let Delivery::DevicePut { body, .. } = &transfer.delivery
                && let Err(error) = self.placement.predict_resent_put(
                    body.q_mgr,
                    &body.message,
                    &self.stores,
                    turn.now.wall_ms,
                )
            {
                return Err(SubmitError::Refused { reason: error.reason(), detail: error.to_string() });
            }
            match is_withdrawn(&transfer.delivery, intake, &self.placement, &self.stores, turn) {
                Ok(true) => outcome = Submitted::Withdrawn,
                Err(EnqueueError::NotInMemory { device })
                    if self.stores.area.ensure_loaded(&device).is_ok() =>
                {
                    return Err(SubmitError::Loading(Box::new(submission)));
                }
                _ => {}
            }
        }
        if is_dry_run {
            self.predict_submission(&submission, turn)?;
            return Ok(outcome);
        }
        if let Some(first) =
            transfers.first().filter(|first| self.stores.has_outdated_state(first, None, turn))
        {
            return Err(SubmitError::Outdated(Box::new(ExitAttempt::after_conflict(&first.state))));
        }
        let mut unit = Unit::begin(&mut self.stores, turn);

        if let Err(refusal) = write_submission(submission, intake, &mut self.placement, &mut unit) {
            unit.back_out(&mut self.placement);
            return Err(refusal.into());
        }
        if let Some(QueueEntry { queue, position, .. }) = replaced {
            unit.stores.queue_manager.take_at(unit.turn.qmgr_now(), queue, position, &mut unit.record);
        }

        unit.commit(&mut self.placement);
        Ok(outcome)
    }

    fn predict_submission(&mut self, submission: &Submission, turn: &Turn) -> Result<(), Refusal> {
        match submission {
            Submission::Transfers(transfers) => transfers.iter().try_for_each(|transfer| {
                predict_delivery(&transfer.delivery, &self.placement, &mut self.stores, turn)
            }),
            Submission::Put(put, _) => predict_put(put.queue, put.q_mgr, put.body.len(), &self.stores),
            Submission::Nothing => Ok(()),
        }
    }

    /// Returns whether a submission leaves this gateway, so that its final outcome is not known here.
    fn is_forwarded(&self, submission: &Submission) -> bool {
        match submission {
            Submission::Transfers(transfers) => transfers.iter().any(|transfer| match &transfer.delivery {
                Delivery::Device { .. } | Delivery::DevicePut { .. } if !self.placement.has_whole_fleet() => {
                    true
                }
                Delivery::Device { device, .. } => self
                    .stores
                    .area
                    .device(device)
                    .and_then(|view| view.moving)
                    .is_some_and(|moving| moving.role == Role::Away),
                Delivery::Emitted(put) => self.placement.source_for(&put.q_mgr, &self.stores).is_some(),
                delivery => matches!(delivery, Delivery::Outbox { .. }),
            }),
            Submission::Put(put, _) => {
                matches!(
                    self.stores.queue_manager.explain_route(put.queue, put.q_mgr).outcome,
                    RouteOutcome::Remote { .. }
                )
            }
            Submission::Nothing => false,
        }
    }

    fn check_removal(
        &self,
        QueueEntry { queue, position, id }: QueueEntry,
        turn: &Turn,
    ) -> Result<(), SubmitError> {
        self.stores.queue_manager.may_take(turn.qmgr_now(), queue, position, id).map_err(
            |reason| match reason {
                Reason::NO_MSG_AVAILABLE => SubmitError::Gone,
                reason => refused_by(queue, reason).into(),
            },
        )
    }
}

fn write_submission(
    submission: Submission,
    intake: Intake,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Refusal> {
    match submission {
        Submission::Transfers(transfers) => {
            transfers.iter().try_for_each(|transfer| deliver(transfer, intake, placement, unit).map(drop))
        }
        Submission::Put(put, file) => {
            share_data(&put.md, &put.body, &mut unit.turn.batch);
            let queue = put.queue;
            let put = unit.put(&gateway_put_identity(Rights::Admin), *put, file);
            put.map(drop).map_err(|reason| refused_by(queue, reason))
        }
        Submission::Nothing => Ok(()),
    }
}
