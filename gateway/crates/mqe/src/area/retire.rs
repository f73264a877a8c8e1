//! Removes a device that still has messages. The removal and its mode are stored in the device's record. The
//! work then proceeds in bounded steps, and resumes after a restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::area::outcome::Outcome;
use store::{Batch, Commit};

use super::device::Device;
use super::{Access, AccessState, Area, AreaEffect, OnboardError, Role};
use crate::{DeviceName, Now};

/// The maximum combined number of messages removed and devices examined in one step.
const STEP_MAX: usize = 1_000;
/// The interval between checks of removals that wait for the device, an open unit or offloaded entries.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The handling of a device's messages when it is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalMode {
    /// Refuse the removal if the device has messages.
    Refuse,
    /// Wait until the device has fetched its messages.
    Drain,
    /// Move the messages to the dead-letter queue.
    Return,
    /// Discard the messages.
    Purge,
}

/// Devices that are being removed.
#[derive(Debug)]
pub(super) struct PendingRemovals {
    numbers: BTreeSet<u32>,
    cursor: u32,
    next: Instant,
}

impl PendingRemovals {
    pub(super) fn new(now: Instant) -> Self {
        Self { numbers: BTreeSet::new(), cursor: 0, next: now }
    }

    pub(super) fn set(&mut self, number: u32, retiring: bool) {
        if retiring {
            self.numbers.insert(number);
        } else {
            self.numbers.remove(&number);
        }
    }

    pub(super) fn next_check(&self) -> Option<Instant> {
        (!self.numbers.is_empty()).then_some(self.next)
    }
}

impl Area {
    /// Starts the removal of a device, and returns whether it is already complete. In-doubt messages are
    /// returned or purged only with `force`, because the device may have them.
    pub fn retire(
        &mut self,
        now: Now,
        device: &DeviceName,
        mode: RemovalMode,
        force: bool,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<bool, OnboardError> {
        let Some(access) = self.may_retire(device, mode, force)? else {
            return self.remove_device(device, batch, out).map(|()| true);
        };
        let number = self.deletable_device_number(device)?;
        if self.moves.role(number) == Role::Away {
            // The messages that were not forwarded to the other gateway are removed here.
            let state = self.devices.get(number).map(Device::access_state).unwrap_or_default();
            self.store_access_state(number, AccessState { access, ..state }, None, batch);
        } else {
            self.set_access(device, access, batch, out)?;
        }
        self.removal_step(number, STEP_MAX, now, batch, out);
        Ok(self.devices.get(number).is_none())
    }

    /// Checks [`Area::retire`] without changing anything. Returns the access state that the device would get,
    /// or `None` if it would be removed immediately.
    pub fn may_retire(
        &self,
        device: &DeviceName,
        mode: RemovalMode,
        force: bool,
    ) -> Result<Option<Access>, OnboardError> {
        let (number, device) = (self.deletable_device_number(device)?, *device);
        let found = self.devices.get(number).ok_or(OnboardError::Unknown { device })?;
        let (state, in_doubt) = (found.access_state(), found.in_doubt_count());
        let messages = found.message_count() + found.purging_count() + self.offloaded.count(number);
        match (mode, self.moves.view(number).filter(|view| view.role == Role::Away)) {
            // Withdrawn messages are still in the store, and must be deleted first.
            _ if messages == 0 && self.offloaded.contains(number) => Ok(Some(Access::Purging)),
            _ if messages == 0 => Ok(None),
            (RemovalMode::Refuse, _) => Err(OnboardError::HasMessages { device, messages }),
            (RemovalMode::Drain, Some(away)) => Err(OnboardError::Moved { device, peer: away.peer }),
            (RemovalMode::Drain, None) if state.paused || !state.access.may_connect() => {
                Err(OnboardError::CannotDrain { device })
            }
            (RemovalMode::Drain, None) => Ok(Some(Access::Draining)),
            _ if in_doubt > 0 && !force => Err(OnboardError::InDoubt { device, messages: in_doubt }),
            (RemovalMode::Return, _) => Ok(Some(Access::Returning)),
            (RemovalMode::Purge, _) => Ok(Some(Access::Purging)),
        }
    }

    /// Performs the next step of the removals in progress.
    pub(super) fn continue_removals(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        if self.pending_removals.next_check().is_none_or(|at| at > now.instant) {
            return;
        }
        let mut left = STEP_MAX;
        while let Some(number) =
            self.pending_removals.numbers.range(self.pending_removals.cursor..).next().copied()
        {
            left = left.saturating_sub(1 + self.removal_step(number, left, now, batch, out));
            if left == 0 {
                return;
            }
            self.pending_removals.cursor = number + 1;
        }
        (self.pending_removals.cursor, self.pending_removals.next) = (0, now.instant + CHECK_INTERVAL);
    }

    /// Removes up to `max` messages, and the device itself if none remain. Returns the number of messages
    /// removed.
    fn removal_step(
        &mut self,
        number: u32,
        max: usize,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> usize {
        let Some(device) = self.devices.get_mut(number) else { return 0 };
        let (name, access, mut removed) = (device.name, device.access, 0);
        if access != Access::Draining {
            if self.offloaded.contains(number) {
                // Load the offloaded messages first, because they are the oldest and dead letters must keep
                // their order.
                self.offloaded.request_load(number);
                return 0;
            }
            let returns = access == Access::Returning;
            let in_doubt_ids: Vec<_> =
                device.active.iter().flat_map(|active| active.in_doubt.keys().copied()).take(max).collect();
            removed = self.force_remove(number, &in_doubt_ids, returns, now, batch);
            let Some(device) = self.devices.get_mut(number) else { return removed };
            let (before, mut commit) = (device.queue.bytes(), Commit::default());
            let entries = Vec::from_iter(std::iter::from_fn(|| device.queue.pop_first()).take(max - removed));
            self.index.on_dequeue(device, before);
            removed += entries.len();
            let outcome = if returns { Outcome::Returned } else { Outcome::Purged };
            for entry in &entries {
                self.finish(number, entry, outcome, &mut commit);
            }
            let Some(device) = self.devices.get_mut(number) else { return removed };
            device.commit(commit, batch, &mut self.last_change);
        } else if self.offloaded.count(number) == 0 {
            // Any offloaded messages were withdrawn, and loading deletes them.
            self.offloaded.request_load(number);
        }
        // Removing the device fails while it has messages. The next check tries again.
        let _ = self.remove_device(&name, batch, out);
        removed
    }
}
