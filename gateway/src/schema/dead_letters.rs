//! Requests and responses about the dead letters of the embedded queue manager.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pattern;

/// The queue and page of a list of dead letters.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeadLetterQuery {
    /// Defaults to the queue manager's DEADQ.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    pub(crate) queue: Option<String>,
    /// Page size. Default 100, maximum 1,000.
    pub(crate) limit: Option<usize>,
    /// The `next` value of the previous page.
    pub(crate) after: Option<usize>,
}

/// A message on a dead-letter queue. Without a dead-letter header, it has only an id and a size.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct DeadLetter {
    /// MsgId in hexadecimal.
    pub(crate) message_id: String,
    /// Bytes of headers and data.
    pub(crate) bytes: u32,
    /// The reason or feedback code.
    pub(crate) reason: Option<i32>,
    /// The name of that code.
    pub(crate) reason_name: &'static str,
    /// The meaning of the code.
    pub(crate) meaning: &'static str,
    /// The explanation of the exit that refused the message.
    pub(crate) explanation: Option<String>,
    /// The suggested fix to apply before a re-drive.
    pub(crate) remedy: &'static str,
    /// The queue that the message was for.
    pub(crate) queue: String,
    /// The queue manager or device that the message was for.
    pub(crate) q_mgr: String,
    /// When the message was put on the dead-letter queue.
    pub(crate) since: String,
}

/// A dead letter with its content, of which the first 64 KiB are read.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct DeadLetterContent {
    /// The summary shown in lists.
    #[serde(flatten)]
    pub(crate) letter: DeadLetter,
    /// The data after the headers, if it is text. Control characters are escaped.
    pub(crate) text: Option<String>,
    /// The descriptor, headers and data as `amqsbcg` prints them.
    pub(crate) decoded: String,
}

/// Selects the dead letters to put to their destinations again. The default is all of them.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ReDriveRequest {
    /// Defaults to the queue manager's DEADQ.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    pub(crate) queue: Option<String>,
    /// Only letters with this MsgId, in hexadecimal.
    #[schemars(regex(pattern = pattern::MSG_ID))]
    pub(crate) id: Option<String>,
    /// Only letters that match these `runmqdlq` patterns, such as `REASON(MQRC_Q_FULL)`.
    #[serde(rename = "where")]
    pub(crate) patterns: String,
    /// Report what would happen without changing anything.
    pub(crate) dry_run: bool,
}
