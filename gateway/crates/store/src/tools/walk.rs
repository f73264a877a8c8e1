//! Walks the journal after a checkpoint, as "Reading a store" in disk-format.md specifies, but continues past
//! damage. Each point at which a normal reader would stop becomes a [`Hole`]. Without holes, the groups are
//! exactly those that a normal reader finds.

use std::collections::{BTreeMap, HashSet};

use super::segment::Segment;
use crate::StoreError;
use crate::format::checkpoint::Checkpoint;
use crate::format::group::{GroupHeader, GroupKind};
use crate::layout::JournalOffset;

/// The segments of a journal, and the known start numbers with their nonces.
#[derive(Debug)]
pub(crate) struct JournalReader {
    pub(crate) segments: BTreeMap<u32, Segment>,
    starts: HashSet<(u32, u64)>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Group {
    pub(crate) header: GroupHeader,
    /// Whether the payload's checksum matches.
    pub(crate) is_intact: bool,
}

/// A damaged range of the journal.
#[derive(Debug, Clone)]
pub(crate) struct Hole {
    pub(crate) at: JournalOffset,
    /// The offset at which the journal continues.
    pub(crate) to: JournalOffset,
    /// A description of the damage, with the evidence that data is missing.
    pub(crate) description: String,
    /// The number of the first missing record and of the first record after the hole, if both are known.
    pub(crate) records: Option<(u32, u32)>,
}

/// The groups after a checkpoint's position.
#[derive(Debug, Default)]
pub(crate) struct JournalScan {
    /// The groups and holes in journal order. A group with a damaged payload is listed as a group, not as a
    /// hole.
    pub(crate) steps: Vec<Step>,
    /// The offset up to which the journal is known to have been synced.
    pub(crate) synced_to: JournalOffset,
    pub(crate) end: JournalOffset,
}

/// One element of a walk.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Group(Group),
    Hole(Hole),
}

impl JournalReader {
    /// Collects the known starts from the checkpoint and the first header of each segment, as disk-format.md
    /// specifies.
    ///
    /// With `lenient`, a segment whose first header is damaged contributes the start of a later header,
    /// unless that start number is already known.
    pub(crate) fn new(
        segments: BTreeMap<u32, Segment>,
        checkpoint: Option<&Checkpoint>,
        lenient: bool,
    ) -> Result<Self, StoreError> {
        let mut starts: HashSet<_> = checkpoint.map(|c| (c.start, c.nonce)).into_iter().collect();
        let mut headless = Vec::new();
        for segment in segments.values() {
            match segment.header(0)? {
                Some((header, _)) => drop(starts.insert((header.start, header.nonce))),
                None => headless.push(segment),
            }
        }
        for segment in headless.into_iter().filter(|_| lenient) {
            let numbers: HashSet<u32> = starts.iter().map(|s| s.0).collect();
            segment.for_each_header(0, u64::MAX, |header, _| {
                let new = !numbers.contains(&header.start);
                if new {
                    starts.insert((header.start, header.nonce));
                }
                !new
            })?;
        }
        Ok(Self { segments, starts })
    }

    /// Returns the known start numbers in ascending order.
    pub(crate) fn starts(&self) -> Vec<u32> {
        let mut numbers: Vec<u32> = self.starts.iter().map(|s| s.0).filter(|start| *start > 0).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns `true` if the hole extends into a later segment and a segment in that range is missing.
    pub(crate) fn spans_missing_segment(&self, hole: &Hole) -> bool {
        let (from, to) = (hole.at.segment, hole.to.segment);
        // Count the existing segments instead of iterating over the range, because the numbers come from
        // untrusted data.
        from < to && (self.segments.range(from + 1..=to).count() as u64) < u64::from(to - from)
    }

    pub(crate) fn has_known_start(&self, header: &GroupHeader) -> bool {
        self.starts.contains(&(header.start, header.nonce))
    }

    fn is_intact(&self, header: &GroupHeader) -> Result<bool, StoreError> {
        let Some(segment) = self.segments.get(&header.position.segment) else { return Ok(false) };
        Ok(segment.payload(header)?.is_some_and(|(_, is_intact)| is_intact))
    }

    /// Returns all valid headers at or after `from`, with their checksums.
    fn headers(&self, from: JournalOffset) -> Result<Vec<(GroupHeader, u32)>, StoreError> {
        let mut found = Vec::new();
        for (number, segment) in self.segments.range(from.segment..) {
            let begin = if *number == from.segment { u64::from(from.offset) } else { 0 };
            segment.for_each_header(begin, u64::MAX, |header, checksum| {
                if self.has_known_start(header) {
                    found.push((*header, checksum));
                }
                true
            })?;
        }
        Ok(found)
    }

    /// Walks the journal from `position`. `previous` is the checksum of the preceding group.
    ///
    /// Without a checkpoint, `previous` is `None` and `position` is the beginning of the oldest segment.
    pub(crate) fn walk(
        &self,
        position: JournalOffset,
        previous: Option<u32>,
    ) -> Result<JournalScan, StoreError> {
        let headers = self.headers(position)?;
        let claim = headers.iter().map(|(header, _)| header.synced_to).chain([position]).max();
        let claim = claim.unwrap_or(position);
        let mut walk = JournalScan { synced_to: claim, ..JournalScan::default() };
        // Split the journal at the first group of each startup. Each piece ends at the offset from which the
        // next one continues.
        let mut pieces = Vec::new();
        let mut limit: Option<JournalOffset> = None;
        for (header, _) in headers.iter().rev() {
            let GroupKind::Start { from } = header.kind else { continue };
            let beyond = limit.is_some_and(|limit| header.position.segment > limit.segment);
            if header.position.segment <= position.segment || header.position.offset != 0 || beyond {
                continue;
            }
            // If a header records this group as synced, use it even if it now fails verification.
            if !self.is_intact(header)? && claim <= header.position {
                continue;
            }
            pieces.push((header.position, limit));
            if from < position && previous.is_some() {
                let description =
                    format!("its start group continues from {from}, before the checkpoint's {position}");
                let hole = Hole { at: header.position, to: header.position, description, records: None };
                walk.steps.push(Step::Hole(hole));
            }
            limit = Some(from.max(position));
        }
        pieces.push((position, limit));
        let mut last = previous;
        for (begin, limit) in pieces.into_iter().rev() {
            self.walk_span(&headers, begin, limit, previous.is_none(), &mut last, &mut walk)?;
        }
        Ok(walk)
    }

    /// Returns `true` if the next group is intact, begins a segment, and follows a missing segment.
    fn follows_missing_segment(
        &self,
        end: JournalOffset,
        next: Option<GroupHeader>,
    ) -> Result<bool, StoreError> {
        let next = next.filter(|header| header.position.offset == 0 && header.position.segment > end.segment);
        let Some(header) = next else { return Ok(false) };
        let between = end.segment + 1..header.position.segment;
        let numbers = between.len();
        Ok(self.segments.range(between).count() < numbers && self.is_intact(&header)?)
    }

    fn walk_span(
        &self,
        headers: &[(GroupHeader, u32)],
        begin: JournalOffset,
        limit: Option<JournalOffset>,
        previous_unknown: bool,
        last: &mut Option<u32>,
        walk: &mut JournalScan,
    ) -> Result<(), StoreError> {
        let within = |offset: JournalOffset| offset >= begin && limit.is_none_or(|limit| offset < limit);
        let mut rest = headers.iter().filter(|(header, _)| within(header.position)).peekable();
        let (mut end, mut records) = (begin, (begin.offset == 0).then_some(0));
        let evidence = |end: JournalOffset| match limit {
            Some(limit) => Some(format!("the journal continues from {limit}")),
            None if walk.synced_to > end => {
                Some(format!("a later group claims that the journal was synced up to {}", walk.synced_to))
            }
            None => None,
        };
        let mut steps = Vec::new();
        while limit != Some(end) {
            // Skip headers inside an accepted group, because they are only payload bytes.
            while rest.next_if(|(header, _)| header.position < end).is_some() {}
            let next = rest.peek().copied().copied();
            let linked = next.filter(|(header, _)| {
                last.is_none_or(|last| header.previous_checksum == last)
                    && (header.position == begin || !header.is_start())
                    && limit
                        .is_none_or(|limit| header.end() <= limit || limit.segment > header.position.segment)
            });
            if let Some((header, checksum)) = linked.filter(|(header, _)| header.position == end) {
                rest.next();
                let is_intact = self.is_intact(&header)?;
                if !is_intact && evidence(end).is_none() {
                    break;
                }
                steps.push(Step::Group(Group { header, is_intact }));
                *last = Some(checksum);
                end = header.end();
                records = header.first_record.checked_add(header.records);
                continue;
            }
            let rolled = linked.filter(|(header, _)| {
                last.is_some() && header.position.offset == 0 && header.position.segment > end.segment
            });
            if let Some((header, _)) = rolled
                && (limit.is_some() || walk.synced_to > header.position || self.is_intact(&header)?)
            {
                (end, records) = (header.position, Some(0));
                continue;
            }
            let reason = match evidence(end) {
                Some(reason) => reason,
                // No recorded synced offset is needed here, because a segment is removed only after a later
                // one is durable.
                None if previous_unknown && self.follows_missing_segment(end, next.map(|n| n.0))? => {
                    "the journal continues after a missing segment".to_owned()
                }
                None => break,
            };
            let to = match (next, limit) {
                (Some((header, _)), _) => header.position,
                (None, Some(limit)) => limit,
                (None, None) => walk.synced_to,
            };
            let same = next.filter(|(header, _)| header.position.segment == end.segment);
            let records_missing = records.zip(same).map(|(first, (header, _))| (first, header.first_record));
            let description = format!("the group does not verify, and {reason}");
            steps.push(Step::Hole(Hole { at: end, to, description, records: records_missing }));
            if last.take().is_none() && to == end {
                // This header does not fit here regardless of the previous checksum, so skip it.
                rest.next();
            }
            records = (to.segment == end.segment).then_some(records_missing.map(|r| r.1)).flatten();
            end = to;
            if next.is_none() {
                break;
            }
        }
        walk.steps.extend(steps);
        walk.end = end;
        Ok(())
    }
}
