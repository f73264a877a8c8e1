//! Synchronizes a directory with a mirror's files. Bootstrap, following and takeover all use the same pass.

use std::collections::{HashMap, HashSet};
use std::hash::Hasher;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::SystemTime;

use twox_hash::XxHash64;

use super::{FileEntry, Mirror, MirrorError, ReplicaError, is_mirrored, marker};
use crate::files::{File, Files, map_io_error};
use crate::planted::{Bug, is_injected};
use crate::{StoreError, bodies};

/// The number of bytes fetched or hashed at a time.
const CHUNK_BYTES: u64 = 4 << 20;
/// The directories with mirrored files.
pub(super) const DIRECTORIES: [&str; 3] = [bodies::DIRECTORY, "journal", ""];

/// A progress callback. It receives the number of bytes left to fetch or verify, and can stop the pass.
pub(super) type Observer<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

/// Updates the local files, and remembers how much of each is verified. A new follower verifies all files.
#[derive(Debug)]
pub(super) struct Follower {
    files: Arc<dyn Files>,
    verified: HashMap<String, VerifiedPrefix>,
    /// The files that differ from the mirror's. The next pass empties them.
    differing: Vec<String>,
    /// Whether a write has failed for lack of space since the last call of [`Follower::can_free_space`].
    is_disk_full: bool,
    /// Whether a file was created after the directories were last synced.
    has_new_entries: bool,
}

/// The verified prefix of a local file.
#[derive(Debug, Default)]
struct VerifiedPrefix {
    id: u64,
    length: u64,
    checksum: u64,
    /// The hash state, used to extend the checksum when the file grows.
    hasher: XxHash64,
    modified: Option<SystemTime>,
}

/// The outcome of one synchronization with the mirror.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncOutcome {
    /// The directory matches the mirror's file list.
    Complete,
    /// This file was removed from the mirror during the pass.
    Missing(String),
    /// Some local files differ from the mirror's. The mirror may have changed its history during the pass, so
    /// the caller must check that again before the next pass discards them.
    Differs,
    Stopped,
}

impl Follower {
    pub(super) fn new(files: Arc<dyn Files>) -> Self {
        let (verified, differing) = (HashMap::new(), Vec::new());
        Self { files, verified, differing, is_disk_full: false, has_new_entries: true }
    }

    /// Runs passes until one is complete. The file list cannot change meanwhile, because the caller holds the
    /// lease, which `confirm_lease` proves.
    pub(super) fn catch_up(
        &mut self,
        mirror: &dyn Mirror,
        list: &[FileEntry],
        confirm_lease: &dyn Fn() -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        loop {
            match self.run_sync_pass(mirror, list, &mut |_| ControlFlow::Continue(()))? {
                SyncOutcome::Missing(path) => return Err(ReplicaError::Damaged { path }),
                SyncOutcome::Differs => confirm_lease()?,
                SyncOutcome::Complete | SyncOutcome::Stopped => return Ok(()),
            }
        }
    }

    /// Returns whether the last pass ran out of space while the directory holds files that `list` lacks.
    pub(super) fn can_free_space(&mut self, list: &[FileEntry]) -> Result<bool, StoreError> {
        Ok(std::mem::take(&mut self.is_disk_full) && !self.unlisted(list)?.is_empty())
    }

    /// Fetches missing and changed files, and removes unlisted ones.
    ///
    /// The checkpoint is replaced only after all files that it needs are fetched, and files are removed only
    /// after that. The directory therefore remains a valid store, which an operator can import if the
    /// database is lost.
    pub(super) fn run_sync_pass(
        &mut self,
        mirror: &dyn Mirror,
        list: &[FileEntry],
        observer: Observer<'_>,
    ) -> Result<SyncOutcome, ReplicaError> {
        if let Some(FileEntry { path, .. }) = list.iter().find(|entry| !is_mirrored(&entry.path)) {
            let problem = format!("the database holds the file {path:?}, which this version does not know");
            return Err(MirrorError::Unusable(problem).into());
        }
        let files = Arc::clone(&self.files);
        for directory in DIRECTORIES {
            files.make_directory(directory).map_err(map_io_error(files.as_ref(), "create", directory))?;
        }
        for path in std::mem::take(&mut self.differing) {
            tracing::warn!(
                path = files.display_path(&path),
                "a local file differs from the database; fetching it again"
            );
            let empty = |file: Option<Arc<dyn File>>| file.map_or(Ok(()), |file| file.set_length(0));
            files.open(&path).and_then(empty).map_err(map_io_error(files.as_ref(), "shorten", &path))?;
        }
        let mut outdated = Vec::new();
        for entry in list {
            if is_injected(Bug::LocalFilesTrusted) && matches!(files.open(&entry.path), Ok(Some(_))) {
                continue;
            }
            if self.verified_length(entry)? != Some(entry.length) {
                outdated.push(entry);
            }
        }
        outdated.sort_by_key(|entry| &entry.path);
        let (nested, top): (Vec<_>, Vec<_>) =
            outdated.into_iter().partition(|entry| entry.path.contains('/'));
        let remaining =
            |entry: &&FileEntry| entry.length - self.verified.get(&entry.path).map_or(0, |v| v.length);
        let mut lag: u64 = nested.iter().map(remaining).sum();
        let mut advance = |bytes: u64| {
            lag = lag.saturating_sub(bytes);
            observer(lag)
        };
        // Top-level files are replaced often, so fetch them before the slow transfer of segments and bodies.
        let (mut missing, mut replacements) = (None, Vec::new());
        for entry in top {
            match fetch_whole(mirror, entry)? {
                Some(content) => replacements.push((entry, content)),
                None => missing = Some(entry.path.clone()),
            }
        }
        for entry in &nested {
            match self.update(mirror, entry, &mut advance)? {
                SyncOutcome::Complete => {}
                SyncOutcome::Differs => self.differing.push(entry.path.clone()),
                SyncOutcome::Missing(path) => missing = Some(path),
                SyncOutcome::Stopped => return Ok(SyncOutcome::Stopped),
            }
        }
        if !self.differing.is_empty() {
            return Ok(SyncOutcome::Differs);
        }
        if let Some(path) = missing {
            return Ok(SyncOutcome::Missing(path));
        }
        self.sync_new_entries()?;
        for (entry, content) in replacements {
            self.replace(entry, &content)?;
        }
        self.sync_new_entries()?;
        self.remove_unlisted(list)?;
        Ok(SyncOutcome::Complete)
    }

    /// Returns the length of a file's verified prefix. Forgets the prefix if the file was modified externally
    /// or replaced in the mirror.
    fn verified_length(&mut self, entry: &FileEntry) -> Result<Option<u64>, StoreError> {
        let Some(prefix) = self.verified.get(&entry.path) else { return Ok(None) };
        let file =
            self.files.open(&entry.path).map_err(map_io_error(self.files.as_ref(), "open", &entry.path))?;
        let is_untouched = file.is_some_and(|file| {
            file.length().is_ok_and(|length| length == prefix.length) && file.modified() == prefix.modified
        });
        let is_prefix = prefix.length < entry.length || prefix.checksum == entry.checksum;
        if is_untouched && prefix.id == entry.id && is_prefix {
            return Ok(Some(prefix.length));
        }
        self.verified.remove(&entry.path);
        Ok(None)
    }

    /// Extends the local file to match `entry`.
    fn update(
        &mut self,
        mirror: &dyn Mirror,
        entry: &FileEntry,
        advance: Observer<'_>,
    ) -> Result<SyncOutcome, ReplicaError> {
        let (files, path) = (Arc::clone(&self.files), entry.path.as_str());
        let failure = |action| map_io_error(files.as_ref(), action, path);
        let file = match files.open(path).map_err(failure("open"))? {
            Some(file) => file,
            None => {
                self.has_new_entries = true;
                self.note_full_disk(files.create(path, 0)).map_err(failure("create"))?
            }
        };
        let mut prefix = self
            .verified
            .remove(path)
            .unwrap_or(VerifiedPrefix { id: entry.id, ..VerifiedPrefix::default() });
        let local_length = file.length().map_err(failure("read"))?.min(entry.length);
        while prefix.length < entry.length {
            let chunk = if prefix.length < local_length {
                read(file.as_ref(), prefix.length, local_length).map_err(failure("read"))?
            } else {
                let chunk = fetch(mirror, entry, prefix.length)?;
                // Give the space of a partial write back, so that the node can still write its small files.
                let written = file.write_at(&chunk, prefix.length);
                let written = written.inspect_err(|_| drop(file.set_length(prefix.length)));
                self.note_full_disk(written).map_err(failure("write"))?;
                chunk
            };
            if chunk.is_empty() {
                return Ok(SyncOutcome::Missing(entry.path.clone()));
            }
            prefix.hasher.write(&chunk);
            prefix.length += chunk.len() as u64;
            if advance(chunk.len() as u64).is_break() {
                return Ok(SyncOutcome::Stopped);
            }
        }
        if prefix.hasher.finish() != entry.checksum {
            let damaged = ReplicaError::Damaged { path: entry.path.clone() };
            return if local_length > 0 { Ok(SyncOutcome::Differs) } else { Err(damaged) };
        }
        // A former lease holder may have written more locally than the mirror received. The marker file has
        // shown that none of it was acknowledged.
        if file.length().map_err(failure("read"))? > entry.length {
            file.set_length(entry.length).map_err(failure("shorten"))?;
        }
        self.note_full_disk(file.sync()).map_err(failure("sync"))?;
        let prefix = VerifiedPrefix { checksum: entry.checksum, modified: file.modified(), ..prefix };
        self.verified.insert(entry.path.clone(), prefix);
        Ok(SyncOutcome::Complete)
    }

    fn replace(&mut self, entry: &FileEntry, content: &[u8]) -> Result<(), StoreError> {
        self.has_new_entries = true;
        let file = self.note_full_disk(marker::replace(self.files.as_ref(), &entry.path, content));
        let file = file.map_err(map_io_error(self.files.as_ref(), "write", &entry.path))?;
        let &FileEntry { id, length, checksum, .. } = entry;
        let prefix =
            VerifiedPrefix { id, length, checksum, modified: file.modified(), ..VerifiedPrefix::default() };
        self.verified.insert(entry.path.clone(), prefix);
        Ok(())
    }

    fn note_full_disk<T>(&mut self, outcome: io::Result<T>) -> io::Result<T> {
        outcome.inspect_err(|error| {
            self.is_disk_full |=
                matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        })
    }

    pub(super) fn remove_unlisted(&mut self, list: &[FileEntry]) -> Result<(), StoreError> {
        for path in self.unlisted(list)? {
            self.verified.remove(&path);
            self.files.remove(&path).map_err(map_io_error(self.files.as_ref(), "remove", &path))?;
        }
        Ok(())
    }

    fn unlisted(&self, list: &[FileEntry]) -> Result<Vec<String>, StoreError> {
        let listed: HashSet<&str> = list.iter().map(|entry| entry.path.as_str()).collect();
        let mut paths = mirrored_paths(self.files.as_ref())?;
        paths.retain(|path| !listed.contains(path.as_str()));
        Ok(paths)
    }

    fn sync_new_entries(&mut self) -> Result<(), StoreError> {
        let files = self.files.as_ref();
        for path in DIRECTORIES.iter().filter(|_| self.has_new_entries) {
            files.sync_directory(path).map_err(map_io_error(files, "sync", path))?;
        }
        self.has_new_entries = false;
        Ok(())
    }
}

/// Lists the local files that a mirror would hold.
pub(super) fn mirrored_paths(files: &dyn Files) -> Result<Vec<String>, StoreError> {
    let mut paths = Vec::new();
    for directory in DIRECTORIES {
        let names = files.list(directory).map_err(map_io_error(files, "list", directory))?;
        paths.extend(
            names.iter().map(|name| format!("{directory}/{name}").trim_start_matches('/').to_owned()),
        );
    }
    paths.retain(|path| is_mirrored(path));
    Ok(paths)
}

/// Reads the next chunk of a local file that is at least `end` bytes long.
pub(super) fn read(file: &dyn File, offset: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut chunk = vec![0; (end - offset).min(CHUNK_BYTES) as usize];
    if file.read_at(&mut chunk, offset)? < chunk.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(chunk)
}

fn fetch(mirror: &dyn Mirror, entry: &FileEntry, offset: u64) -> Result<Vec<u8>, MirrorError> {
    mirror.read(entry.id, offset, (entry.length - offset).min(CHUNK_BYTES))
}

/// Returns a file's verified content, or `None` if it has been removed.
fn fetch_whole(mirror: &dyn Mirror, entry: &FileEntry) -> Result<Option<Vec<u8>>, ReplicaError> {
    let mut content = Vec::new();
    while (content.len() as u64) < entry.length {
        let chunk = fetch(mirror, entry, content.len() as u64)?;
        if chunk.is_empty() {
            return Ok(None);
        }
        content.extend(chunk);
    }
    if XxHash64::oneshot(0, &content) != entry.checksum {
        return Err(ReplicaError::Damaged { path: entry.path.clone() });
    }
    Ok(Some(content))
}
