//! Offloads the queues of offline devices to the store's index (store.md#the-queue-index).
//!
//! The store already has every entry, so offloading only drops them from memory and gives the store a
//! [`Summary`]. The `evict` module keeps the counts, and loads the entries again.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use store::{OwnerId, Recovered, Summary};

use super::device::{Flags, owner, owner_device_number};
use super::{Area, RecoverError, keys, moving};
use crate::{DeviceName, Now};

/// The interval between offloading passes. A device is examined in the second pass after it got a message,
/// and is skipped once more if it was connected in the meantime.
const ROUND: Duration = Duration::from_secs(1);
/// The interval between offloading passes while the entries in memory exceed their budget.
const SHORT_ROUND: Duration = Duration::from_millis(20);
/// The maximum number of devices examined in one step.
const STEP_MAX: usize = 1_000;

/// The range of owner ids that belong to devices.
pub const OWNERS: RangeInclusive<u64> = 1 << 63..=(1 << 63) + u32::MAX as u64;

/// The devices that may have entries in memory, grouped by age. The most recent group is in
/// [`super::index::Index`].
#[derive(Debug)]
pub(super) struct OffloadSchedule {
    next_pass_at: Instant,
    older_candidates: Vec<u32>,
    due: Vec<u32>,
}

/// Returns the owner ids whose messages must be passed to [`Area::new`] even if the store has a summary of
/// them. These are the devices with messages in doubt, a purge, a move or a pending report, and those that
/// are never offloaded.
pub fn unsettled_owners(recovered: &Recovered) -> BTreeSet<OwnerId> {
    let (mut numbers, mut reporting) = (BTreeSet::new(), BTreeSet::new());
    for (key, value) in &recovered.keyed {
        let number = || keys::parse_numbered(key).map(|(number, _)| number);
        match key.get(..2) {
            Some(keys::MARK | keys::PURGE | keys::TOMBSTONE) => numbers.extend(number()),
            Some(keys::MOVE_STATE) if moving::is_locked_by_move(value) => numbers.extend(number()),
            Some(keys::PENDING_REPORT) => reporting.extend(value.get(5..)),
            _ => {}
        }
    }
    let devices =
        recovered.keyed.iter().filter_map(|(key, value)| Some((key.strip_prefix(keys::DEVICE)?, value)));
    let devices = devices.filter_map(|(name, value)| {
        let device = keys::decode_device(DeviceName::from_stored(name)?, value).ok()?;
        (reporting.contains(name) || !super::evict::can_offload(&device)).then_some(device.number)
    });
    numbers.into_iter().chain(devices).map(owner).collect()
}

impl Area {
    /// Enables offloading. Call it right after [`Area::new`].
    ///
    /// `summaries` describe the messages that the store omitted during recovery, and must not include any of
    /// [`unsettled_owners`]. These messages are kept even with [`super::NonPersistent::Lost`].
    ///
    /// From then on the area emits only [`super::OffloadRequest::Load`], and the caller must call
    /// [`Area::offload`].
    pub fn start_offloading(&mut self, summaries: Vec<(OwnerId, Summary)>) -> Result<(), RecoverError> {
        self.offload = Some(OffloadSchedule {
            next_pass_at: self.now + ROUND,
            older_candidates: Vec::new(),
            due: Vec::new(),
        });
        for (owner, summary) in summaries {
            let Some(number) = owner_device_number(owner) else { continue };
            let device =
                self.devices.get_mut(number).ok_or(RecoverError::Orphan { id: summary.first, number })?;
            device.bytes += summary.bytes;
            self.bytes += summary.bytes;
            self.index.on_enqueue(device, summary.next_expiry_ms);
            let name = device.name;
            self.devices.totals.add_offloaded(&name, summary.messages as usize);
            self.offloaded.recover(number, &summary);
        }
        self.hide_uncollected();
        Ok(())
    }

    /// Returns when [`Area::offload`] should be called next.
    pub fn next_offload(&self) -> Option<Instant> {
        let offload = self.offload.as_ref()?;
        match (
            offload.due.is_empty(),
            offload.older_candidates.is_empty() && self.index.resident_devices.is_empty(),
        ) {
            (false, _) => Some(self.now),
            (true, true) => None,
            (true, false) if self.is_over_budget() => Some(offload.next_pass_at - ROUND + SHORT_ROUND),
            (true, false) => Some(offload.next_pass_at),
        }
    }

    /// Drops the entries of devices that have been offline for a few seconds, or of any offline device while
    /// memory exceeds its budget. Call it only when all of the area's changes have been submitted. Returns
    /// how many devices had entries.
    pub fn offload(&mut self, now: Now, mut offloaded: impl FnMut(OwnerId, Summary)) -> u64 {
        let is_urgent = self.is_over_budget();
        if self.next_offload().is_none_or(|at| at > now.instant) {
            return 0;
        }
        let Some(OffloadSchedule { next_pass_at, older_candidates, due }) = &mut self.offload else {
            return 0;
        };
        if due.is_empty() {
            *due = std::mem::replace(older_candidates, std::mem::take(&mut self.index.resident_devices));
            *next_pass_at = now.instant + ROUND;
        }
        let step = due.split_off(due.len().saturating_sub(STEP_MAX));
        step.into_iter().map(|number| self.offload_device(number, now, is_urgent, &mut offloaded)).sum()
    }

    /// Offloads every eligible device, in preparation for a clean shutdown.
    pub fn offload_all(&mut self, now: Now, mut offloaded: impl FnMut(OwnerId, Summary)) {
        let Some(OffloadSchedule { older_candidates, due, .. }) = &mut self.offload else { return };
        for number in [due, older_candidates, &mut self.index.resident_devices].map(std::mem::take).concat() {
            self.offload_device(number, now, true, &mut offloaded);
        }
    }

    /// Returns whether a load of the entries with this owner id is outstanding.
    pub fn is_loading(&self, owner: OwnerId) -> bool {
        owner_device_number(owner).is_some_and(|number| self.offloaded.is_loading(number))
    }

    pub(super) fn mark_resident(&mut self, number: u32) {
        if let Some(device) = self.devices.get_mut(number) {
            self.index.mark_resident(device);
        }
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.index.bytes() > self.settings.index_bytes_max
    }

    fn offload_device(
        &mut self,
        number: u32,
        now: Now,
        is_urgent: bool,
        offloaded: &mut impl FnMut(OwnerId, Summary),
    ) -> u64 {
        let is_sweeping = self.sweep_paused_until().is_none();
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        let holds_nothing =
            device.message_count() + device.purging_count() == 0 && !self.offloaded.contains(number);
        // Keep expired messages in memory, because the sweep would only load them again.
        let has_expired =
            || is_sweeping && device.queue.next_expiry_ms().is_some_and(|at_ms| at_ms <= now.wall_ms);
        let is_eligible = super::evict::can_offload(device)
            && !self.offloaded.is_loading(number)
            && !self.moves.pinned.contains(&number)
            && (is_urgent || !(has_expired() || device.flags.set(Flags::RECENT, false)));
        if !(holds_nothing || is_eligible) || self.pending_reports.has_any_for(&device.name) {
            self.index.resident_devices.push(number);
            return 0;
        }
        device.flags.set(Flags::RESIDENT, false);
        let had_entries = !device.queue.is_empty();
        self.drop_entries(number);
        offloaded(owner(number), self.offloaded.summary(number));
        had_entries.into()
    }
}
