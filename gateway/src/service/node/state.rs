//! The state that a node's threads share: its configuration, its role, and the other nodes' reports.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::Thread;
use std::time::Duration;

use anyhow::Context;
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
    /// The connection for the shared audit trail. Its commits wait for a replica, which must not delay the reports.
    pub(in crate::service) audit_database: Arc<pg_mirror::Database>,
    /// The thread that publishes the report. It is woken when the role changes.
    pub(super) reporter: OnceLock<Thread>,
    current: Mutex<NodeStateInner>,
}

struct NodeStateInner {
    config: Arc<Config>,
    /// The last valid certificates of `config`.
    certificates: Option<Certificates>,
    report: HaReport,
    lease: Option<Arc<Lease>>,
    is_serving: bool,
    /// Why the configuration file is not in effect.
    config_problem: Option<String>,
    /// Why the last term ended. It is kept until the node serves, so that an alert outlasts the retries.
    term_failure: Option<String>,
    /// The failures that the node has tolerated in its current role.
    tolerated: Vec<String>,
    /// The speed at which the standby fetches files, in bytes per second, if it is slow.
    slow_fetch_rate: Option<u64>,
}

impl NodeState {
    pub(super) fn new(config: Config, invocation: Invocation, check: ConfigCheck) -> anyhow::Result<Self> {
        let connector = ha::connector(&config)?;
        let audit_database = Arc::new(ha::database_with_connector(&config, connector.clone())?);
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let own = NodeReport {
            node: ha::node_name(&config),
            version,
            schema_version_max: pg_mirror::SCHEMA_VERSION,
            feature_level: NodeReport::FEATURE_LEVEL,
            ..NodeReport::default()
        };
        let (lease_time, report) = (config.ha.lease(), HaReport { own, others: Vec::new() });
        let current = NodeStateInner {
            config: Arc::new(config),
            certificates: None,
            report,
            lease: None,
            is_serving: false,
            config_problem: None,
            term_failure: None,
            tolerated: Vec::new(),
            slow_fetch_rate: None,
        };
        Ok(Self {
            invocation,
            check,
            lease_time,
            connector,
            audit_database,
            reporter: OnceLock::new(),
            current: current.into(),
        })
    }

    /// Prepares a connection to the database.
    pub(super) fn database(&self) -> anyhow::Result<pg_mirror::Database> {
        ha::database_with_connector(&self.config(), self.connector.clone())
    }

    /// Loads the certificates for a new role, including those for the database. If a file has become invalid,
    /// the last valid ones are used, and their watcher reports the file.
    pub(in crate::service) fn certificates(&self) -> anyhow::Result<Certificates> {
        let loaded = Certificates::load(&self.config());
        let mut current = self.lock();
        let certificates = match (loaded, &current.certificates) {
            (Ok(loaded), _) => current.certificates.insert(loaded).duplicate(),
            (Err(error), Some(previous)) => {
                tracing::error!("keeping the previous certificates: {error:#}");
                previous.duplicate()
            }
            (Err(error), None) => return Err(error),
        };
        self.connector.iter().for_each(|connector| certificates.watch("[ha]", connector.clone()));
        Ok(certificates)
    }

    /// Updates the active node's copies of the users and operators.
    pub(in crate::service) fn update_accounts(&self) -> anyhow::Result<()> {
        let lease = self.lease().context("this node is not active")?;
        let is_current = OnceLock::new();
        let confirm = || {
            is_current.get_or_init(|| lease.confirm()).is_ok()
                && ha::accounts::has_last_step(&self.audit_database, &lease)
        };
        ha::accounts::download(&self.audit_database, &self.config().store.directory, &confirm)?;
        Ok(is_current.into_inner().unwrap_or(Ok(()))?)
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
        new.listeners.clone_from(&old.listeners);
        (new.store.directory, new.ha) = (old.store.directory.clone(), old.ha.clone());
        Ok(new)
    }

    /// Rereads the configuration, as a restart would, and returns `true` if it is valid. Otherwise keeps the
    /// previous one, so that a takeover remains possible.
    pub(super) fn reload(&self) -> bool {
        let load = || {
            let config = self.load_next_config()?;
            self.check(&config)?;
            anyhow::Ok((Certificates::load(&config)?, config))
        };
        match load() {
            Ok((certificates, config)) => {
                let changes = self.config().changes(&config);
                tracing::info!(
                    ?changes,
                    "read the configuration again; listeners, the directory and [ha] need a restart"
                );
                let mut current = self.lock();
                (current.config, current.certificates) = (Arc::new(config), Some(certificates));
                current.config_problem = None;
                true
            }
            Err(error) => {
                let problem = format!("keeping the previous configuration: {error:#}");
                tracing::error!("{problem}");
                self.lock().config_problem = Some(problem);
                false
            }
        }
    }

    pub(super) fn has_config_problem(&self) -> bool {
        self.lock().config_problem.is_some()
    }

    /// Records that the active node has reloaded the configuration file.
    pub(in crate::service) fn clear_config_problem(&self) {
        self.lock().config_problem = None;
    }

    /// Logs a failure that does not end the current role, and reports it until the role changes.
    pub(in crate::service) fn add_role_problem(&self, problem: String) {
        let tolerated = &mut self.lock().tolerated;
        if !tolerated.contains(&problem) {
            tracing::error!("{problem}");
            tolerated.push(problem);
        }
    }

    /// Returns the result of a step that the role can do without. A failure is reported, and gives the default.
    pub(in crate::service) fn tolerate<T: Default>(&self, result: Result<T, impl Into<anyhow::Error>>) -> T {
        result.map_err(|error| self.add_role_problem(format!("{:#}", error.into()))).unwrap_or_default()
    }

    pub(super) fn clear_role_problems(&self) {
        self.lock().tolerated.clear();
    }

    pub(super) fn set_term_failure(&self, failure: Option<String>) {
        self.lock().term_failure = failure;
        self.wake_reporter();
    }

    pub(super) fn set_slow_fetch_rate(&self, rate: Option<u64>) {
        self.lock().slow_fetch_rate = rate;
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
        lease.iter().for_each(|lease| lease.set_has_older_node(self.report().has_older_node()));
        let mut current = self.lock();
        (current.lease, current.is_serving) = (lease, false);
        current.tolerated.clear();
        self.wake_reporter();
    }

    /// Records that the takeover is complete.
    pub(in crate::service) fn set_serving(&self) {
        let mut current = self.lock();
        (current.is_serving, current.term_failure) = (true, None);
        self.wake_reporter();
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
        let current = self.lock();
        let (mut report, lease, is_starting) =
            (current.report.clone(), current.lease.clone(), !current.is_serving);
        let problems = current.term_failure.iter().chain(&current.config_problem).chain(&current.tolerated);
        report.own.role_problems = problems.cloned().collect();
        let slow_fetch_rate = current.slow_fetch_rate;
        drop(current);
        let slow_rate = lease.as_ref().map_or(slow_fetch_rate, |lease| lease.slow_link_rate());
        report.own.role_problems.extend(slow_rate.map(|rate| {
            format!(
                "large transfers to or from the database are slow, at {}/s",
                crate::schema::human::bytes(rate)
            )
        }));
        if let Some(lease) = lease.filter(|lease| lease.end().is_none()) {
            let (epoch, seq, problem) =
                (lease.epoch(), lease.seq(), lease.error().map(|error| error.to_string()));
            report.own = NodeReport {
                role: NodeRole::Active,
                epoch,
                seq,
                lag_bytes: 0,
                problem,
                is_starting,
                ..report.own
            };
        }
        // Drop reports from the active nodes of older epochs. A node that lost the lease may have been unable
        // to update its report.
        let epoch = report.own.epoch;
        report.others.retain(|other| other.role == NodeRole::Standby || other.epoch >= epoch);
        report
    }

    fn wake_reporter(&self) {
        self.reporter.get().into_iter().for_each(Thread::unpark);
    }

    fn lock(&self) -> MutexGuard<'_, NodeStateInner> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
