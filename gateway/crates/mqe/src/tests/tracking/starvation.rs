//! Tests of a current message that waits while its device takes others.

use super::*;
use crate::area::{Difference, Release, StuckSearch};
use crate::slots::SlotSet;

/// Returns a connected device that takes one message at a time, and has an urgent backlog and a current message.
fn busy_device(policy: Policy) -> Pair {
    let mut pair = fleet_with(policy, 1);
    pair.devices[0].settings.window_messages = 1;
    pair.send(device_name(0), &[message(100, 5), message(101, 5)]);
    let release = Release::retained(pair.turn(|area, _, batch, _| area.new_version(batch)));
    current::accept(&mut pair, all(), SlotSet::ALL, &release);
    pair.reconnect(Decision::Hold);
    pair
}

/// Lets the device take one message, a minute later.
fn take_one(pair: &mut Pair) {
    pair.run_for(60);
    pair.turn(|area, now, _, _| area.set_wall_clock(now.wall_ms));
    pair.devices[0].decision = Decision::Store;
    pair.apply_decision(0);
    pair.devices[0].decision = Decision::Hold;
    pair.run_until_idle();
}

fn problems(pair: &Pair) -> Vec<(MsgId, Difference, Vec<DeviceName>)> {
    let mut search = StuckSearch::default();
    while !pair.area.search_stuck(&mut search) {}
    search.into_found().into_iter().map(|it| (it.msg_id, it.difference, it.examples)).collect()
}

#[test]
fn device_is_named_while_urgent_messages_keep_passing_its_version() {
    for age_max in [None, Some(Duration::from_secs(200))] {
        let mut pair = busy_device(Policy { age_max, ..Policy::default() });
        for minute in 0..20 {
            pair.send(device_name(0), &[message(102 + minute, 5)]);
            take_one(&mut pair);
            let expected = (minute >= 15).then(|| (msg_id(2), Difference::Starved, vec![device_name(0)]));
            assert_eq!(problems(&pair), Vec::from_iter(expected), "minute {minute}, {age_max:?}");
        }
        assert_eq!(pair.area.standings(&device_name(0))[0].difference, Some(Difference::Starved));

        (0..3).for_each(|_| take_one(&mut pair));
        assert_eq!(pair.received(0).last(), Some(&2));
        assert_eq!(problems(&pair), []);
    }
}

#[test]
fn device_stays_named_when_a_new_version_replaces_the_starved_one_unless_that_is_urgent() {
    for (priority, is_named) in [(0, true), (9, false)] {
        let mut pair = busy_device(Policy::default());
        for minute in 0..17 {
            pair.send(device_name(0), &[message(102 + minute, 5)]);
            take_one(&mut pair);
        }
        pair.run_for(10);
        pair.turn(|area, now, _, _| area.set_wall_clock(now.wall_ms));
        let mut prices = with_property(3, "mqe_replace", Value::Unicode("prices".to_owned()));
        prices.descriptor.priority = priority;
        let release = Release::retained(pair.turn(|area, _, batch, _| area.new_version(batch)));
        current::accept_message(&mut pair, all(), SlotSet::ALL, &release, &prices);

        let expected = is_named.then(|| (msg_id(3), Difference::Starved, vec![device_name(0)]));
        assert_eq!(problems(&pair), Vec::from_iter(expected), "priority {priority}");
    }
}

#[test]
fn device_is_not_named_while_it_is_absent_or_takes_its_backlog_in_order() {
    let mut absent = busy_device(Policy::default());
    take_one(&mut absent);
    absent.advance(Duration::from_secs(15 * 60));
    take_one(&mut absent);
    absent.close_at_device(0);
    absent.run_for(3_600);
    assert_eq!(problems(&absent), []);

    let mut in_order = fleet(1);
    in_order.devices[0].settings.window_messages = 1;
    in_order.send(device_name(0), &Vec::from_iter((100..130).map(|number| message(number, 0))));
    let release = Release::retained(in_order.turn(|area, _, batch, _| area.new_version(batch)));
    current::accept(&mut in_order, all(), SlotSet::ALL, &release);
    in_order.reconnect(Decision::Hold);
    (0..20).for_each(|_| take_one(&mut in_order));
    assert_eq!((in_order.received(0).len(), problems(&in_order)), (20, vec![]));
}
