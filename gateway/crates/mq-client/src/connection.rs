//! Connection setup, negotiated parameters and shutdown. The MQI verbs are in `calls`, and the socket I/O is
//! in `pump`.

mod calls;
mod pump;
mod stream;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_channel::{ClientChannelParams, ClientConfig, ClientConnection, ClientEvent, Password};
use mq_wire::{QMgrName, Reason};
use mqe_tls::TlsError;
use tokio::net::{TcpStream, lookup_host};
use tokio::time;

use crate::error::{ClientError, DisconnectCause};
use crate::ids::IdPool;
use crate::options::ConnectOptions;
use crate::tls::TlsOptions;
use pump::now;
use stream::Stream;
pub use stream::Transport;

/// The size of the read buffer, which holds two maximum-size segments.
const READ_BYTES_MAX: usize = 64 * 1024;
/// The idle time before TCP keep-alive probes start.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// A connection to a queue manager.
///
/// Dropping it closes the socket, and the queue manager backs out the unit of work. To keep the work, commit
/// or call [`disconnect`](Self::disconnect), which commits.
///
/// # Cancel safety
///
/// The methods are not cancel safe. Dropping a future before it completes may leave a partial call on the
/// socket. The outcome of that call is unknown, so all later calls fail with 2009 and the connection must be
/// dropped.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    state_machine: ClientConnection,
    buffer: Box<[u8]>,
    usable: bool,
    /// Set if the queue manager closed the connection immediately after its last reply.
    close_cause: Option<DisconnectCause>,
    qmgr_name: QMgrName,
    connection_id: [u8; 24],
    terms: ClientChannelParams,
    reply_timeout: Duration,
    /// The reserved message ids for asynchronous puts.
    ids: IdPool,
    /// Whether SPI QUERY has shown that the queue manager supports SPI RESERVE.
    can_reserve: bool,
    /// Encoded calls that have not been written to the socket yet.
    write_buffer: Vec<u8>,
    write_buffer_bytes_max: usize,
}

impl Connection {
    /// Opens the socket, starts the channel and sends MQCONN. If the host name has several addresses, each is
    /// tried until one completes all of these steps.
    pub async fn connect(options: &ConnectOptions) -> Result<Self, ClientError> {
        Self::connect_with(options, None).await
    }

    /// Like [`connect`](Self::connect), but uses TLS if `tls` is given.
    pub async fn connect_with(
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Result<Self, ClientError> {
        let found = with_connect_timeout(options, lookup_host((options.host.as_str(), options.port))).await?;
        Self::connect_any(found.collect(), options, tls).await
    }

    async fn connect_any(
        addresses: Vec<SocketAddr>,
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Result<Self, ClientError> {
        let mut failure = unreachable_error(options, io::ErrorKind::AddrNotAvailable.into());
        for address in addresses {
            match Self::log_in(address, options, tls).await {
                Ok(connection) => return Ok(connection),
                Err(error) if error.supersedes(&failure) => failure = error,
                Err(error) => tracing::debug!(%address, %error, "failed to connect"),
            }
        }
        Err(failure)
    }

    /// Connects to one address. If a non-ASCII password is refused, retries once with its raw UTF-8 bytes,
    /// because a queue manager may compare the bytes with the stored password without converting them.
    async fn log_in(
        address: SocketAddr,
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Result<Self, ClientError> {
        let outcome = Self::connect_to(address, options, tls).await;
        let is_refused = matches!(outcome, Err(ClientError::Refused { reason: Reason::NOT_AUTHORIZED, .. }));
        let password = options.password.as_ref().map(Password::as_bytes);
        let Some(password) = password.filter(|password| is_refused && !password.is_ascii()) else {
            return outcome;
        };
        // Map each byte to one character, which ISO 8859-1 encodes as that same byte.
        let verbatim: String = password.iter().copied().map(char::from).collect();
        Self::connect_to(
            address,
            &ConnectOptions { password: Some(Password::new(verbatim)), ..options.clone() },
            tls,
        )
        .await
    }

    async fn connect_to(
        address: SocketAddr,
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Result<Self, ClientError> {
        let started_at = now();
        let stream = with_connect_timeout(options, TcpStream::connect(address)).await?;
        configure_socket(&stream).map_err(|source| unreachable_error(options, source))?;
        tracing::trace!(%address, channel = %options.channel, "socket connected");
        let Some(tls) = tls else { return Self::start(Stream::Tcp(stream), options, started_at).await };
        let remaining = options.connect_timeout.saturating_sub(now() - started_at);
        let stream = Box::pin(tls.handshake(stream, &options.host, options.channel, remaining)).await;
        Self::start(Stream::Tls(stream.map_err(|source| tls_error(options, source))?), options, started_at)
            .await
    }

    /// Connects over an existing transport. The host and port in the options are ignored.
    pub async fn from_transport(
        transport: impl Transport,
        options: &ConnectOptions,
    ) -> Result<Self, ClientError> {
        Self::start(Stream::Other(Box::new(transport)), options, now()).await
    }

    async fn start(
        stream: Stream,
        options: &ConnectOptions,
        started_at: Instant,
    ) -> Result<Self, ClientError> {
        let mut connection = Self {
            stream,
            state_machine: ClientConnection::new(Arc::new(client_config(options)), started_at),
            buffer: vec![0; READ_BYTES_MAX].into(),
            usable: false,
            close_cause: None,
            qmgr_name: QMgrName::BLANK,
            connection_id: [0; 24],
            terms: UNNEGOTIATED_TERMS,
            reply_timeout: options.reply_timeout,
            ids: IdPool::default(),
            can_reserve: false,
            write_buffer: Vec::new(),
            write_buffer_bytes_max: 0,
        };
        match connection.next_event().await {
            Ok(ClientEvent::Connected { qmgr_name, connection_id, .. }) => {
                connection.terms = connection.state_machine.terms().ok_or(ClientError::Unusable)?;
                connection.usable = true;
                (connection.qmgr_name, connection.connection_id) = (qmgr_name, connection_id);
                Ok(connection)
            }
            Ok(ClientEvent::Refused(reason)) => {
                connection.flush_and_shutdown().await;
                Err(ClientError::Refused { qmgr_name: options.qmgr_name, reason })
            }
            Ok(ClientEvent::Reply { .. } | ClientEvent::Reserved { .. }) => Err(ClientError::Unusable),
            Err(DisconnectCause::Protocol(source)) => {
                connection.flush_and_shutdown().await;
                Err(ClientError::Channel { channel: options.channel, reason: source.reason(), source })
            }
            Err(DisconnectCause::Socket(ref error))
                if let Some(source) = TlsError::find_in_io_error(error) =>
            {
                Err(tls_error(options, source.clone()))
            }
            Err(source) => Err(ClientError::Broken { call: "MQCONN", source }),
        }
    }

    /// Buffers asynchronous puts under syncpoint, and sends them in one write after `bytes_max` bytes or
    /// before any other call. The messages are not visible before the commit anyway, but a broken connection
    /// is detected later.
    pub fn gather_puts(&mut self, bytes_max: usize) {
        self.write_buffer_bytes_max = bytes_max;
    }

    /// Returns the queue manager's actual name.
    pub fn qmgr_name(&self) -> QMgrName {
        self.qmgr_name
    }

    /// Returns the connection id as the queue manager displays it, or zeros if it provides none.
    pub fn connection_id(&self) -> [u8; 24] {
        self.connection_id
    }

    /// Returns the channel's maximum message length in bytes.
    pub fn max_msg_length(&self) -> u32 {
        self.terms.max_msg_length
    }

    /// Returns the parameters that were negotiated when the channel started.
    pub fn terms(&self) -> ClientChannelParams {
        self.terms
    }

    /// Returns whether calls can be made: `false` after a broken or cancelled call, or once the connection
    /// has closed.
    pub fn is_usable(&self) -> bool {
        self.usable && self.close_cause.is_none()
    }
}

/// The placeholder terms of a connection that has not been negotiated yet.
const UNNEGOTIATED_TERMS: ClientChannelParams = ClientChannelParams {
    fap_level: 0,
    max_msg_length: 0,
    segment_bytes_max: 0,
    heartbeat_s: 0,
    splits_messages: false,
    unanswered_puts: false,
};

fn client_config(options: &ConnectOptions) -> ClientConfig {
    ClientConfig {
        qmgr_name: options.qmgr_name,
        user: options.user.clone(),
        password: options.password.clone(),
        appl_name: options.appl_name,
        max_msg_length: options.max_msg_length,
        heartbeat_s: options.heartbeat_s,
        offers_unanswered_puts: options.asynchronous_puts,
        handshake_timeout: options.connect_timeout,
        reply_timeout: options.reply_timeout,
        ..ClientConfig::new(options.channel)
    }
}

fn unreachable_error(options: &ConnectOptions, source: io::Error) -> ClientError {
    ClientError::Unreachable { host: options.host.clone(), port: options.port, source }
}

fn tls_error(options: &ConnectOptions, source: TlsError) -> ClientError {
    ClientError::Tls { host: options.host.clone(), port: options.port, source }
}

/// Runs one step of connection setup under the connect timeout.
async fn with_connect_timeout<T>(
    options: &ConnectOptions,
    step: impl Future<Output = io::Result<T>>,
) -> Result<T, ClientError> {
    let outcome = time::timeout(options.connect_timeout, step).await;
    outcome
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(|source| unreachable_error(options, source))
}

fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    // Calls are small and wait for their replies, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    // There are no heartbeats between calls, so only TCP keep-alive detects a dead host.
    let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn tries_next_address_after_failed_handshake() {
        let listen = || TcpListener::bind("127.0.0.1:0");
        let (closes, garbles, silent) =
            (listen().await.unwrap(), listen().await.unwrap(), listen().await.unwrap());
        let last = listen().await.unwrap();
        let addresses = [&closes, &garbles, &silent, &last].map(|listener| listener.local_addr().unwrap());
        let mut options = ConnectOptions::parse("A/TCP/localhost").unwrap();
        options.connect_timeout = Duration::from_millis(200);
        let servers = async {
            drop(closes.accept().await.unwrap());
            let (mut stream, _) = garbles.accept().await.unwrap();
            stream.write_all(b"HTTP/1.0 400 Bad Request\r\n").await.unwrap();
            last.accept().await.unwrap()
        };
        tokio::select! {
            biased;
            _ = servers => {}
            outcome = Connection::connect_any(addresses.to_vec(), &options, None) => panic!("gave up early: {outcome:?}"),
        }
    }
}
