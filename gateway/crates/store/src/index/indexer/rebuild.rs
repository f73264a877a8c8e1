//! Builds the index from the journal, a bounded number of rows at a time.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use super::{Flush, Indexer, RUN_ROWS_FULL};
use crate::format::checkpoint::Checkpoint;
use crate::format::record::{self, Kind, ParsedRecord};
use crate::index::row::{Row, join};
use crate::index::saved::UnusableIndex;
use crate::index::{IndexConfig, IndexedSegment, SavedIndex, Summary};
use crate::journal::{SegmentFile, visit_records};
use crate::{Id, StoreError};

/// The divisor of the memory budget for the rows that are sorted together. The remainder is for one footer,
/// the summaries and sled.
const SORT_BUDGET_DIVISOR: u64 = 8;
/// The minimum number of rows in a run. Shorter runs would cost more to merge than they save.
const RUN_ROWS_MIN: u64 = if cfg!(test) { 7 } else { 8_192 };

/// Builds the index for a checkpoint before the journal's tail is replayed, so that startup need not hold
/// every message in memory. `deleted` lists the messages that the tail deletes.
pub(crate) fn rebuild_at_start(
    config: &IndexConfig,
    checkpoint: &Checkpoint,
    segments: &[Arc<SegmentFile>],
    mut deleted: HashSet<Id>,
) -> Result<SavedIndex, UnusableIndex> {
    if !checkpoint.prepared.is_empty() {
        add_prepared_deletions(checkpoint, segments, &mut deleted)?;
    }
    let needs_replay = |row: &Row| {
        deleted.contains(&Id::from_u64(row.id()))
            || row.unit().is_some_and(|unit| checkpoint.is_undecided(unit))
    };
    let mut flush = Flush { checkpoint: checkpoint.clone(), has_disk_space: true, ..Flush::default() };
    let mut indexer = Indexer::new(config, None);
    let mut build = || {
        flush.segments = indexer.rebuild(&mut flush, segments, needs_replay)?;
        if indexer.stat.is_failing {
            return Err(UnusableIndex::Unwritable);
        }
        // Merging is left to the indexer's thread.
        let table = indexer.write_runs(&flush)?;
        indexer.write_manifest(&flush)?;
        SavedIndex::from_rebuilt(config, table, checkpoint)
    };
    build().inspect_err(|_| indexer.discard_tables())
}

/// Adds the messages that the checkpoint's prepared units would delete.
fn add_prepared_deletions(
    checkpoint: &Checkpoint,
    segments: &[Arc<SegmentFile>],
    deleted: &mut HashSet<Id>,
) -> Result<(), StoreError> {
    for segment in segments {
        let Some(entry) = checkpoint.segment(segment.number) else { continue };
        visit_records(segment, Some(entry.end), |location, head| {
            if head.kind == Kind::Prepare
                && !entry.is_dead(location.record)
                && let Some(ParsedRecord::Prepare { deletions, .. }) =
                    record::parse(&segment.record(location.offset)?, location)
            {
                deleted.extend(deletions);
            }
            Ok(())
        })?;
    }
    Ok(())
}

impl Indexer {
    /// Indexes the live records of all segments, and returns the covered part of each segment. An owner
    /// (queue) gets a summary unless it is loaded in memory. It counts as loaded if `opens_owner` returns
    /// `true` for one of its rows.
    pub(super) fn rebuild(
        &mut self,
        flush: &mut Flush,
        segments: &[Arc<SegmentFile>],
        opens_owner: impl Fn(&Row) -> bool,
    ) -> Result<Vec<IndexedSegment>, StoreError> {
        self.discard_tables();
        self.stat.rebuilds += 1;
        let run_rows = self.config.bytes_max / SORT_BUDGET_DIVISOR / size_of::<Row>() as u64;
        let run_rows = run_rows.clamp(RUN_ROWS_MIN, RUN_ROWS_FULL) as usize;
        let mut open: BTreeSet<u64> = flush.loaded_owners.iter().copied().collect();
        let (mut rows, mut can_write, mut covered) =
            (Vec::with_capacity(run_rows + 1), flush.has_disk_space, Vec::new());
        for segment in segments {
            let Some(entry) = flush.checkpoint.segment(segment.number) else { continue };
            let (number, nonce, records) = (entry.number, entry.nonce.unwrap_or_default(), entry.records);
            visit_records(segment, Some(entry.end), |location, head| {
                if entry.is_dead(location.record) {
                    return Ok(());
                }
                let row = Row::from_head(segment, location, head)?;
                let (owned, startup_copy) = row.keyed_copies(&self.config.owners);
                if let Some((owned, message)) = owned.zip(row.message()) {
                    self.unsaved_summaries.entry(owned.key()).or_insert(Summary::EMPTY).add(&message);
                    open.extend(opens_owner(&row).then_some(owned.key()));
                }
                rows.extend(owned.into_iter().chain(startup_copy));
                if can_write && rows.len() >= run_rows {
                    rows.sort_unstable_by_key(Row::sort_key);
                    let written = self.write_run(&rows, flush, join(number, location.record + 1));
                    can_write = written.inspect_err(|error| self.on_failure(error)).is_ok();
                    if can_write {
                        rows.clear();
                    }
                }
                Ok(())
            })?;
            covered.push(IndexedSegment { number, nonce, records, end: entry.end });
        }
        rows.sort_unstable_by_key(Row::sort_key);
        self.unsaved = Arc::new(rows);
        self.unsaved_summaries.retain(|owner, _| !open.contains(owner));
        flush.loaded_owners = open.into_iter().collect();
        Ok(covered)
    }

    fn discard_tables(&mut self) {
        self.old_tables.extend(self.table.take());
        self.old_tables.drain(..).for_each(|table| table.discard());
        (self.entry_runs, self.summary_runs, self.retired) = Default::default();
        (self.unsaved, self.unsaved_summaries) = Default::default();
    }
}
