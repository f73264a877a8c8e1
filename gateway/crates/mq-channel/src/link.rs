//! Framing for both ends of a channel: splits the byte stream into segments, reassembles the segments of a
//! call, and splits long calls for sending. This module does not interpret bodies.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, ByteOrder, Coding, ControlFlags1, ControlFlags2, Encoding, Mqmd, Mqod, Mqpmo, Reader, Reason,
    ReassemblyBuffer, SegmentHeader, SegmentKind, SegmentType, Writer, encode_segment,
};

use crate::error::PeerError;

/// The maximum size of a received segment in bytes, until a lower one is negotiated.
pub(crate) const SEGMENT_BYTES_MAX: u32 = 32_766;

/// The smallest acceptable MaxTransmissionSize. At this size, the longest structures of any call still fit in
/// one segment.
pub(crate) const SEGMENT_BYTES_MIN: u32 = 2_048;

/// A generous upper bound on the size of a call without its message data. It covers the API header (16
/// bytes), MQOD (400), MQMD (364), MQPMO (176) or MQGMO (112) and DataLength (4), or the selectors and values
/// of MQINQ and MQSET.
pub(crate) const CALL_OVERHEAD_BYTES: usize = 8_192;

/// The maximum buffer capacity that an idle connection retains.
const IDLE_BYTES_MAX: usize = 4_096;

const COMPRESSED: ControlFlags2 =
    ControlFlags2::HDRCOMP.union(ControlFlags2::MSGCOMP).union(ControlFlags2::CSH);

/// The number of bytes kept of an oversized call, which is enough to reply to it.
const TRUNCATED_CALL_BYTES: usize = 1_024;

/// The destination of a segment: an unshared connection, a shared socket, or a conversation on a shared
/// socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Address {
    kind: SegmentKind,
    conversation: u32,
    request: u32,
}

impl Address {
    /// The address of an unshared connection.
    pub(crate) const UNSHARED: Self = Self { kind: SegmentKind::Tsh, conversation: 0, request: 0 };
    /// The address of a shared socket as a whole.
    pub(crate) const SOCKET: Self = Self { kind: SegmentKind::Tshc, conversation: 0, request: 0 };

    /// Returns the address of a conversation on a shared socket.
    pub(crate) const fn conversation(conversation: u32, request: u32) -> Self {
        Self { kind: SegmentKind::Tshm, conversation, request }
    }

    /// Returns the address to which the reply to this segment is sent.
    pub(crate) const fn from_header(header: &SegmentHeader) -> Self {
        Self { kind: header.kind, conversation: header.conversation_id, request: header.request_id }
    }
}

/// A received control segment (type below 0x80), or a reassembled call or reply.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The header of the first segment.
    pub(crate) header: SegmentHeader,
    /// The reassembled body.
    pub(crate) body: Bytes,
    /// The reason why the body was truncated, if it was.
    pub(crate) truncated: Option<Reason>,
    /// Whether `body` has its own allocation. If not, long-lived parts must be copied, or a message of a few
    /// bytes would keep the whole read buffer alive.
    pub(crate) owns_memory: bool,
}

impl Frame {
    /// Returns `part` of the body in a form that does not keep the read buffer alive.
    pub(crate) fn detach(&self, part: Bytes) -> Bytes {
        if self.owns_memory { part } else { Bytes::copy_from_slice(&part) }
    }
}

/// A call whose last segment has not arrived yet.
struct PartialCall {
    header: SegmentHeader,
    buffer: ReassemblyBuffer,
    reject: Option<Reason>,
    /// The arrival time of the most recent segment.
    last_received: Instant,
}

impl PartialCall {
    /// Keeps only enough of the call to reject it with `reason`. The rest is discarded as it arrives.
    fn reject(&mut self, reason: Reason) {
        self.reject.get_or_insert(reason);
        self.buffer.truncate(TRUNCATED_CALL_BYTES);
    }
}

/// Returns the length of a whole MQPUT or MQPUT1 from its first segment.
fn put_length(header: &SegmentHeader, body: &[u8]) -> Option<usize> {
    let reader = &mut Reader::new(body, header.coding());
    ApiHeader::decode(reader).ok()?;
    match header.segment_type {
        SegmentType::MQPUT => {}
        SegmentType::MQPUT1 => _ = Mqod::decode(reader).ok()?,
        _ => return None,
    }
    Mqmd::decode(reader).ok()?;
    Mqpmo::decode(reader).ok()?;
    let data_length: u32 = reader.field("MQPUT", "DataLength").ok()?;
    reader.position().checked_add(data_length as usize)
}

/// The reading half of a connection. `Debug` shows only lengths, because the data may contain passwords.
pub(crate) struct Inbound {
    buffer: BytesMut,
    segment_bytes_max: usize,
    call_bytes_max: usize,
    /// Whether segments for a shared socket are accepted.
    shared: bool,
    /// The incomplete calls by conversation id, which is 0 on an unshared connection.
    partial_calls: BTreeMap<u32, PartialCall>,
    /// The number of segments received.
    pub(crate) segment_count: u64,
}

impl Inbound {
    pub(crate) fn new() -> Self {
        Self {
            buffer: BytesMut::new(),
            segment_bytes_max: SEGMENT_BYTES_MAX as usize,
            call_bytes_max: CALL_OVERHEAD_BYTES,
            shared: false,
            partial_calls: BTreeMap::new(),
            segment_count: 0,
        }
    }

    /// Sets the negotiated limits, which apply from the next segment.
    pub(crate) fn set_limits(&mut self, segment_bytes_max: u32, call_bytes_max: usize) {
        self.segment_bytes_max = segment_bytes_max as usize;
        self.call_bytes_max = call_bytes_max;
    }

    /// Sets whether segments for a shared socket are accepted.
    pub(crate) fn set_shared(&mut self, shared: bool) {
        self.shared = shared;
    }

    /// Appends bytes read from the socket. Drain them with [`Inbound::next`] before pushing more, so that at
    /// most one segment is left over.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns `true` if a segment or call is partially received.
    pub(crate) fn is_partial(&self) -> bool {
        !self.buffer.is_empty() || !self.partial_calls.is_empty()
    }

    /// Returns the time at which the longest-stalled incomplete segment or call last made progress.
    /// `last_received` is the time at which any data last arrived. Each call on a shared socket has its own
    /// time, because heartbeats and other conversations' traffic do not advance it.
    pub(crate) fn stalled_since(&self, last_received: Instant) -> Option<Instant> {
        if self.complete_call().is_some() {
            return None;
        }
        let segment = (!self.buffer.is_empty()).then_some(last_received);
        self.partial_calls.values().map(|partial| partial.last_received).chain(segment).min()
    }

    /// Returns the number of bytes buffered for incomplete segments and calls, and the expected total size of
    /// those calls.
    pub(crate) fn partial_sizes(&self) -> (usize, usize) {
        let calls = self.partial_calls.values().filter(|partial| partial.reject.is_none());
        calls.fold((self.buffer.len(), 0), |(received, expected), partial| {
            (received + partial.buffer.len(), expected + partial.buffer.expected())
        })
    }

    pub(crate) fn partial_buffers(&mut self) -> impl Iterator<Item = &mut ReassemblyBuffer> {
        self.partial_calls.values_mut().map(|partial| &mut partial.buffer)
    }

    /// Frees the incomplete calls. Each is rejected with `reason` once its last segment has arrived.
    pub(crate) fn truncate_partial_calls(&mut self, reason: Reason) {
        self.partial_calls.values_mut().for_each(|partial| partial.reject(reason));
    }

    /// Removes and returns the bytes that have not been parsed yet.
    pub(crate) fn take_unread(&mut self) -> Bytes {
        self.buffer.split().freeze()
    }

    /// Discards all buffered input.
    pub(crate) fn clear(&mut self) {
        self.buffer = BytesMut::new();
        self.partial_calls = BTreeMap::new();
    }

    /// Discards a conversation's incomplete call.
    pub(crate) fn discard_partial_call(&mut self, conversation: u32) {
        self.partial_calls.remove(&conversation);
    }

    /// Returns the next control segment or complete call, if there is one. An oversized call is an error.
    pub(crate) fn next(&mut self, now: Instant) -> Result<Option<Frame>, PeerError> {
        let call_bytes_max = self.call_bytes_max;
        match self.next_with_limits(now, |_| Some(call_bytes_max))? {
            Some(Frame { header, truncated: Some(_), .. }) => {
                Err(PeerError::CallLength { segment: header.segment_type, max: call_bytes_max })
            }
            other => Ok(other),
        }
    }

    /// Like `next`, with a call size limit for each conversation, or `None` for an unknown conversation. An
    /// oversized call is returned truncated.
    pub(crate) fn next_with_limits(
        &mut self,
        now: Instant,
        call_bytes_max: impl Fn(u32) -> Option<usize>,
    ) -> Result<Option<Frame>, PeerError> {
        if let Some(id) = self.complete_call() {
            // The other calls could make no progress while this one waited.
            for partial in self.partial_calls.values_mut() {
                partial.last_received = now;
            }
            return Ok(self.take_call(id));
        }
        while let Some((header, length)) =
            SegmentHeader::peek(&self.buffer, self.segment_bytes_max).map_err(PeerError::Header)?
        {
            if header.kind != SegmentKind::Tsh && !self.shared {
                return Err(PeerError::HeaderKind);
            }
            if header.control_flags_2.intersects(COMPRESSED) {
                return Err(PeerError::Compressed(header.segment_type));
            }
            if self.buffer.len() < length {
                return Ok(None);
            }
            self.segment_count += 1;
            let mut body = self.buffer.split_to(length);
            let _header = body.split_to(header.length());
            if !header.segment_type.is_call() {
                return Ok(Some(Frame { header, body: body.freeze(), truncated: None, owns_memory: false }));
            }
            let id = header.conversation_id;
            let max = call_bytes_max(id).ok_or(PeerError::Conversation(id))?;
            let frame = self.reassemble(header, body, max, now)?;
            if frame.is_some() || self.complete_call().is_some() {
                return Ok(frame);
            }
        }
        // Release the memory used by a burst, because connections are usually idle.
        if self.buffer.is_empty() && self.buffer.capacity() > IDLE_BYTES_MAX {
            self.buffer = BytesMut::new();
        }
        Ok(None)
    }

    /// Returns the conversation whose call waits for its moved bytes. No later segment is parsed meanwhile.
    fn complete_call(&self) -> Option<u32> {
        self.partial_calls.iter().find(|(_, partial)| partial.buffer.is_complete()).map(|(id, _)| *id)
    }

    /// Removes a complete call, if all of it is in memory.
    fn take_call(&mut self, conversation: u32) -> Option<Frame> {
        if self.partial_calls.get(&conversation)?.buffer.moved_bytes() > 0 {
            return None;
        }
        let PartialCall { header, buffer, reject: truncated, .. } =
            self.partial_calls.remove(&conversation)?;
        Some(Frame { header, body: buffer.into_bytes(), truncated, owns_memory: true })
    }

    fn reassemble(
        &mut self,
        header: SegmentHeader,
        body: BytesMut,
        max: usize,
        now: Instant,
    ) -> Result<Option<Frame>, PeerError> {
        let flags = header.control_flags_1;
        let (first, last) = (flags.contains(ControlFlags1::FIRST), flags.contains(ControlFlags1::LAST));
        let out_of_order = PeerError::Continuation(header.segment_type);
        match self.partial_calls.entry(header.conversation_id) {
            Entry::Vacant(_) if first && last => {
                let truncated = (body.len() > max).then_some(Reason::MSG_TOO_BIG_FOR_CHANNEL);
                Ok(Some(Frame { header, body: body.freeze(), truncated, owns_memory: false }))
            }
            Entry::Vacant(entry) if first => {
                let expected_length = put_length(&header, &body).unwrap_or(max).min(max);
                // Copy the segment, so that the incomplete call does not keep the read buffer alive.
                let mut buffer = ReassemblyBuffer::default();
                buffer.append(&body, expected_length);
                entry.insert(PartialCall { header, buffer, reject: None, last_received: now });
                Ok(None)
            }
            Entry::Occupied(mut entry) if !first && entry.get().header.is_continued_by(&header) => {
                let partial = entry.get_mut();
                partial.last_received = now;
                let length = partial.buffer.len() + body.len();
                if partial.reject.is_some() || length > max {
                    // The call still gets a reply, because a client that is unaware of the limit has not
                    // violated the protocol.
                    partial.reject(Reason::MSG_TOO_BIG_FOR_CHANNEL);
                } else {
                    let expected = partial.buffer.expected();
                    partial.buffer.append(&body, if length > expected { max } else { expected });
                }
                if !last {
                    return Ok(None);
                }
                partial.buffer.finish();
                Ok(self.take_call(header.conversation_id))
            }
            Entry::Vacant(_) | Entry::Occupied(_) => Err(out_of_order),
        }
    }
}

/// Checks whether a segment continues the call that this header started.
trait Continuation {
    fn is_continued_by(&self, next: &SegmentHeader) -> bool;
}

impl Continuation for SegmentHeader {
    fn is_continued_by(&self, next: &SegmentHeader) -> bool {
        self.segment_type == next.segment_type && self.request_id == next.request_id
    }
}

/// A call or reply, ready to be sent.
#[derive(Debug)]
pub(crate) struct Message {
    segment_type: SegmentType,
    /// The encoded API header and MQI structures.
    head: Bytes,
    /// The message data, which shares the caller's buffer.
    data: Bytes,
}

impl Message {
    /// Builds a message with `body` between the API header and `data`. Sets ReplyLength to the total length
    /// plus `extra_reply_bytes`, the number of additional bytes that a client expects in the reply.
    pub(crate) fn new(
        segment_type: SegmentType,
        api: ApiHeader,
        body: &[u8],
        data: Bytes,
        extra_reply_bytes: u32,
        coding: Coding,
    ) -> Self {
        let total_length = ApiHeader::reply_length_for(body.len() + data.len());
        let api = ApiHeader { reply_length: total_length.saturating_add(extra_reply_bytes), ..api };
        let mut head = BytesMut::with_capacity(ApiHeader::LENGTH + body.len());
        api.encode(&mut Writer::new(&mut head, coding));
        head.extend_from_slice(body);
        Self { segment_type, head: head.freeze(), data }
    }
}

/// The writing half of a connection. `Debug` shows only lengths, because the data may contain passwords.
pub(crate) struct Outbound {
    coding: Coding,
    /// Whether this is the client end. Like IBM's client, it writes the eye-catcher in ASCII in every code
    /// page.
    is_client: bool,
    segment_bytes_max: usize,
    queue: VecDeque<Bytes>,
}

impl Outbound {
    pub(crate) fn new(coding: Coding) -> Self {
        Self {
            coding,
            is_client: false,
            segment_bytes_max: SEGMENT_BYTES_MAX as usize,
            queue: VecDeque::new(),
        }
    }

    /// Creates the writing half of a client.
    pub(crate) fn for_client() -> Self {
        Self { is_client: true, ..Self::new(Coding::NATIVE) }
    }

    /// Returns the byte order and character set of the output.
    pub(crate) fn coding(&self) -> Coding {
        self.coding
    }

    /// Changes the coding of later output. A client uses this to adopt the queue manager's coding.
    pub(crate) fn set_coding(&mut self, coding: Coding) {
        self.coding = coding;
    }

    /// Sets the negotiated segment size, which applies from the next call.
    pub(crate) fn set_segment_limit(&mut self, segment_bytes_max: u32) {
        self.segment_bytes_max = segment_bytes_max as usize;
    }

    /// Returns the next bytes to send.
    pub(crate) fn poll(&mut self) -> Option<Bytes> {
        self.queue.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Sends a control segment.
    pub(crate) fn send_control(
        &mut self,
        to: Address,
        segment_type: SegmentType,
        flags: ControlFlags1,
        body: &[u8],
    ) {
        self.send_segment(to, segment_type, flags, &[body]);
    }

    /// Sends a call or reply, split into segments as needed. Every segment except the last has exactly the
    /// negotiated size.
    pub(crate) fn send_call(&mut self, to: Address, message: &Message) {
        let segment_type = message.segment_type;
        let (mut head, mut data) = (&message.head[..], &message.data[..]);
        let capacity = self.body_bytes_max(to);
        let mut flags = ControlFlags1::FIRST;
        loop {
            let (now, head_rest) = head.split_at(head.len().min(capacity));
            let (data_part, data_rest) = data.split_at(data.len().min(capacity - now.len()));
            (head, data) = (head_rest, data_rest);
            if head.is_empty() && data.is_empty() {
                return self.send_segment(to, segment_type, flags | ControlFlags1::LAST, &[now, data_part]);
            }
            self.send_segment(to, segment_type, flags, &[now, data_part]);
            flags = ControlFlags1::empty();
        }
    }

    /// Returns the maximum size of a segment body, in bytes.
    pub(crate) fn body_bytes_max(&self, to: Address) -> usize {
        self.segment_bytes_max - to.kind.header_length()
    }

    /// Sends one segment whose body is the concatenation of `parts`.
    pub(crate) fn send_segment(
        &mut self,
        to: Address,
        segment_type: SegmentType,
        flags: ControlFlags1,
        parts: &[&[u8]],
    ) {
        let encoding = match self.coding.order {
            ByteOrder::Little => Encoding::LITTLE,
            ByteOrder::Big => Encoding::BIG,
        };
        let header = SegmentHeader {
            conversation_id: to.conversation,
            request_id: to.request,
            control_flags_1: flags,
            // A queue manager signals EBCDIC names by writing the first three bytes in EBCDIC.
            ebcdic: self.coding.ccsid.is_ebcdic() && !self.is_client,
            order: self.coding.order,
            encoding,
            // A TSH cannot announce a CCSID that does not fit in two bytes.
            ccsid: u16::try_from(self.coding.ccsid.0).unwrap_or_default(),
            ..SegmentHeader::new(to.kind, segment_type)
        };
        let body_length: usize = parts.iter().map(|part| part.len()).sum();
        let mut out = BytesMut::with_capacity(header.length() + body_length);
        encode_segment(&header, &[], &mut out);
        for part in parts {
            out.extend_from_slice(part);
        }
        // Patch SegmentLength, because the parts were appended after the header was written. It is big-endian
        // in every coding.
        let length = u32::try_from(out.len()).unwrap_or(u32::MAX);
        out[4..8].copy_from_slice(&length.to_be_bytes());
        self.queue.push_back(out.freeze());
    }
}

impl fmt::Debug for Inbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partial: Vec<_> = self.partial_calls.iter().map(|(id, call)| (*id, call.buffer.len())).collect();
        f.debug_struct("Inbound")
            .field("bytes", &self.buffer.len())
            .field("joining", &partial)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Outbound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbound").field("segments", &self.queue.len()).finish_non_exhaustive()
    }
}
