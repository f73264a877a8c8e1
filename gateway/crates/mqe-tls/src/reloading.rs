//! Keeps the configuration built from the last valid files, and closes connections whose certificates become revoked.

use std::collections::HashSet;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::certificate::{self, Certificate, Revocable};
use crate::error::{FileError, TlsError};
use crate::files::{Files, Material};
use crate::stream::{Socket, Stream};

/// A certificate in use, and the file it came from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The file.
    pub file: PathBuf,
    /// The certificate.
    pub certificate: Certificate,
}

/// What acceptors and connectors have in common.
pub trait Reload: fmt::Debug + Send + Sync {
    /// Reads the files again, and returns whether they changed. After an error the previous ones stay in use.
    fn reload(&self) -> Result<bool, FileError>;

    /// Returns the certificate of this end's chain that expires first, and the trusted CA that expires last.
    fn expiries(&self) -> Vec<Expiry>;
}

pub(crate) struct Reloading<C> {
    files: Files,
    /// Held while loading, so that handshakes never wait for a file. It has the digest and outcome of the last attempt.
    attempt: Mutex<(u64, Result<(), FileError>)>,
    state: Mutex<State<C>>,
}

struct State<C> {
    loaded: Loaded<C>,
    /// The connections that a later revocation list may close.
    live: Vec<(Weak<Socket>, Vec<Revocable>)>,
}

struct Loaded<C> {
    config: Arc<C>,
    revoked: HashSet<Revocable>,
    expiries: Vec<Expiry>,
}

type Build<'a, C> = &'a dyn Fn(&Material) -> Result<C, FileError>;

impl<C> Reloading<C> {
    pub(crate) fn load(files: Files, build: Build<'_, C>) -> Result<Self, FileError> {
        let contents = files.read()?;
        let loaded = Loaded::new(&files, contents.parse()?, build)?;
        let state = Mutex::new(State { loaded, live: Vec::new() });
        Ok(Self { files, attempt: Mutex::new((digest(&contents), Ok(()))), state })
    }

    pub(crate) fn files(&self) -> &Files {
        &self.files
    }

    pub(crate) fn config(&self) -> Arc<C> {
        Arc::clone(&lock(&self.state).loaded.config)
    }

    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        lock(&self.state).loaded.expiries.clone()
    }

    pub(crate) fn reload(&self, build: Build<'_, C>) -> Result<bool, FileError> {
        let mut attempt = lock(&self.attempt);
        let contents = self.files.read()?;
        let digest = digest(&contents);
        if digest == attempt.0 {
            return attempt.1.clone().map(|()| false);
        }
        let loaded = contents.parse().and_then(|material| Loaded::new(&self.files, material, build));
        *attempt = (digest, loaded.as_ref().map(drop).map_err(Clone::clone));
        let mut state = lock(&self.state);
        state.loaded = loaded?;
        for (socket, _) in state.live.iter().filter(|(_, chain)| state.loaded.revokes(chain)) {
            if let Some(socket) = socket.upgrade() {
                socket.revoke();
            }
        }
        Ok(true)
    }

    /// Registers a new connection. It is checked here too, because the list may have changed during its handshake.
    pub(crate) fn watch(&self, stream: &Stream) -> Result<(), TlsError> {
        if self.files.crl.is_none() {
            return Ok(());
        }
        let parsed = stream.peer_chain().iter().filter_map(|der| certificate::parse(der));
        let chain: Vec<_> = parsed.map(|parsed| certificate::revocable(&parsed)).collect();
        let mut state = lock(&self.state);
        if state.loaded.revokes(&chain) {
            return Err(TlsError::revoked());
        }
        if state.live.len() == state.live.capacity() {
            state.live.retain(|(socket, _)| socket.strong_count() > 0);
            // Leaves room for as many again, so that pruning takes constant time per connection.
            let open = state.live.len();
            state.live.reserve(open);
        }
        state.live.push((stream.weak_socket(), chain));
        Ok(())
    }
}

impl<C> Loaded<C> {
    fn new(files: &Files, material: Material, build: Build<'_, C>) -> Result<Self, FileError> {
        let chain = material.identity.iter().flat_map(|identity| &identity.cert);
        let own = chain.filter_map(|der| Certificate::parse(der)).min_by_key(|parsed| parsed.not_after);
        // A bundle keeps an old CA beside its successor, so only the last one matters.
        let authorities = material.authorities.iter().filter_map(|der| Certificate::parse(der));
        let ca = authorities.max_by_key(|parsed| parsed.not_after);
        let expiries = [files.cert.clone().zip(own), files.ca.clone().zip(ca)].into_iter().flatten();
        let expiries = expiries.map(|(file, certificate)| Expiry { file, certificate }).collect();
        Ok(Self { config: Arc::new(build(&material)?), revoked: material.revoked, expiries })
    }

    fn revokes(&self, chain: &[Revocable]) -> bool {
        chain.iter().any(|certificate| self.revoked.contains(certificate))
    }
}

impl<C> fmt::Debug for Reloading<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

fn digest(contents: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    contents.hash(&mut hasher);
    hasher.finish()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The error for a rustls configuration that cannot be built. Only a revocation list can cause it.
pub(crate) fn unusable(files: &Files, error: impl fmt::Display) -> FileError {
    let path = files.crl.as_ref().or(files.ca.as_ref()).or(files.cert.as_ref());
    FileError::invalid(&path.cloned().unwrap_or_default(), format!("the file cannot be used: {error}"))
}
