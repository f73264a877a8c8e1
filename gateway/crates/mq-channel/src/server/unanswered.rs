//! Puts that follow each other and for which the client wants no answer (MQPMO_ASYNC_RESPONSE). They are given to the owner
//! together, so that it need not go to its queues and back for each.

use mq_wire::{CompCode, Reason};

use super::form::Form;
use crate::error::OwnerError;
use crate::event::CallId;

/// Bytes of the unanswered puts of a conversation that are open together. A longer put is open alone.
pub const UNANSWERED_BYTES_MAX: usize = 256 * 1024;

type Outcome = (CompCode, Reason);

/// Puts that are open together.
#[derive(Debug, Default)]
pub(super) struct Unanswered {
    /// In the order of their calls, each with its reply once that has come.
    puts: Vec<(CallId, Form, Option<Outcome>)>,
    bytes: usize,
    replies: usize,
}

impl Unanswered {
    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes + bytes <= UNANSWERED_BYTES_MAX
    }

    pub(super) fn add(&mut self, call: CallId, form: Form, bytes: usize) {
        self.puts.push((call, form, None));
        self.bytes += bytes;
    }

    /// Replies come in any order. Says whether it was the last one.
    pub(super) fn reply(&mut self, call: CallId, outcome: Outcome) -> Result<bool, OwnerError> {
        let found = self.puts.binary_search_by_key(&call.number, |(open, ..)| open.number);
        let Ok((.., slot @ None)) = found.map(|at| &mut self.puts[at]) else {
            return Err(OwnerError::NoSuchCall);
        };
        *slot = Some(outcome);
        self.replies += 1;
        Ok(self.replies == self.puts.len())
    }

    /// In the order of the calls: MQSTAT tells of the first that failed.
    pub(super) fn outcomes(&self) -> impl Iterator<Item = (&Form, Outcome)> {
        self.puts.iter().filter_map(|(_, form, outcome)| Some((form, (*outcome)?)))
    }
}
