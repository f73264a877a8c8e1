//! Segment framing for send and receive exits. Segments are split by their length field alone, because an
//! exit may have transformed everything after it.

use bytes::BytesMut;
use mq_wire::{SegmentHeader, SegmentType};

use crate::link::SEGMENT_BYTES_MAX;

/// The size of the eye-catcher and length fields.
const PREFIX: u32 = 8;

/// The error for a segment whose declared length is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a segment declares {0} bytes, but must have {PREFIX} to {SEGMENT_BYTES_MAX}")]
pub struct SegmentLengthError(u32);

/// Removes and returns the complete segments at the front of `stream`.
pub fn whole_segments(stream: &mut BytesMut) -> Result<Vec<BytesMut>, SegmentLengthError> {
    let mut segments = Vec::new();
    while let Some(&[_, _, _, _, length @ ..]) = stream.first_chunk::<{ PREFIX as usize }>() {
        let length = u32::from_be_bytes(length);
        if !(PREFIX..=SEGMENT_BYTES_MAX).contains(&length) {
            return Err(SegmentLengthError(length));
        }
        if stream.len() < length as usize {
            break;
        }
        segments.push(stream.split_to(length as usize));
    }
    Ok(segments)
}

/// Returns `true` if the client sent this segment without passing it through its send exits. IBM's classes
/// for Java 9.4 pass only calls to exits, and do not mark the other segments. These are recognized by an
/// intact header, including its eight zero bytes.
pub fn bypasses_client_exits(segment: &[u8]) -> bool {
    use SegmentType as T;
    const CONTROL: [T; 6] =
        [T::INITIAL_DATA, T::SECURITY, T::USERID, T::CONAUTH_INFO, T::HEARTBEAT, T::STATUS];
    let header = SegmentHeader::peek(segment, SEGMENT_BYTES_MAX as usize);
    matches!(header, Ok(Some((header, _))) if header.luwid == [0; 8] && CONTROL.contains(&header.segment_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_by_length_and_keeps_remainder() {
        let mut stream = BytesMut::from(&b"TSH \0\0\0\x09aTSH \0\0\0\x08TSH \0\0\0\x0Ab"[..]);
        assert_eq!(
            whole_segments(&mut stream).unwrap().iter().map(BytesMut::len).collect::<Vec<_>>(),
            [9, 8]
        );
        assert_eq!(stream.len(), 9);
        for length in [0, 7, SEGMENT_BYTES_MAX + 1, u32::MAX] {
            let mut stream = BytesMut::from(&[*b"TSH ", length.to_be_bytes()].concat()[..]);
            assert_eq!(whole_segments(&mut stream), Err(SegmentLengthError(length)));
        }
    }
}
