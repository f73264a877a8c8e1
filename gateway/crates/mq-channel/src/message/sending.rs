//! The sending end of a message channel.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, Luwid, Ping, Resync, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::wire::{self, FramedBuffers, OutMessage, PeerStatus};
use super::{LastBatch, NegotiatedChannelParams, OpenChannel, silence_max};
use crate::link::Frame;

/// The error text for a response that does not identify the batch in doubt. Deleting the batch after such a
/// response could lose it, and resending it could duplicate it.
const BATCH_NOT_IDENTIFIED: &str = "that does not name the batch in doubt";

/// The state machine for the sending end of an open channel.
///
/// ```text
///                 resolve             response
///            ┌──────────────> Resolving ───────┐
///            │                                 v
///   new ──> Idle <─────────────────────────────┴───────────── Confirming
///            │                                                 ^      │
///            │                                     confirm     │      └ a STATUS that reports a backout: Idle
///            └─ send ──────> Batch ────────────────────────────┤
///                               └ confirm, peer silent ─> AwaitingHeartbeat (until the heartbeat response)
/// ```
///
/// The most recent message is held back until it is known whether another follows, because the last segment
/// of a batch carries the confirmation request. The batch is in doubt between [`Self::confirm`] and its
/// response. [`Self::is_in_doubt`] remains true after the channel ends only if it ended in that interval.
#[derive(Debug)]
pub struct SendingEnd {
    wire: FramedBuffers,
    terms: NegotiatedChannelParams,
    state: State,
    events: VecDeque<SendingEvent>,
    /// The deadline for the response to a heartbeat.
    heartbeat_probe: Option<Instant>,
    in_doubt: bool,
    /// Whether a RESET was sent and may still get a response. Some peers respond with a STATUS.
    reset_pending: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    Batch { last: OutMessage },
    AwaitingHeartbeat { last: OutMessage },
    Confirming { requested: Luwid, deadline: Option<Instant> },
    Resolving { requested: LastBatch, deadline: Option<Instant> },
    Pinging { deadline: Option<Instant> },
    Closed,
}

/// An event that the caller of a sending end must handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendingEvent {
    /// The outcome of the batch in doubt: the peer committed either all of it or none of it.
    Resolved {
        /// Whether the peer committed the batch.
        committed: bool,
    },
    /// The peer has committed the batch.
    Committed {
        /// Whether any of the batch's messages were put on the peer's dead-letter queue.
        dead_letters: bool,
    },
    /// The peer has backed out the whole batch.
    BackedOut {
        /// The reason for the backout.
        code: StatusCode,
    },
    /// The peer responded to a ping.
    Pinged,
    /// The peer requested a stop. Close the channel between batches.
    CloseWanted,
}

impl SendingEnd {
    /// Creates the sending end of a channel, or returns `None` if this end receives.
    pub fn new(opened: OpenChannel) -> Option<Self> {
        let OpenChannel { wire, terms, sends } = opened;
        let (state, events) = (State::Idle, VecDeque::new());
        sends.then_some(Self {
            wire,
            terms,
            state,
            events,
            heartbeat_probe: None,
            in_doubt: false,
            reset_pending: false,
        })
    }

    /// Returns the negotiated parameters.
    pub fn terms(&self) -> &NegotiatedChannelParams {
        &self.terms
    }

    /// Returns `true` if the peer may have committed a batch that the caller has not been notified of. This
    /// includes a confirmation that has not been polled, because it can arrive in the same read as an error.
    pub fn is_in_doubt(&self) -> bool {
        self.in_doubt || self.events.iter().any(|event| matches!(event, SendingEvent::Committed { .. }))
    }

    /// Returns `true` if no batch or request is in progress.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Queries the outcome of a batch that an earlier connection left in doubt.
    pub fn resolve(&mut self, now: Instant, batch: LastBatch) {
        let LastBatch { luwid, sequence } = batch;
        self.in_doubt = true;
        self.wire.queue_resync(now, ControlFlags1::CONFIRM_REQUEST, luwid, Resync::Numbered(sequence));
        self.state = State::Resolving { requested: batch, deadline: self.response_deadline(now) };
    }

    /// Sends a RESET with the next sequence number.
    pub fn reset(&mut self, now: Instant, sequence: u32) {
        self.reset_pending = true;
        self.wire.queue_reset(now, sequence);
    }

    /// Sends a message as part of a batch. `data` holds the transmission header and the message data.
    pub fn send(&mut self, now: Instant, luwid: Luwid, sequence: u32, data: Bytes) {
        let next = OutMessage::new(luwid, sequence, data);
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Idle => {}
            State::Batch { last } => self.wire.queue_message(now, last),
            // Ignore the message. The caller must not send while a response is pending or after the channel
            // has closed.
            other => {
                self.state = other;
                return;
            }
        }
        self.state = State::Batch { last: next };
    }

    /// Sends a message outside any batch. Its delivery is not confirmed.
    pub fn send_unbatched(&mut self, now: Instant, data: Bytes) {
        if !matches!(self.state, State::Closed) {
            self.wire.queue_message(now, OutMessage::new(Luwid::NONE, 0, data));
        }
    }

    /// Ends the batch and requests confirmation. If the peer has been silent for `check_after`, it must
    /// respond to a heartbeat first (BATCHHB), so that a dead peer does not leave the batch in doubt.
    pub fn confirm(&mut self, now: Instant, check_after: Option<Duration>) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Batch { last }
                if check_after.is_some_and(|after| self.wire.last_received + after <= now) =>
            {
                self.heartbeat_probe(now);
                self.state = State::AwaitingHeartbeat { last };
            }
            State::Batch { last } => self.request_confirmation(now, last),
            other => self.state = other,
        }
    }

    fn request_confirmation(&mut self, now: Instant, mut last: OutMessage) {
        last.confirm = true;
        self.in_doubt = true;
        self.state = State::Confirming { requested: last.luwid, deadline: self.response_deadline(now) };
        self.wire.queue_message(now, last);
    }

    /// Sends `data`, truncated to one segment, for the peer to echo. Close the channel afterwards.
    pub fn ping(&mut self, now: Instant, mut data: Bytes) {
        // A 4-byte length precedes the data.
        data.truncate(self.wire.body_bytes_max() - 4);
        let body = Body::Ping(Ping::new(data));
        self.wire.queue_segment(now, SegmentType::PING, ControlFlags1::CONFIRM_REQUEST, Luwid::NONE, &body);
        self.state = State::Pinging { deadline: self.response_deadline(now) };
    }

    /// Notifies the peer that the channel is closing normally.
    pub fn close(&mut self, now: Instant) {
        if !matches!(self.state, State::Closed) {
            self.wire.acknowledge(now, ControlFlags1::CLOSE_CHANNEL, Luwid::NONE);
            self.state = State::Closed;
        }
    }

    /// Discards all pending output, and ends the channel by sending `code` to the peer.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.wire.discard_output();
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while !matches!(self.state, State::Closed) {
            let outcome = match self.wire.next(now) {
                Ok(Some(frame)) => self.handle_frame(now, &frame),
                Ok(None) => break,
                Err(error) => Err(error.into()),
            };
            outcome.map_err(|error| self.fail(now, error))?;
        }
        Ok(())
    }

    fn handle_frame(&mut self, now: Instant, frame: &Frame) -> Result<(), MessageError> {
        let flags = frame.header.control_flags_1;
        let segment = frame.header.segment_type;
        let state = std::mem::replace(&mut self.state, State::Closed);
        self.state = match (segment, state) {
            (SegmentType::HEARTBEAT, state) => self.handle_heartbeat(now, flags, state),
            (SegmentType::STATUS, state) => self.handle_status(frame, state)?,
            (SegmentType::RESYNC, State::Resolving { requested, .. }) => {
                let in_header = Luwid(frame.header.luwid);
                let (luwid, sequence) = match wire::decode(frame)? {
                    Body::Resync(Resync::Whole(luwid, sequence)) => (luwid, sequence),
                    Body::Resync(Resync::Numbered(sequence)) => (in_header, sequence),
                    _ => (in_header, requested.sequence),
                };
                let is_response = !flags.intersects(ControlFlags1::ERROR | ControlFlags1::CONFIRM_REQUEST);
                if !is_response || (luwid == requested.luwid && sequence != requested.sequence) {
                    return Err(unexpected(segment, BATCH_NOT_IDENTIFIED));
                }
                self.finish_resync(luwid == requested.luwid)
            }
            (SegmentType::PING, State::Pinging { .. }) => {
                self.events.push_back(SendingEvent::Pinged);
                State::Idle
            }
            // Ignore an unsolicited response to a RESET.
            (SegmentType::RESET, state) => state,
            (_, state) => return Err(unexpected(segment, state.name())),
        };
        if flags.intersects(ControlFlags1::REQUEST_CLOSE | ControlFlags1::CLOSE_CHANNEL) {
            self.events.push_back(SendingEvent::CloseWanted);
        }
        Ok(())
    }

    fn handle_heartbeat(&mut self, now: Instant, flags: ControlFlags1, state: State) -> State {
        if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
            self.wire.queue_heartbeat(now, ControlFlags1::empty());
            return state;
        }
        self.heartbeat_probe = None;
        match state {
            State::AwaitingHeartbeat { last } => {
                self.request_confirmation(now, last);
                std::mem::replace(&mut self.state, State::Closed)
            }
            // Extend the deadline, because the peer is waiting to retry a message.
            State::Confirming { requested, .. } => {
                State::Confirming { requested, deadline: self.response_deadline(now) }
            }
            other => other,
        }
    }

    fn handle_status(&mut self, frame: &Frame, state: State) -> Result<State, MessageError> {
        let peer_status = wire::decode_status(frame)?;
        let flags = frame.header.control_flags_1;
        let only_closes =
            flags.contains(ControlFlags1::CLOSE_CHANNEL) && !flags.contains(ControlFlags1::REQUEST_ACCEPTED);
        let header_luwid = Luwid(frame.header.luwid);
        let may_be_reset_response = std::mem::take(&mut self.reset_pending);
        match (peer_status, state) {
            (_, state @ (State::Idle | State::Batch { .. })) if wire::is_normal_close(frame) => Ok(state),
            // A normal close may have crossed the request in transit. Treating it as a confirmation could
            // lose the batch, whereas leaving the batch in doubt costs only one RESYNC.
            (PeerStatus::Ok, state @ (State::Confirming { .. } | State::Resolving { .. })) if only_closes => {
                Err(MessageError::Closed(state.name()))
            }
            (PeerStatus::Ok, State::Confirming { requested, .. }) if header_luwid == requested => {
                self.in_doubt = false;
                let dead_letters = frame.header.control_flags_1.contains(ControlFlags1::DLQ_USED);
                self.events.push_back(SendingEvent::Committed { dead_letters });
                Ok(State::Idle)
            }
            (PeerStatus::Ok, State::Resolving { requested, .. }) if header_luwid == requested.luwid => {
                Ok(self.finish_resync(true))
            }
            (PeerStatus::Ok, State::Confirming { .. } | State::Resolving { .. })
                if !may_be_reset_response =>
            {
                Err(unexpected(SegmentType::STATUS, BATCH_NOT_IDENTIFIED))
            }
            (PeerStatus::Error { code, .. }, State::Resolving { requested, .. })
                if header_luwid == requested.luwid && is_not_committed_status(code) =>
            {
                Ok(self.finish_resync(false))
            }
            (PeerStatus::Error { code, value: None }, State::Confirming { .. })
                if is_backout_status(code) =>
            {
                self.in_doubt = false;
                self.events.push_back(SendingEvent::BackedOut { code });
                Ok(State::Idle)
            }
            (PeerStatus::Error { code, value }, state) => {
                // A peer that rejects a message has backed out the whole batch.
                self.in_doubt &= !(matches!(state, State::Confirming { .. }) && is_backout_status(code));
                Err(MessageError::Refused { code, value })
            }
            (PeerStatus::Ok, state) => Ok(state),
        }
    }

    fn finish_resync(&mut self, committed: bool) -> State {
        self.in_doubt = false;
        self.events.push_back(SendingEvent::Resolved { committed });
        State::Idle
    }

    /// Handles the peer closing its half of the socket.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Closed => Ok(()),
            state => Err(MessageError::Closed(state.name())),
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.state {
            State::Confirming { deadline, .. }
            | State::Resolving { deadline, .. }
            | State::Pinging { deadline } => *deadline,
            State::AwaitingHeartbeat { .. } => self.heartbeat_probe,
            State::Idle | State::Batch { .. } => self.heartbeat_probe.or_else(|| self.next_heartbeat_at()),
            State::Closed => None,
        }
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return Ok(());
        }
        if matches!(self.state, State::Idle | State::Batch { .. }) && self.heartbeat_probe.is_none() {
            self.heartbeat_probe(now);
            return Ok(());
        }
        let name = self.state.name();
        Err(self.fail(now, MessageError::Silent(name)))
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<SendingEvent> {
        self.events.pop_front()
    }

    /// Returns the next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    fn heartbeat_probe(&mut self, now: Instant) {
        self.wire.queue_heartbeat(now, ControlFlags1::CONFIRM_REQUEST);
        // If heartbeats are disabled, no response time was negotiated, so allow one minute.
        self.heartbeat_probe = Some(self.response_deadline(now).unwrap_or(now + Duration::from_secs(60)));
    }

    /// Returns the time at which a heartbeat is due if there is no traffic in either direction.
    fn next_heartbeat_at(&self) -> Option<Instant> {
        let heartbeat_s = Some(self.terms.heartbeat_s).filter(|seconds| *seconds != 0)?;
        Some(self.wire.last_received.max(self.wire.last_sent) + Duration::from_secs(heartbeat_s.into()))
    }

    fn response_deadline(&self, now: Instant) -> Option<Instant> {
        silence_max(self.terms.heartbeat_s).map(|timeout| now + timeout)
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Closed;
        self.wire.fail(now, error)
    }
}

impl State {
    /// Returns a phrase that describes the state, for use at the end of an error message.
    fn name(&self) -> &'static str {
        match self {
            Self::Idle => "between batches",
            Self::Batch { .. } => "in a batch",
            Self::AwaitingHeartbeat { .. } => "when a heartbeat was due",
            Self::Confirming { .. } => "when the confirmation of a batch was due",
            Self::Resolving { .. } => "when the outcome of a batch was due",
            Self::Pinging { .. } => "when a ping response was due",
            Self::Closed => "after the end",
        }
    }
}

/// Returns `true` if `code`, in response to a confirmation request, means that the peer backed out the batch.
/// Any other code leaves the batch in doubt, because the peer may have committed it before failing.
fn is_backout_status(code: StatusCode) -> bool {
    matches!(
        code,
        StatusCode::MSG_SEQUENCE_ERROR
            | StatusCode::CAN_NOT_STORE
            | StatusCode::TARGET_Q_UNKNOWN
            | StatusCode::BATCH_FAILURE
            | StatusCode::MESSAGE_LENGTH
            | StatusCode::SEGMENT_NUMBER
    )
}

/// Returns `true` if `code`, in response to a RESYNC, means that the peer did not commit the batch.
fn is_not_committed_status(code: StatusCode) -> bool {
    matches!(code, StatusCode::MSG_SEQUENCE_ERROR | StatusCode::BATCH_FAILURE)
}
