//! Reads the message properties with which a sender requests tracking, replacement and a summary.

use mq_wire::{MsgId, Reason, UserId};

use crate::DeviceMessage;
use crate::fields::Value;

const REPLACE: &str = "mqe_replace";
const SUMMARY: &str = "mqe_summary";
const TRACK: &str = "mqe_track";
const KEY_BYTES_MAX: usize = 128;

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
}

impl TrackingError {
    /// Returns the reason code for the dead-letter header.
    pub fn reason(&self) -> Reason {
        match self {
            Self::KeyTooLong(_) => Reason::PROPERTY_VALUE_TOO_BIG,
            Self::KeyType | Self::FlagType(_) => Reason::PROPERTY_TYPE_ERROR,
            Self::Partial => Reason::MSG_FLAGS_ERROR,
            Self::NoReplyQueue => Reason::MISSING_REPLY_TO_Q,
            Self::StoreNotUpgraded => Reason::FUNCTION_NOT_SUPPORTED,
            Self::NoRecord(_) => Reason::NO_MSG_AVAILABLE,
            Self::NotSender(_) => Reason::NOT_AUTHORIZED,
        }
    }
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) key: Option<Box<str>>,
    pub(super) wants_summary: bool,
    wants_record: bool,
}

impl Options {
    pub(super) fn read(message: &DeviceMessage) -> Result<Self, TrackingError> {
        let flag = |name| match message.properties.get(name) {
            None => Ok(false),
            Some(Value::Boolean(value)) => Ok(*value),
            Some(Value::Ascii(text) | Value::Unicode(text)) => {
                text.to_ascii_lowercase().parse().or(Err(TrackingError::FlagType(name)))
            }
            Some(_) => Err(TrackingError::FlagType(name)),
        };
        let key = message.properties.get(REPLACE).map(read_key).transpose()?;
        let options = Self { key, wants_summary: flag(SUMMARY)?, wants_record: flag(TRACK)? };
        if options.key.is_some() && message.descriptor.msg_flags.is_partial() {
            return Err(TrackingError::Partial);
        }
        if options.wants_summary && message.descriptor.reply_to_q.is_blank() {
            return Err(TrackingError::NoReplyQueue);
        }
        Ok(options)
    }
}

fn read_key(value: &Value) -> Result<Box<str>, TrackingError> {
    let key = match value {
        Value::Ascii(text) | Value::Unicode(text) if !text.is_empty() => text.clone(),
        Value::Int(number) => number.to_string(),
        Value::Long(number) => number.to_string(),
        _ => return Err(TrackingError::KeyType),
    };
    if key.len() > KEY_BYTES_MAX { Err(TrackingError::KeyTooLong(key.len())) } else { Ok(key.into()) }
}
