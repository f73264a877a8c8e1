//! Lets dead-letter handlers reach the destinations that only the gateway knows: devices, and the queue
//! managers of its sources.
//!
//! A handler retries a dead letter with an ordinary MQPUT1 that passes the message's context. The embedded
//! queue manager cannot resolve these destinations, so an administrator's put of that kind is diverted to one
//! transmission queue. A dedicated source drains that queue in every configuration, which keeps the retry
//! exactly-once and the same for `re-drive` and `runmqdlq`.

use std::sync::Arc;

use mq_wire::{DataDescription, Mqod, OpenOptions, PutOptions, QMgrName, QName};
use mqe_exits::Stage;
use qmgr::{CallExtras, CallId, ConnId, RouteOutcome, Verb};

use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::{application_data, share_data};
use crate::core::undelivered::seal::{LetterRecord, without_record};
use crate::core::unit::stores::Stores;

/// Asks the members of a sharded gateway, because the hub's core cannot wait for them.
#[async_trait::async_trait]
pub(crate) trait DeviceLookup: std::fmt::Debug + Send + Sync {
    /// Tells the core whether a dead letter that is about to be put again is for a member's device.
    async fn prepare_redrive(self: Arc<Self>, queue: QName, q_mgr: QMgrName) -> anyhow::Result<()>;
}

/// Applies an MQI call from a client.
pub(in crate::core) fn handle_mq_call(
    conn: ConnId,
    call: CallId,
    mut verb: Verb,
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
            record.trail.is_unfinished_put()
                && record.queue == put.od.object_name.to_string()
                && record.q_mgr == put.od.object_q_mgr_name.to_string()
        };
        // Read it first, because verifying hashes the whole message.
        LetterRecord::read(DataDescription::from_md(&put.md), &put.body).is_some_and(is_unchecked)
            && stores.seal.verify(&put.md, &put.body).is_some()
    };
    // Such a put passes on a message that the application got, typically a dead letter.
    match &verb {
        Verb::Put1(put) | Verb::Put1File(put, _)
            if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) =>
        {
            share_data(&put.md, &put.body, &mut turn.batch);
        }
        Verb::Put(put) | Verb::PutFile(put, _) if put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT) => {
            share_data(&put.md, &put.body, &mut turn.batch);
        }
        _ => {}
    }

    let diverted = redrive_target(&verb).is_some_and(|od| {
        needs_exits()
            || stores.queue_manager.has_all_rights(conn)
                && placement.should_divert(od.object_name.into(), od.object_q_mgr_name, stores)
    });
    if diverted {
        stores.divert_to_redrive_queue(turn);
    } else if redrive_target(&verb).is_some() {
        remove_unused_record(&mut verb, placement, stores);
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

/// Removes the record from a letter that goes to an application. The handler sends it along, because it
/// does not know where the destination leads.
fn remove_unused_record(verb: &mut Verb, placement: &Placement, stores: &Stores) {
    let put = match verb {
        Verb::Put1(put) => put,
        Verb::Put1File(put, file) if file.length() <= application_data(&put.md, &put.body).len() as u64 => {
            put
        }
        _ => return,
    };
    let Some(record) = LetterRecord::read(DataDescription::from_md(&put.md), &put.body) else { return };

    let is_unused =
        match stores.queue_manager.explain_route(put.od.object_name.into(), put.od.object_q_mgr_name).outcome
        {
            // The other queue manager may route a message for a device back here. A record that is not valid here may be
            // that of a gateway which drains the transmission queue.
            RouteOutcome::Remote { q_mgr, transmission_queue, .. } => {
                record.trail.stage == Stage::CheckedPut
                    && !placement.leads_here(q_mgr, transmission_queue)
                    && stores.seal.verify(&put.md, &put.body).is_some()
            }
            _ => true,
        };
    if is_unused {
        (put.md, put.body) = without_record(put.md.clone(), put.body.clone());
    }
}

/// Returns the destination that a call names, if it passes context as a dead-letter handler does.
pub(crate) fn redrive_target(verb: &Verb) -> Option<&Mqod> {
    match verb {
        Verb::Put1(put) | Verb::Put1File(put, _) => {
            put.pmo.options.contains(PutOptions::PASS_ALL_CONTEXT).then_some(&put.od)
        }
        Verb::Open(open) => open.options.contains(OpenOptions::PASS_ALL_CONTEXT).then_some(&open.od),
        _ => None,
    }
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
