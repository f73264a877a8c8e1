//! Describes and cancels the delivery of a message. Each function does a bounded amount of work.

use std::collections::BTreeMap;

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::{CopyState, DeliveryView, KeptStats, Resend, RolloutRequest, TrackingError, TrackingStats};
use store::Id;

use super::operate::{OperationError, OperationResult};
use crate::core::event_loop::Core;
use crate::core::releases::rollouts::{paused_rollouts, problems_across_peers};
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::schema::{DeliveryKind, DeliveryReport, RetryReport, TrackingReport, human};

impl Core {
    pub(crate) fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        self.stores.area.delivery(msg_id)
    }

    pub(crate) fn group_deliveries(
        &self,
        before: Option<Id>,
        only: Option<DeliveryKind>,
        max: usize,
    ) -> Vec<(Id, DeliveryReport)> {
        let to_report = |(id, view): (Id, DeliveryView)| {
            let may_match = only.is_none() || view.is_current || view.is_scheduled;
            let report = may_match.then(|| DeliveryReport::new(&view, view.counts))?;
            only.is_none_or(|only| only.matches(&report)).then_some((id, report))
        };
        let area = &self.stores.area;
        let listed = area.group_deliveries(before).filter_map(to_report).take(max);
        let travelling = area.travelling().filter(|(id, _)| before.is_none_or(|before| *id < before));
        let by_id = BTreeMap::from_iter(listed.chain(travelling.filter_map(to_report)));
        by_id.into_iter().rev().take(max).collect()
    }

    /// Sends a device the current messages of its groups again.
    pub(crate) fn resend_current(
        &mut self,
        device: &str,
        only: Option<MsgId>,
        turn: &mut Turn,
    ) -> OperationResult {
        let device = self.resolve_device(device)?;
        let rollouts = self.stores.area.resent_rollouts(&device);
        let resends = self.stores.area.resend_current(&device, only, &mut turn.batch)?;
        describe_resend(device, only, (&resends, &rollouts), "is")
    }

    pub(crate) fn predict_resend(&self, device: &str, only: Option<MsgId>) -> OperationResult {
        let device = self.resolve_device(device)?;
        let rollouts = self.stores.area.resent_rollouts(&device);
        describe_resend(device, only, (&self.stores.area.plan_resend(&device, only)?, &rollouts), "would be")
    }

    pub(crate) fn cancel_message(&mut self, msg_id: MsgId, turn: &mut Turn) -> OperationResult {
        self.stores.area.cancel(turn.mqe_now(), msg_id, &mut turn.batch)?;
        Ok(vec![format!("message {msg_id} is being cancelled")])
    }

    pub(super) fn tracking_report(&self) -> TrackingReport {
        let TrackingStats { records, open: pending, requests, uncollected, spares, withdrawn, .. } =
            self.stores.area.tracking_stats();
        let (replaced, cancelled) = (withdrawn[CopyState::Replaced], withdrawn[CopyState::Cancelled]);
        let KeptStats { scheduled, current, rollouts, paused: paused_rollouts, .. } =
            self.stores.area.kept_stats();
        TrackingReport {
            records,
            pending,
            requests,
            replaced,
            cancelled,
            uncollected: uncollected + spares,
            scheduled,
            current,
            rollouts,
            paused_rollouts,
        }
    }

    pub(super) fn tracking_problems(&self) -> impl Iterator<Item = String> {
        let suspended = self.stores.area.tracking_stats().is_newest_only_suspended;
        let suspended =
            suspended.then(|| format!("newest_only has no effect: {}", TrackingError::StoreNotUpgraded));

        suspended
            .into_iter()
            .chain(self.summaries.summary_problem())
            .chain(self.releases.release_problem(&self.stores))
            .chain(paused_rollouts(&self.stores, &self.placement))
            .chain(problems_across_peers(&self.stores, &self.placement))
    }

    /// Applies an operator's request. `fleet` has the counts of all members for a retry at a hub, if they are known.
    pub(crate) fn request_rollout(
        &mut self,
        msg_id: MsgId,
        request: RolloutRequest,
        fleet: Option<RetryReport>,
        turn: &mut Turn,
    ) -> OperationResult {
        let done = self.describe_rollout_request(msg_id, request, fleet, "is")?;
        if self.overruled_origin(msg_id, request).is_some() {
            self.stores.area.overrule_halt(msg_id, &mut turn.batch);
            return Ok(done);
        }
        let unit = Unit::begin(&mut self.stores, turn);
        let accepted = unit.stores.area.accept_rollout_request((msg_id, request), None, unit.id);
        unit.commit_or_back_out(accepted.is_ok(), &mut self.placement);
        Ok(accepted.map(|()| done)?)
    }

    /// Checks an operator's request, and describes its effect with `verb`.
    pub(crate) fn describe_rollout_request(
        &self,
        msg_id: MsgId,
        request: RolloutRequest,
        fleet: Option<RetryReport>,
        verb: &str,
    ) -> OperationResult {
        if let Some(origin) = self.overruled_origin(msg_id, request) {
            return Ok(vec![format!(
                "message {msg_id} {verb} released to the devices here, until a further one fails; its rollout stays halted at {origin}"
            )]);
        }
        self.stores.area.check_rollout_request((msg_id, request), None, None)?;
        Ok(vec![match request {
            RolloutRequest::Pause => {
                format!("the rollout of message {msg_id} {verb} paused; released copies are still delivered")
            }
            RolloutRequest::Resume => format!("the rollout of message {msg_id} {verb} resumed"),
            _ => self.describe_retry(msg_id, fleet, verb)?,
        }])
    }

    /// Returns the peer whose halt a request would end here. A rollout of this gateway with the same MsgId takes precedence.
    fn overruled_origin(&self, msg_id: MsgId, request: RolloutRequest) -> Option<&str> {
        let area = &self.stores.area;
        if request != RolloutRequest::Resume
            || area.check_rollout_request((msg_id, request), None, None).is_ok()
        {
            return None;
        }
        area.suspended_messages().remove(&msg_id)
    }

    /// Counts the devices of this store that a retry concerns.
    pub(crate) fn predict_retry(&self, msg_id: MsgId) -> Result<RetryReport, TrackingError> {
        let results = self.stores.area.delivery(msg_id)?.results.unwrap_or_default();
        Ok(RetryReport {
            failed: results.missing + results.failed.values().sum::<u64>(),
            retried: self.stores.area.count_retried(msg_id),
        })
    }

    /// Says how many devices a retry reaches, or fails if it would have no effect.
    fn describe_retry(
        &self,
        msg_id: MsgId,
        fleet: Option<RetryReport>,
        verb: &str,
    ) -> Result<String, OperationError> {
        let view = self.stores.area.delivery(msg_id)?;
        let has_brought_failure = view.waves.iter().any(|wave| wave.brought_failed > 0);
        if view.results.is_none() && !has_brought_failure {
            return Err(OperationError::NothingToRetry(msg_id));
        }
        let is_hub = !self.placement.has_whole_fleet();
        let counts = if is_hub { fleet } else { Some(self.predict_retry(msg_id)?) };
        let devices = match counts {
            None => "any devices".to_owned(),
            Some(RetryReport { retried: retried @ 1.., .. }) => human::count(retried, "device"),
            Some(RetryReport { failed: 1.., .. }) => return Err(OperationError::FailuresSuperseded(msg_id)),
            // Version 0.1.14 accepts this at a hub, where it ends a pause for too few successes.
            Some(_) if is_hub => {
                return Ok(format!("no device has a failed or missing result for message {msg_id}"));
            }
            Some(_) if has_brought_failure => return Err(OperationError::FailuresBrought(msg_id)),
            Some(_) if view.counts[CopyState::Moved] > 0 => {
                return Err(OperationError::FailuresMoved(msg_id));
            }
            Some(_) => return Err(OperationError::NothingToRetry(msg_id)),
        };
        let caveat = if counts.is_none() { "; not every member could count them" } else { "" };
        Ok(format!(
            "message {msg_id} {verb} sent again to {devices} that reported a failure, or no result in time{caveat}"
        ))
    }
}

fn describe_resend(
    device: DeviceName,
    only: Option<MsgId>,
    (resends, rollouts): (&[Resend], &[MsgId]),
    verb: &str,
) -> OperationResult {
    let describe = |Resend { message, is_waiting, .. }: &Resend| {
        let subject = format!("message {} to {}", message.msg_id, message.address);
        if *is_waiting {
            format!("{subject}, or a newer version, is already waiting for device {device}")
        } else {
            format!("{subject} {verb} sent to device {device} again")
        }
    };
    let mut lines = Vec::from_iter(resends.iter().map(describe));
    for msg_id in rollouts.iter().filter(|_| only.is_none()) {
        lines.push(format!(
            "message {msg_id} {verb} sent to device {device} again when its rollout continues"
        ));
    }
    match only {
        _ if !lines.is_empty() => Ok(lines),
        Some(msg_id) => Err(OperationError::NotCurrent { msg_id, device }),
        None => Ok(vec![format!("the groups of device {device} have no current message")]),
    }
}
