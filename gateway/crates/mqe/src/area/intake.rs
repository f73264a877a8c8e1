//! Accepts new messages for devices. A message is written ahead in the unit of its transfer, and becomes
//! visible when that unit commits.

use std::collections::BTreeSet;

use bytes::Bytes;
use mq_wire::ReportOptions;
use store::{Batch, Commit, Deletion, NewMessage, UnitId};

use super::counters::Counter;
use super::device::owner;
use super::history::TraceEventKind;
use super::onboard::EnrolError;
use super::queue::{Entry, LENGTH_MAX};
use super::tracking::{Incoming, Origin};
use super::{Area, AreaEffect, EnqueueError, NonPersistent, QueueFullPolicy, Usage, keys};
use crate::frame::{Frame, HEAD_BYTES};
use crate::message::ENVELOPE_BYTES_MAX;
use crate::{DeviceMessage, DeviceName, Now, RequestId, Uid, digest};

/// The size of a MESSAGE frame without its envelope and payload.
const MESSAGE_HEAD_BYTES: usize = HEAD_BYTES + Uid::LENGTH + 1 + 1 + 8 + 4;

/// The result of accepting a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueOutcome {
    /// The message was written, and becomes visible when its unit commits.
    Stored(Uid),
    /// The message had already expired. Its unit counts it as accepted and expired.
    Expired,
}

/// The messages written in a unit that has not committed yet.
#[derive(Debug, Default)]
pub(super) struct OpenUnit {
    /// The stored messages, in id order.
    pub(super) stored: Vec<UncommittedMessage>,
    /// The device number of each message that had already expired. Such messages are counted but not stored.
    expired: Vec<u32>,
}

/// A message in an open unit.
#[derive(Debug, Clone, Copy)]
pub(super) struct UncommittedMessage {
    pub(super) number: u32,
    pub(super) entry: Entry,
}

/// The device that a message is stored for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Recipient<'a> {
    pub(super) number: u32,
    pub(super) device: &'a DeviceName,
}

impl Area {
    /// Accepts a message for a device as part of `unit`. The record is written ahead, and stays invisible
    /// until [`Area::on_commit`]. An unknown device is created if it may enrol automatically.
    pub fn accept(
        &mut self,
        now: Now,
        device: &DeviceName,
        message: &DeviceMessage,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        let device = *device;
        let envelope = self.check_message(&device, message)?;
        if device.is_class() {
            self.check_sender(device, message.descriptor.user_identifier)?;
            let number = self.group_record(device, batch)?;
            return self.write_ahead(
                now,
                Recipient { number, device: &device },
                message,
                envelope,
                unit,
                batch,
            );
        }
        self.login_period.advance(now.instant);
        let number = self.find_or_enrol(&device, batch).map_err(|refusal| match refusal {
            EnrolError::Unknown | EnrolError::RateLimited => EnqueueError::UnknownDevice { device },
            EnrolError::NoDiskSpace => EnqueueError::NoRoom { device },
        })?;
        self.write_ahead(now, Recipient { number, device: &device }, message, envelope, unit, batch)
    }

    /// Predicts whether [`Area::accept`] would refuse a message. Messages that it would replace, or that have
    /// expired, still count towards the limits.
    #[doc(hidden)]
    pub fn predict_accept(&self, device: DeviceName, message: &DeviceMessage) -> Result<(), EnqueueError> {
        let bytes = (self.check_message(&device, message)?.len() + message.payload.len()) as u64;
        let none = Usage::default();
        if device.is_class() {
            self.group(&device).ok_or(EnqueueError::UnknownClass { address: device })?;
            self.check_sender(device, message.descriptor.user_identifier)?;
        } else if let Some(found) = self.number(&device).ok().and_then(|number| self.devices.get(number)) {
            if !found.access.takes_messages() {
                return Err(EnqueueError::Disabled { device });
            }
            let policy = self.classes().policy(&device);
            let displaces = policy.when_full == QueueFullPolicy::DropOldest && bytes <= policy.bytes_max;
            let full = self.device_limit_error(found.number, bytes, none, &policy).filter(|_| !displaces);
            full.or_else(|| self.class_limit_error(found.number, bytes, none)).map_or(Ok(()), Err)?;
        } else if !self.may_enrol(&device) {
            return Err(EnqueueError::UnknownDevice { device });
        }
        self.check_total_capacity(bytes, none)
    }

    /// Checks the disk space and the message's queue name and size, and returns its encoded envelope.
    pub(super) fn check_message(
        &self,
        device: &DeviceName,
        message: &DeviceMessage,
    ) -> Result<Bytes, EnqueueError> {
        let device = *device;
        if self.is_low_on_disk() {
            // Check this first, because a permanent refusal needs disk space for its dead letter.
            return Err(EnqueueError::NoRoom { device });
        }
        if message.queue.is_blank() || !message.queue.is_valid() {
            let name = message.queue.to_string();
            return Err(EnqueueError::BadQueueName { device, name });
        }
        let envelope = message.envelope();
        let bytes = envelope.len() + message.payload.len();
        let frame_capacity =
            (self.settings.limits.frame_bytes_max as usize).saturating_sub(MESSAGE_HEAD_BYTES);
        let max = frame_capacity.min(LENGTH_MAX as usize);
        if message.payload.len() > self.settings.message_bytes_max as usize {
            return Err(EnqueueError::TooBig {
                device,
                bytes,
                max: self.settings.message_bytes_max as usize,
            });
        }
        if envelope.len() > ENVELOPE_BYTES_MAX || bytes > max {
            return Err(EnqueueError::TooBig { device, bytes, max });
        }
        Ok(envelope)
    }

    /// Checks the limits and writes a message ahead, for a device that already has a record.
    pub(super) fn write_ahead(
        &mut self,
        now: Now,
        Recipient { number, device }: Recipient<'_>,
        message: &DeviceMessage,
        envelope: Bytes,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Result<EnqueueOutcome, EnqueueError> {
        let bytes = envelope.len() + message.payload.len();
        let expiry_ms = message.expiry_ms.unwrap_or(0);
        if expiry_ms != 0 && expiry_ms <= now.wall_ms {
            self.open_units.entry(unit).or_default().expired.push(number);
            self.note_undelivered(&message.descriptor.msg_id, TraceEventKind::Ended(Counter::Expired, None));
            return Ok(EnqueueOutcome::Expired);
        }
        let to = Recipient { number, device };
        let record = self.plan_record(now, to, message, Origin::Local).map_err(EnqueueError::Tracking)?;
        let mut freed = self.freed(number, Incoming::Message(record.as_deref()), Some(unit));
        self.ensure_capacity(number, now, bytes as u64, &mut freed, *device, batch)?;
        if !record.as_ref().is_some_and(|new| self.may_exceed_total(new, unit)) {
            self.check_total_capacity(bytes as u64, freed.total)?;
        }
        if record.is_some() && self.is_returning(number, message) {
            // Another queue manager may have held it meanwhile.
            batch.deduplicate(message.payload.clone());
        }
        if let Some(mistake) = super::tracking::ignored_request(*device, message) {
            self.notices.add_mistake(mistake);
        }
        let entry = self.write_record(now, to, message, envelope, unit, batch);
        self.count_in_unit(number, entry, entry.length().into(), unit);
        if let Some(new) = record {
            self.credit(number, freed);
            self.stage_record(number, &entry, new, unit);
        }
        Ok(EnqueueOutcome::Stored(self.uid(entry.id)))
    }

    /// Counts a message that was written in an open unit. `new_bytes` is the part of its length that it does not
    /// share with another device's message.
    pub(super) fn count_in_unit(&mut self, number: u32, entry: Entry, new_bytes: u64, unit: UnitId) {
        if let Some(found) = self.devices.get_mut(number) {
            found.uncommitted += 1;
            found.bytes += u64::from(entry.length());
        }
        self.count_message_bytes(entry.length().into(), new_bytes);
        self.open_units.entry(unit).or_default().stored.push(UncommittedMessage { number, entry });
    }

    /// Writes the record of a message, applying the device's policy.
    pub(super) fn write_record(
        &mut self,
        now: Now,
        Recipient { number, device }: Recipient<'_>,
        message: &DeviceMessage,
        envelope: Bytes,
        unit: UnitId,
        batch: &mut Batch,
    ) -> Entry {
        let policy = self.classes().policy(device);
        let (bytes, reports) = (envelope.len() + message.payload.len(), requests_reports(message));
        // The age limit caps the expiry, like MQ's CAPEXPRY, so it needs no separate sweep. A message parked under the
        // gateway's name waits for an operator instead of a device, and may be a device's own put.
        let age_max = policy.age_max.filter(|_| device.queue_manager() != self.settings.gateway);
        let age_limit_ms = age_max.map(|age| now.wall_ms.saturating_add(age.as_millis() as u64));
        let expiry_ms =
            [message.expiry_ms.filter(|at| *at != 0), age_limit_ms].into_iter().flatten().min().unwrap_or(0);
        let persistent =
            message.is_persistent() || self.settings.non_persistent == NonPersistent::LikePersistent;
        let priority = if policy.fifo { 0 } else { message.priority() };
        let stored = batch.message(NewMessage {
            unit: Some(unit),
            owner: owner(number),
            order: None,
            priority,
            persistent,
            expiry_ms,
            tags: tags(message, reports),
            envelope,
            body: message.payload.clone(),
            file: message.file.clone().filter(|file| file.length() <= message.payload.len() as u64),
        });
        self.arrivals.record(stored.id, now.wall_ms);
        self.mark_resident(number);
        let event = if self.is_parked(number) { TraceEventKind::Parked } else { TraceEventKind::Stored };
        self.history.record_first(number, stored.id, &message.descriptor.msg_id, event);
        Entry::new(stored.id, stored.place, priority, bytes as u32, expiry_ms, persistent)
            .with_reports(reports)
    }

    /// Returns the device number of each message in a unit that had already expired, for storing with the
    /// unit when it is prepared.
    pub fn unit_expired(&self, unit: UnitId) -> Vec<u32> {
        self.open_units.get(&unit).map(|unit| unit.expired.clone()).unwrap_or_default()
    }

    /// Restores the list from [`Area::unit_expired`] that was stored with a prepared unit.
    pub fn adopt_expired(&mut self, unit: UnitId, expired: Vec<u32>) {
        self.open_units.entry(unit).or_default().expired = expired;
    }

    /// Adds the unit's bookkeeping to its commit: delivery records, replacements, the counts of expired messages,
    /// and the times at which messages were parked.
    /// Call it once, in the same turn, just before the commit is added to the batch.
    pub fn seal_unit(&mut self, now: Now, unit: UnitId, commit: &mut Commit) {
        self.apply_staged(now, unit, commit);
        let Some(OpenUnit { stored, expired }) = self.open_units.get(&unit) else { return };
        self.arrivals.save(commit);
        let mut marks = BTreeSet::new();
        for UncommittedMessage { number, entry } in stored {
            let active = self.devices.get_mut(*number).and_then(|device| device.active.as_deref_mut());
            if let Some(active) =
                active.filter(|active| active.delivery_mark.covers(entry.priority, entry.id))
            {
                // A newer message was sent while the unit was open. Exclude this one from the mark, so that
                // it does not appear sent after a restart (exactly-once.md#gateway-to-device).
                active.delivery_mark.unsent_ids.insert(entry.id);
                marks.insert(*number);
            }
            if self.placeholder_numbers.contains(number) {
                commit.set(keys::parked(*number, entry.id), now.wall_ms.to_be_bytes().to_vec());
                self.parked.add(*number, entry.id, now.wall_ms);
            }
        }
        for number in marks {
            if let Some(active) = self.devices.get(number).and_then(|device| device.active.as_deref()) {
                commit.set(keys::delivery_mark(number), keys::encode_delivery_mark(&active.delivery_mark));
            }
        }
        for number in expired {
            if let Some(device) = self.devices.get_mut(*number) {
                device.count(Counter::Expired, 1);
            }
        }
        for number in expired {
            if let Some(device) = self.devices.get_mut(*number) {
                device.commit_counters(commit);
            }
        }
    }

    /// Makes a unit's messages visible, and delivers them to waiting devices. Call it after the unit's commit
    /// was added to the batch.
    pub fn on_commit(&mut self, now: Now, unit: UnitId, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        let Some(OpenUnit { stored, expired }) = self.open_units.remove(&unit) else { return };
        for number in expired {
            if let Some(device) = self.devices.get_mut(number) {
                device.record_change(batch.position(), &mut self.last_change);
            }
        }
        // The affected devices, in order of first appearance.
        let mut touched: Vec<(u32, bool)> = Vec::new();
        let mut seen = BTreeSet::new();
        for UncommittedMessage { number, entry } in stored {
            let Some(device) = self.devices.get_mut(number) else { continue };
            device.record_change(batch.position(), &mut self.last_change);
            if seen.insert(number) {
                touched.push((number, self.delays.ready_count(device) == 0));
            }
            device.uncommitted -= 1;
            device.enqueue(entry, &mut self.index);
        }
        for (number, was_empty) in touched {
            self.drop_oldest_over_limit(number, batch);
            self.moves.schedule_forwarding(number, now.instant);
            if !self.serve_waiting_get(number, now, batch, out) && was_empty {
                self.wake(number, out);
            }
        }
    }

    /// Rolls back a unit. Returns the deletions of its messages, which the caller needs to abort the unit in
    /// the store.
    pub fn on_rollback(&mut self, unit: UnitId) -> Vec<Deletion> {
        self.discard_staged(unit);
        let mut deletions = Vec::new();
        for UncommittedMessage { number, entry } in self.open_units.remove(&unit).unwrap_or_default().stored {
            let Some(device) = self.devices.get_mut(number) else { continue };
            device.uncommitted -= 1;
            device.bytes -= u64::from(entry.length());
            self.bytes -= u64::from(entry.length());
            self.history.record(number, entry.id, TraceEventKind::Withdrawn);
            deletions.push(Deletion { id: entry.id, place: entry.location });
        }
        self.parked.invalidate_totals();
        deletions
    }

    pub(super) fn wake(&mut self, number: u32, out: &mut Vec<AreaEffect>) {
        let Some(device) = self.devices.get(number) else { return };
        let Some(link) = device.link().filter(|link| link.resumed && link.waiting_get.is_none()) else {
            return;
        };
        let waiting = u32::try_from(self.delays.ready_count(device)).unwrap_or(u32::MAX);
        if waiting > 0 {
            let (conn, needs) = (link.conn, Some(device.last_change()));
            out.push(AreaEffect::Frame {
                conn,
                needs,
                request: RequestId(0),
                frame: Frame::Wake { waiting },
            });
        }
    }
}

/// Returns the tags that the store keeps with a message: digests of its MsgId and CorrelId. The lowest bit of
/// the second tag is set if the sender requested a delivery or expiry report.
fn tags(message: &DeviceMessage, reports: bool) -> [u64; 2] {
    let md = &message.descriptor;
    let reports = u64::from(reports);
    [digest(&md.msg_id.0), (digest(&md.correl_id.0) & !REPORTS_TAG) | reports]
}

/// The bit in the second tag that marks a report request.
pub(super) const REPORTS_TAG: u64 = 1;

/// Returns whether the message requests a report on its delivery or expiry.
fn requests_reports(message: &DeviceMessage) -> bool {
    message.descriptor.report.intersects(ReportOptions::COD | ReportOptions::EXPIRATION)
}
