//! The HTTP listener for devices (http.md), which also upgrades connections to MQTT over WebSocket.
//!
//! `routes` turns requests into calls to a device's `session`, a task that all of the device's requests
//! share.

mod batch;
mod exchange;
mod failures;
mod headers;
mod items;
mod messages;
mod origin;
mod problem;
mod proxies;
mod proxy_check;
mod puts;
mod range;
mod redeliveries;
mod routes;
mod session;

use std::error::Error;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use bytes::Bytes;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mqe::ConnId;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

pub(super) use messages::body_path;
pub(super) use redeliveries::Redeliveries;
pub(super) use routes::router;

use self::failures::SentRedelivery;
pub(super) use self::headers::MediaType;
use super::core_connection::ClientOrigin;
use super::{DeviceServer, handshake};
use crate::core::{Command, Lane, SessionCommand};
use crate::net::{AcceptedConnection, ReadReceipt, UnsentLimiter};
use crate::settings::DeviceListener;
use crate::telemetry;

/// The parser's limits on a request's header count and header size. Its refusal has no body, so `routes`
/// applies a lower limit to the count.
const HEADERS_MAX: usize = 256;
const HEAD_BYTES_MAX: usize = 16 << 10;

const NEEDS_TLS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n{\"error\":\"this port requires TLS; use https\"}";

/// The connection state that is attached to each request.
#[derive(Debug, Clone)]
struct Connection {
    origin: ClientOrigin,
    /// Cancelled by the first request with valid credentials, which removes the socket from the pending
    /// logins.
    logged_in: CancellationToken,
    receipt: ReadReceipt,
    unsent: UnsentLimiter,
    /// The message in the last response, if it had been delivered before.
    redelivered: Arc<Mutex<Option<SentRedelivery>>>,
}

impl Connection {
    /// Records the redelivered message in the current response, and returns the one from the previous
    /// response.
    fn replace_redelivered(&self, message: Option<SentRedelivery>) -> Option<SentRedelivery> {
        self.receipt.request(message.is_some());
        std::mem::replace(&mut self.redelivered.lock().unwrap_or_else(PoisonError::into_inner), message)
    }

    /// Reports that the client has read the last response. A redelivered message in it can count as a failed
    /// delivery unless the client has settled it.
    async fn on_response_read(&self, server: &DeviceServer) {
        if let Some(sent) = self.replace_redelivered(None)
            && sent.on_read(server)
        {
            let failed =
                Command::Session(SessionCommand::FailedDelivery { device: sent.device, uid: sent.uid });
            // Ignore the error: if the core has stopped, there is no count to update.
            let _ = server.core.connection().send(Lane::Control, failed).await;
        }
    }
}

/// Serves one HTTP connection.
pub(super) async fn serve(
    server: Arc<DeviceServer>,
    router: Router,
    listener: Arc<DeviceListener>,
    accepted: AcceptedConnection,
) {
    let conn = ConnId(server.core.connection().conn().0);
    let span = telemetry::device_connection(conn, accepted.peer);
    async {
        let needs_tls = Bytes::from_static(NEEDS_TLS);
        let Some((pipe, origin, mut pending_login)) =
            handshake::accept(&server, conn, accepted, listener, needs_tls).await
        else {
            return;
        };
        let (router, logged_in) = (TowerToHyperService::new(router), CancellationToken::new());
        let io = pipe.into_io(server.write_stall);
        let (receipt, redelivered) = (io.receipt(), Arc::default());
        let unsent = io.unsent_limiter();
        let connection = Connection { origin, logged_in: logged_in.clone(), receipt, unsent, redelivered };
        let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(connection.clone());
            router.call(request)
        });
        let serving = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(server.handshake_timeout)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(io), service)
            .with_upgrades();
        let mut serving = std::pin::pin!(serving);
        let evicted = async {
            if logged_in.run_until_cancelled(pending_login.evicted()).await.is_none() {
                drop(pending_login);
                std::future::pending::<()>().await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = serving.as_mut() => outcome,
            () = evicted => return,
            () = server.quiesce.cancelled() => {
                serving.as_mut().graceful_shutdown();
                server.stop.run_until_cancelled(serving).await.unwrap_or(Ok(()))
            }
        };
        if connection.receipt.is_confirmed() {
            connection.on_response_read(&server).await;
        }
        if let Err(error) = outcome {
            log_failure(&error);
        }
    }
    .instrument(span)
    .await;
}

/// Clients break off all the time, so only a timeout is of interest to an operator.
fn log_failure(error: &hyper::Error) {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    match cause.filter(|cause| cause.kind() == io::ErrorKind::TimedOut) {
        Some(why) => tracing::info!(%why, "connection closed"),
        None => tracing::debug!(%error, "connection closed"),
    }
}
