//! The listener for administration: health, metrics and reports over HTTP, bounded in every way. What the reports say
//! is for the service, which stands behind [`AdminBackend`].

mod api;
mod endpoints;
mod metrics;
mod routes;
mod serve;
mod token;

#[cfg(test)]
mod tests;

use async_trait::async_trait;
use axum::http::StatusCode;

use crate::audit::{Audit, Who};
use crate::report::{
    BackupReport, BackupRequest, DeviceDiagnosis, DeviceQuery, DeviceReport, ExitReport, HealthReport,
    MessageContent, MessageQuery, MessageReport, MqscAnswer, MqscRequest, Operation, OperationReport, Page,
    ParkedReport, RouteReport, SourceReport, StatusReport, StoreReport, TraceReport, TriggerReport,
};

pub use crate::report::Problem;
pub(crate) use api::{Api, Call, Nothing};
pub use endpoints::{ENDPOINTS_FILE, Endpoints, Stage, read_endpoints, write_endpoints};
pub(crate) use routes::audited;
#[cfg(test)]
pub(crate) use routes::openapi;
pub(crate) use serve::serve_with;
pub use serve::{AdminBounds, serve, serve_bounded};
pub use token::{TOKEN_FILE, ensure_token, read_token};

/// What the paths of the JSON API begin with. A change that breaks a client needs the next number.
pub const API: &str = "/v1";

/// The path, below [`API`], and the `Upgrade` value that turn a connection into an MQ client connection.
pub(crate) const MQ_UPGRADE: (&str, &str) = ("/mq", "mq-client");

/// The header in which a client names the person who asks, for the audit trail.
pub const OPERATOR_HEADER: &str = "Mqe-Operator";

/// What the listener asks the service.
#[async_trait]
pub trait AdminBackend: std::any::Any + Send + Sync {
    /// Whether all listeners accept and recovery is done.
    fn ready(&self) -> bool;
    /// Where acts and refusals are written.
    fn audit(&self) -> Audit;
    /// The state of everything.
    async fn status(&self) -> StatusReport;
    /// The state of everything, and the measurements behind its problems.
    async fn status_and_health(&self) -> (StatusReport, HealthReport) {
        (self.status().await, HealthReport::default())
    }
    /// Serves an authenticated operator's connection as an MQ client with every permission. The default closes it.
    fn serve_mq(&self, _stream: tokio::net::TcpStream, _peer: std::net::SocketAddr) {}
    /// The store's figures.
    async fn store(&self) -> StoreReport;
    /// Copies the store as it is now. One at a time, and as long as it takes.
    async fn backup(&self, request: BackupRequest) -> Result<BackupReport, BackupError>;
    /// A page of devices.
    async fn devices(&self, query: DeviceQuery) -> Result<Page<DeviceReport>, Problem>;
    /// One device, and why it gets nothing.
    async fn device(&self, name: &str) -> Result<DeviceDiagnosis, Problem>;
    /// A page of a device's messages.
    async fn messages(&self, device: &str, query: MessageQuery) -> Result<Page<MessageReport>, Problem>;
    /// One of them with its content.
    async fn message(&self, device: &str, id: &str) -> Result<MessageContent, Problem>;
    /// What happened to a message.
    async fn trace(&self, id: &str) -> Result<TraceReport, Problem>;
    /// The sources and their outboxes.
    async fn sources(&self) -> Vec<SourceReport>;
    /// What is parked.
    async fn parked(&self) -> Vec<ParkedReport>;
    /// The exits, in the order of the chain.
    fn exits(&self) -> Vec<ExitReport>;
    /// Where a message would go; an error if the names are none.
    async fn route(&self, queue: &str, q_mgr: &str) -> Result<RouteReport, String>;
    /// What the next message on a queue would trigger; an error if there is no such queue.
    async fn trigger(&self, queue: &str) -> Result<TriggerReport, String>;
    /// Does a command of MQSC; an error says what is wrong with its words.
    async fn mqsc(&self, request: &MqscRequest, who: Who) -> Result<MqscAnswer, String>;
    /// Definitions of objects of a type and a name, which may be generic, as MQSC that makes them again.
    async fn definitions(&self, kind: &str, name: &str) -> Result<String, String>;
    /// Does something; an error says what to do instead.
    async fn operate(&self, operation: Operation) -> Result<OperationReport, String>;
}

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// It is not where a backup can be.
    #[error("{} is not an absolute path: the service may be in another directory than you are", to.display())]
    Relative {
        /// What was asked for.
        to: std::path::PathBuf,
    },
    /// There is one in the making.
    #[error("a backup is being made already: wait until it is done")]
    Busy,
    /// The service ends, or the store failed.
    #[error("the service is stopping, or its journal failed: ask again")]
    Stopped,
    /// The target, or the store.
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
        Self::new(status, format!("no backup was made: {error}"))
    }
}
