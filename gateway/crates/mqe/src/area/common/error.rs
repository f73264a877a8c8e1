//! The errors of the area's operations, and the names and limits that their texts mention.

use mq_wire::{MsgId, QMgrName, Reason, UserId};
use store::Id;

use crate::{DecodeError, DeviceName};

/// The address of every device, unless a class has this name.
#[doc(hidden)]
pub const ALL_DEVICES: &str = "/all";

/// The maximum number of groups with added members. Removing a device visits each of them.
pub(crate) const GROUPS_MAX: usize = 10_000;

pub(crate) const REPLACE: &str = "mqe_replace";
pub(crate) const SUMMARY: &str = "mqe_summary";
pub(crate) const TRACK: &str = "mqe_track";
pub(crate) const RETAIN: &str = "mqe_retain";
pub(crate) const NOT_BEFORE: &str = "mqe_not_before";
pub(crate) const RESULT: &str = "mqe_result";
pub(crate) const WAVES: &str = "mqe_waves";
pub(crate) const WAVE_MINIMUM: &str = "mqe_wave_minimum";
pub(crate) const WAVES_MAX: usize = 20;
pub(crate) const KEY_BYTES_MAX: usize = 128;

/// The reason why a message was refused. The undelivered rule decides what happens to the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnqueueError {
    /// The device is unknown and may not enrol automatically.
    #[error("device {device} is not known and matches no onboarding pattern")]
    UnknownDevice {
        /// The device.
        device: DeviceName,
    },
    /// The queue name is invalid.
    #[error("the queue name {name:?} for device {device} is not valid")]
    BadQueueName {
        /// The device.
        device: DeviceName,
        /// The invalid queue name.
        name: String,
    },
    /// The device has reached its message or byte limit.
    #[error("device {device} holds {} and {bytes} bytes, which is its limit", crate::message_count(.messages))]
    Full {
        /// The device.
        device: DeviceName,
        /// The number of messages that the device holds.
        messages: usize,
        /// The total size of the device's messages.
        bytes: u64,
    },
    /// The device's class has reached its message or byte limit.
    #[error("class {class} holds {} and {bytes} bytes, which is its limit", crate::message_count(.messages))]
    ClassFull {
        /// The class.
        class: String,
        /// The number of messages that the class holds.
        messages: u64,
        /// The total size of the class's messages.
        bytes: u64,
    },
    /// The message is addressed to a group or class that does not exist.
    #[error("{address} is not the address of a group or class")]
    UnknownClass {
        /// The address.
        address: DeviceName,
    },
    /// An operator has disabled the device or is removing it.
    #[error("device {device} does not accept messages: it is disabled or being removed")]
    Disabled {
        /// The device.
        device: DeviceName,
    },
    /// The gateway-wide message limit is reached.
    #[error(
        "all devices together hold {}, which is their limit ([devices] total_messages_max)", crate::message_count(.messages)
    )]
    TooMany {
        /// The number of messages across all devices.
        messages: u64,
    },
    /// The gateway-wide byte limit is reached.
    #[error("all devices together hold {bytes} bytes, which is their limit ([devices] total_bytes_max)")]
    AllFull {
        /// The total size of the messages of all devices.
        bytes: u64,
    },
    /// The disk is full.
    #[error("not enough disk space for a message for device {device}")]
    NoRoom {
        /// The device.
        device: DeviceName,
    },
    /// The device is at its limit, but its entries are still being loaded. Expired messages among them may
    /// free capacity.
    #[error("the index entries of device {device} are not loaded yet")]
    NotInMemory {
        /// The device.
        device: DeviceName,
    },
    /// The park area is full.
    #[error("the park area holds {} and {bytes} bytes, which is its limit", crate::message_count(.messages))]
    ParkFull {
        /// The number of parked messages.
        messages: u64,
        /// The total size of the parked messages.
        bytes: u64,
    },
    /// The message exceeds the frame size or the maximum size of a device message.
    #[error("a message of {bytes} bytes for device {device} is longer than {max}")]
    TooBig {
        /// The device.
        device: DeviceName,
        /// The combined size of the payload and envelope.
        bytes: usize,
        /// The size limit that was exceeded.
        max: usize,
    },
    /// The message's user is not one of the group's senders.
    #[doc(hidden)]
    #[error("user {user:?} may not send to {address} ([[group]] senders, [devices] group_senders)")]
    SenderNotAllowed {
        /// The address of the group or class.
        address: DeviceName,
        /// The user in the message's descriptor.
        user: UserId,
    },
    /// The message, or all parts of a split message, would exceed a gateway-wide limit even in an empty store.
    #[doc(hidden)]
    #[error("it needs {needed} {unit} at once, but [devices] total_{unit}_max is {max}")]
    NeverFits {
        /// `messages` or `bytes`.
        unit: &'static str,
        /// The amount that the message needs.
        needed: u64,
        /// The limit.
        max: u64,
    },
    /// The message's tracking options are refused.
    #[doc(hidden)]
    #[error(transparent)]
    Tracking(TrackingError),
    /// The hub's queue for a member is full.
    #[doc(hidden)]
    #[error(
        "the queue for member {0} is full ([sharding] queue_messages_max, queue_bytes_max); see `members list`"
    )]
    MemberQueueFull(QMgrName),
    /// The message has reached a member of a sharded gateway, or a hub whose store has changed.
    #[doc(hidden)]
    #[error(
        "only the hub takes messages; a new or restored one waits a few seconds for its members, and then for `members accept` if `members list` says so"
    )]
    NotRouting,
    /// An earlier message with the same MsgId is being cancelled while slots move.
    #[doc(hidden)]
    #[error("the members have yet to answer a cancellation of this MsgId; see `members list`")]
    BehindCancellation,
    /// A scheduled message must enter first, and no further one can be held.
    #[doc(hidden)]
    #[error(
        "a scheduled message for its destination must enter first, or the limit for held messages is reached"
    )]
    BehindScheduled,
    /// The destination refuses a due message, and no more can wait behind it.
    #[doc(hidden)]
    #[error(
        "an earlier message for its destination is due but refused, and too many wait behind it; see `status`"
    )]
    TooManyFollowers,
    /// The message may be a duplicate of one that has expired on another route.
    #[doc(hidden)]
    #[error(
        "exit {exit}: an earlier message with its key {} was sent elsewhere, and has expired before its receiver responded; \
         this one can be retried after that response",
        .key.escape_debug()
    )]
    KeyInDoubt {
        /// The exit that has claimed the key.
        exit: String,
        /// The key.
        key: String,
    },
}

impl EnqueueError {
    /// Returns the reason code for the dead-letter header.
    pub fn reason(&self) -> Reason {
        match self {
            Self::UnknownDevice { .. } => Reason::UNKNOWN_REMOTE_Q_MGR,
            Self::BadQueueName { .. } => Reason::UNKNOWN_OBJECT_NAME,
            Self::Full { .. } | Self::ClassFull { .. } | Self::TooManyFollowers => Reason::Q_FULL,
            Self::UnknownClass { .. } => Reason::UNKNOWN_OBJECT_Q_MGR,
            Self::SenderNotAllowed { .. } => Reason::NOT_AUTHORIZED,
            Self::Tracking(error) => error.reason(),
            Self::Disabled { .. } => Reason::PUT_INHIBITED,
            Self::AllFull { .. } | Self::TooMany { .. } | Self::ParkFull { .. } => {
                Reason::Q_SPACE_NOT_AVAILABLE
            }
            Self::NoRoom { .. } => Reason::STORAGE_MEDIUM_FULL,
            Self::NotInMemory { .. }
            | Self::MemberQueueFull(_)
            | Self::NotRouting
            | Self::BehindCancellation
            | Self::BehindScheduled => Reason::STORAGE_NOT_AVAILABLE,
            Self::KeyInDoubt { .. } => Reason::UOW_IN_PROGRESS,
            Self::TooBig { .. } | Self::NeverFits { .. } => Reason::MSG_TOO_BIG_FOR_Q,
        }
    }

    /// Returns whether the condition can clear without intervention. In that case the gateway pauses
    /// accepting all new messages (store.md#a-full-or-failing-disk).
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::AllFull { .. } | Self::TooMany { .. } | Self::NoRoom { .. })
            || self.reason() == Reason::STORAGE_NOT_AVAILABLE
    }
}

/// Why a message's tracking options, or a cancellation, are refused.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TrackingError {
    /// The replacement key has this size, which exceeds the limit.
    #[error("the property {REPLACE} has {0} bytes; the limit is {KEY_BYTES_MAX}")]
    KeyTooLong(usize),
    /// The replacement key is empty, or has another type.
    #[error("the property {REPLACE} must be a non-empty string or an integer")]
    KeyType,
    /// This property is not a boolean.
    #[error("the property {0} must be true or false")]
    FlagType(&'static str),
    /// Replacing one part would corrupt the whole.
    #[error("a segment, or a message in an MQ message group, cannot have the property {REPLACE}")]
    Partial,
    /// The summary would have no destination.
    #[error("a message with the property {SUMMARY} needs a reply-to queue")]
    NoReplyQueue,
    /// An older program may still take over the store.
    #[error("the mirrored store cannot hold delivery records yet; upgrade every node and run `ha upgrade`")]
    StoreNotUpgraded,
    /// No record has this MsgId.
    #[error(
        "message {0} has no delivery record: it may still be on a transmission queue, have been refused (see `trace`), \
         have finished long ago, or have gone to one device without the property {TRACK}"
    )]
    NoRecord(MsgId),
    /// This user may not cancel the message.
    #[error("user {0:?} did not send that message, and is not in [devices] cancel_users")]
    NotSender(UserId),
    /// A property has an invalid value.
    #[error("the property {name} must be {expected}")]
    InvalidValue {
        /// The property.
        name: &'static str,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// A property has no meaning for this message.
    #[error("the property {name} needs {needed}")]
    Needs {
        /// The property.
        name: &'static str,
        /// A description of the missing requirement.
        needed: &'static str,
    },
    /// A wave names this group, which does not exist.
    #[error("the property {WAVES} names {0}, which is not a group or class")]
    UnknownWave(DeviceName),
    /// Too many messages of this kind are kept.
    #[error(
        "the gateway keeps {max} messages with the property {name}, which is its limit; cancel one first"
    )]
    TooManyKept {
        /// The property that asks to keep the message.
        name: &'static str,
        /// The limit.
        max: usize,
    },
    /// The kept messages would be too large together.
    #[error(
        "with this {name}, the scheduled and current messages and the rollouts would exceed {max} bytes; cancel one first"
    )]
    KeptTooLarge {
        /// The property that asks to keep the message.
        name: &'static str,
        /// The limit.
        max: u64,
    },
    /// The message with this MsgId has no waves.
    #[error("message {0} is not a rollout: it has no property {WAVES}, or was put at a peer")]
    NoRollout(MsgId),
    /// The message with this MsgId is not known as a version.
    #[error(
        "message {0} cannot be rolled back: it needs the property {REPLACE}, and {RETAIN} or {WAVES}, and must have been released by this gateway; `deliveries cancel` withdraws any message, also a scheduled one"
    )]
    NoVersion(MsgId),
    /// A node or member could not follow a rollback.
    #[error("a node or member runs an older program, which cannot roll back; upgrade it first")]
    OlderReader,
    /// The rollout has ended in this way.
    #[error("the rollout has ended ({0})")]
    RolloutEnded(&'static str),
    /// The message of a completed rollout is gone.
    #[error("message {0} is no longer kept: it was replaced or cancelled, has expired, or is too old")]
    NoLongerKept(MsgId),
    /// A device has reported a result for this MsgId, but has no such copy.
    #[error("the device has not received a message {0} with the property {RESULT}, or its record is gone")]
    NoCopy(MsgId),
    /// A device has reported a failure after a success.
    #[error("the device has already reported message {0} as applied")]
    AlreadyApplied(MsgId),
}

impl TrackingError {
    /// Returns the reason code for the dead-letter header.
    pub fn reason(&self) -> Reason {
        match self {
            Self::KeyTooLong(_) => Reason::PROPERTY_VALUE_TOO_BIG,
            Self::KeyType | Self::FlagType(_) => Reason::PROPERTY_TYPE_ERROR,
            Self::Partial => Reason::MSG_FLAGS_ERROR,
            Self::NoReplyQueue => Reason::MISSING_REPLY_TO_Q,
            Self::StoreNotUpgraded | Self::OlderReader => Reason::FUNCTION_NOT_SUPPORTED,
            Self::NoRecord(_)
            | Self::NoCopy(_)
            | Self::NoRollout(_)
            | Self::NoVersion(_)
            | Self::RolloutEnded(_)
            | Self::NoLongerKept(_) => Reason::NO_MSG_AVAILABLE,
            Self::InvalidValue { .. } | Self::Needs { .. } | Self::UnknownWave(_) => {
                Reason::PROPERTY_TYPE_ERROR
            }
            Self::TooManyKept { .. } | Self::KeptTooLarge { .. } => Reason::Q_FULL,
            Self::AlreadyApplied(_) => Reason::FEEDBACK_ERROR,
            Self::NotSender(_) => Reason::NOT_AUTHORIZED,
        }
    }
}

/// Why a device could not be added, removed or reset.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OnboardError {
    /// The device does not exist.
    #[error("device {device} is not known")]
    Unknown {
        /// The device.
        device: DeviceName,
    },
    /// The device already exists.
    #[error("device {device} exists already")]
    Exists {
        /// The device.
        device: DeviceName,
    },
    /// The disk is full.
    #[error("not enough disk space for device {device}")]
    NoRoom {
        /// The device.
        device: DeviceName,
    },
    /// The device has in-doubt messages that would be returned or purged.
    #[error(
        "device {device} may have {} that it has not confirmed; wait until it connects, or force the operation", crate::message_count(.messages)
    )]
    InDoubt {
        /// The device.
        device: DeviceName,
        /// The number of messages in doubt.
        messages: usize,
    },
    /// The device is paused or disabled, so it would never fetch its messages.
    #[error("device {device} is paused or disabled and cannot fetch its messages: resume or enable it first")]
    CannotDrain {
        /// The device.
        device: DeviceName,
    },
    /// The device is being moved between two gateways.
    #[error(
        "device {device} is being moved between this gateway and {peer}; wait for the move to finish, or abandon it"
    )]
    Moving {
        /// The device.
        device: DeviceName,
        /// The other gateway.
        peer: QMgrName,
    },
    /// The device has moved to another gateway.
    #[error("device {device} was moved to gateway {peer}; run the command there")]
    Moved {
        /// The device.
        device: DeviceName,
        /// The other gateway.
        peer: QMgrName,
    },
    /// The device's messages are being forwarded to another gateway.
    #[error(
        "messages of device {device} are being forwarded, and gateway {peer} may have them; try again after it has responded, or if it is lost for good, after removing its [[peer]] section and reloading"
    )]
    Forwarding {
        /// The device.
        device: DeviceName,
        /// The other gateway.
        peer: QMgrName,
    },
    /// The device still has messages.
    #[error("device {device} still has {}: remove it in mode drain, return or purge", crate::message_count(.messages))]
    HasMessages {
        /// The device.
        device: DeviceName,
        /// The number of messages that are waiting, in doubt or not yet committed.
        messages: usize,
    },
}

/// Why the members of a group cannot be changed.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// A device is unknown, or belongs to a move.
    #[error(transparent)]
    Device(#[from] OnboardError),
    /// The address is that of a class.
    #[error("{0} is a class, whose members follow from its pattern; choose another name for the group")]
    Class(DeviceName),
    /// The address is [`ALL_DEVICES`].
    #[error("{ALL_DEVICES} always has every device")]
    AllDevices,
    /// The device is a member because of its name.
    #[error(
        "device {device} is a member because it matches {pattern}; change the pattern in the configuration"
    )]
    MatchesPattern {
        /// The device.
        device: DeviceName,
        /// The group's pattern.
        pattern: String,
    },
    /// The name of a new group is probably a typing error.
    #[error("{new} differs only in case from {existing}")]
    OtherCase {
        /// The address of the new group.
        new: DeviceName,
        /// The address of an existing group or class.
        existing: DeviceName,
    },
    /// There are too many groups for a new one.
    #[error("{GROUPS_MAX} groups have added members, which is the limit; remove the members of one first")]
    TooMany,
    /// An older program, which cannot read group members, may still take over the store.
    #[error("the mirrored store cannot hold group members yet; upgrade every node and run `ha upgrade`")]
    StoreNotUpgraded,
}

/// The reason why a move command was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The device does not exist, or is already being moved or has moved.
    #[error(transparent)]
    Device(#[from] OnboardError),
    /// The gateway is not a configured peer.
    #[error("gateway {0} is not known: both gateways need a [[peer]] for the other in their configuration")]
    UnknownPeer(QMgrName),
    /// The device is being removed.
    #[error("device {0} is being removed; `devices enable` cancels the removal")]
    Retiring(DeviceName),
    /// There is no move to abandon.
    #[error(
        "device {0} is not being moved from here; a move can be abandoned only at the gateway that started it, before it completes"
    )]
    NotLeaving(DeviceName),
}

/// Why a device cannot be adopted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// The device does not exist.
    #[error(transparent)]
    Device(#[from] OnboardError),
    /// This gateway serves the device already.
    #[error("device {0} has not moved away, and is not held by an unfinished move")]
    NotMoving(DeviceName),
    /// The device has moved away, and its remaining messages are being removed.
    #[error("device {0} is being removed")]
    Retiring(DeviceName),
    /// The other gateway is still a peer, so both gateways could end up serving the device.
    #[error(
        "gateway {peer} may already serve device {device}; if that gateway is lost for good, remove its [[peer]] section, reload, and try again"
    )]
    StillAPeer {
        /// The device.
        device: DeviceName,
        /// The other gateway.
        peer: QMgrName,
    },
}

/// A recovery failure, caused by data in the store that the area cannot have written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// A stored value cannot be decoded.
    #[error("the record under key {key:02x?} is not readable: {error}")]
    Value {
        /// The key.
        key: Vec<u8>,
        /// The decoding error.
        error: DecodeError,
    },
    /// A key is unknown, or refers to a device that does not exist.
    #[error("the key {key:02x?} does not belong to the device message store, or its device does not exist")]
    Key {
        /// The key.
        key: Vec<u8>,
    },
    /// A message belongs to a device that does not exist.
    #[error("message {id} is for device number {number}, which does not exist")]
    Orphan {
        /// The id of the message.
        id: Id,
        /// The number of the missing device.
        number: u32,
    },
}
