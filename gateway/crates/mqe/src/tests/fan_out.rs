//! Tests of sending a message to every device of a class.

use mq_wire::Reason;

use super::pair::{Decide, Pair, message, name};
use crate::DeviceName;
use crate::area::{Counter, Owed};

fn add(pair: &mut Pair, devices: impl Iterator<Item = usize>) {
    pair.turn(|area, _, batch, _| devices.for_each(|device| area.add_device(name(device), batch).unwrap()));
}

fn to_class(pair: &mut Pair, number: u32) {
    pair.offer(DeviceName::of_class("c").unwrap(), &message(number, 0)).unwrap();
    pair.sync_all();
}

#[test]
fn each_member_gets_one_copy_in_order_with_a_crash_before_and_after_each_step() {
    let mut pair = Pair::with_class(|class, settings| {
        let narrower =
            crate::area::Class { name: "other".to_owned(), pattern: "DEV09*".to_owned(), ..class.clone() };
        settings.classes.named.push(narrower);
    });
    add(&mut pair, (0..1_100).chain([9_000, 10_000]));
    (1..=2).for_each(|number| to_class(&mut pair, number));
    let mut made = Vec::new();
    while pair.area.fanning_out("c") > 0 {
        for durable in [false, true] {
            pair.gateway_timeout();
            pair.finish_letter();
            if durable {
                pair.sync_all();
            }
            pair.crash_gateway();
        }
        made.push(pair.area.class_usage().last().unwrap().1.messages);
    }
    assert_eq!(made, [500, 1_000, 1_100, 1_600, 2_100, 2_200]);
    assert!((0..1_100).all(|device| pair.held(device) == [1, 2]));
    assert!(pair.held(9_000).is_empty() && pair.held(10_000).is_empty());
    assert_eq!(
        (pair.area.device_count(), pair.area.owed(), pair.disk.recovered().messages.len()),
        (1_102, 0, 2_200)
    );
}

#[test]
fn a_full_member_has_a_dead_letter_of_its_own() {
    let mut pair = Pair::with_class(|class, _| class.policy.messages_max = 1);
    add(&mut pair, 0..2);
    pair.give(1, 0);
    to_class(&mut pair, 2);
    pair.gateway_timeout();
    pair.settle();
    pair.crash_gateway();
    pair.after(0);
    assert_eq!((pair.held(0), pair.held(1)), (vec![1], vec![2]));
    assert_eq!(
        (pair.counted([Counter::DeadLettered]), pair.paid(Owed::DeadLetter(Reason::Q_FULL))),
        ([1], 1)
    );
}

#[test]
fn copies_wait_for_room_in_total_and_go_on() {
    let mut pair = Pair::with_class(|class, settings| {
        (class.pattern, settings.total_messages_max) = (name(0).to_string(), 2);
    });
    add(&mut pair, 0..1);
    to_class(&mut pair, 1);
    pair.gateway_timeout();
    (2..=3).for_each(|number| to_class(&mut pair, number));
    pair.after(0);
    assert_eq!((pair.held(0), pair.area.fanning_out("c")), (vec![1, 2], 1));
    pair.visit(Decide::Store);
    pair.after(5);
    assert_eq!(pair.have(0), [1, 2, 3]);
}

#[test]
fn a_message_that_reaches_nobody_is_a_dead_letter() {
    let mut pair = Pair::with_class(|_, _| {});
    to_class(&mut pair, 1);
    pair.after(0);
    to_class(&mut pair, 2);
    pair.settings.classes.named.clear();
    pair.crash_gateway();
    pair.after(0);
    assert_eq!(pair.paid(Owed::DeadLetter(Reason::UNKNOWN_OBJECT_Q_MGR)), 2);
    assert_eq!(pair.area.unknown_counters().get(Counter::DeadLettered), 2);
}
