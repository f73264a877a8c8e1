//! The journal's append offset. It is shared by the core, which lays out batches, and the committer, which
//! appends a sync marker when idle.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::format::PLAIN_VERSION;
use crate::layout::{JournalOffset, Layout};
use crate::planted::{Bug, is_injected};
use crate::recent_bodies::RecentBodies;

/// The offset of the next group, and the reservations that prevent it from moving.
#[derive(Debug)]
pub(crate) struct JournalHead {
    id: AtomicU64,
    /// Whether the store's format durably allows compact messages.
    allows_compact: AtomicBool,
    state: Mutex<State>,
    recent_bodies: Mutex<RecentBodies>,
}

#[derive(Debug)]
struct State {
    layout: Layout,
    /// Whether the core is laying out a batch at this offset.
    has_open_batch: bool,
    /// The number of checkpoints taken at this offset that the committer has not received yet.
    pending_checkpoints: u32,
}

impl JournalHead {
    pub(crate) fn new(layout: Layout) -> Self {
        Self {
            id: AtomicU64::new(new_id()),
            allows_compact: AtomicBool::new(true),
            state: Mutex::new(State { layout, has_open_batch: false, pending_checkpoints: 0 }),
            recent_bodies: Mutex::default(),
        }
    }

    /// Returns a number that is unique in the process, and changes whenever a location that was assigned may be
    /// assigned again.
    pub(crate) fn id(&self) -> u64 {
        self.id.load(Ordering::Relaxed)
    }

    /// Sets the version in the `format` file, which limits the records that batches may use.
    pub(crate) fn set_format(&self, version: u32) {
        self.allows_compact.store(version > PLAIN_VERSION, Ordering::Release);
    }

    pub(crate) fn allows_compact(&self) -> bool {
        self.allows_compact.load(Ordering::Acquire) || is_injected(Bug::CompactBeforeUpgrade)
    }

    pub(crate) fn recent_bodies(&self) -> MutexGuard<'_, RecentBodies> {
        self.recent_bodies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves the layout for a batch, when its first record is added.
    pub(crate) fn begin_batch(&self) -> Layout {
        let mut state = self.lock();
        state.has_open_batch = true;
        state.layout
    }

    /// Stores the layout as it is after a submitted batch, and ends the reservation.
    pub(crate) fn finish_batch(&self, layout: Layout) {
        let mut state = self.lock();
        state.layout = layout;
        state.has_open_batch = false;
    }

    /// Ends the reservation of a batch that was dropped without being submitted. Called when a new batch
    /// begins.
    pub(crate) fn cancel_batch(&self) {
        if std::mem::take(&mut self.lock().has_open_batch) {
            self.id.store(new_id(), Ordering::Relaxed);
        }
    }

    /// Allocates a block for a sync marker, if the journal is written up to `written` and that offset is not
    /// reserved.
    pub(crate) fn allocate_sync_marker(&self, written: JournalOffset) -> Option<JournalOffset> {
        let mut state = self.lock();
        if state.has_open_batch || state.pending_checkpoints > 0 || state.layout.next_offset() != written {
            return None;
        }
        state.layout.allocate_sync_marker()
    }

    /// Switches to the next segment, whose first block is for a sync marker, and returns the end of the old
    /// segment. Returns `None` while a batch or a pending checkpoint has reserved the current offset.
    pub(crate) fn roll_segment(&self) -> Option<JournalOffset> {
        let mut state = self.lock();
        if state.has_open_batch || state.pending_checkpoints > 0 {
            return None;
        }
        Some(state.layout.roll_segment())
    }

    /// Returns the offset of the next group for a checkpoint. No sync marker is appended until
    /// [`JournalHead::unpin`] is called.
    pub(crate) fn pin_for_checkpoint(&self) -> JournalOffset {
        let mut state = self.lock();
        state.pending_checkpoints += 1;
        state.layout.next_offset()
    }

    /// Ends a checkpoint's reservation, once the committer has received the checkpoint.
    pub(crate) fn unpin(&self) {
        let mut state = self.lock();
        state.pending_checkpoints = state.pending_checkpoints.saturating_sub(1);
    }

    /// Returns the offset of the next group.
    pub(crate) fn next_offset(&self) -> JournalOffset {
        self.lock().layout.next_offset()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn new_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
