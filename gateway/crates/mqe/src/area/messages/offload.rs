//! Offloads the queues of offline devices to the store's index (store.md#the-queue-index).
//!
//! The store already has every entry, so offloading only drops them from memory and gives the store a
//! [`Summary`]. The `evict` module keeps the counts, and loads the entries again.

use std::time::{Duration, Instant};

use store::{OwnerId, Summary};

use super::Messages;
use super::totals::Usage;
use crate::Now;
use crate::area::common::{DeviceNumber, RecoverError, Table};
use crate::area::registry::{Recipient, Registry};

/// The interval between offloading passes. A device is examined in the second pass after it got a message,
/// and is skipped once more if it was connected in the meantime.
const ROUND: Duration = Duration::from_secs(1);
/// The interval between offloading passes while the entries in memory exceed their budget.
const SHORT_ROUND: Duration = Duration::from_millis(20);
/// The maximum number of devices examined in one step.
const STEP_MAX: usize = 1_000;

/// The devices that may have entries in memory, grouped by age.
#[derive(Debug, Default)]
pub(super) struct Residents {
    /// The approximate memory use of all queues.
    pub(super) index_bytes: u64,
    states: Table<Residency>,
    /// The time of the next offloading pass, or `None` until offloading is started.
    next_pass_at: Option<Instant>,
    /// The devices whose entries were added to memory since the last pass.
    newer: Vec<DeviceNumber>,
    older: Vec<DeviceNumber>,
    due: Vec<DeviceNumber>,
}

#[derive(Debug, Default)]
struct Residency {
    is_listed: bool,
    /// Whether the device was connected, or its entries were loaded, since the last pass.
    is_recent: bool,
}

impl Residents {
    pub(super) fn is_offloading(&self) -> bool {
        self.next_pass_at.is_some()
    }

    /// Records that a device has, or is about to have, entries in memory.
    pub(super) fn add(&mut self, number: DeviceNumber) {
        if !std::mem::replace(&mut self.states[number].is_listed, true) {
            self.newer.push(number);
        }
    }

    pub(super) fn mark_recent(&mut self, number: DeviceNumber) {
        self.states[number].is_recent = true;
    }

    pub(super) fn take_recent(&mut self, number: DeviceNumber) -> bool {
        std::mem::take(&mut self.states[number].is_recent)
    }
}

impl Messages {
    pub(crate) fn index_bytes(&self) -> u64 {
        self.residents.index_bytes
    }

    /// Enables offloading, and counts the messages that the store omitted during recovery.
    pub(crate) fn start_offloading(
        &mut self,
        registry: &Registry,
        summaries: Vec<(OwnerId, Summary)>,
    ) -> Result<(), RecoverError> {
        self.residents.next_pass_at = Some(self.now.instant + ROUND);
        for (owner, summary) in summaries {
            let Some(number) = DeviceNumber::of_owner(owner) else { continue };
            let device =
                registry.get(number).ok_or(RecoverError::Orphan { id: summary.first, number: number.0 })?;
            self.add_usage(device, Usage { devices: 0, messages: summary.messages, bytes: summary.bytes }, 0);
            self.expiry.on_enqueue(number, &mut self.mailboxes[number], summary.next_expiry_ms);
            self.offloaded.recover(number, &summary);
        }
        self.hide_uncollected(registry);
        self.expiry.delay_first_sweep(self.now.instant + self.settings.sweep_every);
        Ok(())
    }

    pub(crate) fn next_offload(&self) -> Option<Instant> {
        let Residents { next_pass_at, newer, older, due, .. } = &self.residents;
        let next_pass_at = (*next_pass_at)?;
        if !due.is_empty() {
            Some(self.now.instant)
        } else if older.is_empty() && newer.is_empty() {
            None
        } else if self.is_over_budget() {
            Some(next_pass_at - ROUND + SHORT_ROUND)
        } else {
            Some(next_pass_at)
        }
    }

    /// Runs one step of offloading if it is due, and returns how many devices had entries.
    pub(crate) fn offload(
        &mut self,
        now: Now,
        registry: &Registry,
        offloaded: &mut dyn FnMut(OwnerId, Summary),
    ) -> u64 {
        let is_urgent = self.is_over_budget();
        if self.next_offload().is_none_or(|at| at > now.instant) {
            return 0;
        }
        let Residents { next_pass_at, newer, older, due, .. } = &mut self.residents;
        if due.is_empty() {
            *due = std::mem::replace(older, std::mem::take(newer));
            *next_pass_at = Some(now.instant + ROUND);
        }
        let step = due.split_off(due.len().saturating_sub(STEP_MAX));
        let devices = step.into_iter().filter_map(|number| registry.get(number));
        devices.map(|device| self.offload_device(device, now, is_urgent, offloaded)).sum()
    }

    pub(crate) fn offload_all(
        &mut self,
        now: Now,
        registry: &Registry,
        offloaded: &mut dyn FnMut(OwnerId, Summary),
    ) {
        let Residents { next_pass_at: Some(_), newer, older, due, .. } = &mut self.residents else { return };
        for device in [due, older, newer]
            .map(std::mem::take)
            .concat()
            .into_iter()
            .filter_map(|number| registry.get(number))
        {
            self.offload_device(device, now, true, offloaded);
        }
    }

    pub(super) fn is_over_budget(&self) -> bool {
        self.residents.index_bytes > self.settings.index_bytes_max
    }

    fn offload_device(
        &mut self,
        device: &Recipient,
        now: Now,
        is_urgent: bool,
        offloaded: &mut dyn FnMut(OwnerId, Summary),
    ) -> u64 {
        let number = device.number;
        let holds_nothing = self.usage(number).messages == 0 && !self.offloaded.contains(number);
        // Keep expired messages in memory, because the sweep would only load them again.
        let queue = &self.mailboxes[number].queue;
        let has_expired =
            || self.expiry.paused_until.is_none() && queue.expired(now.wall_ms).next().is_some();
        let is_eligible =
            self.can_offload(device) && (is_urgent || !(has_expired() || self.residents.take_recent(number)));
        if !(holds_nothing || is_eligible) || self.reports.has_any_for(&device.name) {
            self.residents.newer.push(number);
            return 0;
        }
        self.residents.states[number].is_listed = false;
        let had_entries = self.drop_entries(number);
        offloaded(number.owner(), self.offloaded.summary(number));
        had_entries.into()
    }
}
