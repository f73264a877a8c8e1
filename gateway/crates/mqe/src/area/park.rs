//! The park area, which holds messages for unknown devices until they are enrolled.
//!
//! An unknown device gets a placeholder record with a flag, and its messages are stored in that record's
//! queue. Enrolment clears the flag, which leaves the messages in place and in order. Until then the record
//! is not visible as a device. A message that exceeds the time limit, measured from when it was parked,
//! becomes a dead letter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::area::outcome::Outcome;
use mq_wire::Reason;
use store::{Batch, Commit, Id, UnitId};

use super::counters::Counters;
use super::device::Flags;
use super::intake::Recipient;
use super::{Area, EnqueueError, EnqueueOutcome, OnboardError, keys};
use crate::{DeviceMessage, DeviceName, Now};

/// The maximum number of messages removed in one step.
const STEP_MAX: usize = 1_000;
/// The interval between checks for messages that have been parked for too long.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The size and time limits of the park area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParkLimits {
    /// The maximum number of parked messages.
    pub messages_max: u32,
    /// The maximum total size of the parked messages, in bytes.
    pub bytes_max: u64,
    /// The time after which a parked message becomes a dead letter.
    pub time_max: Duration,
}

impl Default for ParkLimits {
    /// Returns the defaults of the `[park]` section.
    fn default() -> Self {
        Self { messages_max: 10_000, bytes_max: 256 << 20, time_max: Duration::from_secs(24 * 60 * 60) }
    }
}

/// A summary of the messages parked for one device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParkedView {
    /// The name of the unknown device.
    pub device: DeviceName,
    /// The number of parked messages.
    pub messages: usize,
    /// The total size of the parked messages.
    pub bytes: u64,
    /// The wall-clock time at which the oldest message was parked, in milliseconds.
    pub oldest_ms: u64,
}

/// The index of the parked messages.
#[derive(Debug)]
pub(super) struct ParkIndex {
    /// The time at which each message was parked, by device number and id.
    devices: BTreeMap<u32, BTreeMap<Id, u64>>,
    /// The parked messages, in the order in which they time out.
    order: BTreeSet<(u64, u32, Id)>,
    /// The cached number and size of the parked messages, or `None` if any message was removed since they
    /// were computed.
    totals: Option<(u64, u64)>,
    next_check: Instant,
}

impl ParkIndex {
    pub(super) fn new(now: Now) -> Self {
        Self { devices: BTreeMap::new(), order: BTreeSet::new(), totals: None, next_check: now.instant }
    }

    pub(super) fn add(&mut self, number: u32, id: Id, since_ms: u64) {
        self.devices.entry(number).or_default().insert(id, since_ms);
        self.order.insert((since_ms, number, id));
    }

    /// Removes a message from the index, and returns whether it was parked.
    pub(super) fn remove(&mut self, number: u32, id: Id) -> bool {
        self.totals = None;
        let Some(messages) = self.devices.get_mut(&number) else { return false };
        let since_ms = messages.remove(&id);
        if let Some(since_ms) = since_ms {
            self.order.remove(&(since_ms, number, id));
        }
        if messages.is_empty() {
            self.devices.remove(&number);
        }
        since_ms.is_some()
    }

    /// Removes all of a device's messages from the index and deletes their keys. Returns their number.
    fn remove_device(&mut self, number: u32, commit: &mut Commit) -> usize {
        self.totals = None;
        let messages = self.devices.remove(&number).unwrap_or_default();
        for (id, since_ms) in &messages {
            self.order.remove(&(*since_ms, number, *id));
            commit.remove(keys::parked(number, *id));
        }
        messages.len()
    }

    /// Invalidates the cached totals after uncommitted messages were rolled back.
    pub(super) fn invalidate_totals(&mut self) {
        self.totals = None;
    }

    pub(super) fn next_check(&self) -> Instant {
        self.next_check
    }
}

impl Area {
    /// Parks a message for an unknown device as part of `unit`. If the device is known, the message is
    /// accepted for it instead.
    pub fn park(
        &mut self,
        now: Now,
        device: &DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        let number = match self.devices.number(device) {
            Some(number) if !self.is_parked(number) => return self.accept(now, device, message, unit, batch),
            Some(number) => Some(number),
            None => None,
        };
        let envelope = self.check_message(device, message)?;
        let ParkLimits { messages_max, bytes_max, .. } = self.settings.park;
        let bytes = (envelope.len() + message.payload.len()) as u64;
        let (messages, parked_bytes) = self.parked.totals.unwrap_or_else(|| self.parked_totals());
        debug_assert_eq!((messages, parked_bytes), self.parked_totals());
        self.parked.totals = Some((messages, parked_bytes));
        if messages >= u64::from(messages_max) || parked_bytes + bytes > bytes_max {
            return Err(EnqueueError::ParkFull { messages, bytes: parked_bytes });
        }
        let number = number.unwrap_or_else(|| self.create_parked(*device, batch));
        let accepted = self.write_ahead(now, Recipient { number, device }, message, envelope, unit, batch)?;
        if let (EnqueueOutcome::Stored(_), Some((messages, parked_bytes))) =
            (&accepted, &mut self.parked.totals)
        {
            (*messages, *parked_bytes) = (*messages + 1, *parked_bytes + bytes);
        }
        Ok(accepted)
    }

    /// Returns the number and total size of the parked messages, including uncommitted ones.
    pub fn parked_totals(&self) -> (u64, u64) {
        let devices = self.placeholder_numbers.iter().filter_map(|number| self.devices.get(*number));
        devices.fold((0, 0), |(messages, bytes), device| {
            (messages + device.message_count() as u64, bytes + device.bytes)
        })
    }

    /// Returns the combined counters of unknown and removed devices. When an unknown device is enrolled, its
    /// counts move to its own counters.
    pub fn unknown_counters(&self) -> Counters {
        let mut all = self.orphan_counters.counts.clone();
        for record in self.groups.records.iter().filter_map(|number| self.devices.get(*number)) {
            all.add_all(&record.counts);
        }
        let devices = self.placeholder_numbers.iter().filter_map(|number| self.devices.get(*number));
        let waiting: usize = devices
            .map(|device| {
                all.add_all(&device.counts);
                device.queue.len()
            })
            .sum();
        all.get().with_accepted(waiting as u64)
    }

    /// Returns a summary for each device with parked messages, in order of device number.
    pub fn parked(&self) -> impl Iterator<Item = ParkedView> {
        self.placeholder_numbers.iter().filter_map(|number| {
            let device = self.devices.get(*number)?;
            let oldest_ms = self.parked.devices.get(number).and_then(|messages| messages.values().min());
            Some(ParkedView {
                device: device.name,
                messages: device.queue.len(),
                bytes: device.bytes,
                oldest_ms: oldest_ms.copied()?,
            })
        })
    }

    /// Adds a device at an operator's request, and releases its parked messages for delivery. Returns their
    /// number.
    pub fn park_release(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<u64, OnboardError> {
        let unknown = OnboardError::Unknown { device: *device };
        let number = self.devices.number(device).filter(|number| self.is_parked(*number));
        let messages =
            number.and_then(|number| self.devices.get(number)).map_or(0, |found| found.queue.len() as u64);
        // The record of a purged name remains until the next sweep, so treat an empty one as unknown.
        let number = number.filter(|_| messages > 0).ok_or(unknown)?;
        self.unpark(number, true, batch);
        Ok(messages)
    }

    /// Purges a bounded number of a device's parked messages, and returns how many. Call it repeatedly to
    /// purge them all.
    pub fn park_purge(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<u64, OnboardError> {
        self.drain_parked(device, None, batch)
    }

    /// Like [`Area::park_purge`], but each message is put again to its original destination. This is for
    /// messages parked under a name that no device can have.
    pub fn park_redrive(
        &mut self,
        now: Now,
        device: &DeviceName,
        batch: &mut Batch,
    ) -> Result<u64, OnboardError> {
        self.drain_parked(device, Some(now.instant), batch)
    }

    fn drain_parked(
        &mut self,
        device: &DeviceName,
        redrive_at: Option<Instant>,
        batch: &mut Batch,
    ) -> Result<u64, OnboardError> {
        let unknown = OnboardError::Unknown { device: *device };
        let number = self.devices.number(device).filter(|number| self.is_parked(*number)).ok_or(unknown)?;
        let Some(found) = self.devices.get_mut(number) else { return Ok(0) };
        let before = found.queue.bytes();
        let entries = Vec::from_iter(std::iter::from_fn(|| found.queue.pop_first()).take(STEP_MAX));
        self.index.on_dequeue(found, before);
        let outcome = if redrive_at.is_some() { Outcome::PutAgain } else { Outcome::Purged };
        let mut commit = Commit::default();
        for entry in &entries {
            self.finish(number, entry, outcome, &mut commit);
        }
        let Some(device) = self.devices.get_mut(number) else { return Ok(0) };
        device.commit(commit, batch, &mut self.last_change);
        Ok(entries.len() as u64)
    }

    /// Returns whether the record is only a placeholder for parked messages.
    pub(super) fn is_parked(&self, number: u32) -> bool {
        self.placeholder_numbers.contains(&number)
    }

    /// Turns a placeholder record into a known device.
    pub(super) fn unpark(&mut self, number: u32, listed: bool, batch: &mut Batch) {
        let mut commit = Commit::default();
        self.parked.remove_device(number, &mut commit);
        self.placeholder_numbers.remove(&number);
        self.presence_changes.push(number, None);
        self.orphan_counters.transfer_count += 1;
        if !listed {
            self.auto_enrolled_count += 1;
        }
        let Some(device) = self.devices.get_mut(number) else { return };
        device.flags.set(Flags::PARKED, false);
        device.flags.set(Flags::LISTED, listed);
        device.save_record(&mut commit);
        device.commit(commit, batch, &mut self.last_change);
    }

    /// Removes an expired message from the park index, if it was parked.
    pub(super) fn remove_from_park(&mut self, number: u32, id: Id, commit: &mut Commit) {
        if self.placeholder_numbers.contains(&number) {
            commit.remove(keys::parked(number, id));
            self.parked.remove(number, id);
        }
    }

    /// Dead-letters the messages that have been parked for too long, and deletes empty placeholder records.
    pub(super) fn expire_parked(&mut self, now: Now, batch: &mut Batch) {
        if self.placeholder_numbers.is_empty() || self.parked.next_check > now.instant {
            return;
        }
        self.parked.next_check = now.instant + CHECK_INTERVAL;
        let time_ms = u64::try_from(self.settings.park.time_max.as_millis()).unwrap_or(u64::MAX);
        let mut removed = 0;
        while let Some((since_ms, number, id)) = self.parked.order.first().copied()
            && since_ms.saturating_add(time_ms) <= now.wall_ms
        {
            if removed == STEP_MAX {
                self.parked.next_check = now.instant;
                return;
            }
            removed += 1;
            self.parked.remove(number, id);
            let Some(device) = self.devices.get_mut(number) else { continue };
            let before = device.queue.bytes();
            let Some(entry) = device.queue.remove(id) else { continue };
            self.index.on_dequeue(device, before);
            let mut commit = Commit::default();
            self.finish(number, &entry, Outcome::DeadLettered(Reason::UNKNOWN_REMOTE_Q_MGR), &mut commit);
            let Some(device) = self.devices.get_mut(number) else { return };
            device.commit(commit, batch, &mut self.last_change);
        }
        let placeholders: Vec<u32> = self.placeholder_numbers.iter().copied().collect();
        for number in placeholders {
            let Some(device) = self.devices.get(number) else { continue };
            if device.message_count() > 0 || self.offloaded.contains(number) {
                continue;
            }
            let mut commit = Commit::default();
            self.orphan_counters.add(&device.counts, &mut commit);
            commit.remove(keys::device(&device.name));
            commit.remove(keys::counters(number));
            commit.set(keys::NEXT_NUMBER, self.next_number.to_be_bytes().to_vec());
            self.parked.remove_device(number, &mut commit);
            self.placeholder_numbers.remove(&number);
            self.limit_state.last_notice.remove(&number);
            self.devices.remove(number);
            self.commit(commit, batch);
        }
    }
}
