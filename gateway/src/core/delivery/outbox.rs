//! The core's side of the outbox: routes device puts, stores messages bound for remote queue managers, and
//! handles commands from the tasks that forward them (exactly-once.md#device-to-mq).
//!
//! | key | value |
//! |---|---|
//! | `gN` source | the name of the source's queue manager |

mod undelivered;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_wire::{Chars, QMgrName, Reason};
use mqe::outbox::{EntryKind, OutboxDepth, OutboxEntry, OutboxError, TargetState};
use mqe::{DeviceMessage, DeviceName};
use store::{BodyRef, Commit, Id, Position, Recovered, UnitId};
use tokio::sync::{Notify, oneshot};

use crate::core::event_loop::{Core, Turn, reply};
use crate::core::sharding::Queue;
use crate::schema::human;

pub(crate) use undelivered::LocalOutcome;

const NAME: &[u8] = b"gN";

/// Returns the name that stands for the default source's queue manager in a dead letter, where its own is not known.
fn default_source_alias() -> QMgrName {
    QMgrName(Chars::truncated("SYSTEM.MQE.DEFAULT.SOURCE"))
}

/// Returns the queue manager name with which a source puts a message that is addressed to `q_mgr`.
pub(in crate::core) fn without_alias(q_mgr: QMgrName) -> QMgrName {
    if q_mgr == default_source_alias() { QMgrName::BLANK } else { q_mgr }
}

/// The state shared between the core and an outbox task.
#[derive(Debug, Default)]
pub(crate) struct OutboxShared {
    /// Notified when the outbox has new work.
    pub(crate) wakeup: Notify,
    /// Whether device puts are refused because the source is stopped.
    pub(crate) closed: AtomicBool,
    /// Whether the response to a device's put waits until the remote queue manager has the message.
    pub(crate) put_wait: bool,
    /// The queue manager name that the configuration requires, if any.
    pub(crate) q_mgr: Option<QMgrName>,
    /// Whether the source starts with the service.
    pub(crate) auto_start: bool,
}

/// The queue manager name of each source. The last reported name is stored, so it survives restarts. Sources
/// that were removed from the configuration are left out.
#[derive(Debug, Default)]
pub(crate) struct OutboxTargets(BTreeMap<String, QMgrName>);

impl OutboxTargets {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let entries = recovered.keyed.iter().filter_map(|(key, value)| {
            let source = key.strip_prefix(NAME)?;
            let q_mgr = QMgrName(Chars::truncated(&String::from_utf8_lossy(value)));
            Some((String::from_utf8_lossy(source).into_owned(), q_mgr))
        });
        Self(entries.collect())
    }

    /// Drops sources that are not configured, because no task would drain their outboxes. Adds configured
    /// queue manager names, so that they are known before the first connection.
    pub(in crate::core) fn retain_configured(
        mut self,
        configured: &BTreeMap<String, Arc<OutboxShared>>,
    ) -> Self {
        self.0.retain(|source, _| configured.contains_key(source));
        self.0.extend(configured.iter().filter_map(|(source, shared)| Some((source.clone(), shared.q_mgr?))));
        self
    }

    /// Returns the name of each queue manager, with its source.
    pub(in crate::core) fn sources(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().rev().map(|(source, q_mgr)| (q_mgr.to_string(), source.clone()))
    }

    /// Returns the source that connects to a queue manager. If there are several, the choice is stable, so
    /// that a device's puts stay in order.
    pub(in crate::core) fn source_for(&self, q_mgr: &QMgrName) -> Option<&str> {
        self.0.iter().find(|(_, other)| *other == q_mgr).map(|(source, _)| source.as_str())
    }

    pub(super) fn queue_managers(&self) -> impl Iterator<Item = QMgrName> {
        self.0.values().copied()
    }
}

/// The reason why a source must stop: another queue manager has the same name as its own.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NameClash {
    #[error(
        "its queue manager and that of source {other} are different, but both are named {q_mgr}: replies and \
         reports could reach the wrong one; give each its own gateway"
    )]
    Source { other: String, q_mgr: QMgrName },
    #[error(
        "its queue manager and the embedded one are both named {0}: replies and reports could reach the wrong \
         one; set [gateway] local = false, or use another [queue_manager] name with a new data directory"
    )]
    Embedded(QMgrName),
}

/// A command from an outbox task.
#[derive(Debug)]
pub(crate) enum OutboxCommand {
    /// A source has connected to this queue manager. An error is the reason why the source must stop.
    Connected {
        source: String,
        q_mgr: QMgrName,
        q_mgr_id: String,
        responder: oneshot::Sender<Result<(), NameClash>>,
    },
    /// Looks up the source that takes retried dead letters for this queue manager, if any.
    RedriveSource { q_mgr: QMgrName, responder: oneshot::Sender<Option<String>> },
    /// Requests the outbox's stored state.
    State { source: String, responder: oneshot::Sender<TargetState> },
    /// Requests the reason why the outbox is blocked, if it holds entries from a backup.
    RestoreNotice { source: String, responder: oneshot::Sender<Option<String>> },
    /// Sets the outbox's queue manager and the batch number to continue from.
    Begin { source: String, q_mgr_id: String, number: u64, responder: oneshot::Sender<Position> },
    /// Requests the next batch. Nothing may be put until its position is durable.
    Next { source: String, messages_max: usize, bytes_max: u64, responder: oneshot::Sender<NextBatch> },
    /// The remote queue manager has committed the batch with these entries.
    Committed { source: String, number: u64, ids: Vec<Id>, responder: oneshot::Sender<Position> },
    /// The remote queue manager can never accept this entry. It is resolved locally, or stays in the outbox
    /// if that fails.
    Undelivered {
        source: String,
        id: Id,
        reason: Reason,
        entry: Box<OutboxEntry>,
        responder: oneshot::Sender<Result<LocalOutcome, Reason>>,
    },
    /// Defers all outbox entries from the device that sent this entry.
    Hold { source: String, id: Id },
    /// Applies an operator's decision on the batch that was in flight when the sync message was cleared, or
    /// on the entries from a backup.
    ResolveInDoubt { source: String, drained: bool, responder: oneshot::Sender<(usize, Position)> },
    /// An operator has confirmed that the queue manager was replaced, so the last batch with the old one
    /// cannot be redelivered.
    Replaced { source: String, responder: oneshot::Sender<Position> },
    /// Counts reports that a source or outbox drops in its open unit of work.
    ReportsDropped { reports: Vec<qmgr::DroppedReport>, responder: oneshot::Sender<Position> },
    /// Requests the depth of every outbox.
    Depths { responder: oneshot::Sender<Vec<(String, OutboxDepth)>> },
}

/// A batch of outbox entries to put.
#[derive(Debug)]
pub(crate) struct NextBatch {
    pub(crate) number: u64,
    pub(crate) entries: Vec<NextEntry>,
    pub(crate) after_durable: Position,
    /// The time at which held entries may be retried.
    pub(crate) retry_at: Option<std::time::Instant>,
}

/// An outbox entry in a batch.
#[derive(Debug)]
pub(crate) struct NextEntry {
    pub(crate) id: Id,
    pub(crate) body: BodyRef,
    /// The ordering key. Entries with the same key are forwarded in order.
    pub(crate) ordering_key: u64,
    /// Whether the entry's device is waiting for the outcome.
    pub(crate) is_device_waiting: bool,
}

impl Core {
    pub(in crate::core) fn handle_outbox_command(&mut self, command: OutboxCommand, turn: &mut Turn) {
        let mut commit = Commit::default();
        let after_durable = turn.batch.position();
        match command {
            OutboxCommand::RedriveSource { q_mgr, responder } => reply(responder, self.redrive_source(q_mgr)),
            OutboxCommand::Connected { source, q_mgr, q_mgr_id, responder } => {
                if let Some(other) = self.conflicting_source(&source, q_mgr, &q_mgr_id) {
                    return reply(responder, Err(NameClash::Source { other: other.to_string(), q_mgr }));
                }
                let clashes = self.context.drains_local_queue && q_mgr == self.queue_manager.name();
                reply(responder, if clashes { Err(NameClash::Embedded(q_mgr)) } else { Ok(()) });
                if self.targets.0.get(&source) != Some(&q_mgr) {
                    commit.set([NAME, source.as_bytes()].concat(), q_mgr.0.trimmed().to_vec());
                    self.targets.0.insert(source, q_mgr);
                }
            }
            OutboxCommand::State { source, responder } => reply(responder, self.outbox.state(&source)),
            OutboxCommand::RestoreNotice { source, responder } => {
                reply(responder, self.restored_outbox_notice(&source));
            }
            OutboxCommand::Begin { source, q_mgr_id, number, responder } => {
                self.outbox.begin(&source, &q_mgr_id, number, &mut commit);
                reply(responder, after_durable);
            }
            OutboxCommand::Next { source, messages_max, bytes_max, responder } => {
                let now = turn.mqe_now();
                let (number, entries) =
                    self.outbox.next_batch(now, &source, messages_max, bytes_max, &mut commit);
                let due = self.outbox.next_due(&source);
                turn.batch.commit(commit);
                // Entries written in the open batch are readable only after it is submitted.
                let entries = entries.into_iter().map(|(id, location)| {
                    let lane = self.outbox.lane(&source, id).unwrap_or_default();
                    (id, location, lane, self.area.is_awaited(id))
                });
                turn.outbox.push((responder, number, entries.collect(), due));
                return;
            }
            OutboxCommand::Committed { source, number, ids, responder } => {
                self.complete_entries(&source, number, &ids, &mut commit, turn);
                reply(responder, after_durable);
            }
            OutboxCommand::ResolveInDoubt { source, drained, responder } => {
                let TargetState { q_mgr_id, committed, .. } = self.outbox.state(&source);
                let in_flight = self.puts_in_doubt(&source);
                self.outbox.release_restored(&source, &mut commit);
                if drained {
                    self.complete_entries(&source, committed + 1, &in_flight, &mut commit, turn);
                } else {
                    self.outbox.begin(&source, &q_mgr_id, committed, &mut commit);
                }
                reply(responder, (in_flight.len(), after_durable));
            }
            OutboxCommand::Replaced { source, responder } => {
                let TargetState { committed, .. } = self.outbox.state(&source);
                self.outbox.begin(&source, "", committed, &mut commit);
                self.reset_remote_source(&source, turn);
                reply(responder, after_durable);
            }
            OutboxCommand::ReportsDropped { reports, responder } => {
                self.dropped_reports.add(reports.len() as u64, reports, &mut turn.batch);
                reply(responder, after_durable);
            }
            OutboxCommand::Depths { responder } => {
                let depths = self.outbox.targets().map(|name| (name.to_owned(), self.outbox.depth(name)));
                reply(responder, depths.collect());
            }
            OutboxCommand::Undelivered { source, id, reason, entry, responder } => {
                let outcome = self.resolve_undelivered_entry(&source, id, reason, *entry, turn);
                reply(responder, outcome);
            }
            OutboxCommand::Hold { source, id } => {
                let held = self.outbox.hold(turn.mqe_now(), &source, id);
                tracing::info!(source, %id, ?held, "the destination cannot accept a put now; holding the device's puts");
            }
        }
        turn.batch.commit(commit);
    }

    /// Returns the outbox entries that need an operator's decision through `sources start --outbox`.
    pub(crate) fn puts_in_doubt(&self, source: &str) -> Vec<Id> {
        let restored: Vec<Id> = self.outbox.restored(source).collect();
        if restored.is_empty() { self.outbox.state(source).in_flight } else { restored }
    }

    /// Returns a notice for the operator if this outbox holds entries from a backup.
    pub(in crate::core) fn restored_outbox_notice(&self, source: &str) -> Option<String> {
        let count = self.outbox.restored(source).count();
        (count > 0 && !Queue::is_name(source)).then(|| {
            format!(
                "the outbox for {source} was restored with {} that may have been put since, and waits for \
                 your decision: `mqe-gateway sources start {source} --outbox drained` discards them, `--outbox again` \
                 puts them", human::count(count, "message"))
        })
    }

    /// Deletes the entries that were put, and responds to the devices that are waiting for them.
    fn complete_entries(
        &mut self,
        source: &str,
        number: u64,
        ids: &[Id],
        commit: &mut Commit,
        turn: &mut Turn,
    ) {
        if self.outbox.complete_batch(source, number, ids, commit) {
            self.complete_puts(ids, None, commit, turn);
        }
    }

    /// Sends the requested batches to the outbox tasks. The store batch must have been submitted.
    pub(in crate::core) fn reply_to_outboxes(
        &self,
        batches: Vec<crate::core::event_loop::PendingOutboxReply>,
        after_durable: Position,
    ) {
        for (responder, number, entries, retry_at) in batches {
            let entries = entries.into_iter().map(|(id, location, ordering_key, is_device_waiting)| {
                let body = self.store().body(id, location);
                NextEntry { id, body, ordering_key, is_device_waiting }
            });
            reply(responder, NextBatch { number, entries: entries.collect(), after_durable, retry_at });
        }
    }

    /// Wakes the outbox task of each source in `targets`.
    pub(in crate::core) fn wake_outboxes(&mut self, targets: BTreeSet<String>) {
        if let Some(sharding) = &mut self.sharding {
            targets.iter().for_each(|target| sharding.wake_pull(target));
        }
        for shared in targets.iter().filter_map(|target| self.context.outboxes.get(target)) {
            shared.wakeup.notify_one();
        }
    }

    /// Returns another source that connects to a different queue manager with the same name.
    fn conflicting_source(&self, source: &str, q_mgr: QMgrName, q_mgr_id: &str) -> Option<&str> {
        let others = self.targets.0.iter().filter(|(other, name)| *other != source && **name == q_mgr);
        others.map(|(other, _)| other.as_str()).find(|other| {
            let id = self.remote_state(other).q_mgr_id;
            !id.is_empty() && id != q_mgr_id
        })
    }

    /// Returns whether a queue manager name cannot be resolved yet: a source that has never connected may
    /// turn out to have it, or a source and the embedded queue manager both have it. `default` is the source
    /// that would get the message.
    pub(in crate::core) fn is_ambiguous(&self, q_mgr: &QMgrName, default: Option<&str>) -> bool {
        if self.targets.source_for(q_mgr).is_some() {
            return self.context.drains_local_queue && *q_mgr == self.queue_manager.name();
        }
        self.context.outboxes.iter().any(|(source, shared)| {
            let is_expected = shared.auto_start || !self.context.drains_local_queue;
            is_expected && !self.targets.0.contains_key(source) && Some(source.as_str()) != default
        })
    }

    /// Returns the source whose outbox takes messages for this queue manager. If the embedded queue manager
    /// has the same name, the source wins unless the embedded one is a source itself.
    pub(in crate::core) fn source_for(&self, q_mgr: &QMgrName) -> Option<String> {
        if q_mgr.is_blank() || self.context.drains_local_queue && *q_mgr == self.queue_manager.name() {
            return None;
        }
        if *q_mgr == default_source_alias() {
            return self.context.default_source.clone();
        }
        self.targets.source_for(q_mgr).map(str::to_owned)
    }

    /// Returns the queue manager for a dead letter's header, so that a retry goes where the message would have. Only a
    /// device's put without a name goes to the default source.
    pub(in crate::core) fn q_mgr_for_letter(&self, named: QMgrName, is_put: bool) -> QMgrName {
        let is_for_default = named == default_source_alias() || (is_put && named.is_blank());
        match &self.context.default_source {
            _ if !is_for_default && !named.is_blank() => named,
            // Only the hub knows whether there is a default source.
            _ if is_for_default && self.is_remote_member() => default_source_alias(),
            Some(source) if is_for_default => {
                self.targets.0.get(source).copied().unwrap_or_else(default_source_alias)
            }
            _ => self.queue_manager.name(),
        }
    }

    /// Adds a device's put to an outbox. Returns the entry's id if the response must wait for the entry to
    /// complete.
    pub(in crate::core) fn put_into_outbox(
        &mut self,
        source: &str,
        device: &DeviceName,
        q_mgr: QMgrName,
        message: DeviceMessage,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        // Check now what the queue manager will check later, while the device can still learn of a refusal.
        message.check_properties_for_mq()?;
        qmgr::check_message(&message.descriptor, &message.payload)?;
        let shared = self.context.outboxes.get(source);
        let put_wait = shared.is_some_and(|shared| shared.put_wait);
        if shared.is_some_and(|shared| shared.closed.load(Ordering::Acquire)) {
            // The device keeps the message and retries.
            return Err(Reason::Q_MGR_QUIESCING);
        }
        let entry = OutboxEntry { kind: EntryKind::Put, device: Some(*device), q_mgr, message };
        let is_hubs_unit = self.sharding.is_some() && !Queue::is_name(source);
        match self.add_outbox_entry(source, Some(device), &entry, unit, turn) {
            Ok(id) => Ok(put_wait.then_some(id)),
            // The unit has only this put, and the messages that exits emitted for it. A hub's has a member's whole batch.
            Err(Reason::Q_FULL)
                if !is_hubs_unit && self.outbox.can_never_hold(source, &entry, Some(unit)) =>
            {
                Err(Reason::MSG_TOO_BIG_FOR_Q)
            }
            Err(reason) => Err(reason),
        }
    }

    /// Adds an entry to an outbox, as part of a unit.
    pub(in crate::core) fn add_outbox_entry(
        &mut self,
        source: &str,
        device: Option<&DeviceName>,
        entry: &OutboxEntry,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Id, Reason> {
        let result = self.outbox.put(source, device, entry, unit, &mut turn.batch);
        result.map_err(|error| {
            tracing::warn!(%error, "cannot add a message to the outbox");
            match error {
                OutboxError::Full { .. }
                    if device.is_some() && self.outbox.can_never_hold(source, entry, None) =>
                {
                    Reason::MSG_TOO_BIG_FOR_Q
                }
                OutboxError::Full { .. } => Reason::Q_FULL,
                OutboxError::NoTarget { .. } => Reason::UNKNOWN_REMOTE_Q_MGR,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(sources: &[(&str, &str)]) -> OutboxTargets {
        let q_mgr = |name: &str| QMgrName(Chars::truncated(name));
        OutboxTargets(sources.iter().map(|(source, name)| ((*source).to_owned(), q_mgr(name))).collect())
    }

    #[test]
    fn renamed_source_loses_old_target() {
        let configured = BTreeMap::from([("new".to_owned(), Arc::default())]);
        let targets = targets(&[("old", "HQ"), ("zold", "HQ"), ("new", "HQ")]).retain_configured(&configured);
        assert_eq!(targets.source_for(&QMgrName(Chars::truncated("HQ"))), Some("new"));
        let removed = self::targets(&[("old", "HQ")]).retain_configured(&configured);
        assert_eq!(removed.source_for(&QMgrName(Chars::truncated("HQ"))), None);
    }

    #[test]
    fn source_choice_is_stable() {
        let mut targets = targets(&[("a", "HQ")]);
        let hq = QMgrName(Chars::truncated("HQ"));
        targets.0.insert("b".to_owned(), hq);
        assert_eq!(targets.source_for(&hq), Some("a"));
    }
}
