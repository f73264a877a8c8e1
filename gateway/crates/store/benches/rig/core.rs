//! Drives the store from one thread, as the gateway's core does. Each turn fills a batch, runs the store's
//! maintenance once a second or on request, and submits the batch.

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{
    Batch, Commit, Id, Journal, Location, MessagePlacement, OpenOptions, Position, Recovered, Stat, Store,
    StoreError, Watch,
};

use super::message;

/// The interval between calls to the store's periodic maintenance.
const MAINTAIN_EVERY_MS: u64 = 1000;

#[derive(Debug, Default)]
struct WatchState {
    durable: Position,
    wake_requested: bool,
    failed: Option<StoreError>,
}

#[derive(Debug, Default)]
struct Watcher {
    state: Mutex<WatchState>,
    wake: Condvar,
}

impl Watcher {
    fn update(&self, change: impl FnOnce(&mut WatchState)) {
        change(&mut self.state());
        self.wake.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, WatchState> {
        self.state.lock().unwrap()
    }
}

impl Watch for Watcher {
    fn durable(&self, position: Position) {
        self.update(|state| state.durable = position);
    }

    fn failed(&self, error: StoreError) {
        self.update(|state| state.failed = Some(error));
    }

    fn turn_wanted(&self) {
        self.update(|state| state.wake_requested = true);
    }
}

/// A store with the state that its caller keeps.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) store: Box<dyn Store>,
    watcher: Arc<Watcher>,
    started: Instant,
    maintained_ms: u64,
    /// The location of each message written since the store was opened, indexed by the counter of its id.
    locations: Vec<Location>,
}

impl Core {
    /// Opens the store in `directory` with the default options and without a queue index.
    pub(crate) fn open(directory: &Path) -> (Self, Recovered) {
        let watcher = Arc::new(Watcher::default());
        let watch = Arc::clone(&watcher) as Arc<dyn Watch>;
        let (journal, recovered) = Journal::open(OpenOptions::new(directory, watch)).unwrap();
        let locations = vec![Location::default()];
        let started = Instant::now();
        (Self { store: Box::new(journal), watcher, started, maintained_ms: 0, locations }, recovered)
    }

    /// Runs one iteration of the core's loop: fills a batch, runs any maintenance and compaction that is due,
    /// and submits the batch.
    pub(crate) fn turn(&mut self, fill: impl FnOnce(&mut BatchBuilder<'_>)) -> Position {
        let mut batch = self.store.begin();
        fill(&mut BatchBuilder { batch: &mut batch, locations: &mut self.locations });
        let now_ms = self.started.elapsed().as_millis() as u64;
        let maintain = now_ms >= self.maintained_ms + MAINTAIN_EVERY_MS;
        if maintain {
            self.maintain();
        }
        if std::mem::take(&mut self.watcher.state().wake_requested) || maintain {
            self.compact(&mut batch);
        }
        self.store.submit(batch)
    }

    /// Runs one loop iteration without maintenance or compaction, even if they are due.
    pub(crate) fn turn_without_maintenance(&mut self, fill: impl FnOnce(&mut BatchBuilder<'_>)) -> Position {
        let mut batch = self.store.begin();
        fill(&mut BatchBuilder { batch: &mut batch, locations: &mut self.locations });
        self.store.submit(batch)
    }

    /// Runs the store's periodic maintenance.
    pub(crate) fn maintain(&mut self) {
        self.maintained_ms = self.started.elapsed().as_millis() as u64;
        self.store.maintain(self.maintained_ms);
    }

    fn compact(&mut self, batch: &mut Batch) {
        let locations = &mut self.locations;
        self.store.compact(batch, &mut |moved| {
            locations[moved.id.counter() as usize] = moved.to;
            true
        });
    }

    /// Waits until fewer than `in_flight_max` batches are in flight. `position` is that of the newest batch.
    pub(crate) fn wait(&self, position: Position, in_flight_max: u64) {
        let required = Position { batch: (position.batch + 1).saturating_sub(in_flight_max), ..position };
        let mut state = self.watcher.state();
        while state.durable < required {
            assert!(state.failed.is_none(), "{:?}", state.failed);
            state = self.watcher.wake.wait(state).unwrap();
        }
    }

    /// Runs empty loop iterations for `span`, like an idle core.
    pub(crate) fn idle(&mut self, span: Duration) {
        let until = Instant::now() + span;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return;
            }
            self.turn(|_| {});
            let next = Duration::from_millis(
                (self.maintained_ms + MAINTAIN_EVERY_MS)
                    .saturating_sub(self.started.elapsed().as_millis() as u64),
            );
            let state = self.watcher.state();
            if !state.wake_requested {
                drop(self.watcher.wake.wait_timeout(state, remaining.min(next)).unwrap());
            }
        }
    }

    /// Sleeps for 200 ms, so that the store's threads can finish their work.
    pub(crate) fn wait_for_background_work(&self) {
        let until = Instant::now() + Duration::from_millis(200);
        let mut state = self.watcher.state();
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return;
            }
            state = self.watcher.wake.wait_timeout(state, remaining).unwrap().0;
        }
    }

    /// Stores messages in batches, assigning owners round-robin from 0, and returns their ids.
    pub(crate) fn load(&mut self, messages: usize, owners: usize, body: &Bytes) -> Vec<Id> {
        const BATCH: usize = 256;
        let mut ids = Vec::with_capacity(messages);
        let mut last = Position::default();
        for from in (0..messages).step_by(BATCH) {
            last = self.turn(|builder| {
                for number in from..(from + BATCH).min(messages) {
                    ids.push(builder.message((number % owners) as u64, body).id);
                }
            });
            self.wait(last, 4);
        }
        self.wait(last, 1);
        ids
    }

    /// Deletes messages in batches.
    pub(crate) fn delete_all(&mut self, ids: &[Id]) {
        let mut last = Position::default();
        for chunk in ids.chunks(1000) {
            last = self.turn(|builder| builder.delete(chunk));
            self.wait(last, 4);
        }
        self.wait(last, 1);
    }

    /// Returns the current location of a message.
    pub(crate) fn location(&self, id: Id) -> Location {
        self.locations[id.counter() as usize]
    }

    /// Reads the body of a message that was written since the store was opened.
    pub(crate) fn read(&self, id: Id) -> Bytes {
        self.store.body(id, self.location(id)).read().unwrap().body
    }

    pub(crate) fn stat(&self) -> Stat {
        self.store.stat()
    }

    pub(crate) fn close(self) {
        self.store.close().unwrap();
    }
}

/// An open batch that records the locations of the messages added to it.
#[derive(Debug)]
pub(crate) struct BatchBuilder<'a> {
    pub(crate) batch: &'a mut Batch,
    locations: &'a mut Vec<Location>,
}

impl BatchBuilder<'_> {
    /// Adds a message and records its location.
    pub(crate) fn message(&mut self, owner: u64, body: &Bytes) -> MessagePlacement {
        let stored = self.batch.message(message(owner, body));
        debug_assert_eq!(stored.id.counter() as usize, self.locations.len());
        self.locations.push(stored.place);
        stored
    }

    /// Adds a commit that deletes these messages.
    pub(crate) fn delete(&mut self, ids: &[Id]) {
        let mut commit = Commit::default();
        for id in ids {
            commit.delete(*id, self.locations[id.counter() as usize]);
        }
        self.batch.commit(commit);
    }
}
