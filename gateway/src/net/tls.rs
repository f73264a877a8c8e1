//! The service's certificates, their reloading, and the threads that run handshakes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use anyhow::Context;
use mqe_tls::{
    Acceptor, ClientAuth, Connector, Expiry, FileError, Files, Finding, Reload, Severity, TlsError,
};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::settings::{Admin, Config, DeviceListener, QueueManager, Section, TLS_RECORD_BYTES_MAX};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The nice value that handshake threads add to the service's.
const HANDSHAKE_NICENESS: i32 = 10;

/// The runtime for incoming handshakes. A handshake costs a hundred times as much as a request, and a fleet
/// reconnects all at once. Handshakes therefore run on their own threads at a lower priority, so that they do
/// not delay established connections.
static HANDSHAKES: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    let lower_priority = || {
        // On other systems, the nice value applies to the whole process. If the call fails, handshakes just
        // run at normal priority.
        if cfg!(target_os = "linux") {
            let _ = rustix::process::nice(HANDSHAKE_NICENESS);
        }
    };
    Builder::new_multi_thread()
        .thread_name("tls-handshake")
        .on_thread_start(lower_priority)
        .enable_time()
        .build()
});

/// The counts of full, resumed and failed handshakes of MQ clients, channel partners and devices.
static COUNTS: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];

/// Returns the numbers of full, resumed and failed handshakes.
pub(crate) fn handshake_counts() -> [u64; 3] {
    COUNTS.each_ref().map(|count| count.load(Ordering::Relaxed))
}

/// Returns the instruction for renewing a certificate in `file`.
pub(crate) fn renewal_advice(certificate: &mqe_tls::Certificate, file: &std::path::Path) -> String {
    // The command renews only server certificates, which are those with host names.
    if mqe_tls::issue::is_trial_certificate(certificate) && !certificate.alternative_names.is_empty() {
        format!("run `mqe-gateway certificates renew`, or replace {}", file.display())
    } else {
        format!("replace {}", file.display())
    }
}

/// Runs a server's handshake. Dropping the future closes the socket.
pub(super) async fn accept(
    acceptor: Acceptor,
    socket: TcpStream,
    timeout: Duration,
) -> Result<mqe_tls::Stream, TlsError> {
    let handshake = async move {
        let outcome = acceptor.accept(socket, timeout).await;
        let kind = outcome.as_ref().map_or(2, |stream| usize::from(stream.is_resumed()));
        COUNTS[kind].fetch_add(1, Ordering::Relaxed);
        outcome
    };
    let Ok(runtime) = &*HANDSHAKES else { return handshake.await };
    AbortOnDropHandle::new(runtime.spawn(handshake))
        .await
        .map_err(|error| TlsError::Other(error.to_string()))?
}

/// Runs a slow computation for a login at the priority of handshakes. Returns `None` if it panics.
pub(crate) async fn at_low_priority<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    #[cfg(test)]
    if turmoil::in_simulation() {
        return Some(work());
    }
    match &*HANDSHAKES {
        Ok(runtime) => runtime.spawn_blocking(work).await.ok(),
        Err(_) => crate::system::blocking(work).await.ok(),
    }
}

/// The acceptors of the listeners that use TLS, and the connector for channels and peers.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    pub(crate) mq: Option<Acceptor>,
    /// The acceptors of the device listeners, by title.
    devices: BTreeMap<String, Option<Acceptor>>,
    pub(crate) admin: Option<Acceptor>,
    outbound_files: Files,
    outbound: OnceLock<Connector>,
    watched: Mutex<Vec<WatchedFiles>>,
}

#[derive(Debug, Clone)]
struct WatchedFiles {
    /// The configuration section that uses the files.
    section: String,
    files: Arc<dyn Reload>,
    /// The error of the last reload, if it failed.
    error: Option<FileError>,
}

impl Certificates {
    /// Loads every file that the configuration names.
    pub(crate) fn load(config: &Config) -> anyhow::Result<Self> {
        let loaded = Self { outbound_files: config.tls.outbound_files(), ..Self::default() };
        let acceptor = |section: &str, is_required: bool, record_bytes: u32| -> anyhow::Result<_> {
            let Some(files) = config.listener_files(section) else { return Ok(None) };
            let client_auth = if is_required { ClientAuth::Required } else { ClientAuth::Optional };
            let acceptor = Acceptor::with_record_limit(files, client_auth, record_bytes as usize)
                .with_context(|| format!("[{section}] tls"))?;
            loaded.watch(format!("[{section}]"), acceptor.clone());
            Ok(Some(acceptor))
        };
        // The client certificate is optional here, because the channel's SSLCAUTH decides, and the channel is
        // known only after the handshake.
        let mq = acceptor(QueueManager::NAME, false, TLS_RECORD_BYTES_MAX)?;
        let mut devices = BTreeMap::new();
        for (listener, _) in config.device_listeners() {
            let acceptor =
                acceptor(&listener.title(), listener.needs_certificate(), listener.tls_record_bytes_max)?;
            devices.insert(listener.title(), acceptor);
        }
        let admin = acceptor(Admin::NAME, config.admin.client_ca_file.is_some(), TLS_RECORD_BYTES_MAX)?;
        if config.tls.ca_file.is_some() || config.sharding.tls || config.peers.iter().any(|peer| peer.tls) {
            loaded.outbound().context("[tls]")?;
        } else if config.tls.outgoing_cert_file.is_some()
            // Missing system CAs are not an error here, because each source may have its own.
            && let Err(error @ FileError::Invalid { .. }) = loaded.outbound()
        {
            return Err(error).context("[tls]");
        }
        Ok(Self { mq, devices, admin, ..loaded })
    }

    /// Returns a set with the same acceptors and connector, but without the files that were added with
    /// [`Certificates::watch`].
    pub(crate) fn duplicate(&self) -> Self {
        let copy = Self { outbound_files: self.outbound_files.clone(), ..Self::default() };
        let share = |section: &str, acceptor: &Option<Acceptor>| {
            acceptor.clone().inspect(|acceptor| copy.watch(format!("[{section}]"), acceptor.clone()))
        };
        let mq = share(QueueManager::NAME, &self.mq);
        let devices =
            self.devices.iter().map(|(title, acceptor)| (title.clone(), share(title, acceptor))).collect();
        let admin = share(Admin::NAME, &self.admin);
        self.outbound.get().into_iter().for_each(|connector| copy.watch("[tls]", connector.clone()));
        Self { mq, devices, admin, outbound: self.outbound.clone(), ..copy }
    }

    /// Returns the acceptor of a device listener, if it uses TLS.
    pub(crate) fn for_devices(&self, listener: &DeviceListener) -> Option<&Acceptor> {
        self.devices.get(&listener.title())?.as_ref()
    }

    /// Returns the connector for sender channels and peers. It is loaded on first use, which may read the
    /// system's CAs.
    pub(crate) fn outbound(&self) -> Result<Connector, FileError> {
        if let Some(connector) = self.outbound.get() {
            return Ok(connector.clone());
        }
        let connector = Connector::new(self.outbound_files.clone())?;
        let register = || {
            self.watch("[tls]", connector.clone());
            connector
        };
        Ok(self.outbound.get_or_init(register).clone())
    }

    /// Registers more certificate files for reloading and for `status`.
    pub(crate) fn watch(&self, section: impl Into<String>, files: impl Reload + 'static) {
        self.watched().push(WatchedFiles { section: section.into(), files: Arc::new(files), error: None });
    }

    /// Rereads all files. Returns a line for each set that changed, or an error for the sets that could not
    /// be reloaded.
    pub(crate) async fn reload(self: &Arc<Self>) -> anyhow::Result<Vec<String>> {
        let (this, watched) = (Arc::clone(self), self.watched().clone());
        if watched.is_empty() {
            return Ok(Vec::new());
        }
        let reload =
            move || watched.iter().enumerate().filter_map(|(at, entry)| this.reload_one(at, entry)).collect();
        let before = self.findings();
        let mut changed: Vec<String> = crate::system::blocking(reload).await?;
        for finding in self.findings().iter().filter(|finding| !before.contains(finding)) {
            log(finding);
            changed.push(format!("note: {finding}"));
        }
        let errors = self.errors();
        anyhow::ensure!(errors.is_empty(), errors.join("; "));
        Ok(changed)
    }

    /// Fails if [`Certificates::reload`] would, and changes nothing.
    pub(crate) async fn check_reload(&self) -> anyhow::Result<()> {
        let watched = self.watched().clone();
        let check = |WatchedFiles { section, files, .. }: &WatchedFiles| {
            files.check_reload().with_context(|| format!("{section} would keep its previous certificates"))
        };
        crate::system::blocking(move || watched.iter().try_for_each(check)).await?
    }

    fn reload_one(
        &self,
        index: usize,
        WatchedFiles { section, files, error: before }: &WatchedFiles,
    ) -> Option<String> {
        let outcome = files.reload();
        self.watched()[index].error = outcome.clone().err();
        match outcome {
            Ok(true) => {
                tracing::info!(user = section, "certificates reloaded");
                return Some(format!("{section}: certificates reloaded"));
            }
            Err(error) if before.as_ref() != Some(&error) => {
                tracing::warn!(user = section, %error, "cannot reload certificates; the previous ones stay in use");
            }
            _ => {}
        }
        None
    }

    /// Reloads changed files until stopped.
    pub(crate) async fn poll(self: Arc<Self>, stop: CancellationToken) {
        self.findings().iter().for_each(log);
        while stop.run_until_cancelled(tokio::time::sleep(POLL_INTERVAL)).await.is_some() {
            // Errors are logged, and stay in `errors` until they are fixed.
            let _ = self.reload().await;
        }
    }

    /// Describes the files that could not be reloaded.
    pub(crate) fn errors(&self) -> Vec<String> {
        // Group by error, because listeners often share their files.
        let mut sections_by_error: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for WatchedFiles { section, error, .. } in self.watched().iter() {
            if let Some(error) = error {
                sections_by_error.entry(error.to_string()).or_default().push(section.clone());
            }
        }
        let describe = |(error, sections): (String, Vec<String>)| {
            let verb = if sections.len() == 1 { "keeps its" } else { "keep their" };
            format!("{} {verb} previous certificates: {error}", sections.join(", "))
        };
        sections_by_error.into_iter().map(describe).collect()
    }

    /// Returns the problems found in the files in use, most serious first. Duplicates are removed, because
    /// listeners often share files.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let watched = self.watched().clone();
        let mut all: Vec<_> = watched.iter().flat_map(|watched| watched.files.findings()).collect();
        all.sort();
        all.dedup();
        all
    }

    /// Returns the expiry of the certificates in use, the earliest for each file.
    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let mut all: Vec<_> = self.watched().iter().flat_map(|watched| watched.files.expiries()).collect();
        all.sort_by_key(|expiry| (expiry.file.clone(), expiry.certificate.not_after));
        all.dedup_by(|later, first| later.file == first.file);
        all
    }

    fn watched(&self) -> MutexGuard<'_, Vec<WatchedFiles>> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn log(Finding { severity, file, text, .. }: &Finding) {
    let file = file.display();
    match severity {
        Severity::Note => tracing::info!(%file, "{text}"),
        _ => tracing::warn!(%file, "{text}"),
    }
}
