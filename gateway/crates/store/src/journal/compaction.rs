//! The reading half of compaction. It reads the live records of sparse segments on a separate thread, so that
//! the core can append them again (store.md#checkpoints-and-compaction). `upkeep` selects the segments and
//! limits the rate.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;

use super::reader::{ReadAhead, SegmentFile};
use super::recover::{read_footer, split_records};
use super::shared::Shared;
use crate::format::Cursor;
use crate::format::checkpoint::SegmentEntry;
use crate::format::group::{self, GroupHeader};
use crate::format::record::{self, RecordHeader};
use crate::layout::JournalOffset;
use crate::{Location, StoreError};

/// The number of bytes sent to the core at a time. A chunk is written in one batch, so this bounds how long
/// compaction can delay a put.
const CHUNK_BYTES: usize = 128 << 10;

/// A verified record that was live when its segment was selected.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) from: Location,
    pub(crate) bytes: Bytes,
}

/// The result of one step of reading a segment.
#[derive(Debug)]
pub(crate) enum Progress {
    Records(Vec<Candidate>),
    /// The segment has been read completely.
    Done,
    /// A record is damaged or unreadable, so this segment is kept.
    Failed(u32, StoreError),
}

/// Reads segments for compaction, one at a time.
#[derive(Debug)]
pub(crate) enum Compactor {
    Thread {
        work: SyncSender<(Arc<SegmentFile>, SegmentEntry)>,
        progress: Receiver<Progress>,
        thread: Option<JoinHandle<()>>,
    },
    /// Reads synchronously in `progress`, for single-threaded tests.
    #[cfg(test)]
    Inline(Option<SegmentReader>),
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
    pub(crate) fn begin(&mut self, segment: Arc<SegmentFile>, entry: SegmentEntry) {
        match self {
            // Ignore a failed send. The channel is full only while a segment is being read, and closed only
            // once the thread has exited.
            Self::Thread { work, .. } => drop(work.try_send((segment, entry))),
            #[cfg(test)]
            Self::Inline(reader) => *reader = Some(SegmentReader::new(segment, entry)),
        }
    }

    /// Returns the next result, if one is available, without blocking.
    pub(crate) fn progress(&mut self) -> Option<Progress> {
        match self {
            Self::Thread { progress, .. } => progress.try_recv().ok(),
            #[cfg(test)]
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
            #[cfg(test)]
            Self::Inline(_) => {}
        }
    }
}

fn run(queue: &Receiver<(Arc<SegmentFile>, SegmentEntry)>, progress: &SyncSender<Progress>, shared: &Shared) {
    let _guard = super::thread::PanicGuard(shared);
    while let Ok((segment, entry)) = queue.recv() {
        let mut reader = SegmentReader::new(segment, entry);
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
    segment: Arc<SegmentFile>,
    entry: SegmentEntry,
    /// The locations and lengths of the remaining live records, in order. `None` until the first read.
    live: Option<std::vec::IntoIter<(Location, u32)>>,
    read_ahead: ReadAhead,
}

impl SegmentReader {
    pub(crate) fn new(segment: Arc<SegmentFile>, entry: SegmentEntry) -> Self {
        Self { segment, entry, live: None, read_ahead: ReadAhead::default() }
    }

    fn next(&mut self) -> Progress {
        match self.read() {
            Ok(records) if records.is_empty() => Progress::Done,
            Ok(records) => Progress::Records(records),
            Err(error) => Progress::Failed(self.segment.number, error),
        }
    }

    fn read(&mut self) -> Result<Vec<Candidate>, StoreError> {
        let live = match &mut self.live {
            Some(live) => live,
            None => self.live.insert(live_records(&self.segment, &self.entry)?.into_iter()),
        };
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < CHUNK_BYTES
            && let Some((from, length)) = live.next()
        {
            let record = self.read_ahead.record(&self.segment, from.offset, length)?;
            bytes += record.len();
            records.push(Candidate { from, bytes: record });
        }
        Ok(records)
    }
}

/// Returns the location and length of each live record.
fn live_records(segment: &SegmentFile, entry: &SegmentEntry) -> Result<Vec<(Location, u32)>, StoreError> {
    let mut live = Vec::new();
    visit_records(segment, Some(entry.end), |location, head| {
        if location.offset < entry.end && !entry.is_dead(location.record) {
            live.push((location, head.length));
        }
        Ok(())
    })?;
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
    if let Some(lines) = read_footer(segment)? {
        for ((offset, head), record) in lines.iter().zip(0..) {
            visit(Location { segment: number, offset, record }, &head)?;
        }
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
