//! Records which version each device holds, and takes one back from its holders (devices.md#versions).
//!
//! A version is *void* for a device that has its receipt, but the mark [`Mark::Unserved`]. It then outranks nothing.

use std::collections::BTreeMap;

use mq_wire::MsgId;
use store::Id;

use super::Tracking;
use super::marks::{Mark, Receipt};
use super::rank::PutTime;
use super::record::{CopyRef, CopyState, FIRST_ID, Record};
use super::replace::Slot;
use super::versions::{Head, Subject};
use crate::area::common::{DeviceNumber, TrackingError, Version};
use crate::area::messages::Messages;
use crate::area::messages::transaction::Transaction;

impl Tracking {
    /// Records that a device has confirmed a copy in this record.
    pub(super) fn on_delivered(&mut self, id: Id, number: DeviceNumber) {
        let Some(record) = self.records.get(id).filter(|record| record.key.is_some()) else { return };
        let version = record.version();
        self.versions.set_held(Slot::new(number, record).key(), number, version);
        if let Some(version) = version {
            self.take_back_if_recalled(version, number);
        }
    }

    /// Returns whether a device holds a later version than a message whose id says nothing about its age.
    pub(super) fn holds_later(&self, number: DeviceNumber, record: &Record) -> bool {
        let Some(Subject { key, put_time, .. }) = Subject::of(record) else { return false };
        self.versions.held(key, put_time, number).is_some_and(|(version, head)| {
            head.put_time().compare(put_time).is_gt() && self.versions.mark(version, number) != Mark::Unserved
        })
    }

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
    pub(super) fn take_back_if_recalled(&mut self, version: Version, number: DeviceNumber) {
        let Some(head) = self.versions.get(version).filter(|head| head.is_recalled) else { return };
        let Some(subject) = head.subject else { return };
        if self.versions.receipt(version, number) != Receipt::Held
            || self.versions.mark(version, number) == Mark::Unserved
        {
            return;
        }

        self.void(version, number);
        let in_use = self.versions.in_use_with(subject.key, false);
        for (older, head) in Vec::from_iter(in_use.filter(|(_, it)| it.put_time() <= subject.put_time)) {
            if head.is_current || head.is_previous {
                self.void(older, number);
            } else if self.versions.mark(older, number) != Mark::Unserved {
                self.versions.set_mark(older, number, Mark::Owed);
            }
            self.recheck(older, head);
        }
    }

    /// Has the members of a version's group checked again, if it is current.
    fn recheck(&mut self, version: Version, head: Head) {
        let records = self.records.with_msg_id(head.msg_id, FIRST_ID);
        let own = records.filter(|(id, it)| it.version() == Some(version) && self.kept.current.contains(id));
        self.kept.unchecked.extend(own.map(|(id, _)| id));
    }

    /// Checks that a message can be rolled back.
    pub(crate) fn check_rollback(&self, msg_id: MsgId) -> Result<(), TrackingError> {
        let has_key = self.versions.with_msg_id(msg_id).any(|(_, head)| head.subject.is_some());
        if has_key { Ok(()) } else { Err(TrackingError::NoVersion(msg_id)) }
    }

    /// Derives the receipts that version 0.1.14 has not stored. A device that has had its turn holds the version, unless a
    /// record says otherwise. No mark changes, so nothing is sent.
    pub(super) fn derive_receipts(&mut self) {
        let mut old = Vec::from_iter(self.versions.iter().filter(|(_, head)| !head.has_receipts));
        old.sort_by_key(|(_, head)| head.put_time());
        for (version, head) in old {
            self.versions.set_has_receipts(version);
            let Some(subject) = head.subject else { continue };
            let records = self.records.with_msg_id(head.msg_id, FIRST_ID);
            let own = records.filter(|(_, record)| record.version() == Some(version));
            let copies = own.flat_map(|(id, _)| self.records.copies(CopyRef::all_in(id)));
            let states = BTreeMap::from_iter(copies.map(|(.., copy)| (copy.number, copy.state)));

            let served = [Mark::Served, Mark::Failed].map(|mark| self.versions.devices_with(version, mark));
            for number in Vec::from_iter(served.into_iter().flatten()) {
                match states.get(&number) {
                    None | Some(CopyState::Delivered) => {
                        let is_last =
                            !self.has_confirmed_later(Slot::with_key(number, subject.key), subject.put_time);
                        self.versions.set_held(subject.key, number, is_last.then_some(version));
                    }
                    Some(state) if state.is_pending() => {}
                    Some(_) => self.versions.set_receipt(version, number, Receipt::Stopped),
                }
            }
        }
    }

    fn has_confirmed_later(&self, slot: Slot, put_time: PutTime) -> bool {
        self.records.replaceable.range(slot.copies(false)).any(|(_, at)| {
            self.records.copy_at(*at).is_some_and(|copy| copy.state == CopyState::Delivered)
                && self.records.get(at.record).is_some_and(|it| it.put_time().compare(put_time).is_gt())
        })
    }
}

impl Messages {
    /// Makes the previous version current in place of a message, and returns that message's holders to it. Cancel it afterwards.
    pub(super) fn recall(&mut self, msg_id: MsgId, tx: &mut Transaction) {
        for (version, _) in Vec::from_iter(self.tracking.versions.with_msg_id(msg_id)) {
            self.restore_previous(version, tx);
            self.tracking.versions.update(version, msg_id, self.now.wall_ms, |head| {
                head.is_recalled = true;
                head.is_running = false;
                head.was_current = true;
            });
            for number in Vec::from_iter(self.tracking.versions.devices_with(version, Receipt::Held)) {
                self.tracking.take_back_if_recalled(version, number);
            }
        }
    }
}
