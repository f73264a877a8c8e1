//! SENDEXIT and RCVEXIT: exits that process transmission segments. The gateway splits the stream into
//! segments.

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};

use super::exit_set::ExitSet;
use super::{ChannelContext, ChannelExit, ChannelExitError, ChannelExits, ExitPoint};
use crate::ExitError;

/// The total bytes per segment that a channel's send exits may reserve: half of the smallest negotiable
/// segment size.
pub const EXIT_SPACE_MAX: u32 = 1_024;
/// The size of the eye-catcher and length, which the partner needs to find the end of a segment.
const RESERVED: usize = 8;

/// Processes each transmission segment of an open channel. `send` is called for SENDEXIT, and `receive` for
/// RCVEXIT.
///
/// The first 8 bytes must not be changed; the length in them is updated afterwards. Exits run in list order
/// at both ends, so RCVEXIT must list them in the reverse order of the partner's SENDEXIT. Every channel
/// carries segments in both directions.
///
/// Negotiation and security messages do not pass through these exits. For MQ clients, `receive` sees only MQI
/// calls, because IBM's clients pass only those to their send exits.
#[async_trait]
pub trait SegmentExit: ChannelExit {
    /// Returns the bytes by which `send` may grow a segment (MQCXP.ExitSpace); see [`EXIT_SPACE_MAX`]. Called
    /// once, after `init`.
    fn space(&self) -> u32 {
        0
    }

    /// Called before a segment is sent (MQXR_XMIT).
    async fn send(
        &mut self,
        _channel: &ChannelContext,
        _segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        Ok(SegmentResponse::Ok)
    }

    /// Called after a segment is received (MQXR_XMIT).
    async fn receive(
        &mut self,
        _channel: &ChannelContext,
        _segment: &mut BytesMut,
    ) -> Result<SegmentResponse, ExitError> {
        Ok(SegmentResponse::Ok)
    }
}

/// The response of a send or receive exit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SegmentResponse {
    /// MQXCC_OK: continue with the segment, including any changes.
    Ok,
    /// MQXCC_SUPPRESS_EXIT: like `Ok`, but this channel instance does not call the exit again.
    SuppressExit,
    /// MQXCC_CLOSE_CHANNEL, with a reason for the log.
    CloseChannel(String),
}

impl ChannelExits {
    /// Runs the exits at [`ExitPoint::Send`] or [`ExitPoint::Receive`] on whole segments and returns them
    /// concatenated. No segment may grow beyond `segment_bytes_max`.
    pub async fn segments(
        &self,
        point: ExitPoint,
        segments: Vec<BytesMut>,
        segment_bytes_max: u32,
    ) -> Result<Bytes, ChannelExitError> {
        if segments.is_empty() || !self.has(point) {
            return Ok(segments.concat().into());
        }
        self.run(move |exits| {
            Box::pin(async move {
                let mut all = BytesMut::new();
                for mut segment in segments {
                    exits.run_segment_exits(point, &mut segment, segment_bytes_max).await?;
                    // This does not copy as long as the segments are still contiguous in their original
                    // buffer.
                    all.unsplit(segment);
                }
                Ok(all.freeze())
            })
        })
        .await
    }
}

impl ExitSet {
    async fn run_segment_exits(
        &mut self,
        point: ExitPoint,
        segment: &mut BytesMut,
        bytes_max: u32,
    ) -> Result<(), ChannelExitError> {
        let channel = &self.channel;
        for instance in &mut self.segment {
            if instance.definition.point != point || instance.suppressed {
                continue;
            }
            let head = segment.first_chunk::<RESERVED>().copied();
            let response = match point {
                ExitPoint::Send => instance.call("send", |exit| exit.send(channel, segment)).await?,
                _ => instance.call("receive", |exit| exit.receive(channel, segment)).await?,
            };
            match response {
                SegmentResponse::Ok => {}
                SegmentResponse::SuppressExit => instance.suppressed = true,
                SegmentResponse::CloseChannel(why) => return Err(instance.closed_error(why)),
            }
            if !head.is_some_and(|head| segment.starts_with(&head)) {
                return Err(instance
                    .failed_error(format!("the exit changed the first {RESERVED} bytes of a segment")));
            }
            let length = u32::try_from(segment.len()).unwrap_or(u32::MAX);
            if length > bytes_max {
                return Err(instance.failed_error(format!(
                    "the exit returned a segment of {length} bytes, but the negotiated limit is {bytes_max}"
                )));
            }
            segment[4..RESERVED].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }
}
