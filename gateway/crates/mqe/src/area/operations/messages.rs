//! An operator's commands on stored messages, and the reports that are pending for completed ones.

use std::time::Instant;

use store::{Batch, Commit, Id};

use crate::area::Area;
use crate::area::common::{DeviceNumber, OnboardError, PendingReport};
use crate::area::messages::{KeptMessage, Outcome, PurgeSummary, Scheduled, Transaction};
use crate::{DeviceName, Now, Uid};

/// The maximum number of parked messages removed in one call.
const PARKED_STEP_MAX: usize = 1_000;

impl Area {
    /// Starts a purge of a device's waiting messages, which [`Area::handle_timeout`] carries out in steps.
    /// Messages that are in doubt or not yet committed are kept.
    pub fn clear(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<PurgeSummary, OnboardError> {
        let number = self.deletable(device)?;
        let summary = self.messages.plan_purge(number);
        let mut tx = Transaction::for_device(number);
        self.messages.purge(&self.registry[number], &mut tx);
        self.messages.purge_spares(&self.registry[number], &mut tx);
        self.messages.commit(tx, batch);
        self.exchange().set_timer(number);
        Ok(summary)
    }

    /// Returns what [`Area::clear`] would do.
    #[doc(hidden)]
    pub fn may_clear(&self, device: &DeviceName) -> Result<PurgeSummary, OnboardError> {
        Ok(self.messages.plan_purge(self.deletable(device)?))
    }

    /// Purges one waiting message whose entry is in memory. Returns whether it was found.
    pub fn clear_one(
        &mut self,
        device: &DeviceName,
        id: Id,
        batch: &mut Batch,
    ) -> Result<bool, OnboardError> {
        let number = self.deletable(device)?;
        let Some(message) = self.messages.take_waiting(&self.registry[number], id) else { return Ok(false) };
        let mut tx = Transaction::default();
        self.messages.finish(message, Outcome::Purged, &mut tx);
        self.messages.commit(tx, batch);
        Ok(true)
    }

    /// Returns whether a purge in progress will delete this message of the device with this number.
    #[doc(hidden)]
    pub fn is_being_purged(&self, number: u32, id: Id) -> bool {
        self.messages.mailbox(DeviceNumber(number)).is_being_purged(id)
    }

    /// Forcibly deletes an in-doubt message at an operator's request, and returns whether it was in doubt. A
    /// tombstone remains until the device reports on the message.
    pub fn force(
        &mut self,
        now: Now,
        device: &DeviceName,
        uid: Uid,
        batch: &mut Batch,
    ) -> Result<bool, OnboardError> {
        let number = self.served(device)?.number;
        let mut tx = Transaction::default();
        let forced = self.messages.force(now, &self.registry[number], &[uid.id], false, &mut tx);
        self.messages.commit(tx, batch);
        self.exchange().set_timer(number);
        Ok(forced > 0)
    }

    /// Adds a device at an operator's request, and releases its parked messages for delivery. Returns their
    /// number.
    pub fn park_release(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<u64, OnboardError> {
        let number = self.parked_number(device)?;
        self.messages.sweep_parked(&self.registry[number], batch);
        // The record of a purged name remains until the next sweep, so treat an empty one as unknown.
        match self.messages.mailbox(number).queue.len() {
            0 => Err(OnboardError::Unknown { device: *device }),
            messages => self.add_device(*device, batch).map(|()| messages as u64),
        }
    }

    /// Purges a bounded number of a device's parked messages, and returns how many. Call it repeatedly to
    /// purge them all.
    pub fn park_purge(&mut self, device: &DeviceName, batch: &mut Batch) -> Result<u64, OnboardError> {
        self.drain_parked(device, Outcome::Purged, batch)
    }

    /// Like [`Area::park_purge`], but each message is put again to its original destination. This is for
    /// messages parked under a name that no device can have.
    pub fn park_redrive(
        &mut self,
        now: Now,
        device: &DeviceName,
        batch: &mut Batch,
    ) -> Result<u64, OnboardError> {
        self.set_time(now);
        self.drain_parked(device, Outcome::PutAgain, batch)
    }

    /// Deletes one parked message in `commit`, which stores it for another device. Returns whether it was parked.
    #[doc(hidden)]
    pub fn take_parked(&mut self, device: &DeviceName, id: Id, commit: &mut Commit) -> bool {
        let Ok(number) = self.parked_number(device) else { return false };
        let Some(message) = self.messages.take_waiting(&self.registry[number], id) else { return false };
        let mut tx = Transaction::continuing(commit);
        self.messages.finish(message, Outcome::Redirected, &mut tx);
        self.messages.uncount_copy(id);
        *commit = self.messages.save(tx, None);
        true
    }

    /// Makes a dead letter of a message that was parked or scheduled for an unknown device, unless that device may have it by now.
    /// Returns `false` if this must be repeated, because its queue is being loaded.
    #[doc(hidden)]
    pub fn return_parked(&mut self, device: Option<DeviceName>, id: Id, batch: &mut Batch) -> bool {
        if let Some(KeptMessage { due_ms: Some(due_ms), address, .. }) = self.kept_message(id) {
            self.return_scheduled(Scheduled { due_ms, id, address }, batch);
            return true;
        }
        let Some(number) = device.and_then(|name| Some(self.registry.find(&name)?.number)) else {
            return true;
        };
        if !self.load(number) {
            return false;
        }
        let owner = &self.registry[number];
        if self.messages.can_withdraw(owner, id) {
            let mut tx = Transaction::default();
            self.messages.return_parked(owner, id, &mut tx);
            self.messages.commit(tx, batch);
        }
        true
    }

    /// Returns the number of pending reports.
    pub fn pending_report_count(&self) -> usize {
        self.messages.reports().len()
    }

    /// Returns whether one of a device's completed messages has a pending action.
    #[doc(hidden)]
    pub fn has_pending_reports(&self, device: &DeviceName) -> bool {
        let reports = self.messages.reports();
        reports.ids_for(device).any(|id| !reports.is_spare(id))
    }

    /// Returns whether a segment or a member of a message group may be among a device's messages.
    #[doc(hidden)]
    pub fn may_have_parts(&self, device: &DeviceName) -> bool {
        self.registry.find(device).is_some_and(|device| {
            self.messages.offloaded().backlog(device.number).is_some()
                || self.messages.mailbox(device.number).may_have_parts()
        })
    }

    /// Returns the action that is pending for a completed message.
    #[doc(hidden)]
    pub fn pending_report(&self, id: Id) -> Option<PendingReport> {
        self.messages.reports().get(id)
    }

    /// Completes a pending report, and deletes its message in `commit`. Returns `false` if none is pending,
    /// in which case the caller must not perform the action.
    pub fn report_sent(&mut self, id: Id, commit: &mut Commit) -> bool {
        self.messages.report_sent(id, commit)
    }

    /// Completes the counting of a pending dead letter, whose descriptor has shown whether it is discarded.
    #[doc(hidden)]
    pub fn letter_read(&mut self, id: Id, is_discarded: bool, batch: &mut Batch) {
        let mut tx = Transaction::default();
        self.messages.letter_read(&self.registry, id, is_discarded, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Schedules a retry for a pending report that could not be sent.
    pub fn report_failed(&mut self, id: Id, now: Instant) {
        self.messages.report_failed(id, now);
        self.groups.on_unreadable(id, now);
    }

    pub(super) fn parked_number(&self, name: &DeviceName) -> Result<DeviceNumber, OnboardError> {
        let found = self.registry.find(name).filter(|found| found.is_parked());
        found.map(|found| found.number).ok_or(OnboardError::Unknown { device: *name })
    }

    /// Dead-letters the messages that have been parked for too long, and forgets the names that have none left.
    pub(super) fn expire_parked(&mut self, now: Now, batch: &mut Batch) {
        if !self.messages.expire_parked(now, &self.registry, batch) {
            return;
        }
        for number in self.registry.census().parked.clone() {
            if self.messages.usage(number).messages == 0 && !self.messages.offloaded().contains(number) {
                let mut tx = Transaction::default();
                self.messages.remove_recipient(number, &mut tx);
                self.registry.remove(number, &mut tx);
                self.messages.commit(tx, batch);
            }
        }
    }

    /// Returns a device or group whose messages may be deleted.
    fn deletable(&self, name: &DeviceName) -> Result<DeviceNumber, OnboardError> {
        let found = self.registry.known(name)?;
        self.moves.check_deletable(found).map(|()| found.number)
    }

    fn drain_parked(
        &mut self,
        name: &DeviceName,
        outcome: Outcome,
        batch: &mut Batch,
    ) -> Result<u64, OnboardError> {
        let owner = &self.registry[self.parked_number(name)?];
        self.messages.sweep_parked(owner, batch);
        let mut tx = Transaction::default();
        let removed = self.messages.finish_first(owner, PARKED_STEP_MAX, outcome, &mut tx);
        self.messages.commit(tx, batch);
        Ok(removed as u64)
    }
}
