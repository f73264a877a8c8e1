//! Evicts the index entries of offline devices from memory, and loads them again (store.md#the-queue-index).
//!
//! Only an idle device is evicted: one with no messages in doubt, no delivery mark, no connection and no open
//! unit. Its counts stay in memory, so a new message is simply queued after the evicted ones. A HELLO, expiry
//! or purge waits until the entries are loaded.
//!
//! With `offload` enabled, the store's index holds the entries. Otherwise they are passed to the caller when
//! they exceed the memory budget. The caller gets work from [`Area::poll_offload_request`]. It responds to
//! [`OffloadRequest::Evict`] with [`Area::evicted`] or [`Area::eviction_failed`], and to [`OffloadRequest::Load`] with
//! [`Area::loaded`] or [`Area::load_failed`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use store::{Batch, Id, RecoveredMessage, Summary};

use super::device::{Device, Flags};
use super::queue::{Entry, decode_entries, encode_entries};
use super::recover::recovered_entry;
use super::sessions::refuse_temporarily;
use super::{Area, AreaEffect, OnboardError};
use crate::frame::Hello;
use crate::{ConnId, DeviceName, Now, RequestId};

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
    /// Store `entries` under this device number and part, then call [`Area::evicted`], or
    /// [`Area::eviction_failed`] on failure.
    Evict {
        /// The device's number.
        number: u32,
        /// The part number, starting at 0. An existing part with the same number is replaced.
        part: u32,
        /// The encoded entries.
        entries: Bytes,
    },
    /// Concatenate all parts in order and pass them to [`Area::loaded`], after which they can be discarded.
    ///
    /// If the parts are missing, rebuild the entries from the store with [`rebuild_offloaded_entries`]. If the store has
    /// lost them too, call [`Area::load_failed`].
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

/// Builds the input for [`Area::loaded`] from all of a device's messages in the store. `last` and `ended` are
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

/// The offloaded queues, the evictions and loads in progress, and the logins that wait for them.
#[derive(Debug)]
pub(super) struct OffloadedQueues {
    queues: BTreeMap<u32, OffloadedQueue>,
    /// Evictions awaiting the caller's response, at most one per device.
    evicting: BTreeMap<u32, PendingEviction>,
    evicting_bytes: u64,
    work: VecDeque<OffloadRequest>,
    /// HELLOs that wait for their device's entries to be loaded, by device number.
    pending_hellos: BTreeMap<u32, Vec<(ConnId, RequestId, Hello)>>,
    /// The device number of each connection in `hellos`.
    hello_conns: BTreeMap<ConnId, u32>,
    /// The number of outstanding loads.
    loading: usize,
    /// Devices to load in the background, because an offloaded message has expired or was withdrawn.
    background_loads: BTreeSet<u32>,
    /// Devices with withdrawn messages that are not in `background_loads` yet.
    with_withdrawn: BTreeSet<u32>,
    /// The nonzero delivery counts of offloaded entries, which the store does not record.
    deliveries: BTreeMap<(u32, Id), u8>,
    /// The number of the next device to examine.
    cursor: u32,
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
    /// Whether the entries are being purged.
    is_purging: bool,
    loading: bool,
}

/// A device's offloaded messages. Those that are not waiting are being purged.
#[derive(Default)]
pub(super) struct OffloadedBacklog {
    pub(super) count: usize,
    pub(super) waiting: usize,
    pub(super) first_id: Option<Id>,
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
            is_purging: false,
            loading: false,
        }
    }
}

impl OffloadedQueues {
    pub(super) fn new(now: Now) -> Self {
        Self {
            queues: BTreeMap::new(),
            evicting: BTreeMap::new(),
            evicting_bytes: 0,
            work: VecDeque::new(),
            pending_hellos: BTreeMap::new(),
            hello_conns: BTreeMap::new(),
            loading: 0,
            background_loads: BTreeSet::new(),
            with_withdrawn: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            cursor: 0,
            misses: 0,
            next_eviction_at: now.instant,
        }
    }

    /// Returns whether a device has offloaded entries.
    pub(super) fn contains(&self, number: u32) -> bool {
        self.queues.contains_key(&number)
    }

    /// Returns whether a load of the device's entries is outstanding.
    pub(super) fn is_loading(&self, number: u32) -> bool {
        self.queues.get(&number).is_some_and(|offloaded| offloaded.loading)
    }

    /// Returns the number of a device's offloaded messages.
    pub(super) fn count(&self, number: u32) -> usize {
        self.queues.get(&number).map_or(0, |offloaded| offloaded.count)
    }

    /// Returns the size of a device's offloaded messages.
    pub(super) fn bytes(&self, number: u32) -> u64 {
        self.queues.get(&number).map_or(0, |offloaded| offloaded.bytes)
    }

    /// Returns the number of offloaded messages, or 0 if they are being purged.
    pub(super) fn waiting_count(&self, number: u32) -> usize {
        self.queues
            .get(&number)
            .filter(|offloaded| !offloaded.is_purging)
            .map_or(0, |offloaded| offloaded.count)
    }

    /// Returns the counts for a device's view in one lookup, because scans need them for every device.
    pub(super) fn backlog(&self, number: u32) -> Option<OffloadedBacklog> {
        let &OffloadedQueue { count, first, is_purging, .. } = self.queues.get(&number)?;
        let waiting = if is_purging { 0 } else { count };
        Some(OffloadedBacklog { count, waiting, first_id: (waiting > 0).then_some(first) })
    }

    /// Returns the lowest offloaded id, unless the messages are being purged.
    pub(super) fn first_id(&self, number: u32) -> Option<Id> {
        self.backlog(number)?.first_id
    }

    /// Returns the highest offloaded id, unless the messages are being purged.
    pub(super) fn last_id(&self, number: u32) -> Option<Id> {
        self.queues.get(&number).filter(|offloaded| !offloaded.is_purging).map(|offloaded| offloaded.last)
    }

    /// Returns the earliest expiry time of the offloaded messages. If it has passed, queues the device for
    /// loading and returns `None`.
    pub(super) fn poll_expiry(&mut self, number: u32, wall_ms: u64) -> Option<u64> {
        let next_ms = self.queues.get(&number).filter(|offloaded| !offloaded.loading)?.next_expiry_ms?;
        if next_ms > wall_ms {
            return Some(next_ms);
        }
        self.background_loads.insert(number);
        None
    }

    /// Requests a load immediately if it was only queued for the expiry sweep.
    pub(super) fn expedite_load(&mut self, number: u32) {
        if self.background_loads.contains(&number) {
            self.request_load(number);
        }
    }

    /// Registers an offloaded queue from a summary found during recovery.
    pub(super) fn recover(&mut self, number: u32, summary: &Summary) {
        self.queues.insert(number, OffloadedQueue::new(summary));
    }

    /// Returns a summary of a device's offloaded messages, including the withdrawn ones.
    pub(super) fn summary(&self, number: u32) -> Summary {
        self.queues.get(&number).map_or(Summary::EMPTY, |offloaded| Summary {
            messages: offloaded.count as u64 + u64::from(offloaded.withdrawn),
            bytes: offloaded.bytes + offloaded.withdrawn_bytes,
            first: offloaded.first,
            last: offloaded.last,
            next_expiry_ms: offloaded.next_expiry_ms.unwrap_or(0),
        })
    }

    /// Counts a message as withdrawn. Returns `false` if it cannot be among the device's offloaded ones.
    pub(super) fn withdraw(&mut self, number: u32, id: Id, length: u32) -> bool {
        let length = u64::from(length);
        let holds =
            |queue: &&mut OffloadedQueue| id <= queue.last && queue.count > 0 && queue.bytes >= length;
        let Some(queue) = self.queues.get_mut(&number).filter(holds) else { return false };
        (queue.count, queue.withdrawn) = (queue.count - 1, queue.withdrawn + 1);
        (queue.bytes, queue.withdrawn_bytes) = (queue.bytes - length, queue.withdrawn_bytes + length);
        self.deliveries.remove(&(number, id));
        self.with_withdrawn.insert(number);
        true
    }

    /// Queues the devices with withdrawn messages for loading, which deletes those messages.
    pub(super) fn load_withdrawn(&mut self) {
        self.background_loads.append(&mut self.with_withdrawn);
    }

    fn take_hellos(&mut self, number: u32) -> Vec<(ConnId, RequestId, Hello)> {
        let hellos = self.pending_hellos.remove(&number).unwrap_or_default();
        for (conn, ..) in &hellos {
            self.hello_conns.remove(conn);
        }
        hellos
    }

    /// Marks a device's offloaded messages as being purged, and requests their entries.
    pub(super) fn start_purge(&mut self, number: u32) {
        if let Some(offloaded) = self.queues.get_mut(&number) {
            offloaded.is_purging = true;
            self.request_load(number);
        }
    }

    /// Returns whether this connection's HELLO is waiting for entries to be loaded.
    pub(super) fn has_pending_hello(&self, conn: ConnId) -> bool {
        self.hello_conns.contains_key(&conn)
    }

    /// Returns the connections whose HELLO is waiting for this device's entries.
    pub(super) fn waiting_conns(&self, number: u32) -> Vec<ConnId> {
        self.pending_hellos.get(&number).into_iter().flatten().map(|(conn, ..)| *conn).collect()
    }

    pub(super) fn on_close(&mut self, conn: ConnId) {
        if let Some(hellos) =
            self.hello_conns.remove(&conn).and_then(|number| self.pending_hellos.get_mut(&number))
        {
            hellos.retain(|(other, ..)| *other != conn);
        }
    }

    /// Requests a load of the device's offloaded entries, unless one is outstanding.
    pub(super) fn request_load(&mut self, number: u32) {
        if let Some(offloaded) = self.queues.get_mut(&number).filter(|offloaded| !offloaded.loading) {
            offloaded.loading = true;
            self.loading += 1;
            self.background_loads.remove(&number);
            // `poll_offload_request` fills in the completed messages.
            let ended = Vec::new();
            self.work.push_back(OffloadRequest::Load {
                number,
                parts: offloaded.parts,
                last: offloaded.last,
                ended,
            });
        }
    }
}

impl Area {
    /// Returns the next eviction or load. The caller must perform them in order.
    pub fn poll_offload_request(&mut self) -> Option<OffloadRequest> {
        if self.offloaded.work.is_empty()
            && self.offloaded.loading < SWEEP_LOADS_MAX
            && (self.offloaded.loading == 0 || !self.is_over_budget())
            && let Some(number) = self.offloaded.background_loads.pop_first()
        {
            self.offloaded.request_load(number);
        }
        let mut work = self.offloaded.work.pop_front();
        if let Some(OffloadRequest::Load { number, ended, .. }) = &mut work
            && let Some(device) = self.devices.get(*number)
        {
            *ended = self.pending_reports.for_device(&device.name);
        }
        work
    }

    /// Reports that the caller has stored the evicted entries. Returns whether they were dropped from memory.
    ///
    /// Entries that changed in the meantime stay in memory. The stored part is then stale, and the next
    /// [`OffloadRequest::Evict`] replaces it.
    pub fn evicted(&mut self, number: u32) -> bool {
        let Some(PendingEviction { bytes, checksum }) = self.offloaded.evicting.remove(&number) else {
            return false;
        };
        self.offloaded.evicting_bytes -= bytes as u64;
        let is_loading = self.offloaded.is_loading(number);
        let Some(device) = self.devices.get_mut(number).filter(|device| !is_loading && is_idle(device))
        else {
            return false;
        };
        let entries = device.queue.to_bytes();
        if entries.len() != bytes || Some(crc32fast::hash(&entries)) != checksum {
            return false;
        }
        self.drop_entries(number)
    }

    /// Drops a device's waiting entries from memory and keeps their counts. Returns whether it had any.
    pub(super) fn drop_entries(&mut self, number: u32) -> bool {
        let Some(device) = self.devices.get_mut(number) else { return false };
        let Some((first, last)) = device.queue.first_id().zip(device.queue.last_id()) else { return false };
        let queue = std::mem::take(&mut device.queue);
        let delivered = queue.iter().filter(|entry| entry.deliveries() > 0);
        self.offloaded.deliveries.extend(delivered.map(|entry| ((number, entry.id), entry.deliveries())));
        // The device keeps its expiry index entry, so the sweep still visits it when its first message
        // expires.
        self.index.on_resize(queue.bytes(), &device.queue);
        let name = device.name;
        self.devices.totals.add_offloaded(&name, queue.len());
        let empty = OffloadedQueue::new(&Summary { first, last, ..Summary::EMPTY });
        let offloaded = self.offloaded.queues.entry(number).or_insert(empty);
        offloaded.parts = offloaded.parts.saturating_add(1);
        offloaded.count += queue.len();
        offloaded.bytes += queue.iter().map(|entry| u64::from(entry.length())).sum::<u64>();
        offloaded.last = offloaded.last.max(last);
        offloaded.next_expiry_ms =
            [offloaded.next_expiry_ms, queue.next_expiry_ms()].into_iter().flatten().min();
        true
    }

    /// Reports that the caller could not store the evicted entries. They stay in memory, and eviction pauses
    /// for a while.
    pub fn eviction_failed(&mut self, number: u32) {
        if let Some(PendingEviction { bytes, .. }) = self.offloaded.evicting.remove(&number) {
            self.offloaded.evicting_bytes -= bytes as u64;
            self.offloaded.next_eviction_at = self.offloaded.next_eviction_at.max(self.now + FAILURE_DELAY);
        }
    }

    /// Supplies the requested entries, and resumes the operations that were waiting for them. After an error,
    /// the load remains outstanding.
    pub fn loaded(
        &mut self,
        number: u32,
        entries: &[u8],
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OffloadIndexError> {
        let Some(offloaded) = self.offloaded.queues.get(&number).filter(|offloaded| offloaded.loading) else {
            return Ok(());
        };
        let OffloadedQueue { count, withdrawn, withdrawn_bytes, is_purging: clearing, .. } = *offloaded;
        let has_expired = offloaded.next_expiry_ms.is_some_and(|at_ms| at_ms <= self.history.now_ms);
        let entries = decode_entries(entries).filter(|entries| entries.len() == count + withdrawn as usize);
        let Some(mut entries) = entries else { return Err(OffloadIndexError { number }) };
        self.offloaded.queues.remove(&number);
        self.offloaded.loading -= 1;
        if withdrawn > 0 {
            self.offloaded.with_withdrawn.remove(&number);
            self.offloaded.background_loads.remove(&number);
            self.collect_loaded(number, &mut entries, withdrawn_bytes, batch);
        }
        if has_expired && self.offload.is_some() {
            self.expedite_sweep();
        }
        if let Some(evicting) = self.offloaded.evicting.get_mut(&number) {
            // Cancel the pending eviction, because its part would follow the parts that were just loaded.
            evicting.checksum = None;
        }
        if let Some(device) = self.devices.get_mut(number) {
            device.flags.set(Flags::RECENT, true);
            self.index.mark_resident(device);
            for entry in entries {
                let deliveries = self.offloaded.deliveries.remove(&(number, entry.id));
                let entry = deliveries.map_or(entry, |deliveries| entry.with_deliveries(deliveries));
                if clearing {
                    device.active().purge.get_or_insert_default().insert_reloaded(entry);
                } else {
                    device.enqueue(entry, &mut self.index);
                }
            }
            if clearing {
                self.purging_devices.insert(number);
            }
            let name = device.name;
            self.devices.totals.subtract_offloaded(&name, count);
            self.drop_oldest_over_limit(number, batch);
        }
        for (conn, request, hello) in self.offloaded.take_hellos(number) {
            self.hello(conn, request, &hello, batch, out);
        }
        Ok(())
    }

    /// Reports that the requested entries cannot be read. Waiting logins are asked to retry later. The
    /// messages stay offloaded, and are requested again when next needed.
    pub fn load_failed(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
        let Some(offloaded) = self.offloaded.queues.get_mut(&number).filter(|offloaded| offloaded.loading)
        else {
            return;
        };
        offloaded.loading = false;
        self.offloaded.loading -= 1;
        for (conn, request, _) in self.offloaded.take_hellos(number) {
            refuse_temporarily(conn, request, "the messages for the device cannot be read now", out);
        }
    }

    /// Returns whether all of a device's entries are in memory, and requests a load if they are not.
    pub fn ensure_loaded(&mut self, device: &DeviceName) -> Result<bool, OnboardError> {
        let number = self.number(device)?;
        self.offloaded.request_load(number);
        Ok(!self.offloaded.contains(number))
    }

    /// Like [`Area::ensure_loaded`], for an unknown device whose messages are parked. Returns `None` if there is no
    /// park record with this name.
    pub fn ensure_parked_loaded(&mut self, device: &DeviceName) -> Option<bool> {
        let number = self.devices.number(device).filter(|number| self.is_parked(*number))?;
        self.offloaded.request_load(number);
        Some(!self.offloaded.contains(number))
    }

    /// Returns the approximate size of the index entries in memory, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Returns the size of the index entries above which idle devices are offloaded.
    pub fn index_bytes_max(&self) -> u64 {
        self.settings.index_bytes_max
    }

    /// Returns the number of devices with offloaded entries.
    pub fn evicted_devices(&self) -> usize {
        self.offloaded.queues.len()
    }

    /// Queues the HELLO and requests a load if the device has offloaded entries. Returns whether the HELLO
    /// must wait.
    pub(super) fn wait_for_entries(
        &mut self,
        number: u32,
        conn: ConnId,
        request: RequestId,
        hello: &Hello,
    ) -> bool {
        let waits = self.offloaded.contains(number);
        if waits {
            self.offloaded.request_load(number);
            self.offloaded.pending_hellos.entry(number).or_default().push((conn, request, hello.clone()));
            self.offloaded.hello_conns.insert(conn, number);
        }
        waits
    }

    /// Returns when the next eviction step is due.
    pub(super) fn next_eviction(&self) -> Option<Instant> {
        self.may_evict().then_some(self.offloaded.next_eviction_at)
    }

    /// Evicts idle devices in round-robin order. A device that was active since the previous pass is skipped
    /// once.
    pub(super) fn evict_idle_devices(&mut self, now: Now) {
        if self.offloaded.next_eviction_at > now.instant {
            return;
        }
        for _ in 0..STEP_MAX {
            if !self.may_evict() {
                break;
            }
            if self.offloaded.misses > 2 * self.devices.len() {
                self.offloaded.misses = 0;
                self.offloaded.next_eviction_at = now.instant + RETRY_DELAY;
                return;
            }
            self.offloaded.misses += 1;
            let number = self.devices.iter_from(self.offloaded.cursor).next().map(|device| device.number);
            self.offloaded.cursor = number.map_or(0, |number| number.saturating_add(1));
            if let Some(number) = number {
                self.evict(number);
            }
        }
        self.offloaded.next_eviction_at = now.instant;
    }

    fn evict(&mut self, number: u32) {
        let cold = &mut self.offloaded;
        let Some(device) = self.devices.get_mut(number) else { return };
        let busy = cold.evicting.contains_key(&number) || cold.is_loading(number);
        if busy
            || self.moves.pinned.contains(&number)
            || !can_offload(device)
            || device.queue.is_empty()
            || device.flags.set(Flags::RECENT, false)
        {
            return;
        }
        let entries = device.queue.to_bytes();
        let (bytes, checksum) = (entries.len(), Some(crc32fast::hash(&entries)));
        cold.evicting.insert(number, PendingEviction { bytes, checksum });
        cold.evicting_bytes += bytes as u64;
        cold.misses = 0;
        let part = cold.queues.get(&number).map_or(0, |offloaded| offloaded.parts);
        cold.work.push_back(OffloadRequest::Evict { number, part, entries: entries.into() });
    }

    /// Returns whether memory exceeds the budget even after the pending evictions, and the caller can accept
    /// another one.
    fn may_evict(&self) -> bool {
        let OffloadedQueues { evicting, evicting_bytes, .. } = &self.offloaded;
        self.offload.is_none()
            && self.index.bytes().saturating_sub(*evicting_bytes) > self.settings.index_bytes_max
            && evicting.len() < PENDING_EVICTIONS_MAX
            && *evicting_bytes < PENDING_BYTES_MAX
    }
}

/// Returns whether a device's entries may be offloaded.
pub(super) fn can_offload(device: &Device) -> bool {
    device.is_known() && !device.access.is_retiring() && is_idle(device)
}

/// Returns whether only new messages, expiry and purges can affect the device's entries.
fn is_idle(device: &Device) -> bool {
    device.active.is_none() && device.uncommitted == 0 && !device.flags.contains(Flags::HELD)
}
