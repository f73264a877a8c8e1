//! The outbox: messages that must be put to other queue managers later, in order and exactly once
//! (exactly-once.md#device-to-mq). Device puts, reports and dead letters are added in the same store
//! transaction as the event that causes them. Each entry is a separate message record.
//!
//! Like `Area`, the outbox is a state machine without I/O that writes to store batches. A *target* is a queue
//! manager. The target's task requests the next batch, which is recorded as in flight. It puts the batch in
//! one unit of work, together with a sync message that holds the batch number and entry ids, and then
//! completes the batch here. After a disconnect, the sync message shows what was committed.
//!
//! | key | value |
//! |---|---|
//! | `oT` + target name | version, target number, last committed batch, count and ids of the entries in flight, queue manager id |
//! | `oR` + target name | the id of the newest entry restored from a backup, until an operator has decided about these entries |
//!
//! The owner id of an outbox record has its two top bits set. The lower bits are the target's number.

mod entry;
mod pull;

/// Returns the lane of an entry, and the capacity that it needs.
fn lane_and_capacity(device: Option<&DeviceName>, entry: &OutboxEntry) -> (u64, Capacity) {
    let lane = match (device, entry.kind) {
        (Some(device), _) => device_lane(device),
        // A full reply-to queue must not hold back the summaries of other applications.
        (None, EntryKind::Report) => digest(&[entry.message.queue.trimmed(), entry.q_mgr.trimmed()].join(&0)),
        (None, _) => 0,
    };
    // Reports and dead letters are exempt from the limits, because their number is bounded by the deleted
    // messages that caused them. A message that the gateway puts again was accepted earlier.
    let needs = match (entry.kind, device) {
        (EntryKind::Put, Some(_)) => Capacity::Whole,
        (EntryKind::Put, None) => Capacity::Some,
        _ => Capacity::None,
    };
    (lane, needs)
}

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, BytesMut};
use store::{Batch, Commit, Deletion, Id, Location, MovedMessage, NewMessage, OwnerId, Recovered, UnitId};

use crate::{DeviceMessage, DeviceName, Now, digest};

#[doc(hidden)]
pub use crate::released::outbox::*;
pub use entry::{EntryKind, OutboxEntry};

/// The bits that are set in the owner id of every outbox record.
const OUTBOX_BITS: u64 = 0b11 << 62;
const TARGET: &[u8] = b"oT";
const RESTORED: &[u8] = b"oR";
const VERSION: u8 = 1;

/// The initial backoff for a device whose put was refused temporarily. It doubles on each retry, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The allowance in a full outbox for each unblocked device, while another is blocked. Without this, one
/// blocked device could fill the outbox and stop the puts of all.
const OVERFLOW_MAX: LaneUsage = LaneUsage { messages: 8, bytes: 64 << 10 };
/// The total of these allowances, so that the outbox stays bounded in a fleet of any size.
const OVERFLOW_TOTAL_BYTES_MAX: u64 = 64 << 20;

/// Returns whether records with this owner id belong to the outbox.
pub fn is_outbox(owner: OwnerId) -> bool {
    owner.0 & OUTBOX_BITS == OUTBOX_BITS
}

/// The name and capacity of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetSettings {
    /// The target's name, which is that of its source.
    pub name: String,
    /// The maximum number of entries.
    pub messages_max: u32,
    /// The maximum total size of the entries.
    pub bytes_max: u64,
}

/// The reason why an entry cannot be added.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OutboxError {
    /// The target's outbox is full.
    #[error("the outbox for {target} holds {} and {bytes} bytes, which is its limit", crate::message_count(.messages))]
    Full {
        /// The target's name.
        target: String,
        /// The current number of entries.
        messages: usize,
        /// The current total size of the entries.
        bytes: u64,
    },
    /// The target is not configured.
    #[error("there is no source {target} to put to")]
    NoTarget {
        /// The target's name.
        target: String,
    },
}

/// The free capacity that an outbox must have for an entry.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Capacity {
    /// The entry must fit.
    Whole,
    /// The outbox must not be full.
    Some,
    /// The limits do not apply.
    None,
}

/// A target's stored state cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the stored state of the outbox for {target} cannot be read")]
pub struct OutboxRecoverError {
    /// The target's name.
    pub target: String,
}

/// A target's state, as recorded in the journal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetState {
    /// The queue manager's identifier. It is empty until the first batch.
    pub q_mgr_id: String,
    /// The number of the last batch that is known to be committed at the queue manager.
    pub committed: u64,
    /// The entries of the batch that is in progress, or was when the connection was lost.
    pub in_flight: Vec<Id>,
}

/// A summary of the entries waiting for a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OutboxDepth {
    /// The number of entries.
    pub messages: usize,
    /// The total size of the entries.
    pub bytes: u64,
    /// The id of the oldest entry.
    pub oldest: Option<Id>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    location: Location,
    bytes: u32,
    /// A hash of the device's name, or of a summary's destination. Entries with the same key are put in order.
    ordering_key: u64,
}

#[derive(Debug, Clone, Copy)]
struct Backoff {
    until: Instant,
    tries: u32,
}

/// The number and total size of the entries with one ordering key, including uncommitted ones.
#[derive(Debug, Clone, Copy, Default)]
struct LaneUsage {
    messages: usize,
    bytes: u64,
}

#[derive(Debug)]
struct Target {
    number: u32,
    settings: TargetSettings,
    entries: BTreeMap<Id, Entry>,
    bytes: u64,
    /// The number and total size of the entries in uncommitted units.
    uncommitted: (usize, u64),
    state: TargetState,
    lanes: BTreeMap<u64, LaneUsage>,
    backoffs: BTreeMap<u64, Backoff>,
    /// The id of the newest entry restored from a backup. Entries up to it may have been put since the
    /// backup, so nothing is put until an operator decides.
    restored: Option<Id>,
}

/// The outbox state machine. See the module documentation.
#[derive(Debug, Default)]
pub struct Outbox {
    targets: BTreeMap<String, Target>,
    by_number: BTreeMap<u32, String>,
    units: BTreeMap<UnitId, Vec<(u32, Id, Entry)>>,
}

impl Outbox {
    /// Rebuilds the outbox from the recovered store. A target that was removed from the configuration keeps
    /// its entries.
    pub fn new(
        targets: &[TargetSettings],
        recovered: &Recovered,
        batch: &mut Batch,
    ) -> Result<Self, OutboxRecoverError> {
        let mut outbox = Self::default();
        for (key, value) in &recovered.keyed {
            let Some(name) = key.strip_prefix(TARGET) else { continue };
            let name = String::from_utf8_lossy(name).into_owned();
            let (number, state) =
                read_state(value).ok_or_else(|| OutboxRecoverError { target: name.clone() })?;
            let settings = TargetSettings { name, messages_max: 0, bytes_max: 0 };
            outbox.insert(number, settings, state);
        }
        for settings in targets {
            outbox.set_target(settings.clone(), batch);
        }
        let prepared = recovered.prepared.iter();
        let prepared = prepared
            .flat_map(|prepared| prepared.messages.iter().map(|message| (message, Some(prepared.unit))));
        let messages = recovered.messages.iter().map(|message| (message, None)).chain(prepared);
        for (message, unit) in messages.filter(|(message, _)| is_outbox(message.owner)) {
            let number = (message.owner.0 & !OUTBOX_BITS) as u32;
            let bytes = message.envelope_length.saturating_add(message.body_length);
            let entry = Entry { location: message.place, bytes, ordering_key: message.tags[0] };
            let Some(target) = outbox.target_by_number(number) else { continue };
            target.add_to_lane(&entry);
            if let Some(unit) = unit {
                target.add_uncommitted(&entry);
                outbox.units.entry(unit).or_default().push((number, message.id, entry));
            } else {
                target.bytes += u64::from(bytes);
                target.entries.insert(message.id, entry);
            }
        }
        outbox.recover_restored(recovered, batch)?;
        Ok(outbox)
    }

    /// Adds a target, or changes its capacity.
    #[doc(hidden)]
    pub fn set_target(&mut self, settings: TargetSettings, batch: &mut Batch) {
        if let Some(target) = self.targets.get_mut(&settings.name) {
            target.settings = settings;
            return;
        }
        let number = self.by_number.last_key_value().map_or(1, |(number, _)| number + 1);
        let name = settings.name.clone();
        self.insert(number, settings, TargetState::default());
        let mut commit = Commit::default();
        self.write_state(&name, &mut commit);
        batch.commit(commit);
    }

    /// Puts the entries of a newly restored store on hold, or reloads the hold that an earlier start
    /// recorded.
    fn recover_restored(
        &mut self,
        recovered: &Recovered,
        batch: &mut Batch,
    ) -> Result<(), OutboxRecoverError> {
        for (name, target) in &mut self.targets {
            let key = [RESTORED, name.as_bytes()].concat();
            if let Some((newest, _)) = target.entries.last_key_value().filter(|_| recovered.restored) {
                target.restored = Some(*newest);
                let mut commit = Commit::default();
                commit.set(key, newest.as_u64().to_be_bytes().to_vec());
                batch.commit(commit);
            } else if let Some((_, value)) = recovered.keyed.iter().find(|(known, _)| *known == key) {
                let id = value[..].try_into().map_err(|_| OutboxRecoverError { target: name.clone() })?;
                target.restored = Some(Id::from_u64(u64::from_be_bytes(id)));
            }
        }
        Ok(())
    }

    /// Returns the entries that came from a backup and wait for an operator's decision.
    pub fn restored(&self, target: &str) -> impl Iterator<Item = Id> {
        let held = self.targets.get(target).and_then(|found| Some(found.entries.range(..=found.restored?)));
        held.into_iter().flatten().map(|(id, _)| *id)
    }

    /// Records that an operator has decided about the restored entries. Those that were not removed are put.
    pub fn release_restored(&mut self, target: &str, commit: &mut Commit) {
        if self.targets.get_mut(target).and_then(|found| found.restored.take()).is_some() {
            commit.remove([RESTORED, target.as_bytes()].concat());
        }
    }

    fn insert(&mut self, number: u32, settings: TargetSettings, state: TargetState) {
        self.by_number.insert(number, settings.name.clone());
        let target = Target {
            number,
            entries: BTreeMap::new(),
            bytes: 0,
            uncommitted: (0, 0),
            state,
            lanes: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            restored: None,
            settings,
        };
        self.targets.insert(target.settings.name.clone(), target);
    }

    fn target_by_number(&mut self, number: u32) -> Option<&mut Target> {
        self.targets.get_mut(self.by_number.get(&number)?)
    }

    /// Adds an entry as part of `unit`. The entry can be put once the unit has committed.
    pub fn put(
        &mut self,
        target: &str,
        device: Option<&DeviceName>,
        entry: &OutboxEntry,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<Id, OutboxError> {
        self.add(target, lane_and_capacity(device, entry), (entry, &[]), unit, batch)
    }

    /// Runs the checks of [`Self::put`].
    #[doc(hidden)]
    pub fn check_put(
        &self,
        target: &str,
        device: Option<&DeviceName>,
        entry: &OutboxEntry,
    ) -> Result<(), OutboxError> {
        let found = self.targets.get(target).filter(|target| target.settings.messages_max > 0);
        let found = found.ok_or_else(|| OutboxError::NoTarget { target: target.to_owned() })?;
        let (lane, needs) = lane_and_capacity(device, entry);
        found.check_room(lane, needs, entry.envelope(&[]).len() + entry.message.payload.len())
    }

    /// Like [`Self::put`], in a lane that the caller chooses, and with a note for the entry's receiver.
    #[doc(hidden)]
    pub fn add(
        &mut self,
        target: &str,
        (ordering_key, needs): (u64, Capacity),
        (entry, note): (&OutboxEntry, &[u8]),
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<Id, OutboxError> {
        let found = self.targets.get_mut(target).filter(|target| target.settings.messages_max > 0);
        let found = found.ok_or_else(|| OutboxError::NoTarget { target: target.to_owned() })?;
        let envelope = entry.envelope(note);
        let message: &DeviceMessage = &entry.message;
        let bytes = envelope.len() + message.payload.len();
        found.check_room(ordering_key, needs, bytes)?;
        let stored = batch.message(NewMessage {
            unit: Some(unit),
            owner: OwnerId(OUTBOX_BITS | u64::from(found.number)),
            order: None,
            priority: 0,
            persistent: true,
            // The store must not expire the entry. Expiry is detected when the entry is put, or at its
            // destination.
            expiry_ms: 0,
            tags: [ordering_key, 0],
            envelope,
            body: message.payload.clone(),
            file: message.file.clone().filter(|file| file.length() <= message.payload.len() as u64),
        });
        let queued = Entry { location: stored.place, bytes: bytes as u32, ordering_key };
        found.add_uncommitted(&queued);
        found.add_to_lane(&queued);
        self.units.entry(unit).or_default().push((found.number, stored.id, queued));
        Ok(stored.id)
    }

    /// Returns whether even an empty outbox would refuse an entry. With a `unit`, the entry must be stored together
    /// with those that the unit has.
    #[doc(hidden)]
    pub fn can_never_hold(&self, target: &str, entry: &OutboxEntry, unit: Option<UnitId>) -> bool {
        let Some(found) = self.targets.get(target) else { return false };
        let mut messages = 1;
        let mut bytes = (entry.envelope(&[]).len() + entry.message.payload.len()) as u64;
        let earlier = unit.and_then(|unit| self.units.get(&unit)).into_iter().flatten();
        for (.., earlier) in earlier.filter(|(number, ..)| *number == found.number) {
            messages += 1;
            bytes += u64::from(earlier.bytes);
        }
        messages > found.settings.messages_max || bytes > found.settings.bytes_max
    }

    /// Makes a unit's entries available, after its commit record was added to the batch. Returns the targets
    /// that received entries.
    pub fn on_commit(&mut self, unit: UnitId) -> BTreeSet<String> {
        let mut touched = BTreeSet::new();
        for (number, id, entry) in self.units.remove(&unit).unwrap_or_default() {
            let Some(target) = self.target_by_number(number) else { continue };
            target.remove_uncommitted(&entry);
            target.bytes += u64::from(entry.bytes);
            target.entries.insert(id, entry);
            touched.insert(target.settings.name.clone());
        }
        touched
    }

    /// Discards the entries of a unit that will never commit. Returns the deletions for the records that it
    /// wrote.
    pub fn unit_dropped(&mut self, unit: UnitId) -> Vec<Deletion> {
        let mut deletions = Vec::new();
        for (number, id, entry) in self.units.remove(&unit).unwrap_or_default() {
            if let Some(target) = self.target_by_number(number) {
                target.remove_uncommitted(&entry);
                target.remove_from_lane(&entry);
            }
            deletions.push(Deletion { id, place: entry.location });
        }
        deletions
    }

    /// Returns a target's state, as recorded in the journal.
    pub fn state(&self, target: &str) -> TargetState {
        self.targets.get(target).map(|target| target.state.clone()).unwrap_or_default()
    }

    /// Sets a target's queue manager id and last committed batch number, and clears its entries in flight.
    pub fn begin(&mut self, target: &str, q_mgr_id: &str, number: u64, commit: &mut Commit) {
        if let Some(found) = self.targets.get_mut(target) {
            found.state =
                TargetState { q_mgr_id: q_mgr_id.to_owned(), committed: number, in_flight: Vec::new() };
            self.write_state(target, commit);
        }
    }

    /// Returns the number and entries of the next batch, and records the entries as in flight. Devices that
    /// are backing off are skipped. The entries may be put once `commit` is durable, which implies that they
    /// are durable too.
    pub fn next_batch(
        &mut self,
        now: Now,
        target: &str,
        messages_max: usize,
        bytes_max: u64,
        commit: &mut Commit,
    ) -> (u64, Vec<(Id, Location)>) {
        let is_held = self.restored(target).next().is_some();
        let entries = self.first_entries(now, target, (messages_max, bytes_max), |_| true);
        let Some(found) = self.targets.get_mut(target).filter(|_| !is_held) else { return (0, Vec::new()) };
        let number = found.state.committed + 1;
        if !entries.is_empty() {
            found.state.in_flight = entries.iter().map(|(id, _)| *id).collect();
            self.write_state(target, commit);
        }
        (number, entries)
    }

    /// Records that the queue manager committed batch `number`, and deletes its entries `ids`. Does nothing
    /// and returns `false` if `number` is not the next expected batch, as when it was already recorded.
    pub fn complete_batch(&mut self, target: &str, number: u64, ids: &[Id], commit: &mut Commit) -> bool {
        let Some(found) = self.targets.get_mut(target).filter(|found| found.state.committed + 1 == number)
        else {
            return false;
        };
        for id in ids {
            found.delete(*id, commit);
        }
        found.state.committed = number;
        found.state.in_flight.clear();
        self.write_state(target, commit);
        true
    }

    /// Deletes an entry that has not been put. Returns `false` if there is no such entry.
    pub fn remove(&mut self, target: &str, id: Id, commit: &mut Commit) -> bool {
        let Some(found) = self.targets.get_mut(target) else { return false };
        if !found.delete(id, commit) {
            return false;
        }
        let in_flight = found.state.in_flight.len();
        found.state.in_flight.retain(|other| *other != id);
        if found.state.in_flight.len() < in_flight {
            self.write_state(target, commit);
        }
        true
    }

    /// Returns whether any entry of the device is still waiting to be put.
    pub fn has_entries_for(&self, device: &DeviceName) -> bool {
        let lane = device_lane(device);
        self.targets.values().any(|target| target.lanes.contains_key(&lane))
    }

    /// Returns an entry's ordering key. Entries with the same key are put in order.
    pub fn lane(&self, target: &str, id: Id) -> Option<u64> {
        Some(self.targets.get(target)?.entries.get(&id)?.ordering_key)
    }

    /// Delays all entries with this entry's key, because its put was refused temporarily. Returns the delay,
    /// which grows exponentially.
    pub fn hold(&mut self, now: Now, target: &str, id: Id) -> Option<Duration> {
        let found = self.targets.get_mut(target)?;
        let lane = found.entries.get(&id)?.ordering_key;
        let backoff = found.backoffs.entry(lane).or_insert(Backoff { until: now.instant, tries: 0 });
        let wait = BACKOFF_MIN.saturating_mul(1 << backoff.tries.min(6)).min(BACKOFF_MAX);
        *backoff = Backoff { until: now.instant + wait, tries: backoff.tries.saturating_add(1) };
        Some(wait)
    }

    /// Ends the delay of the entries with this entry's key, so that the next batch may have them.
    #[doc(hidden)]
    pub fn end_delay(&mut self, now: Now, target: &str, id: Id) {
        let Some(found) = self.targets.get_mut(target) else { return };
        if let Some(backoff) =
            found.entries.get(&id).and_then(|entry| found.backoffs.get_mut(&entry.ordering_key))
        {
            backoff.until = now.instant;
        }
    }

    /// Returns whether the entry is waiting for any target.
    pub fn has(&self, id: Id) -> bool {
        self.targets.values().any(|target| target.entries.contains_key(&id))
    }

    /// Returns the earliest time at which a device's backoff ends.
    pub fn next_due(&self, target: &str) -> Option<Instant> {
        self.targets.get(target)?.backoffs.values().map(|backoff| backoff.until).min()
    }

    /// Returns a summary of the entries waiting for a target.
    pub fn depth(&self, target: &str) -> OutboxDepth {
        self.targets.get(target).map_or(OutboxDepth::default(), |target| OutboxDepth {
            messages: target.entries.len(),
            bytes: target.bytes,
            oldest: target.entries.first_key_value().map(|(id, _)| *id),
        })
    }

    /// Returns how many more entries of this size a target would accept.
    #[doc(hidden)]
    pub fn free_entries(&self, target: &str, entry_bytes: u64) -> usize {
        self.targets.get(target).map_or(0, |target| {
            let messages = (target.settings.messages_max as usize).saturating_sub(target.entries.len());
            messages.min((target.settings.bytes_max.saturating_sub(target.bytes) / entry_bytes) as usize)
        })
    }

    /// Returns the names of all targets.
    pub fn targets(&self) -> impl Iterator<Item = &str> {
        self.targets.keys().map(String::as_str)
    }

    /// Updates the location of an entry that compaction moved. Always returns `true`, meaning that no
    /// reference to the old location remains.
    pub fn moved(&mut self, moved: &MovedMessage) -> bool {
        if let Some(target) = self.target_by_number((moved.owner.0 & !OUTBOX_BITS) as u32)
            && let Some(entry) = target.entries.get_mut(&moved.id)
        {
            entry.location = moved.to;
            return true;
        }
        let mut open = self.units.values_mut().flatten();
        if let Some((.., entry)) = open.find(|(_, id, _)| *id == moved.id) {
            entry.location = moved.to;
        }
        true
    }

    fn write_state(&self, target: &str, commit: &mut Commit) {
        let Some(Target { number, state, .. }) = self.targets.get(target) else { return };
        let TargetState { q_mgr_id, committed, in_flight } = state;
        let mut value = BytesMut::with_capacity(17 + 8 * in_flight.len() + q_mgr_id.len());
        value.put_u8(VERSION);
        value.put_u32(*number);
        value.put_u64(*committed);
        value.put_u32(in_flight.len() as u32);
        in_flight.iter().for_each(|id| value.put_u64(id.as_u64()));
        value.put_slice(q_mgr_id.as_bytes());
        commit.set([TARGET, target.as_bytes()].concat(), value.freeze());
    }
}

impl Target {
    fn has_room(&self, bytes: u64) -> bool {
        self.entries.len() + self.uncommitted.0 < self.settings.messages_max as usize
            && self.bytes + self.uncommitted.1 + bytes <= self.settings.bytes_max
    }

    /// Deletes a committed entry. Returns `false` if there is no such entry.
    fn delete(&mut self, id: Id, commit: &mut Commit) -> bool {
        let Some(entry) = self.entries.remove(&id) else { return false };
        self.bytes -= u64::from(entry.bytes);
        self.backoffs.remove(&entry.ordering_key);
        self.remove_from_lane(&entry);
        commit.delete(id, entry.location);
        true
    }

    /// Returns whether an entry with this key is accepted although the outbox is full. See [`OVERFLOW_MAX`].
    fn may_overflow(&self, ordering_key: u64) -> bool {
        if self.backoffs.is_empty() || self.backoffs.contains_key(&ordering_key) {
            return false;
        }
        let lane = self.lanes.get(&ordering_key).copied().unwrap_or_default();
        lane.messages < OVERFLOW_MAX.messages && lane.bytes < OVERFLOW_MAX.bytes
    }

    fn check_room(&self, ordering_key: u64, needs: Capacity, bytes: usize) -> Result<(), OutboxError> {
        let messages = self.entries.len() + self.uncommitted.0;
        let held = self.bytes + self.uncommitted.1;
        let needed = if needs == Capacity::Whole { bytes as u64 } else { 1 };
        let may_overflow = self.may_overflow(ordering_key)
            && needed <= self.settings.bytes_max
            && (held + needed).saturating_sub(self.settings.bytes_max) <= OVERFLOW_TOTAL_BYTES_MAX;
        if needs != Capacity::None && !self.has_room(needed) && !may_overflow {
            return Err(OutboxError::Full { target: self.settings.name.clone(), messages, bytes: held });
        }
        Ok(())
    }

    fn add_to_lane(&mut self, entry: &Entry) {
        let lane = self.lanes.entry(entry.ordering_key).or_default();
        lane.messages += 1;
        lane.bytes += u64::from(entry.bytes);
    }

    fn remove_from_lane(&mut self, entry: &Entry) {
        let Some(lane) = self.lanes.get_mut(&entry.ordering_key) else { return };
        lane.messages -= 1;
        lane.bytes -= u64::from(entry.bytes);
        if lane.messages == 0 {
            self.lanes.remove(&entry.ordering_key);
        }
    }

    fn add_uncommitted(&mut self, entry: &Entry) {
        self.uncommitted = (self.uncommitted.0 + 1, self.uncommitted.1 + u64::from(entry.bytes));
    }

    /// Removes an entry from the uncommitted totals, because its unit has committed or was dropped.
    fn remove_uncommitted(&mut self, entry: &Entry) {
        self.uncommitted =
            (self.uncommitted.0.saturating_sub(1), self.uncommitted.1.saturating_sub(u64::from(entry.bytes)));
    }
}

fn read_state(mut value: &[u8]) -> Option<(u32, TargetState)> {
    if value.try_get_u8().ok()? != VERSION {
        return None;
    }
    let (number, committed) = (value.try_get_u32().ok()?, value.try_get_u64().ok()?);
    let count = value.try_get_u32().ok()? as usize;
    if value.len() < count.checked_mul(8)? {
        return None;
    }
    let in_flight = (0..count).map(|_| Id::from_u64(value.get_u64())).collect();
    let q_mgr_id = std::str::from_utf8(value).ok()?.to_owned();
    Some((number, TargetState { q_mgr_id, committed, in_flight }))
}

/// Returns the ordering key for a device's entries. Key 0 is reserved for puts without a device.
#[doc(hidden)]
pub fn device_lane(device: &DeviceName) -> u64 {
    digest(device.trimmed()).max(1)
}
