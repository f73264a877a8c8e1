//! Calls the admin API within the process, as the logged-in operator.

use std::net::SocketAddr;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, header};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::admin::access::AuthenticatedOperator;
use crate::admin::{API, Role};
use crate::schema::Problem;

pub(super) struct ApiClient {
    service: TowerToHyperService<Router>,
    pub(super) bearer: AuthenticatedOperator,
    peer: SocketAddr,
}

impl ApiClient {
    pub(super) fn new(api: Router, bearer: AuthenticatedOperator, peer: SocketAddr) -> Self {
        Self { service: TowerToHyperService::new(api), bearer, peer }
    }

    pub(super) fn is_admin(&self) -> bool {
        self.bearer.role == Role::Admin
    }

    /// Sends a GET request to the route with these path segments. Query parameters with an empty value are
    /// omitted.
    pub(super) async fn get(&self, path: &[&str], query: &[(&str, &str)]) -> Result<Value, Problem> {
        let path: String = path.iter().map(|segment| format!("/{}", encode(segment))).collect();
        let given = query.iter().filter(|(_, value)| !value.is_empty());
        let query: Vec<_> = given.map(|(name, value)| format!("{name}={}", encode(value))).collect();
        self.call(Method::GET, &format!("{path}?{}", query.join("&")), Body::empty()).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, Problem> {
        self.call(Method::POST, path, body.to_string().into()).await
    }

    async fn call(&self, method: Method, target: &str, body: Body) -> Result<Value, Problem> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{API}{target}"))
            .header(header::CONTENT_TYPE, "application/json")
            .extension(self.bearer.clone())
            .extension(self.peer)
            .body(body)
            .map_err(|error| Problem::malformed(error.to_string()))?;
        let Ok(response) = self.service.call(request).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        if status.is_success() {
            Ok(json)
        } else {
            Err(Problem::new(status, json["detail"].as_str().unwrap_or_default()))
        }
    }
}

/// Escapes a path segment or query value.
pub(super) fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}
