//! The handshake of a message channel on the calling end: a sender or server that will send messages, or a
//! requester that will receive them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Body, ControlFlags1, InitialData, QMgrName, SegmentType, StatusCode};

use super::error::{MessageError, unexpected};
use super::terms::{Partner, build_proposal, is_accepted, merge_response, negotiated_terms};
use super::wire::{self, FramedBuffers, PeerStatus};
use super::{MessageChannelConfig, NegotiatedChannelParams, OpenChannel};

/// The maximum number of proposals before negotiation fails.
const ROUNDS_MAX: u32 = 4;

const HANDSHAKE_FLAGS: ControlFlags1 = ControlFlags1::CONFIRM_REQUEST;

/// The calling end's state machine, from the first segment until negotiation completes.
///
/// ```text
///             INITIAL_DATA with ERROR: retry with the peer's values
///               ┌──────┐
///               v      │        INITIAL_DATA
///   new ───> Proposed ─┴──────────────────────> Negotiated
///               │
///               └─ the peer closes (requesters only) ──> AwaitingCallback
/// ```
///
/// With a security exit, the `SecurityExchange` state precedes `Negotiated` and lasts until the peer ends the exchange
/// with a STATUS.
#[derive(Debug)]
pub struct ChannelCaller {
    wire: FramedBuffers,
    terms: MessageChannelConfig,
    is_sender: bool,
    state: State,
}

#[derive(Debug)]
enum State {
    Proposed {
        proposal: Box<InitialData>,
        rounds: u32,
        deadline: Instant,
    },
    SecurityExchange {
        terms: Box<NegotiatedChannelParams>,
        input: Option<SecurityExitInput>,
        deadline: Instant,
    },
    Negotiated(Box<NegotiatedChannelParams>),
    AwaitingCallback,
    Failed,
}

/// The reason for invoking the calling end's security exit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecurityExitInput {
    /// Negotiation with this queue manager is complete, and the security exchange begins.
    Begin(QMgrName),
    /// The peer's security exit sent this data.
    Message(Bytes),
}

/// The outcome of the calling end's handshake so far.
#[derive(Debug)]
pub enum HandshakeOutcome {
    /// The handshake is still in progress.
    Goes(ChannelCaller),
    /// The channel is open.
    Opened(OpenChannel),
    /// The peer will call the requester back on a new connection.
    CallsBack,
}

impl ChannelCaller {
    /// Starts the handshake with `terms` from the channel's definition. Negotiation must complete within
    /// `timeout`.
    pub fn new(terms: MessageChannelConfig, is_sender: bool, now: Instant, timeout: Duration) -> Self {
        let mut wire = FramedBuffers::new(now);
        let proposal = build_proposal(&terms, is_sender);
        wire.queue_initial_data(now, HANDSHAKE_FLAGS, proposal.clone());
        let state = State::Proposed { proposal: Box::new(proposal), rounds: 1, deadline: now + timeout };
        Self { wire, terms, is_sender, state }
    }

    /// Processes bytes read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        // Bytes that follow the handshake stay buffered for the sending or receiving end.
        while let State::Proposed { .. } | State::SecurityExchange { .. } = self.state {
            let frame = match self.wire.next(now) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return Err(self.fail(now, error.into())),
            };
            let next = match std::mem::replace(&mut self.state, State::Failed) {
                State::Proposed { proposal, rounds, deadline } => {
                    self.handle_response(now, &frame, proposal, rounds, deadline)
                }
                State::SecurityExchange { terms, input: None, deadline } => {
                    handle_security_frame(&frame, terms, deadline)
                }
                _ => Err(unexpected(
                    frame.header.segment_type,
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

    fn handle_response(
        &mut self,
        now: Instant,
        frame: &crate::link::Frame,
        proposal: Box<InitialData>,
        rounds: u32,
        deadline: Instant,
    ) -> Result<State, MessageError> {
        match frame.header.segment_type {
            SegmentType::INITIAL_DATA => {
                let Body::InitialData(response) = wire::decode(frame)? else {
                    return Err(unexpected(SegmentType::INITIAL_DATA, "of an unknown form"));
                };
                let adopted = merge_response(&proposal, &response, &self.terms)?;
                let refused = frame.header.control_flags_1.contains(ControlFlags1::ERROR);
                if !refused && is_accepted(&response) {
                    let terms =
                        negotiated_terms(&adopted, Partner::from_initial_data(&response, frame.header.order));
                    self.wire.set_segment_limit(terms.segment_bytes_max);
                    if self.terms.secures {
                        let input = Some(SecurityExitInput::Begin(terms.partner.qmgr_name));
                        return Ok(State::SecurityExchange { terms: Box::new(terms), input, deadline });
                    }
                    return Ok(State::Negotiated(Box::new(terms)));
                }
                if rounds == ROUNDS_MAX {
                    let (local, remote) = (i64::from(rounds), i64::from(response.err_flags_1.bits()));
                    return Err(MessageError::Negotiation {
                        what: "the initial data",
                        ours: local,
                        theirs: remote,
                    });
                }
                self.wire.queue_initial_data(now, HANDSHAKE_FLAGS, adopted.clone());
                Ok(State::Proposed { proposal: Box::new(adopted), rounds: rounds + 1, deadline })
            }
            SegmentType::STATUS => match wire::decode_status(frame)? {
                PeerStatus::Error { code, value } => Err(MessageError::Refused { code, value }),
                PeerStatus::Ok if !self.is_sender => Ok(State::AwaitingCallback),
                PeerStatus::Ok => Err(MessageError::Closed("before the channel was open")),
            },
            other => Err(unexpected(other, "before the channel was open")),
        }
    }

    /// Returns the input for the security exit, if it must be invoked. Respond with [`Self::security_reply`]
    /// or [`Self::refuse`].
    pub fn poll_security(&mut self) -> Option<SecurityExitInput> {
        let State::SecurityExchange { input, .. } = &mut self.state else { return None };
        input.take()
    }

    /// Sends the security exit's output, which may be empty.
    pub fn security_reply(&mut self, now: Instant, data: &[u8]) {
        self.wire.queue_security(now, HANDSHAKE_FLAGS, data);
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
            State::Proposed { .. } if !self.is_sender && !self.wire.is_partial() => {
                self.state = State::AwaitingCallback;
                Ok(())
            }
            State::AwaitingCallback | State::Negotiated(_) => Ok(()),
            _ => Err(MessageError::Closed("before the channel was open")),
        }
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            State::Proposed { deadline, .. } | State::SecurityExchange { deadline, .. } => Some(deadline),
            _ => None,
        }
    }

    /// Handles the expiry of the deadline returned by [`Self::poll_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) -> Result<(), MessageError> {
        if self.poll_timeout().is_some_and(|deadline| deadline <= now) {
            return Err(self.fail(now, MessageError::Silent("before the channel was open")));
        }
        Ok(())
    }

    /// Returns the next bytes to send.
    pub fn poll_output(&mut self) -> Option<Bytes> {
        self.wire.poll_output()
    }

    /// Returns the outcome of the handshake so far. Send all pending output first.
    pub fn outcome(self) -> HandshakeOutcome {
        match self.state {
            State::Negotiated(terms) => HandshakeOutcome::Opened(OpenChannel {
                wire: self.wire,
                terms: *terms,
                sends: self.is_sender,
            }),
            State::AwaitingCallback => HandshakeOutcome::CallsBack,
            state => HandshakeOutcome::Goes(Self { state, ..self }),
        }
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Failed;
        self.wire.fail(now, error)
    }
}

fn handle_security_frame(
    frame: &crate::link::Frame,
    terms: Box<NegotiatedChannelParams>,
    deadline: Instant,
) -> Result<State, MessageError> {
    match frame.header.segment_type {
        SegmentType::SECURITY => {
            let input = Some(SecurityExitInput::Message(crate::security::decode(frame)?));
            Ok(State::SecurityExchange { terms, input, deadline })
        }
        SegmentType::STATUS => match wire::decode_status(frame)? {
            PeerStatus::Error { code, value } => Err(MessageError::Refused { code, value }),
            PeerStatus::Ok if wire::is_normal_close(frame) => {
                Err(MessageError::Closed("in the security exchange"))
            }
            PeerStatus::Ok => Ok(State::Negotiated(terms)),
        },
        other => Err(unexpected(other, "in the security exchange")),
    }
}
