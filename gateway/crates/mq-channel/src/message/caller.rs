//! The end that calls: a sender or server that wants to send, or a requester that wants to be sent to.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, InitialData, QMgrName, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::terms::{Partner, adopt, agreed, consents, propose};
use super::wire::{self, Said, Wire};
use super::{AgreedTerms, MessageTerms, Opened};

/// Proposals after which the two ends will not agree any more.
const ROUNDS_MAX: u32 = 4;

const FLAGS: ControlFlags1 = ControlFlags1::CONFIRM_REQUEST;

/// A call from its first segment until both ends agree.
///
/// ```text
///             INITIAL_DATA with ERROR: again with the partner's values
///               ┌──────┐
///               v      │        INITIAL_DATA
///   new ───> Proposed ─┴──────────────────────> Agreed
///               │
///               └─ the partner closes, to a requester ──> CallsBack
/// ```
///
/// With a security exit, `Securing` comes before `Agreed`, until the partner ends the exchange with a STATUS.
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

/// Why the security exit of the end that calls is to speak.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecurityTurn {
    /// The terms are agreed with this partner.
    Begin(QMgrName),
    /// The partner's exit has said this.
    Message(Bytes),
}

/// What has become of a call.
#[derive(Debug)]
pub enum Call {
    /// The partner has not said enough.
    Goes(Caller),
    /// The channel is open.
    Opened(Opened),
    /// The partner of a requester will call back itself.
    CallsBack,
}

impl Caller {
    /// Calls with what the definition says; the partner has so long to agree.
    pub fn new(terms: MessageTerms, sends: bool, now: Instant, patience: Duration) -> Self {
        let mut wire = Wire::new(now);
        let proposal = propose(&terms, sends);
        wire.initial_data(now, FLAGS, proposal.clone());
        let state = State::Proposed { proposal: Box::new(proposal), rounds: 1, by: now + patience };
        Self { wire, terms, sends, state }
    }

    /// Takes what was read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        // What follows the agreement is for the end that is made of it.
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

    /// Whether the security exit is to speak: answer with [`Self::security_reply`] or [`Self::refuse`].
    pub fn poll_security(&mut self) -> Option<SecurityTurn> {
        let State::Securing { turn, .. } = &mut self.state else { return None };
        turn.take()
    }

    /// What the security exit says; it may be nothing.
    pub fn security_reply(&mut self, now: Instant, data: &[u8]) {
        self.wire.security(now, FLAGS, data);
    }

    /// Ends the call, and tells the partner why.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.state = State::Failed;
        self.wire.refuse(now, code, None);
    }

    /// The partner has closed its half of the socket. To a requester that may mean that it calls back.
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

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Proposed { by, .. } | State::Securing { by, .. } => Some(by),
            _ => None,
        }
    }

    /// The time of [`Self::poll_timeout`] has come.
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_some_and(|by| by <= now) {
            return Err(self.fail(now, MessageError::Silent("before the channel was open")));
        }
        Ok(())
    }

    /// The next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    /// What has become of it. All output is to be sent first.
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
