//! The receiving end of a message channel.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    Body, Coding, ControlFlags1, Luwid, Mqxqh, Msh, Persistence, Reader, ReassemblyBuffer, Resync,
    SegmentType, StatusCode,
};

use super::error::{ChannelEnd, MessageError, unexpected};
use super::wire::{self, FramedBuffers, PeerStatus};
use super::{LastBatch, NegotiatedChannelParams, OpenChannel, next_sequence, silence_max};
use crate::error::PeerError;
use crate::link::Frame;

/// The size of the headers that do not count towards MAXMSGL: the MQXQH, plus a 72-byte MQMDE for a message
/// in a group.
const HEADER_BYTES: u32 = (Mqxqh::LENGTH + 72) as u32;

/// The state machine for the receiving end of an open channel.
///
/// ```text
///             first segment                   last segment
///   Idle ─────────────────> PartialMessage ─────────────────> Idle        each message is an event
///    ^                                           └ CONFIRM_REQUEST ──> Committing
///    └───────────────────────── committed, refused ───────────────────────────┘
/// ```
///
/// No input is processed while the caller commits a batch, because the sender is waiting too.
#[derive(Debug)]
pub struct ReceivingEnd {
    wire: FramedBuffers,
    terms: NegotiatedChannelParams,
    state: State,
    events: VecDeque<ReceivingEvent>,
    /// The last committed batch.
    last_batch: LastBatch,
    /// The expected sequence number of the next message.
    expected_sequence: u32,
    last_sequence: u32,
    /// The expected sequence number if the peer also numbers the non-persistent messages that it sends
    /// outside batches (NPMSPEED(FAST)).
    expected_sequence_with_fast: u32,
    /// The LUWID of the messages received since the last confirmation, if any.
    batch_luwid: Option<Luwid>,
    /// The number of messages in the current batch.
    batch_message_count: u16,
    /// Whether the caller has requested a stop.
    stop_requested: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    PartialMessage(PartialMessage),
    Committing(LastBatch),
    Closed,
}

/// A message whose last segment has not arrived yet.
#[derive(Debug)]
struct PartialMessage {
    msh: Msh,
    coding: Coding,
    buffer: ReassemblyBuffer,
    /// The number of segments received.
    segments: u32,
    /// The last segment, while the message waits for its moved bytes.
    last: Option<Box<Frame>>,
}

/// An event that the caller of a receiving end must handle.
#[expect(clippy::large_enum_variant, reason = "nearly all events are messages")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivingEvent {
    /// A complete message has arrived.
    Message(ReceivedMessage),
    /// The batch is complete. Commit it durably, then call [`ReceivingEnd::committed`] or
    /// [`ReceivingEnd::refused`].
    Confirm(LastBatch),
    /// The peer's operator has reset the sequence number.
    Reset {
        /// The sequence number of the next message.
        sequence: u32,
    },
    /// The peer ended the channel normally.
    Ended(ChannelEnd),
}

/// A received message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// Whether the message is part of the batch. If not, it must be put immediately.
    pub in_batch: bool,
    /// The transmission header, with the message's destination and descriptor.
    pub header: Mqxqh,
    /// The message data.
    pub data: Bytes,
}

impl ReceivingEnd {
    /// Creates the receiving end of a channel, or returns `None` if this end sends. `last_batch` is the last
    /// committed batch. `expected` is the next sequence number, if an operator has reset it.
    pub fn new(opened: OpenChannel, last_batch: LastBatch, expected: Option<u32>) -> Option<Self> {
        let OpenChannel { wire, terms, sends } = opened;
        let expected = expected.unwrap_or_else(|| next_sequence(last_batch.sequence, terms.wrap));
        let (state, events) = (State::Idle, VecDeque::new());
        (!sends).then_some(Self {
            wire,
            terms,
            state,
            events,
            last_batch,
            expected_sequence: expected,
            last_sequence: last_batch.sequence,
            expected_sequence_with_fast: expected,
            batch_luwid: None,
            batch_message_count: 0,
            stop_requested: false,
        })
    }

    /// Returns the negotiated parameters.
    pub fn terms(&self) -> &NegotiatedChannelParams {
        &self.terms
    }

    /// Returns `true` if no message is partially received and no commit is in progress, so the socket can be
    /// closed without loss.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle) && !self.wire.is_partial()
    }

    /// Returns the number of bytes buffered for an incomplete message, and that message's total length.
    #[doc(hidden)]
    pub fn partial_input(&self) -> (usize, usize) {
        match &self.state {
            State::PartialMessage(partial) => {
                (self.wire.buffered() + partial.buffer.len(), partial.msh.msg_length as usize)
            }
            _ => (self.wire.buffered(), 0),
        }
    }

    /// Returns the buffer of an incomplete message. After restoring it, call [`Self::handle_bytes`].
    #[doc(hidden)]
    pub fn partial_buffer(&mut self) -> Option<&mut ReassemblyBuffer> {
        match &mut self.state {
            State::PartialMessage(partial) => Some(&mut partial.buffer),
            _ => None,
        }
    }

    /// Requests a stop. The next response asks the peer to close the channel.
    pub fn stop(&mut self) {
        self.stop_requested = true;
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while matches!(self.state, State::Idle | State::PartialMessage(_)) {
            let next = match &mut self.state {
                State::PartialMessage(PartialMessage { buffer, last, .. }) if last.is_some() => {
                    if buffer.moved_bytes() > 0 {
                        break;
                    }
                    Ok(last.take().map(|frame| *frame))
                }
                _ => self.wire.next(now),
            };
            let outcome = match next {
                Ok(Some(frame)) => self.handle_frame(now, frame),
                Ok(None) => break,
                Err(error) => Err(error.into()),
            };
            outcome.map_err(|error| self.fail(now, error))?;
        }
        Ok(())
    }

    fn handle_frame(&mut self, now: Instant, frame: Frame) -> Result<(), MessageError> {
        let flags = frame.header.control_flags_1;
        match (frame.header.segment_type, &self.state) {
            (SegmentType::MESSAGE, _) => return self.handle_message(frame),
            (SegmentType::HEARTBEAT, _) => {
                if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
                    self.wire.queue_heartbeat(now, self.stop_flags());
                }
            }
            (SegmentType::STATUS, _) => return self.handle_status(now, &frame),
            (SegmentType::PING, State::Idle) => {
                let body = Body::Opaque(frame.body);
                self.wire.queue_segment(now, SegmentType::PING, ControlFlags1::empty(), Luwid::NONE, &body);
            }
            (SegmentType::RESYNC, State::Idle) => {
                // Respond in the format of the request. The LUWID is in either the header or the body.
                let LastBatch { luwid, sequence } = self.last_batch;
                let response = match wire::decode(&frame)? {
                    Body::Resync(Resync::Whole(..)) => Resync::Whole(luwid, sequence),
                    Body::Resync(Resync::Bare) => Resync::Bare,
                    _ => Resync::Numbered(sequence),
                };
                self.wire.queue_resync(now, ControlFlags1::empty(), luwid, response);
            }
            (SegmentType::RESET, State::Idle) => {
                let Body::Reset(reset) = wire::decode(&frame)? else {
                    return Err(unexpected(SegmentType::RESET, "of an unknown form"));
                };
                (self.expected_sequence, self.expected_sequence_with_fast) = (reset.sequence, reset.sequence);
                self.events.push_back(ReceivingEvent::Reset { sequence: reset.sequence });
                if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
                    self.acknowledge(now);
                }
            }
            (segment, state) => return Err(unexpected(segment, state.name())),
        }
        Ok(())
    }

    fn handle_status(&mut self, now: Instant, frame: &Frame) -> Result<(), MessageError> {
        let closes = wire::is_normal_close(frame);
        if let (PeerStatus::Error { code, value }, false) = (wire::decode_status(frame)?, closes) {
            return Err(MessageError::Refused { code, value });
        }
        // A sender with a batch interval requests confirmation after it has sent its last message.
        if frame.header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST) {
            match (&self.state, self.batch_luwid) {
                (State::Idle, Some(unit)) => {
                    let header_luwid = Luwid(frame.header.luwid);
                    self.request_commit(if header_luwid == Luwid::NONE { unit } else { header_luwid });
                    return Ok(());
                }
                (State::Idle, None) => self.acknowledge(now),
                (state, _) => return Err(unexpected(SegmentType::STATUS, state.name())),
            }
        }
        if closes {
            self.state = State::Closed;
            self.events.push_back(ReceivingEvent::Ended(ChannelEnd::Said));
        }
        Ok(())
    }

    /// Responds to a request that commits nothing. The response names the last committed batch, never an
    /// uncommitted one.
    fn acknowledge(&mut self, now: Instant) {
        self.wire.acknowledge(
            now,
            ControlFlags1::REQUEST_ACCEPTED | self.stop_flags(),
            self.last_batch.luwid,
        );
    }

    /// Ends the batch, and asks the caller to commit it.
    fn request_commit(&mut self, luwid: Luwid) {
        let batch = LastBatch { luwid, sequence: self.last_sequence };
        self.batch_luwid = None;
        self.events.push_back(ReceivingEvent::Confirm(batch));
        self.state = State::Committing(batch);
    }

    fn handle_message(&mut self, frame: Frame) -> Result<(), MessageError> {
        let flags = frame.header.control_flags_1;
        let first = flags.contains(ControlFlags1::FIRST);
        if let State::PartialMessage(partial) = &mut self.state
            && flags.contains(ControlFlags1::LAST)
            && partial.buffer.moved_bytes() > 0
        {
            partial.buffer.mark_complete();
            partial.last = Some(Box::new(frame));
            return Ok(());
        }
        let partial = match std::mem::replace(&mut self.state, State::Closed) {
            State::PartialMessage(partial) if !first => partial.append_segment(&frame)?,
            State::Idle if first => {
                let Body::Message(msh, part) = wire::decode(&frame)? else {
                    return Err(unexpected(SegmentType::MESSAGE, "of an unknown form"));
                };
                let max = self.terms.max_msg_length;
                if msh.msg_length.saturating_sub(HEADER_BYTES) > max {
                    return Err(MessageError::MessageLength { length: msh.msg_length, max });
                }
                if flags.contains(ControlFlags1::LAST) {
                    return self.finish_message(msh, frame.header.coding(), part, flags, &frame);
                }
                // Copy the segment, so that the incomplete message does not keep the read buffer alive.
                let partial = PartialMessage {
                    msh,
                    coding: frame.header.coding(),
                    buffer: ReassemblyBuffer::default(),
                    segments: 0,
                    last: None,
                };
                partial.append_data(&part)?
            }
            _ => return Err(PeerError::Continuation(SegmentType::MESSAGE).into()),
        };
        if !flags.contains(ControlFlags1::LAST) {
            self.state = State::PartialMessage(partial);
            return Ok(());
        }
        let PartialMessage { msh, coding, buffer, .. } = partial;
        self.finish_message(msh, coding, buffer.into_bytes(), flags, &frame)
    }

    /// Validates a fully reassembled message and emits it. `last` is its final segment.
    fn finish_message(
        &mut self,
        msh: Msh,
        coding: Coding,
        data: Bytes,
        flags: ControlFlags1,
        last: &Frame,
    ) -> Result<(), MessageError> {
        if msh.msg_length as usize != data.len() {
            return Err(MessageError::Segments { sequence: msh.seq_number });
        }
        let encoding = last.header.encoding;
        let mut reader = Reader::new(&data, Coding::detect(encoding, coding.ccsid, &data));
        let header = Mqxqh::decode(&mut reader)
            .map_err(|error| PeerError::Decode { segment: SegmentType::MESSAGE, error })?;
        let persistent = header.msg_desc.persistence == Persistence::PERSISTENT;
        let in_batch = persistent || !self.terms.fast;
        if in_batch {
            let (found, expected) = (msh.seq_number, self.expected_sequence);
            if found != expected && found != self.expected_sequence_with_fast {
                return Err(MessageError::Sequence { found, expected });
            }
            if self.batch_message_count >= self.terms.batch_messages {
                return Err(unexpected(
                    SegmentType::MESSAGE,
                    "in a batch that has reached the negotiated size",
                ));
            }
            self.batch_message_count += 1;
            (self.last_sequence, self.expected_sequence) = (found, next_sequence(found, self.terms.wrap));
            self.expected_sequence_with_fast = self.expected_sequence;
        } else {
            self.expected_sequence_with_fast =
                next_sequence(self.expected_sequence_with_fast, self.terms.wrap);
        }
        let data = data.slice(Mqxqh::LENGTH..);
        self.events.push_back(ReceivingEvent::Message(ReceivedMessage { in_batch, header, data }));
        self.state = State::Idle;
        let luwid = Luwid(last.header.luwid);
        if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
            self.request_commit(luwid);
        } else if in_batch || self.batch_luwid.is_none() {
            self.batch_luwid = Some(luwid);
        }
        Ok(())
    }

    /// Keeps the channel alive while the caller stops reading to retry a message. Sends a heartbeat every
    /// HBINT, or every `interval_max` if that is shorter. Otherwise the peer would time out, and the retries
    /// would start over. Returns the time at which to call this again.
    pub fn pause(&mut self, now: Instant, interval_max: Duration) -> Instant {
        let interval = match self.terms.heartbeat_s {
            0 => interval_max,
            seconds => interval_max.min(Duration::from_secs(seconds.into())),
        };
        if self.wire.last_sent + interval <= now {
            self.wire.queue_heartbeat(now, ControlFlags1::empty());
        }
        // Do not time out the peer while reads are paused.
        self.wire.last_received = now;
        self.wire.last_sent + interval
    }

    /// Confirms to the peer that the batch is durable, so that the peer can delete it.
    pub fn committed(&mut self, now: Instant, dead_letters: bool) -> Result<(), MessageError> {
        let State::Committing(batch) = self.state else { return Ok(()) };
        (self.last_batch, self.batch_message_count) = (batch, 0);
        self.state = State::Idle;
        let mut flags = ControlFlags1::REQUEST_ACCEPTED | self.stop_flags();
        flags.set(ControlFlags1::DLQ_USED, dead_letters);
        self.wire.acknowledge(now, flags, batch.luwid);
        self.handle_bytes(now, &[])
    }

    /// Reports to the peer that the whole batch was backed out, and ends the channel.
    pub fn refused(&mut self, now: Instant, code: StatusCode) {
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// Handles the peer closing its half of the socket. This is a normal close if the channel is idle.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        let idle = self.is_idle();
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Closed => {}
            State::Idle if idle => self.events.push_back(ReceivingEvent::Ended(ChannelEnd::Silent)),
            state => return Err(MessageError::Closed(state.name())),
        }
        Ok(())
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        if !matches!(self.state, State::Idle | State::PartialMessage(_)) {
            return None;
        }
        silence_max(self.terms.heartbeat_s).map(|silence| self.wire.last_received + silence)
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_some_and(|at| at <= now) {
            let name = self.state.name();
            return Err(self.fail(now, MessageError::Silent(name)));
        }
        Ok(())
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<ReceivingEvent> {
        self.events.pop_front()
    }

    /// Returns the next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    /// Returns the flags to add to a response: REQUEST_CLOSE if a stop was requested.
    fn stop_flags(&self) -> ControlFlags1 {
        if self.stop_requested { ControlFlags1::REQUEST_CLOSE } else { ControlFlags1::empty() }
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Closed;
        self.wire.fail(now, error)
    }
}

impl PartialMessage {
    /// Appends a continuation segment, which may or may not have its own MSH.
    fn append_segment(self, frame: &Frame) -> Result<Self, MessageError> {
        let reader = &mut Reader::new(&frame.body, frame.header.coding());
        let header = Msh::decode(reader, Msh::WHOLE)
            .ok()
            .filter(|msh| (msh.seq_number, msh.msg_length) == (self.msh.seq_number, self.msh.msg_length));
        let Some(header) = header else { return self.append_data(&frame.body) };
        let (number, offset) = (header.segment_number, self.buffer.len() as u32);
        if number != self.segments && number != self.segments + 1 && number != offset {
            return Err(MessageError::Segments { sequence: self.msh.seq_number });
        }
        self.append_data(&frame.body.slice(Msh::WHOLE..))
    }

    fn append_data(mut self, part: &[u8]) -> Result<Self, MessageError> {
        if self.buffer.len() + part.len() > self.msh.msg_length as usize {
            return Err(MessageError::Segments { sequence: self.msh.seq_number });
        }
        self.buffer.append(part, self.msh.msg_length as usize);
        self.segments += 1;
        Ok(self)
    }
}

impl State {
    /// Returns a phrase that describes the state, for use at the end of an error message.
    fn name(&self) -> &'static str {
        match self {
            Self::Idle => "between messages",
            Self::PartialMessage(_) => "in a message",
            Self::Committing(_) => "when a batch was being committed",
            Self::Closed => "after the end",
        }
    }
}
