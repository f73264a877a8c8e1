//! Keys of the state that belong to one message, and last only if that message reaches its destination's queue.
//!
//! The key's value names the message, and the message's trail names the key. The gateway can therefore free the key wherever
//! the message is refused or lost, and check it again when a dead letter returns.

use std::fmt;
use std::time::Duration;

use blake2::{Blake2b256, Digest};
use bytes::Bytes;
use mq_wire::{MsgId, Persistence};
use serde::{Deserialize, Serialize};

use super::{KEY_BYTES_MAX, StateKey};
use crate::{Direction, ExitContext, ExitMessage, ExitResult};

/// The length above which [`short_key`] returns a digest. A UUID fits, with a prefix.
const PLAIN_KEY_BYTES_MAX: usize = 38;
/// The longest text that a message's trail gets, to form its key for another device.
const DEVICE_KEY_BYTES_MAX: usize = 1_024;
/// Starts the value of a key that another gateway has checked first. That gateway's number follows.
const FOREIGN_MARK: &[u8] = b"\xF7gw:";
/// Starts the value of a key that was claimed in a term other than the first. That term follows.
const TERM_MARK: u8 = 0xF8;
/// Follows those marks in the value of a key whose message is for one device. The digest of its name follows.
const RECIPIENT_MARK: u8 = 0xF9;
/// The bit of a claim's id that is set unless its message is persistent.
const NON_PERSISTENT_BIT: u64 = 1;
/// Starts an owner's name that has both a MsgId and a device.
const BOTH_NAMES: u8 = 0;
const NAME_BYTES_MAX: usize = 1 + 24 + 48;

/// The earlier message that has a key. See [`ExitContext::claim`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyOwner {
    /// The key, as `exits state show` lists it.
    pub key: String,
    /// The message's MsgId, if it had one.
    pub msg_id: Option<MsgId>,
    /// The device that put it, if any.
    pub device: Option<String>,
}

/// A key that a message owns, in the message's trail.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claim {
    pub exit: String,
    pub key: String,
    /// The digests of the scope (3 bytes), the message's address (2) and its stable id (3), and [`NON_PERSISTENT_BIT`].
    id: u64,
    pub ttl_s: u64,
    /// When the key expires, in seconds since the Unix epoch, for another gateway that stores it later.
    #[serde(default, skip_serializing_if = "crate::trail::is_default")]
    pub until_s: u64,
    /// The unshortened key, split after the device's name, if each device has its own keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    device_key: Option<[String; 2]>,
    /// Whether a redirected copy has it for its new device, besides the claim for its group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_for_copy: bool,
    /// The queue for duplicates, if the exit's section has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_on: Option<String>,
    /// The term in which it was made. See [`StateReader::term`](super::StateReader::term).
    #[serde(default, skip_serializing_if = "crate::trail::is_default")]
    pub term: u8,
    /// The number of the member's store and term that have the key too, if the message is a put on its way through the hub.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_by: Option<u32>,
}

/// The first byte of a claimed key's value. No UTF-8 text starts with one.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClaimState {
    Held = 0xF5,
    /// The message is parked for a name that may be misspelt, so the key is free for another address.
    Parked = 0xF6,
    /// The message is being sent to a peer, which may have discarded it as a duplicate. The key proves nothing to a peer.
    Forwarded = 0xFA,
}

/// The value of a claimed key: the state, the claim's id, and the MsgId, the sending device or both.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClaimValue {
    pub state: ClaimState,
    /// The other gateway whose exits have claimed the key, if any.
    pub checked_by: Option<u32>,
    pub term: u8,
    /// The digest of the device that a message from MQ is for.
    recipient: Option<[u8; 4]>,
    id: u64,
    name: Vec<u8>,
}

impl ExitContext {
    /// Makes the message the owner of a key of the exit's state, unless an earlier message is. Returns that message if so.
    ///
    /// Unlike a key that is [set](super::ExitState::set), this one is freed if the message is refused or lost before it reaches
    /// its destination's queue. The retry of its dead letter is then discarded if another message has taken the key.
    ///
    /// Equal keys with a different `scope` are independent. A key has up to 248 bytes.
    pub fn claim(
        &mut self,
        message: &ExitMessage,
        scope: &str,
        key: &str,
        time_to_live: Duration,
    ) -> ExitResult<Option<KeyOwner>> {
        let header = message.xqh()?;
        // The address must be the same at a peer.
        let is_for_gateway = self.gateway_names().contains(&header.remote_q_mgr_name);
        let q_mgr = if is_for_gateway { &[] } else { header.remote_q_mgr_name.trimmed() };
        let address = [header.remote_q_name.trimmed(), q_mgr].join(&0);
        let scope_id = digest(scope.as_bytes(), 3);
        let mut id = scope_id << 40 | digest(&address, 2) << 24 | digest(self.stable_id().as_ref(), 3);
        id &= !NON_PERSISTENT_BIT;
        if header.msg_desc.persistence != Persistence::PERSISTENT {
            id |= NON_PERSISTENT_BIT;
        }
        let run = self.state.call.as_ref().map(|call| &call.run);
        let ttl_s = time_to_live.as_secs().max(1);
        let now_s = run.map_or(0, |run| run.now_ms() / 1_000);
        let mut claim = Claim {
            exit: self.state.exit.to_string(),
            key: key.to_owned(),
            id,
            ttl_s,
            until_s: now_s.saturating_add(ttl_s),
            term: run.map_or(0, |run| run.term()),
            ..Claim::default()
        };

        let stored;
        (claim.key, stored) = claim.locate(|key| self.state.read(key))?;
        self.state.require_outcome();
        // An earlier exit may have emitted clones of one message.
        if stored.is_some() && self.state.has_written(&claim.key)? {
            return Ok(None);
        }

        // The gateway compares a peer's key with the message's device once it knows that, and then has the exits run again.
        if let Some(owner) = run.and_then(|run| run.repeated_by(&claim)) {
            return Ok(Some(owner));
        }

        let sender = (self.direction() == Direction::FromDevice).then(|| self.source().to_owned());
        let device = match &sender {
            Some(sender) => sender.as_bytes(),
            None if is_for_gateway => device_in(header.remote_q_name.trimmed()),
            None => q_mgr,
        };
        let applies = |stored: &Bytes| ClaimValue::decode(stored).is_none_or(|it| it.applies_to(&claim));
        if let Some(stored) = stored.filter(applies) {
            // A member of version 0.1.14 makes letters without their claims. One that was refused before it had any has an id.
            let is_own_letter = |owner: &KeyOwner| {
                self.direction() == Direction::FromMq
                    && self
                        .retry_of()
                        .is_some_and(|it| it.stable_id.is_none() && owner.msg_id == Some(it.msg_id))
            };
            if let Some(owner) = claim.owner_in(&stored, Some(device)).filter(|owner| !is_own_letter(owner)) {
                return Ok(Some(owner));
            }
        }

        let value = ClaimValue { term: claim.term, ..claim.value(header.msg_desc.msg_id, sender.as_deref()) };
        self.state.set(&claim.key, value.encode(), time_to_live)?;
        self.state.claims.push(claim);
        Ok(None)
    }

    /// Returns whether the keys that were set, and not claimed, count for a scope.
    #[doc(hidden)]
    pub fn has_old_keys_for(&self, scope: &str) -> ExitResult<bool> {
        Ok(self.state.read(StateKey::old_scope_of(&self.state.exit))?.is_none_or(|old| old == scope))
    }

    /// States that the key just claimed is the [`short_key`] of `start` and `rest`, where `start` ends with the message's device.
    /// If an operator redirects the message, it then needs the key for the other device. `rest` may have 1,024 bytes.
    pub fn bind_claim_to_device(&mut self, start: String, rest: String) {
        if let Some(claim) = self.state.claims.last_mut().filter(|_| rest.len() <= DEVICE_KEY_BYTES_MAX) {
            claim.device_key = Some([start, rest]);
        }
    }
}

/// Returns a key of bounded length: a long one is replaced with its part before the first colon, `#` and its digest.
pub fn short_key(key: String) -> String {
    if key.len() <= PLAIN_KEY_BYTES_MAX {
        return key;
    }
    let (kind, _) = key.split_once(':').unwrap_or_default();
    format!("{kind}#{}", hex::encode(&Blake2b256::digest(&key)[..16]))
}

impl Claim {
    /// Returns the claim of a parked message, if `new` takes the key that it had as `old`.
    pub fn taken_from_parked(key: &StateKey, old: &[u8], new: &[u8]) -> Option<Self> {
        let parked = ClaimValue::decode(old).filter(|old| old.state == ClaimState::Parked)?;
        ClaimValue::decode(new).filter(|new| new.id != parked.id)?;
        Self::of_stored(&key.exit, &key.key, old)
    }

    /// Returns the claim that has written a value, without its lifetime.
    pub fn of_stored(exit: &str, key: &[u8], value: &[u8]) -> Option<Self> {
        let (ClaimValue { id, checked_by, .. }, _) = ClaimValue::split(value)?;
        let key = str::from_utf8(key).ok()?.to_owned();
        Some(Self { exit: exit.to_owned(), key, id, checked_by, ..Self::default() })
    }

    /// Returns the form of its key in a store, and the value there. The first scope to use a key gets it without a suffix.
    pub fn locate<E>(
        &self,
        read: impl Fn(StateKey) -> Result<Option<Bytes>, E>,
    ) -> Result<(String, Option<Bytes>), E> {
        let scope = self.id >> 40;
        let (plain, suffix) = self.split_key();
        let suffixed = [plain, &suffix].concat();
        if let Some(stored) = read(self.state_key_for(&suffixed))? {
            return Ok((suffixed, Some(stored)));
        }

        let stored = read(self.state_key_for(plain))?;
        let is_in_scope = match stored.as_deref().map(ClaimValue::split) {
            None => true,
            Some(Some((value, _))) => value.id >> 40 == scope,
            Some(None) => {
                read(StateKey::old_scope_of(&self.exit))?.is_none_or(|old| digest(&old, 3) == scope)
            }
        };
        Ok(if is_in_scope { (plain.to_owned(), stored) } else { (suffixed, None) })
    }

    /// Returns its key without the suffix for its scope, and that suffix.
    fn split_key(&self) -> (&str, String) {
        let suffix = format!("#{:06x}", self.id >> 40);
        (self.key.strip_suffix(&suffix).unwrap_or(&self.key), suffix)
    }

    /// Returns the form of its key that counts only for the device with this digest.
    pub fn key_for_recipient(&self, recipient: [u8; 4]) -> StateKey {
        let start = format!("#{}:", hex::encode(recipient));
        let (plain, _) = self.split_key();
        let key = if plain.starts_with(&start) { plain.to_owned() } else { start + plain };
        self.state_key_for(&if key.len() <= KEY_BYTES_MAX { key } else { short_key(key) })
    }

    /// Returns whether a value is that of another message in the same scope.
    pub fn is_repeat_of(&self, value: &ClaimValue) -> bool {
        value.id >> 40 == self.id >> 40 && value.id != self.id
    }

    /// Returns a key that only this message's claim has.
    pub fn private_key(&self) -> StateKey {
        let key = format!("#{:016x}{:016x}", self.id, digest(self.key.as_bytes(), 8));
        StateKey::new(self.exit.as_str().into(), key.into())
    }

    /// Changes the key to that for another device, if each has its own.
    pub fn redirect(&mut self, from: &str, to: &str) {
        if let Some([start, rest]) = &mut self.device_key
            && let Some(prefix) = start.strip_suffix(from)
        {
            *start = format!("{prefix}{to}");
            self.key = short_key(format!("{start}{rest}"));
        }
    }

    /// Returns the claim for the device that gets a member's copy of this claim's group message, if each has its own keys.
    pub(crate) fn for_copy(&self, member: &str, to: &str) -> Option<Self> {
        let [start, _] = self.device_key.as_ref()?;
        let group = &start[start.rfind(['/', '@'])?..];
        // The copies for two members are duplicates of each other.
        let mut claim =
            Self { id: self.id ^ digest(member.as_bytes(), 3), is_for_copy: true, ..self.clone() };
        claim.redirect(group, to);
        (claim.key != self.key).then_some(claim)
    }

    pub fn state_key(&self) -> StateKey {
        self.state_key_for(&self.key)
    }

    pub fn state_key_for(&self, key: &str) -> StateKey {
        StateKey::new(self.exit.as_str().into(), Bytes::copy_from_slice(key.as_bytes()))
    }

    /// Returns the value with which its message holds the key.
    pub fn value(&self, msg_id: MsgId, sender: Option<&str>) -> ClaimValue {
        let name = match sender {
            Some(device) if !msg_id.is_none() => [&[BOTH_NAMES][..], &msg_id.0, device.as_bytes()].concat(),
            None if !msg_id.is_none() => msg_id.0.to_vec(),
            // The blank keeps a name of this length from being read as a MsgId.
            Some(device) if device.len() == msg_id.0.len() => format!("{device} ").into_bytes(),
            device => device.unwrap_or_default().into(),
        };
        let checked_by = self.checked_by;
        ClaimValue { state: ClaimState::Held, checked_by, term: 0, recipient: None, id: self.id, name }
    }

    /// Returns how long its key lasts at another gateway that stores it now.
    pub fn remaining_s(&self, now_ms: u64) -> u64 {
        self.until_s.saturating_sub(now_ms / 1_000).min(self.ttl_s)
    }

    pub fn is_persistent(&self) -> bool {
        self.id & NON_PERSISTENT_BIT == 0
    }

    /// Identifies one message's claim of a key, whatever address earlier exits have given it.
    pub fn identity(&self) -> (StateKey, u32) {
        (self.state_key(), self.id as u32 & 0xFF_FFFF)
    }

    /// Decodes the key's value, if this claim has written it.
    pub fn own_value(&self, stored: &[u8]) -> Option<ClaimValue> {
        ClaimValue::decode(stored).filter(|value| value.id == self.id)
    }

    /// Returns the message that has the key, unless that value leaves the key free for this claim. `device` is the sender of a
    /// put or the recipient of a message from MQ. If it is unknown, a peer's key applies to the same address.
    pub fn owner_in(&self, stored: &[u8], device: Option<&[u8]>) -> Option<KeyOwner> {
        let Some(value) = ClaimValue::decode(stored) else {
            return Some(KeyOwner::of_stored(&self.key, stored));
        };
        let is_free = match value.state {
            // The key has expired at that member, or an operator has removed it there, unless it leaves the check to the hub.
            _ if self.checked_by.is_some() && self.checked_by == value.checked_by => value.is_persistent(),
            ClaimState::Held | ClaimState::Forwarded if !value.is_from_peer() => false,
            // Two gateways can use the same keys for different devices.
            _ if value.is_from_peer()
                && let Some(device) = device =>
            {
                !value.is_for(device) && split_name(&value.name).1.map(str::as_bytes) != Some(device)
            }
            _ => value.id >> 24 != self.id >> 24,
        };
        (!is_free).then(|| value.to_owner(self.key.clone()))
    }
}

impl ClaimValue {
    /// Stands for any peer in [`Self::checked_by`].
    pub const PEER: u32 = 0;
    /// Stands for a hub there, in the key that a device has for itself because the hub had freed the message's.
    pub const HUB: u32 = u32::MAX;

    /// Returns whether the key counts in a term. One that was claimed before the first does in all, because the hub may lack it.
    pub fn counts_in(&self, term: u8) -> bool {
        self.term == 0 || self.term == term
    }

    pub fn is_from_peer(&self) -> bool {
        self.checked_by == Some(Self::PEER)
    }

    pub fn is_for(&self, device: impl AsRef<[u8]>) -> bool {
        self.recipient == Some(Self::digest_of(device))
    }

    /// Returns whether another value is that of a different message for the same device.
    pub fn is_repeated_by(&self, other: &Self) -> bool {
        self.recipient.is_some() && self.recipient == other.recipient && self.id != other.id
    }

    pub fn msg_id(&self) -> Option<MsgId> {
        split_name(&self.name).0
    }

    pub fn is_same_claim(&self, other: &Self) -> bool {
        self.id == other.id
    }

    pub fn is_persistent(&self) -> bool {
        self.id & NON_PERSISTENT_BIT == 0
    }

    #[must_use]
    pub fn for_device(self, device: &str) -> Self {
        Self { recipient: Some(Self::digest_of(device)), ..self }
    }

    /// Returns the form in which a value has the device that its message is for.
    pub fn digest_of(device: impl AsRef<[u8]>) -> [u8; 4] {
        (digest(device.as_ref(), 4) as u32).to_be_bytes()
    }

    pub fn recipient_in(stored: &[u8]) -> Option<[u8; 4]> {
        Self::split(stored)?.0.recipient
    }

    pub fn to_owner(&self, key: String) -> KeyOwner {
        let (msg_id, device) = self.owner();
        KeyOwner { key, msg_id, device }
    }

    /// Returns how many of an entry's bytes count towards `state_bytes_max`. A limit that was chosen for 0.1.14 must still hold as
    /// many keys. There `deduplicate` had values of 6 bytes or none, and no keys of other gateways.
    pub fn counted_bytes(entry_bytes: usize, value: &[u8]) -> usize {
        match Self::split(value) {
            None => entry_bytes,
            Some((Self { checked_by: Some(_), .. }, _)) => 0,
            Some((_, name)) => entry_bytes - value.len() + if split_name(name).0.is_some() { 6 } else { 0 },
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut marks = match self.checked_by {
            Some(gateway) => [FOREIGN_MARK, &gateway.to_be_bytes()].concat(),
            None if self.term > 0 => vec![TERM_MARK, self.term],
            None => Vec::new(),
        };
        if let Some(recipient) = self.recipient {
            marks.push(RECIPIENT_MARK);
            marks.extend(recipient);
        }
        [&marks[..], &[self.state as u8], &self.id.to_be_bytes(), &self.name].concat().into()
    }

    /// Returns `None` for a value that was set, and not claimed.
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let (head, name) = Self::split(stored)?;
        Some(Self { name: name.to_vec(), ..head })
    }

    /// Returns the device whose put has claimed a value.
    pub fn sender_in(stored: &[u8]) -> Option<&str> {
        split_name(Self::split(stored)?.1).1
    }

    /// Returns whether an exit must compare a new claim with this value.
    fn applies_to(&self, claim: &Claim) -> bool {
        // Only the hub knows whether its restart has deleted a member's non-persistent put.
        let is_left_to_hub = self.term > 0 && !self.is_persistent();
        self.counts_in(claim.term) && !is_left_to_hub
    }

    /// Decodes a value up to its name, without an allocation.
    fn split(mut stored: &[u8]) -> Option<(Self, &[u8])> {
        let mut checked_by = None;
        let mut term = 0;
        if let Some((gateway, rest)) = stored.strip_prefix(FOREIGN_MARK).and_then(<[u8]>::split_first_chunk) {
            checked_by = Some(u32::from_be_bytes(*gateway));
            stored = rest;
        } else if let [TERM_MARK, number, rest @ ..] = stored {
            term = *number;
            stored = rest;
        }
        let mut recipient = None;
        if let Some((digest, rest)) =
            stored.strip_prefix(&[RECIPIENT_MARK]).and_then(<[u8]>::split_first_chunk)
        {
            recipient = Some(*digest);
            stored = rest;
        }

        let (state, rest) = stored.split_first()?;
        let state = [ClaimState::Held, ClaimState::Parked, ClaimState::Forwarded]
            .into_iter()
            .find(|known| *known as u8 == *state)?;
        let (id, name) = rest.split_first_chunk()?;
        let head = Self { state, checked_by, term, recipient, id: u64::from_be_bytes(*id), name: Vec::new() };
        (name.len() <= NAME_BYTES_MAX).then_some((head, name))
    }

    fn owner(&self) -> (Option<MsgId>, Option<String>) {
        let (msg_id, device) = split_name(&self.name);
        (msg_id, device.map(str::to_owned))
    }
}

impl fmt::Display for ClaimValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.owner() {
            (Some(msg_id), _) => write!(f, "message {msg_id}")?,
            (None, Some(device)) => write!(f, "a put of device {device}")?,
            (None, None) => f.write_str("a message")?,
        }
        f.write_str(match self.state {
            ClaimState::Held if self.checked_by.is_some() => ", at another gateway",
            ClaimState::Forwarded => ", on its way to another gateway",
            ClaimState::Held => "",
            ClaimState::Parked => ", which waits for an unknown device",
        })
    }
}

impl KeyOwner {
    /// Returns the owner that a key's value names. One that was set, and not claimed, names none.
    #[doc(hidden)]
    pub fn of_stored(key: &str, stored: &[u8]) -> Self {
        let (msg_id, device) = ClaimValue::decode(stored).map(|value| value.owner()).unwrap_or_default();
        Self { key: key.to_owned(), msg_id, device }
    }
}

impl fmt::Display for KeyOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {}", self.key.escape_debug())?;
        match (&self.msg_id, &self.device) {
            (Some(msg_id), _) => write!(f, ", first in message {msg_id}"),
            (None, Some(device)) => write!(f, ", first in a put of device {device}"),
            (None, None) => Ok(()),
        }
    }
}

/// Returns the device in `QUEUE%DEVICE` or `QUEUE%//DEVICE`, or else nothing.
fn device_in(queue: &[u8]) -> &[u8] {
    let device = queue.splitn(2, |byte| *byte == b'%').nth(1).unwrap_or_default();
    device.strip_prefix(b"//").unwrap_or(device)
}

/// Returns the MsgId and the device in an owner's name.
fn split_name(name: &[u8]) -> (Option<MsgId>, Option<&str>) {
    if let Ok(msg_id) = name.try_into() {
        return (Some(MsgId(msg_id)), None);
    }
    let both = name.strip_prefix(&[BOTH_NAMES]).and_then(<[u8]>::split_first_chunk);
    let device = str::from_utf8(both.map_or(name, |(_, device)| device)).unwrap_or_default().trim_end();
    (both.map(|(msg_id, _)| MsgId(*msg_id)), (!device.is_empty()).then_some(device))
}

fn digest(data: &[u8], bytes: usize) -> u64 {
    Blake2b256::digest(data)[..bytes].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}
