//! Files for large message bodies (store.md#bodies). The task that holds the bytes writes and syncs the file
//! before the record that refers to it.
//!
//! Each file has a unique number, and is reference-counted by the messages that use it. It is removed once a
//! durable checkpoint covers the deletion of the last one. A file that no record ever referred to is removed
//! when its last handle is dropped.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use crate::body_reader::{TailInFile, TailPlace};
use crate::files::{Files, map_io_error};
use crate::planted::{Bug, is_injected};
use crate::{Id, StoreError};

/// The size above which a body should be stored in its own file (store.md#files).
pub const BODY_FILE_BYTES: usize = 1 << 20;

/// The longest body that is written at once. A longer one is synced in steps, because the journal's syncs would wait for
/// all of it, at the disk and at a mirror.
const SINGLE_WRITE_BYTES_MAX: usize = 4 << 20;
/// A short step delays the journal less, but takes more syncs. A write that has fallen behind the rate continues in long
/// steps, so that its sender does not time out.
const SHORT_STEP_BYTES: usize = 64 << 10;
const LONG_STEP_BYTES: usize = 256 << 10;
const BYTES_PER_SECOND_MIN: f64 = 8e6;

/// The subdirectory for body files.
pub(crate) const DIRECTORY: &str = "bodies";

/// Returns the relative path of the body file with this number.
pub(crate) fn body_file_path(number: u64) -> String {
    format!("{DIRECTORY}/{number}")
}

/// A record's reference to a body file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BodyFileRef {
    pub(crate) number: u64,
    pub(crate) length: u64,
    pub(crate) checksum: u32,
}

/// A handle to a file that holds the tail of a body. The file exists as long as a handle or a record refers
/// to it.
#[derive(Debug, Clone)]
pub struct BodyFile {
    pub(crate) reference: BodyFileRef,
    pub(crate) guard: Arc<RemovalGuard>,
}

impl PartialEq for BodyFile {
    fn eq(&self, other: &Self) -> bool {
        self.reference == other.reference
    }
}

impl Eq for BodyFile {}

impl BodyFile {
    /// Returns the length of the file, which holds that many bytes from the end of the body.
    pub fn length(&self) -> u64 {
        self.reference.length
    }

    pub(crate) fn downgrade(&self) -> WeakBodyFile {
        WeakBodyFile { reference: self.reference, guard: Arc::downgrade(&self.guard) }
    }

    /// Returns whether other handles to the file exist.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.guard) > 1
    }

    /// Removes the file. The deletion of the last record that referred to it must be durable.
    pub(crate) fn remove(&self) {
        let (files, path) = (self.guard.files.as_ref(), body_file_path(self.reference.number));
        if let Err(error) = files.remove(&path) {
            tracing::warn!(%error, path = files.display_path(&path), "cannot remove an unused body file");
        }
    }

    /// Reads the file, verifies its length and checksum, and returns `front` followed by the content.
    pub(crate) fn read_after(&self, front: &[u8]) -> Result<Vec<u8>, StoreError> {
        let TailInFile { file, place, .. } = self.open()?;
        let mut bytes = vec![0; front.len() + place.length];
        let (start, tail) = bytes.split_at_mut(front.len());
        start.copy_from_slice(front);
        let read = file.read_at(tail, 0).map_err(self.io_error("read"))?;
        if read != place.length || crc32fast::hash(tail) != place.checksum {
            return Err(self.damage("a body file does not match its checksum"));
        }
        Ok(bytes)
    }

    /// Opens the file, and verifies its length.
    pub(crate) fn open(&self) -> Result<TailInFile, StoreError> {
        let BodyFileRef { number, length, checksum } = self.reference;
        let file = self.guard.files.open(&body_file_path(number)).map_err(self.io_error("open"))?;
        let file = file.ok_or_else(|| self.damage("a body file is missing"))?;
        if file.length().map_err(self.io_error("read"))? != length {
            return Err(self.damage("a body file has the wrong length"));
        }
        let length = usize::try_from(length).map_err(|_| self.damage("it is too long"))?;
        let place = TailPlace { display_path: self.display_path(), offset: 0, length, checksum };
        Ok(TailInFile { file, place, segment: None })
    }

    fn display_path(&self) -> String {
        self.guard.files.display_path(&body_file_path(self.reference.number))
    }

    fn damage(&self, problem: &str) -> StoreError {
        StoreError::Damaged { path: self.display_path(), offset: 0, what: problem.to_owned() }
    }

    fn io_error(&self, action: &'static str) -> impl FnOnce(std::io::Error) -> StoreError + use<> {
        map_io_error(self.guard.files.as_ref(), action, &body_file_path(self.reference.number))
    }
}

/// A handle that does not delay the removal of its file.
#[derive(Debug, Clone)]
pub(crate) struct WeakBodyFile {
    reference: BodyFileRef,
    guard: Weak<RemovalGuard>,
}

impl WeakBodyFile {
    /// Returns the file for use in the open batch, unless a checkpoint may be about to remove it.
    pub(crate) fn upgrade(&self) -> Option<BodyFile> {
        let guard = self.guard.upgrade().filter(|guard| !guard.is_released.load(Ordering::Acquire))?;
        Some(BodyFile { reference: self.reference, guard })
    }
}

/// Removes a body file when its last handle is dropped, unless a record has referred to it.
#[derive(Debug)]
pub(crate) struct RemovalGuard {
    files: Arc<dyn Files>,
    number: u64,
    /// Whether a record has referred to the file, so that the journal is responsible for removing it.
    is_referenced: AtomicBool,
    /// Whether the last message that referred to the file was deleted.
    is_released: AtomicBool,
}

impl RemovalGuard {
    /// Marks the file as referenced by a record, which makes the journal responsible for removing it.
    pub(crate) fn mark_referenced(&self) {
        self.is_referenced.store(true, Ordering::Release);
    }

    pub(crate) fn mark_released(&self) {
        self.is_released.store(true, Ordering::Release);
    }
}

impl Drop for RemovalGuard {
    fn drop(&mut self) {
        if !self.is_referenced.load(Ordering::Acquire) {
            let (files, path) = (Arc::clone(&self.files), body_file_path(self.number));
            let remove = move || {
                if let Err(error) = files.remove(&path) {
                    tracing::warn!(%error, path = files.display_path(&path), "cannot remove an unused body file");
                }
            };
            // Removing a large file can be slow, and this may be the core's thread. Tests remove it inline,
            // to keep the simulation deterministic.
            if cfg!(test) {
                remove();
            } else if let Err(error) =
                std::thread::Builder::new().name("store-unlink".to_owned()).spawn(remove)
            {
                tracing::warn!(%error, "cannot remove an unused body file; the next start will remove it");
            }
        }
    }
}

/// Creates the files for large bodies. Clones write to the same store.
#[derive(Debug, Clone)]
pub struct BodyFiles {
    files: Arc<dyn Files>,
    start: u32,
    next: Arc<AtomicU64>,
}

impl BodyFiles {
    pub(crate) fn new(files: Arc<dyn Files>, start: u32) -> Self {
        Self { files, start, next: Arc::new(AtomicU64::new(1)) }
    }

    /// Writes `bytes` to a new body file, and syncs the file and its directory. This blocks, so the core must
    /// not call it.
    pub fn write(&self, bytes: &[u8]) -> Result<BodyFile, StoreError> {
        let number = Id::new(self.start, self.next.fetch_add(1, Ordering::Relaxed)).as_u64();
        let (files, path) = (self.files.as_ref(), body_file_path(number));
        let reference = BodyFileRef { number, length: bytes.len() as u64, checksum: crc32fast::hash(bytes) };
        let file = files.create(&path, reference.length).map_err(map_io_error(files, "create", &path))?;
        // Create the handle first, so that any failure below removes the file.
        let body = self.handle(reference);
        let started = Instant::now();
        let mut offset = 0;
        while offset < bytes.len() {
            let end = step_end(bytes.len(), offset, started.elapsed());
            file.write_at(&bytes[offset..end], offset as u64).map_err(map_io_error(files, "write", &path))?;
            offset = end;
            if is_injected(Bug::BodyNotSynced) {
                return Ok(body);
            }
            file.sync().map_err(map_io_error(files, "sync", &path))?;
        }
        files.sync_directory(DIRECTORY).map_err(map_io_error(files, "sync", DIRECTORY))?;
        Ok(body)
    }

    /// Returns a handle to an existing file.
    pub(crate) fn handle(&self, reference: BodyFileRef) -> BodyFile {
        let files = Arc::clone(&self.files);
        BodyFile {
            reference,
            guard: Arc::new(RemovalGuard {
                files,
                number: reference.number,
                is_referenced: AtomicBool::new(false),
                is_released: AtomicBool::new(false),
            }),
        }
    }
}

/// Returns the end of the next step of a write that has taken `elapsed` to reach `offset`.
fn step_end(length: usize, offset: usize, elapsed: Duration) -> usize {
    if length <= SINGLE_WRITE_BYTES_MAX {
        return length;
    }
    let is_behind = elapsed.as_secs_f64() > 1.0 + offset as f64 / BYTES_PER_SECOND_MIN;
    length.min(offset + if is_behind { LONG_STEP_BYTES } else { SHORT_STEP_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of syncs of a body on a disk that takes `sync_ms` for each.
    fn syncs(length: usize, sync_ms: u64) -> u64 {
        let mut offset = 0;
        let mut count = 0;
        while offset < length {
            offset = step_end(length, offset, Duration::from_millis(count * sync_ms));
            count += 1;
        }
        assert_eq!(offset, length);
        count
    }

    #[test]
    fn steps_are_short_only_while_the_disk_keeps_up() {
        assert_eq!(syncs(4 << 20, 1), 1);
        assert_eq!(syncs((100 << 20) - 1, 1), 1_600);
        assert!((400..420).contains(&syncs(100 << 20, 50)));
    }
}
