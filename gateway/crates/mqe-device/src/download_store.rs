//! The storage of downloaded bytes: one file for each payload in a directory, or buffers in memory.
//!
//! A file keeps its name from its first byte until it is deleted. It is a stored message if the device's store has a
//! reference to it, and otherwise a partial download.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use sha2::{Digest, Sha256};

use super::file::{blocking, io_error, is_disk_full, sync_new_file};
use super::storage::{FILE_REFERENCE, StateError};

/// The interval at which a partial file is synced, which bounds the bytes that a power failure loses.
const SYNC_BYTES: usize = 1024 * 1024;
/// The number of bytes that are hashed in one step.
const HASH_BYTES: usize = 256 * 1024;

/// The place where a device keeps the bytes of its downloads. The default is in memory, and clones share it.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct DownloadStore {
    directory: Option<PathBuf>,
    /// The payloads, oldest first, if there is no directory.
    buffers: Arc<Mutex<Vec<(PayloadName, Bytes)>>>,
    /// The lock of the state directory, held as long as any write may be in progress.
    lock: Option<Arc<File>>,
}

/// Identifies the bytes of one download. Its text is the name of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PayloadName {
    pub(super) sha256: [u8; 32],
    /// Distinguishes messages that have the same payload.
    pub(super) serial: u64,
    /// The number of earlier attempts that failed verification. It is in the name so that it survives a restart.
    pub(super) mismatches: u8,
}

/// The result of a write that has not failed permanently.
#[derive(Debug)]
#[must_use]
pub(super) enum WriteOutcome {
    Written,
    /// The write can be repeated.
    DiskFull(StateError),
}

impl DownloadStore {
    /// Keeps downloads in a directory that belongs to one device, and is created when needed. A downloaded payload
    /// then stays in its file, and the device's store gets only a reference to it.
    pub fn in_directory(directory: PathBuf) -> Self {
        Self { directory: Some(directory), ..Self::default() }
    }

    /// Returns the file that a record's envelope refers to, if any. The record's payload is then the real envelope.
    #[doc(hidden)]
    pub fn referenced_file(&self, envelope: &[u8]) -> Option<PathBuf> {
        self.path(PayloadName::from_reference(envelope)?)
    }

    pub(super) fn with_lock(self, lock: Arc<File>) -> Self {
        Self { lock: Some(lock), ..self }
    }

    pub(super) fn has_files(&self) -> bool {
        self.directory.is_some()
    }

    /// Returns the path of a payload, or `None` if the store is in memory.
    pub(super) fn path(&self, name: PayloadName) -> Option<PathBuf> {
        self.directory.as_ref().map(|directory| directory.join(name.to_string()))
    }

    /// Lists all payloads, oldest first.
    pub(super) async fn list(&self) -> Result<Vec<PayloadName>, StateError> {
        let Some(directory) = self.directory.clone() else {
            return Ok(self.buffers().iter().map(|(name, _)| *name).collect());
        };
        self.run("read", directory, |directory| {
            let entries = match fs::read_dir(directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries?,
            };
            let mut entries = entries.collect::<io::Result<Vec<_>>>()?;
            entries
                .sort_by_cached_key(|entry| entry.metadata().and_then(|metadata| metadata.modified()).ok());
            Ok(entries.iter().filter_map(|entry| PayloadName::parse(entry.file_name().to_str()?)).collect())
        })
        .await
    }

    /// Creates a payload if it is missing, and returns its length.
    pub(super) async fn create(&self, name: PayloadName) -> Result<u64, StateError> {
        let Some(path) = self.path(name) else {
            return Ok(self.with_buffer(name, |bytes| bytes.len() as u64));
        };
        self.run("create", path, |path| {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            Ok(OpenOptions::new().create(true).append(true).open(path)?.metadata()?.len())
        })
        .await
    }

    /// Writes the next bytes of a payload.
    pub(super) async fn write(
        &self,
        name: PayloadName,
        offset: u32,
        data: Bytes,
    ) -> Result<WriteOutcome, StateError> {
        let offset = offset as usize;
        let Some(path) = self.path(name) else {
            self.with_buffer(name, |bytes| {
                let mut buffer = BytesMut::from(std::mem::take(bytes));
                buffer.truncate(offset);
                buffer.extend_from_slice(&data);
                *bytes = buffer.freeze();
            });
            return Ok(WriteOutcome::Written);
        };
        self.run("write", path, move |path| {
            let mut file = OpenOptions::new().write(true).open(path)?;
            file.seek(SeekFrom::Start(offset as u64))?;
            match file.write_all(&data) {
                Err(error) if is_disk_full(&error) => {
                    return Ok(WriteOutcome::DiskFull(io_error("write", path)(error)));
                }
                written => written?,
            }
            if offset % SYNC_BYTES + data.len() >= SYNC_BYTES {
                file.sync_data()?;
            }
            Ok(WriteOutcome::Written)
        })
        .await
    }

    /// Makes a complete payload durable and returns it, or `None` if it does not match its digest. With `as_file`, a
    /// payload that is in a file is returned empty.
    pub(super) async fn verify(&self, name: PayloadName, as_file: bool) -> Result<Option<Bytes>, StateError> {
        let mut hasher = Sha256::new();
        let matches = move |hasher: Sha256| hasher.finalize()[..] == name.sha256;
        let Some(path) = self.path(name) else {
            let payload = self.with_buffer(name, |bytes| bytes.clone());
            // A simulated runtime has no blocking threads, so hash in steps.
            for step in payload.chunks(HASH_BYTES) {
                hasher.update(step);
                tokio::task::yield_now().await;
            }
            return Ok(matches(hasher).then_some(payload));
        };
        self.run("verify", path, move |path| {
            let file = OpenOptions::new().read(true).write(true).open(path)?;
            sync_new_file(&file, path)?;
            let mut payload = Vec::with_capacity(if as_file { 0 } else { file.metadata()?.len() as usize });
            loop {
                let start = payload.len();
                if (&file).take(HASH_BYTES as u64).read_to_end(&mut payload)? == 0 {
                    return Ok(matches(hasher).then(|| payload.into()));
                }
                hasher.update(&payload[start..]);
                if as_file {
                    payload.clear();
                }
            }
        })
        .await
    }

    /// Deletes a payload. A failure is ignored, because the application may have moved the file away, and a file that
    /// remains is found when the device is next opened.
    pub(super) async fn remove(&self, name: PayloadName) {
        match self.path(name) {
            Some(path) => drop(self.run("remove", path, |path| fs::remove_file(path)).await),
            None => self.buffers().retain(|(other, _)| *other != name),
        }
    }

    async fn run<T: Send + 'static>(
        &self,
        action: &'static str,
        path: PathBuf,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StateError> {
        let lock = self.lock.clone();
        blocking(move || {
            let _lock = lock;
            work(&path).map_err(io_error(action, &path))
        })
        .await
    }

    fn buffers(&self) -> MutexGuard<'_, Vec<(PayloadName, Bytes)>> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_buffer<T>(&self, name: PayloadName, work: impl FnOnce(&mut Bytes) -> T) -> T {
        let mut buffers = self.buffers();
        let index = buffers.iter().position(|(other, _)| *other == name).unwrap_or_else(|| {
            buffers.push((name, Bytes::new()));
            buffers.len() - 1
        });
        work(&mut buffers[index].1)
    }
}

impl PayloadName {
    /// Returns the envelope of a record that refers to this payload.
    pub(super) fn to_reference(self) -> Bytes {
        [FILE_REFERENCE, self.to_string().as_bytes()].concat().into()
    }

    /// Returns the payload that a record's envelope refers to, if any.
    pub(super) fn from_reference(envelope: &[u8]) -> Option<Self> {
        Self::parse(str::from_utf8(envelope.strip_prefix(FILE_REFERENCE)?).ok()?)
    }

    fn parse(text: &str) -> Option<Self> {
        let (digest, rest) = text.split_once('-')?;
        let (serial, mismatches) = rest.split_once('-')?;
        let sha256 = hex::decode(digest).ok()?.try_into().ok()?;
        Some(Self { sha256, serial: serial.parse().ok()?, mismatches: mismatches.parse().ok()? })
    }
}

impl fmt::Display for PayloadName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", hex::encode(self.sha256), self.serial, self.mismatches)
    }
}
