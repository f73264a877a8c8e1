//! The journal's file system abstraction: a few fallible operations, with real and simulated implementations.
//!
//! Paths are relative to the data directory.

pub(crate) mod mem;
pub(crate) mod overlay;
pub(crate) mod real;
#[cfg(test)]
pub(crate) mod sim;

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use crate::StoreError;

/// A file system rooted at the data directory.
pub(crate) trait Files: Send + Sync + Debug {
    /// Creates a directory and its parents, if they do not exist.
    fn make_directory(&self, path: &str) -> io::Result<()>;
    /// Returns the names of the entries in a directory.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;
    /// Creates a new file, and preallocates `reserve` bytes.
    fn create(&self, path: &str, reserve: u64) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file. Returns `None` if it does not exist.
    fn open(&self, path: &str) -> io::Result<Option<Arc<dyn File>>>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, path: &str) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_directory(&self, path: &str) -> io::Result<()>;
    /// Locks a file until the guard is dropped. Returns `None` if another process holds the lock.
    fn lock(&self, path: &str) -> io::Result<Option<Box<dyn Lock>>>;
    /// Returns the full path, for error messages and logs.
    fn display_path(&self, path: &str) -> String;
    /// Returns whether the files exceed a size limit other than the disk's capacity. Writes still succeed.
    fn is_over_quota(&self) -> bool {
        false
    }
    /// Returns whether syncs are also sent to a mirror.
    fn is_mirrored(&self) -> bool {
        false
    }
    /// Returns the newest format to which the store may be upgraded.
    fn newest_format(&self) -> u32 {
        crate::format::VERSION
    }
    /// Returns a number that changes whenever the host restarts, and so may have lost unsynced writes.
    fn boot_id(&self) -> Option<u64> {
        None
    }
}

/// Holds a lock until dropped.
pub(crate) trait Lock: Send + Sync + Debug {
    /// Returns whether the lock's path still refers to the locked file. Returns `true` if that cannot be
    /// determined.
    fn is_in_place(&self) -> bool;
}

/// Fails if the data directory is not the one that was locked. Call this before using a path: if the
/// directory was replaced, open handles keep writing to the unreachable old one, while paths resolve to the
/// new one.
pub(crate) fn check_not_replaced(files: &dyn Files, lock: &dyn Lock) -> Result<(), StoreError> {
    if lock.is_in_place() { Ok(()) } else { Err(StoreError::Replaced { directory: files.display_path("") }) }
}

/// An open file, which stays readable after its removal.
pub(crate) trait File: Send + Sync + Debug {
    /// Reads into `buffer` at `offset`. A short read occurs only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Reads from the page cache without waiting for the disk. Returns `None` if the data is not cached, or
    /// if the platform does not support this.
    fn read_cached_at(&self, _buffer: &mut [u8], _offset: u64) -> Option<usize> {
        None
    }
    /// Writes all of `bytes` at `offset`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the file's content and length durable.
    fn sync(&self) -> io::Result<()>;
    fn length(&self) -> io::Result<u64>;
    /// Returns the modification time, if it is available.
    fn modified(&self) -> Option<std::time::SystemTime> {
        None
    }
    /// Extends the file to `length`, and preallocates the space. After a failure, or a crash before the next
    /// sync, the file may be only partly extended.
    fn reserve(&self, length: u64) -> io::Result<()>;
    /// Truncates the file, and frees the space after its new end.
    fn set_length(&self, length: u64) -> io::Result<()>;
}

/// Returns a function that converts an I/O error into a [`StoreError`] naming the action and the file.
pub(crate) fn map_io_error(
    files: &dyn Files,
    action: &'static str,
    path: &str,
) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = files.display_path(path);
    move |error| StoreError::Io { action, path, error: error.to_string() }
}
