//! An outbox entry (its kind, destination and message) and its stored format.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mq_wire::{Chars, QMgrName, Reason};

use crate::{DecodeError, DecodeErrorKind, DeviceMessage, DeviceName};

/// The kind of an outbox entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A message that a device put.
    Put,
    /// A report message.
    Report,
    /// A dead letter with this reason. The message's `via` fields hold the destination for the dead-letter
    /// header.
    DeadLetter(Reason),
}

/// A message that must be put to a queue manager.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxEntry {
    /// The kind of entry.
    pub kind: EntryKind,
    /// The device that put the message, or whose message the report or dead letter concerns.
    pub device: Option<DeviceName>,
    /// The destination queue manager. Blank means the target itself.
    pub q_mgr: QMgrName,
    /// The message, including its destination queue.
    pub message: DeviceMessage,
}

const CONTEXT: &str = "an entry of the outbox";
const VERSION: u8 = 1;
/// The first byte of an entry that has a note. The note's length and content follow, and then the entry.
const NOTE_TAG: u8 = b'N';

impl OutboxEntry {
    /// Encodes everything except the payload.
    #[doc(hidden)]
    pub fn envelope(&self, note: &[u8]) -> Bytes {
        let message = self.message.envelope();
        let (kind, reason) = match self.kind {
            EntryKind::Put => (0, 0),
            EntryKind::Report => (1, 0),
            EntryKind::DeadLetter(reason) => (2, reason.0),
        };
        let device = self.device.as_ref().map_or(&b""[..], |device| device.trimmed());
        let q_mgr = self.q_mgr.0.trimmed();
        let mut out = BytesMut::with_capacity(8 + device.len() + q_mgr.len() + message.len());
        if !note.is_empty() {
            out.put_u8(NOTE_TAG);
            out.put_u32(note.len() as u32);
            out.put_slice(note);
        }
        out.put_u8(VERSION);
        out.put_u8(kind);
        out.put_i32(reason);
        for name in [device, q_mgr] {
            out.put_u8(name.len() as u8);
            out.put_slice(name);
        }
        out.put_slice(&message);
        out.freeze()
    }

    /// Splits the envelope of a record into the entry's note, which may be empty, and the rest.
    #[doc(hidden)]
    pub fn split_note(envelope: &[u8]) -> (&[u8], &[u8]) {
        let split = || {
            let mut rest = envelope.strip_prefix(&[NOTE_TAG])?;
            let length = rest.try_get_u32().ok()?;
            rest.split_at_checked(length as usize)
        };
        split().unwrap_or((&[], envelope))
    }

    /// Decodes an entry from its store record.
    pub fn from_record(envelope: &[u8], body: Bytes) -> Result<Self, DecodeError> {
        let error = |kind| DecodeError { what: CONTEXT, offset: 0, kind };
        let (_, mut rest) = Self::split_note(envelope);
        let truncated = |_| error(DecodeErrorKind::Missing);
        let version = rest.try_get_u8().map_err(truncated)?;
        if version != VERSION {
            return Err(error(DecodeErrorKind::Code { found: version }));
        }
        let (kind, reason) = (rest.try_get_u8().map_err(truncated)?, rest.try_get_i32().map_err(truncated)?);
        let kind = match kind {
            0 => EntryKind::Put,
            1 => EntryKind::Report,
            2 => EntryKind::DeadLetter(Reason(reason)),
            found => return Err(error(DecodeErrorKind::Code { found })),
        };
        let mut name = || {
            let length = usize::from(rest.try_get_u8().ok()?);
            let (name, tail) = rest.split_at_checked(length)?;
            rest = tail;
            std::str::from_utf8(name).ok()
        };
        let names = name().zip(name());
        let (device, q_mgr) = names.ok_or(error(DecodeErrorKind::Name))?;
        let device = match device {
            "" => None,
            // A report or dead letter about a message that was never copied has its group's address.
            device => {
                Some(DeviceName::parse_name_or_class(device).map_err(|_| error(DecodeErrorKind::Name))?)
            }
        };
        let q_mgr = QMgrName(Chars::truncated(q_mgr));
        Ok(Self { kind, device, q_mgr, message: DeviceMessage::from_envelope(rest, body)? })
    }
}
