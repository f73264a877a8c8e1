//! Startup and recovery: reads the data directory, and continues the journal in a new segment
//! (store.md#start-and-recovery).
//!
//! Nothing is served or removed before the new segment's first group, its sync marker and the checkpoint are
//! durable. Any failure aborts the startup, and the next one evaluates the journal again.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;

use super::chain::{Chain, JournalView};
use super::checkpoints;
use super::footer::visit_footer;
use super::reader::{DIRECTORY, ReadAhead, SegmentFile, Segments, parse_segment_number, segment_path};
use super::replay::{Replay, is_covered};
use super::space::ReservedSpace;
use super::version::{self, FORMAT};
use super::writer::{ResumePoint, StartIdentity, Writer};
use crate::bodies::{self, BodyFiles};
use crate::files::{Files, Lock, map_io_error};
use crate::format::checkpoint::{Checkpoint, SegmentEntry};
use crate::format::copies::Copier;
use crate::format::group;
use crate::format::record::{self, ParsedRecord, RecordHeader};
use crate::index::{Buffer, IndexConfig, IndexedSegment, RecoveredIndex, Row, SavedIndex, rebuild_at_start};
use crate::layout::JournalOffset;
use crate::ledger::{CountedOwners, Ledger};
use crate::planted::{Bug, is_injected};
use crate::{Id, Location, Recovered, StoreError};

/// The marker file that a restore creates. It is removed once the first batch after the restore is durable.
pub(crate) const RESTORED: &str = "restored";
/// The peak memory for each record that recovery restores without the index.
const RESTORED_RECORD_BYTES: u64 = 200;
/// The limit on start numbers, which have 24 bits in an id.
const STARTS_MAX: u32 = 1 << 24;

/// A recovered journal that is ready for writing.
#[derive(Debug)]
pub(crate) struct OpenedJournal {
    pub(crate) writer: Writer,
    pub(crate) segments: Arc<Segments>,
    pub(crate) ledger: Ledger,
    pub(crate) recovered: Recovered,
    pub(crate) index: Option<RecoveredIndex>,
    /// The version in the `format` file.
    pub(crate) version: u32,
}

/// The outcome of one recovery attempt.
#[derive(Debug)]
pub(crate) enum RecoveryOutcome {
    Opened(Box<OpenedJournal>),
    /// The index's summaries do not match the journal, so recovery must be repeated without them. If the
    /// attempt has already written its first group, it is treated as a startup that crashed.
    IndexIsStale {
        has_written: bool,
        next: IndexPlan,
    },
}

/// How a recovery attempt obtains its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexPlan {
    /// Use the index of the previous start, and rebuild it if it is unusable.
    Reuse,
    /// Rebuild the index before replaying the journal.
    Rebuild,
    /// Restore every message into memory, and build the index afterwards.
    Postpone,
}

/// Recovers the journal in a directory, and also returns the nonce of the new start. For a recovery in a
/// running process, `truncate_at` is the last synced offset.
pub(crate) fn open(
    files: &Arc<dyn Files>,
    lock: &dyn Lock,
    segment_bytes: u64,
    index: Option<&IndexConfig>,
    truncate_at: Option<JournalOffset>,
) -> Result<(OpenedJournal, u64), StoreError> {
    make_directories(files.as_ref())?;
    let is_recovery = truncate_at.is_some();
    let trusts_cache = is_recovery && is_injected(Bug::UnsyncedTailTrusted);
    let (mut truncate_at, mut index_plan) = (truncate_at.filter(|_| !trusts_cache), IndexPlan::Reuse);
    loop {
        let mut space = ReservedSpace::open(files, segment_bytes)?;
        let version = prepare_directory(files.as_ref(), lock, &mut space)?;
        let nonce = getrandom::u64().map_err(|error| StoreError::Io {
            action: "get random bits for",
            path: files.display_path(""),
            error: error.to_string(),
        })?;
        let index = index.cloned();
        let params = RecoveryParams {
            segment_bytes,
            nonce,
            version,
            truncate_at,
            is_recovery,
            trusts_cache,
            index,
            index_plan,
        };
        match recover(files, lock, space, &params)? {
            RecoveryOutcome::Opened(opened) => return Ok((*opened, nonce)),
            // The first group that this attempt wrote records the truncation point, so the next attempt does
            // not need it.
            RecoveryOutcome::IndexIsStale { has_written, next } => {
                (truncate_at, index_plan) = (truncate_at.filter(|_| !has_written), next);
            }
        }
    }
}

/// Initializes an empty directory as a store, or checks that an existing store's format is supported. Returns
/// the format version.
pub(crate) fn prepare_directory(
    files: &dyn Files,
    lock: &dyn Lock,
    space: &mut ReservedSpace,
) -> Result<u32, StoreError> {
    if let Some(found) = version::read(files)? {
        return Ok(found);
    }
    // The format file is written last, so a store without it was never used.
    let names = files.list(DIRECTORY).map_err(map_io_error(files, "list", DIRECTORY))?;
    if names.iter().any(|name| parse_segment_number(name).is_some()) {
        let problem = "it is missing, but there is a journal".to_owned();
        return Err(StoreError::Damaged { path: files.display_path(FORMAT), offset: 0, what: problem });
    }
    checkpoints::write(files, lock, space, &Checkpoint::default())
        .map_err(checkpoints::WriteError::into_error)?;
    let version = files.newest_format();
    version::write(space, version)?;
    Ok(version)
}

/// Creates the subdirectories that are missing.
pub(crate) fn make_directories(files: &dyn Files) -> Result<(), StoreError> {
    for directory in [DIRECTORY, bodies::DIRECTORY] {
        files.make_directory(directory).map_err(map_io_error(files, "create", directory))?;
    }
    Ok(())
}

/// The parameters of one recovery attempt.
#[derive(Debug)]
pub(crate) struct RecoveryParams {
    pub(crate) segment_bytes: u64,
    /// The random nonce for the groups that are written after this recovery.
    pub(crate) nonce: u64,
    /// The directory's format version.
    pub(crate) version: u32,
    /// The offset of the last successful sync, for a recovery in a running process. Later data is discarded
    /// even if the page cache has it (store.md#start-and-recovery).
    pub(crate) truncate_at: Option<JournalOffset>,
    /// Whether this is a recovery in a running process.
    pub(crate) is_recovery: bool,
    /// An injected bug that treats every valid group as durable.
    pub(crate) trusts_cache: bool,
    pub(crate) index: Option<IndexConfig>,
    pub(crate) index_plan: IndexPlan,
}

/// Opens the saved index, or rebuilds it. `tail` yields the offsets of the groups after the checkpoint.
fn open_index(
    params: &RecoveryParams,
    checkpoint: &Checkpoint,
    view: &JournalView,
    segments: &BTreeMap<u32, Arc<SegmentFile>>,
    tail: impl Iterator<Item = JournalOffset>,
) -> Result<Option<SavedIndex>, StoreError> {
    let Some(config) = &params.index else { return Ok(None) };
    let saved = match params.index_plan {
        IndexPlan::Reuse => SavedIndex::open(config, checkpoint),
        IndexPlan::Rebuild | IndexPlan::Postpone => SavedIndex::discard(config),
    };
    let reason = match saved {
        Ok(saved) => return Ok(Some(saved)),
        Err(_) if checkpoint.segments.is_empty() => return Ok(None),
        Err(_) if params.index_plan == IndexPlan::Postpone => {
            #[cfg(test)]
            crate::index::MISMATCHED_REBUILDS.set(crate::index::MISMATCHED_REBUILDS.get() + 1);
            tracing::warn!(
                "the rebuilt queue index disagrees with the journal; loading all entries into memory"
            );
            return Ok(None);
        }
        Err(reason) => reason,
    };
    let records = checkpoint.count_live_between(0, 0, u32::MAX, 0);
    tracing::info!(%reason, records, "rebuilding the queue index from the journal");
    let segments: Vec<_> = segments.values().cloned().collect();
    let rebuilt = rebuild_at_start(config, checkpoint, &segments, collect_deleted_ids(view, tail)?);
    let rebuilt = rebuilt.inspect_err(|error| {
        let mebibytes = (records * RESTORED_RECORD_BYTES).div_ceil(1 << 20);
        tracing::warn!(%error, "cannot build the queue index; this start needs about {mebibytes} MiB more memory");
    });
    Ok(rebuilt.ok())
}

/// Returns the ids of the messages that the commit and prepare records in these groups delete.
fn collect_deleted_ids(
    view: &JournalView,
    groups: impl Iterator<Item = JournalOffset>,
) -> Result<HashSet<Id>, StoreError> {
    let mut deleted = HashSet::new();
    for position in groups {
        let Some((_, payload)) = view.group(position)? else { continue };
        // Only the ids are used, so the location of each record does not matter.
        let location = Location { segment: position.segment, offset: 0, record: 0 };
        for parsed in split_records(&payload).filter_map(|record| record::parse(record, location)) {
            if let ParsedRecord::Commit { deletions, .. } | ParsedRecord::Prepare { deletions, .. } = parsed {
                deleted.extend(deletions);
            }
        }
    }
    Ok(deleted)
}

/// Replays the journal, and continues it under a new start number.
pub(crate) fn recover(
    files: &Arc<dyn Files>,
    lock: &dyn Lock,
    space: ReservedSpace,
    params: &RecoveryParams,
) -> Result<RecoveryOutcome, StoreError> {
    let checkpoint = checkpoints::read(files.as_ref())?;
    let checkpoint_at = checkpoint.position;
    let names = files.list(DIRECTORY).map_err(map_io_error(files.as_ref(), "list", DIRECTORY))?;
    let present: Vec<u32> = names.iter().filter_map(|name| parse_segment_number(name)).collect();
    let found = open_segments(files.as_ref(), &checkpoint, &present)?;
    let view = JournalView::new(&found, &checkpoint)?;
    let start = view.highest_start_number().max(checkpoint.start).saturating_add(1);
    if start >= STARTS_MAX {
        return Err(corruption_error(&view, checkpoint_at, "it has an invalid start number"));
    }
    let owners = params.index.as_ref().map(|config| CountedOwners(config.owners.clone()));
    let mut replay = Replay::new(BodyFiles::new(Arc::clone(files), start), owners.unwrap_or_default());
    let Chain { groups, synced_to: claim } = view.chain(&checkpoint, params.truncate_at)?;
    let claim = match groups.last() {
        Some(last) if params.trusts_cache => last.header.end(),
        _ => claim,
    };
    let tail = groups.iter().map(|group| group.header.position);
    let mut saved = open_index(params, &checkpoint, &view, &found, tail)?;
    let is_rebuilt = saved.as_ref().is_some_and(|saved| saved.is_rebuilt);
    let next = if is_rebuilt { IndexPlan::Postpone } else { IndexPlan::Rebuild };
    replay.buffer =
        params.index.as_ref().filter(|_| saved.is_some()).map(|config| Buffer::new(config.owners.clone()));
    let rows = saved.as_mut().map(|saved| std::mem::take(&mut saved.rows)).unwrap_or_default();
    for entry in &checkpoint.segments {
        let from = rows.partition_point(|row| row.location().segment < entry.number);
        let to = rows.partition_point(|row| row.location().segment <= entry.number);
        let indexed = saved.as_ref().and_then(|saved| saved.segment(entry.number));
        restore_segment(
            &view,
            &checkpoint,
            entry,
            indexed.map(|indexed| (indexed, &rows[from..to])),
            &mut replay,
        )?;
    }
    drop(rows);
    let is_stale =
        |replay: &Replay| saved.as_ref().is_some_and(|saved| !replay.matches_summaries(&saved.summaries));
    let mut from = ResumePoint { position: claim, checksum: checkpoint.previous_checksum };
    let (mut copier, mut copies) = (Copier::default(), Vec::new());
    for found in &groups {
        let Some((_, payload)) = view.group(found.header.position)? else {
            return Err(corruption_error(&view, found.header.position, "a group changed while it was read"));
        };
        if found.header.position >= claim {
            copy_group(&view, found.header.position, payload.into(), &mut copier, &mut copies)?;
            continue;
        }
        from.checksum = found.checksum;
        let position = found.header.position;
        let offset = position.offset + group::HEADER as u32;
        let first = Location { segment: position.segment, offset, record: found.header.first_record };
        replay.ledger.set_nonce(found.header.nonce);
        apply_all(&view, &payload, first, &mut replay)?;
        replay.ledger.set_end(position.segment, found.header.end().offset);
    }
    if is_stale(&replay) {
        return Ok(RecoveryOutcome::IndexIsStale { has_written: false, next });
    }
    let highest = present.iter().copied().chain([checkpoint_at.segment, claim.segment]).max().unwrap_or(0);
    let number =
        highest.checked_add(1).ok_or_else(|| corruption_error(&view, claim, "no segment number is left"))?;
    let segments = Arc::new(Segments::default());
    for segment in found.values() {
        segments.insert(Arc::clone(segment));
    }
    if is_injected(Bug::OrphansRemovedEarly) {
        remove_orphans(files.as_ref(), &replay.ledger);
    }
    let records: Vec<&[u8]> = copies.iter().map(Bytes::as_ref).collect();
    let mut writer = Writer::start(
        Arc::clone(&segments),
        space,
        params.segment_bytes,
        StartIdentity { start, nonce: params.nonce },
        number,
        from,
        &records,
    )?;
    replay.ledger.set_nonce(params.nonce);
    if params.is_recovery {
        writer.space.set_recyclable_from(number);
    }
    let copied = Location { segment: number, offset: group::HEADER as u32, record: 0 };
    apply_all(&view, &records.concat(), copied, &mut replay)?;
    replay.ledger.set_end(number, writer.written.offset);
    if !records.is_empty() && is_stale(&replay) {
        return Ok(RecoveryOutcome::IndexIsStale { has_written: true, next });
    }
    let buffer = replay.buffer.take();
    let (mut ledger, mut recovered) = replay.finish();
    let index = params.index.as_ref().map(|config| resume_index(config, saved, buffer, &mut recovered));
    let checkpoint = build_checkpoint(&ledger, start, params.nonce, writer.written, 1, 1);
    let checkpoint = Checkpoint { previous_checksum: writer.last_checksum, ..checkpoint };
    checkpoints::write(files.as_ref(), lock, &mut writer.space, &checkpoint)
        .map_err(checkpoints::WriteError::into_error)?;
    let version = version::upgrade(&mut writer.space, params.version)?;
    ledger.remove_segments(&ledger.dead_segments(number));
    let needed: Vec<u32> = ledger.segments().map(|(number, _)| number).collect();
    // Drop these references, or the segments would appear to be in use and could not be recycled.
    drop((view, found));
    for unneeded in present.iter().filter(|n| !needed.contains(n)) {
        let slot = segments.remove(*unneeded);
        writer.retire(*unneeded, slot);
    }
    remove_orphans(files.as_ref(), &ledger);
    drop(ledger.take_unreferenced_body_files());
    writer.space.refill();
    writer.space.set_aside_startup_reserve();
    recovered.restored =
        files.open(RESTORED).map_err(map_io_error(files.as_ref(), "open", RESTORED))?.is_some();
    Ok(RecoveryOutcome::Opened(Box::new(OpenedJournal {
        writer,
        segments,
        ledger,
        recovered,
        index,
        version,
    })))
}

/// Adds the records of the group at `position` to the copies for the start group.
fn copy_group(
    view: &JournalView,
    position: JournalOffset,
    payload: Bytes,
    copier: &mut Copier,
    copies: &mut Vec<Bytes>,
) -> Result<(), StoreError> {
    let segment = view.segment(position.segment);
    let segment = segment.ok_or_else(|| corruption_error(view, position, "its segment is missing"))?;
    let mut from = JournalOffset { offset: position.offset + group::HEADER as u32, ..position };
    for record in split_records(&payload) {
        copies.push(copier.copy(payload.slice_ref(record), from, |tail| segment.read_tail(tail))?);
        from.offset += record.len() as u32;
    }
    Ok(())
}

/// Removes the messages that summaries cover from `recovered`, and returns the index's initial state.
fn resume_index(
    config: &IndexConfig,
    saved: Option<SavedIndex>,
    buffer: Option<Buffer>,
    recovered: &mut Recovered,
) -> RecoveredIndex {
    if let Some(saved) = &saved {
        recovered.messages.retain(|message| !is_covered(&saved.summaries, message));
    }
    let buffer = buffer.unwrap_or_else(|| Buffer::new(config.owners.clone()));
    let messages = recovered.messages.iter().chain(recovered.prepared.iter().flat_map(|unit| &unit.messages));
    let loaded_owners =
        messages.filter(|message| buffer.is_indexed(message.owner)).map(|message| message.owner.0).collect();
    RecoveredIndex { saved, buffer, loaded_owners }
}

/// Removes the body files that no live record refers to. They all predate this startup, which has not written
/// any yet.
fn remove_orphans(files: &dyn Files, ledger: &Ledger) {
    let names = match files.list(bodies::DIRECTORY) {
        Ok(names) => names,
        Err(error) => return tracing::warn!(%error, "cannot list the body files"),
    };
    for number in names.iter().filter_map(|name| name.parse::<u64>().ok()) {
        if ledger.body_file(number).is_none() {
            let path = bodies::body_file_path(number);
            if let Err(error) = files.remove(&path) {
                tracing::warn!(%error, path = files.display_path(&path), "cannot remove an unused body file");
            }
        }
    }
}

/// Builds a checkpoint of the ledger at `position`. The caller must fill in the checksum `previous_checksum`.
pub(crate) fn build_checkpoint(
    ledger: &Ledger,
    start: u32,
    nonce: u64,
    position: JournalOffset,
    next_id: u64,
    next_unit: u64,
) -> Checkpoint {
    let (open_units, prepared) = ledger.units();
    let segments = ledger.entries(position.segment);
    Checkpoint {
        start,
        nonce,
        position,
        previous_checksum: 0,
        next_id,
        next_unit,
        segments,
        open_units,
        prepared,
    }
}

/// Opens the segments that the checkpoint lists, and all segments from its position on. Other segments are
/// leftovers.
fn open_segments(
    files: &dyn Files,
    checkpoint: &Checkpoint,
    present: &[u32],
) -> Result<BTreeMap<u32, Arc<SegmentFile>>, StoreError> {
    let listed = checkpoint.segments.iter().map(|s| s.number);
    let newer = present.iter().copied().filter(|n| *n >= checkpoint.position.segment);
    let mut found = BTreeMap::new();
    for number in listed.chain(newer) {
        let path = segment_path(number);
        match files.open(&path).map_err(map_io_error(files, "open", &path))? {
            Some(file) => found.insert(number, Arc::new(SegmentFile::new(files, number, file))),
            None => {
                let problem = "the checkpoint needs this segment, and it is missing".to_owned();
                return Err(StoreError::Damaged {
                    path: files.display_path(&path),
                    offset: 0,
                    what: problem,
                });
            }
        };
    }
    Ok(found)
}

/// Restores the live records of a segment that the checkpoint lists. `indexed` is the part that the index
/// covers, with the rows to restore from it. The footer is read only for the remainder.
fn restore_segment(
    view: &JournalView,
    checkpoint: &Checkpoint,
    entry: &SegmentEntry,
    indexed: Option<(&IndexedSegment, &[Row])>,
    replay: &mut Replay,
) -> Result<(), StoreError> {
    let Some(segment) = view.segment(entry.number) else { return Ok(()) };
    replay.restore(entry, view.segment_nonce(entry)?);
    let mut read_ahead = ReadAhead::default();
    let mut restore = |row: &Row, replay: &mut Replay| {
        let unit = row.unit().filter(|unit| checkpoint.is_undecided(*unit));
        let (location, length) = (row.location(), row.length());
        if let Some(message) = row.message().filter(|_| !row.has_file()) {
            replay.restore_message(message, unit, None);
            return Ok(());
        }
        match record::parse(&read_ahead.record(segment, location.offset, length)?, location) {
            Some(ParsedRecord::Keyed(_, change)) => replay.restore_keyed(unit, change, location),
            Some(ParsedRecord::Prepare { unit, deletions, note }) => {
                replay.restore_prepare(unit, deletions, note, location);
            }
            Some(ParsedRecord::Message(message, _, name)) => {
                replay.restore_message(message, unit, name);
            }
            _ => {
                return Err(segment
                    .corruption_error(location.offset, "a live record does not match its footer entry"));
            }
        }
        Ok(())
    };
    let mut first_record = 0;
    if let Some((indexed, rows)) = indexed {
        replay.ledger.restore_indexed(entry, indexed);
        for row in rows {
            replay.ledger.undo_restore_indexed(row.location());
            restore(row, replay)?;
        }
        first_record = indexed.records;
        if first_record >= entry.records {
            return Ok(());
        }
    }
    let mut restore_if_live = |location: Location, head: &RecordHeader| {
        if location.offset >= entry.end || location.record < first_record || entry.is_dead(location.record) {
            return Ok(());
        }
        let row = Row::from_head(segment, location, head)?;
        if let Some(buffer) = &mut replay.buffer {
            buffer.add(row);
        }
        restore(&row, replay)
    };
    if visit_footer(segment, &mut restore_if_live)? {
        return Ok(());
    }
    view.scan(entry.number, entry.end, |header, payload| {
        let mut lines = Vec::new();
        let mut offset = header.position.offset + group::HEADER as u32;
        for record in split_records(payload) {
            record::write_footer_entries(&mut lines, offset, record);
            offset += record.len() as u32;
        }
        let mut cursor = crate::format::Cursor::new(&lines);
        for record in (header.first_record..).take(header.records as usize) {
            let Some((offset, head)) = RecordHeader::read_footer_entry(&mut cursor) else {
                return Err(segment.corruption_error(
                    header.position.offset,
                    "a group has fewer records than its header declares",
                ));
            };
            restore_if_live(Location { segment: entry.number, offset, record }, &head)?;
        }
        Ok(())
    })
}

/// Replays the records in a group's payload. `location` is the location of the first record.
fn apply_all(
    view: &JournalView,
    payload: &[u8],
    mut location: Location,
    replay: &mut Replay,
) -> Result<(), StoreError> {
    let position = JournalOffset { segment: location.segment, offset: location.offset };
    let mut rest = payload;
    while !rest.is_empty() {
        let parsed =
            record::first_valid_record(rest).and_then(|r| Some((r.len(), record::parse(r, location)?)));
        let Some((length, parsed)) = parsed else {
            return Err(corruption_error(view, position, "a group that verifies contains an invalid record"));
        };
        let records = record::record_count(&parsed);
        replay.apply(parsed, location, length as u64);
        location.offset += length as u32;
        location.record += records;
        rest = &rest[length..];
    }
    Ok(())
}

/// Splits a payload into records, and stops at the first invalid one.
pub(crate) fn split_records(mut payload: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let record = record::first_valid_record(payload)?;
        payload = &payload[record.len()..];
        Some(record)
    })
}

fn corruption_error(view: &JournalView, position: JournalOffset, problem: &str) -> StoreError {
    match view.segment(position.segment) {
        Some(segment) => segment.corruption_error(position.offset, problem),
        None => StoreError::Damaged {
            path: segment_path(position.segment),
            offset: u64::from(position.offset),
            what: problem.to_owned(),
        },
    }
}
