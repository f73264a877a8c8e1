//! Tests that a device's high-water mark is removed once nothing is in doubt and the device has disconnected.

use super::pair::{Decision, Pair, device_name, message};
use crate::area::{AreaEffect, Counter};
use crate::frame::Hello;
use crate::{ConnId, RequestId, Uid};

fn delivery_mark_count(pair: &Pair) -> usize {
    pair.disk.values(b"dM").len()
}

/// Runs the timers that are due, and syncs.
fn run_timers(pair: &mut Pair) {
    pair.gateway_timeout();
    pair.sync_all();
}

fn disconnect(pair: &mut Pair) {
    pair.close_at_device(0);
    pair.run_until_idle();
}

#[test]
fn idle_device_delivery_mark_is_removed() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
    run_timers(&mut pair);
    assert_eq!(delivery_mark_count(&pair), 1, "the mark stays while the device is connected");
    disconnect(&mut pair);
    run_timers(&mut pair);
    assert_eq!(delivery_mark_count(&pair), 0);
    // A later message was never sent, so it is not in doubt after a crash.
    pair.enqueue(2, 0);
    pair.crash_gateway();
    assert_eq!((pair.view().waiting, pair.view().in_doubt), (1, 0));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1, 2]);
    assert_eq!(pair.view().counters.get(Counter::Strange), 0);
}

/// Delivery stays correct if the device reconnects before its high-water mark is removed, or if the gateway
/// crashes before the removal is durable.
#[test]
fn high_water_mark_cleanup_survives_reconnect_and_crash() {
    for (steps, crash) in (0..4).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut pair = Pair::new();
        pair.enqueue(1, 0);
        pair.connect(0);
        pair.run_until_idle();
        disconnect(&mut pair);
        if steps > 0 {
            pair.gateway_timeout();
        }
        if steps > 1 {
            pair.sync();
        }
        if crash {
            pair.crash_gateway();
        }
        if steps > 2 {
            run_timers(&mut pair);
        }
        pair.enqueue(2, 0);
        pair.connect(0);
        pair.run_until_idle();
        assert_eq!(pair.received(0), [1, 2], "{steps} {crash}");
        disconnect(&mut pair);
        run_timers(&mut pair);
        assert_eq!(delivery_mark_count(&pair), 0, "{steps} {crash}");
        assert_eq!(pair.view().counters.get(Counter::Delivered), 2);
        assert_eq!(pair.ledger.check(&[], true), []);
    }
}

#[test]
fn in_doubt_message_keeps_high_water_mark() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    pair.devices[0].decision = Decision::Hold;
    pair.connect(0);
    pair.run_until_idle();
    disconnect(&mut pair);
    run_timers(&mut pair);
    assert_eq!((delivery_mark_count(&pair), pair.view().in_doubt), (1, 1));
    pair.crash_gateway();
    run_timers(&mut pair);
    assert_eq!((delivery_mark_count(&pair), pair.view().in_doubt), (1, 1));
    // An operator removes the message by force. Its tombstone remains for the device to report on.
    let uid = *pair.in_doubt().first().unwrap();
    pair.turn(|area, now, batch, _| area.force(now, &device_name(0), uid, batch)).unwrap();
    run_timers(&mut pair);
    assert_eq!((delivery_mark_count(&pair), pair.view().tombstones), (0, 1));
    pair.crash_gateway();
    assert_eq!(pair.view().tombstones, 1);
}

/// Opens a session directly on the `Area`, fetches one message, and returns its uid.
fn fetch(pair: &mut Pair, device: usize, conn: ConnId) -> Uid {
    pair.turn(|area, now, batch, out| {
        let hello = Hello {
            version: 1,
            incarnation: Default::default(),
            last_session: Default::default(),
            token: Default::default(),
            product: String::new(),
            ..Hello::new(device_name(device))
        };
        area.hello(conn, RequestId(1), &hello, batch, out);
        area.resume(conn, RequestId(2), &[], &[], batch, out);
        area.get(now, conn, RequestId(3), 1, 1, 0, batch, out);
        area.messages(&device_name(device)).unwrap().next().unwrap().uid
    })
}

/// A released message returns to waiting, and is not in doubt after a restart.
#[test]
fn released_message_is_waiting_after_restart() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let conn = ConnId(1_000);
    let uid = fetch(&mut pair, 0, conn);
    pair.turn(|area, now, batch, out| {
        area.release(now, conn, RequestId(4), uid, batch, out);
        area.closed(conn);
    });
    pair.sync_all();
    assert_eq!(delivery_mark_count(&pair), 1);
    run_timers(&mut pair);
    assert_eq!(delivery_mark_count(&pair), 0);
    pair.crash_gateway();
    assert_eq!((pair.view().waiting, pair.view().in_doubt), (1, 0));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [1]);
}

/// After a crash with many connected devices, their high-water marks are removed in batches.
#[test]
fn high_water_marks_are_removed_in_batches() {
    let mut pair = Pair::with(|settings| settings.onboarding.devices_max = 10_000);
    for number in 0..2_500 {
        pair.offer(device_name(number as usize), &message(number, 0)).unwrap();
    }
    pair.sync_all();
    for number in 0..2_500 {
        let conn = ConnId(1_000_000 + number);
        let uid = fetch(&mut pair, number as usize, conn);
        pair.turn(|area, now, batch, out| area.confirm(now, conn, RequestId(4), &[uid], batch, out));
    }
    pair.sync_all();
    pair.crash_gateway();
    let mut left = vec![delivery_mark_count(&pair)];
    while pair.area.poll_timeout().is_some_and(|at| at <= pair.time) {
        run_timers(&mut pair);
        left.push(delivery_mark_count(&pair));
    }
    assert_eq!(left, [2_500, 1_500, 500, 0]);
}

/// Opens a session on the connection, requests one message, and returns the uids that were sent.
fn resume_and_get(pair: &mut Pair, conn: u64, incarnation: u32) -> Vec<Uid> {
    pair.turn(|area, now, batch, out| {
        let hello = Hello {
            version: 1,
            incarnation: crate::Incarnation(incarnation),
            last_session: crate::SessionId(u64::MAX),
            token: Default::default(),
            product: String::new(),
            ..Hello::new(device_name(0))
        };
        let conn = ConnId(conn);
        area.hello(conn, RequestId(1), &hello, batch, out);
        area.resume(conn, RequestId(2), &[], &[], batch, out);
        area.get(now, conn, RequestId(3), 1, 1, 0, batch, out);
        let uid = |effect: &AreaEffect| match effect {
            AreaEffect::Message { head, .. } => Some(head.uid),
            _ => None,
        };
        out.iter().filter_map(uid).collect()
    })
}

/// A high-water mark that is due for removal is kept if the device reconnects and is sent a message first.
#[test]
fn new_delivery_cancels_high_water_mark_cleanup() {
    let mut pair = Pair::new();
    pair.enqueue(1, 0);
    let uid = resume_and_get(&mut pair, 1_000, 0)[0];
    pair.turn(|area, now, batch, out| {
        area.release(now, ConnId(1_000), RequestId(4), uid, batch, out);
        area.closed(ConnId(1_000));
    });
    assert_eq!(resume_and_get(&mut pair, 1_001, 1), [uid]);
    run_timers(&mut pair);
    pair.crash_gateway();
    assert_eq!((delivery_mark_count(&pair), pair.view().in_doubt), (1, 1));
}
