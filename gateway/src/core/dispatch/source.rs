//! Applies the commands with which sources, and other readers of local queues, lock and transfer messages.

use std::collections::VecDeque;
use std::sync::Arc;

use mq_wire::{QName, Reason};
use mqsc::Pattern;
use qmgr::LockOwner;
use store::Position;
use tokio::sync::oneshot;

use crate::core::admission::remote::{PreparedOutcome, RemoteBatch, RemoteState};
use crate::core::admission::transfer::transfer;
use crate::core::command_server::{ReplaceMessages, lock_next_messages, replace_messages};
use crate::core::event_loop::Core;
use crate::core::messages::{BatchLimits, Transfer, TransferResult};
use crate::core::turn::{LockedBody, Turn, reply};

#[derive(Debug)]
pub(crate) enum SourceCommand {
    /// Locks the next messages on a transmission queue.
    Lock {
        queue: QName,
        /// The name patterns of further transmission queues to lock from.
        extra_queues: Arc<[Pattern]>,
        lock_owner: LockOwner,
        limits: BatchLimits,
        responder: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// Releases all locks of `lock_owner`.
    Unlock { lock_owner: LockOwner },
    /// Transfers locked messages in one unit, in order, up to the first that is refused. The rest stay
    /// locked.
    Transfer {
        lock_owner: LockOwner,
        deliveries: VecDeque<Transfer>,
        responder: oneshot::Sender<TransferResult>,
    },
    /// Requests the stored state of a remote source.
    RemoteState { source: String, responder: oneshot::Sender<RemoteState> },
    /// Initialises a remote source's state with the batch number in its sync message.
    RemoteBegin { source: String, q_mgr_id: String, number: u64, responder: oneshot::Sender<Position> },
    /// Writes a remote source's batch as a prepared transaction: durable, but not yet visible.
    RemotePrepare { batch: Box<RemoteBatch>, responder: oneshot::Sender<PreparedOutcome> },
    /// Commits or backs out a prepared batch.
    RemoteDecide { source: String, number: u64, committed: bool, responder: oneshot::Sender<Position> },
    /// Locks the next messages on a queue, without watching it for arrivals. If `queue` is `None`, locks the
    /// next command messages, or nothing while the command server is stopped.
    LockNext {
        queue: Option<QName>,
        lock_owner: LockOwner,
        limits: BatchLimits,
        responder: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// Deletes locked messages and puts others, in one unit.
    ReplaceMessages { exchange: Box<ReplaceMessages>, responder: oneshot::Sender<Result<Position, Reason>> },
}

impl Core {
    pub(super) fn handle_source_command(&mut self, command: SourceCommand, turn: &mut Turn) {
        let followers = self.placement.order.followers();
        match command {
            SourceCommand::Lock { queue, extra_queues, lock_owner, limits, responder } => {
                let BatchLimits { messages_max, bytes_max } = limits;
                let (now, queues) = (turn.qmgr_now(), &mut self.stores.queue_manager);
                let locked = if extra_queues.is_empty() {
                    // Watch on every call, because the queue may have been defined or redefined since the
                    // last one.
                    queues.watch(&queue);
                    queues.lock_next(now, &queue, lock_owner, messages_max, bytes_max)
                } else {
                    queues.drain(queue, &extra_queues);
                    queues.lock_next_of_drained(now, lock_owner, messages_max, bytes_max)
                };
                self.storage.reply_with_locked_messages(locked, responder, turn);
            }
            SourceCommand::Unlock { lock_owner } => {
                self.stores.queue_manager.unlock_all(
                    turn.qmgr_now(),
                    lock_owner,
                    &mut turn.batch,
                    &mut turn.mq_effects,
                );
            }
            SourceCommand::Transfer { lock_owner, deliveries, responder } => {
                let result = transfer(lock_owner, deliveries, &mut self.placement, &mut self.stores, turn);
                let has_followers = self.placement.order.followers() > followers;
                reply(responder, TransferResult { has_followers, ..result });
            }
            SourceCommand::RemoteState { source, responder } => {
                reply(responder, self.remotes.remote_state(&source));
            }
            SourceCommand::RemoteBegin { source, q_mgr_id, number, responder } => {
                self.remotes.init_remote_source(source, q_mgr_id, number, turn);
                reply(responder, turn.batch.position());
            }
            SourceCommand::RemotePrepare { batch, responder } => {
                let mut outcome =
                    self.remotes.prepare_remote_batch(*batch, &mut self.placement, &mut self.stores, turn);
                outcome.result.has_followers = self.placement.order.followers() > followers;
                reply(responder, outcome);
            }
            SourceCommand::RemoteDecide { source, number, committed, responder } => {
                self.remotes.resolve_remote_batch(
                    &source,
                    number,
                    committed,
                    &mut self.placement,
                    &mut self.stores,
                    turn,
                );
                reply(responder, turn.batch.position());
            }
            SourceCommand::LockNext { queue, lock_owner, limits, responder } => {
                lock_next_messages(
                    queue,
                    lock_owner,
                    limits,
                    responder,
                    &self.storage,
                    &mut self.stores,
                    turn,
                );
            }
            SourceCommand::ReplaceMessages { exchange, responder } => {
                let outcome =
                    replace_messages(*exchange, &mut self.placement, &self.storage, &mut self.stores, turn);
                reply(responder, outcome);
            }
        }
    }
}
