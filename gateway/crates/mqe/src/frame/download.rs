//! The frames with which a device downloads a long payload in ranges (`device-protocol.md`, "Downloads").
//!
//! [`Frame`](super::Frame) cannot get new variants, so these frames are [`Decoded::Unknown`](super::Decoded) to it.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use super::{FRAME_BYTES_MAX, LENGTH_BYTES, MESSAGE_HEAD_BYTES, MessageHead, body, encode_framed};
use crate::wire::Cursor;
use crate::{DecodeError, RequestId, Uid};

/// The longest payload that a gateway can be configured to accept, which is MQ's limit.
pub const PAYLOAD_BYTES_MAX: u32 = 100 << 20;
/// The longest envelope and payload that fit into one MESSAGE frame.
pub const WHOLE_BYTES_MAX: u32 = (FRAME_BYTES_MAX - MESSAGE_HEAD_BYTES) as u32;
/// The maximum number of FETCH frames that may await their last CHUNK.
pub const FETCHES_MAX: usize = 16;

const FETCH: u8 = 0x0B;
const OFFER: u8 = 0x8D;
const CHUNK: u8 = 0x8E;
const GONE: u8 = 0x8F;

/// The length and SHA-256 digest of a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct PayloadSummary {
    pub length: u32,
    pub sha256: [u8; 32],
}

impl PayloadSummary {
    pub fn new(length: u32, sha256: [u8; 32]) -> Self {
        Self { length, sha256 }
    }
}

/// The reason why a payload cannot be downloaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GoneCause {
    /// The device has no such message, or it was never sent to the device.
    Unknown,
    Cancelled,
    Replaced,
}

impl fmt::Display for GoneCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "the device has no unsettled message with this uid",
            Self::Cancelled => "the message was cancelled",
            Self::Replaced => "the message was replaced by a newer one",
        })
    }
}

/// A frame of a download.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DownloadFrame {
    /// 0x8D: takes the place of a MESSAGE, and has everything but its payload.
    Offer { head: MessageHead, envelope: Bytes, payload: PayloadSummary },
    /// 0x0B, from the device: requests a range of an offered payload.
    Fetch { uid: Uid, offset: u32, length: u32 },
    /// 0x8E: the next bytes of a requested range.
    Chunk { uid: Uid, offset: u32, data: Bytes },
    /// 0x8F: ends a download, because the message no longer exists.
    Gone { uid: Uid, cause: GoneCause },
}

impl DownloadFrame {
    /// Encodes the frame, including its length field.
    pub fn to_bytes(&self, request: RequestId) -> Bytes {
        let (head, data) = self.to_parts(request);
        if data.is_empty() { head } else { [head, data].concat().into() }
    }

    /// Encodes the frame in two parts, of which the second is the data of a CHUNK.
    pub(crate) fn to_parts(&self, request: RequestId) -> (Bytes, Bytes) {
        let mut out = BytesMut::new();
        match self {
            Self::Offer { head, envelope, payload } => encode_framed(OFFER, request, &mut out, |out| {
                body::encode_head(head, envelope, out);
                out.put_u32(payload.length);
                out.put_slice(&payload.sha256);
            }),
            Self::Fetch { uid, offset, length } => encode_framed(FETCH, request, &mut out, |out| {
                out.put_slice(&uid.to_bytes());
                out.put_u32(*offset);
                out.put_u32(*length);
            }),
            Self::Chunk { uid, offset, data } => {
                encode_framed(CHUNK, request, &mut out, |out| {
                    out.put_slice(&uid.to_bytes());
                    out.put_u32(*offset);
                });
                let length = out.len() - LENGTH_BYTES + data.len();
                (&mut out[..LENGTH_BYTES]).put_u32(length as u32);
                return (out.freeze(), data.clone());
            }
            Self::Gone { uid, cause } => encode_framed(GONE, request, &mut out, |out| {
                out.put_slice(&uid.to_bytes());
                out.put_u8(*cause as u8);
            }),
        }
        (out.freeze(), Bytes::new())
    }

    /// Decodes a frame, given without its length field. Returns `None` if it has another type.
    pub fn decode(bytes: &Bytes) -> Result<Option<Self>, DecodeError> {
        let cursor = &mut Cursor::new(bytes);
        let code = cursor.u8("frame.type")?;
        cursor.u32("frame.request")?;
        let frame = match code {
            OFFER => {
                let (head, envelope) = body::decode_head(bytes, cursor)?;
                let payload = PayloadSummary::new(cursor.u32("OFFER.length")?, cursor.array("OFFER.sha256")?);
                Self::Offer { head, envelope, payload }
            }
            FETCH => Self::Fetch {
                uid: Uid::read(cursor)?,
                offset: cursor.u32("FETCH.offset")?,
                length: cursor.u32("FETCH.length")?,
            },
            CHUNK => Self::Chunk {
                uid: Uid::read(cursor)?,
                offset: cursor.u32("CHUNK.offset")?,
                data: bytes.slice_ref(cursor.take("CHUNK.data", cursor.remaining())?),
            },
            GONE => Self::Gone {
                uid: Uid::read(cursor)?,
                cause: match cursor.u8("GONE.cause")? {
                    1 => GoneCause::Cancelled,
                    2 => GoneCause::Replaced,
                    _ => GoneCause::Unknown,
                },
            },
            _ => return Ok(None),
        };
        cursor.finish("frame")?;
        Ok(Some(frame))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Decoded, Frame};

    #[test]
    fn frames_round_trip_and_are_unknown_to_older_devices() {
        let uid = Uid::from_text(&format!("{}-1-7", "0b".repeat(16))).unwrap();
        let head = MessageHead { uid, deliveries: 2, resent: true, remaining_ms: Some(5) };
        for frame in [
            DownloadFrame::Offer {
                head,
                envelope: "fields".into(),
                payload: PayloadSummary::new(9, [3; 32]),
            },
            DownloadFrame::Fetch { uid, offset: 1, length: 2 },
            DownloadFrame::Chunk { uid, offset: 1, data: "ab".into() },
            DownloadFrame::Gone { uid, cause: GoneCause::Cancelled },
            DownloadFrame::Gone { uid, cause: GoneCause::Replaced },
        ] {
            let mut bytes = frame.to_bytes(RequestId(4));
            let length = bytes.split_to(LENGTH_BYTES);
            assert_eq!(length[..], (bytes.len() as u32).to_be_bytes());
            assert_eq!(DownloadFrame::decode(&bytes), Ok(Some(frame)));
            assert!(matches!(Frame::decode(&bytes), Ok((RequestId(4), Decoded::Unknown(_)))));
            assert!(DownloadFrame::decode(&bytes.slice(..29)).is_err());
        }
    }
}
