//! Gives a database that has lost writes the newer files of a node (mirror.md#lost-writes).

use std::path::Path;
use std::sync::Arc;

use super::follower::mirrored_paths;
use super::history::journal_end;
use super::marker::MarkerState;
use super::migrate::{concurrent_change, import_locked, mark_as_restored};
use super::{CopySummary, FileEntry, History, Mirror, Proof, ReplicaError, State, StepId, set_aside};
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::journal;

/// The result of comparing a node's files with the database.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recovery {
    /// The database has everything that the node has seen.
    NotNeeded,
    /// The database has lost writes, but the files are no newer than it is.
    NothingNewer,
    /// The files hold all that the database does, and more. [`recover`] copies them into it.
    Replace,
    /// Each side has writes that the other lacks. Following the database sets the files aside.
    Diverged,
}

/// Compares a stopped node's files with the database.
#[doc(hidden)]
pub fn plan_recovery(directory: &Path, mirror: &dyn Mirror) -> Result<Recovery, ReplicaError> {
    let files = RealFiles::new(directory);
    let _lock = journal::lock_directory(&files)?;
    Ok(compare(&files, mirror)?.recovery)
}

/// Replaces the database's store with a stopped node's files, if the plan is [`Recovery::Replace`]. The store
/// takes a new identity. `before_live` stores any other data that the nodes need.
///
/// An interruption leaves an incomplete import, which [`import`](super::import) completes.
#[doc(hidden)]
pub fn recover(
    directory: &Path,
    mirror: Arc<dyn Mirror>,
    before_live: &mut dyn FnMut() -> Result<(), ReplicaError>,
) -> Result<CopySummary, ReplicaError> {
    recover_on(&RealFiles::new(directory), mirror, before_live)
}

pub(crate) fn recover_on(
    files: &dyn Files,
    mirror: Arc<dyn Mirror>,
    before_live: &mut dyn FnMut() -> Result<(), ReplicaError>,
) -> Result<CopySummary, ReplicaError> {
    let _lock = journal::lock_directory(files)?;
    let Comparison { recovery, state, history } = compare(files, mirror.as_ref())?;
    if recovery != Recovery::Replace {
        return Err(ReplicaError::Refused("the database has data that this node lacks".to_owned()));
    }
    // Restore the lost steps in the history, so that the other nodes can tell whether they have even more.
    let mut steps = state.epochs();
    steps.retain(|step| step.seq > history.head.seq);
    steps.truncate(steps.partition_point(|step| step.seq < state.copied) + 1);
    let steps = Vec::from_iter(steps.iter().map(|step| StepId { seq: step.seq.min(state.copied), ..*step }));
    mark_as_restored(files)?;
    if !mirror.extend_history(&history.head, &steps)? {
        return Err(concurrent_change());
    }
    import_locked(files, mirror, before_live)?.ok_or_else(concurrent_change)
}

struct Comparison {
    recovery: Recovery,
    state: MarkerState,
    history: History,
}

fn compare(files: &dyn Files, mirror: &dyn Mirror) -> Result<Comparison, ReplicaError> {
    let history = mirror.history(0, Proof::Current)?;
    let (head, directory) = (&history.head, files.display_path(""));
    let mut state = MarkerState::read(files)?.unwrap_or_else(|| MarkerState::for_store(head));
    set_aside::finish(files, &mut state)?;
    let recovery = match head.state {
        _ if state.store != head.store => return Err(ReplicaError::OtherStore { directory }),
        State::Importing => return Err(ReplicaError::Importing),
        State::Retired => return Err(ReplicaError::Retired),
        State::RolledBack if state.is_within(&history) => Recovery::NothingNewer,
        _ if state.is_within(&history) => match state.in_doubt() {
            Some(step) if !history.contains(step) => Recovery::Diverged,
            _ => Recovery::NotNeeded,
        },
        _ if !state.extends(&history) || head.restored_at > state.restored_at => Recovery::Diverged,
        _ if state.copied > head.seq && has_whole_journal(files, mirror)? => Recovery::Replace,
        _ => Recovery::NothingNewer,
    };
    Ok(Comparison { recovery, state, history })
}

/// Returns whether the local journal is at least as long as the mirror's. A marker file in the first format
/// can claim steps that were never fetched.
fn has_whole_journal(files: &dyn Files, mirror: &dyn Mirror) -> Result<bool, ReplicaError> {
    let mut local = Vec::new();
    for path in mirrored_paths(files)? {
        let length = files.open(&path).and_then(|file| file.map_or(Ok(0), |file| file.length()));
        let length = length.map_err(map_io_error(files, "read", &path))?;
        local.push(FileEntry { id: 0, path, length, checksum: 0 });
    }
    Ok(journal_end(&local) >= journal_end(&mirror.list()?.1))
}
