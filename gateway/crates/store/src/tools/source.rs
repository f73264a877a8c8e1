//! Read-only access to a stopped store or a backup. No file is created, changed or synced.

use std::collections::BTreeMap;
use std::fs::{self, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::manifest::Manifest;
use super::progress;
use crate::StoreError;

/// The file that the process using the directory keeps locked.
pub(crate) const LOCK: &str = "lock";
/// The maximum size of a file that is read whole. This fits the checkpoint of a store with 2^33 records.
const READ_BYTES_MAX: u64 = 2 << 30;

/// The files of a store, addressed by the paths in disk-format.md.
#[derive(Debug)]
pub(crate) struct Source {
    root: PathBuf,
    /// For a backup: its manifest, and a map from data directory paths to paths in the backup.
    backup: Option<(Manifest, BTreeMap<String, String>)>,
}

/// A lock that keeps other processes from using the directory while a tool reads it.
#[derive(Debug)]
pub(crate) struct DirectoryLock(Option<fs::File>);

impl Drop for DirectoryLock {
    /// Unlocks explicitly, like the journal's lock, because a child process that is being spawned may hold a
    /// copy of the descriptor.
    fn drop(&mut self) {
        let _ = self.0.as_ref().map(fs::File::unlock);
    }
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) name: String,
    pub(crate) is_directory: bool,
}

impl Source {
    /// Opens the store or backup in `root`.
    pub(crate) fn new(root: &Path) -> Result<Self, StoreError> {
        let mut source = Self { root: root.to_owned(), backup: None };
        if let Some(manifest) = Manifest::load(root)? {
            let paths = manifest.files.iter().map(|f| (f.path.clone(), f.backup_path.clone())).collect();
            source.backup = Some((manifest, paths));
        }
        Ok(source)
    }

    /// Returns the manifest if the directory is a backup.
    pub(crate) fn manifest(&self) -> Option<&Manifest> {
        self.backup.as_ref().map(|backup| &backup.0)
    }

    /// Locks the directory, if it has a lock file.
    ///
    /// NFS grants an exclusive lock only on a file that is open for writing. If the file cannot be opened for
    /// writing, as on a read-only mount, a shared lock is taken instead, which also keeps the service out.
    pub(crate) fn lock(&self) -> Result<DirectoryLock, StoreError> {
        let path = self.root.join(LOCK);
        let locked = match fs::OpenOptions::new().write(true).open(&path) {
            Ok(file) => Ok((file.try_lock(), file)),
            Err(_) => fs::File::open(&path).map(|file| (file.try_lock_shared(), file)),
        };
        match locked {
            Ok((locked, file)) => match locked {
                Ok(()) => Ok(DirectoryLock(Some(file))),
                Err(TryLockError::WouldBlock) => {
                    Err(StoreError::InUse { directory: self.root.display().to_string() })
                }
                Err(TryLockError::Error(error)) => Err(self.io_error("lock", LOCK, &error)),
            },
            // Any process that used the directory would have created the lock file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(DirectoryLock(None)),
            Err(error) => Err(self.io_error("lock", LOCK, &error)),
        }
    }

    fn resolve(&self, path: &str) -> Option<PathBuf> {
        match &self.backup {
            Some((_, paths)) => paths.get(path).map(|backup_path| self.root.join(backup_path)),
            None if path.is_empty() => Some(self.root.clone()),
            None => Some(self.root.join(path)),
        }
    }

    /// Returns the file's full path for display.
    pub(crate) fn display_path(&self, path: &str) -> String {
        self.resolve(path).unwrap_or_else(|| self.root.join(path)).display().to_string()
    }

    /// Opens a file for reading. Returns `None` if it does not exist.
    pub(crate) fn open(&self, path: &str) -> Result<Option<InputFile>, StoreError> {
        let Some(resolved) = self.resolve(path) else { return Ok(None) };
        let opened = fs::File::open(&resolved).and_then(|file| Ok((file.metadata()?, file)));
        match opened {
            Ok((metadata, file)) => {
                let writable = metadata.permissions().mode() & 0o222 != 0;
                Ok(Some(InputFile {
                    file,
                    display_path: resolved.display().to_string(),
                    length: metadata.len(),
                    writable,
                }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.io_error("open", path, &error)),
        }
    }

    /// Reads a whole file. Returns `None` if it does not exist.
    pub(crate) fn read(&self, path: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(input) = self.open(path)? else { return Ok(None) };
        if input.length > READ_BYTES_MAX {
            return Err(input.corruption_error(0, "it is too long"));
        }
        Ok(Some(input.read(0, input.length as usize)?))
    }

    /// Returns the entries of a directory, sorted by name. A missing subdirectory has no entries.
    pub(crate) fn list(&self, path: &str) -> Result<Vec<Entry>, StoreError> {
        let mut found = Vec::new();
        if let Some((_, paths)) = &self.backup {
            let within = |p: &String| p.strip_prefix(path)?.strip_prefix('/').map(str::to_owned);
            let names = paths.keys().filter_map(within);
            return Ok(names.map(|name| Entry { name, is_directory: false }).collect());
        }
        let resolved = if path.is_empty() { self.root.clone() } else { self.root.join(path) };
        let entries = match fs::read_dir(resolved) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_empty() => return Ok(found),
            Err(error) => return Err(self.io_error("list", path, &error)),
        };
        for entry in entries {
            let entry = entry.map_err(|error| self.io_error("list", path, &error))?;
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            found.push(Entry { name: entry.file_name().to_string_lossy().into_owned(), is_directory });
        }
        found.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn io_error(&self, action: &'static str, path: &str, error: &io::Error) -> StoreError {
        StoreError::Io { action, path: self.display_path(path), error: error.to_string() }
    }
}

/// A file that is open for reading.
#[derive(Debug)]
pub(crate) struct InputFile {
    file: fs::File,
    pub(crate) display_path: String,
    pub(crate) length: u64,
    /// Whether any write permission bit is set.
    pub(crate) writable: bool,
}

impl InputFile {
    /// Reads up to `length` bytes at `offset`; fewer only at the end of the file.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length.min(usize::try_from(self.length.saturating_sub(offset)).unwrap_or(0))];
        let mut done = 0;
        while done < bytes.len() {
            match self.file.read_at(&mut bytes[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let path = self.display_path.clone();
                    return Err(StoreError::Io { action: "read", path, error: error.to_string() });
                }
            }
        }
        bytes.truncate(done);
        progress::add_read(done);
        Ok(bytes)
    }

    pub(crate) fn corruption_error(&self, offset: u64, description: impl Into<String>) -> StoreError {
        StoreError::Damaged { path: self.display_path.clone(), offset, what: description.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclusive_lock_uses_writable_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(LOCK), "").unwrap();
        let source = Source::new(directory.path()).unwrap();
        let guard = source.lock().unwrap();
        guard.0.as_ref().unwrap().set_len(0).unwrap();
        assert!(matches!(source.lock(), Err(StoreError::InUse { .. })));
    }

    #[test]
    fn unwritable_lock_file_is_locked_shared() {
        let directory = tempfile::tempdir().unwrap();
        // Not even root can open a directory for writing.
        fs::create_dir(directory.path().join(LOCK)).unwrap();
        let _held = Source::new(directory.path()).unwrap().lock().unwrap();
        let other = fs::File::open(directory.path().join(LOCK)).unwrap();
        assert!(other.try_lock().is_err() && other.try_lock_shared().is_ok());
    }
}
