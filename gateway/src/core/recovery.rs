//! Builds the core's state from the store, at startup and in an in-process recovery
//! (store.md#start-and-recovery).
//!
//! When a write or a sync fails, memory is ahead of the disk. No pending response is sent, all connections
//! are dropped, and a new generation is rebuilt from the committed state. Listeners, exits and administration
//! keep running. If the recovery fails too, or the failure happens during startup, the process exits and
//! leaves recovery to the next one.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::Context;
use mq_wire::QMgrName;
use mqe::area::Area;
use mqe::outbox::Outbox;
use qmgr::QueueManager;
use rustix::io::Errno;
use store::{Batch, Commit, Id, Position, Recovered, Store, StoreError, Watch};
use tokio_util::sync::CancellationToken;

use crate::clock::ClockReading;
use crate::core::admission::remote::RemoteStates;
use crate::core::channels::WaitingChannels;
use crate::core::clients::MqClients;
use crate::core::command::Command;
use crate::core::copies::Copies;
use crate::core::devices::Devices;
use crate::core::devices::blocked::BlockedPuts;
use crate::core::dispatch::{DeviceCommand, MqCommand};
use crate::core::event_loop::Core;
use crate::core::exit_state::{ExitState, SharedState, WatchedMessages};
use crate::core::handle::Generation;
use crate::core::incidents::Incidents;
use crate::core::lanes::Lane;
use crate::core::operator::inspect::Inspector;
use crate::core::operator::scan::DeviceScans;
use crate::core::operator::startup::StartupRecords;
use crate::core::placement::Placement;
use crate::core::placement::departures::Departures;
use crate::core::placement::order::EntryOrder;
use crate::core::placement::sharding::Sharding;
use crate::core::placement::sources::OutboxTargets;
use crate::core::presence::Presence;
use crate::core::releases::Releases;
use crate::core::reports::PendingReports;
use crate::core::segments::SegmentStore;
use crate::core::storage::downtime::LastWrite;
use crate::core::storage::durable::DurabilityWatcher;
use crate::core::storage::enrolment_times::EnrolmentTimes;
use crate::core::storage::identity::Identity;
use crate::core::storage::offload::take_summaries;
use crate::core::storage::read_first::{PendingReads, ReadPurpose};
use crate::core::storage::uptime::Uptime;
use crate::core::storage::{Storage, StorageLog, StoredTimes};
use crate::core::summaries::Summaries;
use crate::core::undelivered::seal::Seal;
use crate::core::unit::dropped_reports::DroppedReports;
use crate::core::unit::readers::OutboxReaders;
use crate::core::unit::stores::Stores;
use crate::core::unit::tokens::ReplyTokens;
use crate::core::wiring::CoreContext;
use crate::core::{lanes, watch};
use crate::{clock, system};

/// The minimum interval between recoveries, so that a disk that fails again immediately cannot cause a busy
/// loop.
const RECOVERY_EVERY: Duration = Duration::from_secs(1);

/// Builds the core's state machines from a store's content, with the same settings at startup and in each
/// recovery.
pub(crate) trait StateFactory: Debug + Send + Sync {
    /// Builds the state machines, and adds any writes that they need to the batch.
    fn build(
        &self,
        recovered: &Recovered,
        now: ClockReading,
        batch: &mut Batch,
    ) -> anyhow::Result<StateMachines>;

    /// Returns whether [`Self::build`] creates this device if it is missing.
    fn lists(&self, _device: &mqe::DeviceName) -> bool {
        false
    }

    /// Returns the key's property for each `deduplicate` section.
    fn claim_scopes(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn peer_secrets(&self) -> BTreeMap<QMgrName, Vec<u8>> {
        BTreeMap::new()
    }
}

/// The state machines that the core owns, and the store's identity.
#[derive(Debug)]
pub(crate) struct StateMachines {
    pub(crate) queue_manager: QueueManager,
    pub(crate) area: Area,
    pub(crate) outbox: Outbox,
    pub(crate) identity: Identity,
    pub(crate) sharding: Option<Sharding>,
}

/// A store and the state rebuilt from it. Nothing may be served before `first_position` is durable
/// (store.md#start-and-recovery).
#[derive(Debug)]
pub(super) struct RecoveredState {
    pub(super) store: Box<dyn Store>,
    pub(super) state_machines: StateMachines,
    pub(super) tokens: ReplyTokens,
    pub(super) remotes: RemoteStates,
    pub(super) targets: OutboxTargets,
    order: EntryOrder,
    departures: Departures,
    pub(super) times: StoredTimes,
    pub(super) presence: Presence,

    pub(super) dropped_reports: DroppedReports,
    pub(super) blocked_puts: BlockedPuts,
    pub(super) exit_state: ExitState,
    segments: SegmentStore,
    watched: WatchedMessages,
    pub(super) startup: StartupRecords,
    first_position: Position,
}

impl StateMachines {
    /// Completes device puts that are waiting for outbox entries that do not exist.
    ///
    /// A salvage gives messages new ids, so puts that wait for the old ids would wait forever. They count as
    /// accepted, because saved entries still reach their queue manager, and the salvage lists the lost ones.
    /// Refusing them would duplicate most of them.
    fn complete_orphaned_puts(&mut self, batch: &mut Batch) {
        let Self { area, outbox, .. } = self;
        let orphaned: Vec<Id> = area.awaited_entries().filter(|id| !outbox.has(*id)).collect();
        if orphaned.is_empty() {
            return;
        }
        tracing::error!(
            puts = orphaned.len(),
            "cannot find the ids of puts that devices are waiting for, as can happen after a salvage; \
             treating them as accepted"
        );
        let mut commit = Commit::default();
        // No device is connected yet, so the effects can be dropped.
        area.on_outbox_entries_completed(&orphaned, None, &mut commit, batch, &mut Vec::new());
        batch.commit(commit);
    }
}

impl RecoveredState {
    /// Rebuilds the state and submits its first batch. This can be slow for a large store, so do not call it
    /// on a runtime thread.
    pub(super) fn build(
        mut store: Box<dyn Store>,
        mut recovered: Recovered,
        state_factory: &dyn StateFactory,
        exit_state: Arc<SharedState>,
    ) -> anyhow::Result<Self> {
        let summaries = take_summaries(&mut *store, &mut recovered)?;
        let last_write = LastWrite::recover(&recovered, &summaries, clock::now().wall_ms);
        WatchedMessages::keep_through_recovery(&mut recovered);
        let mut batch = store.begin();
        let mut state_machines = state_factory.build(&recovered, clock::now(), &mut batch)?;
        state_machines.area.start_offloading(summaries)?;
        state_machines.complete_orphaned_puts(&mut batch);

        let remotes = RemoteStates::recover(&recovered, &mut state_machines.area)?;
        let tokens = ReplyTokens::recover(&recovered);
        let targets = OutboxTargets::recover(&recovered);
        let order = EntryOrder::recover(&recovered);
        let departures = Departures::recover(&recovered);
        let dropped_reports = DroppedReports::recover(&recovered);
        let blocked_puts = BlockedPuts::recover(&recovered);
        let mut exit_state = ExitState::recover(&recovered, exit_state)?;
        for (exit, scope) in state_factory.claim_scopes() {
            exit_state.record_old_scope(&exit, &scope, clock::now().wall_ms, &mut batch);
        }
        let segments = SegmentStore::recover(&recovered, &mut batch);
        let watched = WatchedMessages::recover(&recovered, &mut batch);
        let startup = StartupRecords::recover(&recovered, &mut batch);
        let uptime = Uptime::recover(&recovered, &mut batch);
        let presence = Presence::recover(&recovered);
        let mut enrolment_times = EnrolmentTimes::recover(&recovered);
        enrolment_times.record(state_machines.area.next_device_number(), clock::now().wall_ms, &mut batch);
        drop(recovered);

        let first_position = store.submit(batch);
        // Until a segment is measured it counts in full, which matters only near the gateway-wide limits.
        if !state_machines.area.has_room(state_machines.area.total_usage()) {
            store.measure_live_bytes();
        }

        Ok(Self {
            store,
            state_machines,
            tokens,
            remotes,
            targets,
            order,
            departures,
            times: StoredTimes { last_write, enrolments: enrolment_times, uptime },
            presence,
            dropped_reports,
            blocked_puts,
            exit_state,
            startup,
            segments,
            watched,
            first_position,
        })
    }

    /// Publishes the store's current durable position, and waits for the first batch. The committer reports
    /// only new writes, so a start with nothing to write would otherwise wait forever.
    fn wait_until_durable<'a>(
        &self,
        wiring: &'a CoreContext,
        durable: &'a DurabilityWatcher,
    ) -> impl Future<Output = anyhow::Result<()>> + use<'a> {
        wiring.notifier.durable(self.store.durable());
        let first = Some(self.first_position);
        async move {
            if durable.wait(first).await.is_err() {
                let detail = durable.failure().map_or_else(String::new, |error| error.to_string());
                anyhow::bail!("cannot write to the store: {detail}");
            }
            Ok(())
        }
    }
}

/// The state that survives a recovery.
#[derive(Debug)]
pub(super) struct ProcessState {
    /// Publishes the current core instance to new connections.
    pub(super) generations: watch::Sender<Arc<Generation>>,
    pub(super) started: Instant,

    pub(super) incidents: Incidents,
    pub(super) recoveries: RecoveryStats,

    /// The durations of the event loop iterations that applied commands, in microseconds.
    pub(super) apply_us: store::Histogram,
}

/// The recoveries of this process, for `status`.
#[derive(Debug, Default)]
pub(super) struct RecoveryStats {
    pub(super) count: u64,
    /// The cause and wall-clock time of the last recovery.
    pub(super) last: Option<(Arc<StoreError>, u64)>,
    last_started: Option<Instant>,
}

impl RecoveryStats {
    async fn begin(&mut self) {
        clock::sleep_until(Some(
            self.last_started.map_or_else(clock::instant, |started| started + RECOVERY_EVERY),
        ))
        .await;
        self.last_started = Some(clock::instant());
    }
}

impl Core {
    /// Creates the core at startup, ready to serve.
    pub(crate) async fn start(
        store: Box<dyn Store>,
        recovered: Recovered,
        durable: DurabilityWatcher,
        wiring: CoreContext,
    ) -> anyhow::Result<(Self, Identity)> {
        let state =
            RecoveredState::build(store, recovered, &*wiring.state_factory, Arc::clone(&wiring.exit_state))?;
        state.wait_until_durable(&wiring, &durable).await?;
        let identity = state.state_machines.identity.clone();
        Ok((Self::new(state, durable, wiring), identity))
    }

    /// Runs until [`Command::Stop`](crate::core::Command::Stop), and recovers from journal failures on the
    /// way.
    pub(crate) async fn serve(mut self) -> anyhow::Result<Self> {
        while let Some(error) = self.run().await {
            self = self.recover(error).await?;
        }
        self.storage.wait_for_jobs().await;
        Ok(self)
    }

    /// Rebuilds the core from the store after a journal failure.
    pub(super) async fn recover(self, error: Arc<StoreError>) -> anyhow::Result<Self> {
        // A mirrored store is recovered by a takeover.
        let is_mirrored = self.context.lease.as_ref().inspect(|lease| lease.abandon(&error)).is_some();
        let is_replaced = matches!(*error, StoreError::Replaced { .. });
        if is_mirrored || is_replaced || !self.context.serving.load(Ordering::Acquire) {
            anyhow::bail!("cannot write the journal; only durable data was acknowledged: {error}");
        }

        tracing::error!(%error, "cannot write the journal; dropping all connections and recovering the store");
        // The remaining fields are discarded, including the senders to connections and their pending
        // responses.
        let Self { mut storage, mut stores, context, mut process, .. } = self;
        // Wait for the load jobs, because the recovery reopens the index files.
        storage.wait_for_jobs().await;

        let (store, log) = storage.into_parts();
        let last_park_reason = stores.last_park_reason.take();
        process.recoveries.begin().await;
        wait_for_descriptors(store.stat().segments).await;
        let durable = context.notifier.next_run();
        let state_factory = Arc::clone(&context.state_factory);
        let exit_state = Arc::clone(&context.exit_state);
        let recover = move || {
            // Drop the old state first, to free memory for the new state.
            drop(stores);
            let mut store = store;
            let recovered = store.recover()?;
            RecoveredState::build(store, recovered, &*state_factory, exit_state)
        };
        let failure_context = || format!("cannot write the journal ({error}), and store recovery failed");
        let state =
            system::blocking(recover).await.with_context(failure_context)?.with_context(failure_context)?;
        state.wait_until_durable(&context, &durable).await.with_context(failure_context)?;
        process.recoveries.count += 1;
        process.recoveries.last = Some((error, clock::now().wall_ms));
        tracing::warn!(recoveries = process.recoveries.count, "the store has recovered; resuming service");
        let mut recovered = Self::new_generation(state, durable, context, Some((process, log)));
        recovered.stores.last_park_reason = last_park_reason;
        Ok(recovered)
    }

    /// Creates the core from the state recovered at startup.
    pub(super) fn new(state: RecoveredState, durable: DurabilityWatcher, wiring: CoreContext) -> Self {
        Self::new_generation(state, durable, wiring, None)
    }

    /// Creates the core from recovered state. After an in-process recovery, the previous core's process state
    /// is reused.
    fn new_generation(
        state: RecoveredState,
        durable: DurabilityWatcher,
        context: CoreContext,
        previous: Option<(ProcessState, StorageLog)>,
    ) -> Self {
        let RecoveredState { store, state_machines, times, mut presence, .. } = state;
        let StateMachines { queue_manager, mut area, outbox, sharding, identity } = state_machines;
        area.set_claim_reader(super::placement::peer_claims::claimed_until_ms);
        let seal = Arc::new(Seal::new(identity.origin(), context.state_factory.peer_secrets()));
        let (process, log) = previous.unzip();
        let (sender, lanes) = lanes::lanes();

        let load_jobs = context.jobs(&sender, Lane::Control, Command::LoadResult);
        let storage = Storage::new(store, context.lease.clone(), times, log.unwrap_or_default(), load_jobs);
        let generation = Arc::new(Generation {
            lanes: sender.for_connection(),
            durable,
            journal_failed: CancellationToken::new(),
            seal: Arc::clone(&seal),
            body_files: storage.store.body_files(),
            disk_space: storage.watch_disk_space(),
            audit: context.audit.clone(),
            lease: context.lease.clone(),
            exit_state: Arc::clone(&context.exit_state),
            starts_services: queue_manager.starts_services(),
        });
        let process = process.unwrap_or_else(|| ProcessState {
            generations: watch::channel(Arc::clone(&generation)).0,
            started: clock::instant(),
            incidents: Incidents::recover(&state.exit_state),
            recoveries: RecoveryStats::default(),
            apply_us: store::Histogram::default(),
        });
        process.generations.update(|latest| *latest = Arc::clone(&generation));

        let topology = Arc::clone(&context.topology);
        let placement = Placement::new(
            context.addressing(),
            state.targets,
            state.order,
            state.departures,
            sharding,
            topology,
            context.audit.clone(),
        );
        presence.configure(context.presence);
        placement.announce_topology(&mut presence);

        Self {
            storage,
            stores: Stores {
                queue_manager,
                area,
                outbox,
                exit_state: state.exit_state,
                segments: state.segments,
                watched: state.watched,
                partial_groups: Default::default(),
                incidents: Vec::new(),
                tokens: state.tokens,
                seal,
                readers: OutboxReaders::new(context.outboxes.clone()),
                dropped_reports: state.dropped_reports,
                dead_letter_refusal: None,
                last_park_reason: None,
            },
            presence,
            placement,
            remotes: state.remotes,
            copies: Copies::new(
                context.exits.clone(),
                context.jobs(&sender, Lane::Completion, Command::pending_report),
            ),
            summaries: Summaries::default(),
            releases: Releases::new(
                Arc::clone(&context.rule),
                context.jobs(&sender, Lane::Control, Command::Due),
            ),
            reports: PendingReports::new(context.jobs(&sender, Lane::Completion, Command::pending_report)),
            devices: Devices::new(
                state.blocked_puts.with_chain(context.exits.clone()),
                context.jobs(&sender, Lane::Control, |check| {
                    Command::Device(DeviceCommand::PasswordChecked(check))
                }),
                context.jobs(&sender, Lane::Completion, |rejected| {
                    Command::Device(DeviceCommand::Rejected { rejected: Box::new(rejected) })
                }),
            ),
            clients: MqClients::default(),
            reads: PendingReads::new(context.jobs(
                &sender,
                Lane::Completion,
                |(purpose, read)| match purpose {
                    ReadPurpose::Get { conn, call } => {
                        Command::Mq(MqCommand::RecordRead { conn, call, read })
                    }
                    ReadPurpose::Expired(id) => Command::Mq(MqCommand::ExpiredRead { id, read }),
                },
            )),
            channels: WaitingChannels::default(),
            inspector: Inspector::default(),
            device_scans: DeviceScans::new(),
            startup: state.startup,
            lanes: Some(lanes),
            generation,
            clock_jumps_seen: clock::accepted_jump_count(),
            stopped: false,
            context,
            process,
        }
    }

    /// Lets a core that has no exit chain make copies.
    #[cfg(test)]
    pub(crate) fn without_exits(mut self) -> Self {
        self.context.exits = None;
        self.copies.remove_exits();
        self
    }
}

/// Waits, for a minute at most, until the store's files can all be opened again. The connections that were
/// just dropped may still hold descriptors, and other processes may have filled the system's file table.
async fn wait_for_descriptors(segments: u64) {
    const SPARE: u64 = 8;
    for attempt in 0..60 {
        let opened: std::io::Result<Vec<_>> =
            (0..segments + SPARE).map(|_| std::fs::File::open("/dev/null")).collect();
        match opened.err().as_ref().and_then(Errno::from_io_error) {
            Some(Errno::MFILE | Errno::NFILE) if attempt == 0 => {
                tracing::warn!("recovery is waiting for free file descriptors");
            }
            Some(Errno::MFILE | Errno::NFILE) => {}
            _ => return,
        }
        clock::sleep_until(Some(clock::instant() + RECOVERY_EVERY)).await;
    }
}
