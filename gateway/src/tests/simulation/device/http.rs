//! A device that follows the HTTP guide's rules for exactly-once delivery.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use mqe::frame::download::PayloadSummary;
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::{Device, IncomingMessage, Link, REJECTED, destination_queue};
use crate::tests::simulation::application::PROPERTY;
use crate::tests::simulation::context::{chance, random_duration};
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::Event;
use crate::tests::simulation::host::HTTP_PORT;
use crate::tests::simulation::scenario::{DOWNLOAD_BYTES, PASSWORD};
use crate::tests::simulation::workload::{Defect, Message, Reaction};

/// The time without input after which a request fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct State {
    last_stored_uid: Option<String>,
    /// The uids of the long messages that an MQTT device has stored, and all those of a device with batches.
    stored_uids: BTreeSet<String>,
    incarnation: Option<String>,
    /// The uid of the last message that was passed to the firmware.
    attempted_uid: String,
    attempted_body: Bytes,
}

impl State {
    pub(super) fn has_stored(&self, uid: &str) -> bool {
        self.last_stored_uid.as_deref() == Some(uid) || self.stored_uids.contains(uid)
    }
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: Bytes,
}

impl Response {
    pub(super) fn expect(self, statuses: &[u16]) -> io::Result<Self> {
        if statuses.contains(&self.status) { Ok(self) } else { Err(io::Error::other(format!("{self:?}"))) }
    }
}

/// The notices that an MQTT device has yet to follow. A crash loses them.
#[derive(Debug, Default)]
pub(super) struct Notices {
    waiting: RefCell<VecDeque<(String, PayloadSummary)>>,
    added: Notify,
}

impl Notices {
    pub(super) fn add(&self, notice: &[u8]) {
        let fields = &serde_json::from_slice::<serde_json::Value>(notice).unwrap()["mqe_download"];
        let payload = summary(fields["length"].as_u64().unwrap() as u32, fields["sha256"].as_str().unwrap());
        self.waiting.borrow_mut().push_front((fields["uid"].as_str().unwrap().to_owned(), payload));
        self.added.notify_one();
    }
}

fn summary(length: u32, sha256: &str) -> PayloadSummary {
    PayloadSummary::new(length, hex::decode(sha256).unwrap().try_into().unwrap())
}

pub(super) async fn receive(device: &Device) -> io::Result<()> {
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    if device.has_crashed.take() && device.is_behind_proxy() {
        show_crash(device, link).await?;
    }
    loop {
        receive_one(device, link).await?;
    }
}

pub(super) async fn receive_one(device: &Device, link: &mut Link) -> io::Result<()> {
    let uses_ranges = device.run.scenario.downloads(device.index);
    let mut headers =
        if uses_ranges { format!("Range: bytes=0-{}\r\n", DOWNLOAD_BYTES - 1) } else { String::new() };
    if device.run.scenario.has_released_library(device.index) {
        headers.push_str("Accept-Encoding: identity\r\n");
    }
    let response = request(device, link, "GET", "messages/next?wait=5", &headers, b"").await?;
    let response = response.expect(&[200, 204, 206])?;
    let Some(uid) = response.headers.get("mq-uid").cloned() else { return Ok(()) };
    let length = response.headers.get("content-range").map(|range| range.split_once('/').unwrap().1);
    match length.map(|length| length.parse().unwrap()).filter(|length| *length > DOWNLOAD_BYTES) {
        Some(length) => download(device, link, &uid, summary(length, &response.headers["mq-sha256"])).await,
        None => decide(device, &uid, Some(response))?.send(device, link).await,
    }
}

/// Gives the gateway the evidence of a crash that a proxy hides.
async fn show_crash(device: &Device, link: &mut Link) -> io::Result<()> {
    if device.run.scenario.has_released_library(device.index) {
        let body = device.http.borrow().attempted_body.clone();
        let digest = hex::encode(Sha256::digest(&body));
        let last_byte = format!("Range: bytes={}-\r\nIf-Range: \"{digest}\"\r\n", body.len() - 1);
        request(device, link, "GET", "messages/next", &last_byte, b"")
            .await?
            .expect(&[200, 204, 206, 412])?;
    } else {
        report_crash(device, link).await?;
    }
    Ok(())
}

pub(super) async fn report_crash(device: &Device, link: &mut Link) -> io::Result<()> {
    let path = format!("messages/{}/failed", device.http.borrow().attempted_uid);
    request(device, link, "POST", &path, "", b"").await?.expect(&[204]).map(drop)
}

pub(super) async fn follow_notices(device: &Device, notices: &Notices) -> io::Result<()> {
    loop {
        let Some((uid, payload)) = notices.waiting.borrow().front().cloned() else {
            notices.added.notified().await;
            continue;
        };
        let count = || notices.waiting.borrow().iter().filter(|(other, _)| *other == uid).count();
        let followed = count();
        download(device, &mut Link::connect(device, HTTP_PORT).await?, &uid, payload).await?;
        // A notice that has arrived meanwhile may be for a new delivery, after a release.
        let is_repeated = count() > followed;
        notices.waiting.borrow_mut().retain(|(other, _)| *other != uid);
        notices.waiting.borrow_mut().extend(is_repeated.then_some((uid, payload)));
    }
}

/// Fetches the rest of a body in ranges, and settles its message.
async fn download(device: &Device, link: &mut Link, uid: &str, payload: PayloadSummary) -> io::Result<()> {
    let mut offset = device.resume_offset(payload);
    let mut whole = None;
    while whole.is_none() && !device.http.borrow().has_stored(uid) {
        let last = offset + DOWNLOAD_BYTES.max(payload.length / 20) - 1;
        let headers =
            format!("Range: bytes={offset}-{last}\r\nIf-Range: \"{}\"\r\n", hex::encode(payload.sha256));
        let response = request(device, link, "GET", &format!("messages/{uid}/body"), &headers, b"").await?;
        let response = response.expect(&[206, 404, 410])?;
        if response.status != 206 {
            device.run.record_global(Event::DownloadStopped);
            return Ok(());
        }
        let body = device.add_range(payload, offset, &response.body)?;
        offset += response.body.len() as u32;
        whole = body.map(|body| Response { body, ..response });
    }
    decide(device, uid, whole)?.send(device, link).await?;
    device.discard_ranges(payload);
    Ok(())
}

/// Handles a message, unless the device has stored it.
pub(super) fn decide(device: &Device, uid: &str, message: Option<Response>) -> io::Result<Settlement> {
    let mut action = ("DELETE", String::new());
    let condition = message.as_ref().map(|message| format!("If-Match: {}\r\n", message.headers["etag"]));
    if let Some(response) = message.filter(|_| !device.http.borrow().has_stored(uid)) {
        let property = response
            .headers
            .get("mq-properties")
            .and_then(|all| all.split('&').find_map(|pair| pair.strip_prefix(PROPERTY)));
        uid.clone_into(&mut device.http.borrow_mut().attempted_uid);
        device.http.borrow_mut().attempted_body = response.body.clone();
        let (number, reaction) = device.handle_arrival(&IncomingMessage {
            data: &response.body,
            property: Some(property.map(|value| value.trim_start_matches('=').to_owned())),
            has_expiry: Some(response.headers.contains_key("mq-expiry")),
            ..IncomingMessage::default()
        })?;
        match reaction {
            Reaction::Reject => action = ("POST", format!("/reject?reason={}", REJECTED.0)),
            Reaction::Release(_) => action = ("POST", "/release".to_owned()),
            _ => {
                let mut state = device.http.borrow_mut();
                let is_notice = device.config().mqtt().is_some() && device.run.scenario.is_download(number);
                if is_notice || device.run.scenario.exchanges_batches(device.index) {
                    state.stored_uids.insert(uid.to_owned());
                } else {
                    state.last_stored_uid = Some(uid.to_owned());
                }
                device.record_stored(number);
            }
        }
    }
    Ok(Settlement {
        method: action.0,
        path: format!("messages/{uid}{}", action.1),
        condition: condition.unwrap_or_default(),
    })
}

/// The request that tells the gateway a message's outcome.
pub(super) struct Settlement {
    pub(super) method: &'static str,
    path: String,
    condition: String,
}

impl Settlement {
    pub(super) async fn send(self, device: &Device, link: &mut Link) -> io::Result<()> {
        let Self { method, path, condition } = self;
        let mut response = request(device, link, method, &path, &condition, b"").await;
        // The gateway closes an idle connection, even if a slow download is still in its buffers.
        if response.is_err() {
            *link = Link::connect(device, HTTP_PORT).await?;
            response = request(device, link, method, &path, &condition, b"").await;
        }
        response?.expect(&[204]).map(drop)
    }
}

/// Sends the next put that has no outcome yet.
pub(super) async fn put(device: &Device) -> io::Result<()> {
    let unsent = (1..).zip(device.puts(true)).find(|(_, message)| !device.run.is_sent(message.number));
    let Some((sequence, message)) = unsent else { return std::future::pending().await };
    device.run.sleep_until_due(message).await;
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    let headers = put_headers(&incarnation(device, link).await?, sequence, message);
    let path = format!("queues/{}", destination_queue(message));
    let response =
        request(device, link, "POST", &path, &headers, &message.data()).await?.expect(&[201, 422])?;
    device.record_put_outcome(message.number, response.status == 201);
    if chance(30) {
        // Reuse the number, as a restored device would, after a delay in which the gateway may restart.
        tokio::time::sleep(random_duration(3_000)).await;
        let link = &mut Link::connect(device, HTTP_PORT).await?;
        let response = request(device, link, "POST", &path, &headers, b"another message").await?;
        assert!(
            ![201, 422].contains(&response.status),
            "a put that reused a number got an outcome: {response:?}"
        );
    }
    Ok(())
}

pub(super) async fn incarnation(device: &Device, link: &mut Link) -> io::Result<String> {
    if device.http.borrow().incarnation.is_none() {
        let mut response = request(device, link, "POST", "incarnations", "", b"").await?.expect(&[201])?;
        device.http.borrow_mut().incarnation = response.headers.remove("mq-incarnation");
    }
    Ok(device.http.borrow().incarnation.clone().unwrap())
}

pub(super) fn put_headers(incarnation: &str, sequence: u64, message: &Message) -> String {
    let defect = match message.defect {
        Some(Defect::RequestWithoutReplyQueue) => "Mq-Type: 1\r\n",
        Some(Defect::InvalidType) => "Mq-Type: 0\r\n",
        Some(Defect::MissingHeader) => "Mq-Format: MQHRF2\r\n",
        None => "",
    };
    format!("Mq-Incarnation: {incarnation}\r\nMq-Sequence: {sequence}\r\n{defect}")
}

pub(super) async fn report_results(device: &Device) -> io::Result<()> {
    loop {
        let index = device.next_result(|_| true).await;
        let link = &mut Link::connect(device, HTTP_PORT).await?;
        let (msg_id, data) = device.begin_result(index);
        let response =
            request(device, link, "POST", &format!("results/{msg_id}"), "", data.as_bytes()).await?;
        device.end_result(index, Some(response.expect(&[204, 404, 409])?.status == 204));
    }
}

pub(super) async fn request(
    device: &Device,
    link: &mut Link,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> io::Result<Response> {
    let (name, length) = (device.name(), body.len());
    let has_password = device.config().mqtt().is_some() && device.run.scenario.has(Feature::Downloads);
    let login = if has_password { format!("Authorization: Bearer {PASSWORD}\r\n") } else { String::new() };
    let has_hidden_proxy = device.run.scenario.has_hidden_proxy(device.index);
    let via = if device.is_behind_proxy() && !has_hidden_proxy { "Via: 1.1 proxy\r\n" } else { "" };
    let reports = if device.run.scenario.exchanges_batches(device.index) {
        "Prefer: mq-reported-failures\r\n"
    } else {
        ""
    };
    let head = format!(
        "{method} /v1/devices/{name}/{path} HTTP/1.1\r\nHost: gateway\r\nContent-Length: {length}\r\n{login}{via}{reports}{headers}\r\n"
    );
    link.write(&[head.as_bytes(), body].concat()).await?;
    let head = loop {
        match link.input.windows(4).position(|window| window == b"\r\n\r\n") {
            Some(end) => break String::from_utf8(link.input.split_to(end + 4).to_vec()).unwrap(),
            None => tokio::time::timeout(IDLE_TIMEOUT, link.read()).await??,
        }
    };
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> =
        headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    assert!(!headers.contains_key("transfer-encoding"), "{head}");
    if has_hidden_proxy && headers.contains_key("x-accel-redirect") {
        return Err(io::Error::other("nginx dropped the response"));
    }
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    while link.input.len() < length {
        tokio::time::timeout(IDLE_TIMEOUT, link.read()).await??;
    }
    Ok(Response { status, headers, body: link.input.split_to(length).freeze() })
}
