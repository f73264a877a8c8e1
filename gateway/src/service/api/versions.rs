//! The routes that show which version each device has and whom a rollback or retry concerns, and the rollback itself.

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::RolloutRequest;

use super::backend::Backend;
use super::routes::Context;
use super::{deliveries, gather, messages, operations};
use crate::admin::ApiBuilder;
use crate::admin::params::{DeliveryPath, NoParams};
use crate::core::{Core, StateMutation};
use crate::schema::{BehindReport, Page, PageQuery, Problem, RetryReport, RollbackReport, parse_msg_id};

const PAGE_ITEMS: usize = 1_000;

pub(super) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get(
        "/behind",
        "behind",
        "List the devices that differ from the version that they should have; a page has all entries of its last device",
        behind,
    );
    api.get(
        "/deliveries/{message_id}/rollback",
        "delivery-rollback",
        "Count the devices that a rollback of a version would concern",
        rollback,
    );
    api.get(
        "/deliveries/{message_id}/retry",
        "delivery-retry",
        "Count the devices that a retry of a rollout would reach",
        retry,
    );
}

/// Returns the counts of all members for a retry at a hub, unless one does not respond or is too old to count.
pub(super) async fn count_retry_in_fleet(
    backend: &Backend,
    msg_id: MsgId,
    request: RolloutRequest,
) -> Option<RetryReport> {
    let hub = backend.hub().ok().filter(|_| request == RolloutRequest::Retry)?;
    let has_older_member = backend.core.query(Core::has_older_reader).await.ok()?;
    if has_older_member { None } else { gather::retry(hub, msg_id).await.ok() }
}

/// Rolls a version back, and returns the counts from before that.
pub(super) async fn roll_back(
    backend: &Backend,
    message_id: &str,
    is_dry_run: bool,
) -> Result<Vec<String>, Problem> {
    let core = &backend.core.live_connection().await?;
    let msg_id = deliveries::routed_msg_id(core, message_id).await?;
    let own = core.query(move |core| core.check_rollback(msg_id)).await?.map_err(Problem::refused)?;
    let has_whole_fleet = core.query(|core| core.placement.has_whole_fleet()).await?;
    let counted = if has_whole_fleet { Ok(own) } else { gather::rollback(backend.hub()?, msg_id).await };
    if !is_dry_run {
        let change = StateMutation::new(move |core, turn| core.roll_back(msg_id, turn));
        let (_, position) = operations::mutate(core, change).await?;
        core.wait_durable(Some(position)).await?;
        gather::wait_for_routed_cancellations(core).await?;
        deliveries::wait_for_cancellation(core, msg_id).await?;
    }
    let verb = if is_dry_run { "would be" } else { "is" };
    let scope = if counted.is_ok() { "" } else { " from the members that respond" };
    let done = format!("message {msg_id} {verb} rolled back, and no further device gets it{scope}");
    // A member that is down must not prevent it.
    let counts = counted.map_or_else(
        |problem| {
            vec![format!("its devices cannot be counted: {problem}; a member applies it when it is back")]
        },
        |report| report.describe(verb),
    );
    Ok([vec![done], counts].concat())
}

async fn behind(context: Context, _: NoParams, query: PageQuery) -> Result<Page<BehindReport>, Problem> {
    let after = query.after.as_deref().map(DeviceName::new).transpose();
    let mut after = after.map_err(|_| deliveries::invalid_cursor())?;
    let limit = query.limit.unwrap_or(PAGE_ITEMS).clamp(1, PAGE_ITEMS);
    let core = context.backend.core.live_connection().await?;
    let mut items = Vec::new();
    loop {
        let wanted = limit - items.len();
        let found;
        (found, after) = core.query(move |core| core.behind(after, wanted)).await?;
        items.extend(found);
        if after.is_none() || items.len() >= limit {
            messages::wait_until_durable(&core).await?;
            return Ok(Page { items, next: after.map(|name| name.to_string()) });
        }
    }
}

async fn rollback(context: Context, path: DeliveryPath, _: NoParams) -> Result<RollbackReport, Problem> {
    let msg_id = parse_msg_id(&path.message_id).map_err(Problem::malformed)?;
    context.backend.core.query(move |core| core.predict_rollback(msg_id)).await?.map_err(Problem::not_found)
}

async fn retry(context: Context, path: DeliveryPath, _: NoParams) -> Result<RetryReport, Problem> {
    let msg_id = parse_msg_id(&path.message_id).map_err(Problem::malformed)?;
    context.backend.core.query(move |core| core.predict_retry(msg_id)).await?.map_err(Problem::not_found)
}
