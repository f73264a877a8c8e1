//! The file layer's implementation for the local file system.

use std::fs::{self, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::{File, Files, Lock};

/// The number of attempts to take the lock. `tools::is_in_use` holds the lock briefly, which must not make
/// startup fail.
const LOCK_TRIES: u32 = 3;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(5);

/// The files under one directory.
#[derive(Debug)]
pub(crate) struct RealFiles {
    root: PathBuf,
}

impl RealFiles {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_owned() }
    }

    fn path(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.root.clone() } else { self.root.join(path) }
    }
}

impl Files for RealFiles {
    fn make_directory(&self, path: &str) -> io::Result<()> {
        let path = self.path(path);
        if path.is_dir() {
            return Ok(());
        }
        // Restrict access to the owner, because the directory holds messages and channel passwords.
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        match path.parent() {
            // Sync the parent, which holds the new directory's entry. An empty parent means the current
            // directory.
            Some(parent) if parent.as_os_str().is_empty() => fs::File::open(".")?.sync_all(),
            Some(parent) => fs::File::open(parent)?.sync_all(),
            None => Ok(()),
        }
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let names = fs::read_dir(self.path(path))?.map(|entry| entry.map(|e| e.file_name()));
        names.filter_map(|name| name.map(|n| n.into_string().ok()).transpose()).collect()
    }

    fn create(&self, path: &str, reserve: u64) -> io::Result<Arc<dyn File>> {
        // Restrict the file's mode too, because an existing directory may have wider permissions.
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(self.path(path))?;
        let file = RealFile::new(file);
        if reserve > 0
            && let Err(error) = file.reserve(reserve)
        {
            // A leftover empty file would make the next attempt fail.
            let _ = fs::remove_file(self.path(path));
            return Err(error);
        }
        Ok(Arc::new(file))
    }

    fn open(&self, path: &str) -> io::Result<Option<Arc<dyn File>>> {
        // Open for writing, because some systems do not sync through a read-only handle.
        match OpenOptions::new().read(true).write(true).open(self.path(path)) {
            Ok(file) => Ok(Some(Arc::new(RealFile::new(file)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.path(path))
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        fs::File::open(self.path(path))?.sync_all()
    }

    fn lock(&self, path: &str) -> io::Result<Option<Box<dyn Lock>>> {
        let path = self.path(path);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
        for tries_left in (0..LOCK_TRIES).rev() {
            match file.try_lock() {
                Ok(()) => return Ok(Some(Box::new(RealLock { file, path }))),
                Err(TryLockError::WouldBlock) if tries_left > 0 => std::thread::sleep(LOCK_RETRY_DELAY),
                Err(TryLockError::WouldBlock) => break,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(None)
    }

    fn display_path(&self, path: &str) -> String {
        self.path(path).display().to_string()
    }

    fn boot_id(&self) -> Option<u64> {
        let id = fs::read("/proc/sys/kernel/random/boot_id").ok()?;
        Some(twox_hash::XxHash64::oneshot(0, &id))
    }
}

#[derive(Debug)]
struct RealLock {
    file: fs::File,
    path: PathBuf,
}

impl Drop for RealLock {
    /// Unlocks explicitly. Closing is not enough, because a child process that another thread is spawning
    /// holds a copy of the descriptor until it calls `exec`.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

impl Lock for RealLock {
    fn is_in_place(&self) -> bool {
        // The inode number cannot be reused while the file is open.
        match (self.file.metadata(), fs::metadata(&self.path)) {
            (Ok(locked), Ok(current)) => (locked.dev(), locked.ino()) == (current.dev(), current.ino()),
            (_, Err(error)) => {
                !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
            }
            (Err(_), _) => true,
        }
    }
}

#[derive(Debug)]
pub(super) struct RealFile(pub(super) fs::File);

impl RealFile {
    /// Turns off access times. Even with `relatime`, each read after a write would update the inode.
    fn new(file: fs::File) -> Self {
        // This fails for another user's file, which is then only a little slower to read.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::NOATIME);
        Self(file)
    }
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buffer.len() {
            match self.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        rustix::io::preadv2(
            &self.0,
            &mut [io::IoSliceMut::new(buffer)],
            offset,
            rustix::io::ReadWriteFlags::NOWAIT,
        )
        .ok()
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn modified(&self) -> Option<std::time::SystemTime> {
        self.0.metadata().ok()?.modified().ok()
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        let present = self.length()?;
        let Some(more) = length.checked_sub(present).filter(|more| *more > 0) else { return Ok(()) };
        // The next `sync` makes the new length durable, because fdatasync includes the metadata that is
        // needed to read the data.
        let flags = rustix::fs::FallocateFlags::empty();
        match rustix::io::retry_on_intr(|| rustix::fs::fallocate(&self.0, flags, present, more)) {
            // The file system does not support preallocation, so only extend the file.
            Err(rustix::io::Errno::OPNOTSUPP) => self.0.set_len(length),
            outcome => Ok(outcome?),
        }
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }
}
