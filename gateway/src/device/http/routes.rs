//! The routes of the HTTP listener for devices, as `device-openapi.json` describes them.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Limited};
use hyper::body::Body as _;
use mq_wire::{CorrelId, Reason};
use mqe::area::{LoginClientInfo, Repeat};
use mqe::frame::{self, ErrorCode, PutOutcome};
use mqe::{DeviceId, DeviceMessage, DeviceName, Incarnation, Sequence, Uid};
use serde::Deserialize;
use serde_json::json;
use tokio_util::task::TaskTracker;

use super::headers::{MediaType, TRACE_CONTEXT, content_encoding, if_match, trace_context};
use super::session::{Call, Reply, Sessions, unavailable};
use super::{Connection, origin};
use crate::clock;
use crate::core::{Command, Lane, MemoryPermit, RefusedAction, SessionCommand};
use crate::device::DeviceServer;
use crate::device::core_connection::Refusal;
use crate::device::metadata::{self, Metadata};
use crate::device::mqtt;
use crate::net::{MemoryReservation, PartialMessage, SenderKind, UploadError};
use crate::settings::QueueAddress;

const OPENAPI: &str = include_str!("../../../device-openapi.json");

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
        .route("/v1/devices/{device}/messages/next", get(next).head(only_get).fallback(only_get))
        .route("/v1/devices/{device}/messages/{uid}", delete(confirm))
        .route("/v1/devices/{device}/messages/{uid}/reject", post(reject))
        .route("/v1/devices/{device}/messages/{uid}/release", post(release))
        .route("/v1/devices/{device}/queues/{*queue}", post(put))
        .route("/v1/devices/{device}/results/{message_id}", post(report_result))
        .route("/v1/devices/{device}/incarnations", post(reserve))
        .route("/v1/openapi.json", get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI)))
        .method_not_allowed_fallback(move || async move { wrong_method() })
        .fallback(upgrade)
        .layer(middleware::from_fn_with_state(Arc::clone(&sessions), check_headers))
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

/// An error response.
struct Problem {
    status: StatusCode,
    text: String,
    reason: Option<Reason>,
    retry_after_ms: u32,
    /// Whether the device itself is temporarily refused, regardless of the request's content.
    is_about_device: bool,
}

impl Problem {
    fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self { status, text: text.into(), reason: None, retry_after_ms: 0, is_about_device: false }
    }

    fn malformed(text: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, text.to_string())
    }
}

impl From<Refusal> for Problem {
    fn from(Refusal { code, retry_after_ms, text, .. }: Refusal) -> Self {
        let status = match code {
            ErrorCode::NOT_AUTHENTICATED => StatusCode::UNAUTHORIZED,
            ErrorCode::UNKNOWN_DEVICE | ErrorCode::DISABLED => StatusCode::FORBIDDEN,
            ErrorCode::FENCED | ErrorCode::INCARNATION | ErrorCode::SEQUENCE => StatusCode::CONFLICT,
            ErrorCode::TIMED_OUT => StatusCode::REQUEST_TIMEOUT,
            ErrorCode::MOVED => StatusCode::MISDIRECTED_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let is_about_device =
            matches!(code, ErrorCode::UNKNOWN_DEVICE | ErrorCode::DISABLED | ErrorCode::FENCED);
        Self { retry_after_ms, is_about_device, ..Self::new(status, text) }
    }
}

impl From<QueryRejection> for Problem {
    fn from(rejection: QueryRejection) -> Self {
        Self::malformed(rejection.body_text())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut headers = HeaderMap::new();
        if self.retry_after_ms > 0 {
            headers.insert(header::RETRY_AFTER, self.retry_after_ms.div_ceil(1_000).into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        let mut body = json!({ "error": self.text });
        if let Some(reason) = self.reason {
            body["reason"] = reason.0.into();
        }
        (self.status, headers, Json(body)).into_response()
    }
}

/// The parameters in a request's path.
#[derive(Deserialize)]
struct Target {
    device: String,
    #[serde(default, alias = "queue", alias = "message_id")]
    uid: String,
}

/// The authenticated device that sent a request.
struct Device {
    sessions: Arc<Sessions>,
    id: DeviceId,
    token: Vec<u8>,
    caller: LoginClientInfo,
    /// The uid, the MsgId or the queue in the path.
    uid_or_queue: String,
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
        let device = Self { sessions: Arc::clone(sessions), id, token, caller, uid_or_queue: target.uid };
        // Authenticate before any of the body is read.
        device.call(Call::LogIn).await?;
        connection.logged_in.cancel();
        Ok(device)
    }
}

impl Device {
    async fn call(&self, call: Call) -> Result<Reply, Refusal> {
        self.sessions.call(self.id, &self.token, self.caller, call).await
    }

    async fn complete_delivery(
        &self,
        packet: Option<u16>,
        refusal: Option<frame::Refusal>,
    ) -> Result<StatusCode, Problem> {
        let uid = Uid::from_text(&self.uid_or_queue)
            .ok_or_else(|| Problem::malformed("expected the Mq-Uid of a message"))?;
        self.call(Call::Settle { uid, packet, refusal }).await?;
        Ok(StatusCode::NO_CONTENT)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NextQuery {
    #[serde(default)]
    wait: u32,
}

async fn next(
    device: Device,
    Extension(connection): Extension<Connection>,
    query: Result<Query<NextQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let wait_ms = query?.wait.saturating_mul(1_000).min(device.sessions.server.limits.wait_ms_max);
    // A new request on a connection proves that the client has read the previous response.
    let name = device.id.name();
    let unsettled = connection
        .replace_redelivered(None)
        .filter(|(device_name, _)| *device_name == name)
        .map(|(_, uid)| uid);
    Ok(match device.call(Call::Next(Duration::from_millis(wait_ms.into()), unsettled)).await? {
        Reply::Message(delivery) => {
            // Do not count the first delivery, because that would cost a write for every message.
            connection.replace_redelivered(delivery.head.resent.then_some((name, delivery.head.uid)));
            message_response(delivery.packet, &delivery.head, &delivery.message, delivery.permits)
        }
        _ => StatusCode::NO_CONTENT.into_response(),
    })
}

fn message_response(
    packet: u16,
    head: &frame::MessageHead,
    message: &DeviceMessage,
    permits: Vec<MemoryPermit>,
) -> Response {
    /// A payload that holds its memory permits until it has been written.
    struct PayloadWithPermits(Bytes, #[expect(dead_code, reason = "released on drop")] Vec<MemoryPermit>);
    impl AsRef<[u8]> for PayloadWithPermits {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    let (metadata, payload) = Metadata::from_message(message, head);
    let content_type = match metadata.content_type {
        // Text has been converted to UTF-8, whatever its sender declared.
        Some(declared) => match MediaType::parse(&declared) {
            MediaType { essence, charset: Some(_) } if metadata.is_text => {
                format!("{essence}; charset=utf-8")
            }
            _ => declared,
        },
        None if metadata.is_text => "text/plain; charset=utf-8".to_owned(),
        None => "application/octet-stream".to_owned(),
    };
    let properties = serde_urlencoded::to_string(&metadata.properties).ok();
    let standard_headers = [
        ("content-type", Some(content_type)),
        ("etag", Some(format!("\"{packet}\""))),
        ("mq-queue", Some(message.queue.to_string())),
        ("mq-expiry", metadata.expiry_s.map(|seconds| seconds.to_string())),
        ("mq-reply-to", metadata.reply_to.map(|address| address.to_string())),
        ("mq-correlation-id", metadata.correl_id.map(|id| hex::encode(id.0))),
        ("mq-properties", properties.filter(|text| !text.is_empty())),
    ];
    let standard_headers = standard_headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let trace_headers = TRACE_CONTEXT.into_iter().filter_map(|header| {
        metadata.properties.iter().find(|(name, _)| name == header).map(|(_, value)| (header, value.clone()))
    });
    // Skip values that are invalid in a header, because an application can write anything into a descriptor.
    let headers = standard_headers.chain(metadata.fields).chain(trace_headers).filter_map(|(name, value)| {
        Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?))
    });
    (headers.collect::<HeaderMap>(), Body::from(Bytes::from_owner(PayloadWithPermits(payload, permits))))
        .into_response()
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
    let rejected = device.complete_delivery(None, Some(frame::Refusal::Rejected(reason)));
    let refusal =
        Refusal::new(ErrorCode::LATER, 1_000, "the dead-letter queue has not taken the message yet");
    tokio::time::timeout(REJECT_TIME_MAX, rejected).await.map_err(|_| refusal)?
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
    let (data, _charge) = read_body(&device.sessions.server, body).await?;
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
            let refused = SessionCommand::Refused {
                device: device.id.name(),
                action: RefusedAction::Put,
                detail: problem.text.clone(),
            };
            // Ignore the error: if the core has stopped, the refusal cannot be recorded.
            let _ =
                device.sessions.server.core.connection().send(Lane::Control, Command::Session(refused)).await;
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

    let (payload, charge) = read_body(&device.sessions.server, body).await?;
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
async fn read_body(
    server: &DeviceServer,
    mut body: Body,
) -> Result<(Bytes, Option<MemoryReservation>), Problem> {
    let limit = server.limits.frame_bytes_max as usize;
    let too_large =
        || Problem::new(StatusCode::PAYLOAD_TOO_LARGE, format!("a body may have up to {limit} bytes"));
    let expected = body.size_hint().exact().map_or(Ok(limit), usize::try_from);
    let expected = expected.ok().filter(|length| *length <= limit).ok_or_else(too_large)?;
    let (mut upload, mut payload) = (server.incoming.upload(SenderKind::Device), BytesMut::new());
    loop {
        // Count at least one byte, so that a request that sends no body can also be detected as stalled.
        let partial = PartialMessage { received: payload.len().max(1), expected };
        let frame = match upload.read(partial, body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(None) => break,
            Ok(Some(Err(_))) => {
                return Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "the upload was broken off"));
            }
            Err(error) => {
                if error == UploadError::NoMemory {
                    // A client that sends its whole body before it reads would otherwise see a reset instead
                    // of the response.
                    tokio::spawn(tokio::time::timeout(server.write_stall, discard(body, limit)));
                }
                return Err(Refusal::from(error).into());
            }
        };
        payload.extend_from_slice(&frame.into_data().unwrap_or_default());
        if payload.len() > expected {
            return Err(too_large());
        }
    }
    let charge = upload.complete(payload.len());
    Ok((payload.freeze(), charge))
}

async fn discard(body: Body, bytes_max: usize) {
    let mut body = Limited::new(body, bytes_max);
    while let Some(Ok(_)) = body.frame().await {}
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
    mqtt::upgrade(Arc::clone(&sessions.server), connection.origin, request).map_err(Problem::malformed)
}

#[cfg(test)]
mod tests {
    use mq_wire::{Ccsid, Chars, MsgId, MsgType};
    use mqe::fields::Value;

    use super::*;

    #[tokio::test]
    async fn response_has_all_metadata() {
        let uid = Uid { store: mqe::StoreIdentity([0x0B; 16]), id: store::Id::from_u64(7) };
        let head = frame::MessageHead { uid, deliveries: 1, resent: false, remaining_ms: Some(1_500) };
        let mut message = DeviceMessage::new("CMD".parse().unwrap(), Bytes::from_static(b"gr\xFCn"));
        message.properties.set("colour", Value::Int(3)).unwrap();
        let md = &mut message.descriptor;
        (md.ccsid, md.priority, md.msg_type, md.msg_id) = (Ccsid(819), 7, MsgType::REQUEST, MsgId([1; 24]));
        md.reply_to_q = "BACK".parse().unwrap();
        let (store, id) = ("0b".repeat(16), "01".repeat(24));
        let common = format!(
            "etag=\"5\" mq-queue=CMD mq-expiry=2 mq-reply-to=BACK mq-correlation-id={id} mq-properties=colour=3 \
             mq-uid={store}-{} mq-message-id={id} mq-priority=7 mq-type=1",
            uid.id
        );
        for (format, content_type, extra, body) in [
            ("MQSTR", "text/plain; charset=utf-8", "", "grün".as_bytes()),
            ("OWN", "application/octet-stream", " mq-format=OWN mq-ccsid=819", b"gr\xFCn"),
            ("A\nB", "application/octet-stream", " mq-ccsid=819", b"gr\xFCn"),
        ] {
            message.descriptor.format = Chars::truncated(format);
            let (parts, found) = message_response(5, &head, &message, Vec::new()).into_parts();
            let headers =
                parts.headers.iter().map(|(name, value)| format!("{name}={}", value.to_str().unwrap()));
            assert_eq!(
                Vec::from_iter(headers).join(" "),
                format!("content-type={content_type} {common}{extra}")
            );
            assert_eq!(found.collect().await.unwrap().to_bytes(), body);
        }
    }
}
