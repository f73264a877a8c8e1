//! Offloads the queues of offline devices to the store's index, and loads them again
//! (store.md#the-queue-index).
//!
//! Both start right after a batch is submitted, when the store and the device store agree on every message.
//! Reads run on the blocking pool and return as a command. One job reads sled and another the journal, so
//! that a long scan does not delay index lookups.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use mqe::area::{ColdWork, cold_entries, owner_of, unsettled_owners};
use store::{Candidates, Lookup, OwnerId, Recovered, RecoveredMessage, Store, StoreError, Summary};
use tokio_util::task::TaskTracker;

use crate::clock::{self, Moment};
use crate::core::command::Command;
use crate::core::lanes::Lane;
use crate::core::event_loop::{Core, Turn};
use crate::system;

/// The maximum number of devices in one job.
const JOB_DEVICES_MAX: usize = 64;
/// The maximum number of load failures kept for `status`.
const LOST_MAX: usize = 100;

/// A request to load a device's queue.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    number: u32,
    last: store::Id,
    /// The messages that are complete, but are still in the store.
    ended: Vec<store::Id>,
}

/// The result of a job.
#[derive(Debug)]
pub(crate) enum ColdDone {
    /// The index entries for each device, or `None` if they are missing or damaged.
    LookedUp(Vec<(Load, Option<Candidates>)>),
    /// The messages that a journal scan found.
    Scanned(Load, Result<Vec<RecoveredMessage>, StoreError>),
}

/// The pending and running loads of one generation.
#[derive(Debug, Default)]
pub(in crate::core) struct Cold {
    to_look_up: VecDeque<Load>,
    to_scan: VecDeque<Load>,
    is_looking_up: bool,
    is_scanning: bool,
    jobs: TaskTracker,
    /// The devices whose queues cannot be loaded, with the reason.
    lost: BTreeMap<u32, String>,
}

/// Offloading statistics since the process started.
#[derive(Debug, Default, Clone, Copy)]
pub(in crate::core) struct ColdCounts {
    /// The number of times that a device's queue was offloaded.
    pub(in crate::core) evictions: u64,
    /// The number of times that a queue was loaded.
    pub(in crate::core) loads: u64,
    /// The number of loads that had to scan the journal.
    pub(in crate::core) rebuilds: u64,
}

impl Cold {
    /// Waits until no job is using the index. Call this only after the lanes have closed.
    pub(in crate::core) async fn end(&self) {
        self.jobs.close();
        self.jobs.wait().await;
    }

    /// Returns the load failures as problems for `status`.
    pub(in crate::core) fn problems(&self) -> impl Iterator<Item = String> {
        self.lost.values().map(|what| {
            format!(
                "damaged: {what}; delivery to the device is blocked; stop the service and run \
                 `mqe-gateway store check`"
            )
        })
    }
}

/// Takes the queue summaries found at startup. For devices that the device store must examine, adds the
/// messages to `recovered` instead. Blocks.
pub(super) fn take_summaries(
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

impl Core {
    /// Returns the time at which the core must wake to offload. While the index is not ready, the periodic
    /// maintenance turn is enough.
    pub(in crate::core) fn next_offload(&self) -> Option<Instant> {
        self.area.next_offload().filter(|_| self.index_is_ready)
    }

    /// Starts the loads that the device store has requested, and offloads the queues that are due. All
    /// changes must have been submitted.
    pub(in crate::core) fn tend_queues(&mut self, now: Moment) {
        while let Some(work) = self.area.poll_cold() {
            if let ColdWork::Load { number, last, ended, .. } = work {
                self.cold.to_look_up.push_back(Load { number, last, ended });
            }
        }
        if !self.cold.is_looking_up && !self.cold.to_look_up.is_empty() {
            self.look_up();
        }
        if !self.cold.is_scanning
            && let Some(load) = self.cold.to_scan.pop_front()
        {
            self.cold.is_scanning = true;
            let ticket = self.store.entries(owner_of(load.number));
            self.job(
                || ticket.read(),
                |read| ColdDone::Scanned(load, read.unwrap_or(Err(StoreError::Stopped))),
            );
        }
        if self.area.next_offload().is_some_and(|at| at <= now.instant) {
            let mut index = self.store.queue_index();
            self.index_is_ready = index.as_ref().is_none_or(store::QueueIndex::is_ready);
            if self.index_is_ready {
                let offloaded =
                    |owner, summary| index.iter_mut().for_each(|index| index.offloaded(owner, summary));
                self.lasting.cold.evictions += self.area.offload(now.into(), offloaded);
            }
        }
    }

    /// Offloads all devices before a clean stop, so that the next start reads none of their entries.
    pub(in crate::core) fn offload_all(&mut self) {
        if let Some(mut index) = self.store.queue_index() {
            self.area.offload_all(clock::now().into(), |owner, summary| index.offloaded(owner, summary));
        }
    }

    /// Applies the result of a job.
    pub(in crate::core) fn cold_done(&mut self, done: ColdDone, turn: &mut Turn) {
        // The next job starts when this turn is submitted.
        turn.hurry = true;
        match done {
            ColdDone::LookedUp(outcomes) => {
                self.cold.is_looking_up = false;
                for (load, candidates) in outcomes {
                    let found =
                        self.store.queue_index().zip(candidates).map(|(index, found)| index.resolve(found));
                    if found.is_none_or(|messages| self.loaded(&load, &messages, turn).is_err()) {
                        self.cold.to_scan.push_back(load);
                    }
                }
            }
            ColdDone::Scanned(load, messages) => {
                self.cold.is_scanning = false;
                let messages = messages.map_err(|error| error.to_string());
                match messages.and_then(|messages| self.loaded(&load, &messages, turn)) {
                    Ok(()) => self.lasting.cold.rebuilds += 1,
                    Err(why) => self.lost(load.number, &why, turn),
                }
                // The index may have been rebuilt meanwhile.
                self.cold.to_look_up.append(&mut self.cold.to_scan);
            }
        }
    }

    fn loaded(&mut self, load: &Load, messages: &[RecoveredMessage], turn: &mut Turn) -> Result<(), String> {
        let entries = cold_entries(messages, load.last, &load.ended);
        self.area
            .loaded(load.number, &entries, &mut turn.batch, &mut turn.area)
            .map_err(|error| error.to_string())?;
        self.lasting.cold.loads += 1;
        self.cold.lost.remove(&load.number);
        Ok(())
    }

    fn lost(&mut self, number: u32, why: &str, turn: &mut Turn) {
        let device = self.area.name_of(number).map_or_else(|| number.to_string(), |name| name.to_string());
        let what = format!("cannot load the messages waiting for device {device}: {why}");
        let lost = &mut self.cold.lost;
        // Logged once, because the device keeps reconnecting.
        if lost.len() < LOST_MAX && !lost.contains_key(&number) {
            tracing::error!("{what}");
            lost.insert(number, what);
        }
        self.area.lost(number, &mut turn.area);
    }

    fn look_up(&mut self) {
        let count = self.cold.to_look_up.len().min(JOB_DEVICES_MAX);
        let loads: Vec<Load> = self.cold.to_look_up.drain(..count).collect();
        let Some(mut index) = self.store.queue_index() else { return self.cold.to_scan.extend(loads) };
        let lookups: Vec<_> = loads.iter().map(|load| index.load(owner_of(load.number))).collect();
        self.cold.is_looking_up = true;
        let read = || lookups.into_iter().map(|lookup| lookup.and_then(Lookup::read)).collect::<Vec<_>>();
        self.job(read, |found| {
            let found = found.into_iter().flatten().chain(std::iter::repeat_with(|| None));
            ColdDone::LookedUp(loads.into_iter().zip(found).collect())
        });
    }

    /// Runs `work` on the blocking pool and turns its result into a command. The result is `None` if it
    /// panicked.
    fn job<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        done: impl FnOnce(Option<T>) -> ColdDone + Send + 'static,
    ) {
        let sender = self.sender();
        self.cold.jobs.spawn(async move {
            let worked = system::blocking(work).await.ok();
            // If the generation has ended, the result is not needed.
            let _ = sender.send(Lane::Control, Command::Cold(done(worked))).await;
        });
    }
}
