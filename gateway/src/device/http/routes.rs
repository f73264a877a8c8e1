//! The routes of the HTTP listener for devices, as `device-openapi.json` describes them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use bytes::Bytes;
use mq_wire::Reason;
use mqe::area::{Checkpoint, LoginClientInfo, SessionAction};
use mqe::frame::{self, ErrorCode};
use mqe::{DeviceId, Incarnation, Uid};
use serde::Deserialize;
use serde_json::json;
use tokio_util::task::TaskTracker;

use super::failures::{self, Evidence};
use super::headers::{if_match, prefers};
use super::problem::Problem;
use super::session::{Call, Reply, Sessions, unavailable};
use super::{Connection, exchange, messages, origin, proxies, puts};
use crate::core::{Command, Lane, RefusedAction, SessionCommand};
use crate::device::DeviceServer;
use crate::device::core_connection::Refusal;
use crate::device::download::DownloadLink;
use crate::device::mqtt;
use crate::net::{BodyError, MemoryReservation, SenderKind};

const OPENAPI: &str = include_str!("../../../device-openapi.json");

/// The header that tells the gateway's responses from a proxy's own.
const GATEWAY_MARK: (&str, &str) = ("mq-gateway", "1");
/// The header by which the libraries' probe finds that the gateway has `/exchange`.
const BATCHES_MARK: (&str, &str) = ("mq-batches", "1");
/// The number of characters that are kept of a stopped library's evidence.
const EVIDENCE_CHARACTERS_MAX: usize = 200;
/// The preference of a device that reports each message on which it has failed or crashed.
const REPORTED_FAILURES: &str = "mq-reported-failures";
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 32;
/// The maximum time that a reject request waits for the dead-letter queue.
const REJECT_TIME_MAX: Duration = Duration::from_secs(30);

pub(in crate::device) fn router(server: Arc<DeviceServer>, tracker: TaskTracker) -> Router {
    let sessions = Arc::new(Sessions::new(server, tracker));
    let wrong_method =
        || Problem::new(StatusCode::METHOD_NOT_ALLOWED, "the method is not allowed; see /v1/openapi.json");
    // By default HEAD runs the handler of GET, which would put a message in doubt.
    let only_get = move || async move { ([(header::ALLOW, "GET")], wrong_method()) };
    Router::new()
        .route("/v1/devices/{device}/messages/next", get(messages::next).head(only_get).fallback(only_get))
        .route("/v1/devices/{device}/messages/{uid}", delete(confirm))
        .route("/v1/devices/{device}/messages/{uid}/body", get(messages::body))
        .route("/v1/devices/{device}/messages/{uid}/properties", get(messages::properties))
        .route("/v1/devices/{device}/messages/{uid}/failed", post(count_failure))
        .route("/v1/devices/{device}/messages/{uid}/reject", post(reject))
        .route("/v1/devices/{device}/messages/{uid}/release", post(release))
        .route("/v1/devices/{device}/queues/{*queue}", post(puts::put))
        .route("/v1/devices/{device}/results/{message_id}", post(puts::report_result))
        .route("/v1/devices/{device}/exchange", post(exchange::exchange))
        .route("/v1/devices/{device}/incarnations", post(reserve))
        .route("/v1/devices/{device}/stopped", post(report_stop).delete(report_continuation))
        .route(
            "/v1/openapi.json",
            get(async || ([("content-type", "application/json"), BATCHES_MARK], OPENAPI)),
        )
        .method_not_allowed_fallback(move || async move { wrong_method() })
        .fallback(upgrade)
        .layer(middleware::from_fn_with_state(Arc::clone(&sessions), check_headers))
        .layer(middleware::map_response(async |response: Response| ([GATEWAY_MARK], response)))
        .with_state(sessions)
}

/// Rejects requests with too many headers or from unlisted web origins, and disables caching of responses. A
/// browser would send a page's requests with the user's certificate, or from inside the user's network.
async fn check_headers(State(sessions): State<Arc<Sessions>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    if headers.len() > HEADERS_MAX {
        let text = format!("a request may have up to {HEADERS_MAX} headers");
        return Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text).into_response();
    }
    if let Some(origin) = headers.get(header::ORIGIN)
        && !sessions.server.origins.iter().any(|listed| origin == listed)
        && !(is_for_mqtt(&request) && origin::is_from_library(origin, headers))
    {
        tracing::info!(?origin, "refused: the origin is not in [http] origins");
        return Problem::new(StatusCode::FORBIDDEN, "the origin is not in [http] origins").into_response();
    }
    let response = next.run(request).await;
    // The proxy chooses a member only for a new connection.
    let may_be_misdirected =
        [StatusCode::SERVICE_UNAVAILABLE, StatusCode::MISDIRECTED_REQUEST].contains(&response.status());
    let close = (may_be_misdirected && !sessions.server.sharding_proxies.is_empty())
        .then_some([(header::CONNECTION, "close")]);
    ([(header::CACHE_CONTROL, "no-store")], close, response).into_response()
}

/// Returns whether a request is for MQTT over WebSocket. Libraries and brokers differ in their default paths.
fn is_for_mqtt(request: &Request) -> bool {
    let path = request.uri().path();
    path == "/mqtt"
        || (request.headers().contains_key(header::SEC_WEBSOCKET_KEY) && !path.starts_with("/v1/"))
}

/// The parameters in a request's path.
#[derive(Deserialize)]
struct Target {
    device: String,
    #[serde(default, alias = "queue", alias = "message_id")]
    uid: String,
}

/// The authenticated device that sent a request.
pub(super) struct Device {
    pub(super) sessions: Arc<Sessions>,
    pub(super) id: DeviceId,
    token: Vec<u8>,
    caller: LoginClientInfo,
    /// The uid, the MsgId or the queue in the path.
    pub(super) uid_or_queue: String,
    /// Keeps the session open for the whole request.
    pub(super) link: DownloadLink,
    pub(super) put_bytes_max: u32,
    /// Whether its class allows compressed batches.
    pub(super) compresses: bool,
    pub(super) is_proxied: bool,
    pub(super) reports_failures: bool,
}

impl FromRequestParts<Arc<Sessions>> for Device {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, sessions: &Arc<Sessions>) -> Result<Self, Problem> {
        let Path(target) =
            Path::<Target>::from_request_parts(parts, sessions).await.map_err(Problem::malformed)?;
        let id = DeviceId::new(&target.device).map_err(Problem::malformed)?;
        let token = match parts
            .headers
            .get(header::AUTHORIZATION)
            .map(|value| value.as_bytes().split_at_checked(7))
        {
            None => Vec::new(),
            Some(Some((scheme, token))) if scheme.eq_ignore_ascii_case(b"Bearer ") => {
                token.trim_ascii().to_vec()
            }
            Some(_) => {
                return Err(Problem::new(StatusCode::UNAUTHORIZED, "expected Authorization: Bearer TOKEN"));
            }
        };
        let connection = parts.extensions.get::<Connection>().ok_or_else(unavailable)?;
        let caller = connection.origin.caller(id)?;
        // Authenticate before any of the body is read.
        let Reply::LoggedIn { link, put_bytes_max, compresses } =
            sessions.call(id, &token, caller, Call::LogIn).await?
        else {
            return Err(unavailable().into());
        };
        connection.logged_in.cancel();
        let is_proxied = proxies::is_proxied(&connection.origin.listener, parts.version, &parts.headers);
        let sessions = Arc::clone(sessions);
        Ok(Self {
            sessions,
            id,
            token,
            caller,
            uid_or_queue: target.uid,
            link: *link,
            put_bytes_max,
            compresses,
            is_proxied,
            reports_failures: prefers(&parts.headers, REPORTED_FAILURES),
        })
    }
}

impl Device {
    pub(super) async fn call(&self, call: Call) -> Result<Reply, Refusal> {
        self.sessions.call(self.id, &self.token, self.caller, call).await
    }

    pub(super) async fn reject(&self, uid: Uid, reason: Reason) -> Result<(), Problem> {
        let rejected = self.call(Call::Reject(uid, reason));
        let refusal =
            Refusal::new(ErrorCode::LATER, 1_000, "the dead-letter queue has not taken the message yet");
        tokio::time::timeout(REJECT_TIME_MAX, rejected).await.map_err(|_| refusal)??;
        self.sessions.server.traffic.redeliveries.end(&self.id.name(), uid);
        Ok(())
    }

    pub(super) async fn reserve(&self, expected: Option<Checkpoint>) -> Result<Incarnation, Refusal> {
        let Reply::Reserved(incarnation) = self.call(Call::Reserve(expected)).await? else {
            return Err(unavailable());
        };
        Ok(incarnation)
    }

    /// Reads a body within the memory budget.
    pub(super) async fn read_body(
        &self,
        body: Body,
        limit: u32,
    ) -> Result<(Bytes, Option<MemoryReservation>), Problem> {
        let upload = self.sessions.server.incoming.upload(SenderKind::Device);
        upload.read_body(body, limit as usize).await.map_err(|error| match error {
            BodyError::TooLong(_) => Problem::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
            BodyError::BrokenOff => Problem::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
            BodyError::Upload(error) => Refusal::from(error).into(),
        })
    }

    /// Records a refusal for `devices show`.
    pub(super) async fn record_refusal(&self, action: RefusedAction, detail: String) {
        self.notify(SessionCommand::Refused { device: self.id.name(), action, detail }).await;
    }

    /// Records a fact that the response does not depend on.
    pub(super) async fn notify(&self, command: SessionCommand) {
        // Ignore the error: if the core has stopped, there is nothing to record it in.
        let _ = self.sessions.server.core.connection().send(Lane::Control, Command::Session(command)).await;
    }

    async fn set_stopped(&self, evidence: Option<String>) -> Result<StatusCode, Problem> {
        self.store_report(SessionCommand::SetStopped { device: self.id.name(), evidence }).await
    }

    /// Responds once a command is durable.
    pub(super) async fn store_report(&self, command: SessionCommand) -> Result<StatusCode, Problem> {
        let core = self.sessions.server.core.connection();
        core.send(Lane::Control, Command::Session(command)).await.map_err(|_| unavailable())?;
        let ask = |responder| Command::Session(SessionCommand::Position { responder });
        let position = core.call(Lane::Control, ask).await.map_err(|_| unavailable())?;
        core.wait_durable(Some(position)).await.map_err(|_| unavailable())?;
        Ok(StatusCode::NO_CONTENT)
    }

    async fn complete_delivery(
        &self,
        packet: Option<u16>,
        refusal: Option<frame::Refusal>,
    ) -> Result<StatusCode, Problem> {
        let uid = messages::parse_uid(&self.uid_or_queue)?;
        self.call(Call::Apply(vec![SessionAction::Settle { uid, packet, refusal }])).await?;
        self.sessions.server.traffic.redeliveries.end(&self.id.name(), uid);
        Ok(StatusCode::NO_CONTENT)
    }
}

async fn confirm(device: Device) -> Result<StatusCode, Problem> {
    device.complete_delivery(None, None).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RejectQuery {
    reason: Option<std::num::NonZeroU16>,
}

async fn reject(
    device: Device,
    query: Result<Query<RejectQuery>, QueryRejection>,
) -> Result<StatusCode, Problem> {
    let reason = query?.reason.map_or(Reason::UNEXPECTED_ERROR, |reason| Reason(reason.get().into()));
    device.reject(messages::parse_uid(&device.uid_or_queue)?, reason).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Counts a failed delivery, unless the device's connection gives its own evidence of one.
async fn count_failure(device: Device) -> Result<StatusCode, Problem> {
    let uid = messages::parse_uid(&device.uid_or_queue)?;
    if failures::evidence(&device, uid) == Evidence::Connection {
        return Ok(StatusCode::NO_CONTENT);
    }
    device.store_report(SessionCommand::FailedDelivery { device: device.id.name(), uid }).await
}

async fn report_stop(device: Device, body: Body) -> Result<StatusCode, Problem> {
    let (data, _charge) = device.read_body(body, device.put_bytes_max).await?;
    device
        .set_stopped(Some(String::from_utf8_lossy(&data).chars().take(EVIDENCE_CHARACTERS_MAX).collect()))
        .await
}

async fn report_continuation(device: Device) -> Result<StatusCode, Problem> {
    device.set_stopped(None).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleaseQuery {
    delay: Option<u32>,
}

async fn release(
    device: Device,
    query: Result<Query<ReleaseQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<StatusCode, Problem> {
    let deferred = query?.delay.map(|seconds| frame::Refusal::Deferred(seconds.saturating_mul(1_000)));
    for packet in if_match(&headers).map_err(Problem::malformed)? {
        device.complete_delivery(packet, Some(deferred.unwrap_or(frame::Refusal::Released))).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn reserve(device: Device) -> Result<Response, Problem> {
    let Incarnation(number) = device.reserve(None).await?;
    Ok((StatusCode::CREATED, [("mq-incarnation", number)], Json(json!({ "incarnation": number })))
        .into_response())
}

async fn upgrade(
    State(sessions): State<Arc<Sessions>>,
    Extension(connection): Extension<Connection>,
    request: Request,
) -> Result<Response, Problem> {
    if !is_for_mqtt(&request) {
        return Err(Problem::new(StatusCode::NOT_FOUND, "no such route; see /v1/openapi.json"));
    }
    let is_proxied = proxies::is_proxied(&connection.origin.listener, request.version(), request.headers());
    mqtt::upgrade(Arc::clone(&sessions.server), connection.origin, request, is_proxied)
        .map_err(Problem::malformed)
}
