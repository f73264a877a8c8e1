//! The lease holder's file layer: local files whose syncs also wait for the mirror.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;

use super::pending::append_only_error;
use super::{FileEntry, Lease, LeaseEndReason, is_mirrored};
use crate::files::{File, Files, Lock};

#[derive(Debug)]
pub(crate) struct MirroredFiles {
    local: Arc<dyn Files>,
    /// The directory's lock, which the node keeps while it changes roles.
    lock: Arc<dyn Lock>,
    lease: Arc<Lease>,
}

impl MirroredFiles {
    /// Wraps the local files, which must match the mirror's file list `entries`.
    pub(crate) fn new(
        local: Arc<dyn Files>,
        lock: Arc<dyn Lock>,
        lease: Arc<Lease>,
        entries: Vec<FileEntry>,
    ) -> Self {
        lease.with_pending(|pending| pending.register_existing(entries));
        Self { local, lock, lease }
    }

    fn wrap(&self, path: &str, local: Arc<dyn File>) -> Arc<dyn File> {
        let Some(id) = self.lease.with_pending(|pending| pending.file_id(path)) else { return local };
        let is_segment = path.ends_with(".seg");
        Arc::new(MirroredFile { local, id, is_segment, lease: Arc::clone(&self.lease) })
    }
}

impl From<LeaseEndReason> for io::Error {
    fn from(end: LeaseEndReason) -> Self {
        Self::other(end)
    }
}

impl Files for MirroredFiles {
    fn make_directory(&self, path: &str) -> io::Result<()> {
        self.local.make_directory(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.local.list(path)
    }

    fn create(&self, path: &str, reserve: u64) -> io::Result<Arc<dyn File>> {
        let file = self.lease.run_disk_operation(|| self.local.create(path, reserve))??;
        if is_mirrored(path) {
            self.lease.with_pending(|pending| pending.create(path));
        }
        Ok(self.wrap(path, file))
    }

    fn open(&self, path: &str) -> io::Result<Option<Arc<dyn File>>> {
        Ok(self.local.open(path)?.map(|file| self.wrap(path, file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.lease.run_disk_operation(|| self.local.rename(from, to))??;
        self.lease.with_pending(|pending| match (is_mirrored(from), is_mirrored(to)) {
            (true, true) => pending.rename(from, to),
            // A segment becomes a spare, or a spare a new segment. Its old content does not matter.
            (true, false) => pending.remove(from),
            (false, true) => drop(pending.create(to)),
            (false, false) => {}
        });
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.lease.run_disk_operation(|| self.local.remove(path))??;
        self.lease.with_pending(|pending| pending.remove(path));
        Ok(())
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        self.lease.run_disk_operation(|| self.local.sync_directory(path))??;
        Ok(self.lease.flush(None, &mut || {})?)
    }

    fn lock(&self, _path: &str) -> io::Result<Option<Box<dyn Lock>>> {
        Ok(Some(Box::new(SharedLock(Arc::clone(&self.lock)))))
    }

    fn display_path(&self, path: &str) -> String {
        self.local.display_path(path)
    }

    fn is_over_quota(&self) -> bool {
        self.lease.is_full()
    }

    fn is_mirrored(&self) -> bool {
        true
    }

    fn newest_format(&self) -> u32 {
        self.lease.store_format()
    }
}

#[derive(Debug)]
struct SharedLock(Arc<dyn Lock>);

impl Lock for SharedLock {
    fn is_in_place(&self) -> bool {
        self.0.is_in_place()
    }
}

#[derive(Debug)]
struct MirroredFile {
    local: Arc<dyn File>,
    id: u64,
    is_segment: bool,
    lease: Arc<Lease>,
}

impl File for MirroredFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.local.read_at(buffer, offset)
    }

    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        self.local.read_cached_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.lease.run_disk_operation(|| self.local.write_at(bytes, offset))??;
        let bytes = BytesMut::from(bytes);
        self.lease.with_pending(|pending| pending.append(self.id, offset, bytes))
    }

    fn sync(&self) -> io::Result<()> {
        let mut synced = None;
        let mut sync_locally = || {
            synced.get_or_insert_with(|| self.lease.run_disk_operation(|| self.local.sync()));
        };
        // Sync a segment concurrently with its step. Sync other files first, because a large body would delay
        // all other steps.
        if !self.is_segment {
            sync_locally();
        }
        self.lease.flush(Some(self.id), &mut sync_locally)?;
        sync_locally();
        synced.unwrap_or(Ok(Ok(())))?
    }

    fn length(&self) -> io::Result<u64> {
        self.local.length()
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        self.lease.run_disk_operation(|| self.local.reserve(length))?
    }

    /// Truncates the file. Only preallocated space can be removed, because mirrored files are append-only.
    fn set_length(&self, length: u64) -> io::Result<()> {
        if self.lease.with_pending(|pending| pending.file_length(self.id)) != Some(length) {
            return Err(append_only_error());
        }
        self.lease.run_disk_operation(|| self.local.set_length(length))?
    }
}
