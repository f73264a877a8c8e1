//! One iteration of the event loop: its time, its open batch, and the responses that wait for that batch.

use std::collections::HashSet;
use std::time::Instant;

use jiff::Timestamp;
use mq_wire::{Luwid, Reason};
use mqe::area::AreaEffect;
use qmgr::{CallId, ConnId, Effect};
use store::{Batch, BodyRef, DiskSpace, Id, Location, Position};
use tokio::sync::oneshot;

use crate::clock::ClockReading;

/// The reply channel for [`ChannelCommand::Next`].
pub(crate) type NextMessagesResponder = oneshot::Sender<Result<Option<NextMessages>, Reason>>;

/// The next messages of a channel's batch.
#[derive(Debug)]
pub(crate) struct NextMessages {
    pub(crate) luwid: Luwid,
    /// The sequence number that precedes the first message in `messages` that belongs to the batch.
    pub(crate) previous_sequence: u32,
    /// The messages, each with whether it is persistent.
    pub(crate) messages: Vec<(LockedBody, bool)>,
    /// The messages that have turned out to be duplicates, and must be discarded.
    pub(crate) withdrawn: Vec<Id>,
    /// Whether there is nothing more to add now, because the batch is full or the queue is empty.
    pub(crate) is_last: bool,
    /// Whether the batch is full.
    pub(crate) is_batch_full: bool,
    /// The position that must be durable before the partner is asked to confirm the batch.
    pub(crate) after_durable: Position,
}

/// A reference to the body of a locked message.
#[derive(Debug)]
pub(crate) struct LockedBody {
    pub(crate) body: BodyRef,
    /// The length of the data, in bytes.
    pub(crate) length: usize,
    /// The expiry time in wall-clock milliseconds, or 0 for none.
    pub(crate) expiry_ms: u64,
}

/// A batch of outbox entries to put.
#[derive(Debug)]
pub(crate) struct NextBatch {
    pub(crate) number: u64,
    pub(crate) entries: Vec<NextEntry>,
    pub(crate) after_durable: Position,
    /// The time at which held entries may be retried.
    pub(crate) retry_at: Option<Instant>,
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
    /// Whether it has turned out to be a duplicate, and must be discarded.
    pub(crate) is_withdrawn: bool,
}

/// The reply channel for a lock request.
pub(super) type LockReply = oneshot::Sender<Result<Vec<LockedBody>, Reason>>;

/// A pending response to an outbox task: the reply channel, the batch number, the entries (each with its
/// ordering key and whether a device awaits it), and the time when deferred entries are retried.
pub(super) type PendingOutboxReply =
    (oneshot::Sender<NextBatch>, u64, Vec<(Id, Location, u64, bool)>, Option<Instant>);

/// The output of one event loop iteration: the open batch, and the responses to send when it is submitted.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(super) now: ClockReading,
    pub(super) disk_space: DiskSpace,
    /// Whether the service has started and is not yet stopping.
    pub(super) is_serving: bool,
    pub(super) batch: Batch,
    pub(super) mq_effects: Vec<Effect>,
    /// The number of effects in `mq` that were already checked and must wait for the batch.
    pub(super) mq_effects_checked: usize,
    pub(super) area_effects: Vec<AreaEffect>,
    /// Lock requests to respond to after the batch is submitted, when the bodies are readable.
    pub(super) pending_lock_replies: Vec<(LockReply, Vec<qmgr::LockedMessage>)>,
    /// Messages to send to channel tasks after the batch is submitted.
    pub(super) channels: Vec<(NextMessagesResponder, qmgr::ChannelBatch)>,
    /// Entries to send to outbox tasks after the batch is submitted.
    pub(super) outbox: Vec<PendingOutboxReply>,
    /// The asynchronous puts. Their responses are not held here, because the connection's next response waits
    /// for the disk instead.
    pub(super) async_puts: HashSet<(ConnId, CallId)>,
    /// The time when the batch was opened.
    pub(super) opened_at: Instant,
    /// Whether the batch must be submitted as soon as possible. Otherwise it may stay open for
    /// [`BATCH_LINGER`].
    pub(super) urgent: bool,
    /// Whether compaction relocated messages in this batch. They are readable only after it is submitted.
    pub(super) has_relocations: bool,
}

impl Turn {
    pub(super) fn qmgr_now(&self) -> qmgr::Now {
        qmgr::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }

    pub(super) fn mqe_now(&self) -> mqe::Now {
        mqe::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }
}

/// Sends a response to a task. A dropped receiver is ignored, because it means a closed connection or a
/// shutdown.
pub(super) fn reply<T>(responder: oneshot::Sender<T>, value: T) {
    drop(responder.send(value));
}

/// Formats a wall-clock time for display.
pub(super) fn format_time(wall_ms: u64) -> String {
    let time = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| "at an unknown time".to_owned(), |time| format!("{time:.0}"))
}
