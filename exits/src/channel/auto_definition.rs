//! CHADEXIT: whether, and how, a channel is defined for a caller. Checking the values is MQSC's.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::{ChannelContext, ChannelExit, ChannelExits, EndedByExit};
use crate::ExitError;

/// Decides about a channel that somebody calls and nobody has defined, where the queue manager has CHAD(ENABLED).
#[async_trait]
pub trait AutoDefinitionExit: ChannelExit {
    /// A receiver (MQXR_AUTO_RECEIVER) or server-connection channel (MQXR_AUTO_SVRCONN) is about to be defined. Name and CHLTYPE
    /// cannot be changed. A value that does not fit its attribute, like any failure of the exit, leaves the channel undefined.
    async fn define(
        &mut self,
        channel: &ChannelContext,
        definition: &mut ChannelDefinition,
    ) -> Result<AutoDefinitionResponse, ExitError>;
}

/// What an auto-definition exit answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AutoDefinitionResponse {
    /// MQXCC_OK: the channel is defined as it now is.
    Define,
    /// MQXCC_SUPPRESS_FUNCTION, with a reason for the log.
    Refuse(String),
}

/// The attributes of a channel by their MQSC words, with values as DISPLAY shows them: nothing is quoted or folded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChannelDefinition(BTreeMap<String, Vec<String>>);

impl ChannelDefinition {
    /// A value, such as `RCVR` for `CHLTYPE`; of a list the first.
    pub fn value(&self, attribute: &str) -> Option<&str> {
        self.list(attribute).first().map(String::as_str)
    }

    /// The values of a list, such as `MSGEXIT`.
    pub fn list(&self, attribute: &str) -> &[String] {
        self.0.get(attribute).map_or(&[], Vec::as_slice)
    }

    /// Sets a value.
    pub fn set(&mut self, attribute: &str, value: impl ToString) {
        self.set_list(attribute, vec![value.to_string()]);
    }

    /// Sets the values of a list.
    pub fn set_list(&mut self, attribute: &str, values: Vec<String>) {
        self.0.insert(attribute.to_ascii_uppercase(), values);
    }

    /// All attributes.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.0.iter().map(|(attribute, values)| (attribute.as_str(), values.as_slice()))
    }
}

impl ChannelExits {
    /// The definition as the auto-definition exit wants it.
    pub async fn define(&self, mut definition: ChannelDefinition) -> Result<ChannelDefinition, EndedByExit> {
        if self.is_empty() {
            return Ok(definition);
        }
        self.run(|seats| {
            Box::pin(async move {
                let channel = &seats.channel;
                if let Some(seat) = seats.auto_definition.first_mut()
                    && let AutoDefinitionResponse::Refuse(why) =
                        seat.call("define", |exit| exit.define(channel, &mut definition)).await?
                {
                    return Err(seat.closes(why));
                }
                Ok(definition)
            })
        })
        .await
    }
}
