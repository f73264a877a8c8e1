//! A standby node's responses on the MQ and device listeners. A standby has no core, so it refuses every
//! client in the client's own protocol and directs it to another node.

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_channel::message::{ChannelResponder, FirstSegment};
use mq_channel::{Event, ServerConfig, ServerConnection};
use mq_wire::{Chars, StatusCode};
use mqe::RequestId;
use mqe::frame::{ErrorCode, Frame};
use mqe_tls::Acceptor;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::erased::boxed;
use crate::net::{self, AcceptedConnection, Certificates, Listener, Pipe, SocketKind};
use crate::settings::{Config, DeviceListener, DeviceProtocol};
use crate::{clock, device, mq};

const REASON: &str = "this node is a standby; connect to the active node";
/// The retry delay for a device that has no other address to try.
const RETRY_AFTER_SECONDS: u32 = 1;
/// The maximum number of concurrent connections on each listener. Further ones are closed immediately, which
/// also makes the client try its next address.
const CONNECTIONS_MAX: usize = 1024;
/// The maximum number of bytes that are read while waiting for a client's first message.
const GREETING_BYTES_MAX: usize = 64 << 10;

/// The listeners on which a standby refuses clients.
#[derive(Debug)]
pub(crate) struct Listeners {
    pub(crate) mq: Listener,
    pub(crate) devices: Vec<(DeviceListener, Listener)>,
}

#[derive(Debug, Clone)]
enum Protocol {
    Mq(Arc<ServerConfig>),
    Device(Arc<DeviceListener>),
}

/// Refuses all clients until `stop` is cancelled. On return, the listeners and all their connections are
/// closed.
pub(crate) async fn refuse(
    config: &Config,
    listeners: Listeners,
    certificates: Arc<Certificates>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let timeout = Duration::from_secs(config.limits.handshake_seconds_max.into());
    let mq = Protocol::Mq(Arc::new(mq::server_config(&config.queue_manager, Chars::BLANK, timeout)?));
    let tracker = TaskTracker::new();
    let listen = |listener: Listener, protocol: Protocol, acceptor: Option<Acceptor>| {
        let kind = if matches!(protocol, Protocol::Mq(_)) { SocketKind::Mq } else { SocketKind::Device };
        let stopped = stop.clone();
        let serve = move |AcceptedConnection { pipe, peer, over_limit, permit, .. }| {
            let (refusal, stop) =
                (send_refusal(pipe, peer, protocol.clone(), acceptor.clone(), timeout), stopped.clone());
            async move {
                if over_limit.is_none() {
                    let outcome = stop.run_until_cancelled(tokio::time::timeout(timeout, refusal)).await;
                    tracing::debug!(%peer, ?outcome, "refused: this node is a standby");
                }
                drop(permit);
            }
        };
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        tracker.spawn(boxed(net::accept(listener, kind, connections, tracker.clone(), stop.clone(), serve)));
    };
    listen(listeners.mq, mq, certificates.mq.clone());
    for (settings, listener) in listeners.devices {
        let acceptor = certificates.for_devices(&settings).cloned();
        listen(listener, Protocol::Device(Arc::new(settings)), acceptor);
    }
    tracker.close();
    tracker.wait().await;
    Ok(())
}

/// Sends the refusal on one connection. A client without TLS gets it in plain text even if the listener
/// requires TLS, because the refusal is not secret.
async fn send_refusal(
    mut pipe: Pipe,
    peer: std::net::SocketAddr,
    protocol: Protocol,
    acceptor: Option<Acceptor>,
    timeout: Duration,
) -> io::Result<()> {
    if matches!(&protocol, Protocol::Device(listener) if listener.is_proxy(peer)) {
        pipe.read_proxy_header().await.map_err(io::Error::other)?;
    }
    if let Some(acceptor) = acceptor
        && pipe.starts_with_tls(timeout).await == Some(true)
    {
        let Some(secured) = pipe.accept_tls(&acceptor, timeout).await else { return Ok(()) };
        pipe = secured;
    }
    let refusal = match protocol {
        Protocol::Mq(config) => read_until(&mut pipe, |greeting| mq_refusal(&config, greeting)).await?,
        Protocol::Device(listener) => match listener.protocol {
            DeviceProtocol::Mqtt => return device::refuse_mqtt(pipe, REASON, timeout).await,
            DeviceProtocol::Native => read_until(&mut pipe, |_| Some(native_refusal())).await?,
            DeviceProtocol::Http => read_until(&mut pipe, http_refusal).await?,
        },
    };
    pipe.write(refusal, timeout).await?;
    pipe.close().await;
    Ok(())
}

/// Reads until `refusal` returns a response for the bytes received so far.
async fn read_until(pipe: &mut Pipe, refusal: impl Fn(&[u8]) -> Option<Bytes>) -> io::Result<Bytes> {
    let mut greeting = BytesMut::new();
    while greeting.len() <= GREETING_BYTES_MAX {
        greeting.extend_from_slice(&pipe.read().await?.ok_or(io::ErrorKind::UnexpectedEof)?);
        if let Some(refusal) = refusal(&greeting) {
            return Ok(refusal);
        }
    }
    Err(io::Error::other("the first message is too long"))
}

/// Returns the response to the initial data of a client or a channel partner, or `None` if more data is
/// needed. Malformed data gets the same response as on the active node.
fn mq_refusal(config: &Arc<ServerConfig>, greeting: &[u8]) -> Option<Bytes> {
    let now = clock::instant();
    let output: Vec<Bytes> = match FirstSegment::detect(greeting) {
        FirstSegment::Unclear => return None,
        FirstSegment::MessageChannel => {
            let mut connection = ChannelResponder::new(now, config.handshake_timeout);
            if connection.handle_bytes(now, greeting).is_ok() {
                connection.call()?;
                connection.refuse(now, StatusCode::STANDBY_Q_MGR);
            }
            std::iter::from_fn(|| connection.poll_output()).collect()
        }
        FirstSegment::Other => {
            let mut connection = ServerConnection::new(Arc::clone(config), now);
            if connection.handle_bytes(now, greeting).is_ok()
                && let Event::ChannelRequested(_) = connection.poll_event()?
            {
                connection.close_with(StatusCode::STANDBY_Q_MGR);
            }
            std::iter::from_fn(|| connection.poll_output()).collect()
        }
    };
    Some(output.concat().into())
}

/// Returns an ERROR frame, which devices and peers accept as the response to their first frame.
fn native_refusal() -> Bytes {
    Frame::error(ErrorCode::LATER, RETRY_AFTER_SECONDS * 1_000, REASON).to_bytes(RequestId(0))
}

/// Returns a 503 response for any request, including a WebSocket upgrade, once its head is complete.
fn http_refusal(request: &[u8]) -> Option<Bytes> {
    request.windows(4).find(|end| end == b"\r\n\r\n")?;
    let body = serde_json::json!({ "error": REASON }).to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nRetry-After: {RETRY_AFTER_SECONDS}\r\nCache-Control: no-store\r\n\
         Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{}",
        body.len(),
        if request.starts_with(b"HEAD ") { "" } else { &body },
    );
    Some(response.into())
}
