//! Messages that a member cannot deliver.

use integration_tests::mqtt::{self, Client, Packet, QoS};
use integration_tests::remote;
use integration_tests::service::Service;

use super::*;
use crate::exits::set_aside::wait_for_blocking;
use crate::returning::wait_for_output;

/// Waits until the hub has this many dead letters.
fn wait_for_letters(shards: &Shards, count: usize) {
    wait::until("the dead letters", TIMEOUT, || {
        (list(shards, "dead-letters list").len() == count).then_some(())
    });
}

#[test]
fn dead_letter_has_the_message_from_before_the_exits() {
    let config = "[devices]\nonboarding = 'listed'\n[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'exclaim'";
    let shards = start(1, config);
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    succeeds(hub, &format!("devices disable {device} --intake refuse"), "");
    app(hub).put_one(&format!("NEWS%{device}"), "GATE1", "direct").unwrap();
    wait_for_letters(&shards, 1);
    app(hub).put_one("NEWS%/pilot", "GATE1", "group").unwrap();
    wait_for_letters(&shards, 2);
    succeeds(hub, &format!("devices enable {device}"), "");
    succeeds(hub, &format!("groups add pilot {device}"), "");
    succeeds(hub, "dead-letters retry --all --yes", "");
    assert_eq!(pull(&shards[1], &device, 2), ["direct!", "group!"]);

    let long = "x".repeat(3 << 20);
    app(hub).put_one(&format!("NEWS%{device}"), "GATE1", long.clone()).unwrap();
    assert!(pull(&shards[1], &device, 1) == [format!("{long}!")]);
    succeeds(hub, &format!("devices disable {device} --intake refuse"), "");
    app(hub).put_one(&format!("NEWS%{device}"), "GATE1", long.clone()).unwrap();
    assert!(crate::mqtt::dead_letters(hub, 1) == [(Reason::PUT_INHIBITED, long.into())]);
}

#[test]
fn message_that_the_hub_cannot_park_becomes_a_dead_letter() {
    let shards = start(1, "[gateway]\nundelivered = 'park-all'\n[park]\nmessages_max = 1");
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    succeeds(hub, &format!("devices disable {device} --intake refuse"), "");
    for text in ["parked", "dead"] {
        app(hub).put_one(&format!("NEWS%{device}"), "GATE1", text).unwrap();
    }
    assert_eq!(crate::mqtt::dead_letters(hub, 1), [(Reason::PUT_INHIBITED, "dead".into())]);
    succeeds(hub, &format!("devices enable {device}"), "");
    succeeds(hub, "park release GATE1", "");
    assert_eq!(pull(&shards[1], &device, 1), ["parked"]);
}

#[test]
fn operator_can_clear_the_message_that_holds_up_a_step() {
    let shards = start(1, "[gateway]\nundelivered = 'compat'");
    let hub = &shards[0];
    let devices = add_devices(&shards, 40);
    // The first step takes the highest slots.
    let slot = |device: &&String| mqe::slots::Slot::of(&device.parse().unwrap());
    let device = devices.iter().max_by_key(slot).unwrap();
    assert_eq!(shards.owner(device), 1);
    succeeds(hub, &format!("devices disable {device} --intake refuse"), "");
    put(hub, &format!("NEWS%{device}"), "held", "");
    shards[1].wait_until_problem("source hub");
    shards.members("drain M1 --no-wait").assert_success();
    wait::until("the step", TIMEOUT, || (shards.report()["step"]["phase"] == "closing").then_some(()));
    succeeds(hub, &format!("devices enable {device}"), "");
    succeeds(&shards[1], "sources start hub", "");
    wait::until("the drain", TIMEOUT, || shards.is_settled().then_some(()));
    assert_eq!(pull(hub, device, 1), ["held"]);
}

/// Starts a queue manager, and a hub with one member that has it as its default source.
fn start_with_default_source() -> (Service, Shards) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let connect = format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({})", hq.mq().port());
    let hub_config = &format!("[[source]]\nname = 'hq'\nconnect = '{connect}'");
    let config = "[devices]\nonboarding = 'listed'";
    let shards = Shards::start(GATEWAY, Layout { members: 1, config, hub_config, ..Layout::default() });
    shards.add(1);
    (hq, shards)
}

#[suite::long]
#[test]
fn letter_for_a_stopped_member_does_not_block_the_redrive_queue() {
    let (_hq, mut shards) = start_with_default_source();
    let [near, far] = one_of_each(&shards, &add_devices(&shards, 8));
    succeeds(&shards[0], &format!("devices disable {far} --intake refuse"), "");
    let between = format!("POST /v1/devices/{near}/queues/NEWS@{far}");
    assert_eq!(http::call(&shards[0], &between, &[], "between").status, 201);
    wait_for_letters(&shards, 1);
    succeeds(&shards[0], &format!("devices enable {far}"), "");

    let redrive = "unset MQSERVER; gw re-drive";
    shards.gateways[1].kill();
    assert_shell(&shards[0], redrive, false, "CLUSTER_RESOLUTION_ERROR");

    // The member now stops after the handler's put, and the hub forgets its answer.
    shards.restart(1);
    shards[0].mqsc("DEFINE QLOCAL(SYSTEM.MQE.REDRIVE.QUEUE) USAGE(XMITQ) GET(DISABLED)");
    wait_for_output(&shards[0], &format!("devices show {far}"), "waiting");
    assert_shell(&shards[0], redrive, true, "1 put");
    shards.gateways[1].kill();
    shards.gateways[0].kill();
    shards.restart(0);
    shards[0].mqsc("ALTER QLOCAL(SYSTEM.MQE.REDRIVE.QUEUE) GET(ENABLED)");
    wait_for_letters(&shards, 1);
    fails(&shards[0], "dead-letters retry --all --yes", "1 failed");
    succeeds(&shards[0], &format!("dead-letters redirect --all --to-device {near} --dry-run"), "");

    shards.restart(1);
    wait_for_output(&shards[0], &format!("devices show {far}"), "waiting");
    assert_shell(&shards[0], redrive, true, "1 put");
    assert_eq!(pull(&shards[1], &far, 1), ["between"]);
}

#[test]
fn retry_finds_a_members_device_despite_a_default_source() {
    let (_hq, shards) = start_with_default_source();
    let hub = &shards[0];
    let [sender, receiver] = one_of_each(&shards, &add_devices(&shards, 8));
    let retry = format!("gw dead-letters retry --device {receiver} --yes");
    for (command, output) in [(&*retry, "1 dead letter queued"), ("unset MQSERVER; gw re-drive", "1 put")] {
        succeeds(hub, &format!("devices disable {receiver} --intake refuse"), "");
        let between = format!("POST /v1/devices/{sender}/queues/NEWS@{receiver}");
        assert_eq!(http::call(hub, &between, &[], "between").status, 201);
        wait_for_letters(&shards, 1);
        succeeds(hub, &format!("devices enable {receiver}"), "");
        assert_shell(hub, command, true, output);
        assert_eq!(pull(&shards[1], &receiver, 1), ["between"]);
    }
}

#[test]
fn put_that_a_member_refused_goes_to_the_default_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    let connect = format!("DEV.ADMIN.SVRCONN/TCP/127.0.0.1({})", hq.mq().port());
    let hub_config = &format!("[[source]]\nname = 'hq'\nconnect = '{connect}'");
    let config = "[[exit]]\nkind = 'size-limit'\ndata = 'max=1'";
    let shards = Shards::start(GATEWAY, Layout { members: 1, config, hub_config, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    let mut client = Client::connect(&shards[1], mqtt::connect(&device, true), false);
    let topic = format!("devices/{device}/out/DEV.QUEUE.1");
    let mut publish = |text| client.send(Packet::Publish(mqtt::publish(&topic, QoS::AtMostOnce, 0, text)));

    // The hub learns the name of the queue manager when it first connects.
    hub.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)");
    publish("parked");
    succeeds(hub, &format!("messages set-aside {}", wait_for_blocking(hub, "outbox")), "");
    wait::until("the parked put", TIMEOUT, || (list(&shards, "park list").len() == 1).then_some(()));
    hub.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(ENABLED)");
    publish("before");
    wait_for_letters(&shards, 1);
    hq.restart();
    hub.wait_until_source("outbox", "RUNNING");
    publish("after");
    wait_for_letters(&shards, 2);
    succeeds(hub, "dead-letters list --causes", "DEV.QUEUE.1 at HQ");

    // The exit refuses it again.
    succeeds(hub, "park release GATE1", "");
    wait_for_letters(&shards, 3);
    succeeds(hub, "dead-letters retry --all --yes --skip-exits", "");
    assert_eq!(get_texts(&mut app(&hq), "DEV.QUEUE.1", 3), ["before", "after", "parked"]);
    assert_eq!(hub.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn parked_put_without_a_destination_keeps_its_reason() {
    let shards = start(1, "[devices]\nmay_put = ['DEV.QUEUE.1']");
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    hub.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(DISABLED)");
    let mut client = Client::connect(&shards[1], mqtt::connect(&device, true), false);
    let topic = format!("devices/{device}/out/DEV.QUEUE.2");
    client.send(Packet::Publish(mqtt::publish(&topic, QoS::AtMostOnce, 0, "forbidden")));
    succeeds(hub, &format!("messages set-aside {}", wait_for_blocking(hub, "outbox")), "");
    wait::until("the parked put", TIMEOUT, || (list(&shards, "park list").len() == 1).then_some(()));

    hub.mqsc("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) PUT(ENABLED)");
    succeeds(hub, "park release GATE1", "");
    let (reason, data) = crate::mqtt::dead_letters(hub, 1).remove(0);
    assert_eq!(reason, Reason::NOT_AUTHORIZED);
    assert!(data.ends_with(b"forbidden"));
}

#[test]
fn put_stops_being_reported_after_a_pause_of_the_sources() {
    let shards = start(0, "");
    let hub = &shards[0];
    let device = &add_devices(&shards, 1)[0];
    hub.mqsc("ALTER QLOCAL(DEV.QUEUE.2) PUT(DISABLED)");
    assert_eq!(
        http::call(hub, &format!("POST /v1/devices/{device}/queues/DEV.QUEUE.2"), &[], "up").status,
        201
    );
    hub.wait_until_problem("blocks device");
    succeeds(hub, "sources pause", "");
    hub.mqsc("ALTER QLOCAL(DEV.QUEUE.2) PUT(ENABLED)");
    succeeds(hub, "sources resume", "");
    assert_eq!(get_texts(&mut app(hub), "DEV.QUEUE.2", 1), ["up"]);
    wait::until("the end of the report", Duration::from_secs(20), || {
        (!hub.status()["problems"].to_string().contains("blocks device")).then_some(())
    });
}

#[test]
fn records_of_dead_letters_move_with_their_slots() {
    let shards = start(1, "[devices]\nonboarding = 'listed'");
    let hub = &shards[0];
    let devices = add_devices(&shards, 40);
    let mut moving = devices.iter().filter(|device| shards.owner(device) == 1);
    let refusing = moving.next().unwrap();
    let removed = moving.next().unwrap();
    succeeds(
        hub,
        &format!("groups add pilot {refusing} {removed} && gw devices disable {refusing} --intake refuse"),
        "",
    );
    let ids = ["before", "after", "wanted"].map(|text| put(hub, "NEWS%/pilot", text, ""));
    wait_for_letters(&shards, 3);
    succeeds(hub, &format!("devices remove {removed} --mode return --yes"), "");
    wait_for_letters(&shards, 6);

    succeeds(
        hub,
        &format!("deliveries cancel {} && gw members drain {}", ids[0], integration_tests::shards::name(1)),
        "",
    );
    succeeds(
        hub,
        &format!("deliveries cancel {} && gw devices enable {refusing} && gw devices add {removed}", ids[1]),
        "",
    );
    succeeds(hub, "dead-letters retry --all --yes", "");
    for device in [refusing, removed] {
        assert_eq!(pull(hub, device, 1), ["wanted"]);
    }
    for (id, state) in ids.iter().zip(["cancelled", "cancelled", "delivered"]) {
        wait_for_output(hub, &format!("deliveries show {id} --json | tr -d ' '"), &format!(r#""{state}":2"#));
    }
}

#[test]
fn summary_counts_a_copy_that_was_retried_after_its_members_part() {
    let shards = start(1, "");
    let hub = &shards[0];
    let [late, refusing] = one_of_each(&shards, &add_devices(&shards, 8));
    succeeds(
        hub,
        &format!("groups add pilot {late} {refusing} && gw devices disable {refusing} --intake refuse"),
        "",
    );
    put(hub, "NEWS%/pilot", "news", "--property mqe_summary=true --reply-to DEV.QUEUE.2");
    wait_for_letters(&shards, 1);
    succeeds(hub, &format!("devices enable {refusing} && gw dead-letters retry --all --yes"), "");

    assert_eq!(pull(&shards[1], &refusing, 1), ["news"]);
    assert_eq!(pull(hub, &late, 1), ["news"]);
    wait::until("the summary", TIMEOUT, || (hub.depth("DEV.QUEUE.2") == 1).then_some(()));
    let summary = assert_shell(hub, "gw amqsget DEV.QUEUE.2 --wait 0", true, r#""missing":[]"#);
    assert!(summary.contains(r#""copies":2"#) && summary.contains(r#""delivered":2"#), "{summary}");
}

#[test]
fn due_message_for_an_unknown_group_counts_as_a_dead_letter() {
    let shards = start(1, "");
    let hub = &shards[0];
    let [_, device] = one_of_each(&shards, &add_devices(&shards, 8));
    let due_ms = crate::scheduling::now_ms() + 3_000;
    let plain =
        format!("--property mqe_not_before={due_ms} --property mqe_summary=true --reply-to DEV.QUEUE.1");
    let retained = format!("{plain} --property mqe_replace=list --property mqe_retain=true");
    let ids = [("cancelled", &plain), ("plain", &plain), ("retained", &retained)]
        .map(|(text, options)| put(hub, "NEWS%/late", text, options));
    for summary in delivery::replies(hub, 3) {
        assert_eq!([&summary["copies"], &summary["counts"]["dead_lettered"]], [1, 1], "{summary}");
    }
    wait_for_output(hub, &format!("trace {}", ids[0]), "2086");

    assert_eq!(delivery::report(hub, &ids[2])["is_cancelled"], false);
    succeeds(hub, &format!("deliveries cancel {} && gw groups add late {device}", ids[0]), "");
    succeeds(hub, "dead-letters retry --all --yes", "");
    assert_eq!(pull(&shards[1], &device, 2), ["plain", "retained"]);
    for id in &ids[1..] {
        assert_eq!(delivery::report(hub, id)["counts"]["dead_lettered"], 0);
    }
}
