//! Makes a dead letter of an outbox entry at an operator's request.

use mq_wire::Reason;
use mqe::outbox::OutboxEntry;
use store::Id;

use super::Interruption;
use super::put::count_local_outcome;
use crate::core::FailedEntry;
use crate::core::set_aside_entry;
use crate::core::{CoreHandle, LocalOutcome};
use crate::source::{SetAsideRequest, SourceControl};

/// Sets aside an entry that no queue manager has, and answers the request. Returns whether the entry is gone.
pub(super) async fn set_aside(
    core: &CoreHandle,
    control: &SourceControl,
    id: Id,
    entry: &OutboxEntry,
    request: SetAsideRequest,
) -> Result<bool, Interruption> {
    let source = control.name();
    let entry = entry.clone();
    let reason = Reason(request.message.reason);
    let explanation = request.message.explanation();
    let change = core.update(move |core, turn| {
        set_aside_entry(
            FailedEntry { source: &source, id, reason, entry },
            explanation,
            &mut core.placement,
            &mut core.stores,
            turn,
        )
    });
    let (outcome, position) = change.await?;
    core.wait_durable(Some(position)).await.map_err(|_| Interruption::Recovery)?;
    match outcome {
        Ok(LocalOutcome::Gone) => request.refuse("it has left the outbox"),
        Ok(LocalOutcome::Parked) => {
            request.succeed("is parked under the gateway's name, because the dead-letter queue refused it");
        }
        Ok(_) => {
            request.succeed("is now a dead letter at the gateway; `mqe-gateway dead-letters list` shows it");
        }
        Err(reason) => {
            request.refuse(&format!("neither the dead-letter queue nor the park area accepts it: {reason}"));
        }
    }
    if let Ok(outcome) = outcome {
        control.edit(|report| count_local_outcome(outcome, report));
    }
    Ok(outcome.is_ok())
}
