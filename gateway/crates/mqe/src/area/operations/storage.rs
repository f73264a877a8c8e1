//! The area's dealings with the store: disk space, compaction, and the index entries that leave memory.

use std::time::Instant;

use store::{Batch, Commit, DiskSpace, MovedMessage, OwnerId, Summary};

use crate::area::Area;
use crate::area::common::{AreaEffect, DeviceNumber, OnboardError, RecoverError, refuse_temporarily};
use crate::area::messages::{OffloadIndexError, OffloadRequest};
use crate::{DeviceName, Now};

impl Area {
    /// Sets the state of the disk. While space is short, new messages, puts and devices are refused
    /// temporarily, but operations that drain the store continue (store.md#a-full-or-failing-disk).
    pub fn set_disk_space(&mut self, disk_space: DiskSpace) {
        self.messages.set_disk_space(disk_space);
    }

    /// Reports the size of the devices' messages in the store, in which a shared body counts once. The usage for the
    /// gateway-wide limit is capped at it. Call it between batches.
    #[doc(hidden)]
    pub fn limit_stored_bytes(&mut self, bytes: u64) {
        self.messages.limit_stored_bytes(bytes);
    }

    /// Records the new location of a live message. Returns `true` if the area has no remaining reference to
    /// the old location, even in offloaded entries.
    ///
    /// Call it during a turn, and never between a method that takes a `Commit` and adding that commit to the
    /// batch.
    pub fn moved(&mut self, moved: &MovedMessage) -> bool {
        self.messages.relocate(moved)
    }

    /// Stores which downloads are incomplete, so that they can still be withdrawn after a restart. Call it in the last turn.
    #[doc(hidden)]
    pub fn save_downloads(&mut self, batch: &mut Batch) {
        if !self.messages.is_low_on_disk() {
            let mut commit = Commit::default();
            self.messages.save_downloads(batch.start(), &mut commit);
            batch.commit(commit);
        }
    }

    /// Stores the devices' last-seen times. Call it periodically and before shutdown. No response waits for
    /// this write.
    pub fn save_last_seen(&mut self, batch: &mut Batch) {
        if !self.messages.is_low_on_disk() {
            let mut commit = Commit::default();
            self.registry.last_seen.save(self.messages.now().wall_ms, self.sessions.connected(), &mut commit);
            batch.commit(commit);
        }
    }

    /// Enables offloading. Call it right after [`Area::new`].
    ///
    /// `summaries` describe the messages that the store omitted during recovery, and must not include any of
    /// [`crate::area::unsettled_owners`]. These messages are kept even with [`crate::area::NonPersistent::Lost`].
    ///
    /// From then on the area emits only [`crate::area::OffloadRequest::Load`], and the caller must call
    /// [`Area::offload`].
    pub fn start_offloading(&mut self, summaries: Vec<(OwnerId, Summary)>) -> Result<(), RecoverError> {
        self.messages.start_offloading(&self.registry, summaries)
    }

    /// Returns when [`Area::offload`] should be called next.
    pub fn next_offload(&self) -> Option<Instant> {
        self.messages.next_offload()
    }

    /// Drops the entries of devices that have been offline for a few seconds, or of any offline device while
    /// memory exceeds its budget. Call it only when all of the area's changes have been submitted. Returns
    /// how many devices had entries.
    pub fn offload(&mut self, now: Now, mut offloaded: impl FnMut(OwnerId, Summary)) -> u64 {
        self.messages.offload(now, &self.registry, &mut offloaded)
    }

    /// Offloads every eligible device, in preparation for a clean shutdown.
    pub fn offload_all(&mut self, now: Now, mut offloaded: impl FnMut(OwnerId, Summary)) {
        self.messages.offload_all(now, &self.registry, &mut offloaded);
    }

    /// Returns whether a load of the entries with this owner id is outstanding.
    pub fn is_loading(&self, owner: OwnerId) -> bool {
        DeviceNumber::of_owner(owner).is_some_and(|number| self.messages.offloaded().is_loading(number))
    }

    /// Returns the next eviction or load. The caller must perform them in order.
    pub fn poll_offload_request(&mut self) -> Option<OffloadRequest> {
        self.messages.poll_offload_request(&self.registry)
    }

    /// Reports that the caller has stored the evicted entries. Returns whether they were dropped from memory.
    ///
    /// Entries that changed in the meantime stay in memory. The stored part is then stale, and the next
    /// [`OffloadRequest::Evict`] replaces it.
    pub fn evicted(&mut self, number: u32) -> bool {
        self.messages.evicted(&self.registry, DeviceNumber(number))
    }

    /// Reports that the caller could not store the evicted entries. They stay in memory, and eviction pauses
    /// for a while.
    pub fn eviction_failed(&mut self, number: u32) {
        self.messages.eviction_failed(DeviceNumber(number));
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
        self.messages.loaded(&self.registry, DeviceNumber(number), entries, batch)?;
        for (conn, request, hello) in self.sessions.take_waiting_hellos(DeviceNumber(number)) {
            self.hello(conn, request, &hello, batch, out);
        }
        Ok(())
    }

    /// Reports that the requested entries cannot be read. Waiting logins are asked to retry later. The
    /// messages stay offloaded, and are requested again when next needed.
    pub fn load_failed(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
        self.messages.load_failed(DeviceNumber(number));
        for (conn, request, _) in self.sessions.take_waiting_hellos(DeviceNumber(number)) {
            refuse_temporarily(conn, request, "the messages for the device cannot be read now", out);
        }
    }

    /// Returns whether all of a device's entries are in memory, and requests a load if they are not.
    pub fn ensure_loaded(&mut self, device: &DeviceName) -> Result<bool, OnboardError> {
        Ok(self.load(self.registry.known(device)?.number))
    }

    /// Like [`Area::ensure_loaded`], for an unknown device whose messages are parked. Returns `None` if there is no
    /// park record with this name.
    pub fn ensure_parked_loaded(&mut self, device: &DeviceName) -> Option<bool> {
        Some(self.load(self.parked_number(device).ok()?))
    }

    /// Returns the approximate size of the index entries in memory, in bytes.
    pub fn index_bytes(&self) -> u64 {
        self.messages.index_bytes()
    }

    /// Returns the size of the index entries above which idle devices are offloaded.
    pub fn index_bytes_max(&self) -> u64 {
        self.settings.index_bytes_max
    }

    /// Returns the number of devices with offloaded entries.
    pub fn evicted_devices(&self) -> usize {
        self.messages.offloaded().len()
    }

    /// Requests a load, and returns whether none is needed.
    pub(super) fn load(&mut self, number: DeviceNumber) -> bool {
        self.messages.request_load(number);
        !self.messages.offloaded().contains(number)
    }
}
