//! Room and compaction as the core sees them: whether new messages are taken, and what moved to another place.

use mqe::outbox::is_outbox;
use store::{Moved, OwnerId, Room};

use crate::core::newest;
use crate::core::turn::{Core, Turn};

/// Owners with this bit are the area's, or with the next one too the outbox's; the others are the queue manager's
/// (architecture.md, keys and owners).
const OF_AREA: u64 = 1 << 63;

/// Whether there is room, as the tasks around the core see it.
#[derive(Debug)]
pub(in crate::core) struct Space {
    room: newest::Sender<Room>,
    /// Whether the device store needs a new measurement of the stored bytes.
    pub(in crate::core) needs_measuring: bool,
}

impl Space {
    pub(in crate::core) fn new() -> Self {
        Self { room: newest::channel(Room::Enough).0, needs_measuring: true }
    }

    pub(in crate::core) fn watch(&self) -> newest::Receiver<Room> {
        self.room.receiver()
    }

    pub(in crate::core) fn room(&self) -> Room {
        *self.room.look()
    }
}

impl Core {
    /// Tells queue manager and area when there is no room for new messages any more, or again.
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

    /// Tells the device store how many bytes are stored, if that is due. No batch may be open.
    pub(in crate::core) fn measure_stored_bytes(&mut self) {
        if std::mem::take(&mut self.space.needs_measuring) {
            let stat = self.store.stat();
            self.area.set_stored_bytes((stat.body_files > 0).then(|| stat.live_bytes + stat.body_bytes));
        }
    }

    /// Adds what compaction has read to the batch.
    pub(in crate::core) fn compact(&mut self, turn: &mut Turn) {
        let (queue_manager, area, outbox) = (&mut self.queue_manager, &mut self.area, &mut self.outbox);
        let mut dispatch = |moved: &Moved| match moved.owner {
            owner if is_outbox(owner) => outbox.moved(moved),
            // The store itself finds an offloaded message at its new place, unless a load has already looked.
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
