//! Accounts for a scheduled message that follows its device through the device's queue, and for its return.

use mq_wire::MsgId;
use store::Id;

use super::Tracking;
use super::extras::Kept;
use super::record::{CopyRef, CopyState, FIRST_ID, Record, Totals};
use super::view::DeliveryView;
use crate::area::messages::Messages;
use crate::area::messages::admission::Plan;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};

impl Record {
    /// Returns whether the message has entered its device's queue ahead of its time, to follow the device.
    pub(super) fn is_early(&self) -> bool {
        !self.address.is_class() && self.is_due_after(self.arrived_ms)
    }

    pub(super) fn is_due_after(&self, wall_ms: u64) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.not_before_ms > Some(wall_ms))
    }
}

impl Tracking {
    /// Returns the id under which a message was first stored here, if that record still exists.
    pub(super) fn first_id(&self, record: &Record) -> Option<u64> {
        let mut earlier = self.records.with_msg_id(record.msg_id, FIRST_ID);
        earlier
            .find(|(_, old)| old.address == record.address && old.put_at == record.put_at)
            .map(|(id, _)| id.as_u64())
    }
}

impl Messages {
    /// Iterates over the scheduled messages that wait in the queues of moved devices.
    pub(crate) fn travelling(&self, registry: &Registry) -> impl Iterator<Item = (Id, DeliveryView)> {
        let records = &self.tracking.records;
        let moved = registry.iter().filter(|device| device.is_held());
        moved.flat_map(|device| self.mailbox(device.number).queue.iter()).filter_map(|entry| {
            let id = records.find(entry.id)?.record;
            let record = records.get(id).filter(|record| self.is_travelling(record, registry))?;
            let view = self.tracking.view([(id, record)].into_iter())?;
            Some((id, DeliveryView { is_scheduled: true, ..view }))
        })
    }

    pub(crate) fn has_travelling_copy(&self, msg_id: MsgId, registry: &Registry) -> bool {
        let mut records = self.tracking.records.with_msg_id(msg_id, FIRST_ID);
        records.any(|(_, record)| self.is_travelling(record, registry))
    }

    fn is_travelling(&self, record: &Record, registry: &Registry) -> bool {
        record.is_due_after(self.now.wall_ms)
            && !record.is_cancelled
            && record.totals.counts[CopyState::Waiting] > 0
            && registry.find(&record.address).is_some_and(Recipient::is_held)
    }

    /// Gives a message from a peer the place that it had in the schedule, if it has been here before.
    pub(crate) fn restore_rank(&self, plan: &mut Plan<'_>) {
        if let Some(new) = &mut plan.record {
            new.record.extras.get_or_insert_default().rank = self.tracking.first_id(&new.record);
        }
    }

    /// Handles a waiting message of a device that is served here again, if the message was on its way to the peer.
    pub(crate) fn recall_if_early(&mut self, owner: &Recipient, id: Id, tx: &mut Transaction) {
        let Some(at) = self.tracking.records.find(id) else { return };
        let Some(record) = self.tracking.records.get(at.record).filter(|record| record.is_early()) else {
            return;
        };
        if record.is_due_after(self.now.wall_ms) {
            self.hold_again(owner, id, at, record.clone(), tx);
        } else if self.is_replaceable(owner, record) {
            self.tracking.records.update(at, |copy| copy.is_replaceable = true);
            self.replace_older(owner, at, tx);
        }
    }

    fn hold_again(&mut self, owner: &Recipient, id: Id, at: CopyRef, record: Record, tx: &mut Transaction) {
        let Some(message) = self.take_waiting(owner, id) else { return };
        let bytes = message.entry.length().into();
        self.finish(message, Outcome::HeldAgain, tx);

        let rank = self.tracking.first_id(&record);
        let Tracking { records, kept, .. } = &mut self.tracking;
        records.update(at, |copy| copy.has_returned = true);
        // A message that has been here before continues its earlier record, but a held one needs its own.
        if at.record != id {
            records.insert(id, Record { totals: Totals::default(), ..record });
        }
        records.change_extras(id, |extras| {
            extras.kept = Some(Kept { bytes, ..Kept::default() });
            extras.rank = rank;
        });
        if let Some(record) = records.get(id) {
            kept.insert(id, record);
        }
        self.keep(id);
    }
}
