//! Builds a message's topic from a `deliver` rule.

use mq_wire::field_text;
use mqe::{DeviceId, DeviceMessage};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};

use crate::device::metadata::{as_text, device_properties};
use crate::settings::{DeliveryRule, TOPIC_BYTES_MAX, TemplatePart};

/// All but the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The reason why a message has no topic.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TopicError {
    #[error("lacks the property {0}, which its topic needs")]
    MissingProperty(String),
    #[error("has a property {0} that is empty, starts with $, or contains /, +, # or a control character")]
    InvalidProperty(String),
    #[error("needs a part of the id for its topic, but the id is too short")]
    ShortId,
    #[error("would have an empty topic, or one of more than {TOPIC_BYTES_MAX} bytes")]
    Length,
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
            TemplatePart::MessageId => topic.push_str(&message.descriptor.msg_id.to_string()),
            TemplatePart::Property(property) => {
                let name = &property.name;
                let value =
                    message.properties.get(name).and_then(as_text).or_else(|| property.default.clone());
                let value = value.ok_or_else(|| TopicError::MissingProperty(name.clone()))?;
                if !property.accepts(&value) {
                    return Err(TopicError::InvalidProperty(name.clone()));
                }
                if property.is_encoded {
                    topic.extend(encode(&value));
                } else {
                    topic.push_str(&value);
                }
            }
            TemplatePart::Properties => {
                let pairs = device_properties(message).into_iter();
                let pairs = pairs.map(|(name, value)| format!("{}={}", encode(&name), encode(&value)));
                topic.push_str(&Vec::from_iter(pairs).join("&"));
            }
        }
    }
    if (1..=TOPIC_BYTES_MAX).contains(&topic.len()) { Ok(topic) } else { Err(TopicError::Length) }
}

fn encode(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, ENCODED)
}
