//! Builds a message's topic from a `deliver` rule.

use mq_wire::field_text;
use mqe::{DeviceId, DeviceMessage};

use crate::device::metadata::as_text;
use crate::settings::{DeliveryRule, TOPIC_BYTES_MAX, TemplatePart, is_forbidden_in_topic};

/// The reason why a message has no topic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TopicError {
    #[error("lacks the property {0}, which its topic needs")]
    MissingProperty(String),
    #[error("has a property {0} that is empty, starts with $, or contains /, +, # or a control character")]
    InvalidProperty(String),
    #[error("needs a part of the id for its topic, but the id is too short")]
    ShortId,
    #[error("would have a topic of more than {TOPIC_BYTES_MAX} bytes")]
    TooLong,
    #[error("is a reply to a request whose Response Topic is no longer known")]
    ForgottenRequest,
}

pub(super) fn render(
    rule: &DeliveryRule,
    id: &DeviceId,
    message: &DeviceMessage,
) -> Result<String, TopicError> {
    let mut topic = String::with_capacity(64);
    for part in &rule.parts {
        match part {
            TemplatePart::Text(text) => topic.push_str(text),
            TemplatePart::Id(slice) => topic.push_str(slice.of(id.as_str()).ok_or(TopicError::ShortId)?),
            TemplatePart::Queue => topic.push_str(&field_text(message.queue.trimmed())),
            TemplatePart::Property(name) => {
                let value = message.properties.get(name).and_then(as_text);
                let value = value.ok_or_else(|| TopicError::MissingProperty(name.clone()))?;
                let is_one_level = !value.contains('/') && !value.contains(is_forbidden_in_topic);
                if value.is_empty() || value.starts_with('$') || !is_one_level {
                    return Err(TopicError::InvalidProperty(name.clone()));
                }
                topic.push_str(&value);
            }
        }
    }
    if topic.len() > TOPIC_BYTES_MAX { Err(TopicError::TooLong) } else { Ok(topic) }
}
