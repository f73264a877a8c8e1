//! Keeps the versions that a possible resend has replaced, while their device may still arrive from a peer.
//!
//! Only the keys that come with the device show whether a message is a resend. If it is, the device needs such a *spare*. Until
//! then that counts as replaced, and waits outside every queue and limit. A needed one counts as moved until it is back, because it
//! then continues its record.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store::Id;

use super::Tracking;
use super::rank::is_newer;
use super::record::{CopyRef, CopyState, Record};
use super::replace::{Slot, are_versions};
use crate::DeviceMessage;
use crate::area::common::{DeviceNumber, PendingReport, SenderMistake};
use crate::area::messages::Messages;
use crate::area::messages::queue::Entry;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::{Recipient, Registry, Role};

const SPARES_MAX: usize = 100_000;
/// The spares may have this fraction of the gateway-wide size limit.
const BYTES_DIVISOR: u64 = 10;
/// The maximum number of spares that one step deletes.
const STEP_MAX: usize = 1_000;

/// Returns the time until which a message has keys that a peer's message could have too, if it has any.
pub(super) type ClaimReader = fn(&DeviceMessage) -> Option<u64>;

/// The keys of a version, by which it can be found to be a resend even after it has ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claims {
    until_ms: u64,
    /// The message's annotation, which lists them.
    annotation: Box<str>,
    /// The numbers of the devices for which it stands in the place of a version that is not kept.
    without_spare: BTreeSet<u32>,
}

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
    bytes: u64,
}

impl Spares {
    fn insert(&mut self, at: CopyRef, spare: Spare) {
        self.all.insert(at, spare);
        self.bytes += u64::from(spare.length);
    }

    fn remove(&mut self, at: CopyRef) -> Option<Spare> {
        self.all.remove(&at).inspect(|spare| self.bytes -= u64::from(spare.length))
    }
}

impl Record {
    fn claims(&self) -> Option<&Claims> {
        self.extras.as_ref()?.claims.as_deref()
    }

    /// Returns whether a member that moves to a peer needs this record, to take the keys of its group's message along.
    pub(super) fn guards_moves(&self, now_ms: u64) -> bool {
        self.address.is_class() && self.claims().is_some_and(|claims| claims.until_ms > now_ms)
    }

    fn lacks_spare(&self, number: DeviceNumber) -> bool {
        self.claims().is_some_and(|claims| claims.without_spare.contains(&number.0))
    }
}

impl Tracking {
    /// Gives up the spares of a record that is about to be deleted. The next step deletes them.
    pub(super) fn give_up_spares_in(&mut self, record: Id) {
        let spares = self.spares.all.range_mut(CopyRef::all_in(record)).map(|(_, spare)| {
            spare.until_s = 0;
            spare.number
        });
        for number in Vec::from_iter(spares) {
            self.note_missing_spare(record, number);
        }
    }

    /// Records that a device's copy in a record is not kept, with the latest version that may be a resend.
    fn note_missing_spare(&mut self, id: Id, number: DeviceNumber) {
        let Some(record) = self.records.get(id) else { return };
        let versions = self.records.replaceable.range(Slot::new(number, record).copies(record.key.is_none()));
        let has_claims =
            |other: &Id| *other != id && self.records.get(*other).and_then(Record::claims).is_some();
        if let Some(latest) = versions.map(|(_, at)| at.record).filter(has_claims).max() {
            self.records.change_extras(latest, |extras| {
                extras.claims.iter_mut().for_each(|claims| _ = claims.without_spare.insert(number.0));
            });
        }
    }
}

impl Messages {
    pub(crate) fn set_claim_reader(&mut self, reader: ClaimReader) {
        self.tracking.claim_reader = Some(reader);
    }

    /// Gives the record of a new version, or of a message to a group, the keys of its message.
    pub(super) fn note_claims(&self, record: &mut Record, message: &DeviceMessage) {
        let has_newest_only = self.tracking.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        if self.has_peers()
            && (record.address.is_class() || record.key.is_some() || has_newest_only)
            && let Some(until_ms) = self.tracking.claim_reader.and_then(|read| read(message))
            && let Some(annotation) = message.annotation().and_then(|bytes| str::from_utf8(bytes).ok())
        {
            let claims = Claims { until_ms, annotation: annotation.into(), without_spare: BTreeSet::new() };
            record.extras.get_or_insert_default().claims = Some(Box::new(claims));
        }
    }

    pub(crate) fn take_lost_guard(&mut self) -> Option<SenderMistake> {
        self.tracking.retention.lost_guard.take().map(|msg_id| SenderMistake::KeyWithoutRecord { msg_id })
    }

    /// Deletes a replaced message, unless it must be kept as a spare.
    pub(in crate::area::messages) fn discard_replaced(
        &mut self,
        owner: &Recipient,
        entry: &Entry,
        tx: &mut Transaction,
    ) {
        let number = owner.number;
        let found = self.has_peers().then(|| self.tracking.records.find(entry.id)).flatten();
        let Some((at, until_ms)) = found.and_then(|at| Some((at, self.needed_until_ms(owner, at.record)?)))
        else {
            return tx.delete(entry.id, entry.location);
        };
        let Spares { all, bytes } = &self.tracking.spares;
        let can_keep = all.len() < SPARES_MAX
            && bytes + u64::from(entry.length()) <= self.settings.total_bytes_max / BYTES_DIVISOR
            && !self.tracking.has_older_reader;
        if !can_keep || self.tracking.records.get(at.record).is_some_and(|record| record.lacks_spare(number))
        {
            self.tracking.note_missing_spare(at.record, number);
        }
        if !can_keep {
            return tx.delete(entry.id, entry.location);
        }

        let until_ms = if entry.expiry_ms == 0 { until_ms } else { until_ms.min(entry.expiry_ms) };
        let until_s = u32::try_from(until_ms / 1_000).unwrap_or(u32::MAX).max(1);
        self.reports.add_spare((entry.id, entry.location), owner.name, until_s, tx);
        self.tracking.spares.insert(at, Spare { id: entry.id, number, length: entry.length(), until_s });
    }

    /// Records that a member gets no copy of a group's message, if that is because of a possible resend.
    pub(crate) fn note_skipped_spare(&mut self, member: &Recipient, original: Id) {
        if self.needed_until_ms(member, original).is_some() {
            self.tracking.note_missing_spare(original, member.number);
        }
    }

    pub(super) fn recover_spares(&mut self, tx: &mut Transaction) {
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

    /// Deletes some of the spares that can no longer be needed, or all that keep their devices' queues in memory when that is short.
    /// Returns whether more may be due.
    pub(super) fn expire_spares(&mut self, registry: &Registry, tx: &mut Transaction) -> bool {
        let is_needless = |spare: &Spare| {
            let may_need = |to: &Recipient| to.may_arrive() || to.role() == Role::Arriving;
            self.has_expired(spare) || !registry.get(spare.number).is_some_and(may_need)
        };
        let is_short = self.is_over_budget();
        let spares =
            self.tracking.spares.all.iter().map(|(at, spare)| (*at, spare.number, is_needless(spare)));
        let due = Vec::from_iter(spares.filter(|(.., is_needless)| *is_needless || is_short).take(STEP_MAX));
        for &(at, number, is_needless) in &due {
            if !is_needless {
                self.tracking.note_missing_spare(at.record, number);
            }
            self.delete_spare(at, tx);
        }
        due.len() == STEP_MAX
    }

    pub(crate) fn purge_spares(&mut self, to: &Recipient, tx: &mut Transaction) {
        for at in self.spares_of(to) {
            self.delete_spare(at, tx);
        }
    }

    /// Iterates over a device's versions that have left its queue but may be resends, with their annotations. Its spares are first.
    pub(crate) fn ended_claimants(&self, to: &Recipient) -> impl Iterator<Item = (CopyRef, &str)> {
        let records = &self.tracking.records;
        let latest = records.replaceable.range(Slot::all_of(to.number)).map(|(_, at)| *at);
        let ended = latest.filter(|at| !self.is_pending(*at));
        let all = self.spares_of(to).into_iter().chain(ended);
        all.filter_map(|at| Some((at, &*records.get(at.record)?.claims()?.annotation)))
    }

    /// Removes a resend from a device's versions, and marks its spares as needed. Returns a report if one of those is missing.
    pub(crate) fn forget_resend(
        &mut self,
        to: &Recipient,
        at: CopyRef,
        tx: &mut Transaction,
    ) -> Option<SenderMistake> {
        if self.delete_spare(at, tx) {
            return None;
        }
        let records = &self.tracking.records;
        let resend = records.get(at.record)?;
        let mistake = SenderMistake::ReplacedByResend { device: to.name, msg_id: resend.msg_id };
        let mistake = resend.lacks_spare(to.number).then_some(mistake);
        let slot = Slot::new(to.number, resend);
        let any_key = self.is_newest_only(to, &resend.queue);
        let mut needed = self.spares_of(to);
        needed.retain(|spare| records.get(spare.record).is_some_and(|it| are_versions(resend, it, any_key)));

        self.tracking.records.forget_replaceable(slot, at);
        for spare in needed {
            self.tracking.records.update(spare, |copy| copy.state = CopyState::Moved);
        }
        mistake
    }

    /// Has a device's needed spares put again at the end of its arrival, unless they are still outranked, and deletes the others.
    pub(crate) fn settle_spares(&mut self, to: &Recipient, tx: &mut Transaction) {
        for at in self.spares_of(to).into_iter().rev() {
            let records = &self.tracking.records;
            let Some(record) = records.get(at.record) else { continue };
            // After an abandoned move, only the peer can tell whether a message that is forwarded to it is a resend.
            let is_undecided =
                |(other, record): (CopyRef, &Record)| self.is_pending(other) && record.claims().is_some();
            let is_needed = records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Moved)
                || to.is_held() && self.indexed_versions(to, record).any(is_undecided);
            let spare = self.tracking.spares.all[&at];
            if !is_needed || self.has_expired(&spare) || self.obsolete_outcome(to, at.record).is_some() {
                self.delete_spare(at, tx);
                continue;
            }

            let slot = Slot::new(to.number, record);
            self.tracking.records.update(at, |copy| copy.state = CopyState::Moved);
            self.tracking.records.set_replaceable(slot, at, true);
            self.tracking.spares.remove(at);
            self.renew_report(spare.id, PendingReport::Again, self.now.instant, tx);
        }
    }

    fn has_peers(&self) -> bool {
        !self.settings.peers.is_empty() && !self.tracking.is_sharded
    }

    fn has_expired(&self, spare: &Spare) -> bool {
        u64::from(spare.until_s) <= self.now.wall_ms / 1_000
    }

    fn is_pending(&self, at: CopyRef) -> bool {
        self.tracking.records.copy_at(at).is_some_and(|copy| copy.state.is_pending())
    }

    /// Returns until when the latest version that outranks a message for a device may turn out to be a resend.
    fn needed_until_ms(&self, to: &Recipient, id: Id) -> Option<u64> {
        let record = self.tracking.records.get(id).filter(|_| to.may_arrive())?;
        self.versions(to, record).rev().find_map(|(at, other)| {
            let until_ms = other.claims()?.until_ms;
            (until_ms > self.now.wall_ms && is_newer((at.record, other), (id, record))).then_some(until_ms)
        })
    }

    fn spares_of(&self, to: &Recipient) -> Vec<CopyRef> {
        let is_own =
            |at: &CopyRef| self.tracking.spares.all.get(at).is_some_and(|spare| spare.number == to.number);
        self.reports
            .ids_for(&to.name)
            .filter_map(|id| self.tracking.records.find(id))
            .filter(is_own)
            .collect()
    }

    fn delete_spare(&mut self, at: CopyRef, tx: &mut Transaction) -> bool {
        let Some(spare) = self.tracking.spares.remove(at) else { return false };
        if self.tracking.records.copy_at(at).is_some_and(|copy| copy.state == CopyState::Moved) {
            self.tracking.records.update(at, |copy| copy.state = CopyState::Replaced);
        }
        self.report_sent(spare.id, tx)
    }
}
