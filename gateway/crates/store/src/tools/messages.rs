//! Reads the content of messages, and verifies what a compact message needs beyond its record's checksum: its
//! packed front and its shared tail (disk-format.md#compact-messages).

use std::collections::HashMap;

use bytes::Bytes;

use super::contents::Message;
use super::segment::{LostRecords, Segment};
use crate::format::message::{Content, SharedTail};
use crate::format::record::{self, RecordHeader};
use crate::{Id, StoreError};

/// A message record that was read again after the scan.
#[derive(Debug)]
pub(super) struct StoredMessage {
    pub(super) head: RecordHeader,
    pub(super) content: Content,
    pub(super) is_compact: bool,
}

/// The result of verifying the live messages of one segment.
#[derive(Debug, Default)]
pub(super) struct Verification {
    pub(super) unreadable: Vec<UnreadableMessage>,
    /// The total size of the shared tails whose holders are dead. Each counts once.
    pub(super) shared_bytes: u64,
}

/// A live message that cannot be read, although the scan found its record.
#[derive(Debug)]
pub(super) struct UnreadableMessage {
    pub(super) id: Id,
    pub(super) record: LostRecords,
    /// The offset of the damaged record or shared tail.
    pub(super) offset: u32,
    pub(super) description: &'static str,
}

/// Reads a message's record. Returns `None` if it does not verify or cannot be decoded.
pub(super) fn read(segment: &Segment, message: &Message) -> Result<Option<StoredMessage>, StoreError> {
    let location = message.entry.place;
    let bytes = Bytes::from(segment.input.read(u64::from(location.offset), message.length as usize)?);
    let decode = || {
        let head = record::head(record::first_valid_record(&bytes)?)?;
        head.index_entry(location).filter(|entry| entry.id == message.entry.id)?;
        let content = Content::decode(&bytes, &head, location.offset)?;
        Some(StoredMessage { head, content, is_compact: super::segment::is_compact(&bytes) })
    };
    Ok(decode())
}

/// Reads a shared tail. Returns `None` if it does not match its checksum.
pub(super) fn read_tail(segment: &Segment, tail: SharedTail) -> Result<Option<Bytes>, StoreError> {
    let bytes = segment.input.read(u64::from(tail.place.offset()), tail.place.length as usize)?;
    Ok(tail.verifies(&bytes).then(|| bytes.into()))
}

/// Verifies the live messages of a segment, reading each shared tail once.
pub(super) fn verify(segment: &Segment, mut live: Vec<&Message>) -> Result<Verification, StoreError> {
    live.sort_unstable_by_key(|message| message.entry.place.offset);
    let mut result = Verification::default();
    let mut verified: HashMap<SharedTail, bool> = HashMap::new();
    // The number of bytes already counted of each tail, by its end.
    let mut counted: HashMap<u32, u32> = HashMap::new();
    for message in live {
        let (id, location) = (message.entry.id, message.entry.place);
        let mut report = |head, offset, description| {
            let record = LostRecords { location, count: 1, head };
            result.unreadable.push(UnreadableMessage { id, record, offset, description });
        };
        let Some(StoredMessage { head, content, .. }) = read(segment, message)? else {
            let bytes = segment.input.read(u64::from(location.offset), message.length as usize)?;
            report(record::head(&bytes), location.offset, "a compact message is malformed");
            continue;
        };
        let Some(shared) = content.shared else {
            counted.extend(head.tail(location.offset).map(|tail| (tail.end, tail.length)));
            continue;
        };
        let is_intact = match verified.get(&shared) {
            Some(is_intact) => *is_intact,
            None => read_tail(segment, shared)?.is_some(),
        };
        verified.insert(shared, is_intact);
        if !is_intact {
            report(Some(head), shared.place.offset(), "a shared body does not verify");
            continue;
        }
        let counted = counted.entry(shared.place.end).or_default();
        result.shared_bytes += u64::from(shared.place.length.saturating_sub(*counted));
        *counted = shared.place.length.max(*counted);
    }
    Ok(result)
}
