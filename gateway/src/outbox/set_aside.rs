//! Makes a dead letter of an outbox entry at an operator's request.

use mq_wire::{Feedback, QMgrName, QName, Reason, ReportOptions};
use mqe::DeviceMessage;
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::{ReportKind, report_message};
use store::Id;

use super::Interruption;
use super::put::count_local_outcome;
use crate::core::{
    CoreHandle, DeadLetter, FailedEntry, LocalOutcome, entry_reporter, report_entry, set_aside_entry,
};
use crate::remote::qmgr_now;
use crate::source::{SetAsideRequest, SourceControl};

/// Returns the reason of a dead letter that MQRO_DISCARD_MSG has discarded. Only its exception report can block, and the
/// message must not return, because its sender may have been told that it is gone.
fn discard_reason(entry: &OutboxEntry) -> Option<Reason> {
    let EntryKind::DeadLetter(reason) = entry.kind else { return None };
    entry.message.descriptor.report.contains(ReportOptions::DISCARD_MSG).then_some(reason)
}

/// Returns the queue and queue manager that `status` names if the entry blocks.
pub(super) fn blocked_destination(entry: &OutboxEntry) -> (QName, QMgrName) {
    let descriptor = &entry.message.descriptor;
    match discard_reason(entry) {
        Some(_) => (descriptor.reply_to_q, descriptor.reply_to_q_mgr),
        None => (entry.message.queue, entry.q_mgr),
    }
}

fn report_of_discarded(entry: &OutboxEntry) -> Option<OutboxEntry> {
    let reason = discard_reason(entry)?;
    let DeviceMessage { via_queue, via_qmgr, origin_qmgr, .. } = entry.message;
    let now = qmgr_now();
    let letter = DeadLetter::of_entry(entry, via_queue, via_qmgr, reason, now.wall_ms);
    let reporter = entry_reporter(entry).unwrap_or(origin_qmgr);
    let kind = ReportKind::Exception(Feedback(reason.0));
    let report = report_message(now, reporter, kind, &letter.md, &letter.body, letter.md.expiry)?;
    Some(report_entry(report, entry.device, origin_qmgr, now.wall_ms))
}

/// Sets aside an entry that no queue manager has, and answers the request. Returns whether the entry is gone.
pub(super) async fn set_aside(
    core: &CoreHandle,
    control: &SourceControl,
    id: Id,
    entry: &OutboxEntry,
    request: SetAsideRequest,
) -> Result<bool, Interruption> {
    let source = control.name();
    let entry = report_of_discarded(entry).unwrap_or_else(|| entry.clone());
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
