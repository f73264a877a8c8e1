//! Released names of items that have been renamed. They keep working, but are hidden from the documentation.

use std::time::Instant;

use bytes::Bytes;

use crate::message::{FirstSegment, OpenChannel, SendingEnd};

pub use crate::UsageError as OwnerError;

pub(crate) mod message {
    pub use crate::message::{
        ChannelResponder as Called, HandshakeOutcome as Call, OpenChannel as Opened,
        ReceivedMessage as Received, SecurityExitInput as SecurityTurn,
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
