//! Scratch space in sled for callers that keep their own index entries. It does not survive a restart.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::OwnerId;
use crate::table::{Folder, SledFolder, Table};

/// The number of the scratch database in `index/`. The queue index numbers its databases from 1.
const TABLE: u32 = 0;

/// Stores a caller's own index entries until the store is closed. All methods block. [`crate::QueueIndex`] is
/// the persistent alternative.
#[derive(Debug, Clone)]
pub struct ScratchIndex {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    /// The index folder, or `None` once the store is closed.
    folder: Option<SledFolder>,
    table: Option<Arc<dyn Table>>,
}

impl ScratchIndex {
    pub(crate) fn new(directory: &Path) -> Self {
        let folder = Some(SledFolder(directory.join(super::DIRECTORY)));
        Self { state: Arc::new(Mutex::new(State { folder, table: None })) }
    }

    /// Stores one part of an owner's entries, replacing any earlier part with that number. If this returns
    /// `false`, the caller must keep the entries in memory.
    pub fn put(&self, owner: OwnerId, part: u32, entries: &[u8]) -> bool {
        let State { folder: Some(folder), table } = &mut *self.lock() else { return false };
        if table.is_none() {
            folder.delete(TABLE);
            *table = folder.open(TABLE).inspect(|table| table.discard()).ok();
        }
        table.as_ref().is_some_and(|table| table.put(&key(owner, part), entries.to_vec()).is_ok())
    }

    /// Returns the first `parts` parts, concatenated, or `None` if one is missing.
    pub fn get(&self, owner: OwnerId, parts: u32) -> Option<Vec<u8>> {
        let state = self.lock();
        let parts = (0..parts).map(|part| state.table.as_ref()?.get(&key(owner, part)).ok()?);
        Some(parts.collect::<Option<Vec<_>>>()?.concat())
    }

    /// Removes the first `parts` parts.
    pub fn remove(&self, owner: OwnerId, parts: u32) {
        if let Some(table) = &self.lock().table
            && let Err(error) = (0..parts).try_for_each(|part| table.remove(&key(owner, part)))
        {
            tracing::debug!(%error, "cannot remove scratch entries");
        }
    }

    pub(crate) fn close(&self) {
        *self.lock() = State { folder: None, table: None };
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn key(owner: OwnerId, part: u32) -> Vec<u8> {
    [&owner.0.to_be_bytes()[..], &part.to_be_bytes()].concat()
}
