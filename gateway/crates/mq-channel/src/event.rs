//! Events that the server end of a channel reports to its caller.

use bytes::Bytes;
use mq_wire::{Ccsid, ChannelName, Chars, QMgrName};

use crate::error::ConnectionError;
use crate::request::Request;

/// Links an [`Event::Call`] to its reply. Ids are never reused on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId {
    pub(crate) conversation: u32,
    pub(crate) number: u64,
}

/// An event that the caller of a server connection must handle.
#[expect(clippy::large_enum_variant, reason = "rarely moved, and boxing would allocate on every call")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A client requests a channel. Respond with `channel_accepted` or `channel_refused`.
    ChannelRequested(ChannelRequest),
    /// Data from the client's security exit, on a channel with exits. Respond with `security_reply` or
    /// `close_with`.
    Security(Bytes),
    /// An MQI call. Respond with exactly one `reply`.
    Call {
        /// The call's conversation, or 0 on an unshared connection. The first call of every conversation is
        /// MQCONN.
        conversation: u32,
        /// The id to pass back with the reply.
        call: CallId,
        /// The decoded request.
        request: Request,
    },
    /// A conversation on a shared socket has ended, normally or not. The caller must back out its uncommitted
    /// work. Its pending calls need no reply, and late replies are ignored. Other conversations continue.
    ConversationEnded {
        /// The conversation that ended.
        conversation: u32,
    },
    /// The client disconnected normally after MQDISC. No further events follow.
    Ended,
}

/// An [`Event`], or an event that occurs only with
/// [`ServerConnection::with_jms`](crate::ServerConnection::with_jms).
#[derive(Debug)]
#[non_exhaustive]
pub enum ServerEvent {
    /// Any event other than a call.
    Basic(Event),
    /// Like [`Event::Call`]. A conversation may have one pending get per handle, plus one other call.
    Call {
        /// The call's conversation.
        conversation: u32,
        /// The id to pass back with the reply.
        call: CallId,
        /// The decoded request.
        request: Request,
        /// Parameters that [`Request`] has no field for.
        details: CallDetails,
    },
    /// Cancels a get. The caller replies with reason 2107 immediately if the get is still waiting, or sends
    /// its normal reply if it has completed.
    CancelGet {
        /// The get to cancel.
        call: CallId,
    },
    /// A conversation requests that the waiting gets of a connection end with reason 2107. The
    /// acknowledgement is already queued, so the client receives it as soon as the output is sent.
    Interrupt {
        /// The requesting conversation.
        conversation: u32,
        /// The id of the target connection, from its MQCONN reply.
        connection_id: [u8; 24],
    },
    /// Like [`Event::ConversationEnded`], but caused by a protocol violation. Other conversations on the
    /// socket continue.
    ConversationFailed {
        /// The conversation that failed.
        conversation: u32,
        /// The protocol violation.
        error: ConnectionError,
    },
}

impl From<Event> for ServerEvent {
    fn from(event: Event) -> Self {
        Self::Basic(event)
    }
}

/// The parts of a call that [`Request`] has no field for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct CallDetails {
    /// For an open, the message selector.
    pub selector: Option<String>,
    /// For a put, the delivery delay in milliseconds.
    pub delay_ms: u32,
    /// For a get on behalf of a message listener, the id shared by the gets that a conversation's listeners
    /// issue together (a round). Serve at most one get per conversation and round, and reply to the others
    /// with reason 2107.
    pub listener_round: Option<u64>,
    /// Whether the get reads ahead into the client's buffer. If so, and the next message is persistent, leave
    /// that message on the queue and reply with reason 2033.
    pub read_ahead: bool,
}

/// The details that a client sends when it requests a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelRequest {
    /// The name of the requested channel.
    pub channel: ChannelName,
    /// The requested queue manager, or blank. MQCONN repeats the name, which should be checked there.
    pub qmgr_name: QMgrName,
    /// Product and version of the client, such as `MQJB09040100`.
    pub product_id: Chars<12>,
    /// The client's FAP level.
    pub fap_level: u8,
}

/// The limits and options of a channel, which the caller supplies in response to [`Event::ChannelRequested`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerChannelConfig {
    /// MAXMSGL: the maximum message length in bytes. The lower of the two ends' values applies.
    pub max_msg_length: u32,
    /// HBINT: the heartbeat interval in seconds, or 0 for no heartbeats. The larger of the two ends' values
    /// applies.
    pub heartbeat_s: u32,
    /// SHARECNV: the maximum number of conversations per socket, or 0 to disable sharing. The lower of the
    /// two ends' values applies.
    pub conversations: u32,
    /// DISCINT: the number of seconds without a call after which a conversation is ended, or 0 for no limit.
    pub idle_s: u32,
    /// Whether passwords may be checked, which requires clients to send them without MQ's unpublished
    /// password protection. Clients do so up to FAP 12.
    pub passwords_in_clear: bool,
    /// The character set of all output, or `None` to use the one in the server configuration.
    pub ccsid: Option<Ccsid>,
    /// For a channel with exits, the number of bytes that each segment reserves for them, at most 1,024. The
    /// socket is then not shared, because each conversation needs its own exit instances.
    pub exit_space: Option<u32>,
}

impl Default for ServerChannelConfig {
    /// Returns the defaults of a channel definition: 4 MiB messages, 300-second heartbeats and 10
    /// conversations.
    fn default() -> Self {
        Self {
            max_msg_length: 4_194_304,
            heartbeat_s: 300,
            conversations: 10,
            idle_s: 0,
            passwords_in_clear: false,
            ccsid: None,
            exit_space: None,
        }
    }
}
