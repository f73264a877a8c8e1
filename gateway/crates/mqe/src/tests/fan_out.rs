//! Tests of sending a message to every device of a class.

use mq_wire::Reason;

use super::pair::{Decision, Pair, device_name, message};
use crate::DeviceName;
use crate::area::{Counter, PendingReport};

fn add_devices(pair: &mut Pair, devices: impl Iterator<Item = usize>) {
    pair.turn(|area, _, batch, _| {
        devices.for_each(|device| area.add_device(device_name(device), batch).unwrap());
    });
}

fn send_to_class(pair: &mut Pair, number: u32) {
    pair.offer(DeviceName::of_class("c").unwrap(), &message(number, 0)).unwrap();
    pair.sync_all();
}

#[test]
fn each_member_gets_one_copy_despite_crashes() {
    let mut pair = Pair::with_class(|class, settings| {
        let narrower =
            crate::area::Class { name: "other".to_owned(), pattern: "DEV09*".to_owned(), ..class.clone() };
        settings.classes.named.push(narrower);
    });
    add_devices(&mut pair, (0..1_100).chain([9_000, 10_000]));
    (1..=2).for_each(|number| send_to_class(&mut pair, number));
    let mut copy_counts = Vec::new();
    while pair.area.pending_fan_outs("c") > 0 {
        for durable in [false, true] {
            pair.gateway_timeout();
            pair.send_pending_report();
            if durable {
                pair.sync_all();
            }
            pair.crash_gateway();
        }
        copy_counts.push(pair.area.class_usage().last().unwrap().1.messages);
    }
    assert_eq!(copy_counts, [500, 1_000, 1_100, 1_600, 2_100, 2_200]);
    assert!((0..1_100).all(|device| pair.queued(device) == [1, 2]));
    assert!(pair.queued(9_000).is_empty() && pair.queued(10_000).is_empty());
    assert_eq!(
        (pair.area.device_count(), pair.area.pending_report_count(), pair.disk.recovered().messages.len()),
        (1_102, 0, 2_200)
    );
}

#[test]
fn copy_for_full_member_is_dead_lettered() {
    let mut pair = Pair::with_class(|class, _| class.policy.messages_max = 1);
    add_devices(&mut pair, 0..2);
    pair.enqueue(1, 0);
    send_to_class(&mut pair, 2);
    pair.gateway_timeout();
    pair.run_until_idle();
    pair.crash_gateway();
    pair.run_for(0);
    assert_eq!((pair.queued(0), pair.queued(1)), (vec![1], vec![2]));
    assert_eq!(
        (
            pair.counters([Counter::DeadLettered]),
            pair.reports_sent(PendingReport::DeadLetter(Reason::Q_FULL))
        ),
        ([1], 1)
    );
}

#[test]
fn fan_out_waits_for_total_capacity() {
    let mut pair = Pair::with_class(|class, settings| {
        (class.pattern, settings.total_messages_max) = (device_name(0).to_string(), 2);
    });
    add_devices(&mut pair, 0..1);
    send_to_class(&mut pair, 1);
    pair.gateway_timeout();
    (2..=3).for_each(|number| send_to_class(&mut pair, number));
    pair.run_for(0);
    assert_eq!((pair.queued(0), pair.area.pending_fan_outs("c")), (vec![1, 2], 1));
    pair.reconnect(Decision::Store);
    pair.run_for(5);
    assert_eq!(pair.received(0), [1, 2, 3]);
}

#[test]
fn message_without_recipients_is_dead_lettered() {
    let mut pair = Pair::with_class(|_, _| {});
    send_to_class(&mut pair, 1);
    pair.run_for(0);
    send_to_class(&mut pair, 2);
    pair.settings.classes.named.clear();
    pair.crash_gateway();
    pair.run_for(0);
    assert_eq!(pair.reports_sent(PendingReport::DeadLetter(Reason::UNKNOWN_OBJECT_Q_MGR)), 2);
    assert_eq!(pair.area.unknown_counters().get(Counter::DeadLettered), 2);
}
