//! Scheduled and retained messages, rollouts and results (devices.md#releases). The caller decides when a held message is
//! released, because a hub releases it to other stores.

use mq_wire::MsgId;
use store::{Batch, Commit, Id, UnitId};

use super::admission::Admission;
use crate::area::Area;
use crate::area::common::{
    EnqueueError, OnboardError, Release, Rollout, RolloutRequest, RolloutStep, TrackingError, Version,
    WaveCounts,
};
use crate::area::messages::{
    CopyRef, DeliveryView, KeptMessage, KeptStats, Route, Selection, Transaction, Treatment,
};
use crate::area::registry::Kind;
use crate::result::DeviceResult;
use crate::slots::SlotSet;
use crate::{DeviceMessage, DeviceName, Now, digest};

/// The group under whose name held messages are stored. They never enter its queue.
const HOLDER: &str = "held";

/// The effect of an operator's request to send a current message again.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Resend {
    /// The current message.
    pub message: KeptMessage,
    /// Whether it is not sent, because this or a newer version is waiting for the device already.
    pub is_waiting: bool,
}

impl Area {
    /// Decides how a new message is accepted. Fails if it cannot be kept as it asks.
    #[doc(hidden)]
    pub fn treatment(
        &self,
        now: Now,
        to: DeviceName,
        message: &DeviceMessage,
    ) -> Result<Treatment, EnqueueError> {
        let treatment = self.messages.treatment(now, to, message).map_err(EnqueueError::Tracking)?;
        // Only all members together know whether a group exists.
        if treatment != Treatment::Ordinary && !self.messages.is_sharded() {
            self.check_routing(to, message)?;
            if to.is_class() && !self.may_keep_for(&to) {
                return Err(EnqueueError::UnknownClass { address: to });
            }
            if let Some(group) =
                self.messages.wave_groups(message).into_iter().find(|it| self.groups.get(it).is_none())
            {
                return Err(EnqueueError::Tracking(TrackingError::UnknownWave(group)));
            }
        }
        Ok(treatment)
    }

    /// Returns whether a group exists, or has lost its members but still has a current message that must stay replaceable.
    #[doc(hidden)]
    pub fn may_keep_for(&self, group: &DeviceName) -> bool {
        self.groups.get(group).is_some()
            || self.messages.tracking().current().any(|(_, address)| address == *group)
    }

    /// Returns a version that no store has used.
    #[doc(hidden)]
    pub fn new_version(&self, batch: &mut Batch) -> Version {
        Version(digest(&[&self.settings.identity.0[..], &batch.new_unit().0.as_u64().to_be_bytes()].concat()))
    }

    /// Accepts a message with [`Treatment::Held`] as part of `unit`. The trailer is stored after its data.
    #[doc(hidden)]
    pub fn hold(
        &mut self,
        now: Now,
        (to, message): (DeviceName, &DeviceMessage),
        trailer: &[u8],
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        self.hold_until(now, (to, message), trailer, None, unit, batch)
    }

    /// Like [`Self::hold`]. With a time, it holds any message as if that were scheduled for it.
    #[doc(hidden)]
    pub fn hold_until(
        &mut self,
        now: Now,
        (to, message): (DeviceName, &DeviceMessage),
        trailer: &[u8],
        due_ms: Option<u64>,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<(), EnqueueError> {
        let extended = (!trailer.is_empty()).then(|| {
            let payload = [&message.payload[..], trailer].concat().into();
            DeviceMessage { payload, file: None, ..message.clone() }
        });
        let stored = extended.as_ref().unwrap_or(message);
        let admission = self.plan_hold(now, (to, stored), trailer.len() as u32, due_ms, batch)?;
        self.apply(now, admission, unit, batch);
        Ok(())
    }

    /// Plans the holding of a message, which only the disk space can refuse.
    pub(super) fn plan_hold<'a>(
        &self,
        now: Now,
        (to, message): (DeviceName, &'a DeviceMessage),
        trailer_bytes: u32,
        due_ms: Option<u64>,
        batch: &mut Batch,
    ) -> Result<Admission<'a>, EnqueueError> {
        let holder = DeviceName::of_class(HOLDER).map_err(|_| EnqueueError::UnknownDevice { device: to })?;
        let mut admission = self.plan_for_group(now, holder, message)?;
        let version = self.new_version(batch);
        self.messages.plan_hold(now, (&mut admission.plan, trailer_bytes), to, version, due_ms);
        Ok(admission)
    }

    /// Accepts a release for the members of a group within `scope`, as part of `unit`. Returns whether it stores
    /// the message.
    #[doc(hidden)]
    pub fn accept_release(
        &mut self,
        now: Now,
        recipients: (DeviceName, SlotSet),
        release: (&DeviceMessage, &Release),
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<bool, EnqueueError> {
        self.accept_release_for(now, recipients, release, &|_| true, unit, batch)
    }

    /// Like [`Self::accept_release`], but draws a percentage only from the members for which `needs` holds.
    #[doc(hidden)]
    pub fn accept_release_for(
        &mut self,
        now: Now,
        (address, scope): (DeviceName, SlotSet),
        (message, release): (&DeviceMessage, &Release),
        needs: &dyn Fn(&DeviceName) -> bool,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<bool, EnqueueError> {
        let selection =
            self.groups.select((&address, &scope), release, needs, &self.registry, &self.messages);
        let record = || {
            self.messages.release_record(
                now,
                (address, message),
                Some((release, selection.unwrap_or(Selection::All))),
            )
        };
        let mut admission = selection.map(|_| self.plan_for_group(now, address, message)).transpose()?;
        admission.iter_mut().for_each(|admission| admission.plan.set_record(record()));
        self.messages.stage_release(record(), Some(*release), unit);
        if let Some(mut admission) = admission {
            self.messages.overflow_if_full(&mut admission.plan);
            self.apply(now, admission.with_scope(scope), unit, batch);
        }
        Ok(selection.is_some())
    }

    /// Returns whether a message is held or current.
    #[doc(hidden)]
    pub fn is_kept(&self, id: Id) -> bool {
        self.messages.tracking().is_kept(id)
    }

    /// Returns whether a prepared unit holds another version of a group's message.
    #[doc(hidden)]
    pub fn has_prepared_version(&self, message: &KeptMessage) -> bool {
        message.subject.is_some_and(|subject| self.messages.tracking().has_staged_subject(subject))
    }

    /// Returns whether a message is kept, and has no copying in progress.
    #[doc(hidden)]
    pub fn is_only_kept(&self, id: Id) -> bool {
        self.messages.reports().is_kept(id)
    }

    /// Returns whether any message is held or current.
    #[doc(hidden)]
    pub fn has_kept(&self) -> bool {
        self.messages.tracking().has_kept()
    }

    /// Describes a message that is held or current. A current one has no location until its copying begins.
    #[doc(hidden)]
    pub fn kept_message(&self, id: Id) -> Option<KeptMessage> {
        self.messages.kept_message(id)
    }

    /// Returns the numbers of held and current messages.
    #[doc(hidden)]
    pub fn kept_stats(&self) -> KeptStats {
        self.messages.tracking().kept_stats()
    }

    /// Iterates over the messages that wait only for their time, with that time, earliest first.
    #[doc(hidden)]
    pub fn scheduled(&self) -> impl Iterator<Item = (u64, Id)> {
        self.schedule().map(|scheduled| (scheduled.due_ms, scheduled.id))
    }

    /// Iterates over the current messages, oldest first.
    #[doc(hidden)]
    pub fn current(&self) -> impl Iterator<Item = Id> {
        self.messages.tracking().current().map(|(id, _)| id)
    }

    /// Iterates over the current messages and those that a halt would make current again, oldest first.
    #[doc(hidden)]
    pub fn current_and_previous(&self) -> impl Iterator<Item = Id> {
        self.messages.tracking().current_and_previous()
    }

    /// Deletes the current messages of a member that is leaving. The hub sends them again if it returns.
    #[doc(hidden)]
    pub fn forget_current(&mut self, batch: &mut Batch) {
        let mut tx = Transaction::default();
        self.messages.forget_current(&mut tx);
        self.messages.commit(tx, batch);
    }

    /// Iterates over the rollouts whose messages are held here, oldest first.
    #[doc(hidden)]
    pub fn rollouts(&self) -> impl Iterator<Item = (Id, &Rollout)> {
        self.messages.tracking().rollouts()
    }

    /// Returns the action that a rollout needs now.
    #[doc(hidden)]
    pub fn rollout_step(&self, now: Now, id: Id) -> Option<RolloutStep> {
        self.messages.tracking().rollout_step(id, now.wall_ms)
    }

    /// Records in `commit` that a rollout has taken its step, or without one, that a scheduled message was released.
    #[doc(hidden)]
    pub fn complete_step(&mut self, id: Id, step: Option<RolloutStep>, commit: &mut Commit) {
        let mut tx = Transaction::continuing(commit);
        self.messages.complete_step(id, step, &mut tx);
        *commit = self.messages.save(tx, None);
    }

    /// Judges a rollout by the counts of its waves in all stores.
    #[doc(hidden)]
    pub fn review_rollout(&mut self, id: Id, counts: &[WaveCounts], batch: &mut Batch) {
        self.messages.review_rollout(id, counts, true);
        self.messages.commit(Transaction::default(), batch);
    }

    /// Halts a rollout if the counts of only some stores show too many failures.
    #[doc(hidden)]
    pub fn review_failures(&mut self, id: Id, counts: &[WaveCounts], batch: &mut Batch) {
        self.messages.review_rollout(id, counts, false);
        self.messages.commit(Transaction::default(), batch);
    }

    /// Iterates over the versions whose rollouts continue, wherever their messages are held.
    #[doc(hidden)]
    pub fn running_versions(&self) -> impl Iterator<Item = (MsgId, Version)> {
        self.messages.tracking().running_versions()
    }

    /// Iterates over the versions whose rollouts have ended, and may yet be halted.
    #[doc(hidden)]
    pub fn ended_versions(&self) -> impl Iterator<Item = (MsgId, Version)> {
        self.messages.tracking().ended_versions()
    }

    /// Returns whether a version's rollout has ended without completing.
    #[doc(hidden)]
    pub fn is_abandoned(&self, version: Version) -> bool {
        self.messages.tracking().is_abandoned(version)
    }

    /// Describes the delivery of one version, if it has a record here.
    #[doc(hidden)]
    pub fn delivery_of_version(&self, msg_id: MsgId, version: Version) -> Option<DeliveryView> {
        self.messages.tracking().delivery_of_version(msg_id, version)
    }

    /// Checks a request about a rollout. `from` is an application's message, whose user needs the authority to cancel.
    #[doc(hidden)]
    pub fn check_rollout_request(
        &self,
        (msg_id, request): (MsgId, RolloutRequest),
        from: Option<&DeviceMessage>,
        unit: Option<UnitId>,
    ) -> Result<(), TrackingError> {
        let tracking = self.messages.tracking();
        from.map_or(Ok(()), |from| tracking.check_cancellation(msg_id, from, unit))?;
        if tracking.has_staged_rollout(msg_id, unit) {
            Ok(())
        } else {
            tracking.check_request(msg_id, request).map(drop)
        }
    }

    /// Accepts a request about a rollout as part of `unit`.
    #[doc(hidden)]
    pub fn accept_rollout_request(
        &mut self,
        request: (MsgId, RolloutRequest),
        from: Option<&DeviceMessage>,
        unit: UnitId,
    ) -> Result<(), TrackingError> {
        self.check_rollout_request(request, from, Some(unit))?;
        self.messages.stage_request(request, unit);
        Ok(())
    }

    /// Accepts a device's result for its copy of a message, as part of `unit`.
    #[doc(hidden)]
    pub fn accept_result(
        &mut self,
        device: &DeviceName,
        (msg_id, result): (MsgId, DeviceResult),
        unit: UnitId,
    ) -> Result<(), TrackingError> {
        let number = self.registry.device_number(device).ok_or(TrackingError::NoCopy(msg_id))?;
        let at = self.messages.copy_for_result(number, msg_id, &result)?;
        self.messages.stage_result(at, result, unit);
        Ok(())
    }

    /// Returns the text of a copy's failure.
    #[doc(hidden)]
    pub fn failure_text(&self, at: CopyRef) -> Option<&str> {
        self.messages.tracking().failure_text(at)
    }

    /// Returns what [`Self::resend_current`] would do.
    #[doc(hidden)]
    pub fn plan_resend(&self, device: &DeviceName, only: Option<MsgId>) -> Result<Vec<Resend>, OnboardError> {
        let device = self.served(device)?;
        let current = self.groups.current_for(device, &self.messages).filter_map(|id| self.kept_message(id));
        let resend = |message: KeptMessage| Resend {
            message,
            is_waiting: self.messages.awaits_version(device, message.id),
        };
        Ok(current.filter(|message| only.is_none_or(|only| only == message.msg_id)).map(resend).collect())
    }

    /// Returns the rollouts in progress that [`Self::resend_current`] would send again, with their next releases.
    #[doc(hidden)]
    pub fn resent_rollouts(&self, device: &DeviceName) -> Vec<MsgId> {
        let held =
            self.served(device).map(|device| self.messages.repeatable_rollouts(device)).unwrap_or_default();
        held.into_iter().map(|(msg_id, _)| msg_id).collect()
    }

    /// Sends a device the current messages of its groups again, or only the one with this MsgId.
    #[doc(hidden)]
    pub fn resend_current(
        &mut self,
        device: &DeviceName,
        only: Option<MsgId>,
        batch: &mut Batch,
    ) -> Result<Vec<Resend>, OnboardError> {
        let planned = self.plan_resend(device, only)?;
        let device = &self.registry[self.served(device)?.number];
        self.groups.resend(device, only, &mut self.messages);
        self.messages.commit(Transaction::default(), batch);
        Ok(planned)
    }

    /// Plans a message that only the disk space can refuse, for a group that need not exist.
    fn plan_for_group<'a>(
        &self,
        now: Now,
        address: DeviceName,
        message: &'a DeviceMessage,
    ) -> Result<Admission<'a>, EnqueueError> {
        if self.messages.is_low_on_disk() {
            return Err(EnqueueError::NoRoom { device: address });
        }
        let found = self.registry.find(&address).filter(|found| found.is_group());
        let new = found.is_none().then(|| self.registry.propose(address, Kind::Group));
        let to = new.as_ref().or(found).ok_or(EnqueueError::UnknownClass { address })?;
        let plan = self.messages.plan_unchecked(now, (&self.registry, to), message, Route::ORDINARY);
        Ok(Admission { number: to.number, new, plan })
    }
}
