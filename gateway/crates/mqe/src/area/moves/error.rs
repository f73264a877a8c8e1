//! The reasons why a step of a move is refused or must wait.

use mq_wire::QMgrName;

use crate::DecodeError;
use crate::area::common::{EnqueueError, GroupError, OnboardError};

/// The reason why a move cannot hold a device yet.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FreezeError {
    #[error("the outbox still holds messages of the device: see `sources list`")]
    OutboxNotEmpty,
    #[error("the index of the device's messages is being loaded")]
    Loading,
    #[error("the device is being removed")]
    Retiring,
    #[error("the device's messages are being purged")]
    Purging,
}

/// The reason why a peer's request is refused. The peer's operator reads the text, so "there" means this
/// gateway.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("the device is no longer known there")]
    UnknownDevice,
    #[error("the device was removed there; run `devices remove --mode return` here to stop forwarding")]
    Removed,
    #[error("it has already moved the device to this gateway")]
    AlreadyMoved,
    #[error("this move is not in progress there")]
    NotInProgress,
    #[error("that is its own name")]
    SameAsGatewayName,
    #[error("the device's slot is not moving to this member")]
    NotIncoming,
    #[error("a device of that name has connected there; remove that device, or abandon the move")]
    NameInUse,
    #[error("another move of the device is in progress there")]
    AnotherMove,
    #[error("its mirrored store cannot hold passwords yet; upgrade every node and run `ha upgrade`")]
    NoPasswords,
    #[error("the batch is empty")]
    EmptyBatch,
    #[error("it has moved another device of that name to {0}; remove that device there, or abandon the move")]
    NameUsedByMovedDevice(QMgrName),
    #[error("the messages it forwarded to {0} are not acknowledged yet")]
    Unacknowledged(QMgrName),
    #[error("it is waiting for {next} to pass on the messages that were forwarded there{}",
        stall_reason.as_ref().map_or_else(String::new, |why| format!(" ({why})")))]
    Flushing { next: QMgrName, stall_reason: Option<String> },
    #[error("the move is over {days_max} days old by its clock; abandon it and start it again")]
    TooOld { days_max: u64 },
    #[error(transparent)]
    Freeze(#[from] FreezeError),
    #[error(transparent)]
    Device(#[from] OnboardError),
    #[error(transparent)]
    Handover(#[from] DecodeError),
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("{0}")]
    Undelivered(EnqueueError),
}
