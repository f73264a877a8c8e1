//! The indexer: writes buffered rows to sled as runs, merges runs, and rebuilds the index from the journal.
//! It has its own thread, so no acknowledgement waits for sled.

mod rebuild;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;

pub(crate) use rebuild::rebuild_at_start;

use super::manifest::{IndexStat, IndexedSegment, Manifest};
use super::row::{Row, join, split};
use super::run::{self, Run};
use super::saved::{RECENT_LOADS_FILE, SavedIndex};
use super::{Buffer, IndexConfig, Summary};
use crate::StoreError;
use crate::format::checkpoint::Checkpoint;
use crate::journal::SegmentFile;
use crate::table::{Folder, Table, TableError};

/// The number of similarly sized runs that triggers a merge.
const MERGE_RUNS: usize = if cfg!(test) { 3 } else { 6 };
/// The number of newer summary rows that are cheaper to read at a start than to merge early.
const UNMERGED_SUMMARIES_MAX: u64 = if cfg!(test) { 2 } else { 50_000 };
/// The row count from which a run is not merged with others. This bounds how long a merge delays the next
/// flush.
const RUN_ROWS_FULL: u64 = if cfg!(test) { 30 } else { 500_000 };
/// The maximum number of rows that one merge writes.
const MERGE_ROWS_MAX: u64 = MERGE_RUNS as u64 * RUN_ROWS_FULL;
/// The allowance for unused space. sled rarely shrinks its files, so a database is replaced once it exceeds
/// this size plus `BLOAT_FACTOR` times its content.
const BLOAT_BYTES: u64 = if cfg!(test) { 2_000 } else { 16 << 20 };
const BLOAT_FACTOR: u64 = 6;

/// The state of the store at a durable checkpoint, and the rows since the previous one.
#[derive(Debug, Default)]
pub(super) struct Flush {
    pub(super) epoch: u64,
    pub(super) checkpoint: Checkpoint,
    pub(super) segments: Vec<IndexedSegment>,
    pub(super) buffers: Vec<Arc<Buffer>>,
    /// The changed summaries by queue id. A later entry replaces an earlier one.
    pub(super) summaries: Vec<(u64, Summary)>,
    pub(super) loaded_owners: Vec<u64>,
    /// The checkpoint's segments, if the index must be rebuilt.
    pub(super) rebuild_from: Option<Vec<Arc<SegmentFile>>>,
    /// Whether the disk has free space. If not, the index is not written, to leave the remaining space to the
    /// journal.
    pub(super) has_disk_space: bool,
}

impl Flush {
    /// Merges in the changes of an earlier flush that will not be run.
    pub(super) fn merge_earlier(mut self, earlier: Option<Self>) -> Self {
        if let Some(Self { buffers, summaries, .. }) = earlier {
            self.buffers.splice(..0, buffers);
            self.summaries.splice(..0, summaries);
        }
        self
    }

    /// Returns the end of the journal range that this flush covers, encoded like [`run::RunInfo::end`].
    fn end(&self) -> u64 {
        self.checkpoint.segments.last().map_or(0, |entry| join(entry.number, entry.records))
    }

    fn count_live_between(&self, from: u64, to: u64) -> u64 {
        let (from_segment, from_record) = split(from);
        let (to_segment, to_record) = split(to);
        self.checkpoint.count_live_between(from_segment, from_record, to_segment, to_record)
    }
}

/// A snapshot of the index for lookups. A run stays in sled while any view refers to it.
#[derive(Debug)]
pub(super) struct View {
    pub(super) runs: Vec<Arc<Run>>,
    /// Sorted rows that could not be written.
    pub(super) unsaved: Arc<Vec<Row>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct PublishedState {
    /// The latest epoch whose buffer the core may drop.
    pub(super) epoch: u64,
    pub(super) view: Option<Arc<View>>,
    pub(super) has_unsaved_rows: bool,
    pub(super) stat: IndexStat,
}

/// The state shared by the core, the indexer and lookups.
#[derive(Debug)]
pub(super) struct Shared {
    folder: Arc<dyn Folder>,
    published: Mutex<PublishedState>,
    /// The queues that were loaded since the saved manifest, with the epoch of each load. Their ids are also
    /// in [`RECENT_LOADS_FILE`].
    recent_loads: Mutex<Vec<(u64, u64)>>,
    /// Whether the next flush must rebuild the index.
    pub(super) is_damaged: AtomicBool,
    is_stopping: AtomicBool,
    pub(super) entries_read: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(super) fn published(&self) -> PublishedState {
        let mut published = lock(&self.published).clone();
        published.stat.entries_read = self.entries_read.load(Ordering::Relaxed);
        published
    }

    pub(super) fn mark_damaged(&self, error: &TableError) {
        if !self.is_damaged.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "the queue index is damaged and will be rebuilt from the journal");
        }
    }

    pub(super) fn record_load(&self, owner: u64, epoch: u64) {
        let mut reopened = lock(&self.recent_loads);
        reopened.push((owner, epoch));
        self.folder.append_sidecar(RECENT_LOADS_FILE, &owner.to_le_bytes());
    }

    /// Removes the queue loads that a durable manifest already covers from the list of recent loads.
    fn prune_saved_loads(&self, saved_epoch: u64) {
        let mut reopened = lock(&self.recent_loads);
        reopened.retain(|(_, epoch)| *epoch > saved_epoch);
        reopened.shrink_to_fit();
        let owners: Vec<u8> = reopened.iter().flat_map(|(owner, _)| owner.to_le_bytes()).collect();
        self.folder.write_sidecar(RECENT_LOADS_FILE, &owners);
    }
}

#[derive(Debug)]
pub(super) enum Worker {
    Thread(mpsc::Sender<Flush>, JoinHandle<()>),
    /// Runs flushes synchronously, for simulations.
    Inline(Box<Indexer>),
    Stopped,
}

impl Worker {
    pub(super) fn start(mut indexer: Indexer, has_thread: bool) -> Result<Self, StoreError> {
        if !has_thread {
            return Ok(Self::Inline(Box::new(indexer)));
        }
        let (sender, flushes) = mpsc::channel::<Flush>();
        let work = move || {
            while let Ok(mut flush) = flushes.recv() {
                while flush.rebuild_from.is_none()
                    && let Ok(next) = flushes.try_recv()
                {
                    flush = next.merge_earlier(Some(flush));
                }
                indexer.flush(flush);
            }
        };
        let thread = std::thread::Builder::new().name("store-indexer".to_owned()).spawn(work);
        let path = "the indexer's thread".to_owned();
        let thread =
            thread.map_err(|error| StoreError::Io { action: "start", path, error: error.to_string() })?;
        Ok(Self::Thread(sender, thread))
    }

    pub(super) fn send(&mut self, flush: Flush) {
        match self {
            // If the thread has panicked, the rows stay in the core's frozen buffers.
            Self::Thread(sender, _) => drop(sender.send(flush)),
            Self::Inline(indexer) => indexer.flush(flush),
            Self::Stopped => {}
        }
    }

    pub(super) fn stop(&mut self, shared: &Shared) {
        shared.is_stopping.store(true, Ordering::Relaxed);
        if let Self::Thread(sender, thread) = std::mem::replace(self, Self::Stopped) {
            drop(sender);
            if thread.join().is_err() {
                tracing::error!("the indexer's thread has panicked");
            }
        }
        lock(&shared.published).view = None;
    }
}

#[derive(Debug)]
pub(super) struct Indexer {
    config: IndexConfig,
    shared: Arc<Shared>,
    /// Whether the runs and the unsaved rows together cover every live record.
    is_complete: bool,
    /// The database for new runs, or `None` after a write has failed.
    table: Option<Arc<dyn Table>>,
    /// Databases to delete once a newer one has a manifest.
    old_tables: Vec<Arc<dyn Table>>,
    entry_runs: Vec<Arc<Run>>,
    summary_runs: Vec<Arc<Run>>,
    /// Runs to remove once no manifest and no lookup needs them.
    retired: Vec<Arc<Run>>,
    unsaved: Arc<Vec<Row>>,
    unsaved_summaries: BTreeMap<u64, Summary>,
    stat: IndexStat,
}

impl Indexer {
    pub(super) fn new(config: &IndexConfig, saved: Option<SavedIndex>) -> Self {
        let reopened = saved.iter().flat_map(|saved| &saved.recent_loads).map(|owner| (*owner, 1)).collect();
        let shared = Shared {
            folder: Arc::clone(&config.folder),
            published: Mutex::default(),
            recent_loads: Mutex::new(reopened),
            is_damaged: AtomicBool::new(saved.is_none()),
            is_stopping: AtomicBool::new(false),
            entries_read: AtomicU64::new(0),
        };
        let mut indexer = Self {
            config: config.clone(),
            shared: Arc::new(shared),
            is_complete: saved.is_some(),
            table: None,
            old_tables: Vec::new(),
            entry_runs: Vec::new(),
            summary_runs: Vec::new(),
            retired: Vec::new(),
            unsaved: Arc::default(),
            unsaved_summaries: BTreeMap::new(),
            stat: IndexStat {
                was_reused: saved.as_ref().is_some_and(|saved| !saved.is_rebuilt),
                rebuilds: saved.as_ref().is_some_and(|saved| saved.is_rebuilt).into(),
                ..IndexStat::default()
            },
        };
        if let Some(SavedIndex { table, manifest, entry_runs, summary_runs, .. }) = saved {
            indexer.stat.position = (manifest.position.segment, manifest.position.offset);
            (indexer.table, indexer.entry_runs, indexer.summary_runs) =
                (Some(table), entry_runs, summary_runs);
        }
        indexer.publish(0, false);
        indexer
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    fn flush(&mut self, mut flush: Flush) {
        flush.loaded_owners.sort_unstable();
        if let Some(segments) = flush.rebuild_from.take() {
            let rebuilt = self.rebuild(&mut flush, &segments, |_| false);
            self.is_complete = rebuilt.is_ok();
            if let Err(error) = rebuilt {
                self.on_failure(&error);
                self.shared.is_damaged.store(true, Ordering::Relaxed);
            }
        } else if self.is_complete {
            let rows = flush.buffers.iter().flat_map(|buffer| buffer.rows());
            let rows = self.unsaved.iter().copied().chain(rows);
            self.unsaved = Arc::new(rows.filter(|row| flush.checkpoint.is_live(row.location())).collect());
            self.unsaved_summaries.extend(flush.summaries.drain(..));
        }
        flush.buffers.clear();
        Arc::make_mut(&mut self.unsaved).sort_unstable_by_key(Row::sort_key);
        let mut is_saved = false;
        if self.is_complete && flush.has_disk_space {
            match self.save(&flush) {
                Ok(()) => (is_saved, self.stat.is_failing) = (true, false),
                Err(error @ TableError::Read(_)) => self.shared.mark_damaged(&error),
                Err(error) => self.on_failure(&error),
            }
        }
        self.publish(flush.epoch, self.is_complete && !is_saved);
        if is_saved {
            self.remove_retired();
            self.stat.write_stats_file(&*self.config.folder);
        }
    }

    /// Records a failure and retires the current database, because sled refuses all writes after an I/O
    /// error.
    fn on_failure(&mut self, error: &dyn std::error::Error) {
        if !std::mem::replace(&mut self.stat.is_failing, true) {
            tracing::warn!(%error, "cannot update the queue index; its entries stay in memory until that succeeds");
        }
        let Some(table) = self.table.take() else { return };
        if self.entry_runs.iter().chain(&self.summary_runs).any(|run| run.is_stored_in(&table)) {
            self.old_tables.push(table);
        } else {
            table.discard();
        }
    }

    fn save(&mut self, flush: &Flush) -> Result<(), TableError> {
        let table = self.write_runs(flush)?;
        self.stat.flushes += 1;
        // Publish now, so that the core can drop its buffers without waiting for the merges.
        self.publish(flush.epoch, false);
        while !self.shared.is_stopping.load(Ordering::Relaxed)
            && let Some(range) = self.next_merge(flush)
        {
            self.merge_entries(&table, range, flush)?;
        }
        self.merge_summaries(&table)?;
        if table.disk_bytes() > BLOAT_BYTES + BLOAT_FACTOR * self.content_bytes() {
            self.old_tables.extend(self.table.take());
        }
        self.write_manifest(flush)
    }

    /// Writes the unsaved rows and summaries, and returns the database.
    fn write_runs(&mut self, flush: &Flush) -> Result<Arc<dyn Table>, TableError> {
        let table = self.table()?;
        if !self.unsaved.is_empty() {
            self.write_run(&Arc::clone(&self.unsaved), flush, flush.end())?;
            self.unsaved = Arc::default();
        }
        if !self.unsaved_summaries.is_empty() {
            let rows =
                self.unsaved_summaries.iter().map(|(owner, summary)| Ok(Row::from_summary(*owner, summary)));
            self.summary_runs.push(Run::write(&table, rows, 0, 0)?);
            self.unsaved_summaries.clear();
        }
        Ok(table)
    }

    /// Writes sorted rows as a run that ends at `end`.
    fn write_run(&mut self, rows: &[Row], flush: &Flush, end: u64) -> Result<(), TableError> {
        let table = self.table()?;
        let live = flush.count_live_between(self.run_start(self.entry_runs.len()), end);
        self.entry_runs.push(Run::write(&table, rows.iter().copied().map(Ok), end, live)?);
        Ok(())
    }

    /// Returns the current database. If there is none, creates one and copies all runs into it.
    fn table(&mut self) -> Result<Arc<dyn Table>, TableError> {
        if let Some(table) = &self.table {
            return Ok(Arc::clone(table));
        }
        let number = self.config.folder.tables().last().map_or(1, |last| last.wrapping_add(1).max(1));
        let table = self.config.folder.open(number).inspect_err(|_| self.config.folder.delete(number))?;
        let copy = |runs: &[Arc<Run>]| -> Result<Vec<_>, _> {
            let copies = runs.iter().map(|run| Run::write(&table, run.cursor(), run.info.end, run.info.live));
            copies.collect::<Result<_, TableError>>().inspect_err(|_| table.discard())
        };
        (self.entry_runs, self.summary_runs) = (copy(&self.entry_runs)?, copy(&self.summary_runs)?);
        self.retired.clear();
        Ok(Arc::clone(self.table.insert(table)))
    }

    fn write_manifest(&mut self, flush: &Flush) -> Result<(), TableError> {
        let table = self.table()?;
        let position = flush.checkpoint.position;
        let manifest = Manifest {
            nonce: flush.checkpoint.nonce,
            position,
            owners: self.config.owners.clone().into_inner(),
            segments: flush
                .segments
                .iter()
                .filter(|segment| flush.checkpoint.segment(segment.number).is_some())
                .copied()
                .collect(),
            entry_runs: self.entry_runs.iter().map(|run| run.info).collect(),
            summary_runs: self.summary_runs.iter().map(|run| run.info).collect(),
            loaded_owners: flush.loaded_owners.clone(),
        };
        manifest.write(&*table)?;
        self.old_tables.drain(..).for_each(|table| table.discard());
        self.shared.prune_saved_loads(flush.epoch);
        self.stat.position = (position.segment, position.offset);
        Ok(())
    }

    /// Returns the beginning of the journal range covered by the run at this index.
    fn run_start(&self, run: usize) -> u64 {
        run.checked_sub(1).map_or(0, |before| self.entry_runs[before].info.end)
    }

    /// Selects the runs to merge next: one run that is mostly dead, or else adjacent runs of which none has
    /// more than a third of their total rows.
    fn next_merge(&self, flush: &Flush) -> Option<Range<usize>> {
        let runs = self.entry_runs.iter().enumerate();
        let live: Vec<u64> =
            runs.map(|(at, run)| flush.count_live_between(self.run_start(at), run.info.end)).collect();
        if let Some(at) = live.iter().zip(&self.entry_runs).position(|(live, run)| 2 * live < run.info.live) {
            return Some(at..at + 1);
        }
        (0..live.len()).find_map(|from| {
            let mut rows_so_far = 0;
            let fits = |rows: &&u64| {
                rows_so_far += **rows;
                **rows < RUN_ROWS_FULL && rows_so_far <= MERGE_ROWS_MAX
            };
            let count = live[from..].iter().take_while(fits).count();
            let small = &live[from..from + count];
            let total: u64 = small.iter().sum();
            (count >= MERGE_RUNS && small.iter().all(|rows| 3 * rows <= total)).then_some(from..from + count)
        })
    }

    fn merge_entries(
        &mut self,
        table: &Arc<dyn Table>,
        range: Range<usize>,
        flush: &Flush,
    ) -> Result<(), TableError> {
        let end = self.entry_runs[range.end - 1].info.end;
        let live = flush.count_live_between(self.run_start(range.start), end);
        let rows = run::merge_rows(self.entry_runs[range.clone()].iter());
        let rows =
            rows.filter(|row| row.as_ref().map_or(true, |row| flush.checkpoint.is_live(row.location())));
        let merged = (live > 0).then(|| Run::write(table, rows, end, live)).transpose()?;
        self.retired.extend(self.entry_runs.splice(range, merged));
        Ok(())
    }

    /// Merges summary runs, so that the number of rows read at startup stays within a small multiple of the
    /// number of owners.
    fn merge_summaries(&mut self, table: &Arc<dyn Table>) -> Result<(), TableError> {
        let [oldest, newer @ ..] = &self.summary_runs[..] else { return Ok(()) };
        let from = match newer.iter().map(|run| run.info.rows).sum::<u64>() {
            rows if rows <= UNMERGED_SUMMARIES_MAX && newer.len() < MERGE_RUNS => return Ok(()),
            rows if 2 * rows > oldest.info.rows => 0,
            _ if newer.len() >= MERGE_RUNS => 1,
            _ => return Ok(()),
        };
        // An empty summary is needed only to hide an older one.
        let is_needed =
            |row: &Result<Row, _>| from > 0 || row.as_ref().map_or(true, |row| row.summary().messages > 0);
        let merged = Run::write(table, run::newest_rows(&self.summary_runs[from..]).filter(is_needed), 0, 0)?;
        self.retired.extend(self.summary_runs.splice(from.., [merged]));
        Ok(())
    }

    fn remove_retired(&mut self) {
        let unused = self.retired.extract_if(.., |run| Arc::strong_count(run) == 1).collect::<Vec<_>>();
        if let Err(error) = unused.iter().try_for_each(|run| run.remove()) {
            self.on_failure(&error);
        }
    }

    fn content_bytes(&self) -> u64 {
        self.entry_runs.iter().chain(&self.summary_runs).map(|run| run.info.bytes).sum()
    }

    fn publish(&mut self, epoch: u64, has_unsaved_rows: bool) {
        self.stat.entries = self.entry_runs.iter().map(|run| run.info.rows).sum();
        self.stat.runs = self.entry_runs.len() as u64;
        self.stat.content_bytes = self.content_bytes();
        self.stat.disk_bytes =
            self.table.iter().chain(&self.old_tables).map(|table| table.disk_bytes()).sum();
        self.stat.buffered_entries = self.unsaved.len() as u64;
        let view = || Arc::new(View { runs: self.entry_runs.clone(), unsaved: Arc::clone(&self.unsaved) });
        let published =
            PublishedState { epoch, view: self.is_complete.then(view), has_unsaved_rows, stat: self.stat };
        // Drop the old view after releasing the lock, because dropping it may close a database.
        let _old = std::mem::replace(&mut *lock(&self.shared.published), published);
    }
}
