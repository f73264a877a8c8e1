//! An HTTP device that follows the guide's procedure for exactly-once delivery, with one connection for each
//! direction.

use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use mq_client::Transport;
use mq_wire::{CorrelId, Reason};
use mqe::device_end::DeviceRecord;
use mqe::result::is_result_queue;
use mqe::{Incarnation, SessionId, Uid};
use mqe_device::{DeviceError, ErrorCode};
use tokio::task::JoinSet;

use super::download::{self, resume_headers};
use super::{ConnectionResult, Endpoint, OutgoingPut, add, build_message};

const READ_BYTES: usize = 2048;

/// Polls for messages. Each uid is stored with its message, and removed only after the response to its
/// DELETE.
pub(super) async fn receive(endpoint: &Endpoint) -> ConnectionResult {
    let (mut connection, mut session) = (Connection::open(endpoint).await?, None);
    loop {
        while let Some(uid) = endpoint.read(|state| state.noted.first().copied()).await {
            connection.confirm(uid).await?;
        }
        endpoint.update_settled().await;
        // The first poll does not wait, so that the device quickly detects that it is connected.
        let wait = if session.is_some() { endpoint.options.get_wait.as_secs().max(1) } else { 0 };
        let path = format!("messages/next?wait={wait}");
        let response = connection.begin(Method::GET, &path, &resume_headers(endpoint), Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(connection.failure(response).await);
        }
        endpoint.status.send_if_modified(|status| {
            response.status() != StatusCode::NO_CONTENT && std::mem::take(&mut status.settled)
        });
        session.get_or_insert_with(|| endpoint.session());
        if response.status() == StatusCode::NO_CONTENT {
            endpoint.disk.memory().partial = None;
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
        let mut message =
            build_message(queue, header(&response, "mq-reply-to"), correl_id, properties, Bytes::new())?;
        if let Some(sha256) = header(&response, "mq-sha256").map(str::to_owned) {
            Box::pin(download::receive(&mut connection, response, &sha256, uid, message)).await?;
        } else {
            // The response shares the connection's read buffer, which can be reused after this copy.
            message.payload = Bytes::copy_from_slice(connection.collect(response).await?.body());
            Box::pin(endpoint.store_and_deliver(uid, message)).await?;
        }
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
            let refusal = (!response.status().is_success())
                .then(|| Reason(problem(&response)["reason"].as_i64().unwrap_or(0) as i32));
            endpoint.record_put_outcome(sequence, refusal).await?;
        }
        endpoint.update_settled().await;
    }
}

pub(super) struct Connection<'a> {
    pub(super) endpoint: &'a Endpoint,
    sender: SendRequest<Full<Bytes>>,
    host: String,
    /// The start of each request's path, which identifies the device.
    base_path: String,
    /// The connection's task. Dropping it closes the socket.
    _task: JoinSet<hyper::Result<()>>,
}

impl<'a> Connection<'a> {
    async fn open(endpoint: &'a Endpoint) -> anyhow::Result<Self> {
        let base_path = format!("/v1/devices/{}", endpoint.id.as_str().replace('%', "%25"));
        Self::over(endpoint, endpoint.dial().await?, "gateway".to_owned(), base_path).await
    }

    pub(super) async fn over(
        endpoint: &'a Endpoint,
        socket: Box<dyn Transport>,
        host: String,
        base_path: String,
    ) -> anyhow::Result<Self> {
        let mut builder = http1::Builder::new();
        builder.read_buf_exact_size(Some(READ_BYTES));
        let (sender, connection) = Box::pin(builder.handshake(TokioIo::new(socket))).await?;
        Ok(Self { endpoint, sender, host, base_path, _task: JoinSet::from_iter([connection]) })
    }

    /// Confirms a stored message, and then removes its uid from the store.
    pub(super) async fn confirm(&mut self, uid: Uid) -> anyhow::Result<()> {
        self.request(Method::DELETE, &format!("messages/{uid}"), &[], Bytes::new()).await?;
        self.endpoint.record(DeviceRecord::Forgotten(vec![uid])).await?;
        add(&self.endpoint.options.counts.confirmed, 1);
        Ok(())
    }

    /// Sends a request. Returns the response if it is a success or MQ's refusal of a put, and an error
    /// otherwise.
    pub(super) async fn request(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, String)],
        body: Bytes,
    ) -> anyhow::Result<Response<Bytes>> {
        let response = self.begin(method, path, headers, body).await?;
        let response = self.collect(response).await?;
        let is_decided = match response.status() {
            status if status.is_success() => true,
            StatusCode::NOT_FOUND | StatusCode::CONFLICT if path.starts_with("results/") => true,
            _ => problem(&response).get("reason").is_some(),
        };
        if is_decided { Ok(response) } else { Err(to_error(&response)) }
    }

    /// Sends a request, and returns the response without reading its body.
    pub(super) async fn begin(
        &mut self,
        method: Method,
        path: &str,
        headers: &[(&str, String)],
        body: Bytes,
    ) -> anyhow::Result<Response<Incoming>> {
        let options = &self.endpoint.options;
        let uri = format!("{}/{path}", self.base_path);
        let mut request = Request::builder().method(method).uri(uri).header("host", &self.host);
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
            anyhow::Ok(self.sender.send_request(request.body(Full::new(body))?).await?)
        };
        self.endpoint.with_timeout(wait, exchange).await?
    }

    /// Returns the error that an unexpected response stands for.
    pub(super) async fn failure(&mut self, response: Response<Incoming>) -> anyhow::Error {
        self.collect(response).await.map_or_else(|error| error, |response| to_error(&response))
    }

    async fn collect(&mut self, response: Response<Incoming>) -> anyhow::Result<Response<Bytes>> {
        let (head, body) = response.into_parts();
        let body = self.endpoint.with_timeout(Duration::ZERO, body.collect()).await??;
        Ok(Response::from_parts(head, body.to_bytes()))
    }
}

pub(super) fn header<'a, T>(response: &'a Response<T>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

fn problem(response: &Response<Bytes>) -> serde_json::Value {
    serde_json::from_slice(response.body()).unwrap_or_default()
}

fn to_error(response: &Response<Bytes>) -> anyhow::Error {
    let text = problem(response)["error"].as_str().unwrap_or_default().to_owned();
    let code = match response.status() {
        StatusCode::UNAUTHORIZED => ErrorCode::NOT_AUTHENTICATED,
        StatusCode::FORBIDDEN => ErrorCode::UNKNOWN_DEVICE,
        status => return anyhow!("{status}: {text}"),
    };
    DeviceError::Refused { code, text }.into()
}
