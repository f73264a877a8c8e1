//! Lets a device have a version again, or an older one: after a rollback, a resend or a change of zone.
//!
//! A version is *void* for a device that has its receipt, but the mark [`Mark::Unserved`]. It then outranks nothing.

use mq_wire::MsgId;
use store::Id;

use crate::DeviceName;
use crate::area::common::{DeviceNumber, TrackingError, Version};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Caveat, Mark, Receipt};
use crate::area::messages::tracking::record::{CopyRef, FIRST_ID, Record};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::versions::{Head, Subject};
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};

impl Tracking {
    /// Makes a device's turn for a version count no longer, so that it can get that one or an older one.
    pub(super) fn void(&mut self, version: Version, number: DeviceNumber) {
        if self.versions.mark(version, number) == Mark::Unserved {
            return;
        }
        self.versions.set_mark(version, number, Mark::Unserved);
        self.versions.set_receipt_unless_held(version, number, Receipt::Again);

        let Some(subject) = self.versions.get(version).and_then(|head| head.subject) else { return };
        let slot = Slot::with_key(number, subject.key);
        let is_own_and_finished = |at: &CopyRef| {
            self.records.get(at.record).and_then(Record::version) == Some(version)
                && self.records.copy_at(*at).is_some_and(|copy| !copy.state.is_pending())
        };
        let latest = self.records.replaceable.range(slot.copies(false)).map(|(_, at)| *at);
        for at in Vec::from_iter(latest.filter(is_own_and_finished)) {
            self.records.forget_replaceable(slot, at);
        }
    }

    /// Has a holder of a version that was rolled back given the older ones that are current. Repeating it changes nothing.
    pub(crate) fn take_back_if_recalled(&mut self, version: Version, number: DeviceNumber) {
        let Some(head) = self.versions.get(version).filter(|head| head.is_recalled) else { return };
        let Some(subject) = head.subject else { return };
        if self.versions.is_in_doubt(version, number) {
            self.versions.set_held(subject.key, number, Some(version));
            self.versions.set_in_doubt(version, number);
        }
        match self.versions.receipt(version, number) {
            _ if self.versions.mark(version, number) == Mark::Unserved => {}
            Receipt::Held => self.take_back(version, subject, number),
            Receipt::Stopped => self.uncover_rivals(version, subject, number),
            Receipt::None | Receipt::Again => {}
        }
    }

    /// Makes the versions owed again that a device has missed, and for which the one that is rolled back has stood.
    fn uncover_passed_over(&mut self, subject: Subject, number: DeviceNumber) {
        let is_passed_over = |(older, head): &(Version, Head)| {
            self.versions.caveat(*older, number) == Caveat::PassedOver && head.put_time() <= subject.put_time
        };
        for (older, _) in Vec::from_iter(self.versions.owable_with(subject.key, false).filter(is_passed_over))
        {
            self.versions.set_mark(older, number, Mark::Owed);
            self.versions.set_receipt_unless_held(older, number, Receipt::None);
        }
    }

    /// Lets a device have the older versions of other groups, which its stopped copy of this one has covered.
    fn uncover_rivals(&mut self, version: Version, subject: Subject, number: DeviceNumber) {
        self.uncover_passed_over(subject, number);
        let is_covered = |(rival, head): &(Version, Head)| {
            self.versions.receipt(*rival, number) == Receipt::Stopped
                && head
                    .subject
                    .is_some_and(|it| it.address != subject.address && it.put_time <= subject.put_time)
        };
        for (rival, _) in Vec::from_iter(self.versions.in_use_with(subject.key, false).filter(is_covered)) {
            self.void(version, number);
            self.versions.set_receipt(rival, number, Receipt::None);
            self.versions.set_mark(rival, number, Mark::Owed);
        }
    }

    fn take_back(&mut self, version: Version, subject: Subject, number: DeviceNumber) {
        self.void(version, number);
        self.uncover_passed_over(subject, number);
        let in_use = self.versions.in_use_with(subject.key, false);
        for (older, head) in Vec::from_iter(in_use.filter(|(_, it)| it.put_time() <= subject.put_time)) {
            // A device that has been at a peer can be taken back twice.
            if self.pending_records(number).any(|record| record.version() == Some(older)) {
                continue;
            }
            if head.is_current || head.is_previous {
                self.void(older, number);
            } else if self.versions.mark(older, number) != Mark::Unserved {
                self.versions.set_mark(older, number, Mark::Owed);
            }
            let current = Vec::from_iter(self.releases_of(older).filter(|id| self.is_current(*id)));
            self.kept.unchecked.extend(current);
        }
    }

    /// Lets a device have the later current versions of its other groups again, when it changes to a version's group. The one that
    /// it has given up has covered them.
    fn uncover_later_rivals(
        &mut self,
        version: Version,
        number: DeviceNumber,
        is_member: impl Fn(&DeviceName) -> bool,
    ) {
        let Some(put_time) = self.versions.get(version).map(Head::put_time) else { return };
        let is_covered = |(rival, group): &(Version, DeviceName)| {
            self.versions.get(*rival).is_some_and(|head| head.is_current && head.put_time() > put_time)
                && self.mark(*rival, number) == Mark::Served
                && self.versions.receipt(*rival, number) == Receipt::None
                && !self.pending_records(number).any(|record| record.version() == Some(*rival))
                && is_member(group)
        };
        for (rival, _) in Vec::from_iter(self.versions.rivals(version).filter(is_covered)) {
            self.void(rival, number);
            self.kept.unchecked.extend(self.current_of(rival));
        }
    }

    /// Checks that a message can be rolled back.
    pub(crate) fn check_rollback(&self, msg_id: MsgId) -> Result<(), TrackingError> {
        let has_key = self.versions.with_msg_id(msg_id).any(|(_, head)| head.subject.is_some());
        // A rollout becomes a version only with its first wave.
        let is_rollout =
            |record: &Record| record.extras.as_ref().is_some_and(|extras| extras.rollout.is_some());
        let mut records = self.records.with_msg_id(msg_id, FIRST_ID);
        let has_key = has_key || records.any(|(_, record)| record.key.is_some() && is_rollout(record));
        if has_key { Ok(()) } else { Err(TrackingError::NoVersion(msg_id)) }
    }

    /// Iterates over the other groups in which a device has had its turn for a version with the same key.
    pub(crate) fn rival_groups(
        &self,
        version: Version,
        number: DeviceNumber,
    ) -> impl Iterator<Item = DeviceName> {
        let rivals = self.versions.rivals(version);
        rivals.filter(move |(rival, _)| self.mark(*rival, number) != Mark::Unserved).map(|(_, group)| group)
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
    /// Makes the previous version current in place of a message, and returns that message's holders to it. Cancel it afterwards.
    pub(crate) fn recall(&mut self, msg_id: MsgId, registry: &Registry, tx: &mut Transaction) {
        for (version, _) in Vec::from_iter(self.tracking.versions.with_msg_id(msg_id)) {
            self.restore_previous(version, tx);
            self.tracking.versions.update(version, msg_id, self.now.wall_ms, |head| {
                head.is_recalled = true;
                head.is_running = false;
                head.was_current = true;
            });
            let versions = &self.tracking.versions;
            let concerned = versions
                .devices_with(version, Receipt::Held)
                .chain(versions.devices_with(version, Receipt::Stopped))
                .chain(versions.devices_with(version, Caveat::InDoubt));
            for number in Vec::from_iter(concerned) {
                self.tracking.take_back_if_recalled(version, number);
            }
            let arrivals = self.tracking.versions.devices_with(version, Receipt::Again);
            for number in Vec::from_iter(arrivals.filter(|it| self.tracking.may_have_brought(version, *it))) {
                if let Some(device) = registry.get(number).filter(|device| device.belongs_here()) {
                    self.take_back_from_arrival(version, device, tx);
                }
            }
        }
    }

    /// Treats what a device has brought from a peer as the version that it was assumed to have.
    fn take_back_from_arrival(&mut self, version: Version, device: &Recipient, tx: &mut Transaction) {
        let Some(subject) = self.tracking.versions.get(version).and_then(|head| head.subject) else { return };
        if self.tracking.has_brought(version, device.number) {
            self.tracking.versions.set_held(subject.key, device.number, Some(version));
        }
        let slot = Slot::with_key(device.number, subject.key);
        let tracking = &self.tracking;
        let is_same = |at: &CopyRef| {
            tracking
                .records
                .get(at.record)
                .is_some_and(|it| tracking.is_brought(it) && tracking.may_be_version(it, version))
        };
        let copies = tracking.records.replaceable.range(slot.copies(false)).map(|(_, at)| *at);
        for at in Vec::from_iter(copies.filter(is_same)) {
            self.withdraw_copy(device, at, Outcome::Replaced, tx);
            self.tracking.records.forget_replaceable(slot, at);
        }
        self.tracking.forget_moves(slot);
        self.tracking.take_back(version, subject, device.number);
    }

    /// Makes a device lack its current messages, or only the one with a MsgId, and the rollouts in progress with their keys.
    pub(crate) fn resend(&mut self, to: &Recipient, current: &[Id], only: Option<MsgId>) {
        let rollouts = self.repeatable_rollouts(to);
        let is_selected = |id: &&Id| {
            only.is_none_or(|only| self.tracking.records.get(**id).is_some_and(|it| it.msg_id == only))
                && !self.awaits_version(to, **id)
        };
        for id in Vec::from_iter(current.iter().filter(is_selected)) {
            self.forget_served(to, *id);
        }

        let unchanged = self.repeatable_rollouts(to);
        for (_, version) in rollouts.into_iter().filter(|it| only.is_none() || !unchanged.contains(it)) {
            self.tracking.void(version, to.number);
            self.tracking.versions.set_mark(version, to.number, Mark::Owed);
            self.tracking.versions.set_receipt(version, to.number, Receipt::None);
        }
    }

    /// Makes a device lack a current message, and forgets the versions that it has had.
    fn forget_served(&mut self, to: &Recipient, current: Id) {
        let Some(record) = self.tracking.records.get(current) else { return };
        let Some((version, Subject { key, .. })) = record.version().zip(Subject::of(record)) else { return };
        let had =
            Vec::from_iter(self.versions(to, record).map(|(at, other)| (Slot::new(to.number, other), at)));
        for (slot, at) in had {
            if self.tracking.records.copy_at(at).is_some_and(|copy| !copy.state.is_pending()) {
                self.tracking.records.forget_replaceable(slot, at);
            }
        }
        self.tracking.void(version, to.number);
        self.tracking.versions.set_held(key, to.number, None);
    }

    /// Returns the retained rollouts in progress whose message a device has confirmed, or whose copy for it was stopped.
    pub(crate) fn repeatable_rollouts(&self, to: &Recipient) -> Vec<(MsgId, Version)> {
        let versions = &self.tracking.versions;
        let has_had_turn = |(_, version): &(MsgId, Version)| {
            let is_received =
                matches!(versions.receipt(*version, to.number), Receipt::Held | Receipt::Stopped);
            (is_received || self.tracking.is_assumed(*version, to.number))
                && versions.get(*version).is_some_and(|it| it.is_retained)
        };
        versions.running().filter(has_had_turn).collect()
    }

    /// Remembers that a device joins a version's group while it has had another group's, which it may leave later.
    pub(crate) fn note_join(&mut self, version: Version, number: DeviceNumber) {
        if self.tracking.rival_groups(version, number).next().is_some() {
            self.tracking.versions.change_reminders(version, number, |it| it.has_joined = true);
        }
    }

    pub(crate) fn has_joined(&self, version: Version, number: DeviceNumber) -> bool {
        self.tracking.versions.reminders(version, number).has_joined
    }

    /// Lets a device that has joined a version's group get it, although it has had later ones from groups that it has left.
    /// Returns whether it has.
    pub(crate) fn change_zone(
        &mut self,
        version: Version,
        device: &Recipient,
        is_member: impl Fn(&DeviceName) -> bool,
        tx: &mut Transaction,
    ) -> bool {
        let Tracking { versions, records, .. } = &self.tracking;
        let Some(subject) = versions.get(version).and_then(|head| head.subject) else { return false };
        let number = device.number;
        let has_left = |address: &DeviceName| address.is_class() && !is_member(address);
        let held = versions.held(subject.key, number);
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
            return false;
        }

        let has_copy = others.iter().any(|(_, record)| record.version() == Some(version));
        let mut is_held = held.is_some_and(|(held, _)| held == version);
        for at in Vec::from_iter(left_copies.into_iter().map(|(at, _)| at)) {
            is_held &= !self.withdraw_copy(device, at, Outcome::Replaced, tx);
            self.tracking.records.forget_replaceable(slot, at);
        }
        left_versions.into_iter().for_each(|left| self.tracking.void(left, number));
        self.tracking.uncover_later_rivals(version, number, &is_member);
        let versions = &mut self.tracking.versions;
        versions.change_reminders(version, number, |it| it.has_joined = false);
        if !has_copy && !is_held && versions.mark(version, number) == Mark::Served {
            versions.set_mark(version, number, Mark::Owed);
        }
        true
    }
}
