//! An index row: the metadata that startup or a load needs about a record without reading it.

use std::ops::RangeInclusive;

use super::Summary;
use crate::format::record::{self, ParsedRecord, RecordHeader};
use crate::journal::SegmentFile;
use crate::{Id, Location, OwnerId, RecoveredMessage, StoreError, UnitId};

pub(super) const WORDS: usize = 12;
/// The key of the rows that are always read at startup: keyed state, prepared units, messages of unindexed
/// owners, and messages with a body file.
pub(super) const STARTUP_KEY: u64 = u64::MAX;

const MESSAGE: u32 = 1;
const PERSISTENT: u32 = 2;
const HAS_FILE: u32 = 4;

/// An index entry as an array of integers, so that it can be packed. The first word is the sort key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Row(pub(super) [u64; WORDS]);

pub(super) fn join(high: u32, low: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

pub(super) fn split(word: u64) -> (u32, u32) {
    ((word >> 32) as u32, word as u32)
}

impl Row {
    /// Creates the row for a record that is not a message.
    pub(crate) fn from_record(location: Location, length: u32, unit: Option<UnitId>) -> Self {
        let mut words = [0; WORDS];
        words[..4].copy_from_slice(&[
            STARTUP_KEY,
            join(location.segment, location.record),
            join(location.offset, length),
            unit.map_or(0, |unit| unit.0.as_u64()),
        ]);
        Self(words)
    }

    pub(crate) fn from_message(
        message: &RecoveredMessage,
        length: u32,
        unit: Option<UnitId>,
        has_file: bool,
    ) -> Self {
        let mut row = Self::from_record(message.place, length, unit);
        let flags =
            MESSAGE | if message.persistent { PERSISTENT } else { 0 } | if has_file { HAS_FILE } else { 0 };
        row.0[4..].copy_from_slice(&[
            join(flags, message.priority.into()),
            message.id.as_u64(),
            message.owner.0,
            // The order key usually equals the id, so the XOR is zero and packs well.
            message.order ^ message.id.as_u64(),
            message.expiry_ms,
            join(message.envelope_length, message.body_length),
            message.tags[0],
            message.tags[1],
        ]);
        row
    }

    /// Creates the row for a record from its head. A message with a body file is read from disk, because only
    /// the full record has the body length.
    pub(crate) fn from_head(
        segment: &SegmentFile,
        location: Location,
        head: &RecordHeader,
    ) -> Result<Self, StoreError> {
        let message = match head.has_file() {
            false => head.index_entry(location),
            true => match record::parse(&segment.record(location.offset)?, location) {
                Some(ParsedRecord::Message(message, ..)) => Some(message),
                _ => None,
            },
        };
        Ok(match message {
            Some(message) => Self::from_message(&message, head.length, head.unit, head.has_file()),
            None => Self::from_record(location, head.length, head.unit),
        })
    }

    pub(super) fn from_summary(owner: u64, summary: &Summary) -> Self {
        let Summary { messages, bytes, first, last, next_expiry_ms } = *summary;
        let mut words = [0; WORDS];
        words[..6].copy_from_slice(&[owner, messages, bytes, first.as_u64(), last.as_u64(), next_expiry_ms]);
        Self(words)
    }

    pub(super) fn summary(&self) -> Summary {
        let [_, messages, bytes, first, last, next_expiry_ms, ..] = self.0;
        Summary { messages, bytes, first: Id::from_u64(first), last: Id::from_u64(last), next_expiry_ms }
    }

    pub(super) fn key(&self) -> u64 {
        self.0[0]
    }

    /// Returns the copies of this row to index: one keyed by its owner, if that is in `owners`, and one keyed
    /// by [`STARTUP_KEY`], if startup must always read it.
    pub(super) fn keyed_copies(self, owners: &RangeInclusive<u64>) -> (Option<Self>, Option<Self>) {
        let owner = self.message().map(|message| message.owner.0);
        let owned = owner.filter(|owner| owners.contains(owner) && *owner != STARTUP_KEY).map(|owner| {
            let mut row = self;
            row.0[0] = owner;
            row
        });
        (owned, (owned.is_none() || self.has_file()).then_some(self))
    }

    /// Returns the sort key within a run: the row's key, then its position in the journal.
    pub(super) fn sort_key(&self) -> (u64, u64) {
        (self.0[0], self.0[1])
    }

    pub(crate) fn location(&self) -> Location {
        let (segment, record) = split(self.0[1]);
        Location { segment, record, offset: split(self.0[2]).0 }
    }

    pub(crate) fn length(&self) -> u32 {
        split(self.0[2]).1
    }

    pub(crate) fn unit(&self) -> Option<UnitId> {
        (self.0[3] != 0).then(|| UnitId(Id::from_u64(self.0[3])))
    }

    pub(crate) fn has_file(&self) -> bool {
        split(self.0[4]).0 & HAS_FILE != 0
    }

    /// Returns the message id, or 0 if the record is not a message.
    pub(super) fn id(&self) -> u64 {
        self.0[5]
    }

    pub(crate) fn message(&self) -> Option<RecoveredMessage> {
        let [_, _, _, _, flags, id, owner, order, expiry_ms, lengths, first_tag, second_tag] = self.0;
        let ((flags, priority), (envelope_length, body_length)) = (split(flags), split(lengths));
        (flags & MESSAGE != 0).then(|| RecoveredMessage {
            id: Id::from_u64(id),
            owner: OwnerId(owner),
            order: order ^ id,
            priority: priority as u8,
            persistent: flags & PERSISTENT != 0,
            expiry_ms,
            tags: [first_tag, second_tag],
            place: self.location(),
            envelope_length,
            body_length,
        })
    }
}
