//! The routes that show a message's outcome at each device, and the operation that cancels it. A large group takes
//! many short queries, so that the core keeps serving devices.

mod delayed;
mod untracked;

use std::cmp::Reverse;
use std::time::Duration;

use mq_wire::MsgId;
use mqe::area::{CopyRef, DeliveryView};
use store::Id;

use super::backend::Backend;
use super::routes::Context;
use super::{messages, operations};
use crate::admin::ApiBuilder;
use crate::admin::params::{DeliveryPath, NoParams};
use crate::clock;
use crate::core::cancel_delayed;
use crate::core::scan_copies;
use crate::core::{CopyScan, Core, CoreHandle, StateMutation};
use crate::schema::{
    CopyFilter, CopyQuery, CopyReport, DeliveryCounts, DeliveryKind, DeliveryQuery, DeliveryReport, Page,
    Problem, human, parse_msg_id,
};
use untracked::Untracked;

const PAGE_ITEMS_MAX: usize = 1_000;
/// The time for which the response to a cancellation waits for its end. The cancellation continues regardless.
const CANCEL_WAIT_MAX: Duration = Duration::from_secs(10);
const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What the gateway knows about a message.
enum Found {
    Record(Box<DeliveryView>),
    /// It waits for its delivery delay, in these entries of transmission queues.
    Delayed(Box<DeliveryReport>, Vec<Id>),
    History(Untracked),
}

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get(
        "/deliveries",
        "deliveries",
        "List the messages to groups and the scheduled ones, newest first; copies in flight count as waiting",
        list,
    );
    api.get("/deliveries/{message_id}", "delivery", "Count a message's copies by their state", delivery);
    api.get(
        "/deliveries/{message_id}/devices",
        "delivery-devices",
        "List a message's devices, with the state of each copy",
        devices,
    );
}

/// Cancels a message, and describes the result once it is durable.
pub(super) async fn cancel(core: &CoreHandle, message_id: &str) -> Result<Vec<String>, Problem> {
    let (core, msg_id) =
        (&core.live_connection().await?, parse_msg_id(message_id).map_err(Problem::refused)?);
    let cancellation = || StateMutation::new(move |core, turn| core.cancel_message(msg_id, turn));
    if core.query(move |core| core.is_missed_without_record(msg_id)).await? {
        operations::mutate(core, cancellation()).await?;
        messages::wait_until_durable(core).await?;
        return Ok(describe_without_record(msg_id, "is"));
    }
    let found = find(core, msg_id).await.map_err(operations::as_refusal)?;
    if let Found::Delayed(report, ids) = found {
        operations::mutate(
            core,
            StateMutation::new(move |core, turn| {
                cancel_delayed(msg_id, &ids, &mut core.placement, &mut core.stores, turn)
            }),
        )
        .await?;
        messages::wait_until_durable(core).await?;
        return Ok(describe_cancellation(&report, false));
    } else if let Found::History(untracked) = found {
        untracked.cancel(core).await?;
    } else {
        operations::mutate(core, cancellation()).await?;
        wait_for_cancellation(core, msg_id).await?;
    }
    Ok(describe_cancellation(&report(core, msg_id).await?, false))
}

/// Waits a while for a cancellation to end here.
pub(super) async fn wait_for_cancellation(core: &CoreHandle, msg_id: MsgId) -> Result<(), Problem> {
    let deadline = clock::instant() + CANCEL_WAIT_MAX;
    let is_running =
        move |core: &Core| core.delivery(msg_id).is_ok_and(|it| it.is_copying || it.is_cancelling);
    while core.query(is_running).await? && clock::instant() < deadline {
        clock::sleep_until(Some(clock::instant() + CANCEL_POLL_INTERVAL)).await;
    }
    Ok(())
}

/// Returns whether a message waits on a transmission queue for its delivery delay.
pub(super) async fn is_delayed(core: &CoreHandle, msg_id: MsgId) -> Result<bool, Problem> {
    Ok(!delayed::find(core, Some(msg_id), None, 1).await?.is_empty())
}

/// Parses a MsgId, and gives a hub's own store a moment to take a message that has only just been routed.
pub(super) async fn routed_msg_id(core: &CoreHandle, message_id: &str) -> Result<MsgId, Problem> {
    let msg_id = parse_msg_id(message_id).map_err(Problem::refused)?;
    let deadline = clock::instant() + CANCEL_WAIT_MAX;
    while core.query(move |core| core.placement.is_routing(msg_id) && core.delivery(msg_id).is_err()).await?
        && clock::instant() < deadline
    {
        clock::sleep_until(Some(clock::instant() + CANCEL_POLL_INTERVAL)).await;
    }
    Ok(msg_id)
}

pub(super) async fn predict_cancel(core: &CoreHandle, message_id: &str) -> Result<Vec<String>, Problem> {
    let msg_id = parse_msg_id(message_id).map_err(Problem::refused)?;
    let core = &core.live_connection().await?;
    if core.query(move |core| core.is_missed_without_record(msg_id)).await? {
        return Ok(describe_without_record(msg_id, "would be"));
    }
    let report = report(core, msg_id).await.map_err(operations::as_refusal)?;
    Ok(describe_cancellation(&report, true))
}

fn describe_without_record(msg_id: MsgId, verb: &str) -> Vec<String> {
    vec![format!("message {msg_id} has no copies left, and {verb} cancelled so that no device lacks it")]
}

pub(super) fn describe_cancellation(report: &DeliveryReport, is_dry_run: bool) -> Vec<String> {
    let DeliveryReport { message_id, copies, state, .. } = report;
    let DeliveryCounts { waiting, in_doubt, delivered, cancelled, dead_lettered, moved, .. } = report.counts;
    let is_running = ["copying", "cancelling"].contains(&&**state);
    let (count, verb) = if is_dry_run {
        (waiting - report.moving, "would be")
    } else {
        (cancelled, if cancelled == 1 { "is" } else { "are" })
    };
    let mut lines = vec![format!(
        "{count} of the {} of message {message_id} {verb} cancelled",
        human::count(copies, "copy")
    )];
    if *copies == 0 && (report.not_before_ms.is_some() || report.rollout.is_some()) {
        let verb = if is_dry_run { "would be" } else { "is" };
        lines = vec![format!("message {message_id} {verb} cancelled before any copy was made")];
    } else if is_dry_run && report.moving == 0 && (report.is_held() || report.is_current) {
        lines.push("no further device would get it".to_owned());
        if report.is_current {
            lines.push("no version would be current; to return to the previous one, use `deliveries rollback` instead".to_owned());
        }
    }
    let held = if is_dry_run || is_running { report.moving } else { waiting };
    // A scheduled message that has followed its device belongs to the new gateway.
    let may_be_followed = report.replace_key.is_some() && report.not_before_ms.is_none();
    let remarks = [
        (delivered, "too late", "delivered"),
        (in_doubt, "too late", "in doubt, so that the device may have them"),
        if report.rollout.is_some() {
            (
                moved,
                "note",
                "moved with their device; the new gateway cancels those that still wait, unless it runs version 0.1.14",
            )
        } else if may_be_followed {
            (
                moved,
                "note",
                "moved with their device; the new gateway cancels those that still wait if the message was put here and it is later than version 0.1.14, so otherwise cancel it there too",
            )
        } else {
            (moved, "too late", "moved with their device; cancel the message at the new gateway too")
        },
        (
            held,
            "undecided",
            "held by a move or a purge; cancel the message at any new gateway too, which may have it already",
        ),
        (
            dead_lettered,
            "note",
            if report.from_history {
                "dead-lettered; a retry would deliver them"
            } else {
                "dead-lettered; a retry cancels them too"
            },
        ),
    ];
    let remarks = remarks.iter().filter(|(count, ..)| *count > 0);
    lines.extend(remarks.map(|(count, kind, state)| format!("{kind}: {count} {state}")));
    lines.extend(is_running.then(|| {
        format!("the gateway is still {state} it; the remaining members {verb} covered too: see `delivery`")
    }));
    lines
}

async fn list(context: Context, _: NoParams, query: DeliveryQuery) -> Result<Page<DeliveryReport>, Problem> {
    let before = query.after.as_deref().map(str::parse).transpose().map_err(|_| invalid_cursor())?;
    let limit = query.limit.unwrap_or(PAGE_ITEMS_MAX).clamp(1, PAGE_ITEMS_MAX);
    let core = context.backend.core.live_connection().await?;
    let mut found = core.query(move |core| core.group_deliveries(before, query.only, limit + 1)).await?;
    if !matches!(query.only, Some(DeliveryKind::Current)) {
        found.extend(delayed::find(&core, None, before, limit + 1).await?);
        found.sort_by_key(|(id, _)| Reverse(*id));
    }
    messages::wait_until_durable(&core).await?;
    let next = (found.len() > limit).then(|| found[limit - 1].0.to_string());
    Ok(Page { items: found.into_iter().take(limit).map(|(_, report)| report).collect(), next })
}

async fn delivery(context: Context, path: DeliveryPath, _: NoParams) -> Result<DeliveryReport, Problem> {
    let msg_id = parse_msg_id(&path.message_id).map_err(Problem::malformed)?;
    report(&context.backend.core.live_connection().await?, msg_id).await
}

async fn devices(
    context: Context,
    path: DeliveryPath,
    query: CopyQuery,
) -> Result<Page<CopyReport>, Problem> {
    let msg_id = parse_msg_id(&path.message_id).map_err(Problem::malformed)?;
    let filter =
        query.state.as_deref().map_or(Ok(CopyFilter::All), str::parse).map_err(Problem::malformed)?;
    let limit = query.limit.unwrap_or(PAGE_ITEMS_MAX).clamp(1, PAGE_ITEMS_MAX);
    let core = &context.backend.core.live_connection().await?;
    if let Found::History(untracked) = find(core, msg_id).await? {
        let from = query.after.as_deref().map_or(Ok(0), str::parse).map_err(|_| invalid_cursor())?;
        return Ok(untracked.page(filter, from, limit));
    }
    let from =
        query.after.as_deref().map_or(Some(CopyRef::MIN), CopyRef::parse).ok_or_else(invalid_cursor)?;
    let CopyScan { listed, next, .. } =
        run_scan(core, CopyScan::new(msg_id, from, Some((filter, limit)))).await?;
    Ok(Page { items: listed, next: next.map(|next| next.to_string()) })
}

async fn report(core: &CoreHandle, msg_id: MsgId) -> Result<DeliveryReport, Problem> {
    Ok(match find(core, msg_id).await? {
        Found::Record(view) => {
            let CopyScan { counts, moving, .. } =
                run_scan(core, CopyScan::new(msg_id, CopyRef::MIN, None)).await?;
            DeliveryReport { moving, ..DeliveryReport::new(&view, counts) }
        }
        Found::Delayed(report, _) => *report,
        Found::History(untracked) => {
            DeliveryReport { moving: untracked.count_moving(core).await?, ..untracked.report() }
        }
    })
}

async fn find(core: &CoreHandle, msg_id: MsgId) -> Result<Found, Problem> {
    match core.query(move |core| core.delivery(msg_id)).await? {
        Ok(view) => Ok(Found::Record(Box::new(view))),
        Err(error) => {
            let (ids, mut reports): (_, Vec<_>) =
                delayed::find(core, Some(msg_id), None, PAGE_ITEMS_MAX).await?.into_iter().unzip();
            if let Some(report) = reports.pop() {
                return Ok(Found::Delayed(Box::new(report), ids));
            }
            Untracked::find(core, msg_id).await?.map(Found::History).ok_or_else(|| Problem::not_found(error))
        }
    }
}

/// Runs a scan to its end, and waits until the states that it saw are durable.
async fn run_scan(core: &CoreHandle, mut scan: CopyScan) -> Result<CopyScan, Problem> {
    while !scan.is_done() {
        scan = core.query(move |core| scan_copies(scan.clone(), &core.placement, &core.stores)).await?;
    }
    messages::wait_until_durable(core).await?;
    Ok(scan)
}

pub(super) fn invalid_cursor() -> Problem {
    Problem::malformed("`after` must be the `next` value of the previous page")
}
