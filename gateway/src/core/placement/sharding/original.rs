//! Keeps the original of a message that the exits have changed, while it waits for its member or its time. Its dead letter then
//! has what the sender put, and a retry starts from there.

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, BufMut, Bytes};
use mqe::DeviceMessage;
use mqe::frame::FRAME_BYTES_MAX;
use mqe::outbox::OutboxEntry;
use serde::{Deserialize, Serialize};

use super::note::Routed;
use super::route::to_entry;

/// The part of a note that describes the original of the entry's message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Original {
    /// Its envelope, in Base64.
    envelope: String,
    /// The length of its data, which follows that of the entry's message. `None` if they are equal.
    data_bytes: Option<usize>,
}

impl Original {
    /// Adds the original's data to an entry. Returns `None` if it is longer than any message for a device.
    pub(super) fn attach(entry: &mut OutboxEntry, original: &DeviceMessage) -> Option<Self> {
        let data = Some(&original.payload).filter(|data| **data != entry.message.payload);
        if let Some(data) = data {
            if data.len() > FRAME_BYTES_MAX {
                return None;
            }
            entry.message.payload = [&entry.message.payload[..], data].concat().into();
            entry.message.file = None;
        }
        let envelope = BASE64_STANDARD.encode(to_entry(None, original).envelope(&[]));
        Some(Self { envelope, data_bytes: data.map(Bytes::len) })
    }
}

impl Routed {
    pub(super) fn with_original(self, original: Option<&Original>) -> Self {
        match original {
            Some(original) => Self::Changed { original: original.clone(), note: Box::new(self) },
            None => self,
        }
    }

    /// Removes any original from this note and its entry, and returns it.
    pub(crate) fn take_original(&mut self, entry: &mut OutboxEntry) -> anyhow::Result<Option<DeviceMessage>> {
        let Self::Changed { original, note } = self else { return Ok(None) };
        let payload = &mut entry.message.payload;
        let data = match original.data_bytes {
            Some(length) => {
                entry.message.file = None;
                payload.split_off(payload.len().checked_sub(length).context("an entry is truncated")?)
            }
            None => payload.clone(),
        };
        let original = OutboxEntry::from_record(&BASE64_STANDARD.decode(&original.envelope)?, data)?;
        *self = std::mem::take(&mut **note);
        Ok(Some(original.message))
    }
}

/// Encodes an original for storage after the data of its held message: the length of its envelope, the envelope, and a flag
/// that its data follows because it differs.
pub(in crate::core) fn to_trailer(message: &DeviceMessage, original: Option<&DeviceMessage>) -> Vec<u8> {
    let mut trailer = Vec::new();
    if let Some(original) = original.filter(|original| original.payload.len() <= FRAME_BYTES_MAX) {
        let envelope = to_entry(None, original).envelope(&[]);
        let has_own_data = original.payload != message.payload;
        trailer.put_u32(envelope.len() as u32);
        trailer.put_slice(&envelope);
        trailer.put_u8(has_own_data.into());
        trailer.put_slice(if has_own_data { &original.payload } else { &[] });
    }
    trailer
}

/// Removes the trailer from a held message, and returns the original in it.
pub(in crate::core) fn take_trailer(
    message: &mut DeviceMessage,
    trailer_bytes: u32,
) -> anyhow::Result<Option<DeviceMessage>> {
    if trailer_bytes == 0 {
        return Ok(None);
    }
    let start = message.payload.len().checked_sub(trailer_bytes as usize).context("its data is truncated")?;
    let mut trailer = message.payload.split_off(start);
    message.file = None;
    let length = trailer.try_get_u32()? as usize;
    anyhow::ensure!(length < trailer.len(), "its original is truncated");
    let envelope = trailer.split_to(length);
    let data = if trailer.get_u8() == 0 { message.payload.clone() } else { trailer };
    Ok(Some(OutboxEntry::from_record(&envelope, data)?.message))
}
