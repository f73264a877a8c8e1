//! Connection errors, grouped by which side caused them. Every [`ConnectionError`] closes the connection.

use mq_wire::{Ccsid, DecodeError, Reason, SegmentType, SocketActionType, StatusCode};

/// The reason why a connection failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The peer violated the protocol.
    #[error("protocol violation by the peer: {0}")]
    Peer(#[from] PeerError),
    /// The peer refused or ended the channel with a status code.
    #[error("the peer ended the channel with status {0}")]
    Refused(StatusCode),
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
    /// The user id or password cannot be written in the queue manager's character set.
    #[error("the user id or password has a character that the queue manager's CCSID {} cannot represent", .0.0)]
    Credentials(Ccsid),
    /// The peer closed the socket without ending the channel.
    #[error("the peer closed the socket {0}")]
    Closed(&'static str),
    /// The peer timed out.
    #[error("timed out waiting for the peer {0}")]
    Silent(&'static str),
    /// No call arrived within the channel's disconnect interval (DISCINT).
    #[error("no call arrived within the channel's disconnect interval")]
    Idle,
    /// The caller used the state machine incorrectly.
    #[error("invalid use of the connection: {0}")]
    Owner(#[from] UsageError),
}

impl ConnectionError {
    /// Returns the reason code to report to an application. Refusals and handshake failures have specific
    /// reason codes. Protocol violations, timeouts and a closed socket are reported as a broken connection.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Refused(code) => refusal_reason(*code),
            Self::Negotiation { .. } => Reason::CHANNEL_CONFIG_ERROR,
            Self::Credentials(_) => Reason::NOT_AUTHORIZED,
            Self::Owner(_) => Reason::UNEXPECTED_ERROR,
            Self::Peer(_) | Self::Closed(_) | Self::Silent(_) | Self::Idle => Reason::CONNECTION_BROKEN,
        }
    }

    /// Returns the status code to send to the peer, if any.
    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Peer(error) => Some(error.status()),
            Self::Negotiation { .. } => Some(StatusCode::NEGOTIATION_FAILED),
            Self::Credentials(_) => Some(StatusCode::CCSID_NOT_SUPPORTED),
            Self::Silent(_) => Some(StatusCode::TIMEOUT_EXPIRED),
            Self::Owner(_) => Some(StatusCode::QM_UNAVAILABLE),
            Self::Refused(_) | Self::Closed(_) | Self::Idle => None,
        }
    }
}

/// A protocol violation by the peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// A segment's body cannot be decoded.
    #[error("{segment}: {error}")]
    Decode {
        /// The type of the segment.
        segment: SegmentType,
        /// The structure, field and offset at which decoding failed.
        error: DecodeError,
    },
    /// A segment header is invalid.
    #[error("invalid segment header: {0}")]
    Header(DecodeError),
    /// A segment header does not match the negotiated conversation sharing.
    #[error("a segment header does not match the negotiated conversation sharing")]
    HeaderKind,
    /// A segment is compressed, although compression is never negotiated.
    #[error("{0}: a compressed segment")]
    Compressed(SegmentType),
    /// The peer is not an MQI client, but for example a sender or requester channel.
    #[error("the partner is not an MQ client, and this is a server-connection channel")]
    NotAClient,
    /// A later initial data segment names a different channel than the first.
    #[error("the second initial data segment names a different channel")]
    OtherChannel,
    /// The segment type is unknown.
    #[error("{0}: not known")]
    Unknown(SegmentType),
    /// The segment type is not valid in the current state.
    #[error("{segment} {state}")]
    Unexpected {
        /// The type of the segment.
        segment: SegmentType,
        /// A description of the connection's state.
        state: &'static str,
    },
    /// A call is longer than the negotiated message length allows.
    #[error("{segment} of more than {max} bytes")]
    CallLength {
        /// The type of the call.
        segment: SegmentType,
        /// The limit in bytes.
        max: usize,
    },
    /// A conversation was not started, was started twice, or exceeds the negotiated limit.
    #[error("conversation {0} does not exist or cannot be started")]
    Conversation(u32),
    /// A socket action other than starting or ending a conversation.
    #[error("socket action {0}")]
    SocketAction(SocketActionType),
    /// The FIRST and LAST flags of a call's segments are inconsistent.
    #[error("{0}: its segments are out of order")]
    Continuation(SegmentType),
    /// A reply does not match its request.
    #[error("{0}: contains more data than was requested")]
    Answer(SegmentType),
}

impl PeerError {
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Decode { .. } => StatusCode::PROTOCOL_INVALID_DATA,
            Self::Header(error) if error.field == "SegmentLength" => StatusCode::PROTOCOL_LENGTH,
            Self::Header(_) | Self::HeaderKind => StatusCode::PROTOCOL_ID,
            Self::CallLength { .. } => StatusCode::PROTOCOL_LENGTH,
            Self::NotAClient => StatusCode::CHANNEL_WRONG_TYPE,
            Self::OtherChannel => StatusCode::PROTOCOL_INVALID_DATA,
            Self::Compressed(_) => StatusCode::PROTOCOL_GENERAL,
            Self::Unknown(_) => StatusCode::PROTOCOL_SEGMENT_TYPE,
            Self::SocketAction(_) => StatusCode::SOCKET_ACTION_TYPE,
            Self::Conversation(_) => StatusCode::CONV_ID_ERROR,
            Self::Unexpected { .. } | Self::Continuation(_) | Self::Answer(_) => StatusCode::PROTOCOL_SEGMENT,
        }
    }
}

/// Incorrect use of a state machine by its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UsageError {
    /// A channel was accepted or refused, but none was requested.
    #[error("a channel was accepted or refused that was not requested")]
    NoChannelRequested,
    /// The call is not waiting for a reply.
    #[error("a reply to a call that does not expect one")]
    NoSuchCall,
    /// The reply does not match the request.
    #[error("a reply that does not match the {0}")]
    WrongReply(&'static str),
    /// The reply has more data than the client's buffer holds.
    #[error("{length} bytes for a buffer of {buffer_length}")]
    TooMuchData {
        /// The length of the reply's data, in bytes.
        length: usize,
        /// The length of the client's buffer, in bytes.
        buffer_length: u32,
    },
    /// The call is not allowed, for example because another call is in progress or the connection is not
    /// established.
    #[error("a call {0}")]
    CallNotPossible(&'static str),
    /// A message exceeds the channel's maximum length.
    #[error("{length} bytes of data, where the channel allows {max}")]
    MessageLength {
        /// The message length in bytes.
        length: usize,
        /// The limit in bytes.
        max: u32,
    },
}

fn refusal_reason(code: StatusCode) -> Reason {
    match code {
        StatusCode::NO_CHANNEL => Reason::UNKNOWN_CHANNEL_NAME,
        StatusCode::CHANNEL_WRONG_TYPE => Reason::CHANNEL_CONFIG_ERROR,
        StatusCode::CONNECTION_LIMIT => Reason::MAX_CONNS_LIMIT_REACHED,
        StatusCode::CIPHER_SPEC | StatusCode::PEER_NAME | StatusCode::SSL_REFRESHING => Reason(2397),
        StatusCode::STANDBY_Q_MGR => Reason(2543),
        StatusCode::CHANNEL_UNAVAILABLE | StatusCode::CLOSED_BY_EXIT => Reason::CHANNEL_NOT_AVAILABLE,
        StatusCode::SECURITY_FAILURE => Reason::NOT_AUTHORIZED,
        StatusCode(0x0A..=0x12) => Reason::CHANNEL_CONFIG_ERROR,
        _ => Reason::Q_MGR_NOT_AVAILABLE,
    }
}
