//! The journal's append offset. It is shared by the core, which lays out batches, and the committer, which
//! appends a mark group when idle.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::layout::{Layout, Spot};

/// The offset of the next group, and the reservations that prevent it from moving.
#[derive(Debug)]
pub(crate) struct Head {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    layout: Layout,
    /// Whether the core is laying out a batch at this offset.
    taken: bool,
    /// The number of checkpoints taken at this offset that the committer has not received yet.
    promised: u32,
}

impl Head {
    pub(crate) fn new(layout: Layout) -> Self {
        Self { state: Mutex::new(State { layout, taken: false, promised: 0 }) }
    }

    /// Reserves the layout for a batch, when its first record is added.
    pub(crate) fn take(&self) -> Layout {
        let mut state = self.lock();
        state.taken = true;
        state.layout
    }

    /// Stores the layout as it is after a submitted batch, and ends the reservation.
    pub(crate) fn give_back(&self, layout: Layout) {
        let mut state = self.lock();
        state.layout = layout;
        state.taken = false;
    }

    /// Ends the reservation of a batch that was dropped without being submitted. Called when a new batch
    /// begins.
    pub(crate) fn release(&self) {
        self.lock().taken = false;
    }

    /// Allocates a block for a mark group, if the journal is written up to `written` and that offset is not
    /// reserved.
    pub(crate) fn take_mark(&self, written: Spot) -> Option<Spot> {
        let mut state = self.lock();
        if state.taken || state.promised > 0 || state.layout.spot() != written {
            return None;
        }
        state.layout.take_mark()
    }

    /// Switches to the next segment, whose first block is for a mark group, and returns the end of the old
    /// segment. Returns `None` while a batch or a pending checkpoint has reserved the current offset.
    pub(crate) fn leave_segment(&self) -> Option<Spot> {
        let mut state = self.lock();
        if state.taken || state.promised > 0 {
            return None;
        }
        Some(state.layout.leave_segment())
    }

    /// Returns the offset of the next group for a checkpoint. No mark group is appended until
    /// [`Head::captured`] is called.
    pub(crate) fn promise(&self) -> Spot {
        let mut state = self.lock();
        state.promised += 1;
        state.layout.spot()
    }

    /// Ends a checkpoint's reservation, once the committer has received the checkpoint.
    pub(crate) fn captured(&self) {
        let mut state = self.lock();
        state.promised = state.promised.saturating_sub(1);
    }

    /// Returns the offset of the next group.
    pub(crate) fn spot(&self) -> Spot {
        self.lock().layout.spot()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
