//! Rebuilds the area from the store's recovered state. The unconfirmed messages up to the delivery mark of
//! their priority are in doubt (exactly-once.md#gateway-to-device), except those that an MQTT session skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use store::{Batch, Commit, DiskSpace, Id, Position, PreparedUnit, Recovered, RecoveredMessage};

use super::access::TokenDigest;
use super::clear::PendingPurge;
use super::counters::{Counter, Counts, OrphanCounters};
use super::defer::Delays;
use super::device::{Flags, InDoubtMessage, owner_device_number};
use super::devices::Devices;
use super::evict::OffloadedQueues;
use super::expire::ExpirySweep;
use super::fan_out::FanOutProgress;
use super::history::{Completion, History};
use super::hosted::{HostedSessions, WillId};
use super::index::Index;
use super::intake::{REPORTS_TAG, UncommittedMessage};
use super::login::LoginPeriod;
use super::park::ParkIndex;
use super::passwords::Password;
use super::pending_reports::PendingReports;
use super::poison::DeliveryAttempts;
use super::puts::{CREDIT_MAX, DeferredPut, PutHistory};
use super::queue::Entry;
use super::retire::PendingRemovals;
use super::{Area, AreaSettings, NonPersistent, keys};
use crate::{DecodeError, DeviceName, Incarnation, Now};

/// A recovery failure, caused by data in the store that the area cannot have written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// A stored value cannot be decoded.
    #[error("the record under key {key:02x?} is not readable: {error}")]
    Value {
        /// The key.
        key: Vec<u8>,
        /// The decoding error.
        error: DecodeError,
    },
    /// A key is unknown, or refers to a device that does not exist.
    #[error("the key {key:02x?} does not belong to the device message store, or its device does not exist")]
    Key {
        /// The key.
        key: Vec<u8>,
    },
    /// A message belongs to a device that does not exist.
    #[error("message {id} is for device number {number}, which does not exist")]
    Orphan {
        /// The id of the message.
        id: Id,
        /// The number of the missing device.
        number: u32,
    },
}

/// The maximum number of messages discarded in one commit.
const DISCARD_BATCH_MAX: usize = 1_000;

/// A batch of non-persistent and withdrawn messages that recovery discards.
#[derive(Debug, Default)]
struct DiscardedMessages {
    commit: Commit,
    devices: BTreeSet<u32>,
}

impl Area {
    /// Recovers the area from the store. It uses the keys that start with `d`, and the messages whose owner
    /// id has the top bit set.
    pub fn new(
        mut settings: AreaSettings,
        recovered: &Recovered,
        now: Now,
        batch: &mut Batch,
    ) -> Result<Self, RecoverError> {
        // The put history covers at most `CREDIT_MAX` puts.
        settings.limits.put_credit = settings.limits.put_credit.clamp(1, CREDIT_MAX as u32);
        let sweep_every = settings.sweep_every;
        let mut area = Self {
            history: History::new(settings.history_events_max, now.wall_ms),
            arrivals: Default::default(),
            last_seen: Default::default(),
            devices: Devices::new(&settings.classes),
            settings,
            identities: Vec::new(),
            next_number: 1,
            auto_enrolled_count: 0,
            login_period: LoginPeriod::new(now.instant),
            previous_tokens: BTreeMap::new(),
            passwords: BTreeMap::new(),
            addresses: BTreeMap::new(),
            bound_ids: BTreeMap::new(),
            hosted_sessions: HostedSessions::default(),
            pending_removals: PendingRemovals::new(now.instant),
            limit_state: Default::default(),
            attempts: BTreeMap::new(),
            fan_outs: BTreeMap::new(),
            groups: Default::default(),
            tracking: Default::default(),
            notices: Default::default(),
            presence_changes: Default::default(),
            links: BTreeMap::new(),
            open_units: BTreeMap::new(),
            timers: BTreeSet::new(),
            sessions_issued: 0,
            disk_space: DiskSpace::Enough,
            bytes: 0,
            last_change: Position::default(),
            last_access_change: None,
            index: Index::default(),
            now: now.instant,
            sweep: ExpirySweep::new(now, sweep_every),
            obsolete_delivery_marks: BTreeSet::new(),
            purging_devices: BTreeSet::new(),
            offloaded: OffloadedQueues::new(now),
            offload: None,
            delays: Delays::default(),
            moves: Default::default(),
            pending_reports: PendingReports::default(),
            deferred_puts: BTreeMap::new(),
            parked: ParkIndex::new(now),
            placeholder_numbers: BTreeSet::new(),
            orphan_counters: OrphanCounters::default(),
            deferred_refusals: None,
        };
        let area_keys = || recovered.keyed.iter().filter(|(key, _)| key.first() == Some(&keys::AREA));
        for (key, value) in area_keys().filter(|(key, _)| key.starts_with(keys::DEVICE)) {
            area.recover_device(key, value)?;
        }
        for (key, value) in area_keys().filter(|(key, _)| !key.starts_with(keys::DEVICE)) {
            area.recover_key(key, value, now)?;
        }
        area.hosted_sessions.start_expiry(now.wall_ms);
        area.finish_tracking_recovery();
        area.recover_messages(&recovered.messages, now, batch)?;
        area.adopt_prepared(&recovered.prepared);
        recovered.prepared.iter().try_for_each(|unit| area.recover_staged(unit))?;
        let mut commit = Commit::default();
        area.pending_reports.discard_missing(&mut commit);
        area.commit(commit, batch);
        area.record_identity(batch);
        area.resume_moves(now);
        Ok(area)
    }

    fn recover_messages(
        &mut self,
        messages: &[RecoveredMessage],
        now: Now,
        batch: &mut Batch,
    ) -> Result<(), RecoverError> {
        let discards_non_persistent = self.settings.non_persistent == NonPersistent::Lost;
        // First count each device's messages, so that its queue is allocated once. No unit is open yet, so
        // `uncommitted` can hold the count.
        for message in messages {
            let Some(number) = owner_device_number(message.owner) else { continue };
            self.mark_resident(number);
            if self.pending_reports.locate(message.id, message.place) {
                continue;
            }
            let Some(device) = self.devices.get_mut(number) else {
                return Err(RecoverError::Orphan { id: message.id, number });
            };
            device.uncommitted += 1;
        }
        let mut discarded = DiscardedMessages::default();
        let mut in_doubt_devices = BTreeSet::new();
        for message in messages {
            let Some(number) =
                owner_device_number(message.owner).filter(|_| !self.pending_reports.contains(message.id))
            else {
                continue;
            };
            if discarded.commit.kills.len() >= DISCARD_BATCH_MAX {
                self.commit_discarded(std::mem::take(&mut discarded), batch);
            }
            let is_in_doubt = self.was_in_doubt(number, message);
            let Some(device) = self.devices.get_mut(number) else { continue };
            let count = std::mem::take(&mut device.uncommitted) as usize;
            device.uncommitted = count.saturating_sub(1) as u32;
            let mut entry = recovered_entry(message);
            if self.tracking.collect(&entry, &mut discarded.commit) {
                continue;
            }
            let active = device.active.as_deref_mut().filter(|_| is_in_doubt);
            if discards_non_persistent && !message.persistent && !device.flags.contains(Flags::HELD) {
                if let Some(active) = active {
                    active.tombstones.insert(message.id);
                    let key = keys::tombstone(number, message.id);
                    discarded.commit.set(key, now.wall_ms.to_be_bytes().to_vec());
                }
                device.count(Counter::LostNonPersistent, 1);
                let completion =
                    Completion { number, id: message.id, outcome: Counter::LostNonPersistent, reason: None };
                completion.record(&mut self.history, &mut self.tracking, &mut discarded.commit);
                discarded.commit.delete(message.id, message.place);
                if self.parked.remove(number, message.id) {
                    discarded.commit.remove(keys::parked(number, message.id));
                }
                discarded.devices.insert(number);
                continue;
            }
            self.bytes += u64::from(entry.length());
            let clearing = device.active.as_deref_mut().and_then(|active| active.purge.as_deref_mut());
            if let Some(clearing) = clearing.filter(|clearing| clearing.covers(message.id)) {
                // Ignore the delivery mark, because the message was waiting when the purge began.
                clearing.insert(entry);
                continue;
            }
            let active = device.active.as_deref_mut().filter(|_| is_in_doubt);
            device.bytes += u64::from(entry.length());
            if let Some(active) = active {
                // The exact delivery count is unknown, but one is enough to flag the next delivery as a
                // resend.
                entry.count_delivery();
                // The delivery mark records only the time of the last delivery, so the age limit may apply
                // late, but never early.
                let age =
                    Duration::from_millis(now.wall_ms.saturating_sub(active.delivery_mark.last_delivery_ms));
                let limit = self.settings.classes.policy(&device.name).in_doubt_age_max;
                let deadline = limit.map(|limit| now.instant + limit.saturating_sub(age));
                in_doubt_devices.insert(number);
                active.in_doubt.insert(
                    message.id,
                    InDoubtMessage { entry, sent_at: None, deadline, reject_reason: None },
                );
            } else {
                self.index.on_enqueue(device, entry.expiry_ms);
                device.queue.insert_with_capacity(entry, count);
            }
        }
        self.commit_discarded(discarded, batch);
        for number in in_doubt_devices {
            self.set_timer(number);
        }
        for device in self.devices.iter_mut() {
            device.queue.shrink();
            self.index.on_resize(0, &device.queue);
            if device.shrink_if_idle() {
                self.obsolete_delivery_marks.insert(device.number);
            }
        }
        Ok(())
    }

    fn was_in_doubt(&self, number: u32, &RecoveredMessage { id, priority, .. }: &RecoveredMessage) -> bool {
        let active = self.devices.get(number).and_then(|device| device.active.as_deref());
        // A message that was in doubt during a move may have its slot under another id.
        let was_skipped = || {
            self.hosted_sessions.sessions.get(&number).is_some_and(|session| session.has_skipped(id))
                && self.moves.device_uid(number, self.uid(id)) == self.uid(id)
        };
        active.is_some_and(|active| active.delivery_mark.covers(priority, id)) && !was_skipped()
    }

    /// Restores the prepared units that have no outcome yet. Their messages stay invisible.
    fn adopt_prepared(&mut self, prepared: &[PreparedUnit]) {
        for PreparedUnit { unit, messages, .. } in prepared {
            for message in messages {
                let Some(number) = owner_device_number(message.owner) else { continue };
                let Some(device) = self.devices.get_mut(number) else { continue };
                self.index.mark_resident(device);
                let entry = recovered_entry(message);
                device.uncommitted += 1;
                device.bytes += u64::from(entry.length());
                self.bytes += u64::from(entry.length());
                self.open_units.entry(*unit).or_default().stored.push(UncommittedMessage { number, entry });
            }
        }
    }

    fn recover_device(&mut self, key: &[u8], value: &[u8]) -> Result<(), RecoverError> {
        let name = DeviceName::from_stored(&key[keys::DEVICE.len()..]);
        let name = name.ok_or_else(|| RecoverError::Key { key: key.to_vec() })?;
        let device = keys::decode_device(name, value)
            .map_err(|error| RecoverError::Value { key: key.to_vec(), error })?;
        let number = device.number;
        if device.flags.contains(Flags::PARKED) {
            self.placeholder_numbers.insert(number);
        } else {
            self.auto_enrolled_count += u32::from(!device.flags.contains(Flags::LISTED));
        }
        if name.is_class() {
            self.fan_outs.insert(number, None);
            self.groups.records.insert(number);
        }
        self.pending_removals.set(number, device.access.is_retiring());
        self.next_number = self.next_number.max(number + 1);
        self.devices.insert(device);
        Ok(())
    }

    fn recover_key(&mut self, key: &[u8], value: &[u8], now: Now) -> Result<(), RecoverError> {
        let unreadable = |error| RecoverError::Value { key: key.to_vec(), error };
        let unknown = || RecoverError::Key { key: key.to_vec() };
        match key.get(..2) {
            Some(keys::IDENTITIES) => {
                self.identities = keys::decode_identities(value).map_err(unreadable)?;
                return Ok(());
            }
            Some(keys::ARRIVAL) => return self.arrivals.recover(key, value).ok_or_else(unknown),
            Some(keys::GROUP_MEMBERS) => return self.groups.recover(key, value).ok_or_else(unknown),
            Some(keys::DELIVERY | keys::REQUEST) => {
                return self.tracking.recover(key, value).ok_or_else(unknown);
            }
            Some(keys::LAST_SEEN) => return self.last_seen.recover(key, value).ok_or_else(unknown),
            Some(keys::NEXT_NUMBER) => {
                let number = value.try_into().map(u32::from_be_bytes).map_err(|_| unknown())?;
                self.next_number = self.next_number.max(number);
                return Ok(());
            }
            Some(keys::COMPLETED_MOVES) => {
                let device = DeviceName::from_stored(&key[2..]).ok_or_else(unknown)?;
                return self.moves.recover_completed(device, value).map_err(unreadable);
            }
            Some(keys::ORPHAN_COUNTERS) => {
                self.orphan_counters.counts = Counts::from_bytes(value).ok_or_else(unknown)?;
                return Ok(());
            }
            Some(keys::PENDING_REPORT) => {
                let id = key.get(2..).and_then(|id| id.try_into().ok()).map(u64::from_be_bytes);
                let id = id.map(Id::from_u64).ok_or_else(unknown)?;
                return self.pending_reports.recover(id, value, now.instant).map_err(unreadable);
            }
            _ => {}
        }
        let (number, suffix) = keys::parse_numbered(key).ok_or_else(unknown)?;
        let device = self.devices.get_mut(number).ok_or_else(unknown)?;
        match key.get(..2) {
            Some(keys::MARK) => {
                device.active().delivery_mark = keys::decode_delivery_mark(value).map_err(unreadable)?;
            }
            Some(keys::PASSWORD) => {
                _ = self.passwords.insert(number, Password::from_stored(value).ok_or_else(unknown)?);
            }
            Some(keys::PREVIOUS_TOKEN) => {
                self.previous_tokens
                    .insert(number, value.try_into().map(TokenDigest).map_err(|_| unknown())?);
            }
            Some(keys::FAN_OUT) => {
                self.fan_outs.insert(number, Some(FanOutProgress::from_bytes(value).ok_or_else(unknown)?));
            }
            Some(keys::RELEASES) => {
                self.attempts.insert(
                    (number, Id::from_u64(suffix)),
                    DeliveryAttempts::from_bytes(value).ok_or_else(unknown)?,
                );
            }
            Some(keys::MOVE_STATE) => {
                let role = self.moves.recover_state(number, value).map_err(unreadable)?;
                device.flags.set(Flags::HELD, role.is_locked_by_move());
            }
            Some(keys::ALIAS) => {
                self.moves.recover_alias(number, Id::from_u64(suffix), value).map_err(unreadable)?;
            }
            Some(keys::COUNTERS) => {
                device.counts = Counts::from_bytes(value).ok_or_else(unknown)?;
            }
            Some(keys::PUTS) => {
                let incarnation = u32::try_from(suffix).map_err(|_| unknown())?;
                let history = PutHistory::from_bytes(value).map_err(unreadable)?;
                let incarnation = Incarnation(incarnation);
                self.deferred_puts.extend(
                    history
                        .deferred_puts()
                        .map(|(sequence, id)| (id, DeferredPut { device: number, incarnation, sequence })),
                );
                // The keys are sorted by incarnation, so appending preserves the order.
                let mut puts = std::mem::take(&mut device.put_histories).into_vec();
                puts.push((incarnation, history));
                device.put_histories = puts.into_boxed_slice();
            }
            Some(keys::PURGE) => {
                let clearing = PendingPurge::from_bytes(value).map_err(unreadable)?;
                device.active().purge = Some(Box::new(clearing));
                self.purging_devices.insert(number);
            }
            Some(keys::PARKED) => {
                let since_ms = value.try_into().map(u64::from_be_bytes).map_err(|_| unknown())?;
                self.parked.add(number, Id::from_u64(suffix), since_ms);
            }
            Some(keys::ID) => _ = self.bound_ids.insert(number, keys::decode_id(value).ok_or_else(unknown)?),
            Some(keys::SESSION | keys::CLAIM | keys::CORRELATION) => {
                let session = self.hosted_sessions.sessions.entry(number).or_default();
                session.recover(key, suffix, value).map_err(unreadable)?;
            }
            Some(keys::WILL) => {
                self.hosted_sessions
                    .wills
                    .recover(WillId(number, suffix), value, now.wall_ms)
                    .ok_or_else(unknown)?;
            }
            Some(keys::TOMBSTONE) => {
                device.active().tombstones.insert(Id::from_u64(suffix));
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    /// Commits the deletions, counters and tombstones for the messages that recovery discarded.
    fn commit_discarded(&mut self, discarded: DiscardedMessages, batch: &mut Batch) {
        let DiscardedMessages { mut commit, devices } = discarded;
        self.tracking.save(self.history.now_ms, &mut commit);
        for number in devices {
            if let Some(device) = self.devices.get_mut(number) {
                device.commit_counters(&mut commit);
            }
        }
        self.commit(commit, batch);
    }

    /// Records the store's identity if it has changed. A restored or copied store gets a new one, but its
    /// existing messages keep the old one.
    fn record_identity(&mut self, batch: &mut Batch) {
        let identity = self.settings.identity;
        if self.identities.last().is_none_or(|(_, last)| *last != identity) {
            let from = if self.identities.is_empty() { 0 } else { batch.start() };
            self.identities.push((from, identity));
            let mut commit = Commit::default();
            commit.set(keys::IDENTITIES, keys::encode_identities(&self.identities));
            self.commit(commit, batch);
        }
    }
}

/// Builds the index entry for a recovered message.
pub(super) fn recovered_entry(message: &RecoveredMessage) -> Entry {
    let length = message.envelope_length.saturating_add(message.body_length);
    let RecoveredMessage { id, place, priority, expiry_ms, persistent, .. } = *message;
    let reports = message.tags[1] & REPORTS_TAG != 0;
    Entry::new(id, place, priority, length, expiry_ms, persistent).with_reports(reports)
}
