//! Tracks free disk space, and applies the relocations that compaction makes.

use mqe::outbox::is_outbox;
use store::{DiskSpace, MovedMessage, OwnerId};

use super::Storage;
use crate::core::segments::is_segment_owner;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::core::watch;

/// The bit of an `OwnerId` that is set for records of the device store. If the next bit is also set, the
/// record belongs to an outbox. Records without it belong to the queue manager
/// (architecture.md#store-keys-and-owners).
const AREA_OWNER_BIT: u64 = 1 << 63;

/// The disk space state, as published to other tasks.
#[derive(Debug)]
pub(in crate::core) struct SpaceMonitor {
    disk_space: watch::Sender<DiskSpace>,
    /// Whether the device store needs a new measurement of the stored bytes.
    pub(super) needs_measuring: bool,
}

impl SpaceMonitor {
    pub(in crate::core) fn new() -> Self {
        Self { disk_space: watch::channel(DiskSpace::Enough).0, needs_measuring: true }
    }

    pub(in crate::core) fn subscribe(&self) -> watch::Receiver<DiskSpace> {
        self.disk_space.receiver()
    }

    pub(in crate::core) fn disk_space(&self) -> DiskSpace {
        *self.disk_space.get()
    }
}

impl Storage {
    /// Notifies the queue manager, the device store and other tasks when the disk fills up or has space
    /// again.
    pub(in crate::core) fn check_disk_space(&mut self, stores: &mut Stores) {
        let disk_space = self.store.room();
        if disk_space == self.space.disk_space() {
            return;
        }

        match disk_space {
            DiskSpace::Short if self.lease.as_ref().is_some_and(|lease| lease.is_full()) => {
                tracing::error!(
                    "the store has reached [ha] bytes_max; refusing new messages, while delivery continues"
                );
            }
            DiskSpace::Short => tracing::error!(
                "the disk is full; refusing new messages until space is freed, while delivery continues"
            ),
            DiskSpace::Enough => tracing::warn!("disk space is available again; accepting new messages"),
        }
        stores.queue_manager.set_disk_space(disk_space);
        stores.area.set_disk_space(disk_space);
        self.space.disk_space.update(|known| *known = disk_space);
    }

    /// Updates the device store's count of stored bytes, if that is due. No batch may be open.
    pub(in crate::core) fn measure_stored_bytes(&mut self, stores: &mut Stores) {
        if std::mem::take(&mut self.space.needs_measuring) {
            stores.area.limit_stored_bytes(self.store.message_bytes_bound().unwrap_or(u64::MAX));
        }
    }

    /// Adds the records that compaction has read to the batch.
    pub(in crate::core) fn compact(&mut self, stores: &mut Stores, turn: &mut Turn) {
        let (queue_manager, area, outbox) = (&mut stores.queue_manager, &mut stores.area, &mut stores.outbox);
        let mut dispatch = |moved: &MovedMessage| match moved.owner {
            owner if is_segment_owner(owner) => stores.segments.moved(moved),
            owner if is_outbox(owner) => outbox.moved(moved),
            // The store tracks the new location of an offloaded message, unless a load has already read the
            // old one.
            OwnerId(owner) if owner & AREA_OWNER_BIT != 0 => {
                area.moved(moved) || !area.is_loading(moved.owner)
            }
            _ => queue_manager.moved(moved),
        };
        let before = turn.batch.bytes();
        self.store.compact(&mut turn.batch, &mut dispatch);
        // The store may have finished measuring a segment.
        self.space.needs_measuring = true;
        let moved = turn.batch.bytes() > before;
        turn.has_relocations |= moved;
        turn.urgent |= moved;
    }
}
