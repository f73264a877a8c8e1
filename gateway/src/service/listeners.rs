//! Starts the HTTP listeners: the admin API, and the optional one for health checks and metrics.

use std::sync::Arc;

use anyhow::Context;
use tokio::net::TcpListener;

use super::backend::Backend;
use super::{Service, queries};
use crate::admin::{self, Access, AdminBackend, AdminBounds};
use crate::net::{self, DESCRIPTORS};
use crate::settings::Config;

impl Service {
    pub(super) fn start_admin(
        &self,
        config: &Config,
        listener: TcpListener,
        token: String,
    ) -> anyhow::Result<()> {
        let backend: Arc<dyn AdminBackend> = Arc::<Backend>::clone(&self.backend);
        let bounds = admin_bounds(config);
        if let Some(listener) = listen_for_monitoring(config)? {
            let serve = admin::serve_monitoring(listener, Arc::clone(&backend), bounds, self.last.clone());
            self.tasks.spawn("monitoring listener", serve);
        }
        let operators = Some(config.store.directory.clone());
        let access =
            Access { token, operators, tls: self.certificates.admin.clone(), console: config.admin.console };
        let serve =
            admin::serve_with(listener, access, (backend, queries::routes), bounds, self.last.clone());
        self.tasks.spawn("admin listener", serve);
        Ok(())
    }
}

pub(super) fn admin_bounds(config: &Config) -> AdminBounds {
    let bounds = AdminBounds::from(&config.admin);
    AdminBounds { connections_max: bounds.connections_max.min(DESCRIPTORS.admin_connections_max()), ..bounds }
}

pub(super) fn listen_for_monitoring(config: &Config) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = config.admin.monitoring_listen else { return Ok(None) };
    // The error of `listen` would suggest a command-line option that this listener lacks.
    let listener = net::listen("monitoring", address).ok().with_context(|| {
        format!("[admin] monitoring_listen: cannot listen on {address}; it is in use, or not an address of this machine")
    })?;
    tracing::info!(address = %listener.local_addr()?, "serving health checks and metrics");
    Ok(Some(listener))
}
