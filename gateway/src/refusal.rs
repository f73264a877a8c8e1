//! Classifies each refused put as temporary or permanent.
//!
//! A message waits only after a temporary refusal. Every reason that is not listed here is permanent, and gives the
//! message an outcome at once: a refusal to its sender, or a dead letter.

use mq_wire::Reason;
use mqe::area::EnqueueError;

/// Temporary conditions that only IBM MQ has (IBM MQ reference, "API completion and reason codes").
const TEMPORARY_ON_IBM_MQ: [i32; 10] = [
    2193, // MQRC_PAGESET_ERROR
    2204, // MQRC_ADAPTER_NOT_AVAILABLE
    2266, // MQRC_CLUSTER_EXIT_ERROR
    2268, // MQRC_CLUSTER_PUT_INHIBITED
    2342, // MQRC_DB2_NOT_AVAILABLE
    2345, // MQRC_CF_NOT_AVAILABLE
    2346, // MQRC_CF_STRUC_IN_USE
    2347, // MQRC_CF_STRUC_LIST_HDR_IN_USE
    2373, // MQRC_CF_STRUC_FAILED
    2561, // MQRC_DATA_SET_NOT_AVAILABLE
];

/// A refusal, by the party that made it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RefusedBy<'a> {
    /// The embedded queue manager, an outbox or an exit.
    Gateway(Reason),
    RemoteQueueManager(Reason),
    /// A device that is at its own limit refuses permanently, because it may never connect again.
    DeviceStore(&'a EnqueueError),
}

impl RefusedBy<'_> {
    /// Returns whether the same put may succeed later, because the cause is a state that can pass.
    pub(crate) fn is_temporary(self) -> bool {
        match self {
            Self::Gateway(reason) => is_not_accepting(reason),
            Self::RemoteQueueManager(reason) => is_not_accepting(reason) || is_outage(reason),
            Self::DeviceStore(error) => error.is_temporary(),
        }
    }
}

/// Returns whether the destination is full, or has been told to accept nothing for now.
fn is_not_accepting(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::Q_FULL
            | Reason::PUT_INHIBITED
            | Reason::Q_SPACE_NOT_AVAILABLE
            | Reason::STORAGE_NOT_AVAILABLE
            | Reason::STORAGE_MEDIUM_FULL
            | Reason::Q_MGR_QUIESCING
    )
}

/// Returns whether a part of a remote queue manager is unavailable. Within the gateway, such a reason can only come
/// from an exit that has refused the message.
fn is_outage(reason: Reason) -> bool {
    TEMPORARY_ON_IBM_MQ.contains(&reason.0)
        || matches!(
            reason,
            Reason::RESOURCE_PROBLEM
                | Reason::HANDLE_NOT_AVAILABLE
                | Reason::SYNCPOINT_NOT_AVAILABLE
                | Reason::OBJECT_IN_USE
                | Reason::OBJECT_CHANGED
                | Reason::OBJECT_DAMAGED
                | Reason::CLUSTER_RESOLUTION_ERROR
                | Reason::Q_MGR_NOT_AVAILABLE
                | Reason::UNEXPECTED_ERROR
        )
}

/// Returns whether a put was refused only for its length.
pub(crate) fn is_too_long(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::MSG_TOO_BIG_FOR_Q
            | Reason::MSG_TOO_BIG_FOR_Q_MGR
            | Reason::MSG_TOO_BIG_FOR_CHANNEL
            | Reason::DATA_LENGTH_ERROR
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_states_that_can_pass_are_temporary() {
        let check = |codes: &[i32], expected| {
            for reason in codes.iter().map(|code| Reason(*code)) {
                let refusals = [RefusedBy::Gateway(reason), RefusedBy::RemoteQueueManager(reason)];
                assert_eq!(refusals.map(RefusedBy::is_temporary), expected, "{reason}");
            }
        };
        check(&[2051, 2053, 2056, 2192], [true, true]);
        check(&[2189, 2195, 2268, 2345, 2346, 2347, 2373], [false, true]);
        check(&[2013, 2027, 2029, 2030, 2035, 2085, 2087, 2334, 9999], [false, false]);
    }
}
