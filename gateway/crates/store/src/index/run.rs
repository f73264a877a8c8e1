//! A run: immutable rows, sorted by key and packed into sled values.

use std::sync::Arc;

use super::row::{Row, WORDS};
use crate::packing::{self, Pack};
use crate::table::{Table, TableError};

/// The target size of one sled value. sled reads and writes nodes of up to sixteen values, so a lookup reads
/// up to sixteen times this size.
const PACK_BYTES: usize = if cfg!(test) { 100 } else { 2 << 10 };
/// The pack number under which a run's fences (the first key of each pack) are stored.
const FENCES: u32 = u32::MAX;

/// A run's metadata, as stored in the manifest.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunInfo {
    /// A random id, so that leftover values of another run cannot be mistaken for this run's.
    pub(super) id: u64,
    pub(super) rows: u64,
    pub(super) bytes: u64,
    /// The lowest and highest message id.
    pub(super) first_id: u64,
    pub(super) last_id: u64,
    /// The exclusive end of the journal range that the run covers, as a segment number and record index.
    pub(super) end: u64,
    /// The number of live records in the run's journal range when the run was written.
    pub(super) live: u64,
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) info: RunInfo,
    table: Arc<dyn Table>,
    /// The first key of each pack.
    fences: Vec<u64>,
}

fn key(run: u64, pack: u32) -> Vec<u8> {
    [&b"r"[..], &run.to_be_bytes(), &pack.to_be_bytes()].concat()
}

/// Reads and verifies a value that must exist.
pub(super) fn read<const N: usize>(table: &dyn Table, key: &[u8]) -> Result<Vec<[u64; N]>, TableError> {
    let rows = table.get(key)?.and_then(|value| packing::unpack(key, &value));
    rows.ok_or_else(|| TableError::Read("a value is missing or damaged".to_owned()))
}

impl Run {
    pub(super) fn open(table: &Arc<dyn Table>, info: RunInfo) -> Result<Arc<Self>, TableError> {
        let fences = read::<1>(&**table, &key(info.id, FENCES))?.into_flattened();
        Ok(Arc::new(Self { info, table: Arc::clone(table), fences }))
    }

    /// Writes sorted rows as a new run.
    pub(super) fn write(
        table: &Arc<dyn Table>,
        rows: impl Iterator<Item = Result<Row, TableError>>,
        end: u64,
        live: u64,
    ) -> Result<Arc<Self>, TableError> {
        let id = getrandom::u64().map_err(|error| TableError::Write(error.to_string()))?;
        let mut info = RunInfo { id, end, live, first_id: u64::MAX, ..RunInfo::default() };
        let (mut pack, mut fences, mut rows) = (Pack::default(), Vec::new(), rows.peekable());
        while let Some(row) = rows.next() {
            let row = row?;
            if pack.len() == 0 {
                fences.push(row.key());
            }
            pack.push(&row.0);
            info.rows += 1;
            if row.id() != 0 {
                (info.first_id, info.last_id) = (info.first_id.min(row.id()), info.last_id.max(row.id()));
            }
            if pack.len() >= PACK_BYTES || rows.peek().is_none() {
                info.bytes += pack.len() as u64;
                let key = key(id, fences.len() as u32 - 1);
                table.put(&key, pack.finish(&key))?;
            }
        }
        let key = key(id, FENCES);
        table.put(&key, packing::pack(&key, fences.iter().map(|fence| [*fence])))?;
        fences.shrink_to_fit();
        Ok(Arc::new(Self { info, table: Arc::clone(table), fences }))
    }

    pub(super) fn is_stored_in(&self, table: &Arc<dyn Table>) -> bool {
        Arc::ptr_eq(&self.table, table)
    }

    pub(super) fn remove(&self) -> Result<(), TableError> {
        (0..self.fences.len() as u32)
            .chain([FENCES])
            .try_for_each(|pack| self.table.remove(&key(self.info.id, pack)))
    }

    pub(super) fn cursor(&self) -> Cursor<'_> {
        Cursor { run: self, next_pack: 0, rows: Vec::new().into_iter() }
    }
}

/// A forward iterator over the rows of a run.
pub(super) struct Cursor<'a> {
    run: &'a Run,
    next_pack: usize,
    rows: std::vec::IntoIter<[u64; WORDS]>,
}

impl Cursor<'_> {
    /// Visits the rows with this key. Successive calls must use ascending keys.
    pub(super) fn visit(&mut self, key: u64, mut visit: impl FnMut(Row)) -> Result<(), TableError> {
        let first_pack = self.run.fences.partition_point(|fence| *fence < key).saturating_sub(1);
        if first_pack >= self.next_pack {
            (self.next_pack, self.rows) = (first_pack, Vec::new().into_iter());
        }
        while self.key().is_some_and(|next| next <= key) {
            self.next().transpose()?.into_iter().filter(|row| row.key() == key).for_each(&mut visit);
        }
        Ok(())
    }

    /// Returns the key of the next row without advancing.
    fn key(&self) -> Option<u64> {
        self.rows
            .as_slice()
            .first()
            .map(|row| row[0])
            .or_else(|| self.run.fences.get(self.next_pack).copied())
    }
}

impl Iterator for Cursor<'_> {
    type Item = Result<Row, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rows.len() == 0 && self.next_pack < self.run.fences.len() {
            self.next_pack += 1;
            match read(&*self.run.table, &key(self.run.info.id, self.next_pack as u32 - 1)) {
                Ok(rows) => self.rows = rows.into_iter(),
                Err(error) => return Some(Err(error)),
            }
        }
        self.rows.next().map(|row| Ok(Row(row)))
    }
}

/// Merges the rows of several runs by key. Rows with equal keys follow the order of the runs.
pub(super) fn merge_rows<'a>(
    runs: impl Iterator<Item = &'a Arc<Run>>,
) -> impl Iterator<Item = Result<Row, TableError>> {
    let mut cursors: Vec<Cursor<'_>> = runs.map(|run| run.cursor()).collect();
    std::iter::from_fn(move || {
        let keyed = cursors.iter_mut().filter_map(|cursor| Some((cursor.key()?, cursor)));
        keyed.min_by_key(|(key, _)| *key)?.1.next()
    })
}

/// Returns the newest row for each key. `runs` must be ordered from oldest to newest.
pub(super) fn newest_rows(runs: &[Arc<Run>]) -> impl Iterator<Item = Result<Row, TableError>> {
    let mut last = None;
    merge_rows(runs.iter().rev())
        .filter(move |row| row.as_ref().map_or(true, |row| last.replace(row.key()) != Some(row.key())))
}
