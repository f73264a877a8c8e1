//! The committer's thread.

use std::sync::Arc;

use super::committer::Committer;
use super::shared::{Shared, WaitResult};
use super::{SYNC_MARKER_DELAY, Worker};
use crate::StoreError;

pub(super) fn start_thread(shared: &Arc<Shared>, committer: Committer) -> Result<Worker, StoreError> {
    let shared = Arc::clone(shared);
    let thread = std::thread::Builder::new().name("store-committer".to_owned());
    let thread = thread.spawn(move || run_committer(&shared, committer)).map_err(|error| StoreError::Io {
        action: "start",
        path: "the committer's thread".to_owned(),
        error: error.to_string(),
    })?;
    Ok(Worker::Thread(thread))
}

/// Runs the committer's loop until the store stops or fails.
fn run_committer(shared: &Shared, mut committer: Committer) {
    let _guard = PanicGuard(shared);
    loop {
        let result = match shared.wait(committer.has_idle_work().then_some(SYNC_MARKER_DELAY)) {
            WaitResult::Jobs(jobs) => committer.process_jobs(jobs),
            WaitResult::Idle => committer.run_idle_work(),
            WaitResult::Stop => return,
        };
        if let Err(error) = result {
            shared.fail(error);
            return;
        }
    }
}

/// Fails the store if the committer or compactor panics, so that the caller starts a recovery.
pub(super) struct PanicGuard<'a>(pub(super) &'a Shared);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.fail(StoreError::Stopped);
        }
    }
}
