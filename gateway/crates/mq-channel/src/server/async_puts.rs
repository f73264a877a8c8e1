//! Batching of consecutive asynchronous puts (MQPMO_ASYNC_RESPONSE). They are passed to the caller together,
//! which saves a round trip to the queue manager for each put.

use mq_wire::{CompCode, Reason};

use super::codec::ReplyFormat;
use crate::error::UsageError;
use crate::event::CallId;

/// The maximum total size, in bytes, of a conversation's asynchronous puts in progress. A larger put is
/// processed alone.
pub const UNANSWERED_BYTES_MAX: usize = 256 * 1024;

type Outcome = (CompCode, Reason);

/// A batch of asynchronous puts in progress.
#[derive(Debug, Default)]
pub(super) struct AsyncPutBatch {
    /// The puts in call order, each with its outcome once it is known.
    puts: Vec<(CallId, ReplyFormat, Option<Outcome>)>,
    bytes: usize,
    reply_count: usize,
}

impl AsyncPutBatch {
    pub(super) fn has_capacity_for(&self, bytes: usize) -> bool {
        self.bytes + bytes <= UNANSWERED_BYTES_MAX
    }

    pub(super) fn add(&mut self, call: CallId, format: ReplyFormat, bytes: usize) {
        self.puts.push((call, format, None));
        self.bytes += bytes;
    }

    /// Records the outcome of a put, and returns `true` if the batch is complete. Replies may arrive in any
    /// order.
    pub(super) fn reply(&mut self, call: CallId, outcome: Outcome) -> Result<bool, UsageError> {
        let found = self.puts.binary_search_by_key(&call.number, |(put_call, ..)| put_call.number);
        let Ok((.., slot @ None)) = found.map(|at| &mut self.puts[at]) else {
            return Err(UsageError::NoSuchCall);
        };
        *slot = Some(outcome);
        self.reply_count += 1;
        Ok(self.reply_count == self.puts.len())
    }

    /// Returns the outcomes in call order, because MQSTAT reports the first failure.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = (&ReplyFormat, Outcome)> {
        self.puts.iter().filter_map(|(_, format, outcome)| Some((format, (*outcome)?)))
    }
}
