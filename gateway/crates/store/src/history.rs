//! A log of small events in sled, bounded by age and size (store.md#message-history).
//!
//! sled does not return the space of deleted values, so the log is a series of databases, and the oldest one
//! is deleted as a whole. Only the newest stays open.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::packing;
use crate::table::{Folder, SledFolder, Table, TableError};

const DIRECTORY: &str = "history";
/// The number of databases over which the limits are spread. A database is closed when it reaches its share
/// of the age or size limit.
const DATABASES: u64 = 4;
const PACK_EVENTS: usize = 256;
/// The key of a database's [`Extent`].
const EXTENT: &[u8] = b"extent1";
/// The name of a sidecar file (see [`Folder`]) that is non-empty while sled is being opened. If damage
/// crashes the process at that point, the next startup deletes the history.
const OPENING_MARKER: &str = "opening";

/// An event. The first number is its wall-clock time in milliseconds; the caller defines the others.
pub type Event = [u64; 4];

/// An error while writing the history.
#[derive(Debug, Clone, thiserror::Error)]
#[error(transparent)]
pub struct HistoryError(#[from] TableError);

/// Statistics of the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryStat {
    /// The number of stored events.
    pub events: u64,
    /// The size of sled's files in bytes.
    pub disk_bytes: u64,
    /// The time of the oldest event that a scan can return.
    pub since_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Extent {
    number: u32,
    packs: u64,
    events: u64,
    first_ms: u64,
    last_ms: u64,
    disk_bytes: u64,
}

/// The history of a data directory. All calls block. Only the process that has the store open may use it.
#[derive(Debug)]
pub struct History {
    folder: SledFolder,
    age_ms_max: u64,
    bytes_max: u64,
    /// One extent per database, oldest first.
    extents: VecDeque<Extent>,
    /// The database of the last extent, while it accepts events.
    newest: Option<Arc<dyn Table>>,
}

impl History {
    /// Opens the history, and deletes the parts that cannot be read.
    pub fn open(directory: &Path, age_max: Duration, bytes_max: u64) -> Self {
        let folder = SledFolder(directory.join(DIRECTORY));
        let age_ms_max = u64::try_from(age_max.as_millis()).unwrap_or(u64::MAX);
        let mut history = Self { folder, age_ms_max, bytes_max, extents: VecDeque::new(), newest: None };
        let (numbers, is_suspect) =
            (history.folder.tables(), !history.folder.read_sidecar(OPENING_MARKER).is_empty());
        if numbers.is_empty() {
            return history;
        }
        history.folder.write_sidecar(OPENING_MARKER, b"1");
        for number in numbers {
            history.newest = (!is_suspect).then(|| history.reopen(number)).flatten();
            if history.newest.is_none() {
                tracing::warn!(number, "deleting a part of the message history that cannot be read");
                history.folder.delete(number);
            }
        }
        history.folder.write_sidecar(OPENING_MARKER, b"");
        history
    }

    fn reopen(&mut self, number: u32) -> Option<Arc<dyn Table>> {
        let table = self.folder.open(number).ok()?;
        let [packs, events, first_ms, last_ms] = packing::unpack(EXTENT, &table.get(EXTENT).ok()??)?.pop()?;
        self.extents.push_back(Extent {
            number,
            packs,
            events,
            first_ms,
            last_ms,
            disk_bytes: table.disk_bytes(),
        });
        Some(table)
    }

    /// Appends events, and syncs them.
    pub fn append(&mut self, events: &[Event]) -> Result<(), HistoryError> {
        let (Some([first_ms, ..]), Some([last_ms, ..])) = (events.first(), events.last()) else {
            return Ok(());
        };
        let has_capacity = |extent: &Extent| {
            extent.disk_bytes < self.bytes_max / DATABASES
                && last_ms.saturating_sub(extent.first_ms) < self.age_ms_max / DATABASES
        };
        // After an error `self.newest` stays empty, so the next call starts a new database.
        let (table, mut extent) =
            match self.newest.take().zip(self.extents.back().copied().filter(has_capacity)) {
                Some(newest) => newest,
                None => {
                    let number = self.folder.tables().last().map_or(1, |last| last.wrapping_add(1));
                    let table = self.folder.open(number).inspect_err(|_| self.folder.delete(number))?;
                    let extent = Extent { number, first_ms: *first_ms, ..Extent::default() };
                    self.extents.push_back(extent);
                    (table, extent)
                }
            };
        for pack in events.chunks(PACK_EVENTS) {
            let key = extent.packs.to_be_bytes();
            table.put(&key, packing::pack(&key, pack.iter().copied()))?;
            extent.packs += 1;
        }
        extent.events += events.len() as u64;
        extent.last_ms = extent.last_ms.max(*last_ms);
        table.put(
            EXTENT,
            packing::pack(EXTENT, [[extent.packs, extent.events, extent.first_ms, extent.last_ms]]),
        )?;
        table.sync()?;
        extent.disk_bytes = table.disk_bytes();
        self.extents.pop_back();
        self.extents.push_back(extent);
        self.newest = Some(table);
        Ok(())
    }

    /// Deletes the oldest databases until the age and size limits are both met.
    pub fn prune(&mut self, now_ms: u64) {
        while let Some(oldest) = self.extents.front()
            && (now_ms.saturating_sub(oldest.last_ms) > self.age_ms_max
                || self.stat(now_ms).disk_bytes > self.bytes_max)
        {
            if self.extents.len() == 1 {
                self.newest = None;
            }
            self.folder.delete(oldest.number);
            self.extents.pop_front();
        }
    }

    /// Visits the events within the age limit, in the order in which they were appended. Damaged events are
    /// skipped.
    pub fn scan(&self, now_ms: u64, mut visit: impl FnMut(&Event)) {
        let since_ms = now_ms.saturating_sub(self.age_ms_max);
        for (at, extent) in self.extents.iter().enumerate() {
            let open = self.newest.clone().filter(|_| at + 1 == self.extents.len());
            let Some(table) = open.or_else(|| self.folder.open(extent.number).ok()) else { continue };
            for key in (0..extent.packs).map(u64::to_be_bytes) {
                let events: Option<Vec<Event>> =
                    table.get(&key).ok().flatten().and_then(|value| packing::unpack(&key, &value));
                events.iter().flatten().filter(|[at_ms, ..]| *at_ms >= since_ms).for_each(&mut visit);
            }
        }
    }

    /// Returns the history's statistics.
    pub fn stat(&self, now_ms: u64) -> HistoryStat {
        HistoryStat {
            events: self.extents.iter().map(|extent| extent.events).sum(),
            disk_bytes: self.extents.iter().map(|extent| extent.disk_bytes).sum(),
            since_ms: self
                .extents
                .front()
                .map(|oldest| oldest.first_ms.max(now_ms.saturating_sub(self.age_ms_max))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(history: &History, now_ms: u64) -> Vec<Event> {
        let mut events = Vec::new();
        history.scan(now_ms, |event| events.push(*event));
        events
    }

    #[test]
    fn events_survive_restart_until_expired() {
        let directory = tempfile::tempdir().unwrap();
        let open = || History::open(directory.path(), Duration::from_millis(4_000), 1 << 30);
        let events: Vec<Event> = (0..3_000).map(|at| [at, at * 7, 1, 2]).collect();
        let mut history = open();
        events.chunks(500).for_each(|events| history.append(events).unwrap());
        drop(history);
        let mut history = open();
        assert_eq!((all(&history, 3_000), history.extents.len()), (events.clone(), 3));
        history.prune(5_500);
        assert_eq!((all(&history, 5_500), history.extents.len()), (events[1_500..].to_vec(), 2));
        history.prune(9_000);
        assert_eq!((history.stat(9_000), history.folder.tables()), (HistoryStat::default(), Vec::new()));
    }

    #[test]
    fn oldest_and_damaged_databases_are_dropped() {
        const BYTES_MAX: u64 = 4 << 20;
        let directory = tempfile::tempdir().unwrap();
        let mut history = History::open(directory.path(), Duration::MAX, BYTES_MAX);
        let event = |at: u64| [at, at.wrapping_mul(0x9E37_79B9_7F4A_7C15), !at, 0];
        for round in 0..100 {
            history.append(&Vec::from_iter((round * 5_000..(round + 1) * 5_000).map(event))).unwrap();
            history.prune(0);
            assert!(history.stat(0).disk_bytes <= BYTES_MAX);
        }
        let kept = all(&history, 0);
        assert!(kept[0][0] > 0 && kept == Vec::from_iter((kept[0][0]..500_000).map(event)));
        let oldest = history.extents[0];
        drop(history);
        std::fs::write(directory.path().join(format!("history/{}/conf", oldest.number)), "garbage").unwrap();
        std::fs::write(directory.path().join(format!("history/{}/db", oldest.number)), "garbage").unwrap();
        let history = History::open(directory.path(), Duration::MAX, BYTES_MAX);
        assert_eq!(all(&history, 0), kept[oldest.events as usize..]);
    }
}
