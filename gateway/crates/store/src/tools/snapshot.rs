//! Copies a consistent snapshot of a store into a new directory, or onto an earlier backup.
//!
//! No file in the earlier manifest is overwritten or removed before the new manifest is durable. After an
//! interruption the directory therefore holds the earlier backup, the new one, or no backup if this was the
//! first.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backup::BackupReport;
use super::manifest::{self, BackupFile, Manifest};
use super::segment::{self, Footer, read_file_footer};
use super::source::Source;
use super::stat::supported_version;
use super::{inventory, progress};
use crate::bodies::{self, BodyFileRef};
use crate::files::real::RealFiles;
use crate::files::{File, Files, map_io_error};
use crate::format::group::{GroupHeader, HEADER};
use crate::layout::JournalOffset;
use crate::{SnapshotTicket, StoreError};

/// The size of each copied chunk. While the store is running each chunk is also synced, so the store's own
/// syncs wait for at most this many bytes.
const CHUNK_BYTES: usize = 512 << 10;
/// The maximum pause after a chunk. While the store is running, the copy pauses for as long as the chunk's
/// sync took.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The files of a store at one point in time.
///
/// The creator must ensure that the body files match the checkpoint, and that they remain until the copy is
/// done. The snapshot itself keeps the segments open.
#[derive(Debug)]
pub struct Snapshot {
    /// The file system from which body files are read.
    pub(crate) files: Arc<dyn Files>,
    /// The version of the store's format.
    pub(crate) format: u32,
    /// The time of the snapshot, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The store's current or most recent start number.
    pub(crate) start: u32,
    /// The checkpoint's position.
    pub(crate) position: JournalOffset,
    pub(crate) checkpoint: Vec<u8>,
    pub(crate) segments: Vec<SegmentPart>,
    /// The body files that live messages refer to.
    pub(crate) bodies: Vec<BodyFileRef>,
    /// The name and content of each of the gateway's other state files that a backup includes.
    pub(crate) state_files: Vec<(&'static str, Vec<u8>)>,
    /// A guard that prevents a running store from removing or recycling any of the files.
    pub(crate) guard: Option<Box<dyn Debug + Send>>,
}

/// The part of a segment that a backup needs.
#[derive(Debug)]
pub(crate) struct SegmentPart {
    pub(crate) number: u32,
    pub(crate) file: Arc<dyn File>,
    /// The offset up to which all groups must verify.
    pub(crate) end: u64,
    /// How much of the file to copy.
    pub(crate) length: CopyLength,
}

/// How much of a segment is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyLength {
    /// Copy up to the end of the needed groups. Used for the segment that contains the checkpoint's position.
    ToEnd,
    /// Copy the whole file if it has a valid footer. Otherwise equivalent to [`CopyLength::ToEnd`].
    Sealed,
    /// Copy exactly this many bytes, regardless of their content.
    Bytes(u64),
}

impl SegmentPart {
    /// Creates the part for the segment that contains the checkpoint's position.
    pub(crate) fn current(number: u32, end: u64, file: Arc<dyn File>) -> Self {
        Self { number, file, end, length: CopyLength::ToEnd }
    }

    /// Creates the part for a segment before the checkpoint's position.
    pub(crate) fn sealed(number: u32, end: u64, file: Arc<dyn File>) -> Self {
        Self { number, file, end, length: CopyLength::Sealed }
    }
}

impl Snapshot {
    /// Creates a snapshot from the ticket of a running store, and blocks until the snapshot is durable.
    ///
    /// `directory` is the store's data directory, and `time_ms` is the current time in milliseconds
    /// since 1970.
    pub fn from_ticket(ticket: SnapshotTicket, directory: &Path, time_ms: u64) -> Result<Self, StoreError> {
        let parts = ticket.wait()?;
        let checkpoint = &parts.checkpoint;
        let ends: BTreeMap<u32, u32> = checkpoint.segments.iter().map(|s| (s.number, s.end)).collect();
        let to_part = |number: u32, file: &Arc<dyn File>| {
            let end = u64::from(*ends.get(&number)?);
            let is_current = number == checkpoint.position.segment;
            let make = if is_current { SegmentPart::current } else { SegmentPart::sealed };
            Some(make(number, end, Arc::clone(file)))
        };
        let segments = parts.segments.iter().filter_map(|s| to_part(s.number, &s.file)).collect::<Vec<_>>();
        if segments.len() != ends.len() {
            return Err(backup_error(
                directory.display().to_string(),
                "internal error: a segment of the checkpoint is not open",
            ));
        }
        let mut bodies: Vec<_> = parts.bodies.iter().map(|body| body.reference).collect();
        bodies.sort_unstable_by_key(|name| name.number);
        bodies.dedup();
        let source = Source::new(directory)?;
        Ok(Self {
            files: Arc::new(RealFiles::new(directory)),
            // The version is raised before any record needs it, so it covers those of the checkpoint.
            format: supported_version(&source, directory)?,
            time_ms,
            start: checkpoint.start,
            position: checkpoint.position,
            checkpoint: checkpoint.encode(),
            segments,
            bodies,
            state_files: read_state_files(&source)?,
            guard: Some(Box::new(parts)),
        })
    }

    /// Copies the snapshot into `to`, which must be missing, empty, or an earlier backup if `incremental` is
    /// set.
    ///
    /// Every copied group is verified. This call blocks, and throttles itself while the store is running.
    pub fn copy_to(&self, to: &Path, incremental: bool) -> Result<BackupReport, StoreError> {
        let inside = |data: &Path, to: &Path| {
            let data = std::fs::canonicalize(data).ok();
            // The last components of the target path may not exist yet.
            let existing = to.ancestors().find_map(|part| std::fs::canonicalize(part).ok());
            let existing = existing.or_else(|| std::env::current_dir().ok());
            data.zip(existing).is_some_and(|(data, existing)| existing.starts_with(data))
        };
        let refuse = |description: &str| backup_error(to.display().to_string(), description);
        if inside(Path::new(&self.files.display_path("")), to) {
            return Err(refuse("it is inside the data directory"));
        }
        let earlier = earlier_backup(to, incremental)?;
        let mut report = self.copy_into(&RealFiles::new(to), earlier.as_ref())?;
        report.to = to.display().to_string();
        Ok(report)
    }

    /// Copies the snapshot into any implementation of `Files`.
    pub(crate) fn copy_into(
        &self,
        to: &dyn Files,
        earlier_backup: Option<&Manifest>,
    ) -> Result<BackupReport, StoreError> {
        for directory in ["", segment::DIRECTORY, bodies::DIRECTORY] {
            to.make_directory(directory).map_err(map_io_error(to, "create", directory))?;
        }
        let is_throttled = self.guard.is_some();
        let mut writer = BackupWriter {
            to,
            earlier_backup,
            is_throttled,
            files: Vec::new(),
            report: BackupReport::default(),
        };
        for part in &self.segments {
            self.copy_segment(part, &mut writer)?;
        }
        for name in &self.bodies {
            self.copy_body(name, &mut writer)?;
        }
        let copied = self.state_files.iter().map(|(path, bytes)| (*path, bytes));
        for (path, bytes) in copied.chain([(super::survey::CHECKPOINT, &self.checkpoint)]) {
            let mut file = writer.begin_file(path)?;
            file.write(bytes)?;
            writer.finish_file(path, file)?;
        }
        for directory in [bodies::DIRECTORY, segment::DIRECTORY, ""] {
            to.sync_directory(directory).map_err(map_io_error(to, "sync", directory))?;
        }
        let manifest = Manifest {
            format: self.format,
            time_ms: self.time_ms,
            start: self.start,
            position: self.position,
            files: writer.files,
        };
        write_manifest(to, &manifest)?;
        let mut report = writer.report;
        report.removed = remove_unlisted(to, &manifest);
        report.time_ms = self.time_ms;
        report.start = self.start;
        report.position = self.position.to_string();
        Ok(report)
    }

    fn copy_segment(&self, part: &SegmentPart, writer: &mut BackupWriter<'_>) -> Result<(), StoreError> {
        let path = segment::segment_path(part.number);
        let display_path = self.files.display_path(&path);
        let io = |error: std::io::Error| StoreError::Io {
            action: "read",
            path: display_path.clone(),
            error: error.to_string(),
        };
        let length = match part.length {
            CopyLength::ToEnd => part.end,
            CopyLength::Bytes(bytes) => bytes,
            CopyLength::Sealed => match read_file_footer(part.number, part.file.as_ref(), &io)? {
                Footer::Valid(trailer, _) if u64::from(trailer.end) >= part.end => {
                    let length = part.file.length().map_err(io)?;
                    if writer.try_reuse_sealed(part.number, length, &trailer)? {
                        return Ok(());
                    }
                    length
                }
                Footer::Valid(..) | Footer::None | Footer::Broken => part.end,
            },
        };
        let mut file = writer.begin_file(&path)?;
        let mut reader = Reader { part, display_path: &display_path, offset: 0 };
        while reader.offset < part.end {
            reader.copy_group(&mut file)?;
        }
        while reader.offset < length {
            let wanted = (length - reader.offset).min(CHUNK_BYTES as u64) as usize;
            let bytes = reader.read_bytes(wanted)?;
            if bytes.len() < wanted {
                return Err(reader.corruption_error("the file is shorter than expected"));
            }
            file.write(&bytes)?;
        }
        writer.finish_file(&path, file)
    }

    fn copy_body(&self, name: &BodyFileRef, writer: &mut BackupWriter<'_>) -> Result<(), StoreError> {
        let path = bodies::body_file_path(name.number);
        if writer.try_reuse(&path, name.length, Some(name.checksum))? {
            return Ok(());
        }
        let files = self.files.as_ref();
        let damaged = |description: &str| StoreError::Damaged {
            path: files.display_path(&path),
            offset: 0,
            what: description.to_owned(),
        };
        let source = files.open(&path).map_err(map_io_error(files, "open", &path))?;
        let source = source.ok_or_else(|| damaged("a body file is missing"))?;
        let mut file = writer.begin_file(&path)?;
        let mut buffer = vec![0; CHUNK_BYTES];
        while file.length < name.length {
            let wanted = buffer.len().min(usize::try_from(name.length - file.length).unwrap_or(usize::MAX));
            let read = source.read_at(&mut buffer[..wanted], file.length);
            let read = read.map_err(map_io_error(files, "read", &path))?;
            if read == 0 {
                return Err(damaged("a body file has the wrong length"));
            }
            progress::add_read(read);
            file.write(&buffer[..read])?;
        }
        if file.checksum.clone().finalize() != name.checksum {
            return Err(damaged("a body file does not match its checksum"));
        }
        writer.finish_file(&path, file)
    }
}

/// Reads the gateway's other state files. Any error fails the backup, because it would be incomplete.
pub(super) fn read_state_files(source: &Source) -> Result<Vec<(&'static str, Vec<u8>)>, StoreError> {
    inventory::read_state_files(source).map(|(name, bytes)| Ok((name, bytes?))).collect()
}

fn backup_error(path: String, description: &str) -> StoreError {
    StoreError::Io { action: "make a backup in", path, error: description.to_owned() }
}

/// Returns the manifest of the earlier backup in `to`, if any. Fails if the target cannot be used.
fn earlier_backup(to: &Path, incremental: bool) -> Result<Option<Manifest>, StoreError> {
    let refuse = |description: &str| backup_error(to.display().to_string(), description);
    let earlier = Manifest::load(to)?;
    let empty = inventory::is_empty(to).map_err(|error| refuse(&error.to_string()))?;
    match (earlier, incremental) {
        (Some(earlier), true) => Ok(Some(earlier)),
        (Some(_), false) => {
            Err(refuse("a backup already exists; specify another directory, or --incremental to update it"))
        }
        (None, _) if empty => Ok(None),
        (None, true) => Err(refuse(
            "it is not empty and holds no finished backup; remove it, or specify another directory",
        )),
        (None, false) => Err(refuse("it is not empty")),
    }
}

pub(super) fn write_manifest(to: &dyn Files, manifest: &Manifest) -> Result<(), StoreError> {
    let new = manifest::NEW;
    if to.open(new).map_err(map_io_error(to, "open", new))?.is_some() {
        to.remove(new).map_err(map_io_error(to, "remove", new))?;
    }
    let file = to.create(new, 0).map_err(map_io_error(to, "create", new))?;
    file.write_at(manifest.encode().as_bytes(), 0).map_err(map_io_error(to, "write", new))?;
    file.sync().map_err(map_io_error(to, "sync", new))?;
    to.rename(new, manifest::NAME).map_err(map_io_error(to, "rename", new))?;
    to.sync_directory("").map_err(map_io_error(to, "sync", ""))
}

/// Removes the files that the manifest does not list. Errors are ignored, because leftovers are harmless and
/// the next backup removes them.
fn remove_unlisted(to: &dyn Files, manifest: &Manifest) -> u64 {
    let listed: HashSet<&str> = manifest.files.iter().map(|file| file.backup_path.as_str()).collect();
    let mut removed = 0;
    for directory in [segment::DIRECTORY, bodies::DIRECTORY, ""] {
        for name in to.list(directory).unwrap_or_default() {
            let path = if directory.is_empty() { name } else { format!("{directory}/{name}") };
            // At the top level, remove only files that a backup creates, because an operator may keep notes
            // there.
            let is_backup_file = !directory.is_empty() || inventory::is_backup_file_name(&path);
            if is_backup_file && !listed.contains(path.as_str()) && to.remove(&path).is_ok() {
                removed += 1;
            }
        }
    }
    removed
}

/// Reads a segment sequentially.
#[derive(Debug)]
struct Reader<'a> {
    part: &'a SegmentPart,
    display_path: &'a str,
    offset: u64,
}

impl Reader<'_> {
    fn corruption_error(&self, description: &str) -> StoreError {
        StoreError::Damaged {
            path: self.display_path.to_owned(),
            offset: self.offset,
            what: description.to_owned(),
        }
    }

    /// Reads the next `length` bytes, or fewer at the end of the file.
    fn read_bytes(&mut self, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        let read = self.part.file.read_at(&mut bytes, self.offset).map_err(|error| StoreError::Io {
            action: "read",
            path: self.display_path.to_owned(),
            error: error.to_string(),
        })?;
        bytes.truncate(read);
        progress::add_read(read);
        self.offset += read as u64;
        Ok(bytes)
    }

    /// Verifies and copies the next group.
    fn copy_group(&mut self, to: &mut TargetFile) -> Result<(), StoreError> {
        let begin = self.offset;
        let head = self.read_bytes(HEADER as usize)?;
        self.offset = begin;
        let header = GroupHeader::decode(&head).map(|decoded| decoded.0);
        let valid_header = header.filter(|header| {
            header.position.segment == self.part.number && u64::from(header.position.offset) == begin
        });
        let header =
            valid_header.ok_or_else(|| self.corruption_error("the header of a group does not verify"))?;
        let end = u64::from(header.end().offset);
        let length = self
            .part
            .file
            .length()
            .map_err(|_| self.corruption_error("cannot determine the file's length"))?;
        let payload_end = begin + HEADER + u64::from(header.payload_length);
        if payload_end > length {
            return Err(self.corruption_error("a group extends past the end of the file"));
        }
        let mut bytes = self.read_bytes((end.min(length) - begin) as usize)?;
        self.offset = begin;
        let payload = bytes.get(HEADER as usize..(payload_end - begin) as usize);
        if payload.is_none_or(|payload| crc32fast::hash(payload) != header.payload_checksum) {
            return Err(self.corruption_error("a group does not verify"));
        }
        // A file may end directly after the payload, without padding.
        bytes.resize((end - begin) as usize, 0);
        to.write(&bytes)?;
        self.offset = end;
        Ok(())
    }
}

/// A backup that is being written.
struct BackupWriter<'a> {
    to: &'a dyn Files,
    earlier_backup: Option<&'a Manifest>,
    /// Whether to throttle the copy because the store is running.
    is_throttled: bool,
    files: Vec<BackupFile>,
    report: BackupReport,
}

/// A backup file that is being written.
struct TargetFile {
    backup_path: String,
    display_path: String,
    file: Arc<dyn File>,
    length: u64,
    checksum: crc32fast::Hasher,
    is_throttled: bool,
    /// The number of bytes written since the last chunk boundary, which are not yet synced.
    pending: usize,
}

impl TargetFile {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let (chunk, more) = rest.split_at(rest.len().min(CHUNK_BYTES - self.pending));
            self.file.write_at(chunk, self.length).map_err(|error| self.io_error("write", &error))?;
            progress::add_written(chunk.len());
            self.length += chunk.len() as u64;
            self.checksum.update(chunk);
            self.pending += chunk.len();
            if self.pending == CHUNK_BYTES {
                self.finish_chunk()?;
            }
            rest = more;
        }
        Ok(())
    }

    /// Syncs and pauses if the copy is throttled. The store shares the disk, and must never wait for tens of
    /// megabytes of backup data.
    fn finish_chunk(&mut self) -> Result<(), StoreError> {
        self.pending = 0;
        if self.is_throttled {
            let began = Instant::now();
            self.file.sync().map_err(|error| self.io_error("sync", &error))?;
            std::thread::sleep(began.elapsed().min(PAUSE_MAX));
        }
        Ok(())
    }

    fn io_error(&self, action: &'static str, error: &std::io::Error) -> StoreError {
        StoreError::Io { action, path: self.display_path.clone(), error: error.to_string() }
    }
}

impl BackupWriter<'_> {
    /// Reuses a file of the earlier backup if it exists and its length and checksum match. The content is not
    /// read, because it was verified when written and a restore verifies it again.
    fn try_reuse(&mut self, path: &str, length: u64, checksum: Option<u32>) -> Result<bool, StoreError> {
        let Some(earlier) = self.earlier_backup.and_then(|earlier| earlier.find(path)) else {
            return Ok(false);
        };
        if earlier.length != length || checksum.is_some_and(|checksum| checksum != earlier.checksum) {
            return Ok(false);
        }
        let file = self.to.open(&earlier.backup_path).map_err(map_io_error(
            self.to,
            "open",
            &earlier.backup_path,
        ))?;
        let Some(file) = file else { return Ok(false) };
        if file.length().map_err(map_io_error(self.to, "read", &earlier.backup_path))? != length {
            return Ok(false);
        }
        self.report.files_kept += 1;
        self.report.bytes_kept += length;
        self.files.push(earlier.clone());
        Ok(true)
    }

    /// Reuses a sealed segment of the earlier backup if its trailer equals `trailer`. A trailer includes the
    /// checksum of the footer's entries, so it covers the offset and header of every record.
    fn try_reuse_sealed(
        &mut self,
        number: u32,
        length: u64,
        trailer: &crate::format::footer::Trailer,
    ) -> Result<bool, StoreError> {
        let path = segment::segment_path(number);
        let Some(earlier) = self.earlier_backup.and_then(|earlier| earlier.find(&path)) else {
            return Ok(false);
        };
        let backup_path = &earlier.backup_path;
        let file = self.to.open(backup_path).map_err(map_io_error(self.to, "open", backup_path))?;
        let Some(file) = file else { return Ok(false) };
        let display_path = self.to.display_path(backup_path);
        let io = |error: std::io::Error| StoreError::Io {
            action: "read",
            path: display_path.clone(),
            error: error.to_string(),
        };
        match read_file_footer(number, file.as_ref(), &io)? {
            Footer::Valid(existing, _) if existing == *trailer => self.try_reuse(&path, length, None),
            Footer::Valid(..) | Footer::None | Footer::Broken => Ok(false),
        }
    }

    /// Creates a file under a name that the earlier backup does not use.
    fn begin_file(&self, path: &str) -> Result<TargetFile, StoreError> {
        let to = self.to;
        let used = |name: &str| {
            self.earlier_backup.is_some_and(|e| e.files.iter().any(|file| file.backup_path == name))
        };
        let mut backup_path = path.to_owned();
        let mut number = 1;
        while used(&backup_path) {
            backup_path = format!("{path}-{number}");
            number += 1;
        }
        // Remove a leftover from an interrupted backup.
        if to.open(&backup_path).map_err(map_io_error(to, "open", &backup_path))?.is_some() {
            to.remove(&backup_path).map_err(map_io_error(to, "remove", &backup_path))?;
        }
        let file = to.create(&backup_path, 0).map_err(map_io_error(to, "create", &backup_path))?;
        Ok(TargetFile {
            display_path: to.display_path(&backup_path),
            backup_path,
            file,
            length: 0,
            checksum: crc32fast::Hasher::new(),
            is_throttled: self.is_throttled,
            pending: 0,
        })
    }

    fn finish_file(&mut self, path: &str, target: TargetFile) -> Result<(), StoreError> {
        let TargetFile { backup_path, file, length, checksum, .. } = target;
        file.sync().map_err(map_io_error(self.to, "sync", &backup_path))?;
        self.report.files_copied += 1;
        self.report.bytes_copied += length;
        self.files.push(BackupFile {
            path: path.to_owned(),
            backup_path,
            length,
            checksum: checksum.finalize(),
        });
        Ok(())
    }
}
