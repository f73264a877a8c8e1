//! An HTTP device that follows the guide's procedure for exactly-once delivery, with one connection for each
//! direction.

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use mq_wire::{CorrelId, Reason};
use mqe::device_end::DeviceRecord;
use mqe::result::is_result_queue;
use mqe::{Incarnation, SessionId, Uid};
use mqe_device::{DeviceError, ErrorCode};
use tokio::task::JoinSet;

use super::{ConnectionResult, Endpoint, OutgoingPut, add, build_message};

const READ_BYTES: usize = 2048;

/// Polls for messages. Each uid is stored with its message, and removed only after the response to its
/// DELETE.
pub(super) async fn receive(endpoint: &Endpoint) -> ConnectionResult {
    let (mut connection, mut session) = (Connection::open(endpoint).await?, None);
    loop {
        while let Some(uid) = endpoint.read(|state| state.noted.first().copied()).await {
            connection.request(Method::DELETE, &format!("messages/{uid}"), &[], Bytes::new()).await?;
            endpoint.record(DeviceRecord::Forgotten(vec![uid])).await?;
            add(&endpoint.options.counts.confirmed, 1);
        }
        endpoint.update_settled().await;
        // The first poll does not wait, so that the device quickly detects that it is connected.
        let wait = if session.is_some() { endpoint.options.get_wait.as_secs().max(1) } else { 0 };
        let response =
            connection.request(Method::GET, &format!("messages/next?wait={wait}"), &[], Bytes::new()).await?;
        endpoint.status.send_if_modified(|status| {
            response.status() != StatusCode::NO_CONTENT && std::mem::take(&mut status.settled)
        });
        session.get_or_insert_with(|| endpoint.session());
        if response.status() == StatusCode::NO_CONTENT {
            endpoint.status.send_modify(|status| status.empty += 1);
            continue;
        }
        let uid = header(&response, "mq-uid").and_then(Uid::from_text).context("a message has no Mq-Uid")?;
        let queue = header(&response, "mq-queue").context("a message has no Mq-Queue")?;
        let correl_id = header(&response, "mq-correlation-id").and_then(CorrelId::from_hex);
        let mut properties: Vec<_> =
            serde_urlencoded::from_str(header(&response, "mq-properties").unwrap_or_default())?;
        properties
            .extend(header(&response, "mq-message-id").map(|id| ("mq-message-id".to_owned(), id.to_owned())));
        let message = build_message(
            queue,
            header(&response, "mq-reply-to"),
            correl_id,
            properties,
            Bytes::copy_from_slice(response.body()),
        )?;
        // The response shares the connection's read buffer, which can then be reused.
        drop(response);
        Box::pin(endpoint.store_and_deliver(uid, message)).await?;
    }
}

/// Sends the outbox in order, each put with its sequence number.
pub(super) async fn send(endpoint: &Endpoint) -> ConnectionResult {
    let first = async || {
        endpoint
            .read(|state| state.outbox.first_key_value().map(|(sequence, put)| (*sequence, put.clone())))
            .await
    };
    loop {
        while first().await.is_none() {
            endpoint.outbox_notify.notified().await;
        }
        let mut connection = Connection::open(endpoint).await?;
        let mut incarnation = endpoint.read(|state| state.incarnation).await;
        if incarnation.0 == 0 {
            let response = connection.request(Method::POST, "incarnations", &[], Bytes::new()).await?;
            incarnation =
                Incarnation(header(&response, "mq-incarnation").context("no Mq-Incarnation")?.parse()?);
            endpoint.record(DeviceRecord::Resuming { incarnation, session: SessionId(0) }).await?;
        }
        while let Some((sequence, put)) = first().await {
            let OutgoingPut { address, correl_id, properties, is_text, payload } = OutgoingPut::new(&put)?;
            let headers = [
                ("content-type", if is_text { "text/plain" } else { "application/octet-stream" }.to_owned()),
                ("mq-properties", serde_urlencoded::to_string(properties)?),
                ("mq-incarnation", incarnation.to_string()),
                ("mq-sequence", sequence.to_string()),
                ("mq-correlation-id", hex::encode(correl_id.0)),
            ];
            let path = match is_result_queue(&put.queue) {
                true => format!("results/{}", hex::encode(correl_id.0)),
                false => format!("queues/{}", address.replace('%', "%25")),
            };
            let response = connection.request(Method::POST, &path, &headers, payload).await?;
            let refusal = (!response.status().is_success()).then(|| {
                let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
                Reason(problem["reason"].as_i64().unwrap_or(0) as i32)
            });
            endpoint.record_put_outcome(sequence, refusal).await?;
        }
        endpoint.update_settled().await;
    }
}

struct Connection<'a> {
    endpoint: &'a Endpoint,
    sender: SendRequest<Full<Bytes>>,
    /// The connection's task. Dropping it closes the socket.
    _task: JoinSet<hyper::Result<()>>,
}

impl<'a> Connection<'a> {
    async fn open(endpoint: &'a Endpoint) -> anyhow::Result<Self> {
        let socket = TokioIo::new(endpoint.dial().await?);
        let (sender, connection) =
            Box::pin(http1::Builder::new().read_buf_exact_size(Some(READ_BYTES)).handshake(socket)).await?;
        Ok(Self { endpoint, sender, _task: JoinSet::from_iter([connection]) })
    }

    /// Sends a request. Returns the response if it is a success or MQ's refusal of a put, and an error
    /// otherwise.
    async fn request(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, String)],
        body: Bytes,
    ) -> anyhow::Result<Response<Bytes>> {
        let Endpoint { id, options, .. } = self.endpoint;
        let uri = format!("/v1/devices/{}/{path}", id.as_str().replace('%', "%25"));
        let mut request = Request::builder().method(method).uri(uri).header("host", "gateway");
        if !options.token.is_empty() {
            request = request.header("authorization", [b"Bearer ", &options.token[..]].concat());
        }
        let request = headers
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .fold(request, |request, (name, value)| request.header(*name, value));
        let wait = if path.starts_with("messages/next") { options.get_wait } else { Duration::ZERO };
        let exchange = async {
            self.sender.ready().await?;
            let (head, body) = self.sender.send_request(request.body(Full::new(body))?).await?.into_parts();
            anyhow::Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
        };
        let response = self.endpoint.with_timeout(wait, exchange).await??;
        if response.status().is_success() {
            return Ok(response);
        }
        let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let text = problem["error"].as_str().unwrap_or_default().to_owned();
        let code = match response.status() {
            _ if problem.get("reason").is_some() => return Ok(response),
            StatusCode::NOT_FOUND | StatusCode::CONFLICT if path.starts_with("results/") => {
                return Ok(response);
            }
            StatusCode::UNAUTHORIZED => ErrorCode::NOT_AUTHENTICATED,
            StatusCode::FORBIDDEN => ErrorCode::UNKNOWN_DEVICE,
            status => bail!("{status}: {text}"),
        };
        Err(DeviceError::Refused { code, text }.into())
    }
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}
