//! Errors that occur outside of MQI calls. The calls themselves fail with reason codes.

use mq_wire::{QMgrName, Reason};

/// Why the queue manager cannot start from the contents of the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A stored record cannot be decoded.
    #[error("cannot start the queue manager: {0}")]
    Record(#[from] RecordError),
    /// The store belongs to another queue manager.
    #[error(
        "the data directory belongs to the queue manager {found}, not to {wanted}; use that name, or another --data"
    )]
    OtherName {
        /// The queue manager name in the store.
        found: QMgrName,
        /// The name of the queue manager that was to be started.
        wanted: QMgrName,
    },
}

/// Why a record of keyed state cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record was written by a newer version.
    #[error("the record {key} has version {version}: use a newer program")]
    Version {
        /// The record's key.
        key: String,
        /// The record's format version.
        version: u8,
    },
    /// The record is malformed.
    #[error("the record {key} is damaged: {what}; restore a backup")]
    Damaged {
        /// The record's key.
        key: String,
        /// A description of the damage.
        what: &'static str,
    },
}

/// Reason codes for which `Reason` has no constant.
pub(crate) mod reason {
    use super::Reason;

    pub(crate) const DYNAMIC_Q_NAME_ERROR: Reason = Reason(2011);
    pub(crate) const MSG_MARKED_BROWSE_CO_OP: Reason = Reason(2200);
    pub(crate) const INCONSISTENT_BROWSE: Reason = Reason(2259);
    pub(crate) const PROPERTIES_TOO_BIG: Reason = Reason(2478);
    pub(crate) const SELECTOR_INVALID_FOR_TYPE: Reason = Reason(2516);
    pub(crate) const ACTION_ERROR: Reason = Reason(2535);
}
