//! The admin API: health checks, metrics, reports and operations over HTTP, and the web console on top of
//! them.
//!
//! The listener limits connections, request size and request time. [`serve`] runs it on data that an
//! [`AdminBackend`] supplies.

mod access;
mod adapter;
mod api;
mod console;
mod context;
mod endpoints;
pub(crate) mod last_backup;
mod last_use;
pub(crate) mod metrics;
mod oidc;
mod operators;
pub(crate) mod params;
mod post_query;
mod relay;
mod router;
mod serve;
mod socket;
mod standby;
mod token;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use axum::http::StatusCode;

use crate::audit::Audit;
use crate::net::Stream;
use crate::schema::{self, Grant, HaReport, HealthReport, Scope, StatusReport};

pub use crate::report::Problem;
pub use adapter::{AdminBackend, serve, serve_bounded};
pub(crate) use api::ApiBuilder;
#[cfg(test)]
pub(crate) use api::openapi;
pub(crate) use context::RequestContext;
pub use endpoints::{ENDPOINTS_FILE, Endpoints, Stage, read_endpoints, write_endpoints};
pub(crate) use last_use::LastUse;
pub(crate) use oidc::Provider;
pub(crate) use operators::{Operators, Time};
pub(crate) use post_query::BodyOptions;
pub(crate) use relay::{LocalApi, RelayedRequest};
pub use serve::AdminBounds;
pub(crate) use serve::{AccessConfig, serve_api, serve_monitoring};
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

/// The request header with an operator's note on an action, as percent-encoded UTF-8.
pub(crate) const NOTE_HEADER: &str = "Mqe-Note";
/// The maximum length of a note.
pub(crate) const NOTE_BYTES_MAX: usize = 200;

/// The operations that the listener itself needs from the service. Everything else is reached through the
/// routes that the service declares with [`ApiBuilder`].
#[async_trait]
pub(crate) trait AdminService: Send + Sync + 'static {
    /// Returns whether recovery has finished and all listeners are accepting connections.
    fn is_ready(&self) -> bool;
    /// Returns the roles of the nodes, if the store is mirrored.
    fn ha(&self) -> Option<HaReport>;
    fn audit(&self) -> Audit;
    /// Returns the budget within which request bodies are received.
    fn incoming(&self) -> Option<&crate::net::IncomingBudget> {
        None
    }
    /// Returns the status and the measurements from which its problems are derived.
    async fn status_and_health(&self) -> Result<(StatusReport, HealthReport), schema::Problem>;
    /// Returns the groups with their sizes, which can take a pass over all devices.
    async fn groups(&self) -> Result<Vec<schema::GroupReport>, schema::Problem> {
        Ok(Vec::new())
    }
    /// Returns the rights of a person in these groups of the provider, if any of them has a role.
    async fn grant_for(&self, _groups: &[String]) -> Option<Grant> {
        None
    }
    /// Returns whether this process has a device, and it is in a limited scope.
    async fn is_in_scope(&self, _scope: &Scope, _device: &str) -> Result<bool, schema::Problem> {
        Ok(false)
    }
    /// Returns whether this is a hub, and [`Self::gather`] may have the answer to a request.
    fn gathers(&self, _target: &str, _is_post: bool) -> bool {
        false
    }
    /// Returns the answer for all members, or `None` if this process's own is the right one.
    async fn gather(
        self: Arc<Self>,
        _: RelayedRequest,
        _: bytes::Bytes,
    ) -> Result<Option<serde_json::Value>, schema::Problem> {
        Ok(None)
    }
    /// Returns where a proxy finds the devices of each slot, if this is a hub.
    fn slot_table(&self) -> Option<String> {
        None
    }
    /// Serves an authenticated operator's connection as an MQ client with every permission. Its messages are from `user`.
    fn serve_mq(&self, stream: Stream, peer: SocketAddr, user: mq_wire::UserId);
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
    /// The users and operators of a mirrored gateway could not be read from its database.
    #[doc(hidden)]
    #[error("cannot update the users and operators: {0}")]
    Accounts(String),
    /// The caller would not find the backup at the requested path.
    #[doc(hidden)]
    #[error(
        "the service does not see the same {} as you, because it runs in a sandbox or container with its own copy of that \
         directory, so the backup would be lost; {advice}",
        to.display()
    )]
    Invisible {
        /// The requested path.
        to: std::path::PathBuf,
        /// Where a backup can be made.
        advice: &'static str,
    },
    /// The service cannot write to the target, because of its sandbox or its user.
    #[doc(hidden)]
    #[error("{error}; {advice}")]
    Confined {
        /// The failure.
        error: store::StoreError,
        /// Where a backup can be made.
        advice: &'static str,
    },
    /// Reading the store or writing the target failed.
    #[error("{0}")]
    Store(#[from] store::StoreError),
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        schema::Problem::from(error).into_public()
    }
}

impl From<BackupError> for schema::Problem {
    fn from(error: BackupError) -> Self {
        let status = match &error {
            BackupError::Relative { .. } | BackupError::Invisible { .. } => StatusCode::BAD_REQUEST,
            BackupError::Busy => StatusCode::CONFLICT,
            BackupError::Stopped | BackupError::Accounts(_) => StatusCode::SERVICE_UNAVAILABLE,
            BackupError::Store(_) | BackupError::Confined { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, format!("backup failed: {error}"))
    }
}
