//! Tracks the changes that the mirror does not have yet, and splits them into steps.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hasher;
use std::io;

use bytes::BytesMut;
use twox_hash::XxHash64;

use super::{Change, FileEntry};

/// The lease holder's view of the mirrored files, with their unsent changes.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    ids: HashMap<String, u64>,
    files: HashMap<u64, TrackedFile>,
    last_id: u64,
    /// Creations, renames and removals. The next step carries all of them.
    changes: Vec<(u64, Change)>,
    /// The files that are being synced, whose data the next steps must send.
    syncing_files: BTreeSet<u64>,
    bytes: u64,
}

#[derive(Debug, Default)]
struct TrackedFile {
    length: u64,
    unsent: BytesMut,
    /// The running checksum of the bytes sent. Files from earlier epochs have none, because they are never
    /// appended to.
    hasher: Option<XxHash64>,
    /// The checksum before the last step that carried some of this file.
    previous_hasher: Option<XxHash64>,
}

impl PendingChanges {
    pub(super) fn new(epoch: u64) -> Self {
        Self { last_id: epoch << 32, ..Self::default() }
    }

    /// Registers the files of earlier epochs.
    pub(super) fn register_existing(&mut self, entries: Vec<FileEntry>) {
        for FileEntry { id, path, length, .. } in entries {
            self.ids.insert(path, id);
            self.files.insert(id, TrackedFile { length, ..TrackedFile::default() });
            self.bytes += length;
        }
    }

    pub(super) fn file_id(&self, path: &str) -> Option<u64> {
        self.ids.get(path).copied()
    }

    pub(super) fn file_length(&self, id: u64) -> Option<u64> {
        self.files.get(&id).map(|file| file.length)
    }

    /// Returns the total length of the files.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn create(&mut self, path: &str) -> u64 {
        self.remove(path);
        self.last_id += 1;
        let (id, hasher) = (self.last_id, XxHash64::default());
        self.changes.push((id, Change::Create { path: path.to_owned() }));
        self.ids.insert(path.to_owned(), id);
        self.files.insert(id, TrackedFile { hasher: Some(hasher), ..TrackedFile::default() });
        id
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) {
        let Some(id) = self.ids.remove(from) else { return };
        self.remove(to);
        self.ids.insert(to.to_owned(), id);
        self.changes.push((id, Change::Rename { path: to.to_owned() }));
    }

    pub(super) fn remove(&mut self, path: &str) {
        let Some(id) = self.ids.remove(path) else { return };
        self.bytes -= self.files.remove(&id).map_or(0, |file| file.length);
        self.syncing_files.remove(&id);
        self.changes.push((id, Change::Remove));
    }

    pub(super) fn append(&mut self, id: u64, offset: u64, bytes: BytesMut) -> io::Result<()> {
        let file = self.files.get_mut(&id).filter(|file| file.hasher.is_some() && file.length == offset);
        let file = file.ok_or_else(append_only_error)?;
        file.length += bytes.len() as u64;
        self.bytes += bytes.len() as u64;
        file.unsent.unsplit(bytes);
        Ok(())
    }

    /// Includes a file's unsent bytes in the next steps.
    pub(super) fn request_sync(&mut self, id: u64) {
        if self.files.get(&id).is_some_and(|file| !file.unsent.is_empty()) {
            self.syncing_files.insert(id);
        }
    }

    /// Returns whether a file that is being synced has data that the mirror has not confirmed.
    pub(super) fn is_sync_pending(&self, id: u64) -> bool {
        self.syncing_files.contains(&id)
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Takes the changes for the next step, with at most `capacity` bytes of content. Short writes are sent
    /// first, so that a large body cannot delay the journal.
    pub(super) fn next_step(&mut self, mut capacity: usize) -> Vec<(u64, Change)> {
        let mut changes = std::mem::take(&mut self.changes);
        let mut due = Vec::from_iter(self.syncing_files.iter().copied());
        due.sort_by_key(|id| self.files.get(id).map(|file| file.unsent.len()));
        for id in due {
            let Some(TrackedFile { length, unsent, hasher: Some(hasher), previous_hasher }) =
                self.files.get_mut(&id)
            else {
                continue;
            };
            let (offset, count) = (*length - unsent.len() as u64, unsent.len().min(capacity));
            if count > 0 {
                // Taking the whole buffer frees it; a split would keep it for as long as the file exists.
                let bytes =
                    if count == unsent.len() { std::mem::take(unsent) } else { unsent.split_to(count) };
                *previous_hasher = Some(hasher.clone());
                hasher.write(&bytes);
                capacity -= count;
                changes
                    .push((id, Change::Append { offset, bytes: bytes.freeze(), checksum: hasher.finish() }));
            }
        }
        changes
    }

    /// Takes back the content of the last step, which the mirror has not applied.
    pub(super) fn take_back(&mut self, changes: &[(u64, Change)]) {
        for (id, change) in changes {
            if let (Some(file), Change::Append { bytes, .. }) = (self.files.get_mut(id), change) {
                let later = std::mem::replace(&mut file.unsent, bytes[..].into());
                file.unsent.unsplit(later);
                file.hasher = file.previous_hasher.take();
            }
        }
    }

    /// Records that the last step is durable.
    pub(super) fn confirm(&mut self) {
        self.syncing_files.retain(|id| self.files.get(id).is_some_and(|file| !file.unsent.is_empty()));
    }
}

pub(super) fn append_only_error() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "a mirrored file can only be appended to")
}
