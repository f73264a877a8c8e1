//! The client side of the TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Error};
use tokio::net::TcpStream;

use crate::error::{FileError, TlsError};
use crate::files::{Files, TlsMaterial};
use crate::finding::Finding;
use crate::inspection::FileInspector;
use crate::rejection::Role;
use crate::reloading::{Expiry, LoadedConfig, Reload, Reloader};
use crate::stream::Stream;
use crate::verifier::{HostName, ServerVerifier};

/// The size of the session cache. rustls keeps eight tickets per server, so this is enough for a few
/// gateways.
const SESSIONS_MAX: usize = 32;

/// Opens TLS connections. Clones share their certificates and resumable sessions.
///
/// The files are reloaded before each connection. While they are invalid, the last valid ones are used.
#[derive(Debug, Clone)]
pub struct Connector {
    current: Arc<Reloader<Client>>,
}

/// The connection options for a server, for cases where a host name is not enough.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Server {
    /// The host name or address.
    pub host: String,
    /// The name to send as SNI instead of the host, if it is a valid DNS name.
    pub sni: Option<String>,
    /// The IANA numbers of the cipher suites to offer. If empty, all are offered.
    pub suites: Vec<u16>,
    /// Whether to skip host name verification. The caller must then check [`Stream::peer`].
    pub is_name_checked_by_caller: bool,
}

impl Server {
    /// Creates the options for a server whose certificate must be valid for `host`.
    pub fn new(host: impl Into<String>) -> Self {
        Self { host: host.into(), ..Self::default() }
    }
}

struct Client {
    verifier: ServerVerifier,
    identity: Option<Arc<CertifiedKey>>,
    /// The configuration that all [`Connector::connect`] calls share, because rustls resumes a session only
    /// with the verifier that created it.
    resumption_config: Arc<ClientConfig>,
}

impl Connector {
    /// Loads the certificate files and creates a connector.
    pub fn new(files: Files) -> Result<Self, FileError> {
        let current = Reloader::load(files, Role::Client, &Client::new)?;
        Ok(Self { current: Arc::new(current) })
    }

    /// Runs the handshake, for at most `timeout`, with a server whose certificate must be valid for `host`.
    /// Resumes an earlier session if possible.
    pub async fn connect(
        &self,
        socket: TcpStream,
        host: &str,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let loaded = self.loaded();
        self.handshake(
            socket,
            &loaded,
            Arc::clone(&loaded.config.resumption_config),
            server_name(host)?,
            timeout,
        )
        .await
    }

    /// Like [`Connector::connect`], with a choice of SNI, cipher suites and name check. It never resumes a
    /// session.
    pub async fn connect_to(
        &self,
        socket: TcpStream,
        server: &Server,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let loaded = self.loaded();
        let (client, host) = (&loaded.config, server_name(&server.host)?);
        let sni = server.sni.as_deref().and_then(|name| server_name(name).ok()).unwrap_or(host.clone());
        let name = if server.is_name_checked_by_caller { HostName::Any } else { HostName::Fixed(host) };
        let mut provider = crate::provider();
        if !server.suites.is_empty() {
            provider.cipher_suites.retain(|suite| server.suites.contains(&suite.suite().into()));
        }
        let verifier = ServerVerifier { name, ..client.verifier.clone() };
        let mut config =
            configure(provider, verifier, client.identity.clone()).map_err(TlsError::from_rustls)?;
        config.resumption = Resumption::disabled();
        self.handshake(socket, &loaded, Arc::new(config), sni, timeout).await
    }

    /// Returns the current configuration, for a protocol library that runs the handshake itself.
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.loaded().config.resumption_config)
    }

    /// Like [`Connector::client_config`], but verifies only the certificate's chain and not its host name.
    #[doc(hidden)]
    pub fn client_config_for_any_host(&self) -> Result<ClientConfig, TlsError> {
        let client = &self.loaded().config;
        let verifier = ServerVerifier { name: HostName::Any, ..client.verifier.clone() };
        configure(crate::provider(), verifier, client.identity.clone()).map_err(TlsError::from_rustls)
    }

    fn loaded(&self) -> Arc<LoadedConfig<Client>> {
        // Ignore errors, because the files may be in the middle of being replaced. A caller that needs the
        // error calls `reload` itself.
        let _ = self.reload();
        self.current.loaded()
    }

    async fn handshake(
        &self,
        socket: TcpStream,
        loaded: &Arc<LoadedConfig<Client>>,
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
        timeout: Duration,
    ) -> Result<Stream, TlsError> {
        let connection = ClientConnection::new(config, name).map_err(TlsError::from_rustls)?;
        let stream = Stream::handshake(socket, connection.into(), timeout).await?;
        self.current.verify_and_register(&stream, loaded)?;
        Ok(stream)
    }
}

impl Reload for Connector {
    fn reload(&self) -> Result<bool, FileError> {
        self.current.reload(&Client::new)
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

impl Client {
    fn new(inspection: &FileInspector<'_>, material: &TlsMaterial) -> Result<Self, FileError> {
        let authorities = material.authorities.clone().filter(|all| !all.entries().is_empty());
        let authorities =
            authorities.ok_or(FileError::Incomplete("this system has no trusted CAs; specify a CA file"))?;
        let verifier =
            ServerVerifier { authorities, crls: Arc::clone(&material.crls), name: HostName::Requested };
        let identity = material.identity.as_ref().filter(|identity| inspection.sends_certificate(identity));
        let identity = identity.map(|identity| Arc::clone(&identity.certified));
        let mut config = configure(crate::provider(), verifier.clone(), identity.clone())
            .map_err(FileError::from_setup)?;
        config.resumption = Resumption::in_memory_sessions(SESSIONS_MAX);
        Ok(Self { verifier, identity, resumption_config: Arc::new(config) })
    }
}

fn configure(
    provider: CryptoProvider,
    verifier: ServerVerifier,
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
    ServerName::try_from(host.trim_start_matches('[').trim_end_matches(']').to_owned()).map_err(|_| {
        TlsError::Other(format!("{host:?} is not a host name or IP address; correct the address"))
    })
}
