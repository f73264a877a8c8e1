//! Tracks free disk space, and applies the relocations that compaction makes.

use mqe::outbox::is_outbox;
use store::{Moved, OwnerId, Room};

use crate::core::watch;
use crate::core::event_loop::{Core, Turn};

/// The owner bit for the device store. If the next bit is also set, the owner is an outbox. Owners without it
/// belong to the queue manager (architecture.md#store-keys-and-owners).
const OF_AREA: u64 = 1 << 63;

/// The disk space state, as published to other tasks.
#[derive(Debug)]
pub(in crate::core) struct Space {
    room: watch::Sender<Room>,
    /// Whether the device store needs a new measurement of the stored bytes.
    pub(in crate::core) needs_measuring: bool,
}

impl Space {
    pub(in crate::core) fn new() -> Self {
        Self { room: watch::channel(Room::Enough).0, needs_measuring: true }
    }

    pub(in crate::core) fn watch(&self) -> watch::Receiver<Room> {
        self.room.receiver()
    }

    pub(in crate::core) fn room(&self) -> Room {
        *self.room.look()
    }
}

impl Core {
    /// Notifies the queue manager, the device store and other tasks when the disk fills up or has space
    /// again.
    pub(in crate::core) fn look_at_room(&mut self) {
        let room = self.store.room();
        if room == self.space.room() {
            return;
        }
        match room {
            Room::Short if self.wiring.lease.as_ref().is_some_and(|lease| lease.is_full()) => {
                tracing::error!(
                    "the store has reached [ha] bytes_max; refusing new messages, while delivery continues"
                );
            }
            Room::Short => tracing::error!(
                "the disk is full; refusing new messages until space is freed, while delivery continues"
            ),
            Room::Enough => tracing::warn!("disk space is available again; accepting new messages"),
        }
        self.queue_manager.set_room(room);
        self.area.set_room(room);
        self.space.room.change(|known| *known = room);
    }

    /// Updates the device store's count of stored bytes, if that is due. No batch may be open.
    pub(in crate::core) fn measure_stored_bytes(&mut self) {
        if std::mem::take(&mut self.space.needs_measuring) {
            let stat = self.store.stat();
            self.area.set_stored_bytes((stat.body_files > 0).then(|| stat.live_bytes + stat.body_bytes));
        }
    }

    /// Adds the records that compaction has read to the batch.
    pub(in crate::core) fn compact(&mut self, turn: &mut Turn) {
        let (queue_manager, area, outbox) = (&mut self.queue_manager, &mut self.area, &mut self.outbox);
        let mut dispatch = |moved: &Moved| match moved.owner {
            owner if is_outbox(owner) => outbox.moved(moved),
            // The store tracks the new location of an offloaded message, unless a load has already read the
            // old one.
            OwnerId(owner) if owner & OF_AREA != 0 => area.moved(moved) || !area.is_loading(moved.owner),
            _ => queue_manager.moved(moved),
        };
        let before = turn.batch.bytes();
        self.store.compact(&mut turn.batch, &mut dispatch);
        let moved = turn.batch.bytes() > before;
        turn.moved |= moved;
        turn.hurry |= moved;
    }
}
