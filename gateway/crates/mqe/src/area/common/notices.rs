//! Notices of the area's automatic decisions, which the caller writes to its log and audit trail for
//! operators.

use std::collections::VecDeque;

use mq_wire::MsgId;

use crate::{DeviceName, Sequence};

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

/// A mistake of an application or device that the sender may never notice.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SenderMistake {
    /// A put was refused, because another put had its number.
    ReusedNumber {
        /// The sender.
        device: DeviceName,
        /// The put's number.
        sequence: Sequence,
        /// Whether the device uses HTTP rather than the native protocol.
        is_http: bool,
    },
    /// A put was treated as the repeat of one whose digest is not known.
    OldRepeat {
        /// The sender.
        device: DeviceName,
        /// The put's number.
        sequence: Sequence,
        /// Whether the device uses HTTP rather than the native protocol.
        is_http: bool,
    },
    /// A message was accepted with a property that looks like a request to the gateway, but is none.
    IgnoredProperty {
        /// The device or group that the message is for.
        to: DeviceName,
        /// The message's id.
        msg_id: MsgId,
        /// The property's full name.
        name: String,
    },
    /// A message was accepted with an MQRFH2 or folder that cannot be parsed, so its requests are unknown.
    UnreadableHeader {
        /// The device or group that the message is for.
        to: DeviceName,
        /// The message's id.
        msg_id: MsgId,
    },
    /// A version was older by its put time than one that had arrived before it.
    Outranked {
        /// The message's id.
        msg_id: MsgId,
        /// The id of the other.
        by: MsgId,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Notices {
    events: VecDeque<Notice>,
    mistakes: Vec<SenderMistake>,
}

impl Notices {
    pub(crate) fn push(&mut self, device: DeviceName, kind: NoticeKind, text: impl Into<String>) {
        if self.events.len() < WAITING_MAX {
            self.events.push_back(Notice { device, kind, text: text.into() });
        }
    }

    pub(crate) fn take(&mut self) -> VecDeque<Notice> {
        std::mem::take(&mut self.events)
    }

    pub(crate) fn take_mistakes(&mut self) -> Vec<SenderMistake> {
        std::mem::take(&mut self.mistakes)
    }

    pub(crate) fn add_mistake(&mut self, mistake: SenderMistake) {
        if self.mistakes.len() < WAITING_MAX {
            self.mistakes.push(mistake);
        }
    }
}
