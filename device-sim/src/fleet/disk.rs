//! The store of a fleet device. It writes the device library's record groups to one file per device, or to
//! memory.
//!
//! The library's `FileStore` holds two file descriptors and syncs every write. Ten thousand of those would
//! exhaust the descriptors that the sockets need, and would measure the simulator's disk instead of the
//! gateway. This store opens its file for each write and never syncs, which is enough to survive a kill of
//! the simulator.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{Bytes, BytesMut};
use mqe::device_end::DeviceRecord;
use mqe::{DeviceMessage, Uid};
use mqe_device::{DeviceStore, DownloadStore, Entry, StateError, StoreContent, decode_group, encode_group};
use tokio::task::{spawn_blocking, yield_now};

use super::client::PartialBody;
use super::content::abridge;
use super::payload::PayloadScan;
use super::shared::lock;

/// The log is compacted when it exceeds four times its length after the last compaction, plus this many
/// bytes.
const SLACK_BYTES: usize = 32 * 1024;
/// The number of bytes of a downloaded file that are read at a time.
const SCAN_BYTES: usize = 256 * 1024;

/// The storage that survives a device crash. The default is in memory.
#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    /// The log's file. Without one, the content is kept in `memory`.
    file: Option<PathBuf>,
    memory: Arc<Mutex<Memory>>,
    /// The downloads of a native device.
    downloads: DownloadStore,
}

/// The part of a [`Disk`] that does not survive a kill of the simulator.
#[derive(Debug, Default)]
pub(super) struct Memory {
    content: Vec<u8>,
    /// The incomplete download of an MQTT or HTTP device.
    pub(super) partial: Option<Box<PartialBody>>,
    /// The abridged form of each message that the device library is about to deliver as a file.
    pub(super) abridged: Vec<(Uid, DeviceMessage)>,
}

/// An open store, which lasts until the device crashes or is switched off.
pub(super) struct Store {
    pub(super) disk: Disk,
    content: StoreContent,
    length: usize,
    compacted_length: usize,
    /// The number of messages or put outcomes to store before failing with [`StateError::Failed`]. The
    /// failure comes at the worst moment: after a write, but before the gateway is notified of it.
    pub(super) fails_after: Option<u64>,
    pub(super) filter: Option<MessageFilter>,
}

/// Decides by envelope and payload whether a message may be stored. Otherwise the write never completes, so the
/// message is not confirmed and stays at the gateway.
pub(super) type MessageFilter = Box<dyn Fn(&Bytes, &Bytes) -> bool + Send + Sync>;

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("disk", &self.disk).finish_non_exhaustive()
    }
}

/// A store in memory keeps no log. Its content changes in whole writes, so it is enough to save it at the end.
impl Drop for Store {
    fn drop(&mut self) {
        if self.disk.file.is_none() {
            self.disk.memory().content = encoded(&self.content.snapshot()).to_vec();
        }
    }
}

impl Disk {
    /// Creates a disk that keeps its log in `file` and its downloads in the directory `downloads`, where given.
    pub(super) fn new(file: Option<PathBuf>, downloads: Option<PathBuf>) -> Self {
        let downloads = downloads.map(DownloadStore::in_directory).unwrap_or_default();
        Self { file, memory: Arc::default(), downloads }
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        lock(&self.memory)
    }

    pub(super) fn open(&self) -> Result<Store, StateError> {
        self.memory().abridged = Vec::new();
        let bytes = match &self.file {
            None => self.memory().content.clone(),
            Some(path) => match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                read => read.map_err(io_error("read", path))?,
            },
        };
        let (mut content, mut length) = (StoreContent::default(), 0);
        while let Some((entries, group)) = decode_group(&bytes[length..]) {
            entries.iter().for_each(|entry| content.apply(entry));
            length += group;
        }
        if let (true, Some(path)) = (length < bytes.len(), &self.file) {
            replace(path, &bytes[..length])?;
        }
        Ok(Store {
            disk: self.clone(),
            content,
            length,
            compacted_length: 0,
            fails_after: None,
            filter: None,
        })
    }
}

/// Verifies a downloaded file, and returns its message in abridged form.
async fn read_abridged(path: PathBuf, envelope: Bytes) -> Result<DeviceMessage, StateError> {
    let to_state_error = io_error("read", &path);
    let file = File::open(&path);
    let reading = spawn_blocking(move || {
        let mut body = PayloadScan::default();
        io::copy(&mut BufReader::with_capacity(SCAN_BYTES, file?), &mut body)?;
        let mut message = DeviceMessage::from_envelope(&envelope, Bytes::new()).map_err(io::Error::other)?;
        abridge(&mut message, &body);
        Ok(message)
    });
    reading.await.unwrap_or_else(|error| Err(error.into())).map_err(to_state_error)
}

fn replace(path: &Path, contents: &[u8]) -> Result<(), StateError> {
    let new = path.with_extension("new");
    fs::write(&new, contents).and_then(|()| fs::rename(&new, path)).map_err(io_error("write", path))
}

impl DeviceStore for Store {
    fn content(&self) -> &StoreContent {
        &self.content
    }

    fn download_store(&self) -> DownloadStore {
        self.disk.downloads.clone()
    }

    async fn write(&mut self, mut entries: Vec<Entry>) -> Result<(), StateError> {
        // Yield here and after the write, so that the device can crash before the write or before its result
        // is returned.
        yield_now().await;
        for entry in &mut entries {
            let Entry::Record(DeviceRecord::Noted { uid, envelope, payload }) = entry else { continue };
            if let Some(path) = self.disk.downloads.referenced_file(envelope) {
                let message = Box::pin(read_abridged(path, payload.clone())).await?;
                *envelope = message.envelope();
                *payload = message.payload.clone();
                self.disk.memory().abridged.push((*uid, message));
            }
            if self.filter.as_ref().is_some_and(|admits| !admits(envelope, payload)) {
                return std::future::pending().await;
            }
        }
        entries.iter().for_each(|entry| self.content.apply(entry));
        if let Some(path) = &self.disk.file {
            let (group, file) = (encoded(&entries), OpenOptions::new().create(true).append(true).open(path));
            file.and_then(|mut file| file.write_all(&group)).map_err(io_error("write", path))?;
            self.length += group.len();
            if self.length > 4 * self.compacted_length + SLACK_BYTES {
                let contents = encoded(&self.content.snapshot());
                replace(path, &contents)?;
                (self.length, self.compacted_length) = (contents.len(), contents.len());
            }
        }
        if let Some(remaining) = &mut self.fails_after {
            let is_counted = |entry: &&Entry| {
                matches!(entry, Entry::Record(DeviceRecord::Noted { .. } | DeviceRecord::PutDecided { .. }))
            };
            *remaining = remaining
                .checked_sub(entries.iter().filter(is_counted).count() as u64)
                .ok_or(StateError::Failed)?;
        }
        yield_now().await;
        Ok(())
    }
}

fn encoded(entries: &[Entry]) -> BytesMut {
    let mut group = BytesMut::new();
    encode_group(entries, &mut group);
    group
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StateError {
    move |error| StateError::Io { action, path: path.display().to_string(), error: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::super::content::read_device_label;
    use super::super::payload::{Label, MessageDirection, Stream};
    use super::*;

    #[tokio::test]
    async fn downloaded_file_is_stored_abridged() {
        let directory = tempfile::tempdir().unwrap();
        let stream = Stream { way: MessageDirection::Down, device: 1, queue: 1 };
        let label = Label { run: 1, stream, sequence: 1, made_us: 0 };
        let name = format!("{}-1-0", "00".repeat(32));
        fs::write(directory.path().join(&name), label.payload(SCAN_BYTES + 1)).unwrap();
        let record = DeviceRecord::Noted {
            uid: Uid::from_text(&format!("{}-1-1", "0".repeat(32))).unwrap(),
            envelope: [b"\xFF\xFFfile:", name.as_bytes()].concat().into(),
            payload: DeviceMessage::new("Q".parse().unwrap(), Bytes::new()).envelope(),
        };
        let disk = Disk::new(None, Some(directory.path().to_owned()));
        disk.open().unwrap().write(vec![Entry::Record(record)]).await.unwrap();
        let delivered = disk.memory().abridged[0].1.clone();
        assert_eq!(read_device_label(&delivered), Ok(label));
        assert_eq!(disk.open().unwrap().content().unused().next().unwrap().payload, label.payload(0));
    }
}
