//! Listening sockets and the accept loop.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{DESCRIPTORS, Pipe, SocketKind, Stream, set_options};

/// How long an accepted socket waits for a slot in the descriptor budget. Evicted sockets release theirs
/// shortly.
const SLOT_WAIT: Duration = Duration::from_millis(100);

/// The listen backlog. It is large because ten thousand devices may reconnect at once after an outage.
const BACKLOG: i32 = 4096;

/// Binds a listener to `address`. The error explains how to resolve a port conflict.
pub(crate) fn listen(name: &str, address: SocketAddr) -> anyhow::Result<TcpListener> {
    let bound = || -> io::Result<TcpListener> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        // A restart must not wait for the previous process's connections to time out.
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        set_options(&socket)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };
    bound().map_err(|error| match error.kind() {
        // Only the listeners with a section of their own have a flag.
        _ if name.starts_with("listener ") => anyhow::anyhow!("[{name}] cannot use {address}: {error}"),
        io::ErrorKind::AddrInUse => anyhow::anyhow!(
            "the {name} listener cannot use {address}: the port is already in use; stop the other \
             program, or choose another address with --listen-{name} (port 0 selects a free port)"
        ),
        _ => anyhow::anyhow!("the {name} listener cannot use {address}: {error}"),
    })
}

/// Applies a listener's BACKLOG attribute, the number of connections that may wait to be accepted. 0 keeps
/// [`BACKLOG`].
pub(crate) fn set_backlog(listener: &TcpListener, backlog: Option<i32>) -> io::Result<()> {
    backlog.filter(|backlog| *backlog > 0).map_or(Ok(()), |backlog| SockRef::from(listener).listen(backlog))
}

/// A limit on connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConnectionLimit {
    /// The listener's configured limit.
    Configured,
    /// The process's limit of open files.
    OpenFiles,
}

/// Orders the connections of all listeners by when they were opened, whatever then delays their handshakes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpeningOrder(u64);

impl OpeningOrder {
    pub(crate) fn next() -> Self {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        Self(OPENED.fetch_add(1, Ordering::Relaxed))
    }
}

/// A connection from the accept loop.
pub(crate) struct AcceptedConnection {
    pub(crate) pipe: Pipe,
    pub(crate) opened: OpeningOrder,
    /// The remote address.
    pub(crate) peer: SocketAddr,
    /// The limit that the connection exceeds, if any. It must then be refused in its own protocol.
    pub(crate) over_limit: Option<ConnectionLimit>,
    /// The operator's MQ user, if the connection came through the admin listener, which has checked its token.
    pub(crate) operator: Option<mq_wire::UserId>,
    /// Whether other hosts can reach the listener.
    pub(crate) exposed: bool,
    /// The connection's slot in the listener's limit, held until it closes.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
}

/// Accepts connections until `stop` is cancelled, and spawns a task on `tracker` for each.
pub(crate) async fn accept<F, Fut>(
    listener: Listener,
    kind: SocketKind,
    connections: Arc<Semaphore>,
    tracker: TaskTracker,
    stop: CancellationToken,
    serve: F,
) where
    F: Fn(AcceptedConnection) -> Fut,
    Fut: Future<Output = ()> + Send + 'static,
{
    let exposed = listener.is_exposed();
    // Set if the last wait for a descriptor timed out. Surplus sockets are then closed without waiting.
    let mut shedding = false;
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                let slot = match DESCRIPTORS.take(kind) {
                    None if !shedding => tokio::time::timeout(SLOT_WAIT, DESCRIPTORS.wait(kind)).await.ok(),
                    slot => slot,
                };
                shedding = slot.is_none();
                if shedding {
                    DESCRIPTORS.count_refusal();
                    tracing::warn!(%peer, "connection closed: the limit of open files (ulimit -n) is reached");
                    continue;
                }
                let permit = Arc::clone(&connections).try_acquire_owned().ok();
                let short = DESCRIPTORS.is_exceeded(kind, 0);
                let over_limit = if short {
                    Some(ConnectionLimit::OpenFiles)
                } else {
                    permit.is_none().then_some(ConnectionLimit::Configured)
                };
                // On Linux, the socket inherits the listener's options.
                if !cfg!(target_os = "linux")
                    && let Err(error) = stream.configure()
                {
                    tracing::debug!(%peer, %error, "connection closed before it could be served");
                    continue;
                }
                let pipe = Pipe { _slot: slot, ..Pipe::new(stream) };
                tracker.spawn(serve(AcceptedConnection {
                    pipe,
                    opened: OpeningOrder::next(),
                    peer,
                    over_limit,
                    exposed,
                    permit,
                    operator: None,
                }));
            }
            Err(error) => {
                // This usually means that descriptors have run out. Existing connections continue, and free
                // them as they close.
                tracing::warn!(%error, "cannot accept a connection; trying again in 100 ms");
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(Duration::from_millis(100)) => {}
                }
            }
        }
    }
}

/// A listening socket.
#[derive(Debug)]
pub(crate) enum Listener {
    Tcp(TcpListener),
    #[cfg(test)]
    Simulated(crate::tests::simulation::Listener),
}

impl Listener {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            #[cfg(test)]
            Self::Simulated(listener) => listener.local_addr(),
        }
    }

    /// Returns `true` if other hosts can reach the listener, or if its address is unknown.
    fn is_exposed(&self) -> bool {
        match self {
            Self::Tcp(listener) => !listener.local_addr().is_ok_and(|address| address.ip().is_loopback()),
            #[cfg(test)]
            Self::Simulated(_) => false,
        }
    }

    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => listener.accept().await.map(|(stream, peer)| (Stream::Tcp(stream), peer)),
            #[cfg(test)]
            Self::Simulated(listener) => {
                listener.accept().await.map(|(stream, peer)| (Stream::Simulated(stream), peer))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn backlog_limits_pending_connections() {
        let listener = listen("mq", "127.0.0.1:0".parse().unwrap()).unwrap();
        set_backlog(&listener, Some(1)).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| std::net::TcpStream::connect_timeout(&address, Duration::from_millis(50)).ok();
        let waiting: Vec<_> = (0..100).map_while(connect).collect();
        assert!(waiting.len() < 100);
    }
}
