//! The admin API: health checks, metrics, reports and operations over HTTP, and the web console on top of
//! them.
//!
//! The listener limits connections, request size and request time. It gets its data from an [`AdminBackend`].

mod access;
mod api;
mod console;
mod endpoints;
pub(crate) mod last_backup;
mod metrics;
mod operators;
mod routes;
mod serve;
mod socket;
mod standby;
mod token;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use async_trait::async_trait;
use axum::http::StatusCode;

use crate::audit::{Actor, Audit};
use crate::report::{
    BackupReport, BackupRequest, DeviceDiagnosis, DeviceQuery, DeviceReport, ExitReport, HaReport,
    HealthReport, MessageContent, MessageQuery, MessageReport, MqscAnswer, MqscRequest, Operation,
    OperationReport, Page, ParkedReport, RouteReport, SourceReport, StatusReport, StoreReport, TraceReport,
    TriggerReport,
};

pub use crate::report::Problem;
pub(crate) use api::{ApiBuilder, Nothing, RequestContext};
pub use endpoints::{ENDPOINTS_FILE, Endpoints, Stage, read_endpoints, write_endpoints};
pub(crate) use operators::{Operators, Role};
#[cfg(test)]
pub(crate) use routes::openapi;
pub(crate) use routes::{OPERATION_BYTES_MAX, OfDevice, OfMessage, audited, audited_read};
pub(crate) use serve::{Access, serve_monitoring, serve_with};
pub use serve::{AdminBounds, serve, serve_bounded};
pub(crate) use socket::{AdminSocket, connect_to_socket};
pub(crate) use standby::StandbyAdmin;
pub use token::{TOKEN_FILE, ensure_token, read_token};

/// The path prefix of the JSON API. A breaking change requires a new version number.
pub const API: &str = "/v1";

/// The path under [`API`] and the `Upgrade` header value that turn an admin connection into an MQ client
/// connection.
pub(crate) const MQ_UPGRADE: (&str, &str) = ("/mq", "mq-client");

/// The request header that identifies the operator for the audit trail.
pub const OPERATOR_HEADER: &str = "Mqe-Operator";

/// The service that handles the admin API's requests.
#[async_trait]
pub trait AdminBackend: std::any::Any + Send + Sync {
    /// Returns whether recovery has finished and all listeners are accepting connections.
    fn ready(&self) -> bool;
    /// Returns the roles of the nodes, if the store is mirrored.
    fn ha(&self) -> Option<HaReport> {
        None
    }
    /// Returns the audit trail for operations and refused requests.
    fn audit(&self) -> Audit;
    /// Returns the service status.
    async fn status(&self) -> StatusReport;
    /// Returns the service status and the measurements from which its problems are derived.
    async fn status_and_health(&self) -> (StatusReport, HealthReport) {
        (self.status().await, HealthReport::default())
    }
    /// Serves an authenticated operator's connection as an MQ client with every permission. The default
    /// closes it.
    fn serve_mq(&self, _stream: tokio::net::TcpStream, _peer: std::net::SocketAddr) {}
    /// Like [`serve_mq`](Self::serve_mq), for a connection over TLS.
    fn serve_mq_over_tls(&self, _stream: mqe_tls::Stream, _peer: std::net::SocketAddr) {}
    /// Returns store statistics.
    async fn store(&self) -> StoreReport;
    /// Writes a consistent backup of the store. Only one backup runs at a time, and it has no timeout.
    async fn backup(&self, request: BackupRequest) -> Result<BackupReport, BackupError>;
    /// Returns a page of devices.
    async fn devices(&self, query: DeviceQuery) -> Result<Page<DeviceReport>, Problem>;
    /// Returns a device and the reasons why it is not receiving messages.
    async fn device(&self, name: &str) -> Result<DeviceDiagnosis, Problem>;
    /// Returns a page of a device's messages.
    async fn messages(&self, device: &str, query: MessageQuery) -> Result<Page<MessageReport>, Problem>;
    /// Returns one of a device's messages with its content.
    async fn message(&self, device: &str, id: &str) -> Result<MessageContent, Problem>;
    /// Returns the delivery history of a message.
    async fn trace(&self, id: &str) -> Result<TraceReport, Problem>;
    /// Returns the sources and their outboxes.
    async fn sources(&self) -> Vec<SourceReport>;
    /// Returns the parked messages by device.
    async fn parked(&self) -> Vec<ParkedReport>;
    /// Returns the exits in chain order.
    fn exits(&self) -> Vec<ExitReport>;
    /// Returns how a message would be routed. Fails if a name is invalid.
    async fn route(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, String>;
    /// Returns whether the next message on a queue would fire its trigger. Fails if the queue does not exist.
    async fn trigger(&self, queue: &str) -> Result<TriggerReport, String>;
    /// Runs an MQSC command. Fails on a syntax error.
    async fn mqsc(&self, request: &MqscRequest, who: Actor) -> Result<MqscAnswer, String>;
    /// Exports the objects that match a type and a possibly generic name as MQSC.
    async fn definitions(&self, kind: &str, name: &str) -> Result<String, String>;
    /// Performs an operation. The error explains why it was refused.
    async fn operate(&self, operation: Operation) -> Result<OperationReport, String>;

    /// Like [`serve_mq`](Self::serve_mq), for a connection to the admin socket.
    #[doc(hidden)]
    fn serve_mq_locally(&self, _stream: tokio::net::UnixStream) {}

    // The listener calls the `try_` variants below. Unlike the methods above, they can report that the
    // service is unavailable.

    #[doc(hidden)]
    async fn try_status(&self) -> Result<(StatusReport, HealthReport), Problem> {
        Ok(self.status_and_health().await)
    }
    #[doc(hidden)]
    async fn try_store(&self) -> Result<StoreReport, Problem> {
        Ok(self.store().await)
    }
    #[doc(hidden)]
    async fn try_sources(&self) -> Result<Vec<SourceReport>, Problem> {
        Ok(self.sources().await)
    }
    #[doc(hidden)]
    async fn try_parked(&self) -> Result<Vec<ParkedReport>, Problem> {
        Ok(self.parked().await)
    }
    #[doc(hidden)]
    async fn try_route(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, Problem> {
        Ok(self.route(queue, q_mgr).await?)
    }
    #[doc(hidden)]
    async fn try_trigger(&self, queue: &str) -> Result<TriggerReport, Problem> {
        self.trigger(queue).await.map_err(Problem::from_lookup_error)
    }
    #[doc(hidden)]
    async fn try_mqsc(&self, request: &MqscRequest, who: Actor) -> Result<MqscAnswer, Problem> {
        Ok(self.mqsc(request, who).await?)
    }
    #[doc(hidden)]
    async fn try_definitions(&self, kind: &str, name: &str) -> Result<String, Problem> {
        Ok(self.definitions(kind, name).await?)
    }
    #[doc(hidden)]
    async fn try_operate(&self, operation: Operation) -> Result<OperationReport, Problem> {
        Ok(self.operate(operation).await?)
    }
    /// Like [`trace`](Self::trace), with the number of events of each kind, including those that are not
    /// listed.
    #[doc(hidden)]
    async fn trace_with_totals(&self, id: &str) -> Result<(TraceReport, BTreeMap<String, u64>), Problem> {
        Ok((self.trace(id).await?, BTreeMap::new()))
    }
}

/// The reason a backup failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The target path is not absolute.
    #[error("{} is not an absolute path; the service may have a different working directory", to.display())]
    Relative {
        /// The requested path.
        to: std::path::PathBuf,
    },
    /// Another backup is in progress.
    #[error("a backup is already in progress; wait for it to finish")]
    Busy,
    /// The service is stopping, or the store failed.
    #[error("the service is stopping or its journal failed; retry the request")]
    Stopped,
    /// Reading the store or writing the target failed.
    #[error("{0}")]
    Store(#[from] store::StoreError),
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        let status = match &error {
            BackupError::Relative { .. } => StatusCode::BAD_REQUEST,
            BackupError::Busy => StatusCode::CONFLICT,
            BackupError::Stopped => StatusCode::SERVICE_UNAVAILABLE,
            BackupError::Store(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, format!("backup failed: {error}"))
    }
}
