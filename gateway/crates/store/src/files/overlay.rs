//! A copy-on-write view of a real directory. All changes stay in memory, so that a journal can recover
//! without writing to the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::real::RealFile;
use super::{File, Files, Lock};

#[derive(Debug)]
pub(crate) struct Overlay {
    root: PathBuf,
    /// The files that were opened, created or removed (`None`).
    files: Mutex<BTreeMap<String, Option<Arc<OverlayFile>>>>,
}

#[derive(Debug, Default)]
struct OverlayFile {
    real: Option<RealFile>,
    changes: Mutex<Changes>,
}

#[derive(Debug, Default)]
struct Changes {
    length: u64,
    /// The length of the underlying file that remains visible after truncation.
    real_length: u64,
    /// The offset and bytes of each write, oldest first.
    writes: Vec<(u64, Vec<u8>)>,
}

#[derive(Debug)]
struct SharedLock(Option<fs::File>);

impl Lock for SharedLock {
    fn is_in_place(&self) -> bool {
        true
    }
}

impl Drop for SharedLock {
    fn drop(&mut self) {
        let _ = self.0.as_ref().map(fs::File::unlock);
    }
}

impl Overlay {
    pub(crate) fn new(root: &Path) -> Self {
        Self { root: root.to_owned(), files: Mutex::default() }
    }

    fn find(&self, path: &str) -> io::Result<Option<Arc<OverlayFile>>> {
        let mut files = lock_mutex(&self.files);
        if let Some(known) = files.get(path) {
            return Ok(known.clone());
        }
        let Some(real) = ignore_not_found(fs::File::open(self.root.join(path)))? else { return Ok(None) };
        let length = real.metadata()?.len();
        let changes = Mutex::new(Changes { length, real_length: length, writes: Vec::new() });
        let file = Arc::new(OverlayFile { real: Some(RealFile(real)), changes });
        // Do not cache body files. They are only read, and could exhaust the file descriptors.
        if !path.starts_with(crate::bodies::DIRECTORY) {
            files.insert(path.to_owned(), Some(Arc::clone(&file)));
        }
        Ok(Some(file))
    }
}

impl Files for Overlay {
    fn make_directory(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let mut names = BTreeSet::new();
        for entry in ignore_not_found(fs::read_dir(self.root.join(path)))?.into_iter().flatten() {
            names.extend(entry?.file_name().into_string());
        }
        for (known, file) in &*lock_mutex(&self.files) {
            let (directory, name) = known.rsplit_once('/').unwrap_or(("", known));
            if directory == path && file.is_some() {
                names.insert(name.to_owned());
            } else if directory == path {
                names.remove(name);
            }
        }
        Ok(names.into_iter().collect())
    }

    fn create(&self, path: &str, reserve: u64) -> io::Result<Arc<dyn File>> {
        let file = Arc::<OverlayFile>::default();
        file.reserve(reserve)?;
        lock_mutex(&self.files).insert(path.to_owned(), Some(Arc::clone(&file)));
        Ok(file)
    }

    fn open(&self, path: &str) -> io::Result<Option<Arc<dyn File>>> {
        Ok(self.find(path)?.map(|file| file as Arc<dyn File>))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let file = self.find(from)?.ok_or(io::ErrorKind::NotFound)?;
        lock_mutex(&self.files).extend([(from.to_owned(), None), (to.to_owned(), Some(file))]);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        lock_mutex(&self.files).insert(path.to_owned(), None);
        Ok(())
    }

    fn sync_directory(&self, _path: &str) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &str) -> io::Result<Option<Box<dyn Lock>>> {
        let file = ignore_not_found(fs::File::open(self.root.join(path)))?;
        match file.as_ref().map_or(Ok(()), fs::File::try_lock_shared) {
            Ok(()) => Ok(Some(Box::new(SharedLock(file)))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn display_path(&self, path: &str) -> String {
        if path.is_empty() { self.root.clone() } else { self.root.join(path) }.display().to_string()
    }
}

impl File for OverlayFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let changes = lock_mutex(&self.changes);
        let up_to = |end: u64| end.saturating_sub(offset).min(buffer.len() as u64) as usize;
        let (length, real_length) = (up_to(changes.length), up_to(changes.real_length));
        buffer[..length].fill(0);
        if let Some(real) = &self.real {
            real.read_at(&mut buffer[..real_length], offset)?;
        }
        for (at, bytes) in &changes.writes {
            let (from, to) = (offset.max(*at), (offset + length as u64).min(at + bytes.len() as u64));
            if from < to {
                buffer[(from - offset) as usize..(to - offset) as usize]
                    .copy_from_slice(&bytes[(from - at) as usize..(to - at) as usize]);
            }
        }
        Ok(length)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.reserve(offset + bytes.len() as u64)?;
        lock_mutex(&self.changes).writes.push((offset, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(lock_mutex(&self.changes).length)
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        let mut changes = lock_mutex(&self.changes);
        changes.length = changes.length.max(length);
        Ok(())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let mut changes = lock_mutex(&self.changes);
        (changes.length, changes.real_length) = (length, changes.real_length.min(length));
        for (at, bytes) in &mut changes.writes {
            bytes.truncate(usize::try_from(length.saturating_sub(*at)).unwrap_or(usize::MAX));
        }
        Ok(())
    }
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn lock_mutex<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
