//! Accounts for a member's copy that waits behind a due message.
//!
//! It has a record of its own while it is held, and another once it has entered, because the order of the records decides
//! which version replaces which. Both count as parts of the original's delivery and wave.

use mq_wire::MsgId;
use serde::{Deserialize, Serialize};
use store::Id;

use super::Tracking;
use super::marks::Receipt;
use super::record::{CopyState, DeviceCopy, Record};
use crate::DeviceName;
use crate::area::common::DeviceNumber;
use crate::area::messages::Messages;
use crate::area::messages::admission::Plan;

/// Links the record of such a copy to its group's message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CopyOf {
    /// The id of the original's record.
    original: u64,
    /// The member's device number.
    pub(super) number: u32,
    /// Whether another held copy has its body, so that it does not count towards the limit for held bytes.
    pub(super) shares_body: bool,
}

impl CopyOf {
    pub(super) fn original(self) -> Id {
        Id::from_u64(self.original)
    }
}

impl Record {
    pub(super) fn copy_of(&self) -> Option<CopyOf> {
        self.extras.as_ref()?.copy_of
    }

    /// Returns the link of a copy that is still held.
    pub(super) fn held_copy(&self) -> Option<CopyOf> {
        self.kept().and(self.copy_of())
    }

    /// Makes this the record of a copy, in the version and wave of another record.
    pub(super) fn link(&mut self, copy_of: CopyOf, other: &Self) {
        let extras = self.extras.get_or_insert_default();
        extras.copy_of = Some(copy_of);
        extras.version = other.version();
        extras.wave = other.wave();
        extras.continues_retry = other.is_retry();
        extras.is_overtaken |= other.extras.as_ref().is_some_and(|other| other.is_overtaken);
    }
}

impl Messages {
    /// Marks a message that is planned to be held as a member's copy. A further copy of a version enters as an exempt one.
    pub(crate) fn link_held_copy(
        &self,
        plan: &mut Plan<'_>,
        original: Id,
        number: DeviceNumber,
        shares_body: bool,
        is_further: bool,
    ) {
        if let Some((new, record)) = plan.record.as_mut().zip(self.tracking.records.get(original)) {
            new.record.link(CopyOf { original: original.as_u64(), number: number.0, shares_body }, record);
            new.record.extras.get_or_insert_default().rank =
                self.tracking.rank_of_copies(original).map(Id::as_u64);
            if is_further {
                new.set_exempt();
            }
        }
    }

    pub(crate) fn end_held_copy(&mut self, id: Id, state: CopyState) {
        self.tracking.end_held_copy(id, DeviceCopy::refused(state));
    }
}

impl Tracking {
    /// Returns the record of the message that was put: the original's for such a copy, or else the given one.
    pub(super) fn record_of_put<'a>(&'a self, record: &'a Record) -> &'a Record {
        record.copy_of().and_then(|link| self.records.get(link.original())).unwrap_or(record)
    }

    /// Returns the rank in the schedule for the copies of a group's message.
    pub(crate) fn rank_of_copies(&self, original: Id) -> Option<Id> {
        self.first_id(self.records.get(original)?).map(Id::from_u64)
    }

    pub(crate) fn has_held_copies(&self, original: Id) -> bool {
        self.records.get(original).is_some_and(|record| {
            let mut links = self.records.open_with_msg_id(record.msg_id).filter_map(Record::held_copy);
            links.any(|link| link.original() == original)
        })
    }

    /// Returns the group's message whose copy is held under this id.
    pub(crate) fn original_of_held(&self, id: Id) -> Option<Id> {
        self.records.get(id)?.copy_of().map(CopyOf::original)
    }

    pub(crate) fn is_being_copied(&self, msg_id: MsgId) -> bool {
        self.records.open_with_msg_id(msg_id).any(|record| record.is_copying)
    }

    /// Returns the record of a message that is held for an address.
    pub(super) fn held_record(&self, msg_id: MsgId, to: DeviceName) -> Option<&Record> {
        let mut kept = self.kept.ids_for(msg_id, to).filter_map(|id| self.records.get(id));
        kept.find(|record| record.finished_ms.is_none())
    }

    /// Gives a held copy its outcome, unless it has one or is entering its device's queue.
    pub(super) fn end_held_copy(&mut self, id: Id, outcome: DeviceCopy) {
        let record = self.records.get(id).filter(|record| record.totals.next_position == 0);
        if let Some(link) = record.and_then(Record::held_copy)
            && self.staged_extras().all(|staged| staged.copy_of != Some(link))
        {
            self.records.append(id, None, DeviceCopy { number: DeviceNumber(link.number), ..outcome });
            if let Some(version) = self.records.get(link.original()).and_then(Record::version) {
                self.versions.set_receipt_unless_held(version, DeviceNumber(link.number), Receipt::Stopped);
            }
        }
    }
}
