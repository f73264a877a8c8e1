//! Detects message channels that have stalled.

use std::collections::BTreeMap;
use std::time::Duration;

use mqsc::{Keyword, Name, Namespace, ObjectKind};

use super::record::IdleState;
use super::{ChannelInstance, ChannelState, is_sending_kind};
use crate::manager::QueueManager;
use crate::mqi::verb::Now;
use crate::queue::LocalQueue;

/// The state of one defined message channel.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChannelProgress {
    /// The channel name.
    pub name: Name,
    /// The channel's status, or `INACTIVE`.
    pub state: Keyword,
    /// The number of messages on its transmission queue, excluding delayed ones.
    pub waiting: u64,
    /// Whether the channel has messages to transfer but is making no progress.
    pub stalled: bool,
}

impl QueueManager {
    /// Lists the message channels, without the `SYSTEM.*` defaults. A sending channel is stalled when a
    /// message has waited for `stall_threshold` and nothing was taken from its queue in that time. A
    /// receiving channel is stalled while it waits to retry a put.
    pub fn channel_progress(&self, now: Now, stall_threshold: Duration) -> Vec<ChannelProgress> {
        let instances: BTreeMap<Name, &ChannelInstance> =
            self.channels.instances.values().map(|instance| (instance.name, instance)).collect();
        let channels = self.other_definitions.iter().filter(|((namespace, _), definition)| {
            use ObjectKind::{Receiver, Requester, Sender, Server};
            *namespace == Namespace::Channel
                && matches!(definition.kind, Sender | Server | Receiver | Requester)
        });
        let progress = channels.filter_map(|(&(_, name), definition)| {
            let instance = instances.get(&name).copied();
            let state = match (instance, self.channels.idle.get(&name)) {
                (Some(instance), _) => Some(instance.state),
                (None, Some(IdleState::Stopped { .. })) => Some(ChannelState::Stopped),
                (None, Some(IdleState::Retrying { .. })) => Some(ChannelState::Retrying),
                (None, Some(IdleState::Requesting { .. })) => Some(ChannelState::Requesting),
                (None, None) if name.to_string().starts_with("SYSTEM.") => return None,
                (None, None) => None,
            };
            let queue =
                self.transmission_queue(&definition.attributes).filter(|_| is_sending_kind(definition.kind));
            let local = queue.and_then(|queue| self.directory.local(queue));
            let is_stuck = local.is_some_and(|local| {
                // Another channel or an application may be the one that reads the queue.
                let is_responsible = instance.is_some() || local.open_input == 0;
                let oldest = instance
                    .and_then(|instance| instance.in_flight.ids.first().copied())
                    .or(local.index.oldest());
                let age =
                    oldest.map(|id| self.ages.age(now, id).map_or(Duration::MAX, Duration::from_micros));
                let idle_ms = now.wall_ms.saturating_sub(local.stats.last_get_ms.unwrap_or(self.started_ms));
                is_responsible
                    && age >= Some(stall_threshold)
                    && Duration::from_millis(idle_ms) >= stall_threshold
            });
            Some(ChannelProgress {
                name,
                state: state.map_or(Keyword::INACTIVE, ChannelState::keyword),
                waiting: local.map_or(0, |local: &LocalQueue| local.depth() - local.delayed),
                stalled: is_stuck || state == Some(ChannelState::Paused),
            })
        });
        progress.collect()
    }
}
