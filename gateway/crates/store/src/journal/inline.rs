//! Lets tests take the turns of the committer themselves.

use std::sync::Arc;

use super::committer::Committer;
use super::shared::Shared;
use super::{Journal, OpenOptions, Threads, Worker};
use crate::files::Files;
use crate::{Recovered, StoreError};

impl Journal {
    /// Opens on other files, with the committer's turns left to the caller.
    pub(super) fn open_inline(
        files: Arc<dyn Files>,
        options: &OpenOptions,
    ) -> Result<(Self, Recovered), StoreError> {
        Self::open_on(files, options.clone(), None, Threads::Inline)
    }

    /// One turn of the committer, if it has no thread.
    pub(super) fn turn_inline(&mut self) {
        self.inline(|committer, shared| committer.turn(shared.take()));
    }

    /// What the committer does after a while without work.
    pub(super) fn idle_inline(&mut self) {
        self.inline(|committer, _| committer.idle());
    }

    /// The committer looks whether there is room again, whenever it has last looked.
    pub(super) fn look_for_room_inline(&mut self) {
        self.inline(|committer, _| {
            committer.look_for_room_now();
            Ok(())
        });
    }

    /// Nothing is kept for bad times any more.
    pub(super) fn use_up_reserve_inline(&mut self) {
        self.inline(|committer, _| {
            committer.writer.space.use_up();
            Ok(())
        });
    }

    fn inline(&mut self, work: impl FnOnce(&mut Committer, &Shared) -> Result<(), StoreError>) {
        if let Some(Worker::Inline(committer)) = &mut self.worker
            && self.shared.failure().is_none()
            && let Err(error) = work(committer, &self.shared)
        {
            self.shared.fail(error);
        }
    }
}
