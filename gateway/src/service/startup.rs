//! The last steps of a start before the listeners accept: operations that a restore has left, and warnings.

use std::path::Path;

use anyhow::Context;
use serde_json::json;
use store::tools::REPLAY_FILE;

use crate::audit::{Entry, Who, replay};
use crate::core::{Command, Core, CoreHandle, Lane};
use crate::system;

pub(super) async fn before_serving(core: &CoreHandle, directory: &Path) -> anyhow::Result<()> {
    apply_replay(core, directory).await?;
    if let Some(warning) = core.query(Core::developer_warning).await? {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Applies the operations of `store replay`. Their file goes when they are durable; repeating them does no harm.
async fn apply_replay(core: &CoreHandle, directory: &Path) -> anyhow::Result<()> {
    let Some(operations) = replay::pending(directory)? else { return Ok(()) };
    let mut needs = None;
    for operation in operations {
        let (act, details) = crate::audit::act_and_details(&operation);
        match core.ask(Lane::Control, |answer| Command::Operate { operation, answer }).await? {
            Ok((report, position)) => {
                needs = Some(position);
                let entry = Entry::new(Who::named("data-directory", REPLAY_FILE), &act, details);
                core.audit().record_unsynced(entry.with_result(json!(report))).await;
            }
            // The plan does not know which devices the backup has.
            Err(why) => tracing::info!(act, why, "an operation was not replayed"),
        }
    }
    core.durable(needs).await.ok().context("the journal failed")?;
    let directory = directory.to_owned();
    system::blocking(move || replay::forget(&directory)).await?
}
