//! The web console: HTML pages over the admin API.
//!
//! Every page and action is an in-process request to the API's router with the operator's identity, so roles
//! and the audit trail are the API's. Pages are rendered on the server; the only script refreshes them.

mod action;
mod api_client;
mod chart;
mod history;
mod pages;
mod session;
mod view;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::access::identify_operator;
use super::router::Shared;
use super::token::same_token;
use crate::audit::{Actor, Entry};
use crate::schema::HaReport;
use crate::schema::Problem;
use action::ActionOutcome;
use api_client::ApiClient;
use history::History;
use session::{Session, Sessions};
use view::View;

/// The origin of console requests in the audit trail.
const AUDIT_INTERFACE: &str = "console";
/// The largest form is that of the route tester, with its payload.
const FORM_BYTES_MAX: usize = 256 << 10;

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// The static assets, as (name, media type, content).
const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("console/assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("console/assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("console/assets/icon.svg")),
];

/// The fields of a query or form.
type Fields = BTreeMap<String, String>;

struct Console {
    shared: Arc<Shared>,
    api: Router,
    sessions: Sessions,
    history: Arc<History>,
    view: View,
}

/// A logged-in operator's request.
struct AuthenticatedRequest {
    session: Arc<Session>,
    api: ApiClient,
}

/// Returns the console's router. `api` is the admin API without authentication; `port` and `is_tls` describe
/// the listener.
pub(super) fn router(
    shared: &Arc<Shared>,
    api: Router,
    port: u16,
    is_tls: bool,
    stop: CancellationToken,
) -> Router {
    let history = Arc::new(History::default());
    shared
        .tracker
        .spawn(stop.run_until_cancelled_owned(Arc::clone(&history).record(Arc::clone(&shared.backend))));
    let sessions = Sessions::new(port, is_tls);
    let console = Console { shared: Arc::clone(shared), api, sessions, history, view: View::new() };
    let overview = async |console, peer, query, headers| {
        show(console, peer, Path("overview".to_owned()), query, headers).await
    };
    Router::new()
        .route("/console", get(async || Redirect::to("console/")))
        .route("/console/", get(overview))
        .route("/console/{page}", get(show).post(submit))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(map_response(add_security_headers))
        .with_state(Arc::new(console))
}

/// Returns the console of a standby node: a single page with the roles of the nodes. It needs no token,
/// because `/readyz` exposes the same information.
pub(super) fn standby_router<S: Clone + Send + Sync + 'static>(
    report: impl Fn() -> HaReport + Clone + Send + Sync + 'static,
) -> Router<S> {
    let page = move |name: Option<Path<String>>| {
        let page =
            || View::new().render(StatusCode::SERVICE_UNAVAILABLE, "standby", &json!({ "ha": report() }));
        std::future::ready(name.and_then(|name| asset(&name)).unwrap_or_else(page))
    };
    Router::new()
        .route("/console", get(async || Redirect::to("console/")))
        .route("/console/", get(page.clone()))
        .route("/console/{page}", axum::routing::any(page))
        .layer(map_response(add_security_headers))
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn asset(name: &str) -> Option<Response> {
    let (_, kind, content) = ASSETS.iter().find(|(known, ..)| *known == name)?;
    Some(([(header::CONTENT_TYPE, *kind)], *content).into_response())
}

async fn show(
    State(console): State<Arc<Console>>,
    Extension(peer): Extension<SocketAddr>,
    Path(page): Path<String>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    if let Some(asset) = asset(&page) {
        return asset;
    }
    let query = query.unwrap_or_default();
    if page == "login" {
        return console.view.render(StatusCode::OK, "login", &json!({}));
    }
    let Some(request) = console.authenticate(&headers, peer).await else {
        let next = format!("{page}?{query}");
        return console.view.render(StatusCode::UNAUTHORIZED, "login", &json!({ "next": next }));
    };
    let query = parse_fields(query.as_bytes());
    let data = pages::page_data(&page, &query, &request.api, &console.history).await;
    // A background refresh does not show notices, so it must not consume them.
    let notice = if headers.contains_key("mqe-refresh") { None } else { request.session.take_notice() };
    let data = data.map(|mut data| {
        (data["query"], data["notice"]) = (json!(query), json!(notice));
        data
    });
    console.page(&request, &page, data)
}

async fn submit(
    State(console): State<Arc<Console>>,
    Extension(peer): Extension<SocketAddr>,
    Path(page): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (form, is_same_origin) = (parse_fields(&body), session::is_same_origin(&headers));
    if page == "login" && is_same_origin {
        return console.log_in(&form, peer).await;
    }
    let Some(request) = console.authenticate(&headers, peer).await else {
        let error = "You are not logged in, so nothing was changed.";
        return console.view.render(StatusCode::UNAUTHORIZED, "login", &json!({ "error": error }));
    };
    let csrf = form.get("csrf").map_or("", String::as_str);
    if !is_same_origin || !same_token(csrf.as_bytes(), request.session.csrf.as_bytes()) {
        let reason = "the form was not sent from this console session; reload the page and try again";
        console.audit_refusal(peer, reason);
        return console.page(&request, "error", Err(Problem::new(StatusCode::FORBIDDEN, reason)));
    }
    match page.as_str() {
        "logout" => {
            ([(header::SET_COOKIE, console.sessions.remove(&headers))], Redirect::to("login")).into_response()
        }
        "route" => console.page(&request, "route", Ok(pages::test_route(&form, &request.api).await)),
        "act" => match action::perform(&form, &request.api).await {
            Ok(ActionOutcome::Confirm(data)) => console.page(&request, "confirm", Ok(data)),
            Ok(ActionOutcome::Done { notice, next_page }) => {
                request.session.set_notice(notice);
                Redirect::to(&next_page).into_response()
            }
            Err(problem) => console.page(&request, "error", Err(problem)),
        },
        _ => console.page(&request, "error", Err(Problem::not_found("there is no such form"))),
    }
}

impl Console {
    /// Authenticates a request by its session cookie. The session's token is checked each time, so that
    /// removing an operator ends their sessions.
    async fn authenticate(&self, headers: &HeaderMap, peer: SocketAddr) -> Option<AuthenticatedRequest> {
        let session = self.sessions.find(headers)?;
        let bearer = identify_operator(&self.shared, session.token.as_bytes(), AUDIT_INTERFACE).await?;
        Some(AuthenticatedRequest { session, api: ApiClient::new(self.api.clone(), bearer, peer) })
    }

    async fn log_in(&self, form: &Fields, peer: SocketAddr) -> Response {
        let token = form.get("token").map_or("", |token| token.trim());
        let next = form.get("next").map(String::as_str).filter(|next| pages::is_page(next));
        let Some(bearer) = identify_operator(&self.shared, token.as_bytes(), AUDIT_INTERFACE).await else {
            self.audit_refusal(peer, "invalid token");
            let context = json!({ "error": "This token is not valid.", "next": next });
            return self.view.render(StatusCode::UNAUTHORIZED, "login", &context);
        };
        let Ok(cookie) = self.sessions.create(token) else {
            return Problem::unavailable("the system gave no random bytes for a session").into_response();
        };
        let actor = Actor {
            via: AUDIT_INTERFACE,
            operator: bearer.name,
            name: None,
            address: Some(peer.to_string()),
        };
        self.shared.backend.audit().record_access(&Entry::new(actor, "log-in", Value::Null));
        ([(header::SET_COOKIE, cookie)], Redirect::to(next.unwrap_or("./"))).into_response()
    }

    fn audit_refusal(&self, peer: SocketAddr, reason: &str) {
        let actor =
            Actor { via: AUDIT_INTERFACE, operator: None, name: None, address: Some(peer.to_string()) };
        self.shared
            .backend
            .audit()
            .record_access(&Entry::new(actor, "authenticate", Value::Null).mark_refused(reason));
    }

    fn page(&self, request: &AuthenticatedRequest, name: &str, data: Result<Value, Problem>) -> Response {
        let (status, template, mut context) = match data {
            Ok(data) => (StatusCode::OK, name, data),
            Err(problem) => {
                let status =
                    StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                (status, "error", json!({ "problem": problem }))
            }
        };
        context["session"] = json!({
            "operator": request.api.bearer.name,
            "is_admin": request.api.is_admin(),
            "csrf": request.session.csrf,
            "gateway": self.history.gateway(),
        });
        self.view.render(status, template, &context)
    }
}

/// Parses a URL-encoded query or form. Omits empty fields, which browsers send for unused inputs.
fn parse_fields(encoded: &[u8]) -> Fields {
    let mut fields: Fields = serde_urlencoded::from_bytes(encoded).unwrap_or_default();
    fields.retain(|_, value| !value.trim().is_empty());
    fields
}
