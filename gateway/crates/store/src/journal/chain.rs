//! Finds the valid groups after the checkpoint (store.md#start-and-recovery, steps 1 and 2). It locates the
//! start groups (the first group written at each startup), follows the checksum chain between them, and
//! checks the end against the synced offsets that later headers record.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::reader::SegmentFile;
use crate::StoreError;
use crate::format::BLOCK;
use crate::format::checkpoint::{Checkpoint, SegmentEntry};
use crate::format::group::{GroupHeader, GroupKind, HEADER};
use crate::layout::JournalOffset;
use crate::planted::{Bug, is_injected};

/// The read size when scanning for group headers.
const SCAN_BYTES: usize = 1 << 20;

/// The segment files found at startup.
#[derive(Debug)]
pub(crate) struct JournalView {
    segments: BTreeMap<u32, (Arc<SegmentFile>, u64)>,
    /// The known start numbers and their nonces. A header with any other pair is message data that resembles
    /// a header.
    starts: HashSet<(u32, u64)>,
}

/// A group that has passed verification.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VerifiedGroup {
    pub(crate) header: GroupHeader,
    pub(crate) checksum: u32,
}

/// The valid groups after the checkpoint, in order.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) groups: Vec<VerifiedGroup>,
    /// The offset up to which the journal is known to be synced.
    pub(crate) synced_to: JournalOffset,
}

/// A contiguous part of the journal. It begins at the checkpoint or at the first group of a startup, and ends
/// at the offset from which the next startup continues.
struct JournalSpan {
    begin: JournalOffset,
    limit: Option<JournalOffset>,
}

impl JournalView {
    pub(crate) fn new(
        segments: &BTreeMap<u32, Arc<SegmentFile>>,
        checkpoint: &Checkpoint,
    ) -> Result<Self, StoreError> {
        let mut view = Self { segments: BTreeMap::new(), starts: HashSet::new() };
        view.starts.insert((checkpoint.start, checkpoint.nonce));
        for (number, segment) in segments {
            view.segments.insert(*number, (Arc::clone(segment), segment.length()?));
            // A segment is written under one start number only, and its header at offset 0 can be trusted
            // because no message data is stored there.
            if let Some((header, _)) = view.raw_header(JournalOffset { segment: *number, offset: 0 })? {
                view.starts.insert((header.start, header.nonce));
            }
        }
        Ok(view)
    }

    /// Returns the highest start number found in the checkpoint or the segments.
    pub(crate) fn highest_start_number(&self) -> u32 {
        self.starts.iter().map(|s| s.0).max().unwrap_or(0)
    }

    /// Returns the segment with this number.
    pub(crate) fn segment(&self, number: u32) -> Option<&Arc<SegmentFile>> {
        self.segments.get(&number).map(|s| &s.0)
    }

    /// Returns the nonce under which a listed segment was written, and checks it against the checkpoint. A
    /// segment from another store could have the same number and valid groups.
    pub(crate) fn segment_nonce(&self, entry: &SegmentEntry) -> Result<u64, StoreError> {
        let at = JournalOffset { segment: entry.number, offset: 0 };
        let found = self.raw_header(at)?.map(|(header, _)| header.nonce);
        match (found, entry.nonce) {
            // The segment is empty or its first header is damaged. Reading the footer or scanning the groups
            // will show which.
            (None, _) => Ok(entry.nonce.unwrap_or_default()),
            (Some(found), None) => Ok(found),
            (Some(found), Some(listed)) if found == listed => Ok(found),
            (Some(_), Some(_)) => {
                let problem =
                    "the segment is not the one that the checkpoint lists: it belongs to another store";
                Err(self.corruption_error(at, problem.to_owned()))
            }
        }
    }

    fn raw_header(&self, at: JournalOffset) -> Result<Option<(GroupHeader, u32)>, StoreError> {
        let Some((segment, length)) = self.segments.get(&at.segment) else { return Ok(None) };
        if u64::from(at.offset) + HEADER > *length {
            return Ok(None);
        }
        let bytes = segment.read(u64::from(at.offset), HEADER as usize)?;
        Ok(GroupHeader::decode(&bytes).filter(|(header, _)| header.position == at))
    }

    /// Returns the header at `at` and its checksum, if it is valid and belongs to a known start.
    fn header(&self, at: JournalOffset) -> Result<Option<(GroupHeader, u32)>, StoreError> {
        let header = self.raw_header(at)?;
        Ok(header.filter(|(header, _)| self.starts.contains(&(header.start, header.nonce))))
    }

    /// Returns the group at `at` and its payload, if both pass verification.
    pub(crate) fn group(&self, at: JournalOffset) -> Result<Option<(VerifiedGroup, Vec<u8>)>, StoreError> {
        let Some((header, checksum)) = self.header(at)? else { return Ok(None) };
        let Some((segment, length)) = self.segments.get(&at.segment) else { return Ok(None) };
        let begin = u64::from(at.offset) + HEADER;
        if begin + u64::from(header.payload_length) > *length {
            return Ok(None);
        }
        // A record is at least 24 bytes long. Rejecting impossible counts bounds the allocations that depend
        // on them.
        if u64::from(header.records) * 24 > u64::from(header.payload_length)
            || u64::from(header.first_record) * 24 > u64::from(at.offset)
        {
            return Ok(None);
        }
        let payload = segment.read(begin, header.payload_length as usize)?;
        let is_valid = payload.len() == header.payload_length as usize
            && crc32fast::hash(&payload) == header.payload_checksum;
        Ok(is_valid.then_some((VerifiedGroup { header, checksum }, payload)))
    }

    fn verified_group(&self, at: JournalOffset) -> Result<Option<VerifiedGroup>, StoreError> {
        Ok(self.group(at)?.map(|g| g.0))
    }

    fn corruption_error(&self, at: JournalOffset, problem: String) -> StoreError {
        match self.segments.get(&at.segment) {
            Some((segment, _)) => segment.corruption_error(at.offset, problem),
            None => StoreError::Damaged {
                path: super::reader::segment_path(at.segment),
                offset: u64::from(at.offset),
                what: problem,
            },
        }
    }

    /// Splits the journal after `checkpoint_at` into contiguous spans, and returns them oldest first. The
    /// search runs backwards, because the first group of each startup records where the previous span ends.
    fn split_into_spans(&self, checkpoint_at: JournalOffset) -> Result<Vec<JournalSpan>, StoreError> {
        let mut pieces = Vec::new();
        let mut limit: Option<JournalOffset> = None;
        loop {
            let newest = limit.map_or(u32::MAX, |l| l.segment);
            let mut found = None;
            for number in self
                .segments
                .range(..=newest)
                .rev()
                .map(|(n, _)| *n)
                .take_while(|n| *n > checkpoint_at.segment)
            {
                let group = self.verified_group(JournalOffset { segment: number, offset: 0 })?;
                if let Some(VerifiedGroup {
                    header: GroupHeader { kind: GroupKind::Start { from }, .. },
                    ..
                }) = group
                {
                    found = Some((number, from));
                    break;
                }
            }
            let Some((number, from)) = found else { break };
            let begin = JournalOffset { segment: number, offset: 0 };
            if from < checkpoint_at || from.segment >= number {
                let problem = format!(
                    "its start group continues from {from}, but the checkpoint is at {checkpoint_at}"
                );
                return Err(self.corruption_error(begin, problem));
            }
            pieces.push(JournalSpan { begin, limit });
            limit = Some(from);
        }
        pieces.push(JournalSpan { begin: checkpoint_at, limit });
        pieces.reverse();
        Ok(pieces)
    }

    /// Returns the beginning of the segment in which the journal continues after `at`, if any.
    /// `last_checksum` is the checksum of the previous group.
    fn next_segment(
        &self,
        at: JournalOffset,
        limit: Option<JournalOffset>,
        last_checksum: u32,
    ) -> Result<Option<JournalOffset>, StoreError> {
        let newest = limit.map_or(u32::MAX, |l| l.segment);
        if at.segment >= newest {
            return Ok(None);
        }
        for (number, _) in self.segments.range(at.segment + 1..=newest) {
            let next = JournalOffset { segment: *number, offset: 0 };
            let Some((header, _)) = self.header(next)? else { continue };
            if header.previous_checksum == last_checksum && !header.is_start() {
                let is_valid = limit.is_some_and(|l| l > next) || self.verified_group(next)?.is_some();
                return Ok(is_valid.then_some(next));
            }
        }
        Ok(None)
    }

    /// Returns the valid groups after the checkpoint, or an error that locates the damage.
    ///
    /// For a recovery in a running process, `truncate_at` is the offset of the last successful sync. All
    /// groups before it must be valid, and everything after it is ignored.
    pub(crate) fn chain(
        &self,
        checkpoint: &Checkpoint,
        truncate_at: Option<JournalOffset>,
    ) -> Result<Chain, StoreError> {
        let checkpoint_at = checkpoint.position;
        let (mut groups, mut synced_to, mut last_checksum) =
            (Vec::new(), checkpoint_at, checkpoint.previous_checksum);
        let mut end = checkpoint_at;
        for JournalSpan { begin, limit } in self.split_into_spans(checkpoint_at)? {
            end = begin;
            let mut expects_start_group = begin != checkpoint_at;
            while limit != Some(end) {
                let found = self.verified_group(end)?.filter(|g| {
                    (expects_start_group || !g.header.is_start())
                        && g.header.previous_checksum == last_checksum
                        && limit.is_none_or(|l| g.header.end() <= l || l.segment > end.segment)
                });
                if truncate_at.is_some_and(|truncate_at| end >= truncate_at) {
                    break;
                }
                if expects_start_group && found.is_none() {
                    let problem = "its start group does not continue from the previous group".to_owned();
                    return Err(self.corruption_error(end, problem));
                }
                if let Some(found) = found {
                    groups.push(found);
                    last_checksum = found.checksum;
                    expects_start_group = false;
                    synced_to = synced_to.max(found.header.synced_to);
                    end = found.header.end();
                } else if let Some(next) = self.next_segment(end, limit, last_checksum)? {
                    end = next;
                } else if let Some(limit) = limit {
                    let problem =
                        format!("the group does not verify, and the journal continues from {limit}");
                    return Err(self.corruption_error(end, problem));
                } else {
                    break;
                }
            }
        }
        if let Some(truncate_at) = truncate_at {
            if end != truncate_at {
                let problem =
                    format!("the group does not verify, and the journal was synced up to {truncate_at}");
                return Err(self.corruption_error(end, problem));
            }
            return Ok(Chain { groups, synced_to: truncate_at });
        }
        self.for_each_header(end, |header| {
            if header.synced_to > end && !is_injected(Bug::SyncedOffsetsIgnored) {
                let problem =
                    format!("the group does not verify, and {} claims that it was synced", header.position);
                return Err(self.corruption_error(end, problem));
            }
            synced_to = synced_to.max(header.synced_to);
            Ok(())
        })?;
        Ok(Chain { groups, synced_to })
    }

    /// Visits every valid header at a block boundary, starting at `from`.
    fn for_each_header(
        &self,
        from: JournalOffset,
        mut visit: impl FnMut(&GroupHeader) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for (number, (segment, length)) in self.segments.range(from.segment..) {
            let mut offset = if *number == from.segment { u64::from(from.offset) } else { 0 };
            while offset < *length {
                let bytes = segment.read(offset, SCAN_BYTES)?;
                for (block, at) in bytes.chunks(BLOCK as usize).zip((offset..).step_by(BLOCK as usize)) {
                    let Some((header, _)) = GroupHeader::decode(block) else { continue };
                    let position = JournalOffset { segment: *number, offset: at as u32 };
                    if header.position == position && self.starts.contains(&(header.start, header.nonce)) {
                        visit(&header)?;
                    }
                }
                offset += SCAN_BYTES as u64;
            }
        }
        Ok(())
    }

    /// Visits the groups of a segment that has no footer, from offset 0 to the `end` recorded in the
    /// checkpoint.
    pub(crate) fn scan(
        &self,
        number: u32,
        end: u32,
        mut visit: impl FnMut(&GroupHeader, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut at = JournalOffset { segment: number, offset: 0 };
        while at.offset < end {
            let Some((found, payload)) = self.group(at)? else {
                return Err(
                    self.corruption_error(at, "a group before the checkpoint does not verify".to_owned())
                );
            };
            visit(&found.header, &payload)?;
            at = found.header.end();
        }
        Ok(())
    }
}
