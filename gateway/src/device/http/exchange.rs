//! The route on which an HTTP device settles, puts and receives in one request (http-batches.md). Each step is a call of the
//! session that the single routes use.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::Frame;
use mqe::area::{Checkpoint, SessionAction};
use serde::Deserialize;

use super::batch::{self, BatchError, Writer};
use super::headers::{accepts_gzip, content_encoding};
use super::items::Items;
use super::messages::{DataWithPermits, whole_headers};
use super::problem::Problem;
use super::routes::Device;
use super::session::{BatchWindow, Call, Delivery, MessagePoll, Reply, unavailable};
use crate::clock;
use crate::core::{MemoryPermit, SessionCommand};
use crate::device::BLOCKING_DELIVERIES;
use crate::device::core_connection::Refusal;

const MESSAGES_MAX: u32 = 256;
/// A checkpoint can skip this many numbers, and a device must not use them all up by mistake.
const CHECKPOINT_SPAN_MAX: u32 = 100_000;
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The longest silence in a poll, which is below the usual timeouts of proxies and address translation.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExchangeQuery {
    #[serde(default)]
    wait: u32,
    messages: Option<u32>,
    bytes: Option<u32>,
}

pub(super) async fn exchange(
    device: Device,
    query: Result<Query<ExchangeQuery>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let Query(query) = query?;
    let checkpoint = headers.get("mq-checkpoint").map(parse_checkpoint).transpose()?;
    let may_compress = device.compresses && accepts_gzip(&headers);
    let accepted = [(header::ACCEPT_ENCODING, if device.compresses { "gzip" } else { "identity" })];
    let (data, reservation) = device.read_body(body, batch::BYTES_MAX).await?;
    let data = match content_encoding(&headers) {
        None => data,
        Some(coding) if coding.eq_ignore_ascii_case("gzip") && device.compresses => batch::decompress(&data)?,
        Some(coding) => {
            let text = format!("a batch of this device cannot have the coding {coding:.40}");
            return Ok((accepted, Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text)).into_response());
        }
    };
    let items = Items::read(&device, batch::parse(data)?).await?;
    let window = BatchWindow {
        messages: query.messages.unwrap_or(MESSAGES_MAX).min(MESSAGES_MAX),
        bytes: query.bytes.unwrap_or(batch::BYTES_MAX).min(batch::BYTES_MAX),
    };
    if items.is_empty() && checkpoint.is_none() {
        let deadline = clock::instant() + Duration::from_secs(query.wait.into()).min(WAIT_MAX);
        return LongPoll { device, window, deadline }.respond(may_compress).await;
    }

    let mut number = None;
    if let Some(expected) = checkpoint {
        let reserved = device.reserve(expected).await?;
        number = Some([("mq-incarnation", reserved.0)]);
        if expected.is_some_and(|expected| !expected.expects(reserved)) {
            let text = "the number is outside Mq-Checkpoint, so the device or the gateway was restored; nothing else was done";
            return Ok(
                (number, accepted, Problem::new(StatusCode::PRECONDITION_FAILED, text)).into_response()
            );
        }
    }
    let mut writer = Writer::default();
    // A device takes any other refusal to mean that its checkpoint has had no effect.
    items.apply(&device, &mut writer).await.map_err(|_| unavailable())?;
    drop(reservation);
    // The outcomes must reach the device. Its next poll gets the same error.
    let permit = fetch(&device, window, Duration::ZERO, &mut writer).await.unwrap_or_default();
    Ok((number, accepted, batch_response(writer, permit, may_compress)).into_response())
}

impl From<BatchError> for Problem {
    fn from(error: BatchError) -> Self {
        let is_too_large = matches!(error, BatchError::TooLong | BatchError::TooManyItems);
        let status = if is_too_large { StatusCode::PAYLOAD_TOO_LARGE } else { StatusCode::BAD_REQUEST };
        Self::new(status, error.to_string())
    }
}

/// Returns `None` for a device that has no number yet.
fn parse_checkpoint(value: &HeaderValue) -> Result<Option<Checkpoint>, Problem> {
    if value == "new" {
        return Ok(None);
    }
    let numbers = value.to_str().unwrap_or_default().split('-').map(|number| number.parse::<u32>().ok());
    let checkpoint = match numbers.collect::<Option<Vec<_>>>().as_deref() {
        Some(&[lowest, skip_to, highest]) if highest.abs_diff(lowest) <= CHECKPOINT_SPAN_MAX => {
            Checkpoint::new(lowest, skip_to, highest)
        }
        _ => None,
    };
    let invalid = || {
        format!(
            "invalid header Mq-Checkpoint: expected `new`, or LOWEST-SKIP-HIGHEST at most {CHECKPOINT_SPAN_MAX} apart"
        )
    };
    checkpoint.map(Some).ok_or_else(|| Problem::malformed(invalid()))
}

/// Adds the next messages to a batch, and returns the permit for their memory.
async fn fetch(
    device: &Device,
    window: BatchWindow,
    wait: Duration,
    writer: &mut Writer,
) -> Result<Option<MemoryPermit>, Problem> {
    if window.messages == 0 {
        return Ok(None);
    }
    let poll = MessagePoll { wait, batch: Some(window), ..MessagePoll::default() };
    let Reply::Messages(deliveries) = device.call(Call::Next(poll)).await? else {
        return Err(unavailable().into());
    };
    let Some(first) = deliveries.first() else { return Ok(None) };
    // The window is too small for a download and another message.
    if first.is_download {
        add_download(device, first, writer).await?;
        return Ok(None);
    }
    if first.source.head.deliveries >= BLOCKING_DELIVERIES {
        device.notify(SessionCommand::Blocked { device: device.id.name(), uid: first.source.head.uid }).await;
    }

    let (labels, sources): (Vec<_>, Vec<_>) =
        deliveries.into_iter().map(|Delivery { packet, source, .. }| ((packet, source.head), source)).unzip();
    let (messages, permit) = device.link.read_whole(sources).await?;
    for ((packet, head), message) in labels.iter().zip(&messages) {
        let payload = device.link.form.payload(message);
        device.link.report_unconverted_text(head, message, payload.is_text).await;
        writer.add("message", &whole_headers(&packet.to_string(), head, message, &payload), &payload.data);
    }
    Ok(permit)
}

/// Refers the device to `/messages/next`. A first delivery is taken back, so that it can still be cancelled while it is incomplete.
async fn add_download(device: &Device, delivery: &Delivery, writer: &mut Writer) -> Result<(), Refusal> {
    let head = delivery.source.head;
    if !head.resent {
        device
            .call(Call::Apply(vec![SessionAction::Return { uid: head.uid, packet: delivery.packet }]))
            .await?;
    }
    writer.add("download", &HeaderMap::new(), &[]);
    Ok(())
}

fn batch_response(writer: Writer, permit: Option<MemoryPermit>, may_compress: bool) -> Response {
    if writer.is_empty() {
        return StatusCode::NO_CONTENT.into_response();
    }
    let plain = writer.finish();
    let compressed = may_compress.then(|| batch::compress(&plain)).flatten();
    let coding = compressed.is_some().then_some([(header::CONTENT_ENCODING, "gzip")]);
    let data = Bytes::from_owner(DataWithPermits(compressed.unwrap_or(plain).into(), permit));
    ([(header::CONTENT_TYPE, batch::MEDIA_TYPE)], coding, Body::from(data)).into_response()
}

/// An exchange that only waits for messages.
struct LongPoll {
    device: Device,
    window: BatchWindow,
    deadline: Instant,
}

impl LongPoll {
    async fn respond(self, may_compress: bool) -> Result<Response, Problem> {
        if self.window.messages == 0 {
            return Err(Problem::malformed("the exchange has no item and asks for no message"));
        }
        if let Some((writer, permit)) = self.wait_once().await? {
            return Ok(batch_response(writer, permit, may_compress));
        }
        let headers = [("content-type", batch::MEDIA_TYPE), ("x-accel-buffering", "no")];
        let first = Box::pin(std::future::ready((Bytes::from_static(b"\n"), Some(self))));
        Ok((headers, Body::new(WaitingBody(Some(first)))).into_response())
    }

    /// Waits for as long as the connection may be silent. Returns `None` if the poll goes on.
    async fn wait_once(&self) -> Result<Option<(Writer, Option<MemoryPermit>)>, Problem> {
        let silence =
            Duration::from_millis(self.device.sessions.server.limits.wait_ms_max.into()).min(SILENCE_MAX);
        let began = clock::instant();
        let remaining = self.deadline.saturating_duration_since(began);
        let mut writer = Writer::default();
        let permit = fetch(&self.device, self.window, remaining.min(silence), &mut writer).await?;
        // A newer poll ends this one early.
        let goes_on = writer.is_empty()
            && !silence.is_zero()
            && silence < remaining
            && clock::instant() >= began + silence;
        Ok((!goes_on).then_some((writer, permit)))
    }

    /// Returns an empty line, or the batch. After an error that is empty, and the device's next poll gets the error.
    async fn next_part(self) -> (Bytes, Option<Self>) {
        match self.wait_once().await.unwrap_or_else(|_| Some(Default::default())) {
            None => (Bytes::from_static(b"\n"), Some(self)),
            Some((writer, permit)) => {
                (Bytes::from_owner(DataWithPermits(writer.finish().into(), permit)), None)
            }
        }
    }
}

type NextPart = Pin<Box<dyn Future<Output = (Bytes, Option<LongPoll>)> + Send>>;

/// The body of a poll that outlasts [`SILENCE_MAX`].
struct WaitingBody(Option<NextPart>);

impl HttpBody for WaitingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(next) = &mut self.0 else { return Poll::Ready(None) };
        let (data, poll) = ready!(next.as_mut().poll(cx));
        self.0 = poll.map(|poll| Box::pin(poll.next_part()) as NextPart);
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}
