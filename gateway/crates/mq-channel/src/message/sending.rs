//! The end that sends.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, Luwid, Ping, Resync, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::wire::{self, OutMessage, Said, Wire};
use super::{AgreedTerms, LastBatch, Opened, silence_max};
use crate::link::Arrived;

/// Why a reply decides nothing. Deleting a batch on such a reply could lose it, and sending it again could duplicate it.
const UNNAMED: &str = "that does not name the batch in doubt";

/// The end that sends.
///
/// ```text
///                 resolve              answer
///            ┌──────────────> Resolving ───────┐
///            │                                 v
///   new ──> Idle <─────────────────────────────┴───────────── Confirming
///            │  ^                                              ^      │
///            │  └── abandon ──┐                    confirm     │      └ a STATUS that says it was backed out: Idle
///            └─ send ──────> Batch ────────────────────────────┤
///                               └ confirm, long silent ─> Checking (the heartbeat is answered)
/// ```
///
/// The last message of a batch is held back until it is known whether another one follows, since its last segment asks for the
/// confirmation. Between [`Self::confirm`] and its answer the batch is in doubt: [`Self::is_in_doubt`] stays true when the channel
/// ends there, and only then.
#[derive(Debug)]
pub struct SendingEnd {
    wire: Wire,
    terms: AgreedTerms,
    state: State,
    events: VecDeque<SendingEvent>,
    /// A heartbeat is to be answered by then.
    beat: Option<Instant>,
    doubt: bool,
    /// A RESET was sent, which some partners answer with a STATUS.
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

/// Something that the owner has to act upon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendingEvent {
    /// What became of the batch that was in doubt: the partner has it, or has nothing of it.
    Resolved {
        /// Whether it has it.
        committed: bool,
    },
    /// The partner has the batch for good.
    Committed {
        /// At least one of its messages went to the partner's dead-letter queue.
        dead_letters: bool,
    },
    /// The partner has nothing of the batch, and says why.
    BackedOut {
        /// Why.
        code: StatusCode,
    },
    /// The partner has answered a ping.
    Pinged,
    /// The partner wants to stop: close between batches.
    CloseWanted,
}

impl SendingEnd {
    /// The sending end of a channel; none if this end receives.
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

    /// What was agreed.
    pub fn terms(&self) -> &AgreedTerms {
        &self.terms
    }

    /// Whether the partner may have a batch, and the owner has not heard so: its consent may come in one read with an error.
    pub fn is_in_doubt(&self) -> bool {
        self.doubt || self.events.iter().any(|event| matches!(event, SendingEvent::Committed { .. }))
    }

    /// Whether nothing is under way.
    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    /// Asks what became of a batch that is in doubt from another connection.
    pub fn resolve(&mut self, now: Instant, batch: LastBatch) {
        let LastBatch { luwid, sequence } = batch;
        self.doubt = true;
        self.wire.resync(now, ControlFlags1::CONFIRM_REQUEST, luwid, Resync::Numbered(sequence));
        self.state = State::Resolving { asked: batch, by: self.patience(now) };
    }

    /// Tells the partner which number comes next.
    pub fn reset(&mut self, now: Instant, sequence: u32) {
        self.reset_unanswered = true;
        self.wire.reset(now, sequence);
    }

    /// Sends a message of a batch: its transmission header and its data.
    pub fn send(&mut self, now: Instant, luwid: Luwid, sequence: u32, data: Bytes) {
        let next = OutMessage::new(luwid, sequence, data);
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Idle => {}
            State::Batch { last } => self.wire.message(now, last),
            // Its owner sends nothing while it waits for an answer, and nothing is to be said after the end.
            other => {
                self.state = other;
                return;
            }
        }
        self.state = State::Batch { last: next };
    }

    /// Sends a message that is in no batch: the partner has it or not, and nobody hears of it.
    pub fn send_outside(&mut self, now: Instant, data: Bytes) {
        if !matches!(self.state, State::Closed) {
            self.wire.message(now, OutMessage::new(Luwid::NONE, 0, data));
        }
    }

    /// Ends the batch: the partner is to say whether it has it. Where nothing came from it for longer than `check_after`, it has
    /// to give a sign of life first (BATCHHB), so that a partner that is gone leaves nothing in doubt.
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

    /// Sends data that the partner sends back, as much as fits one segment; then the channel is to be closed.
    pub fn ping(&mut self, now: Instant, mut data: Bytes) {
        // The length stands in front of the data.
        data.truncate(self.wire.body_bytes_max() - 4);
        let body = Body::Ping(Ping::new(data));
        self.wire.segment(now, SegmentType::PING, ControlFlags1::CONFIRM_REQUEST, Luwid::NONE, &body);
        self.state = State::Pinging { by: self.patience(now) };
    }

    /// Says that the channel ends in order.
    pub fn close(&mut self, now: Instant) {
        if !matches!(self.state, State::Closed) {
            self.wire.consent(now, ControlFlags1::CLOSE_CHANNEL, Luwid::NONE);
            self.state = State::Closed;
        }
    }

    /// Ends the channel, and tells the partner why, in place of all that waits to be sent.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.wire.forget_output();
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// Takes what was read from the socket.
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
            // An answer that nobody has asked for.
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
            // The partner waits to try a message again.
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
            // An orderly end may have crossed the question. Taken for a yes it would lose the batch; doubt costs one question.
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
                // A partner that refuses a message has nothing of its batch.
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

    /// The partner has closed its half of the socket.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        match std::mem::replace(&mut self.state, State::Closed) {
            State::Closed => Ok(()),
            state => Err(MessageError::Closed(state.name())),
        }
    }

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match &self.state {
            State::Confirming { by, .. } | State::Resolving { by, .. } | State::Pinging { by } => *by,
            State::Checking { .. } => self.beat,
            State::Idle | State::Batch { .. } => self.beat.or_else(|| self.quiet_until()),
            State::Closed => None,
        }
    }

    /// The time of [`Self::poll_timeout`] has come.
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

    /// The next event.
    pub fn poll_event(&mut self) -> Option<SendingEvent> {
        self.events.pop_front()
    }

    /// The next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    fn beat(&mut self, now: Instant) {
        self.wire.heartbeat(now, ControlFlags1::CONFIRM_REQUEST);
        // Without heartbeats nobody has said how long one may take: as with the shortest interval that has a minute's grace.
        self.beat = Some(self.patience(now).unwrap_or(now + Duration::from_secs(60)));
    }

    /// When a heartbeat is due because nothing went either way.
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
    /// What it was doing, to follow "nothing came" or "unexpected".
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

/// In answer to a request for confirmation: the partner has backed the batch out. Any other code may be of a partner that had
/// committed it before something else went wrong, so it leaves the batch in doubt.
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

/// In answer to the question what became of a batch: nothing is there.
fn says_nothing_there(code: StatusCode) -> bool {
    matches!(code, StatusCode::MSG_SEQUENCE_ERROR | StatusCode::BATCH_FAILURE)
}
