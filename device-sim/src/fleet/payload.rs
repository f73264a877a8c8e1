//! The payload of a fleet message: a human-readable label that identifies it, followed by filler.

use std::{fmt, io};

use bytes::{BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use serde::{Deserialize, Serialize};

/// The direction of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MessageDirection {
    /// From MQ to a device.
    Down,
    /// From a device to MQ.
    Up,
}

/// A sequence of messages whose order must be preserved: one device, one queue and one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Stream {
    /// The direction of the messages.
    pub way: MessageDirection,
    /// The device's number, from 1.
    pub device: u32,
    /// The queue's number, from 1.
    pub queue: u32,
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = match self.way {
            MessageDirection::Down => "down",
            MessageDirection::Up => "up",
        };
        write!(f, "{way}/device {}/queue {}", self.device, self.queue)
    }
}

/// A message id: the stream and the sequence number within it, from 1.
pub type Id = (Stream, u32);

/// The label that identifies a message, at the start of its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Label {
    /// The run id, which prevents messages of an earlier run from being counted as lost or duplicated.
    pub run: u64,
    /// The stream that the message belongs to.
    pub stream: Stream,
    /// The sequence number within the stream, from 1.
    pub sequence: u32,
    /// The creation time, in microseconds since the start of the run.
    pub made_us: u64,
}

/// The reason why a payload has no valid label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LabelError {
    /// The payload is not a fleet message.
    Foreign,
    /// The payload is a corrupted fleet message.
    Damaged,
}

/// The payload's prefix. It is followed by the checksum of the remaining bytes.
const PREFIX: &[u8] = b"MQFLEET ";
const CHECKSUM_BYTES: usize = 8;
/// No label is longer than this.
const LABEL_BYTES_MAX: usize = 128;

/// Verifies a payload that is written to it in pieces, without keeping it.
#[derive(Debug, Clone, Default)]
pub(super) struct PayloadScan {
    start: Vec<u8>,
    /// The checksum of the bytes after `start`.
    rest: Hasher,
}

impl PayloadScan {
    pub(super) fn of(payload: &[u8]) -> Self {
        let mut scan = Self::default();
        scan.update(payload);
        scan
    }

    pub(super) fn update(&mut self, bytes: &[u8]) {
        let (start, rest) = bytes.split_at(bytes.len().min(LABEL_BYTES_MAX - self.start.len()));
        self.start.extend_from_slice(start);
        self.rest.update(rest);
    }

    /// Returns the checksum of the whole payload.
    pub(super) fn checksum(&self) -> String {
        self.checksum_after(&self.start)
    }

    pub(super) fn label(&self) -> Result<Label, LabelError> {
        let rest = self.start.strip_prefix(PREFIX).ok_or(LabelError::Foreign)?;
        let (checksum, rest) = rest.split_at_checked(CHECKSUM_BYTES).ok_or(LabelError::Damaged)?;
        if self.checksum_after(rest).as_bytes() != checksum {
            return Err(LabelError::Damaged);
        }
        Label::parse(rest).ok_or(LabelError::Damaged)
    }

    fn checksum_after(&self, start: &[u8]) -> String {
        let mut hasher = Hasher::new();
        hasher.update(start);
        hasher.combine(&self.rest);
        format!("{:08x}", hasher.finalize())
    }
}

impl io::Write for PayloadScan {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the shortest payload for which [`Label::read`] has this result.
pub(super) fn shortest_payload(label: Result<Label, LabelError>) -> Bytes {
    match label {
        Ok(label) => label.payload(0),
        Err(LabelError::Damaged) => Bytes::from_static(PREFIX),
        Err(LabelError::Foreign) => Bytes::new(),
    }
}

impl Label {
    /// Returns the message's id.
    pub fn id(&self) -> Id {
        (self.stream, self.sequence)
    }

    /// Builds the payload, with at least `size` bytes.
    pub fn payload(&self, size: usize) -> Bytes {
        let Self { run, stream: Stream { way, device, queue }, sequence, made_us } = self;
        let way = if *way == MessageDirection::Down { 'd' } else { 'u' };
        let text = format!(" {run:016x} {way} {device} {queue} {sequence} {made_us} ");
        let mut out = BytesMut::with_capacity(size.max(LABEL_BYTES_MAX));
        out.put_slice(PREFIX);
        out.put_bytes(0, CHECKSUM_BYTES);
        out.put_slice(text.as_bytes());
        // The filler differs between messages, so that bytes from another message are detected.
        let mut state = run ^ (u64::from(*device) << 40) ^ (u64::from(*queue) << 32) ^ u64::from(*sequence);
        while out.len() < size {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            // Generate eight letters from a to p at a time.
            let letters = ((state >> 4) & 0x0F0F_0F0F_0F0F_0F0F) + u64::from_ne_bytes([b'a'; 8]);
            out.put_slice(&letters.to_be_bytes()[..(size - out.len()).min(8)]);
        }
        let covered = PREFIX.len() + CHECKSUM_BYTES;
        let checksum = format!("{:08x}", crc32fast::hash(&out[covered..]));
        out[PREFIX.len()..covered].copy_from_slice(checksum.as_bytes());
        out.freeze()
    }

    /// Verifies a payload's checksum and parses its label.
    pub fn read(payload: &[u8]) -> Result<Self, LabelError> {
        PayloadScan::of(payload).label()
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(text).ok()?;
        let mut fields = text.split_ascii_whitespace();
        let run = u64::from_str_radix(fields.next()?, 16).ok()?;
        let way = match fields.next()? {
            "d" => MessageDirection::Down,
            "u" => MessageDirection::Up,
            _ => return None,
        };
        let device = fields.next()?.parse().ok()?;
        let queue = fields.next()?.parse().ok()?;
        let sequence = fields.next()?.parse().ok()?;
        let made_us = fields.next()?.parse().ok()?;
        Some(Self { run, stream: Stream { way, device, queue }, sequence, made_us })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_any_changed_byte() {
        let stream = Stream { way: MessageDirection::Up, device: 7, queue: 2 };
        let label = Label { run: 0xAB, stream, sequence: 3, made_us: 12_345 };
        for size in [0, 90, 300] {
            let payload = label.payload(size);
            assert!(payload.len() >= size);
            assert_eq!(Label::read(&payload), Ok(label));
            for at in 0..payload.len() {
                let mut changed = payload.to_vec();
                changed[at] ^= 1;
                let expected = if at < PREFIX.len() { LabelError::Foreign } else { LabelError::Damaged };
                assert_eq!(Label::read(&changed), Err(expected), "byte {at}");
                assert!(Label::read(&payload[..at]).is_err(), "truncated at {at}");
            }
        }
    }
}
