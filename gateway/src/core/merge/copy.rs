//! Reads the store directory of a lost history, without modifying it.

use std::path::Path;

use mq_wire::QMgrName;
use mqe::area::{Area, AreaSettings, KeptMessage, PendingReport, device_of_owner};
use mqe::outbox::{Outbox, is_outbox};
use mqe::{DeviceName, StoreIdentity};
use qmgr::{QueueOrigin, StoredQueues};
use store::{Batch, Id, Journal, Location, OpenOptions, Record, RecoveredMessage, Store};

use super::report::Outcome;
use crate::clock;
use crate::core::segments::is_stored_segment;
use crate::core::storage::durable::DurabilityNotifier;
use crate::core::unit::tokens::ReplyTokens;

/// The content of a copy. Only the index entries of its messages are in memory.
#[derive(Debug)]
pub(in crate::core) struct StoreCopy {
    journal: Journal,
    area: Area,
    outbox: Outbox,
    queues: StoredQueues,
    pub(super) tokens: ReplyTokens,
    /// The messages that may have been committed after the fork, in the order in which they were put.
    pub(in crate::core) lost: Vec<RecoveredMessage>,
    /// The messages that were committed before the fork.
    pub(super) shared: Vec<RecoveredMessage>,
}

/// The destination of a message, by name, because owner ids can differ between the histories.
#[derive(Debug)]
pub(in crate::core) enum Owner {
    Device {
        name: DeviceName,
        is_parked: bool,
        pending: Option<PendingReport>,
    },
    /// A message that was held or current.
    Kept(KeptMessage),
    Queue(QueueOrigin),
    Outbox(String),
    /// A segment of an incomplete message. The retry of its dead letter joins it with any others.
    Segment,
}

/// A message to add to the store.
#[derive(Debug)]
pub(super) struct LostMessage {
    pub(super) owner: Owner,
    pub(super) record: Record,
    /// The expiry time in wall-clock milliseconds, or 0 for none.
    pub(super) expiry_ms: u64,
}

impl StoreCopy {
    pub(in crate::core) fn open(directory: &Path, from: Location) -> anyhow::Result<Self> {
        // The journal would open any other directory as an empty store.
        anyhow::ensure!(
            directory.join("format").exists(),
            "{} is not a store directory",
            directory.display()
        );

        let options = OpenOptions::new(directory, DurabilityNotifier::new().0);
        let (journal, recovered) = Journal::open_unchanged(options)?;
        let now = clock::now();
        let mut discarded = Batch::detached(1);
        let settings = AreaSettings::new(QMgrName::BLANK, StoreIdentity([0; 16]));
        let area = Area::new(settings, &recovered, now.into(), &mut discarded)?;
        let outbox = Outbox::new(&[], &recovered, &mut discarded)?;
        let queues = StoredQueues::decode(&recovered, now.into())?;
        let tokens = ReplyTokens::recover(&recovered);
        let uncommitted = journal.uncommitted_at(from)?;
        let from = Location { record: 0, ..from };
        let is_lost =
            |message: &RecoveredMessage| message.place >= from || uncommitted.contains(&message.place);
        let (mut lost, shared): (Vec<_>, Vec<_>) = recovered.messages.into_iter().partition(is_lost);
        // The remote queue manager may have committed a prepared batch.
        lost.extend(recovered.prepared.into_iter().flat_map(|unit| unit.messages));
        lost.sort_by_cached_key(|message| {
            (area.original_of(message.id).map_or(message.order, Id::as_u64), message.id)
        });
        Ok(Self { journal, area, outbox, queues, tokens, lost, shared })
    }

    /// Returns a message's destination, or the reason why it is skipped.
    pub(in crate::core) fn owner(&self, message: &RecoveredMessage) -> Result<Owner, Outcome> {
        if !message.persistent {
            return Err(Outcome::NonPersistent);
        }
        if (1..=clock::now().wall_ms).contains(&message.expiry_ms) {
            return Err(Outcome::Expired);
        }

        let owner = if is_stored_segment(message) {
            Some(Owner::Segment)
        } else if is_outbox(message.owner) {
            let source = self.outbox.targets().find(|source| self.outbox.lane(source, message.id).is_some());
            source.map(|source| Owner::Outbox(source.to_owned()))
        } else if let Some(number) = device_of_owner(message.owner) {
            let pending = self.area.pending_report(message.id);
            let is_removed = self.area.is_being_purged(number, message.id)
                || self.area.is_redundant(message.id)
                || matches!(
                    pending,
                    Some(PendingReport::Delivered | PendingReport::Expired | PendingReport::Displaced)
                );
            let kept = self.area.kept_message(message.id).filter(|_| !is_removed);
            if let Some(kept) = kept {
                return Ok(Owner::Kept(kept));
            }
            let name = if is_removed { None } else { self.area.name_of(number) };
            name.map(|name| Owner::Device { name, is_parked: self.area.device(&name).is_none(), pending })
        } else {
            self.queues.origin(message).map(Owner::Queue)
        };
        owner.ok_or(Outcome::Removed)
    }

    pub(super) fn device(&self, message: &RecoveredMessage) -> Option<DeviceName> {
        self.area.name_of(device_of_owner(message.owner)?)
    }

    pub(in crate::core) fn read(&self, message: &RecoveredMessage) -> Result<Record, Outcome> {
        let body = self.journal.body(message.id, message.place);
        body.read().map_err(|error| Outcome::unreadable(&error))
    }
}

impl Owner {
    /// Returns the outcome if the store has the same devices and queues as the copy.
    pub(super) fn expected_outcome(&self) -> Outcome {
        match self {
            Self::Device { pending: Some(PendingReport::DeadLetter(_)), .. } | Self::Segment => {
                Outcome::DeadLetter
            }
            Self::Device { is_parked: true, .. } => Outcome::Parked,
            Self::Device { .. } | Self::Kept(_) => Outcome::Device,
            Self::Queue(_) => Outcome::Queue,
            Self::Outbox(_) => Outcome::Outbox,
        }
    }
}
