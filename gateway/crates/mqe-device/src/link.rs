//! The connection to the gateway, in its three states: waiting to connect, connecting and connected. It keeps
//! reading while it writes.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use mqe_tls::{Connector, TlsError};
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, Interest, ReadHalf, Ready, WriteHalf,
};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::{self, Instant};

use crate::ForwardProxy;

/// The maximum number of bytes per socket read.
const READ_BYTES_MAX: usize = 16 * 1024;
const RELAY_READ_BYTES: usize = 512;

type Connecting = Pin<Box<dyn Future<Output = io::Result<(Socket, Peer)>> + Send>>;

/// The state of the connection to the gateway.
pub(super) enum Link {
    Waiting(Instant),
    Connecting(Connecting),
    Up(Socket),
    /// Connected through a [`Relay`], with the input that [`Link::read`] has not taken yet.
    Relayed(ReadHalf<DuplexStream>, WriteHalf<DuplexStream>, Vec<u8>),
}

/// Takes over a new connection, and returns the stream to use instead. The simulator slows links down with it.
pub type Relay = Box<dyn Fn(Box<dyn RelayedSocket>) -> DuplexStream + Send + Sync>;

/// Creates the socket for a connection to this address.
pub type SocketFactory = fn(SocketAddr) -> io::Result<TcpSocket>;

/// A connection that is given to a [`Relay`].
pub trait RelayedSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> RelayedSocket for T {}

/// One address of a gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Peer {
    Direct(SocketAddr),
    /// A `host:port` that a forward proxy resolves.
    Tunnelled(Box<ForwardProxy>, String),
}

/// A connection, with or without TLS.
pub(super) enum Socket {
    Tcp(TcpStream),
    Tls(Box<mqe_tls::Stream>),
}

impl Socket {
    async fn open(
        peer: &Peer,
        host: &str,
        tls: Option<&Connector>,
        sockets: Option<SocketFactory>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let stream = match (peer, sockets) {
            (Peer::Tunnelled(proxy, target), _) => {
                with_timeout(timeout, Box::pin(proxy.connect(target))).await?
            }
            (&Peer::Direct(address), Some(create)) => {
                with_timeout(timeout, create(address)?.connect(address)).await?
            }
            (&Peer::Direct(address), None) => with_timeout(timeout, TcpStream::connect(address)).await?,
        };
        stream.set_nodelay(true)?;
        Ok(match tls {
            Some(tls) => Self::Tls(Box::new(Box::pin(tls.connect(stream, host, timeout)).await?)),
            None => Self::Tcp(stream),
        })
    }

    /// Waits until the socket is readable, or writable if output is pending.
    async fn ready(&self, has_output: bool) -> io::Result<Ready> {
        let interest =
            |writes| if writes { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        match self {
            Self::Tcp(stream) => stream.ready(interest(has_output)).await,
            Self::Tls(stream) => stream.ready(interest(has_output || stream.has_buffered_output())).await,
        }
    }

    fn try_write_vectored(&mut self, pieces: &[io::IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream) => stream.try_write_vectored(pieces),
            Self::Tls(stream) => stream.try_write_vectored(pieces),
        }
    }
}

/// An event on a [`Link`].
#[derive(Debug)]
pub(super) enum LinkEvent {
    /// The reconnect delay has passed.
    Dial,
    /// Connected to this address.
    Connected(Peer),
    /// Connecting failed, or the connection broke.
    Broken(io::Error),
    /// Some output was written, or input may be available from [`Link::read`].
    Progress,
}

impl Link {
    /// Connects to the first address of the listed hosts that accepts, trying `suspects` last.
    pub(super) fn dial(
        list: String,
        tls: Option<Connector>,
        proxy: Option<ForwardProxy>,
        sockets: Option<SocketFactory>,
        suspects: SuspectAddresses,
        timeout: Duration,
    ) -> Self {
        Self::Connecting(Box::pin(async move {
            let mut failure: Option<(&str, io::Error)> = None;
            let mut fail = |entry, error| {
                // Keep a TLS handshake error, because it is more informative than an unreachable address.
                if failure.as_ref().is_none_or(|(_, first)| TlsError::find_in_io_error(first).is_none()) {
                    failure = Some((entry, error));
                }
            };
            let mut candidates = Vec::new();
            for entry in entries(&list) {
                if let Some(proxy) = &proxy {
                    candidates.push((Peer::Tunnelled(Box::new(proxy.clone()), entry.to_owned()), entry));
                    continue;
                }
                match with_timeout(timeout, lookup_host(entry)).await {
                    Ok(found) => candidates.extend(found.map(|address| (Peer::Direct(address), entry))),
                    Err(error) => fail(entry, error),
                }
            }
            candidates.sort_by_key(|(peer, _)| suspects.rank(peer));
            for (peer, entry) in candidates {
                suspects.add(peer.clone());
                let host = entry.rsplit_once(':').map_or(entry, |(host, _)| host);
                match Socket::open(&peer, host, tls.as_ref(), sockets, timeout).await {
                    Ok(socket) => return Ok((socket, peer)),
                    Err(error) => fail(entry, error),
                }
            }
            let (entry, error) = failure.unwrap_or((&list, io::ErrorKind::AddrNotAvailable.into()));
            Err(io::Error::new(error.kind(), format!("{entry}: {error}")))
        }))
    }

    /// Hands a new connection to `relay`.
    pub(super) fn pass_through(&mut self, relay: &Relay) {
        if let Self::Up(socket) = std::mem::replace(self, Self::Waiting(Instant::now())) {
            let (reader, writer) = tokio::io::split(match socket {
                Socket::Tcp(stream) => relay(Box::new(stream)),
                Socket::Tls(stream) => relay(stream),
            });
            *self = Self::Relayed(reader, writer, Vec::new());
        }
    }

    /// Makes the connection end with a TCP reset, as a broken link does.
    pub(super) fn reset_on_close(&self) {
        let stream = match self {
            Self::Up(Socket::Tcp(stream)) => stream,
            Self::Up(Socket::Tls(stream)) => stream.socket(),
            Self::Waiting(_) | Self::Connecting(_) | Self::Relayed(..) => return,
        };
        // This fails only if the connection has already broken.
        let _ = stream.set_zero_linger();
    }

    /// Waits for the next event, writing pending output if possible. Cancel safe.
    pub(super) async fn event(&mut self, out: &mut Output) -> LinkEvent {
        match self {
            Self::Waiting(deadline) => {
                time::sleep_until(*deadline).await;
                LinkEvent::Dial
            }
            Self::Connecting(connecting) => match connecting.await {
                Ok((stream, peer)) => {
                    *self = Self::Up(stream);
                    LinkEvent::Connected(peer)
                }
                Err(error) => LinkEvent::Broken(error),
            },
            Self::Relayed(reader, writer, input) => {
                input.reserve(RELAY_READ_BYTES);
                let piece = out.pieces.front().cloned().unwrap_or_default();
                tokio::select! {
                    read = reader.read_buf(input) => if !matches!(read, Ok(1..)) {
                        return LinkEvent::Broken(closed_by_gateway());
                    },
                    Ok(written) = writer.write(&piece), if !piece.is_empty() => out.advance(written),
                }
                LinkEvent::Progress
            }
            Self::Up(socket) => {
                // `ready` never yields if the socket is always ready.
                tokio::task::coop::consume_budget().await;
                let result = match socket.ready(!out.is_empty()).await {
                    Ok(ready) if ready.is_writable() => match out.write(socket) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
                        // Ignore the write error and read first, because the input may explain why the
                        // gateway closed the connection.
                        Err(_) if ready.is_readable() => Ok(()),
                        written => written,
                    },
                    ready => ready.map(drop),
                };
                match result {
                    Ok(()) => LinkEvent::Progress,
                    Err(error) => LinkEvent::Broken(error),
                }
            }
        }
    }

    /// Reads at most once, and passes the bytes to `on_bytes`.
    pub(super) fn read(&mut self, on_bytes: impl FnOnce(&[u8])) -> io::Result<()> {
        let read = match self {
            Self::Up(Socket::Tcp(stream)) => {
                let mut buffer = [0; READ_BYTES_MAX];
                stream.try_read(&mut buffer).inspect(|length| on_bytes(&buffer[..*length]))
            }
            Self::Up(Socket::Tls(stream)) => {
                let mut buffer = BytesMut::new();
                stream.try_read_buf(&mut buffer).inspect(|_| on_bytes(&buffer))
            }
            Self::Relayed(.., input) if !input.is_empty() => {
                on_bytes(input);
                input.clear();
                return Ok(());
            }
            Self::Relayed(..) | Self::Waiting(_) | Self::Connecting(_) => return Ok(()),
        };
        match read {
            Ok(0) => Err(closed_by_gateway()),
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn closed_by_gateway() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the gateway closed the connection")
}

async fn with_timeout<T>(timeout: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    time::timeout(timeout, step).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Splits `host:port,host:port`.
pub(super) fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// The addresses that were tried without getting a session, or that stopped responding, oldest first. Without
/// this list, the first address would be dialled forever if it accepts connections but then refuses, closes
/// or stays silent. Clones share the list.
#[derive(Debug, Clone, Default)]
pub(super) struct SuspectAddresses(Arc<Mutex<Vec<Peer>>>);

impl SuspectAddresses {
    const MAX: usize = 32;

    pub(super) fn add(&self, address: Peer) {
        self.remove(&address);
        let mut list = self.list();
        list.push(address);
        if list.len() > Self::MAX {
            list.remove(0);
        }
    }

    pub(super) fn remove(&self, address: &Peer) {
        self.list().retain(|known| known != address);
    }

    /// Returns the sort key by which addresses are dialled, lowest first.
    fn rank(&self, address: &Peer) -> Option<usize> {
        self.list().iter().position(|known| known == address)
    }

    fn list(&self) -> MutexGuard<'_, Vec<Peer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Tracks consecutive refusals that specify a retry delay. A standby's refusal must not delay the attempt at
/// the next address, so the delay applies only once there have been as many refusals as addresses.
#[derive(Debug, Default)]
pub(super) struct RetryDelayTracker {
    count: usize,
    longest: Duration,
}

impl RetryDelayTracker {
    /// Records a refusal, and returns the delay to wait now, if any.
    pub(super) fn add(&mut self, delay: Duration, addresses: usize) -> Option<Duration> {
        (self.count, self.longest) = (self.count + 1, self.longest.max(delay));
        (self.count >= addresses).then(|| std::mem::take(self).longest)
    }
}

/// The queue of bytes to write.
#[derive(Debug, Default)]
pub(super) struct Output {
    pieces: VecDeque<Bytes>,
}

impl Output {
    pub(super) fn push(&mut self, bytes: Bytes) {
        if !bytes.is_empty() {
            self.pieces.push_back(bytes);
        }
    }

    pub(super) fn clear(&mut self) {
        self.pieces.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Writes until nothing is left or the socket would block.
    fn write(&mut self, socket: &mut Socket) -> io::Result<()> {
        while !self.pieces.is_empty() {
            let slices: Vec<_> = self.pieces.iter().take(64).map(|piece| io::IoSlice::new(piece)).collect();
            let written = socket.try_write_vectored(&slices)?;
            self.advance(written);
        }
        if let Socket::Tls(stream) = socket { stream.try_flush() } else { Ok(()) }
    }

    fn advance(&mut self, mut length: usize) {
        while let Some(first) = self.pieces.front_mut() {
            let step = length.min(first.len());
            first.advance(step);
            length -= step;
            if !first.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspect_address_is_dialled_last() {
        let [one, two] = [1, 2].map(|port| Peer::Direct(SocketAddr::from(([127, 0, 0, 1], port))));
        let suspects = SuspectAddresses::default();
        suspects.add(one.clone());
        assert!(suspects.rank(&two) < suspects.rank(&one));
        suspects.add(two.clone());
        assert!(suspects.rank(&one) < suspects.rank(&two));
        suspects.remove(&two);
        assert!(suspects.rank(&two) < suspects.rank(&one));
    }

    #[test]
    fn longest_delay_applies_after_all_refuse() {
        let (mut refusals, seconds) = (RetryDelayTracker::default(), Duration::from_secs);
        assert_eq!(refusals.add(seconds(3), 1), Some(seconds(3)));
        assert_eq!(refusals.add(seconds(10), 2), None);
        assert_eq!(refusals.add(seconds(1), 2), Some(seconds(10)));
        assert_eq!(refusals.add(seconds(1), 2), None);
    }
}
