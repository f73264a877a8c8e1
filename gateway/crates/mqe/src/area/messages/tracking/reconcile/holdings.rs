//! Records what becomes of each copy in its device's marks and receipts.
//!
//! A device's latest copies are in the index of replaceable ones. Before one leaves that index, the older versions are marked as
//! served, so a mark outlasts every delivery record.

use store::Id;

use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::queue::Entry;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::extras::Selection;
use crate::area::messages::tracking::marks::{Mark, Receipt, Withheld};
use crate::area::messages::tracking::rank::is_newer;
use crate::area::messages::tracking::record::{CopyRef, CopyState, DeviceCopy, Origin, Record};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::versions::Head;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Role};

impl Tracking {
    /// Records that a device has confirmed a copy in this record.
    pub(crate) fn on_delivered(&mut self, id: Id, number: DeviceNumber) {
        let Some(record) = self.records.get(id).filter(|record| record.key.is_some()) else { return };
        let version = record.version();
        let has_checksum = record.checksum().is_some();
        let slot = Slot::new(number, record);
        let key = slot.key();
        let is_superseded = |at: &CopyRef| {
            self.records.copy_at(*at).is_some_and(|copy| copy.state == CopyState::Delivered)
                && self.records.get(at.record).is_some_and(|it| is_newer((id, record), (at.record, it)))
        };
        let earlier = self.records.replaceable.range(slot.copies(false)).map(|(_, at)| *at);
        let superseded = Vec::from_iter(earlier.filter(is_superseded));
        let in_use = self.versions.in_use_with(key, false).filter(|_| record.origin == Origin::Local);
        for (assumed, _) in Vec::from_iter(in_use.filter(|(it, _)| self.is_assumed(*it, number))) {
            self.versions.set_receipt(assumed, number, Receipt::None);
        }
        for at in superseded {
            self.records.forget_replaceable(slot, at);
        }
        self.versions.set_held(key, number, version);
        if let Some(version) = version {
            self.take_back_if_recalled(version, number);
        } else if has_checksum {
            self.assume_counterpart(key, number);
        }
    }

    /// Marks a version as owed again, if a device's copy of it or of its peer's counterpart ends unsent, and it can still be wanted.
    pub(super) fn on_copy_dropped(&mut self, id: Id, number: DeviceNumber, outcome: Outcome) {
        if outcome == Outcome::Cancelled {
            return self.note_withheld(id, number, Withheld::Unsent);
        }
        let Some(record) = self.records.get(id).filter(|record| !record.is_cancelled && !record.is_retry())
        else {
            return;
        };
        let own = record.version().zip(self.head_of(record));
        let assumed = || self.counterpart(record).filter(|(version, _)| self.is_assumed(*version, number));
        let Some((version, head)) = own.or_else(assumed) else { return };
        let is_lost = matches!(outcome, Outcome::Replaced | Outcome::Expired | Outcome::Displaced);
        let is_owed = head.is_in_use() && is_lost && (head.is_retained || head.subject.is_some());
        if is_owed
            && self.versions.mark(version, number) != Mark::Failed
            && !self.has_brought(version, number)
        {
            self.versions.set_mark(version, number, Mark::Owed);
        }
    }

    /// Remembers an unsent copy of a group's message that will not be made again, in case no successor arrives. That is left out for a
    /// key without versions.
    fn note_missed(&mut self, id: Id, number: DeviceNumber, outcome: Outcome, now_ms: u64) {
        let is_for_group = |it: &&Record| it.address.is_class() && it.key.is_some() && !it.is_retry();
        let Some(record) = self.records.get(id).filter(is_for_group) else { return };
        // Nothing here can make another copy of a peer's version.
        let is_version = record.version().is_some()
            || self.is_brought(record) && record.checksum().is_some() && self.counterpart(record).is_none();
        let is_lost = match outcome {
            Outcome::Replaced => true,
            Outcome::Cancelled => self.head_of(record).is_some_and(|head| head.is_blameless),
            Outcome::Expired | Outcome::Displaced => is_version && !record.has_expired(now_ms),
            _ => false,
        };
        let is_unreleased = record.extras.as_ref().is_some_and(|extras| extras.unreleased.is_some());
        if !is_lost || is_unreleased || self.repeats_held(record, number) {
            return;
        }
        let slot = Slot::new(number, record);
        let is_missed = match self.head_of(record) {
            Some(head) => !head.is_stopped_as_bad() && !head.is_in_use(),
            None => is_version || self.versions.in_use_with(slot.key(), false).next().is_some(),
        };
        let version = record.version().unwrap_or_else(|| Version::of_arrival(record.msg_id));
        if is_missed && self.mark(version, number) != Mark::Failed {
            self.versions.supersede(version, record, now_ms);
            self.versions.set_mark(version, number, Mark::Owed);
        }
    }

    /// Marks the versions as served that a device's finished copy covers. If that is a version too, a current one that the device
    /// has never been owed stays unserved, because it may change to that group.
    pub(super) fn cover_older(&mut self, at: CopyRef, any_key: bool) {
        let Some(record) = self.records.get(at.record).filter(|_| !self.versions.is_empty()) else { return };
        let Some(DeviceCopy { number, state, .. }) = self.records.copy_at(at) else { return };
        if !self.covers(record, state) {
            return;
        }
        // A previous version becomes current again only if the later one is taken back, and the device then needs it.
        let spares_previous = state != CopyState::Delivered && record.version().is_some();
        // The peer may not deliver the copy. A device that returns says what it has, in time for its wave.
        let is_at_peer = state == CopyState::Moved && !self.is_sharded;
        let is_covered = |&(version, head): &(Version, Head)| {
            !(spares_previous && head.is_previous)
                && head.subject.is_some_and(|subject| record.put_time().compare(subject.put_time).is_gt())
                && match self.versions.mark(version, number) {
                    Mark::Owed => true,
                    Mark::Unserved if is_at_peer && head.is_running => false,
                    Mark::Unserved => head.is_in_use() && (!head.is_current || record.version().is_none()),
                    Mark::Served | Mark::Failed => false,
                }
        };
        let owable = self.versions.owable_with(Slot::new(number, record).key(), any_key);
        let receipt = match state {
            CopyState::Delivered => Receipt::None,
            _ if is_at_peer => Receipt::Again,
            _ => Receipt::Stopped,
        };
        let can_be_rolled_back = record.version().is_some();
        for (version, head) in Vec::from_iter(owable.filter(is_covered)) {
            // A rollback gives a device the versions that have been current in any case.
            let is_passed_over =
                can_be_rolled_back && !head.was_current && self.mark(version, number) == Mark::Owed;
            if !self.is_counted(version, number) {
                self.versions.change_reminders(version, number, |it| it.is_uncounted = true);
            }
            self.versions.set_mark(version, number, Mark::Served);
            self.versions.set_receipt_unless_held(version, number, receipt);
            if is_passed_over {
                self.versions.pass_over(version, number);
            }
        }
    }

    /// Does that for each device whose latest copy is in a record that is about to be deleted.
    pub(crate) fn cover_older_than_record(&mut self, id: Id) {
        let Some(record) = self.records.get(id).filter(|record| record.totals.replaceable > 0) else {
            return;
        };
        let any_key = record.key.is_none();
        let key = Slot::new(DeviceNumber::NONE, record).key();
        if self.versions.owable_with(key, any_key).next().is_none() {
            return;
        }
        let latest = self.records.copies(CopyRef::all_in(id)).filter(|(.., copy)| copy.is_replaceable);
        for at in Vec::from_iter(latest.map(|(at, ..)| at)) {
            self.cover_older(at, any_key);
        }
    }

    /// Lets a device have new copies of the versions that matched none of its subscriptions.
    pub(crate) fn forget_unmatched(&mut self, number: DeviceNumber) {
        self.unmatched
            .extract_if((number, Version(0))..=(number, Version(u64::MAX)), |_| true)
            .for_each(drop);
    }
}

impl Messages {
    /// Updates the marks for a copy that is about to end.
    pub(in crate::area::messages) fn on_copy_ending(
        &mut self,
        owner: &Recipient,
        entry: &Entry,
        outcome: Outcome,
    ) {
        let number = owner.number;
        let is_unanswered = match outcome {
            Outcome::Forced(_) => true,
            Outcome::Undeliverable(_) => entry.deliveries() > self.attempts_of(number, entry.id).releases,
            _ => false,
        };
        let tracking = &mut self.tracking;
        let has_versions = !(tracking.versions.is_empty() && tracking.records.from_peers.is_empty());
        let found = if has_versions { tracking.records.find(entry.id) } else { None };
        let Some(at) = found else { return };
        let Some(record) = tracking.records.get(at.record) else { return };
        let version = record.version();
        let is_waiting = tracking.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Waiting);
        let is_withheld = tracking.is_halted(record);
        let has_expired = record.has_expired(self.now.wall_ms);
        let is_displaced = outcome == Outcome::Displaced && is_waiting && entry.deliveries() == 0;
        let is_forwarded = outcome.copy_state() == Some(CopyState::Moved)
            && owner.role() == Role::Away
            && !tracking.is_sharded;
        let slot = (is_displaced || is_forwarded).then(|| Slot::new(number, record));
        match slot.filter(|slot| tracking.versions.owable_with(slot.key(), false).next().is_some()) {
            // Its record cannot tell a displaced copy from a purged one, which would cover the older versions.
            Some(slot) if is_displaced => tracking.records.forget_replaceable(slot, at),
            Some(slot) if version.is_some() => tracking.forget_held(slot.key(), number),
            _ => {}
        }

        if is_waiting {
            tracking.note_missed(at.record, number, outcome, self.now.wall_ms);
        }
        let Some(version) = version else {
            if is_waiting && !has_expired && (outcome == Outcome::Cancelled || entry.deliveries() == 0) {
                tracking.on_copy_dropped(at.record, number, outcome);
            }
            return;
        };
        match outcome {
            Outcome::Replaced | Outcome::Cancelled if is_waiting => {
                tracking.on_copy_dropped(at.record, number, outcome);
            }
            // A new copy would only expire too, with another report.
            Outcome::Expired if is_waiting && has_expired => {}
            // A new copy of one that its device has deferred would start the count for the delivery limit again.
            Outcome::Expired | Outcome::Displaced if is_waiting && entry.deliveries() == 0 => {
                tracking.on_copy_dropped(at.record, number, outcome);
                if self.mailboxes[number].is_unmatched(entry.id) {
                    tracking.unmatched.insert((number, version));
                }
            }
            // The device's new store lacks it, and would have got it but for the halt.
            Outcome::Forced(None) if is_withheld && !is_waiting => {
                tracking.note_withheld(at.record, number, Withheld::InDoubt);
            }
            Outcome::Omitted => {}
            _ if matches!(outcome.copy_state(), Some(CopyState::Delivered | CopyState::Moved)) => {}
            _ => tracking.versions.set_receipt_unless_held(version, number, Receipt::Stopped),
        }
        if is_unanswered {
            tracking.versions.set_in_doubt(version, number);
            tracking.take_back_if_recalled(version, number);
        }
    }

    /// Records that a member has had its turn in a release. A new copy at `copy` stands for those that were dropped.
    pub(crate) fn mark_served(&mut self, original: Id, number: DeviceNumber, copy: Option<CopyRef>) {
        let Some((version, selection)) = self.tracking.selection(original) else { return };
        // A failure stands unless the device has got a copy.
        if matches!(selection, Selection::Failed) {
            return;
        }
        if let Some(copy) = copy {
            self.tracking.repeated.entry(version).or_default().insert(number, copy);
        }
        if self.tracking.versions.receipt(version, number) == Receipt::Again {
            self.tracking.versions.set_receipt(version, number, Receipt::None);
        }
        self.tracking.versions.change_reminders(version, number, |it| it.is_uncounted = false);
        self.tracking.versions.set_mark(version, number, Mark::Served);
        self.tracking.versions.set_withheld(version, number, Withheld::No);
    }

    /// Like [`Self::mark_served`], for a copy that was replaced as soon as it was written.
    pub(crate) fn mark_served_as_spare(&mut self, original: Id, number: DeviceNumber) {
        self.mark_served(original, number, None);
        if self.tracking.records.last_state(original, number) == Some(CopyState::Replaced) {
            self.tracking.note_missed(original, number, Outcome::Replaced, self.now.wall_ms);
            self.tracking.on_copy_dropped(original, number, Outcome::Replaced);
        }
    }

    /// Records that a member has had a wave's message already.
    pub(crate) fn note_omitted(&mut self, original: Id) {
        if let Some((_, Selection::All)) = self.tracking.selection(original) {
            self.tracking.records.change_extras(original, |extras| extras.has_omitted = true);
        }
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
        self.tracking.note_missed(original, number, outcome, self.now.wall_ms);
        self.tracking.on_copy_dropped(original, number, outcome);
    }

    /// Updates a device's marks from its finished copies in the selected states.
    pub(crate) fn update_marks(&mut self, device: &Recipient, is_selected: fn(CopyState) -> bool) {
        if self.tracking.versions.is_empty() {
            return;
        }
        let records = &self.tracking.records;
        let latest = records
            .replaceable
            .range(Slot::all_of(device.number))
            .filter(|(_, at)| records.copy_at(*at).is_some_and(|copy| is_selected(copy.state)))
            .filter_map(|(_, at)| Some((*at, self.is_newest_only(device, &records.get(at.record)?.queue))));
        for (at, any_key) in Vec::from_iter(latest) {
            self.tracking.cover_older(at, any_key);
        }
    }
}
