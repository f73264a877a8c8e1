//! The source through which a member drains its queue at the hub. The hub has run the exits.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{Mqxqh, QMgrName};
use mqe::DeviceMessage;
use mqe::outbox::OutboxEntry;
use mqe_exits::{Direction, Origin, StableId};
use tokio_util::sync::CancellationToken;

use super::client::CallError;
use super::server::PULL_WAIT_MAX;
use super::wire::PulledEntry;
use super::{Client, RETRY_DELAY, Shard};
use crate::clock;
use crate::core::sharding::{Refused, Routed, RoutedBatch, RoutedNote, RoutedNotes};
use crate::core::{
    BatchLimits, CoreHandle, Delivery, MessageKey, Transfer, TransferResult, to_mq_even_if_expired, trail_of,
};
use crate::settings::HUB_SOURCE;
use crate::source::{
    self, BrowseStep, ChunkKind, Interruption, SourceControl, SourceMessage, TransmissionQueue,
};

/// The sizes of a batch that show a steady stream of messages, but no backlog.
const STREAMING: Range<usize> = 8..500;
/// The interval between pulls from such a stream. A member then syncs less often for its share, however small that is.
const STREAM_INTERVAL: Duration = Duration::from_millis(20);

/// A member's queue at the hub.
#[derive(Debug)]
pub(crate) struct HubQueue {
    client: Client,
    q_mgr: QMgrName,
    control: Arc<SourceControl>,
    /// The core, while the hub responds.
    core: Option<Arc<CoreHandle>>,
    /// The routing details of the entries of the last pull.
    notes: RoutedNotes,
    deleted: Vec<Refused>,
    /// The earliest time for the next pull.
    next_pull: Option<Instant>,
    caught_up: CancellationToken,
}

impl From<CallError> for Interruption {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Stopped => Self::Recovery,
            error => Self::Retry { detail: error.to_string(), after: RETRY_DELAY },
        }
    }
}

impl HubQueue {
    pub(crate) fn new(shard: &Arc<Shard>, q_mgr: QMgrName, control: Arc<SourceControl>) -> Self {
        let client = Client::new(shard, shard.hub);
        Self {
            client,
            q_mgr,
            control,
            core: None,
            notes: Arc::default(),
            deleted: Vec::new(),
            next_pull: None,
            caught_up: shard.caught_up.clone(),
        }
    }

    async fn pull(
        &mut self,
        waits: bool,
        wants_only_cancellations: bool,
    ) -> Result<Vec<SourceMessage>, Interruption> {
        let core = self.core.clone().ok_or(Interruption::Recovery)?;
        self.control.record_progress(PULL_WAIT_MAX);
        let pulled = self.client.pull::<Routed>(&core, true, |pull| {
            pull.waits = waits;
            pull.wants_only_cancellations = wants_only_cancellations;
        });
        let (pull, mut entries) = pulled.await.inspect_err(|_| {
            self.core = None;
            self.caught_up.cancel();
        })?;
        self.deleted = pull.applied;
        let originals: anyhow::Result<Vec<_>> =
            entries.iter_mut().map(|it| it.note.take_original(&mut it.entry)).collect();
        let originals = originals
            .map_err(|error| CallError::Refused(format!("cannot read the hub's entries: {error:#}")))?;
        let notes = entries.iter().zip(&originals).map(|(pulled, original)| {
            let message = &pulled.entry.message;
            let was_accepted = message.is_scheduled()
                || matches!(
                    pulled.note,
                    Routed::Direct { is_retry: true, stub: Some(_), .. }
                        | Routed::Direct { was_held: true, .. }
                );
            let note = RoutedNote {
                note: pulled.note.clone(),
                device: pulled.entry.device,
                origin: pulled.entry.message.origin_qmgr,
                before_exits: original.clone().map(Box::new),
                accepted: was_accepted.then(|| message.clone().into()),
            };
            (pulled.id, note)
        });
        self.notes = Arc::new(notes.collect());
        Ok(entries.into_iter().zip(originals).map(|(entry, original)| to_message(entry, original)).collect())
    }
}

/// Returns an entry as a transmission queue would have it, for the undelivered rule and a dead letter.
fn to_message(
    PulledEntry { id, entry: OutboxEntry { device, message, .. }, .. }: PulledEntry<Routed>,
    before_exits: Option<DeviceMessage>,
) -> SourceMessage {
    let (remote_q_name, remote_q_mgr_name) =
        device.map_or((message.via_queue, message.via_qmgr), |device| message.address(&device));
    let (msg_desc, body) =
        to_mq_even_if_expired(before_exits.as_ref().unwrap_or(&message), clock::now().wall_ms);
    let header = Mqxqh { remote_q_name, remote_q_mgr_name, msg_desc, ..Mqxqh::default() };
    // The id that the exits have seen is not known here.
    let mut original = source::wrap(Origin::new(HUB_SOURCE, Direction::FromMq), header, &[&body])
        .with_stable_id(StableId::default());
    *original.trail_mut() = trail_of(before_exits.as_ref().unwrap_or(&message), device.as_ref());
    let expiry_ms = message.expiry_ms.unwrap_or(0);
    let message = Box::new(message);
    let delivery = match device {
        Some(device) => Delivery::Device { device, message },
        None => Delivery::Queue { message },
    };
    let key = MessageKey::new(id);
    SourceMessage {
        key,
        message: original,
        file: None,
        shared_body: None,
        expiry_ms,
        segments: None,
        routed: Some(delivery),
    }
}

impl TransmissionQueue for HubQueue {
    type Bookmark = SourceMessage;

    async fn open(&mut self, core: &Arc<CoreHandle>) -> Result<(), Interruption> {
        if self.core.replace(Arc::clone(core)).is_none() {
            // The source counts as running only once the hub has responded.
            self.pull(false, true).await?;
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        chunk: ChunkKind,
        limits: BatchLimits,
    ) -> Result<Vec<SourceMessage>, Interruption> {
        let mut fetched = Vec::new();
        // One pull is a whole batch.
        while fetched.is_empty() && chunk != ChunkKind::Next {
            if let Some(at) = self.next_pull.take() {
                tokio::time::sleep_until(at.into()).await;
            }
            fetched = self.pull(chunk == ChunkKind::First && self.caught_up.is_cancelled(), false).await?;
            if fetched.is_empty() {
                self.caught_up.cancel();
            }
            self.next_pull = STREAMING.contains(&fetched.len()).then(|| clock::instant() + STREAM_INTERVAL);
            if chunk == ChunkKind::FirstNoWait {
                break;
            }
        }
        fetched.truncate(limits.messages_max);
        Ok(fetched)
    }

    async fn transfer(&mut self, transfers: VecDeque<Transfer>) -> Result<TransferResult, Interruption> {
        let core = self.core.as_ref().ok_or(Interruption::Recovery)?;
        let batch = RoutedBatch {
            transfers,
            notes: Arc::clone(&self.notes),
            deleted: std::mem::take(&mut self.deleted),
        };
        Ok(core.update(move |core, turn| core.placement.apply_routed(batch, &mut core.stores, turn)).await?.0)
    }

    async fn browse(&mut self) -> Result<BrowseStep<SourceMessage>, Interruption> {
        let overtaking = self.pull(false, true).await?.into_iter();
        Ok(BrowseStep { messages: overtaking.map(|it| (it.clone(), it.message)).collect(), is_last: true })
    }

    fn is_unordered(&self, message: &SourceMessage) -> bool {
        self.notes.get(&message.key.id).is_some_and(|it| matches!(it.note, Routed::FreeClaims { .. }))
    }

    async fn fetch_browsed(&mut self, message: SourceMessage) -> Result<Option<SourceMessage>, Interruption> {
        Ok(Some(message))
    }

    fn q_mgr(&self) -> QMgrName {
        self.q_mgr
    }

    fn is_all_or_nothing(&self) -> bool {
        false
    }

    // The hub sends an entry again until a pull names it.
    async fn release(&mut self) {}

    async fn close(&mut self) {
        self.core = None;
    }
}
