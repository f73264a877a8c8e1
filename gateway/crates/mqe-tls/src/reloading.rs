//! Keeps the configuration built from the last valid files, and closes connections whose certificates become
//! revoked.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpStream;

use crate::authorities::Authorities;
use crate::certificate::Certificate;
use crate::error::{FileError, TlsError};
use crate::files::{Files, RawFiles, TlsMaterial};
use crate::finding::Finding;
use crate::inspection::FileInspector;
use crate::parsed::ParsedCert;
use crate::proxied::{self, ProxiedPeer};
use crate::rejection::{CertDefect, Rejection, Role};
use crate::revocation::Crls;
use crate::stream::Stream;

/// A certificate in use and its source file, for reporting expiry dates.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The file that contains the certificate.
    pub file: PathBuf,
    /// The certificate, including its expiry time.
    pub certificate: Certificate,
}

/// Certificate reloading, implemented by both acceptors and connectors.
pub trait Reload: fmt::Debug + Send + Sync {
    /// Rereads the files and returns whether they changed. After an error, the previous files stay in use.
    fn reload(&self) -> Result<bool, FileError>;

    /// Returns the certificate in the local chain that expires first, and the trusted CA that expires last.
    fn expiries(&self) -> Vec<Expiry>;

    /// Returns the findings for the files in use. The initial load tolerates faults so that a service can
    /// start, but a reload does not.
    #[doc(hidden)]
    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    /// Returns the error that [`Reload::reload`] would return, without reloading.
    #[doc(hidden)]
    fn check_reload(&self) -> Result<(), FileError> {
        Ok(())
    }
}

/// A socket that another task can close, when its peer's certificate is revoked.
pub(crate) trait Revocable: fmt::Debug + Send + Sync {
    fn revoke(&self);
}

pub(crate) struct Reloader<C> {
    files: Files,
    /// The role of the local endpoint.
    role: Role,
    /// The last load attempt. A reload holds this lock during file I/O, and not the lock on `state`, so
    /// handshakes never wait for a file.
    attempt: Mutex<LoadAttempt>,
    state: Mutex<State<C>>,
}

/// The last attempt to load the files.
struct LoadAttempt {
    digest: u64,
    outcome: Result<(), FileError>,
    /// The time at which to retry with the same contents, because a rejected certificate becomes valid then.
    retry_at: Option<i64>,
}

struct State<C> {
    loaded: Arc<LoadedConfig<C>>,
    /// The connections that a later revocation list may close.
    connections: Vec<Arc<VerifiedConnection>>,
}

pub(crate) struct LoadedConfig<C> {
    pub(crate) config: C,
    material: TlsMaterial,
    /// The time at which the next entry of the CA file expires.
    next_expiry: Option<i64>,
}

/// An established connection, with the data needed to verify it again against new revocation lists.
struct VerifiedConnection {
    socket: Weak<dyn Revocable>,
    chain: Box<[CertificateDer<'static>]>,
    authorities: Arc<Authorities>,
    time: UnixTime,
}

type ConfigBuilder<'a, C> = &'a dyn Fn(&FileInspector<'_>, &TlsMaterial) -> Result<C, FileError>;

impl<C> Reloader<C> {
    pub(crate) fn load(files: Files, role: Role, build: ConfigBuilder<'_, C>) -> Result<Self, FileError> {
        let contents = files.read()?;
        let inspection = FileInspector { files: &files, role, now: UnixTime::now() };
        let loaded = LoadedConfig::new(&inspection, contents.parse(role)?, build)?;
        let attempt = LoadAttempt { digest: digest(&contents), outcome: Ok(()), retry_at: None };
        let state = State { loaded, connections: Vec::new() };
        Ok(Self { files, role, attempt: Mutex::new(attempt), state: Mutex::new(state) })
    }

    pub(crate) fn loaded(&self) -> Arc<LoadedConfig<C>> {
        Arc::clone(&lock(&self.state).loaded)
    }

    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let loaded = self.loaded();
        let certificate = loaded
            .material
            .identity
            .iter()
            .flat_map(|identity| identity.path())
            .min_by_key(|item| item.not_after);
        // A bundle keeps an old CA together with its successor, so report the latest expiry. Earlier ones are
        // reported as findings.
        let ca = loaded.material.trusted().max_by_key(|item| item.not_after);
        let expiries =
            [self.files.cert.clone().zip(certificate), self.files.ca.clone().zip(ca)].into_iter().flatten();
        expiries
            .filter_map(|(file, item)| Some(Expiry { file, certificate: Certificate::parse(&item.der)? }))
            .collect()
    }

    pub(crate) fn served(&self) -> Option<crate::ServedCertificate> {
        crate::ServedCertificate::new(&self.files, &self.loaded().material)
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.inspection().findings(&self.loaded().material)
    }

    pub(crate) fn check_reload(&self) -> Result<(), FileError> {
        self.inspection().check_replacement(&self.loaded().material, &self.files.read()?.parse(self.role)?)
    }

    pub(crate) fn reload(&self, build: ConfigBuilder<'_, C>) -> Result<bool, FileError> {
        let mut attempt = lock(&self.attempt);
        let contents = self.files.read().inspect_err(|_| {
            // Once new revocation lists are applied, the content of the last attempt is not the one in use.
            // Force the next reload, even if the files revert to that content.
            if self.reload_crls(build) {
                attempt.retry_at = Some(0);
            }
        })?;
        let (digest, now) = (digest(&contents), seconds(UnixTime::now()));
        if digest == attempt.digest && attempt.retry_at.is_none_or(|time| now < time) {
            return attempt.outcome.clone().map(|()| false);
        }
        let (outcome, retry_at) = self.try_install(&contents, now, build);
        if outcome.is_err() {
            self.reload_crls(build);
        }
        *attempt = LoadAttempt { digest, outcome: outcome.clone(), retry_at };
        outcome.map(|()| true)
    }

    /// Completes the verification of a connection whose handshake used `loaded`, and registers it for later
    /// revocations.
    pub(crate) fn verify_and_register(
        &self,
        stream: &Stream,
        loaded: &Arc<LoadedConfig<C>>,
    ) -> Result<(), TlsError> {
        let (Some(authorities), chain @ [certificate, intermediates @ ..]) =
            (&loaded.material.authorities, stream.peer_chain())
        else {
            return Ok(());
        };
        let inspection = self.inspection();
        // Resumption skips certificate verification, and each session issues a ticket for the next, so expiry
        // must be checked here.
        if stream.is_resumed() {
            let sent = chain.iter().filter_map(|der| crate::certificate::parse(der));
            let mut expiry_times =
                sent.map(|item| item.validity().not_after.timestamp()).chain(loaded.next_expiry);
            if expiry_times.any(|expiry| expiry < seconds(inspection.now)) {
                authorities.verify(
                    certificate,
                    intermediates,
                    inspection.peer_verify_params(&loaded.material.crls),
                )?;
            }
        }
        if self.files.crl.is_none() {
            return Ok(());
        }
        let authorities = Arc::clone(authorities);
        let socket = stream.weak_socket();
        self.register(
            VerifiedConnection { socket, chain: chain.into(), authorities, time: inspection.now },
            loaded,
        )
    }

    /// Verifies the certificates that a proxy has passed on, and registers the connection for later revocations. Without
    /// CAs they are ignored, as they would not have been requested.
    pub(crate) fn verify_proxied(&self, socket: &TcpStream, chain: &[u8]) -> Result<ProxiedPeer, TlsError> {
        let loaded = self.loaded();
        let chain = proxied::split_chain(chain).ok_or(Rejection::from(CertDefect::Malformed))?;
        let (Some(authorities), [certificate, intermediates @ ..]) =
            (&loaded.material.authorities, &chain[..])
        else {
            return Ok(ProxiedPeer { certificate: None, socket: None });
        };
        let inspection = self.inspection();
        authorities.verify(
            certificate,
            intermediates,
            inspection.peer_verify_params(&loaded.material.crls),
        )?;
        let certificate = Certificate::parse(certificate);
        let socket = self
            .files
            .crl
            .as_ref()
            .map(|_| proxied::duplicate(socket))
            .transpose()
            .map_err(|error| TlsError::from_io(&error))?;
        if let Some(socket) = socket.as_ref().map(Arc::downgrade) {
            let authorities = Arc::clone(authorities);
            self.register(
                VerifiedConnection { socket, chain: chain.into(), authorities, time: inspection.now },
                &loaded,
            )?;
        }
        Ok(ProxiedPeer { certificate, socket })
    }

    fn register(
        &self,
        connection: VerifiedConnection,
        loaded: &Arc<LoadedConfig<C>>,
    ) -> Result<(), TlsError> {
        let connection = Arc::new(connection);
        let current = lock(&self.state).register(Arc::clone(&connection));
        // The revocation lists may have changed during the handshake.
        if !Arc::ptr_eq(&current, loaded) && self.is_revoked(&connection, &current.material.crls) {
            return Err(Rejection::from(CertDefect::Revoked).into());
        }
        Ok(())
    }

    /// Tries to install `contents`. Returns the outcome, and the time at which a retry with the same contents
    /// may succeed.
    fn try_install(
        &self,
        contents: &RawFiles,
        now: i64,
        build: ConfigBuilder<'_, C>,
    ) -> (Result<(), FileError>, Option<i64>) {
        let material = match contents.parse(self.role) {
            Ok(material) => material,
            Err(error) => return (Err(error), None),
        };
        let starts = material.local_chain().chain(material.trusted()).map(|item| item.not_before);
        let next_start = starts.filter(|start| *start > now).min();
        let outcome = self.replace(material, build);
        let retry_at = next_start.filter(|_| outcome.is_err());
        (outcome, retry_at)
    }

    /// Applies changed revocation lists while another file is invalid, and returns whether it did. Errors are
    /// dropped because the caller already has one to report.
    fn reload_crls(&self, build: ConfigBuilder<'_, C>) -> bool {
        let changed = self.loaded().material.with_changed_crls(&self.files);
        changed.ok().flatten().is_some_and(|material| self.replace(material, build).is_ok())
    }

    fn replace(&self, mut material: TlsMaterial, build: ConfigBuilder<'_, C>) -> Result<(), FileError> {
        let (inspection, previous) = (self.inspection(), self.loaded());
        inspection.check_replacement(&previous.material, &material)?;
        let authorities = material.authorities.clone().unwrap_or_default();
        if let Some(crls) = material.crls.with_retained(&previous.material.crls, &authorities) {
            material.crls = Arc::new(crls);
        }
        let loaded = LoadedConfig::new(&inspection, material, build)?;
        let live = {
            let mut state = lock(&self.state);
            state.loaded = Arc::clone(&loaded);
            state.connections.clone()
        };
        let crls = &loaded.material.crls;
        // Verifying every connection again would be slow. Do it only if a list names a certificate that the
        // connection may depend on.
        let mut listed_cache: Vec<(&Arc<Authorities>, bool)> = Vec::new();
        for connection in &live {
            let Some(socket) = connection.socket.upgrade() else { continue };
            let known = listed_cache.iter().find(|(file, _)| Arc::ptr_eq(file, &connection.authorities));
            let has_listed_entry = known.map(|(_, is_listed)| *is_listed).unwrap_or_else(|| {
                let is_listed = connection
                    .authorities
                    .entries()
                    .iter()
                    .any(|entry| crls.contains_serial(&entry.certificate));
                listed_cache.push((&connection.authorities, is_listed));
                is_listed
            });
            let mut sent = connection.chain.iter().filter_map(|der| ParsedCert::new(der));
            if (has_listed_entry || sent.any(|item| crls.contains_serial(&item)))
                && self.is_revoked(connection, crls)
            {
                socket.revoke();
            }
        }
        Ok(())
    }

    /// Verifies a connection again with new revocation lists, as of its original time. It passed before, so
    /// only the lists can cause a failure.
    fn is_revoked(&self, connection: &VerifiedConnection, crls: &Crls) -> bool {
        let params = FileInspector { now: connection.time, ..self.inspection() }.peer_verify_params(crls);
        let verify =
            |(certificate, intermediates)| connection.authorities.verify(certificate, intermediates, params);
        connection.chain.split_first().map(verify).is_some_and(|outcome| outcome.is_err())
    }

    fn inspection(&self) -> FileInspector<'_> {
        FileInspector { files: &self.files, role: self.role, now: UnixTime::now() }
    }
}

impl<C> State<C> {
    /// Registers a connection and returns the current configuration.
    fn register(&mut self, connection: Arc<VerifiedConnection>) -> Arc<LoadedConfig<C>> {
        if self.connections.len() == self.connections.capacity() {
            self.connections.retain(|item| item.socket.strong_count() > 0);
            // Reserve as much free capacity as there are live entries, so that pruning takes amortized
            // constant time.
            self.connections.reserve(self.connections.len());
        }
        self.connections.push(connection);
        Arc::clone(&self.loaded)
    }
}

impl<C> LoadedConfig<C> {
    fn new(
        inspection: &FileInspector<'_>,
        material: TlsMaterial,
        build: ConfigBuilder<'_, C>,
    ) -> Result<Arc<Self>, FileError> {
        let expiry_times = material.trusted().map(|item| item.not_after);
        let next_expiry = expiry_times.filter(|expiry| *expiry >= seconds(inspection.now)).min();
        Ok(Arc::new(Self { config: build(inspection, &material)?, material, next_expiry }))
    }
}

impl<C> fmt::Debug for Reloader<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

pub(crate) fn digest(contents: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    contents.hash(&mut hasher);
    hasher.finish()
}

fn seconds(time: UnixTime) -> i64 {
    time.as_secs().cast_signed()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
