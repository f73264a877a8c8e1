//! The source for transmission queues of the embedded queue manager. It drains them with core commands: lock,
//! transfer, unlock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use mq_wire::{Coding, DecodeError, FormatName, Mqmd, QMgrName, QName, Reader, Reason};
use mqe_exits::{Direction, Origin};
use qmgr::{LockOwner, QueuePosition, QueueView};
use store::StoreError;
use tokio::sync::{Notify, oneshot};

use super::listener::{ChunkKind, Interruption, SourceMessage, TransmissionQueue};
use super::waiting::{BrowseStep, CANCELLATION_BYTES_MAX, STEP_MESSAGES_MAX};
use super::{RETRY_AFTER, SourceControl};
use crate::core::{
    BatchLimits, BodyBudget, Command, Core, CoreHandle, Lane, LockedBody, MemoryPermit, MessageKey,
    QueueEntry, SourceCommand, Transfer, TransferResult,
};
use crate::settings::SourceQueues;

/// The interval at which an idle source polls its queue, which shows that it is alive.
const POLL_EVERY: Duration = Duration::from_secs(10);

/// A transmission queue of the embedded queue manager.
#[derive(Debug)]
pub(crate) struct LocalQueue {
    q_mgr: QMgrName,
    queues: SourceQueues,
    origin: Origin,
    lock_owner: LockOwner,
    bodies: BodyBudget,
    /// Notified when a message arrives on the queue.
    message_arrived: Arc<Notify>,
    control: Arc<SourceControl>,
    core: Option<Arc<CoreHandle>>,
    /// The memory permit for the current batch.
    permit: Option<MemoryPermit>,
    /// The queues that remain to be browsed, with the position reached in each.
    to_browse: Vec<(QName, Option<QueuePosition>)>,
}

impl LocalQueue {
    pub(crate) fn new(
        q_mgr: QMgrName,
        queues: SourceQueues,
        lock_owner: LockOwner,
        bodies: BodyBudget,
        message_arrived: Arc<Notify>,
        control: Arc<SourceControl>,
    ) -> Self {
        let origin = Origin::new(&queues.main.to_string(), Direction::FromMq).local();
        Self {
            q_mgr,
            queues,
            origin,
            lock_owner,
            bodies,
            message_arrived,
            control,
            core: None,
            permit: None,
            to_browse: Vec::new(),
        }
    }

    fn core(&self) -> Result<&Arc<CoreHandle>, Interruption> {
        self.core.as_ref().ok_or(Interruption::Recovery)
    }

    async fn lock(&self, limits: BatchLimits) -> Result<Vec<LockedBody>, Interruption> {
        let SourceQueues { main: queue, further: extra_queues } = self.queues.clone();
        let lock_owner = self.lock_owner;
        let lock = |responder| {
            Command::Source(SourceCommand::Lock { queue, extra_queues, lock_owner, limits, responder })
        };
        let locked = self.core()?.call(Lane::Request, lock).await?;
        self.control.record_progress(POLL_EVERY);
        if queue == crate::core::redrive_queue() && matches!(locked, Err(Reason::UNKNOWN_OBJECT_NAME)) {
            // The re-drive queue is defined with its first message.
            return Ok(Vec::new());
        }
        locked.map_err(|reason| Interruption::Retry {
            detail: format!("cannot read the transmission queue {queue}: {}", super::explain(reason)),
            after: RETRY_AFTER,
        })
    }

    async fn queues_with_messages(&self) -> Result<Vec<QName>, Interruption> {
        let queues = self.queues.clone();
        if queues.further.is_empty() {
            return Ok(vec![queues.main]);
        }
        let is_drained = move |view: &QueueView| {
            view.name == queues.main || view.transmission && queues.contains(view.name)
        };
        let list = move |core: &Core| {
            core.stores
                .queue_manager
                .queues()
                .filter(|view| view.depth > 0 && is_drained(view))
                .map(|view| view.name)
                .collect()
        };
        Ok(self.core()?.query(list).await?)
    }

    async fn read(&mut self, locked: Vec<LockedBody>) -> Result<Vec<SourceMessage>, Interruption> {
        let core = Arc::clone(self.core()?);
        // One permit covers the whole batch, until it is transferred.
        self.permit = self.bodies.acquire(locked.iter().map(|locked| locked.length).sum()).await;
        let mut fetched = Vec::with_capacity(locked.len());
        for locked in locked {
            let id = locked.body.id();
            match read_message(self.origin.clone(), locked).await {
                Ok(message) => fetched.push(message),
                // The unreadable message stays locked, so that it does not block the others.
                Err(error) => {
                    let description = format!("message {id} on {}: {error}", self.queues.main);
                    core.send(Lane::Control, Command::Damaged { id, description }).await?;
                }
            }
        }
        Ok(fetched)
    }
}

impl TransmissionQueue for LocalQueue {
    type Bookmark = QueueEntry;

    async fn open(&mut self, core: &Arc<CoreHandle>) -> Result<(), Interruption> {
        if !self.core.as_ref().is_some_and(|current| Arc::ptr_eq(current, core)) {
            // The core has restarted, so the old locks are gone.
            self.permit = None;
            self.core = Some(Arc::clone(core));
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        chunk: ChunkKind,
        limits: BatchLimits,
    ) -> Result<Vec<SourceMessage>, Interruption> {
        if chunk == ChunkKind::Next {
            // The first lock command already fetched a whole batch.
            return Ok(Vec::new());
        }
        loop {
            let arrived = Arc::clone(&self.message_arrived);
            let locked = self.lock(limits).await?;
            if locked.is_empty() {
                if chunk == ChunkKind::FirstNoWait {
                    return Ok(Vec::new());
                }
                let _ = tokio::time::timeout(POLL_EVERY, arrived.notified()).await;
                continue;
            }
            let fetched = self.read(locked).await?;
            if !fetched.is_empty() {
                return Ok(fetched);
            }
        }
    }

    async fn transfer(&mut self, deliveries: VecDeque<Transfer>) -> Result<TransferResult, Interruption> {
        let lock_owner = self.lock_owner;
        let transfer =
            |responder| Command::Source(SourceCommand::Transfer { lock_owner, deliveries, responder });
        let result = self.core()?.call(Lane::Completion, transfer).await?;
        if result.remaining.is_empty() {
            self.permit = None;
        }
        Ok(result)
    }

    async fn browse(&mut self) -> Result<BrowseStep<QueueEntry>, Interruption> {
        let core = Arc::clone(self.core()?);
        if self.to_browse.is_empty() {
            self.to_browse =
                self.queues_with_messages().await?.into_iter().map(|queue| (queue, None)).collect();
        }
        let mut messages = Vec::new();
        if let Some((queue, after)) = self.to_browse.pop() {
            let (responder, bodies) = oneshot::channel();
            let browse = core.update(move |core, turn| {
                core.browse_queue(queue, after, STEP_MESSAGES_MAX, responder, turn)
            });
            // A queue that was deleted meanwhile has no messages.
            let positions = browse.await?.0.unwrap_or_default();
            if positions.len() == STEP_MESSAGES_MAX {
                self.to_browse.push((queue, positions.last().copied()));
            }
            let bodies = bodies.await.ok().and_then(Result::ok).unwrap_or_default();
            for (position, body) in positions.into_iter().zip(bodies) {
                let entry = QueueEntry { queue, position, id: body.body.id() };
                // An unreadable message is reported in its turn.
                if body.length <= CANCELLATION_BYTES_MAX
                    && let Ok(read) = read_message(self.origin.clone(), body).await
                {
                    messages.push((entry, read.message));
                }
            }
        }
        Ok(BrowseStep { messages, is_last: self.to_browse.is_empty() })
    }

    async fn fetch_browsed(&mut self, entry: QueueEntry) -> Result<Option<SourceMessage>, Interruption> {
        let lock_owner = self.lock_owner;
        let (responder, locked) = oneshot::channel();
        self.core()?.update(move |core, turn| core.lock_entry(entry, lock_owner, responder, turn)).await?;
        let locked = locked.await.map_err(|_| Interruption::Recovery)?.unwrap_or_default();
        Ok(self.read(locked).await?.pop())
    }

    fn q_mgr(&self) -> QMgrName {
        self.q_mgr
    }

    fn is_all_or_nothing(&self) -> bool {
        false
    }

    async fn release(&mut self) {
        self.permit = None;
        if let Some(core) = &self.core {
            // Unlock everything, because a cancelled lock request may have locked unknown messages. If the
            // core has restarted, the locks are already gone.
            let _ = core
                .send(
                    Lane::Completion,
                    Command::Source(SourceCommand::Unlock { lock_owner: self.lock_owner }),
                )
                .await;
        }
    }

    async fn close(&mut self) {
        self.release().await;
        self.core = None;
    }
}

/// The reason a locked message is unreadable.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("invalid message descriptor: {0}")]
    Descriptor(#[from] DecodeError),
}

/// Reads a locked message for the exits.
async fn read_message(origin: Origin, locked: LockedBody) -> Result<SourceMessage, ReadError> {
    let (key, expiry_ms) = (MessageKey::new(locked.body.id().as_u64()), locked.expiry_ms);
    let (record, shared_body) = crate::core::read_shareable(locked.body).await?.into_parts();
    let mut descriptor = Mqmd::decode(&mut Reader::new(&record.envelope, Coding::NATIVE))?;
    // Use the remaining expiry, as MQGET would.
    if expiry_ms != 0 {
        descriptor.expiry = crate::clock::remaining_expiry(expiry_ms);
    }
    // The file no longer holds the tail of the data if headers change places.
    let file = record.file.filter(|_| descriptor.format != FormatName::RF_HEADER_2);
    let message = super::headers::from_queue(origin, descriptor, record.body);
    Ok(SourceMessage {
        key,
        message,
        file,
        shared_body: Some(shared_body),
        expiry_ms,
        routed: None,
        segments: None,
    })
}
