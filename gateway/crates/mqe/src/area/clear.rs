//! Purges a device's messages, as a long-running command whose progress is keyed state
//! (store.md#checkpoints-and-compaction).
//!
//! A purge starts by recording the highest id that it covers and the messages that it skips: those in doubt
//! or in open units at that moment. All other messages become invisible immediately. They are then deleted in
//! bounded steps, which resume after a restart.

use std::collections::BTreeSet;

use crate::area::outcome::Outcome;
use bytes::BufMut;
use store::{Batch, Commit, Id};

use super::queue::{Entry, SubQueue};
use super::{Area, OnboardError, keys};
use crate::DeviceName;
use crate::wire::{Cursor, DecodeError};

/// The maximum number of messages deleted in one step.
const STEP_MAX: usize = 1_000;

/// The scope of a purge, determined when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PurgeSummary {
    /// The number of messages that will be deleted. They are already invisible.
    pub messages: usize,
    /// The total size of the messages that will be deleted.
    pub bytes: u64,
    /// The number of messages that are kept because they are in doubt or not yet committed.
    pub kept: usize,
}

/// A purge in progress.
#[derive(Debug, Default)]
pub(super) struct PendingPurge {
    /// The highest id that the purge covers.
    highest_id: Option<Id>,
    excluded_ids: BTreeSet<Id>,
    /// The messages that remain to be deleted. Each purge command adds one queue.
    remaining: Vec<SubQueue>,
    bytes: u64,
}

impl PendingPurge {
    /// Returns whether the purge covers a recovered message.
    pub(super) fn covers(&self, id: Id) -> bool {
        self.highest_id.is_some_and(|upto| id <= upto) && !self.excluded_ids.contains(&id)
    }

    /// Adds a recovered message to the purge.
    pub(super) fn insert(&mut self, entry: Entry) {
        self.bytes += u64::from(entry.length());
        if self.remaining.is_empty() {
            self.remaining.push(SubQueue::default());
        }
        self.remaining[0].insert(entry);
    }

    pub(super) fn len(&self) -> usize {
        self.remaining.iter().map(SubQueue::len).sum()
    }

    pub(super) fn remaining(&self) -> &[SubQueue] {
        &self.remaining
    }

    pub(super) fn remaining_mut(&mut self) -> &mut [SubQueue] {
        &mut self.remaining
    }

    /// Adds a reloaded message whose size is already included in `bytes`.
    pub(super) fn insert_reloaded(&mut self, entry: Entry) {
        self.insert(entry);
        self.bytes -= u64::from(entry.length());
    }

    /// Removes a message that is being completed for another reason.
    pub(super) fn remove(&mut self, id: Id) -> Option<Entry> {
        let entry = self.remaining.iter_mut().find_map(|queue| queue.remove(id))?;
        self.bytes -= u64::from(entry.length());
        Some(entry)
    }

    fn pop(&mut self) -> Option<Entry> {
        while let Some(queue) = self.remaining.last_mut() {
            if let Some(entry) = queue.pop_first() {
                self.bytes -= u64::from(entry.length());
                return Some(entry);
            }
            self.remaining.pop();
        }
        None
    }

    /// Encodes the highest covered id, followed by the ids of the exceptions.
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 * (1 + self.excluded_ids.len()));
        for id in self.highest_id.iter().chain(&self.excluded_ids) {
            out.put_u64(id.as_u64());
        }
        out
    }

    pub(super) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        const WHAT: &str = "purge";
        let mut cursor = Cursor::new(bytes);
        let mut clearing = Self { highest_id: Some(Id::from_u64(cursor.u64(WHAT)?)), ..Self::default() };
        while cursor.remaining() > 0 {
            clearing.excluded_ids.insert(Id::from_u64(cursor.u64(WHAT)?));
        }
        Ok(clearing)
    }
}

impl Area {
    /// Starts a purge of a device's waiting messages, which [`Area::handle_timeout`] carries out in steps.
    /// Messages that are in doubt or not yet committed are kept.
    pub fn clear(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<PurgeSummary, OnboardError> {
        let (cleared, number) = (self.may_clear(device)?, self.deletable_device_number(device)?);
        let except = self.purge_exempt_entries(number).map(|entry| entry.id).collect();
        let Some(found) = self.devices.get_mut(number) else { return Ok(cleared) };
        let Some(last) = found.queue.last_id().max(self.offloaded.last_id(number)) else {
            return Ok(cleared);
        };
        let before = found.queue.bytes();
        let queue = std::mem::take(&mut found.queue);
        found.bytes -= cleared.bytes;
        self.index.on_dequeue(found, before);
        let clearing = found.active().purge.get_or_insert_default();
        // Messages left by an earlier purge are older and not among the exceptions, so they stay covered.
        (clearing.highest_id, clearing.excluded_ids) = (clearing.highest_id.max(Some(last)), except);
        clearing.remaining.push(queue);
        clearing.bytes += cleared.bytes;
        let mut commit = Commit::default();
        commit.set(keys::purge(number), clearing.to_bytes());
        found.commit(commit, batch, &mut self.last_change);
        self.purging_devices.insert(number);
        // Offloaded entries are loaded first, and purged afterwards.
        self.offloaded.start_purge(number);
        self.set_timer(number);
        Ok(cleared)
    }

    /// Returns what [`Area::clear`] would do.
    #[doc(hidden)]
    pub fn may_clear(&self, device: &DeviceName) -> Result<PurgeSummary, OnboardError> {
        let number = self.deletable_device_number(device)?;
        let found = self.devices.get(number).ok_or(OnboardError::Unknown { device: *device })?;
        let kept_bytes: u64 = self.purge_exempt_entries(number).map(|entry| u64::from(entry.length())).sum();
        let messages = found.queue.len() + self.offloaded.waiting_count(number);
        let bytes = if messages == 0 { 0 } else { found.bytes - kept_bytes };
        Ok(PurgeSummary { messages, bytes, kept: found.message_count() - found.queue.len() })
    }

    /// Returns a device's messages that are in open units or in doubt.
    fn purge_exempt_entries(&self, number: u32) -> impl Iterator<Item = &Entry> {
        let stored = self.open_units.values().flat_map(|unit| &unit.stored);
        let stored = stored.filter(move |stored| stored.number == number).map(|stored| &stored.entry);
        let active = self.devices.get(number).and_then(|device| device.active.as_deref());
        stored.chain(active.into_iter().flat_map(|active| active.in_doubt.values()).map(|doubt| &doubt.entry))
    }

    /// Purges one waiting message whose entry is in memory. Returns whether it was found.
    pub fn clear_one(
        &mut self,
        device: &DeviceName,
        id: Id,
        batch: &mut Batch,
    ) -> Result<bool, OnboardError> {
        let number = self.deletable_device_number(device)?;
        let Some(found) = self.devices.get_mut(number) else { return Ok(false) };
        let Some(entry) = found.take(id, &mut self.index) else { return Ok(false) };
        let mut commit = Commit::default();
        self.finish(number, &entry, Outcome::Purged, &mut commit);
        let Some(found) = self.devices.get_mut(number) else { return Ok(false) };
        found.commit(commit, batch, &mut self.last_change);
        self.shrink_if_idle(number);
        Ok(true)
    }

    /// Performs the next step of the purges in progress.
    pub(super) fn continue_purges(&mut self, batch: &mut Batch) {
        let mut left = STEP_MAX;
        while let Some(number) = self.purging_devices.first().copied()
            && left > 0
        {
            let Some(device) = self.devices.get_mut(number) else {
                self.purging_devices.remove(&number);
                continue;
            };
            let mut commit = Commit::default();
            let mut deleted = Vec::new();
            let mut is_done = true;
            if let Some(clearing) = &mut device.active().purge {
                deleted.extend(std::iter::from_fn(|| clearing.pop()).take(left));
                is_done = clearing.len() == 0;
            }
            left -= deleted.len();
            device.bytes += deleted.iter().map(|entry| u64::from(entry.length())).sum::<u64>();
            for entry in &deleted {
                self.finish(number, entry, Outcome::Purged, &mut commit);
            }
            let Some(device) = self.devices.get_mut(number) else { return };
            if is_done && self.offloaded.contains(number) {
                // The purge continues once the offloaded entries are loaded.
                self.purging_devices.remove(&number);
            } else if is_done {
                commit.remove(keys::purge(number));
                device.active().purge = None;
                self.purging_devices.remove(&number);
            }
            device.commit(commit, batch, &mut self.last_change);
            self.shrink_if_idle(number);
        }
    }
}
