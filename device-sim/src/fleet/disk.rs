//! The store of a fleet device. It writes the device library's record groups to one file per device, or to
//! memory.
//!
//! The library's `FileStore` holds two file descriptors and syncs every write. Ten thousand of those would
//! exhaust the descriptors that the sockets need, and would measure the simulator's disk instead of the
//! gateway. This store opens its file for each write and never syncs, which is enough to survive a kill of
//! the simulator.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use mqe::device_end::DeviceRecord;
use mqe_device::{DeviceStore, Entry, StateError, StoreContent, decode_group, encode_group};
use tokio::task::yield_now;

use super::shared::lock;

/// The log is compacted when it exceeds four times its length after the last compaction, plus this many
/// bytes.
const SLACK_BYTES: usize = 32 * 1024;

/// The storage that survives a device crash.
#[derive(Debug, Clone)]
pub(super) enum Disk {
    Memory(Arc<Mutex<Vec<u8>>>),
    File(PathBuf),
}

/// An open store, which lasts until the device crashes or is switched off.
pub(super) struct Store {
    disk: Disk,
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
        if let Disk::Memory(bytes) = &self.disk {
            *lock(bytes) = encoded(&self.content.snapshot()).to_vec();
        }
    }
}

impl Disk {
    pub(super) fn open(&self) -> Result<Store, StateError> {
        let bytes = match self {
            Self::Memory(bytes) => lock(bytes).clone(),
            Self::File(path) => match fs::read(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
                read => read.map_err(io_error("read", path))?,
            },
        };
        let (mut content, mut length) = (StoreContent::default(), 0);
        while let Some((entries, group)) = decode_group(&bytes[length..]) {
            entries.iter().for_each(|entry| content.apply(entry));
            length += group;
        }
        if let (true, Self::File(path)) = (length < bytes.len(), self) {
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

fn replace(path: &Path, contents: &[u8]) -> Result<(), StateError> {
    let new = path.with_extension("new");
    fs::write(&new, contents).and_then(|()| fs::rename(&new, path)).map_err(io_error("write", path))
}

impl DeviceStore for Store {
    fn content(&self) -> &StoreContent {
        &self.content
    }

    async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        // Yield here and after the write, so that the device can crash before the write or before its result
        // is returned.
        yield_now().await;
        for entry in &entries {
            if let (Entry::Record(DeviceRecord::Noted { envelope, payload, .. }), Some(admits)) =
                (entry, &self.filter)
                && !admits(envelope, payload)
            {
                return std::future::pending().await;
            }
        }
        entries.iter().for_each(|entry| self.content.apply(entry));
        if let Disk::File(path) = &self.disk {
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
