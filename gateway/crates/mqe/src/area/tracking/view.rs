//! Read-only views of the delivery records.

use mq_wire::{MsgId, QName, UserId};
use store::Id;

use super::record::{CopyCounts, CopyRef, CopyState, FIRST_ID, LAST_ID, Record};
use crate::DeviceName;
use crate::area::{Area, TrackingError};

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
    /// The copies by state. Those in flight count as waiting: [`Area::copies`] tells them apart.
    pub counts: CopyCounts,
}

/// One device's copy of a message.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct CopyView {
    /// The position from which a listing can continue.
    pub at: CopyRef,
    /// The device's number: see [`Area::name_of`]. It is the group's if the message ended before it was copied.
    pub number: u32,
    /// The state.
    pub state: CopyState,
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

impl Area {
    /// Describes the delivery of a message.
    #[doc(hidden)]
    pub fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        let mut records = self.tracking.records.with_msg_id(msg_id, FIRST_ID).map(|(_, record)| record);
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

    /// Iterates over the records of messages to groups whose id is below `before`, newest first.
    #[doc(hidden)]
    pub fn group_deliveries(&self, before: Option<Id>) -> impl Iterator<Item = (Id, DeliveryView)> {
        let ids = self.tracking.records.to_groups.range(..before.unwrap_or(LAST_ID)).rev();
        ids.filter_map(|id| Some((*id, self.record_view(self.tracking.records.get(*id)?))))
    }

    /// Iterates over the copies of a message from a position on, in the order in which they were made.
    #[doc(hidden)]
    pub fn copies(&self, msg_id: MsgId, from: CopyRef) -> impl Iterator<Item = CopyView> {
        let records = &self.tracking.records;
        let copies = records.with_msg_id(msg_id, from.record).flat_map(move |(id, _)| {
            let (first, last) = CopyRef::all_in(id).into_inner();
            records.copies(first.max(from)..=last)
        });
        copies.map(|(at, id, copy)| {
            let is_in_flight = copy.state.is_pending()
                && self
                    .devices
                    .get(copy.number)
                    .zip(id)
                    .is_some_and(|(device, id)| self.may_have_message(device, id));
            CopyView {
                at,
                number: copy.number,
                state: if is_in_flight { CopyState::InDoubt } else { copy.state },
            }
        })
    }

    /// Returns whether a stored message must not be taken over by another store: it was withdrawn, or is a copy that
    /// its group's original will produce again.
    #[doc(hidden)]
    pub fn is_redundant(&self, id: Id) -> bool {
        let records = &self.tracking.records;
        let is_copy = records.find(id).is_some_and(|at| records.copying.contains(&at.record));
        let record = records.get(records.find(id).map_or(id, |at| at.record));
        // A refused copy is made and refused again, but a cancelled message's dead letter must stay.
        let record = record.filter(|record| record.is_copying || !self.pending_reports.contains(id));
        is_copy || self.tracking.is_withdrawn(id) || record.is_some_and(|record| record.is_cancelled)
    }

    /// Returns the figures of the delivery records.
    #[doc(hidden)]
    pub fn tracking_stats(&self) -> TrackingStats {
        let tracking = &self.tracking;
        let has_newest_only = tracking.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        TrackingStats {
            records: tracking.records.len() as u64,
            open: tracking.records.open.len() as u64,
            requests: tracking.requests.len() as u64,
            uncollected: tracking.records.uncollected.len() as u64,
            withdrawn: tracking.withdrawn,
            is_newest_only_suspended: tracking.is_suspended && has_newest_only,
        }
    }

    pub(super) fn missing_record(&self, msg_id: MsgId) -> TrackingError {
        if self.tracking.is_suspended {
            TrackingError::StoreNotUpgraded
        } else {
            TrackingError::NoRecord(msg_id)
        }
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
            is_cancelling: self.tracking.requests.is_cancelling(record.msg_id),
            counts: record.totals.counts,
        }
    }
}
