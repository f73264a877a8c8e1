//! The core's use of the store: durability, free space, offloaded queues and the message history.

pub(super) mod downtime;
pub(super) mod durable;
pub(super) mod enrolment_times;
pub(super) mod history;
pub(super) mod identity;
pub(super) mod offload;
mod pairs;
pub(super) mod read_first;
mod space;
pub(super) mod uptime;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::Area;
use store::mirror::Lease;
use store::{Batch, DiskSpace, Id, Position, SnapshotTicket, Store, StoreError};

use self::downtime::LastWrite;
use self::enrolment_times::EnrolmentTimes;
use self::history::HistoryRecorder;
use self::offload::{LoadResult, OffloadStats, QueueLoader};
use self::space::SpaceMonitor;
use self::uptime::Uptime;
use crate::clock;
use crate::core::jobs::Jobs;
use crate::core::turn::{LockReply, LockedBody, Turn, reply};
use crate::core::unit::stores::Stores;
use crate::core::watch;
use crate::net::DESCRIPTORS;

/// The maximum number of damaged messages kept for `status`.
const DAMAGED_MAX: usize = 100;
/// The interval for store maintenance, in which the store may take a checkpoint.
pub(super) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The store, and the state of its upkeep.
#[derive(Debug)]
pub(crate) struct Storage {
    pub(super) store: Box<dyn Store>,
    lease: Option<Arc<Lease>>,
    /// The position of the last submitted batch.
    submitted: Position,
    last_maintenance: Instant,
    /// The durable position, and the last time that it advanced or no batch was in flight.
    last_sync_progress: (Position, Instant),
    space: SpaceMonitor,
    loader: QueueLoader,
    load_jobs: Arc<Jobs<LoadResult>>,
    /// Whether the store could serve loads at the last check.
    index_is_ready: bool,
    pub(super) times: StoredTimes,
    log: StorageLog,
}

/// The times that the store records about itself.
#[derive(Debug)]
pub(super) struct StoredTimes {
    pub(super) last_write: LastWrite,
    pub(super) enrolments: EnrolmentTimes,
    pub(super) uptime: Uptime,
}

/// The part of the storage's state that survives a recovery.
#[derive(Debug, Default)]
pub(super) struct StorageLog {
    /// The unreadable messages, for `status`.
    damaged: BTreeMap<Id, String>,
    offload_stats: OffloadStats,
    /// The history recorder, or `None` if the history is only in memory.
    history: Option<HistoryRecorder>,
}

impl Storage {
    pub(super) fn new(
        store: Box<dyn Store>,
        lease: Option<Arc<Lease>>,
        times: StoredTimes,
        log: StorageLog,
        load_jobs: Arc<Jobs<LoadResult>>,
    ) -> Self {
        let now = clock::instant();
        Self {
            store,
            lease,
            submitted: Position::default(),
            last_maintenance: now,
            last_sync_progress: (Position::default(), now),
            space: SpaceMonitor::new(),
            loader: QueueLoader::default(),
            load_jobs,
            index_is_ready: true,
            times,
            log,
        }
    }

    /// Submits a batch, and returns the position at which everything so far is durable.
    pub(super) fn submit(&mut self, mut batch: Batch, area: &Area, wall_ms: u64) -> Position {
        self.times.last_write.save(wall_ms, &mut batch);
        self.times.enrolments.record(area.next_device_number(), wall_ms, &mut batch);
        self.space.needs_measuring |= !batch.is_empty();
        self.submitted = self.store.submit(batch);
        self.submitted
    }

    pub(super) fn next_maintenance(&self) -> Instant {
        self.last_maintenance + MAINTENANCE_INTERVAL
    }

    pub(super) fn maintain(&mut self, now: Instant, started: Instant) {
        self.last_maintenance = now;
        DESCRIPTORS.set_segments(self.store.stat().segments);
        if self.store.in_flight() == 0 || self.store.durable() != self.last_sync_progress.0 {
            self.last_sync_progress = (self.store.durable(), now);
        }
        self.store.maintain(u64::try_from(now.duration_since(started).as_millis()).unwrap_or(u64::MAX));
    }

    pub(super) fn snapshot(&mut self) -> SnapshotTicket {
        // The snapshot's checkpoint is taken during maintenance, so make maintenance due now.
        self.last_maintenance =
            self.last_maintenance.checked_sub(MAINTENANCE_INTERVAL).unwrap_or(self.last_maintenance);
        self.store.snapshot()
    }

    /// Waits until no job is using the index. Call this only after the command queues have closed.
    pub(super) async fn wait_for_jobs(&mut self) {
        self.loader.wait_for_jobs().await;
    }

    pub(super) fn into_parts(self) -> (Box<dyn Store>, StorageLog) {
        (self.store, self.log)
    }

    /// Closes the store cleanly. May block.
    pub(super) fn close(mut self, stores: &mut Stores) -> Result<(), StoreError> {
        self.offload_all(stores);
        self.record_history(1, stores);
        if let Some(history) = self.log.history {
            history.close();
        }
        self.store.close()
    }

    pub(super) fn watch_disk_space(&self) -> watch::Receiver<DiskSpace> {
        self.space.subscribe()
    }

    pub(super) fn request_measurement(&mut self) {
        self.space.needs_measuring = true;
    }

    /// Returns the last time at which a write completed, or none was in flight.
    pub(super) fn last_progress(&self) -> Instant {
        self.last_sync_progress.1
    }

    pub(super) fn offload_stats(&self) -> OffloadStats {
        self.log.offload_stats
    }

    pub(super) fn load_problems(&self) -> impl Iterator<Item = String> {
        self.loader.problems()
    }

    pub(super) fn damaged(&self) -> &BTreeMap<Id, String> {
        &self.log.damaged
    }

    pub(super) fn forget_damaged(&mut self, id: Id) -> Option<String> {
        self.log.damaged.remove(&id)
    }

    /// Responds with the locked messages. Bodies come from the open batch if necessary, so that a task
    /// draining a queue does not wait for a sync between its batches.
    pub(super) fn reply_with_locked_messages(
        &self,
        locked: Result<Vec<qmgr::LockedMessage>, Reason>,
        responder: LockReply,
        turn: &mut Turn,
    ) {
        match locked {
            // Messages relocated by compaction are readable only after the batch is submitted.
            Ok(locked) if turn.has_relocations => turn.pending_lock_replies.push((responder, locked)),
            Ok(locked) => {
                let body = |locked: qmgr::LockedMessage| LockedBody {
                    body: turn
                        .batch
                        .body(locked.id)
                        .unwrap_or_else(|| self.store.body(locked.id, locked.place)),
                    length: locked.body_length as usize,
                    expiry_ms: locked.expiry_ms,
                };
                reply(responder, Ok(locked.into_iter().map(body).collect()));
            }
            Err(reason) => reply(responder, Err(reason)),
        }
    }

    /// Records that a stored message is unreadable. It is logged only once, because every retry fails in the
    /// same way.
    pub(super) fn record_damaged(&mut self, id: Id, description: String) {
        let damaged = &mut self.log.damaged;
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

    /// Returns whether every program that may take over the store can read group members and delivery records.
    pub(super) fn is_store_upgraded(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.is_upgraded())
    }

    pub(super) fn has_older_node(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.has_older_node())
    }
}
