//! The receiving end of a message channel.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    Body, Coding, ControlFlags1, Luwid, Mqxqh, Msh, Persistence, Reader, Resync, SegmentType, StatusCode,
};

use super::error::{ChannelEnd, MessageError, unexpected};
use super::wire::{self, Said, Wire};
use super::{AgreedTerms, LastBatch, Opened, next_sequence, silence_max};
use crate::error::PeerError;
use crate::reassembly::Joined;
use crate::link::Arrived;

/// The size of the headers that do not count towards MAXMSGL: the MQXQH, plus a 72-byte MQMDE for a message
/// in a group.
const HEADERS: u32 = (Mqxqh::LENGTH + 72) as u32;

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
    wire: Wire,
    terms: AgreedTerms,
    state: State,
    events: VecDeque<ReceivingEvent>,
    /// The last committed batch.
    last: LastBatch,
    /// The expected sequence number of the next message. `latest` is that of the previous message.
    expected: u32,
    latest: u32,
    /// The expected sequence number if the peer also numbers its fast messages.
    expected_with_fast: u32,
    /// The LUWID of the messages received since the last confirmation, if any.
    unit: Option<Luwid>,
    /// The number of messages in the current batch.
    messages: u16,
    /// Whether the caller has requested a stop.
    stopping: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    Joining(Joining),
    Committing(LastBatch),
    Closed,
}

/// A message whose last segment has not arrived yet.
#[derive(Debug)]
struct Joining {
    msh: Msh,
    coding: Coding,
    whole: Joined,
    /// The number of segments received.
    segments: u32,
}

/// An event that the caller of a receiving end must handle.
#[expect(clippy::large_enum_variant, reason = "nearly all of them are messages")]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivingEvent {
    /// A complete message has arrived.
    Message(Received),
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
pub struct Received {
    /// Whether the message is part of the batch. If not, it must be put immediately.
    pub in_batch: bool,
    /// The transmission header, with the message's destination and descriptor.
    pub header: Mqxqh,
    /// The message data.
    pub data: Bytes,
}

impl ReceivingEnd {
    /// Creates the receiving end of a channel, or returns `None` if this end sends. `last` is the last
    /// committed batch. `expected` is the next sequence number, if an operator has reset it.
    pub fn new(opened: Opened, last: LastBatch, expected: Option<u32>) -> Option<Self> {
        let Opened { wire, terms, sends } = opened;
        let expected = expected.unwrap_or_else(|| next_sequence(last.sequence, terms.wrap));
        let (state, events) = (State::Idle, VecDeque::new());
        (!sends).then_some(Self {
            wire,
            terms,
            state,
            events,
            last,
            expected,
            latest: last.sequence,
            expected_with_fast: expected,
            unit: None,
            messages: 0,
            stopping: false,
        })
    }

    /// Returns the negotiated parameters.
    pub fn terms(&self) -> &AgreedTerms {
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
            State::Joining(joining) => {
                (self.wire.buffered() + joining.whole.len(), joining.msh.msg_length as usize)
            }
            _ => (self.wire.buffered(), 0),
        }
    }

    /// Requests a stop. The next response asks the peer to close the channel.
    pub fn stop(&mut self) {
        self.stopping = true;
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while matches!(self.state, State::Idle | State::Joining(_)) {
            let outcome = match self.wire.next(now) {
                Ok(Some(arrived)) => self.arrived(now, arrived),
                Ok(None) => break,
                Err(error) => Err(error.into()),
            };
            outcome.map_err(|error| self.fail(now, error))?;
        }
        Ok(())
    }

    fn arrived(&mut self, now: Instant, arrived: Arrived) -> Result<(), MessageError> {
        let flags = arrived.header.control_flags_1;
        match (arrived.header.segment_type, &self.state) {
            (SegmentType::MESSAGE, _) => return self.message(arrived),
            (SegmentType::HEARTBEAT, _) => {
                if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
                    self.wire.heartbeat(now, self.wish());
                }
            }
            (SegmentType::STATUS, _) => return self.status(now, &arrived),
            (SegmentType::PING, State::Idle) => {
                let body = Body::Opaque(arrived.body);
                self.wire.segment(now, SegmentType::PING, ControlFlags1::empty(), Luwid::NONE, &body);
            }
            (SegmentType::RESYNC, State::Idle) => {
                // Respond in the format of the request. The LUWID is in either the header or the body.
                let LastBatch { luwid, sequence } = self.last;
                let answer = match wire::decode(&arrived)? {
                    Body::Resync(Resync::Whole(..)) => Resync::Whole(luwid, sequence),
                    Body::Resync(Resync::Bare) => Resync::Bare,
                    _ => Resync::Numbered(sequence),
                };
                self.wire.resync(now, ControlFlags1::empty(), luwid, answer);
            }
            (SegmentType::RESET, State::Idle) => {
                let Body::Reset(reset) = wire::decode(&arrived)? else {
                    return Err(unexpected(SegmentType::RESET, "of an unknown form"));
                };
                (self.expected, self.expected_with_fast) = (reset.sequence, reset.sequence);
                self.events.push_back(ReceivingEvent::Reset { sequence: reset.sequence });
                if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
                    self.acknowledge(now);
                }
            }
            (segment, state) => return Err(unexpected(segment, state.name())),
        }
        Ok(())
    }

    fn status(&mut self, now: Instant, arrived: &Arrived) -> Result<(), MessageError> {
        let closes = wire::closes(arrived);
        if let (Said::Error { code, value }, false) = (wire::status(arrived)?, closes) {
            return Err(MessageError::Refused { code, value });
        }
        // A sender with a batch interval requests confirmation after it has sent its last message.
        if arrived.header.control_flags_1.contains(ControlFlags1::CONFIRM_REQUEST) {
            match (&self.state, self.unit) {
                (State::Idle, Some(unit)) => {
                    let named = Luwid(arrived.header.luwid);
                    self.confirm(if named == Luwid::NONE { unit } else { named });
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
        self.wire.consent(now, ControlFlags1::REQUEST_ACCEPTED | self.wish(), self.last.luwid);
    }

    /// Ends the batch, and asks the caller to commit it.
    fn confirm(&mut self, luwid: Luwid) {
        let batch = LastBatch { luwid, sequence: self.latest };
        self.unit = None;
        self.events.push_back(ReceivingEvent::Confirm(batch));
        self.state = State::Committing(batch);
    }

    fn message(&mut self, arrived: Arrived) -> Result<(), MessageError> {
        let flags = arrived.header.control_flags_1;
        let first = flags.contains(ControlFlags1::FIRST);
        let joining = match std::mem::replace(&mut self.state, State::Closed) {
            State::Joining(joining) if !first => joining.join(&arrived)?,
            State::Idle if first => {
                let Body::Message(msh, part) = wire::decode(&arrived)? else {
                    return Err(unexpected(SegmentType::MESSAGE, "of an unknown form"));
                };
                let max = self.terms.max_msg_length;
                if msh.msg_length.saturating_sub(HEADERS) > max {
                    return Err(MessageError::MessageLength { length: msh.msg_length, max });
                }
                if flags.contains(ControlFlags1::LAST) {
                    return self.whole(msh, arrived.header.coding(), part, flags, &arrived);
                }
                // Copy the segment, so that the incomplete message does not keep the read buffer alive.
                let joining =
                    Joining { msh, coding: arrived.header.coding(), whole: Joined::default(), segments: 0 };
                joining.add(&part)?
            }
            _ => return Err(PeerError::Continuation(SegmentType::MESSAGE).into()),
        };
        if !flags.contains(ControlFlags1::LAST) {
            self.state = State::Joining(joining);
            return Ok(());
        }
        let Joining { msh, coding, whole, .. } = joining;
        self.whole(msh, coding, whole.into_bytes(), flags, &arrived)
    }

    /// Validates a fully reassembled message and emits it. `last` is its final segment.
    fn whole(
        &mut self,
        msh: Msh,
        coding: Coding,
        data: Bytes,
        flags: ControlFlags1,
        last: &Arrived,
    ) -> Result<(), MessageError> {
        if msh.msg_length as usize != data.len() {
            return Err(MessageError::Segments { sequence: msh.seq_number });
        }
        let encoding = last.header.encoding;
        let mut reader = Reader::new(&data, Coding::of_header(encoding, coding.ccsid, &data));
        let header = Mqxqh::decode(&mut reader)
            .map_err(|error| PeerError::Decode { segment: SegmentType::MESSAGE, error })?;
        let persistent = header.msg_desc.persistence == Persistence::PERSISTENT;
        let in_batch = persistent || !self.terms.fast;
        if in_batch {
            let (found, expected) = (msh.seq_number, self.expected);
            if found != expected && found != self.expected_with_fast {
                return Err(MessageError::Sequence { found, expected });
            }
            if self.messages >= self.terms.batch_messages {
                return Err(unexpected(
                    SegmentType::MESSAGE,
                    "in a batch that has reached the negotiated size",
                ));
            }
            self.messages += 1;
            (self.latest, self.expected) = (found, next_sequence(found, self.terms.wrap));
            self.expected_with_fast = self.expected;
        } else {
            self.expected_with_fast = next_sequence(self.expected_with_fast, self.terms.wrap);
        }
        let data = data.slice(Mqxqh::LENGTH..);
        self.events.push_back(ReceivingEvent::Message(Received { in_batch, header, data }));
        self.state = State::Idle;
        let luwid = Luwid(last.header.luwid);
        if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
            self.confirm(luwid);
        } else if in_batch || self.unit.is_none() {
            self.unit = Some(luwid);
        }
        Ok(())
    }

    /// Keeps the channel alive while the caller stops reading to retry a message. Sends a heartbeat every
    /// HBINT, or every `beat_max` if that is shorter. Otherwise the peer would time out, and the retries
    /// would start over. Returns the time at which to call this again.
    pub fn pause(&mut self, now: Instant, beat_max: Duration) -> Instant {
        let every = match self.terms.heartbeat_s {
            0 => beat_max,
            seconds => beat_max.min(Duration::from_secs(seconds.into())),
        };
        if self.wire.spoke + every <= now {
            self.wire.heartbeat(now, ControlFlags1::empty());
        }
        // Do not time out the peer while reads are paused.
        self.wire.heard = now;
        self.wire.spoke + every
    }

    /// Confirms to the peer that the batch is durable, so that the peer can delete it.
    pub fn committed(&mut self, now: Instant, dead_letters: bool) -> Result<(), MessageError> {
        let State::Committing(batch) = self.state else { return Ok(()) };
        (self.last, self.messages) = (batch, 0);
        self.state = State::Idle;
        let mut flags = ControlFlags1::REQUEST_ACCEPTED | self.wish();
        flags.set(ControlFlags1::DLQ_USED, dead_letters);
        self.wire.consent(now, flags, batch.luwid);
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
        if !matches!(self.state, State::Idle | State::Joining(_)) {
            return None;
        }
        silence_max(self.terms.heartbeat_s).map(|silence| self.wire.heard + silence)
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
    fn wish(&self) -> ControlFlags1 {
        if self.stopping { ControlFlags1::REQUEST_CLOSE } else { ControlFlags1::empty() }
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Closed;
        self.wire.fail(now, error)
    }
}

impl Joining {
    /// Appends a continuation segment, which may or may not have its own MSH.
    fn join(self, arrived: &Arrived) -> Result<Self, MessageError> {
        let reader = &mut Reader::new(&arrived.body, arrived.header.coding());
        let header = Msh::decode(reader, Msh::WHOLE)
            .ok()
            .filter(|msh| (msh.seq_number, msh.msg_length) == (self.msh.seq_number, self.msh.msg_length));
        let Some(header) = header else { return self.add(&arrived.body) };
        let (number, offset) = (header.segment_number, self.whole.len() as u32);
        if number != self.segments && number != self.segments + 1 && number != offset {
            return Err(MessageError::Segments { sequence: self.msh.seq_number });
        }
        self.add(&arrived.body.slice(Msh::WHOLE..))
    }

    fn add(mut self, part: &[u8]) -> Result<Self, MessageError> {
        if self.whole.len() + part.len() > self.msh.msg_length as usize {
            return Err(MessageError::Segments { sequence: self.msh.seq_number });
        }
        self.whole.append(part, self.msh.msg_length as usize);
        self.segments += 1;
        Ok(self)
    }
}

impl State {
    /// Returns a phrase that describes the state, for use at the end of an error message.
    fn name(&self) -> &'static str {
        match self {
            Self::Idle => "between messages",
            Self::Joining(_) => "in a message",
            Self::Committing(_) => "when a batch was being committed",
            Self::Closed => "after the end",
        }
    }
}
