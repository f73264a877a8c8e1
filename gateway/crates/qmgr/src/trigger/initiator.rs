//! Channel initiators: START CHINIT, STOP CHINIT, and finding the channel for a trigger message. The caller
//! reads the initiation queues.

use mq_wire::{ChannelName, Chars, Mqtm, QName};
use mqsc::{Amq, Attribute, Attributes, ComponentKind, Keyword, Name, Namespace, ObjectKind, Refusal, Start};
use store::Batch;

use crate::admin::running::RunRequest;
use crate::channels::ChannelStartSource;
use crate::manager::QueueManager;
use crate::mqi::verb::{Effect, Now};

/// The maximum number of channel initiators (MaxInitiators in IBM MQ).
const INITIATORS_MAX: usize = 3;
/// The queue of the channel initiator that SCHINIT controls.
const DEFAULT_QUEUE: &str = "SYSTEM.CHANNEL.INITQ";

/// The reason why a trigger message started no channel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TriggerStartError {
    /// The trigger message names no channel, and no channel uses the transmission queue.
    #[error(
        "no channel is named by TRIGDATA or by the USERDATA of a process, and no sender or server channel has XMITQ({queue})"
    )]
    NoChannel {
        /// The transmission queue.
        queue: QName,
    },
    /// The channel cannot be started. START CHANNEL would fail with the same error.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl QueueManager {
    /// Starts the channel for a trigger message. A channel that is running, retrying or stopped is left
    /// unchanged.
    pub fn start_triggered(
        &mut self,
        now: Now,
        message: &Mqtm,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Name, TriggerStartError> {
        let name = self.triggered_channel(message, out)?;
        self.start_channel(now, name, ChannelStartSource::Initiator, batch, out)?;
        Ok(name)
    }

    /// Returns the channel named in TRIGDATA, otherwise the one in USERDATA, otherwise the first channel by
    /// name that sends from the queue.
    fn triggered_channel(&self, message: &Mqtm, out: &mut Vec<Effect>) -> Result<Name, TriggerStartError> {
        let named = [message.trigger_data.text(), message.user_data.text()];
        if let Some(name) = named.iter().find(|text| !text.trim_end().is_empty()) {
            return Ok(Name::from(ChannelName(Chars::truncated(name))));
        }
        let queue = message.q_name;
        let senders = self.other_definitions.iter().filter(|((namespace, _), definition)| {
            *namespace == Namespace::Channel
                && matches!(definition.kind, ObjectKind::Sender | ObjectKind::Server)
                && definition.attributes.name(Attribute::XMITQ) == Some(queue.into())
        });
        let mut names = senders.map(|((_, name), _)| *name);
        let first = names.next().ok_or(TriggerStartError::NoChannel { queue })?;
        let others: Vec<String> = names.map(|name| name.to_string()).collect();
        if !others.is_empty() {
            out.push(Effect::Warn(format!(
                "transmission queue {queue} triggers channel {first}, but is also the XMITQ of {}; name the channel in TRIGDATA",
                others.join(", ")
            )));
        }
        Ok(first)
    }

    /// Returns `true` if a channel initiator is running. Without one, channels are not retried.
    pub fn has_initiator(&self) -> bool {
        self.initiators().next().is_some()
    }

    fn initiators(&self) -> impl Iterator<Item = Name> {
        self.running.keys().filter(|(namespace, _)| *namespace == Namespace::Queue).map(|(_, name)| *name)
    }

    /// Runs START CHINIT.
    pub(crate) fn start_initiator(
        &mut self,
        now: Now,
        start: &Start,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let (kind, name) = (ObjectKind::LocalQueue, start.name);
        if self.queue_kind(name.queue()) != Some(kind) {
            return Err(Refusal::NotFound { kind, name });
        }
        if self.initiators().any(|other| other == name) {
            if start.ignore_state {
                return Ok(());
            }
            let why = "a channel initiator is already reading it".to_owned();
            return Err(Refusal::State { name, message: Amq::IN_USE, why });
        }
        if self.initiators().count() >= INITIATORS_MAX {
            let why = format!("{INITIATORS_MAX} channel initiators are running, which is the limit");
            return Err(Refusal::State { name, message: Amq::UNEXPECTED, why });
        }
        self.request_start(now, kind, name, Attributes::new(), out);
        Ok(())
    }

    /// Runs STOP CHINIT.
    pub(crate) fn stop_initiator(
        &mut self,
        name: Name,
        ignore_state: bool,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let kind = ObjectKind::LocalQueue;
        if self.initiators().any(|other| other == name) {
            out.push(Effect::Run(Box::new(RunRequest { kind, name, start: None })));
        } else if !ignore_state {
            let why = "no channel initiator is reading it".to_owned();
            return Err(Refusal::State { name, message: Amq::NOT_FOUND, why });
        }
        Ok(())
    }

    /// Starts the default channel initiator if the queue manager has SCHINIT(QMGR).
    pub(crate) fn start_default_initiator(&mut self, now: Now, out: &mut Vec<Effect>) {
        if self.qmgr_definition.attributes.is(Attribute::SCHINIT, Keyword::QMGR) {
            let name = Name::from(QName(Chars::truncated(DEFAULT_QUEUE)));
            // If the queue is missing, no initiator starts. DISPLAY QMSTATUS shows this.
            let _ = self.start_initiator(
                now,
                &Start { what: ComponentKind::ChannelInitiator, name, ignore_state: true },
                out,
            );
        }
    }
}
