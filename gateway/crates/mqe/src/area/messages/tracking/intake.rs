//! Creates the records of new messages. They are staged with their unit, and take effect in its commit.

use bytes::{Buf, BufMut, Bytes};
use mq_wire::{MsgId, QMgrName, Reason, UserId};
use store::{Batch, Commit, Id, KeyedChange, PreparedUnit, UnitId};

use super::Tracking;
use super::credit::Credits;
use super::extras::Extras;
use super::options::Options;
use super::overflow::Overflow;
use super::record::{
    CopyRef, CopyState, DeviceCopy, FIRST_ID, LAST_ID, Origin, Record, put_packed, read_id, read_msg_id,
    read_packed,
};
use super::refused::number_of;
use super::requests::reply_envelope;
use crate::area::common::{
    DeviceNumber, PendingReport, RecoverError, Release, RolloutRequest, TrackingError, keys, matches,
};
use crate::area::messages::Messages;
use crate::area::messages::admission::Route;
use crate::area::messages::counters::Counter;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::queue::Entry;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry, Role};
use crate::result::DeviceResult;
use crate::{DeviceMessage, Now};

/// The maximum number of a message's departed copies that are searched for one of a removed device.
const DEPARTED_SEARCH_MAX: usize = 1_000;

/// The record that a message will get.
#[derive(Debug)]
pub(crate) struct NewRecord {
    pub(super) record: Record,
    /// The envelope for its summary, or nothing.
    pub(super) reply: Bytes,
    /// The queue manager from which the message has come, unless it has been here before. Not stored.
    pub(super) source: Option<QMgrName>,
    /// Whether the message is a copy that was dead-lettered or moved away before. Not stored.
    pub(crate) is_returning: bool,
    /// Whether it is a retried dead letter that was cancelled or has a later version. Not stored.
    pub(crate) is_outdated: bool,
    /// Whether it is stored beyond the limits. Its unit is never prepared, so this is not stored.
    pub(super) is_overflow: bool,
    /// The result that a moving device has reported before its confirmation. Not stored.
    pub(super) early_result: Option<DeviceResult>,
}

#[derive(Debug, Default)]
pub(crate) struct StagedUnit {
    changes: Vec<Staged>,
    is_prepared: bool,
    pub(super) credits: Credits,
    pub(super) overflow: Overflow,
}

#[derive(Debug)]
pub(super) enum Staged {
    Message {
        id: Id,
        number: DeviceNumber,
        length: u32,
        new: Box<NewRecord>,
    },
    Cancellation {
        msg_id: MsgId,
        request_id: MsgId,
        reply: Bytes,
        is_rollback: bool,
    },
    /// The effect on versions and kept messages of a release, or of a group message without recipients here.
    Release {
        record: Box<Record>,
        release: Option<Box<Release>>,
    },
    Request(MsgId, RolloutRequest),
    /// See [`Messages::export_versions`].
    Versions(Bytes),
    /// The unit of a device's put is never prepared, so this is not stored.
    Result(CopyRef, DeviceResult),
}

impl NewRecord {
    pub(super) fn new(record: Record, reply: Bytes) -> Self {
        Self {
            record,
            reply,
            source: None,
            is_returning: false,
            is_outdated: false,
            is_overflow: false,
            early_result: None,
        }
    }
}

/// How a copy joins its record.
pub(crate) struct CopyRules {
    /// Whether it withdraws the older versions.
    pub(crate) replaces: bool,
    /// Whether it arrived as a message of its own, instead of being made from a group's original.
    pub(crate) is_new: bool,
    /// Whether it is known to be replaced already.
    pub(crate) is_outdated: bool,
    /// Whether it does not count towards the limits of its device and class.
    pub(crate) is_exempt: bool,
}

impl Staged {
    fn write(&self, out: &mut Vec<u8>) {
        let reply = match self {
            Self::Message { new, .. } => &new.reply,
            Self::Cancellation { reply, .. } | Self::Versions(reply) => reply,
            Self::Release { .. } | Self::Request(..) => &Bytes::new(),
            Self::Result(..) => return,
        };
        out.put_u32(reply.len() as u32);
        out.put_slice(reply);
        match self {
            Self::Message { id, number, length, new } => {
                out.put_u8(0);
                out.put_u64(id.as_u64());
                out.put_u32(number.0);
                out.put_u32(*length);
                out.put_slice(&new.record.to_bytes());
            }
            Self::Cancellation { msg_id, request_id, is_rollback, .. } => {
                out.put_u8(if *is_rollback { 4 } else { 1 });
                out.extend([msg_id.0, request_id.0].concat());
            }
            Self::Release { record, release } => {
                out.put_u8(2);
                out.put_slice(&record.to_bytes());
                put_packed(release, out);
            }
            Self::Request(msg_id, request) => {
                out.put_u8(3);
                out.put_slice(&msg_id.0);
                put_packed(request, out);
            }
            Self::Versions(_) => out.put_u8(5),
            Self::Result(..) => {}
        }
    }

    fn read(bytes: &mut &[u8]) -> Option<Self> {
        let length = bytes.try_get_u32().ok()? as usize;
        let reply = Bytes::copy_from_slice(bytes.split_off(..length)?);
        match bytes.try_get_u8().ok()? {
            0 => Some(Self::Message {
                id: read_id(bytes)?,
                number: DeviceNumber(bytes.try_get_u32().ok()?),
                length: bytes.try_get_u32().ok()?,
                new: Box::new(NewRecord::new(Record::read(bytes)?, reply)),
            }),
            kind @ (1 | 4) => Some(Self::Cancellation {
                is_rollback: kind == 4,
                msg_id: read_msg_id(bytes)?,
                request_id: read_msg_id(bytes)?,
                reply,
            }),
            2 => Some(Self::Release { record: Box::new(Record::read(bytes)?), release: read_packed(bytes)? }),
            3 => Some(Self::Request(read_msg_id(bytes)?, read_packed(bytes)?)),
            5 => Some(Self::Versions(reply)),
            _ => None,
        }
    }
}

impl Tracking {
    pub(crate) fn stage_record(
        &mut self,
        number: DeviceNumber,
        entry: &Entry,
        new: Box<NewRecord>,
        unit: UnitId,
    ) {
        if new.is_overflow {
            self.staged.entry(unit).or_default().overflow.count(number, entry.length(), true);
        }
        self.stage(Staged::Message { id: entry.id, number, length: entry.length(), new }, unit);
    }

    pub(super) fn stage(&mut self, change: Staged, unit: UnitId) {
        self.staged.entry(unit).or_default().changes.push(change);
    }

    pub(super) fn staged_extras(&self) -> impl Iterator<Item = &Extras> {
        let records = self.staged.keys().flat_map(|unit| self.staged_messages(Some(*unit)));
        records.filter_map(|(.., record)| record.extras.as_deref())
    }

    pub(crate) fn has_staged_subject(&self, subject: u64) -> bool {
        let mut records = self.staged.keys().flat_map(|unit| self.staged_messages(Some(*unit)));
        records.any(|(.., record)| record.is_copying && record.subject() == Some(subject))
    }

    pub(crate) fn has_staged_rollout(&self, msg_id: MsgId, unit: Option<UnitId>) -> bool {
        let mut records = self.staged_messages(unit).map(|(.., record)| record);
        records.any(|record| {
            record.msg_id == msg_id && record.extras.as_ref().is_some_and(|it| it.rollout.is_some())
        })
    }

    pub(super) fn insert_record(
        &mut self,
        id: Id,
        NewRecord { record, reply, .. }: NewRecord,
        commit: &mut Commit,
    ) {
        let first = if self.is_sharded { id } else { FIRST_ID };
        self.requests.add_summary(record.msg_id, first, reply, commit);
        self.kept.insert(id, &record);
        self.records.insert(id, record);
    }

    /// Returns the record that earlier copies of a message got when they moved here, or stores the new one as `id`.
    pub(super) fn join_or_insert_record(&mut self, id: Id, new: NewRecord, commit: &mut Commit) -> Id {
        self.record_of_moved_copies(&new.record, !new.reply.is_empty()).unwrap_or_else(|| {
            self.insert_record(id, new, commit);
            id
        })
    }

    pub(crate) fn discard_staged(&mut self, unit: UnitId) {
        self.staged.remove(&unit);
    }

    pub(crate) fn recover_staged(&mut self, prepared: &PreparedUnit) -> Result<(), RecoverError> {
        for KeyedChange { key, value } in prepared.changes.iter().filter(|change| change.key == keys::STAGED)
        {
            let mut bytes = value.as_deref().unwrap_or_default();
            let mut changes = Vec::new();
            while !bytes.is_empty() {
                changes.push(Staged::read(&mut bytes).ok_or_else(|| RecoverError::Key { key: key.clone() })?);
            }
            self.staged
                .insert(prepared.unit, StagedUnit { changes, is_prepared: true, ..StagedUnit::default() });
        }
        Ok(())
    }

    /// Checks that the message has a record, which may be one in `unit`, and that the request's user may cancel it.
    pub(crate) fn check_cancellation(
        &self,
        msg_id: MsgId,
        request: &DeviceMessage,
        unit: Option<UnitId>,
    ) -> Result<(), TrackingError> {
        let staged_versions = || self.staged_versions(msg_id, unit).filter(|_| request.is_rollback());
        if request.is_rollback() && staged_versions().next().is_none() {
            self.check_rollback(msg_id)?;
        }
        let user = request.descriptor.user_identifier;
        let stored = self.records.with_msg_id(msg_id, FIRST_ID).map(|(_, record)| record);
        let staged =
            self.staged_messages(unit).map(|(.., record)| record).filter(|record| record.msg_id == msg_id);
        let senders = stored.chain(staged).chain(staged_versions()).map(|record| record.user);
        // A version can be rolled back where it has no record, and a replaced one can be cancelled.
        let rolled_back =
            request.is_rollback().then(|| self.versions.with_msg_id(msg_id)).into_iter().flatten();
        let versions = rolled_back.chain(self.versions.replaced_with(msg_id));
        let senders = senders.chain(versions.filter_map(|(_, head)| head.sender.map(UserId::from_bytes)));
        let is_sender = senders.map(|sender| sender == user && !user.is_blank()).min();
        let is_sender = is_sender.ok_or_else(|| self.missing_record(msg_id))?;
        let mut allowed = self.rules.iter().flat_map(|rules| &rules.cancel_users);
        if !is_sender && !allowed.any(|pattern| matches(pattern.trimmed(), user.trimmed())) {
            return Err(TrackingError::NotSender(user));
        }
        Ok(())
    }

    /// Returns the records of the releases and rollouts in a unit that make a message with a key a version.
    fn staged_versions(&self, msg_id: MsgId, unit: Option<UnitId>) -> impl Iterator<Item = &Record> {
        let changes = unit.and_then(|unit| self.staged.get(&unit)).into_iter().flat_map(|it| &it.changes);
        let records = changes.filter_map(|change| match change {
            Staged::Message { new, .. } => Some(&new.record),
            Staged::Release { record, .. } => Some(&**record),
            _ => None,
        });
        let is_version = |record: &Record| {
            record.extras.as_ref().is_some_and(|extras| extras.version.is_some() || extras.rollout.is_some())
        };
        records.filter(move |record| record.msg_id == msg_id && record.key.is_some() && is_version(record))
    }

    /// Returns the device number, id, length and record of each tracked message in a unit.
    pub(super) fn staged_messages(
        &self,
        unit: Option<UnitId>,
    ) -> impl Iterator<Item = (DeviceNumber, Id, u32, &Record)> {
        let staged = unit.and_then(|unit| self.staged.get(&unit));
        staged.into_iter().flat_map(|staged| &staged.changes).filter_map(|change| match change {
            Staged::Message { id, number, length, new } => Some((*number, *id, *length, &new.record)),
            _ => None,
        })
    }

    /// Returns the dead-lettered or moved copy that a new message is.
    pub(super) fn departed_copy(
        &self,
        registry: &Registry,
        number: DeviceNumber,
        new: &Record,
    ) -> Option<(CopyRef, &Record)> {
        let mut departed = self.departed_copies(registry, number, new.msg_id);
        departed.find(|(at, old)| {
            // The copy may have no device, so only its address tells a retry from a redirect.
            let needs_address = self.is_refusal(*at, old)
                || old.is_cancelled && !old.address.is_class() && !new.address.is_class();
            let is_redirected = needs_address && old.address != new.address;
            // Another member of the group has brought it, so it is not the retry of a removed device's dead letter.
            let is_other_devices = self.is_brought(new)
                && new.address.is_class()
                && self
                    .records
                    .copy_at(*at)
                    .is_some_and(|it| it.number != number && it.state != CopyState::Moved);
            old.queue == new.queue
                && old.put_at == new.put_at
                && old.key == new.key
                && !is_redirected
                && !is_other_devices
        })
    }

    /// Returns a message's dead-lettered and moved copies: first this device's, then those of removed devices, because
    /// a device that is added again has a new number.
    fn departed_copies(
        &self,
        registry: &Registry,
        number: DeviceNumber,
        msg_id: MsgId,
    ) -> impl Iterator<Item = (CopyRef, &Record)> {
        let older = self.records.departed(msg_id, DeviceNumber::NONE..=number).take(DEPARTED_SEARCH_MAX);
        let may_be_own = move |name| registry.get(number).is_none_or(|device| device.name == name);
        let removed = older.filter(move |(other, _, record)| {
            registry.get(*other).is_none() && record.absent_device().is_none_or(may_be_own)
        });
        let departed =
            self.records.departed(msg_id, number..=number).chain(removed).map(|(_, at, record)| (at, record));
        // A copy that has left with its slot is counted at its new member, even if that is this one again.
        let has_moved = |at| self.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Moved);
        departed.filter(move |(at, _)| !(self.is_sharded && has_moved(*at)))
    }
}

impl Messages {
    /// Adds a checked request to cancel a message to `unit`.
    pub(crate) fn stage_cancellation(&mut self, msg_id: MsgId, request: &DeviceMessage, unit: UnitId) {
        let change = Staged::Cancellation {
            msg_id,
            request_id: request.descriptor.msg_id,
            reply: reply_envelope(request),
            is_rollback: request.is_rollback(),
        };
        self.tracking.stage(change, unit);
    }

    pub(crate) fn stage_request(&mut self, (msg_id, request): (MsgId, RolloutRequest), unit: UnitId) {
        self.tracking.stage(Staged::Request(msg_id, request), unit);
    }

    pub(crate) fn stage_versions(&mut self, bytes: Bytes, unit: UnitId) {
        self.tracking.stage(Staged::Versions(bytes), unit);
    }

    pub(crate) fn stage_result(&mut self, at: CopyRef, result: DeviceResult, unit: UnitId) {
        self.tracking.stage(Staged::Result(at, result), unit);
    }

    pub(crate) fn prepare_unit(&mut self, unit: UnitId, batch: &mut Batch) {
        let Some(staged) = self.tracking.staged.get_mut(&unit) else { return };
        let mut value = Vec::new();
        staged.changes.iter().for_each(|change| change.write(&mut value));
        staged.is_prepared = true;
        batch.keyed(Some(unit), KeyedChange { key: keys::STAGED.to_vec(), value: Some(value.into()) });
    }

    /// Returns the record for a new message, if it needs one.
    pub(crate) fn plan_record(
        &self,
        now: Now,
        registry: &Registry,
        to: &Recipient,
        message: &DeviceMessage,
        route: Route,
    ) -> Result<Option<Box<NewRecord>>, TrackingError> {
        let origin = match route {
            Route::New { .. } => Origin::Local,
            Route::Forwarded => Origin::Forwarded,
            Route::Moved | Route::Merged => Origin::Imported,
            // A copy is part of its original's record.
            Route::Copy { .. } => return Ok(None),
        };
        // A message that is parked under the gateway's name arrives only when it is put again.
        if self.tracking.rules.is_none()
            || (to.is_parked() && to.name.queue_manager() == self.settings.gateway)
        {
            return Ok(None);
        }
        let options = Options::read(message)?;
        let is_requested = options != Options::default();
        if self.tracking.is_suspended {
            return if is_requested { Err(TrackingError::StoreNotUpgraded) } else { Ok(None) };
        }
        let is_returning =
            self.tracking.departed_copies(registry, to.number, message.descriptor.msg_id).next().is_some();
        // A message that has waited behind a scheduled one has a record, which must count its copy.
        let held = self.tracking.held_record(message.descriptor.msg_id, to.name);
        let was_held = held.is_some();
        // A held copy, or the dead letter of one, has its group's options.
        if matches!(route, Route::New { is_retry: false, .. }) && !is_returning && !was_held {
            options.check_address(to.name)?;
        }

        let is_needed = is_requested
            || was_held
            || is_returning
            || to.is_group()
            || self.is_newest_only(to, &message.queue);
        Ok(is_needed.then(|| {
            // A held copy counts in its group's summary, if that is still to be sent.
            let wants_summary =
                options.wants_summary && origin == Origin::Local && held.and_then(Record::copy_of).is_none();
            let reply = if wants_summary { reply_envelope(message) } else { Bytes::new() };
            let mut record = Record::new(to.name, message, options, origin, now.wall_ms);
            if let Some(held) = held
                && let Some(copy_of) = held.copy_of()
            {
                record.link(copy_of, held);
                if held.is_exempt() {
                    record.set_exempt();
                }
            }
            let is_retry = matches!(route, Route::New { is_retry: true, .. });
            if is_retry && (record.key.is_some() || self.is_newest_only(to, &message.queue)) {
                record.extras.get_or_insert_default().is_retried_letter = true;
            }
            if held.and_then(|held| held.extras.as_ref()).is_some_and(|extras| extras.is_overtaken) {
                record.extras.get_or_insert_default().is_overtaken = true;
            }
            self.tracking.set_held_as(&mut record);
            self.note_claims(&mut record, message, to.may_arrive() || to.role() == Role::Away);
            let source = (origin == Origin::Local && !is_retry && !is_returning && !was_held)
                .then_some(message.origin_qmgr);
            let is_outdated = is_retry
                && (self.is_outranked(to, (LAST_ID, &record))
                    || self.tracking.superseding_version(registry, to.number, &record).is_some()
                    || self
                        .tracking
                        .departed_copy(registry, to.number, &record)
                        .is_some_and(|(at, _)| self.outcome_despite_halt(to, at.record).is_some()));
            Box::new(NewRecord {
                source,
                is_returning,
                is_outdated,
                is_overflow: route.is_overflow(),
                ..NewRecord::new(record, reply)
            })
        }))
    }

    pub(crate) fn apply_staged(&mut self, now: Now, registry: &Registry, unit: UnitId, tx: &mut Transaction) {
        let Some(StagedUnit { changes, is_prepared, .. }) = self.tracking.staged.remove(&unit) else {
            return;
        };
        if is_prepared {
            tx.remove(keys::STAGED);
        }
        for change in changes {
            match change {
                Staged::Message { id, number, mut new, .. }
                    if new.record.extras.as_ref().is_some_and(|it| it.is_held()) =>
                {
                    let Some(held) = registry.get(number).and_then(|to| self.take_uncommitted(to, id, unit))
                    else {
                        continue;
                    };
                    self.finish(held, Outcome::Copying, tx);
                    self.tracking.put_times.note(&mut new.record, new.source, self.tracking.is_sharded);
                    let is_cancelled = self.tracking.on_held_again(registry, &new.record);
                    let addressee = number_of(new.record.address, registry);
                    self.tracking.insert_record(id, *new, tx);
                    self.keep(id);
                    if is_cancelled {
                        self.cancel_record(now, registry, id, tx);
                        self.skip_copy(addressee, id, Outcome::Cancelled, tx);
                    }
                }
                Staged::Message { id, number, length, mut new } => {
                    // A salvaged store may lack the device.
                    let Some(to) = registry.get(number) else { continue };
                    self.tracking.put_times.note(&mut new.record, new.source, false);
                    if new.record.version().is_some() {
                        self.make_current(&mut new.record);
                    } else if new.record.is_copying {
                        self.apply_release(&new.record, None, tx);
                    }
                    let superseding = self.tracking.superseding_version(registry, number, &new.record);
                    if let Some(head) = superseding {
                        new.record.is_cancelled |= head.is_cancelled;
                        new.is_outdated = true;
                        new.reply.clear();
                        new.record.extras.get_or_insert_default().is_summarized = true;
                    }
                    if new.record.origin == Origin::Imported && to.is_held() && self.has_peers() {
                        self.forget_forwarded(to, &new.record);
                    }
                    let early_result = new.early_result.take();
                    let stored = self.uncommitted(unit);
                    let found = stored.binary_search_by_key(&id, |stored| stored.entry.id);
                    let is_expired = found.is_ok_and(|at| stored[at].entry.is_expired(now.wall_ms));
                    let is_travelling = to.is_held() && new.record.is_early();
                    let replaces = !is_expired && !is_travelling;
                    let is_exempt = new.is_exempt();
                    let rules = CopyRules { replaces, is_new: true, is_outdated: new.is_outdated, is_exempt };
                    let is_overflow = new.is_overflow;
                    let is_returning = new.is_returning && !new.is_outdated;
                    // In a shared record it would look like a retried letter, which a part of the summary reports.
                    let record = if new.record.origin == Origin::Imported && new.record.is_summarized() {
                        self.tracking.insert_record(id, *new, tx);
                        Some(id)
                    } else {
                        self.add_record(registry, to, id, *new, tx)
                    };
                    if let Some(record) = record {
                        if is_overflow {
                            self.tracking.mark_overflow(record);
                        }
                        self.add_copy(to, record, (id, length), rules, tx);
                        if superseding.is_some() {
                            self.uncount_copy(id);
                        } else if is_returning {
                            self.tracking.mark_returned(record, id, number);
                        }
                        if let Some((result, at)) = early_result.zip(self.tracking.records.find(id)) {
                            self.tracking.set_result(at, &result);
                        }
                    }
                }
                Staged::Cancellation { msg_id, request_id, reply, is_rollback } => {
                    if is_rollback {
                        self.recall(msg_id, registry, tx);
                    }
                    self.begin_cancellation(now, registry, (msg_id, request_id), reply, tx);
                }
                Staged::Release { record, release } => self.apply_release(&record, release.as_deref(), tx),
                Staged::Request(msg_id, request) => self.apply_request(msg_id, request),
                Staged::Versions(bytes) => self.import_versions(&bytes),
                Staged::Result(at, result) => self.tracking.set_result(at, &result),
            }
        }
    }

    /// Adds a written copy to a record. An obsolete one is withdrawn at once.
    pub(crate) fn add_copy(
        &mut self,
        to: &Recipient,
        record: Id,
        (id, length): (Id, u32),
        CopyRules { replaces, is_new, is_outdated, is_exempt }: CopyRules,
        tx: &mut Transaction,
    ) {
        let ranking = if is_new { Some(record) } else { self.tracking.ranking_record(record, &to.name) };
        let record = ranking.unwrap_or(record);
        let obsolete = self.obsolete_outcome(to, record).or(is_outdated.then_some(Outcome::Replaced));
        let is_replaceable = replaces
            && obsolete.is_none()
            && self.tracking.records.get(record).is_some_and(|record| self.is_replaceable(to, record));
        let is_return = is_new && record != id || ranking.is_none();
        let copy =
            DeviceCopy { number: to.number, length, is_replaceable, is_return, ..DeviceCopy::default() };
        if is_exempt {
            self.tracking.exempt_next_copy(record);
        }
        let Some(at) = self.tracking.records.append(record, Some(id), copy) else { return };
        self.tracking.records.exempt.classify(to);
        self.tracking.hide_if_retried(record, to.number);
        if let Some(outcome) = obsolete {
            if is_new {
                self.note_if_outranked_on_arrival(to, record);
            }
            // A move has not seen the retried letter yet, so it cannot claim it.
            let letter =
                if is_outdated { tx.unit.and_then(|unit| self.take_uncommitted(to, id, unit)) } else { None };
            match letter {
                Some(letter) => self.finish(letter, outcome, tx),
                None => _ = self.withdraw_copy(to, at, outcome, tx),
            }
        } else if is_replaceable {
            self.replace_older(to, at, tx);
        }
    }

    /// Records that a member gets no copy of a group's original.
    pub(crate) fn skip_copy(
        &mut self,
        number: DeviceNumber,
        original: Id,
        outcome: Outcome,
        _: &mut Transaction,
    ) {
        let state = outcome.copy_state().unwrap_or(CopyState::Discarded);
        let at = self.tracking.records.append(
            original,
            None,
            DeviceCopy { number, state, ..DeviceCopy::default() },
        );
        self.tracking.withdrawn[state] += 1;
        at.into_iter().for_each(|at| self.tracking.restore_retried(at, number, state));
    }

    /// Deletes a group's original after its last copy. If the group has no members, or has been removed from the
    /// configuration, it becomes a dead letter instead.
    pub(crate) fn end_copying(
        &mut self,
        group: DeviceNumber,
        original: Id,
        has_copies: bool,
        tx: &mut Transaction,
    ) {
        self.tracking.end_deferral(original);
        if has_copies {
            self.tracking.records.end_copying(original, None);
            if !self.keep(original) {
                self.report_sent(original, tx);
            }
        } else {
            self.tracking.records.end_copying(original, Some((group, CopyState::DeadLettered)));
            let letter = PendingReport::DeadLetter(Reason::UNKNOWN_OBJECT_Q_MGR);
            self.renew_report(original, letter, self.now.instant, tx);
            self.count(group, Counter::DeadLettered, 1, tx);
            self.unread_letters.add(original, group, tx);
        }
    }

    /// Stores a staged record. Returns the id of the record that the message is a copy in, unless it is a group's original.
    pub(super) fn add_record(
        &mut self,
        registry: &Registry,
        to: &Recipient,
        id: Id,
        new: NewRecord,
        commit: &mut Commit,
    ) -> Option<Id> {
        let NewRecord { mut record, reply, is_outdated, .. } = new;
        let is_sharded = self.tracking.is_sharded;
        let may_return = !is_sharded || (record.origin == Origin::Local && !record.is_copying);
        if may_return && let Some((at, other)) = self.tracking.departed_copy(registry, to.number, &record) {
            record.is_cancelled |= other.is_cancelled;
            // A halt withholds the copies in its records, but not the retry of one that has failed.
            let is_retried_in_halt = self.tracking.is_halted(other)
                && !other.is_cancelled
                && !is_outdated
                && record.extras.as_ref().is_some_and(|extras| extras.is_retried_letter);
            if is_retried_in_halt {
                record.continue_as_retry(other);
            }
            let is_superseded = self.tracking.superseding_version(registry, to.number, &record).is_some();
            let is_first_entry = self.tracking.is_refusal(at, other) || is_retried_in_halt || is_superseded;
            let may_be_spare = other.has_sent_spare();
            if is_retried_in_halt || is_superseded {
                self.tracking.uncount([at]);
            }
            self.tracking.records.update(at, |copy| copy.has_returned = true);
            if !record.is_copying && !is_first_entry {
                if is_sharded {
                    // The next part corrects the one that has counted its dead letter.
                    self.tracking.requests.add_summary(record.msg_id, id, reply, commit);
                } else if may_be_spare {
                    // A further summary corrects the one that has counted it as replaced.
                    self.tracking.requests.add_summary(record.msg_id, FIRST_ID, reply, commit);
                }
                // A copy that returns continues its record, so that it keeps its age and any cancellation.
                return Some(at.record);
            }
        }
        let is_original = record.is_copying;
        let id = self.tracking.join_or_insert_record(id, NewRecord::new(record, reply), commit);
        (!is_original).then_some(id)
    }
}
