//! Accepts new messages. A message is written ahead in the unit of its transfer, and becomes visible when that unit commits.

use std::collections::BTreeSet;

use store::{Batch, Commit, Deletion, UnitId};

use crate::area::Area;
use crate::area::common::{AreaEffect, DeviceNumber, EnqueueError};
use crate::area::messages::{Counter, Plan, Route, TotalLimits, Transaction, Usage};
use crate::area::registry::{EnrolError, Kind, Recipient};
use crate::peer::MovedRecord;
use crate::slots::SlotSet;
use crate::{DeviceMessage, DeviceName, Now, Uid};

/// The result of accepting a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The message was written, and becomes visible when its unit commits.
    Stored(Uid),
    /// The message had already expired. Its unit counts it as accepted and expired.
    Expired,
}

/// The kind of admission that the caller requests for a message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Intake {
    /// See [`Area::accept`].
    Deliver,
    /// The same, for a dead letter. It is known to be old, so it never follows a version that was put later.
    Retry,
    /// Like `Retry`, for a parked message or a spare that the same unit deletes. The gateway has it already, so its totals do not apply.
    Redirect,
    /// See [`Area::park`].
    Park,
    /// See [`Area::merge_message`].
    Merge,
    /// Like `Deliver`, even if the device, its class or the gateway is full, or the device refuses new messages.
    Overflow,
    /// The same, for a dead letter.
    OverflowRetry,
}

/// A message that has passed every check. Apply it before any other change to the area.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Admission<'a> {
    pub(super) number: DeviceNumber,
    /// The recipient, if it must be created first.
    pub(super) new: Option<Recipient>,
    pub(super) plan: Plan<'a>,
}

impl Admission<'_> {
    /// Returns whether the message is a dead letter that was cancelled or replaced, and will not be delivered.
    pub fn is_withdrawn(&self) -> bool {
        self.plan.is_outdated()
    }

    pub(super) fn with_scope(self, scope: SlotSet) -> Self {
        Self { plan: self.plan.with_scope(scope), ..self }
    }
}

impl Area {
    /// Checks a message as the next one of `unit`, and changes nothing. Without a unit, this is a dry run.
    #[doc(hidden)]
    pub fn plan<'a>(
        &self,
        now: Now,
        device: DeviceName,
        message: &'a DeviceMessage,
        intake: Intake,
        unit: Option<UnitId>,
    ) -> Result<Admission<'a>, EnqueueError> {
        let envelope = self.messages.check_message(device, message)?;
        let found = self.registry.find(&device);
        let new = self.propose_recipient(now, device, found, intake)?;
        let to = new.as_ref().or(found).ok_or(EnqueueError::UnknownDevice { device })?;
        if to.is_group() && intake != Intake::Merge {
            self.groups.check_sender(device, message.descriptor.user_identifier)?;
        }
        let route = match intake {
            // A member parks a due message in place of holding it.
            Intake::Park
                if self.messages.is_sharded()
                    && message.is_scheduled()
                    && device.queue_manager() != self.settings.gateway =>
            {
                Route::New { is_retry: false, is_overflow: true }
            }
            Intake::Deliver | Intake::Park => Route::ORDINARY,
            Intake::Retry | Intake::Redirect => Route::New { is_retry: true, is_overflow: false },
            Intake::Overflow => Route::New { is_retry: false, is_overflow: true },
            Intake::OverflowRetry => Route::New { is_retry: true, is_overflow: true },
            Intake::Merge => Route::Merged,
        };
        let plan = match self.messages.plan(now, (&self.registry, to), (message, envelope), route, unit) {
            // These limits are checked last.
            Err(EnqueueError::AllFull { .. } | EnqueueError::TooMany { .. })
                if intake == Intake::Redirect =>
            {
                self.messages.plan_unchecked(now, (&self.registry, to), message, route)
            }
            plan => plan?,
        };
        Ok(Admission { number: to.number, new, plan })
    }

    /// Writes a planned message ahead in its unit.
    #[doc(hidden)]
    pub fn apply(
        &mut self,
        now: Now,
        admission: Admission<'_>,
        unit: UnitId,
        batch: &mut Batch,
    ) -> EnqueueOutcome {
        let mut tx = Transaction::default();
        let outcome = self.apply_in(now, admission, unit, &mut tx, batch);
        self.messages.commit(tx, batch);
        outcome
    }

    pub(super) fn apply_in(
        &mut self,
        now: Now,
        admission: Admission<'_>,
        unit: UnitId,
        tx: &mut Transaction,
        batch: &mut Batch,
    ) -> EnqueueOutcome {
        let Admission { number, new, plan } = admission;
        match new {
            Some(device) if device.is_device() => self.enrol_by_pattern(now.instant, device, batch),
            Some(other) => self.create(other, batch),
            None => {}
        }
        let to = &self.registry[number];
        if to.is_group() {
            self.groups.on_message(number);
        }
        let entry = self.messages.admit(now, (to, plan), unit, tx, batch, &mut self.notices);
        entry.map_or(EnqueueOutcome::Expired, |entry| EnqueueOutcome::Stored(self.messages.uid(entry.id)))
    }

    /// Counts a refusal by [`Self::plan`] that was not a dry run, and starts the work that may lift it.
    #[doc(hidden)]
    pub fn record_refusal(&mut self, now: Now, device: &DeviceName, error: &EnqueueError, batch: &mut Batch) {
        // A refusal by a device's limits is counted for that device, so it must exist.
        if matches!(error, EnqueueError::Full { .. } | EnqueueError::ClassFull { .. })
            && self.registry.known(device).is_err()
            && let Ok(new) = self.propose_by_pattern(now.instant, *device)
        {
            self.enrol_by_pattern(now.instant, new, batch);
        }
        let mut tx = Transaction::default();
        if matches!(error, EnqueueError::UnknownDevice { .. }) && self.may_enrol(device) {
            self.messages.count_refusal(None, Counter::EnrolmentDelayed, &mut tx);
        } else if let Some(to) = self.registry.find(device) {
            self.messages.on_refused(now, to, error, &mut tx, &mut self.notices);
        }
        self.messages.commit(tx, batch);
    }

    /// Accepts a message for a device as part of `unit`. The record is written ahead, and stays invisible
    /// until [`Area::on_commit`]. An unknown device is created if it may enrol automatically.
    pub fn accept(
        &mut self,
        now: Now,
        device: &DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        self.offer(now, (*device, message), Intake::Deliver, unit, batch)
    }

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
        self.offer(now, (*device, message), Intake::Park, unit, batch)
    }

    /// Like [`Area::accept`], for a message that was acknowledged already. It may exceed the queue limits
    /// unless it would displace another message, and is parked if its device is unknown and cannot enrol.
    #[doc(hidden)]
    pub fn merge_message(
        &mut self,
        now: Now,
        device: &DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        self.offer(now, (*device, message), Intake::Merge, unit, batch).map(drop)
    }

    /// Predicts whether [`Area::accept`] would refuse a message.
    #[doc(hidden)]
    pub fn predict_accept(&self, device: DeviceName, message: &DeviceMessage) -> Result<(), EnqueueError> {
        self.plan(self.messages.now(), device, message, Intake::Deliver, None).map(drop)
    }

    /// Returns the device number of each message in a unit that had already expired, for storing with the
    /// unit when it is prepared.
    pub fn unit_expired(&self, unit: UnitId) -> Vec<u32> {
        self.messages.unit_expired(unit).iter().map(|number| number.0).collect()
    }

    /// Restores the list from [`Area::unit_expired`] that was stored with a prepared unit.
    pub fn adopt_expired(&mut self, unit: UnitId, expired: Vec<u32>) {
        self.messages.adopt_expired(unit, expired.into_iter().map(DeviceNumber).collect());
    }

    /// Returns the number and size of the messages in an open unit.
    #[doc(hidden)]
    pub fn unit_usage(&self, unit: UnitId) -> Usage {
        Usage::of_entries(self.messages.uncommitted(unit).iter().map(|stored| stored.entry))
    }

    /// Writes a unit's staged records and cancellations. Call it just before the unit is prepared.
    #[doc(hidden)]
    pub fn prepare_unit(&mut self, unit: UnitId, batch: &mut Batch) {
        self.messages.prepare_unit(unit, batch);
    }

    /// Adds the unit's bookkeeping to its commit: delivery records, replacements, the counts of expired messages,
    /// and the times at which messages were parked.
    /// Call it once, in the same turn, just before the commit is added to the batch.
    pub fn seal_unit(&mut self, now: Now, unit: UnitId, commit: &mut Commit) {
        let mut tx = Transaction::continuing(commit);
        self.messages.seal(now, &self.registry, unit, &mut tx);
        *commit = self.messages.save(tx, None);
    }

    /// Makes a unit's messages visible, and delivers them to waiting devices. Call it after the unit's commit
    /// was added to the batch.
    pub fn on_commit(&mut self, now: Now, unit: UnitId, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        // The affected devices, in order of first appearance, and whether each had nothing to retrieve.
        let mut seen = BTreeSet::new();
        let numbers = self.messages.uncommitted(unit).iter().map(|stored| stored.number);
        let numbers = Vec::from_iter(numbers.filter(|number| seen.insert(*number)));
        let mut exchange = self.exchange();
        let touched =
            Vec::from_iter(numbers.into_iter().map(|number| (number, exchange.ready_count(number) == 0)));
        exchange.messages.on_commit(unit, batch.position());
        for (number, was_empty) in touched {
            exchange.messages.displace(&exchange.registry[number], batch);
            exchange.moves.schedule_forwarding(number, now.instant);
            if was_empty {
                exchange.offer(number, now, batch, out);
            } else {
                exchange.serve_waiting_get(number, now, batch, out);
            }
        }
    }

    /// Rolls back a unit. Returns the deletions of its messages, which the caller needs to abort the unit in
    /// the store.
    pub fn on_rollback(&mut self, unit: UnitId) -> Vec<Deletion> {
        self.messages.roll_back(&self.registry, unit)
    }

    /// Returns the gateway-wide limits.
    #[doc(hidden)]
    pub fn total_limits(&self) -> TotalLimits {
        self.messages.total_limits()
    }

    /// Returns whether the gateway-wide limits leave room for this much now.
    #[doc(hidden)]
    pub fn has_room(&self, needed: Usage) -> bool {
        self.total_limits().check(self.total_usage().plus(needed)).is_ok()
    }

    /// Commits a unit that the area has written itself.
    pub(super) fn commit_unit(
        &mut self,
        now: Now,
        unit: UnitId,
        mut tx: Transaction,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.messages.seal(now, &self.registry, unit, &mut tx);
        self.messages.commit(tx, batch);
        self.on_commit(now, unit, batch, out);
    }

    /// Plans a message that another member has accepted, so that only the disk space can refuse it.
    pub(super) fn plan_accepted<'a>(
        &self,
        now: Now,
        (name, intake): (DeviceName, Intake),
        message: &'a DeviceMessage,
        route: Route,
        record: Option<&MovedRecord>,
    ) -> Result<Admission<'a>, EnqueueError> {
        if self.messages.is_low_on_disk() {
            return Err(EnqueueError::NoRoom { device: name });
        }
        let found = self.registry.find(&name);
        let new = self.propose_recipient(now, name, found, intake)?;
        let to = new.as_ref().or(found).ok_or(EnqueueError::UnknownDevice { device: name })?;
        let mut plan = self.messages.plan_unchecked(now, (&self.registry, to), message, route);
        self.messages.continue_record(now, &mut plan, record);
        Ok(Admission { number: to.number, new, plan })
    }

    fn offer(
        &mut self,
        now: Now,
        (device, message): (DeviceName, &DeviceMessage),
        intake: Intake,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        let admission = self.plan(now, device, message, intake, Some(unit));
        let admission = admission.inspect_err(|error| self.record_refusal(now, &device, error, batch))?;
        Ok(self.apply(now, admission, unit, batch))
    }

    /// Returns the recipient that a message needs, unless `found` is that one.
    fn propose_recipient(
        &self,
        now: Now,
        name: DeviceName,
        found: Option<&Recipient>,
        intake: Intake,
    ) -> Result<Option<Recipient>, EnqueueError> {
        let is_known = found.is_some_and(|found| !found.is_parked());
        let parked = || found.is_none().then(|| self.registry.propose(name, Kind::Parked));
        if intake == Intake::Park && !is_known {
            return Ok(parked());
        }
        if name.is_class() {
            self.groups.get(&name).ok_or(EnqueueError::UnknownClass { address: name })?;
            return Ok((!is_known).then(|| self.registry.propose(name, Kind::Group)));
        }
        if is_known {
            return Ok(None);
        }
        match self.propose_by_pattern(now.instant, name) {
            Ok(device) => Ok(Some(device)),
            Err(_) if intake == Intake::Merge => Ok(parked()),
            Err(EnrolError::Unknown | EnrolError::RateLimited) => {
                Err(EnqueueError::UnknownDevice { device: name })
            }
            Err(EnrolError::NoDiskSpace) => Err(EnqueueError::NoRoom { device: name }),
        }
    }
}
