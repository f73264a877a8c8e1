//! The ways in which a message can end, and what each of them means for the counters, the history, the delivery
//! record and the sender.

use mq_wire::{Reason, ReportOptions};

use super::counters::Counter;
use super::history::TraceEventKind;
use super::tracking::CopyState;
use crate::DeviceMessage;
use crate::area::common::PendingReport;

/// How a message ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The device confirmed it.
    Delivered,
    /// It was sent at QoS 0. It counts as delivered, but gets no report because nothing confirmed that.
    SentUnconfirmed,
    Expired,
    /// The device rejected it, and the same unit puts its dead letter.
    Rejected(Reason),
    /// It cannot be delivered, and becomes a dead letter.
    DeadLettered(Reason),
    /// It cannot be delivered, and is known to have MQRO_DISCARD_MSG. Its pending letter is only read for the exception report.
    Discarded(Reason),
    /// It is dead-lettered or discarded, which is known only once it has been read.
    Undeliverable(Reason),
    /// It made room for a newer message.
    Displaced,
    Purged,
    Replaced,
    Cancelled,
    /// It was removed while in doubt. With a reason, it becomes a dead letter.
    Forced(Option<Reason>),
    /// It becomes a dead letter, because its device is being removed.
    Returned,
    /// It was parked, and is put to its destination again.
    PutAgain,
    /// It was parked, and the same unit stores it for another device.
    Redirected,
    /// It is a copy that its device would not have got, had its keys arrived from a peer earlier.
    Omitted,
    /// It was parked, and goes to the new owner of its slot.
    Rerouted,
    /// The device's new gateway has it.
    Moved,
    /// It was on its way to that gateway ahead of its time, and returns to the schedule.
    HeldAgain,
    /// It was not persistent at a restart.
    Lost,
    /// It is a message to a group, whose copying begins. Each copy has an outcome of its own.
    Copying,
    /// Its unit was rolled back.
    RolledBack,
}

impl Outcome {
    pub(super) fn of_refused(message: &DeviceMessage, reason: Reason) -> Self {
        let is_discarded = message.descriptor.report.contains(ReportOptions::DISCARD_MSG);
        if is_discarded { Self::Discarded(reason) } else { Self::DeadLettered(reason) }
    }

    pub(super) fn counter(self) -> Option<Counter> {
        Some(match self {
            Self::Delivered | Self::SentUnconfirmed => Counter::Delivered,
            Self::Expired => Counter::Expired,
            Self::Rejected(_) => Counter::Rejected,
            Self::DeadLettered(_) | Self::Undeliverable(_) => Counter::DeadLettered,
            Self::Displaced => Counter::Displaced,
            Self::Purged | Self::Replaced | Self::Cancelled | Self::Omitted | Self::Discarded(_) => {
                Counter::Purged
            }
            Self::Forced(_) => Counter::Forced,
            Self::Returned | Self::PutAgain | Self::Redirected => Counter::Returned,
            Self::Moved | Self::Rerouted => Counter::Moved,
            Self::Lost => Counter::LostNonPersistent,
            Self::Copying | Self::HeldAgain | Self::RolledBack => return None,
        })
    }

    /// Returns the action for which the message stays in the store.
    pub(super) fn follow_up(self, requests_report: bool) -> Option<PendingReport> {
        match self {
            Self::Delivered if requests_report => Some(PendingReport::Delivered),
            Self::Expired if requests_report => Some(PendingReport::Expired),
            // The entry does not show whether the message requests an exception report.
            Self::Displaced => Some(PendingReport::Displaced),
            Self::PutAgain | Self::Rerouted => Some(PendingReport::Again),
            Self::Copying | Self::HeldAgain => Some(PendingReport::Copies),
            Self::Rejected(_) => None,
            _ => self.dead_letter_reason().map(PendingReport::DeadLetter),
        }
    }

    pub(super) fn event(self) -> Option<TraceEventKind> {
        let reason = self.dead_letter_reason().and_then(TraceEventKind::reason);
        match self {
            Self::Replaced => Some(TraceEventKind::REPLACED),
            Self::Cancelled => Some(TraceEventKind::CANCELLED),
            Self::Redirected => Some(TraceEventKind::REDIRECTED),
            Self::Omitted => Some(TraceEventKind::Discarded(None)),
            Self::RolledBack | Self::HeldAgain => Some(TraceEventKind::Withdrawn),
            // Every discard gets its event, and its reported state, when its letter is read.
            Self::Discarded(_) => None,
            _ => Some(TraceEventKind::Ended(self.counter()?, reason)),
        }
    }

    pub(super) fn copy_state(self) -> Option<CopyState> {
        match self {
            Self::Replaced => Some(CopyState::Replaced),
            Self::Cancelled => Some(CopyState::Cancelled),
            Self::Redirected => Some(CopyState::Discarded),
            // The caller marks the copy as returned, so that it is not shown.
            Self::HeldAgain => Some(CopyState::Moved),
            _ => Some(CopyState::after(self.counter()?, self.dead_letter_reason().is_some())),
        }
    }

    fn dead_letter_reason(self) -> Option<Reason> {
        match self {
            Self::Rejected(reason)
            | Self::DeadLettered(reason)
            | Self::Discarded(reason)
            | Self::Undeliverable(reason) => Some(reason),
            Self::Forced(reason) => reason,
            Self::Returned => Some(Reason::Q_DELETED),
            _ => None,
        }
    }
}
