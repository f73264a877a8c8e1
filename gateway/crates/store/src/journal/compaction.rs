//! The reading half of compaction. It reads the live records of sparse segments on a separate thread, so that
//! the core can append them again (store.md#checkpoints-and-compaction). `upkeep` selects the segments and
//! limits the rate. The same thread reads footers for `measure`.

use std::cmp::Reverse;
use std::iter::Peekable;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;

use super::footer::visit_footer;
use super::measure::read_sizes;
use super::reader::{ReadAhead, SegmentFile};
use super::recover::split_records;
use super::shared::Shared;
use super::shorten::{Boundary, find_boundary};
use crate::format::Cursor;
use crate::format::checkpoint::SegmentEntry;
use crate::format::group::{self, GroupHeader};
use crate::format::message::{self, SharedTail, Tail};
use crate::format::record::{self, RecordHeader};
use crate::layout::JournalOffset;
use crate::ledger::{CountedOwners, Sizes};
use crate::planted::{Bug, is_injected};
use crate::{Location, StoreError};

/// The number of bytes sent to the core at a time. A chunk is written in one batch, so this bounds how long
/// compaction can delay a put.
const CHUNK_BYTES: usize = 128 << 10;
/// The size to which a chunk's records may grow without their tails while they share one body, which each chunk has
/// to write again.
const SHARING_CHUNK_BYTES: usize = 1 << 20;

/// A segment to read.
#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) segment: Arc<SegmentFile>,
    pub(crate) entry: SegmentEntry,
    pub(crate) task: Task,
}

/// The reason for reading a segment.
#[derive(Debug)]
pub(crate) enum Task {
    Measure(CountedOwners),
    Move,
    /// Moves only the last live records, up to this many bytes.
    MoveEnd(u64),
}

/// A verified record that was live when its segment was selected.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) from: Location,
    pub(crate) bytes: Bytes,
    /// The tail that the record shares with an earlier one, and otherwise empty.
    pub(crate) shared_tail: Bytes,
}

/// The result of one step of reading a segment.
#[derive(Debug)]
pub(crate) enum Progress {
    Records(Vec<Candidate>),
    /// The segment has been read completely.
    Done,
    /// The live records after this boundary have been read.
    EndDone(Boundary),
    /// No end of this segment is worth moving.
    EndTooDense(u32),
    /// The sizes of the records that are live in this entry.
    Measured(SegmentEntry, Box<Sizes>),
    /// A record is damaged or unreadable, so this segment is kept.
    Failed(u32, StoreError),
}

/// Reads segments for compaction, one at a time.
#[derive(Debug)]
pub(crate) enum Compactor {
    Thread {
        work: SyncSender<Selection>,
        progress: Receiver<Progress>,
        thread: Option<JoinHandle<()>>,
    },
    /// Reads synchronously in `progress`, for single-threaded tests.
    Inline(Option<Box<SegmentReader>>),
}

impl Compactor {
    pub(crate) fn start(shared: Arc<Shared>) -> Result<Self, StoreError> {
        let (work, queue) = sync_channel(1);
        let (sender, progress) = sync_channel(1);
        let thread = std::thread::Builder::new().name("store-compactor".to_owned());
        let thread = thread.spawn(move || run(&queue, &sender, &shared)).map_err(|error| StoreError::Io {
            action: "start",
            path: "the compactor's thread".to_owned(),
            error: error.to_string(),
        })?;
        Ok(Self::Thread { work, progress, thread: Some(thread) })
    }

    /// Starts reading the live records of a segment. The previous segment must be finished.
    pub(crate) fn begin(&mut self, selection: Selection) {
        match self {
            // Ignore a failed send. The channel is full only while a segment is being read, and closed only
            // once the thread has exited.
            Self::Thread { work, .. } => drop(work.try_send(selection)),
            Self::Inline(reader) => *reader = Some(Box::new(SegmentReader::new(selection))),
        }
    }

    /// Returns the next result, if one is available, without blocking.
    pub(crate) fn progress(&mut self) -> Option<Progress> {
        match self {
            Self::Thread { progress, .. } => progress.try_recv().ok(),
            Self::Inline(reader) => {
                let next = reader.as_mut()?.next();
                if !matches!(next, Progress::Records(_)) {
                    *reader = None;
                }
                Some(next)
            }
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        match self {
            Self::Thread { work, progress, thread } => {
                // Dropping both channel ends makes the thread exit, whether it is sending or receiving.
                (*work, _) = sync_channel(1);
                (_, *progress) = sync_channel(1);
                if let Some(thread) = thread.take()
                    && thread.join().is_err()
                {
                    tracing::warn!("the compactor's thread has panicked");
                }
            }
            Self::Inline(_) => {}
        }
    }
}

fn run(queue: &Receiver<Selection>, progress: &SyncSender<Progress>, shared: &Shared) {
    let _guard = super::thread::PanicGuard(shared);
    while let Ok(selection) = queue.recv() {
        let mut reader = SegmentReader::new(selection);
        loop {
            let next = reader.next();
            let more = matches!(next, Progress::Records(_));
            if progress.send(next).is_err() {
                return;
            }
            shared.wake_core();
            if !more {
                break;
            }
        }
    }
}

/// Reads the live records of one segment in chunks.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    selection: Selection,
    /// The remaining live records, in order. `None` until the first read.
    live: Option<Peekable<std::vec::IntoIter<LiveRecord>>>,
    /// The beginning of the part that is moved, unless that is the whole segment.
    boundary: Option<Boundary>,
    read_ahead: ReadAhead,
    /// The shared tail that was read last.
    last_tail: Option<(SharedTail, Bytes)>,
}

#[derive(Debug, Clone, Copy)]
struct LiveRecord {
    location: Location,
    length: u32,
    /// A message's tail, whose end identifies a shared body.
    tail: Option<Tail>,
}

impl LiveRecord {
    fn tail_end(&self) -> Option<u32> {
        self.tail.map(|tail| tail.end)
    }
}

impl SegmentReader {
    pub(crate) fn new(selection: Selection) -> Self {
        Self { selection, live: None, boundary: None, read_ahead: ReadAhead::default(), last_tail: None }
    }

    fn next(&mut self) -> Progress {
        self.read().unwrap_or_else(|error| Progress::Failed(self.selection.segment.number, error))
    }

    fn read(&mut self) -> Result<Progress, StoreError> {
        let Selection { segment, entry, task } = &self.selection;
        if let Task::Measure(owners) = task {
            return Ok(Progress::Measured(entry.clone(), Box::new(read_sizes(segment, entry, owners)?)));
        }
        let live = match &mut self.live {
            Some(live) => live,
            None => {
                let mut records = live_records(segment, entry)?;
                if let Task::MoveEnd(bytes_max) = task {
                    self.boundary = find_boundary(segment, entry, *bytes_max)?;
                    let Some(boundary) = self.boundary else {
                        return Ok(Progress::EndTooDense(segment.number));
                    };
                    records.retain(|record| record.location.record >= boundary.records);
                }
                self.live.insert(records.into_iter().peekable())
            }
        };
        let (mut candidates, mut record_bytes, mut tail_bytes, mut tail_end) = (Vec::new(), 0, 0, None);
        while let Some(next) = live.next_if(|next| {
            let has_same_body = next.tail_end().is_some() && next.tail_end() == tail_end;
            record_bytes + tail_bytes < CHUNK_BYTES || (has_same_body && record_bytes < SHARING_CHUNK_BYTES)
        }) {
            let bytes = self.read_ahead.record(segment, next.location.offset, next.length)?;
            let shared_tail = match (message::shared_tail(&bytes, next.location.offset), &self.last_tail) {
                (None, _) => Bytes::new(),
                (Some(_), _) if is_injected(Bug::DeadHolderIgnored) && next.tail_end() != tail_end => {
                    Bytes::new()
                }
                (Some(tail), Some((last, bytes))) if tail == *last => bytes.clone(),
                (Some(tail), _) => self.last_tail.insert((tail, segment.read_tail(tail)?)).1.clone(),
            };
            let tail_length = next.tail.map_or(0, |tail| tail.length as usize);
            record_bytes +=
                bytes.len() - if next.tail_end() > Some(next.location.offset) { tail_length } else { 0 };
            if std::mem::replace(&mut tail_end, next.tail_end()) != next.tail_end() {
                tail_bytes += tail_length;
            }
            candidates.push(Candidate { from: next.location, bytes, shared_tail });
        }
        if candidates.is_empty() {
            return Ok(self.boundary.map_or(Progress::Done, Progress::EndDone));
        }
        Ok(Progress::Records(candidates))
    }
}

/// Returns the live records in the order in which to move them. Those that share a body follow each other, with the
/// longest part of it first, so that it is written once however they were interleaved with others.
fn live_records(segment: &SegmentFile, entry: &SegmentEntry) -> Result<Vec<LiveRecord>, StoreError> {
    let mut live = Vec::new();
    visit_records(segment, Some(entry.end), |location, head| {
        if location.offset < entry.end && !entry.is_dead(location.record) {
            live.push(LiveRecord { location, length: head.length, tail: head.tail(location.offset) });
        }
        Ok(())
    })?;
    live.sort_by_key(|record| {
        let Tail { end, length } = record.tail.unwrap_or(Tail { end: record.location.offset, length: 0 });
        (end, Reverse(length))
    });
    Ok(live)
}

/// Visits the records of a segment, using its footer if it has one.
///
/// Without a footer, this reads the groups up to `end`. Without `end` it stops at the first invalid group,
/// which suits the segment that is still being written.
pub(crate) fn visit_records(
    segment: &SegmentFile,
    end: Option<u32>,
    mut visit: impl FnMut(Location, &RecordHeader) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let number = segment.number;
    if visit_footer(segment, &mut visit)? {
        return Ok(());
    }
    let mut at = JournalOffset { segment: number, offset: 0 };
    while end.is_none_or(|end| at.offset < end) {
        let (header, payload) = match (read_group(segment, at), end) {
            (Ok(group), _) => group,
            (Err(StoreError::Damaged { .. }), None) => break,
            (Err(error), _) => return Err(error),
        };
        let mut lines = Vec::new();
        let mut offset = at.offset + group::HEADER as u32;
        for record in split_records(&payload) {
            record::write_footer_entries(&mut lines, offset, record);
            offset += record.len() as u32;
        }
        let mut cursor = Cursor::new(&lines);
        for record in (header.first_record..).take(header.records as usize) {
            let Some((offset, head)) = RecordHeader::read_footer_entry(&mut cursor) else {
                return Err(
                    segment.corruption_error(at.offset, "a group has fewer records than its header declares")
                );
            };
            visit(Location { segment: number, offset, record }, &head)?;
        }
        at = header.end();
    }
    Ok(())
}

fn read_group(segment: &SegmentFile, at: JournalOffset) -> Result<(GroupHeader, Vec<u8>), StoreError> {
    let bytes = segment.read(u64::from(at.offset), group::HEADER as usize)?;
    let header = GroupHeader::decode(&bytes).map(|(header, _)| header).filter(|h| h.position == at);
    let header = header.ok_or_else(|| segment.corruption_error(at.offset, "a group does not verify"))?;
    let begin = u64::from(at.offset) + group::HEADER;
    if begin + u64::from(header.payload_length) > segment.length()? {
        return Err(segment.corruption_error(at.offset, "a group extends past the end of the file"));
    }
    let payload = segment.read(begin, header.payload_length as usize)?;
    if crc32fast::hash(&payload) != header.payload_checksum {
        return Err(segment.corruption_error(at.offset, "a group does not verify"));
    }
    Ok((header, payload))
}
