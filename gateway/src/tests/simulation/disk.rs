//! The disk of a service: the real journal on files in memory, with a committer that simulated time drives.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use store::mem::MemStore;
use store::{Journal, Op, OpenOptions, Recovered, SimulatedDisk, StoreError};

use super::context::{chance, random_duration};
use crate::core::DurabilityNotifier;

/// The share of the syncs that outlast their tick, and their maximum duration in milliseconds.
const SLOW_SYNC_PERCENT: u64 = 33;
const SLOW_SYNC_MS_MAX: u64 = 300;
/// The time without jobs after which the committer does its idle work.
const IDLE_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) journal: SimulatedDisk,
    pub(super) segment_bytes: u64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The time at which the sync in progress completes.
    sync_at: Option<Duration>,
    idle_at: Duration,
    fails_next: bool,
    is_full: bool,
    /// The operations that became durable since the history last took them.
    synced: Vec<Op>,
    /// The durable content, kept by an implementation that shares none of the journal's accounting.
    content: MemStore,
}

impl Disk {
    pub(super) fn new(segment_bytes: u64) -> Self {
        let state = State {
            sync_at: None,
            idle_at: Duration::ZERO,
            fails_next: false,
            is_full: false,
            synced: Vec::new(),
            content: MemStore::new(None).0,
        };
        Self { journal: SimulatedDisk::default(), segment_bytes, state: Mutex::new(state) }
    }

    pub(super) fn open(&self, notifier: Arc<DurabilityNotifier>) -> Result<(Journal, Recovered), StoreError> {
        let options = OpenOptions {
            segment_bytes: self.segment_bytes,
            cache_bytes: 16 << 10,
            index: false,
            ..OpenOptions::new("data", notifier)
        };
        self.journal.open(options, mqe::area::OWNERS)
    }

    /// Lets the committer work until `now`. Returns whether a sync failed.
    pub(super) fn advance(&self, now: Duration) -> bool {
        let mut state = self.state();
        if !self.journal.has_jobs() {
            if now >= state.idle_at {
                state.idle_at = now + IDLE_AFTER;
                self.journal.run_idle_work();
            }
            return false;
        }
        let duration =
            || if chance(SLOW_SYNC_PERCENT) { random_duration(SLOW_SYNC_MS_MAX) } else { Duration::ZERO };
        if now < *state.sync_at.get_or_insert_with(|| now + duration()) {
            return false;
        }
        state.sync_at = None;
        let fails = std::mem::take(&mut state.fails_next);
        if fails {
            let error = "input/output error".to_owned();
            self.journal.fail(StoreError::Io { action: "sync", path: "journal".to_owned(), error });
        } else {
            self.sync(&mut state);
        }
        fails
    }

    /// Simulates a crash, which the submitted jobs may or may not survive.
    pub(super) fn crash(&self) {
        if chance(50) {
            self.sync(&mut self.state());
        }
        self.journal.fail(StoreError::Stopped);
    }

    /// Makes the next sync fail.
    pub(super) fn fail_next(&self) {
        self.state().fails_next = true;
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
        self.journal.set_full(is_full);
        self.journal.run_idle_work();
    }

    pub(super) fn is_full(&self) -> bool {
        self.state().is_full
    }

    pub(super) fn take_synced(&self) -> Vec<Op> {
        std::mem::take(&mut self.state().synced)
    }

    /// Returns the live records.
    pub(super) fn content(&self) -> Recovered {
        self.state().content.recovered()
    }

    fn sync(&self, state: &mut State) {
        for (position, mut ops) in self.journal.process_jobs() {
            for op in &mut ops {
                // A handle would keep the file on the disk.
                if let Op::Message(_, message) = op {
                    message.file = None;
                }
            }
            state.synced.extend_from_slice(&ops);
            state.content.replay(position, ops);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}
