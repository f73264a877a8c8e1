//! Compares what a device brings from a peer with the versions here.
//!
//! An application puts a list once for each gateway, so the MsgIds and put times differ and only the data can show that it is the
//! same. A move is not a join: the device is *assumed* to have the current versions, and `status` names it unless it has
//! brought their data or a later message.

use serde::{Deserialize, Serialize};
use store::Id;

use crate::DeviceMessage;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::marks::{Mark, Receipt, Withheld};
use crate::area::messages::tracking::rank::PutTime;
use crate::area::messages::tracking::record::{CopyRef, CopyState, Origin, Record};
use crate::area::messages::tracking::replace::{Key, Slot};
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::Head;

/// The length and the CRC-32 of a version's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
        self.versions.receipt(version, number) == Receipt::Again && self.mark(version, number) == Mark::Served
    }

    /// Returns whether a message has come from a peer, and has the data of a version.
    fn has_brought_data_of(&self, record: &Record, version: Version) -> bool {
        let own = || self.releases_of(version).find_map(|id| self.records.get(id)?.checksum());
        record.origin != Origin::Local && record.checksum().is_some_and(|checksum| own() == Some(checksum))
    }

    /// Returns whether a message has come from a peer, and has failed at a device.
    pub(super) fn has_brought_failure(&self, record: &Record, number: DeviceNumber) -> bool {
        let result = || self.reporting_copies(number, record.msg_id).next()?.1.result.state();
        record.origin != Origin::Local && result().is_some_and(ResultState::is_failure)
    }

    /// Returns whether a message has come from a peer, and has the data of a version that was rolled back here, and of none in use.
    fn has_brought_recalled(&self, record: &Record) -> bool {
        let same = || {
            let with_key = self.versions.with_key(Slot::new(DeviceNumber::NONE, record).key());
            with_key.filter(|it| self.has_brought_data_of(record, *it)).filter_map(|it| self.versions.get(it))
        };
        record.origin != Origin::Local && same().any(|head| head.is_recalled) && !same().any(Head::is_in_use)
    }

    /// Returns whether a device that has a message does not need the version that was put at a time.
    pub(super) fn is_as_good_as(&self, record: &Record, version: Option<Version>, put_time: PutTime) -> bool {
        record.put_time().compare(put_time).is_ge() && !self.has_brought_recalled(record)
            || version.is_some_and(|version| self.has_brought_data_of(record, version))
    }

    /// Returns whether a copy from a peer was rolled back here, or is forwarded to a device that has had its data here.
    pub(super) fn is_unwanted_from_peer(&self, record: &Record, number: DeviceNumber) -> bool {
        let held = || self.versions.held(Slot::new(number, record).key(), number);
        self.has_brought_recalled(record)
            || record.origin == Origin::Forwarded
                && held().is_some_and(|(version, _)| self.has_brought_data_of(record, version))
    }

    /// Keeps the results of the comparison in the receipts, if a record from a peer is about to be deleted.
    pub(super) fn keep_comparisons(&mut self, id: Id) {
        if self.records.get(id).is_some_and(|record| record.origin != Origin::Local) {
            for (at, ..) in Vec::from_iter(self.records.all_copies(CopyRef::all_in(id))) {
                self.keep_comparison(at);
            }
        }
    }

    fn keep_comparison(&mut self, at: CopyRef) {
        let Some((record, copy)) = self.records.get(at.record).zip(self.records.copy_at(at)) else { return };
        let number = copy.number;
        let slot = Slot::new(number, record);
        if self.last_confirmed_in(slot).is_none_or(|(last, _)| last != at)
            || self.has_brought_failure(record, number)
        {
            return;
        }

        let in_use = self.versions.in_use_with(slot.key(), false);
        let is_settled = |(version, head): &(Version, Head)| {
            self.is_assumed(*version, number) && self.is_as_good_as(record, Some(*version), head.put_time())
        };
        let settled = in_use.filter(is_settled).map(|(it, _)| (it, self.has_brought_data_of(record, it)));
        for (version, has_its_data) in Vec::from_iter(settled) {
            if has_its_data {
                self.versions.set_held(slot.key(), number, Some(version));
            } else {
                self.versions.set_receipt(version, number, Receipt::None);
            }
        }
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

    /// Iterates over a record of each version that a device holds and is not about to give up.
    pub(in crate::area::messages::tracking) fn held_releases(
        &self,
        number: DeviceNumber,
    ) -> impl Iterator<Item = Id> {
        let held = self.versions.keys().filter_map(move |key| self.versions.held(key, number));
        let standing =
            held.filter(move |(it, _)| matches!(self.mark(*it, number), Mark::Served | Mark::Failed));
        standing.filter_map(|(version, _)| self.releases_of(version).next())
    }

    /// Iterates over the kept versions without a checksum, which version 0.1.14 does not store.
    pub(crate) fn lacking_checksum(&self) -> impl Iterator<Item = Id> {
        self.kept.without_checksum.iter().copied().take_while(|_| !self.is_sharded)
    }
}

impl Messages {
    /// Gives the records of a kept version the checksum of its message.
    pub(crate) fn add_checksum(&mut self, id: Id, message: &DeviceMessage) {
        let tracking = &mut self.tracking;
        let checksum = Some(Checksum::of(message));
        let version = tracking.records.get(id).and_then(Record::version);
        for record in Vec::from_iter(version.into_iter().flat_map(|it| tracking.releases_of(it))) {
            tracking.records.change_extras(record, |extras| extras.checksum = checksum);
        }
        tracking.kept.without_checksum.remove(&id);
    }

    /// Records that a device from a peer gets no copy of a current message.
    pub(crate) fn skip_for_arrival(&mut self, current: Id, number: DeviceNumber) {
        let Some((version, _)) = self.tracking.selection(current) else { return };
        if matches!(self.tracking.mark(version, number), Mark::Unserved | Mark::Owed) {
            self.tracking.versions.set_mark(version, number, Mark::Served);
            self.tracking.versions.set_receipt_unless_held(version, number, Receipt::Again);
            self.tracking.versions.set_withheld(version, number, Withheld::No);
        }
    }
}
