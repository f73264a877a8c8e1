//! DISPLAY CHSTATUS: the current status of active channels, or the saved status for each partner.

use std::time::Instant;

use mq_wire::{LastBatch, Luwid, QMgrName};
use mqsc::{Attribute, Attributes, Display, DisplayedObject, Keyword, Name, Namespace, ObjectKind, Value};

use super::record::{IdleState, RetryCounts, SyncState};
use super::{ChannelEnd, ChannelInstance, ChannelState, UndeliveredCounts, is_sending_kind};
use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::monitoring::tally::DispositionCounts;

/// A summary of all message channels.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChannelSummary {
    /// The number of running message channel instances.
    pub active: usize,
    /// The RETRYING channels, each with the time of its next attempt.
    pub retrying: Vec<(Name, Instant)>,
    /// The STOPPED channels, each with the depth of its transmission queue.
    pub stopped: Vec<(Name, u64)>,
    /// The counts of messages that channels could not deliver.
    pub undelivered: UndeliveredCounts,
}

impl QueueManager {
    /// Returns a summary of all message channels.
    pub fn channel_summary(&self) -> ChannelSummary {
        let DispositionCounts { dead_letters, discarded, dropped, .. } = self.undelivered_counters.committed;
        let (active, retries, backed_out) =
            (self.channels.instances.len(), self.channels.retries, self.channels.backed_out);
        let undelivered = UndeliveredCounts { retries, dead_letters, discarded, dropped, backed_out };
        let mut summary = ChannelSummary { active, undelivered, ..ChannelSummary::default() };
        let queue_depth = |name| {
            let queue = self
                .transmission_queue(&self.other_definitions.get(&(Namespace::Channel, name))?.attributes)?;
            Some(self.directory.local(queue)?.depth())
        };
        for (name, idle_state) in &self.channels.idle {
            match idle_state {
                IdleState::Retrying { at, .. } => summary.retrying.push((*name, *at)),
                IdleState::Stopped { .. } => {
                    summary.stopped.push((*name, queue_depth(*name).unwrap_or_default()));
                }
                IdleState::Requesting { .. } => {}
            }
        }
        summary
    }

    /// Returns the requested channel status objects.
    pub(crate) fn display_channels(&self, display: &Display) -> Vec<DisplayedObject> {
        let kind = ObjectKind::ChannelStatus;
        if !display.kinds.contains(kind) {
            return Vec::new();
        }
        let matches_pattern = |name: Name| display.pattern.matches(name);
        let saved = (Attribute::SAVED, Value::Flag(true));
        if display.select.contains(&saved) {
            let ends = self
                .channels
                .sync_by_end
                .iter()
                .filter(|(end, sync)| matches_pattern(end.channel) && sync.has_saved_status());
            return ends
                .filter_map(|(end, sync)| {
                    display.object(kind, end.channel, |attribute| self.saved_status(end, sync, attribute))
                })
                .collect();
        }
        let idle = self.channels.idle.iter().filter(|(name, _)| matches_pattern(**name));
        let idle = idle.filter_map(|(name, idle_state)| {
            display.object(kind, *name, |attribute| self.idle_status(*name, idle_state, attribute))
        });
        let instances = self.channels.instances.values().filter(|instance| matches_pattern(instance.name));
        let instances = instances.filter_map(|instance| {
            display.object(kind, instance.name, |attribute| self.running_status(instance, attribute))
        });
        let clients =
            self.client_instances().filter(|client| matches_pattern(client.name)).filter_map(|client| {
                display.object(kind, client.name, |attribute| {
                    client
                        .status_value(attribute)
                        .or_else(|| self.tls_sessions.get(&client.conn)?.status_value(attribute))
                })
            });
        let mut all: Vec<DisplayedObject> = idle.chain(instances).chain(clients).collect();
        all.sort_by_key(|object| object.name);
        all
    }

    fn running_status(&self, instance: &ChannelInstance, attribute: Attribute) -> Option<Value> {
        let stats = &instance.stats;
        let started = || definition_date_time(stats.since_ms);
        let last = || definition_date_time(stats.last_message_ms);
        let has_sent = stats.last_message_ms > 0;
        let negotiated = instance.negotiated.as_ref();
        Some(match attribute {
            Attribute::CURRENT => Value::Flag(true),
            Attribute::STATUS => Value::Keyword(instance.state.keyword()),
            Attribute::SUBSTATE => Value::Keyword(instance.substate()),
            Attribute::CONNAME => Value::Text(instance.connection.clone()),
            Attribute::RQMNAME => Value::Text(instance.partner.to_string()),
            Attribute::CHLTYPE => channel_type(instance.kind)?,
            Attribute::XMITQ => transmission_queue(instance.kind, &instance.attributes)?,
            Attribute::STOPREQ => yes_no(instance.stop_request.is_some()),
            Attribute::MCASTAT => Value::Keyword(Keyword::RUNNING),
            Attribute::MCAUSER => instance.attributes.get(Attribute::MCAUSER)?.clone(),
            Attribute::MAXMSGL => instance.attributes.get(Attribute::MAXMSGL)?.clone(),
            Attribute::CURMSGS => count(instance.in_flight.messages.into()),
            Attribute::CURLUWID if !instance.in_flight.luwid.is_none() => luwid(instance.in_flight.luwid),
            Attribute::CURSEQNO if instance.in_flight.messages > 0 && instance.is_sender => {
                count(instance.in_flight.sequence.into())
            }
            Attribute::INDOUBT => yes_no(instance.in_flight.confirm_requested),
            Attribute::CURLUWID | Attribute::CURSEQNO | Attribute::LSTLUWID | Attribute::LSTSEQNO => {
                batch_value(
                    self.channels.sync_by_end.get(&instance.channel_end()).map(|sync| sync.last_batch),
                    attribute,
                )
            }
            Attribute::BATCHES => count(stats.batches),
            Attribute::BATCHSZ => count(negotiated?.batch_messages.into()),
            Attribute::HBINT => count(negotiated?.heartbeat_s.into()),
            Attribute::NPMSPEED => {
                Value::Keyword(if negotiated?.fast { Keyword::FAST } else { Keyword::NORMAL })
            }
            Attribute::RPRODUCT => Value::Text(negotiated?.product.text().chars().take(4).collect()),
            Attribute::RVERSION => Value::Text(negotiated?.product.text().chars().skip(4).collect()),
            Attribute::MSGS => count(stats.messages),
            Attribute::BYTSSENT => count(stats.traffic.bytes_sent),
            Attribute::BYTSRCVD => count(stats.traffic.bytes_received),
            Attribute::BUFSSENT => count(stats.traffic.buffers_sent),
            Attribute::BUFSRCVD => count(stats.traffic.buffers_received),
            Attribute::SHORTRTS if instance.is_sender => count(instance.retries_left.short.into()),
            Attribute::LONGRTS if instance.is_sender => count(instance.retries_left.long.into()),
            Attribute::CHSTADA => Value::Text(started().0),
            Attribute::CHSTATI => Value::Text(started().1),
            Attribute::LSTMSGDA if has_sent => Value::Text(last().0),
            Attribute::LSTMSGTI if has_sent => Value::Text(last().1),
            Attribute::LSTMSGDA | Attribute::LSTMSGTI => Value::Text(String::new()),
            _ => return instance.tls.as_ref()?.status_value(attribute),
        })
    }

    fn idle_status(&self, name: Name, idle_state: &IdleState, attribute: Attribute) -> Option<Value> {
        let definition = self.other_definitions.get(&(Namespace::Channel, name))?;
        let (kind, attributes) = (definition.kind, &definition.attributes);
        let (state, connection, retries_left) = match idle_state {
            IdleState::Stopped { connection, .. } => {
                (ChannelState::Stopped, connection, Some(RetryCounts::NONE))
            }
            IdleState::Retrying { connection, retries_left, .. } => {
                (ChannelState::Retrying, connection, Some(*retries_left))
            }
            IdleState::Requesting { connection } => (ChannelState::Requesting, connection, None),
        };
        let mut syncs = self.channels.sync_states(name, is_sending_kind(kind));
        Some(match attribute {
            Attribute::CURRENT => Value::Flag(true),
            Attribute::STATUS => Value::Keyword(state.keyword()),
            Attribute::SUBSTATE => Value::Text(String::new()),
            Attribute::CONNAME if connection.is_empty() => {
                Value::Text(attributes.text(Attribute::CONNAME).unwrap_or_default().to_owned())
            }
            Attribute::CONNAME => Value::Text(connection.clone()),
            Attribute::RQMNAME => {
                let partner = syncs.next().map_or(QMgrName::BLANK, |(end, _)| end.partner);
                Value::Text(partner.to_string())
            }
            Attribute::CHLTYPE => channel_type(kind)?,
            Attribute::XMITQ => transmission_queue(kind, attributes)?,
            Attribute::STOPREQ => yes_no(false),
            Attribute::MCASTAT => Value::Keyword(Keyword::STOPPED),
            Attribute::INDOUBT => yes_no(!self.in_doubt_batches(name).is_empty()),
            Attribute::SHORTRTS if is_sending_kind(kind) => count(retries_left?.short.into()),
            Attribute::LONGRTS if is_sending_kind(kind) => count(retries_left?.long.into()),
            _ => return None,
        })
    }

    fn saved_status(&self, end: &ChannelEnd, sync: &SyncState, attribute: Attribute) -> Option<Value> {
        let definition = self.other_definitions.get(&(Namespace::Channel, end.channel))?;
        let (kind, attributes) = (definition.kind, &definition.attributes);
        let in_doubt = sync.in_doubt.as_ref();
        Some(match attribute {
            Attribute::SAVED => Value::Flag(true),
            Attribute::CHLTYPE => channel_type(kind)?,
            Attribute::CONNAME => {
                Value::Text(attributes.text(Attribute::CONNAME).unwrap_or_default().to_owned())
            }
            Attribute::RQMNAME => Value::Text(end.partner.to_string()),
            Attribute::XMITQ => transmission_queue(kind, attributes)?,
            Attribute::INDOUBT => yes_no(in_doubt.is_some()),
            Attribute::CURMSGS => count(in_doubt.map_or(0, |in_doubt| in_doubt.ids.len() as u64)),
            Attribute::CURLUWID | Attribute::CURSEQNO => {
                batch_value(Some(in_doubt.map_or(sync.last_batch, |in_doubt| in_doubt.batch)), attribute)
            }
            Attribute::LSTLUWID | Attribute::LSTSEQNO => batch_value(Some(sync.last_batch), attribute),
            _ => return None,
        })
    }

    /// Returns RESETSEQ, the sequence number that an operator has set and no message has used yet, or 0.
    pub(crate) fn pending_reset(&self, name: Name, kind: ObjectKind) -> u32 {
        self.channels
            .sync_states(name, is_sending_kind(kind))
            .find_map(|(_, sync)| sync.next_sequence)
            .unwrap_or_default()
    }
}

impl SyncState {
    /// Returns whether a batch was committed or is in doubt, so that there is a saved status to show.
    fn has_saved_status(&self) -> bool {
        self.last_batch != LastBatch::default() || self.in_doubt.is_some()
    }
}

impl ChannelInstance {
    /// Returns SUBSTATE, the instance's current activity as far as the queue manager knows it.
    fn substate(&self) -> Keyword {
        match (self.state, self.is_sender) {
            (ChannelState::Starting | ChannelState::Initializing, _) => Keyword::NETCONNECT,
            (ChannelState::Binding, _) => Keyword::RESYNCH,
            (ChannelState::Paused, _) => Keyword::MQPUT,
            (_, true) if self.in_flight.confirm_requested => Keyword::ENDBATCH,
            (_, true) if self.in_flight.messages > 0 => Keyword::SEND,
            (_, true) => Keyword::MQGET,
            (_, false) => Keyword::RECEIVE,
        }
    }
}

fn batch_value(last_batch: Option<LastBatch>, attribute: Attribute) -> Value {
    let LastBatch { luwid: id, sequence } = last_batch.unwrap_or_default();
    match attribute {
        Attribute::CURLUWID | Attribute::LSTLUWID => luwid(id),
        _ => count(sequence.into()),
    }
}

fn luwid(id: Luwid) -> Value {
    Value::Text(id.to_string())
}

fn transmission_queue(kind: ObjectKind, attributes: &Attributes) -> Option<Value> {
    is_sending_kind(kind).then(|| {
        Value::Text(attributes.name(Attribute::XMITQ).map(|name| name.to_string()).unwrap_or_default())
    })
}

pub(super) fn channel_type(kind: ObjectKind) -> Option<Value> {
    let (_, keyword) = kind.type_words()?;
    Keyword::from_word(keyword).map(Value::Keyword)
}

pub(super) fn count(number: u64) -> Value {
    Value::Int(i32::try_from(number).unwrap_or(i32::MAX))
}

pub(super) fn yes_no(yes: bool) -> Value {
    Value::Keyword(if yes { Keyword::YES } else { Keyword::NO })
}
