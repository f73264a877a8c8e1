//! Delivery records, cancellations and summaries (devices.md#delivery-records).

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Batch, Commit, Id, UnitId};

use crate::area::Area;
use crate::area::common::{PendingReport, TrackingError};
use crate::area::messages::{
    CopyCounts, CopyRef, CopyView, DeliveryView, DueSummary, RecipientList, TrackingRules, TrackingStats,
    Transaction,
};
use crate::{DeviceMessage, DeviceName, Now};

impl Area {
    /// Enables delivery records, or changes their configuration.
    #[doc(hidden)]
    pub fn set_tracking_rules(&mut self, rules: TrackingRules) {
        self.messages.set_tracking_rules(rules);
    }

    /// Sets whether new records are suspended, because a program that cannot read them may take over the store.
    #[doc(hidden)]
    pub fn suspend_tracking(&mut self, is_suspended: bool) {
        self.messages.suspend_tracking(is_suspended);
    }

    /// Sets whether a dead-letter queue may hold messages for devices. While one may, the records that stop the retry of a
    /// cancelled or replaced message outlive their retention time.
    #[doc(hidden)]
    pub fn set_dead_letters(&mut self, may_exist: bool) {
        self.messages.set_dead_letters(may_exist);
    }

    /// Returns the group message that a stored message is a copy of, and whose place in the order it has.
    #[doc(hidden)]
    pub fn original_of(&self, id: Id) -> Option<Id> {
        Some(self.messages.rank(id)).filter(|rank| *rank != id)
    }

    /// Returns the group message that a held message is a copy of.
    #[doc(hidden)]
    pub fn original_of_held(&self, id: Id) -> Option<Id> {
        self.messages.tracking().original_of_held(id)
    }

    /// Returns whether a group's message has copies that are yet to be made, or are held behind a due message.
    #[doc(hidden)]
    pub fn has_copies_to_come(&self, original: Id) -> bool {
        self.pending_report(original) == Some(PendingReport::Copies)
            || self.messages.tracking().has_held_copies(original)
    }

    /// Counts the copies of a group's message in each state, if it has a record.
    #[doc(hidden)]
    pub fn copy_counts(&self, original: Id) -> Option<CopyCounts> {
        self.messages.tracking().copy_counts(original)
    }

    /// Describes the delivery of a message.
    #[doc(hidden)]
    pub fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        let mut view = self.messages.tracking().delivery(msg_id)?;
        view.is_scheduled |=
            view.not_before_ms.is_some() && self.messages.has_travelling_copy(msg_id, &self.registry);
        Ok(view)
    }

    /// Iterates over the copies that an earlier part of a summary has counted as dead letters, and that were retried since.
    #[doc(hidden)]
    pub fn retried_copies(&self, summary: &DueSummary) -> impl Iterator<Item = CopyView> {
        self.messages.retried_copies(summary)
    }

    /// Returns the number of a summary's copies that came from another member while parked, and were then redirected.
    #[doc(hidden)]
    pub fn redirected_imports(&self, summary: &DueSummary) -> u64 {
        self.messages.redirected_imports(summary.msg_id, summary.first)
    }

    /// Iterates over the records of messages to groups whose id is below `before`, newest first.
    #[doc(hidden)]
    pub fn group_deliveries(&self, before: Option<Id>) -> impl Iterator<Item = (Id, DeliveryView)> {
        self.messages.tracking().group_deliveries(before)
    }

    /// Iterates over the copies of a message from a position on, in the order in which they were made.
    #[doc(hidden)]
    pub fn copies(&self, msg_id: MsgId, from: CopyRef) -> impl Iterator<Item = CopyView> {
        self.messages.copies(msg_id, from)
    }

    /// Returns those of the `sought` devices that have had a message to a group, or still can. If several messages to groups have
    /// the MsgId, that must hold for all. `lists` are those that [`Self::delete_listed_records`] has given for it.
    #[doc(hidden)]
    pub fn certain_recipients(
        &self,
        msg_id: MsgId,
        lists: &[Vec<u8>],
        is_sought: impl FnMut(&DeviceName) -> bool,
    ) -> Vec<DeviceName> {
        let numbers = self.messages.tracking().certain_recipients(msg_id, lists).into_iter();
        numbers.filter_map(|number| Some(self.registry.get(number)?.name)).filter(is_sought).collect()
    }

    /// Deletes the records of groups' messages that are due before their keys, each after `store` has written its recipients. If a
    /// claim reader is set, call this after [`Self::handle_timeout`].
    #[doc(hidden)]
    pub fn delete_listed_records(&mut self, batch: &mut Batch, store: impl FnMut(RecipientList, &mut Batch)) {
        self.messages.delete_listed_records(batch, store);
    }

    /// Returns whether a stored message must not be taken over by another store: it was withdrawn, or is a copy that
    /// its group's original will produce again.
    #[doc(hidden)]
    pub fn is_redundant(&self, id: Id) -> bool {
        self.messages.is_redundant(id)
    }

    /// Returns the figures of the delivery records.
    #[doc(hidden)]
    pub fn tracking_stats(&self) -> TrackingStats {
        self.messages.tracking().stats()
    }

    /// Checks that the message has a record, which may be one in `unit`, and that the request's user may cancel it.
    #[doc(hidden)]
    pub fn check_cancellation(
        &self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: Option<UnitId>,
    ) -> Result<(), TrackingError> {
        self.messages.tracking().check_cancellation(msg_id, request, unit)
    }

    /// Accepts an application's request to cancel a message, as part of `unit`.
    #[doc(hidden)]
    pub fn accept_cancellation(
        &mut self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: UnitId,
    ) -> Result<(), TrackingError> {
        self.check_cancellation(msg_id, request, Some(unit))?;
        self.messages.stage_cancellation(msg_id, request, unit);
        Ok(())
    }

    /// Starts to withdraw all waiting copies of a message, including those that are yet to be made.
    #[doc(hidden)]
    pub fn cancel(&mut self, now: Now, msg_id: MsgId, batch: &mut Batch) -> Result<(), TrackingError> {
        if !self.is_missed_without_record(msg_id) {
            self.delivery(msg_id)?;
        }
        let mut tx = Transaction::default();
        self.messages.begin_cancellation(now, &self.registry, (msg_id, MsgId::NONE), Bytes::new(), &mut tx);
        self.messages.commit(tx, batch);
        Ok(())
    }

    /// Returns whether a message has no record, but devices may count as lacking it until it is cancelled.
    #[doc(hidden)]
    pub fn is_missed_without_record(&self, msg_id: MsgId) -> bool {
        self.messages.tracking().is_remembered_as_replaced(msg_id) && self.delivery(msg_id).is_err()
    }

    /// Like [`Self::cancel`], as a part of `commit`.
    #[doc(hidden)]
    pub fn cancel_in(&mut self, now: Now, msg_id: MsgId, commit: &mut Commit) {
        let mut tx = Transaction::continuing(commit);
        self.messages.begin_cancellation(now, &self.registry, (msg_id, MsgId::NONE), Bytes::new(), &mut tx);
        *commit = self.messages.save(tx, None);
    }

    /// Cancels a message that has no record, unless its device may have all of it. The queue must be loaded.
    #[doc(hidden)]
    pub fn cancel_untracked(&mut self, device: &DeviceName, id: Id, batch: &mut Batch) {
        if let Some(owner) = self.registry.find(device) {
            let mut tx = Transaction::default();
            self.messages.cancel_untracked(owner, id, &mut tx);
            self.messages.commit(tx, batch);
        }
    }

    /// Returns whether [`Area::next_summary`] should be called.
    #[doc(hidden)]
    pub fn may_have_summary(&self) -> bool {
        self.messages.tracking().may_have_summary()
    }

    /// Checks the next request, and returns its summary if that is due.
    #[doc(hidden)]
    pub fn next_summary(&mut self) -> Option<DueSummary> {
        self.messages.next_summary()
    }

    /// Describes the records that a summary covers.
    #[doc(hidden)]
    pub fn summarized(&self, summary: &DueSummary) -> Result<DeliveryView, TrackingError> {
        self.messages.tracking().summarized(summary)
    }

    /// Completes a request in the unit that puts its summary.
    #[doc(hidden)]
    pub fn summary_sent(&mut self, summary: &DueSummary, commit: &mut Commit) {
        self.messages.summary_sent(summary, commit);
    }

    /// Schedules another attempt at a summary.
    #[doc(hidden)]
    pub fn summary_failed(&mut self, summary: &DueSummary) {
        self.messages.summary_failed(summary);
    }
}
