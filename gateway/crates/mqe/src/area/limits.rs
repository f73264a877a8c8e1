//! Enforces the per-device, per-class and gateway-wide limits.
//!
//! Old messages are displaced when the unit with the new ones commits, not when they are offered. A batch
//! that is backed out therefore loses no messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::area::outcome::Outcome;
use store::{Batch, Commit};

use super::counters::Counter;
use super::tracking::Freed;
use super::{Area, Class, Classes, EnqueueError, NoticeKind, Policy, QueueFullPolicy, Role, Usage};
use crate::{DeviceName, Now};

/// The maximum number of messages removed in one step to free capacity.
const STEP_MAX: usize = 1_000;
/// The high and low water marks, as a percentage of a limit. They match MQ's defaults for QDEPTHHI and
/// QDEPTHLO.
const HIGH_PERCENT: u64 = 80;
const LOW_PERCENT: u64 = 20;

/// Tracks the devices that are near or over their limits.
#[derive(Debug, Default)]
pub(super) struct LimitState {
    /// The last notice issued for each device, so that each change of state produces only one.
    pub(super) last_notice: BTreeMap<u32, NoticeKind>,
    /// Devices that still have messages to displace.
    pub(super) over_limit: BTreeSet<u32>,
    /// The store's last measurement of the devices' messages, plus what they have added to it since.
    stored_bytes: Option<u64>,
}

impl Area {
    /// Returns the classes and their policies.
    pub fn classes(&self) -> &Classes {
        &self.settings.classes
    }

    /// Returns each class with the total usage of its members.
    pub fn class_usage(&self) -> impl Iterator<Item = (&Class, Usage)> {
        self.classes().named.iter().enumerate().map(|(at, class)| (class, self.devices.usage(Some(at))))
    }

    /// Reports the size of the devices' messages in the store, in which a shared body counts once. The usage for the
    /// gateway-wide limit is capped at it. Call it between batches.
    #[doc(hidden)]
    pub fn limit_stored_bytes(&mut self, bytes: u64) {
        self.limit_state.stored_bytes = Some(bytes);
    }

    /// Returns the usage for the gateway-wide limit. The store's figure alone would include completed messages
    /// that it still holds, and the sum of the lengths alone would count a shared body for each copy.
    #[doc(hidden)]
    pub fn used_bytes(&self) -> u64 {
        self.bytes.min(self.stored_bytes())
    }

    /// Adds a message of `length` bytes to the gateway's usage. Only `new_bytes` of them were not stored already.
    pub(super) fn count_message_bytes(&mut self, length: u64, new_bytes: u64) {
        self.limit_state.stored_bytes = Some(self.stored_bytes().saturating_add(new_bytes));
        self.bytes += length;
    }

    /// Returns whether the devices use so much of the gateway-wide limit that the longest message may not fit.
    pub(super) fn is_near_total_limit(&self) -> bool {
        self.used_bytes().saturating_add(self.settings.message_bytes_max.into())
            > self.settings.total_bytes_max
    }

    fn stored_bytes(&self) -> u64 {
        self.limit_state.stored_bytes.unwrap_or(self.bytes)
    }

    /// Returns the usage that the gateway-wide limits apply to.
    #[doc(hidden)]
    pub fn total_usage(&self) -> Usage {
        Usage { bytes: self.used_bytes(), ..self.devices.usage(None) }
    }

    /// Checks that a device can accept a message of `bytes` bytes, removing expired messages if the policy
    /// allows. Counts the refusal if the device is disabled, or if it or its class is full. `freed` has the
    /// messages that it replaces.
    pub(super) fn ensure_capacity(
        &mut self,
        number: u32,
        now: Now,
        bytes: u64,
        freed: &mut Freed,
        name: DeviceName,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        let Some(device) = self.devices.get(number) else { return Ok(()) };
        let (access, known) = (device.access, device.is_known());
        if !access.takes_messages() {
            self.count_refusal(Some(number), Counter::RefusedDisabled, batch);
            return Err(EnqueueError::Disabled { device: name });
        }
        let role = self.moves.role(number);
        if role.is_locked_by_move() && role != Role::Away {
            // Limits do not apply while the device is being moved (exactly-once.md#moving-a-device).
            return Ok(());
        }
        let policy = self.classes().policy(&name);
        let limit_error = |area: &Self, freed: &Freed| {
            area.device_limit_error(number, bytes, freed.device, &policy)
                .or_else(|| area.class_limit_error(number, bytes, freed.class))
        };
        let mut full = limit_error(self, freed);
        if full.is_some() && policy.when_full != QueueFullPolicy::Reject && self.may_have_expired(number, now)
        {
            self.expire_messages(number, STEP_MAX, now, batch);
            self.exclude_expired(number, freed);
            full = limit_error(self, freed);
        }
        if freed.device.messages == 0 || full.is_some() {
            self.report_queue_level(number, bytes, &policy, full.as_ref());
        }
        let displaces = known
            && !role.is_locked_by_move()
            && policy.when_full == QueueFullPolicy::DropOldest
            && bytes <= policy.bytes_max;
        if displaces {
            full = self.class_limit_error(number, bytes, freed.class);
        }
        if full.is_some() {
            self.offloaded.expedite_load(number);
        }
        match full {
            None => {}
            // The entries that are being loaded may include expired messages, which would free capacity.
            Some(_) if self.offloaded.is_loading(number) => {
                return Err(EnqueueError::NotInMemory { device: name });
            }
            Some(refusal) => {
                self.count_refusal(Some(number), Counter::RefusedFull, batch);
                return Err(refusal);
            }
        }
        Ok(())
    }

    /// Checks the gateway-wide limits for a message of `bytes` bytes, not counting the usage in `excluded`.
    pub(super) fn check_total_capacity(&self, bytes: u64, excluded: Usage) -> Result<(), EnqueueError> {
        self.check_total_capacity_sharing(bytes, 0, excluded)
    }

    /// Like [`Self::check_total_capacity`], for a message that shares `shared_bytes` with one that is stored.
    pub(super) fn check_total_capacity_sharing(
        &self,
        bytes: u64,
        shared_bytes: u64,
        excluded: Usage,
    ) -> Result<(), EnqueueError> {
        self.total_limits().check(Usage { messages: 1, bytes, ..Usage::default() })?;
        let in_full = self.bytes.saturating_sub(excluded.bytes) + bytes;
        let stored = self.stored_bytes().saturating_sub(excluded.bytes).saturating_add(bytes - shared_bytes);
        if in_full.min(stored) > self.settings.total_bytes_max {
            return Err(EnqueueError::AllFull { bytes: self.used_bytes() });
        }
        let messages = self.devices.usage(None).messages;
        if messages.saturating_sub(excluded.messages) >= self.settings.total_messages_max {
            return Err(EnqueueError::TooMany { messages });
        }
        Ok(())
    }

    /// Displaces messages until a device with the drop-oldest policy is within its limits. Messages that were
    /// sent before are kept.
    pub(super) fn drop_oldest_over_limit(&mut self, number: u32, batch: &mut Batch) {
        let Some(device) = self.devices.get_mut(number) else { return };
        let policy = self.settings.classes.policy(&device.name);
        if policy.when_full != QueueFullPolicy::DropOldest
            || !device.is_known()
            || self.moves.role(number).is_locked_by_move()
        {
            return;
        }
        let stored =
            self.open_units.values().flat_map(|unit| &unit.stored).filter(|stored| stored.number == number);
        let uncommitted_bytes: u64 =
            stored.take(device.uncommitted as usize).map(|stored| u64::from(stored.entry.length())).sum();
        let (before, mut commit, mut displaced) = (device.queue.bytes(), Commit::default(), 0);
        let mut device = device;
        while device.message_count() - device.uncommitted as usize + self.offloaded.waiting_count(number)
            > policy.messages_max as usize
            || device.bytes - uncommitted_bytes > policy.bytes_max
        {
            if self.offloaded.contains(number) {
                // Displacement continues once the entries are loaded.
                return self.offloaded.request_load(number);
            }
            if displaced == STEP_MAX {
                self.limit_state.over_limit.insert(number);
                break;
            }
            let Some(entry) = device.queue.pop_lowest_priority() else { break };
            self.finish(number, &entry, Outcome::Displaced, &mut commit);
            let Some(found) = self.devices.get_mut(number) else { return };
            device = found;
            displaced += 1;
        }
        if displaced > 0 {
            self.index.on_dequeue(device, before);
            device.commit(commit, batch, &mut self.last_change);
        }
    }

    /// Continues a displacement that did not finish in one step.
    pub(super) fn continue_dropping_oldest(&mut self, batch: &mut Batch) {
        if let Some(number) = self.limit_state.over_limit.pop_first() {
            self.drop_oldest_over_limit(number, batch);
        }
    }

    /// Returns whether any of a device's messages may have expired. Without this check, every message for a
    /// full device would scan its whole queue.
    fn may_have_expired(&self, number: u32, now: Now) -> bool {
        self.devices
            .get(number)
            .is_some_and(|device| u64::from(device.sweep_due_s) <= now.wall_ms.div_ceil(1_000))
    }

    pub(super) fn device_limit_error(
        &self,
        number: u32,
        bytes: u64,
        freed: Usage,
        policy: &Policy,
    ) -> Option<EnqueueError> {
        let device = self.devices.get(number)?;
        let messages = device.message_count() + self.offloaded.waiting_count(number);
        let full = (messages as u64).saturating_sub(freed.messages) >= policy.messages_max.into()
            || device.bytes.saturating_sub(freed.bytes) + bytes > policy.bytes_max;
        full.then_some(EnqueueError::Full { device: device.name, messages, bytes: device.bytes })
    }

    pub(super) fn class_limit_error(
        &self,
        number: u32,
        added_bytes: u64,
        freed: Usage,
    ) -> Option<EnqueueError> {
        let device = self.devices.get(number).filter(|device| device.is_known())?;
        let at = self.classes().index_of(&device.name)?;
        let (class, Usage { messages, bytes, .. }) =
            (&self.classes().named[at], self.devices.usage(Some(at)));
        let full = messages.saturating_sub(freed.messages) >= class.total_messages_max
            || bytes.saturating_sub(freed.bytes) + added_bytes > class.total_bytes_max;
        full.then(|| EnqueueError::ClassFull { class: class.name.clone(), messages, bytes })
    }

    fn report_queue_level(
        &mut self,
        number: u32,
        added_bytes: u64,
        policy: &Policy,
        full: Option<&EnqueueError>,
    ) {
        let Some(device) = self.devices.get(number) else { return };
        let percent = |messages: usize, bytes: u64| {
            let message_percent = messages as u64 * 100 / u64::from(policy.messages_max.max(1));
            message_percent.max(bytes.saturating_mul(100) / policy.bytes_max.max(1))
        };
        let messages = device.message_count() + self.offloaded.waiting_count(number);
        let (before, after) =
            (percent(messages, device.bytes), percent(messages + 1, device.bytes + added_bytes));
        let (kind, text) = match (self.limit_state.last_notice.get(&number), full) {
            (None | Some(NoticeKind::QueueHigh), Some(full)) => (NoticeKind::QueueFull, full.to_string()),
            (None, None) if after >= HIGH_PERCENT => {
                (NoticeKind::QueueHigh, format!("it has reached {after} % of its limit"))
            }
            (Some(_), None) if before <= LOW_PERCENT => {
                (NoticeKind::QueueLow, "it has free capacity again".to_owned())
            }
            _ => return,
        };
        match kind {
            NoticeKind::QueueLow => self.limit_state.last_notice.remove(&number),
            _ => self.limit_state.last_notice.insert(number, kind),
        };
        self.notices.push(device.name, kind, text);
    }
}
