//! Calls the admin API within the process, as the logged-in operator.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, header};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::cache::Cache;
use crate::admin::access::AuthenticatedOperator;
use crate::admin::context::IsRepeat;
use crate::admin::{API, NOTE_HEADER};
use crate::schema::Problem;

#[derive(Clone)]
pub(super) struct ApiClient {
    service: TowerToHyperService<Router>,
    pub(super) bearer: AuthenticatedOperator,
    peer: SocketAddr,
    cache: Arc<Cache>,
    /// Whether the requests are for the background refresh of a page.
    pub(super) is_refresh: bool,
    /// Whether they refresh a page whose opening is already in the audit trail.
    pub(super) is_repeat: bool,
    /// The operator's note on an action.
    pub(super) note: Option<String>,
}

impl ApiClient {
    pub(super) fn new(
        api: Router,
        bearer: AuthenticatedOperator,
        peer: SocketAddr,
        cache: Arc<Cache>,
    ) -> Self {
        Self {
            service: TowerToHyperService::new(api),
            bearer,
            peer,
            cache,
            is_refresh: false,
            is_repeat: false,
            note: None,
        }
    }

    pub(super) async fn get(&self, path: &[&str], query: &[(&str, &str)]) -> Result<Value, Problem> {
        self.fetch(&target(path, query)).await
    }

    pub(super) async fn fetch(&self, target: &str) -> Result<Value, Problem> {
        self.call(Method::GET, target, Body::empty()).await
    }

    /// Like [`Self::fetch`], but a refresh reuses a recent response to any operator with the same scope.
    pub(super) async fn get_shared(&self, target: String, age_max: Duration) -> Result<Value, Problem> {
        let key = self.bearer.grant.scope.names().join(" ") + &target;
        if self.is_refresh
            && let Some(response) = self.cache.get(&key, age_max)
        {
            return Ok(response);
        }
        let response = self.fetch(&target).await?;
        self.cache.insert(key, response.clone());
        Ok(response)
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, Problem> {
        self.call(Method::POST, path, body.to_string().into()).await
    }

    async fn call(&self, method: Method, target: &str, body: Body) -> Result<Value, Problem> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{API}{target}"))
            .header(header::CONTENT_TYPE, "application/json")
            .header(NOTE_HEADER, encode(self.note.as_deref().unwrap_or_default()))
            .extension(self.bearer.clone())
            .extension(self.peer)
            .extension(IsRepeat(self.is_repeat))
            .body(body)
            .map_err(|error| Problem::malformed(error.to_string()))?;
        let Ok(response) = self.service.call(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() {
            Ok(json)
        } else {
            Err(serde_json::from_value(json).unwrap_or_else(|_| Problem::new(status, status)))
        }
    }
}

/// Returns the request target for these path segments. Query parameters with an empty value are omitted.
pub(super) fn target(path: &[&str], query: &[(&str, &str)]) -> String {
    let path: String = path.iter().map(|segment| format!("/{}", encode(segment))).collect();
    let given = query.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<_> = given.map(|(name, value)| format!("{name}={}", encode(value))).collect();
    format!("{path}?{}", query.join("&"))
}

/// Escapes a path segment or query value.
pub(super) fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}
