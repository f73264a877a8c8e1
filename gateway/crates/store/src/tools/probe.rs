//! Queries about a data directory that do not start the store.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use super::manifest;
use super::source::{LOCK, Source};
use super::stat::supported_version;
use super::survey::{Options, scan_store};
use crate::StoreError;

/// Returns `true` if `directory` is a data directory, even if its creation was interrupted. A backup is not a
/// data directory.
pub fn is_data_directory(directory: &Path) -> bool {
    let has = |name: &str| directory.join(name).exists();
    (has("format") || (has(LOCK) && has("journal"))) && !has(manifest::NAME)
}

/// Returns `true` if a process is using the data directory.
///
/// This takes a shared lock and releases it immediately, so concurrent callers do not affect each other. A
/// startup that collides with the lock retries.
pub fn is_in_use(directory: &Path) -> io::Result<bool> {
    let file = match File::open(directory.join(LOCK)) {
        Ok(file) => file,
        // Any process that used the directory would have created the lock file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map(|()| false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Returns an error if startup would reject the data directory's format. Reads only the version, and takes no
/// lock.
pub fn check_format(directory: &Path) -> Result<(), StoreError> {
    if directory.join("format").exists() {
        supported_version(&Source::new(directory)?, directory)?;
    }
    Ok(())
}

/// Returns the value of a key in a stopped store. This reads the whole store.
pub fn read_key(directory: &Path, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let source = Source::new(directory)?;
    let _lock = source.lock()?;
    supported_version(&source, directory)?;
    let survey = scan_store(&source, Options::default())?;
    Ok(survey.contents.keyed.get(key).map(|(value, _)| value.to_vec()))
}
