//! The state that a node's threads share: its configuration, its role, and the other nodes' reports.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use store::mirror::Lease;

use super::ConfigCheck;
use crate::ha;
use crate::net::Certificates;
use crate::schema::{HaReport, NodeReport, NodeRole};
use crate::service::Invocation;
use crate::settings::Config;

pub(in crate::service) struct NodeState {
    pub(super) invocation: Invocation,
    check: ConfigCheck,
    lease_time: Duration,
    /// The TLS connector for the database, which is kept across role changes.
    connector: Option<mqe_tls::Connector>,
    current: Mutex<NodeStateInner>,
}

struct NodeStateInner {
    config: Arc<Config>,
    report: HaReport,
    lease: Option<Arc<Lease>>,
    is_serving: bool,
}

impl NodeState {
    pub(super) fn new(config: Config, invocation: Invocation, check: ConfigCheck) -> anyhow::Result<Self> {
        let connector = ha::connector(&config)?;
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let own = NodeReport { node: ha::node_name(&config), version, ..NodeReport::default() };
        let (lease_time, report) = (config.ha.lease(), HaReport { own, others: Vec::new() });
        let current = NodeStateInner { config: Arc::new(config), report, lease: None, is_serving: false };
        Ok(Self { invocation, check, lease_time, connector, current: current.into() })
    }

    /// Prepares a connection to the database.
    pub(super) fn database(&self) -> anyhow::Result<pg_mirror::Database> {
        ha::database_with_connector(&self.config(), self.connector.clone())
    }

    /// Includes the certificates for the database in reloads and in `status`.
    pub(in crate::service) fn watch_certificates(&self, certificates: &Certificates) {
        self.connector.iter().for_each(|connector| certificates.watch("[ha]", connector.clone()));
    }

    pub(super) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.lock().config)
    }

    /// Rejects a configuration with which this node could not serve.
    pub(super) fn check(&self, config: &Config) -> anyhow::Result<()> {
        (self.check)(config, &self.invocation.registry)
    }

    /// Loads the configuration that a takeover would use now. Changes to the listeners, the directory and
    /// `[ha]` need a restart, so their old values are kept.
    pub(super) fn load_next_config(&self) -> anyhow::Result<Config> {
        let Invocation { file, overrides, .. } = &self.invocation;
        let (old, mut new) = (self.config(), Config::load(file.as_deref(), overrides)?);
        anyhow::ensure!(
            (new.gateway.name, new.queue_manager.name) == (old.gateway.name, old.queue_manager.name),
            "the names of the gateway and the queue manager cannot change"
        );
        (new.queue_manager.listen, new.devices.listen) = (old.queue_manager.listen, old.devices.listen);
        (new.mqtt.listen, new.http.listen, new.admin.listen) =
            (old.mqtt.listen, old.http.listen, old.admin.listen);
        (new.store.directory, new.ha) = (old.store.directory.clone(), old.ha.clone());
        Ok(new)
    }

    /// Rereads the configuration, as a restart would. If it is invalid, keeps the previous one, so that a
    /// takeover remains possible.
    pub(super) fn reload(&self) {
        match self.load_next_config().and_then(|config| self.check(&config).map(|()| config)) {
            Ok(config) => {
                let changes = self.config().changes(&config);
                tracing::info!(
                    ?changes,
                    "read the configuration again; listeners, the directory and [ha] need a restart"
                );
                self.lock().config = Arc::new(config);
            }
            Err(error) => tracing::error!("keeping the previous configuration: {error:#}"),
        }
    }

    pub(super) fn lease_time(&self) -> Duration {
        self.lease_time
    }

    /// Returns how often a standby reads the mirror's head, and how often the active node checks its lease.
    pub(super) fn poll_period(&self) -> Duration {
        (self.lease_time / 100).max(Duration::from_millis(25))
    }

    pub(super) fn lease(&self) -> Option<Arc<Lease>> {
        self.lock().lease.clone()
    }

    pub(super) fn set_lease(&self, lease: Option<Arc<Lease>>) {
        let mut current = self.lock();
        (current.lease, current.is_serving) = (lease, false);
    }

    /// Records that the takeover is complete.
    pub(in crate::service) fn set_serving(&self) {
        self.lock().is_serving = true;
    }

    pub(super) fn is_serving(&self) -> bool {
        self.lock().is_serving
    }

    pub(super) fn edit_report<T>(&self, edit: impl FnOnce(&mut HaReport) -> T) -> T {
        edit(&mut self.lock().report)
    }

    /// Records the standby's problem, and logs it if it is new.
    pub(super) fn set_problem(&self, problem: Option<String>) {
        let before = self.edit_report(|report| std::mem::replace(&mut report.own.problem, problem.clone()));
        match problem {
            problem if problem == before => {}
            Some(problem) => tracing::warn!("the standby is waiting: {problem}"),
            None => tracing::info!("the standby is following the database"),
        }
    }

    pub(in crate::service) fn report(&self) -> HaReport {
        let (mut report, lease) = (self.edit_report(|report| report.clone()), self.lease());
        if let Some(lease) = lease.filter(|lease| lease.end().is_none()) {
            let (epoch, seq, problem) =
                (lease.epoch(), lease.seq(), lease.error().map(|error| error.to_string()));
            report.own =
                NodeReport { role: NodeRole::Active, epoch, seq, lag_bytes: 0, problem, ..report.own };
        }
        // Drop reports from the active nodes of older epochs. A node that lost the lease may have been unable
        // to update its report.
        let epoch = report.own.epoch;
        report.others.retain(|other| other.role == NodeRole::Standby || other.epoch >= epoch);
        report
    }

    fn lock(&self) -> MutexGuard<'_, NodeStateInner> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
