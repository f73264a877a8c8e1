//! Simulated sockets with the interface of real ones. A broken link gives no error until a keepalive probe
//! detects it, as in a real kernel ([`PROBE_INTERVAL`]).

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use mq_client::{ClientError, ConnectOptions, Connection};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf, Ready};
use tokio::sync::Notify;
use tokio::time::Sleep;
use turmoil::net::{TcpListener, TcpStream};

use super::context::{self, SendBuffer, Socket};
use super::host::{HTTP_PORT, MQTT_PORT, NATIVE_PORT};
use crate::clock;

/// The interval between keepalive probes. A real socket starts probing after a minute.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// The number of bytes that the gateway can write to a device before the device must read.
const SEND_BUFFER_BYTES: usize = 24 << 10;

/// Connects to a queue manager.
pub(crate) async fn connect(options: &ConnectOptions) -> Result<Connection, ClientError> {
    let connecting = Stream::connect(&options.host, options.port);
    let connected = tokio::time::timeout(options.connect_timeout, connecting).await;
    match connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
        Ok(stream) => Connection::from_transport(stream, options).await,
        Err(source) => {
            Err(ClientError::Unreachable { host: options.host.clone(), port: options.port, source })
        }
    }
}

/// A host's simulated kernel. When the host's processes exit, it closes their sockets in a deterministic
/// order.
#[derive(Debug)]
pub(crate) struct Kernel {
    host: String,
    killed: Notify,
}

impl Kernel {
    pub(crate) fn for_host(host: &str) -> Self {
        Self { host: host.to_owned(), killed: Notify::new() }
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Kills the host's processes in its next tick.
    pub(crate) fn kill(&self) {
        // Do not store a permit, because it would outlive a host that has already exited, and be consumed by
        // its next start.
        self.killed.notify_waiters();
    }

    /// Runs the software of the host.
    pub(crate) async fn run(
        self: Rc<Self>,
        software: impl Future<Output = turmoil::Result>,
    ) -> turmoil::Result {
        let kernel = Rc::clone(&self);
        tokio::task::spawn_local(async move {
            kernel.killed.notified().await;
            kernel.close_sockets();
        });
        let outcome = software.await;
        self.close_sockets();
        outcome
    }

    fn close_sockets(&self) {
        for socket in context::sockets(turmoil::lookup(self.host.as_str())) {
            drop(socket.lock().unwrap_or_else(PoisonError::into_inner).take());
        }
    }
}

/// A listening socket.
pub(crate) struct Listener(TcpListener);

impl Listener {
    pub(crate) async fn bind(port: u16) -> io::Result<Self> {
        TcpListener::bind(("0.0.0.0", port)).await.map(Self)
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    pub(crate) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((Stream::new(stream)?, peer))
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Listener").field(&self.0.local_addr()).finish()
    }
}

/// A connected socket.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: Arc<Socket>,
    local: SocketAddr,
    peer: SocketAddr,
    /// The number of times the link had been broken when this socket connected.
    link_breaks: u64,
    probe: Pin<Box<Sleep>>,
    outgoing: Arc<Mutex<SendBuffer>>,
    incoming: Arc<Mutex<SendBuffer>>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        if std::thread::panicking() {
            context::set_panicked();
        }
        self.incoming.lock().unwrap().is_closed = true;
        self.count_read(0);
    }
}

impl Stream {
    fn new(socket: TcpStream) -> io::Result<Self> {
        let (local, peer) = (socket.local_addr()?, socket.peer_addr()?);
        let link_breaks = context::link_break_count(local.ip(), peer.ip());
        let socket = Arc::new(Mutex::new(Some(socket)));
        context::register_socket(local.ip(), &socket);
        let (outgoing, incoming) = (context::send_buffer(local, peer), context::send_buffer(peer, local));
        let probe = Box::pin(tokio::time::sleep(PROBE_INTERVAL));
        Ok(Self { socket, local, peer, link_breaks, probe, outgoing, incoming })
    }

    /// Returns how many bytes fit into the send buffer. If none do, the waker is woken when that changes.
    fn capacity(&self, waker: Option<&Waker>) -> usize {
        let mut buffer = self.outgoing.lock().unwrap();
        if buffer.is_closed || ![NATIVE_PORT, MQTT_PORT, HTTP_PORT].contains(&self.local.port()) {
            return usize::MAX;
        }
        if buffer.bytes == SEND_BUFFER_BYTES && waker.is_some() {
            buffer.writer = waker.cloned();
        }
        SEND_BUFFER_BYTES - buffer.bytes
    }

    /// Returns `true` if the peer has read everything, so that its close is not a reset.
    pub(crate) fn peer_read_all_output(&self) -> bool {
        self.outgoing.lock().unwrap().bytes == 0
    }

    fn count_written(&self, bytes: &[u8]) {
        self.outgoing.lock().unwrap().bytes += bytes.len();
        context::record_send(self.local, self.peer, bytes);
    }

    fn count_read(&self, bytes: usize) {
        let mut buffer = self.incoming.lock().unwrap();
        buffer.bytes = buffer.bytes.saturating_sub(bytes);
        buffer.writer.take().into_iter().for_each(Waker::wake);
    }

    pub(crate) async fn connect(host: &str, port: u16) -> io::Result<Self> {
        Self::new(TcpStream::connect((host, port)).await?)
    }

    /// Waits until the socket is ready for any operation in `interest`.
    pub(crate) async fn ready(&mut self, interest: Interest) -> io::Result<Ready> {
        poll_fn(|cx| self.poll_ready(interest, cx)).await
    }

    fn poll_ready(&mut self, interest: Interest, cx: &mut Context<'_>) -> Poll<io::Result<Ready>> {
        self.probe(cx)?;
        self.with_socket(|socket| {
            let mut ready = Ready::EMPTY;
            let mut byte = [0];
            // An error also counts as readable, and is returned by the read.
            if interest.is_readable() && socket.poll_peek(cx, &mut ReadBuf::new(&mut byte)).is_ready() {
                ready |= Ready::READABLE;
            }
            if interest.is_writable()
                && self.capacity(Some(cx.waker())) > 0
                && let Poll::Ready(outcome) = pin!(socket.writable()).poll(cx)
            {
                outcome?;
                ready |= Ready::WRITABLE;
            }
            Ok(if ready.is_empty() { Poll::Pending } else { Poll::Ready(Ok(ready)) })
        })?
    }

    /// Runs `f` on the socket. Fails if the kernel has closed it.
    fn with_socket<T>(&self, f: impl FnOnce(&mut TcpStream) -> io::Result<T>) -> io::Result<T> {
        let mut socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner);
        f(socket.as_mut().ok_or(io::ErrorKind::BrokenPipe)?)
    }

    pub(crate) fn try_read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let mut piece = [0; 4096];
        let mut read = ReadBuf::new(&mut piece);
        let cx = &mut Context::from_waker(Waker::noop());
        match self.with_socket(|socket| Ok(Pin::new(socket).poll_read(cx, &mut read)))? {
            Poll::Pending => return Err(io::ErrorKind::WouldBlock.into()),
            Poll::Ready(outcome) => outcome?,
        }
        buffer.extend_from_slice(read.filled());
        self.count_read(read.filled().len());
        Ok(read.filled().len())
    }

    pub(crate) fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let capacity = self.capacity(None);
        if capacity == 0 {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let written = self.with_socket(|socket| socket.try_write(&bytes[..bytes.len().min(capacity)]))?;
        self.count_written(&bytes[..written]);
        Ok(written)
    }

    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        poll_fn(|cx| Pin::new(&mut *self).poll_shutdown(cx)).await
    }

    /// Runs the keepalive probes that are due, and fails if they find the link broken.
    fn probe(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.probe.as_mut().poll(cx).is_ready() {
            if context::link_break_count(self.local.ip(), self.peer.ip()) > self.link_breaks {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "no probe was answered"));
            }
            self.probe.as_mut().reset((clock::instant() + PROBE_INTERVAL).into());
        }
        Ok(())
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.probe(cx)?;
        let before = buf.filled().len();
        ready!(self.with_socket(|socket| Ok(Pin::new(socket).poll_read(cx, buf)))?)?;
        self.count_read(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.probe(cx)?;
        let capacity = self.capacity(Some(cx.waker()));
        if capacity == 0 {
            return Poll::Pending;
        }
        let bytes = &bytes[..bytes.len().min(capacity)];
        let written = ready!(self.with_socket(|socket| Ok(Pin::new(socket).poll_write(cx, bytes)))?)?;
        self.count_written(&bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_socket(|socket| Ok(Pin::new(socket).poll_flush(cx)))?
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_socket(|socket| Ok(Pin::new(socket).poll_shutdown(cx)))?
    }
}
