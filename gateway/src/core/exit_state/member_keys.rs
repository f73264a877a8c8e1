//! Keeps a peer's keys apart for each device, where the key itself is needed for other devices.
//!
//! That holds for the key of a message to a group, because the peer needs the same message for its other members, and for a key
//! that a message to another address takes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::Area;
use mqe_exits::{Claim, ClaimValue, StateKey, Trail};
use store::{Batch, UnitId};
use twox_hash::XxHash64;

use super::moving::MovingKeys;
use super::{
    Duplicate, ExitState, KeyRange, Note, NoteTable, SharedState, StateUse, WatchedMessages, Write, Writes,
};

/// Stands for the recipient in the key of a message to any group.
pub(in crate::core) const ANY_GROUP: &str = "/";
/// The number of copies in delivery records, and of new keys, after which a step stops.
const STEP_MAX: usize = 20_000;

impl ExitState {
    /// Stores the recipients of the groups' messages whose delivery records are due before their keys, and deletes those records.
    pub(in crate::core) fn keep_recipients(&mut self, area: &mut Area, now_ms: u64, batch: &mut Batch) {
        area.delete_listed_records(batch, |list, batch| {
            let key = [&list.msg_id.0[..], &XxHash64::oneshot(0, &list.encoded).to_be_bytes()].concat();
            let ttl_s = list.until_ms.saturating_sub(now_ms).div_ceil(1_000);
            self.commit_note(
                &Note { table: NoteTable::Recipients, key: &key, value: &list.encoded, ttl_s },
                now_ms,
                batch,
            );
        });
    }

    /// Returns those of the sought devices that have had a message to a group, or still can.
    pub(in crate::core) fn certain_recipients(
        &self,
        msg_id: MsgId,
        area: &Area,
        is_sought: impl FnMut(&DeviceName) -> bool,
    ) -> Vec<DeviceName> {
        let range = KeyRange { prefix: msg_id.0.to_vec(), ..KeyRange::default() };
        let notes = self.shared.list(NoteTable::Recipients.name(), &range, usize::MAX);
        area.certain_recipients(msg_id, &Vec::from_iter(notes.into_iter().map(|note| note.value)), is_sought)
    }

    /// Replaces the keys of messages to groups with those for the leaving devices that have had them. Returns the keys that are
    /// left for a further step.
    pub(in crate::core) fn split_by_member(
        &self,
        keys: &mut MovingKeys,
        leaving: &BTreeSet<String>,
        area: &Area,
        now_ms: u64,
    ) -> MovingKeys {
        let mut rest = MovingKeys(keys.0.extract_if(.., |_, write| is_for_group(&write.value)).collect());
        let mut recipients = BTreeMap::new();
        let mut work = 0;
        while work < STEP_MAX
            && let Some((key, write)) = rest.0.pop_first()
        {
            let Some(claim) = Claim::of_stored(&key.exit, &key.key, &write.value) else { continue };
            let Some(value) = ClaimValue::decode(&write.value) else { continue };
            let Some(msg_id) = value.msg_id() else { continue };
            let members = recipients.entry(msg_id).or_insert_with(|| {
                self.certain_recipients(msg_id, area, |name| {
                    work += 1;
                    leaving.contains(name.as_str())
                })
            });
            for member in members {
                work += 1;
                let member_key = claim.key_for_recipient(ClaimValue::digest_of(member.as_str()));
                // An existing key names the message that the device received at another gateway, and is exported unchanged.
                if self.shared.get_at(&member_key, now_ms).is_none() {
                    let value = value.clone().for_device(member.as_str()).encode();
                    keys.0.insert(member_key, Write { value, expires_s: write.expires_s });
                }
            }
        }
        rest
    }

    /// Keeps the keys of a peer's orders that an accepted message takes, for the devices of those orders, and returns them. That of
    /// a watched order could no longer be freed.
    pub(in crate::core) fn set_aside_peers_keys(
        &mut self,
        used: &StateUse,
        watched: &WatchedMessages,
        unit: UnitId,
    ) -> MovingKeys {
        let mut kept = Writes::new();
        for key in used.written_keys() {
            if let Some(Some(stored)) = used.access.reads.get(key)
                && ClaimValue::decode(stored).is_some_and(|value| value.is_from_peer())
                && Claim::of_stored(&key.exit, &key.key, stored)
                    .is_some_and(|it| watched.with_claim(&it).is_empty())
                && let Some(own_key) = key_for_its_recipient(key, stored)
            {
                let write = Write { value: stored.clone(), expires_s: self.shared.expiry_of(key) };
                self.staged.entry(unit).or_default().insert(own_key.clone(), write.clone());
                kept.insert(own_key, write);
            }
        }
        MovingKeys(kept)
    }

    /// Finds the message with the same key that a member of a group has had at a peer, or without its hub learning of that.
    pub(in crate::core) fn find_earlier_copy(
        &self,
        trail: &Trail,
        member: &DeviceName,
        now_ms: u64,
    ) -> Option<Duplicate> {
        let find = |claim| self.shared.find_set_aside(claim, member.as_str(), trail.repeats_until_s, now_ms);
        trail.claims.iter().find_map(find)
    }

    /// Returns why a retried message is a duplicate by now, in general or for the device that it would reach.
    pub(in crate::core) fn find_duplicate_for(
        &self,
        trail: &Trail,
        recipient: Option<DeviceName>,
        unit: Option<UnitId>,
        now_ms: u64,
    ) -> Option<Duplicate> {
        self.find_duplicate(trail, unit, now_ms)
            .or_else(|| self.find_earlier_copy(trail, &recipient?, now_ms))
    }
}

impl SharedState {
    /// Finds the key that a device has for itself, if a claim's message repeats the one that had it. A key from a hub applies only to
    /// a marked resend, and only if it lasts until `repeats_until_s`. Any other is left from a key that an operator has removed.
    pub(super) fn find_set_aside(
        &self,
        claim: &Claim,
        device: &str,
        repeats_until_s: Option<u64>,
        now_ms: u64,
    ) -> Option<Duplicate> {
        let key = claim.key_for_recipient(ClaimValue::digest_of(device));
        let stored = self.get_at(&key, now_ms)?;
        let value = ClaimValue::decode(&stored).filter(|value| claim.is_repeat_of(value))?;
        let applies = value.checked_by != Some(ClaimValue::HUB)
            || repeats_until_s.is_some_and(|until_s| self.expiry_of(&key) >= to_expiry(until_s));
        applies.then(|| Duplicate::new(key, stored, &value))
    }
}

impl MovingKeys {
    /// Returns the keys that the recipients of a message get for themselves, because a hub has freed the message's.
    pub(in crate::core) fn for_recipients(
        claims: &[Claim],
        msg_id: MsgId,
        recipients: &[DeviceName],
    ) -> Self {
        let mut writes = Writes::new();
        for device in recipients {
            for claim in claims {
                let mut value = claim.value(msg_id, None).for_device(device.as_str());
                value.checked_by = Some(ClaimValue::HUB);
                let write = Write { value: value.encode(), expires_s: to_expiry(claim.until_s) };
                writes.insert(claim.key_for_recipient(ClaimValue::digest_of(device.as_str())), write);
            }
        }
        Self(writes)
    }
}

impl Duplicate {
    pub(in crate::core) fn is_from_peer(&self) -> bool {
        ClaimValue::decode(&self.stored).is_some_and(|value| value.is_from_peer())
    }

    pub(in crate::core) fn is_for_group(&self) -> bool {
        is_for_group(&self.stored)
    }
}

fn to_expiry(until_s: u64) -> u32 {
    until_s.try_into().unwrap_or(u32::MAX)
}

pub(super) fn is_for_group(stored: &[u8]) -> bool {
    ClaimValue::recipient_in(stored).is_some_and(|recipient| recipient == ClaimValue::digest_of(ANY_GROUP))
}

/// Returns where an order's key is kept for its device alone.
pub(super) fn key_for_its_recipient(key: &StateKey, stored: &Bytes) -> Option<StateKey> {
    Some(Claim::of_stored(&key.exit, &key.key, stored)?.key_for_recipient(ClaimValue::recipient_in(stored)?))
}
