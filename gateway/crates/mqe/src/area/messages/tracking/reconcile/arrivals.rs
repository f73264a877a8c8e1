//! Compares what a device brings from a peer with the versions here.
//!
//! An application puts a list once for each gateway, so the MsgIds and put times differ and only the data can show that it is the
//! same: the version here with that data is the message's *counterpart*. A move is not a join, so the device is *assumed* to
//! have the current versions too, and `status` names it unless it has brought their data or a later message.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use store::Id;

use crate::DeviceMessage;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt, Withheld};
use crate::area::messages::tracking::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Origin, Record};
use crate::area::messages::tracking::replace::{Key, Slot, SlotRange};
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::{Head, Subject};

/// The resolution of a put time, which is rounded down.
const PUT_TIME_STEP_MS: u64 = 10;

/// The length and the CRC-32 of a version's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Checksum(pub(crate) u64);

impl Checksum {
    pub(crate) fn of(message: &DeviceMessage) -> Self {
        Self((message.payload.len() as u64) << 32 | u64::from(crc32fast::hash(&message.payload)))
    }
}

impl Record {
    pub(in crate::area::messages::tracking) fn checksum(&self) -> Option<Checksum> {
        self.extras.as_ref()?.checksum
    }
}

impl Tracking {
    /// Returns whether a device has come from a peer, and has had no message with a version's key here since.
    pub(super) fn is_assumed(&self, version: Version, number: DeviceNumber) -> bool {
        self.versions.receipt(version, number) == Receipt::Again
            && matches!(self.mark(version, number), Mark::Served | Mark::Failed)
    }

    /// Returns whether a message has come from a peer.
    pub(in crate::area::messages::tracking) fn is_brought(&self, record: &Record) -> bool {
        record.origin != Origin::Local && !self.is_sharded
    }

    /// Returns whether a message has come from a peer, and has the data of a version.
    pub(super) fn has_brought_data_of(&self, record: &Record, head: Head) -> bool {
        self.is_brought(record) && head.checksum.is_some() && record.checksum() == head.checksum
    }

    /// Returns whether a message has come from a peer, and has failed at a device.
    pub(super) fn has_brought_failure(&self, record: &Record, number: DeviceNumber) -> bool {
        let result = || self.reporting_copies(number, record.msg_id).next()?.1.result.state();
        self.is_brought(record) && result().is_some_and(ResultState::is_failure)
    }

    /// Returns the version here with the group, key and data of a message from a peer. The same data can be put again, so that is
    /// the one with the nearest put time, and never one that had ended before the message was put.
    pub(super) fn counterpart(&self, record: &Record) -> Option<(Version, Head)> {
        if !self.is_brought(record) {
            return None;
        }
        let put_ms = record.put_time().wall_ms();
        let with_key = self.versions.with_key(Slot::new(DeviceNumber::NONE, record).key());
        let latest_first = with_key.rev().filter_map(|version| Some((version, self.versions.get(version)?)));
        let is_same = |(_, head): &(Version, Head)| {
            self.has_brought_data_of(record, *head)
                && head.subject.is_some_and(|it| it.address == record.address)
                && !self.had_ended_before(*head, record)
                && (!head.is_adopted || head.msg_id == record.msg_id)
        };
        latest_first
            .filter(is_same)
            .min_by_key(|(_, head)| Some(put_ms?.abs_diff(head.put_time().wall_ms()?)))
    }

    /// Returns whether a version had been stopped or replaced by the time that a message was put.
    fn had_ended_before(&self, head: Head, record: &Record) -> bool {
        if head.is_current || head.is_running {
            return false;
        }
        let latest_put_ms = record.put_time().wall_ms().map(|ms| ms + PUT_TIME_STEP_MS);
        let is_stopped = head.is_cancelled || head.is_stopped_as_bad();
        let is_successor = |later: Head| {
            later.subject.is_some_and(|it| it.address == record.address && it.put_time < record.put_time())
                && !later.is_cancelled
                && later.checksum != head.checksum
        };
        let later = self.versions.later_than(Slot::new(DeviceNumber::NONE, record).key(), head.put_time());
        is_stopped && latest_put_ms > head.cancelled_ms.or(Some(head.changed_ms))
            || !head.is_adopted && later.filter_map(|version| self.versions.get(version)).any(is_successor)
    }

    /// Returns whether a message may be a version, because it is for the same group and is not known to be another.
    pub(super) fn may_be_version(&self, record: &Record, version: Version) -> bool {
        let group = self.versions.get(version).and_then(|head| head.subject).map(|it| it.address);
        group == Some(record.address) && self.counterpart(record).is_none_or(|(same, _)| same == version)
    }

    /// Returns the counterpart of the last message with a key that a device has confirmed.
    pub(super) fn held_counterpart(&self, key: Key, number: DeviceNumber) -> Option<(Version, Head)> {
        self.counterpart(self.last_confirmed_in(Slot::with_key(number, key))?.1)
    }

    /// Returns whether a device is known to have brought a version.
    pub(super) fn has_brought(&self, version: Version, number: DeviceNumber) -> bool {
        let held = || self.held_counterpart(self.versions.get(version)?.subject?.key, number);
        self.is_assumed(version, number) && held().is_some_and(|(held, _)| held == version)
    }

    /// Returns the copy from a peer because of which a device's copy in a record was not sent.
    pub(in crate::area::messages::tracking) fn brought_in_place_of(
        &self,
        record: &Record,
        copy: DeviceCopy,
    ) -> Option<(CopyRef, DeviceCopy)> {
        if copy.state != CopyState::Replaced || !self.has_brought(record.version()?, copy.number) {
            return None;
        }
        let (at, brought) = self.last_confirmed_in(Slot::new(copy.number, record))?;
        self.reporting_copies(copy.number, brought.msg_id)
            .next()
            .or_else(|| Some((at, self.records.copy_at(at)?)))
    }

    /// Returns whether a device is assumed to have a version, and is not known to have brought another message.
    pub(super) fn may_have_brought(&self, version: Version, number: DeviceNumber) -> bool {
        let held =
            || self.last_confirmed_in(Slot::with_key(number, self.versions.get(version)?.subject?.key));
        self.is_assumed(version, number)
            && held().is_none_or(|(_, it)| !self.is_brought(it) || self.may_be_version(it, version))
    }

    /// Returns whether a copy from a peer must not be sent, because its counterpart is cancelled or halted.
    pub(in crate::area::messages::tracking) fn is_stopped_here(&self, record: &Record) -> bool {
        self.counterpart(record).is_some_and(|(_, head)| head.is_cancelled || head.is_stopped_as_bad())
    }

    /// Returns whether a copy from a peer is sent whatever its origin decides, because its group here gets the same data anyway.
    pub(in crate::area::messages::tracking) fn is_released_to_all_here(&self, record: &Record) -> bool {
        !self.is_stopped_here(record)
            && self.counterpart(record).is_some_and(|(version, head)| {
                head.is_current || !head.is_replaced() && self.is_last_wave_released(version, head)
            })
    }

    /// Returns the counterpart whose halt has withdrawn such a copy, and whose end makes a new one.
    pub(super) fn halted_counterpart(&self, record: &Record) -> Option<Version> {
        self.counterpart(record).filter(|(_, head)| head.is_halted).map(|(version, _)| version)
    }

    /// Returns whether a device has had a message's data from the other of two peers.
    pub(super) fn repeats_held(&self, record: &Record, number: DeviceNumber) -> bool {
        if let Some(version) = record.version() {
            return !record.is_retry() && self.has_brought(version, number);
        }
        let held = || self.versions.held(Slot::new(number, record).key(), number);
        record.origin == Origin::Forwarded
            && held().is_some_and(|(_, head)| self.has_brought_data_of(record, head))
    }

    /// Returns whether a record from a peer is still needed to tell what a device has, or to judge a rollout here.
    pub(in crate::area::messages::tracking) fn is_needed_for_comparison(&self, record: &Record) -> bool {
        let is_held = self.is_brought(record)
            && record.totals.replaceable > 0
            && self.versions.in_use_with(Slot::new(DeviceNumber::NONE, record).key(), false).next().is_some();
        is_held || record.has_failures() && self.counterpart(record).is_some_and(|(_, head)| head.is_in_use())
    }

    /// Lets a device's last confirmed message stand for its turn in the counterpart, which then sends it no copy, or takes the
    /// message back if it is rolled back.
    pub(super) fn assume_counterpart(&mut self, key: Key, number: DeviceNumber) {
        let Some((version, head)) = self.held_counterpart(key, number) else { return };
        let slot = Slot::with_key(number, key);
        // The device is about to take another list, and will then need the rollout.
        if head.is_running && self.pending_in(slot.copies(false)).any(|record| self.is_brought(record)) {
            return;
        }

        if head.is_running
            && self.mark(version, number) == Mark::Unserved
            && !self.is_counted(version, number)
        {
            self.versions.change_reminders(version, number, |it| it.is_uncounted = true);
        }
        if self.mark(version, number) != Mark::Failed {
            self.versions.set_mark(version, number, Mark::Served);
        }
        self.versions.set_receipt_unless_held(version, number, Receipt::Again);
        if head.is_recalled {
            self.versions.set_held(key, number, Some(version));
            self.forget_moves(slot);
            self.take_back_if_recalled(version, number);
        }
    }

    /// Gives a peer's message that has ended at its origin a counterpart, unless it has one. Its devices are then taken back or
    /// named, as if it had been put here.
    pub(in crate::area::messages::tracking) fn adopt_ended(
        &mut self,
        id: Id,
        is_recalled: bool,
        now_ms: u64,
    ) {
        let Some(record) = self.records.get(id).filter(|record| record.checksum().is_some()) else { return };
        let Some((subject, put_ms)) = Subject::of(record).zip(record.put_time().wall_ms()) else { return };
        let version = match self.counterpart(record) {
            Some((version, head)) if head.is_adopted => version,
            Some(_) => return,
            None => Version(Version::of_arrival(record.msg_id).0 ^ put_ms),
        };
        self.versions.update(version, record.msg_id, now_ms, |head| {
            head.is_adopted = true;
            head.is_cancelled = true;
            head.is_recalled |= is_recalled;
            head.cancelled_ms = Some(put_ms + PUT_TIME_STEP_MS);
            head.sender = Some(*record.user.as_bytes());
            head.subject = Some(subject);
            head.checksum = record.checksum();
        });

        let copies = self.records.all_copies(CopyRef::all_in(id));
        let confirmed = copies.filter(|(.., copy)| copy.state == CopyState::Delivered && copy.is_replaceable);
        for number in Vec::from_iter(confirmed.map(|(.., copy)| copy.number)) {
            self.assume_counterpart(subject.key, number);
        }
    }

    /// Lets the finished copies that have come from a peer, or gone to one, outrank nothing. A rollback overrules them.
    pub(super) fn forget_moves(&mut self, slot: Slot) {
        self.forget_brought(slot.copies(false));
        self.forget_departed(slot);
    }

    /// Does that for those that have come from a peer, so that their records can be deleted.
    fn forget_brought(&mut self, range: SlotRange) {
        self.forget_copies(range, |tracking, record, state| {
            tracking.is_brought(record) && !state.is_pending()
        });
    }

    /// Does that for those that have gone to a peer.
    pub(in crate::area::messages::tracking) fn forget_departed(&mut self, slot: Slot) {
        self.forget_copies(slot.copies(false), |_, _, state| state == CopyState::Moved);
    }

    fn forget_copies(&mut self, range: SlotRange, is_selected: fn(&Self, &Record, CopyState) -> bool) {
        for (slot, at) in Vec::from_iter(self.records.replaceable.range(range).copied()) {
            if let Some((record, copy)) = self.records.get(at.record).zip(self.records.copy_at(at))
                && is_selected(self, record, copy.state)
            {
                self.records.forget_replaceable(slot, at);
            }
        }
    }

    /// Releases the records that say what a device has brought, once it is removed or served by a peer.
    pub(crate) fn on_device_gone(&mut self, number: DeviceNumber) {
        self.forget_brought(Slot::all_of(number));
    }

    /// Records that a device's version is unknown, because it gets or has got one at a peer.
    pub(in crate::area::messages::tracking) fn forget_held(&mut self, key: Key, number: DeviceNumber) {
        self.versions.set_held(key, number, None);
        for (version, _) in Vec::from_iter(self.versions.in_use_with(key, false)) {
            if self.mark(version, number) != Mark::Unserved {
                self.versions.set_receipt(version, number, Receipt::Again);
            }
        }
    }

    /// Does that for each key of which a device has taken a copy along to a peer.
    pub(in crate::area::messages::tracking) fn forget_held_at_departure(&mut self, number: DeviceNumber) {
        let is_taken_along = |at: CopyRef| {
            self.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Moved)
                && self.records.get(at.record).and_then(Record::version).is_some()
        };
        let copies = self.records.replaceable.range(Slot::all_of(number));
        let keys = copies.filter(|(_, at)| is_taken_along(*at)).map(|(slot, _)| slot.key());
        for key in Vec::from_iter(keys) {
            self.forget_held(key, number);
        }
    }

    /// Iterates over a record of each version that a device holds.
    pub(in crate::area::messages::tracking) fn held_releases(
        &self,
        number: DeviceNumber,
    ) -> impl Iterator<Item = Id> {
        let held = self.versions.keys().filter_map(move |key| self.versions.held(key, number));
        held.filter_map(move |(version, head)| {
            if !head.is_adopted {
                return self.releases_of(version).next();
            }
            let mut records = self.records.with_msg_id(head.msg_id, FIRST_ID);
            let (id, _) = records.find(|(_, record)| self.has_brought_data_of(record, head))?;
            self.leaves_stranded(head, number).then_some(id)
        })
    }

    /// Returns whether a device leaves with a version that was rolled back, and without a copy to return to. The notice of that
    /// rollback then has the peer take it back.
    pub(in crate::area::messages::tracking) fn leaves_stranded(
        &self,
        held: Head,
        number: DeviceNumber,
    ) -> bool {
        held.is_recalled && held.subject.is_some_and(|subject| !self.takes_copy_along(subject.key, number))
    }

    /// Iterates over the kept versions without a checksum, which version 0.1.14 does not store.
    pub(crate) fn lacking_checksum(&self) -> impl Iterator<Item = Id> {
        self.kept.without_checksum.iter().copied().take_while(|_| !self.is_sharded)
    }
}

impl Messages {
    /// Gives a kept version and its records the checksum of its message.
    pub(crate) fn add_checksum(&mut self, id: Id, message: &DeviceMessage) {
        let tracking = &mut self.tracking;
        let checksum = Some(Checksum::of(message));
        tracking.kept.without_checksum.remove(&id);
        tracking.records.change_extras(id, |extras| extras.checksum = checksum);
        let Some(version) = tracking.records.get(id).and_then(Record::version) else { return };
        for release in Vec::from_iter(tracking.releases_of(version)) {
            tracking.records.change_extras(release, |extras| extras.checksum = checksum);
        }
        if let Some(head) = tracking.versions.get(version) {
            tracking.versions.update(version, head.msg_id, head.changed_ms, |head| head.checksum = checksum);
        }
    }

    /// Records that a device from a peer gets no copy of its current messages, nor of the lists that it has brought.
    pub(crate) fn on_arrival_from_peer(&mut self, current: &[Id], number: DeviceNumber) {
        let tracking = &mut self.tracking;
        for id in current {
            if let Some((version, _)) = tracking.selection(*id)
                && matches!(tracking.mark(version, number), Mark::Unserved | Mark::Owed)
            {
                tracking.versions.set_mark(version, number, Mark::Served);
                tracking.versions.set_receipt_unless_held(version, number, Receipt::Again);
                tracking.versions.set_withheld(version, number, Withheld::No);
            }
        }

        let slots = tracking.records.replaceable.range(Slot::all_of(number));
        for key in BTreeSet::from_iter(slots.map(|(slot, _)| slot.key())) {
            tracking.assume_counterpart(key, number);
        }
    }
}
