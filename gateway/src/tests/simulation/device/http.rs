//! A device that follows the HTTP guide's rules for exactly-once delivery.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;

use super::{Device, IncomingMessage, Link, REJECTED, destination_queue};
use crate::tests::simulation::application::PROPERTY;
use crate::tests::simulation::context::{chance, random_duration};
use crate::tests::simulation::host::HTTP_PORT;
use crate::tests::simulation::workload::{Defect, Reaction};

/// The time without input after which a request fails.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct State {
    last_stored_uid: Option<String>,
    incarnation: Option<String>,
}

#[derive(Debug)]
struct Response {
    status: u16,
    headers: BTreeMap<String, String>,
    body: Bytes,
}

impl Response {
    fn expect(self, statuses: &[u16]) -> io::Result<Self> {
        if statuses.contains(&self.status) { Ok(self) } else { Err(io::Error::other(format!("{self:?}"))) }
    }
}

pub(super) async fn receive(device: &Device) -> io::Result<()> {
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    loop {
        let response =
            request(device, link, "GET", "messages/next?wait=5", "", b"").await?.expect(&[200, 204])?;
        let Some(uid) = response.headers.get("mq-uid") else { continue };
        let mut action = ("DELETE", String::new());
        if device.http.borrow().last_stored_uid.as_ref() != Some(uid) {
            let property = response
                .headers
                .get("mq-properties")
                .and_then(|all| all.split('&').find_map(|pair| pair.strip_prefix(PROPERTY)));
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
                    device.http.borrow_mut().last_stored_uid = Some(uid.clone());
                    device.record_stored(number);
                }
            }
        }
        let (path, condition) =
            (format!("messages/{uid}{}", action.1), format!("If-Match: {}\r\n", response.headers["etag"]));
        let mut response = request(device, link, action.0, &path, &condition, b"").await;
        // The gateway closes an idle connection, even if a slow download is still in its buffers.
        if response.is_err() {
            *link = Link::connect(device, HTTP_PORT).await?;
            response = request(device, link, action.0, &path, &condition, b"").await;
        }
        response?.expect(&[204])?;
    }
}

/// Sends the next put that has no outcome yet.
pub(super) async fn put(device: &Device) -> io::Result<()> {
    let unsent = (1..).zip(device.puts(true)).find(|(_, message)| !device.run.is_sent(message.number));
    let Some((sequence, message)) = unsent else { return std::future::pending().await };
    device.run.sleep_until_due(message).await;
    let link = &mut Link::connect(device, HTTP_PORT).await?;
    if device.http.borrow().incarnation.is_none() {
        let mut response = request(device, link, "POST", "incarnations", "", b"").await?.expect(&[201])?;
        device.http.borrow_mut().incarnation = response.headers.remove("mq-incarnation");
    }
    let incarnation = device.http.borrow().incarnation.clone().unwrap();
    let defect = match message.defect {
        Some(Defect::RequestWithoutReplyQueue) => "Mq-Type: 1\r\n",
        Some(Defect::InvalidType) => "Mq-Type: 0\r\n",
        Some(Defect::MissingHeader) => "Mq-Format: MQHRF2\r\n",
        None => "",
    };
    let headers = format!("Mq-Incarnation: {incarnation}\r\nMq-Sequence: {sequence}\r\n{defect}");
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

async fn request(
    device: &Device,
    link: &mut Link,
    method: &str,
    path: &str,
    headers: &str,
    body: &[u8],
) -> io::Result<Response> {
    let (name, length) = (device.name(), body.len());
    let head = format!(
        "{method} /v1/devices/{name}/{path} HTTP/1.1\r\nHost: gateway\r\nContent-Length: {length}\r\n{headers}\r\n"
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
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    while link.input.len() < length {
        tokio::time::timeout(IDLE_TIMEOUT, link.read()).await??;
    }
    Ok(Response { status, headers, body: link.input.split_to(length).freeze() })
}
