//! The index manifest, which identifies the checkpoint that the index describes, and the statistics file next
//! to it.

use std::path::Path;

use super::row::{join, split};
use super::run::{self, RunInfo};
use crate::layout::JournalOffset;
use crate::packing;
use crate::table::{Folder, SledFolder, Table, TableError};

/// The manifest's key, whose last byte is the format version. An index of another version appears to have no
/// manifest, and is rebuilt.
const KEY: &[u8] = b"manifest1";
const STATS_FILE: &str = "stat";

/// The row types, stored in the first word of each manifest row.
const STAMP: u64 = 0;
const SEGMENT: u64 = 1;
const ENTRY_RUN: u64 = 2;
const SUMMARY_RUN: u64 = 3;
const OPEN: u64 = 4;

/// The part of a segment that the index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexedSegment {
    pub(crate) number: u32,
    /// The random nonce of the store instance that wrote the segment, which ties the index to this store.
    pub(crate) nonce: u64,
    pub(crate) records: u32,
    /// The offset at which those records end.
    pub(crate) end: u32,
}

#[derive(Debug, Default)]
pub(super) struct Manifest {
    /// The random nonce of the store instance that took the checkpoint.
    pub(super) nonce: u64,
    pub(super) position: JournalOffset,
    pub(super) owners: (u64, u64),
    pub(super) segments: Vec<IndexedSegment>,
    /// The runs of index entries, oldest first.
    pub(super) entry_runs: Vec<RunInfo>,
    pub(super) summary_runs: Vec<RunInfo>,
    /// The ids of the queues that may have messages not covered by their summary, in ascending order.
    pub(super) loaded_owners: Vec<u64>,
}

impl Manifest {
    pub(super) fn write(&self, table: &dyn Table) -> Result<(), TableError> {
        let position = join(self.position.segment, self.position.offset);
        let stamp = [STAMP, self.nonce, position, self.owners.0, self.owners.1, 0, 0, 0];
        let segments = self.segments.iter().map(|segment| {
            // After a downgrade, the fourth and fifth word give the average size of a message.
            let IndexedSegment { number, nonce, records, end } = *segment;
            [SEGMENT, join(number, records), nonce, records.into(), end.into(), 0, 0, 0]
        });
        let runs = [(ENTRY_RUN, &self.entry_runs), (SUMMARY_RUN, &self.summary_runs)].into_iter();
        let runs = runs.flat_map(|(kind, runs)| {
            runs.iter().map(move |run| {
                [kind, run.id, run.rows, run.bytes, run.first_id, run.last_id, run.end, run.live]
            })
        });
        let open = self.loaded_owners.iter().map(|owner| [OPEN, *owner, 0, 0, 0, 0, 0, 0]);
        table.put(KEY, packing::pack(KEY, [stamp].into_iter().chain(segments).chain(runs).chain(open)))?;
        table.sync()
    }

    pub(super) fn read(table: &dyn Table) -> Result<Self, TableError> {
        let mut manifest = Self::default();
        for row in run::read::<8>(table, KEY)? {
            match row {
                [STAMP, nonce, position, first, last, ..] => {
                    let (segment, offset) = split(position);
                    (manifest.nonce, manifest.position) = (nonce, JournalOffset { segment, offset });
                    manifest.owners = (first, last);
                }
                [SEGMENT, number_and_records, nonce, _, end, ..] => {
                    let (number, records) = split(number_and_records);
                    manifest.segments.push(IndexedSegment { number, nonce, records, end: end as u32 });
                }
                [OPEN, owner, ..] => manifest.loaded_owners.push(owner),
                [kind, id, rows, bytes, first_id, last_id, end, live] => {
                    let runs =
                        if kind == ENTRY_RUN { &mut manifest.entry_runs } else { &mut manifest.summary_runs };
                    runs.push(RunInfo { id, rows, bytes, first_id, last_id, end, live });
                }
            }
        }
        Ok(manifest)
    }
}

/// Statistics of the queue index. The event counters start at zero when the store is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStat {
    /// The number of entries in sled, one per message or other record. Entries of deleted records are counted
    /// until a merge removes them.
    pub entries: u64,
    /// The number of sorted runs. A load reads from each run.
    pub runs: u64,
    /// The size of the packed entries in bytes.
    pub content_bytes: u64,
    /// The size of sled's files in bytes.
    pub disk_bytes: u64,
    /// The segment and offset up to which sled covers the journal.
    pub position: (u32, u32),
    /// The number of entries that have not been written to sled yet.
    pub buffered_entries: u64,
    /// The number of times that a queue's messages were loaded.
    pub lookups: u64,
    /// The number of entries that lookups have read from sled.
    pub entries_read: u64,
    /// The number of times that the buffer was written to sled.
    pub flushes: u64,
    /// The number of times that the index was rebuilt from the journal.
    pub rebuilds: u64,
    /// Whether the existing index was reused at startup.
    pub was_reused: bool,
    /// Whether the last attempt to write or rebuild the index failed.
    pub is_failing: bool,
}

impl IndexStat {
    /// Saves the statistics in a plain file for `store stat`, which cannot open sled without modifying its
    /// files.
    pub(super) fn write_stats_file(&self, folder: &dyn Folder) {
        let row = [
            self.entries,
            self.runs,
            self.content_bytes,
            self.disk_bytes,
            join(self.position.0, self.position.1),
        ];
        folder.write_sidecar(STATS_FILE, &packing::pack(STATS_FILE.as_bytes(), [row]));
    }
}

/// Returns the index statistics of a stopped store, as of the last flush.
pub(crate) fn read_offline_stats(directory: &Path) -> Option<IndexStat> {
    let note = SledFolder(directory.join(super::DIRECTORY)).read_sidecar(STATS_FILE);
    let [entries, runs, content_bytes, disk_bytes, position] =
        packing::unpack(STATS_FILE.as_bytes(), &note)?.pop()?;
    Some(IndexStat {
        entries,
        runs,
        content_bytes,
        disk_bytes,
        position: split(position),
        ..IndexStat::default()
    })
}
