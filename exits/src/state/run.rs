//! Collects the state accesses of one pass of a batch through the chain.
//!
//! A read returns the latest write of an earlier message, although that may still be refused. The guess is checked
//! afterwards, and spares the messages that an exit sees in order a second call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::{
    Call, Claim, KeyOwner, PendingWrites, StateAccess, StateError, StateKey, StateReader, StateWrite,
};
use crate::chain::lock;

/// The maximum size of all reads and writes for one message.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Run {
    /// `None` outside a gateway.
    committed: Option<Arc<dyn StateReader>>,
    pending: PendingWrites,
    /// Whether the calls for emitted messages must not overlap.
    pub(crate) is_sequential: bool,
    collected: Mutex<Collected>,
}

#[derive(Debug, Default)]
struct Collected {
    /// The accesses by input, still without their writes.
    accesses: BTreeMap<usize, StateAccess>,
    /// The writes by key and input.
    writes: BTreeMap<(StateKey, usize), Option<StateWrite>>,
}

impl Collected {
    fn access_of(&mut self, call: &Call) -> &mut StateAccess {
        let access = self.accesses.entry(call.input).or_default();
        access.is_disordered |= call.is_out_of_turn;
        access
    }
}

impl StateAccess {
    fn charge(&mut self, bytes: usize) -> Result<(), StateError> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MESSAGE_BYTES_MAX { Err(StateError::TooMuch) } else { Ok(()) }
    }
}

impl Run {
    pub(crate) fn new(
        committed: Option<Arc<dyn StateReader>>,
        pending: PendingWrites,
        is_sequential: bool,
    ) -> Arc<Self> {
        Arc::new(Self { committed, pending, is_sequential, collected: Mutex::default() })
    }

    /// Returns the accesses of the inputs that have any.
    pub(crate) fn finish(&self) -> BTreeMap<usize, StateAccess> {
        let Collected { mut accesses, writes } = std::mem::take(&mut *lock(&self.collected));
        for ((key, input), write) in writes {
            accesses.entry(input).or_default().writes.insert(key, write);
        }
        accesses
    }

    /// Records something other than a read or write for an input.
    pub(crate) fn update(&self, input: usize, change: impl FnOnce(&mut StateAccess)) {
        change(lock(&self.collected).accesses.entry(input).or_default());
    }

    pub(super) fn has_state(&self) -> bool {
        self.committed.is_some()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.committed.as_ref().map_or(0, |committed| committed.now_ms())
    }

    pub(super) fn term(&self) -> u8 {
        self.committed.as_ref().map_or(0, |committed| committed.term())
    }

    pub(super) fn repeated_by(&self, claim: &Claim) -> Option<KeyOwner> {
        self.committed.as_ref()?.repeated_by(claim)
    }

    pub(super) fn read(&self, call: &Call, key: StateKey) -> Result<Option<Bytes>, StateError> {
        let committed = self.committed.as_deref().ok_or(StateError::Unavailable)?;
        let mut collected = lock(&self.collected);
        let end = (key, call.input);
        let latest = collected.writes.range(..=&end).next_back().filter(|((key, _), _)| *key == end.0);
        let latest = latest.map(|((_, input), write)| (*input, write.as_ref().map(|it| it.value.clone())));
        let (key, _) = end;
        let access = collected.access_of(call);
        let value = match (latest, access.reads.get(&key)) {
            (Some((input, value)), _) if input == call.input => return Ok(value),
            (_, Some(read)) => return Ok(read.clone()),
            (Some((_, value)), None) => {
                access.has_speculated = true;
                value
            }
            (None, None) => self.pending.get(&key, committed),
        };
        access.charge(key.size_with(value.as_ref()))?;
        access.reads.insert(key, value.clone());
        Ok(value)
    }

    pub(super) fn has_written(&self, call: &Call, key: StateKey) -> bool {
        let mut collected = lock(&self.collected);
        collected.access_of(call);
        collected.writes.contains_key(&(key, call.input))
    }

    /// Counts a write towards the limit for one message.
    pub(super) fn charge(&self, call: &Call, bytes: usize) -> Result<(), StateError> {
        lock(&self.collected).access_of(call).charge(bytes)
    }

    pub(super) fn add_writes(&self, call: &Call, writes: BTreeMap<StateKey, Option<StateWrite>>) {
        let writes = writes.into_iter().map(|(key, write)| ((key, call.input), write));
        lock(&self.collected).writes.extend(writes);
    }
}
