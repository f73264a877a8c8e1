//! Snapshots of a running store. A snapshot is a checkpoint, with its files held open until they are copied.

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::reader::SegmentFile;
use crate::format::checkpoint::Checkpoint;
use crate::{BodyFile, StoreError};

/// The files of the store at one durable checkpoint. They stay readable, and are not recycled, while this is
/// held.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFiles {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) segments: Vec<Arc<SegmentFile>>,
    pub(crate) bodies: Vec<BodyFile>,
}

type Outcome = Option<Result<SnapshotFiles, StoreError>>;

#[derive(Debug, Default)]
struct Slot {
    outcome: Mutex<Outcome>,
    done: Condvar,
}

/// The store's side of a snapshot request. It is completed once, and with an error if it is dropped first.
#[derive(Debug)]
pub(crate) struct Request {
    slot: Arc<Slot>,
    /// The body files in use when the checkpoint was captured.
    pub(crate) bodies: Vec<BodyFile>,
}

/// The caller's handle to a requested snapshot. See [`crate::Store::snapshot`].
#[derive(Debug)]
pub struct SnapshotTicket {
    slot: Arc<Slot>,
}

pub(crate) fn pair() -> (Request, SnapshotTicket) {
    let slot = Arc::<Slot>::default();
    (Request { slot: Arc::clone(&slot), bodies: Vec::new() }, SnapshotTicket { slot })
}

impl Request {
    pub(crate) fn complete(&self, outcome: Result<SnapshotFiles, StoreError>) {
        let mut slot = self.slot.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        if slot.is_none() {
            *slot = Some(outcome);
            self.slot.done.notify_all();
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.complete(Err(StoreError::Stopped));
    }
}

impl SnapshotTicket {
    /// Waits until the checkpoint is durable. This blocks, so the core must not call it.
    pub(crate) fn wait(self) -> Result<SnapshotFiles, StoreError> {
        let mut slot = self.slot.outcome.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(outcome) = slot.take() {
                return outcome;
            }
            slot = self.slot.done.wait(slot).unwrap_or_else(PoisonError::into_inner);
        }
    }
}
