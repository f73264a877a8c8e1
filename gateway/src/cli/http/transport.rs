//! Transports to the admin API (Unix socket, TCP and TLS), used both by ureq and for the upgrade to the MQ
//! protocol.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;

use mqe_tls::Server;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector, Transport,
};

use super::{CONNECT_TIMEOUT, try_each_address};

/// The placeholder host for requests over the admin socket. No connection is made to this address.
const SOCKET_HOST: &str = "127.0.0.1:0";

type Stream = Box<dyn mq_client::Transport>;

/// The TLS configuration and server name for connecting to the admin listener.
#[derive(Debug, Clone)]
pub(super) struct AdminTls {
    pub(super) connector: mqe_tls::Connector,
    pub(super) server: Server,
}

/// The transport used to reach the admin API.
#[derive(Debug)]
pub(super) enum Link {
    /// An open connection to the admin socket.
    Socket(UnixStream),
    Plain,
    Tls(AdminTls),
}

impl Link {
    /// Returns the host and port to use in a request to the service at `address`.
    pub(super) fn host<'a>(&self, address: &'a str) -> &'a str {
        if matches!(self, Self::Socket(_)) { SOCKET_HOST } else { address }
    }

    /// Opens a stream to the service at `address`.
    pub(super) async fn open(&self, address: &str) -> anyhow::Result<Stream> {
        let socket = try_each_address(self.host(address), |address| Ok(self.dial(&address)?))?;
        Ok(self.start(socket).await?)
    }

    fn dial(&self, address: &SocketAddr) -> io::Result<RawSocket> {
        if let Self::Socket(socket) = self {
            return socket.try_clone().map(RawSocket::Unix);
        }
        std::net::TcpStream::connect_timeout(address, CONNECT_TIMEOUT).map(RawSocket::Tcp)
    }

    /// Registers a connection with the current runtime, and runs the TLS handshake if there is one.
    async fn start(&self, socket: RawSocket) -> io::Result<Stream> {
        let socket = match socket {
            RawSocket::Unix(socket) => {
                socket.set_nonblocking(true)?;
                return Ok(Box::new(tokio::net::UnixStream::from_std(socket)?));
            }
            RawSocket::Tcp(socket) => socket,
        };
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let socket = tokio::net::TcpStream::from_std(socket)?;
        Ok(match self {
            Self::Tls(tls) => Box::new(tls.connector.connect_to(socket, &tls.server, CONNECT_TIMEOUT).await?),
            Self::Socket(_) | Self::Plain => Box::new(socket),
        })
    }

    /// Opens a blocking connection for ureq. The calling thread must not be inside a Tokio runtime.
    fn transport(&self, details: &ConnectionDetails<'_>) -> io::Result<BlockingTransport> {
        let socket = self.dial(details.addrs.first().ok_or(io::ErrorKind::AddrNotAvailable)?)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stream = runtime.block_on(self.start(socket))?;
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(BlockingTransport { stream, runtime, buffers })
    }
}

enum RawSocket {
    Unix(UnixStream),
    Tcp(std::net::TcpStream),
}

/// Reports every failure to connect as [`ureq::Error::Other`], to distinguish it from a failure after the
/// request was sent.
impl Connector for Link {
    type Out = Either<<TcpConnector as Connector>::Out, BlockingTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        chained: Option<()>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let connected = match self {
            Self::Plain => TcpConnector::default().connect(details, chained).map(|tcp| tcp.map(Either::A)),
            _ => self.transport(details).map(|stream| Some(Either::B(stream))).map_err(Into::into),
        };
        connected.map_err(|error| ureq::Error::Other(error.into_io().into()))
    }
}

/// A blocking adapter over an async stream, used for one request.
#[derive(Debug)]
pub(super) struct BlockingTransport {
    stream: Stream,
    runtime: Runtime,
    buffers: LazyBuffers,
}

impl Transport for BlockingTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        block_on_with_timeout(&self.runtime, timeout.for_write(), async {
            match self.stream.write_all(&self.buffers.output()[..amount]).await {
                // The service may reject a request without reading its body, and the response can still be
                // read.
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) =>
                {
                    Ok(())
                }
                Err(error) => Err(error),
                Ok(()) => self.stream.flush().await,
            }
        })
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let amount = block_on_with_timeout(
            &self.runtime,
            timeout.for_read(),
            self.stream.read(self.buffers.input_append_buf()),
        )?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

fn block_on_with_timeout<T>(
    runtime: &Runtime,
    timeout: NextTimeout,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, ureq::Error> {
    let Some(limit) = timeout.not_zero() else { return Ok(runtime.block_on(step)?) };
    let outcome = runtime.block_on(async { tokio::time::timeout(*limit, step).await });
    Ok(outcome.map_err(|_| ureq::Error::Timeout(timeout.reason))??)
}
