//! Tests that a device's high-water mark is removed once nothing is in doubt and the device has disconnected.

use super::pair::{Decide, Pair, message, name};
use crate::area::{AreaEffect, Counter};
use crate::frame::Hello;
use crate::{ConnId, RequestId, Uid};

fn marks(pair: &Pair) -> usize {
    pair.disk.values(b"dM").len()
}

/// Runs the timers that are due, and syncs.
fn calm(pair: &mut Pair) {
    pair.gateway_timeout();
    pair.sync_all();
}

fn leave(pair: &mut Pair) {
    pair.give_up(0);
    pair.settle();
}

#[test]
fn a_settled_device_leaves_no_mark() {
    let mut pair = Pair::new();
    pair.give(1, 0);
    pair.connect(0);
    pair.settle();
    assert_eq!(pair.have(0), [1]);
    calm(&mut pair);
    assert_eq!(marks(&pair), 1, "it is still there");
    leave(&mut pair);
    calm(&mut pair);
    assert_eq!(marks(&pair), 0);
    // A later message was never sent, so it is not in doubt after a crash.
    pair.give(2, 0);
    pair.crash_gateway();
    assert_eq!((pair.view().waiting, pair.view().in_doubt), (1, 0));
    pair.connect(0);
    pair.settle();
    assert_eq!(pair.have(0), [1, 2]);
    assert_eq!(pair.view().counters.get(Counter::Strange), 0);
}

/// Delivery stays correct if the device reconnects before its mark is removed, or if the gateway crashes
/// before the removal is durable.
#[test]
fn at_any_moment() {
    for (steps, crash) in (0..4).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut pair = Pair::new();
        pair.give(1, 0);
        pair.connect(0);
        pair.settle();
        leave(&mut pair);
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
            calm(&mut pair);
        }
        pair.give(2, 0);
        pair.connect(0);
        pair.settle();
        assert_eq!(pair.have(0), [1, 2], "{steps} {crash}");
        leave(&mut pair);
        calm(&mut pair);
        assert_eq!(marks(&pair), 0, "{steps} {crash}");
        assert_eq!(pair.view().counters.get(Counter::Delivered), 2);
        assert_eq!(pair.ledger.check(&[], true), []);
    }
}

#[test]
fn what_is_in_doubt_keeps_the_mark() {
    let mut pair = Pair::new();
    pair.give(1, 0);
    pair.devices[0].decide = Decide::Hold;
    pair.connect(0);
    pair.settle();
    leave(&mut pair);
    calm(&mut pair);
    assert_eq!((marks(&pair), pair.view().in_doubt), (1, 1));
    pair.crash_gateway();
    calm(&mut pair);
    assert_eq!((marks(&pair), pair.view().in_doubt), (1, 1));
    // An operator removes the message by force. Its tombstone remains for the device to report on.
    let uid = *pair.in_doubt().first().unwrap();
    pair.turn(|area, now, batch, _| area.force(now, &name(0), uid, batch)).unwrap();
    calm(&mut pair);
    assert_eq!((marks(&pair), pair.view().tombstones), (0, 1));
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
            ..Hello::new(name(device))
        };
        area.hello(conn, RequestId(1), &hello, batch, out);
        area.resume(conn, RequestId(2), &[], &[], batch, out);
        area.get(now, conn, RequestId(3), 1, 1, 0, batch, out);
        area.messages(&name(device)).unwrap().next().unwrap().uid
    })
}

/// A released message returns to waiting, and is not in doubt after a restart.
#[test]
fn what_was_released_waits_on() {
    let mut pair = Pair::new();
    pair.give(1, 0);
    let conn = ConnId(1_000);
    let uid = fetch(&mut pair, 0, conn);
    pair.turn(|area, now, batch, out| {
        area.release(now, conn, RequestId(4), uid, batch, out);
        area.closed(conn);
    });
    pair.sync_all();
    assert_eq!(marks(&pair), 1);
    calm(&mut pair);
    assert_eq!(marks(&pair), 0);
    pair.crash_gateway();
    assert_eq!((pair.view().waiting, pair.view().in_doubt), (1, 0));
    pair.connect(0);
    pair.settle();
    assert_eq!(pair.have(0), [1]);
}

/// After a crash with many connected devices, their marks are removed in steps.
#[test]
fn many_marks_go_in_steps() {
    let mut pair = Pair::with(|settings| settings.onboarding.devices_max = 10_000);
    for number in 0..2_500 {
        pair.offer(name(number as usize), &message(number, 0)).unwrap();
    }
    pair.sync_all();
    for number in 0..2_500 {
        let conn = ConnId(1_000_000 + number);
        let uid = fetch(&mut pair, number as usize, conn);
        pair.turn(|area, now, batch, out| area.confirm(now, conn, RequestId(4), &[uid], batch, out));
    }
    pair.sync_all();
    pair.crash_gateway();
    let mut left = vec![marks(&pair)];
    while pair.area.poll_timeout().is_some_and(|at| at <= pair.time) {
        calm(&mut pair);
        left.push(marks(&pair));
    }
    assert_eq!(left, [2_500, 1_500, 500, 0]);
}

/// Opens a session on the connection, requests one message, and returns the uids that were sent.
fn session(pair: &mut Pair, conn: u64, incarnation: u32) -> Vec<Uid> {
    pair.turn(|area, now, batch, out| {
        let hello = Hello {
            version: 1,
            incarnation: crate::Incarnation(incarnation),
            last_session: crate::SessionId(u64::MAX),
            token: Default::default(),
            product: String::new(),
            ..Hello::new(name(0))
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

/// A mark that is due for removal is kept if the device reconnects and is sent a message first.
#[test]
fn a_mark_that_is_needed_again_stays() {
    let mut pair = Pair::new();
    pair.give(1, 0);
    let uid = session(&mut pair, 1_000, 0)[0];
    pair.turn(|area, now, batch, out| {
        area.release(now, ConnId(1_000), RequestId(4), uid, batch, out);
        area.closed(ConnId(1_000));
    });
    assert_eq!(session(&mut pair, 1_001, 1), [uid]);
    calm(&mut pair);
    pair.crash_gateway();
    assert_eq!((marks(&pair), pair.view().in_doubt), (1, 1));
}
