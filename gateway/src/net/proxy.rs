//! The PROXY protocol, versions 1 and 2, with which a load balancer passes on its client's address.

use std::io;
use std::net::SocketAddr;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt;

use super::{Pipe, Stream};

/// The maximum length of a header, with its extensions.
const HEADER_BYTES_MAX: usize = 4096;
const SIGNATURES: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQUIT\n"];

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
    /// Reads the PROXY header, and nothing after it, because a TLS handshake may follow. Returns the client's
    /// address, or `None` for the proxy's own connection, such as a health check.
    pub(crate) async fn read_proxy_header(&mut self) -> Result<Option<SocketAddr>, ProxyError> {
        let Stream::Tcp(socket) = &mut self.stream else { return Err(ProxyError::Invalid) };
        let (mut buffer, mut consumed) = (vec![0; HEADER_BYTES_MAX], 0);
        while consumed < HEADER_BYTES_MAX {
            let available = consumed + socket.peek(&mut buffer[consumed..]).await?;
            match ProxyHeader::parse(&buffer[..available], ParseConfig::default()) {
                Ok((header, length)) => {
                    let client = header.proxied_address().map(|addresses| addresses.source);
                    socket.read_exact(buffer.get_mut(consumed..length).ok_or(ProxyError::Invalid)?).await?;
                    return Ok(client);
                }
                Err(proxy_header::Error::BufferTooShort) if available > consumed => {
                    consumed += socket.read_exact(&mut buffer[consumed..available]).await?;
                }
                // A health check may close without sending anything.
                Err(_) if available == 0 => return Ok(None),
                Err(_) => return Err(ProxyError::Invalid),
            }
        }
        Err(ProxyError::TooLong)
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
