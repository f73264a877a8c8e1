//! Lets dead-letter handlers reach the destinations that only the gateway knows: devices, and the queue
//! managers of its sources.
//!
//! A handler retries a dead letter with an ordinary MQPUT1 that passes the message's context. The embedded
//! queue manager cannot resolve these destinations, so an administrator's put of that kind is diverted to one
//! transmission queue. A dedicated source drains that queue in every configuration, which keeps the retry
//! exactly-once and the same for `re-drive` and `runmqdlq`.

use mq_wire::{DataDescription, OpenOptions, PutOptions};
use mqe_exits::Stage;
use qmgr::{CallExtras, CallId, ConnId, Verb};

use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::share_data;
use crate::core::undelivered::seal::LetterRecord;
use crate::core::unit::stores::Stores;

/// Applies an MQI call from a client.
pub(in crate::core) fn handle_mq_call(
    conn: ConnId,
    call: CallId,
    verb: Verb,
    extras: CallExtras,
    placement: &Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    if is_async_put(&verb) {
        turn.async_puts.insert((conn, call));
    }
    // The letter of a put that has yet to pass the exits goes to them, whatever its destination.
    let needs_exits = || {
        let (Verb::Put1(put) | Verb::Put1File(put, _)) = &verb else { return false };
        let is_unchecked = |record: LetterRecord| {
            record.trail.stage == Stage::UncheckedPut
                && record.queue == put.od.object_name.to_string()
                && record.q_mgr == put.od.object_q_mgr_name.to_string()
        };
        // Read it first, because verifying hashes the whole message.
        LetterRecord::read(DataDescription::from_md(&put.md), &put.body).is_some_and(is_unchecked)
            && stores.seal.verify(&put.md, &put.body).is_some()
    };
    let passes_context = match &verb {
        // Such a put passes on a message that the application got, typically a dead letter.
        Verb::Put1(put) | Verb::Put1File(put, _)
            if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) =>
        {
            share_data(&put.md, &put.body, &mut turn.batch);
            Some(&put.od)
        }
        Verb::Put(put) | Verb::PutFile(put, _) if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) => {
            share_data(&put.md, &put.body, &mut turn.batch);
            None
        }
        Verb::Open(open) => open.options.contains(OpenOptions::PASS_ALL_CONTEXT).then_some(&open.od),
        _ => None,
    };

    let diverted = passes_context.is_some_and(|od| {
        needs_exits()
            || stores.queue_manager.has_all_rights(conn)
                && placement.should_divert(od.object_name.into(), od.object_q_mgr_name, stores)
    });
    if diverted {
        stores.divert_to_redrive_queue(turn);
    }
    stores.queue_manager.apply_with(
        turn.qmgr_now(),
        conn,
        call,
        verb,
        extras,
        &mut turn.batch,
        &mut turn.mq_effects,
    );
    stores.queue_manager.divert(None);
}

/// Returns whether the call is an asynchronous put.
pub(in crate::core) fn is_async_put(verb: &Verb) -> bool {
    let options = match verb {
        Verb::Put(put) | Verb::PutFile(put, _) => put.pmo.options,
        Verb::Put1(put) | Verb::Put1File(put, _) => put.pmo.options,
        _ => return false,
    };
    options.contains(PutOptions::ASYNC_RESPONSE)
}
