//! Checks the target of a backup: that the caller will find the backup there, and that it does not replace the backup of
//! another store.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::Access;
use store::StoreError;

use crate::admin::{BackupError, last_backup};
use crate::core::Identity;
use crate::schema::{BackupRequest, DirectoryIdentity};
use crate::service::sandbox::{is_private, is_under_systemd};

/// Returns the identity of the nearest directory on the way to `to` that this process can see.
pub(crate) fn nearest_directory(to: &Path) -> Option<DirectoryIdentity> {
    to.ancestors().find_map(identify)
}

/// Refuses a target that is not the directory which the caller means, or that is deleted when the service stops.
pub(super) fn ensure_visible(request: &BackupRequest) -> Result<(), BackupError> {
    // If the service cannot reach the directory at all, the attempt to write explains why.
    let is_other = |theirs: &DirectoryIdentity| match std::fs::metadata(&theirs.path) {
        Ok(ours) => (ours.dev(), ours.ino()) != (theirs.device, theirs.inode),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound,
    };
    if request.caller_sees.as_ref().is_some_and(is_other) || is_private(&request.to) {
        return Err(BackupError::Invisible { to: request.to.clone(), advice: advice() });
    }
    Ok(())
}

/// Explains a failure if the service is not allowed to write to the target.
pub(super) fn explain(error: StoreError, to: &Path) -> BackupError {
    let is_writable =
        |nearest: DirectoryIdentity| rustix::fs::access(&nearest.path, Access::WRITE_OK).is_ok();
    match nearest_directory(to).is_some_and(is_writable) {
        true => BackupError::Store(error),
        false => BackupError::Confined { error, advice: advice() },
    }
}

/// Refuses to update a backup that belongs to another store. Otherwise, after a disk is lost, the new empty
/// store would overwrite it.
///
/// Finding a backup's owner requires reading all of it, so the target of the last backup is not checked.
pub(crate) fn ensure_same_store(
    directory: &Path,
    BackupRequest { to, incremental, .. }: &BackupRequest,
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

fn identify(path: &Path) -> Option<DirectoryIdentity> {
    let metadata = path.metadata().ok()?;
    Some(DirectoryIdentity { path: path.to_owned(), device: metadata.dev(), inode: metadata.ino() })
}

fn advice() -> &'static str {
    match is_under_systemd() {
        true => {
            "the packaged service runs in a systemd sandbox, which lets it write backups only to /var/backups/mqe-gateway: \
             use a directory there, or add another to ReadWritePaths= with `systemctl edit mqe-gateway` and give it to \
             the service's user"
        }
        false => {
            "the running service writes the backup, so choose a directory that you both see and that its user can write to"
        }
    }
}
