//! Tells the caller which devices may have been added, removed, connected or disconnected.

use super::device::Device;
use super::{Area, Protocol};
use crate::{ConnId, DeviceId, StoreIdentity};

/// Why a device is no longer connected, or no longer belongs to this gateway.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DisconnectReason {
    /// The device closed its connection.
    Closed,
    /// The connection was reset, or could not be written to.
    Lost,
    /// The device was silent for too long.
    Timeout,
    /// The gateway closed the connection because of a request that it could not serve.
    Error,
    /// An HTTP device has no request in progress.
    Idle,
    /// An operator revoked or replaced the device's token.
    Revoked,
    /// An operator disabled the device.
    Disabled,
    /// The device is moving, or has moved, to another gateway.
    Moved,
    /// The device was removed.
    Removed,
    /// The gateway restarted, or another node took over.
    Restart,
}

impl DisconnectReason {
    /// Returns the name that presence events use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Lost => "lost",
            Self::Timeout => "timeout",
            Self::Error => "error",
            Self::Idle => "idle",
            Self::Revoked => "revoked",
            Self::Disabled => "disabled",
            Self::Moved => "moved",
            Self::Removed => "removed",
            Self::Restart => "restart",
        }
    }
}

/// The current state of a device that belongs to this gateway.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct DevicePresence {
    /// The device's number.
    pub number: u32,
    /// The id that the device logs in with, or its name until it has one.
    pub id: DeviceId,
    /// `native`, `mqtt` or `http` while it is connected.
    pub protocol: Option<&'static str>,
}

/// The numbers of the changed devices, or `None` while the caller is not interested.
#[derive(Debug, Default)]
pub(super) struct PresenceChanges(Option<Vec<(u32, Option<DisconnectReason>)>>);

impl PresenceChanges {
    pub(super) fn push(&mut self, number: u32, reason: Option<DisconnectReason>) {
        if let Some(changes) = &mut self.0 {
            changes.push((number, reason));
        }
    }
}

impl Area {
    /// Starts or stops recording changes. While it is on, call [`Self::take_presence_changes`] in every turn.
    #[doc(hidden)]
    pub fn watch_presence(&mut self, is_on: bool) {
        self.presence_changes = PresenceChanges(is_on.then(Vec::new));
    }

    /// Returns the numbers of the devices whose [`Self::presence`] may have changed, in the order of the changes.
    #[doc(hidden)]
    pub fn take_presence_changes(&mut self) -> Vec<(u32, Option<DisconnectReason>)> {
        self.presence_changes.0.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns the state of a device, or `None` if it was removed or belongs to another gateway.
    #[doc(hidden)]
    pub fn presence(&self, number: u32) -> Option<DevicePresence> {
        self.presence_of(self.devices.get(number)?)
    }

    /// Returns the state of every device.
    #[doc(hidden)]
    pub fn presences(&self) -> impl Iterator<Item = DevicePresence> {
        self.devices.iter_from(0).filter_map(|device| self.presence_of(device))
    }

    /// Returns why a device number has no [`Self::presence`].
    #[doc(hidden)]
    pub fn absence_reason(&self, number: u32) -> DisconnectReason {
        if self.devices.get(number).is_some() { DisconnectReason::Moved } else { DisconnectReason::Removed }
    }

    /// Like [`Self::closed`], and records why.
    #[doc(hidden)]
    pub fn closed_because(&mut self, conn: ConnId, reason: DisconnectReason) {
        if let Some(number) = self.links.get(&conn) {
            self.presence_changes.push(*number, Some(reason));
        }
        self.closed(conn);
    }

    /// Returns the identity of the store, which a restore changes.
    #[doc(hidden)]
    pub fn store_identity(&self) -> StoreIdentity {
        self.settings.identity
    }

    fn presence_of(&self, device: &Device) -> Option<DevicePresence> {
        self.belongs_here(device).then(|| DevicePresence {
            number: device.number,
            id: self.bound_ids.get(&device.number).copied().unwrap_or(device.name.into()),
            protocol: device.link().map(|link| match link.protocol {
                None => "native",
                Some(Protocol::Mqtt) => "mqtt",
                Some(Protocol::Http) => "http",
            }),
        })
    }
}
