//! Adds up the live records of one segment (store.md#live-bytes).
//!
//! A deletion names only a location, and the size of a record does not tell how much it frees if others share its
//! body. So the sums need a table with the size of each record and the users of each body.

use std::ops::{Add, RangeInclusive};

use crate::batch::PlannedRecord;
use crate::format::message::{self, Tail};
use crate::format::record::RecordHeader;
use crate::{Location, NewMessage, OwnerId};

/// The owners whose messages [`crate::Store::message_bytes_bound`] counts.
#[derive(Debug, Clone)]
pub(crate) struct CountedOwners(pub(crate) RangeInclusive<u64>);

impl CountedOwners {
    pub(crate) fn contains(&self, owner: OwnerId) -> bool {
        self.0.contains(&owner.0)
    }
}

impl Default for CountedOwners {
    fn default() -> Self {
        Self(0..=u64::MAX)
    }
}

/// The size of what is live. A shared body counts once in each sum.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LiveBytes {
    /// The records as they are stored.
    pub(crate) records: u64,
    /// The envelopes and bodies of the [`CountedOwners`], without body files.
    pub(crate) counted: u64,
}

impl Add for LiveBytes {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { records: self.records + other.records, counted: self.counted + other.counted }
    }
}

/// One record's contribution to [`LiveBytes`]. The default is zero.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RecordSize {
    /// The length of the record without its tail.
    stored: u32,
    /// The length of a counted message's envelope and body without its tail.
    counted: Option<u32>,
    tail: Tail,
}

impl RecordSize {
    /// Returns the size of a record that is not a message.
    pub(crate) fn plain(length: u64) -> Self {
        Self { stored: length as u32, ..Self::default() }
    }

    /// Returns the size of the record at `offset`.
    pub(crate) fn of_head(head: &RecordHeader, offset: u32, owners: &CountedOwners) -> Self {
        let tail = head.tail(offset).unwrap_or_default();
        let entry = head.index_entry(Location::default()).filter(|entry| owners.contains(entry.owner));
        let content = entry.map(|entry| entry.envelope_length.saturating_add(entry.body_length));
        Self::new(offset, head.length, tail, content)
    }

    /// Returns the size of a message in a batch.
    pub(crate) fn of_message(new: &NewMessage, planned: &PlannedRecord, owners: &CountedOwners) -> Self {
        let offset = planned.location.offset;
        let tail = message::planned_tail(new, planned.form.as_ref(), offset).unwrap_or_default();
        let content = (new.envelope.len() + message::inline_body(new).len()) as u32;
        Self::new(offset, planned.length as u32, tail, owners.contains(new.owner).then_some(content))
    }

    fn new(offset: u32, length: u32, tail: Tail, content: Option<u32>) -> Self {
        let held = if tail.end > offset { tail.length } else { 0 };
        let counted = content.map(|content| content.saturating_sub(tail.length));
        Self { stored: length.saturating_sub(held), counted, tail }
    }
}

/// The sizes of a segment's records, and the sums of the live ones.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    /// The size of each live record, by its number.
    records: Vec<RecordSize>,
    stored: Sum,
    counted: Sum,
}

impl Sizes {
    /// Adds a live record. Records must be added in order.
    pub(crate) fn add(&mut self, record: u32, size: RecordSize) {
        self.records.resize(record as usize, RecordSize::default());
        self.records.push(size);
        self.stored.add(size.stored, size.tail);
        if let Some(counted) = size.counted {
            self.counted.add(counted, size.tail);
        }
    }

    /// Removes a record, unless it is dead already.
    pub(crate) fn remove(&mut self, record: u32) {
        let Some(size) = self.records.get_mut(record as usize).map(std::mem::take) else { return };
        self.stored.remove(size.stored, size.tail);
        if let Some(counted) = size.counted {
            self.counted.remove(counted, size.tail);
        }
    }

    pub(crate) fn live_bytes(&self) -> LiveBytes {
        LiveBytes { records: self.stored.bytes, counted: self.counted.bytes }
    }

    pub(crate) fn memory(&self) -> usize {
        let tails = self.stored.tails.capacity() + self.counted.tails.capacity();
        self.records.capacity() * size_of::<RecordSize>() + tails * size_of::<(Tail, u32)>()
    }
}

/// A sum of records in which each stored body counts once.
#[derive(Debug, Default)]
struct Sum {
    bytes: u64,
    /// Each tail with its number of users, in order. Records can share different lengths of one body.
    tails: Vec<(Tail, u32)>,
}

impl Sum {
    fn add(&mut self, own_bytes: u32, tail: Tail) {
        self.bytes += u64::from(own_bytes);
        if tail.length == 0 {
            return;
        }
        let at = self.position(tail).unwrap_or_else(|at| {
            self.tails.insert(at, (tail, 0));
            at
        });
        if self.tails[at].1 == 0 {
            self.bytes += self.exclusive_bytes(at);
        }
        self.tails[at].1 += 1;
    }

    fn remove(&mut self, own_bytes: u32, tail: Tail) {
        self.bytes -= u64::from(own_bytes);
        let Ok(at) = self.position(tail) else { return };
        self.tails[at].1 -= 1;
        if self.tails[at].1 == 0 {
            self.bytes -= self.exclusive_bytes(at);
        }
    }

    fn position(&self, tail: Tail) -> Result<usize, usize> {
        // Most records bring a new body, which belongs at the end.
        if self.tails.last().is_none_or(|(last, _)| *last < tail) {
            return Err(self.tails.len());
        }
        self.tails.binary_search_by_key(&tail, |(tail, _)| *tail)
    }

    /// Returns the part of the unused tail at this index that no other tail in use covers.
    fn exclusive_bytes(&self, at: usize) -> u64 {
        let Tail { end, length } = self.tails[at].0;
        let is_same_body = |(other, _): &&(Tail, u32)| other.end == end;
        let longer = self.tails[at..].iter().take_while(is_same_body);
        let shorter = self.tails[..at].iter().rev().take_while(is_same_body);
        let covered =
            longer.chain(shorter).find(|(_, users)| *users > 0).map_or(0, |(other, _)| other.length);
        length.saturating_sub(covered).into()
    }
}
