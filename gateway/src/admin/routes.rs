//! The admin API's routes and their handlers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use hyper_util::rt::TokioIo;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::task::TaskTracker;

use super::api::{ApiBuilder, Nothing, RequestContext};
use super::{API, AdminBackend, MQ_UPGRADE, Problem, metrics};
use crate::audit::Entry;
use crate::report::{
    BackupReport, BackupRequest, FullStatus, FullTrace, MessageContent, MessageQuery, MessageReport,
    MqscAnswer, MqscRequest, Operation, OperationReport, Page, RouteReport, TriggerReport,
};

/// The maximum size of an MQSC request. A command has at most 32,768 characters, each of which may take six
/// bytes in JSON.
const COMMAND_BYTES_MAX: usize = 6 * 32_768 + 1024;

/// The maximum size of a backup request, which holds little more than a path.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The maximum size of an operation, which may list thousands of devices.
pub(crate) const OPERATION_BYTES_MAX: usize = 4 << 20;

pub(super) const MQSC: &str = "/mqsc";

/// The backup route. It is exempt from the request timeout, because it copies the whole store.
const BACKUP: &str = "/store/backup";

/// The state that all requests share.
pub(crate) struct Shared {
    pub(super) token: String,
    /// The data directory whose named operators are accepted in addition to `token`.
    pub(super) operators: Option<PathBuf>,
    pub(super) backend: Arc<dyn AdminBackend>,
    pub(super) request_time_max: Duration,
    pub(super) tracker: TaskTracker,
}

/// Returns the API's router without authentication. Each request must already carry its `Bearer` extension.
pub(super) fn router(shared: &Arc<Shared>, extra_routes: ExtraRoutes) -> Router {
    let (router, description) = api(extra_routes).finish();
    router
        .route("/openapi.json", get(async move || Json(description)))
        .route(&format!("{API}{}", MQ_UPGRADE.0), get(upgrade_to_mq))
        .fallback(route_not_found)
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "see /openapi.json")
        })
        .layer(from_fn_with_state(Arc::clone(shared), enforce_timeout))
        .with_state(Arc::clone(shared))
}

/// Returns a router that serves only health checks and metrics.
pub(super) fn monitoring_router(shared: Arc<Shared>) -> Router {
    let mut api = ApiBuilder::new();
    add_monitoring_routes(&mut api);
    let unknown = async || Problem::not_found("this listener serves only /healthz, /readyz and /metrics");
    let router = api.finish().0.fallback(unknown);
    router.layer(from_fn_with_state(Arc::clone(&shared), enforce_timeout)).with_state(shared)
}

/// Returns the OpenAPI description of all routes.
#[cfg(test)]
pub(crate) fn openapi(extra_routes: ExtraRoutes) -> Value {
    api(extra_routes).finish().1
}

/// A function that adds the routes that need more access to the service than [`AdminBackend`] provides.
pub(crate) type ExtraRoutes = fn(&mut ApiBuilder);

fn add_monitoring_routes(api: &mut ApiBuilder) {
    api.get_public("/healthz", "Check that the process is alive", "text/plain", get(async || "alive\n"));
    api.get_public(
        "/readyz",
        "Check readiness; returns 503 on a standby, and during startup, recovery and shutdown",
        "text/plain",
        get(ready),
    );
    api.get_public("/metrics", "Get metrics in OpenMetrics format", metrics::CONTENT_TYPE, get(metrics_text));
}

fn api(extra_routes: ExtraRoutes) -> ApiBuilder {
    let mut api = ApiBuilder::new();
    add_monitoring_routes(&mut api);
    api.get("/status", "status", "Get the service status", |context, Nothing {}, Nothing {}| async move {
        let (status, health) = context.backend.try_status().await?;
        Ok(FullStatus {
            status,
            listening: health.listening,
            last_backup: health.last_backup,
            incoming: health.incoming,
            ha: context.backend.ha(),
        })
    });
    api.get(
        "/ha",
        "ha",
        "Get the roles of the nodes; a standby answers it too",
        |context, Nothing {}, Nothing {}| async move {
            context.backend.ha().ok_or_else(|| Problem::not_found("the configuration has no [ha] postgres"))
        },
    );
    api.get("/store", "store", "Get store statistics", |context, Nothing {}, Nothing {}| async move {
        context.backend.try_store().await
    });
    api.get("/devices", "devices", "List devices", |context, Nothing {}, query| async move {
        context.backend.devices(query).await
    });
    api.get(
        "/devices/{device}",
        "device",
        "Get a device",
        |context, params: OfDevice, Nothing {}| async move { context.backend.device(&params.device).await },
    );
    api.get("/devices/{device}/messages", "messages", "List a device's messages", messages);
    api.get("/devices/{device}/messages/{id}", "message", "Get a message and its content", message);
    api.get("/trace/{id}", "trace", "Get the delivery history of a message", trace);
    api.get(
        "/sources",
        "sources",
        "List sources and outboxes",
        |context, Nothing {}, Nothing {}| async move { context.backend.try_sources().await },
    );
    api.get(
        "/park",
        "park",
        "List parked messages by device",
        |context, Nothing {}, Nothing {}| async move { context.backend.try_parked().await },
    );
    api.get("/exits", "exits", "List the exits", |context, Nothing {}, Nothing {}| async move {
        Ok(context.backend.exits())
    });
    api.get("/route", "route", "Show how a message would be routed", route);
    api.get("/trigger", "trigger", "Explain whether a queue would trigger", trigger);
    api.get("/definitions", "definitions", "Export object definitions as MQSC", definitions);
    api.post("/operate", "operate", "Perform an administrative operation", OPERATION_BYTES_MAX, operate);
    api.post(MQSC, "mqsc", "Run an MQSC command", COMMAND_BYTES_MAX, mqsc);
    api.post(BACKUP, "backup", "Back up the store", REQUEST_BYTES_MAX, backup);
    extra_routes(&mut api);
    api
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct OfDevice {
    /// Device name.
    pub(crate) device: String,
}

#[derive(Deserialize, JsonSchema)]
pub(crate) struct OfMessage {
    /// Device name.
    pub(crate) device: String,
    /// Message id or uid.
    pub(crate) id: String,
}

#[derive(Deserialize, JsonSchema)]
struct Traced {
    /// Message id, uid or hexadecimal MsgId.
    id: String,
}

#[derive(Deserialize, JsonSchema)]
struct Address {
    /// Queue name, as an application would specify it.
    queue: String,
    /// Queue manager name. Defaults to the embedded queue manager.
    #[serde(default)]
    q_mgr: String,
}

#[derive(Deserialize, JsonSchema)]
struct OfQueue {
    /// Queue name.
    queue: String,
}

#[derive(Deserialize, JsonSchema)]
struct Objects {
    /// Object type as in dmpmqcfg, or `all`.
    kind: String,
    /// Object name. A trailing `*` is a wildcard.
    #[serde(default)]
    name: String,
}

async fn ready(State(shared): State<Arc<Shared>>) -> Result<String, Problem> {
    if !shared.backend.ready() {
        return Err(Problem::unavailable("not ready: the service is starting, recovering or stopping"));
    }
    Ok(shared.backend.ha().map_or("ready\n".to_owned(), |ha| format!("ready: {ha}\n")))
}

async fn metrics_text(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Result<Response, Problem> {
    let (report, health) = shared.backend.try_status().await?;
    Ok(metrics::response(&headers, metrics::text(report, health)))
}

/// Upgrades the connection to an MQ client connection with every permission, for tools that have an admin
/// token.
async fn upgrade_to_mq(State(shared): State<Arc<Shared>>, mut request: Request) -> Result<Response, Problem> {
    const ACT: &str = "connect-as-mq-client";
    let context = RequestContext::new(&shared, &request);
    context.require_admin(ACT)?;
    let (_, protocol) = MQ_UPGRADE;
    let peer = request.extensions().get::<SocketAddr>().copied();
    if request.headers().get(header::UPGRADE).is_none_or(|requested| requested != protocol) {
        return Err(Problem::malformed(format!("send `Upgrade: {protocol}`")));
    }
    // As for any operation, continue if the audit trail cannot be written. The entry is then in the log.
    let _ = shared.backend.audit().record(Entry::new(context.who, ACT, Value::Null)).await;
    let (upgrade, backend) = (hyper::upgrade::on(&mut request), Arc::clone(&shared.backend));
    shared.tracker.spawn(async move {
        // The client sends nothing before it has the response, so no bytes are buffered.
        let Ok(upgraded) = upgrade.await else { return };
        let Some(peer) = peer else {
            if let Ok(parts) = upgraded.downcast::<TokioIo<UnixStream>>() {
                backend.serve_mq_locally(parts.io.into_inner());
            }
            return;
        };
        match upgraded.downcast::<TokioIo<TcpStream>>() {
            Ok(parts) => backend.serve_mq(parts.io.into_inner(), peer),
            Err(upgraded) => {
                if let Ok(parts) = upgraded.downcast::<TokioIo<mqe_tls::Stream>>() {
                    backend.serve_mq_over_tls(parts.io.into_inner(), peer);
                }
            }
        }
    });
    Ok((StatusCode::SWITCHING_PROTOCOLS, [(header::CONNECTION, "upgrade"), (header::UPGRADE, protocol)])
        .into_response())
}

async fn messages(
    context: RequestContext,
    params: OfDevice,
    query: MessageQuery,
) -> Result<Page<MessageReport>, Problem> {
    let details = json!({ "device": params.device, "queue": query.queue, "after": query.after });
    let page = context.backend.messages(&params.device, query).await;
    context
        .backend
        .audit()
        .record_unsynced(Entry::new(context.who, "list-messages", details).with_outcome(&page))
        .await;
    page
}

async fn message(context: RequestContext, params: OfMessage, _: Nothing) -> Result<MessageContent, Problem> {
    let details = json!({ "device": params.device, "id": params.id });
    audited_read(&context, details, context.backend.message(&params.device, &params.id), |read| {
        read.message.message_id.as_ref()
    })
    .await
}

/// Reads a message's content. This requires the admin role, and the content is returned only after the read
/// is recorded in the audit trail.
pub(crate) async fn audited_read<T>(
    context: &RequestContext,
    mut details: Value,
    read: impl Future<Output = Result<T, Problem>>,
    message_id: fn(&T) -> Option<&String>,
) -> Result<T, Problem> {
    context.require_admin("read-message")?;
    let content = read.await;
    details["message_id"] = json!(content.as_ref().ok().and_then(message_id));
    let entry = Entry::new(context.who.clone(), "read-message", details).with_outcome(&content);
    context.backend.audit().record(entry).await.map_err(|error| {
        Problem::unavailable(format!(
            "messages cannot be shown while the audit trail is not writable: {error}"
        ))
    })?;
    content
}

async fn trace(context: RequestContext, params: Traced, _: Nothing) -> Result<FullTrace, Problem> {
    let (trace, totals) = context.backend.trace_with_totals(&params.id).await?;
    let events_omitted = totals.values().sum::<u64>().saturating_sub(trace.events.len() as u64);
    Ok(FullTrace { trace, events_omitted, totals })
}

async fn route(context: RequestContext, _: Nothing, to: Address) -> Result<RouteReport, Problem> {
    context.backend.try_route(&to.queue, &to.q_mgr).await
}

async fn trigger(context: RequestContext, _: Nothing, params: OfQueue) -> Result<TriggerReport, Problem> {
    mq_wire::QName::new(&params.queue).map_err(|error| Problem::malformed(error.to_string()))?;
    context.backend.try_trigger(&params.queue).await
}

async fn definitions(context: RequestContext, _: Nothing, params: Objects) -> Result<String, Problem> {
    crate::report::definition_filter(&params.kind, &params.name).map_err(Problem::malformed)?;
    context.backend.try_definitions(&params.kind, &params.name).await
}

async fn mqsc(context: RequestContext, request: MqscRequest) -> Result<MqscAnswer, Problem> {
    // A command that cannot be parsed is passed on, so that the backend reports the syntax error.
    if mqsc::read_command(&request.command).is_ok_and(|command| !matches!(command, mqsc::Command::Display(_)))
    {
        context.require_admin("mqsc")?;
    }
    context.backend.try_mqsc(&request, context.who).await
}

async fn backup(context: RequestContext, to: BackupRequest) -> Result<BackupReport, Problem> {
    audited(&context, "backup", json!(to), async { Ok(context.backend.backup(to).await?) }).await
}

async fn operate(context: RequestContext, operation: Operation) -> Result<OperationReport, Problem> {
    let (action, details) = crate::audit::action_and_details(&operation);
    audited(&context, &action, details, context.backend.try_operate(operation)).await
}

/// Performs an operator's action, and records it in the audit trail.
pub(crate) async fn audited<T: serde::Serialize>(
    context: &RequestContext,
    action: &str,
    details: Value,
    work: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    context.backend.audit().perform(Entry::new(context.who.clone(), action, details), work).await
}

async fn route_not_found(request: Request) -> Problem {
    let path = request.uri().path();
    Problem::not_found(format!("no route matches {path}; the API is under {API}, see /openapi.json"))
}

async fn enforce_timeout(
    State(shared): State<Arc<Shared>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    if request.uri().path().strip_prefix(API) == Some(BACKUP) {
        return Ok(next.run(request).await);
    }
    let response = tokio::time::timeout(shared.request_time_max, next.run(request)).await;
    response.map_err(|_| {
        Problem::unavailable(
            "request timed out because the service is busy; an operation that has started will continue",
        )
    })
}
