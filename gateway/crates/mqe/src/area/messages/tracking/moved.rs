//! Continues the delivery record of a copy that moves with its device, and limits a member's records to its slots.

use bytes::Bytes;
use store::Id;

use super::intake::NewRecord;
use super::options::Options;
use super::record::{FIRST_ID, Origin, Record};
use super::requests::reply_envelope;
use super::results::ResultState;
use super::{Checksum, Tracking};
use crate::area::common::{TrackingError, Version};
use crate::area::messages::Messages;
use crate::area::messages::admission::{Plan, Route};
use crate::peer::MovedRecord;
use crate::result::DeviceResult;
use crate::slots::SlotSet;
use crate::{DeviceMessage, DeviceName, Now};

/// The number of a MsgId's newest records among which a moved copy looks for one to join.
const SEARCHED_MAX: usize = 16;

impl NewRecord {
    pub(crate) fn set_scope(&mut self, scope: SlotSet) {
        self.record.scope = Some(Box::new(scope));
    }
}

impl Tracking {
    pub(crate) fn has_scope(&self, original: Id) -> bool {
        self.records.get(original).is_some_and(|record| record.scope.is_some())
    }

    /// Returns whether a message to a group is for this one of its members.
    pub(crate) fn is_in_scope(&self, original: Id, device: &DeviceName) -> bool {
        !self.is_sharded
            || self
                .records
                .get(original)
                .and_then(|record| record.scope.as_ref())
                .is_none_or(|scope| scope.covers(device))
    }

    pub(crate) fn oldest_arrival_ms(&self) -> Option<u64> {
        self.records.oldest().map(|record| record.arrived_ms)
    }

    pub(crate) fn moved_record(&self, id: Id) -> Option<MovedRecord> {
        let at = self.records.find(id)?;
        let record @ &Record { msg_id, address, is_cancelled, .. } = self.records.get(at.record)?;
        Some(MovedRecord {
            address,
            is_early: record.is_early(),
            is_retry: record.is_retry() || record.is_moved_retry(),
            is_exempt: record.is_exempt_at(at.position),
            is_cancelled: is_cancelled || self.requests.is_cancelling(msg_id),
            awaits_summary: self.part_reply(at, record).is_some(),
            version: record.version().filter(|_| self.is_sharded).map(|version| (version.0, record.wave())),
            checksum: record.checksum().map(|checksum| checksum.0),
            result: match self.records.copy_at(at)?.result.state() {
                Some(ResultState::Applied) => Some(DeviceResult::Applied),
                _ => self.failure_text(at).map(|text| DeviceResult::Failed(text.to_owned())),
            },
        })
    }

    /// Returns the record that earlier copies of the same group message got when they moved here.
    pub(super) fn record_of_moved_copies(&self, new: &Record, awaits_summary: bool) -> Option<Id> {
        if new.is_copying || !new.address.is_class() {
            return None;
        }
        let identity = |record: &Record| {
            let release = (
                record.version(),
                record.wave(),
                record.is_retry(),
                record.is_moved_retry(),
                record.result_s(),
                record.is_summarized(),
            );
            (record.address, record.queue, record.origin, record.put_at, record.is_cancelled, release)
        };
        let mut newest = self.records.with_msg_id(new.msg_id, FIRST_ID).rev().take(SEARCHED_MAX);
        let found = newest.find(|(id, old)| {
            identity(old) == identity(new)
                && old.checksum() == new.checksum()
                && old.key == new.key
                && old.absent_device() == new.absent_device()
                && (new.is_summarized() || self.requests.summary_covers(new.msg_id, *id) == awaits_summary)
        });
        found.map(|(id, _)| id)
    }
}

impl Messages {
    pub(crate) fn is_sharded(&self) -> bool {
        self.tracking.is_sharded
    }

    /// Makes these the only slots in which the pending group messages have recipients, because a device that has had its
    /// copy may leave and return.
    pub(crate) fn limit_to_slots(&mut self, slots: &SlotSet) {
        self.tracking.is_sharded = true;
        self.tracking.records.limit_scopes(slots);
        self.on_peers_changed();
    }

    pub(crate) fn wants_summary(&self, message: &DeviceMessage) -> Result<bool, TrackingError> {
        Options::read(message).map(|options| options.wants_summary)
    }

    /// Returns a digest of a message's address, queue and replacement key, if it has a key.
    pub(crate) fn subject(&self, to: &DeviceName, message: &DeviceMessage) -> Option<u64> {
        Some(super::record::subject(to, &message.queue, &Options::read(message).ok()?.key?))
    }

    /// Gives a message from another gateway the record that it had there.
    pub(crate) fn continue_record(&self, now: Now, plan: &mut Plan<'_>, moved: Option<&MovedRecord>) {
        let Some(moved) = moved.filter(|_| self.tracking.is_enabled()) else { return };
        let message = plan.message;
        let origin = if plan.route == Route::Forwarded { Origin::Forwarded } else { Origin::Imported };
        let options = Options::read(message).unwrap_or_default();
        let is_summarized = self.tracking.is_sharded && options.wants_summary && !moved.awaits_summary;
        // Version 0.1.14 sends no checksum.
        let is_version = options.is_retained && moved.address.is_class();
        let own_checksum = || is_version.then(|| self.checksum_for_peers(message, &options))?;
        let checksum = moved.checksum.map(Checksum).or_else(own_checksum);
        let mut record = Record {
            is_copying: false,
            is_cancelled: moved.is_cancelled,
            ..Record::new(moved.address, message, options, origin, now.wall_ms)
        };
        if let Some((version, wave)) = moved.version {
            let extras = record.extras.get_or_insert_default();
            extras.version = Some(Version(version));
            extras.wave = wave;
            extras.continues_retry = moved.is_retry;
        } else if moved.is_retry {
            record.extras.get_or_insert_default().is_moved_retry = true;
        }
        if checksum.is_some() {
            record.extras.get_or_insert_default().checksum = checksum;
        }
        if moved.is_exempt {
            record.set_exempt();
        }
        if is_summarized {
            record.extras.get_or_insert_default().is_summarized = true;
        }
        self.note_claims(&mut record, message, false);
        let early_result = moved.result.clone();
        let reply = if moved.awaits_summary { reply_envelope(message) } else { Bytes::new() };
        plan.record = Some(Box::new(NewRecord { early_result, ..NewRecord::new(record, reply) }));
    }
}
