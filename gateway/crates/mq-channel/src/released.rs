//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::time::Instant;

use bytes::Bytes;

use crate::message::{FirstSegment, OpenChannel, SendingEnd};

pub use crate::{
    ClientChannelParams as ClientTerms, ServerChannelConfig as ChannelTerms, UsageError as OwnerError,
};

pub(crate) mod message {
    pub use crate::message::{
        ChannelCaller as Caller, ChannelResponder as Called, ChannelStartRequest as ChannelCall,
        HandshakeOutcome as Call, MessageChannelConfig as MessageTerms,
        NegotiatedChannelParams as AgreedTerms, OpenChannel as Opened, ReceivedMessage as Received,
        SecurityExitInput as SecurityTurn,
    };
}

impl FirstSegment {
    #[doc(hidden)]
    pub fn of(bytes: &[u8]) -> Self {
        Self::detect(bytes)
    }
}

impl OpenChannel {
    #[doc(hidden)]
    pub fn make_way_for_exits(&mut self, space: u32) -> Bytes {
        self.reserve_exit_space(space)
    }
}

impl SendingEnd {
    #[doc(hidden)]
    pub fn send_outside(&mut self, now: Instant, data: Bytes) {
        self.send_unbatched(now, data);
    }
}
