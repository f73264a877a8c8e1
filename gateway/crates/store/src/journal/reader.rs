//! Reads messages outside the core: from a batch while it is cached, and otherwise from the segment file.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;

use crate::batch::Batch;
use crate::files::{File, Files};
use crate::format::record;
use crate::{BodyFile, Id, Location, ReadRecord, Record, StoreError};

/// The size of the first read of a record, which is enough for most records.
const FIRST_READ_BYTES: usize = 8192;
/// The size of the first read from the page cache. It is smaller, because a second read is cheap and every
/// byte must be copied.
const FIRST_CACHED_BYTES: usize = 2048;
/// The maximum record size for a non-blocking read. Copying and verifying a larger record takes too long.
const CACHED_BYTES_MAX: usize = 64 << 10;

/// An open segment file. It stays readable after the file is removed.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) number: u32,
    pub(crate) path: String,
    display_path: String,
    pub(crate) file: Arc<dyn File>,
}

impl SegmentFile {
    pub(crate) fn new(files: &dyn Files, number: u32, file: Arc<dyn File>) -> Self {
        let path = segment_path(number);
        Self { number, display_path: files.display_path(&path), path, file }
    }

    /// Reads up to `length` bytes at `offset`.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, StoreError> {
        let mut bytes = vec![0; length];
        let read = self.file.read_at(&mut bytes, offset).map_err(|error| self.io_error("read", &error))?;
        bytes.truncate(read);
        Ok(bytes)
    }

    pub(crate) fn length(&self) -> Result<u64, StoreError> {
        self.file.length().map_err(|error| self.io_error("read", &error))
    }

    /// Reads and verifies the record at `offset`.
    pub(crate) fn record(&self, offset: u32) -> Result<Vec<u8>, StoreError> {
        let mut bytes = self.read(u64::from(offset), FIRST_READ_BYTES)?;
        let length = bytes.get(..4).and_then(|b| b.try_into().ok()).map_or(0, u32::from_le_bytes);
        if length as usize > bytes.len() {
            let available = self.length()?.saturating_sub(u64::from(offset));
            if u64::from(length) > available {
                return Err(self.corruption_error(offset, "a record extends past the end of the file"));
            }
            bytes = self.read(u64::from(offset), length as usize)?;
        }
        match record::first_valid_record(&bytes).map(<[u8]>::len) {
            Some(length) => {
                bytes.truncate(length);
                // Free the excess capacity, because the caller may keep the record for a long time.
                bytes.shrink_to_fit();
                Ok(bytes)
            }
            None => Err(self.corruption_error(offset, "the record does not verify")),
        }
    }

    /// Reads and verifies the message `id` at `location`. `file` must be its body file, if it has one.
    pub(crate) fn read_message(
        &self,
        id: Id,
        location: Location,
        file: Option<&BodyFile>,
    ) -> Result<Record, StoreError> {
        self.decode_message(self.record(location.offset)?.into(), id, location, file)
    }

    /// Reads a small message that has no body file from the page cache, without blocking.
    fn read_cached(&self, id: Id, location: Location) -> Option<Record> {
        let (mut first, offset) = ([0; FIRST_CACHED_BYTES], u64::from(location.offset));
        let read = self.file.read_cached_at(&mut first, offset)?;
        let length = u32::from_le_bytes(*first[..read].first_chunk()?) as usize;
        let bytes = match first[..read].get(..length) {
            Some(full_record) => full_record.to_vec(),
            None if length > CACHED_BYTES_MAX => return None,
            None => {
                let mut full_record = vec![0; length];
                self.file.read_cached_at(&mut full_record, offset).filter(|read| *read == length)?;
                full_record
            }
        };
        record::first_valid_record(&bytes)?;
        self.decode_message(bytes.into(), id, location, None).ok()
    }

    /// Decodes a verified message record, and reads its body file if it has one.
    fn decode_message(
        &self,
        bytes: Bytes,
        id: Id,
        location: Location,
        file: Option<&BodyFile>,
    ) -> Result<Record, StoreError> {
        let head = record::head(&bytes);
        let entry = head.and_then(|head| head.index_entry(location)).filter(|entry| entry.id == id);
        let (Some(head), Some(entry)) = (head, entry) else {
            return Err(StoreError::NotThere { id, place: location, what: "another record" });
        };
        let begin = record::MESSAGE_HEAD as usize + entry.envelope_length as usize;
        let inline = bytes.slice(begin..begin + entry.body_length as usize);
        let envelope = bytes.slice(record::MESSAGE_HEAD as usize..begin);
        if !head.has_file() {
            return Ok(Record { owner: entry.owner, envelope, body: inline, file: None });
        }
        let file = file.filter(|file| record::body_file_ref(&bytes) == Some(file.reference));
        let file = file.ok_or_else(|| self.corruption_error(location.offset, "its body file is unknown"))?;
        let body = Bytes::from([&inline, file.read()?.as_slice()].concat());
        Ok(Record { owner: entry.owner, envelope, body, file: Some(file.clone()) })
    }

    pub(crate) fn corruption_error(&self, offset: u32, problem: impl Into<String>) -> StoreError {
        StoreError::Damaged {
            path: self.display_path.clone(),
            offset: u64::from(offset),
            what: problem.into(),
        }
    }

    fn io_error(&self, action: &'static str, error: &std::io::Error) -> StoreError {
        StoreError::Io { action, path: self.display_path.clone(), error: error.to_string() }
    }
}

/// The minimum size of one read by a [`ReadAhead`].
const READ_AHEAD_BYTES: usize = 64 << 10;

/// A read-ahead buffer for a segment, so that adjacent records need only one read.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    offset: u64,
    bytes: Vec<u8>,
}

impl ReadAhead {
    /// Verifies the record at `offset`, and returns a copy of exactly its bytes.
    pub(crate) fn record(
        &mut self,
        segment: &SegmentFile,
        offset: u32,
        length: u32,
    ) -> Result<Bytes, StoreError> {
        let (offset64, end) = (u64::from(offset), u64::from(offset) + u64::from(length));
        if offset64 < self.offset || end > self.offset + self.bytes.len() as u64 {
            if end > segment.length()? {
                return Err(segment.corruption_error(offset, "a record extends past the end of the file"));
            }
            self.bytes = segment.read(offset64, READ_AHEAD_BYTES.max(length as usize))?;
            self.offset = offset64;
        }
        let begin = (offset64 - self.offset) as usize;
        let record = self.bytes.get(begin..begin + length as usize).and_then(record::first_valid_record);
        match record.filter(|record| record.len() == length as usize) {
            Some(record) => Ok(Bytes::copy_from_slice(record)),
            None => Err(segment
                .corruption_error(offset, "the record does not verify, or does not match its footer entry")),
        }
    }
}

/// A message in a segment file. It keeps the segment and the body file, if any, readable.
#[derive(Debug)]
pub(crate) struct SegmentSource {
    pub(crate) segment: Arc<Slot>,
    pub(crate) file: Option<BodyFile>,
}

impl ReadRecord for SegmentSource {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        match self.segment.get() {
            Some(segment) => segment.read_message(id, location, self.file.as_ref()),
            None => MissingSource.read(id, location),
        }
    }

    fn is_cached(&self, _place: Location) -> bool {
        false
    }

    fn try_read(&self, id: Id, location: Location) -> Option<Record> {
        self.segment.get()?.read_cached(id, location)
    }
}

/// Reads from a batch in memory, which is either not yet written or still cached.
impl ReadRecord for Batch {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        let Some((_, message)) = self.find(id).filter(|(stored, _)| stored.place == location) else {
            return Err(StoreError::NotThere { id, place: location, what: "another record" });
        };
        Ok(Record {
            owner: message.owner,
            envelope: message.envelope.clone(),
            body: message.body.clone(),
            file: message.file.clone(),
        })
    }

    fn is_cached(&self, _place: Location) -> bool {
        true
    }
}

/// A message in a cached batch. The handle does not keep the batch in memory, and reads from the segment once
/// the journal has evicted it. A batch is never evicted before it is durable.
#[derive(Debug)]
pub(crate) struct CachedSource {
    batch: Weak<Batch>,
    segment: Arc<Slot>,
    file: Option<BodyFile>,
}

impl CachedSource {
    pub(crate) fn new(batch: &Arc<Batch>, segment: Arc<Slot>, file: Option<BodyFile>) -> Self {
        Self { batch: Arc::downgrade(batch), segment, file }
    }
}

impl ReadRecord for CachedSource {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        if let Some(batch) = self.batch.upgrade() {
            return batch.read(id, location);
        }
        match self.segment.get() {
            Some(segment) => segment.read_message(id, location, self.file.as_ref()),
            // The store stopped before the batch was written.
            None => MissingSource.read(id, location),
        }
    }

    fn is_cached(&self, _place: Location) -> bool {
        self.batch.strong_count() > 0
    }

    fn try_read(&self, id: Id, location: Location) -> Option<Record> {
        match self.batch.upgrade() {
            Some(batch) => batch.read(id, location).ok(),
            None => self.segment.get()?.read_cached(id, location),
        }
    }
}

/// The reader for a location whose segment does not exist. Every read fails.
#[derive(Debug)]
pub(crate) struct MissingSource;

impl ReadRecord for MissingSource {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        Err(StoreError::NotThere { id, place: location, what: "no such segment" })
    }

    fn is_cached(&self, _place: Location) -> bool {
        true
    }
}

/// A segment file that may not exist yet, because the core lays out batches before the committer creates
/// their segments. A holder can still read the file after the segment is removed from `Segments`.
pub(crate) type Slot = OnceLock<Arc<SegmentFile>>;

/// The readable segments, shared by the core and the committer.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    table: Mutex<SegmentTable>,
}

#[derive(Debug, Default)]
struct SegmentTable {
    slots: HashMap<u32, Arc<Slot>>,
    /// The highest segment number inserted so far. Numbers are never reused.
    newest: u32,
}

impl Segments {
    pub(crate) fn get(&self, number: u32) -> Option<Arc<SegmentFile>> {
        self.lock().slots.get(&number)?.get().cloned()
    }

    /// Returns the slot of an existing or future segment, or `None` if the segment was removed.
    pub(crate) fn slot(&self, number: u32) -> Option<Arc<Slot>> {
        let mut table = self.lock();
        if number > table.newest {
            return Some(Arc::clone(table.slots.entry(number).or_default()));
        }
        table.slots.get(&number).cloned()
    }

    pub(crate) fn insert(&self, segment: Arc<SegmentFile>) {
        let mut table = self.lock();
        table.newest = table.newest.max(segment.number);
        table.slots.entry(segment.number).or_default().get_or_init(|| segment);
    }

    /// Returns the number of segments and their total size in bytes.
    pub(crate) fn sizes(&self) -> (u64, u64) {
        let table = self.lock();
        let files = || table.slots.values().filter_map(|slot| slot.get());
        (files().count() as u64, files().filter_map(|segment| segment.length().ok()).sum())
    }

    /// Removes a segment from the table, and returns its slot, which may be the last reference. Existing
    /// readers are unaffected.
    pub(crate) fn remove(&self, number: u32) -> Option<Arc<Slot>> {
        self.lock().slots.remove(&number)
    }

    fn lock(&self) -> MutexGuard<'_, SegmentTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The subdirectory for segment files.
pub(crate) const DIRECTORY: &str = "journal";

/// Returns the relative path of the segment with this number.
pub(crate) fn segment_path(number: u32) -> String {
    format!("{DIRECTORY}/{number:08}.seg")
}

/// Parses the segment number from a file name.
pub(crate) fn parse_segment_number(name: &str) -> Option<u32> {
    name.strip_suffix(".seg").filter(|n| n.len() >= 8).and_then(|n| n.parse().ok())
}
