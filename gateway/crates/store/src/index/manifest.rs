//! The manifest, which stamps the index with the checkpoint that it describes, and the notes beside it.

use std::path::Path;

use super::row::{join, split};
use super::run::{self, RunInfo};
use crate::layout::Spot;
use crate::packing;
use crate::table::{Folder, SledFolder, Table, TableError};

/// The last byte is the version: an index of another version has no manifest, and is rebuilt.
const KEY: &[u8] = b"manifest1";
const STAT_NOTE: &str = "stat";

/// The first word of each row of the manifest.
const STAMP: u64 = 0;
const SEGMENT: u64 = 1;
const ENTRY_RUN: u64 = 2;
const SUMMARY_RUN: u64 = 3;
const OPEN: u64 = 4;

/// The part of a segment that the index covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexedSegment {
    pub(crate) number: u32,
    /// The random bits of the start that wrote it, which identify the store.
    pub(crate) nonce: u64,
    pub(crate) records: u32,
    /// The messages among those records, dead ones included, and their bytes.
    pub(crate) messages: u32,
    pub(crate) message_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Manifest {
    /// The random bits of the start that took the checkpoint, and its position.
    pub(super) nonce: u64,
    pub(super) position: Spot,
    pub(super) owners: (u64, u64),
    pub(super) segments: Vec<IndexedSegment>,
    /// Oldest first.
    pub(super) entry_runs: Vec<RunInfo>,
    pub(super) summary_runs: Vec<RunInfo>,
    /// Owners with messages that their summary may not cover, ascending.
    pub(super) open: Vec<u64>,
}

impl Manifest {
    pub(super) fn write(&self, table: &dyn Table) -> Result<(), TableError> {
        let position = join(self.position.segment, self.position.offset);
        let stamp = [STAMP, self.nonce, position, self.owners.0, self.owners.1, 0, 0, 0];
        let segments = self.segments.iter().map(|segment| {
            let IndexedSegment { number, nonce, records, messages, message_bytes } = *segment;
            [SEGMENT, join(number, records), nonce, messages.into(), message_bytes, 0, 0, 0]
        });
        let runs = [(ENTRY_RUN, &self.entry_runs), (SUMMARY_RUN, &self.summary_runs)].into_iter();
        let runs = runs.flat_map(|(kind, runs)| {
            runs.iter().map(move |run| {
                [kind, run.id, run.rows, run.bytes, run.first_id, run.last_id, run.end, run.live]
            })
        });
        let open = self.open.iter().map(|owner| [OPEN, *owner, 0, 0, 0, 0, 0, 0]);
        table.put(KEY, packing::pack(KEY, [stamp].into_iter().chain(segments).chain(runs).chain(open)))?;
        table.sync()
    }

    pub(super) fn read(table: &dyn Table) -> Result<Self, TableError> {
        let mut manifest = Self::default();
        for row in run::read::<8>(table, KEY)? {
            match row {
                [STAMP, nonce, position, first, last, ..] => {
                    let (segment, offset) = split(position);
                    (manifest.nonce, manifest.position) = (nonce, Spot { segment, offset });
                    manifest.owners = (first, last);
                }
                [SEGMENT, place, nonce, messages, message_bytes, ..] => {
                    let ((number, records), messages) = (split(place), messages as u32);
                    manifest.segments.push(IndexedSegment {
                        number,
                        nonce,
                        records,
                        messages,
                        message_bytes,
                    });
                }
                [OPEN, owner, ..] => manifest.open.push(owner),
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

/// What the queue index holds. Counts of events begin when the store is opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStat {
    /// Entries in sled, one for each message or other record. Those of deleted records count until they are merged away.
    pub entries: u64,
    /// The sorted runs that hold them. A load reads from each.
    pub runs: u64,
    /// Bytes of the packed entries.
    pub content_bytes: u64,
    /// Bytes of sled's files.
    pub disk_bytes: u64,
    /// The segment and offset up to which sled covers the journal.
    pub position: (u32, u32),
    /// Entries that are only in memory so far.
    pub buffered_entries: u64,
    /// Loads of an owner's messages.
    pub lookups: u64,
    /// Entries that loads have read from sled.
    pub entries_read: u64,
    /// Times that the buffer was written to sled.
    pub flushes: u64,
    /// Times that the index was built from the journal.
    pub rebuilds: u64,
    /// Whether the start used the index that it found.
    pub was_reused: bool,
    /// Whether the last attempt to write or rebuild the index failed.
    pub is_failing: bool,
}

impl IndexStat {
    /// Leaves the figures for `store stat`, because opening sled would change its files.
    pub(super) fn write_note(&self, folder: &dyn Folder) {
        let row = [
            self.entries,
            self.runs,
            self.content_bytes,
            self.disk_bytes,
            join(self.position.0, self.position.1),
        ];
        folder.write_note(STAT_NOTE, &packing::pack(STAT_NOTE.as_bytes(), [row]));
    }
}

/// Returns what the index of a stopped store held after its last flush.
pub(crate) fn stopped_stat(directory: &Path) -> Option<IndexStat> {
    let note = SledFolder(directory.join(super::DIRECTORY)).read_note(STAT_NOTE);
    let [entries, runs, content_bytes, disk_bytes, position] =
        packing::unpack(STAT_NOTE.as_bytes(), &note)?.pop()?;
    Some(IndexStat {
        entries,
        runs,
        content_bytes,
        disk_bytes,
        position: split(position),
        ..IndexStat::default()
    })
}
