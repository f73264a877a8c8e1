//! The server's end of a handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::ring;
use rustls::pki_types::UnixTime;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};
use tokio::net::TcpStream;

use crate::error::{FileError, TlsError};
use crate::files::{Files, Material};
use crate::reloading::{Expiry, Reload, Reloading, unusable};
use crate::stream::Stream;

/// Whether clients must present a certificate. One that is presented must always be valid.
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
    current: Arc<Reloading<ServerConfig>>,
    client_auth: ClientAuth,
}

impl Acceptor {
    /// Loads the files.
    pub fn new(files: Files, client_auth: ClientAuth) -> Result<Self, FileError> {
        let current = Reloading::load(files.clone(), &|material| configure(&files, material, client_auth))?;
        Ok(Self { current: Arc::new(current), client_auth })
    }

    /// Runs the handshake, for at most `timeout`.
    pub async fn accept(&self, socket: TcpStream, timeout: Duration) -> Result<Stream, TlsError> {
        let connection = ServerConnection::new(self.current.config()).map_err(TlsError::of_protocol)?;
        let stream = Stream::handshake(socket, connection.into(), timeout).await?;
        // Resuming does not verify the certificate again, and every session yields the ticket for the next.
        if stream.is_resumed()
            && let Some(peer) = stream.peer()
            && peer.not_after < UnixTime::now().as_secs().cast_signed()
        {
            return Err(TlsError::Certificate(format!("expired on {}", peer.expiry_date())));
        }
        self.current.watch(&stream)?;
        Ok(stream)
    }
}

impl Reload for Acceptor {
    fn reload(&self) -> Result<bool, FileError> {
        self.current.reload(&|material| configure(self.current.files(), material, self.client_auth))
    }

    fn expiries(&self) -> Vec<Expiry> {
        self.current.expiries()
    }
}

fn configure(files: &Files, material: &Material, client_auth: ClientAuth) -> Result<ServerConfig, FileError> {
    let identity =
        material.identity.clone().ok_or(FileError::Incomplete("a TLS server needs a certificate"))?;
    let provider = Arc::new(crate::provider());
    let verifier = match (&material.roots, client_auth) {
        (None, ClientAuth::Optional) => WebPkiClientVerifier::no_client_auth(),
        (None, ClientAuth::Required) => {
            return Err(FileError::Incomplete("requiring client certificates needs a CA file"));
        }
        (Some(roots), _) => {
            let builder =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), Arc::clone(&provider))
                    .with_crls(material.crls.clone())
                    .allow_unknown_revocation_status();
            let builder =
                if client_auth == ClientAuth::Optional { builder.allow_unauthenticated() } else { builder };
            builder.build().map_err(|error| unusable(files, error))?
        }
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(files, error))?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    // Tickets cost no memory per device. New files get new ticket keys, so no session outlives the CA that admitted it.
    config.ticketer = ring::Ticketer::new().map_err(|error| unusable(files, error))?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 1;
    Ok(config)
}
