//! Dispatches each [`Operation`], and its dry run, to the core or to the task that it concerns.

use std::sync::Arc;

use mq_wire::ChannelName;
use store::Position;

use super::backend::Backend;
use super::{blocking, deliveries, messages, redirect};
use crate::channels::{self, ResolveRequest};
use crate::core::{
    Command, Core, CoreHandle, Lane, MemberRequest, OperationResult, OutboxCommand, StateMutation,
};
use crate::device::early_resends;
use crate::schema::{
    ClearedOutbox, MoveTarget, Operation, OperationReport, Problem, RemoveMode, SourceAct, human,
    parse_msg_id,
};
use crate::source::{DesiredState, SourceControl, SourceKind};

/// A sentence for each effect of an operation.
type Effects = Result<Vec<String>, Problem>;

/// An operation that has been applied, but may not be durable yet.
pub(in crate::service) struct AppliedOperation {
    pub(in crate::service) report: OperationReport,
    pending: Option<(CoreHandle, Position)>,
}

impl AppliedOperation {
    /// Waits until the operation is durable.
    pub(in crate::service) async fn wait_until_durable(self) -> Result<OperationReport, Problem> {
        if let Some((core, position)) = self.pending {
            core.wait_durable(Some(position)).await?;
        }
        Ok(self.report)
    }
}

impl Backend {
    /// Performs an operation. It is durable when this returns.
    pub(crate) async fn operate(&self, operation: Operation) -> Result<OperationReport, Problem> {
        apply(self, operation).await?.wait_until_durable().await
    }
}

pub(in crate::service) async fn apply(
    backend: &Backend,
    operation: Operation,
) -> Result<AppliedOperation, Problem> {
    apply_to(&backend.core, Some(backend), operation).await
}

/// Applies an operation. Without a `backend`, only those that need nothing but the core are available.
pub(in crate::service) async fn apply_to(
    core: &CoreHandle,
    backend: Option<&Backend>,
    operation: Operation,
) -> Result<AppliedOperation, Problem> {
    let backend = || backend.ok_or_else(|| Problem::refused("the service is not running".to_owned()));
    let finished =
        |summary: Effects| Ok(AppliedOperation { report: OperationReport { done: summary? }, pending: None });
    if let Operation::MoveDevice { device, to: MoveTarget::Adopt } = &operation
        && let Ok(device) = device.parse()
    {
        let withdrawn = early_resends::withdraw(core, [device].into()).await;
        withdrawn.map_err(|error| Problem::refused(format!("{error:#}")))?;
    }
    let change = match operation {
        Operation::Source { name, act, new_queue_manager, outbox } => {
            let recovery = RecoveryOptions { new_queue_manager, outbox };
            return finished(control_source(backend()?, name.as_deref(), act, recovery, false).await);
        }
        Operation::Reload { remove, dry_run } => return finished(reload(backend()?, remove, dry_run).await),
        Operation::ReloadExits {} => {
            let summary = backend()?.reloader.restart_exits().await;
            return finished(
                summary.map(|summary| vec![summary]).map_err(|error| Problem::refused(format!("{error:#}"))),
            );
        }
        Operation::ResolveChannel { channel, commit, force, dry_run } => {
            return finished(resolve_channel(backend()?, &channel, commit, force, dry_run).await);
        }
        Operation::RemoveMessage { device, id, force } => {
            return finished(remove_message(backend()?, &device, id, force, false).await);
        }
        Operation::CancelMessage { message_id } => {
            return finished(deliveries::cancel(core, &message_id).await);
        }
        Operation::RollBackMessage { message_id } => {
            return finished(Box::pin(super::versions::roll_back(backend()?, &message_id, false)).await);
        }
        _ if let Some((message_id, request)) = operation.rollout_request() => {
            let msg_id = deliveries::routed_msg_id(core, message_id).await?;
            let fleet = match backend() {
                Ok(backend) => {
                    Box::pin(super::versions::count_retry_in_fleet(backend, msg_id, request)).await
                }
                Err(_) => None,
            };
            StateMutation::new(move |core, turn| core.request_rollout(msg_id, request, fleet, turn))
        }
        Operation::RedirectParked { device, to } => {
            return finished(Box::pin(redirect::parked(backend()?, (&device, &to), false)).await);
        }
        Operation::SetAside { id } => return finished(blocking::set_aside(backend()?, &id).await),
        Operation::DropEntry { source, entry } => {
            StateMutation::new(move |core, turn| core.drop_entry(&source, &entry, turn))
        }
        Operation::Park { act, device: None } => {
            StateMutation::new(move |core, turn| core.apply_park_command(act, None, turn))
        }
        Operation::AddToGroup { group, devices } => member_mutation(group, devices, true),
        Operation::RemoveFromGroup { group, devices } => member_mutation(group, devices, false),
        Operation::ImportPasswords { devices } => {
            StateMutation::new(move |core, turn| core.import_passwords(&devices, turn))
        }
        Operation::EnrolDevices { devices } => {
            StateMutation::new(move |core, turn| core.enrol_devices(&devices, turn))
        }
        Operation::RotateTokens { devices, at_once } => {
            StateMutation::new(move |core, turn| core.rotate_tokens(&devices, at_once, turn))
        }
        operation => device_mutation(operation)?,
    };
    let core = core.live_connection().await?;
    let (done, position) = mutate(&core, change).await?;
    Ok(AppliedOperation { report: OperationReport { done }, pending: Some((core, position)) })
}

/// Returns the change that an operation on one device makes, and fails for any other operation.
pub(super) fn device_mutation(operation: Operation) -> Result<StateMutation, Problem> {
    Ok(match operation {
        Operation::PurgeDevice { device } => {
            StateMutation::new(move |core, turn| core.purge_device(&device, turn))
        }
        Operation::ResendCurrent { device, message_id } => {
            let only = message_id.as_deref().map(parse_msg_id).transpose().map_err(Problem::refused)?;
            StateMutation::new(move |core, turn| core.resend_current(&device, only, turn))
        }
        Operation::AddDevice { device } => {
            StateMutation::new(move |core, turn| core.add_device(&device, turn))
        }
        Operation::RevokeDevice { device } => {
            StateMutation::new(move |core, turn| core.revoke_device(&device, turn))
        }
        Operation::DisableDevice { device, intake } => {
            StateMutation::new(move |core, turn| core.set_device_disabled(&device, Some(intake), turn))
        }
        Operation::EnableDevice { device } => {
            StateMutation::new(move |core, turn| core.set_device_disabled(&device, None, turn))
        }
        Operation::PauseDevice { device } => {
            StateMutation::new(move |core, turn| core.pause_device(&device, true, turn))
        }
        Operation::ResumeDevice { device } => {
            StateMutation::new(move |core, turn| core.pause_device(&device, false, turn))
        }
        Operation::RemoveDevice { device, mode, force } => {
            StateMutation::new(move |core, turn| core.remove_device(&device, mode, force, turn))
        }
        Operation::MoveDevice { device, to: MoveTarget::Peer(to) } => {
            StateMutation::new(move |core, turn| core.move_device(&device, &to, turn))
        }
        Operation::MoveDevice { device, to: MoveTarget::Adopt } => {
            StateMutation::new(move |core, turn| core.adopt_device(&device, turn))
        }
        Operation::MoveScheduled { device } => {
            StateMutation::new(move |core, turn| core.move_scheduled(&device, turn))
        }
        Operation::AbandonMove { device } => {
            StateMutation::new(move |core, turn| core.abandon_move(&device, turn))
        }
        Operation::ResetDevice { device } => {
            StateMutation::new(move |core, turn| core.reset_device(&device, turn))
        }
        Operation::Park { act, device: Some(device) } => {
            StateMutation::new(move |core, turn| core.apply_park_command(act, Some(&device), turn))
        }
        Operation::AddToGroup { group, devices } if devices.len() == 1 => {
            member_mutation(group, devices, true)
        }
        Operation::RemoveFromGroup { group, devices } if devices.len() == 1 => {
            member_mutation(group, devices, false)
        }
        _ => return Err(Problem::invalid("operations", "each operation in a batch must concern one device")),
    })
}

fn member_mutation(group: String, devices: Vec<String>, is_member: bool) -> StateMutation {
    let request = MemberRequest { group, devices, is_member };
    StateMutation::new(move |core, turn| core.change_members(&request, turn))
}

/// Applies a change, and returns its effects and the position at which it is durable.
pub(super) async fn mutate(
    core: &CoreHandle,
    change: StateMutation,
) -> Result<(Vec<String>, Position), Problem> {
    let (summary, position) = core.update(|core, turn| core.run_operation(change, turn)).await?;
    Ok((summary?, position))
}

/// Returns the effects that an operation would have, or the reason it would be refused. Changes nothing.
pub(super) async fn predict(backend: &Backend, operation: Operation) -> Effects {
    type Prediction = Arc<dyn Fn(&Core) -> OperationResult + Send + Sync>;
    let change = |device: String, outcome: &'static str| -> Prediction {
        Arc::new(move |core| core.predict_change(&device, outcome))
    };
    let prediction: Prediction = match operation {
        Operation::Source { name, act, new_queue_manager, outbox } => {
            let recovery = RecoveryOptions { new_queue_manager, outbox };
            return control_source(backend, name.as_deref(), act, recovery, true).await;
        }
        Operation::Reload { remove, .. } => return reload(backend, remove, true).await,
        Operation::ReloadExits {} => {
            return Err(Problem::refused("use a dry run of `reload` to check the exits"));
        }
        Operation::ResolveChannel { channel, commit, force, .. } => {
            return resolve_channel(backend, &channel, commit, force, true).await;
        }
        Operation::RemoveMessage { device, id, force } => {
            return remove_message(backend, &device, id, force, true).await;
        }
        Operation::CancelMessage { message_id } => {
            return deliveries::predict_cancel(&backend.core, &message_id).await;
        }
        Operation::RollBackMessage { message_id } => {
            return Box::pin(super::versions::roll_back(backend, &message_id, true)).await;
        }
        Operation::PauseRollout { .. } | Operation::ResumeRollout { .. } | Operation::RetryRollout { .. } => {
            let (message_id, request) =
                operation.rollout_request().ok_or_else(|| Problem::malformed("not a rollout's operation"))?;
            let msg_id = deliveries::routed_msg_id(&backend.core, message_id).await?;
            let fleet = Box::pin(super::versions::count_retry_in_fleet(backend, msg_id, request)).await;
            Arc::new(move |core| core.describe_rollout_request(msg_id, request, fleet, "would be"))
        }
        Operation::ResendCurrent { device, message_id } => {
            let only = message_id.as_deref().map(parse_msg_id).transpose().map_err(Problem::refused)?;
            Arc::new(move |core| core.predict_resend(&device, only))
        }
        Operation::RedirectParked { device, to } => {
            return Box::pin(redirect::parked(backend, (&device, &to), true)).await;
        }
        Operation::SetAside { id } => return blocking::predict_set_aside(backend, &id).await,
        Operation::DropEntry { source, entry } => Arc::new(move |core| core.predict_drop(&source, &entry)),
        Operation::Park { act, device } => Arc::new(move |core| core.predict_park(act, device.as_deref())),
        Operation::PurgeDevice { device } => Arc::new(move |core| core.predict_purge(&device)),
        Operation::AddToGroup { group, devices } => {
            let request = MemberRequest { group, devices, is_member: true };
            Arc::new(move |core| core.predict_member_change(&request))
        }
        Operation::RemoveFromGroup { group, devices } => {
            let request = MemberRequest { group, devices, is_member: false };
            Arc::new(move |core| core.predict_member_change(&request))
        }
        Operation::AddDevice { device } => Arc::new(move |core| core.predict_addition(&device)),
        Operation::ImportPasswords { devices } => Arc::new(move |core| core.predict_import(&devices)),
        Operation::EnrolDevices { devices } => Arc::new(move |core| core.predict_enrolment(&devices)),
        Operation::RotateTokens { devices, at_once } => {
            Arc::new(move |core| core.predict_rotation(&devices, at_once))
        }
        Operation::RevokeDevice { device } => {
            change(device, "revoked, and locked out until it gets a new token")
        }
        Operation::DisableDevice { device, .. } => change(device, "disabled"),
        Operation::EnableDevice { device } => change(device, "enabled"),
        Operation::PauseDevice { device } => change(device, "paused"),
        Operation::ResumeDevice { device } => change(device, "resumed"),
        Operation::RemoveDevice { device, mode, force } => {
            Arc::new(move |core| core.predict_removal_by_operator(&device, mode, force))
        }
        Operation::MoveDevice { device, to: MoveTarget::Peer(to) } => {
            Arc::new(move |core| core.predict_move(&device, &to))
        }
        Operation::MoveDevice { device, to: MoveTarget::Adopt } => {
            Arc::new(move |core| core.predict_adoption(&device))
        }
        Operation::MoveScheduled { device } => Arc::new(move |core| core.predict_scheduled_move(&device)),
        Operation::AbandonMove { device } => Arc::new(move |core| core.predict_abandonment(&device)),
        Operation::ResetDevice { device } => {
            change(device, "accepted at its next login, whatever state it has stored")
        }
    };
    let with_ids = move |core: &Core| {
        prediction(core).map(|lines| lines.iter().map(|line| core.with_device_ids(line)).collect())
    };
    Ok(backend.core.query(with_ids).await??)
}

async fn reload(backend: &Backend, remove: Option<RemoveMode>, dry_run: bool) -> Effects {
    let reloader = Arc::clone(&backend.reloader);
    // Run in a separate task, so that the reload completes even if the client disconnects.
    tokio::spawn(async move { reloader.reload(remove, dry_run).await }).await.map_err(Problem::unavailable)?
}

async fn resolve_channel(
    backend: &Backend,
    name: &str,
    commit: Option<bool>,
    force: bool,
    dry_run: bool,
) -> Effects {
    let channel = ChannelName::new(name).map_err(|error| Problem::refused(format!("{name:?}: {error}")))?;
    channels::resolve(&backend.mq_server.channels, ResolveRequest { channel, commit, force, dry_run }).await
}

async fn remove_message(backend: &Backend, device: &str, id: String, force: bool, dry_run: bool) -> Effects {
    Ok(vec![messages::remove(&backend.core, device, id, force, dry_run).await.map_err(as_refusal)?])
}

/// Converts the error of a query, because operations report an unknown device or message as a refusal, not as 404.
pub(super) fn as_refusal(problem: Problem) -> Problem {
    if problem.is_unavailable() { problem } else { Problem::refused(problem) }
}

/// An operator's decisions on how to resolve the in-doubt batches of a stopped source.
#[derive(Clone, Copy)]
struct RecoveryOptions {
    new_queue_manager: bool,
    outbox: Option<ClearedOutbox>,
}

async fn control_source(
    backend: &Backend,
    name: Option<&str>,
    act: SourceAct,
    recovery @ RecoveryOptions { new_queue_manager, outbox }: RecoveryOptions,
    dry_run: bool,
) -> Effects {
    let controls: Vec<_> = backend.sources.find_by_name(name).collect();
    if controls.is_empty() {
        let known: Vec<String> = backend.sources.all().map(|control| control.name()).collect();
        return Err(Problem::refused(format!(
            "unknown source {}; available sources: {}",
            name.unwrap_or_default(),
            known.join(", ")
        )));
    }
    let mut summary = Vec::new();
    if new_queue_manager || outbox.is_some() {
        let name = name.ok_or_else(|| Problem::refused("specify a source name"))?;
        // A cleared outbox sync message stops only the outbox, so only the outbox has to be stopped to
        // resolve it.
        let is_affected =
            |kind: SourceKind| kind == SourceKind::Outbox || new_queue_manager && kind == SourceKind::Remote;
        let is_running = |control: &&Arc<SourceControl>| is_affected(control.kind()) && !control.is_stopped();
        if let Some(running) = controls.iter().copied().find(is_running) {
            let kind = running.kind().name();
            return Err(Problem::refused(format!(
                "source {name} ({kind}) is not stopped; --outbox and --new-queue-manager apply only to a \
                 stopped source"
            )));
        }
        summary = if dry_run {
            predict_recovery(backend, name, recovery).await?
        } else {
            apply_recovery(backend, name, recovery).await?
        };
    }
    let (desired, description) = match act {
        SourceAct::Start | SourceAct::Resume => (DesiredState::Run, "started"),
        SourceAct::Stop => (DesiredState::Stop, "stopped"),
        SourceAct::Pause => (DesiredState::Pause, "paused"),
    };
    let is_kept = backend.config().await.gateway.keep_operator_changes;
    let is_paused = (desired != DesiredState::Run).then_some(desired == DesiredState::Pause);
    if is_kept && !dry_run {
        let names = Vec::from_iter(controls.iter().map(|control| control.name()));
        let core = backend.core.live_connection().await?;
        let ((), position) =
            core.update(move |_, turn| Core::save_source_states(&names, is_paused, turn)).await?;
        core.wait_durable(Some(position)).await?;
    }
    let duration = if is_paused.is_some() && !is_kept { " until the gateway restarts" } else { "" };
    for control in controls {
        let verb = if dry_run { "would be" } else { "is" };
        let line =
            format!("source {} ({}) {verb} {description}{duration}", control.name(), control.kind().name());
        if !dry_run {
            control.request(desired);
            tracing::info!(what = line, "operator action");
        }
        summary.push(line);
    }
    Ok(summary)
}

async fn predict_recovery(backend: &Backend, name: &str, recovery: RecoveryOptions) -> Effects {
    let source = name.to_owned();
    let puts = backend.core.query(move |core| core.stores.puts_in_doubt(&source).len()).await?;
    let outbox = recovery.outbox.map(|outbox| {
        let description = if outbox == ClearedOutbox::Drained { "treated as delivered" } else { "put again" };
        format!("{} in the outbox for {name} would be {description}", human::count(puts, "put"))
    });
    let reset = || format!("source {name} would be reset to accept the next queue manager it connects to");
    Ok(outbox.into_iter().chain(recovery.new_queue_manager.then(reset)).collect())
}

/// Applies an operator's decisions on how to resolve a source's in-doubt batches.
async fn apply_recovery(
    backend: &Backend,
    name: &str,
    RecoveryOptions { new_queue_manager, outbox }: RecoveryOptions,
) -> Effects {
    let core = backend.core.live_connection().await?;
    let (mut summary, source) = (Vec::new(), name.to_owned());
    let mut after_durable = None;
    if let Some(outbox) = outbox {
        let (drained, source) = (outbox == ClearedOutbox::Drained, source.clone());
        let cleared = |responder| Command::Outbox {
            command: OutboxCommand::ResolveInDoubt { source, drained, responder },
        };
        let (puts, position) = core.call(Lane::Control, cleared).await?;
        after_durable = Some(position);
        let description = if drained { "will be treated as delivered" } else { "will be put again" };
        summary.push(format!("{} in the outbox for {name} {description}", human::count(puts, "put")));
    }
    if new_queue_manager {
        let replaced = |responder| Command::Outbox { command: OutboxCommand::Replaced { source, responder } };
        after_durable = Some(core.call(Lane::Control, replaced).await?);
        summary
            .push(format!("source {name} was reset and will accept the next queue manager it connects to"));
    }
    core.wait_durable(after_durable).await?;
    summary.iter().for_each(|line| tracing::warn!(what = line, "operator action"));
    Ok(summary)
}
