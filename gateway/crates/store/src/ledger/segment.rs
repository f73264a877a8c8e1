//! The ledger's state for one segment: a bitmap of dead records, and the number and size of the live ones.

use super::sizes::{LiveBytes, RecordSize, Sizes};
use crate::SegmentStat;
use crate::format::checkpoint::SegmentEntry;
use crate::index::IndexedSegment;

#[derive(Debug, Default)]
pub(crate) struct Segment {
    pub(crate) end: u32,
    /// The random nonce of the store instance that wrote the segment.
    pub(super) nonce: u64,
    records: u32,
    dead: Vec<u8>,
    live: u32,
    measurement: Measurement,
}

/// The known size of a segment's live records.
#[derive(Debug, Default)]
enum Measurement {
    #[default]
    None,
    /// The table that follows every change.
    Table(Box<Sizes>),
    /// The sums when the segment had `live` records. A sealed segment only loses records, so they remain an
    /// upper bound.
    Sums { bytes: LiveBytes, live: u32 },
}

impl Segment {
    /// Creates an empty segment that is written under this nonce.
    pub(super) fn new(nonce: u64, has_table: bool) -> Self {
        let measurement = if has_table { Measurement::Table(Box::default()) } else { Measurement::None };
        Self { nonce, measurement, ..Self::default() }
    }

    /// Adds a live record.
    pub(super) fn add(&mut self, record: u32) {
        self.grow(record + 1);
        self.live += 1;
    }

    /// Adds the size of a new record to the table.
    pub(super) fn add_size(&mut self, record: u32, size: RecordSize) {
        if let Measurement::Table(sizes) = &mut self.measurement {
            sizes.add(record, size);
        }
    }

    /// Marks a record as dead. Returns whether it was live.
    pub(super) fn mark_dead(&mut self, record: u32) -> bool {
        let bit = 1 << (record % 8);
        match self.dead.get_mut(record as usize / 8) {
            Some(byte) if record < self.records && *byte & bit == 0 => {
                *byte |= bit;
                self.live -= 1;
                if let Measurement::Table(sizes) = &mut self.measurement {
                    sizes.remove(record);
                }
                true
            }
            _ => false,
        }
    }

    /// Sets the number of records, and marks all of them as dead.
    pub(super) fn restore(&mut self, records: u32) {
        self.grow(records);
        self.dead[..records as usize / 8].fill(0xFF);
        for record in records & !7..records {
            self.dead[record as usize / 8] |= 1 << (record % 8);
        }
    }

    /// Drops the records from `records` on, which begin at `end`. Returns `false` if one of them is live.
    pub(super) fn shorten(&mut self, end: u32, records: u32) -> bool {
        if (records..self.records).any(|record| self.is_live(record)) {
            return false;
        }
        (records..records.next_multiple_of(8)).for_each(|record| self.clear_dead_bit(record));
        self.dead.truncate((records as usize).div_ceil(8));
        self.records = records;
        self.end = end;
        true
    }

    /// Restores all live records that the index covers. Returns their number.
    pub(super) fn restore_indexed(&mut self, entry: &SegmentEntry, indexed: &IndexedSegment) -> u32 {
        let records = indexed.records.min(entry.records);
        let full_bytes = records as usize / 8;
        self.dead[..full_bytes].copy_from_slice(&entry.dead[..full_bytes]);
        (records & !7..records)
            .filter(|record| !entry.is_dead(*record))
            .for_each(|record| self.clear_dead_bit(record));
        self.live = entry.count_live_before(records);
        self.live
    }

    pub(super) fn indexed(&self, number: u32) -> IndexedSegment {
        IndexedSegment { number, nonce: self.nonce, records: self.records, end: self.end }
    }

    /// Clears a record's dead bit in a restored segment. The caller must then add the record to update the
    /// counts.
    pub(super) fn clear_dead_bit(&mut self, record: u32) {
        if let Some(byte) = self.dead.get_mut(record as usize / 8) {
            *byte &= !(1 << (record % 8));
        }
    }

    /// Returns the number of live records.
    pub(crate) fn live(&self) -> u32 {
        self.live
    }

    /// Returns the number of records, including dead ones.
    pub(crate) fn records(&self) -> u32 {
        self.records
    }

    pub(crate) fn is_live(&self, record: u32) -> bool {
        record < self.records
            && self.dead.get(record as usize / 8).is_some_and(|byte| byte & (1 << (record % 8)) == 0)
    }

    /// Returns the size of the live records. It is an upper bound while the segment [`Self::is_outdated`].
    pub(crate) fn live_bytes(&self) -> LiveBytes {
        match &self.measurement {
            _ if self.live == 0 => LiveBytes::default(),
            Measurement::None => LiveBytes { records: self.end.into(), counted: self.end.into() },
            Measurement::Table(sizes) => sizes.live_bytes(),
            Measurement::Sums { bytes, .. } => *bytes,
        }
    }

    /// Returns whether the footer must be read to know the size of the live records.
    pub(crate) fn is_outdated(&self) -> bool {
        match self.measurement {
            Measurement::None => self.live > 0,
            Measurement::Table(_) => false,
            Measurement::Sums { live, .. } => self.live > 0 && self.live != live,
        }
    }

    pub(crate) fn was_measured(&self) -> bool {
        !matches!(self.measurement, Measurement::None)
    }

    /// Takes the table of the records that were live in `entry`, and removes those that were deleted since.
    pub(super) fn set_sizes(&mut self, entry: &SegmentEntry, mut sizes: Sizes) {
        let changed = (0..).zip(entry.dead.iter().zip(&self.dead)).filter(|(_, (then, now))| then != now);
        for (byte, _) in changed {
            let dead = (8 * byte..8 * byte + 8).filter(|record| !self.is_live(*record));
            dead.for_each(|record| sizes.remove(record));
        }
        self.measurement = Measurement::Table(Box::new(sizes));
    }

    /// Keeps only the sums of a sealed segment's table.
    pub(super) fn drop_table(&mut self) {
        if let Measurement::Table(sizes) = &self.measurement {
            self.measurement = Measurement::Sums { bytes: sizes.live_bytes(), live: self.live };
        }
    }

    pub(super) fn table_memory(&self) -> usize {
        match &self.measurement {
            Measurement::Table(sizes) => sizes.memory(),
            _ => 0,
        }
    }

    pub(super) fn entry(&self, number: u32) -> SegmentEntry {
        let dead = self.dead[..(self.records as usize).div_ceil(8)].to_vec();
        SegmentEntry { number, end: self.end, records: self.records, nonce: Some(self.nonce), dead }
    }

    pub(crate) fn stat(&self, number: u32) -> SegmentStat {
        SegmentStat { number, bytes: u64::from(self.end), records: self.records, live: self.live }
    }

    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.dead.capacity() + self.table_memory()
    }

    fn grow(&mut self, records: u32) {
        if records > self.records {
            self.records = records;
            let bytes = (records as usize).div_ceil(8);
            if bytes > self.dead.len() {
                self.dead.resize(bytes, 0);
            }
        }
    }
}
