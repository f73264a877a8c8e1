//! The keys of one exit, and the log that stores them.
//!
//! The log is a series of numbered records, each with the entries that one commit wrote. When it costs twice as much as the
//! keys, a *rewrite* appends all live entries again, a step at a time. The records before the rewrite are then removed, oldest
//! first, so that the log gives the right keys after every commit.

use bytes::Bytes;

use super::entry::Entry;
use super::pages::{KeyRange, Pages};

/// The size at which a record is closed.
const RECORD_BYTES: usize = 32 << 10;
/// The cost of a record besides its bytes. The store needs memory for each, so there must be far fewer records than keys.
const RECORD_COST: u64 = 512;
/// The cost that a log may always have, so that a small table is not rewritten every second.
const LOG_COST_MIN: u64 = 64 << 10;
/// The number of obsolete records that a step of the upkeep removes.
const STEP_REMOVALS: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Table {
    pages: Pages,
    /// The number of the oldest stored record.
    first_record: u64,
    /// The number of the oldest record that is still needed.
    first_needed: u64,
    next_record: u64,
    /// The cost of the needed records.
    cost: u64,
    /// The records that follow the stored ones.
    unsaved: Vec<Vec<u8>>,
    /// How many obsolete records the next save may remove.
    removals_due: u64,
    rewrite: Option<Rewrite>,
    /// The key at which the expiry sweep continues.
    sweep_from: Vec<u8>,
}

#[derive(Debug)]
struct Rewrite {
    first_record: u64,
    /// The cost of the records before the first.
    earlier_cost: u64,
    next_key: Vec<u8>,
}

impl Table {
    /// Replays numbered records, which must be in order. Returns `None` if one is malformed.
    pub(super) fn recover(records: &[(u64, &[u8])], now_ms: u64) -> Option<Self> {
        let mut written = Vec::new();
        for (_, mut record) in records.iter().copied() {
            while !record.is_empty() {
                written.push(Entry::decode(&mut record)?);
            }
        }

        // The sort is stable, so the latest write of a key stays last.
        written.sort_by_key(|entry| entry.key);
        let latest = written.chunk_by(|left, right| left.key == right.key).filter_map(<[_]>::last).copied();
        let first_record = records.first()?.0;
        Some(Self {
            pages: Pages::from_sorted(latest.filter(|entry| entry.is_live(now_ms))),
            first_record,
            first_needed: first_record,
            next_record: records.last()?.0.checked_add(1)?,
            cost: records.iter().map(|(_, record)| RECORD_COST + record.len() as u64).sum(),
            ..Self::default()
        })
    }

    pub(super) fn pages(&self) -> &Pages {
        &self.pages
    }

    /// Returns whether neither a key nor a record is left.
    pub(super) fn is_empty(&self) -> bool {
        self.pages.keys() == 0 && self.first_record == self.next_record
    }

    /// Adds or replaces an entry. One that has expired only removes its key.
    pub(super) fn write(&mut self, new: Entry<'_>, now_ms: u64) {
        if new.is_live(now_ms) {
            self.pages.insert(new);
        } else {
            self.pages.remove(new.key);
        }
        append(&mut self.unsaved, new);
    }

    /// Removes the entries of a range from its first pages. Returns how many were live, and the start of the rest.
    pub(super) fn clear(
        &mut self,
        range: &KeyRange,
        pages: usize,
        now_ms: u64,
        mut on_removed: impl FnMut(Entry<'_>),
    ) -> (u64, Option<Vec<u8>>) {
        let mut live = 0;
        let rest = self.pages.retain(range, pages, |entry| {
            live += u64::from(entry.is_live(now_ms));
            on_removed(entry);
            append(&mut self.unsaved, Entry::removal(entry.key));
            false
        });
        (live, rest)
    }

    /// Removes the expired entries from the next pages. The log needs no change, because they expire there too.
    pub(super) fn sweep(&mut self, pages: usize, now_ms: u64) {
        let range = KeyRange { start: std::mem::take(&mut self.sweep_from), ..KeyRange::default() };
        self.sweep_from = self.pages.retain(&range, pages, |entry| entry.is_live(now_ms)).unwrap_or_default();
        self.removals_due += STEP_REMOVALS;
        if self.pages.keys() == 0 {
            self.first_needed = self.next_record;
            self.cost = 0;
            self.rewrite = None;
        }
    }

    /// Rewrites the next pages, if the log has become too long.
    pub(super) fn shorten_log(&mut self, pages: usize) {
        if self.rewrite.is_none() && self.cost > LOG_COST_MIN.max(2 * self.pages.bytes()) {
            let first_record = self.next_record;
            self.rewrite = Some(Rewrite { first_record, earlier_cost: self.cost, next_key: Vec::new() });
        }
        let Some(rewrite) = self.rewrite.take() else { return };
        let range = KeyRange { start: rewrite.next_key, ..KeyRange::default() };
        let rest = self.pages.retain(&range, pages, |entry| {
            append(&mut self.unsaved, entry);
            true
        });
        match rest {
            Some(next_key) => self.rewrite = Some(Rewrite { next_key, ..rewrite }),
            None => {
                self.first_needed = rewrite.first_record;
                self.cost -= rewrite.earlier_cost;
            }
        }
    }

    /// Calls `save` with the number and bytes of each new record, and with the numbers of some obsolete ones.
    pub(super) fn take_changes(&mut self, mut save: impl FnMut(u64, Option<Bytes>)) {
        for record in self.unsaved.drain(..) {
            self.cost += RECORD_COST + record.len() as u64;
            save(self.next_record, Some(record.into()));
            self.next_record += 1;
            // Removal must keep up with any rate of commits.
            self.removals_due += 2;
        }
        let end = self.first_needed.min(self.first_record + std::mem::take(&mut self.removals_due));
        (self.first_record..end).for_each(|number| save(number, None));
        self.first_record = end;
    }
}

fn append(records: &mut Vec<Vec<u8>>, entry: Entry<'_>) {
    match records.last_mut().filter(|record| record.len() < RECORD_BYTES) {
        Some(record) => entry.encode(record),
        None => entry.encode(records.push_mut(Vec::new())),
    }
}

#[cfg(test)]
mod tests;
