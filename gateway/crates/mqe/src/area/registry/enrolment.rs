//! The rules for creating a device on its first message or first HELLO.

use std::time::Instant;

use store::DiskSpace;

use super::Registry;
use super::recipient::{Kind, Recipient};
use crate::DeviceName;
use crate::area::common::matches;

/// The reason why a device cannot be enrolled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnrolError {
    /// The device is unknown and may not enrol automatically.
    Unknown,
    /// The disk is short of space.
    NoDiskSpace,
    /// The limit on enrolments per minute is reached.
    RateLimited,
}

impl Registry {
    /// Returns whether an unknown device with this name may enrol automatically.
    pub(crate) fn may_enrol(&self, device: &DeviceName) -> bool {
        self.matches_onboarding(device) && self.has_enrolment_slot(device)
    }

    pub(crate) fn matches_onboarding(&self, device: &DeviceName) -> bool {
        matches_any(&self.settings.onboarding.patterns, device)
    }

    /// Returns whether an unknown device with this name may enrol with a key or certificate.
    pub(crate) fn may_register(&self, device: &DeviceName) -> bool {
        matches_any(&self.settings.logins.registering, device)
    }

    /// Returns whether the enrolment limit allows another device. The gateway's own name is never allowed,
    /// because messages that are not addressed to any device are parked under it.
    pub(crate) fn has_enrolment_slot(&self, device: &DeviceName) -> bool {
        self.census.auto_enrolled < self.settings.onboarding.devices_max
            && device.queue_manager() != self.settings.gateway
            && !device.is_class()
            && self.owns(device)
    }

    /// Proposes a device that is allowed to enrol, unless the disk space or the rate limit prevents it for now.
    pub(crate) fn propose_enrolment(
        &self,
        device: DeviceName,
        now: Instant,
        disk_space: DiskSpace,
    ) -> Result<Recipient, EnrolError> {
        if disk_space == DiskSpace::Short {
            return Err(EnrolError::NoDiskSpace);
        }
        let enrolments = if now < self.login_period.expires_at { self.login_period.enrolments } else { 0 };
        if enrolments >= self.settings.logins.enrolments_per_minute_max {
            return Err(EnrolError::RateLimited);
        }
        Ok(self.propose(device, Kind::new_device(false)))
    }

    pub(crate) fn count_enrolment(&mut self, now: Instant) {
        self.login_period.advance(now);
        self.login_period.enrolments += 1;
    }
}

fn matches_any(patterns: &[String], device: &DeviceName) -> bool {
    patterns.iter().any(|pattern| matches(pattern.as_bytes(), device.trimmed()))
}
