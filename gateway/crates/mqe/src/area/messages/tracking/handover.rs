//! The delivery state that moves with a device: the copies for which it may still report a result, and between the members of a
//! sharded gateway, the versions that it has had.

use bytes::{Buf, BufMut, Bytes};
use mq_wire::QMgrName;
use store::{Batch, Id, NewMessage};

use super::Tracking;
use super::extras::Extras;
use super::intake::NewRecord;
use super::marks::{Bits, Caveat, Mark, Receipt, Reminders, Withheld};
use super::record::{CopyRef, CopyState, DeviceCopy, Origin, Record};
use super::replace::Slot;
use super::results::{ResultState, StoredResult};
use super::versions::Head;
use crate::DeviceName;
use crate::area::common::{DeviceNumber, Version};
use crate::area::messages::Messages;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry};

/// The maximum number of awaited results that move. Older ones time out where they are.
const AWAITED_MAX: usize = 1_000;
/// The maximum number of other results that move, so that the device can correct or repeat them.
const SETTLED_MAX: usize = 16;
/// The maximum number of keys without a version whose last confirmed message moves, so that no older one follows it.
const CONFIRMED_MAX: usize = 100;
/// A put time before all others. 0 would mean that the time is unknown.
const EARLIEST_PUT: u64 = 1;
/// The bits that follow those of a mark. Version 0.1.14 ignores them, and sets none.
const RECEIPT_SHIFT: u32 = 2;
const HAS_RECEIPT: u8 = 1 << 4;
const REMINDERS_SHIFT: u32 = 5;
const IS_IN_DOUBT: u8 = 1 << 7;
const MARK: u8 = 0;
const RESULT: u8 = 1;
/// A copy that does not count at the new gateway. That needs it to accept a repeat of its result, or if it has none, to withhold
/// older versions. A version that the device lacks has this kind too, for which version 0.1.14 only stores a hidden record.
const UNCOUNTED_RESULT: u8 = 2;
/// A superseded version that the device has missed, and that its new member may not know. Version 0.1.14 cannot read it.
const MISSED: u8 = 3;
/// The same for a version with [`Caveat::PassedOver`].
const PASSED_OVER: u8 = 4;
/// A copy that a halt has withdrawn. Version 0.1.14 cannot read it either.
const WITHHELD: u8 = 5;

/// A device's state in the delivery records of its previous gateway.
#[derive(Default)]
pub(crate) struct ImportedDeliveries {
    versions: Vec<(Version, Head, u8)>,
    missed: Vec<(Version, Head)>,
    passed_over: Vec<Version>,
    withheld: Vec<(Version, Withheld)>,
    results: Vec<(NewRecord, DeviceCopy)>,
}

impl ImportedDeliveries {
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut imported = Self::default();
        while let Ok(kind) = bytes.try_get_u8() {
            if kind == MARK {
                let version = Version(bytes.try_get_u64().ok()?);
                imported.versions.push((version, Head::read(&mut bytes)?, bytes.try_get_u8().ok()?));
            } else if kind == MISSED || kind == PASSED_OVER {
                let version = Version(bytes.try_get_u64().ok()?);
                imported.missed.push((version, Head::read_whole(&mut bytes)?));
                imported.passed_over.extend((kind == PASSED_OVER).then_some(version));
            } else if kind == WITHHELD {
                let version = Version(bytes.try_get_u64().ok()?);
                imported.withheld.push((version, Withheld::from_bits(bytes.try_get_u8().ok()?)));
            } else {
                let result = StoredResult(bytes.try_get_u32().ok()?);
                let copy = DeviceCopy {
                    state: CopyState::Delivered,
                    result,
                    has_returned: kind == UNCOUNTED_RESULT,
                    is_replaceable: result == StoredResult::NONE,
                    ..DeviceCopy::default()
                };
                imported.results.push((read_moving_record(&mut bytes)?, copy));
            }
        }
        Some(imported)
    }
}

impl Tracking {
    /// Returns the record that a finished copy gets at its next gateway or member.
    pub(super) fn moving_record(&self, at: CopyRef, record: &Record, is_counted: bool) -> NewRecord {
        let is_in_fleet = is_counted && self.is_sharded;
        let reply = self.part_reply(at, record).filter(|_| is_counted);
        let is_awaited = self.records.copy_at(at).is_some_and(|copy| copy.result.deadline_s().is_some());
        let extras = Extras {
            result_s: record.result_s(),
            failures: self.failure_text(at).into_iter().map(Into::into).collect(),
            is_summarized: self.is_sharded && reply.is_none(),
            version: record.version().filter(|_| is_in_fleet),
            wave: record.wave().filter(|_| is_in_fleet),
            continues_retry: record.is_retry() && is_in_fleet,
            // A result that is already known must not count in the peer's rollout, because the successes stay here.
            checksum: record.checksum().filter(|_| is_awaited),
            is_moved_retry: (record.is_retry() || record.is_moved_retry()) && !self.is_sharded,
            put_before_schedule: record.extras.as_ref().and_then(|extras| extras.put_before_schedule),
            ..Extras::default()
        };
        NewRecord::new(imported(record, extras), reply.cloned().unwrap_or_default())
    }

    /// Returns the records of the messages that a device has last confirmed, oldest first, so that no older message follows them.
    /// Another member knows retained messages and rollouts from their receipts.
    fn last_confirmed(&self, number: DeviceNumber) -> Vec<Id> {
        let is_needed = |at: &CopyRef| {
            self.records.copy_at(*at).is_some_and(|copy| copy.state == CopyState::Delivered)
                && self.records.get(at.record).is_some_and(|record| record.version().is_none())
        };
        let own = self.records.replaceable.range(Slot::all_of(number)).map(|(_, at)| *at);
        let mut ids = Vec::from_iter(own.filter(is_needed).map(|at| at.record));
        ids.sort_unstable();
        ids.drain(..ids.len().saturating_sub(CONFIRMED_MAX));
        if !self.is_sharded {
            ids.extend(self.held_releases(number));
            ids.sort_unstable();
        }
        ids
    }

    /// Returns the record in which one of those moves. Its result, if it has one, moves separately.
    fn confirmed_record(&self, record: &Record, number: DeviceNumber) -> Record {
        let mut extras = uncounted_extras(record);
        let is_void =
            record.version().is_some_and(|it| matches!(self.mark(it, number), Mark::Unserved | Mark::Owed));
        if is_void && !self.head_of(record).is_some_and(|head| self.leaves_stranded(head, number)) {
            // The device is to give this version up, so it must outrank nothing.
            extras.counts_as_put = None;
            extras.put_before_schedule = None;
            return Record { put_at: EARLIEST_PUT, ..imported(record, extras) };
        }
        imported(record, extras)
    }

    /// Takes over a last confirmed copy, unless it is the device's last here too.
    fn import_confirmed(
        &mut self,
        new: NewRecord,
        copy: DeviceCopy,
        tx: &mut Transaction,
        batch: &mut Batch,
    ) {
        let slot = Slot::new(copy.number, &new.record);
        if !self.is_sharded {
            // This is what the device has, so a later copy that it took along was not delivered.
            self.forget_departed(slot);
        }
        let identity = |record: &Record| (record.msg_id, record.put_time());
        // The copy of a version would not show that the device still had it when it returned.
        let is_same = |own: &Record| own.version().is_none() && identity(own) == identity(&new.record);
        if self.last_confirmed_in(slot).is_some_and(|(_, own)| is_same(own)) {
            return;
        }

        let held = self.versions.held(slot.key(), copy.number);
        if !self.is_sharded && held.is_some_and(|(_, head)| head.msg_id != new.record.msg_id) {
            self.forget_held(slot.key(), copy.number);
        }
        self.put_times.note_confirmed(&new.record);
        let id = unused_id(copy.number, tx, batch);
        let record = self.join_or_insert_record(id, new, tx);
        if let Some(at) = self.records.append(record, None, copy) {
            self.records.set_replaceable(slot, at, true);
        }
    }
}

impl Messages {
    /// Encodes the versions with a key for a new member, whose devices may hold those that it has never been sent.
    pub(crate) fn export_versions(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (version, head) in self.tracking.versions.iter().filter(|(_, head)| head.subject.is_some()) {
            out.put_u64(version.0);
            head.write_whole(&mut out);
        }
        out
    }

    /// Takes over those versions, after the current and previous messages.
    pub(super) fn import_versions(&mut self, mut bytes: &[u8]) {
        while let Ok(version) = bytes.try_get_u64().map(Version)
            && let Some(theirs) = Head::read_whole(&mut bytes)
        {
            self.import_head(version, theirs);
            // A previous message has arrived as a current one, and has stayed that if its successor was cancelled.
            if let Some(id) = self.tracking.current_of(version).filter(|_| theirs.is_previous) {
                self.tracking.set_previous(id, true, self.now.wall_ms);
            }
        }
    }

    fn import_head(&mut self, version: Version, theirs: Head) {
        self.tracking.versions.update(version, theirs.msg_id, self.now.wall_ms, |head| {
            if head.subject.is_none() {
                *head = Head { is_current: false, is_previous: false, held_as: None, ..theirs };
            }
            head.is_cancelled |= theirs.is_cancelled;
            head.is_recalled |= theirs.is_recalled;
            head.is_blameless |= theirs.is_blameless;
            head.is_superseded |= theirs.is_superseded;
            head.expiry_ms = head.expiry_ms.or(theirs.expiry_ms);
        });
    }

    /// Encodes a device's state. The result is empty if it has none.
    pub(crate) fn export_deliveries(
        &self,
        number: DeviceNumber,
        is_member: impl Fn(&DeviceName) -> bool,
    ) -> Vec<u8> {
        let tracking = &self.tracking;
        let mut out = Vec::new();
        for (version, head) in tracking.versions.iter().filter(|_| tracking.is_sharded) {
            let mark = tracking.versions.mark(version, number);
            let receipt = tracking.versions.receipt(version, number);
            let is_passed_over = tracking.versions.caveat(version, number) == Caveat::PassedOver;
            if (is_passed_over || mark == Mark::Owed && head.is_superseded) && !tracking.has_older_reader {
                out.put_u8(if is_passed_over { PASSED_OVER } else { MISSED });
                out.put_u64(version.0);
                head.write_whole(&mut out);
            }
            let withheld = tracking.versions.withheld(version, number);
            if withheld != Withheld::No && !tracking.has_older_reader {
                out.put_u8(WITHHELD);
                out.put_u64(version.0);
                out.put_u8(withheld.bits());
            }
            if mark != Mark::Unserved || receipt != Receipt::None {
                out.put_u8(MARK);
                out.put_u64(version.0);
                head.write(&mut out);
                let reminders = tracking.versions.reminders(version, number).bits() << REMINDERS_SHIFT;
                let doubt = if tracking.versions.is_in_doubt(version, number) { IS_IN_DOUBT } else { 0 };
                out.put_u8(mark.bits() | receipt.bits() << RECEIPT_SHIFT | HAS_RECEIPT | reminders | doubt);
            }
        }
        let confirmed = tracking.last_confirmed(number).into_iter().filter_map(|id| tracking.records.get(id));
        let confirmed = confirmed.map(|record| tracking.confirmed_record(record, number));
        let lacked = tracking.lacked_versions(number, is_member).map(|((_, record), lack)| {
            let expiry_ms = record.extras.as_ref().and_then(|extras| extras.expiry_ms);
            imported(record, Extras { lack: Some(lack), expiry_ms, ..uncounted_extras(record) })
        });
        for record in confirmed.chain(lacked) {
            out.put_u8(UNCOUNTED_RESULT);
            out.put_u32(StoredResult::NONE.0);
            write_moving_record(&NewRecord::new(record, Bytes::new()), &mut out);
        }
        for (at, copy) in self.moving_results(number).into_iter().rev() {
            let Some(record) = tracking.records.get(at.record) else { continue };
            let is_counted = self.takes_count_along(copy);
            out.put_u8(if is_counted { RESULT } else { UNCOUNTED_RESULT });
            out.put_u32(copy.result.0);
            write_moving_record(&tracking.moving_record(at, record, is_counted), &mut out);
        }
        out
    }

    /// Records that the peer has taken over what [`Self::export_deliveries`] has encoded.
    pub(crate) fn on_deliveries_exported(&mut self, number: DeviceNumber, peer: QMgrName) {
        if !self.tracking.is_sharded {
            // The device has left its groups by now.
            let lacked = self.tracking.lacked_versions(number, |_| true).map(|((id, _), _)| id);
            let mut held = self.tracking.last_confirmed(number);
            held.retain(|id| self.tracking.records.get(*id).is_some_and(|it| it.checksum().is_some()));
            for id in Vec::from_iter(lacked.chain(held)) {
                self.tracking.note_transfer(id, peer);
            }
            self.tracking.forget_held_at_departure(number);
            self.tracking.on_device_gone(number);
        }
        let mut results = self.moving_results(number);
        results.retain(|(_, copy)| self.takes_count_along(*copy));
        for (at, copy) in results {
            self.tracking.note_transfer(at.record, peer);
            if copy.result.state().is_some_and(ResultState::is_failure) {
                self.tracking.note_departed_failure(at);
            }
            self.tracking.records.update(at, |copy| {
                copy.state = CopyState::Moved;
                copy.result = StoredResult::NONE;
            });
        }
    }

    pub(crate) fn import_deliveries(
        &mut self,
        (registry, to): (&Registry, &Recipient),
        imported: ImportedDeliveries,
        tx: &mut Transaction,
        batch: &mut Batch,
    ) {
        for (version, theirs) in imported.missed {
            self.import_head(version, theirs);
        }
        for (version, theirs, bits) in &imported.versions {
            let version = *version;
            if self.tracking.versions.get(version).is_none() {
                self.tracking.versions.update(version, theirs.msg_id, self.now.wall_ms, |head| {
                    head.is_rollout = theirs.is_rollout;
                    head.is_running = theirs.is_running;
                });
            }
            let is_assumed = bits & HAS_RECEIPT == 0
                && theirs.is_current
                && !self.tracking.pending_records(to.number).any(|it| it.version() == Some(version));
            let receipt = if is_assumed { Receipt::Held } else { Receipt::from_bits(bits >> RECEIPT_SHIFT) };
            self.tracking.versions.set_mark(version, to.number, Mark::from_bits(*bits));
            self.tracking.versions.set_receipt(version, to.number, receipt);
            let withheld = imported.withheld.iter().find(|(own, _)| *own == version);
            self.tracking.versions.set_withheld(version, to.number, withheld.map_or(Withheld::No, |it| it.1));
            let reminders = Reminders::from_bits(bits >> REMINDERS_SHIFT);
            self.tracking.versions.change_reminders(version, to.number, |own| *own = reminders);
            if bits & IS_IN_DOUBT != 0 {
                self.tracking.versions.set_in_doubt(version, to.number);
            }
        }
        for version in imported.passed_over {
            self.tracking.versions.pass_over(version, to.number);
        }
        for (version, ..) in imported.versions {
            self.tracking.take_back_if_recalled(version, to.number);
        }
        for (mut new, mut copy) in imported.results {
            if let Some(lack) = new.record.extras.as_mut().and_then(|extras| extras.lack.take()) {
                // The record names the version in reports, and lets the lack follow the device again.
                if self.tracking.import_lack(&new.record, lack, to.number, self.now.wall_ms) {
                    let id = unused_id(to.number, tx, batch);
                    self.tracking.join_or_insert_record(id, new, tx);
                }
                continue;
            }
            if copy.is_replaceable {
                self.tracking.import_confirmed(new, DeviceCopy { number: to.number, ..copy }, tx, batch);
                continue;
            }
            let is_known = |(_, own): (CopyRef, DeviceCopy)| own.result.state() == copy.result.state();
            if copy.has_returned && self.tracking.reporting_copies(to.number, new.record.msg_id).any(is_known)
            {
                continue;
            }
            let text =
                new.record.extras.as_mut().and_then(|extras| extras.failures.pop()).unwrap_or_default();
            let id = unused_id(to.number, tx, batch);
            // An uncounted copy is not the return of one that has moved away.
            let record = if copy.has_returned {
                Some(self.tracking.join_or_insert_record(id, new, tx))
            } else {
                self.add_record(registry, to, id, new, tx)
            };
            let Some(record) = record else { continue };
            if copy.result.text_index().is_some() {
                copy.result = self.tracking.failure(record, &text);
            }
            if !copy.has_returned && copy.result.state().is_some_and(ResultState::is_failure) {
                self.tracking.note_moved_failure(record, -1);
            }
            self.tracking.records.append(record, None, DeviceCopy { number: to.number, ..copy });
        }
    }

    /// Returns a device's copies whose results move with it, newest first.
    fn moving_results(&self, number: DeviceNumber) -> Vec<(CopyRef, DeviceCopy)> {
        let records = &self.tracking.records;
        let own = records.reporting.range((number, CopyRef::MIN)..=(number, CopyRef::MAX)).rev();
        let own = own.filter_map(|(_, at)| Some((*at, records.copy_at(*at)?)));
        let mut awaited = 0..AWAITED_MAX;
        let mut settled = 0..SETTLED_MAX;
        let mut uncounted = 0..SETTLED_MAX;
        let is_moving = |(_, copy): &(CopyRef, DeviceCopy)| match copy.result.state() {
            _ if copy.state != CopyState::Delivered => false,
            Some(ResultState::Awaited) => awaited.next().is_some(),
            Some(_) if self.takes_count_along(*copy) => settled.next().is_some(),
            Some(_) => uncounted.next().is_some(),
            None => false,
        };
        own.filter(is_moving).collect()
    }

    /// Returns whether a moving result counts at the new gateway instead of here. A separate gateway keeps its successes,
    /// because the sender would no longer see them.
    fn takes_count_along(&self, copy: DeviceCopy) -> bool {
        !copy.has_returned && (self.tracking.is_sharded || copy.result.state() != Some(ResultState::Applied))
    }
}

/// Returns what identifies a message at the next gateway or member, which does not count it.
fn uncounted_extras(record: &Record) -> Extras {
    Extras { is_summarized: true, checksum: record.checksum(), ..record.put_time_extras() }
}

/// Returns a record as the next gateway or member stores it.
fn imported(record: &Record, extras: Extras) -> Record {
    Record { origin: Origin::Imported, is_copying: false, extras: Some(Box::new(extras)), ..record.clone() }
}

pub(super) fn write_moving_record(moving: &NewRecord, out: &mut Vec<u8>) {
    out.put_u32(moving.reply.len() as u32);
    out.put_slice(&moving.reply);
    out.put_slice(&moving.record.to_bytes());
}

pub(super) fn read_moving_record(bytes: &mut &[u8]) -> Option<NewRecord> {
    let length = bytes.try_get_u32().ok()? as usize;
    let reply = Bytes::copy_from_slice(bytes.split_off(..length)?);
    Some(NewRecord::new(Record::read(bytes)?, reply))
}

/// Returns an id for a record. The store gives ids only to messages, so the unit writes an empty one and deletes it.
pub(super) fn unused_id(number: DeviceNumber, tx: &mut Transaction, batch: &mut Batch) -> Id {
    let unit = *tx.unit.get_or_insert_with(|| batch.new_unit());
    let stored = batch.message(NewMessage {
        unit: Some(unit),
        owner: number.owner(),
        order: None,
        priority: 0,
        persistent: true,
        expiry_ms: 0,
        tags: [0; 2],
        envelope: Bytes::new(),
        body: Bytes::new(),
        file: None,
    });
    tx.delete(stored.id, stored.place);
    stored.id
}
