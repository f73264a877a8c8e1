//! The web console: HTML pages over the admin API.
//!
//! Every page and action is an in-process request to the API's router with the operator's identity, so roles
//! and the audit trail are the API's. Pages are rendered on the server; a script keeps them current.

mod action;
mod api_client;
mod cache;
mod chart;
mod fields;
mod history;
mod job;
mod list;
mod login;
mod manual;
mod pages;
mod session;
mod view;
mod wording;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::router::Shared;
use super::token::same_token;
use crate::erased::boxed;
use crate::schema::{HaReport, Problem, Role};
use action::ActionOutcome;
use api_client::ApiClient;
use cache::Cache;
use fields::Fields;
use history::History;
use job::Job;
use list::List;
use pages::PageRequest;
use session::{Session, Sessions};
use view::View;

/// The origin of console requests in the audit trail.
const AUDIT_INTERFACE: &str = "console";
/// The largest forms hold a payload, which the script limits to 1 MiB. URL encoding can triple that.
const FORM_BYTES_MAX: usize = 4 << 20;
/// A job that takes longer than this gets a progress page.
const JOB_WAIT_MAX: Duration = Duration::from_secs(1);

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

struct Console {
    shared: Arc<Shared>,
    api: Router,
    sessions: Sessions,
    history: Arc<History>,
    cache: Arc<Cache>,
    view: View,
    stop: CancellationToken,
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
    let (history, cache) = (Arc::new(History::default()), Arc::new(Cache::default()));
    let sampler = Arc::clone(&history).record(Arc::clone(&shared.backend), Arc::clone(&cache));
    shared.tracker.spawn(boxed(stop.clone().run_until_cancelled_owned(sampler)));
    // A proxy may end the browser's TLS.
    let console_url = shared.provider.as_ref().and_then(|provider| provider.console_url());
    let sessions = Sessions::new(port, is_tls || console_url.is_some_and(|url| url.starts_with("https:")));
    let console =
        Console { shared: Arc::clone(shared), api, sessions, history, cache, view: View::new(), stop };
    let overview = async |console, peer, query, headers| {
        show(console, peer, Path("overview".to_owned()), query, headers).await
    };
    Router::new()
        .route("/console", get(async || Redirect::to("console/")))
        .route("/console/", get(overview))
        .route("/console/{page}", get(show).post(submit))
        .layer(DefaultBodyLimit::max(FORM_BYTES_MAX))
        .layer(map_response(add_security_headers))
        .merge(manual::router())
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
        .merge(manual::router())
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
    let query = Fields::parse(query.unwrap_or_default().as_bytes());
    let here = query.to_link(&page);
    match page.as_str() {
        "login" => return console.login_page(StatusCode::OK, query.link("next"), None),
        "sso" => return console.begin_sso(query.link("next"), peer).await,
        "sso-return" => return console.finish_sso(&query, &headers, peer).await,
        "act" | "logout" => return Redirect::to("./").into_response(),
        _ => {}
    }
    let Some(mut request) = console.authenticate(&headers, peer).await else {
        return console.ask_for_login(&here, &headers, peer).await;
    };
    if query.has("download") {
        let file = download(&page, &query, &request.api).await;
        return file.unwrap_or_else(|problem| console.error_page(&request, &problem));
    }
    request.api.is_refresh = headers.contains_key("mqe-refresh");
    request.api.is_repeat = request.api.is_refresh && request.session.has_opened(&here);
    let AuthenticatedRequest { session, api } = &request;
    let cursor = headers.get("mqe-cursor").and_then(|cursor| cursor.to_str().ok()).unwrap_or_default();
    let data = PageRequest { page: &page, query: &query, api, session, cursor }.data(&console.history).await;
    let (template, mut context) = match data {
        Ok(data) => {
            session.record_opened(&here);
            (page.as_str(), data)
        }
        Err(problem) => ("error", json!({ "problem": problem })),
    };
    (context["page"], context["query"], context["here"]) = (json!(page), json!(query), json!(here));
    // A refresh does not show notices, so it must not consume them.
    if !api.is_refresh {
        context["notice"] = session.take_notice().into();
    }
    console.page(&request, template, context)
}

/// Returns a page's list as CSV, or the CA certificate that a device needs.
async fn download(page: &str, query: &Fields, api: &ApiClient) -> Result<Response, Problem> {
    let (name, kind, content) = match query.get("download") {
        "csv" => {
            (format!("{page}.csv"), "text/csv; charset=utf-8", List::of_page(page, query)?.to_csv(api).await?)
        }
        "ca" => {
            let connection = api.get(&["devices", query.required("name")?, "connection"], &[]).await?;
            let pem = connection["ca_pem"]
                .as_str()
                .ok_or_else(|| Problem::not_found("the gateway has no CA file"))?;
            (
                connection["ca_file"].as_str().unwrap_or_default().to_owned(),
                "application/x-pem-file",
                pem.to_owned(),
            )
        }
        _ => return Err(Problem::not_found("there is no such download")),
    };
    let disposition = format!("attachment; filename=\"{name}\"");
    Ok(([(header::CONTENT_TYPE, kind), (header::CONTENT_DISPOSITION, &disposition)], content).into_response())
}

async fn submit(
    State(console): State<Arc<Console>>,
    Extension(peer): Extension<SocketAddr>,
    Path(page): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (form, is_same_origin) = (Fields::parse(&body), session::is_same_origin(&headers));
    if page == "login" && is_same_origin {
        return console.log_in_with_token(&form, peer).await;
    }
    let Some(mut request) = console.authenticate(&headers, peer).await else {
        if page == "logout" && is_same_origin {
            return console.log_out(None, &headers).await;
        }
        let error = "You are not logged in, so nothing was changed.";
        return console.login_page(StatusCode::UNAUTHORIZED, form.link("back"), Some(error));
    };
    let csrf = form.get("csrf");
    if !is_same_origin || !same_token(csrf.as_bytes(), request.session.csrf.as_bytes()) {
        let reason = "the form was not sent from this console session; reload the page and try again";
        console.audit_refusal(peer, reason);
        return console.error_page(&request, &Problem::new(StatusCode::FORBIDDEN, reason));
    }
    request.api.note = form.optional("note").map(str::to_owned);
    match page.as_str() {
        "logout" => console.log_out(Some(&request.session), &headers).await,
        "route" => console.page(&request, "route", pages::test_route(&form, &request.api).await),
        "act" => {
            let (notice, next_page) = match (console.act(&form, &request).await, form.link("back")) {
                (Ok(ActionOutcome::Confirm(data)), _) => return console.page(&request, "confirm", data),
                (Ok(ActionOutcome::Done { notice, next_page }), _) => (notice, next_page),
                // The form's own page shows the error, with the input.
                (Err(problem), Some(back)) if problem.status != StatusCode::FORBIDDEN.as_u16() => {
                    (json!({ "form": form, "error": problem }), back.to_owned())
                }
                (Err(problem), _) => return console.error_page(&request, &problem),
            };
            request.session.set_notice(notice);
            Redirect::to(&next_page).into_response()
        }
        _ => console.error_page(&request, &Problem::not_found("there is no such form")),
    }
}

impl Console {
    async fn act(&self, form: &Fields, request: &AuthenticatedRequest) -> Result<ActionOutcome, Problem> {
        let AuthenticatedRequest { session, api } = request;
        if api.bearer.grant.role == Role::ReadOnly {
            // The API refuses and audits the attempt.
            api.post("/operate", &json!({})).await?;
        }
        let open_job = |id: &str| ActionOutcome::Done {
            notice: Value::Null,
            next_page: format!("job?id={}", api_client::encode(id)),
        };
        let id = form.get("id");
        match form.get("do") {
            _ if form.has("cancelled") => Ok(ActionOutcome::Done {
                notice: json!({ "form": form }),
                next_page: form.link("back").unwrap_or("./").to_owned(),
            }),
            _ if form.has("scope") => Ok(open_job(&session.add_job(Job::count(form, api).await?)?)),
            "start-job" => {
                let job = session.job(id)?;
                if job.start(form, api).await? {
                    let (job, api) = (Arc::clone(&job), api.clone());
                    let shared = Arc::clone(&self.shared);
                    let session = Arc::clone(session);
                    let work = self.stop.clone().run_until_cancelled_owned(async move {
                        job.run(api, &shared, &session.credential).await;
                    });
                    let _ = tokio::time::timeout(JOB_WAIT_MAX, self.shared.tracker.spawn(boxed(work))).await;
                }
                if !job.is_finished() {
                    return Ok(open_job(id));
                }
                Ok(ActionOutcome::Done {
                    notice: json!({ "job": *job, "id": id }),
                    next_page: job.next_page.clone(),
                })
            }
            "stop-job" => {
                session.job(id)?.stop();
                Ok(open_job(id))
            }
            _ => action::perform(form, api).await,
        }
    }

    /// Authenticates a request by its session cookie.
    async fn authenticate(&self, headers: &HeaderMap, peer: SocketAddr) -> Option<AuthenticatedRequest> {
        let session = self.sessions.find(headers)?;
        let bearer = session.credential.identify(&self.shared).await.ok()?;
        Some(AuthenticatedRequest {
            session,
            api: ApiClient::new(self.api.clone(), bearer, peer, Arc::clone(&self.cache)),
        })
    }

    fn error_page(&self, request: &AuthenticatedRequest, problem: &Problem) -> Response {
        self.page(request, "error", json!({ "problem": problem }))
    }

    fn page(&self, request: &AuthenticatedRequest, template: &str, mut context: Value) -> Response {
        let status =
            context["problem"]["status"].as_u64().and_then(|status| StatusCode::from_u16(status as u16).ok());
        context["is_refresh"] = request.api.is_refresh.into();
        let grant = &request.api.bearer.grant;
        context["session"] = json!({
            "operator": request.api.bearer.name,
            "role": grant.role,
            "limited_to": grant.scope,
            "is_admin": grant.role == Role::Admin,
            "may_act": grant.role >= Role::Support,
            "csrf": request.session.csrf,
            "gateway": self.history.gateway(),
        });
        self.view.render(status.unwrap_or(StatusCode::OK), template, &context)
    }
}
