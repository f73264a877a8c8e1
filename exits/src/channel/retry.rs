//! MREXIT, and what holds without one: whether a receiver tries a message again.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mq_wire::{Mqxqh, Reason};

use super::{ChannelContext, ChannelExit, ChannelExits, EndedByExit, ExitPoint};
use crate::ExitError;

/// The highest MRTMR.
const INTERVAL_MAX: Duration = Duration::from_millis(999_999_999);

/// Decides whether a message that its queue has refused is tried again. It is asked for every reason, whatever MRRTY says.
#[async_trait]
pub trait RetryExit: ChannelExit {
    /// A put has failed (MQXR_RETRY). The whole channel waits as long as the message is tried.
    async fn retry(&mut self, channel: &ChannelContext, put: &FailedPut) -> Result<RetryResponse, ExitError>;
}

/// A put at the receiving end that has failed.
#[derive(Debug, Clone)]
pub struct FailedPut {
    /// Why (MQCXP.MsgRetryReason).
    pub reason: Reason,
    /// How often it has failed, from 1 (MQCXP.MsgRetryCount).
    pub count: u32,
    /// MRRTY of the channel.
    pub retries_max: u32,
    /// MRTMR of the channel.
    pub interval: Duration,
    /// Where the message should go, and its descriptor.
    pub header: Mqxqh,
    /// Its data.
    pub data: Bytes,
}

impl FailedPut {
    /// What MRRTY and MRTMR say: only what may pass by itself is waited for.
    fn wait_by_attributes(&self) -> Option<Duration> {
        let passes =
            matches!(self.reason, Reason::PUT_INHIBITED | Reason::Q_FULL | Reason::STORAGE_MEDIUM_FULL);
        (passes && self.count <= self.retries_max).then_some(self.interval)
    }
}

/// What a retry exit answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RetryResponse {
    /// MQXCC_OK: once more, after so long.
    After(Duration),
    /// MQXCC_SUPPRESS_FUNCTION: the message is undelivered; its report options and the dead-letter queue decide.
    GiveUp,
    /// MQXCC_SUPPRESS_EXIT: MRRTY and MRTMR decide from now on. The tries so far count.
    SuppressExit,
    /// MQXCC_CLOSE_CHANNEL, with a reason for the log. The batch goes back to its sender.
    CloseChannel(String),
}

impl ChannelExits {
    /// How long to wait before the next try; none if there is to be none.
    pub async fn retry(&self, put: FailedPut) -> Result<Option<Duration>, EndedByExit> {
        if !self.has(ExitPoint::Retry) {
            return Ok(put.wait_by_attributes());
        }
        self.run(|seats| {
            Box::pin(async move {
                let channel = &seats.channel;
                if let Some(seat) = seats.retry.first_mut().filter(|seat| !seat.suppressed) {
                    match seat.call("retry", |exit| exit.retry(channel, &put)).await? {
                        RetryResponse::After(wait) if wait <= INTERVAL_MAX => return Ok(Some(wait)),
                        RetryResponse::After(wait) => {
                            return Err(seat.fails(format!("{wait:?} is longer than any MRTMR")));
                        }
                        RetryResponse::GiveUp => return Ok(None),
                        RetryResponse::CloseChannel(why) => return Err(seat.closes(why)),
                        RetryResponse::SuppressExit => seat.suppressed = true,
                    }
                }
                Ok(put.wait_by_attributes())
            })
        })
        .await
    }
}
