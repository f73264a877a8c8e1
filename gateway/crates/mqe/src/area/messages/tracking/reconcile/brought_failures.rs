//! Finds the devices at which a peer's copies have failed, to judge the rollout of the same data here or to name them.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::MsgId;
use store::Id;

use crate::area::common::{DeviceNumber, Version, WaveCounts};
use crate::area::messages::tracking::Tracking;
use crate::area::messages::tracking::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, LAST_ID, Record};
use crate::area::messages::tracking::replace::Slot;
use crate::area::messages::tracking::results::ResultState;
use crate::area::messages::tracking::versions::Head;

impl Record {
    /// Returns whether any of its copies has failed here.
    pub(super) fn has_failures(&self) -> bool {
        let has_failed_result = self.extras.as_ref().is_some_and(|extras| {
            let results = &extras.results;
            results.missing > 0
                || results.failed.iter().any(|count| *count > 0)
                || !extras.departed_failures.is_empty()
        });
        has_failed_result || self.totals.counts[CopyState::DeadLettered] > 0
    }
}

impl Tracking {
    /// Adds the devices whose waiting or last confirmed message is a peer's copy of a rollout's data, and those at which such a
    /// copy has failed here. As in a wave, a failure stands if its device leaves or takes a later message.
    pub(in crate::area::messages::tracking) fn count_brought(&self, version: Version, sum: &mut WaveCounts) {
        let Some(Head { checksum: Some(checksum), subject: Some(subject), msg_id, .. }) =
            self.versions.get(version)
        else {
            return;
        };
        let mut records = BTreeSet::new();
        let mut failed = BTreeSet::new();
        for (_, id) in self.records.from_peers.range((checksum, FIRST_ID)..=(checksum, LAST_ID)) {
            if let Some(record) = self.records.get(*id)
                // A device that has returned with this gateway's own copy counts in its wave, or in the peer's notice.
                && record.msg_id != msg_id
                && self.counterpart(record).is_some_and(|(same, _)| same == version)
            {
                records.insert(*id);
                sum.brought += u64::from(record.totals.replaceable);
                failed.extend(self.failed_copies(*id, record).map(|copy| copy.number));
            }
        }
        if failed.is_empty() {
            return;
        }

        // A device with the rollout's own copy too, as after a resend, counts in its wave. So does its result, once it has that.
        let mut in_wave = BTreeSet::new();
        for (_, copy) in self.copies_of(version) {
            if matches!(copy.state, CopyState::Delivered | CopyState::DeadLettered) {
                failed.remove(&copy.number);
            } else if copy.state.is_pending() && failed.contains(&copy.number) {
                in_wave.insert(copy.number);
            }
        }
        for number in failed {
            let mut latest =
                self.records.replaceable.range(Slot::with_key(number, subject.key).copies(false));
            let is_counted = latest.any(|(_, at)| records.contains(&at.record));
            sum.brought += u64::from(!is_counted);
            sum.brought -= u64::from(in_wave.contains(&number));
            sum.brought_failed += 1;
        }
    }

    /// Returns the devices that have failed a peer's message and need an operator, by its MsgId. If its key has a version here, that names them.
    pub(crate) fn failed_from_peers(&self) -> BTreeMap<MsgId, Vec<DeviceNumber>> {
        let mut failed = BTreeMap::<_, Vec<_>>::new();
        for (_, id) in &self.records.from_peers {
            let Some(record) = self.records.get(*id).filter(|it| self.has_unjudged_failures(it)) else {
                continue;
            };
            if self.versions.in_use_with(Slot::new(DeviceNumber::NONE, record).key(), false).next().is_some()
            {
                continue;
            }
            for copy in self.failed_copies(*id, record) {
                if self.is_latest_failure(record, copy) {
                    failed.entry(record.msg_id).or_default().push(copy.number);
                }
            }
        }
        failed
    }

    /// Iterates over the copies in a peer's record that have failed here.
    fn failed_copies<'a>(&'a self, id: Id, record: &'a Record) -> impl Iterator<Item = DeviceCopy> {
        let copies = record.has_failures().then(|| self.records.all_copies(CopyRef::all_in(id)));
        copies.into_iter().flatten().filter_map(|(at, _, copy)| {
            let has_departed =
                record.extras.as_ref().is_some_and(|it| it.departed_failures.contains(&at.position));
            let has_failed = copy.result.state().is_some_and(ResultState::is_failure)
                || copy.state == CopyState::DeadLettered;
            (has_departed || has_failed && !copy.has_returned).then_some(copy)
        })
    }

    /// Returns whether the device of a failed copy is here, and no resend or later message has made up for it.
    fn is_latest_failure(&self, record: &Record, copy: DeviceCopy) -> bool {
        if copy.state == CopyState::DeadLettered {
            return copy.is_replaceable;
        }
        let last = self.last_confirmed_in(Slot::new(copy.number, record));
        copy.state == CopyState::Delivered && last.is_some_and(|(_, it)| it.msg_id == record.msg_id)
    }
}
