//! A message's reads and writes of the state, in the form that the gateway checks and commits.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::{Claim, KeyOwner};
use crate::chain::lock;

/// The bytes that an entry counts towards `state_bytes_max`, besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 6;

/// A key, with the name of the exit that owns it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct StateKey {
    pub exit: Arc<str>,
    pub key: Bytes,
}

impl StateKey {
    /// The name under which the gateway stores the scope of each exit's unclaimed keys.
    pub const OLD_SCOPES: &'static str = "(old scopes)";

    pub fn old_scope_of(exit: &str) -> Self {
        Self::new(Self::OLD_SCOPES.into(), super::short_key(format!(":{exit}")).into())
    }

    pub fn new(exit: Arc<str>, key: Bytes) -> Self {
        Self { exit, key }
    }

    pub(super) fn size_with(&self, value: Option<&Bytes>) -> usize {
        let value = value.map_or(&[][..], |value| value);
        super::ClaimValue::counted_bytes(ENTRY_OVERHEAD_BYTES + self.key.len() + value.len(), value)
    }
}

/// The new value of a key.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StateWrite {
    pub value: Bytes,
    pub time_to_live: Duration,
}

/// The reads and writes of all exits for one message, and what else its commit needs. `None` is a missing or removed key.
#[doc(hidden)]
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct StateAccess {
    /// The values on which the outcome depends.
    pub reads: BTreeMap<StateKey, Option<Bytes>>,
    pub writes: BTreeMap<StateKey, Option<StateWrite>>,
    /// The exits whose changes must never be committed ahead of their message.
    pub exact_exits: Vec<Arc<str>>,
    /// Whether the message and those emitted for it must all be accepted, or none of them.
    pub is_atomic: bool,
    /// The explanation of the exit that has discarded the message.
    pub discarded: Option<String>,
    pub(super) bytes: usize,
    /// Whether a read has returned the write of an earlier message that had no outcome yet.
    pub(super) has_speculated: bool,
    /// Whether calls for the message and its emitted ones may have used the state in the wrong order.
    pub(super) is_disordered: bool,
}

/// Reads the committed state. Exits call it on their own threads, so it must not wait.
#[doc(hidden)]
pub trait StateReader: Debug + Send + Sync + 'static {
    /// Returns the value of a key that has not expired.
    fn get(&self, key: &StateKey) -> Option<Bytes>;

    /// Returns the size of an exit's state.
    fn bytes(&self, exit: &str) -> u64;

    /// Returns the peer's message that a claim's message repeats, if an earlier attempt has shown that.
    fn repeated_by(&self, _claim: &Claim) -> Option<KeyOwner> {
        None
    }

    /// Returns a member's current term, or 0 before the first. Keys that were claimed in an earlier one are free.
    fn term(&self) -> u8 {
        0
    }

    /// Returns the time by which keys expire, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64 {
        0
    }
}

/// The writes of the messages that have passed the exits, and that the caller will commit in the same order.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PendingWrites(Arc<Mutex<Pending>>);

#[derive(Debug, Default)]
struct Pending {
    values: BTreeMap<StateKey, Option<Bytes>>,
    /// The number of bytes by which they enlarge each exit's state.
    growth: BTreeMap<Arc<str>, i64>,
}

/// A message would enlarge the state of an exit beyond its limit.
#[derive(Debug, thiserror::Error)]
#[error("its state is full (state_bytes_max is {bytes_max}); raise the limit and reload, or remove keys")]
pub(crate) struct StateFull {
    pub(crate) exit: Arc<str>,
    bytes_max: u64,
}

impl PendingWrites {
    /// Returns a key's value after these writes.
    pub(super) fn get(&self, key: &StateKey, committed: &dyn StateReader) -> Option<Bytes> {
        let pending = lock(&self.0).values.get(key).cloned();
        pending.unwrap_or_else(|| committed.get(key))
    }

    /// Returns whether a message has read what it would have if it had run after these writes.
    pub(crate) fn confirms(&self, access: &StateAccess, committed: &dyn StateReader) -> bool {
        let pending = lock(&self.0);
        let is_current = |(key, read): (&StateKey, &Option<Bytes>)| match pending.values.get(key) {
            Some(value) => value == read,
            None => !access.has_speculated || committed.get(key) == *read,
        };
        !access.is_disordered && access.reads.iter().all(is_current)
    }

    /// Adds a message's writes, unless they enlarge an exit's state beyond its limit.
    pub(crate) fn add(
        &self,
        access: &StateAccess,
        committed: &dyn StateReader,
        bytes_max: impl Fn(&str) -> u64,
    ) -> Result<(), StateFull> {
        let mut growth = BTreeMap::<&Arc<str>, i64>::new();
        for (key, write) in &access.writes {
            let size = |value: Option<&Bytes>| value.map_or(0, |_| key.size_with(value) as i64);
            let old = access.reads.get(key).cloned().unwrap_or_else(|| self.get(key, committed));
            *growth.entry(&key.exit).or_default() +=
                size(write.as_ref().map(|write| &write.value)) - size(old.as_ref());
        }
        let mut pending = lock(&self.0);
        for (&exit, added) in growth.iter().filter(|(_, added)| **added > 0) {
            let earlier = pending.growth.get(exit).copied().unwrap_or(0);
            let bytes_max = bytes_max(exit);
            if committed.bytes(exit).saturating_add_signed(earlier + added) > bytes_max {
                return Err(StateFull { exit: Arc::clone(exit), bytes_max });
            }
        }
        for (exit, added) in growth {
            *pending.growth.entry(Arc::clone(exit)).or_default() += added;
        }
        for (key, write) in &access.writes {
            pending.values.insert(key.clone(), write.as_ref().map(|write| write.value.clone()));
        }
        Ok(())
    }
}
