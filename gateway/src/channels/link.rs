//! The socket of a message channel: its bytes, the counts of them, and the exits that they pass.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_channel::message::Opened;
use mq_channel::whole_segments;
use mqe_exits::channel::{ChannelContext, ChannelExits, ExitPoint};
use mqsc::{Attribute, Attributes};
use qmgr::Traffic;

use super::error::ChannelError;
use super::exits::{EXIT_CALL_BYTES, with_waiting};
use super::{ChannelServer, named_exits};
use crate::net::Pipe;

/// The socket of a channel.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) exits: ChannelExits,
    pub(super) pipe: Pipe,
    write_stall: Duration,
    traffic: Traffic,
    /// As agreed; none as long as the channel is not open, and segments pass no exit.
    segment_bytes_max: Option<u32>,
    /// What came together with the agreement.
    early: Bytes,
    /// The beginning of a segment that the receive exits are to see.
    partial: BytesMut,
}

impl Link {
    pub(super) fn new(pipe: Pipe, write_stall: Duration) -> Self {
        let (exits, traffic, early, partial) = Default::default();
        Self { exits, pipe, write_stall, traffic, segment_bytes_max: None, early, partial }
    }

    /// It is known which channel this is: its exits start.
    pub(super) async fn serve(
        &mut self,
        server: &ChannelServer,
        channel: ChannelContext,
        attributes: &Attributes,
    ) -> Result<(), ChannelError> {
        self.pipe.keep_alive(attributes.int(Attribute::KAINT))?;
        self.exits = server.exits.start(channel, named_exits(attributes)).await?;
        Ok(())
    }

    /// Both ends agree: from here on segments pass the exits.
    pub(super) fn open(&mut self, opened: &mut Opened) {
        self.segment_bytes_max = Some(opened.terms().segment_bytes_max);
        self.early = opened.make_way_for_exits(self.exits.space());
        // A receiver that waits to try a message again takes nothing, and says that it lives.
        self.pipe.bear_with_a_peer_that_speaks();
    }

    /// What came next; none at the end. Cancel safe. Of an open channel it is to go through [`Self::received`].
    pub(super) async fn read(&mut self) -> io::Result<Option<Bytes>> {
        if !self.early.is_empty() {
            return Ok(Some(std::mem::take(&mut self.early)));
        }
        let Some(bytes) = self.pipe.read().await? else { return Ok(None) };
        let calls_exits = self.passes(ExitPoint::Receive).or(self.passes(ExitPoint::Message)).is_some();
        let bytes = if calls_exits { with_waiting(bytes, &mut self.pipe).await } else { bytes };
        self.traffic.bytes_received += bytes.len() as u64;
        self.traffic.buffers_received += 1;
        Ok(Some(bytes))
    }

    /// Returns the bytes of the segment that the receive exits are waiting for.
    pub(super) fn buffered(&self) -> usize {
        self.partial.len()
    }

    /// What the receive exits make of what was read.
    pub(super) async fn received(&mut self, bytes: Bytes) -> Result<Bytes, ChannelError> {
        let Some(bytes_max) = self.passes(ExitPoint::Receive) else { return Ok(bytes) };
        self.partial.unsplit(bytes.into());
        let segments = whole_segments(&mut self.partial).map_err(io::Error::other)?;
        Ok(self.exits.segments(ExitPoint::Receive, segments, bytes_max).await?)
    }

    /// Writes all that a machine has to say, which it says in whole segments.
    pub(super) async fn flush(
        &mut self,
        mut next: impl FnMut() -> Option<Bytes>,
    ) -> Result<(), ChannelError> {
        while let Some(mut bytes) = next() {
            if let Some(bytes_max) = self.passes(ExitPoint::Send) {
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

    /// What went over it so far.
    pub(super) fn traffic(&self) -> Traffic {
        self.traffic
    }

    pub(super) async fn close(self) {
        tokio::join!(self.pipe.close(), self.exits.term());
    }

    /// The longest segment, if segments pass exits at this point.
    fn passes(&self, point: ExitPoint) -> Option<u32> {
        self.segment_bytes_max.filter(|_| self.exits.has(point))
    }
}
