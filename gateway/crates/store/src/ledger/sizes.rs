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

    /// Returns each sum that the record is in, with its length there apart from the tail.
    fn parts(self) -> impl Iterator<Item = (usize, u32)> {
        std::iter::once((RECORDS, self.stored)).chain(self.counted.map(|counted| (COUNTED, counted)))
    }

    fn new(offset: u32, length: u32, tail: Tail, content: Option<u32>) -> Self {
        let held = if tail.end > offset { tail.length } else { 0 };
        let counted = content.map(|content| content.saturating_sub(tail.length));
        Self { stored: length.saturating_sub(held), counted, tail }
    }
}

/// The two sums of [`LiveBytes`], as indexes.
const RECORDS: usize = 0;
const COUNTED: usize = 1;

/// The sizes of a segment's records, and the sums of the live ones, in which each stored body counts once.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    /// Each live record, by its number.
    records: Vec<LiveRecord>,
    /// The tails in order. Records can share different lengths of one body.
    tails: Vec<SharedTail>,
    sums: [u64; 2],
}

#[derive(Debug, Clone, Copy, Default)]
struct LiveRecord {
    size: RecordSize,
    /// The index that its tail had when it was added, which usually saves a search.
    tail_hint: u32,
}

#[derive(Debug)]
struct SharedTail {
    tail: Tail,
    /// The number of live records in each sum that use it.
    users: [u32; 2],
}

impl Sizes {
    /// Adds a live record. Records must be added in order.
    pub(crate) fn add(&mut self, record: u32, size: RecordSize) {
        let at = (size.tail.length > 0).then(|| self.find_or_insert(size.tail));
        self.records.resize(record as usize, LiveRecord::default());
        self.records.push(LiveRecord { size, tail_hint: at.unwrap_or(0) as u32 });
        for (sum, own_bytes) in size.parts() {
            self.sums[sum] += u64::from(own_bytes);
            let Some(at) = at else { continue };
            if self.tails[at].users[sum] == 0 {
                self.sums[sum] += self.exclusive_bytes(at, sum);
            }
            self.tails[at].users[sum] += 1;
        }
    }

    /// Removes a record, unless it is dead already.
    pub(crate) fn remove(&mut self, record: u32) {
        let Some(LiveRecord { size, tail_hint }) = self.records.get_mut(record as usize).map(std::mem::take)
        else {
            return;
        };
        let at = match self.tails.get(tail_hint as usize) {
            _ if size.tail.length == 0 => None,
            Some(shared) if shared.tail == size.tail => Some(tail_hint as usize),
            _ => self.position(size.tail).ok(),
        };
        for (sum, own_bytes) in size.parts() {
            self.sums[sum] -= u64::from(own_bytes);
            let Some(at) = at else { continue };
            self.tails[at].users[sum] -= 1;
            if self.tails[at].users[sum] == 0 {
                self.sums[sum] -= self.exclusive_bytes(at, sum);
            }
        }
    }

    pub(crate) fn live_bytes(&self) -> LiveBytes {
        LiveBytes { records: self.sums[RECORDS], counted: self.sums[COUNTED] }
    }

    pub(crate) fn memory(&self) -> usize {
        self.records.capacity() * size_of::<LiveRecord>() + self.tails.capacity() * size_of::<SharedTail>()
    }

    fn find_or_insert(&mut self, tail: Tail) -> usize {
        self.position(tail).unwrap_or_else(|at| {
            self.tails.insert(at, SharedTail { tail, users: [0; 2] });
            at
        })
    }

    fn position(&self, tail: Tail) -> Result<usize, usize> {
        // Most records bring a new body, which belongs at the end.
        if self.tails.last().is_none_or(|last| last.tail < tail) {
            return Err(self.tails.len());
        }
        self.tails.binary_search_by_key(&tail, |shared| shared.tail)
    }

    /// Returns the part of the unused tail at this index that no other tail in use covers.
    fn exclusive_bytes(&self, at: usize, sum: usize) -> u64 {
        let Tail { end, length } = self.tails[at].tail;
        let is_same_body = |other: &&SharedTail| other.tail.end == end;
        let longer = self.tails[at..].iter().take_while(is_same_body);
        let shorter = self.tails[..at].iter().rev().take_while(is_same_body);
        let covering = longer.chain(shorter).find(|other| other.users[sum] > 0);
        length.saturating_sub(covering.map_or(0, |other| other.tail.length)).into()
    }
}
