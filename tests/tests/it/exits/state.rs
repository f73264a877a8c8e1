//! The state of exits and `deduplicate` in a running gateway: faults, contention, limits and the operator's commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use integration_tests::ha::Nodes;
use integration_tests::mq::{self, Mq};
use integration_tests::mqtt::{LastWill, Packet, connect};
use integration_tests::postgres::Cluster;
use integration_tests::{expect, tools};
use mq_wire::{
    DataDescription, Mqmd, MsgId, Properties, PropertyValue, parse_properties, prepend_properties,
};
use serde_json::Value;

use super::*;
use crate::run_tool;

pub(super) const DEDUPLICATE: &str =
    "[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:order retention=1h'\n";
const NUMBER: &str = "[[exit]]\nkind = 'number'\n";

/// Puts a message whose text is its key.
fn put_order(app: &mut Mq, address: &str, key: &str) {
    let mut properties = Properties::default();
    properties.set("order", PropertyValue::String(key.to_owned())).unwrap();
    let mut md = mq::persistent();
    let (description, data) =
        prepend_properties(&properties, DataDescription::from_md(&md), &Bytes::from(key.to_owned()));
    description.apply_to(&mut md);
    app.put_md(address, "GATE1", md, data).unwrap();
}

fn put_orders(queue_manager: &Service, device: &str, keys: &[&str]) {
    let mut app = app(queue_manager);
    keys.iter().for_each(|key| put_order(&mut app, &format!("ORDERS%{device}"), key));
}

pub(super) fn post_order(gateway: &Service, device: &str, queue: &str, key: &str) -> u16 {
    let request = format!("POST /v1/devices/{device}/queues/{queue}");
    http::call(gateway, &request, &[&format!("Mq-Properties: order={key}")], key).status
}

pub(super) fn keys(gateway: &Service, exit: &str) -> Vec<String> {
    let entries: Vec<Value> =
        serde_json::from_str(&run_tool(gateway, &["exits", "state", "show", exit, "--json"])).unwrap();
    entries.iter().map(|entry| entry["key"].as_str().unwrap().to_owned()).collect()
}

/// Checks that the exit `number` has counted the messages on `DEV.QUEUE.1` in their order, each with its own id.
fn assert_numbered(app: &mut Mq, count: usize) {
    let messages = app.drain("DEV.QUEUE.1");
    let property = |name| {
        Vec::from_iter(messages.iter().map(|got| {
            parse_properties(DataDescription::from_md(&got.md), &got.data).get(name).unwrap().to_string()
        }))
    };
    assert_eq!(property("number"), Vec::from_iter((1..=count).map(|number| number.to_string())));
    assert_eq!(BTreeSet::from_iter(property("stable_id")).len(), count);
}

#[test]
fn retries_refusals_and_dry_runs_record_no_key() {
    with_each_source(&[REWRITE, DEDUPLICATE, BY_FILE], |gateway, queue_manager| {
        succeeds(gateway, "route ORDERS%DEV1 GATE1 --property order=1", "at device DEV1");
        instruct(gateway, "DEV2", "refuse");
        instruct(gateway, "DEV1", "retry");
        // The refused message, its corrected resend and a duplicate of that are in one batch.
        put_orders(queue_manager, "DEV1", &["1"]);
        gateway.wait_until_problem("not now");
        put_orders(queue_manager, "DEV2", &["2"]);
        put_orders(queue_manager, "DEV1", &["2", "2", "1", "3"]);
        assert_eq!(keys(gateway, "deduplicate"), [""; 0]);
        instruct(gateway, "DEV1", "");
        succeeds(gateway, "exits reload", "");
        assert_eq!(pull(gateway, "DEV1", 3), ["1", "2", "3"]);
        assert_eq!(keys(gateway, "deduplicate"), ["m:1", "m:2", "m:3"]);
        fails(gateway, "send DEV1 ORDERS again --property order=3", "exit deduplicate discards the message");
        succeeds(gateway, "route ORDERS%DEV1 GATE1 --property order=1", "discarded by an exit");
    });
}

#[test]
fn refusal_by_the_destination_records_no_key() {
    with_each_source(&[REWRITE, DEDUPLICATE, NUMBER], |gateway, queue_manager| {
        succeeds(gateway, "devices add DEV2", "");
        succeeds(gateway, "devices disable DEV2 --intake refuse --yes", "");
        let source = gateway.source(if gateway.mq() == queue_manager.mq() { "local" } else { "remote" });
        let source = source["name"].as_str().unwrap();
        succeeds(gateway, &format!("sources pause {source}"), "");
        for key in ["1", "2", "3"] {
            put_orders(queue_manager, "DEV2", &[key]);
            put_orders(queue_manager, "DEV1", &[key, key]);
        }
        put_orders(queue_manager, "DEV1", &["end"]);
        succeeds(gateway, &format!("sources start {source}"), "");
        assert_eq!(pull(gateway, "DEV1", 4), ["1", "2", "3", "end"]);
        assert_eq!(queue_manager.depth("DEV.DEAD.LETTER.QUEUE"), 3);
        succeeds(gateway, "exits state show number --csv", "last,4,");
    });
}

#[test]
fn put_that_another_device_refuses_records_no_key() {
    let gateway = start(&["[devices]\nmay_put = ['*@*']\n", REWRITE, DEDUPLICATE]);
    succeeds(&gateway, "devices add DEV2", "");
    succeeds(&gateway, "devices disable DEV2 --intake refuse --yes", "");
    assert_eq!(post_order(&gateway, "DEV1", "CHAT@DEV2", "1"), 201);
    assert_eq!(gateway.depth("DEV.DEAD.LETTER.QUEUE"), 1);
    assert_eq!(keys(&gateway, "deduplicate"), [""; 0]);
}

#[test]
fn rejected_message_is_no_duplicate_of_itself() {
    let gateway = start(&["[devices]\nmay_put = ['*@*']\n", REWRITE, DEDUPLICATE]);
    let reject = || {
        let next = http::call(&gateway, "GET /v1/devices/DEV1/messages/next?wait=30", &[], "");
        let request = format!("POST /v1/devices/DEV1/messages/{}/reject", next.header("mq-uid"));
        assert_eq!(http::call(&gateway, &request, &[], "").status, 204);
        wait::until("the letter", TIMEOUT, || (gateway.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
    };
    put_orders(&gateway, "DEV1", &["1"]);
    reject();
    re_drive(&gateway);
    reject();
    succeeds(&gateway, "dead-letters retry --all", "");
    assert_eq!(http::receive(&gateway, "DEV1"), "1");
    succeeds(&gateway, "send DEV1 ORDERS 2 --property order=2", "");
    reject();
    succeeds(&gateway, "dead-letters retry --all", "");
    assert_eq!(http::receive(&gateway, "DEV1"), "2");
    // A device's dead letter comes back from MQ, but does not compete for the applications' keys.
    assert_eq!(post_order(&gateway, "DEV2", "ORDERS@DEV1", "1"), 201);
    reject();
    re_drive(&gateway);
    reject();
    succeeds(&gateway, "dead-letters retry --all", "");
    assert_eq!(http::receive(&gateway, "DEV1"), "1");
}

#[test]
fn put_that_a_remote_queue_manager_refuses_can_be_sent_again() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "put_wait = true", DEDUPLICATE).with_protocols();
    gateway.restart();
    gateway.wait_until_source("remote", "RUNNING");
    assert_eq!(post_order(&gateway, "DEV1", "MISSING@HQ", "1"), 422);
    hq.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(0)");
    let expired =
        http::call(&gateway, "POST queues/DEV.QUEUE.2@HQ", &["Mq-Properties: order=1", "Mq-Expiry: 1"], "1");
    assert_eq!(expired.status, 422, "{expired:?}");
    succeeds(&gateway, "trace DEV1", "2085");
    for _ in 0..2 {
        assert_eq!(post_order(&gateway, "DEV1", "DEV.QUEUE.1@HQ", "1"), 201);
    }
    assert_eq!(hq.depth("DEV.QUEUE.1"), 1);
}

#[test]
fn put_for_an_inhibited_queue_does_not_keep_a_shared_key() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(CLOSED) PUT(DISABLED)");
    let mut gateway =
        remote::gateway(GATEWAY, &hq, "put_wait = true", &[NUMBER, DEDUPLICATE].concat()).with_protocols();
    gateway.restart();
    gateway.wait_until_source("remote", "RUNNING");
    let _waiting = http::begin_request(&gateway, "POST /v1/devices/DEV1/queues/CLOSED@HQ", &[], "a");
    gateway.wait_until_problem("CLOSED");
    // The lock is stored, so it must also end after a restart.
    gateway.kill();
    gateway.restart();
    wait::until("another device's put", TIMEOUT, || {
        (post_order(&gateway, "DEV2", "DEV.QUEUE.1@HQ", "b") == 201).then_some(())
    });
    succeeds(&gateway, "exits state show number --csv", "last,2,");
    // The other exit's keys still wait for the answer.
    assert_eq!(post_order(&gateway, "DEV2", "MISSING@HQ", "c"), 422);
    assert_eq!(keys(&gateway, "deduplicate"), ["d:b"]);
    succeeds(&gateway, "exits state show number --csv", "last,2,");

    // The first put has its number, so it can no longer be refused.
    gateway.kill();
    gateway.restart();
    hq.mqsc("DELETE QLOCAL(CLOSED)");
    wait::until("its dead letter", TIMEOUT, || (hq.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
}

#[test]
fn devices_and_a_source_share_a_counter() {
    const EACH: usize = 25;
    let gateway = start(&[NUMBER, "concurrency = 8\n"]);
    assert_shell(&gateway, &format!("seq {EACH} | sim push --device DEV4 --to DEV.QUEUE.1"), true, "");
    let mut app = app(&gateway);
    for round in 0..EACH {
        let request = |device| format!("POST /v1/devices/{device}/queues/DEV.QUEUE.1");
        let posts =
            ["DEV1", "DEV2", "DEV3"].map(|device| http::begin_request(&gateway, &request(device), &[], "a"));
        put_order(&mut app, "DEV.QUEUE.1", "a");
        if round == EACH / 2 {
            succeeds(&gateway, "exits reload", "");
        }
        assert_eq!(posts.map(|post| http::read_response(post).status), [201; 3]);
    }
    gateway.wait_until_transferred();
    assert_numbered(&mut app, 5 * EACH);
}

#[test]
fn wills_and_qos_0_share_a_counter() {
    const DEVICES: usize = 12;
    let gateway = start(&[NUMBER, "concurrency = 8\n"]);
    let clients = Vec::from_iter((0..DEVICES).map(|device| {
        let name = format!("DEV{device}");
        let topic = format!("devices/{name}/out/DEV.QUEUE.1");
        let will = LastWill::new(&topic, "offline", QoS::AtLeastOnce, false, None);
        let mut client = Client::open(&gateway);
        client.send(Packet::Connect(connect(&name, true), Some(will), None));
        expect!(client, Packet::ConnAck(_));
        (client, topic)
    }));
    for (mut client, topic) in clients {
        client.send(Packet::Publish(publish(&topic, QoS::AtMostOnce, 0, "last")));
    }
    wait::until("the wills", TIMEOUT, || (gateway.depth("DEV.QUEUE.1") == 2 * DEVICES as u64).then_some(()));
    assert_numbered(&mut app(&gateway), 2 * DEVICES);
}

#[test]
fn cancellation_behind_a_waiting_message_wins_a_contended_key() {
    let limit = "[devices]\ntotal_messages_max = 2\nlisted = ['DEV1', 'DEV2']\n";
    let slow = "[[exit]]\nkind = 'wait'\nqueues = ['SYSTEM.MQE.CANCEL']\noptions = { ms = 500 }\n";
    let gateway = start(&[limit, REWRITE, NUMBER, slow]);
    let mistake =
        app(&gateway).put_md("OFFERS%/all", "GATE1", mq::persistent(), "mistake").unwrap().msg_id.to_string();
    wait_for_copies(&gateway, 2);
    put(&gateway, "ORDERS%DEV1", "next", "");
    gateway.wait_until_problem("total_messages_max");
    app(&gateway).put_one("SYSTEM.MQE.CANCEL", "GATE1", mistake.clone()).unwrap();
    // The key changes during every call for the cancellation.
    wait::until("the cancellation", TIMEOUT, || {
        assert_eq!(post_order(&gateway, "DEV2", "DEV.QUEUE.1", "a"), 201);
        gateway.get(&format!("/deliveries/{mistake}")).1.contains(r#""state":"finished""#).then_some(())
    });
    assert_eq!(pull(&gateway, "DEV1", 1), ["next"]);
}

#[test]
fn copies_of_messages_with_one_msg_id_have_their_own_stable_ids() {
    let gateway =
        start(&["[devices]\nlisted = ['DEV1', 'DEV2']\n", REWRITE, NUMBER, "options = { copies = true }\n"]);
    let md = Mqmd { msg_id: MsgId([7; 24]), ..mq::persistent() };
    for _ in 0..2 {
        app(&gateway).put_md("PRICES%/all", "GATE1", md.clone(), "list").unwrap();
    }
    let ids = ["DEV1", "DEV1", "DEV2", "DEV2"].map(|device| {
        let next = http::call(&gateway, &format!("GET /v1/devices/{device}/messages/next?wait=30"), &[], "");
        http::call(
            &gateway,
            &format!("DELETE /v1/devices/{device}/messages/{}", next.header("mq-uid")),
            &[],
            "",
        );
        next.header("mq-properties").split_once("stable_id=").unwrap().1[..48].to_owned()
    });
    assert_eq!(BTreeSet::from(ids).len(), 4);
}

#[test]
fn stored_state_opens_whole() {
    let mut gateway =
        Service::prepare(GATEWAY).with_protocols().with_config(&[REWRITE, DEDUPLICATE, NUMBER].concat());
    crate::upgrade::extract_fixture("exit-state-1", &gateway.data());
    gateway.restart();
    assert_eq!(keys(&gateway, "deduplicate"), ["m:1", "m:3"]);
    put_orders(&gateway, "DEV2", &["1", "2", "3", "4"]);
    assert_eq!(pull(&gateway, "DEV2", 2), ["2", "4"]);
    succeeds(&gateway, "exits state show number --csv", "last,5,");

    // The old keys belong to the property that was configured at the upgrade.
    gateway.stop();
    let config = fs::read_to_string(gateway.config_file()).unwrap();
    fs::write(gateway.config_file(), config.replace("property:order", "property:invoice")).unwrap();
    gateway.restart();
    for (text, key) in [("first", 1), ("repeat", 1), ("next", 8), ("last", 9)] {
        put(&gateway, "ORDERS%DEV2", text, &format!("--property invoice={key}"));
    }
    assert_eq!(pull(&gateway, "DEV2", 2), ["first", "next"]);
}

#[test]
fn stable_id_survives_a_kill() {
    let mut gateway = start(&[NUMBER, "options = { retries = true }\n"]);
    let incarnation = http::call(&gateway, "POST /v1/devices/DEV1/incarnations", &[], "").body;
    let incarnation =
        format!("Mq-Incarnation: {}", serde_json::from_str::<Value>(&incarnation).unwrap()["incarnation"]);
    put_orders(&gateway, "DEV1", &["1"]);
    let mut waiting_ids = || {
        let post = http::call(
            &gateway,
            "POST /v1/devices/DEV1/queues/DEV.QUEUE.1",
            &[&incarnation, "Mq-Sequence: 1"],
            "a",
        );
        assert_eq!(post.status, 503);
        let ids = wait::until("both waits", TIMEOUT, || {
            let ids = BTreeSet::from_iter(
                gateway.problems().split("stable id ").skip(1).map(|rest| rest[..48].to_owned()),
            );
            (ids.len() == 2).then_some(ids)
        });
        gateway.kill();
        gateway.restart();
        ids
    };
    assert_eq!(waiting_ids(), waiting_ids());
}

#[test]
fn operator_inspects_and_clears_a_full_state() {
    let mut gateway = start(&[REWRITE, DEDUPLICATE, "state_bytes_max = 48\n"]);
    put_orders(&gateway, "DEV1", &["a1", "a2", "b1", "b2"]);
    gateway.wait_until_problem("exit deduplicate: its state is full");
    assert_eq!(gateway.metric("mqe_exit_state_keys{exit=\"deduplicate\"}"), 3.0);
    assert_eq!(gateway.metric("mqe_exit_state_bytes{exit=\"deduplicate\"}"), 48.0);
    succeeds(&gateway, "exits state list --csv", "deduplicate,3,48,48");
    succeeds(&gateway, "exits state show deduplicate --limit 1", "There are more keys");
    fails(&gateway, "exits state clear deduplicate", "--all");
    fails(&gateway, "exits state clear deduplicate --prefix ''", "the prefix is empty");
    fails(&gateway, "exits state clear dedup --all", "there is no exit");
    fails(&gateway, "exits state clear deduplicate m:a", "has no key m:a");
    succeeds(&gateway, "route ORDERS%DEV1 GATE1 --property order=c1", "its state is full");
    succeeds(&gateway, "exits state clear deduplicate --prefix m:a", "removed 2 keys");
    assert_eq!(pull(&gateway, "DEV1", 4), ["a1", "a2", "b1", "b2"]);
    assert_shell(&gateway, "cat $MQE_DATA/audit*", true, "clear-exit-state");

    // A backup has the keys, and they outlast their exit.
    let backup = gateway.folder().join("backup");
    succeeds(&gateway, &format!("store backup {}", backup.display()), "");
    gateway.kill();
    let restored = gateway.folder().join("restored");
    succeeds(&gateway, &format!("store restore {} --data {}", backup.display(), restored.display()), "");
    let mut restored = Service::prepare(GATEWAY).with_data(restored);
    restored.restart();
    assert_eq!(keys(&restored, "deduplicate"), ["m:b1", "m:b2"]);
    succeeds(&restored, "exits state list", "not configured");
    succeeds(&restored, "exits state clear deduplicate --all", "removed 2 keys");
    assert_eq!(restored.get("/exits/state").1.trim(), "[]");
}

#[test]
fn expired_keys_are_removed() {
    let gateway = start(&[REWRITE, &DEDUPLICATE.replace("1h", "1s")]);
    for _ in 0..2 {
        put_orders(&gateway, "DEV1", &["1"]);
        assert_eq!(pull(&gateway, "DEV1", 1), ["1"]);
        let is_empty = || gateway.metric("mqe_exit_state_keys{exit=\"deduplicate\"}") == 0.0;
        wait::until("the expiry", TIMEOUT, || is_empty().then_some(()));
    }
}

#[suite::postgres]
#[test]
fn deduplicate_is_exact_through_kills_reloads_and_takeovers() {
    let cluster = Cluster::start(0);
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let source = format!(
        "[[source]]\nname = 'hq'\nbatch_messages_max = 7\nconnect = '{}'\n",
        hq.server("DEV.ADMIN.SVRCONN")
    );
    let config =
        [REWRITE, DEDUPLICATE, "concurrency = 4\n[[exit]]\nkind = 'wait'\noptions = { ms = 2 }\n", &source];
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, &config.concat());
    let mut app = app(&hq);
    let mut expected = Vec::new();
    for round in 0..tools::count(20, 3) {
        let active = nodes.active();
        for _ in 0..40 {
            let number = expected.len();
            expected.push(number.to_string());
            for key in [number, number, number / 2] {
                put_order(&mut app, "ORDERS%DEV1", &key.to_string());
            }
        }
        if round % 2 == 0 {
            succeeds(&nodes[active], "exits reload", "");
        }
        nodes[active].kill();
        nodes[active].start();
    }
    put_order(&mut app, "ORDERS%DEV1", "end");
    expected.push("end".to_owned());
    let active = nodes.active();
    assert_eq!(pull(&nodes[active], "DEV1", expected.len()), expected);
}
