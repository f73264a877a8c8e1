//! Fetches over HTTP the messages for which an MQTT device has received a notice (large-messages.md#mqtt).
//!
//! Notices are not stored, because each new connection repeats them. A fetched message's uid stays in the store's
//! `noted` set until it is confirmed. The store also has the latest URL, because no notice follows a confirmation whose
//! response was lost.
//!
//! A sender may be able to forge a notice, so a device sends its token only to its gateway's HTTP listeners, or if it
//! was given none, to the host of an MQTT listener.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use hyper::{Method, StatusCode, Uri};
use mqe::device_end::DeviceRecord;
use mqe::{DeviceMessage, Uid};
use mqe_device::Route;
use serde::Deserialize;
use tokio::sync::Notify;

use super::download::{self, resume_headers};
use super::http::Connection;
use super::mqtt::has_packet_id;
use super::{ConnectionResult, Endpoint};
use crate::fleet::shared::lock;
use crate::proxy::nth_address;

/// The first bytes of every notice.
pub(super) const PREFIX: &[u8] = b"{\"mqe_download\":";
/// The default of `--http`, which a fleet of MQTT devices does not have to set.
const DEFAULT_HTTP_LISTENER: &str = "127.0.0.1:8080";

#[derive(Debug, thiserror::Error)]
enum NoticeError {
    #[error("a notice has an invalid uid or URL")]
    Invalid,
    #[error("a notice names {0}, which needs TLS; pass --ca")]
    NeedsTls(String),
}

/// The notices that await their download, in order of arrival. The gateway's window bounds their number.
#[derive(Default)]
pub(super) struct Notices {
    queue: Mutex<VecDeque<Notice>>,
    added: Notify,
}

#[derive(Clone)]
struct Notice {
    uid: Uid,
    sha256: String,
    /// The message, whose payload the download replaces.
    message: DeviceMessage,
    repeats: u64,
}

#[derive(Deserialize)]
struct NoticePayload {
    mqe_download: NoticeFields,
}

#[derive(Deserialize)]
struct NoticeFields {
    url: String,
    uid: String,
    sha256: String,
}

impl Notices {
    pub(super) fn is_empty(&self) -> bool {
        lock(&self.queue).is_empty()
    }
}

/// Queues a notice, unless it is a repeat.
pub(super) async fn accept(endpoint: &Endpoint, message: DeviceMessage) -> anyhow::Result<()> {
    let NoticeFields { url, uid, sha256 } =
        serde_json::from_slice::<NoticePayload>(&message.payload)?.mqe_download;
    let base_url = url.strip_suffix(&format!("/messages/{uid}/body")).ok_or(NoticeError::Invalid)?;
    let uid = Uid::from_text(&uid).ok_or(NoticeError::Invalid)?;
    if endpoint.read(|state| state.address.as_deref() != Some(base_url)).await {
        endpoint.record(DeviceRecord::Address(Some(base_url.to_owned()))).await?;
    }
    endpoint.status.send_modify(|status| status.settled = false);
    let mut queue = lock(&endpoint.notices.queue);
    match queue.iter_mut().find(|notice| notice.uid == uid) {
        Some(notice) => notice.repeats += 1,
        None => queue.push_back(Notice { uid, sha256, message, repeats: 0 }),
    }
    endpoint.notices.added.notify_one();
    Ok(())
}

/// Fetches and confirms messages, one at a time.
pub(super) async fn run(endpoint: &Endpoint) -> ConnectionResult {
    loop {
        if endpoint.notices.is_empty() && unconfirmed(endpoint).await.is_none() {
            endpoint.notices.added.notified().await;
        } else {
            // Box the future to keep the task of an idle device small.
            Box::pin(process_next(endpoint)).await?;
            endpoint.outbox_notify.notify_one();
        }
    }
}

async fn process_next(endpoint: &Endpoint) -> anyhow::Result<()> {
    let mut connection = connect(endpoint).await?;
    let first = lock(&endpoint.notices.queue).front().cloned();
    if unconfirmed(endpoint).await.is_none()
        && let Some(notice) = first
    {
        fetch(&mut connection, notice).await?;
    }
    while let Some(uid) = unconfirmed(endpoint).await {
        connection.confirm(uid).await?;
        lock(&endpoint.notices.queue).retain(|notice| notice.uid != uid);
    }
    Ok(())
}

async fn fetch(connection: &mut Connection<'_>, notice: Notice) -> anyhow::Result<()> {
    let endpoint = connection.endpoint;
    let Notice { uid, sha256, message, repeats } = notice;
    let path = format!("messages/{uid}/body");
    let response = connection.begin(Method::GET, &path, &resume_headers(endpoint), Bytes::new()).await?;
    match response.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
            download::receive(connection, response, &sha256, uid, message).await?;
        }
        StatusCode::GONE => endpoint.disk.memory().partial = None,
        StatusCode::NOT_FOUND => endpoint.disk.memory().partial.iter_mut().for_each(|it| it.is_idle = true),
        _ => return Err(connection.failure(response).await),
    }
    // Keep a notice that was repeated meanwhile, because the repeat may be newer than a 404.
    lock(&endpoint.notices.queue).retain(|notice| notice.uid != uid || notice.repeats != repeats);
    Ok(())
}

async fn unconfirmed(endpoint: &Endpoint) -> Option<Uid> {
    endpoint.read(|state| state.noted.iter().copied().find(|uid| !has_packet_id(*uid))).await
}

/// Connects to the gateway's HTTP listener, by the route of the HTTP devices, with its other nodes and injected faults.
async fn connect(endpoint: &Endpoint) -> anyhow::Result<Connection<'_>> {
    let url: Uri = endpoint.read(|state| state.address.clone()).await.ok_or(NoticeError::Invalid)?.parse()?;
    let authority = url.authority().ok_or(NoticeError::Invalid)?;
    let is_https = url.scheme_str() == Some("https");
    let port = authority.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let address = format!("{}:{port}", authority.host());

    let listeners = endpoint.http_listeners.as_str();
    let is_known = listeners.split(',').any(|listener| listener.trim() == address);
    if !is_known && !["", DEFAULT_HTTP_LISTENER].contains(&listeners) {
        return connect_to_own_listener(endpoint, url.path()).await;
    }

    let tls = if is_https {
        Some(endpoint.network.tls.as_ref().ok_or_else(|| NoticeError::NeedsTls(url.to_string()))?)
    } else {
        None
    };
    let route = match &endpoint.network.http {
        Some(route) if is_known => route.clone(),
        _ if is_known => Route::To(address),
        _ => {
            let node = endpoint.node.load(Ordering::Relaxed);
            Route::To(format!("{}:{port}", trusted_host(&endpoint.mqtt_listeners, node, authority.host())))
        }
    };
    let socket = endpoint.dial_route(&route, tls).await?;
    Connection::over(endpoint, socket, authority.to_string(), url.path().to_owned()).await
}

/// Returns the host of a notice if a listener has it, and otherwise that of the current node.
fn trusted_host<'a>(listeners: &'a str, node: usize, host: &str) -> &'a str {
    let host_of = |listener: &'a str| listener.trim().rsplit_once(':').map_or(listener, |(host, _)| host);
    let named = listeners.split(',').map(host_of).find(|own| own.eq_ignore_ascii_case(host));
    named.unwrap_or_else(|| host_of(nth_address(listeners, node)))
}

/// Connects as an HTTP device does, and takes only the path from the notice.
async fn connect_to_own_listener<'a>(endpoint: &'a Endpoint, path: &str) -> anyhow::Result<Connection<'a>> {
    // `[http] public_url` may add a prefix, which the listener does not have.
    let start = path.rfind("/v1/devices/").ok_or(NoticeError::Invalid)?;
    let route = endpoint.network.http.clone().unwrap_or_else(|| Route::To(endpoint.http_listeners.clone()));
    let socket = endpoint.dial_route(&route, endpoint.network.tls.as_ref()).await?;
    Connection::over(endpoint, socket, "gateway".to_owned(), path[start..].to_owned()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_cannot_name_another_host() {
        for (host, expected) in [("a", "a"), ("[::1]", "[::1]"), ("A", "a"), ("elsewhere", "b"), ("", "b")] {
            assert_eq!(trusted_host("a:1883, b:1883,[::1]:1883", 1, host), expected);
        }
    }
}
