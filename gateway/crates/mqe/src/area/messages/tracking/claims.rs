//! What the records know about the keys of `deduplicate`: which messages have them, and to which members a group's applies.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::MsgId;
use serde::{Deserialize, Serialize};
use store::Id;

use super::Tracking;
use super::record::{CopyRef, CopyState, FIRST_ID, Origin, Record};
use super::replace::Slot;
use crate::area::common::DeviceNumber;
use crate::area::messages::Messages;
use crate::area::registry::Recipient;
use crate::{DeviceMessage, digest};

/// Returns the time until which a message has keys that a peer's message could have too, if it has any.
pub(super) type ClaimReader = fn(&DeviceMessage) -> Option<u64>;

/// The keys of a message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claims {
    pub(super) until_ms: u64,
    /// The annotation of a version at a gateway with peers. It lists the keys, so that an ended version can be found to be a resend.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) annotation: Option<Box<str>>,
    /// Whether such a version is for a group, and has gone to a member that has connected here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_connected_recipient: bool,
}

/// The members that a deleted record has given a group's message. The caller stores it for as long as the message's keys.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct RecipientList {
    /// The id of the message, which can have several lists.
    pub msg_id: MsgId,
    /// When its last key expires.
    pub until_ms: u64,
    /// What `Area::certain_recipients` needs in place of the record.
    pub encoded: Vec<u8>,
}

/// The members that have had a copy in one record, or still can.
#[derive(Debug, Serialize, Deserialize)]
struct Recipients {
    /// Tells the puts with one MsgId apart. A held copy that has outlasted its original's record has none.
    put: Option<u64>,
    /// The lengths of the alternating runs of device numbers that are outside and inside the set.
    runs: Vec<u32>,
}

impl Recipients {
    fn new(put: Option<u64>, numbers: BTreeSet<u32>) -> Self {
        let mut runs = Vec::new();
        let mut end = 0;
        for number in numbers {
            match runs.last_mut().filter(|_| number == end) {
                Some(length) => *length += 1,
                None => runs.extend([number - end, 1]),
            }
            end = number.saturating_add(1);
        }
        Self { put, runs }
    }

    fn numbers(&self) -> impl Iterator<Item = DeviceNumber> {
        let ranges = self.runs.as_chunks().0.iter().scan(0, |end: &mut u32, [gap, length]| {
            let start = end.checked_add(*gap)?;
            *end = start.checked_add(*length)?;
            Some(start..*end)
        });
        ranges.flatten().map(DeviceNumber)
    }
}

impl Record {
    pub(super) fn claims(&self) -> Option<&Claims> {
        self.extras.as_ref()?.claims.as_deref()
    }

    /// Returns until when a peer's keys can show this version to be a resend.
    pub(super) fn in_question_until_ms(&self) -> Option<u64> {
        self.claims().filter(|claims| claims.annotation.is_some()).map(|claims| claims.until_ms)
    }

    /// Returns whether its recipients must be listed before it is deleted.
    pub(super) fn has_keys_for_members(&self, now_ms: u64) -> bool {
        self.is_from_local_group_put() && self.claims().is_some_and(|claims| claims.until_ms > now_ms)
    }

    fn is_from_local_group_put(&self) -> bool {
        self.copy_of().is_some() || self.address.is_class() && self.origin == Origin::Local
    }
}

impl Tracking {
    /// Returns the devices whose copies of every group message with a MsgId have not been dropped. `lists` are those of its
    /// deleted records.
    pub(crate) fn certain_recipients(&self, msg_id: MsgId, lists: &[Vec<u8>]) -> BTreeSet<DeviceNumber> {
        let listed = lists.iter().filter_map(|encoded| rmp_serde::from_slice(encoded).ok());
        let recorded = self.records.with_msg_id(msg_id, FIRST_ID).filter_map(|(id, _)| self.recipients(id));
        let mut by_put = BTreeMap::<_, BTreeSet<_>>::new();
        for recipients in recorded.chain(listed) {
            by_put.entry(recipients.put).or_default().extend(recipients.numbers());
        }
        let of_unknown_put = by_put.remove(&None).unwrap_or_default();
        &by_put.into_values().reduce(|one, other| &one & &other).unwrap_or_default() | &of_unknown_put
    }

    pub(super) fn recipient_list(&self, id: Id) -> Option<RecipientList> {
        let record = self.records.get(id)?;
        let until_ms = record.claims()?.until_ms;
        let encoded = rmp_serde::to_vec(&self.recipients(id)?).ok()?;
        Some(RecipientList { msg_id: record.msg_id, until_ms, encoded })
    }

    fn recipients(&self, id: Id) -> Option<Recipients> {
        let put =
            Some(self.record_of_put(self.records.get(id)?)).filter(|it| it.is_from_local_group_put())?;
        let identity = digest(&[put.address.trimmed(), &put.put_at.to_be_bytes()].concat());
        let is_dropped = |state| match state {
            CopyState::Expired | CopyState::Cancelled | CopyState::Discarded => true,
            // The list of a member serves only keys that its hub has freed.
            CopyState::DeadLettered => self.is_sharded,
            _ => false,
        };
        let copies = self.records.copies(CopyRef::all_in(id)).map(|(.., copy)| copy);
        let numbers = copies.filter(|copy| !is_dropped(copy.reported_state())).map(|copy| copy.number.0);
        Some(Recipients::new(put.address.is_class().then_some(identity), numbers.collect()))
    }
}

impl Messages {
    pub(crate) fn set_claim_reader(&mut self, reader: ClaimReader) {
        self.tracking.claim_reader = Some(reader);
    }

    /// Keeps the versions with keys that have gone to a peer from outranking one that comes back with their device. The peer would
    /// have replaced that, had it not found them to be resends.
    pub(super) fn forget_forwarded(&mut self, to: &Recipient, returned: &Record) {
        let records = &self.tracking.records;
        let may_be_resend = |(at, record): &(CopyRef, &Record)| {
            record.claims().is_some() && records.copy_at(*at).is_some_and(|it| it.state == CopyState::Moved)
        };
        let forwarded = self.indexed_versions(to, returned).filter(may_be_resend);
        for (slot, at) in Vec::from_iter(forwarded.map(|(at, record)| (Slot::new(to.number, record), at))) {
            self.tracking.records.forget_replaceable(slot, at);
        }
    }

    /// Gives a record the keys of its message, if that is for a group, or is a version at a gateway with peers.
    pub(super) fn note_claims(&self, record: &mut Record, message: &DeviceMessage, may_arrive: bool) {
        let has_newest_only = self.tracking.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        let is_version = (record.key.is_some() || has_newest_only) && self.has_peers();
        let is_for_group = record.address.is_class() && record.origin == Origin::Local;
        let may_cause_spares = is_version && (may_arrive || is_for_group);
        if (is_version || record.is_from_local_group_put())
            && let Some(until_ms) = self.tracking.claim_reader.and_then(|read| read(message))
        {
            let annotation = message.annotation().filter(|_| may_cause_spares);
            let annotation = annotation.and_then(|bytes| str::from_utf8(bytes).ok()).map(Box::from);
            record.extras.get_or_insert_default().claims =
                Some(Box::new(Claims { until_ms, annotation, has_connected_recipient: false }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipients_keep_their_numbers() {
        for numbers in [vec![], vec![0], vec![0, 1, 3], vec![2, 3, 4, 900, 70_000, 70_001]] {
            let recipients = Recipients::new(None, numbers.iter().copied().collect());
            assert_eq!(Vec::from_iter(recipients.numbers().map(|number| number.0)), numbers);
        }
    }

    #[test]
    fn list_of_a_whole_fleet_is_short() {
        let recipients = Recipients::new(Some(u64::MAX), (1..=16_000).collect());
        assert!(rmp_serde::to_vec(&recipients).unwrap().len() < 20);
    }
}
