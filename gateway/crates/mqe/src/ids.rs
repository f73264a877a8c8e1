//! Identifiers of the device protocol: device names and ids, store identities, uids, sessions, incarnations
//! and sequence numbers.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use mq_wire::{Chars, NameError, QMgrName};
use store_types::Id;

use crate::wire::{Cursor, DecodeError};

/// A device name: an MQ queue manager name that contains no `/`.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct DeviceName([u8; 48]);

/// The error for an invalid device name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a device name has 1 to 48 of the characters A-Z a-z 0-9 . _ %")]
#[non_exhaustive]
pub struct InvalidDeviceName;

impl DeviceName {
    /// Parses a device name.
    pub fn new(text: &str) -> Result<Self, NameError> {
        if text.contains('/') {
            return Err(NameError::Character { name: text.to_owned(), found: '/' });
        }
        QMgrName::new(text).map(|name| Self(*name.0.as_bytes()))
    }

    /// Like [`Self::new`], with an error that states the rule for device names. The error omits the text,
    /// because it may contain part of a token.
    pub fn checked(text: &str) -> Result<Self, InvalidDeviceName> {
        Self::new(text).map_err(|_| InvalidDeviceName)
    }

    /// Returns the address of a whole class: `/` followed by the class name. It cannot collide with a device
    /// name, because MQ names may contain `/` but device names may not.
    pub fn of_class(class: &str) -> Result<Self, NameError> {
        Self::new(class)?;
        QMgrName::new(&format!("/{class}")).map(|name| Self(*name.0.as_bytes()))
    }

    /// Parses a device name or a class address.
    pub fn parse_name_or_class(text: &str) -> Result<Self, NameError> {
        text.strip_prefix('/').map_or_else(|| Self::new(text), Self::of_class)
    }

    /// Parses a device name or a class address from the bytes of a store record.
    pub(crate) fn from_stored(bytes: &[u8]) -> Option<Self> {
        Self::parse_name_or_class(std::str::from_utf8(bytes).ok()?).ok()
    }

    /// Returns whether this is the address of a group or class.
    pub fn is_class(&self) -> bool {
        self.0[0] == b'/'
    }

    /// Returns the name of the group or class that has this address.
    #[doc(hidden)]
    pub fn group_name(&self) -> &str {
        self.as_str().trim_start_matches('/')
    }

    /// Returns the name as a queue manager name.
    pub fn queue_manager(&self) -> QMgrName {
        QMgrName(Chars::from_bytes(self.0))
    }

    /// Returns the name without trailing blanks.
    pub fn trimmed(&self) -> &[u8] {
        mq_wire::trim_blanks(&self.0)
    }

    /// Returns the name as text.
    #[doc(hidden)]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(self.trimmed()).unwrap_or_default()
    }
}

impl Ord for DeviceName {
    /// Compares the bytes. Most names differ in the first 16, which need no call of `memcmp`.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let prefix = |name: &Self| name.0.first_chunk().map_or(0, |bytes| u128::from_be_bytes(*bytes));
        prefix(self).cmp(&prefix(other)).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for DeviceName {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl TryFrom<QMgrName> for DeviceName {
    type Error = NameError;
    fn try_from(name: QMgrName) -> Result<Self, NameError> {
        let bytes = name.trimmed();
        if !bytes.is_empty() && bytes.iter().all(|byte| *byte != b'/' && mq_wire::is_name_byte(*byte)) {
            return Ok(Self(*name.0.as_bytes()));
        }
        Self::new(&name.to_string())
    }
}

impl FromStr for DeviceName {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl fmt::Display for DeviceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.queue_manager(), f)
    }
}

impl fmt::Debug for DeviceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.queue_manager(), f)
    }
}

/// The id that a device logs in with: a [`DeviceName`] that may also contain `-` and `:`, as serial numbers,
/// MAC addresses and UUIDs do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeviceId([u8; 48]);

/// The error for an invalid device id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a device name has 1 to 48 of the characters A-Z a-z 0-9 . _ % - :")]
#[non_exhaustive]
pub struct InvalidDeviceId;

impl DeviceId {
    /// Parses an id. The error does not repeat the text, which may be a misplaced token.
    pub fn new(text: &str) -> Result<Self, InvalidDeviceId> {
        let is_valid = |byte| matches!(byte, b'-' | b':') || (byte != b'/' && mq_wire::is_name_byte(byte));
        if !(1..=48).contains(&text.len()) || !text.bytes().all(is_valid) {
            return Err(InvalidDeviceId);
        }
        let mut padded = [b' '; 48];
        padded[..text.len()].copy_from_slice(text.as_bytes());
        Ok(Self(padded))
    }

    /// Returns the device's name in MQ, which has `_` for each `-` and `:`. The gateway admits one id for
    /// each name.
    pub fn name(&self) -> DeviceName {
        DeviceName(self.0.map(|byte| if matches!(byte, b'-' | b':') { b'_' } else { byte }))
    }

    /// Returns the id as text.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(mq_wire::trim_blanks(&self.0)).unwrap_or_default()
    }
}

impl From<DeviceName> for DeviceId {
    fn from(name: DeviceName) -> Self {
        Self(name.0)
    }
}

impl FromStr for DeviceId {
    type Err = InvalidDeviceId;
    fn from_str(text: &str) -> Result<Self, InvalidDeviceId> {
        Self::new(text)
    }
}

impl fmt::Display for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for DeviceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

/// Identifies a store. A restored or copied store gets a new identity (exactly-once.md#general-rules).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct StoreIdentity(pub [u8; 16]);

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A message's unique id in the device protocol: the store that accepted it, and its id there
/// (exactly-once.md#general-rules).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Uid {
    /// The store that accepted the message.
    pub store: StoreIdentity,
    /// The id that this store assigned.
    pub id: Id,
}

impl Uid {
    /// The encoded length in bytes.
    pub const LENGTH: usize = 24;

    /// Parses the format that `Display` prints.
    pub fn from_text(text: &str) -> Option<Self> {
        let (store, id) = text.split_once('-').filter(|(store, _)| store.len() == 32)?;
        Some(Self {
            store: StoreIdentity(u128::from_str_radix(store, 16).ok()?.to_be_bytes()),
            id: id.parse().ok()?,
        })
    }

    /// Encodes the identity and id, big-endian.
    pub fn to_bytes(self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        bytes[..16].copy_from_slice(&self.store.0);
        bytes[16..].copy_from_slice(&self.id.as_u64().to_be_bytes());
        bytes
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let store = StoreIdentity(cursor.array("Uid.store")?);
        let id = Id::from_u64(cursor.u64("Uid.id")?);
        Ok(Self { store, id })
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.store, self.id)
    }
}

macro_rules! numbers {
    ($($(#[$meta:meta])* $name:ident($ty:ty);)+) => { $(
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $ty);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )+ };
}

/// Computes a 64-bit FNV-1a hash, for uses where a collision is harmless. The values are stored and sent on
/// the wire.
pub fn digest(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xCBF2_9CE4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3))
}

numbers! {
    /// A session number, assigned by the gateway at HELLO. A newer session fences older ones. 0 means none.
    SessionId(u64);
    /// Identifies a device's store. 0 means that the device has no store yet, or has lost it.
    Incarnation(u32);
    /// The number of a put within its incarnation, from 1.
    Sequence(u64);
    /// Matches a response to its request, and is chosen by the device. Unsolicited frames have 0.
    RequestId(u32);
    /// Identifies a connection. The caller assigns the number, and must never reuse it.
    ConnId(u64);
}
