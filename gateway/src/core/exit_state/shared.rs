//! The committed state, which the core changes and which exits and operators read from their own threads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use mqe_exits::{Claim, KeyOwner, StateKey, StateReader};

use super::Duplicate;
use super::notes::NoteTable;
use super::pages::{KeyRange, Pages};
use super::reservations::Reservations;
use super::table::Table;
use crate::clock;

/// The number of remembered repeats at which all are forgotten. Each is needed only until its message is committed, so this
/// must exceed the claims of the largest batch.
const REPEATS_MAX: usize = 100_000;

/// It outlasts a recovery of the store, because the exits do.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    tables: Mutex<BTreeMap<Arc<str>, Table>>,
    pub(super) reservations: Reservations,
    pub(super) term: AtomicU8,
    /// For each exit, the number of duplicates that the gateway has found after their calls.
    late_discards: Mutex<BTreeMap<String, u64>>,
    /// The identities of the claims whose messages have turned out to repeat a peer's, with that message's key and its value.
    repeats: Mutex<BTreeMap<(StateKey, u32), Duplicate>>,
}

/// The size of an exit's state, including expired keys that have not been removed yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StateUsage {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// A key and its value, for an operator.
#[derive(Debug)]
pub(crate) struct ListedKey {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    pub(crate) expires_ms: Option<u64>,
}

impl SharedState {
    /// Returns the sizes for all exits that have keys, including those that are no longer configured.
    pub(crate) fn usage(&self) -> BTreeMap<String, StateUsage> {
        let usage = |pages: &Pages| StateUsage { keys: pages.keys(), bytes: pages.counted_bytes() };
        let tables = self.tables();
        let all = tables.iter().map(|(exit, table)| (exit.to_string(), usage(table.pages())));
        all.filter(|(exit, usage)| usage.keys > 0 && !NoteTable::is_name(exit)).collect()
    }

    /// Returns the number of messages that were discarded for one of an exit's keys, but not by that exit.
    pub(crate) fn late_discards(&self, exit: &str) -> u64 {
        self.late_discards.lock().unwrap_or_else(PoisonError::into_inner).get(exit).copied().unwrap_or(0)
    }

    pub(super) fn count_late_discard(&self, exit: &str) {
        let mut counts = self.late_discards.lock().unwrap_or_else(PoisonError::into_inner);
        *counts.entry(exit.to_owned()).or_default() += 1;
    }

    pub(super) fn add_repeat(&self, claim: &Claim, duplicate: Duplicate) {
        let mut repeats = self.repeats.lock().unwrap_or_else(PoisonError::into_inner);
        if repeats.len() >= REPEATS_MAX {
            repeats.clear();
        }
        repeats.insert(claim.identity(), duplicate);
    }

    /// Returns the first keys of an exit in a range.
    pub(crate) fn list(&self, exit: &str, range: &KeyRange, count: usize) -> Vec<ListedKey> {
        let tables = self.tables();
        let Some(table) = tables.get(exit) else { return Vec::new() };
        table.pages().list(range, count, clock::now().wall_ms, |entry| ListedKey {
            key: entry.key.to_vec(),
            value: entry.value.to_vec(),
            expires_ms: (entry.expires_s != u32::MAX).then(|| u64::from(entry.expires_s) * 1_000),
        })
    }

    pub(super) fn get_at(&self, key: &StateKey, now_ms: u64) -> Option<Bytes> {
        self.tables().get(&key.exit)?.pages().get(&key.key, now_ms).map(Bytes::copy_from_slice)
    }

    /// Returns 0 for a key that has expired.
    pub(super) fn expiry_of(&self, key: &StateKey) -> u32 {
        let range = KeyRange { start: Vec::new(), prefix: key.key.to_vec(), is_exact: true };
        let tables = self.tables();
        let Some(table) = tables.get(&key.exit) else { return 0 };
        table.pages().list(&range, 1, clock::now().wall_ms, |entry| entry.expires_s).pop().unwrap_or(0)
    }

    /// Locks the tables. No exit's code runs under this lock, and a panic in the core ends the process.
    pub(super) fn tables(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Table>> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl StateReader for SharedState {
    fn get(&self, key: &StateKey) -> Option<Bytes> {
        self.get_at(key, clock::now().wall_ms)
    }

    fn bytes(&self, exit: &str) -> u64 {
        self.tables().get(exit).map_or(0, |table| table.pages().counted_bytes())
    }

    fn repeated_by(&self, claim: &Claim) -> Option<KeyOwner> {
        let repeats = self.repeats.lock().unwrap_or_else(PoisonError::into_inner);
        let Duplicate { key, stored, owner } =
            (!repeats.is_empty()).then(|| repeats.get(&claim.identity()))??;
        (self.get(key).as_ref() == Some(stored)).then(|| owner.clone())
    }

    fn term(&self) -> u8 {
        self.term.load(Ordering::Relaxed)
    }

    fn now_ms(&self) -> u64 {
        clock::now().wall_ms
    }
}
