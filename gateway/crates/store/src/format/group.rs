//! Group headers. A *group* is a checksummed, block-aligned run of records in a segment
//! (store.md#records-units-and-groups).

use super::{Cursor, WriteLittleEndian};
use crate::layout::JournalOffset;

/// The length of a group header in bytes.
pub(crate) const HEADER: u64 = 80;

const MAGIC: &[u8; 8] = b"MQEGRP01";
const CHECKSUMMED_BYTES: usize = HEADER as usize - 4;

/// The purpose of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupKind {
    /// A group that holds records from batches.
    Records,
    /// An empty group that only records how far the journal is synced, in its header's `synced_to` field.
    SyncMarker,
    /// The first group written after the store is opened (the *start group*). The journal continues from the
    /// offset `from`, and the group holds copies of the records that survived after that offset.
    Start { from: JournalOffset },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    pub(crate) kind: GroupKind,
    pub(crate) start: u32,
    pub(crate) position: JournalOffset,
    /// A random nonce chosen when the store was opened, which prevents a message body from being mistaken for
    /// a group.
    pub(crate) nonce: u64,
    /// The checksum of the previous group's header, which may be in the previous segment.
    pub(crate) previous_checksum: u32,
    pub(crate) payload_checksum: u32,
    pub(crate) payload_length: u32,
    pub(crate) first_record: u32,
    pub(crate) records: u32,
    /// The offset up to which the journal was known to be synced when this header was written.
    pub(crate) synced_to: JournalOffset,
}

impl GroupHeader {
    /// Encodes the header. The last four bytes are its checksum, which the next group stores in `previous_checksum`.
    pub(crate) fn encode(&self) -> [u8; HEADER as usize] {
        let (kind, from) = match self.kind {
            GroupKind::Records => (0, JournalOffset::default()),
            GroupKind::SyncMarker => (1, JournalOffset::default()),
            GroupKind::Start { from } => (2, from),
        };
        let mut out = Vec::with_capacity(HEADER as usize);
        out.extend_from_slice(MAGIC);
        for number in [self.start, self.position.segment, self.position.offset, kind] {
            out.put_u32(number);
        }
        out.put_u64(self.nonce);
        for number in [
            self.previous_checksum,
            self.payload_checksum,
            self.payload_length,
            self.first_record,
            self.records,
            self.synced_to.segment,
            self.synced_to.offset,
            from.segment,
            from.offset,
            0,
            0,
        ] {
            out.put_u32(number);
        }
        let checksum = crc32fast::hash(&out);
        out.put_u32(checksum);
        let mut bytes = [0; HEADER as usize];
        bytes.copy_from_slice(&out);
        bytes
    }

    /// Decodes a header, and returns it with its checksum. Returns `None` if it is invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(Self, u32)> {
        let checked = bytes.get(..CHECKSUMMED_BYTES)?;
        let mut cursor = Cursor::new(bytes);
        if cursor.bytes(8)? != MAGIC {
            return None;
        }
        let start = cursor.u32()?;
        let position = JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? };
        let kind = cursor.u32()?;
        let nonce = cursor.u64()?;
        let previous_checksum = cursor.u32()?;
        let payload_checksum = cursor.u32()?;
        let payload_length = cursor.u32()?;
        let first_record = cursor.u32()?;
        let records = cursor.u32()?;
        let synced_to = JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? };
        let from = JournalOffset { segment: cursor.u32()?, offset: cursor.u32()? };
        cursor.bytes(8)?;
        let checksum = cursor.u32()?;
        if crc32fast::hash(checked) != checksum {
            return None;
        }
        let kind = match kind {
            0 => GroupKind::Records,
            1 => GroupKind::SyncMarker,
            2 => GroupKind::Start { from },
            _ => return None,
        };
        let header = Self {
            kind,
            start,
            position,
            nonce,
            previous_checksum,
            payload_checksum,
            payload_length,
            first_record,
            records,
            synced_to,
        };
        Some((header, checksum))
    }

    /// Returns the checksum of an encoded header, which the next group stores in `previous_checksum`.
    pub(crate) fn checksum(bytes: &[u8; HEADER as usize]) -> u32 {
        let [.., a, b, c, d] = *bytes;
        u32::from_le_bytes([a, b, c, d])
    }

    /// Returns whether this is the first group written after the store was opened.
    pub(crate) fn is_start(&self) -> bool {
        matches!(self.kind, GroupKind::Start { .. })
    }

    /// Returns the offset at which the next group begins.
    pub(crate) fn end(&self) -> JournalOffset {
        let end =
            crate::layout::align(u64::from(self.position.offset) + HEADER + u64::from(self.payload_length));
        JournalOffset { segment: self.position.segment, offset: u32::try_from(end).unwrap_or(u32::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> GroupHeader {
        GroupHeader {
            kind: GroupKind::Start { from: JournalOffset { segment: 2, offset: 8192 } },
            start: 7,
            position: JournalOffset { segment: 3, offset: 0 },
            nonce: 0x0123_4567_89ab_cdef,
            previous_checksum: 1,
            payload_checksum: 2,
            payload_length: 5000,
            first_record: 0,
            records: 3,
            synced_to: JournalOffset { segment: 2, offset: 8192 },
        }
    }

    #[test]
    fn header_round_trips_and_detects_corruption() {
        let bytes = sample().encode();
        assert_eq!(GroupHeader::decode(&bytes).map(|h| h.0), Some(sample()));
        assert_eq!(sample().end(), JournalOffset { segment: 3, offset: 8192 });
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(GroupHeader::decode(&bad), None, "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert_eq!(GroupHeader::decode(&bytes[..length]), None);
        }
    }
}
