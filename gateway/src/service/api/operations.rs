//! Operations on the service's tasks: sources, outboxes and exits. Other operations are forwarded to the
//! core.

use std::sync::Arc;

use mq_wire::ChannelName;

use super::backend::Backend;
use crate::channels;
use crate::core::{Command, Lane, OutboxCommand};
use crate::report::{ClearedOutbox, Operation, OperationReport, RequestError, SourceAct};
use crate::source::{DesiredState, SourceControl, SourceKind};

/// Performs an operation. An error includes a suggested fix.
pub(in crate::service) async fn operate(
    backend: &Backend,
    operation: Operation,
) -> Result<OperationReport, RequestError> {
    match operation {
        Operation::Source { name, act, new_queue_manager, outbox } => {
            control_source(backend, name.as_deref(), act, Recovery { new_queue_manager, outbox }, false).await
        }
        Operation::RemoveMessage { device, id, force } => {
            let done = super::messages::remove(&backend.core, &device, id, force, false).await;
            Ok(OperationReport { done: vec![done?] })
        }
        Operation::Reload { remove, dry_run } => {
            let reloader = Arc::clone(&backend.reloader);
            // Run in a separate task, so that the reload completes even if the client disconnects.
            let reloaded = tokio::spawn(async move { reloader.reload(remove, dry_run).await }).await;
            let done = reloaded.map_err(|panic| RequestError::Unavailable(panic.to_string()))??;
            Ok(OperationReport { done })
        }
        Operation::ReloadExits => {
            let done = backend.reloader.restart_exits().await.map_err(|error| format!("{error:#}"))?;
            Ok(OperationReport { done: vec![done] })
        }
        Operation::ResolveChannel { channel, commit, force, dry_run } => {
            let name = ChannelName::new(&channel).map_err(|error| format!("{channel:?}: {error}"))?;
            let order = channels::ResolveRequest { channel: name, commit, force, dry_run };
            channels::resolve(&backend.mq_server.channels, order).await.map(|done| OperationReport { done })
        }
        operation => {
            let core = backend.core.live_connection().await?;
            let operate = |answer| Command::Operate { operation, answer };
            let (report, after_durable) = core.ask(Lane::Control, operate).await??;
            core.durable(Some(after_durable)).await?;
            Ok(report)
        }
    }
}

/// Returns the predicted result of an operation, or the reason it would be refused. Changes nothing.
pub(in crate::service) async fn predict(
    backend: &Backend,
    operation: Operation,
) -> Result<OperationReport, RequestError> {
    let done = match operation {
        Operation::Source { name, act, new_queue_manager, outbox } => {
            return control_source(
                backend,
                name.as_deref(),
                act,
                Recovery { new_queue_manager, outbox },
                true,
            )
            .await;
        }
        Operation::Reload { remove, .. } => {
            return operate(backend, Operation::Reload { remove, dry_run: true }).await;
        }
        Operation::ResolveChannel { channel, commit, force, .. } => {
            return operate(backend, Operation::ResolveChannel { channel, commit, force, dry_run: true })
                .await;
        }
        Operation::ReloadExits => {
            return Err("use a dry run of `reload` to check the exits".to_owned().into());
        }
        Operation::RemoveMessage { device, id, force } => {
            vec![super::messages::remove(&backend.core, &device, id, force, true).await?]
        }
        operation => backend.core.query(move |core| core.predict(&operation)).await??,
    };
    Ok(OperationReport { done })
}

/// An operator's decisions about the last batches of a stopped source.
#[derive(Clone, Copy)]
struct Recovery {
    new_queue_manager: bool,
    outbox: Option<ClearedOutbox>,
}

async fn control_source(
    backend: &Backend,
    name: Option<&str>,
    act: SourceAct,
    recovery @ Recovery { new_queue_manager, outbox }: Recovery,
    dry_run: bool,
) -> Result<OperationReport, RequestError> {
    let controls: Vec<_> = backend.sources.named(name).collect();
    if controls.is_empty() {
        let known: Vec<String> = backend.sources.all().map(|control| control.name()).collect();
        return Err(format!(
            "unknown source {}; available sources: {}",
            name.unwrap_or_default(),
            known.join(", ")
        )
        .into());
    }
    let mut done = Vec::new();
    if new_queue_manager || outbox.is_some() {
        let name = name.ok_or_else(|| "specify a source name".to_owned())?;
        // A cleared outbox sync message stops only the outbox, so only the outbox has to be stopped to
        // resolve it.
        let concerned =
            |kind: SourceKind| kind == SourceKind::Outbox || new_queue_manager && kind == SourceKind::Remote;
        let runs = |control: &&Arc<SourceControl>| concerned(control.kind()) && !control.is_stopped();
        if let Some(running) = controls.iter().copied().find(runs) {
            let kind = running.kind().name();
            return Err(format!(
                "source {name} ({kind}) is not stopped; --outbox and --new-queue-manager apply only to a \
                 stopped source"
            )
            .into());
        }
        done = if dry_run {
            predict_recovery(backend, name, recovery).await?
        } else {
            apply_recovery(backend, name, recovery).await?
        };
    }
    let (desired, what) = match act {
        SourceAct::Start | SourceAct::Resume => (DesiredState::Run, "started"),
        SourceAct::Stop => (DesiredState::Stop, "stopped"),
        SourceAct::Pause => (DesiredState::Pause, "paused"),
    };
    for control in controls {
        let verb = if dry_run { "would be" } else { "is" };
        let line = format!("source {} ({}) {verb} {what}", control.name(), control.kind().name());
        if !dry_run {
            control.request(desired);
            tracing::info!(what = line, "operator action");
        }
        done.push(line);
    }
    Ok(OperationReport { done })
}

async fn predict_recovery(
    backend: &Backend,
    name: &str,
    recovery: Recovery,
) -> Result<Vec<String>, RequestError> {
    let source = name.to_owned();
    let puts = backend.core.query(move |core| core.puts_in_doubt(&source).len()).await?;
    let outbox = recovery.outbox.map(|outbox| {
        let what = if outbox == ClearedOutbox::Drained { "treated as delivered" } else { "put again" };
        format!("{puts} puts in the outbox for {name} would be {what}")
    });
    let reset = || format!("source {name} would be reset to accept the next queue manager it connects to");
    Ok(outbox.into_iter().chain(recovery.new_queue_manager.then(reset)).collect())
}

/// Applies an operator's decisions about the last batches.
async fn apply_recovery(
    backend: &Backend,
    name: &str,
    Recovery { new_queue_manager, outbox }: Recovery,
) -> Result<Vec<String>, RequestError> {
    let core = backend.core.live_connection().await?;
    let (mut done, source) = (Vec::new(), name.to_owned());
    let mut after_durable = None;
    if let Some(outbox) = outbox {
        let (drained, source) = (outbox == ClearedOutbox::Drained, source.clone());
        let cleared =
            |answer| Command::Outbox { command: OutboxCommand::Cleared { source, drained, answer } };
        let (puts, position) = core.ask(Lane::Control, cleared).await?;
        after_durable = Some(position);
        let what = if drained { "are treated as delivered" } else { "will be put again" };
        done.push(format!("{puts} puts in the outbox for {name} {what}"));
    }
    if new_queue_manager {
        let replaced = |answer| Command::Outbox { command: OutboxCommand::Replaced { source, answer } };
        after_durable = Some(core.ask(Lane::Control, replaced).await?);
        done.push(format!("source {name} was reset and will accept the next queue manager it connects to"));
    }
    core.durable(after_durable).await?;
    done.iter().for_each(|line| tracing::warn!(what = line, "operator action"));
    Ok(done)
}
