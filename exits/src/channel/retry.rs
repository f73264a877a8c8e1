//! MREXIT: decides whether a receiver channel retries a failed put. Also implements the default policy for
//! channels without the exit.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use mq_wire::{Mqxqh, Reason};

use super::{ChannelContext, ChannelExit, ChannelExitError, ChannelExits, ExitPoint};
use crate::ExitError;

/// The maximum value of MRTMR.
const INTERVAL_MAX: Duration = Duration::from_millis(999_999_999);

/// Decides whether to retry a message that its queue has refused. It is called for every reason code,
/// regardless of MRRTY.
#[async_trait]
pub trait RetryExit: ChannelExit {
    /// Called after a put has failed (MQXR_RETRY). The whole channel waits while the message is retried.
    async fn retry(&mut self, channel: &ChannelContext, put: &FailedPut) -> Result<RetryResponse, ExitError>;
}

/// A failed put at the receiving end.
#[derive(Debug, Clone)]
pub struct FailedPut {
    /// The reason for the failure (MQCXP.MsgRetryReason).
    pub reason: Reason,
    /// The number of failures so far, from 1 (MQCXP.MsgRetryCount).
    pub count: u32,
    /// MRRTY of the channel.
    pub retries_max: u32,
    /// MRTMR of the channel.
    pub interval: Duration,
    /// The message's destination and descriptor.
    pub header: Mqxqh,
    /// The message's data.
    pub data: Bytes,
}

impl FailedPut {
    /// Returns the retry delay according to MRRTY and MRTMR. Only temporary failures are retried.
    fn default_delay(&self) -> Option<Duration> {
        let temporary =
            matches!(self.reason, Reason::PUT_INHIBITED | Reason::Q_FULL | Reason::STORAGE_MEDIUM_FULL);
        (temporary && self.count <= self.retries_max).then_some(self.interval)
    }
}

/// The response of a retry exit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RetryResponse {
    /// MQXCC_OK: retry after this delay.
    After(Duration),
    /// MQXCC_SUPPRESS_FUNCTION: the message is undelivered; its report options and the dead-letter queue
    /// decide.
    GiveUp,
    /// MQXCC_SUPPRESS_EXIT: use MRRTY and MRTMR from now on. Earlier attempts count towards the limit.
    SuppressExit,
    /// MQXCC_CLOSE_CHANNEL, with a reason for the log. The batch is backed out and stays with the sender.
    CloseChannel(String),
}

impl ChannelExits {
    /// Returns the delay before the next attempt, or `None` to stop retrying.
    pub async fn retry(&self, put: FailedPut) -> Result<Option<Duration>, ChannelExitError> {
        if !self.has(ExitPoint::Retry) {
            return Ok(put.default_delay());
        }
        self.run(|exits| {
            Box::pin(async move {
                let channel = &exits.channel;
                if let Some(instance) = exits.retry.first_mut().filter(|instance| !instance.suppressed) {
                    match instance.call("retry", |exit| exit.retry(channel, &put)).await? {
                        RetryResponse::After(wait) if wait <= INTERVAL_MAX => return Ok(Some(wait)),
                        RetryResponse::After(wait) => {
                            return Err(instance.failed_error(format!("{wait:?} exceeds the maximum MRTMR")));
                        }
                        RetryResponse::GiveUp => return Ok(None),
                        RetryResponse::CloseChannel(why) => return Err(instance.closed_error(why)),
                        RetryResponse::SuppressExit => instance.suppressed = true,
                    }
                }
                Ok(put.default_delay())
            })
        })
        .await
    }
}
