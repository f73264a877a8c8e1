//! The records that messages can be queued for, and their stored form.

use std::num::NonZeroU32;

use bytes::BufMut;
use store::Commit;

use super::access::AccessState;
use crate::area::common::{Classes, DeviceNumber, Policy, keys};
use crate::wire::Cursor;
use crate::{DecodeError, DecodeErrorKind, DeviceName, Incarnation, SessionId};

const RECORD_VERSION: u8 = 1;
/// The bits of the stored record's flags.
const LISTED: u8 = 1;
const RESET: u8 = 2;
const PARKED: u8 = 16;

/// A name that messages can be queued for.
#[derive(Debug)]
pub(crate) struct Recipient {
    pub(crate) name: DeviceName,
    pub(crate) number: DeviceNumber,
    pub(crate) kind: Kind,
    /// The position of the first class whose pattern matches the name, counted from 1.
    matching_class: Option<NonZeroU32>,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Device(Device),
    /// The address of a group or class, whose messages wait to be copied to the members.
    Group,
    /// An unknown device, whose messages are parked.
    Parked,
}

#[derive(Debug, Default)]
pub(crate) struct Device {
    /// The highest incarnation ever issued.
    pub(crate) highest_incarnation: Incarnation,
    /// The incarnation that is currently active.
    pub(crate) active_incarnation: Incarnation,
    /// The session of the last RESUME.
    pub(crate) last_session: SessionId,
    pub(crate) state: AccessState,
    /// Whether an operator added the device. Otherwise it was enrolled automatically.
    pub(crate) is_listed: bool,
    /// Whether an operator has allowed the next HELLO, regardless of its incarnation.
    pub(crate) is_reset: bool,
    pub(super) role: Role,
}

impl Kind {
    pub(crate) fn new_device(is_listed: bool) -> Self {
        Self::Device(Device { is_listed, ..Device::default() })
    }
}

impl Recipient {
    pub(super) fn new(name: DeviceName, number: DeviceNumber, kind: Kind, classes: &Classes) -> Self {
        let mut recipient = Self { name, number, kind, matching_class: None };
        recipient.classify(classes);
        recipient
    }

    pub(crate) fn device(&self) -> Option<&Device> {
        match &self.kind {
            Kind::Device(device) => Some(device),
            Kind::Group | Kind::Parked => None,
        }
    }

    pub(crate) fn is_device(&self) -> bool {
        matches!(self.kind, Kind::Device(_))
    }

    pub(crate) fn is_group(&self) -> bool {
        matches!(self.kind, Kind::Group)
    }

    pub(crate) fn is_parked(&self) -> bool {
        matches!(self.kind, Kind::Parked)
    }

    pub(crate) fn access_state(&self) -> AccessState {
        self.device().map(|device| device.state).unwrap_or_default()
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.access_state().access.is_retiring()
    }

    pub(crate) fn role(&self) -> Role {
        self.device().map_or(Role::Home, |device| device.role)
    }

    /// Returns whether the device is being moved or has moved, so that this gateway neither delivers nor deletes its
    /// messages.
    pub(crate) fn is_held(&self) -> bool {
        self.role().is_locked_by_move()
    }

    /// Returns whether a peer could still move a device with this name here, because none has connected.
    pub(crate) fn may_arrive(&self) -> bool {
        !self.is_group() && self.role() == Role::Home && !self.has_connected()
    }

    pub(crate) fn has_connected(&self) -> bool {
        self.device().is_some_and(|device| device.highest_incarnation.0 > 0)
    }

    /// Returns whether this is a device of this gateway, rather than of a peer.
    pub(crate) fn belongs_here(&self) -> bool {
        self.is_device() && !self.role().belongs_to_peer()
    }

    /// Returns the index of a device's class. Parked messages do not count against a class, even if the name
    /// matches.
    pub(crate) fn class(&self) -> Option<usize> {
        self.device().and(self.matching_class())
    }

    pub(crate) fn matching_class(&self) -> Option<usize> {
        self.matching_class.map(|position| position.get() as usize - 1)
    }

    pub(crate) fn policy(&self, classes: &Classes) -> Policy {
        match self.matching_class() {
            Some(at) => classes.named[at].policy,
            None if self.is_group() => classes.policy(&self.name),
            None => classes.default,
        }
    }

    pub(super) fn classify(&mut self, classes: &Classes) {
        self.matching_class = classes.index_of(&self.name).and_then(|at| NonZeroU32::new(at as u32 + 1));
    }

    pub(super) fn save(&self, commit: &mut Commit) {
        let blank = Device::default();
        let device = self.device().unwrap_or(&blank);
        let mut out = Vec::with_capacity(22);
        out.put_u8(RECORD_VERSION);
        out.put_u32(self.number.0);
        out.put_u32(device.highest_incarnation.0);
        out.put_u32(device.active_incarnation.0);
        out.put_u64(device.last_session.0);
        out.put_u8(match self.kind {
            Kind::Device(_) => (u8::from(device.is_listed) * LISTED) | (u8::from(device.is_reset) * RESET),
            Kind::Group => LISTED,
            Kind::Parked => PARKED,
        });
        if device.state != AccessState::default() {
            device.state.write(&mut out);
        }
        commit.set(keys::device(&self.name), out);
    }

    pub(crate) fn decode(name: DeviceName, value: &[u8], classes: &Classes) -> Result<Self, DecodeError> {
        const WHAT: &str = "device record";
        let mut cursor = Cursor::new(value);
        let version = cursor.u8(WHAT)?;
        if version != RECORD_VERSION {
            return Err(cursor.error(WHAT, DecodeErrorKind::Code { found: version }));
        }
        let number = DeviceNumber(cursor.u32(WHAT)?);
        let mut device = Device {
            highest_incarnation: Incarnation(cursor.u32(WHAT)?),
            active_incarnation: Incarnation(cursor.u32(WHAT)?),
            last_session: SessionId(cursor.u64(WHAT)?),
            ..Device::default()
        };
        let flags = cursor.u8(WHAT)?;
        device.is_listed = flags & LISTED != 0;
        device.is_reset = flags & RESET != 0;
        if cursor.remaining() > 0 {
            device.state = AccessState::read(&mut cursor)?;
        }
        cursor.finish(WHAT)?;
        let kind = match flags & PARKED {
            0 if name.is_class() => Kind::Group,
            0 => Kind::Device(device),
            _ => Kind::Parked,
        };
        Ok(Self::new(name, number, kind, classes))
    }
}

/// A gateway's role for a device. The numeric values are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// This gateway serves the device.
    #[default]
    Home = 0,
    /// This gateway still serves the device, but accepts no new puts. It is waiting for the peer's first
    /// response, or for the device's messages to leave the outbox.
    Leaving = 1,
    /// This gateway is sending the device's messages to the peer.
    Frozen = 2,
    /// The device has moved. This gateway forwards its messages and redirects its logins.
    Away = 3,
    /// This gateway is receiving the device's messages from the peer.
    Arriving = 4,
    /// This gateway is asking the peer to abandon the move.
    Abandoning = 5,
    /// This gateway is sending back the messages that it received in an abandoned move.
    Returning = 6,
    /// This gateway is receiving back the messages of an abandoned move.
    Regaining = 7,
}

impl Role {
    pub(crate) const ALL: [Self; 8] = [
        Self::Home,
        Self::Leaving,
        Self::Frozen,
        Self::Away,
        Self::Arriving,
        Self::Abandoning,
        Self::Returning,
        Self::Regaining,
    ];

    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Home => "home",
            Self::Leaving => "leaving",
            Self::Frozen => "frozen",
            Self::Away => "moved",
            Self::Arriving => "arriving",
            Self::Abandoning | Self::Regaining => "abandoning",
            Self::Returning => "returning",
        }
    }

    /// Returns whether this gateway must neither deliver nor delete the device's messages on its own.
    pub(crate) fn is_locked_by_move(self) -> bool {
        !matches!(self, Self::Home | Self::Leaving)
    }

    /// Returns whether the device belongs to another gateway.
    pub(crate) fn belongs_to_peer(self) -> bool {
        matches!(self, Self::Away | Self::Arriving | Self::Returning)
    }

    pub(crate) fn is_move_target(self) -> bool {
        matches!(self, Self::Arriving | Self::Regaining)
    }

    pub(crate) fn can_send_to_peer(self) -> bool {
        !matches!(self, Self::Home | Self::Arriving)
    }
}
