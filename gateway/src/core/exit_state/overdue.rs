//! Decides which puts commit their exits' writes before their outcome is known, because they keep other messages waiting.
//!
//! Such a put can no longer be refused to its device, whose next attempt would find the state changed. It becomes a dead letter
//! instead, like a put for which no device waits.
//!
//! | key | value |
//! |---|---|
//! | `gC` outbox entry id | empty: writes of the entry's put are committed |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use mqe_exits::StateKey;
use store::{Commit, Id, Recovered};

use super::Writes;
use crate::settings::QueueAddress;

const PREFIX: &[u8] = b"gC";
/// How long the puts to a slow queue do not hold a key.
const OVERDUE_MS: u64 = 60_000;
/// The number of slow queues at which all count as slow, because each one keeps the others waiting once.
const SLOW_QUEUES_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct OverduePuts {
    keys: BTreeMap<StateKey, SlowQueues>,
    committed: BTreeSet<Id>,
}

/// The destinations of the puts that have held a key for too long. That of a put from before a restart is unknown.
#[derive(Debug, Default)]
struct SlowQueues {
    queues: Vec<Option<QueueAddress>>,
    until_ms: u64,
}

impl OverduePuts {
    pub(super) fn recover(recovered: &Recovered) -> Self {
        let ids = recovered.keyed.iter().filter_map(|(key, _)| key.strip_prefix(PREFIX)?.try_into().ok());
        let committed = ids.map(|id| Id::from_u64(u64::from_be_bytes(id))).collect();
        Self { keys: BTreeMap::new(), committed }
    }

    /// Records that a put to a queue has held these keys for too long.
    pub(super) fn add(&mut self, keys: Vec<StateKey>, queue: Option<QueueAddress>, now_ms: u64) {
        for key in keys {
            let slow = self.keys.entry(key).or_default();
            slow.until_ms = now_ms + OVERDUE_MS;
            if !slow.contains(queue) {
                slow.queues.push(queue);
            }
        }
    }

    /// Removes and returns a put's writes that must be committed now: all those of the exits that write an overdue key, so that
    /// each exit's writes stay atomic.
    pub(super) fn take_writes(
        &mut self,
        entry: Id,
        queue: Option<QueueAddress>,
        writes: &mut Writes,
        commit: &mut Commit,
    ) -> Writes {
        let is_overdue = |key: &&StateKey| self.keys.get(key).is_some_and(|slow| slow.contains(queue));
        let exits = BTreeSet::from_iter(writes.keys().filter(is_overdue).map(|key| Arc::clone(&key.exit)));
        if !exits.is_empty() {
            self.mark_committed(entry, commit);
        }
        writes.extract_if(.., |key, _| exits.contains(&key.exit)).collect()
    }

    pub(super) fn mark_committed(&mut self, entry: Id, commit: &mut Commit) {
        if self.committed.insert(entry) {
            commit.set(key_of(entry), Bytes::new());
        }
    }

    pub(super) fn is_committed(&self, entry: Id) -> bool {
        self.committed.contains(&entry)
    }

    /// Forgets the keys whose time is over, and the entries that are gone.
    pub(super) fn prune(&mut self, exists: impl Fn(Id) -> bool, commit: &mut Commit, now_ms: u64) {
        self.keys.retain(|_, slow| now_ms < slow.until_ms);
        for entry in self.committed.extract_if(.., |entry| !exists(*entry)) {
            commit.remove(key_of(entry));
        }
    }
}

impl SlowQueues {
    fn contains(&self, queue: Option<QueueAddress>) -> bool {
        self.queues.len() >= SLOW_QUEUES_MAX || self.queues.contains(&queue)
    }
}

fn key_of(entry: Id) -> Vec<u8> {
    [PREFIX, &entry.as_u64().to_be_bytes()].concat()
}
