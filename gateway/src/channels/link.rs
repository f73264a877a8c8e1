//! The socket of a message channel, with its traffic counters and its send and receive exits.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_channel::message::OpenChannel;
use mq_channel::whole_segments;
use mqe_exits::channel::{ChannelContext, ChannelExits, ExitPoint};
use mqsc::{Attribute, Attributes};
use qmgr::Traffic;

use super::error::ChannelError;
use super::exits::{EXIT_CALL_BYTES, append_available};
use super::{ChannelServer, named_exits};
use crate::net::Pipe;

#[derive(Debug)]
pub(super) struct Link {
    pub(super) exits: ChannelExits,
    pub(super) pipe: Pipe,
    write_stall: Duration,
    traffic: Traffic,
    /// The negotiated segment size. `None` until the channel is open, and segments bypass the exits until
    /// then.
    segment_bytes_max: Option<u32>,
    /// Input that arrived together with the end of the negotiation.
    early_input: Bytes,
    /// An incomplete segment, buffered for the receive exits.
    partial: BytesMut,
}

impl Link {
    pub(super) fn new(pipe: Pipe, write_stall: Duration) -> Self {
        let (exits, traffic, early_input, partial) = Default::default();
        Self { exits, pipe, write_stall, traffic, segment_bytes_max: None, early_input, partial }
    }

    /// Applies KAINT and starts the channel's exits, once the channel is identified.
    pub(super) async fn start_exits(
        &mut self,
        server: &ChannelServer,
        channel: ChannelContext,
        attributes: &Attributes,
    ) -> Result<(), ChannelError> {
        self.pipe.set_keep_alive(attributes.int(Attribute::KAINT))?;
        self.exits = server.exits.start(channel, named_exits(attributes)).await?;
        Ok(())
    }

    /// Marks the negotiation as complete. Segments pass through the exits from now on.
    pub(super) fn open(&mut self, opened: &mut OpenChannel) {
        self.segment_bytes_max = Some(opened.terms().segment_bytes_max);
        self.early_input = opened.reserve_exit_space(self.exits.space());
        // A receiver that waits to retry a message reads nothing, but sends heartbeats.
        self.pipe.extend_writes_on_input();
    }

    /// Returns the next input, or `None` at the end of the stream. Cancel safe. Once the channel is open, the
    /// caller must pass the input through [`Self::run_receive_exits`].
    pub(super) async fn read(&mut self) -> io::Result<Option<Bytes>> {
        if !self.early_input.is_empty() {
            return Ok(Some(std::mem::take(&mut self.early_input)));
        }
        let Some(bytes) = self.pipe.read().await? else { return Ok(None) };
        let calls_exits = self
            .exit_segment_limit(ExitPoint::Receive)
            .or(self.exit_segment_limit(ExitPoint::Message))
            .is_some();
        let bytes = if calls_exits { append_available(bytes, &mut self.pipe).await } else { bytes };
        self.traffic.bytes_received += bytes.len() as u64;
        self.traffic.buffers_received += 1;
        Ok(Some(bytes))
    }

    /// Returns the buffered length of the incomplete segment for the receive exits.
    pub(super) fn buffered(&self) -> usize {
        self.partial.len()
    }

    /// Runs input through the receive exits.
    pub(super) async fn run_receive_exits(&mut self, bytes: Bytes) -> Result<Bytes, ChannelError> {
        let Some(bytes_max) = self.exit_segment_limit(ExitPoint::Receive) else { return Ok(bytes) };
        self.partial.unsplit(bytes.into());
        let segments = whole_segments(&mut self.partial).map_err(io::Error::other)?;
        Ok(self.exits.segments(ExitPoint::Receive, segments, bytes_max).await?)
    }

    /// Writes all of a state machine's output, which must consist of whole segments.
    pub(super) async fn flush(
        &mut self,
        mut next: impl FnMut() -> Option<Bytes>,
    ) -> Result<(), ChannelError> {
        while let Some(mut bytes) = next() {
            if let Some(bytes_max) = self.exit_segment_limit(ExitPoint::Send) {
                let mut all = BytesMut::from(bytes);
                while all.len() < EXIT_CALL_BYTES
                    && let Some(more) = next()
                {
                    all.extend_from_slice(&more);
                }
                let segments = whole_segments(&mut all).map_err(io::Error::other)?;
                bytes = self.exits.segments(ExitPoint::Send, segments, bytes_max).await?;
            }
            self.traffic.bytes_sent += bytes.len() as u64;
            self.traffic.buffers_sent += 1;
            self.pipe.write(bytes, self.write_stall).await?;
        }
        Ok(())
    }

    pub(super) fn traffic(&self) -> Traffic {
        self.traffic
    }

    pub(super) async fn close(self) {
        tokio::join!(self.pipe.close(), self.exits.term());
    }

    /// Returns the maximum segment size, if segments pass through exits at this point.
    fn exit_segment_limit(&self, point: ExitPoint) -> Option<u32> {
        self.segment_bytes_max.filter(|_| self.exits.has(point))
    }
}
