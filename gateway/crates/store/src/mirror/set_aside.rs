//! Keeps a node's files when they may hold acknowledged data that the database lacks (mirror.md#lost-writes).
//!
//! The files move to `set-aside/NAME`, which is a store directory that cannot be served. Its file `fork` is
//! named `fork.new` until the move is complete, so an interrupted move can be finished without the database.

use std::io;
use std::path::{Path, PathBuf};

use super::follower::{DIRECTORIES, mirrored_paths};
use super::marker::{self, MarkerState};
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::{Location, StoreError};

pub(crate) const DIRECTORY: &str = "set-aside";
const FORK: &str = "fork";
const FORK_PENDING: &str = "fork.new";

/// Why a database lacks a node's writes.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// The database has lost durable steps.
    Lost,
    /// The database lacks a step that may have been acknowledged just before the node's host went down.
    InDoubt,
    /// An operator has accepted a restored database.
    Accepted,
}

const CAUSES: [LossCause; 3] = [LossCause::Lost, LossCause::InDoubt, LossCause::Accepted];

/// A node's files from a history that the database does not have.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostWrites {
    /// The name of the copy, which is that of its directory once it is set aside.
    pub name: String,
    /// The last step that the node has seen.
    pub seen: u64,
    /// The step up to which the files are complete, or 0 if they are not a complete store.
    pub copied: u64,
    /// Why the database lacks the steps.
    pub cause: LossCause,
    /// The journal location before which the two histories agree, or `None` if the files are not set aside.
    pub fork: Option<Location>,
}

impl LostWrites {
    pub(super) fn in_place(state: &MarkerState) -> Self {
        let last = state.in_doubt().unwrap_or(state.seen);
        let name = format!("step-{}-{:08x}", last.seq, last.holder as u32);
        Self { name, seen: last.seq, copied: state.copied, cause: LossCause::Lost, fork: None }
    }

    /// Returns the directory to which the files are moved.
    pub fn path(&self, data: &Path) -> PathBuf {
        data.join(DIRECTORY).join(&self.name)
    }

    /// Deletes the files that were set aside.
    pub fn remove(&self, data: &Path) -> Result<(), StoreError> {
        let (files, folder) = (RealFiles::new(data), format!("{DIRECTORY}/{}", self.name));
        // Remove the store first, so that the copy is still listed after an interruption.
        let remove = || {
            for directory in DIRECTORIES.iter().filter(|directory| !directory.is_empty()) {
                remove_tree(&self.path(data).join(directory))?;
            }
            remove_tree(&self.path(data))
        };
        remove().map_err(map_io_error(&files, "remove", &folder))
    }
}

/// Lists the copies that a data directory has set aside, oldest first.
#[doc(hidden)]
pub fn set_aside_in(data: &Path) -> Result<Vec<LostWrites>, StoreError> {
    list(&RealFiles::new(data))
}

pub(crate) fn list(files: &dyn Files) -> Result<Vec<LostWrites>, StoreError> {
    let mut copies = Vec::new();
    for name in names(files)? {
        let Some(numbers) = marker::read_numbers(files, &format!("{DIRECTORY}/{name}/{FORK}"))? else {
            continue;
        };
        // A damaged description must not hide the copy. All of its messages then count as lost.
        let [seen, copied, cause, segment, offset] = numbers.try_into().unwrap_or([0, u64::MAX, 0, 0, 0]);
        let cause = CAUSES.get(cause as usize).copied().unwrap_or(LossCause::Lost);
        let fork = Some(Location { segment: segment as u32, offset: offset as u32, record: 0 });
        copies.push(LostWrites { name, seen, copied, cause, fork });
    }
    copies.sort_by_key(|copy| copy.seen);
    Ok(copies)
}

/// Records the decision to set the files aside. [`finish`] moves them.
pub(super) fn begin(
    files: &dyn Files,
    state: &MarkerState,
    cause: LossCause,
    fork: Location,
) -> Result<(), StoreError> {
    let (LostWrites { mut name, seen, copied, .. }, existing) = (LostWrites::in_place(state), list(files)?);
    while existing.iter().any(|copy| copy.name == name) {
        name.push('+');
    }
    let folder = format!("{DIRECTORY}/{name}");
    tracing::error!(
        directory = files.display_path(&folder),
        "setting aside files with writes that the database lacks; see `mqe-gateway ha status`"
    );
    let cause = CAUSES.iter().position(|known| *known == cause).unwrap_or_default();
    let description = format!("{seen} {copied} {cause} {} {}\n", fork.segment, fork.offset);
    let write = || {
        files.make_directory(DIRECTORY)?;
        subdirectories(&folder).try_for_each(|directory| files.make_directory(&directory))?;
        marker::replace(files, &format!("{folder}/{}", marker::NAME), state.encode().as_bytes())?;
        marker::replace(files, &format!("{folder}/{FORK_PENDING}"), description.as_bytes())?;
        files.sync_directory(&folder)
    };
    write().map_err(map_io_error(files, "create", &folder))
}

/// Completes a move that has begun, if there is one, and leaves an empty replica of the same store.
pub(super) fn finish(files: &dyn Files, state: &mut MarkerState) -> Result<(), StoreError> {
    for name in names(files)? {
        let folder = format!("{DIRECTORY}/{name}");
        let (pending, failure) =
            (format!("{folder}/{FORK_PENDING}"), || map_io_error(files, "move the store to", &folder));
        if files.open(&pending).map_err(failure())?.is_none() {
            continue;
        }
        DIRECTORIES.iter().try_for_each(|directory| files.make_directory(directory)).map_err(failure())?;
        for path in mirrored_paths(files)? {
            files.rename(&path, &format!("{folder}/{path}")).map_err(failure())?;
        }
        let mut directories = subdirectories(&folder).chain(DIRECTORIES.map(str::to_owned));
        directories.try_for_each(|directory| files.sync_directory(&directory)).map_err(failure())?;
        *state = MarkerState { store: state.store, ..MarkerState::default() };
        state.clone().write(files)?;
        files.rename(&pending, &format!("{folder}/{FORK}")).map_err(failure())?;
    }
    // Sync even if nothing was moved: an earlier attempt may have failed after the last rename.
    for name in names(files)? {
        let folder = format!("{DIRECTORY}/{name}");
        files.sync_directory(&folder).map_err(map_io_error(files, "sync", &folder))?;
    }
    Ok(())
}

/// Returns the names of the copies. Other entries, such as an operator's notes, are ignored.
fn names(files: &dyn Files) -> Result<Vec<String>, StoreError> {
    match files.list(DIRECTORY) {
        Ok(names) => {
            let is_folder = |name: &String| files.list(&format!("{DIRECTORY}/{name}")).is_ok();
            Ok(names.into_iter().filter(|name| name.starts_with("step-")).filter(is_folder).collect())
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(map_io_error(files, "list", DIRECTORY)(error)),
    }
}

/// Returns the store's directories within `folder`, beginning with `folder` itself.
fn subdirectories(folder: &str) -> impl Iterator<Item = String> {
    DIRECTORIES.iter().rev().map(move |name| format!("{folder}/{name}").trim_end_matches('/').to_owned())
}

/// Removes a directory with its content, if it exists.
pub(super) fn remove_tree(path: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}
