//! Splits long payloads into parts and reassembles them, so that a disconnect loses only one part
//! (`device-protocol.md`, "Parts").
//!
//! Only the two ends of a connection handle parts. `Area` sees whole messages and puts, so no exactly-once
//! rule depends on them. A receiver that loses its partial payload receives it again from the start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::ReassemblyBuffer;

use crate::frame::{ErrorCode, FRAME_BYTES_MAX, Frame, Put, Welcome};
use crate::wire::Cursor;
use crate::{DecodeError, DeviceName, Incarnation, Sequence, SessionId};

#[doc(hidden)]
pub use crate::released::parts::*;

/// The default part size. A device may request another.
pub const PART_BYTES: u32 = 64 * 1024;
/// The minimum part size. Shorter parts would be mostly headers.
const PART_BYTES_MIN: u32 = 1024;
/// The idle time after which an incomplete put may be evicted to free memory.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// The position of a part within its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartSpan {
    /// The byte offset of the part.
    pub offset: u32,
    /// The size of the whole payload.
    pub total: u32,
    /// The CRC-32 of the whole payload. It ensures that parts received on different connections belong to the
    /// same payload.
    pub checksum: u32,
}

impl PartSpan {
    pub(crate) fn encode(self, out: &mut BytesMut) {
        out.put_u32(self.offset);
        out.put_u32(self.total);
        out.put_u32(self.checksum);
    }

    pub(crate) fn read(cursor: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (offset, total) = (cursor.u32("part.offset")?, cursor.u32("part.total")?);
        Ok(Self { offset, total, checksum: cursor.u32("part.checksum")? })
    }
}

/// The reason why a part is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    /// The whole payload exceeds the maximum frame size.
    #[error("a payload of {0} bytes in parts, the limit is {FRAME_BYTES_MAX}")]
    TooLong(u32),
    /// The part does not start where the previous one ended, or extends past the end of the payload.
    #[error("the part at byte {0} does not continue the previous parts")]
    OutOfPlace(u32),
    /// The reassembled payload does not match its checksum.
    #[error("the checksum of the reassembled parts does not match")]
    Checksum,
    /// Other incomplete puts have used up the memory budget.
    #[error("the gateway has reached its limit of concurrent long puts")]
    NoRoom,
}

impl PartError {
    /// Returns the ERROR frame to send to the device.
    pub fn to_frame(self) -> Frame {
        let (code, retry_after_ms) = match self {
            Self::TooLong(_) => (ErrorCode::TOO_LONG, 0),
            Self::OutOfPlace(_) | Self::Checksum => (ErrorCode::PART, 1_000),
            Self::NoRoom => (ErrorCode::LATER, 2_000),
        };
        Frame::error(code, retry_after_ms, self.to_string())
    }
}

/// Splits payloads into parts on the sending side of a connection. `K` identifies a payload.
#[derive(Debug)]
pub(crate) struct PartSplitter<K> {
    /// The part size. 0 disables splitting.
    pub(crate) part_bytes: u32,
    /// The payload that the peer had partly received when the connection opened, and the number of bytes that
    /// it had.
    pub(crate) partial: Option<(K, u32)>,
}

impl<K: PartialEq> PartSplitter<K> {
    pub(crate) const DISABLED: Self = Self { part_bytes: 0, partial: None };

    /// Returns the span, envelope and data of each part that the peer lacks, or `None` if the payload is sent
    /// whole.
    pub(crate) fn split(
        &mut self,
        key: &K,
        envelope: &Bytes,
        payload: &Bytes,
    ) -> Option<Vec<(PartSpan, Bytes, Bytes)>> {
        let first = self.first_span(key, payload)?;
        let offsets = (first.offset..first.total).step_by(self.step() as usize);
        Some(offsets.map(|offset| self.part(PartSpan { offset, ..first }, envelope, payload)).collect())
    }

    /// Returns the span of the first part that the peer lacks, or `None` if the payload is sent whole.
    pub(crate) fn first_span(&mut self, key: &K, payload: &Bytes) -> Option<PartSpan> {
        let total = payload.len() as u32;
        if self.part_bytes == 0 || total <= self.step() {
            return None;
        }
        // Clear `partial` even if it does not match, because the peer keeps only one partial payload and this
        // one replaces it.
        let partial = self.partial.take().filter(|(saved, bytes)| saved == key && *bytes < total);
        let offset = partial.map_or(0, |(_, bytes)| bytes);
        Some(PartSpan { offset, total, checksum: crc32fast::hash(payload) })
    }

    /// Returns the span, envelope and data of the part at `span`.
    pub(crate) fn part(&self, span: PartSpan, envelope: &Bytes, payload: &Bytes) -> (PartSpan, Bytes, Bytes) {
        let end = (span.offset + self.step()).min(span.total);
        let envelope = if end == span.total { envelope.clone() } else { Bytes::new() };
        (span, envelope, payload.slice(span.offset as usize..end as usize))
    }

    /// Returns the length of every part but the last.
    pub(crate) fn step(&self) -> u32 {
        self.part_bytes.max(PART_BYTES_MIN)
    }
}

/// Reassembles parts on the receiving side. Holds the received prefix of one payload, and the span that the
/// next part must have.
#[derive(Debug)]
pub(crate) struct Reassembler<K>(Option<(K, PartSpan, Box<ReassemblyBuffer>)>);

impl<K: Copy + PartialEq> Reassembler<K> {
    pub(crate) const EMPTY: Self = Self(None);

    /// Returns the key of the incomplete payload and the number of bytes received.
    pub(crate) fn partial(&self) -> Option<(K, u32)> {
        self.0.as_ref().map(|(key, next, _)| (*key, next.offset))
    }

    /// Adds a part, and returns the payload once it is complete. An error discards the received prefix.
    pub(crate) fn add(&mut self, key: K, span: PartSpan, data: &[u8]) -> Result<Option<Bytes>, PartError> {
        self.add_up_to(FRAME_BYTES_MAX as u32, key, span, data)
    }

    fn add_up_to(
        &mut self,
        total_max: u32,
        key: K,
        span: PartSpan,
        data: &[u8],
    ) -> Result<Option<Bytes>, PartError> {
        let mut bytes = match self.0.take() {
            _ if span.total > total_max => return Err(PartError::TooLong(span.total)),
            _ if span.offset == 0 => Box::<ReassemblyBuffer>::default(),
            Some((saved, next, bytes))
                if (saved, next) == (key, span) && bytes.len() == span.offset as usize =>
            {
                bytes
            }
            _ => return Err(PartError::OutOfPlace(span.offset)),
        };
        if data.is_empty() || bytes.len() + data.len() > span.total as usize {
            return Err(PartError::OutOfPlace(span.offset));
        }
        bytes.append(data, span.total as usize);
        if bytes.len() < span.total as usize {
            self.0 = Some((key, PartSpan { offset: bytes.len() as u32, ..span }, bytes));
            return Ok(None);
        }
        if bytes.moved_bytes() > 0 {
            return Err(PartError::OutOfPlace(span.offset));
        }
        let payload = bytes.into_bytes();
        if crc32fast::hash(&payload) == span.checksum { Ok(Some(payload)) } else { Err(PartError::Checksum) }
    }
}

/// The gateway's incomplete puts: at most one per device, within a shared memory budget. They are kept
/// outside the connections, because a device often reconnects while its old connection is still open.
#[derive(Debug)]
pub struct Uploads {
    by_device: BTreeMap<DeviceName, Upload>,
    by_age: BTreeSet<(Instant, DeviceName)>,
    bytes: u64,
    bytes_max: u64,
}

/// Identifies the session that sends parts.
#[derive(Debug, Clone, Copy)]
pub struct Uploader {
    device: DeviceName,
    incarnation: Incarnation,
    session: SessionId,
    payload_bytes_max: u32,
}

impl Uploader {
    /// Sets the longest payload that the session may put.
    #[doc(hidden)]
    #[must_use]
    pub fn with_limit(self, payload_bytes_max: u32) -> Self {
        Self { payload_bytes_max, ..self }
    }

    /// Returns whether a part belongs to a payload that exceeds the limit.
    #[doc(hidden)]
    pub fn is_too_long(&self, span: PartSpan) -> bool {
        span.total > self.payload_bytes_max
    }

    /// Returns the session's device.
    #[doc(hidden)]
    pub fn device(&self) -> DeviceName {
        self.device
    }
}

#[derive(Debug)]
struct Upload {
    reassembler: Reassembler<(Incarnation, Sequence)>,
    session: SessionId,
    /// The size of the whole payload. It is charged to the budget from the first part, so that a started put
    /// can always finish.
    total: u64,
    last_activity: Instant,
}

impl Uploads {
    /// Creates an empty set with a memory budget. One put is accepted however small the budget is.
    pub fn new(bytes_max: u64) -> Self {
        Self { by_device: BTreeMap::new(), by_age: BTreeSet::new(), bytes: 0, bytes_max }
    }

    /// Starts a session, and fills in the part size and any partial put in its WELCOME. Older sessions can no
    /// longer add to that put.
    pub fn welcome(&mut self, device: DeviceName, welcome: &mut Welcome) -> Uploader {
        let Welcome { incarnation, session, .. } = *welcome;
        if welcome.version >= 2 {
            welcome.part_bytes = PART_BYTES;
            if let Some(upload) = self.by_device.get_mut(&device) {
                upload.session = session;
                let partial = upload.reassembler.partial().filter(|((saved, _), _)| *saved == incarnation);
                welcome.partial = partial.map(|((_, sequence), bytes)| (sequence, bytes));
            }
        }
        Uploader { device, incarnation, session, payload_bytes_max: FRAME_BYTES_MAX as u32 }
    }

    /// Adds a part, and returns the put once it is complete.
    pub fn add(
        &mut self,
        now: Instant,
        uploader: Uploader,
        span: PartSpan,
        part: Put,
    ) -> Result<Option<Put>, PartError> {
        let Uploader { device, incarnation, session, payload_bytes_max } = uploader;
        if self.by_device.get(&device).is_some_and(|upload| upload.session > session) {
            return Err(PartError::OutOfPlace(span.offset));
        }
        let mut reassembler = self.remove(&device).map_or(Reassembler::EMPTY, |upload| upload.reassembler);
        if let Some(payload) =
            reassembler.add_up_to(payload_bytes_max, (incarnation, part.sequence), span, &part.payload)?
        {
            return Ok(Some(Put { payload, ..part }));
        }
        let total = u64::from(span.total);
        while self.bytes + total > self.bytes_max
            && let Some((touched, oldest)) = self.by_age.first().copied()
        {
            if touched + STALE_AFTER > now {
                return Err(PartError::NoRoom);
            }
            self.remove(&oldest);
        }
        self.bytes += total;
        self.by_age.insert((now, device));
        self.by_device.insert(device, Upload { reassembler, session, total, last_activity: now });
        Ok(None)
    }

    /// Returns how many bytes of a device's incomplete put have arrived.
    #[doc(hidden)]
    pub fn received(&self, device: &DeviceName) -> Option<usize> {
        self.by_device.get(device)?.reassembler.partial().map(|(_, bytes)| bytes as usize)
    }

    /// Returns the buffer of a device's incomplete put. Restore it before adding the last part.
    #[doc(hidden)]
    pub fn buffer(&mut self, device: &DeviceName) -> Option<&mut ReassemblyBuffer> {
        self.by_device.get_mut(device)?.reassembler.0.as_mut().map(|(.., buffer)| &mut **buffer)
    }

    /// Returns whether a session is the one that may add to its device's incomplete put.
    #[doc(hidden)]
    pub fn is_current(&self, uploader: Uploader) -> bool {
        self.by_device.get(&uploader.device).is_some_and(|upload| upload.session == uploader.session)
    }

    /// Drops a device's incomplete put.
    #[doc(hidden)]
    pub fn discard(&mut self, device: &DeviceName) {
        self.remove(device);
    }

    fn remove(&mut self, device: &DeviceName) -> Option<Upload> {
        let upload = self.by_device.remove(device)?;
        self.by_age.remove(&(upload.last_activity, *device));
        self.bytes -= upload.total;
        Some(upload)
    }
}
