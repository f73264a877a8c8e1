//! Opens the index saved by an earlier start, and checks that it belongs to this journal.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::manifest::{IndexedSegment, Manifest};
use super::row::{Row, STARTUP_KEY};
use super::run::{self, Run};
use super::{IndexConfig, Summary};
use crate::StoreError;
use crate::format::checkpoint::Checkpoint;
use crate::planted::{Bug, is_injected};
use crate::table::{Table, TableError};

/// The sidecar file that lists the queues loaded after the manifest's checkpoint, whose summaries are
/// therefore invalid. If it is lost, the message count does not match at startup and the index is rebuilt.
pub(super) const RECENT_LOADS_FILE: &str = "reopened";
/// The name of a sidecar file that is non-empty while sled is being opened. If damage crashes the process at
/// that point, the next startup discards the index.
const OPENING_MARKER: &str = "opening";

/// The reason why the saved index cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnusableIndex {
    #[error("no index exists")]
    Missing,
    #[error("the previous start ended while it opened the index")]
    Interrupted,
    #[error("it belongs to another store, or to another state of this one")]
    Foreign,
    #[error("it is out of date")]
    Stale,
    #[error("it cannot be written")]
    Unwritable,
    #[error(transparent)]
    Damaged(#[from] TableError),
    #[error(transparent)]
    Journal(#[from] StoreError),
}

/// An index that matches the checkpoint.
#[derive(Debug)]
pub(crate) struct SavedIndex {
    pub(super) table: Arc<dyn Table>,
    pub(super) manifest: Manifest,
    pub(super) entry_runs: Vec<Arc<Run>>,
    pub(super) summary_runs: Vec<Arc<Run>>,
    pub(super) recent_loads: BTreeSet<u64>,
    /// The non-empty summaries that are still valid.
    pub(crate) summaries: HashMap<u64, Summary>,
    /// The rows of the live records that recovery must restore, in journal order.
    pub(crate) rows: Vec<Row>,
    /// Whether the index was rebuilt during this start.
    pub(crate) is_rebuilt: bool,
}

impl SavedIndex {
    pub(crate) fn open(config: &IndexConfig, checkpoint: &Checkpoint) -> Result<Self, UnusableIndex> {
        let folder = &config.folder;
        if !folder.read_sidecar(OPENING_MARKER).is_empty() {
            folder.tables().into_iter().for_each(|number| folder.delete(number));
            folder.write_sidecar(OPENING_MARKER, b"");
            return Err(UnusableIndex::Interrupted);
        }
        folder.write_sidecar(OPENING_MARKER, b"1");
        let mut saved = Err(UnusableIndex::Missing);
        // The newest database has no manifest if the process exited while copying the index into it.
        for number in folder.tables().into_iter().rev() {
            if saved.is_err() {
                saved = Self::open_table(config, number, checkpoint);
                if saved.is_ok() {
                    continue;
                }
            }
            folder.delete(number);
        }
        folder.write_sidecar(OPENING_MARKER, b"");
        saved
    }

    /// Deletes an index whose summaries do not match the journal.
    pub(crate) fn discard(config: &IndexConfig) -> Result<Self, UnusableIndex> {
        config.folder.tables().into_iter().for_each(|number| config.folder.delete(number));
        #[cfg(test)]
        super::STALE_INDEXES.set(super::STALE_INDEXES.get() + 1);
        Err(UnusableIndex::Stale)
    }

    fn open_table(config: &IndexConfig, number: u32, checkpoint: &Checkpoint) -> Result<Self, UnusableIndex> {
        let table = config.folder.open(number)?;
        let manifest = Manifest::read(&*table)?;
        if manifest.owners != config.owners.clone().into_inner() || !matches_checkpoint(&manifest, checkpoint)
        {
            return Err(UnusableIndex::Foreign);
        }
        Self::read(config, table, manifest, checkpoint)
    }

    /// Reads an index that was just built for this checkpoint.
    pub(super) fn from_rebuilt(
        config: &IndexConfig,
        table: Arc<dyn Table>,
        checkpoint: &Checkpoint,
    ) -> Result<Self, UnusableIndex> {
        let manifest = Manifest::read(&*table)?;
        Ok(Self { is_rebuilt: true, ..Self::read(config, table, manifest, checkpoint)? })
    }

    fn read(
        config: &IndexConfig,
        table: Arc<dyn Table>,
        manifest: Manifest,
        checkpoint: &Checkpoint,
    ) -> Result<Self, UnusableIndex> {
        let open = |runs: &[run::RunInfo]| {
            runs.iter().map(|info| Run::open(&table, *info)).collect::<Result<Vec<_>, _>>()
        };
        let (entry_runs, summary_runs) = (open(&manifest.entry_runs)?, open(&manifest.summary_runs)?);
        let note = config.folder.read_sidecar(RECENT_LOADS_FILE);
        let reopened = note.as_chunks().0.iter().map(|owner| u64::from_le_bytes(*owner));
        let reopened: BTreeSet<u64> = reopened.filter(|owner| config.owners.contains(owner)).collect();
        let mut summaries = HashMap::new();
        for row in run::newest_rows(&summary_runs) {
            let row = row?;
            if row.summary().messages > 0 && !reopened.contains(&row.key()) {
                summaries.insert(row.key(), row.summary());
            }
        }
        let mut saved = Self {
            table,
            manifest,
            entry_runs,
            summary_runs,
            recent_loads: reopened,
            summaries,
            rows: Vec::new(),
            is_rebuilt: false,
        };
        saved.rows = saved.rows_to_restore(checkpoint)?;
        Ok(saved)
    }

    /// Returns the rows of the live records that no summary covers, and of all live messages with a body
    /// file.
    fn rows_to_restore(&self, checkpoint: &Checkpoint) -> Result<Vec<Row>, TableError> {
        let keys: BTreeSet<u64> = self
            .manifest
            .loaded_owners
            .iter()
            .chain(&self.recent_loads)
            .copied()
            .chain([STARTUP_KEY])
            .collect();
        let covered = |key| self.summaries.get(key).map_or(0, |summary| summary.last.as_u64());
        let keys: Vec<(u64, u64)> = keys.iter().map(|key| (*key, covered(key))).collect();
        let mut rows = Vec::new();
        for run in &self.entry_runs {
            let mut cursor = run.cursor();
            for (key, covered) in
                keys.iter().filter(|(key, covered)| *key == STARTUP_KEY || run.info.last_id > *covered)
            {
                cursor.visit(*key, |row| {
                    let is_needed = *key == STARTUP_KEY || (row.id() > *covered && !row.has_file());
                    rows.extend((is_needed && checkpoint.is_live(row.location())).then_some(row));
                })?;
            }
        }
        rows.sort_unstable_by_key(Row::location);
        Ok(rows)
    }

    /// Returns the part of a segment that the index covers.
    pub(crate) fn segment(&self, number: u32) -> Option<&IndexedSegment> {
        find(&self.manifest, number)
    }
}

fn find(manifest: &Manifest, number: u32) -> Option<&IndexedSegment> {
    manifest.segments.get(manifest.segments.binary_search_by_key(&number, |segment| segment.number).ok()?)
}

/// Returns whether the manifest was written for this checkpoint, or for an earlier checkpoint of the same
/// journal.
fn matches_checkpoint(manifest: &Manifest, checkpoint: &Checkpoint) -> bool {
    let older = || checkpoint.segments.iter().filter(|entry| entry.number <= manifest.position.segment);
    let is_same = older().all(|entry| {
        find(manifest, entry.number)
            .is_some_and(|segment| Some(segment.nonce) == entry.nonce && segment.records <= entry.records)
    });
    let is_related = older().next().is_some() || manifest.nonce == checkpoint.nonce;
    is_injected(Bug::IndexUnchecked) || (manifest.position <= checkpoint.position && is_same && is_related)
}
