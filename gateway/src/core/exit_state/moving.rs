//! Copies a device's notes, and the keys of its puts and orders, to the gateway that it moves to, and applies them there.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::Area;
use mqe_exits::{Claim, ClaimState, ClaimValue, StateKey, Trail};
use store::{Batch, Commit, UnitId};

use super::entry::Entry;
use super::member_keys::{is_for_group, key_for_its_recipient};
use super::{
    ANY_GROUP, DeviceKey, Duplicate, ExitState, KeyRange, NoteTable, SharedState, StateUse, WatchedMessages,
    Write, Writes, decode_writes, encode_writes,
};
use crate::clock;

/// The number of keys that one step of the search reads, while exits wait for the state.
const STEP_KEYS: usize = 10_000;
/// Starts the keys that count for one device alone.
const RECIPIENT_KEY_PREFIX: &[u8] = b"#";

#[derive(Debug, Default)]
pub(crate) struct MovingKeys(pub(super) Writes);

impl MovingKeys {
    /// Searches all keys, so do not call it on a runtime thread. Returns parts of bounded size. A member needs only the notes, and
    /// the keys that count for one device alone, because its hub has the others.
    pub(crate) fn find(devices: &BTreeSet<String>, is_for_peer: bool, state: &SharedState) -> Vec<Self> {
        let recipients = devices.iter().map(String::as_str).chain([ANY_GROUP]);
        let digests = BTreeSet::from_iter(recipients.map(ClaimValue::digest_of));
        let is_note =
            |entry: &Entry<'_>| DeviceKey::parse(entry.key).is_some_and(|key| devices.contains(key.device));
        let is_claim = |entry: &Entry<'_>| {
            ClaimValue::sender_in(entry.value).is_some_and(|sender| devices.contains(sender))
                || ClaimValue::recipient_in(entry.value).is_some_and(|digest| digests.contains(&digest))
        };

        let mut parts = Vec::<Self>::new();
        let exits = Vec::from_iter(state.tables().keys().cloned());
        for exit in exits {
            let is_moving: &dyn Fn(&Entry<'_>) -> bool = if has_device_notes(&exit) {
                &is_note
            } else if *exit == *NoteTable::EndMarks.name() {
                &|entry| entry.value == [1]
            } else if *exit == *NoteTable::ScheduledParts.name() {
                // A group's message does not follow a device to a peer.
                if is_for_peer { &is_note } else { &|_| true }
            } else if NoteTable::is_name(&exit) {
                continue;
            } else {
                &is_claim
            };
            let needs_all = is_for_peer || NoteTable::is_name(&exit);
            let prefix = if needs_all { &[] } else { RECIPIENT_KEY_PREFIX };
            let mut start = Some(prefix.to_vec());
            while let Some(from) = start {
                let mut part = parts.pop_if(|last| last.0.len() < STEP_KEYS).unwrap_or_default();
                start = part.add_step(
                    &exit,
                    KeyRange { start: from, prefix: prefix.to_vec(), is_exact: false },
                    is_moving,
                    state,
                );
                parts.push(part);
            }
        }
        parts.retain(|part| !part.0.is_empty());
        parts
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn has_order_for(&self, device: &str) -> bool {
        let digest = Some(ClaimValue::digest_of(device));
        self.0.values().any(|write| ClaimValue::recipient_in(&write.value) == digest)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_writes(&self.0)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        decode_writes(bytes).map(Self)
    }

    fn add(&mut self, exit: Arc<str>, entry: &Entry<'_>) {
        let key = StateKey::new(exit, Bytes::copy_from_slice(entry.key));
        self.0.insert(key, Write { value: Bytes::copy_from_slice(entry.value), expires_s: entry.expires_s });
    }

    /// Adds the devices' keys among the next ones, and returns the start of the rest.
    fn add_step(
        &mut self,
        exit: &Arc<str>,
        range: KeyRange,
        is_moving: &dyn Fn(&Entry<'_>) -> bool,
        state: &SharedState,
    ) -> Option<Vec<u8>> {
        let mut next = Vec::new();
        let visited =
            state.tables().get(exit)?.pages().list(&range, STEP_KEYS, clock::now().wall_ms, |entry| {
                entry.key.clone_into(&mut next);
                if is_moving(&entry) {
                    self.add(Arc::clone(exit), &entry);
                }
            });
        next.push(0);
        (visited.len() == STEP_KEYS).then_some(next)
    }
}

impl SharedState {
    /// Returns whether any exit has state.
    pub(crate) fn has_keys(&self) -> bool {
        self.tables().iter().any(|(name, table)| !NoteTable::is_name(name) && !table.is_empty())
    }
}

impl StateUse {
    /// Notes the message's claims of keys that a peer's orders for the same device have. Its exit could not tell, unless the
    /// address had named the device by then. Such a message is outdated, and the exit discards it in the next attempt.
    pub(crate) fn find_peers_orders(&self, device: &str, state: &SharedState) {
        let now_ms = clock::now().wall_ms;
        for (key, write) in &self.access.writes {
            let Some(claim) = write.as_ref().and_then(|it| Claim::of_stored(&key.exit, &key.key, &it.value))
            else {
                continue;
            };
            let taken = self.access.reads.get(key).and_then(Option::as_ref).and_then(|stored| {
                let value = ClaimValue::decode(stored).filter(|it| it.is_from_peer() && it.is_for(device))?;
                Some(Duplicate::new(key.clone(), stored.clone(), &value))
            });
            if let Some(duplicate) = taken.or_else(|| state.find_set_aside(&claim, device, None, now_ms)) {
                state.add_repeat(&claim, duplicate);
                self.mark_outdated();
            }
        }
    }
}

impl ExitState {
    /// Returns the selected notes about a device.
    pub(in crate::core) fn notes_about(
        &self,
        table: NoteTable,
        device: &DeviceName,
        mut is_selected: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> MovingKeys {
        let prefix = DeviceKey { device: device.as_str(), rest: &[] }.to_bytes();
        let range = KeyRange { prefix, ..KeyRange::default() };
        let mut notes = MovingKeys::default();
        if let Some(stored) = self.shared.tables().get(table.name()) {
            stored.pages().list(&range, usize::MAX, clock::now().wall_ms, |entry| {
                if is_selected(entry.key, entry.value) {
                    notes.add(table.name().into(), &entry);
                }
            });
        }
        notes
    }

    /// Leaves out the keys that have been freed since the search, or still may be. The other gateway would not learn of that.
    pub(in crate::core) fn keep_final(&self, keys: &mut MovingKeys, watched: &WatchedMessages, now_ms: u64) {
        keys.0.retain(|key, write| match self.shared.get_at(key, now_ms) {
            Some(current) if has_device_notes(&key.exit) => {
                write.value = current;
                true
            }
            current => current.as_ref() == Some(&write.value) && !is_forwarded(&write.value),
        });
        for claim in watched.claims_at_risk() {
            // The key of a group's message is final for a member that has a copy.
            let key = claim.state_key();
            if keys.0.get(&key).is_some_and(|write| !is_for_group(&write.value)) {
                keys.0.remove(&key);
            }
        }
    }

    /// Removes and returns the keys that a resend has claimed in a transaction whose outcome is still open. It could not be
    /// withdrawn yet, and would replace the key.
    pub(in crate::core) fn take_undecided(&self, keys: &mut MovingKeys) -> MovingKeys {
        let is_resent = |key: &StateKey, write: &mut Write| {
            let own = self.undecided(key, None).and_then(|own| ClaimValue::decode(&own.value));
            own.is_some_and(|own| ClaimValue::decode(&write.value).is_some_and(|it| it.is_repeated_by(&own)))
        };
        MovingKeys(keys.0.extract_if(.., is_resent).collect())
    }

    /// Returns whether such a transaction has a resend of an order that has come with this device.
    pub(in crate::core) fn has_undecided_resend(&self, device: &str, now_ms: u64) -> bool {
        let writes = self.held.values().flat_map(|held| &held.writes);
        let mut claims = writes.filter_map(|(key, write)| {
            let is_for_device = ClaimValue::recipient_in(&write.value) == Some(ClaimValue::digest_of(device));
            Claim::of_stored(&key.exit, &key.key, &write.value).filter(|_| is_for_device)
        });
        claims.any(|claim| self.shared.find_set_aside(&claim, device, None, now_ms).is_some())
    }

    /// Stores another gateway's notes, and its keys. Those that are in use here count for their devices alone. An order here that repeats one
    /// of its orders becomes a dead letter if it is watched.
    pub(in crate::core) fn import(
        &mut self,
        keys: MovingKeys,
        watched: &WatchedMessages,
        now_ms: u64,
        batch: &mut Batch,
    ) {
        let mut writes = Writes::new();
        for (mut key, write) in keys.0 {
            if NoteTable::is_name(&key.exit) {
                writes.insert(key, write);
                continue;
            }
            let Some(mut value) = ClaimValue::decode(&write.value) else { continue };
            if let Some(stored) = self.shared.get_at(&key, now_ms) {
                match ClaimValue::decode(&stored).filter(|own| value.is_repeated_by(own)) {
                    Some(_) => {
                        let claim = Claim::of_stored(&key.exit, &key.key, &stored);
                        self.taken_claims.extend(claim.filter(|claim| !watched.with_claim(claim).is_empty()));
                    }
                    None if is_forwarded(&stored) => {}
                    None if ClaimValue::decode(&stored).is_some_and(|own| own.is_same_claim(&value)) => {
                        continue;
                    }
                    None => {
                        let Some(own_key) = key_for_its_recipient(&key, &write.value) else { continue };
                        key = own_key;
                    }
                }
            }
            if value.checked_by != Some(ClaimValue::HUB) {
                value.checked_by = Some(ClaimValue::PEER);
            }
            writes.insert(key, Write { value: value.encode(), ..write });
        }

        let mut commit = Commit::default();
        self.apply(&writes, &mut commit, now_ms);
        batch.commit(commit);
    }

    /// Finds an order for the same device that has taken a key of a peer's message here.
    pub(in crate::core) fn find_earlier_order(
        &self,
        trail: &Trail,
        device: &DeviceName,
        area: &Area,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> Option<Duplicate> {
        let is_for_device = |value: &ClaimValue| {
            let has_copy = |msg_id| !self.certain_recipients(msg_id, area, |name| name == device).is_empty();
            value.is_for(device.as_str()) || value.is_for(ANY_GROUP) && value.msg_id().is_some_and(has_copy)
        };
        trail.claims.iter().find_map(|claim| {
            let (key, stored) = self.locate(claim, unit, now_ms);
            let stored = stored.filter(|stored| claim.own_value(stored).is_none() && !is_forwarded(stored));
            let taken = stored.and_then(|stored| {
                let value = ClaimValue::decode(&stored).filter(is_for_device)?;
                Some(Duplicate::new(key, stored, &value))
            });
            taken.or_else(|| self.shared.find_set_aside(claim, device.as_str(), None, now_ms))
        })
    }

    /// Returns whether a copy that a peer forwards repeats an order here. If its key has come ahead of it, that order was withdrawn.
    pub(in crate::core) fn is_repeated_copy(
        &self,
        trail: &Trail,
        device: &DeviceName,
        area: &Area,
        now_ms: u64,
    ) -> bool {
        let has_moved = |claim: &Claim| {
            let key = claim.key_for_recipient(ClaimValue::digest_of(device.as_str()));
            self.shared.get_at(&key, now_ms).is_some_and(|stored| claim.own_value(&stored).is_some())
        };
        trail.sender().is_none()
            && self.find_earlier_order(trail, device, area, None, now_ms).is_some()
            && !trail.claims.iter().any(has_moved)
    }

    /// Finds a peer's message for the same device that a queued message repeats. The keys from here are no evidence, or two messages
    /// could each be withdrawn for the other.
    pub(in crate::core) fn find_first_at_peer(
        &self,
        trail: &Trail,
        device: &DeviceName,
        now_ms: u64,
    ) -> Option<Duplicate> {
        trail.claims.iter().filter(|claim| claim.remaining_s(now_ms) > 0).find_map(|claim| {
            let (key, stored) = self.locate(claim, None, now_ms);
            let stored = stored?;
            let value = ClaimValue::decode(&stored)?;
            match claim.own_value(&stored) {
                Some(_) if value.is_from_peer() => None,
                None if value.is_from_peer() && value.is_for(device.as_str()) => {
                    Some(Duplicate::new(key, stored, &value))
                }
                _ => self.shared.find_set_aside(claim, device.as_str(), None, now_ms),
            }
        })
    }

    /// Gives a peer's message its keys, for their remaining time. One that is in use here counts for its device alone, and has that
    /// form in `trail` afterwards. It takes the key of an order which is on its way to a peer, so that order becomes a dead
    /// letter if it repeats this one and stays here after all.
    pub(in crate::core) fn claim_for_arrival(
        &mut self,
        trail: &mut Trail,
        msg_id: MsgId,
        device: &str,
        unit: UnitId,
        now_ms: u64,
    ) {
        for claim in &mut trail.claims {
            let (mut key, stored) = self.locate(claim, Some(unit), now_ms);
            let mut value = claim.value(msg_id, None).for_device(device);
            value.checked_by = Some(ClaimValue::PEER);
            match stored {
                None => {}
                Some(stored) if is_forwarded(&stored) => {
                    let is_repeat = ClaimValue::decode(&stored).is_some_and(|own| value.is_repeated_by(&own));
                    self.taken_claims
                        .extend(Claim::of_stored(&key.exit, &key.key, &stored).filter(|_| is_repeat));
                }
                Some(stored) if claim.own_value(&stored).is_some() => continue,
                Some(_) => {
                    key = claim.key_for_recipient(ClaimValue::digest_of(device));
                    claim.key = String::from_utf8_lossy(&key.key).into_owned();
                }
            }
            self.stage_value(key, Some(value.encode()), claim.remaining_s(now_ms), unit, now_ms);
        }
    }
}

fn is_forwarded(stored: &[u8]) -> bool {
    ClaimValue::decode(stored).is_some_and(|value| value.state == ClaimState::Forwarded)
}

fn has_device_notes(table: &str) -> bool {
    table == NoteTable::Parts.name()
}
