//! Reply tokens: short aliases for device reply-to queues that exceed 48 characters when combined with the
//! device name.
//!
//! The key-value state maps each token to its queue. A token is added in the transaction of the first put
//! that uses it and is never removed, because an application can keep an address indefinitely.
//!
//! | key | value |
//! |---|---|
//! | `gT` token | length of the device's name, device, queue |

use std::collections::HashMap;

use mq_wire::{Chars, QName, Reason};
use mqe::DeviceName;
use store::{Commit, Recovered};

const PREFIX: &[u8] = b"gT";
/// The prefix of every token. It contains no separator, so that no exit mistakes a token for `QUEUE%DEVICE`.
const TOKEN_PREFIX: &str = "REPLYTOKEN";
/// The maximum number of tokens. Each uses about 200 bytes of memory.
const TOKENS_MAX: usize = 100_000;

/// Returns the token for a device's queue. It is deterministic, so that a repeated put needs no table lookup.
pub(crate) fn reply_token(device: &DeviceName, queue: &QName) -> QName {
    // 128-bit FNV-1a. Collisions are detected when the token is added to the table.
    let mut hash: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    for byte in device.trimmed().iter().chain(b" ").chain(queue.trimmed()) {
        hash = (hash ^ u128::from(*byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013B);
    }
    let mut text = TOKEN_PREFIX.to_owned();
    for digit in 0..26 {
        const DIGITS: &[u8; 32] = b"0123456789ABCDEFGHIJKLMNOPQRSTUV";
        text.push(char::from(DIGITS[(hash >> (5 * digit)) as usize & 31]));
    }
    QName(Chars::truncated(&text))
}

pub(in crate::core) fn is_reply_token(queue: &QName) -> bool {
    queue.trimmed().starts_with(TOKEN_PREFIX.as_bytes())
}

/// Maps each reply token to its device and queue.
#[derive(Debug, Default)]
pub(crate) struct ReplyTokens(HashMap<QName, (DeviceName, QName)>);

impl ReplyTokens {
    /// Loads the tokens from the key-value state. Unreadable ones are logged and skipped.
    pub(crate) fn recover(recovered: &Recovered) -> Self {
        let entries = recovered.keyed.iter().filter_map(|(key, value)| {
            let token = key.strip_prefix(PREFIX)?;
            let entry = decode_entry(token, value);
            if entry.is_none() {
                tracing::error!(token = %String::from_utf8_lossy(token), "cannot read a reply token");
            }
            entry
        });
        Self(entries.collect())
    }

    /// Returns the device and queue that a token maps to.
    pub(in crate::core) fn find(&self, token: &QName) -> Option<(DeviceName, QName)> {
        self.0.get(token).copied()
    }

    /// Adds a token in the unit of the put that uses it, and returns whether it is new. If the unit is
    /// dropped, undo this with `remove`.
    pub(in crate::core) fn add(
        &mut self,
        token: QName,
        device: DeviceName,
        queue: QName,
        commit: &mut Commit,
    ) -> Result<bool, Reason> {
        if let Some(known) = self.0.get(&token) {
            return if *known == (device, queue) { Ok(false) } else { Err(Reason::MISSING_REPLY_TO_Q) };
        }
        if self.0.len() >= TOKENS_MAX {
            tracing::warn!(%device, %queue, "refused: the reply token limit has been reached");
            return Err(Reason::MISSING_REPLY_TO_Q);
        }
        self.0.insert(token, (device, queue));
        let name = device.trimmed();
        let value = [&[name.len() as u8], name, queue.trimmed()].concat();
        commit.set([PREFIX, token.trimmed()].concat(), value);
        Ok(true)
    }

    /// Adds the tokens of another history of the store, as far as the limit allows.
    pub(in crate::core) fn add_all(&mut self, other: Self, commit: &mut Commit) {
        for (token, (device, queue)) in other.0 {
            // A reply to a token that is missing becomes a dead letter, so a refusal loses no message.
            let _ = self.add(token, device, queue, commit);
        }
    }

    pub(in crate::core) fn remove(&mut self, token: &QName) {
        self.0.remove(token);
    }
}

fn decode_entry(token: &[u8], value: &[u8]) -> Option<(QName, (DeviceName, QName))> {
    let name = |bytes: &[u8]| QName::new(std::str::from_utf8(bytes).ok()?).ok();
    let (length, rest) = value.split_first()?;
    let (device, queue) = rest.split_at_checked(usize::from(*length))?;
    let device = DeviceName::new(std::str::from_utf8(device).ok()?).ok()?;
    Some((name(token)?, (device, name(queue)?)))
}

#[cfg(test)]
mod tests {
    use store::Store;
    use store::mem::MemStore;

    use super::*;

    fn names(number: u32) -> (DeviceName, QName) {
        let device = DeviceName::new(&format!("DEVICE.WITH.A.LONG.NAME.{number:05}")).unwrap();
        (device, QName::new("QUEUE.FOR.THE.ANSWERS.OF.ALL").unwrap())
    }

    #[test]
    fn token_is_stable_and_has_no_separators() {
        let (device, queue) = names(1);
        let token = reply_token(&device, &queue);
        assert!(token.is_valid() && token.trimmed().len() == 36, "{token}");
        assert!(!token.trimmed().iter().any(|byte| b"%/._".contains(byte)), "{token}");
        assert_eq!(token, reply_token(&device, &queue));
        assert_ne!(token, reply_token(&names(2).0, &queue));
    }

    #[test]
    fn tokens_survive_restart() {
        let (mut store, recovered) = MemStore::new(None);
        let mut tokens = ReplyTokens::recover(&recovered);
        let (device, queue) = names(1);
        let token = reply_token(&device, &queue);
        let mut commit = Commit::default();
        assert_eq!(tokens.add(token, device, queue, &mut commit), Ok(true));
        assert_eq!(tokens.add(token, device, queue, &mut commit), Ok(false));
        assert_eq!(tokens.add(token, names(2).0, queue, &mut commit), Err(Reason::MISSING_REPLY_TO_Q));
        let mut batch = store.begin();
        batch.commit(commit);
        store.submit(batch);
        let (_, recovered) = store.restart();
        let tokens = ReplyTokens::recover(&recovered);
        assert_eq!(tokens.find(&token), Some((device, queue)));
        assert_eq!(tokens.find(&queue), None);
    }
}
