//! Long payloads in parts, so that a cut costs one part and not the whole (`device-protocol.md`, "Parts").
//!
//! Parts are a matter of the two ends alone: the area sees whole messages and whole puts, so no rule of once and once only
//! depends on them. Whoever loses what it had of a payload gets it again from the beginning.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::{ErrorCode, FRAME_BYTES_MAX, Frame, Put, Welcome};
use crate::wire::Cursor;
use crate::{DecodeError, DeviceName, Incarnation, Sequence, SessionId};

/// The length of a part unless a device wants another.
pub const PART_BYTES: u32 = 64 * 1024;
/// Shorter parts would be mostly heads.
const PART_BYTES_MIN: u32 = 1024;
/// A put to which nothing was added for so long gives way when its room is needed.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// Where a part belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    /// Bytes of the payload before it.
    pub offset: u32,
    /// Bytes of the whole payload.
    pub total: u32,
    /// CRC-32 of the whole payload: parts of two connections must be of the same one.
    pub checksum: u32,
}

impl Span {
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

/// Why a part is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartError {
    /// The whole is longer than a frame may be.
    #[error("a payload of {0} bytes in parts, the limit is {FRAME_BYTES_MAX}")]
    TooLong(u32),
    /// It does not go on where the one before ended, or goes beyond the whole.
    #[error("the part at byte {0} does not continue the previous parts")]
    OutOfPlace(u32),
    /// The whole is not what its sender had.
    #[error("the checksum of the reassembled parts does not match")]
    Checksum,
    /// Other puts have all the memory for this.
    #[error("the gateway has reached its limit of concurrent long puts")]
    NoRoom,
}

impl PartError {
    /// What the device is told.
    pub fn to_frame(self) -> Frame {
        let (code, retry_after_ms) = match self {
            Self::TooLong(_) => (ErrorCode::TOO_LONG, 0),
            Self::OutOfPlace(_) | Self::Checksum => (ErrorCode::PART, 1_000),
            Self::NoRoom => (ErrorCode::LATER, 2_000),
        };
        Frame::error(code, retry_after_ms, self.to_string())
    }
}

/// The sending side of a connection; `K` names a payload.
#[derive(Debug)]
pub(crate) struct Cutter<K> {
    /// 0: all goes whole.
    pub(crate) part_bytes: u32,
    /// What the other end had when the connection began.
    pub(crate) partial: Option<(K, u32)>,
}

impl<K: PartialEq> Cutter<K> {
    pub(crate) const WHOLE: Self = Self { part_bytes: 0, partial: None };

    /// Span, envelope and data of each part that the other end lacks; none if the payload goes whole.
    pub(crate) fn cut(
        &mut self,
        key: &K,
        envelope: &Bytes,
        payload: &Bytes,
    ) -> Option<Vec<(Span, Bytes, Bytes)>> {
        let (step, total) = (self.part_bytes.max(PART_BYTES_MIN), payload.len() as u32);
        if self.part_bytes == 0 || total <= step {
            return None;
        }
        // Taken in any case: the other end keeps one payload, and another one replaces it.
        let partial = self.partial.take().filter(|(of, bytes)| of == key && *bytes < total);
        let checksum = crc32fast::hash(payload);
        let part = |offset: u32| {
            let end = (offset + step).min(total);
            let envelope = if end == total { envelope.clone() } else { Bytes::new() };
            (Span { offset, total, checksum }, envelope, payload.slice(offset as usize..end as usize))
        };
        Some((partial.map_or(0, |(_, bytes)| bytes)..total).step_by(step as usize).map(part).collect())
    }
}

/// The receiving side: the beginning of one payload, with the span that the next part must have.
#[derive(Debug)]
pub(crate) struct Joiner<K>(Option<(K, Span, BytesMut)>);

impl<K: Copy + PartialEq> Joiner<K> {
    pub(crate) const EMPTY: Self = Self(None);

    /// Of which payload it has how much.
    pub(crate) fn partial(&self) -> Option<(K, u32)> {
        self.0.as_ref().map(|(key, next, _)| (*key, next.offset))
    }

    /// Gives the payload when it is whole. After an error nothing is kept.
    pub(crate) fn add(&mut self, key: K, span: Span, data: &[u8]) -> Result<Option<Bytes>, PartError> {
        let mut bytes = match self.0.take() {
            _ if span.total as usize > FRAME_BYTES_MAX => return Err(PartError::TooLong(span.total)),
            _ if span.offset == 0 => BytesMut::new(),
            Some((of, next, bytes)) if (of, next) == (key, span) => bytes,
            _ => return Err(PartError::OutOfPlace(span.offset)),
        };
        if data.is_empty() || bytes.len() + data.len() > span.total as usize {
            return Err(PartError::OutOfPlace(span.offset));
        }
        bytes.extend_from_slice(data);
        if bytes.len() < span.total as usize {
            self.0 = Some((key, Span { offset: bytes.len() as u32, ..span }, bytes));
            return Ok(None);
        }
        if crc32fast::hash(&bytes) == span.checksum {
            Ok(Some(bytes.freeze()))
        } else {
            Err(PartError::Checksum)
        }
    }
}

/// What a gateway has of puts that are not whole: one for each device at most, all within a budget. It is kept apart from
/// the connections, since after a cut the old one is often still open when the device is back.
#[derive(Debug)]
pub struct Uploads {
    all: BTreeMap<DeviceName, Upload>,
    by_age: BTreeSet<(Instant, DeviceName)>,
    bytes: u64,
    bytes_max: u64,
}

/// The session that sends parts.
#[derive(Debug, Clone, Copy)]
pub struct Uploader {
    device: DeviceName,
    incarnation: Incarnation,
    session: SessionId,
}

impl Uploader {
    /// Returns the session's device.
    #[doc(hidden)]
    pub fn device(&self) -> DeviceName {
        self.device
    }
}

#[derive(Debug)]
struct Upload {
    joiner: Joiner<(Incarnation, Sequence)>,
    session: SessionId,
    /// Counted in full from the first part on, so that what has begun can end.
    total: u64,
    touched: Instant,
}

impl Uploads {
    /// With a budget; one put is taken however small that is.
    pub fn new(bytes_max: u64) -> Self {
        Self { all: BTreeMap::new(), by_age: BTreeSet::new(), bytes: 0, bytes_max }
    }

    /// A session begins: its WELCOME says that parts may come, and what is here. Older sessions add nothing any more.
    pub fn welcome(&mut self, device: DeviceName, welcome: &mut Welcome) -> Uploader {
        let Welcome { incarnation, session, .. } = *welcome;
        if welcome.version >= 2 {
            welcome.part_bytes = PART_BYTES;
            if let Some(upload) = self.all.get_mut(&device) {
                upload.session = session;
                let partial = upload.joiner.partial().filter(|((of, _), _)| *of == incarnation);
                welcome.partial = partial.map(|((_, sequence), bytes)| (sequence, bytes));
            }
        }
        Uploader { device, incarnation, session }
    }

    /// Gives the put when it is whole.
    pub fn add(
        &mut self,
        now: Instant,
        by: Uploader,
        span: Span,
        part: Put,
    ) -> Result<Option<Put>, PartError> {
        let Uploader { device, incarnation, session } = by;
        if self.all.get(&device).is_some_and(|upload| upload.session > session) {
            return Err(PartError::OutOfPlace(span.offset));
        }
        let mut joiner = self.remove(&device).map_or(Joiner::EMPTY, |upload| upload.joiner);
        if let Some(payload) = joiner.add((incarnation, part.sequence), span, &part.payload)? {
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
        self.all.insert(device, Upload { joiner, session, total, touched: now });
        Ok(None)
    }

    /// Returns how many bytes of a device's incomplete put have arrived.
    #[doc(hidden)]
    pub fn received(&self, device: &DeviceName) -> Option<usize> {
        self.all.get(device)?.joiner.partial().map(|(_, bytes)| bytes as usize)
    }

    /// Drops a device's incomplete put.
    #[doc(hidden)]
    pub fn discard(&mut self, device: &DeviceName) {
        self.remove(device);
    }

    fn remove(&mut self, device: &DeviceName) -> Option<Upload> {
        let upload = self.all.remove(device)?;
        self.by_age.remove(&(upload.touched, *device));
        self.bytes -= upload.total;
        Some(upload)
    }
}
