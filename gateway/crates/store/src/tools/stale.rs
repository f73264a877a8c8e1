//! Reads stale groups that startup ignores: those in spare segment files, and those left over in recycled
//! segments. All their records are dead, but they show which messages were deleted and which units were
//! decided.
//!
//! Stale groups may include groups that a recovery discarded, which must be ignored. A group is therefore
//! used only if a header with the same start number records that it was synced.

use std::collections::{BTreeMap, BTreeSet};

use super::lookahead::Lookahead;
use super::segment::{DIRECTORY, Footer, Payload, Segment, parse_segment_number};
use super::source::Source;
use super::walk::JournalReader;
use crate::format::BLOCK;
use crate::format::group::{GroupHeader, HEADER};
use crate::layout::JournalOffset;
use crate::{Location, StoreError};

/// The verified stale groups of one file.
struct StaleGroups {
    segment: Segment,
    groups: Vec<GroupHeader>,
}

/// Adds the outcomes in all stale groups to `lookahead`. Returns the numbers of the removed segments that
/// were found complete.
pub(crate) fn read(
    source: &Source,
    journal: &JournalReader,
    lookahead: &mut Lookahead,
) -> Result<BTreeSet<u32>, StoreError> {
    let mut claims: BTreeMap<(u32, u64), JournalOffset> = BTreeMap::new();
    let mut claim = |header: &GroupHeader| {
        let highest = claims.entry((header.start, header.nonce)).or_default();
        *highest = header.synced_to.max(*highest);
    };
    for segment in journal.segments.values() {
        segment.for_each_header(0, u64::MAX, |header, _| {
            claim(header);
            true
        })?;
    }
    let mut found = Vec::new();
    for entry in source.list(DIRECTORY)?.iter().filter(|entry| !entry.is_directory) {
        let path = format!("{DIRECTORY}/{}", entry.name);
        let Some(input) = source.open(&path)? else { continue };
        let stale = groups(journal, Segment { number: 0, input }, parse_segment_number(&entry.name))?;
        stale.groups.iter().for_each(&mut claim);
        found.push(stale);
    }
    let mut complete = BTreeSet::new();
    for StaleGroups { mut segment, groups } in found {
        let claimed = |header: &&GroupHeader| {
            claims.get(&(header.start, header.nonce)).is_some_and(|claim| header.end() <= *claim)
        };
        let mut at: BTreeMap<u32, u32> = BTreeMap::new();
        for header in groups.iter().filter(claimed) {
            let JournalOffset { segment: number, offset } = header.position;
            segment.number = number;
            // Track how far the groups are contiguous from offset 0.
            let end = at.entry(number).or_default();
            if *end == offset {
                *end = header.end().offset;
            }
            let Some((bytes, true)) = segment.payload(header)? else { continue };
            let first = Location { segment: number, offset: 0, record: header.first_record };
            let payload = Payload { first, count: header.records, bytes: &bytes, exact: true };
            payload
                .records(None)
                .intact
                .iter()
                .for_each(|intact| lookahead.visit_dropped_record(&intact.parsed));
        }
        for (number, end) in at {
            segment.number = number;
            if matches!(segment.footer()?, Footer::Valid(trailer, _) if trailer.end == end) {
                complete.insert(number);
            }
        }
    }
    Ok(complete)
}

/// Returns the verified groups in a file that do not belong to segment `own`.
fn groups(
    journal: &JournalReader,
    mut segment: Segment,
    own: Option<u32>,
) -> Result<StaleGroups, StoreError> {
    let decode = |segment: &Segment, offset: u64| -> Result<Option<GroupHeader>, StoreError> {
        let bytes = segment.input.read(offset, HEADER as usize)?;
        Ok(GroupHeader::decode(&bytes).map(|decoded| decoded.0))
    };
    // The header at offset 0 can be trusted, because a message body is never stored there.
    let first = decode(&segment, 0)?.map(|header| (header.start, header.nonce));
    let mut groups = Vec::new();
    let mut offset = 0;
    while offset < segment.input.length {
        let at = offset;
        offset += BLOCK;
        let Some(header) = decode(&segment, at)? else { continue };
        let known = journal.has_known_start(&header) || first == Some((header.start, header.nonce));
        if Some(header.position.segment) == own || u64::from(header.position.offset) != at || !known {
            continue;
        }
        segment.number = header.position.segment;
        if segment.payload(&header)?.is_some_and(|(_, is_intact)| is_intact) {
            groups.push(header);
            offset = u64::from(header.end().offset).max(offset);
        }
    }
    Ok(StaleGroups { segment, groups })
}
