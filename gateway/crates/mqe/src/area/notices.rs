//! Notices of the area's automatic decisions, which the caller writes to its log and audit trail for
//! operators.

use std::collections::VecDeque;

use super::Area;
use crate::DeviceName;

/// The maximum number of queued notices. The caller drains them in every iteration of its loop. Further
/// notices are dropped, but the counters stay exact.
const WAITING_MAX: usize = 16_384;

/// An event that concerns a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The name of the device, or the name that a client claimed.
    pub device: DeviceName,
    /// The kind of event.
    pub kind: NoticeKind,
    /// A human-readable description.
    pub text: String,
}

/// The kind of a [`Notice`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoticeKind {
    /// The device was enrolled, or set its own token.
    Enrolled,
    /// The device was removed.
    Removed,
    /// The device moved to or from another gateway.
    Moved,
    /// A HELLO was refused.
    LoginRefused,
    /// A put was refused with reason code 2035 (MQRC_NOT_AUTHORIZED).
    NotAuthorized,
    /// The device's queue has reached the high-water mark.
    QueueHigh,
    /// The device's queue is full.
    QueueFull,
    /// The device's queue has dropped to the low-water mark.
    QueueLow,
    /// A message reached the poison limit.
    Poison,
    /// Messages were in doubt for too long.
    Forced,
    /// Messages that the device's previous store may have are being delivered to its new one.
    PossiblyBoth,
}

impl NoticeKind {
    /// Returns the name used in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enrolled => "device-enrolled",
            Self::Removed => "device-removed",
            Self::Moved => "device-moved",
            Self::LoginRefused => "login-refused",
            Self::NotAuthorized => "put-not-authorized",
            Self::QueueHigh => "queue-high",
            Self::QueueFull => "queue-full",
            Self::QueueLow => "queue-low",
            Self::Poison => "poison-message",
            Self::Forced => "forced-end",
            Self::PossiblyBoth => "possibly-delivered-to-both",
        }
    }

    /// Returns whether the notice needs an operator's attention.
    pub fn is_warning(self) -> bool {
        !matches!(self, Self::Enrolled | Self::Removed | Self::Moved | Self::QueueLow)
    }
}

#[derive(Debug, Default)]
pub(super) struct Notices(VecDeque<Notice>);

impl Notices {
    pub(super) fn push(&mut self, device: DeviceName, kind: NoticeKind, text: impl Into<String>) {
        if self.0.len() < WAITING_MAX {
            self.0.push_back(Notice { device, kind, text: text.into() });
        }
    }
}

impl Area {
    /// Returns the notices since the last call, oldest first.
    pub fn take_notices(&mut self) -> impl Iterator<Item = Notice> + use<> {
        std::mem::take(&mut self.notices.0).into_iter()
    }
}
