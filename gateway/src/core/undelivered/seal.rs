//! Signs the record in a dead letter, and verifies it when the message returns (exactly-once.md#dead-letters).
//!
//! A handler puts the message like any application, so only the signature shows that the record is the gateway's. It covers
//! the data and the properties' values, but not the layout of the headers, which a queue manager may change.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use mq_wire::{
    Ccsid, Chars, Coding, DataDescription, MessageFlags, Mqmd, Mqrfh2, Properties, PropertyHeaders,
    PropertyValue, QMgrName, Reader, parse_properties, without_properties,
};
use mqe_exits::Trail;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::explanation::EXPLANATION_PROPERTY;
use super::letter::DeadLetter;

const RECORD_PROPERTY: &str = "gateway.record";
const SIGNATURE_PROPERTY: &str = "gateway.signature";
const OWN_PROPERTIES: [&str; 3] = [EXPLANATION_PROPERTY, RECORD_PROPERTY, SIGNATURE_PROPERTY];
const SIGNATURE_BYTES: usize = 16;

/// The value of [`RECORD_PROPERTY`], as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LetterRecord {
    pub(crate) reason: i32,
    /// The address in the dead-letter header.
    pub(crate) queue: String,
    pub(crate) q_mgr: String,
    /// Whether the signature covers the MsgId. A message without one gets it from the dead-letter queue.
    has_id: bool,
    /// Whether the message gets MQMF_SEGMENTATION_ALLOWED back when the record is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_be_split: bool,
    /// The message's PutDate and PutTime, which a put without the authority for its context replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    put: Option<(String, String)>,
    #[serde(flatten)]
    pub(crate) trail: Trail,
}

/// The keys for the records.
pub(crate) struct Seal {
    /// A secret that the store shares only with its backups and mirrors.
    own: Vec<u8>,
    /// The secrets of the peers. The letter of a message that has moved with its device returns through its first gateway.
    peers: RwLock<BTreeMap<QMgrName, Vec<u8>>>,
}

impl LetterRecord {
    /// Reads a message's record without verifying it.
    pub(crate) fn read(description: DataDescription, body: &[u8]) -> Option<Self> {
        Self::from_properties(&parse_properties(description, body))
    }

    pub(super) fn from_properties(properties: &Properties) -> Option<Self> {
        serde_json::from_str(&properties.get(RECORD_PROPERTY)?.to_string()).ok()
    }

    /// Gives a message that has returned its first put time, which decides its place among the versions and in its record.
    pub(crate) fn restore_put_time(&self, md: &mut Mqmd) {
        if let Some((date, time)) = &self.put {
            md.put_date = Chars::truncated(date);
            md.put_time = Chars::truncated(time);
        }
    }

    /// Returns whether the message would pass the same exits without it.
    pub(crate) fn is_optional(&self) -> bool {
        !self.trail.is_essential() && !self.trail.is_unfinished_put()
    }
}

impl Seal {
    pub(in crate::core) fn new(own: Vec<u8>, peers: BTreeMap<QMgrName, Vec<u8>>) -> Self {
        Self { own, peers: RwLock::new(peers) }
    }

    pub(in crate::core) fn set_peers(&self, peers: BTreeMap<QMgrName, Vec<u8>>) {
        *self.peers.write().unwrap_or_else(PoisonError::into_inner) = peers;
    }

    /// Returns a message's record, if it was signed for this content.
    pub(crate) fn verify(&self, md: &Mqmd, body: &Bytes) -> Option<LetterRecord> {
        let properties = parse_properties(DataDescription::from_md(md), body);
        let text = properties.get(RECORD_PROPERTY)?.to_string();
        let signatures = hex::decode(properties.get(SIGNATURE_PROPERTY)?.to_string()).ok()?;
        let record: LetterRecord = serde_json::from_str(&text).ok()?;

        let digest = digest(&text, record.has_id, md, body);
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let is_valid =
            [&self.own].into_iter().chain(peers.values()).filter_map(|key| mac(key, &digest)).any(|mac| {
                signatures
                    .as_chunks::<SIGNATURE_BYTES>()
                    .0
                    .iter()
                    .take(2)
                    .any(|signature| mac.clone().verify_truncated_left(signature).is_ok())
            });
        if !is_valid {
            tracing::warn!(message_id = %md.msg_id, "ignoring a dead-letter record that was not signed for this message");
        }
        is_valid.then_some(record)
    }

    /// Returns the properties with a letter's record and its signatures.
    pub(super) fn sign(&self, letter: &DeadLetter) -> Option<[(&'static str, PropertyValue); 2]> {
        let trail = letter.trail()?;
        let Mqmd { put_date, put_time, .. } = letter.md;
        let is_for_device = trail.sender().is_none() || trail.address.is_some();
        let record = LetterRecord {
            reason: letter.reason.0,
            queue: letter.queue.to_string(),
            q_mgr: letter.q_mgr.to_string(),
            has_id: !letter.md.msg_id.is_none(),
            may_be_split: letter.is_splittable_put(),
            put: is_for_device.then(|| (put_date.text(), put_time.text())),
            trail: trail.clone(),
        };
        let text = serde_json::to_string(&record).ok()?;

        let digest = digest(&text, record.has_id, &letter.md, &letter.body);
        let peers = self.peers.read().unwrap_or_else(PoisonError::into_inner);
        let macs =
            [&self.own].into_iter().chain(peers.get(&letter.q_mgr)).filter_map(|key| mac(key, &digest));
        let signatures: String =
            macs.map(|mac| hex::encode(&mac.finalize().into_bytes()[..SIGNATURE_BYTES])).collect();
        Some([(RECORD_PROPERTY, text.into()), (SIGNATURE_PROPERTY, signatures.into())])
    }
}

/// Omits the keys.
impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal")
    }
}

/// Undoes what the gateway has done to a message for its dead letter.
pub(crate) fn without_record(mut md: Mqmd, body: Bytes) -> (Mqmd, Bytes) {
    let mut headers = PropertyHeaders::parse(DataDescription::from_md(&md), &body);
    if !OWN_PROPERTIES.map(|name| headers.remove(name)).contains(&true) {
        return (md, body);
    }
    if LetterRecord::read(DataDescription::from_md(&md), &body).is_some_and(|record| record.may_be_split) {
        md.version = md.version.max(2);
        md.msg_flags |= MessageFlags::SEGMENTATION_ALLOWED;
    }

    let data = body.slice(headers.data_offset..);
    let (mut description, headers) = headers.encode();
    // Data without a character set of its own must not inherit that of the gateway's header.
    let own_header = Mqrfh2::decode(&mut Reader::new(&body, Coding::detect(md.encoding, md.ccsid, &body)));
    if headers.is_empty() && own_header.is_ok_and(|header| header.ccsid == Ccsid::Q_MGR) {
        description.ccsid = Ccsid::Q_MGR;
    }
    description.apply_to(&mut md);
    (md, if headers.is_empty() { data } else { [&headers[..], &data].concat().into() })
}

fn digest(record: &str, has_id: bool, md: &Mqmd, body: &Bytes) -> [u8; 32] {
    let description = DataDescription::from_md(md);
    let (data_description, data) = without_properties(description, body);
    let properties = parse_properties(description, body);
    let mut properties = Vec::from_iter(properties.iter().map(|it| (it.full_name(), it.value.to_string())));
    properties.retain(|(name, _)| !OWN_PROPERTIES.contains(&name.as_str()));
    properties.sort_by(|a, b| a.0.cmp(&b.0));

    let msg_id: &[u8] = if has_id { &md.msg_id.0 } else { &[] };
    let fields = [
        record.as_bytes(),
        msg_id,
        &md.correl_id.0,
        md.reply_to_q.trimmed(),
        data_description.format.trimmed(),
        &data,
    ];
    let mut hasher = Sha256::new();
    for part in fields
        .into_iter()
        .chain(properties.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]))
    {
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

fn mac(key: &[u8], digest: &[u8]) -> Option<Hmac<Sha256>> {
    Some(Hmac::new_from_slice(key).ok()?.chain_update(b"mqe dead letter").chain_update(digest))
}

#[cfg(test)]
mod tests {
    use mq_wire::{MsgId, QName, Reason, prepend_properties};
    use mqe::DeviceMessage;

    use super::*;
    use crate::core::undelivered::explanation::gateway_header;
    use crate::core::undelivered::letter::dead_letter_message;

    fn seal(own: &str, peer: &str) -> Seal {
        Seal::new(own.into(), [(QMgrName::new(peer).unwrap(), b"shared".to_vec())].into())
    }

    /// Returns a message for GATE1 as a handler puts it.
    fn returned(seal: &Seal, data: &str) -> (Mqmd, Bytes) {
        let mut message = DeviceMessage::new(QName::new("Q").unwrap(), "data".into());
        message.descriptor.msg_id = MsgId([1; 24]);
        let mut letter = DeadLetter::of_message(
            &message,
            message.queue,
            QMgrName::new("GATE1").unwrap(),
            Reason::Q_FULL,
            0,
        );
        let (description, header) = gateway_header(&letter, Some(seal));
        description.apply_to(&mut letter.md);
        (letter.md, [&header[..], data.as_bytes()].concat().into())
    }

    #[test]
    fn record_is_bound_to_its_message() {
        let seal = seal("one", "GATE2");
        let (md, body) = returned(&seal, "data");
        assert_eq!(seal.verify(&md, &body).unwrap().reason, Reason::Q_FULL.0);
        assert_eq!(without_record(md.clone(), body.clone()).1, "data");

        let mut properties = Properties::default();
        properties.set("approved", PropertyValue::Boolean(true)).unwrap();
        let with_property = prepend_properties(&properties, DataDescription::from_md(&md), &body).1;
        let mut edited = body.to_vec();
        edited[memchr::memmem::find(&body, b"2053").unwrap()] = b'3';
        for forged in [returned(&seal, "date").1, with_property, edited.into()] {
            assert!(seal.verify(&md, &forged).is_none());
        }
        assert!(seal.verify(&Mqmd { msg_id: MsgId([2; 24]), ..md }, &body).is_none());
    }

    #[test]
    fn removing_the_record_restores_the_description_of_the_data() {
        for ccsid in [0, 819, 1200, 1208, 500, 65_000].map(Ccsid) {
            let mut message = DeviceMessage::new(QName::new("Q").unwrap(), "data".into());
            message.descriptor.ccsid = ccsid;
            let letter = DeadLetter::of_message(&message, message.queue, QMgrName::BLANK, Reason::Q_FULL, 0);
            let (description, header) = gateway_header(&letter, Some(&seal("one", "GATE2")));
            let mut md = letter.md.clone();
            description.apply_to(&mut md);
            assert_eq!(
                without_record(md, [header, letter.body.clone()].concat().into()),
                (letter.md, letter.body)
            );
        }
    }

    #[test]
    fn only_a_put_may_be_split_and_only_after_its_retry() {
        let is_splittable = |md: &Mqmd| md.msg_flags.contains(MessageFlags::SEGMENTATION_ALLOWED);
        for is_put in [true, false] {
            let mut message = DeviceMessage::new(QName::new("Q").unwrap(), "data".into());
            message.descriptor.msg_flags = MessageFlags::SEGMENTATION_ALLOWED;
            let mut letter =
                DeadLetter::of_message(&message, message.queue, QMgrName::BLANK, Reason::Q_FULL, 0);
            if is_put {
                letter.set_sender(mqe::DeviceName::new("DEV1").unwrap(), mqe_exits::Stage::CheckedPut);
            }
            let seal = seal("one", "GATE2");
            assert!(!is_splittable(&dead_letter_message(&letter, Some(&seal), 0).0));

            let (md, body) = letter.with_gateway_header(Some(&seal));
            assert!(!is_splittable(&md));
            assert_eq!(is_splittable(&without_record(md, body).0), is_put);
            assert_eq!(is_splittable(&letter.with_gateway_header(None).0), is_put);
        }
    }

    #[test]
    fn only_the_addressed_peer_accepts_a_record() {
        for (peer, is_accepted) in [("GATE1", true), ("GATE3", false)] {
            let (md, body) = returned(&seal("two", peer), "data");
            assert_eq!(seal("one", "GATE2").verify(&md, &body).is_some(), is_accepted);
        }
    }
}
