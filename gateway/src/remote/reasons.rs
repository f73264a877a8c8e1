//! Classifies the reason codes with which a queue manager refuses a put.

use mq_wire::Reason;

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

/// Returns `true` if the same put may succeed later, because the reason is a state of the queue or queue
/// manager.
pub(crate) fn is_temporary(reason: Reason) -> bool {
    TEMPORARY_ON_IBM_MQ.contains(&reason.0)
        || matches!(
            reason,
            Reason::Q_FULL
                | Reason::PUT_INHIBITED
                | Reason::Q_SPACE_NOT_AVAILABLE
                | Reason::STORAGE_NOT_AVAILABLE
                | Reason::STORAGE_MEDIUM_FULL
                | Reason::RESOURCE_PROBLEM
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coupling_facility_and_cluster_outages_are_temporary() {
        assert!([2053, 2189, 2268, 2345, 2346, 2347, 2373].map(Reason).into_iter().all(is_temporary));
        assert!(![2030, 2035, 2085, 2087].map(Reason).into_iter().any(is_temporary));
    }
}
