//! A partner calls: whether it is let in, and what for.

use std::sync::Arc;

use mq_wire::{ChannelName, QMgrName, Reason, StatusCode, UserId};
use mqsc::{Attribute, Attributes, Name, ObjectKind, Space, Value};
use store::Batch;

use super::record::Rest;
use super::{AutoDefinition, ChannelEnding, ChannelRequest, ChannelRun, Run, StartedBy, sends};
use crate::TlsSession;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// What SEQWRAP may be.
const SEQWRAP: std::ops::RangeInclusive<i32> = 100..=999_999_999;

/// A partner calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartnerCall {
    /// The channel that it names.
    pub channel: ChannelName,
    /// Its queue manager.
    pub partner: QMgrName,
    /// Its address.
    pub connection: String,
    /// Whether other machines can reach the listener.
    pub exposed: bool,
    /// It is a requester: this end is to send, or to call back.
    pub requests: bool,
    /// Its SEQWRAP, for a receiver that is defined for it.
    pub wrap: u32,
    /// As whom the security exit wants it to act.
    pub exit_user: Option<UserId>,
}

/// The channel that a partner asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CalledChannel {
    /// It is of this type, and has these attributes.
    Defined(ObjectKind, Attributes),
    /// It may define itself.
    Automatic(AutoDefinition),
}

/// What becomes of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    /// The two ends may agree.
    Accepted {
        /// The channel at work.
        run: ChannelRun,
        /// Its type here.
        kind: ObjectKind,
        /// Its attributes.
        attributes: Box<Attributes>,
    },
    /// The sender of this end calls back itself.
    CallsBack,
    /// It is refused.
    Refused(CallRefusal),
}

/// Why a call is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallRefusal {
    /// There is no such channel.
    #[error(
        "AMQ9519: the channel is not defined here: define a receiver of this name, or ALTER QMGR CHAD(ENABLED)"
    )]
    Unknown,
    /// What the partner calls itself is no name.
    #[error("AMQ9503: the partner sent an invalid queue manager name")]
    Nameless,
    /// A record refuses the partner.
    #[error("AMQ9777: the channel is blocked: the previous log line names the rule")]
    Blocked,
    /// The two types do not go together.
    #[error("AMQ9547: the channel is a {0} here, which is not compatible with the type at the other end")]
    Type(ObjectKind),
    /// It is stopped.
    #[error("AMQ9534: the channel is stopped here: START CHANNEL enables it")]
    Stopped,
    /// It is at work.
    #[error("AMQ9514: the channel is in use by another connection")]
    InUse,
    /// The transmission queue cannot be had.
    #[error("AMQ9509: the transmission queue cannot be opened: reason {0}")]
    Queue(Reason),
    /// There are as many connections as there may be.
    #[error("AMQ9513: the maximum number of connections is reached")]
    Full,
}

impl CallRefusal {
    /// What the partner is told.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Unknown => StatusCode::NO_CHANNEL,
            Self::Type(_) => StatusCode::CHANNEL_WRONG_TYPE,
            _ => StatusCode::CHANNEL_UNAVAILABLE,
        }
    }
}

impl QueueManager {
    /// The channel that a partner asks for, unless a record refuses the partner. Nothing changes: who has not passed the security
    /// exit yet must not take the place of a channel that runs.
    pub fn called_channel(
        &mut self,
        now: Now,
        call: &PartnerCall,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<CalledChannel, CallRefusal> {
        self.called_channel_over(now, call, None, batch, out)
    }

    /// Like [`Self::called_channel`], for a connection that may use TLS.
    pub fn called_channel_over(
        &mut self,
        now: Now,
        call: &PartnerCall,
        tls: Option<&TlsSession>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<CalledChannel, CallRefusal> {
        // It becomes part of a key, of the log and of commands that the log proposes; a blank one stands for "no partner yet".
        if call.partner.is_blank() || QMgrName::new(&call.partner.to_string()).ok() != Some(call.partner) {
            return Err(CallRefusal::Nameless);
        }
        let model = (ObjectKind::Receiver, "SYSTEM.AUTO.RECEIVER");
        let automatic =
            self.auto_definition(call.channel, model, &call.partner.to_string(), &call.connection);
        let wrap = i32::try_from(call.wrap).ok().filter(|wrap| SEQWRAP.contains(wrap));
        let found = if let (Some(mut definition), Some(wrap), false) = (automatic, wrap, call.requests) {
            definition.attributes.set(Attribute::SEQWRAP, Value::Int(wrap));
            CalledChannel::Automatic(definition)
        } else {
            let (kind, attributes) = self.defined_for(call)?;
            CalledChannel::Defined(kind, attributes)
        };
        let admitted = self.preview_partner(call, tls, self.agent_of(call.channel));
        self.finish(now, batch, out);
        admitted.map(|()| found)
    }

    /// A partner has passed the security exit. What it is told is for the owner to send.
    pub fn channel_called(
        &mut self,
        now: Now,
        call: &PartnerCall,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> CallOutcome {
        self.channel_called_over(now, call, None, batch, out)
    }

    /// Like [`Self::channel_called`], for a connection that may use TLS.
    pub fn channel_called_over(
        &mut self,
        now: Now,
        call: &PartnerCall,
        tls: Option<Arc<TlsSession>>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> CallOutcome {
        match self.accept_call(now, call, tls, batch, out) {
            Ok(outcome) => outcome,
            Err(refusal) => {
                // Why is told now.
                self.finish(now, batch, out);
                CallOutcome::Refused(refusal)
            }
        }
    }

    /// MCAUSER of a channel.
    fn agent_of(&self, channel: ChannelName) -> UserId {
        let found = self.others.get(&(Space::Channel, Name::from(channel)));
        UserId::cut(found.and_then(|found| found.attributes.text(Attribute::MCAUSER)).unwrap_or_default())
    }

    /// The definition, if its type goes with the partner's.
    fn defined_for(&self, call: &PartnerCall) -> Result<(ObjectKind, Attributes), CallRefusal> {
        let found =
            self.others.get(&(Space::Channel, Name::from(call.channel))).ok_or(CallRefusal::Unknown)?;
        match (found.kind, call.requests) {
            (ObjectKind::Receiver | ObjectKind::Requester, false)
            | (ObjectKind::Server | ObjectKind::Sender, true) => Ok((found.kind, found.attributes.clone())),
            (kind, _) => Err(CallRefusal::Type(kind)),
        }
    }

    /// Whether a call takes the place of a channel at work.
    fn gives_way(&self, work: &Run, call: &PartnerCall) -> bool {
        if work.calls && work.bound.is_none() {
            // Both ends call at once. If each gave way, neither call would be left: that of the sending end counts.
            return !work.sends;
        }
        self.settings.adopts_channels && work.partner == call.partner
    }

    fn accept_call(
        &mut self,
        now: Now,
        call: &PartnerCall,
        tls: Option<Arc<TlsSession>>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<CallOutcome, CallRefusal> {
        let name = Name::from(call.channel);
        let agent = self.admit_partner(call, tls.as_deref(), self.agent_of(call.channel))?;
        let (kind, attributes) = self.defined_for(call)?;
        let mut attributes = Box::new(attributes);
        if !agent.is_blank() {
            attributes.set(Attribute::MCAUSER, Value::Text(agent.to_string()));
        }
        if self.is_channel_stopped(&call.channel)
            || self.channels.runs_of(name).any(|(_, run)| run.stop == Some(true))
        {
            return Err(CallRefusal::Stopped);
        }
        if kind == ObjectKind::Sender {
            let started = self.start_channel(now, name, StartedBy::Partner, batch, out);
            return started.map(|()| CallOutcome::CallsBack).map_err(|_| CallRefusal::Stopped);
        }
        // Of a receiver each partner has one; all others have one at all.
        let same = |run: &Run| kind != ObjectKind::Receiver || run.partner == call.partner;
        let olds: Vec<ChannelRun> =
            self.channels.runs_of(name).filter(|(_, run)| same(run)).map(|(id, _)| id).collect();
        let mut tries = None;
        for old in olds {
            let work = self
                .channels
                .runs
                .get(&old)
                .filter(|work| self.gives_way(work, call))
                .ok_or(CallRefusal::InUse)?;
            tries = (work.sends && work.calls && work.stop.is_none()).then_some(work.tries);
            // Its batch is decided when the two ends look at it; the old connection is gone, or will be.
            self.channel_ended(now, old, ChannelEnding::Failed { in_doubt: true }, batch, out);
            out.push(Effect::Channel(Box::new(ChannelRequest::Stop { run: old, at_once: true })));
        }
        if matches!(self.channels.rests.get(&name), Some(Rest::Requesting { .. } | Rest::Retrying { .. })) {
            self.channels.rests.remove(&name);
            self.forget_rest(name, batch);
        }
        let sends = sends(kind);
        let connection = call.connection.clone();
        let run = self.new_run(name, (kind, attributes.clone()), (sends, false), connection, now);
        if let Some(run) = self.channels.runs.get_mut(&run) {
            (run.partner, run.tls) = (call.partner, tls);
            // A server that was started here goes on trying: this call may be one that its requester has given up for ours.
            if let Some(tries) = tries {
                (run.calls, run.tries) = (true, tries);
            }
        }
        if let Err(reason) = self.open_channel(now, run, batch) {
            self.channel_ended(now, run, ChannelEnding::InOrder, batch, out);
            return Err(match reason {
                Reason::MAX_CONNS_LIMIT_REACHED => CallRefusal::Full,
                reason => CallRefusal::Queue(reason),
            });
        }
        Ok(CallOutcome::Accepted { run, kind, attributes })
    }
}
