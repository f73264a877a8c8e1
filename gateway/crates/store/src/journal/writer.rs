//! Writes groups to segment files: encodes them, writes and syncs them together, seals a full segment and
//! begins the next.
//!
//! This module enforces the order of writes and syncs in store.md#records-units-and-groups. It does not deal
//! with batches or threads.

use std::sync::Arc;
use std::time::Instant;

use super::reader::{DIRECTORY, SegmentFile, Segments, Slot, segment_path};
use super::space::{ReservedSpace, SpareSegment};
use crate::Histogram;
use crate::files::{Files, map_io_error};
use crate::format::footer::Trailer;
use crate::format::group::{self, GroupHeader, GroupKind};
use crate::format::record;
use crate::layout::{JournalOffset, align, required_segment_size};
use crate::planted::{Bug, is_injected};
use crate::{Location, StoreError};

/// The maximum capacity that the write buffer keeps after a flush.
const BUFFER_KEEP_BYTES: usize = 4 << 20;

/// The step in which segment space is preallocated, up to the segment size. Startup needs only one step, and
/// a killed process leaves less than one step unused.
const STEP_BYTES: u64 = 4 << 20;

/// Appends groups to the end of the journal.
#[derive(Debug)]
pub(crate) struct Writer {
    files: Arc<dyn Files>,
    segments: Arc<Segments>,
    segment_bytes: u64,
    pub(crate) start: u32,
    pub(crate) nonce: u64,
    segment: Arc<SegmentFile>,
    /// The preallocated length of the segment file, which can grow up to `limit`.
    reserved: u64,
    limit: u64,
    /// The checksum of the last group.
    pub(crate) last_checksum: u32,
    /// The offset of the next group.
    pub(crate) written: JournalOffset,
    /// The offset up to which the journal is durable.
    pub(crate) synced: JournalOffset,
    /// The highest synced offset that a durable group header records.
    recorded_synced_to: JournalOffset,
    /// The end of the last group that is not a sync marker.
    records_end: JournalOffset,
    footer_entries: Vec<u8>,
    records: u32,
    /// The encoded groups that are not written yet. They belong at the offset `buffer_offset`.
    buffer: Vec<u8>,
    buffer_offset: u32,
    group_offset: usize,
    group_first_record: u32,
    pub(crate) space: ReservedSpace,
    pub(crate) stats: WriteStats,
}

/// Write statistics since the store was opened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteStats {
    pub(crate) groups: u64,
    pub(crate) syncs: u64,
    pub(crate) records: u64,
    /// The total bytes written, including padding.
    pub(crate) bytes: u64,
    /// The bytes of records written, by record kind.
    pub(crate) by_kind: [u64; record::KINDS],
    pub(crate) group_bytes: Histogram,
    pub(crate) sync_us: Histogram,
}

/// The point from which the journal continues after a restart: an offset, and the checksum of the group that
/// ends there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResumePoint {
    pub(crate) position: JournalOffset,
    pub(crate) checksum: u32,
}

/// The start number and nonce, which identify one opening of the store in the groups that it writes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StartIdentity {
    pub(crate) start: u32,
    pub(crate) nonce: u64,
}

impl Writer {
    /// Begins a new segment at startup, with a first group that holds `copies`, and makes it durable. The
    /// order is: first group, fdatasync, directory sync, sync marker, fdatasync
    /// (store.md#start-and-recovery).
    pub(crate) fn start(
        segments: Arc<Segments>,
        mut space: ReservedSpace,
        segment_bytes: u64,
        StartIdentity { start, nonce }: StartIdentity,
        number: u32,
        from: ResumePoint,
        copies: &[&[u8]],
    ) -> Result<Self, StoreError> {
        let files = space.files();
        let payload: u64 = copies.iter().map(|c| c.len() as u64).sum();
        // A record's footer entry is never longer than the record. The extra block is for the sync marker
        // after the first group.
        let required = required_segment_size(align(group::HEADER + payload) + crate::format::BLOCK, payload);
        let limit = required.max(segment_bytes);
        let reserved = preallocation_length(required, segment_bytes, limit);
        let (segment, reserved) = create_segment(files.as_ref(), &segments, &mut space, number, reserved)?;
        let mut writer = Self {
            files,
            segments,
            segment_bytes,
            start,
            nonce,
            segment,
            reserved,
            limit,
            last_checksum: from.checksum,
            written: JournalOffset { segment: number, offset: 0 },
            synced: from.position,
            recorded_synced_to: from.position,
            records_end: from.position,
            footer_entries: Vec::new(),
            records: 0,
            buffer: Vec::new(),
            buffer_offset: 0,
            group_offset: 0,
            group_first_record: 0,
            space,
            stats: WriteStats::default(),
        };
        writer.begin_group(writer.written, 0)?;
        for copy in copies {
            writer.append_record(writer.next_location(), |out| out.extend_from_slice(copy))?;
        }
        writer.end_group(GroupKind::Start { from: from.position })?;
        if is_injected(Bug::StartNotDurable) {
            writer.flush_without_sync()?;
            return Ok(writer);
        }
        writer.flush()?;
        writer.sync_directory()?;
        writer.append_sync_marker(writer.written)?;
        writer.flush()?;
        Ok(writer)
    }

    /// Returns the location of the next record in the open group.
    pub(crate) fn next_location(&self) -> Location {
        Location {
            segment: self.written.segment,
            offset: self.buffer_offset + self.buffer.len() as u32,
            record: self.records,
        }
    }

    /// Returns the length of the segment's footer entries so far, which the layout must account for.
    pub(crate) fn footer_length(&self) -> u64 {
        self.footer_entries.len() as u64
    }

    /// Returns the preallocated space that is left for further groups.
    pub(crate) fn unused_bytes(&self) -> u64 {
        self.reserved.saturating_sub(required_segment_size(self.written.offset.into(), self.footer_length()))
    }

    /// Returns the number of records in the segment so far.
    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    /// Opens a group at `position`, which must be the end of the journal.
    pub(crate) fn begin_group(
        &mut self,
        position: JournalOffset,
        first_record: u32,
    ) -> Result<(), StoreError> {
        if position != self.written || first_record != self.records {
            return Err(self.segment.corruption_error(
                position.offset,
                "internal error: a group was laid out at the wrong offset",
            ));
        }
        if self.buffer.is_empty() {
            self.buffer_offset = position.offset;
        }
        self.group_offset = self.buffer.len();
        self.group_first_record = first_record;
        self.buffer.resize(self.group_offset + group::HEADER as usize, 0);
        Ok(())
    }

    /// Adds a record to the open group. `location` must match the location that the layout assigned.
    pub(crate) fn append_record(
        &mut self,
        location: Location,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), StoreError> {
        if location != self.next_location() {
            return Err(self.segment.corruption_error(
                location.offset,
                "internal error: a record was laid out at the wrong offset",
            ));
        }
        let at = self.buffer.len();
        write(&mut self.buffer);
        let written = &self.buffer[at..];
        let count = record::write_footer_entries(&mut self.footer_entries, location.offset, written);
        self.records += count;
        self.stats.records += u64::from(count);
        if let Some(bytes) = record::kind_index(written).and_then(|k| self.stats.by_kind.get_mut(k)) {
            *bytes += written.len() as u64;
        }
        Ok(())
    }

    /// Closes the open group: fills in its header, and pads it to the next block boundary.
    pub(crate) fn end_group(&mut self, kind: GroupKind) -> Result<(), StoreError> {
        let payload = &self.buffer[self.group_offset + group::HEADER as usize..];
        let header = GroupHeader {
            kind,
            start: self.start,
            position: self.written,
            nonce: self.nonce,
            previous_checksum: self.last_checksum,
            payload_checksum: crc32fast::hash(payload),
            payload_length: u32::try_from(payload.len())
                .map_err(|_| StoreError::TooLarge { bytes: payload.len() as u64 })?,
            first_record: self.group_first_record,
            records: self.records - self.group_first_record,
            synced_to: if is_injected(Bug::SyncMarkerBeforeSync) { self.written } else { self.synced },
        };
        let bytes = header.encode();
        self.buffer[self.group_offset..self.group_offset + bytes.len()].copy_from_slice(&bytes);
        self.last_checksum = GroupHeader::checksum(&bytes);
        self.written = header.end();
        if kind != GroupKind::SyncMarker {
            self.records_end = self.written;
        }
        self.buffer.resize((self.written.offset - self.buffer_offset) as usize, 0);
        self.stats.groups += 1;
        Ok(())
    }

    /// Returns whether some durable records lie beyond the synced offset that the durable headers record.
    pub(crate) fn needs_sync_marker(&self) -> bool {
        self.recorded_synced_to < self.records_end && self.records_end <= self.synced
    }

    /// Appends a sync marker, which is an empty group that only records the synced offset.
    pub(crate) fn append_sync_marker(&mut self, position: JournalOffset) -> Result<(), StoreError> {
        self.begin_group(position, self.records)?;
        self.end_group(GroupKind::SyncMarker)
    }

    /// Returns the number of buffered bytes.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Writes all buffered groups with one write and one sync.
    pub(crate) fn flush(&mut self) -> Result<(), StoreError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.reserve()?;
        // Without preallocation, the write itself can fail on a full disk. Retrying the same bytes at the
        // same offset is safe, because they have not been synced yet.
        let (segment, buffer, at) = (&self.segment, &self.buffer, u64::from(self.buffer_offset));
        let written = self.space.retry_if_full(|_| segment.file.write_at(buffer, at));
        written.map_err(map_io_error(self.files.as_ref(), "write", &self.segment.path))?;
        let stats = &mut self.stats;
        stats.bytes += self.buffer.len() as u64;
        stats.group_bytes.add(self.buffer.len() as u64);
        self.sync()?;
        self.recorded_synced_to = self.synced;
        self.synced = self.written;
        self.buffer.clear();
        if self.buffer.capacity() > BUFFER_KEEP_BYTES {
            self.buffer.shrink_to(BUFFER_KEEP_BYTES);
        }
        Ok(())
    }

    /// Like `flush`, without the sync. Used only for fault injection.
    fn flush_without_sync(&mut self) -> Result<(), StoreError> {
        let written = self.segment.file.write_at(&self.buffer, u64::from(self.buffer_offset));
        written.map_err(map_io_error(self.files.as_ref(), "write", &self.segment.path))?;
        self.synced = self.written;
        self.buffer.clear();
        Ok(())
    }

    /// Switches to a new segment. `payload` and `lines` are the sizes of its first group's records and footer
    /// entries.
    ///
    /// The old segment is synced, given a sync marker and sealed before the new one is created. The new one's
    /// directory entry is synced before anything is written to it.
    pub(crate) fn roll(&mut self, number: u32, payload: u64, lines: u64) -> Result<(), StoreError> {
        self.seal()?;
        let required = required_segment_size(group::HEADER + payload, lines);
        self.limit = required.max(self.segment_bytes);
        let reserved = preallocation_length(required, self.segment_bytes, self.limit);
        (self.segment, self.reserved) =
            create_segment(self.files.as_ref(), &self.segments, &mut self.space, number, reserved)?;
        self.sync_directory()?;
        self.written = JournalOffset { segment: number, offset: 0 };
        self.records = 0;
        self.footer_entries.clear();
        Ok(())
    }

    /// Seals the segment by appending a sync marker and the footer, and syncs it.
    pub(crate) fn seal(&mut self) -> Result<(), StoreError> {
        self.flush()?;
        self.append_sync_marker(self.written)?;
        self.flush()?;
        let trailer = Trailer {
            segment: self.segment.number,
            start: self.start,
            end: self.written.offset,
            records: self.records,
            lines_length: self.footer_entries.len() as u32,
            lines_checksum: crc32fast::hash(&self.footer_entries),
        };
        trailer.write(&mut self.footer_entries);
        let end = u64::from(self.written.offset);
        let path = &self.segment.path;
        self.segment.file.write_at(&self.footer_entries, end).map_err(map_io_error(
            self.files.as_ref(),
            "write",
            path,
        ))?;
        self.segment.file.set_length(end + self.footer_entries.len() as u64).map_err(map_io_error(
            self.files.as_ref(),
            "shorten",
            path,
        ))?;
        self.sync()
    }

    /// Deletes an unneeded segment, or keeps it as a spare.
    pub(crate) fn retire(&mut self, number: u32, slot: Option<Arc<Slot>>) {
        self.space.retire(number, slot, self.segment_bytes);
    }

    /// Preallocates space for the buffered groups, and for the sync markers and footer that may follow, so
    /// that those writes cannot fail on a full disk.
    ///
    /// This does not sync. The fdatasync that acknowledges the groups also makes the new length durable,
    /// because the length is needed to read the data. A crash before then may leave any length between the
    /// old and the new, but loses no acknowledged data.
    fn reserve(&mut self) -> Result<(), StoreError> {
        let end = u64::from(self.buffer_offset) + self.buffer.len() as u64;
        let required = match self.records_end {
            JournalOffset { segment, offset } if segment == self.written.segment => {
                required_segment_size(u64::from(offset), self.footer_length()).max(end)
            }
            _ => end,
        };
        if required > self.reserved {
            let length = preallocation_length(required, self.segment_bytes, self.limit);
            let segment = &self.segment;
            self.space.retry_if_full(|_| segment.file.reserve(length)).map_err(map_io_error(
                self.files.as_ref(),
                "reserve space in",
                &segment.path,
            ))?;
            self.reserved = length;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StoreError> {
        let begin = Instant::now();
        let mut synced = self.segment.file.sync();
        if is_injected(Bug::IgnoredSyncError) {
            synced = Ok(());
        } else if is_injected(Bug::RetriedSync) && synced.is_err() {
            synced = self.segment.file.sync();
        }
        synced.map_err(map_io_error(self.files.as_ref(), "sync", &self.segment.path))?;
        self.stats.syncs += 1;
        self.stats.sync_us.add(u64::try_from(begin.elapsed().as_micros()).unwrap_or(u64::MAX));
        Ok(())
    }

    fn sync_directory(&mut self) -> Result<(), StoreError> {
        self.stats.syncs += 1;
        if is_injected(Bug::NoDirSync) {
            return Ok(());
        }
        self.files.sync_directory(DIRECTORY).map_err(map_io_error(self.files.as_ref(), "sync", DIRECTORY))
    }
}

/// Rounds `required` up to the next preallocation step. The result exceeds `limit` only if `required` does.
fn preallocation_length(required: u64, segment_bytes: u64, limit: u64) -> u64 {
    let step = align(STEP_BYTES.min(segment_bytes / 2)).max(crate::format::BLOCK);
    required.next_multiple_of(step).min(limit).max(required)
}

/// Creates a segment, recycling a spare if there is one. Returns the segment and its length.
fn create_segment(
    files: &dyn Files,
    segments: &Segments,
    space: &mut ReservedSpace,
    number: u32,
    reserve: u64,
) -> Result<(Arc<SegmentFile>, u64), StoreError> {
    let path = segment_path(number);
    let (file, bytes) = match space.take_spare(number)? {
        Some(SpareSegment { file, bytes }) if bytes >= reserve => (file, bytes),
        Some(SpareSegment { file, .. }) => {
            space.retry_if_full(|_| file.reserve(reserve)).map_err(map_io_error(
                files,
                "reserve space in",
                &path,
            ))?;
            (file, reserve)
        }
        None => {
            let create = |files: &dyn Files| files.create(&path, reserve);
            (space.retry_if_full(create).map_err(map_io_error(files, "create", &path))?, reserve)
        }
    };
    let segment = Arc::new(SegmentFile::new(files, number, file));
    segments.insert(Arc::clone(&segment));
    Ok((segment, bytes))
}
