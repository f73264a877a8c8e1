//! Why a message channel is over.

use mq_wire::{SegmentType, StatusCode};

use crate::error::PeerError;

/// What ended a message channel out of order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The partner did what the protocol does not allow.
    #[error("protocol violation by the partner: {0}")]
    Peer(#[from] PeerError),
    /// The partner refused, or ended the channel, with a status.
    #[error("the partner ended the channel with status {code}")]
    Refused {
        /// Why.
        code: StatusCode,
        /// What comes with some codes: the sequence number that was expected, say.
        value: Option<u32>,
    },
    /// A message has another number than the one that is next.
    #[error("the message has sequence number {found}, but {expected} was expected")]
    Sequence {
        /// Its number.
        found: u32,
        /// The next one.
        expected: u32,
    },
    /// A message is longer than was agreed.
    #[error("a message of {length} bytes exceeds the negotiated limit of {max}")]
    MessageLength {
        /// Its bytes.
        length: u32,
        /// The most.
        max: u32,
    },
    /// A segment of a message is missing, or one too many is there.
    #[error("the segments of message {sequence} are not consecutive")]
    Segments {
        /// The message.
        sequence: u32,
    },
    /// The two ends cannot agree.
    #[error("cannot negotiate {what}: {ours} here, {theirs} at the peer")]
    Negotiation {
        /// The attribute.
        what: &'static str,
        /// What this end has.
        ours: i64,
        /// What the partner has.
        theirs: i64,
    },
    /// The partner closed the socket.
    #[error("the partner closed the socket {0}")]
    Closed(&'static str),
    /// The partner took too long.
    #[error("timed out waiting for the partner {0}")]
    Silent(&'static str),
}

impl MessageError {
    /// The status that tells the partner, where there is something to tell, and what comes with it.
    pub(crate) fn status(&self) -> Option<(StatusCode, Option<u32>)> {
        Some(match self {
            Self::Peer(error) => (error.status(), None),
            Self::Sequence { expected, .. } => (StatusCode::MSG_SEQUENCE_ERROR, Some(*expected)),
            Self::MessageLength { max, .. } => (StatusCode::MESSAGE_LENGTH, Some(*max)),
            Self::Segments { .. } => (StatusCode::SEGMENT_NUMBER, None),
            Self::Negotiation { what: WRAP, .. } => (StatusCode::WRAP_VALUE, None),
            Self::Negotiation { .. } => (StatusCode::NEGOTIATION_FAILED, None),
            Self::Silent(_) => (StatusCode::TIMEOUT_EXPIRED, None),
            Self::Refused { .. } | Self::Closed(_) => return None,
        })
    }
}

/// The name of SEQWRAP where it differs: that has a status of its own.
pub(crate) const WRAP: &str = "SEQWRAP";

pub(crate) fn unexpected(segment: SegmentType, state: &'static str) -> MessageError {
    PeerError::Unexpected { segment, state }.into()
}

/// How a channel ended in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelEnd {
    /// The partner said so.
    Said,
    /// The partner just closed the socket, between batches.
    Silent,
}
