//! Errors of exits and the chain, and their reason codes for the dead-letter header.

use std::fmt::Display;

use std::io;
use std::time::Duration;

use mq_wire::{DecodeError, Reason};

/// MQFB_STOPPED_BY_MSG_EXIT as a reason code. The MQDLH field holds both reason and feedback codes.
pub const STOPPED_BY_MSG_EXIT: Reason = Reason(268);

/// A failure of an exit or of the chain.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExitError {
    /// The exit could not process the message. See [`ExitError::failed`].
    #[error("{why}")]
    Failed {
        /// The reason code for the dead-letter header.
        reason: Reason,
        /// A description of the failure.
        why: String,
    },
    /// The message is malformed.
    #[error("the message cannot be read: {0}")]
    Message(#[from] DecodeError),
    /// An option in the exit's data string is invalid.
    #[error("option {option} of the exit's data: {why}")]
    Option {
        /// The option's name.
        option: String,
        /// A description of the problem and of the expected value.
        why: String,
    },
    /// The exit's code panicked.
    #[error("panicked in {call}: {why}")]
    Panicked {
        /// The method that was called.
        call: &'static str,
        /// The panic's message.
        why: String,
    },
    /// A call timed out.
    #[error("{call} timed out after {limit:?}")]
    Late {
        /// The method that was called.
        call: &'static str,
        /// The limit.
        limit: Duration,
    },
    /// The exit returned an oversized message.
    #[error("returned a message of {bytes} bytes, message_bytes_max is {bytes_max}")]
    TooLarge {
        /// The message's size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The exit returned a message without its transmission queue header.
    #[error("returned a message without its transmission queue header")]
    HeaderLost,
    /// No exit of this kind is registered.
    #[error("unknown exit kind {kind:?}; known kinds are {known}")]
    UnknownKind {
        /// The configured kind.
        kind: String,
        /// The registered kinds.
        known: String,
    },
    /// No undelivered rule of this kind is registered.
    #[error("unknown undelivered rule {kind:?}; known kinds are {known}")]
    UnknownRule {
        /// The configured kind.
        kind: String,
        /// The registered kinds.
        known: String,
    },
    /// An exit could not be started.
    #[error("exit {exit} could not be started: {source}")]
    Start {
        /// The exit's name.
        exit: String,
        /// The cause.
        source: Box<Self>,
    },
    /// A thread could not be created.
    #[error("cannot start a thread for an exit instance: {0}")]
    Thread(#[source] io::Error),
    /// The exit's section of the configuration is invalid.
    #[error("{}:{line}:{column}: {why}", file.display())]
    #[non_exhaustive]
    Configuration {
        /// The configuration file.
        file: std::path::PathBuf,
        /// The line, from 1.
        line: usize,
        /// The column, from 1.
        column: usize,
        /// A description of the problem.
        why: String,
    },
}

impl ExitError {
    /// Creates a processing error. The dead-letter header gets MQFB_STOPPED_BY_MSG_EXIT.
    pub fn failed(why: impl Display) -> Self {
        Self::Failed { reason: STOPPED_BY_MSG_EXIT, why: why.to_string() }
    }

    /// Creates an error for an invalid option in the data string or the options table.
    pub fn option(option: impl Into<String>, why: impl Into<String>) -> Self {
        Self::Option { option: option.into(), why: why.into() }
    }

    /// Returns the reason code for the message's dead-letter header.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Failed { reason, .. } => *reason,
            Self::Message(_) => Reason::XQH_ERROR,
            Self::TooLarge { .. } => Reason::MSG_TOO_BIG_FOR_CHANNEL,
            _ => STOPPED_BY_MSG_EXIT,
        }
    }

    pub(crate) fn during_startup(self, exit: &str) -> Self {
        Self::Start { exit: exit.to_owned(), source: Box::new(self) }
    }
}
