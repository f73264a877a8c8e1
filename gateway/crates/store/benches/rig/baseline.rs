//! The baseline for the benchmarks: a loop that only writes and calls fdatasync, on one of three kinds of
//! file.
//!
//! The kinds differ in the metadata that a sync must write: the length and block allocation for a growing
//! file, the initialized state of the blocks for a preallocated file, and none for an overwritten file.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::FallocateFlags;

/// The kind of file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Each write extends the file.
    Growing,
    /// Blocks are preallocated in steps, as in a new segment of the store.
    Preallocated,
    /// Every byte has been written before, as in a recycled segment.
    Overwritten,
}

impl Mode {
    pub(crate) const ALL: [Self; 3] = [Self::Growing, Self::Preallocated, Self::Overwritten];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Growing => "growing",
            Self::Preallocated => "preallocated",
            Self::Overwritten => "overwritten",
        }
    }
}

/// The length of the overwritten file. Writing wraps around at its end.
const WRITTEN_BYTES: u64 = 256 << 20;
/// The length above which a growing or preallocated file is truncated.
const LENGTH_MAX: u64 = 512 << 20;
/// The preallocation step, which is the same as the store's.
const STEP_BYTES: u64 = 4 << 20;

/// A baseline file and its next write offset.
#[derive(Debug)]
pub(crate) struct BaselineFile {
    file: File,
    mode: Mode,
    offset: u64,
    reserved: u64,
}

impl BaselineFile {
    pub(crate) fn create(path: &Path, mode: Mode) -> Self {
        let file = File::create(path).unwrap();
        if mode == Mode::Overwritten {
            let piece = vec![b'o'; 1 << 20];
            for at in (0..WRITTEN_BYTES).step_by(piece.len()) {
                file.write_all_at(&piece, at).unwrap();
            }
        }
        file.sync_all().unwrap();
        Self { file, mode, offset: 0, reserved: 0 }
    }

    /// Truncates the file if it has grown too long. Call this before each measurement, outside the timed
    /// part.
    pub(crate) fn reset_if_large(&mut self) {
        if self.mode != Mode::Overwritten && self.offset > LENGTH_MAX {
            self.file.set_len(0).unwrap();
            self.file.sync_all().unwrap();
            (self.offset, self.reserved) = (0, 0);
        }
    }

    /// Writes `bytes` and syncs the file.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        let length = bytes.len() as u64;
        match self.mode {
            Mode::Growing => {}
            Mode::Preallocated if self.offset + length > self.reserved => {
                let end = (self.offset + length).next_multiple_of(STEP_BYTES);
                let more = end - self.reserved;
                rustix::fs::fallocate(&self.file, FallocateFlags::empty(), self.reserved, more).unwrap();
                self.reserved = end;
            }
            Mode::Preallocated => {}
            Mode::Overwritten if self.offset + length > WRITTEN_BYTES => self.offset = 0,
            Mode::Overwritten => {}
        }
        self.file.write_all_at(bytes, self.offset).unwrap();
        self.file.sync_data().unwrap();
        self.offset += length;
    }
}
