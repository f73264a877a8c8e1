//! The one way in for a message. [`Messages::plan`] checks it and changes nothing, so that a dry run predicts the real one.
//! [`Messages::admit`] then writes it ahead in its unit.

use bytes::Bytes;
use mq_wire::{Reason, ReportOptions};
use store::{Batch, Id, NewMessage, SHARED_BYTES_MIN, UnitId};

use super::Messages;
use super::counters::Counter;
use super::history::TraceEventKind;
use super::limits::Room;
use super::order::UNKNOWN_PRIORITY;
use super::outcome::Outcome;
use super::queue::{Entry, LENGTH_MAX};
use super::tracking::{CopyRules, LAST_ID, NewRecord, ignored_request};
use super::transaction::Transaction;
use crate::area::common::{DeviceNumber, EnqueueError, NonPersistent, Notices};
use crate::area::registry::{Recipient, Registry};
use crate::frame::MESSAGE_HEAD_BYTES;
use crate::message::ENVELOPE_BYTES_MAX;
use crate::slots::SlotSet;
use crate::{DeviceMessage, DeviceName, Now, digest};

/// The bit in the second tag that marks a report request.
pub(crate) const REPORTS_TAG: u64 = 1;

/// The longest payload for the devices of each class.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PayloadLimits {
    /// In the order of the classes.
    pub classes: Vec<u32>,
    pub default: u32,
}

/// The way by which a message arrives, which decides the limits that apply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// From a source, a device or an operator. An overflow has a limit of its own.
    New { is_retry: bool, is_overflow: bool },
    /// A member's copy of a group message. An early one is made out of turn, because a later message waits for it. A further one
    /// of a version is exempt from the limits of its device and class.
    Copy { original: Id, is_early: bool, is_further: bool },
    /// From the previous gateway of a device that has moved here.
    Forwarded,
    /// With a device that is moving here.
    Moved,
    /// From a lost history of the store, in which it was acknowledged.
    Merged,
}

impl Route {
    pub(crate) const ORDINARY: Self = Self::New { is_retry: false, is_overflow: false };

    pub(super) fn is_overflow(self) -> bool {
        matches!(self, Self::New { is_overflow: true, .. })
    }
}

/// A checked message. Admit it before anything else changes.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub(super) message: &'a DeviceMessage,
    pub(super) route: Route,
    pub(super) unit: Option<UnitId>,
    envelope: Bytes,
    /// The sender's expiry, or 0 for none.
    pub(crate) expiry_ms: u64,
    pub(super) record: Option<Box<NewRecord>>,
    /// The room that the limits have for it, or `None` if they do not apply.
    pub(super) room: Option<Room>,
    /// The reason why a copy is only written to become a dead letter.
    refusal: Option<Reason>,
}

impl Plan<'_> {
    /// Makes a group's copy a dead letter, if there is a reason.
    pub(crate) fn refused_with(self, refusal: Option<Reason>) -> Self {
        Self { refusal, ..self }
    }

    pub(crate) fn set_record(&mut self, record: Box<NewRecord>) {
        self.record = Some(record);
    }

    /// Limits a message to a group to the members in these slots. Only its copies can then expire.
    pub(crate) fn with_scope(mut self, scope: SlotSet) -> Self {
        self.record.iter_mut().for_each(|record| record.set_scope(scope));
        Self { expiry_ms: 0, ..self }
    }

    /// Returns whether the message is counted as accepted and expired, instead of being stored. An expired copy is stored
    /// anyway, so that it expires normally and gets its report.
    fn is_expired(&self, now: Now) -> bool {
        matches!(self.route, Route::New { .. }) && self.expiry_ms != 0 && self.expiry_ms <= now.wall_ms
    }

    /// Returns whether it is a dead letter that was cancelled or replaced, and is withdrawn as soon as it is stored.
    pub(crate) fn is_outdated(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.is_outdated)
    }

    /// Returns whether it is a further copy of a version, or was exempt where it has been before.
    pub(super) fn is_further(&self) -> bool {
        matches!(self.route, Route::Copy { is_further: true, .. })
            || self.record.as_ref().is_some_and(|record| record.is_exempt())
    }

    /// Returns its position among the stored messages of its priority.
    pub(super) fn rank(&self) -> Id {
        if let Route::Copy { original, .. } = self.route { original } else { LAST_ID }
    }

    pub(super) fn length(&self) -> u64 {
        (self.envelope.len() + self.message.payload.len()) as u64
    }

    /// Returns the number of bytes that the message shares with one that is stored.
    pub(super) fn shared_bytes(&self) -> u64 {
        let body = self.message.payload.len();
        if matches!(self.route, Route::Copy { .. }) && body >= SHARED_BYTES_MIN { body as u64 } else { 0 }
    }
}

impl Messages {
    pub(crate) fn set_payload_limits(&mut self, limits: PayloadLimits) {
        self.payload_limits = Some(limits);
    }

    /// Returns the longest payload that any device may be sent.
    pub(crate) fn longest_payload(&self) -> u32 {
        let Some(limits) = &self.payload_limits else { return self.settings.message_bytes_max };
        limits.classes.iter().copied().fold(limits.default, u32::max)
    }

    /// Returns the limit of a device or class. A message to a group, or one that is parked under the gateway's name, can be
    /// for a device of any class.
    fn payload_bytes_max(&self, to: &DeviceName) -> u32 {
        let Some(limits) = &self.payload_limits else { return self.settings.message_bytes_max };
        let classes = &self.settings.classes;
        match classes.index_of_address(to) {
            None if to.is_class() || to.queue_manager() == self.settings.gateway => self.longest_payload(),
            class => {
                let class = class.or_else(|| classes.index_of(to));
                class.and_then(|class| limits.classes.get(class).copied()).unwrap_or(limits.default)
            }
        }
    }

    /// Checks the disk space and the message's queue name and size, which need no recipient.
    pub(crate) fn check_message(
        &self,
        device: DeviceName,
        message: &DeviceMessage,
    ) -> Result<Bytes, EnqueueError> {
        if self.is_low_on_disk() {
            // Check this first, because a permanent refusal needs disk space for its dead letter.
            return Err(EnqueueError::NoRoom { device });
        }
        self.check_content(device, message)
    }

    /// Like [`Self::check_message`], whatever the disk space.
    pub(crate) fn check_content(
        &self,
        device: DeviceName,
        message: &DeviceMessage,
    ) -> Result<Bytes, EnqueueError> {
        if message.queue.is_blank() || !message.queue.is_valid() {
            let name = message.queue.to_string();
            return Err(EnqueueError::BadQueueName { device, name });
        }
        let payload_max = self.payload_bytes_max(&device) as usize;
        if message.payload.len() > payload_max {
            return Err(EnqueueError::TooBig { device, bytes: message.payload.len(), max: payload_max });
        }
        let envelope = message.envelope();
        let bytes = envelope.len() + message.payload.len();
        let frame_capacity =
            (self.settings.limits.frame_bytes_max as usize).saturating_sub(MESSAGE_HEAD_BYTES);
        // A caller that sets no limits for the classes sends every message in one frame.
        let max =
            if self.payload_limits.is_some() { usize::MAX } else { frame_capacity }.min(LENGTH_MAX as usize);
        if envelope.len() > ENVELOPE_BYTES_MAX || bytes > max {
            return Err(EnqueueError::TooBig { device, bytes, max });
        }
        Ok(envelope)
    }

    /// Checks a message whose `envelope` is from [`Self::check_message`], as the next one of `unit`.
    pub(crate) fn plan<'a>(
        &self,
        now: Now,
        (registry, to): (&Registry, &Recipient),
        (message, envelope): (&'a DeviceMessage, Bytes),
        route: Route,
        unit: Option<UnitId>,
    ) -> Result<Plan<'a>, EnqueueError> {
        let expiry_ms = message.expiry_ms.unwrap_or(0);
        let mut plan =
            Plan { message, route, unit, envelope, expiry_ms, record: None, room: None, refusal: None };
        if plan.is_expired(now) {
            return Ok(plan);
        }
        plan.record = match self.plan_record(now, registry, to, message, route) {
            Err(error) if matches!(route, Route::New { .. }) => return Err(EnqueueError::Tracking(error)),
            // Another store has accepted the message with these options.
            record => record.ok().flatten(),
        };
        plan.room = self.find_room(now, registry, to, &plan)?;
        Ok(plan)
    }

    /// Plans a message that is stored whatever the limits are.
    pub(crate) fn plan_unchecked<'a>(
        &self,
        now: Now,
        (registry, to): (&Registry, &Recipient),
        message: &'a DeviceMessage,
        route: Route,
    ) -> Plan<'a> {
        let record = self.plan_record(now, registry, to, message, route).ok().flatten();
        let expiry_ms = message.expiry_ms.unwrap_or(0);
        Plan {
            message,
            route,
            unit: None,
            envelope: message.envelope(),
            expiry_ms,
            record,
            room: None,
            refusal: None,
        }
    }

    /// Writes a message ahead in `unit`, where it is invisible until [`Self::on_commit`]. Returns `None` if it has expired.
    ///
    /// `tx` gets the changes that do not depend on the unit, and the record of a group's copy.
    pub(crate) fn admit(
        &mut self,
        now: Now,
        (to, mut plan): (&Recipient, Plan<'_>),
        unit: UnitId,
        tx: &mut Transaction,
        batch: &mut Batch,
        notices: &mut Notices,
    ) -> Option<Entry> {
        let message = plan.message;
        if plan.is_expired(now) {
            self.open_units.entry(unit).or_default().expired.push(to.number);
            let event = TraceEventKind::Ended(Counter::Expired, None);
            self.note_unstored(DeviceNumber::NONE, &message.descriptor.msg_id, event);
            return None;
        }
        let is_exempt = plan.room.as_ref().is_some_and(|room| room.is_exempt);
        if is_exempt && let Some(record) = &mut plan.record {
            record.set_exempt();
        }
        if let Some(room) = plan.room.take() {
            self.make_room(now, to, (room, &plan), tx, notices);
        }
        match plan.route {
            Route::New { .. } => {
                // Another queue manager may have held it meanwhile.
                if plan.record.as_ref().is_some_and(|record| record.is_returning) {
                    batch.deduplicate(message.payload.clone());
                }
                if let Some(mistake) = ignored_request(to.name, message) {
                    notices.add_mistake(mistake);
                }
            }
            Route::Copy { .. } => {}
            // The other store may have had one body for many devices, and counted it once.
            Route::Forwarded | Route::Moved | Route::Merged => batch.deduplicate_next(),
        }
        let new_bytes = plan.length() - plan.shared_bytes();
        let entry = self.write(now, to, &plan, unit, batch);
        self.add_to_unit(to, entry, new_bytes, unit);
        if let Some(record) = plan.record {
            self.tracking.stage_record(to.number, &entry, record, unit);
        }
        if let Route::Copy { original, .. } = plan.route {
            let replaces = plan.refusal.is_none() && !entry.is_expired(now.wall_ms);
            self.add_copy(
                to,
                original,
                (entry.id, entry.length()),
                CopyRules { replaces, is_new: false, is_outdated: false, is_exempt },
                tx,
            );
        }
        if let Some(reason) = plan.refusal
            && let Some(refused) = self.take_uncommitted(to, entry.id, unit)
        {
            self.finish(refused, Outcome::of_refused(message, reason), tx);
        }
        Some(entry)
    }

    /// Writes the record of a message, applying the recipient's policy.
    fn write(&mut self, now: Now, to: &Recipient, plan: &Plan<'_>, unit: UnitId, batch: &mut Batch) -> Entry {
        let message = plan.message;
        let policy = to.policy(&self.settings.classes);
        let reports = requests_reports(message);
        let mut expiry_ms = plan.expiry_ms;
        // The age limit caps the expiry, like MQ's CAPEXPRY, so it needs no separate sweep. A message parked under the
        // gateway's name waits for an operator instead of a device, and may be a device's own put.
        if let Some(age_max) = policy.age_max
            && to.name.queue_manager() != self.settings.gateway
        {
            let limit_ms = now.wall_ms.saturating_add(age_max.as_millis() as u64);
            expiry_ms = if expiry_ms == 0 { limit_ms } else { expiry_ms.min(limit_ms) };
        }
        let persistent =
            message.is_persistent() || self.settings.non_persistent == NonPersistent::LikePersistent;
        let priority = policy.priority_of(message.priority());
        let stored = batch.message(NewMessage {
            unit: Some(unit),
            owner: to.number.owner(),
            order: None,
            priority,
            persistent,
            expiry_ms,
            tags: tags(message, reports),
            envelope: plan.envelope.clone(),
            body: message.payload.clone(),
            file: message.file.clone().filter(|file| file.length() <= message.payload.len() as u64),
        });
        self.arrivals.record(stored.id, now.wall_ms);
        let event = if to.is_parked() { TraceEventKind::Parked } else { TraceEventKind::Stored };
        let queue = str::from_utf8(message.queue.trimmed()).unwrap_or_default();
        self.history.record_first(to.number, (stored.id, &message.descriptor.msg_id), event, queue);
        // An original is stored without its priority, so that an older version copies the originals in the order of arrival.
        let priority = match plan.record {
            _ if !to.is_group() => priority,
            Some(_) => message.priority(),
            None => UNKNOWN_PRIORITY,
        };
        Entry::new(stored.id, stored.place, priority, plan.length() as u32, expiry_ms, persistent)
            .with_reports(reports)
    }
}

/// Returns the tags that the store keeps with a message: digests of its MsgId and CorrelId. The lowest bit of
/// the second tag is set if the sender requested a delivery or expiry report.
fn tags(message: &DeviceMessage, reports: bool) -> [u64; 2] {
    let md = &message.descriptor;
    let reports = u64::from(reports);
    [digest(&md.msg_id.0), (digest(&md.correl_id.0) & !REPORTS_TAG) | reports]
}

/// Returns whether the message must be read after its delivery or expiry: for a report, or to notice that its device has only a
/// part of a group.
fn requests_reports(message: &DeviceMessage) -> bool {
    let md = &message.descriptor;
    md.report.intersects(ReportOptions::COD | ReportOptions::EXPIRATION) || md.msg_flags.is_partial()
}
