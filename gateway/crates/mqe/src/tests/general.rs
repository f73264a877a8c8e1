//! Tests of the rules in exactly-once.md#general-rules, and of enrolment.

use std::time::Duration;

use super::pair::{Decision, IDENTITY, Pair, device_name, message};
use crate::area::{
    Counter, EnqueueError, EnqueueOutcome, OnboardError, Onboarding, TraceEventKind, TraceKey,
};
use crate::frame::{ErrorCode, Frame, Hello};
use crate::{Incarnation, RequestId, StoreIdentity};

/// Returns the HELLO of a device with a new store.
pub(super) fn hello() -> Hello {
    Hello {
        version: 1,
        incarnation: Incarnation(0),
        last_session: Default::default(),
        token: Default::default(),
        product: String::new(),
        ..Hello::new(device_name(0))
    }
}

/// A confirm that is repeated in a new session is not acknowledged until the deletion caused by the first
/// confirm is durable.
#[test]
fn repeated_confirm_waits_for_durable_deletion() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
    // The confirm of a second message reaches the gateway, but is not synced.
    pair.enqueue(2, 0);
    let conn = pair.devices[0].conn.unwrap();
    while pair.received(0).len() < 2 {
        pair.sync();
        pair.transmit_to_gateway(conn, 1000);
        pair.transmit_to_device(conn, 1000);
        pair.device_sync(0);
    }
    pair.sync_all();
    pair.transmit_to_gateway(conn, 1000);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 2);
    assert!(pair.disk.pending() > 0, "the deletion of message 2 is not durable");
    // The device reconnects, and reports the message again in RESUME.
    let conn = pair.connect(0);
    pair.transmit_to_gateway(conn, 1000);
    pair.transmit_to_device(conn, 1000);
    assert!(!pair.links[&conn].to_device.is_empty() || pair.disk.pending() > 0);
    while pair.device_sync(0) {}
    pair.transmit_to_gateway(conn, 1000);
    pair.transmit_to_device(conn, 1000);
    assert!(!pair.devices[0].endpoint.is_ready(), "RESUMED waits until the deletion is durable");
    // The crash loses the deletion. The device still has a record of the uid, so the message is neither lost
    // nor duplicated.
    pair.crash_gateway();
    assert!(pair.devices[0].endpoint.state().noted.len() == 1);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1, 2]);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 2);
    assert_eq!(pair.ledger.check(&[], true), []);
}

/// When the only message has expired, GET does not report an empty queue until the deletion is durable.
#[test]
fn empty_get_waits_for_durable_expiry() {
    let mut pair = Pair::new();
    let mut expiring = message(1, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 1_000);
    pair.offer(device_name(0), &expiring).unwrap();
    let conn = pair.connect(0);
    pair.turn(|area, _, batch, out| {
        area.hello(conn, RequestId(1), &hello(), batch, out);
        area.resume(conn, RequestId(2), &[], &[], batch, out);
    });
    pair.sync_all();
    pair.advance(Duration::from_secs(2));
    let get = |pair: &mut Pair| {
        pair.links.get_mut(&conn).unwrap().to_device.clear();
        pair.turn(|area, now, batch, out| area.get(now, conn, RequestId(3), 10, 1 << 20, 0, batch, out));
        !pair.links[&conn].to_device.is_empty()
    };
    assert!(!get(&mut pair), "END was sent before the deletion was durable");
    assert_eq!(pair.view().counters.get(Counter::Expired), 1);
    pair.sync_all();
    assert!(!pair.links[&conn].to_device.is_empty(), "END is sent after the sync");
    assert!(get(&mut pair), "a second GET is answered immediately");
}

/// For each request that changes state, the response is sent only when the change is durable.
#[test]
fn responses_wait_for_durability() {
    let mut pair = Pair::new();
    let (first, second) = (pair.enqueue(1, 0), pair.enqueue(2, 0));
    let conn = pair.connect(0);
    pair.devices[0].decision = Decision::Hold;
    for _ in 0..4 {
        pair.sync_all();
        pair.transmit_to_gateway(conn, 1000);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        while pair.device_sync(0) {}
    }
    assert_eq!(pair.view().in_doubt, 2);
    let mut check = |name: &str, request: &dyn Fn(&mut Pair)| {
        assert!(pair.links[&conn].to_device.is_empty());
        request(&mut pair);
        assert!(pair.links[&conn].to_device.is_empty(), "{name} was answered before it was durable");
        pair.sync_all();
        assert!(!pair.links[&conn].to_device.is_empty(), "{name} was not answered");
        pair.links.get_mut(&conn).unwrap().to_device.clear();
    };
    check("CONFIRM", &|pair| {
        pair.turn(|area, now, batch, out| area.confirm(now, conn, RequestId(9), &[first], batch, out));
    });
    check("REJECT", &|pair| {
        let reason = mq_wire::Reason::UNKNOWN_OBJECT_NAME;
        pair.turn(|area, _, batch, out| area.reject(conn, RequestId(9), second, reason, batch, out));
        pair.send_pending_report();
    });
    check("a refused put", &|pair| {
        let (sequence, reason) = (crate::Sequence(1), mq_wire::Reason::NOT_AUTHORIZED);
        pair.turn(|area, _, batch, out| {
            area.put_arrived(conn, RequestId(9), sequence, out);
            area.put_refused(conn, RequestId(9), sequence, reason, batch, out);
        });
    });
}

/// RESUMED is sent only when the deletion of the messages listed in RESUME is durable.
#[test]
fn resumed_waits_for_durability() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = pair.connect(0);
    while pair.received(0).is_empty() {
        pair.sync_all();
        pair.transmit_to_gateway(conn, 1000);
        pair.sync_all();
        pair.transmit_to_device(conn, 1000);
        pair.device_sync(0);
    }
    // The confirm is lost. The device reconnects and sends RESUME.
    pair.close_at_gateway(conn);
    let conn = pair.connect(0);
    pair.transmit_to_gateway(conn, 1000);
    pair.sync_all();
    pair.transmit_to_device(conn, 1000);
    while pair.device_sync(0) {}
    pair.transmit_to_gateway(conn, 1000);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
    assert!(pair.links[&conn].to_device.is_empty(), "RESUMED waits");
    assert_eq!(pair.devices[0].endpoint.state().noted.len(), 1, "the device still remembers the uid");
    pair.crash_gateway();
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
    assert_eq!(pair.view().counters.get(Counter::Delivered), 1);
}

/// Frames are sent in the order in which the core produced them. A resent message therefore precedes the
/// response to its confirm, and the device ignores it.
#[test]
fn frames_are_sent_in_core_order() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = pair.connect(0);
    // Run until the message is stored and its confirm is in transit.
    while pair.received(0).is_empty() {
        pair.sync();
        pair.transmit_to_gateway(conn, 1000);
        pair.transmit_to_device(conn, 1000);
        pair.device_sync(0);
    }
    pair.advance(Duration::from_secs(61));
    pair.gateway_timeout();
    pair.transmit_to_gateway(conn, 1000);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1], "the repeat came before CONFIRMED and was ignored");
    assert!(pair.devices[0].endpoint.is_settled());
}

/// Confirming a uid that was never sent to this device deletes nothing.
#[test]
fn confirming_unsent_uid_deletes_nothing() {
    let mut pair = Pair::new();
    let conn = pair.connect(0);
    pair.run_until_idle();
    let uid = pair.enqueue(1, 0);
    // Cancel the pending GET, so that the message stays waiting.
    pair.connect(0);
    pair.devices[0].endpoint.disconnected();
    pair.close_at_gateway(conn);
    let conn = *pair.links.keys().next_back().unwrap();
    pair.turn(|area, _, batch, out| {
        area.hello(conn, RequestId(1), &hello(), batch, out);
        area.resume(conn, RequestId(2), &[], &[], batch, out);
    });
    assert_eq!(pair.view().waiting, 1);
    pair.turn(|area, now, batch, out| area.confirm(now, conn, RequestId(3), &[uid], batch, out));
    assert_eq!(pair.view().waiting, 1, "the message is still waiting");
    assert_eq!(pair.view().counters.get(Counter::Strange), 1);
    let foreign = crate::Uid { store: StoreIdentity([9; 16]), id: uid.id };
    pair.turn(|area, now, batch, out| {
        area.get(now, conn, RequestId(4), 1, 1, 0, batch, out);
        area.confirm(now, conn, RequestId(5), &[foreign], batch, out);
    });
    assert_eq!(pair.view().in_doubt, 1, "a uid from another store does not delete the message");
    assert_eq!(pair.view().counters.get(Counter::Strange), 2);
}

/// A restored store gets a new identity. New messages have it in their uids, and old messages keep theirs.
#[test]
fn restored_store_uses_new_identity() {
    let mut pair = Pair::new();
    let old = pair.enqueue(1, 0);
    pair.settings.identity = StoreIdentity([8; 16]);
    pair.crash_gateway();
    let new = pair.enqueue(2, 0);
    assert_eq!((old.store, new.store), (IDENTITY, StoreIdentity([8; 16])));
    let listed: Vec<_> = pair.area.messages(&device_name(0)).unwrap().map(|view| view.uid).collect();
    assert_eq!(listed, [old, new]);
    pair.crash_gateway();
    let listed: Vec<_> = pair.area.messages(&device_name(0)).unwrap().map(|view| view.uid).collect();
    assert_eq!(listed, [old, new], "the uids survive another restart");
}

/// Each deletion and counter changes in the transaction that causes it. Wherever the crash occurs, the
/// accepted count equals the queued messages plus the delivered count.
#[test]
fn counters_stay_consistent_across_crashes() {
    for syncs in 0..12 {
        let mut pair = Pair::new();
        for number in 0..3 {
            pair.offer(device_name(0), &message(number, 0)).unwrap();
        }
        let conn = pair.connect(0);
        for _ in 0..syncs {
            pair.sync();
            pair.transmit_to_gateway(conn, 1000);
            pair.transmit_to_device(conn, 1000);
            while pair.device_sync(0) {}
        }
        pair.crash_gateway();
        let Some(view) = pair.area.device(&device_name(0)) else { continue };
        let accepted = view.counters.get(Counter::Accepted);
        let delivered = view.counters.get(Counter::Delivered);
        assert_eq!(accepted, delivered + (view.waiting + view.in_doubt) as u64, "after {syncs} syncs");
    }
}

#[test]
fn devices_enrol_by_pattern_up_to_the_cap() {
    let mut pair = Pair::with(|settings| {
        settings.onboarding = Onboarding { patterns: vec!["DEV*".to_owned()], devices_max: 2 };
    });
    pair.enqueue(1, 0);
    pair.offer(device_name(1), &message(2, 0)).unwrap();
    let refused = pair.offer(device_name(2), &message(3, 0)).unwrap_err();
    assert_eq!(refused, EnqueueError::UnknownDevice { device: device_name(2) });
    assert_eq!(refused.reason(), mq_wire::Reason::UNKNOWN_REMOTE_Q_MGR);
    let other = crate::DeviceName::new("TILL1").unwrap();
    assert!(pair.offer(other, &message(4, 0)).is_err());
    pair.turn(|area, _, batch, _| area.add_device(other, batch)).unwrap();
    pair.offer(other, &message(5, 0)).unwrap();
    pair.sync_all();
    pair.crash_gateway();
    assert!(pair.area.device(&other).unwrap().listed, "the explicit enrolment survives a restart");
    // An unknown device cannot enrol by logging in either.
    let device = pair.add_device(2);
    pair.connect(device);
    pair.run_until_idle();
    assert_eq!(pair.close_code(device), Some(ErrorCode::UNKNOWN_DEVICE));
}

#[test]
fn device_is_removed_only_when_empty() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let refused = pair.turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out));
    assert_eq!(refused, Err(OnboardError::HasMessages { device: device_name(0), messages: 1 }));
    pair.connect(0);
    pair.run_until_idle();
    pair.turn(|area, _, batch, out| area.remove_device(&device_name(0), batch, out)).unwrap();
    pair.run_until_idle();
    assert_eq!(pair.close_code(0), Some(ErrorCode::UNKNOWN_DEVICE));
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!(pair.area.device_count(), 0);
    let counted = pair.area.unknown_counters();
    let counts = [Counter::Accepted, Counter::Delivered].map(|counter| counted.get(counter));
    assert_eq!(counts, [1, 1], "the removed device's counts stay in the totals");
    pair.enqueue(2, 0);
    assert_eq!(pair.view().counters.get(Counter::Accepted), 1, "a new device of the same name");
}

#[test]
fn full_queue_refuses_until_messages_expire() {
    let mut pair = Pair::with(|settings| settings.classes.default.messages_max = 2);
    let mut expiring = message(1, 0);
    expiring.expiry_ms = Some(pair.wall_ms + 5_000);
    pair.offer(device_name(0), &expiring).unwrap();
    pair.enqueue(2, 0);
    let full = pair.offer(device_name(0), &message(3, 0)).unwrap_err();
    assert_eq!(full.reason(), mq_wire::Reason::Q_FULL);
    assert!(!full.is_temporary());
    pair.advance(Duration::from_secs(6));
    pair.offer(device_name(0), &message(3, 0)).unwrap();
    assert_eq!(pair.view().counters.get(Counter::Expired), 1);
    let mut expired = message(4, 0);
    expired.expiry_ms = Some(1);
    assert_eq!(pair.offer(device_name(0), &expired), Ok(EnqueueOutcome::Expired));
    assert_eq!(pair.view().counters.get(Counter::Expired), 2);
}

#[test]
fn oversized_message_is_refused() {
    let mut pair = Pair::with(|settings| settings.message_bytes_max = 10);
    let mut long = message(1, 0);
    long.payload = bytes::Bytes::from(vec![b'1'; 11]);
    let refused = pair.offer(device_name(0), &long).unwrap_err();
    assert_eq!(refused.reason(), mq_wire::Reason::MSG_TOO_BIG_FOR_Q);
}

#[test]
fn rollback_leaves_no_messages() {
    let mut pair = Pair::new();
    pair.turn(|area, now, batch, _| {
        let unit = batch.new_unit();
        area.accept(now, &device_name(0), &message(1, 0), unit, batch).unwrap();
        let deletions = area.on_rollback(unit);
        assert_eq!(deletions.len(), 1);
        batch.back_out(unit, deletions);
    });
    let view = pair.view();
    assert_eq!((view.waiting, view.arriving, view.bytes), (0, 0, 0));
    assert_eq!(view.counters.get(Counter::Accepted), 0);
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!(pair.view().waiting, 0);
}

#[test]
fn long_poll_delivers_or_times_out() {
    let mut pair = Pair::new();
    pair.devices[0].endpoint.connected(pair.time);
    let conn = pair.connect(0);
    pair.run_until_idle();
    // The device is waiting in a long poll, so the message is delivered immediately.
    pair.offer(device_name(0), &message(1, 0)).unwrap();
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
    // The next poll times out with no messages.
    pair.advance(Duration::from_secs(31));
    pair.gateway_timeout();
    pair.sync_all();
    let bytes: Vec<u8> = pair.links[&conn].to_device.iter().copied().collect();
    let (_, frame) = Frame::decode(&bytes::Bytes::from(bytes[4..].to_vec())).unwrap();
    assert!(matches!(frame, crate::frame::Decoded::Frame(Frame::End { given: 0, .. })), "{frame:?}");
    pair.run_until_idle();
}

#[test]
fn trace_shows_rejection_reason() {
    let mut pair = Pair::with(|settings| settings.history_events_max = 16);
    let uid = pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Reject;
    pair.connect(0);
    pair.run_until_idle();
    let expected = TraceEventKind::Ended(
        Counter::Rejected,
        TraceEventKind::reason(mq_wire::Reason::UNKNOWN_OBJECT_NAME),
    );
    assert_eq!(pair.area.trace(TraceKey::Uid(uid)).last().map(|event| event.happened), Some(expected));
}
