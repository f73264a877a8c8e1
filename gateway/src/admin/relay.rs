//! Lets a hub answer a request by passing requests to its members, as the operator who made it.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::access::{AuthenticatedOperator, note, request_actor};
use super::context::IsRepeat;
use super::params::OPERATION_BYTES_MAX;
use super::router::{Shared, router};
use super::{API, AdminBounds, AdminService, ApiBuilder, NOTE_HEADER, OPERATOR_HEADER};
use crate::schema::{Grant, Problem, Role};

/// The interface under which a member's audit trail has a request that the hub has passed on.
const AUDIT_INTERFACE: &str = "hub";

/// A request without its body, from an operator whom the hub has authenticated.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RelayedRequest {
    /// The path under [`API`], with any query.
    pub(crate) target: String,
    pub(crate) is_post: bool,
    /// Absent for a limited role, so that a member that does not know `grant` refuses the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_admin: Option<bool>,
    #[serde(default)]
    grant: Option<Grant>,
    operator: Option<String>,
    #[serde(default)]
    subject: Option<String>,
    #[serde(default)]
    note: Option<String>,
    claimed_name: Option<String>,
    address: Option<SocketAddr>,
    is_repeat: bool,
}

impl RelayedRequest {
    /// Returns a read-only request of the hub's own.
    pub(crate) fn get(target: String) -> Self {
        Self { target, ..Self::default() }.with_grant(Grant::default())
    }

    pub(crate) fn with_grant(self, grant: Grant) -> Self {
        let is_admin = grant.scope.is_unlimited().then_some(grant.role == Role::Admin);
        Self { is_admin, grant: Some(grant), ..self }
    }

    pub(crate) fn grant(&self) -> Grant {
        let from_older_hub =
            || Grant::unlimited(if self.is_admin == Some(true) { Role::Admin } else { Role::ReadOnly });
        self.grant.clone().unwrap_or_else(from_older_hub)
    }

    #[cfg(test)]
    pub(crate) fn post_as_admin(path: &str) -> Self {
        Self { is_post: true, ..Self::get(path.to_owned()) }.with_grant(Grant::unlimited(Role::Admin))
    }
}

/// The API as it covers this process alone.
pub(crate) struct LocalApi(LazyLock<Router, Box<dyn FnOnce() -> Router + Send>>);

impl LocalApi {
    pub(crate) fn new<S: AdminService>(
        backend: Arc<S>,
        declare: fn(&mut ApiBuilder<S>),
        bounds: AdminBounds,
    ) -> Self {
        Self(LazyLock::new(Box::new(move || {
            let declared = ApiBuilder::new(declare).router(&backend);
            let shared = Shared::without_logins(backend, bounds.request_time_max);
            router(&Arc::new(shared), declared, || Value::Null)
        })))
    }

    /// Returns the status and body of the response.
    pub(crate) async fn call(&self, relayed: RelayedRequest, body: Bytes) -> (u16, Bytes) {
        let grant = relayed.grant();
        let RelayedRequest {
            target, is_post, operator, subject, note, claimed_name, address, is_repeat, ..
        } = relayed;
        let mut request = Request::builder()
            .method(if is_post { Method::POST } else { Method::GET })
            .uri(format!("{API}{target}"))
            .header(header::CONTENT_TYPE, "application/json")
            .extension(AuthenticatedOperator { name: operator, subject, grant, interface: AUDIT_INTERFACE })
            .extension(IsRepeat(is_repeat));
        if let Some(name) = claimed_name {
            request = request.header(OPERATOR_HEADER, name);
        }
        if let Some(note) = note {
            request = request.header(NOTE_HEADER, utf8_percent_encode(&note, NON_ALPHANUMERIC).to_string());
        }
        if let Some(address) = address {
            request = request.extension(address);
        }
        let response = match request.body(Body::from(body)) {
            Ok(request) => TowerToHyperService::new(self.0.clone()).call(request).await.into_response(),
            Err(error) => Problem::malformed(error).into_response(),
        };
        (response.status().as_u16(), to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default())
    }
}

impl std::fmt::Debug for LocalApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LocalApi")
    }
}

/// Lets the service answer a request for all members, if it is their hub and the request concerns them.
pub(super) async fn gather(
    State(shared): State<Arc<Shared>>,
    request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let is_post = request.method() == Method::POST;
    let target = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix(API));
    let target = target.filter(|target| {
        (is_post || request.method() == Method::GET) && shared.backend.gathers(target, is_post)
    });
    let Some(target) = target.map(str::to_owned) else { return Ok(next.run(request).await) };
    let actor = request_actor(&request);
    let extensions = request.extensions();
    let relayed = RelayedRequest {
        target,
        is_post,
        operator: actor.operator,
        subject: actor.subject,
        note: note(request.headers())?,
        claimed_name: actor.name,
        address: extensions.get().copied(),
        is_repeat: matches!(extensions.get(), Some(IsRepeat(true))),
        ..RelayedRequest::default()
    };
    let relayed = relayed
        .with_grant(extensions.get::<AuthenticatedOperator>().map(|it| it.grant.clone()).unwrap_or_default());
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, OPERATION_BYTES_MAX)
        .await
        .map_err(|error| Problem::new(StatusCode::PAYLOAD_TOO_LARGE, error))?;
    // An operation runs to completion even if the client disconnects.
    let answer = shared.tracker.spawn(Arc::clone(&shared.backend).gather(relayed, body.clone()));
    let timeout = |_| {
        Problem::unavailable(
            "request timed out; `members list` shows whether a member is slow, and an operation that has started will continue",
        )
    };
    match tokio::time::timeout(shared.request_time_max, answer)
        .await
        .map_err(timeout)?
        .map_err(Problem::unavailable)??
    {
        Some(answer) => Ok(axum::Json(answer).into_response()),
        None => Ok(next.run(Request::from_parts(parts, body.into())).await),
    }
}
