//! Adds and removes devices: enrolment by pattern, listing by an operator, removal and reset.

use store::{Batch, Commit};

use super::device::{Device, Flags};
use super::{Area, AreaEffect, Counter, NoticeKind, OnboardError, RemovalMode, keys, matches};
use crate::frame::{ErrorCode, Frame};
use crate::{DeviceName, RequestId};

/// The reason why a device cannot be enrolled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EnrolError {
    /// The device is unknown and may not enrol automatically.
    Unknown,
    /// The disk is short of space.
    NoDiskSpace,
    /// The limit on enrolments per minute is reached.
    RateLimited,
}

impl Area {
    /// Adds a device at an operator's request.
    pub fn add_device(&mut self, device: DeviceName, batch: &mut Batch) -> Result<(), OnboardError> {
        match self.devices.number(&device) {
            Some(number) if self.is_parked(number) => {
                self.unpark(number, true, batch);
                return Ok(());
            }
            Some(_) => return Err(OnboardError::Exists { device }),
            None => {}
        }
        if self.is_low_on_disk() {
            return Err(OnboardError::NoRoom { device });
        }
        self.create(device, true, batch);
        Ok(())
    }

    /// Removes a device and closes its connections. Fails if it still has messages.
    pub fn remove_device(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let number = self.deletable_device_number(device)?;
        let Some(found) = self.devices.get(number) else {
            return Err(OnboardError::Unknown { device: *device });
        };
        if self.may_retire(device, RemovalMode::Refuse, false)?.is_some() {
            let messages = self.offloaded.summary(number).messages as usize;
            return Err(OnboardError::HasMessages { device: *device, messages });
        }
        let mut commit = Commit::default();
        self.orphan_counters.add(&found.counts, &mut commit);
        commit.remove(keys::device(device));
        commit.remove(keys::delivery_mark(number));
        commit.remove(keys::counters(number));
        commit.remove(keys::purge(number));
        for (incarnation, history) in &found.put_histories {
            commit.remove(keys::puts(number, *incarnation));
            for (_, entry) in history.deferred_puts() {
                self.deferred_puts.remove(&entry);
            }
        }
        for id in found.active.iter().flat_map(|active| &active.tombstones) {
            commit.remove(keys::tombstone(number, *id));
        }
        // Store the next number so that this one is never reused, because old journal records still refer to
        // it.
        commit.set(keys::NEXT_NUMBER, self.next_number.to_be_bytes().to_vec());
        for link in found.links() {
            let (conn, needs) = (link.conn, Some(batch.position()));
            let frame = Frame::error(ErrorCode::UNKNOWN_DEVICE, 0, format!("device {device} was removed"));
            out.push(AreaEffect::Frame { conn, needs, request: RequestId(0), frame });
            out.push(AreaEffect::Close { conn, why: ErrorCode::UNKNOWN_DEVICE });
            self.links.remove(&conn);
        }
        if let Some(at) = found.active.as_ref().and_then(|active| active.timer) {
            self.timers.remove(&(at, number));
        }
        if !found.flags.contains(Flags::LISTED) {
            self.auto_enrolled_count -= 1;
        }
        if self.previous_tokens.remove(&number).is_some() {
            commit.remove(keys::previous_token(number));
        }
        self.remove_password(number, &mut commit);
        self.addresses.remove(&number);
        self.prune_attempts(number, usize::MAX, &mut commit);
        self.set_id(number, None, &mut commit);
        self.leave_all_groups(number, &mut commit);
        self.discard_hosted_session(number, &mut commit);
        self.hosted_sessions.wills.remove_all(number, &mut commit);
        self.moves.remove_device(number, device, &mut commit);
        self.pending_removals.set(number, false);
        self.limit_state.last_notice.remove(&number);
        self.notices.push(*device, NoticeKind::Removed, "it has no messages left and was removed");
        self.devices.remove(number);
        self.presence_changes.push(number, None);
        self.last_seen.remove(number);
        self.last_change = batch.position();
        batch.commit(commit);
        Ok(())
    }

    /// Accepts the device's next HELLO regardless of its incarnation, and assigns it a new one
    /// (exactly-once.md#gateway-to-device).
    pub fn reset_device(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<(), OnboardError> {
        let number = self.served_device_number(device)?;
        if let Some(found) = self.devices.get_mut(number) {
            found.flags.set(Flags::RESET, true);
            let mut commit = Commit::default();
            found.save_record(&mut commit);
            found.commit(commit, batch, &mut self.last_change);
        }
        Ok(())
    }

    pub(super) fn number(&self, device: &DeviceName) -> Result<u32, OnboardError> {
        let known = self.devices.number(device).filter(|number| !self.is_parked(*number));
        known.ok_or(OnboardError::Unknown { device: *device })
    }

    /// Returns a device's number. Numbers are assigned in ascending order and never reused.
    #[doc(hidden)]
    pub fn device_number(&self, device: &DeviceName) -> Option<u32> {
        self.devices.number(device)
    }

    /// Returns the number that the next new device will get.
    #[doc(hidden)]
    pub fn next_device_number(&self) -> u32 {
        self.next_number
    }

    /// Returns whether an unknown device with this name may enrol automatically.
    pub fn may_enrol(&self, device: &DeviceName) -> bool {
        let onboarding = &self.settings.onboarding;
        let name = device.trimmed();
        let matches_pattern = onboarding.patterns.iter().any(|pattern| matches(pattern.as_bytes(), name));
        matches_pattern && self.has_enrolment_slot(device)
    }

    /// Returns whether the enrolment limit allows another device. The gateway's own name is never allowed,
    /// because messages that are not addressed to any device are parked under it.
    pub(super) fn has_enrolment_slot(&self, device: &DeviceName) -> bool {
        self.auto_enrolled_count < self.settings.onboarding.devices_max
            && device.queue_manager() != self.settings.gateway
    }

    /// Returns the device's number, enrolling the device first if it is unknown and may enrol automatically.
    pub(super) fn find_or_enrol(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
    ) -> Result<u32, EnrolError> {
        if let Ok(number) = self.number(device) {
            return Ok(number);
        }
        if !self.may_enrol(device) {
            return Err(EnrolError::Unknown);
        }
        let number = self.enrol(device, batch)?;
        self.notices.push(*device, NoticeKind::Enrolled, "its name matches the onboarding pattern");
        Ok(number)
    }

    /// Enrols a device that is allowed to enrol, unless the disk space or the rate limit prevents it for now.
    pub(super) fn enrol(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<u32, EnrolError> {
        if self.is_low_on_disk() {
            return Err(EnrolError::NoDiskSpace);
        }
        if self.login_period.enrolments >= self.settings.logins.enrolments_per_minute_max {
            self.count_refusal(None, Counter::EnrolmentDelayed, batch);
            return Err(EnrolError::RateLimited);
        }
        self.login_period.enrolments += 1;
        if let Some(number) = self.devices.number(device) {
            self.unpark(number, false, batch);
            return Ok(number);
        }
        Ok(self.create(*device, false, batch))
    }

    /// Creates the placeholder record for an unknown device.
    pub(super) fn create_parked(&mut self, name: DeviceName, batch: &mut Batch) -> u32 {
        // A placeholder does not count towards the enrolment limit.
        let number = self.create_with(name, Flags::PARKED, batch);
        self.placeholder_numbers.insert(number);
        number
    }

    /// Creates a device. The record is committed separately, so it remains even if the unit of its first
    /// message is rolled back.
    fn create(&mut self, name: DeviceName, listed: bool, batch: &mut Batch) -> u32 {
        if !listed {
            self.auto_enrolled_count += 1;
        }
        let flags = if listed { Flags::LISTED } else { Flags::default() };
        self.create_with(name, flags, batch)
    }

    pub(super) fn create_with(&mut self, name: DeviceName, flags: Flags, batch: &mut Batch) -> u32 {
        let number = self.next_number;
        self.next_number += 1;
        let mut device = Device::new(name, number);
        device.flags = flags;
        let mut commit = Commit::default();
        device.save_record(&mut commit);
        device.commit(commit, batch, &mut self.last_change);
        self.devices.insert(device);
        self.presence_changes.push(number, None);
        number
    }
}
