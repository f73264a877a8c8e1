//! The result of executing a command.

use mq_wire::Reason;

use crate::amq::Amq;
use crate::command::{Command, Name, Pattern};
use crate::kind::{Kinds, ObjectKind};
use crate::value::Value;
use crate::words::Attribute;

/// The queue manager's response to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The command succeeded.
    Done {
        /// The success message.
        message: Amq,
    },
    /// The objects that a DISPLAY found. There is at least one.
    Displayed(Vec<DisplayedObject>),
    /// The command failed and changed nothing.
    Failed(Refusal),
}

impl Outcome {
    /// Returns the outcome that reports the success of `command`.
    pub fn done(command: &Command) -> Self {
        command
            .success_message()
            .map_or_else(|| Self::Displayed(Vec::new()), |message| Self::Done { message })
    }

    /// Returns the outcome of a DISPLAY, which fails if `objects` is empty.
    pub fn displayed(objects: Vec<DisplayedObject>, kinds: Kinds, pattern: Pattern) -> Self {
        if objects.is_empty() {
            return Self::Failed(Refusal::NoneFound { kinds, pattern });
        }
        Self::Displayed(objects)
    }
}

/// An object with its requested attributes, in the order of
/// [`Display::attributes`](crate::Display::attributes).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisplayedObject {
    /// The object kind.
    pub kind: ObjectKind,
    /// The object name.
    pub name: Name,
    /// The attributes to show after name and type.
    pub attributes: Vec<(Attribute, Value)>,
}

/// The reason why the queue manager rejected a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The object does not exist, or has a different kind than the command specifies.
    #[error("the {kind} {name} does not exist")]
    NotFound {
        /// The requested kind.
        kind: ObjectKind,
        /// The name of the object, or the name given in LIKE.
        name: Name,
    },
    /// A DISPLAY found nothing.
    #[error("no {} matches {pattern}", kinds.single().map_or_else(|| "object".to_owned(), |kind| kind.to_string()))]
    NoneFound {
        /// The requested kinds.
        kinds: Kinds,
        /// The name or generic name.
        pattern: Pattern,
    },
    /// An object with this name already exists.
    #[error("{name} already exists; use REPLACE to replace an object of the same type")]
    Exists {
        /// The kind that the command tried to define.
        kind: ObjectKind,
        /// The object name.
        name: Name,
    },
    /// The object is in use.
    #[error("{name} is in use")]
    InUse {
        /// The object name.
        name: Name,
    },
    /// The queue still holds messages.
    #[error("the queue {name} holds messages; use PURGE to delete them with it")]
    NotEmpty {
        /// The queue name.
        name: Name,
    },
    /// An attribute conflicts with other attributes or with the object's state.
    #[error("{attribute} of {name}: {why}")]
    Attribute {
        /// The object name.
        name: Name,
        /// The offending attribute.
        attribute: Attribute,
        /// A description of the conflict.
        why: String,
    },
    /// A required attribute is missing.
    #[error("{attribute} of {name} is missing: a {kind} needs it")]
    Missing {
        /// The object kind.
        kind: ObjectKind,
        /// The object name.
        name: Name,
        /// The missing attribute.
        attribute: Attribute,
    },
    /// The object's state does not allow the command, for example because it is already running or already
    /// stopped.
    #[error("{name}: {why}")]
    State {
        /// The object name.
        name: Name,
        /// The AMQ message to report.
        message: Amq,
        /// A description of the state.
        why: String,
    },
    /// Any other failure, identified by a reason code.
    #[error("{name}: reason {reason}")]
    Reason {
        /// The object name.
        name: Name,
        /// The reason code.
        reason: Reason,
    },
    /// LIKE names an object of another type.
    #[error("{name} is not a {kind}; LIKE needs an object of the same type")]
    Unlike {
        /// The kind being defined.
        kind: ObjectKind,
        /// The name given in LIKE.
        name: Name,
    },
}

impl Refusal {
    /// Returns the AMQ message for this error.
    pub fn amq(&self) -> Amq {
        match self {
            Self::NotFound { kind, .. } => Amq::not_found(*kind),
            Self::NoneFound { kinds, .. } => kinds.iter().next().map_or(Amq::NOT_FOUND, Amq::not_found),
            Self::Exists { kind, .. } if kind.is_channel() => Amq::CHANNEL_EXISTS,
            Self::Exists { .. } => Amq::EXISTS,
            Self::Unlike { .. } => Amq::LIKE_OF_OTHER_TYPE,
            Self::InUse { .. } => Amq::IN_USE,
            Self::NotEmpty { .. } => Amq::QUEUE_NOT_EMPTY,
            Self::Missing { attribute: Attribute::CONNAME, .. } => Amq::NO_CONNECTION_NAME,
            Self::Attribute { .. } | Self::Missing { .. } => Amq::SYNTAX,
            Self::State { message, .. } => *message,
            Self::Reason { reason, .. } if *reason == Reason::NOT_AUTHORIZED => Amq::NOT_AUTHORIZED,
            Self::Reason { .. } => Amq::UNEXPECTED,
        }
    }
}
