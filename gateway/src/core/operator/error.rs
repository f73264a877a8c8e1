//! The reasons why the core refuses an operator's operation or a reload.

use mq_wire::NameError;
use mqe::area::{AdoptError, MoveError, OnboardError};
use mqe::{DeviceId, DeviceName, InvalidDeviceId};
use store::{Id, IdError};

use crate::schema::Problem;

/// A sentence for each effect of an operation, or the reason why nothing was done.
pub(crate) type OperationResult = Result<Vec<String>, OperationError>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    #[error(transparent)]
    Registry(#[from] OnboardError),
    #[error(transparent)]
    Move(#[from] MoveError),
    #[error(transparent)]
    Adopt(#[from] AdoptError),
    #[error("{text}: {error}")]
    InvalidDevice { text: String, error: InvalidDeviceId },
    #[error("{text}: {error}")]
    InvalidPeer { text: String, error: NameError },
    #[error("{text}: {error}")]
    InvalidEntry { text: String, error: IdError },
    #[error("{id} has the MQ name {}, which belongs to device {owner}", id.name())]
    NameTaken { id: DeviceId, owner: Box<DeviceId> },
    #[error("{0} is a name of the gateway and cannot be used for a device")]
    GatewayName(DeviceName),
    #[error("device {0} already has a token; use `devices rotate` to replace it")]
    HasToken(DeviceName),
    #[error("device {0} is revoked; use `devices rotate` to issue a new token")]
    Revoked(DeviceName),
    #[error("device {0} is listed twice")]
    ListedTwice(String),
    #[error("device {0}: token_sha256 is not 64 or 32 hexadecimal digits")]
    InvalidDigest(String),
    #[error("nothing is parked for device {0}")]
    NothingParked(DeviceName),
    #[error("the outbox for {outbox} has no entry {id}")]
    UnknownEntry { outbox: String, id: Id },
    #[error("entry {0} is not known to be damaged; it will be put when its queue manager accepts it")]
    EntryNotDamaged(Id),
    #[error("device {0} is listed but is being removed; `devices enable` cancels the removal")]
    ListedWhileRemoving(DeviceName),
    #[error("device {0} is no longer listed; use `reload --remove MODE` to remove it")]
    Unlisted(DeviceName),
    #[error(
        "a message to class {0} is being copied; change class names and patterns after `status` shows that \
         copying has finished"
    )]
    FanOutInProgress(String),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<OperationError>),
}

impl From<OperationError> for Problem {
    fn from(error: OperationError) -> Self {
        Self::refused(error)
    }
}
