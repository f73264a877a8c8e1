//! A gateway whose transmission queue is on a remote queue manager. Covers requests, replies and reply
//! tokens, reports, the park area, the sync queue, stopping and starting sources, and outages of the queue
//! manager.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::{Mq, dead_letter, persistent};
use integration_tests::service::{self, Service};
use integration_tests::{remote, wait};
use mq_wire::{Feedback, Mqmd, MsgType, QMgrName, QName, Reason, ReportOptions};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

fn start_hq_and_gateway(source: &str, config: &str) -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, source, config);
    gateway.restart();
    (hq, gateway)
}

fn app(hq: &Service) -> Mq {
    Mq::connect(&hq.connect_options("DEV.APP.SVRCONN")).unwrap()
}

fn device(gateway: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, gateway.devices(), name, gateway.folder())
}

fn single_line(text: &str) -> [String; 1] {
    [text.to_owned()]
}

#[test]
fn request_reply_needs_no_per_device_definitions() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let mut app = app(&hq);
    let long = "A.QUEUE.FOR.THE.ANSWERS.OF.THE.APPLICATION.1";
    let devices = [("DEV00042", "ANSWERS"), ("DEV00043", long)];
    for (name, reply_queue) in devices {
        let push = device(&gateway, name).start_push(
            "DEV.QUEUE.1",
            &single_line("a request"),
            &["--reply-to", reply_queue],
        );
        push.wait(TIMEOUT).assert_success();
    }
    let mut requests = Vec::new();
    wait::until("the requests", TIMEOUT, || {
        requests.extend(app.drain("DEV.QUEUE.1"));
        (requests.len() == 2).then_some(())
    });
    for request in &requests {
        let (queue, q_mgr) = (request.md.reply_to_q, request.md.reply_to_q_mgr);
        assert_eq!(q_mgr.to_string(), "GATE1");
        app.put_one(&queue.to_string(), "GATE1", format!("the answer to {queue}")).unwrap();
    }
    for (name, reply_queue) in devices {
        let pulled = device(&gateway, name).pull(1);
        assert_eq!(pulled[0]["queue"], reply_queue, "{name}");
        assert_eq!(pulled[0]["origin_qmgr"], "HQ");
    }
    assert_eq!(hq.depth(DEAD), 0);
}

#[test]
fn senders_get_coa_cod_and_exception_reports() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let mut app = app(&hq);
    let md = |report| Mqmd { report, reply_to_q: QName::new("DEV.QUEUE.2").unwrap(), ..persistent() };
    let mut expect_report = |feedback: Feedback, data: &str, label: &str| {
        let reports =
            wait::until(label, TIMEOUT, || Some(app.drain("DEV.QUEUE.2")).filter(|all| !all.is_empty()));
        assert_eq!((reports[0].md.feedback, &reports[0].data[..]), (feedback, data.as_bytes()), "{label}");
        assert_eq!(reports[0].md.msg_type, MsgType::REPORT, "{label}");
    };
    let mut sender = self::app(&hq);
    let put =
        |sender: &mut Mq, queue: &str, md: Mqmd| sender.put_md(queue, "GATE1", md, "some text").unwrap();
    put(&mut sender, "ORDERS%DEV00001", md(ReportOptions::COA | ReportOptions::COD_WITH_FULL_DATA));
    expect_report(Feedback::COA, "", "the report on arrival");
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "some text");
    expect_report(Feedback::COD, "some text", "the report on delivery");
    put(&mut sender, "ORDERS%PUMP9", md(ReportOptions::COA));
    expect_report(Feedback::COA, "", "the COA for a parked message");
    run_tool(&gateway, &["park", "release", "--device", "PUMP9"]);
    assert_eq!(device(&gateway, "PUMP9").pull(1)[0]["payload"], "some text");
    assert_eq!(hq.depth("DEV.QUEUE.2"), 0, "it arrived once");
    put(&mut sender, "NOWHERE", md(ReportOptions::EXCEPTION | ReportOptions::DISCARD_MSG));
    expect_report(Feedback(Reason::UNKNOWN_OBJECT_NAME.0), "", "the report of an exception");
    assert_eq!(hq.depth(DEAD), 0, "discarded, as the sender requested");
    wait::until("the discard is counted", TIMEOUT, || {
        (gateway.source("remote")["discarded"] == 1).then_some(())
    });
    assert_eq!(gateway.source("remote")["dead_lettered"], 0);
}

#[test]
fn rejected_message_is_dead_lettered_at_source() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let mut app = app(&hq);
    app.put_one("ORDERS%DEV00001", "GATE1", "not wanted").unwrap();
    let refusing =
        device(&gateway, "DEV00001").start_pull(&["--reject", "2110", "--max", "1", "--wait", "10"]);
    refusing.wait(TIMEOUT).assert_success();
    let dead =
        wait::until("the dead letter", TIMEOUT, || Some(app.drain(DEAD)).filter(|all| !all.is_empty()));
    let (header, body) = dead_letter(&dead[0]);
    assert_eq!(header.dest_q_name.to_string(), "ORDERS%DEV00001");
    assert_eq!(header.dest_q_mgr_name, QMgrName::new("GATE1").unwrap());
    assert_eq!((header.reason.0, &body[..]), (2110, &b"not wanted"[..]));
}

#[test]
fn messages_for_unknown_device_are_parked() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let mut app = app(&hq);
    for number in 0..3 {
        app.put_one("ORDERS%PUMP7", "GATE1", format!("{number}")).unwrap();
    }
    app.put_one("ORDERS%DEV00001", "GATE1", "others go on").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "others go on");
    wait::until("parked messages", TIMEOUT, || (gateway.status()["area"]["parked"] == 3).then_some(()));
    assert!(run_tool(&gateway, &["park", "list"]).contains("PUMP7"));
    let calls = || gateway.status()["exits"][0]["calls"].clone();
    let before = calls();
    assert!(run_tool(&gateway, &["route", "ORDERS%PUMP7", "GATE1"]).contains("PUMP7 is unknown"));
    assert_eq!(calls(), before, "a dry run is not counted");
    run_tool(&gateway, &["park", "release", "--device", "PUMP7"]);
    let payloads: Vec<Value> =
        device(&gateway, "PUMP7").pull(3).iter().map(|message| message["payload"].clone()).collect();
    assert_eq!(payloads, ["0", "1", "2"]);
    assert_eq!(gateway.source("remote")["parked"], 3);
}

/// The `compat` rule retries with increasing delays and then stops the source, leaving the message on the
/// transmission queue.
#[test]
fn compat_rule_retries_then_stops_source() {
    let rule = "[gateway]\nundelivered = \"compat\"\nundelivered_data = \"first=1 max=1 tries=3\"\n";
    let (hq, gateway) = start_hq_and_gateway("", rule);
    let mut app = app(&hq);
    app.put_one("ORDERS%DEV00001", "GATE1", "before").unwrap();
    app.put_one("ORDERS%PUMP7", "GATE1", "for nobody").unwrap();
    app.put_one("ORDERS%DEV00001", "GATE1", "behind").unwrap();
    gateway.wait_until_source("remote", "RETRYING");
    gateway.wait_until_source("remote", "STOPPED");
    let reason = gateway.source("remote")["reason"].as_str().unwrap().to_owned();
    assert!(reason.contains("by rule") && reason.contains("ORDERS%PUMP7"), "{reason}");
    assert_eq!(hq.depth("GATE1"), 2, "the blocked message and the one after it");
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "before");
    run_tool(&gateway, &["devices", "add", "PUMP7"]);
    run_tool(&gateway, &["sources", "start", "hq"]);
    assert_eq!(device(&gateway, "PUMP7").pull(1)[0]["payload"], "for nobody");
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "behind");
}

#[test]
fn starting_running_source_has_no_effect() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    let kinds = ["remote", "outbox"];
    kinds.iter().for_each(|kind| gateway.wait_until_source(kind, "RUNNING"));
    let since = || kinds.map(|kind| gateway.source(kind)["since_ms"].as_u64());
    let before = since();
    run_tool(&gateway, &["sources", "start", "hq"]);
    // Once a message has passed in each direction, any effect of the start command must be visible.
    app(&hq).put_one("ORDERS%DEV00001", "GATE1", "down").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "down");
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &single_line("up"));
    wait::until("the put", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    assert_eq!(since(), before);
}

/// The source returns to RUNNING when the message that it is retrying expires, even though no other message
/// arrives.
#[test]
fn source_resumes_when_retried_message_expires() {
    let rule = "[gateway]\nundelivered = \"compat\"\nundelivered_data = \"first=1 max=1 tries=1000\"\n";
    let (hq, gateway) = start_hq_and_gateway("", rule);
    for (kind, service) in [("remote", &hq), ("local", &gateway)] {
        let expiring = Mqmd { expiry: 30, ..persistent() };
        app(service).put_md("ORDERS%PUMP7", "GATE1", expiring, "for nobody").unwrap();
        gateway.wait_until_source_reason(kind, "RETRYING", "PUMP7");
        gateway.wait_until_source(kind, "RUNNING");
    }
}

#[test]
fn stopped_source_keeps_messages_until_started() {
    let (hq, gateway) = start_hq_and_gateway("", "");
    run_tool(&gateway, &["sources", "stop", "hq"]);
    gateway.wait_until_source("outbox", "STOPPED");
    gateway.wait_until_source("remote", "STOPPED");
    app(&hq).put_one("ORDERS%DEV00001", "GATE1", "down").unwrap();
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &single_line("up"));
    assert_eq!((hq.depth("GATE1"), hq.depth("DEV.QUEUE.1")), (1, 0));
    assert_eq!(gateway.source("outbox")["waiting"], 1);
    run_tool(&gateway, &["sources", "start", "hq"]);
    wait::until("the put", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "down");
}

#[suite::long]
#[test]
fn source_reconnects_only_to_same_qmgr() {
    let (mut hq, gateway) = start_hq_and_gateway("", "");
    gateway.wait_until_source("remote", "RUNNING");
    gateway.wait_until_source("outbox", "RUNNING");
    hq.stop();
    gateway.wait_until_source("remote", "RETRYING");
    assert!(gateway.source("remote")["next_try_ms"].as_u64().is_some());
    device(&gateway, "DEV00001").push("DEV.QUEUE.1", &single_line("meanwhile"));
    hq.restart();
    wait::until("the put", TIMEOUT, || (hq.depth("DEV.QUEUE.1") == 1).then_some(()));
    app(&hq).put_one("ORDERS%DEV00001", "GATE1", "again").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "again");
    // Start a different queue manager at the same address.
    hq.kill();
    std::fs::remove_dir_all(hq.data()).unwrap();
    hq.restart();
    gateway.wait_until_source("remote", "STOPPED");
    gateway.wait_until_source("outbox", "STOPPED");
    let reason = gateway.source("remote")["reason"].as_str().unwrap().to_owned();
    assert!(reason.contains("--new-queue-manager"), "{reason}");
    run_tool(&gateway, &["sources", "start", "hq", "--new-queue-manager"]);
    gateway.wait_until_source("remote", "RUNNING");
    app(&hq).put_one("ORDERS%DEV00001", "GATE1", "with the new one").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "with the new one");
}

/// A sync message that was cleared is written again, and each gateway's store has its own
/// (exactly-once.md#sources).
#[test]
fn survives_cleared_or_shared_sync_queue() {
    let (hq, mut gateway) = start_hq_and_gateway("", "");
    let mut app = app(&hq);
    app.put_one("ORDERS%DEV00001", "GATE1", "one").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "one");
    gateway.wait_until_source("outbox", "RUNNING");
    gateway.stop();
    assert_eq!(app.drain("MQE.SYNCQ").len(), 2, "one for each direction");
    gateway.restart();
    gateway.wait_until_source("remote", "RUNNING");
    app.put_one("ORDERS%DEV00001", "GATE1", "two").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "two");
    // Clear the queue while the source is running. The next batch finds the sync message missing and writes a
    // new one.
    app.drain("MQE.SYNCQ");
    app.put_one("ORDERS%DEV00001", "GATE1", "three").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "three");
    // A second gateway on the same transmission queue has to wait.
    let mut second = remote::gateway(GATEWAY, &hq, "", "");
    second.restart();
    second.wait_until_source("remote", "RETRYING");
    let reason = second.source("remote")["reason"].as_str().unwrap().to_owned();
    assert!(reason.contains("2042"), "{reason}");
    // The second gateway takes over when the first is killed, using a separate sync message for its own
    // store.
    gateway.kill();
    app.put_one("ORDERS%DEV00002", "GATE1", "four").unwrap();
    assert_eq!(device(&second, "DEV00002").pull(1)[0]["payload"], "four");
}

#[test]
fn tries_addresses_until_qmgr_matches() {
    let mut hq = remote::queue_manager(GATEWAY);
    let other = Service::start(GATEWAY);
    let (closed_port, port) = (service::free_address().port(), hq.mq().port());
    let hosts = [closed_port, other.mq().port(), port].map(|port| format!("127.0.0.1({port})")).join(",");
    let config = format!(
        "[[source]]\nname = \"hq\"\nqueue_manager = \"HQ\"\nconnect = \"DEV.ADMIN.SVRCONN/TCP/{hosts}\"\n"
    );
    let mut gateway = Service::prepare(GATEWAY).with_config(&config);
    gateway.restart();
    gateway.wait_until_source("remote", "RETRYING");
    let reason = gateway.source("remote")["reason"].as_str().unwrap().to_owned();
    for part in [&closed_port.to_string(), "there is no queue manager of that name", &port.to_string()] {
        assert!(reason.contains(part), "{part}: {reason}");
    }
    hq.restart();
    app(&hq).put_one("ORDERS%DEV00001", "GATE1", "the third address").unwrap();
    assert_eq!(device(&gateway, "DEV00001").pull(1)[0]["payload"], "the third address");
    let address = gateway.source("remote")["address"].as_str().unwrap().to_owned();
    assert!(address.contains(&port.to_string()), "{address}");
}
