//! Operator commands that inspect devices and their messages: lists, diagnostics, message removal, traces,
//! and the resulting audit entries.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{Mqmd, OpenOptions, PutOptions};
use mqe::frame::Frame;
use mqe::{Incarnation, SessionId};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, command, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Puts `count` messages, cycling through three priorities, and waits until the gateway has stored them.
fn put(service: &Service, queue: &str, count: i32, data: &[u8]) {
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open(queue, "GATE1", OpenOptions::OUTPUT).unwrap();
    for number in 0..count {
        app.put(handle, Mqmd { priority: number % 3, ..persistent() }, PutOptions::SYNCPOINT, data.to_vec())
            .unwrap();
    }
    app.commit().unwrap();
    service.wait_until_transferred();
}

#[track_caller]
fn run_json(service: &Service, line: &str) -> Value {
    serde_json::from_str(&run_tool(service, &line.split(' ').chain(["--json"]).collect::<Vec<_>>())).unwrap()
}

fn column(list: &Value, key: &str) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item[key].as_str().unwrap().to_owned()).collect()
}

fn connect(service: &Service, name: &str) -> FrameClient {
    FrameClient::connect(service.devices(), name, Incarnation(0), SessionId(0))
}

/// Receives up to `messages` messages without confirming them.
fn get_unconfirmed(device: &mut FrameClient, messages: u32) {
    device.send(&Frame::Get { messages, bytes: 1 << 20, wait_ms: 0 });
    while !matches!(device.receive(), Frame::End { .. }) {}
}

/// Returns all items of a paged API list, and calls `between` between pages.
fn collect_pages(service: &Service, path: &str, mut between: impl FnMut()) -> Value {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let page: Value = serde_json::from_str(&service.get(&format!("{path}{after}")).1).unwrap();
        items.extend(page["items"].as_array().unwrap().clone());
        let Some(next) = page["next"].as_str() else { return items.into() };
        after = format!("&after={next}");
        between();
    }
}

#[track_caller]
fn assert_contains(text: String, part: &str) {
    assert!(text.contains(part), "{part:?} is not in\n{text}");
}

#[test]
fn device_list_filters_sorts_and_pages() {
    let mut service = Service::start(GATEWAY);
    for (device, count) in [("DEV1", 1), ("DEV2", 3), ("DEV3", 2), ("DEV4", 2)] {
        put(&service, &format!("Q%{device}"), count, b"x");
    }
    let connected = connect(&service, "DEV0");
    for (options, expected) in [
        ("--waiting", "DEV1 DEV2 DEV3 DEV4"),
        ("--connected", "DEV0"),
        ("*3", "DEV3"),
        ("--sort waiting --limit 2", "DEV2 DEV3"),
        ("--sort last-seen", "DEV1 DEV2 DEV3 DEV4 DEV0"),
        ("--sort oldest", "DEV1 DEV2 DEV3 DEV4 DEV0"),
        ("--unseen-for 1d", ""),
        ("--never-seen", "DEV1 DEV2 DEV3 DEV4"),
        ("--older-than 0s --offline", "DEV1 DEV2 DEV3 DEV4"),
        ("--older-than 1d", ""),
        ("--class none", ""),
    ] {
        assert_eq!(
            column(&run_json(&service, &format!("devices list {options}")), "name").join(" "),
            expected,
            "{options}"
        );
    }
    let paged = |sort: &str| {
        column(&collect_pages(&service, &format!("/devices?limit=2&sort={sort}"), || ()), "name").join(" ")
    };
    assert_eq!([paged("name"), paged("waiting")], ["DEV0 DEV1 DEV2 DEV3 DEV4", "DEV2 DEV3 DEV4 DEV1 DEV0"]);
    for path in ["/devices?after=x", "/devices?sort=x", "/devices?wating=true", "/devices/a+b", "/trace/x"] {
        assert_eq!(service.get(path).0, 400, "{path}");
    }
    assert_contains(run_tool(&service, &["devices", "list"]), "never");
    assert_contains(run_tool(&service, &["status"]), "backlog        4 devices");
    assert_contains(
        expect_refusal(&service, &["status", "--admin", "127.0.0.1:1"]),
        "no response from the service at 127.0.0.1:1",
    );
    let metrics = service.get("/metrics").1;
    assert!(!metrics.contains("DEV") && !metrics.contains("mqe_core_apply_seconds_count 0\n"), "{metrics}");
    assert_contains(metrics, "mqe_devices_with_messages 4\n");

    drop(connected);
    wait::until("the disconnect", TIMEOUT, || (service.device("DEV0")?["connected"] == false).then_some(()));
    let before = run_json(&service, "devices list");
    assert!(before[0]["last_seen_ms"].is_u64() && before[1]["oldest_ms"].is_u64(), "{before}");
    service.stop();
    service.restart();
    assert_eq!(run_json(&service, "devices list"), before);
}

#[test]
fn show_command_explains_blocked_delivery() {
    let service = Service::start(GATEWAY);
    let (show, assert_shows) = (["devices", "show", "PUMP.7"], |part| {
        assert_contains(run_tool(&service, &["devices", "show", "PUMP.7"]), part);
    });
    let _refused = Device::new(DEVICE_SIM, service.devices(), "STRANGER", service.folder()).start_pull(&[]);
    wait::until("a refusal", TIMEOUT, || {
        service.get("/devices/STRANGER").1.contains("was refused at").then_some(())
    });
    put(&service, "Q%PUMP.7", 1, b"x");
    assert_contains(expect_refusal(&service, &show), "1 message is parked for it: `park release PUMP.7`");
    assert_eq!(column(&run_json(&service, "park list --device PUMP.7"), "device"), ["PUMP.7"]);
    assert_eq!(run_tool(&service, &["park", "list", "--device", "OTHER", "--json"]), "[]\n");
    run_tool(&service, &["park", "release", "--device", "PUMP.7"]);
    assert_shows("it has never connected");
    let mut device = connect(&service, "PUMP.7");
    assert_shows("is not requesting messages");
    get_unconfirmed(&mut device, 1);
    assert_shows("1 message that it has not confirmed");
    run_tool(&service, &["devices", "pause", "PUMP.7"]);
    assert_shows("it is paused; run `devices resume PUMP.7`");
    run_tool(&service, &["devices", "disable", "PUMP.7"]);
    assert_shows("it is disabled and cannot connect");
    run_tool(&service, &["sources", "pause"]);
    service.wait_until_source("local", "PAUSED");
    assert_shows("source local is PAUSED");
}

#[test]
fn paging_lists_each_remaining_message_once() {
    let service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1_000, b"x");
    put(&service, "OTHER%DEV1", 2, b"x");
    let mut device = connect(&service, "DEV1");
    get_unconfirmed(&mut device, 5);
    let all = run_json(&service, "messages DEV1");
    assert_eq!(column(&all, "state").iter().filter(|state| *state == "in-doubt").count(), 5);
    assert_eq!(column(&run_json(&service, "messages DEV1 --queue OTHER"), "id"), column(&all, "id")[1_000..]);
    assert_eq!(run_json(&service, "messages DEV1"), all);
    let seen = collect_pages(&service, "/devices/DEV1/messages?limit=100", || {
        let listed = run_json(&service, "messages DEV1 --limit 30");
        let uids = listed.as_array().unwrap().iter().filter(|message| message["state"] == "in-doubt");
        device.send(&Frame::Confirm(
            uids.filter_map(|message| mqe::Uid::from_text(message["uid"].as_str()?)).collect(),
        ));
        get_unconfirmed(&mut device, 5);
    });
    let (seen, remaining) = (column(&seen, "id"), column(&run_json(&service, "messages DEV1"), "id"));
    let unique = BTreeSet::from_iter(&seen);
    assert!(
        unique.len() == seen.len()
            && remaining.len() < 1_002
            && remaining.iter().all(|id| unique.contains(id))
    );
}

#[test]
fn reading_message_requires_audit_entry() {
    let service = Service::start(GATEWAY);
    let data: Vec<u8> = (0..=255).cycle().take(20_480).collect();
    put(&service, "Q%DEV1", 1, &data);
    let id = &column(&run_json(&service, "messages DEV1"), "uid")[0];
    assert!(command(&service, &["messages", "DEV1", "--show", id, "--raw"]).stdout == data);
    assert_contains(run_tool(&service, &["messages", "DEV1", "--show", id]), "showing 4096 of 20480 bytes");
    run_tool(&service, &["devices", "add", "DEV2"]);
    assert_contains(expect_refusal(&service, &["messages", "DEV2", "--show", id]), "has no message");

    let file = service.data().join("audit.jsonl");
    let trail: Value =
        fs::read_to_string(&file).unwrap().lines().map(|line| line.parse::<Value>().unwrap()).collect();
    assert_eq!(
        column(&trail, "act").join(" "),
        "list-messages read-message read-message add-device add-device read-message"
    );
    assert_eq!(column(&trail, "outcome").join(" "), "done done done asked done refused");
    assert!(trail[1]["details"]["id"] == **id && trail[1]["who"]["address"].is_string(), "{trail}");

    fs::remove_file(&file).unwrap();
    fs::create_dir(&file).unwrap();
    assert_contains(
        expect_refusal(&service, &["messages", "DEV1", "--show", id]),
        "the audit trail is not writable",
    );
    assert_contains(run_tool(&service, &["devices", "purge", "DEV1"]), "1 message");
    assert_contains(run_tool(&service, &["status"]), "PROBLEM: cannot write the audit trail");
    assert_contains(service.log(), "purge-device");

    fs::write(service.data().join("admin.token"), "0".repeat(64)).unwrap();
    assert_contains(expect_refusal(&service, &["status"]), "invalid token");
    let access = || fs::read_to_string(service.data().join("audit-access.jsonl")).ok();
    wait::until("the audit entry", TIMEOUT, || access().filter(|lines| lines.contains("invalid token")));
}

#[test]
fn removing_in_doubt_message_requires_force() {
    let mut service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 3, b"x");
    get_unconfirmed(&mut connect(&service, "DEV1"), 1);
    // The list is in delivery order, so the in-doubt message, which has the highest priority, is last after
    // the reversal.
    let mut ids = column(&run_json(&service, "messages DEV1"), "id");
    ids.reverse();
    run_tool(&service, &["messages", "DEV1", "--remove", &ids[0]]);
    assert_contains(expect_refusal(&service, &["messages", "DEV1", "--remove", &ids[0]]), "has no message");
    assert_contains(run_tool(&service, &["devices", "purge", "DEV1"]), "kept 1 message that is in doubt");
    assert_contains(expect_refusal(&service, &["messages", "DEV1", "--remove", &ids[2]]), "--force");
    run_tool(&service, &["messages", "DEV1", "--remove", &ids[2], "--force"]);
    assert_contains(run_tool(&service, &["devices", "purge", "DEV1"]), "0 messages");
    assert_eq!(
        run_tool(&service, &["park", "purge"]),
        "",
        "a command that changes nothing still gets a response"
    );
    service.kill();
    service.restart();
    let device = service.device("DEV1").unwrap();
    assert_eq!([&device["bytes"], &device["counters"]["purged"], &device["counters"]["forced"]], [0, 2, 1]);
}

#[test]
fn evicted_messages_can_be_listed_and_removed() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\nindex_bytes_max = 0\n");
    service.restart();
    put(&service, "Q%DEV1", 3, b"x");
    let wait_for_eviction = || {
        wait::until("the eviction", TIMEOUT, || {
            (service.status()["area"]["evicted_devices"] == 1).then_some(())
        });
    };
    wait_for_eviction();
    assert!(service.device("DEV1").unwrap()["oldest_ms"].is_u64());
    let ids = column(&run_json(&service, "messages DEV1"), "id");
    wait_for_eviction();
    run_tool(&service, &["messages", "DEV1", "--remove", &ids[0]]);
    assert_eq!(column(&run_json(&service, "messages DEV1"), "id"), ids[1..]);
}

#[test]
fn long_trace_counts_omitted_events() {
    let service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1_002, b"x");
    let trace = run_json(&service, "trace DEV1");
    assert_eq!((&trace["events_omitted"], &trace["totals"]["stored"]), (&2.into(), &1_002.into()));
    assert_contains(
        run_tool(&service, &["trace", "DEV1"]),
        "2 earlier events are not shown; all events: 1002 stored",
    );
}

#[test]
fn trace_finds_message_by_any_id() {
    let mut service = Service::start(GATEWAY);
    put(&service, "Q%DEV1", 1, b"x");
    let message = run_json(&service, "messages DEV1");
    let mut device = connect(&service, "DEV1");
    get_unconfirmed(&mut device, 1);
    let mut device = device.reconnect(service.devices(), "DEV1");
    get_unconfirmed(&mut device, 1);
    device.send(&Frame::Confirm(vec![mqe::Uid::from_text(&column(&message, "uid")[0]).unwrap()]));
    device.receive();
    for name in ["id", "uid", "message_id"] {
        let trace = run_json(&service, &format!("trace {}", column(&message, name)[0]));
        assert_eq!(
            column(&trace["events"], "event").join(" "),
            "stored sent waits_again sent delivered",
            "{name}"
        );
    }
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let lost = app.put_md("NO.SUCH.QUEUE", "GATE1", persistent(), "x").unwrap().msg_id;
    put(&service, "Q%DEV2", 1, b"x");
    assert_contains(run_tool(&service, &["trace", &format!("ID:{lost}")]), "dead lettered: 2085");

    let waiting = run_json(&service, "messages DEV2");
    service.stop().assert_success();
    service.restart();
    let delivered = column(&message, "id").remove(0);
    assert_eq!(column(&run_json(&service, &format!("trace {delivered}"))["events"], "event").len(), 5);

    service.stop().assert_success();
    fs::remove_dir_all(service.data().join("history")).unwrap();
    service.restart();
    assert_contains(
        run_tool(&service, &["trace", &column(&waiting, "id")[0]]),
        "the message is waiting for DEV2",
    );
    assert_contains(expect_refusal(&service, &["trace", &delivered]), "the history goes back to");
    assert_eq!(run_json(&service, "messages DEV2"), waiting, "the message's age survives too");
}

#[test]
fn device_put_trace_survives_crash() {
    let mut service = Service::start(GATEWAY);
    Device::new(DEVICE_SIM, service.devices(), "DEV1", service.folder())
        .push("DEV.QUEUE.1", &["up".to_owned()]);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let msg_id = app.drain("DEV.QUEUE.1")[0].md.msg_id;
    wait::until("the event on disk", TIMEOUT, || (service.metric("mqe_history_events") >= 3.0).then_some(()));
    service.kill();
    service.restart();
    let events = |name: &str| run_json(&service, &format!("trace {name}"))["events"].clone();
    let of_message = events(&msg_id.to_string());
    assert_eq!([column(&of_message, "event"), column(&of_message, "device")], [["put_taken"], ["DEV1"]]);
    assert_eq!(column(&events("DEV1"), "event")[..2], ["connected", "put_taken"]);
}
