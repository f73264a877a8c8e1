//! Stores a message for an operator who waits for the outcome: a new message, or a dead letter that is removed in
//! the same transaction. Unlike a source, it applies no undelivered rule, so a refusal changes nothing.

use mq_wire::{QMgrName, QName, Reason};
use mqe::DeviceName;
use mqe::area::{EnqueueError, Intake, Role};
use qmgr::{LockOwner, QueuePosition, Rights, RouteOutcome, TransactionalPut};
use store::{BodyFile, Commit, Id, UnitId};
use tokio::sync::oneshot;

use crate::core::delivery::admit::Puts;
use crate::core::delivery::dead_letter::keep_shared;
use crate::core::delivery::transfer::{Refusal, gateway_put_identity};
use crate::core::event_loop::{Core, Turn};
use crate::core::{Delivery, ExitAttempt, LockedBody, RefusalSource, Transfer};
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
        let messages = self.queue_manager.messages_after(turn.qmgr_now(), queue, after)?;
        let (positions, messages) = messages.take(messages_max).unzip();
        self.reply_with_locked_messages(Ok(messages), bodies, turn);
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
        let locked = self.queue_manager.may_take(now, queue, position, id);
        let locked =
            locked.map(|()| Vec::from_iter(self.queue_manager.lock_at(now, queue, position, lock_owner)));
        self.reply_with_locked_messages(locked, bodies, turn);
    }

    /// Resolves the id of a device that exists, or that its first message would create.
    pub(crate) fn recipient(&self, id: &str) -> Result<DeviceName, Problem> {
        let device = self.resolve_device(id)?;
        if self.area.device(&device).is_some()
            || self.may_enrol_anywhere(&device) && !self.is_gateway_name(&device)
        {
            return Ok(device);
        }
        Err(match group_or_class_address(id).ok().filter(|address| self.area.group(address).is_some()) {
            Some(address) => Problem::not_found(format!("{id} is a group, not a device; write {address}")),
            None if let Some((queue, device)) = id.split_once('%') => Problem::not_found(format!(
                "unknown device {id}; name the device {device} and the queue {queue} separately"
            )),
            None => self.unknown_device_error(&device),
        })
    }

    pub(crate) fn retry_route(&self, queue: QName, q_mgr: QMgrName) -> RetryRoute {
        match self.queue_manager.explain_route(queue, q_mgr).outcome {
            _ if self.source_for(&q_mgr).is_some() => RetryRoute::Outbox,
            RouteOutcome::Refused(Reason::UNKNOWN_REMOTE_Q_MGR) => {
                let is_group = q_mgr.trimmed().starts_with(b"/");
                if is_group || self.redrive_source(q_mgr).is_none() {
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
            match self.is_withdrawn(&transfer.delivery, intake, turn) {
                Ok(true) => outcome = Submitted::Withdrawn,
                Err(EnqueueError::NotInMemory { device }) if self.area.ensure_loaded(&device).is_ok() => {
                    return Err(SubmitError::Loading(Box::new(submission)));
                }
                _ => {}
            }
        }
        if is_dry_run {
            self.predict_submission(&submission, turn)?;
            return Ok(outcome);
        }
        if let Some(first) = transfers.first().filter(|first| self.has_outdated_state(first, None, turn)) {
            return Err(SubmitError::Outdated(Box::new(ExitAttempt::after_conflict(&first.state))));
        }
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        if let Err(refusal) = self.write_submission(submission, intake, unit, &mut commit, turn) {
            self.back_out_unit(unit, turn);
            return Err(refusal.into());
        }
        if let Some(QueueEntry { queue, position, .. }) = replaced {
            self.queue_manager.take_at(turn.qmgr_now(), queue, position, &mut commit);
        }
        self.seal_unit(unit, &mut commit, turn);
        self.commit_sealed_unit(unit, commit, turn);
        Ok(outcome)
    }

    fn predict_submission(&mut self, submission: &Submission, turn: &Turn) -> Result<(), Refusal> {
        match submission {
            Submission::Transfers(transfers) => {
                transfers.iter().try_for_each(|transfer| self.predict_delivery(&transfer.delivery, turn))
            }
            Submission::Put(put, _) => self.predict_put(put.queue, put.q_mgr, put.body.len()),
            Submission::Nothing => Ok(()),
        }
    }

    /// Returns whether a submission leaves this gateway, so that its final outcome is not known here.
    fn is_forwarded(&self, submission: &Submission) -> bool {
        match submission {
            Submission::Transfers(transfers) => transfers.iter().any(|transfer| match &transfer.delivery {
                Delivery::Device { .. } if self.sharding.is_some() => true,
                Delivery::Device { device, .. } => self
                    .area
                    .device(device)
                    .and_then(|view| view.moving)
                    .is_some_and(|moving| moving.role == Role::Away),
                Delivery::Emitted(put) => self.source_for(&put.q_mgr).is_some(),
                delivery => matches!(delivery, Delivery::Outbox { .. }),
            }),
            Submission::Put(put, _) => {
                matches!(
                    self.queue_manager.explain_route(put.queue, put.q_mgr).outcome,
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
        self.queue_manager.may_take(turn.qmgr_now(), queue, position, id).map_err(|reason| match reason {
            Reason::NO_MSG_AVAILABLE => SubmitError::Gone,
            reason => refused_by(queue, reason).into(),
        })
    }

    fn write_submission(
        &mut self,
        submission: Submission,
        intake: Intake,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Refusal> {
        match submission {
            Submission::Transfers(transfers) => transfers.iter().try_for_each(|transfer| {
                self.deliver(transfer, intake, unit, Puts::Local(commit), turn).map(drop)
            }),
            Submission::Put(put, file) => {
                keep_shared(&put.md, &put.body, &mut turn.batch);
                let now = turn.qmgr_now();
                let queue = put.queue;
                let putter = gateway_put_identity(Rights::Admin);
                let put = self.queue_manager.put_in_unit_with_file(
                    now,
                    &putter,
                    *put,
                    file,
                    commit,
                    &mut turn.batch,
                );
                put.map(drop).map_err(|reason| refused_by(queue, reason))
            }
            Submission::Nothing => Ok(()),
        }
    }

    pub(in crate::core) fn predict_put(
        &self,
        queue: QName,
        q_mgr: QMgrName,
        length: usize,
    ) -> Result<(), Refusal> {
        let outcome = match self.queue_manager.explain_route(queue, q_mgr).outcome {
            RouteOutcome::Local { queue } | RouteOutcome::Remote { transmission_queue: queue, .. } => {
                self.queue_manager.predict_put(queue, length)
            }
            RouteOutcome::Model { .. } => Err(Reason::Q_TYPE_ERROR),
            RouteOutcome::Refused(reason) => Err(reason),
        };
        outcome.map_err(|reason| refused_by(queue, reason))
    }
}

fn refused_by(queue: QName, reason: Reason) -> Refusal {
    Refusal::from_reason(reason, &format!("queue {queue}"), RefusalSource::Destination)
}
