//! The marker file `mirror`. It identifies a data directory as a replica, which must not be served
//! standalone, and records the last known state of the database.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::Head;
use crate::StoreError;

pub(crate) const NAME: &str = "mirror";

/// Returns whether a data directory is a replica of a mirror.
pub fn is_replica(directory: &Path) -> bool {
    directory.join(NAME).exists()
}

/// Returns the last step that a data directory has seen, if it belongs to the same store and restore as
/// `head`.
#[doc(hidden)]
pub fn step_seen_in(directory: &Path, head: &Head) -> Result<Option<u64>, StoreError> {
    let matches_head = |marker_state: &MarkerState| {
        (marker_state.store, marker_state.restored_at) == (head.store, head.restored_at)
    };
    Ok(MarkerState::read(directory)?.filter(matches_head).map(|marker_state| marker_state.seq))
}

/// The content of the marker file: one line of five numbers with 20 digits each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MarkerState {
    /// A step that is known to have been durable in the database. A database that lacks it has been rolled
    /// back.
    pub(super) seq: u64,
    pub(super) store: u64,
    pub(super) restored_at: u64,
    /// The epoch of the last lease that was held with this directory.
    pub(super) epoch: u64,
    pub(super) holder: u64,
}

impl MarkerState {
    pub(super) fn for_store(head: &Head) -> Self {
        Self { store: head.store, restored_at: head.restored_at, ..Self::default() }
    }

    pub(super) fn read(directory: &Path) -> Result<Option<Self>, StoreError> {
        let path = directory.join(NAME);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(map_io_error("read", &path))?,
        };
        let text = String::from_utf8_lossy(&bytes);
        let numbers: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
        let Ok(&[seq, store, restored_at, epoch, holder]) = numbers.as_deref() else {
            let error = "it is damaged; remove the directory, and it is fetched from the database again";
            return Err(map_io_error("read", &path)(io::Error::other(error)));
        };
        Ok(Some(Self { seq, store, restored_at, epoch, holder }))
    }

    /// Replaces the file atomically and durably.
    pub(super) fn write(self, directory: &Path) -> Result<Marker, StoreError> {
        let Self { seq, store, restored_at, epoch, holder } = self;
        let (path, temporary) = (directory.join(NAME), directory.join("mirror.new"));
        let line = format!("{seq:020} {store:020} {restored_at:020} {epoch:020} {holder:020}\n");
        let write = || {
            let file =
                OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
            file.write_all_at(line.as_bytes(), 0)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)?;
            File::open(directory)?.sync_all()?;
            Ok(Marker(file))
        };
        write().map_err(map_io_error("write", &path))
    }
}

/// The open marker file.
#[derive(Debug)]
pub(super) struct Marker(File);

impl Marker {
    /// Records a durable step. The write is not synced and errors are ignored, because an older number is
    /// still a valid lower bound.
    pub(super) fn advance(&self, seq: u64) {
        let _ = self.0.write_all_at(format!("{seq:020}").as_bytes(), 0);
    }
}

pub(super) fn remove(directory: &Path) -> Result<(), StoreError> {
    let path = directory.join(NAME);
    fs::remove_file(&path)
        .and_then(|()| File::open(directory)?.sync_all())
        .map_err(map_io_error("remove", &path))
}

pub(super) fn map_io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.display().to_string();
    move |error| StoreError::Io { action, path, error: error.to_string() }
}
