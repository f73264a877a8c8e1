//! The PROXY protocol, versions 1 and 2, with which a load balancer passes on its client's address.

use std::io;
use std::net::SocketAddr;

use mqe_tls::{Acceptor, Certificate, ProxiedPeer, TlsError};
use proxy_header::{ParseConfig, ProxyHeader, Tlv};
use tokio::io::AsyncReadExt;

use super::descriptors::DescriptorPermit;
use super::{DESCRIPTORS, Pipe, SocketKind, Stream};

/// The maximum length of a header, with its extensions.
const HEADER_BYTES_MAX: usize = 8192;
/// The type of the extension with which a proxy says that it has terminated TLS. Its value has the client's certificates.
const TERMINATED_TLS: u8 = 0xE7;
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

/// The client details in a PROXY header.
#[derive(Debug, Default)]
pub(crate) struct ProxiedClient {
    /// `None` for the proxy's own connection, such as a health check.
    pub(crate) address: Option<SocketAddr>,
    /// The client's certificates in DER, which may be none, if the proxy has terminated TLS.
    pub(crate) chain: Option<Vec<u8>>,
}

/// A verified client whose TLS ends at a proxy.
#[derive(Debug)]
pub(super) struct TerminatedTls {
    peer: ProxiedPeer,
    _slot: Option<DescriptorPermit>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("the address is in `proxies`, but sent no valid PROXY header")]
    Invalid,
    #[error("the PROXY header exceeds {HEADER_BYTES_MAX} bytes")]
    TooLong,
    #[error("timed out waiting for the PROXY header")]
    TimedOut,
    #[error("socket error: {0}")]
    Socket(#[from] io::Error),
}

impl Pipe {
    /// Reads the PROXY header, and nothing after it, because a TLS handshake may follow.
    pub(crate) async fn read_proxy_header(&mut self) -> Result<ProxiedClient, ProxyError> {
        let Stream::Tcp(socket) = &mut self.stream else { return Err(ProxyError::Invalid) };
        let (mut buffer, mut consumed) = (vec![0; HEADER_BYTES_MAX], 0);
        while consumed < HEADER_BYTES_MAX {
            let available = consumed + socket.peek(&mut buffer[consumed..]).await?;
            match ProxyHeader::parse(&buffer[..available], ParseConfig::default()) {
                Ok((header, length)) => {
                    let address = header.proxied_address().map(|addresses| addresses.source);
                    let chain = header.tlvs().find_map(|extension| match extension {
                        Ok(Tlv::Custom(TERMINATED_TLS, chain)) => Some(chain.into_owned()),
                        _ => None,
                    });
                    socket.read_exact(buffer.get_mut(consumed..length).ok_or(ProxyError::Invalid)?).await?;
                    return Ok(ProxiedClient { address, chain });
                }
                Err(proxy_header::Error::BufferTooShort) if available > consumed => {
                    consumed += socket.read_exact(&mut buffer[consumed..available]).await?;
                }
                // A health check may close without sending anything.
                Err(_) if available == 0 => return Ok(ProxiedClient::default()),
                Err(_) => return Err(ProxyError::Invalid),
            }
        }
        Err(ProxyError::TooLong)
    }

    /// Verifies the certificates that a proxy has passed on, instead of running a handshake.
    pub(crate) fn accept_proxied_tls(&mut self, acceptor: &Acceptor, chain: &[u8]) -> Result<(), TlsError> {
        let peer = acceptor.accept_proxied(self.stream.socket().ok_or(TlsError::NotTls)?, chain)?;
        let _slot = peer.has_descriptor().then(|| DESCRIPTORS.take(SocketKind::Internal)).flatten();
        self.terminated_tls = Some(Box::new(TerminatedTls { peer, _slot }));
        Ok(())
    }

    /// Returns whether the client uses TLS, with this process or with a proxy.
    pub(crate) fn is_secured(&self) -> bool {
        self.terminated_tls.is_some() || self.tls().is_some()
    }

    /// Returns the client's verified certificate.
    pub(crate) fn client_certificate(&self) -> Option<Certificate> {
        match &self.terminated_tls {
            Some(terminated) => terminated.peer.certificate.clone(),
            None => self.tls()?.peer(),
        }
    }
}

/// Logs the cause if a connection starts with an unexpected PROXY header. Every protocol refuses it as malformed.
pub(super) fn explain_unexpected_header(first_bytes: &[u8]) {
    if SIGNATURES.iter().any(|signature| first_bytes.starts_with(signature)) {
        tracing::warn!(
            "refused: a PROXY header came from an address that is not in the listener's `proxies`"
        );
    }
}
