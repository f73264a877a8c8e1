//! Runs the journal and its index in memory and without threads, so that a simulation decides when each write
//! happens (testing.md#simulation).

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::committer::Committer;
use super::shared::{Job, Shared};
use super::{Journal, OpenOptions, Threads};
use crate::files::mem::MemFiles;
use crate::index::{self, IndexConfig};
use crate::table::sim::SimFolder;
use crate::{Op, Position, Recovered, StoreError};

/// A data directory in memory. Nothing that its journal submits is written until [`Self::process_jobs`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct SimulatedDisk {
    files: Arc<MemFiles>,
    index: SimFolder,
    committer: InlineCommitter,
}

impl SimulatedDisk {
    /// Opens the journal. The jobs that an earlier journal has left are lost, as in a crash.
    pub fn open(
        &self,
        options: OpenOptions,
        owners: RangeInclusive<u64>,
    ) -> Result<(Journal, Recovered), StoreError> {
        let index = IndexConfig { folder: Arc::new(self.index.clone()), owners, bytes_max: index::BYTES_MAX };
        let files = Arc::clone(&self.files);
        let opened = Journal::open_on(files, options, Some(index), Threads::Inline(self.committer.clone()));
        self.run_idle_work();
        opened
    }

    /// Returns whether the journal has submitted anything that is not written yet.
    pub fn has_jobs(&self) -> bool {
        self.committer.lock().as_ref().is_some_and(|(_, shared)| shared.has_jobs())
    }

    /// Writes the next jobs, and returns the batches among them.
    pub fn process_jobs(&self) -> Vec<(Position, Vec<Op>)> {
        let mut batches = Vec::new();
        self.committer.run(|committer, shared| {
            let jobs = shared.take();
            for job in &jobs {
                if let Job::Batch(submitted) = job {
                    batches.push((submitted.batch.position, submitted.batch.ops.clone()));
                }
            }
            committer.process_jobs(jobs)
        });
        batches
    }

    /// Does what the committer does while no job arrives.
    pub fn run_idle_work(&self) {
        self.committer.run(|committer, _| {
            committer.check_disk_space_now();
            committer.run_idle_work()
        });
    }

    /// Fails the next jobs, as an error of the disk would.
    pub fn fail(&self, error: StoreError) {
        self.committer.run(|_, _| Err(error));
    }

    /// Returns whether the journal has failed, and was not recovered since.
    pub fn has_failed(&self) -> bool {
        self.committer.lock().as_ref().is_some_and(|(_, shared)| shared.failure().is_some())
    }

    /// Sets whether the journal finds the disk full. Its writes still succeed.
    pub fn set_full(&self, is_full: bool) {
        self.files.is_over_quota.store(is_full, Ordering::Relaxed);
    }

    /// Returns the path and length of each file, without the index.
    pub fn files(&self) -> Vec<(String, u64)> {
        self.files.lengths()
    }
}

/// A committer without a thread. Clones share it, and each start or recovery of the journal replaces it.
#[derive(Debug, Clone, Default)]
pub(super) struct InlineCommitter(Arc<Mutex<Option<CurrentCommitter>>>);

type CurrentCommitter = (Committer, Arc<Shared>);

impl InlineCommitter {
    pub(super) fn replace(&self, committer: Committer, shared: Arc<Shared>) {
        *self.lock() = Some((committer, shared));
    }

    /// Runs `work` unless the journal has failed. An error fails the journal.
    pub(super) fn run(&self, work: impl FnOnce(&mut Committer, &Shared) -> Result<(), StoreError>) {
        if let Some((committer, shared)) = &mut *self.lock()
            && shared.failure().is_none()
            && let Err(error) = work(committer, shared)
        {
            shared.fail(error);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<CurrentCommitter>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
