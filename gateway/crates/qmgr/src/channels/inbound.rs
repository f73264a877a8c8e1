//! Handles inbound connections from channel partners: whether they are accepted, and for which channel.

use std::sync::Arc;

use mq_wire::{ChannelName, QMgrName, Reason, StatusCode, UserId};
use mqsc::{Attribute, Attributes, Name, Namespace, ObjectKind, Value};
use store::Batch;

use super::record::IdleState;
use super::{
    AutoDefinition, ChannelEndReason, ChannelInstance, ChannelInstanceId, ChannelRequest, ChannelStartSource,
};
use crate::TlsSession;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// The valid range of SEQWRAP.
const SEQWRAP: std::ops::RangeInclusive<i32> = 100..=999_999_999;

/// An inbound connection from a channel partner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartnerConnectRequest {
    /// The channel that the partner requests.
    pub channel: ChannelName,
    /// The partner's queue manager.
    pub partner: QMgrName,
    /// The partner's address.
    pub connection: String,
    /// Whether other hosts can reach the listener.
    pub exposed: bool,
    /// Whether the partner is a requester, in which case this end must send or call back.
    pub requests: bool,
    /// The partner's SEQWRAP, which an automatically defined receiver adopts.
    pub wrap: u32,
    /// The user that the security exit assigned, if any.
    pub exit_user: Option<UserId>,
}

/// The channel that a partner requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedChannel {
    /// The channel exists, with this type and these attributes.
    Defined(ObjectKind, Attributes),
    /// The channel does not exist, but may be defined automatically.
    Automatic(AutoDefinition),
}

/// The result of an inbound connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartnerConnectOutcome {
    /// The connection is accepted, and the two ends may negotiate.
    Accepted {
        /// The new channel instance.
        run: ChannelInstanceId,
        /// The channel's type at this end.
        kind: ObjectKind,
        /// The channel's attributes.
        attributes: Box<Attributes>,
    },
    /// The sender at this end will call back on a new connection.
    CallsBack,
    /// The connection is refused.
    Refused(PartnerConnectError),
}

/// Why an inbound connection is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PartnerConnectError {
    /// There is no such channel.
    #[error(
        "AMQ9519: the channel is not defined here: define a receiver of this name, or ALTER QMGR CHAD(ENABLED)"
    )]
    Unknown,
    /// The partner's queue manager name is invalid.
    #[error("AMQ9503: the partner sent an invalid queue manager name")]
    Nameless,
    /// An authorization check refuses the partner.
    #[error("AMQ9777: the channel is blocked: the previous log line names the rule")]
    Blocked,
    /// The channel types at the two ends are incompatible.
    #[error("AMQ9547: the channel is a {0} here, which is not compatible with the type at the other end")]
    Type(ObjectKind),
    /// The channel is stopped.
    #[error("AMQ9534: the channel is stopped here: START CHANNEL enables it")]
    Stopped,
    /// The channel is already running.
    #[error("AMQ9514: the channel is in use by another connection")]
    InUse,
    /// The transmission queue cannot be opened.
    #[error("AMQ9509: the transmission queue cannot be opened: reason {0}")]
    Queue(Reason),
    /// The connection limit has been reached.
    #[error("AMQ9513: the maximum number of connections is reached")]
    Full,
}

impl PartnerConnectError {
    /// Returns the status to send to the partner.
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Unknown => StatusCode::NO_CHANNEL,
            Self::Type(_) => StatusCode::CHANNEL_WRONG_TYPE,
            _ => StatusCode::CHANNEL_UNAVAILABLE,
        }
    }
}

impl QueueManager {
    /// Returns the channel that a partner requests, unless a record refuses the partner. No channel state
    /// changes, because a partner that has not yet passed the security exit must not replace a running
    /// instance.
    pub fn called_channel(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<RequestedChannel, PartnerConnectError> {
        self.called_channel_with_tls(now, call, None, batch, out)
    }

    /// Like [`Self::called_channel`], for a connection that may use TLS.
    pub fn called_channel_with_tls(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        tls: Option<&TlsSession>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<RequestedChannel, PartnerConnectError> {
        // The partner's name becomes part of a store key, of log lines and of suggested commands. A blank
        // name is reserved for "no partner yet".
        if call.partner.is_blank() || QMgrName::new(&call.partner.to_string()).ok() != Some(call.partner) {
            return Err(PartnerConnectError::Nameless);
        }
        let model = "SYSTEM.AUTO.RECEIVER";
        let automatic = self.auto_definition(
            call.channel,
            ObjectKind::Receiver,
            model,
            &call.partner.to_string(),
            &call.connection,
        );
        let wrap = i32::try_from(call.wrap).ok().filter(|wrap| SEQWRAP.contains(wrap));
        let found = if let (Some(mut definition), Some(wrap), false) = (automatic, wrap, call.requests) {
            definition.attributes.set(Attribute::SEQWRAP, Value::Int(wrap));
            RequestedChannel::Automatic(definition)
        } else {
            let (kind, attributes) = self.compatible_definition(call)?;
            RequestedChannel::Defined(kind, attributes)
        };
        let admitted = self.precheck_partner(call, tls, self.mca_user(call.channel));
        self.finish_step(now, batch, out);
        admitted.map(|()| found)
    }

    /// Accepts or refuses a partner that has passed the security exit. The caller sends the outcome to the
    /// partner.
    pub fn channel_called(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> PartnerConnectOutcome {
        self.channel_called_with_tls(now, call, None, batch, out)
    }

    /// Like [`Self::channel_called`], for a connection that may use TLS.
    pub fn channel_called_with_tls(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        tls: Option<Arc<TlsSession>>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> PartnerConnectOutcome {
        match self.accept_partner_connection(now, call, tls, batch, out) {
            Ok(outcome) => outcome,
            Err(refusal) => {
                // Report the reason for the refusal in this step.
                self.finish_step(now, batch, out);
                PartnerConnectOutcome::Refused(refusal)
            }
        }
    }

    /// Returns the channel's MCAUSER.
    fn mca_user(&self, channel: ChannelName) -> UserId {
        let found = self.other_definitions.get(&(Namespace::Channel, Name::from(channel)));
        UserId::truncated(
            found.and_then(|found| found.attributes.text(Attribute::MCAUSER)).unwrap_or_default(),
        )
    }

    /// Returns the channel's type and attributes, if the type is compatible with the partner's.
    fn compatible_definition(
        &self,
        call: &PartnerConnectRequest,
    ) -> Result<(ObjectKind, Attributes), PartnerConnectError> {
        let found = self
            .other_definitions
            .get(&(Namespace::Channel, Name::from(call.channel)))
            .ok_or(PartnerConnectError::Unknown)?;
        match (found.kind, call.requests) {
            (ObjectKind::Receiver | ObjectKind::Requester, false)
            | (ObjectKind::Server | ObjectKind::Sender, true) => Ok((found.kind, found.attributes.clone())),
            (kind, _) => Err(PartnerConnectError::Type(kind)),
        }
    }

    /// Returns whether the inbound connection replaces this running instance.
    fn is_replaced_by(&self, instance: &ChannelInstance, call: &PartnerConnectRequest) -> bool {
        if instance.is_outbound && instance.negotiated.is_none() {
            // Both ends are connecting at the same time. If each yielded, no connection would remain, so the
            // sending end's connection wins.
            return !instance.is_sender;
        }
        self.settings.adopts_channels && instance.partner == call.partner
    }

    fn accept_partner_connection(
        &mut self,
        now: Now,
        call: &PartnerConnectRequest,
        tls: Option<Arc<TlsSession>>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<PartnerConnectOutcome, PartnerConnectError> {
        let name = Name::from(call.channel);
        let mca_user = self.admit_partner(call, tls.as_deref(), self.mca_user(call.channel))?;
        let (kind, attributes) = self.compatible_definition(call)?;
        let mut attributes = Box::new(attributes);
        if !mca_user.is_blank() {
            attributes.set(Attribute::MCAUSER, Value::Text(mca_user.to_string()));
        }
        if self.is_channel_stopped(&call.channel)
            || self.channels.channel_instances(name).any(|(_, run)| run.stop_request == Some(true))
        {
            return Err(PartnerConnectError::Stopped);
        }
        if kind == ObjectKind::Sender {
            let started = self.start_channel(now, name, ChannelStartSource::Partner, batch, out);
            return started
                .map(|()| PartnerConnectOutcome::CallsBack)
                .map_err(|_| PartnerConnectError::Stopped);
        }
        // A receiver has one instance for each partner. Other types have only one instance.
        let conflicts = |run: &ChannelInstance| kind != ObjectKind::Receiver || run.partner == call.partner;
        let existing: Vec<ChannelInstanceId> = self
            .channels
            .channel_instances(name)
            .filter(|(_, run)| conflicts(run))
            .map(|(id, _)| id)
            .collect();
        let mut retries_left = None;
        for old in existing {
            let instance = self
                .channels
                .instances
                .get(&old)
                .filter(|instance| self.is_replaced_by(instance, call))
                .ok_or(PartnerConnectError::InUse)?;
            retries_left = (instance.is_sender && instance.is_outbound && instance.stop_request.is_none())
                .then_some(instance.retries_left);
            // The old connection is closed or about to be. Its batch is resolved when the two ends
            // resynchronize.
            self.channel_ended(now, old, ChannelEndReason::Failed { in_doubt: true }, batch, out);
            out.push(Effect::Channel(Box::new(ChannelRequest::Stop { run: old, at_once: true })));
        }
        if matches!(
            self.channels.idle.get(&name),
            Some(IdleState::Requesting { .. } | IdleState::Retrying { .. })
        ) {
            self.channels.idle.remove(&name);
            self.remove_saved_state(name, batch);
        }

        let connection = call.connection.clone();
        let run = self.add_instance(name, kind, attributes.clone(), false, connection, now);
        if let Some(run) = self.channels.instances.get_mut(&run) {
            (run.partner, run.tls) = (call.partner, tls);
            // A server channel that was started locally keeps retrying, because the requester may have
            // abandoned this inbound connection in favour of the outbound one.
            if let Some(retries_left) = retries_left {
                (run.is_outbound, run.retries_left) = (true, retries_left);
            }
        }
        if let Err(reason) = self.open_channel(now, run, batch) {
            self.channel_ended(now, run, ChannelEndReason::InOrder, batch, out);
            return Err(match reason {
                Reason::MAX_CONNS_LIMIT_REACHED => PartnerConnectError::Full,
                reason => PartnerConnectError::Queue(reason),
            });
        }
        Ok(PartnerConnectOutcome::Accepted { run, kind, attributes })
    }
}
