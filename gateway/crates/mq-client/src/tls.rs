//! TLS for an MQ channel: the cipher spec, the expected peer name and the SNI name.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use mq_wire::ChannelName;
use mq_wire::tls::{CipherSpec, PeerName, sni_name};
use mqe_tls::{Connector, Server, Stream, TlsError};
use tokio::net::TcpStream;

/// The TLS options of a channel.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TlsOptions {
    /// The trusted CAs and this end's certificate.
    pub connector: Connector,
    /// The cipher suites to offer, as in SSLCIPH.
    pub cipher: CipherSpec,
    /// The pattern that the queue manager's certificate must match, as in SSLPEER. It replaces the check of
    /// the host name, which the certificates of queue managers often lack.
    pub peer_name: Option<PeerName>,
    /// The name to send as SNI.
    pub sni: Sni,
    /// The cipher suite of the last handshake.
    suite: Arc<AtomicU16>,
}

/// The name that a client sends as SNI.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Sni {
    /// The encoded channel name, as IBM's clients send by default. The host is sent if that is not a valid
    /// DNS name.
    #[default]
    Channel,
    /// The host name.
    Host,
}

impl TlsOptions {
    /// Returns options that offer every cipher suite, check the host name, and send the channel name as SNI.
    pub fn new(connector: Connector) -> Self {
        Self { connector, cipher: CipherSpec::ANY, peer_name: None, sni: Sni::Channel, suite: Arc::default() }
    }

    /// Returns the cipher spec of the last handshake with these options, to explain why a channel refused it.
    #[doc(hidden)]
    pub fn negotiated(&self) -> Option<CipherSpec> {
        CipherSpec::from_suite(self.suite.load(Ordering::Relaxed))
    }

    /// Runs the handshake for a channel on a socket that is connected to `host`.
    pub async fn handshake(
        &self,
        socket: TcpStream,
        host: &str,
        channel: ChannelName,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let mut server = Server::new(host);
        server.sni = (self.sni == Sni::Channel).then(|| sni_name(channel));
        server.suites = self.cipher.suites().collect();
        server.is_name_checked_by_caller = self.peer_name.is_some();
        let stream = self.connector.connect_to(socket, &server, timeout).await?;
        self.suite.store(stream.cipher_suite(), Ordering::Relaxed);
        let name = stream.peer().map(|certificate| certificate.peer_name());
        match &self.peer_name {
            Some(pattern) if !name.as_ref().is_some_and(|name| pattern.matches(name)) => {
                let name = name.unwrap_or_default();
                Err(TlsError::Certificate(format!(
                    "is named {name}, which does not match {pattern}; check the address and the expected name"
                )))
            }
            _ => Ok(stream),
        }
    }
}

impl FromStr for Sni {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "channel" => Ok(Self::Channel),
            "host" => Ok(Self::Host),
            _ => Err(format!("{text:?} is not one of channel, host")),
        }
    }
}

impl fmt::Display for Sni {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Channel { "channel" } else { "host" })
    }
}
