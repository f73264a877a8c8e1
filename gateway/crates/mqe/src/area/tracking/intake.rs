//! Creates the records of new messages. They are staged with their unit, and take effect in its commit.

use bytes::{Buf, BufMut, Bytes};
use mq_wire::MsgId;
use store::{Batch, Commit, Id, KeyedChange, PreparedUnit, UnitId};

use super::credit::Credits;
use super::options::Options;
use super::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Origin, Record, read_id, read_msg_id};
use super::requests::reply_envelope;
use crate::area::intake::Recipient;
use crate::area::queue::Entry;
use crate::area::{Area, RecoverError, TrackingError, keys, matches};
use crate::{DeviceMessage, Now};

/// The maximum number of a message's departed copies that are searched for one of a removed device.
const DEPARTED_SEARCH_MAX: usize = 1_000;

/// The record that a message will get.
#[derive(Debug)]
pub(in crate::area) struct NewRecord {
    pub(super) record: Record,
    /// The envelope for its summary, or nothing.
    reply: Bytes,
}

/// A member's copy of a message to a group.
#[derive(Debug)]
pub(in crate::area) struct NewCopy {
    pub(in crate::area) number: u32,
    pub(in crate::area) entry: Option<Entry>,
    pub(in crate::area) state: CopyState,
}

#[derive(Debug, Default)]
pub(super) struct StagedUnit {
    changes: Vec<Staged>,
    is_prepared: bool,
    pub(super) credits: Credits,
}

#[derive(Debug)]
enum Staged {
    Message { id: Id, number: u32, length: u32, new: Box<NewRecord> },
    Cancellation { msg_id: MsgId, request_id: MsgId, reply: Bytes },
}

impl Staged {
    fn write(&self, out: &mut Vec<u8>) {
        let reply = match self {
            Self::Message { new, .. } => &new.reply,
            Self::Cancellation { reply, .. } => reply,
        };
        out.put_u32(reply.len() as u32);
        out.put_slice(reply);
        match self {
            Self::Message { id, number, length, new } => {
                out.put_u8(0);
                out.put_u64(id.as_u64());
                out.put_u32(*number);
                out.put_u32(*length);
                out.put_slice(&new.record.to_bytes());
            }
            Self::Cancellation { msg_id, request_id, .. } => {
                out.extend([&[1][..], &msg_id.0, &request_id.0].concat());
            }
        }
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let length = bytes.try_get_u32().ok()? as usize;
        let reply = Bytes::copy_from_slice(bytes.split_off(..length)?);
        match bytes.try_get_u8().ok()? {
            0 => Some(Self::Message {
                id: read_id(bytes)?,
                number: bytes.try_get_u32().ok()?,
                length: bytes.try_get_u32().ok()?,
                new: Box::new(NewRecord { record: Record::read(bytes)?, reply }),
            }),
            1 => Some(Self::Cancellation {
                msg_id: read_msg_id(bytes)?,
                request_id: read_msg_id(bytes)?,
                reply,
            }),
            _ => None,
        }
    }
}

impl Area {
    /// Accepts an application's request to cancel a message, as part of `unit`.
    #[doc(hidden)]
    pub fn accept_cancellation(
        &mut self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: UnitId,
    ) -> Result<(), TrackingError> {
        self.check_cancellation(msg_id, request, Some(unit))?;
        let change = Staged::Cancellation {
            msg_id,
            request_id: request.descriptor.msg_id,
            reply: reply_envelope(request),
        };
        self.tracking.staged.entry(unit).or_default().changes.push(change);
        Ok(())
    }

    /// Checks that the message has a record, which may be one in `unit`, and that the request's user may cancel it.
    #[doc(hidden)]
    pub fn check_cancellation(
        &self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: Option<UnitId>,
    ) -> Result<(), TrackingError> {
        let user = request.descriptor.user_identifier;
        let stored = self.tracking.records.with_msg_id(msg_id, FIRST_ID).map(|(_, record)| record);
        let staged = unit.into_iter().flat_map(|unit| self.staged_messages(unit)).map(|(.., record)| record);
        let staged = staged.filter(|record| record.msg_id == msg_id);
        let is_sender = stored.chain(staged).map(|record| record.user == user && !user.is_blank()).min();
        let is_sender = is_sender.ok_or_else(|| self.missing_record(msg_id))?;
        let mut allowed = self.tracking.rules.iter().flat_map(|rules| &rules.cancel_users);
        if !is_sender && !allowed.any(|pattern| matches(pattern.trimmed(), user.trimmed())) {
            return Err(TrackingError::NotSender(user));
        }
        Ok(())
    }

    /// Writes a unit's staged records and cancellations. Call it just before the unit is prepared.
    #[doc(hidden)]
    pub fn prepare_unit(&mut self, unit: UnitId, batch: &mut Batch) {
        let Some(staged) = self.tracking.staged.get_mut(&unit) else { return };
        let mut value = Vec::new();
        staged.changes.iter().for_each(|change| change.write(&mut value));
        staged.is_prepared = true;
        batch.keyed(Some(unit), KeyedChange { key: keys::STAGED.to_vec(), value: Some(value.into()) });
    }

    pub(in crate::area) fn recover_staged(&mut self, prepared: &PreparedUnit) -> Result<(), RecoverError> {
        for KeyedChange { key, value } in prepared.changes.iter().filter(|change| change.key == keys::STAGED)
        {
            let (mut bytes, mut changes) = (value.as_deref().unwrap_or_default(), Vec::new());
            while !bytes.is_empty() {
                changes.push(Staged::read(&mut bytes).ok_or_else(|| RecoverError::Key { key: key.clone() })?);
            }
            self.tracking
                .staged
                .insert(prepared.unit, StagedUnit { changes, is_prepared: true, ..StagedUnit::default() });
        }
        Ok(())
    }

    /// Returns the record for a new message, if it needs one.
    pub(in crate::area) fn plan_record(
        &self,
        now: Now,
        Recipient { number, device }: Recipient<'_>,
        message: &DeviceMessage,
        origin: Origin,
    ) -> Result<Option<Box<NewRecord>>, TrackingError> {
        // A message that is parked under the gateway's name arrives only when it is put again.
        if self.tracking.rules.is_none()
            || (self.is_parked(number) && device.queue_manager() == self.settings.gateway)
        {
            return Ok(None);
        }
        let options = Options::read(message)?;
        let is_requested = options != Options::default();
        if self.tracking.is_suspended {
            return if is_requested { Err(TrackingError::StoreNotUpgraded) } else { Ok(None) };
        }
        let is_needed = is_requested
            || device.is_class()
            || self.is_newest_only(number, &message.queue)
            || self.is_returning(number, message);
        Ok(is_needed.then(|| {
            let wants_summary = options.wants_summary && origin == Origin::Local;
            let reply = if wants_summary { reply_envelope(message) } else { Bytes::new() };
            let record = Record { key: options.key, ..Record::new(*device, message, origin, now.wall_ms) };
            Box::new(NewRecord { record, reply })
        }))
    }

    /// Returns whether a message is a copy that was dead-lettered or moved away before.
    pub(in crate::area) fn is_returning(&self, number: u32, message: &DeviceMessage) -> bool {
        self.departed_copies(number, message.descriptor.msg_id).next().is_some()
    }

    pub(in crate::area) fn stage_record(
        &mut self,
        number: u32,
        entry: &Entry,
        new: Box<NewRecord>,
        unit: UnitId,
    ) {
        let change = Staged::Message { id: entry.id, number, length: entry.length(), new };
        self.tracking.staged.entry(unit).or_default().changes.push(change);
    }

    /// Stages the record of a message that another store has accepted, and that therefore cannot be refused.
    pub(in crate::area) fn stage_foreign(
        &mut self,
        now: Now,
        to: Recipient<'_>,
        (entry, message): (&Entry, &DeviceMessage),
        origin: Origin,
        unit: UnitId,
    ) {
        if let Ok(Some(new)) = self.plan_record(now, to, message, origin) {
            self.stage_record(to.number, entry, new, unit);
        }
    }

    pub(in crate::area) fn discard_staged(&mut self, unit: UnitId) {
        self.tracking.staged.remove(&unit);
    }

    pub(in crate::area) fn apply_staged(&mut self, now: Now, unit: UnitId, commit: &mut Commit) {
        let Some(StagedUnit { changes, is_prepared, .. }) = self.tracking.staged.remove(&unit) else {
            return;
        };
        if is_prepared {
            commit.remove(keys::STAGED);
        }
        for change in changes {
            match change {
                Staged::Message { id, number, length, new } => {
                    self.add_record(now, id, number, length, *new, commit);
                }
                Staged::Cancellation { msg_id, request_id, reply } => {
                    self.begin_cancellation(now, msg_id, request_id, reply, commit);
                }
            }
        }
        self.tracking.save(now.wall_ms, commit);
    }

    /// Returns the outcome for a member that should get no copy of a group's original.
    pub(in crate::area) fn skipped_copy_state(&self, original: Id, number: u32) -> Option<CopyState> {
        self.obsolete_state(number, (original, self.tracking.records.get(original)?))
    }

    /// Records the copies of one step. The caller must save the records.
    pub(in crate::area) fn add_group_copies(
        &mut self,
        now: Now,
        original: Id,
        copies: Vec<NewCopy>,
        commit: &mut Commit,
    ) {
        for NewCopy { number, entry, state } in copies {
            let copy = DeviceCopy {
                number,
                length: entry.map_or(0, |entry| entry.length()),
                state,
                ..DeviceCopy::default()
            };
            match entry {
                Some(entry) if state.is_pending() && !entry.is_expired(now.wall_ms) => {
                    self.add_waiting_copy(original, entry.id, copy, commit);
                }
                _ => _ = self.tracking.records.append(original, entry.map(|entry| entry.id), copy),
            }
            self.tracking.withdrawn[state] += u64::from(entry.is_none());
        }
    }

    /// Records that every member has a copy, or that the group with this number has none.
    pub(in crate::area) fn end_copying(&mut self, original: Id, empty_group: Option<u32>) {
        self.tracking
            .records
            .end_copying(original, empty_group.map(|number| (number, CopyState::DeadLettered)));
    }

    fn add_record(
        &mut self,
        now: Now,
        id: Id,
        number: u32,
        length: u32,
        new: NewRecord,
        commit: &mut Commit,
    ) {
        let NewRecord { mut record, reply } = new;
        let is_same = |other: &Record| {
            (other.queue, other.put_at, &other.key) == (record.queue, record.put_at, &record.key)
        };
        let found = self.departed_copies(number, record.msg_id).find(|(_, other)| is_same(other));
        let (returned, was_cancelled) = found.map(|(at, other)| (at, other.is_cancelled)).unzip();
        record.is_cancelled = was_cancelled == Some(true);
        let records = &mut self.tracking.records;
        if let Some(at) = returned {
            records.update(at, |copy| copy.has_returned = true);
        }
        // A copy that returns continues its record, so that it keeps its age and any cancellation.
        let (is_original, continued) = (record.is_copying, returned.filter(|_| !record.is_copying));
        if continued.is_none() {
            self.tracking.requests.add_summary(record.msg_id, reply, commit);
            records.insert(id, record);
        }
        if is_original {
            return;
        }
        let record = continued.map_or(id, |at| at.record);
        let copy = DeviceCopy { number, length, ..DeviceCopy::default() };
        let stored =
            commit.unit.and_then(|unit| self.open_units.get(&unit)).map_or(&[][..], |unit| &unit.stored);
        let found = stored.binary_search_by_key(&id, |stored| stored.entry.id);
        let obsolete =
            self.tracking.records.get(record).and_then(|found| self.obsolete_state(number, (record, found)));
        if obsolete.is_none() && !found.is_ok_and(|at| stored[at].entry.is_expired(now.wall_ms)) {
            self.add_waiting_copy(record, id, copy, commit);
        } else if let Some((at, state)) = self.tracking.records.append(record, Some(id), copy).zip(obsolete) {
            self.withdraw_copy(at, state, commit);
        }
    }

    /// Returns a message's dead-lettered and moved copies: first this device's, then those of removed devices, because
    /// a device that is added again has a new number.
    fn departed_copies(&self, number: u32, msg_id: MsgId) -> impl Iterator<Item = (CopyRef, &Record)> {
        let records = &self.tracking.records;
        let older = records.departed(msg_id, 0..=number).take(DEPARTED_SEARCH_MAX);
        let removed = older.filter(|(other, ..)| self.devices.get(*other).is_none());
        records.departed(msg_id, number..=number).chain(removed).map(|(_, at, record)| (at, record))
    }

    fn add_waiting_copy(&mut self, record: Id, id: Id, mut copy: DeviceCopy, commit: &mut Commit) {
        copy.is_replaceable =
            self.tracking.records.get(record).is_some_and(|record| self.is_replaceable(copy.number, record));
        if let Some(at) = self.tracking.records.append(record, Some(id), copy).filter(|_| copy.is_replaceable)
        {
            self.replace_older(copy.number, at, commit);
        }
    }

    /// Returns the device number, id, length and record of each tracked message in a unit.
    pub(super) fn staged_messages(&self, unit: UnitId) -> impl Iterator<Item = (u32, Id, u32, &Record)> {
        self.tracking.staged.get(&unit).into_iter().flat_map(|staged| &staged.changes).filter_map(|change| {
            match change {
                Staged::Message { id, number, length, new } => Some((*number, *id, *length, &new.record)),
                Staged::Cancellation { .. } => None,
            }
        })
    }
}
