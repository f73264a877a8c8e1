//! Authenticates admin requests by their bearer token, and enforces the operator's role.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::OPERATOR_HEADER;
use super::operators::{Operators, Role};
use super::router::Shared;
use super::socket::LocalPeer;
use super::token::same_token;
use crate::audit::{Actor, Entry};
use crate::schema::Problem;
use crate::system;

const AUDIT_INTERFACE: &str = "admin-api";
/// Routes that need no token.
const PUBLIC_PATHS: [&str; 5] = ["/healthz", "/readyz", "/readyz/node", "/metrics", "/openapi.json"];
/// The maximum number of characters of a claimed operator name that are recorded in the audit trail.
const NAME_CHARS_MAX: usize = 64;

/// The operator that a request's token belongs to. The data directory's admin token has no name.
#[derive(Debug, Clone)]
pub(super) struct AuthenticatedOperator {
    pub(super) name: Option<String>,
    pub(super) role: Role,
    /// The interface that the request arrived through, for the audit trail.
    pub(super) interface: &'static str,
}

pub(super) async fn check_token(
    State(shared): State<Arc<Shared>>,
    mut request: Request,
    next: Next,
) -> Response {
    if PUBLIC_PATHS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let has_header = request.headers().contains_key(header::AUTHORIZATION);
    let reason = if has_header { "invalid token" } else { "missing token" };
    if let Some(guess) = bearer_token(request.headers())
        && let Some(bearer) = identify_operator(&shared, guess, AUDIT_INTERFACE).await
    {
        request.extensions_mut().insert(bearer);
        return next.run(request).await;
    }
    shared.backend.audit().record_access(
        &Entry::new(request_actor(&request), "authenticate", Value::Null).mark_refused(reason),
    );
    let detail = format!(
        "{reason}; send an operator's token, or the token from admin.token in the service's data directory, as \
         `Authorization: Bearer TOKEN`"
    );
    ([(header::WWW_AUTHENTICATE, "Bearer")], Problem::new(StatusCode::UNAUTHORIZED, detail)).into_response()
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

/// Returns the operator that the token `guess` belongs to.
///
/// The operators file is read for each request, so a removal takes effect immediately. While the file is
/// invalid, all operator tokens are refused.
pub(super) async fn identify_operator(
    shared: &Shared,
    guess: &[u8],
    via: &'static str,
) -> Option<AuthenticatedOperator> {
    identify_operator_in(&shared.token, shared.operators.clone(), guess, via).await
}

/// Like [`identify_operator`], but takes the admin token and the directory of the operators file explicitly.
pub(super) async fn identify_operator_in(
    token: &str,
    operators: Option<PathBuf>,
    guess: &[u8],
    interface: &'static str,
) -> Option<AuthenticatedOperator> {
    if same_token(guess, token.as_bytes()) {
        return Some(AuthenticatedOperator { name: None, role: Role::Admin, interface });
    }
    let directory = operators?;
    let operators = system::blocking(move || Operators::read(&directory)).await.ok()?;
    let operators =
        operators.inspect_err(|error| tracing::warn!("operator tokens are refused: {error:#}")).ok()?;
    operators.find(guess).map(|(name, role)| AuthenticatedOperator {
        name: Some(name.to_owned()),
        role,
        interface,
    })
}

pub(super) fn request_actor(request: &Request) -> Actor {
    let name = request.headers().get(OPERATOR_HEADER).and_then(|name| name.to_str().ok());
    let bearer = request.extensions().get::<AuthenticatedOperator>();
    let local = request.extensions().get().map(|LocalPeer(user)| match user {
        Some(user) => format!("unix:uid={user}"),
        None => "unix".to_owned(),
    });
    Actor {
        via: bearer.map_or(AUDIT_INTERFACE, |bearer| bearer.interface),
        operator: bearer.and_then(|bearer| bearer.name.clone()),
        name: name.map(|name| name.chars().take(NAME_CHARS_MAX).collect()),
        address: request.extensions().get::<SocketAddr>().map(ToString::to_string).or(local),
    }
}
