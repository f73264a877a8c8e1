//! Imports a store into a mirror, and exports it again. Both can be repeated after an interruption, and at no
//! point can both the directory and the database be served.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::follower::{self, Follower};
use super::marker::{self, MarkerState};
use super::{FileEntry, Head, Lease, LeaseOptions, Mirror, ReplicaError, State, StepId, random_token};
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::{StoreError, journal};

/// The lease time for an import. No standby waits for it, so it can be long enough to outlast a database
/// failover.
const IMPORT_LEASE: Duration = Duration::from_secs(120);

/// The summary of an import or export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopySummary {
    /// The number of files.
    pub files: usize,
    /// The total length of the files in bytes.
    pub bytes: u64,
    /// Whether the store takes a new identity at its next start.
    pub is_restore: bool,
}

/// Copies a stopped store into a mirror whose state is [`State::Importing`], and makes the directory its
/// replica. `before_live` stores any other data that the nodes need. Returns `None` if the import was already
/// complete.
///
/// A directory that is a replica of another mirror is imported as a restore, because that mirror may have
/// newer data.
pub fn import(
    directory: &Path,
    mirror: Arc<dyn Mirror>,
    before_live: &mut dyn FnMut() -> Result<(), ReplicaError>,
) -> Result<Option<CopySummary>, ReplicaError> {
    let files = RealFiles::new(directory);
    let _lock = journal::lock_directory(&files)?;
    import_locked(&files, mirror, before_live)
}

pub(super) fn import_locked(
    files: &dyn Files,
    mirror: Arc<dyn Mirror>,
    before_live: &mut dyn FnMut() -> Result<(), ReplicaError>,
) -> Result<Option<CopySummary>, ReplicaError> {
    let (marker_state, seen) = (MarkerState::read(files)?, mirror.head()?);
    match plan_import(marker_state.as_ref(), &seen)? {
        ImportPlan::Complete => return Ok(None),
        ImportPlan::AsRestore => mark_as_restored(files)?,
        ImportPlan::Unchanged => {}
    }
    let head = take(mirror.as_ref(), &seen, random_token()?)?;
    let lease = Lease::new(Arc::clone(&mirror), &head, LeaseOptions::new(IMPORT_LEASE)).start(None)?;
    let (_, leftovers) = mirror.list()?;
    lease.with_pending(|pending| {
        pending.register_existing(leftovers.clone());
        leftovers.iter().for_each(|entry| pending.remove(&entry.path));
    });
    let mut copied = CopySummary::default();
    for path in follower::mirrored_paths(files)? {
        copied.is_restore |= path == journal::RESTORED;
        copied.bytes += upload(files, &path, &lease)?;
        copied.files += 1;
    }
    lease.flush(None, &mut || {})?;
    before_live()?;
    // A former replica may have a stale index. Recording epoch 0 makes the next takeover discard it.
    let epoch = if marker_state.is_some() { 0 } else { head.epoch };
    let last = StepId { seq: lease.seq(), epoch: head.epoch, holder: head.holder.unwrap_or_default() };
    MarkerState { seen: last, copied: last.seq, epoch, ..MarkerState::for_store(&head) }.write(files)?;
    lease.release()?;
    set_state(mirror.as_ref(), &head, State::Live)?;
    Ok(Some(copied))
}

/// Returns the result that [`import`] would have, without changing anything. `seen` is the mirror's head, if
/// the mirror exists yet.
#[doc(hidden)]
pub fn predict_import(directory: &Path, seen: Option<&Head>) -> Result<Option<CopySummary>, ReplicaError> {
    let files = RealFiles::new(directory);
    let _lock = journal::lock_directory(&files)?;
    let new = Head { store: random_token()?, state: State::Importing, ..Head::default() };
    let is_restore = match plan_import(MarkerState::read(&files)?.as_ref(), seen.unwrap_or(&new))? {
        ImportPlan::Complete => return Ok(None),
        ImportPlan::AsRestore => true,
        ImportPlan::Unchanged => directory.join(journal::RESTORED).exists(),
    };
    let mut copied = CopySummary { is_restore, ..CopySummary::default() };
    for path in follower::mirrored_paths(&files)? {
        copied.bytes += directory.join(&path).metadata().map_err(map_io_error(&files, "read", &path))?.len();
        copied.files += 1;
    }
    Ok(Some(copied))
}

enum ImportPlan {
    Complete,
    Unchanged,
    AsRestore,
}

fn plan_import(marker_state: Option<&MarkerState>, seen: &Head) -> Result<ImportPlan, ReplicaError> {
    let is_same_store = marker_state.is_some_and(|marker_state| marker_state.store == seen.store);
    match seen.state {
        // The directory is a replica of another mirror, or is ahead of this one. A directory marked by an
        // interrupted import is still the only copy, so it does not count as a restore.
        State::Importing
            if marker_state
                .is_some_and(|marker_state| !is_same_store || marker_state.seen.seq > seen.seq) =>
        {
            Ok(ImportPlan::AsRestore)
        }
        State::Importing => Ok(ImportPlan::Unchanged),
        State::Live if is_same_store => Ok(ImportPlan::Complete),
        State::RolledBack if is_same_store => {
            Err(refusal_error("the schema already holds this store; use `mqe-gateway ha recover`"))
        }
        _ => Err(refusal_error("the schema already holds a store; rename it, or set another [ha] schema")),
    }
}

/// Retires a mirror and writes its store to an empty directory. This fences the lease holder, if there is
/// one. `before_usable` writes any other files that the directory needs.
pub fn export(
    directory: &Path,
    mirror: &dyn Mirror,
    before_usable: &mut dyn FnMut() -> Result<(), ReplicaError>,
) -> Result<CopySummary, ReplicaError> {
    let seen = mirror.head()?;
    let resumed = check_export(directory, &seen)?;
    let files: Arc<dyn Files> = Arc::new(RealFiles::new(directory));
    let _lock = journal::lock_directory(files.as_ref())?;
    let holder = resumed.map_or_else(random_token, |marker_state| Ok(marker_state.holder))?;
    MarkerState { holder, ..MarkerState::for_store(&seen) }.write(files.as_ref())?;
    let head = take(mirror, &seen, holder)?;
    set_state(mirror, &head, State::Retired)?;
    let (_, list) = mirror.list()?;
    Follower::new(Arc::clone(&files)).catch_up(mirror, &list, &|| Ok(()))?;
    before_usable()?;
    marker::remove(files.as_ref())?;
    Ok(export_summary(&list))
}

/// Returns the result that [`export`] would have, without changing anything.
#[doc(hidden)]
pub fn predict_export(directory: &Path, mirror: &dyn Mirror) -> Result<CopySummary, ReplicaError> {
    let (seen, list) = mirror.list()?;
    check_export(directory, &seen)?;
    Ok(export_summary(&list))
}

/// Checks that an export is possible. If it resumes an interrupted export, returns that export's marker.
fn check_export(directory: &Path, seen: &Head) -> Result<Option<MarkerState>, ReplicaError> {
    let is_empty = |entries: std::fs::ReadDir| {
        entries.flatten().all(|entry| {
            matches!(entry.file_name().to_str(), Some("lock" | "mirror.new" | crate::tools::LOST_AND_FOUND))
        })
    };
    let marker_state = MarkerState::read(&RealFiles::new(directory))?;
    // Only an export writes a marker that has a lease token but no epoch.
    let resumed = marker_state.filter(|marker_state| {
        marker_state.store == seen.store && marker_state.epoch == 0 && marker_state.holder != 0
    });
    if resumed.is_none() && !std::fs::read_dir(directory).map_or(true, is_empty) {
        let occupied = ReplicaError::Refused(format!("{} is not empty", directory.display()));
        return Err(if seen.state == State::Retired { ReplicaError::Retired } else { occupied });
    }
    match seen.state {
        State::Live => {}
        State::Retired
            if resumed.as_ref().is_some_and(|marker_state| Some(marker_state.holder) == seen.holder) => {}
        State::Retired => return Err(ReplicaError::Retired),
        State::Importing => return Err(ReplicaError::Importing),
        State::RolledBack => return Err(ReplicaError::RolledBack("a node has recorded this".to_owned())),
    }
    Ok(resumed)
}

fn export_summary(list: &[FileEntry]) -> CopySummary {
    let is_restore = list.iter().any(|entry| entry.path == journal::RESTORED);
    CopySummary { files: list.len(), bytes: list.iter().map(|entry| entry.length).sum(), is_restore }
}

fn upload(files: &dyn Files, path: &str, lease: &Lease) -> Result<u64, ReplicaError> {
    let failure = || map_io_error(files, "read", path);
    let file = files.open(path).and_then(|file| file.ok_or(std::io::ErrorKind::NotFound.into()));
    let file = file.map_err(failure())?;
    let (length, id) =
        (file.length().map_err(failure())?, lease.with_pending(|pending| pending.create(path)));
    let mut offset = 0;
    while offset < length {
        let chunk = follower::read(file.as_ref(), offset, length).map_err(failure())?;
        lease.with_pending(|pending| pending.append(id, offset, chunk[..].into())).map_err(failure())?;
        lease.flush(Some(id), &mut || {})?;
        offset += chunk.len() as u64;
    }
    Ok(length)
}

pub(super) fn mark_as_restored(files: &dyn Files) -> Result<(), StoreError> {
    let mark = || {
        if files.open(journal::RESTORED)?.is_none() {
            files.create(journal::RESTORED, 0)?.sync()?;
        }
        files.sync_directory("")
    };
    mark().map_err(map_io_error(files, "create", journal::RESTORED))
}

fn take(mirror: &dyn Mirror, seen: &Head, holder: u64) -> Result<Head, ReplicaError> {
    mirror.take(seen, holder)?.ok_or_else(concurrent_change)
}

fn set_state(mirror: &dyn Mirror, head: &Head, state: State) -> Result<(), ReplicaError> {
    if mirror.set_state(head, state)? { Ok(()) } else { Err(concurrent_change()) }
}

pub(super) fn concurrent_change() -> ReplicaError {
    refusal_error("another node or command is using the schema; stop it and try again")
}

fn refusal_error(reason: &str) -> ReplicaError {
    ReplicaError::Refused(reason.to_owned())
}
