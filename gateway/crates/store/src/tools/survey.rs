//! Reads a whole store to find its contents and all of its faults. `check`, `stat` and `salvage` are built on
//! the result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::contents::{Contents, Message};
use super::lookahead::Lookahead;
use super::messages::{self, UnreadableMessage};
use super::segment::{
    DIRECTORY, Footer, IntactRecord, LostRecords, Payload, Records, Segment, parse_segment_number,
    segment_path,
};
use super::source::Source;
use super::stale;
use super::walk::{Group, Hole, JournalReader, Step};
use crate::format::VERSION;
use crate::format::checkpoint::{Checkpoint, SegmentEntry};
use crate::format::group::HEADER;
use crate::format::record::{KINDS, Kind, ParsedRecord};
use crate::layout::JournalOffset;
use crate::{Location, StoreError, UnitId};

/// The checkpoint's path.
pub(crate) const CHECKPOINT: &str = "checkpoint";

/// The result of reading the checkpoint file.
#[derive(Debug)]
pub(crate) enum CheckpointState {
    Missing,
    Broken,
    /// A valid checkpoint, and whether both of its copies verify.
    Valid(Checkpoint, bool),
}

/// The information collected about one segment.
#[derive(Debug, Default, Clone)]
pub(crate) struct SegmentInfo {
    pub(crate) file_bytes: u64,
    /// The end offset of the groups that were read.
    pub(crate) end: u32,
    pub(crate) records: u32,
    /// The end offset of the last written data: the footer, or the last group even if startup would ignore
    /// it.
    pub(crate) used: u64,
    pub(crate) start: u32,
    pub(crate) sealed: bool,
    /// Whether the segment is before the checkpoint's position and the checkpoint does not list it.
    pub(crate) leftover: bool,
    /// Whether any record that was read, live or dead, is a compact message.
    pub(crate) has_compact: bool,
    /// The total size of the bodies in dead records that live messages share.
    pub(crate) shared_bytes: u64,
}

/// A location in a segment that differs from what was written.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) segment: u32,
    pub(crate) offset: u64,
    pub(crate) description: String,
    pub(crate) kind: FaultKind,
    pub(crate) lost: Vec<LostRecords>,
    /// Whether more records than those in `lost` may be missing.
    pub(crate) is_extent_unknown: bool,
}

/// The kind of data that a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// A required segment is missing.
    Missing,
    /// Damage in the journal after the checkpoint, which makes startup fail. The lost records may have
    /// deleted other messages.
    Journal,
    /// Damage to records that the checkpoint lists as live, or to a body that live messages share.
    Live,
    /// Damage that affects only dead records, or no records at all.
    Dead,
    /// An invalid footer. The groups are read instead.
    Footer,
    /// Damage to bytes that are never read.
    Unread,
}

/// The contents and faults of a store.
#[derive(Debug)]
pub(crate) struct StoreScan {
    pub(crate) checkpoint: CheckpointState,
    pub(crate) segments: BTreeMap<u32, SegmentInfo>,
    /// The names of the entries in the journal directory that are not segments.
    pub(crate) unknown_entries: Vec<String>,
    pub(crate) contents: Contents,
    pub(crate) faults: Vec<Fault>,
    /// The total size of the records of each kind, including dead ones.
    pub(crate) bytes_by_kind: [u64; KINDS],
    pub(crate) starts: Vec<u32>,
    /// The end of the journal.
    pub(crate) end: JournalOffset,
    /// The units that are open at the end of the journal. The next startup backs them out.
    pub(crate) open_units: Vec<UnitId>,
    pub(crate) newest_start: u32,
    /// The inclusive ranges of segment numbers that are missing and may have been needed. Only a salvage
    /// without a checkpoint fills this in.
    pub(crate) missing: Vec<(u32, u32)>,
}

impl StoreScan {
    /// Returns the format version `declared`, or a higher one if the records need it.
    pub(crate) fn format_at_least(&self, declared: u32) -> u32 {
        if self.segments.values().any(|info| info.has_compact) { VERSION } else { declared }
    }
}

impl Fault {
    pub(crate) fn to_error(&self, source: &Source) -> StoreError {
        let path = source.display_path(&segment_path(self.segment));
        StoreError::Damaged { path, offset: self.offset, what: self.description.clone() }
    }
}

pub(crate) fn read_checkpoint(source: &Source) -> Result<CheckpointState, StoreError> {
    let Some(bytes) = source.read(CHECKPOINT)? else { return Ok(CheckpointState::Missing) };
    Ok(Checkpoint::decode(&bytes).map_or(CheckpointState::Broken, |(checkpoint, both_valid)| {
        CheckpointState::Valid(checkpoint, both_valid)
    }))
}

/// Options for scanning a store.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Options {
    /// Whether to trust start numbers that the rules in disk-format.md do not identify (see
    /// [`JournalReader::new`]).
    pub(crate) lenient: bool,
    /// Whether to continue past gaps, treating units that may have been decided in a gap as committed.
    pub(crate) salvage: bool,
}

/// Reads the checkpoint and all segments of a store.
pub(crate) fn scan_store(source: &Source, options: Options) -> Result<StoreScan, StoreError> {
    let found = read_checkpoint(source)?;
    let (mut numbers, mut unknown_entries) = (Vec::new(), Vec::new());
    for entry in source.list(DIRECTORY)? {
        match parse_segment_number(&entry.name).filter(|_| !entry.is_directory) {
            Some(number) => numbers.push(number),
            None => unknown_entries.push(entry.name),
        }
    }
    let mut segments = BTreeMap::new();
    for number in &numbers {
        if let Some(segment) = Segment::open(source, *number)? {
            segments.insert(*number, segment);
        }
    }
    let checkpoint = match &found {
        CheckpointState::Valid(checkpoint, _) => checkpoint.clone(),
        CheckpointState::Missing | CheckpointState::Broken => Checkpoint::default(),
    };
    let has_checkpoint = matches!(found, CheckpointState::Valid(..));
    let journal = JournalReader::new(segments, has_checkpoint.then_some(&checkpoint), options.lenient)?;
    let mut surveyor = StoreScanner {
        journal: &journal,
        segments: BTreeMap::new(),
        contents: Contents::new(!has_checkpoint),
        faults: Vec::new(),
        damaged_ranges: BTreeMap::new(),
        bytes_by_kind: [0; KINDS],
    };
    let mut lookahead = Lookahead::default();
    let mut dropped = BTreeSet::new();
    if options.salvage && !has_checkpoint {
        dropped = stale::read(source, &journal, &mut lookahead)?;
    }
    surveyor.inspect_files(&checkpoint, has_checkpoint)?;
    for entry in &checkpoint.segments {
        surveyor.read_listed_segment(&checkpoint, entry)?;
    }
    let oldest = journal.segments.keys().next().copied().unwrap_or(0);
    let position =
        if has_checkpoint { checkpoint.position } else { JournalOffset { segment: oldest, offset: 0 } };
    let walk = journal.walk(position, has_checkpoint.then_some(checkpoint.previous_checksum))?;
    if options.salvage {
        lookahead.scan(&journal, &walk, has_checkpoint, &dropped)?;
        surveyor.contents.seed(&lookahead);
    }
    for (index, step) in walk.steps.iter().enumerate() {
        let info = lookahead.steps.get(index);
        if let Some(info) = info {
            surveyor.contents.batch_start = info.batch_start;
            if let Some(start) = info.start {
                surveyor.contents.apply_restart(start, &lookahead);
            }
        }
        match step {
            Step::Group(group) => surveyor.replay_group(group)?,
            // Without a checkpoint, a segment that was removed normally cannot be distinguished from a lost
            // one.
            Step::Hole(hole) if !has_checkpoint && journal.spans_missing_segment(hole) => {
                surveyor.check_adjacent_segments(hole)?;
            }
            Step::Hole(hole) => surveyor.replay_hole(hole)?,
        }
        if let Some((at, unknown)) = info.and_then(|info| info.gap) {
            surveyor.contents.handle_gap(at, unknown, &lookahead);
        }
    }
    if options.salvage {
        surveyor.contents.finish(walk.end, &lookahead);
    }
    let open_units = surveyor.contents.open_units();
    open_units.iter().for_each(|unit| surveyor.contents.back_out(*unit));
    surveyor.verify_compact_messages()?;
    let StoreScanner { segments: segment_infos, contents, faults, bytes_by_kind, .. } = surveyor;
    let starts = journal.starts();
    let newest_start = starts.last().copied().unwrap_or(0).max(checkpoint.start);
    Ok(StoreScan {
        checkpoint: found,
        segments: segment_infos,
        unknown_entries,
        contents,
        faults,
        bytes_by_kind,
        starts,
        end: walk.end,
        open_units,
        newest_start,
        missing: lookahead.missing,
    })
}

#[derive(Debug)]
struct StoreScanner<'a> {
    journal: &'a JournalReader,
    segments: BTreeMap<u32, SegmentInfo>,
    contents: Contents,
    faults: Vec<Fault>,
    /// The damaged ranges that may contain a shared tail, by their beginning.
    damaged_ranges: BTreeMap<JournalOffset, DamagedRange>,
    bytes_by_kind: [u64; KINDS],
}

#[derive(Debug)]
struct DamagedRange {
    end: JournalOffset,
    /// The index of the range's fault.
    fault: usize,
}

impl StoreScanner<'_> {
    /// Reads the length and footer of each segment file, and marks the segments that are not needed.
    fn inspect_files(&mut self, checkpoint: &Checkpoint, has_checkpoint: bool) -> Result<(), StoreError> {
        for (number, segment) in &self.journal.segments {
            let needed = *number >= checkpoint.position.segment
                || checkpoint.segments.iter().any(|entry| entry.number == *number);
            let footer = segment.footer()?;
            let mut info = SegmentInfo { file_bytes: segment.input.length, ..SegmentInfo::default() };
            info.leftover = has_checkpoint && !needed;
            info.start = segment.header(0)?.map_or(0, |(header, _)| header.start);
            if let Footer::Valid(trailer, _) = &footer {
                (info.sealed, info.end, info.records) = (true, trailer.end, trailer.records);
                info.used = segment.input.length;
            } else if *number >= checkpoint.position.segment {
                segment.for_each_header(0, u64::MAX, |header, _| {
                    info.used = info.used.max(u64::from(header.end().offset));
                    true
                })?;
                info.used = info.used.min(segment.input.length);
            }
            self.segments.insert(*number, info);
            if matches!(footer, Footer::Broken) && needed {
                let description = "the footer is ignored, and the groups are read instead".to_owned();
                self.add_fault(*number, segment.input.length, description, FaultKind::Footer, Vec::new());
            }
        }
        Ok(())
    }

    fn add_fault(
        &mut self,
        segment: u32,
        offset: u64,
        description: String,
        kind: FaultKind,
        lost: Vec<LostRecords>,
    ) {
        self.faults.push(Fault { segment, offset, description, kind, lost, is_extent_unknown: false });
    }

    /// Remembers the extent of the fault that is added next.
    fn add_damaged_range(&mut self, segment: u32, range: Range<u32>) {
        let damaged =
            DamagedRange { end: JournalOffset { segment, offset: range.end }, fault: self.faults.len() };
        self.damaged_ranges.insert(JournalOffset { segment, offset: range.start }, damaged);
    }

    /// Verifies the packed fronts and shared tails of the live messages, and removes the unreadable ones.
    fn verify_compact_messages(&mut self) -> Result<(), StoreError> {
        let mut by_segment: BTreeMap<u32, Vec<&Message>> = BTreeMap::new();
        for message in self.contents.messages.values() {
            by_segment.entry(message.entry.place.segment).or_default().push(message);
        }
        let mut unreadable = Vec::new();
        for (number, live) in by_segment {
            let info = self.segments.get_mut(&number).filter(|info| info.has_compact);
            let Some((info, segment)) = info.zip(self.journal.segments.get(&number)) else { continue };
            let verification = messages::verify(segment, live)?;
            info.shared_bytes = verification.shared_bytes;
            unreadable.extend(verification.unreadable);
        }
        unreadable.into_iter().for_each(|message| self.add_unreadable(message));
        Ok(())
    }

    /// Adds a message to the fault that makes it unreadable. That fault may have seemed to affect only dead
    /// records.
    fn add_unreadable(&mut self, message: UnreadableMessage) {
        let UnreadableMessage { id, record, offset, description } = message;
        self.contents.messages.remove(&id);
        let at = JournalOffset { segment: record.location.segment, offset };
        let known = self.damaged_ranges.range(..=at).next_back().filter(|(_, range)| at < range.end);
        let Some(fault) = known.map(|(_, range)| &mut self.faults[range.fault]) else {
            self.add_damaged_range(at.segment, offset..offset.saturating_add(1));
            return self.add_fault(
                at.segment,
                offset.into(),
                description.to_owned(),
                FaultKind::Live,
                vec![record],
            );
        };
        if std::mem::replace(&mut fault.kind, FaultKind::Live) == FaultKind::Dead {
            fault.lost.clear();
        }
        fault.lost.push(record);
    }

    fn count_record(&mut self, intact: &IntactRecord) {
        if intact.has_compact {
            self.segments.entry(intact.location.segment).or_default().has_compact = true;
        }
        let kind = match intact.parsed {
            ParsedRecord::Message(..) => Kind::Message,
            ParsedRecord::Keyed(..) => Kind::Keyed,
            ParsedRecord::Commit { .. } => Kind::Commit,
            ParsedRecord::BackOut(_) => Kind::BackOut,
            ParsedRecord::Prepare { .. } => Kind::Prepare,
            ParsedRecord::Moved(_) => Kind::Moved,
        };
        self.bytes_by_kind[kind as usize - 1] += u64::from(intact.length);
    }

    /// Reads a segment that the checkpoint lists, verifying both live and dead records up to its listed end.
    fn read_listed_segment(
        &mut self,
        checkpoint: &Checkpoint,
        entry: &SegmentEntry,
    ) -> Result<(), StoreError> {
        let Some(segment) = self.journal.segments.get(&entry.number) else {
            let description =
                format!("the checkpoint needs this segment ({} records), and it is missing", entry.records);
            let location = Location { segment: entry.number, ..Location::default() };
            let live = (0..entry.records).filter(|record| !entry.is_dead(*record)).count() as u32;
            let lost = (live > 0).then_some(LostRecords { location, count: live, head: None });
            self.add_fault(entry.number, 0, description, FaultKind::Missing, lost.into_iter().collect());
            return Ok(());
        };
        let footer = segment.footer()?;
        let (mut at, mut number) = (0, 0);
        while at < entry.end {
            let header = segment.header(u64::from(at))?.filter(|(h, _)| self.journal.has_known_start(h));
            if let Some((header, _)) = header.filter(|(header, _)| header.position.offset < entry.end) {
                let first = first_record_location(segment.number, at, header.first_record);
                let (bytes, is_intact) = segment.payload(&header)?.unwrap_or_default();
                let payload = Payload { first, count: header.records, bytes: &bytes, exact: true };
                let records = payload.records(if is_intact { None } else { footer.lines() });
                let agrees = is_intact && self.footer_matches(&records, &footer);
                self.restore_live_records(checkpoint, entry, &records);
                if !is_intact {
                    let description = "the group's payload does not verify".to_owned();
                    self.add_listed_fault(entry, at..header.end().offset, description, records.lost);
                } else if !records.lost.is_empty() {
                    let description = "a group that verifies contains an invalid record".to_owned();
                    self.add_listed_fault(entry, at..header.end().offset, description, records.lost);
                } else if !agrees {
                    let description = "the footer does not match the records".to_owned();
                    self.add_fault(segment.number, u64::from(at), description, FaultKind::Live, Vec::new());
                }
                if !segment.is_padding_zero(&header)? {
                    let description = "unexpected bytes follow the group".to_owned();
                    self.add_fault(segment.number, u64::from(at), description, FaultKind::Unread, Vec::new());
                }
                number = header.first_record.saturating_add(header.records);
                at = header.end().offset;
                continue;
            }
            let mut next = None;
            segment.for_each_header(u64::from(at), u64::from(entry.end), |header, _| {
                next = self.journal.has_known_start(header).then_some(*header);
                next.is_none()
            })?;
            let to = next.map_or(entry.end, |header| header.position.offset);
            let until = next.map_or(entry.records, |header| header.first_record);
            let records = records_between(segment, at, to, number, until, footer.lines())?;
            self.restore_live_records(checkpoint, entry, &records);
            let description = format!("the header of the group does not verify; the next one is at {to}");
            self.add_listed_fault(entry, at..to, description, records.lost);
            (at, number) = (to, until);
        }
        let info = self.segments.entry(entry.number).or_default();
        info.end = info.end.max(entry.end);
        info.records = info.records.max(entry.records);
        Ok(())
    }

    /// Returns `true` if the footer's entries match the records, or there is no valid footer.
    fn footer_matches(&self, records: &Records, footer: &Footer) -> bool {
        let Footer::Valid(_, lines) = footer else { return true };
        records.intact.iter().all(|intact| {
            let line = lines.get(intact.location.record as usize);
            line.is_some_and(|(offset, head)| {
                let same = *offset == intact.location.offset && head.length == intact.length;
                same && match &intact.parsed {
                    ParsedRecord::Message(entry, unit, _) => {
                        head.unit == *unit
                            && head.index_entry(intact.location).is_some_and(|line| {
                                let body_length = entry.body_length;
                                crate::RecoveredMessage { body_length, ..line } == *entry
                            })
                    }
                    ParsedRecord::Keyed(unit, _) => head.kind == Kind::Keyed && head.unit == *unit,
                    ParsedRecord::Commit { unit, .. } => head.kind == Kind::Commit && head.unit == *unit,
                    ParsedRecord::BackOut(unit) => head.kind == Kind::BackOut && head.unit == Some(*unit),
                    ParsedRecord::Prepare { unit, .. } => {
                        head.kind == Kind::Prepare && head.unit == Some(*unit)
                    }
                    ParsedRecord::Moved(_) => head.kind == Kind::Moved,
                }
            })
        })
    }

    /// Adds the records that the checkpoint lists as live to the contents.
    fn restore_live_records(&mut self, checkpoint: &Checkpoint, entry: &SegmentEntry, records: &Records) {
        let is_undecided = |unit: &UnitId| {
            checkpoint.open_units.binary_search(unit).is_ok()
                || checkpoint.prepared.binary_search(unit).is_ok()
        };
        let live = |location: &Location| !entry.is_dead(location.record);
        for intact in &records.intact {
            self.count_record(intact);
            match &intact.parsed {
                ParsedRecord::Commit { changes, .. } => {
                    for (change, location) in changes.iter().filter(|(_, location)| live(location)) {
                        let keyed = ParsedRecord::Keyed(None, change.clone());
                        self.contents.restore(&keyed, *location, 0, is_undecided);
                    }
                }
                ParsedRecord::Moved(copies) => {
                    for copy in copies.iter().filter(|copy| live(&copy.to)) {
                        self.contents.restore(&copy.parsed, copy.to, copy.bytes as u32, is_undecided);
                    }
                }
                parsed if live(&intact.location) => {
                    self.contents.restore(parsed, intact.location, intact.length, is_undecided);
                }
                _ => {}
            }
        }
    }

    /// Records a fault in a listed segment, classified by whether any lost record is live.
    fn add_listed_fault(
        &mut self,
        entry: &SegmentEntry,
        range: Range<u32>,
        description: String,
        lost: Vec<LostRecords>,
    ) {
        let count_live = |lost: &LostRecords| {
            // A damaged header may claim billions of records. Records beyond the checkpoint entry's count are
            // dead.
            let end = lost.location.record.saturating_add(lost.count).min(entry.records);
            (lost.location.record..end).filter(|record| !entry.is_dead(*record)).count()
        };
        let live: Vec<LostRecords> = lost
            .iter()
            .filter(|lost| count_live(lost) > 0)
            .map(|lost| LostRecords { count: count_live(lost) as u32, ..*lost })
            .collect();
        let at = range.start;
        self.add_damaged_range(entry.number, range);
        if live.is_empty() {
            self.add_fault(entry.number, u64::from(at), description, FaultKind::Dead, lost);
        } else {
            self.add_fault(entry.number, u64::from(at), description, FaultKind::Live, live);
        }
    }

    /// Replays a group that comes after the checkpoint.
    fn replay_group(&mut self, group: &Group) -> Result<(), StoreError> {
        let header = &group.header;
        let Some(segment) = self.journal.segments.get(&header.position.segment) else { return Ok(()) };
        let records = read_step_records(self.journal, &Step::Group(*group))?;
        self.replay(&records);
        let offset = u64::from(header.position.offset);
        if !group.is_intact {
            let description = "the group's payload does not verify".to_owned();
            self.add_fault(segment.number, offset, description, FaultKind::Journal, records.lost);
        } else if !records.lost.is_empty() {
            let description = "a group that verifies contains an invalid record".to_owned();
            self.add_fault(segment.number, offset, description, FaultKind::Journal, records.lost);
        }
        if !segment.is_padding_zero(header)? {
            let description = "unexpected bytes follow the group".to_owned();
            self.add_fault(segment.number, offset, description, FaultKind::Unread, Vec::new());
        }
        let info = self.segments.entry(segment.number).or_default();
        info.end = info.end.max(header.end().offset);
        info.records = info.records.max(header.first_record.saturating_add(header.records));
        Ok(())
    }

    fn replay(&mut self, records: &Records) {
        for intact in &records.intact {
            self.count_record(intact);
            self.contents.apply(&intact.parsed, intact.location, intact.length);
        }
    }

    /// Records a fault for a hole, and replays the records in it that verify individually.
    fn replay_hole(&mut self, hole: &Hole) -> Result<(), StoreError> {
        let Hole { at, description, records, .. } = hole;
        let found = read_step_records(self.journal, &Step::Hole(hole.clone()))?;
        self.replay(&found);
        self.add_fault(at.segment, u64::from(at.offset), description.clone(), FaultKind::Journal, found.lost);
        if records.is_none()
            && let Some(fault) = self.faults.last_mut()
        {
            fault.is_extent_unknown = true;
        }
        Ok(())
    }

    /// Handles a hole that spans a missing segment. The segment may have been removed normally, so only
    /// unreadable parts of the adjacent segments are faults.
    fn check_adjacent_segments(&mut self, hole: &Hole) -> Result<(), StoreError> {
        let Hole { at, to, .. } = *hole;
        let end = self.segments.get(&at.segment).filter(|info| info.sealed).map(|info| info.end);
        let mut damaged = Vec::new();
        if let Some(end) = end.filter(|end| *end > at.offset) {
            damaged.push((at, JournalOffset { offset: end, ..at }));
        }
        if to.offset > 0 && self.journal.segments.contains_key(&to.segment) {
            damaged.push((JournalOffset { offset: 0, ..to }, to));
        }
        for (at, to) in damaged {
            let description = format!("the group does not verify, and the segment continues up to {to}");
            self.replay_hole(&Hole { at, to, description, records: None })?;
        }
        Ok(())
    }
}

/// Returns the records of a group, or the records in a hole that verify individually.
pub(super) fn read_step_records(journal: &JournalReader, step: &Step) -> Result<Records, StoreError> {
    match step {
        Step::Group(Group { header, is_intact }) => {
            let Some(segment) = journal.segments.get(&header.position.segment) else {
                return Ok(Records::default());
            };
            let first = first_record_location(segment.number, header.position.offset, header.first_record);
            let bytes = segment.payload(header)?.map(|payload| payload.0).unwrap_or_default();
            let footer = if *is_intact { Footer::None } else { segment.footer()? };
            let payload = Payload { first, count: header.records, bytes: &bytes, exact: true };
            Ok(payload.records(footer.lines()))
        }
        Step::Hole(Hole { at, to, records: Some((first, until)), .. }) => {
            let Some(segment) = journal.segments.get(&at.segment) else { return Ok(Records::default()) };
            let footer = segment.footer()?;
            records_between(segment, at.offset, to.offset, *first, *until, footer.lines())
        }
        Step::Hole(_) => Ok(Records::default()),
    }
}

fn first_record_location(segment: u32, group: u32, record: u32) -> Location {
    Location { segment, offset: group.saturating_add(HEADER as u32), record }
}

/// Returns the records between two offsets of a segment, where the group header at the first offset is
/// damaged.
fn records_between(
    segment: &Segment,
    from: u32,
    to: u32,
    first: u32,
    until: u32,
    lines: Option<&super::segment::FooterEntryList>,
) -> Result<Records, StoreError> {
    let location = first_record_location(segment.number, from, first);
    let bytes =
        segment.input.read(u64::from(location.offset), to.saturating_sub(location.offset) as usize)?;
    let payload =
        Payload { first: location, count: until.saturating_sub(first), bytes: &bytes, exact: false };
    Ok(payload.records(lines))
}
