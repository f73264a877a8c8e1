//! The messages that wait for their time, as a part of their devices' backlogs.

use std::collections::BTreeSet;

use mq_wire::MsgId;
use store::{Batch, Commit, Id, UnitId};

use super::{EnqueueOutcome, MessageState, MessageView};
use crate::area::Area;
use crate::area::common::{EnqueueError, TrackingError};
use crate::area::groups::CopyStep;
use crate::area::messages::{CopyState, Counter, DeliveryView, Scheduled, Transaction};
use crate::area::registry::Kind;
use crate::{DeviceMessage, DeviceName, Now};

/// The share of the followers' limits up to which messages may wait behind a refused one. The rest stays free for other devices.
const BEHIND_REFUSED_PERCENT_MAX: u64 = 80;

#[doc(hidden)]
impl Area {
    /// Iterates over the scheduled messages, in the order in which they are due.
    pub fn schedule(&self) -> impl Iterator<Item = Scheduled> {
        self.messages.tracking().schedule().iter()
    }

    /// Like [`Self::schedule`], from a time on.
    pub fn schedule_from(&self, due_ms: u64) -> impl Iterator<Item = Scheduled> {
        self.messages.tracking().schedule().iter_from(due_ms)
    }

    /// Like [`Self::schedule`], for the messages to groups.
    pub fn scheduled_for_groups(&self) -> impl Iterator<Item = Scheduled> {
        self.messages.tracking().schedule().for_groups()
    }

    /// Like [`Self::schedule`], for the messages that are addressed to one device.
    pub fn scheduled_for(&self, device: DeviceName) -> impl Iterator<Item = Scheduled> {
        self.messages.tracking().schedule().for_device(device)
    }

    /// Iterates over the messages that have left the schedule to follow their devices, until the peer confirms them.
    pub fn travelling(&self) -> impl Iterator<Item = (Id, DeliveryView)> {
        self.messages.travelling(&self.registry)
    }

    /// Returns the time of the last scheduled message that is due.
    pub fn last_due_ms(&self, now_ms: u64) -> Option<u64> {
        self.messages.tracking().schedule().last_due_ms(now_ms)
    }

    /// Returns a test for the scheduled messages that come before one with this time and id.
    pub fn scheduled_before(&self, due_ms: u64, id: Id) -> impl Fn(&Scheduled) -> bool + Copy {
        let schedule = self.messages.tracking().schedule();
        let position = schedule.position(due_ms, id);
        move |other| schedule.position(other.due_ms, other.id) < position
    }

    /// For the next step of copying a message with this time, pairs each member with the addresses of the scheduled messages
    /// that come before its copy.
    pub fn ahead_of_copies(
        &self,
        original: Id,
        address: DeviceName,
        message: &DeviceMessage,
        due_ms: u64,
    ) -> Vec<(DeviceName, DeviceName)> {
        let tracking = self.messages.tracking();
        let rank = tracking.rank_of_copies(original);
        let is_ahead = |other: &Scheduled| tracking.schedule().precedes_new(other, due_ms, rank);
        let mut groups =
            BTreeSet::from_iter(self.scheduled_for_groups().take_while(is_ahead).map(|it| it.address));
        groups.remove(&address);

        let mut pairs = Vec::new();
        let shortened = self.messages.without_waves(original, message);
        let max = CopyStep::copies_max(shortened.as_ref().unwrap_or(message), self.is_busy());
        for member in self.groups.early_and_next(&self.registry, &self.messages, original, &address, max) {
            let own = self.scheduled_for(member).next().filter(is_ahead).map(|it| it.address);
            let has_member =
                |group: &DeviceName| self.group(group).is_some_and(|group| self.is_member(&group, &member));
            pairs.extend(groups.iter().copied().filter(has_member).chain(own).map(|ahead| (member, ahead)));
        }
        pairs
    }

    /// Returns whether a group's message has copies that are yet to be made.
    pub fn is_being_copied(&self, msg_id: MsgId) -> bool {
        self.messages.tracking().is_being_copied(msg_id)
    }

    /// Describes a scheduled message as if it were waiting. Only its stored record has its priority and expiry.
    pub fn scheduled_view(&self, id: Id) -> Option<MessageView> {
        let kept = self.kept_message(id)?;
        Some(MessageView {
            uid: self.messages.uid(id),
            id,
            place: kept.location,
            priority: 0,
            persistent: true,
            bytes: (kept.bytes as u32).saturating_sub(kept.trailer_bytes),
            expiry_ms: None,
            deliveries: 0,
            state: MessageState::Waiting,
        })
    }

    /// Checks the limits for holding a message behind a scheduled one.
    pub fn check_hold(&self, to: DeviceName, message: &DeviceMessage) -> Result<(), EnqueueError> {
        if self.messages.is_low_on_disk() {
            return Err(EnqueueError::NoRoom { device: to });
        }
        let tracking = self.messages.tracking();
        let has_room = tracking.has_room_for_follower(message, self.settings.total_bytes_max, 100);
        if tracking.is_enabled() && has_room { Ok(()) } else { Err(EnqueueError::BehindScheduled) }
    }

    /// Returns whether a message may wait behind one that its destination refuses.
    pub fn has_room_for_follower(&self, message: &DeviceMessage) -> bool {
        self.messages.tracking().has_room_for_follower(
            message,
            self.settings.total_bytes_max,
            BEHIND_REFUSED_PERCENT_MAX,
        )
    }

    /// Records in `commit` the outcome of a due message that has not entered, and returns whether it now has a record for that.
    /// Call it before [`Self::complete_step`].
    pub fn record_refused(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        state: CopyState,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> bool {
        if to.is_class() && self.registry.find(&to).is_none() {
            self.create(self.registry.propose(to, Kind::Group), batch);
        }

        let mut tx = Transaction::continuing(commit);
        let is_recorded = self.messages.record_refused(&self.registry, to, message, state, &mut tx, batch);
        *commit = self.messages.save(tx, None);
        is_recorded
    }

    /// Returns whether a message is the dead letter of such a one.
    pub fn was_refused(&self, to: DeviceName, message: &DeviceMessage) -> bool {
        self.messages.tracking().was_refused(&self.registry, to, message)
    }

    /// Records the outcome of a held message that will not enter, if that is a member's copy. Call it before [`Self::complete_step`].
    pub fn end_held_copy(&mut self, id: Id, state: CopyState) {
        self.messages.end_held_copy(id, state);
    }

    /// Deletes a scheduled message, and counts it as purged.
    pub fn cancel_scheduled(&mut self, id: Id, batch: &mut Batch) {
        let mut tx = Transaction::default();
        let device = self.kept_message(id).and_then(|kept| self.registry.device_number(&kept.address));
        match device {
            // This drains the store, so it may use a full disk's reserve.
            Some(device) => self.messages.count(device, Counter::Purged, 1, &mut tx),
            None => self.messages.count_lazily(None, Counter::Purged, 1, &mut tx),
        }
        self.messages.cancel_scheduled(id, &mut tx);
        self.messages.commit(tx, batch);
    }

    /// Gives a scheduled message the time [`Scheduled::RETURNED_MS`].
    pub fn return_scheduled(&mut self, scheduled: Scheduled, batch: &mut Batch) {
        self.messages.return_scheduled(scheduled);
        self.messages.commit(Transaction::default(), batch);
    }

    /// Checks that a peer's batch overtakes no due message, and that those which come ahead of their time can be held. Only the
    /// peer's limit applies to them, because a refusal would hold up the device's later messages until they were due.
    pub(super) fn check_forwarded(
        &self,
        now: Now,
        to: DeviceName,
        has_early: bool,
    ) -> Result<(), EnqueueError> {
        if self.scheduled_for(to).next().is_some_and(|first| first.due_ms <= now.wall_ms) {
            return Err(EnqueueError::BehindScheduled);
        }
        if has_early && !self.messages.tracking().is_enabled() {
            return Err(EnqueueError::Tracking(TrackingError::StoreNotUpgraded));
        }
        Ok(())
    }

    /// Holds a message that has followed its device. The peer has sent its summary, as for any moved copy.
    pub(super) fn hold_forwarded(
        &mut self,
        now: Now,
        to: DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<Option<Id>, EnqueueError> {
        let mut message = message.clone();
        if self.wants_summary(&message) {
            let mut properties = message.flat_properties();
            properties.retain(|(name, _)| !name.ends_with("mqe_summary"));
            _ = message.set_flat_properties(&properties);
        }
        let mut admission = self.plan_hold(now, (to, &message), 0, None, batch)?;
        self.messages.restore_rank(&mut admission.plan);
        Ok(match self.apply(now, admission, unit, batch) {
            EnqueueOutcome::Stored(uid) => Some(uid.id),
            EnqueueOutcome::Expired => None,
        })
    }
}
