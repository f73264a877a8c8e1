//! The routes that list, group and show the dead letters of the embedded queue manager.

pub(crate) mod actions;
mod re_drive;
mod selection;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mq_wire::QName;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;

use super::backend::Backend;
use super::routes::Context;
use super::submitter::parse_queue;
use crate::admin::ApiBuilder;
use crate::admin::params::NoParams;
use crate::core::Core;
use crate::schema::human::count;
use crate::schema::{
    CountedPage, DeadLetter, DeadLetterAction, DeadLetterCause, DeadLetterCauses, DeadLetterQuery,
    DeadLetterRequest, OffsetQuery, Problem, Role, WithContent, pattern,
};
use selection::Selection;
pub(in crate::service) use selection::SummaryCache;

const REQUEST_BYTES_MAX: usize = 64 << 10;
const CAUSES_MAX: usize = 1_000;
const DESTINATIONS_MAX: usize = 5;

pub(in crate::service) fn routes(api: &mut ApiBuilder<Backend>) {
    api.get("/dead-letters", "dead-letters", "List dead letters", list).filtered();
    api.get("/dead-letters/causes", "dead-letter-causes", "Count dead letters by reason", causes).filtered();
    api.get("/dead-letters/{id}", "dead-letter", "Get a dead letter and its content", show)
        .reads_content()
        .filtered();
    api.post(
        "/dead-letters/actions",
        "handle-dead-letters",
        "Retry, redirect or discard dead letters",
        REQUEST_BYTES_MAX,
        act,
    )
    .needs(Role::Support)
    .filtered();
    api.post(
        "/re-drive",
        "re-drive",
        "Put dead letters to their destinations",
        REQUEST_BYTES_MAX,
        re_drive::re_drive,
    );
}

#[derive(Deserialize, JsonSchema)]
struct DeadLetterPath {
    /// MsgId in hexadecimal, or entry.
    #[schemars(regex(pattern = pattern::MSG_ID_OR_ID))]
    id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct DeadLetterQueueQuery {
    /// Defaults to the queue manager's DEADQ.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    queue: Option<String>,
    /// Also return all of the data.
    #[serde(default)]
    payload: bool,
}

async fn list(
    context: Context,
    _: NoParams,
    query: DeadLetterQuery,
) -> Result<CountedPage<DeadLetter>, Problem> {
    let mut selection = open(&context, &query).await?;
    let (page, mut items, mut total) =
        (OffsetQuery { limit: query.limit, after: query.after }, Vec::new(), 0);
    while let Some(message) = selection.next().await? {
        if page.range().contains(&total) {
            items.push(DeadLetter::clone(&*selection.summary(&message).await?));
        }
        total += 1;
    }
    Ok(page.page(with_device_ids(&context.backend, items).await?, total))
}

async fn with_device_ids(backend: &Backend, letters: Vec<DeadLetter>) -> Result<Vec<DeadLetter>, Problem> {
    let add_id = |core: &Core, letter: &DeadLetter| DeadLetter {
        device_id: letter.device.as_ref().and_then(|name| core.stores.distinct_id(&name.parse().ok()?)),
        ..letter.clone()
    };
    Ok(backend.core.query(move |core| letters.iter().map(|letter| add_id(core, letter)).collect()).await?)
}

async fn causes(context: Context, _: NoParams, query: DeadLetterQuery) -> Result<DeadLetterCauses, Problem> {
    if query.limit.or(query.after).is_some() {
        return Err(Problem::malformed("the causes have no pages: leave out `limit` and `after`"));
    }
    let mut selection = open(&context, &query).await?;
    let (mut causes, mut total, mut newest) = (BTreeMap::new(), 0, None);
    while let Some(message) = selection.next().await? {
        add_to_cause(&mut causes, &*selection.summary(&message).await?);
        (total, newest) = (total + 1, newest.max(Some(message.entry.id)));
    }
    let mut causes = Vec::from_iter(causes.into_values());
    causes.sort_by_key(|cause| Reverse(cause.letters));
    causes.truncate(CAUSES_MAX);
    let sources = context
        .backend
        .sources
        .iter_including_hidden()
        .filter(|source| source.remote_dead_letters() > 0 && context.scope().is_unlimited());
    let remote = sources.map(|source| {
        let (letters, report) = (count(source.remote_dead_letters(), "dead letter"), source.report());
        format!(
            "since the start, source {} has put {letters} on the dead-letter queue of {}",
            report.name, report.queue_manager
        )
    });
    let (queue, through) = (selection.cursor.queue.to_string(), newest.map(|id| id.to_string()));
    Ok(DeadLetterCauses { queue, total, through, causes, remote: remote.collect() })
}

fn add_to_cause(causes: &mut BTreeMap<i32, DeadLetterCause>, letter: &DeadLetter) {
    let reason = letter.reason.unwrap_or(0);
    let cause = causes.entry(reason).or_insert_with(|| {
        let DeadLetter { reason_name, meaning, remedy, .. } = letter.clone();
        DeadLetterCause { reason, reason_name, meaning, remedy, ..DeadLetterCause::default() }
    });
    cause.letters += 1;
    cause.oldest_ms = cause.oldest_ms.into_iter().chain(letter.since_ms).min();
    cause.explanation = cause.explanation.take().or_else(|| letter.explanation.clone());
    if cause.destinations.len() < DESTINATIONS_MAX && !cause.destinations.contains(&letter.destination()) {
        cause.destinations.push(letter.destination());
    }
}

async fn show(
    context: Context,
    DeadLetterPath { id }: DeadLetterPath,
    query: DeadLetterQueueQuery,
) -> Result<WithContent<DeadLetter>, Problem> {
    let read = async {
        let filter = DeadLetterQuery {
            queue: query.queue.clone(),
            id: Some(id.clone()),
            ..DeadLetterQuery::default()
        };
        let mut selection = open(&context, &filter).await?;
        let message = selection
            .next()
            .await?
            .ok_or_else(|| Problem::not_found(format!("no dead letter has the id {id}")))?;
        let summary = DeadLetter::clone(&*selection.summary(&message).await?);
        let summary = with_device_ids(&context.backend, vec![summary]).await?.remove(0);
        message.stored.with_content(summary, query.payload).await
    };
    let details = json!({ "dead_letter": id, "queue": query.queue });
    context.audited_read(details, read, |read| Some(&read.summary.message_id)).await
}

async fn act(
    context: Context,
    request: DeadLetterRequest,
) -> Result<crate::schema::DeadLetterOutcome, Problem> {
    const ACTION: &str = "handle-dead-letters";
    let is_other_queue = is_other_queue(&context.backend, request.queue.as_deref()).await;
    if request.action != DeadLetterAction::Retry || request.skip_exits || is_other_queue {
        context.require(Role::Admin, ACTION)?;
    }
    if request.action == DeadLetterAction::Redirect || is_other_queue {
        context.require_unlimited(ACTION)?;
    }
    let work = actions::perform(&context.backend, &request, context.scope());
    if request.dry_run { work.await } else { context.run_audited("dead-letters", json!(request), work).await }
}

async fn open<'a>(context: &'a Context, query: &DeadLetterQuery) -> Result<Selection<'a>, Problem> {
    if is_other_queue(&context.backend, query.queue.as_deref()).await {
        context.require_unlimited("dead-letters")?;
    }
    Selection::open(&context.backend, query, context.scope()).await
}

/// Returns whether a request names a queue other than the queue manager's dead-letter queue.
async fn is_other_queue(backend: &Backend, name: Option<&str>) -> bool {
    name.is_some() && queue_name(backend, name).await.ok() != queue_name(backend, None).await.ok()
}

/// Returns the named queue, or by default the queue manager's dead-letter queue.
async fn queue_name(backend: &Backend, name: Option<&str>) -> Result<QName, Problem> {
    if let Some(name) = name {
        return parse_queue("queue", name);
    }
    let queue = backend.core.query(|core| core.stores.queue_manager.dead_letter_queue()).await?;
    queue.ok_or_else(|| {
        Problem::not_found("the queue manager has no dead-letter queue; set one with ALTER QMGR DEADQ")
    })
}
