//! Tests of expiry: the bounded sweep, wall clock jumps, and a GET that skips many expired messages.

use std::time::Duration;

use super::pair::{Pair, device_name, message};
use crate::area::Counter;

fn enqueue_expiring(pair: &mut Pair, count: u32) {
    for number in 0..count {
        let mut expiring = message(number, 0);
        expiring.expiry_ms = Some(pair.wall_ms + 1_000);
        pair.offer(device_name((number % 3) as usize), &expiring).unwrap();
    }
    pair.sync_all();
}

fn expired(pair: &Pair) -> u64 {
    pair.area.devices(None).map(|view| view.counters.get(Counter::Expired)).sum()
}

#[test]
fn sweep_runs_in_bounded_steps() {
    let mut pair = Pair::new();
    enqueue_expiring(&mut pair, 4_500);
    assert_eq!(pair.area.poll_timeout(), Some(pair.time + Duration::from_secs(1)));
    pair.advance(Duration::from_secs(30));
    let mut steps = 0;
    while pair.area.poll_timeout().is_some_and(|at| at <= pair.time) {
        let before = expired(&pair);
        pair.gateway_timeout();
        assert!(expired(&pair) - before <= 1_500, "bounded");
        steps += 1;
    }
    assert!(steps >= 3);
    assert_eq!(expired(&pair), 4_500);
    assert_eq!(pair.area.poll_timeout(), None, "nothing left that can expire");
    pair.sync_all();
    pair.crash_gateway();
    assert_eq!((expired(&pair), pair.area.bytes()), (4_500, 0));
}

#[test]
fn clock_jump_pauses_sweep() {
    let mut pair = Pair::new();
    enqueue_expiring(&mut pair, 3);
    pair.wall_ms += 3_600_000;
    pair.advance(Duration::from_secs(30));
    pair.gateway_timeout();
    assert_eq!(expired(&pair), 0);
    assert!(pair.area.sweep_paused_until().is_some());
    pair.advance(Duration::from_secs(300));
    pair.gateway_timeout();
    assert_eq!(expired(&pair), 0, "not yet");
    pair.advance(Duration::from_secs(300));
    pair.gateway_timeout();
    assert_eq!(expired(&pair), 3, "the new time is trusted after ten minutes");
}

#[test]
fn operator_can_resume_sweep() {
    let mut pair = Pair::new();
    enqueue_expiring(&mut pair, 3);
    pair.wall_ms += 3_600_000;
    pair.advance(Duration::from_secs(30));
    pair.gateway_timeout();
    pair.area.resume_sweep();
    pair.advance(Duration::from_secs(30));
    pair.gateway_timeout();
    assert_eq!(expired(&pair), 3);
}

#[test]
fn get_skips_many_expired_messages() {
    let mut pair = Pair::new();
    for number in 0..2_500 {
        let mut expiring = message(number, 0);
        expiring.expiry_ms = Some(pair.wall_ms + 1_000);
        pair.offer(device_name(0), &expiring).unwrap();
    }
    pair.enqueue(9_999, 0);
    pair.advance(Duration::from_secs(2));
    pair.connect(0);
    pair.run_until_idle();
    assert_eq!(pair.received(0), [9_999]);
    assert_eq!(expired(&pair), 2_500);
}
