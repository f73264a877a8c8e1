//! Prevents a backup from being overwritten by the backup of another store.

use std::path::Path;

use store::StoreError;

use crate::admin::last_backup;
use crate::core::Identity;
use crate::schema::BackupRequest;

/// Refuses to update a backup that belongs to another store. Otherwise, after a disk is lost, the new empty
/// store would overwrite it.
///
/// Finding a backup's owner requires reading all of it, so the target of the last backup is not checked.
pub(crate) fn ensure_same_store(
    directory: &Path,
    BackupRequest { to, incremental }: &BackupRequest,
    own_origin: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<(), StoreError> {
    if *incremental
        && last_backup::read(directory).is_none_or(|last| Path::new(&last.to) != to)
        && let Some(target_origin) = Identity::read_origin(to)
        && own_origin().is_some_and(|store_origin| store_origin != target_origin)
    {
        return Err(StoreError::Io {
            action: "make a backup in",
            path: to.display().to_string(),
            error: "it holds the backup of another store; restore that backup, or move it away".to_owned(),
        });
    }
    Ok(())
}
