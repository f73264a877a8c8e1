//! Bookkeeping across the queues of all devices: their memory use, and the schedule of the expiry sweep.
//!
//! The schedule has one entry for each device with a message that can expire, keyed by the earliest second in
//! which one may expire. Other devices have no entry.

use std::collections::BTreeSet;

use super::device::{Device, Flags};
use super::queue::SubQueue;

/// The due time of a device that has no expiring messages.
pub(super) const NEVER: u32 = u32::MAX;

/// The due time for expiries beyond the range of a `u32` in seconds (the year 2106). It is never reached.
const FAR_FUTURE: u32 = NEVER - 1;

#[derive(Debug, Default)]
pub(super) struct Index {
    /// Pairs of a time in seconds since the Unix epoch and a device number. An entry may be too early if its
    /// message has already been removed.
    due: BTreeSet<(u32, u32)>,
    /// The approximate memory use of all queues.
    bytes: u64,
    /// The devices whose entries were added to memory since the last offloading pass.
    pub(super) resident_devices: Vec<u32>,
}

/// Returns the first whole second at which a message has expired.
fn due_second(expiry_ms: u64) -> u32 {
    u32::try_from(expiry_ms.div_ceil(1_000)).unwrap_or(FAR_FUTURE).min(FAR_FUTURE)
}

impl Index {
    /// Returns the wall-clock time at which the first device is due, in milliseconds.
    pub(super) fn first_due_ms(&self) -> Option<u64> {
        self.due.first().map(|(second, _)| u64::from(*second) * 1_000)
    }

    /// Returns the first device in the schedule, if it is due.
    pub(super) fn first_due(&self, wall_ms: u64) -> Option<u32> {
        let (second, number) = self.due.first()?;
        (*second < FAR_FUTURE && u64::from(*second) * 1_000 <= wall_ms).then_some(*number)
    }

    /// Returns the approximate memory use of all queues.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records that the device has, or is about to have, entries in memory.
    pub(super) fn mark_resident(&mut self, device: &mut Device) {
        if !device.flags.set(Flags::RESIDENT, true) {
            self.resident_devices.push(device.number);
        }
    }

    /// Updates the memory use after a change to a queue that previously used `before` bytes.
    pub(super) fn on_resize(&mut self, before: u64, queue: &SubQueue) {
        self.bytes = self.bytes.saturating_sub(before) + queue.bytes();
    }

    /// Updates the schedule for a newly queued message. An `expiry_ms` of 0 means that it never expires.
    pub(super) fn on_enqueue(&mut self, device: &mut Device, expiry_ms: u64) {
        if expiry_ms != 0 && due_second(expiry_ms) < device.sweep_due_s {
            self.set(device, due_second(expiry_ms));
        }
    }

    /// Updates the memory use and schedule after messages were removed from a queue that previously used
    /// `before` bytes.
    pub(super) fn on_dequeue(&mut self, device: &mut Device, before: u64) {
        self.on_resize(before, &device.queue);
        if device.sweep_due_s != NEVER && device.queue.expiring_count() == 0 {
            self.set(device, NEVER);
        }
    }

    /// Reschedules a device after a scan. `next_ms` is the earliest expiry among its remaining messages.
    pub(super) fn reschedule(&mut self, device: &mut Device, next_ms: Option<u64>) {
        self.set(device, next_ms.map_or(NEVER, due_second));
    }

    fn set(&mut self, device: &mut Device, second: u32) {
        if device.sweep_due_s != NEVER {
            self.due.remove(&(device.sweep_due_s, device.number));
        }
        device.sweep_due_s = second;
        if second != NEVER {
            self.due.insert((second, device.number));
        }
    }
}
