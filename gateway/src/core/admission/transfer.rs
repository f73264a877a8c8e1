//! Transfers a batch from a transmission queue to devices in one transaction with one commit record
//! (exactly-once.md#sources).

use std::collections::VecDeque;

use mqe::area::Usage;
use qmgr::LockOwner;
use store::Id;

use super::deliver;
use crate::core::messages::{Delivery, Transfer, TransferResult};
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::core::unit::tokens::is_reply_token;

/// Transfers locked messages in order, up to the first that is refused. That message and all later ones
/// stay locked, because nothing may overtake a message whose outcome is undecided.
///
/// A message for which exits emitted others is transferred by a call of its own, which keeps the turn short.
pub(in crate::core) fn transfer(
    lock_owner: LockOwner,
    mut deliveries: VecDeque<Transfer>,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> TransferResult {
    let has_emitted =
        |deliveries: &VecDeque<Transfer>| deliveries.get(1).is_some_and(|next| next.key.part > 0);
    if has_emitted(&deliveries) {
        return transfer_with_emitted(lock_owner, deliveries, placement, stores, turn);
    }
    let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
    let mut unit = Unit::begin(stores, turn);

    while !has_emitted(&deliveries)
        && let Some(transfer) = deliveries.front()
    {
        let id = Id::from_u64(transfer.key.id);
        // Skip a message that has lost its lock: an application may have retrieved it, so it would be
        // duplicated.
        let is_locked = unit.stores.queue_manager.is_locked(lock_owner, id);
        if is_locked && unit.stores.has_outdated_state(transfer, Some(unit.id), unit.turn) {
            result.outdated = Some(transfer.key);
            break;
        }
        if is_locked {
            match deliver(transfer, transfer.intake(), placement, &mut unit) {
                Ok(disposition) => {
                    result.count(disposition);
                    unit.stores.trace_undelivered(transfer, disposition);
                    take_from_queue(transfer, lock_owner, &mut unit);
                }
                Err(refusal) => {
                    result.refused.push(refusal.for_message(transfer.key));
                    break;
                }
            }
        }
        deliveries.pop_front();
    }
    unit.commit(placement);
    TransferResult { remaining: deliveries, ..result }
}

/// Transfers the first message with those that exits emitted for it. If any is refused, none is transferred.
fn transfer_with_emitted(
    lock_owner: LockOwner,
    mut deliveries: VecDeque<Transfer>,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> TransferResult {
    let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
    let first = deliveries[0].key.id;
    let id = Id::from_u64(first);
    let count = deliveries.iter().take_while(|it| it.key.id == first).count();
    if stores.queue_manager.is_locked(lock_owner, id) {
        if stores.has_outdated_state(&deliveries[0], None, turn) {
            return TransferResult { outdated: Some(deliveries[0].key), remaining: deliveries, ..result };
        }
        let mut unit = Unit::begin(stores, turn);

        let mut dispositions = Vec::new();
        for transfer in deliveries.range(..count) {
            match deliver(transfer, transfer.intake(), placement, &mut unit) {
                Ok(disposition) => dispositions.push(disposition),
                Err(refusal) => result.refused.push(refusal.for_message(transfer.key)),
            }
        }
        if !result.refused.is_empty() {
            unit.back_out(placement);
            return TransferResult { remaining: deliveries, ..result };
        }
        for (transfer, disposition) in deliveries.iter().zip(dispositions) {
            result.count(disposition);
            unit.stores.trace_undelivered(transfer, disposition);
        }
        take_from_queue(&deliveries[0], lock_owner, &mut unit);
        unit.commit(placement);
    }
    deliveries.drain(..count);
    TransferResult { remaining: deliveries, ..result }
}

fn take_from_queue(transfer: &Transfer, lock_owner: LockOwner, unit: &mut Unit<'_>) {
    let id = Id::from_u64(transfer.key.id);
    unit.stores.queue_manager.take_locked(lock_owner, &[id], &mut unit.record);
    unit.stores.trace_segment(transfer);
    // It may be a device's put to the gateway's own name.
    if matches!(transfer.delivery, Delivery::DeadLetter(_) | Delivery::Discard(_) | Delivery::Park { .. }) {
        unit.stores.watched.note_unsent(id);
    }
}

/// Returns what these transfers need in the device store.
pub(crate) fn needed_capacity<'a>(transfers: impl IntoIterator<Item = &'a Transfer>) -> Usage {
    transfers.into_iter().fold(Usage::default(), |needed, transfer| match &transfer.delivery {
        Delivery::Device { message, .. } | Delivery::Park { message, .. } => needed.with_message(message),
        Delivery::Queue { message } if is_reply_token(&message.queue) => needed.with_message(message),
        _ => needed,
    })
}
