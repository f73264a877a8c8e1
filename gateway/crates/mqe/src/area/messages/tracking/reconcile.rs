//! Decides which copies of a message with a key are made and withdrawn (devices.md#versions).
//!
//! Events only change facts: the flags of a version, and each device's mark and receipt for it. The copying, a join, a poll and
//! a send then ask [`Messages::obsolete_outcome`] whether a copy must go, and [`Messages::need`] whether one is missing.

mod arrivals;
mod brought_failures;
mod conversion;
mod going_back;
mod halts;
mod holdings;
mod peer_waves;
mod recount;
mod standing;
mod stuck;

use mq_wire::MsgId;
use store::Id;

use super::Tracking;
use super::extras::Selection;
use super::marks::{Mark, Receipt, Withheld};
use super::rank::{Ranked, is_newer};
use super::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Record};
use super::replace::{Slot, SlotRange};
use super::versions::{Head, Subject};
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Ending, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};
pub(crate) use arrivals::Checksum;
pub(super) use peer_waves::Lack;
pub(super) use recount::RepeatedCopies;
pub use recount::RepeatsElsewhere;
pub use standing::{Difference, RollbackCounts, VersionStanding};
pub use stuck::{Stuck, StuckSearch};

/// When a member that lacks a current message gets a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// At once, because it has not had its turn.
    Now,
    /// When it asks, because its last copy was dropped, and a new one for an offline device would be dropped again.
    WhenAsked,
}

impl CopyState {
    /// Returns whether the copy has gone without a decision about its device.
    pub(super) fn has_lapsed(self) -> bool {
        matches!(self, Self::Cancelled | Self::Expired | Self::Replaced)
    }
}

impl Tracking {
    pub(super) fn head_of(&self, record: &Record) -> Option<Head> {
        self.versions.get(record.version()?)
    }

    pub(super) fn head_with_id(&self, id: Id) -> Option<Head> {
        self.head_of(self.records.get(id)?)
    }

    /// Returns whether a record's waiting copies must not be sent. A retry goes to devices that have had the version.
    pub(super) fn is_halted(&self, record: &Record) -> bool {
        self.head_of(record).is_some_and(|head| head.is_halted) && !record.is_retry()
    }

    /// Returns whether a finished copy stands in the way of older versions that are in use: its device has had it, or someone has
    /// decided against it for that device. That can be a copy that was given up in doubt, so only a rollback overrules it.
    fn covers(&self, record: &Record, state: CopyState) -> bool {
        let is_recalled = || self.head_of(record).is_some_and(|head| head.is_recalled);
        state == CopyState::Delivered || !(state.is_pending() || state.has_lapsed() || is_recalled())
    }

    /// Returns whether a copy is a confirmed message with a key, but no version. It must stay in the index until its device
    /// confirms a later one, which may never arrive.
    fn stands_for_receipt(&self, at: CopyRef) -> bool {
        self.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Delivered)
            && self.records.get(at.record).is_some_and(|it| it.key.is_some() && it.version().is_none())
    }

    /// Iterates over the records of a device's pending copies that can be replaced.
    pub(super) fn pending_records(&self, number: DeviceNumber) -> impl Iterator<Item = &Record> {
        self.pending_in(Slot::all_of(number))
    }

    fn pending_in(&self, range: SlotRange) -> impl Iterator<Item = &Record> {
        let copies = self.records.replaceable.range(range).map(|(_, at)| *at);
        let pending =
            copies.filter(|at| self.records.copy_at(*at).is_some_and(|copy| copy.state.is_pending()));
        pending.filter_map(|at| self.records.get(at.record))
    }

    /// Returns the last copy in a slot that its device has confirmed. A put by a slow clock can arrive last.
    pub(super) fn last_confirmed_in(&self, slot: Slot) -> Option<(CopyRef, &Record)> {
        let copies = self.records.replaceable.range(slot.copies(false)).map(|(_, at)| *at);
        let confirmed =
            copies.filter(|at| self.records.copy_at(*at).is_some_and(|it| it.state == CopyState::Delivered));
        let last = confirmed.max_by_key(|at| self.records.copy(*at).map_or(at.record, |(id, _)| id))?;
        Some((last, self.records.get(last.record)?))
    }

    /// Iterates over the records of a version's releases.
    pub(super) fn releases_of(&self, version: Version) -> impl Iterator<Item = Id> {
        let heads = self.versions.get(version).into_iter();
        let records = heads.flat_map(|head| self.records.with_msg_id(head.msg_id, FIRST_ID));
        records.filter(move |(_, record)| record.version() == Some(version)).map(|(id, _)| id)
    }

    /// Iterates over the copies of a version that are counted.
    pub(super) fn copies_of(&self, version: Version) -> impl Iterator<Item = (CopyRef, DeviceCopy)> {
        let copies = self.releases_of(version).flat_map(|id| self.records.copies(CopyRef::all_in(id)));
        copies.map(|(at, _, copy)| (at, copy))
    }

    pub(crate) fn has_versions(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Returns whether a message is remembered as one that has been replaced, which devices may lack.
    pub(crate) fn is_remembered_as_replaced(&self, msg_id: MsgId) -> bool {
        self.versions.replaced_with(msg_id).next().is_some()
    }

    pub(crate) fn is_owed_to_any(&self, version: Version) -> bool {
        self.versions.devices_with(version, Mark::Owed).next().is_some()
    }

    /// Returns whether a device waits for another release of a rollout.
    pub(super) fn is_requested(&self, version: Version) -> bool {
        self.requested.contains(&version)
    }

    /// Returns whether a device holds a version with another's key that has been rolled back.
    fn holds_recalled(&self, version: Version, number: DeviceNumber) -> bool {
        let held = self.versions.get(version).and_then(|head| self.versions.held(head.subject?.key, number));
        held.is_some_and(|(_, head)| head.is_recalled)
    }

    /// Returns whether a device holds a later version than a message whose id says nothing about its age.
    fn holds_later(&self, number: DeviceNumber, record: &Record) -> bool {
        Subject::of(record).is_some_and(|Subject { key, put_time, .. }| {
            self.versions.later_than(key, put_time).any(|version| {
                self.versions.receipt(version, number) == Receipt::Held
                    && self.mark(version, number) != Mark::Unserved
            })
        })
    }
}

impl Messages {
    /// Returns whether a member of a current message's group has yet to get it.
    pub(crate) fn need(&self, current: Id, device: &Recipient, registry: &Registry) -> Option<Need> {
        let record = self.tracking.records.get(current)?;
        let kept = record.kept().filter(|kept| kept.is_current && !kept.is_previous)?;
        let epoch = registry.slot_rules().map_or(u64::MAX, |rules| rules.epoch);
        let is_deferred =
            kept.deferral.as_ref().is_some_and(|it| epoch <= it.last_epoch && it.slots.covers(&device.name));
        match self.tracking.mark(record.version()?, device.number) {
            _ if is_deferred || device.is_retiring() => None,
            Mark::Unserved => Some(Need::Now),
            Mark::Owed => Some(Need::WhenAsked),
            Mark::Served | Mark::Failed => None,
        }
    }

    /// Returns whether a device may lack a current message or a rollout whose copy was dropped, after updating its marks. A refusal is
    /// left out of them, because a rollback can still undo it.
    pub(crate) fn has_owed_versions(&mut self, device: &Recipient) -> bool {
        self.tracking.versions.may_owe(device.number) && {
            self.update_marks(device, |state| state == CopyState::Delivered);
            self.tracking.versions.check_owes(device.number)
        }
    }

    /// Asks for another release of the running rollouts that a device is owed. With sharding, only the hub has
    /// their messages, so the request travels with the counts.
    pub(crate) fn request_rollouts(&mut self, device: &Recipient, is_member: impl Fn(&DeviceName) -> bool) {
        let tracking = &self.tracking;
        let is_wanted = |version: &Version| {
            tracking.mark(*version, device.number) == Mark::Owed
                && !tracking.unmatched.contains(&(device.number, *version))
                && tracking
                    .versions
                    .get(*version)
                    .and_then(|it| it.subject)
                    .is_some_and(|it| is_member(&it.address))
                && tracking
                    .releases_of(*version)
                    .last()
                    .is_some_and(|id| self.obsolete_outcome(device, id).is_none())
        };
        let wanted = Vec::from_iter(tracking.running_versions().map(|(_, it)| it).filter(is_wanted));
        self.tracking.requested.extend(wanted);
    }

    /// Returns whether a member's copy is a further one of its version, or is made because of a rollback. Such a copy is exempt.
    pub(crate) fn is_further_copy(&self, original: Id, number: DeviceNumber) -> bool {
        let Some((version, selection)) = self.tracking.selection(original) else { return false };
        matches!(selection, Selection::Failed)
            || self.tracking.is_counted(version, number)
            || self.reports.is_kept(original) && self.tracking.holds_recalled(version, number)
    }

    /// Returns the next to copy of the current messages that a device lacks: the latest with its key that would be delivered.
    pub(crate) fn choose_copy(&self, device: &Recipient, lacking: impl Iterator<Item = Id>) -> Option<Id> {
        let records = lacking.filter_map(|id| Some((id, self.tracking.records.get(id)?)));
        let mut deliverable = records.filter(|record| self.would_deliver(device, *record)).peekable();
        let (_, first) = *deliverable.peek()?;
        let same_key = deliverable.filter(|(_, it)| it.queue == first.queue && it.key == first.key);
        same_key.max_by_key(|(_, record)| record.put_time()).map(|(id, _)| id)
    }

    /// Turns a device's [`Need::WhenAsked`] into [`Need::Now`], because it is about to leave.
    pub(crate) fn expedite(&mut self, current: Id, device: &Recipient, registry: &Registry) {
        if self.has_owed_versions(device)
            && self.need(current, device, registry) == Some(Need::WhenAsked)
            && self.choose_copy(device, [current].into_iter()).is_some()
            && let Some((version, _)) = self.tracking.selection(current)
        {
            self.tracking.void(version, device.number);
        }
    }

    fn would_deliver(&self, device: &Recipient, (id, record): Ranked<'_>) -> bool {
        record.kept().is_some_and(|kept| kept.expiry_ms.is_none_or(|at_ms| at_ms > self.now.wall_ms))
            && self.obsolete_outcome(device, id).is_none()
            && record.version().is_some_and(|it| !self.tracking.unmatched.contains(&(device.number, it)))
    }

    /// Returns whether a device still has a copy of a current message, or of a newer one with its key, waiting.
    pub(crate) fn awaits_version(&self, to: &Recipient, current: Id) -> bool {
        let Some(record) = self.tracking.records.get(current) else { return false };
        let is_older = |other: &Record| record.put_time().compare(other.put_time()).is_gt();
        let mut newer = self.versions(to, record).filter(|(_, other)| !is_older(other));
        newer.any(|(at, _)| self.tracking.records.copy_at(at).is_some_and(|copy| copy.state.is_pending()))
            || self.tracking.held_record(record.msg_id, to.name).is_some()
    }

    /// Returns the outcome of a message that the device should no longer get. `id` is that of its record.
    pub(crate) fn obsolete_outcome(&self, to: &Recipient, id: Id) -> Option<Outcome> {
        let record = self.tracking.records.get(id)?;
        let is_withheld = self.tracking.is_halted(record)
            && record.extras.as_ref().is_none_or(|extras| extras.unreleased.is_none());
        if is_withheld { Some(Outcome::Cancelled) } else { self.outcome_despite_halt(to, id) }
    }

    /// Like [`Self::obsolete_outcome`], for the retry of a dead letter.
    pub(super) fn outcome_despite_halt(&self, to: &Recipient, id: Id) -> Option<Outcome> {
        let record = self.tracking.records.get(id)?;
        match record.extras.as_ref().and_then(|extras| extras.unreleased) {
            Some(Ending::Replaced) => Some(Outcome::Replaced),
            Some(Ending::Expired) => Some(Outcome::Expired),
            Some(_) => Some(Outcome::Cancelled),
            None if record.is_cancelled => Some(Outcome::Cancelled),
            None if !to.is_held() && self.tracking.is_stopped_here(record) => Some(Outcome::Cancelled),
            None => self.is_outranked(to, (id, record)).then_some(Outcome::Replaced),
        }
    }

    /// Returns whether a device has a newer version, or will get one. It is enough that it was meant to, unless the message is a
    /// version that is still in use, in the device's queue, or withheld from it.
    pub(super) fn is_outranked(&self, to: &Recipient, (id, record): Ranked<'_>) -> bool {
        let state_at = |at| self.tracking.records.copy_at(at).map(|copy| copy.state);
        let is_queued = || {
            let mut copies = self.versions(to, record);
            copies.any(|(at, _)| at.record == id && state_at(at).is_some_and(CopyState::is_pending))
        };
        let is_withheld = || {
            record.version().is_some_and(|it| self.tracking.versions.withheld(it, to.number) != Withheld::No)
        };
        let is_uncovered = |at, other| {
            state_at(at).is_some_and(|state| !state.is_pending() && !self.tracking.covers(other, state))
                && self
                    .tracking
                    .head_of(record)
                    .is_some_and(|head| head.is_in_use() || is_queued() || is_withheld())
        };
        let mut versions = self.versions(to, record).rev();
        versions.any(|(at, other)| is_newer((at.record, other), (id, record)) && !is_uncovered(at, other))
            || record.has_late_id()
                && !to.is_held()
                && (self.tracking.holds_later(to.number, record)
                    || self.tracking.repeats_held(record, to.number))
    }

    /// Returns whether a stored message was cancelled or replaced.
    pub(crate) fn is_obsolete(&self, to: &Recipient, id: Id) -> bool {
        self.tracking.records.find(id).is_some_and(|at| self.obsolete_outcome(to, at.record).is_some())
    }

    /// Makes a new copy replaceable, and withdraws the older versions that are waiting.
    pub(super) fn replace_older(&mut self, to: &Recipient, at: CopyRef, tx: &mut Transaction) {
        let Some(record) = self.tracking.records.get(at.record) else { return };
        let own_slot = Slot::new(to.number, record);
        let any_key = self.is_newest_only(to, &record.queue);
        let versions = Vec::from_iter(self.older_versions(to, (at.record, record)));
        self.tracking.records.set_replaceable(own_slot, at, true);
        self.note_recipient(to, at.record);
        for (slot, older) in versions {
            self.tracking.pass_on_starvation(older, at.record);
            let is_finished =
                self.tracking.records.copy_at(older).is_some_and(|copy| !copy.state.is_pending());
            if is_finished {
                self.tracking.cover_older(older, any_key);
            }
            if self.withdraw_copy(to, older, Outcome::Replaced, tx)
                || slot == own_slot && self.tracking.stands_for_receipt(older)
            {
                continue;
            }
            let can_go_back = || self.tracking.versions.in_use_with(slot.key(), false).next().is_some();
            // A start takes the copy with the highest id for the latest, which after a rollback would be this one.
            if older.record > at.record || is_finished && can_go_back() {
                self.tracking.records.forget_replaceable(slot, older);
            } else {
                self.tracking.records.set_replaceable(slot, older, false);
            }
        }
    }

    /// Withdraws a waiting message that was cancelled or replaced while that could not be done. Returns whether it did.
    pub(crate) fn withdraw_if_obsolete(&mut self, to: &Recipient, id: Id, tx: &mut Transaction) -> bool {
        let Some(at) = self.tracking.records.find(id) else { return false };
        let Some(outcome) = self.obsolete_outcome(to, at.record) else { return false };
        let Some((_, copy)) = self.tracking.records.copy(at) else { return false };
        match copy.state {
            _ if copy.number != to.number => false,
            CopyState::Waiting => !self.withdraw_copy(to, at, outcome, tx),
            // The device's previous store may have had it, so the record must not say that it was withdrawn in time.
            CopyState::InDoubt => {
                self.can_withdraw(to, id) && self.finish_id(to, id, Outcome::Forced(None), tx)
            }
            _ => false,
        }
    }
}
