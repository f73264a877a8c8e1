//! Accepts and serves admin connections. Limits the number of connections, and the size and read time of
//! request headers.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::middleware::from_fn_with_state;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mqe_tls::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::check_token;
use super::relay::gather;
use super::router::{Shared, monitoring_router, router};
use super::socket::LocalPeer;
use super::{AdminService, AdminSocket, ApiBuilder, Provider, console};
use crate::erased::boxed;
use crate::schema::Problem;
use crate::settings::Admin;

/// The maximum number of header fields in a request.
const HEADERS_MAX: usize = 32;
/// The maximum size of a request head, which is also the size of each connection's buffer. hyper requires at
/// least 8 KiB.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The time limit for receiving a request head, measured from the end of the previous request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);
/// How long shutdown waits for requests in progress.
const STOP_TIME_MAX: Duration = Duration::from_secs(2);
/// The delay after a failed accept, such as when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The maximum number of concurrent connections to the admin socket. They are counted separately, so that
/// network clients cannot exhaust them.
const LOCAL_CONNECTIONS_MAX: usize = 8;

/// The configurable limits of the admin listener.
#[derive(Debug, Clone, Copy)]
pub struct AdminBounds {
    /// Maximum number of concurrent connections; further connections wait to be accepted.
    pub connections_max: usize,
    /// The request timeout.
    pub request_time_max: Duration,
}

impl From<&Admin> for AdminBounds {
    fn from(admin: &Admin) -> Self {
        Self {
            connections_max: usize::try_from(admin.connections_max).unwrap_or(usize::MAX),
            request_time_max: Duration::from_secs(admin.request_seconds_max.into()),
        }
    }
}

/// The credentials that the admin listener accepts, and the interfaces that it offers.
pub(crate) struct AccessConfig {
    pub(crate) token: String,
    /// The data directory whose named operators are accepted in addition to `token`.
    pub(crate) operators: Option<PathBuf>,
    pub(crate) provider: Option<Arc<Provider>>,
    pub(crate) tls: Option<Acceptor>,
    pub(crate) socket: Option<AdminSocket>,
    /// Whether the web console is served.
    pub(crate) console: bool,
}

/// Serves the routes that `declare` adds until `stop` is cancelled, then finishes the requests in progress.
pub(crate) async fn serve_api<S: AdminService>(
    listener: TcpListener,
    AccessConfig { token, operators, provider, tls, socket, console }: AccessConfig,
    backend: Arc<S>,
    declare: fn(&mut ApiBuilder<S>),
    AdminBounds { connections_max, request_time_max }: AdminBounds,
    stop: CancellationToken,
) {
    let (builder, tracker) = (ApiBuilder::new(declare), TaskTracker::new());
    let declared = builder.router(&backend);
    let shared =
        Arc::new(Shared { tracker: tracker.clone(), token, operators, provider, backend, request_time_max });
    let api = router(&shared, declared, || builder.into_openapi())
        .layer(from_fn_with_state(Arc::clone(&shared), gather));
    let mut routes = api.clone().layer(from_fn_with_state(Arc::clone(&shared), check_token));
    let local = serve_admin_socket(socket, routes.clone(), tracker.clone(), stop.clone());
    if console {
        let port = listener.local_addr().map_or(0, |address| address.port());
        routes = routes.merge(console::router(&shared, api, port, tls.is_some(), stop.clone()));
    }
    tokio::join!(accept(listener, routes, tls, connections_max, tracker, stop), local);
}

/// Serves health checks and metrics, without TLS or a token.
pub(crate) async fn serve_monitoring(
    listener: TcpListener,
    backend: Arc<dyn AdminService>,
    AdminBounds { connections_max, request_time_max }: AdminBounds,
    stop: CancellationToken,
) {
    let shared = Shared::without_logins(backend, request_time_max);
    let tracker = shared.tracker.clone();
    accept(listener, monitoring_router(Arc::new(shared)), None, connections_max, tracker, stop).await;
}

pub(super) async fn accept(
    listener: TcpListener,
    router: Router,
    tls: Option<Acceptor>,
    connections_max: usize,
    tracker: TaskTracker,
    stop: CancellationToken,
) {
    let serve = |(stream, peer)| serve_socket(stream, peer, tls.clone(), router.clone(), stop.clone());
    accept_loop(|| listener.accept(), serve, connections_max, tracker, &stop).await;
}

/// Serves the admin socket, if there is one.
pub(super) async fn serve_admin_socket(
    socket: Option<AdminSocket>,
    router: Router,
    tracker: TaskTracker,
    stop: CancellationToken,
) {
    let Some(socket) = socket else { return };
    let serve = |(stream, _): (tokio::net::UnixStream, _)| {
        let peer = LocalPeer(stream.peer_cred().ok().map(|user| user.uid()));
        serve_connection(stream, peer, router.clone(), stop.clone())
    };
    accept_loop(|| socket.listener.accept(), serve, LOCAL_CONNECTIONS_MAX, tracker, &stop).await;
}

async fn accept_loop<C, A, S>(
    accept: impl Fn() -> A,
    serve: impl Fn(C) -> S,
    connections_max: usize,
    tracker: TaskTracker,
    stop: &CancellationToken,
) where
    A: Future<Output = io::Result<C>>,
    S: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(connections_max.min(Semaphore::MAX_PERMITS)));
    loop {
        let permit = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            permit = Arc::clone(&permits).acquire_owned() => permit,
        };
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = accept() => accepted,
        };
        match accepted {
            Ok(accepted) => {
                let connection = serve(accepted);
                tracker.spawn(boxed(async move {
                    connection.await;
                    drop(permit);
                }));
            }
            Err(error) => {
                tracing::warn!(%error, "the admin listener could not accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    tracker.close();
    if tokio::time::timeout(STOP_TIME_MAX, tracker.wait()).await.is_err() {
        tracing::info!("admin requests were interrupted by shutdown");
    }
}

async fn serve_socket(
    socket: TcpStream,
    peer: SocketAddr,
    tls: Option<Acceptor>,
    router: Router,
    stop: CancellationToken,
) {
    let Some(acceptor) = tls else { return serve_connection(socket, peer, router, stop).await };
    let mut first = [0];
    let peeked = stop.run_until_cancelled(tokio::time::timeout(HEAD_TIME_MAX, socket.peek(&mut first))).await;
    let Some(Ok(Ok(1))) = peeked else { return };
    if !mqe_tls::is_handshake(first[0]) {
        tracing::warn!(%peer, "refused an admin connection without TLS");
        let refuse = async || {
            let problem = Problem::malformed(
                "this listener requires TLS; use https in a browser, or pass --ca FILE or the service's --config to a command",
            );
            ([(header::CONNECTION, "close")], problem)
        };
        return serve_connection(socket, peer, Router::new().fallback(refuse), stop).await;
    }
    // Without `TCP_NODELAY`, the response to the first request may wait for the acknowledgement of the
    // handshake.
    let _ = socket.set_nodelay(true);
    match stop.run_until_cancelled(acceptor.accept(socket, HEAD_TIME_MAX)).await {
        Some(Ok(stream)) => serve_connection(stream, peer, router, stop).await,
        Some(Err(error)) => tracing::warn!(%peer, %error, "refused an admin connection"),
        None => {}
    }
}

async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: impl Copy + Send + Sync + 'static,
    router: Router,
    stop: CancellationToken,
) {
    let service = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer);
        service.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = std::pin::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::trace!(%error, "admin connection closed");
    }
}
