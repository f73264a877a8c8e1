//! A simulated disk with a page cache. A seed determines power losses, sync failures and out-of-space errors.
//!
//! Each unsynced sector may be kept, lost or torn, and each unsynced directory operation may be lost. A
//! failed sync marks pages clean that may not have reached the disk, and clean pages may be evicted at any
//! time. A countdown can crash the simulated host during any mutating operation.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::{File, Files, Lock};

const SECTOR: usize = 512;

/// A small xorshift generator. It is implemented here so that a seed always produces the same sequence.
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// Returns a random number below `bound`.
    pub(crate) fn below(&mut self, bound: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        ((self.0 >> 33) % u64::from(bound.max(1))) as u32
    }

    pub(crate) fn one_in(&mut self, n: u32) -> bool {
        self.below(n) == 0
    }
}

/// A durability guarantee that the disk silently violates, to verify that the crash test detects the
/// violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncFault {
    /// The entries of this directory are never synced.
    Directory(&'static str),
    /// Files whose names have this suffix are never synced.
    Files(&'static str),
    /// A sync never makes a new length durable.
    Lengths,
    /// A failed sync reports success.
    FailedSync,
}

/// A simulated host and its disk. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct SimFiles {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    random: Random,
    inodes: Vec<Inode>,
    directories: BTreeMap<String, Directory>,
    /// The number of mutating operations left before the simulated crash.
    crash_after: Option<u32>,
    crashed: bool,
    /// The remaining number of syncs that may fail.
    failing_syncs: u32,
    /// The free space in bytes, or `None` if unlimited.
    free_space: Option<u64>,
    locked: bool,
    /// The number of power losses so far.
    boots: u64,
    sync_fault: Option<SyncFault>,
    /// The mutating operations performed, oldest first.
    log: Vec<String>,
}

#[derive(Debug, Default, Clone)]
struct Inode {
    /// The path from the creation or the last rename.
    name: String,
    disk: Vec<u8>,
    cache: Vec<u8>,
    dirty: BTreeSet<usize>,
    /// Whether the cached length has not been synced to the disk.
    length_dirty: bool,
    /// The byte ranges written since the creation or the last rename, used to detect overwrites.
    written: Vec<(usize, usize)>,
}

#[derive(Debug, Default, Clone)]
struct Directory {
    disk: BTreeMap<String, usize>,
    cache: BTreeMap<String, usize>,
    pending: Vec<Change>,
}

#[derive(Debug, Clone)]
enum Change {
    Set(String, usize),
    Remove(String),
    Rename(String, String, usize),
}

impl Directory {
    fn apply_to_map(map: &mut BTreeMap<String, usize>, change: &Change) {
        match change {
            Change::Set(name, inode) => drop(map.insert(name.clone(), *inode)),
            Change::Remove(name) => drop(map.remove(name)),
            Change::Rename(from, to, inode) => {
                if map.get(from) == Some(inode) {
                    map.remove(from);
                }
                map.insert(to.clone(), *inode);
            }
        }
    }

    fn apply(&mut self, change: Change) {
        Self::apply_to_map(&mut self.cache, &change);
        self.pending.push(change);
    }

    fn persist(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            Self::apply_to_map(&mut self.disk, &change);
        }
    }
}

impl SimFiles {
    pub(crate) fn new(seed: u64) -> Self {
        let state = State {
            random: Random::new(seed),
            inodes: Vec::new(),
            directories: BTreeMap::new(),
            crash_after: None,
            crashed: false,
            failing_syncs: 0,
            free_space: None,
            locked: false,
            boots: 1,
            sync_fault: None,
            log: Vec::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Schedules a crash inside the operation that follows the next `operations` mutating operations.
    pub(crate) fn set_crash_after(&self, operations: Option<u32>) {
        self.lock().crash_after = operations;
    }

    /// Returns whether the scheduled crash has occurred.
    pub(crate) fn has_crashed(&self) -> bool {
        self.lock().crashed
    }

    /// Makes up to `count` randomly chosen syncs fail.
    pub(crate) fn set_failing_syncs(&self, count: u32) {
        self.lock().failing_syncs = count;
    }

    /// Sets the free space for creating and extending files. `None` is unlimited.
    pub(crate) fn set_free_space(&self, free: Option<u64>) {
        self.lock().free_space = free;
    }

    /// Sets the durability guarantee that the disk violates.
    pub(crate) fn set_sync_fault(&self, fault: Option<SyncFault>) {
        self.lock().sync_fault = fault;
    }

    /// Returns the operations performed since the last call.
    pub(crate) fn take_log(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().log)
    }

    /// Simulates killing the process, which preserves the page cache.
    pub(crate) fn kill(&self) {
        let mut state = self.lock();
        state.crashed = false;
        state.crash_after = None;
        state.locked = false;
    }

    /// Simulates a power loss, which preserves synced data and a random part of the unsynced data.
    pub(crate) fn power_loss(&self) {
        self.kill();
        let state = &mut *self.lock();
        state.boots += 1;
        for inode in &mut state.inodes {
            if inode.length_dirty && state.random.one_in(2) {
                let (disk, cache) = (inode.disk.len(), inode.cache.len());
                let torn = cache > disk && state.random.one_in(2);
                let length =
                    if torn { disk + state.random.below((cache - disk) as u32) as usize } else { cache };
                inode.disk.resize(length, 0);
            }
            for sector in std::mem::take(&mut inode.dirty) {
                match state.random.below(3) {
                    0 => inode.persist(sector, SECTOR),
                    1 => {}
                    _ if inode.is_updated_in_place() => {}
                    _ => inode.persist(sector, state.random.below(SECTOR as u32) as usize),
                }
            }
            inode.length_dirty = false;
            inode.cache.clone_from(&inode.disk);
        }
        for directory in state.directories.values_mut() {
            for change in std::mem::take(&mut directory.pending) {
                if state.random.one_in(2) {
                    Directory::apply_to_map(&mut directory.disk, &change);
                }
            }
            directory.cache.clone_from(&directory.disk);
        }
    }

    /// Allows written ranges to be overwritten, as a mirror follower does after truncating a file.
    pub(crate) fn clear_written_ranges(&self) {
        self.lock().inodes.iter_mut().for_each(|inode| inode.written.clear());
    }

    /// Evicts clean pages, so that reads return the data on the disk.
    pub(crate) fn evict(&self) {
        for inode in &mut self.lock().inodes {
            if inode.length_dirty {
                continue;
            }
            for sector in 0..inode.cache.len().div_ceil(SECTOR) {
                if !inode.dirty.contains(&sector) {
                    let range = sector * SECTOR..((sector + 1) * SECTOR).min(inode.cache.len());
                    // If a failed sync left the file shorter on disk, the missing part reads as zeros.
                    for at in range {
                        inode.cache[at] = inode.disk.get(at).copied().unwrap_or(0);
                    }
                }
            }
        }
    }

    /// Returns the content of a file as a reader would see it.
    pub(crate) fn content(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.lock();
        Some(state.inodes[state.find(path)?].cache.clone())
    }

    /// Flips the `mask` bits of one byte, on disk and in the cache.
    pub(crate) fn flip_bits(&self, path: &str, offset: usize, mask: u8) {
        let mut state = self.lock();
        let inode = state.find(path).unwrap();
        let inode = &mut state.inodes[inode];
        inode.cache[offset] ^= mask;
        if let Some(byte) = inode.disk.get_mut(offset) {
            *byte ^= mask;
        }
    }

    /// Replaces the content of a file, on disk and in the cache.
    pub(crate) fn set_content(&self, path: &str, content: Vec<u8>) {
        let mut state = self.lock();
        let inode = state.find(path).unwrap();
        state.inodes[inode].disk.clone_from(&content);
        state.inodes[inode].cache = content;
    }

    /// Truncates a file, on disk and in the cache.
    pub(crate) fn truncate(&self, path: &str, length: usize) {
        let mut state = self.lock();
        let inode = state.find(path).unwrap();
        state.inodes[inode].cache.truncate(length);
        state.inodes[inode].disk.truncate(length);
    }

    /// Returns an independent copy of the disk and the cache, with no faults configured.
    pub(crate) fn fork(&self, seed: u64) -> Self {
        let state = self.lock();
        let copy = State {
            random: Random::new(seed),
            inodes: state.inodes.clone(),
            directories: state.directories.clone(),
            crash_after: None,
            crashed: false,
            failing_syncs: 0,
            free_space: None,
            locked: false,
            boots: state.boots,
            sync_fault: None,
            log: Vec::new(),
        };
        Self { state: Arc::new(Mutex::new(copy)) }
    }

    /// Returns a new disk whose root holds a copy of `folder` and its subdirectories.
    pub(crate) fn copy_of(&self, folder: &str) -> Self {
        let copy = self.fork(0);
        let relative = |(path, directory): (String, Directory)| {
            Some((path.strip_prefix(folder)?.trim_start_matches('/').to_owned(), directory))
        };
        let directories = std::mem::take(&mut copy.lock().directories);
        copy.lock().directories = directories.into_iter().filter_map(relative).collect();
        copy
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn handle(&self, inode: usize) -> Arc<dyn File> {
        Arc::new(SimFile { files: self.clone(), inode })
    }
}

impl Inode {
    /// Returns whether this is the mirror's marker, the only file that relies on atomic sector writes.
    fn is_updated_in_place(&self) -> bool {
        self.name == crate::mirror::MARKER
    }

    fn persist(&mut self, sector: usize, bytes: usize) {
        let begin = sector * SECTOR;
        let end = (begin + bytes).min(self.cache.len());
        if begin >= end {
            return;
        }
        if self.disk.len() < end {
            self.disk.resize(end, 0);
        }
        self.disk[begin..end].copy_from_slice(&self.cache[begin..end]);
    }

    fn persist_all(&mut self) {
        self.disk.resize(self.cache.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            self.persist(sector, SECTOR);
        }
        self.length_dirty = false;
    }
}

fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

impl State {
    fn find(&self, path: &str) -> Option<usize> {
        let (directory, name) = split(path);
        self.directories.get(directory)?.cache.get(name).copied()
    }

    fn directory(&mut self, path: &str) -> &mut Directory {
        self.directories.get_mut(path).unwrap()
    }

    /// Counts and logs a mutating operation. Returns whether the crash occurs inside it.
    fn count_operation(&mut self, operation: &str, path: &str) -> io::Result<bool> {
        if self.crashed {
            return Err(io::Error::other("the simulated host has crashed"));
        }
        self.log.push(format!("{operation} {path}"));
        match &mut self.crash_after {
            Some(0) => {
                self.crashed = true;
                Ok(true)
            }
            Some(left) => {
                *left -= 1;
                Ok(false)
            }
            None => Ok(false),
        }
    }

    /// Like [`State::count_operation`], for an atomic operation.
    fn count_atomic_operation(&mut self, operation: &str, path: &str) -> io::Result<()> {
        let before = !self.crashed && self.random.one_in(2);
        match self.count_operation(operation, path)? {
            // The crash precedes or follows the operation at random. In the second case, the next operation
            // reports it.
            true if before => Err(io::Error::other("the simulated host has crashed")),
            _ => Ok(()),
        }
    }

    fn failed_sync_result(&self) -> io::Result<()> {
        match self.sync_fault {
            Some(SyncFault::FailedSync) => Ok(()),
            _ => Err(io::Error::other("the sync failed")),
        }
    }

    fn should_fail_sync(&mut self) -> bool {
        let fails = self.failing_syncs > 0 && self.random.one_in(8);
        if fails {
            self.failing_syncs -= 1;
        }
        fails
    }
}

impl Files for SimFiles {
    fn make_directory(&self, path: &str) -> io::Result<()> {
        self.lock().directories.entry(path.to_owned()).or_default();
        Ok(())
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let state = self.lock();
        let directory = state.directories.get(path).ok_or(io::ErrorKind::NotFound)?;
        let is_child = |(parent, _): &(&str, &str)| *parent == path && !path.is_empty();
        let children = state.directories.keys().map(|child| split(child)).filter(is_child);
        Ok(directory.cache.keys().cloned().chain(children.map(|(_, name)| name.to_owned())).collect())
    }

    fn create(&self, path: &str, reserve: u64) -> io::Result<Arc<dyn File>> {
        let mut state = self.lock();
        if state.find(path).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if let Some(free) = state.free_space {
            let left = free.checked_sub(reserve.max(1)).ok_or(io::ErrorKind::StorageFull)?;
            state.free_space = Some(left);
        }
        state.count_atomic_operation("create", path)?;
        let inode = state.inodes.len();
        let cache = vec![0; reserve as usize];
        state.inodes.push(Inode { name: path.to_owned(), cache, length_dirty: true, ..Inode::default() });
        let (directory, name) = split(path);
        state.directory(directory).apply(Change::Set(name.to_owned(), inode));
        Ok(self.handle(inode))
    }

    fn open(&self, path: &str) -> io::Result<Option<Arc<dyn File>>> {
        let inode = self.lock().find(path);
        Ok(inode.map(|inode| self.handle(inode)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.count_atomic_operation("rename", to)?;
        let inode = state.find(from).ok_or(io::ErrorKind::NotFound)?;
        let (directory, from) = split(from);
        let (target, name) = split(to);
        if target == directory {
            state.directory(directory).apply(Change::Rename(from.to_owned(), name.to_owned(), inode));
        } else {
            // A move between directories is atomic, which is simulated by making it durable at once.
            state.directory(directory).apply(Change::Remove(from.to_owned()));
            state.directory(target).apply(Change::Set(name.to_owned(), inode));
            [directory, target].into_iter().for_each(|path| state.directory(path).persist());
        }
        state.inodes[inode].written.clear();
        to.clone_into(&mut state.inodes[inode].name);
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.count_atomic_operation("remove", path)?;
        let inode = state.find(path).ok_or(io::ErrorKind::NotFound)?;
        let bytes = state.inodes[inode].cache.len() as u64;
        state.free_space = state.free_space.map(|free| free + bytes);
        let (directory, name) = split(path);
        state.directory(directory).apply(Change::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_directory(&self, path: &str) -> io::Result<()> {
        let mut state = self.lock();
        state.count_atomic_operation("sync directory", path)?;
        if state.should_fail_sync() {
            return state.failed_sync_result();
        }
        if state
            .sync_fault
            .is_some_and(|fault| matches!(fault, SyncFault::Directory(unsynced) if unsynced == path))
        {
            return Ok(());
        }
        state.directory(path).persist();
        Ok(())
    }

    fn lock(&self, _path: &str) -> io::Result<Option<Box<dyn Lock>>> {
        let mut state = self.lock();
        if std::mem::replace(&mut state.locked, true) {
            return Ok(None);
        }
        Ok(Some(Box::new(SimLock { files: self.clone() })))
    }

    fn display_path(&self, path: &str) -> String {
        path.to_owned()
    }

    fn boot_id(&self) -> Option<u64> {
        Some(self.lock().boots)
    }
}

#[derive(Debug)]
struct SimLock {
    files: SimFiles,
}

impl Lock for SimLock {
    fn is_in_place(&self) -> bool {
        true
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.files.lock().locked = false;
    }
}

#[derive(Debug)]
struct SimFile {
    files: SimFiles,
    inode: usize,
}

impl File for SimFile {
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> Option<usize> {
        self.read_at(buffer, offset).ok()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let state = self.files.lock();
        let content = state.inodes[self.inode].cache.get(offset as usize..).unwrap_or_default();
        let count = content.len().min(buffer.len());
        buffer[..count].copy_from_slice(&content[..count]);
        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let state = &mut *self.files.lock();
        let name = state.inodes[self.inode].name.clone();
        let crashes = state.count_operation("write", &name)?;
        let count = if crashes { state.random.below(bytes.len() as u32 + 1) as usize } else { bytes.len() };
        let inode = &mut state.inodes[self.inode];
        let count = if inode.is_updated_in_place() { count - count % SECTOR } else { count };
        let begin = offset as usize;
        if count > 0 {
            if inode.cache.len() < begin + count {
                inode.cache.resize(begin + count, 0);
                inode.length_dirty = true;
            }
            let overlaps = inode.written.iter().any(|(from, to)| *from < begin + count && begin < *to);
            assert!(
                !overlaps || inode.is_updated_in_place(),
                "{name} is written again at {begin} (store.md#records-units-and-groups)"
            );
            inode.written.push((begin, begin + count));
            inode.cache[begin..begin + count].copy_from_slice(&bytes[..count]);
            inode.dirty.extend(begin / SECTOR..=(begin + count - 1) / SECTOR);
        }
        if crashes { Err(io::Error::other("the simulated host has crashed")) } else { Ok(()) }
    }

    fn sync(&self) -> io::Result<()> {
        let state = &mut *self.files.lock();
        let name = state.inodes[self.inode].name.clone();
        state.count_atomic_operation("sync", &name)?;
        let fails = state.should_fail_sync();
        let inode = &mut state.inodes[self.inode];
        if fails {
            // A random part of the data reaches the disk, but all of it is marked clean.
            for sector in std::mem::take(&mut inode.dirty) {
                if state.random.one_in(2) {
                    inode.persist(sector, SECTOR);
                }
            }
            if std::mem::take(&mut inode.length_dirty) && state.random.one_in(2) {
                inode.disk.resize(inode.cache.len(), 0);
            }
            return state.failed_sync_result();
        }
        if state
            .sync_fault
            .is_some_and(|fault| matches!(fault, SyncFault::Files(end) if inode.name.ends_with(end)))
        {
            return Ok(());
        }
        let length = inode.disk.len();
        inode.persist_all();
        if state.sync_fault == Some(SyncFault::Lengths) && inode.disk.len() > length {
            inode.disk.truncate(length);
            inode.length_dirty = true;
        }
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.files.lock().inodes[self.inode].cache.len() as u64)
    }

    fn reserve(&self, length: u64) -> io::Result<()> {
        let state = &mut *self.files.lock();
        let name = state.inodes[self.inode].name.clone();
        let present = state.inodes[self.inode].cache.len();
        let more = (length as usize).saturating_sub(present);
        if more == 0 {
            return Ok(());
        }
        state.count_atomic_operation("reserve", &name)?;
        let left = state.free_space.map(|free| free.checked_sub(more as u64));
        let allocated = if left == Some(None) { state.random.below(more as u32) as usize } else { more };
        let inode = &mut state.inodes[self.inode];
        inode.cache.resize(present + allocated, 0);
        inode.length_dirty = true;
        match left {
            Some(None) => Err(io::ErrorKind::StorageFull.into()),
            Some(left) => {
                state.free_space = left;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let mut state = self.files.lock();
        let name = state.inodes[self.inode].name.clone();
        state.count_atomic_operation("shorten", &name)?;
        let state = &mut *state;
        let inode = &mut state.inodes[self.inode];
        let freed = inode.cache.len().saturating_sub(length as usize);
        state.free_space = state.free_space.map(|free| free + freed as u64);
        inode.cache.resize(length as usize, 0);
        if length == 0 {
            inode.written.clear();
        }
        inode.dirty.retain(|sector| sector * SECTOR < length as usize);
        inode.length_dirty = true;
        Ok(())
    }
}
