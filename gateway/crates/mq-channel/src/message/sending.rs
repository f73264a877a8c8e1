//! The sending end of a message channel.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, Luwid, Ping, Resync, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::wire::{self, OutMessage, Said, Wire};
use super::{AgreedTerms, LastBatch, Opened, silence_max};
use crate::link::Arrived;

/// The error text for a response that does not identify the batch in doubt. Deleting the batch after such a
/// response could lose it, and resending it could duplicate it.
const UNNAMED: &str = "that does not name the batch in doubt";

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
///                               └ confirm, peer silent ─> Checking (until the heartbeat response)
/// ```
///
/// The most recent message is held back until it is known whether another follows, because the last segment
/// of a batch carries the confirmation request. The batch is in doubt between [`Self::confirm`] and its
/// response. [`Self::is_in_doubt`] remains true after the channel ends only if it ended in that interval.
#[derive(Debug)]
pub struct SendingEnd {
    wire: Wire,
    terms: AgreedTerms,
    state: State,
    events: VecDeque<SendingEvent>,
    /// The deadline for the response to a heartbeat.
    beat: Option<Instant>,
    doubt: bool,
    /// Whether a RESET was sent and may still get a response. Some peers respond with a STATUS.
    reset_unanswered: bool,
}

#[derive(Debug)]
enum State {
    Idle,
    Batch { last: OutMessage },
    Checking { last: OutMessage },
    Confirming { asked: Luwid, by: Option<Instant> },
    Resolving { asked: LastBatch, by: Option<Instant> },
    Pinging { by: Option<Instant> },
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
    pub fn new(opened: Opened) -> Option<Self> {
        let Opened { wire, terms, sends } = opened;
        let (state, events) = (State::Idle, VecDeque::new());
        sends.then_some(Self {
            wire,
            terms,
            state,
            events,
            beat: None,
            doubt: false,
            reset_unanswered: false,
        })
    }

    /// Returns the negotiated parameters.
    pub fn terms(&self) -> &AgreedTerms {
        &self.terms
    }

    /// Returns `true` if the peer may have committed a batch that the caller has not been notified of. This
    /// includes a confirmation that has not been polled, because it can arrive in the same read as an error.
    pub fn is_in_doubt(&self) -> bool {
        self.doubt || self.events.iter().any(|event| matches!(event, SendingEvent::Committed { .. }))
    }

    /// Returns `true` if no batch or request is in progress.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Queries the outcome of a batch that an earlier connection left in doubt.
    pub fn resolve(&mut self, now: Instant, batch: LastBatch) {
        let LastBatch { luwid, sequence } = batch;
        self.doubt = true;
        self.wire.resync(now, ControlFlags1::CONFIRM_REQUEST, luwid, Resync::Numbered(sequence));
        self.state = State::Resolving { asked: batch, by: self.patience(now) };
    }

    /// Sends a RESET with the next sequence number.
    pub fn reset(&mut self, now: Instant, sequence: u32) {
        self.reset_unanswered = true;
        self.wire.reset(now, sequence);
    }

    /// Sends a message as part of a batch. `data` holds the transmission header and the message data.
    pub fn send(&mut self, now: Instant, luwid: Luwid, sequence: u32, data: Bytes) {
        let next = OutMessage::new(luwid, sequence, data);
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Idle => {}
            State::Batch { last } => self.wire.message(now, last),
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
    pub fn send_outside(&mut self, now: Instant, data: Bytes) {
        if !matches!(self.state, State::Closed) {
            self.wire.message(now, OutMessage::new(Luwid::NONE, 0, data));
        }
    }

    /// Ends the batch and requests confirmation. If the peer has been silent for `check_after`, it must
    /// respond to a heartbeat first (BATCHHB), so that a dead peer does not leave the batch in doubt.
    pub fn confirm(&mut self, now: Instant, check_after: Option<Duration>) {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Batch { last } if check_after.is_some_and(|after| self.wire.heard + after <= now) => {
                self.beat(now);
                self.state = State::Checking { last };
            }
            State::Batch { last } => self.ask(now, last),
            other => self.state = other,
        }
    }

    fn ask(&mut self, now: Instant, mut last: OutMessage) {
        last.confirm = true;
        self.doubt = true;
        self.state = State::Confirming { asked: last.luwid, by: self.patience(now) };
        self.wire.message(now, last);
    }

    /// Sends `data`, truncated to one segment, for the peer to echo. Close the channel afterwards.
    pub fn ping(&mut self, now: Instant, mut data: Bytes) {
        // A 4-byte length precedes the data.
        data.truncate(self.wire.body_bytes_max() - 4);
        let body = Body::Ping(Ping::new(data));
        self.wire.segment(now, SegmentType::PING, ControlFlags1::CONFIRM_REQUEST, Luwid::NONE, &body);
        self.state = State::Pinging { by: self.patience(now) };
    }

    /// Notifies the peer that the channel is closing normally.
    pub fn close(&mut self, now: Instant) {
        if !matches!(self.state, State::Closed) {
            self.wire.consent(now, ControlFlags1::CLOSE_CHANNEL, Luwid::NONE);
            self.state = State::Closed;
        }
    }

    /// Discards all pending output, and ends the channel by sending `code` to the peer.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.wire.forget_output();
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while !matches!(self.state, State::Closed) {
            let outcome = match self.wire.next(now) {
                Ok(Some(arrived)) => self.arrived(now, &arrived),
                Ok(None) => break,
                Err(error) => Err(error.into()),
            };
            outcome.map_err(|error| self.fail(now, error))?;
        }
        Ok(())
    }

    fn arrived(&mut self, now: Instant, arrived: &Arrived) -> Result<(), MessageError> {
        let flags = arrived.header.control_flags_1;
        let segment = arrived.header.segment_type;
        let state = std::mem::replace(&mut self.state, State::Closed);
        self.state = match (segment, state) {
            (SegmentType::HEARTBEAT, state) => self.heartbeat(now, flags, state),
            (SegmentType::STATUS, state) => self.status(arrived, state)?,
            (SegmentType::RESYNC, State::Resolving { asked, .. }) => {
                let in_header = Luwid(arrived.header.luwid);
                let (luwid, sequence) = match wire::decode(arrived)? {
                    Body::Resync(Resync::Whole(luwid, sequence)) => (luwid, sequence),
                    Body::Resync(Resync::Numbered(sequence)) => (in_header, sequence),
                    _ => (in_header, asked.sequence),
                };
                let is_answer = !flags.intersects(ControlFlags1::ERROR | ControlFlags1::CONFIRM_REQUEST);
                if !is_answer || (luwid == asked.luwid && sequence != asked.sequence) {
                    return Err(unexpected(segment, UNNAMED));
                }
                self.resolved(luwid == asked.luwid)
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

    fn heartbeat(&mut self, now: Instant, flags: ControlFlags1, state: State) -> State {
        if flags.contains(ControlFlags1::CONFIRM_REQUEST) {
            self.wire.heartbeat(now, ControlFlags1::empty());
            return state;
        }
        self.beat = None;
        match state {
            State::Checking { last } => {
                self.ask(now, last);
                std::mem::replace(&mut self.state, State::Closed)
            }
            // Extend the deadline, because the peer is waiting to retry a message.
            State::Confirming { asked, .. } => State::Confirming { asked, by: self.patience(now) },
            other => other,
        }
    }

    fn status(&mut self, arrived: &Arrived, state: State) -> Result<State, MessageError> {
        let said = wire::status(arrived)?;
        let flags = arrived.header.control_flags_1;
        let only_closes =
            flags.contains(ControlFlags1::CLOSE_CHANNEL) && !flags.contains(ControlFlags1::REQUEST_ACCEPTED);
        let named = Luwid(arrived.header.luwid);
        let may_answer_reset = std::mem::take(&mut self.reset_unanswered);
        match (said, state) {
            (_, state @ (State::Idle | State::Batch { .. })) if wire::closes(arrived) => Ok(state),
            // A normal close may have crossed the request in transit. Treating it as a confirmation could
            // lose the batch, whereas leaving the batch in doubt costs only one RESYNC.
            (Said::Fine, state @ (State::Confirming { .. } | State::Resolving { .. })) if only_closes => {
                Err(MessageError::Closed(state.name()))
            }
            (Said::Fine, State::Confirming { asked, .. }) if named == asked => {
                self.doubt = false;
                let dead_letters = arrived.header.control_flags_1.contains(ControlFlags1::DLQ_USED);
                self.events.push_back(SendingEvent::Committed { dead_letters });
                Ok(State::Idle)
            }
            (Said::Fine, State::Resolving { asked, .. }) if named == asked.luwid => Ok(self.resolved(true)),
            (Said::Fine, State::Confirming { .. } | State::Resolving { .. }) if !may_answer_reset => {
                Err(unexpected(SegmentType::STATUS, UNNAMED))
            }
            (Said::Error { code, .. }, State::Resolving { asked, .. })
                if named == asked.luwid && says_nothing_there(code) =>
            {
                Ok(self.resolved(false))
            }
            (Said::Error { code, value: None }, State::Confirming { .. }) if says_backed_out(code) => {
                self.doubt = false;
                self.events.push_back(SendingEvent::BackedOut { code });
                Ok(State::Idle)
            }
            (Said::Error { code, value }, state) => {
                // A peer that rejects a message has backed out the whole batch.
                self.doubt &= !(matches!(state, State::Confirming { .. }) && says_backed_out(code));
                Err(MessageError::Refused { code, value })
            }
            (Said::Fine, state) => Ok(state),
        }
    }

    fn resolved(&mut self, committed: bool) -> State {
        self.doubt = false;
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
            State::Confirming { by, .. } | State::Resolving { by, .. } | State::Pinging { by } => *by,
            State::Checking { .. } => self.beat,
            State::Idle | State::Batch { .. } => self.beat.or_else(|| self.quiet_until()),
            State::Closed => None,
        }
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_none_or(|at| at > now) {
            return Ok(());
        }
        if matches!(self.state, State::Idle | State::Batch { .. }) && self.beat.is_none() {
            self.beat(now);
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

    fn beat(&mut self, now: Instant) {
        self.wire.heartbeat(now, ControlFlags1::CONFIRM_REQUEST);
        // If heartbeats are disabled, no response time was negotiated, so allow one minute.
        self.beat = Some(self.patience(now).unwrap_or(now + Duration::from_secs(60)));
    }

    /// Returns the time at which a heartbeat is due if there is no traffic in either direction.
    fn quiet_until(&self) -> Option<Instant> {
        let heartbeat_s = Some(self.terms.heartbeat_s).filter(|seconds| *seconds != 0)?;
        Some(self.wire.heard.max(self.wire.spoke) + Duration::from_secs(heartbeat_s.into()))
    }

    fn patience(&self, now: Instant) -> Option<Instant> {
        silence_max(self.terms.heartbeat_s).map(|patience| now + patience)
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
            Self::Checking { .. } => "when a heartbeat was due",
            Self::Confirming { .. } => "when the confirmation of a batch was due",
            Self::Resolving { .. } => "when the outcome of a batch was due",
            Self::Pinging { .. } => "when a ping response was due",
            Self::Closed => "after the end",
        }
    }
}

/// Returns `true` if `code`, in response to a confirmation request, means that the peer backed out the batch.
/// Any other code leaves the batch in doubt, because the peer may have committed it before failing.
fn says_backed_out(code: StatusCode) -> bool {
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
fn says_nothing_there(code: StatusCode) -> bool {
    matches!(code, StatusCode::MSG_SEQUENCE_ERROR | StatusCode::BATCH_FAILURE)
}
