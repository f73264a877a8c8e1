//! Keeps each device's marks in step with what it has, so that it is owed exactly the versions that it lacks and that nothing
//! newer covers (devices.md#versions).
//!
//! A device's latest copies are in the index of replaceable ones. Before one leaves that index, the older versions are marked as
//! served, so a mark outlasts every delivery record.

use std::collections::{BTreeMap, BTreeSet};

use store::Id;

use super::Tracking;
use super::extras::Selection;
use super::marks::{Mark, Receipt};
use super::rank::PutTime;
use super::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Record};
use super::replace::Slot;
use super::versions::Head;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::queue::Entry;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};

/// The maximum number of copies that one step of a halt examines.
const STEP_MAX: usize = 256;

/// For each version, the devices that get a further copy, with the place from which it is appended.
pub(super) type RepeatedCopies = BTreeMap<Version, BTreeMap<DeviceNumber, CopyRef>>;

impl CopyState {
    /// Returns whether the copy has gone without a decision about its device, so that it covers no version that is still in use.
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

    /// Returns the mark of a device that has yet to get a current message, if it is a member of its group.
    pub(crate) fn unmet_mark(&self, id: Id, device: &Recipient, registry: &Registry) -> Option<Mark> {
        let record = self.records.get(id)?;
        let kept = record.kept().filter(|kept| kept.is_current && !kept.is_previous)?;
        let epoch = registry.slot_rules().map_or(u64::MAX, |rules| rules.epoch);
        let is_deferred =
            kept.deferral.as_ref().is_some_and(|it| epoch <= it.last_epoch && it.slots.covers(&device.name));
        let mark = self.versions.mark(record.version()?, device.number);
        (matches!(mark, Mark::Unserved | Mark::Owed) && !is_deferred).then_some(mark)
    }

    pub(crate) fn is_owed_to_any(&self, version: Version) -> bool {
        self.versions.devices_with(version, Mark::Owed).next().is_some()
    }

    /// Returns the latest of the records that have the key of the first, because a device does not need the others.
    pub(crate) fn latest_of_first_key(&self, ids: impl Iterator<Item = Id>) -> Option<Id> {
        let mut records = ids.filter_map(|id| Some((id, self.records.get(id)?))).peekable();
        let (_, first) = *records.peek()?;
        let versions = records.filter(|(_, it)| it.queue == first.queue && it.key == first.key);
        versions.max_by_key(|(_, record)| record.put_time()).map(|(id, _)| id)
    }

    /// Lets a device have new copies of the versions that matched none of its subscriptions.
    pub(crate) fn forget_unmatched(&mut self, number: DeviceNumber) {
        self.unmatched
            .extract_if((number, Version(0))..=(number, Version(u64::MAX)), |_| true)
            .for_each(drop);
    }

    /// Marks a version as owed again, if a device's copy ends unsent and the version can still be wanted.
    pub(super) fn on_copy_dropped(&mut self, id: Id, number: DeviceNumber, outcome: Outcome) {
        let Some(record) = self.records.get(id).filter(|record| !record.is_cancelled && !record.is_retry())
        else {
            return;
        };
        let Some((version, head)) = record.version().zip(self.head_of(record)) else { return };
        let is_withheld = outcome == Outcome::Cancelled && head.is_halted;
        let is_lost = matches!(outcome, Outcome::Replaced | Outcome::Expired | Outcome::Displaced);
        if is_withheld && !record.extras.as_ref().is_some_and(|extras| extras.was_halted) {
            self.records.change_extras(id, |extras| extras.was_halted = true);
        }
        if head.is_in_use()
            && (is_withheld || is_lost && head.is_retained)
            && self.versions.mark(version, number) != Mark::Failed
        {
            self.versions.set_mark(version, number, Mark::Owed);
        }
    }

    /// Marks the versions as served that a device's finished copy covers. If that is a version too, a current one that the device
    /// has never been owed stays unserved, because it may change to that group.
    pub(super) fn cover_older(&mut self, at: CopyRef, any_key: bool) {
        let Some(record) = self.records.get(at.record).filter(|_| !self.versions.is_empty()) else { return };
        let Some(DeviceCopy { number, state, .. }) = self.records.copy_at(at) else { return };
        if state.is_pending() || state.has_lapsed() {
            return;
        }
        let is_covered = |&(version, head): &(Version, Head)| {
            head.subject.is_some_and(|subject| record.put_time().compare(subject.put_time).is_gt())
                && match self.versions.mark(version, number) {
                    Mark::Owed => true,
                    Mark::Unserved => !head.is_current || record.version().is_none(),
                    Mark::Served | Mark::Failed => false,
                }
        };
        let in_use = self.versions.in_use_with(Slot::new(number, record).key(), any_key);
        let receipt = if state == CopyState::Delivered { Receipt::None } else { Receipt::Stopped };
        for (version, _) in Vec::from_iter(in_use.filter(is_covered)) {
            self.versions.set_mark(version, number, Mark::Served);
            self.versions.set_receipt_unless_held(version, number, receipt);
        }
    }

    /// Does that for each device whose latest copy is in a record that is about to be deleted.
    pub(super) fn cover_older_than_record(&mut self, id: Id) {
        let Some(record) = self.records.get(id).filter(|record| record.totals.replaceable > 0) else {
            return;
        };
        let any_key = record.key.is_none();
        let key = Slot::new(DeviceNumber::NONE, record).key();
        if self.versions.in_use_with(key, any_key).next().is_none() {
            return;
        }
        let latest = self.records.copies(CopyRef::all_in(id)).filter(|(.., copy)| copy.is_replaceable);
        for at in Vec::from_iter(latest.map(|(at, ..)| at)) {
            self.cover_older(at, any_key);
        }
    }

    /// Returns whether a device has had a copy of a version, and is to get another.
    fn is_counted(&self, version: Version, number: DeviceNumber) -> bool {
        match self.mark(version, number) {
            Mark::Owed => true,
            Mark::Unserved => self.versions.receipt(version, number) != Receipt::None,
            Mark::Served | Mark::Failed => false,
        }
    }

    /// Leaves the earlier copies out of the counts for which there are new ones.
    pub(super) fn hide_repeated(&mut self) {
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

    /// Leaves the selected finished copies of a version out of the counts, and returns their devices. A dead letter stays,
    /// because it can still be retried.
    fn uncount(
        &mut self,
        version: Version,
        is_selected: impl Fn(CopyRef, DeviceNumber) -> bool,
    ) -> BTreeSet<DeviceNumber> {
        let Some(head) = self.versions.get(version) else { return BTreeSet::new() };
        let records = self.records.with_msg_id(head.msg_id, FIRST_ID);
        let own = records.filter(|(_, record)| record.version() == Some(version));
        let copies = own.flat_map(|(id, _)| self.records.copies(CopyRef::all_in(id)));
        let finished = copies.filter(|(at, _, copy)| {
            (copy.state.has_lapsed() || matches!(copy.state, CopyState::Discarded | CopyState::Delivered))
                && is_selected(*at, copy.number)
        });
        let finished = Vec::from_iter(finished.map(|(at, _, copy)| (at, copy.number)));
        for (at, _) in &finished {
            self.records.update(*at, |copy| copy.has_returned = true);
        }
        finished.into_iter().map(|(_, number)| number).collect()
    }

    /// Returns the versions in use whose key has a version in use for another group too.
    pub(crate) fn contested_versions(&self) -> Vec<(Version, DeviceName)> {
        let is_contested =
            |(version, _): &(Version, DeviceName)| self.versions.rivals(*version).next().is_some();
        let in_use = self.versions.iter().filter(|(_, head)| head.is_in_use());
        in_use
            .filter_map(|(version, head)| Some((version, head.subject?.address)))
            .filter(is_contested)
            .collect()
    }
}

impl Messages {
    /// Updates the marks for a copy that is about to end.
    pub(in crate::area::messages) fn on_copy_ending(
        &mut self,
        number: DeviceNumber,
        entry: &Entry,
        outcome: Outcome,
    ) {
        let tracking = &mut self.tracking;
        let found = if tracking.versions.is_empty() { None } else { tracking.records.find(entry.id) };
        let Some(at) = found else { return };
        let Some(version) = tracking.records.get(at.record).and_then(Record::version) else { return };
        let is_waiting = tracking.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Waiting);
        match outcome {
            Outcome::Replaced | Outcome::Cancelled if is_waiting => {
                tracking.on_copy_dropped(at.record, number, outcome);
            }
            // A new copy of one that its device has deferred would start the count for the delivery limit again.
            Outcome::Expired | Outcome::Displaced if is_waiting && entry.deliveries() == 0 => {
                tracking.on_copy_dropped(at.record, number, outcome);
                if self.mailboxes[number].is_unmatched(entry.id) {
                    tracking.unmatched.insert((number, version));
                }
            }
            _ if matches!(outcome.copy_state(), Some(CopyState::Delivered | CopyState::Moved)) => {}
            _ => tracking.versions.set_receipt_unless_held(version, number, Receipt::Stopped),
        }
    }

    /// Records that a member has had its turn in a release. A new copy at `copy` stands for those that were dropped.
    pub(crate) fn mark_served(&mut self, original: Id, number: DeviceNumber, copy: Option<CopyRef>) {
        let Some((version, _)) = self.tracking.selection(original) else { return };
        if let Some(copy) = copy {
            self.tracking.repeated.entry(version).or_default().insert(number, copy);
        }
        if self.tracking.versions.receipt(version, number) == Receipt::Again {
            self.tracking.versions.set_receipt(version, number, Receipt::None);
        }
        self.tracking.versions.set_mark(version, number, Mark::Served);
    }

    /// Records that a member has had a wave's message already.
    pub(crate) fn note_omitted(&mut self, original: Id) {
        if let Some((_, Selection::All)) = self.tracking.selection(original) {
            self.tracking.records.change_extras(original, |extras| extras.has_omitted = true);
        }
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

    /// Records that a member's copy would be obsolete. A device that is to get the version again has been counted already.
    pub(crate) fn skip_obsolete(
        &mut self,
        original: Id,
        number: DeviceNumber,
        outcome: Outcome,
        tx: &mut Transaction,
    ) {
        if let Some((version, _)) = self.tracking.selection(original) {
            if self.tracking.is_counted(version, number) {
                if self.tracking.versions.get(version).is_some_and(Head::is_in_use) {
                    self.tracking.versions.set_mark(version, number, Mark::Owed);
                }
                return;
            }
            self.tracking.versions.set_mark(version, number, Mark::Served);
        }
        self.skip_copy(number, original, outcome, tx);
        self.tracking.on_copy_dropped(original, number, outcome);
    }

    /// Updates a device's marks from its finished copies.
    pub(crate) fn update_marks(&mut self, device: &Recipient) {
        if self.tracking.versions.is_empty() {
            return;
        }
        let records = &self.tracking.records;
        let latest = records
            .replaceable
            .range(Slot::all_of(device.number))
            .filter_map(|(_, at)| Some((*at, self.is_newest_only(device, &records.get(at.record)?.queue))));
        for (at, any_key) in Vec::from_iter(latest) {
            self.tracking.cover_older(at, any_key);
        }
    }

    /// Returns whether a device is owed any version, after updating its marks.
    pub(crate) fn has_owed_versions(&mut self, device: &Recipient) -> bool {
        self.tracking.versions.may_owe(device.number) && {
            self.update_marks(device);
            self.tracking.versions.check_owes(device.number)
        }
    }

    /// Returns whether a current message would be delivered, if it were copied for a device now.
    pub(crate) fn is_worth_copying(&self, id: Id, device: &Recipient) -> bool {
        let kept = self.tracking.records.get(id).and_then(Record::kept);
        kept.is_some_and(|kept| kept.expiry_ms.is_none_or(|at_ms| at_ms > self.now.wall_ms))
            && self.obsolete_outcome(device, id).is_none()
            && self
                .tracking
                .selection(id)
                .is_some_and(|(it, _)| !self.tracking.unmatched.contains(&(device.number, it)))
    }

    /// Has the copy of a current message that a device is owed made at once, because the device is about to leave.
    pub(crate) fn expedite_owed(&mut self, id: Id, device: &Recipient) {
        if let Some((version, _)) = self.tracking.selection(id)
            && self.has_owed_versions(device)
            && self.tracking.mark(version, device.number) == Mark::Owed
            && self.is_worth_copying(id, device)
        {
            self.tracking.void(version, device.number);
        }
    }

    pub(crate) fn take_repeated_elsewhere(&mut self) -> Vec<(Version, Vec<DeviceNumber>)> {
        std::mem::take(&mut self.tracking.repeated_elsewhere)
    }

    pub(crate) fn uncount_earlier(&mut self, version: Version, is_selected: impl Fn(DeviceNumber) -> bool) {
        self.tracking.uncount(version, |_, number| is_selected(number));
    }

    /// Remembers that a device joins a version's group while it has had another group's, which it may leave later.
    pub(crate) fn note_join(&mut self, version: Version, number: DeviceNumber) {
        let versions = &mut self.tracking.versions;
        if versions.rivals(version).any(|(rival, _)| versions.mark(rival, number) != Mark::Unserved) {
            versions.set_joined(version, number, true);
        }
    }

    pub(crate) fn has_joined(&self, version: Version, number: DeviceNumber) -> bool {
        self.tracking.versions.has_joined(version, number)
    }

    /// Lets a device that has joined a version's group get it, although it has had later ones from groups that it has left.
    pub(crate) fn change_zone(
        &mut self,
        version: Version,
        device: &Recipient,
        is_member: impl Fn(&DeviceName) -> bool,
        tx: &mut Transaction,
    ) {
        let Tracking { versions, records, .. } = &self.tracking;
        let Some(subject) = versions.get(version).and_then(|head| head.subject) else { return };
        let number = device.number;
        let has_left = |address: &DeviceName| address.is_class() && !is_member(address);
        let held = versions.held(subject.key, PutTime::default(), number);
        let held = held.and_then(|(it, head)| Some((it, head.subject?.address)));
        let left_versions =
            Vec::from_iter(versions.rivals(version).chain(held).filter_map(|(rival, address)| {
                (has_left(&address) && versions.mark(rival, number) != Mark::Unserved).then_some(rival)
            }));
        let slot = Slot::with_key(number, subject.key);
        let latest = records.replaceable.range(slot.copies(false));
        let (left_copies, others): (Vec<_>, Vec<_>) = latest
            .filter_map(|(_, at)| Some((*at, records.get(at.record)?)))
            .partition(|(_, record)| has_left(&record.address));
        // A version that a later message has covered does not stand in the way.
        let counts = |left: &Version| {
            versions.receipt(*left, number) != Receipt::None || versions.mark(*left, number) == Mark::Owed
        };
        if !left_versions.iter().any(counts) && left_copies.is_empty() {
            return;
        }

        let has_it = others.iter().any(|(_, record)| record.version() == Some(version))
            || held.is_some_and(|(held, _)| held == version) && left_copies.is_empty();
        for at in Vec::from_iter(left_copies.into_iter().map(|(at, _)| at)) {
            self.withdraw_copy(device, at, Outcome::Replaced, tx);
            self.tracking.records.forget_replaceable(slot, at);
        }
        left_versions.into_iter().for_each(|left| self.tracking.void(left, number));
        let versions = &mut self.tracking.versions;
        versions.set_joined(version, number, false);
        if !has_it && versions.mark(version, number) == Mark::Served {
            versions.set_mark(version, number, Mark::Owed);
        }
    }

    /// Withdraws the next waiting copies of a halted version.
    pub(super) fn continue_halting(&mut self, registry: &Registry, tx: &mut Transaction) {
        let Some((version, from)) = self.tracking.halting.pop_first() else { return };
        let Some(head) = self.tracking.versions.get(version).filter(|head| head.is_halted) else { return };
        let records = &self.tracking.records;
        let own =
            records.with_msg_id(head.msg_id, from.record).filter(|(_, it)| it.version() == Some(version));
        let copies = own.flat_map(|(id, _)| {
            let (first, last) = CopyRef::all_in(id).into_inner();
            records.copies(first.max(from)..=last)
        });
        let step = Vec::from_iter(copies.take(STEP_MAX + 1));
        self.tracking.halting.extend(step.get(STEP_MAX).map(|(next, ..)| (version, *next)));
        for (_, id, copy) in step.into_iter().take(STEP_MAX) {
            if let Some((id, device)) = id.zip(registry.get(copy.number)) {
                self.withdraw_if_obsolete(device, id, tx);
            }
        }
    }
}
