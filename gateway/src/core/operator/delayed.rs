//! An operator's access to the messages that wait on a queue of the embedded queue manager for their JMS delivery delay.

use std::ops::Bound;

use mq_wire::{MsgId, Reason};
use qmgr::DelayedFilter;
use store::{Commit, Id};
use tokio::sync::oneshot;

use super::operate::OperationError;
use crate::core::event_loop::{Core, Turn};
use crate::core::{LockedBody, OperationResult};

/// Where a page of delayed messages starts, and its direction.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DelayedPage {
    After(Option<Id>),
    Before(Option<Id>),
}

impl Core {
    /// Returns the due times of some delayed messages, and sends their bodies to `bodies`.
    pub(crate) fn browse_delayed(
        &self,
        (filter, page): (DelayedFilter, DelayedPage),
        messages_max: usize,
        bodies: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
        turn: &mut Turn,
    ) -> Vec<u64> {
        let within = |ids| self.queue_manager.delayed_messages(turn.qmgr_now(), filter, ids);
        let bound = |id: Option<Id>| id.map_or(Bound::Unbounded, Bound::Excluded);
        let (times, messages) = match page {
            DelayedPage::After(id) => within((bound(id), Bound::Unbounded)).take(messages_max).unzip(),
            DelayedPage::Before(id) => within((Bound::Unbounded, bound(id))).rev().take(messages_max).unzip(),
        };
        self.reply_with_locked_messages(Ok(messages), bodies, turn);
        times
    }

    pub(crate) fn cancel_delayed(&mut self, msg_id: MsgId, ids: &[Id], turn: &mut Turn) -> OperationResult {
        let mut commit = Commit { unit: Some(turn.batch.new_unit()), ..Commit::default() };
        let taken = ids.iter().filter(|id| self.queue_manager.take_delayed(**id, &mut commit)).count();
        self.commit_unit(commit, turn);
        if taken < ids.len() { Err(OperationError::NoLongerDelayed(msg_id)) } else { Ok(Vec::new()) }
    }
}
