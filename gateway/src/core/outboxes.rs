//! Handles the commands of the tasks that forward the outboxes (exactly-once.md#device-to-mq).

pub(super) mod undelivered;

use mq_wire::{QMgrName, Reason};
use mqe::outbox::{OutboxDepth, OutboxEntry, TargetState};
use store::{Commit, Id, Position};
use tokio::sync::oneshot;

use self::undelivered::resolve_undelivered_entry;
use crate::core::admission::remote::RemoteStates;
use crate::core::placement::Placement;
use crate::core::placement::letters::LocalOutcome;
use crate::core::placement::sources::{NameClash, restored_outbox_notice};
use crate::core::storage::Storage;
use crate::core::turn::{NextBatch, NextEntry, PendingOutboxReply, Turn, reply};
use crate::core::unit::stores::Stores;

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
    /// The last batch has ended, and the remote queue manager cannot have the entries that are left of it.
    NothingInDoubt { source: String },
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

pub(super) fn handle_outbox_command(
    command: OutboxCommand,
    remotes: &mut RemoteStates,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let mut commit = Commit::default();
    let after_durable = turn.batch.position();
    match command {
        OutboxCommand::RedriveSource { q_mgr, responder } => {
            reply(responder, placement.redrive_source(q_mgr, stores));
        }
        OutboxCommand::Connected { source, q_mgr, q_mgr_id, responder } => {
            let is_other = |other: &str| {
                !["", q_mgr_id.as_str()].contains(&remotes.remote_state(other).q_mgr_id.as_str())
            };
            reply(responder, placement.record_queue_manager(source, q_mgr, is_other, &mut commit, stores));
        }
        OutboxCommand::State { source, responder } => reply(responder, stores.outbox.state(&source)),
        OutboxCommand::RestoreNotice { source, responder } => {
            reply(responder, restored_outbox_notice(&source, stores));
        }
        OutboxCommand::Begin { source, q_mgr_id, number, responder } => {
            stores.outbox.begin(&source, &q_mgr_id, number, &mut commit);
            reply(responder, after_durable);
        }
        OutboxCommand::Next { source, messages_max, bytes_max, responder } => {
            let now = turn.mqe_now();
            let (number, entries) =
                stores.outbox.next_batch(now, &source, messages_max, bytes_max, &mut commit);
            stores.watched.note_sent(entries.iter().map(|(id, _)| *id), true, &mut commit);
            let due = stores.outbox.next_due(&source);
            turn.batch.commit(commit);
            // Entries written in the open batch are readable only after it is submitted.
            let entries = entries.into_iter().map(|(id, location)| {
                let lane = stores.outbox.lane(&source, id).unwrap_or_default();
                (id, location, lane, stores.is_refusable(id))
            });
            turn.outbox.push((responder, number, entries.collect(), due));
            return;
        }
        OutboxCommand::Committed { source, number, ids, responder } => {
            complete_entries(&source, number, &ids, &mut commit, stores, turn);
            reply(responder, after_durable);
        }
        OutboxCommand::ResolveInDoubt { source, drained, responder } => {
            let TargetState { q_mgr_id, committed, .. } = stores.outbox.state(&source);
            let in_flight = stores.puts_in_doubt(&source);
            stores.outbox.release_restored(&source, &mut commit);
            if drained {
                complete_entries(&source, committed + 1, &in_flight, &mut commit, stores, turn);
            } else {
                stores.outbox.begin(&source, &q_mgr_id, committed, &mut commit);
            }
            reply(responder, (in_flight.len(), after_durable));
        }
        OutboxCommand::Replaced { source, responder } => {
            let TargetState { committed, .. } = stores.outbox.state(&source);
            stores.outbox.begin(&source, "", committed, &mut commit);
            remotes.reset_remote_source(&source, placement, stores, turn);
            reply(responder, after_durable);
        }
        OutboxCommand::ReportsDropped { reports, responder } => {
            stores.dropped_reports.add(reports.len() as u64, reports, &mut turn.batch);
            reply(responder, after_durable);
        }
        OutboxCommand::Depths { responder } => {
            let depths = stores.outbox.targets().map(|name| (name.to_owned(), stores.outbox.depth(name)));
            reply(responder, depths.collect());
        }
        OutboxCommand::Undelivered { source, id, reason, entry, responder } => {
            let outcome = resolve_undelivered_entry(&source, id, reason, *entry, placement, stores, turn);
            reply(responder, outcome);
        }
        OutboxCommand::NothingInDoubt { source } => {
            stores.watched.note_sent(stores.outbox.state(&source).in_flight.into_iter(), false, &mut commit);
        }
        OutboxCommand::Hold { source, id } => {
            let held = stores.outbox.hold(turn.mqe_now(), &source, id);
            tracing::info!(source, %id, ?held, "the destination cannot accept a put now; holding the device's puts");
        }
    }
    turn.batch.commit(commit);
}

/// Deletes the entries that were put, and responds to the devices that are waiting for them.
fn complete_entries(
    source: &str,
    number: u64,
    ids: &[Id],
    commit: &mut Commit,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    if stores.outbox.complete_batch(source, number, ids, commit) {
        stores.watched.note_confirmed(ids.iter().copied(), false);
        stores.complete_puts(ids, None, commit, turn);
    }
}

/// Sends the requested batches to the outbox tasks. The store batch must have been submitted.
pub(super) fn reply_to_outboxes(
    batches: Vec<PendingOutboxReply>,
    after_durable: Position,
    storage: &Storage,
    stores: &Stores,
) {
    for (responder, number, entries, retry_at) in batches {
        let entries = entries.into_iter().map(|(id, location, ordering_key, is_device_waiting)| {
            let body = storage.store().body(id, location);
            let is_withdrawn = stores.watched.withdrawn(id).is_some();
            NextEntry { id, body, ordering_key, is_device_waiting, is_withdrawn }
        });
        reply(responder, NextBatch { number, entries: entries.collect(), after_durable, retry_at });
    }
}
