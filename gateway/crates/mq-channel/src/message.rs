//! Both ends of a message channel between queue managers, without I/O.
//!
//! ```text
//!  calling end ──┐                  ┌── SendingEnd     sends messages, requests confirmation of each batch
//!                ├── open channel ──┤
//!  responder ────┘                  └── ReceivingEnd   yields messages, confirms each batch once it is committed
//! ```
//!
//! Which end connects is independent of which end sends. A sender or server connects to a receiver or
//! requester, and sends. A requester connects to a server and receives, or asks a sender to call back. The
//! handshake ([`ChannelCaller`] or [`ChannelResponder`]) therefore produces an [`OpenChannel`], from which either
//! end is created.
//!
//! The application must persist the state that has to survive a crash: the last committed batch and the batch
//! in doubt. It passes that state to the state machines at startup, and they report when it changes.
//!
//! # Protocol assumptions
//!
//! The protocol is unpublished. Where public sources allow several interpretations, this module writes the
//! first and accepts all of them. The table is complete: no other code depends on such a choice.
//!
//! | Item | Sent | Also accepted |
//! |---|---|---|
//! | RESYNC | length and sequence number, with the LUWID in the segment header | no body; length, LUWID and sequence number |
//! | response to RESYNC | RESYNC in the same format, with the receiver's last batch | STATUS with the batch's LUWID: committed, unless it reports a sequence error or batch failure |
//! | batch confirmation | STATUS without a body, with REQUEST_ACCEPTED and the batch's LUWID | any STATUS with the batch's LUWID that is neither an error nor a plain close |
//! | confirmation request | CONFIRM_REQUEST on the last message | a STATUS with CONFIRM_REQUEST after the last message |
//! | RESET | no response requested | a response requested; any response that is not an error |
//! | MSH segment number | starts at 0 | starts at 1; the offset in the message |
//! | MSH in later segments of a message | present | absent |
//! | MSH DataLength | the message bytes in this segment | the length of the whole message |
//! | sequence number of a message outside the batch | 0, and only to another gateway | any; it may or may not consume a number |
//! | heartbeat | CONFIRM_REQUEST requests a response | |
//! | normal close | STATUS without a body, with CLOSE_CHANNEL | CLOSE_CHANNEL with a reason; end of stream between batches |
//! | receiver requests a stop | REQUEST_CLOSE in its next response | CLOSE_CHANNEL |
//! | PING length | includes the length field | excludes it |
//! | requester | CapFlags1 08 | 08 combined with other flags |
//! | calling end with a security exit | CapFlags1 10, then SECURITY as clients send it | |
//! | input of send and receive exits | every segment after the security exchange | |
//! | receiver waiting to retry a message | HEARTBEAT without CONFIRM_REQUEST | silence, for as long as HBINT allows |
//! | sender that will call back | STATUS without a body, with CLOSE_CHANNEL | initial data or nothing, then end of stream |

mod caller;
mod error;
mod receiving;
mod responder;
mod sending;
mod terms;
mod wire;

use std::time::Duration;

use bytes::Bytes;
pub use mq_wire::LastBatch;
use mq_wire::{CapFlags1, InitialData, SegmentHeader, SegmentType};

#[doc(hidden)]
pub use crate::released::message::*;
pub use caller::{ChannelCaller, HandshakeOutcome, SecurityExitInput};
pub use error::{ChannelEnd, MessageError};
pub use receiving::{ReceivedMessage, ReceivingEnd, ReceivingEvent};
pub use responder::{ChannelResponder, ChannelStartRequest};
pub use sending::{SendingEnd, SendingEvent};
pub use terms::{MessageChannelConfig, NegotiatedChannelParams, Partner};

use crate::link::SEGMENT_BYTES_MAX;
use wire::FramedBuffers;

/// A negotiated channel, from which the sending or receiving end is created.
#[derive(Debug)]
pub struct OpenChannel {
    wire: FramedBuffers,
    terms: NegotiatedChannelParams,
    sends: bool,
}

impl OpenChannel {
    /// Returns the negotiated parameters.
    pub fn terms(&self) -> &NegotiatedChannelParams {
        &self.terms
    }

    /// Returns `true` if this end sends messages, and `false` if it receives them.
    pub fn sends(&self) -> bool {
        self.sends
    }

    /// Reserves `space` bytes, at most 1,024, in every later segment for send and receive exits. Returns the
    /// bytes received after the negotiation, which have not passed through the exits yet.
    pub fn reserve_exit_space(&mut self, space: u32) -> Bytes {
        self.wire.reserve_exit_space(space)
    }
}

/// The type of a connection, as detected from its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstSegment {
    /// More bytes are needed.
    Unclear,
    /// Another queue manager is starting a message channel.
    MessageChannel,
    /// An MQ client or an unknown protocol, to be handled by a [`ServerConnection`](crate::ServerConnection).
    Other,
}

impl FirstSegment {
    /// Classifies a connection by its first bytes. Only clients set MQREQUEST in their initial data.
    pub fn detect(bytes: &[u8]) -> Self {
        let Ok(header) = SegmentHeader::peek(bytes, SEGMENT_BYTES_MAX as usize) else { return Self::Other };
        let Some((header, length)) = header else { return Self::Unclear };
        // The offset of CapFlags1, which follows StrucId and FapLevel.
        const CAP_FLAGS_1: usize = 5;
        if header.segment_type != SegmentType::INITIAL_DATA || length < header.length() + InitialData::LEAST {
            return Self::Other;
        }
        match bytes.get(header.length() + CAP_FLAGS_1) {
            None => Self::Unclear,
            Some(flags) if CapFlags1::from_bits_retain(*flags).contains(CapFlags1::MQREQUEST) => Self::Other,
            Some(_) => Self::MessageChannel,
        }
    }
}

/// Returns the sequence number after `sequence`, wrapping from `wrap` to 1.
pub fn next_sequence(sequence: u32, wrap: u32) -> u32 {
    if sequence >= wrap { 1 } else { sequence + 1 }
}

/// Returns how long the peer may be silent while a response or heartbeat is due, or `None` for no limit.
pub fn silence_max(heartbeat_s: u32) -> Option<Duration> {
    let seconds = match heartbeat_s {
        0 => return None,
        1..60 => 2 * u64::from(heartbeat_s),
        60.. => 60 + u64::from(heartbeat_s),
    };
    Some(Duration::from_secs(seconds))
}
