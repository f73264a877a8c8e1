//! Offloads the queues of offline devices to the store's index, and loads them again
//! (store.md#the-queue-index).
//!
//! Both start right after a batch is submitted, when the store and the device store agree on every message.
//! Reads run on the blocking pool and return as a command. One job reads sled and another the journal, so
//! that a long scan does not delay index lookups.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use mqe::area::{OffloadRequest, owner_of, rebuild_offloaded_entries, unsettled_owners};
use store::{Candidates, Lookup, OwnerId, Recovered, RecoveredMessage, Store, StoreError, Summary};
use tokio_util::task::TaskTracker;

use super::Storage;
use crate::clock::ClockReading;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::erased::boxed;
use crate::{clock, system};

/// The maximum number of devices in one job.
const JOB_DEVICES_MAX: usize = 64;
/// The maximum number of load failures kept for `status`.
const FAILURES_MAX: usize = 100;

/// A request to load a device's queue.
#[derive(Debug, Clone)]
pub(crate) struct LoadRequest {
    number: u32,
    last: store::Id,
    /// The messages that have a final outcome, but whose records are still in the store.
    completed: Vec<store::Id>,
}

/// The result of a job.
#[derive(Debug)]
pub(crate) enum LoadResult {
    /// The index entries for each device, or `None` if they are missing or damaged.
    LookedUp(Vec<(LoadRequest, Option<Candidates>)>),
    /// The messages that a journal scan found.
    Scanned(LoadRequest, Result<Vec<RecoveredMessage>, StoreError>),
}

/// The pending and running loads of offloaded queues. They are discarded in a recovery.
#[derive(Debug, Default)]
pub(in crate::core) struct QueueLoader {
    pending_lookups: VecDeque<LoadRequest>,
    pending_scans: VecDeque<LoadRequest>,
    is_looking_up: bool,
    is_scanning: bool,
    jobs: TaskTracker,
    /// The devices whose queues cannot be loaded, with the reason.
    failures: BTreeMap<u32, String>,
}

/// Offloading statistics since the process started.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::core) struct OffloadStats {
    /// The number of times that a device's queue was offloaded.
    pub(in crate::core) evictions: u64,
    /// The number of times that a queue was loaded.
    pub(in crate::core) loads: u64,
    /// The number of loads that had to scan the journal.
    pub(in crate::core) rebuilds: u64,
}

impl QueueLoader {
    /// Waits until no job is using the index. Call this only after the command queues have closed.
    pub(in crate::core) async fn wait_for_jobs(&self) {
        self.jobs.close();
        self.jobs.wait().await;
    }

    /// Returns the load failures as problems for `status`.
    pub(in crate::core) fn problems(&self) -> impl Iterator<Item = String> {
        self.failures.values().map(|description| {
            format!(
                "damaged: {description}; delivery to the device is blocked; stop the service and run \
                 `mqe-gateway store check`"
            )
        })
    }
}

impl Storage {
    /// Returns the time at which the core must wake to offload queues. While the index is not ready, the
    /// periodic maintenance timer is enough.
    pub(in crate::core) fn next_offload(&self, stores: &Stores) -> Option<Instant> {
        stores.area.next_offload().filter(|_| self.index_is_ready)
    }

    /// Starts the loads that the device store has requested, and offloads the queues that are due. All
    /// changes must have been submitted.
    pub(in crate::core) fn load_and_offload(&mut self, now: ClockReading, stores: &mut Stores) {
        while let Some(work) = stores.area.poll_offload_request() {
            if let OffloadRequest::Load { number, last, ended: completed, .. } = work {
                self.loader.pending_lookups.push_back(LoadRequest { number, last, completed });
            }
        }
        if !self.loader.is_looking_up && !self.loader.pending_lookups.is_empty() {
            self.start_index_lookup();
        }
        if !self.loader.is_scanning
            && let Some(load) = self.loader.pending_scans.pop_front()
        {
            self.loader.is_scanning = true;
            let ticket = self.store.entries(owner_of(load.number));
            self.spawn_load_job(
                || ticket.read(),
                |read| LoadResult::Scanned(load, read.unwrap_or(Err(StoreError::Stopped))),
            );
        }

        if stores.area.next_offload().is_some_and(|at| at <= now.instant) {
            let mut index = self.store.queue_index();
            self.index_is_ready = index.as_ref().is_none_or(store::QueueIndex::is_ready);
            if self.index_is_ready {
                let offloaded =
                    |owner, summary| index.iter_mut().for_each(|index| index.offloaded(owner, summary));
                self.log.offload_stats.evictions += stores.area.offload(now.into(), offloaded);
            }
        }
    }

    /// Offloads all devices before a clean stop, so that the next start reads none of their entries.
    pub(super) fn offload_all(&mut self, stores: &mut Stores) {
        if let Some(mut index) = self.store.queue_index() {
            stores.area.offload_all(clock::now().into(), |owner, summary| index.offloaded(owner, summary));
        }
    }

    /// Applies the result of a job.
    pub(in crate::core) fn on_load_result(
        &mut self,
        result: LoadResult,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        // The next job starts when this batch is submitted.
        turn.urgent = true;
        match result {
            LoadResult::LookedUp(outcomes) => {
                self.loader.is_looking_up = false;
                for (load, candidates) in outcomes {
                    let found =
                        self.store.queue_index().zip(candidates).map(|(index, found)| index.resolve(found));
                    if found.is_none_or(|messages| self.apply_loaded(&load, &messages, stores, turn).is_err())
                    {
                        self.loader.pending_scans.push_back(load);
                    }
                }
            }
            LoadResult::Scanned(load, messages) => {
                self.loader.is_scanning = false;
                match messages.map(|messages| self.apply_loaded(&load, &messages, stores, turn)) {
                    Ok(Ok(())) => self.log.offload_stats.rebuilds += 1,
                    Ok(Err(error)) => self.on_load_failed(load.number, &error.to_string(), stores, turn),
                    Err(error) => self.on_load_failed(load.number, &error.to_string(), stores, turn),
                }
                // The index may have been rebuilt meanwhile.
                self.loader.pending_lookups.append(&mut self.loader.pending_scans);
            }
        }
    }

    fn apply_loaded(
        &mut self,
        load: &LoadRequest,
        messages: &[RecoveredMessage],
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<(), mqe::area::OffloadIndexError> {
        let entries = rebuild_offloaded_entries(messages, load.last, &load.completed);
        stores.area.loaded(load.number, &entries, &mut turn.batch, &mut turn.area_effects)?;
        self.log.offload_stats.loads += 1;
        self.loader.failures.remove(&load.number);
        Ok(())
    }

    fn on_load_failed(&mut self, number: u32, detail: &str, stores: &mut Stores, turn: &mut Turn) {
        let device = stores.area.name_of(number).map_or_else(|| number.to_string(), |name| name.to_string());
        let description = format!("cannot load the messages waiting for device {device}: {detail}");
        let failures = &mut self.loader.failures;
        // Logged once, because the device keeps reconnecting.
        if failures.len() < FAILURES_MAX && !failures.contains_key(&number) {
            tracing::error!("{description}");
            failures.insert(number, description);
        }
        stores.area.load_failed(number, &mut turn.area_effects);
    }

    fn start_index_lookup(&mut self) {
        let count = self.loader.pending_lookups.len().min(JOB_DEVICES_MAX);
        let loads: Vec<LoadRequest> = self.loader.pending_lookups.drain(..count).collect();
        let Some(mut index) = self.store.queue_index() else {
            return self.loader.pending_scans.extend(loads);
        };
        let lookups: Vec<_> = loads.iter().map(|load| index.load(owner_of(load.number))).collect();
        self.loader.is_looking_up = true;
        let read = || lookups.into_iter().map(|lookup| lookup.and_then(Lookup::read)).collect::<Vec<_>>();
        self.spawn_load_job(read, |found| {
            let found = found.into_iter().flatten().chain(std::iter::repeat_with(|| None));
            LoadResult::LookedUp(loads.into_iter().zip(found).collect())
        });
    }

    /// Runs `work` on the blocking pool and turns its result into a command. The result is `None` if it
    /// panicked.
    fn spawn_load_job<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(Option<T>) -> LoadResult + Send + 'static,
    ) {
        let jobs = Arc::clone(&self.load_jobs);
        self.loader.jobs.spawn(boxed(async move {
            let result = system::blocking(work).await.ok();
            jobs.finish(done(result)).await;
        }));
    }
}

/// Takes the queue summaries found at startup. For devices that the device store must examine, adds the
/// messages to `recovered` instead. Blocks.
pub(in crate::core) fn take_summaries(
    store: &mut dyn Store,
    recovered: &mut Recovered,
) -> Result<Vec<(OwnerId, Summary)>, StoreError> {
    let mut summaries = store.queue_index().map(|mut index| index.take_summaries()).unwrap_or_default();
    let unsettled = unsettled_owners(recovered);
    for (owner, summary) in summaries.extract_if(.., |(owner, _)| unsettled.contains(owner)) {
        let indexed = store.queue_index().and_then(|mut index| {
            let candidates = index.load(owner)?.read()?;
            Some(index.resolve(candidates))
        });
        let messages = indexed.map_or_else(|| store.entries(owner).read(), Ok)?;
        recovered.messages.extend(messages.into_iter().filter(|message| message.id <= summary.last));
    }
    if !recovered.messages.is_sorted_by_key(|message| message.id) {
        recovered.messages.sort_by_key(|message| message.id);
    }
    summaries.sort_unstable_by_key(|(owner, _)| *owner);
    Ok(summaries)
}
