//! SECURITY segments, which carry opaque data between the security exits of the two ends.
//!
//! The exchange follows IBM's classes for Java 9.4. A calling end that has an exit sends one segment,
//! possibly empty, after the initial data, and responds to each segment that it receives. The responder ends
//! the exchange with a STATUS. A calling end without an exit takes no part, and cannot be challenged.

use bytes::Bytes;
use mq_wire::{ByteOrder, SegmentType};

use crate::error::PeerError;
use crate::link::Frame;

/// Encodes a segment body: the length of the data, followed by the data.
pub(crate) fn encode(data: &[u8], order: ByteOrder) -> Bytes {
    let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    let length = if order == ByteOrder::Big { length.to_be_bytes() } else { length.to_le_bytes() };
    [&length, data].concat().into()
}

/// Extracts the data from a SECURITY segment.
pub(crate) fn decode(frame: &Frame) -> Result<Bytes, PeerError> {
    let parse_length =
        if frame.header.order == ByteOrder::Big { u32::from_be_bytes } else { u32::from_le_bytes };
    let data =
        frame.body.split_first_chunk().and_then(|(length, rest)| rest.get(..parse_length(*length) as usize));
    data.map(Bytes::copy_from_slice).ok_or(PeerError::Unexpected {
        segment: SegmentType::SECURITY,
        state: "that is shorter than its declared length",
    })
}
