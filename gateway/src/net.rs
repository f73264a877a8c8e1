//! Bounded socket I/O. The protocol state machines interpret the bytes.

mod descriptors;
mod incoming;
mod listener;
mod pipe_io;
mod proxy;
mod send_queue;
mod tls;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use mq_client::{ClientError, ConnectOptions, Connection, TlsOptions};
use mqe_tls::{Acceptor, TlsError};
use qmgr::TlsSession;
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::io::{AsyncWriteExt, Interest, Ready};
use tokio::net::{TcpSocket, TcpStream};

pub(crate) use descriptors::{DESCRIPTORS, DescriptorPermit, SocketKind};
pub(crate) use incoming::{
    BodyError, IncomingBudget, MemoryReservation, PartialMessage, QUEUED_TIME_MAX, SPOOLED_BYTES_MIN,
    SenderKind, Upload, UploadError,
};
pub(crate) use listener::{
    AcceptedConnection, ConnectionLimit, Listener, OpeningOrder, accept, listen, set_backlog,
};
pub(crate) use pipe_io::{PipeIo, ReadReceipt, UnsentLimiter};
pub(crate) use proxy::{ProxiedClient, ProxyError};
use send_queue::{SendQueue, StallDetector, peer_read_all_output};
pub(crate) use tls::{Certificates, at_low_priority, handshake_counts, renewal_advice};

use crate::clock;

/// The number of accepted connections that closed without sending a byte.
static EMPTY_CONNECTIONS: AtomicU64 = AtomicU64::new(0);

/// The bounds of the read buffer size. It stays small until a read fills it, because most input is short and
/// large buffers are expensive to allocate.
const READ_BYTES_MIN: usize = 4 * 1024;
const READ_BYTES_MAX: usize = 64 * 1024;

/// The TCP keepalive settings: the idle time before the first probe, the probe interval, and the probe count.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// The maximum time that input is drained when a connection is closed.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// The minimum number of bytes that a peer must read per stall timeout to stay connected.
const WRITE_BYTES_MIN: usize = 16 * 1024;

/// See [`Pipe::limit_unsent_output`].
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// The maximum number of input bytes that are buffered during a write.
const READ_WHILE_WRITING_BYTES_MAX: usize = 1024 * 1024;

/// Connects to a queue manager, over TLS if `tls` is given.
pub(crate) async fn connect_with(
    options: &ConnectOptions,
    tls: Option<&TlsOptions>,
) -> Result<Connection, ClientError> {
    #[cfg(test)]
    if turmoil::in_simulation() {
        return crate::tests::simulation::connect(options).await;
    }
    Connection::connect_with(options, tls).await
}

/// Returns the number of accepted connections that closed without sending a byte, as health probes do.
pub(crate) fn empty_connections() -> u64 {
    EMPTY_CONNECTIONS.load(Ordering::Relaxed)
}

/// Connects to `address` from the first free address in `locals`, or from any local address if `locals` is
/// empty.
pub(crate) async fn dial(address: SocketAddr, locals: &[SocketAddr]) -> io::Result<Pipe> {
    #[cfg(test)]
    if turmoil::in_simulation() {
        let host = address.ip().to_string();
        let stream = crate::tests::simulation::Stream::connect(&host, address.port());
        return Ok(Pipe::with_own_slot(Stream::Simulated(stream.await?)));
    }
    let connect = async |local: Option<&SocketAddr>| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(local) = local {
            socket.set_reuseaddr(true)?;
            socket.bind(*local)?;
        }
        let stream = Stream::Tcp(socket.connect(address).await?);
        stream.configure()?;
        Ok(Pipe::with_own_slot(stream))
    };
    let mut outcome = connect(locals.first()).await;
    for local in locals.iter().skip(1) {
        // Try the next local address only if this one is in use.
        if !outcome.as_ref().is_err_and(|error: &io::Error| error.kind() == io::ErrorKind::AddrInUse) {
            break;
        }
        outcome = connect(Some(local)).await;
    }
    outcome
}

/// Disables Nagle's algorithm and enables TCP keepalive.
///
/// Requests and responses are small and latency-sensitive. Keepalive detects a client that lost power or its
/// network while holding a unit of work, because a server may not send heartbeats to every client.
fn set_options(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_AFTER)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// A connected socket.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    /// Boxed, so that plain connections stay small.
    Tls(Box<mqe_tls::Stream>),
    /// An operator's connection to the admin socket.
    Unix(tokio::net::UnixStream),
    #[cfg(test)]
    Simulated(crate::tests::simulation::Stream),
}

impl Stream {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.socket()),
            Self::Unix(_) => None,
            #[cfg(test)]
            Self::Simulated(_) => None,
        }
    }

    fn configure(&self) -> io::Result<()> {
        let Some(stream) = self.socket() else { return Ok(()) };
        set_options(&SockRef::from(stream))
    }

    async fn ready(&mut self, interest: Interest) -> io::Result<Ready> {
        match self {
            Self::Tcp(stream) => stream.ready(interest).await,
            Self::Tls(stream) => stream.ready(interest).await,
            Self::Unix(stream) => stream.ready(interest).await,
            #[cfg(test)]
            Self::Simulated(stream) => stream.ready(interest).await,
        }
    }

    fn try_read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => {
                // A short read has drained the socket. Reporting `WouldBlock` clears the runtime's readiness
                // flag, which saves one more read.
                let mut short = None;
                let outcome = stream.try_io(Interest::READABLE, || match stream.try_read_buf(buffer)? {
                    read if read > 0 && buffer.len() < buffer.capacity() => {
                        short = Some(read);
                        Err(io::ErrorKind::WouldBlock.into())
                    }
                    read => Ok(read),
                });
                short.map_or(outcome, Ok)
            }
            Self::Tls(stream) => stream.try_read_buf(buffer),
            Self::Unix(stream) => stream.try_read_buf(buffer),
            #[cfg(test)]
            Self::Simulated(stream) => stream.try_read_buf(buffer),
        }
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write(bytes),
            Self::Unix(stream) => stream.try_write(bytes),
            Self::Tls(stream) => stream.try_write_vectored(&[io::IoSlice::new(bytes)]),
            #[cfg(test)]
            Self::Simulated(stream) => stream.try_write(bytes),
        }
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.shutdown().await,
            Self::Tls(stream) => stream.shutdown().await,
            Self::Unix(stream) => stream.shutdown().await,
            #[cfg(test)]
            Self::Simulated(stream) => stream.shutdown().await,
        }
    }
}

/// A connection's byte stream, with or without TLS.
#[derive(Debug)]
pub(crate) struct Pipe {
    stream: Stream,
    /// Input that has been received, such as during a write, but not yet returned.
    buffer: BytesMut,
    /// Whether the peer has closed its sending side.
    is_eof: bool,
    /// Whether input from the peer extends the stall timeout of a write.
    input_extends_writes: bool,
    /// Whether a blocked write waits while the kernel's buffers drain.
    tolerates_slow_link: bool,
    /// The buffer size for the next read.
    read_bytes: usize,
    /// Whether the peer has sent anything.
    has_received: bool,
    client_attempted_tls: bool,
    terminated_tls: Option<Box<proxy::TerminatedTls>>,
    /// Declared after the stream, so that the socket is closed before its slot is released.
    _slot: Option<DescriptorPermit>,
}

impl Pipe {
    pub(crate) fn new(stream: Stream) -> Self {
        let (buffer, read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
        Self {
            stream,
            buffer,
            is_eof: false,
            input_extends_writes: false,
            tolerates_slow_link: false,
            read_bytes,
            has_received: false,
            client_attempted_tls: false,
            terminated_tls: None,
            _slot: None,
        }
    }

    /// Wraps a socket that did not come from an accept loop, and counts it in the descriptor budget.
    pub(crate) fn with_own_slot(stream: Stream) -> Self {
        Self { _slot: DESCRIPTORS.take(SocketKind::Internal), ..Self::new(stream) }
    }

    /// Waits until the peer has closed the connection, and buffers a limited amount of its input. Cancel safe.
    pub(crate) async fn closed(&mut self) {
        while !self.is_eof {
            if self.buffer.len() >= READ_WHILE_WRITING_BYTES_MAX {
                std::future::pending::<()>().await;
            }
            if self.stream.ready(Interest::READABLE).await.and_then(|_| self.fill_buffer()).is_err() {
                return;
            }
        }
    }

    pub(crate) fn has_input(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns the TLS session, if there is one.
    pub(crate) fn tls(&self) -> Option<&mqe_tls::Stream> {
        if let Stream::Tls(stream) = &self.stream { Some(stream) } else { None }
    }

    /// Limits the size of further TLS records, if the connection uses TLS.
    pub(crate) fn limit_tls_records(&mut self, bytes: usize) {
        if let Stream::Tls(stream) = &mut self.stream {
            stream.limit_records(bytes);
        }
    }

    /// Describes the TLS session for the queue manager.
    pub(crate) fn tls_session(&self) -> Option<Arc<TlsSession>> {
        let (stream, mut session) = (self.tls()?, TlsSession::default());
        session.suite = stream.cipher_suite();
        if let Some(certificate) = stream.peer() {
            (session.peer, session.issuer) = (certificate.peer_name(), certificate.issuer);
        }
        Some(Arc::new(session))
    }

    /// Waits for the first byte without consuming it, and returns whether it starts a TLS handshake. If none
    /// arrives, logs the reason and returns `None`.
    pub(crate) async fn starts_with_tls(&mut self, limit: Duration) -> Option<bool> {
        let Stream::Tcp(stream) = &self.stream else { return Some(false) };
        let mut first = [0];
        match tokio::time::timeout(limit, stream.peek(&mut first)).await {
            Ok(Ok(1..)) => return Some(mqe_tls::is_handshake(first[0])),
            Ok(_) => {
                self.is_eof = true;
                self.record_if_empty_connection();
                tracing::debug!("closed without sending anything");
            }
            Err(_) => {
                tracing::info!(why = %format_args!("nothing was sent within {limit:?}"), "connection closed");
            }
        }
        None
    }

    /// Returns `true` if a plain connection started with a TLS handshake.
    pub(crate) fn client_attempted_tls(&self) -> bool {
        self.client_attempted_tls
    }

    /// Runs the server's end of a TLS handshake. If it fails, this logs why and returns `None`.
    pub(crate) async fn accept_tls(self, acceptor: &Acceptor, limit: Duration) -> Option<Self> {
        let outcome = self.start_tls(|socket| tls::accept(acceptor.clone(), socket, limit)).await;
        outcome.inspect_err(|error| tracing::info!(why = %error, "TLS handshake failed")).ok()
    }

    /// Runs a TLS handshake on a connection that has not been used yet.
    pub(crate) async fn start_tls<F: Future<Output = Result<mqe_tls::Stream, TlsError>>>(
        self,
        handshake: impl FnOnce(TcpStream) -> F,
    ) -> Result<Self, TlsError> {
        let Stream::Tcp(socket) = self.stream else { return Err(TlsError::NotTls) };
        Ok(Self { stream: Stream::Tls(Box::new(handshake(socket).await?)), has_received: true, ..self })
    }

    /// Counts the connection if the peer closed it without sending a byte, and returns whether it did.
    pub(crate) fn record_if_empty_connection(&self) -> bool {
        let is_empty = self.is_eof && !self.has_received;
        EMPTY_CONNECTIONS.fetch_add(is_empty.into(), Ordering::Relaxed);
        is_empty
    }

    /// Applies KAINT, the idle seconds before TCP keepalive probes start. AUTO (-1) and 0 keep
    /// [`KEEPALIVE_AFTER`].
    pub(crate) fn set_keep_alive(&self, seconds: Option<i32>) -> io::Result<()> {
        /// The maximum that Linux accepts (tcp(7), TCP_KEEPIDLE).
        const SECONDS_MAX: u32 = 32_767;
        let (Some(stream), Some(seconds @ 1..)) = (self.stream.socket(), seconds) else { return Ok(()) };
        let after = Duration::from_secs(seconds.unsigned_abs().min(SECONDS_MAX).into());
        SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(after))
    }

    /// Makes a blocked write wait as long as the peer keeps sending.
    pub(crate) fn extend_writes_on_input(&mut self) {
        self.input_extends_writes = true;
    }

    /// Makes a blocked write wait as long as the peer accepts data, however slowly.
    pub(crate) fn tolerate_slow_link(&mut self) {
        self.tolerates_slow_link = true;
    }

    /// Limits the output that the kernel holds without having sent it. A broken link then loses little, and a download that
    /// stops or is overtaken does so at once.
    pub(crate) fn limit_unsent_output(&self) {
        // A failure only leaves the larger buffer.
        #[cfg(target_os = "linux")]
        let _ =
            self.stream.socket().map(|socket| SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX));
    }

    /// Returns the address at which the peer has reached this host.
    pub(crate) fn local_ip(&self) -> Option<IpAddr> {
        Some(self.stream.socket()?.local_addr().ok()?.ip().to_canonical())
    }

    /// Returns the number of written bytes that have not reached the peer, or `None` if there are none.
    pub(crate) fn backlog(&self) -> Option<u32> {
        SendQueue::for_socket(self.stream.socket()?)?.backlog()
    }

    /// Returns whether the peer had read everything. Call it when [`Pipe::read`] has returned the end of the
    /// stream.
    pub(crate) fn peer_read_all_output(&self) -> bool {
        #[cfg(test)]
        if let Stream::Simulated(stream) = &self.stream {
            return stream.peer_read_all_output();
        }
        peer_read_all_output(self.stream.socket())
    }

    /// Returns the next input, or `None` at the end of the stream. Cancel safe. An idle connection holds no
    /// buffer.
    pub(crate) async fn read(&mut self) -> io::Result<Option<Bytes>> {
        while self.buffer.is_empty() && !self.is_eof {
            self.stream.ready(Interest::READABLE).await?;
            self.fill_buffer()?;
        }
        if self.buffer.is_empty() {
            return Ok(None);
        }
        Ok(Some(std::mem::take(&mut self.buffer).freeze()))
    }

    /// Writes all of `bytes`. Fails if the peer reads less than [`WRITE_BYTES_MIN`] within `stall_max`,
    /// because its pending output uses shared memory.
    ///
    /// Input is buffered meanwhile, up to a limit, because two ends that both write without reading would
    /// deadlock.
    pub(crate) async fn write(&mut self, mut bytes: Bytes, stall_max: Duration) -> io::Result<()> {
        let mut deadline = clock::instant() + stall_max;
        let (mut remaining_at_progress, mut stall) = (bytes.len(), StallDetector::default());
        while bytes.has_remaining() || self.tls().is_some_and(mqe_tls::Stream::has_buffered_output) {
            let may_read = !self.is_eof && self.buffer.len() < READ_WHILE_WRITING_BYTES_MAX;
            let interest =
                if may_read { Interest::READABLE | Interest::WRITABLE } else { Interest::WRITABLE };
            let Ok(ready) = tokio::time::timeout_at(deadline.into(), self.stream.ready(interest)).await
            else {
                if self.tolerates_slow_link
                    && stall.should_keep_waiting(self.stream.socket(), !self.buffer.is_empty())
                {
                    deadline = clock::instant() + stall_max;
                    continue;
                }
                let text = format!("the remote end read almost nothing for {} s", stall_max.as_secs());
                return Err(io::Error::new(io::ErrorKind::TimedOut, text));
            };
            let ready = ready?;
            if ready.is_writable() {
                match self.stream.try_write(&bytes) {
                    Ok(0) if bytes.has_remaining() => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        bytes.advance(written);
                        if remaining_at_progress - bytes.len() >= WRITE_BYTES_MIN {
                            deadline = clock::instant() + stall_max;
                            (remaining_at_progress, stall) = (bytes.len(), StallDetector::default());
                        }
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
            }
            if may_read && ready.is_readable() {
                let before = self.buffer.len();
                self.fill_buffer()?;
                if self.input_extends_writes && self.buffer.len() > before {
                    deadline = clock::instant() + stall_max;
                }
            }
        }
        Ok(())
    }

    /// Writes a state machine's pending output, joining the pieces into one write.
    pub(crate) async fn write_from(
        &mut self,
        mut next: impl FnMut() -> Option<Bytes>,
        stall_max: Duration,
    ) -> io::Result<()> {
        let Some(first) = next() else { return Ok(()) };
        let Some(second) = next() else { return self.write(first, stall_max).await };
        let joined = [first, second].into_iter().chain(std::iter::from_fn(next)).collect::<Vec<_>>().concat();
        self.write(joined.into(), stall_max).await
    }

    /// Reads the available input into the buffer, without waiting.
    fn fill_buffer(&mut self) -> io::Result<()> {
        let before = self.buffer.len();
        if self.tls().is_none() {
            self.buffer.reserve(self.read_bytes);
        }
        match self.stream.try_read_buf(&mut self.buffer) {
            Ok(read) => {
                self.is_eof = read == 0;
                if !self.has_received && read > 0 {
                    proxy::explain_unexpected_header(&self.buffer[before..]);
                    (self.has_received, self.client_attempted_tls) =
                        (true, mqe_tls::is_handshake(self.buffer[before]));
                }
                self.read_bytes = if read < READ_BYTES_MIN { READ_BYTES_MIN } else { READ_BYTES_MAX };
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => {
                self.is_eof = true;
                return Err(error);
            }
        }
        if before == 0 && self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        Ok(())
    }

    /// Shuts down the sending side, and drains input until the peer closes or [`DRAIN_MAX`] has passed.
    /// Closing with unread input would reset the connection, and the peer might miss the last output.
    pub(crate) async fn close(mut self) {
        if self.is_eof {
            return;
        }
        let drain = async {
            // Ignore the error, because the peer may have disconnected already.
            let _ = self.stream.shutdown().await;
            let mut scratch = BytesMut::with_capacity(4096);
            while self.stream.ready(Interest::READABLE).await.is_ok() {
                match self.stream.try_read_buf(&mut scratch) {
                    Ok(0) => return,
                    Err(error) if error.kind() != io::ErrorKind::WouldBlock => return,
                    _ => scratch.clear(),
                }
            }
        };
        // The socket is closed whether or not the drain timed out.
        let _ = tokio::time::timeout(DRAIN_MAX, drain).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn kaint_sets_tcp_keepalive_time() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (kaint, seconds) in [(-1, 60), (0, 60), (7, 7), (99_999, 32_767)] {
            let pipe = dial(listener.local_addr().unwrap(), &[]).await.unwrap();
            pipe.set_keep_alive(Some(kaint)).unwrap();
            let Stream::Tcp(stream) = &pipe.stream else { panic!("not a socket") };
            assert_eq!(SockRef::from(stream).tcp_keepalive_time().unwrap().as_secs(), seconds);
        }
    }
}
