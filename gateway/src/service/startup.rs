//! The last startup steps before the listeners accept connections: applying the operations that a restore
//! deferred, and logging warnings.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use serde_json::json;
use store::tools::REPLAY_FILE;

use super::api::messages;
use crate::audit::{Actor, Entry, replay};
use crate::core::{Command, Core, CoreHandle, Lane};
use crate::system;

pub(super) async fn before_serving(core: &CoreHandle, directory: &Path) -> anyhow::Result<()> {
    apply_replay(core, directory).await?;
    if let Some(warning) = core.query(Core::developer_warning).await? {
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
async fn apply_replay(core: &CoreHandle, directory: &Path) -> anyhow::Result<()> {
    let Some(mut operations) = replay::pending(directory)? else { return Ok(()) };
    let (mut after_durable, mut failed) = (None, BTreeSet::new());
    for operation in &operations {
        let (act, details) = crate::audit::action_and_details(operation);
        let entry = Entry::new(Actor::named("data-directory", REPLAY_FILE), &act, details);
        let operate = |answer| Command::Operate { operation: operation.clone(), answer };
        match core.ask(Lane::Control, operate).await? {
            Ok((report, position)) => {
                after_durable = Some(position);
                core.audit().record_unsynced(entry.with_result(json!(report))).await;
            }
            Err(why) => {
                let device = replay::target_device(operation);
                let status =
                    messages::device(core, device).await.map_or_else(|problem| problem.status, |_| 200);
                if !replay::was_unnecessary(operation, status) {
                    tracing::error!(act, device, why, "an operation of `store replay` was not applied");
                    failed.insert(device.to_owned());
                }
            }
        }
    }
    core.durable(after_durable).await.ok().context("the journal failed")?;
    operations.retain(|operation| failed.contains(replay::target_device(operation)));
    let directory = directory.to_owned();
    system::blocking(move || replay::replace(&directory, &operations)).await?
}
