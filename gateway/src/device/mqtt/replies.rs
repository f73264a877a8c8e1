//! Remembers the Response Topics that are not the topic of a queue.
//!
//! Such a request gets a reply-to queue that is named after a digest of its topic. The reply then finds its topic
//! however the application sets the CorrelId.

use std::collections::VecDeque;

use bytes::{Buf, Bytes};
use mq_wire::{Chars, QName};
use mqe::area::{CORRELATIONS_MAX, SESSION_ENTRY_TAG};
use sha2::{Digest, Sha256};

/// The name is short enough for `QUEUE%DEVICE` with a UUID as the device's id.
const QUEUE_PREFIX: &str = "_R.";
const DIGEST_BYTES: usize = 4;
const ENTRY_KIND: &[u8] = b"R";

pub(super) fn reply_queue(topic: &str) -> QName {
    let digest = hex::encode_upper(&Sha256::digest(topic)[..DIGEST_BYTES]);
    QName(Chars::truncated(&format!("{QUEUE_PREFIX}{digest}")))
}

pub(super) fn is_reply_queue(queue: &QName) -> bool {
    let digest = queue.trimmed().strip_prefix(QUEUE_PREFIX.as_bytes());
    digest.is_some_and(|digits| digits.len() == 2 * DIGEST_BYTES && digits.iter().all(u8::is_ascii_hexdigit))
}

/// Encodes a request's Response Topic and correlation data for the stored session.
pub(super) fn encode_entry(topic: &str, correlation: &[u8]) -> Bytes {
    let length = (topic.len() as u16).to_be_bytes();
    [SESSION_ENTRY_TAG, ENTRY_KIND, &length, topic.as_bytes(), correlation].concat().into()
}

/// Decodes the output of [`encode_entry`]. Returns `None` for an entry that has only correlation data.
pub(super) fn decode_entry(entry: &[u8]) -> Option<(&str, &[u8])> {
    let mut rest = entry.strip_prefix(SESSION_ENTRY_TAG)?.strip_prefix(ENTRY_KIND)?;
    let length = rest.try_get_u16().ok()?;
    let (topic, correlation) = rest.split_at_checked(length.into())?;
    Some((str::from_utf8(topic).ok()?, correlation))
}

/// The Response Topics of a device's recent requests, oldest first.
#[derive(Default)]
pub(super) struct ReplyTopics(VecDeque<(QName, String)>);

impl ReplyTopics {
    pub(super) fn add(&mut self, topic: &str) {
        let queue = reply_queue(topic);
        self.0.retain(|(known, _)| *known != queue);
        if self.0.len() == CORRELATIONS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((queue, topic.to_owned()));
    }

    pub(super) fn topic_of(&self, queue: &QName) -> Option<String> {
        self.0.iter().find(|(known, _)| known == queue).map(|(_, topic)| topic.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
