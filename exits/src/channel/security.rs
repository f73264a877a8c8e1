//! SCYEXIT: the exits of both ends talk before the channel opens. How their messages travel is the protocol's.

use async_trait::async_trait;
use bytes::Bytes;
use mq_wire::UserId;

use super::seats::Seats;
use super::{ChannelContext, ChannelExit, ChannelExits, EndedByExit};
use crate::ExitError;

/// The longest security message: what fits into a segment of the usual size.
pub const SECURITY_BYTES_MAX: usize = 32_000;
/// Calls after which two exits will not agree any more.
const CALLS_MAX: u32 = 64;

/// Decides whether a partner may use the channel, if need be by talking to the partner's security exit.
///
/// `begin` is called once, then `message` at least once: with nothing, if the partner says nothing or has no exit. So whatever
/// the partner does, the channel opens only after `message` has said [`SecurityResponse::Ok`]. If both ends send from `begin`,
/// the end that was called has the first word, and the caller's is dropped.
#[async_trait]
pub trait SecurityExit: ChannelExit {
    /// The partner is known (MQXR_INIT_SEC).
    async fn begin(&mut self, _channel: &ChannelContext) -> Result<SecurityResponse, ExitError> {
        Ok(SecurityResponse::Ok)
    }

    /// What the partner's exit says (MQXR_SEC_MSG).
    async fn message(
        &mut self,
        channel: &ChannelContext,
        message: &[u8],
    ) -> Result<SecurityResponse, ExitError>;
}

/// What a security exit answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecurityResponse {
    /// MQXCC_OK: it has nothing more to say, and nothing against the partner.
    Ok,
    /// The same, and at the end that was called the channel acts as this user, whatever MCAUSER and CHLAUTH map it to.
    OkAs(UserId),
    /// MQXCC_SEND_SEC_MSG: this is for the partner's exit; [`SECURITY_BYTES_MAX`] at most.
    Send(Bytes),
    /// MQXCC_SEND_AND_REQUEST_SEC_MSG: the same, and without an answer the channel ends.
    SendAndRequest(Bytes),
    /// MQXCC_CLOSE_CHANNEL, MQXCC_SUPPRESS_FUNCTION: the partner is refused. The reason is for our log only.
    CloseChannel(String),
}

/// How far the exchange is.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    calls: u32,
    needs_answer: bool,
    /// The last call was `message`, and said that all is well.
    content: bool,
    user: Option<UserId>,
}

impl ChannelExits {
    /// What the exit of the end that calls says first.
    pub async fn security_begin(&self) -> Result<Option<Bytes>, EndedByExit> {
        self.run(|seats| Box::pin(seats.secure(None))).await
    }

    /// What the exit answers to a security message.
    pub async fn security_message(&self, message: Bytes) -> Result<Option<Bytes>, EndedByExit> {
        self.run(|seats| Box::pin(async move { seats.hear(&message).await })).await
    }

    /// The partner says nothing more: the exit has the last word. Gives the user that it has named.
    pub async fn security_end(&self) -> Result<Option<UserId>, EndedByExit> {
        self.run(|seats| {
            Box::pin(async {
                while !seats.security.is_empty() && !seats.exchange.content {
                    seats.hear(&[]).await?;
                }
                Ok(seats.exchange.user)
            })
        })
        .await
    }
}

impl Seats {
    async fn hear(&mut self, message: &[u8]) -> Result<Option<Bytes>, EndedByExit> {
        if self.exchange.calls == 0
            && let Some(first) = self.secure(None).await?
        {
            return Ok(Some(first));
        }
        self.secure(Some(message)).await
    }

    /// One call: `message`, or `begin` if there is none. Gives what is to be sent.
    async fn secure(&mut self, message: Option<&[u8]>) -> Result<Option<Bytes>, EndedByExit> {
        let (Some(seat), channel, exchange) = (self.security.first_mut(), &self.channel, &mut self.exchange)
        else {
            return Ok(None);
        };
        exchange.calls += 1;
        exchange.content = false;
        let response = match message {
            _ if exchange.calls > CALLS_MAX => {
                return Err(seat.fails(format!("no agreement after {CALLS_MAX} messages")));
            }
            Some([]) if exchange.needs_answer => {
                return Err(
                    seat.closes("it needs an answer, and the partner has no security exit that gives one")
                );
            }
            Some(message) => seat.call("message", |exit| exit.message(channel, message)).await?,
            None => seat.call("begin", |exit| exit.begin(channel)).await?,
        };
        exchange.needs_answer = matches!(response, SecurityResponse::SendAndRequest(_));
        match response {
            SecurityResponse::Ok => {}
            SecurityResponse::OkAs(user) if user.is_blank() => {
                return Err(seat.fails("it named a blank user"));
            }
            SecurityResponse::OkAs(user) => exchange.user = Some(user),
            SecurityResponse::Send(data) | SecurityResponse::SendAndRequest(data) => {
                return match data.len() {
                    ..=SECURITY_BYTES_MAX => Ok(Some(data)),
                    bytes => Err(seat
                        .fails(format!("its message has {bytes} bytes, and may have {SECURITY_BYTES_MAX}"))),
                };
            }
            SecurityResponse::CloseChannel(why) => return Err(seat.closes(why)),
        }
        exchange.content = message.is_some();
        Ok(None)
    }
}
