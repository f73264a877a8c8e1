//! Reads and atomically replaces the checkpoint file. A write creates a temporary file, syncs it, renames it
//! and syncs the directory.

use super::space::ReservedSpace;
use crate::StoreError;
use crate::files::{Files, Lock, check_not_replaced, map_io_error};
use crate::format::checkpoint::Checkpoint;
use crate::planted::{Bug, is_injected};

pub(crate) const NAME: &str = "checkpoint";
const NEW: &str = "checkpoint.new";

/// An error while writing a checkpoint.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// The write was abandoned, and the previous checkpoint is still valid.
    Abandoned(StoreError),
    /// It is unknown whether the old or the new checkpoint is in effect.
    Unknown(StoreError),
}

impl WriteError {
    pub(crate) fn into_error(self) -> StoreError {
        match self {
            Self::Abandoned(error) | Self::Unknown(error) => error,
        }
    }
}

/// Writes a checkpoint. Each attempt uses a new file, so that a failed sync is never retried
/// (store.md#checkpoints-and-compaction).
pub(crate) fn write(
    files: &dyn Files,
    lock: &dyn Lock,
    space: &mut ReservedSpace,
    checkpoint: &Checkpoint,
) -> Result<(), WriteError> {
    check_not_replaced(files, lock).map_err(WriteError::Unknown)?;
    let bytes = checkpoint.encode();
    let mut prepare = || {
        if files.open(NEW).map_err(map_io_error(files, "open", NEW))?.is_some() {
            files.remove(NEW).map_err(map_io_error(files, "remove", NEW))?;
        }
        let create = |files: &dyn Files| files.create(NEW, bytes.len() as u64);
        let file = space.retry_if_full(create).map_err(map_io_error(files, "create", NEW))?;
        file.write_at(&bytes, 0).map_err(map_io_error(files, "write", NEW))?;
        if is_injected(Bug::CheckpointNotSynced) {
            return Ok(());
        }
        file.sync().map_err(map_io_error(files, "sync", NEW))
    };
    let prepared = prepare();
    // Check even after a failure, which a replaced directory may have caused. Renaming this checkpoint into
    // another store's directory would corrupt that store.
    check_not_replaced(files, lock).map_err(WriteError::Unknown)?;
    prepared.map_err(WriteError::Abandoned)?;
    files.rename(NEW, NAME).map_err(map_io_error(files, "rename", NEW)).map_err(WriteError::Unknown)?;
    if is_injected(Bug::CheckpointRenameNotSynced) {
        return Ok(());
    }
    files.sync_directory("").map_err(map_io_error(files, "sync", "")).map_err(WriteError::Unknown)
}

/// Reads the checkpoint, and syncs it again before anything is deleted because of it. The page cache may hold
/// data that never reached the disk.
pub(crate) fn read(files: &dyn Files) -> Result<Checkpoint, StoreError> {
    let damaged = |problem: &str| StoreError::Damaged {
        path: files.display_path(NAME),
        offset: 0,
        what: problem.to_owned(),
    };
    let file = files.open(NAME).map_err(map_io_error(files, "open", NAME))?;
    let file = file.ok_or_else(|| damaged("it is missing"))?;
    let length = file.length().map_err(map_io_error(files, "read", NAME))?;
    let mut bytes = vec![0; usize::try_from(length).map_err(|_| damaged("it is too long"))?];
    let read = file.read_at(&mut bytes, 0).map_err(map_io_error(files, "read", NAME))?;
    let Some((checkpoint, both_copies_valid)) = Checkpoint::decode(&bytes[..read]) else {
        return Err(damaged("the checkpoint does not verify"));
    };
    if !both_copies_valid {
        tracing::warn!(path = files.display_path(NAME), "one of the checkpoint's two copies is damaged");
    }
    if is_injected(Bug::CheckpointNotResynced) {
        return Ok(checkpoint);
    }
    file.sync().map_err(map_io_error(files, "sync", NAME))?;
    files.sync_directory("").map_err(map_io_error(files, "sync", ""))?;
    Ok(checkpoint)
}
