//! The frames on a link between members. Each has a tag, the length of a JSON header, the header and any data. The tag tells
//! them from the frames of a device move, which use the same link.

use anyhow::Context;
use bytes::{Buf, BufMut, Bytes};
use mqe::outbox::OutboxEntry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::Record;

use crate::admin::RelayedRequest;
use crate::core::NextEntry;
use crate::core::sharding::{Pull, Topology, parse_note};

/// The first byte of a frame. It is also the version of the protocol.
pub(super) const TAG: u8 = b'S';

/// A request. Its response is a `Result`, whose error is a text.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// Offers a topology, and asks for the member's status once that is durable.
    Status(Option<Box<Topology>>),
    Topology,
    /// Tells a member whether the hub may have dead letters, whose retries need the member's delivery records.
    ExpectLetters(bool),
    /// Asks for the caller's next entries, which are the response's data.
    PullFromHub(Pull),
    /// Asks a member for its next entries for the hub.
    PullFromMember(Pull),
    /// Asks whether the member has these devices or groups.
    Lookup(Vec<String>),
    /// An operator's request, whose body is the data. The response has the HTTP status, and the body as its data.
    Admin(RelayedRequest),
}

/// An entry of a queue, with its note.
#[derive(Debug)]
pub(super) struct PulledEntry<N> {
    pub(super) id: u64,
    pub(super) lane: u64,
    /// Whether the entry's device waits for the outcome.
    pub(super) is_awaited: bool,
    pub(super) entry: OutboxEntry,
    pub(super) note: N,
}

pub(super) fn encode(header: &impl Serialize, data: &[u8]) -> serde_json::Result<Vec<u8>> {
    let header = serde_json::to_vec(header)?;
    Ok([&[TAG][..], &(header.len() as u32).to_be_bytes(), &header, data].concat())
}

pub(super) fn decode<T: DeserializeOwned>(mut frame: Bytes) -> anyhow::Result<(T, Bytes)> {
    anyhow::ensure!(frame.try_get_u8() == Ok(TAG), "the other member runs an incompatible version");
    Ok((serde_json::from_slice(&take_part(&mut frame)?)?, frame))
}

pub(super) fn encode_entry(entry: &NextEntry, record: &Record, out: &mut Vec<u8>) {
    out.put_u64(entry.id.as_u64());
    out.put_u64(entry.ordering_key);
    out.put_u8(entry.is_device_waiting.into());
    for part in [&record.envelope, &record.body] {
        out.put_u32(part.len() as u32);
        out.put_slice(part);
    }
}

pub(super) fn decode_entries<N: DeserializeOwned + Default>(
    mut data: Bytes,
) -> anyhow::Result<Vec<PulledEntry<N>>> {
    let mut entries = Vec::new();
    while !data.is_empty() {
        let id = data.try_get_u64()?;
        let lane = data.try_get_u64()?;
        let is_awaited = data.try_get_u8()? != 0;
        let envelope = take_part(&mut data)?;
        let entry = OutboxEntry::from_record(&envelope, take_part(&mut data)?)?;
        let note = parse_note(OutboxEntry::split_note(&envelope).0)?;
        entries.push(PulledEntry { id, lane, is_awaited, entry, note });
    }
    Ok(entries)
}

fn take_part(bytes: &mut Bytes) -> anyhow::Result<Bytes> {
    let length = bytes.try_get_u32()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length)).context("a frame is truncated")
}
