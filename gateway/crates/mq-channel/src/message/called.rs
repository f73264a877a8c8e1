//! The end that is called.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    Body, CapFlags1, ChannelName, ControlFlags1, InitialData, Luwid, QMgrName, SegmentType, StatusCode,
};

use super::error::{MessageError, unexpected};
use super::terms::{Partner, agreed, answer, consents};
use super::wire::{self, Said, Wire};
use super::{AgreedTerms, MessageTerms, Opened};
use crate::error::PeerError;

/// A call of a partner until both ends agree.
///
/// ```text
///         INITIAL_DATA             accept              INITIAL_DATA
///   new ───────────────> Deciding ────────> Agreeing ───────────────> Agreed
///                           │      └─ nothing had to be changed ─────────^
///                           └ refuse, call_back ──> Closed
/// ```
///
/// With a caller that has a security exit, `Securing` comes before `Agreed`, until the owner says [`Called::secured`].
#[derive(Debug)]
pub struct Called {
    wire: Wire,
    by: Instant,
    state: State,
}

#[derive(Debug)]
enum State {
    Waiting,
    Deciding { proposal: Box<InitialData>, partner: Partner },
    Agreeing { terms: Box<MessageTerms>, first: Box<InitialData> },
    Securing { terms: Box<AgreedTerms>, sends: bool, heard: Option<Bytes> },
    Agreed { terms: Box<AgreedTerms>, sends: bool },
    Closed,
}

/// Who calls, on which channel, and what for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelCall {
    /// The channel.
    pub channel: ChannelName,
    /// Who calls.
    pub partner: Partner,
    /// The partner is a requester: this end is to send, or to call back.
    pub requests: bool,
    /// Its SEQWRAP, for a definition that is made for it.
    pub wrap: u32,
    /// It has a security exit, which speaks once the terms are agreed.
    pub secures: bool,
}

impl Called {
    /// A connection that was just accepted; both ends have so long to agree.
    pub fn new(now: Instant, patience: Duration) -> Self {
        Self { wire: Wire::new(now), by: now + patience, state: State::Waiting }
    }

    /// Takes what was read from the socket.
    pub fn handle_bytes(&mut self, now: Instant, bytes: &[u8]) -> Result<(), MessageError> {
        self.wire.push(now, bytes);
        while self.waits_for_partner() {
            let arrived = match self.wire.next(now) {
                Ok(Some(arrived)) => arrived,
                Ok(None) => break,
                Err(error) => return Err(self.fail(now, error.into())),
            };
            let state = std::mem::replace(&mut self.state, State::Closed);
            match self.arrived(now, state, &arrived) {
                Ok(state) => self.state = state,
                Err(error) => return Err(self.fail(now, error)),
            }
        }
        Ok(())
    }

    fn arrived(
        &mut self,
        now: Instant,
        state: State,
        arrived: &crate::link::Arrived,
    ) -> Result<State, MessageError> {
        let segment = arrived.header.segment_type;
        if segment == SegmentType::STATUS
            && let Said::Error { code, value } = wire::status(arrived)?
        {
            return Err(MessageError::Refused { code, value });
        }
        if segment == SegmentType::SECURITY
            && let State::Securing { terms, sends, heard: None } = state
        {
            return Ok(State::Securing { terms, sends, heard: Some(crate::security::decode(arrived)?) });
        }
        let Body::InitialData(proposal) = wire::decode(arrived)? else {
            return Err(unexpected(segment, "before the channel was open"));
        };
        let partner = Partner::of(&proposal, arrived.header.order);
        match state {
            State::Waiting => Ok(State::Deciding { proposal, partner }),
            State::Agreeing { first, .. } if first.channel_name != proposal.channel_name => {
                Err(PeerError::OtherChannel.into())
            }
            // The owner has decided by the first one: the caller may change neither its name nor its part.
            State::Agreeing { first, .. } if who(&first) != who(&proposal) => {
                Err(unexpected(segment, "from a different caller than before"))
            }
            State::Agreeing { terms, .. } => self.answer(now, &proposal, partner, *terms),
            State::Deciding { .. } | State::Securing { .. } | State::Agreed { .. } | State::Closed => {
                Err(unexpected(segment, "after negotiation"))
            }
        }
    }

    /// Who calls, while that is to be decided about.
    pub fn call(&self) -> Option<ChannelCall> {
        let State::Deciding { proposal, partner } = &self.state else { return None };
        Some(ChannelCall {
            channel: proposal.channel_name,
            partner: partner.clone(),
            requests: proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION),
            wrap: proposal.seq_wrap_value,
            secures: proposal.cap_flags_1.contains(CapFlags1::REQUEST_SECURITY),
        })
    }

    /// The channel is there, and its definition says this.
    pub fn accept(&mut self, now: Instant, terms: MessageTerms) -> Result<(), MessageError> {
        let State::Deciding { proposal, partner } = std::mem::replace(&mut self.state, State::Closed) else {
            return Ok(());
        };
        match self.answer(now, &proposal, partner, terms) {
            Ok(state) => {
                self.state = state;
                // The proposal may have come again already.
                self.handle_bytes(now, &[])
            }
            Err(error) => Err(self.fail(now, error)),
        }
    }

    /// What the partner's security exit has said: answer with [`Self::security_reply`], [`Self::secured`] or [`Self::refuse`].
    pub fn poll_security(&mut self) -> Option<Bytes> {
        let State::Securing { heard, .. } = &mut self.state else { return None };
        heard.take()
    }

    /// A message for the partner's security exit.
    pub fn security_reply(&mut self, now: Instant, data: &[u8]) {
        self.wire.security(now, ControlFlags1::empty(), data);
    }

    /// The security exchange is over, and the partner may come in.
    pub fn secured(&mut self, now: Instant) {
        if let State::Securing { terms, sends, .. } = std::mem::replace(&mut self.state, State::Closed) {
            self.wire.consent(now, ControlFlags1::empty(), Luwid::NONE);
            self.state = State::Agreed { terms, sends };
        }
    }

    /// The channel cannot be had: the partner is told why.
    pub fn refuse(&mut self, now: Instant, code: StatusCode) {
        self.state = State::Closed;
        self.wire.refuse(now, code, None);
    }

    /// The partner asks a sender to send, which calls back itself.
    pub fn call_back(&mut self, now: Instant) {
        self.state = State::Closed;
        self.wire.consent(now, ControlFlags1::CLOSE_CHANNEL, Luwid::NONE);
    }

    fn answer(
        &mut self,
        now: Instant,
        proposal: &InitialData,
        partner: Partner,
        terms: MessageTerms,
    ) -> Result<State, MessageError> {
        let answer = answer(proposal, &terms)?;
        let sends = proposal.cap_flags_1.contains(CapFlags1::REQUEST_INITIATION);
        let consents = consents(&answer);
        let flags = if consents { ControlFlags1::empty() } else { ControlFlags1::ERROR };
        self.wire.initial_data(now, flags, answer.clone());
        if !consents {
            return Ok(State::Agreeing { terms: Box::new(terms), first: Box::new(proposal.clone()) });
        }
        let terms = agreed(&answer, partner);
        self.wire.agree(terms.segment_bytes_max);
        if proposal.cap_flags_1.contains(CapFlags1::REQUEST_SECURITY) {
            return Ok(State::Securing { terms: Box::new(terms), sends, heard: None });
        }
        Ok(State::Agreed { terms: Box::new(terms), sends })
    }

    /// The partner has closed its half of the socket.
    pub fn handle_end_of_stream(&mut self) -> Result<(), MessageError> {
        match self.state {
            State::Closed | State::Agreed { .. } => Ok(()),
            _ => Err(MessageError::Closed("before the channel was open")),
        }
    }

    /// When [`Self::handle_timeout`] wants to be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.waits_for_partner().then_some(self.by)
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

    /// Whether both ends agree.
    pub fn is_agreed(&self) -> bool {
        matches!(self.state, State::Agreed { .. })
    }

    /// Whether it was refused.
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// The channel, once both ends agree. All output is to be sent first.
    pub fn opened(self) -> Option<Opened> {
        let State::Agreed { terms, sends } = self.state else { return None };
        Some(Opened { wire: self.wire, terms: *terms, sends })
    }

    fn waits_for_partner(&self) -> bool {
        matches!(self.state, State::Waiting | State::Agreeing { .. } | State::Securing { .. })
    }

    fn fail(&mut self, now: Instant, error: MessageError) -> MessageError {
        self.state = State::Closed;
        self.wire.fail(now, error)
    }
}

fn who(proposal: &InitialData) -> (QMgrName, CapFlags1) {
    (
        proposal.q_mgr_name,
        proposal.cap_flags_1 & (CapFlags1::REQUEST_INITIATION | CapFlags1::REQUEST_SECURITY),
    )
}
