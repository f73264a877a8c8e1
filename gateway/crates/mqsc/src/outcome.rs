//! What the queue manager answers to a command.

use mq_wire::Reason;

use crate::amq::Amq;
use crate::command::{Command, Name, Pattern};
use crate::kind::{Kinds, ObjectKind};
use crate::value::Value;
use crate::words::Attribute;

/// What the queue manager answers to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It has been done.
    Done {
        /// The message that says so.
        message: Amq,
    },
    /// The objects that were asked for; at least one.
    Displayed(Vec<DisplayedObject>),
    /// Nothing was changed.
    Failed(Refusal),
}

impl Outcome {
    /// The command has been done.
    pub fn done(command: &Command) -> Self {
        command.done().map_or_else(|| Self::Displayed(Vec::new()), |message| Self::Done { message })
    }

    /// What a DISPLAY found.
    pub fn displayed(objects: Vec<DisplayedObject>, kinds: Kinds, pattern: Pattern) -> Self {
        if objects.is_empty() {
            return Self::Failed(Refusal::NoneFound { kinds, pattern });
        }
        Self::Displayed(objects)
    }
}

/// An object with the attributes that were asked for, in the order of [`Display::attributes`](crate::Display::attributes).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisplayedObject {
    /// What it is.
    pub kind: ObjectKind,
    /// Its name.
    pub name: Name,
    /// What to show beside name and type.
    pub attributes: Vec<(Attribute, Value)>,
}

/// Why a command was not done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// There is no such object, or it is of another kind than the command says.
    #[error("the {kind} {name} does not exist")]
    NotFound {
        /// The kind that was wanted.
        kind: ObjectKind,
        /// The name: of the object, or of the one named by LIKE.
        name: Name,
    },
    /// A DISPLAY found nothing.
    #[error("no {} matches {pattern}", kinds.single().map_or_else(|| "object".to_owned(), |kind| kind.to_string()))]
    NoneFound {
        /// What was asked for.
        kinds: Kinds,
        /// The name or generic name.
        pattern: Pattern,
    },
    /// There is one of this name already.
    #[error("{name} already exists; use REPLACE to replace an object of the same type")]
    Exists {
        /// The kind that was to be defined.
        kind: ObjectKind,
        /// The name.
        name: Name,
    },
    /// Somebody uses it.
    #[error("{name} is in use")]
    InUse {
        /// The name.
        name: Name,
    },
    /// A queue with messages.
    #[error("the queue {name} holds messages; use PURGE to delete them with it")]
    NotEmpty {
        /// The name.
        name: Name,
    },
    /// An attribute that does not go with the others or with the state of the object.
    #[error("{attribute} of {name}: {why}")]
    Attribute {
        /// The name.
        name: Name,
        /// The attribute at fault.
        attribute: Attribute,
        /// What is wrong.
        why: String,
    },
    /// An attribute that an object of this kind must have.
    #[error("{attribute} of {name} is missing: a {kind} needs it")]
    Missing {
        /// The kind.
        kind: ObjectKind,
        /// The name.
        name: Name,
        /// The attribute.
        attribute: Attribute,
    },
    /// It runs already, or does not run.
    #[error("{name}: {why}")]
    State {
        /// The name.
        name: Name,
        /// The message that says so.
        message: Amq,
        /// The same in words.
        why: String,
    },
    /// Anything else, with the reason code.
    #[error("{name}: reason {reason}")]
    Reason {
        /// The name.
        name: Name,
        /// The reason code.
        reason: Reason,
    },
    /// LIKE names an object of another type.
    #[error("{name} is not a {kind}; LIKE needs an object of the same type")]
    Unlike {
        /// What is being defined.
        kind: ObjectKind,
        /// What LIKE names.
        name: Name,
    },
}

impl Refusal {
    /// The number of its message.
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
