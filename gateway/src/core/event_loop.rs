//! `Core` and its event loop. Each iteration, or *turn*, applies the pending commands, submits the batch and
//! dispatches the responses.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mqe::area::AreaEffect;
use store::StoreError;

use crate::clock;
use crate::core::admission::remote::RemoteStates;
use crate::core::channels::{WaitingChannels, reply_to_channels};
use crate::core::clients::MqClients;
use crate::core::command::Command;
use crate::core::copies::Copies;
use crate::core::devices::Devices;
use crate::core::exit_state::Holder;
use crate::core::handle::{CoreHandle, Generation};
use crate::core::lanes::{LaneSender, Lanes};
use crate::core::operator::incidents::collect_incidents;
use crate::core::operator::inspect::Inspector;
use crate::core::operator::scan::DeviceScans;
use crate::core::operator::startup::StartupRecords;
use crate::core::outboxes::reply_to_outboxes;
use crate::core::placement::Placement;
use crate::core::presence::Presence;
use crate::core::recovery::ProcessState;
use crate::core::releases::Releases;
use crate::core::reports::PendingReports;
use crate::core::storage::Storage;
use crate::core::storage::history::CHUNK_EVENTS;
use crate::core::storage::read_first::PendingReads;
use crate::core::summaries::Summaries;
use crate::core::turn::{LockedBody, Turn, reply};
use crate::core::unit::stores::Stores;
use crate::core::wiring::CoreContext;

/// The size at which a batch is submitted even while the previous one is still being written.
const BATCH_BYTES_FULL: usize = 1024 * 1024;
/// The maximum number of commands in one event loop iteration, so that a backlog does not delay responses.
const TURN_COMMANDS_MAX: usize = 1024;
/// The maximum number of batches at the committer: one being written, and a full one waiting.
const BATCHES_IN_FLIGHT_MAX: usize = 2;
/// The time for which a batch stays open if no response depends on it, as with puts under syncpoint and
/// non-persistent messages. A sync costs about as much as twenty round trips. A commit submits the batch
/// immediately.
const BATCH_LINGER: Duration = Duration::from_millis(3);

/// Connects the parts of the core task (architecture.md#the-core).
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) storage: Storage,
    pub(crate) stores: Stores,
    pub(crate) presence: Presence,
    pub(crate) placement: Placement,
    pub(super) remotes: RemoteStates,
    pub(super) copies: Copies,
    pub(super) summaries: Summaries,
    pub(crate) releases: Releases,
    pub(super) reports: PendingReports,
    pub(crate) devices: Devices,
    pub(super) clients: MqClients,
    pub(super) reads: PendingReads,
    pub(super) channels: WaitingChannels,
    pub(super) inspector: Inspector,
    pub(super) device_scans: DeviceScans,
    pub(super) startup: StartupRecords,
    /// The receiving half of the command queues, until [`Core::run`] takes it.
    pub(super) lanes: Option<Lanes<Command>>,
    pub(super) generation: Arc<Generation>,
    pub(super) clock_jumps_seen: u64,
    pub(super) stopped: bool,
    pub(super) context: CoreContext,
    pub(super) process: ProcessState,
}

impl Core {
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
            let lingers = |turn: &&Turn| turn.mq_effects.is_empty() && self.storage.store.in_flight() == 0;
            let linger_until = turn.as_ref().filter(lingers).map(|turn| turn.opened_at + BATCH_LINGER);
            let offload = if turn.is_none() { self.storage.next_offload(&self.stores) } else { None };
            let timeout = [self.next_timeout(), linger_until, offload].into_iter().flatten().min();
            // While a full batch waits for the committer, new commands stay queued.
            let full = turn.as_ref().is_some_and(|turn| turn.batch.bytes() >= BATCH_BYTES_FULL);
            tokio::select! {
                biased;
                () = &mut notified => notified.set(notifier.notified()),
                ready = lanes.ready(), if !full => if !ready { break },
                () = tokio::task::yield_now(), if !self.device_scans.is_empty() || ((self.summaries.has_summary_work(&self.stores) || self.placement.has_merge_work()) && !full) => {}
                () = alarm.sleep_until(timeout) => {}
            }
            if let Some(error) = self.generation.durable.failure() {
                // Cancel before the command queues close, so that a task that finds them closed can see the
                // cause.
                self.generation.journal_failed.cancel();
                return Some(error);
            }

            let fresh = turn.is_none();
            let mut current = turn.take().unwrap_or_else(|| self.begin_turn());
            current.now = clock::now();
            current.disk_space = self.storage.store().room();
            current.is_serving = self.context.serving.load(Ordering::Acquire);
            self.stores.area.set_wall_clock(current.now.wall_ms);
            self.storage.check_disk_space(&mut self.stores);

            // Compact first in a new batch, so that a backlog of commands cannot starve compaction.
            let compacted = fresh && notifier.take_wakeup_request();
            if compacted {
                self.storage.compact(&mut self.stores, &mut current);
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
            self.presence.step_presence(&mut self.placement, &mut self.stores, &mut current);
            self.releases.step_releases(
                &mut self.placement,
                &mut self.presence,
                &self.storage,
                &mut self.stores,
                &mut current,
            );
            self.summaries.step_summaries(&mut self.placement, &mut self.stores, &mut current);
            self.placement.step_sharding(&self.presence, &mut self.stores, &mut current);
            self.channels.dispatch_to_waiting_channels(&mut self.stores, &mut current);

            // Compact at most once per loop iteration, so that commands are not delayed.
            if !compacted
                && current.batch.bytes() < BATCH_BYTES_FULL
                && (maintained || notifier.take_wakeup_request())
            {
                self.storage.compact(&mut self.stores, &mut current);
            }
            if applied > 0 {
                self.process.apply_us.add((clock::instant() - current.now.instant).as_micros() as u64);
            }
            turn = self.submit_if_ready(current);
            // Respond after the submit, so that sending overlaps with the write.
            self.clients.send_durable_replies(&self.storage);
        }

        if let Some(turn) = turn {
            self.submit(turn);
        }
        None
    }

    /// Closes the store cleanly. May block.
    pub(crate) fn close(mut self) -> anyhow::Result<()> {
        Ok(self.storage.close(&mut self.stores)?)
    }

    /// Returns whether a dead-letter queue may hold messages for devices.
    pub(crate) fn may_have_letters(&self, turn: &Turn) -> bool {
        let queue = self.stores.queue_manager.dead_letter_queue();
        let letters = queue
            .and_then(|queue| self.stores.queue_manager.messages_after(turn.qmgr_now(), queue, None).ok());
        // The gateway does not know what the dead-letter queue of a remote source holds.
        letters.into_iter().flatten().next().is_some()
            || !self.context.outboxes.is_empty()
            || self.placement.may_hub_have_letters()
    }

    fn run_area_timers(&mut self, turn: &mut Turn) {
        self.stores.area.set_dead_letters(self.may_have_letters(turn));
        self.stores.area.handle_timeout(turn.mqe_now(), &mut turn.batch, &mut turn.area_effects);
        self.stores.exit_state.keep_recipients(&mut self.stores.area, turn.now.wall_ms, &mut turn.batch);
    }

    pub(super) fn begin_turn(&mut self) -> Turn {
        self.storage.measure_stored_bytes(&mut self.stores);
        self.stores.area.suspend_tracking(!self.storage.is_store_upgraded());
        self.stores.area.set_older_reader(self.storage.has_older_node() || self.placement.has_older_member());
        let now = clock::now();
        let mut turn = Turn {
            now,
            disk_space: self.storage.store().room(),
            is_serving: self.context.serving.load(Ordering::Acquire),
            opened_at: now.instant,
            urgent: false,
            has_relocations: false,
            batch: self.storage.store.begin(),
            mq_effects: Vec::new(),
            mq_effects_checked: 0,
            area_effects: Vec::new(),
            pending_lock_replies: Vec::new(),
            channels: Vec::new(),
            outbox: Vec::new(),
            async_puts: HashSet::new(),
        };
        // The keys of the messages that a restart has lost must be free before any command sees them.
        self.placement.settle_claims(false, &mut self.stores, &mut turn);
        turn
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

        let in_flight = self.storage.store.in_flight();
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
            self.reads.begin_reads(&self.storage, &self.stores);
        }
        Some(turn)
    }

    pub(super) fn submit(&mut self, mut turn: Turn) {
        self.placement.announce_repeated_copies(&mut self.stores, &mut turn);
        self.placement.settle_claims(false, &mut self.stores, &mut turn);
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

        self.stores.dropped_reports.collect(&mut self.stores.queue_manager, &mut batch);
        self.devices.handle_notices(&mut batch, &self.placement, &mut self.stores);
        collect_incidents(&mut self.devices, &mut self.process.incidents, &mut self.stores);
        self.process.incidents.save(self.stopped, &mut self.stores.exit_state, &mut batch);
        let position = batch.position();
        let latest = self.storage.submit(batch, &self.stores.area, now.wall_ms);
        self.devices.reply_to_links(now.instant, latest, &self.storage, &self.stores);
        self.storage.load_and_offload(now, &mut self.stores);
        self.storage.record_history(CHUNK_EVENTS, &mut self.stores);
        for effect in mq_effects {
            self.dispatch_mq_effect(effect, &async_puts);
        }

        for effect in area_effects {
            match effect {
                AreaEffect::Owes { id, place, device, owed } => {
                    self.reports.read_for_pending_report(
                        id,
                        device,
                        owed,
                        self.storage.store.body(id, place),
                        &mut self.copies,
                        &self.storage,
                    );
                }
                effect => self.devices.dispatch_area_effect(
                    effect,
                    &self.placement,
                    &self.storage,
                    &mut self.stores,
                ),
            }
        }

        for (responder, locked) in locked {
            let bodies = locked.into_iter().map(|locked| LockedBody {
                body: self.storage.store.body(locked.id, locked.place),
                length: locked.body_length as usize,
                expiry_ms: locked.expiry_ms,
            });
            // The requester may have exited during shutdown, which also ends its locks.
            reply(responder, Ok(bodies.collect()));
        }

        reply_to_channels(channels, position, &self.storage, &self.stores);
        reply_to_outboxes(outbox, latest, &self.storage, &self.stores);
        self.reply_to_inspections();
        self.reads.begin_reads(&self.storage, &self.stores);
        self.begin_scans();
    }

    fn next_timeout(&self) -> Option<Instant> {
        let maintain = Some(self.storage.next_maintenance());
        [
            self.stores.queue_manager.poll_timeout(),
            self.stores.area.poll_timeout(),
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
        if due(self.stores.queue_manager.poll_timeout()) {
            self.stores.queue_manager.handle_timeout(turn.qmgr_now(), &mut turn.batch, &mut turn.mq_effects);
        }
        if due(self.stores.area.poll_timeout()) {
            self.run_area_timers(turn);
        }

        let maintain = now >= self.storage.next_maintenance();
        if maintain || self.stopped {
            self.stores.area.save_last_seen(&mut turn.batch);
        }
        if self.stopped {
            self.stores.area.save_downloads(&mut turn.batch);
        }
        if maintain {
            // The copying may be blocked for a long time.
            self.copies.clear_cache();
            self.storage.record_history(1, &mut self.stores);
            let is_awaited = |holder| match holder {
                Holder::Entry(id) => self.stores.outbox.has(id),
                Holder::Unit(unit) => self.remotes.is_prepared(unit),
            };
            self.stores.exit_state.maintain(is_awaited, turn.disk_space, turn.now.wall_ms, &mut turn.batch);
            self.placement.settle_claims(true, &mut self.stores, turn);
            let jumps = clock::accepted_jump_count();
            if std::mem::replace(&mut self.clock_jumps_seen, jumps) != jumps {
                // Run the device store's timers now, so that it does not pause its sweep for a clock jump
                // that was just held back or accepted.
                self.run_area_timers(turn);
                self.stores.area.resume_sweep();
            }
            self.storage.maintain(now, self.process.started);
        }
        maintain
    }

    pub(super) fn sender(&self) -> LaneSender<Command> {
        self.generation.lanes.for_connection()
    }
}

/// The MAXMSGL for a channel that does not set one, which is the queue manager's limit.
pub(super) const MAX_MSG_LENGTH: u32 = 104_857_600;
