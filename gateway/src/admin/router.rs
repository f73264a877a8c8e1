//! The parts of the admin API that do not depend on the service's routes: health checks, metrics, the upgrade
//! to an MQ connection and the request timeout.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::{MethodRouter, get};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpStream, UnixStream};
use tokio_util::task::TaskTracker;

use super::params::BACKUP;
use super::{API, AdminService, MQ_UPGRADE, Provider, RequestContext, metrics};
use crate::audit::Entry;
use crate::erased::boxed;
use crate::net::{SPOOLED_BYTES_MIN, Stream};
use crate::schema::{Problem, Role};

/// The state that all requests share.
pub(crate) struct Shared {
    pub(super) token: String,
    /// The data directory whose named operators are accepted in addition to `token`.
    pub(super) operators: Option<PathBuf>,
    pub(super) provider: Option<Arc<Provider>>,
    pub(super) backend: Arc<dyn AdminService>,
    pub(super) request_time_max: Duration,
    pub(super) tracker: TaskTracker,
}

impl Shared {
    /// Returns the state of a router that checks no tokens.
    pub(super) fn without_logins(backend: Arc<dyn AdminService>, request_time_max: Duration) -> Self {
        Self {
            token: String::new(),
            operators: None,
            provider: None,
            backend,
            request_time_max,
            tracker: TaskTracker::new(),
        }
    }
}

/// A route that returns text and needs no token.
pub(super) struct PublicRoute {
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) content_type: &'static str,
    handler: MethodRouter<Arc<Shared>>,
}

pub(super) fn public_routes() -> [PublicRoute; 4] {
    let route = |path, summary, content_type, handler| PublicRoute { path, summary, content_type, handler };
    let readiness = "Check readiness; returns 503 on a standby, and during startup, recovery and shutdown";
    let node_readiness = "Check readiness for a rolling update; a standby that has caught up passes too";
    [
        route("/healthz", "Check that the process is alive", "text/plain", get(async || "alive\n")),
        route("/readyz", readiness, "text/plain", get(ready)),
        route("/readyz/node", node_readiness, "text/plain", get(ready)),
        route("/metrics", "Get metrics in OpenMetrics format", metrics::CONTENT_TYPE, get(metrics_text)),
    ]
}

fn public_router() -> Router<Arc<Shared>> {
    public_routes().into_iter().fold(Router::new(), |router, route| router.route(route.path, route.handler))
}

/// Returns the API's router without authentication. Each request must already carry its `AuthenticatedOperator` extension.
pub(super) fn router(
    shared: &Arc<Shared>,
    routes: Router<Arc<Shared>>,
    openapi: impl FnOnce() -> Value + Send + 'static,
) -> Router {
    // The document is large, and most gateways are never asked for it.
    let openapi = Arc::new(std::sync::LazyLock::new(openapi));
    routes
        .merge(public_router())
        .route("/openapi.json", get(async move || Json(Value::clone(&openapi))))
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
    let unknown = async || {
        Problem::not_found("this listener serves only /healthz, /readyz, /readyz/node, /metrics and /slots")
    };
    let slots = async |State(shared): State<Arc<Shared>>| {
        let table = shared
            .backend
            .slot_table()
            .ok_or_else(|| Problem::not_found("only the hub of a sharded gateway has /slots"))?;
        ready(State(shared)).await.map(|_| table)
    };
    let router = public_router().route("/slots", get(slots)).fallback(unknown);
    router.layer(from_fn_with_state(Arc::clone(&shared), enforce_timeout)).with_state(shared)
}

async fn ready(State(shared): State<Arc<Shared>>) -> Result<String, Problem> {
    if !shared.backend.is_ready() {
        return Err(Problem::unavailable("not ready: the service is starting, recovering or stopping"));
    }
    Ok(shared.backend.ha().map_or("ready\n".to_owned(), |ha| format!("ready: {ha}\n")))
}

async fn metrics_text(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Result<Response, Problem> {
    let (report, health) = shared.backend.status_and_health().await?;
    let health = crate::schema::HealthReport { groups: shared.backend.groups().await?, ..health };
    Ok(metrics::response(&headers, metrics::text(report, health)))
}

/// Upgrades the connection to an MQ client connection with every permission, for tools that have an admin
/// token.
async fn upgrade_to_mq(State(shared): State<Arc<Shared>>, mut request: Request) -> Result<Response, Problem> {
    const AUDIT_ACTION: &str = "connect-as-mq-client";
    let context = RequestContext::new(Arc::clone(&shared.backend), &shared, &request);
    context.require(Role::Admin, AUDIT_ACTION)?;
    context.require_unlimited(AUDIT_ACTION)?;
    let (_, protocol) = MQ_UPGRADE;
    let peer = request.extensions().get::<SocketAddr>().copied();
    if request.headers().get(header::UPGRADE).is_none_or(|requested| requested != protocol) {
        return Err(Problem::malformed(format!("send `Upgrade: {protocol}`")));
    }
    let user = crate::rights::operator_user(context.actor.operator.as_deref());
    // As for any operation, continue if the audit trail cannot be written. The entry is then in the log.
    let _ = shared.backend.audit().record(Entry::new(context.actor, AUDIT_ACTION, Value::Null)).await;
    let (upgrade, backend) = (hyper::upgrade::on(&mut request), Arc::clone(&shared.backend));
    shared.tracker.spawn(boxed(async move {
        if let Some(stream) = upgrade.await.ok().and_then(into_stream) {
            // A connection to the admin socket has no address.
            backend.serve_mq(stream, peer.unwrap_or((Ipv4Addr::LOCALHOST, 0).into()), user);
        }
    }));
    Ok((StatusCode::SWITCHING_PROTOCOLS, [(header::CONNECTION, "upgrade"), (header::UPGRADE, protocol)])
        .into_response())
}

/// Takes the socket back from hyper. The client sends nothing before it has the response, so no bytes are
/// buffered.
fn into_stream(upgraded: Upgraded) -> Option<Stream> {
    let upgraded = match upgraded.downcast::<TokioIo<TcpStream>>() {
        Ok(parts) => return Some(Stream::Tcp(parts.io.into_inner())),
        Err(upgraded) => upgraded,
    };
    match upgraded.downcast::<TokioIo<mqe_tls::Stream>>() {
        Ok(parts) => Some(Stream::Tls(Box::new(parts.io.into_inner()))),
        Err(upgraded) => Some(Stream::Unix(upgraded.downcast::<TokioIo<UnixStream>>().ok()?.io.into_inner())),
    }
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
    let path = request.uri().path().strip_prefix(API);
    // A long message has the time limits of an upload instead.
    let is_long = request.body().size_hint().exact().is_none_or(|bytes| bytes > SPOOLED_BYTES_MIN as u64);
    if path == Some(BACKUP) || path == Some("/send") && is_long {
        return Ok(next.run(request).await);
    }
    let response = tokio::time::timeout(shared.request_time_max, next.run(request)).await;
    response.map_err(|_| {
        Problem::unavailable(
            "request timed out because the service is busy; an operation that has started will continue",
        )
    })
}
