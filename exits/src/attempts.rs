//! Counts how often each exit has asked to retry a message.
//!
//! A waiting message stays at its source or device, which submits it again. It is therefore recognised by its ids,
//! destination and content. The counts are only in memory.

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::MsgId;

use crate::{ExitMessage, Origin};

/// The maximum number of messages with a count for each source or device. Several can wait at once, because one of
/// a higher priority or another HTTP request overtakes the others.
const MESSAGES_MAX: usize = 16;
/// The time without an attempt after which a count is dropped. It allows for a device that sleeps between attempts.
const FORGET_AFTER: Duration = Duration::from_secs(7 * 86_400);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3_600);
/// The number of payload bytes that help to recognise a message.
const DIGEST_BYTES_MAX: usize = 4_096;

/// The retries of one message so far, by the name of the exit that asked for them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RetryCounts(Option<Arc<BTreeMap<String, u32>>>);

impl RetryCounts {
    pub(crate) fn of(&self, exit: &str) -> u32 {
        self.0.as_ref().and_then(|counts| counts.get(exit).copied()).unwrap_or(0)
    }
}

/// The retried messages of each source and device, least recently retried first.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    messages: HashMap<Origin, Vec<RetriedMessage>>,
    next_sweep: Option<Instant>,
}

#[derive(Debug)]
struct RetriedMessage {
    /// Compared first, so that other messages of a busy source need no digest.
    msg_id: MsgId,
    digest: u64,
    counts: RetryCounts,
    last_retry: Instant,
}

impl Attempts {
    /// Returns the counts for each message of a batch. Of several equal messages, only the first has been waiting.
    pub(crate) fn counts(&self, batch: &[ExitMessage]) -> Vec<RetryCounts> {
        let mut seen = Vec::new();
        let counts = |message| {
            let Some(found) = self.position(message).map(|at| (message.origin(), at)) else {
                return RetryCounts::default();
            };
            if seen.contains(&found) {
                return RetryCounts::default();
            }
            seen.push(found);
            self.messages[found.0][found.1].counts.clone()
        };
        batch.iter().map(counts).collect()
    }

    /// Counts a retry that `exit` asked for.
    pub(crate) fn record_retry(&mut self, message: &ExitMessage, exit: &str, now: Instant) {
        self.sweep(now);
        let mut counts = self.remove(message).unwrap_or_default();
        let count = counts.of(exit).saturating_add(1);
        Arc::make_mut(counts.0.get_or_insert_default()).insert(exit.to_owned(), count);
        let messages = self.messages.entry(message.origin().clone()).or_default();
        if messages.len() == MESSAGES_MAX {
            messages.remove(0);
        }
        let msg_id = message.descriptor().msg_id;
        messages.reserve_exact(1);
        messages.push(RetriedMessage { msg_id, digest: digest(message), counts, last_retry: now });
    }

    /// Drops the counts of a message that has an outcome, so that an equal one starts at its first attempt.
    ///
    /// A message from a transmission queue keeps them, because its source repeats it if the batch is not committed.
    /// No other can equal it, since the queue manager has given it a MsgId and moved the application's to the CorrelId.
    pub(crate) fn record_outcome(&mut self, message: &ExitMessage) {
        let descriptor = message.descriptor();
        if descriptor.msg_id.0 == descriptor.correl_id.0 {
            self.remove(message);
        }
    }

    fn position(&self, message: &ExitMessage) -> Option<usize> {
        let messages = self.messages.get(message.origin())?;
        let msg_id = message.descriptor().msg_id;
        if messages.iter().all(|retried| retried.msg_id != msg_id) {
            return None;
        }
        let digest = digest(message);
        messages.iter().position(|retried| retried.msg_id == msg_id && retried.digest == digest)
    }

    fn remove(&mut self, message: &ExitMessage) -> Option<RetryCounts> {
        let at = self.position(message)?;
        let messages = self.messages.get_mut(message.origin())?;
        let removed = messages.remove(at);
        if messages.is_empty() {
            self.messages.remove(message.origin());
        }
        Some(removed.counts)
    }

    fn sweep(&mut self, now: Instant) {
        if self.next_sweep.is_some_and(|at| now < at) {
            return;
        }
        self.next_sweep = Some(now + SWEEP_INTERVAL);
        self.messages.retain(|_, messages| {
            messages.retain(|retried| now < retried.last_retry + FORGET_AFTER);
            !messages.is_empty()
        });
    }
}

/// Returns a digest of the parts of a message that are the same in each attempt, which excludes its expiry.
fn digest(message: &ExitMessage) -> u64 {
    let mut hasher = DefaultHasher::new();
    if let Ok(header) = message.xqh() {
        (header.remote_q_name, header.remote_q_mgr_name).hash(&mut hasher);
        (header.msg_desc.msg_id, header.msg_desc.correl_id).hash(&mut hasher);
    }
    let payload = message.payload().unwrap_or_default();
    (payload.len(), &payload[..payload.len().min(DIGEST_BYTES_MAX)]).hash(&mut hasher);
    for (name, value) in message.separate_properties() {
        (name, value.to_string()).hash(&mut hasher);
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestMessage;

    fn put(device: &str, number: usize) -> ExitMessage {
        TestMessage::to("Q", "QM1").from_device(device).payload(number.to_string()).build()
    }

    fn retries(attempts: &Attempts, message: ExitMessage) -> u32 {
        attempts.counts(&[message])[0].of("a")
    }

    #[test]
    fn counts_are_bounded_in_number_and_age() {
        let mut attempts = Attempts::default();
        let now = Instant::now();
        attempts.record_retry(&put("DEV1", 0), "a", now);
        (0..100).for_each(|number| attempts.record_retry(&put("DEV2", number), "a", now));
        assert_eq!(attempts.messages.values().flatten().count(), 1 + MESSAGES_MAX);
        assert_eq!(retries(&attempts, put("DEV1", 0)), 1, "another device cannot displace it");

        attempts.record_retry(&put("DEV3", 0), "a", now + FORGET_AFTER);
        assert_eq!(attempts.messages.len(), 1);
        attempts.record_outcome(&put("DEV3", 0));
        assert!(attempts.messages.is_empty());
    }
}
