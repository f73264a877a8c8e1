//! RESET, RESOLVE and PING CHANNEL, and the details that an operator needs to resolve a batch in doubt.

use mq_wire::{LastBatch, QMgrName};
use mqsc::{Amq, Attribute, Attributes, Name, Namespace, ObjectKind, Refusal};
use store::{Batch, Commit};

use super::{ChannelEnd, is_sending_kind};
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// Describes a batch in doubt for the operator who has to resolve it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InDoubtReport {
    /// The partner that may have committed the batch.
    pub partner: QMgrName,
    /// The batch's LUWID and last sequence number.
    pub batch: LastBatch,
    /// The number of messages in the batch.
    pub messages: usize,
}

/// The channel definition that PING CHANNEL connects with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PingTarget {
    /// The channel type.
    pub kind: ObjectKind,
    /// The channel's attributes.
    pub attributes: Box<Attributes>,
}

impl QueueManager {
    pub(crate) fn channel_kind(&self, name: Name) -> Result<ObjectKind, Refusal> {
        let found = self.other_definitions.get(&(Namespace::Channel, name)).map(|definition| definition.kind);
        found.ok_or(Refusal::NotFound { kind: ObjectKind::Sender, name })
    }

    /// Returns the channel's type, or an error unless it is a sender or a server.
    fn sending_channel_kind(&self, name: Name) -> Result<ObjectKind, Refusal> {
        let kind = self.channel_kind(name)?;
        if is_sending_kind(kind) {
            return Ok(kind);
        }
        let why = format!("a {kind} has no batches of its own: only senders and servers do");
        Err(Refusal::Attribute { name, attribute: Attribute::CHLTYPE, why })
    }

    fn check_not_running(&self, name: Name) -> Result<(), Refusal> {
        if self.channels.channel_instances(name).next().is_none() {
            return Ok(());
        }
        let why = "the channel is running; STOP it first".to_owned();
        Err(Refusal::State { name, message: Amq::CHANNEL_IN_USE, why })
    }

    /// Returns whether the channel is running or has a batch in doubt, either of which prevents DELETE.
    pub(crate) fn is_channel_in_use(&self, name: Name) -> bool {
        self.channels.channel_instances(name).next().is_some() || !self.in_doubt_batches(name).is_empty()
    }

    /// Removes the durable state of a channel that is being deleted.
    pub(crate) fn remove_channel_state(&mut self, name: Name, commit: &mut Commit) {
        for sends in [true, false] {
            let ends: Vec<ChannelEnd> = self.channels.sync_states(name, sends).map(|(end, _)| *end).collect();
            for end in ends {
                self.channels.sync_by_end.remove(&end);
                commit.remove(end.key());
            }
        }
        if self.channels.idle.remove(&name).is_some() {
            commit.remove(super::record::state_key(name));
        }
    }

    /// Returns the channel's batches in doubt, at most one for each partner.
    pub fn in_doubt_batches(&self, name: Name) -> Vec<InDoubtReport> {
        let reports = self.channels.sync_states(name, true).filter_map(|(end, sync)| {
            let in_doubt = sync.in_doubt.as_ref()?;
            Some(InDoubtReport { partner: end.partner, batch: in_doubt.batch, messages: in_doubt.ids.len() })
        });
        reports.collect()
    }

    /// Runs RESET CHANNEL, which sets the next sequence number. A sending end passes it to its partner at the
    /// next start. A receiving end only changes the number that it expects, regardless of the partner's.
    pub(crate) fn reset_channel(
        &mut self,
        name: Name,
        sequence: i32,
        batch: &mut Batch,
    ) -> Result<(), Refusal> {
        let is_sender = is_sending_kind(self.channel_kind(name)?);
        self.check_not_running(name)?;
        if let Some(in_doubt) = self.in_doubt_batches(name).first() {
            let why = format!(
                "a batch is in doubt with {}; START CHANNEL resolves it, or use RESOLVE CHANNEL to resolve it manually",
                in_doubt.partner
            );
            return Err(Refusal::State { name, message: Amq::CHANNEL_DOUBT, why });
        }
        let mut ends: Vec<ChannelEnd> =
            self.channels.sync_states(name, is_sender).map(|(end, _)| *end).collect();
        if ends.is_empty() {
            ends.push(ChannelEnd { channel: name, is_sender, partner: QMgrName::BLANK });
        }
        let mut commit = Commit::default();
        for end in ends {
            let sync = self.channels.sync_state(end);
            sync.next_sequence = u32::try_from(sequence).ok();
            commit.set(end.key(), sync.encode());
        }
        batch.commit(commit);
        Ok(())
    }

    /// Runs RESOLVE CHANNEL, which commits or backs out the batch in doubt after the operator has compared
    /// LUWIDs.
    pub(crate) fn resolve_channel(
        &mut self,
        now: Now,
        name: Name,
        commit: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.sending_channel_kind(name)?;
        self.check_not_running(name)?;
        let ends: Vec<ChannelEnd> = self
            .channels
            .sync_states(name, true)
            .filter(|(_, sync)| sync.in_doubt.is_some())
            .map(|(end, _)| *end)
            .collect();
        if ends.is_empty() {
            let why = "no batch of the channel is in doubt".to_owned();
            return Err(Refusal::State { name, message: Amq::CHANNEL_DOUBT, why });
        }
        for end in ends {
            self.resolve_in_doubt(now, end, commit, batch, out);
        }
        Ok(())
    }

    /// Returns the definition for contacting the partner, and the batch in doubt, if any. Fails if the
    /// channel is running, because the new connection would replace the running instance at the partner.
    pub fn channel_in_doubt(&self, name: Name) -> Result<(PingTarget, Option<InDoubtReport>), Refusal> {
        let plan = self.ping_plan(name).ok_or(Refusal::NotFound { kind: ObjectKind::Sender, name })?;
        self.check_not_running(name)?;
        Ok((plan, self.in_doubt_batches(name).pop()))
    }

    /// Resolves the specific batch that the partner was asked about. Fails if it is not in doubt any more,
    /// because a retrying channel may have a different batch in doubt by now.
    pub fn resolve_batch(
        &mut self,
        now: Now,
        (name, in_doubt): (Name, &InDoubtReport),
        commit: bool,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        self.check_not_running(name)?;
        if !self.in_doubt_batches(name).contains(in_doubt) {
            let why = "that batch has already been resolved; nothing was changed".to_owned();
            return Err(Refusal::State { name, message: Amq::CHANNEL_DOUBT, why });
        }
        self.resolve_in_doubt(
            now,
            ChannelEnd { channel: name, is_sender: true, partner: in_doubt.partner },
            commit,
            batch,
            out,
        );
        Ok(())
    }

    /// Checks whether PING CHANNEL is possible. The caller performs the ping with [`Self::ping_plan`].
    pub(crate) fn check_ping(&self, name: Name) -> Result<(), Refusal> {
        let kind = self.sending_channel_kind(name)?;
        self.check_not_running(name)?;
        if !self.channels.can_start {
            let why = "the queue manager is not running, so it cannot contact the partner".to_owned();
            return Err(Refusal::State { name, message: Amq::NO_ANSWER, why });
        }
        let attributes =
            self.other_definitions.get(&(Namespace::Channel, name)).map(|definition| &definition.attributes);
        match attributes.is_some_and(|attributes| super::can_connect(kind, attributes)) {
            true => Ok(()),
            false => Err(Refusal::Missing { kind, name, attribute: Attribute::CONNAME }),
        }
    }

    /// Returns the definition with which to contact a channel's partner for a check.
    pub fn ping_plan(&self, name: Name) -> Option<PingTarget> {
        let definition = self.other_definitions.get(&(Namespace::Channel, name))?;
        Some(PingTarget { kind: definition.kind, attributes: Box::new(definition.attributes.clone()) })
    }
}
