//! The puts and results of an HTTP device, as a request of their own or as items of a batch.

use std::str::FromStr;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use mq_wire::{CorrelId, Reason};
use mqe::area::Repeat;
use mqe::frame::{ErrorCode, Put, PutOutcome};
use mqe::{DeviceName, Incarnation, Sequence};

use super::headers::{MediaType, TRACE_CONTEXT, content_encoding, trace_context};
use super::problem::Problem;
use super::routes::Device;
use super::session::{Call, Reply, unavailable};
use crate::clock;
use crate::core::RefusedAction;
use crate::device::DeviceServer;
use crate::device::core_connection::Refusal;
use crate::device::metadata::{self, Metadata};
use crate::settings::QueueAddress;

/// The message property with a put's `Content-Encoding`.
const CONTENT_ENCODING: &str = "_http_content_encoding";
/// The retry delay for a put from a disabled or unknown device.
const LOCKED_OUT_RETRY_MS: u32 = 60_000;

pub(super) async fn put(
    device: Result<Device, Problem>,
    headers: HeaderMap,
    body: Body,
) -> Result<Outcome, Problem> {
    let device = device.map_err(postpone_if_about_device)?;
    let read = async {
        let head = PutHead::parse(&device, &device.uid_or_queue, &headers)?;
        let (payload, reservation) = device.read_body(body, device.put_bytes_max).await?;
        Ok((head.into_put(&device, &headers, payload).await?, reservation))
    };
    let ((put, incarnation), _reservation) = record_refusal(&device, read.await).await?;
    Ok(Outcome::of_put(submit(&device, vec![put], incarnation).await.remove(0)))
}

/// Handles a result. It is a put without a number, because a repeat changes nothing.
pub(super) async fn report_result(device: Device, body: Body) -> Result<Outcome, Problem> {
    let (data, _reservation) = device.read_body(body, device.put_bytes_max).await?;
    let put = result_put(&device.uid_or_queue, &data)?;
    Ok(Outcome::of_result(submit(&device, vec![put], None).await.remove(0)))
}

pub(super) fn result_put(msg_id: &str, data: &[u8]) -> Result<Put, Problem> {
    metadata::result_put(msg_id, data).map_err(Problem::malformed)
}

/// Records for `devices show` why a put could not be read.
pub(super) async fn record_refusal<T>(device: &Device, read: Result<T, Problem>) -> Result<T, Problem> {
    if let Err(problem) = &read {
        tracing::info!(device = %device.id, why = problem.text, "a put was refused");
        device.record_refusal(RefusedAction::Put, problem.text.clone()).await;
    }
    read
}

/// Submits puts together, and returns a reply for each.
pub(super) async fn submit(
    device: &Device,
    puts: Vec<Put>,
    incarnation: Option<Incarnation>,
) -> Vec<Result<Reply, Refusal>> {
    let count = puts.len();
    let pending = match device.call(Call::Puts(puts, incarnation)).await {
        Ok(Reply::Submitted(pending)) => pending,
        other => {
            let refusal = other.err().unwrap_or_else(unavailable);
            return Vec::from_iter((0..count).map(|_| Err(refusal.clone())));
        }
    };
    let mut replies = Vec::with_capacity(count);
    for reply in pending {
        replies.push(reply.await.unwrap_or_else(|_| Err(unavailable())));
    }
    replies
}

/// The response to a put or result.
pub(super) struct Outcome {
    status: Result<StatusCode, Problem>,
    repeat: Option<Repeat>,
    /// Whether the put has no final outcome yet.
    pub(super) must_be_repeated: bool,
}

impl Outcome {
    pub(super) fn of_put(reply: Result<Reply, Refusal>) -> Self {
        // With `put_wait`, the gateway may already have the message.
        let busy =
            "the queue is full or not accepting messages, or the put is still pending; repeat the request";
        let refused = |reason| {
            let is_forbidden = reason == Reason::NOT_AUTHORIZED;
            let status = if is_forbidden { StatusCode::FORBIDDEN } else { StatusCode::UNPROCESSABLE_ENTITY };
            Problem { reason: Some(reason), ..Problem::new(status, format!("the put was refused: {reason}")) }
        };
        let outcome = Self::new(reply, StatusCode::CREATED, busy, refused);
        Self { status: outcome.status.map_err(postpone_if_about_device), ..outcome }
    }

    pub(super) fn of_result(reply: Result<Reply, Refusal>) -> Self {
        let refused = |reason| match reason {
            Reason::FEEDBACK_ERROR => {
                Problem::new(StatusCode::CONFLICT, "the device has already reported the message as applied")
            }
            _ => Problem::new(
                StatusCode::NOT_FOUND,
                "the device has not received a message with this MsgId and mqe_result, or its record is gone",
            ),
        };
        Self::new(reply, StatusCode::NO_CONTENT, "the result cannot be stored now", refused)
    }

    pub(super) fn into_parts(self) -> (StatusCode, HeaderMap, String) {
        let (status, mut headers, body) = match self.status {
            Ok(status) => (status, HeaderMap::new(), String::new()),
            Err(problem) => problem.into_parts(),
        };
        if let Some(repeat) = self.repeat {
            let mark = if repeat == Repeat::Verified { "verified" } else { "unverified" };
            headers.insert("mq-repeat", HeaderValue::from_static(mark));
        }
        (status, headers, body)
    }

    fn new(
        reply: Result<Reply, Refusal>,
        taken: StatusCode,
        busy: &str,
        refused: impl FnOnce(Reason) -> Problem,
    ) -> Self {
        let (status, repeat) = match reply {
            Ok(Reply::Put(PutOutcome::Taken, repeat)) => (Ok(taken), repeat),
            Ok(Reply::Put(PutOutcome::Refused(reason), repeat)) => (Err(refused(reason)), repeat),
            other => {
                let refusal = match other {
                    Ok(Reply::Put(PutOutcome::Busy(ms), _)) => Refusal::new(ErrorCode::LATER, ms, busy),
                    other => other.err().unwrap_or_else(unavailable),
                };
                return Self { must_be_repeated: true, ..Problem::from(refusal).into() };
            }
        };
        Self { status, repeat, must_be_repeated: false }
    }
}

impl From<Problem> for Outcome {
    fn from(problem: Problem) -> Self {
        Self { status: Err(problem), repeat: None, must_be_repeated: false }
    }
}

impl IntoResponse for Outcome {
    fn into_response(self) -> Response {
        let (status, headers, body) = self.into_parts();
        (status, headers, Body::from(body)).into_response()
    }
}

/// A temporarily refused device gets 503, because 403 and 409 mean that the put must not be retried.
fn postpone_if_about_device(problem: Problem) -> Problem {
    if !problem.is_about_device {
        return problem;
    }
    let retry_after_ms = if problem.status == StatusCode::FORBIDDEN { LOCKED_OUT_RETRY_MS } else { 1_000 };
    Problem { status: StatusCode::SERVICE_UNAVAILABLE, retry_after_ms, ..problem }
}

/// The part of a put that can be checked before its payload is read.
pub(super) struct PutHead {
    to: QueueAddress,
    metadata: Metadata,
    incarnation: Option<Incarnation>,
    sequence: Option<Sequence>,
}

impl PutHead {
    pub(super) fn parse(device: &Device, queue: &str, headers: &HeaderMap) -> Result<Self, Problem> {
        let to = queue.parse().map_err(Problem::malformed)?;
        let (mut metadata, mut incarnation, mut sequence) = (Metadata::default(), None, None);
        for (name, value) in headers.iter().filter(|(name, _)| name.as_str().starts_with("mq-")) {
            let (name, value) =
                (name.as_str(), value.to_str().map_err(|_| invalid_header(name.as_str(), "expected ASCII"))?);
            match name {
                "mq-incarnation" => incarnation = Some(Incarnation(parse_header(name, value)?)),
                "mq-sequence" => {
                    sequence = Some(Sequence(parse_header::<std::num::NonZeroU64>(name, value)?.get()));
                }
                "mq-expiry" => {
                    metadata.expiry_s = Some(parse_header::<std::num::NonZeroU32>(name, value)?.get());
                }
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
        Ok(Self { to, metadata, incarnation, sequence })
    }

    pub(super) async fn into_put(
        self,
        device: &Device,
        headers: &HeaderMap,
        payload: Bytes,
    ) -> Result<(Put, Option<Incarnation>), Problem> {
        let Self { to, mut metadata, incarnation, sequence } = self;
        if let Some(encoding) = content_encoding(headers) {
            metadata.properties.push((CONTENT_ENCODING.to_owned(), encoding));
        } else if let Some(declared) = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok())
        {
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
        Ok((put, incarnation))
    }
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

fn parse_header<T: FromStr<Err: std::fmt::Display>>(header: &str, value: &str) -> Result<T, Problem> {
    value.parse().map_err(|error| invalid_header(header, error))
}

fn invalid_header(header: &str, detail: impl std::fmt::Display) -> Problem {
    Problem::malformed(format!("invalid header {header}: {detail}"))
}
