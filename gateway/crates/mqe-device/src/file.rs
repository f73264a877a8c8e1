//! A device's store in a directory: an append-only file, `device.log`, and a lock file.
//!
//! The file starts with a header: `MQEDEV1\n` and the device's name, padded to 48 bytes. One *group* per
//! write follows, consisting of the body's length (u32), its CRC-32 and the body. A group is atomic. All
//! integers are big-endian. The body is a sequence of entries, each of which starts with its kind (u8):
//!
//! - 1: a [`DeviceRecord`];
//! - 2: the delivery count (u8), and a `Forgotten` record that carries the uid;
//! - 3: a `Forgotten` record that carries the uids that were used.
//!
//! Once the file has grown to several times its compacted size, a snapshot is written to a new file, which is
//! renamed over the old one.
//!
//! Long payloads have their own files in `downloads` and `outbox`, and their records hold a reference.

mod long_puts;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mqe::DeviceName;
use mqe::device_end::{DeviceRecord, Records};

use super::download_store::{DownloadStore, WriteOutcome};
use super::storage::{DeviceStore, Entry, StateError, StoreContent};

const MAGIC: &[u8; 8] = b"MQEDEV1\n";
const NAME_BYTES: usize = 48;
const HEADER_BYTES: usize = MAGIC.len() + NAME_BYTES;
const GROUP_HEADER_BYTES: usize = 8;
/// The minimum file size for compaction.
const COMPACT_BYTES_MIN: usize = 1024 * 1024;
/// The growth factor since the last compaction at which the file is compacted again.
const COMPACT_FACTOR: usize = 4;

/// A [`DeviceStore`] that keeps a device's state in a directory.
#[derive(Debug)]
pub struct FileStore {
    content: StoreContent,
    open: Arc<OpenFiles>,
    device: DeviceName,
    length: usize,
    compacted: usize,
    failed: bool,
    /// The entries of the latest write, if the disk had no space for them.
    unwritten: Option<Vec<Entry>>,
}

/// The open files. A blocking write keeps a reference, because it continues even if its future is dropped.
#[derive(Debug)]
struct OpenFiles {
    directory: PathBuf,
    file: File,
    /// The directory lock, held as long as any write may be in progress.
    _lock: Arc<File>,
}

impl FileStore {
    /// Opens or creates a device's store. Blocks briefly on disk I/O.
    pub fn open(directory: &Path, device: DeviceName) -> Result<Self, StateError> {
        fs::create_dir_all(directory).map_err(io_error("create", directory))?;
        let lock = Arc::new(lock(directory)?);
        let path = log_path(directory);
        // Remove any temporary file left by a crash during compaction. The old file is still complete.
        let _ = fs::remove_file(new_path(directory));
        if !path.exists() {
            let open = replace(directory, lock, device, &StoreContent::default())?;
            let length = HEADER_BYTES;
            let open = Arc::new(open);
            return Ok(Self {
                content: StoreContent::default(),
                open,
                device,
                length,
                compacted: length,
                failed: false,
                unwritten: None,
            });
        }
        let bytes = fs::read(&path).map_err(io_error("read", &path))?;
        let (mut content, length) = parse_log(&bytes, device, directory)?;
        long_puts::load(directory, &mut content)?;
        let file = OpenOptions::new().append(true).open(&path).map_err(io_error("open", &path))?;
        if length < bytes.len() {
            // Truncate a torn final write, which was never acknowledged.
            file.set_len(length as u64).map_err(io_error("cut", &path))?;
            file.sync_all().map_err(io_error("sync", &path))?;
        }
        let open = Arc::new(OpenFiles { directory: directory.to_owned(), file, _lock: lock });
        Ok(Self { content, open, device, length, compacted: length, failed: false, unwritten: None })
    }

    /// Returns the length of the file.
    pub fn length(&self) -> usize {
        self.length
    }

    async fn append(&mut self, entries: Vec<Entry>) -> Result<WriteOutcome, StateError> {
        let open = Arc::clone(&self.open);
        let decided = long_puts::decided_files(&open.directory, &self.content, &entries);
        let length = self.length;
        let (outcome, new_length) = blocking(move || {
            let mut group = BytesMut::new();
            encode_group(&long_puts::save(&open.directory, entries)?, &mut group);

            let path = log_path(&open.directory);
            match (&open.file).write_all(&group) {
                Err(error) if is_disk_full(&error) => {
                    open.file.set_len(length as u64).map_err(io_error("cut", &path))?;
                    return Ok((WriteOutcome::DiskFull(io_error("write", &path)(error)), length));
                }
                written => written.map_err(io_error("write", &path))?,
            }
            // A failed sync is final, because the operating system may have discarded the data.
            open.file.sync_data().map_err(io_error("sync", &path))?;

            for file in decided {
                // A file that remains is removed when the store is next opened.
                let _ = fs::remove_file(file);
            }
            Ok((WriteOutcome::Written, length + group.len()))
        })
        .await?;
        self.length = new_length;
        Ok(outcome)
    }

    async fn compact(&mut self) -> Result<(), StateError> {
        let (open, device, content) = (Arc::clone(&self.open), self.device, self.content.clone());
        let (open, length) = blocking(move || {
            let OpenFiles { directory, _lock: lock, .. } = &*open;
            let open = replace(directory, Arc::clone(lock), device, &content)?;
            let path = log_path(directory);
            let length = open.file.metadata().map_err(io_error("read", &path))?.len();
            Ok((open, length as usize))
        })
        .await?;
        self.open = Arc::new(open);
        (self.length, self.compacted) = (length, length);
        Ok(())
    }
}

impl DeviceStore for FileStore {
    fn content(&self) -> &StoreContent {
        &self.content
    }

    async fn write(&mut self, entries: Vec<Entry>) -> Result<(), StateError> {
        if self.failed {
            return Err(StateError::Failed);
        }
        // Treat the store as failed until the write succeeds, in case it fails or is cancelled.
        self.failed = true;
        self.unwritten = None;
        if let WriteOutcome::DiskFull(error) = self.append(entries.clone()).await? {
            self.unwritten = Some(entries);
            return Err(error);
        }
        entries.iter().for_each(|entry| self.content.apply(entry));
        if self.length >= COMPACT_BYTES_MIN && self.length >= COMPACT_FACTOR * self.compacted {
            self.compact().await?;
        }
        self.failed = false;
        Ok(())
    }

    fn take_unwritten(&mut self) -> Option<Vec<Entry>> {
        let entries = self.unwritten.take()?;
        self.failed = false;
        Some(entries)
    }

    fn download_store(&self) -> DownloadStore {
        let OpenFiles { directory, _lock: lock, .. } = &*self.open;
        DownloadStore::in_directory(directory.join("downloads")).with_lock(Arc::clone(lock))
    }
}

fn log_path(directory: &Path) -> PathBuf {
    directory.join("device.log")
}

fn new_path(directory: &Path) -> PathBuf {
    directory.join("device.log.new")
}

fn lock(directory: &Path) -> Result<File, StateError> {
    let path = directory.join("lock");
    let options = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = options.map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(StateError::InUse { directory: directory.display().to_string() })
        }
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path)(error)),
    }
}

/// Writes `content` to a new file, which atomically replaces any existing one.
fn replace(
    directory: &Path,
    lock: Arc<File>,
    device: DeviceName,
    content: &StoreContent,
) -> Result<OpenFiles, StateError> {
    let (new, path) = (new_path(directory), log_path(directory));
    let mut bytes = BytesMut::new();
    bytes.put_slice(MAGIC);
    bytes.put_slice(device.trimmed());
    bytes.put_bytes(b' ', NAME_BYTES - device.trimmed().len());
    if *content != StoreContent::default() {
        encode_group(&long_puts::save(directory, content.snapshot())?, &mut bytes);
    }
    let options = OpenOptions::new().create(true).truncate(false).append(true).open(&new);
    let mut file = options.map_err(io_error("create", &new))?;
    // Truncate any file left by a crash.
    file.set_len(0).map_err(io_error("cut", &new))?;
    file.write_all(&bytes).map_err(io_error("write", &new))?;
    file.sync_all().map_err(io_error("sync", &new))?;
    fs::rename(&new, &path).map_err(io_error("rename", &new))?;
    let synced = File::open(directory).and_then(|opened| opened.sync_all());
    synced.map_err(io_error("sync", directory))?;
    Ok(OpenFiles { directory: directory.to_owned(), file, _lock: lock })
}

/// Parses a log file. Returns its content, and its length without any torn final write.
fn parse_log(
    bytes: &[u8],
    device: DeviceName,
    directory: &Path,
) -> Result<(StoreContent, usize), StateError> {
    let damaged = |offset| StateError::Damaged { path: log_path(directory).display().to_string(), offset };
    // A file is renamed into place only when it is complete, so a short header means damage.
    let (header, _) = bytes.split_at_checked(HEADER_BYTES).ok_or(damaged(0))?;
    let name = header.strip_prefix(MAGIC).ok_or(damaged(0))?.trim_ascii_end();
    if name != device.trimmed() {
        return Err(StateError::OtherDevice {
            directory: directory.display().to_string(),
            found: String::from_utf8_lossy(name).into_owned(),
            wanted: device.to_string(),
        });
    }
    let mut content = StoreContent::default();
    let mut at = HEADER_BYTES;
    while let Some((entries, length)) = decode_group(&bytes[at..]) {
        entries.iter().for_each(|entry| content.apply(entry));
        at += length;
    }
    // Only the last write can be torn. A valid group after an invalid one means that durable data was lost.
    let following = group_length(&bytes[at..]).and_then(|length| bytes.get(at + length..));
    if following.is_some_and(|rest| decode_group(rest).is_some()) {
        return Err(damaged(at));
    }
    Ok((content, at))
}

/// Appends the entries of one write as a group with a length and checksum. Useful for a [`DeviceStore`] on
/// another medium.
pub fn encode_group(entries: &[Entry], out: &mut BytesMut) {
    let start = out.len();
    out.put_bytes(0, GROUP_HEADER_BYTES);
    for entry in entries {
        match entry {
            Entry::Record(record) => {
                out.put_u8(1);
                record.encode(out);
            }
            Entry::Deliveries(uid, deliveries) => {
                out.put_slice(&[2, *deliveries]);
                DeviceRecord::Forgotten(vec![*uid]).encode(out);
            }
            Entry::Used(uids) => {
                out.put_u8(3);
                DeviceRecord::Forgotten(uids.clone()).encode(out);
            }
        }
    }
    let body = start + GROUP_HEADER_BYTES;
    let (length, checksum) = ((out.len() - body) as u32, crc32fast::hash(&out[body..]));
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    out[start + 4..body].copy_from_slice(&checksum.to_be_bytes());
}

/// Returns a group's length according to its header, including the header itself.
fn group_length(bytes: &[u8]) -> Option<usize> {
    let length = u32::from_be_bytes(*bytes.first_chunk::<4>()?);
    (length > 0).then_some(GROUP_HEADER_BYTES + length as usize)
}

/// Decodes the group at the start of the bytes, and returns its entries and length. Returns `None` if it is
/// torn or missing.
pub fn decode_group(bytes: &[u8]) -> Option<(Vec<Entry>, usize)> {
    let length = group_length(bytes)?;
    let group = bytes.get(..length)?;
    let (header, mut body) = group.split_at(GROUP_HEADER_BYTES);
    if crc32fast::hash(body).to_be_bytes() != header[4..] {
        return None;
    }
    let mut entries = Vec::new();
    while let Some((kind, rest)) = body.split_first() {
        let (deliveries, rest) = match kind {
            2 => rest.split_first()?,
            _ => (&0, rest),
        };
        let mut records = Records::new(rest);
        let record = records.next()?;
        entries.push(match (kind, record) {
            (1, record) => Entry::Record(record),
            (2, DeviceRecord::Forgotten(uids)) => Entry::Deliveries(*uids.first()?, *deliveries),
            (3, DeviceRecord::Forgotten(uids)) => Entry::Used(uids),
            _ => return None,
        });
        body = &rest[records.valid_bytes()..];
    }
    Some((entries, length))
}

/// Makes a file durable, with its name and that of its directory, which may be new too.
pub(super) fn sync_new_file(file: &File, path: &Path) -> std::io::Result<()> {
    file.sync_all()?;
    let path = std::path::absolute(path)?;
    path.ancestors().skip(1).take(2).try_for_each(|directory| File::open(directory)?.sync_all())
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StateError> + Send + 'static,
) -> Result<T, StateError> {
    // The join fails only if the runtime shuts down or `work` panics.
    tokio::task::spawn_blocking(work).await.unwrap_or(Err(StateError::Failed))
}

pub(super) fn is_disk_full(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)
}

pub(super) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> StateError {
    let path = path.display().to_string();
    move |error| StateError::Io { action, path, error: error.to_string() }
}

#[cfg(test)]
mod tests;
