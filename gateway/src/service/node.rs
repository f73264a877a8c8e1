//! The lifecycle of a node of a mirrored gateway. It starts as a standby, takes over, serves while it holds
//! the lease, and then returns to standby (see mirror.md).
//!
//! Each term as the active node has its own runtime. Shutting that runtime down ends every task and
//! connection of the term.
//!
//! A node exits for a fault in its own setup only while the process starts. The nodes share their setup, so a
//! later exit would stop them all. A later fault is reported, and ends at most the current term.

mod maintenance;
mod state;
mod watcher;

use std::sync::Arc;

use anyhow::Context;
use store::StoreError;
use store::mirror::{ActiveReplica, LeaseEndReason};
use tokio_util::sync::CancellationToken;

pub(super) use state::NodeState;
use watcher::Watcher;

use super::signals::{SignalRequest, Signals};
use super::sockets::PersistentSockets;
use super::{ExitReason, Invocation, Sockets, listeners, systemd};
use crate::admin::{self, Endpoints, Stage, StandbyAdmin};
use crate::erased::boxed;
use crate::settings::Config;
use crate::{standby, system};

/// A function that rejects a configuration with which the node could not serve.
pub(crate) type ConfigCheck = fn(&Config, &mqe_exits::Registry) -> anyhow::Result<()>;

/// The resources that a node holds while it is the active node.
pub(super) struct ActiveTerm {
    pub(super) active: ActiveReplica,
    pub(super) state: Arc<NodeState>,
    pub(super) sockets: Arc<PersistentSockets>,
}

impl ActiveTerm {
    /// Waits until the lease has ended, or an operator requests a switchover.
    pub(super) async fn wait_for_step_down(&self) {
        let lease = self.active.lease();
        while lease.end().is_none() && !lease.is_handover_requested() {
            tokio::time::sleep(self.state.poll_period()).await;
        }
    }
}

/// Runs the node until a signal stops it, or an error occurs that needs an operator.
pub(super) fn run(config: Config, invocation: Invocation, check: ConfigCheck) -> anyhow::Result<()> {
    let runtime = super::runtime()?;
    let _context = runtime.enter();
    let mut signals = Signals::listen()?;
    super::prepare_process(&config);
    let state = Arc::new(NodeState::new(config, invocation, check)?);
    let mut watcher = Watcher::new(Arc::clone(&state))?;
    state.check(&state.config())?;
    let sockets = Arc::new(PersistentSockets::bind(&state.config())?);
    let _maintenance = maintenance::start(Arc::clone(&state))?;
    let watchdog_state = Arc::clone(&state);
    runtime.spawn(boxed(systemd::feed_watchdog_unless(move || watchdog_state.is_serving())));
    for is_first in std::iter::once(true).chain(std::iter::repeat(false)) {
        let active;
        (watcher, active) =
            runtime.block_on(run_standby(watcher, &state, &sockets, &mut signals, is_first))?;
        let Some(active) = active else { break };
        let lease = Arc::clone(active.lease());
        tracing::info!(epoch = lease.epoch(), "taking over");
        state.reload();
        state.set_lease(Some(Arc::clone(&lease)));
        let term = ActiveTerm { active, state: Arc::clone(&state), sockets: Arc::clone(&sockets) };
        let result = serve(&term, &mut signals);
        if let Some(failure) = result.as_ref().err().and_then(|error| error.downcast_ref::<StoreError>()) {
            lease.abandon(failure);
        }
        let lease_end = lease.end();
        // Do not release a lease that was fenced or has expired. After an expiry, the database is unlikely to
        // respond.
        if !matches!(lease_end, Some(LeaseEndReason::Fenced | LeaseEndReason::Expired(_)))
            && let Err(error) = lease.release()
        {
            tracing::warn!(%error, "cannot free the lease; a standby takes over when it expires");
        }
        let has_served = state.is_serving();
        state.set_lease(None);
        match (result, lease_end) {
            (Ok(ExitReason::Stopped), _) => break,
            (Err(error), None) => give_way(&state, &mut watcher, &error),
            (Err(error), Some(LeaseEndReason::LocalDisk(_))) if !has_served => {
                give_way(&state, &mut watcher, &error);
            }
            (Ok(ExitReason::SteppedDown), None) => {
                tracing::info!("handing over, as an operator has requested");
            }
            (_, Some(lease_end)) => {
                tracing::error!("stepping down: {lease_end}");
                watcher.on_step_down(&lease_end);
            }
        }
        if state.has_config_problem() {
            // The file may have been corrected during the term.
            state.reload();
        }
    }
    Ok(())
}

/// Reports why a term has failed, and lets the other nodes try before this one tries again.
fn give_way(state: &NodeState, watcher: &mut Watcher, error: &anyhow::Error) {
    tracing::error!("stepping down: {error:#}");
    state.set_term_failure(Some(format!("gave up the active role: {error:#}")));
    watcher.defer_takeover();
}

fn serve(term: &ActiveTerm, signals: &mut Signals) -> anyhow::Result<ExitReason> {
    let (runtime, config) = (super::runtime()?, term.state.config());
    let invocation = term.state.invocation.clone();
    let result = runtime.block_on(super::serve(Arc::clone(&config), invocation, signals, Some(term)));
    runtime.shutdown_timeout(config.ha.lease());
    result
}

/// Follows the database and refuses clients. Returns the lease after a takeover, or `None` after a stop
/// signal.
async fn run_standby(
    mut watcher: Watcher,
    state: &Arc<NodeState>,
    sockets: &PersistentSockets,
    signals: &mut Signals,
    is_first: bool,
) -> anyhow::Result<(Watcher, Option<ActiveReplica>)> {
    let stop = CancellationToken::new();
    let _stop_on_return = stop.clone().drop_guard();
    if let Err(error) = watcher.open_directory() {
        // The watcher tries again, and reports the error if it lasts.
        tracing::warn!("{error:#}");
    }
    let mut refusing = Box::pin(async {
        while let Err(error) = refuse_clients(state, sockets, stop.child_token(), is_first).await {
            if is_first {
                return Err(error);
            }
            state.add_role_problem(format!("cannot serve the standby's listeners: {error:#}"));
            if stop.run_until_cancelled(tokio::time::sleep(state.lease_time())).await.is_none() {
                break;
            }
            state.clear_role_problems();
        }
        Ok(())
    });
    let stopped = stop.clone();
    let mut following = std::pin::pin!(system::blocking(move || {
        let takeover = watcher.follow_until_takeover(&stopped);
        (watcher, takeover)
    }));
    loop {
        tokio::select! {
            biased;
            refused = &mut refusing => return Err(refused.err().context("the standby's listeners have stopped")?),
            followed = &mut following => {
                stop.cancel();
                refusing.await?;
                let (watcher, takeover) = followed?;
                return Ok((watcher, takeover?));
            }
            signal = signals.next() => match signal {
                SignalRequest::Stop => break,
                SignalRequest::Reload => {
                    systemd::reloading();
                    if state.reload() {
                        state.set_term_failure(None);
                    }
                    systemd::ready();
                }
            },
        }
    }
    tracing::info!("stopping");
    systemd::stopping();
    stop.cancel();
    let (watcher, takeover) = following.await?;
    let directory = &state.config().store.directory;
    if let Ok(endpoints) = admin::read_endpoints(directory) {
        super::record_stage(directory, Stage::Running, &Endpoints { stage: Stage::Ended, ..endpoints });
    }
    if let Ok(Some(active)) = takeover {
        // If the release fails, the lease expires anyway.
        let _ = system::blocking(move || active.lease().release()).await;
    }
    Ok((watcher, None))
}

/// Announces the standby, and serves its listeners until `stop` is cancelled. After the first time, it does
/// without the endpoints file and the monitoring listener if necessary.
async fn refuse_clients(
    state: &Arc<NodeState>,
    sockets: &PersistentSockets,
    stop: CancellationToken,
    is_first: bool,
) -> anyhow::Result<()> {
    let config = state.config();
    let sockets = sockets.duplicate(&config)?;
    let _stop_on_error = stop.clone().drop_guard();
    let directory = &config.store.directory;
    let certificates = Arc::new(state.certificates()?);
    let reporter = Arc::clone(state);
    let admin = Arc::new(StandbyAdmin {
        report: Box::new(move || reporter.report()),
        token: admin::ensure_token(directory)?,
        directory: directory.clone(),
        has_console: config.admin.console,
        connections_max: listeners::admin_bounds(&config).connections_max,
    });
    let endpoints = Endpoints {
        queue_manager: config.queue_manager.name.to_string(),
        gateway: config.gateway.name.to_string(),
        stage: Stage::Running,
        listeners: sockets.addresses()?,
    };
    let (written, monitoring) =
        (admin::write_endpoints(directory, &endpoints), listeners::listen_for_monitoring(&config));
    // A standby with a full disk must start, because following the database can free space.
    state.tolerate(written);
    let monitoring = if is_first { monitoring? } else { state.tolerate(monitoring) };
    let mut tasks = tokio::task::JoinSet::new();
    if let Some(listener) = monitoring {
        tasks.spawn(boxed(Arc::clone(&admin).serve_monitoring(listener, stop.clone())));
    }
    let (node, optional) = (state.report().own.node, sockets.optional_addresses()?);
    let Sockets { mq, devices, admin: listener } = sockets;
    if let Some(listener) = listener {
        let socket = listeners::open_admin_socket(directory).ok();
        tasks.spawn(boxed(admin.serve(listener, socket, certificates.admin.clone(), stop.clone())));
    }
    tasks.spawn(boxed(Arc::clone(&certificates).poll(stop.clone())));
    systemd::ready();
    tracing::info!(node, "standby");
    super::print_role_line(&format!("standby node={node}"), &endpoints.listeners, &optional, directory);
    standby::refuse(&config, standby::Listeners { mq, devices }, certificates, stop).await?;
    tasks.join_all().await;
    Ok(())
}
