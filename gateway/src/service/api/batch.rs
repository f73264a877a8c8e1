//! Applies operations to many devices with few syncs. Each keeps its own lines in the audit trail, so a replay or a
//! search for a device does not depend on how the operation was requested.

use super::backend::Backend;
use super::operations;
use crate::admin::ApiBuilder;
use crate::admin::params::OPERATION_BYTES_MAX;
use crate::audit::{Actor, Entry, action_and_details};
use crate::core::{CoreHandle, StateMutation};
use crate::schema::{BATCH_OPERATIONS_MAX, BatchReport, BatchRequest, BatchResult, OperationReport, Problem};

/// The number of operations that share a sync. A replay pairs an outcome with a request at most 1,000 lines earlier.
const SYNC_OPERATIONS_MAX: usize = 500;
/// The number of operations that the core applies before it serves devices again.
const STEP_OPERATIONS_MAX: usize = 100;

type Outcome = Result<OperationReport, Problem>;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    let summary = "Perform operations on many devices";
    api.post(
        "/operate/batch",
        "operate-batch",
        summary,
        OPERATION_BYTES_MAX,
        |context, request| async move { perform(&context.backend, &context.actor, request).await },
    );
}

pub(crate) async fn perform(
    backend: &Backend,
    actor: &Actor,
    request: BatchRequest,
) -> Result<BatchReport, Problem> {
    if request.operations.len() > BATCH_OPERATIONS_MAX {
        return Err(Problem::invalid(
            "operations",
            format!("a batch can have at most {BATCH_OPERATIONS_MAX} operations"),
        ));
    }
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
        for outcome in backend.core.audit().perform_all(entries, work).await? {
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
