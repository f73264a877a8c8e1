//! Keeps the received part of a long message in a temporary file, so that it needs memory only once it is complete.
//!
//! The file has no name and is never synced, because nothing in it has been acknowledged.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use mq_wire::ReassemblyBuffer;

use crate::net::{DESCRIPTORS, DescriptorPermit};
use crate::system;

/// The length above which a message is received into a file.
pub(crate) const SPOOLED_BYTES_MIN: usize = 1 << 20;
/// The number of bytes that are collected for one write.
const WRITE_BYTES_MIN: usize = 64 << 10;
/// The disk space that is left to the store, in addition to that for storing the message.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// The directory for the files.
#[derive(Debug)]
pub(super) struct Spool {
    directory: PathBuf,
    bytes: AtomicU64,
    /// Whether a message has had to stay in memory since this was last checked.
    has_overflowed: AtomicBool,
}

/// The file of one message. Its buffer owns it.
#[derive(Debug)]
struct SpoolFile {
    spool: Arc<Spool>,
    file: OnceLock<(File, DescriptorPermit)>,
    length: AtomicU64,
    has_failed: AtomicBool,
}

impl Spool {
    pub(super) fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { directory, bytes: AtomicU64::new(0), has_overflowed: AtomicBool::new(false) })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub(super) fn take_overflow(&self) -> bool {
        self.has_overflowed.swap(false, Relaxed)
    }

    /// Moves a buffer's bytes to its file. Returns `false` if the rest of the message must be received in memory.
    pub(super) async fn drain(self: &Arc<Self>, buffer: &mut ReassemblyBuffer) -> bool {
        let file = buffer.storage(|| SpoolFile::new(self));
        if file.has_failed.load(Relaxed) {
            return false;
        }
        if buffer.len() - buffer.moved_bytes() < WRITE_BYTES_MIN {
            return true;
        }

        let bytes = buffer.copy_unmoved();
        let expected = buffer.expected() as u64;
        let writer = Arc::clone(&file);
        if let Err(error) = run_blocking(move || writer.append(&bytes, expected)).await {
            tracing::info!(%error, "cannot write a long upload to disk; receiving it in memory");
            file.has_failed.store(true, Relaxed);
            self.has_overflowed.store(true, Relaxed);
            return false;
        }
        buffer.mark_moved();
        true
    }

    /// Returns the moved bytes to a buffer, and deletes its file.
    pub(super) async fn load(self: &Arc<Self>, buffer: &mut ReassemblyBuffer) -> io::Result<()> {
        let mut owned = std::mem::take(buffer);
        let file = owned.storage(|| SpoolFile::new(self));
        let load = move || {
            let (file, _) = file.file.get().ok_or(io::ErrorKind::NotFound)?;
            owned.restore(|moved| file.read_exact_at(moved, 0))?;
            Ok(owned)
        };
        *buffer = run_blocking(load).await?;
        Ok(())
    }
}

impl SpoolFile {
    fn new(spool: &Arc<Spool>) -> Self {
        Self {
            spool: Arc::clone(spool),
            file: OnceLock::new(),
            length: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        }
    }

    fn append(&self, bytes: &[u8], expected: u64) -> io::Result<()> {
        let file = self.open()?;
        let disk = rustix::fs::fstatvfs(file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < FREE_BYTES_MIN + expected {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(bytes, self.length.load(Relaxed))?;
        self.length.fetch_add(bytes.len() as u64, Relaxed);
        self.spool.bytes.fetch_add(bytes.len() as u64, Relaxed);
        Ok(())
    }

    fn open(&self) -> io::Result<&File> {
        if let Some((file, _)) = self.file.get() {
            return Ok(file);
        }
        let permit = DESCRIPTORS.take_spare().ok_or(rustix::io::Errno::MFILE)?;
        let file = tempfile::tempfile_in(&self.spool.directory)?;
        Ok(&self.file.get_or_init(|| (file, permit)).0)
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        self.spool.bytes.fetch_sub(self.length.load(Relaxed), Relaxed);
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    system::blocking(work).await?
}
