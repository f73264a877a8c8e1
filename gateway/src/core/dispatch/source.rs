//! Applies the commands with which sources, and other readers of local queues, lock and transfer messages.

use std::collections::VecDeque;
use std::sync::Arc;

use mq_wire::{QName, Reason};
use mqsc::Pattern;
use qmgr::LockOwner;
use store::Position;
use tokio::sync::oneshot;

use crate::core::command::{BatchLimits, LockedBody, Transfer, TransferResult};
use crate::core::command_server::Exchange;
use crate::core::delivery::remote::{PreparedOutcome, RemoteBatch, RemoteState};
use crate::core::event_loop::{Core, Turn, reply};

#[derive(Debug)]
pub(crate) enum SourceCommand {
    /// Locks the next messages on a transmission queue.
    Lock {
        queue: QName,
        /// The name patterns of further transmission queues to lock from.
        further: Arc<[Pattern]>,
        holder: LockOwner,
        limits: BatchLimits,
        answer: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// Releases all locks of `holder`.
    Unlock { holder: LockOwner },
    /// Transfers locked messages in one unit, in order, up to the first that is refused. The rest stay
    /// locked.
    Transfer { holder: LockOwner, deliveries: VecDeque<Transfer>, answer: oneshot::Sender<TransferResult> },
    /// Requests the stored state of a remote source.
    RemoteState { source: String, answer: oneshot::Sender<RemoteState> },
    /// Initialises a remote source's state with the batch number in its sync message.
    RemoteBegin { source: String, q_mgr_id: String, number: u64, answer: oneshot::Sender<Position> },
    /// Writes a remote source's batch as a prepared transaction: durable, but not yet visible.
    RemotePrepare { batch: Box<RemoteBatch>, answer: oneshot::Sender<PreparedOutcome> },
    /// Commits or backs out a prepared batch.
    RemoteDecide { source: String, number: u64, committed: bool, answer: oneshot::Sender<Position> },
    /// Locks the next messages on a queue, without watching it for arrivals. If `queue` is `None`, locks the
    /// next command messages, or nothing while the command server is stopped.
    LockNext {
        queue: Option<QName>,
        holder: LockOwner,
        limits: BatchLimits,
        answer: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    },
    /// Deletes locked messages and puts others, in one unit.
    Exchange { exchange: Box<Exchange>, answer: oneshot::Sender<Result<Position, Reason>> },
}

impl Core {
    pub(super) fn source_command(&mut self, command: SourceCommand, turn: &mut Turn) {
        match command {
            SourceCommand::Lock { queue, further, holder, limits, answer } => {
                let BatchLimits { messages_max, bytes_max } = limits;
                let (now, queues) = (turn.qmgr_now(), &mut self.queue_manager);
                let locked = if further.is_empty() {
                    // Watch on every call, because the queue may have been defined or redefined since the
                    // last one.
                    queues.watch(&queue);
                    queues.lock_next(now, &queue, holder, messages_max, bytes_max)
                } else {
                    queues.drain(queue, &further);
                    queues.lock_next_of_drained(now, holder, messages_max, bytes_max)
                };
                self.reply_with_locked(locked, answer, turn);
            }
            SourceCommand::Unlock { holder } => {
                self.queue_manager.unlock_all(turn.qmgr_now(), holder, &mut turn.batch, &mut turn.mq);
            }
            SourceCommand::Transfer { holder, deliveries, answer } => {
                let handed_over = self.transfer(holder, deliveries, turn);
                reply(answer, handed_over);
            }
            SourceCommand::RemoteState { source, answer } => {
                reply(answer, self.remote_state(&source));
            }
            SourceCommand::RemoteBegin { source, q_mgr_id, number, answer } => {
                self.remote_begin(source, q_mgr_id, number, turn);
                reply(answer, turn.batch.position());
            }
            SourceCommand::RemotePrepare { batch, answer } => {
                let outcome = self.remote_prepare(*batch, turn);
                reply(answer, outcome);
            }
            SourceCommand::RemoteDecide { source, number, committed, answer } => {
                self.remote_decide(&source, number, committed, turn);
                reply(answer, turn.batch.position());
            }
            SourceCommand::LockNext { queue, holder, limits, answer } => {
                self.lock_next(queue, holder, limits, answer, turn);
            }
            SourceCommand::Exchange { exchange, answer } => {
                let outcome = self.exchange(*exchange, turn);
                reply(answer, outcome);
            }
        }
    }
}
