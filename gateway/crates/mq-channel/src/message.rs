//! Message channels between queue managers (mq-wire.md 3.10.3, 5.9): both ends, without I/O.
//!
//! ```text
//!  Caller ──┐                     ┌── SendingEnd     takes messages, asks for confirmation batch by batch
//!           ├── agreed: Opened ───┤
//!  Called ──┘                     └── ReceivingEnd   gives messages out, confirms when its owner has them
//! ```
//!
//! Who calls and who sends are two things: a sender or server calls a receiver or requester and sends; a requester calls a
//! server and receives, or asks a sender to call back. So a start ends with [`Opened`], of which either end is made.
//!
//! What must survive a crash is the owner's: the last batch that was committed, and the one in doubt. The machines are told at
//! their start, and say when it changes.
//!
//! # What is guessed
//!
//! Nobody has published this protocol. Where mq-wire.md has more than one hypothesis, all are read and the first is written. This
//! is the whole list; nothing else in the code depends on such a choice.
//!
//! | what | written | read as well |
//! |---|---|---|
//! | RESYNC | length and sequence number, the unit in the segment's header | no body; length, unit and number |
//! | its answer | RESYNC in the same form with the receiver's own last batch | STATUS that names the batch's unit: committed, or with "sequence" or "batch failed" not |
//! | consent to a batch | STATUS without a body, REQUEST_ACCEPTED, the batch's unit | any STATUS with the batch's unit that is no error and does not just close |
//! | request for confirmation | CONFIRM_REQUEST on the last message | a STATUS with CONFIRM_REQUEST after it |
//! | RESET | without a request for an answer | a request for one; any answer that is no error |
//! | MSH, number of the segment | from 0 | from 1; the offset in the message |
//! | MSH in later segments of a message | there | not there |
//! | MSH, DataLength | bytes of the message in this segment | bytes of the whole message |
//! | number of a message outside of the batch | 0, to another gateway only | any; it may or may not use up a number |
//! | heartbeat | CONFIRM_REQUEST asks for the answer | the same |
//! | an orderly end | STATUS without a body, CLOSE_CHANNEL | the same with a reason; the end of the stream between batches |
//! | a receiver that is to stop | REQUEST_CLOSE in its next answer | CLOSE_CHANNEL |
//! | PING, its length | counts itself | does not |
//! | a requester | CapFlags1 08 | with others beside it |
//! | a caller with a security exit | CapFlags1 10, and then SECURITY as clients send it | |
//! | what send and receive exits see | all behind the security exchange | |
//! | a receiver that waits to try a message again | HEARTBEAT without a request | silence, as long as HBINT allows |
//! | a sender that will call back | STATUS without a body, CLOSE_CHANNEL | initial data, or nothing, and the end of the stream |

mod called;
mod caller;
mod error;
mod receiving;
mod sending;
mod terms;
mod wire;

use std::time::Duration;

use bytes::Bytes;
pub use mq_wire::LastBatch;
use mq_wire::{CapFlags1, InitialData, SegmentHeader, SegmentType};

pub use called::{Called, ChannelCall};
pub use caller::{Call, Caller, SecurityTurn};
pub use error::{ChannelEnd, MessageError};
pub use receiving::{Received, ReceivingEnd, ReceivingEvent};
pub use sending::{SendingEnd, SendingEvent};
pub use terms::{AgreedTerms, MessageTerms, Partner};

use crate::link::SEGMENT_BYTES_MAX;
use wire::Wire;

/// A channel on which both ends have agreed, and which of them sends.
#[derive(Debug)]
pub struct Opened {
    wire: Wire,
    terms: AgreedTerms,
    sends: bool,
}

impl Opened {
    /// What was agreed.
    pub fn terms(&self) -> &AgreedTerms {
        &self.terms
    }

    /// Whether this end sends; else it receives.
    pub fn sends(&self) -> bool {
        self.sends
    }

    /// From here on segments pass send and receive exits, and leave `space` bytes free for them, 1,024 at most. Gives back what has
    /// come behind the agreement, which has not passed them yet.
    pub fn make_way_for_exits(&mut self, space: u32) -> Bytes {
        self.wire.make_way_for_exits(space)
    }
}

/// What the first bytes of a connection say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstSegment {
    /// More of them are needed.
    Unclear,
    /// Another queue manager calls on a message channel.
    MessageChannel,
    /// An MQ client, or nothing that is known: for a [`ServerConnection`](crate::ServerConnection) to deal with.
    Other,
}

impl FirstSegment {
    /// Looks at the first bytes of a connection. A client says MQREQUEST in its initial data, nobody else does (mq-wire.md 3.3).
    pub fn of(bytes: &[u8]) -> Self {
        let Ok(header) = SegmentHeader::peek(bytes, SEGMENT_BYTES_MAX as usize) else { return Self::Other };
        let Some((header, length)) = header else { return Self::Unclear };
        // StrucId, FapLevel, CapFlags1.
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

/// The sequence number behind this one.
pub fn next_sequence(sequence: u32, wrap: u32) -> u32 {
    if sequence >= wrap { 1 } else { sequence + 1 }
}

/// How long a partner may be silent where an answer or a heartbeat is due (mq-objects.md 7.7); none: for ever.
pub fn silence_max(heartbeat_s: u32) -> Option<Duration> {
    let seconds = match heartbeat_s {
        0 => return None,
        1..60 => 2 * u64::from(heartbeat_s),
        60.. => 60 + u64::from(heartbeat_s),
    };
    Some(Duration::from_secs(seconds))
}
