//! Keys of the state that belong to one message, and last only if that message reaches its destination's queue.
//!
//! The key's value names the message, and the message's trail names the key. The gateway can therefore free the key wherever
//! the message is refused or lost, and check it again when a dead letter returns.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use blake2::{Blake2b256, Digest};
use bytes::Bytes;
use mq_wire::MsgId;
use serde::{Deserialize, Serialize};

use super::StateKey;
use crate::{Direction, ExitContext, ExitMessage, ExitResult};

/// The length above which [`short_key`] returns a digest. A UUID fits, with a prefix.
const PLAIN_KEY_BYTES_MAX: usize = 38;
/// The longest text that a message's trail gets, to form its key for another device.
const DEVICE_KEY_BYTES_MAX: usize = 1_024;

/// The earlier message that has a key. See [`ExitContext::claim`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyOwner {
    /// The key, as `exits state show` lists it.
    pub key: String,
    /// The message's MsgId, if it had one.
    pub msg_id: Option<MsgId>,
    /// Otherwise the device that put it, if any.
    pub device: Option<String>,
}

/// A key that a message owns, in the message's trail.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claim {
    pub exit: String,
    pub key: String,
    /// The digests of the scope (3 bytes), the message's address (2) and its stable id (3).
    id: u64,
    pub ttl_s: u64,
    /// The unshortened key, split after the device's name, if each device has its own keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    device_key: Option<[String; 2]>,
    /// The queue for duplicates, if the message is a device's put and the exit's section has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_on: Option<String>,
}

/// The first byte of a claimed key's value. No UTF-8 text starts with one.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClaimState {
    Held = 0xF5,
    /// The message is parked for a name that may be misspelt, so the key is free for another address.
    Parked = 0xF6,
    /// The message has not arrived. A hub keeps this for the key of a member.
    Free = 0xF7,
}

/// The value of a claimed key: the state, the claim's id, and the MsgId or a device's name.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClaimValue {
    pub state: ClaimState,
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
        let address = [header.remote_q_name.trimmed(), header.remote_q_mgr_name.trimmed()].join(&0);
        let scope = digest(scope.as_bytes(), 3);
        let id = scope << 40 | digest(&address, 2) << 24 | digest(self.stable_id().as_ref(), 3);
        let mut claim = Claim {
            exit: self.state.exit.to_string(),
            key: format!("{key}#{scope:06x}"),
            id,
            ttl_s: time_to_live.as_secs().max(1),
            device_key: None,
            keep_on: None,
        };

        // The first scope to use a key gets it as it is.
        let mut stored = self.state.get(&claim.key)?;
        if stored.is_none() {
            let plain = self.state.get(key)?;
            if plain.as_deref().and_then(ClaimValue::decode).is_none_or(|value| value.id >> 40 == scope) {
                key.clone_into(&mut claim.key);
                stored = plain;
            }
        }
        self.state.require_outcome();
        if let Some(stored) = stored {
            // An earlier exit may have emitted clones of one message.
            if self.state.has_written(&claim.key)? {
                return Ok(None);
            }
            if let Some(owner) = claim.owner_in(&stored) {
                return Ok(Some(owner));
            }
        }

        let sender = (self.direction() == Direction::FromDevice).then(|| self.source());
        let value = claim.value(header.msg_desc.msg_id, sender);
        self.state.set(&claim.key, value.encode(), time_to_live)?;
        self.state.claims.push(claim);
        Ok(None)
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
        let old = ClaimValue::decode(old).filter(|old| old.state == ClaimState::Parked)?;
        ClaimValue::decode(new).filter(|new| new.id != old.id)?;
        Some(Self {
            exit: key.exit.to_string(),
            key: String::from_utf8(key.key.to_vec()).ok()?,
            id: old.id,
            ttl_s: 0,
            device_key: None,
            keep_on: None,
        })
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
            let scope = format!("#{:06x}", self.id >> 40);
            let suffix = if self.key.ends_with(&scope) { scope.as_str() } else { "" };
            self.key = short_key(format!("{start}{rest}")) + suffix;
        }
    }

    pub fn state_key(&self) -> StateKey {
        StateKey::new(self.exit.as_str().into(), Bytes::copy_from_slice(self.key.as_bytes()))
    }

    /// Returns the value with which its message holds the key.
    pub fn value(&self, msg_id: MsgId, sender: Option<&str>) -> ClaimValue {
        let name = match sender {
            _ if !msg_id.is_none() => msg_id.0.to_vec(),
            // The blank keeps a name of this length from being read as a MsgId.
            Some(device) if device.len() == msg_id.0.len() => format!("{device} ").into_bytes(),
            device => device.unwrap_or_default().into(),
        };
        ClaimValue { state: ClaimState::Held, id: self.id, name }
    }

    /// Decodes the key's value, if this claim has written it.
    pub fn own_value(&self, stored: &[u8]) -> Option<ClaimValue> {
        ClaimValue::decode(stored).filter(|value| value.id == self.id)
    }

    /// Returns the message that has the key, unless that value leaves the key free for this claim.
    pub fn owner_in(&self, stored: &[u8]) -> Option<KeyOwner> {
        let key = self.key.clone();
        let Some(value) = ClaimValue::decode(stored) else {
            return Some(KeyOwner { key, msg_id: None, device: None });
        };
        let is_free = match value.state {
            ClaimState::Held => value.id >> 40 != self.id >> 40,
            ClaimState::Parked => value.id >> 24 != self.id >> 24,
            ClaimState::Free => true,
        };
        let (msg_id, device) = value.owner();
        (!is_free).then_some(KeyOwner { key, msg_id, device })
    }
}

impl ClaimValue {
    /// Returns how many bytes of a value do not count towards `state_bytes_max`. A limit that was chosen for the 6-byte and empty
    /// values of `deduplicate` in 0.1.14 must still hold as many keys.
    pub fn uncounted_bytes(stored: &[u8]) -> usize {
        const HEAD_BYTES: usize = 9;
        const STATES: RangeInclusive<u8> = ClaimState::Held as u8..=ClaimState::Free as u8;
        match stored.len().checked_sub(HEAD_BYTES) {
            Some(24) if STATES.contains(&stored[0]) => stored.len() - 6,
            Some(..=48) if STATES.contains(&stored[0]) => stored.len(),
            _ => 0,
        }
    }

    pub fn encode(&self) -> Bytes {
        [&[self.state as u8][..], &self.id.to_be_bytes(), &self.name].concat().into()
    }

    /// Returns `None` for a value that was set, and not claimed.
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let (state, rest) = stored.split_first()?;
        let state = [ClaimState::Held, ClaimState::Parked, ClaimState::Free]
            .into_iter()
            .find(|known| *known as u8 == *state)?;
        let (id, name) = rest.split_first_chunk()?;
        Some(Self { state, id: u64::from_be_bytes(*id), name: name.to_vec() })
    }

    /// Returns the MsgId of the message, or else the device that put it.
    fn owner(&self) -> (Option<MsgId>, Option<String>) {
        match self.name[..].try_into() {
            Ok(msg_id) => (Some(MsgId(msg_id)), None),
            Err(_) if self.name.is_empty() => (None, None),
            Err(_) => (None, Some(String::from_utf8_lossy(&self.name).trim_end().to_owned())),
        }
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
            ClaimState::Held => "",
            ClaimState::Parked => ", which waits for an unknown device",
            ClaimState::Free => ", which has not arrived",
        })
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

fn digest(data: &[u8], bytes: usize) -> u64 {
    Blake2b256::digest(data)[..bytes].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}
