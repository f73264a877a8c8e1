//! The routes that send a message to an HTTP device, whole or as a download (large-messages.md#http).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use mq_wire::QName;
use mqe::frame::MessageHead;
use mqe::{DeviceId, DeviceMessage, Uid};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::Connection;
use super::failures::{Attempt, Extent, Verdict};
use super::headers::TRACE_CONTEXT;
use super::problem::Problem;
use super::proxies::fit_headers;
use super::range::{BodyRequest, Selection};
use super::routes::Device;
use super::session::{Call, Delivery, MessagePoll, REQUESTS_MAX, Reply, too_many_requests, unavailable};
use crate::core::{DownloadSource, MemoryPermit};
use crate::device::download::{Chunk, Download, DownloadError, Opened};
use crate::device::metadata::Metadata;
use crate::device::text::DevicePayload;

/// The length above which the tag of a whole message has its digest, so that the client can resume it. Firmware that only receives
/// short messages may have no space for such a tag.
const RESUMABLE_BYTES: usize = 16 << 10;
/// The longest body that a device must fetch again so that its failures count.
const REPEATED_BYTES_MAX: u32 = 4 << 20;

/// Returns the path of a message's body.
pub(in crate::device) fn body_path(device: DeviceId, uid: Uid) -> String {
    format!("/v1/devices/{}/messages/{uid}/body", device.as_str().replace('%', "%25"))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NextQuery {
    #[serde(default)]
    wait: u32,
    overtake: Option<String>,
}

pub(super) async fn next(
    device: Device,
    Extension(connection): Extension<Connection>,
    query: Result<Query<NextQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let Query(NextQuery { wait, overtake }) = query?;
    let wait_ms = wait.saturating_mul(1_000).min(device.sessions.server.limits.wait_ms_max);
    let overtaken = overtake.as_deref().map(parse_uid).transpose()?;
    let request = BodyRequest::parse(&headers)?;
    check_concurrency(&device)?;
    let name = device.id.name();
    // Such a request must not start a delivery. After a restart, that would look like one that the client has begun.
    if request.needs_earlier_delivery() {
        let core = device.sessions.server.core.connection();
        if !core.query(move |core| core.has_unsettled(&name)).await.map_err(|_| unavailable())? {
            return Err(other_body());
        }
    }

    // A new request on a connection proves that the client has read the previous response.
    let mut unsettled = connection
        .replace_redelivered(None)
        .filter(|sent| sent.on_read(&device.sessions.server))
        .filter(|sent| sent.device == name && Some(sent.uid) != overtaken && !sent.is_resumed_by(&request))
        .map(|sent| sent.uid);
    loop {
        let poll = MessagePoll {
            wait: Duration::from_millis(wait_ms.into()),
            unsettled: unsettled.take(),
            overtaken,
            has_range: !request.is_plain(),
            batch: None,
        };
        let Reply::Messages(mut deliveries) = device.call(Call::Next(poll)).await? else {
            return Err(unavailable().into());
        };
        let Some(Delivery { packet, source, whole, .. }) = deliveries.pop() else {
            return if request.needs_message() {
                Err(other_body())
            } else {
                Ok(StatusCode::NO_CONTENT.into_response())
            };
        };
        let head = source.head;
        let attempt = Attempt::begin(&device, head).await?;
        // An overtaking poll never names a kept body.
        let tracks_body = overtaken.is_none() && attempt.tracks_body(&headers);
        let (response, extent, length) = match whole {
            Some((message, permits)) if request.is_plain() => {
                let payload = device.link.form.payload(&message);
                device.link.report_unconverted_text(&head, &message, payload.is_text).await;
                let length = payload.data.len() as u32;
                let is_kept = tracks_body && length > 0 && attempt.offers_short_body();
                let digest = is_kept.then(|| [("mq-sha256", hex::encode(Sha256::digest(&payload.data)))]);
                let response = whole_response(packet, &head, &message, payload, permits);
                ((digest, response).into_response(), Extent::Whole, length)
            }
            whole => {
                drop(whole);
                match Streamer::new(&device, &connection, &request)
                    .deliver(packet, source, tracks_body.then_some(&attempt))
                    .await
                {
                    Err(gone @ DownloadError::Gone(_)) if request.needs_message() => return Err(gone.into()),
                    // The message has been withdrawn, so the one after it is next.
                    Err(DownloadError::Gone(_)) => continue,
                    outcome => outcome?,
                }
            }
        };

        if let Verdict::Send(response, sent) = attempt.finish(&headers, response, extent, length).await? {
            connection.replace_redelivered(sent);
            return Ok(response);
        }
    }
}

/// Returns the body of a message that the device has been sent, in any protocol.
pub(super) async fn body(
    device: Device,
    Extension(connection): Extension<Connection>,
    method: Method,
    query: Result<Query<NoQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    query?;
    let mut request = BodyRequest::parse(&headers)?;
    if method == Method::HEAD {
        request = request.without_range();
    }
    connection.replace_redelivered(None);
    let (head, packet, mut opened) = open_unsettled(&device).await?;
    let tag = entity_tag(packet, opened.download.payload().summary().sha256);
    let selection = request.select(opened.download.length(), &tag);
    match selection.range(opened.download.length()) {
        Some(range) if method == Method::HEAD => opened.download.repeat(range.end),
        Some(range) => opened.download.request(range).await?,
        None => {}
    }
    let mut response = Streamer::new(&device, &connection, &request).respond(&head, opened, &tag, selection);
    fit_headers(&headers, response.headers_mut());
    Ok(response)
}

/// Returns the properties of such a message as a body.
pub(super) async fn properties(
    device: Device,
    query: Result<Query<NoQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    query?;
    let (head, _, Opened { message, mut download, .. }) = open_unsettled(&device).await?;
    let metadata = Metadata::describe(&message, &head, download.payload().is_text());
    let encoded = serde_urlencoded::to_string(&metadata.properties).unwrap_or_default();
    download.charge(encoded.len()).await;
    let content_type = [(header::CONTENT_TYPE, "application/x-www-form-urlencoded")];
    Ok((content_type, [("mq-uid", head.uid.to_string())], encoded).into_response())
}

/// Opens the message in a request's path, and returns it with the packet id of its delivery.
async fn open_unsettled(device: &Device) -> Result<(MessageHead, u16, Opened), Problem> {
    check_concurrency(device)?;
    let (source, packet) = device.link.find(parse_uid(&device.uid_or_queue)?).await?;
    Ok((source.head, packet, device.link.clone().open(source, device.link.form).await?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoQuery {}

pub(super) fn parse_uid(text: &str) -> Result<Uid, Problem> {
    Uid::from_text(text).ok_or_else(|| Problem::malformed("expected the Mq-Uid of a message"))
}

/// Returns a tag whose packet id identifies the delivery in a release, and whose digest identifies the body in a resumption.
fn entity_tag(packet: u16, digest: impl AsRef<[u8]>) -> String {
    format!("{packet}-{}", hex::encode(digest))
}

fn other_body() -> Problem {
    let text = "the request is for a message that is gone, or that was not sent that far; discard what you have, and start again";
    Problem::new(StatusCode::PRECONDITION_FAILED, text)
}

/// Limits a device's requests and downloads together, because each download holds a file and a chunk.
fn check_concurrency(device: &Device) -> Result<(), Problem> {
    if device.link.count() > 2 * REQUESTS_MAX { Err(too_many_requests().into()) } else { Ok(()) }
}

/// Responds to one request with a download.
struct Streamer<'a> {
    device: &'a Device,
    connection: &'a Connection,
    request: &'a BodyRequest,
}

impl<'a> Streamer<'a> {
    fn new(device: &'a Device, connection: &'a Connection, request: &'a BodyRequest) -> Self {
        Self { device, connection, request }
    }

    /// Returns the response for a delivery, how much of the payload it has, and the payload's length.
    async fn deliver(
        &self,
        packet: u16,
        source: DownloadSource,
        tracked: Option<&Attempt<'_>>,
    ) -> Result<(Response, Extent, u32), DownloadError> {
        let head = source.head;
        let mut opened = self.device.link.clone().open(source, self.device.link.form).await?;
        let download = &mut opened.download;
        let length = download.length();
        download.announce(!head.resent).await?;
        self.device.link.report_unconverted_text(&head, &opened.message, download.payload().is_text()).await;
        download.charge(opened.envelope.len()).await;
        let tag = entity_tag(packet, download.payload().summary().sha256);
        if let Some(offset) = self.request.unconditional_resumption()
            && download.is_beyond_sent(offset).await?
        {
            return Ok((other_body().into_response(), Extent::Partial, length));
        }
        let tracked = if length <= REPEATED_BYTES_MAX { tracked } else { None };
        let has_whole_body = self.request.has_whole_body(length, &tag);
        // This must precede the range's request, after which the download is under way and no failure counts.
        if has_whole_body
            && let Some(attempt) = tracked
            && attempt.on_kept_body().await
        {
            return Ok((other_body().into_response(), Extent::Partial, length));
        }
        let selection = self.request.select(length, &tag);
        match &selection {
            // A device that has stored a message may still poll for it, but it does not resume it.
            Selection::Part(range) if range.start > 0 => download.request(range.clone()).await?,
            Selection::Part(range) => download.repeat(range.end),
            Selection::Whole => download.repeat(length),
            Selection::Unsatisfiable | Selection::SeveralRanges | Selection::OtherBody => {}
        }
        let extent = match selection.range(length) {
            _ if has_whole_body || selection == Selection::Unsatisfiable => Extent::Repeat,
            Some(range) if range == (0..length) => Extent::Whole,
            Some(range) if range.end == length => Extent::Rest,
            _ => Extent::Partial,
        };
        if extent == Extent::Whole
            && let Some(attempt) = tracked
        {
            attempt.on_download_begun();
        }
        Ok((self.respond(&head, opened, &tag, selection), extent, length))
    }

    fn respond(&self, head: &MessageHead, opened: Opened, tag: &str, selection: Selection) -> Response {
        let Opened { message, download, .. } = opened;
        let summary = download.payload().summary();
        let length = summary.length;
        let metadata = Metadata::describe(&message, head, download.payload().is_text());
        let mut headers = message_headers(message.queue, metadata, tag);
        let content_range = match &selection {
            Selection::Whole => None,
            Selection::Part(range) => Some(format!("bytes {}-{}/{length}", range.start, range.end - 1)),
            Selection::Unsatisfiable | Selection::SeveralRanges => Some(format!("bytes */{length}")),
            Selection::OtherBody => return other_body().into_response(),
        };
        headers.extend(valid_headers(content_range.map(|range| ("content-range", range)).into_iter()));
        let identity = [("accept-ranges", "bytes".to_owned()), ("mq-sha256", hex::encode(summary.sha256))];
        headers.extend(valid_headers(identity.into_iter()));
        let status = match selection {
            Selection::Whole => StatusCode::OK,
            Selection::Part(_) => StatusCode::PARTIAL_CONTENT,
            _ => {
                headers.remove(header::CONTENT_TYPE);
                let text = if selection == Selection::SeveralRanges {
                    "a request may have only one range".to_owned()
                } else {
                    format!("the range starts after the body's {length} bytes")
                };
                return (headers, Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, text)).into_response();
            }
        };

        let about_content = [
            ("content-location", body_path(self.device.id, head.uid)),
            ("repr-digest", format!("sha-256=:{}:", BASE64_STANDARD.encode(summary.sha256))),
            // nginx would otherwise take the whole body at once, which hides the progress and defeats a cancellation.
            ("x-accel-buffering", "no".to_owned()),
        ];
        headers.extend(valid_headers(about_content.into_iter()));
        self.connection.unsent.request();
        (status, headers, Body::new(DownloadBody::new(download))).into_response()
    }
}

/// Data that holds its memory permits until it has been written.
pub(super) struct DataWithPermits<P>(pub(super) Bytes, pub(super) P);

impl<P> AsRef<[u8]> for DataWithPermits<P> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

type NextChunk = Pin<Box<dyn Future<Output = (Download, Result<Chunk, DownloadError>)> + Send>>;

/// The current range of a download. An error closes the connection, so that the client sees an incomplete response.
struct DownloadBody {
    remaining: u32,
    next: Option<NextChunk>,
}

impl DownloadBody {
    fn new(mut download: Download) -> Self {
        let remaining = download.remaining();
        let next = async move {
            let chunk = download.next_chunk().await;
            (download, chunk)
        };
        Self { remaining, next: (remaining > 0).then(|| Box::pin(next) as NextChunk) }
    }
}

impl hyper::body::Body for DownloadBody {
    type Data = Bytes;
    type Error = DownloadError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, DownloadError>>> {
        let Some(next) = &mut self.next else { return Poll::Ready(None) };
        let (download, chunk) = ready!(next.as_mut().poll(cx));
        *self = Self::new(download);
        self.next.take_if(|_| chunk.is_err());
        Poll::Ready(Some(
            chunk.map(|chunk| Frame::data(Bytes::from_owner(DataWithPermits(chunk.data, chunk.permit)))),
        ))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining.into())
    }
}

fn whole_response(
    packet: u16,
    head: &MessageHead,
    message: &DeviceMessage,
    payload: DevicePayload,
    permits: Vec<MemoryPermit>,
) -> Response {
    let is_resumable = payload.data.len() > RESUMABLE_BYTES;
    let tag =
        if is_resumable { entity_tag(packet, Sha256::digest(&payload.data)) } else { packet.to_string() };
    let headers = whole_headers(&tag, head, message, &payload);
    (headers, Body::from(Bytes::from_owner(DataWithPermits(payload.data, permits)))).into_response()
}

pub(super) fn whole_headers(
    tag: &str,
    head: &MessageHead,
    message: &DeviceMessage,
    payload: &DevicePayload,
) -> HeaderMap {
    message_headers(message.queue, Metadata::describe(message, head, payload.is_text), tag)
}

fn message_headers(queue: QName, metadata: Metadata<&'static str>, tag: &str) -> HeaderMap {
    let content_type = match metadata.content_type {
        Some(declared) => declared,
        None if metadata.is_text => "text/plain; charset=utf-8".to_owned(),
        None => "application/octet-stream".to_owned(),
    };
    let properties = serde_urlencoded::to_string(&metadata.properties).ok();
    let standard_headers = [
        ("content-type", Some(content_type)),
        ("etag", Some(format!("\"{tag}\""))),
        ("mq-queue", Some(queue.to_string())),
        ("mq-expiry", metadata.expiry_s.map(|seconds| seconds.to_string())),
        ("mq-reply-to", metadata.reply_to.map(|address| address.to_string())),
        ("mq-correlation-id", metadata.correl_id.map(|id| hex::encode(id.0))),
        ("mq-properties", properties.filter(|text| !text.is_empty())),
    ];
    let standard_headers = standard_headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let trace_headers = TRACE_CONTEXT.into_iter().filter_map(|header| {
        metadata.properties.iter().find(|(name, _)| name == header).map(|(_, value)| (header, value.clone()))
    });
    valid_headers(standard_headers.chain(metadata.fields).chain(trace_headers))
}

/// Skips values that are invalid in a header, because an application can write anything into a descriptor.
fn valid_headers(all: impl Iterator<Item = (&'static str, String)>) -> HeaderMap {
    all.filter_map(|(name, value)| Some((HeaderName::from_static(name), HeaderValue::try_from(value).ok()?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use mq_wire::{Ccsid, Chars, MsgId, MsgType};
    use mqe::fields::Value;

    use super::*;
    use crate::device::text::PayloadForm;

    #[tokio::test]
    async fn response_has_all_metadata() {
        let uid = Uid { store: mqe::StoreIdentity([0x0B; 16]), id: store::Id::from_u64(7) };
        let head = MessageHead { uid, deliveries: 1, resent: false, remaining_ms: Some(1_500) };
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
            let (parts, found) =
                whole_response(5, &head, &message, PayloadForm::Converted.payload(&message), Vec::new())
                    .into_parts();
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
