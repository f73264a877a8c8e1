//! The client's end of a handshake.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
};
use tokio::net::TcpStream;

use crate::certificate;
use crate::error::{FileError, TlsError};
use crate::files::{Files, Material};
use crate::reloading::{Expiry, Reload, Reloading, unusable};
use crate::stream::Stream;

/// rustls keeps eight tickets per server, so this is room for a few gateways.
const SESSIONS_MAX: usize = 32;

static SYSTEM_ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    Arc::new(roots)
});

/// Opens TLS connections. Clones share their certificates and resumable sessions.
///
/// The files are read again before each connection. While they are invalid, the last valid ones are used.
#[derive(Debug, Clone)]
pub struct Connector {
    current: Arc<Reloading<Client>>,
}

/// A server that needs more than a host name.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Server {
    /// The host name or address.
    pub host: String,
    /// The name to send as SNI instead of the host, if it is a valid DNS name.
    pub sni: Option<String>,
    /// The IANA numbers of the cipher suites to offer. If empty, all are offered.
    pub suites: Vec<u16>,
    /// Skips the check that the certificate names the host. The caller must check [`Stream::peer`] instead.
    pub is_name_checked_by_caller: bool,
}

impl Server {
    /// Returns a server whose certificate must name `host`.
    pub fn new(host: impl Into<String>) -> Self {
        Self { host: host.into(), ..Self::default() }
    }
}

struct Client {
    verifier: Verifier,
    identity: Option<Arc<CertifiedKey>>,
    /// rustls resumes only sessions that were made with the same verifier, so the common case shares one.
    resuming: Arc<ClientConfig>,
}

impl Connector {
    /// Loads the files.
    pub fn new(files: Files) -> Result<Self, FileError> {
        let current = Reloading::load(files.clone(), &|material| Client::new(&files, material))?;
        Ok(Self { current: Arc::new(current) })
    }

    /// Runs the handshake with a server whose certificate must name `host`, for at most `timeout`. It resumes an earlier
    /// session if it can.
    pub async fn connect(
        &self,
        socket: TcpStream,
        host: &str,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        self.handshake(socket, Arc::clone(&self.client().resuming), server_name(host)?, timeout).await
    }

    /// Like [`Connector::connect`], with a choice of SNI, cipher suites and name check. It never resumes a session.
    pub async fn connect_to(
        &self,
        socket: TcpStream,
        server: &Server,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let (client, host) = (self.client(), server_name(&server.host)?);
        let sni = server.sni.as_deref().and_then(|name| server_name(name).ok()).unwrap_or(host.clone());
        let name = if server.is_name_checked_by_caller { Name::Any } else { Name::Fixed(host) };
        let mut provider = crate::provider();
        if !server.suites.is_empty() {
            provider.cipher_suites.retain(|suite| server.suites.contains(&suite.suite().into()));
        }
        let verifier = Verifier { name, ..client.verifier.clone() };
        let mut config =
            configure(provider, verifier, client.identity.clone()).map_err(TlsError::of_protocol)?;
        config.resumption = Resumption::disabled();
        self.handshake(socket, Arc::new(config), sni, timeout).await
    }

    /// Returns the current configuration, for a protocol library that runs the handshake itself.
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.client().resuming)
    }

    fn client(&self) -> Arc<Client> {
        // The files may be in the middle of a replacement. An owner that wants the error calls `reload` itself.
        let _ = self.reload();
        self.current.config()
    }

    async fn handshake(
        &self,
        socket: TcpStream,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let connection = ClientConnection::new(config, name).map_err(TlsError::of_protocol)?;
        let stream = Stream::handshake(socket, connection.into(), timeout).await?;
        self.current.watch(&stream)?;
        Ok(stream)
    }
}

impl Reload for Connector {
    fn reload(&self) -> Result<bool, FileError> {
        self.current.reload(&|material| Client::new(self.current.files(), material))
    }

    fn expiries(&self) -> Vec<Expiry> {
        self.current.expiries()
    }
}

impl Client {
    fn new(files: &Files, material: &Material) -> Result<Self, FileError> {
        let roots = material.roots.clone().unwrap_or_else(|| Arc::clone(&SYSTEM_ROOTS));
        if roots.is_empty() {
            return Err(FileError::Incomplete("this system has no trusted CAs; specify a CA file"));
        }
        let chains = WebPkiServerVerifier::builder_with_provider(roots, Arc::new(crate::provider()))
            .with_crls(material.crls.clone())
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| unusable(files, error))?;
        let verifier =
            Verifier { chains, pinned: material.authorities.clone().into(), name: Name::Requested };
        let identity = material.identity.clone();
        let mut config = configure(crate::provider(), verifier.clone(), identity.clone())
            .map_err(|error| unusable(files, error))?;
        config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        Ok(Self { verifier, identity, resuming: Arc::new(config) })
    }
}

fn configure(
    provider: CryptoProvider,
    verifier: Verifier,
    identity: Option<Arc<CertifiedKey>>,
) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    })
}

fn server_name(host: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']').to_owned())
        .map_err(|_| TlsError::Other(format!("{host:?} is not a host name or IP address")))
}

/// The host name that a server's certificate must have.
#[derive(Debug, Clone)]
enum Name {
    /// The one that was sent as SNI.
    Requested,
    Fixed(ServerName<'static>),
    Any,
}

/// The standard verifier with a choice of name. It also accepts a certificate that is itself in the CA file, because queue
/// managers often use self-signed certificates that are marked as CAs.
#[derive(Debug, Clone)]
struct Verifier {
    chains: Arc<WebPkiServerVerifier>,
    pinned: Arc<[CertificateDer<'static>]>,
    name: Name,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        requested: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let name = if let Name::Fixed(name) = &self.name { name } else { requested };
        let is_pinned = self.pinned.iter().any(|pinned| pinned == end_entity);
        let is_valid_now =
            || certificate::parse(end_entity).is_some_and(|parsed| parsed.validity().is_valid());
        let outcome = if is_pinned && is_valid_now() {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
        } else {
            self.chains.verify_server_cert(end_entity, intermediates, name, ocsp, now).map(drop)
        };
        match outcome {
            // The name is checked last, so this error means that the chain is valid.
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }))
                if matches!(self.name, Name::Any) => {}
            outcome => outcome?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}
