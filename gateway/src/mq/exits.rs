//! The exits of a server-connection channel. They run at the same points as those of IBM's clients: the
//! security exit before MQCONN, and the send and receive exits from the client's first call onwards.

use bytes::{Bytes, BytesMut};
use mq_channel::{bypasses_client_exits, whole_segments};
use mqe_exits::channel::{ChannelExits, ExitPoint};

use super::socket::CloseReason;

/// The exits of one socket.
#[derive(Debug)]
pub(super) struct SocketExits {
    pub(super) exits: ChannelExits,
    /// The received part of an incomplete segment.
    partial: BytesMut,
    /// Whether the client has made a call. From then on, its receive exits process everything that it
    /// receives.
    has_first_call: bool,
}

impl SocketExits {
    pub(super) fn new(exits: ChannelExits) -> Self {
        Self { exits, partial: BytesMut::new(), has_first_call: false }
    }

    /// Returns the number of buffered bytes of an incomplete segment.
    pub(super) fn buffered(&self) -> usize {
        self.partial.len()
    }

    /// Runs the receive exits on incoming bytes.
    pub(super) async fn run_receive_exits(
        &mut self,
        bytes: Bytes,
        segment_bytes_max: u32,
    ) -> Result<Bytes, CloseReason> {
        self.partial.unsplit(bytes.into());
        let mut segments = whole_segments(&mut self.partial)?.into_iter().peekable();
        let mut out = BytesMut::new();
        while segments.peek().is_some() {
            let calls: Vec<_> =
                std::iter::from_fn(|| segments.next_if(|segment| !bypasses_client_exits(segment))).collect();
            self.has_first_call |= !calls.is_empty();
            out.unsplit(self.exits.segments(ExitPoint::Receive, calls, segment_bytes_max).await?.into());
            out.extend_from_slice(&segments.next().unwrap_or_default());
        }
        Ok(out.freeze())
    }

    /// Runs the send exits on the state machine's output.
    pub(super) async fn run_send_exits(
        &self,
        mut output: BytesMut,
        segment_bytes_max: u32,
    ) -> Result<Bytes, CloseReason> {
        if !self.has_first_call {
            return Ok(output.freeze());
        }
        Ok(self.exits.segments(ExitPoint::Send, whole_segments(&mut output)?, segment_bytes_max).await?)
    }
}
