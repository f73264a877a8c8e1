//! The server side of the TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};
use tokio::net::TcpStream;

use crate::error::{FileError, TlsError};
use crate::files::{Files, TlsMaterial};
use crate::finding::Finding;
use crate::rejection::Role;
use crate::reloading::{Expiry, Reload, Reloader};
use crate::stream::{RECORD_BYTES_MAX, Stream};
use crate::verifier::ClientVerifier;

/// The size of a record's header, which rustls includes in its limit.
const RECORD_HEADER_BYTES: usize = 5;

/// Whether clients must present a certificate. A certificate that is presented must always be valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientAuth {
    /// A certificate is requested if [`Files::ca`] is set.
    Optional,
    /// The handshake fails without a certificate.
    Required,
}

/// Accepts TLS connections. Clones share their certificates and session ticket keys.
#[derive(Debug, Clone)]
pub struct Acceptor {
    current: Arc<Reloader<Arc<ServerConfig>>>,
    client_auth: ClientAuth,
    record_bytes_max: usize,
}

impl Acceptor {
    /// Loads the certificate files and creates an acceptor.
    pub fn new(files: Files, client_auth: ClientAuth) -> Result<Self, FileError> {
        Self::with_record_limit(files, client_auth, RECORD_BYTES_MAX)
    }

    /// Like [`Acceptor::new`], but limits the plaintext in each record that is sent, also in the handshake.
    #[doc(hidden)]
    pub fn with_record_limit(
        files: Files,
        client_auth: ClientAuth,
        record_bytes_max: usize,
    ) -> Result<Self, FileError> {
        let current = Reloader::load(files, Role::Server, &|_, material| {
            configure(material, client_auth, record_bytes_max)
        })?;
        Ok(Self { current: Arc::new(current), client_auth, record_bytes_max })
    }

    /// Describes the certificate in use. This may read a file.
    #[doc(hidden)]
    pub fn served_certificate(&self) -> Option<crate::ServedCertificate> {
        self.current.served()
    }

    /// Runs the handshake, for at most `timeout`.
    pub async fn accept(&self, socket: TcpStream, timeout: Duration) -> Result<Stream, TlsError> {
        let loaded = self.current.loaded();
        let connection = ServerConnection::new(Arc::clone(&loaded.config)).map_err(TlsError::from_rustls)?;
        let stream = Stream::handshake(socket, connection.into(), timeout).await?;
        self.current.verify_and_register(&stream, &loaded)?;
        Ok(stream)
    }

    /// Accepts a connection whose handshake a proxy has run. `chain` has the client's certificates in DER, if it sent any.
    #[doc(hidden)]
    pub fn accept_proxied(&self, socket: &TcpStream, chain: &[u8]) -> Result<crate::ProxiedPeer, TlsError> {
        if chain.is_empty() && self.client_auth == ClientAuth::Required {
            return Err(TlsError::from_rustls(rustls::Error::NoCertificatesPresented));
        }
        self.current.verify_proxied(socket, chain)
    }
}

impl Reload for Acceptor {
    fn reload(&self) -> Result<bool, FileError> {
        self.current.reload(&|_, material| configure(material, self.client_auth, self.record_bytes_max))
    }

    fn expiries(&self) -> Vec<Expiry> {
        self.current.expiries()
    }

    fn findings(&self) -> Vec<Finding> {
        self.current.findings()
    }

    fn check_reload(&self) -> Result<(), FileError> {
        self.current.check_reload()
    }
}

fn configure(
    material: &TlsMaterial,
    client_auth: ClientAuth,
    record_bytes_max: usize,
) -> Result<Arc<ServerConfig>, FileError> {
    let identity =
        material.identity.as_ref().ok_or(FileError::Incomplete("a TLS server needs a certificate"))?;
    let verifier = match (&material.authorities, client_auth) {
        (None, ClientAuth::Optional) => WebPkiClientVerifier::no_client_auth(),
        (None, ClientAuth::Required) => {
            return Err(FileError::Incomplete("requiring client certificates needs a CA file"));
        }
        (Some(authorities), _) => Arc::new(ClientVerifier::new(
            Arc::clone(authorities),
            Arc::clone(&material.crls),
            client_auth == ClientAuth::Required,
        )),
    };
    let mut config = ServerConfig::builder_with_provider(Arc::new(crate::provider()))
        .with_safe_default_protocol_versions()
        .map_err(FileError::from_setup)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.certified))));
    // Session tickets need no memory per device. A reload creates new ticket keys, so a session cannot be
    // resumed after its CA is removed.
    config.ticketer = ring::Ticketer::new().map_err(FileError::from_setup)?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 1;
    config.max_fragment_size = Some(record_bytes_max + RECORD_HEADER_BYTES);
    Ok(Arc::new(config))
}
