//! Read-only views of the delivery records.

use mq_wire::{MsgId, QName, UserId};
use store::Id;

use super::Tracking;
use super::record::{CopyCounts, CopyRef, CopyState, LAST_ID, Origin, Record};
use crate::DeviceName;
use crate::area::common::TrackingError;
use crate::area::messages::Messages;
use crate::area::messages::order::UNKNOWN_PRIORITY;
use crate::area::messages::queue::RankOf;

/// The maximum number of addresses in a view.
const ADDRESSES_MAX: usize = 10;

/// The combined records of the messages with one MsgId.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeliveryView {
    /// The MsgId.
    pub msg_id: MsgId,
    /// The first destinations: the queue, and the group or device.
    pub addresses: Vec<(QName, DeviceName)>,
    /// The sender.
    pub user: UserId,
    /// The replacement key.
    pub key: Option<Box<str>>,
    /// When the gateway accepted the message, in wall-clock milliseconds.
    pub arrived_ms: u64,
    /// When the last copy got its outcome.
    pub finished_ms: Option<u64>,
    /// Whether members of a group are yet to be counted.
    pub is_copying: bool,
    /// Whether the message was cancelled.
    pub is_cancelled: bool,
    /// Whether a cancellation is in progress.
    pub is_cancelling: bool,
    /// The copies by state. Those in flight count as waiting: `Area::copies` tells them apart.
    pub counts: CopyCounts,
}

/// One device's copy of a message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct CopyView {
    /// The position from which a listing can continue.
    pub at: CopyRef,
    /// The device's number: see `Area::name_of`. It is the group's if the message ended before it was copied.
    pub number: u32,
    /// The state.
    pub state: CopyState,
    /// Whether it came with its device from another gateway or member.
    pub is_imported: bool,
}

/// The figures for `status` and the metrics.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TrackingStats {
    /// The number of records.
    pub records: u64,
    /// The records with a copy that has no outcome yet.
    pub open: u64,
    /// The requested summaries and cancellations that are not complete.
    pub requests: u64,
    /// The withdrawn messages that are still in the store.
    pub uncollected: u64,
    /// The copies that were replaced and cancelled since the store was opened.
    pub withdrawn: CopyCounts,
    /// Whether a newest-only queue has no effect, because new records are suspended.
    pub is_newest_only_suspended: bool,
}

impl Tracking {
    /// Returns whether new messages to groups get records, without which their copies cannot be ranked.
    pub(crate) fn is_enabled(&self) -> bool {
        self.rules.is_some() && !self.is_suspended
    }

    pub(crate) fn has_record(&self, id: Id) -> bool {
        self.records.get(id).is_some()
    }

    pub(crate) fn has_group_records(&self) -> bool {
        !self.records.to_groups.is_empty()
    }

    /// Returns the priority of a group's original.
    pub(crate) fn priority(&self, original: Id) -> u8 {
        self.records.get(original).map_or(UNKNOWN_PRIORITY, |record| record.priority)
    }

    pub(crate) fn rank(&self, id: Id) -> Id {
        let at = if self.has_group_records() { self.records.find(id) } else { None };
        let at = at.filter(|at| self.records.copy(*at).is_some_and(|(_, copy)| !copy.is_return));
        at.map_or(id, |at| at.record)
    }

    pub(crate) fn with_ranks<T>(&self, action: impl FnOnce(RankOf<'_>) -> T) -> T {
        let rank_of = |id| self.rank(id);
        action(self.has_group_records().then_some(&rank_of))
    }

    pub(crate) fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        self.delivery_from(msg_id, CopyRef::MIN)
    }

    pub(crate) fn delivery_from(&self, msg_id: MsgId, first: CopyRef) -> Result<DeliveryView, TrackingError> {
        let mut records = self.records.with_msg_id(msg_id, first.record).map(|(_, record)| record);
        let mut view = self.record_view(records.next().ok_or_else(|| self.missing_record(msg_id))?);
        for record in records {
            if view.addresses.len() < ADDRESSES_MAX
                && !view.addresses.contains(&(record.queue, record.address))
            {
                view.addresses.push((record.queue, record.address));
            }
            view.finished_ms = view.finished_ms.zip(record.finished_ms).map(|(one, other)| one.max(other));
            view.is_copying |= record.is_copying;
            view.is_cancelled &= record.is_cancelled;
            CopyState::ALL.iter().for_each(|(state, _)| view.counts[*state] += record.totals.counts[*state]);
        }
        Ok(view)
    }

    pub(crate) fn group_deliveries(&self, before: Option<Id>) -> impl Iterator<Item = (Id, DeliveryView)> {
        let ids = self.records.to_groups.range(..before.unwrap_or(LAST_ID)).rev();
        ids.filter_map(|id| Some((*id, self.record_view(self.records.get(*id)?))))
    }

    pub(crate) fn stats(&self) -> TrackingStats {
        let has_newest_only = self.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        TrackingStats {
            records: self.records.len() as u64,
            open: self.records.open.len() as u64,
            requests: self.requests.len() as u64,
            uncollected: self.records.uncollected.len() as u64,
            withdrawn: self.withdrawn,
            is_newest_only_suspended: self.is_suspended && has_newest_only,
        }
    }

    pub(super) fn missing_record(&self, msg_id: MsgId) -> TrackingError {
        if self.is_suspended { TrackingError::StoreNotUpgraded } else { TrackingError::NoRecord(msg_id) }
    }

    fn record_view(&self, record: &Record) -> DeliveryView {
        DeliveryView {
            msg_id: record.msg_id,
            addresses: vec![(record.queue, record.address)],
            user: record.user,
            key: record.key.clone(),
            arrived_ms: record.arrived_ms,
            finished_ms: record.finished_ms,
            is_copying: record.is_copying,
            is_cancelled: record.is_cancelled,
            is_cancelling: self.requests.is_cancelling(record.msg_id),
            counts: record.totals.counts,
        }
    }
}

impl Messages {
    pub(crate) fn copies(&self, msg_id: MsgId, from: CopyRef) -> impl Iterator<Item = CopyView> {
        let records = &self.tracking.records;
        let copies = records.with_msg_id(msg_id, from.record).flat_map(move |(id, record)| {
            let (first, last) = CopyRef::all_in(id).into_inner();
            records.copies(first.max(from)..=last).map(|copy| (copy, record.origin == Origin::Imported))
        });
        copies.map(|((at, id, copy), is_imported)| {
            let is_in_flight =
                copy.state.is_pending() && id.is_some_and(|id| self.may_have_message(copy.number, id));
            CopyView {
                at,
                number: copy.number.0,
                state: if is_in_flight { CopyState::InDoubt } else { copy.state },
                is_imported,
            }
        })
    }

    pub(crate) fn is_redundant(&self, id: Id) -> bool {
        let records = &self.tracking.records;
        let is_copy = records.find(id).is_some_and(|at| records.copying.contains(&at.record));
        let record = records.get(records.find(id).map_or(id, |at| at.record));
        // A refused copy is made and refused again, but a cancelled message's dead letter must stay.
        let record = record.filter(|record| record.is_copying || !self.reports.contains(id));
        is_copy || self.tracking.is_withdrawn(id) || record.is_some_and(|record| record.is_cancelled)
    }
}
