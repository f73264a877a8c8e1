//! SENDEXIT and RCVEXIT: exits that see transmission segments. Cutting them out of the stream is the
//! gateway's.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};

use super::seats::Seats;
use super::{ChannelContext, ChannelExit, ChannelExits, EndedByExit, ExitPoint};
use crate::ExitError;

/// Bytes of a segment that all send exits of a channel may reserve together: half of the shortest one that is ever agreed on.
pub const EXIT_SPACE_MAX: u32 = 1_024;
/// Eye-catcher and length: the partner needs them to find the end of a segment.
const RESERVED: usize = 8;

/// Sees each transmission segment of an open channel: `send` where it is named in SENDEXIT, `receive` in RCVEXIT.
///
/// The first 8 bytes must stay as they are; the length in them is set afterwards. Exits run in the order of their list at both
/// ends, so RCVEXIT names them in the reverse order of the partner's SENDEXIT. Segments go both ways on every channel.
///
/// Negotiation and security messages come before these exits. From MQ clients `receive` sees the calls only, because that is
/// what IBM's clients give to their send exits.
#[async_trait]
pub trait SegmentExit: ChannelExit {
    /// Bytes by which `send` may make a segment longer (MQCXP.ExitSpace); see [`EXIT_SPACE_MAX`]. Asked once, after `init`.
    fn space(&self) -> u32 {
        0
    }

    /// A segment is about to be sent (MQXR_XMIT).
    async fn send(
        &mut self,
        _channel: &ChannelContext,
        _segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        Ok(SegmentResponse::Ok)
    }

    /// A segment has come (MQXR_XMIT).
    async fn receive(
        &mut self,
        _channel: &ChannelContext,
        _segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        Ok(SegmentResponse::Ok)
    }
}

/// What a send or receive exit answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SegmentResponse {
    /// MQXCC_OK: the segment goes on as it now is.
    Ok,
    /// MQXCC_SUPPRESS_EXIT: the same, and this instance of the channel does not call the exit again.
    SuppressExit,
    /// MQXCC_CLOSE_CHANNEL, with a reason for the log.
    CloseChannel(String),
}

impl ChannelExits {
    /// Takes whole segments through the exits at [`ExitPoint::Send`] or [`ExitPoint::Receive`], and gives them in one piece. None
    /// may grow beyond `segment_bytes_max`.
    pub async fn segments(
        &self,
        point: ExitPoint,
        segments: Vec<BytesMut>,
        segment_bytes_max: u32,
    ) -> Result<Bytes, EndedByExit> {
        if segments.is_empty() || !self.has(point) {
            return Ok(segments.concat().into());
        }
        self.run(move |seats| {
            Box::pin(async move {
                let mut all = BytesMut::new();
                for mut segment in segments {
                    seats.pass(point, &mut segment, segment_bytes_max).await?;
                    // Without a copy as long as they lie where they were cut.
                    all.unsplit(segment);
                }
                Ok(all.freeze())
            })
        })
        .await
    }
}

impl Seats {
    async fn pass(
        &mut self,
        point: ExitPoint,
        segment: &mut BytesMut,
        bytes_max: u32,
    ) -> Result<(), EndedByExit> {
        let channel = &self.channel;
        for seat in &mut self.segment {
            if seat.named.point != point || seat.suppressed {
                continue;
            }
            let head = segment.first_chunk::<RESERVED>().copied();
            let response = match point {
                ExitPoint::Send => seat.call("send", |exit| exit.send(channel, segment)).await?,
                _ => seat.call("receive", |exit| exit.receive(channel, segment)).await?,
            };
            match response {
                SegmentResponse::Ok => {}
                SegmentResponse::SuppressExit => seat.suppressed = true,
                SegmentResponse::CloseChannel(why) => return Err(seat.closes(why)),
            }
            if !head.is_some_and(|head| segment.starts_with(&head)) {
                return Err(seat.fails(format!("it changed the first {RESERVED} bytes of a segment")));
            }
            let length = u32::try_from(segment.len()).unwrap_or(u32::MAX);
            if length > bytes_max {
                return Err(
                    seat.fails(format!("it made a segment of {length} bytes, and {bytes_max} are agreed"))
                );
            }
            segment[4..RESERVED].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }
}
