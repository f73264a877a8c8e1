//! What can be seen of a data directory without reading it.

use std::fs::{File, TryLockError};
use std::io;
use std::path::Path;

use super::manifest;
use super::source::{LOCK, Source};
use super::stat::known_format;
use super::survey::{Options, survey};
use crate::StoreError;

/// Whether this is a data directory: one that has been started on, if only to be made. A backup is none.
pub fn is_data_directory(directory: &Path) -> bool {
    let has = |name: &str| directory.join(name).exists();
    (has("format") || (has(LOCK) && has("journal"))) && !has(manifest::NAME)
}

/// Whether somebody uses the data directory. It takes a shared lock and gives it back at once, so that two who ask do not
/// see each other, and a start that comes in between tries again.
pub fn is_in_use(directory: &Path) -> io::Result<bool> {
    let file = match File::open(directory.join(LOCK)) {
        Ok(file) => file,
        // Whoever used the directory would have made it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map(|()| false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Refuses a data directory whose format a start would refuse. Reads only the version, and takes no lock.
pub fn check_format(directory: &Path) -> Result<(), StoreError> {
    if directory.join("format").exists() {
        known_format(&Source::new(directory)?, directory)?;
    }
    Ok(())
}

/// The value of a key in a store that nobody uses. Reads all of it.
pub fn value_of(directory: &Path, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let source = Source::new(directory)?;
    let _held = source.hold()?;
    known_format(&source, directory)?;
    let survey = survey(&source, Options::default())?;
    Ok(survey.contents.keyed.get(key).map(|(value, _)| value.to_vec()))
}
