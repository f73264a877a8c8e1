//! Passes each operation to the members that it concerns. One on a device that is between two members waits for
//! the move.

use std::collections::BTreeMap;
use std::time::Duration;

use mqe::DeviceId;
use mqe::slots::Slot;
use serde_json::json;

use super::{Answers, Members, successes};
use crate::clock;
use crate::core::CoreHandle;
use crate::core::sharding::{MemberName, Phase, Topology};
use crate::schema::{
    BATCH_OPERATIONS_MAX, BatchReport, BatchRequest, BatchResult, GROUP_CHANGE_DEVICES_MAX, Operation,
    OperationReport, Problem, parse_msg_id,
};
use crate::service::api::deliveries::{self, describe_cancellation};
use crate::service::api::operations::{as_refusal, device_mutation};

/// The time for which an operation waits for moving slots.
const MOVE_WAIT_MAX: Duration = Duration::from_secs(15);
/// The time for which an operation waits for a slot to open, before it goes to the new owner anyway.
const OPENING_WAIT_MAX: Duration = Duration::from_secs(3);
/// The time for which a cancellation waits for the members to take the messages that are ahead of it.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(5);
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The outcome for one of several devices, with the member that has it.
type Outcome = (MemberName, Result<Vec<String>, Problem>);

impl Members {
    /// Returns `None` if only the hub is concerned.
    pub(super) async fn operate(
        &self,
        operation: Operation,
        is_dry_run: bool,
    ) -> Result<Option<OperationReport>, Problem> {
        let devices = operation.devices();
        let is_too_long =
            matches!(operation, Operation::AddToGroup { .. } | Operation::RemoveFromGroup { .. })
                && devices.len() > GROUP_CHANGE_DEVICES_MAX;
        let done = match &operation {
            Operation::CancelMessage { message_id } => self.cancel(message_id, is_dry_run).await?,
            Operation::Reload { .. } | Operation::ReloadExits {} => describe(
                self.operate_everywhere(&operation)
                    .await
                    .into_iter()
                    .map(|(member, it)| (member, it.map(|it| it.done))),
            )?,
            // Only some members have something to act on.
            Operation::Park { device: None, .. } | Operation::SetAside { .. } => {
                let answers = self.operate_everywhere(&operation).await;
                let is_done = matches!(operation, Operation::SetAside { .. })
                    && answers.iter().any(|(_, it)| it.is_ok());
                let answers = answers.into_iter().filter(|(_, answer)| !is_done || answer.is_ok()).collect();
                successes(answers)?.into_iter().flat_map(|(_, report)| report.done).collect()
            }
            _ if devices.is_empty() || is_too_long => return Ok(None),
            Operation::RemoveMessage { device, id, .. } if self.is_scheduled(device, id).await? => {
                return Ok(None);
            }
            _ => {
                let scheduled = self.remove_scheduled(&operation, is_dry_run).await?;
                self.operate_on_devices(&operation, is_dry_run).await?.into_iter().chain(scheduled).collect()
            }
        };
        Ok(Some(OperationReport { done }))
    }

    pub(super) async fn operate_batch(&self, batch: BatchRequest) -> Result<Option<BatchReport>, Problem> {
        let BatchRequest { operations, dry_run } = &batch;
        if operations.len() > BATCH_OPERATIONS_MAX
            || operations.iter().any(|it| device_mutation(it.clone()).is_err())
        {
            return Ok(None);
        }

        let mut at_hub = Vec::new();
        for operation in operations {
            at_hub.push(self.remove_scheduled(operation, *dry_run).await);
        }
        let accepted = operations.iter().zip(&at_hub).filter(|(_, outcome)| outcome.is_ok());
        let operations = &Vec::from_iter(accepted.map(|(operation, _)| operation.clone()));

        let devices = Vec::from_iter(operations.iter().flat_map(Operation::devices));
        let apply = |member, indexes: Vec<usize>| async move {
            let operations = Vec::from_iter(indexes.iter().map(|index| operations[*index].clone()));
            let request = json!(BatchRequest { operations, dry_run: *dry_run });
            match self.call::<BatchReport>(member, self.path(), Some(&request)).await {
                Ok(report) => report
                    .results
                    .into_iter()
                    .map(|it| it.error.map_or(Ok(it.done), |it| Err(Problem::refused(it))))
                    .collect(),
                Err(problem) => vec![Err(problem); indexes.len()],
            }
        };
        // A member that does not respond fails only its own devices, because the others have been changed.
        let to_result = |(device, (_, outcome)): (&&str, Outcome)| match outcome {
            Err(problem) if problem.is_unavailable() => BatchResult {
                done: Vec::new(),
                error: Some(format!("the outcome for {device} is unknown: {problem}")),
                outcome_unknown: true,
            },
            outcome => outcome.map_err(|problem| problem.detail).into(),
        };
        let outcomes = self.by_owner(&devices, apply).await;
        let mut at_members = devices.iter().zip(outcomes).map(to_result);
        let results = at_hub.into_iter().filter_map(|outcome| match outcome {
            Ok(line) => at_members
                .next()
                .map(|result| BatchResult { done: result.done.into_iter().chain(line).collect(), ..result }),
            Err(problem) => Some(Err(problem.detail).into()),
        });
        Ok(Some(BatchReport { results: results.collect() }))
    }

    async fn operate_everywhere(&self, operation: &Operation) -> Answers<OperationReport> {
        self.call_all(|_| self.path().to_owned(), Some(json!(operation))).await
    }

    /// Splits an operation by the members of its devices. Each member checks its part before any applies it.
    pub(super) async fn operate_on_devices(
        &self,
        operation: &Operation,
        is_dry_run: bool,
    ) -> Result<Vec<String>, Problem> {
        let devices = operation.devices();
        let apply_at = |path| {
            move |member, indexes: Vec<usize>| async move {
                let part = json!(operation.with_devices(&indexes));
                let outcome =
                    self.call::<OperationReport>(member, path, Some(&part)).await.map(|report| report.done);
                let mut outcomes = vec![outcome.clone().map(|_| Vec::new()); indexes.len()];
                outcomes[0] = outcome;
                outcomes
            }
        };
        if devices.len() > 1 && !is_dry_run {
            let checked = self.by_owner(&devices, apply_at("/operate/dry-run")).await;
            if let Some(problem) = checked.into_iter().find_map(|(_, outcome)| outcome.err()) {
                return Err(Problem::refused(problem));
            }
        }
        describe(self.by_owner(&devices, apply_at(self.path())).await)
    }

    /// Calls `apply` with each member and the indexes of its devices. Returns an outcome for each device, in order.
    async fn by_owner<F: Future<Output = Vec<Result<Vec<String>, Problem>>>>(
        &self,
        devices: &[&str],
        apply: impl Fn(MemberName, Vec<usize>) -> F,
    ) -> Vec<Outcome> {
        // The hub explains why a name is invalid, and has the messages that are parked under its own.
        let names = devices.iter().map(|id| DeviceId::new(id).ok().map(|id| id.name()));
        let slots = Vec::from_iter(names.map(|name| {
            name.filter(|name| name.queue_manager() != self.shard.hub.0).map(|it| Slot::of(&it))
        }));
        let deadline = clock::instant() + MOVE_WAIT_MAX;
        let opening_deadline = clock::instant() + OPENING_WAIT_MAX;
        let owner = |topology: &Topology, index: usize| {
            let Some(slot) = slots[index] else { return Some(self.shard.hub) };
            // A step may be waiting for this very operation, such as one that enables a device.
            let is_settled = topology.step_of(slot).is_none_or(|step| match step.phase {
                Phase::Closing => true,
                Phase::Moving => false,
                Phase::Opening => clock::instant() >= opening_deadline,
            });
            topology.owner(slot).filter(|_| is_settled)
        };
        let mut outcomes = BTreeMap::new();
        while outcomes.len() < devices.len() {
            let topology = self.shard.topology();
            let mut parts = BTreeMap::<_, Vec<_>>::new();
            for index in (0..devices.len()).filter(|index| !outcomes.contains_key(index)) {
                parts.entry(owner(&topology, index)).or_default().push(index);
            }
            let moving = parts.remove(&None).unwrap_or_default();
            for (member, indexes) in
                parts.into_iter().filter_map(|(member, indexes)| Some((member?, indexes)))
            {
                let results = apply(member, indexes.clone()).await;
                let now = self.shard.topology();
                let is_outdated = indexes.iter().any(|index| owner(&now, *index) != Some(member));
                let is_final = |result: &Result<_, Problem>| {
                    !is_outdated || result.as_ref().err().is_none_or(Problem::is_unavailable)
                };
                let results = indexes.into_iter().zip(results).filter(|(_, result)| is_final(result));
                outcomes.extend(results.map(|(index, result)| (index, (member, result))));
            }
            if moving.is_empty() {
                continue;
            }
            if clock::instant() < deadline {
                _ = tokio::time::timeout(OPENING_WAIT_MAX, self.shard.changed_since(topology.version)).await;
            } else {
                let problem = |index: usize| {
                    Problem::refused(format!(
                        "the slot of device {} is moving; see `members list`",
                        devices[index]
                    ))
                };
                outcomes
                    .extend(moving.into_iter().map(|index| (index, (self.shard.hub, Err(problem(index))))));
            }
        }
        outcomes.into_values().collect()
    }

    /// Cancels a message behind those that are on their way to each member, and also at once.
    async fn cancel(&self, message_id: &str, is_dry_run: bool) -> Result<Vec<String>, Problem> {
        let msg_id = parse_msg_id(message_id).map_err(Problem::refused)?;
        let operation = Operation::CancelMessage { message_id: msg_id.to_string() };
        if !is_dry_run {
            let core = self.shard.core.live_connection().await?;
            if deliveries::is_delayed(&core, msg_id).await? {
                return deliveries::cancel(&core, message_id).await;
            }
            let route = || {
                core.update_durably(move |core, turn| {
                    core.placement.route_operators_cancellation(msg_id, &mut core.stores, turn);
                })
            };
            route().await?;
            wait_for_routed_cancellations(&core).await?;
            let answers = self.operate_everywhere(&operation).await;
            // A message that was routed after the cancellation may have reached only some members so far.
            let is_partial =
                answers.iter().any(|(_, it)| it.is_ok()) && answers.iter().any(|(_, it)| it.is_err());
            if is_partial {
                route().await?;
            }
            if let Some(Err(problem)) = answers
                .into_iter()
                .map(|(_, it)| it)
                .find(|it| it.as_ref().is_err_and(Problem::is_unavailable))
            {
                return Err(Problem::unavailable(format!(
                    "{problem}; the cancellation is stored, and that member applies it when it is back"
                )));
            }
            if is_partial {
                wait_for_routed_cancellations(&core).await?;
            }
        }
        let mut lines = match self.delivery(message_id).await {
            Ok(report) => describe_cancellation(&report, is_dry_run),
            Err(problem) if problem.is_unavailable() => return Err(as_refusal(problem)),
            // A member can remember a replaced message without its record.
            Err(problem) => {
                let mut answers = self.operate_everywhere(&operation).await.into_iter();
                answers.find_map(|(_, it)| it.ok()).ok_or_else(|| as_refusal(problem))?.done
            }
        };
        if !is_dry_run
            && self.shard.core.query(|core| core.placement.has_routed_cancellations(&core.stores)).await?
        {
            lines.push(
                "a member has yet to take the cancellation from its queue: see `members list`".to_owned(),
            );
        }
        Ok(lines)
    }
}

/// Waits a while for the members to take the cancellations in their queues.
pub(in crate::service::api) async fn wait_for_routed_cancellations(core: &CoreHandle) -> Result<(), Problem> {
    let deadline = clock::instant() + QUEUE_WAIT_MAX;
    while core.query(|core| core.placement.has_routed_cancellations(&core.stores)).await?
        && clock::instant() < deadline
    {
        tokio::time::sleep(QUEUE_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the sentences of all members. Fails if any member has, and then says what the others have done.
fn describe(outcomes: impl IntoIterator<Item = Outcome>) -> Result<Vec<String>, Problem> {
    let outcomes = Vec::from_iter(outcomes);
    if let [(only, _), others @ ..] = &outcomes[..]
        && others.iter().all(|(member, outcome)| member == only && outcome.is_ok() == outcomes[0].1.is_ok())
    {
        return outcomes
            .into_iter()
            .map(|(_, outcome)| outcome)
            .collect::<Result<Vec<_>, _>>()
            .map(|lines| lines.concat());
    }
    let mut done = Vec::new();
    let mut failures = BTreeMap::new();
    for (member, outcome) in outcomes {
        match outcome {
            Ok(lines) => done.extend(lines.iter().map(|line| format!("{member}: {line}"))),
            Err(problem) => _ = failures.entry(member).or_insert(problem),
        }
    }
    if failures.is_empty() {
        return Ok(done);
    }
    let failed =
        Vec::from_iter(failures.iter().map(|(member, problem)| format!("{member}: {problem}"))).join("\n");
    // A refusal means that nothing was done.
    if done.is_empty() && !failures.values().any(Problem::is_unavailable) {
        return Err(Problem::refused(failed));
    }
    Err(Problem::unavailable(
        format!("not every member has applied it:\n{failed}\n{}", done.join("\n")).trim_end(),
    ))
}
