//! Authenticates admin requests by their bearer token.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use percent_encoding::percent_decode;
use serde_json::Value;

use super::last_use::LastUse;
use super::oidc::{Person, ProviderError};
use super::operators::{Operators, Time, TokenRefusal};
use super::router::Shared;
use super::socket::LocalPeer;
use super::token::same_token;
use super::{NOTE_BYTES_MAX, NOTE_HEADER, OPERATOR_HEADER};
use crate::audit::{Actor, Entry};
use crate::schema::{Grant, Problem, Role};
use crate::{clock, system};

const AUDIT_INTERFACE: &str = "admin-api";
/// Routes that need no token.
const PUBLIC_PATHS: [&str; 5] = ["/healthz", "/readyz", "/readyz/node", "/metrics", "/openapi.json"];
/// The maximum number of characters of a claimed operator name that are recorded in the audit trail.
const NAME_CHARS_MAX: usize = 64;
/// The maximum number of a person's groups that a refusal names.
const NAMED_GROUPS_MAX: usize = 20;

/// The operator that a request's token belongs to. The data directory's admin token has no name.
#[derive(Debug, Clone)]
pub(super) struct AuthenticatedOperator {
    pub(super) name: Option<String>,
    /// The provider's identifier, for a person whom it has identified.
    pub(super) subject: Option<String>,
    pub(super) grant: Grant,
    /// The interface that the request arrived through, for the audit trail.
    pub(super) interface: &'static str,
}

/// The reason why a request has no operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoginError {
    #[error("missing token")]
    Missing,
    #[error("invalid token")]
    Unknown,
    #[error("the token expired at {0}")]
    Expired(Time),
    #[error(transparent)]
    Provider(#[from] ProviderError),
    #[error("{name} is in no group that has a role at this gateway; the provider names {groups}")]
    NoRole { name: String, groups: String },
    #[error("the system gave no random bytes for a session")]
    NoRandomness,
}

impl LoginError {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::Provider(ProviderError::Unavailable(_)) => StatusCode::SERVICE_UNAVAILABLE,
            Self::NoRole { .. } => StatusCode::FORBIDDEN,
            _ => StatusCode::UNAUTHORIZED,
        }
    }
}

pub(super) async fn check_token(
    State(shared): State<Arc<Shared>>,
    mut request: Request,
    next: Next,
) -> Response {
    if PUBLIC_PATHS.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    let operator = match bearer_token(request.headers()) {
        Some(token) => identify_bearer(&shared, token).await,
        None if request.headers().contains_key(header::AUTHORIZATION) => Err(LoginError::Unknown),
        None => Err(LoginError::Missing),
    };
    let error = match operator {
        Ok(operator) => {
            request.extensions_mut().insert(operator);
            return next.run(request).await;
        }
        Err(error) => error,
    };
    let entry = Entry::new(request_actor(&request), "authenticate", Value::Null);
    shared.backend.audit().record_access(&entry.mark_refused(&error));
    let advice = match error {
        LoginError::Missing | LoginError::Unknown => {
            "; send an operator's token, or the token from admin.token in the service's data directory, as \
             `Authorization: Bearer TOKEN`"
        }
        LoginError::Expired(_) => "; use the newer one, or have one issued with `operators rotate`",
        _ => "",
    };
    ([(header::WWW_AUTHENTICATE, "Bearer")], Problem::new(error.status(), format!("{error}{advice}")))
        .into_response()
}

pub(super) fn bearer_token(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
}

/// Identifies the owner of a local token, or of the provider's access token. The former never waits for the provider.
async fn identify_bearer(shared: &Shared, token: &[u8]) -> Result<AuthenticatedOperator, LoginError> {
    match (identify_operator(shared, token, AUDIT_INTERFACE).await, &shared.provider) {
        (Err(LoginError::Unknown), Some(provider)) if token.contains(&b'.') => {
            let person = provider.verify_access_token(&String::from_utf8_lossy(token)).await?;
            identify_person(shared, &person, AUDIT_INTERFACE).await
        }
        (local, _) => local,
    }
}

/// Gives a person the role of their groups. It is looked up for each request, so that a reload takes effect at once.
pub(super) async fn identify_person(
    shared: &Shared,
    Person { name, subject, groups }: &Person,
    interface: &'static str,
) -> Result<AuthenticatedOperator, LoginError> {
    let grant = shared.backend.grant_for(groups).await.ok_or_else(|| {
        let named = Vec::from_iter(groups.iter().take(NAMED_GROUPS_MAX).map(|group| format!("{group:?}")));
        let groups =
            if named.is_empty() { "none in [oidc] groups_claim".to_owned() } else { named.join(", ") };
        LoginError::NoRole { name: name.clone(), groups }
    })?;
    Ok(AuthenticatedOperator { name: Some(name.clone()), subject: Some(subject.clone()), grant, interface })
}

/// Returns the operator that the token `guess` belongs to.
///
/// The operators file is read for each request, so a removal takes effect immediately. While the file is
/// invalid, all operator tokens are refused.
pub(super) async fn identify_operator(
    shared: &Shared,
    guess: &[u8],
    via: &'static str,
) -> Result<AuthenticatedOperator, LoginError> {
    identify_operator_in(&shared.token, shared.operators.clone(), guess, via).await
}

/// Like [`identify_operator`], but takes the admin token and the directory of the operators file explicitly.
pub(super) async fn identify_operator_in(
    token: &str,
    operators: Option<PathBuf>,
    guess: &[u8],
    interface: &'static str,
) -> Result<AuthenticatedOperator, LoginError> {
    if same_token(guess, token.as_bytes()) {
        return Ok(AuthenticatedOperator {
            name: None,
            subject: None,
            grant: Grant::unlimited(Role::Admin),
            interface,
        });
    }
    let directory = operators.ok_or(LoginError::Unknown)?;
    let guess = guess.to_vec();
    let now = Time(clock::now().wall_ms);
    let identify = move || {
        let operators = Operators::read(&directory).map_err(|error| {
            tracing::warn!("operator tokens are refused: {error:#}");
            LoginError::Unknown
        })?;
        let (name, operator, is_current) = operators.find(&guess, now).map_err(|refusal| match refusal {
            TokenRefusal::Unknown => LoginError::Unknown,
            TokenRefusal::Expired(time) => LoginError::Expired(time),
        })?;
        if is_current {
            LastUse::record(&directory, (&operators, operator), now);
        }
        let grant = Grant { role: operator.role, scope: operator.groups.clone() };
        Ok(AuthenticatedOperator { name: Some(name.to_owned()), subject: None, grant, interface })
    };
    system::blocking(identify).await.unwrap_or(Err(LoginError::Unknown))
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
        subject: bearer.and_then(|bearer| bearer.subject.clone()),
        note: bearer.and_then(|_| note(request.headers()).ok()?),
    }
}

/// Returns the operator's note on a request.
pub(super) fn note(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let Some(encoded) = headers.get(NOTE_HEADER) else { return Ok(None) };
    match percent_decode(encoded.as_bytes()).decode_utf8() {
        Ok(note) if note.len() <= NOTE_BYTES_MAX && !note.contains(char::is_control) => {
            Ok(Some(note.trim().to_owned()).filter(|note| !note.is_empty()))
        }
        _ => Err(Problem::invalid(
            "note",
            format!("a note is one line of at most {NOTE_BYTES_MAX} bytes of UTF-8"),
        )),
    }
}
