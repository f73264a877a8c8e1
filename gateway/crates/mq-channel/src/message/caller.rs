//! The handshake of a message channel on the calling end: a sender or server that will send messages, or a
//! requester that will receive them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, InitialData, QMgrName, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::terms::{Partner, adopt, agreed, consents, propose};
use super::wire::{self, Said, Wire};
use super::{AgreedTerms, MessageTerms, Opened};

/// The maximum number of proposals before negotiation fails.
const ROUNDS_MAX: u32 = 4;

const FLAGS: ControlFlags1 = ControlFlags1::CONFIRM_REQUEST;

/// The calling end's state machine, from the first segment until negotiation completes.
///
/// ```text
///             INITIAL_DATA with ERROR: retry with the peer's values
///               ┌──────┐
///               v      │        INITIAL_DATA
///   new ───> Proposed ─┴──────────────────────> Agreed
///               │
///               └─ the peer closes (requesters only) ──> CallsBack
/// ```
///
/// With a security exit, the `Securing` state precedes `Agreed` and lasts until the peer ends the exchange
/// with a STATUS.
#[derive(Debug)]
pub struct Caller {
    wire: Wire,
    terms: MessageTerms,
    sends: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    Proposed { proposal: Box<InitialData>, rounds: u32, by: Instant },
    Securing { terms: Box<AgreedTerms>, turn: Option<SecurityTurn>, by: Instant },
    Agreed(Box<AgreedTerms>),
    CallsBack,
    Failed,
}

/// The reason for invoking the calling end's security exit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecurityTurn {
    /// Negotiation with this queue manager is complete, and the security exchange begins.
    Begin(QMgrName),
    /// The peer's security exit sent this data.
    Message(Bytes),
}

/// The outcome of the calling end's handshake so far.
#[derive(Debug)]
pub enum Call {
    /// The handshake is still in progress.
    Goes(Caller),
    /// The channel is open.
    Opened(Opened),
    /// The peer will call the requester back on a new connection.
    CallsBack,
}

impl Caller {
    /// Starts the handshake with `terms` from the channel's definition. Negotiation must complete within
    /// `patience`.
    pub fn new(terms: MessageTerms, sends: bool, now: Instant, patience: Duration) -> Self {
        let mut wire = Wire::new(now);
        let proposal = propose(&terms, sends);
        wire.initial_data(now, FLAGS, proposal.clone());
        let state = State::Proposed { proposal: Box::new(proposal), rounds: 1, by: now + patience };
        Self { wire, terms, sends, state }
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        // Bytes that follow the handshake stay buffered for the sending or receiving end.
        while let State::Proposed { .. } | State::Securing { .. } = self.state {
            let arrived = match self.wire.next(now) {
                Ok(Some(arrived)) => arrived,
                Ok(None) => break,
                Err(error) => return Err(self.fail(now, error.into())),
            };
            let next = match std::mem::replace(&mut self.state, State::Failed) {
                State::Proposed { proposal, rounds, by } => {
                    self.answered(now, &arrived, (proposal, rounds, by))
                }
                State::Securing { terms, turn: None, by } => securing(&arrived, terms, by),
                _ => Err(unexpected(
                    arrived.header.segment_type,
                    "before the security exit had sent its message",
                )),
            };
            match next {
                Ok(state) => self.state = state,
                Err(error) => return Err(self.fail(now, error)),
            }
        }
        Ok(())
    }

    fn answered(
        &mut self,
        now: Instant,
        arrived: &crate::link::Arrived,
        (proposal, rounds, by): (Box<InitialData>, u32, Instant),
    ) -> Result<State, MessageError> {
        match arrived.header.segment_type {
            SegmentType::INITIAL_DATA => {
                let Body::InitialData(answer) = wire::decode(arrived)? else {
                    return Err(unexpected(SegmentType::INITIAL_DATA, "of an unknown form"));
                };
                let adopted = adopt(&proposal, &answer, &self.terms)?;
                let refused = arrived.header.control_flags_1.contains(ControlFlags1::ERROR);
                if !refused && consents(&answer) {
                    let terms = agreed(&adopted, Partner::of(&answer, arrived.header.order));
                    self.wire.agree(terms.segment_bytes_max);
                    if self.terms.secures {
                        let turn = Some(SecurityTurn::Begin(terms.partner.qmgr_name));
                        return Ok(State::Securing { terms: Box::new(terms), turn, by });
                    }
                    return Ok(State::Agreed(Box::new(terms)));
                }
                if rounds == ROUNDS_MAX {
                    let (ours, theirs) = (i64::from(rounds), i64::from(answer.err_flags_1.bits()));
                    return Err(MessageError::Negotiation { what: "the initial data", ours, theirs });
                }
                self.wire.initial_data(now, FLAGS, adopted.clone());
                Ok(State::Proposed { proposal: Box::new(adopted), rounds: rounds + 1, by })
            }
            SegmentType::STATUS => match wire::status(arrived)? {
                Said::Error { code, value } => Err(MessageError::Refused { code, value }),
                Said::Fine if !self.sends => Ok(State::CallsBack),
                Said::Fine => Err(MessageError::Closed("before the channel was open")),
            },
            other => Err(unexpected(other, "before the channel was open")),
        }
    }

    /// Returns the input for the security exit, if it must be invoked. Respond with [`Self::security_reply`]
    /// or [`Self::refuse`].
    pub fn poll_security(&mut self) -> Option<SecurityTurn> {
        let State::Securing { turn, .. } = &mut self.state else { return None };
        turn.take()
    }

    /// Sends the security exit's output, which may be empty.
    pub fn security_reply(&mut self, now: Instant, data: &[u8]) {
        self.wire.security(now, FLAGS, data);
    }

    /// Aborts the handshake, and sends `code` to the peer.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.state = State::Failed;
        self.wire.refuse(now, code, None);
    }

    /// Handles the peer closing its half of the socket. For a requester, this can mean that the peer will
    /// call back.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        match self.state {
            State::Proposed { .. } if !self.sends && !self.wire.is_partial() => {
                self.state = State::CallsBack;
                Ok(())
            }
            State::CallsBack | State::Agreed(_) => Ok(()),
            _ => Err(MessageError::Closed("before the channel was open")),
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Proposed { by, .. } | State::Securing { by, .. } => Some(by),
            _ => None,
        }
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_some_and(|by| by <= now) {
            return Err(self.fail(now, MessageError::Silent("before the channel was open")));
        }
        Ok(())
    }

    /// Returns the next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    /// Returns the outcome of the handshake so far. Send all pending output first.
    pub fn outcome(self) -> Call {
        match self.state {
            State::Agreed(terms) => {
                Call::Opened(Opened { wire: self.wire, terms: *terms, sends: self.sends })
            }
            State::CallsBack => Call::CallsBack,
            state => Call::Goes(Self { state, ..self }),
        }
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Failed;
        self.wire.fail(now, error)
    }
}

fn securing(
    arrived: &crate::link::Arrived,
    terms: Box<AgreedTerms>,
    by: Instant,
) -> Result<State, MessageError> {
    match arrived.header.segment_type {
        SegmentType::SECURITY => {
            let turn = Some(SecurityTurn::Message(crate::security::decode(arrived)?));
            Ok(State::Securing { terms, turn, by })
        }
        SegmentType::STATUS => match wire::status(arrived)? {
            Said::Error { code, value } => Err(MessageError::Refused { code, value }),
            Said::Fine if wire::closes(arrived) => Err(MessageError::Closed("in the security exchange")),
            Said::Fine => Ok(State::Agreed(terms)),
        },
        other => Err(unexpected(other, "in the security exchange")),
    }
}
