//! Keeps the keys that a message has claimed in step with what becomes of it (exactly-once.md#claimed-keys).

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::slots::SLOTS;
use mqe_exits::{Claim, ClaimState, ClaimValue, KeyOwner, StateKey, StateReader, Trail};
use serde::{Deserialize, Serialize};
use store::{Batch, UnitId};

use super::{ExitState, Note, NoteTable, Write};

const TERM_KEY: &[u8] = b"current";

/// The outcome of a message that owns keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClaimChange {
    /// It was refused or lost before it reached its destination's queue.
    Undelivered,
    /// No device in this number of slots has got it. The key is free once that holds for all slots in all attempts.
    Missed { slots: usize },
    /// It is parked for an unknown device.
    Parked,
    /// That device exists now.
    Unparked,
}

impl ExitState {
    /// Returns why a message that has passed the exits earlier is a duplicate by now, if it is.
    pub(in crate::core) fn find_duplicate(
        &self,
        trail: &Trail,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> Option<String> {
        self.find_taken(trail, unit, now_ms).map(|(claim, owner)| explain(claim, &owner))
    }

    /// Like [`Self::find_duplicate`], and counts the message as discarded by its exit.
    pub(in crate::core) fn discard_duplicate(
        &self,
        trail: &Trail,
        unit: UnitId,
        now_ms: u64,
    ) -> Option<String> {
        let (claim, owner) = self.find_taken(trail, Some(unit), now_ms)?;
        self.shared.count_late_discard(&claim.exit);
        Some(explain(claim, &owner))
    }

    /// Frees all claimed keys at once. They stay stored until they expire or are claimed again.
    pub(in crate::core) fn begin_term(&mut self, now_ms: u64, batch: &mut Batch) {
        if self.shared.usage().is_empty() {
            return;
        }
        let term = self.shared.term().wrapping_add(1);
        let note = Note { table: NoteTable::Term, key: TERM_KEY, value: &[term], ttl_s: u64::MAX };
        self.commit_note(&note, now_ms, batch);
        self.shared.term.store(term, Ordering::Relaxed);
    }

    pub(super) fn recover_term(&self) {
        let stored = self.note(NoteTable::Term, TERM_KEY).and_then(|note| note.first().copied());
        self.shared.term.store(stored.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns whether another message has one of a message's keys, even if only for now.
    pub(in crate::core) fn has_lost_key(&self, trail: &Trail, now_ms: u64) -> bool {
        trail.claims.iter().any(|claim| {
            let (_, stored) = self.locate(claim, None, now_ms);
            stored.is_some_and(|stored| claim.own_value(&stored).is_none())
        })
    }

    /// Gives a message that has passed the exits earlier its keys, unless it has them here.
    pub(in crate::core) fn reclaim(&mut self, trail: &Trail, msg_id: MsgId, unit: UnitId, now_ms: u64) {
        for claim in &trail.claims {
            if self.own_value(claim, unit, now_ms).is_none_or(|own| own.state != ClaimState::Held) {
                self.stage_claim(claim, Some(claim.value(msg_id, trail.sender())), unit, now_ms);
            }
        }
    }

    /// Applies a change to a key, unless another message has taken it.
    pub(in crate::core) fn change_claim(
        &mut self,
        claim: &Claim,
        change: ClaimChange,
        unit: UnitId,
        now_ms: u64,
    ) {
        let Some(mut value) = self.own_value(claim, unit, now_ms) else { return };
        let state = match change {
            ClaimChange::Missed { slots } if !self.add_missed(claim, slots, unit, now_ms) => return,
            ClaimChange::Undelivered | ClaimChange::Missed { .. } => {
                return self.stage_claim(claim, None, unit, now_ms);
            }
            ClaimChange::Parked => ClaimState::Parked,
            ClaimChange::Unparked => ClaimState::Held,
        };
        if std::mem::replace(&mut value.state, state) != state {
            self.stage_claim(claim, Some(value), unit, now_ms);
        }
    }

    /// Counts a further attempt to reach the devices, such as a wave, if the message has its key.
    pub(in crate::core) fn add_attempt(&mut self, claim: &Claim, unit: UnitId, now_ms: u64) {
        if self.own_value(claim, unit, now_ms).is_some() {
            self.change_open_slots(claim, |open| open + SLOTS, unit, now_ms);
        }
    }

    /// Counts slots whose devices have all missed an attempt. Returns whether no attempt has reached a device, or still can.
    fn add_missed(&mut self, claim: &Claim, slots: usize, unit: UnitId, now_ms: u64) -> bool {
        self.change_open_slots(claim, |open| open.saturating_sub(slots), unit, now_ms) == 0
    }

    /// Changes the number of slots, summed over a message's attempts, that are not known to have missed it.
    fn change_open_slots(
        &mut self,
        claim: &Claim,
        change: impl FnOnce(usize) -> usize,
        unit: UnitId,
        now_ms: u64,
    ) -> usize {
        let key = claim.private_key();
        let stored = self.latest(&key, Some(unit), now_ms);
        let earlier = stored.and_then(|count| str::from_utf8(&count).ok()?.parse().ok());
        let open = change(earlier.unwrap_or(SLOTS));
        let count = (open != 0 && open != SLOTS).then(|| open.to_string().into());
        if earlier.is_some() || count.is_some() {
            self.stage_value(key, count, claim.ttl_s, unit, now_ms);
        }
        open
    }

    fn find_taken<'a>(
        &self,
        trail: &'a Trail,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> Option<(&'a Claim, KeyOwner)> {
        trail.claims.iter().find_map(|claim| {
            let stored = self.locate(claim, unit, now_ms).1?;
            // A restored member gives its puts the ids of earlier ones, so only its number tells whether a key is theirs.
            if claim.checked_by.is_none() && claim.own_value(&stored).is_some() {
                return None;
            }
            Some((claim, claim.owner_in(&stored)?))
        })
    }

    fn own_value(&self, claim: &Claim, unit: UnitId, now_ms: u64) -> Option<ClaimValue> {
        claim.own_value(&self.locate(claim, Some(unit), now_ms).1?)
    }

    fn locate(&self, claim: &Claim, unit: Option<UnitId>, now_ms: u64) -> (StateKey, Option<Bytes>) {
        let Ok((key, stored)) = claim.locate(|key| Ok::<_, Infallible>(self.latest(&key, unit, now_ms)));
        (claim.state_key_for(&key), stored)
    }

    /// Returns a key's value as the next message of a unit would find it, if all undecided writes were committed.
    fn latest(&self, key: &StateKey, unit: Option<UnitId>, now_ms: u64) -> Option<Bytes> {
        let staged = unit.and_then(|unit| self.staged.get(&unit));
        let mut undecided = staged.into_iter().chain(self.held.values().map(|held| &held.writes));
        match undecided.find_map(|writes| writes.get(key)) {
            Some(write) => write.entry(key).is_live(now_ms).then(|| write.value.clone()),
            None => self.shared.get_at(key, now_ms),
        }
    }

    fn stage_claim(&mut self, claim: &Claim, value: Option<ClaimValue>, unit: UnitId, now_ms: u64) {
        let (key, _) = self.locate(claim, Some(unit), now_ms);
        self.stage_value(key, value.map(|value| value.encode()), claim.ttl_s, unit, now_ms);
    }

    fn stage_value(&mut self, key: StateKey, value: Option<Bytes>, ttl_s: u64, unit: UnitId, now_ms: u64) {
        let write = Write::lasting(value, ttl_s, now_ms);
        // A put that waits for its outbox would otherwise undo the change when it is answered.
        for held in self.held.values_mut().filter_map(|held| held.writes.get_mut(&key)) {
            held.clone_from(&write);
        }
        self.staged.entry(unit).or_default().insert(key, write);
    }
}

fn explain(claim: &Claim, owner: &KeyOwner) -> String {
    format!("exit {}: another message has its {owner}", claim.exit)
}
