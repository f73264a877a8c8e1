//! Stops channels, and decides their state after they end.

use std::time::Duration;

use mq_wire::{ChannelName, Reason};
use mqsc::{
    Amq, Attribute, Attributes, Keyword, Name, Namespace, ObjectKind, Refusal, StopChannel, StopMode, Value,
};
use store::{Batch, Commit};

use super::record::{IdleState, RetryCounts, SavedState, encode_state, state_key};
use super::{
    ChannelEndReason, ChannelInstance, ChannelInstanceId, ChannelRequest, ChannelState, InFlightBatch,
};
use crate::manager::QueueManager;
use crate::monitoring::events::Qualifier;
use crate::mqi::verb::{Effect, Now};

/// The retry delay for SHORTTMR(0) or LONGTMR(0), so that an unreachable partner costs almost nothing.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(50);

impl QueueManager {
    /// Runs STOP CHANNEL.
    pub(crate) fn stop_channel(
        &mut self,
        now: Now,
        stop: &StopChannel,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let name = stop.name;
        let found = self.other_definitions.get(&(Namespace::Channel, name));
        let attributes =
            found.ok_or(Refusal::NotFound { kind: ObjectKind::Sender, name })?.attributes.clone();
        let is_selected = |run: &ChannelInstance| {
            stop.queue_manager.is_none_or(|wanted| wanted == Name::from(run.partner))
                && stop.connection.as_ref().is_none_or(|wanted| matches_conname(&run.connection, wanted))
        };
        let runs: Vec<ChannelInstanceId> = self
            .channels
            .channel_instances(name)
            .filter(|(_, run)| is_selected(run))
            .map(|(id, _)| id)
            .collect();
        for run in &runs {
            if let Some(instance) = self.channels.instances.get_mut(run) {
                (instance.state, instance.stop_request) = (ChannelState::Stopping, Some(stop.stays_stopped));
                let event = instance.event(Reason::CHANNEL_STOPPED_BY_USER);
                self.raise_event(event.qualified(Qualifier::ChannelStoppedDisabled));
            }
            let at_once = stop.mode != StopMode::Quiesce;
            out.push(Effect::Channel(Box::new(ChannelRequest::Stop { run: *run, at_once })));
            if stop.mode == StopMode::Terminate {
                // End the instance immediately, and ignore any later activity on its connection.
                self.channel_ended(now, *run, ChannelEndReason::Failed { in_doubt: true }, batch, out);
            }
        }
        let had_clients = self.stop_clients(now, stop, batch, out);
        let is_idle = self.channels.idle.contains_key(&name);
        if stop.stays_stopped {
            // A channel that is not running is disabled too, so that it cannot start.
            if !runs.iter().any(|run| self.channels.instances.contains_key(run)) {
                self.disable_channel(now, name, &attributes, String::new(), batch, out);
            } else if !is_idle && self.channels.channel_instances(name).count() == runs.len() {
                // Store the state now, so that a crash during STOPPING does not restart the channel.
                let mut commit = Commit::default();
                commit.set(state_key(name), encode_state(SavedState::Stopped, RetryCounts::NONE, false));
                batch.commit(commit);
            }
        } else if is_idle {
            self.enable_channel(now, name, &attributes, batch, out);
        } else if !runs.is_empty() {
            self.remove_saved_state(name, batch);
        } else if !had_clients && !stop.ignore_state {
            let why = "the channel is not running".to_owned();
            return Err(Refusal::State { name, message: Amq::CHANNEL_NOT_ACTIVE, why });
        }
        Ok(())
    }

    /// Returns whether the channel was stopped by an operator or has run out of retries.
    pub fn is_channel_stopped(&self, channel: &ChannelName) -> bool {
        matches!(self.channels.idle.get(&Name::from(*channel)), Some(IdleState::Stopped { .. }))
    }

    /// Puts the channel in the STOPPED state. Neither a trigger nor the partner can start it, and gets from
    /// its transmission queue are inhibited.
    fn disable_channel(
        &mut self,
        now: Now,
        name: Name,
        attributes: &Attributes,
        connection: String,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        if matches!(self.channels.idle.get(&name), Some(IdleState::Stopped { .. })) {
            return;
        }
        let queue = self.transmission_queue(attributes);
        let triggers = |queue| {
            let object = self.directory.get(queue)?;
            object.definition.attributes.flag(Attribute::TRIGGER)
        };
        let triggered = queue.and_then(triggers).unwrap_or_default();
        if let Some(queue) = queue {
            let mut disabled = Attributes::new();
            disabled.set(Attribute::GET, Value::Keyword(Keyword::DISABLED));
            disabled.set(Attribute::TRIGGER, Value::Flag(false));
            self.alter_queue(now, queue, &disabled, batch, out);
        }
        self.channels.idle.insert(name, IdleState::Stopped { triggered, connection });
        let mut commit = Commit::default();
        commit.set(state_key(name), encode_state(SavedState::Stopped, RetryCounts::NONE, triggered));
        batch.commit(commit);
    }

    /// Cleans up after a channel instance has ended. Its batch is backed out or left in doubt, and its queue
    /// is closed. The channel then becomes inactive, retrying or stopped.
    pub fn channel_ended(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        ending: ChannelEndReason,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(instance) = self.channels.instances.get_mut(&run) else { return };
        let in_flight = std::mem::take(&mut instance.in_flight);
        let end = instance.channel_end();
        if instance.is_sender {
            let in_doubt = matches!(
                ending,
                ChannelEndReason::Failed { in_doubt: true }
                    | ChannelEndReason::ByExit { in_doubt: true }
                    | ChannelEndReason::WithQueueManager { in_doubt: true }
            );
            if !in_doubt && !in_flight.luwid.is_none() {
                self.resolve_in_doubt(now, end, false, batch, out);
            }
        } else {
            let InFlightBatch { commit, .. } = in_flight;
            self.back_out_received(commit, batch);
        }
        let Some(instance) = self.channels.instances.remove(&run) else { return };
        self.channels.ready.remove(&run);
        if let Some(queue) = instance.queue {
            self.channels.queue_readers.remove(&queue);
        }
        self.closed(now, instance.conn, batch, out);
        // A receiver stays active while it has an instance for another partner.
        if self.channels.channel_instances(instance.name).next().is_some() {
            return;
        }
        let retries =
            instance.is_sender && instance.is_outbound && instance.retries_left != RetryCounts::NONE;
        let stopped_by_exit =
            instance.is_sender && instance.is_outbound && matches!(ending, ChannelEndReason::ByExit { .. });
        let stop = instance.stop_request.or(stopped_by_exit.then_some(true));
        let qualifier = match (stop, ending) {
            (Some(true), _) => Qualifier::ChannelStoppedDisabled,
            (None, ChannelEndReason::Failed { .. }) if retries => Qualifier::ChannelStoppedRetry,
            (None, ChannelEndReason::Failed { .. } | ChannelEndReason::ByExit { .. }) => {
                Qualifier::ChannelStoppedError
            }
            _ => Qualifier::ChannelStoppedOk,
        };
        self.raise_event(instance.event(Reason::CHANNEL_STOPPED).qualified(qualifier));
        match (stop, ending) {
            (Some(true), _) => self.disable_channel(
                now,
                instance.name,
                &instance.attributes,
                instance.connection,
                batch,
                out,
            ),
            (_, ChannelEndReason::WithQueueManager { .. }) => {}
            (None, ChannelEndReason::CallsBack) => {
                let connection = instance.connection;
                self.channels.idle.insert(instance.name, IdleState::Requesting { connection });
            }
            (None, ChannelEndReason::Failed { .. }) if instance.is_sender && instance.is_outbound => {
                self.schedule_retry(now, instance, batch, out);
            }
            _ if instance.is_outbound => self.remove_saved_state(instance.name, batch),
            _ => {}
        }
    }

    /// Schedules the next attempt after an error, according to SHORTRTY and LONGRTY. Stops the channel if no
    /// retries remain.
    fn schedule_retry(
        &mut self,
        now: Now,
        instance: ChannelInstance,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let ChannelInstance { name, attributes, connection, retries_left, .. } = instance;
        // Retries require a running channel initiator.
        if self.channels.reached_initiator_startup && !self.has_initiator() {
            return self.remove_saved_state(name, batch);
        }
        let (retries_left, timer) = match retries_left {
            RetryCounts::NONE => return self.disable_channel(now, name, &attributes, connection, batch, out),
            RetryCounts { short: 0, long } => (RetryCounts { short: 0, long: long - 1 }, Attribute::LONGTMR),
            RetryCounts { short, long } => (RetryCounts { short: short - 1, long }, Attribute::SHORTTMR),
        };
        let seconds =
            attributes.int(timer).and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or_default();
        let delay = Duration::from_secs(seconds.min(999_999)).max(RETRY_AFTER_MIN);
        self.channels
            .idle
            .insert(name, IdleState::Retrying { at: now.instant + delay, retries_left, connection });
        let mut commit = Commit::default();
        commit.set(state_key(name), encode_state(SavedState::Retrying, retries_left, false));
        batch.commit(commit);
    }
}

/// Returns whether a command's CONNAME, which may omit the port, matches this connection.
pub(super) fn matches_conname(connection: &str, wanted: &str) -> bool {
    connection.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with(['(', ',']))
}
