//! The ledger's state for one segment: a bitmap of dead records, and counts of the live ones.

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
    /// The number of live records that are messages.
    live_messages: u32,
    /// The number of messages written to the segment, including deleted ones.
    messages: u32,
    /// The total size of those messages, or the corrected size from [`Segment::correct_estimate`].
    message_bytes: u64,
}

impl Segment {
    /// Creates an empty segment that is written under this nonce.
    pub(super) fn new(nonce: u64) -> Self {
        Self { nonce, ..Self::default() }
    }

    /// Adds a live record.
    pub(super) fn add(&mut self, record: u32) {
        self.grow(record + 1);
        self.live += 1;
    }

    /// Adds a live message.
    pub(super) fn add_message(&mut self, record: u32, bytes: u64) {
        self.add(record);
        self.live_messages += 1;
        self.count_message(bytes);
    }

    /// Adds a message to the totals without changing the bitmap.
    pub(super) fn count_message(&mut self, bytes: u64) {
        self.messages += 1;
        self.message_bytes += bytes;
    }

    /// Marks a record as dead. Returns whether it was live.
    pub(super) fn mark_dead(&mut self, record: u32) -> bool {
        let bit = 1 << (record % 8);
        match self.dead.get_mut(record as usize / 8) {
            Some(byte) if record < self.records && *byte & bit == 0 => {
                *byte |= bit;
                self.live -= 1;
                true
            }
            _ => false,
        }
    }

    /// Marks a message as dead. Returns whether it was live.
    pub(super) fn mark_message_deleted(&mut self, record: u32) -> bool {
        let was_live = self.mark_dead(record);
        if was_live {
            self.live_messages -= 1;
        }
        was_live
    }

    /// Sets the number of records, and marks all of them as dead.
    pub(super) fn restore(&mut self, records: u32) {
        self.grow(records);
        self.dead[..records as usize / 8].fill(0xFF);
        for record in records & !7..records {
            self.dead[record as usize / 8] |= 1 << (record % 8);
        }
    }

    /// Restores all live records that the index covers, counting them as messages. Returns their number.
    pub(super) fn restore_indexed(&mut self, entry: &SegmentEntry, indexed: &IndexedSegment) -> u32 {
        let records = indexed.records.min(entry.records);
        let full_bytes = records as usize / 8;
        self.dead[..full_bytes].copy_from_slice(&entry.dead[..full_bytes]);
        (records & !7..records)
            .filter(|record| !entry.is_dead(*record))
            .for_each(|record| self.clear_dead_bit(record));
        self.live = entry.count_live_before(records);
        (self.live_messages, self.messages, self.message_bytes) =
            (self.live, indexed.messages, indexed.message_bytes);
        self.live
    }

    /// Undoes [`Self::count_message`].
    pub(super) fn uncount_message(&mut self, bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.message_bytes = self.message_bytes.saturating_sub(bytes);
    }

    pub(super) fn indexed(&self, number: u32) -> IndexedSegment {
        let Self { nonce, records, messages, message_bytes, .. } = *self;
        IndexedSegment { number, nonce, records, messages, message_bytes }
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

    pub(crate) fn is_live(&self, record: u32) -> bool {
        record < self.records
            && self.dead.get(record as usize / 8).is_some_and(|byte| byte & (1 << (record % 8)) == 0)
    }

    /// Estimates the live bytes from the average size of messages and the average size of other records. The
    /// averages are separate because commit records, which are dead immediately, would otherwise make the
    /// segment appear emptier than it is.
    pub(crate) fn live_bytes(&self) -> u64 {
        let part = |bytes: u64, live: u32, all: u32| {
            if all == 0 {
                0
            } else {
                (u128::from(bytes) * u128::from(live.min(all)) / u128::from(all)) as u64
            }
        };
        let others = u64::from(self.end).saturating_sub(self.message_bytes);
        part(self.message_bytes, self.live_messages, self.messages)
            + part(others, self.live - self.live_messages, self.records.saturating_sub(self.messages))
    }

    /// Scales the average size of a message, because `messages` live messages were found to need `bytes`. The
    /// average is too low when the small records outlive the large, as do those that share a dead record's body.
    pub(super) fn correct_estimate(&mut self, bytes: u64, messages: u32) {
        let average = bytes.div_ceil(u64::from(messages.max(1)));
        self.message_bytes = self.message_bytes.max(average.saturating_mul(u64::from(self.messages)));
    }

    /// Returns an upper bound on the size of the live messages, in which a shared body counts once.
    pub(super) fn message_bytes_bound(&self, is_sealed: bool) -> u64 {
        match self.live_messages {
            0 => 0,
            _ if is_sealed => self.message_bytes.min(self.end.into()),
            _ => self.message_bytes,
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
        size_of::<Self>() + self.dead.capacity()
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
