//! Tests of the order of direct messages and the copies of group messages.

use std::time::Duration;

use proptest::prelude::*;
use store::DiskSpace;

use super::pair::{Decision, Pair, device_name, message};
use super::tracking::{all, fleet_with};
use crate::DeviceName;
use crate::area::{AreaEffect, Policy};

/// Returns a fleet in which device 0, the only one that connects, has its turn after more than one step of copying.
fn fleet(policy: Policy) -> Pair {
    let mut pair = fleet_with(policy, 1);
    pair.turn(|area, _, batch, _| {
        (0..600)
            .for_each(|at| area.add_device(DeviceName::new(&format!("A{at:03}")).unwrap(), batch).unwrap());
    });
    pair
}

/// Sends messages with these priorities, numbered from 1. Each goes to all devices or only to device 0.
fn send(pair: &mut Pair, first: u32, messages: &[(bool, u8)]) {
    for (number, (is_to_all, priority)) in (first..).zip(messages) {
        let to = if *is_to_all { all() } else { device_name(0) };
        pair.offer(to, &message(number, *priority)).unwrap();
    }
    pair.sync_all();
}

fn step(pair: &mut Pair) {
    pair.advance(Duration::from_millis(1));
    pair.gateway_timeout();
    pair.run_until_idle();
}

fn finish_copying(pair: &mut Pair) {
    while pair.area.pending_fan_outs("all") > 0 {
        step(pair);
    }
}

fn waiting_at(pair: &Pair, name: &str) -> usize {
    pair.area.device(&DeviceName::new(name).unwrap()).unwrap().waiting
}

#[test]
fn offline_device_gets_messages_in_put_order() {
    let mut pair = fleet(Policy::default());
    send(&mut pair, 1, &[(true, 4), (true, 4), (false, 4), (true, 4), (false, 4)]);
    finish_copying(&mut pair);
    pair.crash_gateway();
    assert_eq!(pair.loaded_queue(0), [1, 2, 3, 4, 5]);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.received(0), [1, 2, 3, 4, 5]);
}

#[test]
fn direct_message_does_not_wait_for_the_whole_group() {
    let mut pair = fleet(Policy::default());
    pair.reconnect(Decision::Store);
    send(&mut pair, 1, &[(true, 4), (true, 4), (true, 4), (false, 4)]);
    (0..6).for_each(|_| step(&mut pair));
    assert_eq!(pair.received(0), [1, 2, 3, 4]);
    assert_eq!(waiting_at(&pair, "A599"), 0);
    pair.crash_gateway();
    finish_copying(&mut pair);
    pair.reconnect(Decision::Store);
    assert_eq!(pair.received(0), [1, 2, 3, 4], "an early copy is the only one");
    assert_eq!(waiting_at(&pair, "A599"), 3);
    assert!(!pair.disk.recovered().keyed.iter().any(|(key, _)| key.starts_with(b"db")));
}

#[test]
fn higher_priority_overtakes_copying_unless_order_is_fifo() {
    for (fifo, expected) in [(false, [3, 4, 1, 2]), (true, [1, 2, 3, 4])] {
        let mut pair = fleet(Policy { fifo, ..Policy::default() });
        send(&mut pair, 1, &[(true, 0), (true, 0)]);
        step(&mut pair);
        send(&mut pair, 3, &[(true, 9), (false, 9)]);
        step(&mut pair);
        pair.crash_gateway();
        step(&mut pair);
        assert_eq!(waiting_at(&pair, "A599"), 1, "the urgent message is copied first");
        pair.reconnect(Decision::Store);
        finish_copying(&mut pair);
        assert_eq!(pair.received(0), expected);
        assert_eq!(waiting_at(&pair, "A599"), 3);
    }
}

#[test]
fn messages_behind_a_copy_drain_a_full_gateway() {
    for is_disk_full in [false, true] {
        let mut pair = fleet(Policy::default());
        pair.settings.total_messages_max = if is_disk_full { u64::MAX } else { 4 };
        pair.sync_all();
        pair.crash_gateway();
        send(&mut pair, 1, &[(true, 4), (false, 4), (false, 4), (false, 4)]);
        pair.area.set_disk_space(if is_disk_full { DiskSpace::Short } else { DiskSpace::Enough });
        pair.reconnect(Decision::Store);
        (0..5).for_each(|_| step(&mut pair));
        assert_eq!(pair.received(0), [1, 2, 3, 4]);
    }
}

#[test]
fn original_that_is_gone_or_unreadable_blocks_nothing() {
    for is_purged in [false, true] {
        let mut pair = fleet(Policy::default());
        send(&mut pair, 1, &[(true, 4), (false, 4)]);
        pair.reconnect(Decision::Store);
        assert_eq!(pair.received(0), [0; 0]);
        if is_purged {
            pair.turn(|area, _, batch, _| area.clear(&all(), batch)).unwrap();
        } else {
            pair.gateway_timeout();
            pair.sync_all();
            let Some(AreaEffect::Owes { id, .. }) = pair.pending_reports.pop_front() else {
                panic!("no step is due")
            };
            pair.turn(|area, now, _, _| area.report_failed(id, now.instant));
        }
        step(&mut pair);
        assert_eq!(pair.received(0), [2]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Between the puts, the gateway copies for a while, crashes, or gets a new connection.
    #[test]
    fn only_a_higher_priority_overtakes(
        fifo: bool,
        puts in proptest::collection::vec((any::<bool>(), 0..3u8, 0..4usize, 0..6u8), 2..9),
    ) {
        let mut pair = fleet(Policy { fifo, ..Policy::default() });
        for (number, &(is_to_all, priority, steps, event)) in (1..).zip(&puts) {
            send(&mut pair, number, &[(is_to_all, priority)]);
            (0..steps).for_each(|_| step(&mut pair));
            match event {
                0 => pair.crash_gateway(),
                1 | 2 => pair.reconnect(Decision::Store),
                _ => {}
            }
        }
        pair.reconnect(Decision::Store);
        pair.crash_gateway();
        finish_copying(&mut pair);
        pair.reconnect(Decision::Store);
        let received = pair.received(0);
        prop_assert_eq!(received.len(), puts.len());
        let priority = |number: u32| if fifo { 0 } else { puts[number as usize - 1].1 };
        for (at, first) in received.iter().enumerate() {
            prop_assert!(received[at + 1..].iter().all(|then| first < then || priority(*first) > priority(*then)), "{received:?}");
        }
        prop_assert_eq!(waiting_at(&pair, "A599"), puts.iter().filter(|(is_to_all, ..)| *is_to_all).count());
    }
}
