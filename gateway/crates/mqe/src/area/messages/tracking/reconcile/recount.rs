//! Counts a device once for each version, however many copies it gets.

use std::collections::BTreeMap;

use mq_wire::MsgId;
use store::Id;

use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt, Withheld};
use crate::area::messages::tracking::record::{CopyRef, CopyState, Record};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::Head;
use crate::area::messages::tracking::view::CopyView;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Registry;

/// For each version, the devices that get a further copy, with the place from which it is appended.
pub(crate) type RepeatedCopies = BTreeMap<Version, BTreeMap<DeviceNumber, CopyRef>>;

/// Devices that have had a new copy of a version, while another member or the hub counts their earlier one.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct RepeatsElsewhere<Device> {
    /// The version.
    pub version: Version,
    /// Its message.
    pub msg_id: MsgId,
    /// Whether this member's pending part of the summary counts the new copies.
    pub is_in_part: bool,
    /// The devices.
    pub devices: Vec<Device>,
}

impl Tracking {
    /// Returns whether a device has had a copy of a version, and is to get another.
    pub(super) fn is_counted(&self, version: Version, number: DeviceNumber) -> bool {
        match self.mark(version, number) {
            Mark::Owed => true,
            Mark::Unserved => self.versions.receipt(version, number) != Receipt::None,
            Mark::Served | Mark::Failed => false,
        }
    }

    /// Returns whether a later message has covered a version before the device's turn, which is still to come.
    pub(crate) fn is_covered_early(&self, version: Version, number: DeviceNumber) -> bool {
        self.mark(version, number) == Mark::Served && self.versions.reminders(version, number).is_uncounted
    }

    /// Returns the version of a retried dead letter that no record counts for its device, if that was cancelled or its device has another copy.
    pub(in crate::area::messages::tracking) fn superseding_version(
        &self,
        registry: &Registry,
        number: DeviceNumber,
        letter: &Record,
    ) -> Option<Head> {
        let is_retry = letter.extras.as_ref().is_some_and(|extras| extras.is_retried_letter);
        let is_own = |(at, _)| self.records.copy_at(at).is_some_and(|copy| copy.number == number);
        if !is_retry || letter.is_copying || self.departed_copy(registry, number, letter).is_some_and(is_own)
        {
            return None;
        }
        let slot = Slot::new(number, letter);
        let has_copy = |version| {
            self.versions.receipt(version, number) == Receipt::Held
                || self.records.replaceable.range(slot.copies(false)).any(|(_, at)| {
                    self.records.get(at.record).and_then(Record::version) == Some(version)
                        && self.records.copy_at(*at).is_some_and(|copy| copy.state.is_pending())
                })
        };
        let mut versions = self.versions.with_msg_id(letter.msg_id).filter(|(_, head)| {
            head.subject.is_some_and(|it| it.key == slot.key()) && head.put_time() >= letter.put_time()
        });
        versions.find(|(version, head)| head.is_cancelled || has_copy(*version)).map(|(_, head)| head)
    }

    /// Leaves the earlier copies out of the counts for which there are new ones.
    pub(crate) fn hide_repeated(&mut self) {
        while let Some((version, mut devices)) = self.repeated.pop_first() {
            let is_earlier = |at: CopyRef, number| {
                devices.get(&number).is_some_and(|new: &CopyRef| at.record != new.record || at < *new)
            };
            let earlier = self.finished_copies(version, is_earlier);
            self.uncount(earlier.iter().map(|(at, _)| *at));
            let Some(Head { msg_id, .. }) = self.versions.get(version).filter(|_| self.is_sharded) else {
                continue;
            };
            let latest = BTreeMap::from_iter(earlier.into_iter().map(|(at, number)| (number, at)));
            for (number, earlier) in latest {
                let Some(place) = devices.get(&number).copied() else { continue };
                // Only the hub can take the earlier copy out of a part that has been sent.
                if self.is_in_part(earlier) || !self.is_in_part(place) {
                    self.keep_in_part(number, earlier, place);
                    devices.remove(&number);
                }
            }
            for is_in_part in [false, true] {
                let selected = devices.iter().filter(|(_, place)| self.is_in_part(**place) == is_in_part);
                let devices = Vec::from_iter(selected.map(|(number, _)| *number));
                if !devices.is_empty() {
                    self.repeated_elsewhere.push(RepeatsElsewhere { version, msg_id, is_in_part, devices });
                }
            }
        }
    }

    /// Returns the place of the next copy in a record.
    pub(super) fn next_place(&self, record: Id) -> Option<CopyRef> {
        Some(CopyRef { record, position: self.records.get(record)?.totals.next_position })
    }

    fn is_in_part(&self, at: CopyRef) -> bool {
        self.records.get(at.record).is_some_and(|record| self.part_reply(at, record).is_some())
    }

    /// Has a member's pending part of a summary report a device's new copy in place of an earlier one, even if an earlier part
    /// has covered the new one's record.
    fn keep_in_part(&mut self, number: DeviceNumber, earlier: CopyRef, place: CopyRef) {
        if !self.is_in_part(earlier) || self.is_in_part(place) {
            return;
        }
        let (_, last) = CopyRef::all_in(place.record).into_inner();
        let new = self.records.copies(place..=last).find(|(.., copy)| copy.number == number);
        if let Some((at, ..)) = new {
            self.records.update(at, |copy| copy.is_return = true);
        }
    }

    fn finished_copies(
        &self,
        version: Version,
        is_selected: impl Fn(CopyRef, DeviceNumber) -> bool,
    ) -> Vec<(CopyRef, DeviceNumber)> {
        let finished = self.copies_of(version).filter(|(at, copy)| {
            !copy.state.is_pending() && copy.state != CopyState::Moved && is_selected(*at, copy.number)
        });
        finished.map(|(at, copy)| (at, copy.number)).collect()
    }

    /// Records that a retried letter has taken its device's turn, if the device is a replacement or is owed another copy.
    pub(crate) fn mark_returned(&mut self, record: Id, letter: Id, number: DeviceNumber) {
        let version = self.records.get(record).and_then(Record::version);
        let copy = self.records.find(letter).and_then(|at| self.records.copy_at(at));
        let needs_turn = |it: &Version| match self.mark(*it, number) {
            Mark::Unserved => self.versions.receipt(*it, number) == Receipt::None,
            Mark::Owed => copy.is_some_and(|copy| copy.state.is_pending()),
            Mark::Served | Mark::Failed => false,
        };
        if let Some(version) = version.filter(|it| self.versions.get(*it).is_some()).filter(needs_turn) {
            self.versions.set_mark(version, number, Mark::Served);
            self.versions.set_withheld(version, number, Withheld::No);
        }
    }

    /// Leaves finished copies out of the counts.
    pub(crate) fn uncount(&mut self, copies: impl IntoIterator<Item = CopyRef>) {
        for at in copies {
            self.records.update(at, |copy| {
                copy.has_returned = true;
                // No retry continues it now: see `superseding_version`.
                if copy.state == CopyState::DeadLettered {
                    copy.state = CopyState::Discarded;
                }
            });
        }
    }

    /// Leaves a device's failure out of the counts, if it has just got a copy in the record of a retry.
    pub(crate) fn hide_if_retried(&mut self, id: Id, number: DeviceNumber) {
        let Some(record) = self.records.get(id).filter(|record| record.is_retry()) else { return };
        let Some(version) = record.version().filter(|it| self.mark(*it, number) == Mark::Failed) else {
            return;
        };
        let failed = self.reporting_copies(number, record.msg_id).filter(|(at, copy)| {
            copy.result.state().is_some_and(ResultState::is_failure)
                && self.records.get(at.record).and_then(Record::version) == Some(version)
        });
        for at in Vec::from_iter(failed.map(|(at, _)| at)) {
            self.records.update(at, |copy| copy.has_returned = true);
        }
        self.versions.set_mark(version, number, Mark::Served);
    }
}

impl Messages {
    /// Counts a member's copy as replaced if it is covered early. Returns whether it is.
    pub(crate) fn count_if_covered(
        &mut self,
        original: Id,
        number: DeviceNumber,
        tx: &mut Transaction,
    ) -> bool {
        let version = self.tracking.selection(original).map(|(version, _)| version);
        let Some(version) = version.filter(|it| self.tracking.is_covered_early(*it, number)) else {
            return false;
        };
        self.tracking.versions.change_reminders(version, number, |it| it.is_uncounted = false);
        self.skip_copy(number, original, Outcome::Replaced, tx);
        true
    }

    /// Returns the place of the next copy of a group's original, if the device has had one of its version before.
    pub(crate) fn place_of_repeat(&self, original: Id, number: DeviceNumber) -> Option<CopyRef> {
        self.tracking
            .selection(original)
            .filter(|(version, _)| self.tracking.is_counted(*version, number))?;
        self.tracking.next_place(original)
    }

    pub(crate) fn on_copy_held(&mut self, original: Id, number: DeviceNumber) {
        self.tracking.hide_if_retried(original, number);
    }

    pub(crate) fn take_repeated_elsewhere(&mut self) -> Vec<RepeatsElsewhere<DeviceNumber>> {
        std::mem::take(&mut self.tracking.repeated_elsewhere)
    }

    /// Leaves the finished copies of devices that have left out of the counts. Returns those that a pending part would have reported.
    pub(crate) fn uncount_earlier(
        &mut self,
        version: Version,
        has_left: impl Fn(DeviceNumber) -> bool,
    ) -> Vec<CopyView> {
        let earlier = self.tracking.finished_copies(version, |_, number| has_left(number));
        let earlier = Vec::from_iter(earlier.into_iter().map(|(at, _)| at));
        let view_of = |at: &CopyRef| {
            let view = self.copies(self.tracking.records.get(at.record)?.msg_id, *at).next();
            view.filter(|view| view.at == *at && self.tracking.is_in_part(*at))
        };
        let unreported = earlier.iter().filter_map(view_of).collect();
        self.tracking.uncount(earlier);
        unreported
    }
}
