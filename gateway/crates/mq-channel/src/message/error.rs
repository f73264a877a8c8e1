//! The ways in which a message channel ends or fails.

use mq_wire::{SegmentType, StatusCode};

use crate::error::PeerError;

/// An error that ended a message channel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MessageError {
    /// The peer violated the protocol.
    #[error("protocol violation by the partner: {0}")]
    Peer(#[from] PeerError),
    /// The peer refused or ended the channel with a status code.
    #[error("the partner ended the channel with status {code}")]
    Refused {
        /// The status code.
        code: StatusCode,
        /// The value that accompanies some codes, such as the expected sequence number.
        value: Option<u32>,
    },
    /// A message has an unexpected sequence number.
    #[error("the message has sequence number {found}, but {expected} was expected")]
    Sequence {
        /// The message's sequence number.
        found: u32,
        /// The expected sequence number.
        expected: u32,
    },
    /// A message exceeds the negotiated maximum length.
    #[error("a message of {length} bytes exceeds the negotiated limit of {max}")]
    MessageLength {
        /// The message length in bytes.
        length: u32,
        /// The limit in bytes.
        max: u32,
    },
    /// A message has a missing or extra segment.
    #[error("the segments of message {sequence} are not consecutive")]
    Segments {
        /// The message's sequence number.
        sequence: u32,
    },
    /// Negotiation failed.
    #[error("cannot negotiate {what}: {ours} here, {theirs} at the peer")]
    Negotiation {
        /// The attribute that could not be negotiated.
        what: &'static str,
        /// The local value.
        ours: i64,
        /// The peer's value.
        theirs: i64,
    },
    /// The peer closed the socket.
    #[error("the partner closed the socket {0}")]
    Closed(&'static str),
    /// The peer timed out.
    #[error("timed out waiting for the partner {0}")]
    Silent(&'static str),
}

impl MessageError {
    /// Returns the status code to send to the peer, if any, and its accompanying value.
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

/// The attribute name in a SEQWRAP mismatch error, which has its own status code.
pub(crate) const WRAP: &str = "SEQWRAP";

pub(crate) fn unexpected(segment: SegmentType, state: &'static str) -> MessageError {
    PeerError::Unexpected { segment, state }.into()
}

/// How a channel ended normally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelEnd {
    /// The peer ended the channel with a STATUS segment.
    Said,
    /// The peer closed the socket between batches without sending a status.
    Silent,
}
