//! An operator's access to the messages that wait on a queue of the embedded queue manager for their JMS delivery delay.

use std::ops::Bound;

use mq_wire::{MsgId, Reason};
use qmgr::DelayedFilter;
use store::Id;
use tokio::sync::oneshot;

use super::operate::{OperationError, OperationResult};
use crate::core::placement::Placement;
use crate::core::storage::Storage;
use crate::core::turn::{LockedBody, Turn};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// Where a page of delayed messages starts, and its direction.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DelayedPage {
    After(Option<Id>),
    Before(Option<Id>),
}

/// Returns the due times of some delayed messages, and sends their bodies to `bodies`.
pub(crate) fn browse_delayed(
    filter: DelayedFilter,
    page: DelayedPage,
    messages_max: usize,
    bodies: oneshot::Sender<Result<Vec<LockedBody>, Reason>>,
    storage: &Storage,
    stores: &Stores,
    turn: &mut Turn,
) -> Vec<u64> {
    let within = |ids| stores.queue_manager.delayed_messages(turn.qmgr_now(), filter, ids);
    let bound = |id: Option<Id>| id.map_or(Bound::Unbounded, Bound::Excluded);
    let (times, messages) = match page {
        DelayedPage::After(id) => within((bound(id), Bound::Unbounded)).take(messages_max).unzip(),
        DelayedPage::Before(id) => within((Bound::Unbounded, bound(id))).rev().take(messages_max).unzip(),
    };
    storage.reply_with_locked_messages(Ok(messages), bodies, turn);
    times
}

pub(crate) fn cancel_delayed(
    msg_id: MsgId,
    ids: &[Id],
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> OperationResult {
    let mut unit = Unit::begin(stores, turn);
    let taken =
        ids.iter().filter(|id| unit.stores.queue_manager.take_delayed(**id, &mut unit.record)).count();
    unit.commit(placement);
    if taken < ids.len() { Err(OperationError::NoLongerDelayed(msg_id)) } else { Ok(Vec::new()) }
}
