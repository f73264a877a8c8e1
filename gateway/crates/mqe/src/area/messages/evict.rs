//! Evicts the index entries of offline devices from memory, and loads them again (store.md#the-queue-index).
//!
//! Only an idle device is evicted: one with no messages in doubt, no delivery mark, no connection and no open
//! unit. Its counts stay in memory, so a new message is simply queued after the evicted ones. A HELLO, expiry
//! or purge waits until the entries are loaded.
//!
//! With `offload` enabled, the store's index holds the entries. Otherwise they are passed to the caller when
//! they exceed the memory budget. The caller gets work from `Area::poll_offload_request`. It responds to
//! [`OffloadRequest::Evict`] with `Area::evicted` or `Area::eviction_failed`, and to [`OffloadRequest::Load`] with
//! `Area::loaded` or `Area::load_failed`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{Batch, Id, RecoveredMessage, Summary};

use super::Messages;
use super::queue::{Entry, decode_entries, encode_entries};
use super::recover::recovered_entry;
use super::totals::Usage;
use crate::Now;
use crate::area::common::DeviceNumber;
use crate::area::registry::{Recipient, Registry};

/// The maximum number of devices examined in one step.
const STEP_MAX: usize = 1_000;
/// The maximum number of evictions awaiting the caller's response.
const PENDING_EVICTIONS_MAX: usize = 1_000;
/// The maximum total size of the evictions awaiting the caller's response.
const PENDING_BYTES_MAX: u64 = 64 << 20;
/// The retry delay after a pass that found no device to evict.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The retry delay after the caller failed to store evicted entries.
const FAILURE_DELAY: Duration = Duration::from_secs(30);

/// The expiry sweep starts a load only while fewer than this many are outstanding, so that it does not delay
/// logins.
const SWEEP_LOADS_MAX: usize = 16;

/// A request to the caller to store or load index entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OffloadRequest {
    /// Store `entries` under this device number and part, then call [`Area::evicted`](crate::area::Area::evicted), or
    /// [`Area::eviction_failed`](crate::area::Area::eviction_failed) on failure.
    Evict {
        /// The device's number.
        number: u32,
        /// The part number, starting at 0. An existing part with the same number is replaced.
        part: u32,
        /// The encoded entries.
        entries: Bytes,
    },
    /// Concatenate all parts in order and pass them to [`Area::loaded`](crate::area::Area::loaded), after which they can
    /// be discarded.
    ///
    /// If the parts are missing, rebuild the entries from the store with [`rebuild_offloaded_entries`]. If the store has
    /// lost them too, call [`Area::load_failed`](crate::area::Area::load_failed).
    Load {
        /// The device's number.
        number: u32,
        /// The number of parts.
        parts: u32,
        /// The highest id among the entries. Every message of the device up to this id is either one of them
        /// or listed in `ended`.
        last: Id,
        /// The device's completed messages whose records are still in the store.
        ended: Vec<Id>,
    },
}

/// Builds the input for [`Area::loaded`](crate::area::Area::loaded) from all of a device's messages in the store. `last`
/// and `ended` are
/// those of the [`OffloadRequest::Load`].
pub fn rebuild_offloaded_entries(messages: &[RecoveredMessage], last: Id, ended: &[Id]) -> Vec<u8> {
    let selected = messages.iter().filter(|message| message.id <= last && !ended.contains(&message.id));
    let entries: Vec<Entry> = selected.map(recovered_entry).collect();
    encode_entries(entries.len(), entries.into_iter())
}

/// The loaded index entries do not match the evicted ones.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the index entries of device number {number} do not match what was stored; the derived index must be rebuilt"
)]
pub struct OffloadIndexError {
    /// The device's number.
    pub number: u32,
}

/// The offloaded queues, and the evictions and loads in progress.
#[derive(Debug)]
pub(crate) struct OffloadedQueues {
    queues: BTreeMap<DeviceNumber, OffloadedQueue>,
    /// Evictions awaiting the caller's response, at most one per device.
    evicting: BTreeMap<DeviceNumber, PendingEviction>,
    evicting_bytes: u64,
    work: VecDeque<OffloadRequest>,
    /// Devices whose entries a move has requested. They stay in memory until the move is retried.
    pinned: BTreeSet<DeviceNumber>,
    /// The number of outstanding loads.
    loading: usize,
    /// Devices to load in the background, because an offloaded message has expired or was withdrawn.
    background_loads: BTreeSet<DeviceNumber>,
    /// Devices with withdrawn messages that are not in `background_loads` yet.
    with_withdrawn: BTreeSet<DeviceNumber>,
    /// The nonzero delivery counts of offloaded entries, which the store does not record.
    deliveries: BTreeMap<(DeviceNumber, Id), u8>,
    /// The number of the next device to examine.
    cursor: DeviceNumber,
    /// The number of devices examined since the last eviction.
    misses: usize,
    /// The earliest time for the next eviction step.
    next_eviction_at: Instant,
}

/// An eviction in progress. Its entries are still in memory.
#[derive(Debug)]
struct PendingEviction {
    bytes: usize,
    /// The checksum of the entries, or `None` if the eviction was cancelled.
    checksum: Option<u32>,
}

/// A summary of a device's entries that are not in memory.
#[derive(Debug)]
struct OffloadedQueue {
    parts: u32,
    /// The number and size of the entries, without the withdrawn ones.
    count: usize,
    bytes: u64,
    /// The number and size of the withdrawn messages, which the store's index still lists.
    withdrawn: u32,
    withdrawn_bytes: u64,
    first: Id,
    last: Id,
    /// The earliest expiry time among the entries.
    next_expiry_ms: Option<u64>,
    /// At least the highest priority among the entries.
    highest_priority: u8,
    /// Whether the entries are being purged.
    is_purging: bool,
    loading: bool,
}

/// A device's offloaded messages. Those that are not waiting are being purged.
#[derive(Default)]
pub(crate) struct OffloadedBacklog {
    pub(crate) count: usize,
    pub(crate) waiting: usize,
    pub(crate) first_id: Option<Id>,
}

impl OffloadedQueue {
    fn new(&Summary { messages, bytes, first, last, next_expiry_ms }: &Summary) -> Self {
        Self {
            parts: 0,
            count: messages as usize,
            bytes,
            withdrawn: 0,
            withdrawn_bytes: 0,
            first,
            last,
            next_expiry_ms: (next_expiry_ms != 0).then_some(next_expiry_ms),
            highest_priority: if messages == 0 { 0 } else { 9 },
            is_purging: false,
            loading: false,
        }
    }
}

impl OffloadedQueues {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            queues: BTreeMap::new(),
            evicting: BTreeMap::new(),
            evicting_bytes: 0,
            work: VecDeque::new(),
            pinned: BTreeSet::new(),
            loading: 0,
            background_loads: BTreeSet::new(),
            with_withdrawn: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            cursor: DeviceNumber::NONE,
            misses: 0,
            next_eviction_at: now.instant,
        }
    }

    /// Returns whether a device has offloaded entries.
    pub(crate) fn contains(&self, number: DeviceNumber) -> bool {
        self.queues.contains_key(&number)
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.len()
    }

    /// Returns whether a device's entries are being loaded, or are queued for that.
    pub(super) fn is_load_pending(&self, number: DeviceNumber) -> bool {
        self.is_loading(number) || self.background_loads.contains(&number)
    }

    /// Returns whether a message with this priority and rank may be displaced before one of the offloaded ones.
    pub(super) fn may_outrank(&self, number: DeviceNumber, priority: u8, rank: Id) -> bool {
        let was_any_sent = self.deliveries.range(number.messages()).next().is_some();
        self.queues.get(&number).is_some_and(|offloaded| {
            (offloaded.highest_priority, offloaded.last) > (priority, rank) || was_any_sent
        })
    }

    pub(super) fn has_expired(&self, number: DeviceNumber, wall_ms: u64) -> bool {
        self.queues
            .get(&number)
            .and_then(|offloaded| offloaded.next_expiry_ms)
            .is_some_and(|at_ms| at_ms <= wall_ms)
    }

    /// Returns whether a load of the device's entries is outstanding.
    pub(crate) fn is_loading(&self, number: DeviceNumber) -> bool {
        self.queues.get(&number).is_some_and(|offloaded| offloaded.loading)
    }

    /// Returns the number of a device's offloaded messages.
    pub(crate) fn count(&self, number: DeviceNumber) -> usize {
        self.queues.get(&number).map_or(0, |offloaded| offloaded.count)
    }

    /// Returns the size of a device's offloaded messages.
    pub(crate) fn bytes(&self, number: DeviceNumber) -> u64 {
        self.queues.get(&number).map_or(0, |offloaded| offloaded.bytes)
    }

    /// Returns the number of offloaded messages, or 0 if they are being purged.
    pub(super) fn waiting_count(&self, number: DeviceNumber) -> usize {
        self.queues
            .get(&number)
            .filter(|offloaded| !offloaded.is_purging)
            .map_or(0, |offloaded| offloaded.count)
    }

    /// Returns the counts for a device's view in one lookup, because scans need them for every device.
    pub(crate) fn backlog(&self, number: DeviceNumber) -> Option<OffloadedBacklog> {
        let &OffloadedQueue { count, first, is_purging, .. } = self.queues.get(&number)?;
        let waiting = if is_purging { 0 } else { count };
        Some(OffloadedBacklog { count, waiting, first_id: (waiting > 0).then_some(first) })
    }

    /// Returns the lowest offloaded id, unless the messages are being purged.
    pub(crate) fn first_id(&self, number: DeviceNumber) -> Option<Id> {
        self.backlog(number)?.first_id
    }

    /// Returns the highest offloaded id, unless the messages are being purged.
    pub(crate) fn last_id(&self, number: DeviceNumber) -> Option<Id> {
        self.queues.get(&number).filter(|offloaded| !offloaded.is_purging).map(|offloaded| offloaded.last)
    }

    /// Returns the earliest expiry time of the offloaded messages. If it has passed, queues the device for
    /// loading and returns `None`.
    pub(super) fn poll_expiry(&mut self, number: DeviceNumber, wall_ms: u64) -> Option<u64> {
        let next_ms = self.queues.get(&number).filter(|offloaded| !offloaded.loading)?.next_expiry_ms?;
        if next_ms > wall_ms {
            return Some(next_ms);
        }
        self.background_loads.insert(number);
        None
    }

    /// Registers an offloaded queue from a summary found during recovery.
    pub(crate) fn recover(&mut self, number: DeviceNumber, summary: &Summary) {
        self.queues.insert(number, OffloadedQueue::new(summary));
    }

    /// Returns a summary of a device's offloaded messages, including the withdrawn ones.
    pub(crate) fn summary(&self, number: DeviceNumber) -> Summary {
        self.queues.get(&number).map_or(Summary::EMPTY, |offloaded| Summary {
            messages: offloaded.count as u64 + u64::from(offloaded.withdrawn),
            bytes: offloaded.bytes + offloaded.withdrawn_bytes,
            first: offloaded.first,
            last: offloaded.last,
            next_expiry_ms: offloaded.next_expiry_ms.unwrap_or(0),
        })
    }

    /// Counts a message as withdrawn. Returns `false` if it cannot be among the device's offloaded ones.
    pub(super) fn withdraw(&mut self, number: DeviceNumber, id: Id, length: u32) -> bool {
        let length = u64::from(length);
        let holds =
            |queue: &&mut OffloadedQueue| id <= queue.last && queue.count > 0 && queue.bytes >= length;
        let Some(queue) = self.queues.get_mut(&number).filter(holds) else { return false };
        queue.count -= 1;
        queue.withdrawn += 1;
        queue.bytes -= length;
        queue.withdrawn_bytes += length;
        self.deliveries.remove(&(number, id));
        self.with_withdrawn.insert(number);
        true
    }

    /// Queues the devices with withdrawn messages for loading, which deletes those messages.
    pub(super) fn load_withdrawn(&mut self) {
        self.background_loads.append(&mut self.with_withdrawn);
    }

    /// Marks a device's offloaded messages as being purged, and requests their entries.
    pub(super) fn start_purge(&mut self, number: DeviceNumber) {
        if let Some(offloaded) = self.queues.get_mut(&number) {
            offloaded.is_purging = true;
            self.request_load(number);
        }
    }

    /// Requests a load of the device's offloaded entries, unless one is outstanding.
    pub(crate) fn request_load(&mut self, number: DeviceNumber) {
        if let Some(offloaded) = self.queues.get_mut(&number)
            && !offloaded.loading
        {
            offloaded.loading = true;
            self.loading += 1;
            self.background_loads.remove(&number);
            // `poll_offload_request` fills in the completed messages.
            let ended = Vec::new();
            self.work.push_back(OffloadRequest::Load {
                number: number.0,
                parts: offloaded.parts,
                last: offloaded.last,
                ended,
            });
        }
    }
}

impl Messages {
    pub(crate) fn request_load(&mut self, number: DeviceNumber) {
        self.offloaded.request_load(number);
    }

    /// Sets whether a device's entries stay in memory for a move.
    pub(crate) fn pin(&mut self, number: DeviceNumber, is_pinned: bool) {
        if is_pinned {
            self.offloaded.pinned.insert(number);
        } else {
            self.offloaded.pinned.remove(&number);
        }
    }

    pub(crate) fn poll_offload_request(&mut self, registry: &Registry) -> Option<OffloadRequest> {
        if self.offloaded.work.is_empty()
            && self.offloaded.loading < SWEEP_LOADS_MAX
            && (self.offloaded.loading == 0 || !self.is_over_budget())
            && let Some(number) = self.offloaded.background_loads.pop_first()
        {
            self.offloaded.request_load(number);
        }
        let mut work = self.offloaded.work.pop_front();
        if let Some(OffloadRequest::Load { number, ended, .. }) = &mut work
            && let Some(device) = registry.get(DeviceNumber(*number))
        {
            ended.extend(self.reports.ids_for(&device.name));
        }
        work
    }

    /// Completes an eviction whose entries the caller has stored. Returns whether they were dropped from memory.
    pub(crate) fn evicted(&mut self, registry: &Registry, number: DeviceNumber) -> bool {
        let Some(PendingEviction { bytes, checksum }) = self.offloaded.evicting.remove(&number) else {
            return false;
        };
        self.offloaded.evicting_bytes -= bytes as u64;
        if !registry.get(number).is_some_and(|device| self.can_offload(device)) {
            return false;
        }
        let entries = self.mailboxes[number].queue.to_bytes();
        entries.len() == bytes && Some(crc32fast::hash(&entries)) == checksum && self.drop_entries(number)
    }

    pub(crate) fn eviction_failed(&mut self, number: DeviceNumber) {
        if let Some(PendingEviction { bytes, .. }) = self.offloaded.evicting.remove(&number) {
            self.offloaded.evicting_bytes -= bytes as u64;
            self.offloaded.next_eviction_at =
                self.offloaded.next_eviction_at.max(self.now.instant + FAILURE_DELAY);
        }
    }

    /// Completes a load, if one is outstanding.
    pub(crate) fn loaded(
        &mut self,
        registry: &Registry,
        number: DeviceNumber,
        entries: &[u8],
        batch: &mut Batch,
    ) -> Result<(), OffloadIndexError> {
        let Some(offloaded) = self.offloaded.queues.get(&number).filter(|offloaded| offloaded.loading) else {
            return Ok(());
        };
        let OffloadedQueue { count, withdrawn, withdrawn_bytes, is_purging, .. } = *offloaded;
        let entries = decode_entries(entries).filter(|entries| entries.len() == count + withdrawn as usize);
        let Some(mut entries) = entries else { return Err(OffloadIndexError { number: number.0 }) };
        let device = &registry[number];
        if self.offloaded.has_expired(number, self.now.wall_ms) && self.residents.is_offloading() {
            self.expiry.next = self.expiry.next.min(self.now.instant);
        }
        self.offloaded.queues.remove(&number);
        self.offloaded.loading -= 1;
        if withdrawn > 0 {
            self.offloaded.with_withdrawn.remove(&number);
            self.offloaded.background_loads.remove(&number);
            let hidden = Usage { devices: 0, messages: withdrawn.into(), bytes: withdrawn_bytes };
            self.collect_loaded(device, &mut entries, hidden, batch);
        }
        if let Some(evicting) = self.offloaded.evicting.get_mut(&number) {
            // Cancel the pending eviction, because its part would follow the parts that were just loaded.
            evicting.checksum = None;
        }
        self.residents.mark_recent(number);
        self.residents.add(number);
        for entry in entries {
            let deliveries = self.offloaded.deliveries.remove(&(number, entry.id));
            let entry = deliveries.map_or(entry, |deliveries| entry.with_deliveries(deliveries));
            if is_purging {
                self.mailboxes[number].active().purge.get_or_insert_default().insert(entry);
            } else {
                self.enqueue(number, entry);
            }
        }
        if is_purging {
            self.chores.purging.insert(number);
        }
        self.displace(device, batch);
        Ok(())
    }

    /// Abandons a load. The entries are requested again when they are next needed.
    pub(crate) fn load_failed(&mut self, number: DeviceNumber) {
        if let Some(offloaded) = self.offloaded.queues.get_mut(&number)
            && offloaded.loading
        {
            offloaded.loading = false;
            self.offloaded.loading -= 1;
        }
    }

    /// Evicts idle devices in round-robin order. A device that was active since the previous pass is skipped
    /// once.
    pub(crate) fn evict_idle_devices(&mut self, now: Now, registry: &Registry) {
        if self.offloaded.next_eviction_at > now.instant {
            return;
        }
        for _ in 0..STEP_MAX {
            if !self.may_evict() {
                break;
            }
            if self.offloaded.misses > 2 * registry.census().devices + STEP_MAX {
                self.offloaded.misses = 0;
                self.offloaded.next_eviction_at = now.instant + RETRY_DELAY;
                return;
            }
            self.offloaded.misses += 1;
            let next = registry.iter_from(self.offloaded.cursor).next();
            self.offloaded.cursor = next.map_or(DeviceNumber::NONE, |device| device.number.next());
            if let Some(device) = next {
                self.evict(device);
            }
        }
        self.offloaded.next_eviction_at = now.instant;
    }

    /// Returns when the next eviction step is due.
    pub(super) fn next_eviction(&self) -> Option<Instant> {
        self.may_evict().then_some(self.offloaded.next_eviction_at)
    }

    /// Returns whether a device's entries may leave memory: only new messages, expiry and purges can affect them.
    pub(super) fn can_offload(&self, device: &Recipient) -> bool {
        let number = device.number;
        let mailbox = &self.mailboxes[number];
        let is_busy = self.offloaded.is_loading(number) || self.offloaded.pinned.contains(&number);
        device.is_device()
            && !device.is_retiring()
            && !device.is_held()
            && !is_busy
            && mailbox.active.is_none()
            && mailbox.uncommitted == 0
    }

    /// Drops a device's waiting entries from memory and keeps their counts. Returns whether it had any.
    pub(super) fn drop_entries(&mut self, number: DeviceNumber) -> bool {
        let queue = &self.mailboxes[number].queue;
        let (Some(first), Some(last)) = (queue.first_id(), queue.last_id()) else { return false };
        let delivered = queue.iter().filter(|entry| entry.deliveries() > 0);
        self.offloaded.deliveries.extend(delivered.map(|entry| ((number, entry.id), entry.deliveries())));
        let empty = OffloadedQueue::new(&Summary { first, last, ..Summary::EMPTY });
        let offloaded = self.offloaded.queues.entry(number).or_insert(empty);
        offloaded.parts = offloaded.parts.saturating_add(1);
        offloaded.highest_priority =
            offloaded.highest_priority.max(queue.first().map_or(0, |entry| entry.priority));
        offloaded.count += queue.len();
        offloaded.bytes += Usage::of_entries(queue.iter()).bytes;
        offloaded.last = offloaded.last.max(last);
        offloaded.next_expiry_ms = offloaded.next_expiry_ms.into_iter().chain(queue.next_expiry_ms()).min();
        self.change_queue(number, std::mem::take);
        true
    }

    fn evict(&mut self, device: &Recipient) {
        let number = device.number;
        let queue = &self.mailboxes[number].queue;
        if self.offloaded.evicting.contains_key(&number)
            || !self.can_offload(device)
            || queue.is_empty()
            || self.residents.take_recent(number)
        {
            return;
        }
        let entries = queue.to_bytes();
        let offloaded = &mut self.offloaded;
        offloaded.evicting.insert(
            number,
            PendingEviction { bytes: entries.len(), checksum: Some(crc32fast::hash(&entries)) },
        );
        offloaded.evicting_bytes += entries.len() as u64;
        offloaded.misses = 0;
        let part = offloaded.queues.get(&number).map_or(0, |queue| queue.parts);
        offloaded.work.push_back(OffloadRequest::Evict { number: number.0, part, entries: entries.into() });
    }

    /// Returns whether memory exceeds the budget even after the pending evictions, and the caller can accept
    /// another one.
    fn may_evict(&self) -> bool {
        let OffloadedQueues { evicting, evicting_bytes, .. } = &self.offloaded;
        !self.residents.is_offloading()
            && self.residents.index_bytes.saturating_sub(*evicting_bytes) > self.settings.index_bytes_max
            && evicting.len() < PENDING_EVICTIONS_MAX
            && *evicting_bytes < PENDING_BYTES_MAX
    }
}
