//! Accepts a message for a device or group: stores it, holds it, or routes it to its members.

use mqe::area::{EnqueueError, EnqueueOutcome, Intake, Release, Treatment};
use mqe::slots::{SLOTS, SlotSet};
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;

use super::Placement;
use super::resends::{admit_resend, check_resend};
use super::sharding::route::check_route;
use super::sharding::{Routed, Sender, to_trailer};
use super::transit::mark_if_resent_to_group;
use crate::core::placement::claims::{Stay, may_miss_everyone};
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::parts::ScheduledPart;
use crate::core::unit::reports::{RequestedReport, requested_report};
use crate::core::unit::stores::Stores;

impl Placement {
    /// Stores a message in this process's device store. Returns the report that it requests on its arrival, or on expiring
    /// before that.
    pub(in crate::core) fn store_here(
        &self,
        device: DeviceName,
        message: &DeviceMessage,
        intake: Intake,
        unit: &mut Unit<'_>,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let now = unit.turn.mqe_now();
        let admission = unit.stores.area.plan(now, device, message, intake, Some(unit.id));
        let admission = admission.inspect_err(|error| {
            unit.stores.area.record_refusal(now, &device, error, &mut unit.turn.batch);
        })?;
        let first_op = unit.turn.batch.ops().len();
        let outcome = unit.stores.area.apply(now, admission, unit.id, &mut unit.turn.batch);
        let is_parked = intake == Intake::Park && !unit.stores.area.has_device(&device);
        if outcome == EnqueueOutcome::Expired {
            self.free_claims(Some(&trail_of(message, None)), unit);
        } else if is_parked && self.is_gateway_name(&device) {
            // The retry of a copy has not been counted, or its member has reported the refusal.
            self.free_claims(Some(&trail_of(message, None)).filter(|trail| !trail.is_retried_copy), unit);
        } else {
            let stay = match is_parked {
                true => Stay::Parked(device),
                false if device.is_class() => Stay::Group { slots: SLOTS },
                false if self.has_whole_fleet() && unit.stores.area.is_held_by_move(&device) => {
                    Stay::Moving(device)
                }
                false => Stay::Destination,
            };
            self.watch_claims(message, first_op, stay, unit);
        }

        Ok(match outcome {
            EnqueueOutcome::Expired => {
                unit.stores.note_expired_part(device, message, unit.turn);
                requested_report(ReportKind::Expiration, message, unit.turn)
            }
            // It has not arrived yet, so it gets its report when it is put again.
            EnqueueOutcome::Stored(_) if intake == Intake::Park && self.is_gateway_name(&device) => None,
            EnqueueOutcome::Stored(_) => requested_report(ReportKind::Arrival, message, unit.turn),
        })
    }

    /// Runs the checks of [`Self::accept`] for a retry.
    pub(in crate::core) fn check_retry(
        &self,
        to: DeviceName,
        message: &DeviceMessage,
        intake: Intake,
        stores: &Stores,
        turn: &Turn,
    ) -> Result<(), EnqueueError> {
        check_resend(message, || self.route_to(to), stores, turn.now.wall_ms)?;
        match (stores.area.treatment(turn.mqe_now(), to, message)?, &self.sharding) {
            (Treatment::Ordinary, Some(sharding)) => {
                check_route(sharding, to, message, Sender::DeadLetterQueue, stores).map(drop)
            }
            (Treatment::Ordinary, None) => {
                stores.area.plan(turn.mqe_now(), to, message, intake, None).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Accepts a new message for a device or group as part of a unit. Returns the report that it requests now.
    pub(in crate::core) fn accept(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        sender: Sender,
        unit: &mut Unit<'_>,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let marked = mark_if_resent_to_group(to, message, unit.stores);
        let message = marked.as_ref().unwrap_or(message);
        let now = unit.turn.mqe_now();
        let treatment = unit.stores.area.treatment(now, to, message)?;
        if let Some(sharding) = self.sharding.as_ref().filter(|_| treatment != Treatment::Ordinary) {
            check_route(sharding, to, message, sender, unit.stores)?;
        }

        let is_early = treatment != Treatment::Ordinary && message.not_before_ms() > Some(now.wall_ms);
        // A scheduled message for one device can be withdrawn until its time, and then passes here again.
        if !is_early || to.is_class() {
            admit_resend(message, |_| self.route_to(to), unit)?;
        }
        let follower_ms = match sender {
            Sender::Schedule { .. } => None,
            _ if is_early => None,
            // Only the hub's own store has the record of this refusal, and of any cancellation since.
            _ if self.sharding.is_some() && unit.stores.area.was_refused(to, message) => {
                Some(self.order.earliest_time(now.wall_ms))
            }
            Sender::DeadLetterQueue => self.time_behind_due(to, message, now.wall_ms, unit),
            _ => self.time_as_follower(to, message, unit),
        };
        if let Some(due_ms) = follower_ms
            && self.may_follow(to, message, treatment, sender, unit)
        {
            let follow = if sender == Sender::DeadLetterQueue { Self::follow_as_retry } else { Self::follow };
            return follow(self, to, message, before_exits, due_ms, unit).map(|()| None);
        }

        let first_op = unit.turn.batch.ops().len();
        match treatment {
            Treatment::Held { has_waves: true } => {
                // All its waves have the place of a follower. Nothing refuses a wave, so its original is not needed.
                self.hold(to, message, None, follower_ms, unit)?;
                self.announce_rollout(to, message, unit);
                if let Some(due_ms) = follower_ms {
                    self.order.record_follower(to, message, due_ms, unit);
                }
                Ok(requested_report(ReportKind::Arrival, message, unit.turn))
            }
            // A message that is only scheduled arrives when it is released.
            Treatment::Held { .. } => {
                self.hold(to, message, before_exits, message.not_before_ms(), unit).map(|()| None)
            }
            Treatment::Retained => {
                let release = Release::retained(unit.stores.area.new_version(&mut unit.turn.batch));
                self.release(to, message, before_exits, release, sender, unit)?;
                Ok(requested_report(ReportKind::Arrival, message, unit.turn))
            }
            _ if self.sharding.is_some() => {
                let report = self.route(to, message, before_exits, sender, unit)?;
                // The entries of a group's message are watched one by one.
                if !to.is_class() {
                    self.watch_claims(message, first_op, Stay::Routed(to), unit);
                }
                Ok(report)
            }
            _ => self.store_here(to, message, sender.intake(), unit),
        }
    }

    /// Returns whether a message can become a follower. One that would be refused or withdrawn anyway has that outcome now,
    /// while its sender can still be told.
    fn may_follow(
        &self,
        to: DeviceName,
        message: &DeviceMessage,
        treatment: Treatment,
        sender: Sender,
        unit: &Unit<'_>,
    ) -> bool {
        match (treatment, &self.sharding) {
            (Treatment::Held { .. }, _) => false,
            (_, Some(sharding)) => check_route(sharding, to, message, sender, unit.stores).is_ok(),
            (Treatment::Retained, None) => true,
            _ => {
                let plan =
                    unit.stores.area.plan(unit.turn.mqe_now(), to, message, sender.intake(), Some(unit.id));
                plan.is_ok_and(|plan| !plan.is_withdrawn())
            }
        }
    }

    /// Parks a source's message, behind any due one for its device.
    pub(in crate::core) fn park(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        if !self.is_gateway_name(&to)
            && let Some(due_ms) = self.time_as_follower(to, message, unit)
        {
            return self.follow(to, message, None, due_ms, unit).map(|()| None);
        }
        self.store_here(to, message, Intake::Park, unit)
    }

    pub(super) fn follow_as_retry(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        due_ms: u64,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let mut trail = trail_of(message, None);
        trail.is_held_retry = true;
        let mut message = message.clone();
        set_trail(&mut message, Some(&trail));
        self.follow(to, &message, before_exits, due_ms, unit)
    }

    fn follow(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        due_ms: u64,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let area = &unit.stores.area;
        if !area.has_room_for_follower(message) && self.is_behind_refused(to, area) {
            return Err(EnqueueError::TooManyFollowers);
        }
        area.check_hold(to, message)?;
        self.hold(to, message, before_exits, Some(due_ms), unit)?;
        self.order.record_follower(to, message, due_ms, unit);
        Ok(())
    }

    /// Holds a message until a time, and for any waves.
    fn hold(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        due_ms: Option<u64>,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        if self.sharding.is_some() {
            self.route_hold(to, message, before_exits, due_ms, unit);
            return Ok(());
        }

        let trailer = to_trailer(message, before_exits);
        let first_op = unit.turn.batch.ops().len();
        unit.stores.area.hold_until(
            unit.turn.mqe_now(),
            (to, message),
            &trailer,
            due_ms,
            unit.id,
            &mut unit.turn.batch,
        )?;
        if let Some(due_ms) = due_ms {
            self.order.record_hold(due_ms, to, unit.id);
        }
        self.announce_scheduled_part(to, message, unit);
        let area = &unit.stores.area;
        let unknown_device =
            Some(to).filter(|to| !to.is_class() && !area.has_device(to) && !area.may_enrol(to));
        self.watch_claims(message, first_op, Stay::Held { unknown_device }, unit);
        Ok(())
    }

    /// Keeps a held part of a message group from being reported as missing, wherever its devices are.
    pub(super) fn announce_scheduled_part(
        &self,
        to: DeviceName,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        if let Some(part) = ScheduledPart::of(to, message) {
            unit.note_scheduled_part(&part, Some(message.descriptor.msg_id));
            self.tell_other_members(&Routed::ScheduledPart(part), unit);
        }
    }

    /// Lets the held parts that were cancelled or purged be reported as missing.
    pub(in crate::core) fn forget_withdrawn_parts(&mut self, stores: &mut Stores, turn: &mut Turn) {
        for part in stores.check_scheduled_parts(self.has_whole_fleet(), turn) {
            let mut unit = Unit::begin(stores, turn);
            unit.note_scheduled_part(&part, None);
            self.tell_other_members(&Routed::ScheduledPart(part), &mut unit);
            unit.commit(self);
        }
    }

    pub(in crate::core) fn release(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        release: Release,
        sender: Sender,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let release = if unit.stores.area.has_older_reader() { release.for_older_reader() } else { release };
        if release.wave.is_some() && !release.is_early_end() {
            unit.stores.exit_state.add_attempt(&trail_of(message, None), unit.id, unit.turn.now.wall_ms);
        } else if release.is_retained && message.to_mq(unit.turn.now.wall_ms).is_none() {
            self.free_claims(Some(&trail_of(message, None)), unit);
        }
        if self.sharding.is_some() {
            return self.route_release(to, message, before_exits, release, sender, unit);
        }
        let first_op = unit.turn.batch.ops().len();
        Self::store_release(to, SlotSet::ALL, message, &release, unit)?;
        if may_miss_everyone(&release) {
            self.watch_copying(message, first_op, SLOTS, unit);
        }
        Ok(())
    }

    /// Stores a release for the devices in `scope` that have not had its message. Returns whether there are any.
    pub(super) fn store_release(
        to: DeviceName,
        scope: SlotSet,
        message: &DeviceMessage,
        release: &Release,
        unit: &mut Unit<'_>,
    ) -> Result<bool, EnqueueError> {
        let trail = trail_of(message, None);
        let now = unit.turn.mqe_now();
        let Stores { area, exit_state, .. } = &mut *unit.stores;
        let needs = |member: &DeviceName| exit_state.find_earlier_copy(&trail, member, now.wall_ms).is_none();
        area.accept_release_for(now, (to, scope), (message, release), &needs, unit.id, &mut unit.turn.batch)
    }
}
