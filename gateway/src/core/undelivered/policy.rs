//! Decides what becomes of a refused message.
//!
//! | Custody | Temporary refusal | Permanent refusal | If the dead-letter queue refuses too |
//! |---|---|---|---|
//! | A source | its rule | its rule | parked, or else waits |
//! | The schedule | waits | its rule | waits; at a hub only its letter does |
//! | Its sender | waits | refused, or a dead letter if its recipient is at fault | waits or is refused |
//! | The gateway | waits if it can, or else a dead letter | a dead letter | parked, or else waits |

use mq_wire::Reason;
use mqe::DeviceMessage;
use mqe::area::EnqueueError;
use qmgr::ReportKind;

use crate::refusal::RefusedBy;

/// The destination that refused a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalSource {
    /// The device's queue, or one of the gateway's own queues.
    Destination,
    Park,
    DeadLetterQueue,
    /// The reply-to queue and the dead-letter queue, which refused the exception report of a message that was
    /// to be discarded.
    ReportQueues,
}

/// The facts of a refusal on which the policy decides.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cause {
    pub(crate) reason: Reason,
    pub(crate) is_temporary: bool,
    pub(crate) refused_by: RefusalSource,
    /// Whether the device that the message is for is full or disabled. It may never connect again.
    pub(crate) is_recipients_fault: bool,
}

/// The holder of a message that has no outcome yet. It determines what a waiting message blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Custody {
    /// A transmission queue, on which it holds up all devices.
    Source,
    /// The held messages, among which it holds up only its own destination.
    Schedule,
    /// A device that waits for the response, and can repeat its put.
    Sender,
    /// The gateway, which cannot report a refusal to the sender.
    Gateway { can_wait: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    /// The configured undelivered rule decides.
    AskRule,
    /// The sender gets the refusal.
    Refuse,
    Park,
    DeadLetter,
}

/// Where a due message goes that would otherwise hold up a member's other devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Bypass {
    /// Its device's queue, beyond the limits.
    Overflow,
    Park,
    DeadLetter,
}

/// The fallbacks that have refused a message.
#[derive(Debug, Default)]
pub(crate) struct Fallbacks {
    has_tried_park: bool,
    has_tried_dead_letter: bool,
    has_tried_overflow: bool,
}

impl Cause {
    pub(crate) fn new(refusal: RefusedBy<'_>, refused_by: RefusalSource) -> Self {
        let reason = match refusal {
            RefusedBy::Gateway(reason) | RefusedBy::RemoteQueueManager(reason) => reason,
            RefusedBy::DeviceStore(error) => error.reason(),
        };
        let is_recipients_fault = matches!(
            refusal,
            RefusedBy::DeviceStore(
                EnqueueError::Full { .. }
                    | EnqueueError::ClassFull { .. }
                    | EnqueueError::Disabled { .. }
                    | EnqueueError::TooManyFollowers
            )
        );
        Self { reason, is_temporary: refusal.is_temporary(), refused_by, is_recipients_fault }
    }

    /// Returns whether the cause passes without intervention, so that no rule may make a dead letter for it.
    pub(crate) fn passes_by_itself(self) -> bool {
        matches!(self.reason, Reason::STORAGE_MEDIUM_FULL | Reason::STORAGE_NOT_AVAILABLE)
            || self.is_temporary
                && matches!(self.refused_by, RefusalSource::Park | RefusalSource::ReportQueues)
    }
}

impl Custody {
    /// Decides on the refusal by a message's own destination.
    pub(crate) fn decide(self, refusal: RefusedBy<'_>) -> Verdict {
        Fallbacks::default().decide(self, Cause::new(refusal, RefusalSource::Destination))
    }
}

/// Returns the refusal for an expired put whose device waits to learn whether it has reached its queue. One that requests an
/// expiry report has that as its outcome instead.
pub(crate) fn refusal_of_expired(put: &DeviceMessage, wall_ms: u64) -> Option<Reason> {
    let is_unreported = put.to_mq(wall_ms).is_none() && !ReportKind::Expiration.is_wanted(&put.descriptor);
    is_unreported.then_some(Reason::EXPIRY_ERROR)
}

impl Fallbacks {
    /// Decides on a due message that a member's rule would have wait. A member has no schedule, so the message waits at its
    /// device. `None` means that it has no other place.
    pub(crate) fn bypass(&mut self, cause: Cause) -> Option<Bypass> {
        match cause.reason {
            reason if cause.is_temporary && reason != Reason::Q_SPACE_NOT_AVAILABLE => None,
            Reason::UNKNOWN_REMOTE_Q_MGR => Some(Bypass::Park),
            _ if !std::mem::replace(&mut self.has_tried_overflow, true) => Some(Bypass::Overflow),
            _ if cause.is_temporary => None,
            _ => Some(Bypass::DeadLetter),
        }
    }

    /// Decides on the next refusal of a message: by its destination, or by the fallback of the previous verdict.
    pub(crate) fn decide(&mut self, custody: Custody, cause: Cause) -> Verdict {
        let is_first = cause.refused_by == RefusalSource::Destination;
        let must_wait = match custody {
            Custody::Source => cause.passes_by_itself(),
            Custody::Schedule | Custody::Sender => cause.is_temporary,
            Custody::Gateway { can_wait } => can_wait && is_first && cause.is_temporary,
        };
        if must_wait {
            return Verdict::Wait;
        }

        match cause.refused_by {
            RefusalSource::Destination => {}
            RefusalSource::Park => self.has_tried_park = true,
            RefusalSource::DeadLetterQueue | RefusalSource::ReportQueues => self.has_tried_dead_letter = true,
        }
        match custody {
            Custody::Source | Custody::Schedule if is_first => Verdict::AskRule,
            Custody::Sender if !cause.is_recipients_fault => Verdict::Refuse,
            _ if !self.has_tried_dead_letter => Verdict::DeadLetter,
            Custody::Source | Custody::Gateway { .. } if !self.has_tried_park => Verdict::Park,
            _ => Verdict::Wait,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{AskRule, DeadLetter, Park, Refuse, Wait};
    use super::*;

    /// Checks the verdicts for a message that every fallback refuses permanently too.
    fn check(custody: Custody, reason: Reason, expected: &[Verdict]) {
        let mut fallbacks = Fallbacks::default();
        let mut cause = Cause::new(RefusedBy::Gateway(reason), RefusalSource::Destination);
        for verdict in expected {
            assert_eq!(fallbacks.decide(custody, cause), *verdict, "{custody:?} after {cause:?}");
            let next = if *verdict == Park { RefusalSource::Park } else { RefusalSource::DeadLetterQueue };
            cause = Cause::new(RefusedBy::Gateway(Reason::MSG_TOO_BIG_FOR_Q), next);
        }
    }

    #[test]
    fn message_waits_when_its_fallbacks_are_exhausted() {
        check(Custody::Source, Reason::Q_FULL, &[AskRule, Park, Wait]);
        check(Custody::Source, Reason::STORAGE_MEDIUM_FULL, &[Wait]);
        check(Custody::Schedule, Reason::Q_FULL, &[Wait]);
        check(Custody::Schedule, Reason::NOT_AUTHORIZED, &[AskRule, Wait]);
        check(Custody::Sender, Reason::Q_FULL, &[Wait]);
        check(Custody::Sender, Reason::NOT_AUTHORIZED, &[Refuse]);
        check(Custody::Gateway { can_wait: true }, Reason::Q_FULL, &[Wait]);
        check(Custody::Gateway { can_wait: false }, Reason::Q_FULL, &[DeadLetter, Park, Wait]);
    }
}
