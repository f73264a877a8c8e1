//! The admin listener of a standby: health checks, metrics and its role. Everything else gets 503.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Json, Response};
use axum::routing::get;
use mqe_tls::Acceptor;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::{bearer_token, identify_operator_in};
use super::{API, AdminSocket, console, metrics, serve};
use crate::schema::{HaReport, Problem};

/// The lag up to which a standby has caught up. It follows a busy node in steps of about this size.
const LAG_BYTES_MAX: u64 = 16 << 20;

/// The configuration and state of a standby's admin listener.
pub(crate) struct StandbyAdmin {
    pub(crate) report: Box<dyn Fn() -> HaReport + Send + Sync>,
    pub(crate) token: String,
    /// The data directory whose named operators are accepted in addition to `token`.
    pub(crate) directory: PathBuf,
    pub(crate) has_console: bool,
    pub(crate) connections_max: usize,
}

type Standby = State<Arc<StandbyAdmin>>;

impl StandbyAdmin {
    /// Serves the admin listener and the admin socket until `stop` is cancelled.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        socket: Option<AdminSocket>,
        tls: Option<Acceptor>,
        stop: CancellationToken,
    ) {
        let mut router = monitoring_routes().route(&format!("{API}/ha"), get(report));
        if self.has_console {
            let admin = Arc::clone(&self);
            router = router.merge(console::standby_router(move || (admin.report)()));
        }
        let connections_max = self.connections_max;
        let router = router.with_state(self);
        let local = serve::serve_admin_socket(socket, router.clone(), TaskTracker::new(), stop.clone());
        tokio::join!(serve::accept(listener, router, tls, connections_max, TaskTracker::new(), stop), local);
    }

    async fn is_authenticated(&self, headers: &HeaderMap) -> bool {
        let Some(guess) = bearer_token(headers) else { return false };
        identify_operator_in(&self.token, Some(self.directory.clone()), guess, "admin-api").await.is_ok()
    }

    /// Serves health checks and metrics until `stop` is cancelled.
    pub(crate) async fn serve_monitoring(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        let connections_max = self.connections_max;
        serve::accept(
            listener,
            monitoring_routes().with_state(self),
            None,
            connections_max,
            TaskTracker::new(),
            stop,
        )
        .await;
    }
}

fn monitoring_routes() -> Router<Arc<StandbyAdmin>> {
    let metrics = async |State(admin): Standby, headers: HeaderMap| {
        metrics::response(&headers, metrics::standby_text((admin.report)()))
    };
    Router::new()
        .route("/healthz", get(async || "alive\n"))
        .route("/readyz/node", get(caught_up))
        .route("/metrics", get(metrics))
        .fallback(not_ready)
}

/// Succeeds if this node could take over now.
async fn caught_up(State(admin): Standby) -> Result<String, Problem> {
    let report = (admin.report)();
    // The epoch is known once the node has followed the database to its end.
    if report.own.problem.is_none() && report.own.epoch > 0 && report.own.lag_bytes <= LAG_BYTES_MAX {
        return Ok(format!("ready: {report}\n"));
    }
    Err(Problem::unavailable(format!("not ready to take over: {report}")))
}

/// Returns 503 with the node's role. The nodes' problems may name hosts and database roles, so only
/// authenticated operators see them.
async fn not_ready(State(admin): Standby, headers: HeaderMap) -> Problem {
    let report = (admin.report)();
    let mut parts = vec![format!("not ready: {report}")];
    if admin.is_authenticated(&headers).await {
        parts.extend(report.problems());
        parts.push("send commands to the active node".to_owned());
    }
    Problem::unavailable(parts.join("; "))
}

async fn report(State(admin): Standby, headers: HeaderMap) -> Response {
    if admin.is_authenticated(&headers).await {
        return Json((admin.report)()).into_response();
    }
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "missing or invalid token");
    ([("www-authenticate", "Bearer")], problem).into_response()
}
