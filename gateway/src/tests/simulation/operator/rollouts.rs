//! The operator's work on the tills and their rollouts.

use std::sync::Arc;

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::area::{CopyRef, Ending, Pause, Rollout};

use super::Operator;
use crate::admin::{AdminService, RelayedRequest};
use crate::core::{CopyScan, Core, scan_copies};
use crate::schema::{CopyFilter, CopyReport, Operation, Page, VersionReport};
use crate::tests::simulation::application::id;
use crate::tests::simulation::context::{pick, random_below};
use crate::tests::simulation::feature::Feature::{OperatorActions, Rollbacks, Sharding};
use crate::tests::simulation::history::Event;
use crate::tests::simulation::run::Status;
use crate::tests::simulation::scenario::{ROAMING_DEVICE, TILLS, device_name};
use crate::tests::simulation::workload::Message;

const GROUP: &str = "tills";

fn message_id(message: &Message) -> String {
    MsgId(id(b'M', message.number)).to_string()
}

/// Returns whether a version is cancelled, if it is that or has too many failures, and every member knows of it.
fn stop_of(core: &Core, msg_id: MsgId) -> Option<bool> {
    let view = core.delivery(msg_id).ok()?;
    let has_failed = matches!(view.rollout.as_ref().and_then(Rollout::pause), Some(Pause::Failures { .. }));
    let is_under_way = view.is_cancelling
        || core.placement.is_routing(msg_id)
        || core.placement.has_routed_cancellations(&core.stores);
    ((view.is_cancelled || has_failed) && !is_under_way).then_some(view.is_cancelled)
}

impl Operator<'_> {
    pub(super) async fn steer_at_random(&self) {
        let run = &self.host.run;
        if run.scenario.versions().next().is_none() {
            return;
        }
        self.observe_stops().await;
        let device = pick(&Vec::from_iter(TILLS));
        let latest = run.scenario.versions().filter(|version| version.due <= run.now()).last();
        match (random_below(12), latest) {
            (0, _) => {
                run.record_global(Event::LeaveRequested { device });
                let devices = vec![device_name(device)];
                self.operate(Operation::RemoveFromGroup { group: GROUP.to_owned(), devices }).await;
            }
            (1, Some(version)) if version.is_retained => {
                run.record(version.number, Event::RepeatRequested { device: Some(device) });
                let message_id = Some(message_id(version));
                self.operate(Operation::ResendCurrent { device: device_name(device), message_id }).await;
            }
            (2, Some(version)) if version.has_waves => {
                run.record(version.number, Event::RepeatRequested { device: None });
                self.operate(Operation::RetryRollout { message_id: message_id(version) }).await;
            }
            (3, Some(version)) if version.has_waves => {
                run.record(version.number, Event::PauseRequested);
                self.operate(Operation::PauseRollout { message_id: message_id(version) }).await;
            }
            (4, Some(version)) if version.has_waves => self.resume(version).await,
            (5, Some(version)) if run.scenario.has(Rollbacks) => self.roll_back(version).await,
            _ => self.add_till(device).await,
        }
    }

    /// Fills the group, and resumes or cancels the rollouts that `status` names. Once the run has settled, cancels
    /// every version, and returns `false`.
    pub(super) async fn finish_rollouts(&self, status: &Status) -> bool {
        let run = &self.host.run;
        let is_settled = run.is_settled();
        self.observe_stops().await;
        for device in run.missing_tills() {
            self.add_till(device).await;
        }
        for version in run.scenario.versions() {
            let command = format!("`mqe-gateway deliveries show {}`", message_id(version));
            let is_paused = status.report.problems.iter().any(|problem| problem.contains(&command));
            if !is_settled && is_paused && version.is_bad && run.scenario.has(Rollbacks) {
                self.roll_back(version).await;
            } else if is_settled || is_paused && version.is_bad {
                if !is_settled {
                    run.record(version.number, Event::CancelRequested);
                }
                self.operate(Operation::CancelMessage { message_id: message_id(version) }).await;
            } else if is_paused {
                self.resume(version).await;
            }
        }
        !is_settled
    }

    /// Returns what `devices show` says about the tills that are served here.
    pub(super) async fn read_standings(&self) -> Vec<Event> {
        let messages = &self.host.run.scenario.messages;
        let mut standings = Vec::new();
        for device in TILLS.filter(|_| self.host.run.scenario.versions().next().is_some()) {
            let diagnosis = self.admin.device(&device_name(device)).await;
            for VersionReport { has, difference, .. } in diagnosis.into_iter().flat_map(|it| it.versions) {
                let has = messages.iter().position(|message| Some(message_id(message)) == has);
                standings.push(Event::Standing { device, has, difference });
            }
        }
        standings
    }

    /// Returns the numbers of the messages whose rollouts have completed.
    pub(super) async fn read_completed(&self) -> Option<Vec<usize>> {
        let numbers = Vec::from_iter(self.host.run.scenario.versions().map(|version| version.number));
        let read = move |core: &Core| {
            let ending = |number| core.delivery(MsgId(id(b'M', number))).ok()?.rollout?.ending();
            numbers.iter().copied().filter(|number| ending(*number) == Some(Ending::Completed)).collect()
        };
        self.admin.core.query(read).await.ok()
    }

    /// Records the versions that the gateway has stopped at every member, with the tills for which that was too late.
    async fn observe_stops(&self) {
        let run = &self.host.run;
        for version in run.scenario.versions().filter(|_| run.scenario.has(Rollbacks)) {
            let msg_id = MsgId(id(b'M', version.number));
            let is_cancelled = |event: &Event| matches!(event, Event::Stopped { is_cancelled: true, .. });
            if run.history().events_for_message(version.number).any(is_cancelled) {
                continue;
            }
            let stop = || self.admin.core.query(move |core| stop_of(core, msg_id));
            let Ok(Some(is_cancelled)) = stop().await else { continue };
            let roaming = device_name(ROAMING_DEVICE);
            let name = roaming.parse().unwrap();
            let in_transit = self.admin.core.query(move |core| core.stores.area().has_unacked_batch(&name));
            let Ok(is_in_transit) = in_transit.await else { continue };
            let Some(copies) = self.list_copies(msg_id).await else { continue };
            if stop().await.ok().flatten() != Some(is_cancelled) {
                continue;
            }

            let may_be_held = run.scenario.has(Sharding) || run.scenario.has(OperatorActions);
            let is_too_late = |copy: &&CopyReport| match copy.state.as_str() {
                "waiting" => may_be_held || is_in_transit && copy.name.as_ref() == Some(&roaming),
                state => ["in_doubt", "delivered", "moved", "dead_lettered"].contains(&state),
            };
            let names =
                Vec::from_iter(copies.iter().filter(is_too_late).filter_map(|copy| copy.name.clone()));
            let too_late = TILLS.filter(|device| names.contains(&device_name(*device))).collect();
            run.record(version.number, Event::Stopped { is_cancelled, too_late });
        }
    }

    async fn list_copies(&self, msg_id: MsgId) -> Option<Vec<CopyReport>> {
        if self.admin.hub().is_ok() {
            let request = RelayedRequest::get(format!("/deliveries/{msg_id}/devices"));
            if let Some(page) = Arc::clone(&self.admin).gather(request, Bytes::new()).await.ok()? {
                return serde_json::from_value(page).ok().map(|page: Page<CopyReport>| page.items);
            }
        }
        let scan = move || CopyScan::new(msg_id, CopyRef::MIN, Some((CopyFilter::All, usize::MAX)));
        self.admin
            .core
            .query(move |core| scan_copies(scan(), &core.placement, &core.stores).listed)
            .await
            .ok()
    }

    async fn roll_back(&self, version: &Message) {
        let run = &self.host.run;
        run.record(version.number, Event::CancelRequested);
        run.record(version.number, Event::RollbackRequested);
        if self.operate(Operation::RollBackMessage { message_id: message_id(version) }).await {
            run.record(version.number, Event::RolledBack);
        }
    }

    async fn resume(&self, version: &Message) {
        self.host.run.record(version.number, Event::ResumeRequested);
        self.operate(Operation::ResumeRollout { message_id: message_id(version) }).await;
    }

    async fn add_till(&self, device: usize) {
        self.host.run.record_global(Event::JoinRequested { device });
        let devices = vec![device_name(device)];
        if self.operate(Operation::AddToGroup { group: GROUP.to_owned(), devices }).await {
            self.host.run.record_global(Event::Joined { device });
        }
    }
}
