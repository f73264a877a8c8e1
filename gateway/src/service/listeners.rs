//! Starts the HTTP listeners, and keeps the list of all open listeners for `status`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use anyhow::Context;
use tokio::net::TcpListener;

use super::api::backend::Backend;
use super::api::routes;
use super::{Service, Sockets};
use crate::admin::{self, AccessConfig, AdminBounds, AdminSocket, LocalApi};
use crate::mq::MqServer;
use crate::net::{self, DESCRIPTORS};
use crate::schema::{ListenerReport, ListenerTls};
use crate::settings::{Config, DeviceListener};

/// The list of open listeners.
#[derive(Debug, Default)]
pub(super) struct OpenListeners {
    all: Mutex<Vec<ListenerReport>>,
    /// The device listeners, with the addresses to which they are bound.
    pub(super) devices: OnceLock<Vec<(DeviceListener, SocketAddr)>>,
    /// The problem to report if the admin socket could not be opened. Local commands then depend on the admin
    /// certificate.
    pub(super) problem: OnceLock<String>,
}

impl OpenListeners {
    pub(super) fn add(&self, name: &str, address: impl ToString, tls: ListenerTls) {
        self.all().push(ListenerReport { name: name.to_owned(), address: address.to_string(), tls });
    }

    pub(super) fn remove(&self, name: &str) {
        self.all().retain(|listener| listener.name != name);
    }

    /// Returns the configured listeners, followed by the MQSC LISTENER objects.
    pub(super) fn report(&self) -> Vec<ListenerReport> {
        let mut all = self.all().clone();
        all.sort_by_key(|listener| listener.name.contains('('));
        all
    }

    fn all(&self) -> MutexGuard<'_, Vec<ListenerReport>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Service {
    pub(super) fn register_listeners(&self, config: &Config, sockets: &Sockets) -> anyhow::Result<()> {
        let listening = &self.backend.open_listeners;
        listening.add("mq", sockets.mq.local_addr()?, mq_tls(&self.mq));
        let mut devices = Vec::new();
        for (settings, socket) in &sockets.devices {
            let tls = listener_tls(settings.tls, settings.needs_certificate());
            listening.add(&settings.name, socket.local_addr()?, tls);
            if !config.is_sharding_listener(settings) {
                devices.push((DeviceListener::clone(settings), socket.local_addr()?));
            }
        }
        listening.devices.get_or_init(|| devices);
        Ok(())
    }

    /// Starts the tasks of a hub or member, and takes their listener from `sockets`.
    pub(super) fn start_sharding(&self, config: &Config, sockets: &mut Sockets) {
        let listener = sockets.devices.pop_if(|(settings, _)| config.is_sharding_listener(settings));
        let Some((shard, listener)) = self.backend.shard.as_ref().zip(listener) else { return };
        let devices = self.backend.open_listeners.devices.get().map_or(&[][..], Vec::as_slice);
        let api = LocalApi::new(Arc::clone(&self.backend), routes::routes, admin_bounds(config));
        shard.start(listener, devices, (api, Arc::clone(&self.devices.peers)), &self.tasks);
    }

    pub(super) fn start_admin(
        &self,
        config: &Config,
        listener: TcpListener,
        token: String,
    ) -> anyhow::Result<()> {
        let (listening, directory) = (&self.backend.open_listeners, &config.store.directory);
        listening.add(
            "admin",
            listener.local_addr()?,
            listener_tls(config.admin.tls, config.admin.client_ca_file.is_some()),
        );
        let socket = open_admin_socket(directory);
        match &socket {
            Ok(socket) => listening.add("admin-socket", socket.path().display(), ListenerTls::Off),
            Err(error) if config.admin.tls => drop(listening.problem.set(format!(
                "{error}; local commands therefore fail if the certificate of [admin] does: use a data directory \
                 on a file system that supports sockets"
            ))),
            Err(_) => {}
        }
        // A takeover rereads the configuration, but keeps the listeners and `[ha]`. Check whether the file
        // has changes that need a restart.
        if self.backend.node.is_some() {
            self.backend.reloader.compare_with_file(config);
        }
        let bounds = admin_bounds(config);
        if let Some(listener) = self.backend.tolerate_on_node(listen_for_monitoring(config))? {
            listening.add("monitoring", listener.local_addr()?, ListenerTls::Off);
            let serve = admin::serve_monitoring(
                listener,
                Arc::<Backend>::clone(&self.backend),
                bounds,
                self.admin_stop.clone(),
            );
            self.tasks.spawn("monitoring listener", serve);
        }
        let (operators, tls) = (Some(directory.clone()), self.certificates.admin.clone());
        let access = AccessConfig {
            token,
            operators,
            provider: admin::Provider::new(&config.oidc)?,
            tls,
            socket: socket.ok(),
            console: config.admin.console,
        };
        let serve = admin::serve_api(
            listener,
            access,
            Arc::clone(&self.backend),
            routes::routes,
            bounds,
            self.admin_stop.clone(),
        );
        self.tasks.spawn("admin listener", serve);
        Ok(())
    }
}

/// Returns the TLS state that all MQ listeners share.
pub(super) fn mq_tls(server: &MqServer) -> ListenerTls {
    match (&server.tls, server.channels.requires_tls) {
        (None, _) => ListenerTls::Off,
        (Some(_), false) => ListenerTls::Optional,
        (Some(_), true) => ListenerTls::Required,
    }
}

fn listener_tls(is_on: bool, needs_client_certificate: bool) -> ListenerTls {
    match (is_on, needs_client_certificate) {
        (false, _) => ListenerTls::Off,
        (true, false) => ListenerTls::Required,
        (true, true) => ListenerTls::Mutual,
    }
}

/// Opens the admin socket, and logs a failure. The service can run without one.
pub(super) fn open_admin_socket(directory: &Path) -> std::io::Result<AdminSocket> {
    AdminSocket::bind(directory)
        .inspect_err(|error| tracing::warn!("{error}; commands will use [admin] listen"))
}

pub(super) fn admin_bounds(config: &Config) -> AdminBounds {
    let bounds = AdminBounds::from(&config.admin);
    AdminBounds { connections_max: bounds.connections_max.min(DESCRIPTORS.admin_connections_max()), ..bounds }
}

pub(super) fn listen_for_monitoring(config: &Config) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = config.admin.monitoring_listen else { return Ok(None) };
    // Discard the error from `listen`, because it suggests a command-line option that this listener does not
    // have.
    let listener = net::listen("monitoring", address).ok().with_context(|| {
        format!("[admin] monitoring_listen: cannot listen on {address}; it is in use, or not an address of this machine")
    })?;
    tracing::info!(address = %listener.local_addr()?, "serving health checks and metrics");
    Ok(Some(listener))
}
