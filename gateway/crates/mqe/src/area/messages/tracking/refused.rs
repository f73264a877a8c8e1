//! Accounts for a held message that is refused when it is due, or for a redirected one that a member refuses.
//!
//! It gets the record that it would have had on entering, with one copy that was never written. Its summary then names its
//! address, and a cancellation reaches its dead letter.

use bytes::Bytes;
use store::Batch;

use super::Tracking;
use super::handover::unused_id;
use super::intake::NewRecord;
use super::options::Options;
use super::record::{CopyRef, CopyState, DeviceCopy, Origin, Record};
use super::requests::reply_envelope;
use crate::area::common::DeviceNumber;
use crate::area::messages::{Messages, Transaction};
use crate::area::registry::Registry;
use crate::{DeviceMessage, DeviceName};

impl Tracking {
    /// Returns whether a copy stands for the dead letter of a whole message that never entered.
    pub(super) fn is_refusal(&self, at: CopyRef, record: &Record) -> bool {
        let is_letter = self.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::DeadLettered);
        is_letter
            && record.origin == Origin::Local
            && record.copy_of().is_none()
            && self.records.copy(at).is_none()
    }

    /// Returns whether a message is the dead letter of one that never entered.
    pub(crate) fn was_refused(&self, registry: &Registry, to: DeviceName, message: &DeviceMessage) -> bool {
        if self
            .records
            .departed(message.descriptor.msg_id, DeviceNumber::NONE..=DeviceNumber(u32::MAX))
            .next()
            .is_none()
        {
            return false;
        }
        let new = Record::new(to, message, Options::read(message).unwrap_or_default(), Origin::Local, 0);
        self.departed_copy(registry, number_of(to, registry), &new)
            .is_some_and(|(at, old)| self.is_refusal(at, old))
    }

    /// Stops counting a message as refused or moved, because it is held again. Returns whether it was cancelled meanwhile.
    pub(super) fn on_held_again(&mut self, registry: &Registry, held: &Record) -> bool {
        let Some((at, old)) = self.departed_copy(registry, number_of(held.address, registry), held) else {
            return false;
        };
        let is_back_from_peer =
            held.extras.as_ref().is_some_and(|it| it.rank.is_some() && it.copy_of.is_none())
                && self.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Moved);
        if !is_back_from_peer && !self.is_refusal(at, old) {
            return false;
        }

        let is_cancelled = old.is_cancelled;
        self.records.update(at, |copy| copy.has_returned = true);
        is_cancelled
    }
}

impl Messages {
    /// Returns whether it has added a record.
    pub(crate) fn record_refused(
        &mut self,
        registry: &Registry,
        to: DeviceName,
        message: &DeviceMessage,
        state: CopyState,
        tx: &mut Transaction,
        batch: &mut Batch,
    ) -> bool {
        let held = self.tracking.held_record(message.descriptor.msg_id, to);
        let Ok(options) = Options::read(message) else { return false };
        if !self.tracking.is_enabled() || held.and_then(Record::copy_of).is_some() {
            return false;
        }

        let reply = if options.wants_summary { reply_envelope(message) } else { Bytes::new() };
        let mut record = Record::new(to, message, options, Origin::Local, self.now.wall_ms);
        record.is_copying = false;
        let number = number_of(to, registry);
        // A retry that is refused again counts once.
        if let Some((at, earlier)) = self.tracking.departed_copy(registry, number, &record) {
            if !self.tracking.is_refusal(at, earlier) {
                return false;
            }
            record.is_cancelled = earlier.is_cancelled;
            self.tracking.records.update(at, |copy| copy.has_returned = true);
        }
        let id = unused_id(number, tx, batch);
        self.tracking.insert_record(id, NewRecord::new(record, reply), tx);
        self.tracking.records.append(id, None, DeviceCopy { number, ..DeviceCopy::refused(state) });
        true
    }
}

pub(super) fn number_of(address: DeviceName, registry: &Registry) -> DeviceNumber {
    registry.find(&address).map_or(DeviceNumber::NONE, |found| found.number)
}
