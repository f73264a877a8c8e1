//! The watches of the messages in an outbox, on a transmission queue or in a queue between hub and member.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::QName;
use mqe::area::Area;
use mqe_exits::{Claim, Trail};
use store::{Commit, Id, Op};

use super::{Ending, Watched, WatchedMessages, deletions, first_written};

impl WatchedMessages {
    /// Returns the trail of a put that is on a transmission queue.
    pub(in crate::core) fn in_transmission(&self, record: Id) -> Option<&Trail> {
        let message = self.messages.get(&record)?;
        message.risks.transmission_queue.is_some().then_some(&message.trail)
    }

    pub(in crate::core) fn transmission_queue(&self, record: Id) -> Option<QName> {
        QName::new(self.messages.get(&record)?.risks.transmission_queue.as_ref()?).ok()
    }

    /// Notes that these outbox entries are being sent, or with `is_sent` false, that their receiver has not stored them.
    /// `commit` must be durable before they are sent.
    pub(in crate::core) fn note_sent(
        &mut self,
        records: impl Iterator<Item = Id>,
        is_sent: bool,
        commit: &mut Commit,
    ) {
        for record in records {
            if let Some(message) = self.messages.get_mut(&record)
                && message.risks.in_transit.is_some()
                && message.is_unsent == is_sent
            {
                message.is_unsent = !is_sent;
                commit.changes.push(message.to_change(record));
            }
        }
    }

    pub(in crate::core) fn note_refused_resend(&mut self, first: Id, description: String) {
        if let Some(message) = self.messages.get_mut(&first) {
            message.refused_resend = Some(description);
            self.refusing.insert(first);
        }
    }

    /// Iterates over the messages in transit for which a resend was refused, and the descriptions of those refusals.
    pub(in crate::core) fn refused_resends(&self) -> impl Iterator<Item = (Id, &str)> {
        self.refusing
            .iter()
            .filter_map(|first| Some((*first, self.messages.get(first)?.refused_resend.as_deref()?)))
    }

    pub(in crate::core) fn may_have_arrived(&self, record: Id) -> bool {
        self.transit(record).is_some_and(|message| !message.is_unsent)
    }

    /// Returns the other messages that had a claim's key when they expired in transit, unless its retention has ended since.
    pub(in crate::core) fn overdue_with_key_of(
        &self,
        claim: &Claim,
        now_ms: u64,
    ) -> impl Iterator<Item = Id> {
        let key = claim.state_key();
        let with_key = self.in_transit.range((key.clone(), Id::from_u64(0))..=(key, Id::from_u64(u64::MAX)));
        let is_earlier = move |other: &Claim| {
            other.state_key() == claim.state_key()
                && other.identity() != claim.identity()
                && other.remaining_s(now_ms) > 0
        };
        with_key.map(|(_, record)| *record).filter(move |record| {
            self.is_overdue(*record, now_ms) && self.messages[record].trail.claims.iter().any(is_earlier)
        })
    }

    /// Notes that a record leaves its transmission queue without reaching its destination.
    pub(in crate::core) fn note_unsent(&mut self, record: Id) {
        if self.in_transmission(record).is_some() {
            self.lost.push(record);
        }
    }

    /// Does that for each record that these operations delete.
    pub(in crate::core) fn note_all_unsent(&mut self, ops: &[Op]) {
        for record in deletions(ops) {
            self.note_unsent(record);
        }
    }

    /// Notes that a remote queue manager or another gateway has stored these records.
    pub(in crate::core) fn note_confirmed(&mut self, records: impl Iterator<Item = Id>, knows_claims: bool) {
        let watched = records.filter(|record| self.messages.contains_key(record));
        self.confirmed.extend(watched.map(|record| (record, knows_claims)));
    }

    /// Does that for each record that these operations delete.
    pub(in crate::core) fn note_all_confirmed(&mut self, ops: &[Op]) {
        self.note_confirmed(deletions(ops), false);
    }

    /// Notes that a record in transit can no longer arrive, if it has expired.
    pub(in crate::core) fn note_if_sent_too_late(&mut self, record: Id, now_ms: u64) {
        if self.is_overdue(record, now_ms) {
            self.lost.push(record);
        }
    }

    /// Stops watching a message in transit, because its receiver has answered.
    pub(in crate::core) fn end_transit(&mut self, trail: &Trail, commit: &mut Commit) {
        for id in trail.claims.first().map(|claim| self.with_claim(claim)).unwrap_or_default() {
            if self.transit(id).is_some() {
                self.remove(id, commit);
            }
        }
    }

    /// Returns whether a message has expired in transit. Its receiver may have it all the same.
    pub(in crate::core) fn is_overdue(&self, record: Id, now_ms: u64) -> bool {
        self.transit(record).is_some_and(|message| message.risks.has_expired(now_ms))
    }

    /// Returns the messages to groups that no member has, unless one of those has it whose entries have expired in transit.
    /// `open_slots` returns the number of slots that are not known to have missed a message.
    pub(in crate::core) fn take_unconfirmed_for_groups(
        &mut self,
        open_slots: impl Fn(&Claim) -> usize,
    ) -> Vec<(Trail, Ending)> {
        let mut by_message = BTreeMap::<_, Vec<Id>>::new();
        for record in &self.overdue_for_groups {
            if let Some(claim) = self.messages[record].trail.claims.first() {
                by_message.entry(claim.private_key()).or_default().push(*record);
            }
        }

        let mut unconfirmed = Vec::new();
        for records in by_message.into_values() {
            let slots: usize =
                records.iter().filter_map(|record| self.messages[record].risks.group_slots).sum();
            let Watched { trail, risks, .. } = &self.messages[&records[0]];
            if open_slots(&trail.claims[0]) <= slots
                && let Some(msg_id) = risks.msg_id_in_transit()
                && let Some(expiry_ms) = risks.expiry_ms
            {
                unconfirmed.push((trail.clone(), Ending::UnconfirmedForGroup { msg_id, expiry_ms }));
                for record in &records {
                    self.overdue_for_groups.remove(record);
                }
            }
        }
        unconfirmed
    }

    /// Returns whether a receiver's answer awaits [`Self::take_ended`], and concerns a message whose keys may have been freed.
    pub(in crate::core) fn has_late_confirmation(&self, now_ms: u64) -> bool {
        self.confirmed.iter().any(|(record, _)| self.is_overdue(*record, now_ms))
    }

    /// Returns whether the first record that these operations write is watched.
    pub(in crate::core) fn has_first_written(&self, ops: &[Op]) -> bool {
        first_written(ops).is_some_and(|(record, _)| self.messages.contains_key(&record))
    }

    pub(in crate::core) fn has_any_in_transit(&self) -> bool {
        !self.in_transit.is_empty()
    }

    /// Returns the first claim of one of a trail's keys by a message that is still in transit.
    pub(in crate::core) fn claim_in_transit(&self, trail: &Trail) -> Option<&Claim> {
        trail.claims.iter().map(Claim::state_key).find_map(|key| {
            let mut later = self.in_transit.range((key.clone(), Id::from_u64(0))..);
            let (_, record) = later.next().filter(|(other, _)| *other == key)?;
            self.messages.get(record)?.trail.claims.iter().find(|claim| claim.state_key() == key)
        })
    }

    /// Returns the position of the first record that can still arrive, and has the key of an earlier one in the list.
    pub(in crate::core) fn first_resend(
        &self,
        mut records: impl Iterator<Item = Id>,
        now_ms: u64,
    ) -> Option<usize> {
        let mut keys = BTreeSet::new();
        records.position(|record| {
            let Some(Watched { trail, risks, .. }) = self.transit(record) else { return false };
            let mut is_resend = false;
            for claim in &trail.claims {
                is_resend |= !keys.insert((&claim.exit, &claim.key));
            }
            is_resend && !risks.has_expired(now_ms)
        })
    }

    /// Withdraws the message with a claim, if it is in transit or scheduled, and is not for a group. Returns whether it is.
    pub(in crate::core) fn withdraw(&mut self, claim: &Claim, area: &Area, commit: &mut Commit) -> bool {
        let is_scheduled = |record| area.kept_message(record).is_some_and(|kept| !kept.address.is_class());
        let is_in_transit = |record| self.transit(record).is_some_and(|it| it.risks.group_slots.is_none());
        let mut records = self.with_claim(claim);
        records.retain(|record| is_in_transit(*record) || is_scheduled(*record));
        for record in &records {
            self.mark_superseded(*record, true, commit);
        }
        !records.is_empty()
    }

    /// Returns the trail of a message that must be discarded instead of being sent.
    pub(in crate::core) fn withdrawn(&self, record: Id) -> Option<&Trail> {
        let message = self.messages.get(&record)?;
        message.risks.is_withdrawn.then_some(&message.trail)
    }

    pub(super) fn transit(&self, record: Id) -> Option<&Watched> {
        self.messages.get(&record).filter(|message| message.risks.in_transit.is_some())
    }
}
