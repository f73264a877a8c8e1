//! Keeps the versions that a possible resend has replaced, while their device may still arrive from a peer.
//!
//! Only the keys that come with the device show whether a message is a resend. If it is, the device needs such a *spare*. That
//! counts as replaced until it is back, and waits outside every queue and limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use mq_wire::Reason;
use store::Id;

use super::Tracking;
use super::marks::Receipt;
use super::rank::{Ranked, is_newer};
use super::record::{CopyRef, CopyState, DeviceCopy, FIRST_ID, Record};
use super::replace::{Slot, are_versions};
use super::requests::reply_envelope;
use crate::DeviceMessage;
use crate::area::common::{DeviceNumber, PendingReport};
use crate::area::messages::Messages;
use crate::area::messages::outcome::Outcome;
use crate::area::messages::queue::Entry;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry, Role};

/// The maximum number of spares that one step examines.
const STEP_MAX: usize = 2_000;
/// The maximum number of records with one MsgId that are searched for spares.
const SIBLINGS_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy)]
struct Spare {
    id: Id,
    number: DeviceNumber,
    length: u32,
    until_s: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Spares {
    all: BTreeMap<CopyRef, Spare>,
    by_device: BTreeSet<(DeviceNumber, CopyRef)>,
    /// The total size, in which the copies of one message count once.
    bytes: u64,
    /// The spare that was examined last.
    cursor: Option<CopyRef>,
    /// Whether there were spares or peers at the last step.
    are_possible: bool,
}

impl Spares {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    fn insert(&mut self, at: CopyRef, spare: Spare) {
        self.bytes -= self.bytes_in(at.record);
        self.all.insert(at, spare);
        self.by_device.insert((spare.number, at));
        self.bytes += self.bytes_in(at.record);
    }

    fn remove(&mut self, at: CopyRef) -> Option<Spare> {
        self.bytes -= self.bytes_in(at.record);
        let spare = self.all.remove(&at).inspect(|spare| _ = self.by_device.remove(&(spare.number, at)));
        self.bytes += self.bytes_in(at.record);
        spare
    }

    fn first_in(&self, record: Id) -> Option<&Spare> {
        self.all.range(CopyRef::all_in(record)).next().map(|(_, spare)| spare)
    }

    fn bytes_in(&self, record: Id) -> u64 {
        self.first_in(record).map_or(0, |spare| spare.length.into())
    }

    /// Iterates over a device's spares, oldest first.
    fn of(&self, number: DeviceNumber) -> impl Iterator<Item = CopyRef> {
        self.by_device.range((number, CopyRef::MIN)..=(number, CopyRef::MAX)).map(|(_, at)| *at)
    }
}

impl DeviceCopy {
    fn set_needed_spare(&mut self, is_needed: bool) {
        self.is_needed_spare = is_needed;
        self.state = if is_needed { CopyState::Moved } else { CopyState::Replaced };
    }
}

impl Record {
    /// Returns whether any of its copies has been put again as a spare.
    pub(super) fn has_sent_spare(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.awaits_spare_until_ms.is_some())
    }

    fn awaits_spare(&self, now_ms: u64) -> bool {
        self.totals.needed_spares > 0
            && self.extras.as_ref().is_some_and(|it| it.awaits_spare_until_ms > Some(now_ms))
    }
}

impl Tracking {
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.spares.bytes
    }

    /// Iterates over a device's spares, and the replaced copies in its offloaded queue, which can become spares when that is loaded.
    fn possible_spares(&self, number: DeviceNumber) -> impl Iterator<Item = CopyRef> {
        let uncollected = self.records.uncollected.range((number, CopyRef::MIN)..=(number, CopyRef::MAX));
        let is_replaced =
            |at: &CopyRef| self.records.copy_at(*at).is_some_and(|copy| copy.state == CopyState::Replaced);
        self.spares.of(number).chain(uncollected.map(|(_, at)| *at).filter(is_replaced))
    }

    /// Returns whether a spare depends on a record: for its own place and summary, or to find that its successor is a resend.
    pub(super) fn is_needed_by_spares(&self, (id, record): Ranked<'_>, now_ms: u64) -> bool {
        if !self.spares.are_possible {
            return false;
        }
        let may_have_spare = |(id, record): Ranked<'_>| {
            self.spares.first_in(id).is_some() || record.awaits_spare(now_ms) || record.totals.uncollected > 0
        };
        let may_have_replaced_one = |copy: DeviceCopy| {
            copy.state != CopyState::Delivered && self.possible_spares(copy.number).next().is_some()
        };
        let is_in_question = record.in_question_until_ms() > Some(now_ms) && record.totals.replaceable > 0;
        let is_for_group = record.address.is_class() || record.copy_of().is_some();
        let mut siblings = self.records.with_msg_id(record.msg_id, FIRST_ID).take(SIBLINGS_MAX);
        may_have_spare((id, record))
            || is_for_group && siblings.any(may_have_spare)
            || is_in_question
                && self.records.copies(CopyRef::all_in(id)).any(|(.., copy)| may_have_replaced_one(copy))
    }
}

impl Messages {
    /// Records that a group's version which may be a resend for some members has gone to one for which it is none.
    pub(super) fn note_recipient(&mut self, to: &Recipient, id: Id) {
        let is_first = |record: &Record| {
            record.address.is_class()
                && record.claims().is_some_and(|it| it.annotation.is_some() && !it.has_connected_recipient)
        };
        if self.has_peers() && to.has_connected() && self.tracking.records.get(id).is_some_and(is_first) {
            self.tracking.records.change_extras(id, |extras| {
                extras.claims.iter_mut().for_each(|claims| claims.has_connected_recipient = true);
            });
        }
    }

    /// Deletes a replaced message, unless it must be kept as a spare.
    pub(in crate::area::messages) fn discard_replaced(
        &mut self,
        owner: &Recipient,
        entry: &Entry,
        tx: &mut Transaction,
    ) {
        let records = &self.tracking.records;
        let found = self.may_need_spares(owner).then(|| records.find(entry.id)).flatten();
        let until_ms = found.and_then(|at| self.needed_until_ms(owner, (at.record, records.get(at.record)?)));
        let Some((at, until_ms)) = found.zip(until_ms) else { return tx.delete(entry.id, entry.location) };

        let until_ms = if entry.expiry_ms == 0 { until_ms } else { until_ms.min(entry.expiry_ms) };
        let until_s = u32::try_from(until_ms / 1_000).unwrap_or(u32::MAX).max(1);
        self.reports.add_spare((entry.id, entry.location), owner.name, until_s, tx);
        self.tracking
            .spares
            .insert(at, Spare { id: entry.id, number: owner.number, length: entry.length(), until_s });
    }

    /// Returns whether a member's first copy of a group's message is written although it is outranked, because it must be a spare.
    pub(crate) fn is_copied_as_spare(&self, member: &Recipient, original: Id) -> bool {
        let record = self.may_need_spares(member).then(|| self.tracking.records.get(original)).flatten();
        record.is_some_and(|record| {
            record.extras.as_ref().is_none_or(|extras| extras.unreleased.is_none())
                && self.obsolete_outcome(member, original) == Some(Outcome::Replaced)
                && self.needed_until_ms(member, (original, record)).is_some()
                && self.place_of_repeat(original, member.number).is_none()
        })
    }

    pub(in crate::area::messages) fn recover_spares(&mut self, tx: &mut Transaction) {
        for (id, until_s) in self.reports.take_recovered_spares() {
            let records = &self.tracking.records;
            match records.find(id).and_then(|at| Some((at, records.copy_at(at)?))) {
                Some((at, copy)) if self.reports.keep(id) => {
                    self.tracking
                        .spares
                        .insert(at, Spare { id, number: copy.number, length: copy.length, until_s });
                }
                _ => _ = self.report_sent(id, tx),
            }
        }
    }

    /// Deletes some of the spares that can no longer be needed. Returns whether more may be due.
    pub(super) fn expire_spares(&mut self, registry: &Registry, tx: &mut Transaction) -> bool {
        let Spares { all, cursor, .. } = &self.tracking.spares;
        let step =
            all.range((cursor.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).take(STEP_MAX);
        let next_cursor = step.clone().nth(STEP_MAX - 1).map(|(at, _)| *at);
        let is_needless = |(at, spare): &(&CopyRef, &Spare)| {
            let Some((to, record)) = registry.get(spare.number).zip(self.tracking.records.get(at.record))
            else {
                return true;
            };
            let has_ended = |(other_at, other): (CopyRef, &Record)| {
                is_newer((other_at.record, other), (at.record, record))
                    && self.has_ended_for_group(to, record, other)
            };
            self.has_expired(spare)
                || !(to.may_arrive() || to.role() == Role::Arriving)
                || self.versions(to, record).any(has_ended)
        };
        let due = Vec::from_iter(step.filter(is_needless).map(|(at, _)| *at));
        self.tracking.spares.are_possible = self.has_peers() || !all.is_empty();
        self.tracking.spares.cursor = next_cursor;
        for at in &due {
            self.delete_spare(*at, tx);
        }
        next_cursor.is_some() && !due.is_empty()
    }

    pub(crate) fn purge_spares(&mut self, to: &Recipient, tx: &mut Transaction) {
        for at in self.spares_of(to) {
            self.delete_spare(at, tx);
        }
        let returning = self.reports.ids_for(&to.name).filter_map(|id| Some((id, self.needed_spare(id)?.0)));
        for (id, at) in Vec::from_iter(returning) {
            self.tracking.records.update(at, |copy| copy.set_needed_spare(false));
            self.report_sent(id, tx);
        }
    }

    /// Iterates over a device's versions that have left its queue but may be resends, with their annotations. Its spares are first.
    pub(crate) fn ended_claimants(&self, to: &Recipient) -> impl Iterator<Item = (CopyRef, &str)> {
        let records = &self.tracking.records;
        let latest = records.replaceable.range(Slot::all_of(to.number)).map(|(_, at)| *at);
        let ended = latest.filter(|at| !self.is_pending(*at));
        let all = self.spares_of(to).into_iter().chain(ended);
        all.filter_map(|at| Some((at, records.get(at.record)?.claims()?.annotation.as_deref()?)))
    }

    /// Removes a resend from a device's versions, and marks its spares as needed.
    pub(crate) fn forget_resend(&mut self, to: &Recipient, at: CopyRef, tx: &mut Transaction) {
        if self.delete_spare(at, tx) {
            return;
        }
        let records = &self.tracking.records;
        let Some(resend) = records.get(at.record) else { return };
        let slot = Slot::new(to.number, resend);
        let any_key = self.is_newest_only(to, &resend.queue);
        let mut needed = self.spares_of(to);
        let is_needed = |spare: &Record| {
            are_versions(resend, spare, any_key) && !self.has_ended_for_group(to, spare, resend)
        };
        needed.retain(|spare| records.get(spare.record).is_some_and(is_needed));

        self.tracking.records.forget_replaceable(slot, at);
        for spare in needed {
            self.tracking.records.update(spare, |copy| copy.set_needed_spare(true));
        }
    }

    /// Has a device's needed spares returned at the end of its arrival, unless they are still outranked, and deletes the others.
    pub(crate) fn settle_spares(&mut self, to: &Recipient, tx: &mut Transaction) {
        for at in self.spares_of(to).into_iter().rev() {
            let records = &self.tracking.records;
            let Some(record) = records.get(at.record) else { continue };
            // After an abandoned move, only the peer can tell whether a message that is forwarded to it is a resend.
            let is_undecided = |(other, record): (CopyRef, &Record)| {
                self.is_pending(other) && record.in_question_until_ms().is_some()
            };
            let is_needed = records.copy_at(at).is_some_and(|copy| copy.is_needed_spare)
                || to.is_held() && self.indexed_versions(to, record).any(is_undecided);
            let spare = self.tracking.spares.all[&at];
            if !is_needed || self.has_expired(&spare) || self.obsolete_outcome(to, at.record).is_some() {
                self.delete_spare(at, tx);
                continue;
            }

            let slot = Slot::new(to.number, record);
            self.tracking.records.update(at, |copy| copy.set_needed_spare(true));
            self.tracking.records.set_replaceable(slot, at, true);
            let until_ms = u64::from(spare.until_s) * 1_000;
            self.tracking
                .records
                .change_extras(at.record, |extras| extras.awaits_spare_until_ms = Some(until_ms));
            self.tracking.spares.remove(at);
            self.renew_report(spare.id, PendingReport::Again, self.now.instant, tx);
        }
    }

    pub(crate) fn is_returning_spare(&self, id: Id) -> bool {
        self.needed_spare(id).is_some()
    }

    fn needed_spare(&self, id: Id) -> Option<(CopyRef, DeviceCopy)> {
        let at = self.tracking.records.find(id)?;
        Some((at, self.tracking.records.copy_at(at).filter(|copy| copy.is_needed_spare)?))
    }

    /// Gives a needed spare its outcome, if it is refused or has expired. Its dead letter or expiry report is then pending.
    pub(crate) fn end_spare(
        &mut self,
        registry: &Registry,
        id: Id,
        message: &DeviceMessage,
        refusal: Option<Reason>,
        tx: &mut Transaction,
    ) {
        let Some((at, copy)) = self.needed_spare(id) else { return };
        let outcome = refusal.map_or(Outcome::Expired, |reason| Outcome::of_refused(message, reason));
        self.tracking.records.update(at, |copy| {
            copy.state = outcome.copy_state().unwrap_or(copy.state);
            copy.is_needed_spare = false;
        });
        let version = self.tracking.records.get(at.record).and_then(Record::version);
        if let Some(version) = version.filter(|_| refusal.is_some()) {
            self.tracking.versions.set_receipt_unless_held(version, copy.number, Receipt::Stopped);
        }
        if let Some(counter) = outcome.counter().filter(|_| registry.get(copy.number).is_some()) {
            self.count(copy.number, counter, 1, tx);
        }
        if let Some(event) = outcome.event() {
            self.history.record(copy.number, id, event);
        }
        if let Some(report) = outcome.follow_up(true) {
            self.renew_report(id, report, self.now.instant, tx);
        }
        if self.wants_summary(message) == Ok(true) {
            self.tracking.requests.add_summary(
                message.descriptor.msg_id,
                FIRST_ID,
                reply_envelope(message),
                tx,
            );
        }
    }

    fn may_need_spares(&self, to: &Recipient) -> bool {
        self.has_peers() && to.may_arrive()
    }

    pub(super) fn has_peers(&self) -> bool {
        !self.settings.peers.is_empty() && !self.tracking.is_sharded
    }

    fn has_expired(&self, spare: &Spare) -> bool {
        u64::from(spare.until_s) <= self.now.wall_ms / 1_000
    }

    fn is_pending(&self, at: CopyRef) -> bool {
        self.tracking.records.copy_at(at).is_some_and(|copy| copy.state.is_pending())
    }

    /// Returns until when the latest version that outranks a message for a device may turn out to be a resend.
    fn needed_until_ms(&self, to: &Recipient, (id, record): Ranked<'_>) -> Option<u64> {
        self.versions(to, record).rev().find_map(|(at, other)| {
            let until_ms = other.in_question_until_ms().filter(|until_ms| *until_ms > self.now.wall_ms)?;
            let is_needed =
                is_newer((at.record, other), (id, record)) && !self.has_ended_for_group(to, record, other);
            is_needed.then_some(until_ms)
        })
    }

    /// Returns whether a group's version has ended for all members, because a later one is real for a member that has connected
    /// here. It must stay while it hides another spare, which would otherwise return in its place.
    fn has_ended_for_group(&self, to: &Recipient, record: &Record, later: &Record) -> bool {
        let tracking = &self.tracking;
        let later = tracking.record_of_put(later);
        let has_its_address = |record| tracking.record_of_put(record).address == later.address;
        let hides_another = || {
            let any_key = self.is_newest_only(to, &record.queue);
            let mut spares =
                tracking.possible_spares(to.number).filter_map(|at| tracking.records.get(at.record));
            spares.any(|spare| !has_its_address(spare) && are_versions(record, spare, any_key))
        };
        later.claims().is_some_and(|claims| claims.has_connected_recipient)
            && has_its_address(record)
            && !hides_another()
    }

    fn spares_of(&self, to: &Recipient) -> Vec<CopyRef> {
        self.tracking.spares.of(to.number).collect()
    }

    fn delete_spare(&mut self, at: CopyRef, tx: &mut Transaction) -> bool {
        let Some(spare) = self.tracking.spares.remove(at) else { return false };
        if self.tracking.records.copy_at(at).is_some_and(|copy| copy.is_needed_spare) {
            self.tracking.records.update(at, |copy| copy.set_needed_spare(false));
        }
        self.report_sent(spare.id, tx)
    }
}
