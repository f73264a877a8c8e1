//! Reloads the configuration file while the service runs. Every step that can fail is tried before anything
//! changes. `Config::with_reloadable_settings` defines which keys take effect.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use mqe::DeviceName;
use mqe::area::{Classes, TokenDigest};
use mqe_exits::{Chain, Registry};
use tokio::sync::{Mutex, Notify};

use super::exits::start_chain;
use super::state_factory::ConfigStateFactory;
use crate::audit::{Actor, Entry};
use crate::core::{AdminCommand, Command, CoreHandle, DeviceRights, Lane, PresenceSettings, Reconfiguration};
use crate::device;
use crate::net::Certificates;
use crate::remote::RemoteSettings;
use crate::schema::{Problem, RemoveMode, StatusReport};
use crate::settings::{Config, Overrides, RoutingGap};

/// The arguments and exit registry with which the service was started.
#[derive(Clone)]
pub(crate) struct Invocation {
    /// The path of the configuration file, or `None` if there is none.
    pub(crate) file: Option<PathBuf>,
    pub(crate) overrides: Overrides,
    pub(crate) registry: Arc<Registry>,
    /// Returns whether this program implements the IBM MQ tool with the given name.
    pub(crate) is_tool: fn(&str) -> bool,
}

pub(super) struct Reloader {
    pub(super) invocation: Invocation,
    /// Set if the store is mirrored.
    pub(super) node: Option<Arc<super::node::NodeState>>,
    pub(super) core: CoreHandle,
    pub(super) chain: Arc<Chain>,
    pub(super) certificates: Arc<Certificates>,
    pub(super) peers: Arc<device::Peers>,
    pub(super) shard: Option<Arc<crate::sharding::Shard>>,
    /// The configuration in effect. It is locked for the duration of a reload.
    pub(super) current: Mutex<ConfigStateFactory>,
    /// Wakes the device retirement task when the configuration has changed.
    pub(super) changed: Notify,
    /// The changes that the last reload could not apply.
    pub(super) needs_restart: tokio::sync::watch::Sender<Vec<String>>,
}

#[derive(Clone, Copy, PartialEq)]
enum ReloadScope {
    DryRun,
    Changes,
    /// Applies the changes, and also restarts the exits even if they are unchanged and have no data.
    ChangesAndExits,
}

impl Reloader {
    /// Reloads the configuration. Returns lines that describe the changes, including those that need a
    /// restart.
    pub(super) async fn reload(
        &self,
        remove: Option<RemoveMode>,
        dry_run: bool,
    ) -> Result<Vec<String>, Problem> {
        let scope = if dry_run { ReloadScope::DryRun } else { ReloadScope::Changes };
        self.apply(remove, scope).await.map_err(to_problem)
    }

    /// Reloads the configuration, and restarts the exits even if they have not changed.
    pub(super) async fn reload_all(&self) -> Result<Vec<String>, Problem> {
        self.apply(None, ReloadScope::ChangesAndExits).await.map_err(to_problem)
    }

    /// Handles SIGHUP by reloading the configuration and restarting the exits.
    pub(super) async fn on_sighup(&self) {
        let outcome = self.reload_all().await;
        let entry = Entry::new(Actor::with_name("signal", "SIGHUP"), "reload", serde_json::Value::Null);
        self.core.audit().record_unsynced(entry.with_outcome_and_result(&outcome)).await;
        match outcome {
            Ok(_) => tracing::info!("SIGHUP: the configuration was reloaded"),
            Err(error) if error.is_unavailable() => {
                tracing::error!(%error, "SIGHUP: the reload did not finish");
            }
            Err(error) => tracing::error!(error = error.detail, "SIGHUP: the configuration was not reloaded"),
        }
    }

    /// Restarts the exits from the configuration file, and ignores the rest of the file.
    pub(super) async fn restart_exits(&self) -> anyhow::Result<String> {
        let mut current = self.current.lock().await;
        let config = Config { exits: self.load_config()?.exits, ..Config::clone(&current.config) };
        let mut problems = Vec::new();
        config.check_exit_conflicts(&mut problems);
        if let Some(problem) = problems.first() {
            anyhow::bail!("{problem}; `exits reload` applies only the [[exit]] sections");
        }
        let new = ConfigStateFactory { config: Arc::new(config), ..current.clone() };
        let chain = start_chain(&new, &self.invocation.registry, &self.core, Some(&self.chain)).await?;
        self.shard.iter().for_each(|shard| shard.on_reload(&new.config));
        *current = new;
        let summary = self.switch_chain(chain).await;
        tracing::info!("{summary}");
        Ok(summary)
    }

    async fn apply(&self, remove: Option<RemoveMode>, scope: ReloadScope) -> anyhow::Result<Vec<String>> {
        let mut current = self.current.lock().await;
        let dry_run = scope == ReloadScope::DryRun;
        // Reload the certificates first, so that an error elsewhere in the configuration cannot delay a
        // revocation.
        let certificates = match dry_run {
            true => self.certificates.check_reload().await.map(|()| Vec::new())?,
            false => self.certificates.reload().await?,
        };
        let from_file = self.load_config()?;
        let config = Arc::new(current.config.with_reloadable_settings(&from_file));
        let exposed = config.exposed().into_iter().find(|(section, _)| Config::is_device_listener(section));
        if let Some((section, address)) = exposed.filter(|_| !config.insecure) {
            anyhow::bail!(
                "[{section}] at {address} would be reachable from other machines without a token; keep \
                 require_token = true"
            );
        }
        // Secret files are read for each connection. Check them and the certificates now, so that an error
        // does not first appear at the next connection.
        let peers = device::peers(&from_file)?;
        crate::sharding::hub_as_peer(&from_file)?;
        Certificates::load(&from_file)?;
        for source in &from_file.sources {
            RemoteSettings::from_config(&from_file, source)
                .with_context(|| format!("[[source]] {}", from_file.source_name(source)))?;
        }
        let new = ConfigStateFactory {
            rules: device::fleet_rules(&config)?,
            config: Arc::clone(&config),
            ..current.clone()
        };
        let mut summary = current.config.changes(&config);
        if enrolment_keys(&current.rules.classes) != enrolment_keys(&new.rules.classes) {
            summary.push("the enrolment keys have changed".to_owned());
        }
        let mut chain = None;
        // An exit reads its files, and a selector the classes, only when the chain starts.
        let has_inputs = config.exits.iter().any(|exit| {
            !exit.config.data.is_empty() || !exit.options.is_empty() || !exit.selector.classes.is_empty()
        });
        if scope == ReloadScope::ChangesAndExits || config.exits != current.config.exits || has_inputs {
            let previous = (!dry_run).then_some(&*self.chain);
            chain = Some(start_chain(&new, &self.invocation.registry, &self.core, previous).await?);
        }
        let devices = self.reconfigure(&current.config, &new, remove, dry_run).await;
        if let Some(unused) = chain.take_if(|_| dry_run || devices.is_err()) {
            unused.term().await;
        }
        summary.extend(devices?);
        if let Some(chain) = chain {
            summary.push(self.switch_chain(chain).await);
        }
        let restart_notes: Vec<_> =
            config.changes(&from_file).iter().map(|line| format!("needs a restart: {line}")).collect();
        if !dry_run {
            match &self.shard {
                Some(shard) => shard.on_reload(&config),
                None => self.peers.set(peers),
            }
            *current = new;
            self.changed.notify_one();
            self.node.iter().for_each(|node| node.clear_config_problem());
            self.needs_restart.send_replace(config.changes(&from_file));
            summary.iter().for_each(|line| tracing::info!(what = line, "reload"));
            restart_notes.iter().for_each(|line| tracing::warn!(what = line, "reload"));
        }
        summary.extend(certificates.into_iter().chain(restart_notes));
        if summary.is_empty() {
            summary.push("no change".to_owned());
        } else if dry_run {
            summary.push("dry run: nothing was applied".to_owned());
        }
        Ok(summary)
    }

    /// Records the differences between the file and the configuration that a takeover has just applied.
    pub(super) fn compare_with_file(&self, current: &Config) {
        self.needs_restart.send_replace(
            self.load_config().map(|from_file| current.changes(&from_file)).unwrap_or_default(),
        );
    }

    /// Returns the problem for `status` while a restart is pending. It omits the values, which may be
    /// confidential.
    pub(super) fn problem(&self) -> Option<String> {
        let changes = self.needs_restart.borrow();
        let keys: Vec<_> = changes.iter().filter_map(|line| line.split(": ").next()).collect();
        (!keys.is_empty())
            .then(|| format!("changes to {} are not in force: restart the service", keys.join(", ")))
    }

    /// Adds the findings about the paths and exits in the configuration. There are none during a reload, which `status` must not
    /// wait for.
    pub(super) fn add_config_status(&self, report: &mut StatusReport) {
        let Ok(current) = self.current.try_lock() else { return };
        report.problems.extend(super::sandbox::problems(&current.config));
        let gap = current.config.routing_gap().filter(|gap| *gap != RoutingGap::Possible);
        report.warnings.extend(gap.map(|gap| gap.to_string()));
    }

    fn load_config(&self) -> anyhow::Result<Config> {
        Ok(Config::load(self.invocation.file.as_deref(), &self.invocation.overrides)?)
    }

    /// Applies the core's part of a reload. The change is durable when this returns.
    async fn reconfigure(
        &self,
        old: &Config,
        new: &ConfigStateFactory,
        remove: Option<RemoveMode>,
        dry_run: bool,
    ) -> Result<Vec<String>, Problem> {
        let listed = |config: &Config| {
            config.devices.listed.iter().filter_map(|name| DeviceName::try_from(*name).ok()).collect()
        };
        let new = Box::new(Reconfiguration {
            rules: new.rules.clone(),
            groups: new.config.group_rules(),
            tracking: new.config.tracking_rules(),
            payload_limits: new.config.payload_limits(),
            presence: PresenceSettings::from_config(&new.config),
            rights: DeviceRights::from_config(&new.config),
            peers: new.config.peer_redirects(),
            state_factory: Arc::new(new.clone()),
            configured_devices: listed(&new.config),
            previous_devices: listed(old),
            remove,
            dry_run,
        });
        let core = self.core.live_connection().await?;
        let (summary, after_durable) = core
            .call(Lane::Control, |responder| Command::Admin(AdminCommand::Reconfigure { new, responder }))
            .await?;
        core.wait_durable(Some(after_durable)).await?;
        Ok(summary?)
    }

    async fn switch_chain(&self, chain: Chain) -> String {
        let exits: Vec<_> = chain.status().exits.into_iter().map(|exit| exit.name).collect();
        self.chain.reload(chain).await;
        format!("exits restarted: {}", exits.join(", "))
    }
}

/// Converts a reload error. An error that is not from the core is a refusal, because it occurs before the
/// configuration changes.
fn to_problem(error: anyhow::Error) -> Problem {
    error.downcast().unwrap_or_else(|error| Problem::refused(format!("{error:#}")))
}

/// Returns the enrolment keys of all classes. An inherited key is listed only once.
fn enrolment_keys(classes: &Classes) -> Vec<TokenDigest> {
    let default = classes.default.enrolment_key;
    let own = classes.named.iter().map(|class| class.policy.enrolment_key).filter(|key| *key != default);
    own.chain([default]).flatten().collect()
}
