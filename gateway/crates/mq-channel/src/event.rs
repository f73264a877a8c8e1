//! What the server end of a channel tells its owner.

use bytes::Bytes;
use mq_wire::{Ccsid, ChannelName, Chars, QMgrName};

use crate::error::ConnectionError;
use crate::request::Request;

/// Names a call between [`Event::Call`] and its reply; never used twice on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId {
    pub(crate) conversation: u32,
    pub(crate) number: u64,
}

/// Something that the owner of a server connection has to act upon.
#[expect(clippy::large_enum_variant, reason = "moved once or twice; a box would be one allocation a call")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A client wants this channel: answer with `channel_accepted` or `channel_refused`.
    ChannelRequested(ChannelRequest),
    /// What the client's security exit says, on a channel with exits: answer with `security_reply` or `close_with`.
    Security(Bytes),
    /// A call: answer with exactly one `reply`.
    Call {
        /// The conversation that it belongs to: 0 for the only one of a connection without sharing. The first call of
        /// each is MQCONN.
        conversation: u32,
        /// To be given back with the reply.
        call: CallId,
        /// What is asked.
        request: Request,
    },
    /// A conversation of a shared socket is over, in order or not: what it left open is to be backed out. Its calls
    /// need no reply any more, and one that comes is ignored. Others go on.
    ConversationEnded {
        /// Which.
        conversation: u32,
    },
    /// The client ended in order, after MQDISC: nothing comes any more.
    Ended,
}

/// An [`Event`], or one of those that only occur with [`ServerConnection::with_jms`](crate::ServerConnection::with_jms).
#[derive(Debug)]
#[non_exhaustive]
pub enum ServerEvent {
    /// Any event but a call.
    Basic(Event),
    /// Like [`Event::Call`]. A conversation may have one get open for each handle, beside one other call.
    Call {
        /// The conversation that it belongs to.
        conversation: u32,
        /// To be given back with the reply.
        call: CallId,
        /// What is asked.
        request: Request,
        /// What [`Request`] cannot express.
        details: CallDetails,
    },
    /// If this get still waits, answer it with 2107 now. Otherwise its usual reply follows.
    CancelGet {
        /// The get.
        call: CallId,
    },
    /// A conversation asks to end the waiting gets of a connection with 2107. The client is told that this is done as soon as
    /// the output is sent.
    Interrupt {
        /// The conversation that asks.
        conversation: u32,
        /// The target, as its MQCONN reply named it.
        connection_id: [u8; 24],
    },
    /// Like [`Event::ConversationEnded`], because the conversation violated the protocol. The others on the socket continue.
    ConversationFailed {
        /// Which.
        conversation: u32,
        /// Why.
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
    /// Of an open: the message selector.
    pub selector: Option<String>,
    /// Of a put: milliseconds before the message may be delivered.
    pub delay_ms: u32,
    /// Of a listener's get. Serve at most one get of a conversation's round, and answer the others with 2107.
    pub listener_round: Option<u64>,
    /// Of a get for the client's buffer: if the next message is persistent, leave it and answer 2033.
    pub read_ahead: bool,
}

/// What a client says about itself when it asks for a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelRequest {
    /// The channel.
    pub channel: ChannelName,
    /// The queue manager that it wants, or blank. MQCONN says it again and is the place to check it.
    pub qmgr_name: QMgrName,
    /// Product and version of the client, such as `MQJB09040100`.
    pub product_id: Chars<12>,
    /// Its FAP level.
    pub fap_level: u8,
}

/// What a channel allows; the owner's answer to [`Event::ChannelRequested`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelTerms {
    /// MAXMSGL: longest message in bytes. The lower of both ends' values counts.
    pub max_msg_length: u32,
    /// HBINT: seconds between heartbeats, 0 for none. The larger of both ends' values counts.
    pub heartbeat_s: u32,
    /// SHARECNV: conversations on a socket, 0 for a socket without sharing. The lower of both ends' values counts.
    pub conversations: u32,
    /// DISCINT: seconds without a call after which a conversation is ended, 0 for never.
    pub idle_s: u32,
    /// A password may be checked, so clients must send it without MQ's own unpublished protection. They do so up to FAP 12.
    pub passwords_in_clear: bool,
    /// Character set of everything that is sent; none: that of the configuration.
    pub ccsid: Option<Ccsid>,
    /// Of a channel with exits: the bytes that each segment leaves free for them, 1,024 at most. Such a socket is not shared, as
    /// each conversation has exits of its own.
    pub exit_space: Option<u32>,
}

impl Default for ChannelTerms {
    /// What a channel has when its definition says nothing: 4 MiB, 300 seconds, 10 conversations.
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
