//! Wraps sled in two small traits, so that the crash simulation can replace it. No other file uses sled.

use std::fmt::Debug;
use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const CACHE_BYTES: u64 = 2 << 20;
/// The number of extra accesses in [`Sled::force_cache_eviction`]. It leaves at most four surplus nodes in a cache
/// shard.
const ACCESS_REPEATS: usize = 15;
/// The interval of sled's background flusher, which must stay enabled because only it reclaims space.
const FLUSH_EVERY_MS: u64 = 1000;

/// An error from a database of derived data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TableError {
    #[error("cannot read it: {0}")]
    Read(String),
    #[error("cannot write it: {0}")]
    Write(String),
}

/// A key-value database. All methods block.
pub(crate) trait Table: Send + Sync + Debug {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError>;
    fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), TableError>;
    fn remove(&self, key: &[u8]) -> Result<(), TableError>;
    /// Makes all earlier changes durable.
    fn sync(&self) -> Result<(), TableError>;
    fn disk_bytes(&self) -> u64;
    /// Schedules the database for deletion when its last reference is dropped.
    fn discard(&self);
}

/// A folder of numbered databases, and of sidecar files, which are small, never synced and may be lost.
pub(crate) trait Folder: Send + Sync + Debug {
    /// Returns the numbers of the databases, in ascending order.
    fn tables(&self) -> Vec<u32>;
    /// Opens or creates a database.
    fn open(&self, number: u32) -> Result<Arc<dyn Table>, TableError>;
    fn delete(&self, number: u32);
    /// Returns the content of a sidecar file, which is empty if the file does not exist.
    fn read_sidecar(&self, name: &str) -> Vec<u8>;
    fn write_sidecar(&self, name: &str, bytes: &[u8]);
    fn append_sidecar(&self, name: &str, bytes: &[u8]);
}

#[derive(Debug)]
pub(crate) struct SledFolder(pub(crate) PathBuf);

impl SledFolder {
    /// Creates the folder but not its parent, so that a removed data directory is not recreated.
    fn create(&self) -> std::io::Result<()> {
        if self.0.is_dir() {
            return Ok(());
        }
        remove(&self.0);
        std::fs::create_dir(&self.0)
    }
}

impl Folder for SledFolder {
    fn tables(&self) -> Vec<u32> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut numbers: Vec<u32> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        numbers.sort_unstable();
        numbers
    }

    fn open(&self, number: u32) -> Result<Arc<dyn Table>, TableError> {
        self.create().map_err(|error| TableError::Write(error.to_string()))?;
        let path = self.0.join(number.to_string());
        let config = sled::Config::new().path(&path).cache_capacity(CACHE_BYTES);
        let db = catch_sled_panic(TableError::Write, || config.flush_every_ms(Some(FLUSH_EVERY_MS)).open())?;
        Ok(Arc::new(Sled { db, folder: RemoveOnDrop { path, is_armed: AtomicBool::new(false) } }))
    }

    fn delete(&self, number: u32) {
        remove(&self.0.join(number.to_string()));
    }

    fn read_sidecar(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.0.join(name)).unwrap_or_default()
    }

    fn write_sidecar(&self, name: &str, bytes: &[u8]) {
        let new = self.0.join(format!("{name}.new"));
        let written = self.create().and_then(|()| std::fs::write(&new, bytes));
        if let Err(error) = written.and_then(|()| std::fs::rename(&new, self.0.join(name))) {
            tracing::debug!(%error, name, "cannot write a note of the index");
        }
    }

    fn append_sidecar(&self, name: &str, bytes: &[u8]) {
        let file = std::fs::File::options().create(true).append(true).open(self.0.join(name));
        if let Err(error) = file.and_then(|mut file| file.write_all(bytes)) {
            tracing::debug!(%error, name, "cannot append to a note of the index");
        }
    }
}

/// An open sled database. Fields drop in order, so the database is closed before its folder is removed.
struct Sled {
    db: sled::Db,
    folder: RemoveOnDrop,
}

impl Debug for Sled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.folder.path.fmt(f)
    }
}

struct RemoveOnDrop {
    path: PathBuf,
    is_armed: AtomicBool,
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        if *self.is_armed.get_mut() {
            remove(&self.path);
        }
    }
}

impl Sled {
    /// Repeats an access to make sled evict cached nodes sooner.
    ///
    /// sled evicts from each of its 256 cache shards only after 64 accesses to that shard. Its cache can
    /// therefore hold 64 nodes per shard, or hundreds of megabytes, regardless of its configured capacity.
    /// Repeating an access costs less than reading a node.
    fn force_cache_eviction(&self, key: &[u8]) {
        // Ignore errors here, because the real access reports them.
        let _ = catch_sled_panic(TableError::Read, || {
            (0..ACCESS_REPEATS).try_for_each(|_| self.db.contains_key(key).map(drop))
        });
    }
}

impl Table for Sled {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        let value = catch_sled_panic(TableError::Read, || self.db.get(key))?;
        self.force_cache_eviction(key);
        Ok(value.map(|value| value.to_vec()))
    }

    fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), TableError> {
        catch_sled_panic(TableError::Write, || self.db.insert(key, value))?;
        self.force_cache_eviction(key);
        Ok(())
    }

    fn remove(&self, key: &[u8]) -> Result<(), TableError> {
        catch_sled_panic(TableError::Write, || self.db.remove(key))?;
        self.force_cache_eviction(key);
        Ok(())
    }

    fn sync(&self) -> Result<(), TableError> {
        catch_sled_panic(TableError::Write, || self.db.flush()).map(drop)
    }

    fn disk_bytes(&self) -> u64 {
        catch_sled_panic(TableError::Read, || self.db.size_on_disk()).unwrap_or(0)
    }

    fn discard(&self) {
        self.folder.is_armed.store(true, Ordering::Relaxed);
    }
}

/// Runs a sled operation, and converts a panic into an error. sled panics on some kinds of damage.
fn catch_sled_panic<T>(
    failed: fn(String) -> TableError,
    work: impl FnOnce() -> sled::Result<T>,
) -> Result<T, TableError> {
    match std::panic::catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| failed(error.to_string())),
        Err(_) => Err(failed("sled panicked".to_owned())),
    }
}

/// Removes the folder or file at `path`.
fn remove(path: &Path) {
    let removed = if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    if let Err(error) = removed
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "cannot remove derived data");
    }
}

pub(crate) mod sim;
