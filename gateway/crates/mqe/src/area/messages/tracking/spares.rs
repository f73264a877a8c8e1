//! Keeps the versions that a possible resend has replaced, while their device may still arrive from a peer.
//!
//! Only the keys that come with the device show whether a message is a resend. If it is, the device needs such a *spare*. Until
//! then that counts as replaced, and waits outside every queue and limit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use store::Id;

use super::rank::is_newer;
use super::record::{CopyRef, CopyState, Record};
use super::replace::Slot;
use crate::DeviceMessage;
use crate::area::common::{PendingReport, SenderMistake};
use crate::area::messages::Messages;
use crate::area::messages::queue::Entry;
use crate::area::messages::transaction::Transaction;
use crate::area::registry::Recipient;

const SPARES_MAX: usize = 100_000;
/// The spares may have this fraction of the gateway-wide size limit.
const BYTES_DIVISOR: u64 = 10;

/// Returns the time until which a message has keys that a peer's message could have too, if it has any.
pub(super) type ClaimReader = fn(&DeviceMessage) -> Option<u64>;

/// The keys of a version, by which it can be found to be a resend even after it has ended.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Claims {
    until_ms: u64,
    /// The message's annotation, which lists them.
    annotation: Box<str>,
    /// Whether it stands in the place of a version that could not be kept.
    lacks_spare: bool,
}

#[derive(Debug, Clone, Copy)]
struct Spare {
    until_s: u32,
    length: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Spares {
    all: BTreeMap<Id, Spare>,
    bytes: u64,
}

impl Spares {
    fn insert(&mut self, id: Id, spare: Spare) {
        self.all.insert(id, spare);
        self.bytes += u64::from(spare.length);
    }

    fn remove(&mut self, id: Id) -> bool {
        self.all.remove(&id).inspect(|spare| self.bytes -= u64::from(spare.length)).is_some()
    }
}

impl Record {
    fn claims(&self) -> Option<&Claims> {
        self.extras.as_ref()?.claims.as_deref()
    }

    fn lacks_spare(&self) -> bool {
        self.claims().is_some_and(|claims| claims.lacks_spare)
    }
}

impl Messages {
    pub(crate) fn set_claim_reader(&mut self, reader: ClaimReader) {
        self.tracking.claim_reader = Some(reader);
    }

    /// Gives a new version's record the keys of its message.
    pub(super) fn note_claims(&self, record: &mut Record, message: &DeviceMessage) {
        let has_newest_only = self.tracking.rules.as_ref().is_some_and(|rules| !rules.newest_only.is_empty());
        if self.has_peers()
            && (record.key.is_some() || has_newest_only)
            && let Some(until_ms) = self.tracking.claim_reader.and_then(|read| read(message))
            && let Some(annotation) = message.annotation().and_then(|bytes| str::from_utf8(bytes).ok())
        {
            let claims = Claims { until_ms, annotation: annotation.into(), lacks_spare: false };
            record.extras.get_or_insert_default().claims = Some(Box::new(claims));
        }
    }

    /// Deletes a replaced message, unless it must be kept as a spare.
    pub(in crate::area::messages) fn discard_replaced(
        &mut self,
        owner: &Recipient,
        entry: &Entry,
        tx: &mut Transaction,
    ) {
        let record = self.has_peers().then(|| self.tracking.records.find(entry.id)).flatten();
        let Some((resend, until_ms)) = record.and_then(|at| self.possible_resend(owner, at.record)) else {
            return tx.delete(entry.id, entry.location);
        };
        let Spares { all, bytes } = &self.tracking.spares;
        let has_room = all.len() < SPARES_MAX
            && bytes + u64::from(entry.length()) <= self.settings.total_bytes_max / BYTES_DIVISOR;
        if !has_room
            || record.and_then(|at| self.tracking.records.get(at.record)).is_some_and(Record::lacks_spare)
        {
            self.note_missing_spare(resend);
        }
        if !has_room {
            return tx.delete(entry.id, entry.location);
        }

        let until_ms = if entry.expiry_ms == 0 { until_ms } else { until_ms.min(entry.expiry_ms) };
        let until_s = u32::try_from(until_ms / 1_000).unwrap_or(u32::MAX).max(1);
        self.reports.add_spare((entry.id, entry.location), owner.name, until_s, tx);
        self.tracking.spares.insert(entry.id, Spare { until_s, length: entry.length() });
    }

    /// Records that a member gets no copy of a group's message, if that is because of a possible resend.
    pub(crate) fn note_skipped_spare(&mut self, member: &Recipient, original: Id) {
        if let Some((resend, _)) = self.possible_resend(member, original) {
            self.note_missing_spare(resend);
        }
    }

    pub(crate) fn is_spare(&self, id: Id) -> bool {
        self.tracking.spares.all.contains_key(&id)
    }

    pub(super) fn recover_spares(&mut self) {
        for (id, until_s) in self.reports.take_recovered_spares() {
            let copy = self.tracking.records.find(id).and_then(|at| self.tracking.records.copy_at(at));
            if self.reports.keep(id) {
                self.tracking
                    .spares
                    .insert(id, Spare { until_s, length: copy.map_or(0, |copy| copy.length) });
            }
        }
    }

    pub(super) fn expire_spares(&mut self, tx: &mut Transaction) {
        let now_s = self.now.wall_ms / 1_000;
        let expired = self.tracking.spares.all.iter().filter(|(_, spare)| u64::from(spare.until_s) <= now_s);
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.delete_spare(id, tx);
        }
    }

    /// Iterates over a device's versions that have left its queue but may be resends, with their annotations.
    pub(crate) fn ended_claimants(&self, to: &Recipient) -> impl Iterator<Item = (CopyRef, &str)> {
        let records = &self.tracking.records;
        let latest = records.replaceable.range(Slot::all_of(to.number)).map(|(_, at)| *at);
        let ended = latest.filter(|at| records.copy_at(*at).is_some_and(|copy| !copy.state.is_pending()));
        let spares = self.spares_of(to).filter_map(|id| records.find(id));
        ended.chain(spares).filter_map(|at| Some((at, &*records.get(at.record)?.claims()?.annotation)))
    }

    /// Removes a resend from a device's versions. Returns a report if the device may lack the one that it has replaced.
    pub(crate) fn forget_resend(
        &mut self,
        to: &Recipient,
        at: CopyRef,
        tx: &mut Transaction,
    ) -> Option<SenderMistake> {
        let (id, _) = self.tracking.records.copy(at)?;
        if self.delete_spare(id, tx) {
            return None;
        }
        let record = self.tracking.records.get(at.record)?;
        let mistake = SenderMistake::ReplacedByResend { device: to.name, msg_id: record.msg_id };
        let mistake = record.lacks_spare().then_some(mistake);
        self.tracking.records.forget_replaceable(Slot::new(to.number, record), at);
        mistake
    }

    /// Has those spares of a device put again that nothing outranks after its arrival, and deletes the others. If the move was
    /// abandoned, none is outranked here, and the peer decides.
    pub(crate) fn settle_spares(&mut self, to: &Recipient, tx: &mut Transaction) {
        self.expire_spares(tx);
        for id in Vec::from_iter(self.spares_of(to)).into_iter().rev() {
            if let Some(at) = self.tracking.records.find(id) {
                let is_own = self.tracking.records.copy_at(at).is_some_and(|copy| copy.number == to.number);
                if !is_own || self.obsolete_outcome(to, at.record).is_some() {
                    self.delete_spare(id, tx);
                    continue;
                }
                // It then continues its record when it returns, and outranks the older spares. A dead letter would count as a failure.
                let records = &mut self.tracking.records;
                records.update(at, |copy| copy.state = CopyState::Moved);
                if let Some(slot) = records.get(at.record).map(|record| Slot::new(to.number, record)) {
                    records.set_replaceable(slot, at, true);
                }
            }
            self.tracking.spares.remove(id);
            self.renew_report(id, PendingReport::Again, self.now.instant, tx);
        }
    }

    fn has_peers(&self) -> bool {
        !self.settings.peers.is_empty() && !self.tracking.is_sharded
    }

    /// Returns the record of the latest version that outranks a message for a device and may be a resend, and until when it may.
    fn possible_resend(&self, to: &Recipient, id: Id) -> Option<(Id, u64)> {
        let record = self.tracking.records.get(id).filter(|_| to.may_arrive())?;
        self.versions(to, record).rev().find_map(|(at, other)| {
            let until_ms = other.claims()?.until_ms;
            let is_cause = until_ms > self.now.wall_ms && is_newer((at.record, other), (id, record));
            is_cause.then_some((at.record, until_ms))
        })
    }

    fn note_missing_spare(&mut self, resend: Id) {
        if self.tracking.records.get(resend).is_some_and(|record| !record.lacks_spare()) {
            self.tracking.records.change_extras(resend, |extras| {
                extras.claims.iter_mut().for_each(|it| it.lacks_spare = true)
            });
        }
    }

    fn spares_of(&self, to: &Recipient) -> impl Iterator<Item = Id> {
        self.reports.ids_for(&to.name).filter(|id| self.is_spare(*id))
    }

    fn delete_spare(&mut self, id: Id, tx: &mut Transaction) -> bool {
        self.tracking.spares.remove(id) && self.report_sent(id, tx)
    }
}
