//! `Core` and its event loop. Each iteration, or *turn*, applies the pending commands, submits the batch and
//! dispatches the responses.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::{Area, AreaEffect};
use mqe::outbox::Outbox;
use qmgr::{CallId, ConnId, Effect, QueueManager};
use store::{Batch, Id, Location, Position, Store, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::channels::{self};
use super::command::{Command, DeviceOutput, LockedBody, MqResponse};
use super::delivery::dropped_reports::DroppedReports;
use super::delivery::outbox::{NextBatch, OutboxTargets};
use super::delivery::remote::RemoteStates;
use super::delivery::tokens::ReplyTokens;
use super::devices::blocked::BlockedPuts;
use super::devices::moving::PeerLinks;
use super::handle::{CoreHandle, Generation};
use super::lanes::{self, LaneSender, Lanes};
use super::operator::scan::DeviceScans;
use super::presence::Presence;
use super::sharding::Sharding;
use super::storage::downtime::LastWrite;
use super::storage::durable::DurabilityWatcher;
use super::storage::enrolment_times::EnrolmentTimes;
use super::storage::history::CHUNK_EVENTS;
use super::storage::offload::{OffloadStats, QueueLoader};
use super::storage::read_first::PendingReads;
use super::storage::recovery::{ProcessState, RecoveredState, RecoveryStats, StateMachines};
use super::storage::space::SpaceMonitor;
use super::storage::uptime::Uptime;
use super::watch;
use super::wiring::CoreContext;
use crate::clock::{self, ClockReading};
use crate::net::DESCRIPTORS;

/// The size at which a batch is submitted even while the previous one is still being written.
const BATCH_BYTES_FULL: usize = 1024 * 1024;

/// The maximum number of commands in one event loop iteration, so that a backlog does not delay responses.
const TURN_COMMANDS_MAX: usize = 1024;

/// The maximum number of batches at the committer: one being written, and a full one waiting.
const BATCHES_IN_FLIGHT_MAX: usize = 2;

/// The maximum number of damaged messages kept for `status`.
const DAMAGED_MAX: usize = 100;

/// The time for which a batch stays open if no response depends on it, as with puts under syncpoint and
/// non-persistent messages. A sync costs about as much as twenty round trips. A commit submits the batch
/// immediately.
const BATCH_LINGER: Duration = Duration::from_millis(3);

/// The interval for store maintenance, in which the store may take a checkpoint.
pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the core task: the queue manager, the device store, the journal and the connections that wait
/// for their responses.
#[derive(Debug)]
pub(crate) struct Core {
    pub(super) store: Box<dyn Store>,
    pub(crate) queue_manager: QueueManager,
    pub(super) area: Area,
    pub(super) tokens: ReplyTokens,
    pub(super) remotes: RemoteStates,
    pub(super) outbox: Outbox,
    pub(super) targets: OutboxTargets,
    /// The receiving half of the command queues, until [`Core::run`] takes it.
    pub(super) lanes: Option<Lanes<Command>>,
    generation: Arc<Generation>,
    durable: DurabilityWatcher,
    pub(super) mq: HashMap<ConnId, mpsc::UnboundedSender<MqResponse>>,
    /// Responses that are waiting for their positions to become durable. Keeping them here wakes a connection
    /// once for each response, and only for its own.
    pub(super) waiting_replies: Vec<(ConnId, MqResponse)>,
    /// The durable position when `waiting_replies` was last checked.
    pub(super) replies_checked_at: Position,
    /// The position of the last submitted batch.
    submitted: Position,
    pub(super) dropped_reports: DroppedReports,
    pub(super) blocked_puts: BlockedPuts,
    pub(super) exit_state: super::exit_state::ExitState,
    pub(super) kept: super::operator::kept::KeptChanges,
    pub(super) devices: HashMap<mqe::ConnId, mpsc::UnboundedSender<Box<DeviceOutput>>>,
    pub(super) last_maintenance: Instant,
    last_write: LastWrite,
    pub(super) enrolment_times: EnrolmentTimes,
    pub(super) presence: Presence,
    pub(super) uptime: Uptime,
    /// The durable position, and the last time that it advanced or no batch was in flight.
    pub(super) last_sync_progress: (Position, Instant),
    clock_jumps_seen: u64,
    pub(super) stopped: bool,
    pub(super) space: SpaceMonitor,
    pub(super) device_scans: DeviceScans,
    pub(super) inspector: super::operator::inspect::Inspector,
    pub(super) password_checks: super::devices::passwords::PasswordChecks,
    pub(super) recent_logins: super::devices::recent_logins::RecentLogins,
    pub(super) loader: QueueLoader,
    /// Whether the store could serve loads at the last check.
    pub(super) index_is_ready: bool,
    pub(super) reads: PendingReads,
    /// The reason why the dead-letter queue refused the last dead letter, for `status`. `None` if it accepted
    /// it.
    pub(super) dead_letter_refusal: Option<Reason>,
    /// The message whose pending report or dead letter was refused last, and why.
    pub(super) last_report_refusal: Option<(Id, Reason)>,
    /// The message that is being copied to a group, so that not every step reads it.
    pub(super) cached_original: Option<(Id, store::ShareableRecord)>,
    /// Closes when the last message to be dead-lettered or retried has been read and queued for the core.
    pub(super) last_returned_read: Option<oneshot::Receiver<()>>,
    pub(super) copy_exits: super::delivery::copies::CopyExits,
    pub(super) releases: super::delivery::releases::Releases,
    pub(super) summary_scan: Option<super::delivery::control::SummaryScan>,
    /// The last summary that could not be put, and the reason.
    pub(super) last_summary_refusal: Option<(mq_wire::MsgId, Reason)>,
    /// The message channels that are waiting for messages.
    pub(super) channels: channels::WaitingChannels,
    pub(super) links: PeerLinks,
    /// `None` unless this is the hub or a member of a sharded gateway.
    pub(super) sharding: Option<Sharding>,
    pub(super) context: CoreContext,
    pub(super) process: ProcessState,
}

/// The reply channel for a lock request.
pub(super) type LockReply = oneshot::Sender<Result<Vec<LockedBody>, Reason>>;

/// A pending response to an outbox task: the reply channel, the batch number, the entries (each with its
/// ordering key and whether a device awaits it), and the time when deferred entries are retried.
pub(super) type PendingOutboxReply =
    (oneshot::Sender<NextBatch>, u64, Vec<(Id, Location, u64, bool)>, Option<Instant>);

/// The output of one event loop iteration: the open batch, and the responses to send when it is submitted.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(super) now: ClockReading,
    pub(super) batch: Batch,
    pub(super) mq_effects: Vec<Effect>,
    /// The number of effects in `mq` that were already checked and must wait for the batch.
    mq_effects_checked: usize,
    pub(super) area_effects: Vec<AreaEffect>,
    /// Lock requests to respond to after the batch is submitted, when the bodies are readable.
    pub(super) pending_lock_replies: Vec<(LockReply, Vec<qmgr::LockedMessage>)>,
    /// Messages to send to channel tasks after the batch is submitted.
    pub(super) channels: Vec<(channels::NextMessagesResponder, qmgr::ChannelBatch)>,
    /// Entries to send to outbox tasks after the batch is submitted.
    pub(super) outbox: Vec<PendingOutboxReply>,
    /// The asynchronous puts. Their responses are not held here, because the connection's next response waits
    /// for the disk instead.
    pub(super) async_puts: HashSet<(ConnId, CallId)>,
    /// The time when the batch was opened.
    opened_at: Instant,
    /// Whether the batch must be submitted as soon as possible. Otherwise it may stay open for
    /// [`BATCH_LINGER`].
    pub(super) urgent: bool,
    /// Whether compaction relocated messages in this batch. They are readable only after it is submitted.
    pub(super) has_relocations: bool,
}

impl Turn {
    pub(super) fn qmgr_now(&self) -> qmgr::Now {
        qmgr::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }

    pub(super) fn mqe_now(&self) -> mqe::Now {
        mqe::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }
}

impl Core {
    /// Creates the core from the state recovered at startup.
    pub(super) fn new(state: RecoveredState, durable: DurabilityWatcher, wiring: CoreContext) -> Self {
        Self::new_generation(state, durable, wiring, None)
    }

    /// Creates the core from recovered state. After an in-process recovery, the previous core's process state
    /// is reused.
    pub(super) fn new_generation(
        state: RecoveredState,
        durable: DurabilityWatcher,
        context: CoreContext,
        process: Option<ProcessState>,
    ) -> Self {
        let RecoveredState {
            store,
            state_machines: StateMachines { queue_manager, area, outbox, sharding, .. },
            tokens,
            remotes,
            targets,
            last_write,
            enrolment_times,
            presence,
            uptime,
            dropped_reports,
            blocked_puts,
            exit_state,
            kept,
            ..
        } = state;
        let (sender, lanes) = lanes::lanes();
        let space = SpaceMonitor::new();
        let generation = Arc::new(Generation {
            lanes: sender,
            durable: durable.clone(),
            journal_failed: CancellationToken::new(),
            body_files: store.body_files(),
            disk_space: space.subscribe(),
            audit: context.audit.clone(),
            lease: context.lease.clone(),
            exit_state: Arc::clone(&context.exit_state),
            starts_services: queue_manager.starts_services(),
        });
        let now = clock::instant();
        let process = process.unwrap_or_else(|| ProcessState {
            generations: watch::channel(Arc::clone(&generation)).0,
            started: now,
            last_park_reason: None,
            damaged: BTreeMap::new(),
            incidents: Default::default(),
            recoveries: RecoveryStats::default(),
            offload_stats: OffloadStats::default(),
            history: None,
            apply_us: store::Histogram::default(),
        });
        process.generations.update(|latest| *latest = Arc::clone(&generation));
        context.topology.update(|latest| sharding.iter().for_each(|it| *latest = Arc::clone(it.topology())));
        Self {
            store,
            queue_manager,
            area,
            tokens,
            remotes,
            outbox,
            targets: targets.retain_configured(&context.outboxes),
            lanes: Some(lanes),
            generation,
            durable,
            mq: HashMap::new(),
            waiting_replies: Vec::new(),
            replies_checked_at: Position::default(),
            submitted: Position::default(),
            dropped_reports,
            blocked_puts,
            exit_state,
            kept,
            devices: HashMap::new(),
            last_maintenance: now,
            last_write,
            enrolment_times,
            presence,
            uptime,
            last_sync_progress: (Position::default(), now),
            clock_jumps_seen: clock::accepted_jump_count(),
            stopped: false,
            space,
            device_scans: DeviceScans::new(),
            inspector: Default::default(),
            password_checks: Default::default(),
            recent_logins: Default::default(),
            loader: QueueLoader::default(),
            index_is_ready: true,
            reads: PendingReads::new(),
            dead_letter_refusal: None,
            last_report_refusal: None,
            cached_original: None,
            last_returned_read: None,
            copy_exits: Default::default(),
            releases: Default::default(),
            summary_scan: None,
            last_summary_refusal: None,
            channels: channels::WaitingChannels::default(),
            links: PeerLinks::default(),
            sharding,
            context,
            process,
        }
    }

    /// Returns a handle through which other tasks send commands.
    pub(crate) fn handle(&self) -> CoreHandle {
        CoreHandle::new(self.process.generations.receiver())
    }

    /// Applies commands until the core is stopped or the journal fails, and returns the error in that case.
    /// Commands that are still queued are dropped.
    pub(super) async fn run(&mut self) -> Option<Arc<StoreError>> {
        let mut lanes = self.lanes.take()?;
        let notifier = Arc::clone(&self.context.notifier);
        let mut notified = std::pin::pin!(notifier.notified());
        let mut alarm = clock::DeadlineTimer::new();
        let mut turn: Option<Turn> = None;
        while !self.stopped {
            // The linger timer is needed only if no response is pending and the committer is idle. Otherwise
            // the completion of the previous batch wakes the loop.
            let lingers = |turn: &&Turn| turn.mq_effects.is_empty() && self.store.in_flight() == 0;
            let linger_until = turn.as_ref().filter(lingers).map(|turn| turn.opened_at + BATCH_LINGER);
            let offload = if turn.is_none() { self.next_offload() } else { None };
            let timeout = [self.next_timeout(), linger_until, offload].into_iter().flatten().min();
            // While a full batch waits for the committer, new commands stay queued.
            let full = turn.as_ref().is_some_and(|turn| turn.batch.bytes() >= BATCH_BYTES_FULL);
            tokio::select! {
                biased;
                () = &mut notified => notified.set(notifier.notified()),
                ready = lanes.ready(), if !full => if !ready { break },
                () = tokio::task::yield_now(), if !self.device_scans.is_empty() || ((self.has_summary_work() || self.has_merge_work()) && !full) => {}
                () = alarm.sleep_until(timeout) => {}
            }
            if let Some(error) = self.durable.failure() {
                // Cancel before the command queues close, so that a task that finds them closed can see the
                // cause.
                self.generation.journal_failed.cancel();
                return Some(error);
            }
            let fresh = turn.is_none();
            let mut current = turn.take().unwrap_or_else(|| self.begin_turn());
            current.now = clock::now();
            self.area.set_wall_clock(current.now.wall_ms);
            self.check_disk_space();
            // Compact first in a new batch, so that a backlog of commands cannot starve compaction.
            let compacted = fresh && notifier.take_wakeup_request();
            if compacted {
                self.compact(&mut current);
            }
            let mut applied = 0;
            while applied < TURN_COMMANDS_MAX && current.batch.bytes() < BATCH_BYTES_FULL && !self.stopped {
                let taken = lanes.drain_weighted(|command| self.apply(command, &mut current));
                if taken == 0 {
                    break;
                }
                applied += taken;
            }
            self.step_device_scan();
            let maintained = self.handle_timeouts(&mut current);
            self.step_presence(&mut current);
            self.step_releases(&mut current);
            self.step_summaries(&mut current);
            self.step_sharding(&mut current);
            self.dispatch_to_waiting_channels(&mut current);
            // Compact at most once per loop iteration, so that commands are not delayed.
            if !compacted
                && current.batch.bytes() < BATCH_BYTES_FULL
                && (maintained || notifier.take_wakeup_request())
            {
                self.compact(&mut current);
            }
            if applied > 0 {
                self.process.apply_us.add((clock::instant() - current.now.instant).as_micros() as u64);
            }
            turn = self.submit_if_ready(current);
            // Respond after the submit, so that sending overlaps with the write.
            self.send_durable_replies();
        }
        if let Some(turn) = turn {
            self.submit(turn);
        }
        None
    }

    /// Closes the store cleanly. May block.
    pub(crate) fn close(mut self) -> anyhow::Result<()> {
        self.offload_all();
        self.record_history(1);
        self.process.history.into_iter().for_each(super::storage::history::HistoryRecorder::close);
        Ok(self.store.close()?)
    }

    fn run_area_timers(&mut self, turn: &mut Turn) {
        let queue = self.queue_manager.dead_letter_queue();
        let letters =
            queue.and_then(|queue| self.queue_manager.messages_after(turn.qmgr_now(), queue, None).ok());
        // The gateway does not know what the dead-letter queue of a remote source holds.
        let may_exist = letters.into_iter().flatten().next().is_some() || !self.context.outboxes.is_empty();
        self.area.set_dead_letters(may_exist);
        self.area.handle_timeout(turn.mqe_now(), &mut turn.batch, &mut turn.area_effects);
    }

    pub(super) fn begin_turn(&mut self) -> Turn {
        self.measure_stored_bytes();
        self.area.suspend_tracking(!self.is_store_upgraded());
        let now = clock::now();
        Turn {
            now,
            opened_at: now.instant,
            urgent: false,
            has_relocations: false,
            batch: self.store.begin(),
            mq_effects: Vec::new(),
            mq_effects_checked: 0,
            area_effects: Vec::new(),
            pending_lock_replies: Vec::new(),
            channels: Vec::new(),
            outbox: Vec::new(),
            async_puts: HashSet::new(),
        }
    }

    /// Submits the batch if the committer can take it, and a response depends on it or it has been open long
    /// enough. If the batch is not submitted, returns `turn` so that more commands can be added.
    fn submit_if_ready(&mut self, mut turn: Turn) -> Option<Turn> {
        // Send responses that depend on no write immediately, so that a non-persistent put or get never waits
        // for another client's sync.
        let Turn { mq_effects, mq_effects_checked, batch, has_relocations, .. } = &mut turn;
        if mq_effects.len() > *mq_effects_checked {
            let new = mq_effects.split_off(*mq_effects_checked);
            mq_effects.extend(
                new.into_iter().filter(|effect| !self.try_send_immediately(effect, batch, *has_relocations)),
            );
            *mq_effects_checked = mq_effects.len();
        }
        let in_flight = self.store.in_flight();
        let free = in_flight == 0
            || (turn.batch.bytes() >= BATCH_BYTES_FULL && in_flight < BATCHES_IN_FLIGHT_MAX)
            || turn.batch.is_empty();
        let is_due = turn.urgent
            || !(turn.mq_effects.is_empty()
                && turn.area_effects.is_empty()
                && turn.pending_lock_replies.is_empty()
                && turn.channels.is_empty()
                && turn.outbox.is_empty())
            || turn.batch.is_empty()
            || turn.now.instant >= turn.opened_at + BATCH_LINGER;
        if (free && is_due) || self.stopped {
            self.submit(turn);
            return None;
        }
        if !turn.has_relocations {
            self.begin_reads();
        }
        Some(turn)
    }

    pub(super) fn submit(&mut self, turn: Turn) {
        let Turn {
            now,
            mut batch,
            mq_effects,
            area_effects,
            pending_lock_replies: locked,
            channels,
            outbox,
            async_puts,
            ..
        } = turn;
        self.dropped_reports.collect(&mut self.queue_manager, &mut batch);
        self.last_write.save(now.wall_ms, &mut batch);
        self.enrolment_times.record(self.area.next_device_number(), now.wall_ms, &mut batch);
        self.handle_notices(&mut batch);
        self.collect_incidents();
        let position = batch.position();
        self.space.needs_measuring |= !batch.is_empty();
        let latest = self.store.submit(batch);
        self.submitted = latest;
        self.reply_to_links(now.instant, latest);
        self.load_and_offload(now);
        self.record_history(CHUNK_EVENTS);
        for effect in mq_effects {
            self.dispatch_mq_effect(effect, &async_puts);
        }
        for effect in area_effects {
            self.dispatch_area_effect(effect);
        }
        for (responder, locked) in locked {
            let bodies = locked.into_iter().map(|locked| LockedBody {
                body: self.store.body(locked.id, locked.place),
                length: locked.body_length as usize,
                expiry_ms: locked.expiry_ms,
            });
            // The requester may have exited during shutdown, which also ends its locks.
            reply(responder, Ok(bodies.collect()));
        }
        self.reply_to_channels(channels, position);
        self.reply_to_outboxes(outbox, latest);
        self.reply_to_inspections();
        self.begin_reads();
        self.begin_scans();
    }

    fn next_timeout(&self) -> Option<Instant> {
        let maintain = Some(self.last_maintenance + MAINTENANCE_INTERVAL);
        [
            self.queue_manager.poll_timeout(),
            self.area.poll_timeout(),
            self.presence.poll_timeout(),
            self.releases.poll_timeout(),
            maintain,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Runs the timers that are due. Returns whether store maintenance ran.
    fn handle_timeouts(&mut self, turn: &mut Turn) -> bool {
        let now = turn.now.instant;
        let due = |timeout: Option<Instant>| timeout.is_some_and(|timeout| timeout <= now);
        if due(self.queue_manager.poll_timeout()) {
            self.queue_manager.handle_timeout(turn.qmgr_now(), &mut turn.batch, &mut turn.mq_effects);
        }
        if due(self.area.poll_timeout()) {
            self.run_area_timers(turn);
        }
        let maintain = now >= self.last_maintenance + MAINTENANCE_INTERVAL;
        if maintain || self.stopped {
            self.area.save_last_seen(&mut turn.batch);
        }
        if maintain {
            self.last_maintenance = now;
            // The copying may be blocked for a long time.
            self.cached_original = None;
            self.record_history(1);
            self.maintain_exit_state(turn.now.wall_ms, &mut turn.batch);
            DESCRIPTORS.set_segments(self.store.stat().segments);
            if self.store.in_flight() == 0 || self.store.durable() != self.last_sync_progress.0 {
                self.last_sync_progress = (self.store.durable(), now);
            }
            let jumps = clock::accepted_jump_count();
            if std::mem::replace(&mut self.clock_jumps_seen, jumps) != jumps {
                // Run the device store's timers now, so that it does not pause its sweep for a clock jump
                // that was just held back or accepted.
                self.run_area_timers(turn);
                self.area.resume_sweep();
            }
            let since = now.duration_since(self.process.started);
            self.store.maintain(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        }
        maintain
    }

    /// Records that a stored message is unreadable. It is logged only once, because every retry fails in the
    /// same way.
    pub(super) fn record_damaged(&mut self, id: Id, description: String) {
        let damaged = &mut self.process.damaged;
        if damaged.len() < DAMAGED_MAX && !damaged.contains_key(&id) {
            tracing::error!(what = description, "cannot read a stored message");
            damaged.insert(id, description);
        }
    }

    /// Returns the position at which all changes so far are durable. An empty batch is never written, so its
    /// own position must not be awaited.
    pub(super) fn position(&self, turn: &Turn) -> Position {
        if turn.batch.is_empty() { self.submitted } else { turn.batch.position() }
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.store
    }

    pub(super) fn sender(&self) -> LaneSender<Command> {
        self.generation.lanes.for_connection()
    }
}

/// Sends a response to a task. A dropped receiver is ignored, because it means a closed connection or a
/// shutdown.
pub(super) fn reply<T>(responder: oneshot::Sender<T>, value: T) {
    drop(responder.send(value));
}

/// The MAXMSGL for a channel that does not set one, which is the queue manager's limit.
pub(super) const MAX_MSG_LENGTH: u32 = 104_857_600;
