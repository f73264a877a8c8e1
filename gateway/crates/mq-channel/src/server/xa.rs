//! Error replies to XA calls, which are not supported.

use bytes::{BufMut, Bytes, BytesMut};
use mq_wire::{Coding, Reader, SegmentType, Writer};

use crate::link::Frame;

/// XAER_RMERR: the resource manager cannot be opened.
const RESOURCE_MANAGER_ERROR: i32 = -3;
/// XAER_PROTO: any call other than an open is invalid, because the resource manager is not open.
const PROTOCOL_ERROR: i32 = -6;

/// The total size of the Length, ReturnValue, TMFlags and RMId fields.
const FIELDS_BYTES: usize = 16;

/// Returns `true` if the segment type is an XA call.
pub(crate) fn is_call(segment_type: SegmentType) -> bool {
    (SegmentType::XA_START.0..=SegmentType::XA_COMPLETE.0).contains(&segment_type.0)
}

/// Encodes the body of the error reply, which echoes TMFlags and RMId.
pub(crate) fn error_reply(frame: &Frame, out: Coding) -> Bytes {
    let segment_type = frame.header.segment_type;
    let code = if segment_type == SegmentType::XA_OPEN { RESOURCE_MANAGER_ERROR } else { PROTOCOL_ERROR };
    // XA_RECOVER returns an empty list of branches.
    let branches = (segment_type == SegmentType::XA_RECOVER).then_some(0_u32);
    let mut request_fields = [0; FIELDS_BYTES];
    let length = frame.body.len().min(FIELDS_BYTES);
    request_fields[..length].copy_from_slice(&frame.body[..length]);
    let mut body = BytesMut::with_capacity(FIELDS_BYTES + 4);
    // The length assumes a 28-byte header, and is always big-endian.
    body.put_u32((28 + FIELDS_BYTES + if branches.is_some() { 4 } else { 0 }) as u32);
    let mut writer = Writer::new(&mut body, out);
    writer.field(&code);
    let reader = &mut Reader::new(&request_fields[8..], frame.header.coding());
    for field in ["TMFlags", "RMId"] {
        writer.field(&reader.field::<u32>("XA", field).unwrap_or_default());
    }
    if let Some(branches) = branches {
        writer.field(&branches);
    }
    body.freeze()
}
