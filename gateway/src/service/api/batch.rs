//! Applies operations to many devices with few syncs. Each keeps its own lines in the audit trail, so a replay or a
//! search for a device does not depend on how the operation was requested.

use std::collections::BTreeMap;

use super::backend::Backend;
use super::routes::{Context, authorize};
use super::{history, operations};
use crate::admin::ApiBuilder;
use crate::admin::params::OPERATION_BYTES_MAX;
use crate::audit::{Actor, Entry, action_and_details};
use crate::clock;
use crate::core::{CoreHandle, StateMutation};
use crate::schema::{
    BATCH_OPERATIONS_MAX, BatchReport, BatchRequest, BatchResult, Operation, OperationReport, Problem, Role,
};

/// The number of operations that share a sync. A replay pairs an outcome with a request at most 1,000 lines earlier.
const SYNC_OPERATIONS_MAX: usize = 500;
/// The number of operations that the core applies before it serves devices again.
const STEP_OPERATIONS_MAX: usize = 100;

type Outcome = Result<OperationReport, Problem>;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    let summary = "Perform operations on many devices";
    api.post("/operate/batch", "operate-batch", summary, OPERATION_BYTES_MAX, perform_in_scope)
        .needs(Role::Support)
        .filtered();
}

/// Refuses the batch if the role does not allow one of its operations. A device outside the scope fails alone.
async fn perform_in_scope(context: Context, request: BatchRequest) -> Result<BatchReport, Problem> {
    let BatchRequest { operations, dry_run } = request;
    check_length(&operations)?;
    operations.iter().try_for_each(|operation| context.authorize(operation))?;
    let mut refusals = Vec::new();
    let mut allowed = Vec::new();
    for operation in operations {
        let refusal = to_result(authorize(&context, &operation).await.map(|()| Vec::new()))?;
        allowed.extend(refusal.error.is_none().then_some(operation));
        refusals.push(refusal);
    }
    let performed =
        perform(&context.backend, &context.actor, BatchRequest { operations: allowed, dry_run }).await?;
    let mut performed = performed.results.into_iter();
    let merge = |refusal: BatchResult| if refusal.error.is_some() { Some(refusal) } else { performed.next() };
    Ok(BatchReport { results: refusals.into_iter().filter_map(merge).collect() })
}

fn check_length(operations: &[Operation]) -> Result<(), Problem> {
    if operations.len() > BATCH_OPERATIONS_MAX {
        return Err(Problem::invalid(
            "operations",
            format!("a batch can have at most {BATCH_OPERATIONS_MAX} operations"),
        ));
    }
    Ok(())
}

pub(crate) async fn perform(
    backend: &Backend,
    actor: &Actor,
    request: BatchRequest,
) -> Result<BatchReport, Problem> {
    let changes: Result<Vec<_>, _> =
        request.operations.iter().cloned().map(operations::device_mutation).collect();
    let (mut changes, mut results) = (changes?.into_iter(), Vec::new());
    if request.dry_run {
        for operation in request.operations {
            results.push(to_result(operations::predict(backend, operation).await)?);
        }
        return Ok(BatchReport { results });
    }
    for operations in request.operations.chunks(SYNC_OPERATIONS_MAX) {
        let entries = operations
            .iter()
            .map(action_and_details)
            .map(|(action, details)| Entry::new(actor.clone(), &action, details))
            .collect();
        let changes = changes.by_ref().take(operations.len()).collect();
        let work = async {
            apply(&backend.core, changes).await.unwrap_or_else(|problem| vec![Err(problem); operations.len()])
        };
        let began_ms = clock::now().wall_ms;
        let outcomes = backend.core.audit().perform_all(entries, work).await?;
        let mut changed = BTreeMap::<_, Vec<_>>::new();
        for (operation, _) in operations.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
            changed.entry(action_and_details(operation).0).or_default().extend(operation.devices());
        }
        for (action, devices) in changed {
            history::note_action(&backend.core, (actor, &action), &devices, began_ms).await;
        }
        for outcome in outcomes {
            results.push(to_result(outcome.map(|report| report.done))?);
        }
    }
    Ok(BatchReport { results })
}

/// Applies the changes, and returns their outcomes once they are durable.
async fn apply(core: &CoreHandle, mut changes: Vec<StateMutation>) -> Result<Vec<Outcome>, Problem> {
    let (core, mut outcomes, mut last) = (core.live_connection().await?, Vec::new(), None);
    while !changes.is_empty() {
        let step = Vec::from_iter(changes.drain(..changes.len().min(STEP_OPERATIONS_MAX)));
        let applied = core.update(|core, turn| {
            Vec::from_iter(step.into_iter().map(|change| core.run_operation(change, turn)))
        });
        let (results, position) = applied.await?;
        outcomes.extend(results.into_iter().map(|done| Ok(OperationReport { done: done? })));
        last = Some(position);
    }
    core.wait_durable(last).await?;
    Ok(outcomes)
}

/// Fails if the outcome is unknown, because `error` in a result means that nothing was done.
fn to_result(outcome: Result<Vec<String>, Problem>) -> Result<BatchResult, Problem> {
    match outcome {
        Err(problem) if problem.is_unavailable() => Err(problem),
        outcome => Ok(outcome.map_err(|problem| problem.detail).into()),
    }
}
