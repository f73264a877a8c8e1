//! Requests and responses about the dead letters of the embedded queue manager.

use std::borrow::Cow;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pattern;

/// The queue, filters and page of a list of dead letters.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeadLetterQuery {
    /// Defaults to the queue manager's DEADQ.
    #[schemars(regex(pattern = pattern::MQ_NAME))]
    pub(crate) queue: Option<String>,
    /// Page size. Default 100, maximum 1,000.
    pub(crate) limit: Option<usize>,
    /// The `next` value of the previous page.
    pub(crate) after: Option<usize>,
    /// Only letters with one of these MsgIds or entries, separated by commas.
    pub(crate) id: Option<String>,
    /// Only letters for this device or /group; `*` matches any characters.
    pub(crate) device: Option<String>,
    /// Match `device` without regard to case.
    #[serde(default)]
    pub(crate) ignore_case: bool,
    /// Only letters with this reason, as a number or name. 0 selects messages without a dead-letter header.
    pub(crate) reason: Option<String>,
}

/// A message on a dead-letter queue. Without a dead-letter header, it has only an id and a size.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeadLetter {
    /// MsgId in hexadecimal.
    pub(crate) message_id: String,
    /// Bytes of headers and data.
    pub(crate) bytes: u32,
    /// The reason or feedback code.
    pub(crate) reason: Option<i32>,
    /// The name of that code.
    pub(crate) reason_name: Cow<'static, str>,
    /// The meaning of the code.
    pub(crate) meaning: Cow<'static, str>,
    /// The explanation of the exit or permission that refused the message.
    pub(crate) explanation: Option<String>,
    /// The suggested fix to apply before a re-drive.
    pub(crate) remedy: Cow<'static, str>,
    /// The queue that the message was for.
    pub(crate) queue: String,
    /// The queue manager or device that the message was for.
    pub(crate) q_mgr: String,
    /// When the message was put on the dead-letter queue.
    pub(crate) since: String,
    /// The same time in Unix milliseconds.
    pub(crate) since_ms: Option<u64>,
    /// The letter's id in this gateway. Unlike a MsgId, it is unique.
    pub(crate) entry: String,
    /// The device or /group that its address names.
    pub(crate) device: Option<String>,
    /// The id with which that device logs in, if it differs from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) device_id: Option<String>,
    /// For a device's put that is kept without a destination, the device's id.
    pub(crate) sender: Option<String>,
    /// The queue or topic to which that device sent it.
    pub(crate) sent_to: Option<String>,
    /// Bytes of data.
    pub(crate) payload_bytes: usize,
    /// Where the message came from, if the letter has a record: `source NAME` or `device NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<String>,
    /// The exits whose changes the letter has. A retry continues after them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) changed_by: Vec<String>,
}

impl DeadLetter {
    /// Returns the address that the message was put to.
    pub(crate) fn destination(&self) -> String {
        match (&*self.queue, &*self.q_mgr) {
            ("", _) => match (&self.sent_to, &self.sender) {
                (Some(address), Some(sender)) => format!("{address} from device {sender}"),
                (Some(address), None) => address.clone(),
                _ => "an unknown destination".to_owned(),
            },
            (queue, "") => queue.to_owned(),
            (queue, q_mgr) => format!("{queue} at {q_mgr}"),
        }
    }
}

/// Dead letters, grouped by their reason.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterCauses {
    /// The dead-letter queue.
    pub(crate) queue: String,
    /// The number of matching letters.
    pub(crate) total: u64,
    /// The entry of the newest of them.
    pub(crate) through: Option<String>,
    /// The 1,000 largest groups, largest first.
    pub(crate) causes: Vec<DeadLetterCause>,
    /// A sentence for each source that has put dead letters in its own queue manager. Those are not counted.
    pub(crate) remote: Vec<String>,
}

/// The dead letters with one reason.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterCause {
    /// The reason or feedback code, or 0 for messages without a dead-letter header.
    pub(crate) reason: i32,
    /// The name of that code.
    pub(crate) reason_name: Cow<'static, str>,
    /// The meaning of the code.
    pub(crate) meaning: Cow<'static, str>,
    /// What to fix before a retry.
    pub(crate) remedy: Cow<'static, str>,
    /// The first explanation by an exit.
    pub(crate) explanation: Option<String>,
    /// The number of letters.
    pub(crate) letters: u64,
    /// When the oldest became a dead letter, in Unix milliseconds.
    pub(crate) oldest_ms: Option<u64>,
    /// The first five different destinations.
    pub(crate) destinations: Vec<String>,
}

/// What to do with dead letters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DeadLetterAction {
    /// Put each to its original destination.
    #[default]
    Retry,
    /// Put each to `to_device` and `to_queue`.
    Redirect,
    /// Delete them.
    Discard,
}

/// An action on the next batch of the dead letters that match every given filter.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeadLetterRequest {
    /// The action.
    pub(crate) action: DeadLetterAction,
    /// Defaults to the queue manager's DEADQ.
    pub(crate) queue: Option<String>,
    /// Only letters with one of these MsgIds or entries.
    #[serde(default)]
    pub(crate) ids: Vec<String>,
    /// Only letters for this device or /group; `*` matches any characters.
    pub(crate) device: Option<String>,
    /// Match `device` without regard to case.
    #[serde(default)]
    pub(crate) ignore_case: bool,
    /// Only letters with this reason, as a number or name.
    pub(crate) reason: Option<String>,
    /// Must be true if there is no filter.
    #[serde(default)]
    pub(crate) all: bool,
    /// Leave the letters that arrived after this entry.
    pub(crate) through: Option<String>,
    /// For a redirect, the new device or /group.
    pub(crate) to_device: Option<String>,
    /// For a redirect, the new queue at `to_device`, or without that a queue of the embedded queue manager.
    pub(crate) to_queue: Option<String>,
    /// Store each letter for its device without running the exits, because they have already changed it.
    #[serde(default)]
    pub(crate) skip_exits: bool,
    /// Predict the outcome of each letter without changing anything.
    #[serde(default)]
    pub(crate) dry_run: bool,
    /// The `next` value of the previous batch.
    pub(crate) after: Option<String>,
}

/// The durable outcome of an action on dead letters. A letter that failed is unchanged.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterOutcome {
    /// The number of letters that were tried.
    pub(crate) selected: u64,
    /// The number that left the dead-letter queue.
    pub(crate) succeeded: u64,
    /// Of those, the number that are on their way to another queue manager, which may still refuse them.
    pub(crate) forwarded: u64,
    /// The number of succeeded letters that were removed without delivery, because they were cancelled or replaced.
    #[serde(default)]
    pub(crate) withdrawn: u64,
    /// The number of succeeded letters that a `deduplicate` exit has not checked, because the action bypasses the exits.
    #[serde(default)]
    pub(crate) unchecked: u64,
    /// If any letter was a segment, the number of messages at the gateway that still lack segments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) incomplete_messages: Option<u64>,
    /// The number that failed.
    pub(crate) failed: u64,
    /// The first 100 different failures.
    pub(crate) failures: Vec<DeadLetterFailure>,
    /// The MsgIds of the letters that succeeded.
    pub(crate) message_ids: Vec<String>,
    /// The `after` value for the next batch, unless this was the last.
    pub(crate) next: Option<String>,
}

impl DeadLetterOutcome {
    /// Lists a failure, or adds it to an equal one.
    pub(crate) fn list_failure(&mut self, new: DeadLetterFailure) {
        let is_equal = |old: &DeadLetterFailure| old.error == new.error && old.destination == new.destination;
        match self.failures.iter().position(is_equal) {
            Some(index) => self.failures[index].letters += new.letters,
            None if self.failures.len() < 100 => self.failures.push(new),
            None => {}
        }
    }
}

/// Dead letters that failed in the same way.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeadLetterFailure {
    /// The device or /group that was tried.
    pub(crate) device: Option<String>,
    /// The letters' original address.
    pub(crate) destination: String,
    /// Why they failed.
    pub(crate) error: String,
    /// The number of letters.
    pub(crate) letters: u64,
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
