//! The checkpoint format. The file holds two copies: one at offset 0, and one at half of its length.

use super::{BLOCK, Cursor, WriteLittleEndian};
use crate::layout::JournalOffset;
use crate::{Id, Location, UnitId};

const MAGIC: &[u8; 8] = b"MQECKPT2";
/// The magic number of format 1, which has no nonce for each segment.
const MAGIC_1: &[u8; 8] = b"MQECKPT1";
const PREFIX: usize = 16;

/// The state of the journal at one offset: its live records and undecided units.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Checkpoint {
    /// The start number and the random nonce of the store instance that wrote the checkpoint.
    pub(crate) start: u32,
    pub(crate) nonce: u64,
    /// The journal offset up to which the lists below are complete.
    pub(crate) position: JournalOffset,
    /// The checksum of the group that ends at `position`.
    pub(crate) previous_checksum: u32,
    /// The next message and unit counters under that start number.
    pub(crate) next_id: u64,
    pub(crate) next_unit: u64,
    pub(crate) segments: Vec<SegmentEntry>,
    pub(crate) open_units: Vec<UnitId>,
    pub(crate) prepared: Vec<UnitId>,
}

/// A checkpoint's entry for a segment that is still needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentEntry {
    pub(crate) number: u32,
    /// The offset at which the checkpoint's coverage of the segment ends.
    pub(crate) end: u32,
    pub(crate) records: u32,
    /// The random nonce of the store instance that wrote the segment, or `None` in a checkpoint of format 1.
    pub(crate) nonce: Option<u64>,
    /// A bitmap with one bit per record. A set bit means that the record is dead.
    pub(crate) dead: Vec<u8>,
}

impl SegmentEntry {
    pub(crate) fn is_dead(&self, record: u32) -> bool {
        record >= self.records
            || self.dead.get(record as usize / 8).is_none_or(|byte| byte & (1 << (record % 8)) != 0)
    }

    /// Counts the live records with an index below `record`.
    pub(crate) fn count_live_before(&self, record: u32) -> u32 {
        let record = record.min(self.records);
        let whole: u32 = self.dead.iter().take(record as usize / 8).map(|byte| byte.count_zeros()).sum();
        whole + (record & !7..record).filter(|record| !self.is_dead(*record)).count() as u32
    }
}

impl Checkpoint {
    pub(crate) fn segment(&self, number: u32) -> Option<&SegmentEntry> {
        self.segments.get(self.segments.binary_search_by_key(&number, |entry| entry.number).ok()?)
    }

    pub(crate) fn is_live(&self, location: Location) -> bool {
        self.segment(location.segment).is_some_and(|entry| !entry.is_dead(location.record))
    }

    /// Returns whether a unit is open or prepared.
    pub(crate) fn is_undecided(&self, unit: UnitId) -> bool {
        self.open_units.binary_search(&unit).is_ok() || self.prepared.binary_search(&unit).is_ok()
    }

    /// Counts the live records in the range `from..to`. Each bound is a segment number and a record index.
    pub(crate) fn count_live_between(
        &self,
        from_segment: u32,
        from_record: u32,
        to_segment: u32,
        to_record: u32,
    ) -> u64 {
        let within = self.segments.iter().filter(|entry| (from_segment..=to_segment).contains(&entry.number));
        let live = within.map(|entry| {
            let first = if entry.number == from_segment { from_record } else { 0 };
            let end = if entry.number == to_segment { to_record } else { entry.records };
            u64::from(entry.count_live_before(end).saturating_sub(entry.count_live_before(first)))
        });
        live.sum()
    }

    /// Encodes the checkpoint file, with both copies.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        payload.put_u32(self.start);
        payload.put_u64(self.nonce);
        payload.put_u32(self.position.segment);
        payload.put_u32(self.position.offset);
        payload.put_u32(self.previous_checksum);
        payload.put_u64(self.next_id);
        payload.put_u64(self.next_unit);
        payload.put_u32(self.segments.len() as u32);
        for segment in &self.segments {
            payload.put_u32(segment.number);
            payload.put_u32(segment.end);
            payload.put_u32(segment.records);
            payload.put_u64(segment.nonce.unwrap_or_default());
            payload.extend_from_slice(&segment.dead);
        }
        for units in [&self.open_units, &self.prepared] {
            payload.put_u32(units.len() as u32);
            for unit in units {
                payload.put_u64(unit.0.as_u64());
            }
        }
        let mut copy = Vec::with_capacity(PREFIX + payload.len());
        copy.extend_from_slice(MAGIC);
        copy.put_u32(payload.len() as u32);
        copy.put_u32(crc32fast::hash(&payload));
        copy.extend_from_slice(&payload);
        copy.resize(copy.len().next_multiple_of(BLOCK as usize), 0);
        copy.extend_from_within(..);
        copy
    }

    /// Decodes a checkpoint file. Also returns whether both copies are valid.
    pub(crate) fn decode(file: &[u8]) -> Option<(Self, bool)> {
        if !file.len().is_multiple_of(2 * BLOCK as usize) {
            return None;
        }
        let (first, second) = file.split_at(file.len() / 2);
        let (first, second) = (Self::decode_copy(first), Self::decode_copy(second));
        let whole = first.is_some() && first == second;
        match (first, second) {
            (Some(a), Some(b)) if a != b => None,
            (Some(a), _) | (None, Some(a)) => Some((a, whole)),
            (None, None) => None,
        }
    }

    fn decode_copy(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor::new(bytes);
        let magic = cursor.bytes(8)?;
        let has_nonces = magic == MAGIC;
        if !has_nonces && magic != MAGIC_1 {
            return None;
        }
        let length = cursor.u32()? as usize;
        let checksum = cursor.u32()?;
        let payload = cursor.bytes(length)?;
        if crc32fast::hash(payload) != checksum {
            return None;
        }
        let mut cursor = Cursor::new(payload);
        let mut checkpoint = Self {
            start: cursor.u32()?,
            nonce: cursor.u64()?,
            position: JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? },
            previous_checksum: cursor.u32()?,
            next_id: cursor.u64()?,
            next_unit: cursor.u64()?,
            ..Self::default()
        };
        for _ in 0..cursor.u32()? {
            let (number, end, records) = (cursor.u32()?, cursor.u32()?, cursor.u32()?);
            let nonce = if has_nonces { Some(cursor.u64()?) } else { None };
            let dead = cursor.bytes((records as usize).div_ceil(8))?.to_vec();
            checkpoint.segments.push(SegmentEntry { number, end, records, nonce, dead });
        }
        for units in [&mut checkpoint.open_units, &mut checkpoint.prepared] {
            for _ in 0..cursor.u32()? {
                units.push(UnitId(Id::from_u64(cursor.u64()?)));
            }
        }
        (cursor.remaining() == 0).then_some(checkpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_survives_one_damaged_copy() {
        let checkpoint = Checkpoint {
            start: 4,
            nonce: 99,
            position: JournalOffset { segment: 7, offset: 4096 },
            previous_checksum: 5,
            next_id: 6,
            next_unit: 7,
            segments: vec![SegmentEntry {
                number: 7,
                end: 4096,
                records: 9,
                nonce: Some(5),
                dead: vec![0b101, 1],
            }],
            open_units: vec![UnitId(Id::new(4, 1))],
            prepared: vec![UnitId(Id::new(3, 1))],
        };
        let file = checkpoint.encode();
        assert_eq!(Checkpoint::decode(&file), Some((checkpoint.clone(), true)));
        for at in 0..file.len() {
            let mut bad = file.clone();
            bad[at] ^= 0x40;
            assert_eq!(Checkpoint::decode(&bad).map(|c| c.0), Some(checkpoint.clone()), "byte {at}");
        }
        for length in 0..file.len() {
            assert_eq!(Checkpoint::decode(&file[..length]), None);
        }
        assert!(checkpoint.segments[0].is_dead(0));
        assert!(!checkpoint.segments[0].is_dead(1));
        assert!(checkpoint.segments[0].is_dead(8));
    }
}
