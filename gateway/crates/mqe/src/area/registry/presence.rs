//! Tells the caller which devices may have been added, removed, connected or disconnected.

use crate::DeviceId;
use crate::area::common::DeviceNumber;

/// Why a device is no longer connected, or no longer belongs to this gateway. The order is part of the history's format.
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
    pub(crate) const ALL: [Self; 10] = [
        Self::Closed,
        Self::Lost,
        Self::Timeout,
        Self::Error,
        Self::Idle,
        Self::Revoked,
        Self::Disabled,
        Self::Moved,
        Self::Removed,
        Self::Restart,
    ];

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
pub(crate) struct PresenceChanges(Option<Vec<(u32, Option<DisconnectReason>)>>);

impl PresenceChanges {
    pub(crate) fn watch(&mut self, is_on: bool) {
        self.0 = is_on.then(Vec::new);
    }

    pub(crate) fn push(&mut self, number: DeviceNumber, reason: Option<DisconnectReason>) {
        if let Some(changes) = &mut self.0 {
            changes.push((number.0, reason));
        }
    }

    pub(crate) fn take(&mut self) -> Vec<(u32, Option<DisconnectReason>)> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
