//! The id by which an exit recognises a message in every attempt.

use std::fmt;

use blake2::{Blake2b256, Digest};
use mq_wire::MsgId;

use crate::ExitMessage;

/// Identifies a message across retries, reloads, restarts and takeovers. See
/// [`ExitContext::stable_id`](crate::ExitContext::stable_id).
///
/// It has 24 bytes, and is displayed in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub struct StableId([u8; 24]);

impl StableId {
    /// Returns the id for some values that together identify a message.
    #[doc(hidden)]
    pub fn derive(parts: &[&[u8]]) -> Self {
        let mut hasher = Blake2b256::new();
        for part in parts {
            hasher.update((part.len() as u32).to_be_bytes());
            hasher.update(part);
        }
        let digest = hasher.finalize();
        Self(std::array::from_fn(|index| digest[index]))
    }

    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        MsgId::from_hex(text).map(|id| Self(id.0))
    }

    /// Returns the id of a message that enters the chain.
    pub(crate) fn of(message: &ExitMessage) -> Self {
        let msg_id = message.descriptor().msg_id;
        match message.stable_id {
            Some(id) => id,
            // No queue manager has seen such a message.
            None if msg_id.is_none() => {
                let (queue, q_mgr) = message.destination().unwrap_or_default();
                Self::derive(&[queue.trimmed(), q_mgr.trimmed(), message.payload().unwrap_or_default()])
            }
            None => Self(msg_id.0),
        }
    }

    /// Returns the id of the message that `exit` emits at `index` for this one.
    pub(crate) fn of_emitted(self, exit: &str, index: usize) -> Self {
        Self::derive(&[&self.0, exit.as_bytes(), &(index as u64).to_be_bytes()])
    }
}

impl AsRef<[u8]> for StableId {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for StableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        MsgId(self.0).fmt(f)
    }
}

impl fmt::Debug for StableId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
