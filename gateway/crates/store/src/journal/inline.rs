//! Lets tests drive the committer synchronously, without a thread.

use std::sync::Arc;

use super::committer::Committer;
use super::shared::Shared;
use super::{Journal, OpenOptions, Threads, Worker};
use crate::files::Files;
use crate::{Recovered, StoreError};

impl Threads {
    pub(super) fn inline() -> Self {
        Self::Inline(super::InlineCommitter::default())
    }
}

impl Journal {
    /// Opens a journal on `files`, with a committer that the caller must drive.
    pub(super) fn open_inline(
        files: Arc<dyn Files>,
        options: &OpenOptions,
    ) -> Result<(Self, Recovered), StoreError> {
        Self::open_on(files, options.clone(), None, Threads::inline())
    }

    /// Lets the inline committer process the queued jobs.
    pub(super) fn process_jobs_inline(&mut self) {
        self.with_inline_committer(|committer, shared| committer.process_jobs(shared.take()));
    }

    /// Runs the inline committer's idle work.
    pub(super) fn run_idle_work_inline(&mut self) {
        self.with_inline_committer(|committer, _| committer.run_idle_work());
    }

    /// Makes the committer check for free space now, regardless of the check interval.
    pub(super) fn check_disk_space_inline(&mut self) {
        self.with_inline_committer(|committer, _| {
            committer.check_disk_space_now();
            Ok(())
        });
    }

    /// Releases the entire disk reserve and all spare segments.
    pub(super) fn exhaust_reserve_inline(&mut self) {
        self.with_inline_committer(|committer, _| {
            committer.writer.space.exhaust();
            Ok(())
        });
    }

    fn with_inline_committer(
        &mut self,
        work: impl FnOnce(&mut Committer, &Shared) -> Result<(), StoreError>,
    ) {
        if let Some(Worker::Inline(inline)) = &self.worker {
            inline.run(work);
        }
    }
}
