//! Keeps the keys that a message has claimed in step with what becomes of it (exactly-once.md#claimed-keys).

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::slots::SLOTS;
use mqe_exits::{Claim, ClaimState, ClaimValue, KeyOwner, Stage, StateKey, StateReader, Trail};
use serde::{Deserialize, Serialize};
use store::{Batch, UnitId};

use super::{ExitState, Note, NoteTable, StateUse, Write};

const TERM_KEY: &[u8] = b"current";
/// The value of the private key of a group's resend, once the message that it repeats has taken the key back.
const SHARED: &[u8] = b"shared";
/// The unit of the upper 32 bits of a message's stored slot count. They count the slots of its retried copies, and the lower bits
/// count those of the message itself.
const RETRIED_SLOT: u64 = 1 << 32;

/// The outcome of a message that owns keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClaimChange {
    /// It was refused or lost before it reached its destination's queue.
    Undelivered,
    /// No device in this number of slots has got it. The key is free once that holds for all slots in all attempts.
    Missed { slots: usize },
    /// The same for the retry of a copy.
    RetryMissed { retry_id: u32, slots: usize },
    /// It is parked for an unknown device.
    Parked,
    /// That device exists now, or the message has stayed here after all.
    Unparked,
    /// It is about to be sent to a peer.
    Forwarded,
    /// Its member has freed the key without knowing the outcome, so the hub's copy applies to that member's puts too.
    LeftToHub,
}

/// The evidence that a message is a duplicate, although its exit has accepted it.
#[derive(Debug)]
pub(in crate::core) struct Duplicate {
    pub(super) key: StateKey,
    pub(super) stored: Bytes,
    pub(super) owner: KeyOwner,
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit {}: another message has its {}", self.key.exit, self.owner)
    }
}

impl Duplicate {
    pub(super) fn new(key: StateKey, stored: Bytes, value: &ClaimValue) -> Self {
        let owner = value.to_owner(String::from_utf8_lossy(&key.key).into_owned());
        Self { key, stored, owner }
    }

    /// Returns the explanation for the duplicate's dead letter.
    pub(in crate::core) fn explain_letter(&self) -> String {
        format!("{self}; this letter is a duplicate, so discard it")
    }

    /// Returns the claim of the message that has the key.
    pub(in crate::core) fn claim(&self) -> Option<Claim> {
        Claim::of_stored(&self.key.exit, &self.key.key, &self.stored)
    }

    /// Returns the claim of the earlier message, if a restart may delete that.
    pub(in crate::core) fn non_persistent_first(&self) -> Option<Claim> {
        non_persistent_put(&self.key, &self.stored)
    }
}

impl StateUse {
    /// Returns the claims of the non-persistent puts for whose keys the exits have discarded this message.
    pub(in crate::core) fn non_persistent_firsts(&self) -> Vec<Claim> {
        if self.access.discarded.is_none() {
            return Vec::new();
        }
        self.access.reads.iter().filter_map(|(key, read)| non_persistent_put(key, read.as_ref()?)).collect()
    }
}

impl ExitState {
    /// Returns why a message that has passed the exits earlier is a duplicate by now, if it is.
    pub(in crate::core) fn find_duplicate(
        &self,
        trail: &Trail,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> Option<Duplicate> {
        trail.claims.iter().find_map(|claim| {
            let (key, stored) = self.locate(claim, unit, now_ms);
            let stored = stored?;
            // A restored member gives its puts the ids of earlier ones, so only its number tells whether a key is theirs.
            let is_own = claim.checked_by.is_none() && claim.own_value(&stored).is_some();
            if is_own || self.shares_key(trail, claim, unit, now_ms) {
                return None;
            }
            let owner = claim.owner_in(&stored, trail.sender().map(str::as_bytes))?;
            Some(Duplicate { key, stored, owner })
        })
    }

    /// Counts a message as discarded by its exit, and returns the explanation.
    pub(in crate::core) fn discard(&self, duplicate: &Duplicate) -> String {
        self.shared.count_late_discard(&duplicate.key.exit);
        duplicate.to_string()
    }

    /// Begins a member's first term, now that its hub is known to have a copy of each further key.
    pub(in crate::core) fn begin_first_term(&mut self, now_ms: u64, batch: &mut Batch) {
        if !self.has_note(NoteTable::Term, TERM_KEY) {
            self.set_term(1, now_ms, batch);
        }
    }

    /// Frees the claimed keys of a member's term at once. They stay stored until they expire or are claimed again.
    pub(in crate::core) fn end_term(&mut self, now_ms: u64, batch: &mut Batch) {
        let term = self.shared.term();
        if term > 0 {
            self.set_term(term.checked_add(1).unwrap_or(1), now_ms, batch);
        }
    }

    /// Names the device in the keys that an accepted message from MQ has claimed in a unit, so that they can move with it.
    pub(in crate::core) fn set_recipient(&mut self, keys: &[StateKey], device: &str, unit: UnitId) {
        let Some(staged) = self.staged.get_mut(&unit) else { return };
        for key in keys {
            if let Some(write) = staged.get_mut(key)
                && ClaimValue::sender_in(&write.value).is_none()
                && let Some(value) = ClaimValue::decode(&write.value)
            {
                write.value = value.for_device(device).encode();
            }
        }
    }

    pub(in crate::core) fn keys_of(&self, trail: &Trail, unit: UnitId, now_ms: u64) -> Vec<StateKey> {
        trail.claims.iter().map(|claim| self.locate(claim, Some(unit), now_ms).0).collect()
    }

    fn set_term(&mut self, term: u8, now_ms: u64, batch: &mut Batch) {
        // Version 0.1.14 would show the note as the state of an unknown exit, so it waits for the first key.
        if self.has_note(NoteTable::Term, TERM_KEY) || !self.shared.usage().is_empty() {
            let note = Note { table: NoteTable::Term, key: TERM_KEY, value: &[term], ttl_s: u64::MAX };
            self.commit_note(&note, now_ms, batch);
        }
        self.shared.term.store(term, Ordering::Relaxed);
    }

    pub(super) fn recover_term(&self) {
        let stored = self.note(NoteTable::Term, TERM_KEY).and_then(|note| note.first().copied());
        self.shared.term.store(stored.unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns whether another message has one of a message's keys, even if only for now.
    pub(in crate::core) fn has_lost_key(&self, trail: &Trail, now_ms: u64) -> bool {
        !self.other_owners(trail, now_ms).is_empty()
    }

    /// Returns the other messages that have a message's keys.
    pub(in crate::core) fn other_owners(&self, trail: &Trail, now_ms: u64) -> Vec<Duplicate> {
        let other_owner = |claim: &Claim| {
            let (key, stored) = self.locate(claim, None, now_ms);
            let stored = stored.filter(|stored| claim.own_value(stored).is_none())?;
            let owner = KeyOwner::of_stored(&claim.key, &stored);
            Some(Duplicate { key, stored, owner })
        };
        trail.claims.iter().filter_map(other_owner).collect()
    }

    /// Gives a message that has passed the exits earlier its keys, unless it has them here.
    pub(in crate::core) fn reclaim(&mut self, trail: &Trail, msg_id: MsgId, unit: UnitId, now_ms: u64) {
        for claim in &trail.claims {
            if self.shares_key(trail, claim, Some(unit), now_ms) {
                continue;
            }
            let own = self.own_value(claim, unit, now_ms);
            if trail.is_retried_copy {
                let added = self.begin_attempt(trail, claim, unit, now_ms);
                self.change_open_slots(claim, |open| added + own.as_ref().map_or(0, |_| open), unit, now_ms);
            }
            if own.is_none_or(|own| own.state != ClaimState::Held) {
                self.stage_claim(claim, Some(claim.value(msg_id, trail.sender())), unit, now_ms);
            }
        }
    }

    /// Lets the refused copies of a group's resend be retried after it has lost its key. They are for devices that missed the first.
    pub(in crate::core) fn share_key_with(&mut self, resend: &Duplicate, unit: UnitId) {
        if let Some(claim) = resend.claim() {
            let write =
                Write { value: Bytes::from_static(SHARED), expires_s: self.expiry_of(&resend.key, unit) };
            self.stage_write(claim.private_key(), write, unit);
        }
    }

    fn shares_key(&self, trail: &Trail, claim: &Claim, unit: Option<UnitId>, now_ms: u64) -> bool {
        (trail.is_retried_copy || trail.stage == Stage::Copy)
            && self.latest(&claim.private_key(), unit, now_ms).is_some_and(|value| value == SHARED)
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
        let is_left_to_hub = change == ClaimChange::LeftToHub && value.checked_by.take().is_some();
        let state = match change {
            ClaimChange::Missed { slots } if !self.add_missed(claim, slots, unit, now_ms) => return,
            ClaimChange::RetryMissed { retry_id, slots }
                if !self.add_missed_by_retry(claim, retry_id, slots, unit, now_ms) =>
            {
                return;
            }
            ClaimChange::Undelivered | ClaimChange::Missed { .. } | ClaimChange::RetryMissed { .. } => {
                return self.stage_claim(claim, None, unit, now_ms);
            }
            ClaimChange::Parked => ClaimState::Parked,
            ClaimChange::Unparked => ClaimState::Held,
            ClaimChange::Forwarded => ClaimState::Forwarded,
            ClaimChange::LeftToHub => value.state,
        };
        if std::mem::replace(&mut value.state, state) != state || is_left_to_hub {
            // The retention runs from the claim, because the key may be used again after it.
            let (key, _) = self.locate(claim, Some(unit), now_ms);
            let expires_s = self.expiry_of(&key, unit);
            let write = Write { value: value.encode(), expires_s };
            // The key must not be committed ahead of its message, whose batch can still be backed out.
            match self.held.values_mut().find_map(|held| held.writes.get_mut(&key)) {
                Some(held) => *held = write,
                None => self.stage_write(key, write, unit),
            }
        }
    }

    /// Counts a further attempt to reach the devices, such as a wave, for the keys that the message has.
    pub(in crate::core) fn add_attempt(&mut self, trail: &Trail, unit: UnitId, now_ms: u64) {
        for claim in &trail.claims {
            if self.own_value(claim, unit, now_ms).is_some() {
                let added = self.begin_attempt(trail, claim, unit, now_ms);
                self.change_open_slots(claim, |open| open + added, unit, now_ms);
            }
        }
    }

    /// Returns the amount that an attempt adds to a message's slot count. For a retry, it also stores a separate count.
    fn begin_attempt(&mut self, trail: &Trail, claim: &Claim, unit: UnitId, now_ms: u64) -> u64 {
        if !trail.is_retried_copy {
            return SLOTS as u64;
        }
        self.change_slots_of_retry(claim, trail.retry_id, |open| open + SLOTS as u64, unit, now_ms);
        SLOTS as u64 * RETRIED_SLOT
    }

    /// Counts slots whose devices have all missed an attempt. Returns whether no attempt has reached a device, or still can.
    fn add_missed(&mut self, claim: &Claim, slots: usize, unit: UnitId, now_ms: u64) -> bool {
        let subtract = |open: u64| open - (open % RETRIED_SLOT).min(slots as u64);
        self.change_open_slots(claim, subtract, unit, now_ms) == 0
    }

    /// Does that for a retry. It subtracts only what it has added, because both a hub and its member can report its end.
    fn add_missed_by_retry(
        &mut self,
        claim: &Claim,
        retry_id: u32,
        slots: usize,
        unit: UnitId,
        now_ms: u64,
    ) -> bool {
        let earlier = self.change_slots_of_retry(
            claim,
            retry_id,
            |open| open.saturating_sub(slots as u64),
            unit,
            now_ms,
        );
        let subtract = |open: u64| open - (open / RETRIED_SLOT).min(earlier).min(slots as u64) * RETRIED_SLOT;
        self.change_open_slots(claim, subtract, unit, now_ms) == 0
    }

    /// Changes the number of open slots of one retry, and returns the earlier one.
    fn change_slots_of_retry(
        &mut self,
        claim: &Claim,
        retry_id: u32,
        change: impl FnOnce(u64) -> u64,
        unit: UnitId,
        now_ms: u64,
    ) -> u64 {
        let StateKey { exit, key, .. } = claim.private_key();
        let key = StateKey::new(exit, [&key, format!("{retry_id:08x}").as_bytes()].concat().into());
        let earlier = self.stored_count(&key, Some(unit), now_ms).unwrap_or(0);
        let open = change(earlier);
        if open != earlier {
            self.stage_value(key, (open != 0).then(|| open.to_string().into()), claim.ttl_s, unit, now_ms);
        }
        earlier
    }

    /// Changes the number of slots, summed over a message's attempts, that are not known to have missed it.
    fn change_open_slots(
        &mut self,
        claim: &Claim,
        change: impl FnOnce(u64) -> u64,
        unit: UnitId,
        now_ms: u64,
    ) -> u64 {
        let key = claim.private_key();
        let earlier = self.stored_count(&key, Some(unit), now_ms);
        let open = change(earlier.unwrap_or(SLOTS as u64));
        let count = (open != 0 && open != SLOTS as u64).then(|| open.to_string().into());
        if earlier.is_some() || count.is_some() {
            self.stage_value(key, count, claim.ttl_s, unit, now_ms);
        }
        open
    }

    pub(in crate::core) fn open_slots(&self, claim: &Claim, now_ms: u64) -> usize {
        let open = self.stored_count(&claim.private_key(), None, now_ms);
        open.map_or(SLOTS, |open| (open / RETRIED_SLOT + open % RETRIED_SLOT) as usize)
    }

    fn stored_count(&self, key: &StateKey, unit: Option<UnitId>, now_ms: u64) -> Option<u64> {
        str::from_utf8(&self.latest(key, unit, now_ms)?).ok()?.parse().ok()
    }

    pub(in crate::core) fn own_value(&self, claim: &Claim, unit: UnitId, now_ms: u64) -> Option<ClaimValue> {
        claim.own_value(&self.locate(claim, Some(unit), now_ms).1?)
    }

    pub(super) fn locate(
        &self,
        claim: &Claim,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> (StateKey, Option<Bytes>) {
        let Ok((key, stored)) = claim.locate(|key| Ok::<_, Infallible>(self.latest(&key, unit, now_ms)));
        (claim.state_key_for(&key), stored)
    }

    /// Returns a key's value as the next message of a unit would find it, if all undecided writes were committed.
    fn latest(&self, key: &StateKey, unit: Option<UnitId>, now_ms: u64) -> Option<Bytes> {
        match self.undecided(key, unit) {
            Some(write) => write.entry(key).is_live(now_ms).then(|| write.value.clone()),
            None => self.shared.get_at(key, now_ms),
        }
    }

    /// Returns when that value expires.
    fn expiry_of(&self, key: &StateKey, unit: UnitId) -> u32 {
        self.undecided(key, Some(unit)).map_or_else(|| self.shared.expiry_of(key), |write| write.expires_s)
    }

    pub(super) fn undecided(&self, key: &StateKey, unit: Option<UnitId>) -> Option<&Write> {
        let staged = unit.and_then(|unit| self.staged.get(&unit));
        let mut undecided = staged.into_iter().chain(self.held.values().map(|held| &held.writes));
        undecided.find_map(|writes| writes.get(key))
    }

    fn stage_claim(&mut self, claim: &Claim, value: Option<ClaimValue>, unit: UnitId, now_ms: u64) {
        let (key, _) = self.locate(claim, Some(unit), now_ms);
        // The hub alone decides on such a put of a member, so the key must not outlast its retention.
        let is_left_to_hub = claim.checked_by.is_some() && !claim.is_persistent();
        let ttl_s = if is_left_to_hub { claim.remaining_s(now_ms) } else { claim.ttl_s };
        self.stage_value(key, value.map(|value| value.encode()), ttl_s, unit, now_ms);
    }

    pub(super) fn stage_value(
        &mut self,
        key: StateKey,
        value: Option<Bytes>,
        ttl_s: u64,
        unit: UnitId,
        now_ms: u64,
    ) {
        self.stage_write(key, Write::lasting(value, ttl_s, now_ms), unit);
    }

    fn stage_write(&mut self, key: StateKey, write: Write, unit: UnitId) {
        // A put that waits for its outbox would otherwise undo the change when it is answered.
        for held in self.held.values_mut().filter_map(|held| held.writes.get_mut(&key)) {
            held.clone_from(&write);
        }
        self.staged.entry(unit).or_default().insert(key, write);
    }
}

fn non_persistent_put(key: &StateKey, stored: &[u8]) -> Option<Claim> {
    ClaimValue::sender_in(stored)?;
    Claim::of_stored(&key.exit, &key.key, stored).filter(|claim| !claim.is_persistent())
}
