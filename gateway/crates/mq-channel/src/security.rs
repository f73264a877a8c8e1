//! SECURITY segments: what the security exits of two ends say to each other. What that means is their affair.
//!
//! As IBM's classes for Java 9.4 do it: a caller that has an exit sends one behind the initial data, also an empty one, and answers
//! each that comes with another. The called end finishes with a STATUS. A caller without an exit takes no part, and cannot be asked.

use bytes::Bytes;
use mq_wire::{ByteOrder, SegmentType};

use crate::error::PeerError;
use crate::link::Arrived;

/// The body of a segment: the length of the data, and the data.
pub(crate) fn encode(data: &[u8], order: ByteOrder) -> Bytes {
    let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
    let length = if order == ByteOrder::Big { length.to_be_bytes() } else { length.to_le_bytes() };
    [&length, data].concat().into()
}

/// The data of a segment.
pub(crate) fn decode(arrived: &Arrived) -> Result<Bytes, PeerError> {
    let number = if arrived.header.order == ByteOrder::Big { u32::from_be_bytes } else { u32::from_le_bytes };
    let data =
        arrived.body.split_first_chunk().and_then(|(length, rest)| rest.get(..number(*length) as usize));
    data.map(Bytes::copy_from_slice).ok_or(PeerError::Unexpected {
        segment: SegmentType::SECURITY,
        state: "that is shorter than its declared length",
    })
}
