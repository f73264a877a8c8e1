//! The results of calls: the descriptors and names that the queue manager filled in, and any warning.

use bytes::Bytes;
use mq_channel::OpenDefaults;
use mq_wire::{Mqgmo, Mqmd, Mqod, Mqpmo, Reason};

/// An open object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenResult {
    /// The object handle.
    pub handle: i32,
    /// The warning's reason code, or NONE.
    pub reason: Reason,
    /// The object descriptor, with the resolved names.
    pub od: Mqod,
    /// The put and get defaults from the object's definition.
    pub defaults: OpenDefaults,
}

/// A message that was put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutResult {
    /// The warning's reason code, or NONE.
    pub reason: Reason,
    /// Whether the queue manager has responded. If not, the message is in transit, only its ids are filled
    /// in, and [`Connection::stat`](crate::Connection::stat) reports the outcome.
    pub answered: bool,
    /// For MQPUT1, the object descriptor with the resolved names.
    pub od: Option<Box<Mqod>>,
    /// The message descriptor, with ids and context filled in.
    pub md: Mqmd,
    /// The put options, with the resolved names.
    pub pmo: Mqpmo,
}

/// A message returned by MQGET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetResult {
    /// The warning, or NONE. With `TRUNCATED_MSG_ACCEPTED`, the rest of the message is discarded.
    pub reason: Reason,
    /// The message descriptor.
    pub md: Mqmd,
    /// The get options, with the resolved name and the status bytes.
    pub gmo: Mqgmo,
    /// The length of the whole message.
    pub total_length: u32,
    /// The message data.
    pub data: Bytes,
}

/// Attributes of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InquireResult {
    /// The warning's reason code, or NONE.
    pub reason: Reason,
    /// The integers, in the order of their selectors.
    pub ints: Vec<i32>,
    /// The characters in ISO 8859-1, in the order of their selectors, each with its fixed length.
    pub chars: Vec<u8>,
}
