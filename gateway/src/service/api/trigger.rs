//! The `queues explain-trigger` command: converts the queue manager's explanation into a report.

use mq_wire::QName;
use qmgr::{ConditionStatus, TriggerRecord};

use super::backend::Backend;
use crate::core::Command;
use crate::core::ObjectCommand;
use crate::schema::{Problem, TriggerConditionReport, TriggerPastReport, TriggerReport};

/// Explains whether the next message on a queue would fire its trigger.
pub(in crate::service) async fn explain(backend: &Backend, queue: &str) -> Result<TriggerReport, Problem> {
    let name = QName::new(queue).map_err(Problem::malformed)?;
    let command = |responder| Command::Object(ObjectCommand::ExplainTrigger { queue: name, responder });
    let explained = backend.core.call_with_retry(command).await?;
    let explained =
        explained.map_err(|reason| Problem::from_reason(reason, format!("queue {name}: {reason}")))?;
    Ok(TriggerReport {
        queue: explained.queue.to_string(),
        triggers: explained.unmet.is_none(),
        depth: explained.depth,
        conditions: explained.conditions.into_iter().map(condition_report).collect(),
        past: explained.past.iter().map(history_report).collect(),
    })
}

fn condition_report(condition: ConditionStatus) -> TriggerConditionReport {
    let ConditionStatus { condition, holds, found, advice } = condition;
    TriggerConditionReport { number: condition as u8, condition: condition.to_string(), holds, found, advice }
}

fn history_report(record: &TriggerRecord) -> TriggerPastReport {
    let TriggerRecord { since_ms, last_ms, times, cause, outcome } = record;
    let (cause, outcome) = (cause.to_string(), outcome.to_string());
    TriggerPastReport { since_ms: *since_ms, last_ms: *last_ms, times: *times, cause, outcome }
}
