//! Derives what the devices hold from the records of version 0.1.14, which stores no receipts.

use std::collections::BTreeMap;

use crate::area::common::{Ending, Version};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt};
use crate::area::messages::tracking::rank::PutTime;
use crate::area::messages::tracking::record::{CopyRef, CopyState, DeviceCopy};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::versions::Subject;

impl Tracking {
    /// Derives the receipts that version 0.1.14 has not stored. A device that has had its turn holds the version, unless a
    /// record says otherwise. No mark changes, so nothing is sent.
    pub(crate) fn derive_receipts(&mut self) {
        let mut old = Vec::from_iter(self.versions.iter().filter(|(_, head)| !head.has_receipts));
        old.sort_by_key(|(_, head)| head.put_time());
        for (version, head) in old {
            // Only the rollout's own record says how it has ended. Without that, no device is blamed for having it.
            let ending = self.releases_of(version).find_map(|id| self.rollout(id)?.ending());
            let has_completed =
                head.is_rollout && !head.is_running && ending.is_none_or(|it| it == Ending::Completed);
            self.versions.set_has_receipts(version, has_completed);
            let Some(subject) = head.subject else { continue };
            self.derive_expiry(version);
            let states =
                BTreeMap::from_iter(self.copies_of(version).map(|(_, copy)| (copy.number, copy.state)));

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

    /// Gives a version's records the expiry of its kept message, which is the only place where version 0.1.14 stores that.
    fn derive_expiry(&mut self, version: Version) {
        let releases = Vec::from_iter(self.releases_of(version));
        let expiry_ms = releases.iter().find_map(|id| self.records.get(*id)?.kept()?.expiry_ms);
        for id in releases.into_iter().filter(|_| expiry_ms.is_some()) {
            self.records.change_extras(id, |extras| extras.expiry_ms = expiry_ms);
        }
    }

    /// Adds the confirmations that version 0.1.14 has taken since receipts were stored, as after a takeover by an older node.
    pub(crate) fn complete_receipts(&mut self) {
        for (version, head) in Vec::from_iter(self.versions.iter().filter(|(_, head)| head.is_in_use())) {
            let Some(Subject { key, .. }) = head.subject else { continue };
            let is_missed = |(at, copy): &(CopyRef, DeviceCopy)| {
                let slot = Slot::with_key(copy.number, key);
                copy.state == CopyState::Delivered
                    && self.versions.receipt(version, copy.number) == Receipt::None
                    && self.records.replaceable.range(slot.copies(false)).map(|(_, it)| it).eq([at])
            };
            for (_, copy) in Vec::from_iter(self.copies_of(version).filter(is_missed)) {
                self.versions.set_held(key, copy.number, Some(version));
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
