//! TLS to the admin listener, as a stream for the upgrade to MQ and as a transport for ureq.

use std::io;
use std::net::SocketAddr;

use mqe_tls::{Connector, Server, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use ureq::unversioned::transport::{Buffers, ConnectionDetails, LazyBuffers, NextTimeout, Transport};

use super::CONNECT_TIME_MAX;

/// The certificates and the name with which the admin listener is reached.
#[derive(Debug, Clone)]
pub(super) struct AdminTls {
    pub(super) connector: Connector,
    pub(super) server: Server,
}

impl AdminTls {
    pub(super) async fn handshake(&self, socket: TcpStream) -> io::Result<Stream> {
        Ok(self.connector.connect_to(socket, &self.server, CONNECT_TIME_MAX).await?)
    }

    /// Connects for ureq. The calling thread must not belong to a runtime.
    pub(super) fn transport(&self, details: &ConnectionDetails<'_>) -> io::Result<TlsTransport> {
        let address: &SocketAddr = details.addrs.first().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let socket = std::net::TcpStream::connect_timeout(address, CONNECT_TIME_MAX)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stream = runtime.block_on(async { self.handshake(TcpStream::from_std(socket)?).await })?;
        let buffers =
            LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(TlsTransport { stream, runtime, buffers })
    }
}

/// A blocking view of a TLS stream, for one request.
#[derive(Debug)]
pub(super) struct TlsTransport {
    stream: Stream,
    runtime: Runtime,
    buffers: LazyBuffers,
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        wait(&self.runtime, timeout.for_write(), async {
            self.stream.write_all(&self.buffers.output()[..amount]).await?;
            self.stream.flush().await
        })
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let amount =
            wait(&self.runtime, timeout.for_read(), self.stream.read(self.buffers.input_append_buf()))?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

fn wait<T>(
    runtime: &Runtime,
    timeout: NextTimeout,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, ureq::Error> {
    let Some(limit) = timeout.not_zero() else { return Ok(runtime.block_on(step)?) };
    let outcome = runtime.block_on(async { tokio::time::timeout(*limit, step).await });
    Ok(outcome.map_err(|_| ureq::Error::Timeout(timeout.reason))??)
}
