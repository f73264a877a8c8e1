//! Current and scheduled messages, results and waves, at a single gateway and at a sharded one.

use std::time::Duration;

use integration_tests::mqtt::{self, Client, Packet, QoS};
use integration_tests::peers::Peers;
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

const TIMEOUT: Duration = Duration::from_secs(60);
const LISTED: &str = "[devices]\nonboarding = 'listed'\n";
const RETAIN: &str = "--property mqe_replace=list --property mqe_retain=true";
const RESULT: &str = "--property mqe_result=true";
const SUMMARY: &str = "--property mqe_summary=true --reply-to DEV.QUEUE.1";

/// Adds the devices SHOP1 and so on, and makes the first two the group `pilot`.
fn add_shops(gateway: &Service, count: usize) -> Vec<String> {
    let shops = Vec::from_iter((1..=count).map(|number| format!("SHOP{number}")));
    succeeds(gateway, &format!("devices add {} && gw groups add pilot SHOP1 SHOP2", shops.join(" ")), "");
    shops
}

#[track_caller]
fn wait_for_report(gateway: &Service, id: &str, pointer: &str, expected: impl Into<Value>) {
    let expected = expected.into();
    wait::until(&format!("{pointer} to be {expected}"), TIMEOUT, || {
        let report: Value = serde_json::from_str(&gateway.get(&format!("/deliveries/{id}")).1).ok()?;
        (report.pointer(pointer) == Some(&expected)).then_some(())
    });
}

fn report_result(gateway: &Service, device: &str, id: &str, result: &str) -> u16 {
    http::call(gateway, &format!("POST /v1/devices/{device}/results/{id}"), &[], result).status
}

/// Lets each device with a waiting copy take it and report a result, and returns these devices.
fn answer_waiting<'a>(
    hub: &Service,
    owner: impl Fn(&str) -> &'a Service,
    id: &str,
    result: &str,
) -> Vec<String> {
    let report = report(hub, id);
    let waiting = report["devices"].as_array().unwrap().iter().filter(|copy| copy["state"] == "waiting");
    let devices = Vec::from_iter(waiting.map(|copy| copy["name"].as_str().unwrap().to_owned()));
    for device in &devices {
        http::receive(owner(device), device);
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
    assert_eq!([&summary["rollout"]["state"], &summary["copies"]], [&json!("replaced"), &json!(2)]);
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
