//! The operator's work at the hub of a sharded gateway.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Operator;
use crate::admin::{AdminService, RelayedRequest};
use crate::core::sharding::Phase;
use crate::schema::{MemberChange, Operation, OperationReport, Problem};
use crate::service::api::members;
use crate::tests::simulation::context::{chance, pick};
use crate::tests::simulation::feature::Feature::Resizing;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::host::SHARDING_PORT;
use crate::tests::simulation::scenario::SHARDS;

impl Operator<'_> {
    /// Publishes each topology of the hub for the devices.
    pub(in crate::tests::simulation) async fn follow_slots(&self) -> Infallible {
        let Ok(hub) = self.admin.hub() else { std::future::pending().await };
        loop {
            let topology = hub.topology();
            if topology.step.as_ref().is_some_and(|step| step.phase == Phase::Opening) {
                self.host.run.record_global(Event::SlotsMoved);
            }
            *self.host.run.topology.lock().unwrap() = Arc::clone(&topology);
            hub.changed_since(topology.version).await;
        }
    }

    /// Adds both members at the start, unless the run adds and drains them all the time.
    pub(super) async fn add_first_members(&self) {
        let Some(hub) = self.admin.hub().ok().filter(|_| !self.host.run.scenario.has(Resizing)) else {
            return;
        };
        for shard in SHARDS.into_iter().skip(hub.topology().members.len()) {
            while !self.change_members(add(shard)).await && !self.host.run.faults_have_stopped() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
    }

    pub(super) async fn resize_at_random(&self) {
        if self.host.run.scenario.has(Resizing) && chance(45) {
            let shard = pick(&SHARDS);
            self.change_members(if chance(60) {
                add(shard)
            } else {
                MemberChange::Drain { name: shard.1.to_owned() }
            })
            .await;
        }
    }

    /// Performs an operation as the admin API does.
    pub(super) async fn perform(&self, operation: Operation) -> Result<OperationReport, Problem> {
        match self.gather("/operate", &operation).await {
            Some(outcome) => outcome,
            None => self.admin.operate(operation).await,
        }
    }

    /// Returns the answer of the members to a POST, unless it concerns only this service.
    pub(super) async fn gather<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Option<Result<T, Problem>> {
        self.admin.hub().ok()?;
        let answer = Arc::clone(&self.admin)
            .gather(RelayedRequest::post_as_admin(path), serde_json::to_vec(body).unwrap().into());
        answer.await.transpose().map(|answer| Ok(serde_json::from_value(answer?).unwrap()))
    }

    async fn change_members(&self, change: MemberChange) -> bool {
        let outcome = members::change(&self.admin, change.clone()).await;
        self.host.run.record_global(Event::Note(format!(
            "{change:?}: {:?}",
            outcome.as_ref().map_err(ToString::to_string)
        )));
        outcome.is_ok()
    }
}

fn add((host, name): (&str, &str)) -> MemberChange {
    MemberChange::Add {
        name: name.to_owned(),
        address: Some(format!("{}:{SHARDING_PORT}", turmoil::lookup(host))),
    }
}
