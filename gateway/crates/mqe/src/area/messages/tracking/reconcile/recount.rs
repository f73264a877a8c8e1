//! Counts a device once for each version, however many copies it gets.

use std::collections::{BTreeMap, BTreeSet};

use store::Id;

use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::extras::Selection;
use crate::area::messages::tracking::marks::{Mark, Receipt};
use crate::area::messages::tracking::record::{CopyRef, CopyState, Record};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::Head;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Registry;

/// For each version, the devices that get a further copy, with the place from which it is appended.
pub(crate) type RepeatedCopies = BTreeMap<Version, BTreeMap<DeviceNumber, CopyRef>>;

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

    /// Returns the version of a retried dead letter that no record counts, if that was cancelled or its device has another copy.
    pub(in crate::area::messages::tracking) fn superseding_version(
        &self,
        registry: &Registry,
        number: DeviceNumber,
        letter: &Record,
    ) -> Option<Head> {
        let is_retry = letter.extras.as_ref().is_some_and(|extras| extras.is_retried_letter);
        if !is_retry || letter.is_copying || self.departed_copy(registry, number, letter).is_some() {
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
            let found = self.uncount(version, is_earlier);
            devices.retain(|number, _| !found.contains(number));
            if self.is_sharded && !devices.is_empty() {
                self.repeated_elsewhere.push((version, devices.into_keys().collect()));
            }
        }
    }

    /// Leaves the selected finished copies of a version out of the counts, and returns their devices.
    fn uncount(
        &mut self,
        version: Version,
        is_selected: impl Fn(CopyRef, DeviceNumber) -> bool,
    ) -> BTreeSet<DeviceNumber> {
        let finished = self.copies_of(version).filter(|(at, copy)| {
            !copy.state.is_pending() && copy.state != CopyState::Moved && is_selected(*at, copy.number)
        });
        let finished = Vec::from_iter(finished.map(|(at, copy)| (at, copy.number)));
        for (at, _) in &finished {
            self.records.update(*at, |copy| {
                copy.has_returned = true;
                // No retry continues it now: see `superseding_version`.
                if copy.state == CopyState::DeadLettered {
                    copy.state = CopyState::Discarded;
                }
            });
        }
        finished.into_iter().map(|(_, number)| number).collect()
    }

    /// Leaves a version's failed copies out of the counts, because new ones will stand for them.
    pub(crate) fn hide_failures(&mut self, version: Version) {
        let failed = self.copies_of(version).filter(|(_, copy)| {
            copy.result.state().is_some_and(ResultState::is_failure)
                && self.mark(version, copy.number) == Mark::Failed
        });
        for at in Vec::from_iter(failed.map(|(at, ..)| at)) {
            self.records.update(at, |copy| copy.has_returned = true);
        }
    }

    /// Counts the failures again for which a retry has made no copy, as for a device that has left the group.
    pub(crate) fn restore_unretried(&mut self, original: Id) {
        let Some((version, Selection::Failed)) = self.selection(original) else { return };
        let copies = self.releases_of(version).flat_map(|id| self.records.all_copies(CopyRef::all_in(id)));

        let mut hidden = BTreeMap::new();
        let mut counted = BTreeSet::new();
        for (at, _, copy) in copies.filter(|(.., copy)| self.mark(version, copy.number) == Mark::Failed) {
            if !copy.has_returned {
                counted.insert(copy.number);
            } else if copy.result.state().is_some_and(ResultState::is_failure) {
                hidden.insert(copy.number, at);
            }
        }
        for (_, at) in hidden.into_iter().filter(|(number, _)| !counted.contains(number)) {
            self.records.update(at, |copy| copy.has_returned = false);
        }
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
        Some(CopyRef {
            record: original,
            position: self.tracking.records.get(original)?.totals.next_position,
        })
    }

    pub(crate) fn take_repeated_elsewhere(&mut self) -> Vec<(Version, Vec<DeviceNumber>)> {
        std::mem::take(&mut self.tracking.repeated_elsewhere)
    }

    pub(crate) fn uncount_earlier(&mut self, version: Version, is_selected: impl Fn(DeviceNumber) -> bool) {
        self.tracking.uncount(version, |_, number| is_selected(number));
    }
}
