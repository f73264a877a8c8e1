//! Segment framing for message channels. Outgoing messages are queued as the caller supplied them, and are
//! split into segments only when the output is polled.

use std::collections::VecDeque;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Body, ByteOrder, Coding, ControlFlags1, Encoding, InitialData, Luwid, Msh, Reset, Resync, SegmentHeader,
    SegmentKind, SegmentType, Status, StatusCode, Writer, encode_segment,
};

use super::error::MessageError;
use crate::error::PeerError;
use crate::link::{Frame, Inbound, SEGMENT_BYTES_MAX};

/// The approximate size of each chunk of output.
const CHUNK_BYTES: usize = 64 * 1024;

const HEADER_BYTES: usize = SegmentKind::Tsh.header_length();

/// The input and output buffers of a channel, and the time of the last traffic in each direction.
#[derive(Debug)]
pub(crate) struct FramedBuffers {
    inbound: Inbound,
    coding: Coding,
    segment_bytes_max: usize,
    outgoing: VecDeque<Outgoing>,
    pub(crate) last_received: Instant,
    pub(crate) last_sent: Instant,
}

#[derive(Debug)]
enum Outgoing {
    Segment(Bytes),
    Message(OutMessage),
}

/// A message queued for sending.
#[derive(Debug)]
pub(crate) struct OutMessage {
    pub(crate) luwid: Luwid,
    /// The sequence number, or 0 for a message outside any batch.
    pub(crate) sequence: u32,
    /// The MQXQH followed by the message data.
    pub(crate) data: Bytes,
    /// Whether the message ends a batch and requests confirmation.
    pub(crate) confirm: bool,
    /// The number of segments sent.
    segments_sent: u32,
    offset: usize,
}

impl OutMessage {
    pub(crate) fn new(luwid: Luwid, sequence: u32, data: Bytes) -> Self {
        Self { luwid, sequence, data, confirm: false, segments_sent: 0, offset: 0 }
    }
}

impl FramedBuffers {
    /// Creates the buffers. Output uses the native coding, in which the embedded queue manager stores
    /// headers.
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            inbound: Inbound::new(),
            coding: Coding::NATIVE,
            segment_bytes_max: SEGMENT_BYTES_MAX as usize,
            outgoing: VecDeque::new(),
            last_received: now,
            last_sent: now,
        }
    }

    /// Sets the negotiated segment size, which applies from the next segment.
    pub(crate) fn set_segment_limit(&mut self, segment_bytes_max: u32) {
        self.segment_bytes_max = segment_bytes_max as usize;
        // The peer must not exceed the negotiated size either.
        self.inbound.set_limits(segment_bytes_max.min(SEGMENT_BYTES_MAX), 0);
    }

    /// Reserves `space` bytes in every later segment, and returns the input that has not been parsed yet.
    pub(crate) fn reserve_exit_space(&mut self, space: u32) -> Bytes {
        self.segment_bytes_max -= space as usize;
        self.inbound.take_unread()
    }

    /// Returns the maximum size of a segment body, in bytes.
    pub(crate) fn body_bytes_max(&self) -> usize {
        self.segment_bytes_max - HEADER_BYTES
    }

    pub(crate) fn push(&mut self, now: Instant, bytes: &[u8]) {
        self.last_received = now;
        self.inbound.push(bytes);
    }

    /// Returns the next complete segment, if there is one.
    pub(crate) fn next(&mut self, now: Instant) -> Result<Option<Frame>, PeerError> {
        self.inbound.next(now)
    }

    /// Returns `true` if a segment is partially received.
    pub(crate) fn is_partial(&self) -> bool {
        self.inbound.is_partial()
    }

    /// Returns the number of input bytes that have not been parsed into segments.
    pub(crate) fn buffered(&self) -> usize {
        self.inbound.partial_sizes().0
    }

    /// Returns the next bytes to send.
    pub(crate) fn poll_output(&mut self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        while out.len() < CHUNK_BYTES {
            match self.outgoing.front_mut() {
                None => break,
                Some(Outgoing::Segment(bytes)) => {
                    out.extend_from_slice(bytes);
                    self.outgoing.pop_front();
                }
                Some(Outgoing::Message(message)) => {
                    if write_next_segment(message, self.segment_bytes_max, self.coding, &mut out) {
                        self.outgoing.pop_front();
                    }
                }
            }
        }
        (!out.is_empty()).then(|| out.freeze())
    }

    pub(crate) fn discard_output(&mut self) {
        self.outgoing.clear();
    }

    pub(crate) fn queue_message(&mut self, now: Instant, message: OutMessage) {
        self.last_sent = now;
        self.outgoing.push_back(Outgoing::Message(message));
    }

    /// Queues a segment of any type other than MESSAGE.
    pub(crate) fn queue_segment(
        &mut self,
        now: Instant,
        segment_type: SegmentType,
        flags: ControlFlags1,
        luwid: Luwid,
        body: &Body,
    ) {
        self.last_sent = now;
        let mut bytes = BytesMut::new();
        body.encode(&mut Writer::new(&mut bytes, self.coding));
        let mut out = BytesMut::with_capacity(HEADER_BYTES + bytes.len());
        encode_segment(&header(segment_type, flags, luwid, self.coding), &bytes, &mut out);
        self.outgoing.push_back(Outgoing::Segment(out.freeze()));
    }

    pub(crate) fn queue_initial_data(&mut self, now: Instant, flags: ControlFlags1, id: InitialData) {
        let body = Body::InitialData(Box::new(id));
        self.queue_segment(now, SegmentType::INITIAL_DATA, flags, Luwid::NONE, &body);
    }

    pub(crate) fn queue_security(&mut self, now: Instant, flags: ControlFlags1, data: &[u8]) {
        let body = Body::Opaque(crate::security::encode(data, self.coding.order));
        self.queue_segment(now, SegmentType::SECURITY, flags, Luwid::NONE, &body);
    }

    pub(crate) fn queue_reset(&mut self, now: Instant, sequence: u32) {
        let body = Body::Reset(Reset { sequence });
        self.queue_segment(now, SegmentType::RESET, ControlFlags1::empty(), Luwid::NONE, &body);
    }

    pub(crate) fn queue_resync(&mut self, now: Instant, flags: ControlFlags1, luwid: Luwid, resync: Resync) {
        self.queue_segment(now, SegmentType::RESYNC, flags, luwid, &Body::Resync(resync));
    }

    pub(crate) fn queue_heartbeat(&mut self, now: Instant, flags: ControlFlags1) {
        self.queue_segment(now, SegmentType::HEARTBEAT, flags, Luwid::NONE, &Body::Opaque(Bytes::new()));
    }

    /// Queues a STATUS without a body.
    pub(crate) fn acknowledge(&mut self, now: Instant, flags: ControlFlags1, luwid: Luwid) {
        self.queue_segment(now, SegmentType::STATUS, flags, luwid, &Body::Status(None));
    }

    /// Queues an error STATUS that ends the channel.
    pub(crate) fn refuse(&mut self, now: Instant, code: StatusCode, value: Option<u32>) {
        let body = Body::Status(Some(Status { code, value, ..Status::default() }));
        let flags = ControlFlags1::ERROR | ControlFlags1::CLOSE_CHANNEL;
        self.queue_segment(now, SegmentType::STATUS, flags, Luwid::NONE, &body);
    }

    /// Reports `error` to the peer if it has a status code, and returns it.
    pub(crate) fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        if let Some((code, value)) = error.status() {
            self.refuse(now, code, value);
        }
        error
    }
}

fn header(segment_type: SegmentType, flags: ControlFlags1, luwid: Luwid, coding: Coding) -> SegmentHeader {
    SegmentHeader {
        control_flags_1: flags,
        luwid: luwid.0,
        order: coding.order,
        encoding: if coding.order == ByteOrder::Little { Encoding::LITTLE } else { Encoding::BIG },
        ccsid: u16::try_from(coding.ccsid.0).unwrap_or_default(),
        ..SegmentHeader::new(SegmentKind::Tsh, segment_type)
    }
}

/// Writes the next segment of a message, and returns `true` if it was the last.
fn write_next_segment(
    message: &mut OutMessage,
    segment_bytes_max: usize,
    coding: Coding,
    out: &mut BytesMut,
) -> bool {
    let capacity = segment_bytes_max - HEADER_BYTES - Msh::WHOLE;
    let end = message.data.len().min(message.offset + capacity);
    let part = &message.data[message.offset..end];
    let (first, last) = (message.offset == 0, end == message.data.len());
    let mut flags = ControlFlags1::empty();
    flags.set(ControlFlags1::FIRST, first);
    flags.set(ControlFlags1::LAST, last);
    flags.set(ControlFlags1::CONFIRM_REQUEST, last && message.confirm);
    let start = out.len();
    encode_segment(&header(SegmentType::MESSAGE, flags, message.luwid, coding), &[], out);
    let msh = Msh {
        seq_number: message.sequence,
        data_length: part.len() as u32,
        segment_number: message.segments_sent,
        msg_length: u32::try_from(message.data.len()).unwrap_or(u32::MAX),
        ..Msh::default()
    };
    msh.encode(&mut Writer::new(out, coding));
    out.extend_from_slice(part);
    // Patch SegmentLength, because the body was appended after the header was written. It is big-endian
    // regardless of the negotiated encoding.
    let length = (out.len() - start) as u32;
    out[start + 4..start + 8].copy_from_slice(&length.to_be_bytes());
    message.offset = end;
    message.segments_sent += 1;
    last
}

/// The meaning of a received STATUS segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerStatus {
    /// An acknowledgement, or a status that reports no error.
    Ok,
    Error {
        code: StatusCode,
        value: Option<u32>,
    },
}

/// Decodes a STATUS segment.
pub(crate) fn decode_status(frame: &Frame) -> Result<PeerStatus, MessageError> {
    let Body::Status(status) = decode(frame)? else { return Ok(PeerStatus::Ok) };
    let is_error = frame.header.control_flags_1.contains(ControlFlags1::ERROR);
    Ok(match status {
        Some(Status { code, value, .. }) if is_error || code != StatusCode::NONE => {
            PeerStatus::Error { code, value }
        }
        None if is_error => PeerStatus::Error { code: StatusCode::PROTOCOL_GENERAL, value: None },
        _ => PeerStatus::Ok,
    })
}

/// Returns `true` if the segment ends the channel normally. It may still carry a reason, such as the
/// disconnect interval.
pub(crate) fn is_normal_close(frame: &Frame) -> bool {
    let flags = frame.header.control_flags_1;
    flags.contains(ControlFlags1::CLOSE_CHANNEL) && !flags.contains(ControlFlags1::ERROR)
}

pub(crate) fn decode(frame: &Frame) -> Result<Body, MessageError> {
    let segment = frame.header.segment_type;
    // The level is arbitrary, because no message channel structure depends on it.
    Body::decode(&frame.header, &frame.body, 13).map_err(|error| PeerError::Decode { segment, error }.into())
}
