//! The admin API's backend. Most requests are forwarded to the core; the remaining statistics come from the
//! other tasks.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use mqe_exits::Chain;
use store::tools::Snapshot;
use tokio::sync::Mutex;

use super::dry_run::RouteContext;
use super::health::HealthMonitor;
use super::messages;
use super::{backup_target, blocking, gather, members};
use crate::admin::{AdminService, BackupError, Operators, RelayedRequest, last_backup};
use crate::audit::{Actor, Audit};
use crate::clock;
use crate::core::{AdminCommand, Command, ConnectionCount, Core, CoreHandle, InspectCommand, OutboxCommand};
use crate::erased::boxed;
use crate::mq::{self, MqServer};
use crate::net::{AcceptedConnection, OpeningOrder, Pipe, Stream};
use crate::schema::server::DiskReport;
use crate::schema::{
    BackupReport, BackupRequest, DeviceDiagnosis, Grant, GroupReport, HaReport, HealthReport, LastBackup,
    Listeners, MqscAnswer, MqscRequest, NodeRole, Problem, ProblemKind, Remedy, Scope, SourceReport,
    StatusReport, StoreReport,
};
use crate::service::listeners::OpenListeners;
use crate::service::node::NodeState;
use crate::service::objects::execute;
use crate::service::reload::Reloader;
use crate::service::startup;
use crate::sharding::Shard;
use crate::source::Sources;
use crate::supervisor::Supervisor;

/// The parts of the service that the admin API's handlers use.
pub(crate) struct Backend {
    pub(crate) core: CoreHandle,
    /// True from the `ready` line until shutdown begins.
    pub(in crate::service) serving: Arc<AtomicBool>,
    /// Set if the store is mirrored.
    pub(in crate::service) node: Option<Arc<NodeState>>,
    /// Set if the gateway is sharded.
    pub(in crate::service) shard: Option<Arc<Shard>>,
    pub(in crate::service) listeners: Listeners,
    pub(in crate::service) open_listeners: Arc<OpenListeners>,
    pub(in crate::service) device_connections: Arc<ConnectionCount>,
    pub(in crate::service) sources: Arc<Sources>,
    pub(in crate::service) health: HealthMonitor,
    pub(in crate::service) mq_server: Arc<MqServer>,
    pub(in crate::service) tasks: Supervisor,
    pub(in crate::service) chain: Arc<Chain>,
    pub(in crate::service) directory: PathBuf,
    /// The store's origin id, which identifies its own backups.
    pub(in crate::service) origin: Vec<u8>,
    /// Held while a backup is being made.
    pub(in crate::service) backup: Arc<Mutex<()>>,
    pub(in crate::service) dead_letters: super::dead_letters::SummaryCache,
    pub(in crate::service) followed: super::events::FollowedMessages,
    pub(in crate::service) gateway: String,
    pub(in crate::service) routing: RouteContext,
    pub(in crate::service) reloader: Arc<Reloader>,
    pub(in crate::service) started_at: std::time::Instant,
}

/// Returns a problem for each account file that has become invalid since startup.
fn account_problems(directory: &Path) -> Vec<String> {
    let operators =
        Operators::read(directory).err().map(|error| format!("operators cannot log in: {error:#}"));
    let users = crate::users::read(directory).err().map(|error| format!("the users are invalid: {error:#}"));
    operators.into_iter().chain(users).collect()
}

#[async_trait]
impl AdminService for Backend {
    fn incoming(&self) -> Option<&crate::net::IncomingBudget> {
        Some(&self.mq_server.incoming)
    }

    fn is_ready(&self) -> bool {
        let has_lease = self.ha().is_none_or(|ha| ha.own.role == NodeRole::Active);
        self.serving.load(Ordering::Acquire) && !self.core.is_recovering() && has_lease
    }

    fn ha(&self) -> Option<HaReport> {
        self.node.as_deref().map(NodeState::report)
    }

    fn audit(&self) -> Audit {
        self.core.audit().clone()
    }

    async fn status_and_health(&self) -> Result<(StatusReport, HealthReport), Problem> {
        let core =
            self.core.call_with_retry(|responder| Command::Admin(AdminCommand::Status { responder })).await?;
        let mut report = StatusReport {
            listeners: self.listeners.clone(),
            mq_connections: self.mq_server.count.current(),
            mq_connections_total: self.mq_server.count.total(),
            device_connections: self.device_connections.current(),
            device_connections_total: self.device_connections.total(),
            sources: self.source_reports().await?,
            exits: super::exits::reports(self),
            ..self.with_identity(core)
        };
        report.config_file =
            self.reloader.invocation.file.as_ref().and_then(|file| std::path::absolute(file).ok());
        report.store.directory = self.directory.display().to_string();
        report.problems.extend(self.core.audit().problem());
        report.problems.extend(startup::replay_problem(&self.directory));
        report
            .problems
            .extend(self.reloader.problem().into_iter().chain(self.open_listeners.problem.get().cloned()));
        self.reloader.add_config_status(&mut report);
        report.problems.extend(account_problems(&self.directory));
        let failing_exits = Vec::from_iter(report.exits.iter().flat_map(super::exits::problems));
        report.add_problems(ProblemKind::Exit, failing_exits);
        let blocked_sources = Vec::from_iter(report.sources.iter().filter_map(|source| {
            let reason = source.reason.as_ref().filter(|reason| !report.problems.contains(reason))?;
            let name = &source.name;
            let kind = &source.kind;
            let queue = &source.queue;
            Some(format!("source {name} ({kind}, {queue}): {}: {reason}", source.state))
        }));
        report.add_problems(ProblemKind::Source, blocked_sources);
        blocking::add_to_status(self, &mut report);
        members::add_to_status(self, &mut report).await?;
        let core = self.core.query(Core::health).await?;
        let incoming = self.mq_server.incoming.report();
        let listening = self.open_listeners.report();
        let last_backup = last_backup::read(&self.directory);
        let health = HealthReport {
            ha: self.ha(),
            disk: rustix::fs::statvfs(&self.directory).ok().map(|disk| DiskReport {
                total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
                free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            }),
            listening,
            last_backup,
            incoming,
            ..self.health.check(core, &mut report)
        };
        report.problems.extend(self.health.incoming_problem(&incoming));
        report.problems.extend(health.ha.iter().flat_map(HaReport::problems));
        let HealthReport { listening, last_backup, ha, .. } = health.clone();
        Ok((StatusReport { listening, last_backup, ha, incoming, ..report }, health))
    }

    async fn groups(&self) -> Result<Vec<GroupReport>, Problem> {
        super::groups::reports(&self.core).await
    }

    async fn grant_for(&self, groups: &[String]) -> Option<Grant> {
        self.config().await.grant_for(groups)
    }

    async fn is_in_scope(&self, scope: &Scope, device: &str) -> Result<bool, Problem> {
        let Ok(device) = messages::device_name(device) else { return Ok(false) };
        let scope = scope.clone();
        Ok(self.core.query(move |core| core.is_in_scope(&scope, &device)).await?)
    }

    fn gathers(&self, target: &str, is_post: bool) -> bool {
        self.hub().is_ok() && gather::concerns_members(target, is_post)
    }

    async fn gather(
        self: Arc<Self>,
        request: RelayedRequest,
        body: bytes::Bytes,
    ) -> Result<Option<serde_json::Value>, Problem> {
        gather::answer(self, request, body).await
    }

    fn slot_table(&self) -> Option<String> {
        self.hub().ok().map(|hub| members::slot_table(&hub.topology(), clock::now().wall_ms))
    }

    fn serve_mq(&self, stream: Stream, peer: SocketAddr, user: mq_wire::UserId) {
        if let Stream::Tcp(stream) = &stream {
            // Ignore an error, because calls are only slower without `TCP_NODELAY`.
            let _ = stream.set_nodelay(true);
        }
        let pipe = Pipe::with_own_slot(stream);
        let accepted = AcceptedConnection {
            pipe,
            opened: OpeningOrder::next(),
            peer,
            over_limit: None,
            operator: Some(user),
            exposed: false,
            permit: None,
        };
        self.tasks.tracker.spawn(boxed(mq::serve(Arc::clone(&self.mq_server), accepted)));
    }
}

impl Backend {
    /// Returns the configuration in effect, once any reload has finished.
    pub(super) async fn config(&self) -> Arc<crate::settings::Config> {
        Arc::clone(&self.reloader.current.lock().await.config)
    }

    /// Like [`AdminService::is_in_scope`], but a hub asks the member that has the device.
    pub(super) async fn is_in_scope_anywhere(&self, scope: &Scope, device: &str) -> Result<bool, Problem> {
        match self.hub() {
            _ if scope.is_unlimited() => Ok(true),
            Ok(hub) => gather::is_in_scope(hub, scope, device).await,
            Err(_) => self.is_in_scope(scope, device).await,
        }
    }

    /// Returns the status for a limited role, which has only the counts of its devices.
    pub(super) async fn status_within(&self, scope: &Scope) -> Result<StatusReport, Problem> {
        let scan = |responder| Command::Inspect(InspectCommand::Status { scope: scope.clone(), responder });
        Ok(self.with_identity(self.core.call_with_retry(scan).await?))
    }

    fn with_identity(&self, report: StatusReport) -> StatusReport {
        StatusReport {
            gateway: self.gateway.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            program: crate::program::CUSTOM.get().cloned(),
            uptime_s: clock::instant().duration_since(self.started_at).as_secs(),
            ..report
        }
    }

    pub(super) async fn store(&self) -> Result<StoreReport, Problem> {
        let report = self.core.query(Core::store_report).await?;
        Ok(StoreReport { directory: self.directory.display().to_string(), ..report })
    }

    pub(super) async fn backup(&self, request: BackupRequest) -> Result<BackupReport, BackupError> {
        let to = request.to.clone();
        let incremental = request.incremental;
        if !to.is_absolute() {
            return Err(BackupError::Relative { to });
        }
        let busy = Arc::clone(&self.backup).try_lock_owned().map_err(|_| BackupError::Busy)?;
        // Read the time before taking the snapshot, so that every action with an earlier audit timestamp is
        // in the backup.
        let directory = self.directory.clone();
        let time_ms = clock::now().wall_ms;
        if let Some(node) = self.node.clone() {
            // Another node may have just changed the users or operators.
            let updated = crate::system::blocking(move || node.update_accounts()).await;
            updated
                .map_err(|_| BackupError::Stopped)?
                .map_err(|error| BackupError::Accounts(format!("{error:#}")))?;
        }
        let ticket =
            self.core.call_with_retry(|responder| Command::Admin(AdminCommand::Snapshot { responder })).await;
        let ticket = ticket.map_err(|_| BackupError::Stopped)?;
        let node = self.ha().map(|ha| ha.own.node);
        let origin = self.origin.clone();
        // The copy runs to completion even if the client disconnects.
        let copied = crate::system::blocking(move || {
            let snapshot = Snapshot::from_ticket(ticket, &directory, time_ms)?;
            let copied = backup_target::ensure_visible(&request).and_then(|()| {
                backup_target::ensure_same_store(&directory, &request, || Some(origin))?;
                snapshot.copy_to(&to, incremental).map_err(|error| backup_target::explain(error, &to))
            });
            match &copied {
                Ok(report) => {
                    tracing::info!(to = report.to, bytes = report.bytes_copied, "backup completed");
                    let record = LastBackup { time_ms, to: report.to.clone(), node };
                    if let Err(error) = last_backup::write(&directory, &record) {
                        tracing::warn!("cannot record the time of the backup: {error:#}");
                    }
                }
                Err(error) => tracing::warn!(to = %to.display(), %error, "backup failed"),
            }
            drop(busy);
            copied
        });
        copied.await.unwrap_or(Err(BackupError::Stopped)).map(BackupReport::from)
    }

    pub(crate) async fn device(&self, name: &str) -> Result<DeviceDiagnosis, Problem> {
        let mut diagnosis = messages::device(&self.core, name).await?;
        for SourceReport { name, kind, state, reason, .. } in self.sources.reports() {
            if kind != "outbox"
                && let Some(reason) = reason
            {
                let fact = format!("source {name} is {state} ({reason})");
                diagnosis.obstacle("source", Remedy::ListSources.advise(fact, ": see ", ""));
            }
        }
        blocking::add_to_diagnosis(self, &mut diagnosis).await?;
        Ok(diagnosis)
    }

    pub(super) async fn source_reports(&self) -> Result<Vec<SourceReport>, Problem> {
        let depths = |responder| Command::Outbox { command: OutboxCommand::Depths { responder } };
        let depths = self.core.call_with_retry(depths).await?;
        let mut reports = self.sources.reports();
        for report in reports.iter_mut().filter(|report| report.kind == "outbox") {
            if let Some((_, depth)) = depths.iter().find(|(name, _)| *name == report.name) {
                report.waiting = depth.messages as u64;
                report.waiting_bytes = depth.bytes;
            }
        }
        Ok(reports)
    }

    pub(crate) async fn mqsc(&self, request: &MqscRequest, who: Actor) -> Result<MqscAnswer, Problem> {
        execute::run(&self.core.connection(), &self.reloader.certificates, request, who).await
    }
}
