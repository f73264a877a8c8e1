//! Reads messages outside the core: from a batch while it is cached, and otherwise from the segment file.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use bytes::Bytes;

use crate::batch::Batch;
use crate::body_reader::{BodyReader, OpenRecord, TailInFile, TailPlace};
use crate::files::{File, Files};
use crate::format::message::{Content, SharedTail};
use crate::format::record;
use crate::sharing::BodyPlace;
use crate::{BodyFile, Id, Location, ReadRecord, Record, ShareableRecord, StoreError};

/// The size of the first read of a record, which is enough for most records.
const FIRST_READ_BYTES: usize = 8192;
/// The size of the first read from the page cache. It is smaller, because a second read is cheap and every
/// byte must be copied.
const FIRST_CACHED_BYTES: usize = 2048;
/// The size of that read after a short record, such as one with a shared body. Its neighbours are usually alike.
const SHORT_RECORD_BYTES: usize = 640;
/// The maximum record size for a non-blocking read. Copying and verifying a larger record takes too long.
const CACHED_BYTES_MAX: u32 = 64 << 10;

/// An open segment file. It stays readable after the file is removed.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) number: u32,
    pub(crate) path: String,
    display_path: String,
    pub(crate) file: Arc<dyn File>,
    was_last_read_short: AtomicBool,
}

impl SegmentFile {
    pub(crate) fn new(files: &dyn Files, number: u32, file: Arc<dyn File>) -> Self {
        let path = segment_path(number);
        Self {
            number,
            display_path: files.display_path(&path),
            path,
            file,
            was_last_read_short: AtomicBool::new(false),
        }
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

    /// Reads and verifies a shared tail.
    pub(crate) fn read_tail(&self, tail: SharedTail) -> Result<Bytes, StoreError> {
        let bytes = self.read(u64::from(tail.place.offset()), tail.place.length as usize)?;
        match tail.verifies(&bytes) {
            true => Ok(bytes.into()),
            false => Err(self.corruption_error(tail.place.offset(), "a shared body does not verify")),
        }
    }

    /// Reads and verifies a small record from the page cache, without blocking.
    fn cached_record(&self, offset: u32) -> Option<Vec<u8>> {
        let is_short = self.was_last_read_short.load(Ordering::Relaxed);
        let mut first = [0; FIRST_CACHED_BYTES];
        let first = &mut first[..if is_short { SHORT_RECORD_BYTES } else { FIRST_CACHED_BYTES }];
        let read = self.file.read_cached_at(first, offset.into())?;
        let length = u32::from_le_bytes(*first[..read].first_chunk()?);
        self.was_last_read_short.store(length as usize <= SHORT_RECORD_BYTES, Ordering::Relaxed);
        let whole = first[..read].get(..length as usize).map(<[u8]>::to_vec);
        let bytes = whole.or_else(|| self.read_cached(offset, length))?;
        record::first_valid_record(&bytes).is_some().then_some(bytes)
    }

    /// Reads exactly `length` bytes from the page cache, unless that would block or take long.
    fn read_cached(&self, offset: u32, length: u32) -> Option<Vec<u8>> {
        let mut bytes = (length <= CACHED_BYTES_MAX).then(|| vec![0; length as usize])?;
        (self.file.read_cached_at(&mut bytes, offset.into())? == bytes.len()).then_some(bytes)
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

/// A message in the journal. It keeps the segment and the body file, if any, readable.
#[derive(Debug)]
pub(crate) struct MessageSource {
    /// The id of the journal's head.
    pub(crate) journal: u64,
    /// The message's batch, until the journal evicts it. A batch is never evicted before it is durable.
    pub(crate) batch: Weak<Batch>,
    pub(crate) segment: Arc<Slot>,
    pub(crate) file: Option<BodyFile>,
}

impl MessageSource {
    /// Decodes a verified record, which must be the message `id`. `complete` returns the body if a part of it is outside
    /// the record.
    fn decode<E: From<StoreError>>(
        &self,
        segment: &SegmentFile,
        bytes: Bytes,
        id: Id,
        location: Location,
        complete: impl FnOnce(&Content, Rest<'_>) -> Result<Bytes, E>,
    ) -> Result<ShareableRecord, E> {
        let head = record::head(&bytes);
        let entry = head.and_then(|head| head.index_entry(location)).filter(|entry| entry.id == id);
        let (Some(head), Some(entry)) = (head, entry) else {
            return Err(StoreError::NotThere { id, place: location, what: "another record" }.into());
        };
        let damaged = |problem| segment.corruption_error(location.offset, problem);
        let content = Content::decode(&bytes, &head, location.offset);
        let content = content.ok_or_else(|| damaged("the message is malformed"))?;
        let file = self.file.as_ref().filter(|_| head.has_file());
        if head.has_file() && file.is_none_or(|file| record::body_file_ref(&bytes) != Some(file.reference)) {
            return Err(damaged("its body file is unknown").into());
        }
        let rest = file.map(Rest::File).or(content.shared.map(Rest::Tail));
        let body = rest.map_or_else(|| Ok(content.body(Bytes::new())), |rest| complete(&content, rest))?;
        let tail = head.tail(location.offset);
        Ok(ShareableRecord {
            record: Record { owner: entry.owner, envelope: content.envelope, body, file: file.cloned() },
            place: tail.map(|tail| BodyPlace { journal: self.journal, segment: location.segment, tail }),
            shares_body: head.shares_tail(),
        })
    }

    fn open_written(&self, id: Id, location: Location) -> Result<OpenRecord, StoreError> {
        let Some(segment) = self.segment.get() else { return MissingSource.open(id, location) };
        let bytes = segment.record(location.offset)?.into();
        let read = self.decode(segment, bytes, id, location, |content, rest| match rest {
            Rest::File(_) => Ok(content.body(Bytes::new())),
            Rest::Tail(tail) => segment.read_tail(tail).map(|tail| content.body(tail)),
        })?;
        let Record { envelope, body, file, .. } = &read.record;
        let body = match (file, read.place) {
            (Some(file), _) => BodyReader::new(body, file.open()?),
            (None, Some(BodyPlace { tail, .. })) => {
                let (front, rest) = body.split_at(body.len() - tail.length as usize);
                let place = TailPlace {
                    display_path: segment.display_path.clone(),
                    offset: tail.offset().into(),
                    length: rest.len(),
                    checksum: crc32fast::hash(rest),
                };
                let file = Arc::clone(&segment.file);
                BodyReader::new(front, TailInFile { file, place, segment: Some(Arc::clone(segment)) })
            }
            (None, None) => return Ok(read.record.into()),
        };
        // A slice would keep the whole record in memory.
        Ok(OpenRecord { envelope: Bytes::copy_from_slice(envelope), body })
    }
}

/// The part of a body that is outside its record.
enum Rest<'a> {
    File(&'a BodyFile),
    Tail(SharedTail),
}

impl ReadRecord for MessageSource {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        self.read_shareable(id, location).map(|read| read.record)
    }

    fn is_cached(&self, _place: Location) -> bool {
        self.batch.strong_count() > 0
    }

    fn try_read(&self, id: Id, location: Location) -> Option<Record> {
        self.try_read_shareable(id, location).map(|read| read.record)
    }

    fn read_shareable(&self, id: Id, location: Location) -> Result<ShareableRecord, StoreError> {
        if let Some(batch) = self.batch.upgrade() {
            return batch.read_shareable(id, location);
        }
        // The segment is missing if the store stopped before the batch was written.
        let Some(segment) = self.segment.get() else { return MissingSource.read_shareable(id, location) };
        self.decode(
            segment,
            segment.record(location.offset)?.into(),
            id,
            location,
            |content, rest| match rest {
                Rest::File(file) => file.read_after(&content.body(Bytes::new())).map(Bytes::from),
                Rest::Tail(tail) => segment.read_tail(tail).map(|tail| content.body(tail)),
            },
        )
    }

    fn open(&self, id: Id, location: Location) -> Result<OpenRecord, StoreError> {
        // The batch may not have been written yet. It is the last resort, because the reader would keep its whole body.
        let batch = self.batch.upgrade();
        self.open_written(id, location).or_else(|error| batch.ok_or(error)?.open(id, location))
    }

    fn file_bytes(&self) -> usize {
        self.file.as_ref().map_or(0, |file| file.length() as usize)
    }

    fn try_read_shareable(&self, id: Id, location: Location) -> Option<ShareableRecord> {
        if let Some(batch) = self.batch.upgrade() {
            return batch.read_shareable(id, location).ok();
        }
        let segment = self.segment.get()?;
        let complete = |content: &Content, rest: Rest<'_>| {
            let Rest::Tail(tail) = rest else { return Err(None) };
            let bytes = segment.read_cached(tail.place.offset(), tail.place.length);
            let bytes = bytes.filter(|bytes| tail.verifies(bytes)).ok_or(None::<StoreError>)?;
            Ok(content.body(bytes.into()))
        };
        self.decode(segment, segment.cached_record(location.offset)?.into(), id, location, complete).ok()
    }
}

/// Reads from a batch in memory, which is either not yet written or still cached.
impl ReadRecord for Batch {
    fn read(&self, id: Id, location: Location) -> Result<Record, StoreError> {
        self.read_shareable(id, location).map(|read| read.record)
    }

    fn is_cached(&self, _place: Location) -> bool {
        true
    }

    fn read_shareable(&self, id: Id, location: Location) -> Result<ShareableRecord, StoreError> {
        let Some((planned, message)) = self.find(id).filter(|(planned, _)| planned.location == location)
        else {
            return Err(StoreError::NotThere { id, place: location, what: "another record" });
        };
        Ok(self.shareable(planned, message))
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

    /// Returns a segment unless a reader or a snapshot has it.
    pub(crate) fn get_unshared(&self, number: u32) -> Option<Arc<SegmentFile>> {
        let table = self.lock();
        let slot = table.slots.get(&number).filter(|slot| Arc::strong_count(slot) == 1)?;
        slot.get().filter(|segment| Arc::strong_count(segment) == 1).cloned()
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
