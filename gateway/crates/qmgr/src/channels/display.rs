//! DISPLAY CHSTATUS: the current status of active channels, or the saved status for each partner.

use std::time::Instant;

use mq_wire::{LastBatch, Luwid, QMgrName};
use mqsc::{Attribute, Attributes, Display, DisplayedObject, Keyword, Name, ObjectKind, Space, Value};

use super::record::{Rest, Sync};
use super::{ChannelState, End, Run, UndeliveredCounts, sends};
use crate::clock::definition_date_time;
use crate::manager::QueueManager;
use crate::monitoring::tally::Tally;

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
        let Tally { dead_letters, discarded, dropped, .. } = self.tallies.committed;
        let (active, retries, backed_out) =
            (self.channels.runs.len(), self.channels.retries, self.channels.backed_out);
        let undelivered = UndeliveredCounts { retries, dead_letters, discarded, dropped, backed_out };
        let mut summary = ChannelSummary { active, undelivered, ..ChannelSummary::default() };
        let waiting = |name| {
            let queue = self.transmission_queue(&self.others.get(&(Space::Channel, name))?.attributes)?;
            Some(self.directory.local(queue)?.depth())
        };
        for (name, rest) in &self.channels.rests {
            match rest {
                Rest::Retrying { at, .. } => summary.retrying.push((*name, *at)),
                Rest::Stopped { .. } => summary.stopped.push((*name, waiting(*name).unwrap_or_default())),
                Rest::Requesting { .. } => {}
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
        let named = |name: Name| display.pattern.matches(name);
        let saved = (Attribute::SAVED, Value::Flag(true));
        if display.select.contains(&saved) {
            let ends = self.channels.syncs.iter().filter(|(end, sync)| named(end.channel) && sync.has_met());
            return ends
                .filter_map(|(end, sync)| {
                    display.object(kind, end.channel, |attribute| self.saved(end, sync, attribute))
                })
                .collect();
        }
        let rests = self.channels.rests.iter().filter(|(name, _)| named(**name));
        let rests = rests.filter_map(|(name, rest)| {
            display.object(kind, *name, |attribute| self.resting(*name, rest, attribute))
        });
        let runs = self.channels.runs.values().filter(|run| named(run.name));
        let runs =
            runs.filter_map(|run| display.object(kind, run.name, |attribute| self.at_work(run, attribute)));
        let clients = self.client_instances().filter(|client| named(client.name)).filter_map(|client| {
            display.object(kind, client.name, |attribute| {
                client.shown(attribute).or_else(|| self.tls_sessions.get(&client.conn)?.shown(attribute))
            })
        });
        let mut all: Vec<DisplayedObject> = rests.chain(runs).chain(clients).collect();
        all.sort_by_key(|object| object.name);
        all
    }

    fn at_work(&self, run: &Run, attribute: Attribute) -> Option<Value> {
        let figures = &run.figures;
        let started = || definition_date_time(figures.since_ms);
        let last = || definition_date_time(figures.last_message_ms);
        let has_sent = figures.last_message_ms > 0;
        let bound = run.bound.as_ref();
        Some(match attribute {
            Attribute::CURRENT => Value::Flag(true),
            Attribute::STATUS => Value::Keyword(run.state.keyword()),
            Attribute::SUBSTATE => Value::Keyword(run.substate()),
            Attribute::CONNAME => Value::Text(run.connection.clone()),
            Attribute::RQMNAME => Value::Text(run.partner.to_string()),
            Attribute::CHLTYPE => channel_type(run.kind)?,
            Attribute::XMITQ => transmission_queue(run.kind, &run.attributes)?,
            Attribute::STOPREQ => yes_no(run.stop.is_some()),
            Attribute::MCASTAT => Value::Keyword(Keyword::RUNNING),
            Attribute::MCAUSER => run.attributes.get(Attribute::MCAUSER)?.clone(),
            Attribute::MAXMSGL => run.attributes.get(Attribute::MAXMSGL)?.clone(),
            Attribute::CURMSGS => count(run.flight.messages.into()),
            Attribute::CURLUWID if !run.flight.luwid.is_none() => luwid(run.flight.luwid),
            Attribute::CURSEQNO if run.flight.messages > 0 && run.sends => count(run.flight.sequence.into()),
            Attribute::INDOUBT => yes_no(run.flight.asked),
            Attribute::CURLUWID | Attribute::CURSEQNO | Attribute::LSTLUWID | Attribute::LSTSEQNO => {
                batch(self.channels.syncs.get(&run.end()).map(|sync| sync.last), attribute)
            }
            Attribute::BATCHES => count(figures.batches),
            Attribute::BATCHSZ => count(bound?.batch_messages.into()),
            Attribute::HBINT => count(bound?.heartbeat_s.into()),
            Attribute::NPMSPEED => Value::Keyword(if bound?.fast { Keyword::FAST } else { Keyword::NORMAL }),
            Attribute::RPRODUCT => Value::Text(bound?.product.text().chars().take(4).collect()),
            Attribute::RVERSION => Value::Text(bound?.product.text().chars().skip(4).collect()),
            Attribute::MSGS => count(figures.messages),
            Attribute::BYTSSENT => count(figures.traffic.bytes_sent),
            Attribute::BYTSRCVD => count(figures.traffic.bytes_received),
            Attribute::BUFSSENT => count(figures.traffic.buffers_sent),
            Attribute::BUFSRCVD => count(figures.traffic.buffers_received),
            Attribute::SHORTRTS if run.sends => count(run.tries.0.into()),
            Attribute::LONGRTS if run.sends => count(run.tries.1.into()),
            Attribute::CHSTADA => Value::Text(started().0),
            Attribute::CHSTATI => Value::Text(started().1),
            Attribute::LSTMSGDA if has_sent => Value::Text(last().0),
            Attribute::LSTMSGTI if has_sent => Value::Text(last().1),
            Attribute::LSTMSGDA | Attribute::LSTMSGTI => Value::Text(String::new()),
            _ => return run.tls.as_ref()?.shown(attribute),
        })
    }

    fn resting(&self, name: Name, rest: &Rest, attribute: Attribute) -> Option<Value> {
        let definition = self.others.get(&(Space::Channel, name))?;
        let (kind, attributes) = (definition.kind, &definition.attributes);
        let (state, connection, tries) = match rest {
            Rest::Stopped { connection, .. } => (ChannelState::Stopped, connection, Some((0, 0))),
            Rest::Retrying { connection, tries, .. } => (ChannelState::Retrying, connection, Some(*tries)),
            Rest::Requesting { connection } => (ChannelState::Requesting, connection, None),
        };
        let mut syncs = self.channels.syncs_of(name, sends(kind));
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
            Attribute::INDOUBT => yes_no(!self.channel_doubts(name).is_empty()),
            Attribute::SHORTRTS if sends(kind) => count(tries?.0.into()),
            Attribute::LONGRTS if sends(kind) => count(tries?.1.into()),
            _ => return None,
        })
    }

    fn saved(&self, end: &End, sync: &Sync, attribute: Attribute) -> Option<Value> {
        let definition = self.others.get(&(Space::Channel, end.channel))?;
        let (kind, attributes) = (definition.kind, &definition.attributes);
        let doubt = sync.doubt.as_ref();
        Some(match attribute {
            Attribute::SAVED => Value::Flag(true),
            Attribute::CHLTYPE => channel_type(kind)?,
            Attribute::CONNAME => {
                Value::Text(attributes.text(Attribute::CONNAME).unwrap_or_default().to_owned())
            }
            Attribute::RQMNAME => Value::Text(end.partner.to_string()),
            Attribute::XMITQ => transmission_queue(kind, attributes)?,
            Attribute::INDOUBT => yes_no(doubt.is_some()),
            Attribute::CURMSGS => count(doubt.map_or(0, |doubt| doubt.ids.len() as u64)),
            Attribute::CURLUWID | Attribute::CURSEQNO => {
                batch(Some(doubt.map_or(sync.last, |doubt| doubt.batch)), attribute)
            }
            Attribute::LSTLUWID | Attribute::LSTSEQNO => batch(Some(sync.last), attribute),
            _ => return None,
        })
    }

    /// Returns RESETSEQ, the sequence number that an operator has set and no message has used yet, or 0.
    pub(crate) fn pending_reset(&self, name: Name, kind: ObjectKind) -> u32 {
        self.channels.syncs_of(name, sends(kind)).find_map(|(_, sync)| sync.next).unwrap_or_default()
    }
}

impl Sync {
    /// Returns whether a batch was committed or is in doubt, so that there is a saved status to show.
    fn has_met(&self) -> bool {
        self.last != LastBatch::default() || self.doubt.is_some()
    }
}

impl Run {
    /// Returns SUBSTATE, the instance's current activity as far as the queue manager knows it.
    fn substate(&self) -> Keyword {
        match (self.state, self.sends) {
            (ChannelState::Starting | ChannelState::Initializing, _) => Keyword::NETCONNECT,
            (ChannelState::Binding, _) => Keyword::RESYNCH,
            (ChannelState::Paused, _) => Keyword::MQPUT,
            (_, true) if self.flight.asked => Keyword::ENDBATCH,
            (_, true) if self.flight.messages > 0 => Keyword::SEND,
            (_, true) => Keyword::MQGET,
            (_, false) => Keyword::RECEIVE,
        }
    }
}

fn batch(of: Option<LastBatch>, attribute: Attribute) -> Value {
    let LastBatch { luwid: id, sequence } = of.unwrap_or_default();
    match attribute {
        Attribute::CURLUWID | Attribute::LSTLUWID => luwid(id),
        _ => count(sequence.into()),
    }
}

fn luwid(id: Luwid) -> Value {
    Value::Text(id.to_string())
}

fn transmission_queue(kind: ObjectKind, attributes: &Attributes) -> Option<Value> {
    sends(kind).then(|| {
        Value::Text(attributes.name(Attribute::XMITQ).map(|name| name.to_string()).unwrap_or_default())
    })
}

pub(super) fn channel_type(kind: ObjectKind) -> Option<Value> {
    let (_, word) = kind.type_words()?;
    Keyword::from_word(word).map(Value::Keyword)
}

pub(super) fn count(number: u64) -> Value {
    Value::Int(i32::try_from(number).unwrap_or(i32::MAX))
}

pub(super) fn yes_no(yes: bool) -> Value {
    Value::Keyword(if yes { Keyword::YES } else { Keyword::NO })
}
