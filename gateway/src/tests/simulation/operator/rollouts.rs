//! The operator's work on the tills and their rollouts.

use mq_wire::MsgId;

use super::Operator;
use crate::schema::{Operation, VersionReport};
use crate::tests::simulation::application::id;
use crate::tests::simulation::context::{pick, random_below};
use crate::tests::simulation::feature::Feature::Rollbacks;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::run::Status;
use crate::tests::simulation::scenario::{TILLS, device_name};
use crate::tests::simulation::workload::Message;

const GROUP: &str = "tills";

fn message_id(message: &Message) -> String {
    MsgId(id(b'M', message.number)).to_string()
}

impl Operator<'_> {
    pub(super) async fn steer_at_random(&self) {
        let run = &self.host.run;
        if run.scenario.versions().next().is_none() {
            return;
        }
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
