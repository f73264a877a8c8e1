//! Frees the state of an idle device, leaving only its record, counters and put histories.
//!
//! The delivery mark determines which messages may be in doubt after a restart
//! (exactly-once.md#gateway-to-device). It is obsolete once the device is disconnected and has nothing in
//! doubt, because the device has then settled or released every message that was sent. To keep idle devices
//! small, the mark is removed at that point, and not at the next RESUME, which may never arrive.

use store::{Batch, Commit};

use super::device::Device;
use super::{Area, keys};

/// The maximum number of delivery marks removed in one step.
const STEP_MAX: usize = 1_000;

impl Area {
    /// Returns whether there is background work that can run immediately.
    pub(super) fn has_background_work(&self) -> bool {
        !self.obsolete_delivery_marks.is_empty()
            || !self.hosted_sessions.unsaved.is_empty()
            || !self.purging_devices.is_empty()
            || !self.limit_state.over_limit.is_empty()
            || self.next_fan_out().is_some()
    }

    /// Frees a device's active state if it is idle, and schedules the removal of an obsolete delivery mark.
    pub(super) fn shrink_if_idle(&mut self, number: u32) {
        if self.devices.get_mut(number).is_some_and(Device::shrink_if_idle) {
            self.obsolete_delivery_marks.insert(number);
        }
    }

    /// Adds a commit that is not specific to one device to the batch.
    pub(super) fn commit(&mut self, commit: Commit, batch: &mut Batch) {
        if !commit.is_empty() {
            self.last_change = batch.position();
            batch.commit(commit);
        }
    }

    /// Removes obsolete delivery marks.
    pub(super) fn remove_obsolete_delivery_marks(&mut self, batch: &mut Batch) {
        let mut commit = Commit::default();
        while let Some(number) = self.obsolete_delivery_marks.pop_first() {
            // The device may have reconnected in the meantime.
            if let Some(device) =
                self.devices.get_mut(number).filter(|device| device.has_obsolete_delivery_mark())
            {
                device.active().delivery_mark = Default::default();
                device.shrink_if_idle();
                commit.remove(keys::delivery_mark(number));
                if commit.changes.len() >= STEP_MAX {
                    break;
                }
            }
        }
        self.commit(commit, batch);
    }
}
