//! Current and scheduled messages, results and waves, at a single gateway and at a sharded one.

mod full_queues;
mod letters;
mod missed;
mod options;
mod peer_histories;
mod peer_routes;
mod peer_stops;
mod peer_waves;
mod peers;
mod replaced;
mod resuming;
pub(crate) mod rollback;
mod stopping;
mod summaries;
pub(crate) mod versions;

use std::time::{Duration, SystemTime};

use integration_tests::ha::{Node, Nodes, Role};
use integration_tests::linked::app;
use integration_tests::mqtt::{self, Client, Packet, QoS};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::{remote, wait};
use mq_wire::Reason;
use serde_json::{Value, json};

use crate::delivery::{put, replies, report, wait_for_state};
use crate::groups::{fails, start, succeeds, wait_for_copies};
use crate::mqtt::dead_letters;
use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const LISTED: &str = "[devices]\nonboarding = 'listed'\n";
const RETAIN: &str = "--property mqe_replace=list --property mqe_retain=true";
const KEY: &str = "--property mqe_replace=list";
const RESULT: &str = "--property mqe_result=true";
const SUMMARY: &str = "--property mqe_summary=true --reply-to DEV.QUEUE.1";

/// Adds the devices SHOP1 and so on, and makes the first two the group `pilot`.
pub(crate) fn add_shops(gateway: &Service, count: usize) -> Vec<String> {
    let shops = Vec::from_iter((1..=count).map(|number| format!("SHOP{number}")));
    succeeds(gateway, &format!("devices add {} && gw groups add pilot SHOP1 SHOP2", shops.join(" ")), "");
    shops
}

/// Adds eight devices, whose slots are spread over two members.
fn add_tills(hub: &Service) -> Vec<String> {
    let tills = Vec::from_iter((0..8).map(|number| format!("TILL{}", 3 * number)));
    succeeds(hub, &format!("devices add {}", tills.join(" ")), "");
    tills
}

#[track_caller]
pub(crate) fn wait_for_report(gateway: &Service, id: &str, pointer: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    wait_for_value(gateway, id, pointer, |value| *value == expected);
}

#[track_caller]
pub(crate) fn wait_for_value(
    gateway: &Service,
    id: &str,
    pointer: &str,
    is_expected: impl Fn(&Value) -> bool,
) {
    wait::until(pointer, TIMEOUT, || {
        let report: Value = serde_json::from_str(&gateway.get(&format!("/deliveries/{id}")).1).ok()?;
        is_expected(report.pointer(pointer)?).then_some(())
    });
}

fn report_result(gateway: &Service, device: &str, id: &str, result: &str) -> u16 {
    http::call(gateway, &format!("POST /v1/devices/{device}/results/{id}"), &[], result).status
}

fn waiting_devices(hub: &Service, id: &str) -> Vec<String> {
    let report = report(hub, id);
    let waiting = report["devices"].as_array().unwrap().iter().filter(|copy| copy["state"] == "waiting");
    waiting.map(|copy| copy["name"].as_str().unwrap().to_owned()).collect()
}

#[track_caller]
fn wait_until_waiting(hub: &Service, id: &str, devices: &[&str]) {
    wait::until("the copies", TIMEOUT, || (waiting_devices(hub, id) == devices).then_some(()));
}

/// Lets each device with a waiting copy take it and then report a result, and returns these devices.
fn answer_waiting<'a>(
    hub: &Service,
    owner: impl Fn(&str) -> &'a Service,
    id: &str,
    result: &str,
) -> Vec<String> {
    let devices = waiting_devices(hub, id);
    for device in &devices {
        http::receive(owner(device), device);
    }
    for device in &devices {
        assert_eq!(report_result(owner(device), device, id, result), 204);
    }
    devices
}

#[test]
fn new_member_gets_the_current_version_once_and_first() {
    let mut gateway = start(&["[devices]\nonboarding = 'pattern'\npattern = 'SHOP*'\n"]);
    add_shops(&gateway, 3);
    put(&gateway, "PRICES%/pilot", "monday", RETAIN);
    let tuesday = put(&gateway, "PRICES%/pilot", "tuesday", RETAIN);
    let rules = put(&gateway, "RULES%/all", "rules", RETAIN);
    put(&gateway, "NEWS%SHOP3", "later", "");
    put(&gateway, "NEWS%SHOP4", "welcome", "");
    wait_for_copies(&gateway, 8);
    gateway.kill();
    gateway.restart();
    succeeds(&gateway, "groups add pilot SHOP3", "");
    assert_eq!(pull(&gateway, "SHOP3", 3), ["tuesday", "rules", "later"]);
    assert_eq!(pull(&gateway, "SHOP4", 2), ["rules", "welcome"]);
    succeeds(&gateway, "deliveries list --current | grep -c current", "2");

    succeeds(&gateway, "groups remove pilot SHOP3 && gw groups add pilot SHOP3", "");
    succeeds(&gateway, &format!("deliveries resend SHOP3 {rules}"), "again");
    assert_eq!(pull(&gateway, "SHOP3", 1), ["rules"]);
    assert_eq!(report(&gateway, &tuesday)["copies"], 3);

    succeeds(&gateway, &format!("deliveries cancel {rules} --yes"), "");
    put(&gateway, "PRICES%/pilot", "plain", "--property mqe_replace=list");
    wait::until("no current message", TIMEOUT, || {
        (gateway.metric("mqe_messages_current") == 0.0).then_some(())
    });
    put(&gateway, "NEWS%SHOP5", "only", "");
    assert_eq!(pull(&gateway, "SHOP5", 1), ["only"]);
}

#[test]
fn scheduled_message_holds_up_nothing_and_replaces_when_due() {
    let mut gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    let send = |options: &str, text: &str| {
        let line = format!("echo -n {text} | gw send {options} --property mqe_replace=list --json");
        let sent: Value =
            serde_json::from_str(&crate::inputs::assert_shell(&gateway, &line, true, "")).unwrap();
        sent["message_id"].as_str().unwrap().to_owned()
    };
    let never = send("SHOP1 PRICES --delay 1d", "never");
    let due = send("/all PRICES --delay 3s", "due");
    send("SHOP2 PRICES", "now");
    gateway.kill();
    gateway.restart();
    wait_for_report(&gateway, &due, "/counts/waiting", 2);
    succeeds(&gateway, "deliveries list --scheduled", &never);
    assert_eq!([pull(&gateway, "SHOP1", 1), pull(&gateway, "SHOP2", 1)], [["due"], ["due"]]);
    succeeds(&gateway, &format!("deliveries cancel {never}"), "before any copy");
    assert_eq!(gateway.metric("mqe_messages_scheduled"), 0.0);
}

#[test]
fn invalid_values_are_refused_by_name() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    for (to, properties, name) in [
        ("/all", "mqe_retain=true", "mqe_retain needs a key"),
        ("SHOP1", "mqe_retain=true --property mqe_replace=list", "mqe_retain needs a message to a group"),
        ("SHOP1", "mqe_waves=100%", "mqe_waves needs a message to a group"),
        ("/all", "mqe_waves=pilot,10%", "mqe_waves must be"),
        ("/all", "mqe_waves=pilto,100%", "mqe_waves names /pilto"),
        ("/all", "mqe_waves=100% --property mqe_wave_success=0", "mqe_wave_success must be"),
        ("/all", "mqe_result_timeout=5", "mqe_result_timeout needs"),
        ("/all", "mqe_not_before=1798000000", "mqe_not_before must be a time"),
        ("/all", "mqe_not_before=2999-01-01T00:00Z", "mqe_not_before must be at most"),
        ("/all", "a=b --delay 1h --expiry 1s", "mqe_not_before must be before"),
    ] {
        fails(&gateway, &format!("send {to} PRICES --empty --property {properties}"), name);
    }
    put(&gateway, "PRICES%/all", "letter", "--property mqe_waves=soon");
    assert_eq!(dead_letters(&gateway, 1)[0].0, Reason::PROPERTY_TYPE_ERROR);
}

#[test]
fn every_protocol_reports_results_for_its_own_copy() {
    let gateway = start(&[LISTED, "deliver = ['PRICES -> devices/{id}/in/PRICES/{message_id}']"]);
    add_shops(&gateway, 4);
    let id =
        put(&gateway, "PRICES%/all", "list", &format!("{RESULT} {SUMMARY} --property mqe_result_timeout=2"));
    wait_for_copies(&gateway, 4);
    assert_eq!(report_result(&gateway, "SHOP1", &id, "applied"), 404);
    http::receive(&gateway, "SHOP1");
    let results = ["done", "failed: disk full", "failed: again", "applied", "applied", "failed"];
    assert_eq!(
        results.map(|result| report_result(&gateway, "SHOP1", &id, result)),
        [400, 204, 204, 204, 204, 409]
    );

    // This result overtakes the acknowledgement.
    let mut client = Client::connect_and_subscribe(&gateway, "SHOP2", QoS::AtLeastOnce);
    let message = client.expect_message("list");
    assert!(message.topic.ends_with(id.as_bytes()), "{message:?}");
    client.put(mqtt::publish(&format!("devices/SHOP2/result/{id}"), QoS::AtLeastOnce, 1, "failed: no paper"));
    client.send(Packet::PubAck(mqtt::PubAck::new(message.pkid, None)));

    http::receive(&gateway, "SHOP3");
    let topic = mqtt::string(&format!("devices/SHOP3/result/{id}"));
    let mut old_client = Client::connect_v3(&gateway, "SHOP3");
    old_client.send_bytes(&mqtt::encode_v3_packet(0x32, &[&topic, &[0, 1], b"failed: no paper"]));
    assert_eq!(old_client.receive_bytes(4), [0x40, 2, 0, 1]);

    pull(&gateway, "SHOP4", 1);
    let summary = replies(&gateway, 1).remove(0);
    let failures = json!([{ "text": "no paper", "count": 2 }]);
    assert_eq!(
        summary["results"],
        json!({ "awaited": 0, "applied": 1, "failed": 2, "no_result": 1, "failures": failures })
    );
    assert_eq!(summary["missing"].as_array().unwrap().len(), 3);
    succeeds(&gateway, &format!("deliveries show {id} --state failed | xargs"), "SHOP3 failed: no paper");
}

#[test]
fn bad_list_stops_at_the_pilots_and_the_corrected_one_completes() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", LISTED).with_protocols();
    gateway.restart();
    add_shops(&gateway, 10);
    let options = format!("{RETAIN} {RESULT} {SUMMARY} --property mqe_waves=pilot,50%,100%");
    let bad = put(&hq, "PRICES%/all", "bad", &options);
    wait_for_report(&gateway, &bad, "/copies", 2);
    assert_eq!(answer_waiting(&gateway, |_| &gateway, &bad, "failed: line 7"), ["SHOP1", "SHOP2"]);
    assert_eq!(replies(&hq, 1)[0]["rollout"]["state"], "paused");
    gateway.wait_until_problem("in wave 1 failed");
    gateway.kill();
    gateway.restart();
    assert_eq!(gateway.metric("mqe_rollouts_paused"), 1.0);
    succeeds(&gateway, "devices add SHOP11", "");

    let good = put(&hq, "PRICES%/all", "good", &options);
    let summary = replies(&hq, 1).remove(0);
    assert_eq!([&summary["rollout"]["state"], &summary["copies"]], [&json!("replaced"), &json!(11)]);
    wait_for_report(&gateway, &good, "/copies", 2);
    answer_waiting(&gateway, |_| &gateway, &good, "failed: busy");
    replies(&hq, 1);
    wait_for_report(&gateway, &good, "/results/failed", 2);
    put(&hq, "SYSTEM.MQE.RETRY", &good, "");
    for count in [2, 4, 5] {
        wait_for_report(&gateway, &good, "/counts/waiting", count);
        answer_waiting(&gateway, |_| &gateway, &good, "applied");
    }
    let summary = replies(&hq, 1).remove(0);
    assert_eq!(
        [&summary["copies"], &summary["results"]["applied"], &summary["results"]["failed"]],
        [11, 11, 0]
    );
    succeeds(&gateway, "devices add SHOP12", "");
    wait_for_report(&gateway, &good, "/copies", 12);
    assert_eq!(pull(&gateway, "SHOP12", 1), ["good"]);
    fails(&gateway, &format!("deliveries pause {good}"), "has ended");
    assert_eq!(run_tool(&gateway, &["deliveries", "list"]).lines().count(), 3);
}

#[test]
fn move_is_not_a_join_and_takes_an_awaited_result_along() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add SHOP1", "");
    succeeds(old, &format!("send /all PRICES --empty {RETAIN} {RESULT}"), "");
    succeeds(new, &format!("send /all PRICES --empty {RETAIN}"), "");
    pull(old, "SHOP1", 1);
    peers.move_device(0, &format!("SHOP1 --to {}", new.names().1)).assert_success();
    succeeds(new, "devices add SHOP2", "");
    wait_for_copies(new, 1);
    let listed: Value = serde_json::from_str(&run_tool(new, &["deliveries", "list", "--json"])).unwrap();
    assert_eq!([&listed[0]["results"]["awaited"], &listed[1]["copies"]], [1, 1]);
    succeeds(old, "deliveries list", "1 moved");
}

#[test]
fn rollout_and_current_message_span_a_resize() {
    let shards = Shards::start(GATEWAY, Layout { members: 2, config: LISTED, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let owner = |device: &str| -> &Service { &shards[shards.owner(device)] };
    let shops = add_shops(hub, 12);
    let first = put(hub, "PRICES%/all", "first", RETAIN);
    wait_for_report(hub, &first, "/copies", 12);
    shops.iter().for_each(|shop| assert_eq!(http::receive(owner(shop), shop), "first"));

    let second = put(
        hub,
        "PRICES%/all",
        "second",
        &format!("{RETAIN} {RESULT} {SUMMARY} --property mqe_waves=pilot,100%"),
    );
    wait_for_report(hub, &second, "/copies", 2);
    put(hub, "SYSTEM.MQE.PAUSE", &second, "");
    assert_eq!(replies(hub, 1)[0]["rollout"]["state"], "paused");
    shops[..2].iter().for_each(|shop| assert_eq!(http::receive(owner(shop), shop), "second"));
    shards.add(2);
    shards.members("drain GATE1").assert_success();
    let late = ["LATE1", "LATE20", "LATE300", "LATE4000", "LATE5", "LATE16"];
    succeeds(hub, &format!("devices add {}", late.join(" ")), "");
    assert!(late.iter().any(|device| shards.owner(device) == 2));
    wait_for_report(hub, &first, "/copies", 18);
    late.iter().for_each(|device| assert_eq!(http::receive(owner(device), device), "first"));

    shops[..2].iter().for_each(|shop| assert_eq!(report_result(owner(shop), shop, &second, "applied"), 204));
    succeeds(hub, &format!("deliveries resume {second}"), "resumed");
    wait_for_report(hub, &second, "/counts/waiting", 16);
    answer_waiting(hub, owner, &second, "applied");
    let summary = replies(hub, 1).remove(0);
    assert_eq!([&summary["copies"], &summary["results"]["applied"]], [18, 18]);
    wait_for_state(hub, &second, "finished");
    succeeds(hub, "deliveries list --current | grep -c current", "1");
    assert_eq!(report(hub, &first)["copies"], 18);
}

/// Leaves a current message, a scheduled one, and a rollout that is paused because SHOP1 has failed.
fn begin_rollout(gateway: &Service) {
    add_shops(gateway, 3);
    put(gateway, "PRICES%/all", "first", RETAIN);
    wait_for_copies(gateway, 3);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| http::receive(gateway, shop)), ["first"; 2]);
    let id = put(
        gateway,
        "PRICES%/all",
        "second",
        &format!("{RETAIN} {RESULT} {SUMMARY} --property mqe_waves=pilot,100%"),
    );
    wait_for_report(gateway, &id, "/copies", 2);
    http::receive(gateway, "SHOP1");
    assert_eq!(report_result(gateway, "SHOP1", &id, "failed: line 7"), 204);
    assert_eq!(replies(gateway, 1)[0]["rollout"]["state"], "paused");
    succeeds(gateway, "send SHOP3 NEWS --empty --delay 365d", "");
}

/// Checks that a store has what [`begin_rollout`] has left, and completes the rollout. The scheduled message may be due.
fn finish_rollout(gateway: &Service) {
    let listed: Value = serde_json::from_str(&run_tool(gateway, &["deliveries", "list", "--json"])).unwrap();
    let listed = listed.as_array().unwrap();
    let rollout = listed.iter().find(|report| report["state"] == "paused").unwrap();
    assert_eq!(rollout["results"]["failures"], json!([{ "text": "line 7", "count": 1 }]));
    let id = rollout["message_id"].as_str().unwrap();
    let due_ms = listed.iter().find_map(|report| report["not_before_ms"].as_u64());
    let is_scheduled = due_ms.map(Duration::from_millis) > SystemTime::UNIX_EPOCH.elapsed().ok();
    succeeds(gateway, "devices add SHOP4", "");
    assert_eq!(["SHOP3", "SHOP4"].map(|shop| http::receive(gateway, shop)), ["first"; 2]);
    if !is_scheduled {
        assert_eq!(http::receive(gateway, "SHOP3"), "");
    }
    succeeds(gateway, &format!("deliveries retry {id}"), "again");
    for shops in [&["SHOP1"][..], &["SHOP2"], &["SHOP3", "SHOP4"]] {
        wait_until_waiting(gateway, id, shops);
        answer_waiting(gateway, |_| gateway, id, "applied");
    }
    assert_eq!(replies(gateway, 1)[0]["results"]["applied"], 4);
}

#[test]
fn rollout_continues_from_a_backup() {
    let mut gateway = start(&[LISTED]);
    begin_rollout(&gateway);
    succeeds(&gateway, "store backup backup", "");
    gateway.stop().assert_success();
    let mut restored = Service::prepare(GATEWAY).with_protocols().with_config(LISTED);
    succeeds(&restored, &format!("store restore {}/backup", gateway.folder().display()), "");
    restored.restart();
    finish_rollout(&restored);
}

#[test]
fn stored_rollout_opens_whole() {
    let mut gateway = Service::prepare(GATEWAY).with_protocols().with_config(LISTED);
    crate::upgrade::extract_fixture("rollouts-1", &gateway.data());
    gateway.restart();
    finish_rollout(&gateway);
}

#[suite::postgres]
#[test]
fn rollout_continues_after_a_takeover() {
    let cluster = Cluster::start(0);
    let node = |name| Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, name, LISTED);
    let mut nodes = Nodes::start_all(["a", "b"].map(node));
    let first = nodes.active();
    begin_rollout(&nodes[first]);
    nodes[first].destroy();
    nodes[1 - first].wait_until(Role::Active);
    finish_rollout(&nodes[1 - first]);
}

#[suite::postgres]
#[test]
fn recovery_of_lost_writes_keeps_held_and_current_messages() {
    let mut cluster = Cluster::start(0);
    let mut nodes =
        Nodes::start_all([Node::new(Service::prepare(GATEWAY).with_protocols(), &cluster, "a", LISTED)]);
    add_shops(&nodes[0], 3);
    nodes[0].stop().assert_success();
    cluster.stop_server(0);
    let backup = cluster.backup(0);
    cluster.start_server(0);
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    put(&nodes[0], "RULES%/pilot", "rules", RETAIN);
    let rollout = put(&nodes[0], "PRICES%/all", "list", "--property mqe_waves=pilot,100%");
    succeeds(&nodes[0], "send SHOP3 NEWS --empty --delay 1d", "");
    wait_for_copies(&nodes[0], 4);
    nodes[0].stop().assert_success();
    cluster.stop_server(0);
    cluster.restore(0, &backup);
    cluster.start_server(0);
    nodes[0].ha(&["recover"]).assert_success();
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    let gateway = &nodes[0];
    assert_eq!(
        ["mqe_messages_current", "mqe_messages_scheduled", "mqe_rollouts"].map(|name| gateway.metric(name)),
        [1.0; 3]
    );
    wait_for_report(gateway, &rollout, "/waves/0/copies", 2);
    assert_eq!(gateway.device("SHOP3").unwrap()["waiting"], 0);
    assert_eq!(["SHOP1", "SHOP2"].map(|shop| gateway.device(shop).unwrap()["waiting"].take()), [2; 2]);
}

#[test]
fn kept_messages_have_limits() {
    let gateway = start(&[LISTED, "total_bytes_max = 100000"]);
    add_shops(&gateway, 2);
    std::fs::write(gateway.folder().join("long"), [b'x'; 60_000]).unwrap();
    succeeds(&gateway, "send SHOP1 NEWS --file long --delay 1d", "");
    fails(&gateway, &format!("send /all PRICES --file long {RETAIN}"), "mqe_retain");
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 2);
    let line = "seq 101 | gw amqsput --persistent --property mqe_waves=pilot,100% PRICES%/all GATE1";
    crate::inputs::assert_shell(&gateway, line, true, "");
    let letters = dead_letters(&gateway, 1);
    assert!(matches!(&letters[..], [(Reason::Q_FULL, data)] if data.ends_with(b">101")), "{letters:?}");
}

#[test]
fn retry_keeps_the_earlier_result_until_it_is_delivered() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    let id = put(&gateway, "PRICES%/all", "list", &format!("{RESULT} --property mqe_waves=pilot,100%"));
    wait_for_report(&gateway, &id, "/copies", 2);
    fails(&gateway, &format!("deliveries retry {id}"), "no device has a failed or missing result");
    let copy = http::call(&gateway, "GET /v1/devices/SHOP1/messages/next", &[], "");
    assert!(copy.head.contains("mqe_result") && !copy.head.contains("mqe_waves"), "{}", copy.head);
    http::receive(&gateway, "SHOP1");
    answer_waiting(&gateway, |_| &gateway, &id, "failed: busy");
    assert_eq!(report_result(&gateway, "SHOP1", &id, "failed: busy"), 204);
    succeeds(&gateway, &format!("deliveries show {id} --csv"), "SHOP1,delivered,failed,busy");
    succeeds(&gateway, &format!("deliveries retry {id}"), "to 2 devices");
    wait_for_report(&gateway, &id, "/counts/waiting", 2);
    assert_eq!(report_result(&gateway, "SHOP1", &id, "failed: busy"), 204);
    assert_eq!(report_result(&gateway, "SHOP2", &id, "applied"), 204);
    succeeds(&gateway, "devices purge SHOP1 --yes", "");
    wait_for_report(&gateway, &id, "/results/failed", 1);
    succeeds(&gateway, &format!("deliveries cancel {id} --yes"), "too late: 2 delivered");
    let results = report(&gateway, &id)["results"].take();
    assert_eq!([&results["applied"], &results["failed"]], [1, 1]);
}

#[test]
fn retry_keeps_the_result_of_a_device_that_has_left_the_group() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    succeeds(&gateway, "groups add tills SHOP1 SHOP2 SHOP3", "");
    let id = put(&gateway, "PRICES%/tills", "list", &format!("{RESULT} --property mqe_waves=pilot,100%"));
    wait_for_report(&gateway, &id, "/copies", 2);
    answer_waiting(&gateway, |_| &gateway, &id, "failed: busy");

    succeeds(&gateway, &format!("groups remove tills SHOP1 && gw deliveries retry {id}"), "");
    wait_for_report(&gateway, &id, "/counts/waiting", 1);
    wait_for_report(&gateway, &id, "/results/failed", 1);
}

#[test]
fn pilot_that_lost_its_storage_ends_with_the_new_version() {
    let gateway = start(&[LISTED]);
    begin_rollout(&gateway);
    succeeds(&gateway, "deliveries resend SHOP1", "again");
    assert_eq!(http::receive(&gateway, "SHOP1"), "first");
    let line = "deliveries resume $(gw deliveries list | grep paused | cut -d ' ' -f 1)";
    succeeds(&gateway, line, "resumed");
    wait::until("the next wave", TIMEOUT, || (gateway.device("SHOP1")?["waiting"] == 1).then_some(()));
    assert_eq!(http::receive(&gateway, "SHOP1"), "second");
}

#[test]
fn current_message_of_an_emptied_group_can_be_replaced() {
    let gateway = start(&[LISTED]);
    add_shops(&gateway, 3);
    succeeds(
        &gateway,
        &format!("send /pilot PRICES --empty {RETAIN} && gw groups remove pilot SHOP1 SHOP2"),
        "",
    );
    let id = put(&gateway, "PRICES%/pilot", "new", RETAIN);
    wait_for_report(&gateway, &id, "/is_current", true);
    succeeds(&gateway, "groups add pilot SHOP3", "");
    assert_eq!(http::receive(&gateway, "SHOP3"), "new");
}

#[test]
fn returning_member_has_only_what_is_still_current() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let ids = ["PRICES%/all", "RULES%/all"].map(|address| put(hub, address, address, RETAIN));
    wait_for_report(&shards[1], &ids[1], "/is_current", true);
    shards.members("drain M1").assert_success();
    succeeds(hub, &format!("deliveries cancel {} --yes", ids[0]), "");
    shards.add(1);
    let shops = add_tills(hub);
    let shop = shops.iter().find(|shop| shards.owner(shop) == 1).unwrap();
    assert_eq!(http::receive(&shards[1], shop), "RULES%/all");
}

#[test]
fn failure_can_be_corrected_at_another_member() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let hub = &shards[0];
    let shops = add_tills(hub);
    let id = put(hub, "PRICES%/all", "list", &format!("{RESULT} {SUMMARY}"));
    wait_for_report(hub, &id, "/copies", 8);
    answer_waiting(hub, |_| hub, &id, "failed: busy");
    assert_eq!(replies(hub, 1)[0]["results"]["failed"], 8);
    shards.add(1);
    assert_eq!(report(hub, &id)["results"]["failures"], json!([{ "text": "busy", "count": 8 }]));
    assert!(shops.iter().any(|shop| shards.owner(shop) == 1));
    for shop in &shops {
        assert_eq!(report_result(&shards[shards.owner(shop)], shop, &id, "applied"), 204);
    }
    let report = report(hub, &id);
    assert_eq!([&report["copies"], &report["results"]["applied"], &report["results"]["failed"]], [8, 8, 0]);
}

#[test]
fn refused_scheduled_message_is_a_dead_letter_without_the_changes_of_the_exits() {
    let config = format!("[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'header-stamp'\n{LISTED}");
    let check = |gateway: &Service| {
        add_shops(gateway, 2);
        succeeds(gateway, "devices disable SHOP2 --intake refuse", "");
        let due_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() + 2_000;
        for shop in ["SHOP1", "SHOP2"] {
            put(gateway, &format!("NEWS%{shop}"), "news", &format!("--property mqe_not_before={due_ms}"));
        }
        let letter = crate::ibm_mq::receive(&mut app(gateway), "DEV.DEAD.LETTER.QUEUE", 1).remove(0);
        assert!(letter.md.appl_identity_data.is_blank(), "{:?}", letter.md);
        assert!(letter.data.ends_with(b"news"));
        assert_eq!(pull(gateway, "SHOP1", 1), ["news"]);
    };
    check(&start(&[&config]));
    check(&Shards::start(GATEWAY, Layout { members: 0, config: &config, ..Layout::default() })[0]);
}

#[test]
fn scheduled_message_without_room_holds_up_only_its_own_device() {
    let gateway = start(&[LISTED, "total_bytes_max = 100000"]);
    add_shops(&gateway, 3);
    std::fs::write(gateway.folder().join("long"), [b'x'; 60_000]).unwrap();
    succeeds(&gateway, "send SHOP3 NEWS --file long && gw send SHOP1 NEWS --file long --delay 1s", "");
    succeeds(&gateway, "send SHOP1 NEWS --empty --delay 1s && gw send SHOP2 NEWS --empty --delay 1s", "");
    assert_eq!(pull(&gateway, "SHOP2", 1), [""]);
    assert_eq!(gateway.device("SHOP1").unwrap()["waiting"], 0);
    http::receive(&gateway, "SHOP3");
    assert_eq!(Vec::from_iter(pull(&gateway, "SHOP1", 2).iter().map(String::len)), [60_000, 0]);
}

#[test]
fn results_survive_a_move_and_can_be_repeated_after_it() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add SHOP1", "");
    let [applied, failed] = ["first", "second"].map(|text| put(old, "PRICES%SHOP1", text, RESULT));
    wait_for_report(old, &failed, "/copies", 1);
    http::receive(old, "SHOP1");
    assert_eq!(report_result(old, "SHOP1", &applied, "applied"), 204);
    // This result overtakes the confirmation.
    assert_eq!(http::call(old, "GET /v1/devices/SHOP1/messages/next", &[], "").body, "second");
    assert_eq!(report_result(old, "SHOP1", &failed, "failed: no paper"), 204);

    peers.move_device(0, &format!("SHOP1 --to {}", new.names().1)).assert_success();
    http::receive(new, "SHOP1");
    assert_eq!(report(new, &failed)["results"]["failures"], json!([{ "text": "no paper", "count": 1 }]));
    assert_eq!(["applied", "failed"].map(|result| report_result(new, "SHOP1", &applied, result)), [204, 409]);
    assert_eq!(new.get(&format!("/deliveries/{applied}")).0, 404);

    peers.move_device(1, &format!("SHOP1 --to {}", old.names().1)).assert_success();
    assert_eq!(report_result(old, "SHOP1", &applied, "applied"), 204);
    let report = report(old, &applied);
    assert_eq!([&report["copies"], &report["results"]["applied"]], [1, 1]);
}

#[test]
fn scheduled_message_takes_no_room_from_a_group_backlog() {
    let gateway = start(&[LISTED, "total_bytes_max = 100000"]);
    add_shops(&gateway, 4);
    for (name, length) in [("long", 60_000), ("short", 30_000)] {
        std::fs::write(gateway.folder().join(name), vec![b'x'; length]).unwrap();
    }
    succeeds(&gateway, "send SHOP1 NEWS --file long --delay 1d && gw send /all NEWS --file short", "");
    wait_for_copies(&gateway, 4);
    succeeds(&gateway, "send SHOP2 NEWS --file short", "");
}
