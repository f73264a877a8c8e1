//! Judges the waves of each rollout by the counts of all stores, reports pauses, and takes the requests of operators and
//! applications (rollouts.md).

use std::collections::BTreeMap;
use std::time::Instant;

use mq_wire::{Feedback, MsgId, QName, Reason};
use mqe::DeviceMessage;
use mqe::area::{KeptMessage, RolloutRequest, Version};
use serde_json::json;
use store::{Commit, Id};

use crate::core::OperationResult;
use crate::core::event_loop::{Core, Turn};
use crate::core::operator::operate::OperationError;
use crate::schema::{DeliveryReport, WaveReport, human};

/// The queues at the gateway to which applications put their requests, with the action in the audit trail.
const REQUEST_QUEUES: [(&str, RolloutRequest, &str); 3] = [
    ("SYSTEM.MQE.PAUSE", RolloutRequest::Pause, "pause-rollout"),
    ("SYSTEM.MQE.RESUME", RolloutRequest::Resume, "resume-rollout"),
    ("SYSTEM.MQE.RETRY", RolloutRequest::Retry, "retry-rollout"),
];
/// The feedback code of the report that a rollout is paused.
const PAUSED: Feedback = Feedback(70_003);

/// For each rollout of a hub, the step of the slots and the time since which every member has had all its releases.
#[derive(Debug, Default)]
pub(in crate::core) struct Reviews(BTreeMap<Id, (u64, Instant)>);

impl Reviews {
    pub(super) fn forget(&mut self, id: Id) {
        self.0.remove(&id);
    }
}

/// Returns the request that a message to this queue makes, with its name.
pub(crate) fn rollout_request(queue: &QName) -> Option<(RolloutRequest, &'static str)> {
    let found = REQUEST_QUEUES.iter().find(|(name, ..)| queue.trimmed() == name.as_bytes());
    found.map(|(_, request, action)| (*request, *action))
}

impl Core {
    /// Returns this store's counts for each rollout that continues.
    pub(in crate::core) fn running_reports(&self) -> Vec<(Version, DeliveryReport)> {
        let report = |(msg_id, version)| Some((version, self.version_report(msg_id, version)?));
        self.area.running_versions().filter_map(report).collect()
    }

    pub(super) fn review_rollouts(&mut self, turn: &mut Turn) {
        let waiting = self.area.rollouts().filter(|(_, rollout)| rollout.deadline_ms().is_some());
        let waiting = Vec::from_iter(waiting.filter_map(|(id, _)| self.area.kept_message(id)));
        self.releases.reviews.0.retain(|id, _| waiting.iter().any(|kept| kept.id == *id));
        for kept in waiting {
            if self.has_complete_counts(&kept, turn.now.instant)
                && let Some((report, false)) = self.fleet_report(&kept)
            {
                let counts = Vec::from_iter(report.waves.iter().map(WaveReport::counts));
                self.area.review_rollout(kept.id, &counts, &mut turn.batch);
            }
        }
    }

    /// Tells the sender that its rollout is paused, if it has a reply-to queue.
    pub(super) fn report_pause(
        &mut self,
        kept: &KeptMessage,
        message: &DeviceMessage,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let Some((report, _)) = self.fleet_report(kept) else { return Ok(()) };
        tracing::warn!(message_id = report.message_id, why = report.pause_reason(), "a rollout is paused");
        if message.descriptor.reply_to_q.is_blank() {
            return Ok(());
        }
        let mut body = json!(report);
        body["gateway"] = self.context.primary_name().to_string().into();
        self.put_reply(PAUSED, body.to_string().into(), message, commit, turn)
    }

    pub(in crate::core) fn paused_rollouts(&self) -> impl Iterator<Item = String> {
        self.area.rollouts().filter_map(|(id, rollout)| {
            let pause = rollout.pause()?;
            let KeptMessage { msg_id, address, .. } = self.area.kept_message(id)?;
            Some(format!(
                "the rollout to {address} is paused: {pause}; see `mqe-gateway deliveries show {msg_id}`, and then resume, retry or cancel it"
            ))
        })
    }

    /// Applies an operator's request.
    pub(crate) fn request_rollout(
        &mut self,
        msg_id: MsgId,
        request: RolloutRequest,
        turn: &mut Turn,
    ) -> OperationResult {
        let done = self.describe_rollout_request(msg_id, request, "is")?;
        let unit = turn.batch.new_unit();
        self.area.accept_rollout_request((msg_id, request), None, unit)?;
        self.commit_unit(Commit { unit: Some(unit), ..Commit::default() }, turn);
        Ok(done)
    }

    /// Checks an operator's request, and describes its effect with `verb`.
    pub(crate) fn describe_rollout_request(
        &self,
        msg_id: MsgId,
        request: RolloutRequest,
        verb: &str,
    ) -> OperationResult {
        self.area.check_rollout_request((msg_id, request), None, None)?;
        Ok(vec![match request {
            RolloutRequest::Pause => {
                format!("the rollout of message {msg_id} {verb} paused; released copies are still delivered")
            }
            RolloutRequest::Resume => format!("the rollout of message {msg_id} {verb} resumed"),
            _ => format!("message {msg_id} {verb} sent again to {}", self.describe_failed_devices(msg_id)?),
        }])
    }

    /// Names the devices that a retry reaches, or fails if there are none. A hub does not have the latest counts.
    fn describe_failed_devices(&self, msg_id: MsgId) -> Result<String, OperationError> {
        let results = self.area.delivery(msg_id)?.results.ok_or(OperationError::NothingToRetry(msg_id))?;
        let devices = match results.missing + results.failed.values().sum::<u64>() {
            _ if self.sharding.is_some() => "the devices".to_owned(),
            0 => return Err(OperationError::NothingToRetry(msg_id)),
            count => human::count(count, "device"),
        };
        Ok(format!("{devices} that reported a failure, or no result in time"))
    }

    fn version_report(&self, msg_id: MsgId, version: Version) -> Option<DeliveryReport> {
        self.area.delivery_of_version(msg_id, version).map(|view| DeliveryReport::new(&view, view.counts))
    }

    /// Returns a rollout's counts in all stores as last reported, and whether any store is still making copies.
    fn fleet_report(&self, kept: &KeptMessage) -> Option<(DeliveryReport, bool)> {
        let version = kept.version?;
        let mut sum = self.version_report(kept.msg_id, version)?;
        let others = self.remote_statuses().flatten().flat_map(|status| &status.rollouts);
        others.filter(|(other, _)| *other == version).for_each(|(_, report)| sum.add(report.clone()));
        let is_copying = sum.is_copying;
        Some((if self.sharding.is_some() { sum.without_moved() } else { sum }, is_copying))
    }

    /// Returns whether every member has reported since it had all releases of a rollout, with no device in transit.
    fn has_complete_counts(&mut self, kept: &KeptMessage, now: Instant) -> bool {
        let topology = self.topology();
        let is_settled = topology.step.is_none() && !self.is_routing(kept.msg_id);
        let (epoch, since) = self.releases.reviews.0.entry(kept.id).or_insert((topology.epoch, now));
        if !is_settled || *epoch != topology.epoch {
            self.releases.reviews.forget(kept.id);
            return false;
        }
        let since = Some(*since);
        self.remote_statuses().all(|status| status.is_some_and(|status| status.asked_at > since))
    }
}
