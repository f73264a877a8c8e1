//! Continues a rollout for a device that moves to a peer before its turn or its result.
//!
//! The peer's [counterpart](super::arrivals) takes the place of the rollout that the device has left: it owes the device a copy, and
//! halts if the copy that the device has brought fails.

use serde::{Deserialize, Serialize};
use store::Id;

use crate::DeviceName;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::extras::Selection;
use crate::area::messages::tracking::marks::{Mark, Withheld};
use crate::area::messages::tracking::rank::Ranked;
use crate::area::messages::tracking::record::{CopyRef, CopyState, FIRST_ID, Record};
use crate::area::messages::tracking::replace::{Key, Slot};
use crate::area::messages::tracking::versions::Head;

/// What a moving device's old gateway says about a version that the device lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::area::messages::tracking) enum Lack {
    /// The device should get it, and no copy will follow.
    Missed,
    /// It is stopped there, or its copy follows when a halt ends.
    Withheld,
}

impl Tracking {
    /// Iterates over a record of each version that a device has yet to get from a rollout, has missed, or has brought and lost.
    pub(in crate::area::messages::tracking) fn lacked_versions(
        &self,
        number: DeviceNumber,
        is_member: impl Fn(&DeviceName) -> bool,
    ) -> impl Iterator<Item = (Ranked<'_>, Lack)> {
        let keys = self.versions.keys().take_while(|_| !self.is_sharded);
        let versions = keys.flat_map(|key| self.versions.owable_with(key, false));
        let own = versions.filter_map(move |(version, head)| {
            let is_lacked = match self.mark(version, number) {
                Mark::Unserved => head.is_running,
                Mark::Owed if head.is_running || self.is_missed(head) => true,
                // The copy that has replaced it may yet be cancelled.
                Mark::Owed => {
                    (head.is_current || head.can_be_missed())
                        && self.takes_copy_along(head.subject?.key, number)
                }
                Mark::Served | Mark::Failed => false,
            };
            let group = head.subject?.address;
            if !is_lacked || !is_member(&group) {
                return None;
            }

            let record =
                self.records.with_msg_id(head.msg_id, FIRST_ID).rfind(|(_, it)| it.address == group)?;
            let is_withheld = head.is_halted || self.versions.withheld(version, number) != Withheld::No;
            Some((record, if is_withheld { Lack::Withheld } else { Lack::Missed }))
        });

        // The gateway that has sent such a copy may not have stopped its version.
        let latest = self.records.replaceable.range(Slot::all_of(number));
        let stopped = latest.filter_map(|(_, at)| {
            let record = self.records.get(at.record).filter(|it| self.is_brought(it))?;
            let lack = match record.is_cancelled {
                false => Lack::Withheld,
                true if record.continues_at_origin() => Lack::Missed,
                true => return None,
            };
            (self.records.copy_at(*at)?.state == CopyState::Cancelled).then_some(((at.record, record), lack))
        });
        own.chain(stopped)
    }

    pub(super) fn takes_copy_along(&self, key: Key, number: DeviceNumber) -> bool {
        let mut copies = self.records.replaceable.range(Slot::with_key(number, key).copies(false));
        copies.any(|(_, at)| self.records.copy_at(*at).is_some_and(|copy| copy.state == CopyState::Moved))
    }

    /// Returns whether no further wave of a rollout will reach a device that arrives now.
    pub(super) fn is_last_wave_released(&self, version: Version, head: Head) -> bool {
        let is_last_wave = |id| {
            let extras = self.records.get(id).and_then(|record| record.extras.as_ref());
            extras.is_some_and(|it| it.selection == Some(Selection::All) && it.unreleased.is_none())
        };
        head.has_completed || self.releases_of(version).any(is_last_wave)
    }

    /// Makes an arriving device owed a version that it lacks, unless a release will reach it anyway. Returns whether the version is
    /// remembered under the peer's MsgId, because this gateway has none for it.
    pub(in crate::area::messages::tracking) fn import_lack(
        &mut self,
        record: &Record,
        lack: Lack,
        number: DeviceNumber,
        now_ms: u64,
    ) -> bool {
        if let Some((version, head)) = self.counterpart(record) {
            let expiry_ms = record.extras.as_ref().and_then(|extras| extras.expiry_ms);
            self.owe_counterpart(version, Head { expiry_ms, ..head }, number);
            return false;
        }

        let key = Slot::new(number, record).key();
        let is_own = |(_, head): (Version, Head)| head.subject.is_some_and(|it| it.address == record.address);
        if lack == Lack::Withheld || self.versions.in_use_with(key, false).any(is_own) {
            return false;
        }
        let version = Version::of_arrival(record.msg_id);
        self.versions.supersede(version, record, now_ms);
        self.versions.set_mark(version, number, Mark::Owed);
        true
    }

    fn owe_counterpart(&mut self, version: Version, head: Head, number: DeviceNumber) {
        let Some(slot) = head.subject.map(|subject| Slot::with_key(number, subject.key)) else { return };
        let is_lacked = match self.mark(version, number) {
            Mark::Unserved => self.is_last_wave_released(version, head),
            // It has left with its copy, which has not returned.
            Mark::Served => {
                let is_older = |(_, held): (CopyRef, &Record)| {
                    held.put_time() < head.put_time() && !self.has_brought_data_of(held, head)
                };
                self.is_assumed(version, number)
                    && self.pending_in(slot.copies(false)).next().is_none()
                    && self.last_confirmed_in(slot).is_none_or(is_older)
            }
            Mark::Failed | Mark::Owed => false,
        };
        // A move is not a join, so a current version is only compared.
        if head.was_current || !is_lacked {
            return;
        }

        self.forget_departed(slot);
        if head.is_running {
            let departed = self.records.departed(head.msg_id, number..=number).map(|(_, at, _)| at);
            self.uncount(Vec::from_iter(departed));
            self.requested.insert(version);
        } else if !head.is_superseded {
            self.versions.update(version, head.msg_id, head.changed_ms, |own| {
                own.is_superseded = true;
                own.expiry_ms = head.expiry_ms;
            });
        }
        self.versions.set_mark(version, number, Mark::Owed);
    }

    /// Makes the devices owed a peer's message whose copies an operator has cancelled here.
    pub(in crate::area::messages::tracking) fn owe_cancelled_copies(&mut self, id: Id, now_ms: u64) {
        let Some(record) = self.records.get(id).filter(|it| it.key.is_some()).cloned() else { return };
        let copies = self.records.copies(CopyRef::all_in(id)).map(|(.., copy)| copy);
        let cancelled = copies.filter(|copy| copy.state == CopyState::Cancelled && copy.is_replaceable);
        for number in Vec::from_iter(cancelled.map(|copy| copy.number)) {
            self.import_lack(&record, Lack::Missed, number, now_ms);
        }
    }
}
