//! SCYEXIT: the security exits at both ends exchange messages before the channel opens. The channel protocol
//! transports these messages.

use async_trait::async_trait;
use bytes::Bytes;
use mq_wire::UserId;

use super::exit_set::ExitSet;
use super::{ChannelContext, ChannelExit, ChannelExitError, ChannelExits};
use crate::ExitError;

/// The maximum size of a security message, which fits into a segment of the usual size.
pub const SECURITY_BYTES_MAX: usize = 32_000;
/// The maximum number of calls in one exchange, after which the exits are assumed never to agree.
const CALLS_MAX: u32 = 64;

/// Decides whether a partner may use the channel, optionally by exchanging messages with the partner's
/// security exit.
///
/// `begin` is called once, then `message` at least once. The message is empty if the partner sends nothing or
/// has no exit. The channel therefore opens only after `message` has returned [`SecurityResponse::Ok`],
/// whatever the partner does. If both ends send from `begin`, the called end's message is delivered and the
/// caller's is dropped.
#[async_trait]
pub trait SecurityExit: ChannelExit {
    /// Called once the partner is known (MQXR_INIT_SEC).
    async fn begin(&mut self, _channel: &ChannelContext) -> Result<SecurityResponse, ExitError> {
        Ok(SecurityResponse::Ok)
    }

    /// Called with a message from the partner's exit (MQXR_SEC_MSG).
    async fn message(
        &mut self,
        channel: &ChannelContext,
        message: &[u8],
    ) -> Result<SecurityResponse, ExitError>;
}

/// The response of a security exit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityResponse {
    /// MQXCC_OK: accept the partner and send nothing more.
    Ok,
    /// Like `Ok`. At the called end, the channel also runs as this user, overriding MCAUSER and CHLAUTH
    /// mappings.
    OkAs(UserId),
    /// MQXCC_SEND_SEC_MSG: send this message, of at most [`SECURITY_BYTES_MAX`] bytes, to the partner's exit.
    Send(Bytes),
    /// MQXCC_SEND_AND_REQUEST_SEC_MSG: like `Send`, but the channel ends if the partner does not respond.
    SendAndRequest(Bytes),
    /// MQXCC_CLOSE_CHANNEL, MQXCC_SUPPRESS_FUNCTION: refuse the partner. The reason is logged, but not sent.
    CloseChannel(String),
}

/// The state of the security exchange.
#[derive(Debug, Default)]
pub(super) struct SecurityExchange {
    calls: u32,
    needs_response: bool,
    /// Whether the last call was to `message`, and accepted the partner.
    accepted: bool,
    user: Option<UserId>,
}

impl ChannelExits {
    /// Returns the first message of the calling end's exit, if any.
    pub async fn security_begin(&self) -> Result<Option<Bytes>, ChannelExitError> {
        self.run(|exits| Box::pin(exits.call_security_exit(None))).await
    }

    /// Passes a security message to the exit and returns its response, if any.
    pub async fn security_message(&self, message: Bytes) -> Result<Option<Bytes>, ChannelExitError> {
        self.run(|exits| Box::pin(async move { exits.on_security_message(&message).await })).await
    }

    /// Completes the exchange after the partner's last message. Returns the user that the exit set, if any.
    pub async fn security_end(&self) -> Result<Option<UserId>, ChannelExitError> {
        self.run(|exits| {
            Box::pin(async {
                while !exits.security.is_empty() && !exits.exchange.accepted {
                    exits.on_security_message(&[]).await?;
                }
                Ok(exits.exchange.user)
            })
        })
        .await
    }
}

impl ExitSet {
    async fn on_security_message(&mut self, message: &[u8]) -> Result<Option<Bytes>, ChannelExitError> {
        if self.exchange.calls == 0
            && let Some(first) = self.call_security_exit(None).await?
        {
            return Ok(Some(first));
        }
        self.call_security_exit(Some(message)).await
    }

    /// Calls the exit's `message`, or `begin` if there is no message. Returns the data to send to the
    /// partner, if any.
    async fn call_security_exit(
        &mut self,
        message: Option<&[u8]>,
    ) -> Result<Option<Bytes>, ChannelExitError> {
        let (Some(instance), channel, exchange) =
            (self.security.first_mut(), &self.channel, &mut self.exchange)
        else {
            return Ok(None);
        };
        exchange.calls += 1;
        exchange.accepted = false;
        let response = match message {
            _ if exchange.calls > CALLS_MAX => {
                return Err(instance.failed_error(format!("no agreement after {CALLS_MAX} messages")));
            }
            Some([]) if exchange.needs_response => {
                return Err(instance.closed_error(
                    "the exit requires a response, but no security exit at the partner sent one",
                ));
            }
            Some(message) => instance.call("message", |exit| exit.message(channel, message)).await?,
            None => instance.call("begin", |exit| exit.begin(channel)).await?,
        };
        exchange.needs_response = matches!(response, SecurityResponse::SendAndRequest(_));
        match response {
            SecurityResponse::Ok => {}
            SecurityResponse::OkAs(user) if user.is_blank() => {
                return Err(instance.failed_error("the exit returned a blank user"));
            }
            SecurityResponse::OkAs(user) => exchange.user = Some(user),
            SecurityResponse::Send(data) | SecurityResponse::SendAndRequest(data) => {
                return match data.len() {
                    ..=SECURITY_BYTES_MAX => Ok(Some(data)),
                    bytes => Err(instance.failed_error(format!(
                        "the security message has {bytes} bytes, but the limit is {SECURITY_BYTES_MAX}"
                    ))),
                };
            }
            SecurityResponse::CloseChannel(why) => return Err(instance.closed_error(why)),
        }
        exchange.accepted = message.is_some();
        Ok(None)
    }
}
