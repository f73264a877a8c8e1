//! The routes of the HTTP listener for devices, as `device-openapi.json` describes them.

use std::str::FromStr;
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
use mq_wire::{CorrelId, Reason};
use mqe::area::{LoginClientInfo, Repeat};
use mqe::frame::{self, ErrorCode, PutOutcome};
use mqe::{DeviceId, DeviceName, Incarnation, Sequence, Uid};
use serde::Deserialize;
use serde_json::json;
use tokio_util::task::TaskTracker;

use super::failures::{self, Evidence};
use super::headers::{MediaType, TRACE_CONTEXT, content_encoding, if_match, prefers, trace_context};
use super::problem::Problem;
use super::session::{Call, Reply, Sessions, unavailable};
use super::{Connection, messages, origin, proxies};
use crate::clock;
use crate::core::{Command, Lane, RefusedAction, SessionCommand};
use crate::device::DeviceServer;
use crate::device::core_connection::Refusal;
use crate::device::download::DownloadLink;
use crate::device::metadata::{self, Metadata};
use crate::device::mqtt;
use crate::net::{BodyError, MemoryReservation, SenderKind};
use crate::settings::QueueAddress;

const OPENAPI: &str = include_str!("../../../device-openapi.json");

/// The header that tells the gateway's responses from a proxy's own.
const GATEWAY_MARK: (&str, &str) = ("mq-gateway", "1");
/// The number of characters that are kept of a stopped library's evidence.
const EVIDENCE_CHARACTERS_MAX: usize = 200;
/// The preference of a device that reports each message on which it has failed or crashed.
const REPORTED_FAILURES: &str = "mq-reported-failures";
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 32;
/// The message property with a put's `Content-Encoding`.
const CONTENT_ENCODING: &str = "_http_content_encoding";
/// The maximum time that a reject request waits for the dead-letter queue.
const REJECT_TIME_MAX: Duration = Duration::from_secs(30);
/// The retry delay for a put from a disabled or unknown device.
const LOCKED_OUT_RETRY_MS: u32 = 60_000;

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
        .route("/v1/devices/{device}/queues/{*queue}", post(put))
        .route("/v1/devices/{device}/results/{message_id}", post(report_result))
        .route("/v1/devices/{device}/incarnations", post(reserve))
        .route("/v1/devices/{device}/stopped", post(report_stop).delete(report_continuation))
        .route("/v1/openapi.json", get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI)))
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
    put_bytes_max: u32,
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
        let Reply::LoggedIn { link, put_bytes_max } = sessions.call(id, &token, caller, Call::LogIn).await?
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
        let rejected =
            self.call(Call::Settle { uid, packet: None, refusal: Some(frame::Refusal::Rejected(reason)) });
        let refusal =
            Refusal::new(ErrorCode::LATER, 1_000, "the dead-letter queue has not taken the message yet");
        tokio::time::timeout(REJECT_TIME_MAX, rejected).await.map_err(|_| refusal)??;
        self.sessions.server.traffic.redeliveries.end(&self.id.name(), uid);
        Ok(())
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
        self.call(Call::Settle { uid, packet, refusal }).await?;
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
    let (data, _charge) = read_body(&device, body).await?;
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

/// Handles a result. It is a put without a number, because a repeat changes nothing.
async fn report_result(device: Device, body: Body) -> Result<StatusCode, Problem> {
    let (data, _charge) = read_body(&device, body).await?;
    let put = metadata::result_put(&device.uid_or_queue, &data).map_err(Problem::malformed)?;
    let Reply::Put(outcome, _) = device.call(Call::Put(Box::new(put), None)).await? else {
        return Err(unavailable().into());
    };
    let (status, text) = match outcome {
        PutOutcome::Taken => return Ok(StatusCode::NO_CONTENT),
        PutOutcome::Busy(ms) => {
            return Err(Refusal::new(ErrorCode::LATER, ms, "the result cannot be stored now").into());
        }
        PutOutcome::Refused(Reason::FEEDBACK_ERROR) => {
            (StatusCode::CONFLICT, "the device has already reported the message as applied")
        }
        PutOutcome::Refused(_) => (
            StatusCode::NOT_FOUND,
            "the device has not received a message with this MsgId and mqe_result, or its record is gone",
        ),
    };
    Err(Problem::new(status, text))
}

async fn reserve(device: Device) -> Result<Response, Problem> {
    let Reply::Reserved(Incarnation(number)) = device.call(Call::Reserve).await? else {
        return Err(unavailable().into());
    };
    Ok((StatusCode::CREATED, [("mq-incarnation", number)], Json(json!({ "incarnation": number })))
        .into_response())
}

/// Handles a put. A temporarily refused device gets 503, because 403 and 409 mean that the put must not be
/// retried.
async fn put(device: Result<Device, Problem>, headers: HeaderMap, body: Body) -> Result<Response, Problem> {
    let outcome = async { try_put(device?, headers, body).await };
    outcome.await.map_err(|problem| {
        if !problem.is_about_device {
            return problem;
        }
        let retry_after_ms =
            if problem.status == StatusCode::FORBIDDEN { LOCKED_OUT_RETRY_MS } else { 1_000 };
        Problem { status: StatusCode::SERVICE_UNAVAILABLE, retry_after_ms, ..problem }
    })
}

async fn try_put(device: Device, headers: HeaderMap, body: Body) -> Result<Response, Problem> {
    let (call, _charge) = match read_put(&device, &headers, body).await {
        Ok(read) => read,
        Err(problem) => {
            tracing::info!(device = %device.id, why = problem.text, "a put was refused");
            device.record_refusal(RefusedAction::Put, problem.text.clone()).await;
            return Err(problem);
        }
    };
    let Reply::Put(outcome, repeat) = device.call(call).await? else { return Err(unavailable().into()) };
    let status = match outcome {
        PutOutcome::Taken => Ok(StatusCode::CREATED),
        PutOutcome::Refused(reason) => {
            let is_forbidden = reason == Reason::NOT_AUTHORIZED;
            let status = if is_forbidden { StatusCode::FORBIDDEN } else { StatusCode::UNPROCESSABLE_ENTITY };
            Err(Problem {
                reason: Some(reason),
                ..Problem::new(status, format!("the put was refused: {reason}"))
            })
        }
        PutOutcome::Busy(ms) => {
            // With `put_wait`, the gateway may already have the message.
            let text = "the queue is full or not accepting messages, or the put is still pending; repeat the request";
            return Err(Refusal::new(ErrorCode::LATER, ms, text).into());
        }
    };
    let mark = |repeat| [("mq-repeat", if repeat == Repeat::Verified { "verified" } else { "unverified" })];
    Ok((repeat.map(mark), status).into_response())
}

/// Reads a put's headers and body.
async fn read_put(
    device: &Device,
    headers: &HeaderMap,
    body: Body,
) -> Result<(Call, Option<MemoryReservation>), Problem> {
    let to: QueueAddress = device.uid_or_queue.parse().map_err(Problem::malformed)?;
    let (mut metadata, mut incarnation, mut sequence) = (Metadata::default(), None, None);
    for (name, value) in headers.iter().filter(|(name, _)| name.as_str().starts_with("mq-")) {
        let (name, value) =
            (name.as_str(), value.to_str().map_err(|_| invalid_header(name.as_str(), "expected ASCII"))?);
        match name {
            "mq-incarnation" => incarnation = Some(Incarnation(parse_header(name, value)?)),
            "mq-sequence" => {
                sequence = Some(Sequence(parse_header::<std::num::NonZeroU64>(name, value)?.get()));
            }
            "mq-expiry" => metadata.expiry_s = Some(parse_header::<std::num::NonZeroU32>(name, value)?.get()),
            "mq-reply-to" => metadata.reply_to = Some(parse_header(name, value)?),
            "mq-correlation-id" => {
                let id = CorrelId::from_hex(&format!("{value:0<48}"));
                metadata.correl_id =
                    Some(id.ok_or_else(|| invalid_header(name, "expected up to 48 hexadecimal digits"))?);
            }
            "mq-properties" => {
                let pairs: Vec<_> =
                    serde_urlencoded::from_str(value).map_err(|error| invalid_header(name, error))?;
                metadata.properties.extend(pairs);
            }
            _ => metadata.fields.push((name.to_owned(), value.to_owned())),
        }
    }
    if incarnation.is_some() != sequence.is_some() {
        return Err(Problem::malformed("Mq-Incarnation and Mq-Sequence need each other"));
    }

    // A context in Mq-Properties is the application's own, whereas a proxy may have added the headers.
    if device.sessions.server.keeps_trace_context
        && metadata.properties.iter().all(|(name, _)| !TRACE_CONTEXT.contains(&&**name))
    {
        metadata.properties.extend(trace_context(headers));
    }

    let (payload, charge) = read_body(device, body).await?;
    if let Some(encoding) = content_encoding(headers) {
        metadata.properties.push((CONTENT_ENCODING.to_owned(), encoding));
    } else if let Some(declared) = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()) {
        let media_type = MediaType::parse(declared);
        metadata.is_text = media_type.is_utf8_text(&payload);
        let implied = if metadata.is_text { "text/plain" } else { "application/octet-stream" };
        // The first property adds an MQRFH2, which an MQ application that expects plain data would misread.
        if media_type.essence != implied
            && (!metadata.properties.is_empty() || is_for_devices(&device.sessions.server, to).await?)
        {
            metadata.content_type = Some(declared.to_owned());
        }
    }
    let message = metadata.into_message(to, payload, clock::now().wall_ms).map_err(Problem::malformed)?;
    let mut put = metadata::to_put(to, message).map_err(Problem::malformed)?;
    put.sequence = sequence.unwrap_or_default();
    Ok((Call::Put(Box::new(put), incarnation), charge))
}

/// Returns whether an address names the queue of a device or of a group.
async fn is_for_devices(server: &DeviceServer, to: QueueAddress) -> Result<bool, Refusal> {
    let names = server.names;
    if to.q_mgr.is_blank() || to.q_mgr == names.q_mgr {
        return Ok(to.q_mgr.is_blank() && to.queue.to_string().contains(names.separator));
    }
    if to.q_mgr == names.gateway || to.q_mgr.trimmed().starts_with(b"/") {
        return Ok(true);
    }
    let Ok(name) = DeviceName::try_from(to.q_mgr) else { return Ok(false) };
    server.core.query(move |core| core.device_info(&name).is_known).await.map_err(|_| unavailable())
}

/// Reads a body within the memory budget.
async fn read_body(device: &Device, body: Body) -> Result<(Bytes, Option<MemoryReservation>), Problem> {
    let upload = device.sessions.server.incoming.upload(SenderKind::Device);
    upload.read_body(body, device.put_bytes_max as usize).await.map_err(|error| match error {
        BodyError::TooLong(_) => Problem::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
        BodyError::BrokenOff => Problem::new(StatusCode::REQUEST_TIMEOUT, error.to_string()),
        BodyError::Upload(error) => Refusal::from(error).into(),
    })
}

fn parse_header<T: FromStr<Err: std::fmt::Display>>(header: &str, value: &str) -> Result<T, Problem> {
    value.parse().map_err(|error| invalid_header(header, error))
}

fn invalid_header(header: &str, detail: impl std::fmt::Display) -> Problem {
    Problem::malformed(format!("invalid header {header}: {detail}"))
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
