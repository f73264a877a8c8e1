//! Copies the keys that a device's puts have claimed to the gateway that it moves to.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mqe_exits::{ClaimValue, StateKey};
use store::{Batch, Commit};

use super::{ExitState, KeyRange, SharedState, WatchedMessages, Write, Writes, decode_writes, encode_writes};
use crate::clock;

/// The number of keys that one step of the search reads, while exits wait for the state.
const STEP_KEYS: usize = 10_000;
/// Stands for any peer in [`ClaimValue::checked_by`].
const PEER: u32 = 0;

#[derive(Debug, Default)]
pub(crate) struct MovingKeys(Writes);

impl MovingKeys {
    /// Searches all keys, so do not call it on a runtime thread. Returns parts of bounded size.
    pub(crate) fn find(devices: &BTreeSet<String>, state: &SharedState) -> Vec<Self> {
        let mut parts = Vec::<Self>::new();
        let exits = Vec::from_iter(state.tables().keys().cloned());
        for exit in exits {
            let mut start = Some(Vec::new());
            while let Some(from) = start {
                let mut part = parts.pop_if(|last| last.0.len() < STEP_KEYS).unwrap_or_default();
                start = part.add_step(&exit, from, devices, state);
                parts.push(part);
            }
        }
        parts.retain(|part| !part.0.is_empty());
        parts
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_writes(&self.0)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode_writes(bytes).map(Self)
    }

    /// Adds the devices' keys among the next ones, and returns the start of the rest.
    fn add_step(
        &mut self,
        exit: &Arc<str>,
        start: Vec<u8>,
        devices: &BTreeSet<String>,
        state: &SharedState,
    ) -> Option<Vec<u8>> {
        let range = KeyRange { start, ..KeyRange::default() };
        let mut next = Vec::new();
        let visited =
            state.tables().get(exit)?.pages().list(&range, STEP_KEYS, clock::now().wall_ms, |entry| {
                entry.key.clone_into(&mut next);
                if ClaimValue::sender_in(entry.value).is_some_and(|sender| devices.contains(sender)) {
                    let key = StateKey::new(Arc::clone(exit), Bytes::copy_from_slice(entry.key));
                    self.0.insert(
                        key,
                        Write { value: Bytes::copy_from_slice(entry.value), expires_s: entry.expires_s },
                    );
                }
            });
        next.push(0);
        (visited.len() == STEP_KEYS).then_some(next)
    }
}

impl ExitState {
    /// Leaves out the keys that have been freed since the search, or still may be. The other gateway would not learn of that.
    pub(in crate::core) fn keep_final(&self, keys: &mut MovingKeys, watched: &WatchedMessages, now_ms: u64) {
        keys.0.retain(|key, write| self.shared.get_at(key, now_ms).as_ref() == Some(&write.value));
        for claim in watched.claims_of_puts() {
            keys.0.remove(&claim.state_key());
        }
    }

    /// Stores those of another gateway's keys that no message has here.
    pub(in crate::core) fn import(&mut self, keys: MovingKeys, now_ms: u64, batch: &mut Batch) {
        let mut writes = Writes::new();
        for (key, write) in keys.0 {
            if self.shared.get_at(&key, now_ms).is_none()
                && let Some(mut value) = ClaimValue::decode(&write.value)
            {
                value.checked_by = Some(PEER);
                writes.insert(key, Write { value: value.encode(), ..write });
            }
        }

        let mut commit = Commit::default();
        self.apply(&writes, &mut commit, now_ms);
        batch.commit(commit);
    }
}
