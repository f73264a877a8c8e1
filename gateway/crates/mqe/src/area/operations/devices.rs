//! Adds, enrols and removes devices.
//!
//! A removal and its mode are stored in the device's record. The work then proceeds in bounded steps, and resumes after a
//! restart.

use std::time::{Duration, Instant};

use store::Batch;

use crate::area::Area;
use crate::area::common::{AreaEffect, DeviceNumber, NoticeKind, OnboardError, refuse_after_durable};
use crate::area::messages::{Outcome, Transaction};
use crate::area::registry::{Access, AccessState, Departure, EnrolError, Kind, Recipient, Role};
use crate::frame::ErrorCode;
use crate::{DeviceName, Now, RequestId};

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

/// The progress of the periodic check of the devices that are being removed.
#[derive(Debug)]
pub(crate) struct RemovalCheck {
    pub(crate) cursor: DeviceNumber,
    pub(crate) due: Instant,
}

impl Area {
    /// Adds a device at an operator's request.
    pub fn add_device(&mut self, device: DeviceName, batch: &mut Batch) -> Result<(), OnboardError> {
        match self.registry.find(&device) {
            Some(found) if !found.is_parked() => return Err(OnboardError::Exists { device }),
            None if self.messages.is_low_on_disk() => return Err(OnboardError::NoRoom { device }),
            _ if device.is_class() => self.create(self.registry.propose(device, Kind::Group), batch),
            _ => self.create(self.registry.propose(device, Kind::new_device(true)), batch),
        }
        Ok(())
    }

    /// Removes a device and closes its connections. Fails if it still has messages.
    pub fn remove_device(
        &mut self,
        device: &DeviceName,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> Result<(), OnboardError> {
        let number = self.deletable_device(device)?.number;
        if self.may_retire(device, RemovalMode::Refuse, false)?.is_some() {
            let messages = self.messages.offloaded().summary(number).messages as usize;
            return Err(OnboardError::HasMessages { device: *device, messages });
        }
        let mut tx = Transaction::default();
        if self.messages.is_sharded() {
            self.registry.add_former(number, Departure::Removed, self.messages.now().wall_ms, &mut tx);
        }
        self.delete_device(number, tx, batch, out);
        self.notices.push(*device, NoticeKind::Removed, "it has no messages left and was removed");
        Ok(())
    }

    /// Accepts the device's next HELLO regardless of its incarnation, and assigns it a new one
    /// (exactly-once.md#gateway-to-device).
    pub fn reset_device(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<(), OnboardError> {
        let number = self.served(device)?.number;
        self.groups.on_reset(&self.registry[number], &mut self.messages);
        self.exchange().update_device(number, batch, |device| device.is_reset = true);
        self.set_stopped(device, None, batch);
        Ok(())
    }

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
        let found = self.deletable_device(device)?;
        let number = found.number;
        if found.role() == Role::Away {
            // The messages that were not forwarded to the other gateway are removed here.
            self.store_access_state(number, AccessState { access, ..found.access_state() }, None, batch);
        } else {
            self.set_access(device, access, batch, out)?;
        }
        self.removal_step(number, STEP_MAX, now, batch, out);
        Ok(self.registry.get(number).is_none())
    }

    /// Checks [`Area::retire`] without changing anything. Returns the access state that the device would get,
    /// or `None` if it would be removed immediately.
    pub fn may_retire(
        &self,
        device: &DeviceName,
        mode: RemovalMode,
        force: bool,
    ) -> Result<Option<Access>, OnboardError> {
        let found = self.deletable_device(device)?;
        let Recipient { name: device, number, .. } = *found;
        let state = found.access_state();
        let in_doubt = self.messages.mailbox(number).in_doubt_count();
        let messages = self.messages.usage(number).messages as usize;
        match (mode, self.moves.view(number).filter(|view| view.role == Role::Away)) {
            // Withdrawn messages are still in the store, and must be deleted first.
            _ if messages == 0 && self.messages.offloaded().contains(number) => Ok(Some(Access::Purging)),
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

    /// Returns a device's number. Numbers are assigned in ascending order and never reused.
    #[doc(hidden)]
    pub fn device_number(&self, device: &DeviceName) -> Option<u32> {
        self.registry.find(device).map(|found| found.number.0)
    }

    /// Returns the number that the next new device will get.
    #[doc(hidden)]
    pub fn next_device_number(&self) -> u32 {
        self.registry.next_number().0
    }

    /// Returns whether an unknown device with this name may enrol automatically.
    pub fn may_enrol(&self, device: &DeviceName) -> bool {
        self.registry.may_enrol(device)
    }

    /// Returns a device that this gateway serves. Fails if it has moved or is held by a move.
    pub(super) fn served(&self, name: &DeviceName) -> Result<&Recipient, OnboardError> {
        let device = self.known_device(name)?;
        self.moves.check_served(device).map(|()| device)
    }

    pub(super) fn known_device(&self, name: &DeviceName) -> Result<&Recipient, OnboardError> {
        self.registry
            .find(name)
            .filter(|found| found.is_device())
            .ok_or(OnboardError::Unknown { device: *name })
    }

    /// Proposes an unknown device whose name may enrol automatically.
    pub(super) fn propose_by_pattern(&self, now: Instant, name: DeviceName) -> Result<Recipient, EnrolError> {
        if !self.may_enrol(&name) {
            return Err(EnrolError::Unknown);
        }
        self.registry.propose_enrolment(name, now, self.messages.disk_space())
    }

    pub(super) fn enrol_by_pattern(&mut self, now: Instant, device: Recipient, batch: &mut Batch) {
        self.notices.push(device.name, NoticeKind::Enrolled, "its name matches the onboarding pattern");
        self.registry.count_enrolment(now);
        self.create(device, batch);
    }

    /// Creates a recipient, which takes over the messages that are parked for its name. The record is committed separately,
    /// so it remains even if the unit of its first message is rolled back.
    pub(super) fn create(&mut self, recipient: Recipient, batch: &mut Batch) {
        let mut tx = Transaction::default();
        if self.registry.get(recipient.number).is_some() {
            self.messages.unpark(&recipient, &mut tx);
        }
        self.registry.create(recipient, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Deletes a device that has no messages, together with the changes in `tx`.
    pub(super) fn delete_device(
        &mut self,
        number: DeviceNumber,
        mut tx: Transaction,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let device = self.registry[number].name;
        for conn in self.sessions.remove_device(number, &mut tx) {
            let text = format!("device {device} was removed");
            refuse_after_durable(
                Some(batch.position()),
                conn,
                RequestId(0),
                ErrorCode::UNKNOWN_DEVICE,
                text,
                out,
            );
        }
        self.store_stopped(number, None, &mut tx);
        self.moves.remove_device(number, &device, &mut tx);
        self.groups.remove_device(&self.registry, number, &mut tx);
        self.messages.remove_recipient(number, &mut tx);
        self.registry.remove(number, &mut tx);
        self.messages.commit(tx, batch);
    }

    pub(super) fn next_removal_check(&self) -> Option<Instant> {
        (!self.registry.census().retiring.is_empty()).then_some(self.removals.due)
    }

    /// Performs the next step of the removals in progress.
    pub(super) fn continue_removals(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        if self.next_removal_check().is_none_or(|at| at > now.instant) {
            return;
        }
        let mut left = STEP_MAX;
        while let Some(number) = self.registry.census().retiring.range(self.removals.cursor..).next().copied()
        {
            left = left.saturating_sub(1 + self.removal_step(number, left, now, batch, out));
            if left == 0 {
                return;
            }
            self.removals.cursor = number.next();
        }
        self.removals = RemovalCheck { cursor: DeviceNumber::NONE, due: now.instant + CHECK_INTERVAL };
    }

    fn deletable_device(&self, name: &DeviceName) -> Result<&Recipient, OnboardError> {
        let device = self.known_device(name)?;
        self.moves.check_deletable(device).map(|()| device)
    }

    /// Removes up to `max` messages, and the device itself if none remain. Returns the number of messages
    /// removed.
    fn removal_step(
        &mut self,
        number: DeviceNumber,
        max: usize,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) -> usize {
        let device = &self.registry[number];
        let name = device.name;
        let access = device.access_state().access;
        let mut removed = 0;
        if access == Access::Draining {
            if self.messages.offloaded().count(number) == 0 {
                // Any offloaded messages were withdrawn, and loading deletes them.
                self.messages.request_load(number);
            }
        } else if self.messages.offloaded().contains(number) {
            // Load the offloaded messages first, because they are the oldest and dead letters must keep
            // their order.
            self.messages.request_load(number);
            return 0;
        } else {
            let returns = access == Access::Returning;
            let outcome = if returns { Outcome::Returned } else { Outcome::Purged };
            let in_doubt = Vec::from_iter(
                self.messages.mailbox(number).in_doubt().take(max).map(|doubt| doubt.entry.id),
            );
            let mut tx = Transaction::default();
            removed = self.messages.force(now, device, &in_doubt, returns, &mut tx);
            removed += self.messages.finish_first(device, max - removed, outcome, &mut tx);
            self.messages.commit(tx, batch);
        }
        // Removing the device fails while it has messages. The next check tries again.
        let _ = self.remove_device(&name, batch, out);
        removed
    }
}
