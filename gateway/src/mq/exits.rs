//! The exits of a server-connection channel, called where IBM's clients call theirs: the security exit before MQCONN, send and
//! receive exits from the client's first call on.

use bytes::{Bytes, BytesMut};
use mq_channel::{bypasses_client_exits, whole_segments};
use mqe_exits::channel::{ChannelExits, ExitPoint};

use super::socket::Ended;

/// The exits of one socket.
#[derive(Debug)]
pub(super) struct SocketExits {
    pub(super) exits: ChannelExits,
    /// The beginning of a segment.
    partial: BytesMut,
    /// The client has made a call: its receive exits see all that comes from now on.
    called: bool,
}

impl SocketExits {
    pub(super) fn new(exits: ChannelExits) -> Self {
        Self { exits, partial: BytesMut::new(), called: false }
    }

    /// Returns the bytes of the segment that is partly received.
    pub(super) fn buffered(&self) -> usize {
        self.partial.len()
    }

    /// What the receive exits make of what was read.
    pub(super) async fn received(&mut self, bytes: Bytes, segment_bytes_max: u32) -> Result<Bytes, Ended> {
        self.partial.unsplit(bytes.into());
        let mut segments = whole_segments(&mut self.partial)?.into_iter().peekable();
        let mut out = BytesMut::new();
        while segments.peek().is_some() {
            let calls: Vec<_> =
                std::iter::from_fn(|| segments.next_if(|segment| !bypasses_client_exits(segment))).collect();
            self.called |= !calls.is_empty();
            out.unsplit(self.exits.segments(ExitPoint::Receive, calls, segment_bytes_max).await?.into());
            out.extend_from_slice(&segments.next().unwrap_or_default());
        }
        Ok(out.freeze())
    }

    /// What the send exits make of all that the machine has to say.
    pub(super) async fn to_send(&self, mut said: BytesMut, segment_bytes_max: u32) -> Result<Bytes, Ended> {
        if !self.called {
            return Ok(said.freeze());
        }
        Ok(self.exits.segments(ExitPoint::Send, whole_segments(&mut said)?, segment_bytes_max).await?)
    }
}
