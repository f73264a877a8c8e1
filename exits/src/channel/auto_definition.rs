//! CHADEXIT: decides whether and how a channel is automatically defined for a caller. The MQSC layer
//! validates the resulting values.

use std::collections::BTreeMap;

use async_trait::async_trait;

use super::{ChannelContext, ChannelExit, ChannelExitError, ChannelExits};
use crate::ExitError;

/// Decides whether to define a channel that a partner requests but that does not exist. Requires
/// CHAD(ENABLED).
#[async_trait]
pub trait AutoDefinitionExit: ChannelExit {
    /// Called before a receiver (MQXR_AUTO_RECEIVER) or server-connection channel (MQXR_AUTO_SVRCONN) is
    /// defined. The name and CHLTYPE cannot be changed. If a value is invalid for its attribute, or the exit
    /// fails, the channel is not defined.
    async fn define(
        &mut self,
        channel: &ChannelContext,
        definition: &mut ChannelDefinition,
    ) -> Result<AutoDefinitionResponse, ExitError>;
}

/// The response of an auto-definition exit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum AutoDefinitionResponse {
    /// MQXCC_OK: define the channel, with any changes made to the definition.
    Define,
    /// MQXCC_SUPPRESS_FUNCTION, with a reason for the log.
    Refuse(String),
}

/// A channel's attributes, keyed by MQSC keyword. Values are as DISPLAY shows them, without quoting or case
/// folding.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChannelDefinition(BTreeMap<String, Vec<String>>);

impl ChannelDefinition {
    /// Returns a value, such as `RCVR` for `CHLTYPE`. For a list, returns the first value.
    pub fn value(&self, attribute: &str) -> Option<&str> {
        self.list(attribute).first().map(String::as_str)
    }

    /// Returns the values of a list, such as `MSGEXIT`.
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

    /// Iterates over all attributes.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.0.iter().map(|(attribute, values)| (attribute.as_str(), values.as_slice()))
    }
}

impl ChannelExits {
    /// Runs the auto-definition exit and returns the resulting definition.
    pub async fn define(
        &self,
        mut definition: ChannelDefinition,
    ) -> Result<ChannelDefinition, ChannelExitError> {
        if self.is_empty() {
            return Ok(definition);
        }
        self.run(|exits| {
            Box::pin(async move {
                let channel = &exits.channel;
                if let Some(instance) = exits.auto_definition.first_mut()
                    && let AutoDefinitionResponse::Refuse(why) =
                        instance.call("define", |exit| exit.define(channel, &mut definition)).await?
                {
                    return Err(instance.closed_error(why));
                }
                Ok(definition)
            })
        })
        .await
    }
}
