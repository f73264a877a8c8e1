//! The result that a device reports for a message with the property `mqe_result`.
//!
//! It is an ordinary put to [`RESULT_QUEUE`], whose CorrelId is the MsgId of that message. The data is `applied`, or `failed`
//! with an optional text.

use std::fmt;

use mq_wire::{Chars, CorrelId, MsgId, Persistence, QName};

use crate::DeviceMessage;

/// The queue at the gateway to which devices put results.
pub const RESULT_QUEUE: &str = "SYSTEM.MQE.RESULT";
/// The maximum length of a failure's text. A longer one is truncated, because a refusal would hide the failure.
pub const TEXT_BYTES_MAX: usize = 200;

/// The outcome that a device reports for a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeviceResult {
    /// It has applied the message.
    Applied,
    /// It could not apply the message, for this reason.
    Failed(String),
}

/// The error for data that is not a result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a result must be \"applied\", or \"failed\" with an optional text, as in \"failed: disk full\"")]
#[non_exhaustive]
pub struct InvalidResult;

/// Returns whether a put to this queue is a result.
pub fn is_result_queue(queue: &QName) -> bool {
    queue.trimmed() == RESULT_QUEUE.as_bytes()
}

impl DeviceResult {
    /// Returns the put that reports this result for the message with a MsgId.
    pub fn to_message(&self, msg_id: MsgId) -> DeviceMessage {
        let mut message = DeviceMessage::new(QName(Chars::truncated(RESULT_QUEUE)), self.to_string().into());
        message.descriptor.correl_id = CorrelId(msg_id.0);
        message.descriptor.persistence = Persistence::PERSISTENT;
        message
    }

    /// Parses the data of a put. A text after `applied` is ignored.
    pub fn parse(data: &[u8]) -> Result<Self, InvalidResult> {
        let data = data.trim_ascii_start();
        let data = String::from_utf8_lossy(&data[..data.len().min(4 * TEXT_BYTES_MAX)]);
        let (word, text) = data.split_once(|it: char| it == ':' || it.is_whitespace()).unwrap_or((&data, ""));
        let text = text.replace(char::is_control, " ");
        let text = text.trim();
        match &*word.to_ascii_lowercase() {
            "applied" => Ok(Self::Applied),
            "failed" => Ok(Self::Failed(text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned())),
            _ => Err(InvalidResult),
        }
    }
}

impl fmt::Display for DeviceResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied => f.write_str("applied"),
            Self::Failed(text) => write!(f, "failed: {text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_parsed() {
        let failed = |text: &str| Ok(DeviceResult::Failed(text.to_owned()));
        let long = format!("failed a{}", "é".repeat(1_000));
        for (data, expected) in [
            ("applied", Ok(DeviceResult::Applied)),
            (" Applied: version 7\n", Ok(DeviceResult::Applied)),
            ("failed", failed("")),
            ("failed: disk\nfull\n", failed("disk full")),
            (&long, failed(&format!("a{}", "é".repeat(99)))),
            ("", Err(InvalidResult)),
            ("appliedx", Err(InvalidResult)),
            ("not applied", Err(InvalidResult)),
        ] {
            assert_eq!(DeviceResult::parse(data.as_bytes()), expected, "{data}");
        }
    }
}
