//! The service lifecycle: opens and recovers the store, applies scripts, starts the listeners, prints `ready`
//! and shuts down cleanly.

pub(crate) mod api;
pub(crate) mod embedded;
mod exits;
mod listeners;
mod node;
pub(crate) mod objects;
mod offline;
mod reload;
mod retire;
mod sandbox;
mod shutdown;
mod signals;
mod sockets;
mod sources;
mod startup;
mod state_factory;
mod systemd;
#[cfg(test)]
mod tests;

use crate::core::Identity;
use api::backend::Backend;
use api::dry_run::RouteContext;
use api::health::HealthMonitor;
use node::ActiveTerm;
use objects::command_server::CommandServer;
pub(crate) use objects::scripts::read as read_script_file;
pub(crate) use offline::Offline;
pub(crate) use reload::Invocation;
use reload::Reloader;
use signals::{SignalRequest, Signals};
pub(crate) use sockets::Sockets;
use sources::SourceTasks;
use state_factory::ConfigStateFactory;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use mqe_exits::channel::ExitHost;
use mqe_exits::{Chain, Registry, Rule};
use qmgr::{ExitNames, RunRequest};
use store::mirror::Lease;
use store::{Journal, OpenOptions, Recovered, Store, StoreError};
use tokio::runtime::Runtime;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::admin::{self, Endpoints, Stage};
use crate::channels::{ChannelServer, ChannelStarter, RunningChannels, exit_names};
use crate::clock;
use crate::core::sharding::Topology;
use crate::core::{
    BodyBudget, ChannelStarterRequest, Command, ConnectionCount, Core, CoreContext, CoreHandle,
    DurabilityNotifier, DurabilityWatcher, Lane, ObjectCommand, OutboxShared, watch,
};
use crate::device::{self, DeviceServer};
use crate::mq::{self, MqServer};
use crate::net::{self, Certificates, DESCRIPTORS};
use crate::schema::Listeners;
use crate::settings::{Config, SourceSection};
use crate::sharding::Shard;
use crate::supervisor::Supervisor;
use crate::users::Users;

/// Runs the service until a signal stops it or it fails. A node of a mirrored gateway validates its
/// configuration with `check` first, so that a standby does not discover an error only when it takes over.
pub(crate) fn run(config: Config, invocation: Invocation, check: node::ConfigCheck) -> anyhow::Result<()> {
    if config.ha.is_on() {
        return node::run(config, invocation, check);
    }
    runtime()?.block_on(async {
        // Install the signal handlers first, so that a signal during startup also causes an orderly shutdown.
        let mut signals = Signals::listen()?;
        prepare_process(&config);
        serve(Arc::new(config), invocation, &mut signals, None).await.map(drop)
    })
}

fn runtime() -> anyhow::Result<Runtime> {
    let workers =
        std::thread::available_parallelism().map_or(WORKERS_MIN, |cores| cores.get().max(WORKERS_MIN));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    runtime.context("cannot start the runtime")
}

/// The reason why the service exited without an error.
enum ExitReason {
    /// A signal stopped the service.
    Stopped,
    /// The node gave up or lost the active role.
    SteppedDown,
}

/// Opens the store and runs the service, either standalone or for as long as this node is the active one.
async fn serve(
    config: Arc<Config>,
    invocation: Invocation,
    signals: &mut Signals,
    term: Option<&ActiveTerm>,
) -> anyhow::Result<ExitReason> {
    let directory = config.store.directory.clone();
    let active = term.map(|term| term.active.clone());
    let lease = active.as_ref().map(|active| Arc::clone(active.lease()));
    let open = offline::open_indexed(&config, active);
    let (mut core, mut parts) = start_core(&config, exit_names(&invocation.registry), open, lease).await?;
    parts.node = term.map(|term| Arc::clone(&term.state));
    parts.node.iter().for_each(|node| parts.core.audit().share_in(Arc::clone(&node.audit_database)));
    core.storage.start_history(&config).context("cannot start the message history")?;
    let registry = &invocation.registry;
    let chain = parts.start_chain(registry).await?;
    let rule = undelivered_rule(&config, registry)?;
    let sockets = term.map_or_else(|| Sockets::listen(&config), |term| term.sockets.duplicate(&config))?;
    let mut service = Service::new(&config, parts, Arc::new(chain), Arc::new(rule), invocation, sockets)?;
    let mut core_task = tokio::spawn(core.serve());
    let started = tokio::select! {
        outcome = service.start(&config) => outcome,
        failure = &mut core_task => return Err(service.fail(failure).await),
        () = signals.wait_for_stop() => {
            service.shut_down(Duration::ZERO).await;
            return close_after_signal(core_task, term).await;
        }
    };
    if let Err(error) = started {
        service.abort().await;
        close_store(core_task).await?;
        return Err(error);
    }
    service.announce_ready(&directory);
    let tasks = service.tasks.clone();
    let (watchdog, retirement) =
        (systemd::feed_watchdog(service.core.connection()), retire::run(Arc::clone(&service.backend)));
    let stop = service.quiesce.clone();
    tasks.spawn("watchdog and retirement", async move {
        stop.run_until_cancelled(async { tokio::join!(watchdog, retirement) }).await;
    });
    loop {
        tokio::select! {
            signal = signals.next() => match signal {
                SignalRequest::Stop => break,
                SignalRequest::Reload => service.reload_in_background(),
            },
            Some(()) = async { term?.wait_for_step_down().await; Some(()) } => {
                service.step_down().await;
                return close_store(core_task).await.map(|()| ExitReason::SteppedDown);
            }
            failure = &mut core_task => return Err(service.fail(failure).await),
            failure = tasks.failure() => {
                service.abort().await;
                // Tasks also return when the core fails. In that case, report the core's error as the cause.
                close_store(core_task).await?;
                return Err(failure.into());
            }
        }
    }
    tracing::info!("stopping");
    systemd::stopping();
    let endpoints = service.endpoints();
    record_stage(&directory, Stage::Running, &Endpoints { stage: Stage::Quiescing, ..endpoints.clone() });
    let grace = Duration::from_secs(config.limits.grace_seconds.into());
    tokio::select! {
        () = service.shut_down(grace) => {}
        () = signals.wait_for_stop() => {
            tracing::warn!("stopping immediately");
            let result = Endpoints { stage: Stage::EndedImmediately, ..endpoints };
            record_stage(&directory, Stage::Quiescing, &result);
            crate::telemetry::flush();
            std::process::exit(0);
        }
    }
    let result = close_after_signal(core_task, term).await?;
    record_stage(&directory, Stage::Quiescing, &Endpoints { stage: Stage::Ended, ..endpoints });
    tracing::info!("stopped");
    Ok(result)
}

/// Closes the store after a stop signal. A node only logs a failure, so that it stops even if it has lost the
/// lease meanwhile.
async fn close_after_signal(
    core_task: JoinHandle<anyhow::Result<Core>>,
    term: Option<&ActiveTerm>,
) -> anyhow::Result<ExitReason> {
    match close_store(core_task).await {
        Err(error) if term.is_some() => tracing::warn!("the store was not closed cleanly: {error:#}"),
        closed => closed?,
    }
    Ok(ExitReason::Stopped)
}

/// Enables the clock-jump guard and sets up the file descriptor budget. Logs if the budget is below the
/// configured connection limits.
fn prepare_process(config: &Config) {
    clock::enable_jump_guard();
    let configured =
        u64::from(config.limits.mq_connections_max) + u64::from(config.limits.device_connections_max);
    DESCRIPTORS.use_process_limit(configured);
    let usage = DESCRIPTORS.usage();
    if usage.capacity < configured {
        tracing::info!(
            open_files = usage.limit,
            sockets = usage.capacity,
            "the open-file limit (ulimit -Hn) allows fewer connections than are configured in [limits]"
        );
    }
}

/// Builds the configured rule for messages that cannot be delivered.
pub(crate) fn undelivered_rule(config: &Config, registry: &Registry) -> anyhow::Result<Rule> {
    let gateway = &config.gateway;
    let limit = Duration::from_millis(gateway.undelivered_limit_ms.into());
    registry.rule(&gateway.undelivered, &gateway.undelivered_data, limit).context("invalid undelivered rule")
}

/// The minimum number of runtime threads, so that one busy thread cannot block all connections.
const WORKERS_MIN: usize = 2;

/// The handles to the core that the service's other tasks need.
pub(crate) struct CoreParts {
    core: CoreHandle,
    identity: Identity,
    bodies: BodyBudget,
    message_arrived: Arc<Notify>,
    redrive_notify: Arc<Notify>,
    tasks: Supervisor,
    command_arrived: Arc<Notify>,
    run_requests: mpsc::UnboundedReceiver<RunRequest>,
    channel_requests: mpsc::UnboundedReceiver<ChannelStarterRequest>,
    state_factory: ConfigStateFactory,
    outboxes: BTreeMap<String, Arc<OutboxShared>>,
    serving: Arc<AtomicBool>,
    chain: crate::core::SharedChain,
    rule: Arc<std::sync::OnceLock<Arc<Rule>>>,
    node: Option<Arc<node::NodeState>>,
    topology: watch::Receiver<Arc<Topology>>,
}

/// Opens the store and starts the core on it. Returns the core and the handles that other tasks need.
async fn start_core(
    config: &Arc<Config>,
    exits: ExitNames,
    open: impl FnOnce(OpenOptions) -> Result<(Journal, Recovered), StoreError> + Send + 'static,
    lease: Option<Arc<Lease>>,
) -> anyhow::Result<(Core, CoreParts)> {
    let (notifier, durable) = DurabilityNotifier::new();
    let options = OpenOptions {
        segment_bytes: config.store.segment_bytes,
        ..OpenOptions::new(config.store.directory.clone(), Arc::<DurabilityNotifier>::clone(&notifier))
    };
    let (journal, recovered): (Journal, Recovered) =
        tokio::task::spawn_blocking(move || open(options)).await.context("cannot open the store")??;
    start_core_with_store(config, exits, Box::new(journal), recovered, notifier, durable, lease).await
}

pub(crate) async fn start_core_with_store(
    config: &Arc<Config>,
    exits: ExitNames,
    store: Box<dyn Store>,
    recovered: Recovered,
    notifier: Arc<DurabilityNotifier>,
    durable: DurabilityWatcher,
    lease: Option<Arc<Lease>>,
) -> anyhow::Result<(Core, CoreParts)> {
    anyhow::ensure!(
        !config.sharding.is_on() || lease.as_ref().is_none_or(|lease| lease.is_upgraded()),
        "the mirrored store cannot be sharded yet; upgrade every node and run `ha upgrade` before you add [sharding]"
    );
    let bodies = BodyBudget::new(config.limits.in_flight_bytes_max);
    let (message_arrived, command_arrived, serving) =
        <(Arc<Notify>, Arc<Notify>, Arc<AtomicBool>)>::default();
    let (redrive_notify, tasks) = <(Arc<Notify>, Supervisor)>::default();
    let outbox_shared = |source: &SourceSection| OutboxShared {
        put_wait: source.put_wait,
        q_mgr: source.queue_manager,
        auto_start: source.start,
        ..OutboxShared::default()
    };
    let outbox_entries =
        config.sources.iter().map(|source| (config.source_name(source), Arc::new(outbox_shared(source))));
    let outboxes: BTreeMap<String, Arc<OutboxShared>> = outbox_entries.collect();
    let (runs, run_requests) = mpsc::unbounded_channel();
    let (channels, channel_requests) = mpsc::unbounded_channel();
    let state_factory = ConfigStateFactory {
        config: Arc::clone(config),
        rules: device::fleet_rules(config)?,
        exits,
        users: Arc::new(Users::open(&config.store.directory)?),
    };
    let chain = Arc::default();
    let rule = Arc::default();
    let (topology_sender, topology) = watch::channel(Arc::default());
    let wiring = CoreContext {
        audit: crate::audit::Audit::new(&config.store.directory, config.admin.audit_file_bytes_max),
        notifier,
        message_arrived: Arc::clone(&message_arrived),
        redrive_arrived: Arc::clone(&redrive_notify),
        tasks: tasks.clone(),
        drains_local_queue: config.gateway.local,
        source_queues: config.source_queues(),
        commands: Arc::clone(&command_arrived),
        run_requests: runs,
        channels,
        bodies: bodies.clone(),
        names: config.gateway_names(),
        outboxes: outboxes.clone(),
        default_source: config.device_puts(),
        presence: crate::core::PresenceSettings::from_config(config),
        device_rights: crate::core::DeviceRights::from_config(config).into(),
        serving: Arc::clone(&serving),
        exits: Some(Arc::clone(&chain)),
        rule: Arc::clone(&rule),
        exit_state: Arc::default(),
        lease,
        topology: topology_sender.into(),
        state_factory: Arc::new(state_factory.clone()),
    };
    let (core, identity) = Core::start(store, recovered, durable, wiring).await?;
    let parts = CoreParts {
        core: core.handle(),
        identity,
        bodies,
        message_arrived,
        redrive_notify,
        tasks,
        command_arrived,
        run_requests,
        state_factory,
        channel_requests,
        outboxes,
        serving,
        chain,
        rule,
        node: None,
        topology,
    };
    Ok((core, parts))
}

/// The running service: all the tasks other than the core.
pub(crate) struct Service {
    core: CoreHandle,
    mq: Arc<MqServer>,
    devices: Arc<DeviceServer>,
    sockets: Option<Sockets>,
    backend: Arc<Backend>,
    source_tasks: SourceTasks,
    command_server: Option<CommandServer>,
    run_requests: Option<mpsc::UnboundedReceiver<RunRequest>>,
    /// The number of running SERVICE programs that stop with the queue manager.
    programs: Arc<ConnectionCount>,
    channels: Option<ChannelStarter>,
    chain: Arc<Chain>,
    certificates: Arc<Certificates>,
    /// Cancelled when shutdown begins. Stops accepting new work and draining the transmission queue.
    quiesce: CancellationToken,
    /// Closes all connections, including those with a call in progress.
    close_connections: CancellationToken,
    /// Stops the admin API. Cancelled last.
    admin_stop: CancellationToken,
    tasks: Supervisor,
    names: (String, String),
    optional_listeners: String,
}

impl Service {
    pub(crate) fn new(
        config: &Config,
        parts: CoreParts,
        chain: Arc<Chain>,
        rule: Arc<Rule>,
        invocation: Invocation,
        sockets: Sockets,
    ) -> anyhow::Result<Self> {
        let certificates = Arc::new(
            parts.node.as_ref().map_or_else(|| Certificates::load(config), |node| node.certificates())?,
        );
        parts.chain.get_or_init(|| Arc::downgrade(&chain));
        parts.rule.get_or_init(|| Arc::clone(&rule));
        let upload_stall = Duration::from_secs(config.limits.upload_stall_seconds_max.into());
        let incoming = net::IncomingBudget::new(
            config.limits.incoming_bytes_max,
            upload_stall,
            config.store.directory.clone(),
        );
        let shard =
            Shard::new(config, (parts.core.connection(), parts.topology.clone()), &certificates, &incoming)?;
        let (source_tasks, sources) =
            SourceTasks::new(config, &parts, shard.as_ref(), &chain, &rule, &incoming)?;
        source_tasks.watch_certificates(&certificates);
        let CoreParts { core, identity, bodies, tasks, state_factory, .. } = parts;
        let listeners = sockets.addresses()?;
        let (quiesce, close_connections) = (tasks.stopping.clone(), CancellationToken::new());
        let write_stall = Duration::from_secs(config.limits.write_stall_seconds_max.into());
        let handshake = Duration::from_secs(config.limits.handshake_seconds_max.into());
        let count = Arc::new(ConnectionCount::default());
        let exit_limit = Duration::from_millis(config.queue_manager.channel_exit_limit_ms.into());
        let channels = Arc::new(ChannelServer {
            incoming: incoming.clone(),
            exits: ExitHost::new(Arc::clone(&invocation.registry), config.gateway_names(), exit_limit),
            chain: Arc::clone(&chain),
            core: core.connection(),
            q_mgr: config.queue_manager.name,
            q_mgr_id: identity.qmgr_id,
            certificates: Arc::clone(&certificates),
            sni: config.queue_manager.sni,
            requires_tls: config.queue_manager.require_tls,
            bodies: bodies.clone(),
            quiesce: quiesce.clone(),
            stop: close_connections.clone(),
            handshake_timeout: handshake,
            write_stall,
            count: Arc::clone(&count),
            running: RunningChannels::default(),
            clients: crate::channels::instances::InstanceCounter::default(),
        });
        let mq = Arc::new(MqServer {
            hub: shard.as_ref().and_then(Shard::device_lookup),
            incoming: incoming.clone(),
            core: core.connection(),
            config: Arc::new(mq::server_config(&config.queue_manager, identity.qmgr_id, handshake)?),
            bodies: bodies.clone(),
            users: Arc::clone(&state_factory.users),
            quiesce: quiesce.clone(),
            stop: close_connections.clone(),
            count,
            write_stall,
            tls: certificates.mq.clone(),
            channels: Arc::clone(&channels),
        });
        let devices = Arc::new(DeviceServer {
            core: core.connection(),
            limits: device::limits(config),
            peers: Arc::new(device::Peers::new(device::peers(config)?)),
            sharding_proxies: config.sharding.proxies.clone(),
            traffic: device::TrafficLimiter::new(&config.limits),
            parts: device::MultipartPuts::new(incoming.clone()),
            incoming,
            certificates: Arc::clone(&certificates),
            read_ahead: BodyBudget::new(device::READ_AHEAD_BYTES_MAX),
            layouts: Arc::default(),
            download_turns: device::DownloadTurns::new(),
            notice_address: device::NoticeAddress::from_config(config),
            handshake_timeout: handshake,
            ack_timeout: Duration::from_secs(config.mqtt.ack_seconds_max.into()),
            origins: config.http.origins.clone(),
            keeps_trace_context: config.http.trace_context,
            counts_proxied_deliveries: config.devices.count_proxied_deliveries,
            wills: Notify::new(),
            names: device::AddressingRules::from_config(config),
            bodies: bodies.clone(),
            chain: Arc::clone(&chain),
            quiesce: quiesce.clone(),
            stop: close_connections.clone(),
            count: Arc::new(ConnectionCount::default()),
            write_stall,
        });
        let command_server = CommandServer {
            core: core.connection(),
            bodies: bodies.clone(),
            command_arrived: parts.command_arrived,
            certificates: Arc::clone(&certificates),
            stop: quiesce.clone(),
        };
        let sources = Arc::new(sources);
        let backend = Arc::new(Backend {
            core: core.connection(),
            serving: parts.serving,
            node: parts.node.clone(),
            shard: shard.clone(),
            origin: identity.origin(),
            listeners,
            open_listeners: Arc::default(),
            device_connections: Arc::clone(&devices.count),
            health: HealthMonitor::new(config, Arc::clone(&sources), Arc::clone(&certificates)),
            sources,
            mq_server: Arc::clone(&mq),
            tasks: tasks.clone(),
            chain: Arc::clone(&chain),
            directory: config.store.directory.clone(),
            backup: Arc::default(),
            dead_letters: Default::default(),
            followed: Default::default(),
            gateway: config.gateway.name.to_string(),
            routing: RouteContext::new(config, core.connection(), Arc::clone(&chain))
                .with_shard(shard.clone()),
            reloader: Arc::new(Reloader {
                invocation,
                node: parts.node,
                core: core.connection(),
                chain: Arc::clone(&chain),
                certificates: Arc::clone(&certificates),
                peers: Arc::clone(&devices.peers),
                shard,
                current: state_factory.into(),
                changed: Notify::new(),
                needs_restart: Default::default(),
            }),
            started_at: clock::instant(),
        });
        Ok(Self {
            core,
            mq,
            devices,
            optional_listeners: sockets.optional_addresses()?,
            sockets: Some(sockets),
            backend,
            source_tasks,
            command_server: Some(command_server),
            run_requests: Some(parts.run_requests),
            programs: Arc::default(),
            channels: Some(ChannelStarter {
                server: channels,
                requests: parts.channel_requests,
                tracker: tasks.tracker.clone(),
            }),
            chain,
            certificates,
            quiesce,
            close_connections,
            admin_stop: CancellationToken::new(),
            tasks,
            names: (config.queue_manager.name.to_string(), config.gateway.name.to_string()),
        })
    }

    /// Applies the MQSC scripts, then starts everything that is reachable from outside.
    pub(crate) async fn start(&mut self, config: &Config) -> anyhow::Result<()> {
        let connections = Arc::new(Semaphore::new(config.limits.mq_connections_max as usize));
        if let Some(requests) = self.run_requests.take() {
            let runs = self.object_runner(requests, Arc::clone(&connections), &config.store.directory)?;
            self.tasks.spawn("runner of listeners and services", runs.run());
        }
        if let Some(starter) = self.channels.take() {
            self.tasks.spawn("channel starter", starter.run());
        }
        // Start the objects that start with the queue manager before the scripts run, because a script may
        // stop them.
        let started =
            self.core.send(Lane::Control, Command::Object(ObjectCommand::StartWithQueueManager)).await;
        started.map_err(|_| anyhow::anyhow!("the core stopped"))?;
        let directory = &config.store.directory;
        startup::apply_scripts(&self.backend, config).await?;
        startup::restore_source_states(&self.backend, config).await?;
        startup::finish_startup(&self.backend, directory).await?;
        let token = admin::ensure_token(directory)?;
        self.backend.tolerate_on_node(admin::write_endpoints(directory, &self.endpoints()))?;
        if let Some(command_server) = self.command_server.take() {
            self.tasks.spawn("command server", command_server.run());
        }
        std::mem::take(&mut self.source_tasks).start(&self.tasks);
        let Some(mut sockets) = self.sockets.take() else { return Ok(()) };
        self.register_listeners(config, &sockets)?;
        self.start_sharding(config, &mut sockets);
        self.tasks.spawn("certificate watcher", Arc::clone(&self.certificates).poll(self.quiesce.clone()));
        let mq = Arc::clone(&self.mq);
        let serve = move |accepted| mq::serve(Arc::clone(&mq), accepted);
        // Keep accepting while the queue manager quiesces, so that new clients get the reason in response to
        // MQCONN.
        let stop = self.close_connections.clone();
        let accept = net::accept(
            sockets.mq,
            net::SocketKind::Mq,
            connections,
            self.tasks.tracker.clone(),
            stop,
            serve,
        );
        self.tasks.spawn("MQ listener", accept);
        if let Some(shard) = &self.backend.shard {
            shard.catch_up().await;
        }
        device::start(&self.devices, sockets.devices, &self.tasks)?;
        sockets.admin.map_or(Ok(()), |listener| self.start_admin(config, listener, token))
    }

    /// Returns the contents of the endpoints file.
    fn endpoints(&self) -> Endpoints {
        let (queue_manager, gateway) = self.names.clone();
        Endpoints { queue_manager, gateway, stage: Stage::Running, listeners: self.backend.listeners.clone() }
    }

    /// Sets whether the service is serving. A failed journal is recovered only while it is.
    pub(crate) fn set_serving(&self, serving: bool) {
        self.backend.serving.store(serving, Ordering::Release);
    }

    /// Returns the admin API's backend and the task supervisor, for the simulation.
    #[cfg(test)]
    pub(crate) fn backend_and_supervisor(&self) -> (Arc<Backend>, Supervisor) {
        (self.backend.clone(), self.tasks.clone())
    }

    /// Marks the service as ready, notifies systemd, and prints the `ready` line that scripts wait for.
    fn announce_ready(&self, directory: &Path) {
        self.set_serving(true);
        systemd::ready();
        let Listeners { mq, devices, admin } = &self.backend.listeners;
        let (queue_manager, gateway) = &self.names;
        tracing::info!(queue_manager, gateway, mq, devices, admin, "ready");
        self.backend.node.iter().for_each(|node| node.set_serving());
        let start = format!("ready queue-manager={queue_manager} gateway={gateway}");
        print_role_line(&start, &self.backend.listeners, &self.optional_listeners, directory);
    }

    /// Reloads the configuration in a separate task, because starting the exits may take seconds.
    fn reload_in_background(&self) {
        let reloader = Arc::clone(&self.backend.reloader);
        self.tasks.spawn_job("reload", async move {
            systemd::reloading();
            reloader.on_sighup().await;
            systemd::ready();
        });
    }

    /// Returns the error that stopped the core. A node steps down first, so that its programs stop before it
    /// continues as a standby.
    async fn fail(self, result: Result<anyhow::Result<Core>, tokio::task::JoinError>) -> anyhow::Error {
        if self.backend.node.is_some() {
            self.step_down().await;
        }
        core_exit_error(result)
    }
}

/// Prints the line that announces a role and its listeners.
fn print_role_line(
    start: &str,
    Listeners { mq, devices, admin }: &Listeners,
    optional: &str,
    directory: &Path,
) {
    let line =
        format!("{start} mq={mq} devices={devices} admin={admin}{optional} data={}\n", directory.display());
    // Standard output may be closed, full or not being read, and the service must run regardless.
    let _ = std::thread::Builder::new().spawn(move || io::stdout().write_all(line.as_bytes()));
}

/// Records a shutdown stage in the endpoints file, if the file is still at `expected_stage`. The data
/// directory is already unlocked at the end of a shutdown, so a new process may have rewritten the file.
fn record_stage(directory: &Path, expected_stage: Stage, endpoints: &Endpoints) {
    let expected = Endpoints { stage: expected_stage, ..endpoints.clone() };
    if admin::read_endpoints(directory).is_ok_and(|current| current == expected)
        && let Err(error) = admin::write_endpoints(directory, endpoints)
    {
        tracing::warn!(%error, "cannot record the shutdown state for dspmq");
    }
}

/// Waits for the core task to finish, and closes the store.
async fn close_store(core_task: JoinHandle<anyhow::Result<Core>>) -> anyhow::Result<()> {
    let core = core_task.await.context("the core stopped unexpectedly")??;
    tokio::task::spawn_blocking(move || core.close()).await.context("cannot close the store")?
}

fn core_exit_error(result: Result<anyhow::Result<Core>, tokio::task::JoinError>) -> anyhow::Error {
    match result {
        Ok(Err(error)) => error,
        Ok(Ok(_)) => anyhow::anyhow!("the core stopped unexpectedly"),
        Err(panicked) => anyhow::anyhow!("the core stopped unexpectedly: {panicked}"),
    }
}
