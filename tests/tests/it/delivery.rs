//! `delivery`, `cancel` and replacement, in combination with the other features.

use std::fs;
use std::time::Duration;

use integration_tests::ha::{Nodes, Role};
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::mqtt::{self, Client, QoS};
use integration_tests::peers::Peers;
use integration_tests::postgres::Cluster;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{Feedback, Mqmd, Reason, ReportOptions};
use serde_json::{Value, json};

use crate::groups::{DEVICES, NORTH, SHOPS, fails, start, succeeds, wait_for_copies};
use crate::ibm_mq::receive;
use crate::inputs::assert_shell;
use crate::mqtt::dead_letters;
use crate::written_bytes::pull;
use crate::{GATEWAY, http, run_tool, upgrade};

const TIMEOUT: Duration = Duration::from_secs(60);
const KEY: &str = "--property mqe_replace=list";
const REPLY: &str = "--reply-to DEV.QUEUE.1";
const SUMMARY: &str = "--property mqe_summary=true --reply-to DEV.QUEUE.1";
const CANCEL: &str = "SYSTEM.MQE.CANCEL";

/// Puts a message, and returns its MsgId.
pub(crate) fn put(queue_manager: &Service, address: &str, text: &str, options: &str) -> String {
    let line = format!("echo {text} | gw amqsput --json --persistent {options} {address} GATE1");
    let put: Value = serde_json::from_str(&assert_shell(queue_manager, &line, true, "")).unwrap();
    put["message_id"].as_str().unwrap().to_owned()
}

/// Puts a message to the queue PRICES, and waits until it is stored for its devices.
fn send(gateway: &Service, to: &str, text: &str, options: &str) -> String {
    let id = put(gateway, &format!("PRICES%{to}"), text, options);
    wait_for_state(gateway, &id, "pending");
    id
}

#[track_caller]
pub(crate) fn wait_for_state(gateway: &Service, id: &str, state: &str) {
    let field = format!(r#""state":"{state}""#);
    wait::until(state, TIMEOUT, || {
        gateway.get(&format!("/deliveries/{id}")).1.contains(&field).then_some(())
    });
}

pub(crate) fn report(gateway: &Service, id: &str) -> Value {
    serde_json::from_str(&run_tool(gateway, &["delivery", id, "--json"])).unwrap()
}

fn states(gateway: &Service, id: &str) -> Vec<Value> {
    report(gateway, id)["devices"].as_array().unwrap().iter().map(|copy| copy["state"].clone()).collect()
}

#[track_caller]
pub(crate) fn replies(queue_manager: &Service, count: usize) -> Vec<Value> {
    let replies = receive(&mut app(queue_manager), "DEV.QUEUE.1", count);
    assert_eq!(replies.len(), count);
    replies.iter().map(|reply| serde_json::from_slice(&reply.data).unwrap()).collect()
}

#[test]
fn cancel_spares_what_any_protocol_has_sent() {
    let mut gateway = start(&[DEVICES]);
    let id = send(&gateway, "/all", "sale", "");
    pull(&gateway, "SHOPN1", 1);
    Client::connect_and_subscribe(&gateway, "SHOPN2", QoS::AtLeastOnce).expect_message("sale");
    http::call(&gateway, "GET /v1/devices/SHOPS1/messages/next", &[], "");
    succeeds(&gateway, &format!("cancel {id} --dry-run"), "1 of the 4 copies");
    succeeds(
        &gateway,
        &format!("delivery {id} --missing | xargs"),
        "STATE SHOPN2 in doubt SHOPS1 in doubt VAN1 waiting\n",
    );
    succeeds(
        &gateway,
        &format!("cancel ID:{} | xargs", id.to_lowercase()),
        "SHOPN1 delivered SHOPN2 in doubt SHOPS1 in doubt\n",
    );
    assert_eq!(gateway.metric("mqe_copies_cancelled_total"), 1.0);
    succeeds(&gateway, &format!("trace {id}"), "cancelled");
    gateway.kill();
    gateway.restart();
    assert_eq!(http::receive(&gateway, "SHOPS1"), "sale");
    assert_eq!(states(&gateway, &id), ["delivered", "in_doubt", "delivered", "cancelled"]);
    succeeds(
        &gateway,
        &format!("delivery {id} --missing --json | gw groups add late --file -"),
        "2 devices added",
    );
    succeeds(&gateway, "delivery | xargs", "pending, cancelled 1 pending, 2 delivered, 1 cancelled");
    assert!(fs::read_to_string(gateway.data().join("audit.jsonl")).unwrap().contains(&id));
}

#[test]
fn message_without_record_is_found_in_history() {
    let gateway = start(&[DEVICES]);
    let [first, second] = ["one", "two"].map(|text| send(&gateway, "VAN1", text, ""));
    succeeds(&gateway, &format!("cancel {first}"), "1 of the 1 copy");
    assert_eq!(pull(&gateway, "VAN1", 1), ["two"]);
    succeeds(&gateway, &format!("cancel {second}"), "too late: 1 delivered");
    assert_eq!(
        (states(&gateway, &first), gateway.metric("mqe_delivery_records")),
        (vec![json!("cancelled")], 0.0)
    );
}

#[test]
fn cancel_spares_what_an_earlier_mqtt_session_may_have() {
    for restarts in [false, true] {
        let mut gateway = start(&[DEVICES]);
        let ids = [("VAN1", ""), ("SHOPN1", KEY)].map(|(device, options)| {
            let id = send(&gateway, device, "sale", options);
            Client::connect_and_subscribe(&gateway, device, QoS::AtLeastOnce).expect_message("sale");
            Client::connect(&gateway, mqtt::connect(device, true), false);
            id
        });
        if restarts {
            gateway.stop().assert_success();
            gateway.restart();
        }
        for id in ids {
            succeeds(&gateway, &format!("cancel {id}"), "too late: 1 in doubt");
        }
    }
}

#[test]
fn cancelled_message_is_not_sent_in_a_new_mqtt_session() {
    let gateway = start(&[DEVICES]);
    let id = send(&gateway, "SHOPN1", "sale", KEY);
    Client::connect_and_subscribe(&gateway, "SHOPN1", QoS::AtLeastOnce).expect_message("sale");
    succeeds(&gateway, &format!("cancel {id}"), "too late: 1 in doubt");
    send(&gateway, "SHOPN1", "news", "--property mqe_track=true");

    Client::connect_and_subscribe(&gateway, "SHOPN1", QoS::AtLeastOnce).expect_message("news");
    assert_eq!(states(&gateway, &id), ["discarded"]);
}

#[test]
fn control_message_gets_its_reports() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &[DEVICES, "cancel_users = ['*']"].concat());
    gateway.restart();
    for queue_manager in [&hq, &gateway] {
        let (id, mut app) = (put(queue_manager, "OFFERS%/all", "sale", ""), app(queue_manager));
        let report = ReportOptions::COA | ReportOptions::COD;
        let md = Mqmd { report, reply_to_q: "DEV.QUEUE.1".parse().unwrap(), ..persistent() };
        app.put_md(CANCEL, "GATE1", md, id).unwrap();
        let feedback = Vec::from_iter(receive(&mut app, "DEV.QUEUE.1", 3).iter().map(|got| got.md.feedback));
        assert_eq!(feedback, [Feedback::COA, Feedback::COD, Feedback(70_002)]);
    }
}

#[test]
fn bad_requests_get_clear_errors() {
    let (mut gateway, unknown) = (start(&[DEVICES]), "AB".repeat(24));
    for command in ["delivery", "cancel"] {
        fails(&gateway, &format!("{command} {unknown}"), "has no delivery record");
        fails(&gateway, &format!("{command} 414D"), "48 hexadecimal digits");
    }
    fails(&gateway, &format!("delivery {unknown} --state lost"), "dead_lettered");
    let id = send(&gateway, "/all", "list", "");
    put(&gateway, "PRICES%/all", "long", &format!("{KEY}{}", "x".repeat(200)));
    put(&gateway, CANCEL, "nonsense", "");
    put(&gateway, CANCEL, &unknown, "");
    put(&gateway, CANCEL, &id, &format!("--connect '{}'", gateway.server("DEV.ADMIN.SVRCONN")));
    let reasons = Vec::from_iter(dead_letters(&gateway, 4).into_iter().map(|(reason, _)| reason));
    assert_eq!(
        reasons,
        [
            Reason::PROPERTY_VALUE_TOO_BIG,
            Reason::MSG_ID_ERROR,
            Reason::NO_MSG_AVAILABLE,
            Reason::NOT_AUTHORIZED
        ]
    );
    assert_eq!(states(&gateway, &id), ["waiting"; 4]);
    gateway.stop().assert_success();
    let audit = fs::read_to_string(gateway.data().join("audit-access.jsonl")).unwrap();
    assert_eq!(audit.matches("cancel-message").count(), 3, "{audit}");
}

#[test]
fn class_makes_queue_newest_only_and_records_expire() {
    let gateway = start(&[DEVICES, "delivery_record_seconds = 1\n", SHOPS, "newest_only = ['PRICES']"]);
    let [old, new] = ["old", "new"].map(|text| send(&gateway, "/all", text, ""));
    assert_eq!(states(&gateway, &old), ["replaced", "replaced", "replaced", "waiting"]);
    assert_eq!(pull(&gateway, "VAN1", 2), ["old", "new"]);
    assert!(["SHOPN1", "SHOPN2"].iter().all(|shop| pull(&gateway, shop, 1) == ["new"]));
    succeeds(&gateway, "messages SHOPS1", "PRICES");
    wait::until("the deletion", TIMEOUT, || {
        (gateway.get(&format!("/deliveries/{old}")).0 == 404).then_some(())
    });
    assert_eq!(report(&gateway, &new)["counts"]["waiting"], 1);
}

#[test]
fn remote_application_replaces_cancels_and_gets_replies() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &[DEVICES, NORTH].concat());
    // These four arrive in one batch.
    put(&hq, "PRICES%/north", "old", &format!("{KEY} {SUMMARY}"));
    put(&hq, "PRICES%SHOPN1", "new", KEY);
    let sale = put(&hq, "OFFERS%/all", "sale", "");
    put(&hq, CANCEL, &sale, REPLY);
    gateway.restart();
    let answer = &replies(&hq, 1)[0];
    assert_eq!((&answer["counts"]["cancelled"], &answer["too_late"]), (&json!(4), &json!([])));
    assert_eq!([pull(&gateway, "SHOPN1", 1), pull(&gateway, "SHOPN2", 1)], [["new"], ["old"]]);
    assert_eq!(replies(&hq, 1)[0]["missing"], json!([{ "name": "SHOPN1", "state": "replaced" }]));
    gateway.stop().assert_success();
    assert!(fs::read_to_string(gateway.data().join("audit-access.jsonl")).unwrap().contains(&sale));
}

#[test]
fn lists_of_devices_can_be_piped_after_a_removal() {
    let gateway = start(&[DEVICES, NORTH]);
    let id = send(&gateway, "/north", "list", "");
    Client::connect_and_subscribe(&gateway, "SHOPN1", QoS::AtLeastOnce).expect_message("list");
    succeeds(&gateway, "devices remove SHOPN2 --mode purge", "");
    for (number, list) in [
        &format!("deliveries show {id} --missing"),
        &format!("deliveries show {id}"),
        &format!("deliveries cancel {id}"),
        "groups show north",
        "devices list 'SHOPN*'",
    ]
    .into_iter()
    .enumerate()
    {
        succeeds(&gateway, &format!("{list} --json | gw groups add late{number} --file -"), "1 device added");
    }
}

/// The gateway examines 4,096 copies in one step, and lists 2,000.
#[suite::long]
#[test]
fn summary_of_many_copies_counts_each_once() {
    let gateway = start(&[]);
    assert_shell(&gateway, "seq -f D%g 4200 | gw devices add --file -", true, "");
    let id = send(&gateway, "/all", "list", SUMMARY);
    pull(&gateway, "D999", 1);
    succeeds(&gateway, &format!("cancel {id}"), "");
    let summary = &replies(&gateway, 1)[0];
    let counts =
        [&summary["counts"]["delivered"], &summary["counts"]["cancelled"], &summary["devices_omitted"]];
    assert_eq!(counts, [1, 4_199, 2_199]);
    assert_eq!(summary["missing"].as_array().unwrap().len(), 2_000);
}

#[test]
fn blocked_remote_summary_holds_back_no_other_queue() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("DEFINE QLOCAL(FULL) MAXDEPTH(0)");
    hq.mqsc("ALTER QMGR DEADQ(FULL)");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", DEVICES);
    gateway.restart();
    put(&hq, "PRICES%VAN1", "first", "--property mqe_summary=true --reply-to FULL");
    pull(&gateway, "VAN1", 1);
    let second = put(&hq, "PRICES%VAN1", "second", SUMMARY);
    pull(&gateway, "VAN1", 1);
    assert_eq!(replies(&hq, 1)[0]["message_id"], second);
}

#[test]
fn redriven_list_does_not_replace_newer_one() {
    let gateway = start(&[DEVICES, NORTH]);
    let old = send(&gateway, "/north", "old", KEY);
    assert_shell(&gateway, "sim pull --device SHOPN1 --reject 2085 --max 1", true, "old");
    wait::until("the dead letter", TIMEOUT, || (states(&gateway, &old)[0] == "dead_lettered").then_some(()));
    send(&gateway, "SHOPN1", "new", KEY);
    succeeds(&gateway, "re-drive", "");
    wait::until("the re-drive", TIMEOUT, || {
        (states(&gateway, &old) == ["waiting", "replaced"]).then_some(())
    });
    assert_eq!(pull(&gateway, "SHOPN1", 1), ["new"]);
}

#[test]
fn released_remote_list_keeps_its_age_and_sender() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("ALTER QMGR DEADQ(' ')");
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &[DEVICES, "group_senders = ['app']"].concat());
    gateway.restart();
    // Several messages would qualify for asynchronous puts.
    for (group, device, count) in [("one", "VAN1", 1), ("many", "SHOPN1", 5)] {
        let old = Vec::from_iter((0..count).map(|_| put(&hq, &format!("PRICES%/{group}"), "old", KEY)));
        wait::until("parking", TIMEOUT, || (gateway.status()["area"]["parked"] == count).then_some(()));
        succeeds(&gateway, &format!("groups add {group} {device}"), "");
        let new = send(&gateway, device, "new", KEY);
        succeeds(&gateway, "park release --device GATE1", "");
        wait::until("the copies", TIMEOUT, || {
            let has_copy = |id| gateway.get(&format!("/deliveries/{id}/devices")).1.contains(device);
            old.iter().all(has_copy).then_some(())
        });
        assert_eq!(states(&gateway, &new), ["waiting"]);
    }
}

/// Starts a queue manager without a dead-letter queue, and a gateway that may not set the context of its puts there.
fn start_without_setall() -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    crate::mqsc(
        &hq,
        "ALTER QMGR DEADQ(' ')\nDEFINE CHANNEL(PLAIN) CHLTYPE(SVRCONN) MCAUSER('plain')\n\
         SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('plain') AUTHADD(CONNECT,INQ)\n\
         SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('plain') AUTHADD(PUT,GET,BROWSE,INQ)",
    );
    let gateway = start(&[DEVICES, &format!("[[source]]\nconnect = '{}'", hq.server("PLAIN"))]);
    (hq, gateway)
}

#[test]
fn released_version_keeps_its_place_without_authority_to_set_the_context() {
    let (hq, gateway) = start_without_setall();
    put(&hq, "PRICES%/pilot", "old", KEY);
    wait::until("parking", TIMEOUT, || (gateway.status()["area"]["parked"] == 1).then_some(()));
    succeeds(&gateway, "groups add pilot VAN1", "");
    put(&hq, "PRICES%/pilot", "new", KEY);
    assert_eq!(pull(&gateway, "VAN1", 1), ["new"]);

    succeeds(&gateway, "park release --device GATE1", "");
    wait::until("the release", TIMEOUT, || gateway.log().contains("grant SETALL").then_some(()));
    wait::until("the outbox", TIMEOUT, || (gateway.source("outbox")["waiting"] == 0).then_some(()));
    put(&hq, "NEWS%/pilot", "last", "");
    assert_eq!(pull(&gateway, "VAN1", 1), ["last"]);
}

#[test]
fn release_works_without_authority_to_set_the_context() {
    let (hq, gateway) = start_without_setall();
    (0..3).for_each(|_| _ = put(&hq, "PRICES%/pilot", "list", ""));
    wait::until("parking", TIMEOUT, || (gateway.status()["area"]["parked"] == 3).then_some(()));
    succeeds(&gateway, "groups add pilot VAN1 && gw park release --device GATE1", "");
    assert_eq!(pull(&gateway, "VAN1", 3), ["list"; 3]);
    assert!(gateway.log().contains("grant SETALL"));
}

#[test]
fn backup_keeps_withdrawals_from_offloaded_queues() {
    let mut gateway = start(&[DEVICES]);
    let [old, sale] = [KEY, ""].map(|options| send(&gateway, "/all", "old", options));
    gateway.stop().assert_success();
    gateway.restart();
    send(&gateway, "/all", "new", KEY);
    assert_eq!(gateway.metric("mqe_copies_uncollected"), 4.0);
    succeeds(&gateway, &format!("store backup b && gw cancel {sale}"), "");
    gateway.stop().assert_success();
    let mut restored = Service::prepare(GATEWAY);
    let restore =
        format!("store restore {}/b --replay {}", gateway.folder().display(), gateway.data().display());
    succeeds(&restored, &restore, &format!("cancel-message {sale}"));
    restored.restart();
    succeeds(&restored, &format!("cancel {sale}"), "are cancelled");
    assert_eq!(states(&restored, &old), ["replaced"; 4]);
    assert_eq!(pull(&restored, "SHOPN1", 1), ["new"]);
}

#[suite::postgres]
#[test]
fn standby_continues_records_and_summary() {
    let cluster = Cluster::start(0);
    let mut nodes = Nodes::start(GATEWAY, &cluster, 2, &[DEVICES, NORTH].concat());
    let old = send(&nodes[0], "/north", "old", &format!("{KEY} {SUMMARY}"));
    pull(&nodes[0], "SHOPN1", 1);
    nodes[0].destroy();
    nodes[1].wait_until(Role::Active);
    send(&nodes[1], "/north", "new", KEY);
    assert_eq!(states(&nodes[1], &old), ["delivered", "replaced"]);
    assert_eq!(replies(&nodes[1], 1)[0]["message_id"], old);
}

#[test]
fn moved_copies_are_replaced_and_cancelled_at_new_gateway() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add DEV1", "");
    let [list, sale] = [KEY, ""].map(|options| send(old, "/all", "old", options));
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    succeeds(old, &format!("cancel {sale}"), "cancel the message at the new gateway too");
    succeeds(new, &format!("cancel {sale}"), "1 of the 1 copy");
    put(old, "PRICES%DEV1", "new", KEY);
    wait_for_state(new, &list, "finished");
    assert_eq!([states(old, &list), states(new, &list)], [["moved"], ["replaced"]]);
    assert_eq!(pull(new, "DEV1", 1), ["new"]);
}

#[test]
fn older_store_finishes_copying_without_a_record() {
    let mut gateway = Service::prepare(GATEWAY);
    upgrade::extract_fixture("groups-1", &gateway.data());
    gateway.restart();
    let id = send(&gateway, "/pilot", "friday", KEY);
    wait_for_copies(&gateway, 6);
    assert_eq!(pull(&gateway, "SHOP3", 3), ["monday", "tuesday", "friday"]);
    assert_eq!(states(&gateway, &id), ["waiting", "delivered"]);
}

#[test]
fn local_amqsput_gets_its_summary_and_cancels_its_message() {
    let gateway = start(&[]);
    gateway.mqsc("DEFINE QLOCAL(ANSWERS)");
    let id = put(&gateway, "Q%DEV1", "list", "--data data --reply-to ANSWERS --property mqe_summary=true");
    put(&gateway, CANCEL, &id, "--data data");
    crate::returning::wait_for_output(&gateway, "amqsget ANSWERS --data data --wait 0", r#""cancelled":1"#);
}
