//! MSGEXIT: a [`ReceiveExit`] on a message channel. It sees all messages of its channel, in order.

use std::sync::Arc;

use async_trait::async_trait;
use mq_wire::{QMgrName, Reason};

use super::exit_set::ExitSet;
use super::{ChannelContext, ChannelExit, ChannelExitError, ChannelExits, ExitPoint, NamedExit};
use crate::{
    Direction, ExitConfig, ExitContext, ExitError, ExitMessage, ExitResponse, InitContext, Origin,
    ReceiveExit, Registry,
};

/// A message exit's refusal of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuppressedMessage {
    /// The reason code for the report and the dead-letter header.
    pub reason: Reason,
    /// A human-readable explanation that names the exit.
    pub why: String,
}

impl ChannelExits {
    /// Runs the message exits and returns one outcome per message, in order. Messages that pass have a
    /// transmission header.
    pub async fn messages(
        &self,
        messages: Vec<ExitMessage>,
    ) -> Result<Vec<Result<ExitMessage, SuppressedMessage>>, ChannelExitError> {
        if messages.is_empty() || !self.has(ExitPoint::Message) {
            return Ok(messages.into_iter().map(Ok).collect());
        }
        self.run(|exits| {
            Box::pin(async {
                let mut outcomes = Vec::with_capacity(messages.len());
                for message in messages {
                    outcomes.push(exits.message(message).await?);
                }
                Ok(outcomes)
            })
        })
        .await
    }
}

impl ExitSet {
    async fn message(
        &mut self,
        mut message: ExitMessage,
    ) -> Result<Result<ExitMessage, SuppressedMessage>, ChannelExitError> {
        for instance in &mut self.message {
            if instance.suppressed {
                continue;
            }
            let call = instance.call("receive", |MessageExit { exit, context, .. }| {
                context.begin(message.origin(), context.message_number() + 1);
                exit.receive(context, &mut message)
            });
            let response = match call.await {
                // The exit works but cannot process this message. Refuse the message, or it would block the
                // channel forever.
                Err(ChannelExitError::Failed {
                    error: error @ (ExitError::Failed { .. } | ExitError::Message(_)),
                    ..
                }) => ExitResponse::SuppressFunction { reason: error.reason(), why: error.to_string() },
                Ok(ExitResponse::Ok | ExitResponse::SuppressExit)
                    if !instance.exit.context.emitted.is_empty() =>
                {
                    ExitResponse::suppress("a channel's exit cannot emit messages")
                }
                other => other?,
            };
            match response {
                ExitResponse::Ok => {}
                ExitResponse::SuppressExit => instance.suppressed = true,
                ExitResponse::SuppressFunction { reason, why } => {
                    return Ok(Err(SuppressedMessage {
                        reason,
                        why: format!("{}: {why}", instance.definition),
                    }));
                }
                ExitResponse::Discard { why } => {
                    let why =
                        format!("{}: a channel's exit cannot discard messages: {why}", instance.definition);
                    return Ok(Err(SuppressedMessage { reason: crate::STOPPED_BY_MSG_EXIT, why }));
                }
                // The batch is backed out, and the sender retries the channel.
                ExitResponse::Retry { why } => return Err(instance.failed_error(ExitError::failed(why))),
                ExitResponse::CloseChannel => {
                    return Err(instance.closed_error("the message stays on its transmission queue"));
                }
            }
            if !message.has_xqh() {
                return Err(instance.failed_error(ExitError::HeaderLost));
            }
        }
        Ok(Ok(message))
    }
}

/// A message exit with its contexts.
pub(super) struct MessageExit {
    exit: Arc<dyn ReceiveExit>,
    init: InitContext,
    context: ExitContext,
}

impl MessageExit {
    pub(super) fn new(
        named: &NamedExit,
        exit_number: usize,
        registry: &Registry,
        gateway_names: &Arc<[QMgrName]>,
    ) -> Result<Box<Self>, ExitError> {
        let exit = registry.construct(ExitConfig::new(&named.name).with_data(&named.data).into())?;
        let init = InitContext {
            exit_name: named.name.as_str().into(),
            exit_number,
            ..InitContext::new(&named.data, gateway_names)
        };
        // The origin is a placeholder until the first message sets it.
        let context = ExitContext::new(init.clone(), Origin::new("", Direction::FromMq));
        Ok(Box::new(Self { exit, init, context }))
    }
}

#[async_trait]
impl ChannelExit for MessageExit {
    async fn init(&mut self, _channel: &ChannelContext) -> Result<(), ExitError> {
        self.exit.init(&self.init).await
    }

    async fn term(&mut self) {
        self.exit.term().await;
    }
}
