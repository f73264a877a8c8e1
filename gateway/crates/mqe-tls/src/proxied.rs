//! A connection whose TLS a proxy has terminated.

use std::io;
use std::net::Shutdown;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use tokio::net::TcpStream;

use crate::certificate::Certificate;
use crate::der::Element;
use crate::reloading::Revocable;

/// The client of a proxy. Keep it with the connection, so that a later revocation closes that.
#[derive(Debug)]
#[non_exhaustive]
pub struct ProxiedPeer {
    /// The client's certificate, which has been verified.
    pub certificate: Option<Certificate>,
    pub(crate) socket: Option<Arc<dyn Revocable>>,
}

impl ProxiedPeer {
    /// Returns whether it holds a second descriptor of the socket.
    pub fn has_descriptor(&self) -> bool {
        self.socket.is_some()
    }
}

impl Revocable for socket2::Socket {
    fn revoke(&self) {
        // An error means that the connection is already closed.
        let _ = self.shutdown(Shutdown::Both);
    }
}

pub(crate) fn duplicate(socket: &TcpStream) -> io::Result<Arc<dyn Revocable>> {
    Ok(Arc::new(SockRef::from(socket).try_clone()?))
}

/// Splits concatenated certificates. Returns `None` if anything else follows them.
pub(crate) fn split_chain(mut bytes: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let mut chain = Vec::new();
    while !bytes.is_empty() {
        let (certificate, rest) = Element::split(bytes)?;
        chain.push(certificate.raw.to_vec().into());
        bytes = rest;
    }
    Some(chain)
}
