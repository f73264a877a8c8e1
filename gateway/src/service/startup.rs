//! The last startup steps before the listeners accept connections: applying the scripts and the operations
//! that a restore deferred, and logging warnings.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use serde_json::json;
use store::tools::REPLAY_FILE;

use super::api::backend::Backend;
use super::api::operations;
use super::objects::scripts;
use crate::audit::{Actor, Entry, replay};
use crate::core::Core;
use crate::schema::Problem;
use crate::settings::Config;
use crate::source::DesiredState;
use crate::system;

impl Backend {
    /// Returns the result of a startup step that clients do not depend on. A standalone gateway fails if the
    /// step does, but a node reports the failure and serves.
    pub(super) fn tolerate_on_node<T: Default>(
        &self,
        result: Result<T, impl Into<anyhow::Error>>,
    ) -> anyhow::Result<T> {
        match &self.node {
            Some(node) => Ok(node.tolerate(result)),
            None => result.map_err(Into::into),
        }
    }
}

pub(super) async fn apply_scripts(backend: &Backend, config: &Config) -> anyhow::Result<()> {
    let Some(node) = &backend.node else { return scripts::apply(&backend.core, config).await };
    let problems = scripts::apply_at_takeover(&backend.core, config).await?;
    problems.into_iter().for_each(|problem| node.add_role_problem(problem));
    Ok(())
}

/// Stops or pauses the sources that an operator had, before their tasks start.
pub(super) async fn restore_source_states(backend: &Backend, config: &Config) -> anyhow::Result<()> {
    let halted = backend.core.query(Core::halted_sources).await?;
    if !config.gateway.keep_operator_changes {
        // The sources run now, so their old states must not return with the setting.
        let names = Vec::from_iter(halted.into_keys());
        backend.core.update(move |_, turn| Core::save_source_states(&names, None, turn)).await?;
        return Ok(());
    }
    for control in backend.sources.iter_including_hidden() {
        match halted.get(&control.name()) {
            Some(true) => control.request(DesiredState::Pause),
            Some(false) => control.request(DesiredState::Stop),
            None => {}
        }
    }
    Ok(())
}

pub(super) async fn finish_startup(backend: &Backend, directory: &Path) -> anyhow::Result<()> {
    backend.core.query(|core| core.placement.check_sharding_is_configured()).await??;
    apply_replay(backend, directory).await?;
    if let Some(warning) = backend.core.query(Core::developer_warning).await? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Returns the problem for `status` if startup could not apply all operations of `store replay`.
pub(super) fn replay_problem(directory: &Path) -> Option<String> {
    let file = directory.join(REPLAY_FILE);
    file.exists().then(|| {
        format!(
            "the operations in {} were not applied, so revoked or disabled devices may be able to connect; fix \
             the cause that the log names and restart, or apply them yourself and delete the file",
            file.display()
        )
    })
}

/// Applies the operations of `store replay`. Only the operations of devices with a failure stay in the file,
/// so that a later start does not revoke a token that was issued to another device in the meantime.
async fn apply_replay(backend: &Backend, directory: &Path) -> anyhow::Result<()> {
    let Some(mut operations) = replay::pending(directory)? else { return Ok(()) };
    let (mut all_applied, mut failed) = (Vec::new(), BTreeSet::new());
    for operation in &operations {
        let (action, details) = crate::audit::action_and_details(operation);
        let entry = Entry::new(Actor::with_name("data-directory", REPLAY_FILE), &action, details);
        match operations::apply(backend, operation.clone()).await {
            Ok(applied) => {
                backend.core.audit().record_unsynced(entry.with_result(json!(applied.report))).await;
                all_applied.push(applied);
            }
            Err(problem) if problem.is_unavailable() => return Err(problem.into()),
            Err(Problem { detail, .. }) => {
                let device = replay::target_device(operation);
                let status = backend.device(device).await.map_or_else(|problem| problem.status, |_| 200);
                if !replay::was_unnecessary(operation, status) {
                    tracing::error!(
                        act = action,
                        device,
                        why = detail,
                        "an operation of `store replay` was not applied"
                    );
                    failed.insert(device.to_owned());
                }
            }
        }
    }
    for applied in all_applied {
        applied.wait_until_durable().await.ok().context("the journal failed")?;
    }
    operations.retain(|operation| failed.contains(replay::target_device(operation)));
    let directory = directory.to_owned();
    system::blocking(move || replay::replace(&directory, &operations)).await?
}
