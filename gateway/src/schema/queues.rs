//! The messages on a queue of the embedded queue manager.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One page of the messages on a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(crate) struct CountedPage<T> {
    /// The items on this page.
    pub(crate) items: Vec<T>,
    /// The `after` value for the next page, unless this is the last page.
    pub(crate) next: Option<String>,
    /// The number of items on all pages.
    pub(crate) total: usize,
}

/// Selects a page of the messages on a queue.
#[derive(Debug, Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct OffsetQuery {
    /// Page size. Default 100, maximum 1,000.
    pub(crate) limit: Option<usize>,
    /// The number of items to skip, which is the `next` value of the previous page.
    pub(crate) after: Option<usize>,
}

impl OffsetQuery {
    /// Returns the positions of the page's items in the whole list.
    pub(crate) fn range(self) -> std::ops::Range<usize> {
        let start = self.after.unwrap_or(0);
        start..start.saturating_add(self.limit.unwrap_or(100).clamp(1, 1_000))
    }

    pub(crate) fn page<T>(self, items: Vec<T>, total: usize) -> CountedPage<T> {
        let end = self.range().end;
        CountedPage { items, next: (end < total).then(|| end.to_string()), total }
    }
}

/// A message on a queue. One that cannot be read has only `entry`, `bytes` and `unreadable`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct QueueMessage {
    /// The message's id in this gateway. Unlike a MsgId, it is unique.
    pub(crate) entry: String,
    /// MsgId in hexadecimal.
    pub(crate) message_id: String,
    /// Bytes of headers and data.
    pub(crate) bytes: usize,
    /// Bytes of data.
    pub(crate) payload_bytes: usize,
    /// Time of the put, in Unix milliseconds.
    pub(crate) put_ms: Option<u64>,
    /// The user who put the message.
    pub(crate) user: String,
    /// The application that put the message.
    pub(crate) application: String,
    /// Format name of the first header, or of the data.
    pub(crate) format: String,
    /// Priority, 0 to 9.
    pub(crate) priority: i32,
    /// The end of its delivery delay in Unix milliseconds, if it waits for that. Such messages are listed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) not_before_ms: Option<u64>,
    /// The error, if the message cannot be read.
    pub(crate) unreadable: Option<String>,
}

/// A message with its content.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Content")]
pub(crate) struct WithContent<T> {
    /// The summary shown in lists.
    #[serde(flatten)]
    pub(crate) summary: T,
    /// The first 64 KiB of the data after the headers, if it is text. Control characters are escaped.
    pub(crate) text: Option<String>,
    /// The descriptor, the headers and the first 64 KiB of data, as `amqsbcg` prints them.
    pub(crate) decoded: String,
    /// All data after the headers in Base64, if `payload` was requested.
    pub(crate) payload_base64: Option<String>,
}
