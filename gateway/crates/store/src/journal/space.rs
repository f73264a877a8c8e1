//! Manages spare disk space: an emergency reserve, and old segments that are kept for reuse.
//!
//! The reserve is a preallocated file with no content. When the disk is full, it is shrunk in steps so that
//! the store can still be drained (store.md#a-full-or-failing-disk). New messages are then refused until the
//! reserve is restored and some additional space is free.
//!
//! An unneeded segment is kept as a spare, because overwriting its blocks is cheaper than allocating new
//! ones, and other processes cannot take that space.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::reader::{DIRECTORY, SegmentFile, Slot, segment_path};
use crate::StoreError;
use crate::files::{File, Files, map_io_error};

/// The size of each of the reserve's three parts (store.md#a-full-or-failing-disk). Parts of a whole segment
/// would cost an empty store 200 MB, and the writes that must continue on a full disk (starts, confirms,
/// commits, compaction) are small.
const RESERVE_PART_BYTES: u64 = 8 << 20;
const RESERVE_PARTS: u64 = 3;
/// The free space required in addition to a full reserve before new messages are accepted again, so that the
/// disk is not immediately full again.
const HEADROOM_PARTS: u64 = 1;
/// The maximum number of spare segments. One is enough, because it is reused before the next segment becomes
/// free.
const SPARES_MAX: usize = 1;

const RESERVE: &str = "journal/reserve";
const SPARE_PREFIX: &str = "spare-";

/// The disk reserve and the spare segments.
#[derive(Debug)]
pub(crate) struct ReservedSpace {
    files: Arc<dyn Files>,
    reserve: Option<Arc<dyn File>>,
    /// The current size of the reserve in bytes.
    reserve_bytes: u64,
    part_bytes: u64,
    low_on_space: bool,
    /// The paths and sizes of the spare segments.
    spares: Vec<(String, u64)>,
    next_spare: u32,
    /// The minimum size of the reserve. The last part is kept for the next startup and its checkpoint.
    reserve_bytes_min: u64,
    /// The lowest segment number that may be recycled. Readers from before a recovery may still hold earlier
    /// segments.
    recyclable_from: u32,
    pub(crate) recycled: u64,
}

/// A recycled segment file and its length.
#[derive(Debug)]
pub(crate) struct SpareSegment {
    pub(crate) file: Arc<dyn File>,
    pub(crate) bytes: u64,
}

impl ReservedSpace {
    pub(crate) fn files(&self) -> Arc<dyn Files> {
        Arc::clone(&self.files)
    }

    /// Finds the existing reserve file and spare segments. Nothing is allocated yet, because recovery may
    /// need the space.
    pub(crate) fn open(files: &Arc<dyn Files>, segment_bytes: u64) -> Result<Self, StoreError> {
        let names = files.list(DIRECTORY).map_err(map_io_error(files.as_ref(), "list", DIRECTORY))?;
        let mut space = Self {
            files: Arc::clone(files),
            reserve: files.open(RESERVE).map_err(map_io_error(files.as_ref(), "open", RESERVE))?,
            reserve_bytes: 0,
            part_bytes: RESERVE_PART_BYTES.min(segment_bytes),
            low_on_space: false,
            spares: Vec::new(),
            next_spare: 1,
            reserve_bytes_min: 0,
            recyclable_from: 0,
            recycled: 0,
        };
        if let Some(file) = &space.reserve {
            space.reserve_bytes = file.length().map_err(map_io_error(files.as_ref(), "read", RESERVE))?;
        }
        for name in names.iter().filter(|name| name.starts_with(SPARE_PREFIX)) {
            let path = format!("{DIRECTORY}/{name}");
            let number = name.trim_start_matches(SPARE_PREFIX).parse().unwrap_or(0);
            space.next_spare = space.next_spare.max(number + 1);
            let bytes = files.open(&path).ok().flatten().and_then(|file| file.length().ok()).unwrap_or(0);
            space.spares.push((path, bytes));
        }
        Ok(space)
    }

    /// Runs `work`. While it fails because the disk is full, releases spare space and retries, until none is
    /// left.
    pub(crate) fn retry_if_full<T>(
        &mut self,
        mut work: impl FnMut(&dyn Files) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match work(self.files.as_ref()) {
                Err(error) if is_full(&error) && self.release() => {}
                outcome => return outcome,
            }
        }
    }

    /// Excludes segments below `number` from recycling. After a recovery in a running process, readers and
    /// snapshots may still hold them.
    pub(crate) fn set_recyclable_from(&mut self, number: u32) {
        self.recyclable_from = number;
    }

    /// Protects the last part of the reserve for the next startup. Called once the current startup is
    /// complete.
    pub(crate) fn set_aside_startup_reserve(&mut self) {
        self.reserve_bytes_min = self.part_bytes;
    }

    /// Returns the part of the reserve that the running service may still use.
    pub(crate) fn usable_reserve(&self) -> u64 {
        self.reserve_bytes.saturating_sub(self.reserve_bytes_min)
    }

    /// Returns whether new messages must be refused for lack of space.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.low_on_space || self.files.is_over_quota()
    }

    /// Restores the reserve to its full size. The low-space state ends if there is also some headroom.
    pub(crate) fn refill(&mut self) {
        let full_size = self.part_bytes * RESERVE_PARTS;
        if !self.low_on_space && self.reserve_bytes >= full_size {
            return;
        }
        match self.grow(full_size, if self.low_on_space { self.part_bytes * HEADROOM_PARTS } else { 0 }) {
            Ok(()) => self.low_on_space = false,
            Err(error) if is_full(&error) => self.low_on_space = true,
            Err(error) => {
                // The disk is not full, so new messages can still be accepted.
                tracing::warn!(%error, path = self.files.display_path(RESERVE), "cannot create the disk reserve");
                self.low_on_space = false;
            }
        }
    }

    fn grow(&mut self, full_size: u64, headroom: u64) -> io::Result<()> {
        if self.reserve.is_none() {
            self.reserve = Some(self.files.create(RESERVE, 0)?);
        }
        let Some(file) = &self.reserve else { return Ok(()) };
        if self.reserve_bytes > full_size {
            // The store previously ran with larger segments, and left a larger reserve.
            file.set_length(full_size)?;
            self.reserve_bytes = full_size;
        }
        let outcome = file.reserve(full_size + headroom);
        let mut reached = file.length()?.min(full_size);
        if outcome.is_err() {
            // Leave some of the disk free, because another process that is starting also needs to write a
            // file.
            reached = reached.saturating_sub(self.part_bytes / 8).max(self.reserve_bytes.min(reached));
        }
        file.set_length(reached)?;
        self.reserve_bytes = reached;
        outcome
    }

    /// Enters the low-space state, and frees a spare segment or some of the reserve. Returns `false` if
    /// nothing could be freed.
    fn release(&mut self) -> bool {
        self.low_on_space = true;
        if let Some((path, _)) = self.spares.pop() {
            if let Err(error) = self.files.remove(&path) {
                tracing::warn!(%error, path = self.files.display_path(&path), "cannot remove an old segment");
            }
            return true;
        }
        let Some(file) = &self.reserve else { return false };
        if self.reserve_bytes <= self.reserve_bytes_min {
            return false;
        }
        // Release an eighth of a part at a time, so that some is left for later writes.
        let left =
            self.reserve_bytes.saturating_sub((self.part_bytes / 8).max(1)).max(self.reserve_bytes_min);
        if let Err(error) = file.set_length(left) {
            tracing::warn!(%error, path = self.files.display_path(RESERVE), "cannot release the disk reserve");
            return false;
        }
        self.reserve_bytes = left;
        true
    }

    /// Renames a spare to segment `number` and syncs the directory, after which its content may be
    /// overwritten. Returns `None` if there is no spare.
    pub(crate) fn take_spare(&mut self, number: u32) -> Result<Option<SpareSegment>, StoreError> {
        let Some((spare, bytes)) = self.spares.pop() else { return Ok(None) };
        let (files, path) = (self.files.as_ref(), segment_path(number));
        files.rename(&spare, &path).map_err(map_io_error(files, "rename", &spare))?;
        files.sync_directory(DIRECTORY).map_err(map_io_error(files, "sync", DIRECTORY))?;
        let file = files.open(&path).map_err(map_io_error(files, "open", &path))?;
        let file = file.ok_or_else(|| StoreError::Damaged {
            path: files.display_path(&path),
            offset: 0,
            what: "it disappeared immediately after it was renamed".to_owned(),
        })?;
        self.recycled += 1;
        Ok(Some(SpareSegment { file, bytes }))
    }

    /// Disposes of a segment that no checkpoint needs and that was removed from the segment table. It becomes
    /// a spare if it has no readers and a spare is needed. Otherwise it is deleted.
    pub(crate) fn retire(&mut self, number: u32, slot: Option<Arc<Slot>>, segment_bytes: u64) {
        let path = segment_path(number);
        let bytes = take_if_unshared(slot).and_then(|segment| segment.length().ok()).unwrap_or(0);
        let needs_spare =
            !self.low_on_space && self.spares.len() < SPARES_MAX && number >= self.recyclable_from;
        if needs_spare && bytes >= segment_bytes / 2 && bytes <= segment_bytes {
            let spare = format!("{DIRECTORY}/{SPARE_PREFIX}{}", self.next_spare);
            self.next_spare += 1;
            match self.files.rename(&path, &spare) {
                Ok(()) => return self.spares.push((spare, bytes)),
                Err(error) => tracing::warn!(%error, path = self.files.display_path(&path), "cannot be kept"),
            }
        }
        if let Err(error) = self.files.remove(&path) {
            tracing::warn!(%error, path = self.files.display_path(&path), "cannot remove an unused segment");
        }
    }

    /// Removes the spare segments. Called when the store is idle.
    pub(crate) fn drop_spares(&mut self) {
        for (path, _) in self.spares.drain(..) {
            if let Err(error) = self.files.remove(&path) {
                tracing::warn!(%error, path = self.files.display_path(&path), "cannot remove an old segment");
            }
        }
    }

    /// Returns the total size of the reserve and the spare segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.reserve_bytes + self.spares.iter().map(|s| s.1).sum::<u64>()
    }
}

#[cfg(test)]
impl ReservedSpace {
    pub(crate) fn exhaust(&mut self) {
        self.reserve_bytes_min = 0;
        while self.release() {}
    }
}

/// Returns the segment file if `slot` is the only reference to it.
fn take_if_unshared(slot: Option<Arc<Slot>>) -> Option<SegmentFile> {
    Arc::into_inner(slot?)?.into_inner().and_then(Arc::into_inner)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
