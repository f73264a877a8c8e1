//! `status` names a device that is left with a part of a group, whatever has removed the rest.

use std::time::{Instant, SystemTime};

use integration_tests::shards::{Layout, Shards};
use mq_wire::{DataDescription, MsgId, Properties, prepend_properties};

use super::*;
use crate::written_bytes::pull;

const MEMBER: MessageFlags = MessageFlags::MSG_IN_GROUP;
const LAST_MEMBER: MessageFlags = MessageFlags::LAST_MSG_IN_GROUP;

/// Returns the descriptor of a member of a group of three.
fn member(group: u8, msg_seq_number: i32) -> Mqmd {
    Mqmd { msg_seq_number, ..part(group, 0, if msg_seq_number == 3 { LAST_MEMBER } else { MEMBER }) }
}

fn put_to(queue_manager: &Service, address: &str, md: Mqmd) -> MsgId {
    app(queue_manager).put_md(address, "GATE1", md, "member").unwrap().msg_id
}

fn reports(gateway: &Service) -> Vec<String> {
    let problems = gateway.status()["problems"].as_array().cloned().unwrap_or_default();
    problems.iter().map(ToString::to_string).filter(|problem| problem.contains("only a part")).collect()
}

#[track_caller]
fn wait_for_only_report(gateway: &Service, text: &str) {
    gateway.wait_until_problem(text);
    assert!(!reports(gateway)[0].contains("such groups"), "{:?}", reports(gateway));
}

#[test]
fn gap_is_reported_until_the_device_has_the_rest() {
    with_each_source("", |gateway, hq| {
        let queue_manager = hq.unwrap_or(gateway);
        let ids = [1, 2, 3].map(|number| put_to(queue_manager, "Q%DEV_1", member(1, number)));
        for number in [3, 1, 2] {
            put_to(queue_manager, "Q%DEV_1", member(2, number));
        }
        take(gateway);
        wait::until("the members", TIMEOUT, || (queue_manager.depth("GATE1") == 0).then_some(()));
        succeeds(gateway, &format!("deliveries cancel {} --yes", ids[1]), "");
        for _ in 0..4 {
            take(gateway);
        }
        wait_for_only_report(gateway, "0101: there is no record that it has received number 2");

        gateway.kill();
        gateway.restart();
        wait_for_only_report(gateway, "0101: there is no record that it has received number 2");
        put_to(hq.unwrap_or(gateway), "Q%DEV_1", member(1, 2));
        take(gateway);
        wait::until("the end of the report", TIMEOUT, || reports(gateway).is_empty().then_some(()));
    });
}

#[test]
fn missing_end_is_reported_unless_the_sender_marks_none() {
    with_each_source("segment_wait_seconds_max = 1\n", |gateway, hq| {
        let queue_manager = hq.unwrap_or(gateway);
        let mut properties = Properties::default();
        properties.set("jms.Gid", "north".into()).unwrap();
        let mut md = member(1, 1);
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &"JMS".into());
        description.apply_to(&mut md);
        app(queue_manager).put_md("JMS%DEV_1", "GATE1", md, data).unwrap();
        put_to(queue_manager, "Q%DEV_1", member(2, 1));
        put_to(queue_manager, "Q%DEV_1", member(2, 2));
        pull(gateway, "DEV_1", 3);
        wait_for_only_report(gateway, "0202: it has received neither number 3");
    });
}

#[test]
fn cancelled_end_is_reported_for_each_device_although_other_messages_wait() {
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 1\n[devices]\nlisted = ['DEV1', 'DEV2']\n"]);
    let ids = [1, 2, 3].map(|number| put_to(&gateway, "Q%/all", member(1, number)));
    for device in ["DEV1", "DEV2"] {
        put_to(&gateway, &format!("OTHER%{device}"), mq::persistent());
    }
    wait::until("the copies", TIMEOUT, || {
        let waiting = |device| crate::run_tool(&gateway, &["messages", "list", device]).contains("OTHER");
        (waiting("DEV1") && waiting("DEV2")).then_some(())
    });
    succeeds(&gateway, &format!("deliveries cancel {} --yes", ids[2]), "");
    let fetch = |device| call(&gateway, &format!("GET /v1/devices/{device}/messages/next?wait=30"), &[], "");
    for device in ["DEV1", "DEV1", "DEV2", "DEV2"] {
        let confirm = format!("DELETE /v1/devices/{device}/messages/{}", fetch(device).header("mq-uid"));
        assert_eq!(call(&gateway, &confirm, &[], "").status, 204);
    }

    // The devices keep connecting, and never confirm their other message.
    wait::until("both reports", TIMEOUT, || {
        for device in ["DEV1", "DEV2"] {
            call(&gateway, &format!("GET /v1/devices/{device}/messages/next"), &[], "");
        }
        gateway.problems().contains("one of 2 such groups").then_some(())
    });
}

/// Puts members of a group of three whose data is `text`, and lets the device confirm them.
fn deliver(gateway: &Service, group: u8, numbers: &[i32], text: &str) {
    let mut sender = app(gateway);
    for number in numbers {
        put(&mut sender, member(group, *number), text);
        take(gateway);
    }
}

/// Checks that nothing is reported up to a group that is.
#[track_caller]
fn assert_no_report(gateway: &Service) {
    for number in [1, 3] {
        put_to(gateway, "Q%DEV_2", member(9, number));
    }
    pull(gateway, "DEV_2", 2);
    gateway.wait_until_problem("only a part");
    wait_for_only_report(gateway, "DEV_2 may have only a part");
}

const SHORT_WAIT: &str = "segment_wait_seconds_max = 1\n";

#[test]
fn group_that_is_sent_again_is_whole() {
    let gateway = start(&[JOIN, SHORT_WAIT]);
    deliver(&gateway, 1, &[1, 2, 1, 2, 3], "same");
    deliver(&gateway, 2, &[1, 3, 1, 2, 3], "same");
    for number in [2, 3, 1, 2, 3] {
        put_to(&gateway, "Q%DEV_3", member(3, number));
    }
    pull(&gateway, "DEV_3", 5);
    assert_no_report(&gateway);
}

#[test]
fn whole_group_does_not_hide_another_with_the_same_id() {
    let gateway = start(&[JOIN, SHORT_WAIT]);
    deliver(&gateway, 1, &[1, 2, 3], "first");
    deliver(&gateway, 1, &[1, 3], "first");
    wait_for_only_report(&gateway, "received number 2 at offset 0, unless its sender has only repeated");
}

#[test]
fn slow_group_that_begins_like_a_reported_one_is_judged_at_its_end() {
    let gateway = start(&[JOIN]);
    let report_another = |group, count: &str| {
        deliver(&gateway, group, &[2, 3], "other");
        gateway.wait_until_problem(count);
    };
    deliver(&gateway, 1, &[1, 3], "first");
    gateway.wait_until_problem("received number 2");
    deliver(&gateway, 1, &[2], "first");
    wait::until("the end of the report", TIMEOUT, || reports(&gateway).is_empty().then_some(()));

    deliver(&gateway, 1, &[1], "first");
    report_another(2, "0202");
    deliver(&gateway, 1, &[2, 3], "second");
    report_another(3, "one of 2 such groups");
    assert!(!reports(&gateway)[0].contains("0101"), "{:?}", reports(&gateway));
}

#[test]
fn report_outlasts_other_groups_with_the_same_id() {
    let gateway = start(&[JOIN, SHORT_WAIT]);
    deliver(&gateway, 1, &[1, 3], "partial");
    gateway.wait_until_problem("received number 2");
    deliver(&gateway, 1, &[1, 2, 3], "other");
    deliver(&gateway, 2, &[2, 3], "partial");
    gateway.wait_until_problem("one of 2 such groups");
    deliver(&gateway, 1, &[2], "partial");
    wait_for_only_report(&gateway, "0202: there is no record");
}

#[test]
fn further_groups_with_the_same_id_do_not_put_off_a_report() {
    let gateway = start(&[JOIN, "segment_wait_seconds_max = 5\n"]);
    deliver(&gateway, 1, &[1, 2], "partial");
    let mut next_group_at = Instant::now();
    wait::until("the report", TIMEOUT, || {
        if Instant::now() >= next_group_at {
            deliver(&gateway, 1, &[1, 2, 3], "other");
            next_group_at = Instant::now() + Duration::from_secs(4);
        }
        reports(&gateway).pop()
    });
}

#[test]
fn rest_that_waits_for_its_device_is_not_missing() {
    let gateway = start(&[JOIN, SHORT_WAIT]);
    for number in [1, 2, 3] {
        put_to(&gateway, "Q%DEV_1", member(1, number));
    }
    take(&gateway);
    for (group, device) in [(2, "DEV_3"), (3, "DEV_4")] {
        put_to(&gateway, &format!("Q%{device}"), member(group, 2));
        pull(&gateway, device, 1);
        wait::until("the report", TIMEOUT, || {
            assert_eq!(call(&gateway, "POST queues/DEV.QUEUE.1", &[], "reading").status, 201);
            reports(&gateway).pop().filter(|report| group == 2 || report.contains("such groups"))
        });
    }
    assert!(reports(&gateway)[0].contains("DEV_3 may have"), "{:?}", reports(&gateway));
}

/// Puts a member of a group of three that is due in an hour.
fn schedule(queue_manager: &Service, address: &str, group: u8, number: i32) {
    schedule_as(queue_manager, address, member(group, number));
}

fn schedule_as(queue_manager: &Service, address: &str, mut md: Mqmd) {
    let due = SystemTime::now() + Duration::from_secs(3_600);
    let due_ms = due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
    let mut properties = Properties::default();
    properties.set("mqe_not_before", due_ms.to_string().as_str().into()).unwrap();
    let (description, data) =
        prepend_properties(&properties, DataDescription::from_md(&md), &"member".into());
    description.apply_to(&mut md);
    app(queue_manager).put_md(address, "GATE1", md, data).unwrap();
}

/// Gives DEV_1 two groups, each without a member that is scheduled. One is addressed to its group of devices.
fn schedule_two_members(queue_manager: &Service) {
    succeeds(queue_manager, "devices add DEV_1", "");
    succeeds(queue_manager, "groups add north DEV_1", "");
    for (address, group, later) in [("Q%DEV_1", 1, 2), ("Q%/north", 2, 3)] {
        for number in [1, 2, 3] {
            if number == later {
                schedule(queue_manager, address, group, number);
            } else {
                put_to(queue_manager, address, member(group, number));
            }
        }
    }
}

#[test]
fn member_that_is_scheduled_for_later_is_missing_only_once_it_is_withdrawn() {
    let mut gateway = start(&[JOIN, SHORT_WAIT]);
    schedule_two_members(&gateway);
    gateway.kill();
    gateway.restart();
    pull(&gateway, "DEV_1", 4);
    assert_no_report(&gateway);
    succeeds(&gateway, "devices purge DEV_1 --yes", "");
    gateway.wait_until_problem("0101: there is no record that it has received number 2");
}

#[test]
fn member_that_is_scheduled_twice_is_missing_only_once_both_are_withdrawn() {
    let gateway = start(&[JOIN, SHORT_WAIT]);
    put_to(&gateway, "Q%DEV_1", member(1, 1));
    let copies = [MsgId([1; 24]), MsgId([2; 24])];
    for msg_id in copies {
        schedule_as(&gateway, "Q%DEV_1", Mqmd { msg_id, ..member(1, 2) });
    }
    put_to(&gateway, "Q%DEV_1", member(1, 3));
    gateway.wait_until_transferred();
    succeeds(&gateway, &format!("deliveries cancel {} --yes", copies[1]), "");
    pull(&gateway, "DEV_1", 2);
    assert_no_report(&gateway);
    succeeds(&gateway, &format!("deliveries cancel {} --yes", copies[0]), "");
    gateway.wait_until_problem("0101: there is no record that it has received number 2");
}

#[test]
fn scheduled_member_that_follows_its_device_to_a_peer_is_missing_only_once_it_is_withdrawn() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    put_to(old, "Q%DEV_1", member(1, 1));
    schedule(old, "Q%DEV_1", 1, 2);
    put_to(old, "Q%DEV_1", member(1, 3));
    old.wait_until_transferred();
    peers.move_device(0, "DEV_1 --to GATE2").assert_success();
    pull(new, "DEV_1", 2);
    succeeds(old, "devices move DEV_1 --scheduled --yes", "");

    for number in [1, 3] {
        app(new).put_md("Q%DEV_2", "GATE2", member(9, number), "member").unwrap();
    }
    pull(new, "DEV_2", 2);
    wait_for_only_report(new, "DEV_2 may have only a part");
    succeeds(new, "devices purge DEV_1 --yes", "");
    new.wait_until_problem("0101: there is no record that it has received number 2");
}

#[test]
fn peer_learns_of_each_change_to_a_scheduled_member_that_stays_behind() {
    let mut peers = Peers::start(GATEWAY);
    let old = &peers.gateways[0];
    put_to(old, "Q%DEV_1", member(1, 1));
    schedule(old, "Q%DEV_1", 1, 2);
    put_to(old, "Q%DEV_1", member(1, 3));
    old.wait_until_transferred();
    peers.move_device(0, "DEV_1 --to GATE2").assert_success();

    let [old, new] = &peers.gateways;
    put_to(old, "Q%DEV_1", member(2, 1));
    schedule(old, "Q%DEV_1", 2, 2);
    put_to(old, "Q%DEV_1", member(2, 3));
    pull(new, "DEV_1", 4);
    for number in [1, 3] {
        app(new).put_md("Q%DEV_2", "GATE2", member(9, number), "member").unwrap();
    }
    pull(new, "DEV_2", 2);
    wait_for_only_report(new, "DEV_2 may have only a part");

    peers.gateways[1].kill();
    succeeds(&peers.gateways[0], "devices remove DEV_1 --mode purge --yes && gw devices add DEV_1", "");
    peers.gateways[0].kill();
    for gateway in &mut peers.gateways {
        gateway.restart();
    }
    peers.gateways[1].wait_until_problem("(one of 3 such groups");
}

#[test]
fn member_that_the_hub_holds_is_not_missing_wherever_its_device_is() {
    let config = [JOIN, SHORT_WAIT].concat();
    for is_moved in [false, true] {
        let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
        let [hub, new] = [&shards[0], &shards[1]];
        if is_moved {
            schedule_two_members(hub);
            pull(hub, "DEV_1", 4);
        }
        shards.add(1);
        shards.members("drain GATE1").assert_success();
        if !is_moved {
            schedule_two_members(hub);
            pull(new, "DEV_1", 4);
        }

        put_to(hub, "Q%DEV_2", member(9, 1));
        pull(new, "DEV_2", 1);
        new.wait_until_problem("only a part");
        wait_for_only_report(new, "DEV_2 may have only a part");
        succeeds(hub, "devices purge DEV_1 --yes", "");
        new.wait_until_problem("0101: there is no record that it has received number 2");
    }
}

#[test]
fn sender_is_known_to_mark_ends_from_any_group() {
    for queues in [&["HEAD", "LINES", "TRAILER"][..], &["HEAD"]] {
        let gateway = start(&[JOIN, SHORT_WAIT]);
        for (number, queue) in (1..).zip(queues) {
            let msg_flags = if Some(queue) == queues.last() { LAST_MEMBER } else { MEMBER };
            put_to(&gateway, &format!("{queue}%DEV_1"), Mqmd { msg_flags, ..member(1, number) });
            take(&gateway);
        }
        for group in [2, 3] {
            put_to(&gateway, "HEAD%DEV_1", member(group, 1));
            take(&gateway);
        }
        gateway.wait_until_problem("one of 2 such groups");
    }
}

#[test]
fn carried_segments_with_properties_are_followed_exactly() {
    let gateway = start(&["[gateway]\n", SHORT_WAIT]);
    let mut properties = Properties::default();
    properties.set("k", "v".into()).unwrap();
    let deliver = |mut md: Mqmd, data: &[u8]| {
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &data.to_vec().into());
        description.apply_to(&mut md);
        put(&mut app(&gateway), md, data);
        take(&gateway);
    };
    deliver(part(1, 0, MORE), b"total=12");
    deliver(part(1, 8, MORE), b"50.");
    deliver(part(1, 11, MORE), &vec![b'0'; 300_000]);
    deliver(part(1, 300_011, LAST), b"0");
    deliver(part(2, 0, MORE), b"total=12");
    deliver(part(2, 11, LAST), b"00");
    gateway.wait_until_problem("only a part");
    wait_for_only_report(&gateway, "0202: there is no record that it has received number 1 at offset 8");
}

/// Leaves a device with the first members of two groups, and lets the last of one and the rest of the other wait.
fn begin_two_groups(queue_manager: &Service, gateway: &Service, device: &str) {
    for (group, number) in [(1, 1), (2, 1), (1, 2), (1, 3), (2, 3)] {
        put_to(queue_manager, &format!("Q%{device}"), member(group, number));
    }
    pull(gateway, device, 2);
}

#[test]
fn record_of_parts_follows_its_device_to_a_peer() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    begin_two_groups(old, old, "DEV_1");
    peers.move_device(0, "DEV_1 --to GATE2").assert_success();
    pull(new, "DEV_1", 3);
    wait_for_only_report(new, "0202: there is no record that it has received number 2");
    assert_eq!(reports(old), [""; 0]);
}

#[test]
fn record_of_parts_follows_its_device_to_a_member() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, ..Layout::default() });
    let [hub, new] = [&shards[0], &shards[1]];
    begin_two_groups(hub, hub, "DEV_1");
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    pull(new, "DEV_1", 3);
    wait_for_only_report(new, "0202: there is no record that it has received number 2");
}
