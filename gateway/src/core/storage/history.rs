//! Writes the device store's events to the message history, and searches it, on a dedicated thread
//! (store.md#message-history).
//!
//! The core never waits for that thread. If the thread cannot keep up, events are dropped and counted.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use mqe::area::HistorySearch;
use store::DiskSpace;
use store::history::{Event, History, HistoryStat};
use tokio::sync::oneshot;

use super::Storage;
use crate::clock;
use crate::core::turn::reply;
use crate::core::unit::stores::Stores;
use crate::settings::Config;

/// Events are sent to the thread in chunks of this size, or at least once a second.
pub(in crate::core) const CHUNK_EVENTS: usize = 32_768;
/// The maximum number of chunks queued for the thread.
const CHUNKS_MAX: usize = 16;
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug)]
enum HistoryJob {
    Append(Vec<Event>),
    Search(HistorySearch, oneshot::Sender<HistorySearch>),
}

#[derive(Debug, Default)]
struct Stats {
    stat: Mutex<HistoryStat>,
    dropped: AtomicU64,
}

/// The core's handle to the history thread.
#[derive(Debug)]
pub(crate) struct HistoryRecorder {
    work: SyncSender<HistoryJob>,
    thread: JoinHandle<()>,
    stats: Arc<Stats>,
}

impl HistoryRecorder {
    fn start(config: &Config) -> std::io::Result<Self> {
        let (work, queue) = sync_channel(CHUNKS_MAX);
        let (store, stats) = (config.store.clone(), Arc::<Stats>::default());
        let shared = Arc::clone(&stats);
        let thread = std::thread::Builder::new().name("history".to_owned()).spawn(move || {
            let age_max = Duration::from_secs(u64::from(store.history_hours_max) * 3_600);
            serve(History::open(&store.directory, age_max, store.history_bytes_max), &queue, &shared);
        })?;
        Ok(Self { work, thread, stats })
    }

    /// Returns the history's statistics, and the number of dropped events.
    pub(in crate::core) fn stats(&self) -> (HistoryStat, u64) {
        let stat = *self.stats.stat.lock().unwrap_or_else(PoisonError::into_inner);
        (stat, self.stats.dropped.load(Ordering::Relaxed))
    }

    /// Waits until everything is written. Blocks.
    pub(in crate::core) fn close(self) {
        drop(self.work);
        if self.thread.join().is_err() {
            tracing::error!("the history's thread has panicked");
        }
    }
}

impl Storage {
    /// Starts recording the history on disk, unless the configuration disables that.
    pub(crate) fn start_history(&mut self, config: &Config) -> std::io::Result<()> {
        let is_enabled = config.store.history_bytes_max > 0 && config.admin.trace_events_max > 0;
        self.log.history = is_enabled.then(|| HistoryRecorder::start(config)).transpose()?;
        Ok(())
    }

    /// Sends the buffered events to the thread if there are at least `count`. On a full disk they stay in
    /// memory.
    pub(in crate::core) fn record_history(&mut self, count: usize, stores: &mut Stores) {
        let Some(recorder) = self.log.history.as_ref().filter(|_| self.store.room() == DiskSpace::Enough)
        else {
            return;
        };
        let events = stores.area.take_history(count);
        let taken = events.len() as u64;
        if taken > 0 && recorder.work.try_send(HistoryJob::Append(events)).is_err() {
            recorder.stats.dropped.fetch_add(taken, Ordering::Relaxed);
        }
    }

    /// Runs a search over all events so far. The reply channel is dropped if the thread's queue is full.
    pub(in crate::core) fn search_history(
        &mut self,
        mut search: HistorySearch,
        responder: oneshot::Sender<HistorySearch>,
        stores: &mut Stores,
    ) {
        self.record_history(1, stores);
        stores.area.mark_drained(&mut search);
        match &self.log.history {
            Some(recorder) => drop(recorder.work.try_send(HistoryJob::Search(search, responder))),
            None => reply(responder, search),
        }
    }

    pub(in crate::core) fn history_stats(&self) -> (HistoryStat, u64) {
        self.log.history.as_ref().map(HistoryRecorder::stats).unwrap_or_default()
    }
}

fn serve(mut history: History, queue: &Receiver<HistoryJob>, stats: &Stats) {
    let mut is_failing = false;
    let update = |history: &mut History| {
        let now_ms = clock::now().wall_ms;
        history.prune(now_ms);
        *stats.stat.lock().unwrap_or_else(PoisonError::into_inner) = history.stat(now_ms);
    };
    loop {
        update(&mut history);
        match queue.recv_timeout(PRUNE_INTERVAL) {
            Ok(HistoryJob::Append(events)) => match history.append(&events) {
                Ok(()) => is_failing = false,
                Err(error) => {
                    stats.dropped.fetch_add(events.len() as u64, Ordering::Relaxed);
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(%error, "dropping events of the message history");
                    }
                }
            },
            Ok(HistoryJob::Search(mut search, responder)) if !responder.is_closed() => {
                history.scan(clock::now().wall_ms, |event| search.offer(event));
                reply(responder, search);
            }
            Ok(HistoryJob::Search(..)) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}
